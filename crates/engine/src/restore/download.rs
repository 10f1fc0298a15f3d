//! Downloads chunks with parallel, merged requests and bounded memory (`docs/design/writer.md#source`).

use super::source::{Chunk, LocatedChunk, MAX_CHUNK_BYTES, Source};
use crate::files::{Entry, failed};
use crate::threads::Threads;
use crate::{EngineError, ErrorClass};
use bytes::Bytes;
use parking_lot::Mutex;
use rayon::prelude::*;
use std::collections::{HashMap, VecDeque};
use std::io::Write;
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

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
const WINDOW_CHUNKS: usize = 16_384;
/// A request collects this many decoded bytes before it writes them, so that small files are written in parallel.
const WRITE_BYTES: usize = 1 << 20;
/// The decoded bytes that [`copy_contents`] holds to put them in order.
const ORDERED_BYTES: u64 = 48 << 20;

/// How long a read is repeated. A longer outage ends the attempt, so that the Restore's status reports it.
const RETRY_PERIOD: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Calls `read` until the storage answers or the outage has lasted too long.
fn with_retries<T>(
    source: &dyn Source,
    mut read: impl FnMut() -> Result<T, EngineError>,
) -> Result<T, EngineError> {
    let mut first_failure = None;
    loop {
        let result = read();
        let is_outage = matches!(&result, Err(error) if error.class() == ErrorClass::Unreachable);
        if !is_outage
            || !source.capabilities().needs_retries
            || first_failure.get_or_insert_with(Instant::now).elapsed() >= RETRY_PERIOD
        {
            return result;
        }
        thread::sleep(RETRY_INTERVAL);
    }
}

/// The result of a read that did not end the restore: its value, or the reason why the data is lost.
pub(super) type ValueOrLoss<T> = Result<T, EngineError>;

/// What counts as lost data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Only data that is missing or corrupt.
    Damaged,
    /// Also data that a reachable repository fails to deliver, as from a bad sector or an archived object.
    Unreadable,
}

impl Loss {
    fn includes(self, error: &EngineError) -> bool {
        error.class() == ErrorClass::Damaged
            || (self == Self::Unreadable && error.class() != ErrorClass::Killed)
    }

    /// Repeats a `read` that has failed with `error`, to tell lost data from an outage and from maintenance.
    ///
    /// # Errors
    /// If the repository is unreachable.
    fn confirm<T>(
        self,
        source: &dyn Source,
        mut error: EngineError,
        mut read: impl FnMut() -> Result<T, EngineError>,
    ) -> Result<ValueOrLoss<T>, EngineError> {
        // The second round rules out an outage that began after the first reload.
        for _ in 0..2 {
            if !self.includes(&error) {
                return Err(error);
            }
            with_retries(source, || source.reload())?;
            match read() {
                Ok(value) => return Ok(Ok(value)),
                Err(again) => error = again,
            }
        }

        if self.includes(&error) {
            Ok(Err(error))
        } else {
            Err(error)
        }
    }

    /// Reads a listing or a list of chunks whose first read has failed with `error`.
    ///
    /// # Errors
    /// If the repository is unreachable.
    pub(crate) fn read_again<T>(
        self,
        source: &dyn Source,
        mut error: EngineError,
        mut read: impl FnMut() -> Result<T, EngineError>,
    ) -> Result<ValueOrLoss<T>, EngineError> {
        if error.class() == ErrorClass::Unreachable && source.capabilities().needs_retries {
            match with_retries(source, &mut read) {
                Ok(value) => return Ok(Ok(value)),
                Err(again) => error = again,
            }
        }
        self.confirm(source, error, read)
    }
}

/// A chunk at its place in a file.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Extent {
    /// The position in the file, in bytes.
    pub(super) offset: u64,
    pub(super) chunk: Chunk,
}

/// Receives the chunks of a download, each by its index in the list of wanted chunks. An error ends the download.
pub(super) trait Destination: Sync {
    /// Stores the bytes of the chunk, which arrives once.
    fn write(&self, index: usize, bytes: &[u8]) -> Result<(), EngineError>;

    /// Learns that the chunk cannot be read.
    fn lose(&self, _index: usize, error: &EngineError) -> Result<(), EngineError> {
        Err(error.clone())
    }
}

/// The threads with which a restore reads a source and writes to its target.
pub(super) struct Downloader<'a> {
    pub(super) source: &'a dyn Source,
    /// For all work on the target.
    pub(super) threads: Threads,
    /// The number of those threads, and the most requests at a time.
    pub(super) parallel: usize,
    loss: Loss,
}

impl<'a> Downloader<'a> {
    pub(super) fn new(source: &'a dyn Source, parallel: Option<u32>, loss: Loss) -> Self {
        let parallel = parallel.map_or(DEFAULT_PARALLEL, |count| (count as usize).clamp(1, MAX_PARALLEL));
        Self {
            source,
            threads: Threads::new(parallel),
            parallel,
            loss,
        }
    }

    /// Returns the chunks of each file or symlink with their offsets. No chunk is empty.
    ///
    /// # Errors
    /// If the repository is unreachable.
    pub(super) fn extents(&self, files: &[&Entry]) -> Result<Vec<ValueOrLoss<Vec<Extent>>>, EngineError> {
        let omitted = || Err(failed("the engine omitted a file"));
        let mut described = self.source.chunks(files).into_iter();

        let mut all = Vec::new();
        for &file in files {
            let describe = || self.source.chunks(&[file]).pop().unwrap_or_else(omitted);
            let chunks = match described.next().unwrap_or_else(omitted) {
                Ok(chunks) => Ok(chunks),
                Err(error) => self.loss.read_again(self.source, error, describe)?,
            };
            all.push(chunks.and_then(|chunks| lay_out(chunks, file.size)));
        }
        Ok(all)
    }

    /// Passes every `wanted` chunk to `destination`. Equal chunks in one window are downloaded once.
    ///
    /// # Errors
    /// If the repository is unreachable, or `destination` fails.
    pub(super) fn download(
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
                Some(request) if can_extend(request, &pending, max_bytes) => request.push(pending),
                Some(_) | None => requests.push(vec![pending]),
            }
        }
        requests
    }
}

/// Fails unless the chunks make up exactly `size` bytes.
fn lay_out(chunks: Vec<Chunk>, size: u64) -> ValueOrLoss<Vec<Extent>> {
    let mut extents = Vec::with_capacity(chunks.len());
    let mut end = 0_u64;
    for chunk in chunks.into_iter().filter(|chunk| chunk.length > 0) {
        let offset = end;
        end = end.saturating_add(chunk.length);
        extents.push(Extent { offset, chunk });
    }

    if end != size {
        return Err(EngineError::damaged(format!(
            "its chunks have {end} bytes instead of {size}"
        )));
    }
    Ok(extents)
}

/// The chunks of one call of [`Source::read`].
type Request<'a> = Vec<LocatedChunk<'a>>;

fn can_extend(request: &[LocatedChunk<'_>], next: &LocatedChunk<'_>, max_bytes: u64) -> bool {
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
            .is_some_and(|gap| gap <= MAX_GAP_BYTES)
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

    fn complete(&self, mut request: Request<'a>) -> Result<(), EngineError> {
        let Downloader { source, loss, .. } = *self.downloader;
        let Err(error) = with_retries(source, || self.transfer(&mut request)) else {
            return Ok(());
        };
        if !loss.includes(&error) {
            return Err(error);
        }

        with_retries(source, || source.reload())?;
        if self.relocate(&mut request) {
            self.requests.lock().extend(self.downloader.merge(request));
            return Ok(());
        }

        // One bad chunk must not cost the others of its request.
        for pending in request {
            let mut single = vec![pending];
            if let Err(error) = self.transfer(&mut single) {
                self.confirm_loss(single, error)?;
            }
        }
        Ok(())
    }

    /// Reads a single chunk again that has failed with `error`, and tells the destination if it is lost.
    fn confirm_loss(&self, mut single: Request<'a>, error: EngineError) -> Result<(), EngineError> {
        let Downloader { source, loss, .. } = *self.downloader;
        let result = loss.confirm(source, error, || {
            self.relocate(&mut single);
            self.transfer(&mut single)
        })?;

        if let Err(error) = result {
            for &index in single.iter().flat_map(|pending| &self.uses[pending.chunk]) {
                self.destination.lose(index, &error)?;
            }
        }
        Ok(())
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

        let result = self.downloader.source.read(request, &mut |index, bytes| {
            let Some(located) = pending[index].take_if(|located| located.chunk.length == bytes.len() as u64)
            else {
                return Err(EngineError::damaged(
                    "a chunk has another length than the backup records",
                ));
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
        match result {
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
    for Extent { chunk, .. } in files.iter().map_while(|file| file.as_ref().ok()).flatten() {
        if chunk.length > MAX_CHUNK_BYTES {
            return Err(EngineError::damaged("a chunk is too long"));
        }

        group.push(chunk);
        bytes += chunk.length;
        if bytes >= ORDERED_BYTES {
            copy_chunks(&downloader, &std::mem::take(&mut group), to)?;
            bytes = 0;
        }
    }

    copy_chunks(&downloader, &group, to)?;
    files.into_iter().try_for_each(|file| file.map(drop))
}

fn copy_chunks(
    downloader: &Downloader<'_>,
    chunks: &[&Chunk],
    to: &mut dyn Write,
) -> Result<(), EngineError> {
    let buffers = chunks.iter().map(|_| Mutex::new(Ok(Vec::new())));
    let buffers = Buffers(buffers.collect());
    downloader.download(chunks, &buffers)?;

    for buffer in buffers.0 {
        to.write_all(&buffer.into_inner()?)
            .map_err(|cause| failed(&cause.to_string()))?;
    }
    Ok(())
}
