//! Predicts what a restore does to the files that its target has: how much it deletes and replaces, and what a Kopia backup of the target
//! could not bring back (`docs/design/writer.md#what-an-undo-cannot-bring-back`).

use super::{Action, Request, Step};
use crate::attributes::explicit;
use crate::backup::survey;
use crate::files::Entry;
use crate::restore::local::has_size_and_time;
use crate::restore::target::Handle;
use crate::restore::{EarlierAttempt, PlanError};
use crate::{is_in_system_directory, is_marker};
use holdfast_protocol::restore::{
    AffectedFiles, AttributeLoss, DELETED_EXAMPLES_LIMIT, ExpectedChanges, Losses, Rejection,
};
use std::ffi::{OsStr, OsString};
use std::fs::Metadata;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

/// Adds up the existing entries that the checks visit.
pub(super) struct Prediction {
    /// `None` if losses are not counted.
    attribute_loss: Option<AttributeLoss>,
    changes: ExpectedChanges,
}

impl Prediction {
    pub(super) fn new(request: &Request<'_>) -> Self {
        let attribute_loss = match request.options.earlier {
            EarlierAttempt::None => request.options.attribute_loss,
            // The first attempt has passed this check, and a refusal now would leave the volume half restored.
            EarlierAttempt::IntoEmptyTarget | EarlierAttempt::IntoExistingData => None,
        };
        Self {
            attribute_loss,
            changes: ExpectedChanges::default(),
        }
    }

    /// Counts the entry that `step` finds in `directory`, if any.
    pub(super) fn add_step(&mut self, step: &Step, directory: &Handle) {
        let Some(found) = &step.found else { return };
        if !is_application_data(&step.path) {
            return;
        }

        let changes = &mut self.changes;
        changes.current_bytes = changes.current_bytes.saturating_add(file_bytes(found));
        changes.replaced_files += u64::from(!found.is_dir() && !has_size_and_time(found, &step.entry));
        if self.attribute_loss.is_some() {
            lost_in(step, found, &directory.child(&step.entry.name)).add_to(&mut changes.losses, &step.path);
        }
    }

    /// Counts the deletion of the entry `found` at the relative `path`, without its contents. `directory` is its parent.
    pub(super) fn add_deletion(&mut self, path: &Path, found: &Metadata, directory: &Handle) {
        if !is_application_data(path) {
            return;
        }

        let changes = &mut self.changes;
        changes.current_bytes = changes.current_bytes.saturating_add(file_bytes(found));
        changes.deleted_bytes = changes.deleted_bytes.saturating_add(file_bytes(found));
        changes.deleted_files += u64::from(!found.is_dir());
        if !found.is_dir() && changes.deleted_examples.len() < DELETED_EXAMPLES_LIMIT {
            changes.deleted_examples.push(example(path));
        }
        if self.attribute_loss.is_some() {
            let location = directory.child(path.file_name().unwrap_or_default());
            Unstored::of(&location, found).add_to(&mut changes.losses, path);
        }
    }

    /// Returns the totals.
    ///
    /// # Errors
    /// A rejection if attributes or ACLs would be lost although that is not allowed.
    pub(super) fn finish(self) -> Result<ExpectedChanges, PlanError> {
        let lost = &self.changes.losses.attributes;
        if self.attribute_loss == Some(AttributeLoss::Reject) && lost.count > 0 {
            return Err(rejection(lost));
        }
        Ok(self.changes)
    }
}

fn is_application_data(path: &Path) -> bool {
    // A provisional marker is a link that shows the size and the attributes of another file.
    !is_marker(path) && !is_in_system_directory(path)
}

fn file_bytes(found: &Metadata) -> u64 {
    if found.is_file() { found.len() } else { 0 }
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

/// The path as its owner would recognize it in any script, with unprintable characters escaped.
fn example(path: &Path) -> String {
    survey::end_of(path.to_string_lossy().escape_debug().to_string())
}

fn add(files: &mut AffectedFiles, path: &Path) {
    if files.count == 0 {
        files.example = example(path);
    }
    files.count += 1;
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
