//! Stores files, listings and the targets of symlinks as kopia objects, and keeps maintenance from collecting their chunks
//! while the backup runs (`docs/design/engines.md#long-backups`).

use super::chunker::{Chunker, Piece};
use super::manifests::Manifests;
use super::store::Store;
use crate::backup::sparse::Sparse;
use crate::kopia::policy::Policy;
use crate::{EngineError, ProgressCounter, activity, outage};
use holdfast_kopia_format::{ObjectId, Splitter, encode_chunk_list, parse_chunk_list, read_objects};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use rayon::prelude::*;
use std::io;
use std::sync::OnceLock;
use tokio::sync::Semaphore;

/// The prefixes of the chunks of a file, of a file's chunk list, and of a directory's listing.
pub(super) const DATA: u8 = 0;
const CHUNK_LIST: u8 = b'x';
pub(super) const LISTING: u8 = b'k';

/// Maintenance collects a chunk that no snapshot names after a day.
const CHECKPOINT_INTERVAL: SignedDuration = SignedDuration::from_mins(45);
/// Bounds the memory for the next checkpoint to 40 MiB.
const CHECKPOINT_CHUNKS: usize = 1 << 20;

/// See [`super::store::Concurrency::large_chunks`].
const LARGE_FILE_BYTES: u64 = 256 << 10;

/// A chunk and its length.
type Chunk = (ObjectId, u32);

/// Why an entry of the volume was not stored.
pub(super) enum Failure {
    /// The entry cannot be read.
    Source(io::Error),
    /// The backup cannot go on.
    Backup(EngineError),
}

impl From<io::Error> for Failure {
    fn from(cause: io::Error) -> Self {
        Self::Source(cause)
    }
}

impl From<EngineError> for Failure {
    fn from(error: EngineError) -> Self {
        Self::Backup(error)
    }
}

pub(super) struct Objects<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) policy: &'a Policy,
    manifests: &'a Manifests,
    /// The time of the last checkpoint, and the chunks that were written since.
    unnamed: Mutex<(Timestamp, Vec<Chunk>)>,
    /// The first error that has ended the backup, so that all threads stop.
    failure: OnceLock<EngineError>,
    large_chunks: Semaphore,
}

impl<'a> Objects<'a> {
    pub(super) fn new(store: &'a dyn Store, policy: &'a Policy, manifests: &'a Manifests) -> Self {
        Self {
            store,
            policy,
            manifests,
            unnamed: Mutex::new(((manifests.now)(), Vec::new())),
            failure: OnceLock::new(),
            large_chunks: Semaphore::new(store.concurrency().large_chunks),
        }
    }

    /// Ends the backup, and returns the first error that did so.
    pub(super) fn fail(&self, error: EngineError) -> EngineError {
        self.failure.get_or_init(|| error).clone()
    }

    pub(super) fn check_running(&self) -> Result<(), EngineError> {
        activity::record();
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Stores the first `size` bytes of a file or device, or fewer if it ends earlier. Returns their number too.
    pub(super) fn write_file(
        &self,
        file: Sparse<'_>,
        size: u64,
        compression: u32,
        progress: &ProgressCounter,
    ) -> Result<(ObjectId, u64), Failure> {
        let splitter = self.policy.splitter.unwrap_or_else(|| self.store.splitter());
        let zeros = OnceLock::new();
        let write = |(number, (piece, _permit)): (usize, (io::Result<Piece>, _))| {
            let chunk = match piece? {
                Piece::Data(bytes) => self.write_chunk(DATA, &bytes, compression)?,
                Piece::Zeros => zeros
                    .get_or_init(|| self.write_chunk(DATA, &vec![0; splitter.min_bytes], compression))
                    .clone()?,
            };
            progress.add(chunk.1.into());
            Ok((number, chunk))
        };

        let mut chunker = Chunker::new(file, size, splitter, self.policy.part_bytes);
        let pieces = std::iter::from_fn(|| {
            let permit =
                (size > LARGE_FILE_BYTES).then(|| futures::executor::block_on(self.large_chunks.acquire()));
            Some((chunker.next()?, permit))
        })
        .enumerate();
        let numbered: Result<Vec<_>, Failure> = if size <= splitter.min_bytes as u64 {
            pieces.map(write).collect()
        } else {
            pieces.par_bridge().map(write).collect()
        };
        let mut numbered = numbered?;
        numbered.sort_unstable();

        let mut chunks: Vec<_> = numbered.into_iter().map(|(_, chunk)| chunk).collect();
        let length = chunks.iter().map(|(_, length)| u64::from(*length)).sum();
        // kopia ends a file of several whole parts with an empty one.
        if chunks.is_empty() || (length > self.policy.part_bytes && length % self.policy.part_bytes == 0) {
            chunks.push(self.write_chunk(DATA, &[], compression)?);
        }
        Ok((self.join(DATA, &chunks)?, length))
    }

    /// Stores an object that is in memory.
    pub(super) fn write(&self, prefix: u8, mut bytes: &[u8]) -> Result<ObjectId, EngineError> {
        let splitter: Splitter = self.store.splitter();
        let compression = if prefix == DATA {
            0
        } else {
            self.policy.metadata_compression
        };

        let mut chunks = Vec::new();
        while !bytes.is_empty() || chunks.is_empty() {
            let (chunk, rest) = bytes.split_at(splitter.cut(bytes, 0).unwrap_or(bytes.len()));
            chunks.push(self.write_chunk(prefix, chunk, compression)?);
            bytes = rest;
        }
        self.join(prefix, &chunks)
    }

    fn join(&self, prefix: u8, chunks: &[Chunk]) -> Result<ObjectId, EngineError> {
        if let [(only, _)] = chunks {
            return Ok(*only);
        }
        let prefix = if prefix == DATA { CHUNK_LIST } else { prefix };
        Ok(self.write(prefix, &encode_chunk_list(chunks))?.listed_object())
    }

    fn write_chunk(&self, prefix: u8, bytes: &[u8], compression: u32) -> Result<Chunk, EngineError> {
        self.check_running()?;
        let id = self.store.write(prefix, bytes, compression);
        let chunk = (id.map_err(|error| self.fail(error))?.into(), bytes.len() as u32);

        let now = (self.manifests.now)();
        let mut unnamed = self.unnamed.lock();
        unnamed.1.push(chunk);
        if now.duration_since(unnamed.0).abs() >= CHECKPOINT_INTERVAL || unnamed.1.len() >= CHECKPOINT_CHUNKS
        {
            let (_, chunks) = std::mem::replace(&mut *unnamed, (now, Vec::new()));
            drop(unnamed);
            self.save_checkpoint(chunks).map_err(|error| self.fail(error))?;
        }
        Ok(chunk)
    }

    /// Commits an incomplete snapshot of one made-up file, which consists of these `chunks`.
    fn save_checkpoint(&self, chunks: Vec<Chunk>) -> Result<(), EngineError> {
        // A snapshot that names a lost chunk would make maintenance fail.
        self.store.commit(&[])?;
        let mut kept = Vec::new();
        for chunk in chunks {
            kept.extend(self.store.reuse(chunk.0.first_content())?.then_some(chunk));
        }

        // kopia crashes when it reads an empty chunk list.
        if kept.is_empty() {
            return Ok(());
        }

        let bytes = kept.iter().map(|(_, length)| u64::from(*length)).sum();
        let checkpoint = self.manifests.checkpoint(self.join(DATA, &kept)?, bytes);
        self.store
            .commit(&self.manifests.with_policy([checkpoint]))
            .map(drop)
    }

    /// A listing or a chunk list of an earlier backup. `None` if it cannot be read, which only costs reading its files again.
    pub(super) fn read(&self, id: &ObjectId) -> Option<Vec<u8>> {
        let read = || read_objects(&[*id], |chunks| self.store.read(chunks)).remove(0);
        outage::retry(read).ok()
    }

    /// Whether the repository has all chunks of an earlier backup's object, so that the new backup may name it.
    pub(super) fn reuse(&self, id: &ObjectId) -> Result<bool, EngineError> {
        let mut chunks = vec![*id.first_content()];
        // A long chunk list has a chunk list itself.
        for list in std::iter::successors(id.chunk_list(), ObjectId::chunk_list) {
            let Some(Ok(listed)) = self.read(&list).map(|json| parse_chunk_list(&json)) else {
                return Ok(false);
            };
            chunks.extend(listed.iter().map(|chunk| *chunk.id.first_content()));
        }

        for chunk in &chunks {
            if !self.store.reuse(chunk)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
