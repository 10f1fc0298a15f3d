//! Sorts more values than fit in memory, by merging sorted runs from a temporary file.
//!
//! A temporary directory that is small, full or missing is no error. The sorter then reports that it is full, and still
//! returns every value that it has.

use crate::disk_cache::DiskCache;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;
use std::ops::Range;

/// The unit in which a run is compressed. A merge holds one block of each run in memory.
const BLOCK_BYTES: usize = 32 << 10;
/// Bounds the memory of a merge if the values compress very well.
const MAX_RUNS: usize = 1_000;
/// zstd's fastest regular level.
const COMPRESSION_LEVEL: i32 = 1;

/// Collects values, and returns them in the order of their keys. Values with equal keys keep their order.
pub(super) struct Sorter<K, V> {
    max_memory_bytes: usize,
    /// The encoded pairs of key and value that are in no run yet.
    encoded: Vec<u8>,
    /// The key of each of those pairs, and its place in `encoded`.
    keys: Vec<(K, Range<usize>)>,
    blocks: Blocks,
    /// The numbers of each run's blocks.
    runs: Vec<Range<usize>>,
    values: PhantomData<V>,
}

impl<K: Ord + Copy + Serialize + DeserializeOwned, V: Serialize + DeserializeOwned> Sorter<K, V> {
    pub(super) fn new(max_memory_bytes: usize, max_file_bytes: u64) -> Self {
        Self {
            max_memory_bytes,
            encoded: Vec::new(),
            keys: Vec::new(),
            blocks: Blocks {
                file: DiskCache::default(),
                count: 0,
                free_bytes: max_file_bytes,
            },
            runs: Vec::new(),
            values: PhantomData,
        }
    }

    /// Adds a value. The caller must check [`Self::is_full`] before it adds another.
    ///
    /// # Errors
    /// If the value cannot be encoded.
    pub(super) fn push(&mut self, key: K, value: &V) -> io::Result<()> {
        let start = self.encoded.len();
        self.encoded
            .extend(postcard::to_vec(&(key, value)).map_err(io::Error::other)?);
        self.keys.push((key, start..self.encoded.len()));

        if self.is_full()
            && self.runs.len() < MAX_RUNS
            && let Some(run) = self.write_run()
        {
            self.runs.push(run);
            self.encoded.clear();
            self.keys.clear();
        }
        Ok(())
    }

    /// Whether neither the memory nor the temporary file has room for more values.
    pub(super) fn is_full(&self) -> bool {
        self.encoded.len() >= self.max_memory_bytes
    }

    /// Copies the values in memory to the file. `None` if they do not fit.
    fn write_run(&mut self) -> Option<Range<usize>> {
        self.keys.sort_by_key(|(key, _)| *key);

        let first = self.blocks.count;
        let mut block = Vec::new();
        for (_, place) in &self.keys {
            if block.len() >= BLOCK_BYTES {
                self.blocks.append(&block)?;
                block.clear();
            }
            block.extend_from_slice(&self.encoded[place.clone()]);
        }
        self.blocks.append(&block)?;
        Some(first..self.blocks.count)
    }

    /// # Errors
    /// If the temporary file cannot be read.
    pub(super) fn into_sorted(mut self) -> io::Result<Sorted<K, V>> {
        self.keys.sort_by_key(|(key, _)| *key);
        let mut in_memory = Run::default();
        in_memory.block.reserve_exact(self.encoded.len());
        for (_, place) in self.keys {
            in_memory.block.extend_from_slice(&self.encoded[place]);
        }

        let stored = self.runs.into_iter().map(|unread_blocks| Run {
            unread_blocks,
            ..Run::default()
        });
        let mut sorted = Sorted {
            blocks: self.blocks,
            runs: stored.chain([in_memory]).collect(),
            heads: BTreeMap::new(),
        };
        for number in 0..sorted.runs.len() {
            sorted.advance(number)?;
        }
        Ok(sorted)
    }
}

/// The compressed blocks of all runs, numbered from 0.
struct Blocks {
    file: DiskCache<usize>,
    count: usize,
    free_bytes: u64,
}

impl Blocks {
    /// `None` if the block does not fit.
    fn append(&mut self, block: &[u8]) -> Option<()> {
        let compressed = zstd::bulk::compress(block, COMPRESSION_LEVEL).ok()?;
        self.free_bytes = self.free_bytes.checked_sub(compressed.len() as u64)?;
        if !self.file.insert(self.count, &compressed) {
            return None;
        }
        self.count += 1;
        Some(())
    }

    fn read(&self, number: usize) -> io::Result<Vec<u8>> {
        let compressed = self
            .file
            .get(&number)
            .ok_or_else(|| io::Error::other("a temporary file cannot be read"))?;
        zstd::decode_all(compressed.as_slice())
    }
}

/// The rest of a sorted run.
#[derive(Default)]
struct Run {
    block: Vec<u8>,
    /// The start of the next pair in `block`.
    offset: usize,
    unread_blocks: Range<usize>,
}

/// The values of a [`Sorter`].
pub(super) struct Sorted<K, V> {
    blocks: Blocks,
    runs: Vec<Run>,
    /// The next value of each run, by its key and the run's number.
    heads: BTreeMap<(K, usize), V>,
}

impl<K: Ord + DeserializeOwned, V: DeserializeOwned> Sorted<K, V> {
    /// Removes the value with the lowest key.
    ///
    /// # Errors
    /// If the temporary file cannot be read.
    pub(super) fn pop(&mut self) -> io::Result<Option<V>> {
        let Some(((_, run), value)) = self.heads.pop_first() else {
            return Ok(None);
        };
        self.advance(run)?;
        Ok(Some(value))
    }

    /// Moves the next value of a run, if it has one, to [`Self::heads`].
    fn advance(&mut self, number: usize) -> io::Result<()> {
        let run = &mut self.runs[number];
        if run.offset == run.block.len() {
            let Some(next) = run.unread_blocks.next() else {
                return Ok(());
            };
            run.block = self.blocks.read(next)?;
            run.offset = 0;
        }

        let ((key, value), rest) =
            postcard::take_from_bytes(&run.block[run.offset..]).map_err(io::Error::other)?;
        run.offset = run.block.len() - rest.len();
        self.heads.insert((key, number), value);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_is_stable_and_complete_wherever_the_file_runs_out_of_room() -> io::Result<()> {
        for max_file_bytes in [0, 300, 2_000, u64::MAX] {
            let mut sorter = Sorter::new(3 * BLOCK_BYTES, max_file_bytes);
            let mut expected = Vec::new();
            while expected.len() < 2_000 && !sorter.is_full() {
                let number = expected.len();
                let (key, value) = (number * 37 % 101, format!("{number:500}"));
                sorter.push(key, &value)?;
                expected.push((key, value));
            }
            assert_eq!(sorter.is_full(), max_file_bytes < u64::MAX);

            expected.sort_by_key(|(key, _)| *key);
            let mut sorted = sorter.into_sorted()?;
            for (_, value) in expected {
                assert_eq!(sorted.pop()?, Some(value));
            }
            assert_eq!(sorted.pop()?, None);
        }
        Ok(())
    }
}
