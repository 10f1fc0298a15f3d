//! Downloads chunks with parallel, merged requests and bounded memory (`docs/design/writer.md#source`).

use super::loss::{Loss, ValueOrLoss};
use super::source::{Chunk, LocatedChunk, MAX_CHUNK_BYTES, Source};
use crate::EngineError;
use crate::files::{Entry, failed};
use crate::threads::Threads;
use bytes::Bytes;
use holdfast_protocol::zeros;
use parking_lot::Mutex;
use rayon::prelude::*;
use std::collections::{HashMap, VecDeque};
use std::io::Write;
use std::sync::OnceLock;
use std::thread;

/// The default of `spec.options.parallel`.
const DEFAULT_PARALLEL: usize = 8;
/// Each request and each comparison holds at least one chunk, so more threads would exceed a Job's usual memory.
const MAX_PARALLEL: usize = 32;
/// The stored bytes of all running requests.
const REQUEST_BUDGET: u64 = 96 << 20;
/// Chunks of up to this size need almost no memory for decoding, so their requests may be twice as large.
const SMALL_CHUNK_BYTES: u64 = 128 << 10;
/// Downloading this many unneeded bytes takes about as long as another request.
const MAX_GAP_BYTES: u64 = 256 << 10;
/// The number of wanted chunks that are sorted into requests together. It bounds the memory for a very large file.
pub(crate) const WINDOW_CHUNKS: usize = 16_384;
/// A request collects this many decoded bytes before it writes them, so that small files are written in parallel.
const WRITE_BYTES: usize = 1 << 20;
/// The decoded bytes that [`copy_contents`] holds to put them in order.
const ORDERED_BYTES: u64 = 48 << 20;

/// A chunk at its place in a file.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Extent {
    /// The position in the file, in bytes.
    pub(super) offset: u64,
    pub(super) chunk: Chunk,
    /// Whether the chunk is known to have only zeros, so that it needs no download and no hashing.
    pub(super) is_zeros: bool,
}

/// Receives the chunks of a download, each by its index in the list of wanted chunks. An error ends the download.
pub(crate) trait Destination: Sync {
    /// Stores the bytes of the chunk, which arrives once.
    fn write(&self, index: usize, bytes: &[u8]) -> Result<(), EngineError>;

    /// Learns that the chunk cannot be read.
    fn lose(&self, _index: usize, error: &EngineError) -> Result<(), EngineError> {
        Err(error.clone())
    }
}

/// The threads with which a restore reads a source and writes to its target.
pub(crate) struct Downloader<'a> {
    pub(super) source: &'a dyn Source,
    /// For all work on the target.
    pub(super) threads: Threads,
    /// The number of those threads, and the most requests at a time.
    pub(super) parallel: usize,
    /// The most unneeded bytes between two chunks of a request.
    pub(crate) max_gap_bytes: u64,
    loss: Loss,
    /// Whether each repeated chunk has only zeros.
    repeated: Mutex<HashMap<Chunk, bool>>,
}

impl<'a> Downloader<'a> {
    pub(crate) fn new(source: &'a dyn Source, parallel: Option<u32>, loss: Loss) -> Self {
        let parallel = parallel.map_or(DEFAULT_PARALLEL, |count| (count as usize).clamp(1, MAX_PARALLEL));
        Self {
            source,
            threads: Threads::new(parallel),
            parallel,
            max_gap_bytes: MAX_GAP_BYTES,
            loss,
            repeated: Mutex::default(),
        }
    }

    /// Returns the chunks of each file or symlink with their offsets. No chunk is empty.
    ///
    /// # Errors
    /// If the repository is unreachable.
    pub(super) fn extents(&self, files: &[&Entry]) -> Result<Vec<ValueOrLoss<Vec<Extent>>>, EngineError> {
        chunk_lists(self.source, self.loss, files)
            .zip(files)
            .map(|(chunks, file)| Ok(chunks?.and_then(|chunks| self.lay_out(chunks, file.size))))
            .collect()
    }

    /// Fails unless the chunks make up exactly `size` bytes.
    fn lay_out(&self, chunks: Vec<Chunk>, size: u64) -> ValueOrLoss<Vec<Extent>> {
        let mut extents = Vec::with_capacity(chunks.len());
        let mut end = 0_u64;
        for chunk in chunks.into_iter().filter(|chunk| chunk.length > 0) {
            let offset = end;
            end = end.saturating_add(chunk.length);
            extents.push(Extent {
                offset,
                chunk,
                is_zeros: false,
            });
        }

        if end != size {
            return Err(EngineError::invalid(format!(
                "its chunks have {end} bytes instead of {size}"
            )));
        }

        // Testing every chunk would hash as many bytes as the backup has. A long hole consists of equal chunks.
        for run in extents.chunk_by_mut(|a, b| a.chunk == b.chunk) {
            if run.len() > 1 && self.has_only_zeros(&run[0].chunk) {
                run.iter_mut().for_each(|extent| extent.is_zeros = true);
            }
        }
        Ok(extents)
    }

    fn has_only_zeros(&self, chunk: &Chunk) -> bool {
        let test =
            || chunk.length <= MAX_CHUNK_BYTES && self.source.matches(chunk, &vec![0; chunk.length as usize]);
        *self.repeated.lock().entry(chunk.clone()).or_insert_with(test)
    }

    /// Passes every `wanted` chunk to `destination`. Equal chunks in one window are downloaded once.
    ///
    /// # Errors
    /// If the repository is unreachable, or `destination` fails.
    pub(crate) fn download(
        &self,
        wanted: &[&Chunk],
        destination: &dyn Destination,
    ) -> Result<(), EngineError> {
        for (number, window) in wanted.chunks(WINDOW_CHUNKS).enumerate() {
            self.download_window(number * WINDOW_CHUNKS, window, destination)?;
        }
        Ok(())
    }

    fn download_window(
        &self,
        first_index: usize,
        wanted: &[&Chunk],
        destination: &dyn Destination,
    ) -> Result<(), EngineError> {
        let mut uses = HashMap::<&Chunk, Vec<usize>>::new();
        let mut distinct = Vec::new();
        for (index, &chunk) in (first_index..).zip(wanted) {
            let indexes = uses.entry(chunk).or_default();
            if indexes.is_empty() {
                distinct.push(LocatedChunk {
                    chunk,
                    range: self.source.locate(chunk),
                });
            }
            indexes.push(index);
        }

        let requests = self.merge(distinct);
        let readers = self.parallel.min(requests.len());
        let download = Download {
            downloader: self,
            destination,
            uses,
            requests: Mutex::new(requests.into()),
            failure: OnceLock::new(),
        };

        thread::scope(|scope| {
            for _ in 1..readers {
                // The container may limit the number of threads. The others then do the work.
                let _ = thread::Builder::new().spawn_scoped(scope, || download.work());
            }
            download.work();
        });
        download.failure.into_inner().map_or(Ok(()), Err)
    }

    /// Groups the chunks into requests by pack. Those without a pack form one request.
    fn merge<'c>(&self, chunks: Vec<LocatedChunk<'c>>) -> Vec<Request<'c>> {
        let (mut packed, others): (Vec<_>, Vec<_>) =
            chunks.into_iter().partition(|pending| pending.range.is_some());
        packed.sort_by(|a, b| a.range.cmp(&b.range));

        let mut requests = Vec::new();
        if !others.is_empty() {
            requests.push(others);
        }

        let max_bytes = REQUEST_BUDGET / self.parallel.max(DEFAULT_PARALLEL) as u64;
        for pending in packed {
            match requests.last_mut() {
                Some(request) if can_extend(request, &pending, max_bytes, self.max_gap_bytes) => {
                    request.push(pending)
                }
                Some(_) | None => requests.push(vec![pending]),
            }
        }
        requests
    }
}

/// Yields the chunks of each file or symlink, or an error if the repository is unreachable.
pub(crate) fn chunk_lists(
    source: &dyn Source,
    loss: Loss,
    files: &[&Entry],
) -> impl Iterator<Item = Result<ValueOrLoss<Vec<Chunk>>, EngineError>> {
    let omitted = || Err(failed("the engine omitted a file"));
    let mut described = source.chunks(files).into_iter();

    files.iter().enumerate().map(move |(index, &file)| {
        if let Some(Ok(chunks)) = described.next() {
            return Ok(Ok(chunks));
        }

        let chunks = loss.read(source, || source.chunks(&[file]).pop().unwrap_or_else(omitted))?;
        // After an outage or maintenance, the remaining files must not be read one at a time.
        if chunks.is_ok() {
            described = source.chunks(&files[index + 1..]).into_iter();
        }
        Ok(chunks)
    })
}

/// The chunks of one call of [`Source::read`].
type Request<'a> = Vec<LocatedChunk<'a>>;

fn can_extend(request: &[LocatedChunk<'_>], next: &LocatedChunk<'_>, max_bytes: u64, max_gap: u64) -> bool {
    let factor = if next.chunk.length <= SMALL_CHUNK_BYTES {
        2
    } else {
        1
    };
    let ranges = [request.first(), request.last(), Some(next)].map(|pending| pending?.range.as_ref());
    let [Some(first), Some(last), Some(next)] = ranges else {
        return false;
    };

    next.pack == last.pack
        && next
            .offset
            .checked_sub(last.end())
            .is_some_and(|gap| gap <= max_gap)
        && next.end() - first.offset <= factor * max_bytes
}

/// A running [`Downloader::download`].
struct Download<'a> {
    downloader: &'a Downloader<'a>,
    destination: &'a dyn Destination,
    /// The indexes under which each chunk is wanted.
    uses: HashMap<&'a Chunk, Vec<usize>>,
    requests: Mutex<VecDeque<Request<'a>>>,
    /// The first error, which stops all threads.
    failure: OnceLock<EngineError>,
}

impl<'a> Download<'a> {
    fn work(&self) {
        while self.failure.get().is_none() {
            let Some(request) = self.requests.lock().pop_front() else {
                return;
            };
            if let Err(error) = self.complete(request) {
                let _ = self.failure.set(error);
            }
        }
    }

    /// Reads a request, and queues those of its chunks that need another one.
    fn complete(&self, mut request: Request<'a>) -> Result<(), EngineError> {
        let Downloader { source, loss, .. } = *self.downloader;
        let mut has_failed = false;
        let result = loss.read(source, || {
            if has_failed && self.relocate(&mut request) {
                return Ok(());
            }

            let wanted = request.len();
            match self.transfer(&mut request) {
                // A request can take hours, so each of its outages gets the whole timeout.
                Err(error) if error.is_outage() && request.len() < wanted => Ok(()),
                result => result.inspect_err(|_| has_failed = true),
            }
        })?;

        match result {
            Ok(()) => self.queue_next(self.downloader.merge(request)),
            Err(error) if self.applies_to_all(&error, &request) => {
                for &index in request.iter().flat_map(|lost| &self.uses[lost.chunk]) {
                    self.destination.lose(index, &error)?;
                }
            }
            // One bad chunk must not cost the others of its request.
            Err(_) => {
                let second_half = request.split_off(request.len() / 2);
                self.queue_next(vec![request, second_half]);
            }
        }
        Ok(())
    }

    /// Whether each chunk that the source has not delivered is lost.
    fn applies_to_all(&self, error: &EngineError, request: &Request<'a>) -> bool {
        // Without `ignoreErrors`, a source may stop at the first damage, unless it has downloaded all chunks anyway.
        let has_tried_all =
            self.downloader.loss == Loss::Unreadable || request.iter().all(|located| located.range.is_some());
        request.len() == 1 || (error.is_bad_data() && has_tried_all)
    }

    fn queue_next(&self, requests: Vec<Request<'a>>) {
        let mut queue = self.requests.lock();
        for request in requests.into_iter().rev() {
            queue.push_front(request);
        }
    }

    /// Looks the chunks up again. Returns whether one has moved.
    fn relocate(&self, request: &mut Request<'a>) -> bool {
        let mut has_moved = false;
        for located in request {
            let range = self.downloader.source.locate(located.chunk);
            has_moved |= range != located.range;
            located.range = range;
        }
        has_moved
    }

    /// Reads from the source once, writes what it delivers, and removes the finished chunks from `request`.
    ///
    /// Only an error of the source is returned. One of the destination goes to [`Self::failure`], so that it is never
    /// taken for lost data.
    fn transfer(&self, request: &mut Request<'a>) -> Result<(), EngineError> {
        if request.is_empty() || self.failure.get().is_some() {
            return Ok(());
        }

        let mut pending: Vec<_> = request.iter().cloned().map(Some).collect();
        let mut unwritten = Vec::new();
        let mut unwritten_bytes = 0;
        let mut lengths = Ok(());

        let result = self.downloader.source.read(request, &mut |index, bytes| {
            let Some(located) = pending[index].take_if(|located| located.chunk.length == bytes.len() as u64)
            else {
                lengths = Err(EngineError::invalid(
                    "a chunk has another length than the backup records",
                ));
                return Ok(());
            };

            unwritten_bytes += bytes.len();
            unwritten.push((located.chunk, bytes));
            if unwritten_bytes >= WRITE_BYTES {
                self.write(std::mem::take(&mut unwritten));
                unwritten_bytes = 0;
            }
            self.failure.get().cloned().map_or(Ok(()), Err)
        });

        self.write(unwritten);
        *request = pending.into_iter().flatten().collect();
        match result.and(lengths) {
            _ if self.failure.get().is_some() => Ok(()),
            Ok(()) if !request.is_empty() => Err(failed("the engine omitted a chunk")),
            // No chunk is left to blame, so the delivered bytes are in doubt.
            Err(error) if request.is_empty() => {
                let _ = self.failure.set(error);
                Ok(())
            }
            result => result,
        }
    }

    fn write(&self, chunks: Vec<(&'a Chunk, Bytes)>) {
        let written = self.downloader.threads.run(|| {
            chunks.par_iter().try_for_each(|(chunk, bytes)| {
                self.uses[*chunk]
                    .par_iter()
                    .try_for_each(|&index| self.destination.write(index, bytes))
            })
        });

        if let Err(error) = written {
            let _ = self.failure.set(error);
        }
    }
}

/// Holds downloaded chunks in memory.
struct Buffers(Vec<Mutex<ValueOrLoss<Vec<u8>>>>);

impl Destination for Buffers {
    fn write(&self, index: usize, bytes: &[u8]) -> Result<(), EngineError> {
        *self.0[index].lock() = Ok(bytes.to_vec());
        Ok(())
    }

    fn lose(&self, index: usize, error: &EngineError) -> Result<(), EngineError> {
        *self.0[index].lock() = Err(error.clone());
        Ok(())
    }
}

/// Implements [`crate::files::Reader::contents`] for a source whose chunks have at most [`MAX_CHUNK_BYTES`].
pub(crate) fn copy_contents(
    source: &dyn Source,
    files: &[&Entry],
    to: &mut dyn Write,
) -> Result<(), EngineError> {
    let downloader = Downloader::new(source, None, Loss::Damaged);
    let files = downloader.extents(files)?;

    let mut group = Vec::new();
    let mut bytes = 0;
    for extent in files.iter().map_while(|file| file.as_ref().ok()).flatten() {
        if extent.chunk.length > MAX_CHUNK_BYTES {
            return Err(EngineError::invalid("a chunk is too long"));
        }

        group.push(extent);
        bytes += if extent.is_zeros { 0 } else { extent.chunk.length };
        // The reader of a single file may need only its header.
        if bytes >= ORDERED_BYTES || (files.len() == 1 && extent.offset == 0) {
            copy_extents(&downloader, &std::mem::take(&mut group), to)?;
            bytes = 0;
        }
    }

    copy_extents(&downloader, &group, to)?;
    files.into_iter().try_for_each(|file| file.map(drop))
}

fn copy_extents(
    downloader: &Downloader<'_>,
    extents: &[&Extent],
    to: &mut dyn Write,
) -> Result<(), EngineError> {
    let stored = extents.iter().filter(|extent| !extent.is_zeros);
    let chunks: Vec<_> = stored.map(|extent| &extent.chunk).collect();
    let buffers = chunks.iter().map(|_| Mutex::new(Ok(Vec::new())));
    let buffers = Buffers(buffers.collect());
    downloader.download(&chunks, &buffers)?;

    let mut buffers = buffers.0.into_iter();
    let mut write = |bytes: &[u8]| to.write_all(bytes).map_err(|cause| failed(&cause.to_string()));
    for extent in extents {
        if extent.is_zeros {
            zeros::parts(extent.chunk.length).try_for_each(&mut write)?;
        } else if let Some(buffer) = buffers.next() {
            write(&buffer.into_inner()?)?;
        }
    }
    Ok(())
}
