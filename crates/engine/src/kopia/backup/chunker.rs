//! Cuts an open file into chunks, and reads none of its holes.

use holdfast_kopia_format::Splitter;
use holdfast_protocol::zeros::is_zero;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

/// The bytes that are read at once while the end of a chunk is sought. They fit in a processor's cache.
const STEP_BYTES: usize = 256 << 10;

pub(super) enum Piece {
    Data(Vec<u8>),
    /// [`Splitter::min_bytes`] zeros.
    Zeros,
}

/// Yields the chunks of a file in order.
pub(super) struct Chunker<'a> {
    file: &'a File,
    splitter: Splitter,
    /// A chunk also ends at each multiple of this.
    part_bytes: u64,
    /// What is left to cut. The end moves forward if the file turns out to be shorter, and never backward, because an
    /// application can append faster than a backup reads.
    unread: Range<u64>,
    /// The first bytes of `unread`.
    ahead: Vec<u8>,
    /// The next bytes that are known not to be a hole.
    data: Range<u64>,
}

impl<'a> Chunker<'a> {
    /// Reads the first `size` bytes of a `file`, which `may_have_holes`.
    pub(super) fn new(
        file: &'a File,
        size: u64,
        may_have_holes: bool,
        splitter: Splitter,
        part_bytes: u64,
    ) -> Self {
        Self {
            file,
            splitter,
            part_bytes,
            unread: 0..size,
            ahead: Vec::new(),
            data: 0..if may_have_holes { 0 } else { u64::MAX },
        }
    }

    /// The first range without a hole that ends after `offset`. A file system that cannot tell has no holes.
    fn data_after(&mut self, offset: u64) -> Range<u64> {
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

    /// Extends the `chunk` to `length` bytes, or to the end of the file.
    fn fill(&mut self, chunk: &mut Vec<u8>, length: usize) -> io::Result<()> {
        let start = self.unread.start;
        let mut filled = chunk.len();
        chunk.resize(length.max(filled), 0);

        while filled < length {
            let data = self.data_after(start + filled as u64);
            let within =
                |offset: u64| offset.saturating_sub(start).clamp(filled as u64, length as u64) as usize;
            let (from, to) = (within(data.start), within(data.end));
            filled = match self.file.read_at(&mut chunk[from..to], start + from as u64) {
                Ok(0) if from < to => {
                    chunk.truncate(from);
                    self.unread.end = start + from as u64;
                    break;
                }
                Ok(count) => from + count,
                Err(cause) if cause.kind() == io::ErrorKind::Interrupted => from,
                Err(cause) => return Err(cause),
            };
        }
        Ok(())
    }

    fn cut(&mut self) -> io::Result<Piece> {
        let Splitter { min_bytes, max_bytes } = self.splitter;
        let start = self.unread.start;
        let in_part = self.part_bytes - start % self.part_bytes;
        let limit = in_part.min(self.unread.end - start).min(max_bytes as u64) as usize;

        let mut chunk = std::mem::take(&mut self.ahead);
        if limit >= min_bytes && chunk.len() <= min_bytes && is_zero(&chunk) {
            let data = self.data_after(start + chunk.len() as u64);
            if data.start >= start + min_bytes as u64 {
                self.unread.start += min_bytes as u64;
                return Ok(Piece::Zeros);
            }
        }

        chunk.reserve_exact(limit.saturating_sub(chunk.len()));
        let mut searched = 0;
        let length = loop {
            let wanted = limit.min(searched + STEP_BYTES);
            self.fill(&mut chunk, wanted)?;
            match self.splitter.cut(&chunk, searched) {
                Some(length) => break length,
                None if chunk.len() < wanted || chunk.len() == limit => break chunk.len(),
                None => searched = chunk.len(),
            }
        };

        self.ahead = chunk.split_off(length);
        self.unread.start += length as u64;
        Ok(if length == min_bytes && is_zero(&chunk) {
            Piece::Zeros
        } else {
            Piece::Data(chunk)
        })
    }
}

impl Iterator for Chunker<'_> {
    type Item = io::Result<Piece>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.unread.is_empty() {
            return None;
        }
        Some(self.cut().inspect_err(|_| self.unread.end = 0))
    }
}
