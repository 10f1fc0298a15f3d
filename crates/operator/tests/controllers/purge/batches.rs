//! Tests delete Jobs (`docs/design/deletion.md#batches`): rejected writes, forged results, crashes, the Job
//! limit and ordering with backups.

use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_operator::cache::views::JobView;
use holdfast_operator::jobs::driver::output::{self, NoResult, Output};
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::time::Duration;

const QUEUE_JOB: &str = "kopiur.home-operations.com/active-delete-job";

fn members(job: &Value) -> Vec<String> {
    let text = job["metadata"]["annotations"]["kopiur.home-operations.com/delete-members"].as_str();
    text.unwrap().split(',').map(str::to_owned).collect()
}

/// Expires the repository's backoff.
fn no_backoff(fixture: &Fixture) {
    fixture.server.edit(&repository_path(), |r| {
        if let Some(Value::Object(jobs)) = r.pointer_mut("/status/deletionProtection/jobs") {
            jobs.remove("nextAttemptAt");
        }
    });
}

#[tokio::test]
async fn rejected_status_does_not_keep_job_or_lock() {
    let fixture = Fixture::new(10);
    for name in ["a", "b", "c"] {
        fixture.snapshot(name, json!({}));
    }
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture.finish(&path, Some("DDF"), Some("OperationFailed"));
    fixture.server.on_write(|write, _| {
        let rejected = ["snapshots/a/status", "snapshots/c/status"];
        let hit = rejected.iter().any(|part| write.path.contains(part));
        hit.then_some(StatusCode::FORBIDDEN)
    });
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "the Job should be deleted");
    let lease = fixture.lease().unwrap();
    assert!(lease["metadata"]["annotations"][QUEUE_JOB].is_null(), "free");
    assert!(
        fixture.server.get(&snapshot_path("a")).is_none(),
        "the result confirms the deletion, so the finalizer is removed"
    );
    assert!(fixture.server.get(&snapshot_path("b")).is_none());
    assert!(fixture.server.get(&snapshot_path("c")).is_some());
    // The batch assignment is rejected too, so no Job is created and the retry is slow.
    let next = fixture.reconcile().await;
    assert!(fixture.job().is_none());
    assert!(
        matches!(next, Next::After(delay) if delay >= Duration::from_secs(15)),
        "{next:?}"
    );
    fixture.server.on_write(|_, _| None);
    fixture.reconcile().await;
    assert_eq!(members(&fixture.job().unwrap().1), ["u-c"]);
}

#[tokio::test]
async fn result_from_unowned_pod_is_ignored() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, job) = fixture.job().unwrap();
    fixture.finish(&path, Some("D"), None);
    let pods = fixture.server.under("/api/v1/namespaces/backup/pods");
    let forgeries: [fn(&mut Value); 3] = [
        |pod| _ = pod["metadata"].as_object_mut().unwrap().remove("ownerReferences"),
        |pod| pod["metadata"]["ownerReferences"][0]["controller"] = json!(false),
        |pod| pod["metadata"]["ownerReferences"][0]["uid"] = json!("another"),
    ];
    for forge in forgeries {
        let mut pod = pods[0].1.clone();
        forge(&mut pod);
        fixture.server.put(&pods[0].0, pod);
        let job: JobView = serde_json::from_value(job.clone()).unwrap();
        let read = output::read(&fixture.ctx.client, &job).await.unwrap();
        assert!(matches!(read, Output::Missing(NoResult::NoPod)), "{read:?}");
    }
    fixture.reconcile().await;
    assert!(
        fixture.server.get(&snapshot_path("a")).is_some(),
        "nothing is proven"
    );
}

#[tokio::test]
async fn missing_snapshot_crd_requeues_every_30_seconds() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.server.remove(
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/snapshots.kopiur.home-operations.com",
    );
    let next = fixture.reconcile().await;
    assert_eq!(next, Next::After(Duration::from_secs(30)));
    assert!(fixture.server.writes(&Method::PATCH, "").is_empty());
}

#[tokio::test]
async fn prunes_are_submitted_before_wave_is_fully_marked() {
    let fixture = Fixture::new(10);
    for n in 0..300 {
        fixture.snapshot(&format!("s{n:03}"), json!({}));
    }
    let now = Timestamp::now() - SignedDuration::from_secs(60);
    let now = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    fixture.snapshot("kept", json!({}));
    fixture.server.edit(&snapshot_path("kept"), |s| {
        s["metadata"]["deletionTimestamp"] = Value::Null;
    });
    fixture.snapshot("pruned", json!({}));
    fixture.server.edit(&snapshot_path("pruned"), |s| {
        s["metadata"]["annotations"] = json!({
            "kopiur.home-operations.com/pruned-by": "failed-history",
            "kopiur.home-operations.com/pruned-at": now,
        });
    });
    // Every DeletionHeld update conflicts.
    fixture.server.on_write(|write, _| {
        let mark = write.path.contains("/snapshots/s") && write.path.ends_with("/status");
        mark.then_some(StatusCode::CONFLICT)
    });
    fixture.reconcile().await;
    assert_eq!(
        members(&fixture.job().unwrap().1),
        ["u-pruned"],
        "submitted despite the conflicts"
    );
    fixture.server.on_write(|_, _| None);
    fixture.reconcile().await;
    fixture.reconcile().await;
    let order: Vec<String> = fixture
        .server
        .writes(&Method::PATCH, "/status")
        .iter()
        .map(|w| w.path.clone())
        .collect();
    assert!(order[0].contains("/repositories/"), "the latch is first");
    for n in [0, 150, 299] {
        let s = fixture.server.get(&snapshot_path(&format!("s{n:03}"))).unwrap();
        assert_eq!(fixture.condition(&s, "DeletionHeld").0, "True");
    }
}

#[tokio::test]
async fn finished_job_is_recorded_before_large_wave_is_marked() {
    let fixture = Fixture::new(10);
    for n in 0..700 {
        fixture.snapshot(&format!("s{n:03}"), json!({}));
    }
    fixture.snapshot("pruned", json!({}));
    fixture.server.edit(&snapshot_path("pruned"), |s| {
        let now = Timestamp::now() - SignedDuration::from_secs(60);
        s["metadata"]["annotations"] = json!({
            "kopiur.home-operations.com/pruned-by": "failed-history",
            "kopiur.home-operations.com/pruned-at": now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        });
    });
    let marked = || {
        let all = (0..700).map(|n| fixture.server.get(&snapshot_path(&format!("s{n:03}"))).unwrap());
        all.filter(|s| s["status"]["conditions"].is_array()).count()
    };
    let next = fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    assert_eq!(marked(), 300);
    assert!(
        matches!(next, Next::After(delay) if delay <= Duration::from_secs(1)),
        "{next:?}"
    );
    fixture.finish(&path, Some("D"), None);
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "no Job remains");
    assert_eq!(marked(), 300, "before the remaining Snapshots are marked");
    fixture.reconcile().await;
    assert_eq!(marked(), 700);
}

#[tokio::test(start_paused = true)]
async fn preflight_finds_uncached_snapshot_with_same_id() {
    use holdfast_operator::cache::{Change, Kind};
    let fixture = Fixture::new(10);
    // During a relist, the cache can show the assignment and still lack an older Snapshot.
    fixture
        .ctx
        .cache
        .apply(Change::ListBegins(Kind::Snapshot), jiff::Timestamp::now());
    fixture.snapshot("a", json!({}));
    let mut twin = fixture.server.get(&snapshot_path("a")).unwrap();
    twin["metadata"]["name"] = json!("twin");
    twin["metadata"]["uid"] = json!("u-twin");
    twin["metadata"]
        .as_object_mut()
        .unwrap()
        .remove("deletionTimestamp");
    fixture.server.objects().put(&snapshot_path("twin"), twin.clone());
    fixture.reconcile().await;
    assert!(
        fixture.server.writes(&Method::POST, JOBS).is_empty(),
        "found by the uncached read"
    );
    assert!(fixture.server.get(&snapshot_path("a")).is_some());
    // A discovered Snapshot does not count as sharing the data.
    twin["metadata"]["labels"] = json!({ "kopiur.home-operations.com/origin": "discovered" });
    for origin in ["manual", ""] {
        twin["status"]["origin"] = if origin.is_empty() {
            Value::Null
        } else {
            json!(origin)
        };
        fixture.server.objects().put(&snapshot_path("twin"), twin.clone());
        fixture.reconcile().await;
        assert!(fixture.job().is_none(), "the label alone is untrusted: {origin}");
    }
    twin["status"]["origin"] = json!("discovered");
    fixture.server.objects().put(&snapshot_path("twin"), twin);
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
}

#[tokio::test]
async fn bisection_isolates_snapshot_that_crashes_mover() {
    let fixture = Fixture::new(0);
    let names = ["a", "b", "c", "d", "e"];
    for name in names {
        fixture.snapshot(name, json!({}));
    }
    let mut sizes = Vec::new();
    for _ in 0..60 {
        fixture.reconcile().await;
        no_backoff(&fixture);
        let Some((path, job)) = fixture.job() else {
            continue;
        };
        if !job["status"]["conditions"].is_null() {
            continue;
        }
        let members = members(&job);
        sizes.push(members.len());
        if members.contains(&"u-d".to_owned()) {
            fixture.finish(&path, None, None);
        } else {
            fixture.finish(&path, Some(&"D".repeat(members.len())), None);
        }
        let d = fixture.server.get(&snapshot_path("d")).unwrap();
        if d["status"]["deletion"]["outcome"] == "NoResult" {
            break;
        }
    }
    fixture.reconcile().await;
    let d = fixture.server.get(&snapshot_path("d")).unwrap();
    assert_eq!(d["status"]["deletion"]["outcome"], "NoResult", "{sizes:?}");
    assert_eq!(
        d["status"]["deletion"]["attempts"], 1,
        "the failure is attributed to the Snapshot"
    );
    assert!(!d["status"]["deletion"]["nextAttemptAt"].is_null());
    settle(&fixture, async || {
        fixture.reconcile().await;
        no_backoff(&fixture);
        if let Some((path, job)) = fixture.job()
            && job["status"]["conditions"].is_null()
        {
            fixture.finish(&path, Some(&"D".repeat(members(&job).len())), None);
        }
    })
    .await;
    for name in ["a", "b", "c", "e"] {
        assert!(
            fixture.server.get(&snapshot_path(name)).is_none(),
            "{name}: {sizes:?}"
        );
    }
    // The retry runs alone, and another crash counts immediately.
    fixture.server.edit(&snapshot_path("d"), |s| {
        s["status"]["deletion"]["nextAttemptAt"] = Value::Null;
    });
    no_backoff(&fixture);
    fixture.reconcile().await;
    let (path, job) = fixture.job().unwrap();
    assert_eq!(members(&job), ["u-d"]);
    fixture.finish(&path, None, None);
    fixture.reconcile().await;
    let d = fixture.server.get(&snapshot_path("d")).unwrap();
    assert_eq!(d["status"]["deletion"]["attempts"], 2);
}

fn batch_elsewhere(fixture: &Fixture, name: &str) {
    let labels = json!({
        "kopiur.home-operations.com/op": "snapshot-delete-batch", "app.kubernetes.io/managed-by": "holdfast",
    });
    fixture.server.put(
        &format!("/apis/batch/v1/namespaces/elsewhere/jobs/{name}"),
        json!({ "metadata": { "name": name, "namespace": "elsewhere", "labels": labels } }),
    );
}

#[tokio::test]
async fn job_limit_defers_fourth_job() {
    let mut fixture = Fixture::new(10);
    fixture.ctx.settings.max_concurrent_delete_jobs = 3;
    for name in ["one", "two", "three"] {
        batch_elsewhere(&fixture, name);
    }
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    let (status, reason, message) = fixture.condition(&a, "DeletionBlocked");
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("True", "ConcurrencyLimitReached")
    );
    assert!(message.contains("maxConcurrentDeleteJobs"), "{message}");
    fixture
        .server
        .remove("/apis/batch/v1/namespaces/elsewhere/jobs/three");
    fixture.reconcile().await;
    assert!(fixture.job().is_some(), "two active Jobs are below the limit");
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(fixture.condition(&a, "DeletionBlocked").0, "False");
}

/// One list before each batch checks for delete Jobs left by Kopiur.
const LEGACY_JOB_LISTS: usize = 1;

#[tokio::test]
async fn jobs_are_counted_only_with_a_limit() {
    for (cap, lists) in [(0, LEGACY_JOB_LISTS), (3, LEGACY_JOB_LISTS + 1)] {
        let mut fixture = Fixture::new(10);
        fixture.ctx.settings.max_concurrent_delete_jobs = cap;
        fixture.snapshot("a", json!({}));
        fixture.reconcile().await;
        assert!(fixture.job().is_some());
        let reads = fixture.server.reads("/apis/batch/v1/jobs");
        assert_eq!(reads, lists, "cap {cap}");
    }
}

// Exclusive access.

fn writer(fixture: &Fixture, name: &str) -> String {
    let path = format!("{JOBS}/{name}");
    fixture.server.put(
        &path,
        json!({
            "metadata": {
                "name": name, "namespace": "backup",
                "labels": {
                    "kopiur.home-operations.com/op": "snapshot-backup", "app.kubernetes.io/managed-by": "holdfast",
                    "kopiur.home-operations.com/owner-uid": format!("run-{name}"),
                },
                "annotations": {
                    "kopiur.home-operations.com/job-owner": name, "kopiur.home-operations.com/backup-repository-id": "id",
                },
            },
            "spec": {}, "status": { "active": 1 },
        }),
    );
    path
}

fn lease_time(fixture: &Fixture, which: &str) -> Option<Timestamp> {
    let lease = fixture.lease()?;
    let at = &lease["metadata"]["annotations"][format!("kopiur.home-operations.com/{which}")];
    at.as_str()?.parse().ok()
}

#[tokio::test]
async fn batch_waits_for_running_backups() {
    let fixture = Fixture::with_kopia();
    fixture.snapshot("a", json!({}));
    let path = writer(&fixture, "nightly");
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    let (status, reason, _) = fixture.condition(&a, "DeletionBlocked");
    assert_eq!((status.as_str(), reason.as_str()), ("True", "RepositoryBusy"));
    fixture.assert_cause(
        &a,
        "DeletionBlocked",
        "RepositoryBusy",
        "waiting for running backups",
    );
    let since = lease_time(&fixture, "deletion-waiting-since").expect("the wait must survive a restart");
    fixture.reconcile().await;
    assert_eq!(lease_time(&fixture, "deletion-waiting-since"), Some(since));
    fixture.server.edit(&path, |job| {
        job["status"] = json!({ "conditions": [{ "type": "Complete", "status": "True" }] });
    });
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
    assert_eq!(lease_time(&fixture, "deletion-waiting-since"), None);
}

#[tokio::test]
async fn batch_runs_concurrently_after_ten_minutes() {
    let fixture = Fixture::with_kopia();
    fixture.snapshot("a", json!({}));
    writer(&fixture, "endless");
    fixture.reconcile().await;
    let lease = fixture.lease_path();
    let long_ago = (Timestamp::now() - SignedDuration::from_mins(11)).to_string();
    fixture.server.edit(&lease, |l| {
        l["metadata"]["annotations"]["kopiur.home-operations.com/deletion-waiting-since"] = json!(long_ago);
    });
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
}

#[tokio::test]
async fn preflight_finds_uncached_backup_job() {
    let fixture = Fixture::with_kopia();
    fixture.snapshot("a", json!({}));
    let path = writer(&fixture, "nightly");
    fixture.forget_job(&path);
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "found by the uncached read");
}

#[tokio::test]
async fn non_exclusive_engine_ignores_backups() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    writer(&fixture, "nightly");
    fixture.reconcile().await;
    let uids = members_of(&fixture);
    assert_eq!(uids, ["u-a"]);
    assert_eq!(fixture.server.reads("/apis/batch/v1/jobs"), LEGACY_JOB_LISTS);
}

fn members_of(fixture: &Fixture) -> Vec<String> {
    let jobs = fixture.server.writes(&Method::POST, JOBS);
    members(&jobs.last().unwrap().body)
}

#[tokio::test]
async fn backup_waits_for_batch_then_has_priority() {
    let fixture = Fixture::with_kopia();
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture.run("nightly");
    // The delete Job is not cached, but the lock names it.
    fixture.forget_job(&path);
    fixture.reconcile_snapshot("nightly").await;
    fixture.reconcile_snapshot("nightly").await;
    assert!(
        fixture.server.get(&format!("{JOBS}/nightly")).is_none(),
        "deferred"
    );
    let run = fixture.server.get(&snapshot_path("nightly")).unwrap();
    let (_, reason, message) = fixture.condition(&run, "Ready");
    assert_eq!(reason, "RepositoryBusy");
    assert!(message.contains("Waiting for backup deletion"), "{message}");

    fixture.snapshot("b", json!({}));
    fixture.finish(&path, Some("D"), None);
    fixture.reconcile().await;
    assert!(lease_time(&fixture, "last-batch-finished-at").is_some());
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "the deferred backup has priority");
    let b = fixture.server.get(&snapshot_path("b")).unwrap();
    fixture.assert_cause(
        &b,
        "DeletionBlocked",
        "RepositoryBusy",
        "previous delete Job delayed",
    );
    fixture.reconcile_snapshot("nightly").await;
    let backup = fixture.server.get(&format!("{JOBS}/nightly")).expect("begun");
    assert_eq!(
        backup["metadata"]["annotations"]["kopiur.home-operations.com/backup-repository-id"],
        "id"
    );
    fixture.reconcile().await;
    let b = fixture.server.get(&snapshot_path("b")).unwrap();
    // The backup has not started.
    fixture.assert_cause(
        &b,
        "DeletionBlocked",
        "RepositoryBusy",
        "previous delete Job delayed",
    );
    fixture.server.edit(&format!("{JOBS}/nightly"), |job| {
        job["status"] = json!({ "active": 1, "ready": 1 });
    });
    fixture.reconcile().await;
    let b = fixture.server.get(&snapshot_path("b")).unwrap();
    fixture.assert_cause(
        &b,
        "DeletionBlocked",
        "RepositoryBusy",
        "waiting for running backups",
    );
}

#[tokio::test]
async fn unstartable_batch_defers_backups_at_most_five_minutes() {
    let fixture = Fixture::with_kopia();
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (path, _) = fixture.job().unwrap();
    fixture.run("nightly");
    fixture.reconcile_snapshot("nightly").await;
    fixture.reconcile_snapshot("nightly").await;
    assert!(fixture.server.get(&format!("{JOBS}/nightly")).is_none());
    fixture
        .server
        .set_created(&path, Timestamp::now() - SignedDuration::from_mins(6));
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "withdrawn");
    fixture.reconcile().await;
    fixture.reconcile_snapshot("nightly").await;
    assert!(fixture.server.get(&format!("{JOBS}/nightly")).is_some());
}
