//! Tests for scans that detect deleted snapshots that reappear, and for cleanup after a crash.

use crate::fixture::{Fixture, JOBS, record, repository_path, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_api::Repository;
use holdfast_operator::cache::views::RepositoryView;
use holdfast_operator::catalog::apply_listing;
use holdfast_operator::purge::gc::collect_garbage;
use holdfast_operator::repository_state::scan::ScanRequest;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::work::SourceId;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const MAPS: &str = "/api/v1/namespaces/holdfast-system/configmaps";
const SNAPSHOTS: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/snapshots";
const POLICY: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/snapshotpolicies/p";

pub fn listed(name: &str) -> ListedSnapshot {
    ListedSnapshot {
        snapshot_id: format!("id-{name}").into(),
        source: SourceId {
            username: "p".into(),
            hostname: "backup".into(),
            path: "/pvc/data".into(),
        },
        start_time: Timestamp::UNIX_EPOCH,
        end_time: None,
        size_bytes: Some(1),
        stored_bytes: None,
        cluster: Some("cluster".into()),
        snapshot_uid: Some(format!("u-{name}")),
        pinned: false,
        pin_is_ours: false,
        partial: false,
        metadata: Default::default(),
    }
}

fn repository(fixture: &Fixture) -> Value {
    fixture.server.get(&repository_path()).unwrap()
}

/// The messages of the warnings about reappeared snapshots.
fn warnings(fixture: &Fixture) -> Vec<String> {
    let events = fixture.events_with_reason("DeletedSnapshotsReappeared");
    assert!(events.iter().all(|event| event["type"] == "Warning"));
    events.iter().map(|event| event["note"].to_string()).collect()
}

/// The origin and deletion policy of every Snapshot.
fn snapshots(fixture: &Fixture) -> Vec<String> {
    let describe = |(_, s): &(String, Value)| {
        format!("{} {}", s["status"]["origin"], s["spec"]["deletionPolicy"]).replace('"', "")
    };
    fixture.server.under(SNAPSHOTS).iter().map(describe).collect()
}

/// Creates a policy that is newer than the listed snapshots and has their source, so that it would adopt them.
fn adopting_policy(fixture: &Fixture, uid: &str) {
    fixture.server.remove(POLICY);
    fixture.server.put(
        POLICY,
        json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
            "metadata": { "name": "p", "namespace": "backup", "uid": uid, "generation": 1 },
            "spec": { "repository": { "name": "nas" }, "copyMethod": "Direct", "sources": [{ "pvc": { "name": "data" } }] },
        }),
    );
}

/// Applies a complete listing that started after all confirmed deletions.
async fn scan_later(fixture: &Fixture, names: &[String]) {
    let listing: Vec<ListedSnapshot> = names.iter().map(|name| listed(name)).collect();
    // The listing counts only if it starts well after the batch.
    scan_after(fixture, &listing, SignedDuration::from_hours(1)).await;
}

/// Applies `listing` as if the scan started `from_now` in the future.
pub async fn scan_after(fixture: &Fixture, listing: &[ListedSnapshot], from_now: SignedDuration) {
    let object: Repository = serde_json::from_value(repository(fixture)).unwrap();
    let view = RepositoryView::namespaced(object);
    let began = Timestamp::now() + from_now;
    apply_listing(&fixture.ctx, &view, began, &ScanRequest::default(), listing)
        .await
        .unwrap();
}

fn named(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("s{n:02}")).collect()
}

/// Returns a fixture in which `count` Snapshots were deleted in one batch.
async fn deleted(threshold: u32, count: usize) -> (Fixture, Vec<String>) {
    let fixture = Fixture::new(0);
    let names = named(count);
    for name in &names {
        fixture.snapshot(name, json!({}));
    }
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture.finish(&path, Some(&"D".repeat(count)), None);
    fixture.reconcile().await;
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["deletionProtection"]["threshold"] = json!(threshold);
    });
    (fixture, names)
}

#[tokio::test]
async fn batch_journals_deletions_and_requests_a_scan() {
    let (fixture, _) = deleted(10, 2).await;
    let maps = fixture.server.under(MAPS);
    assert_eq!(maps.len(), 1);
    assert_eq!(record(&maps[0].1)["confirmed"], json!(["u-s00", "u-s01"]));
    assert!(!record(&maps[0].1)["confirmedAt"].is_null());
    let at: Timestamp = repository(&fixture)["status"]["catalog"]["scanDue"]["at"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    let ahead = at.duration_since(Timestamp::now());
    assert!(
        ahead > SignedDuration::from_mins(9) && ahead <= SignedDuration::from_mins(10),
        "{ahead}"
    );
    // The journal is written before finalizers are removed.
    let order: Vec<String> = fixture
        .server
        .writes(&Method::PATCH, "")
        .into_iter()
        .map(|w| w.path)
        .collect();
    let journal = order.iter().position(|p| p.contains("/configmaps/")).unwrap();
    let status = order
        .iter()
        .rposition(|p| p.ends_with("repositories/nas/status"))
        .unwrap();
    let finalizer = order
        .iter()
        .rposition(|p| p.contains("/snapshots/") && !p.ends_with("/status"))
        .unwrap();
    assert!(journal < finalizer && journal < status);
    scan_later(&fixture, &[]).await;
    assert!(warnings(&fixture).is_empty());
}

#[tokio::test]
async fn snapshot_in_another_tenants_repository_cannot_hide_a_reappeared_id() {
    let (fixture, names) = deleted(10, 1).await;
    fixture.kept("template");
    crate::runtime::tenant_faults::copy_to_outsider(&fixture, &snapshot_path("template"), "forged", |s| {
        s["status"]["snapshot"]["kopiaSnapshotID"] = json!("id-s00");
        s["status"]["resolved"] = json!({ "repository": { "name": "own" }, "uniqueId": "own" });
    });
    scan_later(&fixture, &names).await;
    assert_eq!(warnings(&fixture).len(), 1);
}

#[tokio::test]
async fn reappeared_snapshots_are_discovered_and_never_deleted() {
    // Below the threshold, at the threshold, and with the breaker disabled.
    for threshold in [10, 2, 0] {
        let (fixture, names) = deleted(threshold, 3).await;
        adopting_policy(&fixture, "current");
        fixture.server.edit(&repository_path(), |r| {
            r["metadata"]["annotations"]["kopiur.home-operations.com/allow-mass-deletion"] =
                json!("2099-01-01T00:00:00Z");
        });
        let listing = [listed(&names[0]), listed(&names[1])];
        for _ in 0..2 {
            // A failover follows the accident immediately.
            scan_after(&fixture, &listing, SignedDuration::from_secs(1)).await;
            fixture.reconcile().await;
            fixture.reconcile().await;
            assert_eq!(snapshots(&fixture), ["discovered Retain"; 2]);
        }
        assert_eq!(fixture.server.writes(&Method::POST, JOBS).len(), 1);
        let warnings = warnings(&fixture);
        assert!(
            warnings.len() == 1 && warnings[0].contains("again: 2."),
            "{warnings:?}"
        );
        assert!(fixture.ctx.metrics.runtime.text().contains(
            "kopiur_deleted_snapshots_reappeared_total{namespace=\"backup\",repo_kind=\"Repository\",repo_name=\"nas\"} 2"
        ));
    }
}

#[tokio::test]
async fn reappeared_snapshot_stays_protected_after_the_deletion_log_expires() {
    let (fixture, names) = deleted(10, 1).await;
    adopting_policy(&fixture, "current");
    scan_later(&fixture, &names).await;
    let tomorrow = Timestamp::now() + SignedDuration::from_hours(25);
    collect_garbage(&fixture.ctx, tomorrow).await.unwrap();
    scan_later(&fixture, &names).await;
    assert_eq!(snapshots(&fixture), ["discovered Retain"]);
    adopting_policy(&fixture, "re-created");
    scan_later(&fixture, &names).await;
    assert_eq!(snapshots(&fixture), ["adopted Retain"]);
}

#[tokio::test]
async fn reappeared_snapshot_is_discovered_but_not_adopted_if_the_journal_is_not_writable() {
    for code in [StatusCode::FORBIDDEN, StatusCode::INTERNAL_SERVER_ERROR] {
        let (fixture, names) = deleted(10, 1).await;
        adopting_policy(&fixture, "current");
        fixture
            .server
            .on_write(move |write, _| write.path.contains("/configmaps").then_some(code));
        scan_later(&fixture, &names).await;
        assert_eq!(snapshots(&fixture), ["discovered Retain"]);
        assert_eq!(
            fixture.condition(&repository(&fixture), "JournalIncomplete").0,
            "True"
        );
    }
}

#[tokio::test]
async fn scan_that_overlaps_a_delete_job_reports_nothing() {
    let (fixture, names) = deleted(10, 1).await;
    scan_after(&fixture, &[listed(&names[0])], SignedDuration::from_mins(-1)).await;
    assert!(snapshots(&fixture).is_empty() && warnings(&fixture).is_empty());
}

#[tokio::test]
async fn snapshot_that_is_restored_with_its_object_is_not_reported() {
    let (fixture, names) = deleted(10, 1).await;
    fixture.snapshot("restored", json!({}));
    fixture.server.edit(&snapshot_path("restored"), |s| {
        s["metadata"]["deletionTimestamp"] = Value::Null;
        s["status"]["snapshot"]["kopiaSnapshotID"] = json!("id-s00");
    });
    scan_later(&fixture, &names).await;
    assert!(snapshots(&fixture).len() == 1 && warnings(&fixture).is_empty());
}

fn corrupt(fixture: &Fixture, kind: &str) -> String {
    let mut maps = fixture.server.under(MAPS).into_iter();
    let (path, _) = maps.find(|(path, _)| path.contains(kind)).unwrap();
    fixture
        .server
        .edit(&path, |map| map["data"]["value"] = json!("[{"));
    path
}

#[tokio::test]
async fn corrupt_record_fails_the_scan_until_its_config_map_is_deleted() {
    for kind in ["holdfast-batch-", "holdfast-journal-"] {
        let (fixture, names) = deleted(10, 1).await;
        scan_later(&fixture, &names).await;
        let path = corrupt(&fixture, kind);
        adopting_policy(&fixture, "current");
        scan_later(&fixture, &names).await;
        assert_eq!(snapshots(&fixture), ["discovered Retain"]);
        let error = || repository(&fixture)["status"]["catalog"]["lastError"].clone();
        assert!(
            error().to_string().contains(path.rsplit('/').next().unwrap()),
            "{}",
            error()
        );
        fixture.server.remove(&path);
        scan_later(&fixture, &names).await;
        assert!(error().is_null(), "{}", error());
        assert!(!snapshots(&fixture).contains(&"adopted Delete".to_owned()));
    }
}

// Cleanup after a crash.

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/holdfast-system/leases";

#[tokio::test]
async fn lock_for_missing_job_is_cleared() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture.server.remove(&path);
    // A suspended repository submits nothing but still clears its lock.
    fixture
        .server
        .edit(&repository_path(), |r| r["spec"]["suspend"] = json!(true));
    fixture.reconcile().await;
    assert!(
        fixture.lease().unwrap()["metadata"]["annotations"]["kopiur.home-operations.com/active-delete-job"]
            .is_null()
    );
}

#[tokio::test]
async fn garbage_collection_removes_leftovers_without_changing_metrics() {
    let (fixture, _) = deleted(10, 1).await;
    let now = Timestamp::now();
    let before = fixture.ctx.metrics.runtime.text();
    // Nothing has expired yet.
    collect_garbage(&fixture.ctx, now).await.unwrap();
    assert_eq!(
        (
            fixture.server.under(LEASES).len(),
            fixture.server.under(MAPS).len()
        ),
        (1, 1)
    );
    // A lock of a deleted repository, left by a crash after its Job was deleted.
    let mut left = fixture.server.under(LEASES)[0].1.clone();
    left["metadata"]["name"] = json!("holdfast-deletion-queue-left");
    left["metadata"]["annotations"] = json!({
        "kopiur.home-operations.com/delete-repository-id": "gone", "kopiur.home-operations.com/active-delete-job": "backup/snapdel-gone",
    });
    fixture
        .server
        .put(&format!("{LEASES}/holdfast-deletion-queue-left"), left.clone());
    // A lock whose Job still exists, and an unrelated Lease.
    let job = format!("{JOBS}/snapdel-there");
    fixture.server.put(
        &job,
        json!({ "metadata": { "name": "snapdel-there", "namespace": "backup" } }),
    );
    left["metadata"]["name"] = json!("holdfast-deletion-queue-busy");
    left["metadata"]["annotations"]["kopiur.home-operations.com/active-delete-job"] =
        json!("backup/snapdel-there");
    fixture
        .server
        .put(&format!("{LEASES}/holdfast-deletion-queue-busy"), left.clone());
    left["metadata"]["name"] = json!("holdfast-leader");
    fixture.server.put(&format!("{LEASES}/holdfast-leader"), left);
    let labels = json!({ "kopiur.home-operations.com/op": "snapshot-delete-batch" });
    let orphan = format!("{JOBS}/snapdel-orphan");
    fixture.server.put(
        &orphan,
        json!({
            "metadata": { "name": "snapdel-orphan", "namespace": "backup", "labels": labels },
            "status": { "conditions": [{ "type": "Failed", "status": "True" }] },
        }),
    );
    collect_garbage(&fixture.ctx, now + SignedDuration::from_hours(2))
        .await
        .unwrap();
    let names: Vec<String> = fixture
        .server
        .under(LEASES)
        .iter()
        .map(|(_, l)| l["metadata"]["name"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(names, ["holdfast-deletion-queue-busy", "holdfast-leader"]);
    assert_eq!(fixture.server.under(MAPS).len(), 1, "journals are kept for a day");
    assert!(fixture.server.get(&orphan).is_some());
    collect_garbage(&fixture.ctx, now + SignedDuration::from_hours(25))
        .await
        .unwrap();
    assert!(fixture.server.under(MAPS).is_empty());
    assert!(fixture.server.get(&orphan).is_none());
    assert!(fixture.server.get(&job).is_some(), "unmanaged Jobs are kept");
    assert_eq!(fixture.ctx.metrics.runtime.text(), before);
}

#[tokio::test]
async fn active_queue_keeps_its_lock() {
    let fixture = Fixture::new(1);
    fixture.snapshot("a", json!({}));
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["deletionProtection"]["threshold"] = json!(0)
    });
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
    collect_garbage(&fixture.ctx, Timestamp::now() + SignedDuration::from_hours(2))
        .await
        .unwrap();
    assert_eq!(fixture.server.under(LEASES).len(), 1);
}

#[tokio::test]
async fn rejected_journal_write_is_reported_and_reconcile_completes() {
    let fixture = Fixture::new(3);
    fixture.snapshot("a", json!({}));
    // The latch is cleared in the last step of a reconcile, so it shows that the reconcile completed.
    fixture.server.edit(&repository_path(), |r| {
        r["status"]["deletionProtection"]["latestHeldDeletionAt"] = json!("2020-01-01T00:00:00Z");
    });
    fixture.server.on_write(|write, _| {
        (write.method == Method::POST && write.path.contains("/configmaps")).then_some(StatusCode::FORBIDDEN)
    });
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    let after = repository(&fixture);
    assert_eq!(
        fixture.condition(&after, "DeletionJobsFailing").1,
        "ApiRequestRejected"
    );
    assert!(after["status"]["deletionProtection"]["latestHeldDeletionAt"].is_null());
    assert_eq!(fixture.condition(&after, "MassDeletionHeld").0, "False");
}
