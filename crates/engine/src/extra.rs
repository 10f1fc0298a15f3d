//! Deletes the entries of a restore's target that are not in the snapshot, before the engine writes.
//!
//! The engines' own deletion is not used: kopia fails on `lost+found`, rustic ignores errors, both stop at read-only
//! directories, and both would delete the marker of the running restore.

use crate::files::{FileKind, OWNER_ALL};
use crate::restore::Coverage;
use crate::selection::Writable;
use crate::survey::{BLOCK, dense_size};
use crate::{EngineError, ErrorClass, MARKER_PREFIX, RestoreOptions, SYSTEM_DIRECTORIES};
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// The target's entries that no visited snapshot entry has matched.
pub(crate) struct Extra {
    to: PathBuf,
    /// Relative to `to`.
    paths: BTreeSet<PathBuf>,
    keeps_files: bool,
    /// The name of this restore's marker.
    marker: Option<PathBuf>,
    coverage: Coverage,
}

impl Extra {
    /// Starts with every entry of `to`. In a volume's root, the system directories are exempt.
    pub(crate) fn new(to: &Path, coverage: Coverage, options: &RestoreOptions) -> Result<Self, EngineError> {
        let mut extra = Self {
            to: to.to_owned(),
            paths: BTreeSet::new(),
            keeps_files: !options.delete_first,
            marker: options.marker.clone(),
            coverage,
        };

        if to.exists() {
            extra.add_entries(Path::new(""))?;
        }
        if coverage == Coverage::Volume {
            for name in SYSTEM_DIRECTORIES.map(Path::new) {
                extra.paths.remove(name);
            }
        }

        Ok(extra)
    }

    fn add_entries(&mut self, directory: &Path) -> Result<(), EngineError> {
        let path = self.to.join(directory);
        let failed = |cause| EngineError::target(&path, cause);

        for entry in fs::read_dir(&path).map_err(failed)? {
            let name = PathBuf::from(entry.map_err(failed)?.file_name());
            // Only a restore of the whole volume replaces everything that another restore has left unfinished.
            let is_kept = self.marker.as_ref() == Some(&name)
                || (self.coverage == Coverage::Partial && name.to_string_lossy().starts_with(MARKER_PREFIX));
            if !is_kept {
                self.paths.insert(directory.join(name));
            }
        }
        Ok(())
    }

    /// Keeps `path` if it has this type in the target. Parents must come before their contents. Returns whether
    /// the snapshot's entries below `path` have to be visited.
    pub(crate) fn keep(&mut self, path: &Path, kind: FileKind) -> Result<bool, EngineError> {
        if !self.paths.contains(path) {
            return Ok(false);
        }

        let matches = self
            .to
            .join(path)
            .symlink_metadata()
            .is_ok_and(|found| match kind {
                FileKind::Directory => found.is_dir(),
                FileKind::File(_) => found.is_file() && self.keeps_files,
                FileKind::Symlink => found.is_symlink(),
                FileKind::Special => !found.is_dir(),
            });
        if matches {
            self.paths.remove(path);
        }

        let enter = matches && kind == FileKind::Directory;
        if enter {
            self.add_entries(path)?;
        }
        Ok(enter)
    }

    /// Whether the target has an entry at `path` that is to be deleted.
    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.paths.contains(path)
    }

    /// Keeps a file whose contents the restore reuses, also with [`RestoreOptions::delete_first`].
    pub(crate) fn keep_file(&mut self, path: &Path) {
        self.paths.remove(path);
    }

    /// Deletes the remaining entries. Call it only after a complete walk of the snapshot.
    pub(crate) fn delete(self) -> Result<(), EngineError> {
        for path in self.paths.iter().map(|path| self.to.join(path)) {
            let _writable = Writable::nearest(path.parent().unwrap_or(&self.to));
            match remove(&path) {
                Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                    let context = format!("cannot delete {} from the target", path.display());
                    let advice = "Delete it yourself, or set spec.mover.privilegedMode";
                    return Err(EngineError::new(
                        ErrorClass::TargetUnwritable,
                        context,
                        cause,
                        advice,
                    ));
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }
}

/// The disk space for the entries that a restore writes beside the unchanged files, counted without holes.
///
/// The space check for [`RestoreOptions::delete_first`] assumes that all existing files are deleted. Keeping some needs
/// this second check, because an unchanged file can take more space than its sparse copy would.
#[derive(Default)]
pub(crate) struct NeededRoom {
    bytes: u64,
}

impl NeededRoom {
    pub(crate) fn add(&mut self, kind: FileKind) {
        self.bytes = self.bytes.saturating_add(match kind {
            FileKind::File(size) => dense_size(size),
            FileKind::Directory | FileKind::Symlink | FileKind::Special => BLOCK,
        });
    }

    /// Whether the volume at `to` has this room before anything is deleted.
    pub(crate) fn is_free(&self, to: &Path) -> bool {
        rustix::fs::statvfs(to)
            .is_ok_and(|volume| self.bytes <= volume.f_bavail.saturating_mul(volume.f_frsize))
    }
}

fn remove(path: &Path) -> io::Result<()> {
    if !path.symlink_metadata()?.is_dir() {
        return fs::remove_file(path);
    }
    fs::remove_dir_all(path).or_else(|_| {
        make_tree_writable(path);
        fs::remove_dir_all(path)
    })
}

/// Adds owner read, write and execute permission to `root` and each directory under it that the process may change.
fn make_tree_writable(root: &Path) {
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        if let Ok(found) = directory.symlink_metadata()
            && found.is_dir()
        {
            let mode = found.permissions().mode() | OWNER_ALL;
            // The deletion that follows reports a directory that stays read-only.
            let _ = fs::set_permissions(&directory, fs::Permissions::from_mode(mode));
            pending.extend(
                fs::read_dir(&directory)
                    .into_iter()
                    .flatten()
                    .flatten()
                    .map(|entry| entry.path()),
            );
        }
    }
}
