//! Finds the chunks of a snapshot that no snapshot before it in the same walk has.
//!
//! Equal directories and files are visited once, so the work depends on the stored data and not on the number of paths.

use super::Inventory;
use crate::files::{Entry, FileKind, MAX_PATH_BYTES, failed};
use crate::restore::{Loss, MANY_DIRECTORIES, chunk_lists, find_problem, list_directories, select_entries};
use crate::selection::Selection;
use crate::source::Chunk;
use crate::{EngineError, SnapshotInfo};
use std::collections::HashSet;
use std::hash::{BuildHasher as _, Hash};
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The most files whose chunk lists are read together.
const BATCH_FILES: usize = 5_000;
/// The total size of those files, which bounds the memory of their lists.
const BATCH_BYTES: u64 = 32 << 30;

/// What a walk visits.
#[derive(Clone, Copy)]
pub(super) enum Scope<'a> {
    /// The contents that a restore of these paths downloads. An entry that the restore rejects is an error.
    Restored(&'a Selection),
    /// The contents of every entry, also of one with an invalid or repeated name.
    Verified,
    /// Everything that takes up storage: also listings, chunk lists, and entries with an invalid name, size or type, or a
    /// repeated name. Nothing limits the depth, so all paths are left empty.
    Stored { deadline: Instant },
}

/// Receives a chunk with the relative path of an entry that has it.
type Visitor<'a> = &'a mut dyn FnMut(&Path, Chunk) -> Result<(), EngineError>;

/// A set that stores hashes with a random key, which need a tenth of the memory of IDs.
#[derive(Default)]
pub(super) struct Seen(HashSet<u64>);

impl Seen {
    /// Returns whether the value is new.
    pub(super) fn insert(&mut self, value: impl Hash) -> bool {
        self.0.insert(self.0.hasher().hash_one(value))
    }

    pub(super) fn contains(&self, value: impl Hash) -> bool {
        self.0.contains(&self.0.hasher().hash_one(value))
    }
}

pub(super) struct ChunkWalk<'a, S> {
    source: &'a S,
    scope: Scope<'a>,
    seen_entries: Seen,
    seen_chunks: Seen,
    /// How many more entries and chunks are visited although the walk has had them, so that each of their paths is seen.
    pub(super) repeats: usize,
    /// The directories whose listings are still unread.
    directories: Vec<(PathBuf, Entry)>,
    /// The entries whose chunks are still unvisited. Only [`Scope::Stored`] includes directories.
    files: Vec<(PathBuf, Entry)>,
    file_bytes: u64,
}

impl<'a, S: Inventory> ChunkWalk<'a, S> {
    pub(super) fn new(source: &'a S, scope: Scope<'a>) -> Self {
        Self {
            source,
            scope,
            seen_entries: Seen::default(),
            seen_chunks: Seen::default(),
            repeats: 0,
            directories: Vec::new(),
            files: Vec::new(),
            file_bytes: 0,
        }
    }

    pub(super) fn has_visited(&self, chunk: &Chunk) -> bool {
        self.seen_chunks.contains(&chunk.id)
    }

    /// Visits each chunk under the `root` of `snapshot`, and of its metadata, that this walk has not visited yet.
    ///
    /// # Errors
    /// If `visit` fails, a listing or a chunk list is unreadable or invalid, or the deadline passes. The walk cannot continue.
    pub(super) fn visit_new(
        &mut self,
        snapshot: &SnapshotInfo,
        root: Entry,
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        if let Some(file) = self.source.metadata(snapshot) {
            self.add("(attributes, ACLs and hard links)".into(), file, visit)?;
        }
        self.add(PathBuf::new(), root, visit)?;

        while !self.directories.is_empty() {
            let start = self.directories.len().saturating_sub(MANY_DIRECTORIES);
            let batch = self.directories.split_off(start);
            let entries: Vec<_> = batch.iter().map(|(_, entry)| entry).collect();

            list_directories(self.source, Loss::Damaged, &entries, |index, listing| {
                let (path, _) = &batch[index];
                self.enter(path, listing.map_err(|error| error.checking(path))?, visit)
            })?;
        }
        self.visit_files(visit)
    }

    fn enter(
        &mut self,
        directory: &Path,
        mut entries: Vec<Entry>,
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        let Scope::Restored(selection) = self.scope else {
            return entries.into_iter().try_for_each(|entry| match self.scope {
                Scope::Verified => self.add(directory.join(&entry.name), entry, visit),
                Scope::Stored { .. } | Scope::Restored(_) => self.add(PathBuf::new(), entry, visit),
            });
        };

        select_entries(self.source, selection, directory, &mut entries)?;
        for entry in entries {
            if let Some((shown, error)) = find_problem(directory, &entry) {
                return Err(error.checking(&shown));
            }

            let path = directory.join(&entry.name);
            if path.as_os_str().len() > MAX_PATH_BYTES {
                return Err(EngineError::invalid(
                    "a path in the backup is too long for any volume",
                ));
            }
            self.add(path, entry, visit)?;
        }
        Ok(())
    }

    /// Queues an entry, unless an equal one was queued before.
    fn add(&mut self, path: PathBuf, entry: Entry, visit: Visitor<'_>) -> Result<(), EngineError> {
        if !self.record_if_new(&path, &entry) && !self.take_repeat() {
            return Ok(());
        }

        if let Scope::Stored { deadline } = self.scope {
            check_deadline(deadline)?;
            if self.source.has_listing(&entry) {
                self.directories.push((path.clone(), entry.clone()));
            }
        } else if entry.is_directory() {
            self.directories.push((path, entry));
            return Ok(());
        }

        self.file_bytes = self.file_bytes.saturating_add(entry.size);
        self.files.push((path, entry));
        if self.files.len() >= BATCH_FILES || self.file_bytes >= BATCH_BYTES {
            self.visit_files(visit)?;
        }
        Ok(())
    }

    /// Returns whether the entry can have chunks or problems that the entries so far do not.
    fn record_if_new(&mut self, path: &Path, entry: &Entry) -> bool {
        let kind = std::mem::discriminant(&entry.info.kind);
        let Scope::Restored(selection) = self.scope else {
            return self.seen_entries.insert((kind, &entry.object));
        };
        if !selection.includes(path) {
            // Only a part of this entry is visited.
            return true;
        }

        let length = match entry.info.kind {
            FileKind::File(_) | FileKind::Symlink => entry.size,
            // Under a longer path, the same contents may exceed the limit.
            FileKind::Directory => path.as_os_str().len() as u64,
            FileKind::Special => return false,
        };
        self.seen_entries.insert((kind, &entry.object, length))
    }

    fn take_repeat(&mut self) -> bool {
        let is_left = self.repeats > 0;
        self.repeats -= usize::from(is_left);
        is_left
    }

    fn visit_files(&mut self, visit: Visitor<'_>) -> Result<(), EngineError> {
        let files = std::mem::take(&mut self.files);
        self.file_bytes = 0;

        let entries: Vec<_> = files.iter().map(|(_, entry)| entry).collect();
        if let Scope::Stored { deadline } = self.scope {
            let source = self.source;
            return source.stored_chunks(&entries, &mut |chunks| {
                check_deadline(deadline)?;
                self.visit_chunks(Path::new(""), chunks, visit)
            });
        }

        for ((path, _), chunks) in files
            .iter()
            .zip(chunk_lists(self.source, Loss::Damaged, &entries))
        {
            self.visit_chunks(path, chunks?.map_err(|error| error.checking(path))?, visit)?;
        }
        Ok(())
    }

    fn visit_chunks(
        &mut self,
        path: &Path,
        chunks: Vec<Chunk>,
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        for chunk in chunks {
            if self.seen_chunks.insert(&chunk.id) || self.take_repeat() {
                visit(path, chunk)?;
            }
        }
        Ok(())
    }
}

fn check_deadline(deadline: Instant) -> Result<(), EngineError> {
    if Instant::now() >= deadline {
        return Err(failed("out of time"));
    }
    Ok(())
}
