//! Tests edge cases of snapshot deletion: operator crashes, cancelled delete Jobs and blocked deletions.

use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use axum::http::{Method, StatusCode};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Fails the nth write, for every n.
#[tokio::test]
async fn deletion_completes_after_crash_at_any_write() {
    let mut kills = 0;
    for n in 0.. {
        let fixture = Fixture::new(10);
        for name in ["a", "b", "c"] {
            fixture.snapshot(name, json!({}));
        }
        let written = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&written);
        fixture.server.on_write(move |_, _| {
            let dead = count.fetch_add(1, Ordering::SeqCst) == n;
            dead.then_some(StatusCode::INTERNAL_SERVER_ERROR)
        });
        let mut created = 0;
        for round in 0..12 {
            let _ = fixture.try_reconcile().await;
            created = fixture
                .server
                .writes(&Method::POST, JOBS)
                .iter()
                .filter(|w| w.path == JOBS)
                .count();
            if let Some((path, job)) = fixture.job()
                && job["status"]["conditions"].is_null()
            {
                let members = job["metadata"]["annotations"]["kopiur.home-operations.com/delete-members"]
                    .as_str()
                    .unwrap()
                    .split(',')
                    .count();
                fixture.finish(&path, Some(&"D".repeat(members)), None);
            }
            let left = ["a", "b", "c"]
                .iter()
                .filter(|n| fixture.server.get(&snapshot_path(n)).is_some())
                .count();
            if left == 0 && fixture.job().is_none() {
                break;
            }
            assert!(round < 11, "write {n}: {left} left");
        }
        assert!(created <= 2, "write {n}: {created} Jobs");
        if written.load(Ordering::SeqCst) <= n {
            break; // The scenario has no nth write.
        }
        kills += 1;
    }
    assert!(kills >= 12, "only {kills} writes were tried");
}

#[tokio::test]
async fn failure_is_counted_once_after_crash_at_any_write() {
    for n in 0.. {
        let fixture = Fixture::new(10);
        for name in ["a", "b", "c"] {
            fixture.snapshot(name, json!({}));
        }
        fixture.reconcile().await;
        let (path, _) = fixture.job().unwrap();
        fixture.finish(&path, Some("DFA"), Some("OperationFailed"));
        let written = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&written);
        fixture.server.on_write(move |_, _| {
            let dead = count.fetch_add(1, Ordering::SeqCst) == n;
            dead.then_some(StatusCode::INTERNAL_SERVER_ERROR)
        });
        settle(&fixture, async || {
            if fixture.try_reconcile().await.is_err() {
                fixture.reconcile().await;
            }
        })
        .await;
        assert!(fixture.server.get(&snapshot_path("a")).is_none(), "write {n}");
        assert!(fixture.server.get(&snapshot_path("c")).is_none(), "write {n}");
        let b = fixture.server.get(&snapshot_path("b")).unwrap();
        assert_eq!(b["status"]["deletion"]["attempts"], 1, "write {n}");
        assert!(fixture.job().is_none(), "write {n}");
        if written.load(Ordering::SeqCst) <= n {
            assert!(n >= 5, "only {n} writes were tried");
            break;
        }
    }
}

#[tokio::test]
async fn unstarted_job_is_deleted_in_foreground() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    let old = Timestamp::now() - SignedDuration::from_mins(6);
    fixture.server.edit(&path, |_| {});
    fixture.server.set_created(&path, old);
    fixture.reconcile().await;
    let deletions = fixture.server.writes(&Method::DELETE, JOBS);
    assert_eq!(deletions.len(), 1);
    assert_eq!(deletions[0].body["propagationPolicy"], "Foreground");
    let repository = fixture.server.get(&repository_path()).unwrap();
    fixture.assert_cause(
        &repository,
        "DeletionJobsFailing",
        "PodNotStarted",
        "did not start in time",
    );
    // The fake deletes the Job immediately. The assignment is cleared and the repository backs off.
    fixture.reconcile().await;
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert!(a["status"]["deletion"]["job"].is_null());
    fixture.assert_cause(&a, "DeletionBlocked", "BackOff", "DeletionJobsFailing");
}

#[tokio::test]
async fn skip_annotation_cancels_unstarted_job() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.snapshot("b", json!({}));
    fixture.reconcile().await;
    fixture.server.edit(&snapshot_path("b"), |s| {
        s["metadata"]["annotations"]["kopiur.home-operations.com/skip-snapshot-cleanup"] = json!("");
    });
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    assert!(
        fixture.server.get(&snapshot_path("b")).is_some(),
        "not before the Job is gone"
    );
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("b")).is_none(), "orphaned");
    fixture.reconcile().await;
    let (_, job) = fixture.job().unwrap();
    assert_eq!(
        job["metadata"]["annotations"]["kopiur.home-operations.com/delete-members"],
        "u-a"
    );
}

#[tokio::test]
async fn skip_annotation_has_no_effect_in_flight() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture
        .server
        .edit(&path, |job| job["status"] = json!({ "active": 1 }));
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["annotations"]["kopiur.home-operations.com/skip-snapshot-cleanup"] = json!("");
    });
    fixture.reconcile().await;
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert!(fixture.job().is_some());
    let (status, reason, message) = fixture.condition(&a, "DeletionBlocked");
    assert_eq!((status.as_str(), reason.as_str()), ("False", "Running"));
    assert!(message.contains("too late"), "{message}");
}

#[tokio::test]
async fn unconnected_queue_ignores_connected_repository() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, job) = fixture.job().unwrap();
    fixture
        .server
        .edit(&path, |job| job["status"] = json!({ "active": 1 }));
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["annotations"]["kopiur.home-operations.com/skip-snapshot-cleanup"] = json!("");
    });
    // At startup this queue key is enqueued before the repository is known to be connected.
    fixture.reconcile_unconnected().await;
    let a = fixture
        .server
        .get(&snapshot_path("a"))
        .expect("in flight: its result decides");
    assert_eq!(a["status"]["deletion"]["job"], job["metadata"]["name"]);
}

#[tokio::test]
async fn running_job_is_recorded_after_repository_object_is_deleted() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture
        .server
        .edit(&path, |job| job["status"] = json!({ "active": 1 }));
    fixture.server.remove(&repository_path());
    fixture.reconcile_unresolved().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_some(), "in flight");
    fixture.finish(&path, Some("D"), None);
    fixture.reconcile_unresolved().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert!(fixture.job().is_none());
}

#[tokio::test]
async fn job_limit_counts_other_repositories() {
    let mut fixture = Fixture::new(10);
    fixture.ctx.settings.max_concurrent_delete_jobs = 1;
    fixture.snapshot("a", json!({}));
    let other = "/apis/batch/v1/namespaces/elsewhere/jobs/other";
    let labels = json!({ "kopiur.home-operations.com/op": "snapshot-delete-batch" });
    // The watch does not have it yet.
    fixture.server.put(
        other,
        json!({ "metadata": { "name": "other", "namespace": "elsewhere", "labels": labels } }),
    );
    fixture.forget_job(other);
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    fixture.server.remove(other);
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
}

#[tokio::test]
async fn leftover_pod_of_deleted_job_blocks_submission() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, job) = fixture.job().unwrap();
    fixture.server.put(
        "/api/v1/namespaces/backup/pods/left",
        json!({
            "metadata": { "name": "left", "labels": job["metadata"]["labels"] },
            "status": { "phase": "Running" },
        }),
    );
    fixture.server.remove(&path);
    fixture.reconcile().await;
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    fixture.server.edit("/api/v1/namespaces/backup/pods/left", |p| {
        p["status"]["phase"] = json!("Failed");
    });
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
}

#[tokio::test]
async fn missing_secret_is_reported_on_repository_without_job() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.server.remove("/api/v1/namespaces/backup/secrets/key");
    fixture.reconcile().await;
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(
        fixture.condition(&repository, "DeletionJobsFailing").1,
        "MissingCredentialsSecret"
    );
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
    assert!(
        fixture.server.get(&snapshot_path("a")).unwrap()["status"]["deletion"].is_null(),
        "no Snapshot is assigned"
    );
}

#[tokio::test]
async fn suspended_repository_is_reported_on_snapshots() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture
        .server
        .edit(&repository_path(), |r| r["spec"]["suspend"] = json!(true));
    fixture.reconcile().await;
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(fixture.condition(&a, "DeletionBlocked").1, "Suspended");
    assert_eq!(a["status"]["phase"], "Deleting");
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
}

#[tokio::test]
async fn preflight_detects_uncached_suspension() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    // Only the uncached preflight read sees this edit.
    fixture.server.edit_uncached(&repository_path(), |r| {
        r["spec"]["suspend"] = json!(true);
    });
    fixture.server.on_write(|write, _| {
        assert!(!write.path.starts_with(JOBS), "no Job");
        None
    });
    let _ = fixture.try_reconcile().await;
}

#[tokio::test]
async fn a_snapshot_of_another_physical_repository_waits() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["status"]["resolved"]["uniqueId"] = json!("the one before");
    });
    fixture.reconcile().await;
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(
        &a,
        "DeletionBlocked",
        "InvalidStatus",
        "status.resolved.repository",
    );
    assert!(fixture.job().is_none());
}

#[tokio::test]
async fn repository_missing_only_from_cache_orphans_nothing() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.forget_repository();
    fixture.reconcile_unresolved().await;
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(
        &a,
        "DeletionBlocked",
        "ClusterStateUnknown",
        "Repository or ClusterRepository",
    );
    fixture.server.remove_uncached(&repository_path());
    fixture.reconcile_unresolved().await;
    assert!(
        fixture.server.get(&snapshot_path("a")).is_none(),
        "proven gone: orphaned"
    );
}

#[tokio::test]
async fn invalid_acknowledgement_is_reported_once() {
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |r| {
        r["metadata"]["annotations"]["kopiur.home-operations.com/allow-mass-deletion"] = json!("yes");
    });
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    fixture.reconcile().await;
    let events = fixture.server.writes(&Method::POST, "/events");
    let events: Vec<_> = events
        .iter()
        .filter(|w| w.body["reason"] == "InvalidMassDeletionAck")
        .collect();
    assert_eq!(events.len(), 1);
}

#[tokio::test]
async fn deletion_stops_running_backup_and_removes_empty_snapshot() {
    let fixture = Fixture::new(10);
    fixture.snapshot("lost", json!({}));
    fixture.server.edit(&snapshot_path("lost"), |s| {
        s["status"] = json!({ "resolved": s["status"]["resolved"] });
    });
    fixture.snapshot("running", json!({}));
    fixture.server.edit(&snapshot_path("running"), |s| {
        s["status"]["snapshot"] = serde_json::Value::Null;
        s["status"]["phase"] = json!("Running");
    });
    let job = format!("{JOBS}/running");
    fixture.server.put(
        &job,
        json!({
            "metadata": {
                "name": "running", "namespace": "backup",
                "ownerReferences": [{
                    "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Snapshot",
                    "name": "running", "uid": "u-running", "controller": true,
                }],
                "labels": {
                    "kopiur.home-operations.com/op": "snapshot-backup",
                    "kopiur.home-operations.com/owner-uid": "u-running",
                },
                "annotations": { "kopiur.home-operations.com/job-owner": "running" },
            },
            "spec": {},
            "status": { "active": 1 },
        }),
    );
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("lost")).is_none());
    assert_eq!(fixture.server.get(&job).unwrap()["spec"]["suspend"], true);
    assert!(fixture.server.get(&snapshot_path("running")).is_some());
    // The Job controller has not confirmed the suspension, so a pod may still start.
    fixture.server.edit(&job, |j| j["status"] = json!({}));
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("running")).is_some());
    fixture.server.edit(&job, |j| {
        j["status"] = json!({ "conditions": [{ "type": "Suspended", "status": "True" }] });
    });
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("running")).is_none());
}
