//! Chooses the chunks that are read to show that a snapshot's data can be downloaded
//! (`docs/design/engines.md#data-check`).

use crate::error::DAMAGED_ADVICE;
use crate::{EngineError, ErrorClass, READ_ALL, READ_NOTHING, SnapshotInfo};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};

pub(crate) const CONTEXT: &str = "cannot read the backup's data";

/// The part of a snapshot's data that a check downloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataToRead<'a> {
    Nothing,
    /// Up to 32 chunks with at most 16 MiB.
    Sample,
    /// The chunks that this snapshot, if any, lacks: up to 100,000 with at most 1 GiB.
    NotIn(Option<&'a SnapshotInfo>),
    All,
}

impl DataToRead<'_> {
    /// The share of the data that the engine's own verification reads.
    pub(crate) fn percent(self) -> u8 {
        if self == Self::All { READ_ALL } else { READ_NOTHING }
    }
}

/// The order of the fields sorts the preferred chunk first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RankedChunk<T> {
    rank: u64,
    id: T,
    bytes: u64,
}

/// A sample of IDs in which the chance of each is proportional to its size, so that it spreads evenly over the packs
/// (priority sampling). The same input gives the same sample, so a restore agrees with its dry run.
pub(crate) struct ChunkSample<T> {
    chunks: BTreeSet<RankedChunk<T>>,
    /// Each chunk can take one request.
    max_chunks: usize,
    max_bytes: u64,
    has_dropped_chunks: bool,
}

impl<T: Hash + Ord> ChunkSample<T> {
    pub(crate) fn new(read: DataToRead<'_>) -> Self {
        let (max_chunks, max_bytes) = match read {
            DataToRead::Nothing | DataToRead::All => (0, 0),
            // Twice the largest chunk of both engines, and about 15 seconds at 10 Mbit/s.
            DataToRead::Sample => (32, 16 << 20),
            DataToRead::NotIn(_) => (100_000, 1 << 30),
        };
        Self {
            chunks: BTreeSet::new(),
            max_chunks,
            max_bytes,
            has_dropped_chunks: false,
        }
    }

    pub(crate) fn offer(&mut self, id: T, bytes: u64) {
        let mut hasher = DefaultHasher::new();
        id.hash(&mut hasher);
        self.chunks.insert(RankedChunk {
            rank: hasher.finish() / bytes.max(1),
            id,
            bytes,
        });

        if self.chunks.len() > self.max_chunks {
            self.chunks.pop_last();
            self.has_dropped_chunks = true;
        }
    }

    /// Whether [`Self::within_budget`] returns every ID that was offered.
    pub(crate) fn is_complete(&self) -> bool {
        let sizes = self.chunks.iter().map(|chunk| chunk.bytes);
        !self.has_dropped_chunks && sizes.fold(0, u64::saturating_add) <= self.max_bytes
    }

    /// The sampled IDs with their sizes in bytes, the preferred one first.
    pub(crate) fn ranked(self) -> impl Iterator<Item = (T, u64)> {
        self.chunks.into_iter().map(|chunk| (chunk.id, chunk.bytes))
    }

    /// The part of [`Self::ranked`] that fits the limit of bytes.
    pub(crate) fn within_budget(self) -> impl Iterator<Item = (T, u64)> {
        let mut left = self.max_bytes;
        self.ranked().filter_map(move |(id, bytes)| {
            left = left.checked_sub(bytes)?;
            Some((id, bytes))
        })
    }
}

pub(crate) fn damaged(reason: &str) -> EngineError {
    EngineError::new(ErrorClass::Damaged, CONTEXT, reason, DAMAGED_ADVICE)
}
