//! Stores Snapshots, and requeues their policies, schedules and deletion queues.

use super::{Kind, State, deletion_queue, is_finished, link, unlink};
use crate::Dirty;
use crate::keys::{ObjectKey, QueueKey, TargetKey};
use crate::views::SnapshotView;
use holdfast_api::snapshot::SnapshotPhase;
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::sync::Arc;

impl State {
    pub(super) fn set_snapshot(
        &mut self,
        new: Arc<SnapshotView>,
        now: Timestamp,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        let key = new.key();
        self.undecodable_deletions.remove(&key);

        // A relist must not put every finished Snapshot of a large cluster into the work queue.
        if self.listing.contains_key(&Kind::Snapshot) && self.snapshots.has_compressed(&new) {
            return;
        }

        if let Some(old) = self.snapshots.insert(&new) {
            self.unlink_snapshot(&old);
            if old.uid() != new.uid() {
                self.first_seen.remove(old.uid());
            }
            // The Snapshot leaves its previous deletion queue, for example because it was re-created.
            if old.recorded_repository() != new.recorded_repository()
                || (old.is_pending_deletion() && !new.is_pending_deletion())
            {
                self.snapshot_changed(&old, dirty);
            }
        }

        if !is_finished(&new)
            && let Some(policy) = new.policy()
        {
            link(&mut self.unfinished, policy, key.clone());
        }
        if let Some(target) = running_target(&new) {
            link(&mut self.running, target, key.clone());
        }
        if new.is_pending_deletion() {
            self.first_seen.entry(new.uid().to_owned()).or_insert(now);
            link(&mut self.pending, new.recorded_repository(), key.clone());
            link(&mut self.pending_by_namespace, key.namespace.clone(), key.clone());
            if let Some(owner) = new.schedule_owner() {
                link(&mut self.pending_by_schedule, owner.uid.clone(), key);
            }
        }

        self.invalidate_newest(&new);
        self.snapshot_changed(&new, dirty);
        self.source_changed(&new, dirty);
        self.backup_health_changed(&new, dirty);

        // The end of the initial list requeues every Snapshot, and no reconcile acts before then.
        if self.listing.contains_key(&Kind::Snapshot) && !self.synced.contains(&Kind::Snapshot) {
            dirty.remove(&Dirty::Snapshot(new.key()));
        }
    }

    /// The holds in a bin depend on the snapshots that each source keeps.
    pub(super) fn source_changed(&mut self, view: &SnapshotView, dirty: &mut BTreeSet<Dirty>) {
        if let QueueKey::Physical(id) = self.queue_of_snapshot(view)
            && self.bin.touch_source_of(&id, view)
        {
            dirty.insert(deletion_queue(&id));
        }
    }

    pub(super) fn unlink_snapshot(&mut self, old: &Arc<SnapshotView>) {
        self.invalidate_newest(old);

        let key = old.key();
        if let Some(policy) = old.policy() {
            unlink(&mut self.unfinished, &policy, &key);
        }
        if let Some(target) = running_target(old) {
            unlink(&mut self.running, &target, &key);
        }
        if let Some(owner) = old.schedule_owner() {
            unlink(&mut self.pending_by_schedule, &owner.uid, &key);
        }
        unlink(&mut self.pending, &old.recorded_repository(), &key);
        unlink(&mut self.pending_by_namespace, &key.namespace, &key);
    }

    pub(super) fn snapshot_changed(&self, view: &SnapshotView, dirty: &mut BTreeSet<Dirty>) {
        if view.metadata.deletion_timestamp.is_some() {
            dirty.insert(Dirty::DeletionQueue(self.queue_of_snapshot(view)));
        }
        if view.metadata.deletion_timestamp.is_none() || view.has_hooks_finalizer() {
            dirty.insert(Dirty::Snapshot(view.key()));
        }
        if let Some(policy) = view.policy() {
            dirty.insert(Dirty::Policy(policy));
        }
        if let Some(owner) = view.schedule_owner() {
            dirty.insert(Dirty::Schedule(ObjectKey::new(view.key().namespace, &owner.name)));
        }
    }
}

fn running_target(view: &SnapshotView) -> Option<TargetKey> {
    if view.phase()? != SnapshotPhase::Running || view.metadata.deletion_timestamp.is_some() {
        return None;
    }

    Some(TargetKey {
        policy: view.policy()?,
        pvc: view.recorded_pvc()?.to_owned(),
        repository: view.recorded_repository()?,
    })
}
