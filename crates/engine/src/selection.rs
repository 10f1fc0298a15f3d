//! Restores selected files or directories of a snapshot into a volume that may contain other data.
//!
//! Every path is checked against the snapshot and the target before anything is written. Symlinks are never
//! followed, and nothing outside the selected paths is overwritten or deleted.

use crate::files::{OWNER_ALL, OWNER_WRITE, OwnerAndMode};
use crate::{EngineError, ErrorClass, Existing, OnResumable, RestoreOptions, Restored};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Component, Path, PathBuf};

/// A snapshot entry, as far as selecting needs it.
pub(crate) trait Selectable {
    fn is_directory(&self) -> bool;
    fn access(&self) -> OwnerAndMode;
}

/// Normalized relative paths.
pub(crate) struct Selection(Vec<PathBuf>);

pub(crate) fn rejected(path: &Path, why: &str) -> EngineError {
    EngineError::explained(
        ErrorClass::Failed,
        "cannot restore spec.selection.paths",
        format!("{path:?} {why}"),
        "Nothing was written",
    )
}

impl Selection {
    pub(crate) fn parse(paths: &[String]) -> Result<Self, EngineError> {
        let mut parsed = Vec::new();
        for path in paths.iter().map(Path::new) {
            let relative: PathBuf = path
                .components()
                .filter(|part| matches!(part, Component::Normal(_)))
                .collect();
            if relative.as_os_str().is_empty() || path.components().any(|part| part == Component::ParentDir) {
                return Err(rejected(
                    path,
                    "must be below the volume's root and must not contain `..`",
                ));
            }
            parsed.push(relative);
        }

        Ok(Self(parsed))
    }

    /// Whether `path` is selected or is a parent of a selected path.
    pub(crate) fn leads_through(&self, path: &Path) -> bool {
        self.0.iter().any(|selected| selected.starts_with(path))
    }

    pub(crate) fn is_everything(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `path` is selected or is inside a selected directory.
    pub(crate) fn includes(&self, path: &Path) -> bool {
        self.is_everything() || self.0.iter().any(|selected| path.starts_with(selected))
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        self.0.iter().any(|selected| selected == path)
    }

    /// Fails unless `is_in_backup` holds for every selected path.
    pub(crate) fn require_all(&self, is_in_backup: impl Fn(&Path) -> bool) -> Result<(), EngineError> {
        let Some(missing) = self.0.iter().find(|path| !is_in_backup(path)) else {
            return Ok(());
        };
        Err(rejected(
            missing,
            "is not in the backup, or leads through a symlink. Paths are relative to the volume's \
             root and cannot contain wildcards",
        ))
    }

    /// Checks the selection against the snapshot and the target. `entries` holds the snapshot's entries for which
    /// [`Self::leads_through`] is true.
    pub(crate) fn plan<E: Selectable>(
        &self,
        entries: BTreeMap<PathBuf, E>,
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<SelectedEntries<E>, EngineError> {
        self.require_all(|path| entries.contains_key(path))?;

        let mut selected = Vec::new();
        let mut new_parents = Vec::new();
        // Parents sort before their contents, so a symlink is found before it could be followed.
        for (path, entry) in entries {
            if path.ancestors().skip(1).any(|parent| self.contains(parent)) {
                continue;
            }

            let exists = exists_as(to, &path, &entry)?;
            if !self.contains(&path) {
                // In a resumed restore, an earlier attempt has created the parent.
                if !exists || options.attempt.is_resumed() {
                    new_parents.push((to.join(path), entry));
                }
                continue;
            }

            match options.existing {
                Existing::Reject if exists => {
                    return Err(rejected(
                        &path,
                        "exists in the target; set spec.options.overwriteFiles or skipExisting",
                    ));
                }
                Existing::Keep if exists && !entry.is_directory() => {}
                Existing::Reject | Existing::Keep | Existing::Replace => selected.push((path, entry)),
            }
        }

        Ok(SelectedEntries {
            selected,
            new_parents,
        })
    }
}

/// The entries that a restore of selected paths writes.
pub(crate) struct SelectedEntries<E> {
    /// The outermost paths, relative to the target.
    selected: Vec<(PathBuf, E)>,
    /// The directories above them that the restore creates, outermost first.
    new_parents: Vec<(PathBuf, E)>,
}

impl<E: Selectable> SelectedEntries<E> {
    /// Creates the parents, and calls `restore` for each outermost path.
    pub(crate) fn restore(
        &self,
        to: &Path,
        options: &RestoreOptions,
        on_resumable: OnResumable<'_>,
        mut restore: impl FnMut(&Path, &E) -> Result<Restored, EngineError>,
    ) -> Result<Restored, EngineError> {
        // A resumable restore of selected paths finds none of them in the target, so it has nothing to prepare.
        options.become_resumable(to, on_resumable)?;

        let mut total = Restored {
            mismatches: Some(Vec::new()),
            ..Restored::default()
        };
        for (path, entry) in &self.selected {
            let parent = to.join(path.parent().unwrap_or(path));
            let _writable = Writable::nearest(&parent);
            fs::create_dir_all(&parent).map_err(|cause| EngineError::target(&parent, cause))?;
            total.merge(restore(path, entry)?);
        }

        for (directory, entry) in self.new_parents.iter().rev() {
            set_access(directory, entry, options);
        }
        Ok(total)
    }
}

/// Keeps a read-only directory writable until dropped. Parents of selected paths are not restored, so they keep their mode.
pub(crate) struct Writable<'a> {
    directory: &'a Path,
    original: fs::Permissions,
}

impl<'a> Writable<'a> {
    /// Applies to `directory`, or to its nearest existing ancestor. `None` if that is already writable.
    pub(crate) fn nearest(directory: &'a Path) -> Option<Self> {
        let (path, found) = directory
            .ancestors()
            .find_map(|path| Some((path, path.symlink_metadata().ok()?)))?;
        make_writable(path);
        (found.mode() & OWNER_WRITE == 0).then(|| Self {
            directory: path,
            original: found.permissions(),
        })
    }
}

impl Drop for Writable<'_> {
    fn drop(&mut self) {
        let _ = fs::set_permissions(self.directory, self.original.clone());
    }
}

/// Whether `path` exists in the target. Fails if only one of it and the snapshot's entry is a directory.
fn exists_as(to: &Path, path: &Path, entry: &impl Selectable) -> Result<bool, EngineError> {
    match fs::symlink_metadata(to.join(path)) {
        Ok(found) if found.is_dir() == entry.is_directory() => Ok(true),
        Ok(found) if found.is_symlink() => Err(rejected(path, "is a symlink in the target")),
        Ok(_) => Err(rejected(path, "has different types in the backup and the target")),
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(cause) => Err(EngineError::target(&to.join(path), cause)),
    }
}

/// Gives a directory the entry's mode and owner, where permitted.
pub(crate) fn set_access(directory: &Path, entry: &impl Selectable, options: &RestoreOptions) {
    let OwnerAndMode { uid, gid, mode } = entry.access();
    if !options.skip_permissions {
        let _ = fs::set_permissions(directory, fs::Permissions::from_mode(mode));
    }
    if options.owners {
        let _ = lchown(directory, Some(uid), Some(gid));
    }
}

/// Best effort: if the entry stays read-only, the engine reports the write error.
pub(crate) fn make_writable(path: &Path) {
    if let Ok(found) = fs::symlink_metadata(path)
        && found.mode() & OWNER_WRITE == 0
    {
        let _ = fs::set_permissions(path, fs::Permissions::from_mode(found.mode() | OWNER_ALL));
    }
}

impl Restored {
    /// Prefixes the reported paths with `directory`.
    pub(crate) fn under(mut self, directory: &Path) -> Self {
        for mismatch in self.mismatches.iter_mut().flatten() {
            mismatch.path = directory.join(&mismatch.path).display().to_string();
        }
        for skipped in &mut self.skipped {
            skipped.path = directory.iter().chain(&skipped.path).collect();
        }
        self
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.files += other.files;
        self.bytes += other.bytes;
        self.skipped.extend(other.skipped);

        // The total is unknown if either part is.
        self.mismatches = self
            .mismatches
            .take()
            .zip(other.mismatches)
            .map(|(a, b)| [a, b].concat());
    }
}
