//! Walks the selected directories of a snapshot without recursion, and rejects entries that no filesystem could have had.

use super::loss::{Loss, ValueOrLoss};
use super::source::Source;
use super::{PlanError, Skipped};
use crate::backup::system_entries::SystemEntries;
use crate::database_logs::find_pairs;
use crate::files::{Entry, FileKind, MAX_PATH_BYTES, OWNER_WRITE, keep_newest_entries};
use crate::selection::{Selection, rejected};
use crate::{EngineError, is_in_system_directory};
use holdfast_protocol::restore::Rejection;
use std::collections::HashSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// How many directories a walk lists at once, so that their listings share requests.
pub(crate) const MANY_DIRECTORIES: usize = 5_000;

/// What a walk has reached. Paths are relative to the snapshot's root.
pub(super) enum Visit<'a> {
    /// A directory with its selected entries, sorted by name. Its parent was entered before.
    Enter(&'a Path, Vec<Entry>),
    /// A directory whose contents have all been visited or skipped.
    Leave(&'a Path, &'a Entry),
    /// An entry or the contents of a directory that `ignoreErrors` skips.
    Skip(Skipped),
}

pub(super) type Visitor<'a> = &'a mut dyn FnMut(Visit<'_>) -> Result<(), PlanError>;

struct Directory {
    path: PathBuf,
    entry: Entry,
    is_entered: bool,
}

/// The part of a snapshot that a restore writes.
pub(super) struct Walk<'a> {
    pub(super) source: &'a dyn Source,
    pub(super) root: &'a Entry,
    pub(super) selection: &'a Selection,
    pub(super) loss: Loss,
    pub(super) skips_system_directories: bool,
    /// Those of the target.
    pub(super) system: &'a SystemEntries,
    /// Entries to leave out, because an earlier walk has skipped them.
    pub(super) skipped: &'a HashSet<PathBuf>,
}

impl Walk<'_> {
    /// Visits the directories depth first, except that up to `batch_size` of them are listed together.
    ///
    /// # Errors
    /// If `visit` fails, the repository is unreachable, or damage may not be skipped.
    pub(super) fn run(&self, batch_size: usize, visit: Visitor<'_>) -> Result<(), PlanError> {
        let mut stack = vec![Directory {
            path: PathBuf::new(),
            entry: self.root.clone(),
            is_entered: false,
        }];

        while !stack.is_empty() {
            if let Some(directory) = stack.pop_if(|directory| directory.is_entered) {
                visit(Visit::Leave(&directory.path, &directory.entry))?;
                continue;
            }

            let mut batch = Vec::new();
            for directory in stack.iter_mut().rev().take(batch_size) {
                if directory.is_entered {
                    break;
                }
                directory.is_entered = true;
                if !self.skipped.contains(&directory.path) {
                    batch.push(&*directory);
                }
            }

            let subdirectories = self.enter_all(&batch, visit)?;
            stack.extend(subdirectories.into_iter().rev());
        }
        Ok(())
    }

    /// Lists and enters the directories, and returns their subdirectories.
    fn enter_all(&self, batch: &[&Directory], visit: Visitor<'_>) -> Result<Vec<Directory>, PlanError> {
        let mut subdirectories = Vec::new();
        let entries: Vec<_> = batch.iter().map(|directory| &directory.entry).collect();

        list_directories(self.source, self.loss, &entries, |index, listing| match listing {
            Ok(entries) => self.enter(&batch[index].path, entries, &mut subdirectories, visit),
            Err(error) => self.skip(batch[index].path.clone(), &error, visit),
        })?;
        Ok(subdirectories)
    }

    fn enter(
        &self,
        directory: &Path,
        mut entries: Vec<Entry>,
        subdirectories: &mut Vec<Directory>,
        visit: Visitor<'_>,
    ) -> Result<(), PlanError> {
        select_entries(self.source, self.selection, directory, &mut entries)?;
        if self.skips_system_directories && directory == Path::new("") {
            entries.retain(|entry| !is_in_system_directory(&entry.name));
        }
        if self.selection.is_everything() && directory == Path::new("") {
            self.remove_driver_entries(&mut entries)?;
        }

        let mut invalid = HashSet::new();
        for entry in &entries {
            if let Some((shown, error)) = find_problem(directory, entry) {
                self.skip(shown, &error, visit)?;
                invalid.insert(entry.name.clone());
            }
        }
        entries.retain(|entry| !invalid.contains(&entry.name) && !self.is_skipped_file(directory, entry));

        for entry in entries.iter().filter(|entry| entry.is_directory()) {
            subdirectories.push(Directory {
                path: directory.join(&entry.name),
                entry: entry.clone(),
                is_entered: false,
            });
        }
        visit(Visit::Enter(directory, entries))
    }

    /// Removes the entries of the backup's root whose names the target's driver uses. Another tool may have stored the
    /// driver's own. Fails for one that looks like an application's, which must not go missing.
    fn remove_driver_entries(&self, entries: &mut Vec<Entry>) -> Result<(), PlanError> {
        for entry in entries.extract_if(.., |entry| self.system.reserved(&entry.name).is_some()) {
            let access = entry.info.access;
            let stored = (entry.is_directory(), access.uid, access.mode & OWNER_WRITE);
            let found = self.system.reserved(&entry.name);
            if found.is_some_and(|it| stored != (it.is_dir(), it.uid(), it.mode() & OWNER_WRITE)) {
                let name = crate::files::shown(Path::new(&entry.name));
                let problem =
                    format!("the backup has /{name}, but the target's storage uses that name itself");
                let remedy = "Use another StorageClass, or name the other paths with --path (spec.selection)";
                return Err(PlanError::rejected(Rejection::TargetUnsuitable, problem, remedy));
            }
        }
        Ok(())
    }

    fn is_skipped_file(&self, directory: &Path, entry: &Entry) -> bool {
        !self.skipped.is_empty()
            && !entry.is_directory()
            && self.skipped.contains(&directory.join(&entry.name))
    }

    fn skip(&self, path: PathBuf, error: &EngineError, visit: Visitor<'_>) -> Result<(), PlanError> {
        // Without the parent of a selected path, nothing could be recovered.
        let is_content = self.selection.includes(&path) && path != Path::new("");
        if self.loss == Loss::Damaged || !is_content {
            return Err(error.reading(&path).into());
        }
        let error = error.clone();
        visit(Visit::Skip(Skipped { path, error }))
    }
}

/// Calls `visit` with the index of each directory, in order, and with its stored entries or the reason why they are lost.
///
/// # Errors
/// If `visit` fails, or the repository is unreachable.
pub(crate) fn list_directories<E: Clone + From<EngineError> + Into<EngineError>>(
    source: &dyn Source,
    loss: Loss,
    directories: &[&Entry],
    mut visit: impl FnMut(usize, ValueOrLoss<Vec<Entry>>) -> Result<(), E>,
) -> Result<(), E> {
    let mut next = 0;
    while next < directories.len() {
        let mut visited = Ok(());
        let listed = source.listings(&directories[next..], &mut |_, entries| {
            visited = visit(next, Ok(entries));
            next += 1;
            visited.clone().map_err(Into::into)
        });
        visited?;

        let Err(error) = listed else { break };
        let failed = directories.get(next).ok_or(error)?;
        visit(next, loss.read(source, || list(source, failed))?)?;
        next += 1;
    }
    Ok(())
}

fn list(source: &dyn Source, directory: &Entry) -> Result<Vec<Entry>, EngineError> {
    let mut listed = Vec::new();
    source.listings(&[directory], &mut |_, entries| {
        listed = entries;
        Ok(())
    })?;
    Ok(listed)
}

/// Reduces the stored entries of `directory` to those that a restore of `selection` visits, sorted by their unique names.
/// A selected database also selects its logs.
///
/// # Errors
/// If a write-ahead log is selected without its database, a parent of a selected path is a symlink in the backup, or the
/// repository is unreachable.
pub(crate) fn select_entries(
    source: &dyn Source,
    selection: &Selection,
    directory: &Path,
    entries: &mut Vec<Entry>,
) -> Result<(), EngineError> {
    keep_newest_entries(entries);
    if selection.includes(directory) {
        return Ok(());
    }

    let is_selected = |entry: &Entry| selection.leads_through(&directory.join(&entry.name));
    let mut logs = Vec::new();
    for (database, log) in find_pairs(source, entries, |database, log| {
        is_selected(database) != is_selected(log)
    })? {
        if is_selected(log) {
            let why = "is the log of a database, and can corrupt any other version of that database";
            let remedy = format!(
                "Select \"{}\", which includes its log",
                crate::files::typable(&directory.join(&database.name))
            );
            return Err(rejected(&directory.join(&log.name), why, &remedy));
        }
        logs.push(log.name.clone());
    }

    entries.retain(|entry| is_selected(entry) || logs.contains(&entry.name));
    for link in entries
        .iter()
        .filter(|entry| entry.info.kind == FileKind::Symlink)
    {
        let path = directory.join(&link.name);
        if is_selected(link) && !selection.contains(&path) {
            let why = "is a symlink in the backup, and a path cannot lead through a symlink";
            return Err(rejected(&path, why, "Select the path that it points to"));
        }
    }
    Ok(())
}

/// If an entry of `directory` cannot be restored: its path with the name in quotes, and the reason.
pub(crate) fn find_problem(directory: &Path, entry: &Entry) -> Option<(PathBuf, EngineError)> {
    let name = entry.name.as_encoded_bytes();
    let problem = if matches!(name, b"" | b"." | b"..") || name.contains(&b'/') || name.contains(&0) {
        "the name is invalid"
    } else if entry.info.kind == FileKind::Symlink && !(1..=MAX_PATH_BYTES as u64).contains(&entry.size) {
        "the symlink's target is empty or too long"
    } else {
        return None;
    };

    let quote = std::ffi::OsStr::new("\"");
    let shown = directory.join([quote, &entry.name, quote].join(std::ffi::OsStr::new("")));
    Some((shown, EngineError::invalid(problem)))
}
