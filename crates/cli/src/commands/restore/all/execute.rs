//! Carries out the confirmed plans. Each namespace proceeds on its own, so a slow one delays neither the restores of the
//! others nor their protection. The operator limits how many Jobs run.

use std::cell::RefCell;

use anyhow::{Context as _, Result, bail};
use futures::future::join_all;
use futures::{StreamExt as _, stream};
use holdfast_api::Restore;
use holdfast_core::command::quote;
use kube::ResourceExt as _;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::context::Recovery;
use super::protect::{self, Report};
use super::read::PARALLEL_NAMESPACES;
use super::takeover::{self, Takeover};
use super::tally::Subject;
use super::wait::Waiter;
use super::{overwrite, restores};
use crate::backups::restore_user::{allow_root, allow_root_command};
use crate::backups::runs::{self, Outcome, Run as _};
use crate::backups::{dumps, larger_pvc};
use crate::client::MANAGER;
use crate::client::any_object::AnyObject;
use crate::client::patch::RequestMode;
use crate::recovery::choice::Choice;
use crate::recovery::plan::{Action, Plan, Step};
use crate::terminal::{interrupt, output, progress, restore_check, transcript};

/// How many applications are rolled back at once. Each is stopped meanwhile, and its Jobs may exceed the repository's limits.
const PARALLEL_ROLLBACKS: usize = 3;

struct Execution<'a> {
    recovery: &'a Recovery<'a>,
    deadline: Option<Instant>,
    /// Whether each PVC gets its own lines of output.
    is_verbose: bool,
    waiter: Waiter,
    /// Limits the concurrent requests to the API server. Never held while waiting for a Job.
    requests: Semaphore,
    rollbacks: Semaphore,
    finished: RefCell<Vec<Restore>>,
    /// The titles of the new PVCs that may have a dump. A rollback names its own.
    dumps: RefCell<Vec<String>>,
    report: RefCell<Report>,
}

/// Whether the command works on a PVC with this action.
pub fn is_active(action: Action<'_>) -> bool {
    matches!(action, Action::Restore | Action::Overwrite | Action::Wait(_))
}

/// Restores and protects the PVCs, and adds each to the recovery's tally.
pub async fn run(recovery: &Recovery<'_>, plans: &[Plan<'_>]) -> Result<Report> {
    let flags = &recovery.args.flags;
    let total = plans.iter().map(|plan| plan.choices(is_active).len()).sum();
    let execution = Execution {
        recovery,
        deadline: flags.deadline(),
        is_verbose: recovery.layout.lists(total),
        waiter: Waiter::default(),
        requests: Semaphore::new(PARALLEL_NAMESPACES),
        rollbacks: Semaphore::new(PARALLEL_ROLLBACKS),
        finished: RefCell::default(),
        dumps: RefCell::default(),
        report: RefCell::default(),
    };

    let repeat = recovery.repeat();
    let _notice = interrupt::Notice::new(&format!(
        "The Restores continue. To finish the recovery:\n    {repeat}"
    ))?;

    let before = recovery.tally.handled();
    let work = async {
        tokio::select! {
            _ = join_all(plans.iter().map(|plan| Box::pin(execution.recover_namespace(plan)))) => {}
            () = execution.waiter.poll(recovery, execution.deadline) => {}
        }
    };
    let state = || (recovery.tally.handled() - before, execution.waiter.message());
    progress::overall("Restoring", total, state, work).await?;
    if let Some(note) = dumps::note(&execution.dumps.take()) {
        transcript::warn(&note);
    }

    if flags.output.is_structured() {
        output::print(&flags.report(&execution.finished.take())?)?;
    }
    Ok(execution.report.take())
}

/// Applies the confirmed changes, and prints the commands for the others. Then waits until the new policies have adopted
/// their backups, so that the next command shows the final state.
pub async fn take_over(recovery: &Recovery<'_>, plans: &[Plan<'_>], report: &Report) -> Result<()> {
    let Recovery {
        connection,
        args,
        consent,
        backups,
        ..
    } = recovery;
    if !consent.is_original_gone() && report.is_waiting() {
        return Ok(());
    }

    for takeover in takeover::plan(recovery, plans) {
        let Takeover {
            repository,
            patch,
            effect,
            follows_from_answer,
        } = takeover;
        if consent.is_original_gone() && follows_from_answer {
            let namespace = repository.namespace();
            match repository
                .kind
                .patch(connection, namespace.as_deref(), &repository.name_any(), &patch)
                .await
            {
                Ok(_) => {
                    recovery.say(&format!("This cluster will now {effect}."))?;
                    continue;
                }
                // For example, the user is no approver.
                Err(error) => transcript::warn(&format!("{error:#}")),
            }
        }

        recovery.say(&format!(
            "\nIf the original is permanently gone, let this cluster {effect}:\n    kubectl patch {} --type=merge -p {} \
             --field-manager={MANAGER}",
            repository.object_name(),
            quote(&patch.to_string())
        ))?;
    }

    let is_used = |repository: &AnyObject| !takeover::restored_from(repository, plans).is_empty();
    if report.has_written()
        && args.flags.wait
        && let Err(error) = backups.scan(connection, args, is_used).await
    {
        transcript::warn(&format!("{error:#}"));
    }
    Ok(())
}

impl Execution<'_> {
    async fn recover_namespace(&self, plan: &Plan<'_>) {
        let Recovery {
            connection,
            consent,
            tally,
            ..
        } = self.recovery;
        let name = plan.name();
        let connection = connection.in_namespace(name);

        let permit = self.requests.acquire().await;
        // Nothing is restored without root, because a repeated command could not correct the owners of the files.
        if consent.root.contains(name)
            && !plan.objects.allows_root
            && let Err(error) = allow_root(&connection, RequestMode::Persist).await
        {
            let reason = format!(
                "Cannot allow root: {error:#}. Have an administrator run:\n    {}",
                allow_root_command(name)
            );
            return tally.fail(
                Subject::Namespace {
                    name,
                    pvcs: plan.choices(is_active).len(),
                },
                reason,
            );
        }
        let applications = overwrite::applications(&connection, plan).await;
        drop(permit);

        // A namespace gets one Job above the repository's limits, so a second stopped application would have to wait.
        let rollbacks = stream::iter(&applications).then(|choices| Box::pin(self.overwrite(plan, choices)));
        let (created, overwritten) = tokio::join!(
            join_all(plan.steps.iter().map(|step| Box::pin(self.create(plan, step)))),
            rollbacks.concat(),
        );

        let mut ready: Vec<_> = created.into_iter().flatten().chain(overwritten).collect();
        // A PVC that got its newer data needs backups, although the loss of its earlier data is still open.
        let existing = plan.choices(|action| matches!(action, Action::Keep | Action::AskToOverwrite));
        ready.extend(
            existing
                .iter()
                .map(|choice| choice.pvc)
                .filter(|pvc| plan.objects.was_restored(pvc)),
        );

        let _permit = self.requests.acquire().await;
        overwrite::report_stopped(self.recovery, plan).await;
        if let Err(error) = Box::pin(protect::run(self.recovery, plan, &ready, &self.report)).await {
            tally.fail(
                Subject::Namespace { name, pvcs: 0 },
                format!("The policies were not recovered: {error:#}"),
            );
        }
    }

    /// Creates the PVC of a step that calls for it. Returns its name once it has its data.
    async fn create<'a>(&self, plan: &Plan<'a>, step: &Step<'a>) -> Option<&'a str> {
        if !matches!(step.action, Action::Restore | Action::Wait(_)) {
            return None;
        }

        let tally = &self.recovery.tally;
        let pvc = step.choice.pvc;
        let restore = match self.restore(plan, step).await {
            Ok(restore) => restore,
            Err(error) => {
                tally.fail(
                    Subject::Pvc {
                        namespace: plan.name(),
                        name: pvc,
                    },
                    format!("{error:#}"),
                );
                return None;
            }
        };

        let is_done = restore.outcome().is_some();
        let counter = if is_done { &tally.restored } else { &tally.started };
        counter.update(|count| count + 1);
        self.finished.borrow_mut().push(restore);
        if step.may_have_dump() {
            self.dumps
                .borrow_mut()
                .push(self.recovery.layout.title(plan.name(), pvc));
        }
        is_done.then_some(pvc)
    }

    async fn restore(&self, plan: &Plan<'_>, step: &Step<'_>) -> Result<Restore> {
        let Recovery {
            connection,
            args,
            layout,
            ..
        } = self.recovery;
        let connection = connection.in_namespace(plan.name());

        let restore = if let Action::Wait(running) = step.action {
            running.clone()
        } else {
            let _permit = self.requests.acquire().await;
            restores::start(&connection, args, &step.choice, &plan.objects.restores).await?
        };
        if !args.flags.wait && restore.outcome().is_none() {
            return Ok(restore);
        }

        let restore = self
            .waiter
            .wait(restore)
            .await
            .context("Cannot follow the Restore")?;
        let message = runs::message(&restore);
        // A repeated command can name another user only if the waiting Restore is gone.
        if step.action == Action::Restore || restore.outcome().is_none() {
            restore_check::discard_if_refused(&connection, &restore).await?;
        }
        match restore.outcome() {
            Some(Outcome::Succeeded) => {}
            Some(Outcome::Failed) if let Some(larger) = larger_pvc::command(&restore) => bail!(
                "The restore failed: {message}\nTo use a larger PVC, run this and then repeat the recovery:\n    {}",
                args.user.add_to(larger)
            ),
            Some(Outcome::Failed) => bail!("The restore failed: {message}"),
            None if restore_check::needs_user(&restore) => bail!("The restore was refused: {message}"),
            None => bail!("The Restore has not finished, and continues: {message}"),
        }

        let title = layout.title(plan.name(), step.choice.pvc);
        if self.is_verbose {
            self.recovery
                .say(&format!("The restore of PVC {title} succeeded. {message}"))?;
        }
        restores::warn_about_differences(&restore, &title);
        Ok(restore)
    }

    /// Overwrites the PVCs of one application. Returns their names if they have their data.
    async fn overwrite<'a>(&self, plan: &Plan<'a>, choices: &[&Choice<'a>]) -> Vec<&'a str> {
        let recovery = self.recovery;
        let _permit = self.rollbacks.acquire().await;
        let result = overwrite::roll_back(recovery, plan, choices, self.deadline).await;

        let pvcs = choices.iter().map(|choice| choice.pvc);
        // The output has the command that undoes the rollback, so it is printed for any number of PVCs.
        if let Err(error) = result.and_then(|text| recovery.say(&text)) {
            let reason = overwrite::explain(&error, plan.name(), choices);
            for pvc in pvcs {
                recovery.tally.fail(
                    Subject::Pvc {
                        namespace: plan.name(),
                        name: pvc,
                    },
                    &reason,
                );
            }
            return Vec::new();
        }

        recovery.tally.restored.update(|count| count + choices.len());
        pvcs.collect()
    }
}
