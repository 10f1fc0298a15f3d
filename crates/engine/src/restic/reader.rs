//! Supplies the directories and chunks of Restic snapshots.
//!
//! The object of an entry is a directory's tree ID, a file's blob IDs separated by spaces, or a link's target.

use super::cipher::Cipher;
use super::convert::{self, failed};
use super::index::LoadedIndex;
use super::storage::Storage;
use super::tree::{Indexed, Root};
use super::{Connection, catch_panic, files, parse_id};
use crate::check::{Inventory, PackSizes, StoredChunkVisitor};
use crate::files::{CONTEXT, DirectoryVisitor, Entry, FileKind, Reader, keep_newest_entries};
use crate::restore::source::{
    Capabilities, Chunk, ChunkVisitor, Layout, LocatedChunk, MAX_CHUNK_BYTES, PackRange, ProvenFiles, Source,
    UnreadablePacks,
};
use crate::restore::{Loss, copy_contents};
use crate::{EngineError, ErrorClass, SnapshotInfo, outage};
use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::repofile::{Node, SnapshotFile};
use rustic_core::{DataId, FileType, Id, RusticError, TreeId, WriteBackend};
use sha2::{Digest as _, Sha256};
use std::collections::HashMap;
use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use zstd::bulk::Decompressor;

/// Precedes the snapshot ID in the object of a root, which may have no tree of its own.
const ROOT: &str = "snapshot ";
/// Precedes a symlink's target in the ID of its only chunk. The ID of a file's chunk is that of its blob, in hex.
const INLINE: &[u8] = b"=";
/// Precedes a tree's ID in the ID of its chunk. A file with the same bytes is stored separately.
const TREE: &[u8] = b"/";

// The values of `PackRange::encoding`.
const UNCOMPRESSED: u32 = 0;
const ZSTD: u32 = 1;

pub(super) struct Blobs<'a> {
    connection: &'a Connection,
    index: Mutex<Arc<LoadedIndex>>,
    packs: Arc<dyn WriteBackend>,
    cipher: Cipher,
    unreadable: UnreadablePacks,
    /// By ID. A pin gives a snapshot a new ID, which must not end its restore.
    snapshots: Mutex<HashMap<String, SnapshotFile>>,
}

impl<'a> Blobs<'a> {
    pub(super) fn open(connection: &'a Connection) -> Result<Self, EngineError> {
        Ok(Self {
            connection,
            index: Mutex::new(connection.shared_index(CONTEXT)?),
            packs: connection
                .storage
                .backend()
                .map_err(|error| failed(CONTEXT, &error))?,
            cipher: Cipher::new(connection.opened.key()),
            unreadable: UnreadablePacks::new(matches!(connection.storage, Storage::Bucket(_))),
            snapshots: Mutex::default(),
        })
    }

    /// Finds the part of `snapshot` that maps to the directory `to`.
    pub(super) fn layout(&self, snapshot: &SnapshotInfo, to: &Path) -> Result<Layout, EngineError> {
        let file = outage::retry(|| self.snapshot_file(&snapshot.id))?;
        let find = || Root::find(&self.index().repository, &file, to).map_err(|error| read_failed(&error));
        let root = Loss::Damaged.read(self, find)??;

        let directory = root
            .directory
            .filter(|node| node.is_dir() && node.meta.uid.is_some());
        Ok(Layout {
            root: Entry {
                attributes: directory.iter().flat_map(files::attributes).collect(),
                ..self.root(snapshot)
            },
            root_access: directory.map(|node| files::info(&node).access),
            coverage: root.coverage,
            stores_attributes: true,
            is_metadata_lost: false,
            proven: ProvenFiles::default(),
        })
    }

    fn index(&self) -> Arc<LoadedIndex> {
        Arc::clone(&self.index.lock())
    }

    fn snapshot_file(&self, id: &str) -> Result<SnapshotFile, EngineError> {
        if let Some(file) = self.snapshots.lock().get(id) {
            return Ok(file.clone());
        }

        let file: SnapshotFile = match self.connection.opened.get_file(&parse_id(CONTEXT, id)?) {
            Ok(file) => file,
            Err(error) if self.connection.storage.may_exist(id) => return Err(failed(CONTEXT, &error)),
            Err(_) => {
                return Err(crate::files::failed(&format!(
                    "there is no readable backup `{id}`"
                )));
            }
        };
        self.snapshots.lock().insert(id.to_owned(), file.clone());
        Ok(file)
    }

    fn entries(&self, directory: &Entry) -> Result<Vec<Entry>, EngineError> {
        let repository = &self.index().repository;
        let object = directory.object.to_string_lossy();

        let nodes = match object.strip_prefix(ROOT) {
            Some(id) => {
                let root = Root::find(repository, &self.snapshot_file(id)?, Path::new(""));
                root.map_err(|error| read_failed(&error))?.children
            }
            None if object.is_empty() => Vec::new(),
            None => self.nodes(repository, TreeId::from(parse(object.as_bytes())?))?,
        };

        Ok(nodes.into_iter().map(|node| entry(repository, &node)).collect())
    }

    fn nodes(&self, repository: &Indexed, tree: TreeId) -> Result<Vec<Node>, EngineError> {
        let indexed = repository.get_index_entry(&tree).ok();
        let pack = indexed.map(|indexed| indexed.pack.to_hex());
        let pack = pack.as_ref().map(|pack| pack.as_str());

        self.unreadable.check(pack)?;
        match repository.get_tree(&tree) {
            Ok(tree) => Ok(tree.nodes),
            Err(error) => Err(read_failed(&error).in_pack(pack)),
        }
    }

    /// Delivers the intact ones of the chunks at `ranges`, which are sorted and in one pack.
    fn read_pack(
        &self,
        chunks: &[LocatedChunk<'_>],
        ranges: &[&PackRange],
        visit: ChunkVisitor<'_>,
    ) -> Result<(), EngineError> {
        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else {
            return Ok(());
        };
        let downloaded = match self.download(first, last) {
            Err(error) if error.class() == ErrorClass::Damaged => {
                // A truncated pack lacks at least the last chunk.
                let stored = self.count_stored(&ranges[..ranges.len() - 1])?;
                self.read_pack(chunks, &ranges[..stored], visit)?;
                return Err(error);
            }
            result => result?,
        };

        let mut zstd = Decompressor::default();
        let mut result = Ok(());
        for (index, (located, range)) in chunks.iter().zip(ranges).enumerate() {
            let stored =
                downloaded.get((range.offset - first.offset) as usize..(range.end() - first.offset) as usize);
            match stored.and_then(|stored| self.decode(located.chunk, range, stored, &mut zstd)) {
                Some(bytes) => visit(index, bytes.into())?,
                None => result = Err(EngineError::damaged(format!("pack {} is corrupt", range.pack))),
            }
        }
        result
    }

    /// How many of the sorted `ranges` end before their pack does.
    fn count_stored(&self, ranges: &[&PackRange]) -> Result<usize, EngineError> {
        let mut unknown = 0..ranges.len();
        while !unknown.is_empty() {
            let middle = unknown.start.midpoint(unknown.end);
            match self.download(ranges[middle], ranges[middle]) {
                Ok(_) => unknown.start = middle + 1,
                Err(error) if error.class() == ErrorClass::Damaged => unknown.end = middle,
                Err(error) => return Err(error),
            }
        }
        Ok(unknown.start)
    }

    /// Downloads the stored bytes from the start of `first` to the end of `last`.
    fn download(&self, first: &PackRange, last: &PackRange) -> Result<Bytes, EngineError> {
        let length = last.end() - first.offset;
        if length > MAX_CHUNK_BYTES {
            return Err(EngineError::damaged("a chunk is too long"));
        }

        self.unreadable.check(Some(&first.pack))?;
        let pack = parse(first.pack.as_bytes())?;
        let is_tree = false;
        self.packs
            .read_partial(FileType::Pack, &pack, is_tree, first.offset as u32, length as u32)
            .map_err(|error| read_failed(&error).in_pack(Some(&first.pack)))
    }

    /// `None` unless the stored bytes are those of `chunk`.
    fn decode(
        &self,
        chunk: &Chunk,
        range: &PackRange,
        stored: &[u8],
        zstd: &mut Decompressor<'_>,
    ) -> Option<Vec<u8>> {
        let mut bytes = self.cipher.decrypt(stored).ok()?;
        if range.encoding == ZSTD {
            bytes = zstd
                .decompress(&bytes, chunk.length.min(MAX_CHUNK_BYTES) as usize)
                .ok()?;
        }
        self.matches(chunk, &bytes).then_some(bytes)
    }
}

fn entry(repository: &Indexed, node: &Node) -> Entry {
    let (size, object): (u64, OsString) = if node.is_symlink() {
        let target = node.node_type.to_link().as_os_str();
        (target.len() as u64, target.to_owned())
    } else if node.is_dir() {
        let tree = node.subtree.map(|tree| tree.to_hex().as_str().to_owned());
        (0, tree.unwrap_or_default().into())
    } else {
        let blobs = || node.content.iter().flatten();
        // The recorded size predates the read, so it is wrong if the file changed during the backup.
        let size: Option<u64> = blobs()
            .map(|id| Some(u64::from(repository.get_index_entry(id).ok()?.data_length())))
            .sum();
        let ids: Vec<String> = blobs().map(|id| id.to_hex().as_str().to_owned()).collect();
        (size.unwrap_or(node.meta.size), ids.join(" ").into())
    };

    Entry {
        attributes: files::attributes(node),
        special: files::special(node),
        ..Entry::new(node.name().into_owned(), files::info(node), size, object)
    }
}

fn chunks_of(repository: &Indexed, file: &Entry) -> Result<Vec<Chunk>, EngineError> {
    let object = file.object.as_encoded_bytes();
    if file.info.kind == FileKind::Symlink {
        let id = [INLINE, object].concat().into();
        return Ok(vec![Chunk {
            id,
            length: file.size,
        }]);
    }

    let mut chunks = Vec::new();
    for id in object.split(|byte| *byte == b' ').filter(|id| !id.is_empty()) {
        let indexed = repository.get_index_entry(&DataId::from(parse(id)?));
        let length = indexed.map_err(|_| not_indexed())?.data_length().into();
        chunks.push(Chunk {
            id: id.into(),
            length,
        });
    }
    Ok(chunks)
}

fn parse(id: &[u8]) -> Result<Id, EngineError> {
    let parsed = str::from_utf8(id).ok().and_then(|id| id.parse().ok());
    parsed.ok_or_else(|| crate::files::failed("the backup has an invalid object ID"))
}

fn not_indexed() -> EngineError {
    EngineError::damaged("a chunk is missing from the index")
}

pub(super) fn read_failed(error: &RusticError) -> EngineError {
    if convert::is_damage(error) {
        EngineError::damaged(convert::reason(error))
    } else {
        failed(CONTEXT, error)
    }
}

impl Reader for Blobs<'_> {
    fn root(&self, snapshot: &SnapshotInfo) -> Entry {
        Entry::root(&format!("{ROOT}{}", snapshot.id))
    }

    fn directories(&self, directories: &[&Entry], visit: DirectoryVisitor<'_>) -> Result<(), EngineError> {
        self.listings(directories, &mut |index, mut entries| {
            keep_newest_entries(&mut entries);
            visit(index, entries)
        })
    }

    fn contents(&self, files: &[&Entry], to: &mut dyn Write) -> Result<(), EngineError> {
        copy_contents(self, files, to)
    }
}

impl Source for Blobs<'_> {
    fn capabilities(&self) -> Capabilities {
        Capabilities { can_compare: true }
    }

    fn listings(&self, directories: &[&Entry], visit: DirectoryVisitor<'_>) -> Result<(), EngineError> {
        for (index, directory) in directories.iter().enumerate() {
            visit(index, catch_panic(CONTEXT, || self.entries(directory))?)?;
        }
        Ok(())
    }

    fn chunks(&self, files: &[&Entry]) -> Vec<Result<Vec<Chunk>, EngineError>> {
        let index = self.index();
        files
            .iter()
            .map(|file| chunks_of(&index.repository, file))
            .collect()
    }

    fn matches(&self, chunk: &Chunk, bytes: &[u8]) -> bool {
        match chunk.id.strip_prefix(INLINE) {
            Some(target) => target == bytes,
            None => parse(&chunk.id).is_ok_and(|id| id == Id::new(Sha256::digest(bytes).into())),
        }
    }

    fn locate(&self, chunk: &Chunk) -> Option<PackRange> {
        let repository = &self.index().repository;
        let indexed = match chunk.id.strip_prefix(TREE) {
            Some(id) => repository.get_index_entry(&TreeId::from(parse(id).ok()?)).ok()?,
            None => repository
                .get_index_entry(&DataId::from(parse(&chunk.id).ok()?))
                .ok()?,
        };

        Some(PackRange {
            pack: indexed.pack.to_hex().as_str().into(),
            offset: indexed.location.offset.into(),
            length: indexed.location.length.into(),
            encoding: indexed
                .location
                .uncompressed_length
                .map_or(UNCOMPRESSED, |_| ZSTD),
        })
    }

    fn read(&self, chunks: &[LocatedChunk<'_>], visit: ChunkVisitor<'_>) -> Result<(), EngineError> {
        let ranges: Vec<_> = chunks
            .iter()
            .filter_map(|located| located.range.as_ref())
            .collect();
        if !ranges.is_empty() {
            return self.read_pack(chunks, &ranges, visit);
        }

        let mut result = Ok(());
        for (index, located) in chunks.iter().enumerate() {
            match located.chunk.id.strip_prefix(INLINE) {
                Some(target) => visit(index, Bytes::copy_from_slice(target))?,
                None => result = Err(not_indexed()),
            }
        }
        result
    }

    fn unreadable_packs(&self) -> &UnreadablePacks {
        &self.unreadable
    }

    fn reload(&self) -> Result<(), EngineError> {
        // Packs also appear to be missing when the whole repository is unmounted.
        self.connection.check_unique_id(CONTEXT)?;
        let seen = self.index();
        if !self.connection.was_pruned(CONTEXT, &seen)? {
            return Ok(());
        }

        // Several threads notice the same prune.
        let mut index = self.index.lock();
        if Arc::ptr_eq(&index, &seen) {
            *index = self.connection.load_index(CONTEXT)?;
        }
        Ok(())
    }
}

impl Inventory for Blobs<'_> {
    /// 41 in the pack's header, and the rest as measured with 5,000 small files.
    const INDEX_BYTES: u64 = 82;

    fn stored_root(&self, snapshot: &SnapshotInfo) -> Result<Entry, EngineError> {
        let file = catch_panic(CONTEXT, || self.snapshot_file(&snapshot.id))?;
        Ok(Entry::root(file.tree.to_hex().as_str()))
    }

    fn stored_chunks(&self, entries: &[&Entry], visit: StoredChunkVisitor<'_>) -> Result<(), EngineError> {
        let index = self.index();
        for entry in entries {
            if entry.is_directory() {
                let id = [TREE, entry.object.as_encoded_bytes()].concat().into();
                visit(vec![Chunk { id, length: 0 }])?;
            } else {
                visit(chunks_of(&index.repository, entry)?)?;
            }
        }
        Ok(())
    }

    fn position(&self, chunk: &Chunk) -> Result<Option<PackRange>, EngineError> {
        Ok(self.locate(chunk))
    }

    fn list_packs(&self) -> Result<PackSizes, EngineError> {
        let packs = self.connection.packs().map_err(|error| failed(CONTEXT, &error))?;
        let named = |(id, bytes): (Id, u64)| (id.to_hex().as_str().to_owned(), bytes);
        Ok(packs.into_iter().map(named).collect())
    }
}
