//! Location and size of kopia's local cache.
//!
//! Only immutable data is cached, so the size affects the number of backend requests but never a result.

use crate::Sizes;
use holdfast_protocol::work::CacheSizes;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The argument of `repository connect` that disables the whole cache. kopia cannot disable only the contents.
pub(super) const DISABLED: &str = "--content-cache-size-mb=0";
/// With fewer files, connecting again takes longer than filling the cache.
const MANY_FILES: u64 = 1_000;
/// The mean file size below which a second download is cheaper than a cache entry.
const SMALL_FILE_BYTES: u64 = 64 << 10;
/// Without a cache, kopia keeps the repository's indexes in memory.
const MAX_INDEX_BYTES: u64 = 32 << 20;

/// Whether to restore a snapshot without the cache in `directory`, where kopia writes and syncs one file for each
/// chunk. Large files need the cache, because a disk image can repeat the same chunk thousands of times.
pub(super) fn should_bypass(directory: &Path, sizes: Sizes) -> bool {
    let files = sizes.files_new.saturating_add(sizes.files_unchanged);
    files >= MANY_FILES
        && sizes.size_bytes / files < SMALL_FILE_BYTES
        && index_bytes(directory).is_ok_and(|bytes| bytes <= MAX_INDEX_BYTES)
}

/// The size of the repository's indexes in the cache `directory`.
pub(super) fn index_bytes(directory: &Path) -> io::Result<u64> {
    fs::read_dir(directory.join("indexes"))?
        .map(|entry| Ok(entry?.metadata()?.len()))
        .sum()
}

/// Settings of kopia's local cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cache {
    /// `None` uses a temporary directory that is removed with the connection.
    pub directory: Option<PathBuf>,
    pub sizes: CacheSizes,
}

impl Cache {
    /// Arguments of `repository connect` and `repository create`.
    pub(super) fn arguments(&self) -> impl Iterator<Item = OsString> {
        let [contents_soft, contents_hard] = self.sizes.contents;
        let [metadata_soft, metadata_hard] = self.sizes.metadata;

        [
            format!("--content-cache-size-mb={contents_soft}"),
            format!("--content-cache-size-limit-mb={contents_hard}"),
            format!("--metadata-cache-size-mb={metadata_soft}"),
            format!("--metadata-cache-size-limit-mb={metadata_hard}"),
        ]
        .into_iter()
        .map(OsString::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_small_files_with_small_indexes_bypass_the_cache() -> io::Result<()> {
        let cache = tempfile::tempdir()?;
        fs::create_dir(cache.path().join("indexes"))?;
        let index = fs::File::create(cache.path().join("indexes/a"))?;
        for (files_new, size_bytes, index_bytes, expected) in [
            (1_000, 1 << 20, 1, true),
            (0, 0, 1, false),
            (1_000, 1 << 30, 1, false),
            (1_000, 1 << 20, MAX_INDEX_BYTES + 1, false),
        ] {
            index.set_len(index_bytes)?;
            let sizes = Sizes {
                files_new,
                size_bytes,
                ..Sizes::default()
            };
            assert_eq!(should_bypass(cache.path(), sizes), expected, "{sizes:?}");
        }
        Ok(())
    }
}
