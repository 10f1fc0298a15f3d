//! Tests which Snapshots the deletion controller considers pending, and how it tracks their delete Jobs.

use crate::fake_api::{Handling, Server};
use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_runtime::clock::Clock;
use holdfast_runtime::queue::Next;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const MEMBERS: &str = "kopiur.home-operations.com/delete-members";

impl Fixture {
    /// Creates `members` pending deletions and one more Snapshot modified by `change`.
    fn with_one_more(members: usize, threshold: u32, change: impl FnOnce(&mut Value)) -> Self {
        let fixture = Self::new(threshold);
        for n in 0..members {
            fixture.snapshot(&format!("m{n}"), json!({}));
        }
        fixture.snapshot("odd", json!({}));
        fixture.server.edit(&snapshot_path("odd"), change);
        fixture
    }

    fn members(&self) -> Vec<String> {
        let Some((_, job)) = self.job() else {
            return Vec::new();
        };
        let list = job["metadata"]["annotations"][MEMBERS].as_str().unwrap();
        list.split(',').map(str::to_owned).collect()
    }

    fn deletion(&self, name: &str) -> Value {
        self.server.get(&snapshot_path(name)).unwrap()["status"]["deletion"].clone()
    }
}

#[tokio::test]
async fn non_terminating_snapshot_is_not_pending() {
    let fixture = Fixture::with_one_more(1, 2, |s| {
        s["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
    });
    fixture.reconcile().await;
    assert_eq!(fixture.members(), ["u-m0"], "below the threshold of two");
}

#[tokio::test]
async fn snapshot_without_finalizer_is_not_pending() {
    let fixture = Fixture::with_one_more(1, 2, |s| s["metadata"]["finalizers"] = json!(["somebody.else/s"]));
    fixture.reconcile().await;
    assert_eq!(fixture.members(), ["u-m0"]);
    assert!(fixture.server.writes(&Method::PATCH, "snapshots/odd").is_empty());
}

#[tokio::test]
async fn snapshot_of_other_repository_is_not_pending() {
    let fixture = Fixture::with_one_more(1, 2, |s| {
        s["status"]["resolved"]["repository"]["name"] = json!("another");
    });
    fixture.reconcile().await;
    assert_eq!(fixture.members(), ["u-m0"]);
}

#[tokio::test]
async fn schedule_owner_must_match_group_and_kind() {
    for (version, kind, kept) in [
        ("kopiur.home-operations.com/v1alpha1", "SnapshotSchedule", true),
        ("kopiur.home-operations.com/v2", "SnapshotSchedule", true),
        ("kopiur.home-operations.com/v1alpha1", "SnapshotPolicy", false),
        ("example.org/v1", "SnapshotSchedule", false),
    ] {
        let fixture = Fixture::new(10);
        fixture.snapshot(
            "a",
            json!([{ "apiVersion": version, "kind": kind, "name": "gone", "uid": "gone" }]),
        );
        fixture.reconcile().await;
        assert_eq!(fixture.job().is_none(), kept, "{version} {kind}");
    }
}

#[tokio::test]
async fn only_namespaces_of_the_batch_are_read_once() {
    let mut fixture = Fixture::new(10);
    let reads: Arc<Mutex<Vec<String>>> = Arc::default();
    let log = Arc::clone(&reads);
    fixture.ctx.client = fixture.server.client_with(Arc::new(move |method, path, _| {
        let name = path
            .strip_prefix("/api/v1/namespaces/")
            .filter(|name| !name.contains('/'));
        if let (&Method::GET, Some(name)) = (method, name) {
            log.lock().unwrap().push(name.to_owned());
        }
        Handling::Normal
    }));
    for name in ["a", "b", "c"] {
        fixture.snapshot(name, json!({}));
    }
    fixture.server.put(
        "/api/v1/namespaces/quiet",
        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "quiet" } }),
    );
    let quiet = snapshot_path("live").replace("/backup/", "/quiet/");
    fixture.server.put(
        &quiet,
        json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Snapshot",
            "metadata": { "name": "live", "namespace": "quiet", "uid": "live" },
            "spec": { "policyRef": { "name": "p" } },
        }),
    );
    fixture.reconcile().await;
    assert_eq!(fixture.members().len(), 3);
    assert_eq!(*reads.lock().unwrap(), ["backup"]);
}

async fn is_synced(lists: StatusCode) -> bool {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let server = Server::watched(Clock::system(), 0);
    let name = "snapshotschedules.kopiur.home-operations.com";
    server.put(
        &format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}"),
        json!({ "metadata": { "name": name } }),
    );
    let client = server.client_with(Arc::new(move |_, path, _| {
        if lists != StatusCode::OK && path.ends_with("v1alpha1/snapshotschedules") {
            Handling::Rejected(lists)
        } else {
            Handling::Normal
        }
    }));
    let (ctx, _watches) = crate::fixture::watching(client);
    let cache = &ctx.cache;
    for _ in 0..20 {
        if cache.is_synced() {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    false
}

#[tokio::test(start_paused = true)]
async fn empty_list_syncs_cache_and_failed_list_does_not() {
    assert!(is_synced(StatusCode::OK).await);
    assert!(!is_synced(StatusCode::INTERNAL_SERVER_ERROR).await);
    assert!(!is_synced(StatusCode::FORBIDDEN).await);
}

#[tokio::test]
async fn existing_job_is_not_overwritten_and_requeues() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.server.on_write(|write, objects| {
        if write.method == Method::POST && write.path.contains("/jobs") {
            // Another client creates the Job first.
            let name = write.body["metadata"]["name"].as_str().unwrap();
            objects.put(&format!("{JOBS}/{name}"), write.body.clone());
        }
        None
    });
    let Next::After(delay) = fixture.reconcile().await else {
        panic!("expected a requeue");
    };
    assert!(delay <= Duration::from_secs(15), "{delay:?}");
    assert!(fixture.server.writes(&Method::PUT, JOBS).is_empty());
    assert!(fixture.server.writes(&Method::PATCH, JOBS).is_empty());
    assert_eq!(fixture.server.under(JOBS).len(), 1);
}

#[tokio::test]
async fn recorded_success_removes_finalizer() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["status"]["deletion"] = json!({
            "job": "snapdel-nas-2", "outcome": "Deleted", "attempts": 1, "lastError": "disk full",
        });
    });
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
}

#[tokio::test]
async fn retried_deletion_is_in_flight() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["status"]["deletion"] =
            json!({ "outcome": "Failed", "attempts": 1, "nextAttemptAt": "2026-01-01T00:00:00Z" });
    });
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture
        .server
        .edit(&path, |job| job["status"] = json!({ "active": 1 }));
    // The skip annotation is too late, regardless of the earlier failure.
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["annotations"]["kopiur.home-operations.com/skip-snapshot-cleanup"] = json!("");
    });
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_some());
    assert_eq!(fixture.server.writes(&Method::POST, JOBS).len(), 1);
}

#[tokio::test]
async fn new_deletion_waits_for_active_job() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture
        .server
        .edit(&path, |job| job["status"] = json!({ "active": 1 }));
    fixture.snapshot("b", json!({}));
    fixture.reconcile().await;
    assert_eq!(fixture.members(), ["u-a"]);
    let b = fixture.server.get(&snapshot_path("b")).unwrap();
    fixture.assert_cause(&b, "DeletionBlocked", "WaitingForDeleteJob", "another delete Job");
    fixture.finish(&path, Some("D"), None);
    fixture.reconcile().await;
    fixture.reconcile().await;
    assert_eq!(fixture.members(), ["u-b"]);
}

/// Job cleanup does not wait for finalizer removal.
#[tokio::test]
async fn job_is_kept_until_all_outcomes_are_recorded() {
    let trouble = StatusCode::INTERNAL_SERVER_ERROR;
    for (rejected, with, kept) in [
        ("snapshots/a", trouble, true),
        // A webhook keeps the finalizer, and the outcome cannot be recorded.
        ("snapshots/a/status", trouble, true),
        // A webhook keeps the finalizer.
        ("snapshots/a", StatusCode::FORBIDDEN, false),
    ] {
        let fixture = Fixture::new(10);
        for name in ["a", "b"] {
            fixture.snapshot(name, json!({}));
        }
        fixture.reconcile().await;
        let (path, _) = fixture.job().unwrap();
        fixture.finish(&path, Some("DD"), None);
        fixture.server.on_write(move |write, _| {
            let webhook = write
                .path
                .ends_with("snapshots/a")
                .then_some(StatusCode::FORBIDDEN);
            write.path.ends_with(rejected).then_some(with).or(webhook)
        });
        let _ = fixture.try_reconcile().await;
        let _ = fixture.try_reconcile().await;
        assert_eq!(fixture.job().is_some(), kept, "{rejected}");
        assert!(fixture.server.get(&snapshot_path("a")).is_some(), "{rejected}");
        fixture.server.on_write(|_, _| None);
        fixture.reconcile().await;
        fixture.reconcile().await;
        assert!(fixture.job().is_none(), "{rejected}");
        assert!(fixture.server.get(&snapshot_path("a")).is_none(), "{rejected}");
        assert_eq!(fixture.server.writes(&Method::POST, JOBS).len(), 1, "{rejected}");
    }
}

#[tokio::test]
async fn failed_job_is_deleted_once_recorded() {
    let fixture = Fixture::new(10);
    for name in ["a", "b"] {
        fixture.snapshot(name, json!({}));
    }
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture.finish(&path, Some("FF"), Some("OperationFailed"));
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    for name in ["a", "b"] {
        assert_eq!(fixture.deletion(name)["attempts"], 1);
        assert_eq!(fixture.deletion(name)["outcome"], "DeleteFailed");
    }
    let metrics = fixture.ctx.metrics.runtime.text();
    assert!(
        metrics.contains(r#"kopiur_snapshot_delete_batch_jobs_total{outcome="failed"} 1"#),
        "{metrics}"
    );
    assert!(metrics.contains(r#"kopiur_snapshot_delete_batch_members_total{outcome="failed"} 2"#));
}

#[tokio::test]
async fn job_without_terminal_condition_is_kept() {
    for status in [
        json!({ "active": 1 }),
        json!({ "succeeded": 1 }),
        json!({ "failed": 1 }),
        json!({ "conditions": [{ "type": "Complete", "status": "Unknown" }] }),
        json!({ "conditions": [{ "type": "Suspended", "status": "True" }] }),
    ] {
        let fixture = Fixture::new(10);
        fixture.snapshot("a", json!({}));
        fixture.reconcile().await;
        let (path, _) = fixture.job().unwrap();
        fixture.server.edit(&path, |job| job["status"] = status.clone());
        fixture.reconcile().await;
        fixture.reconcile().await;
        assert!(fixture.server.get(&path).is_some(), "{status}");
        assert!(fixture.server.get(&snapshot_path("a")).is_some(), "{status}");
        let repository = fixture.server.get(&repository_path()).unwrap();
        assert!(repository["status"]["deletionProtection"]["jobs"].is_null());
    }
}
