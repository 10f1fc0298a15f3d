//! Chooses the few chunks that are read to show that a snapshot's data can be downloaded
//! (`docs/design/engines.md#data-check`).

use crate::error::DAMAGED_ADVICE;
use crate::{EngineError, ErrorClass};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};

pub(crate) const CONTEXT: &str = "cannot read the backup's data";

/// Each chunk takes one request.
const MAX_CHUNKS: usize = 32;
/// Twice the largest chunk of both engines, and about 15 seconds at 10 Mbit/s.
const MAX_BYTES: u64 = 16 << 20;

/// A sample of IDs in which the chance of each is proportional to its size, so that it spreads evenly over the packs
/// (priority sampling). The same input gives the same sample, so a restore agrees with its dry run.
pub(crate) struct ChunkSample<T>(BTreeSet<(u64, T, u64)>);

impl<T: Hash + Ord> ChunkSample<T> {
    pub(crate) fn new() -> Self {
        Self(BTreeSet::new())
    }

    pub(crate) fn offer(&mut self, id: T, bytes: u64) {
        let mut hasher = DefaultHasher::new();
        id.hash(&mut hasher);
        self.0
            .extend(hasher.finish().checked_div(bytes).map(|rank| (rank, id, bytes)));
        if self.0.len() > MAX_CHUNKS {
            self.0.pop_last();
        }
    }

    /// The sampled IDs with their sizes in bytes, the preferred one first.
    pub(crate) fn ranked(self) -> impl Iterator<Item = (T, u64)> {
        self.0.into_iter().map(|(_, id, bytes)| (id, bytes))
    }

    /// The IDs to read, which have at most [`MAX_BYTES`] in total.
    pub(crate) fn within_budget(self) -> impl Iterator<Item = T> {
        let mut left = MAX_BYTES;
        self.ranked().filter_map(move |(id, bytes)| {
            left = left.checked_sub(bytes)?;
            Some(id)
        })
    }
}

pub(crate) fn damaged(reason: &str) -> EngineError {
    EngineError::new(ErrorClass::Damaged, CONTEXT, reason, DAMAGED_ADVICE)
}
