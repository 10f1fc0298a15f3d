//! Carries out a confirmed rollback: one stop, all safety backups, all restores, and one start.

use std::cell::{Cell, OnceCell};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use holdfast_api::{Restore, Snapshot, names};
use holdfast_core::command::Command;
use holdfast_core::restore::SKIP_SAFETY_BACKUP;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::leftovers::Leftovers;
use super::lock::{Lock, Superseded};
use super::plan::VolumePlan;
use super::{conflicts, effects, first_reading, gitops};
use crate::backups::runs::{self, Outcome, Run as _};
use crate::backups::snapshots;
use crate::client::connect::{Connection, scoped};
use crate::client::objects;
use crate::client::patch::RequestMode;
use crate::client::wait::Wait;
use crate::rollbacks::rollback_state::{RollbackRun, RollbackState};
use crate::rollbacks::workload::{self, Workload};
use crate::terminal::restore_check::{self, may_have_written};
use crate::terminal::transcript::{self, tell};
use crate::terminal::{interrupt, submit};
use crate::workloads::pods::is_using;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Only an unfinished Restore keeps pods off its volume, so every message that leaves a workload stopped needs this.
const SUSPEND_CONTROLLER: &str =
    "A controller that scales the workload up will start the application unless you suspend that controller.";

/// A confirmed rollback that holds its lock.
pub struct Rollback<'a> {
    connection: &'a Connection,
    lock: &'a Lock,
    run: &'a RollbackRun,
    plans: &'a [VolumePlan],
    deadline: Option<Instant>,
    /// As they were when the lock was acquired.
    workloads: Vec<Workload>,
    leftovers: Leftovers,
    /// The finished safety backups. Set just before this run's first Restore is created.
    safety_backups: OnceCell<Vec<Snapshot>>,
    /// Whether something else has scaled a workload up, so that this run had to stop it again.
    was_scaled_up: Cell<bool>,
}

/// Why a rollback ends early.
enum Halt {
    /// This command has written to no volume.
    Refused(String),
    /// A volume may be partly restored.
    Failed(String),
    /// A timeout or a failed request. The Snapshots and Restores may still be running.
    Unfinished(anyhow::Error),
}

impl From<anyhow::Error> for Halt {
    fn from(error: anyhow::Error) -> Self {
        Self::Unfinished(error)
    }
}

impl<'a> Rollback<'a> {
    /// Reads the cluster again, because the checks and the confirmation can take any time. `confirmed` are the
    /// workloads that the user agreed to stop, and that `lock` covers.
    pub async fn prepare(
        connection: &'a Connection,
        lock: &'a Lock,
        run: &'a RollbackRun,
        plans: &'a [VolumePlan],
        confirmed: &[Workload],
        deadline: Option<Instant>,
    ) -> Result<Self> {
        let pvcs = pvcs(plans);
        let workloads = workload::find(connection, &pvcs).await?;
        ensure!(
            workloads
                .iter()
                .map(Workload::title)
                .eq(confirmed.iter().map(Workload::title)),
            "the workloads that use the volume have changed since the checks. Nothing was changed: run the command again"
        );
        conflicts::check_volumes(connection, &workloads, &pvcs).await?;
        conflicts::refuse(&conflicts::other_restores(connection, &pvcs).await?)?;

        Ok(Self {
            leftovers: Leftovers::find(connection, &workloads, &pvcs).await?,
            connection,
            lock,
            run,
            plans,
            deadline,
            workloads,
            safety_backups: OnceCell::new(),
            was_scaled_up: Cell::new(false),
        })
    }

    /// Carries out the rollback, and returns the command's output. An error says which state the workloads are in.
    pub async fn run(&self) -> Result<String> {
        let _notice = interrupt::Notice::new(&self.how_to_finish())?;
        if let Err(halt) = self.steps().await {
            return Err(match self.recover(halt).await {
                Ok(message) => anyhow!("{}", message.trim_end()),
                Err(error) if error.is::<Superseded>() => error,
                Err(error) => {
                    let text = format!("{error:#}\n{}\n{}", self.how_to_finish(), self.offer_undo());
                    anyhow!("{}", text.trim_end())
                }
            });
        }

        Ok(self.report_success().await)
    }

    async fn report_success(&self) -> String {
        let mut text = String::new();
        for VolumePlan {
            volume, backup_time, ..
        } in self.plans
        {
            text += &format!(
                "PVC {} was rolled back to the backup of {backup_time:.0}.\n",
                volume.pvc
            );
        }
        for workload in &self.workloads {
            text += &format!(
                "To wait until the application is ready: kubectl rollout status {} -n {}\n",
                workload.title(),
                self.connection.namespace
            );
        }

        let undo = self.offer_undo();
        if undo.is_empty() {
            return text;
        }
        text += &undo;
        for plan in self.plans {
            text.extend(effects::offer_excluded_files(plan, &self.connection.namespace));
        }
        text
    }

    async fn steps(&self) -> Result<(), Halt> {
        // A waiting Restore would start once the workloads stop. A writing one keeps their pods off its volume.
        let (writing, waiting): (Vec<_>, Vec<_>) = self
            .leftovers
            .restores
            .iter()
            .partition(|restore| may_have_written(restore));
        self.cancel_restores(waiting).await?;
        self.stop().await?;
        self.cancel_restores(writing).await?;
        let planned = safety_backups(self.plans);
        let earlier = self.leftovers.safety_backups.iter();
        cancel_safety_backups(self.connection, earlier.filter(|name| !planned.contains(name))).await;

        // The watch must not be dropped during a request, which could stop a workload after it has been started.
        let scaling = Mutex::new(());
        let work = async {
            let result = self.while_stopped().await;
            (result, scaling.lock().await)
        };
        let (result, _scaling) = tokio::select! {
            finished = work => finished,
            halt = self.watch_workloads(&scaling) => return Err(halt),
        };

        if result.is_err() {
            // Polling alone could miss a start just before the failure.
            self.keep_stopped().await?;
        }
        result?;
        Ok(self.start().await?)
    }

    async fn while_stopped(&self) -> Result<(), Halt> {
        self.wait_until_unused().await?;
        self.check_exclusive_volumes().await?;
        let safety_backups = self.back_up().await?;

        self.keep_stopped().await?;
        self.check_other_pods().await?;

        self.lock.renew().await?;
        // A rollback runs once, so the cell is still empty.
        let _ = self.safety_backups.set(safety_backups);
        for workload in &self.workloads {
            workload.record(self.connection, &self.state(workload)).await?;
        }
        self.restore().await
    }

    /// Waits for the pods of the workloads and of cancelled Restores, which write until they have ended.
    async fn wait_until_unused(&self) -> Result<(), Halt> {
        let pvcs = pvcs(self.plans);
        let api = scoped::<Pod>(self.connection, Some(&self.connection.namespace));
        let wait = Wait::until(self.deadline);
        let list =
            async || objects::list::<Pod>(self.connection, Some(&self.connection.namespace), None).await;
        let mut announced = String::new();
        loop {
            let pods = wait.read(&list).await?;
            // The pods of dry runs come last, so that they do not hide a pod that is announced.
            let Some(pod) = pods
                .iter()
                .filter(|pod| may_write(pod, &pvcs))
                .min_by_key(|pod| self.is_own_check(pod))
            else {
                return Ok(());
            };

            let name = pod.name_any();
            if wait.is_over() {
                return Err(anyhow!("timed out waiting for pod {name} to stop").into());
            }
            if name != announced && !self.is_own_check(pod) {
                tell!("Waiting for pod {name} to stop.");
                announced = name;
            }

            self.check_other_pods().await?;
            wait.changed(&api, pod).await;
        }
    }

    /// Whether the pod ran one of this rollback's dry runs. Such a pod is about to end, so the wait is not announced.
    fn is_own_check(&self, pod: &Pod) -> bool {
        let owner = pod.labels().get(names::OWNER_UID_LABEL);
        owner.is_some() && self.plans.iter().any(|plan| plan.check_uid.as_ref() == owner)
    }

    /// Repeats the dry runs that could not mount their volume, so that no PVC is restored if another is refused. A single
    /// Restore checks its volume itself before it writes.
    async fn check_exclusive_volumes(&self) -> Result<(), Halt> {
        if self.plans.len() == 1 {
            return Ok(());
        }

        let exclusive = self.plans.iter().filter(|plan| plan.volume.is_exclusive);
        let requests = exclusive.map(|plan| plan.dry_run(self.connection, self.plans));
        let checks = restore_check::run(self.connection, requests.collect(), self.deadline).await?;
        let refusal = checks
            .iter()
            .find_map(|check| restore_check::refusal(check, &check.spec.target.pvc_ref.as_ref()?.name));
        match refusal {
            Some(refusal) => Err(Halt::Refused(refusal)),
            None => Ok(()),
        }
    }

    async fn check_other_pods(&self) -> Result<(), Halt> {
        let read = async || conflicts::other_users(self.connection, &self.workloads, &pvcs(self.plans)).await;
        let found = Wait::until(self.deadline).read(read).await?;
        match found.first() {
            Some(conflict) => Err(Halt::Refused(format!(
                "something else began to use the volume.{conflict}"
            ))),
            None => Ok(()),
        }
    }

    /// Takes the safety backups, and returns them once all have succeeded.
    async fn back_up(&self) -> Result<Vec<Snapshot>, Halt> {
        self.lock.renew().await?;
        let mut created = Vec::new();
        for snapshot in self.plans.iter().flat_map(|plan| &plan.safety_backup) {
            created.push(first_reading::resume_or_create(self.connection, snapshot).await?);
        }

        let mut finished = Vec::new();
        for snapshot in created {
            tell!("Waiting for the safety backup {}.", runs::title(&snapshot));
            let snapshot =
                restore_check::wait_for_safety_backup(self.connection, snapshot, self.deadline).await?;
            if snapshot.outcome() != Some(Outcome::Succeeded) {
                return Err(Halt::Refused(format!(
                    "the safety backup failed: {}. {SKIP_SAFETY_BACKUP}",
                    runs::message(&snapshot).trim_end_matches('.')
                )));
            }
            finished.push(snapshot);
        }
        Ok(finished)
    }

    async fn cancel_restores(&self, restores: Vec<&Restore>) -> Result<()> {
        for restore in restores {
            self.lock.renew().await?;
            tell!("Cancelling {}.", runs::title(restore));
            objects::delete::<Restore>(self.connection, &restore.name_any()).await?;
        }
        Ok(())
    }

    /// Waits for every Restore, also after one has failed, so that none is writing when the command ends.
    async fn restore(&self) -> Result<(), Halt> {
        let connection = self.connection;
        let mut restores = Vec::new();
        for plan in self.plans {
            let restore = plan.confirmed_restore(connection).await?;
            restores.push(runs::create(connection, &restore, RequestMode::Persist).await?);
        }

        let mut errors = Vec::new();
        let mut is_unchanged = true;
        for (restore, pvc) in restores.into_iter().zip(pvcs(self.plans)) {
            let restore =
                submit::wait_unless(connection, restore, self.deadline, restore_check::needs_user).await?;
            match restore.outcome() {
                Some(Outcome::Succeeded) if self.plans.len() > 1 => {
                    tell!("PVC {pvc}: {}", runs::message(&restore));
                }
                Some(Outcome::Succeeded) => tell!("{}", runs::message(&restore)),
                Some(Outcome::Failed) | None => {
                    restore_check::discard_if_refused(connection, &restore).await?;
                }
            }

            is_unchanged &= !may_have_written(&restore);
            errors.extend(restore_check::refusal(&restore, pvc));
        }

        match errors.join("\n") {
            message if message.is_empty() => Ok(()),
            message if is_unchanged => Err(Halt::Refused(message)),
            message => Err(Halt::Failed(message)),
        }
    }

    /// Handles the workloads that something else has scaled up (`docs/design/rollback.md`).
    ///
    /// # Errors
    /// [`Halt::Refused`] if no volume can have been written to yet. Afterwards, only finishing the rollback gives the
    /// application consistent data, so the workloads are stopped again.
    async fn keep_stopped(&self) -> Result<(), Halt> {
        let current = workload::find(self.connection, &pvcs(self.plans)).await?;

        for started in current.iter().filter(|workload| workload.replicas > 0) {
            let title = started.title();
            let manager = gitops::scaled_by(self.connection, started).await;
            let cause = format!("{manager} started {title} during the rollback");
            if !self.has_begun_restoring() && self.leftovers.written.is_empty() {
                return Err(Halt::Refused(format!("{cause}: suspend it first.")));
            }

            // The user has not agreed to stop a workload that was created since. Admission rejects its pods.
            let Some(workload) = self.workloads.iter().find(|known| known.title() == title) else {
                continue;
            };
            if !self.was_scaled_up.replace(true) {
                transcript::warn(&format!(
                    "{cause}. The rollback stops it again and continues. Suspend that controller now, or it will \
                     start the application on partly restored data if the rollback fails."
                ));
            }

            self.lock.renew().await?;
            workload
                .stop(self.connection, &self.state(workload), RequestMode::Persist)
                .await?;
        }
        Ok(())
    }

    /// Repeats [`Self::keep_stopped`], also after a failed request, and holds `scaling` during each call.
    async fn watch_workloads(&self, scaling: &Mutex<()>) -> Halt {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;

            let _scaling = scaling.lock().await;
            if let Err(halt @ Halt::Refused(_)) = self.keep_stopped().await {
                return halt;
            }
        }
    }

    /// Starts the workloads again only if the volumes still have the files that they last used, and returns the
    /// message for the user. An error means that the rollback is unfinished.
    async fn recover(&self, halt: Halt) -> Result<String> {
        let mut is_written = !self.leftovers.written.is_empty();
        let message = match halt {
            Halt::Unfinished(error) => return Err(error),
            Halt::Refused(message) => message,
            Halt::Failed(message) => {
                is_written = true;
                message
            }
        };

        cancel_safety_backups(self.connection, &safety_backups(self.plans)).await;

        if is_written {
            return Ok(format!(
                "{message}\nThe workload stays stopped, because its data may be partly restored. \
                 {SUSPEND_CONTROLLER} Roll back to another backup, or try this one again:\n    {}\n{}",
                self.run.command(&self.connection.namespace),
                self.offer_undo()
            ));
        }

        self.start()
            .await
            .map_err(|error| error.context(message.clone()))?;
        Ok(format!(
            "{message}\nNothing was changed, and the workload was started again."
        ))
    }

    /// Whether this run may have created a Restore, and so may have written to a volume.
    fn has_begun_restoring(&self) -> bool {
        self.safety_backups.get().is_some()
    }

    /// What a later command needs if this one dies now.
    fn state(&self, workload: &Workload) -> RollbackState {
        let mut written = self.leftovers.written.clone();
        if self.has_begun_restoring() {
            written.extend(pvcs(self.plans).into_iter().map(str::to_owned));
        }

        let taken = self.safety_backups.get();
        let first = self.leftovers.first_safety_backup.as_ref();
        RollbackState {
            replicas: workload.usual_replicas(),
            written,
            first_safety_backup: first
                .or(taken.and_then(|all| all.first()))
                .map(|backup| backup.name_any()),
            run: self.run.clone(),
        }
    }

    async fn stop(&self) -> Result<()> {
        self.lock.renew().await?;
        for workload in &self.workloads {
            tell!("Stopping {}.", workload.title());
            workload
                .stop(self.connection, &self.state(workload), RequestMode::Persist)
                .await?;
        }
        Ok(())
    }

    async fn start(&self) -> Result<()> {
        self.lock.renew().await?;
        for workload in &self.workloads {
            tell!("Starting {}.", workload.title());
            workload.start(self.connection).await?;
        }
        Ok(())
    }

    fn how_to_finish(&self) -> String {
        let titles = self.workloads.iter().map(Workload::title);
        let stopped: String = titles
            .map(|title| format!(", and {title} stays stopped"))
            .collect();
        format!(
            "The rollback is unfinished{stopped}. {SUSPEND_CONTROLLER} To finish the rollback, run:\n    {}",
            self.run.command(&self.connection.namespace)
        )
    }

    fn undo_command(&self, safety_backup: &Snapshot) -> Command {
        Command::new("rollback")
            .arg(snapshots::argument(safety_backup))
            .namespace(&self.connection.namespace)
    }

    /// Whether this rollback restores the backup.
    fn is_source(&self, backup: &Snapshot) -> bool {
        let mut sources = self
            .plans
            .iter()
            .flat_map(|plan| &plan.restore.spec.source.snapshot_ref);
        sources.any(|source| source.name == backup.name_any())
    }

    /// Returns the commands that undo this run and the first unfinished one, and records one of them for the console.
    fn offer_undo(&self) -> String {
        let taken = self.safety_backups.get().map_or(&[][..], Vec::as_slice);
        let is_incomplete = taken.iter().any(snapshots::is_incomplete);
        let first = self
            .leftovers
            .first_safety_backup
            .as_ref()
            .filter(|first| !self.is_source(first));

        let mut text = String::new();
        if let Some(snapshot) = taken.first() {
            let result = if is_incomplete {
                ", back to the partly restored files"
            } else {
                ""
            };
            text += &format!(
                "To undo the rollback within a week{result}: {}\n",
                self.undo_command(snapshot)
            );
        }
        if let Some(snapshot) = first {
            text += &format!(
                "To return to the files of {:.0}, from before the first unfinished rollback: {}\n",
                snapshots::data_time(snapshot).unwrap_or_default(),
                self.undo_command(snapshot)
            );
        }

        let preferred = if is_incomplete {
            first
        } else {
            taken.first().or(first)
        };
        transcript::update(|transcript| transcript.undo_snapshot = preferred.map(|backup| backup.name_any()));
        text
    }
}

/// The names of the planned safety backups.
pub fn safety_backups(plans: &[VolumePlan]) -> Vec<String> {
    let planned = plans.iter().flat_map(|plan| &plan.safety_backup);
    planned.map(|snapshot| snapshot.name_any()).collect()
}

/// An unfinished safety backup would copy the volume later, while it is restored or used. No command offers such a
/// backup as an undo, so errors are ignored.
pub async fn cancel_safety_backups(connection: &Connection, names: impl IntoIterator<Item = &String>) {
    for name in names {
        if let Ok(Some(snapshot)) = objects::find::<Snapshot>(connection, name).await
            && snapshot.outcome().is_none()
        {
            let _ = objects::delete::<Snapshot>(connection, name).await;
        }
    }
}

/// Whether the pod uses one of the PVCs, and belongs to an application or a Restore.
fn may_write(pod: &Pod, pvcs: &[&str]) -> bool {
    let operation = pod.labels().get(names::OP_LABEL);
    operation.is_none_or(|operation| operation == names::OP_RESTORE) && is_using(pod, pvcs)
}

pub fn pvcs(plans: &[VolumePlan]) -> Vec<&str> {
    plans.iter().map(|plan| plan.volume.pvc.as_str()).collect()
}
