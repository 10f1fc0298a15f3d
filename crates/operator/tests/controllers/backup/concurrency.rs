//! Tests the order and the API cost of backups that wait for `maxConcurrentJobs`.

use super::csi;
use crate::fixture::{Fixture, JOBS, settle, snapshot_path};
use crate::jobs::stuck_jobs::reject_pods;
use crate::periodic::advance_clock;
use axum::http::StatusCode;
use futures::FutureExt;
use holdfast_api::names::FIRST_MOUNT_PREFIX;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::controllers::reconcile_snapshot;
use holdfast_operator::jobs::driver::limits;
use holdfast_runtime::queue::Next;
use serde_json::json;
use std::time::Duration;

/// Returns a fixture with one slot, and the given number of backups per namespace, which arrive in this order.
async fn contended(backups: &[(&str, usize)]) -> Fixture {
    let mut fixture = Fixture::new(10);
    fixture.ctx.settings.max_concurrent_jobs = 1;
    for n in 0..backups.iter().map(|(_, count)| *count).max().unwrap() {
        fixture.run(&format!("s{n}"));
    }
    let mut originals = fixture.server.under("");
    originals.retain(|(path, _)| path.contains("/namespaces/backup"));
    for (namespace, count) in backups {
        for (path, object) in &originals {
            let copy = object
                .to_string()
                .replace("\"backup\"", &format!("\"{namespace}\""))
                .replace("\"u-", &format!("\"u-{namespace}-"));
            fixture.server.put(
                &path.replace("/backup", &format!("/{namespace}")),
                serde_json::from_str(&copy).unwrap(),
            );
        }
        for n in 0..*count {
            let key = ObjectKey::new(*namespace, format!("s{n}"));
            let next = settle(&fixture, async || {
                reconcile_snapshot(&fixture.ctx, &key).await.unwrap()
            })
            .await;
            let has_job = fixture.ctx.cache.job(&key).is_some();
            assert!(has_job || next == Next::AwaitChange, "{key} polls while it waits");
        }
    }
    fixture
}

/// Finishes Jobs until none is left, reconciling only requeued Snapshots. Returns the Jobs in order.
async fn drain(fixture: &Fixture) -> Vec<String> {
    let ctx = &fixture.ctx;
    let mut order = Vec::new();
    loop {
        while let Some(key) = ctx.queues.snapshots.take().now_or_never() {
            reconcile_snapshot(ctx, &key).await.unwrap();
            ctx.queues.snapshots.done(key, Next::AwaitChange);
        }
        let running = ctx.cache.jobs(|job| !job.is_terminal());
        assert!(running.len() <= 1);
        let Some(key) = running.first().map(|job| job.key()) else {
            return order;
        };
        fixture.end(
            &format!("/apis/batch/v1/namespaces/{}/jobs/{}", key.namespace, key.name),
            "",
            true,
        );
        limits::grant_free_slots(ctx);
        order.push(key.to_string());
    }
}

#[tokio::test(start_paused = true)]
async fn namespaces_take_turns_and_waiting_costs_no_requests() {
    let fixture = contended(&[("backup", 30), ("b", 2), ("c", 2)]).await;
    let order = drain(&fixture).await;
    assert_eq!(
        order[..7],
        [
            "backup/s0",
            "b/s0",
            "c/s0",
            "backup/s1",
            "b/s1",
            "c/s1",
            "backup/s2"
        ]
    );
    assert_eq!(order.len(), 34);
    assert_eq!(fixture.server.reads("/apis/batch/v1/jobs"), 34);
    assert_eq!(
        fixture.server.reads(&snapshot_path("s29")),
        fixture.server.reads(&snapshot_path("s1"))
    );
}

#[tokio::test(start_paused = true)]
async fn backup_that_cannot_start_passes_its_slot_on() {
    let fixture = contended(&[("backup", 3), ("b", 1)]).await;
    fixture.server.remove("/api/v1/namespaces/b/secrets/key");
    fixture.server.remove(&snapshot_path("s1"));
    assert_eq!(drain(&fixture).await, ["backup/s0", "backup/s2"]);
}

#[tokio::test(start_paused = true)]
async fn restore_starts_while_backups_wait() {
    let fixture = contended(&[("b", 3)]).await;
    fixture.restore_of(json!({}));
    fixture.writing_job().await;
}

#[tokio::test(start_paused = true)]
async fn uncached_job_counts_toward_the_limit() {
    let fixture = contended(&[("backup", 2)]).await;
    fixture.forget_job("/apis/batch/v1/namespaces/backup/jobs/s0");
    fixture.runs("s1").await;
    assert_eq!(fixture.job_of("s1"), None);
}

/// Returns a fixture with one slot, in which the API server has just rejected the Job of backup `a`.
async fn rejected() -> Fixture {
    let mut fixture = Fixture::new(10);
    fixture.ctx.settings.max_concurrent_jobs = 1;
    fixture
        .server
        .on_write(|write, _| write.path.contains("/jobs").then_some(StatusCode::FORBIDDEN));
    fixture.run("a");
    fixture.runs("a").await;
    fixture
}

fn reason(fixture: &Fixture, name: &str) -> String {
    let snapshot = fixture.server.get(&snapshot_path(name)).unwrap();
    fixture.condition(&snapshot, "Ready").1
}

#[tokio::test(start_paused = true)]
async fn backup_whose_job_is_rejected_is_not_requeued_immediately() {
    let fixture = rejected().await;
    assert_eq!(reason(&fixture, "a"), "ApiRequestRejected");
    assert!(fixture.ctx.queues.snapshots.is_empty());
}

#[tokio::test(start_paused = true)]
async fn status_does_not_change_as_soon_as_the_slot_has_passed_on() {
    let fixture = rejected().await;
    fixture.server.on_write(|_, _| None);
    fixture.run("b");
    fixture.runs("b").await;
    let key = ObjectKey::new("backup", "a");
    let next = reconcile_snapshot(&fixture.ctx, &key).await.unwrap();
    assert_eq!(next, Next::After(Duration::from_secs(10)));
    assert_eq!(reason(&fixture, "a"), "ApiRequestRejected");
    tokio::time::sleep(Duration::from_secs(10)).await;
    fixture.reconcile_snapshot("a").await;
    assert_eq!(reason(&fixture, "a"), "ConcurrencyLimitReached");
}

/// Rejects the pods of backup `a` for this long, including the one that mounts its copy first.
fn reject_first_mount(fixture: &Fixture, seconds: i64) {
    let job = fixture.job_of("a").unwrap();
    let uid = job["metadata"]["uid"].as_str().unwrap();

    reject_pods(fixture, &format!("{JOBS}/a"), seconds);
    reject_pods(fixture, &format!("{JOBS}/{FIRST_MOUNT_PREFIX}{uid}"), seconds);
}

#[tokio::test]
async fn backup_that_is_requeued_during_a_slow_copy_keeps_waiting_for_it() {
    let mut fixture = csi::csi(json!({ "copyMethod": "Clone" }));
    fixture.ctx.settings.max_concurrent_jobs = 1;
    let mut other = fixture.server.get(&snapshot_path("a")).unwrap();
    other["metadata"]["name"] = json!("b");
    other["metadata"]["uid"] = json!("u-b");
    fixture.runs("a").await;
    super::mounts::copy_slowly(&fixture, 60);
    let copy = fixture.server.get(csi::PVC).unwrap();

    fixture.server.put(&snapshot_path("b"), other);
    for name in ["b", "a", "b"] {
        fixture.runs(name).await;
    }
    assert_eq!(fixture.job_of("a"), None);
    fixture.complete_backup("b").await;

    advance_clock(&mut fixture, 1);
    fixture.runs("a").await;
    assert!(fixture.job_of("a").is_some());
    assert_eq!(fixture.server.get(csi::PVC), Some(copy));
}

#[tokio::test]
async fn backup_whose_pod_cannot_start_is_requeued_with_its_copy_and_its_deadline() {
    let mut fixture = super::mounts::on_file_share(json!({ "copyMethod": "Clone" }));
    fixture.ctx.settings.max_concurrent_jobs = 1;
    let mut other = fixture.server.get(&snapshot_path("a")).unwrap();
    (other["metadata"]["name"], other["metadata"]["uid"]) = (json!("b"), json!("u-b"));
    csi::advance(&fixture).await;
    let copy = fixture.server.get(csi::PVC).unwrap();
    // The deadline of a backup from a copy is 900 seconds.
    reject_first_mount(&fixture, 500);
    csi::advance(&fixture).await;
    assert!(fixture.job_of("a").is_some(), "no other backup waits");

    fixture.server.put(&snapshot_path("b"), other);
    fixture.runs("b").await;
    csi::advance(&fixture).await;
    fixture.runs("b").await;
    fixture.complete_backup("b").await;
    csi::advance(&fixture).await;
    let waiting = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(
        &waiting,
        "Ready",
        "ConcurrencyLimitReached",
        "limits.cpu. Retrying at",
    );

    advance_clock(&mut fixture, 1);
    csi::advance(&fixture).await;
    assert_eq!(fixture.server.get(csi::PVC), Some(copy));
    reject_first_mount(&fixture, 400);
    csi::advance(&fixture).await;
    assert_eq!(reason(&fixture, "a"), "SnapshotFailed");
}

#[tokio::test]
async fn pod_that_cannot_start_does_not_keep_the_cluster_limit_from_another_repository() {
    let fixture = contended(&[("backup", 1), ("other", 1)]).await;
    reject_pods(&fixture, &format!("{JOBS}/s0"), 121);
    fixture.reconcile_snapshot("s0").await;
    assert_eq!(fixture.job_of("s0"), None);
}
