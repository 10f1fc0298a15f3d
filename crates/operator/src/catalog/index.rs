//! Indexes the cluster's Snapshot objects against a repository listing, to find out which listed snapshots
//! already have an object. A "discovered" Snapshot is a read-only placeholder created by a scan; all others
//! are "managed".

use super::adopt::{Adoptee, PauseReason};
use super::plan::{PlannedAdoption, Removal, Scan, is_discovered};
use super::{adopted, discovered};
use crate::cache::keys::ObjectKey;
use crate::cache::recycle_bin::SourceKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::repository_state::journal::{fingerprint, fingerprint_of, stricter};
use holdfast_api::shared::{DeletionPolicy, Origin};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{DeletedSnapshot, conditions, names};
use holdfast_core::history::Place;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::work::SourceId;
use jiff::Timestamp;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Whether the object was created for adoption but its status was never written.
fn is_unfinished_adoption(view: &SnapshotView) -> bool {
    view.label(names::ORIGIN_LABEL) == Some(Origin::Adopted.as_str())
        && view.phase().is_none()
        && view.snapshot_id().is_none()
}

/// Returns the source and start time, if the time has sub-second precision.
fn exact_start(view: &SnapshotView) -> Option<(SourceId, Timestamp)> {
    let start = view.status.as_ref()?.timing.as_ref()?.start_time?;
    if start.subsec_nanosecond() == 0 {
        return None;
    }
    Some((view.source()?, start))
}

/// Whether `listed` is this object's snapshot under a different ID.
fn is_same_under_other_id(view: &SnapshotView, listed: &ListedSnapshot) -> bool {
    view.snapshot_id() != Some(&listed.snapshot_id)
        && !is_discovered(view)
        && fingerprint_of(view)
            .is_some_and(|recorded| recorded == fingerprint(&listed.source, listed.start_time))
}

/// Protection that a user set on a discovered Snapshot. The object that replaces it inherits the protection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Protection {
    /// `spec.pin`.
    pub pin: bool,
    /// The `skip-snapshot-cleanup` annotation.
    pub skip_cleanup: bool,
}

impl Protection {
    #[must_use]
    pub fn of(view: &SnapshotView) -> Self {
        Self {
            pin: view.spec.pin,
            skip_cleanup: view.annotation(names::SKIP_SNAPSHOT_CLEANUP).is_some(),
        }
    }

    fn add(&mut self, other: Self) {
        self.pin |= other.pin;
        self.skip_cleanup |= other.skip_cleanup;
    }

    /// Raises `policy` to Retain if the skip annotation is set.
    #[must_use]
    pub fn apply_to(self, policy: DeletionPolicy) -> DeletionPolicy {
        if self.skip_cleanup {
            stricter(policy, DeletionPolicy::Retain)
        } else {
            policy
        }
    }
}

/// Sources and policies with a Snapshot object that cannot be matched to a listed snapshot.
#[derive(Debug, Default)]
pub struct Ambiguities {
    sources: HashMap<SourceId, PauseReason>,
    policies: HashMap<ObjectKey, PauseReason>,
}

impl Ambiguities {
    fn add(&mut self, unique_id: &RepositoryId, view: &SnapshotView, listed_ids: &HashSet<&SnapshotId>) {
        let elsewhere = view.recorded_unique_id().is_some_and(|u| u != unique_id);
        if elsewhere || is_discovered(view) || is_unfinished_adoption(view) {
            return;
        }

        let paused = match view.snapshot_id() {
            // The ID may have changed, and there is no start time to match on.
            Some(id) if !listed_ids.contains(id) && fingerprint_of(view).is_none() => {
                PauseReason::Renamed(view.key())
            }
            Some(_) => return,
            // The object may have been restored without its status.
            None if view.phase().is_none() && view.metadata.deletion_timestamp.is_none() => {
                let list = view.status.as_ref().map(|status| status.conditions.as_slice());
                let lost = list.is_some_and(|list| conditions::is_true(list, conditions::STATUS_LOST));
                if lost {
                    PauseReason::StatusLost(view.key())
                } else {
                    PauseReason::StatusPending(view.key())
                }
            }
            None => return,
        };

        if let Some(source) = view.source() {
            self.sources.insert(source, paused.clone());
        }
        if let Some(policy) = view.policy() {
            self.policies.insert(policy, paused);
        }
    }

    /// Returns why this policy must not adopt snapshots of this source.
    #[must_use]
    pub fn pause_reason(&self, policy: &ObjectKey, source: &SourceId) -> Option<&PauseReason> {
        self.policies.get(policy).or_else(|| self.sources.get(source))
    }
}

/// Lookup tables for one scan.
#[derive(Default)]
pub struct Index<'a> {
    listed: HashSet<&'a SnapshotId>,
    labels: HashSet<String>,
    /// IDs recorded by any object.
    recorded: HashSet<&'a SnapshotId>,
    /// IDs recorded by a managed Snapshot that is not terminating.
    actively_managed: HashSet<&'a SnapshotId>,
    /// IDs recorded by a managed object, terminating or not.
    managed: HashSet<&'a SnapshotId>,
    /// Adopted Snapshots without a status. Keyed by name because the ID label is truncated.
    unfinished_adoptions: HashMap<ObjectKey, Arc<SnapshotView>>,
    /// IDs outside the limits of `spec.catalog.retain`.
    pub excluded: HashSet<&'a SnapshotId>,
    by_uid: HashMap<&'a str, &'a SnapshotView>,
    /// Fingerprints of managed objects whose ID is not listed.
    renamed: HashSet<String>,
    /// Sources and sub-second start times of managed objects. Whole seconds could match two backups.
    exact_starts: HashSet<(SourceId, Timestamp)>,
    pub ambiguities: Ambiguities,
    /// This repository's discovered Snapshots that are not terminating.
    pub discovered: Vec<Arc<SnapshotView>>,
    /// Discovered Snapshots with a status, by ID.
    discovered_by_id: HashMap<&'a SnapshotId, Arc<SnapshotView>>,
    /// Discovered Snapshots without a status, by ID label.
    pub unfinished: HashMap<&'a str, Arc<SnapshotView>>,
    /// Protection of discovered Snapshots, by ID, or by ID label if there is no status.
    protections: HashMap<String, Protection>,
    /// Managed objects that are not terminating, by both ID and ID label.
    successors: HashMap<String, Arc<SnapshotView>>,
    /// Objects with the Vanished condition whose snapshot is listed again.
    pub relisted: Vec<Arc<SnapshotView>>,
}

impl<'a> Index<'a> {
    pub fn new(scan: &Scan<'a>) -> Self {
        let ids = scan.listing.iter().map(|listed| &listed.snapshot_id);
        let mut index = Self {
            listed: ids.clone().collect(),
            labels: ids.map(discovered::label).collect(),
            ..Self::default()
        };

        for view in scan.snapshots {
            index.by_uid.insert(view.uid(), view.as_ref());
            index.ambiguities.add(scan.unique_id, view, &index.listed);
            if let Some(id) = view.snapshot_id()
                && view.recorded_unique_id().is_none_or(|u| u == scan.unique_id)
            {
                index.add_recorded(id, view);
            }
            if view.metadata.deletion_timestamp.is_none() {
                index.add_created_by_scan(scan, view);
            }
        }
        for entry in scan.binned {
            index.add_binned(entry);
        }
        index
    }

    fn add_binned(&mut self, entry: &'a DeletedSnapshot) {
        let id = &entry.spec.snapshot.id;
        self.recorded.insert(id);
        self.managed.insert(id);
        let source = SourceKey::of(entry).source;

        let start = entry.spec.snapshot.timing.start_time;
        if self.listed.contains(id) {
            if let Some(start) = start.filter(|start| start.subsec_nanosecond() != 0) {
                self.exact_starts.insert((source, start));
            }
        } else if let Some(start) = start {
            self.renamed.insert(fingerprint(&source, start));
        } else {
            let paused = PauseReason::Renamed(ObjectKey::of(entry));
            self.ambiguities.sources.insert(source, paused);
        }
    }

    /// Indexes an object that records `id` in this repository or in an unknown one.
    fn add_recorded(&mut self, id: &'a SnapshotId, view: &Arc<SnapshotView>) {
        let active = view.metadata.deletion_timestamp.is_none();
        let managed = !is_discovered(view);
        self.recorded.insert(id);

        if managed {
            self.managed.insert(id);
            if !self.listed.contains(id) {
                self.renamed.extend(fingerprint_of(view));
            }
            self.exact_starts.extend(exact_start(view));
        }

        if active && managed {
            self.actively_managed.insert(id);
            let by_label = self.successors.entry(discovered::label(id));
            by_label.or_insert_with(|| Arc::clone(view));
            self.successors.insert(id.to_string(), Arc::clone(view));
            if view.recorded_unique_id().is_some()
                && self.listed.contains(id)
                && view.place() == Place::Vanished
            {
                self.relisted.push(Arc::clone(view));
            }
        } else if active {
            self.add_protection(id, view);
        }
    }

    /// Indexes the object if it is a discovered Snapshot or an unfinished adoption of this repository.
    fn add_created_by_scan(&mut self, scan: &Scan<'a>, view: &'a Arc<SnapshotView>) {
        let labelled = view.label(names::REPOSITORY_UID_LABEL) == Some(scan.repository.uid());
        if labelled && is_unfinished_adoption(view) {
            self.unfinished_adoptions.insert(view.key(), Arc::clone(view));
        }

        if !is_discovered(view) {
            return;
        }
        if view.status.is_some() {
            let same_object = view.recorded_repository().as_ref() == Some(&scan.repository.key);
            if same_object && view.recorded_unique_id() == Some(scan.unique_id) {
                self.discovered.push(Arc::clone(view));
                self.discovered_by_id
                    .extend(view.snapshot_id().map(|id| (id, Arc::clone(view))));
            }
        } else if labelled && let Some(label) = view.label(names::SNAPSHOT_ID_LABEL) {
            self.add_protection(label, view);
            self.discovered.push(Arc::clone(view));
            self.unfinished.insert(label, Arc::clone(view));
        }
    }

    fn add_protection(&mut self, key: &str, view: &SnapshotView) {
        let protection = self.protections.entry(key.to_owned()).or_default();
        protection.add(Protection::of(view));
    }

    /// Applies the catalog limits to the snapshots that are neither managed nor being adopted.
    pub fn apply_limits(&mut self, scan: &Scan<'a>, adopted: &HashSet<&SnapshotId>) {
        let candidates = scan.listing.iter().filter(|listed| {
            let id = &listed.snapshot_id;
            !self.actively_managed.contains(id) && !adopted.contains(id)
        });
        self.excluded = scan.limits.excluded(candidates);
    }

    /// Finds the existing objects involved in adopting a snapshot.
    pub fn plan_adoption(&self, repository: &RepositoryView, adoptee: Adoptee<'a>) -> PlannedAdoption<'a> {
        let id = &adoptee.listed.snapshot_id;
        let discovered = self
            .discovered_by_id
            .get(id)
            .or_else(|| self.unfinished.get(discovered::label(id).as_str()));

        let mut key = adopted::key(repository, &adoptee);
        // A Snapshot that was adopted before, and undeleted without its policy, still has this name.
        if discovered.is_some_and(|view| view.key() == key) {
            key.name.push_str("-2");
        }

        PlannedAdoption {
            unfinished: self.unfinished_adoptions.get(&key).cloned(),
            key,
            discovered: discovered.cloned(),
            adoptee,
        }
    }

    /// Whether a managed object, terminating or not, records the ID.
    pub fn is_managed(&self, id: &SnapshotId) -> bool {
        self.managed.contains(id)
    }

    /// The discovered Snapshot with this ID, if it was undeleted and no scan has added `status.discovered` since.
    pub fn undeleted(&self, id: &SnapshotId) -> Option<&Arc<SnapshotView>> {
        self.discovered_by_id
            .get(id)
            .filter(|view| view.annotation(names::UNDELETED_FROM).is_some() && view.discovered().is_none())
    }

    /// Whether any object records the ID.
    pub fn is_recorded(&self, id: &SnapshotId) -> bool {
        self.recorded.contains(id)
    }

    /// Whether the snapshot may belong to an object that does not record its ID: the backup result has not
    /// been read yet, or the ID has changed (kopia assigns a new ID when pinning).
    pub fn may_be_recorded(&self, listed: &ListedSnapshot) -> bool {
        let exact_start = (listed.source.clone(), listed.start_time);
        if self.exact_starts.contains(&exact_start)
            || self
                .renamed
                .contains(&fingerprint(&listed.source, listed.start_time))
        {
            return true;
        }

        let uid = listed.snapshot_uid.as_deref();
        let Some(view) = uid.and_then(|uid| self.by_uid.get(uid)) else {
            return false;
        };
        match view.snapshot_id() {
            // Pinning rewrites the manifest. A crash or a concurrent writer can leave both versions.
            Some(id) => !self.listed.contains(id) || is_same_under_other_id(view, listed),
            None => match view.phase() {
                None
                | Some(
                    SnapshotPhase::Pending
                    | SnapshotPhase::Running
                    | SnapshotPhase::Deleting
                    | SnapshotPhase::Unknown,
                ) => true,
                Some(
                    SnapshotPhase::Succeeded
                    | SnapshotPhase::Failed
                    | SnapshotPhase::Discovered
                    | SnapshotPhase::Unchanged,
                ) => false,
            },
        }
    }

    /// Whether a discovered Snapshot is outside the catalog limits.
    pub fn is_excluded(&self, discovered: &SnapshotView) -> bool {
        discovered
            .snapshot_id()
            .is_some_and(|id| self.excluded.contains(id))
    }

    /// Combines the protection of all discovered Snapshots with this ID.
    pub fn protection(&self, id: &SnapshotId) -> Protection {
        let mut protection = Protection::default();
        for key in [id.as_str(), discovered::label(id).as_str()] {
            protection.add(self.protections.get(key).copied().unwrap_or_default());
        }
        protection
    }

    /// Pairs a discovered Snapshot with the managed object that inherits its protection, if any.
    pub fn plan_removal(&self, discovered: &Arc<SnapshotView>) -> Removal {
        let key = discovered
            .snapshot_id()
            .map(SnapshotId::as_str)
            .or_else(|| discovered.label(names::SNAPSHOT_ID_LABEL));
        Removal {
            discovered: Arc::clone(discovered),
            successor: key.and_then(|key| self.successors.get(key).cloned()),
        }
    }

    /// Whether a discovered Snapshot is no longer listed or has been replaced by a managed object.
    pub fn is_obsolete(&self, discovered: &SnapshotView) -> bool {
        match discovered.snapshot_id() {
            Some(id) => !self.listed.contains(id) || self.actively_managed.contains(id),
            None if discovered.status.is_none() => discovered
                .label(names::SNAPSHOT_ID_LABEL)
                .is_none_or(|label| !self.labels.contains(label) || self.successors.contains_key(label)),
            None => false,
        }
    }
}
