//! Caches the directory listings (trees) of a Restic repository, to save S3 requests.
//!
//! rustic sends one request for each directory, one after the other, and a restore walks the snapshot several
//! times. Neighbouring directories are neighbours in their pack file, so this cache reads whole blocks. Pack files
//! never change, and every operation starts with an empty cache.

use crate::disk_cache::DiskCache;
use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::Id;
use std::collections::VecDeque;
use std::ops::Range;

/// Small enough that a block takes little longer to download than a single tree.
const BLOCK_BYTES: u64 = 256 << 10;
/// The blocks in memory, 32 MiB in total.
const MAX_BLOCKS: usize = 128;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct BlockKey {
    pack: Id,
    offset: u64,
}

#[derive(Debug, Default)]
struct Blocks {
    /// Newest first.
    recent: VecDeque<(BlockKey, Bytes)>,
    older: DiskCache<BlockKey>,
}

impl Blocks {
    fn get(&mut self, key: BlockKey) -> Option<Bytes> {
        if let Some((_, block)) = self.recent.iter().find(|(other, _)| *other == key) {
            return Some(block.clone());
        }

        let block = Bytes::from(self.older.get(&key)?);
        self.insert(key, block.clone());
        Some(block)
    }

    fn insert(&mut self, key: BlockKey, block: Bytes) {
        self.recent.push_front((key, block));
        if self.recent.len() > MAX_BLOCKS
            && let Some((oldest, block)) = self.recent.pop_back()
        {
            self.older.insert(oldest, &block);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct TreeCache(Mutex<Blocks>);

impl TreeCache {
    pub(super) fn clear(&self) {
        *self.0.lock() = Blocks::default();
    }

    /// Returns the bytes in `range` of `pack`. Like `fetch`, it returns fewer bytes if the pack ends early.
    pub(super) fn read<E>(
        &self,
        pack: Id,
        range: Range<u64>,
        fetch: impl Fn(Range<u64>) -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let mut bytes = Vec::new();
        let mut position = range.start;
        while position < range.end {
            let key = BlockKey {
                pack,
                offset: position - position % BLOCK_BYTES,
            };
            let block = self.block(key, range.end, &fetch)?;

            let end = range.end.min(key.offset + BLOCK_BYTES);
            let Some(part) = block.get((position - key.offset) as usize..(end - key.offset) as usize) else {
                return fetch(range);
            };
            bytes.extend_from_slice(part);
            position = end;
        }
        Ok(bytes.into())
    }

    /// Returns one block. If that needs a request, the request also covers the following blocks up to the offset `end`.
    fn block<E>(
        &self,
        key: BlockKey,
        end: u64,
        fetch: impl Fn(Range<u64>) -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        if let Some(block) = self.0.lock().get(key) {
            return Ok(block);
        }

        let fetched = fetch(key.offset..end.next_multiple_of(BLOCK_BYTES))?;
        let mut blocks = self.0.lock();
        for (index, block) in fetched.chunks(BLOCK_BYTES as usize).enumerate() {
            let offset = key.offset + index as u64 * BLOCK_BYTES;
            blocks.insert(BlockKey { offset, ..key }, Bytes::copy_from_slice(block));
        }
        Ok(fetched.slice(..fetched.len().min(BLOCK_BYTES as usize)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn returns_the_stored_bytes_with_one_request_per_block() {
        const END: u64 = BLOCK_BYTES + 100;
        let stored = |range: Range<u64>| -> Bytes {
            (range.start..range.end.min(END))
                .map(|at| (at % 251) as u8)
                .collect()
        };
        let cache = TreeCache::default();
        let first = Id::new([1; 32]);
        let second = Id::new([2; 32]);
        assert_eq!(cache.read(first, 0..1, |_| Err("outage")), Err("outage"));
        for (pack, range, expected) in [
            (first, 10..20, 1),
            (first, 0..BLOCK_BYTES, 0),
            (second, 10..20, 1),
            (first, BLOCK_BYTES - 1..BLOCK_BYTES + 1, 1),
            (first, 5..END, 0),
            (Id::new([3; 32]), 5..END, 1),
            (first, BLOCK_BYTES..END, 0),
            (first, END - 1..END + 1, 1),
        ] {
            let requests = Cell::new(0);
            let read = cache.read(pack, range.clone(), |range| {
                requests.set(requests.get() + 1);
                Ok::<_, ()>(stored(range))
            });
            assert!(read == Ok(stored(range.clone())), "{range:?}");
            assert_eq!(requests.get(), expected, "{range:?}");
        }
    }

    #[test]
    fn keeps_the_blocks_that_do_not_fit_in_memory() {
        let cache = TreeCache::default();
        let read = |block: u64, response: Result<Bytes, ()>| {
            let start = block * BLOCK_BYTES;
            cache.read(Id::default(), start..start + 1, |_| response.clone())
        };
        for block in 0..=MAX_BLOCKS as u64 {
            assert!(read(block, Ok("x".into())).is_ok());
        }
        assert_eq!([0, 1].map(|block| read(block, Err(())).is_ok()), [true, true]);
        assert_eq!(cache.0.lock().recent.len(), MAX_BLOCKS);
        cache.clear();
        assert!(read(1, Err(())).is_err());
    }
}
