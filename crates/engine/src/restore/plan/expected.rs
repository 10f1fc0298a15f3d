//! Predicts how many of its target's files a restore deletes and replaces.

use super::Step;
use crate::backup::survey;
use crate::restore::local::has_size_and_time;
use crate::{is_in_system_directory, is_marker};
use holdfast_protocol::restore::{DELETED_EXAMPLES_LIMIT, ExpectedChanges};
use std::fs::Metadata;
use std::path::Path;

/// Adds up the existing entries that the checks visit.
#[derive(Default)]
pub(super) struct Prediction {
    pub(super) changes: ExpectedChanges,
}

impl Prediction {
    /// Counts the entry that `step` finds, if any.
    pub(super) fn add_step(&mut self, step: &Step) {
        let Some(found) = &step.found else { return };
        if !is_application_data(&step.path) {
            return;
        }

        let changes = &mut self.changes;
        changes.current_bytes = changes.current_bytes.saturating_add(file_bytes(found));
        changes.replaced_files += u64::from(!found.is_dir() && !has_size_and_time(found, &step.entry));
    }

    /// Counts the deletion of the entry `found` at the relative `path`, without its contents.
    pub(super) fn add_deletion(&mut self, path: &Path, found: &Metadata) {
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
    }
}

fn is_application_data(path: &Path) -> bool {
    // A provisional marker is a link that shows the size and the attributes of another file.
    !is_marker(path) && !is_in_system_directory(path)
}

fn file_bytes(found: &Metadata) -> u64 {
    if found.is_file() { found.len() } else { 0 }
}

/// The path as its owner would recognize it in any script, with unprintable characters escaped.
fn example(path: &Path) -> String {
    survey::end_of(holdfast_protocol::text::escape(
        path.as_os_str().as_encoded_bytes(),
    ))
}
