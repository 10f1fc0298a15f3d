//! What the program keeps of a repository on its side: where, and how much.
//!
//! **Promises.** Nothing that is kept could be outdated by another process (the connection's other settings), so how much
//! it is changes how often the storage is asked and nothing else.

use std::ffi::OsString;
use std::path::PathBuf;

/// MiB of one kind of data. The program sweeps down to the first now and then, and never keeps more than the second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kept {
    /// As a rule.
    pub usual: u32,
    /// At most.
    pub most: u32,
}

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheSync {
    /// Where; `None` for a directory of the connection's own, which goes with it.
    pub directory: Option<PathBuf>,
    /// Contents of files.
    pub contents: Kept,
    /// Folders and indexes.
    pub metadata: Kept,
}

impl CacheSync {
    /// Arguments of `repository connect` and `repository create`.
    pub(super) fn arguments(&self) -> impl Iterator<Item = OsString> {
        [
            format!("--content-cache-size-mb={}", self.contents.usual),
            format!("--content-cache-size-limit-mb={}", self.contents.most),
            format!("--metadata-cache-size-mb={}", self.metadata.usual),
            format!("--metadata-cache-size-limit-mb={}", self.metadata.most),
        ]
        .into_iter()
        .map(OsString::from)
    }
}
