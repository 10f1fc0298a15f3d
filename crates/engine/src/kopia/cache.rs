//! Location and size of kopia's local cache.
//!
//! Only immutable data is cached, so the size affects the number of backend requests but never a result.

use std::ffi::OsString;
use std::path::PathBuf;

/// Size limits of one cache, in MiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheLimits {
    /// Size that kopia periodically sweeps the cache down to.
    pub soft: u32,
    /// Size that the cache never exceeds.
    pub hard: u32,
}

/// Settings of kopia's local cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cache {
    /// `None` uses a temporary directory that is removed with the connection.
    pub directory: Option<PathBuf>,
    /// Limits for file contents.
    pub contents: CacheLimits,
    /// Limits for directory listings and indexes.
    pub metadata: CacheLimits,
}

impl Cache {
    /// Arguments of `repository connect` and `repository create`.
    pub(super) fn arguments(&self) -> impl Iterator<Item = OsString> {
        [
            format!("--content-cache-size-mb={}", self.contents.soft),
            format!("--content-cache-size-limit-mb={}", self.contents.hard),
            format!("--metadata-cache-size-mb={}", self.metadata.soft),
            format!("--metadata-cache-size-limit-mb={}", self.metadata.hard),
        ]
        .into_iter()
        .map(OsString::from)
    }
}
