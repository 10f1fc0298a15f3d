//! Follows each part of a volume until it stands still, and decides which ones stay in doubt.
//!
//! The databases come first, so that a row finds the file that it names.

use super::Volume;
use super::capture::{Capture, Role};
use super::parts::{self, Kind};
use super::pass::{BRIEFLY, Passes};
use super::patch::{Patch, Slot};
use crate::EngineError;
use crate::backup::databases::{SHM_SUFFIX, has_connection, hold_during};
use crate::backup::read_error;
use crate::database_logs::{JOURNAL_SUFFIX, WAL_SUFFIX, with_suffix};
use crate::restore::Handle;
use crate::threads::Threads;
use holdfast_protocol::metadata::DoubtCause;
use rayon::prelude::*;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How often the engine reads files of a database from the volume itself, in the hope that they stay unchanged meanwhile.
const MAX_REREADINGS: usize = 2;
/// The time that is left for the rest of the volume if a database never stands still.
const LAST_ROUND: Duration = Duration::from_secs(5);

type Amend<'a> = &'a mut dyn FnMut(Patch) -> Result<(), EngineError>;
type Verdict = Result<(), DoubtCause>;

/// A part with what the passes have captured of it.
struct Part<'a> {
    volume: &'a Volume<'a>,
    path: PathBuf,
    passes: Passes<'a>,
    /// That of the part's directory.
    patch: Patch,
    /// The subdirectories that belong to the rest of the volume.
    foreign: BTreeSet<OsString>,
    /// `None` while the part is being followed.
    verdict: Option<Verdict>,
    attempts: usize,
    rereadings: usize,
}

impl<'a> Part<'a> {
    fn new(
        volume: &'a Volume<'a>,
        path: PathBuf,
        kind: Kind,
        is_written: bool,
        replayed: Option<Patch>,
    ) -> Self {
        let mut passes = Passes::new(volume, kind);
        // The locks keep such a database unchanged for as long as the engine needs.
        passes.is_unlimited = kind == Kind::Sqlite && volume.is_local && has_connection(&path);

        passes.is_written = is_written;
        // Appending to its log leaves the engine's copy of an SQLite database sound.
        let is_as_read = || {
            path.symlink_metadata()
                .is_ok_and(|found| volume.is_unchanged(&path, &found))
        };
        let verdict = if replayed.is_some() || (kind == Kind::Sqlite && !is_written && is_as_read()) {
            Some(Ok(()))
        } else if kind.is_database() && volume.is_paused && !passes.is_unlimited {
            Some(Err(DoubtCause::Paused))
        } else {
            None
        };

        let directory = (kind == Kind::Manifest)
            .then(|| volume.open(&path).ok())
            .flatten();
        let subdirectories = directory.iter().flat_map(parts::subdirectories);
        let foreign =
            subdirectories.filter_map(|(name, handle)| (!parts::has_tables(&handle)).then_some(name));
        let (foreign, mut patch): (BTreeSet<_>, _) = (foreign.collect(), replayed.unwrap_or_default());
        for name in &foreign {
            patch.at(name.as_ref()).is_final = true;
        }
        Self {
            patch,
            foreign,
            attempts: 0,
            rereadings: 0,
            volume,
            path,
            passes,
            verdict,
        }
    }

    /// Whether the backup can fall back on what the engine has read.
    fn is_sound_as_read(&self) -> bool {
        self.passes.kind.is_database() && !self.passes.is_written
    }

    fn directory(&self) -> &Path {
        let parent = self.path.parent().filter(|_| self.passes.kind == Kind::Sqlite);
        parent.unwrap_or(&self.path)
    }

    /// Runs `work` while the checkpoints of an SQLite database are postponed, if they can be.
    fn locked<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        self.attempts += 1;
        if self.passes.kind == Kind::Sqlite && with_suffix(&self.path, SHM_SUFFIX).exists() {
            hold_during(&self.path.clone(), self.attempts == 1, || work(self))
        } else {
            work(self)
        }
    }

    /// Makes a few passes.
    fn follow(&mut self) -> Verdict {
        let (kind, passes) = (self.passes.kind, &self.passes);
        let is_still = match self.volume.open(self.directory()) {
            Ok(handle) if kind == Kind::Sqlite => passes.follow_sqlite(&handle, &self.path, &mut self.patch),
            Ok(handle) => passes.follow(&handle, &self.path, &mut self.patch, BRIEFLY),
            // The passes over the rest of the volume drop the part, or find it elsewhere.
            Err(cause) if cause.kind() == ErrorKind::NotFound => return Ok(()),
            Err(_) => false,
        };

        let needs_log = matches!(kind, Kind::Postgres | Kind::Server);
        match passes.refusal.get() {
            Some(cause) => Err(*cause),
            None if needs_log && !passes.has_log.load(Ordering::Relaxed) => Err(DoubtCause::LogMissing),
            None => is_still.then_some(()).ok_or(DoubtCause::Busy),
        }
    }

    fn is_exposed(&mut self) -> bool {
        let mut is_exposed = false;
        self.patch.each_file(Path::new(""), &mut |_, capture| {
            is_exposed |= capture.is_exposed()
        });
        is_exposed
    }

    /// Lets the engine read the files that have no copy, and checks that they have not changed since they stood still.
    fn reread(&mut self, threads: &Threads, amend: Amend<'_>) -> Result<Verdict, EngineError> {
        if let Err(cause) = threads.run(|| self.follow()) {
            return Ok(Err(cause));
        }
        self.rereadings += 1;
        let (mut root, directory) = (Patch::default(), self.directory().to_owned());
        *root.at(self.volume.relative(&directory)) = self.patch.changes().unwrap_or_default();
        amend(root)?;

        if self
            .patch
            .outdated(&directory, &|_, capture| capture.is_exposed())
            .is_empty()
        {
            self.patch = Patch::default();
            return Ok(Ok(()));
        }
        Ok(Err(if self.rereadings < MAX_REREADINGS {
            DoubtCause::Busy
        } else {
            self.volume.without_copies()
        }))
    }

    /// Adds the part to the volume's patch, in which no further pass changes it.
    fn finish(mut self, root: &mut Patch) -> Option<(PathBuf, DoubtCause)> {
        let (kind, verdict) = (self.passes.kind, self.verdict.unwrap_or(Err(DoubtCause::Busy)));
        if verdict.is_err() && kind.is_database() {
            self.patch = Patch::default();
        }

        let cause = verdict.err().filter(|_| !self.is_sound_as_read());
        let (relative, patch) = (self.volume.relative(&self.path), std::mem::take(&mut self.patch));
        // No pass has vouched for an application's files in the database's directory, so they belong to the rest.
        if !self.foreign.is_empty() || (kind == Kind::Postgres && patch.stamp.is_none()) {
            let target = root.at(relative);
            *target = Patch {
                has_final_files: kind == Kind::Manifest,
                stamp: None,
                ..patch
            };
            for (name, _) in self
                .volume
                .open(&self.path)
                .iter()
                .flat_map(parts::subdirectories)
            {
                let is_own = if kind == Kind::Postgres {
                    parts::is_of_postgres(&name)
                } else {
                    !self.foreign.contains(&name)
                };
                target.at(name.as_ref()).is_final = is_own;
            }
        } else {
            freeze(root, relative, kind, patch);
        }
        cause.map(|cause| (self.path, if kind == Kind::Git { DoubtCause::Git } else { cause }))
    }
}

/// Puts the `patch` of the part at the relative `path` into that of an `outer` directory, whose passes then leave it alone.
fn freeze(outer: &mut Patch, path: &Path, kind: Kind, mut patch: Patch) {
    if kind != Kind::Sqlite {
        patch.is_final = true;
        *outer.at(path) = patch;
        return;
    }
    patch.each_file(Path::new(""), &mut |_, capture| capture.is_final = true);
    for suffix in ["", JOURNAL_SUFFIX, WAL_SUFFIX, SHM_SUFFIX] {
        let (directory, name) = outer.parent_of(&with_suffix(path, suffix));
        let slot = patch.slots.remove(&name).unwrap_or(Slot::Earlier);
        directory.slots.insert(name, slot);
    }
}

impl Volume<'_> {
    /// Why a database's files could not be copied.
    fn without_copies(&self) -> DoubtCause {
        if self.is_local {
            DoubtCause::TooLarge
        } else {
            DoubtCause::NetworkStorage
        }
    }

    /// Waits before another round of passes, so that a burst of writes can end. Returns whether there is time for one.
    fn pause(&self, round: u64) -> bool {
        std::thread::sleep(Duration::from_millis(rand::random_range(
            0..=(10 * round).min(1_000),
        )));
        self.deadline
            .is_some_and(|deadline| Instant::now() + LAST_ROUND < deadline)
    }
}

/// Brings the engine's reading of the volume up to date, and returns the doubts. PostgreSQL may have been `replayed` already.
pub(super) fn all(
    volume: &Volume<'_>,
    mut replayed: BTreeMap<PathBuf, Patch>,
    threads: &Threads,
    amend: Amend<'_>,
) -> Result<Vec<(PathBuf, DoubtCause)>, EngineError> {
    let recognized = parts::recognize(volume.root, &volume.surveyed.markers, &volume.watch);
    let roots: BTreeSet<_> = recognized.iter().map(|(path, _)| path.as_path()).collect();
    let changed = || volume.watch.changed.keys();
    let written: BTreeSet<_> = changed()
        .filter_map(|file| file.ancestors().find(|path| roots.contains(path)))
        .collect();

    let mut parts = Vec::new();
    for (number, (path, kind)) in recognized.iter().enumerate() {
        let mut part = Part::new(
            volume,
            path.clone(),
            *kind,
            written.contains(path.as_path()),
            replayed.remove(path),
        );
        let inner = recognized[number + 1..]
            .iter()
            .map_while(|(inner, kind)| Some((inner.strip_prefix(path).ok()?, *kind)));
        inner.for_each(|(inner, kind)| freeze(&mut part.patch, inner, kind, Patch::default()));
        parts.push(part);
    }
    // Rounds keep a part that never stands still from using up the time of the others.
    for round in 1.. {
        let pending = parts
            .iter_mut()
            .filter(|part| part.verdict.is_none())
            .collect::<Vec<_>>();
        let followed = pending
            .into_par_iter()
            .map(|part| (part.locked(Part::follow), part));
        let followed: Vec<_> = threads.run(|| followed.collect());
        for (mut verdict, part) in followed {
            if verdict.is_ok() && part.is_exposed() {
                let is_in_time = !volume.is_late() || part.passes.is_unlimited;
                verdict = if is_in_time && !part.is_sound_as_read() {
                    part.locked(|part| part.reread(threads, amend))?
                } else {
                    Err(volume.without_copies())
                };
            }
            part.verdict =
                Some(verdict).filter(|verdict| *verdict != Err(DoubtCause::Busy) || part.is_sound_as_read());
        }
        if parts.iter().all(|part| part.verdict.is_some()) || !volume.pause(round) {
            break;
        }
    }

    let mut root = Patch::default();
    let mut doubts: Vec<_> = parts
        .into_iter()
        .filter_map(|part| part.finish(&mut root))
        .collect();
    let unrecognized = changed().filter(|path| !root.is_final_at(volume.relative(path)));
    let unrecognized = unrecognized.map(|path| path.to_path_buf()).collect();
    doubts.extend(rest(volume, root, unrecognized, threads, amend)?);
    doubts.sort_by_cached_key(|(path, _)| Reverse(volume.watch.largest_change(path)));
    Ok(doubts)
}

/// Follows what belongs to no recognized part, lets the engine store the whole patch, and returns the doubts about the unknown
/// `databases`. Their logs can be anywhere, so they must stay unchanged while all of the rest is captured.
fn rest(
    volume: &Volume<'_>,
    mut root: Patch,
    mut databases: BTreeSet<PathBuf>,
    threads: &Threads,
    amend: Amend<'_>,
) -> Result<Vec<(PathBuf, DoubtCause)>, EngineError> {
    let (mut passes, path) = (Passes::new(volume, Kind::Rest), volume.root);
    let is_included = |handle: &Handle| {
        let found = handle.metadata();
        found.is_ok_and(|found| (volume.engine.includes)(path, &found))
    };
    let handle = volume
        .open(path)
        .ok()
        .filter(|handle| !root.is_final && is_included(handle));
    for database in databases.iter().filter(|_| volume.is_paused) {
        let _ = passes.refusal.set(DoubtCause::Paused);
        let (directory, name) = root.parent_of(volume.relative(database));
        directory.slots.insert(name, Slot::Earlier);
    }

    let mut rereadings = 0;
    for round in 1.. {
        passes.is_thorough = !databases.is_empty();
        let is_still = threads.run(|| {
            handle
                .as_ref()
                .is_none_or(|handle| passes.follow_rest(handle, path, &mut root))
        });

        root.each_file(path, &mut |path, capture| {
            if capture.role == Role::Data && volume.watch.is_overwritten(path) {
                databases.insert(path.to_owned());
            }
        });
        let refusal = passes.refusal.get().copied();
        let is_proven = databases.is_empty() || (is_still && passes.is_thorough);
        if !is_proven && refusal.is_none() && volume.pause(round) {
            continue;
        }

        // An unmounted volume leaves an empty directory, which must not replace what the engine has read.
        if read_error::is_gone(path) {
            let written = volume.watch.changed.keys();
            return Ok(written
                .map(|path| (path.to_path_buf(), DoubtCause::Busy))
                .collect());
        }
        threads.run(|| root.changes()).map(&mut *amend).transpose()?;

        let is_at_risk = |path: &Path, capture: &Capture| {
            !capture.is_copy() && (capture.role != Role::Plain || volume.watch.is_overwritten(path))
        };
        let torn = root.outdated(path, &is_at_risk);
        let cause = refusal.or((!is_proven).then_some(DoubtCause::Busy));
        let cause = cause.or((!torn.is_empty()).then(|| volume.without_copies()));
        databases.extend(torn.into_iter().filter(|path| volume.watch.is_overwritten(path)));

        rereadings += 1;
        let may_improve = is_proven && refusal.is_none() && rereadings < MAX_REREADINGS && !volume.is_late();
        match cause {
            Some(_) if may_improve && !databases.is_empty() => {}
            Some(cause) => return Ok(databases.into_iter().map(|path| (path, cause)).collect()),
            None => break,
        }
    }
    Ok(Vec::new())
}
