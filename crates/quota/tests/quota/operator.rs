//! Test fixtures: the quota controllers running in this process, and a tenant namespace with Backups.

use super::fixture::{COUNT, Fixture, SIZE, TIMEOUT};
use holdfast_api::backups::{Backup, BackupJob};
use holdfast_api::ledger::{Artifact, ArtifactState};
use holdfast_api::names;
use holdfast_quota::QuotaContext;
use holdfast_quota::settings::QuotaSettings;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::events::Events;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::metrics::Metrics;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::Client;
use kube::api::{Api, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, GroupVersionKind};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{OnceCell, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio_util::sync::CancellationToken;

/// The username that the operator impersonates.
pub const USER: &str = "holdfast-test-operator";
/// The only built-in driver that reports sizes.
pub const ETCD: &str = "Etcd";

static OPERATOR: OnceCell<TestOperator> = OnceCell::const_new();
/// Held exclusively by tests whose actions affect every namespace:
///
/// - Stopping the operator or deleting all Artifacts.
/// - Installing a watched CRD: the webhook rejects BackupJobs until the new kind is listed.
/// - Creating or deleting a BackupStore: `unaccounted` changes in the annotation of every ResourceQuota.
static EXCLUSIVE: RwLock<()> = RwLock::const_new(());

/// The operator instance shared by all tests.
pub struct TestOperator {
    running: Mutex<Option<Running>>,
}

struct Running {
    ctx: Arc<QuotaContext>,
    end: CancellationToken,
    thread: std::thread::JoinHandle<()>,
}

impl TestOperator {
    async fn open(fixture: &Fixture) -> Self {
        for crd in holdfast_api::crd::cozystack()
            .into_iter()
            .chain(holdfast_api::crd::all())
        {
            if crd.spec.group.ends_with("cozystack.io") {
                install_crd(&fixture.client, serde_json::to_value(crd).expect("JSON")).await;
            }
        }
        grant_rbac(&fixture.client).await;
        let operator = Self {
            running: Mutex::new(None),
        };
        operator.start();
        operator.until_synced(fixture).await;
        super::driver::install(fixture, &operator.ctx()).await;
        operator
    }

    async fn until_synced(&self, fixture: &Fixture) {
        let ctx = self.ctx();
        fixture
            .until("the operator's initial sync", async || {
                ctx.cache.is_complete() && ctx.backlog.has_resynced()
            })
            .await;
    }

    /// Restarts the operator, so that no watch event from this test arrives during the next test.
    pub fn restart(&self) {
        self.stop();
        self.start();
    }

    /// Starts the operator.
    pub fn start(&self) {
        self.start_ahead(SignedDuration::ZERO);
    }

    /// Starts the operator with its clock advanced by `ahead`.
    pub fn start_ahead(&self, ahead: SignedDuration) {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        assert!(running.is_none(), "the operator is already running");
        let end = CancellationToken::new();
        let (sender, receiver) = std::sync::mpsc::channel();
        let until = end.clone();
        // Use a separate runtime, which outlives each test's runtime.
        let thread = std::thread::spawn(move || {
            let mut runtime = tokio::runtime::Builder::new_multi_thread();
            let runtime = runtime.worker_threads(2).enable_all().build().expect("a runtime");
            runtime.block_on(async move {
                let settings = QuotaSettings {
                    namespace: names::OPERATOR_NAMESPACE.to_owned(),
                    pod_name: "test".to_owned(),
                    enforcement: true,
                    concurrency: 8,
                    streaming_lists: false,
                    strategy_groups: BTreeSet::from([names::STRATEGY_GROUP.to_owned()]),
                    debounce: Duration::from_secs(1),
                    import_threshold: holdfast_quota::settings::IMPORT_THRESHOLD,
                    floor: jiff::SignedDuration::ZERO,
                };
                let config = client_config().await;
                let client = Client::try_from(config).expect("a client");
                let ctx = QuotaContext::new(
                    client.clone(),
                    settings,
                    Clock::new(move || Timestamp::now() + ahead),
                    Leadership::always(),
                    Events::new(client, "test"),
                    Arc::new(Metrics::new()),
                );
                let mut work = holdfast_quota::start(&ctx, &until);
                sender.send(ctx).expect("the receiver is waiting");
                work.join_workers().await.expect("no worker failed");
            });
        });
        // Set `RUST_LOG` to see the operator's log.
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_test_writer()
            .try_init();
        let ctx = receiver.recv().expect("the operator starts");
        *running = Some(Running { ctx, end, thread });
    }

    /// Stops the operator.
    pub fn stop(&self) {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        let running = running.take().expect("the operator is running");
        running.end.cancel();
        running.thread.join().expect("the operator did not panic");
    }

    /// The running operator's context.
    pub fn ctx(&self) -> Arc<QuotaContext> {
        let running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(&running.as_ref().expect("the operator is running").ctx)
    }

    /// The value of a metric, given its full name with labels.
    pub fn metric(&self, name: &str) -> Option<f64> {
        let text = self.ctx().metrics.runtime.text();
        let line = text
            .lines()
            .find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(' ')))?;
        line.rsplit(' ').next()?.parse().ok()
    }
}

async fn client_config() -> kube::Config {
    let path = std::env::var("HOLDFAST_E2E_CONTROL_PLANE").expect("checked");
    let kubeconfig = kube::config::Kubeconfig::read_from(path).expect("a kubeconfig");
    let options = kube::config::KubeConfigOptions::default();
    let mut config = kube::Config::from_custom_kubeconfig(kubeconfig, &options)
        .await
        .expect("a config");
    config.auth_info.impersonate = Some(USER.to_owned());
    config
}

/// Grants the operator the chart's RBAC rules, with quota enabled.
async fn grant_rbac(client: &Client) {
    let namespace =
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": names::OPERATOR_NAMESPACE } });
    apply(client, "Namespace", "v1", "namespaces", namespace).await;
    let chart = include_str!("../../../../charts/holdfast/templates/rbac.yaml");
    let chart = chart.replace("{{ if .Values.quota.touchPlans }}, patch{{ end }}", ", patch");
    let plain: Vec<&str> = chart.lines().filter(|line| !line.contains("{{")).collect();
    for document in plain.join("\n").split("\n---\n") {
        let mut value: Value = serde_saphyr::from_str(document).expect("YAML");
        let kind = value["kind"].as_str().expect("a kind").to_owned();
        let namespaced = !kind.starts_with("Cluster");
        value["metadata"] = json!({ "name": value["metadata"]["name"] });
        if namespaced {
            value["metadata"]["namespace"] = json!(names::OPERATOR_NAMESPACE);
        }
        if !value["subjects"].is_null() {
            value["subjects"] =
                json!([{ "apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": USER }]);
        }
        let plural = format!("{}s", kind.to_lowercase());
        apply(client, &kind, "rbac.authorization.k8s.io/v1", &plural, value).await;
    }
}

/// Grants the permissions that the chart adds for an entry of `quota.strategies`.
pub async fn grant_read(client: &Client, plural: &str) {
    let name = format!("holdfast-{plural}");
    let rules = json!([{ "apiGroups": [names::STRATEGY_GROUP], "resources": [plural], "verbs": ["get", "list", "watch"] }]);
    let group = "rbac.authorization.k8s.io";
    let version = format!("{group}/v1");
    let role =
        json!({ "apiVersion": version, "kind": "ClusterRole", "metadata": { "name": name }, "rules": rules });
    apply(client, "ClusterRole", &version, "clusterroles", role).await;
    let binding = json!({
        "apiVersion": version, "kind": "ClusterRoleBinding", "metadata": { "name": name },
        "roleRef": { "apiGroup": group, "kind": "ClusterRole", "name": name },
        "subjects": [{ "apiGroup": group, "kind": "User", "name": USER }],
    });
    apply(
        client,
        "ClusterRoleBinding",
        &version,
        "clusterrolebindings",
        binding,
    )
    .await;
}

/// Applies an object with server-side apply.
pub async fn apply(client: &Client, kind: &str, api_version: &str, plural: &str, value: Value) {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let resource = ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, kind), plural);
    let api: Api<DynamicObject> = match value["metadata"]["namespace"].as_str() {
        Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
        None => Api::all_with(client.clone(), &resource),
    };
    let name = value["metadata"]["name"].as_str().expect("a name").to_owned();
    let params = PatchParams::apply("tests").force();
    api.patch(&name, &params, &Patch::Apply(&value))
        .await
        .expect("applied");
}

/// Installs a CRD and waits until API discovery lists its kind, which happens after the CRD is established.
pub async fn install_crd(client: &Client, mut crd: Value) {
    crd["apiVersion"] = json!("apiextensions.k8s.io/v1");
    crd["kind"] = json!("CustomResourceDefinition");
    let name = crd["metadata"]["name"].as_str().expect("a name").to_owned();
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    let params = PatchParams::apply("tests").force();
    let spec = api
        .patch(&name, &params, &Patch::Apply(&crd))
        .await
        .expect("defined")
        .spec;
    let version = spec
        .versions
        .iter()
        .find(|version| version.served)
        .expect("a served version");
    let kind = GroupVersionKind::gvk(&spec.group, &version.name, &spec.names.kind);
    let started = std::time::Instant::now();
    while let Err(error) = kube::discovery::pinned_kind(client, &kind).await {
        assert!(started.elapsed() < TIMEOUT, "{name} is not served: {error}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// A CRD without schema validation.
pub fn permissive(group: &str, version: &str, kind: &str, plural: &str, scope: &str) -> Value {
    json!({
        "metadata": { "name": format!("{plural}.{group}") },
        "spec": {
            "group": group, "scope": scope,
            "names": { "kind": kind, "plural": plural, "singular": kind.to_lowercase(), "listKind": format!("{kind}List") },
            "versions": [{
                "name": version, "served": true, "storage": true,
                "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
            }],
        },
    })
}

pub struct Tenant {
    /// The tenant's namespace and an admin client.
    pub fixture: Fixture,
    pub operator: &'static TestOperator,
    _shared: Option<RwLockReadGuard<'static, ()>>,
    _exclusive: Option<RwLockWriteGuard<'static, ()>>,
}

impl Tenant {
    /// Creates a namespace and keeps the operator running for the test's duration.
    pub async fn new(test: &str) -> Self {
        let fixture = Fixture::new(test).await;
        let shared = EXCLUSIVE.read().await;
        let operator = OPERATOR.get_or_init(|| TestOperator::open(&fixture)).await;
        operator.until_synced(&fixture).await;
        Self {
            fixture,
            operator,
            _shared: Some(shared),
            _exclusive: None,
        }
    }

    /// Like `new`, with exclusive control of the operator.
    pub async fn exclusive(test: &str) -> Self {
        let fixture = Fixture::new(test).await;
        let exclusive = EXCLUSIVE.write().await;
        let operator = OPERATOR.get_or_init(|| TestOperator::open(&fixture)).await;
        operator.until_synced(&fixture).await;
        Self {
            fixture,
            operator,
            _shared: None,
            _exclusive: Some(exclusive),
        }
    }

    pub fn namespace(&self) -> &str {
        &self.fixture.namespace
    }

    /// A quota with both dimensions, far from its limits.
    pub async fn quota(&self) {
        self.fixture
            .quota("cap", json!({ SIZE: "10Gi", COUNT: "100000" }))
            .await;
    }

    /// Waits until the quota shows this usage.
    pub async fn until_used(&self, size: &str, count: &str) {
        self.fixture
            .until_used("cap", &[(SIZE, size), (COUNT, count)])
            .await;
    }

    /// Backups of the namespace.
    pub fn backups(&self) -> Api<Backup> {
        self.fixture.api()
    }

    /// BackupJobs of the namespace.
    pub fn jobs(&self) -> Api<BackupJob> {
        self.fixture.api()
    }

    /// Creates a Backup with its status in one request, as Cozystack's drivers do.
    pub async fn backup(&self, name: &str, strategy: &str, uri: Option<&str>, size: Option<i64>) -> Backup {
        let mut artifact = json!({});
        if let Some(uri) = uri {
            artifact = json!({ "artifact": { "uri": uri } });
            if let Some(size) = size {
                artifact["artifact"]["sizeBytes"] = json!(size);
            }
        }
        artifact["phase"] = json!("Ready");
        self.backup_of(
            name,
            json!({
                "applicationRef": { "apiGroup": "apps.cozystack.io", "kind": strategy, "name": "control" },
                "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": strategy, "name": "any" },
                "takenAt": "2026-08-22T00:00:09Z",
            }),
            artifact,
        )
        .await
    }

    /// Creates a Backup from a spec and status.
    pub async fn backup_of(&self, name: &str, spec: Value, status: Value) -> Backup {
        let backup = json!({ "metadata": { "name": name }, "spec": spec, "status": status });
        let backup: Backup = serde_json::from_value(backup).expect("a Backup");
        self.backups()
            .create(&PostParams::default(), &backup)
            .await
            .expect("created")
    }

    /// A unique URI under the tenant's prefix.
    pub fn uri(&self, name: &str) -> String {
        format!("s3://shared-archive/{}/control/{name}.db", self.namespace())
    }

    /// Creates an Etcd Backup with a unique URI.
    pub async fn etcd(&self, name: &str, mebibytes: i64) -> Backup {
        let uri = self.uri(name);
        self.backup(name, ETCD, Some(&uri), Some(mebibytes << 20)).await
    }

    pub async fn delete_backup(&self, name: &str) {
        self.backups()
            .delete(name, &DeleteParams::default())
            .await
            .expect("deleted");
    }

    /// Waits until a Backup is recorded, and returns its UID.
    pub async fn until_recorded(&self, name: &str) -> String {
        let uid = self
            .backups()
            .get(name)
            .await
            .expect("read")
            .metadata
            .uid
            .expect("a UID");
        let ctx = self.operator.ctx();
        let item = holdfast_quota::ledger::Item::Backup(uid.as_str().into());
        let is_recorded = || ctx.ledger.read(|ledger| ledger.of_backup(&uid).next().is_some());
        self.fixture
            .until("the Backup to be recorded", async || {
                ctx.backlog.has_resynced() && is_recorded() && !ctx.backlog.contains(&item)
            })
            .await;
        uid
    }

    /// Deletes a Backup and waits until the deletion is recorded.
    pub async fn delete_recorded_backup(&self, name: &str) {
        let ctx = self.operator.ctx();
        let uid = self.until_recorded(name).await;
        self.delete_backup(name).await;
        self.fixture
            .until("the deletion to be recorded", async || {
                ctx.ledger.read(|ledger| ledger.of_backup(&uid).next().is_none())
            })
            .await;
    }

    /// Creates a BackupJob whose class does not exist.
    pub async fn job(&self, name: &str) -> BackupJob {
        let job = json!({
            "metadata": { "name": name },
            "spec": {
                "applicationRef": { "kind": ETCD, "name": "control" },
                "backupClassName": "no-such-class",
            },
        });
        let job: BackupJob = serde_json::from_value(job).expect("a BackupJob");
        self.jobs()
            .create(&PostParams::default(), &job)
            .await
            .expect("created")
    }

    /// Writes a BackupJob's status.
    pub async fn job_status(&self, name: &str, status: Value) {
        let patch = Patch::Merge(json!({ "status": status }));
        self.jobs()
            .patch_status(name, &PatchParams::default(), &patch)
            .await
            .expect("patched");
    }

    /// The namespace's records, from the API server.
    pub async fn records(&self) -> Vec<Artifact> {
        let api: Api<Artifact> = Api::all(self.fixture.client.clone());
        let of_namespace = format!("{}={}", names::ARTIFACT_NAMESPACE_LABEL, self.namespace());
        let list = api
            .list(&ListParams::default().labels(&of_namespace))
            .await
            .expect("listed");
        list.items
    }

    /// Record counts by state and reason.
    pub async fn states(&self) -> BTreeMap<String, usize> {
        let mut all = BTreeMap::new();
        for record in self.records().await {
            let status = record.status.unwrap_or_default();
            let reason = status.reason.unwrap_or_default();
            *all.entry(format!("{:?} {reason}", status.state)).or_default() += 1;
        }
        all
    }

    /// Waits until the records are in exactly these states.
    pub async fn until_states(&self, expected: &[(&str, usize)]) {
        let expected: BTreeMap<String, usize> = expected.iter().map(|(s, n)| ((*s).to_owned(), *n)).collect();
        let started = std::time::Instant::now();
        loop {
            let now = self.states().await;
            if now == expected {
                return;
            }
            assert!(
                started.elapsed() < TIMEOUT,
                "waited {TIMEOUT:?} for records to be {expected:?}; they are {now:?}: {:#?}\n{}",
                self.records().await,
                self.debug_state(),
            );
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// The operator's view of the namespace, for failure messages.
    fn debug_state(&self) -> String {
        let ctx = self.operator.ctx();
        let backups = ctx.cache.backups();
        let backups: Vec<_> = backups
            .iter()
            .filter(|backup| &*backup.namespace == self.namespace())
            .map(|backup| (&backup.name, &backup.uid))
            .collect();
        let records: Vec<_> = ctx
            .ledger
            .read(|ledger| ledger.of_namespace(self.namespace()).cloned().collect());
        format!(
            "cached Backups: {backups:?}\ncached records: {records:#?}\nbacklog: {}, queued: {}, \
             unsynced: {:?}",
            ctx.backlog.len(),
            ctx.items.len(),
            ctx.cache.unsynced_kinds(),
        )
    }

    /// Events about an object of the namespace, by reason.
    pub async fn events(&self, reason: &str) -> Vec<String> {
        let events: Api<Event> = self.fixture.api();
        let list = events.list(&ListParams::default()).await.expect("listed");
        let of_reason = list
            .items
            .into_iter()
            .filter(|event| event.reason.as_deref() == Some(reason));
        of_reason.filter_map(|event| event.note).collect()
    }

    /// Asserts that the running totals equal a recount, both in memory and on the API server.
    pub async fn assert_recount(&self) {
        let namespace = self.namespace();
        let ctx = self.operator.ctx();
        let (usage, recount) = ctx
            .ledger
            .read(|ledger| (ledger.usage(namespace), ledger.recount(namespace)));
        assert_eq!(usage, recount, "in memory");
        // A record that is being written has no status for a moment.
        self.fixture
            .until("the Artifacts to sum to the published usage", async || {
                let usage = ctx.usage(namespace);
                let stored = self.counted().await;
                stored == Some((usage.used_size(), usage.used_count()))
            })
            .await;
    }

    /// Total size and count of the charged Artifacts; `None` while any lacks a status.
    async fn counted(&self) -> Option<(i64, i64)> {
        let mut size = 0;
        let mut count = 0;
        for record in self.records().await {
            let size_only = holdfast_quota_core::convert::record(&record).is_size_only();
            let status = record.status?;
            match status.state {
                ArtifactState::Attributed | ArtifactState::PendingPurge | ArtifactState::Retained => {
                    size += status.size_bytes.unwrap_or_default();
                    count += i64::from(!size_only);
                }
                ArtifactState::InFlight | ArtifactState::Released | ArtifactState::WrittenOff => {}
                ArtifactState::Unknown => panic!("a record without a state: {status:?}"),
            }
        }
        Some((size, count))
    }

    /// Ends the test.
    pub async fn end(self) {
        self.assert_recount().await;
        self.fixture.end().await;
    }
}
