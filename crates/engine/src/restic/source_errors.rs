//! Records read errors in the source during a Restic backup.
//!
//! rustic skips unreadable entries and continues. These wrappers record each error so that the snapshot is
//! not committed. A file deleted from a live volume during the backup is not an error.

use parking_lot::{Mutex, MutexGuard};
use rustic_core::repofile::Node;
use rustic_core::{
    ErrorKind, LocalSource, ReadSource, ReadSourceEntry, ReadSourceOpen, RusticError, RusticResult,
};
use std::error::Error as _;
use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Number of errors quoted in the summary.
const MAX_QUOTED: usize = 5;

/// Read errors of the running backup.
#[derive(Debug, Default)]
pub(super) struct SourceErrors {
    entries: Mutex<Vec<String>>,
    /// Whether an entry was deleted before it could be read.
    pub(super) has_skipped: AtomicBool,
}

impl SourceErrors {
    fn entries(&self) -> MutexGuard<'_, Vec<String>> {
        self.entries.lock()
    }

    fn skip_deleted(&self) {
        self.has_skipped.store(true, Ordering::SeqCst);
    }

    /// Whether the snapshot must not be saved.
    pub(super) fn prevent_commit(&self) -> bool {
        !self.entries().is_empty()
    }

    /// Records that the entry at `path` cannot be opened.
    pub(super) fn record(&self, path: &Path, cause: &io::Error) {
        if cause.kind() == io::ErrorKind::NotFound {
            self.skip_deleted();
        } else {
            self.push(format!("{}: {cause}", path.display()));
        }
    }

    pub(super) fn push(&self, text: String) {
        self.entries().push(text);
    }

    /// The first errors and the number of remaining ones.
    pub(super) fn summary(&self) -> Option<String> {
        let entries = self.entries();
        if entries.is_empty() {
            return None;
        }

        let named = &entries[..entries.len().min(MAX_QUOTED)];
        let text = named.join("; ");
        Some(match entries.len() - named.len() {
            0 => text,
            more => format!("{text} (and {more} more)"),
        })
    }
}

/// A local backup source that records its read errors.
#[derive(Debug)]
pub(super) struct WatchedSource {
    /// The root directory, which `inner` omits.
    pub(super) root_dir: Option<(PathBuf, Node)>,
    pub(super) inner: LocalSource,
    pub(super) source_errors: Arc<SourceErrors>,
}

pub(super) struct WatchedWalk {
    root_dir: Option<(PathBuf, Node)>,
    inner: <LocalSource as ReadSource>::Iter,
    source_errors: Arc<SourceErrors>,
}

#[derive(Debug)]
pub(super) struct WatchedOpen {
    pub(super) path: PathBuf,
    /// The file to read in place of that at `path`, and its size.
    pub(super) captured: Option<(Arc<File>, u64)>,
    pub(super) source_errors: Arc<SourceErrors>,
}

#[derive(Debug)]
pub(super) struct WatchedReader {
    file: io::Take<File>,
    path: PathBuf,
    source_errors: Arc<SourceErrors>,
}

/// Whether the root cause of the error is ENOENT, which means that the entry was deleted during the backup.
fn vanished(error: &RusticError) -> bool {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    // The walker exposes its io::Error only as text. That text includes the path, which a tenant chooses, so match only its end.
    causes
        .last()
        .is_some_and(|cause| cause.to_string().ends_with("(os error 2)"))
}

impl ReadSource for WatchedSource {
    type Open = WatchedOpen;
    type Iter = WatchedWalk;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> WatchedWalk {
        WatchedWalk {
            root_dir: self.root_dir.clone(),
            inner: self.inner.entries(),
            source_errors: Arc::clone(&self.source_errors),
        }
    }
}

impl Iterator for WatchedWalk {
    type Item = RusticResult<ReadSourceEntry<WatchedOpen>>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some((path, node)) = self.root_dir.take() {
            return Some(Ok(ReadSourceEntry {
                path,
                node,
                open: None,
            }));
        }

        Some(match self.inner.next()? {
            Ok(entry) => Ok(ReadSourceEntry {
                open: entry.open.is_some().then(|| WatchedOpen {
                    path: entry.path.clone(),
                    captured: None,
                    source_errors: Arc::clone(&self.source_errors),
                }),
                path: entry.path,
                node: entry.node,
            }),
            Err(error) => {
                if vanished(&error) {
                    self.source_errors.skip_deleted();
                } else {
                    self.source_errors.push(super::convert::reason(&error));
                }
                Err(error)
            }
        })
    }
}

impl ReadSourceOpen for WatchedOpen {
    type Reader = WatchedReader;

    fn open(self) -> RusticResult<WatchedReader> {
        // An application can append faster than a backup reads.
        let opened = match &self.captured {
            Some((file, size)) => file
                .try_clone()
                .and_then(|mut file| file.rewind().map(|()| (*size, file))),
            None => File::open(&self.path).and_then(|file| Ok((file.metadata()?.len(), file))),
        };
        match opened.map(|(size, file)| file.take(size)) {
            Ok(file) => Ok(WatchedReader {
                file,
                path: self.path,
                source_errors: self.source_errors,
            }),
            Err(cause) => {
                self.source_errors.record(&self.path, &cause);
                Err(RusticError::with_source(
                    ErrorKind::InputOutput,
                    "Cannot open a source file.",
                    cause,
                ))
            }
        }
    }
}

impl Read for WatchedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer).inspect_err(|cause| {
            if cause.kind() != io::ErrorKind::Interrupted {
                self.source_errors
                    .push(format!("{}: {cause}", self.path.display()));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn read_error_is_recorded_but_vanished_file_is_not() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), "x").unwrap();
        let source_errors = Arc::new(SourceErrors::default());
        let open = |name: &str| WatchedOpen {
            path: dir.path().join(name),
            captured: None,
            source_errors: Arc::clone(&source_errors),
        };
        assert!(open("vanished").open().is_err());
        let mut text = String::new();
        open("file").open().unwrap().read_to_string(&mut text).unwrap();
        assert_eq!((source_errors.prevent_commit(), text.as_str()), (false, "x"));
        assert!(open("file/below").open().is_err());
        assert!(source_errors.prevent_commit());
        // A directory opens, and reading it fails.
        assert!(open("").open().unwrap().read(&mut [0]).is_err());
        assert!(source_errors.summary().unwrap().contains("Is a directory"));
    }

    #[test]
    fn only_a_missing_entry_has_vanished_whatever_its_name() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), "x").unwrap();
        let has_vanished = |name: &str| {
            let (save, excludes, filter) = Default::default();
            let source = LocalSource::new(save, &excludes, &filter, &[dir.path().join(name)]).unwrap();
            vanished(&source.entries().next().unwrap().err().unwrap())
        };
        assert!(has_vanished("missing"));
        assert!(!has_vanished("file/below (os error 2)"));
    }

    #[test]
    fn growing_file_is_read_up_to_its_size_when_it_was_opened() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.db-wal");
        std::fs::write(&path, "old").unwrap();
        let file = WatchedOpen {
            path: path.clone(),
            captured: None,
            source_errors: Arc::default(),
        };

        let reader = file.open().unwrap();
        std::fs::write(&path, "old and new").unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "old");
    }

    #[test]
    fn summary_names_the_first_errors() {
        let source_errors = SourceErrors::default();
        assert_eq!(source_errors.summary(), None);
        for n in 1..=7 {
            source_errors.push(format!("file {n}"));
        }
        assert_eq!(
            source_errors.summary().unwrap(),
            "file 1; file 2; file 3; file 4; file 5 (and 2 more)"
        );
    }
}
