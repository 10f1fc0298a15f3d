//! Proves which files of a volume a Kopia rollback need not write (`docs/design/engines.md#unchanged-files`).
//!
//! kopia cannot compare a file with a snapshot, but two snapshots can be compared. A safety backup therefore reads every
//! file and records the volume's state. While that state is the same, the safety backup describes the volume's contents.

use super::Connection;
use super::metadata_diff::Entry;
use crate::extra::NeededRoom;
use crate::files::FileKind;
use crate::restore::can_set_owner;
use crate::selection::Selectable as _;
use crate::{
    Attempt, BackupRequest, EngineError, Existing, RestoreOptions, SYSTEM_DIRECTORIES, TAG_VOLUME_STATE,
};
use rayon::prelude::*;
use sha2::{Digest as _, Sha256};
use std::collections::HashSet;
use std::fmt::Display;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Makes a backup read every file, and records that together with the state of its source.
pub(super) fn read_every_file(request: &mut BackupRequest) {
    request.options.force_hash_percent = Some(100);
    if let Ok(state) = volume_state(&request.read_from) {
        request.tags.insert(TAG_VOLUME_STATE.to_owned(), state);
    }
}

/// A hash of every entry under `root`, except the system directories. It includes each ctime, which the kernel updates
/// with every change and which no process can set.
fn volume_state(root: &Path) -> io::Result<String> {
    let mut state = 0;

    // One level at a time, because recursion could overflow the stack.
    let mut level = vec![PathBuf::new()];
    while !level.is_empty() {
        let scanned: io::Result<Vec<_>> = level
            .par_drain(..)
            .map(|path| directory_state(root, &path))
            .collect();
        for directory in scanned? {
            state ^= directory.hash;
            level.extend(directory.subdirectories);
        }
    }

    Ok(format!("{state:032x}"))
}

struct DirectoryState {
    /// The hash of the directory's entries, in any order.
    hash: u128,
    /// Relative to the volume's root.
    subdirectories: Vec<PathBuf>,
}

fn directory_state(root: &Path, directory: &Path) -> io::Result<DirectoryState> {
    let mut state = 0;
    let mut subdirectories = Vec::new();

    for entry in fs::read_dir(root.join(directory))? {
        let entry = entry?;
        let path = directory.join(entry.file_name());
        if is_system_directory(&path) {
            continue;
        }

        let found = entry.metadata()?;
        let times = [
            found.ctime(),
            found.ctime_nsec(),
            found.mtime(),
            found.mtime_nsec(),
        ];
        state ^= hash(&path, format_args!("{} {} {times:?}", found.ino(), found.len()));
        if found.is_dir() {
            subdirectories.push(path);
        }
    }

    Ok(DirectoryState {
        hash: state,
        subdirectories,
    })
}

pub(super) fn is_system_directory(path: &Path) -> bool {
    SYSTEM_DIRECTORIES.iter().any(|name| path == Path::new(name))
}

fn hash(path: &Path, details: impl Display) -> u128 {
    let digest = Sha256::digest(
        [
            path.as_os_str().as_encoded_bytes(),
            format!("\0{details}").as_bytes(),
        ]
        .concat(),
    );
    digest[..16]
        .iter()
        .fold(0, |hash, byte| (hash << 8) | u128::from(*byte))
}

/// The files and symlinks of a target whose contents are known.
#[derive(Default)]
pub(super) struct KnownFiles {
    /// The entries that writing the same entry again would not change.
    to_keep: HashSet<u128>,
    /// Files with unchanged contents whose hard links, attributes or owner require a [local copy](super::local_copy).
    to_copy: HashSet<u128>,
}

impl KnownFiles {
    /// Covers the path and the contents. The restore sets the metadata of a file that it keeps, but not that of a symlink.
    fn key(path: &Path, entry: &Entry) -> u128 {
        let info = entry.info();
        if let FileKind::File(size) = info.kind {
            hash(path, format_args!("{} {size}", entry.obj))
        } else {
            hash(path, format_args!("{} {info:?}", entry.obj))
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.to_keep.is_empty() && self.to_copy.is_empty()
    }

    pub(super) fn has_files_to_copy(&self) -> bool {
        !self.to_copy.is_empty()
    }

    /// Whether the target already has this entry of a snapshot at the relative `path`, apart from its owner, mode and time.
    pub(super) fn can_keep(&self, path: &Path, entry: &Entry) -> bool {
        !self.to_keep.is_empty() && self.to_keep.contains(&Self::key(path, entry))
    }

    /// Whether the file at the relative `path` cannot be kept, but has the contents of this entry of a snapshot.
    pub(super) fn can_copy(&self, path: &Path, entry: &Entry) -> bool {
        self.to_copy.contains(&Self::key(path, entry))
    }
}

impl Connection {
    /// The files of `to` that [`RestoreOptions::safety_backup`] describes, for a restore of the whole directory `root`.
    /// Empty without proof.
    ///
    /// # Errors
    /// If the directories of either snapshot cannot be read.
    pub(super) fn known_files(
        &self,
        root: Option<&str>,
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<KnownFiles, EngineError> {
        let mut known = KnownFiles::default();

        // Only a first attempt keeps kopia from skipping other files. Later attempts take the known files for finished ones.
        let applies = options.attempt == Attempt::First
            && options.delete_extra
            && options.owners
            && !options.skip_times
            && !options.skip_permissions;
        if !applies {
            return Ok(known);
        }
        let Some(safety) = &options.safety_backup else {
            return Ok(known);
        };

        let recorded = safety.tags.get(TAG_VOLUME_STATE);
        if !recorded.is_some_and(|recorded| volume_state(to).is_ok_and(|state| state == *recorded)) {
            eprintln!("restoring every file, because the volume may differ from its safety backup");
            return Ok(known);
        }

        // A copy needs the old file, and a preparation that has reached every directory.
        let may_copy =
            options.existing == Existing::Replace && !options.delete_first && !options.ignore_errors;

        self.walk_entries(safety.root.as_deref(), |path, entry| {
            // The volume's state does not cover these.
            if is_system_directory(path) {
                return Ok(false);
            }

            let target = to.join(path);
            if !entry.is_directory()
                && let Ok(found) = target.symlink_metadata()
                && entry.differences(&found, options).is_empty()
            {
                if equals_new_file(&target, &found) {
                    known.to_keep.insert(KnownFiles::key(path, entry));
                } else if may_copy && found.is_file() && found.len() == entry.bytes() {
                    known.to_copy.insert(KnownFiles::key(path, entry));
                }
            }
            Ok(true)
        })?;

        if options.delete_first && !self.fits_beside(&known, root, to)? {
            eprintln!("restoring every file, because the changed files may not fit beside the others");
            return Ok(KnownFiles::default());
        }
        Ok(known)
    }

    /// Whether the other entries of `root` fit in the free room.
    fn fits_beside(&self, known: &KnownFiles, root: Option<&str>, to: &Path) -> Result<bool, EngineError> {
        let mut needed = NeededRoom::default();
        self.walk_entries(root, |path, entry| {
            if !known.can_keep(path, entry) {
                needed.add(entry.info().kind);
            }
            Ok(true)
        })?;
        Ok(needed.is_free(to))
    }
}

/// Whether kopia could have created the file `found` at `path`. A new file has no hard links and no extended attributes,
/// except the ACL that it inherits and the SELinux label of the volume.
fn equals_new_file(path: &Path, found: &fs::Metadata) -> bool {
    found.nlink() == 1
        && can_set_owner(found.uid(), found.gid())
        && crate::attributes::own_names(path).is_ok_and(|names| names.is_empty())
        && !may_have_default_acl(path.parent().unwrap_or(path))
}

fn may_have_default_acl(directory: &Path) -> bool {
    match xattr::list(directory) {
        Ok(mut names) => names.any(|name| name == "system.posix_acl_default"),
        Err(cause) => cause.kind() != io::ErrorKind::Unsupported,
    }
}
