//! Tests Jobs whose pod cannot start or is kept alive by a sidecar, and restores that must not be repeated.

use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use holdfast_operator::cache::keys::{ObjectKey, RepositoryKey};
use holdfast_operator::controllers::{reconcile_restore, reconcile_snapshot};
use holdfast_operator::periodic::maintenance;
use holdfast_operator::repository;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

/// The termination message of a successful backup of Snapshot `a`.
pub fn backup_result() -> String {
    json!({ "version": 1, "uniqueId": "id", "result": { "backedUp": { "taken": 1, "first": {
        "uid": "u-a", "snapshotId": "id-a", "startTime": "2026-01-01T00:00:00Z", "endTime": "2026-01-01T00:01:00Z",
        "sizeBytes": 1, "filesNew": 1, "filesModified": 0, "filesUnchanged": 0,
    } } } }).to_string()
}

const KINDS: [&str; 3] = ["snapshots/a", "restores/back", "maintenances/care"];

/// Starts an object of [`KINDS`] and returns the path of its Job.
async fn start(kind: &str, spec: Value) -> (Fixture, String) {
    let fixture = Fixture::new(10);
    let job = match kind {
        "snapshots/a" => fixture.backup_job(json!({}), spec).await,
        "restores/back" => {
            fixture.restore_of(spec);
            fixture.writing_job().await
        }
        _ => fixture.maintenance_job(spec).await,
    };
    (
        fixture,
        format!("{JOBS}/{}", job["metadata"]["name"].as_str().unwrap()),
    )
}

/// Reconciles once and returns the status.
async fn reconcile(fixture: &Fixture, kind: &str) -> Value {
    let key = |name| ObjectKey::new("backup", name);
    reconcile_snapshot(&fixture.ctx, &key("a")).await.unwrap();
    reconcile_restore(&fixture.ctx, &key("back")).await.unwrap();
    maintenance::reconcile(&fixture.ctx, &key("care")).await.unwrap();
    fixture
        .server
        .get(&snapshot_path("a").replace(KINDS[0], kind))
        .unwrap()["status"]
        .take()
}

fn uid(fixture: &Fixture, job: &str) -> Value {
    fixture.server.get(job).unwrap()["metadata"]["uid"].take()
}

fn ago(seconds: i64) -> Timestamp {
    Timestamp::now() - SignedDuration::from_secs(seconds)
}

pub fn reject_pods(fixture: &Fixture, job: &str, seconds: i64) {
    fixture.server.set_created(job, ago(seconds));
    let event = json!({
        "metadata": { "name": "e" }, "involvedObject": { "uid": uid(fixture, job) },
        "lastTimestamp": ago(0), "reason": "FailedCreate", "message": "failed quota: must specify limits.cpu",
    });
    fixture.server.put("/api/v1/namespaces/backup/events/e", event);
}

pub fn set_limits(fixture: &Fixture) {
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["moverDefaults"]["resources"]["limits"]["cpu"] = json!("1");
    });
}

/// Gives the Job an hour-old running pod with a sidecar and a mover in these states.
fn with_sidecar(fixture: &Fixture, job: &str, sidecar: Value, mover: Value) {
    fixture.end(job, "", true);
    fixture
        .server
        .edit(job, |job| job["status"] = json!({ "active": 1 }));
    let pod = format!("{}-x", job.replace(JOBS, "/api/v1/namespaces/backup/pods"));
    let containers = json!([{ "name": "mesh", "state": sidecar }, { "name": "mover", "state": mover }]);
    let conditions = json!([{ "type": "Ready", "status": "False" }]);
    fixture.server.edit(&pod, |pod| {
        pod["status"] =
            json!({ "phase": "Running", "containerStatuses": containers, "conditions": conditions });
    });
    for path in [job, &pod] {
        fixture.server.set_created(path, ago(3600));
    }
}

fn running() -> Value {
    json!({ "running": {} })
}

fn exited(message: &str) -> Value {
    json!({ "terminated": { "exitCode": 0, "message": message } })
}

#[tokio::test]
async fn backup_and_restore_pods_ask_autoscalers_not_to_evict_them() {
    for (kind, expected) in [
        (KINDS[0], json!(["false", "true"])),
        (KINDS[1], json!(["false", "true"])),
        (KINDS[2], json!([null, null])),
    ] {
        let (fixture, job) = start(kind, json!({})).await;
        let pod = fixture.server.get(&job).unwrap()["spec"]["template"]["metadata"].take();
        let found = holdfast_api::names::DO_NOT_EVICT.map(|(key, _)| &pod["annotations"][key]);
        assert_eq!(json!(found), expected, "{kind}");
    }
}

#[tokio::test]
async fn rejected_job_is_replaced_only_when_its_settings_change() {
    for kind in KINDS {
        let (fixture, job) = start(kind, json!({})).await;
        let first = uid(&fixture, &job);
        reject_pods(&fixture, &job, 30);
        assert!(
            reconcile(&fixture, kind).await.to_string().contains("limits.cpu"),
            "{kind}"
        );
        assert_eq!(uid(&fixture, &job), first, "{kind}");
        set_limits(&fixture);
        settle(&fixture, async || reconcile(&fixture, kind).await).await;
        let pod = fixture.server.get(&job).unwrap()["spec"]["template"]["spec"].take();
        assert_eq!(pod["containers"][0]["resources"]["limits"]["cpu"], "1", "{kind}");
    }
}

#[tokio::test]
async fn delete_job_is_replaced_only_if_it_is_outdated_and_has_not_started() {
    for (changed, started) in [(true, false), (false, false), (true, true)] {
        let fixture = Fixture::new(10);
        fixture.snapshot("a", Value::Null);
        fixture.reconcile().await;
        let (job, first) = fixture.job().unwrap();
        reject_pods(&fixture, &job, 30);
        if started {
            with_sidecar(&fixture, &job, running(), running());
        }
        if changed {
            set_limits(&fixture);
        }
        settle(&fixture, async || fixture.reconcile().await).await;
        let replaced = uid(&fixture, &job) != first["metadata"]["uid"];
        assert_eq!(replaced, changed && !started, "{changed} {started}");
    }
}

#[tokio::test]
async fn startup_deadline_fails_the_run_and_stops_the_job() {
    for kind in KINDS {
        let configured = json!({ "failurePolicy": { "podStartupDeadlineSeconds": 100 } });
        for (spec, age, fails) in [
            (configured.clone(), 30, false),
            (configured, 101, true),
            (json!({}), 101, false),
            (json!({}), 301, kind != "restores/back"),
        ] {
            let (fixture, job) = start(kind, spec).await;
            reject_pods(&fixture, &job, age);
            let status = reconcile(&fixture, kind).await.to_string();
            assert_eq!(status.contains("podStartupDeadlineSeconds"), fails, "{status}");
            assert!(status.contains("limits.cpu"), "{status}");
            let stopped = fixture
                .server
                .get(&job)
                .is_none_or(|job| job["spec"]["activeDeadlineSeconds"] == 1);
            assert_eq!(stopped, fails, "{kind} after {age} s");
        }
    }
}

#[tokio::test]
async fn only_maintenance_has_a_default_time_limit() {
    for kind in KINDS {
        let (fixture, job) = start(kind, json!({})).await;
        let limit = fixture.server.get(&job).unwrap()["spec"]["activeDeadlineSeconds"].take();
        assert_eq!(limit.is_null(), kind != "maintenances/care", "{kind}");
    }
}

#[tokio::test]
async fn time_limit_is_named_when_it_is_reached_and_ends_the_run() {
    let earlier = json!({ "version": 1, "error": { "class": "BackendUnreachable", "message": "down" }, "result": "none" });
    for (kind, has_earlier_pod) in KINDS.into_iter().flat_map(|kind| [(kind, false), (kind, true)]) {
        let (fixture, job) = start(kind, json!({ "failurePolicy": { "activeDeadlineSeconds": 90 } })).await;
        fixture.end(&job, &earlier.to_string(), false);
        if !has_earlier_pod {
            fixture.server.remove(&format!(
                "{}-x",
                job.replace(JOBS, "/api/v1/namespaces/backup/pods")
            ));
        }
        fixture.server.edit(&job, |job| {
            job["status"]["conditions"][0]["reason"] = json!("DeadlineExceeded");
        });
        let status = reconcile(&fixture, kind).await;
        let text = status.to_string();
        assert!(text.contains("activeDeadlineSeconds of 90 s"), "{text}");
        if kind != "maintenances/care" {
            assert!(
                status["phase"] == "Failed" && text.contains("DeadlineExceeded"),
                "{text}"
            );
        }
    }
}

#[tokio::test]
async fn stalled_backup_is_retried() {
    let (fixture, job) = start(KINDS[0], json!({})).await;
    let stalled =
        json!({ "version": 1, "error": { "class": "Stalled", "message": "no progress" }, "result": "none" });
    fixture.end(&job, &stalled.to_string(), false);
    let status = reconcile(&fixture, KINDS[0]).await;
    assert!(
        status["phase"] == "Pending" && status.to_string().contains("JobStalled"),
        "{status}"
    );
}

#[tokio::test]
async fn frozen_mover_is_reported_until_it_responds() {
    for kind in &KINDS[..2] {
        let (fixture, job) = start(kind, json!({})).await;
        let template = fixture.server.get(&job).unwrap()["spec"]["template"].take();
        assert!(template["spec"]["containers"][0]["readinessProbe"].is_object());
        with_sidecar(
            &fixture,
            &job,
            running(),
            json!({ "running": { "startedAt": ago(3600) } }),
        );
        let pod = format!("{}-x", job.replace(JOBS, "/api/v1/namespaces/backup/pods"));
        for (is_ready, seconds, is_reported) in [(false, 30, false), (false, 300, true), (true, 300, false)] {
            fixture.server.edit(&pod, |pod| {
                pod["status"]["containerStatuses"][1]["ready"] = json!(is_ready);
                pod["status"]["conditions"] =
                    json!([{ "type": "ContainersReady", "status": "False", "lastTransitionTime": ago(seconds) }]);
            });
            let status = reconcile(&fixture, kind).await.to_string();
            assert_eq!(status.contains("JobNotResponding"), is_reported, "{status}");
        }
    }
}

#[tokio::test]
async fn running_mover_is_unaffected_by_sidecars_settings_and_startup_deadline() {
    let (fixture, job) = start(KINDS[0], json!({})).await;
    with_sidecar(&fixture, &job, exited(&backup_result()), running());
    set_limits(&fixture);
    let before = fixture.server.get(&job);
    assert_eq!(reconcile(&fixture, KINDS[0]).await["phase"], "Running");
    assert_eq!(fixture.server.get(&job), before);
}

#[tokio::test]
async fn backup_result_is_recorded_while_a_sidecar_runs() {
    for deleted in [false, true] {
        let (fixture, job) = start(KINDS[0], json!({})).await;
        with_sidecar(&fixture, &job, running(), exited(&backup_result()));
        if deleted {
            fixture.server.edit(&snapshot_path("a"), |s| {
                s["metadata"]["deletionTimestamp"] = json!(ago(60))
            });
            fixture.reconcile().await;
        }
        assert_eq!(
            reconcile(&fixture, KINDS[0]).await["snapshot"]["kopiaSnapshotID"],
            "id-a",
            "{deleted}"
        );
        assert_eq!(
            fixture.server.get(&job).unwrap()["spec"]["activeDeadlineSeconds"],
            1
        );
    }
}

/// Takes a finished Job back to the moment at which its container has just exited, with its pod in this phase.
fn before_completion(fixture: &Fixture, job: &str, phase: &str) {
    fixture
        .server
        .edit(job, |job| job["status"] = json!({ "active": 1 }));
    let pod = format!("{}-x", job.replace(JOBS, "/api/v1/namespaces/backup/pods"));
    fixture
        .server
        .edit(&pod, |pod| pod["status"]["phase"] = json!(phase));
}

#[track_caller]
fn assert_left_to_complete(fixture: &Fixture, job: &str) {
    let job = fixture.server.get(job).unwrap();
    assert!(job["metadata"]["deletionTimestamp"].is_null());
    let deadline = job["spec"]["activeDeadlineSeconds"].as_i64();
    assert!(deadline.is_none_or(|seconds| seconds >= 60));
}

#[tokio::test]
async fn only_a_successful_backup_is_recorded_before_its_job_ends() {
    for (exit_ok, pod_phase, expected) in [
        (true, "Running", "Succeeded"),
        (false, "Running", "Running"),
        (true, "Failed", "Running"),
    ] {
        let (fixture, job) = start(KINDS[0], json!({})).await;
        fixture.end(&job, &backup_result(), exit_ok);
        before_completion(&fixture, &job, pod_phase);
        assert_eq!(reconcile(&fixture, KINDS[0]).await["phase"], expected);
        assert_left_to_complete(&fixture, &job);
    }
}

#[tokio::test]
async fn restore_waits_for_its_job_and_keeps_the_log_of_its_lookup() {
    let (fixture, _) = start(KINDS[1], json!({})).await;
    fixture.finish_restore_job(json!({ "restored": { "snapshot_id": "k", "files": 1, "bytes": 100 } }));
    let jobs = fixture.server.under(JOBS);
    assert_eq!(jobs.len(), 2);
    for (job, _) in &jobs {
        before_completion(&fixture, job, "Running");
    }
    settle(&fixture, async || reconcile(&fixture, KINDS[1]).await).await;
    assert_eq!(reconcile(&fixture, KINDS[1]).await["phase"], "Restoring");
    for (job, _) in &jobs {
        assert_left_to_complete(&fixture, job);
    }
}

#[tokio::test]
async fn delete_result_is_recorded_while_a_sidecar_runs() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", Value::Null);
    fixture.reconcile().await;
    let (job, _) = fixture.job().unwrap();
    let result = json!({ "version": 1, "uniqueId": "id", "result": { "batch": { "resultCodes": "D" } } });
    with_sidecar(&fixture, &job, running(), exited(&result.to_string()));
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
}

#[tokio::test]
async fn restore_that_overwrites_or_resumes_gets_one_pod_unless_retries_are_requested() {
    let overwrite = json!({ "overwriteFiles": true });
    let path = json!({ "paths": ["a"] });
    for (spec, retries, on_eviction) in [
        (json!({ "selection": path }), 2, "Ignore"),
        (json!({ "selection": path, "options": overwrite }), 0, "Count"),
        (json!({}), 0, "Count"),
        (json!({ "options": overwrite }), 0, "Count"),
        (json!({ "options": { "enableFileDeletion": true } }), 0, "Count"),
        (
            json!({ "options": overwrite, "failurePolicy": { "backoffLimit": 1 } }),
            1,
            "Ignore",
        ),
    ] {
        let (fixture, job) = start(KINDS[1], spec).await;
        let spec = fixture.server.get(&job).unwrap()["spec"].take();
        assert_eq!(spec["backoffLimit"], retries);
        assert_eq!(spec["podFailurePolicy"]["rules"][0]["action"], on_eviction);
    }
}

#[tokio::test]
async fn stuck_retry_is_diagnosed_bounded_and_replaced() {
    for (rejected, age) in [(true, 30), (false, 30), (true, 301), (false, 301)] {
        let (fixture, job) = start(KINDS[0], json!({})).await;
        let first = uid(&fixture, &job);
        with_sidecar(
            &fixture,
            &job,
            exited(""),
            json!({ "terminated": { "exitCode": 137 } }),
        );
        let failed = "/api/v1/namespaces/backup/pods/a-x";
        fixture
            .server
            .edit(failed, |pod| pod["status"]["phase"] = json!("Failed"));
        fixture
            .server
            .edit(&job, |job| job["status"]["failed"] = json!(1));
        if rejected {
            reject_pods(&fixture, &job, age);
        } else {
            let mut pod = fixture.server.get(failed).unwrap();
            let path = format!("{failed}2");
            pod["metadata"]["name"] = json!("a-x2");
            let condition =
                json!({ "type": "PodScheduled", "status": "False", "message": "Insufficient cpu" });
            pod["status"] = json!({ "phase": "Pending", "conditions": [condition] });
            fixture.server.put(&path, pod);
            fixture.server.set_created(&path, ago(age));
        }
        let status = reconcile(&fixture, KINDS[0]).await;
        assert!(status.to_string().contains("cpu"), "{status}");
        assert_eq!(status["phase"] == "Failed", age > 300, "{status}");
        set_limits(&fixture);
        settle(&fixture, async || reconcile(&fixture, KINDS[0]).await).await;
        assert_eq!(uid(&fixture, &job) == first, age > 300);
    }
}

#[tokio::test]
async fn rejected_connection_job_is_replaced_and_not_reported_as_slow() {
    let fixture = Fixture::new(10);
    let key = RepositoryKey::Repository {
        namespace: "backup".into(),
        name: "nas".into(),
    };
    let reconcile = async || repository::reconcile(&fixture.ctx, &key).await.unwrap();
    reconcile().await;
    let (job, first) = fixture.only_job();
    reject_pods(&fixture, &job, 30);
    set_limits(&fixture);
    reconcile().await;
    reconcile().await;
    assert_ne!(uid(&fixture, &job), first["metadata"]["uid"]);
    reject_pods(&fixture, &job, 110);
    reconcile().await;
    let (_, reason, message) = fixture.condition(&fixture.server.get(&repository_path()).unwrap(), "Ready");
    assert_eq!(reason, "BootstrapJobFailed");
    assert!(message.contains("limits.cpu"), "{message}");
}

#[tokio::test]
async fn deleted_job_that_overwrites_files_in_use_is_not_recreated() {
    for overwrite in [false, true] {
        let spec = json!({ "selection": { "paths": ["a"] }, "options": { "overwriteFiles": overwrite } });
        let (fixture, job) = start(KINDS[1], spec).await;
        // A Job that never had a pod is still replaced.
        reject_pods(&fixture, &job, 30);
        set_limits(&fixture);
        fixture.reconcile_restore().await;
        assert_eq!(reconcile(&fixture, KINDS[1]).await["phase"], "Restoring");
        fixture.server.remove(&job);
        assert_eq!(
            reconcile(&fixture, KINDS[1]).await["phase"] == "Failed",
            overwrite
        );
        assert_eq!(fixture.server.get(&job).is_none(), overwrite);
    }
}

#[tokio::test]
async fn waiting_deletion_reports_a_later_pod_rejection() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", Value::Null);
    fixture.reconcile().await;
    fixture.reconcile().await;
    let blocked = || {
        fixture.condition(
            &fixture.server.get(&snapshot_path("a")).unwrap(),
            "DeletionBlocked",
        )
    };
    assert_eq!(blocked().1, "PodNotStarted");
    reject_pods(&fixture, &fixture.job().unwrap().0, 30);
    fixture.reconcile().await;
    assert!(blocked().2.contains("limits.cpu"), "{:?}", blocked());
}
