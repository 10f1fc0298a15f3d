//! Converts Snapshots, repositories and Jobs into the plain inputs from which `holdfast_core::deletion`
//! decides whether backup data may be deleted.
//!
//! An unknown or unreadable value always converts to an explicit "unknown", never to a value that permits
//! deletion.

use super::member::Member;
use crate::cache::CachedNamespace;
use crate::cache::foreign_writes::paused_until;
use crate::cache::keys::QueueKey;
use crate::cache::views::{JobView, RepositoryView, ScheduleView, SnapshotView};
use crate::repository_state::acknowledgement::initial_future_acknowledgement;
use holdfast_api::repository::{AcknowledgementRecord, DeletionProtectionStatus};
use holdfast_api::shared::{CascadePolicy, NamespaceDeletePolicy};
use holdfast_api::{conditions, names};
use holdfast_core::deletion::guard::effective_cascade;
use holdfast_core::deletion::{
    AcknowledgementChange, Cascade, HeldCondition, JobNamespace, LatchChange, NamespaceState,
    OnNamespaceDelete, OwnMover, Owner, PrunedBy, RecordedAcknowledgement, RecordedSnapshot, RepositoryFacts,
    RepositoryPlan, Resolution, Sharing, SnapshotFacts,
};
use holdfast_protocol::ids::RepositoryId;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::sync::Arc;

/// The state of the objects related to a terminating Snapshot.
#[derive(Debug, Clone)]
pub struct Related {
    /// When this process first saw the deletion.
    pub first_seen: Timestamp,
    /// The owning schedule.
    pub owner: Owner,
    /// The owning schedule's `onScheduleDelete`, if the schedule still exists.
    pub schedule_cascade: Option<Cascade>,
    /// The Snapshot's namespace.
    pub namespace: NamespaceState,
    /// The Snapshot's repository.
    pub repository: Resolution,
    /// Whether another Snapshot references the same data.
    pub sharing: Sharing,
    /// The Snapshot's backup Job.
    pub mover: OwnMover,
    /// The namespace where the delete Job would run.
    pub job_namespace: JobNamespace,
}

/// Facts about a pending Snapshot.
#[must_use]
pub fn snapshot(view: &Arc<SnapshotView>, related: Related) -> SnapshotFacts {
    let key = view.key();
    let member = Member::from(view);
    let deletion = member.deletion();

    let pruned_at: Option<Timestamp> = view
        .annotation(names::PRUNED_AT)
        .and_then(|text| text.parse().ok());
    let mut pruned_by = PrunedBy::parse(view.annotation(names::PRUNED_BY));
    if pruned_by == PrunedBy::Retention && member.is_cancelled() {
        pruned_by = PrunedBy::Unjustified;
    }

    SnapshotFacts {
        uid: view.uid().to_owned(),
        namespace: key.namespace,
        name: key.name,
        // A terminating Snapshot always has this time. No acknowledgement covers the maximum.
        deleted_at: member.deleted_at().unwrap_or(Timestamp::MAX),
        first_seen: related.first_seen,
        skip: view.annotation(names::SKIP_SNAPSHOT_CLEANUP).is_some(),
        pruned_by,
        pruned_at,
        reannotated: pruned_at.is_some()
            && deletion.and_then(|deletion| deletion.prune_confirmed_at) == pruned_at,
        policy: view.effective_policy(),
        cascade: effective_cascade(
            view.spec.on_schedule_delete.map(cascade),
            related.schedule_cascade,
        ),
        owner: related.owner,
        namespace_state: related.namespace,
        recorded_repository: view.recorded_repository(),
        repository: related.repository,
        snapshot: recorded_snapshot(view),
        sharing: related.sharing,
        mover: related.mover,
        held: held(view),
        job_namespace: related.job_namespace,
        attempts: deletion.map_or(0, |deletion| deletion.attempts),
        next_attempt_at: deletion
            .and_then(|deletion| deletion.next_attempt_at)
            .max(paused_until(&view.metadata)),
        isolated: member.is_isolated(),
        document_bytes: member.document_bytes(),
    }
}

fn cascade(policy: CascadePolicy) -> Cascade {
    match policy {
        CascadePolicy::Retain => Cascade::Retain,
        CascadePolicy::Delete => Cascade::Delete,
        CascadePolicy::Unknown => Cascade::Unknown,
    }
}

fn recorded_snapshot(view: &SnapshotView) -> Option<RecordedSnapshot> {
    let status = view.status.as_ref()?;
    let snapshot = status.snapshot.as_ref()?;

    Some(RecordedSnapshot {
        id: snapshot.kopia_snapshot_id.clone(),
        source: snapshot.identity.as_ref().map(|identity| {
            format!(
                "{}@{}:{}",
                identity.username, identity.hostname, identity.source_path
            )
        }),
        start: status.timing.as_ref().and_then(|timing| timing.start_time),
    })
}

fn held(view: &SnapshotView) -> HeldCondition {
    let list = view.status.as_ref().map(|status| status.conditions.as_slice());
    let Some(condition) = conditions::get(list.unwrap_or_default(), conditions::DELETION_HELD) else {
        return HeldCondition::NotHeld;
    };

    match condition.status.as_str() {
        "False" => HeldCondition::NotHeld,
        "True" => HeldCondition::Held {
            since: condition.last_transition_time.0,
        },
        _ => HeldCondition::Unreadable,
    }
}

/// Facts about a repository object.
#[must_use]
pub fn repository(view: &RepositoryView) -> RepositoryFacts {
    let protection = view.protection();
    let settings = view.spec.deletion_protection.clone().unwrap_or_default();

    RepositoryFacts {
        key: view.key.clone(),
        threshold: settings.threshold,
        recovery_window: settings.window(),
        on_namespace_delete: match view.spec.on_namespace_delete {
            NamespaceDeletePolicy::Orphan => OnNamespaceDelete::Orphan,
            NamespaceDeletePolicy::Delete => OnNamespaceDelete::Delete,
            NamespaceDeletePolicy::Unknown => OnNamespaceDelete::Unknown,
        },
        suspend: view.spec.suspend,
        read_only: view.is_read_only(),
        // Never delete through a repository object whose spec is invalid.
        connected: view.unique_id().is_some() && view.spec_errors.is_empty(),
        acknowledgement: view.annotation(names::ALLOW_MASS_DELETION).map(str::to_owned),
        recorded_acknowledgement: protection.acknowledgement.map(|record| RecordedAcknowledgement {
            value: record.value,
            effective: record.max_deletion_timestamp,
            seen_at: record.seen_at,
        }),
        rejected_acknowledgement: initial_future_acknowledgement(view).or(protection.invalid_acknowledgement),
        latest_held_deletion_at: protection.latest_held_deletion_at,
        backoff_until: protection
            .jobs
            .and_then(|jobs| jobs.next_attempt_at)
            .max(paused_until(&view.metadata)),
    }
}

/// The unique ID of the repository that holds the Snapshot's data, if it differs from the queue's.
#[must_use]
pub fn other_unique_id<'a>(view: &'a SnapshotView, queue: &QueueKey) -> Option<&'a RepositoryId> {
    let recorded = view.recorded_unique_id()?;
    match queue {
        QueueKey::Physical(id) if id != recorded => Some(recorded),
        QueueKey::Physical(_) | QueueKey::Unconnected(_) | QueueKey::Unresolved => None,
    }
}

/// The state of the owning schedule. `found` is the schedule that currently has the owner's name.
#[must_use]
pub fn owner(owner_uid: Option<&str>, found: Option<&ObjectMeta>) -> Owner {
    match (owner_uid, found) {
        (None, _) => Owner::None,
        (Some(_), None) => Owner::Gone,
        (Some(uid), Some(meta)) if meta.uid.as_deref() != Some(uid) => Owner::Replaced,
        (Some(_), Some(meta)) if meta.deletion_timestamp.is_some() => Owner::Terminating,
        (Some(_), Some(_)) => Owner::Alive,
    }
}

/// The `onScheduleDelete` of the owning schedule, even a terminating one. Ignores a re-created schedule of
/// the same name.
#[must_use]
pub fn schedule_cascade(owner_uid: Option<&str>, found: Option<&ScheduleView>) -> Option<Cascade> {
    let uid = owner_uid?;
    found
        .filter(|schedule| schedule.metadata.uid.as_deref() == Some(uid))
        .map(|schedule| cascade(schedule.cascade()))
}

/// The state of a Snapshot's namespace.
#[must_use]
pub fn namespace(known: CachedNamespace) -> NamespaceState {
    match known {
        CachedNamespace::Live => NamespaceState::Live,
        CachedNamespace::Terminating => NamespaceState::Terminating,
        CachedNamespace::Absent => NamespaceState::Unreadable,
    }
}

/// The namespace in which a delete Job would run.
#[must_use]
pub fn job_namespace(name: &str, known: CachedNamespace) -> JobNamespace {
    if name.is_empty() {
        return JobNamespace::NotSet;
    }

    match known {
        CachedNamespace::Live => JobNamespace::Active,
        CachedNamespace::Terminating => JobNamespace::Terminating,
        CachedNamespace::Absent => JobNamespace::Unknown,
    }
}

/// What a Snapshot's status says about its backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupStatus {
    /// The status has a snapshot ID.
    Recorded,
    /// The status has no ID, and names a Job that is neither cached nor confirmed absent.
    UncachedJob,
    /// The status has no ID, and names no such Job.
    Unrecorded,
}

/// The state of a Snapshot's backup Jobs. A finished Job's result counts as recorded once the Snapshot has an ID or the
/// Job has a TTL.
#[must_use]
pub fn own_mover(jobs: &[Arc<JobView>], status: BackupStatus) -> OwnMover {
    let backups: Vec<_> = jobs
        .iter()
        .filter(|job| job.label(names::OP_LABEL) == Some(names::OP_BACKUP))
        .collect();

    let mut unread = false;
    for job in &backups {
        if job.is_terminal() {
            unread |= status != BackupStatus::Recorded && job.spec.ttl_seconds_after_finished.is_none();
        } else if !job.is_stopped() || job.is_suspended_for_batch() {
            // A Job suspended for a delete Job resumes later.
            return OwnMover::Running;
        }
    }

    if unread {
        OwnMover::Unread
    } else if status == BackupStatus::UncachedJob && backups.is_empty() {
        OwnMover::Unknown
    } else {
        OwnMover::None
    }
}

/// Applies the acknowledgement and hold of `plan` to a repository status. Never clears a hold. `user` has set the
/// annotation.
#[must_use]
pub fn recorded(
    mut protection: DeletionProtectionStatus,
    plan: &RepositoryPlan,
    user: Option<String>,
) -> DeletionProtectionStatus {
    match &plan.acknowledgement {
        AcknowledgementChange::Keep => {}
        AcknowledgementChange::Record(record) => {
            protection.acknowledgement = Some(AcknowledgementRecord {
                value: record.value.clone(),
                max_deletion_timestamp: record.effective,
                seen_at: record.seen_at,
                user,
            });
        }
        AcknowledgementChange::Forget => protection.acknowledgement = None,
    }

    match plan.latest_held_deletion_at {
        LatchChange::Raise(through) => protection.latest_held_deletion_at = Some(through),
        LatchChange::Keep | LatchChange::Clear => {}
    }

    // The threshold is unset if planning stopped early, for example on an unsynced cache. Such a plan has not read the
    // annotation, so it must not clear an earlier rejection.
    if plan.threshold.is_some() {
        protection.invalid_acknowledgement = plan.invalid_acknowledgement.clone();
    }
    protection
}

#[cfg(test)]
mod tests;
