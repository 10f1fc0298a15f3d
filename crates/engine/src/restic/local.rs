//! A rustic storage backend for a local directory that never hides read errors.
//!
//! rustic's own backend lists a missing directory as empty, so an unmounted volume would look like an empty repository.
//! This wrapper fails instead. It also syncs directories after writes.

use super::convert::listed_size;
use super::layout::LOCKS;
use bytes::Bytes;
use jiff::Timestamp;
use rustic_backend::LocalBackend;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub(super) struct StrictLocal {
    inner: LocalBackend,
    root: PathBuf,
}

impl StrictLocal {
    pub(super) fn new(root: &Path) -> RusticResult<Self> {
        let text = root.to_str().ok_or_else(|| {
            RusticError::new(
                ErrorKind::InvalidInput,
                "The repository's path is not valid UTF-8.",
            )
        })?;
        Ok(Self {
            inner: LocalBackend::new(text, [])?,
            root: root.to_owned(),
        })
    }

    fn directory(&self, tpe: FileType, id: &Id) -> PathBuf {
        match tpe {
            FileType::Config => self.root.clone(),
            FileType::Pack => self.root.join("data").join(&id.to_hex().as_str()[..2]),
            FileType::Index | FileType::Key | FileType::Snapshot => self.root.join(tpe.dirname()),
        }
    }
}

/// Makes the entries of a directory durable.
pub(super) fn sync_directory(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}

fn backend_error(context: &'static str, path: &Path, cause: io::Error) -> Box<RusticError> {
    RusticError::with_source(ErrorKind::Backend, context, cause)
        .attach_context("path", path.display().to_string())
}

/// Collects the files whose name is an id, in `path` and up to `depth` levels of directories below it.
fn collect_files(path: &Path, depth: usize, found: &mut Vec<(Id, u32)>) -> RusticResult<()> {
    let failed = |cause| backend_error("The directory `{path}` cannot be listed.", path, cause);
    for entry in fs::read_dir(path).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let kind = entry.file_type().map_err(failed)?;
        if kind.is_dir() && depth > 0 {
            collect_files(&entry.path(), depth - 1, found)?;
        }

        let name = entry.file_name();
        if !kind.is_file() {
            continue;
        }
        let Some(id) = name.to_str().and_then(|n| n.parse::<Id>().ok()) else {
            continue;
        };

        let length = match entry.metadata() {
            Ok(meta) => meta.len(),
            // Deleted concurrently.
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => continue,
            Err(cause) => return Err(failed(cause)),
        };
        found.push((id, listed_size(length)));
    }
    Ok(())
}

impl ReadBackend for StrictLocal {
    fn location(&self) -> String {
        self.inner.location()
    }

    fn list_with_size(&self, tpe: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if tpe == FileType::Config {
            let path = self.root.join("config");
            return match fs::metadata(&path) {
                Ok(meta) => Ok(vec![(Id::default(), listed_size(meta.len()))]),
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                Err(cause) => Err(backend_error("Cannot stat `{path}`.", &path, cause)),
            };
        }

        // Packs are spread over subdirectories.
        let depth = usize::from(tpe == FileType::Pack);
        let mut found = Vec::new();
        collect_files(&self.root.join(tpe.dirname()), depth, &mut found)?;
        Ok(found)
    }

    fn read_full(&self, tpe: FileType, id: &Id) -> RusticResult<Bytes> {
        self.inner.read_full(tpe, id)
    }

    fn read_partial(
        &self,
        tpe: FileType,
        id: &Id,
        cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        self.inner.read_partial(tpe, id, cacheable, offset, length)
    }

    fn warmup_path(&self, tpe: FileType, id: &Id) -> String {
        self.inner.warmup_path(tpe, id)
    }
}

impl WriteBackend for StrictLocal {
    fn create(&self) -> RusticResult<()> {
        self.inner.create()?;
        // Otherwise the first client creates the directory, possibly as a user who excludes the movers.
        create_lock_directory(&self.root).map(drop)
    }

    fn write_bytes(&self, tpe: FileType, id: &Id, cacheable: bool, content: BytesList) -> RusticResult<()> {
        self.inner.write_bytes(tpe, id, cacheable, content)?;
        let directory = self.directory(tpe, id);
        sync_directory(&directory)
            .map_err(|cause| backend_error("The directory `{path}` cannot be synced.", &directory, cause))
    }

    fn remove(&self, tpe: FileType, id: &Id, cacheable: bool) -> RusticResult<()> {
        if tpe != FileType::Snapshot {
            return self.inner.remove(tpe, id, cacheable);
        }

        // Already absent is fine: the caller's next listing detects a missing directory.
        remove_file(&self.directory(tpe, id).join(id.to_hex().as_str()))
    }
}

/// Turns "not found" into `None`.
fn optional<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn remove_file(path: &Path) -> RusticResult<()> {
    optional(fs::remove_file(path))
        .map(drop)
        .map_err(|cause| backend_error("The file `{path}` cannot be removed.", path, cause))
}

fn lock_path(root: &Path, id: &Id) -> PathBuf {
    root.join(LOCKS).join(id.to_hex().as_str())
}

/// A repository that rustic created, or that was copied from a bucket, has no such directory.
fn create_lock_directory(root: &Path) -> RusticResult<PathBuf> {
    let directory = root.join(LOCKS);
    match fs::create_dir(&directory) {
        Err(cause) if cause.kind() != io::ErrorKind::AlreadyExists => Err(backend_error(
            "The directory `{path}` cannot be created.",
            &directory,
            cause,
        )),
        Ok(()) | Err(_) => Ok(directory),
    }
}

pub(super) fn list_with_times(root: &Path, directory: &str) -> RusticResult<Vec<(Id, Timestamp)>> {
    let directory = root.join(directory);
    let failed = |cause| backend_error("The directory `{path}` cannot be listed.", &directory, cause);

    let mut found = Vec::new();
    let entries = optional(fs::read_dir(&directory)).map_err(failed)?;
    for entry in entries.into_iter().flatten() {
        let entry = entry.map_err(failed)?;
        if let Ok(id) = entry.file_name().to_string_lossy().parse() {
            // A file that has just been removed stays in the list, so that the caller looks for its replacement.
            let modified = entry.metadata().and_then(|meta| meta.modified()).ok();
            let modified = modified.and_then(|time| Timestamp::try_from(time).ok());
            found.push((id, modified.unwrap_or_else(Timestamp::now)));
        }
    }
    Ok(found)
}

pub(super) fn read_lock(root: &Path, id: &Id) -> RusticResult<Option<Vec<u8>>> {
    let path = lock_path(root, id);
    optional(fs::read(&path))
        .map_err(|cause| backend_error("The file `{path}` cannot be read.", &path, cause))
}

pub(super) fn write_lock(root: &Path, id: &Id, content: &[u8]) -> RusticResult<()> {
    let directory = create_lock_directory(root)?;
    let path = lock_path(root, id);
    write_atomically(&directory, &path, content)
        .map_err(|cause| backend_error("The file `{path}` cannot be written.", &path, cause))
}

fn write_atomically(directory: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
    // Clients that run as other users must be able to read the file.
    let mut file = tempfile::Builder::new()
        .permissions(fs::Permissions::from_mode(0o664))
        .tempfile_in(directory)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

pub(super) fn remove_lock(root: &Path, id: &Id) -> RusticResult<()> {
    remove_file(&lock_path(root, id))
}
