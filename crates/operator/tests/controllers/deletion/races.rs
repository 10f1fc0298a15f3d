//! Tests snapshot deletion while other clients reject writes, or delete and replace objects. A problem with
//! one Snapshot must not affect others or cause false reports.

use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_api::SnapshotSchedule;
use holdfast_operator::cache::keys::RepositoryKey;
use holdfast_operator::cache::views::JobView;
use holdfast_operator::cache::{Change, Observed};
use holdfast_operator::jobs::driver::output::{self, NoResult, Output};
use holdfast_operator::repository;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

fn owned_by(uid: &str) -> Value {
    json!([{ "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule", "name": "nightly", "uid": uid }])
}

/// The operator crashed before removing the finalizer, and a user deleted the Job. Re-evaluating the rules
/// would report deleted data as retained.
#[tokio::test]
async fn confirmed_deletion_completes_without_its_job() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", owned_by("gone"));
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["status"]["deletion"] = json!({ "job": "snapdel-nas-1", "outcome": "Deleted" });
    });
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert!(fixture.server.writes(&Method::POST, "/events").is_empty());
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
}

#[tokio::test]
async fn rejected_finalizer_removal_does_not_block_others() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", owned_by("gone"));
    fixture.snapshot("b", json!({}));
    fixture
        .server
        .on_write(|write, _| (write.path == snapshot_path("a")).then_some(StatusCode::FORBIDDEN));
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_some());
    assert!(fixture.job().is_some(), "b is submitted");
}

#[tokio::test]
async fn rejected_status_does_not_block_submitting_or_holding_others() {
    for (threshold, held) in [(10, false), (2, true)] {
        let fixture = Fixture::new(threshold);
        fixture.snapshot("a", json!({}));
        fixture.snapshot("b", json!({}));
        fixture.server.on_write(|write, _| {
            write
                .path
                .contains("snapshots/a/status")
                .then_some(StatusCode::UNPROCESSABLE_ENTITY)
        });
        fixture.reconcile().await;
        if held {
            let b = fixture.server.get(&snapshot_path("b")).unwrap();
            assert_eq!(fixture.condition(&b, "DeletionHeld").0, "True");
            assert!(fixture.job().is_none());
        } else {
            let (_, job) = fixture.job().unwrap();
            assert_eq!(
                job["metadata"]["annotations"]["kopiur.home-operations.com/delete-members"],
                "u-b"
            );
        }
    }
}

#[tokio::test]
async fn stuck_pod_is_named_in_condition() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, job) = fixture.job().unwrap();
    fixture.server.remove(&path);
    let pod = "/api/v1/namespaces/backup/pods/left";
    let long_ago = Timestamp::now() - SignedDuration::from_mins(3);
    fixture.server.put(
        pod,
        json!({
            "metadata": {
                "name": "left",
                "labels": job["metadata"]["labels"],
                "deletionTimestamp": long_ago.to_string(),
            },
            "status": { "phase": "Running" },
        }),
    );
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    let repository = fixture.server.get(&repository_path()).unwrap();
    let (status, reason, message) = fixture.condition(&repository, "DeletionJobsFailing");
    assert_eq!((status.as_str(), reason.as_str()), ("True", "RepositoryBusy"));
    assert!(message.contains("backup/left"), "{message}");
}

#[tokio::test]
async fn schedule_missing_only_from_cache_is_not_treated_as_deleted() {
    let fixture = Fixture::new(10);
    let path = fixture.schedule("nightly", "sched");
    let schedule: SnapshotSchedule = serde_json::from_value(fixture.server.get(&path).unwrap()).unwrap();
    let gone = Change::Gone(Observed::Schedule(Box::new(schedule)));
    fixture.ctx.cache.apply(gone, Timestamp::now());
    fixture.snapshot("a", owned_by("sched"));
    fixture.reconcile().await;
    assert!(fixture.server.writes(&Method::POST, "/events").is_empty());
    assert!(
        fixture.job().is_some(),
        "the owner exists, so this is a manual deletion"
    );
}

#[tokio::test]
async fn batch_assignment_records_repository() {
    let fixture = Fixture::new(10);
    let policy = fixture.unpinned("a");
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(a["status"]["resolved"]["repository"]["name"], "nas");
    assert!(
        a["status"]["resolved"]["uniqueId"].is_null(),
        "the snapshot was never seen in this repository"
    );
    // Deleting the policy does not affect the running Job.
    fixture.server.remove(&policy);
    fixture
        .server
        .edit(&path, |job| job["status"] = json!({ "active": 1 }));
    fixture.reconcile_unresolved().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_some());
    fixture.finish(&path, Some("D"), None);
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert!(fixture.server.writes(&Method::POST, "/events").is_empty());
}

#[tokio::test]
async fn pod_of_previous_job_with_same_name_is_ignored() {
    let fixture = Fixture::new(10);
    let pod = |name: &str, uid: &str, message: &str| {
        fixture.server.put(
            &format!("/api/v1/namespaces/backup/pods/{name}"),
            json!({
                "metadata": { "name": name, "labels": {
                    "batch.kubernetes.io/job-name": "nas-bootstrap",
                    "kopiur.home-operations.com/op": "mover", "batch.kubernetes.io/controller-uid": uid,
                }},
                "status": { "containerStatuses": [{
                    "name": "mover", "image": "", "imageID": "", "ready": false, "restartCount": 0,
                    "state": { "terminated": { "exitCode": 0, "message": message } },
                }]},
            }),
        );
    };
    pod(
        "before",
        "old",
        r#"{"version":1,"uniqueId":"another","result":"none"}"#,
    );
    pod("now", "new", "killed");
    let job: JobView = serde_json::from_value(json!({
        "metadata": { "name": "nas-bootstrap", "namespace": "backup", "uid": "new" },
    }))
    .unwrap();
    let read = output::read(&fixture.ctx.client, &job).await.unwrap();
    assert!(matches!(read, Output::Missing(NoResult::NoPod)), "{read:?}");
}

#[tokio::test]
async fn rejected_job_is_reported_on_repository_with_server_message() {
    for rejected in [JOBS, "/configmaps"] {
        let fixture = Fixture::new(10);
        fixture.snapshot("a", json!({}));
        fixture.server.on_write(move |write, _| {
            (write.method == Method::POST && write.path.contains(rejected)).then_some(StatusCode::FORBIDDEN)
        });
        fixture.reconcile().await;
        let repository = fixture.server.get(&repository_path()).unwrap();
        let (_, reason, message) = fixture.condition(&repository, "DeletionJobsFailing");
        assert_eq!(reason, "ApiRequestRejected");
        assert!(message.contains("injected error"), "{message}");
        fixture.reconcile().await;
        let a = fixture.server.get(&snapshot_path("a")).unwrap();
        fixture.assert_cause(&a, "DeletionBlocked", "BackOff", "DeletionJobsFailing");
    }
}

/// The Repository is deleted after the Job is created but before the watch delivers the Job.
#[tokio::test]
async fn uncached_assigned_job_blocks_release_after_repository_is_deleted() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture.forget_job(&path);
    fixture.server.remove(&repository_path());
    fixture.reconcile_unresolved().await;
    assert!(
        fixture.server.get(&snapshot_path("a")).is_some(),
        "the Job may still delete the data, so it must not be reported as retained"
    );
    assert!(fixture.server.writes(&Method::POST, "/events").is_empty());
}

#[tokio::test]
async fn repository_gauges_are_removed_with_repository() {
    let fixture = Fixture::new(2);
    for name in ["a", "b"] {
        fixture.snapshot(name, json!({}));
    }
    fixture.reconcile().await;
    assert!(fixture.ctx.metrics.runtime.text().contains("repo_name=\"nas\""));
    fixture.server.remove(&repository_path());
    let key = RepositoryKey::Repository {
        namespace: "backup".to_owned(),
        name: "nas".to_owned(),
    };
    repository::reconcile(&fixture.ctx, &key).await.unwrap();
    assert!(!fixture.ctx.metrics.runtime.text().contains("repo_name=\"nas\""));
}

impl Fixture {
    /// Creates a Snapshot with no recorded repository, and a policy that points to `nas`.
    fn unpinned(&self, name: &str) -> String {
        let policy =
            "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/snapshotpolicies/p".to_owned();
        self.server.put(
            &policy,
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
                "metadata": { "name": "p", "namespace": "backup" },
                "spec": { "repository": { "name": "nas" }, "copyMethod": "Direct", "sources": [{ "pvc": { "name": "data" } }] },
            }),
        );
        self.snapshot(name, json!({}));
        self.server
            .edit(&snapshot_path(name), |s| s["status"]["resolved"] = Value::Null);
        policy
    }
}

/// The policy may have pointed to another repository at backup time, so absence here does not prove deletion.
#[tokio::test]
async fn absent_snapshot_without_recorded_repository_is_not_reported_as_deleted() {
    let fixture = Fixture::new(10);
    fixture.unpinned("a");
    fixture.reconcile().await;
    let (path, job) = fixture.job().unwrap();
    let document = crate::fixture::job_spec(&job);
    assert!(document["operation"]["deleteBatch"]["members"][0]["seenHere"].is_null());
    fixture.finish(&path, Some("N"), None);
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "the Job should be deleted");
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(a["status"]["deletion"]["outcome"], "NotInRepository");
    assert!(a["status"]["deletion"]["attempts"].as_u64().unwrap_or(0) == 0);
    let journal = &fixture.journals()[0].1;
    assert_eq!(
        crate::fixture::record(journal)["confirmed"],
        json!([]),
        "{journal}"
    );
    // The Snapshot is orphaned with a warning, and the Job is not retried.
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert_eq!(fixture.server.writes(&Method::POST, JOBS).len(), 1);
    let events = fixture.server.writes(&Method::POST, "/events");
    let reported = &events[0].body;
    assert_eq!(
        (&reported["type"], &reported["reason"]),
        (&json!("Warning"), &json!("SnapshotOrphaned"))
    );
    let note = reported["note"].as_str().unwrap();
    assert!(note.contains("may be in another one"), "{note}");
}

#[tokio::test]
async fn recorded_unique_id_sets_seen_here() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["status"]["resolved"]["uniqueId"] = json!("id");
    });
    fixture.reconcile().await;
    let document = crate::fixture::job_spec(&fixture.job().unwrap().1);
    assert_eq!(
        document["operation"]["deleteBatch"]["members"][0]["seenHere"],
        true
    );
}

/// Simulates a stalled policy watch.
#[tokio::test]
async fn unrecorded_repository_is_resolved_from_live_policy() {
    let fixture = Fixture::new(10);
    let policy = fixture.unpinned("a");
    fixture
        .server
        .edit_uncached(&policy, |p| p["spec"]["repository"]["name"] = json!("other"));
    fixture.reconcile().await;
    assert_eq!(fixture.server.writes(&Method::POST, JOBS).len(), 0);
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert!(
        a["status"]["resolved"].is_null(),
        "the stale repository must not be recorded"
    );
    // No batch is submitted if the policy has been deleted either.
    fixture.server.remove_uncached(&policy);
    fixture.reconcile().await;
    assert_eq!(fixture.server.writes(&Method::POST, JOBS).len(), 0);
}

impl Fixture {
    /// Adds a Snapshot deleted `minutes` ago, without updating the cache.
    fn deleted_uncached(&self, name: &str, minutes: i64, change: impl FnOnce(&mut Value)) {
        let mut snapshot = self.server.get(&snapshot_path("s0")).unwrap();
        let deleted = Timestamp::now() - SignedDuration::from_mins(minutes);
        snapshot["metadata"]["name"] = json!(name);
        snapshot["metadata"]["uid"] = json!(format!("u-{name}"));
        snapshot["metadata"]["deletionTimestamp"] = json!(deleted.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
        snapshot["status"]["snapshot"]["kopiaSnapshotID"] = json!(format!("id-{name}"));
        change(&mut snapshot);
        self.server.stall_snapshot_watch();
        self.server.put(&snapshot_path(name), snapshot);
    }
}

/// The cache holds 9 of 700 deletions, which is just below the threshold of 10.
#[tokio::test(start_paused = true)]
async fn stalled_watch_during_mass_deletion_submits_nothing() {
    let fixture = Fixture::new(10);
    for n in 0..9 {
        fixture.snapshot(&format!("s{n}"), json!({}));
    }
    for n in 9..700 {
        fixture.deleted_uncached(&format!("s{n}"), 3, |_| {});
    }
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    let assigned = |n: usize| {
        let s = fixture.server.get(&snapshot_path(&format!("s{n}"))).unwrap();
        !s["status"]["deletion"]["job"].is_null()
    };
    assert!(!(0..9).any(assigned), "no Snapshot should be assigned to a Job");
    let repository = fixture.server.get(&repository_path()).unwrap();
    let (status, reason, message) = fixture.condition(&repository, "DeletionJobsFailing");
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("True", "ClusterStateUnknown")
    );
    assert!(message.contains("backup/s"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn uncached_deletion_in_other_repository_does_not_block() {
    let fixture = Fixture::new(10);
    fixture.snapshot("s0", json!({}));
    fixture.deleted_uncached("else", 1, |s| {
        s["status"]["resolved"]["uniqueId"] = json!("another")
    });
    fixture.deleted_uncached("released", 1, |s| {
        s["metadata"]["finalizers"] = json!(["their/own"])
    });
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
}

#[tokio::test(start_paused = true)]
async fn late_watch_event_counts_toward_threshold() {
    let fixture = Fixture::new(2);
    fixture.snapshot("s0", json!({}));
    fixture.deleted_uncached("s1", 1, |_| {});
    let (result, ()) = tokio::join!(fixture.try_reconcile(), async {
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
        fixture.server.resume_snapshot_watch();
    });
    result.unwrap();
    assert!(fixture.job().is_none());
    fixture.reconcile().await;
    let s0 = fixture.server.get(&snapshot_path("s0")).unwrap();
    assert_eq!(fixture.condition(&s0, "DeletionHeld").0, "True");
}

#[tokio::test(start_paused = true)]
async fn repeated_assignment_does_not_prove_that_the_cache_is_current() {
    let fixture = Fixture::new(2);
    fixture.snapshot("s0", json!({}));
    fixture.reconcile().await;
    fixture.server.remove(&fixture.job().unwrap().0);
    fixture.deleted_uncached("s1", 1, |_| {});
    fixture.reconcile().await;
    assert!(fixture.job().is_none());

    // The assignment now conflicts, and the stall is still reported once it has lasted.
    fixture.deleted_uncached("s1", 3, |_| {});
    fixture.reconcile().await;
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(
        fixture.condition(&repository, "DeletionJobsFailing").1,
        "ClusterStateUnknown"
    );
}
