//! Checks that the data of a snapshot exists, and reads a part of it.
//!
//! The walk reads every listing and chunk list. The other chunks are compared with a listing of the packs, which only
//! makes them suspect: a chunk is damaged only if a restore's download of it fails.

use super::sample::{ChunkSample, FileChunk};
use super::walk::{ChunkWalk, Scope};
use super::{Inventory, PackSizes};
use crate::files::Entry;
use crate::restore::{Destination, Downloader, Loss, WINDOW_CHUNKS};
use crate::selection::Selection;
use crate::{EngineError, SnapshotInfo, outage};

/// The contents of files that a check downloads. Except with [`Self::OnlyListings`], it checks that all others exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataToRead<'a> {
    /// The check only shows that a restore accepts the snapshot's listings and chunk lists.
    OnlyListings,
    Nothing,
    /// Up to 32 chunks with at most 16 MiB.
    Sample,
    /// The chunks that this snapshot, if any, lacks: up to 100,000 with at most 1 GiB.
    NotIn(Option<&'a SnapshotInfo>),
    /// Every chunk that this snapshot lacks.
    AllNotIn(&'a SnapshotInfo),
    All,
}

impl DataToRead<'_> {
    /// An empty sample with the limits of this check. `None` if it has no limits.
    fn sample(self) -> Option<ChunkSample> {
        match self {
            Self::OnlyListings | Self::Nothing => Some(ChunkSample::new(0, 0)),
            // Twice the largest chunk of both engines, and about 15 seconds at 10 Mbit/s.
            Self::Sample => Some(ChunkSample::new(32, 16 << 20)),
            Self::NotIn(_) => Some(ChunkSample::new(100_000, 1 << 30)),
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
    let selection = Selection::parse(paths)?;
    let scope = Scope::Restored(&selection);
    let root = restored_root(source, snapshot)?;
    if read == DataToRead::OnlyListings {
        return ChunkWalk::new(source, scope).visit_new(root, &mut |_, _| Ok(()));
    }

    let mut excluded = ChunkWalk::new(source, scope);
    if let DataToRead::NotIn(Some(other)) | DataToRead::AllNotIn(other) = read {
        match restored_root(source, other).and_then(|root| excluded.visit_new(root, &mut |_, _| Ok(()))) {
            Err(error) if error.is_outage() => return Err(error),
            Err(error) => eprintln!(
                "the check reads more, because backup {} is unreadable: {}",
                other.id,
                error.why()
            ),
            Ok(()) => {}
        }
    }

    let mut check = Check {
        source,
        downloader: Downloader::new(source, None, Loss::Damaged),
        packs: None,
        sample: read.sample(),
        to_find: Vec::new(),
        to_read: Vec::new(),
    };
    ChunkWalk::new(source, scope).visit_new(root, &mut |path, chunk| {
        let is_excluded = excluded.has_visited(&chunk);
        let path = path.to_owned();
        check.add(FileChunk { chunk, path }, is_excluded)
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
}

impl<S: Inventory> Check<'_, S> {
    fn add(&mut self, needed: FileChunk, is_excluded: bool) -> Result<(), EngineError> {
        match &mut self.sample {
            _ if is_excluded => {}
            Some(sample) => {
                let range = self.source.locate(&needed.chunk);
                sample.offer(
                    needed.clone(),
                    range.map_or(needed.chunk.length, |range| range.length),
                );
            }
            None => self.to_read.push(needed.clone()),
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
        let packs = match &mut self.packs {
            Some(packs) => packs,
            unlisted => unlisted.insert(self.source.list_packs()?),
        };
        Ok(packs.get(&*range.pack).is_some_and(|bytes| range.end() <= *bytes))
    }

    fn download(&self, chunks: &[FileChunk]) -> Result<(), EngineError> {
        let wanted: Vec<_> = chunks.iter().map(|needed| &needed.chunk).collect();
        self.downloader.download(&wanted, &Discard(chunks))
    }
}

/// Drops the downloaded bytes, which the source has verified.
struct Discard<'a>(&'a [FileChunk]);

impl Destination for Discard<'_> {
    fn write(&self, _: usize, _: &[u8]) -> Result<(), EngineError> {
        Ok(())
    }

    fn lose(&self, index: usize, error: &EngineError) -> Result<(), EngineError> {
        Err(error.checking(&self.0[index].path))
    }
}
