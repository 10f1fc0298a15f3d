//! The DeletedSnapshot resource: an entry in a repository's recycle bin (`docs/design/bin.md`).

use crate::audit::DeletedBy;
use crate::names;
use crate::shared::{Identity, RepositoryRef};
use crate::snapshot::{DeletionStatus, Stats, Timing};
use holdfast_core::ids::{RepositoryId, SnapshotId};
use jiff::Timestamp;
use kube::{CustomResource, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// DeletedSnapshot is a backup in the recycle bin. The operator creates it when a Snapshot is deleted, and deletes the
/// data after `expiresAt`. To get the Snapshot back, set the annotation `kopiur.home-operations.com/undelete`.
#[derive(Debug, Clone, PartialEq, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "kopiur.home-operations.com",
    version = "v1alpha1",
    kind = "DeletedSnapshot",
    plural = "deletedsnapshots",
    shortname = "delsnap",
    namespaced,
    status = "DeletedSnapshotStatus",
    derive = "PartialEq",
    printcolumn = r#"{"name":"Policy","type":"string","jsonPath":".spec.snapshot.policy"}"#,
    printcolumn = r#"{"name":"PVC","type":"string","jsonPath":".spec.snapshot.pvc"}"#,
    printcolumn = r#"{"name":"Taken","type":"date","jsonPath":".spec.snapshot['dataTime','timing.startTime']"}"#,
    printcolumn = r#"{"name":"Cause","type":"string","jsonPath":".spec.cause"}"#,
    printcolumn = r#"{"name":"Deleted By","type":"string","jsonPath":".spec.snapshot.deletedBy.user"}"#,
    printcolumn = r#"{"name":"Expires","type":"string","jsonPath":".spec.expiresAt"}"#,
    printcolumn = r#"{"name":"Held","type":"string","jsonPath":".status.hold.reason"}"#,
    printcolumn = r#"{"name":"Snapshot","type":"string","priority":1,"jsonPath":".spec.snapshot.id"}"#,
    printcolumn = r#"{"name":"Age","type":"date","jsonPath":".metadata.creationTimestamp"}"#
)]
#[serde(rename_all = "camelCase")]
pub struct DeletedSnapshotSpec {
    /// Why the backup was deleted. Can change only from Routine to Flood.
    pub cause: Cause,
    /// Earliest time at which the data is deleted. Can only be postponed.
    pub expires_at: Timestamp,
    /// The deleted Snapshot and its data. Immutable.
    pub snapshot: BinnedSnapshot,
}

/// Why a backup is in the bin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub enum Cause {
    /// Retention pruned it, and the rules that last kept it would have too.
    Routine,
    /// Retention pruned it after its rules changed or its pin was removed.
    RetentionChange,
    /// Retention pruned it after adopting backups.
    Adoption,
    /// Many new backups displaced it, together with much of its source's history.
    Flood,
    /// A user or another controller deleted it.
    External,
    /// A value from a newer release. Treated like External.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl Cause {
    /// The value in `spec.cause` and in the `prune-cause` annotation.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Routine => "Routine",
            Self::RetentionChange => "RetentionChange",
            Self::Adoption => "Adoption",
            Self::Flood => "Flood",
            Self::External => "External",
            Self::Unknown => "Unknown",
        }
    }
}

/// What the bin records about a deleted Snapshot.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BinnedSnapshot {
    /// Name of the Snapshot.
    pub name: String,
    /// Namespace of the Snapshot. If that namespace cannot hold this object, the operator's namespace does.
    pub namespace: String,
    /// UID of the Snapshot.
    pub uid: String,
    /// Time the backup entered the bin.
    pub deleted_at: Timestamp,
    /// Who deleted the Snapshot. Unset for a prune.
    pub deleted_by: Option<Box<DeletedBy>>,
    /// Name of the SnapshotPolicy.
    pub policy: Option<String>,
    /// Name of the PVC that was backed up.
    pub pvc: Option<String>,
    /// The Snapshot's `original-name` annotation.
    pub original_name: Option<String>,
    /// The Snapshot's `run` label.
    pub run: Option<String>,
    /// Repository or ClusterRepository that holds the data.
    pub repository: RepositoryRef,
    /// Unique ID of the physical repository.
    #[schemars(with = "String")]
    pub unique_id: RepositoryId,
    /// Hash of the storage location. A replica has the same unique ID but another location.
    pub storage: String,
    /// The Snapshot recorded no unique ID, so its data may be in another repository.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unverified: bool,
    /// Snapshot ID in the repository.
    #[schemars(with = "String")]
    pub id: SnapshotId,
    /// Username, hostname and path of the backup.
    pub identity: Identity,
    /// Description stored with the backup.
    pub description: Option<String>,
    /// The Snapshot's `status.dataTime`.
    pub data_time: Option<Timestamp>,
    /// Start and end of the backup.
    #[serde(default)]
    pub timing: Timing,
    /// Size and file counts of the backup.
    pub stats: Option<Stats>,
    /// The Snapshot's `status.provenance`.
    pub provenance: Option<String>,
    /// The Snapshot's `spec.pin`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pin: bool,
    /// The backup is pinned in the repository.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pinned: bool,
    /// Holdfast set the pin in the repository.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pinned_by_operator: bool,
    /// The backup skipped unreadable files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
    /// The backup was taken before a rollback, of data that the user wanted to discard.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub safety_backup: bool,
    /// The pod that restarted between the hooks, so that the backup may be inconsistent.
    pub restarted_pod: Option<String>,
    /// The Snapshot had the condition `Vanished`, so the repository may lack the backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub vanished: bool,
    /// The Snapshot had the `undelete` annotation, so this entry never expires.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undelete: bool,
}

/// Observed state of a bin entry.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeletedSnapshotStatus {
    /// Repository object that has taken the place of `spec.snapshot.repository`.
    pub repository: Option<RepositoryRef>,
    /// Set while the entry cannot expire without approval.
    pub hold: Option<Hold>,
    /// Time an approval ended the hold. The entry still expires on its own date.
    pub approved_at: Option<Timestamp>,
    /// Status of deleting the data after expiry.
    pub deletion: Option<DeletionStatus>,
}

/// A hold on the expiry of a bin entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Hold {
    /// Why the entry needs approval.
    pub reason: HoldReason,
    /// Time the hold began. Only an approval that the operator first sees later covers the entry.
    pub since: Timestamp,
}

/// Why a bin entry cannot expire without approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum HoldReason {
    /// It is the best stored backup of a PVC that a policy backs up, or the last one before a PVC lost data.
    LastSnapshot,
    /// Emptying the bin would leave too many days without a backup.
    ThresholdExceeded,
    /// A reason from a newer release. Only an approval ends the hold.
    #[serde(other)]
    Unknown,
}

impl DeletedSnapshot {
    /// The repository object through which the data is read and deleted.
    #[must_use]
    pub fn repository(&self) -> &RepositoryRef {
        let successor = self.status.as_ref().and_then(|status| status.repository.as_ref());
        successor.unwrap_or(&self.spec.snapshot.repository)
    }

    /// The hold on the entry's expiry, if any.
    #[must_use]
    pub fn hold(&self) -> Option<&Hold> {
        self.status.as_ref()?.hold.as_ref()
    }

    /// The time to record in the annotation [`names::HOLD_ENDED_AT`] when this backup is undeleted or its hold is lifted.
    /// That is `now` if it is held as `ThresholdExceeded`, and otherwise the annotation's present value.
    #[must_use]
    pub fn hold_ended_at(&self, now: Timestamp) -> Option<String> {
        match self.hold() {
            Some(hold) if hold.reason == HoldReason::ThresholdExceeded => Some(format!("{now:.0}")),
            Some(_) | None => self.annotations().get(names::HOLD_ENDED_AT).cloned(),
        }
    }

    /// Whether an approver ended a hold on this entry.
    #[must_use]
    pub fn is_approved(&self) -> bool {
        self.status.as_ref().is_some_and(|s| s.approved_at.is_some())
    }

    /// Whether a user asked for the Snapshot back. Takes precedence over expiry and `delete-now`.
    #[must_use]
    pub fn is_undelete_requested(&self) -> bool {
        self.spec.snapshot.undelete || self.annotations().contains_key(names::UNDELETE)
    }

    /// Whether retention asked for the Snapshot back, because the policy's rules keep the backup.
    #[must_use]
    pub fn is_wanted_by_retention(&self) -> bool {
        let value = self.annotations().get(names::UNDELETE);
        value.is_some_and(|value| value == names::UNDELETE_BY_RETENTION)
    }

    /// Whether retention put the backup into the bin.
    #[must_use]
    pub fn was_pruned(&self) -> bool {
        !matches!(self.spec.cause, Cause::External | Cause::Unknown)
    }

    /// Whether retention pruned the backup, and no user has asked to delete it.
    #[must_use]
    pub fn is_prune(&self) -> bool {
        self.was_pruned() && !self.is_delete_now_requested()
    }

    /// Whether this is a prune that is neither routine nor approved.
    #[must_use]
    pub fn is_unusual_prune(&self) -> bool {
        self.is_prune() && self.spec.cause != Cause::Routine && !self.is_approved()
    }

    /// Whether an approver asked to delete the data now. The request has no effect on a pinned backup.
    #[must_use]
    pub fn is_delete_now_requested(&self) -> bool {
        self.annotations().contains_key(names::DELETE_NOW) && !self.is_pinned()
    }

    /// Whether the backup was pinned, by `spec.pin` or directly in the repository.
    #[must_use]
    pub fn is_pinned(&self) -> bool {
        self.spec.snapshot.pin || self.spec.snapshot.pinned
    }

    /// The time that the backup's data is from.
    #[must_use]
    pub fn data_time(&self) -> Option<Timestamp> {
        let binned = &self.spec.snapshot;
        binned.data_time.or(binned.timing.start_time)
    }

    /// Whether a Job is deleting the data.
    #[must_use]
    pub fn has_delete_job(&self) -> bool {
        let deletion = self.status.as_ref().and_then(|status| status.deletion.as_ref());
        deletion.is_some_and(|deletion| deletion.job.is_some() && deletion.outcome.is_none())
    }

    /// When the backup ended or, if that is unknown, started or was deleted.
    #[must_use]
    pub fn ended_at(&self) -> Timestamp {
        let BinnedSnapshot {
            timing, deleted_at, ..
        } = &self.spec.snapshot;
        timing.end_time.or(timing.start_time).unwrap_or(*deleted_at)
    }

    /// Logical size of the backup in bytes, or 0 if unknown.
    #[must_use]
    pub fn size_bytes(&self) -> i64 {
        let stats = self.spec.snapshot.stats.as_ref();
        stats.map_or(0, |stats| stats.size_bytes.max(0))
    }
}
