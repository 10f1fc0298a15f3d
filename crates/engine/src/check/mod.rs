//! Checks, verifies and measures backups with the code that restores them (`docs/design/engines.md#data-check`).
//!
//! All need the chunks that one backup has and another lacks, which the module `walk` finds.

mod data;
mod measure;
mod sample;
mod walk;

pub use data::DataToRead;
pub(crate) use data::{check_data, find_damage};
pub(crate) use measure::{added_bytes, measure};

use crate::files::Entry;
use crate::source::{Chunk, PackRange, Source};
use crate::{EngineError, SnapshotInfo};
use std::collections::HashMap;

/// The length of each pack in bytes, by name.
pub(crate) type PackSizes = HashMap<String, u64>;

pub(crate) type StoredChunkVisitor<'a> = &'a mut dyn FnMut(Vec<Chunk>) -> Result<(), EngineError>;

/// A source that can also tell what its storage holds. Its methods fail like those of [`Source`].
pub(crate) trait Inventory: Source {
    /// The bytes that each chunk takes in the repository's index and in its pack's own index.
    const INDEX_BYTES: u64;

    /// The directory or file that the snapshot's record names. It can be above the directory that a restore writes.
    fn stored_root(&self, snapshot: &SnapshotInfo) -> Result<Entry, EngineError>;

    /// The file outside the snapshot that has its metadata, if there is one.
    fn metadata(&self, _snapshot: &SnapshotInfo) -> Option<Entry> {
        None
    }

    /// Whether the entry's object is a listing, whatever type the entry records.
    fn has_listing(&self, entry: &Entry) -> bool {
        entry.is_directory()
    }

    /// Visits, in groups, the chunks with the contents, listings and chunk lists of these entries. Recorded sizes are
    /// ignored, and the lengths of the chunks may be unset.
    fn stored_chunks(&self, entries: &[&Entry], visit: StoredChunkVisitor<'_>) -> Result<(), EngineError>;

    /// Like [`Source::locate`], for every chunk that the index has.
    fn position(&self, chunk: &Chunk) -> Result<Option<PackRange>, EngineError>;

    /// Asks the storage for the packs that hold the contents of files.
    fn list_packs(&self) -> Result<PackSizes, EngineError>;
}
