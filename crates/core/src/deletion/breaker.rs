//! The mass-deletion circuit breaker: holds snapshot deletions for user approval when too many are pending
//! (`docs/design/deletion.md#breaker`).
//!
//! An unacknowledged deletion is held if the threshold is not 0 and the pending count reaches the threshold,
//! or the deletion is latched (was already part of a hold). A lower count, a
//! higher threshold or deleting a repository object never ends a hold.
//!
//! Only deletions that would destroy data and were not requested by retention reach this rule.

use super::facts::{HeldCondition, RepositoryFacts, SnapshotFacts};
use super::guard::is_own_prune;
use super::settings::Settings;
use super::verdict::{DeleteReason, DeletionVerdict, HeldReason};
use jiff::Timestamp;

/// Breaker state of one deletion queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Breaker {
    /// Strictest threshold among the queue's repository objects; 0 disables the breaker.
    pub threshold: u32,
    /// Number of unacknowledged deletions that count toward the threshold.
    pub count: usize,
    /// Threshold for latched deletions. Includes repository objects deleted during the hold; 0 disables the
    /// latch.
    pub latch_threshold: u32,
}

/// Returns the smallest non-zero threshold, 0 if all are 0, or the default if there are no repository
/// objects.
#[must_use]
pub fn strictest_threshold(repositories: &[RepositoryFacts], settings: &Settings) -> u32 {
    let thresholds = repositories.iter().map(|repository| repository.threshold);
    strictest(thresholds, settings.default_threshold)
}

/// Like [`strictest_threshold`] for raw spec values; `None` means `default`.
#[must_use]
pub fn strictest(thresholds: impl IntoIterator<Item = Option<u32>>, default: u32) -> u32 {
    let mut strictest = None;
    for threshold in thresholds {
        let threshold = threshold.unwrap_or(default);
        strictest = match strictest {
            None | Some(0) => Some(threshold),
            Some(least) if threshold != 0 => Some(threshold.min(least)),
            Some(least) => Some(least),
        };
    }

    strictest.unwrap_or(default)
}

/// What the breaker needs to know about one deletion.
#[derive(Debug, Clone, Copy)]
pub struct Deletion {
    /// An acknowledgement approves the deletion.
    pub acknowledged: bool,
    /// See [`is_latched`].
    pub latched: bool,
}

/// Decides whether an external, destructive deletion is held for approval (rule 9).
#[must_use]
pub fn evaluate(breaker: Breaker, deletion: Deletion) -> DeletionVerdict {
    if deletion.acknowledged {
        return DeletionVerdict::Delete(DeleteReason::Acknowledged);
    }
    if deletion.latched && breaker.latch_threshold != 0 {
        return DeletionVerdict::Held(HeldReason::MassDeletionBreaker);
    }

    if breaker.threshold == 0 {
        return DeletionVerdict::Delete(DeleteReason::BreakerDisabled);
    }
    if is_tripped(breaker) {
        return DeletionVerdict::Held(HeldReason::MassDeletionBreaker);
    }
    DeletionVerdict::Delete(DeleteReason::BelowThreshold)
}

/// Whether the pending count has reached the threshold.
#[must_use]
pub fn is_tripped(breaker: Breaker) -> bool {
    breaker.threshold != 0 && reaches_threshold(breaker.count, breaker.threshold)
}

/// A count that overflows `u32` reaches every threshold.
pub(super) fn reaches_threshold(count: usize, threshold: u32) -> bool {
    u32::try_from(count).map_or(true, |count| count >= threshold)
}

/// Whether a deletion was part of a hold: either its `DeletionHeld` condition says so, or its
/// `deletionTimestamp` is not after `latest_held_deletion_at`, the latest held deletion of the queue.
///
/// `latest_held_deletion_at` does not apply to prunes annotated before their deletion, so retention continues during a
/// hold.
#[must_use]
pub fn is_latched(member: &SnapshotFacts, latest_held_deletion_at: Option<Timestamp>) -> bool {
    let by_condition = match member.held {
        HeldCondition::NotHeld => false,
        HeldCondition::Held { .. } | HeldCondition::Unreadable => true,
    };

    let by_time = latest_held_deletion_at.is_some_and(|latest| member.deleted_at <= latest);
    by_condition || (by_time && !annotated_before_deletion(member))
}

/// `deletionTimestamp` has second precision. An annotation from the same second came first, because only
/// non-terminating objects are annotated (except during an upgrade).
fn annotated_before_deletion(member: &SnapshotFacts) -> bool {
    is_own_prune(member)
        && !member.reannotated
        && member
            .pruned_at
            .is_some_and(|pruned_at| pruned_at.as_second() <= member.deleted_at.as_second())
}
