//! Deletes objects and applies them again, and corrects mistakes in the retention rules
//! (`docs/design/retention.md#deleting-and-applying-an-object-again`).

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_api::names::{self, QUOTA_COUNT};
use jiff::SignedDuration;
use serde_json::{Value, json};

use super::cleanup::wait;
use super::renames::{edit_policy, stored};
use super::{Fault, Op, TestEnv, quota};

pub const KIB: u64 = 1 << 10;
pub const MIB: u64 = 1 << 20;
pub const PVC: &str = "persistentvolumeclaims/data";
pub const POLICY: &str = "snapshotpolicies/wiki";
pub const SCHEDULE: &str = "snapshotschedules/wiki";

/// An object that is deleted and applied again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Object {
    Policy,
    Schedule,
    Repository,
    Namespace,
}

pub const OBJECTS: [Object; 4] = [
    Object::Policy,
    Object::Schedule,
    Object::Repository,
    Object::Namespace,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The namespace has its own Repository.
    Namespace,
    /// It uses a ClusterRepository.
    Cluster,
}

/// The policy `wiki` of the PVC `data`, with a schedule that runs at 00:00, 08:00 and 16:00. Each backup has one file, whose
/// name stands for the backup.
pub struct App {
    pub env: TestEnv,
    repository: &'static str,
    /// What Git has, by key.
    manifests: Vec<(String, Value)>,
    /// The PersistentVolume of a deleted namespace.
    retained_volume: Option<String>,
}

impl App {
    /// Takes the backup `v0` of 4 MiB.
    pub async fn new(scope: Scope, rules: Value) -> Self {
        Self::install(TestEnv::new().await, scope, rules).await
    }

    async fn install(env: TestEnv, scope: Scope, rules: Value) -> Self {
        let (flags, repository) = match scope {
            Scope::Namespace => ("", "repositories/nas"),
            Scope::Cluster => ("--cluster", "clusterrepositories/nas"),
        };
        env.init(flags).await;
        env.add_application("shop", "wiki", &["data"]).await;
        env.set_files("data", &[("v0", 4 * MIB)]);
        env.ok("protect deployment/wiki").await;
        env.delete("deployments/wiki");
        let times = json!({ "schedule": { "cron": "0 */8 * * *", "jitter": null, "runOnCreate": null } });
        env.put(SCHEDULE, json!({ "spec": times }));

        let mut manifests = Vec::new();
        for secret in env.list("secrets") {
            if scope == Scope::Namespace && secret["metadata"]["namespace"] == "shop" {
                let key = format!("secrets/{}", secret["metadata"]["name"].as_str().unwrap());
                manifests.push((key, json!({ "data": secret["data"] })));
            }
        }
        for key in [repository, POLICY, SCHEDULE] {
            manifests.push((key.to_owned(), json!({ "spec": env.get(key)["spec"] })));
        }

        let mut app = Self {
            env,
            repository,
            manifests,
            retained_volume: None,
        };
        app.edit_rules(rules).await;
        app
    }

    /// Changes the rules in Git only.
    pub fn commit_rules(&mut self, rules: Value) {
        let (_, policy) = self.manifests.iter_mut().find(|(key, _)| key == POLICY).unwrap();
        policy["spec"]["retention"] = rules;
    }

    pub async fn edit_rules(&mut self, rules: Value) {
        self.commit_rules(rules.clone());
        let mut patch = self.env.get(POLICY)["spec"]["retention"].take();
        for (_, count) in patch.as_object_mut().unwrap() {
            *count = Value::Null;
        }
        patch
            .as_object_mut()
            .unwrap()
            .extend(rules.as_object().unwrap().clone());
        edit_policy(&self.env, "wiki", json!({ "retention": patch })).await;
    }

    /// Does not wait. A deleted namespace leaves its volume behind, so that the PVC loses no data.
    pub fn delete(&mut self, object: Object) {
        let key = match object {
            Object::Policy => POLICY,
            Object::Schedule => SCHEDULE,
            Object::Repository => self.repository,
            Object::Namespace => "namespaces/shop",
        };
        if self.env.get(key).is_null() {
            return;
        }

        if object == Object::Namespace {
            let volume = self.env.get(PVC)["spec"]["volumeName"].take();
            let volume = volume.as_str().unwrap();
            let retain = json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } });
            self.env.put(&format!("persistentvolumes/{volume}"), retain);
            self.retained_volume = Some(volume.to_owned());
        }
        self.env.delete(key);
    }

    /// Creates the missing objects. Does not wait.
    pub fn apply(&mut self) {
        if let Some(volume) = self.retained_volume.take() {
            assert!(self.env.get("namespaces/shop").is_null(), "still terminating");
            self.env.add_namespace("shop");
            let release = json!({ "spec": { "claimRef": null } });
            self.env.put(&format!("persistentvolumes/{volume}"), release);
            self.create_pvc(Some(&volume));
        }
        for (key, manifest) in &self.manifests {
            if self.env.get(key).is_null() {
                self.env.put(key, manifest.clone());
            }
        }
    }

    pub async fn reapply(&mut self, object: Object) {
        self.delete(object);
        wait(&self.env).await;
        self.apply();
        wait(&self.env).await;
    }

    fn create_pvc(&self, volume: Option<&str>) {
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } }, "volumeName": volume,
        });
        self.env.put(PVC, json!({ "spec": spec }));
    }

    /// Replaces the PVC by an empty one.
    pub async fn recreate_pvc(&self) {
        self.env.delete(PVC);
        self.env.settle().await;
        self.create_pvc(None);
        self.env.settle().await;
    }

    /// Takes a backup without the schedule.
    pub async fn back_up(&self, file: &str, bytes: u64) {
        self.env.set_files("data", &[(file, bytes)]);
        self.env.ok("backup wiki").await;
        self.env.settle().await;
    }

    /// Lets time pass in steps that the recycle bin does not take for a jump of the clock.
    pub async fn pass_seconds(&self, seconds: i64) {
        const STEP: i64 = 100 * 60;
        let end = self.env.now().as_second() + seconds;
        while end - self.env.now().as_second() > STEP + 600 {
            self.env.advance("100m").await;
        }
        let rest = (end - self.env.now().as_second()).max(0).unsigned_abs();
        tokio::time::advance(Duration::from_secs(rest)).await;
    }

    /// Waits until this many seconds before the schedule's next time.
    pub async fn approach_backup(&self, seconds_before: i64) {
        const PERIOD: i64 = 8 * 3_600;
        let remaining = PERIOD - self.env.now().as_second() % PERIOD;
        self.pass_seconds(remaining - seconds_before).await;
    }

    /// Waits for the schedule's next backup.
    pub async fn scheduled_backup(&self, file: &str, bytes: u64) {
        self.env.set_files("data", &[(file, bytes)]);
        self.approach_backup(0).await;
        wait(&self.env).await;
        assert!(stored(&self.env).contains(&file.to_owned()), "no backup {file}");
    }

    pub fn stop_schedule(&mut self) {
        let (_, schedule) = self
            .manifests
            .iter_mut()
            .find(|(key, _)| key == SCHEDULE)
            .unwrap();
        schedule["spec"]["schedule"]["cron"] = json!("0 0 29 2 *");
        self.env.put(SCHEDULE, schedule.clone());
    }

    /// The file of the backup with this ID.
    pub fn file_of(&self, id: &str) -> String {
        let mut file = None;
        self.env.edit_backups(|backup| {
            if backup.id == id {
                file = backup.files.keys().next().cloned();
            }
        });
        file.unwrap_or_else(|| panic!("the backup {id} is not stored"))
    }

    /// Each Snapshot with the file of its backup.
    pub fn snapshots(&self) -> Vec<(String, Value)> {
        let all = self.env.list("snapshots").into_iter();
        all.filter_map(|found| {
            let file = self.file_of(found["status"]["snapshot"]["kopiaSnapshotID"].as_str()?);
            Some((file, found))
        })
        .collect()
    }

    /// The key of a backup's Snapshot.
    pub fn snapshot(&self, file: &str) -> Option<String> {
        let (_, found) = self.snapshots().into_iter().find(|(has, _)| has == file)?;
        Some(format!("snapshots/{}", found["metadata"]["name"].as_str()?))
    }

    pub fn set_pin(&self, file: &str, pin: bool) {
        let key = self.snapshot(file).unwrap();
        self.env.put(&key, json!({ "spec": { "pin": pin } }));
    }

    /// The backups of the policy, as in `v0 v2(pinned)`.
    pub fn managed(&self) -> String {
        let all = self.snapshots().into_iter();
        let managed = all.filter(|(_, found)| found["spec"]["policyRef"].is_object());
        let names = managed.map(|(file, found)| match found["spec"]["pin"].as_bool() {
            Some(true) => format!("{file}(pinned)"),
            Some(false) | None => file,
        });
        sorted(names)
    }

    /// Each entry of the recycle bin with the file of its backup.
    pub fn entries(&self) -> Vec<(String, Value)> {
        let all = self.env.list("deletedsnapshots").into_iter();
        all.map(|entry| {
            (
                self.file_of(entry["spec"]["snapshot"]["id"].as_str().unwrap()),
                entry,
            )
        })
        .collect()
    }

    /// Does not wait.
    fn purge(&self, file: &str) {
        let (_, entry) = self.entries().into_iter().find(|(has, _)| has == file).unwrap();
        let key = format!("deletedsnapshots/{}", entry["metadata"]["name"].as_str().unwrap());
        let annotations = json!({ names::DELETE_NOW: "true" });
        self.env
            .put(&key, json!({ "metadata": { "annotations": annotations } }));
    }

    /// The backups in the recycle bin, as in `v0:Routine v1:External`.
    fn bin(&self) -> String {
        let all = self.entries().into_iter();
        sorted(all.map(|(file, entry)| format!("{file}:{}", entry["spec"]["cause"].as_str().unwrap())))
    }

    pub async fn reports(&self, reason: &str) -> bool {
        let findings = self.env.findings("").await;
        findings.iter().any(|finding| finding.ends_with(reason))
    }
}

fn sorted(words: impl Iterator<Item = String>) -> String {
    let words: Vec<_> = words.collect::<BTreeSet<_>>().into_iter().collect();
    words.join(" ")
}

pub fn latest(count: u32) -> Value {
    json!({ "keepLatest": count })
}

/// Has the backups `v0` to `vLAST`, of equal size.
async fn with_backups(scope: Scope, rules: Value, last: u32) -> App {
    let app = App::new(scope, rules).await;
    for number in 1..=last {
        app.back_up(&format!("v{number}"), 4 * MIB).await;
    }
    app
}

/// Has one backup for each of these ages in days, oldest first.
async fn with_old_backups(scope: Scope, rules: Value, ages: &[i64]) -> App {
    let mut app = with_backups(scope, latest(99), u32::try_from(ages.len() - 1).unwrap()).await;
    app.stop_schedule();
    app.delete(Object::Policy);
    let mut ages = ages.iter();
    app.env
        .edit_backups(|backup| backup.start -= SignedDuration::from_hours(24 * ages.next().unwrap()));

    app.commit_rules(rules);
    app.reapply(Object::Policy).await;
    app
}

/// The PVC is emptied after `v1`, and has a quarter of its size at `v3`. Only these two backups are left.
async fn after_a_loss(scope: Scope) -> App {
    let mut app = App::new(scope, latest(1)).await;
    for (file, bytes) in [("v1", 4 * MIB), ("v2", KIB), ("v3", MIB)] {
        app.scheduled_backup(file, bytes).await;
    }
    app.stop_schedule();
    app.pass_seconds(50 * 3_600).await;
    wait(&app.env).await;
    assert_eq!(stored(&app.env), ["v1", "v3"]);
    app
}

#[tokio::test(start_paused = true)]
async fn open_loss_outlives_each_object() {
    for scope in [Scope::Namespace, Scope::Cluster] {
        let mut app = after_a_loss(scope).await;
        for object in [Object::Schedule].into_iter().chain(OBJECTS) {
            app.reapply(object).await;
            assert_eq!(app.managed(), "v1 v3", "{object:?}");
            assert!(app.reports("SourceShrank").await, "{object:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn open_loss_outlives_a_schedule_and_a_policy_that_are_replaced_at_once() {
    let mut app = after_a_loss(Scope::Namespace).await;
    app.delete(Object::Schedule);
    app.delete(Object::Policy);
    while !app.env.get(POLICY).is_null() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    app.apply();
    wait(&app.env).await;

    assert_eq!(app.managed(), "v1 v3");
    assert!(app.reports("SourceShrank").await);
}

#[tokio::test(start_paused = true)]
async fn loss_is_reported_while_its_policy_is_deleted() {
    let mut app = after_a_loss(Scope::Namespace).await;
    app.delete(Object::Policy);
    wait(&app.env).await;
    assert!(app.reports("SourceShrank").await);
}

#[tokio::test(start_paused = true)]
async fn accepted_loss_keeps_its_backup_after_the_policy_is_recreated() {
    let mut app = after_a_loss(Scope::Namespace).await;
    app.env.ok("accept pvc/data").await;
    app.reapply(Object::Policy).await;

    assert_eq!(app.managed(), "v1 v3");
    assert!(!app.reports("SourceShrank").await);
}

#[tokio::test(start_paused = true)]
async fn exemption_is_adopted_without_a_recycle_bin() {
    let mut app = after_a_loss(Scope::Namespace).await;
    let off = json!({ "spec": { "deletionProtection": { "recoveryWindow": "0s" } } });
    app.env.put(app.repository, off);
    app.reapply(Object::Policy).await;
    assert_eq!(app.managed(), "v1 v3");
}

#[tokio::test(start_paused = true)]
async fn exemption_ends_a_week_after_the_recovery_although_the_policy_is_recreated() {
    let mut app = after_a_loss(Scope::Namespace).await;
    app.back_up("v4", 4 * MIB).await;
    app.env.advance("5d").await;
    app.back_up("v5", 4 * MIB).await;
    app.reapply(Object::Policy).await;
    assert_eq!(app.managed(), "v1 v5");

    app.env.advance("2d").await;
    app.back_up("v6", 4 * MIB).await;
    assert_eq!(app.managed(), "v6");
}

#[tokio::test(start_paused = true)]
async fn pin_on_a_discovered_backup_outlives_the_namespace_until_it_is_removed() {
    for scope in [Scope::Namespace, Scope::Cluster] {
        let mut app = with_backups(scope, latest(9), 3).await;
        app.delete(Object::Policy);
        wait(&app.env).await;
        let ids = || {
            app.env
                .list("snapshots")
                .into_iter()
                .map(|found| found["status"]["snapshot"].clone())
        };
        let before: Vec<_> = ids().collect();

        app.set_pin("v0", true);
        app.set_pin("v1", true);
        wait(&app.env).await;
        app.set_pin("v1", false);
        wait(&app.env).await;
        assert_eq!(ids().collect::<Vec<_>>(), before, "no backup was rewritten");

        app.commit_rules(latest(2));
        app.reapply(Object::Namespace).await;
        assert_eq!(app.managed(), "v0(pinned) v2 v3");
    }
}

#[tokio::test(start_paused = true)]
async fn backup_that_ran_past_midnight_keeps_its_day_after_an_adoption() {
    let mut app = App::new(Scope::Namespace, json!({ "keepDaily": 7 })).await;
    app.stop_schedule();
    app.env.advance("11h 40m").await;
    app.env.set_files("data", &[("v1", 4 * MIB)]);
    app.env.set_fault(Op::Backup, Fault::Stall);
    app.env.ok("backup wiki --wait=false").await;
    app.env.settle().await;
    app.env.advance("30m").await;
    app.env.clear_faults();
    wait(&app.env).await;
    assert_eq!(app.managed(), "v0 v1");

    app.reapply(Object::Policy).await;
    assert_eq!(app.managed(), "v0 v1");
}

#[tokio::test(start_paused = true)]
async fn deleted_namespace_changes_no_cause_in_the_recycle_bin() {
    for scope in [Scope::Namespace, Scope::Cluster] {
        let mut app = with_backups(scope, latest(4), 4).await;
        app.edit_rules(latest(3)).await;
        app.env.delete(&app.snapshot("v4").unwrap());
        app.env.settle().await;
        app.back_up("v5", 4 * MIB).await;
        assert_eq!(app.bin(), "v0:Routine v1:RetentionChange v4:External");

        app.reapply(Object::Namespace).await;
        assert_eq!(app.managed(), "v2 v3 v5", "the deleted backup displaces no other");
        assert_eq!(app.bin(), "v0:Routine v1:Adoption");
    }
}

#[tokio::test(start_paused = true)]
async fn prune_is_not_routine_if_its_entry_vanished_while_the_operator_was_stopped() {
    let mut app = with_backups(Scope::Namespace, latest(1), 1).await;
    app.env.stop_operator().await;
    app.delete(Object::Namespace);
    app.env.start_operator().await;
    wait(&app.env).await;
    app.apply();
    wait(&app.env).await;
    assert_eq!(app.bin(), "v0:Adoption");
}

#[tokio::test(start_paused = true)]
async fn routine_prunes_use_no_count_after_the_namespace_is_recreated() {
    let env = TestEnv::without_reconcilers();
    quota::install(&env);
    env.add_namespace("shop");
    env.start_operator().await;
    let mut app = App::install(env, Scope::Namespace, latest(2)).await;
    let limit = json!({ "spec": { "hard": { QUOTA_COUNT: "2" } } });
    app.manifests.push(("resourcequotas/backups".to_owned(), limit));
    app.apply();
    wait(&app.env).await;
    for number in 1..=5 {
        app.back_up(&format!("v{number}"), 4 * MIB).await;
    }

    app.reapply(Object::Namespace).await;
    app.back_up("v6", 4 * MIB).await;
    assert_eq!(app.managed(), "v5 v6");
}

#[tokio::test(start_paused = true)]
async fn annual_backups_are_reported_in_the_bin_and_return_when_the_rules_are_corrected() {
    let rules = json!({ "keepDaily": 7, "keepAnnual": 5 });
    let mut app = with_old_backups(
        Scope::Namespace,
        rules.clone(),
        &[1_200, 800, 400, 6, 5, 4, 3, 2, 1, 0],
    )
    .await;
    let all = app.managed();

    for is_recreated in [(true, false), (false, true)] {
        let change = async |app: &mut App, rules: Value, is_recreated: bool| {
            if is_recreated {
                app.commit_rules(rules);
                app.reapply(Object::Policy).await;
            } else {
                app.edit_rules(rules).await;
            }
        };

        change(&mut app, json!({ "keepDaily": 7 }), is_recreated.0).await;
        assert_eq!(app.entries().len(), 3);
        assert!(app.reports("HistoryAtRisk").await, "{is_recreated:?}");

        change(&mut app, rules.clone(), is_recreated.1).await;
        assert_eq!((app.managed(), app.bin()), (all.clone(), String::new()));
        assert!(!app.reports("HistoryAtRisk").await, "{is_recreated:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn tenant_of_a_cluster_repository_is_warned_about_pruned_history() {
    let mut app = with_old_backups(Scope::Cluster, json!({ "keepAnnual": 5 }), &[400, 0]).await;
    app.edit_rules(latest(1)).await;

    let count = async || {
        let findings = app.env.findings("").await;
        findings
            .iter()
            .filter(|found| found.ends_with("HistoryAtRisk"))
            .count()
    };
    assert_eq!(count().await, 1);
    app.env.confine_to("shop");
    assert_eq!(count().await, 1);
}

#[tokio::test(start_paused = true)]
async fn deleted_and_purged_backups_do_not_return() {
    let mut app = with_backups(Scope::Namespace, latest(9), 3).await;
    app.env.delete(&app.snapshot("v2").unwrap());
    app.edit_rules(latest(1)).await;

    // The data of a purged backup stays until a Job has deleted it.
    app.env.stop_operator().await;
    app.purge("v1");
    app.edit_rules(latest(9)).await;
    app.env.start_operator().await;
    wait(&app.env).await;

    assert_eq!(app.managed(), "v0 v3");
    assert_eq!(app.bin(), "v2:External");
}

#[tokio::test(start_paused = true)]
async fn deleting_snapshots_or_their_schedule_brings_no_prune_back() {
    let mut app = App::new(Scope::Namespace, latest(2)).await;
    app.scheduled_backup("v1", 4 * MIB).await;
    app.back_up("v2", 4 * MIB).await;
    app.reapply(Object::Schedule).await;
    assert_eq!((app.managed(), app.bin()), ("v1 v2".into(), "v0:Routine".into()));

    app.env.delete(&app.snapshot("v2").unwrap());
    wait(&app.env).await;
    assert_eq!(app.bin(), "v0:Routine v2:External");
}

#[tokio::test(start_paused = true)]
async fn backup_that_a_returning_one_displaces_is_not_pinned_and_can_return_too() {
    let daily = json!({ "keepDaily": 2 });
    let mut app = App::new(Scope::Namespace, daily.clone()).await;
    app.stop_schedule();
    app.env.advance("1d").await;
    app.back_up("v1", 4 * MIB).await;
    app.back_up("v2", 4 * MIB).await;

    app.edit_rules(latest(2)).await;
    wait(&app.env).await;
    assert_eq!(
        (app.managed(), app.bin()),
        ("v1 v2".into(), "v0:RetentionChange".into())
    );

    app.edit_rules(daily).await;
    wait(&app.env).await;
    assert_eq!(
        (app.managed(), app.bin()),
        ("v0 v2".into(), "v1:RetentionChange".into())
    );
}

#[tokio::test(start_paused = true)]
async fn correction_ends_the_hold_of_the_backups_that_have_aged_out_meanwhile() {
    let mut app = App::new(Scope::Namespace, json!({ "keepDaily": 5 })).await;
    app.stop_schedule();
    let threshold = json!({ "spec": { "deletionProtection": { "threshold": 3 } } });
    app.env.put(app.repository, threshold);
    for number in 1..=5 {
        if number == 5 {
            app.edit_rules(json!({ "keepDaily": 1 })).await;
            assert!(app.reports("ExpiryHeld").await);
        }
        app.env.advance("1d").await;
        app.back_up(&format!("v{number}"), 4 * MIB).await;
    }

    app.edit_rules(json!({ "keepDaily": 5 })).await;
    assert_eq!(app.managed(), "v1 v2 v3 v4 v5");
    assert!(app.reports("ExpiryHeld").await);

    app.env.advance("1d").await;
    app.back_up("v6", 4 * MIB).await;
    assert!(!app.reports("ExpiryHeld").await);
}

#[tokio::test(start_paused = true)]
async fn backup_that_was_pruned_by_mistake_before_a_loss_returns_and_is_exempt() {
    let mut app = App::new(Scope::Namespace, latest(2)).await;
    app.back_up("v1", MIB).await;
    app.edit_rules(latest(1)).await;
    app.back_up("v2", KIB).await;

    app.edit_rules(latest(2)).await;
    assert_eq!(app.managed(), "v0 v1 v2");
}

#[tokio::test(start_paused = true)]
async fn deleting_an_exempt_snapshot_brings_no_prune_back() {
    let app = with_backups(Scope::Namespace, latest(1), 1).await;
    app.recreate_pvc().await;
    app.back_up("v2", MIB).await;

    app.env.delete(&app.snapshot("v1").unwrap());
    app.back_up("v3", MIB).await;
    assert_eq!(app.managed(), "v3");

    app.purge("v1");
    wait(&app.env).await;
    app.back_up("v4", MIB).await;
    assert_eq!(app.bin(), "v0:Routine v2:Routine v3:Routine");
}
