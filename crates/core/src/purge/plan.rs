//! Decides whether to submit or cancel a repository's delete Job.

use super::batch::{self, Candidate, after};
use super::exclusive::{self, Turn};
use crate::deletion::{Batch, DeletionQueue, LiveBatch, Settings, Wait, Withdraw};
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// The part of a deletion plan that concerns delete Jobs.
#[derive(Default)]
pub(crate) struct PurgePlan<'a> {
    pub submit: Option<Batch>,
    pub withdraw: Option<Withdraw>,
    /// When the active Job is cancelled unless it has started.
    pub start_by: Option<Timestamp>,
    /// The waits, by UID, of the candidates that are not submitted and of all members of a Job that has not started.
    pub waits: BTreeMap<&'a str, Wait>,
}

/// Selects the next batch from `candidates`, which may be in any order. Submits nothing while a Job is active.
pub(crate) fn plan<'a>(
    queue: &'a DeletionQueue,
    mut candidates: Vec<Candidate<'a>>,
    settings: &Settings,
    now: Timestamp,
) -> PurgePlan<'a> {
    let mut plan = PurgePlan::default();
    candidates.sort_by_key(|candidate| (candidate.deleted_at, candidate.uid));

    plan.defer(&mut candidates, |candidate| {
        batch::stopped(&queue.repositories, candidate.repository, settings)
    });
    if let Some(live) = queue.live.as_ref().filter(|live| !live.started) {
        plan.check_unstarted_job(live, &candidates, settings, now);
    }

    let running = queue.live.as_ref().map(|_| Wait::BatchRunning);
    plan.defer(&mut candidates, |candidate| {
        batch::backing_off(candidate, settings, now).or(running)
    });

    let mut windows = batch::quiet_window(&candidates, settings, now).into_iter();
    let busy = other_jobs(queue, settings, now);
    plan.defer(&mut candidates, |_| {
        windows.next().flatten().map(Wait::QuietWindow).or(busy)
    });

    plan.submit = batch::select(&candidates, settings, queue.max_batch_size);
    // Give every ready candidate a reason to wait, and then remove it from those in the batch.
    plan.defer(&mut candidates, |candidate| {
        Some(batch::reason_to_wait(candidate))
    });
    for uid in plan.submit.iter().flat_map(|batch| &batch.members) {
        plan.waits.remove(uid.as_str());
    }

    plan
}

impl<'a> PurgePlan<'a> {
    /// Visits the candidates in order and removes those that have to wait. An earlier wait takes precedence.
    fn defer(
        &mut self,
        candidates: &mut Vec<Candidate<'a>>,
        mut wait: impl FnMut(&Candidate<'a>) -> Option<Wait>,
    ) {
        candidates.retain(|candidate| {
            let Some(wait) = wait(candidate) else { return true };
            self.waits.entry(candidate.uid).or_insert(wait);
            false
        });
    }

    /// Cancels a Job that has not started in time, or that has a member which may no longer be deleted.
    fn check_unstarted_job(
        &mut self,
        live: &'a LiveBatch,
        candidates: &[Candidate<'_>],
        settings: &Settings,
        now: Timestamp,
    ) {
        let start_by = after(live.created_at, settings.start_within);
        let deletable: BTreeSet<&str> = candidates.iter().map(|candidate| candidate.uid).collect();

        // A missing Snapshot had its finalizer removed manually, possibly to keep the data.
        self.withdraw = if live.members.iter().all(|uid| deletable.contains(uid.as_str())) {
            (start_by <= now).then_some(Withdraw::NotStarted)
        } else {
            Some(Withdraw::MemberNotDeletable)
        };
        self.start_by = Some(start_by);

        let wait = match self.withdraw {
            Some(_) => Wait::JobCancelling,
            None => Wait::JobNotStarted,
        };
        self.waits
            .extend(live.members.iter().map(|uid| (uid.as_str(), wait)));
    }
}

/// Returns the reason, if any, to wait for other Jobs in the cluster or on the repository.
fn other_jobs(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> Option<Wait> {
    if settings.max_jobs != 0 && queue.live_jobs_in_cluster >= settings.max_jobs {
        return Some(Wait::JobLimitReached);
    }
    if queue.maintenance {
        return Some(Wait::MaintenanceRunning);
    }

    match exclusive::turn(queue.writers.as_ref()?, now) {
        Turn::Alone | Turn::ConcurrentWithWriters => None,
        Turn::AfterWriters(until) => Some(Wait::BackupsRunning(until)),
        Turn::BackupsHavePriority(until) => Some(Wait::BackupsHavePriority(until)),
    }
}
