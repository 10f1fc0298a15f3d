//! A rustic storage backend for a local directory that never hides read errors.
//!
//! rustic's own backend skips unreadable entries, so an unmounted volume would look like an empty repository.
//! This wrapper fails instead. It also syncs directories after writes, and does not write a snapshot file
//! after a source read error.

use super::source_errors::SourceErrors;
use bytes::Bytes;
use rustic_backend::LocalBackend;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct StrictLocal {
    inner: LocalBackend,
    root: PathBuf,
    source_errors: Arc<SourceErrors>,
}

impl StrictLocal {
    pub(super) fn new(root: &Path, source_errors: Arc<SourceErrors>) -> RusticResult<Self> {
        let text = root.to_str().ok_or_else(|| {
            RusticError::new(
                ErrorKind::InvalidInput,
                "The repository's path is not valid UTF-8.",
            )
        })?;
        Ok(Self {
            inner: LocalBackend::new(text, [])?,
            root: root.to_owned(),
            source_errors,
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

/// Collects the files in `path` whose name is an id; with `deep`, also one level down.
fn files(path: &Path, deep: bool, found: &mut Vec<(Id, u32)>) -> RusticResult<()> {
    let failed = |cause| backend_error("The directory `{path}` cannot be listed.", path, cause);
    for entry in fs::read_dir(path).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let kind = entry.file_type().map_err(failed)?;
        if kind.is_dir() && deep {
            files(&entry.path(), false, found)?;
        }
        let name = entry.file_name();
        let Some(id) = name
            .to_str()
            .filter(|_| kind.is_file())
            .and_then(|n| n.parse::<Id>().ok())
        else {
            continue;
        };
        let length = match entry.metadata() {
            Ok(meta) => meta.len(),
            // Deleted concurrently.
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => continue,
            Err(cause) => return Err(failed(cause)),
        };
        found.push((id, u32::try_from(length).unwrap_or(u32::MAX)));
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
                Ok(meta) => Ok(vec![(
                    Id::default(),
                    u32::try_from(meta.len()).unwrap_or(u32::MAX),
                )]),
                Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                Err(cause) => Err(backend_error("Cannot stat `{path}`.", &path, cause)),
            };
        }
        let mut found = Vec::new();
        files(&self.root.join(tpe.dirname()), tpe == FileType::Pack, &mut found)?;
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
        self.inner.create()
    }

    fn write_bytes(&self, tpe: FileType, id: &Id, cacheable: bool, content: BytesList) -> RusticResult<()> {
        // The snapshot file is written last and commits the backup, so all source errors are known by now.
        if tpe == FileType::Snapshot && self.source_errors.any() {
            return Err(RusticError::new(
                ErrorKind::InputOutput,
                "Part of the source is unreadable; the snapshot was not saved.",
            ));
        }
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
        let path = self.directory(tpe, id).join(id.to_hex().as_str());
        match fs::remove_file(&path) {
            Ok(()) => Ok(()),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(cause) => Err(backend_error(
                "The file `{path}` cannot be removed.",
                &path,
                cause,
            )),
        }
    }
}
