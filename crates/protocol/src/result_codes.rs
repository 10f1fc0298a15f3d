//! Per-snapshot results of a delete Job, encoded as one character each to fit the pod's termination message
//! (`docs/design/deletion.md#results`).
//!
//! A string of the wrong length confirms no deletion.

/// The result of one deletion in a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ResultCode {
    /// `D`: deleted, and a fresh listing no longer has it.
    Deleted,
    /// `A`: already absent, both before and after the batch.
    Absent,
    /// `N`: absent, but the Snapshot never recorded this repository, so its data may be in another one.
    NotInRepository,
    /// `F`: the deletion failed. The outcome's `error` explains the first failure.
    Failed,
    /// `S`: still listed after the deletion seemed to work.
    StillListed,
    /// `M`: not deleted, because the source or start time differs from the Snapshot's status.
    Mismatch,
    /// `R`: not deleted, because the repository's unique id changed.
    RepositoryReplaced,
    /// `C`: not deleted, because another cluster took the snapshot.
    OtherCluster,
    /// `V`: not pruned, because a snapshot that retention meant to keep is missing.
    KeptSnapshotMissing,
    /// `P`: not pruned, because the snapshot is pinned in the repository.
    Pinned,
}

impl ResultCode {
    /// Every result code.
    pub const ALL: [ResultCode; 10] = [
        ResultCode::Deleted,
        ResultCode::Absent,
        ResultCode::NotInRepository,
        ResultCode::Failed,
        ResultCode::StillListed,
        ResultCode::Mismatch,
        ResultCode::RepositoryReplaced,
        ResultCode::OtherCluster,
        ResultCode::KeptSnapshotMissing,
        ResultCode::Pinned,
    ];

    /// The wire encoding.
    #[must_use]
    pub fn to_char(self) -> char {
        match self {
            ResultCode::Deleted => 'D',
            ResultCode::Absent => 'A',
            ResultCode::NotInRepository => 'N',
            ResultCode::Failed => 'F',
            ResultCode::StillListed => 'S',
            ResultCode::Mismatch => 'M',
            ResultCode::RepositoryReplaced => 'R',
            ResultCode::OtherCluster => 'C',
            ResultCode::KeptSnapshotMissing => 'V',
            ResultCode::Pinned => 'P',
        }
    }

    /// Decodes one character. One from a newer mover counts as [`Self::Failed`].
    #[must_use]
    pub fn from_char(c: char) -> Self {
        Self::ALL
            .into_iter()
            .find(|code| code.to_char() == c)
            .unwrap_or(Self::Failed)
    }

    /// Whether the snapshot is confirmed absent, so that the finalizer can be removed.
    #[must_use]
    pub fn confirms(self) -> bool {
        match self {
            ResultCode::Deleted | ResultCode::Absent => true,
            ResultCode::NotInRepository
            | ResultCode::Failed
            | ResultCode::StillListed
            | ResultCode::Mismatch
            | ResultCode::RepositoryReplaced
            | ResultCode::OtherCluster
            | ResultCode::KeptSnapshotMissing
            | ResultCode::Pinned => false,
        }
    }

    /// The outcome recorded in the Snapshot's deletion status.
    #[must_use]
    pub fn outcome(self) -> &'static str {
        match self {
            ResultCode::Deleted => "Deleted",
            ResultCode::Absent => "AlreadyAbsent",
            ResultCode::NotInRepository => "NotInRepository",
            ResultCode::Failed => "DeleteFailed",
            ResultCode::StillListed => "StillListed",
            ResultCode::Mismatch => "SnapshotMismatch",
            ResultCode::RepositoryReplaced => "RepositoryReplaced",
            ResultCode::OtherCluster => "OtherCluster",
            ResultCode::KeptSnapshotMissing => "KeptSnapshotMissing",
            ResultCode::Pinned => "PinnedInRepository",
        }
    }
}

/// Encodes the codes in batch order.
#[must_use]
pub fn write(codes: &[ResultCode]) -> String {
    codes.iter().map(|code| code.to_char()).collect()
}

/// Decodes exactly `members` codes; `None` if the length differs.
#[must_use]
pub fn read(text: &str, members: usize) -> Option<Vec<ResultCode>> {
    let codes: Vec<ResultCode> = text.chars().map(ResultCode::from_char).collect();
    (codes.len() == members).then_some(codes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_length_is_rejected() {
        assert_eq!(read("DD", 3), None);
        assert_eq!(read("DDDD", 3), None);
        assert_eq!(read("", 1), None);
        assert_eq!(
            read("DAF", 3),
            Some(vec![ResultCode::Deleted, ResultCode::Absent, ResultCode::Failed])
        );
    }

    #[test]
    fn every_code_round_trips() {
        assert_eq!(
            read(&write(&ResultCode::ALL), ResultCode::ALL.len()),
            Some(ResultCode::ALL.to_vec())
        );
    }
}
