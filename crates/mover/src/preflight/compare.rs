//! Predicts what an engine does with each entry of a snapshot and of the target, and whether the Job's user may do it.
//!
//! Symlinks are never followed. An entry that disappears is skipped, because the application may be running.

use super::room::Room;
use crate::access;
use crate::credentials::current_user;
use crate::failure::{Failed, rejected};
use crate::marker::Marker;
use holdfast_engine::files::{FileInfo, FileKind, MAX_PATH_BYTES};
use holdfast_engine::survey::{BLOCK, dense_size};
use holdfast_engine::whole_seconds;
use holdfast_protocol::restore::{Existing, Rejection, RestoreItem, WriteOptions};
use holdfast_protocol::work::EngineKind;
use rustix::fs::Access;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The default of `kopia snapshot restore --parallel`.
const KOPIA_WRITERS: u32 = 8;
/// Directories where file servers expose volume snapshots. On some servers, deleting an entry destroys the snapshot.
const SERVER_SNAPSHOTS: [&str; 2] = [".snapshot", ".zfs"];

/// Every filesystem accepts a name of this many bytes.
const SHORT_NAME_BYTES: usize = 128;

/// Which entries of a directory the Job's user may not create or remove.
#[derive(Debug, Clone, Copy)]
enum Restriction {
    All,
    OfOtherUsers,
}

/// The result of a comparison that found no problem.
pub(super) struct Prediction {
    pub(super) room: Room,
    /// Whether the Job's user may delete every file that is overwritten.
    pub(super) can_delete_files: bool,
}

/// A comparison in progress. All paths are relative to the target.
pub(super) struct Comparison<'a> {
    to: &'a Path,
    options: WriteOptions,
    engine: EngineKind,
    scope: Marker,
    /// The entries of the listed directories that no entry of the snapshot has matched yet.
    unmatched: BTreeSet<PathBuf>,
    restricted: HashMap<PathBuf, Restriction>,
    /// The target's entries that are deleted, with their contents.
    extra: Vec<PathBuf>,
    /// The device and inode of each visited file that has hard links.
    hard_links: HashSet<(u64, u64)>,
    room: Room,
    /// Whether the user may also delete the files that are overwritten in place.
    can_delete_files: bool,
    problem: Option<Failed>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(item: &'a RestoreItem, engine: EngineKind) -> Self {
        let copies = match engine {
            EngineKind::Kopia => item.options.parallel.unwrap_or(KOPIA_WRITERS),
            EngineKind::Restic => 0,
        };

        let mut comparison = Self {
            to: Path::new(&item.to),
            options: item.options,
            engine,
            scope: Marker::of(item),
            unmatched: BTreeSet::new(),
            restricted: HashMap::new(),
            extra: Vec::new(),
            hard_links: HashSet::new(),
            room: Room::new(copies as usize),
            can_delete_files: true,
            problem: None,
        };

        // The marker file.
        comparison.room.create(BLOCK);
        comparison.problem = comparison.enter(Path::new("")).err();
        comparison
    }

    /// Compares an entry of the snapshot, after its parent. Returns whether its contents have to be visited.
    pub(super) fn visit(&mut self, path: &Path, info: FileInfo) -> bool {
        if self.problem.is_none() && self.scope.overlaps(path) {
            self.problem = self.check_server_snapshots(path).err();
        }
        if self.problem.is_some() || !self.is_affected(path) {
            return false;
        }

        self.problem = self.compare(path, info).err();
        true
    }

    /// Adds the deletions. Fails with the first problem of the whole comparison.
    pub(super) fn finish(mut self) -> Result<Prediction, Failed> {
        if let Some(problem) = self.problem.take() {
            return Err(problem);
        }

        if self.options.delete_extra {
            let unmatched = std::mem::take(&mut self.unmatched).into_iter();
            self.extra
                .extend(unmatched.filter(|path| self.scope.includes(path)));
        }

        while let Some(path) = self.extra.pop() {
            let Ok(found) = self.to.join(&path).symlink_metadata() else {
                continue;
            };
            self.check_server_snapshots(&path)?;
            self.check_change(&path, Some(&found))?;

            self.room.delete(&found);
            if found.is_dir() {
                let contents = self.list(&path)?;
                self.extra.extend(contents);
            }
        }

        Ok(Prediction {
            room: self.room,
            can_delete_files: self.can_delete_files,
        })
    }

    /// Fails if `path`, which the restore writes or deletes, holds a file server's snapshots. The engines leave such a
    /// directory alone only in the volume's root, and only if the backup lacks it. ONTAP and ZFS list it only at a
    /// mount point.
    fn check_server_snapshots(&self, path: &Path) -> Result<(), Failed> {
        // A server that shows the directory anywhere also shows it in the root.
        let holds_snapshots = SERVER_SNAPSHOTS
            .iter()
            .any(|name| path.ends_with(name) && self.root_lists(name));
        if !self.options.delete_extra || !holds_snapshots {
            return Ok(());
        }

        let message = format!(
            "spec.options.enableFileDeletion would change the file server's snapshots in the target's /{}. Nothing was \
             written. Hide that directory on the server, or name the other paths with --path (spec.selection)",
            path.display()
        );
        Err(rejected(Rejection::TargetNotEmpty, message))
    }

    /// A hidden snapshot directory is not listed, but can still be opened.
    fn root_lists(&self, name: &str) -> bool {
        access::list_target(self.to).is_ok_and(|names| names.iter().any(|listed| listed == name))
    }

    fn is_affected(&self, path: &Path) -> bool {
        self.scope.overlaps(path) && !access::is_system_directory(path.as_os_str())
    }

    fn enter(&mut self, directory: &Path) -> Result<(), Failed> {
        let contents = self.list(directory)?;
        self.unmatched.extend(contents);
        Ok(())
    }

    /// Records the restriction of a directory in the target, and returns its affected entries.
    fn list(&mut self, directory: &Path) -> Result<Vec<PathBuf>, Failed> {
        let path = self.to.join(directory);
        if access::is_denied(&path, access::LIST) && !access::is_own(&path) {
            return Err(access::unwritable(self.to, directory));
        }

        if !access::can_restore_into(&path) {
            self.restricted.insert(directory.to_owned(), Restriction::All);
        } else if access::protects_entries(&path) {
            self.restricted
                .insert(directory.to_owned(), Restriction::OfOtherUsers);
        }

        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        let paths = entries.map(|entry| directory.join(entry.file_name()));
        Ok(paths.filter(|path| self.is_affected(path)).collect())
    }

    /// Fails unless the Job's user may create or delete `path`. `found` is the metadata of the existing file, if any.
    fn check_change(&self, path: &Path, found: Option<&Metadata>) -> Result<(), Failed> {
        let parent = path.parent().unwrap_or(path);
        let is_foreign = found.is_some_and(|found| found.uid() != current_user());

        match self.restricted.get(parent) {
            Some(Restriction::All) => Err(access::unwritable(self.to, parent)),
            Some(Restriction::OfOtherUsers) if is_foreign => Err(access::unwritable(self.to, path)),
            Some(Restriction::OfOtherUsers) | None => Ok(()),
        }
    }

    /// Fails if the target cannot have an entry at `path`, which the source of the backup had.
    fn check_length(&self, path: &Path) -> Result<(), Failed> {
        // Some filesystems count characters instead of bytes, so only a lookup shows whether a name is too long.
        let name = path.file_name().unwrap_or_default();
        let is_name_too_long = name.len() > SHORT_NAME_BYTES
            && self
                .to
                .join(name)
                .symlink_metadata()
                .is_err_and(|cause| cause.kind() == io::ErrorKind::InvalidFilename);
        let is_path_too_long = self.to.join(path).as_os_str().len() > MAX_PATH_BYTES;
        if !is_name_too_long && !is_path_too_long {
            return Ok(());
        }

        let message = format!(
            "a path in the backup is too long for the target volume. Nothing was written. Name the other files with --path \
             (spec.selection), and read this one with `kubectl holdfast cat SOURCE PATH`: /{}",
            path.display()
        );
        Err(rejected(Rejection::TargetUnsuitable, message))
    }

    fn compare(&mut self, path: &Path, info: FileInfo) -> Result<(), Failed> {
        let size = match info.kind {
            FileKind::File(_) if info.hard_link.is_some_and(|link| !self.hard_links.insert(link)) => {
                self.room.link();
                0
            }
            FileKind::File(size) => dense_size(size),
            FileKind::Directory => BLOCK,
            FileKind::Symlink | FileKind::Special => 0,
        };

        let listed = self.unmatched.take(path);
        let Some(found) = listed.and_then(|path| self.to.join(path).symlink_metadata().ok()) else {
            self.check_length(path)?;
            self.room.create(size);
            return self.check_change(path, None);
        };
        if found.is_dir() && info.kind == FileKind::Directory {
            return self.enter(path);
        }

        // The engines check the selected paths and their parents themselves, before they write.
        let is_content = path.parent().is_some_and(|parent| self.scope.includes(parent));
        if is_content && self.is_in_the_way(&found, info) {
            return Err(entry_in_the_way(path, self.options.existing));
        }

        match self.options.existing {
            Existing::Replace => self.replace(path, &found, info, size),
            // The engine rejects a selected path that exists.
            Existing::Keep | Existing::Reject => Ok(()),
        }
    }

    /// Whether the engine would fail at an existing entry, after it has written others.
    fn is_in_the_way(&self, found: &Metadata, info: FileInfo) -> bool {
        if self.options.delete_extra || self.options.ignore_errors {
            return false;
        }

        let is_kopia = self.engine == EngineKind::Kopia;
        match (self.options.existing, info.kind) {
            (Existing::Reject, _) => false,
            (Existing::Replace, _) if found.is_dir() => true,
            (_, FileKind::Directory) => is_kopia,
            (_, FileKind::Symlink) => is_kopia && !found.is_symlink(),
            (Existing::Keep, FileKind::File(_)) => is_kopia && !is_unchanged(found, info),
            (_, FileKind::File(_) | FileKind::Special) => false,
        }
    }

    fn replace(&mut self, path: &Path, found: &Metadata, info: FileInfo, size: u64) -> Result<(), Failed> {
        let is_file = found.is_file() && matches!(info.kind, FileKind::File(_));

        match self.engine {
            EngineKind::Kopia if is_file => {
                self.check_change(path, Some(found))?;
                self.room.overwrite(found, size);
            }
            EngineKind::Restic if is_file && self.can_write_in_place(path, found, info) => {
                self.can_delete_files &= self.check_change(path, Some(found)).is_ok();
                self.room.overwrite(found, size);
            }
            EngineKind::Kopia | EngineKind::Restic => {
                self.extra.push(path.to_owned());
                self.room.create(size);
            }
        }
        Ok(())
    }

    /// Whether Restic can reuse the existing file instead of deleting it.
    fn can_write_in_place(&self, path: &Path, found: &Metadata, info: FileInfo) -> bool {
        found.nlink() == 1
            && info.hard_link.is_none()
            && found.mode() & access::OWNER_WRITE != 0
            && (is_unchanged(found, info) || !access::is_denied(&self.to.join(path), Access::WRITE_OK))
    }
}

fn entry_in_the_way(path: &Path, existing: Existing) -> Failed {
    // A user who asked to keep the existing files must not be sent to an option that deletes them.
    let remedy = match existing {
        Existing::Keep => "Name the missing files with --path (spec.selection), or restore into a new PVC",
        Existing::Replace | Existing::Reject => {
            "Remove it, or add --delete-extra (spec.options.enableFileDeletion)"
        }
    };

    let message = format!(
        "/{} in the target volume differs from the backup, and this restore can neither keep nor replace it. \
         Nothing was written. {remedy}",
        path.display()
    );
    rejected(Rejection::TargetUnsuitable, message)
}

fn is_unchanged(found: &Metadata, info: FileInfo) -> bool {
    found.is_file()
        && info.kind == FileKind::File(found.len())
        && info.modified.is_some_and(|at| whole_seconds(at) == found.mtime())
}
