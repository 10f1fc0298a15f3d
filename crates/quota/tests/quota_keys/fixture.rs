//! A fixture with a namespace per test, ResourceQuota helpers, and control over kube-controller-manager.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod, ResourceQuota, ServiceAccount};
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use serde_json::{Value, json};
use tokio::sync::{Mutex, MutexGuard};

/// The key that limits stored bytes.
pub const SIZE: &str = "backups.cozystack.io/size";
/// The key that limits the number of artifacts.
pub const COUNT: &str = "backups.cozystack.io/count";
/// The field manager that publishes usage.
pub const MANAGER: &str = "holdfast-quota";
/// The component under test.
pub const CONTROLLER_MANAGER: &str = "kube-controller-manager";

/// Generous, because the machine may be heavily loaded.
pub const TIMEOUT: Duration = Duration::from_secs(240);

/// One test at a time pauses or restarts the controller manager.
static CONTROLLER_MANAGER_LOCK: Mutex<()> = Mutex::const_new(());

/// A test's namespace.
#[derive(Clone)]
pub struct Fixture {
    /// A cluster-admin client.
    pub client: Client,
    pub namespace: String,
    program: String,
}

impl Fixture {
    /// Creates a namespace.
    pub async fn new(test: &str) -> Self {
        let path = std::env::var("HOLDFAST_E2E_CONTROL_PLANE").expect("HOLDFAST_E2E_CONTROL_PLANE is set");
        let program = std::env::var("HOLDFAST_E2E_PROGRAM").expect("HOLDFAST_E2E_PROGRAM is set");
        // A second test of the same process finds the provider installed already.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let client = Client::try_from(config(&path).await).expect("a client");
        let namespace = format!("quota-{test}-{:08x}", random_suffix());
        let object: Namespace =
            serde_json::from_value(json!({ "metadata": { "name": namespace } })).expect("a Namespace");
        Api::all(client.clone())
            .create(&PostParams::default(), &object)
            .await
            .expect("created");
        let fixture = Self {
            client,
            namespace,
            program,
        };
        // Pods are rejected until the default ServiceAccount exists.
        let accounts: Api<ServiceAccount> = fixture.api();
        fixture
            .until("the default ServiceAccount", async || {
                accounts.get_opt("default").await.expect("read").is_some()
            })
            .await;
        fixture
    }

    /// A client that impersonates `user`.
    pub async fn as_user(&self, user: &str) -> Client {
        let path = std::env::var("HOLDFAST_E2E_CONTROL_PLANE").expect("checked");
        let mut config = config(&path).await;
        config.auth_info.impersonate = Some(user.to_owned());
        Client::try_from(config).expect("a client")
    }

    /// Objects of the namespace.
    pub fn api<K>(&self) -> Api<K>
    where
        K: kube::Resource<Scope = k8s_openapi::NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Whether a ResourceQuota can have 9Pi or more.
    pub async fn accepts_any_size(&self) -> bool {
        let version = self.client.apiserver_version().await.expect("read");
        version.minor.parse::<u32>().expect("a number") >= 38
    }

    /// The namespace's quotas.
    pub fn quotas(&self) -> Api<ResourceQuota> {
        self.api()
    }

    /// Creates a quota and returns the API server's response.
    pub async fn try_quota(&self, name: &str, spec: Value) -> kube::Result<ResourceQuota> {
        let quota = json!({ "metadata": { "name": name }, "spec": spec });
        let quota: ResourceQuota = serde_json::from_value(quota).expect("a ResourceQuota");
        self.quotas().create(&PostParams::default(), &quota).await
    }

    /// Creates a quota and waits until the controller manager has synced it.
    pub async fn quota(&self, name: &str, hard: Value) {
        self.try_quota(name, json!({ "hard": hard }))
            .await
            .expect("created");
        self.until("status.hard to mirror spec.hard", async || {
            let quota = self.quotas().get(name).await.expect("read");
            quota.status.and_then(|status| status.hard) == quota.spec.and_then(|spec| spec.hard)
        })
        .await;
    }

    /// Publishes `used` the way Holdfast does: apply on `/status`, by force, with the full set of its keys.
    pub async fn publish(&self, name: &str, used: Value) -> kube::Result<ResourceQuota> {
        let params = PatchParams::apply(MANAGER).force();
        self.apply(&params, name, used).await
    }

    /// Applies `used` on `/status`.
    pub async fn apply(&self, params: &PatchParams, name: &str, used: Value) -> kube::Result<ResourceQuota> {
        let patch = json!({
            "apiVersion": "v1", "kind": "ResourceQuota",
            "metadata": { "name": name, "namespace": self.namespace },
            "status": { "used": used },
        });
        self.quotas()
            .patch_status(name, params, &Patch::Apply(&patch))
            .await
    }

    /// Writes into `/status` as any other client would.
    pub async fn merge_status(&self, name: &str, status: Value) {
        let patch = Patch::Merge(json!({ "status": status }));
        self.quotas()
            .patch_status(name, &PatchParams::default(), &patch)
            .await
            .expect("patched");
    }

    /// Changes the quota's hard limits.
    #[allow(dead_code, reason = "only the target quota uses this")]
    pub async fn merge_hard(&self, name: &str, hard: Value) {
        let patch = Patch::Merge(json!({ "spec": { "hard": hard } }));
        self.quotas()
            .patch(name, &PatchParams::default(), &patch)
            .await
            .expect("patched");
    }

    /// `status.used`, as written.
    pub async fn used(&self, name: &str) -> BTreeMap<String, String> {
        let quota = self.quotas().get(name).await.expect("read");
        let used = quota.status.and_then(|status| status.used).unwrap_or_default();
        used.into_iter().map(|(key, value)| (key, value.0)).collect()
    }

    /// Waits until `status.used` of the quota holds exactly `expected`.
    pub async fn until_used(&self, name: &str, expected: &[(&str, &str)]) {
        let expected: BTreeMap<String, String> = expected
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        let action = format!("used of {name} to be {expected:?}");
        self.until(&action, async || self.used(name).await == expected)
            .await;
    }

    /// Waits for a full resync by writing a wrong `configmaps` count, which only a resync corrects. The quota
    /// must limit `configmaps`.
    pub async fn resync(&self, name: &str) {
        self.merge_status(name, json!({ "used": { "configmaps": "77" } }))
            .await;
        // Quota admission raises the count if the root CA ConfigMap is created late.
        self.until("a resync", async || {
            self.used(name)
                .await
                .get("configmaps")
                .is_none_or(|count| count.parse::<u32>().expect("a count") < 77)
        })
        .await;
    }

    /// Creates a Pod, which is never scheduled.
    pub async fn pod(&self, name: &str) -> kube::Result<Pod> {
        let pod = json!({
            "metadata": { "name": name },
            "spec": { "containers": [{ "name": "main", "image": "localhost/none:1" }] },
        });
        let pod: Pod = serde_json::from_value(pod).expect("a Pod");
        create_under_quota(&self.api(), &pod).await
    }

    /// Creates a ConfigMap, which quota admission counts.
    pub async fn config_map(&self, name: &str) -> kube::Result<ConfigMap> {
        let map: ConfigMap =
            serde_json::from_value(json!({ "metadata": { "name": name } })).expect("a ConfigMap");
        create_under_quota(&self.api(), &map).await
    }

    /// Pauses, resumes or restarts a control plane component. Hold [`Self::controller_manager`] first.
    pub async fn program(&self, action: &str, program: &str) {
        let command = format!("{} {program} {action}", self.program);
        let status = tokio::process::Command::new("sh")
            .args(["-c", &command])
            .status()
            .await
            .expect("a shell");
        assert!(status.success(), "{command} failed");
    }

    /// Takes exclusive control of the controller manager.
    pub async fn controller_manager(&self) -> MutexGuard<'static, ()> {
        CONTROLLER_MANAGER_LOCK.lock().await
    }

    /// Polls until `condition` holds.
    pub async fn until(&self, action: &str, mut condition: impl AsyncFnMut() -> bool) {
        let started = Instant::now();
        while !condition().await {
            assert!(started.elapsed() < TIMEOUT, "waited {TIMEOUT:?} for {action}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Deletes the namespace without waiting.
    pub async fn end(self) {
        let namespaces: Api<Namespace> = Api::all(self.client);
        namespaces
            .delete(&self.namespace, &DeleteParams::default())
            .await
            .expect("deleted");
    }
}

/// Creates an object. Quota admission returns a conflict until its cache has the latest ResourceQuota status.
async fn create_under_quota<K>(api: &Api<K>, object: &K) -> kube::Result<K>
where
    K: Clone + std::fmt::Debug + serde::Serialize + serde::de::DeserializeOwned,
{
    let started = Instant::now();
    loop {
        match api.create(&PostParams::default(), object).await {
            Err(kube::Error::Api(status)) if status.reason == "Conflict" && started.elapsed() < TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            response => return response,
        }
    }
}

async fn config(path: &str) -> Config {
    let kubeconfig = Kubeconfig::read_from(path).expect("a kubeconfig");
    Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default())
        .await
        .expect("a config")
}

/// The status code and message of a rejected request.
pub fn rejection<T: std::fmt::Debug>(response: kube::Result<T>) -> (u16, String) {
    match response {
        Err(kube::Error::Api(status)) => (status.code, status.message.clone()),
        other => panic!("expected a rejection: {other:?}"),
    }
}

fn random_suffix() -> u64 {
    use std::hash::{BuildHasher, Hasher, RandomState};
    RandomState::new().build_hasher().finish() & 0xffff_ffff
}
