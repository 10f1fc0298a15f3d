//! The shared test fixture: a fake API server, an operator context and a ready Repository `backup/nas`.

use crate::fake_api::Server;
use clap::Parser;
use holdfast_operator::cache::keys::{ObjectKey, QueueKey, RepositoryKey};
use holdfast_operator::cache::views::{JobView, RepositoryView};
use holdfast_operator::cache::{Cache, Change, Observed};
use holdfast_operator::context::{Context, Error};
use holdfast_operator::controllers::reconcile_snapshot;
use holdfast_operator::deletion;
use holdfast_operator::settings::Settings;
use holdfast_runtime::foreign::Foreign;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::sync::Arc;

const GROUP: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup";
/// The collection in which delete Jobs are created.
pub const JOBS: &str = "/apis/batch/v1/namespaces/backup/jobs";

pub fn snapshot_path(name: &str) -> String {
    format!("{GROUP}/snapshots/{name}")
}

pub fn repository_path() -> String {
    format!("{GROUP}/repositories/nas")
}

/// The value of the record in one of the operator's ConfigMaps.
pub fn record(config_map: &Value) -> Value {
    serde_json::from_str(config_map["data"]["value"].as_str().unwrap()).unwrap()
}

pub fn job_spec(job: &Value) -> Value {
    let text = &job["spec"]["template"]["metadata"]["annotations"]["kopiur.home-operations.com/job-spec"];
    serde_json::from_str(text.as_str().unwrap()).unwrap()
}

/// Repeats `round` until it changes no object, and returns its last result. A round reconciles, and can also play the
/// part of Kubernetes or a mover. Events do not count as changes, because a waiting object repeats them.
///
/// # Panics
/// If objects still change after 100 rounds.
pub async fn settle<T>(fixture: &Fixture, mut round: impl AsyncFnMut() -> T) -> T {
    let mut changed = Vec::new();
    for _ in 0..100 {
        let seen = fixture.server.objects().events.len();
        let result = Box::pin(round()).await;
        changed = fixture.server.changed_since(seen);
        if changed.is_empty() {
            return result;
        }
    }
    panic!("the controllers do not settle; the last round changed {changed:?}");
}

pub struct Fixture {
    pub server: Server,
    pub ctx: Context,
}

impl Fixture {
    pub fn new(threshold: u32) -> Self {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let cache = Cache::new();
        let server = Server::new(Arc::clone(&cache));
        let ctx = Self::context(&server, cache);
        let fixture = Self { server, ctx };
        for name in ["backup", "holdfast-system"] {
            fixture.server.put(
                &format!("/api/v1/namespaces/{name}"),
                json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } }),
            );
        }
        fixture.server.put(
            "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/snapshots.kopiur.home-operations.com",
            json!({ "metadata": { "name": "snapshots.kopiur.home-operations.com" } }),
        );
        fixture.server.put(
            "/api/v1/namespaces/backup/secrets/key",
            json!({ "metadata": { "name": "key" }, "data": { "KOPIA_PASSWORD": "eA==" } }),
        );
        for (path, name) in [
            ("persistentvolumeclaims", "store"),
            ("serviceaccounts", "holdfast-mover"),
        ] {
            fixture.server.put(
                &format!("/api/v1/namespaces/backup/{path}/{name}"),
                json!({ "metadata": { "name": name } }),
            );
        }
        fixture.server.put(
            &repository_path(),
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1",
                "kind": "Repository",
                "metadata": { "name": "nas", "namespace": "backup", "annotations": {} },
                "spec": {
                    "engine": "Restic",
                    "backend": { "filesystem": { "path": "/r", "volume": { "pvc": { "name": "store" } } } },
                    "encryption": { "passwordSecretRef": { "name": "key" } },
                    "deletionProtection": { "threshold": threshold },
                },
                "status": { "phase": "Ready", "uniqueId": "id" },
            }),
        );
        fixture
    }

    /// Returns a fixture whose repository uses Kopia, so that deletions and backups exclude each other.
    pub fn with_kopia() -> Self {
        let fixture = Self::new(10);
        fixture
            .server
            .edit(&repository_path(), |r| r["spec"]["engine"] = json!("Kopia"));
        fixture
    }

    /// Builds the context of a newly started operator.
    fn context(server: &Server, cache: Arc<Cache>) -> Context {
        let settings = Settings::parse_from([
            "holdfast-operator",
            "--namespace",
            "holdfast-system",
            "--recovery-window",
            "0",
        ]);
        Context {
            cache,
            identity: "me".to_owned(),
            foreign: Foreign::none(),
            ..Context::new(server.client(), settings, Leadership::always(), "cluster")
        }
    }

    /// Simulates an operator restart.
    pub fn restarted(self) -> Self {
        let ctx = Self::context(&self.server, Arc::clone(&self.ctx.cache));
        Self {
            server: self.server,
            ctx,
        }
    }

    /// Creates a Snapshot that was deleted a minute ago.
    pub fn snapshot(&self, name: &str, owners: Value) {
        let deleted = Timestamp::now() - SignedDuration::from_secs(60);
        let owners = if owners.is_array() { owners } else { json!([]) };
        self.server.put(
            &snapshot_path(name),
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1",
                "kind": "Snapshot",
                "metadata": {
                    "name": name,
                    "namespace": "backup",
                    "uid": format!("u-{name}"),
                    "annotations": {},
                    "deletionTimestamp": deleted.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
                    "finalizers": ["kopiur.home-operations.com/snapshot-cleanup"],
                    "ownerReferences": owners,
                },
                "spec": { "policyRef": { "name": "p" } },
                "status": {
                    "phase": "Succeeded",
                    "snapshot": {
                        "kopiaSnapshotID": format!("id-{name}"),
                        "identity": { "username": "p", "hostname": "backup", "sourcePath": "/pvc/data" },
                    },
                    "resolved": { "repository": { "kind": "Repository", "name": "nas", "namespace": "backup" } },
                },
            }),
        );
    }

    pub fn schedule(&self, name: &str, uid: &str) -> String {
        let path = format!("{GROUP}/snapshotschedules/{name}");
        self.server.put(
            &path,
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1",
                "kind": "SnapshotSchedule",
                "metadata": { "name": name, "namespace": "backup", "uid": uid },
                "spec": { "policyRef": { "name": "p" }, "schedule": { "cron": "0 3 * * *" } },
            }),
        );
        path
    }

    pub async fn try_reconcile(&self) -> Result<Next, Error> {
        deletion::reconcile(&self.ctx, &QueueKey::Physical("id".into())).await
    }

    /// Creates policy `p` and a pending Snapshot for it.
    pub fn run(&self, name: &str) {
        let policies = format!("{GROUP}/snapshotpolicies/p");
        self.server.put(
            &policies,
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
                "metadata": { "name": "p", "namespace": "backup", "uid": "policy", "generation": 1 },
                "spec": { "repository": { "name": "nas" }, "copyMethod": "Direct", "sources": [{ "pvc": { "name": "data" } }] },
            }),
        );
        let pvc = "/api/v1/namespaces/backup/persistentvolumeclaims/data";
        if self.server.get(pvc).is_none() {
            self.server.put(pvc, json!({ "metadata": { "name": "data" } }));
        }
        self.server.put(
            &snapshot_path(name),
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Snapshot",
                "metadata": {
                    "name": name, "namespace": "backup", "uid": format!("u-{name}"),
                    "finalizers": ["kopiur.home-operations.com/snapshot-cleanup"],
                },
                "spec": { "policyRef": { "name": "p" } },
                "status": { "phase": "Pending", "origin": "manual" },
            }),
        );
    }

    pub async fn reconcile_snapshot(&self, name: &str) {
        let key = ObjectKey::new("backup", name);
        reconcile_snapshot(&self.ctx, &key).await.expect("reconcile");
    }

    pub async fn reconcile_unresolved(&self) {
        deletion::reconcile(&self.ctx, &QueueKey::Unresolved)
            .await
            .expect("reconcile");
    }

    pub async fn reconcile_unconnected(&self) {
        let nas = RepositoryKey::Repository {
            namespace: "backup".to_owned(),
            name: "nas".to_owned(),
        };
        deletion::reconcile(&self.ctx, &QueueKey::Unconnected(nas))
            .await
            .expect("reconcile");
    }

    /// Removes the Repository from the cache only.
    pub fn forget_repository(&self) {
        let object = self.server.get(&repository_path()).unwrap();
        let view = RepositoryView::namespaced(serde_json::from_value(object).unwrap());
        let gone = Change::Gone(Observed::Repository(Box::new(view)));
        self.ctx.cache.apply(gone, Timestamp::now());
    }

    pub async fn reconcile(&self) -> Next {
        self.try_reconcile().await.expect("reconcile")
    }

    /// Returns the delete Job, if there is one.
    pub fn job(&self) -> Option<(String, Value)> {
        let mut jobs = self.server.under(JOBS);
        jobs.retain(|(_, j)| {
            j["metadata"]["labels"]["kopiur.home-operations.com/op"] == "snapshot-delete-batch"
        });
        assert!(jobs.len() <= 1, "at most one delete Job should exist");
        jobs.into_iter().next()
    }

    pub fn journals(&self) -> Vec<(String, Value)> {
        self.server.under("/api/v1/namespaces/holdfast-system/configmaps")
    }

    pub fn lease_path(&self) -> String {
        let leases = self
            .server
            .under("/apis/coordination.k8s.io/v1/namespaces/holdfast-system/leases");
        assert_eq!(leases.len(), 1);
        leases[0].0.clone()
    }

    pub fn lease(&self) -> Option<Value> {
        self.server.get(&self.lease_path())
    }

    /// Finishes a delete Job with the given result codes, or without a result.
    pub fn finish(&self, path: &str, codes: Option<&str>, class: Option<&str>) {
        let error = class.map(|class| json!({ "class": class, "message": "disk full" }));
        let mut message =
            json!({ "version": 1, "uniqueId": "id", "result": { "batch": { "resultCodes": codes } } });
        if let Some(error) = error {
            message["error"] = error;
        }
        let message = if codes.is_some() {
            message.to_string()
        } else {
            String::new()
        };
        self.end(path, &message, codes.is_some() && class.is_none());
    }

    /// Finishes a Job with the given termination message.
    pub fn end(&self, path: &str, message: &str, succeeded: bool) {
        let job = self.server.get(path).unwrap();
        let name = job["metadata"]["name"].as_str().unwrap();
        let namespace = job["metadata"]["namespace"].as_str().unwrap();
        self.server.put(
            &format!("/api/v1/namespaces/{namespace}/pods/{name}-x"),
            json!({
                "metadata": {
                    "name": format!("{name}-x"),
                    "namespace": namespace,
                    "labels": {
                        "batch.kubernetes.io/job-name": name,
                        "kopiur.home-operations.com/op": "mover", "batch.kubernetes.io/controller-uid": job["metadata"]["uid"],
                    },
                    "ownerReferences": [{ "apiVersion": "batch/v1", "kind": "Job", "name": name, "uid": job["metadata"]["uid"], "controller": true }],
                },
                "status": {
                    "phase": if succeeded { "Succeeded" } else { "Failed" },
                    "containerStatuses": [{
                        "name": "mover", "image": "", "imageID": "", "ready": false, "restartCount": 0,
                        "state": { "terminated": { "exitCode": i32::from(!succeeded), "message": message } },
                    }],
                },
            }),
        );
        let ended = if succeeded { "Complete" } else { "Failed" };
        self.server.edit(path, |job| {
            // A backup Job that has had a pod no longer waits for the first mount of its copy.
            if job["spec"]["parallelism"] == 0 {
                job["spec"]["parallelism"] = json!(1);
            }
            job["status"] = json!({ "conditions": [{ "type": ended, "status": "True" }] });
        });
    }

    /// Removes a Job from the cache only.
    pub fn forget_job(&self, path: &str) {
        let job: JobView = serde_json::from_value(self.server.get(path).unwrap()).unwrap();
        self.ctx
            .cache
            .apply(Change::Gone(Observed::Job(Box::new(job))), Timestamp::now());
    }

    /// Returns the status, reason and message of a condition.
    pub fn condition(&self, object: &Value, kind: &str) -> (String, String, String) {
        let list = object["status"]["conditions"].as_array().unwrap();
        let found = list.iter().find(|c| c["type"] == kind).unwrap();
        let text = |key: &str| found[key].as_str().unwrap().to_owned();
        (text("status"), text("reason"), text("message"))
    }

    /// Asserts a condition's reason, and the part of its message that tells the causes of that reason apart.
    #[track_caller]
    pub fn assert_cause(&self, object: &Value, kind: &str, reason: &str, text: &str) {
        let (_, found, message) = self.condition(object, kind);
        assert!(found == reason && message.contains(text), "{found}: {message}");
    }
}

/// Starts an operator's watches, without its workers.
pub fn watching(client: kube::Client) -> (Arc<Context>, holdfast_runtime::supervisor::Tasks) {
    let settings = Settings::parse_from(["holdfast-operator"]);
    let ctx = Arc::new(Context::new(client, settings, Leadership::always(), "cluster"));
    let watches = holdfast_operator::controllers::watch::start(&ctx, |_, _| {});
    (ctx, watches)
}
