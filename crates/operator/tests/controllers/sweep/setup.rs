//! Builders for the initial state of a scenario, and a summary of its final state.

use super::model::Model;
use crate::fake_api::objects::Objects;
use crate::fake_api::path::ApiPath;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub const GROUP: &str = "/apis/kopiur.home-operations.com/v1alpha1";
pub const API: &str = "kopiur.home-operations.com/v1alpha1";
pub const SKIP: &str = "kopiur.home-operations.com/skip-snapshot-cleanup";
pub const ALLOW: &str = "kopiur.home-operations.com/allow-mass-deletion";
pub const PRUNED_BY: &str = "kopiur.home-operations.com/pruned-by";
pub const PRUNED_AT: &str = "kopiur.home-operations.com/pruned-at";
pub const KEPT_SNAPSHOT_IDS: &str = "kopiur.home-operations.com/kept-snapshot-ids";
pub const UNDELETE: &str = "kopiur.home-operations.com/undelete";
pub const FINALIZER: &str = "kopiur.home-operations.com/snapshot-cleanup";
pub const ORIGIN: &str = "kopiur.home-operations.com/origin";
pub const OP: &str = "kopiur.home-operations.com/op";
pub const UNIQUE_ID: &str = "kopiur.home-operations.com/delete-repository-id";
pub const MEMBERS: &str = "kopiur.home-operations.com/delete-members";
const QUEUE_JOB: &str = "kopiur.home-operations.com/active-delete-job";

/// Start time of every scenario, in Unix seconds.
pub const BEGIN: i64 = 1_800_000_000;

/// Returns the API timestamp `seconds` after the start.
pub fn at(seconds: i64) -> String {
    let begin = Timestamp::from_second(BEGIN).unwrap();
    let at = begin + SignedDuration::from_secs(seconds);
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

pub fn snapshot_path(name: &str) -> String {
    snapshot_in("backup", name)
}

pub fn snapshot_in(namespace: &str, name: &str) -> String {
    format!("{GROUP}/namespaces/{namespace}/snapshots/{name}")
}

pub fn repository_path(name: &str) -> String {
    format!("{GROUP}/namespaces/backup/repositories/{name}")
}

pub fn schedule_path(name: &str) -> String {
    format!("{GROUP}/namespaces/backup/snapshotschedules/{name}")
}

pub fn writer_path(name: &str) -> String {
    format!("/apis/batch/v1/namespaces/backup/jobs/{name}")
}

/// Builds the initial cluster and repository state.
pub struct Setup<'a> {
    pub objects: &'a mut Objects,
    pub model: &'a mut Model,
}

/// The number of deletions at which a repository holds them.
#[derive(Clone, Copy)]
pub struct Threshold(pub u32);

impl Setup<'_> {
    /// Creates the namespaces, the CRD and the objects that movers need.
    pub fn base_objects(&mut self) {
        for name in ["backup", "team", "holdfast-system"] {
            self.objects.put(
                &format!("/api/v1/namespaces/{name}"),
                json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } }),
            );
        }
        let name = "snapshots.kopiur.home-operations.com";
        self.objects.put(
            &format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}"),
            json!({ "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": { "name": name } }),
        );
        for (plural, name, data) in [
            ("secrets", "key", json!({ "KOPIA_PASSWORD": "eA==" })),
            ("persistentvolumeclaims", "store", Value::Null),
            ("serviceaccounts", "holdfast-mover", Value::Null),
        ] {
            self.objects.put(
                &format!("/api/v1/namespaces/backup/{plural}/{name}"),
                json!({ "apiVersion": "v1", "metadata": { "name": name, "namespace": "backup" }, "data": data }),
            );
        }
    }

    pub fn repository(&mut self, name: &str, unique_id: &str, Threshold(threshold): Threshold) {
        self.objects.put(
            &repository_path(name),
            json!({
                "apiVersion": API, "kind": "Repository",
                "metadata": { "name": name, "namespace": "backup", "uid": format!("r-{name}"), "generation": 1 },
                "spec": {
                    "engine": "Restic",
                    "backend": { "filesystem": { "path": "/r", "volume": { "pvc": { "name": "store" } } } },
                    "encryption": { "passwordSecretRef": { "name": "key" } },
                    "deletionProtection": { "threshold": threshold },
                },
                "status": { "phase": "Ready", "uniqueId": unique_id },
            }),
        );
    }

    /// Creates a succeeded Snapshot in `backup`, with its data in `nas`.
    pub fn snapshot(&mut self, name: &str, change: impl FnOnce(&mut Value)) {
        self.snapshot_in("backup", name, change);
    }

    pub fn snapshot_in(&mut self, namespace: &str, name: &str, change: impl FnOnce(&mut Value)) {
        let mut object = json!({
            "apiVersion": API, "kind": "Snapshot",
            "metadata": {
                "name": name, "namespace": namespace, "uid": format!("u-{name}"), "generation": 1,
                "finalizers": [FINALIZER],
            },
            "spec": { "policyRef": { "name": "p" } },
            "status": {
                "phase": "Succeeded",
                "snapshot": {
                    "kopiaSnapshotID": format!("id-{name}"),
                    "identity": { "username": "p", "hostname": namespace, "sourcePath": "/pvc/data" },
                },
                "resolved": { "repository": { "kind": "Repository", "name": "nas", "namespace": "backup" } },
            },
        });
        change(&mut object);
        if let Some(id) = object["status"]["snapshot"]["kopiaSnapshotID"].as_str() {
            let repository = &object["status"]["resolved"]["repository"]["name"];
            let repository = repository.as_str().unwrap_or("nas");
            let unique_id = self.objects.by_path[&repository_path(repository)]["status"]["uniqueId"].clone();
            let unique_id = unique_id.as_str().unwrap_or_default().to_owned();
            self.model.add(&unique_id, id);
            if object["status"]["resolved"]["repository"].is_object() {
                object["status"]["resolved"]["uniqueId"] = json!(unique_id);
            }
        }
        self.objects.put(&snapshot_in(namespace, name), object);
    }

    /// Creates an active backup Job for the given repository.
    pub fn writer(&mut self, name: &str, unique_id: &str) {
        self.objects.put(
            &writer_path(name),
            json!({
                "apiVersion": "batch/v1", "kind": "Job",
                "metadata": {
                    "name": name, "namespace": "backup",
                    "labels": { OP: "snapshot-backup", "app.kubernetes.io/managed-by": "holdfast" },
                    "annotations": {
                        "kopiur.home-operations.com/job-owner": name,
                        "kopiur.home-operations.com/backup-repository-id": unique_id,
                    },
                },
                "spec": {}, "status": { "active": 1 },
            }),
        );
    }

    /// Creates the Snapshot that justifies prunes.
    pub fn kept(&mut self) {
        self.snapshot("kept", |s| {
            s["status"]["timing"] = json!({ "startTime": at(-900), "endTime": at(-800) })
        });
    }

    /// Creates Snapshots `s0`, `s1`, … that a user deleted one second apart.
    pub fn deleted(&mut self, count: i64) {
        for n in 0..count {
            self.snapshot(&format!("s{n}"), |s| delete(s, n));
        }
    }

    pub fn schedule(&mut self, name: &str) {
        self.objects.put(
            &schedule_path(name),
            json!({
                "apiVersion": API, "kind": "SnapshotSchedule",
                "metadata": { "name": name, "namespace": "backup", "uid": format!("sched-{name}") },
                "spec": { "policyRef": { "name": "p" }, "schedule": { "cron": "0 3 * * *" } },
            }),
        );
    }

    /// Creates policy `p` with `keepLatest` set to `keep`.
    pub fn policy(&mut self, keep: u32) {
        self.objects.put(
            &format!("{GROUP}/namespaces/backup/snapshotpolicies/p"),
            json!({
                "apiVersion": API, "kind": "SnapshotPolicy",
                "metadata": { "name": "p", "namespace": "backup", "uid": "policy", "generation": 1 },
                "spec": {
                    "repository": { "name": "nas" },
                    "copyMethod": "Direct", "sources": [{ "pvc": { "name": "data" } }],
                    "retention": { "keepLatest": keep },
                },
            }),
        );
    }
}

/// Marks a Snapshot as deleted `second` seconds after the start.
pub fn delete(snapshot: &mut Value, second: i64) {
    snapshot["metadata"]["deletionTimestamp"] = json!(at(second));
}

/// Sets a schedule as the owner.
pub fn owned(snapshot: &mut Value, schedule: &str) {
    snapshot["metadata"]["ownerReferences"] = json!([{
        "apiVersion": API, "kind": "SnapshotSchedule", "name": schedule, "uid": format!("sched-{schedule}"),
    }]);
}

/// Marks a Snapshot as pruned in favor of [`Setup::kept`].
pub fn mark_pruned(snapshot: &mut Value, second: i64) {
    delete(snapshot, second);
    snapshot["metadata"]["annotations"][PRUNED_BY] = json!("retention");
    snapshot["metadata"]["annotations"][PRUNED_AT] = json!(at(second));
    snapshot["metadata"]["annotations"][KEPT_SNAPSHOT_IDS] = json!("id-kept");
}

/// Returns the status and reason of a condition.
pub fn condition(object: &Value, kind: &str) -> Option<(String, String)> {
    let list = object["status"]["conditions"].as_array()?;
    let found = list.iter().find(|c| c["type"] == kind)?;
    let text = |key: &str| found[key].as_str().unwrap_or_default().to_owned();
    Some((text("status"), text("reason")))
}

pub fn is_true(object: &Value, kind: &str) -> bool {
    condition(object, kind).is_some_and(|(status, _)| status == "True")
}

/// Summarizes the final state, leaving out timestamps, counters and resource versions.
pub fn end(objects: &Objects, model: &Model) -> Value {
    let mut summary: BTreeMap<String, Value> = BTreeMap::new();
    let mut records = objects
        .by_path
        .values()
        .filter(|object| object["data"]["value"].is_string());
    let has_deleted = records.any(|object| crate::fixture::record(object)["confirmed"][0].is_string());
    for (path, object) in &objects.by_path {
        let Some(api_path) = ApiPath::parse(path) else {
            continue;
        };
        let protection = &object["status"]["deletionProtection"];
        let end = match api_path.plural {
            "snapshots" => json!({
                "deleting": !object["metadata"]["deletionTimestamp"].is_null(),
                "finalizers": object["metadata"]["finalizers"],
                "stamp": object["metadata"]["annotations"][PRUNED_BY],
                "held": condition(object, "DeletionHeld"),
                "blocked": condition(object, "DeletionBlocked"),
                "job": object["status"]["deletion"]["job"],
                "outcome": object["status"]["deletion"]["outcome"],
                "tried": object["status"]["deletion"]["attempts"].as_u64().unwrap_or(0) > 0,
            }),
            "deletedsnapshots" => json!({
                "cause": object["spec"]["cause"],
                "hold": object["status"]["hold"]["reason"],
                "job": object["status"]["deletion"]["job"],
            }),
            "repositories" => json!({
                "latched": !protection["latestHeldDeletionAt"].is_null(),
                "acknowledged": protection["acknowledgement"]["value"],
                // A future acknowledgement is clamped to when it was first seen, which a crash can delay.
                "effective": protection["acknowledgement"]["maxDeletionTimestamp"] == protection["acknowledgement"]["value"],
                // A scan follows if the reported size of the bin fell, but a short stay is not always reported.
                "scan": !object["status"]["catalog"]["scanDue"].is_null() && protection["recoveryWindow"].is_null(),
                "binned": protection["bin"]["snapshots"],
                "scanAfterDeleteJob": has_deleted && !object["status"]["catalog"]["scanDue"].is_null(),
                "invalid": protection["invalidAcknowledgement"],
                "held": condition(object, "MassDeletionHeld"),
                "failing": condition(object, "DeletionJobsFailing").map(|c| c.0),
                "most": protection["jobs"]["maxBatchSize"],
            }),
            // A crash can leave the name of a deleted Job on the Lease. That does not hold the lock.
            "leases" => {
                let named = object["metadata"]["annotations"][QUEUE_JOB]
                    .as_str()
                    .unwrap_or_default();
                let (namespace, name) = named.split_once('/').unwrap_or_default();
                let path = format!("/apis/batch/v1/namespaces/{namespace}/jobs/{name}");
                json!({ "job": objects.by_path.contains_key(&path) })
            }
            "jobs" => json!({ "suspended": object["spec"]["suspend"] == true }),
            "pods" => json!("there"),
            _ => continue,
        };
        summary.insert(path.clone(), end);
    }
    json!({ "objects": summary, "repositories": model.stores })
}
