//! Tests that a scheduled backup is tried again after a temporary obstacle, until the next one is due.

use super::{GROUP, due, named, schedule_path};
use crate::fixture::{Fixture, JOBS, settle, snapshot_path};
use crate::jobs::stuck_jobs::reject_pods;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::health;
use holdfast_runtime::clock::Clock;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

/// A schedule whose first backup has a Job. Returns the name of the Snapshot.
async fn started(concurrency: &str) -> (Fixture, String) {
    let fixture = Fixture::new(10);
    fixture.policy_of("web", |_| {});
    fixture.due_schedule(named(concurrency));
    fixture.schedule_now().await;
    let name = fixture.children()[0]["metadata"]["name"]
        .as_str()
        .unwrap()
        .to_owned();
    // The Snapshot of the next run must be newer.
    let created = Timestamp::now() - SignedDuration::from_secs(20);
    for path in [
        format!("{GROUP}/snapshotpolicies/web"),
        schedule_path(),
        snapshot_path(&name),
    ] {
        fixture.server.set_created(&path, created);
    }
    run(&fixture, &name).await;
    (fixture, name)
}

/// Reconciles the Snapshot, its policy's health and its schedule until nothing changes, and returns the Snapshot's status.
async fn run(fixture: &Fixture, name: &str) -> Value {
    let policy = ObjectKey::new("backup", "web");
    settle(fixture, async || {
        fixture.reconcile_snapshot(name).await;
        health::reconcile_policy(&fixture.ctx, &policy).await.unwrap();
        fixture.schedule_now().await;
    })
    .await;
    fixture.server.get(&snapshot_path(name)).unwrap()["status"].take()
}

/// Ends the Snapshot's Job in the way that `reason` reports.
fn obstruct(fixture: &Fixture, name: &str, reason: &str) {
    let job = format!("{JOBS}/{name}");
    match reason {
        "PodNotStarted" => reject_pods(fixture, &job, 301),
        "JobInterrupted" => fixture.server.edit(&job, |job| {
            job["status"] = json!({ "conditions": [{ "type": "Failed", "status": "True" }] });
        }),
        class => {
            let error = json!({ "class": class, "message": "no route to nas." });
            fixture.end(
                &job,
                &json!({ "version": 1, "error": error, "result": "none" }).to_string(),
                false,
            );
        }
    }
}

fn end_backoff(fixture: &Fixture, name: &str) {
    fixture.server.edit(&snapshot_path(name), |s| {
        s["status"]["interrupted"]["nextAttemptAt"] = json!("2026-01-01T00:00:00Z");
    });
}

fn make_next_run_due(fixture: &Fixture) {
    let slot = due().parse::<Timestamp>().unwrap() + SignedDuration::from_secs(20);
    fixture.server.edit(&schedule_path(), |s| {
        s["status"]["nextSchedule"]["at"] = json!(slot)
    });
}

#[tokio::test]
async fn same_snapshot_is_retried_until_the_obstacle_is_gone_and_reported_once() {
    for (obstacle, reason) in [
        ("PodNotStarted", "PodNotStarted"),
        ("JobInterrupted", "JobInterrupted"),
        ("SourceChanged", "JobInterrupted"),
        ("BackendUnreachable", "BackendUnreachable"),
    ] {
        let (fixture, name) = started("Forbid").await;
        for attempt in 1..=5 {
            obstruct(&fixture, &name, obstacle);
            let status = run(&fixture, &name).await;
            assert_eq!(status["phase"], "Pending", "{status}");
            assert_eq!(status["interrupted"]["failure"]["kopiaErrorClass"], reason);
            assert!(
                fixture.job_of(&name).is_none(),
                "{reason}: no Job during the backoff"
            );
            end_backoff(&fixture, &name);
            assert_eq!(run(&fixture, &name).await["phase"], "Running");
            let is_reported = attempt > 1 || reason != "BackendUnreachable";
            assert_eq!(
                fixture.schedule_condition("Ready").1 == "BackupFailed",
                is_reported,
                "{reason}"
            );
        }
        assert_eq!(fixture.event_count(reason), 1);
        let failures =
            r#"kopiur_snapshot_consecutive_failures{namespace="backup",name="web",policy="web"} 1"#;
        assert!(fixture.ctx.metrics.runtime.text().contains(failures));
        fixture.complete_backup(&name).await;
        assert_eq!(run(&fixture, &name).await["phase"], "Succeeded");
        assert_eq!(fixture.schedule_condition("Ready").1, "Scheduled");
        assert_eq!(fixture.children().len(), 1);
    }
}

#[tokio::test]
async fn next_run_ends_the_retries_and_is_not_skipped() {
    for concurrency in ["Forbid", "Allow", "Replace"] {
        let (fixture, name) = started(concurrency).await;
        obstruct(&fixture, &name, "PodNotStarted");
        run(&fixture, &name).await;
        make_next_run_due(&fixture);
        let status = run(&fixture, &name).await;
        assert_eq!(status["phase"], "Failed", "{concurrency}: {status}");
        assert_eq!(status["failure"]["kopiaErrorClass"], "PodNotStarted");
        assert_eq!(fixture.children().len(), 2, "{concurrency}");
    }
}

#[tokio::test]
async fn backup_that_fails_after_the_next_was_due_is_not_retried() {
    for concurrency in ["Forbid", "Allow"] {
        let (fixture, name) = started(concurrency).await;
        make_next_run_due(&fixture);
        assert_eq!(run(&fixture, &name).await["phase"], "Running");
        obstruct(&fixture, &name, "JobInterrupted");
        assert_eq!(run(&fixture, &name).await["phase"], "Failed", "{concurrency}");
        assert_eq!(fixture.children().len(), 2, "{concurrency}");
    }
}

#[tokio::test]
async fn retries_end_after_a_day() {
    let (mut fixture, name) = started("Forbid").await;
    obstruct(&fixture, &name, "BackendUnreachable");
    run(&fixture, &name).await;
    fixture.ctx.clock = Clock::new(|| Timestamp::now() + SignedDuration::from_hours(24));
    fixture.reconcile_snapshot(&name).await;
    let snapshot = fixture.server.get(&snapshot_path(&name)).unwrap();
    fixture.assert_cause(&snapshot, "Stalled", "SnapshotFailed", "no route to nas");
}

#[tokio::test]
async fn lasting_failure_and_a_limit_of_the_user_are_final() {
    for (reason, limits) in [
        ("SourceUnreadable", json!({})),
        ("PodNotStarted", json!({ "podStartupDeadlineSeconds": 300 })),
        ("BackendUnreachable", json!({ "backoffLimit": 0 })),
    ] {
        let (fixture, name) = started("Forbid").await;
        fixture
            .server
            .edit(&snapshot_path(&name), |s| s["spec"]["failurePolicy"] = limits);
        obstruct(&fixture, &name, reason);
        assert_eq!(run(&fixture, &name).await["failure"]["kopiaErrorClass"], reason);
    }
}

#[tokio::test]
async fn wait_for_the_concurrency_limit_does_not_use_up_the_retries() {
    let (mut fixture, name) = started("Forbid").await;
    fixture.ctx.settings.max_concurrent_jobs = 1;
    obstruct(&fixture, &name, "JobInterrupted");
    run(&fixture, &name).await;
    fixture.run("long");
    fixture.runs("long").await;
    end_backoff(&fixture, &name);
    run(&fixture, &name).await;
    crate::periodic::advance_clock(&mut fixture, 25 * 60);
    fixture.complete_backup("long").await;
    fixture.reconcile_snapshot(&name).await;
    obstruct(&fixture, &name, "JobInterrupted");
    fixture.reconcile_snapshot(&name).await;
    let status = fixture.server.get(&snapshot_path(&name)).unwrap()["status"].take();
    assert_eq!(status["interrupted"]["attempts"], 2, "{status}");
}

#[tokio::test]
async fn only_one_of_two_retries_starts_while_the_cache_lags() {
    let fixture = Fixture::new(10);
    for name in ["a", "b"] {
        fixture.run(name);
        fixture.server.edit(&snapshot_path(name), |s| {
            s["status"]["interrupted"] =
                json!({ "jobUid": "earlier", "attempts": 1, "nextAttemptAt": "2026-01-01T00:00:00Z" });
        });
    }

    fixture.server.stall_snapshot_watch();
    for (name, reason) in [("a", "Running"), ("b", "WaitingForBackup")] {
        fixture.reconcile_snapshot(name).await;
        let snapshot = fixture.server.get(&snapshot_path(name)).unwrap();
        assert_eq!(fixture.condition(&snapshot, "Ready").1, reason);
    }
}
