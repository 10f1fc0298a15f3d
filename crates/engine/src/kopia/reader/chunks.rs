//! Gets each chunk in the fastest way that works: directly, from kopia's server, or from a kopia process of its own.
//!
//! A new kopia process has the current index, can bypass the cache and reports a cause, so only it decides that data is lost
//! (`docs/design/engines.md#reading-kopia-repositories`).

use super::direct::check_outage;
use super::through_kopia::ThroughKopia;
use crate::files::{CONTEXT, failed};
use crate::kopia::Connection;
use crate::kopia::classify::has_overlong_read;
use crate::kopia::command::{Access, Call};
use crate::source::{PackRange, UnreadablePacks};
use crate::{EngineError, ErrorClass};
use holdfast_kopia_format::{Error, Index, Keys, Location, MAX_CHUNK_BYTES, ObjectId, Repository};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::Read as _;
use std::time::{Duration, Instant};

/// After this many lost chunks, listing the index is cheaper than a process for each further one.
const MANY_LOST_CHUNKS: usize = 3;
/// kopia's server gives no reason for a failure, but retries for at least 11 seconds during an outage (`internal/retry`). For
/// this long after kopia has found damage in a pack, a further failure in that pack is therefore not that of a new outage.
const DAMAGE_VALIDITY: Duration = Duration::from_secs(10);

/// A chunk to read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wanted {
    /// In the caller's list.
    pub(super) position: usize,
    pub(super) id: ObjectId,
    /// The length, or an estimate for metadata.
    pub(super) bytes: u64,
}

/// The bytes of a chunk, or why it cannot be read.
pub(super) type BytesOrLoss = Result<Vec<u8>, EngineError>;

type Deliver<'a> = &'a (dyn Fn(usize, BytesOrLoss) -> Result<(), EngineError> + Sync);

/// What kopia has said about the chunks that could not be read.
#[derive(Default)]
struct Findings {
    /// When kopia last found damage in each pack. The name is empty for the chunks that the index lacks.
    damaged_packs: HashMap<String, (Instant, EngineError)>,
    /// The last error other than damage, and when kopia reported it.
    last_error: Option<(Instant, EngineError)>,
    /// When kopia last delivered such a chunk after all.
    recovered_at: Option<Instant>,
}

pub(super) struct ChunkReader<'a> {
    pub(super) connection: &'a Connection,
    pub(super) direct: Option<&'a Repository>,
    pub(super) keys: Option<Keys>,
    pub(super) kopia: ThroughKopia<'a>,
    /// Its lock is held while kopia is asked, so that one process runs at a time.
    findings: Mutex<Findings>,
    /// The chunks that a kopia process has found damaged.
    lost: Mutex<HashMap<ObjectId, EngineError>>,
    pub(super) unreadable: UnreadablePacks,
}

impl<'a> ChunkReader<'a> {
    pub(super) fn new(connection: &'a Connection, parallel: Option<u32>) -> Result<Self, EngineError> {
        let direct = connection.direct()?;
        let reader = Self {
            connection,
            direct: direct.repository.as_ref(),
            keys: direct.keys.clone(),
            kopia: ThroughKopia::new(connection, parallel, &mut direct.through_kopia.lock()),
            findings: Mutex::default(),
            lost: Mutex::default(),
            unreadable: UnreadablePacks::new(connection.at.directory().is_none()),
        };

        if reader.direct.is_none() {
            reader.kopia.server()?;
        }
        Ok(reader)
    }

    /// Calls `deliver` once for each chunk, in any order. The chunks may be anywhere in the repository.
    ///
    /// # Errors
    /// If `deliver` fails, or kopia cannot read a chunk for another reason than damage.
    pub(super) fn read(&self, wanted: Vec<Wanted>, deliver: Deliver<'_>) -> Result<(), EngineError> {
        let mut readable = Vec::new();
        for chunk in wanted {
            match self.check_not_lost(&chunk.id) {
                Ok(()) => readable.push(chunk),
                Err(error) => deliver(chunk.position, Err(error))?,
            }
        }

        match self.direct {
            Some(repository) => self.read_directly(repository, &readable, deliver),
            None => self.read_through_kopia(readable, deliver),
        }
    }

    /// Like [`Self::read`] with one request, for chunks whose `ranges` are sorted and in one pack. Also fails during an
    /// outage, and if the ranges are outdated.
    pub(super) fn read_pack(
        &self,
        wanted: &[Wanted],
        ranges: &[&PackRange],
        deliver: Deliver<'_>,
    ) -> Result<(), EngineError> {
        let (Some(repository), Some(first), Some(last)) = (self.direct, ranges.first(), ranges.last()) else {
            return self.read(wanted.to_vec(), deliver);
        };

        let pack = Some(&*first.pack);
        self.unreadable.check(pack)?;
        let mut response = repository.read_pack(&first.pack, first.offset..last.end());
        if let Err(error) = &response {
            check_outage(error).map_err(|outage| outage.in_pack(pack))?;
        }

        let mut failures = Vec::new();
        for (chunk, range) in wanted.iter().zip(ranges) {
            let location = Location {
                offset: range.offset as u32,
                stored_bytes: range.length as u32,
                plain_bytes: chunk.bytes.min(MAX_CHUNK_BYTES.into()) as u32,
                compression: range.encoding,
                ..Location::default()
            };
            let decode = |stored: &mut Vec<u8>| {
                repository.decode(chunk.id.first_content(), &location, first.offset, stored)
            };
            match response.as_mut().map(decode) {
                Ok(Ok(bytes)) => deliver(chunk.position, Ok(bytes))?,
                Ok(Err(_)) | Err(_) => failures.push(*chunk),
            }
        }
        drop(response);

        if self.have_moved(&failures, |_| pack)? {
            return Err(EngineError::invalid("maintenance has moved a chunk"));
        }
        self.ask_kopia_about_each(&failures, deliver)
    }

    /// Implements [`crate::source::Source::reload`].
    pub(super) fn reload(&self) -> Result<(), EngineError> {
        // The index also appears to be empty while the storage is unmounted.
        self.connection.require_repository()?;
        self.connection.check_unique_id(CONTEXT)?;

        if let Some(repository) = self.direct {
            return repository.reload().or_else(|error| check_outage(&error));
        }
        // With the index, the next error names its pack.
        if self.findings.lock().last_error.is_some() {
            self.kopia.load_index();
        }
        Ok(())
    }

    fn check_not_lost(&self, id: &ObjectId) -> Result<(), EngineError> {
        if !self.unreadable.is_empty() {
            self.unreadable.check(self.pack_of(id).as_deref())?;
        }
        self.lost.lock().get(id).cloned().map_or(Ok(()), Err)
    }

    fn read_directly(
        &self,
        repository: &Repository,
        wanted: &[Wanted],
        deliver: Deliver<'_>,
    ) -> Result<(), EngineError> {
        let index = repository.index();
        let unsupported = Mutex::new(Vec::new());
        let failures = Mutex::new(Vec::new());

        let ids: Vec<_> = wanted.iter().map(|chunk| chunk.id).collect();
        repository.read(&ids, |number, bytes| {
            let chunk = wanted[number];
            match bytes {
                Ok(bytes) => deliver(chunk.position, Ok(bytes))?,
                Err(Error::Unsupported(_)) => unsupported.lock().push(chunk),
                Err(error) => match check_outage(&error) {
                    Ok(()) => failures.lock().push(chunk),
                    Err(outage) => deliver(chunk.position, Err(outage.in_pack(pack_in(&index, &chunk.id))))?,
                },
            }
            Ok::<_, EngineError>(())
        })?;

        let failures = failures.into_inner();
        if self.have_moved(&failures, |id| pack_in(&index, id))? {
            self.read(failures, deliver)?;
        } else {
            self.ask_kopia_about_each(&failures, deliver)?;
        }
        self.read_through_kopia(unsupported.into_inner(), deliver)
    }

    /// Whether the current index has one of the chunks in another pack than the one in which its direct read has failed.
    fn have_moved<'p>(
        &self,
        failures: &[Wanted],
        old_pack: impl Fn(&ObjectId) -> Option<&'p str>,
    ) -> Result<bool, EngineError> {
        if failures.is_empty() {
            return Ok(false);
        }

        self.reload()?;
        Ok(failures
            .iter()
            .any(|chunk| self.pack_of(&chunk.id).as_deref() != old_pack(&chunk.id)))
    }

    fn ask_kopia_about_each(&self, failures: &[Wanted], deliver: Deliver<'_>) -> Result<(), EngineError> {
        let failed_at = Instant::now();
        for chunk in failures {
            let bytes = match self.check_not_lost(&chunk.id) {
                Ok(()) => self.ask_kopia(&chunk.id, failed_at)?,
                Err(error) => Err(error),
            };
            deliver(chunk.position, bytes)?;
        }
        Ok(())
    }

    fn read_through_kopia(&self, wanted: Vec<Wanted>, deliver: Deliver<'_>) -> Result<(), EngineError> {
        self.kopia.schedule(wanted, |chunk| {
            // kopia's own limit does not count the direct downloads.
            if let Some(repository) = self.direct
                && let Ok(Some(entry)) = repository.index().find(chunk.id.first_content())
            {
                self.connection
                    .direct()?
                    .limit
                    .wait(entry.location.stored_bytes.into());
            }

            let started = Instant::now();
            let bytes = match self.kopia.get(&chunk.id)? {
                Some(bytes) => self.verified(&chunk.id, bytes),
                None => self.ask_kopia(&chunk.id, started)?,
            };
            deliver(chunk.position, bytes)
        })
    }

    /// Lets kopia read a chunk whose read at the time `tried_at` has failed. Chunks that fail together usually have one
    /// cause, so they share one process.
    fn ask_kopia(&self, id: &ObjectId, tried_at: Instant) -> Result<BytesOrLoss, EngineError> {
        let mut findings = self.findings.lock();
        if let Some((_, error)) = findings.last_error.as_ref().filter(|(time, _)| *time > tried_at) {
            return Err(error.clone().in_pack(self.pack_of(id).as_deref()));
        }

        if self.lost.lock().len() >= MANY_LOST_CHUNKS {
            self.kopia.load_index();
        }
        let pack = self.pack_of(id);
        let known_damage = pack.as_ref().and_then(|pack| findings.damaged_packs.get(pack));
        // No other chunk can be in a pack that does not exist. Only the index of direct reads is known to be current.
        if let Some((_, error)) = known_damage
            && self.direct.is_some()
            && error.why().ends_with("BLOB not found")
        {
            return Ok(Err(error.clone()));
        }

        if (known_damage.is_some() || findings.recovered_at > Some(tried_at))
            && let Some(bytes) = self.kopia.get(id)?
        {
            return Ok(self.verified(id, bytes));
        }

        self.connection.require_repository()?;
        if let Some((_, error)) = known_damage.filter(|(time, _)| time.elapsed() < DAMAGE_VALIDITY) {
            return Ok(Err(error.clone()));
        }

        match self.confirm(id) {
            Ok(bytes) => {
                findings.recovered_at = Some(Instant::now());
                self.kopia.restart();
                Ok(self.verified(id, bytes))
            }
            Err(error) if error.is_bad_data() => {
                let damage = (Instant::now(), error.clone());
                findings.damaged_packs.extend(pack.map(|pack| (pack, damage)));
                self.lost.lock().insert(*id, error.clone());
                Ok(Err(error))
            }
            Err(error) => {
                findings.last_error = Some((Instant::now(), error.clone()));
                Err(error.in_pack(pack.as_deref()))
            }
        }
    }

    /// The result of [`pack_in`], if the index is loaded.
    fn pack_of(&self, id: &ObjectId) -> Option<String> {
        let index = self.kopia.index()?;
        pack_in(&index, id).map(str::to_owned)
    }

    /// Packs also appear to be missing while the storage is unmounted, so damage counts only after a check of the storage.
    fn confirm(&self, id: &ObjectId) -> Result<Vec<u8>, EngineError> {
        let show = || {
            self.show(id)
                .map_err(|error| self.connection.explain_read_error(error))
        };
        match show() {
            Err(error) if error.class() == ErrorClass::Damaged || has_overlong_read(error.why()) => show(),
            result => result,
        }
    }

    fn show(&self, id: &ObjectId) -> Result<Vec<u8>, EngineError> {
        let cache = self.connection.session.empty_cache(CONTEXT)?;
        let mut call = Call::new(CONTEXT, Access::ReadOnly, ["show", &id.to_string()]);
        call.cache = Some(cache.path());

        let mut bytes = Vec::new();
        self.connection.session.stream(&call, |output| {
            match output
                .take(u64::from(MAX_CHUNK_BYTES) + 1)
                .read_to_end(&mut bytes)
            {
                Ok(length) if length <= MAX_CHUNK_BYTES as usize => Ok(()),
                Ok(_) => Err(EngineError::invalid(format!("chunk {id} is too long"))),
                Err(cause) => Err(failed(&cause.to_string())),
            }
        })?;
        Ok(bytes)
    }

    /// kopia authenticates a chunk, but does not compute its hash.
    fn verified(&self, id: &ObjectId, bytes: Vec<u8>) -> BytesOrLoss {
        if let Some((keys, content)) = self.keys.as_ref().zip(id.as_content())
            && !keys.matches(content, &bytes)
        {
            return Err(EngineError::invalid(format!(
                "chunk {id} does not match its hash"
            )));
        }
        Ok(bytes)
    }
}

/// The name of a chunk's pack, which is empty if the index lacks the chunk. `None` if the index is unreadable.
fn pack_in<'a>(index: &'a Index, id: &ObjectId) -> Option<&'a str> {
    let entry = index.find(id.first_content()).ok()?;
    Some(entry.map_or("", |entry| index.pack_name(entry.location.pack)))
}
