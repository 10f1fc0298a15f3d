//! Status condition types, and helpers that update a list of conditions.
//!
//! `lastTransitionTime` changes only with the condition's status. Setting an identical condition reports no
//! change, so callers can skip the write and the event.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};

/// Start of the message for an unfinished Job whose pod is not running. The reason is the same as for a running
/// Job, so `kubectl holdfast doctor` relies on this prefix.
pub const WAITING_FOR_JOB_PREFIX: &str = "Waiting for Job";

// One reason can have several causes, so `kubectl holdfast doctor` searches the condition message for the following
// text to choose a remedy.

/// Text in a `MissingCredentialsSecret` or `SecretUnusable` message when the Secret does not exist. `doctor`
/// suggests creating the Secret.
pub const SECRET_MISSING_PHRASE: &str = "does not exist";
/// Text in a `MissingCredentialsKey` or `SecretUnusable` message when a key of the Secret is missing, empty or
/// invalid. `doctor` suggests setting the key.
pub const SECRET_KEY_PHRASE: &str = "has no valid value for key";
/// Text in a [`secret_forbidden`] message. `doctor` suggests extending the Helm value `rbac.secrets`.
pub const SECRET_FORBIDDEN_PHRASE: &str = "may not read";
/// Text in a `CredentialProjectionNotAllowed` message when this Helm value is false. `doctor` suggests enabling the
/// Helm value.
pub const PROJECTION_HELM_VALUE: &str = "features.credentialProjection.enabled";
/// Text in a `CredentialProjectionNotAllowed` message when this ClusterRepository field is false. `doctor` suggests
/// enabling the field.
pub const PROJECTION_ALLOWED_FIELD: &str = "spec.credentialProjection.allowed";

/// Returns the condition message for a Secret that the operator cannot read because the API server responded with
/// 403 Forbidden. `cause` is the message of that response.
#[must_use]
pub fn secret_forbidden(namespace: &str, name: &str, cause: &str) -> String {
    format!(
        "The operator {SECRET_FORBIDDEN_PHRASE} Secret {namespace}/{name}: {}. Add the Secret's name to the Helm \
         value rbac.secrets.",
        cause.trim_end_matches('.')
    )
}

/// kstatus: the object has reached its desired state.
pub const READY: &str = "Ready";
/// kstatus: reconciliation is in progress.
pub const RECONCILING: &str = "Reconciling";
/// kstatus: progress requires user action.
pub const STALLED: &str = "Stalled";
/// Repository: connected or created successfully.
pub const BOOTSTRAPPED: &str = "Bootstrapped";
/// Repository: a mass deletion is held until a user acknowledges it.
pub const MASS_DELETION_HELD: &str = "MassDeletionHeld";
/// Repository: its delete Jobs cannot start or connect.
pub const DELETION_JOBS_FAILING: &str = "DeletionJobsFailing";
/// Repository: deleting the namespace would delete the volume that stores the backups.
pub const STORAGE_AT_RISK: &str = "StorageAtRisk";
/// Repository: False if kopia has more index blobs than `spec.health.indexBlobWarnThreshold`.
pub const INDEX_BLOB_HEALTH: &str = "IndexBlobHealth";
/// Repository: kopia's web UI is running.
pub const SERVER_READY: &str = "ServerReady";
/// Repository: kopia's web UI is writable or requires no login.
pub const SERVER_UNPROTECTED: &str = "ServerUnprotected";
/// Repository: other objects point to the same physical repository.
pub const SHARED_REPOSITORY: &str = "SharedRepository";
/// SnapshotPolicy: retention would delete too much history within a day and awaits approval.
pub const MASS_PRUNE_HELD: &str = "MassPruneHeld";
/// SnapshotPolicy: retention keeps a snapshot because a later backup was much smaller.
pub const SOURCE_SHRANK: &str = "SourceShrank";
/// SnapshotPolicy: a change of username, hostname or path awaits approval.
pub const IDENTITY_CHANGE_HELD: &str = "IdentityChangeHeld";
/// Repository: adoption is paused because the journal of retained snapshots is incomplete.
pub const JOURNAL_INCOMPLETE: &str = "JournalIncomplete";
/// SnapshotPolicy: another policy has the same identity, so neither adopts snapshots.
pub const ADOPTION_CONFLICT: &str = "AdoptionConflict";
/// SnapshotPolicy: adoption is paused because information needed to adopt safely is missing.
pub const ADOPTION_HELD: &str = "AdoptionHeld";
/// Snapshot: the mass-deletion breaker holds the deletion.
pub const DELETION_HELD: &str = "DeletionHeld";
/// Snapshot: the deletion waits for a reason other than the breaker.
pub const DELETION_BLOCKED: &str = "DeletionBlocked";
/// Snapshot: the data is missing from the repository, although Holdfast did not delete it.
pub const VANISHED: &str = "Vanished";
/// Snapshot: False if unreadable files were skipped, as `errorHandling` allows.
pub const SECURITY_CONTEXT_COMPATIBLE: &str = "SecurityContextCompatible";
/// Snapshot: pinned in the repository. Unknown while a pin Job runs.
pub const PINNED: &str = "Pinned";
/// Snapshot: restored by another tool without its status, so the backup is not run.
pub const STATUS_LOST: &str = "StatusLost";
/// Snapshot: the mover's Secret and ServiceAccount exist.
pub const CREDENTIALS_AVAILABLE: &str = "CredentialsAvailable";
/// Snapshot: the source PVC exists.
pub const SOURCE_PVC_AVAILABLE: &str = "SourcePvcAvailable";
/// Snapshot: the temporary copy of the source has been created.
pub const SOURCE_STAGED: &str = "SourceStaged";
/// Snapshot: whether the hooks that have run so far succeeded.
pub const HOOKS_SUCCEEDED: &str = "HooksSucceeded";
/// SnapshotPolicy: the last verification completed and found no damage.
pub const VERIFIED: &str = "Verified";
/// Snapshot and Restore: the namespace allows the requested privileged mover.
pub const MOVER_PERMITTED: &str = "MoverPermitted";
/// Restore: the referenced source and target exist.
pub const RESTORE_REFERENT_AVAILABLE: &str = "RestoreReferentAvailable";

/// SnapshotSchedule: the repositories of its policies have conflicting `scheduleDefaults`.
pub const TIMEZONE_DEFAULT_AMBIGUOUS: &str = "TimezoneDefaultAmbiguous";
/// SnapshotSchedule: the selector matches too many policies.
pub const FANOUT_CAPPED: &str = "FanoutCapped";
/// Maintenance: the repository records this Maintenance as its maintenance owner.
pub const LEASE_OWNED: &str = "LeaseOwned";
/// Repository: the last health probe succeeded.
pub const BACKEND_REACHABLE: &str = "BackendReachable";
/// Repository: kopia's own retention policies would expire this cluster's snapshots.
pub const KOPIA_RETENTION_ENABLED: &str = "KopiaRetentionEnabled";
/// Repository: `spec.parameters` could not be applied.
pub const PARAMETERS_REJECTED: &str = "ParametersRejected";
/// Repository: a Maintenance refers to the repository.
pub const MAINTENANCE_CONFIGURED: &str = "MaintenanceConfigured";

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

/// Sets one condition. Returns whether anything changed; `lastTransitionTime` moves only with the status.
pub fn set(
    conditions: &mut Vec<Condition>,
    kind: &str,
    status: bool,
    reason: &str,
    message: &str,
    generation: Option<i64>,
    now: Timestamp,
) -> bool {
    let mut message = message.to_owned();
    if message.len() > MESSAGE_LIMIT {
        let mut end = MESSAGE_LIMIT;
        while !message.is_char_boundary(end) {
            end -= 1;
        }
        message.truncate(end);
    }
    let status = if status { "True" } else { "False" };
    // The API server stores whole seconds; finer precision would not round-trip.
    let now = Timestamp::from_second(now.as_second()).unwrap_or(now);
    match conditions.iter_mut().find(|c| c.type_ == kind) {
        Some(c) => {
            let changed = c.status != status
                || c.reason != reason
                || c.message != message
                || c.observed_generation != generation;
            if c.status != status {
                c.last_transition_time = Time(now);
            }
            c.status = status.to_owned();
            c.reason = reason.to_owned();
            c.message = message;
            c.observed_generation = generation;
            changed
        }
        None => {
            conditions.push(Condition {
                type_: kind.to_owned(),
                status: status.to_owned(),
                reason: reason.to_owned(),
                message,
                observed_generation: generation,
                last_transition_time: Time(now),
            });
            true
        }
    }
}

/// Like [`set`], with status `Unknown`.
pub fn set_unknown(
    conditions: &mut Vec<Condition>,
    kind: &str,
    reason: &str,
    message: &str,
    generation: Option<i64>,
    now: Timestamp,
) -> bool {
    let was_unknown = get(conditions, kind).is_some_and(|c| c.status == "Unknown");
    let since = get(conditions, kind).map(|c| c.last_transition_time.clone());
    let changed = set(conditions, kind, false, reason, message, generation, now);
    if let Some(condition) = conditions.iter_mut().find(|c| c.type_ == kind) {
        "Unknown".clone_into(&mut condition.status);
        let moved = Timestamp::from_second(now.as_second()).unwrap_or(now);
        condition.last_transition_time = match since {
            Some(since) if was_unknown => since,
            Some(_) | None => Time(moved),
        };
    }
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
        reason: &str,
        message: &str,
        generation: Option<i64>,
        now: Timestamp,
    ) {
        for (kind, status) in [
            (READY, self.ready),
            (RECONCILING, self.reconciling),
            (STALLED, self.stalled),
        ] {
            set(conditions, kind, status, reason, message, generation, now);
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
    use super::*;

    #[test]
    fn transition_time_changes_only_with_status() {
        let t0 = Timestamp::from_second(100).expect("time");
        let t1 = Timestamp::from_second(200).expect("time");
        let mut list = Vec::new();
        assert!(set(&mut list, READY, false, "A", "a", Some(1), t0));
        assert!(
            !set(&mut list, READY, false, "A", "a", Some(1), t1),
            "no change, nothing to write"
        );
        assert!(set(&mut list, READY, false, "B", "a", Some(1), t1));
        assert_eq!(list[0].last_transition_time.0, t0);
        assert!(set(&mut list, READY, true, "B", "a", Some(1), t1));
        assert_eq!(list[0].last_transition_time.0, t1);
    }
}
