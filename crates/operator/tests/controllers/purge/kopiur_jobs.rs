//! Tests for objects and Jobs left behind by the Kopia operator after a migration.

use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use axum::http::Method;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

impl Fixture {
    /// Creates a running Job of the Kopia operator and returns its path.
    fn kopiur_job(&self, name: &str, minutes_ago: i64, batch_of: Option<&str>) -> String {
        let path = format!("{JOBS}/{name}");
        let mut labels = json!({ "app.kubernetes.io/managed-by": "kopiur" });
        let mut annotations = json!({});
        if let Some(members) = batch_of {
            labels["kopiur.home-operations.com/op"] = json!("snapshot-delete-batch");
            annotations["kopiur.home-operations.com/delete-members"] = json!(members);
        }
        self.server.put(
            &path,
            json!({
                "apiVersion": "batch/v1", "kind": "Job",
                "metadata": { "name": name, "namespace": "backup", "uid": name, "labels": labels, "annotations": annotations },
                "spec": {}, "status": { "active": 1 },
            }),
        );
        let created = Timestamp::now() - SignedDuration::from_mins(minutes_ago);
        self.server.set_created(&path, created);
        path
    }

    fn created_jobs(&self) -> usize {
        self.server.writes(&Method::POST, JOBS).len()
    }
}

#[tokio::test]
async fn legacy_delete_job_is_not_duplicated() {
    for (name, batch_of) in [
        ("a-delete", None),
        ("backup-a-delete", None),
        ("snapdel-x", Some("u-z,u-a")),
    ] {
        let fixture = Fixture::new(10);
        fixture.snapshot("a", json!({}));
        let path = fixture.kopiur_job(name, 1, batch_of);
        fixture.reconcile().await;
        assert_eq!(fixture.created_jobs(), 0, "{name}");
        let repository = fixture.server.get(&repository_path()).unwrap();
        assert!(
            repository["status"]["conditions"]
                .as_array()
                .is_none_or(|list| list.iter().all(|c| c["type"] != "DeletionJobsFailing"))
        );
        // A finished legacy Job does not prove the deletion, so a new Job verifies it.
        fixture.server.edit(&path, |job| {
            job["status"] = json!({ "conditions": [{ "type": "Complete", "status": "True" }] });
        });
        fixture.reconcile().await;
        assert_eq!(fixture.created_jobs(), 1, "{name}");
        assert!(fixture.server.get(&snapshot_path("a")).is_some());
    }
}

#[tokio::test]
async fn stuck_kopiur_job_is_reported_and_unrelated_one_is_ignored() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.kopiur_job("a-delete", 3, None);
    fixture.reconcile().await;
    assert_eq!(fixture.created_jobs(), 0);
    let repository = fixture.server.get(&repository_path()).unwrap();
    let (_, reason, message) = fixture.condition(&repository, "DeletionJobsFailing");
    assert_eq!(reason, "RepositoryBusy");
    assert!(message.contains("backup/a-delete"), "{message}");

    // These Jobs belong to another repository.
    let fixture = Fixture::new(10);
    for name in ["a", "b"] {
        fixture.snapshot(name, json!({}));
    }
    fixture.server.edit(&snapshot_path("b"), |s| {
        s["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
        s["status"]["resolved"]["uniqueId"] = json!("another");
    });
    fixture.kopiur_job("b-delete", 3, None);
    let batch = fixture.kopiur_job("snapdel-x", 3, Some("u-b"));
    fixture.server.edit(&batch, |job| {
        job["metadata"]["labels"]["kopiur.home-operations.com/delete-repo"] = json!("nas2-01234567");
    });
    fixture.reconcile().await;
    assert_eq!(fixture.created_jobs(), 1);
}

/// Concurrent deletes from one repository are unsafe, but the wait is bounded because the Job may be
/// unrelated.
#[tokio::test]
async fn possibly_related_kopiur_job_delays_batch_until_timeout() {
    let label = |fixture: &Fixture, path: &str| {
        fixture.server.edit(path, |job| {
            job["metadata"]["labels"]["kopiur.home-operations.com/delete-repo"] = json!("nas-01234567");
        });
    };
    for (name, batch_of, labelled) in [
        ("gone-delete", None, false),
        ("snapdel-x", Some("u-gone"), false),
        ("snapdel-x", Some("u-gone"), true),
    ] {
        for (minutes, created_jobs) in [(1, 0), (3, 0), (11, 1)] {
            let fixture = Fixture::new(10);
            fixture.snapshot("a", json!({}));
            let path = fixture.kopiur_job(name, minutes, batch_of);
            if labelled {
                label(&fixture, &path);
            }
            fixture.reconcile().await;
            assert_eq!(fixture.created_jobs(), created_jobs, "{name} {minutes}");
            if minutes == 3 {
                let repository = fixture.server.get(&repository_path()).unwrap();
                let (_, reason, message) = fixture.condition(&repository, "DeletionJobsFailing");
                assert_eq!(reason, "RepositoryBusy");
                assert!(
                    message.contains("may still be deleting") && message.contains(", or at "),
                    "{message}"
                );
            }
        }
    }
}

#[tokio::test]
async fn kopiur_jobs_are_listed_until_none_remain() {
    let fixture = Fixture::new(0);
    let reads = || fixture.server.reads("/apis/batch/v1/jobs");
    fixture.snapshot("a", json!({}));
    let path = fixture.kopiur_job("b-delete", 11, None);
    fixture.reconcile().await;
    let (created_jobs, _) = fixture.job().unwrap();
    assert_eq!(reads(), 1);
    fixture.finish(&created_jobs, Some("D"), None);
    fixture.reconcile().await;
    // One more list shows that the last legacy Job has finished.
    fixture.server.edit(&path, |job| {
        job["status"] = json!({ "conditions": [{ "type": "Complete", "status": "True" }] });
    });
    for (name, lists) in [("c", 2), ("d", 2), ("e", 2)] {
        fixture.snapshot(name, json!({}));
        fixture.reconcile().await;
        let (created_jobs, _) = fixture.job().unwrap();
        fixture.finish(&created_jobs, Some("D"), None);
        fixture.reconcile().await;
        assert_eq!(reads(), lists, "{name}");
    }
}

/// Objects stored before these fields existed default to threshold 10, Orphan and Retain.
#[tokio::test]
async fn stored_objects_without_the_new_fields_are_protected() {
    let owner = json!([{ "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule", "name": "gone", "uid": "gone" }]);
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |r| {
        let spec = r["spec"].as_object_mut().unwrap();
        spec.remove("deletionProtection");
        spec.remove("onNamespaceDelete");
    });
    for n in 0..10 {
        fixture.snapshot(&format!("s{n}"), json!({}));
    }
    fixture.snapshot("of-a-schedule", owner);
    fixture.reconcile().await;
    assert_eq!(
        fixture.created_jobs(),
        0,
        "the default threshold should hold ten deletions"
    );
    let s0 = fixture.server.get(&snapshot_path("s0")).unwrap();
    assert_eq!(fixture.condition(&s0, "DeletionHeld").0, "True");
    assert!(fixture.server.get(&snapshot_path("of-a-schedule")).is_none());
    let events = fixture.server.writes(&Method::POST, "/events");
    assert!(
        events
            .iter()
            .any(|e| e.body["reason"] == "SnapshotRetainedOnScheduleDelete")
    );

    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["deletionProtection"] = Value::Null
    });
    fixture.snapshot("a", json!({}));
    fixture.server.edit("/api/v1/namespaces/backup", |n| {
        n["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    });
    fixture.reconcile().await;
    assert_eq!(
        fixture.created_jobs(),
        0,
        "namespace deletion must not delete data"
    );
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
}
