//! A cluster that runs in tokio's paused time, and the operations with which a test changes and inspects it.

use crate::api::Server;
use crate::api::update::text;
use crate::controllers::{self, DEFAULT_CLASS, NODE};
use crate::jobs::{Exit, Jobs};
use crate::keys;
use crate::mover::{Fault, Files, Op, StoredBackup};
use crate::user::{self, Restrictions};
use futures::future::BoxFuture;
use holdfast_api::names;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::results::Results;
use holdfast_runtime::review::{Authentication, Reviewer, Reviews, Unavailable};
use jiff::{Span, SpanRelativeTo, Timestamp};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// How long Kubernetes takes to react. It is no divisor of a polling interval, so that events have a fixed order.
const REACTION_TIME: Duration = Duration::from_millis(37);
/// Longer than the operator's batch window and its delay before a scan.
const QUIET_TIME: Duration = Duration::from_secs(35);

/// Objects are JSON. A key is `PLURAL/NAMESPACE/NAME`, or `PLURAL/NAME` in [`crate::NAMESPACE`] and at the cluster scope.
pub struct Cluster {
    pub server: Server,
    pub clock: Clock,
    jobs: Arc<Mutex<Jobs>>,
    restrictions: Arc<Mutex<Restrictions>>,
    controllers: JoinHandle<()>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.controllers.abort();
    }
}

impl Cluster {
    /// Starts a cluster with a node, the default StorageClass `standard`, Holdfast's CRDs and the operator's namespace.
    pub fn start(now: Timestamp) -> Self {
        let origin = Instant::now();
        let clock = Clock::new(move || now + origin.elapsed());
        let server = Server::watched(clock.clone(), 0);
        server.objects().no_dependents = true;
        server.objects().uid_seed = now.as_second();
        let jobs = Arc::default();
        let cluster = Self {
            controllers: tokio::spawn(run_controllers(server.clone(), Arc::clone(&jobs))),
            restrictions: Arc::default(),
            server,
            clock,
            jobs,
        };
        cluster.add_namespace("kube-system");
        cluster.add_namespace(names::OPERATOR_NAMESPACE);
        let ready = json!({ "status": { "conditions": [{ "type": "Ready", "status": "True" }] } });
        cluster.put(&format!("nodes/{NODE}"), ready);
        let class = json!({ "metadata": { "annotations": { DEFAULT_CLASS: "true" } }, "provisioner": "example.com/disk" });
        cluster.put("storageclasses/standard", class);
        for plural in ["snapshots", "deletedsnapshots", "snapshotpolicies"] {
            cluster.put(
                &format!("customresourcedefinitions/{plural}.{}", names::GROUP),
                json!({}),
            );
        }
        cluster
    }

    /// Starts another cluster, which has a copy of this one's backup storage.
    pub fn successor(&self) -> Self {
        let cluster = Self::start(self.now());
        cluster.jobs().storage = self.jobs().storage.clone();
        cluster
    }

    fn jobs(&self) -> MutexGuard<'_, Jobs> {
        self.jobs.lock().unwrap()
    }

    /// Lets Kubernetes react without delay.
    fn sync(&self) {
        reconcile(&self.server, &self.jobs);
        self.server.notify();
    }

    /// Returns the endpoint to which movers upload listings from now on.
    pub fn new_results_endpoint(&self) -> Results {
        let results = Results::new(
            Reviews::new(Arc::new(TokenIsUser)),
            Leadership::always(),
            Vec::new(),
        );
        self.jobs().results.insert(results).clone()
    }

    /// A client that is subject to [`Self::forbid`] and [`Self::confine_to`].
    pub fn user_client(&self) -> kube::Client {
        let (server, restrictions) = (self.server.clone(), Arc::clone(&self.restrictions));
        let handle =
            move |request| user::handle(server.clone(), restrictions.lock().unwrap().clone(), request);
        kube::Client::new(axum::Router::new().fallback(handle), keys::NAMESPACE)
    }

    /// Takes a permission from the user.
    pub fn forbid(&self, verb: &str, plural: &str) {
        self.restrictions
            .lock()
            .unwrap()
            .forbidden
            .push((verb.to_owned(), plural.to_owned()));
    }

    /// Answers the user's requests for this resource with a server error.
    pub fn fail_requests(&self, plural: &str) {
        self.restrictions.lock().unwrap().failing = Some(plural.to_owned());
    }

    /// Makes the user a tenant, who can access only this namespace.
    pub fn confine_to(&self, namespace: &str) {
        self.restrictions.lock().unwrap().namespace = Some(namespace.to_owned());
    }

    /// Creates an object or applies a merge patch to it, including its status.
    pub fn put(&self, key: &str, patch: Value) {
        self.server.objects().merge(key, &patch);
        self.server.notify();
    }

    /// Like [`Self::put`], for an object that has its kind, namespace and name.
    pub fn apply(&self, object: Value) {
        self.put(&keys::of(&object), object);
    }

    pub fn add_namespace(&self, name: &str) {
        let labels = json!({ "kubernetes.io/metadata.name": name });
        self.put(
            &format!("namespaces/{name}"),
            json!({ "metadata": { "labels": labels }, "status": { "phase": "Active" } }),
        );
    }

    /// Returns the object, or `Null`.
    pub fn get(&self, key: &str) -> Value {
        self.server.objects().find(key).clone()
    }

    /// The objects of a resource in all namespaces, oldest first.
    pub fn list(&self, plural: &str) -> Vec<Value> {
        let mut all = self.server.objects().all(plural);
        all.sort_by_key(|object| object["metadata"]["creationTimestamp"].to_string());
        all
    }

    /// The names of the objects that [`Self::list`] returns.
    pub fn names(&self, plural: &str) -> Vec<String> {
        self.list(plural)
            .iter()
            .map(|object| keys::name(object).to_owned())
            .collect()
    }

    /// Like `kubectl delete --wait=false`. Panics if the object does not exist.
    pub fn delete(&self, key: &str) {
        self.server.objects().delete_key(key);
        self.sync();
    }

    fn volume_of(&self, pvc: &str) -> String {
        self.sync();
        let claim = self.get(&format!("persistentvolumeclaims/{pvc}"));
        assert_eq!(claim["status"]["phase"], "Bound", "PVC {pvc}");
        text(&claim["spec"]["volumeName"]).to_owned()
    }

    /// The contents of the PVC `[NAMESPACE/]NAME`. Panics unless it is bound.
    pub fn files(&self, pvc: &str) -> Files {
        let volume = self.volume_of(pvc);
        self.jobs().volumes.entry(volume).or_default().clone()
    }

    /// Replaces the contents of the PVC `[NAMESPACE/]NAME` with files of these sizes. Panics unless it is bound.
    pub fn set_files(&self, pvc: &str, files: &[(&str, u64)]) {
        let volume = self.volume_of(pvc);
        let files = files.iter().map(|(name, size)| ((*name).to_owned(), *size));
        self.jobs().volumes.insert(volume, files.collect());
    }

    /// Visits the stored backups of each repository, oldest first.
    pub fn edit_backups(&self, change: impl FnMut(&mut StoredBackup)) {
        self.jobs().storage.values_mut().flatten().for_each(change);
    }

    /// Adds a backup to each repository, before those that it has.
    pub fn add_older_backup(&self, backup: &StoredBackup) {
        for backups in self.jobs().storage.values_mut() {
            backups.insert(0, backup.clone());
        }
    }

    /// Adds the backups that `other` has taken since [`Self::successor`], as if both clusters used the same storage.
    pub fn receive_backups_of(&self, other: &Self) {
        for (repository, backups) in other.jobs().storage.clone() {
            let mut jobs = self.jobs();
            let stored = jobs.storage.entry(repository).or_default();
            for backup in backups {
                if stored.iter().all(|known| known.id != backup.id) {
                    stored.push(backup);
                }
            }
        }
    }

    /// Removes the newest backup from each repository, as another client could.
    pub fn lose_newest_backup(&self) {
        for backups in self.jobs().storage.values_mut() {
            backups.pop();
        }
    }

    /// Passes the pod of each Job to `run`, instead of simulating the mover. The whole cluster waits meanwhile.
    pub fn run_pods_with(&self, run: impl Fn(&Value) -> Exit + Send + 'static) {
        self.jobs().runner = Some(Box::new(run));
    }

    /// Applies a fault to the unfinished and future Jobs of an operation.
    pub fn set_fault(&self, op: Op, fault: Fault) {
        self.jobs().faults.push((None, op, fault));
        self.server.notify();
    }

    /// Like [`Self::set_fault`], for one namespace.
    pub fn set_fault_in(&self, namespace: &str, op: Op, fault: Fault) {
        self.jobs().faults.push((Some(namespace.to_owned()), op, fault));
        self.server.notify();
    }

    /// Ends all faults. Stalled Jobs continue.
    pub fn clear_faults(&self) {
        self.jobs().faults.clear();
        self.restrictions.lock().unwrap().failing = None;
        self.server.notify();
    }

    /// What has happened to volumes and workloads since the last call, as in `check, scale 0, backup, restore, scale 2`.
    /// A Job counts when its pod starts.
    pub fn take_steps(&self) -> String {
        self.sync();
        std::mem::take(&mut self.jobs().steps).join(", ")
    }

    /// Waits until [`Self::take_steps`] would include `step`. Panics after ten minutes.
    pub async fn reached(&self, step: &str) {
        let wait = async {
            while !self.jobs().steps.iter().any(|done| done == step) {
                self.server.changed().await;
            }
        };
        timeout(Duration::from_mins(10), wait).await.expect(step);
    }

    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Waits until objects stop changing, but at most five minutes, because a fault can cause endless retries.
    pub async fn settle(&self) {
        let end = Instant::now() + Duration::from_mins(5);
        loop {
            let version = self.server.objects().version;
            sleep(QUIET_TIME).await;
            if version == self.server.objects().version || Instant::now() >= end {
                return;
            }
        }
    }

    /// Moves the clock by a time such as `2d` or `90m`, and settles. The clock jumps, so a schedule runs at most once.
    pub async fn advance(&self, time: &str) {
        let time = time
            .parse::<Span>()
            .unwrap()
            .to_duration(SpanRelativeTo::days_are_24_hours());
        tokio::time::advance(time.unwrap().unsigned_abs()).await;
        self.settle().await;
    }
}

async fn run_controllers(server: Server, jobs: Arc<Mutex<Jobs>>) {
    loop {
        sleep(REACTION_TIME).await;
        let wait = reconcile(&server, &jobs).unwrap_or(Duration::MAX);
        let _ = timeout(wait, server.changed()).await;
    }
}

/// Runs Kubernetes' controllers until they change nothing, and returns the time until they have more to do.
fn reconcile(server: &Server, jobs: &Mutex<Jobs>) -> Option<Duration> {
    let (mut objects, mut jobs) = (server.objects(), jobs.lock().unwrap());
    loop {
        let version = objects.version;
        controllers::collect_garbage(&mut objects);
        controllers::bind_volumes(&mut objects);
        let scaled = controllers::scale_workloads(&mut objects);
        jobs.steps
            .extend(scaled.iter().map(|replicas| format!("scale {replicas}")));
        let next = jobs.run(&mut objects);
        if objects.version == version {
            return next.map(|at| at.duration_since(objects.clock.now()).unsigned_abs());
        }
        server.notify();
    }
}

/// Takes a mover's token as its user name.
struct TokenIsUser;

impl Reviewer for TokenIsUser {
    fn review<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<Authentication, Unavailable>> {
        Box::pin(async move { Ok(Authentication::User(token.to_owned())) })
    }
}
