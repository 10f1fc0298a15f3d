//! A fixture that serves the quota admission webhook over TLS and registers it with the test API server.

use super::lab::Lab;
use super::office::Tenant;
use holdfast_api::backups::BackupJob;
use holdfast_operator::quota::gate::{self, Count, Gate, KubeNames, Plans};
use holdfast_operator::runtime::certs::Certs;
use holdfast_operator::runtime::leader::Leadership;
use holdfast_operator::runtime::server;
use holdfast_operator::runtime::tls::{Material, settle};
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
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The number of admission decisions so far.
#[derive(Default)]
struct Answers(AtomicUsize);

impl Count for Answers {
    fn answered(&self, _: &'static str, _: Duration) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }

    fn reserved(&self, _: usize) {}
}

/// Whether the proxy forwards connections. Any update closes the open ones.
type Through = watch::Sender<bool>;

/// A running, registered webhook.
pub struct Webhook {
    /// The admission logic under test.
    pub gate: Arc<Gate>,
    /// The serving certificates.
    pub certs: Certs,
    lab: Lab,
    configuration: String,
    answers: Arc<Answers>,
    through: Arc<Through>,
    end: CancellationToken,
}

/// Generates fresh certificates.
pub fn material() -> Material {
    let (made, _) = settle(None, &server_names(), Timestamp::now()).expect("made");
    made.expect("new")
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
    pub async fn open_as(tenant: &Tenant, configuration: &str, of: &[&str], served: &Material) -> Self {
        let account = tenant.office.account();
        let answers = Arc::<Answers>::default();
        let (plans, _) = Plans::new();
        let gate = Gate::new(
            account.clone(),
            Arc::new(KubeNames(account.client.clone())),
            Leadership::always(),
            answers.clone(),
            plans,
        );
        let end = CancellationToken::new();
        tokio::spawn(gate::take_over(
            Arc::clone(&gate),
            account.client.clone(),
            end.clone(),
        ));
        let certs = Certs::default();
        certs.load(served).expect("served");
        let listener = server::bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("bound");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(server::serve_https(
            listener,
            certs.ready().await,
            gate.router(),
            Leadership::always(),
            end.clone(),
        ));
        let (port, through) = front(address).await;
        let webhook = Self {
            gate,
            certs,
            lab: tenant.lab.clone(),
            configuration: configuration.to_owned(),
            answers,
            through: Arc::new(through),
            end,
        };
        webhook.configure(port, of, served).await;
        webhook
    }

    /// The chart's configuration, with an address that the API server of the tests can reach.
    async fn configure(&self, port: u16, of: &[&str], served: &Material) {
        let chart = include_str!("../../../../charts/holdfast/templates/gate.yaml");
        let chart = chart.replace("{{ .Values.quota.failurePolicy }}", "Fail");
        let plain: Vec<&str> = chart.lines().filter(|line| !line.contains("{{")).collect();
        let mut value: Value = serde_saphyr::from_str(&plain.join("\n")).expect("YAML");
        value["metadata"] = json!({ "name": self.configuration });
        let webhook = &mut value["webhooks"][0];
        webhook["clientConfig"] = json!({
            "url": format!("https://{}:{port}{}", our_address(), gate::PATH),
            "caBundle": ByteString(served.bundle().into_bytes()),
        });
        webhook["namespaceSelector"] = json!({ "matchExpressions": [
            { "key": "kubernetes.io/metadata.name", "operator": "In", "values": of },
        ] });
        let params = PatchParams::apply("tests").force();
        self.configurations()
            .patch(&self.configuration, &params, &Patch::Apply(&value))
            .await
            .expect("configured");
        // Both the registration and the leader takeover are asynchronous.
        self.lab
            .until("the webhook to be registered and ready", async || {
                let answer = self.ask("probe", true).await;
                let is_new = answer.is_err_and(|error| error.to_string().contains("just taken over"));
                self.answers() > 0 && !is_new
            })
            .await;
    }

    fn configurations(&self) -> Api<ValidatingWebhookConfiguration> {
        Api::all(self.lab.client.clone())
    }

    /// The number of admission decisions so far.
    pub fn answers(&self) -> usize {
        self.answers.0.load(Ordering::SeqCst)
    }

    /// Creates a BackupJob in the tenant's namespace as cluster admin.
    pub async fn ask(&self, name: &str, dry_run: bool) -> kube::Result<DynamicObject> {
        self.ask_for(&self.lab.namespace, job(name), dry_run).await
    }

    /// Creates the given BackupJob in `namespace`.
    pub async fn ask_for(&self, namespace: &str, job: Value, dry_run: bool) -> kube::Result<DynamicObject> {
        let resource = ApiResource::erase::<BackupJob>(&());
        let jobs: Api<DynamicObject> = Api::namespaced_with(self.lab.client.clone(), namespace, &resource);
        let params = PostParams {
            dry_run,
            ..PostParams::default()
        };
        let job: DynamicObject = serde_json::from_value(job).expect("an object");
        jobs.create(&params, &job).await
    }

    /// Polls with dry runs until the decision matches.
    pub async fn until(&self, allowed: bool) {
        self.lab
            .until(&format!("a dry run with allowed={allowed}"), async || {
                self.ask("probe", true).await.is_ok() == allowed
            })
            .await;
    }

    /// Closes all connections, forcing a new TLS handshake.
    pub async fn cut(&self) {
        self.through.send_replace(true);
        // Give the API server time to notice.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    /// Starts or ends a simulated outage.
    pub fn let_through(&self, through: bool) {
        self.through.send_replace(through);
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
async fn front(gate: SocketAddr) -> (u16, Through) {
    let listener = TcpListener::bind((our_address(), 0)).await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let (through, state) = watch::channel(true);
    tokio::spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            let mut state = state.clone();
            tokio::spawn(async move {
                if !*state.borrow_and_update() {
                    return;
                }
                if let Ok(mut to) = TcpStream::connect(gate).await {
                    tokio::select! {
                        _ = tokio::io::copy_bidirectional(&mut from, &mut to) => {}
                        _ = state.changed() => {}
                    }
                }
            });
        }
    });
    (port, through)
}
