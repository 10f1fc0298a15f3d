//! Decides what a restore keeps, patches, replaces and deletes, and checks that it has the permissions and the room
//! (`docs/design/writer.md#plan`). Planning changes nothing.

mod check;
mod databases;
mod decide;
mod directory;
mod expected;
mod first_changes;
mod links;
mod measure;
mod room;
mod shortage;
mod volume;

pub(super) use decide::{Action, Method, Release, Step, Update};
pub(super) use directory::{Change, Comparison, Stage};
pub(super) use room::{Budget, MakeRoom};
pub use shortage::is_out_of_room;
pub(super) use volume::Volume;

use super::source::{Layout, ProvenFiles, Source};
use super::walk::Walk;
use super::{EarlierAttempt, PlanError, ProgressCounter, RestoreOptions, Restored, writer};
use crate::backup::system_entries::SystemEntries;
use crate::selection::Selection;
use crate::{EngineError, SnapshotInfo};
use holdfast_protocol::restore::ExpectedChanges;
use rustix::fs::syncfs;
use rustix::process::geteuid;
use rustix::thread::{CapabilitySet, capabilities};
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// The user of the Job.
#[derive(Debug, Clone, Copy)]
struct User {
    uid: u32,
    capabilities: CapabilitySet,
}

/// What a restore was asked to do.
pub(super) struct Request<'a> {
    pub(super) source: Box<dyn Source + 'a>,
    pub(super) layout: Layout,
    pub(super) selection: Selection,
    pub(super) to: PathBuf,
    pub(super) options: RestoreOptions,
    pub(super) volume: Volume,
    pub(super) shortage: shortage::Shortage,
    pub(super) limits: writer::Limits,
    user: User,
    system: SystemEntries,
    /// What the previous pass of this attempt knew about the links that it may have separated.
    earlier_links: links::ExistingLinks,
}

impl Request<'_> {
    /// A walk of the selected entries, except those in `skipped`.
    pub(super) fn walk<'w>(&'w self, skipped: &'w HashSet<PathBuf>) -> Walk<'w> {
        Walk {
            source: &*self.source,
            root: &self.layout.root,
            selection: &self.selection,
            loss: self.options.loss(),
            skips_system_directories: self.options.skip_system_directories,
            system: &self.system,
            skipped,
        }
    }

    /// The error for a failed access to the relative `path` of the target. Also records a lack of room.
    pub(super) fn failed(&self, path: &Path, cause: io::Error) -> EngineError {
        self.shortage.record_failure(path, &cause);
        EngineError::target(&self.to.join(path), cause)
    }

    /// Makes a `change` to a link, a name or an attribute. If it lacks room, flushes the volume and repeats it once.
    ///
    /// XFS reserves too many blocks for each file that is not on the disk yet (`docs/design/writer.md#full-volumes`).
    /// The kernel flushes the volume to create or write a file, but not for a hard link, a rename, an extended
    /// attribute or, in older versions, a symlink.
    pub(super) fn flush_if_full(&self, change: impl Fn() -> io::Result<()>) -> io::Result<()> {
        match change() {
            Err(cause) if is_out_of_room(&cause) && self.volume.reserved_while_writing() > 0 => {
                syncfs(File::open(&self.to)?)?;
                change()
            }
            result => result,
        }
    }

    /// Makes this the request of a later attempt, which knows nothing about the target except its original `links`.
    fn repeat(&mut self, links: links::ExistingLinks) {
        self.earlier_links = links;
        self.volume = Volume::at(&self.to);
        self.layout.proven = ProvenFiles::default();
        if self.options.earlier == EarlierAttempt::None {
            self.options.earlier = EarlierAttempt::IntoExistingData;
        }
    }
}

/// What the checks have learned about the whole restore.
#[derive(Default)]
pub(super) struct Summary {
    /// The outermost entries to delete, relative to the target.
    pub(super) deletions: Vec<PathBuf>,
    links: links::ExistingLinks,
    /// See [`Restored::kept_attributes`].
    pub(super) kept_attributes: u64,
    pub(super) budget: Budget,
    pub(super) first_changes: first_changes::FirstChanges,
    /// The size of the files to keep or write.
    pub(super) bytes: u64,
    /// Whether the target has any of those files.
    pub(super) has_old_files: bool,
    /// See [`RestorePlan::case_collision`].
    case_collision: Option<PathBuf>,
    /// See [`RestorePlan::expected_changes`].
    expected: ExpectedChanges,
}

/// A restore that has passed its checks, and has not changed the target yet.
pub struct RestorePlan<'a> {
    request: Request<'a>,
    snapshot: SnapshotInfo,
    summary: Summary,
    progress: ProgressCounter,
}

impl<'a> RestorePlan<'a> {
    /// Implements [`crate::Repository::plan_restore`].
    pub(crate) fn new(
        source: Box<dyn Source + 'a>,
        layout: Layout,
        snapshot: &SnapshotInfo,
        to: &Path,
        options: &RestoreOptions,
        progress: &ProgressCounter,
    ) -> Result<Self, PlanError> {
        options.check_deletion(layout.coverage)?;
        let request = Request {
            selection: Selection::parse(&options.paths)?.resolve(&*source, snapshot)?,
            source,
            layout,
            to: to.to_owned(),
            options: options.clone(),
            volume: Volume::at(to),
            system: SystemEntries::of(to),
            shortage: shortage::Shortage::default(),
            limits: writer::Limits::default(),
            earlier_links: links::ExistingLinks::default(),
            user: User {
                uid: geteuid().as_raw(),
                capabilities: capabilities(None).map_or(CapabilitySet::empty(), |sets| sets.effective),
            },
        };

        let summary = check::run(&request, snapshot)?;
        Ok(Self {
            request,
            snapshot: snapshot.clone(),
            summary,
            progress: progress.clone(),
        })
    }

    /// Makes this the plan for a volume that has `bytes` of room for second copies.
    #[cfg(test)]
    pub(super) fn set_spare_bytes(&mut self, bytes: u64) {
        self.summary.budget.spare_bytes = bytes;
    }

    /// Lets a few files fill several batches and the temporary file.
    #[cfg(test)]
    pub(super) fn set_limits(&mut self, limits: writer::Limits) {
        self.request.limits = limits;
    }

    /// The first relative path that differs only in case from another one of the restore. A volume that ignores case would
    /// merge the two.
    #[must_use]
    pub fn case_collision(&self) -> Option<&Path> {
        self.summary.case_collision.as_deref()
    }

    /// What the restore does to the target's files. The current size covers the whole volume only if the restore replaces
    /// it.
    #[must_use]
    pub fn expected_changes(&self) -> &ExpectedChanges {
        &self.summary.expected
    }

    /// Whether the restore replaces the whole volume, and has a change for [`Self::make_room_until`].
    #[must_use]
    pub fn can_make_room(&self) -> bool {
        let mut changes = self.summary.first_changes.iter(&self.summary.deletions);
        self.request.options.may_delete_first() && changes.next().is_some()
    }

    /// Makes the planned changes that free room, one at a time, until `is_enough` or none is left. Needs neither a new
    /// file nor the repository.
    ///
    /// # Errors
    /// If the target cannot be opened or flushed.
    pub fn make_room_until(&self, is_enough: &dyn Fn() -> bool) -> Result<(), EngineError> {
        if !self.can_make_room() {
            return Ok(());
        }
        writer::make_first_changes(&self.request, &self.summary, is_enough)
    }

    /// Changes the target. Written contents are not read back. A restore that replaces the whole volume and runs out of
    /// room makes up to two more passes, which re-create files.
    ///
    /// # Errors
    /// The class names the origin: the target, damaged data or unreachable storage. The target may be partly written.
    pub fn execute(mut self) -> Result<Restored, EngineError> {
        let may_recreate = self.request.options.may_delete_first() && self.summary.has_old_files;
        self.progress.add_total(self.summary.bytes);

        loop {
            match writer::run(&self.request, &self.summary, &self.progress) {
                Err(_) if may_recreate && self.request.shortage.escalate() => {}
                result => return result,
            }
            eprintln!("the volume is full, so the restore deletes changed files before it writes them");

            self.request.repeat(std::mem::take(&mut self.summary.links));
            self.progress.restart();
            self.summary = check::run(&self.request, &self.snapshot)?;
        }
    }
}
