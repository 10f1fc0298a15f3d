//! Tests for exclusive deletes. Backup Jobs that have not started are suspended during a batch and resumed
//! afterwards.

use crate::fake_api::Handling;
use crate::fixture::{Fixture, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_operator::cache::keys::QueueKey;
use holdfast_operator::cache::views::JobView;
use holdfast_operator::cache::{Change, Dirty, Observed};
use holdfast_operator::purge::gc::collect_garbage;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const SUSPENDED_AT: &str = "kopiur.home-operations.com/suspended-for-deletions-at";
const NIGHTLY: &str = "/apis/batch/v1/namespaces/backup/jobs/nightly";

/// Returns a fixture with exclusive deletes. If `stops` is true, suspended Jobs stop immediately. Otherwise
/// they never stop.
fn fixture(stops: bool) -> Fixture {
    let fixture = Fixture::with_kopia();
    if stops {
        fixture.server.after_write(|write, objects| {
            if write.path == NIGHTLY && objects.by_path[NIGHTLY]["spec"]["suspend"] == true {
                objects.edit(NIGHTLY, |job| {
                    job["status"] = json!({ "conditions": [{ "type": "Suspended", "status": "True" }] });
                });
            }
        });
    }
    fixture
}

/// Creates the running Snapshot `nightly` and its backup Job.
fn backup(fixture: &Fixture, edit: impl FnOnce(&mut Value)) {
    fixture.run("nightly");
    fixture.server.edit(&snapshot_path("nightly"), |run| {
        run["status"]["phase"] = json!("Running");
        run["status"]["job"] = json!({ "name": "nightly" });
        run["status"]["resolved"] =
            json!({ "repository": { "kind": "Repository", "name": "nas", "namespace": "backup" } });
    });
    let mut job = json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {
            "name": "nightly", "namespace": "backup", "uid": "j-nightly",
            "ownerReferences": [{
                    "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Snapshot",
                    "name": "nightly", "uid": "u-nightly", "controller": true,
                }],
                "labels": {
                "kopiur.home-operations.com/op": "snapshot-backup", "app.kubernetes.io/managed-by": "holdfast",
                "kopiur.home-operations.com/owner-uid": "u-nightly",
            },
            "annotations": {
                "kopiur.home-operations.com/job-owner": "nightly", "kopiur.home-operations.com/backup-repository-id": "id",
            },
        },
        "spec": {}, "status": {},
    });
    edit(&mut job);
    fixture.server.put(NIGHTLY, job);
}

/// Marks a Job as suspended for a batch, with no pod.
fn suspended(job: &mut Value) {
    job["metadata"]["annotations"][SUSPENDED_AT] = json!("2026-01-01T00:00:00Z");
    job["spec"]["suspend"] = json!(true);
    job["status"] = json!({ "conditions": [{ "type": "Suspended", "status": "True" }] });
}

fn pod(fixture: &Fixture, status: Value) {
    fixture.server.put(
        "/api/v1/namespaces/backup/pods/nightly-x",
        json!({
            "metadata": {
                "name": "nightly-x", "namespace": "backup",
                "labels": { "kopiur.home-operations.com/op": "mover", "batch.kubernetes.io/controller-uid": "j-nightly" },
                "ownerReferences": [{ "apiVersion": "batch/v1", "kind": "Job", "name": "nightly", "uid": "j-nightly", "controller": true }],
            },
            "status": status,
        }),
    );
}

fn is_suspended(fixture: &Fixture) -> (bool, bool) {
    let job = fixture.server.get(NIGHTLY).unwrap();
    let annotated = !job["metadata"]["annotations"][SUSPENDED_AT].is_null();
    (job["spec"]["suspend"] == true, annotated)
}

#[track_caller]
fn assert_busy(fixture: &Fixture, name: &str, text: &str) {
    let object = fixture.server.get(&snapshot_path(name)).unwrap();
    fixture.assert_cause(&object, "DeletionBlocked", "RepositoryBusy", text);
}

#[tokio::test]
async fn unstarted_backup_is_suspended_and_resumes_before_next_batch() {
    let fixture = fixture(true);
    fixture.snapshot("a", json!({}));
    backup(&fixture, |_| {});
    fixture.reconcile().await;
    let (path, _) = fixture.job().expect("the batch should not wait");
    assert_eq!(is_suspended(&fixture), (true, true));
    // Deliver the Job controller's update to the cache.
    fixture.server.edit(NIGHTLY, |_| {});
    let first = |part: &str| {
        let all = fixture.server.writes(&Method::PATCH, "");
        all.iter().position(|w| w.path.contains(part)).unwrap()
    };
    assert!(
        first("/jobs/nightly") < first("/snapshots/a/status"),
        "the Job is suspended before Snapshots are assigned"
    );
    // The Snapshot reports why the backup is waiting.
    fixture.reconcile_snapshot("nightly").await;
    let run = fixture.server.get(&snapshot_path("nightly")).unwrap();
    let (_, reason, message) = fixture.condition(&run, "Ready");
    assert_eq!(reason, "RepositoryBusy");
    assert!(message.contains("is suspended"), "{message}");
    fixture.reconcile().await;
    assert_eq!(is_suspended(&fixture), (true, true), "the batch is still active");

    fixture.snapshot("b", json!({}));
    fixture.finish(&path, Some("D"), None);
    fixture.reconcile().await;
    fixture.reconcile().await;
    assert_eq!(is_suspended(&fixture), (false, false));
    assert!(fixture.job().is_none());
    assert_busy(&fixture, "b", "previous delete Job delayed");
    fixture
        .server
        .edit(NIGHTLY, |job| job["status"] = json!({ "active": 1, "ready": 1 }));
    fixture.reconcile_snapshot("nightly").await;
    let run = fixture.server.get(&snapshot_path("nightly")).unwrap();
    assert_eq!(fixture.condition(&run, "Ready").1, "Running");
    fixture.reconcile().await;
    assert_busy(&fixture, "b", "waiting for running backups");
}

#[tokio::test]
async fn pending_pod_counts_as_unstarted() {
    let fixture = fixture(true);
    fixture.snapshot("a", json!({}));
    backup(&fixture, |job| job["status"] = json!({ "active": 1 }));
    pod(&fixture, json!({ "phase": "Pending" }));
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
    assert_eq!(is_suspended(&fixture), (true, true));
}

#[tokio::test]
async fn running_backup_blocks_batch_and_is_not_suspended() {
    let running = json!({ "active": 1, "ready": 1 });
    for (status, pods) in [
        (running, None),
        (json!({ "active": 1 }), Some(json!({ "phase": "Running" }))),
    ] {
        let fixture = fixture(true);
        fixture.snapshot("a", json!({}));
        backup(&fixture, |job| job["status"] = status);
        if let Some(pods) = pods {
            pod(&fixture, pods);
        }
        fixture.reconcile().await;
        assert!(fixture.job().is_none());
        assert_busy(&fixture, "a", "waiting for running backups");
        assert_eq!(is_suspended(&fixture), (false, false));
    }
}

#[tokio::test(start_paused = true)]
async fn backup_that_does_not_stop_counts_as_running() {
    let fixture = fixture(false);
    fixture.snapshot("a", json!({}));
    backup(&fixture, |_| {});
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "the container may have started");
    assert_eq!(is_suspended(&fixture), (true, true));
    assert!(
        fixture.server.writes(&Method::PATCH, "/snapshots/a").is_empty(),
        "no Snapshot should be assigned"
    );
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    assert_busy(&fixture, "a", "waiting for running backups");
    assert_eq!(
        is_suspended(&fixture),
        (true, true),
        "the Job must stay suspended while it is stopping"
    );
}

#[tokio::test]
async fn backup_started_after_planning_is_not_suspended() {
    let mut fixture = fixture(true);
    fixture.snapshot("a", json!({}));
    backup(&fixture, |_| {});
    let server = fixture.server.clone();
    let lists = AtomicUsize::new(0);
    fixture.ctx.client = fixture.server.client_with(Arc::new(move |method, path, query| {
        let writers = query.get("labelSelector").contains("snapshot-backup");
        if *method == Method::GET && path == "/apis/batch/v1/jobs" && writers {
            // The first list is for planning and the second is for suspending.
            if lists.fetch_add(1, Ordering::Relaxed) == 1 {
                server.objects().edit(NIGHTLY, |job| {
                    job["status"] = json!({ "active": 1, "ready": 1 });
                });
            }
        }
        Handling::Normal
    }));
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "the backup is running");
    assert_eq!(is_suspended(&fixture), (false, false));
    fixture.server.edit(NIGHTLY, |_| {});
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    assert_busy(&fixture, "a", "waiting for running backups");
}

const WAITING_SINCE: &str = "kopiur.home-operations.com/deletion-waiting-since";

/// Rejects all writes to the backup Job.
fn reject_job_writes(fixture: &Fixture) {
    fixture
        .server
        .on_write(|write, _| (write.path == NIGHTLY).then_some(StatusCode::FORBIDDEN));
}

#[tokio::test]
async fn rejected_suspend_delays_batch_until_timeout() {
    let fixture = fixture(true);
    fixture.snapshot("a", json!({}));
    backup(&fixture, |_| {});
    reject_job_writes(&fixture);
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    let lease = fixture.lease_path();
    let since = fixture.server.get(&lease).unwrap()["metadata"]["annotations"][WAITING_SINCE].clone();
    assert!(since.is_string(), "the timeout should have started");
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    let still = fixture.server.get(&lease).unwrap()["metadata"]["annotations"][WAITING_SINCE].clone();
    assert_eq!(still, since);
    let long_ago = (Timestamp::now() - SignedDuration::from_mins(11)).to_string();
    fixture.server.edit(&lease, |l| {
        l["metadata"]["annotations"][WAITING_SINCE] = json!(long_ago);
    });
    fixture.reconcile().await;
    assert!(fixture.job().is_some(), "the batch starts after the timeout");
}

#[tokio::test]
async fn rejected_resume_does_not_block_other_jobs() {
    let fixture = fixture(true);
    backup(&fixture, suspended);
    let weekly = NIGHTLY.replace("nightly", "weekly");
    let mut job = fixture.server.get(NIGHTLY).unwrap();
    job["metadata"]["name"] = json!("weekly");
    job["metadata"]["uid"] = json!("j-weekly");
    job["metadata"]["annotations"]["kopiur.home-operations.com/job-owner"] = json!("weekly");
    fixture.server.put(&weekly, job);
    for (rejected, other) in [(NIGHTLY, &*weekly), (&*weekly, NIGHTLY)] {
        for path in [rejected, other] {
            fixture.server.edit(path, suspended);
        }
        let rejected = rejected.to_owned();
        fixture
            .server
            .on_write(move |write, _| (write.path == rejected).then_some(StatusCode::FORBIDDEN));
        fixture.reconcile().await;
        assert_eq!(
            fixture.server.get(other).unwrap()["spec"]["suspend"],
            false,
            "{other}"
        );
    }
}

#[tokio::test]
async fn job_resumed_and_suspended_by_user_stays_suspended() {
    for via_snapshot in [false, true] {
        let fixture = fixture(true);
        backup(&fixture, |job| {
            suspended(job);
            job["spec"]["suspend"] = json!(false);
            job["status"] = json!({ "active": 1, "ready": 1 });
        });
        if via_snapshot {
            fixture.reconcile_snapshot("nightly").await;
        } else {
            fixture.snapshot("a", json!({}));
            fixture.reconcile().await;
        }
        assert_eq!(
            is_suspended(&fixture),
            (false, false),
            "via Snapshot reconcile: {via_snapshot}"
        );
        fixture
            .server
            .edit(NIGHTLY, |job| job["spec"]["suspend"] = json!(true));
        fixture.reconcile().await;
        assert_eq!(is_suspended(&fixture), (true, false));
    }
}

#[tokio::test]
async fn backup_resumes_after_batch_while_other_operator_is_active() {
    let fixture = fixture(true);
    fixture.snapshot("a", json!({}));
    backup(&fixture, |_| {});
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    assert_eq!(is_suspended(&fixture), (true, true));
    fixture.server.edit(NIGHTLY, |_| {});
    fixture.foreign_lease_renewed(Timestamp::now());
    fixture.reconcile().await;
    assert_eq!(is_suspended(&fixture), (true, true), "the batch is still active");
    fixture.finish(&path, Some("D"), None);
    fixture.reconcile().await;
    assert_eq!(is_suspended(&fixture), (false, false));
}

#[tokio::test]
async fn job_left_suspended_by_crash_is_resumed() {
    let fixture = fixture(true);
    backup(&fixture, suspended);
    fixture.reconcile().await;
    assert_eq!(is_suspended(&fixture), (false, false));
    fixture.server.edit(NIGHTLY, |job| {
        suspended(job);
        job["metadata"]["annotations"]
            .as_object_mut()
            .unwrap()
            .remove(SUSPENDED_AT);
    });
    fixture.reconcile().await;
    assert_eq!(
        is_suspended(&fixture),
        (true, false),
        "a Job suspended by someone else is not resumed"
    );
}

#[tokio::test(start_paused = true)]
async fn backup_resumes_if_a_stalled_snapshot_watch_prevents_the_batch() {
    let fixture = fixture(true);
    fixture.snapshot("a", json!({}));
    backup(&fixture, |_| {});
    fixture.server.stall_snapshot_watch();
    fixture.server.edit(&snapshot_path("a"), |a| {
        a["metadata"]["labels"]["edited"] = json!("true")
    });
    fixture.reconcile().await;
    assert_eq!(is_suspended(&fixture), (true, true));
    fixture.server.edit(NIGHTLY, |_| {});
    fixture.reconcile().await;
    assert_eq!(is_suspended(&fixture), (false, false));
    assert!(fixture.job().is_none());
}

#[tokio::test]
async fn suspension_that_reaches_the_cache_late_requeues_the_deletion_queue() {
    let fixture = fixture(true);
    backup(&fixture, |_| {});
    let requeues = || {
        let job: JobView = serde_json::from_value(fixture.server.get(NIGHTLY).unwrap()).unwrap();
        let change = Change::Set(Observed::Job(Box::new(job)));
        let dirty = fixture.ctx.cache.apply(change, Timestamp::now());
        dirty.contains(&Dirty::DeletionQueue(QueueKey::Physical("id".into())))
    };
    assert!(!requeues(), "the Job is not suspended");
    fixture.server.edit_uncached(NIGHTLY, suspended);
    fixture.reconcile().await;
    assert_eq!(is_suspended(&fixture), (true, true));
    assert!(requeues());
    fixture.reconcile().await;
    assert_eq!(is_suspended(&fixture), (false, false));
}

#[tokio::test]
async fn suspended_backup_is_not_resumed_after_snapshot_deletion() {
    let fixture = fixture(true);
    fixture.snapshot("a", json!({}));
    backup(&fixture, |_| {});
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture.server.edit(&snapshot_path("nightly"), |run| {
        let now = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
        run["metadata"]["deletionTimestamp"] = json!(now);
    });
    fixture.reconcile().await;
    assert_eq!(
        is_suspended(&fixture),
        (true, false),
        "the suspension should now be permanent"
    );
    fixture.finish(&path, Some("D"), None);
    fixture.reconcile().await;
    fixture.reconcile().await;
    assert!(
        fixture.server.get(&snapshot_path("nightly")).is_none(),
        "the Snapshot has no data"
    );
    assert_eq!(is_suspended(&fixture), (true, false));
}

#[tokio::test]
async fn garbage_collection_resumes_backup_of_deleted_repository() {
    let fixture = fixture(true);
    backup(&fixture, |job| {
        suspended(job);
        job["metadata"]["annotations"]["kopiur.home-operations.com/backup-repository-id"] = json!("gone");
    });
    fixture.reconcile().await;
    assert_eq!(
        is_suspended(&fixture),
        (true, true),
        "the Job belongs to another queue"
    );
    collect_garbage(&fixture.ctx, Timestamp::now()).await.unwrap();
    assert_eq!(is_suspended(&fixture), (false, false));
}
