//! Per-Snapshot rules that decide whether deleting a Snapshot object keeps or deletes its backup data
//! (`docs/design/deletion.md#deletion-rules`, rules 1 to 8).
//!
//! The rules run in order, before the mass-deletion threshold is checked, and the first match wins. An
//! unknown input leads to waiting or keeping the data. Snapshots in a delete Job that may have started bypass
//! these rules.

use super::facts::{
    Cascade, JobNamespace, NamespaceState, OnNamespaceDelete, OwnMover, Owner, Policy, PrunedBy, Resolution,
    Sharing, SnapshotFacts,
};
use super::verdict::{DeletionVerdict, NoDataReason, OrphanReason, RetainReason, Rule, Wait};
use jiff::SignedDuration;

/// Maximum difference between `pruned-at` and `deletionTimestamp`, in either direction
/// (`docs/design/retention.md#prune-annotations`).
pub const PRUNE_ANNOTATION_TTL: SignedDuration = SignedDuration::from_secs(60);

/// Rule inputs that do not come from the Snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Context {
    /// The Snapshot CRD is being deleted.
    pub crd_terminating: bool,
    /// The setting of the Snapshot's repository object; Unknown if that object is not in the queue.
    pub on_namespace_delete: OnNamespaceDelete,
    /// The Snapshot's repository object belongs to this queue.
    pub in_queue: bool,
    /// The deletion was part of a hold ([`super::breaker::is_latched`]).
    pub latched: bool,
}

/// Result of rules 1 to 8.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guarded {
    /// A rule decided.
    Decided(DeletionVerdict, Rule),
    /// Pruned by the operator; bypasses the breaker.
    Prune,
    /// External and destructive: rule 9 decides.
    External,
}

/// Applies rules 1 to 8 in order.
#[must_use]
pub fn evaluate(member: &SnapshotFacts, context: &Context) -> Guarded {
    skip(member)
        .or_else(|| crd_terminating(context))
        .or_else(|| nothing_recorded(member))
        .or_else(|| namespace(member, context))
        .or_else(|| operator_requested(member, context))
        .or_else(|| schedule_guard(member, context))
        .or_else(|| policy(member))
        .or_else(|| shared_or_unknown(member, context))
        .unwrap_or(Guarded::External)
}

/// Rule 1: the skip annotation overrides everything else.
fn skip(member: &SnapshotFacts) -> Option<Guarded> {
    let verdict = DeletionVerdict::Orphan(OrphanReason::Skip);
    member.skip.then_some(Guarded::Decided(verdict, Rule::Skip))
}

/// Rule 2: uninstalling Holdfast must not delete backups.
fn crd_terminating(context: &Context) -> Option<Guarded> {
    let verdict = DeletionVerdict::Orphan(OrphanReason::ApiGoingAway);
    context
        .crd_terminating
        .then_some(Guarded::Decided(verdict, Rule::ApiGoingAway))
}

/// Rule 3: without a recorded id there is nothing to delete, unless a mover could still record one.
fn nothing_recorded(member: &SnapshotFacts) -> Option<Guarded> {
    if member.snapshot.is_some() {
        return None;
    }

    let verdict = match own_mover(member) {
        None => DeletionVerdict::NoData(NoDataReason::NothingRecorded),
        Some(wait) => DeletionVerdict::Wait(wait),
    };
    Some(Guarded::Decided(verdict, Rule::NothingRecorded))
}

/// Returns the reason, if any, to wait for the Snapshot's backup Job.
pub(crate) fn own_mover(member: &SnapshotFacts) -> Option<Wait> {
    match member.mover {
        OwnMover::None => None,
        OwnMover::Running => Some(Wait::BackupJobRunning),
        OwnMover::Unread => Some(Wait::BackupResultPending),
        OwnMover::Unknown => Some(Wait::BackupJobUnknown),
    }
}

/// Rule 4: the Snapshot's namespace or the delete Job's namespace is terminating.
fn namespace(member: &SnapshotFacts, context: &Context) -> Option<Guarded> {
    match (member.namespace_state, context.on_namespace_delete) {
        (NamespaceState::Terminating, OnNamespaceDelete::Orphan | OnNamespaceDelete::Unknown) => {
            let verdict = DeletionVerdict::Orphan(OrphanReason::NamespaceTerminating);
            return Some(Guarded::Decided(verdict, Rule::Namespace));
        }
        (NamespaceState::Terminating, OnNamespaceDelete::Delete)
        | (NamespaceState::Live | NamespaceState::Unreadable, _) => {}
    }

    let verdict = match &member.repository {
        // Without a repository there is no Job namespace; rule 8 handles this.
        Resolution::Gone | Resolution::Unreadable => return None,
        Resolution::Resolved(_) => match member.job_namespace {
            JobNamespace::Active => return None,
            JobNamespace::Terminating | JobNamespace::NotSet => {
                DeletionVerdict::Orphan(OrphanReason::JobNamespaceUnavailable)
            }
            JobNamespace::Unknown => DeletionVerdict::Wait(Wait::JobNamespaceUnknown),
        },
    };
    Some(Guarded::Decided(verdict, Rule::Namespace))
}

/// The Snapshot's namespace is terminating and the repository sets `onNamespaceDelete: Delete`.
fn opted_in_teardown(member: &SnapshotFacts, context: &Context) -> bool {
    member.namespace_state == NamespaceState::Terminating
        && context.on_namespace_delete == OnNamespaceDelete::Delete
}

/// Rule 5: deletions requested by the operator. A latched deletion stays external even if it is annotated.
fn operator_requested(member: &SnapshotFacts, context: &Context) -> Option<Guarded> {
    if !prune_annotation_is_fresh(member) {
        return None;
    }

    let by_policy = policy_verdict(member.policy);
    let verdict = match member.pruned_by {
        PrunedBy::None | PrunedBy::Unknown => return None,
        PrunedBy::Retention | PrunedBy::FailedHistory => match by_policy {
            Some(verdict) => verdict,
            None if context.latched => return None,
            // Of the later rules, only rule 8 applies to a prune.
            None => return Some(shared_or_unknown(member, context).unwrap_or(Guarded::Prune)),
        },
        // A cancelled prune keeps the data, whether or not it was held.
        PrunedBy::Unjustified => by_policy.unwrap_or(DeletionVerdict::Retain(RetainReason::PruneCancelled)),
        PrunedBy::PolicyCascade if opted_in_teardown(member, context) => return None,
        PrunedBy::PolicyCascade => by_policy.unwrap_or(DeletionVerdict::Retain(RetainReason::PolicyDelete)),
        PrunedBy::ReplacedRun => by_policy.unwrap_or(DeletionVerdict::Retain(RetainReason::ReplacedRun)),
    };

    Some(Guarded::Decided(verdict, Rule::PruneAnnotation))
}

/// Rule 6: deleting a schedule keeps the data unless `onScheduleDelete` is Delete.
fn schedule_guard(member: &SnapshotFacts, context: &Context) -> Option<Guarded> {
    if member.policy != Policy::Delete || opted_in_teardown(member, context) {
        return None;
    }

    let verdict = match (member.owner, member.cascade) {
        (Owner::None | Owner::Alive, Cascade::Retain | Cascade::Delete | Cascade::Unknown)
        | (Owner::Gone | Owner::Replaced | Owner::Terminating | Owner::Unknown, Cascade::Delete) => {
            return None;
        }
        (Owner::Gone | Owner::Replaced | Owner::Terminating, Cascade::Retain) => {
            DeletionVerdict::Retain(RetainReason::ScheduleDelete)
        }
        (Owner::Gone | Owner::Replaced | Owner::Terminating, Cascade::Unknown) => {
            DeletionVerdict::Wait(Wait::UnknownOnScheduleDelete)
        }
        (Owner::Unknown, Cascade::Retain | Cascade::Unknown) => DeletionVerdict::Wait(Wait::OwnerUnknown),
    };

    Some(Guarded::Decided(verdict, Rule::ScheduleGuard))
}

/// Rule 7: the policy keeps the data.
fn policy(member: &SnapshotFacts) -> Option<Guarded> {
    policy_verdict(member.policy).map(|verdict| Guarded::Decided(verdict, Rule::Policy))
}

/// The verdict of a deletion policy, unless the policy allows deleting the data.
fn policy_verdict(policy: Policy) -> Option<DeletionVerdict> {
    match policy {
        Policy::Delete => None,
        Policy::Retain => Some(DeletionVerdict::Retain(RetainReason::Policy)),
        Policy::Orphan => Some(DeletionVerdict::Orphan(OrphanReason::Policy)),
        Policy::Unknown => Some(DeletionVerdict::Wait(Wait::UnknownDeletionPolicy)),
    }
}

/// Rule 8: another Snapshot still refers to the data, or the repository is unknown.
fn shared_or_unknown(member: &SnapshotFacts, context: &Context) -> Option<Guarded> {
    let verdict = match &member.sharing {
        Sharing::WithLive(_) => DeletionVerdict::Retain(RetainReason::SharedSnapshot),
        Sharing::Unknown => DeletionVerdict::Wait(Wait::SharingUnknown),
        Sharing::Alone => match &member.repository {
            Resolution::Gone => DeletionVerdict::Orphan(OrphanReason::RepositoryUnknown),
            Resolution::Unreadable => DeletionVerdict::Wait(Wait::RepositoryUnreadable),
            Resolution::Resolved(_) if context.in_queue && member.matches_recorded_repository() => {
                return None;
            }
            Resolution::Resolved(_) => DeletionVerdict::Wait(Wait::RepositoryMismatch),
        },
    };

    Some(Guarded::Decided(verdict, Rule::SharedOrUnknown))
}

/// Whether the deletion is external and destructive for some value of its unknown inputs, and therefore
/// counts toward the threshold (`docs/design/deletion.md#count`).
#[must_use]
pub fn could_be_destructive(member: &SnapshotFacts, context: &Context) -> bool {
    if always_keeps_data(member, context) {
        return false;
    }

    // Whether the data would be deleted if the namespace is terminating, and if it is live. Both answers count while
    // the namespace cannot be read.
    let if_terminating = context.on_namespace_delete == OnNamespaceDelete::Delete
        && !exempt_by_annotation(member, context, NamespaceState::Terminating);
    let kept_by_schedule = matches!(member.owner, Owner::Gone | Owner::Replaced | Owner::Terminating)
        && member.cascade == Cascade::Retain;
    let if_live = !kept_by_schedule && !exempt_by_annotation(member, context, NamespaceState::Live);

    match member.namespace_state {
        NamespaceState::Live => if_live,
        NamespaceState::Terminating => if_terminating,
        NamespaceState::Unreadable => if_live || if_terminating,
    }
}

/// Whether the data stays, whatever the unknown inputs turn out to be.
fn always_keeps_data(member: &SnapshotFacts, context: &Context) -> bool {
    let has_no_data = member.snapshot.is_none() && member.mover == OwnMover::None;
    let no_job_can_run = match member.repository {
        Resolution::Gone => true,
        Resolution::Resolved(_) => matches!(
            member.job_namespace,
            JobNamespace::Terminating | JobNamespace::NotSet
        ),
        Resolution::Unreadable => false,
    };

    member.skip
        || context.crd_terminating
        || has_no_data
        || no_job_can_run
        || matches!(member.policy, Policy::Retain | Policy::Orphan)
        || matches!(member.sharing, Sharing::WithLive(_))
}

/// Whether the prune annotation exempts the deletion from the breaker, if its namespace is in the `assumed` state.
fn exempt_by_annotation(member: &SnapshotFacts, context: &Context, assumed: NamespaceState) -> bool {
    prune_annotation_is_fresh(member)
        && match member.pruned_by {
            PrunedBy::None | PrunedBy::Unknown => false,
            PrunedBy::Retention | PrunedBy::FailedHistory => !context.latched,
            PrunedBy::PolicyCascade => assumed == NamespaceState::Live,
            PrunedBy::Unjustified | PrunedBy::ReplacedRun => true,
        }
}

/// Whether retention or the history limit just requested this deletion.
#[must_use]
pub fn is_own_prune(member: &SnapshotFacts) -> bool {
    prune_annotation_is_fresh(member)
        && matches!(member.pruned_by, PrunedBy::Retention | PrunedBy::FailedHistory)
}

/// Whether the prune annotation was written close to the deletion
/// (`docs/design/retention.md#prune-annotations`). A stale annotation must not let a later deletion bypass
/// the breaker.
#[must_use]
pub fn prune_annotation_is_fresh(member: &SnapshotFacts) -> bool {
    let Some(pruned_at) = member.pruned_at else {
        return false;
    };

    match member.pruned_by {
        PrunedBy::None | PrunedBy::Unknown => false,
        PrunedBy::Retention
        | PrunedBy::Unjustified
        | PrunedBy::FailedHistory
        | PrunedBy::PolicyCascade
        | PrunedBy::ReplacedRun => {
            member.reannotated || member.deleted_at.duration_since(pruned_at).abs() <= PRUNE_ANNOTATION_TTL
        }
    }
}

/// Returns the stricter of the Snapshot's and the schedule's `onScheduleDelete`, so that an edit protects
/// data before it has propagated (`docs/design/deletion.md#deletion-rules`). `snapshot` defaults to
/// Retain. `schedule` is `None` if no schedule has the recorded UID.
#[must_use]
pub fn effective_cascade(snapshot: Option<Cascade>, schedule: Option<Cascade>) -> Cascade {
    match (snapshot.unwrap_or(Cascade::Retain), schedule) {
        (Cascade::Retain, _) | (_, Some(Cascade::Retain)) => Cascade::Retain,
        (Cascade::Unknown, _) | (_, Some(Cascade::Unknown)) => Cascade::Unknown,
        (Cascade::Delete, None | Some(Cascade::Delete)) => Cascade::Delete,
    }
}

/// Where a Snapshot came from: the label `…/origin` and `status.origin`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Origin {
    /// Created by a schedule.
    Scheduled,
    /// Created by a user.
    Manual,
    /// Found in the repository.
    Discovered,
    /// Found in the repository and adopted by a policy.
    Adopted,
    /// Copied from another repository.
    Replicated,
    /// A value this build does not know.
    Unreadable,
}

impl Origin {
    /// Parses the label or status value, if present.
    #[must_use]
    pub fn parse(value: Option<&str>) -> Option<Self> {
        value.map(|text| match text {
            "scheduled" => Self::Scheduled,
            "manual" => Self::Manual,
            "discovered" => Self::Discovered,
            "adopted" => Self::Adopted,
            "replicated" => Self::Replicated,
            _ => Self::Unreadable,
        })
    }

    fn forces_retain(self) -> bool {
        match self {
            Self::Discovered | Self::Unreadable => true,
            Self::Scheduled | Self::Manual | Self::Adopted | Self::Replicated => false,
        }
    }
}

/// Returns the effective deletion policy (`docs/design/deletion.md#deletion-rules`). A discovered,
/// conflicting or unrecognized origin forces Retain; otherwise `spec` applies and defaults to Delete.
#[must_use]
pub fn effective_policy(spec: Option<Policy>, label: Option<Origin>, status: Option<Origin>) -> Policy {
    let forced = label.is_some_and(Origin::forces_retain) || status.is_some_and(Origin::forces_retain);
    let conflicting = label.zip(status).is_some_and(|(label, status)| label != status);

    if forced || conflicting {
        Policy::Retain
    } else {
        spec.unwrap_or(Policy::Delete)
    }
}

/// Returns the missing fact, if any, that keeps a Snapshot with a Delete verdict out of a batch.
#[must_use]
pub fn uncertainty(member: &SnapshotFacts) -> Option<Wait> {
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

    namespace.or(owner).or_else(|| own_mover(member)).or(source)
}
