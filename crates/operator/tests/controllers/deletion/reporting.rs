//! Tests deletion events, delete Job settings, the pause switch and the last-backup metric.

use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use crate::jobs::projection::policy_path;
use axum::http::Method;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::retention;
use serde_json::{Value, json};

#[tokio::test]
async fn third_deletion_failure_emits_one_event() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    for attempt in 1..=5 {
        fixture.reconcile().await;
        let (path, _) = fixture.job().unwrap();
        fixture.finish(&path, Some("F"), Some("OperationFailed"));
        fixture.reconcile().await;
        let a = fixture.server.get(&snapshot_path("a")).unwrap();
        assert_eq!(a["status"]["deletion"]["attempts"], attempt);
        let reported = fixture.events_with_reason("OperationFailed");
        assert_eq!(reported.len(), usize::from(attempt >= 3), "attempt {attempt}");
        if let Some(event) = reported.first() {
            assert_eq!(event["type"], "Warning");
            let note = event["note"].as_str().unwrap();
            assert!(
                note.contains("3 attempts") && note.contains("disk full"),
                "{note}"
            );
        }
        // Expire the backoff.
        fixture.server.edit(&snapshot_path("a"), |s| {
            s["status"]["deletion"]["nextAttemptAt"] = Value::Null;
        });
    }
}

#[tokio::test]
async fn a_delete_job_runs_once_survives_disruptions_and_outlives_its_repository() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (_, job) = fixture.job().unwrap();
    let spec = &job["spec"];
    let rules = &spec["podFailurePolicy"]["rules"];
    assert_eq!(
        rules,
        &json!([{ "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget", "status": "True" }] }])
    );
    assert_eq!(spec["backoffLimit"], 0);
    assert_eq!(spec["template"]["spec"]["restartPolicy"], "Never");
    assert!(spec["ttlSecondsAfterFinished"].is_null());
    assert!(
        job["metadata"]["ownerReferences"].is_null(),
        "it outlives its repository"
    );
}

/// A terminating namespace rejects new events.
#[tokio::test]
async fn terminating_namespace_events_are_summarized_on_repository() {
    for (on_delete, reason) in [("Delete", "SnapshotDeletionHeld"), ("Orphan", "SnapshotOrphaned")] {
        let fixture = Fixture::new(2);
        fixture.server.edit(&repository_path(), |r| {
            r["spec"]["onNamespaceDelete"] = json!(on_delete)
        });
        fixture.server.put(
            "/api/v1/namespaces/app",
            json!({
                "apiVersion": "v1", "kind": "Namespace",
                "metadata": { "name": "app", "deletionTimestamp": "2026-01-01T00:00:00Z" },
            }),
        );
        for n in 0..3 {
            fixture.snapshot_in("app", &format!("s{n}"));
        }
        fixture.reconcile().await;
        fixture.reconcile().await;
        let events = fixture.server.writes(&Method::POST, "/namespaces/backup/events");
        let reported: Vec<_> = events.iter().filter(|e| e.body["reason"] == reason).collect();
        assert_eq!(reported.len(), 1, "{on_delete}");
        assert_eq!(reported[0].body["regarding"]["name"], "nas", "{on_delete}");
        let note = reported[0].body["note"].as_str().unwrap();
        assert!(note.starts_with("3 Snapshots"), "{note}");
        assert!(fixture.job().is_none());
    }
}

#[tokio::test]
async fn paused_deletions_create_no_job_and_report_reason() {
    let mut fixture = Fixture::new(10);
    fixture.ctx.settings.deletions_paused = true;
    for name in ["a", "b"] {
        fixture.snapshot(name, json!({}));
    }
    fixture.reconcile().await;
    fixture.reconcile().await;
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
    for name in ["a", "b"] {
        let snapshot = fixture.server.get(&snapshot_path(name)).unwrap();
        let (status, reason, _) = fixture.condition(&snapshot, "DeletionBlocked");
        assert_eq!((status.as_str(), reason.as_str()), ("True", "DeletionsPaused"));
    }
    fixture.ctx.settings.deletions_paused = false;
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
}

#[tokio::test]
async fn last_backup_metric_follows_policy() {
    let fixture = Fixture::new(10);
    let reported = async || {
        settle(&fixture, async || {
            retention::reconcile(&fixture.ctx, &ObjectKey::new("backup", "p"))
                .await
                .unwrap()
        })
        .await;
        let series = r#"kopiur_policy_last_backup_success_timestamp_seconds{namespace="backup",policy="p"} "#;
        let text = fixture.ctx.metrics.runtime.text();
        text.lines()
            .find_map(|line| line.strip_prefix(series)?.parse::<i64>().ok())
    };
    fixture.run("a");
    fixture.runs("a").await;
    assert_eq!(reported().await, None);
    fixture.complete_backup("a").await;
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["status"]["timing"]["endTime"] = json!("2026-01-01T00:01:00Z")
    });
    assert_eq!(reported().await, Some(1_767_225_660), "2026-01-01T00:01:00Z");
    fixture.server.remove(&policy_path());
    assert_eq!(reported().await, None);
}
