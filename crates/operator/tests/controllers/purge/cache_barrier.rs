//! Tests that a delete Job is based on current Snapshots although the operator does not list them.

use crate::fixture::{Fixture, repository_path, snapshot_path};
use holdfast_runtime::queue::Next;
use serde_json::{Value, json};
use std::time::Duration;

/// Deletes Snapshot `a` while the watch is late to deliver an edited copy. Returns the delete Job.
async fn delete_with_late_copy(edit: impl FnOnce(&mut Value)) -> Option<String> {
    let fixture = Fixture::new(2);
    fixture.snapshot("a", json!({}));
    fixture.server.edit(&snapshot_path("a"), |a| {
        a["status"]["timing"] = json!({ "startTime": "2026-01-01T00:00:00Z" })
    });
    let mut copy = fixture.server.get(&snapshot_path("a")).unwrap();
    copy["metadata"]["name"] = json!("copy");
    copy["metadata"]["uid"] = json!("u-copy");
    edit(&mut copy);
    fixture.server.stall_snapshot_watch();
    fixture.server.put(&snapshot_path("copy"), copy);
    tokio::join!(fixture.reconcile(), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        fixture.server.resume_snapshot_watch();
    });
    assert_eq!(
        fixture
            .server
            .reads("/apis/kopiur.home-operations.com/v1alpha1/snapshots"),
        0
    );
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(a["status"]["deletion"]["job"].is_null(), fixture.job().is_none());
    fixture.job().map(|(_, job)| job.to_string())
}

#[tokio::test(start_paused = true)]
async fn late_deletion_that_reaches_the_threshold_stops_the_job() {
    let job = delete_with_late_copy(|copy| copy["status"]["snapshot"]["kopiaSnapshotID"] = json!("id-copy"));
    assert_eq!(job.await, None);
}

#[tokio::test(start_paused = true)]
async fn late_snapshot_with_the_same_id_stops_the_job() {
    let job = delete_with_late_copy(|copy| copy["metadata"]["deletionTimestamp"] = Value::Null);
    assert_eq!(job.await, None);
}

#[tokio::test(start_paused = true)]
async fn job_is_told_to_keep_a_late_snapshot_with_the_same_start() {
    let job = delete_with_late_copy(|copy| {
        copy["metadata"]["deletionTimestamp"] = Value::Null;
        copy["status"]["snapshot"]["kopiaSnapshotID"] = json!("id-copy");
    });
    assert!(job.await.unwrap().contains("id-copy"));
}

#[tokio::test(start_paused = true)]
async fn late_deletion_of_the_only_kept_snapshot_stops_the_prune() {
    let fixture = Fixture::new(10);
    fixture.kept("k");
    fixture.pruned("a", "id-k");
    fixture.server.stall_snapshot_watch();
    fixture.snapshot("k", json!({}));
    tokio::join!(fixture.reconcile(), async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        fixture.server.resume_snapshot_watch();
    });
    assert_eq!(fixture.job(), None);
}

#[tokio::test(start_paused = true)]
async fn conflict_during_a_stalled_watch_delays_the_next_attempt() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.server.stall_snapshot_watch();
    fixture.server.edit(&snapshot_path("a"), |a| {
        a["metadata"]["labels"]["edited"] = json!("true")
    });
    assert_eq!(fixture.reconcile().await, Next::After(Duration::from_secs(5)));
    assert_eq!(fixture.job(), None);
}

#[tokio::test(start_paused = true)]
async fn unseen_deletion_keeps_the_hold_and_delays_the_next_list() {
    let fixture = Fixture::new(2);
    fixture.snapshot("a", json!({}));
    fixture.snapshot("b", json!({}));
    fixture.reconcile().await;
    fixture.server.remove(&snapshot_path("a"));
    fixture.server.remove(&snapshot_path("b"));
    fixture.server.stall_snapshot_watch();
    fixture.snapshot("c", json!({}));
    assert_eq!(fixture.reconcile().await, Next::After(Duration::from_secs(5)));
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert!(repository["status"]["deletionProtection"]["latestHeldDeletionAt"].is_string());
}
