//! Tests that a finished volume populator is driven by PVC events.

use crate::fixture::Fixture;
use holdfast_api::names;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::cache::{Change, Dirty, Observed};
use holdfast_operator::controllers::reconcile_restore;
use holdfast_runtime::queue::Next;
use jiff::Timestamp;
use serde_json::json;

const PVCS: &str = "/api/v1/namespaces/backup/persistentvolumeclaims";
const RESTORE: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/restores/back";

/// Creates a PVC for the named Restore, and reconciles the Restores that its watch event requeues.
async fn create_pvc(fixture: &Fixture, name: &str, restore: Option<&str>, phase: &str) {
    let source = restore.map(|name| json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": name }));
    let pvc = json!({
        "metadata": { "name": name, "namespace": "backup", "uid": name },
        "spec": { "dataSourceRef": source, "volumeName": (phase == "Bound").then_some("pvc-empty") },
        "status": { "phase": phase },
    });
    fixture.server.put(&format!("{PVCS}/{name}"), pvc.clone());
    let event = Observed::pvc(
        ObjectKey::new("backup", name),
        &serde_json::from_value(pvc).unwrap(),
    );
    for dirty in fixture.ctx.cache.apply(Change::Set(event), Timestamp::now()) {
        if let Dirty::Restore(key) = dirty {
            reconcile_restore(&fixture.ctx, &key).await.unwrap();
        }
    }
}

#[tokio::test]
async fn finished_populator_makes_no_requests_until_a_pvc_names_it() {
    let fixture = Fixture::new(10);
    fixture.run("a");
    fixture.mark_scanned();
    let object = json!({
        "apiVersion": names::API_VERSION, "kind": "Restore",
        "metadata": { "name": "back", "namespace": "backup", "uid": "back", "generation": 1 },
        "spec": { "source": { "fromPolicy": { "name": "p" } }, "target": { "populator": {} } },
    });
    fixture.server.put(RESTORE, object);
    let status = || fixture.server.get(RESTORE).unwrap()["status"].take();
    create_pvc(&fixture, "first", Some("back"), "Bound").await;
    assert_eq!(status()["phase"], "Completed");
    let next = reconcile_restore(&fixture.ctx, &ObjectKey::new("backup", "back")).await;
    assert_eq!(next.unwrap(), Next::AwaitChange, "no timer requeues the Restore");

    let lists = fixture.server.reads(PVCS);
    let requests = fixture.server.request_count();
    create_pvc(&fixture, "plain", None, "Pending").await;
    create_pvc(&fixture, "unrelated", Some("other"), "Pending").await;
    assert_eq!(fixture.server.request_count(), requests);

    create_pvc(&fixture, "second", Some("back"), "Pending").await;
    assert_eq!(fixture.server.reads(PVCS), lists + 1);
    assert_eq!(status()["target"]["pvcRef"]["uid"], "second");
}

#[tokio::test]
async fn unclaimed_populator_is_ready_and_does_not_poll() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    fixture
        .server
        .edit(RESTORE, |r| r["spec"]["target"] = json!({ "populator": {} }));
    let next = reconcile_restore(&fixture.ctx, &ObjectKey::new("backup", "back")).await;
    assert_eq!(next.unwrap(), Next::AwaitChange);
    let restore = fixture.server.get(RESTORE).unwrap();
    let conditions = restore["status"]["conditions"].as_array().unwrap().iter();
    let active = conditions.filter(|condition| condition["status"] == "True");
    assert_eq!(
        active.map(|condition| &condition["type"]).collect::<Vec<_>>(),
        [&json!("Ready")]
    );
    assert_eq!(
        restore["status"]["observedGeneration"],
        restore["metadata"]["generation"]
    );
}

#[tokio::test]
async fn rollback_resolves_the_failure_of_a_pvc_that_was_bound_empty() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    let mut rollback = fixture.server.get(RESTORE).unwrap();
    fixture
        .server
        .edit(RESTORE, |r| r["spec"]["target"] = json!({ "populator": {} }));
    // The volume is named after this PVC's UID.
    create_pvc(&fixture, "empty", Some("back"), "Bound").await;
    fixture.reconcile_restore().await;
    rollback["metadata"] = json!({ "name": "rollback", "namespace": "backup", "uid": "rollback" });
    rollback["spec"]["target"]["pvcRef"]["name"] = json!("empty");
    rollback["status"] = json!({ "phase": "Completed", "timing": { "endTime": "2100-01-01T00:00:00Z" } });
    for (is_dry_run, phase) in [(true, "Failed"), (false, "Completed")] {
        rollback["spec"]["dryRun"] = json!(is_dry_run);
        let event = Observed::Restore(serde_json::from_value(rollback.clone()).unwrap());
        let dirty = fixture.ctx.cache.apply(Change::Set(event), Timestamp::now());
        assert!(dirty.contains(&Dirty::Restore(ObjectKey::new("backup", "back"))));
        fixture.reconcile_restore().await;
        assert_eq!(fixture.server.get(RESTORE).unwrap()["status"]["phase"], phase);
    }
}
