//! Reads the chunks that only kopia can reach or decode (`docs/design/engines.md#reading-kopia-repositories`).
//!
//! kopia requests each chunk separately unless its cache has the whole pack. Many small chunks are therefore read in rounds,
//! each of which first downloads a few packs into that cache.

use super::chunks::Wanted;
use super::server::Server;
use crate::EngineError;
use crate::files::{CONTEXT, failed};
use crate::kopia::command::{Access, Call};
use crate::kopia::{Connection, cache, memory};
use crate::source::Chunk;
use holdfast_kopia_format::{Index, IndexBuilder, IndexEntry, Location, ObjectId, try_in_parallel};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

const DEFAULT_PARALLEL: usize = 16;
/// The size of the chunks that are requested at the same time. kopia holds several copies of each in memory.
const PARALLEL_BYTES: u64 = 64 << 20;

/// The bytes whose transfer takes about as long as one more request.
const REQUEST_BYTES: u64 = 128 << 10;
/// The size of the packs that kopia can download with [`cache::PREFETCH_MEMORY`].
const ROUND_BYTES: u64 = 64 << 20;
/// Keeps the arguments of a process short.
const ROUND_PACKS: usize = 1_000;

pub(super) struct ThroughKopia<'a> {
    connection: &'a Connection,
    parallel: usize,
    shared: Arc<Shared>,
    /// The number of small chunks that were wanted so far, which decides whether listing the index pays.
    small_chunks: AtomicU64,
    /// The same for the chunks that a restore has sorted before reading them.
    sorted_small_chunks: AtomicU64,
}

/// What the readers that exist at the same time have in common, such as a restore's plan and its check. Each server
/// holds the whole index in memory.
#[derive(Default)]
pub(super) struct Shared {
    server: Mutex<Option<Arc<Server>>>,
    /// kopia's listing of the index. It may be outdated, so it never proves damage.
    listed_index: OnceLock<Result<Arc<Index>, EngineError>>,
}

#[derive(Default)]
struct Round {
    /// One content of each pack to download first.
    packs: Vec<String>,
    pack_bytes: u64,
    chunks: Vec<Wanted>,
}

impl<'a> ThroughKopia<'a> {
    pub(super) fn new(connection: &'a Connection, parallel: Option<u32>, in_use: &mut Weak<Shared>) -> Self {
        let shared = in_use.upgrade().unwrap_or_default();
        *in_use = Arc::downgrade(&shared);

        Self {
            connection,
            parallel: parallel.map_or(DEFAULT_PARALLEL, |count| count as usize),
            shared,
            small_chunks: AtomicU64::default(),
            sorted_small_chunks: AtomicU64::default(),
        }
    }

    /// Starts the server unless it runs.
    pub(super) fn server(&self) -> Result<Arc<Server>, EngineError> {
        let mut running = self.shared.server.lock();
        if let Some(server) = &*running {
            return Ok(Arc::clone(server));
        }

        self.connection.require_repository()?;
        self.connection.divide_cache(CONTEXT)?;
        let server = Arc::new(Server::start(&self.connection.session)?);
        *running = Some(Arc::clone(&server));
        Ok(server)
    }

    /// Makes the next request start a new server, which loads the current index.
    pub(super) fn restart(&self) {
        *self.shared.server.lock() = None;
    }

    /// `None` if the server fails to deliver the chunk.
    ///
    /// # Errors
    /// If the server cannot start, or was killed.
    pub(super) fn get(&self, id: &ObjectId) -> Result<Option<Vec<u8>>, EngineError> {
        let server = self.server()?;
        let bytes = server.get(id);
        if bytes.is_none() {
            server
                .process
                .check_not_killed(CONTEXT)
                .inspect_err(|_| self.restart())?;
        }
        Ok(bytes)
    }

    /// Calls `read` for each chunk, in parallel and at a time when [`Self::get`] is fast for it.
    pub(super) fn schedule(
        &self,
        wanted: Vec<Wanted>,
        read: impl Fn(&Wanted) -> Result<(), EngineError> + Sync,
    ) -> Result<(), EngineError> {
        if wanted.is_empty() {
            return Ok(());
        }
        // A starting server would evict the packs, because they exceed its share of the cache.
        self.server()?;

        for round in self.rounds(wanted) {
            if !round.packs.is_empty() {
                self.connection.prefetch_packs(&round.packs);
            }

            let (small, large): (Vec<_>, Vec<_>) = round.chunks.into_iter().partition(is_small);
            for chunks in [small, large] {
                let largest = chunks
                    .iter()
                    .map(|chunk| chunk.bytes)
                    .fold(REQUEST_BYTES, u64::max);
                try_in_parallel(
                    &chunks,
                    self.parallel.min((PARALLEL_BYTES / largest) as usize),
                    &read,
                )?;
            }
        }
        Ok(())
    }

    fn rounds(&self, wanted: Vec<Wanted>) -> Vec<Round> {
        let small = wanted.iter().filter(|chunk| is_small(chunk)).count() as u64;
        let so_far = small + self.small_chunks.fetch_add(small, Ordering::Relaxed);

        if small >= cache::MIN_PREFETCHED_CHUNKS
            && self.connection.may_prefetch(so_far)
            && let Some(index) = self.load_index()
        {
            let factor = if memory::is_available(2 * cache::PREFETCH_MEMORY) {
                2
            } else {
                1
            };
            let round_bytes = (factor * ROUND_BYTES).min(self.connection.content_cache_bytes() / 2);
            return group_by_packs(wanted, &index, round_bytes);
        }
        vec![Round {
            chunks: wanted,
            ..Round::default()
        }]
    }

    /// The index by which a restore sorts these `chunks`. Their order matters only if whole packs are downloaded.
    pub(super) fn index_for_sorting(&self, chunks: &[&Chunk]) -> Option<Arc<Index>> {
        if let Some(index) = self.index() {
            return Some(index);
        }

        let small = chunks.iter().filter(|chunk| chunk.length < REQUEST_BYTES).count() as u64;
        let so_far = small + self.sorted_small_chunks.fetch_add(small, Ordering::Relaxed);
        if self.connection.may_prefetch(so_far) {
            self.load_index()
        } else {
            None
        }
    }

    /// The index, if it is already loaded.
    pub(super) fn index(&self) -> Option<Arc<Index>> {
        match self.connection.opened_directly() {
            Some(repository) => Some(repository.index()),
            None => self.shared.listed_index.get()?.clone().ok(),
        }
    }

    /// Like [`Self::require_index`], for work that is only slower without the index.
    pub(super) fn load_index(&self) -> Option<Arc<Index>> {
        self.require_index().ok()
    }

    /// Fails if kopia cannot list the index. Only after an outage does the next call try again.
    pub(super) fn require_index(&self) -> Result<Arc<Index>, EngineError> {
        if let Some(repository) = self.connection.opened_directly() {
            return Ok(repository.index());
        }
        if let Some(listed) = self.shared.listed_index.get() {
            return listed.clone();
        }

        match self.list_index().inspect_err(|error| eprintln!("{error}")) {
            Err(error) if error.is_outage() => Err(error),
            listed => self
                .shared
                .listed_index
                .get_or_init(|| listed.map(Arc::new))
                .clone(),
        }
    }

    fn list_index(&self) -> Result<Index, EngineError> {
        let session = &self.connection.session;
        let call = Call::new(
            "cannot list the index",
            Access::ReadOnly,
            ["content", "list", "--long", "--deleted"],
        );

        let mut builder = IndexBuilder::new(&session.cache);
        session.stream(&call, |listing| {
            for line in BufReader::new(listing).lines().map_while(Result::ok) {
                let entry = parse_entry(&line, &mut builder)
                    .ok_or_else(|| failed("kopia's listing has an unknown format"))?;
                builder.add(&entry).map_err(|cause| failed(&cause.to_string()))?;
            }
            Ok(())
        })?;
        Ok(builder.finish(0))
    }
}

fn is_small(chunk: &Wanted) -> bool {
    chunk.bytes < REQUEST_BYTES
}

/// Parses a line of `content list --long`: `<id> <size> <date> <time> <zone> <pack> <offset>+<length> ...`.
fn parse_entry(line: &str, builder: &mut IndexBuilder) -> Option<IndexEntry> {
    let mut words = line.split(' ');
    let id = words.next()?.parse().ok()?;
    let pack = builder.pack_number(words.nth(4)?);
    let (offset, length) = words.next()?.split_once('+')?;

    Some(IndexEntry {
        id,
        time: 0,
        is_deleted: false,
        location: Location {
            pack,
            offset: offset.parse().ok()?,
            stored_bytes: length.parse().ok()?,
            ..Location::default()
        },
    })
}

/// Selects the packs that download faster than their wanted chunks. The last round has the chunks of all other packs.
fn group_by_packs(wanted: Vec<Wanted>, index: &Index, round_bytes: u64) -> Vec<Round> {
    #[derive(Default)]
    struct Pack {
        chunks: Vec<Wanted>,
        wanted_bytes: u64,
    }

    let mut packs = BTreeMap::<u32, Pack>::new();
    let mut others = Round::default();
    for chunk in wanted {
        let Ok(Some(entry)) = index.find(chunk.id.first_content()) else {
            others.chunks.push(chunk);
            continue;
        };
        let pack = packs.entry(entry.location.pack).or_default();
        pack.wanted_bytes += u64::from(entry.location.stored_bytes);
        pack.chunks.push(chunk);
    }

    let mut rounds = Vec::new();
    let mut round = Round::default();
    for (number, Pack { chunks, wanted_bytes }) in packs {
        let bytes = index.pack_bytes(number);
        let saved_requests = chunks.iter().filter(|chunk| is_small(chunk)).skip(1).count() as u64;
        if saved_requests == 0 || bytes > round_bytes.min(wanted_bytes + saved_requests * REQUEST_BYTES) {
            others.chunks.extend(chunks);
            continue;
        }

        if round.pack_bytes + bytes > round_bytes || round.packs.len() == ROUND_PACKS {
            rounds.push(std::mem::take(&mut round));
        }
        round.packs.push(chunks[0].id.first_content().to_string());
        round.pack_bytes += bytes;
        round.chunks.extend(chunks);
    }

    rounds.extend([round, others]);
    rounds
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_packs_with_many_wanted_chunks_are_downloaded_whole() {
        let mut builder = IndexBuilder::new(&std::env::temp_dir());
        let mut wanted = Vec::new();
        for (pack, count) in [1_000, 100, 500, 200].into_iter().enumerate() {
            for number in 0..1_000 {
                let offset = number * 20_000;
                let line = format!(
                    "{pack:016x}{number:016x} 72 2026-01-02 03:04:05 UTC p{pack}-s1 {offset}+20000 -"
                );
                let entry = parse_entry(&line, &mut builder).unwrap();
                builder.add(&entry).unwrap();
                if number < count {
                    wanted.push(Wanted {
                        position: 0,
                        id: entry.id.into(),
                        bytes: 20_000,
                    });
                }
            }
        }

        let rounds = group_by_packs(wanted, &builder.finish(0), 50_000_000);

        let sizes: Vec<_> = rounds
            .iter()
            .map(|round| (round.packs.len(), round.chunks.len()))
            .collect();
        assert_eq!(sizes, [(2, 1_500), (1, 200), (0, 100)]);
    }
}
