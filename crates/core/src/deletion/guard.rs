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
    if let Some((verdict, rule)) = skip(member)
        .or_else(|| crd_terminating(context))
        .or_else(|| nothing_recorded(member))
        .or_else(|| namespace(member, context))
    {
        return Guarded::Decided(verdict, rule);
    }
    match operator_requested(member, context) {
        AnnotationEffect::Decided(verdict, rule) => Guarded::Decided(verdict, rule),
        AnnotationEffect::Prune => match shared_or_unknown(member, context) {
            Some((verdict, rule)) => Guarded::Decided(verdict, rule),
            None => Guarded::Prune,
        },
        AnnotationEffect::External => {
            match schedule_guard(member, context)
                .or_else(|| policy(member))
                .or_else(|| shared_or_unknown(member, context))
            {
                Some((verdict, rule)) => Guarded::Decided(verdict, rule),
                None => Guarded::External,
            }
        }
    }
}

/// Rule 1: the skip annotation overrides everything else.
fn skip(member: &SnapshotFacts) -> Option<(DeletionVerdict, Rule)> {
    member
        .skip
        .then_some((DeletionVerdict::Orphan(OrphanReason::Skip), Rule::Skip))
}

/// Rule 2: uninstalling Holdfast must not delete backups.
fn crd_terminating(context: &Context) -> Option<(DeletionVerdict, Rule)> {
    context.crd_terminating.then_some((
        DeletionVerdict::Orphan(OrphanReason::ApiGoingAway),
        Rule::ApiGoingAway,
    ))
}

/// Rule 3: without a recorded id there is nothing to delete, unless a mover could still record one.
fn nothing_recorded(member: &SnapshotFacts) -> Option<(DeletionVerdict, Rule)> {
    if member.snapshot.is_some() {
        return None;
    }
    let verdict = match own_mover(member) {
        None => DeletionVerdict::NoData(NoDataReason::NothingRecorded),
        Some(wait) => DeletionVerdict::Wait(wait),
    };
    Some((verdict, Rule::NothingRecorded))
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
fn namespace(member: &SnapshotFacts, context: &Context) -> Option<(DeletionVerdict, Rule)> {
    match (member.namespace_state, context.on_namespace_delete) {
        (NamespaceState::Terminating, OnNamespaceDelete::Orphan | OnNamespaceDelete::Unknown) => {
            return Some((
                DeletionVerdict::Orphan(OrphanReason::NamespaceTerminating),
                Rule::Namespace,
            ));
        }
        (NamespaceState::Terminating, OnNamespaceDelete::Delete)
        | (NamespaceState::Live | NamespaceState::Unreadable, _) => {}
    }
    match &member.repository {
        // Without a repository there is no Job namespace; rule 8 handles this.
        Resolution::Gone | Resolution::Unreadable => None,
        Resolution::Resolved(_) => match member.job_namespace {
            JobNamespace::Active => None,
            JobNamespace::Terminating | JobNamespace::NotSet => Some((
                DeletionVerdict::Orphan(OrphanReason::JobNamespaceUnavailable),
                Rule::Namespace,
            )),
            JobNamespace::Unknown => {
                Some((DeletionVerdict::Wait(Wait::JobNamespaceUnknown), Rule::Namespace))
            }
        },
    }
}

/// The Snapshot's namespace is terminating and the repository sets `onNamespaceDelete: Delete`.
fn opted_in_teardown(member: &SnapshotFacts, context: &Context) -> bool {
    member.namespace_state == NamespaceState::Terminating
        && context.on_namespace_delete == OnNamespaceDelete::Delete
}

enum AnnotationEffect {
    Decided(DeletionVerdict, Rule),
    Prune,
    External,
}

/// Rule 5: deletions requested by the operator. A latched deletion stays external even if it is annotated.
fn operator_requested(member: &SnapshotFacts, context: &Context) -> AnnotationEffect {
    if !prune_annotation_is_fresh(member) {
        return AnnotationEffect::External;
    }
    let by_policy = match member.policy {
        Policy::Delete => None,
        Policy::Retain => Some(DeletionVerdict::Retain(RetainReason::Policy)),
        Policy::Orphan => Some(DeletionVerdict::Orphan(OrphanReason::Policy)),
        Policy::Unknown => Some(DeletionVerdict::Wait(Wait::UnknownDeletionPolicy)),
    };
    match member.pruned_by {
        PrunedBy::None | PrunedBy::Unknown => AnnotationEffect::External,
        PrunedBy::Retention | PrunedBy::FailedHistory => match by_policy {
            Some(verdict) => AnnotationEffect::Decided(verdict, Rule::PruneAnnotation),
            None if context.latched => AnnotationEffect::External,
            None => AnnotationEffect::Prune,
        },
        // A cancelled prune keeps the data, whether or not it was held.
        PrunedBy::Unjustified => AnnotationEffect::Decided(
            by_policy.unwrap_or(DeletionVerdict::Retain(RetainReason::PruneCancelled)),
            Rule::PruneAnnotation,
        ),
        PrunedBy::PolicyCascade if opted_in_teardown(member, context) => AnnotationEffect::External,
        PrunedBy::PolicyCascade => AnnotationEffect::Decided(
            by_policy.unwrap_or(DeletionVerdict::Retain(RetainReason::PolicyDelete)),
            Rule::PruneAnnotation,
        ),
        PrunedBy::ReplacedRun => AnnotationEffect::Decided(
            by_policy.unwrap_or(DeletionVerdict::Retain(RetainReason::ReplacedRun)),
            Rule::PruneAnnotation,
        ),
    }
}

/// Rule 6: deleting a schedule keeps the data unless `onScheduleDelete` is Delete.
fn schedule_guard(member: &SnapshotFacts, context: &Context) -> Option<(DeletionVerdict, Rule)> {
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
    Some((verdict, Rule::ScheduleGuard))
}

/// Rule 7: the policy keeps the data.
fn policy(member: &SnapshotFacts) -> Option<(DeletionVerdict, Rule)> {
    let verdict = match member.policy {
        Policy::Delete => return None,
        Policy::Retain => DeletionVerdict::Retain(RetainReason::Policy),
        Policy::Orphan => DeletionVerdict::Orphan(OrphanReason::Policy),
        Policy::Unknown => DeletionVerdict::Wait(Wait::UnknownDeletionPolicy),
    };
    Some((verdict, Rule::Policy))
}

/// Rule 8: another Snapshot still refers to the data, or the repository is unknown.
fn shared_or_unknown(member: &SnapshotFacts, context: &Context) -> Option<(DeletionVerdict, Rule)> {
    let verdict = match &member.sharing {
        Sharing::WithLive(_) => DeletionVerdict::Retain(RetainReason::SharedSnapshot),
        Sharing::Unknown => DeletionVerdict::Wait(Wait::SharingUnknown),
        Sharing::Alone => match &member.repository {
            Resolution::Gone => DeletionVerdict::Orphan(OrphanReason::RepositoryUnknown),
            Resolution::Unreadable => DeletionVerdict::Wait(Wait::RepositoryUnreadable),
            Resolution::Resolved(key)
                if !context.in_queue
                    || member
                        .recorded_repository
                        .as_ref()
                        .is_some_and(|recorded| recorded != key) =>
            {
                DeletionVerdict::Wait(Wait::RepositoryMismatch)
            }
            Resolution::Resolved(_) => return None,
        },
    };
    Some((verdict, Rule::SharedOrUnknown))
}

/// Whether the deletion is external and destructive for some value of its unknown inputs, and therefore
/// counts toward the threshold (`docs/design/deletion.md#count`).
#[must_use]
pub fn could_be_destructive(member: &SnapshotFacts, context: &Context) -> bool {
    // In these cases the data stays, whatever the unknown inputs turn out to be.
    let keeps_data = member.skip
        || context.crd_terminating
        || (member.snapshot.is_none() && member.mover == OwnMover::None)
        || matches!(member.policy, Policy::Retain | Policy::Orphan)
        || matches!(member.sharing, Sharing::WithLive(_))
        || member.repository == Resolution::Gone
        || (matches!(member.repository, Resolution::Resolved(_))
            && matches!(
                member.job_namespace,
                JobNamespace::Terminating | JobNamespace::NotSet
            ));
    if keeps_data {
        return false;
    }
    // Whether the data would be deleted if the namespace is terminating, and if it is live. Both answers count while
    // the namespace cannot be read.
    let if_terminating = context.on_namespace_delete == OnNamespaceDelete::Delete
        && !exempt_by_annotation(member, context, true);
    let kept_by_schedule = matches!(member.owner, Owner::Gone | Owner::Replaced | Owner::Terminating)
        && member.cascade == Cascade::Retain;
    let if_live = !kept_by_schedule && !exempt_by_annotation(member, context, false);
    match member.namespace_state {
        NamespaceState::Live => if_live,
        NamespaceState::Terminating => if_terminating,
        NamespaceState::Unreadable => if_live || if_terminating,
    }
}

/// Whether the prune annotation exempts the deletion from the breaker.
fn exempt_by_annotation(member: &SnapshotFacts, context: &Context, torn_down: bool) -> bool {
    prune_annotation_is_fresh(member)
        && match member.pruned_by {
            PrunedBy::None | PrunedBy::Unknown => false,
            PrunedBy::Retention | PrunedBy::FailedHistory => !context.latched,
            PrunedBy::PolicyCascade => !torn_down,
            PrunedBy::Unjustified | PrunedBy::ReplacedRun => true,
        }
}

/// Whether retention or the history limit just requested this deletion and it was never held.
#[must_use]
pub fn is_own_prune(member: &SnapshotFacts, latched: bool) -> bool {
    !latched
        && prune_annotation_is_fresh(member)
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
/// data before it has propagated (`docs/design/deletion.md#schedule-cascade-guard`). `snapshot` defaults to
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
}

/// Returns the effective deletion policy (`docs/design/deletion.md#decision-inputs`). A discovered,
/// conflicting or unrecognized origin forces Retain; otherwise `spec` applies and defaults to Delete.
#[must_use]
pub fn effective_policy(spec: Option<Policy>, label: Option<Origin>, status: Option<Origin>) -> Policy {
    let forced = |origin: Option<Origin>| match origin {
        Some(Origin::Discovered | Origin::Unreadable) => true,
        Some(Origin::Scheduled | Origin::Manual | Origin::Adopted | Origin::Replicated) | None => false,
    };
    let differ = match (label, status) {
        (Some(label), Some(status)) => label != status,
        (None, _) | (_, None) => false,
    };
    if forced(label) || forced(status) || differ {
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
