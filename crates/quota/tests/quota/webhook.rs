//! A fixture that serves the quota admission webhook over TLS and registers it with the test API server.

use super::fixture::Fixture;
use super::operator::Tenant;
use futures::future::BoxFuture;
use holdfast_api::backups::BackupJob;
use holdfast_quota::admission::{
    self, AdmissionMetrics, AdmissionWebhook, JobLookup, KubeJobLookup, LookupError, PlanNotifier,
};
use holdfast_runtime::certs::Certs;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::server;
use holdfast_runtime::tls::{Material, renew};
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;
use kube::api::{Api, DeleteParams, DynamicObject, Patch, PatchParams, PostParams};
use kube::config::Kubeconfig;
use kube::core::ApiResource;
use serde_json::{Value, json};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The number of admission decisions so far.
#[derive(Default)]
struct DecisionCount(AtomicUsize);

impl AdmissionMetrics for DecisionCount {
    fn record_decision(&self, _: &'static str, _: Duration) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    fn reserved(&self, _: usize) {}
}

/// Repeats a name lookup that times out, because a loaded API server can exceed the operator's two seconds.
pub struct SlowServerLookup(pub KubeJobLookup);

impl JobLookup for SlowServerLookup {
    fn exists<'a>(&'a self, namespace: &'a str, name: &'a str) -> BoxFuture<'a, Result<bool, LookupError>> {
        Box::pin(async move {
            for _ in 0..12 {
                match self.0.exists(namespace, name).await {
                    Err(error) if error.cause.starts_with("timed out") => {}
                    result => return result,
                }
            }
            self.0.exists(namespace, name).await
        })
    }
}

/// Whether the proxy forwards connections. Any update closes the open ones.
type ProxySwitch = watch::Sender<bool>;

/// A running, registered webhook.
pub struct Webhook {
    /// The admission logic under test.
    pub admission: Arc<AdmissionWebhook>,
    /// The serving certificates.
    pub certs: Certs,
    fixture: Fixture,
    configuration: String,
    decisions: Arc<DecisionCount>,
    reachable: Arc<ProxySwitch>,
    end: CancellationToken,
}

/// Generates fresh certificates.
pub fn material() -> Material {
    let generated = renew(None, &server_names(), Timestamp::now())
        .expect("made")
        .changed;
    generated.expect("new")
}

/// The local address that the API server can reach from its network namespace.
fn our_address() -> IpAddr {
    let path = std::env::var("HOLDFAST_E2E_CONTROL_PLANE").expect("checked");
    let kubeconfig = Kubeconfig::read_from(path).expect("a kubeconfig");
    let cluster = kubeconfig
        .clusters
        .first()
        .and_then(|named| named.cluster.clone());
    let server = cluster.and_then(|cluster| cluster.server).expect("an address");
    let server = server.trim_start_matches("https://").trim_end_matches('/');
    // Connecting a UDP socket only selects a route.
    let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
    socket.connect(server).expect("a route");
    socket.local_addr().expect("an address").ip()
}

/// The subject alternative names of the certificate.
pub fn server_names() -> Vec<String> {
    vec![our_address().to_string()]
}

impl Webhook {
    /// Starts a webhook for the BackupJobs of these namespaces.
    pub async fn open(tenant: &Tenant, namespaces: &[&str]) -> Self {
        let configuration = format!("gate-{}", tenant.namespace());
        Self::open_as(tenant, &configuration, namespaces, &material()).await
    }

    /// Like `open`, with a given configuration name and certificates.
    pub async fn open_as(
        tenant: &Tenant,
        configuration: &str,
        namespaces: &[&str],
        served: &Material,
    ) -> Self {
        let ctx = tenant.operator.ctx();
        let decisions = Arc::<DecisionCount>::default();
        let (plans, notices) = PlanNotifier::new();
        let admission = AdmissionWebhook::new(
            ctx.clone(),
            Arc::new(SlowServerLookup(KubeJobLookup(ctx.client.clone()))),
            Leadership::always(),
            decisions.clone(),
            plans,
        );
        // Skip the cluster-wide list of BackupJobs, which would reserve quota for the jobs of other tests.
        admission.taken_over(Leadership::always().term().expect("a term").number, []);
        let end = CancellationToken::new();
        tokio::spawn(admission::take_over(
            Arc::clone(&admission),
            ctx.client.clone(),
            end.clone(),
        ));
        tokio::spawn(admission::notify_plans(
            Arc::clone(&admission),
            notices,
            ctx.client.clone(),
            ctx.events.clone(),
            admission::PlanRetry::WhenQuotaIsFreed,
            end.clone(),
        ));
        let certs = Certs::default();
        certs.load(served).expect("served");
        let listener = server::bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("bound");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(server::serve_https(
            listener,
            certs.ready().await,
            admission.router(),
            Leadership::always(),
            end.clone(),
        ));
        let (port, reachable) = start_proxy(address).await;
        let webhook = Self {
            admission,
            certs,
            fixture: tenant.fixture.clone(),
            configuration: configuration.to_owned(),
            decisions,
            reachable: Arc::new(reachable),
            end,
        };
        webhook.configure(port, namespaces, served).await;
        webhook
    }

    /// The chart's configuration, with an address that the API server of the tests can reach.
    async fn configure(&self, port: u16, namespaces: &[&str], served: &Material) {
        let chart = include_str!("../../../../charts/holdfast/templates/quota-webhook.yaml");
        let chart = chart
            .replace("{{ $prefix }}", "")
            .replace("{{ $failurePolicy }}", "Fail");
        let plain: Vec<&str> = chart.lines().filter(|line| !line.contains("{{")).collect();
        let mut value: Value = serde_saphyr::from_str(&plain.join("\n")).expect("YAML");
        value["metadata"] = json!({ "name": self.configuration });
        let webhook = &mut value["webhooks"][0];
        webhook["clientConfig"] = json!({
            "url": format!("https://{}:{port}{}", our_address(), admission::PATH),
            "caBundle": ByteString(served.bundle().into_bytes()),
        });
        // The maximum, because the machine may be heavily loaded.
        webhook["timeoutSeconds"] = json!(30);
        webhook["namespaceSelector"] = json!({ "matchExpressions": [
            { "key": "kubernetes.io/metadata.name", "operator": "In", "values": namespaces },
        ] });
        let params = PatchParams::apply("tests").force();
        self.configurations()
            .patch(&self.configuration, &params, &Patch::Apply(&value))
            .await
            .expect("configured");
        // The API server loads the configuration asynchronously.
        self.fixture
            .until("the webhook to be registered and ready", async || {
                let _ = self.submit("probe", true).await;
                self.decisions() > 0
            })
            .await;
    }

    fn configurations(&self) -> Api<ValidatingWebhookConfiguration> {
        Api::all(self.fixture.client.clone())
    }

    /// The number of admission decisions so far.
    pub fn decisions(&self) -> usize {
        self.decisions.0.load(Ordering::SeqCst)
    }

    /// Creates a BackupJob in the tenant's namespace as cluster admin.
    pub async fn submit(&self, name: &str, dry_run: bool) -> kube::Result<DynamicObject> {
        self.submit_in(&self.fixture.namespace, job(name), dry_run).await
    }

    /// Creates the given BackupJob in `namespace`.
    pub async fn submit_in(&self, namespace: &str, job: Value, dry_run: bool) -> kube::Result<DynamicObject> {
        let resource = ApiResource::erase::<BackupJob>(&());
        let jobs: Api<DynamicObject> =
            Api::namespaced_with(self.fixture.client.clone(), namespace, &resource);
        let params = PostParams {
            dry_run,
            ..PostParams::default()
        };
        let job: DynamicObject = serde_json::from_value(job).expect("an object");
        jobs.create(&params, &job).await
    }

    /// Polls with dry runs until the decision matches.
    pub async fn until(&self, allowed: bool) {
        self.fixture
            .until(&format!("a dry run with allowed={allowed}"), async || {
                self.submit("probe", true).await.is_ok() == allowed
            })
            .await;
    }

    /// Closes all connections, forcing a new TLS handshake.
    pub async fn cut(&self) {
        self.fixture
            .until("the API server to close its connections", async || {
                self.reachable.send_replace(true);
                tokio::time::sleep(Duration::from_millis(50)).await;
                // The listener and each open connection hold a receiver.
                self.reachable.receiver_count() == 1
            })
            .await;
    }

    /// Starts or ends a simulated outage.
    pub fn set_reachable(&self, reachable: bool) {
        self.reachable.send_replace(reachable);
    }

    /// Unregisters and stops the webhook.
    pub async fn close(self) {
        self.configurations()
            .delete(&self.configuration, &DeleteParams::default())
            .await
            .expect("deleted");
        self.end.cancel();
    }
}

/// A BackupJob that no controller runs.
pub fn job(name: &str) -> Value {
    json!({
        "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "BackupJob", "metadata": { "name": name },
        "spec": {
            "applicationRef": { "apiGroup": "apps.cozystack.io", "kind": "Etcd", "name": name },
            "backupClassName": "no-such-class",
        },
    })
}

/// Starts a TCP proxy in front of the webhook and returns its port and switch.
async fn start_proxy(admission: SocketAddr) -> (u16, ProxySwitch) {
    let listener = TcpListener::bind((our_address(), 0)).await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let (reachable, state) = watch::channel(true);
    tokio::spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            let mut state = state.clone();
            tokio::spawn(async move {
                if !*state.borrow_and_update() {
                    return;
                }
                if let Ok(mut to) = TcpStream::connect(admission).await {
                    tokio::select! {
                        _ = tokio::io::copy_bidirectional(&mut from, &mut to) => {}
                        _ = state.changed() => {}
                    }
                }
                // Until the API server closes its side, it may still send a request on this connection.
                let _ = from.shutdown().await;
                let _ = tokio::io::copy(&mut from, &mut tokio::io::sink()).await;
            });
        }
    });
    (port, reachable)
}
