//! Converts a PVC and its Snapshots to the inputs of [`holdfast_core::health`] (`docs/design/health.md`).
//!
//! The operator adds what it knows about policies and Restores. The plugin calls [`of_pvc`] where it has no published
//! result to present.

use crate::history;
use crate::keys::ObjectKey;
use crate::views::SnapshotView;
use holdfast_api::conditions::{self, HasConditions as _};
use holdfast_api::health::{PvcHealth, RecordedClocks, ScheduledBackups, UnfinishedRestore, accepted_before};
use holdfast_api::snapshot::Stats;
use holdfast_api::terminating::TerminatingPvc;
use holdfast_api::{DeletedSnapshot, names, provenance, workload};
use holdfast_core::health::{Evidence, Facts, Volume, covering, evaluate};
use holdfast_core::history::{AcceptedDatabases, Backup, Flaw, Grade, Place, is_future};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What a PVC's metadata says about its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PvcState {
    pub uid: String,
    /// The phase is Bound.
    pub is_bound: bool,
    /// The PVC names a Restore as its volume populator.
    pub has_populator: bool,
    /// The volume mode is Block.
    pub is_block: bool,
    pub volume: Volume,
    /// The value of [`names::LOSS_ACCEPTED`].
    pub accepted_before: Option<Timestamp>,
    /// The PVC has [`names::UNPROTECTED_LABEL`].
    pub needs_no_backups: bool,
    /// The PVC has [`names::CONSISTENCY_OPTIONAL_LABEL`].
    pub accepts_inconsistency: bool,
    /// The PVC has [`names::EMPTY_ACCEPTED_LABEL`] or [`names::SIZE_VARIES_LABEL`].
    pub may_be_empty: bool,
    /// The value of [`names::RESTORE_UNFINISHED`].
    pub unfinished_restore: Option<UnfinishedRestore>,
    /// The value of [`names::SCHEDULED_BACKUPS`].
    pub scheduled_backups: Option<ScheduledBackups>,
    /// The value of [`names::OVERDUE_CLOCKS`].
    pub overdue_clocks: RecordedClocks,
}

impl PvcState {
    #[must_use]
    pub fn of(pvc: &PersistentVolumeClaim) -> Self {
        Self {
            uid: pvc.uid().unwrap_or_default(),
            is_bound: pvc
                .status
                .as_ref()
                .is_some_and(|status| status.phase.as_deref() == Some("Bound")),
            has_populator: workload::populator(pvc).is_some(),
            is_block: pvc.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()) == Some("Block"),
            volume: Volume {
                created_at: pvc.creation_timestamp().map(|time| time.0).unwrap_or_default(),
                size_varies: flag(pvc, names::SIZE_VARIES_LABEL),
                accepts_inconsistency: flag(pvc, names::CONSISTENCY_OPTIONAL_LABEL),
                accepted_databases: pvc
                    .annotations()
                    .get(names::INCONSISTENCY_ACCEPTED)
                    .map(|text| AcceptedDatabases::parse(text)),
                provenance: provenance::of(pvc, None),
            },
            accepted_before: accepted_before(&pvc.metadata),
            needs_no_backups: flag(pvc, names::UNPROTECTED_LABEL) == Some(true),
            accepts_inconsistency: flag(pvc, names::CONSISTENCY_OPTIONAL_LABEL) == Some(true),
            may_be_empty: [names::EMPTY_ACCEPTED_LABEL, names::SIZE_VARIES_LABEL]
                .iter()
                .any(|label| flag(pvc, label) == Some(true)),
            unfinished_restore: UnfinishedRestore::of(&pvc.metadata),
            scheduled_backups: ScheduledBackups::of(&pvc.metadata),
            overdue_clocks: RecordedClocks::of(&pvc.metadata),
        }
    }

    /// The state without the clocks, which change with every backup.
    pub(crate) fn without_clocks(&self) -> Self {
        Self {
            overdue_clocks: RecordedClocks::default(),
            ..self.clone()
        }
    }

    /// Whether a user has accepted that the copies of this database may be inconsistent.
    #[must_use]
    pub fn accepts(&self, database: &str) -> bool {
        let named = self.volume.accepted_databases.as_ref();
        self.accepts_inconsistency || named.is_some_and(|named| named.covers(database))
    }

    /// Whether a user has accepted that the PVC lacks data, or needs no backups.
    #[must_use]
    pub fn has_acceptance(&self) -> bool {
        self.accepted_before.is_some() || self.needs_no_backups
    }
}

/// Whether the label has the value `true`. `None` if the PVC lacks it.
fn flag(pvc: &PersistentVolumeClaim, label: &str) -> Option<bool> {
    pvc.labels().get(label).map(|value| value == "true")
}

/// Evaluates a PVC as if it had no policy. `snapshots` are those whose [`SnapshotView::pvc`] is `key`. A restore that is
/// still writing to the PVC counts as incomplete.
#[must_use]
pub fn of_pvc(
    key: &ObjectKey,
    pvc: Option<&PersistentVolumeClaim>,
    snapshots: &[Arc<SnapshotView>],
    binned: &[&DeletedSnapshot],
    now: Timestamp,
) -> PvcHealth {
    let state = pvc
        .filter(|pvc| pvc.metadata.deletion_timestamp.is_none())
        .map(PvcState::of);
    let mut facts = facts(state.as_ref(), snapshots, binned.iter().copied(), now);
    facts.is_terminating = pvc.and_then(TerminatingPvc::of).is_some();
    accept_if_retired(&mut facts, state.as_ref());
    let health = evaluate(&facts, now);

    let good = health.last_good.as_ref().map(|backup| &backup.name);
    let view = snapshots
        .iter()
        .find(|view| view.metadata.name.as_ref() == good)
        .or(snapshots.first());
    let repository = view.and_then(|view| view.recorded_repository());
    let repository = repository.as_ref().map_or("", |key| key.name());
    PvcHealth::new(&key.namespace, &key.name, repository, &health)
}

/// The facts that follow from a PVC, its Snapshots and its entries in the recycle bin alone.
#[must_use]
pub fn facts<'a>(
    pvc: Option<&PvcState>,
    snapshots: &[Arc<SnapshotView>],
    binned: impl IntoIterator<Item = &'a DeletedSnapshot>,
    now: Timestamp,
) -> Facts {
    // A backup from another namespace can be restored here, but says nothing about a PVC that has the same name.
    let relevant = snapshots
        .iter()
        .filter(|view| pvc.is_none() || view.is_of_own_namespace());
    let (mut backups, mut others): (Vec<_>, Vec<_>) = relevant
        .filter_map(|view| Some((history::backup(view, pvc, now)?, view)))
        .partition(|(backup, _)| backup.standing.is_available_as(Grade::Partial));
    backups.sort_by_key(|(backup, _)| backup.started_at);
    // A backup that a user deleted is not the last good one. It can still show that the PVC or its data is missing.
    let last_kept = backups
        .iter()
        .rposition(|(backup, _)| backup.standing.place != Place::Deleted);
    if last_kept.is_some() || pvc.is_some() {
        others.extend(backups.split_off(last_kept.map_or(0, |index| index + 1)));
    }
    // The newest local backup, or else the newest foreign one.
    let newest_local = backups.iter().rfind(|(backup, _)| backup.is_local());
    let newest = newest_local.or(backups.last());

    // A backup fails on a half-restored volume. It can copy the volume before it starts, but not before it is requested.
    let intact_at =
        newest.and_then(|(backup, view)| Some(view.creation_timestamp()?.0.min(backup.started_at)));
    let unfinished = pvc
        .and_then(|pvc| pvc.unfinished_restore.clone())
        .filter(|restore| intact_at.is_none_or(|intact_at| intact_at <= restore.time));

    // A backup that a user deleted can reveal a loss. A pruned one is left out, because retention keeps the last backup
    // before each loss.
    let listed = others.into_iter().filter(|(backup, view)| {
        matches!(backup.standing.place, Place::Terminating | Place::Deleted)
            && view.annotation(names::PRUNED_BY).is_none()
    });
    // Users know a backup by the name of its Snapshot, so a status shows that instead of the name of its bin entry.
    let binned = binned
        .into_iter()
        .filter(|entry| !entry.was_pruned())
        .map(|entry| Backup {
            name: entry.spec.snapshot.name.clone(),
            ..history::deleted_backup(entry, pvc, now)
        });
    // A backup that enters or leaves the bin has two objects for a moment.
    let mut ids: BTreeSet<_> = backups.iter().map(|(backup, _)| backup.id.clone()).collect();
    let mut deleted: Vec<_> = binned.chain(listed.map(|(backup, _)| backup)).collect();
    deleted.retain(|backup| backup.standing.is_in_history() && ids.insert(backup.id.clone()));

    // A deleted backup with files makes the empty ones a loss, which is an error of its own.
    let is_empty = pvc.is_some_and(|pvc| !pvc.may_be_empty)
        && deleted.iter().all(|backup| backup.bytes == Some(0))
        && backups
            .iter()
            .all(|(_, view)| view.stats().is_some_and(Stats::has_no_file));
    let first = backups
        .first()
        .map(|(backup, _)| Evidence::since(backup.started_at));

    Facts {
        empty: if is_empty { first } else { None },
        volume: pvc.map(|pvc| pvc.volume.clone()),
        deleted,
        accepted_before: acceptance(pvc, snapshots, now),
        // A Snapshot is discovered when its policy is gone, so this needs no stored time, which a tenant could not read.
        missing_since: newest
            .filter(|(_, view)| view.is_discovered())
            .and_then(|(_, view)| Some(view.creation_timestamp()?.0)),
        held: snapshots
            .iter()
            .filter_map(|view| held_deletion(view))
            .min_by_key(|evidence| evidence.since),
        unfinished_restore: unfinished.map(|record| Evidence {
            restore: Some(record.restore),
            ..Evidence::since(record.time)
        }),
        changed_database: newest
            .filter(|(backup, _)| backup.standing.flaw == Some(Flaw::Inconsistent))
            .map(|(backup, view)| Evidence {
                doubts: view.doubts(pvc),
                ..Evidence::since(backup.started_at)
            }),
        backups: backups.into_iter().map(|(backup, _)| backup).collect(),
        sizes: crate::retention::discovered_sizes(snapshots),
        ..Facts::default()
    }
}

/// The evidence that the Snapshot's deletion is held, if it is.
fn held_deletion(view: &SnapshotView) -> Option<Evidence> {
    let since = view.metadata.deletion_timestamp.as_ref()?.0;
    conditions::is_true(view.conditions(), conditions::DELETION_HELD).then(|| Evidence {
        snapshot: view.metadata.name.clone(),
        ..Evidence::since(since)
    })
}

/// Reduces a PVC's Snapshots, which are sorted by name, to the few from which [`facts`] gets the same acceptance and the
/// same newest backups in each repository.
#[must_use]
pub fn newest_and_accepting(snapshots: impl Iterator<Item = Arc<SnapshotView>>) -> Vec<Arc<SnapshotView>> {
    let mut kept: Vec<Arc<SnapshotView>> = Vec::new();
    let mut newest: BTreeMap<_, Arc<SnapshotView>> = BTreeMap::new();
    for view in snapshots {
        if accepted_before(&view.metadata).is_some() {
            kept.push(view);
            continue;
        }

        let origin = view
            .standing(None)
            .is_available_as(Grade::Partial)
            .then(|| view.backup_origin());
        let group = (view.recorded_repository(), origin, view.is_of_own_namespace());
        let entry = newest.entry(group).or_insert_with(|| Arc::clone(&view));
        if view.started_at() >= entry.started_at() {
            *entry = view;
        }
    }

    kept.extend(newest.into_values());
    kept.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
    kept
}

/// The latest acceptance on a PVC and its Snapshots, except one from the future, which would hide later losses.
#[must_use]
pub fn acceptance(
    pvc: Option<&PvcState>,
    snapshots: &[Arc<SnapshotView>],
    now: Timestamp,
) -> Option<Timestamp> {
    let latest = snapshots
        .iter()
        .map(|view| view.started_at())
        .fold(now, Timestamp::max);

    snapshots
        .iter()
        .filter_map(|view| accepted_before(&view.metadata))
        .chain(pvc.and_then(|pvc| pvc.accepted_before))
        .filter(|time| !is_future(*time, latest))
        .max()
}

/// Accepts every loss of a PVC that is labelled as needing no backups, and returns whether it is. Call this only if no
/// policy backs up the PVC.
pub fn accept_if_retired(facts: &mut Facts, pvc: Option<&PvcState>) -> bool {
    let is_retired = pvc.is_some_and(|pvc| pvc.needs_no_backups);
    if is_retired {
        let all = facts
            .backups
            .iter()
            .chain(&facts.deleted)
            .map(|backup| covering(backup.started_at))
            .max();
        facts.accepted_before = facts.accepted_before.max(all);
    }
    is_retired
}
