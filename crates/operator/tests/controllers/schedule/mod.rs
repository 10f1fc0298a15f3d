//! Tests for SnapshotSchedule: policy selectors, concurrency policies and defaults inherited from
//! repositories.

mod retries;
mod spec_fields;

use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::controllers::reconcile_snapshot;
use holdfast_operator::{health, retention, schedule};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::sync::LazyLock;

const GROUP: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup";
const BY: &str = "kopiur.home-operations.com/pruned-by";

fn schedule_path() -> String {
    format!("{GROUP}/snapshotschedules/nightly")
}

/// A cron expression that last fired two minutes ago, so that no further run becomes due during a test.
pub static EVERY_TEN_MINUTES: LazyLock<String> =
    LazyLock::new(|| format!("{}-59/10 * * * *", (Timestamp::now().as_second() / 60 - 2) % 10));

/// Returns a time 30 seconds ago.
fn due() -> String {
    (Timestamp::now() - SignedDuration::from_secs(30))
        .strftime("%Y-%m-%dT%H:%M:%SZ")
        .to_string()
}

impl Fixture {
    fn policy_of(&self, name: &str, change: impl FnOnce(&mut Value)) {
        let mut policy = json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
            "metadata": {
                "name": name, "namespace": "backup", "uid": format!("p-{name}"), "generation": 1,
                "labels": { "tier": "gold" },
                "finalizers": ["kopiur.home-operations.com/policy-cleanup"],
            },
            "spec": { "repository": { "name": "nas" }, "copyMethod": "Direct", "sources": [{ "pvc": { "name": name } }] },
        });
        change(&mut policy);
        self.server
            .put(&format!("{GROUP}/snapshotpolicies/{name}"), policy);
        self.server.put(
            &format!("/api/v1/namespaces/backup/persistentvolumeclaims/{name}"),
            json!({ "metadata": { "name": name } }),
        );
    }

    /// Creates a schedule whose next run is due.
    pub fn due_schedule(&self, spec: Value) {
        let slot = due();
        let zone = spec["schedule"]["timezone"].clone();
        self.server.put(
            &schedule_path(),
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotSchedule",
                "metadata": {
                    "name": "nightly", "namespace": "backup", "uid": "sched", "generation": 1,
                    "finalizers": ["kopiur.home-operations.com/schedule-cleanup"],
                },
                "spec": spec,
                "status": { "nextSchedule": { "at": slot, "cron": *EVERY_TEN_MINUTES, "timezone": zone } },
            }),
        );
    }

    pub async fn schedule_now(&self) {
        self.try_schedule().await.expect("reconcile");
    }

    async fn try_schedule(&self) -> Result<(), holdfast_operator::context::Error> {
        let key = ObjectKey::new("backup", "nightly");
        schedule::reconcile(&self.ctx, &key).await.map(drop)
    }

    /// Returns all Snapshots, including terminating ones.
    pub fn children(&self) -> Vec<Value> {
        let all = self.server.under(&format!("{GROUP}/snapshots"));
        all.into_iter().map(|(_, s)| s).collect()
    }

    fn event_count(&self, reason: &str) -> usize {
        let events = self.server.writes(&Method::POST, "/events");
        events.iter().filter(|e| e.body["reason"] == reason).count()
    }

    fn schedule_condition(&self, kind: &str) -> (String, String, String) {
        let schedule = self.server.get(&schedule_path()).unwrap();
        self.condition(&schedule, kind)
    }

    /// Starts the backup Job of a Snapshot, marks it running and returns its path.
    async fn begin(&self, name: &str) -> String {
        self.reconcile_snapshot(name).await;
        self.reconcile_snapshot(name).await;
        let path = format!("{JOBS}/{name}");
        self.server
            .edit(&path, |job| job["status"] = json!({ "active": 1, "ready": 1 }));
        path
    }
}

fn named(replace: &str) -> Value {
    json!({
        "policyRef": { "name": "web" },
        "schedule": { "cron": *EVERY_TEN_MINUTES, "concurrencyPolicy": replace },
    })
}

fn selecting() -> Value {
    json!({
        "policySelector": { "matchLabels": { "tier": "gold" } },
        "schedule": { "cron": *EVERY_TEN_MINUTES, "concurrencyPolicy": "Forbid" },
    })
}

#[tokio::test]
async fn invalid_schedule_is_stalled_and_names_the_field() {
    for (field, value) in [
        ("cron", "61 * * * *"),
        ("cron", "0 0 30 2 *"),
        ("timezone", "Europe/Atlantis"),
    ] {
        let fixture = Fixture::new(10);
        fixture.policy_of("db", |_| {});
        let mut spec = selecting();
        spec["schedule"][field] = json!(value);
        fixture.due_schedule(spec);
        settle(&fixture, async || fixture.schedule_now().await).await;
        let schedule = fixture.server.get(&schedule_path()).unwrap();
        assert_eq!(fixture.condition(&schedule, "Stalled").0, "True", "{value}");
        fixture.assert_cause(
            &schedule,
            "Stalled",
            "InvalidSchedule",
            &format!("spec.schedule.{field}"),
        );
        assert!(fixture.children().is_empty(), "{value}");
    }
}

#[tokio::test]
async fn each_selected_policy_gets_one_snapshot() {
    let fixture = Fixture::new(10);
    fixture.policy_of("db", |p| p["spec"]["defaultDeletionPolicy"] = json!("Retain"));
    fixture.policy_of("web", |_| {});
    fixture.policy_of("suspended", |p| p["spec"]["suspend"] = json!(true));
    fixture.policy_of("iron", |p| p["metadata"]["labels"]["tier"] = json!("iron"));
    fixture.due_schedule(selecting());
    fixture.schedule_now().await;
    let children = fixture.children();
    let of = |policy: &str| children.iter().find(|c| c["spec"]["policyRef"]["name"] == policy);
    assert_eq!(children.len(), 2, "only matching, unsuspended policies run");
    // Snapshots inherit the policy's `defaultDeletionPolicy`.
    assert_eq!(of("db").unwrap()["spec"]["deletionPolicy"], "Retain");
    assert_eq!(of("web").unwrap()["spec"]["deletionPolicy"], "Delete");
    for child in &children {
        assert_eq!(child["status"]["phase"], "Pending");
        assert_eq!(child["metadata"]["ownerReferences"][0]["uid"], "sched");
    }
    let schedule = fixture.server.get(&schedule_path()).unwrap();
    assert!(schedule["status"]["lastSchedule"]["snapshotRef"].is_null());
    fixture.schedule_now().await;
    assert_eq!(fixture.children().len(), 2, "the run must not repeat");
    // A deleted Snapshot is not recreated for the same scheduled time.
    let name = of("web").unwrap()["metadata"]["name"]
        .as_str()
        .unwrap()
        .to_owned();
    fixture.server.remove(&snapshot_path(&name));
    fixture.schedule_now().await;
    assert_eq!(fixture.children().len(), 1);
}

#[tokio::test]
async fn requests_per_backup_do_not_grow_with_the_schedules_that_are_due() {
    let mut fixture = Fixture::new(10);
    fixture.ctx.settings.max_concurrent_jobs = 2;
    fixture.due_schedule(named("Forbid"));
    let mut requests = Vec::new();
    for name in (0..50).map(|n| format!("app-{n:02}")) {
        fixture.policy_of(&name, |_| {});
        let mut due = fixture.server.get(&schedule_path()).unwrap();
        for field in ["/metadata/name", "/metadata/uid", "/spec/policyRef/name"] {
            *due.pointer_mut(field).unwrap() = json!(name);
        }
        fixture
            .server
            .put(&format!("{GROUP}/snapshotschedules/{name}"), due);

        let before = fixture.server.request_count();
        schedule::reconcile(&fixture.ctx, &ObjectKey::new("backup", name))
            .await
            .unwrap();
        let snapshot = fixture.children().pop().unwrap();
        fixture.runs(snapshot["metadata"]["name"].as_str().unwrap()).await;
        requests.push(fixture.server.request_count() - before);
    }
    assert_eq!(fixture.children().len(), 50);
    assert_eq!(fixture.server.under(JOBS).len(), 2);
    let waiting = &requests[2..];
    assert!(waiting.iter().all(|count| *count <= waiting[0]), "{requests:?}");
}

#[tokio::test]
async fn active_backup_does_not_block_other_policies() {
    let fixture = Fixture::new(10);
    fixture.policy_of("db", |_| {});
    fixture.policy_of("web", |_| {});
    fixture.due_schedule(selecting());
    fixture.schedule_now().await;
    let db = |c: &&Value| c["spec"]["policyRef"]["name"] == "db";
    let first = fixture.children();
    let busy = first.iter().find(db).unwrap()["metadata"]["name"]
        .as_str()
        .unwrap()
        .to_owned();
    for child in &first {
        let name = child["metadata"]["name"].as_str().unwrap();
        if name != busy {
            fixture.server.edit(&snapshot_path(name), |s| {
                s["status"]["phase"] = json!("Succeeded")
            });
        }
    }
    let later = (Timestamp::now() - SignedDuration::from_secs(5)).to_string();
    fixture.server.edit(&schedule_path(), |s| {
        s["status"]["nextSchedule"]["at"] = json!(later);
    });
    fixture.schedule_now().await;
    assert_eq!(fixture.children().len(), 3, "only web gets another Snapshot");
    assert_eq!(fixture.children().iter().filter(db).count(), 1);
    assert_eq!(fixture.event_count("WaitingForBackup"), 1);
}

#[tokio::test]
async fn replaced_backup_is_stopped_without_deleting_data() {
    for committed in [false, true] {
        let fixture = Fixture::new(1);
        fixture.policy_of("web", |_| {});
        fixture.due_schedule(named("Forbid"));
        fixture.schedule_now().await;
        let old = fixture.children()[0]["metadata"]["name"]
            .as_str()
            .unwrap()
            .to_owned();
        let job = fixture.begin(&old).await;
        let running = fixture.server.get(&snapshot_path(&old)).unwrap();
        assert_eq!(running["status"]["phase"], "Running");
        let later = (Timestamp::now() - SignedDuration::from_secs(5)).to_string();
        fixture.server.edit(&schedule_path(), |s| {
            s["spec"] = named("Replace");
            s["status"]["nextSchedule"]["at"] = json!(later);
        });
        if committed {
            // The mover has just succeeded, but the result is not recorded yet.
            let message = json!({
                "version": 1, "uniqueId": "id",
                "result": { "backedUp": { "taken": 1, "first": {
                    "uid": running["metadata"]["uid"], "snapshotId": "abc",
                    "startTime": "2026-01-01T00:00:00Z", "endTime": "2026-01-01T00:01:00Z",
                    "sizeBytes": 1, "filesNew": 1, "filesModified": 0, "filesUnchanged": 0,
                } } },
            });
            fixture.end(&job, &message.to_string(), true);
        }
        fixture.schedule_now().await;
        let children = fixture.children();
        assert_eq!(
            children.len(),
            2,
            "the new Snapshot is created before the old one is removed"
        );
        let replaced = fixture.server.get(&snapshot_path(&old)).unwrap();
        assert!(!replaced["metadata"]["deletionTimestamp"].is_null());
        assert_eq!(replaced["metadata"]["annotations"][BY], "replaced-run");
        assert_eq!(fixture.event_count("ReplacedActiveRun"), 1);
        fixture.schedule_now().await;
        assert_eq!(
            fixture.children().len(),
            2,
            "the new Snapshot must not be replaced"
        );
        fixture.reconcile().await;
        if !committed {
            assert_eq!(
                fixture.server.get(&job).unwrap()["spec"]["suspend"],
                true,
                "stopped"
            );
            fixture.server.edit(&job, |j| {
                j["status"] = json!({ "conditions": [{ "type": "Suspended", "status": "True" }] });
            });
        }
        fixture.reconcile().await;
        fixture.reconcile().await;
        assert!(
            fixture.server.get(&snapshot_path(&old)).is_none(),
            "the old Snapshot should be gone (committed: {committed})"
        );
        assert!(fixture.job().is_none(), "no data should be deleted");
        let statuses = fixture
            .server
            .writes(&Method::PATCH, &format!("snapshots/{old}/status"));
        let recorded = |w: &crate::fake_api::Write| w.body["status"]["snapshot"]["kopiaSnapshotID"] == "abc";
        assert_eq!(
            statuses.iter().any(recorded),
            committed,
            "a committed result is recorded"
        );
        let repository = fixture.server.get(&repository_path()).unwrap();
        assert!(repository["status"]["deletionProtection"]["latestHeldDeletionAt"].is_null());
    }
}

#[tokio::test]
async fn interrupted_replace_keeps_backup_that_has_since_finished() {
    let fixture = Fixture::new(10);
    fixture.policy_of("web", |_| {});
    fixture.due_schedule(named("Forbid"));
    fixture.schedule_now().await;
    let old = fixture.children()[0]["metadata"]["name"]
        .as_str()
        .unwrap()
        .to_owned();
    fixture.begin(&old).await;
    let later = (Timestamp::now() - SignedDuration::from_secs(5)).to_string();
    fixture.server.edit(&schedule_path(), |s| {
        s["spec"] = named("Replace");
        s["status"]["nextSchedule"]["at"] = json!(later);
    });
    // Fail after the new Snapshot is created.
    let path = snapshot_path(&old);
    let rejected = path.clone();
    fixture
        .server
        .on_write(move |write, _| (write.path == rejected).then_some(StatusCode::INTERNAL_SERVER_ERROR));
    assert!(fixture.try_schedule().await.is_err());
    fixture.server.on_write(|_, _| None);
    assert_eq!(fixture.children().len(), 2);
    // The old backup finishes before the retry.
    fixture
        .server
        .edit(&path, |s| s["status"]["phase"] = json!("Succeeded"));
    fixture.schedule_now().await;
    assert_eq!(
        fixture.children().len(),
        2,
        "the new Snapshot must not be duplicated"
    );
    let old = fixture.server.get(&path).unwrap();
    assert!(old["metadata"]["deletionTimestamp"].is_null() && old["metadata"]["annotations"][BY].is_null());
}

#[tokio::test]
async fn schedule_is_active_although_its_run_on_creation_is_always_rejected() {
    let fixture = Fixture::new(10);
    fixture.policy_of("web", |_| {});
    let mut spec = named("Forbid");
    spec["schedule"]["runOnCreate"] = json!(true);
    fixture.due_schedule(spec);
    fixture.server.edit(&schedule_path(), |schedule| {
        schedule["metadata"]["creationTimestamp"] = json!(due());
        schedule["status"] = json!({});
    });
    fixture.server.on_write(|write, _| {
        write
            .path
            .ends_with("/snapshots")
            .then_some(StatusCode::FORBIDDEN)
    });
    fixture.schedule_now().await;
    assert!(fixture.try_schedule().await.is_err());
    // Without this time, the backups would never become overdue.
    let schedule = fixture.server.get(&schedule_path()).unwrap();
    assert!(schedule["status"]["activeSince"].is_string(), "{schedule}");
}

#[tokio::test]
async fn run_on_creation_waits_for_a_policy_whose_repository_has_schedule_defaults() {
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |repository| {
        repository["spec"]["scheduleDefaults"] = json!({ "timezone": "Asia/Kolkata" });
    });
    let mut spec = named("Forbid");
    spec["schedule"]["runOnCreate"] = json!(true);
    fixture.due_schedule(spec);
    fixture
        .server
        .set_created(&schedule_path(), due().parse().unwrap());
    fixture
        .server
        .edit(&schedule_path(), |schedule| schedule["status"] = json!({}));
    settle(&fixture, async || fixture.schedule_now().await).await;

    fixture.policy_of("web", |_| {});
    settle(&fixture, async || fixture.schedule_now().await).await;

    assert_eq!(fixture.children().len(), 1);
    let schedule = fixture.server.get(&schedule_path()).unwrap();
    assert_eq!(schedule["status"]["nextSchedule"]["timezone"], "Asia/Kolkata");
}

#[tokio::test]
async fn time_zone_and_jitter_default_from_repository() {
    let fixture = Fixture::new(10);
    fixture.policy_of("web", |_| {});
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["scheduleDefaults"] = json!({ "timezone": "Asia/Kolkata", "jitter": "5m" });
    });
    fixture.due_schedule(json!({
        "policyRef": { "name": "web" },
        "schedule": { "cron": "0 3 * * *", "concurrencyPolicy": "Forbid" },
    }));
    fixture.schedule_now().await;
    let schedule = fixture.server.get(&schedule_path()).unwrap();
    let next = &schedule["status"]["nextSchedule"];
    assert_eq!(
        (&next["timezone"], &next["jitter"]),
        (&json!("Asia/Kolkata"), &json!("5m"))
    );
    let at: Timestamp = next["at"].as_str().unwrap().parse().unwrap();
    let after_midnight = at.as_second().rem_euclid(86_400);
    let three_in_kolkata = 21 * 3600 + 30 * 60;
    assert!(
        (three_in_kolkata..three_in_kolkata + 300).contains(&after_midnight),
        "{at}"
    );
    assert_eq!(
        fixture.children().len(),
        0,
        "a changed schedule recomputes the next run"
    );

    // The next run does not change while the repository is unavailable.
    fixture
        .server
        .edit(&repository_path(), |r| r["status"]["phase"] = json!("Pending"));
    fixture.forget_repository();
    fixture.schedule_now().await;
    let still = fixture.server.get(&schedule_path()).unwrap();
    assert_eq!(still["status"]["nextSchedule"]["at"], next["at"]);
}

#[tokio::test]
async fn conflicting_time_zone_defaults_are_reported() {
    let fixture = Fixture::new(10);
    fixture.policy_of("db", |p| p["spec"]["repository"]["name"] = json!("other"));
    fixture.policy_of("web", |_| {});
    let mut other = fixture.server.get(&repository_path()).unwrap();
    other["metadata"] = json!({ "name": "other", "namespace": "backup" });
    other["spec"]["scheduleDefaults"] = json!({ "timezone": "Asia/Kolkata" });
    let path = format!("{GROUP}/repositories/other");
    fixture.server.put(&path, other);
    fixture.due_schedule(selecting());
    fixture.schedule_now().await;
    let (status, reason, _) = fixture.schedule_condition("TimezoneDefaultAmbiguous");
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("True", "RepositoryDefaultsDisagree")
    );
    fixture
        .server
        .edit(&path, |r| r["spec"]["scheduleDefaults"] = json!({}));
    fixture.schedule_now().await;
    assert_eq!(fixture.schedule_condition("TimezoneDefaultAmbiguous").0, "False");
}

/// With `keepLatest: 1`, two Snapshots managed by a GitOps tool could prune each other forever.
#[tokio::test]
async fn recreating_pruned_snapshot_does_not_loop() {
    let fixture = Fixture::new(10);
    fixture.policy_of("p", |p| p["spec"]["retention"] = json!({ "keepLatest": 1 }));
    for (name, day) in [("one", 1), ("two", 2)] {
        fixture.run(name);
        fixture.policy_of("p", |p| p["spec"]["retention"] = json!({ "keepLatest": 1 }));
        fixture.server.edit(&snapshot_path(name), |s| {
            s["status"] = json!({
                "phase": "Succeeded", "origin": "manual",
                "timing": { "endTime": format!("2026-01-0{day}T00:00:00Z") },
                "snapshot": {
                    "kopiaSnapshotID": format!("id-{name}"),
                    "identity": { "username": "p", "hostname": "backup", "sourcePath": "/pvc/data" },
                },
                "resolved": { "repository": { "kind": "Repository", "name": "nas", "namespace": "backup" } },
            });
        });
    }
    let key = ObjectKey::new("backup", "p");
    retention::reconcile(&fixture.ctx, &key).await.expect("reconcile");
    let first = fixture.server.get(&snapshot_path("one")).unwrap();
    assert_eq!(first["metadata"]["annotations"][BY], "retention");
    let policy = fixture
        .server
        .get(&format!("{GROUP}/snapshotpolicies/p"))
        .unwrap();
    assert_eq!(
        policy["status"]["retention"]["recentlyPrunedManualSnapshots"][0]["name"],
        "one"
    );
    let writes = fixture.server.writes(&Method::PATCH, "");
    let position = |part: &str| writes.iter().position(|w| w.path.contains(part)).unwrap();
    assert!(
        position("snapshotpolicies/p/status") < position("snapshots/one"),
        "the name is recorded before the Snapshot is pruned"
    );
    fixture.server.remove(&snapshot_path("one"));
    // The tool keeps reapplying its manifest.
    let mut runs = 0;
    for _ in 0..3 {
        if fixture.server.get(&snapshot_path("one")).is_none() {
            fixture.server.put(
                &snapshot_path("one"),
                json!({
                    "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Snapshot",
                    "metadata": { "name": "one", "namespace": "backup", "uid": "again" },
                    "spec": { "policyRef": { "name": "p" } },
                }),
            );
        }
        let first = ObjectKey::new("backup", "one");
        for _ in 0..3 {
            reconcile_snapshot(&fixture.ctx, &first).await.expect("reconcile");
        }
        retention::reconcile(&fixture.ctx, &key).await.expect("reconcile");
        runs += fixture.server.writes(&Method::POST, JOBS).len();
    }
    assert_eq!(runs, 0);
    let first = fixture.server.get(&snapshot_path("one")).unwrap();
    assert_eq!(first["status"]["phase"], "Failed");
    assert_eq!(fixture.condition(&first, "Ready").1, "RecreatedAfterPrune");
    let two = fixture.server.get(&snapshot_path("two")).unwrap();
    assert!(two["metadata"]["deletionTimestamp"].is_null());
    // The recreated Snapshot has no data, so deleting it needs no Job.
    fixture.server.edit(&snapshot_path("one"), |s| {
        s["metadata"]["deletionTimestamp"] = json!(due());
    });
    fixture.reconcile().await;
    fixture.reconcile_unresolved().await;
    assert!(fixture.server.get(&snapshot_path("one")).is_none());
    assert!(fixture.job().is_none());
}

#[tokio::test]
async fn empty_or_failed_snapshot_can_always_be_deleted() {
    let status = |phase: &str, pin: Option<&str>| {
        let mut status = json!({ "phase": phase });
        if let Some(name) = pin {
            status["resolved"] = json!({
                "repository": { "kind": "Repository", "name": name, "namespace": "backup" },
            });
        }
        status
    };
    let cases = [
        ("nothing", Value::Null),
        ("pending", status("Pending", None)),
        ("failed", status("Failed", Some("nas"))),
        ("failed-elsewhere", status("Failed", Some("gone"))),
        ("failed-unpinned", status("Failed", None)),
    ];
    for state in ["ready", "degraded", "suspended", "held", "paused"] {
        let mut fixture = Fixture::new(1);
        fixture.ctx.settings.deletions_paused = state == "paused";
        fixture.server.edit(&repository_path(), |r| match state {
            "degraded" => r["status"]["phase"] = json!("Degraded"),
            "suspended" => r["spec"]["suspend"] = json!(true),
            _ => {}
        });
        // As a control, check that the pause or hold does block a Snapshot with data.
        let waits = match state {
            "held" => Some("DeletionHeld"),
            "paused" => Some("DeletionBlocked"),
            _ => None,
        };
        if let Some(kind) = waits {
            fixture.snapshot("whole", json!({}));
            if state == "paused" {
                // Stay below the threshold so that only the pause blocks it.
                fixture.server.edit(&repository_path(), |r| {
                    r["spec"]["deletionProtection"]["threshold"] = json!(10);
                });
            }
            fixture.reconcile().await;
            let whole = fixture.server.get(&snapshot_path("whole")).unwrap();
            assert_eq!(fixture.condition(&whole, kind).0, "True", "{state}");
        }
        for (name, status) in &cases {
            fixture.snapshot(name, json!({}));
            fixture
                .server
                .edit(&snapshot_path(name), |s| s["status"] = status.clone());
        }
        settle(&fixture, async || {
            fixture.reconcile().await;
            fixture.reconcile_unresolved().await;
        })
        .await;
        for (name, _) in &cases {
            assert!(
                fixture.server.get(&snapshot_path(name)).is_none(),
                "{name} was not deleted while the repository is {state}"
            );
        }
        assert!(fixture.job().is_none());
        if let Some(kind) = waits {
            let whole = fixture.server.get(&snapshot_path("whole")).unwrap();
            assert_eq!(
                fixture.condition(&whole, kind).0,
                "True",
                "should still be {state}"
            );
        }
    }
}

/// `onScheduleDelete` applies only when the schedule is deleted and does not override the policy.
#[tokio::test]
async fn scheduled_snapshots_follow_policy_deletion_default() {
    for (mode, kept) in [("Retain", true), ("Delete", false)] {
        let fixture = Fixture::new(10);
        fixture.policy_of("web", |p| p["spec"]["defaultDeletionPolicy"] = json!(mode));
        let mut spec = named("Forbid");
        spec["deletion"] = json!({ "onScheduleDelete": "Delete" });
        fixture.due_schedule(spec);
        fixture.schedule_now().await;
        let name = fixture.children()[0]["metadata"]["name"]
            .as_str()
            .unwrap()
            .to_owned();
        let at = snapshot_path(&name);
        fixture.server.edit(&at, |s| {
            assert_eq!(s["spec"]["deletionPolicy"], mode);
            // The backup succeeds, then a user deletes the Snapshot.
            s["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
            s["metadata"]["finalizers"] = json!(["kopiur.home-operations.com/snapshot-cleanup"]);
            s["status"]["phase"] = json!("Succeeded");
            s["status"]["snapshot"] = json!({
                "kopiaSnapshotID": "id-child",
                "identity": { "username": "web", "hostname": "backup", "sourcePath": "/pvc/web" },
            });
            s["status"]["resolved"] = json!({
                "repository": { "kind": "Repository", "name": "nas", "namespace": "backup" },
            });
        });
        fixture.reconcile().await;
        fixture.reconcile().await;
        assert_eq!(
            fixture.job().is_none(),
            kept,
            "{mode}: {:?}",
            fixture.server.get(&at)
        );
        assert_eq!(
            fixture.server.get(&at).is_none(),
            kept,
            "{mode}: released without a Job only if the data is retained"
        );
    }
}

#[tokio::test]
async fn schedule_without_successful_backups_stays_ready_and_shows_the_problem() {
    let fixture = Fixture::new(10);
    fixture.policy_of("web", |_| {});
    fixture.due_schedule(named("Forbid"));
    let expect = async |reason: &str| {
        let policy = ObjectKey::new("backup", "web");
        health::reconcile_policy(&fixture.ctx, &policy).await.unwrap();
        fixture.schedule_now().await;
        let condition = fixture.schedule_condition("Ready");
        assert_eq!((&*condition.0, &*condition.1), ("True", reason), "{condition:?}");
        let gauge = format!("schedule=\"nightly\"}} {}", u8::from(reason != "Scheduled"));
        assert!(fixture.ctx.metrics.runtime.text().contains(&gauge));
    };
    expect("Scheduled").await;
    let child = format!(
        "{GROUP}/snapshots/{}",
        fixture.children()[0]["metadata"]["name"].as_str().unwrap()
    );
    for (minutes, reason) in [(20, "Scheduled"), (40, "BackupsOverdue")] {
        let pvc = "/api/v1/namespaces/backup/persistentvolumeclaims/web".to_owned();
        fixture.server.edit(&schedule_path(), |schedule| {
            schedule["status"]["activeSince"] = json!(Timestamp::now() - SignedDuration::from_mins(minutes));
        });
        for path in [format!("{GROUP}/snapshotpolicies/web"), pvc] {
            fixture
                .server
                .set_created(&path, Timestamp::now() - SignedDuration::from_mins(minutes));
        }
        expect(reason).await;
    }
    // A manual backup that succeeded after the stuck run was due does not hide the stall.
    let ago = |minutes| json!(Timestamp::now() - SignedDuration::from_mins(minutes));
    fixture
        .server
        .edit(&schedule_path(), |s| s["status"]["lastSchedule"]["at"] = ago(39));
    fixture.kept("manual");
    fixture.server.edit(&snapshot_path("manual"), |s| {
        s["spec"]["policyRef"] = json!({ "name": "web" });
        s["status"] = json!({ "phase": "Succeeded", "timing": { "startTime": ago(38), "endTime": ago(38) } });
    });
    expect("BackupsOverdue").await;
    fixture
        .server
        .edit(&child, |s| s["status"]["phase"] = json!("Failed"));
    // Only the policy evaluates its targets, however many schedules select it.
    fixture.schedule_now().await;
    assert_eq!(fixture.schedule_condition("Ready").1, "BackupsOverdue");
    expect("BackupFailed").await;
    fixture.server.edit(&child, |s| {
        s["status"] = json!({ "phase": "Succeeded", "timing": { "endTime": Timestamp::now() } })
    });
    expect("Scheduled").await;
}

/// A later step of the same rollout may create the PVCs.
#[tokio::test]
async fn due_schedule_needs_a_policy_but_no_pvc_to_be_ready() {
    let fixture = Fixture::new(10);
    fixture.due_schedule(named("Forbid"));
    fixture.schedule_now().await;
    assert_eq!(fixture.schedule_condition("Ready").0, "False");

    fixture.policy_of("web", |policy| {
        let selector = json!({ "labelSelector": { "matchLabels": { "app": "db" } } });
        policy["spec"]["sources"] = json!([{ "pvcSelector": selector }]);
        policy["spec"]["groupBy"] = json!("None");
    });
    fixture.schedule_now().await;
    let (status, reason, _) = fixture.schedule_condition("Ready");
    assert_eq!((&*status, &*reason), ("True", "SourcePvcMissing"));
}
