//! Tests how the operator judges the runs of a restore test.

use crate::backup::csi::put;
use crate::fixture::{Fixture, JOBS, repository_path};
use crate::jobs::pod_fields::restore_path;
use holdfast_api::names;
use serde_json::{Value, json};

/// A run whose container has this state, and whose PVC has this volume.
fn run(state: Value, volume: Option<&str>) -> Fixture {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    let labels = json!({ names::RESTORE_TEST_LABEL: "back" });
    fixture.server.edit(&restore_path(), |restore| {
        restore["metadata"]["labels"] = labels.clone();
        restore["spec"] =
            json!({ "source": { "fromPolicy": { "name": "gone" } }, "target": { "populator": {} } });
        restore["status"] = json!({});
    });
    let metadata = json!({ "namespace": "backup", "uid": "job", "labels": labels });
    let template = json!({ "spec": { "containers": [{ "name": "app" }] } });
    put(
        &fixture,
        JOBS,
        "run",
        json!({ "metadata": metadata, "spec": { "template": template } }),
    );
    let pod = json!({
        "metadata": { "name": "run", "namespace": "backup", "uid": "pod", "labels": { "batch.kubernetes.io/controller-uid": "job" } },
        "status": { "containerStatuses": [{ "name": "app", "state": state }] },
    });
    fixture.server.put("/api/v1/namespaces/backup/pods/run", pod);
    let owner = json!({ "apiVersion": "v1", "kind": "Pod", "name": "run", "uid": "pod" });
    let pvc = json!({
        "metadata": { "name": "copy", "namespace": "backup", "uid": "copy", "ownerReferences": [owner] },
        "spec": { "dataSourceRef": { "apiGroup": names::GROUP, "kind": "Restore", "name": "back" }, "volumeName": volume },
    });
    fixture
        .server
        .put("/api/v1/namespaces/backup/persistentvolumeclaims/copy", pvc);
    fixture
}

/// Reconciles until nothing changes, and returns `status.test`. The Restore must be ready in every state.
async fn settle(fixture: &Fixture) -> Value {
    fixture.reconcile_restore().await;
    let mut restore = fixture.server.get(&restore_path()).unwrap();
    assert_eq!(fixture.condition(&restore, "Ready").0, "True");
    restore["status"]["test"].take()
}

async fn assert_fails(fixture: &Fixture, cause: &str) {
    let test = settle(fixture).await;
    assert!(
        test["lastRun"]["failure"].to_string().contains(cause) && test["lastPassed"].is_null(),
        "{test}"
    );
    assert!(fixture.server.get(&format!("{JOBS}/run")).is_none());
}

#[tokio::test]
async fn successful_command_passes_only_on_a_populated_volume() {
    let succeeded = json!({ "terminated": { "exitCode": 0 } });
    for volume in ["pvc-copy", "static"] {
        assert_fails(&run(succeeded.clone(), Some(volume)), "ignored dataSourceRef").await;
    }
    let fixture = run(succeeded, Some("restored"));
    fixture.server.edit(&restore_path(), |r| {
        r["status"]["finishedPvcUids"] = json!(["copy"])
    });
    assert!(settle(&fixture).await["lastPassed"]["durationSeconds"].is_number());
}

#[tokio::test]
async fn evicted_command_has_no_result_until_its_job_ends() {
    for code in [0, 137] {
        let fixture = run(json!({ "terminated": { "exitCode": code } }), Some("restored"));
        fixture.server.edit(&restore_path(), |r| {
            r["status"]["finishedPvcUids"] = json!(["copy"])
        });
        fixture.server.edit("/api/v1/namespaces/backup/pods/run", |pod| {
            pod["status"]["conditions"] =
                json!([{ "type": "DisruptionTarget", "status": "True", "message": "preempted" }])
        });
        assert!(settle(&fixture).await["lastRun"].is_null());
        fixture.server.edit(&format!("{JOBS}/run"), |job| {
            job["status"]["conditions"] =
                json!([{ "type": "Failed", "status": "True", "reason": "BackoffLimitExceeded" }])
        });
        assert_fails(&fixture, "too often. preempted").await;
    }
}

#[tokio::test]
async fn time_limit_of_the_command_is_named() {
    let fixture = run(json!({ "terminated": { "exitCode": 137 } }), Some("restored"));
    fixture.server.edit(&restore_path(), |r| {
        r["status"]["finishedPvcUids"] = json!(["copy"])
    });
    fixture.server.edit("/api/v1/namespaces/backup/pods/run", |pod| {
        pod["spec"] = json!({ "containers": [], "activeDeadlineSeconds": 90 });
        pod["status"]["reason"] = json!("DeadlineExceeded");
    });
    assert_fails(&fixture, "activeDeadlineSeconds of 90 s").await;
}

#[tokio::test]
async fn run_without_progress_fails_with_its_obstacle() {
    let no_image = run(
        json!({ "waiting": { "message": "no such image" } }),
        Some("restored"),
    );
    no_image.server.edit(&restore_path(), |r| {
        r["status"]["finishedPvcUids"] = json!(["copy"])
    });
    for (fixture, cause) in [
        (no_image, "no such image"),
        (run(json!({}), None), "backup/gone does not exist"),
    ] {
        assert!(settle(&fixture).await["lastRun"].is_null());
        fixture.server.edit(&restore_path(), |r| {
            r["status"]["test"]["waitingSince"] = json!("2020-01-01T00:00:00Z")
        });
        assert_fails(&fixture, cause).await;
    }
}

#[tokio::test]
async fn rejected_pod_fails_the_run_at_once_unless_the_cause_can_pass() {
    for (cause, can_pass) in [
        ("admission webhook w denied the request: name your team", false),
        ("pods run is forbidden: violates PodSecurity", false),
        ("pods run is forbidden: exceeded quota: compute", true),
        ("Internal error occurred: failed calling webhook w", true),
    ] {
        let mut fixture = run(json!({}), None);
        fixture.server.remove("/api/v1/namespaces/backup/pods/run");
        let event = json!({
            "metadata": { "name": "run", "namespace": "backup" }, "involvedObject": { "uid": "job" },
            "type": "Warning", "reason": "FailedCreate", "message": format!("Error creating: {cause}"),
        });
        fixture.server.put("/api/v1/namespaces/backup/events/run", event);

        if can_pass {
            assert!(settle(&fixture).await["lastRun"].is_null());
            crate::periodic::advance_clock(&mut fixture, 2);
        }
        assert_fails(&fixture, cause).await;
    }
}

#[tokio::test]
async fn failed_restore_fails_the_run_at_once() {
    let fixture = run(json!({}), None);
    settle(&fixture).await;
    fixture.server.edit(&restore_path(), |restore| {
        restore["status"]["phase"] = json!("Failed");
        restore["status"]["failure"] =
            json!({ "kopiaErrorClass": "OperationFailed", "message": "A blob is missing." });
    });
    assert_fails(&fixture, "A blob is missing.").await;
}

#[tokio::test]
async fn run_waits_for_a_verification_without_a_time_limit() {
    let mut fixture = run(json!({}), None);
    fixture.run("a");
    fixture.server.edit(&restore_path(), |r| {
        r["spec"]["source"]["fromPolicy"]["name"] = json!("p")
    });
    fixture.server.edit(&repository_path(), |repository| {
        repository["spec"]["concurrency"] = json!({ "maxConcurrentVerifications": 1 });
    });
    let metadata = json!({
        "name": "verify", "namespace": "backup",
        "labels": { names::OP_LABEL: names::OP_VERIFY, names::MANAGED_BY_LABEL: names::MANAGED_BY },
        "annotations": { names::CONCURRENCY_SLOT: "verification/id" },
    });
    let job = json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": metadata });
    fixture.server.put(&format!("{JOBS}/verify"), job);
    settle(&fixture).await;
    crate::periodic::advance_clock(&mut fixture, 600);
    let test = settle(&fixture).await;
    assert!(
        test["message"].to_string().contains("maxConcurrentVerifications"),
        "{test}"
    );
}
