//! Reads a file that may be sparse. Its holes are returned as zeros, without any read from the storage.

use super::survey::allocated;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

pub(crate) struct Sparse<'a> {
    file: &'a File,
    /// Where [`io::Read`] continues.
    position: u64,
    /// The next bytes that are known not to be a hole.
    data: Range<u64>,
}

impl<'a> Sparse<'a> {
    /// Looks for holes only if the metadata in `found` shows less allocated space than the file's size. On ZFS and NFS,
    /// `SEEK_DATA` and `SEEK_HOLE` can be slow, because they may first flush the file.
    pub(crate) fn new(file: &'a File, found: &Metadata) -> Self {
        let may_have_holes = allocated(found) < found.len();
        Self {
            file,
            position: 0,
            data: 0..if may_have_holes { 0 } else { u64::MAX },
        }
    }

    pub(crate) fn of(file: &'a File) -> io::Result<Self> {
        Ok(Self::new(file, &file.metadata()?))
    }

    /// The next range of data at or after `offset`. The result is cached, so callers must move only forward. If the file
    /// system cannot report holes, the whole file counts as data.
    pub(crate) fn data_after(&mut self, offset: u64) -> Range<u64> {
        if self.data.end <= offset {
            let start = match seek(self.file, SeekFrom::Data(offset)) {
                Ok(start) => start.max(offset),
                Err(Errno::NXIO) => {
                    // The rest is a hole, or has been cut off.
                    let size = self.file.metadata().map_or(offset, |found| found.len());
                    size.max(offset)
                }
                Err(_) => offset,
            };
            let end = seek(self.file, SeekFrom::Hole(start))
                .ok()
                .filter(|end| *end > start);
            self.data = start..end.unwrap_or(u64::MAX);
        }
        self.data.clone()
    }

    /// Reads from `offset` until the `buffer` is full or the file ends. Returns the number of bytes read.
    pub(crate) fn fill(&mut self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let (mut filled, length) = (0, buffer.len());
        while filled < length {
            let data = self.data_after(offset + filled as u64);
            let within = |at: u64| at.saturating_sub(offset).clamp(filled as u64, length as u64) as usize;
            let (from, to) = (within(data.start), within(data.end));
            buffer[filled..from].fill(0);
            filled = match self.file.read_at(&mut buffer[from..to], offset + from as u64) {
                Ok(0) if from < to => return Ok(from),
                Ok(count) => from + count,
                Err(cause) if cause.kind() == io::ErrorKind::Interrupted => from,
                Err(cause) => return Err(cause),
            };
        }
        Ok(length)
    }
}

impl io::Read for Sparse<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill(buffer, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}
