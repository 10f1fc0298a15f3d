//! Generates the reference page of status conditions and snapshot deletion reasons. The matches are
//! exhaustive, so a new reason does not compile until it is documented.

use std::path::PathBuf;

use holdfast_api::conditions;
use holdfast_core::deletion::messages::waiting;
use holdfast_core::deletion::verdict::{
    DeleteReason, HeldReason, NoDataReason, OrphanReason, RetainReason, Wait, Withdraw,
};
use jiff::Timestamp;

use super::{Generated, MARKDOWN_HEAD, cell};

/// `docs/reference/conditions-and-reasons.md`.
pub fn page() -> Generated {
    let mut text = format!(
        "{MARKDOWN_HEAD}# Conditions and reasons

This page lists all status conditions and the reasons of [snapshot deletions](../deletion-protection.md). Conditions,
events and metric labels use the same reasons. Other pages list the reasons for [repositories](repository-reasons.md),
[policies](policy-reasons.md), [schedules](schedule-reasons.md), [backups](backup-reasons.md),
[restores](restore-reasons.md), [maintenance](maintenance-reasons.md) and [quota](quota-reasons.md).

## Conditions

| Condition | Kinds | Meaning when `True` |
|---|---|---|
"
    );
    for (name, kinds, meaning) in CONDITIONS {
        text.push_str(&format!("| `{name}` | {kinds} | {} |\n", cell(meaning)));
    }
    section(
        &mut text,
        "Held for approval",
        "Reason of `DeletionHeld`. The data is kept until a user decides.",
        HeldReason::ALL.iter().map(|r| (r.reason(), held(*r))),
    );
    section(
        &mut text,
        "Waiting: `DeletionBlocked`",
        "The deletion is waiting, but needs no approval.",
        every_wait().into_iter().map(|w| (w.reason(), wait(w))),
    );
    section(
        &mut text,
        "Finished: nothing to delete",
        "The finalizer is removed.",
        NoDataReason::ALL.iter().map(|r| (r.reason(), release(*r))),
    );
    section(
        &mut text,
        "Finished: data orphaned",
        "The finalizer is removed without contacting the repository.",
        OrphanReason::ALL.iter().map(|r| (r.reason(), orphan(*r))),
    );
    section(
        &mut text,
        "Finished: data retained",
        "The finalizer is removed. The next repository scan rediscovers the snapshot.",
        RetainReason::ALL.iter().map(|r| (r.reason(), retain(*r))),
    );
    section(
        &mut text,
        "Finished: data deleted",
        "The snapshot is deleted from the repository. The finalizer is removed once a new listing \
         confirms the deletion.",
        DeleteReason::ALL.iter().map(|r| (r.reason(), delete(*r))),
    );
    section(
        &mut text,
        "A delete Job was withdrawn",
        "The Job was cancelled before any container started. Its Snapshots are evaluated again.",
        Withdraw::ALL.iter().map(|r| (r.reason(), withdraw(*r))),
    );
    Generated {
        path: PathBuf::from("docs/reference/conditions-and-reasons.md"),
        content: text,
    }
}

pub(super) fn section(
    text: &mut String,
    title: &str,
    intro: &str,
    reasons: impl IntoIterator<Item = (&'static str, String)>,
) {
    text.push_str(&format!("\n## {title}\n\n{intro}\n"));
    for (reason, meaning) in reasons {
        text.push_str(&format!("\n### {reason}\n\n{meaning}\n"));
    }
}

const REPOSITORIES: &str = "Repository, ClusterRepository";

const CONDITIONS: &[(&str, &str, &str)] = &[
    (
        conditions::READY,
        "all kinds",
        "The object has reached its desired state.",
    ),
    (
        conditions::RECONCILING,
        "all kinds",
        "Reconciliation is in progress.",
    ),
    (conditions::STALLED, "all kinds", "Progress requires user action."),
    (
        conditions::BOOTSTRAPPED,
        REPOSITORIES,
        "The repository was connected or created, and its unique id is known.",
    ),
    (
        conditions::MASS_DELETION_HELD,
        REPOSITORIES,
        "Deletions are held because the pending ones reached the threshold (ThresholdExceeded), or \
         the pending and recent ones reached slidingWindow.threshold (SlidingWindowExceeded). The \
         message has the approval command. The repository stays Ready.",
    ),
    (
        conditions::DELETION_JOBS_FAILING,
        REPOSITORIES,
        "Delete Jobs cannot start or connect. They are retried automatically, and the failures do not \
         count against individual Snapshots.",
    ),
    (
        conditions::JOURNAL_INCOMPLETE,
        REPOSITORIES,
        "Adoption is paused because the record of retained snapshots could not be written \
         (JournalWriteFailed) or its ConfigMaps were deleted (JournalLost). It resumes when a scan finds no \
         unmanaged snapshots or a user runs the command in the message.",
    ),
    (
        conditions::INDEX_BLOB_HEALTH,
        REPOSITORIES,
        "False (TooManyIndexBlobs) above `spec.health.indexBlobWarnThreshold`. Backups continue.",
    ),
    (
        conditions::SERVER_READY,
        REPOSITORIES,
        "kopia's web UI is running. If False, the message names the cause.",
    ),
    (
        conditions::SERVER_UNPROTECTED,
        REPOSITORIES,
        "kopia's web UI is writable (ServerWritable) or has no login (ServerUnauthenticated).",
    ),
    (
        conditions::STORAGE_AT_RISK,
        REPOSITORIES,
        "The repository's PersistentVolume has the reclaim policy Delete (ReclaimPolicyDelete), so deleting \
         its PVC or namespace destroys all backups. Set the reclaim policy to Retain.",
    ),
    (
        conditions::SHARED_REPOSITORY,
        REPOSITORIES,
        "Other objects point to the same physical repository, so their deletions are counted together \
         (SamePhysicalRepository), or one repository is nested in a kopia repository's prefix \
         (OverlappingPrefix).",
    ),
    (
        conditions::DELETION_HELD,
        "Snapshot",
        "The deletion is part of a mass deletion that awaits approval.",
    ),
    (
        conditions::DELETION_BLOCKED,
        "Snapshot",
        "The deletion is waiting for the cause given in the message. JournalWritePending means that the \
         operator must first record that the data is retained.",
    ),
    (
        conditions::MASS_PRUNE_HELD,
        "SnapshotPolicy",
        "Within 24 hours, prunes would exceed new backups by the threshold, empty that many more hours than \
         new backups fill, or leave that many past days without a snapshot. The message has the approval command.",
    ),
    (
        conditions::SOURCE_SHRANK,
        "SnapshotPolicy",
        "A backup was less than a tenth of the size of an earlier one, which retention therefore keeps.",
    ),
    (
        conditions::IDENTITY_CHANGE_HELD,
        "SnapshotPolicy",
        "A spec change would alter the snapshot identity. Backups keep the old identity until a user \
         runs the command in the message.",
    ),
    (
        conditions::ADOPTION_CONFLICT,
        "SnapshotPolicy",
        "Another policy has the same identity, so neither adopts the matching discovered snapshots \
         (IdentityShared). The message names the other policy.",
    ),
    (
        conditions::ADOPTION_HELD,
        "SnapshotPolicy",
        "Matching snapshots are not adopted because the record of retained snapshots is incomplete \
         (JournalIncomplete), a Snapshot has no status (StatusLost), or a Snapshot's ID is not in \
         the repository (SnapshotNotIdentified).",
    ),
    (
        conditions::TIMEZONE_DEFAULT_AMBIGUOUS,
        "SnapshotSchedule",
        "The repositories of the selected policies have conflicting `scheduleDefaults`. Unset fields \
         fall back to UTC and no jitter.",
    ),
    (
        conditions::FANOUT_CAPPED,
        "SnapshotSchedule",
        "The selector matches too many policies. Runs are skipped until it matches fewer.",
    ),
    (
        conditions::PINNED,
        "Snapshot",
        "The snapshot is pinned in the repository by Holdfast (Pinned) or by another client \
         (PinnedInRepository; Holdfast never removes such a pin). Unknown while a pin Job runs \
         (PinJobRunning). False if it is not pinned (NotPinned), the Job failed and will be retried \
         (PinJobFailed), another Snapshot refers to the same data (SharedSnapshot), or the Job cannot \
         start yet (WaitingForPinJob, DeletionsRunning, RepositorySuspended, RepositoryReadOnly, or a missing \
         prerequisite). Absent if no pin was requested.",
    ),
    (
        conditions::VANISHED,
        "Snapshot",
        "The data is missing from the repository, although Holdfast did not delete it. Retention no \
         longer counts the Snapshot.",
    ),
    (
        conditions::SECURITY_CONTEXT_COMPATIBLE,
        "Snapshot",
        "Only set to False, when unreadable files were skipped as spec.errorHandling allows \
         (SnapshotIncompleteUnreadableEntries). Retention never prefers such a snapshot to a complete \
         one.",
    ),
    (
        conditions::STATUS_LOST,
        "Snapshot",
        "The object was restored without its status. It neither runs a backup nor causes deletions \
         until it has a status.",
    ),
    (
        conditions::CREDENTIALS_AVAILABLE,
        "Snapshot",
        "The backup Job's Secret and ServiceAccount exist.",
    ),
    (
        conditions::SOURCE_PVC_AVAILABLE,
        "Snapshot",
        "The source PVC exists.",
    ),
    (
        conditions::MOVER_PERMITTED,
        "Snapshot, Restore",
        "The namespace allows the requested privileged mover. If False (PrivilegedMoverNotPermitted), \
         the message has the command to allow it. Absent if no privileges were requested.",
    ),
    (
        conditions::RESTORE_REFERENT_AVAILABLE,
        "Restore",
        "The referenced source and target exist.",
    ),
    (
        conditions::BACKEND_REACHABLE,
        REPOSITORIES,
        "The last health probe succeeded. Reasons for False include BackendUnreachable, \
         CredentialsRefused and ProbeDeadlineExceeded. After spec.health.probe.failureThreshold \
         consecutive failures, the repository is Degraded until a probe succeeds.",
    ),
    (
        conditions::KOPIA_RETENTION_ENABLED,
        REPOSITORIES,
        "kopia's own retention policies apply to this cluster's snapshots (ExpiresSnapshots), so \
         another kopia client that backs up the same source would delete older ones. Checked on each \
         probe. The message has the command to disable them.",
    ),
    (
        conditions::PARAMETERS_REJECTED,
        REPOSITORIES,
        "spec.parameters could not be applied (NotInForce). The repository remains usable, and each \
         probe retries.",
    ),
    (
        conditions::MAINTENANCE_CONFIGURED,
        REPOSITORIES,
        "A Maintenance refers to the repository. Without one, deleting snapshots never frees storage. \
         See [Maintenance reasons](maintenance-reasons.md).",
    ),
    (
        conditions::LEASE_OWNED,
        "Maintenance",
        "This Maintenance is the repository's maintenance owner. If False, maintenance is left to the \
         other owner. Kopia only.",
    ),
];

fn held(reason: HeldReason) -> String {
    match reason {
        HeldReason::MassDeletionBreaker => {
            "Pending deletions reached the repository's `spec.deletionProtection.threshold`. The hold \
             ends when a user runs the approval command in the message, the Snapshot gets the \
             annotation `kopiur.home-operations.com/skip-snapshot-cleanup`, its deletion policy no \
             longer deletes data, or every affected repository object has `threshold: 0`. Raising the \
             threshold does not end the hold."
        }
    }
    .to_owned()
}

fn wait(wait: Wait) -> String {
    let sentence = waiting(wait).replace(
        &Timestamp::UNIX_EPOCH.to_string(),
        "the time given in the message",
    );
    // Do not capitalize a field name.
    if let Some((field, rest)) = sentence.split_once(' ').filter(|(first, _)| first.contains('.')) {
        return format!("`{field}` {rest}.");
    }
    let mut letters = sentence.chars();
    let first = letters
        .next()
        .map(|c| c.to_uppercase().to_string())
        .unwrap_or_default();
    format!("{first}{}.", letters.as_str())
}

fn release(reason: NoDataReason) -> String {
    match reason {
        NoDataReason::NothingRecorded => {
            "The Snapshot has no snapshot ID, and no running Job can still produce one."
        }
    }
    .to_owned()
}

fn orphan(reason: OrphanReason) -> String {
    match reason {
        OrphanReason::Skip => "The annotation `kopiur.home-operations.com/skip-snapshot-cleanup` is present.",
        OrphanReason::ApiGoingAway => {
            "The Snapshot CRD is being deleted. Uninstalling never deletes backups."
        }
        OrphanReason::NamespaceTerminating => {
            "The Snapshot's namespace is being deleted, and the repository's `spec.onNamespaceDelete` \
             is not Delete."
        }
        OrphanReason::JobNamespaceUnavailable => {
            "The delete Job's namespace is terminating, or the operator's namespace is not configured."
        }
        OrphanReason::Policy => "`spec.deletionPolicy` is Orphan.",
        OrphanReason::RepositoryUnknown => {
            "The repository object no longer exists or no longer allows the namespace, or \
         the Snapshot records no repository and its data \
         is not in the policy's repository."
        }
    }
    .to_owned()
}

fn retain(reason: RetainReason) -> String {
    match reason {
        RetainReason::Policy => "The effective deletion policy is Retain.",
        RetainReason::ScheduleDelete => {
            "The owning SnapshotSchedule was deleted or replaced, and `onScheduleDelete` is Retain \
             (the default). Emits the Warning event `SnapshotRetainedOnScheduleDelete`."
        }
        RetainReason::PolicyDelete => {
            "The SnapshotPolicy was deleted, and `onPolicyDelete` is Retain. Emits a Warning event."
        }
        RetainReason::PruneCancelled => {
            "The prune was cancelled because the snapshots that retention meant to keep are missing, \
             or this snapshot is pinned in the repository. Emits the Warning event \
             `PruneCancelled`."
        }
        RetainReason::ReplacedRun => {
            "The backup finished although `concurrencyPolicy: Replace` had cancelled it."
        }
        RetainReason::SharedSnapshot => {
            "Another Snapshot object refers to the same data. The last one to be deleted determines \
             the outcome."
        }
    }
    .to_owned()
}

fn delete(reason: DeleteReason) -> String {
    match reason {
        DeleteReason::OperatorPrune => {
            "The operator recently pruned the Snapshot, for retention or a history limit."
        }
        DeleteReason::BelowThreshold => "Fewer deletions were pending than the threshold.",
        DeleteReason::BreakerDisabled => "`threshold: 0` on every repository object concerned.",
        DeleteReason::Acknowledged => "A user's acknowledgement covers this deletion.",
    }
    .to_owned()
}

fn withdraw(reason: Withdraw) -> String {
    match reason {
        Withdraw::NotStarted => "The Job did not start in time.",
        Withdraw::MemberNotDeletable => "One of the Job's snapshots may no longer be deleted.",
    }
    .to_owned()
}

/// Every wait reason, in declaration order.
fn every_wait() -> Vec<Wait> {
    let then = Timestamp::UNIX_EPOCH;
    let mut all = vec![Wait::ConflictingOperator];
    while let Some(next) = all.last().and_then(|last| after(*last, then)) {
        all.push(next);
    }
    all
}

/// The variant after `wait`. The exhaustive match forces new variants to be listed.
fn after(wait: Wait, then: Timestamp) -> Option<Wait> {
    Some(match wait {
        Wait::ConflictingOperator => Wait::CacheNotSynced,
        Wait::CacheNotSynced => Wait::BackupJobRunning,
        Wait::BackupJobRunning => Wait::BackupResultPending,
        Wait::BackupResultPending => Wait::BackupJobUnknown,
        Wait::BackupJobUnknown => Wait::JobNamespaceUnknown,
        Wait::JobNamespaceUnknown => Wait::UnknownDeletionPolicy,
        Wait::UnknownDeletionPolicy => Wait::UnknownOnScheduleDelete,
        Wait::UnknownOnScheduleDelete => Wait::OwnerUnknown,
        Wait::OwnerUnknown => Wait::SharingUnknown,
        Wait::SharingUnknown => Wait::SharedWithPending,
        Wait::SharedWithPending => Wait::RepositoryUnreadable,
        Wait::RepositoryUnreadable => Wait::RepositoryMismatch,
        Wait::RepositoryMismatch => Wait::NamespaceUnreadable,
        Wait::NamespaceUnreadable => Wait::SourceNotRecorded,
        Wait::SourceNotRecorded => Wait::RepositoryNotConnected,
        Wait::RepositoryNotConnected => Wait::RepositorySuspended,
        Wait::RepositorySuspended => Wait::RepositoryReadOnly,
        Wait::RepositoryReadOnly => Wait::DeletionsPaused,
        Wait::DeletionsPaused => Wait::RepositoryBackingOff(then),
        Wait::RepositoryBackingOff(_) => Wait::BackingOff(then),
        Wait::BackingOff(_) => Wait::MetadataTooLarge,
        Wait::MetadataTooLarge => Wait::MinimumAge(then),
        Wait::MinimumAge(_) => Wait::QuietWindow(then),
        Wait::QuietWindow(_) => Wait::BatchRunning,
        Wait::BatchRunning => Wait::JobNotStarted,
        Wait::JobNotStarted => Wait::JobCancelling,
        Wait::JobCancelling => Wait::JobLimitReached,
        Wait::JobLimitReached => Wait::BackupsRunning(then),
        Wait::BackupsRunning(_) => Wait::BackupsHavePriority(then),
        Wait::BackupsHavePriority(_) => Wait::MaintenanceRunning,
        Wait::MaintenanceRunning => Wait::NextBatch,
        Wait::NextBatch => Wait::BatchIsolated,
        Wait::BatchIsolated => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_reason_has_one_heading() {
        let page = page().content;
        let headings: Vec<&str> = page
            .lines()
            .filter_map(|line| line.strip_prefix("### "))
            .collect();
        let distinct: BTreeSet<&str> = headings.iter().copied().collect();
        assert_eq!(headings.len(), distinct.len(), "duplicate reason: {headings:?}");
        for wait in every_wait() {
            assert!(distinct.contains(wait.reason()), "{}", wait.reason());
        }
        assert!(
            !page.contains("1970"),
            "the placeholder timestamp leaked into the page"
        );
    }
}
