//! Runs random histories of one PVC through the real reconcilers and commands. After each event, `status`, `doctor` and
//! the gauge must report exactly the errors of a model that knows what happened to the data.

mod leftovers;
mod losses;
mod reapply;

use std::collections::BTreeSet;

use holdfast_api::names;
use holdfast_core::reasons::Reason;
use holdfast_protocol::outcome::FailureClass;
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::{Value, json};

use super::{Fault, Op, TestEnv};

const PVC: &str = "persistentvolumeclaims/data";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    /// The application writes, unless its data is lost. Then a user backs it up, with a new policy if it has none.
    Backup,
    /// The same with a scheduled backup.
    Night,
    FailedBackup,
    /// The files are deleted, and the empty volume is backed up.
    Wipe,
    DeletePvc,
    DeleteNamespace,
    /// The application is installed again. Its new PVC gets as much initial data as the old one had.
    Reinstall,
    /// A rollback to the wanted data or, without a PVC, a recovery that has to choose that data itself.
    Restore,
    /// A rollback that fails while it writes.
    FailedRestore,
    Accept,
    DeleteBackups,
    Undelete,
}

/// What happens after an event, and must not change the health.
#[derive(Debug, Clone, Copy)]
enum Noise {
    None,
    Restart,
    /// A user deletes the Restores and the failed Snapshots.
    CleanUp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Volume {
    /// It has the data that the user wants.
    #[default]
    Intact,
    Wiped,
    Reinstalled,
    Deleted,
    DeletedWithNamespace,
}

#[derive(Debug, Default)]
struct Model {
    volume: Volume,
    /// The version of the data that the user wants. It has a backup.
    version: u32,
    /// The user has given up that version, and no later one has a backup.
    is_accepted: bool,
    is_half_restored: bool,
    last_backup_failed: bool,
    lacks_policy: bool,
    /// A reinstalled application was backed up since the wanted data was.
    has_unwanted_backup: bool,
    backups_are_deleted: bool,
}

impl Model {
    fn exists(&self) -> bool {
        !matches!(self.volume, Volume::Deleted | Volume::DeletedWithNamespace)
    }

    /// The events that can happen next, each as often as its weight.
    fn choices(&self) -> Vec<Event> {
        if self.backups_are_deleted {
            return vec![Event::Undelete];
        }
        let is_protected = self.exists() && !self.lacks_policy;
        let is_whole = !self.is_half_restored;
        let is_wanted = !self.is_accepted;
        let is_intact = self.volume == Volume::Intact;
        let can_lose = is_wanted || !self.exists();
        let events = [
            (Event::Backup, 2, self.exists() && (is_whole || is_protected)),
            (Event::Night, 1, is_protected && is_whole),
            (Event::FailedBackup, 2, is_protected),
            (Event::Wipe, 2, is_protected && is_whole && is_intact),
            // Whether a failed backup of a deleted PVC still counts after its recovery is not specified.
            (
                Event::DeletePvc,
                2,
                self.exists() && is_whole && is_wanted && !self.last_backup_failed,
            ),
            (
                Event::DeleteNamespace,
                1,
                self.volume != Volume::DeletedWithNamespace && can_lose,
            ),
            // This model has one loss at a time. That of `losses` has several.
            (
                Event::Reinstall,
                2,
                is_whole && can_lose && !self.has_unwanted_backup,
            ),
            (
                Event::Restore,
                if self.errors().is_empty() { 1 } else { 4 },
                is_wanted,
            ),
            (Event::FailedRestore, 1, self.exists() && is_wanted),
            (Event::Accept, 2, is_wanted && is_whole && !is_intact),
            (Event::DeleteBackups, 1, is_protected && is_whole && is_intact),
        ];
        let possible = events.into_iter().filter(|(_, _, is_possible)| *is_possible);
        possible
            .flat_map(|(event, weight, _)| vec![event; weight])
            .collect()
    }

    /// Whether the next backup has a new version of the data.
    fn is_in_use(&self) -> bool {
        (self.volume == Volume::Intact || self.is_accepted) && !self.is_half_restored
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Backup | Event::Night if self.is_in_use() => {
                *self = Self {
                    version: self.version + 1,
                    ..Self::default()
                }
            }
            Event::Backup | Event::Night => {
                self.lacks_policy = false;
                self.has_unwanted_backup |= self.volume == Volume::Reinstalled;
                self.last_backup_failed = self.is_half_restored;
            }
            Event::FailedBackup => self.last_backup_failed = true,
            Event::Wipe => {
                self.volume = Volume::Wiped;
                self.last_backup_failed = false;
            }
            Event::DeletePvc => self.volume = Volume::Deleted,
            Event::DeleteNamespace => {
                self.volume = Volume::DeletedWithNamespace;
                self.lacks_policy = true;
                self.last_backup_failed = false;
                self.is_half_restored = false;
            }
            Event::Reinstall => self.volume = Volume::Reinstalled,
            Event::Restore => {
                // A recovery also brings back the policy.
                self.lacks_policy &= self.exists();
                self.volume = Volume::Intact;
                self.is_half_restored = false;
            }
            Event::FailedRestore => self.is_half_restored = true,
            Event::Accept => (self.is_accepted, self.has_unwanted_backup) = (true, false),
            Event::DeleteBackups => self.backups_are_deleted = true,
            Event::Undelete => self.backups_are_deleted = false,
        }
    }

    fn errors(&self) -> BTreeSet<String> {
        let loss = match self.volume {
            _ if self.is_accepted => None,
            Volume::Intact => None,
            Volume::Wiped => Some(Reason::SourceShrank),
            Volume::Reinstalled => Some(Reason::PvcRecreated),
            Volume::Deleted => Some(Reason::PvcMissing),
            Volume::DeletedWithNamespace => Some(Reason::NamespaceMissing),
        };
        let errors = [
            loss,
            self.is_half_restored.then_some(Reason::RestoreIncomplete),
            (self.last_backup_failed && self.exists()).then_some(Reason::BackupFailed),
            self.backups_are_deleted.then_some(Reason::SnapshotDeletionHeld),
        ];
        errors
            .iter()
            .flatten()
            .map(|reason| reason.as_str().to_owned())
            .collect()
    }
}

fn histories() -> impl Strategy<Value = Vec<(Event, Noise)>> {
    let noise = prop_oneof![Just(Noise::None), Just(Noise::Restart), Just(Noise::CleanUp)];
    proptest::collection::vec((any::<Index>(), noise), 1..16).prop_map(|picks| {
        let mut model = Model::default();
        let pick = |(index, noise): (Index, Noise)| {
            let event = *index.get(&model.choices());
            model.apply(event);
            (event, noise)
        };
        picks.into_iter().map(pick).collect()
    })
}

/// The only file of a version of the data.
fn file(version: u32) -> String {
    format!("version-{version}")
}

async fn protect(env: &TestEnv) {
    // The model has no retention.
    env.ok("protect data --name wiki --keep latest=100 --yes").await;
}

fn delete_where(env: &TestEnv, plural: &str, is_selected: impl Fn(&Value) -> bool) {
    for object in env.list(plural).into_iter().filter(is_selected) {
        env.delete(&format!("{plural}/{}", text(&object["metadata"]["name"])));
    }
}

/// The command that rolls back to the first backup of a version.
fn rollback(env: &TestEnv, version: u32) -> String {
    let mut ids = Vec::new();
    env.edit_backups(|backup| {
        ids.extend(
            backup
                .files
                .contains_key(&file(version))
                .then(|| backup.id.clone()),
        )
    });
    let mut snapshots = env.list("snapshots").into_iter();
    let snapshot = snapshots.find(|snapshot| snapshot["status"]["snapshot"]["kopiaSnapshotID"] == ids[0]);
    format!(
        "rollback snapshot/{} --yes",
        text(&snapshot.expect("the backup has a Snapshot")["metadata"]["name"])
    )
}

/// Recovers the missing PVC. If the command offers several backups, the user takes the first.
async fn recover(env: &TestEnv) {
    const RECOVER: &str = "restore --all -A --yes --original-gone";
    let output = env.run(RECOVER).await;
    if output.code != 0 {
        env.ok(&output.command("restore snapshot/")).await;
        env.ok(RECOVER).await;
    }
}

/// Makes the event happen in a cluster that is in the state `model`.
async fn perform(env: &TestEnv, model: &Model, event: Event) {
    if matches!(event, Event::Backup | Event::Night) && model.is_in_use() {
        // The newest good backup is not always the largest.
        let version = model.version + 1;
        env.set_files("data", &[(&file(version), (1 << 30) - u64::from(version % 3))]);
    }
    match event {
        Event::Backup if model.lacks_policy => protect(env).await,
        Event::Backup => assert_eq!(env.run("backup wiki").await.code != 0, model.is_half_restored),
        Event::Night => env.advance("1d").await,
        Event::FailedBackup => {
            env.set_fault(
                Op::Backup,
                Fault::Fail(FailureClass::SourceUnreadable, "cannot read a file"),
            );
            assert_ne!(env.run("backup wiki").await.code, 0);
        }
        Event::Wipe => {
            env.set_files("data", &[]);
            env.ok("backup wiki").await;
        }
        Event::DeletePvc => env.delete(PVC),
        Event::DeleteNamespace => env.delete("namespaces/shop"),
        Event::Reinstall => {
            delete_where(env, "persistentvolumeclaims", |_| true);
            env.add_application("shop", "wiki", &["data"]).await;
        }
        Event::Restore => {
            if model.exists() {
                env.ok(&rollback(env, model.version)).await;
            } else {
                recover(env).await;
            }
            assert_eq!(
                env.files("data").into_keys().collect::<String>(),
                file(model.version)
            );
        }
        Event::FailedRestore => {
            env.set_fault(
                Op::Restore,
                Fault::FailWhileWriting(FailureClass::OperationFailed),
            );
            assert_ne!(env.run(&rollback(env, model.version)).await.code, 0);
        }
        Event::Accept if model.volume == Volume::DeletedWithNamespace => {
            _ = env.ok("accept namespace/shop").await
        }
        Event::Accept => _ = env.ok("accept pvc/data").await,
        Event::DeleteBackups => delete_where(env, "snapshots", |snapshot| {
            snapshot["status"]["phase"] == "Succeeded"
                && snapshot["metadata"]["annotations"][names::SAFETY_BACKUP].is_null()
        }),
        Event::Undelete => _ = env.ok("undelete --all").await,
    }
    env.clear_faults();
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn is_error(problem: &&Value) -> bool {
    text(&problem["severity"]).eq_ignore_ascii_case("error")
}

/// The reasons of the errors of PVCs and namespaces, including those that are listed under their cause.
fn reasons(findings: &Value) -> BTreeSet<String> {
    let is_of_data =
        |finding: &&Value| ["PersistentVolumeClaim", "Namespace"].contains(&text(&finding["object"]["kind"]));
    let data_errors = items(findings)
        .filter(is_error)
        .filter(is_of_data)
        .map(|finding| text(&finding["reason"]).to_owned());
    data_errors
        .chain(items(findings).flat_map(|finding| reasons(&finding["affected"])))
        .collect()
}

async fn assert_reports(env: &TestEnv, model: &Model) {
    let metrics = env.metrics();
    let series = metrics
        .lines()
        .filter(|line| line.starts_with("kopiur_pvc_problem{") && line.contains("level=\"error\""));
    let gauge = series.filter_map(|line| line.split_once("reason=\"")?.1.split('"').next());
    let gauge: BTreeSet<_> = gauge.map(str::to_owned).collect();
    // Stopped backups are a warning at first, and the model has no clock.
    let is_stop =
        |reason: &str| model.lacks_policy && model.exists() && reason == Reason::BackupsStopped.as_str();
    let mut expected = model.errors();
    expected.extend(gauge.iter().filter(|reason| is_stop(reason.as_str())).cloned());
    assert_eq!(gauge, expected, "the gauge");

    let doctor = env.run("doctor -A -o json").await;
    let findings = &serde_json::from_str::<Value>(&doctor.stdout).unwrap()["findings"];
    assert_eq!(reasons(findings), expected, "doctor");
    assert_eq!(doctor.code == 0, expected.is_empty(), "the exit code of doctor");

    let status: Value = serde_json::from_str(&env.ok("status -A -o json").await.stdout).unwrap();
    assert_eq!(reasons(&status["problems"]), expected, "status");
    for state in items(&status["pvcs"]).map(|row| text(&row["state"])) {
        let is_fine = ["Healthy", "Retired"].contains(&state) || is_stop(state);
        assert!(
            expected.contains(state) || (is_fine && expected.is_empty()),
            "status shows {state}"
        );
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn check(history: &[(Event, Noise)]) {
    let env = TestEnv::new().await;
    let mut model = Model::default();
    env.init_shared().await;
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "deletionProtection": { "threshold": 1 } } }),
    );
    env.add_application("shop", "wiki", &["data"]).await;
    env.set_files("data", &[(&file(model.version), 1 << 30)]);
    protect(&env).await;
    env.settle().await;
    for &(event, noise) in history {
        eprintln!("--- {event:?}, then {noise:?}");
        perform(&env, &model, event).await;
        model.apply(event);
        match noise {
            Noise::None => {}
            // The old process has no time to notice a deletion.
            Noise::Restart => {
                env.stop_operator().await;
                env.start_operator().await;
            }
            Noise::CleanUp => {
                env.settle().await;
                delete_where(&env, "restores", |_| true);
                delete_where(&env, "snapshots", |snapshot| {
                    snapshot["status"]["phase"] == "Failed"
                });
            }
        }
        // The scan that follows a deletion or a restart starts after 45 seconds.
        tokio::time::sleep(std::time::Duration::from_mins(1)).await;
        env.settle().await;
        assert_reports(&env, &model).await;
    }
}

fn check_events(events: &[Event], noise: Noise) {
    check(&events.iter().map(|event| (*event, noise)).collect::<Vec<_>>());
}

#[test]
fn backup_of_a_reinstalled_application_is_not_taken_for_its_data() {
    use Event::{Backup, DeleteBackups, DeleteNamespace, DeletePvc, Reinstall, Restore, Undelete, Wipe};
    check_events(
        &[Reinstall, Backup, DeletePvc, Restore, DeletePvc, Restore],
        Noise::None,
    );
    check_events(&[Reinstall, Backup, DeleteNamespace, Restore], Noise::None);
    check_events(
        &[
            Reinstall,
            Backup,
            Restore,
            DeleteBackups,
            Undelete,
            DeletePvc,
            Restore,
        ],
        Noise::CleanUp,
    );
    check_events(&[Wipe, Reinstall, Backup, Restore, Reinstall], Noise::None);
}

#[test]
fn pvc_that_was_emptied_days_before_its_deletion_is_not_taken_for_retired() {
    use Event::{Backup, DeletePvc, Night, Restore, Wipe};
    check_events(&[Backup, Wipe, Night, Night, DeletePvc, Restore], Noise::None);
}

#[test]
fn namespace_without_a_policy_is_missed_although_the_operator_restarts() {
    check_events(
        &[
            Event::DeleteNamespace,
            Event::Reinstall,
            Event::DeleteNamespace,
            Event::Accept,
            Event::Reinstall,
        ],
        Noise::Restart,
    );
}

fn config(cases: u32) -> ProptestConfig {
    ProptestConfig {
        cases,
        max_shrink_iters: 40,
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

fn check_histories(cases: u32) {
    proptest!(config(cases), |(history in histories())| check(&history));
}

#[test]
fn reported_health_matches_what_happened_to_the_data() {
    check_histories(8);
}

#[test]
#[ignore = "slow"]
fn reported_health_matches_in_many_histories() {
    check_histories(200);
}
