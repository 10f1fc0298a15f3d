//! The state of all backups, as `status` and the console show it.
//!
//! A PVC gets a row for each policy and repository, so that a good backup in one cannot hide failures in another.

use std::collections::BTreeMap;

use holdfast_api::health::Problem;
use holdfast_api::policy::CopyMethod;
use holdfast_api::repository::StoredSize;
use holdfast_api::restore_test::TestStatus;
use holdfast_api::{RepositoryReplication, Snapshot, SnapshotPolicy, SnapshotSchedule, conditions};
use holdfast_cache::health::PvcState;
use holdfast_cache::history::LiveObjects;
use holdfast_cache::views::SnapshotView;
use holdfast_core::history::{Flaw, Grade, Place};
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use kube::ResourceExt as _;
use serde::Serialize;

use super::health::{self, State, Volume};
use super::index::Index;
use super::inventory::Inventory;
use super::{Finding, checks};
use crate::backups::quota::Limit;
use crate::backups::running::Running;
use crate::backups::snapshots;
use crate::backups::stored_size::Growth;
use crate::client::any_object::AnyObject;
use crate::client::object_name::ObjectName;
use crate::protection::restore_test::RestoreTest;
use crate::protection::schedule;

/// `status -o json` prints this as it is.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub repositories: Vec<RepositoryRow>,
    pub running: Vec<Running>,
    pub pvcs: Vec<PvcRow>,
    pub quotas: Vec<Limit>,
    /// The PVCs that no policy backs up, as `namespace/name`.
    pub uncovered_pvcs: Vec<String>,
    pub problems: Vec<Finding>,
    pub notes: Vec<String>,
}

impl Report {
    pub fn new(inventory: &Inventory, now: Timestamp) -> Self {
        let index = Index::new(inventory);
        let backups = inventory.typed::<Snapshot>();
        let growth = Growth::new(&backups, &inventory.typed());
        let repositories = inventory
            .objects
            .iter()
            .filter(|object| object.is_repository() || object.kind.is::<RepositoryReplication>());

        let mut histories = BTreeMap::<_, Vec<_>>::new();
        for object in inventory
            .objects
            .iter()
            .filter(|object| object.kind.is::<Snapshot>())
        {
            histories
                .entry(index.related(object).pvc)
                .or_default()
                .push(object);
        }

        let schedules: Vec<_> = inventory.iter().collect();
        let live = inventory.live_objects();
        let volumes = health::reported_volumes(&index, now).into_iter();
        let (names, mut pvcs): (Vec<_>, Vec<_>) = volumes
            .map(|volume| (volume.pvc(), PvcRow::new(&index, volume, &schedules)))
            .unzip();
        for (name, history) in histories {
            // The rows are sorted by PVC.
            let first = names.partition_point(|other| Some(other) < name.as_ref());
            let end = names.partition_point(|other| Some(other) <= name.as_ref());
            let state = name.and_then(|name| index.pvc_state(&name));
            add_history(&mut pvcs[first..end], &history, &live, state.as_ref());
        }
        for (row, pvc) in pvcs.iter_mut().zip(&names) {
            add_held(row, pvc, &index);
        }

        Self {
            repositories: repositories
                .map(|object| RepositoryRow::new(inventory, object, &growth, now))
                .collect(),
            running: Running::list(&backups, &inventory.typed()),
            pvcs,
            quotas: inventory.limits(),
            uncovered_pvcs: inventory.uncovered_pvcs(),
            problems: checks::all(inventory, now),
            notes: inventory.notes(),
        }
    }
}

/// A Repository, a ClusterRepository or a RepositoryReplication.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryRow {
    pub kind: String,
    pub namespace: Option<String>,
    pub name: String,
    pub state: String,
    pub backend: Option<String>,
    /// Number of backups in the recycle bin.
    pub binned: i64,
    /// The estimated bytes in storage now.
    pub stored_bytes: Option<i64>,
    /// The measurement on which `stored_bytes` is based.
    pub measured: Option<StoredSize>,
}

impl RepositoryRow {
    fn new(inventory: &Inventory, object: &AnyObject, growth: &Growth, now: Timestamp) -> Self {
        let status = object.repository_status().cloned().unwrap_or_default();
        let unique_id = status.unique_id.unwrap_or_default();
        let bin = status.deletion_protection.and_then(|protection| protection.bin);

        // Without the Snapshots that the next scan brings back, the estimate would be too low.
        let incomplete = status.catalog.unwrap_or_default().incomplete_namespaces;
        let lacks_snapshots = match &inventory.namespace {
            Some(namespace) => incomplete.contains_key(namespace),
            None => !incomplete.is_empty(),
        };
        let stored_bytes = match status.stored_size {
            Some(size) if !lacks_snapshots => growth.estimate(&unique_id, size, now),
            Some(_) | None => None,
        };

        Self {
            kind: object.kind.name.clone(),
            namespace: object.namespace(),
            name: object.name_any(),
            state: repository_state(inventory, object)
                .unwrap_or("Unknown")
                .to_owned(),
            backend: status.backend,
            binned: bin.map_or(0, |bin| bin.snapshots),
            stored_bytes,
            measured: status.stored_size,
        }
    }
}

/// `Ready`, or the hold or failure that needs attention. `None` if that is unknown.
fn repository_state<'a>(inventory: &Inventory, object: &'a AnyObject) -> Option<&'a str> {
    if inventory.operator.may_be_stopped() {
        return None;
    }

    let list = object.conditions();
    let ready = conditions::get(list, conditions::READY)?;
    let holds = [conditions::MASS_DELETION_HELD, conditions::EXPIRY_HELD];
    Some(if ready.status != "True" || conditions::is_suspended(ready) {
        &ready.reason
    } else if holds.into_iter().any(|hold| conditions::is_true(list, hold)) {
        "Deletion held"
    } else {
        conditions::READY.name
    })
}

/// The backups of one PVC in one repository.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PvcRow {
    pub namespace: String,
    pub pvc: String,
    pub policy: Option<String>,
    pub repository: String,
    /// How the policy reads the PVC. `Direct` copies the live volume.
    pub copy_method: Option<CopyMethod>,
    #[serde(flatten)]
    pub state: State,
    /// A scan is about to create Snapshots, so the row may lack backups.
    pub is_being_listed: bool,
    /// The open problems, as the operator last published them.
    pub problems: Vec<Problem>,
    /// The data time and the logical size of the last good backup or, without one, of the newest such backup that is held.
    pub last_good: Option<Timestamp>,
    pub size_bytes: Option<i64>,
    pub last_verified: Option<Timestamp>,
    /// The results of the PVC's restore test, if it has one.
    pub test: Option<TestStatus>,
    /// The next scheduled backup.
    pub next: Option<Timestamp>,
    /// The times of the backups that can be restored, oldest first, and of those that failed.
    pub backups: Vec<Timestamp>,
    pub failures: Vec<Timestamp>,
    /// The times of the deleted backups that a hold keeps intact.
    pub held: Vec<Timestamp>,
    /// Those of `backups` and `held` that are good, and have the data of the PVC.
    #[serde(skip)]
    pub good: Vec<Timestamp>,
    /// Number of the backups that no policy manages.
    pub discovered: usize,
    /// Number of the backups that another policy or cluster took.
    pub by_others: usize,
}

impl PvcRow {
    fn new(index: &Index<'_>, volume: Volume<'_>, schedules: &[&SnapshotSchedule]) -> Self {
        let state = volume.state(index);
        let is_being_listed = volume.is_being_listed(index);
        let test = index
            .inventory
            .restore_tests
            .iter()
            .find(|test| restores(test, &volume));

        let Volume { health, policy, .. } = volume;
        let last_good = health.last_good_backup.as_ref();
        Self {
            policy: policy.map(|policy| policy.name_any()),
            copy_method: policy.map(|policy| policy.spec.copy_method),
            state,
            is_being_listed,
            last_good: last_good.map(|backup| backup.data_time()),
            size_bytes: last_good.and_then(|backup| backup.size_bytes),
            last_verified: policy.and_then(|policy| policy.status.as_ref()?.last_verified),
            test: test.map(|test| test.restore.test_status()),
            next: policy.and_then(|policy| next_run(policy, schedules)),
            namespace: health.namespace,
            pvc: health.pvc,
            repository: health.repository,
            problems: health.problems,
            backups: Vec::new(),
            failures: Vec::new(),
            held: Vec::new(),
            good: Vec::new(),
            discovered: 0,
            by_others: 0,
        }
    }
}

/// Fills the timelines of one PVC's `rows` from its Snapshots. Each counts in the row of its policy and repository or, if
/// there is none, in the nearest rows.
fn add_history(rows: &mut [PvcRow], history: &[&AnyObject], live: &LiveObjects, pvc: Option<&PvcState>) {
    for object in history {
        let Some(snapshot) = object.get() else { continue };
        let view = SnapshotView::from(snapshot);
        if !live.origin(&view).is_in_history() {
            continue;
        }

        let standing = view.standing(pvc);

        let is_held = conditions::is_true(object.conditions(), conditions::DELETION_HELD);
        let policy = live.policy_of(&view);
        let repository = snapshots::repository(snapshot);
        let nearness = |row: &PvcRow| (row.policy == policy, repository == Some(row.repository.as_str()));
        let nearest = rows.iter().map(nearness).max();
        for row in rows.iter_mut().filter(|row| Some(nearness(row)) == nearest) {
            if standing.is_available_as(Grade::Safety) {
                let is_of_other_policy = row.policy.is_some() && snapshots::taken_by(snapshot) != row.policy;
                row.backups.push(view.data_time());
                row.good.extend(standing.is_good().then(|| view.data_time()));
                row.discovered += usize::from(view.policy().is_none());
                row.by_others += usize::from(is_of_other_policy || snapshots::cluster(snapshot).is_some());
            } else if !is_held && (object.has_failed() || object.failure().is_some()) {
                row.failures.extend(object.started());
            }
        }
    }

    for row in rows {
        row.backups.sort();
        // The backups after an open loss lack the data.
        row.good
            .retain(|time| row.last_good.is_none_or(|last| *time <= last));
    }
}

/// Adds the backups that a hold keeps in the row's repository, except those of another policy that still exists.
fn add_held(row: &mut PvcRow, pvc: &ObjectName, index: &Index<'_>) {
    let policy = |name: &str| index.get(&ObjectName::new::<SnapshotPolicy>(Some(&row.namespace), name));
    let mut held = index.unusual_deletions_of(pvc);
    held.retain(|backup| backup.state.is_held() && backup.standing.place != Place::Vanished);
    held.retain(|backup| backup.repository.iter().any(|key| key.name() == row.repository));
    held.retain(|backup| backup.policy == row.policy || backup.policy.as_deref().and_then(policy).is_none());
    row.held = held.iter().filter_map(|backup| backup.started_at).collect();

    let state = index.pvc_state(pvc);
    let accepts = |name: &String| state.as_ref().is_some_and(|pvc| pvc.accepts(name));
    let good = held.iter().filter(|backup| {
        backup.standing.is_in_history()
            && backup.standing.flaw != Some(Flaw::Misdated)
            && backup.doubts.keys().all(accepts)
    });
    row.good
        .extend(good.clone().filter_map(|backup| backup.started_at));
    if row.last_good.is_none()
        && let Some(newest) = good.max_by_key(|backup| backup.started_at)
    {
        (row.last_good, row.size_bytes) = (newest.started_at, Some(newest.size_bytes));
    }
    if !held.is_empty() && (row.state.state == Reason::NoBackup || row.state.state == "Pending") {
        "Deletion held".clone_into(&mut row.state.label);
    }
}

fn next_run(policy: &SnapshotPolicy, schedules: &[&SnapshotSchedule]) -> Option<Timestamp> {
    let active = schedules.iter().filter(|schedule| {
        schedule::schedules(schedule, policy) && !schedule.spec.schedule.suspend && !policy.spec.suspend
    });
    active
        .filter_map(|schedule| schedule.status.as_ref())
        .filter(|status| {
            let ready = conditions::get(&status.conditions, conditions::READY);
            ready.is_none_or(|ready| ready.reason != Reason::InvalidSchedule)
        })
        .filter_map(|status| Some(status.next_schedule.as_ref()?.at))
        .min()
}

/// Whether the test restores the volume's PVC from the volume's repository.
fn restores(test: &RestoreTest, volume: &Volume<'_>) -> bool {
    let mut repository = test.restore.spec.repository.iter();
    test.restore.metadata.namespace.as_ref() == Some(&volume.health.namespace)
        && volume
            .policy
            .is_some_and(|policy| policy.name_any() == test.policy())
        && repository.all(|reference| reference.name == volume.health.repository)
        && test.copies().contains_key(volume.health.pvc.as_str())
}
