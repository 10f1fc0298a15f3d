//! Tests that a backup runs without a persistent cache that keeps its pod from starting, or takes the quota for its copy.

use super::colocation::{ago, start_pod, unschedulable};
use super::projection::policy_path;
use crate::backup::csi::{self, advance};
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use holdfast_api::names;
use serde_json::{Value, json};

const NAMESPACE: &str = "/api/v1/namespaces/backup";
const UNBOUND: &str = "0/2 nodes are available: pod has unbound immediate PersistentVolumeClaims.";
const OTHER_NODE: &str = "1 node(s) didn't match PersistentVolume's node affinity";

/// The cache PVC of the Snapshot's Job. `None` if the cache is an `emptyDir`.
fn cache_of(fixture: &Fixture, snapshot: &str) -> Option<String> {
    let job = fixture.job_of(snapshot).expect("a Job");
    let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    let cache = volumes.iter().find(|volume| volume["name"] == "cache").unwrap();
    assert!(cache["ephemeral"].is_null(), "{cache}");
    let name = cache["persistentVolumeClaim"]["claimName"].as_str()?;
    Some(format!("{NAMESPACE}/persistentvolumeclaims/{name}"))
}

/// Starts the backup `a`, and merges `spec` into its cache PVC, whose path is returned. The class `late` waits for a pod.
async fn start(spec: &Value) -> (Fixture, String) {
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |repository| {
        repository["spec"]["engine"] = json!("Kopia");
        repository["spec"]["moverDefaults"] =
            json!({ "cache": { "mode": "Persistent", "storageClassName": "fast" } });
    });
    fixture.server.put(
        "/apis/storage.k8s.io/v1/storageclasses/late",
        json!({ "metadata": { "name": "late" }, "provisioner": "p", "volumeBindingMode": "WaitForFirstConsumer" }),
    );
    fixture.backup_job(json!({}), json!({})).await;
    let path = cache_of(&fixture, "a").unwrap();
    fixture.server.edit(&path, |pvc| {
        for (field, value) in spec.as_object().unwrap() {
            pvc["spec"][field] = value.clone();
        }
    });
    (fixture, path)
}

async fn reconcile(fixture: &Fixture, snapshot: &str) {
    settle(fixture, async || fixture.reconcile_snapshot(snapshot).await).await;
}

#[tokio::test]
async fn backup_runs_without_a_cache_only_if_that_keeps_its_pod_from_starting() {
    let bound = json!({ "volumeName": "pv-cache" });
    let late = json!({ "storageClassName": "late" });
    let creating = json!({
        "phase": "Pending",
        "containerStatuses": [{ "name": "mover", "state": { "waiting": { "reason": "ContainerCreating" } } }],
    });
    let attached = |volume: &str| {
        format!("Multi-Attach error for volume \"{volume}\" Volume is already used by pod(s) b")
    };
    for (spec, status, event, is_skipped) in [
        (&bound, unschedulable(OTHER_NODE), None, true),
        (
            &bound,
            unschedulable("1 node(s) had volume node affinity conflict"),
            None,
            true,
        ),
        (
            &bound,
            unschedulable("1 node(s) had no available volume zone"),
            None,
            true,
        ),
        (
            &bound,
            unschedulable("1 node(s) exceed max volume count"),
            None,
            true,
        ),
        (&bound, creating.clone(), Some(attached("pv-cache")), true),
        (
            &json!({ "storageClassName": null }),
            unschedulable(UNBOUND),
            None,
            true,
        ),
        (
            &json!({ "storageClassName": "missing" }),
            unschedulable(UNBOUND),
            None,
            true,
        ),
        (&bound, unschedulable("1 Insufficient cpu"), None, false),
        (&late, unschedulable("1 Insufficient cpu"), None, false),
        // The pod waits for the copy of its source.
        (&bound, unschedulable(UNBOUND), None, false),
        (&late, unschedulable(UNBOUND), None, false),
        (&bound, creating.clone(), Some(attached("pv-source")), false),
    ] {
        let case = format!("{spec}, {status}, {event:?}");
        let (fixture, pvc) = start(spec).await;
        let pod = start_pod(&fixture, "a", None, status);
        let pod = fixture.server.get(&pod).unwrap()["metadata"]["uid"].take();
        fixture.server.put(
            &format!("{NAMESPACE}/events/e"),
            json!({ "metadata": { "name": "e" }, "involvedObject": { "uid": pod }, "type": "Warning", "message": event }),
        );
        reconcile(&fixture, "a").await;
        assert_eq!(cache_of(&fixture, "a").is_none(), is_skipped, "{case}");
        assert_eq!(fixture.server.get(&pvc).is_none(), is_skipped, "{case}");
    }
}

#[tokio::test]
async fn backup_does_not_wait_for_a_cache_that_is_deleted_or_never_provisioned() {
    for is_deleted in [true, false] {
        let (fixture, path) = start(&json!({ "storageClassName": "late" })).await;
        fixture.server.edit(&path, |pvc| {
            pvc["metadata"]["annotations"] = json!({ "volume.kubernetes.io/selected-node": "there" });
            pvc["metadata"]["finalizers"] = json!(["kubernetes.io/pvc-protection"]);
            if is_deleted {
                pvc["metadata"]["deletionTimestamp"] = json!(ago(1));
            }
        });
        start_pod(&fixture, "a", None, json!({ "phase": "Pending" }));
        reconcile(&fixture, "a").await;
        assert_eq!(cache_of(&fixture, "a"), None, "deleted: {is_deleted}");
    }
}

#[tokio::test]
async fn next_backup_gets_a_new_cache_unless_the_last_one_never_worked() {
    for has_worked in [true, false] {
        let (fixture, _) = start(&json!({ "volumeName": "pv-cache" })).await;
        let moved = if has_worked { "b" } else { "a" };
        if has_worked {
            fixture.complete_backup("a").await;
            fixture.run(moved);
            fixture.runs(moved).await;
        }
        start_pod(&fixture, moved, None, unschedulable(OTHER_NODE));
        reconcile(&fixture, moved).await;
        assert_eq!(cache_of(&fixture, moved), None);
        fixture.complete_backup(moved).await;
        fixture.run("next");
        fixture.runs("next").await;
        assert_eq!(cache_of(&fixture, "next").is_some(), has_worked);
    }
}

#[tokio::test]
async fn new_cache_replaces_the_caches_of_deleted_pvcs() {
    for is_deleted in [true, false] {
        let (fixture, first_cache) = start(&json!({})).await;
        fixture.complete_backup("a").await;

        fixture.run("b");
        let pvcs = format!("{NAMESPACE}/persistentvolumeclaims");
        fixture
            .server
            .put(&format!("{pvcs}/next"), json!({ "metadata": { "name": "next" } }));
        fixture.server.edit(&policy_path(), |policy| {
            policy["spec"]["sources"] = json!([{ "pvc": { "name": "next" } }]);
        });
        if is_deleted {
            fixture.server.remove(&format!("{pvcs}/data"));
        }
        fixture.runs("b").await;

        assert!(cache_of(&fixture, "b").is_some_and(|cache| cache != first_cache));
        assert_eq!(fixture.server.get(&first_cache).is_none(), is_deleted);
    }
}

#[tokio::test]
async fn new_cache_replaces_the_cache_with_earlier_settings() {
    for mover in [
        json!({ "securityContext": { "runAsUser": 1001 } }),
        json!({ "cache": { "capacity": "8Gi" } }),
    ] {
        let (fixture, first_cache) = start(&json!({})).await;
        fixture.complete_backup("a").await;

        fixture.run("b");
        fixture
            .server
            .edit(&policy_path(), |policy| policy["spec"]["mover"] = mover.clone());
        fixture.runs("b").await;

        let cache = cache_of(&fixture, "b").unwrap();
        assert_ne!(cache, first_cache, "{mover}");
        assert!(fixture.server.get(&cache).is_some(), "{mover}");
        assert_eq!(fixture.server.get(&first_cache), None, "{mover}");
    }
}

/// A pending backup `a` of a CSI volume, and the path of the cache PVC of another backup, whose Job is `other`.
fn with_cache_of_other_backup() -> (Fixture, String) {
    let fixture = csi::csi(json!({ "mover": { "cache": { "mode": "Persistent" } } }));
    fixture.server.edit(&repository_path(), |repository| {
        repository["spec"]["engine"] = json!("Kopia");
    });

    let name = "holdfast-cache-other";
    let path = format!("{NAMESPACE}/persistentvolumeclaims/{name}");
    let labels = json!({ names::MANAGED_BY_LABEL: names::MANAGED_BY });
    fixture
        .server
        .put(&path, json!({ "metadata": { "name": name, "labels": labels } }));

    let volume = json!({ "name": "cache", "persistentVolumeClaim": { "claimName": name } });
    let job = json!({
        "metadata": { "name": "other", "labels": { names::OP_LABEL: names::OP_BACKUP } },
        "spec": { "template": { "spec": { "containers": [], "volumes": [volume] } } },
    });
    fixture.server.put(&format!("{JOBS}/other"), job);
    (fixture, path)
}

fn record_result_of_other_backup(fixture: &Fixture) {
    fixture.server.edit(&format!("{JOBS}/other"), |job| {
        job["spec"]["ttlSecondsAfterFinished"] = json!(3600);
    });
}

fn reason(fixture: &Fixture) -> String {
    let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.condition(&snapshot, "Ready").1
}

#[tokio::test]
async fn cache_gives_its_quota_to_a_temporary_pvc_once_it_is_idle() {
    let (fixture, cache) = with_cache_of_other_backup();
    fixture.server.edit(&cache, |pvc| {
        pvc["metadata"]["finalizers"] = json!(["kubernetes.io/pvc-protection"]);
    });
    let is_deleted = || fixture.server.get(&cache).unwrap()["metadata"]["deletionTimestamp"].is_string();
    // The source and the repository have a PVC too.
    fixture.server.limit_pvcs(3);

    advance(&fixture).await;
    assert!(!is_deleted());

    record_result_of_other_backup(&fixture);
    advance(&fixture).await;
    assert!(is_deleted());
    assert_eq!(reason(&fixture), "WaitingForVolume");

    fixture.server.remove(&cache);
    advance(&fixture).await;
    assert!(fixture.server.get(csi::PVC).is_some());
    assert_eq!(cache_of(&fixture, "a"), None);
}

#[tokio::test]
async fn quota_that_no_cache_can_free_is_reported() {
    let (fixture, _) = with_cache_of_other_backup();
    record_result_of_other_backup(&fixture);
    fixture.server.limit_pvcs(2);

    advance(&fixture).await;

    assert_eq!(reason(&fixture), "StagingFailed");
    assert!(fixture.server.get(csi::SOURCE).is_some());
}
