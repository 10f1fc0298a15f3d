//! Handles terminating Snapshots whose data cannot be deleted yet: sets the conditions that explain why, and stops
//! their own backup Jobs.
//!
//! To limit API traffic during a mass deletion, a wait that normally ends within seconds is reported only if few
//! Snapshots are affected or it lasts unusually long.

use super::member_status::{HoldEvent, StatusUpdate, Written};
use super::queue::missing_job;
use super::{CACHE_DELAY, RETRY_DELAY, Reconciler, trail};
use crate::cache::keys::RepositoryKey;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::{self, NoResult};
use crate::repository_state::acknowledgement::ANNOTATION_KEYS;
use holdfast_api::conditions::{self, ConditionStatus, DELETION_BLOCKED};
use holdfast_api::names;
use holdfast_core::deletion::{Decision, DeletionPlan, DeletionVerdict, HeldChange, Wait, messages};
use holdfast_core::reasons::Reason;
use holdfast_runtime::events::Published;
use holdfast_runtime::tasks::run_all;
use jiff::SignedDuration;
use kube::ResourceExt;
use kube::runtime::events::EventType;
use std::collections::{BTreeMap, BTreeSet};

/// Short waits are reported immediately for up to this many Snapshots.
const SHORT_WAIT_REPORT_LIMIT: usize = 10;
/// Short waits are reported for all Snapshots once the delete Job is this old.
const SLOW_JOB_AGE: SignedDuration = SignedDuration::from_secs(20);
/// Ways of waiting for a later Job. A change from one to another is not worth a write.
const QUEUED: [Wait; 4] = [
    Wait::BatchRunning,
    Wait::NextBatch,
    Wait::BatchIsolated,
    Wait::JobLimitReached,
];
const HELD_REASON: Reason = Reason::SnapshotDeletionHeld;
const HELD_ACTION: &str = "AcknowledgeMassDeletion";

/// Whether the waits that normally end within seconds are reported.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ShortWaits {
    Report,
    Omit,
}

/// The result of writing one status update and its event.
struct WriteOutcome {
    written: Written,
    /// The repository to notify of a new hold, because the Snapshot's namespace accepts no events.
    notify: Option<RepositoryKey>,
}

impl Reconciler<'_> {
    /// Explains a decision to the user.
    pub(crate) fn explain(&self, plan: &DeletionPlan, decision: &Decision) -> String {
        let key = decision.repository.as_ref();
        let repository = plan.repositories.iter().find(|planned| Some(&planned.key) == key);

        match self.observed.snapshot_facts(&decision.uid) {
            Some(facts) => messages::describe(ANNOTATION_KEYS, facts, decision, repository),
            None => messages::describe_entry(ANNOTATION_KEYS, decision),
        }
    }

    /// Returns the status changes of the Snapshots that are neither removed, submitted nor already `updated`.
    pub(crate) fn status_updates(
        &self,
        plan: &DeletionPlan,
        updated: &BTreeSet<String>,
    ) -> Vec<StatusUpdate> {
        let waits = plan.decisions.iter().filter_map(Decision::waits_for);
        let short_waits = if waits.filter(|wait| is_short(*wait)).count() <= SHORT_WAIT_REPORT_LIMIT
            || self.job_is_slow()
        {
            ShortWaits::Report
        } else {
            ShortWaits::Omit
        };

        let skipped: BTreeSet<_> = plan
            .submit
            .iter()
            .flat_map(|batch| &batch.members)
            .chain(updated)
            .collect();

        plan.decisions
            .iter()
            .filter(|decision| !decision.finalizes() && !skipped.contains(&decision.uid))
            .filter_map(|decision| self.status_update(plan, decision, short_waits))
            .filter(|update| update.patch().is_some())
            .collect()
    }

    fn status_update(
        &self,
        plan: &DeletionPlan,
        decision: &Decision,
        short_waits: ShortWaits,
    ) -> Option<StatusUpdate> {
        let member = self.observed.members.get(&decision.uid)?;
        let message = || self.explain(plan, decision);
        let mut update = trail::update(self.ctx, &self.observed, member, self.now);

        // The assigned Job was cancelled or never created.
        if member.assigned_job().is_some() && !self.observed.is_in_batch(&decision.uid) {
            update = update.unassigned();
        }

        // The repository reports why expired entries wait.
        let Some(view) = member.snapshot() else {
            return Some(update);
        };
        if decision.held_change == HeldChange::Set {
            let by = trail::deleted_by(self.ctx, &self.observed, &decision.uid)?;
            let setting = by.setting().map(|text| format!(" {text}")).unwrap_or_default();
            let message = format!("{by}{setting} {}", message());
            update = update.deleted_by(by);
            return Some(update.held(decision.verdict.reason(), &message, decision.repository.clone()));
        }

        Some(match decision.waits_for() {
            Some(wait) if should_report(wait, view, short_waits) || self.startup_obstacle(wait).is_some() => {
                update.blocked(wait.reason(), &self.wait_message(wait, message()))
            }
            Some(_) => update,
            // The skip annotation was added after the Job may have started.
            None if decision.verdict == DeletionVerdict::InFlight
                && self.observed.snapshot_facts(&decision.uid)?.skip =>
            {
                update.condition(
                    DELETION_BLOCKED,
                    ConditionStatus::False,
                    decision.reason(),
                    &message(),
                )
            }
            None => update.unblocked(decision.reason(), &message()),
        })
    }

    /// Whether the delete Job is older than [`SLOW_JOB_AGE`].
    pub(crate) fn job_is_slow(&self) -> bool {
        let created = self
            .observed
            .jobs
            .first()
            .and_then(|batch| batch.job.creation_timestamp());
        created.is_some_and(|time| self.now.duration_since(time.0) > SLOW_JOB_AGE)
    }

    /// Why a slow delete Job has not started.
    fn startup_obstacle(&self, wait: Wait) -> Option<String> {
        if wait != Wait::JobNotStarted || !self.job_is_slow() {
            return None;
        }

        let batch = self.observed.jobs.first()?;
        let cause = batch.not_started.as_ref()?;
        // A rejection names a different pod on every attempt, which would rewrite every Snapshot of a large batch.
        if matches!(cause, NoResult::PodRejected(_)) && batch.members.len() > SHORT_WAIT_REPORT_LIMIT {
            return Some(format!(
                "the API server rejected the pod; see the events of Job {}",
                batch.job.key()
            ));
        }

        Some(cause.to_string())
    }

    fn wait_message(&self, wait: Wait, message: String) -> String {
        if let Some(cause) = self.startup_obstacle(wait) {
            format!("{}: {cause}", message.trim_end_matches('.'))
        } else if matches!(wait, Wait::RepositoryBackingOff(_)) {
            // Omits the retry time, which would rewrite every Snapshot after each attempt.
            let kind = conditions::DELETION_JOBS_FAILING;
            format!("The last delete Job failed and will be retried. See the repository's {kind} condition.")
        } else {
            message
        }
    }

    /// Writes the updates and requeues if any fails. Returns whether one was rejected.
    pub(crate) async fn write_statuses(&mut self, updates: Vec<StatusUpdate>) -> Result<bool, Error> {
        let ctx = self.ctx;
        let mut rejected = false;
        let mut without_event: BTreeMap<RepositoryKey, usize> = BTreeMap::new();

        for result in run_all(updates.into_iter().map(|update| write(ctx, update)).collect()).await {
            let WriteOutcome { written, notify } = result?;
            if let Some(repository) = notify {
                *without_event.entry(repository).or_default() += 1;
            }
            match written {
                Written::Yes => {}
                Written::Conflict => self.requeue_after(CACHE_DELAY),
                Written::Rejected => {
                    rejected = true;
                    self.requeue_after(RETRY_DELAY);
                }
            }
        }

        for (repository, count) in without_event {
            let note = format!(
                "{count} Snapshots in terminating namespaces are held by mass-deletion protection. See the {} \
                 condition.",
                conditions::MASS_DELETION_HELD
            );
            self.warn(&repository, HELD_REASON, &note, HELD_ACTION).await;
        }

        Ok(rejected)
    }

    /// Stops the running backup Jobs of terminating Snapshots and records the results of finished ones. Returns the UIDs
    /// of the Snapshots whose status may have been written.
    pub(crate) async fn finish_backups(&self, plan: &DeletionPlan) -> Result<BTreeSet<String>, Error> {
        let mut updated = BTreeSet::new();
        for decision in &plan.decisions {
            if let Some(view) = self.observed.snapshot(&decision.uid)
                && let Some(wait @ (Wait::BackupJobRunning | Wait::BackupResultPending)) =
                    decision.waits_for()
                && self.finish_backup(view, wait).await?
            {
                updated.insert(decision.uid.clone());
            }
        }

        Ok(updated)
    }

    /// Handles the backup Jobs of one Snapshot. Returns whether its status may have been written.
    async fn finish_backup(&self, view: &SnapshotView, wait: Wait) -> Result<bool, Error> {
        let ctx = self.ctx;
        let mut backups = ctx.cache.jobs_of_snapshot(view);
        let uncached =
            missing_job(&ctx.cache, view).and_then(|key| self.inputs.misses.present_jobs.get(&key));
        backups.extend(uncached.cloned());
        backups.retain(|job| job.label(names::OP_LABEL) == Some(names::OP_BACKUP));

        for mut job in backups {
            // If only sidecars are left, the Job has a result but never finishes on its own.
            let mut lingering = false;
            if !job.is_terminal() && job.spec.suspend != Some(true) {
                job = jobs::observe(ctx, job).await?.job;
                lingering = job.is_terminal();
            }

            if lingering && view.snapshot_id().is_some() {
                jobs::set_ttl(ctx, &job).await?;
            } else if wait == Wait::BackupJobRunning && !lingering {
                // A Job that is suspended for a delete Job would resume later.
                let may_run = job.spec.suspend != Some(true) || job.is_suspended_for_batch();
                if !job.is_terminal() && may_run {
                    jobs::suspend(ctx, &job).await?;
                }
            } else if job.is_terminal() && job.spec.ttl_seconds_after_finished.is_none() {
                let output = jobs::driver::output::read(&ctx.client, &job).await?;
                match jobs::backup::record(ctx, view, &job, &output, self.now).await {
                    Ok(()) => {}
                    Err(Error::NotLeader) => return Err(Error::NotLeader),
                    // Only this Snapshot has to wait.
                    Err(error) => {
                        tracing::warn!(snapshot = %view.key(), %error, "cannot record the backup result")
                    }
                }
                return Ok(true);
            }
        }

        Ok(false)
    }
}

/// Writes one update and its event.
async fn write(ctx: &Context, update: StatusUpdate) -> Result<WriteOutcome, Error> {
    let written = update.write(ctx).await?;

    let mut notify = None;
    if written == Written::Yes
        && let Some(HoldEvent { note, repository }) = update.hold_event
    {
        let published = ctx
            .events
            .publish(
                &update.member,
                EventType::Warning,
                HELD_REASON,
                &note,
                HELD_ACTION,
            )
            .await;
        if published == Published::NamespaceTerminating {
            notify = repository;
        }
    }

    Ok(WriteOutcome { written, notify })
}

fn should_report(wait: Wait, view: &SnapshotView, short_waits: ShortWaits) -> bool {
    if !is_short(wait) {
        return true;
    }

    let already_reported = if QUEUED.contains(&wait) {
        QUEUED.into_iter().any(|queued| shows(view, queued))
    } else {
        shows(view, wait)
    };
    !already_reported && (short_waits == ShortWaits::Report || wait == Wait::JobLimitReached)
}

/// Whether the Snapshot's `DeletionBlocked` condition reports this wait.
fn shows(view: &SnapshotView, wait: Wait) -> bool {
    view.status
        .as_ref()
        .and_then(|status| conditions::get(&status.conditions, DELETION_BLOCKED))
        .is_some_and(|condition| condition.status == "True" && condition.reason == wait.reason())
}

fn is_short(wait: Wait) -> bool {
    QUEUED.contains(&wait)
        || matches!(
            wait,
            Wait::CacheNotSynced | Wait::QuietWindow(_) | Wait::JobNotStarted | Wait::JobCancelling
        )
}
