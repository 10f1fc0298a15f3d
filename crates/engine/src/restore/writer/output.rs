//! Writes bytes at any offset of a regular file, and leaves holes for zeros.

use crate::restore::local::is_zero;
use crate::restore::target::{Handle, OWNER_READ_WRITE, is_denied};
use crate::survey::BLOCK;
use rustix::fs::{Access, Advice, FallocateFlags, OFlags, fadvise, fallocate};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

/// The size from which a file goes to the disk while it is still being downloaded.
const LARGE_FILE_BYTES: u64 = 32 << 20;

/// Asks the kernel to store bytes that were just written, without waiting. The final flush then has little left to do.
pub(super) fn start_writeback(file: &File, offset: u64, length: usize) {
    let _ = fadvise(file, offset, NonZeroU64::new(length as u64), Advice::DontNeed);
}

/// A regular file that is open for writing.
pub(super) struct Output {
    pub(super) handle: Handle,
    /// The final size in bytes.
    size: u64,
    /// Whether the bytes that were not written yet can be other than zero.
    has_old_data: bool,
}

impl Output {
    /// Creates the file `name`, which must not exist.
    pub(super) fn create(directory: &Handle, name: &OsStr, size: u64) -> io::Result<Self> {
        Ok(Self {
            handle: directory.open(name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?,
            size,
            has_old_data: false,
        })
    }

    /// Opens the existing file `name`, and gives it this size.
    ///
    /// # Errors
    /// Also if it is not a regular file with one name, because a write could then change something outside the restore.
    pub(super) fn open(directory: &Handle, name: &OsStr, size: u64) -> io::Result<Self> {
        let existing = directory.open(name, OFlags::PATH)?;
        let found = existing.metadata()?;
        if !found.is_file() || found.nlink() > 1 {
            return Err(io::Error::other(
                "another process changed the file during the restore",
            ));
        }

        if is_denied(&existing.path(), Access::READ_OK | Access::WRITE_OK) {
            existing.set_mode(found.mode() | OWNER_READ_WRITE)?;
        }
        let file = File::options().read(true).write(true).open(existing.path())?;
        file.set_len(size)?;

        Ok(Self {
            handle: Handle(file),
            size,
            has_old_data: true,
        })
    }

    pub(super) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.handle.0.write_all_at(bytes, offset)?;
        if self.size >= LARGE_FILE_BYTES {
            start_writeback(&self.handle.0, offset, bytes.len());
        }
        Ok(())
    }

    /// Like [`Self::write`], but allocates no block that has only zeros.
    pub(super) fn write_sparse(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        for run in runs(offset, bytes) {
            if run.is_zero {
                self.clear(&run)?;
            } else {
                self.write(run.offset, run.bytes)?;
            }
        }
        Ok(())
    }

    pub(super) fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(&self.handle.0, flags, offset, length)?)
    }

    fn clear(&self, zeros: &Run<'_>) -> io::Result<()> {
        let file = &self.handle.0;
        if !self.has_old_data {
            if zeros.offset + zeros.bytes.len() as u64 == self.size {
                file.set_len(self.size)?;
            }
            return Ok(());
        }

        // Not every filesystem can punch holes, and writing all zeros would fill the holes that the file has.
        let mut old = vec![0; zeros.bytes.len()];
        file.read_exact_at(&mut old, zeros.offset)?;
        for data in runs(zeros.offset, &old).filter(|run| !run.is_zero) {
            if self.punch_hole(data.offset, data.bytes.len() as u64).is_err() {
                self.write(data.offset, &zeros.bytes[..data.bytes.len()])?;
            }
        }
        Ok(())
    }
}

/// Consecutive blocks that all have data, or all have only zeros.
struct Run<'a> {
    /// The position in the file.
    offset: u64,
    bytes: &'a [u8],
    is_zero: bool,
}

/// Splits the bytes that belong at `offset` of a file at the file's block boundaries.
fn runs(mut offset: u64, mut rest: &[u8]) -> impl Iterator<Item = Run<'_>> {
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }

        let (first, following) = rest.split_at(rest.len().min((BLOCK - offset % BLOCK) as usize));
        let starts_with_zeros = is_zero(first);
        let blocks = following.chunks(BLOCK as usize);
        let same = blocks.take_while(|block| is_zero(block) == starts_with_zeros);
        let length = first.len() + same.map(<[u8]>::len).sum::<usize>();

        let run = Run {
            offset,
            bytes: &rest[..length],
            is_zero: starts_with_zeros,
        };
        offset += length as u64;
        rest = &rest[length..];
        Some(run)
    })
}
