//! Rejects a source that could make kopia read or write anything outside of it.
//!
//! The check of a central mover ignores all exclusions, so it does not depend on which entries kopia reads. Its source is a
//! private copy, which cannot change afterwards. Other movers check only the directories that [`super::source_scan`] visits.

use super::metadata::stored_name;
use crate::backup::exclusions::IGNORE_FILE;
use crate::backup::survey::display;
use crate::{EngineError, ErrorClass};
use rayon::prelude::*;
use std::collections::HashSet;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

/// kopia reads an entry with this suffix as a reference to any object in the repository.
const PLACEHOLDER_SUFFIX: &str = ".kopia-entry";

const RENAME_ADVICE: &str = "Rename it, or use a Restic repository";

pub(super) struct SourceCheck<'a> {
    pub(super) root: &'a Path,
    /// Whether the volume's owner must not obtain the repository's keys. Otherwise the check tolerates a live volume's
    /// read errors.
    pub(super) central: bool,
}

impl SourceCheck<'_> {
    /// Checks every directory of a central mover's source.
    ///
    /// # Errors
    /// [`ErrorClass::Failed`] for a placeholder, an ignore file that links out of the volume, two names that
    /// kopia would store as one, or an entry that only kopia might be able to read.
    pub(super) fn run(&self) -> Result<(), EngineError> {
        // One level at a time, because recursion could overflow the stack.
        let mut level = vec![self.root.to_owned()];
        while !level.is_empty() {
            let below: Result<Vec<_>, _> = level.par_iter().map(|path| self.check_directory(path)).collect();
            level = below?.into_iter().flatten().collect();
        }
        Ok(())
    }

    /// Fails if the directory's ignore file links out of the volume. kopia would follow the link if another client changed
    /// its policy.
    pub(super) fn check_ignore_file(&self, directory: &Path) -> Result<(), EngineError> {
        let file = directory.join(IGNORE_FILE);
        let found = self.accessible(&file, file.symlink_metadata())?;
        if found.is_some_and(|found| found.is_symlink()) && !is_within(self.root, &file) {
            let problem = "is a symlink that does not lead to a file in the volume";
            return Err(self.rejected(&file, problem, "Replace it with a regular file, or delete it"));
        }
        Ok(())
    }

    /// Fails if kopia would read the entry as a placeholder.
    pub(super) fn check_name(&self, path: &Path) -> Result<(), EngineError> {
        if path
            .as_os_str()
            .as_encoded_bytes()
            .ends_with(PLACEHOLDER_SUFFIX.as_bytes())
        {
            return Err(self.rejected(path, "has a suffix that kopia reserves", RENAME_ADVICE));
        }
        Ok(())
    }

    /// Fails if two names in a directory become equal when kopia replaces the bytes that are not UTF-8. `altered_names` has
    /// the directory's names so far, after that replacement. The kopia CLI would restore only one of the two entries, or
    /// write one through the other if that is a symlink.
    pub(super) fn check_unique(
        &self,
        path: &Path,
        altered_names: &mut HashSet<String>,
    ) -> Result<(), EngineError> {
        let name = stored_name(path.file_name().unwrap_or_default());
        if name.contains(char::REPLACEMENT_CHARACTER) && !altered_names.insert(name) {
            let problem = "differs from another name only in bytes that are not UTF-8";
            return Err(self.rejected(path, problem, RENAME_ADVICE));
        }
        Ok(())
    }

    /// Checks a directory's entries, and returns its subdirectories.
    fn check_directory(&self, directory: &Path) -> Result<Vec<PathBuf>, EngineError> {
        self.check_ignore_file(directory)?;

        let mut subdirectories = Vec::new();
        let mut altered_names = HashSet::new();
        let entries = self.accessible(directory, fs::read_dir(directory))?;
        for entry in entries.into_iter().flatten() {
            let Some(entry) = self.accessible(directory, entry)? else {
                break;
            };

            let path = entry.path();
            self.check_name(&path)?;
            self.check_unique(&path, &mut altered_names)?;

            let kind = self.accessible(&path, entry.file_type())?;
            if kind.is_some_and(|kind| kind.is_dir()) {
                subdirectories.push(path);
            }
        }
        Ok(subdirectories)
    }

    /// `None` after an error that is left to kopia, which runs as the same user.
    fn accessible<T>(&self, path: &Path, result: io::Result<T>) -> Result<Option<T>, EngineError> {
        let lasting = [io::ErrorKind::NotFound, io::ErrorKind::PermissionDenied];
        match result {
            Err(cause) if self.central && !lasting.contains(&cause.kind()) => {
                let problem = format!("cannot be inspected: {cause}");
                Err(self.rejected(path, &problem, "Check that path in the volume"))
            }
            result => Ok(result.ok()),
        }
    }

    fn rejected(&self, path: &Path, problem: &str, remedy: &str) -> EngineError {
        EngineError::explained(
            ErrorClass::Failed,
            "kopia cannot back up the volume safely",
            format!("{} {problem}", display(self.root, path)),
            &format!("No backup was saved. {remedy}"),
        )
    }
}

/// Whether the link leads to an entry of the volume without leaving it or passing another link. A path through `/proc`
/// could resolve differently for kopia.
fn is_within(root: &Path, link: &Path) -> bool {
    let (Ok(target), Some(parent)) = (fs::read_link(link), link.parent()) else {
        return false;
    };
    let joined = parent.join(target);
    let Ok(relative) = joined.strip_prefix(root) else {
        return false;
    };

    let mut path = root.to_owned();
    relative.components().all(|part| match part {
        Component::Normal(name) => {
            path.push(name);
            path.symlink_metadata().is_ok_and(|found| !found.is_symlink())
        }
        Component::ParentDir => path.as_path() != root && path.pop(),
        Component::CurDir => true,
        Component::RootDir | Component::Prefix(_) => false,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    use std::os::unix::fs::symlink;

    /// Checks a volume that excludes everything, and in which `link` points to `target`.
    fn is_rejected(link: &[u8], target: &str) -> bool {
        let volume = tempfile::tempdir().unwrap();
        let root = volume.path();
        let link = root.join(OsStr::from_bytes(link));
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        fs::write(root.join(".kopiaignore"), "*").unwrap();
        fs::write(
            root.join("CACHEDIR.TAG"),
            "Signature: 8a477f597d28d172789f06886806bc55",
        )
        .unwrap();
        symlink("/proc/self/root", root.join("outside")).unwrap();
        symlink(target.replace("ROOT", root.to_str().unwrap()), &link).unwrap();
        SourceCheck { root, central: true }.run().is_err()
    }

    #[test]
    fn central_check_has_no_exemptions() {
        for (path, expected) in [
            (&b"d/e/f"[..], false),
            (b"d/e/f.kopia-entry", true),
            (b"d.kopia-entry/f", true),
            (b"d/e/.kopiaignore", true),
            (b".zfs/.kopiaignore", true),
            (b"lost+found/f.kopia-entry", true),
            (b"d/\xff", false),
        ] {
            assert_eq!(
                is_rejected(path, "/proc/self/environ"),
                expected,
                "{}",
                path.escape_ascii()
            );
        }
    }

    /// kopia quotes a line of an ignore file that it cannot parse, so a link could reveal the password.
    #[test]
    fn ignore_file_cannot_link_out_of_the_volume() {
        for (target, expected) in [
            ("../.kopiaignore", false),
            ("ROOT/.kopiaignore", false),
            ("../..", true),
            ("/proc/self/rootROOT/.kopiaignore", true),
            ("../outsideROOT/.kopiaignore", true),
        ] {
            assert_eq!(is_rejected(b"d/.kopiaignore", target), expected, "{target}");
        }
    }
}
