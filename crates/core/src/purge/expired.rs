//! The last checks before the data of an expired bin entry is deleted (`docs/design/bin.md#expiry`).
//!
//! The entry's Snapshot has already passed the deletion rules, so schedules and the breaker do not apply.

use super::batch::Candidate;
use crate::deletion::{
    DeleteReason, DeletionQueue, DeletionVerdict, JobNamespace, OrphanReason, RepositoryFacts, RepositoryKey,
    RetainReason, Wait,
};
use crate::ids::SnapshotId;
use jiff::Timestamp;

/// A DeletedSnapshot whose data is due for deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiredEntry {
    /// UID of the DeletedSnapshot, not of its Snapshot.
    pub uid: String,
    pub snapshot_id: SnapshotId,
    /// When the snapshot entered the bin.
    pub deleted_at: Timestamp,
    /// The object through which to delete. `None` if it excludes the namespace or does not have the data.
    pub repository: Option<RepositoryKey>,
    pub job_namespace: JobNamespace,
    /// A Snapshot that is neither terminating nor discovered records the same ID.
    pub shared: bool,
    /// A delete Job refused the deletion, for example because the snapshot is pinned.
    pub refused: bool,
    /// The number of failed attempts.
    pub attempts: u32,
    pub next_attempt_at: Option<Timestamp>,
    /// Whether the entry gets a delete Job of its own, because every batch that contained it crashed ([`super::split`]).
    pub isolated: bool,
    /// Bytes that this entry adds to the job spec.
    pub document_bytes: usize,
}

impl ExpiredEntry {
    /// The verdict, unless a delete Job with this entry may have started.
    pub(crate) fn verdict(&self, queue: &DeletionQueue) -> DeletionVerdict {
        if queue.crd_terminating {
            DeletionVerdict::Orphan(OrphanReason::ApiGoingAway)
        } else if self.refused {
            DeletionVerdict::Retain(RetainReason::PruneCancelled)
        } else if self.shared {
            DeletionVerdict::Retain(RetainReason::SharedSnapshot)
        } else if self.repository.is_none() {
            DeletionVerdict::Orphan(OrphanReason::RepositoryUnknown)
        } else if self.repository_in(queue).is_none() {
            DeletionVerdict::Wait(Wait::RepositoryMismatch)
        } else {
            match self.job_namespace {
                JobNamespace::Active => DeletionVerdict::Delete(DeleteReason::Expired),
                JobNamespace::Terminating | JobNamespace::NotSet => {
                    DeletionVerdict::Orphan(OrphanReason::JobNamespaceUnavailable)
                }
                JobNamespace::Unknown => DeletionVerdict::Wait(Wait::JobNamespaceUnknown),
            }
        }
    }

    pub(crate) fn repository_in<'a>(&self, queue: &'a DeletionQueue) -> Option<&'a RepositoryFacts> {
        let key = self.repository.as_ref()?;
        queue
            .repositories
            .iter()
            .find(|repository| repository.key == *key)
    }

    pub(crate) fn candidate<'a>(&'a self, queue: &'a DeletionQueue) -> Option<Candidate<'a>> {
        Some(Candidate {
            uid: &self.uid,
            repository: self.repository_in(queue)?,
            reason: DeleteReason::Expired,
            deleted_at: self.deleted_at,
            first_seen: self.deleted_at,
            attempts: self.attempts,
            next_attempt_at: self.next_attempt_at,
            isolated: self.isolated,
            document_bytes: self.document_bytes,
        })
    }
}
