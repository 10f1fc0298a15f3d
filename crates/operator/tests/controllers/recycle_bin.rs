//! Tests the recycle bin: what enters it, when entries expire or are held, and undeleting.

mod properties;

use crate::catalog::reappeared::{listed, scan_after};
use crate::fixture::{Fixture, repository_path, settle, snapshot_path};
use crate::jobs::projection::policy_path;
use crate::sweep::setup::is_true;
use axum::http::{Method, StatusCode};
use holdfast_api::names;
use holdfast_operator::cache::{Change, Kind};
use holdfast_operator::purge::gc::collect_garbage;
use holdfast_operator::recycle_bin::{Review, ReviewInputs};
use holdfast_runtime::clock::Clock;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const GROUP: &str = "/apis/kopiur.home-operations.com/v1alpha1";

impl Fixture {
    pub fn set_window(&self, window: &str) {
        self.server.edit(&repository_path(), |r| {
            r["spec"]["deletionProtection"]["recoveryWindow"] = json!(window)
        });
    }

    pub fn entries(&self) -> Vec<(String, Value)> {
        let under = |namespace| {
            self.server
                .under(&format!("{GROUP}/namespaces/{namespace}/deletedsnapshots"))
        };
        ["backup", "holdfast-system"]
            .into_iter()
            .flat_map(under)
            .collect()
    }

    /// The causes of the entries, ordered by name.
    pub fn causes(&self) -> Vec<Value> {
        self.entries()
            .iter()
            .map(|(_, e)| e["spec"]["cause"].clone())
            .collect()
    }
}

/// A repository with a window of three days, and a clock that the test advances.
struct Bin {
    fixture: Fixture,
    now: Timestamp,
    /// The names of the snapshots whose data was deleted.
    destroyed: Vec<String>,
    /// The result code that delete Jobs report for every snapshot.
    code: &'static str,
}

impl Bin {
    /// A policy that keeps its `count` daily backups. `s0` is the newest.
    async fn new(count: u32, threshold: u32) -> Self {
        let mut bin = Self {
            fixture: Fixture::new(threshold),
            now: Timestamp::now(),
            destroyed: Vec::new(),
            code: "D",
        };
        bin.jump(0);
        bin.fixture.set_window("72h");
        (0..count).for_each(|n| bin.backup(&format!("s{n}"), n + 1));
        bin.fixture.policy(count, 1);
        bin.fixture.retention().await;
        bin
    }

    fn backup(&self, name: &str, days_ago: u32) {
        self.fixture.kept(name);
        let at = self.now - SignedDuration::from_hours(24) * i32::try_from(days_ago).unwrap();
        self.fixture.server.edit(&snapshot_path(name), |s| {
            s["status"]["timing"] = json!({ "startTime": at, "endTime": at });
            s["status"]["resolved"]["uniqueId"] = json!("id");
        });
    }

    fn set_size(&self, name: &str, bytes: i64) {
        self.fixture.server.edit(&snapshot_path(name), |s| {
            s["status"]["stats"] = json!({ "sizeBytes": bytes })
        });
    }

    /// Completes the repository's first scan, before which no pruned backup returns by itself.
    async fn scanned(self) -> Self {
        self.fixture.server.edit(&repository_path(), |r| {
            r["status"]["catalog"] = json!({ "lastRefreshAt": self.now })
        });
        settle(&self.fixture, async || self.fixture.retention().await).await;
        self
    }

    fn set_source(&self, name: &str, path: &str) {
        self.fixture.server.edit(&snapshot_path(name), |s| {
            s["status"]["snapshot"]["identity"]["sourcePath"] = json!(path);
        });
    }

    fn jump(&mut self, minutes: i64) {
        let now = self.now + SignedDuration::from_mins(minutes);
        (self.now, self.fixture.ctx.clock) = (now, Clock::new(move || now));
        self.fixture.server.objects().clock = Clock::new(move || now);
    }

    /// Reconciles until the bin is stable. Every delete Job finishes at once.
    async fn settle(&mut self) {
        settle(&self.fixture, async || {
            self.fixture.reconcile().await;
            if let Some((path, job)) = self.fixture.job() {
                let members = crate::fixture::job_spec(&job)["operation"]["deleteBatch"]["members"].clone();
                let members = members.as_array().unwrap();
                let ids = members
                    .iter()
                    .map(|m| m["snapshotId"].as_str().unwrap().replace("id-", ""));
                let code = self.code;
                if code == "D" {
                    self.destroyed.extend(ids);
                }
                self.destroyed.sort();
                self.fixture
                    .finish(&path, Some(&code.repeat(members.len())), None);
            }
        })
        .await;
    }

    async fn pass(&mut self, hours: i64) {
        for _ in 0..hours {
            self.jump(60);
            self.settle().await;
        }
    }

    async fn delete(&mut self, names: &[&str]) {
        let at = self.fixture.server.objects().time();
        for name in names {
            self.fixture.server.edit(&snapshot_path(name), |s| {
                s["metadata"]["deletionTimestamp"] = json!(at)
            });
        }
        self.jump(1);
        self.settle().await;
    }

    fn set_rule(&self, rule: &str, count: u32) {
        self.fixture.server.edit(&policy_path(), |p| {
            p["metadata"]["generation"] = json!(p["metadata"]["generation"].as_i64().unwrap() + 1);
            p["spec"]["retention"] = json!({ rule: count });
        });
    }

    async fn keep_latest(&mut self, count: u32) {
        self.set_rule("keepLatest", count);
        self.prune().await;
    }

    /// Lets the wanted backups return, and then applies retention to them.
    async fn converge(&mut self) {
        self.prune().await;
        self.prune().await;
    }

    async fn prune(&mut self) {
        self.fixture.retention().await;
        self.jump(1);
        self.settle().await;
    }

    fn entry(&self, name: &str) -> (String, Value) {
        let mut entries = self.fixture.entries().into_iter();
        entries
            .find(|(_, e)| e["spec"]["snapshot"]["name"] == name)
            .unwrap()
    }

    fn annotate(&self, path: &str, key: &str, value: &str) {
        self.fixture
            .server
            .edit(path, |o| o["metadata"]["annotations"][key] = json!(value));
    }

    async fn request(&mut self, name: &str, annotation: &str) {
        self.annotate(&self.entry(name).0, annotation, "true");
        self.settle().await;
    }

    /// Approves with the command from the ExpiryHeld condition.
    async fn approve(&mut self) {
        let message = self.fixture.condition(&self.repository(), "ExpiryHeld").2;
        self.annotate(
            &repository_path(),
            names::ALLOW_MASS_DELETION,
            message.split('"').nth(1).unwrap(),
        );
        self.jump(1);
        self.settle().await;
    }

    fn repository(&self) -> Value {
        self.fixture.server.get(&repository_path()).unwrap()
    }

    fn snapshot(&self, name: &str) -> Value {
        self.fixture.server.get(&snapshot_path(name)).unwrap()
    }

    fn holds(&self) -> Vec<Value> {
        let entries = self.fixture.entries().into_iter();
        entries
            .map(|(_, e)| e["status"]["hold"]["reason"].clone())
            .filter(Value::is_string)
            .collect()
    }
}

#[tokio::test]
async fn deleted_snapshot_goes_at_once_and_its_data_after_the_window() {
    let mut bin = Bin::new(3, 10).await;
    bin.delete(&["s1"]).await;
    assert!(bin.fixture.server.get(&snapshot_path("s1")).is_none());
    assert_eq!(bin.fixture.causes(), ["External"]);
    assert_eq!(
        bin.repository()["status"]["deletionProtection"]["bin"]["snapshots"],
        1
    );
    // Entries keep their dates.
    bin.fixture.set_window("1h");
    bin.fixture = bin.fixture.restarted();
    bin.pass(71).await;
    assert_eq!(bin.destroyed, [""; 0]);
    bin.pass(2).await;
    assert_eq!(bin.destroyed, ["s1"]);
    assert!(bin.fixture.entries().is_empty());
    assert!(bin.repository()["status"]["deletionProtection"]["bin"].is_null());
}

#[tokio::test]
async fn longer_window_postpones_entries_for_good_except_routine_prunes_and_purged_ones() {
    let mut bin = Bin::new(6, 10).await;
    bin.backup("new", 0);
    bin.prune().await;
    bin.keep_latest(5).await;
    bin.delete(&["s1", "s2"]).await;
    let causes = bin.fixture.causes();
    assert_eq!(causes, ["External", "External", "RetentionChange", "Routine"]);
    let stay = |bin: &Bin, name| {
        let spec = &bin.entry(name).1["spec"];
        let time = |value: &Value| value.as_str().unwrap().parse::<Timestamp>().unwrap();
        let deleted_at = time(&spec["snapshot"]["deletedAt"]);
        time(&spec["expiresAt"]).duration_since(deleted_at).as_hours()
    };
    let routine = stay(&bin, "s5");

    bin.fixture.set_window("96h");
    bin.request("s2", names::DELETE_NOW).await;
    assert_eq!(stay(&bin, "s2"), 72);
    bin.pass(1).await;
    assert_eq!(bin.destroyed, ["s2"]);
    assert_eq!(["s1", "s4", "s5"].map(|name| stay(&bin, name)), [96, 96, routine]);
    assert_eq!(bin.fixture.causes(), causes[1..]);

    bin.fixture.set_window("1h");
    bin.fixture = bin.fixture.restarted();
    bin.pass(94).await;
    assert_eq!(bin.destroyed, ["s2", "s5"]);
    bin.pass(3).await;
    assert_eq!(bin.destroyed, ["s1", "s2", "s4", "s5"]);
}

#[tokio::test]
async fn longer_window_saves_an_entry_that_is_due() {
    let mut bin = Bin::new(3, 10).await;
    bin.delete(&["s1"]).await;
    bin.pass(71).await;
    bin.jump(65);
    bin.fixture.set_window("720h");
    bin.settle().await;
    bin.pass(3).await;
    assert_eq!(bin.destroyed, [""; 0]);
}

#[tokio::test]
async fn routine_prunes_expire_at_the_shared_time_and_others_after_the_window() {
    let mut bin = Bin::new(4, 10).await;
    bin.backup("new", 0);
    bin.prune().await;
    bin.keep_latest(3).await;
    assert_eq!(bin.fixture.causes(), ["RetentionChange", "Routine"]);

    let routine = bin.fixture.entries().remove(1).1;
    let expires_at: Timestamp = routine["spec"]["expiresAt"].as_str().unwrap().parse().unwrap();
    assert!(expires_at.to_string().ends_with("T06:00:00Z"), "{expires_at}");
    let hours = expires_at.duration_since(bin.now).as_hours();
    assert!((23..48).contains(&hours), "{hours}");

    bin.pass(hours - 1).await;
    assert_eq!(bin.destroyed, [""; 0]);
    bin.pass(4).await;
    assert_eq!(bin.destroyed, ["s3"]);
    bin.pass(71 - hours).await;
    assert_eq!(bin.destroyed, ["s2", "s3"]);
    assert!(bin.fixture.events_with_reason("ExpiryHeld").is_empty());
}

#[tokio::test]
async fn undelete_returns_the_snapshot_to_its_policy() {
    let mut bin = Bin::new(3, 10).await;
    bin.delete(&["s1"]).await;
    bin.request("s1", names::UNDELETE).await;
    let snapshot = bin.snapshot("s1");
    assert_eq!(snapshot["status"]["snapshot"]["kopiaSnapshotID"], "id-s1");
    assert_eq!(snapshot["status"]["phase"], "Succeeded");
    assert_eq!(snapshot["spec"]["policyRef"]["name"], "p");
    assert_ne!(snapshot["spec"]["pin"], true);
    assert!(bin.fixture.entries().is_empty());
    bin.fixture.reconcile_snapshot("s1").await;
    assert!(
        bin.fixture.server.writes(&Method::POST, "/jobs").is_empty(),
        "it is not a new backup"
    );
    bin.keep_latest(1).await;
    assert_eq!(bin.fixture.causes(), ["RetentionChange"; 2]);
}

#[tokio::test]
async fn undeleted_snapshot_is_pinned_or_discovered_if_no_policy_keeps_it() {
    let mut bin = Bin::new(3, 10).await;
    bin.keep_latest(1).await;
    bin.request("s1", names::UNDELETE).await;
    assert_eq!(bin.snapshot("s1")["spec"]["pin"], true);
    bin.prune().await;
    assert_eq!(bin.fixture.entries().len(), 1);
    bin.fixture.server.remove(&policy_path());
    bin.request("s2", names::UNDELETE).await;
    assert_eq!(bin.snapshot("s2")["status"]["origin"], "discovered");
}

#[tokio::test]
async fn undelete_does_not_take_over_a_snapshot_with_the_same_name() {
    let mut bin = Bin::new(2, 10).await;
    bin.delete(&["s1"]).await;
    let name = bin.entry("s1").1["metadata"]["name"].as_str().unwrap().to_owned();
    bin.backup("s1", 0);
    bin.fixture.server.edit(&snapshot_path("s1"), |s| {
        s["metadata"]["uid"] = json!("another");
        s["status"]["snapshot"]["kopiaSnapshotID"] = json!("another");
    });
    bin.request("s1", names::UNDELETE).await;
    assert_eq!(
        bin.snapshot("s1")["status"]["snapshot"]["kopiaSnapshotID"],
        "another"
    );
    assert_eq!(
        bin.snapshot(&name)["status"]["snapshot"]["kopiaSnapshotID"],
        "id-s1"
    );
}

#[tokio::test]
async fn held_deletions_can_be_undeleted_and_approved_ones_skip_the_bin() {
    let mut bin = Bin::new(4, 3).await;
    bin.delete(&["s1", "s2", "s3"]).await;
    assert!(is_true(&bin.repository(), "MassDeletionHeld") && bin.fixture.entries().is_empty());
    bin.annotate(&snapshot_path("s1"), names::UNDELETE, "true");
    bin.settle().await;
    assert!(bin.snapshot("s1")["metadata"]["deletionTimestamp"].is_null());
    assert!(is_true(&bin.snapshot("s2"), "DeletionHeld"));
    bin.annotate(
        &repository_path(),
        names::ALLOW_MASS_DELETION,
        &bin.now.to_string(),
    );
    bin.settle().await;
    assert_eq!(bin.destroyed, ["s2", "s3"]);
}

#[tokio::test]
async fn slow_deletions_add_up_and_the_hold_ends_only_by_approval() {
    let mut bin = Bin::new(6, 3).await;
    for name in ["s1", "s2", "s3", "s4"] {
        bin.delete(&[name]).await;
        bin.pass(10).await;
    }
    assert_eq!(bin.holds(), ["ThresholdExceeded"; 4]);
    assert!(is_true(&bin.repository(), "HistoryAtRisk"));
    bin.request("s1", names::UNDELETE).await;
    bin.request("s2", names::UNDELETE).await;
    bin.pass(80).await;
    assert_eq!((bin.destroyed.len(), bin.holds().len()), (0, 2));
    assert_eq!(bin.fixture.events_with_reason("ExpiryHeld").len(), 1);
    bin.approve().await;
    bin.pass(1).await;
    assert_eq!(bin.destroyed, ["s3", "s4"]);
    assert!(!is_true(&bin.repository(), "ExpiryHeld"));

    // The approval is still in place, but covers no later hold.
    for name in ["s1", "s2", "s5"] {
        bin.delete(&[name]).await;
    }
    assert_eq!(bin.holds().len(), 3);
}

#[tokio::test]
async fn one_edit_is_counted_across_sources() {
    let mut bin = Bin::new(3, 4).await;
    for n in 0..3 {
        bin.backup(&format!("logs{n}"), n + 1);
        bin.set_source(&format!("logs{n}"), "/pvc/logs");
    }
    bin.keep_latest(1).await;
    assert_eq!(bin.holds(), ["ThresholdExceeded"; 4]);
    bin.approve().await;
    bin.pass(70).await;
    assert_eq!(
        (bin.destroyed.len(), bin.holds().len()),
        (0, 0),
        "approved entries keep their dates"
    );
    bin.pass(4).await;
    assert_eq!(bin.destroyed.len(), 4);
}

#[tokio::test]
async fn hold_for_an_unknown_reason_ends_only_by_approval() {
    let mut bin = Bin::new(3, 0).await;
    bin.delete(&["s2"]).await;
    let hold = json!({ "reason": "LegalHold", "since": bin.now });
    let (path, _) = bin.entry("s2");
    bin.fixture
        .server
        .edit(&path, |entry| entry["status"]["hold"] = hold);

    bin.pass(80).await;
    assert_eq!((bin.destroyed.len(), bin.holds().len()), (0, 1));
    bin.approve().await;
    bin.pass(2).await;
    assert_eq!(bin.destroyed, ["s2"]);
}

#[tokio::test]
async fn last_snapshot_stays_until_the_next_backup() {
    let mut bin = Bin::new(3, 10).await;
    bin.delete(&["s0", "s1", "s2"]).await;
    assert!(is_true(&bin.repository(), "HistoryAtRisk"));
    bin.pass(80).await;
    assert_eq!(bin.destroyed, ["s1", "s2"]);
    assert_eq!(bin.holds(), ["LastSnapshot"]);
    bin.backup("new", 0);
    bin.pass(2).await;
    assert_eq!(bin.destroyed, ["s0", "s1", "s2"]);
}

#[tokio::test]
async fn backup_of_a_recreated_pvc_does_not_release_the_last_snapshot() {
    fn set_lineage(bin: &Bin, name: &str, began_at: &str) {
        let record = json!({ "pvcUid": name, "lineage": { "id": name, "beganAt": began_at } });
        bin.fixture.server.edit(&snapshot_path(name), |s| {
            s["status"]["provenance"] = json!(record.to_string());
        });
    }

    let mut bin = Bin::new(1, 10).await;
    set_lineage(&bin, "s0", "2020-01-01T00:00:00Z");
    bin.delete(&["s0"]).await;
    bin.pass(80).await;

    bin.backup("new", 0);
    set_lineage(&bin, "new", "2021-01-01T00:00:00Z");
    bin.pass(2).await;
    assert_eq!(bin.holds(), ["LastSnapshot"]);
    assert!(bin.destroyed.is_empty());
}

#[tokio::test]
async fn restore_from_a_policy_waits_without_jobs_until_a_binned_snapshot_is_undeleted() {
    for on_missing in ["Continue", "Fail"] {
        let mut bin = Bin::new(1, 10).await;
        bin.delete(&["s0"]).await;
        bin.fixture
            .add_restore(Value::Null, json!({ "fromPolicy": { "name": "p" } }));
        bin.fixture
            .server
            .edit(&format!("{GROUP}/namespaces/backup/restores/back"), |r| {
                r["spec"]["policy"] = json!({ "onMissingSnapshot": on_missing })
            });
        let (reason, message, has_job) = bin.fixture.resolve_restore().await;
        assert_eq!((reason.as_str(), has_job), ("SnapshotsInBin", false), "{message}");
        assert!(message.contains("undelete deletedsnapshot/s0-"), "{message}");
        bin.request("s0", names::UNDELETE).await;
        let (reason, message, has_job) = bin.fixture.resolve_restore().await;
        assert!(has_job, "{reason}: {message}");
    }
}

#[tokio::test]
async fn flood_of_backups_is_held() {
    let mut bin = Bin::new(6, 4).await;
    for n in 0..6 {
        bin.backup(&format!("flood{n}"), 0);
        bin.prune().await;
        bin.pass(1).await;
    }
    assert_eq!(bin.fixture.causes(), ["Flood"; 6]);
    bin.pass(80).await;
    assert_eq!((bin.destroyed.len(), bin.holds().len()), (0, 6));
}

#[tokio::test]
async fn clock_jump_pauses_expiry_for_a_day() {
    let mut bin = Bin::new(2, 10).await;
    bin.delete(&["s1"]).await;
    bin.pass(30).await;
    bin.jump(365 * 24 * 60);
    bin.pass(24).await;
    assert_eq!(bin.destroyed, [""; 0]);
    bin.pass(2).await;
    assert_eq!(bin.destroyed, ["s1"]);
}

#[tokio::test]
async fn nothing_expires_for_a_day_after_the_repository_is_created_again() {
    let mut bin = Bin::new(2, 10).await;
    bin.delete(&["s1"]).await;
    bin.pass(71).await;
    let mut repository = bin.repository();
    repository["metadata"] = json!({ "name": "nas", "namespace": "backup" });
    repository["status"] = json!({ "phase": "Ready", "uniqueId": "id" });
    bin.fixture.server.remove(&repository_path());
    bin.fixture.server.put(&repository_path(), repository);
    bin.pass(23).await;
    assert_eq!(bin.destroyed, [""; 0]);
    bin.pass(3).await;
    assert_eq!(bin.destroyed, ["s1"]);
}

#[tokio::test]
async fn routine_prunes_expire_while_other_entries_are_held() {
    let mut bin = Bin::new(4, 3).await;
    for name in ["s1", "s2", "s3"] {
        bin.delete(&[name]).await;
    }
    (0..4).for_each(|n| bin.backup(&format!("new{n}"), 0));
    bin.prune().await;
    bin.pass(50).await;
    assert_eq!(bin.destroyed, ["s0"]);
    assert_eq!(bin.holds(), ["ThresholdExceeded"; 3]);
    // Maintenance and replication wait only for this condition.
    assert!(!is_true(&bin.repository(), "MassDeletionHeld"));
}

#[tokio::test]
async fn snapshot_of_a_corrupt_entry_is_kept_and_found_by_a_scan() {
    let mut bin = Bin::new(2, 10).await;
    bin.delete(&["s1"]).await;
    let metadata = serde_json::from_value(bin.entry("s1").1["metadata"].clone()).unwrap();
    let corrupt = Change::Unreadable(Kind::DeletedSnapshot, metadata);
    bin.fixture.ctx.cache.apply(corrupt, bin.now);
    bin.pass(74).await;
    assert_eq!(bin.destroyed, [""; 0]);
    scan_after(
        &bin.fixture,
        &[listed("s0"), listed("s1")],
        SignedDuration::from_hours(1),
    )
    .await;
    let snapshots = bin
        .fixture
        .server
        .under(&format!("{GROUP}/namespaces/backup/snapshots"));
    assert_eq!(snapshots.len(), 2, "{snapshots:?}");
}

#[tokio::test]
async fn nothing_is_deleted_from_other_storage_or_a_suspended_repository() {
    let changes: [fn(&mut Value); 2] = [
        |r| r["spec"]["backend"]["filesystem"]["path"] = json!("/copy"),
        |r| r["spec"]["suspend"] = json!(true),
    ];
    for (change, entries) in changes.into_iter().zip([0, 1]) {
        let mut bin = Bin::new(2, 10).await;
        bin.delete(&["s1"]).await;
        bin.fixture.server.edit(&repository_path(), change);
        bin.pass(80).await;
        assert_eq!((bin.destroyed.len(), bin.fixture.entries().len()), (0, entries));
    }
}

#[tokio::test]
async fn delete_now_skips_the_window_except_for_a_pinned_snapshot() {
    let mut bin = Bin::new(3, 10).await;
    bin.fixture
        .server
        .edit(&snapshot_path("s2"), |s| s["spec"]["pin"] = json!(true));
    bin.delete(&["s1", "s2"]).await;
    bin.request("s1", names::DELETE_NOW).await;
    bin.request("s2", names::DELETE_NOW).await;
    bin.pass(1).await;
    assert_eq!(bin.destroyed, ["s1"]);
    assert!(bin.entry("s2").1["metadata"]["annotations"][names::DELETE_NOW].is_null());
    assert_eq!(bin.fixture.events_with_reason("PruneCancelled").len(), 1);
}

#[tokio::test]
async fn withdrawn_purge_leaves_no_approver() {
    let mut bin = Bin::new(3, 10).await;
    bin.delete(&["s1"]).await;
    // A purge recorded its user, and its annotation was removed before a Job started.
    bin.fixture.server.edit(&bin.entry("s1").0, |entry| {
        entry["status"]["deletion"]["approvedBy"] = json!("carol")
    });
    bin.pass(1).await;
    assert_eq!(bin.destroyed, [""; 0]);
    assert_eq!(bin.entry("s1").1["status"]["deletion"]["approvedBy"], Value::Null);
}

#[tokio::test]
async fn delete_now_on_a_snapshot_of_a_policy_is_refused_with_a_warning() {
    let bin = Bin::new(1, 10).await;
    bin.annotate(&snapshot_path("s0"), names::DELETE_NOW, "true");
    bin.fixture.reconcile_snapshot("s0").await;
    assert!(bin.snapshot("s0")["metadata"]["annotations"][names::DELETE_NOW].is_null());
    let events = bin.fixture.events_with_reason("PruneCancelled");
    assert!(
        json!(events).to_string().contains("a SnapshotPolicy manages it"),
        "{events:?}"
    );
    assert!(bin.fixture.entries().is_empty());
}

#[tokio::test]
async fn entries_of_a_deleted_repository_are_removed_a_day_after_they_expire() {
    let mut bin = Bin::new(2, 10).await;
    bin.delete(&["s1"]).await;
    let entries_after = async |hours| {
        let now = bin.now + SignedDuration::from_hours(hours);
        collect_garbage(&bin.fixture.ctx, now).await.unwrap();
        bin.fixture.entries().len()
    };
    assert_eq!(entries_after(97).await, 1, "the repository exists");
    bin.fixture.server.remove(&repository_path());
    assert_eq!([entries_after(95).await, entries_after(97).await], [1, 0]);
    assert!(bin.fixture.job().is_none());
}

#[tokio::test]
async fn delete_now_deletes_a_discovered_snapshot_unless_another_cluster_took_it() {
    for (code, destroyed, warnings) in [("D", 1, 1), ("C", 0, 2)] {
        let mut bin = Bin::new(1, 10).await;
        bin.code = code;
        bin.backup("found", 5);
        bin.fixture.server.edit(&snapshot_path("found"), |s| {
            s["metadata"]["labels"][names::ORIGIN_LABEL] = json!("discovered");
            s["metadata"]["annotations"][names::DELETE_NOW] = json!("true");
            s["metadata"]["finalizers"] = json!([]);
            s["spec"] = json!({ "deletionPolicy": "Retain" });
            s["status"]["origin"] = json!("discovered");
            s["status"]["phase"] = json!("Discovered");
            s["status"]["snapshot"]["identity"]["username"] = json!("deleted-policy");
        });
        for pin in [true, false] {
            bin.fixture
                .server
                .edit(&snapshot_path("found"), |s| s["spec"]["pin"] = json!(pin));
            bin.fixture.reconcile_snapshot("found").await;
            assert!(bin.fixture.entries().is_empty(), "a refused request is dropped");
        }
        bin.annotate(&snapshot_path("found"), names::DELETE_NOW, "true");
        bin.fixture.reconcile_snapshot("found").await;
        assert_eq!(bin.fixture.causes(), ["External"]);
        assert!(bin.fixture.server.get(&snapshot_path("found")).is_none());
        bin.pass(1).await;
        let events = bin.fixture.events_with_reason("PruneCancelled");
        assert_eq!(
            (bin.destroyed.len(), events.len(), bin.fixture.entries().len()),
            (destroyed, warnings, 0),
            "{code}: {events:?} {:?}",
            bin.fixture.entries()
        );
        if code == "C" {
            // The scan starts in the same second in which the Job ended.
            let since = bin.now.duration_since(Timestamp::now()) - SignedDuration::from_secs(1);
            scan_after(&bin.fixture, &[listed("s0"), listed("found")], since).await;
            let all = bin
                .fixture
                .server
                .under(&format!("{GROUP}/namespaces/backup/snapshots"));
            let found = all
                .iter()
                .filter(|(_, s)| s["status"]["snapshot"]["kopiaSnapshotID"] == "id-found");
            assert_eq!(
                found.count(),
                1,
                "the next scan finds the refused snapshot: {all:?}"
            );
        }
    }
}

#[tokio::test]
async fn no_job_is_created_after_a_failover_that_the_cache_does_not_show() {
    for failover in [false, true] {
        let mut bin = Bin::new(2, 10).await;
        bin.delete(&["s1"]).await;
        bin.annotate(&bin.entry("s1").0, names::DELETE_NOW, "true");
        bin.jump(1);
        if failover {
            bin.fixture.server.edit_uncached(&repository_path(), |r| {
                r["spec"]["backend"]["filesystem"]["path"] = json!("/copy")
            });
        }
        let result = bin.fixture.try_reconcile().await;
        assert_eq!(bin.fixture.job().is_none(), failover, "{:?}", result.err());
    }
}

#[tokio::test]
async fn safety_backup_replaces_no_last_snapshot_and_is_undeleted_as_one() {
    let mut bin = Bin::new(1, 10).await;
    bin.backup("safety", 0);
    bin.annotate(&snapshot_path("safety"), names::SAFETY_BACKUP, "true");
    for name in ["s0", "safety"] {
        bin.delete(&[name]).await;
        assert_eq!(bin.holds(), ["LastSnapshot"], "{name}");
        assert!(bin.entry("s0").1["status"]["hold"].is_object(), "{name}");
    }
    assert_eq!(bin.repository()["status"]["deletionProtection"]["bin"]["held"], 1);
    bin.request("safety", names::UNDELETE).await;
    assert_eq!(
        bin.snapshot("safety")["metadata"]["annotations"][names::SAFETY_BACKUP],
        "true"
    );
}

#[tokio::test]
async fn safety_or_restarted_backup_that_skipped_files_is_undeleted_as_partial() {
    let kind = "SecurityContextCompatible";
    let mut bin = Bin::new(1, 10).await;
    for name in ["safety", "restarted"] {
        bin.backup(name, 0);
        bin.fixture.server.edit(&snapshot_path(name), |s| {
            s["status"]["conditions"] = json!([{
                "type": kind,
                "status": "False",
                "reason": "SnapshotIncompleteUnreadableEntries",
                "message": "",
                "lastTransitionTime": bin.now,
            }]);
            if name == "safety" {
                s["metadata"]["annotations"][names::SAFETY_BACKUP] = json!("true");
            } else {
                s["status"]["phase"] = json!("Failed");
                s["status"]["hooks"] = json!({ "restartedPod": "db" });
            }
        });
        bin.delete(&[name]).await;
        assert_eq!(bin.entry(name).1["spec"]["snapshot"]["partial"], true, "{name}");
        bin.request(name, names::UNDELETE).await;
        let (status, ..) = bin.fixture.condition(&bin.snapshot(name), kind);
        assert_eq!(status, "False", "{name}");
    }
}

#[tokio::test]
async fn backup_whose_application_restarted_is_undeleted_as_failed() {
    let mut bin = Bin::new(1, 10).await;
    bin.backup("restarted", 0);
    bin.fixture.server.edit(&snapshot_path("restarted"), |s| {
        s["status"]["phase"] = json!("Failed");
        s["status"]["hooks"] = json!({ "restartedPod": "db" });
    });
    bin.delete(&["restarted"]).await;
    bin.request("restarted", names::UNDELETE).await;
    let status = bin.snapshot("restarted")["status"].take();
    assert_eq!(status["phase"], "Failed", "{status}");
    assert_eq!(status["hooks"]["restartedPod"], "db", "{status}");
    assert_eq!(status["snapshot"]["kopiaSnapshotID"], "id-restarted", "{status}");
}

#[tokio::test]
async fn rejected_entry_is_stored_in_the_operators_namespace() {
    let mut bin = Bin::new(2, 10).await;
    bin.fixture.server.on_write(|write, _| {
        let path = write.path.ends_with("/backup/deletedsnapshots");
        path.then_some(StatusCode::FORBIDDEN)
    });
    bin.delete(&["s1"]).await;
    assert_eq!(bin.entry("s1").1["metadata"]["namespace"], "holdfast-system");
    bin.request("s1", names::UNDELETE).await;
    assert_eq!(bin.snapshot("s1")["status"]["phase"], "Succeeded");
}

#[tokio::test]
async fn scan_discovers_a_binned_snapshot_only_if_its_entry_is_lost() {
    let mut bin = Bin::new(2, 10).await;
    bin.delete(&["s1"]).await;
    let listing = [listed("s0"), listed("s1")];
    for count in [1, 2] {
        scan_after(&bin.fixture, &listing, SignedDuration::from_hours(1)).await;
        let snapshots = bin
            .fixture
            .server
            .under(&format!("{GROUP}/namespaces/backup/snapshots"));
        assert_eq!(snapshots.len(), count);
        bin.fixture
            .entries()
            .iter()
            .for_each(|(path, _)| bin.fixture.server.remove(path));
    }
    bin.pass(80).await;
    assert_eq!(bin.destroyed, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn review_of_thousands_of_entries_reads_only_the_sources_that_changed() {
    let mut bin = Bin::new(2, 0).await;
    bin.delete(&["s1"]).await;
    let (path, template) = bin.entry("s1");
    let add = |source: usize, n: usize| {
        let mut entry = template.clone();
        let suffix = format!("-{source}-{n}");
        entry["metadata"]["name"] = json!(path.rsplit('/').next().unwrap().to_owned() + &suffix);
        entry["metadata"]["uid"] = json!(suffix);
        entry["spec"]["snapshot"]["id"] = json!(suffix);
        entry["spec"]["snapshot"]["identity"]["sourcePath"] = json!(format!("/pvc/{source}"));
        bin.fixture.server.put(&format!("{path}{suffix}"), entry);
    };
    // Enough for the cache to compress some.
    (0..6_000).for_each(|n| add(n % 500, n));
    let mut review = Review::default();
    let mut run = || {
        let inputs = ReviewInputs {
            unique_id: &"id".into(),
            operator_namespace: "holdfast-system",
            jobs: &[],
            settings: &Default::default(),
            now: bin.now,
        };
        let findings = review.run(&bin.fixture.ctx.cache, &inputs);
        (findings.sources_read, findings.totals.entries)
    };
    assert_eq!([run(), run()], [(501, 6_001), (0, 6_001)]);
    add(7, 6_000);
    assert_eq!(run(), (1, 6_002));
    bin.backup("new", 0);
    assert_eq!(run(), (1, 6_002));
}

#[tokio::test]
async fn acknowledged_deletion_that_was_never_held_enters_the_bin() {
    let mut bin = Bin::new(2, 10).await;
    bin.annotate(
        &repository_path(),
        names::ALLOW_MASS_DELETION,
        &bin.now.to_string(),
    );
    bin.settle().await;
    bin.delete(&["s1"]).await;
    assert_eq!(bin.destroyed, [""; 0]);
    assert_eq!(bin.fixture.causes(), ["External"]);
}

#[tokio::test]
async fn deleting_the_policy_does_not_release_the_last_snapshot() {
    let mut bin = Bin::new(1, 10).await;
    bin.delete(&["s0"]).await;
    bin.fixture.server.remove(&policy_path());
    bin.pass(80).await;
    assert_eq!(bin.destroyed, [""; 0]);
    assert_eq!(bin.holds(), ["LastSnapshot"]);
    bin.approve().await;
    bin.pass(2).await;
    assert_eq!(bin.destroyed, ["s0"]);
}

#[tokio::test]
async fn backups_of_an_emptied_volume_do_not_release_the_last_snapshot() {
    let mut bin = Bin::new(1, 10).await;
    bin.set_size("s0", 1_000);
    bin.delete(&["s0"]).await;
    bin.pass(80).await;
    for name in ["empty1", "empty2"] {
        bin.backup(name, 0);
        bin.set_size(name, 0);
        bin.prune().await;
        bin.pass(50).await;
    }
    assert_eq!(bin.destroyed, ["empty1"]);
    assert_eq!(bin.holds(), ["LastSnapshot"]);
    bin.backup("refilled", 0);
    bin.set_size("refilled", 900);
    bin.pass(2).await;
    assert_eq!(bin.destroyed, ["empty1", "s0"]);
}

#[tokio::test]
async fn undeleting_causes_no_prune_in_either_order() {
    for order in [["s0", "s1"], ["s1", "s0"]] {
        let mut bin = Bin::new(2, 10).await;
        bin.delete(&order).await;
        bin.backup("new", 0);
        for name in order {
            bin.request(name, names::UNDELETE).await;
            bin.prune().await;
        }
        assert!(bin.fixture.entries().is_empty(), "{order:?}");
        let pinned = ["new", "s0", "s1"].map(|name| bin.snapshot(name)["spec"]["pin"] == true);
        assert_eq!(pinned, [false, false, true], "{order:?}");
    }
}

/// Short rules have pruned 12 of 13 daily backups.
async fn with_expiry_hold() -> Bin {
    let mut bin = Bin::new(13, 10).await.scanned().await;
    bin.keep_latest(1).await;
    assert_eq!(bin.holds().len(), 12);
    bin.jump(1);
    bin
}

#[tokio::test]
async fn return_that_the_rules_do_not_keep_ends_no_hold() {
    let mut bin = with_expiry_hold().await;
    for (path, _) in &bin.fixture.entries()[..9] {
        bin.annotate(path, names::UNDELETE, names::UNDELETE_BY_RETENTION);
    }
    bin.settle().await;
    assert_eq!(bin.holds().len(), 3);

    bin.prune().await;
    assert_eq!(bin.fixture.causes(), ["RetentionChange"; 12]);
    assert_eq!(bin.holds().len(), 12);
}

#[tokio::test]
async fn correction_that_is_reverted_while_the_backups_return_ends_no_hold() {
    let mut bin = with_expiry_hold().await;
    bin.keep_latest(13).await;
    assert!(bin.fixture.entries().is_empty());

    bin.keep_latest(1).await;
    assert_eq!(bin.fixture.causes(), ["RetentionChange"; 12]);
    assert_eq!(bin.holds().len(), 12);
}

#[tokio::test]
async fn next_backup_ends_the_hold_after_a_correction_unless_the_rules_are_shortened_within_an_hour() {
    for (minutes, held_again) in [(30, 9), (70, 0)] {
        let mut bin = with_expiry_hold().await;
        for name in ["s10", "s11", "s12"] {
            bin.request(name, names::UNDELETE).await;
        }
        bin.set_rule("keepLatest", 5);
        bin.converge().await;
        assert_eq!(bin.holds().len(), 5);

        bin.backup("new", 0);
        bin.converge().await;
        assert_eq!(bin.holds().len(), 0);

        bin.jump(minutes);
        bin.keep_latest(2).await;
        assert_eq!(bin.holds().len(), held_again, "after {minutes} minutes");
    }
}

#[tokio::test]
async fn routine_prune_after_an_undelete_does_not_shorten_the_window() {
    let mut bin = Bin::new(2, 10).await;
    bin.delete(&["s1"]).await;
    bin.request("s1", names::UNDELETE).await;
    bin.jump(1);
    bin.backup("new", 0);
    bin.prune().await;
    assert_eq!(bin.fixture.causes(), ["Routine"]);
    bin.pass(71).await;
    assert_eq!(bin.destroyed, [""; 0]);
    bin.pass(2).await;
    assert_eq!(bin.destroyed, ["s1"]);
}

#[tokio::test]
async fn snapshot_undeleted_without_its_policy_is_adopted_again() {
    async fn adopt(bin: &Bin) -> String {
        bin.fixture.policy(1, 1);
        scan_after(&bin.fixture, &[listed("old")], SignedDuration::from_hours(1)).await;
        let all = bin
            .fixture
            .server
            .under(&format!("{GROUP}/namespaces/backup/snapshots"));
        let [(_, only)] = &all[..] else { panic!("{all:?}") };
        assert_eq!(only["status"]["origin"], "adopted");
        only["metadata"]["name"].as_str().unwrap().to_owned()
    }
    let mut bin = Bin::new(0, 10).await;
    let name = adopt(&bin).await;
    bin.delete(&[&name]).await;
    bin.fixture.server.remove(&policy_path());
    bin.request(&name, names::UNDELETE).await;
    assert_eq!(bin.snapshot(&name)["status"]["origin"], "discovered");
    adopt(&bin).await;
}

#[tokio::test]
async fn prune_waits_for_a_pin_job_so_that_the_entry_has_the_new_id() {
    let mut bin = Bin::new(2, 10).await;
    bin.fixture.server.edit(&snapshot_path("s1"), |s| {
        s["status"]["pin"] = json!({ "job": "s1-pin" })
    });
    bin.keep_latest(1).await;
    assert!(bin.fixture.entries().is_empty());
    bin.fixture.server.edit(&snapshot_path("s1"), |s| {
        s["status"]["pin"] = json!({});
        s["status"]["snapshot"]["kopiaSnapshotID"] = json!("id-renamed");
    });
    bin.prune().await;
    assert_eq!(bin.entry("s1").1["spec"]["snapshot"]["id"], "id-renamed");
}
