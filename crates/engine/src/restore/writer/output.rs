//! Writes bytes at any offset of a regular file. Leaves holes for zeros, and skips the blocks that the file already has.

use crate::backup::survey::BLOCK;
use crate::restore::local::is_hole;
use crate::restore::target::{Handle, OWNER_READ_WRITE, is_denied};
use holdfast_protocol::zeros::is_zero;
use rustix::fs::{Access, Advice, FallocateFlags, OFlags, fadvise, fallocate};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

/// The size from which a file goes to the disk while it is still being downloaded.
const LARGE_FILE_BYTES: u64 = 32 << 20;
/// The size from which XFS allocates blocks beyond the end of a growing file. Those stay allocated in its holes.
const PREALLOCATED_FILE_BYTES: u64 = 64 << 10;
/// No common filesystem has smaller blocks.
const MIN_BLOCK_BYTES: u64 = 1024;

/// Asks the kernel to store bytes that were just written, without waiting. The final flush then has little left to do.
pub(super) fn start_writeback(file: &File, offset: u64, length: usize) {
    let _ = fadvise(file, offset, NonZeroU64::new(length as u64), Advice::DontNeed);
}

/// Opens the `existing` regular file for reading and writing, even if it is read-only for its owner.
pub(super) fn reopen_for_writing(existing: &Handle) -> io::Result<File> {
    let found = existing.metadata()?;
    if !found.is_file() {
        return Err(changed_by_another_process());
    }

    if is_denied(&existing.path(), Access::READ_OK | Access::WRITE_OK) {
        existing.set_mode(found.mode() | OWNER_READ_WRITE)?;
    }
    File::options().read(true).write(true).open(existing.path())
}

fn changed_by_another_process() -> io::Error {
    io::Error::other("another process changed the file during the restore")
}

/// A regular file that is open for writing. All sizes are in bytes.
pub(super) struct Output {
    pub(super) handle: Handle,
    /// The final size.
    size: u64,
    /// From this offset on, the bytes that were not written yet are a hole.
    old_size: u64,
    /// The unit of holes and of comparisons.
    block_size: u64,
}

impl Output {
    /// Creates the file `name`, which must not exist.
    pub(super) fn create(directory: &Handle, name: &OsStr, size: u64) -> io::Result<Self> {
        let handle = directory.open(name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        // A small file saves this call, which is a round trip on a network filesystem.
        if size >= PREALLOCATED_FILE_BYTES {
            handle.0.set_len(size)?;
        }
        Self::new(handle, size, 0)
    }

    /// Opens the existing file `name`, and gives it this size.
    ///
    /// # Errors
    /// Also if it is not a regular file with one name, because a write could then change something outside the restore.
    pub(super) fn open(directory: &Handle, name: &OsStr, size: u64) -> io::Result<Self> {
        let existing = directory.open(name, OFlags::PATH)?;
        let found = existing.metadata()?;
        if found.nlink() > 1 {
            return Err(changed_by_another_process());
        }

        let file = reopen_for_writing(&existing)?;
        file.set_len(size)?;
        // After a failed write, the cache can have pages that never reached the disk. They must not count as equal.
        let _ = fadvise(&file, 0, None, Advice::DontNeed);
        Self::new(Handle(file), size, found.len())
    }

    fn new(handle: Handle, size: u64, old_size: u64) -> io::Result<Self> {
        let block_size = handle.metadata()?.blksize().clamp(MIN_BLOCK_BYTES, BLOCK);
        Ok(Self {
            handle,
            size,
            old_size,
            block_size,
        })
    }

    /// Writes the blocks that differ. With copy on write, an equal block would need room too.
    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.update(offset, bytes, |_| false)
    }

    /// Like [`Self::write`], but allocates no block that has only zeros.
    pub(super) fn write_sparse(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if is_zero(bytes) && self.has_hole(offset, bytes.len() as u64) {
            return Ok(());
        }
        self.update(offset, bytes, is_zero)
    }

    /// Whether this range is a long hole, and the file has its final size.
    pub(super) fn has_hole(&self, offset: u64, length: u64) -> bool {
        length >= PREALLOCATED_FILE_BYTES
            && (offset >= self.old_size || is_hole(&self.handle.0, offset, length))
    }

    pub(super) fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(&self.handle.0, flags, offset, length)?)
    }

    fn update(&self, offset: u64, bytes: &[u8], becomes_hole: fn(&[u8]) -> bool) -> io::Result<()> {
        let old = self.read_old(offset, bytes.len());
        let treatment_of = |block: Range<usize>| {
            let new = &bytes[block.clone()];
            if old.get(block.clone()) == Some(new) {
                Treatment::Skip
            } else if !becomes_hole(new) {
                Treatment::Write
            } else if offset + block.start as u64 >= self.old_size {
                Treatment::Skip
            } else {
                Treatment::Clear
            }
        };

        for run in self.runs(offset, bytes.len(), treatment_of) {
            self.apply(run.treatment, offset + run.range.start as u64, &bytes[run.range])?;
        }
        if self.size >= LARGE_FILE_BYTES {
            start_writeback(&self.handle.0, offset, bytes.len());
        }
        Ok(())
    }

    /// The bytes that the file has at `offset`. Empty if they are new or unreadable, as after a checksum error.
    fn read_old(&self, offset: u64, length: usize) -> Vec<u8> {
        let mut old = vec![0; self.old_size.saturating_sub(offset).min(length as u64) as usize];
        if self.handle.0.read_exact_at(&mut old, offset).is_err() {
            old.clear();
        }
        old
    }

    fn apply(&self, treatment: Treatment, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let file = &self.handle.0;
        let length = bytes.len() as u64;
        match treatment {
            Treatment::Skip if offset + length == self.size => file.set_len(self.size),
            Treatment::Skip => Ok(()),
            // Not every filesystem can punch holes.
            Treatment::Clear if self.punch_hole(offset, length).is_ok() => Ok(()),
            Treatment::Clear | Treatment::Write => file.write_all_at(bytes, offset),
        }
    }

    /// Splits `length` bytes that belong at `offset` at the block boundaries where their treatment changes.
    fn runs(&self, offset: u64, length: usize, treatment_of: impl Fn(Range<usize>) -> Treatment) -> Vec<Run> {
        let mut runs: Vec<Run> = Vec::new();
        let mut start = 0;
        while start < length {
            let rest_of_block = self.block_size - (offset + start as u64) % self.block_size;
            let end = length.min(start + rest_of_block as usize);

            let treatment = treatment_of(start..end);
            match runs.last_mut() {
                Some(run) if run.treatment == treatment => run.range.end = end,
                Some(_) | None => runs.push(Run {
                    range: start..end,
                    treatment,
                }),
            }
            start = end;
        }
        runs
    }
}

/// What gives a block its new contents.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Treatment {
    Skip,
    Write,
    /// Replaces the block with a hole.
    Clear,
}

/// Consecutive blocks that get the same treatment.
struct Run {
    /// The position in the new bytes.
    range: Range<usize>,
    treatment: Treatment,
}
