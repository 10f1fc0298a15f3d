//! Compares a part of the volume with what the backup has of it, and captures what differs.
//!
//! If a pass finds no change, the backup has the part as it was at one instant: after the pass before, when the ends of its
//! logs were read.

use super::Volume;
use super::capture::{Capture, Role, SMALL_BYTES};
use super::moves::Moves;
use super::parts::Kind;
use super::patch::{Listing, Patch, Slot};
use super::surveyed::Stamp;
use crate::backup::changes::changed;
use crate::backup::databases::{MODIFICATION_LAG, is_lock_file};
use crate::database_logs::{JOURNAL_SUFFIX, WAL_SUFFIX, with_suffix};
use crate::files::MAX_PATH_BYTES;
use crate::restore::Handle;
use crate::{activity, attributes};
use holdfast_protocol::metadata::DoubtCause;
use rayon::prelude::*;
use rustix::fs::OFlags;
use std::collections::{BTreeMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirEntry, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirEntryExt as _, MetadataExt as _};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The first passes over a part take the longest, because they find the most.
const MIN_PASSES: usize = 4;
/// How long a directory gets to stand still before its subdirectories are followed by themselves.
pub(super) const BRIEFLY: Duration = Duration::from_millis(100);
/// How long a directory gets that has no busy subdirectory.
const PATIENTLY: Duration = Duration::from_millis(500);
/// In a larger directory, the later passes look only at the entries that are new or have changed before.
const MANY_ENTRIES: usize = 1_000;
/// The most bytes that the engine reads again of files that have changed in place.
const MAX_REREAD_BYTES: u64 = 2 << 30;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    Everything,
    /// No subdirectory that a pass has seen.
    OwnFiles,
    /// Only adds the entries that have moved there, and drops nothing.
    Arrivals,
}

/// The passes over one part.
pub(super) struct Passes<'a> {
    volume: &'a Volume<'a>,
    pub(super) kind: Kind,
    /// Whether each pass looks at every file, rather than at the directories and at the files that have changed before.
    pub(super) is_thorough: bool,
    /// Whether the engine reads files again whatever their size.
    pub(super) is_unlimited: bool,
    /// Whether the part has a database that changed during the walk.
    pub(super) is_written: bool,
    reread_bytes: AtomicU64,
    moves: Moves,
    /// How often a pass has found a file of a database changed.
    overwrites: AtomicU64,
    pub(super) has_log: AtomicBool,
    /// Why no number of passes could give a sound database.
    pub(super) refusal: OnceLock<DoubtCause>,
}

impl<'a> Passes<'a> {
    pub(super) fn new(volume: &'a Volume<'a>, kind: Kind) -> Self {
        Self {
            volume,
            kind,
            is_thorough: kind.is_database(),
            is_unlimited: false,
            is_written: false,
            reread_bytes: AtomicU64::new(0),
            moves: Moves::default(),
            overwrites: AtomicU64::new(0),
            has_log: AtomicBool::new(false),
            refusal: OnceLock::new(),
        }
    }

    /// Repeats `pass` for about this `time`, and returns whether one has found no change.
    fn repeat(&self, patch: &mut Patch, time: Duration, mut pass: impl FnMut(&mut Patch) -> bool) -> bool {
        let (started, Volume { room, is_local, .. }) = (Instant::now(), self.volume);
        for count in 1.. {
            activity::record();
            patch.each_file(Path::new(""), &mut |_, capture| capture.read_end(room, *is_local));
            if !pass(patch) {
                return true;
            }
            let is_hopeless = self.kind.is_database() && self.refusal.get().is_some();
            let is_late = count > 1 && self.volume.is_late();
            if is_hopeless || is_late || (count >= MIN_PASSES && started.elapsed() >= time) {
                break;
            }
        }
        false
    }

    /// Returns whether the directory has stood still within about this `time`.
    pub(super) fn follow(&self, handle: &Handle, path: &Path, patch: &mut Patch, time: Duration) -> bool {
        self.repeat(patch, time, |patch| {
            self.directory(handle, path, patch, Reach::Everything)
        })
    }

    /// Like [`Self::follow`], for only the SQLite database at `path` and its logs in the directory of `handle` and `patch`.
    pub(super) fn follow_sqlite(&self, handle: &Handle, path: &Path, patch: &mut Patch) -> bool {
        self.repeat(patch, Duration::ZERO, |patch| {
            let mut is_changed = false;
            for path in ["", JOURNAL_SUFFIX, WAL_SUFFIX].map(|suffix| with_suffix(path, suffix)) {
                let name = path.file_name().unwrap_or_default();
                let mut slot = patch.slots.remove(name);
                let was_absent = slot.take_if(|slot| matches!(slot, Slot::Absent)).is_some();
                let found = handle.child(name).symlink_metadata();
                if found
                    .as_ref()
                    .is_err_and(|cause| cause.kind() == ErrorKind::NotFound)
                {
                    (slot, is_changed) = (Some(Slot::Absent), is_changed || !was_absent);
                } else {
                    is_changed |= self.entry(handle, &path, found, &mut slot, Reach::Everything);
                }
                patch.slots.extend(slot.map(|slot| (name.to_owned(), slot)));
            }
            is_changed
        })
    }

    /// Follows the rest of the volume. If that does not stand still as a whole, lets each piece come to rest by itself, and then
    /// looks for the entries that have moved between the pieces. Returns whether its databases were unchanged all along.
    pub(super) fn follow_rest(&self, handle: &Handle, path: &Path, patch: &mut Patch) -> bool {
        let mut before = 0;
        let is_still = self.repeat(patch, BRIEFLY, |patch| {
            before = self.overwrites.load(Ordering::Relaxed);
            self.directory(handle, path, patch, Reach::Everything)
        });
        if is_still {
            return true;
        }

        self.split(handle, path, patch);
        self.moves.gather(|| {
            self.directory(handle, path, patch, Reach::Arrivals);
            !self.volume.is_late()
        });
        self.moves.place(patch);
        let is_of_database = |_: &Path, capture: &Capture| capture.role != Role::Plain;
        self.overwrites.load(Ordering::Relaxed) == before && patch.outdated(path, &is_of_database).is_empty()
    }

    fn split(&self, handle: &Handle, path: &Path, patch: &mut Patch) {
        if self.volume.is_late() {
            return;
        }
        let busy = patch.slots.iter_mut().filter_map(|(name, slot)| match slot {
            Slot::Directory(child) if child.is_busy && !child.is_final => Some((name, child)),
            Slot::Directory(_) | Slot::File(_) | Slot::Earlier | Slot::Absent => None,
        });
        let busy: Vec<_> = busy.collect();
        let time = if busy.is_empty() { PATIENTLY } else { BRIEFLY };

        busy.into_par_iter().for_each(|(name, child)| {
            let path = path.join(name);
            if let Ok(handle) = handle.open(name, OFlags::RDONLY | OFlags::DIRECTORY)
                && !self.follow(&handle, &path, child, BRIEFLY)
            {
                self.split(&handle, &path, child);
            }
        });
        self.repeat(patch, time, |patch| {
            self.directory(handle, path, patch, Reach::OwnFiles)
        });
    }

    /// Returns whether anything in the directory has changed since the last pass, or since the survey.
    fn directory(&self, handle: &Handle, path: &Path, patch: &mut Patch, reach: Reach) -> bool {
        let Ok(found) = handle.metadata() else {
            return true;
        };
        let stamp = Stamp::of(&found);
        let mut is_changed = !patch.stamp.map_or_else(
            || self.volume.is_unchanged(path, &found),
            |earlier| earlier.matches(&found),
        );

        let (mut entries, has_final_files) = (Vec::new(), patch.has_final_files);
        if is_changed || self.is_thorough || !patch.stamp.is_some_and(|earlier| earlier.is_firm) {
            let earlier = patch.listing.as_ref().map(|listing| &listing.names);
            let Ok(listed) = list(handle, earlier) else {
                return true;
            };
            let names = (reach != Reach::Arrivals
                && !has_final_files
                && (is_changed || earlier.is_some() || self.volume.walk.has_gaps))
                .then(|| {
                    listed
                        .iter()
                        .map(|(name, inode, _)| (name.clone(), *inode))
                        .collect()
                });
            is_changed |= names.is_some() && names.as_ref() != earlier;

            let is_large = !self.is_thorough && patch.stamp.is_some() && listed.len() > MANY_ENTRIES;
            for (name, inode, entry) in listed {
                let is_known = || match earlier {
                    Some(names) => names.get(&name) == Some(&inode),
                    None => self.volume.surveyed.was_at(&path.join(&name), inode),
                };
                let slot = patch.slots.remove(&name);
                if slot.is_some() || !((is_large || reach == Reach::Arrivals) && is_known()) {
                    entries.push((name, entry, slot));
                }
            }

            if let Some(names) = names {
                // A database that has come to rest keeps its log, even if that is gone by now.
                patch
                    .slots
                    .retain(|_, slot| slot.is_final() && !matches!(slot, Slot::Directory(_)));
                let attributes = attributes::read_own_of(&handle.0);
                patch.listing = Some(Listing {
                    found,
                    attributes,
                    names,
                });
            }
            if reach != Reach::Arrivals {
                patch.stamp = Some(stamp);
            }
        }
        let others = std::mem::take(&mut patch.slots).into_iter();
        entries.extend(others.map(|(name, slot)| (name, None, Some(slot))));

        let inspect = |(name, listed, slot): &mut (OsString, Option<DirEntry>, Option<Slot>)| {
            let found = match listed {
                Some(entry) => entry.metadata(),
                None => handle.child(name).symlink_metadata(),
            };
            (!has_final_files || found.as_ref().is_ok_and(Metadata::is_dir))
                && self.entry(handle, &path.join(name), found, slot, reach)
        };
        is_changed |= entries
            .par_iter_mut()
            .map(inspect)
            .reduce(|| false, |a, b| a || b);
        let slots = entries
            .into_iter()
            .filter_map(|(name, _, slot)| Some((name, slot?)));
        patch.slots = slots.collect();
        patch.is_busy = is_changed;
        is_changed
    }

    /// Brings the `slot` of the entry at `path` up to date, and returns whether the entry had changed.
    fn entry(
        &self,
        directory: &Handle,
        path: &Path,
        found: io::Result<Metadata>,
        slot: &mut Option<Slot>,
        reach: Reach,
    ) -> bool {
        if slot.as_ref().is_some_and(Slot::is_final) || path.as_os_str().len() > MAX_PATH_BYTES {
            return false;
        }
        let name = path.file_name().unwrap_or_default();
        let found = match found.and_then(|found| self.refresh(directory, name, found)) {
            Ok(found) => found,
            Err(cause) => return may_hide_a_change(&cause),
        };

        let is_included = (self.volume.engine.includes)(path, &found);
        let is_log = self.kind.is_log(path);
        if is_log && found.is_file() {
            self.has_log.store(true, Ordering::Relaxed);
        }
        if self.kind.is_tablespace(path, &found) {
            let _ = self.refusal.set(DoubtCause::Tablespace);
        } else if is_log && !is_included {
            let _ = self.refusal.set(DoubtCause::LogMissing);
        }
        if !is_included {
            // Without its journal, SQLite is sound only between two transactions.
            return self.kind == Kind::Sqlite;
        }

        let is_followed =
            matches!(slot, Some(Slot::Directory(child)) if child.stamp.is_some()) && found.is_dir();
        let reach = match reach {
            Reach::OwnFiles if is_followed => return false,
            Reach::Arrivals if is_followed => reach,
            Reach::Arrivals => {
                let is_kept = matches!(slot, Some(Slot::File(capture)) if capture.is_of(&found));
                if is_kept || !self.volume.existed(&found) {
                    return false;
                }
                Reach::Everything
            }
            Reach::Everything | Reach::OwnFiles => Reach::Everything,
        };
        if !found.is_dir() {
            return self.file(directory, path, found, slot);
        }

        let mut child = Slot::directory(slot.take());
        let is_changed = match directory.open(name, OFlags::RDONLY | OFlags::DIRECTORY) {
            Ok(handle) => self.directory(&handle, path, &mut child, reach),
            Err(cause) => may_hide_a_change(&cause),
        };
        *slot = Some(Slot::Directory(child));
        is_changed
    }

    /// NFS answers from its cache, unless the file is opened.
    fn refresh(&self, directory: &Handle, name: &OsStr, found: Metadata) -> io::Result<Metadata> {
        if self.volume.is_local || !self.is_thorough || !found.is_file() {
            return Ok(found);
        }
        directory.open(name, OFlags::RDONLY)?.metadata()
    }

    fn file(&self, directory: &Handle, path: &Path, found: Metadata, slot: &mut Option<Slot>) -> bool {
        let is_current = match &slot {
            Some(Slot::File(capture)) => !capture.is_outdated(&found),
            Some(Slot::Directory(_) | Slot::Earlier | Slot::Absent) => false,
            None => self.volume.is_unchanged(path, &found) && !self.may_hide_writes(path, &found),
        };
        if is_current || is_lock_file(path, &found) || !(found.is_file() || found.is_symlink()) {
            return false;
        }

        let role = self.role(path, &found);
        self.overwrites
            .fetch_add((role != Role::Plain).into(), Ordering::Relaxed);
        let (is_new, is_in_place) = (slot.is_none(), self.volume.surveyed.was_at(path, found.ino()));
        let mut capture = match slot.take() {
            Some(Slot::File(capture)) if capture.is_of(&found) => capture,
            Some(_) | None => Box::new(Capture::new(found, role)),
        };
        capture.role = role;

        let name = path.file_name().unwrap_or_default();
        if capture
            .take(directory, name, &self.volume.room, self.volume.is_local)
            .is_err()
        {
            *capture = Capture::new(capture.found.clone(), role);
        }
        let size = capture.found.len();
        let is_reread =
            is_new && is_in_place && !capture.is_copy() && size > SMALL_BYTES && !self.is_unlimited;
        let add = |sum: u64| sum.checked_add(size).filter(|sum| *sum <= MAX_REREAD_BYTES);
        if is_reread
            && self
                .reread_bytes
                .try_update(Ordering::Relaxed, Ordering::Relaxed, add)
                .is_err()
        {
            if role != Role::Plain {
                let _ = self.refusal.set(DoubtCause::TooLarge);
            }
            *slot = Some(Slot::Earlier);
        } else {
            let has_moved = self.kind == Kind::Rest && !is_in_place && self.volume.existed(&capture.found);
            self.moves.note(self.volume.relative(path), &capture, has_moved);
            *slot = Some(Slot::File(capture));
        }
        true
    }

    fn role(&self, path: &Path, found: &Metadata) -> Role {
        if found.is_file() {
            self.kind.role(path, &self.volume.watch)
        } else {
            Role::Plain
        }
    }

    /// Whether a file whose times have not changed may have been written through mapped memory.
    fn may_hide_writes(&self, path: &Path, found: &Metadata) -> bool {
        // MariaDB can write its log for days without changing its times.
        let is_recent = || {
            changed(found) >= Some(self.volume.started - MODIFICATION_LAG) || path.ends_with("ib_logfile0")
        };
        self.volume.watch.changed.contains_key(path)
            || (self.kind.is_database()
                && (self.is_written || self.overwrites.load(Ordering::Relaxed) > 0)
                && is_recent()
                && self.role(path, found) != Role::Plain)
    }
}

/// The engine reports or skips what it may not read.
fn may_hide_a_change(cause: &io::Error) -> bool {
    cause.kind() != ErrorKind::PermissionDenied
}

/// The names in a directory with their inode numbers, and also the `earlier` ones that still exist. btrfs does not list an entry
/// that was made after the directory was opened, even if it replaces one that is yet to be listed.
fn list(
    handle: &Handle,
    earlier: Option<&BTreeMap<OsString, u64>>,
) -> io::Result<Vec<(OsString, u64, Option<DirEntry>)>> {
    let named = |entry: DirEntry| (entry.file_name(), entry.ino(), Some(entry));
    let mut listed: Vec<_> = fs::read_dir(handle.path())?
        .map(|entry| entry.map(named))
        .collect::<Result<_, _>>()?;
    if let Some(earlier) = earlier {
        let names: HashSet<_> = listed.iter().map(|(name, ..)| name).collect();
        let unlisted = earlier.keys().filter(|name| !names.contains(name));
        let find = |name: &OsString| {
            Some((
                name.clone(),
                handle.child(name).symlink_metadata().ok()?.ino(),
                None,
            ))
        };
        listed.extend(unlisted.filter_map(find).collect::<Vec<_>>());
    }
    Ok(listed)
}
