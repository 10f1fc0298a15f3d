//! Predicts what a restore does to the files that its target has: how much it deletes, and what a Kopia backup of the target
//! could not bring back (`docs/design/writer.md#what-an-undo-cannot-bring-back`).
//!
//! Entries that cannot be read are left out. The application may have deleted them, and otherwise they fail the safety backup.

use super::{Action, Change, Comparison, RestorePlan, Step};
use crate::attributes::explicit;
use crate::backup::survey;
use crate::files::Entry;
use crate::restore::PlanError;
use crate::restore::local::has_size_and_time;
use crate::restore::target::Handle;
use crate::restore::walk::{MANY_DIRECTORIES, Visit};
use crate::{is_in_system_directory, is_marker};
use holdfast_protocol::restore::{AffectedFiles, AttributeLoss, ExpectedChanges, Losses, Rejection};
use parking_lot::Mutex;
use rayon::prelude::*;
use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

impl RestorePlan<'_> {
    /// Inspects the whole target, without changing it. Losses are counted only if `attribute_loss` is set.
    ///
    /// # Errors
    /// A rejection if attributes or ACLs would be lost although that is not allowed. Otherwise if the backup or the target's
    /// root cannot be read.
    pub fn expected_changes(
        &self,
        attribute_loss: Option<AttributeLoss>,
    ) -> Result<ExpectedChanges, PlanError> {
        let request = &self.request;
        let root = Handle::root(&request.to).map_err(|cause| request.failed(Path::new(""), cause))?;

        let scan = Scan {
            root: &root,
            deletions: self.summary.deletions.iter().map(PathBuf::as_path).collect(),
            counts_losses: attribute_loss.is_some(),
            totals: Mutex::default(),
        };
        let Totals {
            mut changes,
            may_lose_more,
        } = scan.run();

        if may_lose_more {
            self.count_replacements(&root, &mut changes.losses)?;
        }

        if attribute_loss == Some(AttributeLoss::Reject) && changes.losses.attributes.count > 0 {
            return Err(rejection(&changes.losses.attributes));
        }
        Ok(changes)
    }

    /// Adds what the existing entries lose in the steps that the writer will take.
    fn count_replacements(&self, root: &Handle, losses: &mut Losses) -> Result<(), PlanError> {
        let mut comparison = Comparison::new(&self.request, Some(&self.summary));

        self.request
            .walk(&HashSet::new())
            .run(MANY_DIRECTORIES, &mut |visit| {
                let Visit::Enter(path, entries) = visit else {
                    return Ok(());
                };
                let Ok(directory) = root.directory(path) else {
                    return Ok(());
                };

                comparison.changes(path, &directory, entries, &mut |change| {
                    if let Change::Step(step) = change
                        && let Some(found) = &step.found
                    {
                        lost_in(&step, found, &directory.child(&step.entry.name)).add_to(losses, &step.path);
                    }
                    Ok(())
                })
            })
    }
}

fn rejection(AffectedFiles { count, example }: &AffectedFiles) -> PlanError {
    let problem = format!(
        "files would lose extended attributes or ACLs that the safety backup cannot store ({count}, such as {example})"
    );
    let remedy = "To be able to undo that, put a Restic repository first in the policy. To lose them for good, add \
        --allow-attribute-loss (spec.options.allowAttributeLoss)";
    PlanError::rejected(Rejection::TargetUnsuitable, problem, remedy)
}

/// What a Kopia backup of one entry lacks.
#[derive(Default)]
struct Unstored {
    attributes: Vec<OsString>,
    has_hard_links: bool,
    /// A socket does not count, because its server creates it again.
    is_special: bool,
}

impl Unstored {
    fn of(location: &Path, found: &Metadata) -> Self {
        let kind = found.file_type();
        Self {
            attributes: explicit::names(location),
            has_hard_links: !found.is_dir() && found.nlink() > 1,
            is_special: kind.is_fifo() || kind.is_block_device() || kind.is_char_device(),
        }
    }

    fn is_empty(&self) -> bool {
        self.attributes.is_empty() && !self.has_hard_links && !self.is_special
    }

    /// Records that the entry at the relative `path` is replaced or deleted.
    fn add_to(&self, losses: &mut Losses, path: &Path) {
        if !self.attributes.is_empty() {
            add(&mut losses.attributes, path);
        }
        if self.has_hard_links {
            add(&mut losses.hard_links, path);
        }
        if self.is_special {
            add(&mut losses.special_files, path);
        }
    }
}

fn add(files: &mut AffectedFiles, path: &Path) {
    if files.count == 0 {
        files.example = survey::display(Path::new(""), path);
    }
    files.count += 1;
}

/// Adds up the target's files and the deletions. Reads nothing from the repository.
struct Scan<'a> {
    root: &'a Handle,
    deletions: HashSet<&'a Path>,
    counts_losses: bool,
    totals: Mutex<Totals>,
}

#[derive(Default)]
struct Totals {
    changes: ExpectedChanges,
    /// Whether an entry that is not deleted has something to lose.
    may_lose_more: bool,
}

#[derive(Default)]
struct Directory {
    path: PathBuf,
    is_deleted: bool,
}

impl Scan<'_> {
    fn run(self) -> Totals {
        // One level at a time, because recursion could overflow the stack.
        let mut level = vec![Directory::default()];
        while !level.is_empty() {
            level = level
                .par_iter()
                .flat_map_iter(|directory| self.add_directory(directory))
                .collect();
        }
        self.totals.into_inner()
    }

    /// Returns the subdirectories.
    fn add_directory(&self, directory: &Directory) -> Vec<Directory> {
        let Ok(handle) = self.root.directory(&directory.path) else {
            return Vec::new();
        };
        let names = handle.names().unwrap_or_default();
        names
            .iter()
            .filter_map(|name| self.add_entry(directory, &handle, name))
            .collect()
    }

    /// Returns the entry if it is a directory to scan.
    fn add_entry(&self, parent: &Directory, handle: &Handle, name: &OsStr) -> Option<Directory> {
        let path = parent.path.join(name);
        // A provisional marker is a link that shows the size and the attributes of another file.
        if is_marker(name) || is_in_system_directory(&path) {
            return None;
        }

        let found = handle.find(name).ok()??;
        let bytes = if found.is_file() { found.len() } else { 0 };
        let is_deleted = parent.is_deleted || self.deletions.contains(path.as_path());
        let unstored = if self.counts_losses {
            Unstored::of(&handle.child(name), &found)
        } else {
            Unstored::default()
        };

        let mut totals = self.totals.lock();
        let changes = &mut totals.changes;
        changes.current_bytes = changes.current_bytes.saturating_add(bytes);
        if is_deleted {
            changes.deleted_files += u64::from(!found.is_dir());
            changes.deleted_bytes = changes.deleted_bytes.saturating_add(bytes);
            unstored.add_to(&mut changes.losses, &path);
        } else {
            totals.may_lose_more |= !unstored.is_empty();
        }

        found.is_dir().then_some(Directory { path, is_deleted })
    }
}

/// What the entry `found` at `location` loses in `step`, or in the undo of that step.
fn lost_in(step: &Step, found: &Metadata, location: &Path) -> Unstored {
    let entry = &step.entry;
    let is_unchanged = found.is_dir() || has_size_and_time(found, entry);
    let mut lost = Unstored::of(location, found);

    // The undo replaces a changed file again, and then drops even the attributes that this step restores.
    if is_unchanged {
        lost.attributes
            .retain(|name| !has_same_value(entry, location, name));
    }

    let keeps_links = match step.action {
        Action::Update(_) => step.looks_unchanged(),
        Action::Nothing | Action::CreateDirectory | Action::Link(_) => is_unchanged,
    };
    lost.has_hard_links &= !keeps_links;
    lost
}

/// Whether the attribute `name` has the same value in the `entry` to restore and on the entry at `location`.
fn has_same_value(entry: &Entry, location: &Path, name: &OsStr) -> bool {
    let stored = entry.attributes.iter().find(|attribute| attribute.name == name);
    let current = xattr::get(location, name).ok().flatten();
    stored.is_some_and(|stored| current.as_ref() == Some(&stored.value))
}
