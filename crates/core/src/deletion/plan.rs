//! The output of the deletion decision: status updates, finalizer removals and at most one new delete Job for
//! a repository.
//!
//! The caller applies a plan in this order and ends the reconcile at the first failure:
//! 1. Store the latch (the persistent record that deletions are held). For each repository object, update the
//!    recorded acknowledgement, then raise `latestHeldDeletionAt`.
//! 2. For each Snapshot, set `DeletionHeld` (one event per transition) or `DeletionBlocked`, or remove the
//!    finalizer.
//! 3. Cancel the active Job, or submit a new one: read uncached, plan again, [`DeletionPlan::confirm`], assign,
//!    create.
//! 4. Clear latches that are no longer needed and update the repositories' conditions.

use super::breaker::reaches_threshold;
use super::facts::{QueueLatch, RecordedAcknowledgement, RepositoryKey};
use super::verdict::{DeleteReason, DeletionVerdict, Rule, Wait, Withdraw};
use crate::purge::names::job_name;
use crate::reasons::Reason;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};

/// The actions for one deletion queue at one point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletionPlan {
    /// One decision per Snapshot, ordered by `deletionTimestamp`, then UID, followed by one per expired bin entry.
    pub decisions: Vec<Decision>,
    /// One plan per repository object, ordered by key.
    pub repositories: Vec<RepositoryPlan>,
    /// Update to the queue's stored latch.
    pub latch: QueueLatchChange,
    /// The batch to submit now. Always `None` while another batch is active.
    pub submit: Option<Batch>,
    /// If set, cancel the active Job with foreground deletion and wait until its pods are gone.
    pub withdraw: Option<Withdraw>,
    /// When to requeue, because a timer expires or a failed read should be retried. Always after `now`.
    pub wake_at: Option<Timestamp>,
}

impl DeletionPlan {
    /// Restricts an earlier plan's `batch` to the Snapshots that this plan would also delete from the same
    /// repository object, and renames the Job accordingly. Returns `None` if none remain.
    ///
    /// `self` must be planned from uncached reads of the batch's repository, owners, namespaces and
    /// Snapshots.
    #[must_use]
    pub fn confirm(&self, batch: &Batch) -> Option<Batch> {
        let confirmed: BTreeSet<&String> = self
            .decisions
            .iter()
            .filter(|decision| decision.may_join(batch))
            .map(|decision| &decision.uid)
            .collect();
        let mut members = batch.members.clone();
        members.retain(|uid| confirmed.contains(uid));

        let job_name = job_name(&batch.repository, &members).ok()?;
        Some(Batch {
            repository: batch.repository.clone(),
            members,
            job_name,
        })
    }

    /// The decision for the Snapshot with this UID.
    #[must_use]
    pub fn decision(&self, uid: &str) -> Option<&Decision> {
        self.decisions.iter().find(|decision| decision.uid == uid)
    }

    /// Whether a batch is blocked only by other Jobs on the repository. The caller records when the wait
    /// began.
    #[must_use]
    pub fn waits_for_writers(&self) -> bool {
        self.decisions.iter().any(|decision| {
            matches!(
                decision.deferred_by,
                Some(Wait::BackupsRunning(_) | Wait::BackupsHavePriority(_) | Wait::MaintenanceRunning)
            )
        })
    }

    /// Whether the plan requires no writes.
    #[must_use]
    pub fn is_noop(&self) -> bool {
        self.submit.is_none()
            && self.withdraw.is_none()
            && self.latch == QueueLatchChange::Keep
            && self.repositories.iter().all(RepositoryPlan::is_noop)
            && self
                .decisions
                .iter()
                .all(|decision| !decision.finalizes() && decision.held_change == HeldChange::Keep)
    }
}

/// The decision for one terminating Snapshot or expired bin entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub uid: String,
    /// The Snapshot's repository object, if it belongs to this queue.
    pub repository: Option<RepositoryKey>,
    /// `status.resolved.repository` is set. Otherwise the Snapshot never shares a batch.
    pub has_recorded_repository: bool,
    /// Whether the data is deleted, kept or held.
    pub verdict: DeletionVerdict,
    /// The rule of `docs/design/deletion.md#deletion-rules` that matched.
    pub rule: Rule,
    /// Why the verdict is deferred. `None` means act now; for Delete, the Snapshot is in the submitted batch.
    pub deferred_by: Option<Wait>,
    /// Update to the `DeletionHeld` condition.
    pub held_change: HeldChange,
}

impl Decision {
    /// Whether the data may be deleted as part of a batch that an earlier plan selected.
    fn may_join(&self, batch: &Batch) -> bool {
        let alone = batch.members.len() == 1;
        // Deferral does not make a deletion unsafe: the second plan may split batches differently.
        let eligible = match self.deferred_by {
            None => alone || self.has_recorded_repository,
            Some(Wait::NextBatch) => true,
            Some(Wait::BatchIsolated) => alone,
            Some(_) => false,
        };

        self.verdict.deletes() && eligible && self.repository.as_ref() == Some(&batch.repository)
    }

    /// Whether to remove the finalizer now without deleting data.
    #[must_use]
    pub fn finalizes(&self) -> bool {
        self.deferred_by.is_none() && self.verdict.finalizes_without_deleting()
    }

    /// The wait to report as `DeletionBlocked`. `None` if the deletion is finished, held or submitted.
    #[must_use]
    pub fn waits_for(&self) -> Option<Wait> {
        match self.verdict {
            DeletionVerdict::Wait(wait) => Some(wait),
            DeletionVerdict::Held(_) | DeletionVerdict::InFlight => None,
            DeletionVerdict::NoData(_)
            | DeletionVerdict::Orphan(_)
            | DeletionVerdict::Retain(_)
            | DeletionVerdict::Delete(_) => self.deferred_by,
        }
    }

    /// The reason for conditions, events and metrics: that of the wait, if any, or else of the verdict.
    #[must_use]
    pub fn reason(&self) -> Reason {
        self.waits_for()
            .map_or_else(|| self.verdict.reason(), Wait::reason)
    }
}

/// Update to a Snapshot's `DeletionHeld` condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum HeldChange {
    /// No change. The message is not refreshed, or each new deletion would rewrite every held Snapshot; the
    /// repository's condition has the current count.
    Keep,
    /// Set to True and emit `SnapshotDeletionHeld`, after the latch is stored.
    Set,
    /// Set to False with this reason, in the write that assigns the Snapshot to a batch. Skipped if
    /// [`DeletionPlan::confirm`] drops the Snapshot.
    Clear(DeleteReason),
}

/// Status updates for one repository object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepositoryPlan {
    pub key: RepositoryKey,
    /// Update to `status.deletionProtection.acknowledgement`.
    pub acknowledgement: AcknowledgementChange,
    /// An ignored annotation value: malformed or rejected. Reported once as
    /// `InvalidMassDeletionAck`.
    pub invalid_acknowledgement: Option<String>,
    /// Update to `status.deletionProtection.latestHeldDeletionAt`.
    pub latest_held_deletion_at: LatchChange,
    /// The queue's strictest threshold; 0 if the breaker is disabled. `None` while caches are unsynced or
    /// another operator is running, in which case no condition is written.
    pub threshold: Option<u32>,
    /// Number of pending deletions in the queue that count toward the threshold.
    pub count: usize,
    /// The deletions held on this object; `None` means `MassDeletionHeld` is False.
    pub hold: Option<Hold>,
}

impl RepositoryPlan {
    /// Whether neither acknowledgement nor latch has to be written.
    #[must_use]
    pub fn is_noop(&self) -> bool {
        self.acknowledgement == AcknowledgementChange::Keep
            && self.latest_held_deletion_at == LatchChange::Keep
    }

    /// Whether pending deletions alone reach the threshold.
    #[must_use]
    pub fn is_at_threshold(&self) -> bool {
        self.threshold
            .is_some_and(|threshold| reaches_threshold(self.count, threshold))
    }

    /// The `MassDeletionHeld` condition; `None` leaves it unchanged.
    #[must_use]
    pub fn condition(&self) -> Option<MassDeletionCondition> {
        let held = self.hold.is_some();
        let reason = if held {
            Reason::ThresholdExceeded
        } else {
            Reason::BelowThreshold
        };

        self.threshold
            .is_some()
            .then_some(MassDeletionCondition { held, reason })
    }
}

/// Status and reason of the `MassDeletionHeld` condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MassDeletionCondition {
    pub held: bool,
    pub reason: Reason,
}

/// Update to the recorded acknowledgement, which takes effect only once stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AcknowledgementChange {
    Keep,
    /// Store this acknowledgement before acting on it.
    Record(RecordedAcknowledgement),
    /// The annotation is gone or unreadable: remove the record.
    Forget,
}

/// Update to the queue's stored latch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueLatchChange {
    Keep,
    /// Store this latch before marking any Snapshot as held.
    Write(QueueLatch),
    /// No latched deletion remains: remove the latch as the last step.
    Forget,
}

/// Update to a repository object's `latestHeldDeletionAt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LatchChange {
    Keep,
    /// Store this time before marking any Snapshot as held.
    Raise(Timestamp),
    /// No latched deletion remains: remove the field as the last step.
    Clear,
}

/// Summary of a repository object's held deletions, for conditions and messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    /// Number of held Snapshots.
    pub held: usize,
    /// The newest deletion timestamp of the held Snapshots, which is the value to acknowledge.
    pub newest: Timestamp,
    /// Number of held Snapshots per namespace.
    pub namespaces: BTreeMap<String, usize>,
    /// When the hold began.
    pub since: Timestamp,
}

/// The deletions for one delete Job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The repository object of every Snapshot in the batch.
    pub repository: RepositoryKey,
    /// UIDs, oldest deletion first, ties by UID; never empty.
    pub members: Vec<String>,
    /// Name of the Job, at most 63 characters; the same set has the same name.
    pub job_name: String,
}
