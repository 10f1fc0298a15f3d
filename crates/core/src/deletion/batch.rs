//! Selects the pending snapshot deletions that go into the next delete Job, called a batch
//! (`docs/design/deletion.md#batches`).
//!
//! Only deletions known to be eligible are included, oldest first with ties broken by UID; callers pass
//! candidates in that order, without duplicates. New, unacknowledged deletions first wait for a short quiet
//! window. External deletions (those not requested by retention) have their own window, so a cascade that
//! starts just before a prune is submitted is still counted in full. Setting the operator's clock back only
//! lengthens the window.

use super::facts::{MemberFacts, NamespaceState, Owner, RepositoryFacts, RepositoryKey};
use super::guard;
use super::names::job_name;
use super::plan::{Batch, Plan};
use super::settings::Settings;
use super::verdict::{DeleteReason, Wait};
use crate::backoff::{self, Backoff};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// Returns the missing fact, if any, that keeps a Snapshot with a Delete verdict out of a batch.
#[must_use]
pub fn uncertainty(member: &MemberFacts) -> Option<Wait> {
    let namespace = match member.namespace_state {
        // A terminating namespace under `onNamespaceDelete: Orphan` never yields a Delete verdict.
        NamespaceState::Live | NamespaceState::Terminating => None,
        NamespaceState::Unreadable => Some(Wait::NamespaceUnreadable),
    };
    let owner = match member.owner {
        Owner::None | Owner::Alive | Owner::Gone | Owner::Replaced | Owner::Terminating => None,
        Owner::Unknown => Some(Wait::OwnerUnknown),
    };
    let source = match &member.snapshot {
        Some(snapshot) if snapshot.source.is_some() => None,
        Some(_) | None => Some(Wait::SourceNotRecorded),
    };
    namespace
        .or(owner)
        .or_else(|| guard::own_mover(member))
        .or(source)
}

/// Returns the reason, if any, that stops all deletions of the queue or of the repository object `own`.
#[must_use]
pub fn stopped(queue: &[&RepositoryFacts], own: &RepositoryFacts, settings: &Settings) -> Option<Wait> {
    if queue.iter().any(|repository| !repository.connected) {
        Some(Wait::RepositoryNotConnected)
    } else if queue.iter().any(|repository| repository.suspend) || own.suspend {
        Some(Wait::RepositorySuspended)
    } else if own.read_only {
        Some(Wait::RepositoryReadOnly)
    } else if settings.paused {
        Some(Wait::DeletionsPaused)
    } else {
        None
    }
}

/// Returns the backoff or size limit, if any, that delays this deletion.
#[must_use]
pub fn backing_off(
    member: &MemberFacts,
    own: &RepositoryFacts,
    settings: &Settings,
    now: Timestamp,
) -> Option<Wait> {
    let until = |backoff: Backoff, time: Option<Timestamp>| time.filter(|t| backoff.waits(*t, now));
    if let Some(until) = until(backoff::REPOSITORY, own.backoff_until) {
        Some(Wait::RepositoryBackingOff(until))
    } else if let Some(until) = until(backoff::MEMBER, member.next_attempt_at) {
        Some(Wait::BackingOff(until))
    } else if member.document_bytes > settings.max_bytes {
        Some(Wait::MetadataTooLarge)
    } else {
        None
    }
}

/// A deletion that is eligible, subject to the quiet window and the batch size.
#[derive(Debug, Clone, Copy)]
pub struct Candidate<'a> {
    /// The terminating Snapshot.
    pub member: &'a MemberFacts,
    /// The Snapshot's repository object.
    pub repository: &'a RepositoryKey,
    /// Why the deletion is allowed.
    pub reason: DeleteReason,
}

impl Candidate<'_> {
    /// Acknowledged and retried deletions skip the quiet window.
    fn waits(&self) -> bool {
        self.member.attempts == 0 && self.reason != DeleteReason::Acknowledged
    }

    fn is_external(&self) -> bool {
        match self.reason {
            DeleteReason::OperatorPrune => false,
            DeleteReason::BelowThreshold | DeleteReason::BreakerDisabled | DeleteReason::Acknowledged => true,
        }
    }

    /// A Snapshot gets its own Job if it has no recorded repository or keeps crashing the mover.
    fn isolated(&self) -> bool {
        self.member.pin.is_none() || self.member.isolated
    }
}

/// Returns the end of each candidate's quiet window, or `None` if the candidate is ready.
#[must_use]
pub fn quiet_window(
    candidates: &[Candidate<'_>],
    settings: &Settings,
    now: Timestamp,
) -> Vec<Option<Timestamp>> {
    // Earliest `first_seen` per repository object, for external deletions and for all. Isolated deletions
    // have their own window.
    let mut oldest: BTreeMap<(&RepositoryKey, bool), Timestamp> = BTreeMap::new();
    for candidate in candidates
        .iter()
        .filter(|candidate| candidate.waits() && !candidate.isolated())
    {
        let classes: &[bool] = if candidate.is_external() {
            &[true, false]
        } else {
            &[false]
        };
        for class in classes {
            let seen = oldest
                .entry((candidate.repository, *class))
                .or_insert(candidate.member.first_seen);
            *seen = candidate.member.first_seen.min(*seen);
        }
    }
    candidates
        .iter()
        .map(|candidate| {
            if !candidate.waits() {
                return None;
            }
            let since = if candidate.isolated() {
                candidate.member.first_seen
            } else {
                *oldest
                    .get(&(candidate.repository, candidate.is_external()))
                    .unwrap_or(&candidate.member.first_seen)
            };
            let until = after(since, settings.quiet_window);
            (until > now).then_some(until)
        })
        .collect()
}

/// Builds the next batch from the oldest ready candidate and those that can share its Job, at most `limit`.
#[must_use]
pub fn cut(ready: &[Candidate<'_>], settings: &Settings, limit: Option<usize>) -> Option<Batch> {
    let limit = limit.unwrap_or(usize::MAX).min(settings.max_members).max(1);
    let first = ready.first()?;
    let mut members = Vec::new();
    let mut bytes = 0_usize;
    for candidate in ready {
        let together = !candidate.isolated() && candidate.repository == first.repository;
        if first.isolated() && members.len() == 1 {
            break;
        }
        if !first.isolated() && !together {
            continue;
        }
        bytes = bytes.saturating_add(candidate.member.document_bytes);
        if members.len() >= limit || bytes > settings.max_bytes {
            break;
        }
        members.push(candidate.member.uid.clone());
    }
    let job_name = job_name(first.repository, &members).ok()?;
    Some(Batch {
        repository: first.repository.clone(),
        members,
        job_name,
    })
}

/// Why a ready candidate is not in the submitted batch.
#[must_use]
pub(crate) fn left_behind(candidate: &Candidate<'_>) -> Wait {
    if candidate.isolated() {
        Wait::BatchIsolated
    } else {
        Wait::NextBatch
    }
}

/// Saturating timestamp addition.
pub(crate) fn after(time: Timestamp, duration: SignedDuration) -> Timestamp {
    time.checked_add(duration).unwrap_or(Timestamp::MAX)
}

impl Plan {
    /// Restricts an earlier plan's `batch` to the Snapshots that this plan would also delete from the same
    /// repository object, and renames the Job accordingly. Returns `None` if none remain.
    ///
    /// `self` must be planned from uncached reads of the batch's repository, owners, namespaces and
    /// Snapshots.
    #[must_use]
    pub fn confirm(&self, batch: &Batch) -> Option<Batch> {
        let decisions: BTreeMap<&str, _> = self.decisions.iter().map(|d| (d.uid.as_str(), d)).collect();
        let alone = batch.members.len() == 1;
        let members: Vec<String> = batch
            .members
            .iter()
            .filter(|uid| {
                decisions.get(uid.as_str()).is_some_and(|decision| {
                    // Deferral does not make a deletion unsafe: the second plan may split batches
                    // differently.
                    let eligible = match decision.deferred_by {
                        None => alone || decision.pinned,
                        Some(Wait::NextBatch) => true,
                        Some(Wait::BatchIsolated) => alone,
                        Some(_) => false,
                    };
                    decision.verdict.deletes()
                        && eligible
                        && decision.repository.as_ref() == Some(&batch.repository)
                })
            })
            .cloned()
            .collect();
        let job_name = job_name(&batch.repository, &members).ok()?;
        Some(Batch {
            repository: batch.repository.clone(),
            members,
            job_name,
        })
    }
}
