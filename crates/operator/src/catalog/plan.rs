//! Compares a complete repository listing with the Snapshot objects and plans which objects to create, adopt
//! or delete. The plan never changes data in the repository.
//!
//! A read-only `discovered` Snapshot is created for each snapshot that no object records or may yet record.
//! It is deleted only if it predates the scan and its snapshot is unlisted, outside the limits, or recorded
//! by another object.

use super::adopt::{self, Adoptee, CascadeStage, PolicyReport};
use super::index::Index;
use super::{discovered, pin_sync};
use crate::cache::keys::ObjectKey;
use crate::cache::standing;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::repository_state::snapshot_status::{pin_is_older_than, pin_result_lost_at};
use holdfast_api::policy::SourceSizes;
use holdfast_api::reference::is_name;
use holdfast_api::repository::CatalogRetain;
use holdfast_api::shared::{DeletionPolicy, Origin};
use holdfast_api::{DeletedSnapshot, names};
use holdfast_core::history::{Backup, History, Provenance};
use holdfast_core::identity::pvc_of_path;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::work::SourceId;
use jiff::{SignedDuration, Timestamp};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Inputs of the plan.
pub struct Scan<'a> {
    pub repository: &'a RepositoryView,
    pub unique_id: &'a RepositoryId,
    /// When the listing Job was created.
    pub started: Timestamp,
    pub listing: &'a [ListedSnapshot],
    /// The Snapshot objects that may refer to this repository or to a listed snapshot.
    pub snapshots: &'a [Arc<SnapshotView>],
    /// The entries of the recycle bin, possibly with duplicates. Their snapshots are neither discovered nor adopted.
    pub binned: &'a [Arc<DeletedSnapshot>],
    /// IDs that a delete Job may have deleted since the scan started.
    pub in_flight: &'a HashSet<SnapshotId>,
    pub limits: Limits,
    pub adoption: adopt::Inputs<'a>,
}

/// Limits on discovered Snapshot objects (`spec.catalog.retain`). Data outside the limits stays in the
/// repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Limits {
    /// Maximum number for each user, host and path; the newest win.
    pub per_identity: Option<usize>,
    /// Earliest start time.
    pub oldest: Option<Timestamp>,
}

impl Limits {
    #[must_use]
    pub fn of(retain: Option<&CatalogRetain>, started: Timestamp) -> Self {
        let Some(CatalogRetain {
            per_identity,
            max_age_days,
        }) = retain
        else {
            return Self::default();
        };
        let max_age = max_age_days.map(|days| SignedDuration::from_hours(24 * i64::from(days)));
        Self {
            per_identity: per_identity.map(|n| usize::try_from(n).unwrap_or(usize::MAX)),
            // An age that overflows excludes nothing.
            oldest: max_age.and_then(|age| started.checked_sub(age).ok()),
        }
    }

    /// Returns the IDs outside the limits.
    pub(super) fn excluded<'a>(
        self,
        candidates: impl Iterator<Item = &'a ListedSnapshot>,
    ) -> HashSet<&'a SnapshotId> {
        if self == Self::default() {
            return HashSet::new();
        }

        let mut by_source: HashMap<&SourceId, Vec<&ListedSnapshot>> = HashMap::new();
        for listed in candidates {
            by_source.entry(&listed.source).or_default().push(listed);
        }

        let mut excluded = HashSet::new();
        for mut same in by_source.into_values() {
            // Break ties by ID, as the history does, so that every scan gives the same result.
            same.sort_by(|a, b| (b.start_time, &b.snapshot_id).cmp(&(a.start_time, &a.snapshot_id)));
            let essential = essential(&same);
            for (n, listed) in same.into_iter().enumerate() {
                let one_too_many = self.per_identity.is_some_and(|limit| n >= limit);
                let too_old = self.oldest.is_some_and(|oldest| listed.start_time < oldest);
                if (one_too_many || too_old) && !essential.contains(&listed.snapshot_id) {
                    excluded.insert(&listed.snapshot_id);
                }
            }
        }
        excluded
    }
}

/// The IDs of a PVC's newest backup and of those with lost data. Health and recovery know a PVC only by its Snapshots, so
/// the limits must not hide these.
fn essential(of_source: &[&ListedSnapshot]) -> Vec<SnapshotId> {
    let history = history_of(of_source);
    let newest = history.newest().map(|backup| backup.id.clone());
    history.exemptions().reasons.into_keys().chain(newest).collect()
}

/// The history that the listed snapshots of one PVC show.
pub(super) fn history_of(of_source: &[&ListedSnapshot]) -> History {
    let usable = of_source
        .iter()
        .filter(|listed| pvc_of(listed).is_some() && standing::of_listed(listed).is_in_history());
    let backups = usable.map(|listed| Backup {
        id: listed.snapshot_id.clone(),
        started_at: listed.start_time,
        ended_at: listed.start_time,
        data_time: listed.metadata.data_time,
        bytes: listed.size_bytes,
        provenance: listed.metadata.provenance.as_deref().and_then(Provenance::parse),
        standing: standing::of_listed(listed),
        ..Backup::default()
    });
    History::of_listing(backups.collect())
}

/// The PVC of a snapshot. If another tool took it, the name comes from the recorded path.
pub(super) fn pvc_of(listed: &ListedSnapshot) -> Option<&str> {
    let name = listed
        .metadata
        .pvc
        .as_deref()
        .or_else(|| pvc_of_path(&listed.source.path))?;
    is_name(name).then_some(name)
}

/// The changes that a scan makes to Snapshot objects.
#[derive(Debug, Default)]
pub struct CatalogPlan<'a> {
    /// Discovered Snapshots to create.
    pub create: Vec<(ObjectKey, &'a ListedSnapshot)>,
    /// Discovered Snapshots that still need their status.
    pub complete: Vec<(Arc<SnapshotView>, &'a ListedSnapshot)>,
    /// Undeleted, discovered Snapshots that lack the settings which their backup records.
    pub undeleted: Vec<(Arc<SnapshotView>, &'a ListedSnapshot)>,
    /// What to record about each snapshot that stays discovered.
    pub leftovers: HashMap<&'a SnapshotId, Leftover>,
    /// Discovered Snapshots, in any namespace, whose [`Leftover`] has changed.
    pub outdated: Vec<(Arc<SnapshotView>, Leftover)>,
    pub adopt: Vec<PlannedAdoption<'a>>,
    /// The adoption result for each policy.
    pub reports: Vec<PolicyReport>,
    /// Discovered Snapshots to delete.
    pub remove: Vec<Removal>,
    /// Snapshots whose Vanished condition must be cleared.
    pub relisted: Vec<Arc<SnapshotView>>,
    /// Snapshots whose pin or ID has changed.
    pub pin_changes: Vec<(Arc<SnapshotView>, &'a ListedSnapshot)>,
    /// Number of unchanged discovered Snapshots.
    pub kept: usize,
    /// Number of snapshots outside the limits.
    pub not_shown: usize,
    /// Number of snapshots without a usable namespace.
    pub without_namespace: usize,
    /// Number of snapshots left for the next scan.
    pub uncertain: usize,
    /// Whether the next scan can return snapshots of a deleted schedule to their policy.
    pub adopts_next: bool,
}

/// What only a scan knows about a snapshot that stays discovered, because only a scan reads the journal and adopts.
#[derive(Debug, Clone, Default)]
pub struct Leftover {
    /// `spec.pin` of a new Snapshot: Holdfast has pinned the snapshot, or its earlier Snapshot asked for that.
    pub pin: bool,
    /// `status.discovered.retained`.
    pub retained: bool,
    /// `status.discovered.deleted`.
    pub deleted: bool,
    /// `status.discovered.declinedBy`.
    pub declined_by: Option<String>,
    /// `status.discovered.sizes`.
    pub sizes: Option<Box<SourceSizes>>,
}

impl Leftover {
    fn of(inputs: &adopt::Inputs<'_>, listed: &ListedSnapshot, declined_by: Option<String>) -> Self {
        let entry = inputs.journal.get(listed);
        // A rebuilt cluster has no journal, so only the policy says that its backups are retained.
        let mut adopters = inputs.adopters.iter();
        let is_retained_by_policy = adopters.any(|adopter| {
            adopter.source == listed.source
                && adopter.policy.spec.default_deletion_policy != DeletionPolicy::Delete
        });

        Self {
            pin: listed.pin_is_ours || entry.as_ref().is_some_and(|entry| entry.pinned),
            sizes: entry.as_ref().and_then(|entry| entry.sizes.clone()),
            deleted: entry.as_ref().is_some_and(|entry| entry.is_deleted()),
            retained: inputs.incomplete
                || is_retained_by_policy
                || entry.is_some_and(|entry| entry.policy != DeletionPolicy::Delete),
            declined_by,
        }
    }
}

#[derive(Debug)]
pub struct PlannedAdoption<'a> {
    pub adoptee: Adoptee<'a>,
    /// The key of the adopted Snapshot.
    pub key: ObjectKey,
    /// The object left without a status by an interrupted adoption.
    pub unfinished: Option<Arc<SnapshotView>>,
    /// The discovered Snapshot to delete afterwards.
    pub discovered: Option<Arc<SnapshotView>>,
}

impl PlannedAdoption<'_> {
    #[must_use]
    pub fn policy(&self) -> ObjectKey {
        ObjectKey::of(self.adoptee.policy.as_ref())
    }
}

/// A discovered Snapshot to delete.
#[derive(Debug)]
pub struct Removal {
    pub discovered: Arc<SnapshotView>,
    /// The object that now records the snapshot and inherits the pin and skip annotation.
    pub successor: Option<Arc<SnapshotView>>,
}

/// Whether the object is a discovered Snapshot according to its label and, if present, its status.
#[must_use]
pub fn is_discovered(view: &SnapshotView) -> bool {
    let origin = view.status.as_ref().and_then(|s| s.origin);
    view.label(names::ORIGIN_LABEL) == Some(Origin::Discovered.as_str())
        && matches!(origin, None | Some(Origin::Discovered))
}

/// Computes the plan. `namespace_for` returns the namespace for a discovered Snapshot, if there is one.
#[must_use]
pub fn plan<'a>(
    scan: &Scan<'a>,
    namespace_for: impl Fn(&ListedSnapshot) -> Option<String>,
) -> CatalogPlan<'a> {
    let mut index = Index::new(scan);
    let mut seen = HashSet::new();
    let mut unowned: Vec<_> = scan.listing.iter().collect();
    unowned.retain(|listed| {
        let id = &listed.snapshot_id;
        seen.insert(id) && !index.is_managed(id) && !index.may_be_recorded(listed)
    });

    let mut adoptable = unowned.clone();
    adoptable.retain(|listed| !scan.in_flight.contains(&listed.snapshot_id));
    let adopt::Decision {
        adoptees,
        reports,
        mut declined,
    } = adopt::decide(
        &scan.adoption,
        &adoptable,
        |id| index.protection(id),
        &index.ambiguities,
    );
    let adopted: HashSet<&SnapshotId> = adoptees.iter().map(|a| &a.listed.snapshot_id).collect();
    let adoptions = adoptees
        .into_iter()
        .map(|a| index.plan_adoption(scan.repository, a));
    let mut plan = CatalogPlan {
        adopt: adoptions.collect(),
        reports,
        ..CatalogPlan::default()
    };

    index.apply_limits(scan, &adopted);
    for listed in unowned {
        let id = &listed.snapshot_id;
        if adopted.contains(id) {
            continue;
        }

        plan.adopts_next |=
            adopt::cascade_stage(&scan.adoption, listed) == Some(CascadeStage::AwaitingDiscovery);
        if !index.excluded.contains(id) {
            let leftover = Leftover::of(&scan.adoption, listed, declined.remove(id));
            plan.leftovers.insert(id, leftover);
            if let Some(view) = index.undeleted(id)
                && namespace_for(listed) == view.metadata.namespace
            {
                plan.undeleted.push((Arc::clone(view), listed));
            }
        }
        if index.is_recorded(id) {
            continue;
        }

        if index.excluded.contains(id) {
            plan.not_shown += 1;
        } else if scan.in_flight.contains(id) {
            plan.uncertain += 1;
        } else if let Some(view) = index.unfinished.get(discovered::label(id).as_str()) {
            plan.complete.push((Arc::clone(view), listed));
        } else if let Some(namespace) = namespace_for(listed) {
            let name = discovered::name(scan.repository, id);
            plan.create.push((ObjectKey::new(namespace, name), listed));
        } else {
            plan.without_namespace += 1;
        }
    }

    plan.add_updates(scan, &index);
    plan.add_removals(scan, &index, &adopted);
    plan
}

impl<'a> CatalogPlan<'a> {
    fn add_updates(&mut self, scan: &Scan<'a>, index: &Index<'a>) {
        // The listing may predate a pin Job whose result was lost; only a later scan can resolve the ID.
        let unresolved = scan.snapshots.iter().filter(|view| {
            view.metadata.deletion_timestamp.is_none()
                && view.recorded_unique_id() == Some(scan.unique_id)
                && pin_result_lost_at(view).is_some()
                && !pin_is_older_than(view, scan.started)
        });
        self.uncertain += unresolved.count();

        self.pin_changes = pin_sync::changes(scan);
        // Recording a pin change also clears Vanished.
        let changed: HashSet<&str> = self.pin_changes.iter().map(|(view, _)| view.uid()).collect();
        self.relisted.clone_from(&index.relisted);
        self.relisted.retain(|view| !changed.contains(view.uid()));

        for view in scan.snapshots {
            if view.is_discovered()
                && view.recorded_unique_id() == Some(scan.unique_id)
                && let Some(recorded) = view.discovered()
                && let Some(leftover) = view.snapshot_id().and_then(|id| self.leftovers.get(id))
            {
                // The scan of another object for the same storage sees other policies, so a decision is never cleared.
                let is_declined =
                    leftover.declined_by.is_some() && leftover.declined_by != recorded.declined_by;
                if is_declined
                    || leftover.retained != recorded.retained
                    || leftover.deleted != recorded.deleted
                {
                    self.outdated.push((Arc::clone(view), leftover.clone()));
                }
            }
        }
    }

    /// What to record about a listed snapshot that stays discovered.
    #[must_use]
    pub fn leftover(&self, listed: &ListedSnapshot) -> Leftover {
        self.leftovers
            .get(&listed.snapshot_id)
            .cloned()
            .unwrap_or_default()
    }

    fn add_removals(&mut self, scan: &Scan<'a>, index: &Index<'a>, adopted: &HashSet<&SnapshotId>) {
        for view in &index.discovered {
            // The adoption deletes this object.
            if view.snapshot_id().is_some_and(|id| adopted.contains(id)) {
                continue;
            }

            let created = view.metadata.creation_timestamp.as_ref();
            let obsolete = index.is_obsolete(view);
            if created.is_some_and(|t| t.0 < scan.started) && (obsolete || index.is_excluded(view)) {
                self.not_shown += usize::from(!obsolete);
                self.remove.push(index.plan_removal(view));
            } else if view.status.is_some() {
                self.kept += 1;
            }
        }
    }
}
