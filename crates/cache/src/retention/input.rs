//! Builds the one input of retention, which has each backup's pins and exemptions (`docs/design/retention.md#pruning`).

use super::{
    counts, ended_at, group, group_of_entry, is_recent_safety_backup, keep, safety_backup_expiry, sizes,
};
use crate::health::{self, PvcState};
use crate::keys::ObjectKey;
use crate::views::SnapshotView;
use crate::{Cache, history, standing};
use holdfast_api::policy::{Retention, SourceSizes};
use holdfast_api::{DeletedSnapshot, SnapshotPolicy};
use holdfast_core::history::{Backup, Grade, History, Place};
use holdfast_core::retention::{Completed, Keep, KeepReason, Retained, ended, retain};
use holdfast_protocol::ids::SnapshotId;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What an [`Input`] is built from.
#[derive(Debug, Default)]
pub struct Facts<'a> {
    pub rules: Option<&'a Retention>,
    /// What the policy, or the one before it, has stored.
    pub sizes: Vec<&'a SourceSizes>,
    /// The backups that the policy manages, or is about to adopt.
    pub snapshots: Vec<Arc<SnapshotView>>,
    /// The prunes in the recycle bin that return if they are exempt, by [`group`].
    pub pruned: BTreeMap<String, Vec<Backup>>,
}

impl<'a> Facts<'a> {
    /// `snapshots` are those that name the policy.
    #[must_use]
    pub fn of(policy: &'a SnapshotPolicy, snapshots: &[Arc<SnapshotView>]) -> Self {
        Self {
            rules: policy.spec.retention.as_ref(),
            sizes: sizes::sizes_of(policy).collect(),
            snapshots: snapshots.iter().filter(|view| counts(view)).cloned().collect(),
            pruned: BTreeMap::new(),
        }
    }
}

/// A policy's rules and backups.
#[derive(Debug, Default)]
pub struct Input {
    pub keep: Option<Keep>,
    pub backups: Vec<Completed>,
    /// The updated `status.retention.sizes` of the lineages that have backups.
    pub sizes: Vec<SourceSizes>,
    exempt: BTreeMap<SnapshotId, KeepReason>,
    /// The PVC of each group.
    pvcs: BTreeMap<String, Arc<PvcState>>,
    now: Timestamp,
}

impl Input {
    /// `pvc` finds a PVC by its name. Without it, the input has only the acceptances that backups and `sizes` record.
    #[must_use]
    pub fn new(mut facts: Facts<'_>, pvc: impl Fn(&str) -> Option<Arc<PvcState>>, now: Timestamp) -> Self {
        let mut input = Self {
            keep: facts.rules.map(keep),
            now,
            ..Self::default()
        };

        // A backup that cannot be restored at the moment stays exempt, because retention could still prune it.
        let mut groups: BTreeMap<String, Vec<Arc<SnapshotView>>> = BTreeMap::new();
        for view in facts
            .snapshots
            .iter()
            .filter(|view| view.standing(None).is_in_history())
        {
            groups
                .entry(group(view).unwrap_or_default())
                .or_default()
                .push(Arc::clone(view));
        }

        for (source, views) in groups {
            // With `sourcePathOverride`, the group can continue with another PVC.
            let newest = views.iter().max_by_key(|view| view.started_at());
            let pvc = newest.and_then(|view| pvc(view.recorded_pvc()?));

            // A backup that leaves the bin has two objects for a moment.
            let managed: BTreeSet<_> = views.iter().filter_map(|view| view.snapshot_id()).collect();
            let mut backups = facts.pruned.remove(&source).unwrap_or_default();
            backups.retain(|backup| !managed.contains(&backup.id));
            backups.extend(
                views
                    .iter()
                    .filter_map(|view| history::backup(view, pvc.as_deref(), now)),
            );

            let history = holdfast_core::history::Facts {
                volume: pvc.as_ref().map(|pvc| pvc.volume.clone()),
                backups,
                deleted: Vec::new(),
                sizes: sizes::stored_sizes(facts.sizes.iter().copied(), &source),
                accepted_before: health::acceptance(pvc.as_deref(), &views, now),
            };
            let exemptions = History::new(history, now).exemptions();
            input.exempt.extend(exemptions.reasons);
            for (lineage, sizes) in exemptions.sizes {
                input.sizes.push(sizes::entry(&source, lineage, sizes));
            }
            input.pvcs.extend(pvc.map(|pvc| (source, pvc)));
        }

        input.backups = facts
            .snapshots
            .iter()
            .filter_map(|view| input.of_snapshot(view))
            .collect();
        input
    }

    /// The input of a policy, according to the cache.
    #[must_use]
    pub fn of_policy(cache: &Cache, policy: &SnapshotPolicy, now: Timestamp) -> Self {
        let key = ObjectKey::of(policy);
        let facts = Facts::of(policy, &cache.snapshots_of_policy(&key));
        Self::new(facts, |pvc| cache.pvc(&ObjectKey::new(&key.namespace, pvc)), now)
    }

    /// Applies the rules to the backups.
    #[must_use]
    pub fn retain(&self) -> Retained {
        retain(&self.backups, self.keep.as_ref())
    }

    /// Converts a Snapshot, whether or not the input has it. `None` if it has no backup, or the backup has vanished.
    #[must_use]
    pub fn of_snapshot(&self, view: &SnapshotView) -> Option<Completed> {
        let (id, group) = (view.snapshot_id()?, group(view)?);
        let ended_at = ended_at(view, self.now)?;
        let standing = view.standing(self.pvcs.get(&group).map(Arc::as_ref));
        (standing.place != Place::Vanished).then(|| Completed {
            uid: view.uid().to_owned(),
            id: id.clone(),
            ended_at,
            kept_for: self.kept_for(id, view.is_kept_by_pin(), is_recent_safety_backup(view, self.now)),
            standing,
            group,
        })
    }

    /// Like [`Self::of_snapshot`], but a backup also counts as pinned if its `deletionPolicy` frees no quota.
    #[must_use]
    pub fn charged(&self, view: &SnapshotView) -> Option<Completed> {
        let mut backup = self.of_snapshot(view)?;
        backup
            .kept_for
            .extend((!view.deletes_data()).then_some(KeepReason::Pinned));
        Some(backup)
    }

    /// Converts an entry of the recycle bin, as retention would see it once it is undeleted. Its UID is that of the deleted
    /// Snapshot. `None` for a failed backup, which retention ignores.
    #[must_use]
    pub fn of_entry(&self, entry: &DeletedSnapshot) -> Option<Completed> {
        let (snapshot, group) = (&entry.spec.snapshot, group_of_entry(entry));
        let ended_at = ended::known(entry.ended_at(), self.now);
        let is_safety = snapshot.safety_backup && self.now < safety_backup_expiry(ended_at);

        let standing = standing::of_entry(entry, self.pvcs.get(&group).map(Arc::as_ref));
        (standing.grade >= Grade::Safety && standing.place != Place::Vanished).then(|| Completed {
            uid: snapshot.uid.clone(),
            id: snapshot.id.clone(),
            ended_at,
            kept_for: self.kept_for(&snapshot.id, entry.is_pinned(), is_safety),
            standing,
            group,
        })
    }

    fn kept_for(&self, id: &SnapshotId, is_pinned: bool, is_safety: bool) -> BTreeSet<KeepReason> {
        let reasons = [
            is_pinned.then_some(KeepReason::Pinned),
            is_safety.then_some(KeepReason::SafetyBackup),
            self.exempt.get(id).copied(),
        ];
        reasons.into_iter().flatten().collect()
    }
}
