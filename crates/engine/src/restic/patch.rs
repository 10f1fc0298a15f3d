//! Rewrites only those chunks of existing files that differ from a Restic snapshot.
//!
//! rustic compares chunks only if a file has the snapshot's size, and it extends each download over the matching chunks that
//! follow in the pack. It remains better for files without a matching chunk, because it needs fewer requests.

use super::memory_limit::MemoryBudget;
use super::tree::Indexed;
use crate::threads::with_threads;
use crate::{ProgressCounter, RestoreOptions};
use rayon::prelude::*;
use rustic_core::repofile::{BlobType, Node};
use rustic_core::{DataId, RusticError};
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate};
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

/// The number of chunks that are downloaded at the same time. A chunk has at most 8 MiB.
const DOWNLOADS: usize = 8;

const OWNER_READ_WRITE: u32 = 0o600;

/// A part of a file in the snapshot. The offset and the length are in bytes.
struct Chunk {
    id: DataId,
    offset: u64,
    length: u64,
}

/// Where a chunk has to be written.
struct Destination {
    /// An index into [`Patches::files`].
    file: usize,
    offset: u64,
}

/// Why a file was not patched. Paths are relative to the target.
pub(super) enum PatchError {
    Read { path: PathBuf, cause: Box<RusticError> },
    Write { path: PathBuf, cause: io::Error },
}

/// The chunks that the existing files of a target lack.
pub(super) struct Patches<'a> {
    repository: &'a Indexed,
    to: &'a Path,
    /// Whether chunks of zeros become holes.
    sparse: bool,
    /// Relative to `to`.
    files: Vec<PathBuf>,
    chunks: BTreeMap<DataId, Vec<Destination>>,
    /// The bytes to write.
    pub(super) bytes: u64,
}

impl<'a> Patches<'a> {
    pub(super) fn new(repository: &'a Indexed, to: &'a Path, options: &RestoreOptions) -> Self {
        Self {
            repository,
            to,
            sparse: options.sparse,
            files: Vec::new(),
            chunks: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Compares the existing regular file at `path` with `node`. Returns whether the file will have the node's contents
    /// after [`Self::write`]. If so, it already has the node's size.
    ///
    /// # Errors
    /// If the file cannot be resized.
    pub(super) fn add(&mut self, path: &Path, node: &Node) -> io::Result<bool> {
        let target = self.to.join(path);
        let Ok(mut file) = File::open(&target) else {
            // The mode of a file can allow only writing.
            self.discard_contents(&target)?;
            return Ok(false);
        };
        let size = file.metadata()?.len();
        let differing = self.differing_chunks(&mut file, node)?;
        if differing.is_empty() && size == node.meta.size {
            return Ok(true);
        }

        let differing_bytes: u64 = differing.iter().map(|chunk| chunk.length).sum();
        if differing_bytes == node.meta.size {
            self.discard_contents(&target)?;
            return Ok(false);
        }

        open_for_writing(&target)?.set_len(node.meta.size)?;
        for chunk in differing {
            let destination = Destination {
                file: self.files.len(),
                offset: chunk.offset,
            };
            self.chunks.entry(chunk.id).or_default().push(destination);
        }
        self.files.push(path.to_owned());
        self.bytes += differing_bytes;
        Ok(true)
    }

    /// Prepares a file that rustic writes whole. In a sparse restore, rustic would not overwrite old data with zeros.
    fn discard_contents(&self, target: &Path) -> io::Result<()> {
        if self.sparse {
            open_for_writing(target)?.set_len(0)?;
        }
        Ok(())
    }

    fn differing_chunks(&self, file: &mut File, node: &Node) -> io::Result<Vec<Chunk>> {
        let mut differing = Vec::new();
        let mut offset = 0;
        for id in node.content.iter().flatten() {
            let entry = self.repository.get_index_entry(id).map_err(io::Error::other)?;
            let length = u64::from(entry.data_length());
            if !id.blob_matches_reader(length, file) {
                differing.push(Chunk {
                    id: *id,
                    offset,
                    length,
                });
                // A read error can have ended the comparison early.
                file.seek(SeekFrom::Start(offset + length))?;
            }
            offset += length;
        }
        Ok(differing)
    }

    /// Downloads each chunk once, and writes it wherever it is needed.
    pub(super) fn write(&self, budget: &MemoryBudget, progress: &ProgressCounter) -> Result<(), PatchError> {
        with_threads(self.chunks.len().clamp(1, DOWNLOADS), || {
            self.chunks
                .par_iter()
                .try_for_each(|(id, destinations)| self.write_chunk(id, destinations, budget, progress))
        })
    }

    fn write_chunk(
        &self,
        id: &DataId,
        destinations: &[Destination],
        budget: &MemoryBudget,
        progress: &ProgressCounter,
    ) -> Result<(), PatchError> {
        let data = self.repository.cat_blob(BlobType::Data, id.to_hex().as_str());
        // The number of threads already bounds the memory.
        budget.release_unwritten();
        let data = data.map_err(|cause| PatchError::Read {
            path: self.files[destinations[0].file].clone(),
            cause,
        })?;

        for destination in destinations {
            let path = &self.files[destination.file];
            self.write_at(path, destination.offset, &data)
                .map_err(|cause| PatchError::Write {
                    path: path.clone(),
                    cause,
                })?;
            progress.add(data.len() as u64);
        }
        Ok(())
    }

    fn write_at(&self, path: &Path, offset: u64, data: &[u8]) -> io::Result<()> {
        let file = open_for_writing(&self.to.join(path))?;
        if self.sparse && data.iter().all(|byte| *byte == 0) {
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            if fallocate(&file, hole, offset, data.len() as u64).is_ok() {
                return Ok(());
            }
        }
        file.write_all_at(data, offset)
    }
}

/// Whether a file that differs from `node` can still have some of its chunks.
pub(super) fn has_several_chunks(node: &Node) -> bool {
    node.content.as_ref().is_some_and(|chunks| chunks.len() > 1)
}

/// Lets the owner read and write the regular file at `path`, until rustic restores its mode. Returns whether this process
/// can then patch the file.
pub(super) fn make_patchable(path: &Path, found: &Metadata) -> bool {
    if found.mode() & OWNER_READ_WRITE != OWNER_READ_WRITE {
        // Opening the file shows whether this has worked.
        let _ = fs::set_permissions(path, Permissions::from_mode(found.mode() | OWNER_READ_WRITE));
    }
    File::options().read(true).write(true).open(path).is_ok()
}

/// Fails for a symlink or a file with hard links, through which a write could change a file outside the restore.
fn open_for_writing(path: &Path) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    if file.metadata()?.nlink() > 1 {
        return Err(io::Error::other("the file got a hard link during the restore"));
    }
    Ok(file)
}
