//! Tests for SnapshotSchedule deletion. The last value of `onScheduleDelete` applies, even if it was set just
//! before the deletion.

use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::schedule;
use serde_json::{Value, json};

const FINALIZER: &str = "kopiur.home-operations.com/schedule-cleanup";

fn owner() -> Value {
    json!([{ "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule", "name": "nightly", "uid": "sched" }])
}

impl Fixture {
    /// Creates a schedule with its finalizer and `onScheduleDelete` set to `mode`.
    fn nightly(&self, mode: &str) -> String {
        let path = self.schedule("nightly", "sched");
        self.server.edit(&path, |s| {
            s["metadata"]["finalizers"] = json!([FINALIZER]);
            s["spec"]["deletion"] = json!({ "onScheduleDelete": mode });
        });
        path
    }

    /// Creates a Snapshot of the schedule with `onScheduleDelete` set to `mode`.
    fn scheduled(&self, name: &str, mode: &str, deleting: bool) {
        self.snapshot(name, owner());
        self.server.edit(&snapshot_path(name), |s| {
            s["spec"]["onScheduleDelete"] = json!(mode);
            if !deleting {
                s["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
            }
        });
    }

    async fn reconcile_schedule(&self) {
        schedule::reconcile(&self.ctx, &ObjectKey::new("backup", "nightly"))
            .await
            .expect("reconcile");
    }

    fn snapshot_mode(&self, name: &str) -> Value {
        self.server.get(&snapshot_path(name)).unwrap()["spec"]["onScheduleDelete"].clone()
    }
}

fn delete(fixture: &Fixture, path: &str) {
    fixture.server.edit(path, |s| {
        s["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    });
}

#[tokio::test]
async fn finalizer_is_added_before_first_snapshot() {
    let fixture = Fixture::new(10);
    let path = fixture.schedule("nightly", "sched");
    fixture.reconcile_schedule().await;
    assert_eq!(
        fixture.server.get(&path).unwrap()["metadata"]["finalizers"],
        json!([FINALIZER])
    );
    assert!(fixture.server.writes(&Method::POST, "/snapshots").is_empty());
}

/// The schedule is changed from Delete to Retain and deleted before the next reconcile.
#[tokio::test]
async fn change_to_retain_just_before_deletion_applies() {
    let fixture = Fixture::new(10);
    let path = fixture.nightly("Retain");
    for name in ["a", "b"] {
        fixture.scheduled(name, "Delete", false);
    }
    delete(&fixture, &path);
    fixture.reconcile_schedule().await;
    assert!(
        fixture.server.get(&path).is_none(),
        "the schedule is released once its Snapshots are updated"
    );
    for name in ["a", "b"] {
        assert_eq!(fixture.snapshot_mode(name), "Retain");
        // Simulate garbage collection.
        fixture.scheduled(name, "Retain", true);
    }
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
    let events = fixture.server.writes(&Method::POST, "/events");
    assert!(events.len() == 2 && events[0].body["reason"] == "SnapshotRetainedOnScheduleDelete");
}

/// With foreground deletion, the deletion queue can see the Snapshots before the schedule has updated them.
#[tokio::test]
async fn queue_reads_mode_from_terminating_schedule() {
    for only_live in [false, true] {
        let fixture = Fixture::new(10);
        let path = fixture.nightly(if only_live { "Delete" } else { "Retain" });
        delete(&fixture, &path);
        fixture.scheduled("a", "Delete", true);
        if only_live {
            // Only the live read before Job creation sees this edit.
            fixture.server.edit_uncached(&path, |s| {
                s["spec"]["deletion"] = json!({ "onScheduleDelete": "Retain" });
            });
        }
        fixture.reconcile().await;
        assert!(
            fixture.server.writes(&Method::POST, JOBS).is_empty(),
            "{only_live}"
        );
        assert_eq!(fixture.server.get(&snapshot_path("a")).is_none(), !only_live);
    }
}

#[tokio::test]
async fn recreated_schedule_does_not_affect_old_snapshots() {
    let fixture = Fixture::new(10);
    fixture.nightly("Retain");
    fixture.scheduled("a", "Delete", true);
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["ownerReferences"][0]["uid"] = json!("before");
    });
    fixture.reconcile().await;
    assert!(fixture.job().is_some(), "the Snapshot's own setting is Delete");
}

#[tokio::test]
async fn change_to_delete_propagates_and_counts_toward_breaker() {
    let fixture = Fixture::new(2);
    let path = fixture.nightly("Delete");
    for name in ["a", "b"] {
        fixture.scheduled(name, "Retain", false);
    }
    delete(&fixture, &path);
    fixture.reconcile_schedule().await;
    assert!(fixture.server.get(&path).is_none());
    for name in ["a", "b"] {
        assert_eq!(fixture.snapshot_mode(name), "Delete");
        fixture.scheduled(name, "Delete", true);
    }
    fixture.reconcile().await;
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(fixture.condition(&repository, "MassDeletionHeld").0, "True");
    assert!(fixture.job().is_none());
}

#[tokio::test]
async fn unknown_mode_retains_data() {
    let fixture = Fixture::new(10);
    let path = fixture.nightly("AskFirst");
    fixture.scheduled("a", "Delete", false);
    delete(&fixture, &path);
    fixture.reconcile_schedule().await;
    assert_eq!(fixture.snapshot_mode("a"), "Retain");
}

#[tokio::test]
async fn failure_to_propagate_retain_blocks_schedule_deletion() {
    for (schedule_mode, snapshot_mode, stays) in [("Retain", "Delete", true), ("Delete", "Retain", false)] {
        let fixture = Fixture::new(10);
        let path = fixture.nightly(schedule_mode);
        fixture.scheduled("a", snapshot_mode, false);
        delete(&fixture, &path);
        fixture
            .server
            .on_write(|write, _| (write.path == snapshot_path("a")).then_some(StatusCode::FORBIDDEN));
        fixture.reconcile_schedule().await;
        assert_eq!(fixture.server.get(&path).is_some(), stays, "{schedule_mode}");
        fixture.server.on_write(|_, _| None);
        fixture.reconcile_schedule().await;
        assert!(fixture.server.get(&path).is_none());
    }
}

#[tokio::test]
async fn snapshots_of_other_schedule_are_untouched() {
    let fixture = Fixture::new(10);
    let path = fixture.nightly("Retain");
    fixture.scheduled("a", "Delete", false);
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"]["ownerReferences"][0]["uid"] = json!("another");
    });
    delete(&fixture, &path);
    fixture.reconcile_schedule().await;
    assert_eq!(fixture.snapshot_mode("a"), "Delete");
    assert!(fixture.server.get(&path).is_none());
}

/// Prunes caused by `failedJobsHistoryLimit` do not count toward the breaker.
#[tokio::test]
async fn failed_snapshots_beyond_limit_are_pruned() {
    let fixture = Fixture::new(1);
    let path = fixture.nightly("Retain");
    fixture
        .server
        .edit(&path, |s| s["spec"]["failedJobsHistoryLimit"] = json!(2));
    for n in 0..4 {
        let name = format!("f{n}");
        fixture.scheduled(&name, "Retain", false);
        // Keep the snapshot ID, because Snapshots without data never count toward the breaker.
        fixture.server.edit(&snapshot_path(&name), |s| {
            s["status"]["phase"] = json!("Failed");
            s["status"]["timing"] = json!({ "endTime": format!("2026-01-0{}T00:00:00Z", n + 1) });
        });
    }
    fixture.scheduled("well", "Retain", false);
    fixture.reconcile_schedule().await;
    let deleting = |name: &str| {
        let snapshot = fixture.server.get(&snapshot_path(name)).unwrap();
        !snapshot["metadata"]["deletionTimestamp"].is_null()
    };
    assert!(deleting("f0") && deleting("f1"));
    assert!(!deleting("f2") && !deleting("f3") && !deleting("well"));
    let f0 = fixture.server.get(&snapshot_path("f0")).unwrap();
    let annotations = &f0["metadata"]["annotations"];
    assert_eq!(
        annotations["kopiur.home-operations.com/pruned-by"],
        "failed-history"
    );
    assert!(annotations["kopiur.home-operations.com/pruned-at"].is_string());
    // Two external deletions would be held at this threshold.
    fixture.reconcile().await;
    for path in [repository_path(), snapshot_path("f0"), snapshot_path("f1")] {
        let object = fixture.server.get(&path).unwrap();
        let conditions = object["status"]["conditions"].as_array().into_iter().flatten();
        let held = ["MassDeletionHeld", "DeletionHeld"].map(Value::from);
        let mut held = conditions.filter(|c| held.contains(&c["type"]) && c["status"] == "True");
        assert_eq!(held.next(), None, "{path}");
    }
    let (_, job) = fixture.job().expect("delete Job");
    let members = &job["metadata"]["annotations"]["kopiur.home-operations.com/delete-members"];
    assert_eq!(members, "u-f0,u-f1");
}

/// Simulates a third-party webhook that keeps rejecting writes to some Snapshots.
#[tokio::test]
async fn rejected_snapshot_write_does_not_block_schedule() {
    let fixture = Fixture::new(10);
    fixture.run("any");
    fixture.server.remove(&snapshot_path("any"));
    let path = fixture.nightly("Delete");
    for name in ["a", "b", "c"] {
        fixture.scheduled(name, "Retain", false);
    }
    for (name, hour) in [("f1", 1), ("f2", 2), ("f3", 3)] {
        fixture.scheduled(name, "Delete", false);
        fixture.server.edit(&snapshot_path(name), |s| {
            s["status"] = json!({ "phase": "Failed", "timing": { "endTime": format!("2026-01-01T0{hour}:00:00Z") } });
        });
    }
    let slot = (jiff::Timestamp::now() - jiff::SignedDuration::from_secs(5)).to_string();
    fixture.server.edit(&path, |s| {
        s["spec"]["failedJobsHistoryLimit"] = json!(1);
        let times = s["spec"]["schedule"].clone();
        s["status"] = json!({ "nextSchedule": { "at": slot, "cron": times["cron"] } });
    });
    fixture.server.on_write(|write, _| {
        let rejected = ["/snapshots/a", "/snapshots/f1"]
            .iter()
            .any(|p| write.path.ends_with(p));
        rejected.then_some(StatusCode::UNPROCESSABLE_ENTITY)
    });
    fixture.reconcile_schedule().await;
    assert_eq!(fixture.snapshot_mode("a"), "Retain");
    for name in ["b", "c"] {
        assert_eq!(fixture.snapshot_mode(name), "Delete", "{name}");
    }
    let f2 = fixture.server.get(&snapshot_path("f2"));
    assert!(f2.is_none_or(|s| !s["metadata"]["deletionTimestamp"].is_null()));
    assert_eq!(
        fixture.server.writes(&Method::POST, "/snapshots").len(),
        1,
        "the scheduled backup should be created"
    );
}
