//! Writes an image onto a block device, in place (`docs/design/writer.md#block-volumes`).

use super::output::start_writeback;
use crate::block::CHUNK;
use crate::files::Entry;
use crate::restore::download::{Destination, Downloader, Extent};
use crate::restore::local::read_extent;
use crate::restore::loss::Loss;
use crate::restore::source::Source;
use crate::{EngineError, ErrorClass, ProgressCounter};
use holdfast_protocol::zeros::is_zero;
use parking_lot::Mutex;
use rayon::prelude::*;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of chunks that are compared and then downloaded together.
const BATCH_CHUNKS: usize = 4_096;
/// Bytes written between flushes. Unflushed pages count against the container's memory limit.
const FLUSH_BYTES: u64 = 64 << 20;

/// The restore of one device.
pub(crate) struct DeviceWriter<'a> {
    device: &'a File,
    progress: &'a ProgressCounter,
    /// The device's first bytes from the first change until the restore is complete.
    marker: Vec<u8>,
    /// The bytes that belong in the place of the marker. `None` until the marker is written.
    head: Mutex<Option<Vec<u8>>>,
    written_bytes: AtomicU64,
}

impl<'a> DeviceWriter<'a> {
    pub(crate) fn new(device: &'a File, marker: Vec<u8>, progress: &'a ProgressCounter) -> Self {
        Self {
            device,
            progress,
            marker,
            head: Mutex::default(),
            written_bytes: AtomicU64::new(0),
        }
    }

    /// Implements [`crate::block::Image::restore`].
    pub(crate) fn restore(
        mut self,
        source: &dyn Source,
        image: &Entry,
        parallel: Option<u32>,
    ) -> Result<(), EngineError> {
        self.marker.truncate(image.size as usize);
        self.progress.add_total(image.size);

        let downloader = Downloader::new(source, parallel, Loss::Damaged);
        let extents = downloader.extents(&[image])?.remove(0)?;
        for batch in extents.chunks(BATCH_CHUNKS) {
            let missing = batch.par_iter().filter(|extent| !self.keeps(source, extent));
            let missing = MissingExtents {
                writer: &self,
                extents: downloader.threads.run(|| missing.collect()),
            };

            let chunks: Vec<_> = missing.extents.iter().map(|extent| &extent.chunk).collect();
            downloader.download(&chunks, &missing)?;
        }
        self.finish().map_err(unwritable)
    }

    /// Whether the device is proven to have `extent`, which then counts as done.
    fn keeps(&self, source: &dyn Source, extent: &Extent) -> bool {
        if !source.capabilities().can_compare {
            return false;
        }

        // A new volume has only zeros. Downloading the one chunk of zeros costs less than hashing all of them.
        let is_equal = read_extent(self.device, extent)
            .is_some_and(|bytes| !is_zero(&bytes) && source.matches(&extent.chunk, &bytes));
        if is_equal {
            self.progress.add(extent.chunk.length);
        }
        is_equal
    }

    fn write_if_different(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut existing = vec![0; bytes.len()];
        self.device.read_exact_at(&mut existing, offset)?;
        if existing == bytes {
            return Ok(());
        }

        let deferred = self.mark(offset, bytes)?;
        self.device
            .write_all_at(&bytes[deferred..], offset + deferred as u64)?;
        start_writeback(self.device, offset, bytes.len());

        let length = bytes.len() as u64;
        let before = self.written_bytes.fetch_add(length, Ordering::Relaxed);
        if before % FLUSH_BYTES + length >= FLUSH_BYTES {
            self.device.sync_data()?;
        }
        Ok(())
    }

    /// Writes the marker unless it is there. Keeps those `bytes` for later that belong in its place, and returns their number.
    fn mark(&self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        let mut head = self.head.lock();
        let head = match &mut *head {
            Some(head) => head,
            None => {
                let mut original = vec![0; self.marker.len()];
                self.device.read_exact_at(&mut original, 0)?;

                self.progress.start_writing();
                self.device.write_all_at(&self.marker, 0)?;
                self.device.sync_data()?;
                head.insert(original)
            }
        };

        let covered = head.get_mut(offset as usize..).unwrap_or_default();
        let deferred = covered.len().min(bytes.len());
        covered[..deferred].copy_from_slice(&bytes[..deferred]);
        Ok(deferred)
    }

    fn finish(&self) -> io::Result<()> {
        self.device.sync_all()?;
        if let Some(head) = &*self.head.lock() {
            self.device.write_all_at(head, 0)?;
            self.device.sync_all()?;
        }
        Ok(())
    }
}

struct MissingExtents<'a> {
    writer: &'a DeviceWriter<'a>,
    extents: Vec<&'a Extent>,
}

impl Destination for MissingExtents<'_> {
    fn write(&self, index: usize, bytes: &[u8]) -> Result<(), EngineError> {
        let start = self.extents[index].offset;
        for (offset, part) in (start..).step_by(CHUNK).zip(bytes.chunks(CHUNK)) {
            self.writer.write_if_different(offset, part).map_err(unwritable)?;
            self.writer.progress.add(part.len() as u64);
        }
        Ok(())
    }
}

fn unwritable(cause: io::Error) -> EngineError {
    let advice = "Check the volume and the free space of its storage pool";
    EngineError::new(
        ErrorClass::TargetUnwritable,
        "cannot write to the block volume",
        cause,
        advice,
    )
}
