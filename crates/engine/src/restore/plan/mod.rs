//! Decides what a restore keeps, patches, replaces and deletes, and checks that it has the permissions and the room
//! (`docs/design/writer.md#plan`). Planning changes nothing.

mod check;
mod decide;
mod directory;
mod links;
mod room;
mod volume;

pub(super) use decide::{Action, Method, Step, Update};
pub(super) use directory::{Change, Comparison};
pub(super) use room::{Budget, MakeRoom};
pub(super) use volume::Volume;

use super::source::{Layout, Source};
use super::walk::Walk;
use super::{OnResumable, PlanError, ProgressCounter, RestoreOptions, Restored, writer};
use crate::selection::Selection;
use crate::{EngineError, SnapshotInfo};
use rustix::process::geteuid;
use rustix::thread::{CapabilitySet, capabilities};
use std::collections::HashSet;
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
    user: User,
}

impl Request<'_> {
    /// A walk of the selected entries, except those in `skipped`.
    pub(super) fn walk<'w>(&'w self, skipped: &'w HashSet<PathBuf>) -> Walk<'w> {
        Walk {
            source: &*self.source,
            root: &self.layout.root,
            selection: &self.selection,
            loss: self.options.loss(),
            skipped,
        }
    }

    /// The error for a failed access to the relative `path` of the target.
    pub(super) fn failed(&self, path: &Path, cause: io::Error) -> EngineError {
        EngineError::target(&self.to.join(path), cause)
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
    /// The size of the files to keep or write.
    pub(super) bytes: u64,
    /// Whether the target has any of those files.
    pub(super) has_old_files: bool,
    /// See [`RestorePlan::case_collision`].
    case_collision: Option<PathBuf>,
}

/// A restore that has passed its checks, and has not changed the target yet.
pub struct RestorePlan<'a> {
    request: Request<'a>,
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
            source,
            layout,
            selection: Selection::parse(&options.paths)?,
            to: to.to_owned(),
            options: options.clone(),
            volume: Volume::at(to),
            user: User {
                uid: geteuid().as_raw(),
                capabilities: capabilities(None).map_or(CapabilitySet::empty(), |sets| sets.effective),
            },
        };

        let summary = check::run(&request, snapshot)?;
        Ok(Self {
            request,
            summary,
            progress: progress.clone(),
        })
    }

    /// Makes this the plan for a volume that has `bytes` of room for second copies.
    #[cfg(test)]
    pub(super) fn set_spare_bytes(&mut self, bytes: u64) {
        self.summary.budget.spare_bytes = bytes;
    }

    /// The first relative path that differs only in case from another one of the restore. A volume that ignores case would
    /// merge the two.
    #[must_use]
    pub fn case_collision(&self) -> Option<&Path> {
        self.summary.case_collision.as_deref()
    }

    /// Changes the target. Written contents are not read back.
    ///
    /// # Errors
    /// The class names the origin: the target, damaged data or unreachable storage. The target may be partly written.
    pub fn execute(self, on_resumable: OnResumable<'_>) -> Result<Restored, EngineError> {
        writer::run(&self.request, &self.summary, &self.progress, on_resumable)
    }
}
