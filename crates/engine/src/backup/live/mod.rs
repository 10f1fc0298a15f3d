//! Makes the backup of a live volume sound, for both engines (`docs/design/live.md`). After the engine's walk, passes capture
//! what has changed, and the engine stores that as a [`Patch`] of what it has read.
//!
//! | Module | Job |
//! |---|---|
//! | `surveyed` | Tells which entries have changed since the survey |
//! | `parts` | Recognizes databases and Git repositories |
//! | `settle`, `pass`, `moves` | Follow each part until it stands still |
//! | `postgres` | Keeps PostgreSQL's WAL during the walk |
//! | `capture`, `patch` | Hold the result for the engine |

mod capture;
mod moves;
mod parts;
mod pass;
mod patch;
mod postgres;
mod settle;
mod surveyed;

pub(crate) use capture::{Capture, Content, raise_descriptor_limit};
pub(crate) use patch::{Patch, Slot};
pub(crate) use surveyed::{Surveyed, TICK};

use super::databases::{self, Watch};
use super::survey::{Survey, display};
use super::{Prepared, changes, read_error};
use crate::restore::Handle;
use crate::threads::Threads;
use crate::{BackupRequest, EngineError, fs_type};
use capture::Room;
use holdfast_protocol::metadata::{BackupMetadata, DatabaseKind, DoubtCause, VolumeRead};
use jiff::Timestamp;
use parts::Kind;
use postgres::Replay;
use rustix::fs::OFlags;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

/// The passes end after this time, or after the walk's own if that is longer.
const MAX_DURATION: Duration = Duration::from_mins(2);
/// Their time while a hook or a rollback keeps the application paused.
const MAX_PAUSED_DURATION: Duration = Duration::from_secs(2);
const WAL_INTERVAL: Duration = Duration::from_millis(50);
/// Each takes a thread. Any further PostgreSQL is followed like another database.
const MAX_REPLAYS: usize = 16;
const THREADS: usize = 4;

type Upload<'a> = &'a (dyn Fn(&File, u64) -> Option<String> + Sync);

pub(crate) struct Engine<'a> {
    /// Whether the engine stores an entry, and looks into it if it is a directory.
    pub(crate) includes: &'a (dyn Fn(&Path, &Metadata) -> bool + Sync),
    /// Stores this many bytes of a file during the walk, and returns their ID.
    pub(crate) upload: Option<Upload<'a>>,
}

/// What an engine has read.
#[derive(Clone, Copy, Default)]
pub(crate) struct Walk {
    /// The size of the files.
    pub(crate) bytes: u64,
    /// Whether it may lack entries of unchanged directories, because it opens them by their paths.
    pub(crate) has_gaps: bool,
}

/// What a backup records about the volume's databases.
#[derive(Default)]
pub(crate) struct Findings {
    /// The databases and Git repositories for which no method vouches, the largest first.
    doubts: Vec<(PathBuf, DoubtCause)>,
    /// Whether a database was written while the engine read it.
    has_written_database: bool,
    database: Option<DatabaseKind>,
}

impl Findings {
    pub(crate) fn record(&self, request: &mut BackupRequest) {
        if self.has_written_database {
            changes::record_written_database(&mut request.tags);
        }
        if let Some(mut metadata) = BackupMetadata::from_tags(&request.tags) {
            metadata.database = self.database;
            for (path, cause) in &self.doubts {
                metadata.record_doubt(&display(&request.read_from, path), *cause);
            }
            request.tags.extend([metadata.tag()]);
        }
    }
}

/// The live volume, and what its parts share.
struct Volume<'a> {
    root: &'a Path,
    handle: Handle,
    engine: Engine<'a>,
    surveyed: &'a Surveyed,
    watch: Watch<'a>,
    room: Room,
    is_local: bool,
    is_paused: bool,
    /// The time before the survey.
    started: Timestamp,
    walk: Walk,
    deadline: Option<Instant>,
}

impl Volume<'_> {
    fn relative<'p>(&self, path: &'p Path) -> &'p Path {
        path.strip_prefix(self.root).unwrap_or(path)
    }

    /// Opens the directory at `path` without following a symlink.
    fn open(&self, path: &Path) -> io::Result<Handle> {
        let directory = self.handle.directory(self.relative(path))?;
        directory.open(".".as_ref(), OFlags::RDONLY | OFlags::DIRECTORY)
    }

    fn is_unchanged(&self, path: &Path, found: &Metadata) -> bool {
        self.surveyed.is_unchanged(path, found, self.is_local)
    }

    /// Whether the entry is older than the backup. A move keeps both of these times, and the survey can miss a moving entry.
    fn existed(&self, found: &Metadata) -> bool {
        changes::created(found).or_else(|| changes::modified(found)) < Some(self.started)
    }

    fn is_late(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Runs `walk`, and returns the patch of each PostgreSQL whose WAL covers it.
    fn with_replays<T>(&self, walk: impl FnOnce() -> T) -> (T, BTreeMap<PathBuf, Patch>) {
        let report = |path: &Path, cause| eprintln!("the WAL cannot repair PostgreSQL in {path:?}: {cause}");
        let marked = self
            .surveyed
            .markers
            .iter()
            .filter_map(|marker| parts::marked(marker));
        let running =
            marked.filter(|(path, kind)| *kind == Kind::Postgres && path.join("postmaster.pid").exists());

        thread::scope(|scope| {
            // A channel signals by being closed, so that a panic also ends each thread.
            let (mut walking, mut followers) = (Vec::new(), Vec::new());
            for (path, _) in running
                .filter(|(path, _)| path.starts_with(self.root))
                .take(MAX_REPLAYS)
            {
                let (sender, walked) = mpsc::channel::<()>();
                walking.push(sender);
                let follower = Replay::begin(self, path).and_then(|mut replay| {
                    thread::Builder::new().spawn_scoped(scope, move || {
                        while walked.recv_timeout(WAL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                            replay.keep_finished()?;
                        }
                        replay.finish()
                    })
                });
                followers.push((path, follower));
            }

            let result = walk();
            drop(walking);
            let patches = followers.into_iter().filter_map(|(path, follower)| {
                let patch = follower
                    .and_then(|thread| thread.join().unwrap_or_else(|p| std::panic::resume_unwind(p)));
                Some((path.to_owned(), patch.map_err(|cause| report(path, cause)).ok()?))
            });
            (result, patches.collect())
        })
    }
}

/// The kind of the volume's database that a run captures first.
fn database_kind(root: &Path, surveyed: &Surveyed, watch: &Watch<'_>) -> Option<DatabaseKind> {
    let parts = parts::recognize(root, &surveyed.markers, watch);
    let kinds = parts.into_iter().filter_map(|(_, kind)| match kind {
        Kind::Postgres | Kind::Server => Some(DatabaseKind::Server),
        Kind::Manifest | Kind::Sqlite => Some(DatabaseKind::Embedded),
        Kind::Git | Kind::Rest => None,
    });
    kinds.min()
}

/// The paths of the databases that the `survey` has found: a data directory, or the file of a single-file database such as SQLite.
pub(crate) fn databases(root: &Path, survey: &Survey) -> BTreeSet<PathBuf> {
    let parts = parts::recognize(root, &survey.surveyed.markers, &Watch::start(&survey.paged_files));
    let databases = parts.into_iter().filter(|(_, kind)| kind.is_database());
    databases.map(|(path, _)| path).collect()
}

/// Whether the request reads a CSI snapshot or clone, which nothing changes.
pub(crate) fn is_copy(request: &BackupRequest) -> bool {
    let read = BackupMetadata::from_tags(&request.tags).and_then(|tag| tag.read);
    matches!(read, Some(VolumeRead::CopiedAfter(_)))
}

/// Reads the volume of the `request`. Without a patch, `read` walks it. With one, it amends its last result.
pub(crate) fn read(
    request: &BackupRequest,
    prepared: &Prepared,
    engine: Engine<'_>,
    read: &mut dyn FnMut(Option<Patch>) -> Result<Walk, EngineError>,
) -> Result<Findings, EngineError> {
    let (root, files, surveyed) = (&request.read_from, &prepared.paged_files, &prepared.surveyed);
    // A hook or a rollback may have taken care of the log.
    let is_guarded = request.has_hooks || request.is_paused;
    let without_log = files.postgres_without_log().filter(|_| !is_guarded);
    let mut findings = Findings::default();
    findings
        .doubts
        .extend(without_log.map(|path| (path, DoubtCause::LogMissing)));

    let unless_emptied = |walk: Walk| {
        let is_as_surveyed = || {
            root.metadata()
                .is_ok_and(|found| surveyed.is_unchanged(root, &found, false))
        };
        let is_emptied = walk.bytes < prepared.bytes && read_error::is_gone(root) && !is_as_surveyed();
        if is_emptied {
            Err(read_error::emptied())
        } else {
            Ok(walk)
        }
    };

    // The engine reports a volume that cannot be opened.
    let handle = Handle::root(root).ok().filter(|_| !is_copy(request));
    let doubts = if let Some(handle) = handle {
        let started = Instant::now();
        let mut volume = Volume {
            is_local: rustix::fs::fstatfs(&handle.0)
                .is_ok_and(|found| fs_type::LOCAL.contains(&found.f_type)),
            watch: Watch::start(files),
            room: Room::new(),
            is_paused: request.is_paused,
            started: prepared.started,
            walk: Walk::default(),
            deadline: None,
            root,
            handle,
            engine,
            surveyed,
        };
        let (walked, replayed) = volume.with_replays(|| read(None));
        volume.walk = unless_emptied(walked?)?;

        volume.watch.finish();
        findings.database = database_kind(root, surveyed, &volume.watch);
        findings.has_written_database =
            !volume.watch.changed.is_empty() || replayed.values().any(|patch| !patch.slots.is_empty());
        let time = if request.is_paused {
            MAX_PAUSED_DURATION
        } else {
            MAX_DURATION.max(started.elapsed())
        };
        volume.deadline = Some(Instant::now() + time);
        settle::all(
            &volume,
            replayed,
            &Threads::for_recursion(THREADS),
            &mut |patch| read(Some(patch)).map(drop),
        )?
    } else {
        unless_emptied(read(None)?)?;
        findings.database = database_kind(root, surveyed, &Watch::start(files));
        let directories: Vec<_> = surveyed
            .markers
            .iter()
            .filter_map(|marker| parts::marked(marker))
            .collect();
        let written = databases::written_during_copy(&request.tags, files)
            .into_iter()
            .map(|path| {
                let directory = directories
                    .iter()
                    .find(|(directory, _)| path.starts_with(directory));
                (
                    directory.map_or(path, |(directory, _)| directory).to_owned(),
                    DoubtCause::FileCopy,
                )
            });
        written.collect()
    };

    let mut named: BTreeSet<_> = findings.doubts.iter().map(|(path, _)| path.clone()).collect();
    findings
        .doubts
        .extend(doubts.into_iter().filter(|(path, _)| named.insert(path.clone())));
    Ok(findings)
}
