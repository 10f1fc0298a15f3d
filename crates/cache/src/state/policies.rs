//! Stores policies, schedules and the PVCs that they select, and requeues the objects that depend on them.

use super::unmanaged::identities;
use super::{State, link, unlink};
use crate::health::PvcState;
use crate::history::resolved;
use crate::keys::{self, ObjectKey, QueueKey};
use crate::{Dirty, Term, selection};
use holdfast_api::{SnapshotPolicy, SnapshotSchedule};
use std::collections::BTreeSet;
use std::sync::Arc;

impl State {
    pub(super) fn set_policy(&mut self, new: Arc<SnapshotPolicy>, dirty: &mut BTreeSet<Dirty>) {
        let key = ObjectKey::of(new.as_ref());
        let old = self.policies.insert(key.clone(), Arc::clone(&new));
        // Starting a deletion also changes the generation.
        let is_edited = old
            .as_ref()
            .is_none_or(|old| old.metadata.generation != new.metadata.generation);

        if let Some(old) = &old {
            self.unlink_policy(&key, old);
            if is_edited {
                self.sources_changed(old, dirty);
            }
        }

        self.selection.set_policy(&key, &new);
        if is_edited {
            self.sources_changed(&new, dirty);
        }
        for pvc in selection::named(&new) {
            link(&mut self.policies_by_pvc, pvc, key.clone());
        }
        for repository in keys::repositories(&new) {
            link(&mut self.policies_by_repository, repository, key.clone());
        }

        for identity in identities(&new) {
            link(&mut self.policies_by_identity, identity, key.clone());
        }
        let is_replaced =
            |old: &SnapshotPolicy| old.metadata.uid != new.metadata.uid || resolved(old).ne(resolved(&new));
        if is_edited || old.as_deref().is_some_and(is_replaced) {
            for version in old.iter().chain([&new]) {
                self.requeue_backups_of(version, dirty);
            }
        }

        dirty.insert(Dirty::Policy(key.clone()));
        // Each PVC keeps a part of the policy's health.
        for health in new.status.iter().flat_map(|status| &status.health) {
            let pvcs = health
                .pvcs
                .iter()
                .map(|entry| ObjectKey::new(&key.namespace, &entry.pvc));
            dirty.extend(pvcs.map(Dirty::Pvc));
        }

        if old.as_deref().and_then(seen_by_schedules) != seen_by_schedules(&new) {
            dirty.extend(self.schedules_of(&key));
        }
        if is_edited || old.is_some_and(|old| old.metadata.labels != new.metadata.labels) {
            self.policy_changed(&key, dirty);
        }
    }

    pub(super) fn set_pvc(
        &mut self,
        key: &ObjectKey,
        labels: Option<selection::Labels>,
        state: Option<Arc<PvcState>>,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        let had_volume = self.terminating_pvcs.remove(key).flatten().is_some();
        let old = self.pvcs.remove(key);
        if old
            .as_ref()
            .zip(state.as_ref())
            .is_some_and(|(old, new)| old.overdue_clocks != new.overdue_clocks)
        {
            dirty.insert(Dirty::Pvc(key.clone()));
        }

        // The clocks are a copy of what the policies have published, so no policy or repository needs to see them change.
        let is_edited =
            old.as_deref().map(PvcState::without_clocks) != state.as_deref().map(PvcState::without_clocks);
        let mut has_changed = is_edited || self.selection.has_pvc(key) != labels.is_some() || had_volume;
        let mut affects_backups = old.is_some() != state.is_some();
        self.pvcs.extend(state.map(|state| (key.clone(), state)));

        for policy in self.selection.set_pvc(key, labels) {
            self.policy_changed(&policy, dirty);
            has_changed = true;
            affects_backups = true;
        }

        if affects_backups {
            self.requeue_snapshots(&Term::Pvc(&key.namespace, &key.name), dirty);
        }

        if has_changed {
            self.pvc_health_changed(key, dirty);
        }
    }

    pub(super) fn unlink_policy(&mut self, key: &ObjectKey, old: &SnapshotPolicy) {
        for pvc in selection::named(old) {
            unlink(&mut self.policies_by_pvc, &pvc, key);
        }
        for repository in keys::repositories(old) {
            unlink(&mut self.policies_by_repository, &repository, key);
        }
        for identity in identities(old) {
            unlink(&mut self.policies_by_identity, &identity, key);
        }
    }

    /// Requeues a policy with its schedules and its unfinished Snapshots.
    pub(super) fn requeue_policy(&self, key: &ObjectKey, dirty: &mut BTreeSet<Dirty>) {
        dirty.insert(Dirty::Policy(key.clone()));
        dirty.extend(self.schedules_of(key));
        for snapshot in self.unfinished.get(key).into_iter().flatten() {
            dirty.insert(Dirty::Snapshot(snapshot.clone()));
        }
    }

    pub(super) fn policy_changed(&self, key: &ObjectKey, dirty: &mut BTreeSet<Dirty>) {
        self.requeue_policy(key, dirty);

        // A pending deletion that records no repository resolves through its policy.
        if self.pending.get(&None).is_some_and(|set| !set.is_empty()) {
            dirty.insert(Dirty::DeletionQueue(QueueKey::Unresolved));
            for repository in self
                .policies
                .get(key)
                .into_iter()
                .flat_map(|p| keys::repositories(p))
            {
                dirty.insert(Dirty::DeletionQueue(self.queue_of(&repository)));
            }
        }
    }

    /// The schedules that name a policy, and those that may select it.
    pub(crate) fn schedule_keys_of<'a>(
        &'a self,
        policy: &ObjectKey,
    ) -> impl Iterator<Item = &'a ObjectKey> + use<'a> {
        let naming = self.schedules_by_policy.get(policy).into_iter().flatten();
        let selecting = self.selecting_schedules.get(&policy.namespace);
        naming.chain(selecting.into_iter().flatten())
    }

    fn schedules_of<'a>(&'a self, policy: &ObjectKey) -> impl Iterator<Item = Dirty> + 'a {
        self.schedule_keys_of(policy).cloned().map(Dirty::Schedule)
    }

    pub(super) fn schedule_policy(key: &ObjectKey, schedule: &SnapshotSchedule) -> Option<ObjectKey> {
        Some(ObjectKey::new(
            &key.namespace,
            &schedule.spec.policy_ref.as_ref()?.name,
        ))
    }

    pub(super) fn set_schedule(&mut self, new: Arc<SnapshotSchedule>, dirty: &mut BTreeSet<Dirty>) {
        let key = ObjectKey::of(new.as_ref());
        let old = self.schedules.insert(key.clone(), Arc::clone(&new));
        self.schedule_health_changed(old.as_deref(), &new, dirty);

        if let Some(old) = &old {
            self.unlink_schedule(&key, old);
            if old.metadata.uid != new.metadata.uid {
                self.schedule_changed(&key, old.metadata.uid.as_deref(), dirty);
            }
        }

        if let Some(policy) = Self::schedule_policy(&key, &new) {
            link(&mut self.schedules_by_policy, policy, key.clone());
        }
        if new.spec.policy_selector.is_some() {
            link(&mut self.selecting_schedules, key.namespace.clone(), key.clone());
        }

        self.schedule_changed(&key, new.metadata.uid.as_deref(), dirty);
    }

    pub(super) fn unlink_schedule(&mut self, key: &ObjectKey, old: &SnapshotSchedule) {
        if let Some(policy) = Self::schedule_policy(key, old) {
            unlink(&mut self.schedules_by_policy, &policy, key);
        }
        unlink(&mut self.selecting_schedules, &key.namespace, key);
    }

    pub(super) fn schedule_changed(&self, key: &ObjectKey, uid: Option<&str>, dirty: &mut BTreeSet<Dirty>) {
        dirty.insert(Dirty::Schedule(key.clone()));
        self.requeue_deletions(uid.and_then(|uid| self.pending_by_schedule.get(uid)), dirty);
    }

    /// Requeues the deletion queues of these Snapshots.
    fn requeue_deletions(&self, snapshots: Option<&BTreeSet<ObjectKey>>, dirty: &mut BTreeSet<Dirty>) {
        for snapshot in snapshots.into_iter().flatten() {
            if let Some(view) = self.snapshots.get(snapshot) {
                dirty.insert(Dirty::DeletionQueue(self.queue_of_snapshot(&view)));
            }
        }
    }

    pub(super) fn namespace_changed(&self, name: &str, dirty: &mut BTreeSet<Dirty>) {
        self.requeue_deletions(self.pending_by_namespace.get(name), dirty);

        for key in self
            .repositories
            .keys()
            .filter(|k| k.namespace().is_none_or(|n| n == name))
        {
            dirty.extend([Dirty::Repository(key.clone()), Dirty::Health(key.clone())]);
        }

        // The namespace's labels can grant or revoke access to a ClusterRepository.
        let policies = self.policies.range(ObjectKey::new(name, "")..);
        for (key, _) in policies.take_while(|(key, _)| key.namespace == name) {
            dirty.insert(Dirty::Policy(key.clone()));
        }
    }
}

/// The health that a policy's schedules depend on. Their `Ready` condition presents the problems, and a run waits
/// while all PVCs are retired.
fn seen_by_schedules(policy: &SnapshotPolicy) -> Option<impl PartialEq + use<'_>> {
    let health = policy.status.as_ref()?.health.as_ref()?;
    let pvcs = health.pvcs.iter().map(|pvc| (&pvc.problems, pvc.retired));
    Some(pvcs.collect::<Vec<_>>())
}
