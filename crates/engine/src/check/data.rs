//! Checks that the data of a snapshot exists, and reads a part of it.
//!
//! The walk reads every listing and chunk list. The other chunks are compared with a listing of the packs, which only
//! makes them suspect: a chunk is damaged only if a restore's download of it fails.

use super::sample::{ChunkSample, FileChunk, Priority};
use super::walk::{ChunkWalk, Scope, Seen};
use super::{Inventory, PackSizes};
use crate::files::Entry;
use crate::restore::{Destination, Downloader, Loss, WINDOW_CHUNKS};
use crate::selection::Selection;
use crate::source::{Chunk, PackRange};
use crate::{Damage, EngineError, ErrorClass, SnapshotInfo, outage};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;

/// How many copies of entries and chunks are compared by their paths. A forged backup can have any number.
const MAX_REPEATS: usize = 1_000_000;

/// A verification divides each pack into parts of this size, and samples whole parts, so that small files share a request. A pack
/// of 20 MB has about 600 parts, so a sample of one percent almost always includes some of them.
const SAMPLED_PART_BYTES: u64 = 32 << 10;

/// The contents of files that a check downloads. Except with [`Self::OnlyListings`], it checks that all others exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataToRead<'a> {
    /// The check only shows that a restore accepts the snapshot's listings and chunk lists.
    OnlyListings,
    Nothing,
    /// Up to 32 chunks with at most 16 MiB. Each check reads the same ones, so that a restore agrees with its dry run.
    Sample,
    /// Like [`Self::Sample`], but each check chooses its chunks anew.
    RandomSample,
    /// The chunks that this snapshot, if any, lacks at the same path: up to 100,000 with at most 1 GiB. Those that it lacks
    /// entirely come first.
    NotIn(Option<&'a SnapshotInfo>),
    /// Every chunk that this snapshot lacks.
    AllNotIn(&'a SnapshotInfo),
    All,
}

impl DataToRead<'_> {
    /// An empty sample with the limits of this check. `None` if it has no limits.
    fn sample(self) -> Option<ChunkSample> {
        let seed = if self == Self::RandomSample {
            RandomState::new().hash_one(())
        } else {
            0
        };

        match self {
            Self::OnlyListings | Self::Nothing => Some(ChunkSample::new(0, 0, seed)),
            // Twice the largest chunk of both engines, and about 15 seconds at 10 Mbit/s.
            Self::Sample | Self::RandomSample => Some(ChunkSample::new(32, 16 << 20, seed)),
            Self::NotIn(_) => Some(ChunkSample::new(100_000, 1 << 30, seed)),
            Self::AllNotIn(_) | Self::All => None,
        }
    }
}

/// Implements [`crate::Repository::check_data`].
pub(crate) fn check_data(
    source: &impl Inventory,
    snapshot: &SnapshotInfo,
    paths: &[String],
    read: DataToRead<'_>,
) -> Result<(), EngineError> {
    let selection = Selection::parse(paths)?.resolve(source, snapshot)?;
    let scope = Scope::Restored(&selection);
    let root = restored_root(source, snapshot)?;
    if read == DataToRead::OnlyListings {
        return ChunkWalk::new(source, scope).visit_new(snapshot, root, &mut |_, _| Ok(()));
    }

    let mut walk = ChunkWalk::new(source, scope);
    let mut other_walk = ChunkWalk::new(source, scope);
    let compares_paths = matches!(read, DataToRead::NotIn(Some(_)));
    if compares_paths {
        walk.repeats = MAX_REPEATS;
        other_walk.repeats = MAX_REPEATS;
    }

    let mut other_places = Seen::default();
    if let DataToRead::NotIn(Some(other)) | DataToRead::AllNotIn(other) = read {
        let mut record = |path: &Path, chunk: Chunk| {
            other_places.insert((path, &chunk.id));
            Ok(())
        };
        match restored_root(source, other).and_then(|root| other_walk.visit_new(other, root, &mut record)) {
            Err(error) if error.is_outage() => return Err(error),
            Err(error) => eprintln!(
                "the check reads more, because backup {} is unreadable: {}",
                other.id,
                error.why()
            ),
            Ok(()) => {}
        }
    }

    let mut check = Check::new(source, read.sample());
    if read == DataToRead::RandomSample {
        // The gaps between small files would multiply what each verification downloads.
        check.downloader.max_gap_bytes = 0;
    }

    let mut offered = Seen::default();
    walk.visit_new(snapshot, root, &mut |path, chunk| {
        let priority = if !other_walk.has_visited(&chunk) {
            Some(Priority::High)
        } else if compares_paths && !other_places.contains((path, &chunk.id)) {
            // The rollback deletes this copy, and downloads the chunk for the other path.
            Some(Priority::Low)
        } else {
            None
        };
        match priority {
            Some(_) if !offered.insert(&chunk.id) => Ok(()),
            Some(_) | None => check.add(path, chunk, priority),
        }
    })?;

    if let Some(sample) = check.sample.take() {
        // A few small files are not worth a listing of the whole repository.
        if read == DataToRead::Sample && !selection.is_everything() && sample.is_complete() {
            check.to_find.clear();
        }
        check.to_read.extend(sample.within_budget());
    }
    check.flush()
}

/// Returns the `snapshots` that need missing or corrupt data, each with the path of one such file. Checks that all chunks
/// exist, and reads a random `read_percent` of them, once each (`docs/design/engines.md#verification`).
///
/// # Errors
/// If something cannot be read for another reason than damage.
pub(crate) fn find_damage<'s>(
    source: &impl Inventory,
    snapshots: impl IntoIterator<Item = &'s SnapshotInfo>,
    read_percent: u8,
) -> Result<Vec<Damage>, EngineError> {
    // Selects the same chunks wherever they are referenced in this run.
    let sampler = RandomState::new();
    let should_read = |chunk: &Chunk| {
        let draw = match source.locate(chunk) {
            Some(range) => sampler.hash_one((range.pack, range.offset / SAMPLED_PART_BYTES)),
            None => sampler.hash_one(chunk),
        };
        draw % 100 < u64::from(read_percent)
    };

    let mut walk = ChunkWalk::new(source, Scope::Verified);
    let mut check = Check::new(source, None);
    // A backup's threads mix their directories in a pack. Gaps as large as a part would add up to most of the repository.
    check.downloader.max_gap_bytes = SAMPLED_PART_BYTES / 2;

    let mut damage = Vec::new();
    for snapshot in snapshots {
        let mut add = |path: &Path, chunk: Chunk| {
            let priority = should_read(&chunk).then_some(Priority::High);
            check.add(path, chunk, priority)
        };
        let walked =
            restored_root(source, snapshot).and_then(|root| walk.visit_new(snapshot, root, &mut add));

        match walked.and_then(|()| check.flush()) {
            Err(error) if error.class() == ErrorClass::Damaged => {
                damage.push(Damage {
                    id: snapshot.id.clone(),
                    reason: error.why().to_owned(),
                });
                // What this snapshot has left unchecked must count neither for nor against the next one.
                walk = ChunkWalk::new(source, Scope::Verified);
                check.to_find.clear();
                check.to_read.clear();
            }
            result => result?,
        }
    }
    Ok(damage)
}

fn restored_root(source: &impl Inventory, snapshot: &SnapshotInfo) -> Result<Entry, EngineError> {
    let stored = outage::retry(|| source.stored_root(snapshot))?;
    if stored.is_directory() {
        Ok(source.root(snapshot))
    } else {
        Ok(stored)
    }
}

/// Checks chunks in batches, so that its memory does not grow with the snapshot.
struct Check<'a, S> {
    source: &'a S,
    downloader: Downloader<'a>,
    /// Listed when the first chunk needs them.
    packs: Option<PackSizes>,
    sample: Option<ChunkSample>,
    /// The chunks to compare with `packs`.
    to_find: Vec<FileChunk>,
    to_read: Vec<FileChunk>,
    /// The chunks that were read. Other snapshots may need them too.
    intact: Mutex<Seen>,
    lost: Mutex<HashMap<Chunk, EngineError>>,
}

impl<'a, S: Inventory> Check<'a, S> {
    fn new(source: &'a S, sample: Option<ChunkSample>) -> Self {
        Self {
            source,
            downloader: Downloader::new(source, None, Loss::Damaged),
            packs: None,
            sample,
            to_find: Vec::new(),
            to_read: Vec::new(),
            intact: Mutex::default(),
            lost: Mutex::default(),
        }
    }

    /// Queues a chunk of the file at `path`. Without a `priority`, it only has to exist.
    fn add(&mut self, path: &Path, chunk: Chunk, priority: Option<Priority>) -> Result<(), EngineError> {
        if let Some(error) = self.lost.get_mut().get(&chunk) {
            return Err(error.checking(path));
        }
        if self.intact.get_mut().contains(&chunk) {
            return Ok(());
        }

        let path = path.to_owned();
        let needed = FileChunk { chunk, path };
        match (priority, &mut self.sample) {
            (None, _) => {}
            (Some(priority), Some(sample)) => {
                let range = self.source.locate(&needed.chunk);
                let bytes = range.map_or(needed.chunk.length, |range| range.length);
                sample.offer(needed.clone(), bytes, priority);
            }
            (Some(_), None) => self.to_read.push(needed.clone()),
        }

        self.to_find.push(needed);
        if self.to_find.len() >= WINDOW_CHUNKS {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), EngineError> {
        let mut suspects = Vec::new();
        for needed in std::mem::take(&mut self.to_find) {
            if !outage::retry(|| self.is_in_listed_pack(&needed))? {
                suspects.push(needed);
            }
        }

        // One suspect usually ends the check, and each failed read of Kopia data costs several processes.
        self.download(suspects.pop().as_slice())?;
        self.download(&suspects)?;

        let mut chunks = std::mem::take(&mut self.to_read);
        if chunks.len() > WINDOW_CHUNKS {
            // Otherwise each window of the download would need a part of every pack.
            chunks.sort_by_cached_key(|needed| self.source.position(&needed.chunk).ok());
        }
        self.download(&chunks)
    }

    fn is_in_listed_pack(&mut self, needed: &FileChunk) -> Result<bool, EngineError> {
        let Some(range) = self.source.position(&needed.chunk)? else {
            return Ok(false);
        };

        // The index was loaded first, so a pack that was written meanwhile does not appear to be missing.
        if self.packs.is_none() {
            self.packs = Some(self.source.list_packs()?);
        }
        Ok(!self.is_unlisted(&range))
    }

    /// Whether the packs were listed, and do not cover `range`.
    fn is_unlisted(&self, range: &PackRange) -> bool {
        let lacks = |packs: &PackSizes| packs.get(&*range.pack).is_none_or(|bytes| *bytes < range.end());
        self.packs.as_ref().is_some_and(lacks)
    }

    fn download(&self, chunks: &[FileChunk]) -> Result<(), EngineError> {
        let wanted: Vec<_> = chunks.iter().map(|needed| &needed.chunk).collect();
        self.downloader
            .download(&wanted, &Recorder { check: self, chunks })
    }
}

/// Records the result for each chunk, and drops the downloaded bytes, which the source has verified.
struct Recorder<'a, S> {
    check: &'a Check<'a, S>,
    chunks: &'a [FileChunk],
}

impl<S: Inventory> Destination for Recorder<'_, S> {
    fn write(&self, index: usize, _: &[u8]) -> Result<(), EngineError> {
        self.check.intact.lock().insert(&self.chunks[index].chunk);
        Ok(())
    }

    fn lose(&self, index: usize, error: &EngineError) -> Result<(), EngineError> {
        let FileChunk { chunk, path } = &self.chunks[index];
        // The error of a read beyond the end of a pack does not always name the pack or the cause.
        let error = match self.check.source.position(chunk) {
            Ok(Some(range)) if error.class() == ErrorClass::Damaged && self.check.is_unlisted(&range) => {
                EngineError::damaged(format!("pack {} is truncated or missing", range.pack))
            }
            Ok(_) | Err(_) => error.clone(),
        };
        self.check.lost.lock().insert(chunk.clone(), error.clone());
        Err(error.checking(path))
    }
}
