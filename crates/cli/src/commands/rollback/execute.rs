//! Carries out a confirmed rollback: one stop, all safety backups, all restores, and one start.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use holdfast_api::{Restore, Snapshot};
use kube::ResourceExt as _;
use serde_json::Value;

use super::{conflicts, resume};
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::pods::pods_using;
use crate::client::rollback_plan::{RollbackPlan, name_of};
use crate::client::runs::{self, Run};
use crate::client::workload::{self, Workload};
use crate::terminal::transcript::{self, tell};
use crate::terminal::{interrupt, restore_check, submit};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct Rollback<'a> {
    pub connection: &'a Connection,
    /// As they were before this command changed them.
    pub workloads: Vec<Workload>,
    pub plan: RollbackPlan,
    pub deadline: Option<Instant>,
    /// Whether to repeat the dry runs once the volumes are unused.
    pub checks_after_stop: bool,
}

/// Why a rollback ends early.
enum Halt {
    /// This command has written to no volume.
    Refused(String),
    /// A volume may be partly restored.
    Failed(String),
    /// Something else scaled this workload up.
    Restarted(String),
    /// A timeout or a failed request. The Snapshots and Restores may still be running.
    Unfinished(anyhow::Error),
}

impl From<anyhow::Error> for Halt {
    fn from(error: anyhow::Error) -> Self {
        Self::Unfinished(error)
    }
}

impl Rollback<'_> {
    pub async fn run(&self) -> Result<String> {
        let _notice = interrupt::Notice::new(&self.how_to_resume())?;
        if let Err(halt) = self.steps().await {
            return Err(anyhow!(
                "{}",
                self.recover(halt)
                    .await
                    .unwrap_or_else(|error| { format!("{error:#}\n{}", self.how_to_resume()) })
            ));
        }
        let mut text = String::from_iter(self.plan.volumes.iter().map(|volume| {
            format!(
                "PVC {} was rolled back to the backup of {:.0}.\n",
                volume.pvc, volume.backup_time
            )
        }));
        text.extend(self.workloads.iter().map(|workload| {
            format!(
                "To wait until the application is ready: kubectl rollout status {} -n {}\n",
                workload.title(),
                self.connection.namespace
            )
        }));
        Ok(text + &self.offer_undo())
    }

    async fn steps(&self) -> Result<(), Halt> {
        let mut is_restored = true;
        for manifest in self.plan.restores() {
            is_restored &= resume::outcome::<Restore>(self.connection, manifest).await? == Some(true);
        }
        if !is_restored {
            self.stop().await?;
            let result = tokio::select! {
                result = self.while_stopped() => result,
                halt = self.watch_for_restart() => return Err(halt),
            };
            // Polling alone could miss a start just before the end.
            self.check_stopped().await?;
            result?;
        }
        Ok(self.start().await?)
    }

    async fn while_stopped(&self) -> Result<(), Halt> {
        while self.is_in_use().await? {
            self.check_other_pods().await?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if self.checks_after_stop && !self.has_restores().await? {
            let restores = self.plan.restores().cloned().map(serde_json::from_value);
            let restores: Vec<Restore> = restores.collect::<Result<_, _>>().map_err(anyhow::Error::from)?;
            let checks = restore_check::dry_run(self.connection, &restores, self.deadline).await?;
            let mut checks = checks.iter().zip(self.plan.pvcs());
            if let Some(refusal) = checks.find_map(|(check, pvc)| restore_check::refusal(check, pvc)) {
                return Err(Halt::Refused(refusal));
            }
        }
        self.back_up().await?;
        self.check_stopped().await?;
        self.check_other_pods().await?;
        self.restore().await
    }

    /// Fails if a pod still uses a volume at the deadline.
    async fn is_in_use(&self) -> Result<bool> {
        let Some(pod) = pods_using(self.connection, &self.plan.pvcs()).await?.pop() else {
            return Ok(false);
        };
        ensure!(
            self.deadline.is_none_or(|at| Instant::now() < at),
            "timed out waiting for pod {} to stop",
            pod.name_any()
        );
        Ok(true)
    }

    async fn check_other_pods(&self) -> Result<(), Halt> {
        let found = conflicts::other_users(self.connection, &self.workloads, &self.plan.pvcs()).await?;
        found.first().map_or(Ok(()), |conflict| {
            Err(Halt::Refused(format!(
                "something else began to use the volume.{conflict}"
            )))
        })
    }

    async fn back_up(&self) -> Result<(), Halt> {
        for snapshot in self.create::<Snapshot>(self.plan.safety_backups()).await? {
            tell!("Waiting for the safety backup {}.", runs::title(&snapshot));
            let snapshot =
                restore_check::wait_unless_blocked(self.connection, snapshot, self.deadline).await?;
            if snapshot.outcome() != Some(true) {
                self.cancel_safety_backups().await;
                return Err(Halt::Refused(format!(
                    "the safety backup failed: {} To go without it, add --no-safety-backup.",
                    runs::message(&snapshot)
                )));
            }
        }
        Ok(())
    }

    /// An unfinished safety backup would copy the running application later. That is harmless, so errors are ignored.
    async fn cancel_safety_backups(&self) {
        for manifest in self.plan.safety_backups() {
            if matches!(
                resume::outcome::<Snapshot>(self.connection, manifest).await,
                Ok(None)
            ) {
                let _ = objects::delete::<Snapshot>(self.connection, name_of(manifest)).await;
            }
        }
    }

    /// Waits for every Restore, also after one has failed, so that none is writing when the command ends.
    async fn restore(&self) -> Result<(), Halt> {
        let connection = self.connection;
        let restores = self.create::<Restore>(self.plan.restores()).await?;
        let mut errors = Vec::new();
        let mut is_unchanged = true;
        for (restore, pvc) in restores.into_iter().zip(self.plan.pvcs()) {
            let restore = submit::wait_unless(
                connection,
                restore,
                self.deadline,
                true,
                restore_check::needs_user,
            )
            .await?;
            match restore.outcome() {
                Some(true) => {
                    tell!("{}", runs::message(&restore));
                    is_unchanged = false;
                }
                Some(false) => is_unchanged &= restore.status.iter().any(|status| status.target_unchanged),
                // The Restore would start as soon as the namespace allows root.
                None => objects::delete::<Restore>(connection, &restore.name_any()).await?,
            }
            errors.extend(restore_check::refusal(&restore, pvc));
        }
        match errors.join("\n") {
            message if message.is_empty() => Ok(()),
            message if is_unchanged => Err(Halt::Refused(message)),
            message => Err(Halt::Failed(message)),
        }
    }

    /// Creates the objects that an interrupted run did not, and returns all of them.
    async fn create<K: Run>(&self, manifests: impl Iterator<Item = &Value>) -> Result<Vec<K>> {
        let mut all = Vec::new();
        for manifest in manifests {
            all.push(match objects::find(self.connection, name_of(manifest)).await? {
                Some(object) => object,
                None => {
                    runs::create(self.connection, &serde_json::from_value(manifest.clone())?, false).await?
                }
            });
        }
        Ok(all)
    }

    async fn has_restores(&self) -> Result<bool> {
        for manifest in self.plan.restores() {
            if objects::find::<Restore>(self.connection, name_of(manifest))
                .await?
                .is_some()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn check_stopped(&self) -> Result<(), Halt> {
        let workloads = workload::find(self.connection, &self.plan.pvcs()).await?;
        let started = workloads.iter().find(|workload| workload.replicas > 0);
        started.map_or(Ok(()), |workload| Err(Halt::Restarted(workload.title())))
    }

    async fn watch_for_restart(&self) -> Halt {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Err(halt @ Halt::Restarted(_)) = self.check_stopped().await {
                return halt;
            }
        }
    }

    /// Starts the workloads again only if the volumes still have the files that they last used, and returns the
    /// message for the user. An error means that the rollback can be resumed.
    async fn recover(&self, halt: Halt) -> Result<String> {
        // An earlier command may have written, even if its Restores are gone.
        let mut may_have_written = resume::stopped_by(&self.workloads).is_some();
        let message = match halt {
            Halt::Unfinished(error) => return Err(error),
            Halt::Refused(message) => message,
            Halt::Failed(message) => {
                may_have_written = true;
                message
            }
            Halt::Restarted(title) => {
                may_have_written |= self.has_restores().await?;
                if may_have_written {
                    self.stop().await?;
                }
                // The application may have changed any volume, so the completed Restores must be repeated too.
                for manifest in self.plan.restores() {
                    objects::delete::<Restore>(self.connection, name_of(manifest)).await?;
                }
                self.cancel_safety_backups().await;
                format!(
                    "something started {title} during the rollback, probably a GitOps controller or an autoscaler: \
                     suspend it first."
                )
            }
        };
        if may_have_written {
            let text = format!(
                "{message}\nThe workload stays stopped, because its data may be partly restored. Run the command \
                 again, or roll back to another backup. {}",
                self.offer_undo()
            );
            return Ok(text.trim_end().to_owned());
        }
        self.start()
            .await
            .map_err(|error| error.context(message.clone()))?;
        Ok(format!(
            "{message}\nNothing was changed, and the workload was started again."
        ))
    }

    async fn stop(&self) -> Result<()> {
        for workload in &self.workloads {
            tell!("Stopping {}.", workload.title());
            workload.stop(self.connection, &self.plan, false).await?;
        }
        Ok(())
    }

    async fn start(&self) -> Result<()> {
        for workload in &self.workloads {
            tell!("Starting {}.", workload.title());
            workload.start(self.connection).await?;
        }
        Ok(())
    }

    fn how_to_resume(&self) -> String {
        let titles = self.workloads.iter().map(Workload::title);
        let stopped = String::from_iter(titles.map(|title| format!(", and {title} stays stopped")));
        format!(
            "The rollback is unfinished{stopped}. To resume, run:\n    {}",
            self.plan.request.command(&self.connection.namespace)
        )
    }

    /// Returns the advice on undoing the rollback, and records its Snapshot for the console.
    fn offer_undo(&self) -> String {
        self.plan.undone_by().map_or_else(String::new, |snapshot| {
            transcript::update(|transcript| transcript.undo_snapshot = Some(snapshot.to_owned()));
            format!(
                "To undo the rollback within a week: kubectl holdfast rollback snapshot/{snapshot} -n {}\n",
                self.connection.namespace
            )
        })
    }
}
