//! Tests that a Restore or manual Snapshot acts once, even if it is exported and created again.

use crate::fixture::{Fixture, JOBS, settle, snapshot_path};
use crate::jobs::pod_fields::restore_path;
use holdfast_api::names;
use serde_json::{Value, json};

/// Replaces an object and its Jobs with a copy that has a new UID and no status.
fn recreate(fixture: &Fixture, path: &str, edit: impl FnOnce(&mut Value)) {
    let mut object = fixture.server.get(path).unwrap();
    object.as_object_mut().unwrap().remove("status");
    object["metadata"]["uid"] = json!("copy");
    edit(&mut object);
    fixture.server.remove(path);
    for (job, _) in fixture.server.under(JOBS) {
        fixture.server.remove(&job);
    }
    fixture.server.put(path, object);
}

/// A manifest in Git lacks the annotations that the operator adds.
fn as_in_git(object: &mut Value) {
    object["metadata"]["annotations"] = json!({});
}

#[tokio::test]
async fn recreated_restore_writes_nothing_and_says_why() {
    let path = json!({ "selection": { "paths": ["a"] }, "options": { "overwriteFiles": true } });
    let rollback = json!({ "options": { "enableFileDeletion": true } });
    for spec in [path, rollback] {
        let fixture = Fixture::new(10);
        fixture.restore_of(spec);
        fixture.writing_job().await;
        recreate(&fixture, &restore_path(), |_| {});
        fixture.reconcile_restore().await;
        let restore = fixture.server.get(&restore_path()).unwrap();
        fixture.assert_cause(&restore, "Ready", "StatusLost", "Nothing was written");
        assert_eq!(restore["status"]["phase"], "Failed");
        assert_eq!(restore["status"]["targetUnchanged"], true);
        assert!(fixture.server.under(JOBS).is_empty());

        recreate(&fixture, &restore_path(), as_in_git);
        fixture.reconcile_restore().await;
        assert_eq!(fixture.server.under(JOBS).len(), 1, "a manifest from Git runs");
    }
}

#[tokio::test]
async fn recreated_populator_serves_new_pvcs() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    fixture.reconcile_restore().await;
    recreate(&fixture, &restore_path(), |restore| {
        restore["spec"]["target"] = json!({ "populator": {} });
    });
    fixture.reconcile_restore().await;
    let restore = fixture.server.get(&restore_path()).unwrap();
    fixture.assert_cause(&restore, "Ready", "WaitingForConsumer", "Ready to populate");
}

#[tokio::test]
async fn recreated_manual_snapshot_takes_no_backup_and_says_why() {
    let fixture = Fixture::new(10);
    let path = snapshot_path("a");
    let reconcile = async || {
        settle(&fixture, async || fixture.reconcile_snapshot("a").await).await;
        fixture.server.get(&path).unwrap()
    };
    fixture.run("a");
    recreate(&fixture, &path, as_in_git);
    let first = reconcile().await;
    assert_eq!(first["metadata"]["annotations"][names::STARTED_UID], "copy");
    assert_eq!(fixture.server.under(JOBS).len(), 1, "a manifest from Git runs");

    recreate(&fixture, &path, |snapshot| {
        snapshot["metadata"]["uid"] = json!("second")
    });
    fixture.assert_cause(&reconcile().await, "StatusLost", "StatusLost", "No backup is run");
    assert!(fixture.server.under(JOBS).is_empty());
}
