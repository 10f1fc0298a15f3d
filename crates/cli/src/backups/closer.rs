//! Finds the deleted backups that match `--at` more closely than those that a command would take
//! (`docs/design/plugin.md#closer-matches`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use holdfast_api::shared::{Identity, RepositoryRef};
use holdfast_api::{DeletedSnapshot, Snapshot};
use holdfast_core::command::Command;
use holdfast_core::history::Provenance;
use holdfast_core::restore::{Backup, choose, is_exact_time};
use jiff::Timestamp;
use kube::ResourceExt as _;

use crate::backups::deletions::{self, Deletion, State};
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::{failure, objects};

/// The names of the two answers between which a user chooses.
pub const CLOSER_MATCH: &str = "the closer match";
pub const OLDER_BACKUP: &str = "the older backup";

/// A backup that a time can select, whether or not it is deleted.
#[derive(Debug, Clone, PartialEq)]
pub struct RestorePoint {
    /// `snapshot/NAME` or `deletedsnapshot/NAME`.
    pub argument: String,
    pub pvc: String,
    pub start: Timestamp,
    pub policy: Option<String>,
    pub repository: RepositoryRef,
    identity: Option<Identity>,
    run: Option<String>,
    policy_pvcs: Option<usize>,
    /// The backup is in the recycle bin, or its Snapshot is terminating.
    is_deleted: bool,
}

impl RestorePoint {
    fn of_snapshot(snapshot: &Snapshot) -> Option<Self> {
        let view = snapshots::view_of(snapshot).ok()?;
        let is_deleted =
            deletions::destroys_data(snapshot) && Deletion::of_snapshot(snapshot).state != State::Deleting;
        let can_be_chosen = if is_deleted {
            view.is_regular()
        } else {
            view.is_usable()
        };
        if !can_be_chosen {
            return None;
        }

        Some(Self {
            argument: snapshots::argument(snapshot),
            pvc: snapshots::pvc(snapshot)?.to_owned(),
            start: snapshots::started(snapshot)?,
            policy: snapshots::policy(snapshot).map(str::to_owned),
            repository: snapshots::repository_ref(snapshot)?.clone(),
            identity: snapshots::identity(snapshot).cloned(),
            run: snapshots::run(snapshot).map(str::to_owned),
            policy_pvcs: view.provenance().and_then(|record| record.policy_pvcs),
            is_deleted,
        })
    }

    fn of_entry(entry: &DeletedSnapshot) -> Option<Self> {
        let binned = &entry.spec.snapshot;
        let provenance = binned.provenance.as_deref().and_then(Provenance::parse);

        Some(Self {
            argument: format!("deletedsnapshot/{}", entry.name_any()),
            pvc: deletions::pvc_of(entry)?.to_owned(),
            start: entry.start_if_usable()?,
            policy: binned.policy.clone(),
            repository: entry.repository().clone(),
            identity: Some(binned.identity.clone()),
            run: binned.run.clone(),
            policy_pvcs: provenance.and_then(|record| record.policy_pvcs),
            is_deleted: true,
        })
    }

    /// Identifies the run. A backup without a run ID is a run of its own.
    fn run_key(&self) -> (&str, &str) {
        (&self.repository.name, self.run.as_ref().unwrap_or(&self.argument))
    }

    /// Whether the same policy took both backups. Only the identity shows that once the policy is gone.
    fn has_policy_of(&self, other: &Self) -> bool {
        let identities = self.identity.as_ref().zip(other.identity.as_ref());
        (self.policy.is_some() && self.policy == other.policy)
            || identities.is_some_and(|(a, b)| a.username == b.username && a.hostname == b.hostname)
    }

    fn as_candidate(&self) -> Backup<'_, &Self> {
        Backup {
            item: self,
            id: &self.argument,
            volume: &self.pvc,
            repository: Some(&self.repository.name),
            run: self.run.as_deref(),
            start: self.start,
            policy_pvcs: self.policy_pvcs,
        }
    }
}

/// A run that a command would take if some of its backups were not deleted.
#[derive(Debug, Clone, PartialEq)]
pub struct CloserMatch {
    /// One backup for each PVC.
    pub backups: Vec<RestorePoint>,
    /// The start of the first of these backups.
    pub start: Timestamp,
    /// Whether `--at` is the time of a backup of the run, so that the user has chosen it.
    pub is_exact: bool,
}

impl CloserMatch {
    /// The run's backup of this PVC.
    pub fn backup_of(&self, pvc: &str) -> Option<&RestorePoint> {
        self.backups.iter().find(|backup| backup.pvc == pvc)
    }

    fn deleted(&self) -> Vec<&str> {
        let deleted = self.backups.iter().filter(|backup| backup.is_deleted);
        deleted.map(|backup| backup.argument.as_str()).collect()
    }

    /// A sentence that names the deleted backups.
    pub fn describe(&self) -> String {
        format!(
            "The backup of {:.0} is a closer match. It is in the recycle bin or awaits deletion, as {}.",
            self.start,
            self.deleted().join(", ")
        )
    }

    /// Like [`Self::describe`], for a command that can take the run only after an undeletion.
    pub fn describe_undeletion(&self, namespace: &str) -> String {
        let undelete = Command::new("undelete").args(self.deleted()).namespace(namespace);
        format!("{} To use it, first run `{undelete}`.", self.describe())
    }
}

/// The runs of one namespace that have a deleted backup whose data still exists.
#[derive(Debug, Default)]
pub struct DeletedRuns(Vec<RestorePoint>);

impl DeletedRuns {
    /// Reads the recycle bin of the connection's namespace, and keeps the backups that are `wanted`. List `all` Snapshots
    /// first, so that none is missed on its way into the bin.
    ///
    /// # Errors
    /// If the bin cannot be listed. A missing permission is only a warning.
    pub async fn read(
        connection: &Connection,
        all: &[Snapshot],
        wanted: impl Fn(&RestorePoint) -> bool,
    ) -> Result<Self> {
        let namespace = connection.namespace.as_str();
        let mut entries = match objects::list::<DeletedSnapshot>(connection, Some(namespace), None).await {
            Err(error) if failure::is_forbidden(&error) => {
                crate::client::warn(
                    "you may not list deletedsnapshots, so the recycle bin was not searched.",
                );
                Vec::new()
            }
            entries => entries?,
        };
        // The operator's namespace also has the entries of deleted namespaces.
        entries.retain(|entry| entry.spec.snapshot.namespace == namespace);

        let mut backups: Vec<_> = all.iter().filter_map(RestorePoint::of_snapshot).collect();
        backups.extend(entries.iter().filter_map(RestorePoint::of_entry));
        backups.retain(wanted);

        let deleted = backups.iter().filter(|backup| backup.is_deleted);
        let runs: BTreeSet<_> = deleted.map(RestorePoint::run_key).collect();
        let members = backups.iter().filter(|backup| runs.contains(&backup.run_key()));
        Ok(Self(members.cloned().collect()))
    }

    /// The closer match of each run among the `proposed` backups, unless `at` is the exact time of that run.
    pub fn closer_than<'a>(
        &self,
        proposed: impl IntoIterator<Item = &'a Snapshot>,
        at: Timestamp,
    ) -> Vec<CloserMatch> {
        let proposed: Vec<_> = proposed
            .into_iter()
            .filter_map(RestorePoint::of_snapshot)
            .collect();
        let mut runs = BTreeMap::<_, Vec<_>>::new();
        for backup in &proposed {
            runs.entry(backup.run_key()).or_default().push(backup);
        }

        runs.values()
            .filter_map(|run| self.closer_than_run(run, at))
            .collect()
    }

    fn closer_than_run(&self, run: &[&RestorePoint], at: Timestamp) -> Option<CloserMatch> {
        if run.iter().any(|backup| is_exact_time(at, backup.start)) {
            return None;
        }

        // A copy of the proposed run in another repository is not closer, even if it started later.
        let first = run.first()?;
        let others = self.0.iter().filter(|backup| {
            backup.has_policy_of(first) && (backup.run.is_none() || backup.run != first.run)
        });
        let pvcs: Vec<_> = run.iter().map(|backup| backup.pvc.as_str()).collect();
        best_if_deleted(others.chain(run.iter().copied()), &pvcs, Some(at))
    }

    /// The newest deleted run of these PVCs that started by `at`.
    pub fn newest(&self, pvcs: &[&str], at: Option<Timestamp>) -> Option<CloserMatch> {
        best_if_deleted(self.0.iter(), pvcs, at)
    }
}

/// Chooses a run by the usual rule, and returns it if one of the chosen backups is deleted.
fn best_if_deleted<'a>(
    backups: impl Iterator<Item = &'a RestorePoint>,
    pvcs: &[&str],
    at: Option<Timestamp>,
) -> Option<CloserMatch> {
    let candidates: Vec<_> = backups.map(RestorePoint::as_candidate).collect();
    let run = choose(&candidates, pvcs, at, 0)?;
    let backups: Vec<_> = run.iter().map(|chosen| chosen.backup.item.clone()).collect();
    if !backups.iter().any(|backup| backup.is_deleted) {
        return None;
    }

    Some(CloserMatch {
        start: backups.iter().map(|backup| backup.start).min()?,
        is_exact: at.is_some_and(|at| backups.iter().any(|backup| is_exact_time(at, backup.start))),
        backups,
    })
}
