//! Replaces the files that `kopia snapshot restore` would fail on or skip wrongly (`docs/design/engines.md#files-that-kopia-cannot-replace`).
//!
//! Like kopia, this module writes a temporary file, flushes it, renames it, and sets its time last. kopia then skips the file.

use super::data_check::BATCH_BYTES;
use super::directories::parents;
use super::metadata_diff::{Entry, set_time};
use super::{Connection, reader};
use crate::files::{self, FileKind, MAX_NAME_BYTES, MAX_PATH_BYTES, failed};
use crate::{EngineError, ErrorClass, RestoreOptions, Skipped};
use rustix::fs::{AtFlags, Mode, OFlags, mkdirat, openat, renameat, unlinkat};
use std::collections::HashSet;
use std::fs::{self, File};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};

/// kopia's temporary name is the file's name followed by a random 32-bit number.
const TEMPORARY_SUFFIX_BYTES: usize = 10;
/// The end of kopia's message for `ENAMETOOLONG`.
const NAME_TOO_LONG: &str = ": file name too long";

/// An entry of a snapshot.
pub(super) struct SnapshotFile {
    /// Relative to the target.
    pub(super) path: PathBuf,
    pub(super) entry: Entry,
}

impl SnapshotFile {
    pub(super) fn new(path: &Path, entry: &Entry) -> Self {
        Self {
            path: path.to_owned(),
            entry: entry.clone(),
        }
    }
}

/// Whether kopia has to write each file under a temporary name. Otherwise it writes through a symlink that has the name of
/// a restored file, and with `--ignore-errors` it leaves a partly written file behind.
pub(super) fn uses_temporary_names(options: &RestoreOptions) -> bool {
    options.atomic || !options.sparse || options.ignore_errors
}

/// Whether kopia's temporary name for `entry`, at the absolute path `target`, can be too long.
pub(super) fn is_long_name(target: &Path, entry: &Entry) -> bool {
    matches!(entry.info().kind, FileKind::File(_))
        && (entry.name.len() + TEMPORARY_SUFFIX_BYTES > MAX_NAME_BYTES
            || target.as_os_str().len() + TEMPORARY_SUFFIX_BYTES > MAX_PATH_BYTES)
}

impl Connection {
    /// Whether the restore of the directory `root` has to write files before kopia runs, because of their
    /// [names](is_long_name).
    ///
    /// # Errors
    /// If the directories cannot be read.
    pub(super) fn has_long_names(
        &self,
        root: &str,
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<bool, EngineError> {
        // With `ignore_errors`, an existing entry may be the only intact copy, so none is prepared for skipping.
        if !uses_temporary_names(options) || options.ignore_errors {
            return Ok(false);
        }

        let mut has_any = false;
        self.walk_entries(Some(root), |path, entry| {
            has_any |= is_long_name(&to.join(path), entry);
            Ok(!has_any)
        })?;
        Ok(has_any)
    }

    /// Writes those `skipped` files of the directory `root` whose temporary name was too long for kopia, unless their data
    /// is damaged. Returns the relative paths of the written files.
    ///
    /// # Errors
    /// If the storage or the target fails.
    pub(super) fn write_skipped_long_names(
        &self,
        root: Option<&str>,
        skipped: &[Skipped],
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<HashSet<PathBuf>, EngineError> {
        let paths: HashSet<&Path> = skipped
            .iter()
            .filter(|entry| entry.reason.ends_with(NAME_TOO_LONG))
            .map(|entry| entry.path.as_path())
            .collect();
        let mut written = HashSet::new();
        if paths.is_empty() || root.is_none() {
            return Ok(written);
        }

        // Other directories may be damaged.
        let parents = parents(paths.iter().copied());
        self.walk_entries(root, |path, entry| {
            if paths.contains(path) && is_long_name(&to.join(path), entry) {
                // Each file has its own process, because damage ends a process.
                match self.write_directly(&[SnapshotFile::new(path, entry)], to, options) {
                    Ok(()) => {
                        written.insert(path.to_owned());
                    }
                    Err(error) if error.class() == ErrorClass::Damaged => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(parents.contains(path))
        })?;
        Ok(written)
    }

    /// Downloads the regular `files` into the directory `to`, and creates their parents.
    ///
    /// # Errors
    /// If the data cannot be read or written. Each file then has either its old or its new contents.
    pub(super) fn write_directly(
        &self,
        files: &[SnapshotFile],
        to: &Path,
        options: &RestoreOptions,
    ) -> Result<(), EngineError> {
        let objects: Vec<files::Entry> = files.iter().map(|file| file.entry.clone().into()).collect();
        let objects: Vec<_> = objects.iter().collect();
        let mut remaining = files.iter();

        for batch in reader::batches(&objects) {
            let call = reader::show(batch)?.throttled();
            let sizes = batch.iter().map(|object| object.size);
            if sizes.fold(0, u64::saturating_add) <= BATCH_BYTES {
                let ids: Vec<_> = batch.iter().filter_map(|object| object.object.to_str()).collect();
                self.prefetch_contents(&ids);
            }

            let written = self.session.stream(&call, |mut contents| {
                for file in remaining.by_ref().take(batch.len()) {
                    replace(file, &mut contents, to, options)
                        .map_err(|cause| EngineError::target(&to.join(&file.path), cause))?;
                }
                match contents.read(&mut [0]) {
                    Ok(0) => Ok(()),
                    Ok(_) | Err(_) => Err(failed("a file is larger than its recorded size")),
                }
            });
            written.map_err(|error| self.explain_walk_error(error))?;
        }
        Ok(())
    }
}

/// Writes `file` with the next bytes of `contents`, which is closed before the new file takes the place of the old one.
pub(super) fn replace(
    file: &SnapshotFile,
    contents: impl Read,
    to: &Path,
    options: &RestoreOptions,
) -> io::Result<()> {
    let SnapshotFile { path, entry } = file;
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let directory = create_directory(to, path.parent().unwrap_or(path))?;

    // Each attempt uses the same name, and so removes what an interrupted one has left.
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(name);
    let temporary = format!(".holdfast-partial-{hash:016x}");
    let temporary = temporary.as_str();
    let _ = unlinkat(&directory, temporary, AtFlags::empty());

    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let created = File::from(openat(&directory, temporary, flags, Mode::RUSR | Mode::WUSR)?);
    let renamed = copy_exactly(contents, created, entry.bytes())
        .and_then(|()| Ok(renameat(&directory, temporary, &directory, name)?));
    if renamed.is_err() {
        let _ = unlinkat(&directory, temporary, AtFlags::empty());
        return renamed;
    }

    let target = to.join(path);
    entry.set_access(&target, &target.symlink_metadata()?, options);
    // The later comparison of metadata reports a time that could not be set.
    let _ = set_time(&target, entry.mtime);
    Ok(())
}

fn copy_exactly(from: impl Read, mut to: File, bytes: u64) -> io::Result<()> {
    if io::copy(&mut from.take(bytes), &mut to)? != bytes {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    to.sync_all()
}

/// Creates and opens the directory `path` under `to`. The path is untrusted, so it may have neither `..` nor a symlink.
fn create_directory(to: &Path, path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    fs::create_dir_all(to)?;
    let mut directory = rustix::fs::open(to, flags, Mode::empty())?;

    for component in path.components() {
        let Component::Normal(name) = component else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let created = mkdirat(&directory, name, Mode::RWXU);
        directory = openat(&directory, name, flags | OFlags::NOFOLLOW, Mode::empty())
            .map_err(|cause| created.err().unwrap_or(cause))?;
    }
    Ok(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parents_stay_inside_the_target() -> io::Result<()> {
        let outside = tempfile::tempdir()?;
        let to = outside.path().join("target");
        create_directory(&to, Path::new("a/b"))?;
        std::os::unix::fs::symlink("..", to.join("link"))?;

        let escaped = outside.path().join("escaped");
        for path in [Path::new("../escaped"), Path::new("link/escaped"), &escaped] {
            assert!(create_directory(&to, path).is_err(), "{path:?}");
        }
        assert!(!escaped.exists());
        Ok(())
    }
}
