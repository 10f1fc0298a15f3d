//! Reduces a Snapshot's deletion inputs to the independent columns of the reference decision table
//! (`docs/design/deletion.md#deletion-rules`).

use holdfast_core::deletion::{
    Cascade, DeletionQueue, HeldCondition, JobNamespace, NamespaceState, OnNamespaceDelete, OwnMover, Owner,
    Policy, PrunedBy, RepositoryFacts, Resolution, Sharing, SnapshotFacts,
};
use jiff::{SignedDuration, Timestamp};

/// State of the Snapshot's backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Run {
    /// A snapshot is recorded.
    Written,
    /// No snapshot and no Job.
    Nothing,
    /// No snapshot yet; the Job is running.
    Running,
    /// No snapshot yet; the Job's result is unread.
    Unread,
    /// No snapshot; the Job's state is unknown.
    Unknown,
}

/// Effect of the Snapshot's namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NamespaceEffect {
    /// Not known to be terminating.
    Stays,
    /// Terminating without `onNamespaceDelete: Delete`.
    TornDown,
    /// Terminating with `onNamespaceDelete: Delete`.
    OptedIn,
}

/// Whether a delete Job can be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobPlacement {
    /// The Job namespace is active, or no repository is resolved.
    Active,
    /// The Job namespace is terminating or not configured.
    None,
    Unknown,
}

/// The origin of the delete request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requester {
    /// A user or another controller, or the prune annotation is invalid.
    External,
    /// Retention or the history limit.
    Prune,
    /// A prune that was previously held.
    LatchedPrune,
    /// Cleanup after a policy was deleted.
    PolicyDeleted,
    /// `concurrencyPolicy: Replace`.
    Replaced,
    /// A prune whose kept snapshots are missing.
    VoidPrune,
}

/// Effect of the owning schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Schedule {
    /// The schedule does not protect the data.
    Allows,
    /// Deleted with `onScheduleDelete: Retain`.
    Keeps,
    /// The schedule cannot be read.
    Unknown,
    /// Deleted with an unrecognized `onScheduleDelete`.
    Unreadable,
}

/// Whether another Snapshot records the same ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Others {
    None,
    /// A non-terminating Snapshot does.
    Live,
    Unknown,
}

/// Result of resolving the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Store {
    /// In this queue and equal to the recorded repository.
    Here,
    Gone,
    Unreadable,
    /// Differs from the recorded repository, or belongs to another queue.
    Other,
}

/// The table columns of one Snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Columns {
    /// The Snapshot's delete Job may have started.
    pub in_flight: bool,
    /// `skip-snapshot-cleanup`.
    pub skip: bool,
    /// The CRD is being deleted.
    pub uninstall: bool,
    pub run: Run,
    pub namespace_effect: NamespaceEffect,
    pub placement: JobPlacement,
    pub requester: Requester,
    /// Effective policy.
    pub policy: Policy,
    pub schedule: Schedule,
    pub others: Others,
    pub store: Store,
}

/// The queue's repository object that the Snapshot resolves to.
pub fn resolved<'a>(member: &SnapshotFacts, queue: &'a DeletionQueue) -> Option<&'a RepositoryFacts> {
    let Resolution::Resolved(key) = &member.repository else {
        return None;
    };
    queue
        .repositories
        .iter()
        .find(|repository| repository.key == *key)
}

/// Like [`resolved`], but only if it matches any recorded repository.
pub fn certain<'a>(member: &SnapshotFacts, queue: &'a DeletionQueue) -> Option<&'a RepositoryFacts> {
    resolved(member, queue).filter(|repository| {
        member
            .recorded_repository
            .as_ref()
            .is_none_or(|recorded| *recorded == repository.key)
    })
}

/// Whether the prune annotation is recognized, and within 60 s of the deletion or written during an upgrade.
pub fn annotation_is_valid(member: &SnapshotFacts) -> bool {
    let recognized = match member.pruned_by {
        PrunedBy::Retention
        | PrunedBy::Unjustified
        | PrunedBy::FailedHistory
        | PrunedBy::PolicyCascade
        | PrunedBy::ReplacedRun => true,
        PrunedBy::None | PrunedBy::Unknown => false,
    };
    recognized
        && member.pruned_at.is_some_and(|at| {
            let apart = at.duration_since(member.deleted_at).abs();
            member.reannotated || apart <= SignedDuration::from_secs(60)
        })
}

/// Whether the deletion was held before, by its condition or by `latestHeldDeletionAt`. The latter does not apply to
/// prunes annotated before their deletion.
pub fn latched(member: &SnapshotFacts, queue: &DeletionQueue) -> bool {
    let by_condition = match member.held {
        HeldCondition::Held { .. } | HeldCondition::Unreadable => true,
        HeldCondition::NotHeld => false,
    };
    let prune = match member.pruned_by {
        PrunedBy::Retention | PrunedBy::FailedHistory => annotation_is_valid(member) && !member.reannotated,
        // These either keep the data or count as external.
        PrunedBy::Unjustified
        | PrunedBy::PolicyCascade
        | PrunedBy::ReplacedRun
        | PrunedBy::None
        | PrunedBy::Unknown => false,
    };
    let annotated_first = member.pruned_at.is_some_and(|at| at <= member.deleted_at);
    // The queue's latch preserves `latestHeldDeletionAt` of deleted objects.
    let kept = queue
        .latch
        .as_ref()
        .and_then(|latch| latch.latest_held_deletion_at);
    let mut times = queue
        .repositories
        .iter()
        .filter_map(|r| r.latest_held_deletion_at)
        .chain(kept);
    let by_latch = times.any(|through| member.deleted_at <= through);
    by_condition || (by_latch && !(prune && annotated_first))
}

/// Whether `text` is exactly `YYYY-MM-DDThh:mm:ss` with `Z` or an offset.
fn is_rfc3339(text: &str) -> bool {
    let offset = text.ends_with('Z') || matches!(text.as_bytes(), [.., b'+' | b'-', _, _, b':', _, _]);
    text.is_ascii() && text.as_bytes().get(10) == Some(&b'T') && offset
}

/// Whether the Snapshot's repository object has a recorded acknowledgement that matches the annotation and
/// covers the deletion.
pub fn covered(member: &SnapshotFacts, queue: &DeletionQueue) -> bool {
    let Some(repository) = certain(member, queue) else {
        return false;
    };
    let (Some(written), Some(recorded)) = (&repository.acknowledgement, &repository.recorded_acknowledgement)
    else {
        return false;
    };
    is_rfc3339(written)
        && *written == recorded.value
        && member.deleted_at <= recorded.effective
        && written
            .parse::<Timestamp>()
            .is_ok_and(|value| member.deleted_at <= value)
}

/// The namespace's effect if it is in `state`.
pub fn namespace_effect(
    member: &SnapshotFacts,
    queue: &DeletionQueue,
    state: NamespaceState,
) -> NamespaceEffect {
    match state {
        NamespaceState::Live | NamespaceState::Unreadable => NamespaceEffect::Stays,
        NamespaceState::Terminating => {
            match resolved(member, queue).map(|repository| repository.on_namespace_delete) {
                Some(OnNamespaceDelete::Delete) => NamespaceEffect::OptedIn,
                Some(OnNamespaceDelete::Orphan | OnNamespaceDelete::Unknown) | None => {
                    NamespaceEffect::TornDown
                }
            }
        }
    }
}

impl Columns {
    /// The columns of `member`, if its namespace is in `state`.
    pub fn of(member: &SnapshotFacts, queue: &DeletionQueue, state: NamespaceState) -> Self {
        let namespace_effect = namespace_effect(member, queue, state);
        Self {
            in_flight: queue
                .live
                .as_ref()
                .is_some_and(|batch| batch.started && batch.members.contains(&member.uid)),
            skip: member.skip,
            uninstall: queue.crd_terminating,
            run: match (&member.snapshot, member.mover) {
                (Some(_), _) => Run::Written,
                (None, OwnMover::None) => Run::Nothing,
                (None, OwnMover::Running) => Run::Running,
                (None, OwnMover::Unread) => Run::Unread,
                (None, OwnMover::Unknown) => Run::Unknown,
            },
            namespace_effect,
            placement: match (&member.repository, member.job_namespace) {
                (Resolution::Gone | Resolution::Unreadable, _) | (_, JobNamespace::Active) => {
                    JobPlacement::Active
                }
                (Resolution::Resolved(_), JobNamespace::Terminating | JobNamespace::NotSet) => {
                    JobPlacement::None
                }
                (Resolution::Resolved(_), JobNamespace::Unknown) => JobPlacement::Unknown,
            },
            requester: match member.pruned_by {
                PrunedBy::Retention | PrunedBy::FailedHistory if annotation_is_valid(member) => {
                    if latched(member, queue) {
                        Requester::LatchedPrune
                    } else {
                        Requester::Prune
                    }
                }
                PrunedBy::PolicyCascade
                    if annotation_is_valid(member) && namespace_effect != NamespaceEffect::OptedIn =>
                {
                    Requester::PolicyDeleted
                }
                PrunedBy::ReplacedRun if annotation_is_valid(member) => Requester::Replaced,
                PrunedBy::Unjustified if annotation_is_valid(member) => Requester::VoidPrune,
                PrunedBy::None
                | PrunedBy::Unknown
                | PrunedBy::Retention
                | PrunedBy::Unjustified
                | PrunedBy::FailedHistory
                | PrunedBy::PolicyCascade
                | PrunedBy::ReplacedRun => Requester::External,
            },
            policy: member.policy,
            schedule: match (member.owner, member.cascade) {
                (Owner::None | Owner::Alive, _) | (_, Cascade::Delete) => Schedule::Allows,
                (Owner::Unknown, Cascade::Retain | Cascade::Unknown) => Schedule::Unknown,
                (Owner::Gone | Owner::Replaced | Owner::Terminating, Cascade::Retain) => Schedule::Keeps,
                (Owner::Gone | Owner::Replaced | Owner::Terminating, Cascade::Unknown) => {
                    Schedule::Unreadable
                }
            },
            others: match member.sharing {
                Sharing::Alone => Others::None,
                Sharing::WithLive(_) => Others::Live,
                Sharing::Unknown => Others::Unknown,
            },
            store: match member.repository {
                Resolution::Gone => Store::Gone,
                Resolution::Unreadable => Store::Unreadable,
                Resolution::Resolved(_) if certain(member, queue).is_some() => Store::Here,
                Resolution::Resolved(_) => Store::Other,
            },
        }
    }

    /// Replaces every unknown with the value that makes the deletion count.
    pub fn at_worst(self) -> Self {
        Self {
            run: match self.run {
                Run::Nothing => Run::Nothing,
                Run::Written | Run::Running | Run::Unread | Run::Unknown => Run::Written,
            },
            placement: match self.placement {
                JobPlacement::None => JobPlacement::None,
                JobPlacement::Active | JobPlacement::Unknown => JobPlacement::Active,
            },
            policy: match self.policy {
                Policy::Delete | Policy::Unknown => Policy::Delete,
                Policy::Retain => Policy::Retain,
                Policy::Orphan => Policy::Orphan,
            },
            schedule: match self.schedule {
                Schedule::Keeps => Schedule::Keeps,
                Schedule::Allows | Schedule::Unknown | Schedule::Unreadable => Schedule::Allows,
            },
            others: match self.others {
                Others::Live => Others::Live,
                Others::None | Others::Unknown => Others::None,
            },
            store: match self.store {
                Store::Gone => Store::Gone,
                Store::Here | Store::Unreadable | Store::Other => Store::Here,
            },
            ..self
        }
    }
}
