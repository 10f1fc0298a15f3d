//! Tests for retention prunes. A prune may delete data only while the snapshots that retention kept still
//! exist.

use crate::fixture::{Fixture, JOBS, settle, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::retention;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const BY: &str = "kopiur.home-operations.com/pruned-by";
const AT: &str = "kopiur.home-operations.com/pruned-at";
const KEPT: &str = "kopiur.home-operations.com/kept-snapshot-ids";

impl Fixture {
    /// Creates a Snapshot that retention pruned a minute ago. `kept` lists the snapshot IDs that justify the
    /// prune.
    pub fn pruned(&self, name: &str, kept: &str) {
        self.snapshot(name, json!({}));
        self.server.edit(&snapshot_path(name), |s| {
            let deleted = s["metadata"]["deletionTimestamp"].clone();
            s["metadata"]["annotations"] = json!({ BY: "retention", AT: deleted, KEPT: kept });
        });
    }

    /// Creates a succeeded Snapshot that is not being deleted.
    pub fn kept(&self, name: &str) {
        self.snapshot(name, json!({}));
        self.server.edit(&snapshot_path(name), |s| {
            s["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
            let ended = (Timestamp::now() - SignedDuration::from_hours(1)).to_string();
            s["status"]["timing"] = json!({ "endTime": ended });
        });
    }

    fn batch(&self) -> Value {
        let (_, job) = self.job().unwrap();
        let text = &job["spec"]["template"]["metadata"]["annotations"]["kopiur.home-operations.com/job-spec"];
        let document: Value = serde_json::from_str(text.as_str().unwrap()).unwrap();
        document["operation"]["deleteBatch"].clone()
    }

    /// Finishes the delete Job with the given result codes, reporting the `missing` kept IDs.
    fn finish_missing(&self, codes: &str, missing: &[&str]) {
        let (path, job) = self.job().unwrap();
        self.finish(&path, Some(codes), Some("OperationFailed"));
        let name = job["metadata"]["name"].as_str().unwrap();
        let pod = format!("/api/v1/namespaces/backup/pods/{name}-x");
        let message = json!({
            "version": 1, "uniqueId": "id",
            "error": { "class": "OperationFailed", "message": "missing" },
            "result": { "batch": { "missing": missing, "resultCodes": codes } },
        });
        self.server.edit(&pod, |pod| {
            pod["status"]["containerStatuses"][0]["state"]["terminated"]["message"] =
                json!(message.to_string());
        });
    }

    pub fn events_with_reason(&self, reason: &str) -> Vec<Value> {
        let events = self.server.writes(&Method::POST, "/events");
        let of = events.into_iter().filter(|e| e.body["reason"] == reason);
        of.map(|e| e.body).collect()
    }
}

#[tokio::test]
async fn kept_ids_are_deduplicated_and_omitted_for_external_deletions() {
    let fixture = Fixture::new(10);
    fixture.kept("k1");
    fixture.kept("k2");
    fixture.pruned("a", "id-k1,id-k2");
    fixture.pruned("b", "id-k1,id-k2");
    fixture.snapshot("c", json!({}));
    fixture.reconcile().await;
    let batch = fixture.batch();
    assert_eq!(batch["kept"], json!([["id-k1", "id-k2"]]));
    let groups: Vec<&Value> = batch["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(|m| &m["justifiedBy"])
        .collect();
    assert_eq!(groups, [&json!(0), &json!(0), &Value::Null]);
}

#[tokio::test]
async fn job_spec_lists_live_snapshots_with_same_start_time() {
    let fixture = Fixture::new(10);
    let began = |second: u32| json!({ "startTime": format!("2026-01-01T00:00:{second:02}Z") });
    for (name, second) in [("twin", 1), ("other", 2)] {
        fixture.kept(name);
        fixture
            .server
            .edit(&snapshot_path(name), |s| s["status"]["timing"] = began(second));
    }
    fixture.snapshot("a", json!({}));
    fixture
        .server
        .edit(&snapshot_path("a"), |s| s["status"]["timing"] = began(1));
    fixture.reconcile().await;
    assert_eq!(fixture.batch()["others"], json!(["id-twin"]));
}

#[tokio::test]
async fn deleted_kept_snapshot_does_not_block_prune() {
    let fixture = Fixture::new(10);
    fixture.kept("k2");
    fixture.pruned("a", "id-k1,id-k2");
    // k1 has since been pruned in favor of k2.
    fixture.pruned("k1", "id-k2");
    // Older operators recorded no IDs, so the currently kept snapshots are used.
    fixture.pruned("b", "");
    fixture.reconcile().await;
    let batch = fixture.batch();
    assert_eq!(batch["kept"], json!([["id-k2"]]));
    assert!(
        batch["members"]
            .as_array()
            .unwrap()
            .iter()
            .all(|m| m["justifiedBy"] == 0)
    );
}

#[tokio::test]
async fn prune_retains_data_if_kept_snapshot_vanished() {
    let fixture = Fixture::new(10);
    fixture.kept("k1");
    fixture.kept("k2");
    fixture.pruned("a", "id-k1,id-k2");
    fixture.pruned("b", "id-k2");
    fixture.reconcile().await;
    fixture.finish_missing("VD", &["id-k1"]);
    fixture.reconcile().await;
    let k1 = fixture.server.get(&snapshot_path("k1")).unwrap();
    assert_eq!(fixture.condition(&k1, "Vanished").0, "True");
    assert!(k1["metadata"]["deletionTimestamp"].is_null());
    let k2 = fixture.server.get(&snapshot_path("k2")).unwrap();
    assert!(k2["status"]["conditions"].is_null());
    assert!(
        fixture.server.get(&snapshot_path("b")).is_none(),
        "b should be deleted"
    );
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(a["status"]["deletion"]["outcome"], "PruneCancelled");
    fixture.reconcile().await;
    assert!(
        fixture.server.get(&snapshot_path("a")).is_none(),
        "finalizer should be removed"
    );
    assert_eq!(
        fixture.server.writes(&Method::POST, JOBS).len(),
        1,
        "no second delete Job"
    );
    assert_eq!(fixture.events_with_reason("SnapshotVanished").len(), 1);
    let void = fixture.events_with_reason("PruneCancelled");
    assert_eq!(void.len(), 1);
    let note = void[0]["note"].as_str().unwrap();
    assert!(note.contains("id-k1") && note.contains("kept"), "{note}");
}

#[tokio::test]
async fn rejected_vanished_condition_does_not_block_queue() {
    let fixture = Fixture::new(10);
    fixture.kept("k1");
    fixture.pruned("a", "id-k1");
    fixture.reconcile().await;
    fixture.finish_missing("V", &["id-k1"]);
    fixture.server.on_write(|write, _| {
        let rejected = write.path.ends_with("snapshots/k1/status");
        rejected.then_some(StatusCode::FORBIDDEN)
    });
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "the Job should be deleted");
    assert_eq!(fixture.events_with_reason("SnapshotVanished").len(), 1);
    fixture.reconcile().await;
    assert!(
        fixture.server.get(&snapshot_path("a")).is_none(),
        "finalizer should be removed"
    );
    assert_eq!(
        fixture.events_with_reason("PruneCancelled").len(),
        1,
        "data should be retained"
    );
}

#[tokio::test]
async fn known_vanished_snapshot_cancels_prune_without_job() {
    let fixture = Fixture::new(10);
    fixture.kept("k1");
    fixture.kept("k2");
    fixture.server.edit(&snapshot_path("k1"), |s| {
        s["status"]["conditions"] = json!([{
            "type": "Vanished", "status": "True", "reason": "SnapshotVanished", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }]);
    });
    fixture.pruned("a", "id-k1,id-k2");
    fixture.pruned("b", "id-k2");
    fixture.reconcile().await;
    let (_, job) = fixture.job().unwrap();
    let members = &job["metadata"]["annotations"]["kopiur.home-operations.com/delete-members"];
    assert_eq!(members, "u-b");
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert_eq!(fixture.events_with_reason("PruneCancelled").len(), 1);
}

#[tokio::test]
async fn last_snapshot_of_source_is_never_pruned() {
    let fixture = Fixture::new(10);
    fixture.pruned("a", "id-gone");
    fixture.reconcile().await;
    fixture.reconcile().await;
    assert!(fixture.server.writes(&Method::POST, JOBS).is_empty());
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert_eq!(fixture.events_with_reason("PruneCancelled").len(), 1);
}

#[tokio::test]
async fn prune_is_retried_if_missing_id_is_no_longer_referenced() {
    let fixture = Fixture::new(10);
    fixture.kept("k1");
    fixture.kept("k2");
    fixture.pruned("a", "id-k1,id-k2");
    fixture.reconcile().await;
    // A user deletes k1 and its data while the Job runs.
    fixture.server.remove(&snapshot_path("k1"));
    fixture.finish_missing("V", &["id-k1"]);
    fixture.reconcile().await;
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(a["status"]["deletion"]["attempts"], 1);
    assert_eq!(a["status"]["deletion"]["outcome"], "KeptSnapshotMissing");
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["status"]["deletion"]["nextAttemptAt"] = Value::Null;
    });
    fixture.reconcile().await;
    assert_eq!(fixture.batch()["kept"], json!([["id-k2"]]));
}

#[tokio::test]
async fn crash_after_marking_vanished_converges() {
    let fixture = Fixture::new(10);
    fixture.kept("k1");
    fixture.pruned("a", "id-k1");
    fixture.reconcile().await;
    fixture.finish_missing("V", &["id-k1"]);
    let mut crashed = false;
    fixture.server.on_write(move |write, _| {
        let hit = !crashed && write.path.contains("snapshots/a/status");
        crashed |= hit;
        hit.then_some(axum::http::StatusCode::INTERNAL_SERVER_ERROR)
    });
    assert!(fixture.try_reconcile().await.is_err());
    let k1 = fixture.server.get(&snapshot_path("k1")).unwrap();
    assert_eq!(fixture.condition(&k1, "Vanished").0, "True");
    assert!(
        fixture.job().is_some(),
        "the Job holds the only copy of the result"
    );
    fixture.reconcile().await;
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
    assert_eq!(fixture.server.writes(&Method::POST, JOBS).len(), 1);
    assert_eq!(fixture.events_with_reason("SnapshotVanished").len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn batch_is_truncated_to_fit_thousands_of_kept_ids() {
    let fixture = Fixture::new(10);
    for n in 0..200 {
        // Each prune has its own 60 kept IDs of 16 characters.
        let kept: Vec<String> = (0..60).map(|k| format!("{n:08}{k:08}")).collect();
        for id in &kept {
            fixture.kept(id);
            fixture.server.edit(&snapshot_path(id), |s| {
                s["status"]["snapshot"]["kopiaSnapshotID"] = json!(id);
            });
        }
        fixture.pruned(&format!("s{n:03}"), &kept.join(","));
    }
    fixture.reconcile().await;
    let (_, job) = fixture.job().unwrap();
    let text = &job["spec"]["template"]["metadata"]["annotations"]["kopiur.home-operations.com/job-spec"];
    let bytes = text.as_str().unwrap().len();
    let members = fixture.batch()["members"].as_array().unwrap().len();
    println!("{members} members, {bytes} bytes");
    assert!(bytes <= holdfast_protocol::WORK_LIMIT && bytes > holdfast_protocol::WORK_LIMIT / 2);
    assert!(members > 20 && members < 200);
}

fn policy_path() -> String {
    snapshot_path("p").replace("/snapshots/", "/snapshotpolicies/")
}

impl Fixture {
    pub fn policy(&self, keep: u32, generation: i64) {
        self.server.put(
            &policy_path(),
            json!({
                "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "SnapshotPolicy",
                "metadata": {
                    "name": "p", "namespace": "backup", "uid": "p-uid", "generation": generation,
                    "annotations": {},
                    "finalizers": ["kopiur.home-operations.com/policy-cleanup"],
                },
                "spec": {
                    "repository": { "name": "nas" }, "copyMethod": "Direct", "sources": [{ "pvc": { "name": "data" } }],
                    "retention": { "keepLatest": keep },
                },
            }),
        );
    }

    pub async fn retention(&self) {
        let key = ObjectKey::new("backup", "p");
        retention::reconcile(&self.ctx, &key).await.expect("reconcile");
        holdfast_operator::health::reconcile_policy(&self.ctx, &key)
            .await
            .expect("health");
    }

    /// Number of Snapshots that are annotated with this cause.
    pub fn pruned_as(&self, cause: &str) -> usize {
        let snapshots = self.server.under(snapshot_path("x").trim_end_matches("/x"));
        let annotations = snapshots.iter().map(|(_, s)| &s["metadata"]["annotations"]);
        annotations
            .filter(|a| a[holdfast_api::names::PRUNE_CAUSE] == cause)
            .count()
    }

    pub fn pruned_count(&self) -> usize {
        let snapshots = self.server.under(snapshot_path("x").trim_end_matches("/x"));
        snapshots
            .iter()
            .filter(|(_, s)| !s["metadata"]["annotations"][BY].is_null())
            .count()
    }
}

#[tokio::test]
async fn prunes_after_an_edit_are_not_routine() {
    let fixture = Fixture::new(10);
    for n in 0..30 {
        fixture.kept(&format!("s{n:02}"));
    }
    fixture.policy(30, 1);
    fixture.retention().await;
    let policy = fixture.server.get(&policy_path()).unwrap();
    assert_eq!(policy["status"]["retention"]["completedGeneration"], 1);
    // This edit would prune 20 Snapshots.
    fixture.server.edit(&policy_path(), |p| {
        p["metadata"]["generation"] = json!(2);
        p["spec"]["retention"]["keepLatest"] = json!(10);
    });
    fixture.retention().await;
    assert_eq!(fixture.pruned_as("RetentionChange"), 20);
    let policy = fixture.server.get(&policy_path()).unwrap();
    assert_eq!(policy["status"]["retention"]["completedGeneration"], 2);
    let first_patch = fixture.server.writes(&Method::PATCH, "/snapshots/").remove(0);
    let kept = first_patch.body["metadata"]["annotations"][KEPT]
        .as_str()
        .unwrap();
    assert_eq!(kept.split(',').count(), 10);
    // Prunes that new backups replace are routine, regardless of their number.
    for n in 30..60 {
        fixture.kept(&format!("s{n:02}"));
    }
    fixture.retention().await;
    assert_eq!(fixture.pruned_as("Routine"), 30);
}

#[tokio::test]
async fn stale_cached_policy_prunes_nothing() {
    let fixture = Fixture::new(10);
    for n in 0..4 {
        fixture.kept(&format!("s{n}"));
    }
    fixture.policy(1, 1);
    fixture
        .server
        .edit_uncached(&policy_path(), |p| p["metadata"]["generation"] = json!(2));
    fixture.retention().await;
    assert_eq!(fixture.pruned_count(), 0);
}

#[tokio::test]
async fn end_time_is_clamped_between_creation_and_now() {
    let started = "2020-01-01T00:00:00Z";
    for (reported_end, early) in [("2020-01-01T00:01:00Z", true), ("2100-01-01T00:00:00Z", false)] {
        let fixture = Fixture::new(10);
        fixture.run("nightly");
        let created = Timestamp::now() - SignedDuration::from_hours(1);
        let created = Timestamp::from_second(created.as_second()).unwrap();
        fixture.server.set_created(&snapshot_path("nightly"), created);
        fixture.server.edit(&snapshot_path("nightly"), |run| {
            run["status"]["phase"] = json!("Running");
            run["status"]["resolved"] =
                json!({ "repository": { "kind": "Repository", "name": "nas", "namespace": "backup" } });
        });
        let message = json!({
            "version": 1, "uniqueId": "id",
            "result": { "backedUp": { "taken": 1, "first": {
                "uid": "u-nightly", "snapshotId": "id-nightly", "startTime": started, "endTime": reported_end,
                "sizeBytes": 1, "filesNew": 1, "filesModified": 0, "filesUnchanged": 0,
            } } },
        });
        fixture.server.put(
            "/api/v1/namespaces/backup/pods/nightly-x",
            json!({
                "apiVersion": "v1", "kind": "Pod",
                "metadata": {
                    "name": "nightly-x", "namespace": "backup",
                    "labels": { "kopiur.home-operations.com/op": "mover", "batch.kubernetes.io/controller-uid": "j-nightly" },
                    "ownerReferences": [{ "apiVersion": "batch/v1", "kind": "Job", "name": "nightly", "uid": "j-nightly", "controller": true }],
                },
                "status": { "phase": "Succeeded", "containerStatuses": [{
                    "name": "mover", "image": "", "imageID": "", "ready": false, "restartCount": 0,
                    "state": { "terminated": { "exitCode": 0, "message": message.to_string() } },
                }] },
            }),
        );
        fixture.server.put(
            "/apis/batch/v1/namespaces/backup/jobs/nightly",
            json!({
                "apiVersion": "batch/v1", "kind": "Job",
                "metadata": {
                    "name": "nightly", "namespace": "backup", "uid": "j-nightly",
                    "ownerReferences": [{
                    "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Snapshot",
                    "name": "nightly", "uid": "u-nightly", "controller": true,
                }],
                "labels": {
                        "kopiur.home-operations.com/op": "snapshot-backup", "app.kubernetes.io/managed-by": "holdfast",
                        "kopiur.home-operations.com/owner-uid": "u-nightly",
                    },
                    "annotations": { "kopiur.home-operations.com/job-owner": "nightly" },
                },
                "spec": {}, "status": { "conditions": [{ "type": "Complete", "status": "True" }] },
            }),
        );
        let before = Timestamp::now();
        fixture.reconcile_snapshot("nightly").await;
        let run = fixture.server.get(&snapshot_path("nightly")).unwrap();
        assert_eq!(run["status"]["phase"], "Succeeded", "{run}");
        let timing = &run["status"]["timing"];
        assert_eq!(
            timing["startTime"], started,
            "the start time must match the repository"
        );
        let ended: Timestamp = timing["endTime"].as_str().unwrap().parse().unwrap();
        if early {
            assert_eq!(ended, created);
        } else {
            assert!(
                ended >= before - SignedDuration::from_secs(1) && ended <= Timestamp::now(),
                "{ended}"
            );
        }
    }
}

#[tokio::test]
async fn policy_edit_interrupts_large_prune() {
    let fixture = Fixture::new(1_000);
    for n in 0..130 {
        fixture.kept(&format!("s{n:03}"));
    }
    fixture.policy(10, 1);
    let mut deleted = 0;
    fixture.server.after_write(move |write, objects| {
        if write.method == Method::DELETE && write.path.contains("/snapshots/") {
            deleted += 1;
            if deleted == 20 {
                objects.edit(&policy_path(), |p| p["metadata"]["generation"] = json!(2));
            }
        }
    });
    let key = ObjectKey::new("backup", "p");
    // The reconcile either conflicts or requeues. In both cases the next one re-evaluates retention.
    let _ = retention::reconcile(&fixture.ctx, &key).await;
    assert_eq!(fixture.pruned_count(), 50, "of 120");
}

impl Fixture {
    /// Creates a Snapshot that the Kopia operator was pruning: it has `pruned-by` but no `pruned-at`.
    fn legacy_prune(&self, name: &str, hours_old: i64) {
        self.snapshot(name, json!({}));
        self.server.edit(&snapshot_path(name), |s| {
            let ended = Timestamp::now() - SignedDuration::from_hours(hours_old);
            s["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
            s["metadata"]["annotations"] = json!({ BY: "retention" });
            s["status"]["timing"] = json!({ "endTime": ended.to_string() });
        });
    }

    fn annotation(&self, name: &str, key: &str) -> Value {
        self.server.get(&snapshot_path(name)).unwrap()["metadata"]["annotations"][key].clone()
    }
}

/// After a migration, the previous operator's prunes continue as prunes, regardless of their age.
#[tokio::test]
async fn legacy_prune_is_reannotated_and_not_held() {
    let fixture = Fixture::new(3);
    fixture.kept("new");
    for name in ["old1", "old2"] {
        fixture.legacy_prune(name, 50);
    }
    // Retention would not prune these: one was deleted by a user, and one is newer than the kept snapshot.
    fixture.snapshot("by-hand", json!({}));
    fixture.legacy_prune("newest", 0);
    fixture.policy(1, 1);
    fixture.server.edit(&policy_path(), |p| {
        p["status"] = json!({ "retention": { "completedGeneration": 1 } });
    });
    fixture.server.edit(&snapshot_path("new"), |s| {
        let ended = Timestamp::now() - SignedDuration::from_mins(1);
        s["status"]["timing"]["endTime"] = json!(ended.to_string());
    });
    fixture.server.edit(&snapshot_path("newest"), |s| {
        s["status"]["timing"]["endTime"] = json!(Timestamp::now().to_string());
    });
    fixture.retention().await;
    // Retention would keep only the newest, which is being deleted and cannot justify a prune.
    assert_eq!(fixture.annotation("old1", AT), Value::Null);
    fixture.server.edit(&policy_path(), |p| {
        p["spec"]["retention"]["keepLatest"] = json!(2)
    });
    fixture.retention().await;
    for name in ["old1", "old2"] {
        assert!(fixture.annotation(name, AT).is_string());
        assert_eq!(fixture.annotation(name, KEPT), "id-new");
        let snapshot = fixture.server.get(&snapshot_path(name)).unwrap();
        assert_eq!(
            snapshot["status"]["deletion"]["pruneConfirmedAt"],
            fixture.annotation(name, AT)
        );
    }
    assert_eq!(fixture.annotation("newest", AT), Value::Null);
    assert_eq!(fixture.annotation("by-hand", AT), Value::Null);
    fixture.reconcile().await;
    let (_, job) = fixture.job().unwrap();
    let members = &job["metadata"]["annotations"]["kopiur.home-operations.com/delete-members"];
    // Four deletions are pending with a threshold of three, but the two prunes do not count.
    assert_eq!(members, "u-by-hand,u-newest,u-old1,u-old2");
}

#[tokio::test]
async fn held_or_externally_dated_legacy_prune_is_not_trusted() {
    let fixture = Fixture::new(2);
    fixture.kept("new");
    for name in ["old1", "old2"] {
        fixture.legacy_prune(name, 50);
    }
    fixture.reconcile().await;
    let held = fixture.server.get(&snapshot_path("old1")).unwrap();
    assert_eq!(fixture.condition(&held, "DeletionHeld").0, "True");
    fixture.policy(1, 1);
    fixture.server.edit(&policy_path(), |p| {
        p["status"] = json!({ "retention": { "completedGeneration": 1 } });
    });
    fixture.retention().await;
    assert_eq!(fixture.annotation("old1", AT), Value::Null);
    // `pruned-at` is set, but the matching status field is not.
    let fixture = Fixture::new(2);
    for name in ["old1", "old2"] {
        fixture.legacy_prune(name, 50);
        fixture.server.edit(&snapshot_path(name), |s| {
            s["metadata"]["annotations"][AT] = json!(Timestamp::now().to_string());
        });
    }
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
}

/// Simulates a third-party webhook that keeps rejecting one Snapshot.
#[tokio::test]
async fn rejected_annotation_does_not_block_other_prunes() {
    for rejected in ["/snapshots/s00", "/snapshots/s01"] {
        let fixture = Fixture::new(10);
        for n in 0..6 {
            fixture.kept(&format!("s{n:02}"));
            fixture.server.edit(&snapshot_path(&format!("s{n:02}")), |s| {
                s["status"]["timing"]["endTime"] = json!(format!("2026-01-0{}T00:00:00Z", n + 1));
            });
        }
        fixture.policy(2, 1);
        fixture.server.on_write(move |write, _| {
            let hit = write.method == Method::PATCH && write.path.ends_with(rejected);
            hit.then_some(StatusCode::FORBIDDEN)
        });
        settle(&fixture, async || fixture.retention().await).await;
        assert_eq!(
            fixture.pruned_count(),
            3,
            "{rejected}: one of four prunes is rejected"
        );
        let policy = fixture.server.get(&policy_path()).unwrap();
        assert!(policy["status"]["retention"]["completedGeneration"].is_null());
        fixture.server.on_write(|_, _| None);
        fixture.retention().await;
        assert_eq!(fixture.pruned_count(), 4, "{rejected}");
    }
}

#[tokio::test]
async fn rejected_reannotation_does_not_block_other_legacy_prunes() {
    let fixture = Fixture::new(10);
    fixture.kept("k");
    for name in ["a", "b", "c"] {
        fixture.legacy_prune(name, 2);
    }
    fixture.policy(1, 1);
    fixture.server.edit(&policy_path(), |p| {
        p["status"] = json!({ "retention": { "completedGeneration": 1 } });
    });
    fixture.server.on_write(|write, _| {
        let hit = write.method == Method::PATCH && write.path.ends_with("/snapshots/a/status");
        hit.then_some(StatusCode::FORBIDDEN)
    });
    fixture.retention().await;
    let reannotated = |name: &str| {
        let s = fixture.server.get(&snapshot_path(name)).unwrap();
        !s["status"]["deletion"]["pruneConfirmedAt"].is_null()
    };
    assert_eq!(["a", "b", "c"].map(reannotated), [false, true, true]);
}
