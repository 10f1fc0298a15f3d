//! Tests how the PVC of `spec.target.pvc` is reserved, placed and bound.

use crate::backup::csi::put;
use crate::fixture::{Fixture, JOBS};
use crate::jobs::pod_fields::{grant_priority, restore_path};
use holdfast_protocol::restore::RestoreResult;
use serde_json::{Value, json};

const PVCS: &str = "/api/v1/namespaces/backup/persistentvolumeclaims";
const VOLUMES: &str = "/api/v1/persistentvolumes";
const TARGET: &str = "/api/v1/namespaces/backup/persistentvolumeclaims/new";
pub const PRIME: &str = "/api/v1/namespaces/backup/persistentvolumeclaims/holdfast-prime-r-uid";

/// Binds the prime PVC to a new volume, and returns the target PVC that the operator then creates.
pub async fn provision(fixture: &Fixture, volume: &str) -> Value {
    fixture.reconcile_restore().await;
    let uid = fixture.server.get(PRIME).unwrap()["metadata"]["uid"].take();
    put(
        fixture,
        VOLUMES,
        volume,
        json!({ "spec": { "claimRef": { "uid": uid } } }),
    );
    fixture
        .server
        .edit(PRIME, |pvc| pvc["spec"]["volumeName"] = json!(volume));
    fixture.reconcile_restore().await;
    fixture.server.get(TARGET).unwrap()
}

/// Plays the PV controller, which binds the target PVC only if its volume refers to it.
pub async fn bind(fixture: &Fixture) {
    fixture.reconcile_restore().await;
    let Some(pvc) = fixture.server.get(TARGET) else {
        return;
    };
    let volume = fixture.server.get(&format!(
        "{VOLUMES}/{}",
        pvc["spec"]["volumeName"].as_str().unwrap()
    ));
    if volume.unwrap()["spec"]["claimRef"]["uid"] == pvc["metadata"]["uid"] {
        fixture
            .server
            .edit(TARGET, |pvc| pvc["status"] = json!({ "phase": "Bound" }));
    }
    fixture.reconcile_restore().await;
}

/// Whether the Job that owns the prime PVC has not been deleted.
fn keeps_job(fixture: &Fixture) -> bool {
    let job = fixture.server.get(&format!("{JOBS}/back-restore"));
    job.is_some_and(|job| job["metadata"]["deletionTimestamp"].is_null())
}

pub fn restoring(pvc: &str, spec: Value) -> Fixture {
    let fixture = Fixture::new(10);
    fixture.restore_of(spec);
    let target = json!({ "pvc": { "name": pvc, "storageClassName": "local" } });
    fixture
        .server
        .edit(&restore_path(), |r| r["spec"]["target"] = target);
    fixture
}

#[tokio::test]
async fn failed_restore_leaves_no_pvc_unless_it_ignores_errors() {
    for ignores in [false, true] {
        let fixture = restoring("new", json!({ "options": { "ignoreErrors": ignores } }));
        fixture.writing_job().await;
        provision(&fixture, "v").await;
        let outcome = json!({
            "version": 1, "error": { "class": "OperationFailed", "message": "damaged" },
            "result": { "restore": RestoreResult::Incomplete },
        });
        fixture.end(&format!("{JOBS}/back-restore"), &outcome.to_string(), true);
        bind(&fixture).await;
        let restore = fixture.server.get(&restore_path()).unwrap();
        fixture.assert_cause(&restore, "Ready", "OperationFailed", "damaged");
        let phase = fixture
            .server
            .get(TARGET)
            .map(|pvc| pvc["status"]["phase"].clone());
        assert_eq!(phase, ignores.then(|| json!("Bound")));
        assert_eq!(keeps_job(&fixture), ignores);
    }
}

#[tokio::test]
async fn prime_pvc_is_released_if_the_operator_stops_after_recording_the_result() {
    let fixture = restoring("new", json!({}));
    let job = format!("{JOBS}/back-restore");
    fixture.writing_job().await;
    provision(&fixture, "v").await;
    fixture.end(&job, "", true);
    fixture
        .server
        .edit(&restore_path(), |r| r["status"]["phase"] = json!("Failed"));
    fixture.reconcile_restore().await;
    assert!(!keeps_job(&fixture));
}

#[tokio::test]
async fn pvc_stays_unbound_while_the_job_runs_and_follows_a_replaced_volume() {
    let fixture = restoring("new", json!({}));
    fixture.writing_job().await;
    for volume in ["first", "second"] {
        provision(&fixture, volume).await;
        bind(&fixture).await;
        let pvc = fixture.server.get(TARGET).unwrap();
        assert_eq!(pvc["spec"]["volumeName"], volume);
        assert_eq!(pvc["metadata"]["ownerReferences"][0]["uid"], "r-uid");
        assert_ne!(pvc["status"]["phase"], "Bound");
        fixture.server.remove(PRIME);
    }
}

#[tokio::test]
async fn job_follows_a_stopped_workload_and_its_other_volume_if_the_node_matters() {
    for (mode, follows) in [("WaitForFirstConsumer", true), ("Immediate", false)] {
        let fixture = restoring("data-db-1", json!({}));
        grant_priority(&fixture);
        let class = json!({ "provisioner": "csi", "volumeBindingMode": mode });
        put(&fixture, "/apis/storage.k8s.io/v1/storageclasses", "local", class);
        let pod = json!({ "containers": [], "nodeSelector": { "pool": "databases" }, "tolerations": [{ "key": "dedicated" }] });
        let claims = ["data", "wal"].map(|name| json!({ "metadata": { "name": name } }));
        let set = json!({ "spec": { "selector": {}, "template": { "spec": pod }, "volumeClaimTemplates": claims } });
        put(
            &fixture,
            "/apis/apps/v1/namespaces/backup/statefulsets",
            "db",
            set,
        );
        put(
            &fixture,
            PVCS,
            "wal-db-1",
            json!({ "spec": { "volumeName": "wal" } }),
        );
        let term =
            json!({ "matchExpressions": [{ "key": "node", "operator": "In", "values": ["has-the-wal"] }] });
        let spec = json!({ "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } } });
        put(&fixture, VOLUMES, "wal", json!({ "spec": spec }));
        let pod = fixture.writing_job().await["spec"]["template"]["spec"].take();
        for (field, word) in [
            ("affinity", "databases"),
            ("affinity", "has-the-wal"),
            ("tolerations", "dedicated"),
        ] {
            assert_eq!(pod[field].to_string().contains(word), follows, "{mode}: {pod}");
        }
        // A tenant's template must not aim a pod that can evict others.
        assert_eq!(pod["priorityClassName"].is_null(), follows, "{mode}: {pod}");
    }
}

#[tokio::test]
async fn only_a_new_volume_for_a_test_copy_loses_its_retain_policy() {
    for (target, is_new, expected) in [
        ("a-holdfast-test-copy", true, "Delete"),
        ("a-holdfast-test-copy", false, "Retain"),
        ("data-holdfast-test-0", true, "Retain"),
    ] {
        let fixture = restoring(target, json!({}));
        fixture.writing_job().await;
        fixture.reconcile_restore().await;
        let uid = fixture.server.get(PRIME).unwrap()["metadata"]["uid"].take();
        let volume = format!("pvc-{}", if is_new { uid.as_str().unwrap() } else { "existing" });
        let spec = json!({ "claimRef": { "uid": uid }, "persistentVolumeReclaimPolicy": "Retain" });
        put(&fixture, VOLUMES, &volume, json!({ "spec": spec }));
        fixture
            .server
            .edit(PRIME, |pvc| pvc["spec"]["volumeName"] = json!(volume));
        fixture.server.edit(&restore_path(), |r| {
            r["status"]["timing"]["endTime"] = json!(jiff::Timestamp::now())
        });
        bind(&fixture).await;
        let spec = fixture.server.get(&format!("{VOLUMES}/{volume}")).unwrap()["spec"].take();
        assert_eq!(spec["claimRef"]["name"], target);
        assert_eq!(
            spec["persistentVolumeReclaimPolicy"], expected,
            "{target} {volume}"
        );
    }
}

#[tokio::test]
async fn volume_is_handed_over_when_the_mover_exits_unless_a_pod_may_still_use_it() {
    for (backoff_limit, local, is_early) in [
        (0, Value::Null, true),
        (1, Value::Null, false),
        (0, json!({ "path": "/disk" }), false),
    ] {
        let fixture = restoring(
            "new",
            json!({ "failurePolicy": { "backoffLimit": backoff_limit } }),
        );
        fixture.writing_job().await;
        provision(&fixture, "v").await;
        let server = &fixture.server;
        server.edit(&format!("{VOLUMES}/v"), |volume| volume["spec"]["local"] = local);
        let restored = json!({ "restored": { "snapshot_id": "s1", "files": 1, "bytes": 1 } });
        let outcome = json!({ "version": 1, "result": { "restore": restored } }).to_string();
        let job = format!("{JOBS}/back-restore");
        fixture.end(&job, &outcome, true);
        server.edit(&job, |job| job["status"] = json!({ "active": 1 }));
        server.edit("/api/v1/namespaces/backup/pods/back-restore-x", |pod| {
            pod["status"]["phase"] = json!("Running")
        });
        bind(&fixture).await;
        assert_eq!(
            server.get(TARGET).unwrap()["status"]["phase"] == "Bound",
            is_early
        );
        if !is_early {
            fixture.end(&job, &outcome, true);
            bind(&fixture).await;
        }
        assert_eq!(
            server.get(&restore_path()).unwrap()["status"]["phase"],
            "Completed"
        );
    }
}
