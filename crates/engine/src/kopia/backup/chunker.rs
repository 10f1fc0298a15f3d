//! Cuts an open file into chunks, and reads none of its holes.

use crate::backup::sparse::Sparse;
use holdfast_kopia_format::Splitter;
use holdfast_protocol::zeros::is_zero;
use std::io;
use std::ops::Range;

/// The bytes that are read at once while the end of a chunk is sought. They fit in a processor's cache.
const STEP_BYTES: usize = 256 << 10;

pub(super) enum Piece {
    Data(Vec<u8>),
    /// [`Splitter::min_bytes`] zeros.
    Zeros,
}

/// Yields the chunks of a file in order.
pub(super) struct Chunker<'a> {
    file: Sparse<'a>,
    splitter: Splitter,
    /// A chunk also ends at each multiple of this.
    part_bytes: u64,
    /// What is left to cut. The end moves forward if the file turns out to be shorter, and never backward, because an
    /// application can append faster than a backup reads.
    unread: Range<u64>,
    /// The first bytes of `unread`.
    ahead: Vec<u8>,
}

impl<'a> Chunker<'a> {
    /// Reads the first `size` bytes of a `file`.
    pub(super) fn new(file: Sparse<'a>, size: u64, splitter: Splitter, part_bytes: u64) -> Self {
        Self {
            file,
            splitter,
            part_bytes,
            unread: 0..size,
            ahead: Vec::new(),
        }
    }

    /// Extends the `chunk` to `length` bytes, or to the end of the file.
    fn fill(&mut self, chunk: &mut Vec<u8>, length: usize) -> io::Result<()> {
        let (start, filled) = (self.unread.start, chunk.len());
        chunk.resize(length.max(filled), 0);
        let end = filled + self.file.fill(&mut chunk[filled..], start + filled as u64)?;
        if end < length {
            chunk.truncate(end);
            self.unread.end = start + end as u64;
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
            let data = self.file.data_after(start + chunk.len() as u64);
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
