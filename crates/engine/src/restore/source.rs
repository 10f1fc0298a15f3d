//! What an engine supplies to a restore: listings, and the chunks of files (`docs/design/writer.md#source`).

use super::Coverage;
pub use super::loss::UnreadablePacks;
use crate::EngineError;
use crate::files::{DirectoryVisitor, Entry, OwnerAndMode, Reader};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::collections::HashSet;
use std::path::Path;

/// The length of the longest chunk that is held in memory or compared with local bytes. Both formats default to 8 MiB.
pub const MAX_CHUNK_BYTES: u64 = 64 << 20;

/// A part of a file's contents or of a symlink's target.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Chunk {
    /// Has a meaning only for the source. Chunks with the same ID have the same bytes.
    pub id: Box<[u8]>,
    /// The number of decoded bytes.
    pub length: u64,
}

/// Where the repository stores a chunk.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PackRange {
    /// The name of the pack.
    pub pack: Box<str>,
    /// The position of the first stored byte in the pack.
    pub offset: u64,
    /// The number of stored bytes.
    pub length: u64,
    /// How this copy of the chunk is compressed, in the source's own terms.
    pub encoding: u32,
}

impl PackRange {
    /// The position after the last stored byte.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.length)
    }
}

/// A chunk with the result of [`Source::locate`].
#[derive(Debug, Clone)]
pub struct LocatedChunk<'a> {
    pub chunk: &'a Chunk,
    pub range: Option<PackRange>,
}

/// Receives a chunk's index in the request, and its verified bytes.
pub type ChunkVisitor<'a> = &'a mut (dyn FnMut(usize, Bytes) -> Result<(), EngineError> + Send);

/// What a source can do. The values stay the same for the life of the source.
#[derive(Debug, Clone, Copy)]
pub struct Capabilities {
    /// Whether [`Source::matches`] recognizes every chunk. Otherwise a restore has to download a file to compare it.
    pub can_compare: bool,
}

/// The data of a repository. A source decides nothing about the target, and does not wait for an outage to end.
///
/// Every method reports missing or corrupt data as [`crate::ErrorClass::Damaged`]. The visitor of
/// [`Reader::directories`] may take hours, and may call every method.
pub trait Source: Reader + Sync {
    fn capabilities(&self) -> Capabilities;

    /// Like [`Reader::directories`], with the entries as they are stored: in any order, and with repeated names.
    ///
    /// # Errors
    /// As for [`Reader::directories`].
    fn listings(&self, directories: &[&Entry], visit: DirectoryVisitor<'_>) -> Result<(), EngineError> {
        self.directories(directories, visit)
    }

    /// Returns the chunks of each file or symlink, in order. Their lengths add up to [`Entry::size`].
    fn chunks(&self, files: &[&Entry]) -> Vec<Result<Vec<Chunk>, EngineError>>;

    /// Whether `bytes` are proven to be the contents of `chunk`. Downloads nothing.
    fn matches(&self, chunk: &Chunk, bytes: &[u8]) -> bool;

    /// Looks `chunk` up in the loaded index. `None` if the source does not read it from a pack, or the index lacks it.
    fn locate(&self, chunk: &Chunk) -> Option<PackRange>;

    /// Where the repository stores each of the `chunks`, which a restore is going to read. The result only decides the order
    /// of the reads, so it may be outdated, and may cover chunks that [`Self::locate`] does not.
    fn storage_order(&self, chunks: &[&Chunk]) -> Vec<Option<PackRange>> {
        chunks.iter().map(|chunk| self.locate(chunk)).collect()
    }

    /// Delivers each chunk once, in any order. Either none has a range, or all are near each other in one pack, sorted by offset,
    /// so that one request covers them.
    ///
    /// # Errors
    /// If a chunk cannot be read, or `visit` fails. Other chunks may have been delivered. If the chunks have ranges, or with
    /// `ignoreErrors`, damage is reported only after all intact chunks.
    fn read(&self, chunks: &[LocatedChunk<'_>], visit: ChunkVisitor<'_>) -> Result<(), EngineError>;

    /// Loads the index again if it has changed, because maintenance moves chunks. Runs before data counts as lost.
    ///
    /// # Errors
    /// If the repository is unreachable or was replaced, which must not be mistaken for lost data.
    fn reload(&self) -> Result<(), EngineError>;

    /// The packs that a restore has given up. The source checks them before each request, and names the pack in its errors.
    fn unreadable_packs(&self) -> &UnreadablePacks;
}

/// How a snapshot maps to the target directory.
pub(crate) struct Layout {
    /// The directory whose entries are written into the target, with the extended attributes of the volume's root.
    pub(crate) root: Entry,
    /// The owner and mode of the volume's root, if the snapshot records them.
    pub(crate) root_access: Option<OwnerAndMode>,
    pub(crate) coverage: Coverage,
    /// Whether the backup records hard links, extended attributes and ACLs. If so, a file without them really had none.
    pub(crate) stores_attributes: bool,
    /// Whether it had them, but they are damaged.
    pub(crate) is_metadata_lost: bool,
    pub(crate) proven: ProvenFiles,
}

/// The files and symlinks of the target whose contents are known without reading them
/// (`docs/design/writer.md#unchanged-files`).
#[derive(Default)]
pub(crate) struct ProvenFiles(HashSet<[u8; 16]>);

impl ProvenFiles {
    /// Records that the target has the contents of `entry` at the relative `path`.
    pub(crate) fn insert(&mut self, path: &Path, entry: &Entry) {
        self.0.insert(Self::key(path, entry));
    }

    pub(crate) fn contains(&self, path: &Path, entry: &Entry) -> bool {
        !self.0.is_empty() && self.0.contains(&Self::key(path, entry))
    }

    fn key(path: &Path, entry: &Entry) -> [u8; 16] {
        let digest = Sha256::new()
            .chain_update(path.as_os_str().as_encoded_bytes())
            .chain_update(format!("\0{:?}\0", entry.info.kind))
            .chain_update(entry.object.as_encoded_bytes())
            .finalize();
        std::array::from_fn(|index| digest[index])
    }
}
