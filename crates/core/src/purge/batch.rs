//! Selects the pending snapshot deletions that go into the next delete Job, called a batch
//! (`docs/design/deletion.md#batches`).
//!
//! Only deletions known to be eligible are included, oldest first with ties broken by UID; callers pass
//! candidates in that order, without duplicates. New, unacknowledged deletions first wait for a short quiet
//! window. External deletions (those not requested by retention) have their own window, so a cascade that
//! starts just before a prune is submitted is still counted in full. Setting the operator's clock back only
//! lengthens the window.

use super::names::job_name;
use crate::backoff;
use crate::deletion::{Batch, DeleteReason, RepositoryFacts, RepositoryKey, Settings, Wait};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// Returns the reason, if any, that stops all deletions of the queue or of the repository object `target`.
#[must_use]
pub fn stopped(queue: &[RepositoryFacts], target: &RepositoryFacts, settings: &Settings) -> Option<Wait> {
    if queue.iter().any(|repository| !repository.connected) {
        Some(Wait::RepositoryNotConnected)
    } else if queue.iter().any(|repository| repository.suspend) || target.suspend {
        Some(Wait::RepositorySuspended)
    } else if target.read_only {
        Some(Wait::RepositoryReadOnly)
    } else if settings.paused {
        Some(Wait::DeletionsPaused)
    } else {
        None
    }
}

/// Returns the backoff or size limit, if any, that delays this deletion.
#[must_use]
pub(crate) fn backing_off(candidate: &Candidate<'_>, settings: &Settings, now: Timestamp) -> Option<Wait> {
    if let Some(until) = candidate.repository.backoff_until
        && backoff::REPOSITORY.waits(until, now)
    {
        Some(Wait::RepositoryBackingOff(until))
    } else if let Some(until) = candidate.next_attempt_at
        && backoff::MEMBER.waits(until, now)
    {
        Some(Wait::BackingOff(until))
    } else if candidate.document_bytes > settings.max_bytes {
        Some(Wait::MetadataTooLarge)
    } else {
        None
    }
}

/// A Snapshot or an expired bin entry whose data may be deleted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub uid: &'a str,
    pub repository: &'a RepositoryFacts,
    pub reason: DeleteReason,
    /// Orders the candidates.
    pub deleted_at: Timestamp,
    /// Starts the quiet window.
    pub first_seen: Timestamp,
    /// The number of failed attempts.
    pub attempts: u32,
    pub next_attempt_at: Option<Timestamp>,
    /// The candidate gets its own Job, because it records no repository or keeps crashing the mover.
    pub isolated: bool,
    /// Bytes that the candidate adds to the job spec.
    pub document_bytes: usize,
}

impl Candidate<'_> {
    /// Acknowledged and retried deletions skip the quiet window.
    fn needs_quiet_window(&self) -> bool {
        self.attempts == 0 && self.reason != DeleteReason::Acknowledged
    }

    fn is_external(&self) -> bool {
        match self.reason {
            DeleteReason::OperatorPrune | DeleteReason::Expired => false,
            DeleteReason::BelowThreshold | DeleteReason::BreakerDisabled | DeleteReason::Acknowledged => true,
        }
    }
}

/// When the oldest waiting deletion of each repository object was first seen.
struct WindowStarts<'a>(BTreeMap<&'a RepositoryKey, Timestamp>);

impl<'a> WindowStarts<'a> {
    fn of(candidates: impl Iterator<Item = &'a Candidate<'a>>) -> Self {
        let mut starts = BTreeMap::new();
        for candidate in candidates.filter(|candidate| candidate.needs_quiet_window() && !candidate.isolated)
        {
            let start = starts
                .entry(&candidate.repository.key)
                .or_insert(candidate.first_seen);
            *start = candidate.first_seen.min(*start);
        }

        Self(starts)
    }

    /// The start of a candidate's window. An isolated deletion has its own.
    fn get(&self, candidate: &Candidate<'_>) -> Timestamp {
        match self.0.get(&candidate.repository.key) {
            Some(start) if !candidate.isolated => *start,
            Some(_) | None => candidate.first_seen,
        }
    }
}

/// Returns the end of each candidate's quiet window, or `None` if the candidate is ready.
#[must_use]
pub(crate) fn quiet_window(
    candidates: &[Candidate<'_>],
    settings: &Settings,
    now: Timestamp,
) -> Vec<Option<Timestamp>> {
    // A prune may join the window of any older deletion, but an external deletion only that of another external one,
    // so that a cascade has time to reach the threshold.
    let all = WindowStarts::of(candidates.iter());
    let external = WindowStarts::of(candidates.iter().filter(|candidate| candidate.is_external()));

    candidates
        .iter()
        .map(|candidate| {
            let starts = if candidate.is_external() { &external } else { &all };
            let until = after(starts.get(candidate), settings.quiet_window);
            (candidate.needs_quiet_window() && until > now).then_some(until)
        })
        .collect()
}

/// Builds the next batch from the oldest ready candidate and those that can share its Job, at most `limit`.
#[must_use]
pub(crate) fn select(ready: &[Candidate<'_>], settings: &Settings, limit: Option<usize>) -> Option<Batch> {
    let limit = limit.unwrap_or(usize::MAX).min(settings.max_members).max(1);
    let first = ready.first()?;

    let mut members = Vec::new();
    let mut bytes = 0_usize;
    for candidate in ready {
        let shares_job = !candidate.isolated && candidate.repository.key == first.repository.key;
        if first.isolated && members.len() == 1 {
            break;
        }
        if !first.isolated && !shares_job {
            continue;
        }

        bytes = bytes.saturating_add(candidate.document_bytes);
        if members.len() >= limit || bytes > settings.max_bytes {
            break;
        }
        members.push(candidate.uid.to_owned());
    }

    let job_name = job_name(&first.repository.key, &members).ok()?;
    Some(Batch {
        repository: first.repository.key.clone(),
        members,
        job_name,
    })
}

/// Why a ready candidate is not in the submitted batch.
#[must_use]
pub(crate) fn reason_to_wait(candidate: &Candidate<'_>) -> Wait {
    if candidate.isolated {
        Wait::BatchIsolated
    } else {
        Wait::NextBatch
    }
}

/// Saturating timestamp addition.
pub(crate) fn after(time: Timestamp, duration: SignedDuration) -> Timestamp {
    time.checked_add(duration).unwrap_or(Timestamp::MAX)
}
