//! Condition and event messages that explain why a snapshot deletion is held, waiting or keeps its data.
//!
//! A hold message gives the count, threshold and repository, and the commands to approve the deletions or
//! keep the data. A wait message says how the wait ends. No message promises a periodic rescan.

use super::ack::{parse, render};
use super::facts::{Owner, RepositoryKey, Sharing, SnapshotFacts};
use super::plan::{Decision, Hold, RepositoryPlan};
use super::verdict::{DeletionVerdict, NoDataReason, OrphanReason, RetainReason, Wait, Withdraw};
use crate::command::Command;
use jiff::Timestamp;

/// Annotation keys used in messages. The caller supplies them from the API crate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnnotationKeys<'a> {
    /// Full key of `…/allow-mass-deletion`, which approves held deletions.
    pub allow_mass_deletion: &'a str,
    /// Full key of `…/skip-snapshot-cleanup`, which removes a Snapshot but keeps its data.
    pub skip_snapshot_cleanup: &'a str,
}

/// Field manager of the plugin and of suggested commands. Flux removes the fields of managers whose names start with
/// `kubectl`.
pub const CLI_FIELD_MANAGER: &str = "holdfast-cli";

/// Maximum number of namespaces listed in a message.
const LISTED_NAMESPACES: usize = 8;
/// Maximum length of an annotation value that a message quotes.
const QUOTED_CHARS: usize = 64;

/// The command that acknowledges everything up to `newest`.
#[must_use]
pub fn acknowledge_command(
    keys: AnnotationKeys<'_>,
    repository: &RepositoryKey,
    newest: Timestamp,
) -> String {
    let (scope, object) = match repository {
        RepositoryKey::Repository { namespace, name } => {
            (format!("-n {namespace} "), format!("kopiarepo/{name}"))
        }
        RepositoryKey::ClusterRepository { name } => (String::new(), format!("clusterrepository/{name}")),
    };

    format!(
        "kubectl {scope}annotate {object} {}=\"{}\" --overwrite --field-manager={CLI_FIELD_MANAGER}",
        keys.allow_mass_deletion,
        render(newest)
    )
}

/// The command that removes one Snapshot object and keeps its data.
#[must_use]
pub fn skip_command(keys: AnnotationKeys<'_>, namespace: &str, name: &str) -> String {
    format!(
        "kubectl -n {namespace} annotate kopiasnap/{name} {}=\"\"",
        keys.skip_snapshot_cleanup
    )
}

/// Message of the `DeletionHeld` condition and `SnapshotDeletionHeld` event; `None` if nothing is held.
#[must_use]
pub fn held(keys: AnnotationKeys<'_>, repository: &RepositoryPlan, member: &SnapshotFacts) -> Option<String> {
    let hold = repository.hold.as_ref()?;
    Some(format!(
        "{}. No backup data is deleted without approval. To get the backups back: {}. To permanently delete \
         all that are held so far on {}: {}. To remove this Snapshot but keep its data: {}",
        hold_cause(repository),
        Command::new("undelete")
            .object(&repository.key)
            .namespace(&member.namespace),
        repository.key,
        acknowledge_command(keys, &repository.key, hold.newest),
        skip_command(keys, &member.namespace, &member.name),
    ))
}

/// Message of the repository's `MassDeletionHeld` condition; `None` while the state is unknown.
#[must_use]
pub fn mass_deletion(keys: AnnotationKeys<'_>, repository: &RepositoryPlan) -> Option<String> {
    let threshold = repository.threshold?;
    let Some(hold) = &repository.hold else {
        return Some(match threshold {
            0 => "Mass-deletion protection is disabled: the threshold is 0.".to_owned(),
            _ => format!(
                "{} pending deletions, threshold {threshold}; nothing is held for approval by \
                 mass-deletion protection.",
                repository.count
            ),
        });
    };

    Some(format!(
        "{}. {} held for approval since {}, in namespaces: {}. Their data is kept. To get them back: {}. An approval is \
         permanent. To delete all of them: {}. To remove a Snapshot but keep its data, annotate it with {}.",
        hold_cause(repository),
        hold.held,
        render(hold.since),
        held_namespaces(hold),
        Command::new("undelete")
            .object(&repository.key)
            .scope(repository.key.namespace()),
        acknowledge_command(keys, &repository.key, hold.newest),
        keys.skip_snapshot_cleanup,
    ))
}

/// Lists the namespaces with the most held deletions, as `a (12), b (3), 2 more`.
fn held_namespaces(hold: &Hold) -> String {
    let mut namespaces: Vec<_> = hold.namespaces.iter().collect();
    namespaces.sort_by_key(|&(namespace, count)| (std::cmp::Reverse(count), namespace));

    let mut list: Vec<String> = namespaces
        .iter()
        .take(LISTED_NAMESPACES)
        .map(|(namespace, count)| format!("{namespace} ({count})"))
        .collect();
    if namespaces.len() > LISTED_NAMESPACES {
        list.push(format!("{} more", namespaces.len() - LISTED_NAMESPACES));
    }

    list.join(", ")
}

/// Why the repository holds deletions, as a sentence without its period.
#[must_use]
pub fn hold_cause(repository: &RepositoryPlan) -> String {
    let threshold = repository.threshold.unwrap_or_default();
    let pending = match repository.count {
        1 => format!("1 deletion is pending on {}", repository.key),
        count => format!("{count} deletions are pending on {}", repository.key),
    };

    if repository.is_at_threshold() {
        format!("{pending}, the threshold is {threshold}")
    } else {
        format!(
            "{pending}, below the threshold of {threshold}, but part of a mass deletion that is already held; the \
             hold remains when the count drops or a repository object is deleted"
        )
    }
}

/// The message of the event `InvalidMassDeletionAck`.
#[must_use]
pub fn invalid_acknowledgement(keys: AnnotationKeys<'_>, value: &str) -> String {
    let shown: String = value.chars().take(QUOTED_CHARS).collect();
    if parse(value).is_some() {
        return format!(
            "the annotation {} has the value {shown:?}, which was future-dated and has been used before or \
             was set when the repository was created. The value is ignored and mass-deletion protection \
             stays active; use the timestamp from the MassDeletionHeld condition",
            keys.allow_mass_deletion
        );
    }

    format!(
        "the annotation {} has the value {shown:?}, which is not an RFC 3339 time such as \
         2026-01-02T03:04:05Z; the value is ignored and mass-deletion protection stays active",
        keys.allow_mass_deletion
    )
}

/// Condition and event message for a Snapshot's decision. `repository` is the plan of its repository object.
#[must_use]
pub fn describe(
    keys: AnnotationKeys<'_>,
    member: &SnapshotFacts,
    decision: &Decision,
    repository: Option<&RepositoryPlan>,
) -> String {
    if let Some(wait) = decision.waits_for() {
        return waiting(wait);
    }

    match decision.verdict {
        DeletionVerdict::InFlight if member.skip => format!(
            "The annotation {} was set too late: a delete Job that includes this Snapshot may already \
             have started, so the data may be deleted.",
            keys.skip_snapshot_cleanup
        ),
        DeletionVerdict::InFlight => {
            "A delete Job includes this Snapshot; waiting for the Job's result.".to_owned()
        }
        DeletionVerdict::NoData(reason) => no_data(reason).to_owned(),
        DeletionVerdict::Orphan(reason) => orphaned(keys, reason),
        DeletionVerdict::Retain(reason) => retained(member, reason),
        DeletionVerdict::Wait(wait) => waiting(wait),
        DeletionVerdict::Held(_) => repository
            .and_then(|repository| held(keys, repository, member))
            .unwrap_or_else(|| {
                "Held by mass-deletion protection; see the repository's MassDeletionHeld condition for \
                 how to approve the deletion."
                    .to_owned()
            }),
        DeletionVerdict::Delete(reason) => {
            format!(
                "The backup is being deleted from the repository ({}).",
                reason.reason()
            )
        }
    }
}

/// Event message for an expired bin entry that is removed without deleting its data.
#[must_use]
pub fn describe_entry(keys: AnnotationKeys<'_>, decision: &Decision) -> String {
    if let DeletionVerdict::Orphan(reason) = decision.verdict {
        orphaned(keys, reason)
    } else {
        "The backup left the recycle bin with its data, which a scan will discover.".to_owned()
    }
}

fn no_data(reason: NoDataReason) -> &'static str {
    match reason {
        NoDataReason::NothingRecorded => {
            "This Snapshot never completed a backup, so there is no data to delete."
        }
    }
}

fn orphaned(keys: AnnotationKeys<'_>, reason: OrphanReason) -> String {
    let cause = match reason {
        OrphanReason::Skip => {
            return format!(
                "{} is set: the Snapshot is removed and its data is kept; the repository was not \
                 contacted.",
                keys.skip_snapshot_cleanup
            );
        }
        OrphanReason::ApiGoingAway => {
            "the Snapshot CRD is being deleted, and uninstalling Holdfast never deletes backups"
        }
        OrphanReason::NamespaceTerminating => {
            "its namespace is being deleted and the repository's onNamespaceDelete is not Delete; set \
             onNamespaceDelete: Delete to delete data with the namespace"
        }
        OrphanReason::JobNamespaceUnavailable => {
            "cannot create a delete Job because the repository's namespace is terminating or the \
             operator's namespace is not configured; delete the backup with kopia or restic if you \
             no longer need it"
        }
        OrphanReason::Policy => "deletionPolicy is Orphan",
        OrphanReason::RepositoryUnknown => {
            "its Repository or ClusterRepository no longer exists, no longer allows this namespace or was \
             never recorded; recreate that object or allow the namespace to rediscover the backup"
        }
    };

    format!("The Snapshot is removed and its data is kept: {cause}.")
}

/// Condition and event message for a deleted Snapshot whose data is retained.
#[must_use]
pub fn retained(member: &SnapshotFacts, reason: RetainReason) -> String {
    let next_step = "The next repository scan lists it as a Snapshot with origin: discovered";

    match reason {
        RetainReason::ScheduleDelete => {
            let schedule = match member.owner {
                Owner::Replaced => "was deleted and recreated",
                Owner::Terminating => "is being deleted",
                Owner::None | Owner::Alive | Owner::Gone | Owner::Unknown => "is gone",
            };
            format!(
                "The SnapshotSchedule that owns this Snapshot {schedule}, and onScheduleDelete is Retain: \
                 the backup was kept in the repository. {next_step}, and its policy then adopts it again. \
                 To delete data with a schedule, set spec.deletion.onScheduleDelete: Delete on it first."
            )
        }
        RetainReason::PolicyDelete => format!(
            "The SnapshotPolicy of this Snapshot was deleted, and onPolicyDelete is Retain: the backup was \
             kept in the repository. {next_step}. To delete data with a policy, set \
             spec.deletion.onPolicyDelete: Delete on it first."
        ),
        RetainReason::Policy => {
            format!(
                "The backup was kept in the repository: its effective deletionPolicy is Retain. {next_step}."
            )
        }
        // The event adds the cause that the Snapshot's status records.
        RetainReason::PruneCancelled => {
            format!("Pruning was cancelled and the backup was kept in the repository. {next_step}.")
        }
        RetainReason::ReplacedRun => format!(
            "The run was cancelled by concurrencyPolicy Replace but had completed its backup, which was \
             kept in the repository. {next_step}."
        ),
        RetainReason::MovedToBin => {
            format!(
                "The backup was moved to the recycle bin. To list it and get it back: {}",
                Command::new("deletions").namespace(&member.namespace)
            )
        }
        RetainReason::SharedSnapshot => match &member.sharing {
            Sharing::WithLive(other) => {
                format!("The backup was kept in the repository: Snapshot {other} still refers to it.")
            }
            Sharing::Alone | Sharing::Unknown => {
                "The backup was kept in the repository: another Snapshot still refers to it.".to_owned()
            }
        },
    }
}

/// Message for a cancelled delete Job.
#[must_use]
pub fn withdrawn(reason: Withdraw) -> &'static str {
    match reason {
        Withdraw::NotStarted => {
            "the delete Job did not start in time; the Job is cancelled and its deletions are \
             re-evaluated"
        }
        Withdraw::MemberNotDeletable => {
            "a Snapshot in the delete Job is no longer eligible for deletion and the Job has not \
             started; the Job is cancelled and its deletions are re-evaluated"
        }
    }
}

/// Message of the `DeletionBlocked` condition: why the deletion waits and how the wait ends.
#[must_use]
pub fn waiting(wait: Wait) -> String {
    let text = match wait {
        Wait::ConflictingOperator => {
            "another operator is managing this API group; deletions are blocked until that operator \
             is stopped"
        }
        Wait::CacheNotSynced => {
            "the operator's cache has not synced yet; this normally takes a few seconds after startup"
        }
        Wait::BackupJobRunning => {
            "the Snapshot's backup Job is still running; deletion continues once the Job is stopped \
             and its result is recorded"
        }
        Wait::BackupResultPending => {
            "the Snapshot's backup Job has finished; deletion continues once its result is recorded"
        }
        Wait::BackupJobUnknown => "cannot determine whether the Snapshot's backup Job is running; retrying",
        Wait::JobNamespaceUnknown => "cannot read the namespace in which the delete Job would run; retrying",
        Wait::UnknownDeletionPolicy => {
            "spec.deletionPolicy has an unrecognized value; set Delete, Retain or Orphan, or upgrade \
             Holdfast"
        }
        Wait::UnknownOnScheduleDelete => {
            "spec.onScheduleDelete has an unrecognized value; set Retain or Delete, or upgrade Holdfast"
        }
        Wait::OwnerUnknown => "cannot read the SnapshotSchedule that owns this Snapshot; retrying",
        Wait::SharingUnknown => "cannot determine whether another Snapshot refers to the same data; retrying",
        Wait::SharedWithPending => {
            "another Snapshot refers to the same data and its deletion is held or blocked; resolve \
             that deletion first"
        }
        Wait::RepositoryUnreadable => "cannot read the Snapshot's Repository or ClusterRepository; retrying",
        Wait::RepositoryMismatch => {
            "status.resolved.repository differs from the repository that the Snapshot now resolves \
             to; make them match, or set the skip-snapshot-cleanup annotation to remove the Snapshot \
             and keep its data"
        }
        Wait::NamespaceUnreadable => "cannot read the Snapshot's namespace; retrying",
        Wait::SourceNotRecorded => {
            "the Snapshot's status has no source identity, so the data to delete cannot be verified; \
             restore the status, or set the skip-snapshot-cleanup annotation to remove the Snapshot \
             and keep its data"
        }
        Wait::RepositoryNotConnected => {
            "the repository has not been connected yet; deletion continues once its status.uniqueId \
             is set"
        }
        Wait::RepositoryReadOnly => {
            "the repository is read-only; set its spec.mode to ReadWrite, or set the \
             skip-snapshot-cleanup annotation to remove the Snapshot and keep its data"
        }
        Wait::RepositorySuspended => {
            "the repository is suspended; set spec.suspend to false on every Repository and \
             ClusterRepository that uses this storage"
        }
        Wait::DeletionsPaused => {
            "deletions are paused for the whole operator; set the Helm value deletions.paused to \
             false to resume"
        }
        Wait::RepositoryBackingOff(until) => {
            return format!(
                "the last delete Job could not reach the repository; retrying at {}",
                render(until)
            );
        }
        Wait::BackingOff(until) => {
            return format!(
                "the last deletion attempt failed, see status.deletion.lastError; retrying at {}",
                render(until)
            );
        }
        Wait::MetadataTooLarge => {
            "the Snapshot's recorded metadata is too large to pass to a delete Job; set the \
             skip-snapshot-cleanup annotation to remove the Snapshot and keep its data"
        }
        Wait::QuietWindow(until) => {
            return format!(
                "waiting until {} to group this deletion with others",
                render(until)
            );
        }
        Wait::BatchRunning => "waiting for another delete Job of this repository to finish",
        Wait::JobNotStarted => "waiting for the delete Job's container to start",
        Wait::JobCancelling => {
            "the delete Job is being cancelled; the deletion is re-evaluated once the Job's pods are gone"
        }
        Wait::JobLimitReached => {
            "the maxConcurrentDeleteJobs limit is reached; waiting for a delete Job to finish"
        }
        Wait::BackupsRunning(until) => {
            return format!(
                "deleting needs exclusive access to this repository; waiting for running backups to \
                 finish, until {} at the latest",
                render(until)
            );
        }
        Wait::BackupsHavePriority(until) => {
            return format!(
                "waiting for backups that the previous delete Job delayed, until {} at the latest",
                render(until)
            );
        }
        Wait::MaintenanceRunning => {
            "waiting for a maintenance Job or pin Job on this repository to finish or reach its \
             deadline"
        }
        Wait::NextBatch => "waiting for the next delete Job of this repository",
        Wait::BatchIsolated => {
            "waiting for a separate delete Job: the Snapshot has no recorded repository, or every \
             delete Job that included it exited without a result"
        }
    };

    text.to_owned()
}
