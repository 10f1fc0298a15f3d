//! Decides what a recovery does with each PVC of a namespace that has backups. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::Restore;
use holdfast_api::health::PvcHealth;
use holdfast_api::terminating::TerminatingPvc;
use holdfast_cache::health::PvcState;
use holdfast_cache::history::pvc_of_deleted;
use holdfast_cache::keys::ObjectKey;
use holdfast_core::command::Command;
use holdfast_core::history::choice::{Doubt, DoubtKind, Run, choose, doubts};
use holdfast_core::history::{Grade, Loss, PvcHistory, Request};
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;

use super::choice::{self, Choice};
use super::namespace::NamespaceObjects;
use super::protection::{self, LostPolicy};
use crate::backups::candidates::{Candidates, Question, explain, explain_partial_run};
use crate::backups::runs::Run as _;
use crate::backups::{dumps, snapshots};
use crate::workloads::unmountable::awaited_populator;

/// Why a retired PVC or namespace is left out.
pub const LOSS_ACCEPTED: &str = "A user has accepted the loss.";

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
    Blocked(&'a str),
    /// The PVC is being deleted, and its volume has newer data than a restore would give it.
    Terminating(TerminatingPvc<'a>),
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

    /// The commands that do the same with these backups, each as `KIND/NAME`. Existing PVCs are rolled back together.
    pub fn commands(self, backups: &[String], namespace: &str) -> Vec<Command> {
        if self.overwrites() {
            return vec![Command::new("rollback").args(backups).namespace(namespace)];
        }
        let each = backups
            .iter()
            .map(|name| Command::new("restore").arg(name).namespace(namespace));
        each.collect()
    }
}

/// The backup and the action for one PVC.
pub struct Step<'a> {
    pub choice: Choice<'a>,
    pub action: Action<'a>,
    objects: &'a NamespaceObjects,
    history: PvcHistory,
    /// Later backups are not wanted: they follow `--at`, or the loss that the step undoes.
    until: Option<Timestamp>,
    /// Whether the user has answered the doubts.
    is_chosen: bool,
}

impl<'a> Step<'a> {
    /// Applies the PVC's history to the backup of the newest run, and to the `action` for a PVC without a loss.
    fn new(
        objects: &'a NamespaceObjects,
        history: PvcHistory,
        choice: Choice<'a>,
        action: Action<'a>,
        at: Option<Timestamp>,
    ) -> Self {
        let mut step = Self {
            choice,
            action,
            objects,
            history,
            until: at,
            is_chosen: false,
        };

        if matches!(action, Action::Keep | Action::AskToOverwrite)
            && let Some(pvc) = objects.pvc(step.choice.pvc)
        {
            let state = PvcState::of(pvc);
            let is_accepted =
                state.needs_no_backups || (step.history.is_of_other_volume && state.has_acceptance());
            if !is_accepted {
                step.offer_lost_data(&state);
            }
        }

        let is_central = snapshots::repository_ref(step.choice.snapshot)
            .is_some_and(|repository| objects.central_repositories.contains(repository));
        if is_central && step.action.overwrites() {
            step.action = Action::Blocked(
                "It may lack the data of its backups, but central movers cannot overwrite a PVC. Use the restore command \
                 with --to NEW-PVC or, if you do not need the current files, delete the PVC and repeat this command.",
            );
        }

        step
    }

    /// Proposes to overwrite the existing PVC if it lacks data. A backup of the data that it has is no candidate.
    fn offer_lost_data(&mut self, pvc: &PvcState) {
        if self.history.is_of_other_volume {
            if pvc
                .volume
                .lacks_backup(self.choice.started(), self.choice.entry.cluster.is_some())
            {
                self.action = Action::AskToOverwrite;
            }
        } else if let Some(loss) = self.last_earlier_loss().cloned() {
            self.action = Action::AskToOverwrite;
            if !loss.backup.standing.is_available_as(Grade::Partial) {
                self.action = Action::Blocked(
                    "The last backup with its earlier data was deleted. The doctor command shows how to undelete it.",
                );
            } else if loss.backup.started_at < self.choice.started()
                && let Some(lost) = self.history.entry(&loss.backup)
            {
                self.choice.replace(lost, self.objects.records());
                self.until = loss.since.checked_sub(SignedDuration::from_nanos(1)).ok();
            }
        }
    }

    /// The newest open loss that a user has not passed over by restoring still earlier data.
    fn last_earlier_loss(&self) -> Option<&Loss> {
        let data = &self.history.data;
        data.losses().iter().rfind(|loss| !data.is_passed_over(loss))
    }

    /// Lets a PVC that the user has named get its data back although the loss was accepted. A repeated command overwrites
    /// nothing that was written after the restore.
    pub fn request_overwrite(&mut self) {
        if self.action != Action::Keep {
            return;
        }
        let Some(pvc) = self.objects.pvc(self.choice.pvc) else {
            return;
        };

        let state = PvcState::of(pvc);
        self.history.data = self.history.data.without_acceptance(state.volume.clone());
        match (state.volume.provenance.restored, self.last_earlier_loss()) {
            // An earlier command has restored the PVC, and no loss is left.
            (Some(_), None) => return,
            // The PVC was restored after its last loss, so it is blocked below.
            (Some(restored), Some(loss)) if restored.at > loss.backup.started_at => {}
            (Some(_), Some(_)) | (None, _) => self.offer_lost_data(&state),
        }

        if self.action == Action::Keep {
            self.action = Action::Blocked(
                "It has lost no data since it was created or restored, so --overwrite-pvc does not apply. To return it to \
                 an earlier backup, use the rollback command.",
            );
        }
    }

    /// Takes the PVC's backup from the run that the user has chosen.
    pub fn decide(&mut self, run: &Run) {
        self.is_chosen = true;
        // The recovery of a policy needs the settings that only a Snapshot shows.
        if run
            .values()
            .any(|entry| !entry.backup.standing.is_available_as(Grade::Partial))
        {
            self.action = Action::Blocked("You chose a deleted backup. Undelete it, and repeat the command.");
        } else if let Some(entry) = run.get(self.choice.pvc) {
            self.choice.replace(entry, self.objects.records());
        }

        if self.action == Action::AskToRestore && self.choice.concern.is_none() {
            self.action = Action::Restore;
        }
    }

    fn doubts(&self) -> Vec<Doubt> {
        let run = Run::from([(self.history.pvc.clone(), self.choice.entry.clone())]);
        let request = Request {
            at: self.until,
            ..Request::default()
        };
        doubts(&[&self.history], &run, &request)
    }

    fn comparison(&self) -> Option<String> {
        self.objects
            .records()
            .comparison(&self.history, &self.objects.central_repositories)
    }

    /// What the user should know about the backup, as sentences.
    pub fn remarks(&self) -> Vec<String> {
        let mut remarks: Vec<_> = self.choice.concern.iter().map(ToString::to_string).collect();
        remarks.extend(self.choice.notes.iter().cloned());
        for doubt in self.doubts() {
            remarks.push(if matches!(doubt.kind, DoubtKind::Loss(_)) {
                format!("Its earlier data is in {}.", doubt.backup)
            } else {
                explain(&doubt, &self.objects.namespace)
            });
        }
        remarks.extend(self.comparison());

        let status = self.choice.snapshot.status.as_ref();
        let omitted = status.and_then(|status| status.source.as_ref()?.omitted.as_ref());
        remarks.extend(omitted.map(|omitted| format!("The backup does not preserve: {omitted}.")));
        if !self
            .doubts()
            .iter()
            .any(|doubt| doubt.kind == DoubtKind::Inconsistent)
        {
            let database = snapshots::changed_database(self.choice.snapshot);
            remarks.extend(database.map(|name| {
                format!("The backup may be inconsistent, because it may lack a sound copy of {name}.")
            }));
        }
        remarks.extend(self.may_have_dump().then(|| dumps::REMARK.to_owned()));
        remarks
    }

    /// Whether the recorded policy or the present one has hooks that may write a dump.
    pub fn may_have_dump(&self) -> bool {
        let recorded = protection::record_of(&self.choice, &self.objects.snapshots);
        let mut present = self.objects.policies_of(self.choice.pvc);
        dumps::may_write(recorded.and_then(|record| record.intended_hooks()))
            || present.any(|policy| dumps::may_write(policy.intended_hooks()))
    }

    /// Whether the PVC is missing, and its backups ended long before `last`.
    fn has_ended(&self, last: Timestamp) -> bool {
        // After a loss, the backups went on although an earlier one was chosen.
        let starts = self.history.entries.iter().map(|entry| entry.started_at());
        let latest = starts
            .filter(|at| *at <= last)
            .fold(self.choice.started(), Timestamp::max);

        self.objects.pvc(self.choice.pvc).is_none() && choice::lags(latest, self.choice.previous, last)
    }

    /// The command that does what the step would.
    pub fn command(&self) -> Command {
        let backups = [self.choice.entry.argument()];
        self.action.commands(&backups, &self.objects.namespace).remove(0)
    }
}

/// The recovery of one namespace.
pub struct Plan<'a> {
    pub objects: &'a NamespaceObjects,
    /// The value of `--at`.
    pub at: Option<Timestamp>,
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
            at,
            steps: Vec::new(),
            without_choice: BTreeSet::new(),
            other_present: 0,
            other_paths: BTreeSet::new(),
        };

        let mut by_pvc = BTreeMap::<_, Vec<_>>::new();
        for snapshot in objects
            .snapshots
            .iter()
            .filter(|snapshot| snapshots::id(snapshot).is_some())
        {
            match snapshots::pvc(snapshot) {
                Some(pvc) => by_pvc.entry(pvc).or_default().push(snapshot),
                None => plan.other_paths.extend(snapshots::path(snapshot)),
            }
        }

        // A protected PVC is also missed if all its backups are in the recycle bin.
        for pvc in objects.deleted.iter().filter_map(pvc_of_deleted) {
            if objects.pvc(pvc).is_none() && objects.policies_of(pvc).any(|policy| !policy.is_retired(pvc)) {
                by_pvc.entry(pvc).or_default();
            }
        }

        let records = objects.records();
        let histories: Vec<_> = by_pvc.keys().map(|pvc| records.history(pvc)).collect();
        let mut choices = choice::of_namespace(
            records,
            &histories,
            &Request {
                at,
                ..Request::default()
            },
        );
        for ((name, backups), history) in by_pvc.into_iter().zip(histories) {
            let pvc = objects.pvc(name);
            let key = ObjectKey::new(&objects.namespace, name);
            let health = snapshots::health(
                &key,
                pvc,
                backups.iter().copied(),
                &objects.records().deleted_of(name),
                now,
            );
            let action = action(objects, &health);
            match choices.remove(name) {
                Some(choice) => plan.steps.push(Step::new(objects, history, choice, action, at)),
                None if action == Action::Keep => plan.other_present += 1,
                None if health.retired => {}
                None => {
                    plan.without_choice.insert(name);
                }
            }
        }

        plan.align_runs();
        plan.ask_if_in_doubt();
        plan
    }

    /// Leaves a restore to the user if its backup is in doubt, or if the PVC may not be wanted.
    fn ask_if_in_doubt(&mut self) {
        let undecided = self.candidates();

        for step in self
            .steps
            .iter_mut()
            .filter(|step| step.action == Action::Restore)
        {
            let is_undecided = undecided
                .iter()
                .any(|candidates| candidates.covers(step.choice.pvc));
            if is_undecided || step.choice.concern.is_some() {
                step.action = Action::AskToRestore;
            }
        }
    }

    /// If the last backup of a PVC's lost data is from an interrupted run, returns the PVC to the run that the other
    /// overwritten PVCs of its policy get, or have got from an earlier command.
    fn align_runs(&mut self) {
        for index in 0..self.steps.len() {
            let step = &self.steps[index];
            let peers = self.steps.iter().filter(|peer| {
                peer.choice.application == step.choice.application
                    && (peer.action.overwrites() || peer.history.data.restored_backup().is_some())
            });
            let request = Request {
                at: Some(step.choice.entry.data_time()),
                ..Request::default()
            };

            if step.action.overwrites()
                && let histories = peers.clone().map(|peer| &peer.history).collect::<Vec<_>>()
                && let Some(earlier) = choose(&histories, &request).run.remove(step.choice.pvc)
                && earlier.run != step.choice.entry.run
                && peers.clone().any(|peer| peer.choice.entry.run == earlier.run)
            {
                let choice = &mut self.steps[index].choice;
                choice.notes.push(explain_partial_run(&choice.entry));
                choice.replace(&earlier, self.objects.records());
            }
        }
    }

    /// The doubts that the user has yet to answer. The PVCs of a policy share a question, so that they return to one run.
    pub fn candidates(&self) -> Vec<Candidates> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for step in self.steps.iter().filter(|step| !step.is_chosen) {
            if step.action.creates() || step.action.overwrites() {
                // A PVC that may be retired no longer belongs to the application.
                let separate = step.choice.concern.as_ref().map(|_| step.choice.pvc);
                let key = (&step.choice.application, step.action.creates(), separate);
                groups.entry(key).or_default().push(step);
            }
        }

        let questions = groups.values().map(|steps| Question {
            namespace: self.name(),
            histories: steps.iter().map(|step| &step.history).collect(),
            run: steps
                .iter()
                .map(|step| (step.history.pvc.clone(), step.choice.entry.clone()))
                .collect(),
            doubts: steps.iter().flat_map(|step| step.doubts()).collect(),
            at: self.at,
            comparisons: steps.iter().filter_map(|step| step.comparison()).collect(),
        });
        questions.filter_map(Question::candidates).collect()
    }

    /// The name of the namespace.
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
            Action::Skip(_) | Action::Blocked(_) | Action::Terminating(_) => false,
        });
        steps.map(|step| &step.choice).collect()
    }

    /// The recorded policies of the restored PVCs of which something is missing.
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

    /// Whether a PVC is left as it is, although no running pod shows that its disk still exists.
    pub fn keeps_unused_pvc(&self) -> bool {
        let in_use = &self.objects.mounts.in_use;
        self.steps
            .iter()
            .any(|step| step.action == Action::Keep && !in_use.contains(step.choice.pvc))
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
            .any(|choice| self.needs_root(choice))
    }

    fn needs_root(&self, choice: &Choice<'_>) -> bool {
        let stats = choice
            .snapshot
            .status
            .as_ref()
            .and_then(|status| status.stats.as_ref());

        stats.is_some_and(|stats| stats.restore_needs_root)
            || protection::record_of(choice, &self.objects.snapshots)
                .is_some_and(|record| record.needs_root())
    }

    /// The start of the newest backup, if no PVC is left and the backups of all ended long before `last`.
    pub fn ended_at(&self, last: Timestamp) -> Option<Timestamp> {
        let newest = self.steps.iter().map(|step| step.choice.started()).max()?;
        self.steps
            .iter()
            .all(|step| step.has_ended(last))
            .then_some(newest)
    }
}

/// The action for a PVC that has no open loss, and whose backup is not in doubt.
fn action<'a>(objects: &'a NamespaceObjects, health: &PvcHealth) -> Action<'a> {
    let running = objects.restores.iter().find(|restore| {
        restore.spec.target.pvc.iter().any(|new| new.name == health.pvc)
            && !restore.spec.dry_run
            && restore.outcome().is_none()
            && restore.metadata.deletion_timestamp.is_none()
    });
    let is_half_restored = health.problem(Reason::RestoreIncomplete).is_some();

    match (running, objects.pvc(&health.pvc)) {
        (_, Some(pvc)) if let Some(terminating) = TerminatingPvc::of(pvc) => Action::Terminating(terminating),
        (Some(restore), _) => Action::Wait(restore),
        (None, None) if health.retired => Action::Skip(LOSS_ACCEPTED),
        (None, None) => Action::Restore,
        (None, Some(pvc)) if let Some(reason) = obstacle(pvc) => Action::Blocked(reason),
        (None, Some(_)) if let Some(reason) = objects.mounts.failures.get(&health.pvc) => {
            Action::Blocked(reason)
        }
        (None, Some(_)) if is_half_restored => Action::AskToOverwrite,
        (None, Some(_)) => Action::Keep,
    }
}

/// Why the existing PVC can be neither used nor restored, with the remedy.
fn obstacle(pvc: &PersistentVolumeClaim) -> Option<&'static str> {
    if pvc.metadata.deletion_timestamp.is_some() {
        return Some("The PVC has no volume, and is being deleted. Repeat the command once it is gone.");
    }

    let has_source = pvc
        .spec
        .as_ref()
        .is_some_and(|spec| spec.data_source_ref.is_some());

    match pvc.status.as_ref().and_then(|status| status.phase.as_deref()) {
        Some("Lost") => Some("The PVC has lost its volume. Delete the PVC, and repeat the command."),
        Some("Pending") if has_source && awaited_populator(pvc).is_none() => Some(
            "The PVC's data source has not filled it yet. If this lasts, see its events and the status of its data source.",
        ),
        Some(_) | None => None,
    }
}
