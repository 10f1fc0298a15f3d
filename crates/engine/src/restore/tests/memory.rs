//! A source that holds one backup in memory, and is as strict about requests as a repository.

use crate::files::{DirectoryVisitor, Entry, FileInfo, FileKind, OwnerAndMode, Reader};
use crate::restore::source::{
    Capabilities, Chunk, ChunkVisitor, Layout, LocatedChunk, PackRange, ProvenFiles, Source, UnreadablePacks,
};
use crate::restore::{Coverage, PlanError, RestorePlan, copy_contents};
use crate::{EngineError, ErrorClass, ProgressCounter, RestoreOptions, Restored, SnapshotInfo, SourceId};
use bytes::Bytes;
use jiff::Timestamp;
use rustix::process::{getegid, geteuid};
use sha2::{Digest as _, Sha256};
use std::collections::HashMap;
use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

/// Not a multiple of the block size, like the chunks of real files.
pub const CHUNK_BYTES: usize = 5_000;
pub const CHUNKS_PER_PACK: usize = 4;
/// The modification time of every entry.
pub const TIME: Timestamp = Timestamp::constant(1_700_000_000, 5);

/// What a source is about to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event<'a> {
    List,
    Deliver(&'a [u8]),
    Reload,
}

type Hook = Box<dyn Fn(Event<'_>) -> Result<(), EngineError> + Send + Sync>;

#[derive(Default)]
pub(super) struct Backup {
    /// By object. The root's object is empty.
    pub directories: HashMap<OsString, Vec<Entry>>,
    contents: HashMap<OsString, Vec<u8>>,
    /// The ID of a chunk is its contents.
    chunks: Vec<Vec<u8>>,
    /// Makes this a source that cannot compare chunks.
    pub is_opaque: bool,
    /// Makes this a format that stores no attributes, ACLs or hard links.
    pub omits_attributes: bool,
    hook: Option<Hook>,
    unreadable: UnreadablePacks,
    /// How often maintenance has moved all chunks, and how many of those moves the index has.
    pub moves: AtomicUsize,
    indexed_moves: AtomicUsize,
    pub requests: AtomicUsize,
    pub delivered: AtomicUsize,
}

impl Backup {
    /// Adds an entry to the directory at the path `parent`, without checking its name.
    pub fn add(&mut self, parent: &str, name: &str, kind: FileKind, contents: &[u8]) -> &mut Entry {
        let object = if kind == FileKind::Directory {
            OsString::from(Path::new(parent).join(name))
        } else {
            format!("{:?}", &Sha256::digest(contents)[..]).into()
        };
        self.contents.entry(object.clone()).or_insert(contents.to_vec());
        self.chunks
            .extend(contents.chunks(CHUNK_BYTES).map(<[u8]>::to_vec));

        let info = FileInfo {
            kind,
            access: OwnerAndMode {
                uid: geteuid().as_raw(),
                gid: getegid().as_raw(),
                mode: 0o750,
            },
            modified: Some(TIME),
            hard_link: None,
        };
        let entries = self.directories.entry(parent.into()).or_default();
        entries.push(Entry::new(name.into(), info, contents.len() as u64, object));
        entries.last_mut().unwrap()
    }

    pub fn add_file(&mut self, parent: &str, name: &str, contents: &[u8]) -> &mut Entry {
        self.add(parent, name, FileKind::File(0), contents)
    }

    pub fn add_directory(&mut self, parent: &str, name: &str) -> &mut Entry {
        self.add(parent, name, FileKind::Directory, b"")
    }

    /// Calls `hook` before each event, which fails with its error.
    pub fn before_each(
        &mut self,
        hook: impl Fn(Event<'_>) -> Result<(), EngineError> + Send + Sync + 'static,
    ) {
        self.hook = Some(Box::new(hook));
    }

    /// Removes the hook, and resets the count of delivered chunks.
    pub fn recover(&mut self) {
        self.hook = None;
        self.delivered.store(0, SeqCst);
    }

    fn announce(&self, event: Event<'_>) -> Result<(), EngineError> {
        self.hook.as_ref().map_or(Ok(()), |hook| hook(event))
    }

    pub fn plan(&self, to: &Path, options: &RestoreOptions) -> Result<RestorePlan<'_>, PlanError> {
        self.plan_with_proof(to, options, ProvenFiles::default())
    }

    pub fn plan_with_proof(
        &self,
        to: &Path,
        options: &RestoreOptions,
        proven: ProvenFiles,
    ) -> Result<RestorePlan<'_>, PlanError> {
        let layout = Layout {
            root: Entry::root(""),
            root_access: None,
            coverage: Coverage::Volume,
            stores_attributes: !self.omits_attributes,
            is_metadata_lost: false,
            proven,
        };
        RestorePlan::new(
            Box::new(self),
            layout,
            &snapshot(),
            to,
            options,
            &ProgressCounter::default(),
        )
    }

    pub fn restore(&self, to: &Path, options: &RestoreOptions) -> Result<Restored, EngineError> {
        self.plan(to, options)?.execute()
    }
}

/// A snapshot that has just been taken.
pub fn snapshot() -> SnapshotInfo {
    SnapshotInfo {
        id: "snapshot".into(),
        source: SourceId {
            username: String::new(),
            hostname: String::new(),
            path: String::new(),
        },
        start: Timestamp::now(),
        end: None,
        cluster: None,
        snapshot_uid: None,
        pinned: false,
        pin_is_ours: false,
        root: None,
        tags: [].into(),
        sizes: None,
    }
}

impl Reader for &Backup {
    fn root(&self, _: &SnapshotInfo) -> Entry {
        Entry::root("")
    }

    fn directories(&self, directories: &[&Entry], visit: DirectoryVisitor<'_>) -> Result<(), EngineError> {
        for (index, directory) in directories.iter().enumerate() {
            self.announce(Event::List)?;
            if directory.object == "damaged" {
                return Err(EngineError::damaged("the listing is corrupt"));
            }
            visit(
                index,
                self.directories
                    .get(&directory.object)
                    .cloned()
                    .unwrap_or_default(),
            )?;
        }
        Ok(())
    }

    fn contents(&self, files: &[&Entry], to: &mut dyn Write) -> Result<(), EngineError> {
        copy_contents(self, files, to)
    }
}

impl Source for &Backup {
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            can_compare: !self.is_opaque,
        }
    }

    fn chunks(&self, files: &[&Entry]) -> Vec<Result<Vec<Chunk>, EngineError>> {
        let chunk = |bytes: &[u8]| Chunk {
            id: bytes.into(),
            length: bytes.len() as u64,
        };
        let contents = files.iter().map(|file| &self.contents[&file.object]);
        contents
            .map(|bytes| Ok(bytes.chunks(CHUNK_BYTES).map(chunk).collect()))
            .collect()
    }

    fn matches(&self, chunk: &Chunk, bytes: &[u8]) -> bool {
        !self.is_opaque && *chunk.id == *bytes
    }

    fn locate(&self, chunk: &Chunk) -> Option<PackRange> {
        let number = self.chunks.iter().position(|stored| **stored == *chunk.id)?;
        Some(PackRange {
            pack: format!(
                "{}-{:04}",
                self.indexed_moves.load(SeqCst),
                number / CHUNKS_PER_PACK
            )
            .into(),
            offset: (number % CHUNKS_PER_PACK * CHUNK_BYTES) as u64,
            length: chunk.length,
            encoding: 0,
        })
    }

    fn read(&self, chunks: &[LocatedChunk<'_>], visit: ChunkVisitor<'_>) -> Result<(), EngineError> {
        let ranges: Vec<_> = chunks
            .iter()
            .map(|located| located.range.as_ref().unwrap())
            .collect();
        assert!(ranges.is_sorted_by(|a, b| a.pack == b.pack && a.end() <= b.offset));

        self.requests.fetch_add(1, SeqCst);
        if !ranges[0]
            .pack
            .starts_with(&format!("{}-", self.moves.load(SeqCst)))
        {
            return Err(EngineError::damaged("the pack is missing"));
        }

        let mut result = Ok(());
        for (index, located) in chunks.iter().enumerate() {
            match self.announce(Event::Deliver(&located.chunk.id)) {
                Err(error) if error.class() == ErrorClass::Damaged => {
                    result = Err(error);
                    continue;
                }
                announced => announced?,
            }
            self.delivered.fetch_add(1, SeqCst);
            visit(index, Bytes::copy_from_slice(&located.chunk.id))?;
        }
        result
    }

    fn unreadable_packs(&self) -> &UnreadablePacks {
        &self.unreadable
    }

    fn reload(&self) -> Result<(), EngineError> {
        self.announce(Event::Reload)?;
        self.indexed_moves.store(self.moves.load(SeqCst), SeqCst);
        Ok(())
    }
}
