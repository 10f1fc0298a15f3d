//! Tests that the fields of `spec.schedule` take effect.

use crate::fake_api::Write;
use crate::fixture::{Fixture, settle, snapshot_path};
use crate::jobs::pod_fields::policy_path;
use axum::http::Method;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::schedule;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const NIGHTLY: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/snapshotschedules/nightly";

/// Reconciles a schedule whose slot was due `due` ago. Returns the number of Snapshots created and
/// `nextSchedule`.
async fn made(times: Value, due: Option<SignedDuration>) -> (usize, Value) {
    let fixture = Fixture::new(10);
    fixture.run("a");
    fixture.server.remove(&snapshot_path("a"));
    assert!(fixture.server.get(&policy_path()).is_some());
    let mut status = json!({});
    if let Some(ago) = due {
        let at = (Timestamp::now() - ago)
            .strftime("%Y-%m-%dT%H:%M:%SZ")
            .to_string();
        status["nextSchedule"] = json!({
            "at": at, "cron": times["cron"], "timezone": times["timezone"], "jitter": times["jitter"],
        });
    }
    fixture.server.put(
        NIGHTLY,
        json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule",
            "metadata": {
                "name": "nightly", "namespace": "backup", "uid": "sched", "generation": 1,
                "creationTimestamp": Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
                "finalizers": ["kopiur.home-operations.com/schedule-cleanup"],
            },
            "spec": { "policyRef": { "name": "p" }, "schedule": times },
            "status": status,
        }),
    );
    let key = ObjectKey::new("backup", "nightly");
    settle(&fixture, async || {
        schedule::reconcile(&fixture.ctx, &key).await.expect("reconcile")
    })
    .await;
    let of_schedule = |write: &&Write| write.path.ends_with("/snapshots");
    let made = fixture.server.writes(&Method::POST, "/snapshots");
    (
        made.iter().filter(of_schedule).count(),
        fixture.server.get(NIGHTLY).unwrap()["status"]["nextSchedule"].clone(),
    )
}

#[tokio::test]
async fn schedule_fields_take_effect() {
    let minutes = SignedDuration::from_mins;
    let times = |with: Value| {
        let mut times = json!({ "cron": "0 3 1 * *" });
        crate::jobs::pod_fields::merge(&mut times, &with);
        times
    };
    assert_eq!(
        made(times(json!({})), Some(minutes(30))).await.0,
        1,
        "a slot that is due"
    );
    let late = json!({ "startingDeadlineSeconds": 60 });
    assert_eq!(
        made(times(late), Some(minutes(30))).await.0,
        0,
        "too late for its deadline"
    );
    let suspended = json!({ "suspend": true });
    assert_eq!(made(times(suspended), Some(minutes(30))).await.0, 0);
    assert_eq!(
        made(times(json!({})), None).await.0,
        0,
        "the first slot is to come"
    );
    assert_eq!(made(times(json!({ "runOnCreate": true })), None).await.0, 1);
    let at = |next: &Value| next["at"].as_str().unwrap().to_owned();
    let next = made(times(json!({})), None).await.1;
    assert!(at(&next).ends_with("-01T03:00:00Z"), "{next}");
    let next = made(json!({ "cron": "15 4 2 * *" }), None).await.1;
    assert!(at(&next).ends_with("-02T04:15:00Z"), "{next}");
    let next = made(times(json!({ "timezone": "Asia/Kolkata" })), None).await.1;
    assert!(at(&next).ends_with("T21:30:00Z"), "{next}");
    let with = made(times(json!({ "jitter": "24h" })), None).await.1;
    assert!(!at(&with).ends_with("-01T03:00:00Z"), "{with}");
}
