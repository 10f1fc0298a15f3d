//! Checks and measures backups with the code that restores them (`docs/design/engines.md#data-check`).
//!
//! Both need the chunks that one backup has and another lacks, which the module `walk` finds.

mod data;
mod measure;
mod sample;
mod walk;

pub use data::DataToRead;
pub(crate) use data::check_data;
pub(crate) use measure::measure;

use crate::files::Entry;
use crate::source::{Chunk, PackRange, Source};
use crate::{EngineError, SnapshotInfo};
use std::collections::HashMap;

/// The length of each pack in bytes, by name.
pub(crate) type PackSizes = HashMap<String, u64>;

/// A source that can also tell what its storage holds. Its methods fail like those of [`Source`].
pub(crate) trait Inventory: Source {
    /// The bytes that each chunk takes in the repository's index and in its pack's own index.
    const INDEX_BYTES: u64;

    /// The directory or file that the snapshot's record names. It can be above the directory that a restore writes.
    fn stored_root(&self, snapshot: &SnapshotInfo) -> Result<Entry, EngineError>;

    /// The chunks that hold a directory's listing, or a file's list of chunks. Their lengths may be unset.
    fn metadata_chunks(&self, entry: &Entry) -> Result<Vec<Chunk>, EngineError>;

    /// Like [`Source::locate`], for every chunk that the index has.
    fn position(&self, chunk: &Chunk) -> Result<Option<PackRange>, EngineError>;

    /// Asks the storage for the packs that hold the contents of files.
    fn list_packs(&self) -> Result<PackSizes, EngineError>;
}
