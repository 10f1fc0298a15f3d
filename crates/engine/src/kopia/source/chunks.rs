//! Gets each chunk in the fastest way that works: directly, from kopia's server, or from a kopia process of its own.
//!
//! A new kopia process has the current index and reports a cause, so only it decides that data is lost
//! (`docs/design/engines.md#reading-kopia-repositories`).

use super::through_kopia::ThroughKopia;
use crate::files::{CONTEXT, failed};
use crate::kopia::Connection;
use crate::kopia::command::{Access, Call};
use crate::{EngineError, ErrorClass};
use holdfast_kopia_format::{Error, Keys, MAX_CHUNK_BYTES, ObjectId, Repository};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::Read as _;
use std::time::Instant;

/// After this many lost chunks, listing the index is cheaper than a process for each further one.
const MANY_LOST_CHUNKS: usize = 3;

/// A chunk to read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wanted {
    /// In the caller's list.
    pub(super) position: usize,
    pub(super) id: ObjectId,
    /// The length, or an estimate for metadata.
    pub(super) bytes: u64,
}

/// The bytes of a chunk, or kopia's finding that it is missing or corrupt.
pub(super) type BytesOrLoss = Result<Vec<u8>, EngineError>;

type Deliver<'a> = &'a (dyn Fn(usize, BytesOrLoss) -> Result<(), EngineError> + Sync);

/// What kopia has said about the chunks that could not be read.
#[derive(Default)]
struct Findings {
    /// By the name of the pack, which is empty for the chunks that the index lacks.
    damaged_packs: HashMap<String, EngineError>,
    /// The last error other than damage, and when kopia reported it.
    outage: Option<(Instant, EngineError)>,
    /// When kopia last delivered such a chunk after all.
    recovered_at: Option<Instant>,
}

pub(super) struct ChunkReader<'a> {
    connection: &'a Connection,
    pub(super) direct: Option<&'a Repository>,
    pub(super) keys: Option<Keys>,
    pub(super) kopia: ThroughKopia<'a>,
    /// Its lock is held while kopia is asked, so that one process runs at a time.
    findings: Mutex<Findings>,
    lost: Mutex<HashMap<ObjectId, EngineError>>,
    /// Whether a read has failed for another reason than damage since the repository was last known to be reachable.
    may_be_unreachable: Mutex<bool>,
}

impl<'a> ChunkReader<'a> {
    pub(super) fn new(connection: &'a Connection, parallel: Option<u32>) -> Result<Self, EngineError> {
        let reader = Self {
            connection,
            direct: connection.direct().repository.as_ref(),
            keys: connection.keys()?,
            kopia: ThroughKopia::new(connection, parallel),
            findings: Mutex::default(),
            lost: Mutex::default(),
            may_be_unreachable: Mutex::default(),
        };

        if reader.direct.is_none() {
            reader.kopia.server()?;
        }
        Ok(reader)
    }

    /// Calls `deliver` once for each chunk, in any order.
    ///
    /// # Errors
    /// If `deliver` fails, or kopia cannot read a chunk for another reason than damage.
    pub(super) fn read(&self, wanted: Vec<Wanted>, deliver: Deliver<'_>) -> Result<(), EngineError> {
        let mut unknown = Vec::new();
        for chunk in wanted {
            let loss = self.lost.lock().get(&chunk.id).cloned();
            match loss {
                Some(error) => deliver(chunk.position, Err(error))?,
                None => unknown.push(chunk),
            }
        }

        let result = match self.direct {
            Some(repository) => self.read_directly(repository, &unknown, deliver),
            None => self.read_through_kopia(unknown, deliver),
        };
        result.inspect_err(|error| *self.may_be_unreachable.lock() |= error.class() != ErrorClass::Damaged)
    }

    /// Fails if the last failure of [`Self::read`] concerns the whole repository.
    pub(super) fn check_reachable(&self) -> Result<(), EngineError> {
        let mut may_be_unreachable = self.may_be_unreachable.lock();
        if *may_be_unreachable {
            self.connection.check_reachable()?;
            *may_be_unreachable = false;
        }
        Ok(())
    }

    fn read_directly(
        &self,
        repository: &Repository,
        wanted: &[Wanted],
        deliver: Deliver<'_>,
    ) -> Result<(), EngineError> {
        let unsupported = Mutex::new(Vec::new());
        let attempt = |wanted: &[Wanted]| {
            let failures = Mutex::new(Vec::new());
            let ids: Vec<_> = wanted.iter().map(|chunk| chunk.id).collect();
            repository.read(&ids, |index, bytes| {
                match bytes {
                    Ok(bytes) => return deliver(wanted[index].position, Ok(bytes)),
                    Err(Error::Unsupported(_)) => unsupported.lock().push(wanted[index]),
                    Err(Error::Damaged(_) | Error::Storage(_)) => failures.lock().push(wanted[index]),
                }
                Ok(())
            })?;
            Ok::<_, EngineError>(failures.into_inner())
        };

        let mut failures = attempt(wanted)?;
        if !failures.is_empty() && repository.reload().is_ok() {
            failures = attempt(&failures)?;
        }

        let failed_at = Instant::now();
        for chunk in failures {
            deliver(chunk.position, self.ask_kopia(&chunk.id, failed_at)?)?;
        }
        self.read_through_kopia(unsupported.into_inner(), deliver)
    }

    fn read_through_kopia(&self, wanted: Vec<Wanted>, deliver: Deliver<'_>) -> Result<(), EngineError> {
        self.kopia.schedule(wanted, |chunk| {
            // kopia's own limit does not count the direct downloads.
            if let Some(repository) = self.direct
                && let Ok(Some(entry)) = repository.index().find(chunk.id.first_content())
            {
                self.connection
                    .direct()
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
        if let Some((_, error)) = findings.outage.as_ref().filter(|(time, _)| *time > tried_at) {
            return Err(error.clone());
        }

        let pack = self.pack_of(id);
        let known_damage = pack
            .as_ref()
            .and_then(|pack| findings.damaged_packs.get(pack))
            .cloned();
        if (known_damage.is_some() || findings.recovered_at > Some(tried_at))
            && let Some(bytes) = self.kopia.get(id)?
        {
            return Ok(self.verified(id, bytes));
        }

        self.connection.require_repository()?;
        match known_damage.map_or_else(|| self.confirm(id), Err) {
            Ok(bytes) => {
                findings.recovered_at = Some(Instant::now());
                self.kopia.restart();
                Ok(self.verified(id, bytes))
            }
            Err(error) if error.class() == ErrorClass::Damaged => {
                findings
                    .damaged_packs
                    .extend(pack.map(|pack| (pack, error.clone())));
                self.lost.lock().insert(*id, error.clone());
                Ok(Err(error))
            }
            Err(error) => {
                findings.outage = Some((Instant::now(), error.clone()));
                Err(error)
            }
        }
    }

    /// The key of [`Findings::damaged_packs`], if the index is available.
    fn pack_of(&self, id: &ObjectId) -> Option<String> {
        let has_lost_many = self.lost.lock().len() >= MANY_LOST_CHUNKS;
        let index = if has_lost_many {
            self.kopia.load_index()
        } else {
            self.kopia.index()
        }?;
        let entry = index.find(id.first_content()).ok()?;
        Some(
            entry
                .map_or("", |entry| index.pack_name(entry.location.pack))
                .to_owned(),
        )
    }

    /// Packs also appear to be missing while the storage is unmounted, so damage counts only after a check of the storage.
    fn confirm(&self, id: &ObjectId) -> Result<Vec<u8>, EngineError> {
        let show = || {
            self.show(id)
                .map_err(|error| self.connection.explain_read_error(error))
        };
        match show() {
            Err(error) if error.class() == ErrorClass::Damaged => show(),
            result => result,
        }
    }

    fn show(&self, id: &ObjectId) -> Result<Vec<u8>, EngineError> {
        let call = Call::new(CONTEXT, Access::ReadOnly, ["show", &id.to_string()]);
        let mut bytes = Vec::new();
        self.connection.session.stream(&call, |output| {
            match output
                .take(u64::from(MAX_CHUNK_BYTES) + 1)
                .read_to_end(&mut bytes)
            {
                Ok(length) if length <= MAX_CHUNK_BYTES as usize => Ok(()),
                Ok(_) => Err(EngineError::damaged(format!("chunk {id} is too long"))),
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
            return Err(EngineError::damaged(format!(
                "chunk {id} does not match its hash"
            )));
        }
        Ok(bytes)
    }
}
