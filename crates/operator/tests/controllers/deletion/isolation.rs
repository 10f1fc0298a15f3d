//! Tests that blocked deletions do not block unrelated work.

use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use holdfast_operator::cache::keys::{ObjectKey, QueueKey};
use holdfast_operator::controllers::reconcile_restore;
use holdfast_operator::deletion;
use serde_json::{Value, json};

/// Creates an active delete Job for another repository.
fn delete_job(fixture: &Fixture) {
    let labels = json!({
        "kopiur.home-operations.com/op": "snapshot-delete-batch", "app.kubernetes.io/managed-by": "holdfast",
    });
    fixture.server.put(
        "/apis/batch/v1/namespaces/elsewhere/jobs/other",
        json!({ "metadata": { "name": "other", "namespace": "elsewhere", "labels": labels } }),
    );
}

/// A user who deleted too much needs to restore immediately.
#[tokio::test]
async fn blocked_deletions_do_not_block_restore() {
    for (case, kind, reason) in [
        ("the cap is full", "DeletionBlocked", "ConcurrencyLimitReached"),
        ("deletions are paused", "DeletionBlocked", "DeletionsPaused"),
        ("deletions are held", "DeletionHeld", "MassDeletionBreaker"),
    ] {
        let mut fixture = Fixture::new(if kind == "DeletionHeld" { 1 } else { 10 });
        match reason {
            "ConcurrencyLimitReached" => {
                fixture.ctx.settings.max_concurrent_delete_jobs = 1;
                delete_job(&fixture);
            }
            "DeletionsPaused" => fixture.ctx.settings.deletions_paused = true,
            _ => {}
        }
        fixture.recorded("whole", 1);
        fixture.snapshot("a", json!({}));
        fixture.reconcile().await;
        let a = fixture.server.get(&snapshot_path("a")).unwrap();
        let condition = fixture.condition(&a, kind);
        assert_eq!(
            (condition.0.as_str(), condition.1.as_str()),
            ("True", reason),
            "{case}"
        );

        let path = snapshot_path("back").replace("/snapshots/", "/restores/");
        fixture.server.put(
            "/api/v1/namespaces/backup/persistentvolumeclaims/data",
            json!({ "metadata": { "name": "data", "uid": "data-uid" }, "spec": {} }),
        );
        fixture.server.put(
            &path,
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Restore",
                "metadata": { "name": "back", "namespace": "backup", "uid": "r-uid", "generation": 1 },
                "spec": { "source": { "snapshotRef": { "name": "whole" } }, "target": { "pvcRef": { "name": "data" } } },
            }),
        );
        let key = ObjectKey::new("backup", "back");
        settle(&fixture, async || {
            reconcile_restore(&fixture.ctx, &key).await.expect("reconcile")
        })
        .await;
        let back = fixture.server.get(&path).unwrap();
        let job = back["status"]["job"]["name"].as_str();
        let job = job.unwrap_or_else(|| panic!("{case}: {back}"));
        assert!(fixture.server.get(&format!("{JOBS}/{job}")).is_some(), "{case}");
        fixture.reconcile().await;
        assert!(fixture.job().is_none(), "{case}: the deletion is still blocked");
        let a = fixture.server.get(&snapshot_path("a")).unwrap();
        assert_eq!(
            fixture.condition(&a, kind).0,
            "True",
            "{case}: the deletion is still blocked"
        );
    }
}

fn batches(fixture: &Fixture) -> Vec<(String, Value)> {
    let mut jobs = fixture.server.under(JOBS);
    jobs.retain(|(_, j)| j["metadata"]["labels"]["kopiur.home-operations.com/op"] == "snapshot-delete-batch");
    jobs
}

#[tokio::test]
async fn stuck_delete_job_does_not_block_other_repository() {
    let fixture = Fixture::new(10);
    let mut other = fixture.server.get(&repository_path()).unwrap();
    other["metadata"] = json!({ "name": "other", "namespace": "backup", "annotations": {} });
    other["status"]["uniqueId"] = json!("other-id");
    fixture
        .server
        .put(&repository_path().replace("/nas", "/other"), other);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let hanging = batches(&fixture).remove(0).0;

    let elsewhere = QueueKey::Physical("other-id".into());
    for name in ["b", "c"] {
        fixture.snapshot(name, json!({}));
        fixture.server.edit(&snapshot_path(name), |s| {
            s["status"]["resolved"]["repository"]["name"] = json!("other");
        });
        deletion::reconcile(&fixture.ctx, &elsewhere)
            .await
            .expect("reconcile");
        let mut jobs = batches(&fixture);
        jobs.retain(|(path, _)| *path != hanging);
        assert_eq!(jobs.len(), 1, "{name} is submitted concurrently");
        let message = json!({
            "version": 1, "uniqueId": "other-id", "result": { "batch": { "resultCodes": "D" } },
        });
        fixture.end(&jobs[0].0, &message.to_string(), true);
        deletion::reconcile(&fixture.ctx, &elsewhere)
            .await
            .expect("reconcile");
        assert!(
            fixture.server.get(&snapshot_path(name)).is_none(),
            "{name} is released"
        );
        fixture.reconcile().await;
        let left: Vec<String> = batches(&fixture).into_iter().map(|(path, _)| path).collect();
        assert_eq!(left, [hanging.as_str()], "and its Job is gone");
    }
    assert!(fixture.server.get(&snapshot_path("a")).is_some());
}
