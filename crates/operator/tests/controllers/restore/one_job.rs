//! Tests that a Snapshot whose owners are known is restored without a lookup Job.

use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, JOBS, snapshot_path};
use crate::jobs::pod_fields::{merge, restore_path};
use crate::jobs::stuck_jobs::backup_result;
use holdfast_api::names;
use serde_json::{Value, json};

/// Takes the backup `a`, whose mover reports these owners.
async fn backed_up(owners: Value) -> Fixture {
    let fixture = Fixture::new(10);
    fixture.backup_job(json!({}), json!({})).await;
    let mut result: Value = serde_json::from_str(&backup_result()).unwrap();
    result["result"]["backedUp"]["first"]["resolved"] = json!({
        "snapshotId": "id-a", "startTime": "2026-01-01T00:00:00Z", "owners": owners, "applicationAccess": "ByOwner",
        "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
        "volume": { "name": "lost", "labels": { "app": "wiki" } },
    });
    let job = format!("{JOBS}/a");
    fixture.end(&job, &result.to_string(), true);
    fixture.reconcile_snapshot("a").await;
    fixture.server.remove(&job);
    fixture
}

/// Restores that backup, and returns the first Job, if any.
async fn first_job(fixture: &Fixture, extra: Value) -> Option<Value> {
    fixture.restore_of(json!({}));
    fixture.server.edit(&restore_path(), |restore| {
        restore["spec"]["source"] = json!({ "snapshotRef": { "name": "a" } });
        if extra["target"].is_object() {
            restore["spec"]["target"].take();
        }
        merge(&mut restore["spec"], &extra);
    });
    fixture.reconcile_restore().await;
    fixture.server.under(JOBS).pop().map(|(_, job)| job)
}

#[tokio::test]
async fn volume_that_a_job_mounts_needs_no_lookup() {
    let new_pvc = json!({ "pvc": { "name": "lost" } });
    for (spec, operation) in [
        (json!({}), names::OP_RESTORE),
        (json!({ "dryRun": true }), names::OP_RESTORE),
        (json!({ "target": new_pvc }), names::OP_RESTORE),
        (json!({ "target": new_pvc, "dryRun": true }), names::OP_RESOLVE),
        (json!({ "selection": { "paths": ["a"] } }), names::OP_RESTORE),
    ] {
        let fixture = backed_up(json!([{ "uid": 1234, "gid": 1234 }])).await;
        let job = first_job(&fixture, spec.clone()).await.unwrap();
        assert_eq!(job["metadata"]["labels"][names::OP_LABEL], operation, "{spec}");
        if operation == names::OP_RESTORE {
            let status = fixture.server.get(&restore_path()).unwrap()["status"].take();
            assert_eq!(status["user"]["uid"], 1234);
            assert_eq!(status["resolved"]["volume"]["labels"]["app"], "wiki");
        }
    }
}

#[tokio::test]
async fn path_among_files_of_several_owners_is_looked_up() {
    let fixture = backed_up(json!([{ "uid": 7, "gid": 7 }, { "uid": 8, "gid": 7 }])).await;
    let job = first_job(&fixture, json!({ "selection": { "paths": ["a"] } })).await;
    assert_eq!(
        job.unwrap()["metadata"]["labels"][names::OP_LABEL],
        names::OP_RESOLVE
    );
}

#[tokio::test]
async fn forged_record_gains_neither_root_nor_its_group() {
    let fixture = backed_up(json!([{ "uid": 0, "gid": 0 }, { "uid": 1, "gid": 0 }, { "uid": 2 }])).await;
    assert!(first_job(&fixture, json!({})).await.is_none());
    let restore = fixture.server.get(&restore_path()).unwrap();
    fixture.assert_cause(&restore, "Ready", "RestoreNeedsRoot", "Only root can keep");

    let root = json!({ "uid": 0, "gid": 0, "fsGroup": 0, "supplementalGroups": [0] });
    fixture.server.edit(&snapshot_path("a"), |snapshot| {
        snapshot["status"]["source"] =
            json!({ "owners": [{ "uid": 7, "gid": 0 }], "backupUser": root, "applicationUser": root });
    });
    fixture.server.remove(&restore_path());
    first_job(&fixture, json!({ "target": { "pvc": { "name": "new" } } }))
        .await
        .unwrap();
    let user = fixture.server.get(&restore_path()).unwrap()["status"]["user"].take();
    assert_eq!([&user["uid"], &user["gid"], &user["fsGroup"]], [7, 7, 7]);
    assert!(
        !user["supplementalGroups"].as_array().unwrap().contains(&json!(0)),
        "{user}"
    );
}

#[tokio::test]
async fn forged_record_does_not_reach_another_namespaces_snapshot() {
    let fixture = backed_up(json!([{ "uid": 1234 }])).await;
    fixture.server.put(SHARED, shared(10).server.get(SHARED).unwrap());
    fixture.server.edit(&snapshot_path("a"), |snapshot| {
        snapshot["status"]["resolved"]["repository"] =
            json!({ "kind": "ClusterRepository", "name": "shared" });
        snapshot["status"]["snapshot"]["identity"]["hostname"] = json!("victim");
    });
    assert!(first_job(&fixture, json!({ "repository": null })).await.is_none());
    let restore = fixture.server.get(&restore_path()).unwrap();
    fixture.assert_cause(&restore, "Stalled", "IdentityNotAllowed", "victim");
}
