//! Status condition types, and helpers that update a list of conditions.
//!
//! Setting an identical condition reports no change, so callers can skip the write and the event.

use crate::{
    DeletedSnapshot, Maintenance, RepositoryReplication, Restore, Snapshot, SnapshotPolicy, SnapshotSchedule,
};
pub use holdfast_core::reasons::Reason;
use holdfast_core::reasons::Severity;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

/// An object whose status can have conditions.
pub trait HasConditions {
    /// `status.conditions`, or an empty list if the object has no status.
    fn conditions(&self) -> &[Condition];
}

macro_rules! has_conditions {
    ($($kind:ident),+) => {$(
        impl HasConditions for $kind {
            fn conditions(&self) -> &[Condition] {
                self.status.as_ref().map_or(&[], |status| &status.conditions)
            }
        }
    )+};
}
has_conditions!(
    Maintenance,
    RepositoryReplication,
    Restore,
    Snapshot,
    SnapshotPolicy,
    SnapshotSchedule
);

/// The repository reports the conditions of its recycle bin.
impl HasConditions for DeletedSnapshot {
    fn conditions(&self) -> &[Condition] {
        &[]
    }
}

/// A condition type. Dereferences to its name.
#[derive(Debug, PartialEq, Eq)]
pub struct Type {
    /// The value of the condition's `type`.
    pub name: &'static str,
    /// The kinds that have the condition.
    pub kinds: &'static str,
    /// The status that reports a problem. `None` if `Ready` reports the same problems, or there are none.
    pub problem: Option<bool>,
    /// The severity of that problem, if it is not that of the reason.
    pub severity: Option<Severity>,
    /// The meaning of the status True, as Markdown.
    pub meaning: &'static str,
}

impl std::ops::Deref for Type {
    type Target = str;

    fn deref(&self) -> &str {
        self.name
    }
}

impl std::fmt::Display for Type {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.name)
    }
}

impl PartialEq<&Type> for String {
    fn eq(&self, kind: &&Type) -> bool {
        self == kind.name
    }
}

macro_rules! types {
    ($($constant:ident: $name:literal, $kinds:expr, $problem:expr, $severity:expr, $meaning:literal;)*) => {
        $(#[doc = $meaning] pub const $constant: &Type =
            &Type { name: $name, kinds: $kinds, problem: $problem, severity: $severity, meaning: $meaning };)*
        /// Every condition type.
        pub const TYPES: &[&Type] = &[$($constant),*];
    };
}

const REPOSITORIES: &str = "Repository, ClusterRepository";

types! {
    READY: "Ready", "all kinds", Some(false), None, "The object has reached its desired state, which can be `Suspended`.";
    RECONCILING: "Reconciling", "all kinds", None, None, "Reconciliation is in progress.";
    STALLED: "Stalled", "all kinds", Some(true), None, "Progress requires user action.";
    BOOTSTRAPPED: "Bootstrapped", REPOSITORIES, None, None, "The repository was connected or created, and its unique ID is known.";
    BACKEND_REACHABLE: "BackendReachable", REPOSITORIES, Some(false), Some(Severity::Warning), "The last health probe succeeded. After `spec.health.probe.failureThreshold` consecutive failures, the repository is Degraded.";
    MASS_DELETION_HELD: "MassDeletionHeld", REPOSITORIES, Some(true), None, "Deletions need approval, and the message has the command. The repository stays Ready.";
    EXPIRY_HELD: "ExpiryHeld", REPOSITORIES, Some(true), None, "Backups in the recycle bin cannot expire without approval, and the message has the command.";
    HISTORY_AT_RISK: "HistoryAtRisk", REPOSITORIES, Some(true), None, "A source will lose more than half of its days of history when the recycle bin is emptied.";
    DELETION_JOBS_FAILING: "DeletionJobsFailing", REPOSITORIES, Some(true), Some(Severity::Error), "Delete Jobs cannot start or connect. They are retried, and the failures do not count against individual Snapshots.";
    JOURNAL_INCOMPLETE: "JournalIncomplete", REPOSITORIES, Some(true), None, "Adoption is paused because the record of retained backups is incomplete.";
    DAMAGE_FOUND: "DamageFound", REPOSITORIES, Some(true), Some(Severity::Warning), "A verification, restore or backup found missing or corrupt data, most recently at `lastTransitionTime`. Backups check the data that they reuse, until every policy of the repository has passed a later verification.";
    STATUS_REJECTED: "StatusRejected", REPOSITORIES, Some(true), None, "The status may be outdated, because the API server has rejected an update in the last 10 minutes.";
    STORAGE_AT_RISK: "StorageAtRisk", REPOSITORIES, Some(true), None, "Deleting the namespace would delete the volume that stores the backups.";
    SHARED_REPOSITORY: "SharedRepository", REPOSITORIES, Some(true), None, "Another object points to the same storage location, or to one that overlaps it.";
    KOPIA_RETENTION_ENABLED: "KopiaRetentionEnabled", REPOSITORIES, Some(true), None, "kopia's own retention policies apply to this cluster's backups.";
    PARAMETERS_REJECTED: "ParametersRejected", REPOSITORIES, Some(true), None, "`spec.parameters` could not be applied. The repository remains usable, and each probe retries.";
    INDEX_BLOB_HEALTH: "IndexBlobHealth", REPOSITORIES, Some(false), None, "kopia has at most `spec.health.indexBlobWarnThreshold` index blobs.";
    MAINTENANCE_CONFIGURED: "MaintenanceConfigured", REPOSITORIES, Some(false), Some(Severity::Warning), "A Maintenance refers to the repository, and either runs or leaves the work to an active client. Without maintenance, deleting backups never frees storage.";
    SERVER_READY: "ServerReady", REPOSITORIES, Some(false), Some(Severity::Warning), "kopia's web UI is running.";
    SERVER_UNPROTECTED: "ServerUnprotected", REPOSITORIES, Some(true), None, "kopia's web UI is writable or has no login.";
    SOURCES_READY: "SourcesReady", "SnapshotPolicy", Some(false), None, "Every source PVC exists and supports the copy method. `Ready` does not depend on this, so a GitOps rollout can create the PVCs later.";
    RESTORABLE: "Restorable", "SnapshotPolicy", Some(false), Some(Severity::Warning), "Only set to False, if a restore of the newest backup needs root and the namespace does not allow root movers.";
    SOURCE_SHRANK: "SourceShrank", "SnapshotPolicy", None, None, "Retention keeps a backup because a later one was much smaller, or is of a re-created PVC. `kubectl holdfast doctor` says whether the loss still needs attention.";
    IDENTITY_CHANGE_HELD: "IdentityChangeHeld", "SnapshotPolicy", Some(true), None, "A change of username, hostname or path needs approval.";
    ADOPTION_CONFLICT: "AdoptionConflict", "SnapshotPolicy", Some(true), None, "Another policy has the same identity, so neither adopts backups.";
    ADOPTION_HELD: "AdoptionHeld", "SnapshotPolicy", Some(true), None, "Adoption is paused because information needed to adopt safely is missing.";
    VERIFIED: "Verified", "SnapshotPolicy", Some(false), None, "The last verification completed and found no damage.";
    TIMEZONE_DEFAULT_AMBIGUOUS: "TimezoneDefaultAmbiguous", "SnapshotSchedule", Some(true), None, "The repositories of the selected policies have conflicting `scheduleDefaults`.";
    FANOUT_CAPPED: "FanoutCapped", "SnapshotSchedule", Some(true), None, "The selector matches too many policies.";
    DELETION_HELD: "DeletionHeld", "Snapshot", Some(true), None, "The deletion is part of a mass deletion that needs approval.";
    DELETION_BLOCKED: "DeletionBlocked", "Snapshot", Some(true), None, "The deletion is waiting, but needs no approval.";
    VANISHED: "Vanished", "Snapshot", Some(true), None, "The data is missing from the repository, although Holdfast did not delete it.";
    UNREACHABLE: "Unreachable", "Snapshot", None, None, "No repository object that the namespace may use is connected to the backup's storage, and the message says how to reconnect. False while restores read a replica or a read-only object instead.";
    STATUS_LOST: "StatusLost", "Snapshot", Some(true), None, "Another tool restored the object without its status, so the backup does not run.";
    PINNED: "Pinned", "Snapshot", Some(false), None, "The backup is pinned in the repository. Unknown while a pin Job runs, and absent if no pin was requested.";
    SECURITY_CONTEXT_COMPATIBLE: "SecurityContextCompatible", "Snapshot", Some(false), None, "Only set to False, if the backup lacks unreadable or replaced files.";
    HOOKS_SUCCEEDED: "HooksSucceeded", "Snapshot", Some(false), None, "The policy's hooks succeeded.";
    CREDENTIALS_AVAILABLE: "CredentialsAvailable", "Snapshot", None, None, "The Secrets of the backup Job exist.";
    SOURCE_PVC_AVAILABLE: "SourcePvcAvailable", "Snapshot", None, None, "The source PVC exists, and the node has not refused to mount it.";
    SOURCE_STAGED: "SourceStaged", "Snapshot", None, None, "The temporary copy of the source was created.";
    MOVER_PERMITTED: "MoverPermitted", "Snapshot, Restore", None, None, "The namespace allows the requested privileged mover. Absent if no privileges were requested.";
    RESTORE_REFERENT_AVAILABLE: "RestoreReferentAvailable", "Restore", None, None, "The referenced source and target exist.";
    LEASE_OWNED: "LeaseOwned", "Maintenance", None, None, "This Maintenance is the maintenance owner of the kopia repository.";
    BACKUP_REJECTED: "BackupRejected", "Plan", Some(true), None, "The backup quota rejected the last scheduled BackupJob. Removed when one is admitted.";
    VERSIONED: "Versioned", "BackupStore", None, None, "The bucket keeps old object versions, which listings do not see.";
}

/// Returns the condition message for a Secret that the operator cannot read because the API server responded with
/// 403 Forbidden. `cause` is the message of that response.
#[must_use]
pub fn secret_forbidden(namespace: &str, name: &str, cause: &str) -> String {
    format!(
        "The operator may not read Secret {namespace}/{name}: {}. Add the Secret's name to the Helm value \
         rbac.secrets.",
        cause.trim_end_matches('.')
    )
}

/// Maximum length of a condition message, in bytes.
pub const MESSAGE_LIMIT: usize = 32_768;

/// Finds a condition by type.
#[must_use]
pub fn get<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|c| c.type_ == kind)
}

/// Whether a condition is present and `True`.
#[must_use]
pub fn is_true(conditions: &[Condition], kind: &str) -> bool {
    get(conditions, kind).is_some_and(|c| c.status == "True")
}

/// Whether the condition reports a suspended object. Such an object is in its desired state, so it is `Ready` and passes
/// the health checks of GitOps tools.
#[must_use]
pub fn is_suspended(condition: &Condition) -> bool {
    condition.type_ == READY && condition.status == "True" && condition.reason == Reason::Suspended
}

fn is_transient(reason: &str) -> bool {
    Reason::parse(reason).is_some_and(|reason| reason.severity() == Severity::Transient)
}

/// The `status` of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConditionStatus {
    /// The condition holds.
    True,
    /// The condition does not hold.
    False,
    /// The controller cannot tell yet.
    Unknown,
}

impl ConditionStatus {
    /// The value as it is stored.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::True => "True",
            Self::False => "False",
            Self::Unknown => "Unknown",
        }
    }
}

impl From<bool> for ConditionStatus {
    fn from(is_true: bool) -> Self {
        if is_true { Self::True } else { Self::False }
    }
}

/// Sets one condition, and returns whether anything changed. `lastTransitionTime` moves when the status changes or the
/// reason becomes [`Severity::Transient`], so that the duration of a wait excludes the work before it.
pub fn set(
    conditions: &mut Vec<Condition>,
    kind: &Type,
    status: ConditionStatus,
    reason: impl Into<Reason>,
    message: &str,
    generation: Option<i64>,
    now: Timestamp,
) -> bool {
    // The API server stores whole seconds; finer precision would not round-trip.
    let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
    let mut new = Condition {
        type_: kind.name.to_owned(),
        status: status.as_str().to_owned(),
        reason: reason.into().as_str().to_owned(),
        message: message[..message.floor_char_boundary(MESSAGE_LIMIT)].to_owned(),
        observed_generation: generation,
        last_transition_time: Time(now),
    };

    let Some(old) = conditions.iter_mut().find(|c| c.type_ == kind) else {
        conditions.push(new);
        return true;
    };

    let starts_waiting = old.reason != new.reason && is_transient(&new.reason) && !is_transient(&old.reason);
    if old.status == new.status && !starts_waiting {
        new.last_transition_time = old.last_transition_time.clone();
    }

    let changed = *old != new;
    *old = new;
    changed
}

/// The three conditions that kstatus reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kstatus {
    /// [`READY`].
    pub ready: bool,
    /// [`RECONCILING`].
    pub reconciling: bool,
    /// [`STALLED`].
    pub stalled: bool,
}

impl Kstatus {
    /// Sets all three conditions with the same reason and message.
    pub fn set(
        self,
        conditions: &mut Vec<Condition>,
        reason: impl Into<Reason>,
        message: &str,
        generation: Option<i64>,
        now: Timestamp,
    ) {
        let reason = reason.into();
        for (kind, status) in [
            (READY, self.ready),
            (RECONCILING, self.reconciling),
            (STALLED, self.stalled),
        ] {
            set(conditions, kind, status.into(), reason, message, generation, now);
        }
    }
}

/// Removes one condition. Returns whether it was there.
pub fn clear(conditions: &mut Vec<Condition>, kind: &str) -> bool {
    let before = conditions.len();
    conditions.retain(|c| c.type_ != kind);
    conditions.len() != before
}

#[cfg(test)]
mod tests {
    use super::ConditionStatus::{False, True};
    use super::*;

    #[test]
    fn wait_is_timed_from_its_first_transient_reason() {
        let mut list = Vec::new();
        for (second, reason, since) in [
            (100, Reason::Running, 100),
            (200, Reason::WaitingForVolume, 200),
            (300, Reason::PodNotStarted, 200),
        ] {
            let now = Timestamp::from_second(second).expect("time");
            set(&mut list, READY, False, reason, "", None, now);
            assert_eq!(list[0].last_transition_time.0.as_second(), since);
        }
    }

    #[test]
    fn transition_time_changes_with_status() {
        let t0 = Timestamp::from_second(100).expect("time");
        let t1 = Timestamp::from_second(200).expect("time");
        let mut list = Vec::new();
        assert!(set(&mut list, READY, False, Reason::Running, "a", Some(1), t0));
        assert!(
            !set(&mut list, READY, False, Reason::Running, "a", Some(1), t1),
            "no change, nothing to write"
        );
        assert!(set(&mut list, READY, False, Reason::Succeeded, "a", Some(1), t1));
        assert_eq!(list[0].last_transition_time.0, t0);
        assert!(set(&mut list, READY, True, Reason::Succeeded, "a", Some(1), t1));
        assert_eq!(list[0].last_transition_time.0, t1);
    }
}
