//! Tests snapshots that vanish from the repository.

use crate::catalog::reappeared::{listed, scan_after};
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_api::Repository;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::cache::views::RepositoryView;
use holdfast_operator::catalog::record_failure;
use holdfast_operator::controllers::reconcile_snapshot;
use holdfast_operator::repository_state::scan::ScanRequest;
use holdfast_protocol::chunks::ListedSnapshot;
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

fn hours_ago(hours: i64) -> Timestamp {
    Timestamp::now() - SignedDuration::from_hours(hours)
}

impl Fixture {
    /// Creates a Succeeded Snapshot that ended `hours` ago.
    pub fn recorded(&self, name: &str, hours: i64) {
        self.snapshot(name, json!({}));
        self.server.edit(&snapshot_path(name), |s| {
            let at = hours_ago(hours).to_string();
            s["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
            s["metadata"]["creationTimestamp"] = json!(at);
            s["status"]["origin"] = json!("manual");
            s["status"]["timing"] = json!({ "startTime": at, "endTime": at });
            s["status"]["resolved"]["uniqueId"] = json!("id");
            s["status"]["conditions"] = json!([{
                "type": "Ready", "status": "True", "reason": "SnapshotCreated", "message": "",
                "lastTransitionTime": at,
            }]);
        });
    }

    fn is_vanished(&self, name: &str) -> bool {
        let snapshot = self.server.get(&snapshot_path(name)).unwrap();
        let list = snapshot["status"]["conditions"].as_array().unwrap();
        list.iter()
            .any(|c| c["type"] == "Vanished" && c["status"] == "True" && c["reason"] == "SnapshotVanished")
    }

    fn statuses_written(&self, name: &str) -> usize {
        self.server
            .writes(&Method::PATCH, &format!("snapshots/{name}/status"))
            .len()
    }

    /// Applies a complete listing that starts one hour from now.
    async fn scan_names(&self, names: &[&str]) {
        let listing: Vec<ListedSnapshot> = names.iter().map(|name| listed(name)).collect();
        scan_after(self, &listing, SignedDuration::from_hours(1)).await;
    }
}

#[tokio::test]
async fn vanished_snapshot_is_reported_once_and_can_return() {
    let fixture = Fixture::new(10);
    fixture.recorded("there", 3);
    fixture.recorded("gone", 2);
    fixture.scan_names(&["there"]).await;
    assert!(fixture.is_vanished("gone"));
    assert!(!fixture.is_vanished("there"));
    let reported = fixture.events_with_reason("SnapshotVanished");
    assert_eq!(reported.len(), 1);
    assert_eq!(reported[0]["regarding"]["name"], "gone");
    assert!(
        reported[0]["note"].as_str().unwrap().contains("id-gone"),
        "{}",
        reported[0]
    );
    fixture.scan_names(&["there"]).await;
    assert_eq!(fixture.statuses_written("gone"), 1, "one status write");
    assert_eq!(
        fixture.events_with_reason("SnapshotVanished").len(),
        1,
        "one event"
    );

    fixture.scan_names(&["there", "gone"]).await;
    assert!(!fixture.is_vanished("gone"));
    fixture.scan_names(&["there"]).await;
    assert!(fixture.is_vanished("gone"), "the snapshot vanished again");
    assert_eq!(fixture.events_with_reason("SnapshotVanished").len(), 2);
    assert_eq!(fixture.statuses_written("there"), 0);
}

#[tokio::test]
async fn backup_is_recorded_even_if_vanished_condition_is_rejected() {
    let fixture = Fixture::new(10);
    fixture.recorded("gone", 2);
    fixture.run("nightly");
    fixture.runs("nightly").await;
    let message = json!({
        "version": 1, "uniqueId": "id",
        "result": { "backedUp": { "taken": 1, "vanished": ["id-gone"], "first": {
            "uid": "u-nightly", "snapshotId": "id-nightly",
            "startTime": "2026-01-01T00:00:00Z", "endTime": "2026-01-01T00:01:00Z",
            "sizeBytes": 1, "filesNew": 1, "filesModified": 0, "filesUnchanged": 0,
        } } },
    });
    fixture.end(&format!("{JOBS}/nightly"), &message.to_string(), true);
    let phase = || fixture.server.get(&snapshot_path("nightly")).unwrap()["status"]["phase"].clone();
    let finish_restore_job = |code: StatusCode| {
        let of_gone = "snapshots/gone/status";
        fixture
            .server
            .on_write(move |write, _| write.path.ends_with(of_gone).then_some(code));
    };
    finish_restore_job(StatusCode::INTERNAL_SERVER_ERROR);
    let key = ObjectKey::new("backup", "nightly");
    assert!(reconcile_snapshot(&fixture.ctx, &key).await.is_err());
    assert_eq!(phase(), "Running", "a server error is retried");
    finish_restore_job(StatusCode::FORBIDDEN);
    fixture.reconcile_snapshot("nightly").await;
    assert_eq!(phase(), "Succeeded");
    assert!(!fixture.is_vanished("gone"));
}

#[tokio::test]
async fn rejected_vanished_update_does_not_abort_scan() {
    let fixture = Fixture::new(10);
    fixture.recorded("back", 3);
    fixture.recorded("gone", 2);
    fixture.scan_names(&["gone"]).await;
    assert!(fixture.is_vanished("back"));
    fixture.server.on_write(|write, _| {
        let rejected = write.path.ends_with("snapshots/back/status");
        rejected.then_some(StatusCode::FORBIDDEN)
    });
    fixture.scan_names(&["back"]).await;
    assert!(fixture.is_vanished("back") && fixture.is_vanished("gone"));
    let repository = fixture.server.get(&repository_path()).unwrap();
    let error = repository["status"]["catalog"]["lastError"].as_str();
    assert!(error.is_some(), "{repository}");
}

#[tokio::test]
async fn an_emptied_repository_is_reported_and_loses_no_object() {
    let fixture = Fixture::new(2);
    let names: Vec<String> = (0..30).map(|n| format!("s{n:02}")).collect();
    for (name, hours) in names.iter().zip(1..) {
        fixture.recorded(name, hours);
    }
    let object = fixture.server.get(&repository_path()).unwrap();
    let object: Repository = serde_json::from_value(object).unwrap();
    let nas = RepositoryView::namespaced(object);
    record_failure(
        &fixture.ctx,
        &nas,
        &ScanRequest::default(),
        "chunk 0 never arrived",
    )
    .await
    .unwrap();
    assert!(
        !names.iter().any(|name| fixture.is_vanished(name)),
        "a failed listing is ignored"
    );

    fixture.scan_names(&[]).await;
    fixture.policy(3, 1);
    settle(&fixture, async || {
        fixture.retention().await;
        fixture.reconcile().await;
    })
    .await;
    for name in &names {
        let snapshot = fixture.server.get(&snapshot_path(name)).unwrap();
        assert!(fixture.is_vanished(name), "{name}");
        assert!(snapshot["metadata"]["deletionTimestamp"].is_null(), "{name}");
        assert_eq!(
            snapshot["metadata"]["finalizers"].as_array().unwrap().len(),
            1,
            "{name}"
        );
    }
    assert!(fixture.server.under(JOBS).is_empty());
    let written = fixture.server.writes(&Method::PATCH, "/status");
    let of_snapshots = written.iter().filter(|w| w.path.contains("/snapshots/"));
    assert_eq!(of_snapshots.count(), 30, "one write each");
    // One event on the repository replaces thirty on Snapshots.
    let reported = fixture.events_with_reason("SnapshotVanished");
    assert_eq!(reported.len(), 1);
    assert_eq!(reported[0]["regarding"]["kind"], "Repository");
    assert!(
        reported[0]["note"].as_str().unwrap().starts_with("30 backups"),
        "{}",
        reported[0]
    );
}

/// Retention would keep the three newest. Once they vanish, it must keep the remaining three.
#[tokio::test]
async fn snapshots_left_after_bucket_rollback_are_not_pruned() {
    for rolled_back in [false, true] {
        let fixture = Fixture::new(100);
        let names = ["s1", "s2", "s3", "s4", "s5", "s6"];
        for (name, hours) in names.iter().zip(1..) {
            fixture.recorded(name, hours);
        }
        fixture
            .scan_names(if rolled_back { &names[3..] } else { &names[..] })
            .await;
        fixture.policy(3, 1);
        // The first reconcile may only request a scan.
        fixture.retention().await;
        fixture.retention().await;
        let policy = fixture
            .server
            .get(&snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/"));
        assert_eq!(
            fixture.pruned_count(),
            if rolled_back { 0 } else { 3 },
            "{policy:?}"
        );
    }
}
