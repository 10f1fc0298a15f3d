//! Tests that nothing else uses a PVC while its whole volume is restored.

use crate::backup::csi::put;
use crate::fixture::Fixture;
use crate::jobs::pod_fields::{restore_path, work};
use crate::periodic::advance_clock;
use serde_json::json;

fn start_application(fixture: &Fixture) {
    let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "data" } });
    let pod = json!({ "spec": { "containers": [], "volumes": [volume] } });
    put(fixture, "/api/v1/namespaces/backup/pods", "app", pod);
}

#[tokio::test]
async fn pod_that_starts_meanwhile_fails_only_the_restore_of_a_whole_volume() {
    for (spec, phase) in [
        (json!({}), "Failed"),
        (json!({ "selection": { "paths": ["a"] } }), "Restoring"),
        (json!({ "dryRun": true }), "Restoring"),
    ] {
        let fixture = Fixture::new(10);
        fixture.restore_of(spec);
        fixture.writing_job().await;
        start_application(&fixture);
        fixture.reconcile_restore().await;
        let restore = fixture.server.get(&restore_path()).unwrap();
        assert_eq!(restore["status"]["phase"], phase, "{restore}");
    }
}

#[tokio::test]
async fn dry_run_plans_for_exclusive_use_only_of_a_whole_volume() {
    for (spec, expected) in [
        (json!({ "dryRun": true }), true),
        (json!({ "dryRun": true, "selection": { "paths": ["a"] } }), false),
    ] {
        let fixture = Fixture::new(10);
        fixture.restore_of(spec);

        let request = work(&fixture.writing_job().await);

        let item = &request["operation"]["restore"]["item"];
        assert_eq!(item["exclusive"] == true, expected, "{item}");
    }
}

#[tokio::test]
async fn forgotten_restore_stops_waiting_for_the_application() {
    let mut fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    start_application(&fixture);
    fixture.resolve_snapshot().await;
    let restore = |fixture: &Fixture| fixture.server.get(&restore_path()).unwrap();
    fixture.assert_cause(&restore(&fixture), "Ready", "TargetInUse", "pod app");
    advance_clock(&mut fixture, 61);
    fixture.reconcile_restore().await;
    assert_eq!(restore(&fixture)["status"]["phase"], "Failed");
}

#[tokio::test]
async fn restore_waits_for_another_that_writes_to_its_pvc() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    let restore = || fixture.server.get(&restore_path()).unwrap();
    let mut other = restore();
    other["metadata"] = json!({ "name": "back-2", "namespace": "backup", "uid": "other" });
    other["status"] =
        json!({ "resolved": {}, "job": { "name": "j" }, "timing": { "startTime": "2026-01-01T00:00:00Z" } });
    let path = format!("{}-2", restore_path());
    fixture.server.put(&path, other);
    fixture.resolve_snapshot().await;
    fixture.assert_cause(&restore(), "Ready", "WaitingForRestore", "back-2");
    fixture.server.remove(&path);
    fixture.reconcile_restore().await;
    assert_eq!(restore()["status"]["job"]["name"], "back-restore");
}

#[tokio::test]
async fn job_tolerates_the_taints_that_the_stopped_workload_does() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "data" } });
    let pod = json!({ "containers": [], "volumes": [volume], "tolerations": [{ "key": "dedicated" }] });
    let deployment = json!({ "spec": { "selector": {}, "template": { "spec": pod } } });
    put(
        &fixture,
        "/apis/apps/v1/namespaces/backup/deployments",
        "app",
        deployment,
    );
    let job = fixture.writing_job().await;
    assert_eq!(job["spec"]["template"]["spec"]["tolerations"], pod["tolerations"]);
}
