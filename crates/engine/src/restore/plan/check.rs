//! Checks every change of a restore before the first is made (`docs/reference/restores.md#checks-before-writing`).

use super::decide::{Action, Release, Step};
use super::directory::{Change, Comparison, Listing, Restriction, Stage};
use super::expected::Prediction;
use super::room::{MakeRoom, Room};
use super::{Request, Summary};
use crate::SnapshotInfo;
use crate::backup::system_entries::first_data;
use crate::files::{Entry, MAX_PATH_BYTES};
use crate::restore::download::Downloader;
use crate::restore::local::{LocalFile, has_size};
use crate::restore::target::{Handle, fold_case, unless_absent};
use crate::restore::walk::{MANY_DIRECTORIES, Visit};
use crate::restore::{EarlierAttempt, PlanError};
use holdfast_protocol::restore::Rejection;
use std::collections::HashSet;
use std::ffi::OsString;
use std::fs::Metadata;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Directories where file servers expose volume snapshots. On some servers, deleting an entry destroys the snapshot.
const SERVER_SNAPSHOTS: [&str; 2] = [".snapshot", ".zfs"];

/// Every filesystem accepts a name of this many bytes.
const SHORT_NAME_BYTES: usize = 128;

/// Compares the whole selection with the target.
///
/// # Errors
/// A rejection if the Job's user may not make a change, an existing entry is in the way, or the data does not fit.
/// Otherwise if a selected path is not in the snapshot, or its directories cannot be read.
pub(super) fn run(request: &Request<'_>, snapshot: &SnapshotInfo) -> Result<Summary, PlanError> {
    let root =
        unless_absent(Handle::root(&request.to)).map_err(|cause| request.failed(Path::new(""), cause))?;
    let root_names = root
        .as_ref()
        .and_then(|root| root.names().ok())
        .unwrap_or_default();
    let is_empty = first_data(&request.to, &root_names).is_none();

    let mut comparison = Comparison::new(request, Stage::Checking);
    let mut checks = Checks {
        request,
        downloader: Downloader::new(&*request.source, request.options.parallel, request.options.loss()),
        root,
        server_snapshots: root_names
            .into_iter()
            .filter(|name| SERVER_SNAPSHOTS.iter().any(|known| name == known))
            .collect(),
        selected: HashSet::new(),
        room: Room::default(),
        prediction: Prediction::default(),
        summary: Summary {
            links: request.earlier_links.without_counts(),
            ..Summary::default()
        },
    };
    request
        .walk(&HashSet::new())
        .run(MANY_DIRECTORIES, &mut |visit| match visit {
            Visit::Enter(path, entries) => checks.check_directory(&mut comparison, path, entries),
            Visit::Leave(..) | Visit::Skip(_) => Ok(()),
        })?;

    request
        .selection
        .require_all(|path| checks.selected.contains(path))?;
    let budget = checks
        .room
        .budget(request, snapshot, &checks.summary.links, is_empty)?;
    let mut expected = checks.prediction.changes;
    expected.undo_needs_room = checks.room.undo_needs_room(&request.volume);
    Ok(Summary {
        budget,
        expected,
        ..checks.summary
    })
}

/// The checks in progress. All paths are relative to the target.
struct Checks<'a> {
    request: &'a Request<'a>,
    downloader: Downloader<'a>,
    /// `None` if the target does not exist yet.
    root: Option<Handle>,
    /// The snapshot directories that the root lists. A server that shows one anywhere also shows it there.
    server_snapshots: Vec<OsString>,
    /// The selected paths that the backup has.
    selected: HashSet<PathBuf>,
    room: Room,
    prediction: Prediction,
    summary: Summary,
}

/// An existing directory of the target.
struct Parent<'a> {
    handle: &'a Handle,
    restriction: Restriction,
}

impl Checks<'_> {
    /// `None` if the writer creates the directory, or first has to make the user's own parent directory accessible.
    fn open(&self, path: &Path) -> Result<Option<Handle>, PlanError> {
        let expected = [
            ErrorKind::NotFound,
            ErrorKind::NotADirectory,
            ErrorKind::PermissionDenied,
        ];
        match self.root.as_ref().map(|root| root.directory(path)).transpose() {
            Err(cause) if expected.contains(&cause.kind()) => Ok(None),
            opened => Ok(opened.map_err(|cause| self.request.failed(path, cause))?),
        }
    }

    fn check_directory(
        &mut self,
        comparison: &mut Comparison<'_>,
        path: &Path,
        entries: Vec<Entry>,
    ) -> Result<(), PlanError> {
        if self.summary.case_collision.is_none() {
            let mut seen = HashSet::new();
            let repeated = entries.iter().find(|entry| !seen.insert(fold_case(&entry.name)));
            self.summary.case_collision = repeated.map(|entry| path.join(&entry.name));
        }

        let handle = self.open(path)?;
        let listing = match &handle {
            Some(handle) => Listing::read(self.request, path, handle)?,
            None => Listing::default(),
        };
        let parent = handle.as_ref().map(|handle| Parent {
            handle,
            restriction: listing.restriction,
        });

        comparison.changes_of_listing(path, handle.as_ref(), listing, entries, &mut |change| match (
            change, &parent,
        ) {
            (Change::Step(step), parent) => self.check_step(&step, parent.as_ref()),
            (Change::Delete(name), Some(parent)) => self.check_deletion(path.join(name), parent),
            (Change::Delete(_), None) | (Change::Skip(_), _) => Ok(()),
        })?;
        self.room.check_directories(&self.request.volume)
    }

    fn check_step(&mut self, step: &Step, parent: Option<&Parent<'_>>) -> Result<(), PlanError> {
        let Step {
            path,
            entry,
            found,
            action,
            ..
        } = step;
        self.check_server_snapshots(path)?;
        if self.request.selection.contains(path) {
            self.selected.insert(path.clone());
        }
        self.summary.kept_attributes += u64::from(step.keeps_attributes);
        self.prediction.add_step(step);
        if *action == Action::Nothing {
            return Ok(());
        }

        match found {
            None => self.check_length(path)?,
            Some(_) => self.summary.has_old_files = true,
        }
        self.summary.links.add(step);

        if let Some(parent) = parent
            && let Err(denied) = self.check_change(path, found.as_ref(), parent)
        {
            if !self.keeps_inode(step, parent.handle)? {
                return Err(denied);
            }
            self.room.forbid_deleting_first(step);
        }

        if let Action::Update(update) = action
            && entry.is_file()
        {
            self.summary.bytes = self.summary.bytes.saturating_add(entry.size);
            if update.has_temporary
                && let Some(parent) = parent
                && let name = self.request.temporary_name(&entry.name)
                && let Ok(Some(temporary)) = parent.handle.find(&name)
            {
                self.room.delete(&path.with_file_name(name), &temporary);
            }
        }

        self.room.add(step, self.request);
        for make_room in [MakeRoom::Shorten, MakeRoom::Delete] {
            let release = step.may_free(make_room, &self.request.shortage);
            if let Some((found, release)) = found.as_ref().zip(release) {
                self.summary.first_changes.add(make_room, path, found, release);
            }
        }
        Ok(())
    }

    /// Whether the step is certain to need no change to its `directory`. Reads the file if nothing else shows that.
    fn keeps_inode(&self, step: &Step, directory: &Handle) -> Result<bool, PlanError> {
        let Step { path, entry, .. } = step;
        let Some(found) = &step.found else {
            return Ok(false);
        };
        let may_keep = match &step.action {
            Action::Update(_) if step.is_patch() => return Ok(true),
            Action::Update(update) => update.may_keep,
            Action::Link(_) => step.is_unchanged_link,
            Action::Nothing | Action::CreateDirectory => false,
        };
        let keeps_links = found.nlink() == 1 || self.request.keeps_all_links(found, entry);
        if !may_keep || !keeps_links || !has_size(found, entry) {
            return Ok(false);
        }

        let Some(local) = LocalFile::open(directory, &entry.name, entry) else {
            return Ok(false);
        };
        if entry.size == 0 || self.request.layout.proven.contains(path, entry) {
            return Ok(true);
        }
        // Only the first attempt has the safety backup's proof. It has passed this check, and the writer compares again.
        if self.request.options.earlier != EarlierAttempt::None && step.looks_unchanged() {
            return Ok(true);
        }
        Ok(local.has_all_chunks(&self.downloader, entry)?)
    }

    /// Checks the deletion of `path` and of its contents.
    fn check_deletion(&mut self, path: PathBuf, parent: &Parent<'_>) -> Result<(), PlanError> {
        let mut directories = Vec::new();
        self.check_deleted_entry(&path, parent, &mut directories)?;
        self.summary.deletions.push(path);

        while let Some(directory) = directories.pop() {
            let Some(handle) = self.open(&directory)? else {
                continue;
            };
            let listing = Listing::read(self.request, &directory, &handle)?;
            let parent = Parent {
                handle: &handle,
                restriction: listing.restriction,
            };
            for name in listing.names {
                self.check_deleted_entry(&directory.join(name), &parent, &mut directories)?;
            }
        }
        Ok(())
    }

    /// Adds `path` to `directories` if its contents remain to be checked.
    fn check_deleted_entry(
        &mut self,
        path: &Path,
        parent: &Parent<'_>,
        directories: &mut Vec<PathBuf>,
    ) -> Result<(), PlanError> {
        let Ok(Some(found)) = parent.handle.find(path.file_name().unwrap_or_default()) else {
            return Ok(());
        };
        self.check_server_snapshots(path)?;
        self.check_change(path, Some(&found), parent)?;

        self.room.delete(path, &found);
        self.prediction.add_deletion(path, &found);
        self.summary
            .first_changes
            .add(MakeRoom::No, path, &found, Release::Delete);
        if found.is_dir() {
            directories.push(path.to_owned());
        }
        Ok(())
    }

    /// Fails unless the Job's user may create or delete `path`. `found` is the existing entry, if any.
    fn check_change(
        &self,
        path: &Path,
        found: Option<&Metadata>,
        parent: &Parent<'_>,
    ) -> Result<(), PlanError> {
        if parent.restriction.allows(found) {
            return Ok(());
        }
        if let Some(found) = found
            && parent.restriction != Restriction::All
        {
            return Err(PlanError::denied(path, found));
        }

        let directory = path.parent().unwrap_or(path);
        let metadata = parent
            .handle
            .metadata()
            .map_err(|cause| self.request.failed(directory, cause))?;
        Err(PlanError::denied(directory, &metadata))
    }

    /// Fails if `path`, which the restore writes or deletes, holds a file server's snapshots.
    fn check_server_snapshots(&self, path: &Path) -> Result<(), PlanError> {
        if !self.request.options.delete_extra
            || !self.server_snapshots.iter().any(|name| path.ends_with(name))
        {
            return Ok(());
        }

        let problem = format!(
            "spec.options.enableFileDeletion would change the file server's snapshots in the target's /{}",
            crate::files::shown(path)
        );
        let remedy =
            "Hide that directory on the server, or name the other paths with --path (spec.selection)";
        Err(PlanError::rejected(Rejection::TargetNotEmpty, problem, remedy))
    }

    /// Fails if the target cannot have an entry at `path`. This also bounds the depth of a forged backup.
    fn check_length(&self, path: &Path) -> Result<(), PlanError> {
        // Some filesystems count characters instead of bytes, so only a lookup shows whether a name is too long.
        let name = path.file_name().unwrap_or_default();
        let is_refused_by = |root: &Handle| {
            root.find(name)
                .is_err_and(|cause| cause.kind() == ErrorKind::InvalidFilename)
        };
        let is_name_too_long = name.len() > SHORT_NAME_BYTES && self.root.as_ref().is_some_and(is_refused_by);
        let is_path_too_long = self.request.to.join(path).as_os_str().len() > MAX_PATH_BYTES;
        if !is_name_too_long && !is_path_too_long {
            return Ok(());
        }

        let problem = format!(
            "a path in the backup is too long for the target volume: \"/{}\"",
            crate::files::typable(path)
        );
        let remedy = "Name the other files with --path (spec.selection)";
        Err(PlanError::rejected(Rejection::PathTooLong, problem, remedy))
    }
}
