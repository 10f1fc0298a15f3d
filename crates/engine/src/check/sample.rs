//! Chooses the chunks that are read to show that a snapshot's data can be downloaded
//! (`docs/design/engines.md#data-check`).

use crate::source::Chunk;
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;

/// A chunk, and the relative path of a file that needs it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileChunk {
    pub(super) chunk: Chunk,
    pub(super) path: PathBuf,
}

/// A sample has chunks of low priority only as far as the others leave room.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    High,
    Low,
}

/// The order of the fields sorts the preferred chunk first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RankedChunk {
    priority: Priority,
    rank: u64,
    needed: FileChunk,
    bytes: u64,
}

/// A sample of chunks in which the chance of each is proportional to its size, so that it spreads evenly over the packs
/// (priority sampling). The same seed and input give the same sample.
pub(super) struct ChunkSample {
    chunks: BTreeSet<RankedChunk>,
    /// Each chunk can take one request.
    max_chunks: usize,
    max_bytes: u64,
    seed: u64,
    has_dropped_chunks: bool,
}

impl ChunkSample {
    pub(super) fn new(max_chunks: usize, max_bytes: u64, seed: u64) -> Self {
        Self {
            chunks: BTreeSet::new(),
            max_chunks,
            max_bytes,
            seed,
            has_dropped_chunks: false,
        }
    }

    pub(super) fn offer(&mut self, needed: FileChunk, bytes: u64, priority: Priority) {
        let mut hasher = DefaultHasher::new();
        (self.seed, &needed.chunk.id).hash(&mut hasher);
        self.chunks.insert(RankedChunk {
            priority,
            rank: hasher.finish() / bytes.max(1),
            needed,
            bytes,
        });

        if self.chunks.len() > self.max_chunks {
            self.chunks.pop_last();
            self.has_dropped_chunks = true;
        }
    }

    /// Whether [`Self::within_budget`] returns every chunk that was offered.
    pub(super) fn is_complete(&self) -> bool {
        let sizes = self.chunks.iter().map(|chunk| chunk.bytes);
        !self.has_dropped_chunks && sizes.fold(0, u64::saturating_add) <= self.max_bytes
    }

    /// The preferred chunks that fit the limit of bytes.
    pub(super) fn within_budget(self) -> impl Iterator<Item = FileChunk> {
        let mut left = self.max_bytes;
        self.chunks.into_iter().filter_map(move |ranked| {
            left = left.checked_sub(ranked.bytes)?;
            Some(ranked.needed)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_of_low_priority_get_only_the_remaining_room() {
        let mut sample = ChunkSample::new(10, 1_002, 0);
        for number in 0..100_u8 {
            let (length, priority) = if number < 98 {
                (501, Priority::Low)
            } else {
                (1, Priority::High)
            };
            let chunk = Chunk {
                id: [number].into(),
                length,
            };
            let path = PathBuf::new();
            sample.offer(FileChunk { chunk, path }, length, priority);
        }

        let lengths: Vec<_> = sample.within_budget().map(|needed| needed.chunk.length).collect();
        assert_eq!(lengths, [1, 1, 501]);
    }
}
