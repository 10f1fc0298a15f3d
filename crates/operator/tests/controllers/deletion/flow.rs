//! Tests the path of a deleted Snapshot: the cascade guard, the hold, the delete Job and the finalizer.

use crate::fixture::{Fixture, JOBS, job_spec, repository_path, settle, snapshot_path};
use axum::http::{Method, StatusCode};
use serde_json::json;

#[tokio::test]
async fn deletion_runs_job_removes_finalizer_and_cleans_up() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, job) = fixture.job().unwrap();
    assert_eq!(
        job["metadata"]["annotations"]["kopiur.home-operations.com/delete-members"],
        "u-a"
    );
    assert_eq!(job["spec"]["backoffLimit"], 0);
    assert_eq!(job["spec"]["activeDeadlineSeconds"], 601);
    assert!(job["spec"]["ttlSecondsAfterFinished"].is_null());
    let name = job["metadata"]["name"].as_str().unwrap().to_owned();
    assert_eq!(
        fixture.server.get(&snapshot_path("a")).unwrap()["status"]["deletion"]["job"],
        name
    );
    let lease = fixture.lease().unwrap();
    assert_eq!(
        lease["metadata"]["annotations"]["kopiur.home-operations.com/active-delete-job"],
        format!("backup/{name}")
    );
    assert_eq!(fixture.journals().len(), 1);
    // Reconciling again creates no second Job.
    fixture.reconcile().await;
    assert_eq!(fixture.server.writes(&Method::POST, "/jobs").len(), 1);

    let writes = || fixture.server.writes(&Method::PATCH, "snapshots/a").len();
    let before = writes();
    fixture.finish(&path, Some("D"), None);
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none(), "released");
    assert!(fixture.job().is_none(), "the Job should be deleted");
    assert_eq!(writes() - before, 1, "only the finalizer is patched");
    assert!(
        fixture.lease().unwrap()["metadata"]["annotations"]["kopiur.home-operations.com/active-delete-job"]
            .is_null()
    );
    fixture.reconcile().await;
    assert_eq!(fixture.server.writes(&Method::POST, "/jobs").len(), 1);
}

#[tokio::test]
async fn snapshot_changed_after_decision_is_not_submitted() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.snapshot("b", json!({}));
    // A user sets the skip annotation on b between the decision and the batch assignment.
    fixture.server.on_write(|write, objects| {
        if write.path.contains("/leases") {
            let path = snapshot_path("b");
            objects.by_path.get_mut(&path).unwrap()["metadata"]["annotations"]["kopiur.home-operations.com/skip-snapshot-cleanup"] = json!("");
            objects.bump(&path);
        }
        None
    });
    fixture.reconcile().await;
    let (_, job) = fixture.job().unwrap();
    assert_eq!(
        job["metadata"]["annotations"]["kopiur.home-operations.com/delete-members"],
        "u-a"
    );
    let document = job_spec(&job);
    assert_eq!(
        document["operation"]["deleteBatch"]["members"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[tokio::test]
async fn assignment_without_job_is_retried() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.server.on_write(|write, _| {
        (write.method == Method::POST && write.path.contains("/jobs"))
            .then_some(StatusCode::INTERNAL_SERVER_ERROR)
    });
    assert!(
        fixture.try_reconcile().await.is_err(),
        "Job creation failed after the assignment"
    );
    assert!(fixture.job().is_none());
    fixture.server.on_write(|_, _| None);
    fixture.reconcile().await;
    assert!(fixture.job().is_some(), "assigned again under the same name");
}

#[tokio::test]
async fn unreadable_result_counts_against_repository_only() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture.finish(&path, None, None);
    fixture.reconcile().await;
    let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(snapshot["metadata"]["finalizers"].as_array().unwrap().len(), 1);
    assert!(snapshot["status"]["deletion"]["attempts"].as_u64().unwrap_or(0) == 0);
    assert!(snapshot["status"]["deletion"]["job"].is_null());
    assert!(fixture.job().is_none(), "the Job is deleted");
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(repository["status"]["deletionProtection"]["jobs"]["failures"], 1);
    assert_eq!(fixture.condition(&repository, "DeletionJobsFailing").0, "True");
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "the repository backs off");
}

#[tokio::test]
async fn failed_deletion_backs_off_while_others_complete() {
    let fixture = Fixture::new(10);
    for name in ["a", "b", "c"] {
        fixture.snapshot(name, json!({}));
    }
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture.finish(&path, Some("DFA"), Some("OperationFailed"));
    // Interrupt the recording: the failed Snapshot's first status write conflicts.
    let mut rejected = false;
    fixture.server.on_write(move |write, _| {
        let hit = !rejected && write.path.contains("snapshots/b/status");
        rejected |= hit;
        hit.then_some(StatusCode::CONFLICT)
    });
    assert!(fixture.try_reconcile().await.is_err());
    assert!(fixture.job().is_some(), "the only copy of the result stays");
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert!(fixture.server.get(&snapshot_path("c")).is_none());
    let b = fixture.server.get(&snapshot_path("b")).unwrap();
    assert_eq!(b["status"]["deletion"]["attempts"], 1);
    assert!(!b["status"]["deletion"]["nextAttemptAt"].is_null());
    assert!(fixture.job().is_none());
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "still backing off");
    let b = fixture.server.get(&snapshot_path("b")).unwrap();
    fixture.assert_cause(&b, "DeletionBlocked", "BackOff", "lastError");
}

#[tokio::test]
async fn held_snapshots_are_written_once_without_job() {
    let fixture = Fixture::new(10);
    for n in 0..700 {
        fixture.snapshot(&format!("s{n:03}"), json!({}));
    }
    fixture.reconcile().await;
    fixture.reconcile().await;
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    let marks = fixture.server.writes(&Method::PATCH, "/snapshots/");
    assert_eq!(marks.len(), 700, "one write for each");
    assert_eq!(fixture.server.writes(&Method::POST, "/events").len(), 700);
    let repository = fixture.server.get(&repository_path()).unwrap();
    let (status, reason, message) = fixture.condition(&repository, "MassDeletionHeld");
    assert_eq!((status.as_str(), reason.as_str()), ("True", "ThresholdExceeded"));
    assert!(
        message.contains("kubectl -n backup annotate kopiarepo/nas"),
        "{message}"
    );
    assert!(!repository["status"]["deletionProtection"]["latestHeldDeletionAt"].is_null());
    // The latch is stored before the first Snapshot is marked.
    let order: Vec<bool> = fixture
        .server
        .writes(&Method::PATCH, "/status")
        .iter()
        .map(|w| w.path.contains("/repositories/"))
        .collect();
    assert!(order[0]);
}

#[tokio::test]
async fn an_acknowledged_wave_drains_in_batches_one_job_at_a_time() {
    let fixture = Fixture::new(2);
    for n in 0..250 {
        fixture.snapshot(&format!("s{n:03}"), json!({}));
    }
    fixture.reconcile().await;
    let held = fixture.server.get(&repository_path()).unwrap();
    let message = fixture.condition(&held, "MassDeletionHeld").2;
    let value = message.split("allow-mass-deletion=\"").nth(1).unwrap();
    let value = value.split('"').next().unwrap().to_owned();
    fixture.server.edit(&repository_path(), |r| {
        r["metadata"]["annotations"]["kopiur.home-operations.com/allow-mass-deletion"] = json!(value);
    });
    let all_writes = || {
        let writes =
            [Method::POST, Method::PUT, Method::PATCH, Method::DELETE].map(|m| fixture.server.writes(&m, ""));
        writes
            .iter()
            .flatten()
            .filter(|w| !w.path.contains("/events"))
            .count()
    };
    let before = all_writes();
    fixture.reconcile().await;
    assert!(
        fixture.job().is_none(),
        "the acknowledgement must be recorded first"
    );
    let mut jobs = 0;
    settle(&fixture, async || {
        fixture.reconcile().await;
        if let Some((path, job)) = fixture.job() {
            jobs += 1;
            let members = job["metadata"]["annotations"]["kopiur.home-operations.com/delete-members"]
                .as_str()
                .unwrap()
                .split(',')
                .count();
            assert_eq!(members, if jobs == 1 { 200 } else { 50 });
            fixture.finish(&path, Some(&"D".repeat(members)), None);
        }
    })
    .await;
    assert_eq!(jobs, 2);
    assert!(fixture.server.get(&snapshot_path("s000")).is_none());
    assert!(fixture.server.get(&snapshot_path("s249")).is_none());
    let writes = fixture.server.writes(&Method::PATCH, "/snapshots/s249");
    assert!(writes.len() <= 3, "{writes:?}");
    let total = all_writes() - before;
    assert!(total <= 2 * 250 + 30, "{total} writes after the acknowledgement");
    fixture.reconcile().await;
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert!(repository["status"]["deletionProtection"]["latestHeldDeletionAt"].is_null());
}

#[tokio::test]
async fn outcome_is_recorded_if_the_snapshot_remains() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.snapshot("b", json!({}));
    fixture.server.edit(&snapshot_path("a"), |a| {
        a["metadata"]["finalizers"]
            .as_array_mut()
            .unwrap()
            .push(json!("example.com/other"))
    });
    fixture.server.on_write(|write, _| {
        write
            .path
            .ends_with("snapshots/b")
            .then_some(StatusCode::FORBIDDEN)
    });
    fixture.reconcile().await;
    fixture.finish(&fixture.job().unwrap().0, Some("DD"), None);
    fixture.reconcile().await;
    for name in ["a", "b"] {
        assert_eq!(
            fixture.server.get(&snapshot_path(name)).unwrap()["status"]["deletion"]["outcome"],
            "Deleted"
        );
    }
}

#[tokio::test]
async fn existing_uncached_job_is_reused() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    // The Job exists but is not cached.
    fixture.reconcile().await;
    let (path, job) = fixture.job().unwrap();
    fixture.forget_job(&path);
    assert!(fixture.ctx.cache.batch_jobs().is_empty(), "the watch lags");
    fixture.reconcile().await;
    assert_eq!(fixture.server.writes(&Method::POST, JOBS).len(), 1);
    assert_eq!(
        fixture.job().unwrap().1["metadata"]["uid"],
        job["metadata"]["uid"]
    );
}

#[tokio::test]
async fn schedule_cascade_retains_data_with_one_warning_each() {
    let fixture = Fixture::new(10);
    for name in ["a", "b"] {
        fixture.snapshot(
            name,
            json!([{ "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule", "name": "nightly", "uid": "gone" }]),
        );
    }
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert!(fixture.server.get(&snapshot_path("b")).is_none());
    let events = fixture.server.writes(&Method::POST, "/events");
    assert_eq!(events.len(), 2);
    assert_eq!(events[0].body["reason"], "SnapshotRetainedOnScheduleDelete");
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
}

#[tokio::test]
async fn preflight_detects_uncached_schedule_deletion() {
    let fixture = Fixture::new(10);
    let owner = json!([{ "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule", "name": "nightly", "uid": "sched" }]);
    let path = fixture.schedule("nightly", "sched");
    fixture.snapshot("a", owner);
    fixture.server.on_write(|_, _| None);
    fixture.server.remove_uncached(&path);
    fixture.reconcile().await;
    assert!(
        fixture.server.writes(&Method::POST, JOBS).is_empty(),
        "the uncached read finds the owner deleted"
    );
    assert!(
        fixture
            .server
            .writes(&Method::PATCH, "/snapshots/a")
            .iter()
            .all(|w| { w.body["status"]["deletion"]["job"].is_null() })
    );
}

#[tokio::test]
async fn lock_of_former_leader_is_taken_over() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    let lease = fixture.lease_path();
    fixture
        .server
        .edit(&lease, |l| l["spec"]["holderIdentity"] = json!("another#1"));
    fixture.finish(&path, Some("D"), None);
    let before = fixture.server.writes(&Method::PUT, "/leases").len();
    fixture.reconcile().await;
    assert!(fixture.server.writes(&Method::PUT, "/leases").len() > before);
    assert!(
        fixture.lease().unwrap()["spec"]["holderIdentity"]
            .as_str()
            .unwrap()
            .starts_with("me#")
    );
}
