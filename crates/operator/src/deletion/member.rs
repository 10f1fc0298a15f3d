//! The two kinds of object in a deletion queue (`docs/design/deletion.md#deletion-queues`).

use crate::cache::keys::ObjectKey;
use crate::cache::recycle_bin::{SourceKey, policy_key};
use crate::cache::views::SnapshotView;
use holdfast_api::audit::DeletedBy;
use holdfast_api::events::Subject;
use holdfast_api::snapshot::DeletionStatus;
use holdfast_api::{DeletedSnapshot, names};
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::result_codes::ResultCode;
use holdfast_protocol::work::{BatchMember, SourceId};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use kube::core::ObjectMeta;
use std::sync::Arc;

/// `status.deletion.outcome` when a delete Job for this member alone ended without a result.
pub const NO_RESULT: &str = "NoResult";

/// An object whose data a delete Job may delete. Both kinds record the progress in `status.deletion`.
#[derive(Debug, Clone)]
pub enum Member {
    /// A terminating Snapshot.
    Snapshot(Arc<SnapshotView>),
    /// An expired entry of the recycle bin.
    Entry {
        entry: Arc<DeletedSnapshot>,
        /// See [`Member::kept_ids`].
        kept_ids: Vec<SnapshotId>,
    },
}

impl Member {
    pub fn metadata(&self) -> &ObjectMeta {
        match self {
            Self::Snapshot(view) => &view.metadata,
            Self::Entry { entry, .. } => &entry.metadata,
        }
    }

    pub fn uid(&self) -> &str {
        self.metadata().uid.as_deref().unwrap_or_default()
    }

    pub fn key(&self) -> ObjectKey {
        match self {
            Self::Snapshot(view) => view.key(),
            Self::Entry { entry, .. } => ObjectKey::of(&**entry),
        }
    }

    /// The namespace that owns the data. An entry may be stored in the operator's namespace instead.
    pub fn tenant(&self) -> &str {
        match self {
            Self::Snapshot(view) => view.metadata.namespace.as_deref().unwrap_or_default(),
            Self::Entry { entry, .. } => &entry.spec.snapshot.namespace,
        }
    }

    pub fn snapshot(&self) -> Option<&Arc<SnapshotView>> {
        match self {
            Self::Snapshot(view) => Some(view),
            Self::Entry { .. } => None,
        }
    }

    pub fn entry(&self) -> Option<&Arc<DeletedSnapshot>> {
        match self {
            Self::Snapshot(_) => None,
            Self::Entry { entry, .. } => Some(entry),
        }
    }

    /// The SnapshotPolicy that the backup belongs to.
    pub fn policy(&self) -> Option<ObjectKey> {
        match self {
            Self::Snapshot(view) => view.policy(),
            Self::Entry { entry, .. } => policy_key(entry),
        }
    }

    pub fn deleted_at(&self) -> Option<Timestamp> {
        match self {
            Self::Snapshot(view) => view.metadata.deletion_timestamp.as_ref().map(|time| time.0),
            Self::Entry { entry, .. } => Some(entry.spec.snapshot.deleted_at),
        }
    }

    pub fn snapshot_id(&self) -> Option<&SnapshotId> {
        match self {
            Self::Snapshot(view) => view.snapshot_id(),
            Self::Entry { entry, .. } => Some(&entry.spec.snapshot.id),
        }
    }

    pub fn source(&self) -> Option<SourceId> {
        match self {
            Self::Snapshot(view) => view.source(),
            Self::Entry { entry, .. } => Some(SourceKey::of(entry).source),
        }
    }

    pub fn start_time(&self) -> Option<Timestamp> {
        match self {
            Self::Snapshot(view) => view.status.as_ref()?.timing.as_ref()?.start_time,
            Self::Entry { entry, .. } => entry.spec.snapshot.timing.start_time,
        }
    }

    /// The unique ID of the repository in which the snapshot is known to have been.
    pub fn recorded_unique_id(&self) -> Option<&RepositoryId> {
        match self {
            Self::Snapshot(view) => view.recorded_unique_id(),
            Self::Entry { entry, .. } => {
                let snapshot = &entry.spec.snapshot;
                (!snapshot.unverified).then_some(&snapshot.unique_id)
            }
        }
    }

    /// The snapshots that retention, or the review of the bin, kept in place of this one.
    pub fn kept_ids(&self) -> Vec<SnapshotId> {
        match self {
            Self::Snapshot(view) => {
                let ids = view.annotation(names::KEPT_SNAPSHOT_IDS).unwrap_or_default();
                ids.split(',')
                    .filter(|id| !id.is_empty())
                    .map(SnapshotId::from)
                    .collect()
            }
            Self::Entry { kept_ids, .. } => kept_ids.clone(),
        }
    }

    /// The member's part of a delete Job's spec. `None` if the snapshot ID or source is not recorded.
    pub fn job_spec(&self) -> Option<BatchMember> {
        Some(BatchMember {
            uid: self.uid().to_owned(),
            snapshot_id: self.snapshot_id()?.to_owned(),
            source: self.source()?,
            start_time: self.start_time(),
            justified_by: None,
            seen_here: self.recorded_unique_id().is_some(),
        })
    }

    /// The size of [`Self::job_spec`] as an element of a JSON array.
    pub fn document_bytes(&self) -> usize {
        let text = self.job_spec().and_then(|spec| serde_json::to_string(&spec).ok());
        text.map_or(0, |text| text.len() + 1)
    }

    /// `status.deletion`.
    pub fn deletion(&self) -> Option<&DeletionStatus> {
        match self {
            Self::Snapshot(view) => view.status.as_ref()?.deletion.as_ref(),
            Self::Entry { entry, .. } => entry.status.as_ref()?.deletion.as_ref(),
        }
    }

    /// The stored record of who deleted the Snapshot.
    pub fn deleted_by(&self) -> Option<&DeletedBy> {
        match self {
            Self::Snapshot(_) => self.deletion()?.deleted_by.as_deref(),
            Self::Entry { entry, .. } => entry.spec.snapshot.deleted_by.as_deref(),
        }
    }

    pub fn approved_by(&self) -> Option<&str> {
        self.deletion()?.approved_by.as_deref()
    }

    /// The name of the delete Job that the status assigns the member to.
    pub fn assigned_job(&self) -> Option<&str> {
        self.deletion()?.job.as_deref()
    }

    /// Whether the deletion was cancelled, for example because the snapshots kept in its place are missing.
    pub fn is_cancelled(&self) -> bool {
        self.has_outcome(Reason::PruneCancelled.as_str())
    }

    /// Whether the member crashed a delete Job that had no other member.
    pub fn is_isolated(&self) -> bool {
        self.has_outcome(NO_RESULT)
    }

    /// Whether a delete Job found that the snapshot was never in the repository that its policy references.
    pub fn is_never_seen(&self) -> bool {
        self.assigned_job().is_none() && self.has_outcome(ResultCode::NotInRepository.outcome())
    }

    fn has_outcome(&self, outcome: &str) -> bool {
        self.deletion()
            .is_some_and(|deletion| deletion.outcome.as_deref() == Some(outcome))
    }
}

impl From<&Arc<SnapshotView>> for Member {
    fn from(view: &Arc<SnapshotView>) -> Self {
        Self::Snapshot(Arc::clone(view))
    }
}

impl From<DeletedSnapshot> for Member {
    fn from(entry: DeletedSnapshot) -> Self {
        Self::Entry {
            entry: Arc::new(entry),
            kept_ids: Vec::new(),
        }
    }
}

impl Subject for Member {
    fn reference(&self) -> ObjectReference {
        match self {
            Self::Snapshot(view) => view.reference(),
            Self::Entry { entry, .. } => entry.reference(),
        }
    }
}

/// Whether a delete Job confirmed that the data is gone.
pub fn is_confirmed(deletion: Option<&DeletionStatus>) -> bool {
    let outcome = deletion
        .filter(|deletion| deletion.job.is_some())
        .and_then(|deletion| deletion.outcome.as_deref());

    ResultCode::ALL
        .iter()
        .any(|code| code.confirms() && outcome == Some(code.outcome()))
}
