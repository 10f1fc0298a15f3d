//! Creates the Job that deletes a batch of snapshots from a repository. This is the only place where the operator starts
//! deleting backup data (`docs/design/deletion.md#submitting-a-batch`).
//!
//! Under the repository lock, the decision is repeated on uncached reads. The intent is then written ahead, in this
//! order: the Lease names the Job, each Snapshot's status names the Job, a ConfigMap logs the batch, and the Job is
//! created. A crash in between leaves references to a Job that does not exist, which the next reconcile clears.
//!
//! The status writes also prove that the cache is current, so the final decision is made once the cache shows them.

use super::kopiur_jobs;
use super::prunes::{Admission, Justifications};
use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::deletion::member::Member;
use crate::deletion::member_status::{Assignment, StatusUpdate, Written};
use crate::deletion::queue::{ObservedQueue, Uncached, UnseenDeletion};
use crate::deletion::trail;
use crate::deletion::{BLOCKED_DELAY, CACHE_DELAY, POLL_DELAY, RETRY_DELAY, Reconciler, preflight};
use crate::jobs::{self, Mover, Owner, StartError};
use crate::repository_state::access::extra_connect_seconds;
use crate::repository_state::backups::Backups;
use crate::repository_state::batch_log::{self, LogEntry};
use crate::repository_state::lock::{self, Operation};
use holdfast_api::names;
use holdfast_core::deletion::{Batch, DeleteReason, DeletionPlan, DeletionVerdict, HeldCondition};
use holdfast_core::purge::names::repository_label;
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::work::{self, BatchMember};
use holdfast_runtime::tasks::{run_all, wait_until};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use std::sync::Arc;

/// How long an obstacle may last before it is reported on the repository.
const GRACE_PERIOD: SignedDuration = SignedDuration::from_mins(2);
/// The Job's deadline, to which one second per snapshot is added.
const BASE_DEADLINE_SECONDS: i64 = 600;
/// How long to wait for the cache to show a write.
const CACHE_WAIT_SECONDS: u32 = 2;
/// A plan names only repositories of the queue that it was made from.
const UNKNOWN_REPOSITORY: Error = Error::Internal("the repository of a batch is not in its queue");

/// A batch confirmed by uncached reads.
struct Submission {
    repository: Arc<RepositoryView>,
    /// Derived from the UIDs, so that a repeated create is harmless.
    job_name: String,
    items: Vec<Item>,
    /// Groups of IDs that retention kept and that the Job must find before it prunes.
    kept: Vec<Vec<String>>,
}

impl Submission {
    /// The UID of each member, and for a prune the kept IDs that justify it.
    fn justifications(&self) -> Vec<(&str, Option<&Vec<String>>)> {
        let mut all = Vec::new();
        for Item { spec, .. } in &self.items {
            let kept = spec.justified_by.and_then(|group| self.kept.get(group as usize));
            all.push((spec.uid.as_str(), kept));
        }
        all
    }
}

/// The result of filling a Job.
struct Selection {
    submission: Submission,
    /// The updates that cancel unjustified prunes.
    cancelled: Vec<StatusUpdate>,
}

/// One member of a [`Submission`].
struct Item {
    spec: BatchMember,
    log: LogEntry,
    /// Assigns the member to the Job.
    assignment: StatusUpdate,
}

impl Reconciler<'_> {
    /// Locks the repository, confirms the batch and creates its Job. Requeues if any step is blocked.
    pub(super) async fn submit_batch(&mut self, batch: &Batch) -> Result<(), Error> {
        let ctx = self.ctx;
        let Some(_guard) = self.lock_repository(&batch.repository).await? else {
            self.requeue_after(BLOCKED_DELAY);
            return Ok(());
        };

        let mut uncached = Uncached::default();
        let mut _limit_guard = None;
        if ctx.settings.max_concurrent_delete_jobs != 0 {
            _limit_guard = Some(ctx.locks.delete_job_limit.lock().await);
            let running = lock::unfinished_jobs(ctx, None, Operation::Delete).await?;
            uncached.jobs_in_cluster = Some(u32::try_from(running.len()).unwrap_or(u32::MAX));
        }

        if let Some(backups) = Backups::of(ctx, self.key)
            && let Some(lease) = &self.lease
        {
            uncached.writers = Some(backups.summarize(backups.list().await?, lease).await?);
        }
        preflight::read_repositories(ctx, &self.observed, &mut uncached).await?;

        let Some(submission) = self.confirm_pending(batch, &mut uncached).await? else {
            return Ok(());
        };
        if self.prepare(&submission.repository, &uncached).await? {
            Box::pin(self.create_job(submission, uncached)).await?;
        }
        Ok(())
    }

    /// Returns `None` while another Job or pod may be using the repository.
    async fn lock_repository(&mut self, key: &RepositoryKey) -> Result<Option<lock::Guard>, Error> {
        if self.lease.is_none() || self.has_leftover_pod().await? || self.has_kopiur_job().await? {
            return Ok(None);
        }

        let repository = self.repository(key).ok_or(UNKNOWN_REPOSITORY)?;
        let result = lock::acquire(self.ctx, &repository, Operation::Delete).await?;
        if let Err(blocker) = &result {
            tracing::info!(queue = %self.key, holder = blocker.holder, "waiting for the repository lock");
            self.start_waiting().await?;
        }
        Ok(result.ok())
    }

    /// Repeats the decision on uncached reads and keeps the members that may still be deleted.
    async fn confirm_pending(
        &mut self,
        batch: &Batch,
        uncached: &mut Uncached,
    ) -> Result<Option<Submission>, Error> {
        let (observed, plan) = self.replan(&batch.repository, &batch.members, uncached).await?;
        let Some(batch) = plan.confirm(batch) else {
            tracing::info!(queue = %self.key, "uncached reads did not confirm the planned deletions; requeueing");
            self.requeue_after(BLOCKED_DELAY);
            return Ok(None);
        };

        let Selection {
            submission,
            cancelled,
        } = self.select(&observed, &plan, batch)?;
        let any_cancelled = !cancelled.is_empty();
        let rejected = self.write_statuses(cancelled).await?;
        if !submission.items.is_empty() {
            return Ok(Some(submission));
        }

        // Pin Jobs yield to a waiting deletion, but the remaining prunes may be waiting for a pin Job.
        self.stop_waiting().await?;
        let progressed = any_cancelled && !rejected;
        self.requeue_after(if progressed { CACHE_DELAY } else { RETRY_DELAY });
        Ok(None)
    }

    /// Assigns the members to the Job and makes the final decision. Returns whether the Job may be created.
    async fn assign_and_confirm(
        &mut self,
        submission: &mut Submission,
        uncached: &mut Uncached,
    ) -> Result<bool, Error> {
        let ctx = self.ctx;
        let key = self.key;
        let first = submission
            .items
            .first()
            .ok_or(Error::Internal("a confirmed batch is empty"))?;
        let first = first.assignment.member.clone();

        let assigned = match assign(ctx, std::mem::take(&mut submission.items)).await {
            Err(Error::Conflict) => {
                self.diagnose_conflict(&first, uncached).await?;
                return Ok(false);
            }
            result => result?,
        };
        submission.items = assigned.items;
        if submission.items.is_empty() {
            self.requeue_after(RETRY_DELAY);
            return Ok(false);
        }

        preflight::synchronize_snapshots(ctx, key, &assigned.stored, &assigned.changed, uncached).await?;
        if let Some(deletion) = &uncached.unseen_deletion {
            self.report_stale_cache(deletion).await?;
        } else if preflight::synchronize_entries(ctx, &assigned.changed).await
            && self.is_still_deletable(submission, uncached).await?
        {
            return Ok(true);
        }

        tracing::info!(queue = %key, "the final check did not confirm the planned deletions; requeueing");
        let unassign = |member| StatusUpdate::new(member, self.now).unassigned();
        let updates = assigned.stored.iter().map(unassign).collect();
        self.write_statuses(updates).await?;
        self.requeue_after(BLOCKED_DELAY);
        Ok(false)
    }

    /// Whether a new decision gives the same members and justifications.
    async fn is_still_deletable(
        &self,
        submission: &Submission,
        uncached: &mut Uncached,
    ) -> Result<bool, Error> {
        let batch = Batch {
            repository: submission.repository.key.clone(),
            members: submission
                .items
                .iter()
                .map(|item| item.spec.uid.clone())
                .collect(),
            job_name: submission.job_name.clone(),
        };

        preflight::read_repositories(self.ctx, &self.observed, uncached).await?;
        let (observed, plan) = self.replan(&batch.repository, &batch.members, uncached).await?;
        let Some(confirmed) = plan.confirm(&batch) else {
            return Ok(false);
        };

        // Select again, because the events that the cache has just received may have removed a kept snapshot that
        // justifies a prune.
        let current = self.select(&observed, &plan, confirmed)?.submission;
        Ok(current.justifications() == submission.justifications())
    }

    /// A stalled watch makes every assignment conflict. Returns the conflict if the cache catches up. Otherwise
    /// reports the deletions that the watch hides, and requeues.
    async fn diagnose_conflict(&mut self, outdated: &Member, uncached: &mut Uncached) -> Result<(), Error> {
        let ctx = self.ctx;
        let version = || match outdated {
            Member::Entry { .. } => ctx.cache.bin_entry(&outdated.key())?.resource_version(),
            Member::Snapshot(_) => ctx.cache.snapshot(&outdated.key())?.resource_version(),
        };
        let caught_up = || version() != outdated.metadata().resource_version;
        if wait_until(CACHE_WAIT_SECONDS, caught_up).await {
            return Err(Error::Conflict);
        }

        preflight::read_snapshots(ctx, self.key, &[], uncached).await?;
        // A conflict is retried almost immediately, which would repeat the list of all Snapshots.
        self.requeue_after(BLOCKED_DELAY);
        match &uncached.unseen_deletion {
            Some(deletion) => self.report_stale_cache(deletion).await,
            None => Ok(()),
        }
    }

    /// Fills the Job up to its size limit.
    fn select(
        &self,
        observed: &ObservedQueue,
        plan: &DeletionPlan,
        batch: Batch,
    ) -> Result<Selection, Error> {
        let repository = observed.repositories.get(&batch.repository);
        let repository = repository.cloned().ok_or(UNKNOWN_REPOSITORY)?;
        let job_name = batch.job_name;

        let mut justifications = Justifications::default();
        let mut items = Vec::new();
        let mut cancelled = Vec::new();
        for uid in &batch.members {
            let verdict = plan.decision(uid).map(|decision| decision.verdict);
            let Some(DeletionVerdict::Delete(reason)) = verdict else {
                continue;
            };
            let Some(member) = observed.members.get(uid) else {
                continue;
            };
            let Some(mut spec) = member.job_spec() else {
                continue;
            };

            let mut update = trail::update(self.ctx, observed, member, self.now);
            match justifications.admit(self.ctx, self.key, member, reason) {
                Admission::Full => break,
                Admission::Postponed => {}
                Admission::Cancelled(message) => cancelled.push(update.prune_cancelled(&message)),
                Admission::Admitted(group) => {
                    spec.justified_by = group;
                    let log = log_entry(member, &spec);
                    let held = observed
                        .snapshot_facts(uid)
                        .map_or(HeldCondition::NotHeld, |facts| facts.held);
                    if reason == DeleteReason::Acknowledged {
                        update = update.approved_by(trail::approver(&repository).as_deref());
                    }
                    let assignment = update.assigned(&repository.key, &job_name, reason, held);
                    items.push(Item {
                        spec,
                        log,
                        assignment,
                    });
                }
            }
        }

        let submission = Submission {
            repository,
            job_name,
            items,
            kept: justifications.groups,
        };
        Ok(Selection {
            submission,
            cancelled,
        })
    }

    /// Checks the Job's Secrets and volumes and suspends backups. Returns whether the Job may be created.
    async fn prepare(&mut self, repository: &RepositoryView, uncached: &Uncached) -> Result<bool, Error> {
        let namespace = repository.job_namespace(&self.ctx.settings.namespace);
        match jobs::check_prerequisites(self.ctx, repository, namespace).await {
            Ok(_) => {}
            Err(StartError::Blocked(blocked)) => {
                self.report_blocked(repository, blocked.reason, &blocked.message)
                    .await?;
                return Ok(false);
            }
            Err(StartError::Failed(error)) => return Err(error),
        }

        if let Some(backups) = Backups::of(self.ctx, self.key)
            && let Some(writers) = &uncached.writers
            && !backups.suspend(writers, self.now).await?
        {
            self.start_waiting().await?;
            self.requeue_after(BLOCKED_DELAY);
            return Ok(false);
        }

        Ok(true)
    }

    /// Writes the intent ahead and creates the Job.
    async fn create_job(&mut self, mut submission: Submission, mut uncached: Uncached) -> Result<(), Error> {
        let ctx = self.ctx;
        let repository = Arc::clone(&submission.repository);
        let job = ObjectKey::new(
            repository.job_namespace(&ctx.settings.namespace),
            &submission.job_name,
        );

        let lease = self
            .lease
            .as_mut()
            .ok_or(Error::Internal("a batch was submitted without the Lease"))?;
        lease.set_job(ctx, &job).await?;
        if !Box::pin(self.assign_and_confirm(&mut submission, &mut uncached)).await? {
            return Ok(());
        }

        let entries: Vec<_> = submission.items.iter().map(|item| item.log.clone()).collect();
        match batch_log::append(ctx, &repository, &job, entries, self.now).await {
            Err(error) if error.is_permanent() => {
                let message = format!("Cannot write the ConfigMap that logs delete Job {job}: {error}");
                return self
                    .report_blocked(&repository, Reason::ApiRequestRejected, &message)
                    .await;
            }
            result => result?,
        }

        match jobs::start(ctx, mover(ctx, submission, uncached.others)).await {
            Ok(uid) => {
                wait_until(CACHE_WAIT_SECONDS, || {
                    ctx.cache.job(&job).is_some_and(|cached| cached.uid() == uid)
                })
                .await;
                self.requeue_after(POLL_DELAY);
            }
            // The next plan handles the terminating namespace.
            Err(StartError::Blocked(blocked)) if blocked.reason == Reason::JobNamespaceUnavailable => {
                self.requeue_after(BLOCKED_DELAY)
            }
            Err(StartError::Blocked(blocked)) => {
                self.report_blocked(&repository, blocked.reason, &blocked.message)
                    .await?
            }
            Err(StartError::Failed(error)) => return Err(error),
        }

        Ok(())
    }

    /// Whether a pod of a manually deleted Job may still be deleting.
    async fn has_leftover_pod(&mut self) -> Result<bool, Error> {
        for view in self.repositories() {
            let pod = lock::unfinished_pod(self.ctx, &view, Operation::Delete, names::DELETE_REPO_LABEL);
            let Some(pod) = pod.await? else { continue };

            let message = format!(
                "Cannot start a delete Job: pod {} of an earlier delete Job has not terminated. If its node is \
                 lost, force-delete the pod.",
                ObjectKey::new(view.job_namespace(&self.ctx.settings.namespace), pod.name_any())
            );

            let since = pod
                .metadata
                .deletion_timestamp
                .clone()
                .or(pod.creation_timestamp())
                .map(|time| time.0);
            self.report_obstacle(vec![view], since, Reason::RepositoryBusy, &message)
                .await?;
            return Ok(true);
        }
        Ok(false)
    }

    async fn has_kopiur_job(&mut self) -> Result<bool, Error> {
        let Some(running) = kopiur_jobs::running(self.ctx, self.key, &self.observed, self.now).await? else {
            return Ok(false);
        };

        let timeout = running
            .until
            .map(|at| format!(", or at {at}"))
            .unwrap_or_default();
        let message = format!(
            "Cannot start a delete Job: Job {} of the Kopiur operator may still be deleting from this \
             repository. Deletions resume when it finishes{timeout}. If it is stuck, delete it.",
            running.job.key()
        );

        let since = running.job.creation_timestamp().map(|time| time.0);
        self.report_obstacle(self.repositories(), since, Reason::RepositoryBusy, &message)
            .await?;
        Ok(true)
    }

    async fn report_stale_cache(&mut self, deletion: &UnseenDeletion) -> Result<(), Error> {
        let message = format!(
            "Cannot start a delete Job: Snapshot {} is terminating but the operator's cache does not show it, \
             so pending deletions cannot be counted. If this persists, search the operator's log for that \
             Snapshot and restart the operator.",
            deletion.snapshot
        );

        self.report_obstacle(
            self.repositories(),
            deletion.deleted_at,
            Reason::ClusterStateUnknown,
            &message,
        )
        .await
    }

    /// Logs an obstacle, and reports it on the repositories once it has outlasted the grace period.
    async fn report_obstacle(
        &mut self,
        repositories: Vec<Arc<RepositoryView>>,
        since: Option<Timestamp>,
        reason: Reason,
        message: &str,
    ) -> Result<(), Error> {
        tracing::info!(queue = %self.key, %reason, "{message}");
        self.requeue_after(BLOCKED_DELAY);

        if since.is_some_and(|at| self.now.duration_since(at) > GRACE_PERIOD) {
            for view in repositories {
                self.report_blocked(&view, reason, message).await?;
            }
        }
        Ok(())
    }
}

fn log_entry(member: &Member, spec: &BatchMember) -> LogEntry {
    LogEntry {
        uid: spec.uid.clone(),
        namespace: member.tenant().to_owned(),
        name: member.key().name,
        snapshot: spec.snapshot_id.clone(),
        source: spec.source.clone(),
        start_time: spec.start_time,
    }
}

/// The successful assignments of a batch.
#[derive(Default)]
struct Assigned {
    /// Sorted by UID, like the Job's results.
    items: Vec<Item>,
    /// The members as the API server returned them.
    stored: Vec<Member>,
    /// Those that got a new resourceVersion. Repeating an assignment changes nothing and causes no watch event.
    changed: Vec<Member>,
}

/// Assigns the members to the Job. Fails with a conflict if every Snapshot was modified since the decision.
async fn assign(ctx: &Context, items: Vec<Item>) -> Result<Assigned, Error> {
    let write = |item: Item| async move {
        let written = item.assignment.write_assignment(ctx).await;
        (item, written)
    };

    let mut assigned = Assigned::default();
    let mut rejected = false;
    for (item, result) in run_all(items.into_iter().map(write).collect()).await {
        let Assignment { written, stored } = result?;
        if let Some(stored) = stored {
            if stored.metadata().resource_version != item.assignment.member.metadata().resource_version {
                assigned.changed.push(stored.clone());
            }
            assigned.stored.push(stored);
        }

        match written {
            Written::Yes => assigned.items.push(item),
            Written::Conflict => {
                let snapshot = ObjectKey::new(item.log.namespace, item.log.name);
                tracing::info!(%snapshot, "Snapshot was modified; leaving it out of the delete Job");
            }
            Written::Rejected => rejected = true,
        }
    }

    if assigned.items.is_empty() && !rejected {
        return Err(Error::Conflict);
    }

    assigned.items.sort_by(|a, b| a.spec.uid.cmp(&b.spec.uid));
    Ok(assigned)
}

/// Describes the delete Job. `others` are similar snapshots that it must not delete.
fn mover(ctx: &Context, submission: Submission, others: Vec<SnapshotId>) -> Mover {
    let repository = &submission.repository;
    let items = submission.items;
    let kept = submission.kept;
    let members = items.iter().map(|item| item.spec.clone()).collect();
    let operation = work::Operation::DeleteBatch {
        members,
        kept,
        others,
    };

    let owner = Owner::repository(ctx, repository);
    let mut mover = Mover::new(ctx, repository, owner, submission.job_name, operation);
    mover.active_deadline_seconds =
        Some(extra_connect_seconds(repository).saturating_add(BASE_DEADLINE_SECONDS + items.len() as i64));

    let label = repository_label(&repository.key);
    mover.labels.insert(names::DELETE_REPO_LABEL.to_owned(), label);

    let uids: Vec<&str> = items.iter().map(|item| item.spec.uid.as_str()).collect();
    mover.annotate(names::DELETE_MEMBERS, uids.join(","));
    mover.annotate(
        names::DELETE_REPOSITORY_ID,
        repository.unique_id().unwrap_or_default(),
    );

    mover
}
