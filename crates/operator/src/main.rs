//! The operator's entry point: starts the servers, watches and controllers, and hands them to the supervisor, which
//! runs the leader election and shuts them down in order.

use anyhow::Context as _;
use axum::Router;
use clap::Parser;
use holdfast_operator::audit::{self, webhook::Webhook};
use holdfast_operator::context::{Context, Endpoint};
use holdfast_operator::controllers;
use holdfast_operator::settings::{LogFormat, Settings};
use holdfast_quota::QuotaContext;
use holdfast_quota::admission::{self, AdmissionWebhook};
use holdfast_quota::settings::QuotaSettings;
use holdfast_runtime::certs::{self, Certs, KubeCerts, SERVICE};
use holdfast_runtime::endpoints::{self, Replica};
use holdfast_runtime::foreign;
use holdfast_runtime::leader::{Candidate, Leadership};
use holdfast_runtime::lease_store::KubeLease;
use holdfast_runtime::supervisor::{Tasks, supervise};
use holdfast_runtime::{log, scrapes, server, shutdown, stall, utf8};
use k8s_openapi::api::core::v1::{Namespace, Pod, Service};
use kube::core::PartialObjectMeta;
use kube::runtime::reflector::ObjectRef;
use kube::{Api, Client};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::filter::dynamic_filter_fn;
use tracing_subscriber::prelude::*;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How long shutdown waits for admitted backups to be recorded against their quota.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(8);
/// How soon to repeat a read that the operator needs before it can work.
const STARTUP_RETRY: Duration = Duration::from_secs(2);
const ENDPOINT_REFRESH: Duration = Duration::from_secs(60);
const READINESS_POLL: Duration = Duration::from_millis(200);
const THREADS_PER_RUNTIME: usize = 2;

fn main() -> anyhow::Result<()> {
    let settings = Settings::parse();
    init_logging(settings.log_format);

    // Some container runtimes set a soft limit of 1,024 files, which the servers' callers could use up.
    let mut open_files = getrlimit(Resource::Nofile);
    open_files.current = open_files.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, open_files) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }

    rustls::crypto::aws_lc_rs::default_provider()
        .install_default()
        .map_err(|_| {
            anyhow::anyhow!("another TLS provider was installed before ours; this is a bug in Holdfast")
        })?;

    // Busy reconcilers must not delay the Lease or the probes (`docs/design/runtime.md#task-supervision`).
    let services = new_runtime()?;
    let reconcilers = new_runtime()?;
    services.block_on(run(settings, reconcilers.handle()))
}

fn new_runtime() -> std::io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(THREADS_PER_RUNTIME)
        .enable_all()
        .build()
}

/// Runs the operator until a signal arrives or a task ends. The backup controllers run on `reconcilers`.
async fn run(settings: Settings, reconcilers: &Handle) -> anyhow::Result<()> {
    let mut tasks = Tasks::default();
    let signalled = shutdown::on_signal(&mut tasks).context("cannot install the signal handlers")?;
    // Cancelled only after the admission webhook has drained.
    let end = CancellationToken::new();

    let client = connect().await?;
    let cluster = cluster_uid(&client).await?;
    let election = settings.leader.settings()?;
    let ctx = Arc::new(Context::new(
        client.clone(),
        settings,
        Leadership::standby(),
        &cluster,
    ));
    let candidate = Candidate::new(
        KubeLease::new(
            // A shared client could reuse a connection that runs on the reconcilers' threads.
            connect().await?,
            &ctx.settings.namespace,
            &ctx.settings.leader.lease_name,
        ),
        ctx.identity.clone(),
        election,
        ctx.leadership.clone(),
    );

    let quota_ctx = ctx.settings.quota.is_on().then(|| {
        QuotaContext::new(
            client.clone(),
            QuotaSettings::from(&ctx.settings),
            ctx.clock.clone(),
            ctx.leadership.clone(),
            ctx.events.clone(),
            Arc::clone(&ctx.metrics.runtime),
        )
    });
    let admission = match &quota_ctx {
        Some(quota_ctx) if ctx.settings.quota.enforcement => {
            Some(start_webhook(&mut tasks, &ctx, quota_ctx, &end))
        }
        _ => None,
    };

    serve_probes(&mut tasks, &ctx, &end).await?;
    serve(&mut tasks, &ctx, admission.as_ref(), &end).await?;
    if ctx.settings.backup_enabled {
        start_backup(&mut tasks, &ctx, quota_ctx.clone(), reconcilers, &end);
    }
    if let Some(quota_ctx) = &quota_ctx {
        tasks.append(holdfast_quota::start(quota_ctx, &end));
    }

    let drain = async {
        match admission {
            Some(admission) => admission.close(DRAIN_TIMEOUT).await,
            None => true,
        }
    };
    Ok(supervise(tasks, candidate, signalled, drain, end).await?)
}

async fn connect() -> anyhow::Result<Client> {
    Client::try_default()
        .await
        .map(utf8::lossy)
        .context("no access to a Kubernetes API server: run inside a cluster, or set KUBECONFIG")
}

/// Starts the watches and workers of the backup controllers.
fn start_backup(
    tasks: &mut Tasks,
    ctx: &Arc<Context>,
    quota: Option<Arc<QuotaContext>>,
    reconcilers: &Handle,
    end: &CancellationToken,
) {
    if let Some(quota) = quota {
        holdfast_operator::repository_state::usage::connect(ctx, quota);
    }

    let detection = foreign::run(
        ctx.client.clone(),
        ctx.foreign.clone(),
        foreign::OwnLease {
            namespace: ctx.settings.namespace.clone(),
            name: ctx.settings.leader.lease_name.clone(),
        },
        ctx.settings.trusted_lease_namespaces.clone(),
        ctx.clock.clone(),
        end.clone(),
    );
    tasks.service("detection of other operators", detection);

    tasks.append(controllers::watch::start(ctx, |ctx, dirty| ctx.queues.add(dirty)));
    let pods = holdfast_operator::jobs::driver::completion::watch_pods(Arc::clone(ctx));
    tasks.service("mover pod watch", pods);

    let owned = Arc::clone(ctx);
    tasks.service("stall detection", async move {
        let sample = || owned.queues.backlogs();
        stall::watch(&owned.leadership, &owned.metrics.runtime, sample).await;
    });

    let _runtime = reconcilers.enter();
    tasks.append(controllers::start(ctx, end));
}

fn init_logging(format: LogFormat) {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("info"));
    let terminal = std::io::IsTerminal::is_terminal(&std::io::stdout());
    let output = tracing_subscriber::fmt::layer().with_ansi(terminal);
    let output = match format {
        LogFormat::Text => output.boxed(),
        LogFormat::Json => output.json().boxed(),
    };

    let is_logged = log::filter();
    let limit = dynamic_filter_fn(move |event, _| is_logged(event));
    let subscriber = tracing_subscriber::registry().with(output);
    subscriber.with(limit).with(filter).init();
}

/// Reads the UID of `kube-system`, which identifies the cluster (`docs/design/retention.md#other-clusters`).
async fn cluster_uid(client: &Client) -> anyhow::Result<String> {
    let api: Api<PartialObjectMeta<Namespace>> = Api::all(client.clone());
    loop {
        match api.get("kube-system").await {
            Ok(namespace) => {
                return namespace
                    .metadata
                    .uid
                    .context("the namespace kube-system has no UID");
            }
            Err(error) => {
                tracing::warn!(%error, "the namespace kube-system cannot be read; trying again in 2 s");
                tokio::time::sleep(STARTUP_RETRY).await;
            }
        }
    }
}

/// Creates the quota admission webhook and starts its background tasks.
fn start_webhook(
    tasks: &mut Tasks,
    ctx: &Arc<Context>,
    quota_ctx: &Arc<QuotaContext>,
    end: &CancellationToken,
) -> Arc<AdmissionWebhook> {
    let (plans, rejections) = admission::PlanNotifier::new();
    let admission = AdmissionWebhook::new(
        Arc::<QuotaContext>::clone(quota_ctx),
        Arc::new(admission::KubeJobLookup(ctx.client.clone())),
        ctx.leadership.clone(),
        quota_ctx.metrics.clone(),
        plans,
    );

    tasks.service(
        "quota takeover",
        admission::take_over(Arc::clone(&admission), ctx.client.clone(), end.clone()),
    );
    tasks.service(
        "Plan notifications",
        admission::notify_plans(
            Arc::clone(&admission),
            rejections,
            ctx.client.clone(),
            ctx.events.clone(),
            ctx.settings.quota.plan_retry(),
            end.clone(),
        ),
    );
    admission
}

/// Starts the HTTPS servers, certificate renewal and the EndpointSlice updates.
async fn serve(
    tasks: &mut Tasks,
    ctx: &Arc<Context>,
    admission: Option<&Arc<AdmissionWebhook>>,
    end: &CancellationToken,
) -> anyhow::Result<()> {
    let namespace = ctx.settings.namespace.clone();
    let certs = Certs::default();
    match ctx.settings.server.tls_dir.clone() {
        Some(directory) => tasks.service("certificate reload", certs.clone().follow_directory(directory)),
        None => tasks.service(
            "certificate renewal",
            certs::run(
                KubeCerts::new(ctx.client.clone(), &namespace),
                certs::names(&namespace),
                certs.clone(),
                ctx.leadership.clone(),
                end.clone(),
            ),
        ),
    }

    let mut webhooks = Vec::new();
    if let Some(admission) = admission {
        webhooks.push(admission.router());
        let configure = admission::configure(
            ctx.client.clone(),
            certs.clone(),
            Arc::clone(admission),
            end.clone(),
        );
        tasks.service("webhook configuration", configure);
    }
    if ctx.settings.audit {
        let webhook = Webhook::new(Arc::clone(&ctx.audit), ctx.clock.clone());
        webhooks.push(webhook.router());
        // With its own client, a probe does not wait for the reconcilers' threads.
        let (client, settings) = (connect().await?, ctx.settings.clone());
        let probe = audit::probe::run(client, settings, webhook, certs.clone(), ctx.leadership.clone());
        tasks.service("audit probe", probe);
    }

    serve_https(tasks, ctx, webhooks.into_iter().reduce(Router::merge), certs, end)
}

async fn serve_probes(tasks: &mut Tasks, ctx: &Context, end: &CancellationToken) -> anyhow::Result<()> {
    let (ready, is_ready) = tokio::sync::watch::channel(false);
    let cache = Arc::clone(&ctx.cache);
    let backup_enabled = ctx.settings.backup_enabled;
    tasks.service("readiness", async move {
        while backup_enabled && !cache.is_synced() {
            tokio::time::sleep(READINESS_POLL).await;
        }
        tracing::info!(snapshots = cache.snapshot_count(), "the cache is synced");
        ready.send_replace(true);
        // The supervisor treats a task that returns as a failure.
        std::future::pending::<()>().await;
    });

    let addresses = &ctx.settings.server;
    let plain =
        server::bind(addresses.http_addr).context("the port for health and metrics cannot be opened")?;
    let mut router = server::plain_router(
        is_ready,
        Arc::clone(&ctx.metrics.runtime),
        ctx.leadership.clone(),
        ctx.foreign.clone(),
    );
    if !addresses.anonymous_metrics {
        let pod = ObjectRef::<Pod>::new(&ctx.settings.pod_name).within(&ctx.settings.namespace);
        // With its own client, a review does not wait for the reconcilers' threads.
        router = scrapes::guard(router, connect().await?, ctx.events.clone(), pod.into());
    }
    tasks.service(
        "health and metrics server",
        server::serve_plain(plain, router, end.clone()),
    );
    Ok(())
}

fn serve_https(
    tasks: &mut Tasks,
    ctx: &Arc<Context>,
    webhooks: Option<Router>,
    certs: Certs,
    end: &CancellationToken,
) -> anyhow::Result<()> {
    let namespace = &ctx.settings.namespace;
    let addresses = &ctx.settings.server;
    let mut servers = vec![("results server", addresses.https_addr, ctx.results.router())];
    // On their own port, a NetworkPolicy can leave the webhooks to the API server.
    servers.extend(webhooks.map(|router| ("webhook server", addresses.webhook_addr, router)));

    for (name, address, router) in servers {
        let listener = server::bind(address).with_context(|| format!("the {name} cannot open {address}"))?;
        let leadership = ctx.leadership.clone();
        let until = end.clone();
        let served = certs.clone();
        tasks.service(name, async move {
            let tls = served.ready().await;
            server::serve_https(listener, tls, router, leadership, until).await
        });
    }

    if ctx.settings.pod_ips.is_empty() {
        tracing::warn!("POD_IPS is not set, so Jobs cannot upload backup listings to this replica");
    } else {
        let replica = Replica {
            namespace: namespace.clone(),
            pod_ips: ctx.settings.pod_ips.clone(),
            pod: ctx.settings.pod_name.clone(),
            port: addresses.https_addr.port(),
            webhook_port: addresses.webhook_addr.port(),
        };
        tasks.service(
            "EndpointSlice updates",
            endpoints::run(ctx.client.clone(), replica, ctx.leadership.clone(), end.clone()),
        );
    }
    tasks.service("Service address lookup", find_endpoint(Arc::clone(ctx), certs));
    Ok(())
}

/// Keeps the Service address and CA bundle that are passed to Jobs up to date.
async fn find_endpoint(ctx: Arc<Context>, certs: Certs) {
    let api: Api<Service> = Api::namespaced(ctx.client.clone(), &ctx.settings.namespace);
    loop {
        let address = match api.get_opt(SERVICE).await {
            Ok(service) => service.as_ref().and_then(endpoints::service_address),
            Err(error) => {
                tracing::debug!(%error, "the Service {SERVICE} cannot be read");
                None
            }
        };
        if let Some(address) = address
            && let Some(ca) = certs.bundle()
        {
            let server_name = certs::names(&ctx.settings.namespace).swap_remove(0);
            let endpoint = Endpoint {
                address,
                server_name,
                ca: ca.to_string(),
            };
            *ctx.endpoint.write() = Some(endpoint);
        }

        let known = ctx.endpoint.read().is_some();
        tokio::time::sleep(if known { ENDPOINT_REFRESH } else { STARTUP_RETRY }).await;
    }
}
