//! Compares what the target already has with the chunks of a backup, without a download.

use super::download::{Downloader, Extent};
use super::loss::Loss;
use super::source::{MAX_CHUNK_BYTES, Source};
use super::target::Handle;
use crate::EngineError;
use crate::files::{Entry, FileKind};
use holdfast_protocol::zeros::is_zero;
use rayon::prelude::*;
use rustix::fs::{Advice, Mode, OFlags, SeekFrom, fadvise, open, readlinkat, seek};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

/// Whether the filesystem reports `length` bytes at `offset` as a hole. ZFS and NFS may first store the file's changes,
/// so ask only where a hole is likely.
pub(super) fn is_hole(file: &File, offset: u64, length: u64) -> bool {
    let end = offset + length;
    match seek(file, SeekFrom::Data(offset)) {
        Ok(data) => data >= end,
        Err(Errno::NXIO) => file.metadata().is_ok_and(|found| found.len() >= end),
        Err(_) => false,
    }
}

/// The bytes that `file` has in the place of `extent`. `None` if they cannot be read.
pub(super) fn read_extent(file: &File, extent: &Extent) -> Option<Vec<u8>> {
    if extent.chunk.length > MAX_CHUNK_BYTES {
        return None;
    }

    let mut bytes = vec![0; extent.chunk.length as usize];
    file.read_exact_at(&mut bytes, extent.offset).ok()?;
    Some(bytes)
}

/// Whether each file or symlink at one of the `paths` has all chunks of the entry at the same index.
///
/// # Errors
/// If a list of chunks cannot be read.
pub(crate) fn have_chunks(
    source: &dyn Source,
    paths: &[&Path],
    entries: &[&Entry],
) -> Result<bool, EngineError> {
    let downloader = Downloader::new(source, None, Loss::Damaged);
    let extents: Vec<_> = downloader
        .extents(entries)?
        .into_iter()
        .collect::<Result<_, _>>()?;

    let has_all = |path: &Path, extents: &[Extent]| {
        let file = crate::backup::sample::open(path)
            .or_else(|_| {
                open(
                    path,
                    OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
                    Mode::empty(),
                )
                .map(File::from)
            })
            .ok()
            .map(Handle)
            .and_then(LocalFile::new);
        file.is_some_and(|file| extents.par_iter().all(|extent| file.has(source, extent)))
    };
    let files = paths.par_iter().zip(&extents);
    Ok(downloader
        .threads
        .run(|| files.all(|(path, extents)| has_all(path, extents))))
}

/// Whether `found` has the type and size of the file or symlink `entry`.
pub(super) fn has_size(found: &Metadata, entry: &Entry) -> bool {
    has_type(found, entry) && found.len() == entry.size
}

pub(super) fn has_type(found: &Metadata, entry: &Entry) -> bool {
    match entry.info.kind {
        FileKind::File(_) => found.is_file(),
        FileKind::Directory => found.is_dir(),
        FileKind::Symlink => found.is_symlink(),
        FileKind::Special => entry.special.is_some_and(|special| special.describes(found)),
    }
}

/// Whether `found` has exactly the modification time of `entry`.
pub(super) fn has_time(found: &Metadata, entry: &Entry) -> bool {
    let nanoseconds = i128::from(found.mtime()) * 1_000_000_000 + i128::from(found.mtime_nsec());
    entry
        .info
        .modified
        .is_some_and(|time| time.as_nanosecond() == nanoseconds)
}

/// Whether `found` has the type, size and modification time of `entry`. That does not prove equal contents.
pub(super) fn has_size_and_time(found: &Metadata, entry: &Entry) -> bool {
    has_size(found, entry) && has_time(found, entry)
}

/// An existing entry of the target that has the type of a backup's entry.
pub(super) struct LocalFile {
    pub(super) handle: Handle,
    pub(super) metadata: Metadata,
}

impl LocalFile {
    fn new(handle: Handle) -> Option<Self> {
        let metadata = handle.metadata().ok()?;
        Some(Self { handle, metadata })
    }

    /// Opens `name` in `directory`. `None` if it is absent or unreadable, or has another type than `entry`.
    pub(super) fn open(directory: &Handle, name: &OsStr, entry: &Entry) -> Option<Self> {
        let flags = match entry.info.kind {
            FileKind::File(_) => OFlags::RDONLY,
            FileKind::Directory | FileKind::Symlink | FileKind::Special => OFlags::PATH,
        };

        let handle = directory.open(name, flags).ok()?;
        Self::new(handle).filter(|local| has_type(&local.metadata, entry))
    }

    /// The bytes in the place of `extent`, in a file's contents or a symlink's target.
    pub(super) fn read(&self, extent: &Extent) -> Option<Vec<u8>> {
        if !self.metadata.is_symlink() {
            return read_extent(&self.handle.0, extent);
        }

        let target = readlinkat(&self.handle.0, "", Vec::new()).ok()?;
        let rest = target.as_bytes().get(extent.offset as usize..)?;
        rest.get(..extent.chunk.length as usize).map(<[u8]>::to_vec)
    }

    /// Whether the file has only zeros in the place of `extent`.
    pub(super) fn has_zeros(&self, extent: &Extent) -> bool {
        is_hole(&self.handle.0, extent.offset, extent.chunk.length)
            || self.read(extent).is_some_and(|bytes| is_zero(&bytes))
    }

    fn has(&self, source: &dyn Source, extent: &Extent) -> bool {
        if extent.is_zeros {
            return self.has_zeros(extent);
        }
        self.read(extent)
            .is_some_and(|bytes| source.matches(&extent.chunk, &bytes))
    }

    /// Whether the file has every chunk of `entry`. False if the list of those chunks is lost.
    ///
    /// # Errors
    /// If the repository is unreachable.
    pub(super) fn has_all_chunks(
        &self,
        downloader: &Downloader<'_>,
        entry: &Entry,
    ) -> Result<bool, EngineError> {
        let Some(Ok(extents)) = downloader.extents(&[entry])?.pop() else {
            return Ok(false);
        };
        Ok(!self.compare(downloader.source, &extents).contains(&false))
    }

    /// Whether the file has each of the `extents` on its storage.
    pub(super) fn compare(&self, source: &dyn Source, extents: &[Extent]) -> Vec<bool> {
        // Linux keeps a page that it has failed to store, and never tries again. This drops such pages, also for the reads
        // of a later patch. A page that is still dirty stays, and the restore's final flush reports its fate.
        let _ = fadvise(&self.handle.0, 0, None, Advice::DontNeed);

        if !source.capabilities().can_compare {
            return vec![false; extents.len()];
        }

        extents
            .par_iter()
            .map(|extent| self.has(source, extent))
            .collect()
    }
}
