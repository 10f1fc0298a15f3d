//! Keeps values in a temporary file that do not fit in memory for a large volume, such as the directory listings that a
//! restore walks several times.
//!
//! A full cache accepts nothing more and evicts nothing. Each walk reads in the same order, so eviction would remove
//! every value before its next use.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;

/// The size of the file.
const MAX_BYTES: u64 = 512 << 20;
/// Bounds the memory of the keys.
const MAX_VALUES: usize = 1_000_000;

/// Where a value is in the file, in bytes.
#[derive(Debug)]
struct Extent {
    offset: u64,
    length: usize,
}

/// Immutable values by key. The file has no name, so it disappears with the cache or the process.
#[derive(Debug, Default)]
pub(crate) struct DiskCache<K> {
    file: Option<File>,
    used_bytes: u64,
    extents: BTreeMap<K, Extent>,
}

impl<K: Ord> DiskCache<K> {
    pub(crate) fn contains(&self, key: &K) -> bool {
        self.extents.contains_key(key)
    }

    /// `None` if the value is absent or cannot be read.
    pub(crate) fn get(&self, key: &K) -> Option<Vec<u8>> {
        let extent = self.extents.get(key)?;
        let mut value = vec![0; extent.length];
        self.file
            .as_ref()?
            .read_exact_at(&mut value, extent.offset)
            .ok()?;
        Some(value)
    }

    /// Returns whether the cache has the value afterwards. It does not if it is full or cannot write its file.
    pub(crate) fn insert(&mut self, key: K, value: &[u8]) -> bool {
        if self.contains(&key) {
            return true;
        }

        let extent = Extent {
            offset: self.used_bytes,
            length: value.len(),
        };
        let end = extent.offset + extent.length as u64;
        if end > MAX_BYTES || self.extents.len() >= MAX_VALUES {
            return false;
        }

        if self.file.is_none() {
            self.file = tempfile::tempfile().ok();
        }
        let Some(file) = &self.file else { return false };
        if file.write_all_at(value, extent.offset).is_err() {
            return false;
        }

        self.used_bytes = end;
        self.extents.insert(key, extent);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_cache_keeps_its_values_and_accepts_no_other() {
        let mut cache = DiskCache {
            used_bytes: MAX_BYTES - 5,
            ..DiskCache::<u8>::default()
        };
        assert!(cache.insert(1, b"ab"));
        assert!(cache.insert(2, b"cde"));
        assert!(!cache.insert(3, b"f"));

        assert_eq!(cache.get(&1), Some(b"ab".to_vec()));
        assert_eq!(cache.get(&2), Some(b"cde".to_vec()));
        assert_eq!(cache.get(&3), None);
    }
}
