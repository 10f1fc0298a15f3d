//! Caches the directory listings (trees) of a Restic repository in memory, to save S3 requests.
//!
//! rustic sends one request for each directory, one after the other, and a restore walks the snapshot several
//! times. Neighbouring directories are neighbours in their pack file, so this cache reads whole blocks. Pack files
//! never change, and every operation starts with an empty cache.

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::Id;
use std::collections::VecDeque;
use std::ops::Range;

/// Small enough that a block takes little longer to download than a single tree.
const BLOCK_BYTES: u64 = 256 << 10;
/// 32 MiB in total.
const MAX_BLOCKS: usize = 128;

/// Blocks by pack and offset, newest first.
#[derive(Debug, Default)]
pub(super) struct TreeCache(Mutex<VecDeque<((Id, u64), Bytes)>>);

impl TreeCache {
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Returns the bytes in `range` of `pack`. Like `fetch`, it returns fewer bytes if the pack ends early.
    pub(super) fn read<E>(
        &self,
        pack: Id,
        range: Range<u64>,
        fetch: impl Fn(Range<u64>) -> Result<Bytes, E>,
    ) -> Result<Bytes, E> {
        let start = range.start - range.start % BLOCK_BYTES;
        if range.end > start + BLOCK_BYTES {
            return fetch(range);
        }
        let blocks = || self.0.lock();
        let cached = blocks().iter().find(|(key, _)| *key == (pack, start)).cloned();
        let block = match cached {
            Some((_, block)) => block,
            None => {
                let block = fetch(start..start + BLOCK_BYTES)?;
                let mut blocks = blocks();
                blocks.push_front(((pack, start), block.clone()));
                blocks.truncate(MAX_BLOCKS);
                block
            }
        };
        match block.get((range.start - start) as usize..(range.end - start) as usize) {
            Some(part) => Ok(Bytes::copy_from_slice(part)),
            None => fetch(range),
        }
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
            (first, BLOCK_BYTES + 5..END, 1),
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
    fn evicts_the_oldest_block() {
        let cache = TreeCache::default();
        let read = |block: u64, response: Result<Bytes, ()>| {
            let start = block * BLOCK_BYTES;
            cache.read(Id::default(), start..start + 1, |_| response.clone())
        };
        for block in 0..=MAX_BLOCKS as u64 {
            assert!(read(block, Ok("x".into())).is_ok());
        }
        assert_eq!([0, 1].map(|block| read(block, Err(())).is_ok()), [false, true]);
        cache.clear();
        assert!(read(1, Err(())).is_err());
    }
}
