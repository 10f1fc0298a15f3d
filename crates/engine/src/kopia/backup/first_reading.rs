//! Reads a volume while its application still runs, so that the safety backup of a rollback has to read only the files that may
//! have changed since (`docs/design/rollback.md#the-first-reading`).
//!
//! The reading stores the files and its notes as chunks that no snapshot names. Maintenance collects those that no backup takes.

use super::manifests::Manifests;
use super::objects::{DATA, Objects};
use super::tree::{Found, Tree};
use super::volume::Volume;
use super::{CONTEXT, source_unreadable, threads};
use crate::backup::changes::changed;
use crate::backup::stale::Risk;
use crate::backup::{exclusions, live};
use crate::kopia::policy::Policy;
use crate::kopia::{Connection, unchanged, validate};
use crate::{BackupRequest, EngineError, ProgressCounter, fs_type};
use holdfast_kopia_format::ObjectId;
use holdfast_protocol::work::FirstReading;
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// After `syncfs`, these renew a file's ctime with the next write through a mapping. tmpfs, for example, does not.
const FILE_SYSTEMS: [rustix::fs::FsWord; 3] = [fs_type::EXT4, fs_type::XFS, fs_type::BTRFS];
/// A write sets the ctime before it copies its data, so a file with a younger ctime can still change without a new one.
const MIN_AGE: Duration = Duration::from_mins(1);
/// If files with more bytes are too young, as after a restart with `fsGroup`, the reading waits for them and reads them again.
const MAX_YOUNG_BYTES: u64 = 64 << 20;
/// Bounds the memory for the notes to 100 MiB. The safety backup reads any further file.
const MAX_FILES: usize = 2_000_000;

/// A digest of a file's path, inode and ctime, and its contents.
type Note = ([u8; 16], ObjectId);

/// The contents of the files that have not changed since they were read.
#[derive(Default)]
pub(super) struct Proof {
    /// Sorted.
    notes: Vec<Note>,
    /// Set during a first reading.
    round: Option<Round>,
}

/// One walk of a first reading.
struct Round {
    /// The latest ctime of a file that may be noted.
    settled: Timestamp,
    /// These are never noted. MariaDB writes its log without changing any time.
    databases: BTreeSet<PathBuf>,
    notes: Mutex<Vec<Note>>,
    young_bytes: AtomicU64,
}

impl Proof {
    /// The notes of the request's first reading. If they cannot be read, the backup reads every file.
    pub(super) fn of(request: &BackupRequest, objects: &Objects<'_>) -> Self {
        let notes = match &request.options.first_reading {
            Some(FirstReading::Taken(id)) if !live::is_copy(request) => {
                let encoded = id.parse().ok().and_then(|id| objects.read(&id));
                encoded.and_then(|encoded| postcard::from_bytes(&encoded).ok())
            }
            Some(FirstReading::Taken(_) | FirstReading::Take) | None => None,
        };
        Self {
            notes: notes.unwrap_or_default(),
            round: None,
        }
    }

    pub(super) fn find(&self, volume: &Volume<'_>, path: &Path, found: &Metadata) -> Option<ObjectId> {
        if self.notes.is_empty() {
            return None;
        }
        let key = key(volume, path, found)?;
        let position = self.notes.binary_search_by_key(&key, |(key, _)| *key).ok()?;
        Some(self.notes[position].1)
    }

    /// Notes the contents of a file that was `found` before it was read.
    pub(super) fn note(&self, volume: &Volume<'_>, path: &Path, found: &Metadata, object: ObjectId) {
        let Some(round) = &self.round else { return };
        if path.ancestors().any(|part| round.databases.contains(part)) {
            return;
        }

        if changed(found).is_none_or(|time| time > round.settled) {
            round.young_bytes.fetch_add(found.len(), Ordering::Relaxed);
        } else if let Some(key) = key(volume, path, found) {
            let mut notes = round.notes.lock();
            if self.notes.len() + notes.len() < MAX_FILES {
                notes.push((key, object));
            }
        }
    }

    /// Adds the notes of the round, and returns the size of the files that were too young.
    fn end_round(&mut self) -> u64 {
        let Some(round) = self.round.take() else { return 0 };
        self.notes.extend(round.notes.into_inner());
        self.notes.sort_unstable();
        round.young_bytes.into_inner()
    }
}

/// The inode tells apart the files of two directories that have swapped their names. `None` on another file system.
fn key(volume: &Volume<'_>, path: &Path, found: &Metadata) -> Option<[u8; 16]> {
    let version = format_args!("{} {} {}", found.ino(), found.ctime(), found.ctime_nsec());
    (found.dev() == volume.device).then(|| unchanged::hash(volume.relative(path), version).to_be_bytes())
}

impl Connection {
    /// Implements [`crate::Repository::read_first`].
    pub(in crate::kopia) fn take_first_reading(
        &mut self,
        request: &BackupRequest,
    ) -> Result<Option<String>, EngineError> {
        validate(request)?;
        self.check_writable(CONTEXT)?;
        let request = exclusions::with_file_rules(request.clone());
        let policies = self.policies(&request.source)?;
        let policy = Policy::of(&policies, &request.options, false)?;
        let unreadable = |cause| source_unreadable(format!("{}: {cause}", request.read_from.display()));

        let volume = Volume::open(&request.read_from, &policy).map_err(unreadable)?;
        let Volume { handle, root, .. } = &volume;
        if !rustix::fs::fstatfs(&handle.0).is_ok_and(|found| FILE_SYSTEMS.contains(&found.f_type)) {
            eprintln!("the file system cannot prove a file unchanged, so the safety backup reads every file");
            return Ok(None);
        }

        let manifests = Manifests::new(&request, self.keep_all(&policies)?, self.clock());
        let progress = self.backup_progress.clone().unwrap_or_default();
        self.with_store(&request.source, &policy, |store| {
            let objects = Objects::new(store, &policy, &manifests);
            let threads = threads(&policy, &store.concurrency());
            let read = |proof: &mut Proof, progress: &ProgressCounter| {
                let settled = (manifests.now)() - MIN_AGE;
                rustix::fs::syncfs(&handle.0).map_err(|cause| unreadable(cause.into()))?;
                let survey = threads.run(|| volume.survey(Risk::NoFile)).survey;
                progress.add_total(survey.bytes);
                proof.round = Some(Round {
                    settled,
                    databases: live::databases(&root.path, &survey),
                    notes: Mutex::default(),
                    young_bytes: AtomicU64::default(),
                });
                drop(survey);

                let tree = Tree {
                    volume: &volume,
                    objects: &objects,
                    progress,
                    reread_percent: 0,
                    stale: &HashSet::new(),
                    proof,
                    is_live: true,
                    found: Found::default(),
                };
                threads.run(|| tree.store(handle, root, None))?;
                // The next round reads the chunk lists of this one.
                store.commit(&[])?;
                Ok::<_, EngineError>(proof.end_round())
            };

            let (mut proof, started) = (Proof::default(), Instant::now());
            if read(&mut proof, &progress)? > MAX_YOUNG_BYTES {
                eprintln!("waiting up to a minute, to read the files again that have just changed");
                std::thread::sleep(MIN_AGE.saturating_sub(started.elapsed()));
                read(&mut proof, &ProgressCounter::default())?;
            }

            let encoded = postcard::to_vec(&proof.notes).expect("an ID has a text");
            let id = objects.write(DATA, &encoded)?;
            store.commit(&[])?;
            Ok(Some(id.to_string()))
        })
    }
}
