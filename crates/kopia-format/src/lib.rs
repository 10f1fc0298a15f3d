//! Reads a Kopia repository of the default format, and adds backups to it (`docs/design/engines.md#reading-kopia-repositories`).
//!
//! The format has no specification, so each module names the package of kopia 0.23 that defines its part.
//!
//! | Layer | Module | Description |
//! |---|---|---|
//! | Blob | `storage` | A file or an S3 object |
//! | Content | `keys`, `repository`, `pack`, `writer` | kopia's term for a chunk. It is encrypted in a *pack* blob, and its ID is a keyed hash of the plaintext |
//! | Index | `epoch`, `index_blob`, `index` | Says where each content is |
//! | Object | `object`, `splitter` | A file, a symlink's target or a directory listing, which consists of contents |
//! | Manifest | `manifest` | The record of a snapshot, which names its root object |
//! | Cache | `local_cache` | kopia's local copies of blobs |
//!
//! Everything in a repository is untrusted. No input causes a panic, recursion or unbounded decompression.

mod epoch;
mod id;
mod index;
mod index_blob;
mod keys;
mod local_cache;
mod manifest;
mod object;
mod pack;
mod parallel;
mod repository;
mod splitter;
mod storage;
#[cfg(test)]
mod tests;
mod writer;

pub use id::{ContentId, ObjectId};
pub use index::{Index, IndexBuilder, IndexEntry, Location};
pub use keys::{FORMAT_BLOB, Keys};
pub use local_cache::{LocalCache, METADATA_PACK};
pub use manifest::{Labels, Manifest, NewManifest};
pub use object::{Chunk, MAX_CHUNK_BYTES, encode_chunk_list, parse_chunk_list, read_objects};
pub use parallel::try_in_parallel;
pub use repository::Repository;
pub use splitter::Splitter;
pub use storage::{Blob, DirectoryStorage, ObjectLock, Storage};
pub use writer::Writer;

/// Why something could not be read or written. No error is proof: only kopia decides that data is lost.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The repository uses a format or an algorithm that only kopia reads.
    #[error("the repository uses {0}")]
    Unsupported(String),
    /// Data is missing or invalid. Maintenance can cause this by moving data after the index was loaded.
    #[error("{0}")]
    Damaged(String),
    /// A request to the storage, or to a temporary file, failed.
    #[error("{0}")]
    Storage(String),
}

impl Error {
    fn invalid(what: &str, why: impl std::fmt::Display) -> Self {
        Self::Damaged(format!("invalid {what}: {why}"))
    }
}
