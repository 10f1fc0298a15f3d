//! Decides what a recovery does with each PVC of a namespace that has backups. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::health::PvcHealth;
use holdfast_api::{Restore, Snapshot};
use holdfast_cache::health::PvcState;
use holdfast_cache::keys::ObjectKey;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::namespace::NamespaceObjects;
use super::protection::{self, LostPolicy};
use crate::backups::choice::{self, Choice, Doubt};
use crate::backups::runs::Run as _;
use crate::backups::snapshots;

/// What happens to one PVC.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Action<'a> {
    /// The PVC exists and has its data.
    Keep,
    Restore,
    /// The PVC is missing and its backup is in doubt, so the user decides.
    AskToRestore,
    /// The user has agreed to roll the existing PVC back.
    Overwrite,
    /// The PVC exists without its data, but may hold newer data, so the user decides.
    AskToOverwrite,
    /// This Restore is already creating the PVC.
    Wait(&'a Restore),
    /// The user chose to leave the PVC out, for this reason.
    Skip(&'static str),
    /// The PVC can be neither used nor restored, for this reason.
    Blocked(&'static str),
}

impl Action<'_> {
    /// Whether the action creates the PVC, if the user agrees.
    pub fn creates(self) -> bool {
        matches!(self, Self::Restore | Self::AskToRestore)
    }

    /// Whether the action replaces the files of an existing PVC, if the user agrees.
    pub fn overwrites(self) -> bool {
        matches!(self, Self::Overwrite | Self::AskToOverwrite)
    }
}

pub struct Step<'a> {
    pub choice: Choice<'a>,
    pub action: Action<'a>,
}

/// The recovery of one namespace.
pub struct Plan<'a> {
    pub objects: &'a NamespaceObjects,
    pub steps: Vec<Step<'a>>,
    /// The PVCs that lack their data and have backups, but none that can be chosen.
    pub without_choice: BTreeSet<&'a str>,
    /// The number of PVCs that have their data, but no step.
    pub other_present: usize,
    /// The source paths of the backups that name no PVC.
    pub other_paths: BTreeSet<&'a str>,
}

impl<'a> Plan<'a> {
    /// Plans with the backups that had started by `at`.
    pub fn new(objects: &'a NamespaceObjects, at: Option<Timestamp>, now: Timestamp) -> Self {
        let mut plan = Self {
            objects,
            steps: Vec::new(),
            without_choice: BTreeSet::new(),
            other_present: 0,
            other_paths: BTreeSet::new(),
        };
        let mut by_pvc = BTreeMap::<_, Vec<_>>::new();
        for snapshot in objects
            .snapshots
            .iter()
            .filter(|own| snapshots::id(own).is_some())
        {
            match snapshots::pvc(snapshot) {
                Some(pvc) => by_pvc.entry(pvc).or_default().push(snapshot),
                None => plan.other_paths.extend(snapshots::path(snapshot)),
            }
        }
        let choices = choice::choose(&objects.snapshots, at).into_iter();
        let mut choices: BTreeMap<_, _> = choices.map(|choice| (choice.pvc, choice)).collect();
        for (name, backups) in by_pvc {
            let pvc = objects.pvc(name);
            let key = ObjectKey::new(&objects.namespace, name);
            let health = snapshots::health(&key, pvc, backups.iter().copied(), published(objects, name), now);
            let mut action = action(objects, &health);
            match choices.remove(name) {
                Some(newest) => {
                    let choice = last_good(objects, newest, &backups, &health);
                    if action == Action::Keep
                        && health.last_good_backup.is_none()
                        && let Some(state) = pvc.map(PvcState::of)
                        && !state.has_acceptance()
                        && state
                            .volume
                            .lacks_backup(choice.started, choice::cluster(choice.snapshot).is_some())
                    {
                        action = Action::AskToOverwrite;
                    }
                    if action == Action::Restore && !choice.doubts.is_empty() {
                        action = Action::AskToRestore;
                    }
                    plan.steps.push(Step { choice, action });
                }
                None if action == Action::Keep => plan.other_present += 1,
                None => plan.without_choice.extend((!health.retired).then_some(name)),
            }
        }
        plan
    }

    pub fn name(&self) -> &'a str {
        &self.objects.namespace
    }

    /// The backups of the PVCs whose action is `wanted`.
    pub fn choices(&self, wanted: impl Fn(Action<'a>) -> bool) -> Vec<&Choice<'a>> {
        let steps = self.steps.iter().filter(|step| wanted(step.action));
        steps.map(|step| &step.choice).collect()
    }

    /// The PVCs that this command or an earlier one restores. A backup of any other PVC could displace the good ones.
    pub fn restored(&self) -> Vec<&Choice<'a>> {
        let steps = self.steps.iter().filter(|step| match step.action {
            Action::Restore
            | Action::AskToRestore
            | Action::Overwrite
            | Action::AskToOverwrite
            | Action::Wait(_) => true,
            Action::Keep => self.objects.was_restored(step.choice.pvc),
            Action::Skip(_) | Action::Blocked(_) => false,
        });
        steps.map(|step| &step.choice).collect()
    }

    pub fn lost_policies(&self) -> Vec<LostPolicy<'a>> {
        protection::find(&self.restored(), self.objects)
    }

    /// Whether the recovery would create a policy, a schedule or a restore test.
    pub fn lacks_protection(&self) -> bool {
        self.lost_policies().iter().any(LostPolicy::has_work)
    }

    /// The number of PVCs that exist and have their data.
    pub fn present(&self) -> usize {
        self.other_present + self.choices(|action| action == Action::Keep).len()
    }

    /// The number of all other PVCs.
    pub fn absent(&self) -> usize {
        self.without_choice.len() + self.choices(|action| action != Action::Keep).len()
    }

    /// Whether data or protection is missing.
    pub fn has_work(&self) -> bool {
        !self.without_choice.is_empty()
            || self
                .steps
                .iter()
                .any(|step| !matches!(step.action, Action::Keep | Action::Skip(_)))
            || self.lacks_protection()
    }

    /// Whether a PVC to restore was backed up as root, or can only be restored as root.
    pub fn has_files_of_root(&self) -> bool {
        self.choices(|action| action.creates() || action.overwrites())
            .iter()
            .any(|choice| {
                let stats = choice
                    .snapshot
                    .status
                    .as_ref()
                    .and_then(|status| status.stats.as_ref());
                stats.is_some_and(|stats| stats.restore_needs_root)
                    || protection::record_of(choice, &self.objects.snapshots)
                        .is_some_and(|own| own.needs_root())
            })
    }

    /// The start of the newest backup, if no PVC is left and the backups of all ended long before `last`.
    pub fn ended_at(&self, last: Timestamp) -> Option<Timestamp> {
        let choices = self.choices(|_| true);
        let has_ended = |own: &&Choice<'_>| {
            // After a loss, the backups went on although an earlier one was chosen.
            let backups =
                self.objects.snapshots.iter().filter(|one| {
                    snapshots::pvc(one) == Some(own.pvc) && snapshots::is_default_candidate(one)
                });
            let latest = backups
                .filter_map(snapshots::started)
                .filter(|at| *at <= last)
                .fold(own.started, Timestamp::max);
            self.objects.pvc(own.pvc).is_none() && choice::lags(latest, own.previous, last)
        };
        let newest = choices.iter().map(|own| own.started).max()?;
        choices.iter().all(has_ended).then_some(newest)
    }
}

/// The health that a policy publishes for the PVC. Of several entries, the one with the newest good backup.
fn published<'a>(objects: &'a NamespaceObjects, pvc: &str) -> Option<&'a PvcHealth> {
    let policies = objects.policies.iter();
    policies
        .filter_map(|policy| policy.status.as_ref()?.health.as_ref())
        .flat_map(|health| &health.pvcs)
        .filter(|entry| entry.pvc == pvc)
        .max_by_key(|entry| entry.last_good_backup.as_ref().map(|backup| backup.start_time))
}

/// The action for a PVC whose backup is not in doubt.
fn action<'a>(objects: &'a NamespaceObjects, health: &PvcHealth) -> Action<'a> {
    let running = objects.restores.iter().find(|restore| {
        restore.spec.target.pvc.iter().any(|new| new.name == health.pvc)
            && !restore.spec.dry_run
            && restore.outcome().is_none()
            && restore.metadata.deletion_timestamp.is_none()
    });
    let lacks_data = [
        Reason::PvcRecreated,
        Reason::SourceShrank,
        Reason::RestoreIncomplete,
    ]
    .iter()
    .any(|own| health.problem(*own).is_some());
    match (running, objects.pvc(&health.pvc)) {
        (Some(restore), _) => Action::Wait(restore),
        (None, None) if health.retired => Action::Skip("A user has accepted the loss."),
        (None, None) => Action::Restore,
        (None, Some(pvc)) if let Some(reason) = obstacle(pvc) => Action::Blocked(reason),
        (None, Some(_)) if lacks_data => Action::AskToOverwrite,
        (None, Some(_)) => Action::Keep,
    }
}

fn obstacle(pvc: &PersistentVolumeClaim) -> Option<&'static str> {
    let has_source = pvc
        .spec
        .as_ref()
        .is_some_and(|spec| spec.data_source_ref.is_some());
    match pvc.status.as_ref().and_then(|status| status.phase.as_deref()) {
        _ if pvc.metadata.deletion_timestamp.is_some() => {
            Some("The PVC is being deleted. Stop the pods that use it.")
        }
        Some("Lost") => Some("The PVC has lost its volume. Delete the PVC, and repeat the command."),
        Some("Pending") if has_source => {
            Some("The PVC's data source has not filled it yet. Wait, or see its events.")
        }
        Some(_) | None => None,
    }
}

/// Replaces a backup that was taken after a loss with the last good one. `backups` are all those of the PVC.
fn last_good<'a>(
    objects: &'a NamespaceObjects,
    mut newest: Choice<'a>,
    backups: &[&'a Snapshot],
    health: &PvcHealth,
) -> Choice<'a> {
    // A drop in size that a user has accepted raises no doubt again.
    if health
        .last_good_backup
        .as_ref()
        .is_some_and(|good| good.start_time == newest.started && good.size_bytes > Some(0))
    {
        newest.doubts.retain(|doubt| !matches!(doubt, Doubt::Shrank(_)));
    }
    let as_of = |time| {
        choice::choose(&objects.snapshots, Some(time))
            .into_iter()
            .find(|own| own.pvc == newest.pvc)
    };
    let good = health
        .last_good_backup
        .as_ref()
        .filter(|good| good.start_time < newest.started);
    let Some(mut good) = good.and_then(|good| as_of(good.start_time)) else {
        return newest;
    };
    // The user may have deleted the data on purpose, and the acceptance may be lost with the cluster. That is ruled out
    // only for the backups of a re-created PVC, and for those that a rollback has followed.
    let created = objects.pvc(newest.pvc).and_then(|pvc| pvc.creation_timestamp());
    let original = backups.iter().filter(|own| {
        created
            .as_ref()
            .is_none_or(|at| snapshots::started(own) < Some(at.0))
    });
    let last = original.max_by_key(|own| snapshots::started(own));
    if let Some(last) = last.filter(|own| snapshots::is_default_candidate(own))
        && snapshots::started(last) > health.last_good_backup.as_ref().map(|own| own.start_time)
    {
        good.doubts.push(Doubt::NewerShrank(last));
    }
    good
}
