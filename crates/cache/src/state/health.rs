//! Works out which policies and repositories must evaluate a PVC's health again after a watch event.

use super::{Kind, State, deletion_queue, is_finished, link, tested_policy};
use crate::keys::{self, ObjectKey};
use crate::recycle_bin::{deleted_from, policy_key};
use crate::views::SnapshotView;
use crate::{Dirty, Term, selection};
use holdfast_api::{DeletedSnapshot, Restore, SnapshotPolicy, SnapshotSchedule, names};
use kube::ResourceExt as _;
use std::collections::BTreeSet;

impl State {
    pub(crate) fn policies_of_pvc<'a>(&'a self, pvc: &'a ObjectKey) -> impl Iterator<Item = &'a ObjectKey> {
        let naming = self.policies_by_pvc.get(pvc).into_iter().flatten();
        naming.chain(self.selection.selecting(pvc)).filter(|key| {
            self.policies
                .get(key)
                .is_some_and(|policy| policy.metadata.deletion_timestamp.is_none())
        })
    }

    /// Requeues the PVC, its present and former policies, and the repositories that its namespace can use.
    pub(super) fn pvc_health_changed(&mut self, pvc: &ObjectKey, dirty: &mut BTreeSet<Dirty>) {
        dirty.extend(self.policies_of_pvc(pvc).cloned().map(Dirty::Policy));

        // Everything is evaluated once the initial lists are complete.
        if self.synced.len() < Kind::ALL.len() {
            return;
        }

        // The PVC's losses and acceptances decide which of its deleted backups are held.
        let entries = self.bin.deleted_from(pvc);
        dirty.extend(self.bin.touch_all(entries).iter().map(deletion_queue));

        dirty.insert(Dirty::Pvc(pvc.clone()));
        let snapshots = self.snapshots.candidates(&Term::Pvc(&pvc.namespace, &pvc.name));
        dirty.extend(
            snapshots
                .filter_map(|(_, stored)| stored.view().policy())
                .map(Dirty::Policy),
        );

        // Until the next scan, a repository can have backups that no Snapshot shows.
        for repository in self.repositories.keys() {
            if repository
                .namespace()
                .is_none_or(|namespace| namespace == pvc.namespace)
            {
                link(&mut self.changed_pvcs, repository.clone(), pvc.clone());
                dirty.insert(Dirty::Health(repository.clone()));
            }
        }
    }

    pub(super) fn backup_health_changed(&mut self, view: &SnapshotView, dirty: &mut BTreeSet<Dirty>) {
        if is_finished(view)
            && let Some(name) = view.pvc()
            && let Some(repository) = view.recorded_repository()
        {
            let pvc = ObjectKey::new(view.key().namespace, name);
            dirty.extend(self.policies_of_pvc(&pvc).cloned().map(Dirty::Policy));
            // An acceptance also applies to the PVC's backups in other repositories.
            if view.annotation(names::LOSS_ACCEPTED).is_some() {
                self.pvc_health_changed(&pvc, dirty);
            }

            dirty.insert(Dirty::Pvc(pvc.clone()));
            link(&mut self.changed_pvcs, repository.clone(), pvc);
            dirty.insert(Dirty::Health(repository));
        }
    }

    /// Requeues the policies and the repository that report the health of the PVC whose backup `entry` is. Health
    /// depends on the recycle bin, because a deleted backup can be the only sign that the PVC has lost data.
    pub(super) fn entry_health_changed(&mut self, entry: &DeletedSnapshot, dirty: &mut BTreeSet<Dirty>) {
        if let Some(pvc) = deleted_from(entry)
            && let Some(repository) = keys::resolve(entry.repository(), &pvc.namespace)
        {
            let policies = self.policies_of_pvc(&pvc).cloned().chain(policy_key(entry));
            dirty.extend(policies.map(Dirty::Policy));
            link(&mut self.changed_pvcs, repository.clone(), pvc);
            dirty.insert(Dirty::Health(repository));
        }
    }

    /// The PVCs of this version of a policy may pass to or from another policy or a repository.
    pub(super) fn sources_changed(&mut self, policy: &SnapshotPolicy, dirty: &mut BTreeSet<Dirty>) {
        let key = ObjectKey::of(policy);
        let selected = self.selection.matching(&key);
        let selected = selected.map(|name| ObjectKey::new(&key.namespace, name));
        for pvc in selection::named(policy).chain(selected).collect::<Vec<_>>() {
            self.pvc_health_changed(&pvc, dirty);
        }
    }

    pub(super) fn restore_health_changed(
        &mut self,
        old: Option<&Restore>,
        new: Option<&Restore>,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        if old.and_then(restore_outcome) == new.and_then(restore_outcome) {
            return;
        }

        for restore in old.into_iter().chain(new) {
            let namespace = restore.namespace().unwrap_or_default();
            if let Some(pvc) = restore.filled_pvc() {
                self.pvc_health_changed(&ObjectKey::new(namespace, pvc), dirty);
            }
            dirty.extend(tested_policy(restore).map(Dirty::Policy));
        }
    }

    /// The times of a schedule determine when its policies are late.
    pub(super) fn schedule_health_changed(
        &self,
        old: Option<&SnapshotSchedule>,
        new: &SnapshotSchedule,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        if old.map(schedule_times) != Some(schedule_times(new)) {
            for schedule in old.into_iter().chain([new]) {
                self.requeue_scheduled_policies(schedule, dirty);
            }
        }
    }

    pub(super) fn requeue_scheduled_policies(
        &self,
        schedule: &SnapshotSchedule,
        dirty: &mut BTreeSet<Dirty>,
    ) {
        let key = ObjectKey::of(schedule);
        dirty.extend(Self::schedule_policy(&key, schedule).map(Dirty::Policy));

        if let Some(selector) = &schedule.spec.policy_selector {
            let from = self.policies.range(ObjectKey::new(&key.namespace, "")..);
            let local = from.take_while(|(policy, _)| policy.namespace == key.namespace);
            let selected = local.filter(|(_, policy)| selector.selects(policy.labels()));
            dirty.extend(selected.map(|(policy, _)| Dirty::Policy(policy.clone())));
        }
    }
}

/// The fields of a Restore that affect health. Most updates only report progress.
fn restore_outcome(restore: &Restore) -> Option<impl PartialEq + use<>> {
    let status = restore.status.as_ref()?;
    let is_deleted = restore.metadata.deletion_timestamp.is_some();
    Some((
        status.phase,
        status.retried_failure.clone(),
        restore.test_status().last_run,
        is_deleted,
    ))
}

/// The fields of a schedule that affect health.
fn schedule_times(schedule: &SnapshotSchedule) -> impl PartialEq + use<> {
    let status = schedule.status.as_ref();
    let times = status.map(|status| (status.next_schedule.clone(), status.active_since));
    (schedule.metadata.generation, times, schedule.stop_cause())
}
