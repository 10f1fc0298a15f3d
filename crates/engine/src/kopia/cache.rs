//! Configures and fills kopia's local cache.
//!
//! Only immutable data is cached, so the size affects the number of backend requests but never a result.

use super::command::{Access, Call};
use super::{Connection, memory};
use crate::{EngineError, ErrorClass};
use holdfast_kopia_format::LocalCache;
use holdfast_protocol::work::CacheSizes;
use serde_json::{Value, json};
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::{fs, io};

/// For fewer chunks, starting a process takes longer than requesting each.
pub(super) const MIN_PREFETCHED_CHUNKS: u64 = 200;
/// The memory that must be available to prefetch 64 MiB, which needs about two thirds of it.
pub(super) const PREFETCH_MEMORY: u64 = 256 << 20;
/// Listing this many bytes of the repository's index takes about as long as requesting one chunk.
const INDEX_BYTES_PER_CHUNK: u64 = 32 << 10;
/// A smaller cache cannot hold a pack of the default size while the next pack is downloaded.
const MIN_PREFETCH_CACHE_BYTES: u64 = 64 << 20;

/// Settings of kopia's local cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cache {
    /// `None` uses a temporary directory that is removed with the connection.
    pub directory: Option<PathBuf>,
    pub sizes: CacheSizes,
}

impl Cache {
    /// Whether kopia or Holdfast creates an entry of this name in the cache directory (kopia's `repo/content` and
    /// `repo/format`). An NFS client renames a deleted file to `.nfs*` while it is open.
    #[must_use]
    pub fn has_entry(name: &OsStr) -> bool {
        let name = name.to_string_lossy();
        let names = [
            "contents",
            "metadata",
            "indexes",
            "index-blobs",
            "own-writes",
            "blob-list",
            "CACHEDIR.TAG",
        ];
        names.contains(&&*name)
            || ["kopia.", ".tmp", ".nfs"]
                .iter()
                .any(|prefix| name.starts_with(prefix))
    }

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

fn not_removed(cause: io::Error) -> EngineError {
    let advice = "Check the Job's cache volume";
    EngineError::new(ErrorClass::Failed, "cannot clear the cache", cause, advice)
}

impl Connection {
    pub(super) fn local_cache(&self) -> LocalCache {
        if !self.shares_cache {
            return LocalCache::new(&self.session.cache);
        }

        let [_, hard_limit_mib] = self.cache_sizes().metadata;
        LocalCache::shared(&self.session.cache, u64::from(hard_limit_mib) << 20)
    }

    fn cache_sizes(&self) -> CacheSizes {
        let cache = self.settings.cache.as_ref();
        cache.map(|cache| cache.sizes).unwrap_or_default()
    }

    /// The field `caching` of kopia's config file, with the settings of [`Cache::arguments`].
    pub(super) fn cache_config(&self) -> Value {
        let CacheSizes { contents, metadata } = self.cache_sizes();
        let bytes = |mib: u32| u64::from(mib) << 20;

        json!({
            "maxCacheSize": bytes(contents[0]),
            "contentCacheSizeLimitBytes": bytes(contents[1]),
            "maxMetadataCacheSize": bytes(metadata[0]),
            "metadataCacheSizeLimitBytes": bytes(metadata[1]),
        })
    }

    /// Removes the copies from a persistent cache that would mislead kopia. It would report the packs that a corrupt index
    /// blob names as missing, and would not notice that the storage has lost a cached pack.
    ///
    /// The index blobs stay if only kopia computes the format's hash, and the packs if only kopia can list the storage.
    pub(super) fn clean_cache(&self) -> Result<(), EngineError> {
        let cache = self.local_cache();
        if let Ok(keys) = self.keys() {
            cache.remove_corrupt_indexes(&keys).map_err(not_removed)?;
        }
        if let Some(stored) = self.list_metadata_packs() {
            cache.remove_lost_packs(&stored).map_err(not_removed)?;
        }
        Ok(())
    }

    /// The hard limit of the cache for the contents of files.
    pub(super) fn content_cache_bytes(&self) -> u64 {
        let [_, hard_limit_mib] = self.cache_sizes().contents;
        u64::from(hard_limit_mib) << 20
    }

    /// Creates the connections [`Access::Serving`] and [`Access::Prefetching`]. A kopia process does not count what other
    /// processes add to the cache later, so each gets a share of the limit.
    pub(super) fn divide_cache(&self, context: &str) -> Result<(), EngineError> {
        let quarter = self.content_cache_bytes() / 4;
        for (access, bytes) in [(Access::Serving, quarter), (Access::Prefetching, 3 * quarter)] {
            self.session.derive_connection(context, access, |config| {
                if let Some(Value::Object(caching)) = config.get_mut("caching") {
                    for limit in ["maxCacheSize", "contentCacheSizeLimitBytes"] {
                        caching.insert(limit.to_owned(), Value::from(bytes));
                    }
                }
            })?;
        }
        Ok(())
    }

    /// Removes every copy of the repository's data from the cache directory.
    pub(super) fn clear_cache(&self) -> Result<(), EngineError> {
        for part in ["contents", "metadata", "indexes", "index-blobs"] {
            match fs::remove_dir_all(self.session.cache.join(part)) {
                Err(cause) if cause.kind() != io::ErrorKind::NotFound => return Err(not_removed(cause)),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Whether kopia should download this many chunks into its cache before it reads them.
    pub(super) fn may_prefetch(&self, chunks: u64) -> bool {
        chunks >= MIN_PREFETCHED_CHUNKS
            && chunks >= self.local_cache().index_bytes() / INDEX_BYTES_PER_CHUNK
            && self.content_cache_bytes() >= MIN_PREFETCH_CACHE_BYTES
            && self.at.directory().is_none()
            // kopia throttles each process separately, so each new process could exceed the limit.
            && self.session.throttle.download.is_none()
            && memory::is_available(PREFETCH_MEMORY)
    }

    /// Downloads the packs that hold these contents. kopia makes room by evicting the oldest packs.
    pub(super) fn prefetch_packs(&self, ids: &[String]) {
        let command = ["cache", "prefetch", "--hint=blobs"];
        let arguments = command.into_iter().chain(ids.iter().map(String::as_str));
        let call = Call::new("cannot prefetch packs", Access::Prefetching, arguments);
        if let Err(error) = self.session.run_checked(&call) {
            eprintln!("{error}. The Job continues without prefetching");
        }
    }
}
