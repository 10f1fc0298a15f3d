//! Chooses the planned changes that make room for the marker file on a full volume (`docs/design/writer.md#full-volumes`).

use super::decide::{Action, Method, Step};
use crate::backup::survey::allocated;
use crate::is_marker;
use crate::restore::local::has_size_and_time;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// With this many free bytes, every filesystem can create a file.
const ENOUGH_BYTES: u64 = 1 << 20;
/// The number of changes of each kind that a plan keeps.
const LIMIT: usize = 256;

/// A change to the entry at a relative path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::restore) enum FirstChange {
    Delete(PathBuf),
    /// Gives the file this length in bytes.
    Truncate(PathBuf, u64),
}

/// The least one is the best: the smallest change that frees enough, or else the largest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    lacking_bytes: u64,
    freed_bytes: u64,
    /// The contents of a directory precede it.
    change: Reverse<FirstChange>,
}

#[derive(Default)]
struct BestChanges(BTreeSet<Candidate>);

impl BestChanges {
    fn add(&mut self, change: FirstChange, freed_bytes: u64) {
        self.0.insert(Candidate {
            lacking_bytes: ENOUGH_BYTES.saturating_sub(freed_bytes),
            freed_bytes,
            change: Reverse(change),
        });
        if self.0.len() > LIMIT {
            self.0.pop_last();
        }
    }

    fn add_deletion(&mut self, path: &Path, found: &Metadata) {
        let is_only_name = !found.is_dir() && found.nlink() == 1;
        let freed_bytes = if is_only_name { allocated(found) } else { 0 };
        self.add(FirstChange::Delete(path.to_owned()), freed_bytes);
    }

    fn iter(&self) -> impl Iterator<Item = FirstChange> {
        self.0.iter().map(|candidate| candidate.change.0.clone())
    }
}

/// The checks collect these, so that no request to the repository comes between the first change and the marker.
#[derive(Default)]
pub(in crate::restore) struct FirstChanges {
    extra: BestChanges,
    grown: BestChanges,
    replaced: BestChanges,
}

impl FirstChanges {
    /// Considers an entry that the backup lacks.
    pub(super) fn add_deletion(&mut self, path: &Path, found: &Metadata) {
        self.extra.add_deletion(path, found);
    }

    /// Considers the existing entry of a step that updates it.
    pub(super) fn add_step(&mut self, step: &Step) {
        let Step { path, entry, .. } = step;
        let Some(found) = &step.found else { return };
        if has_size_and_time(found, entry) {
            return;
        }

        let is_patched = matches!(step.action, Action::Update(update) if update.method == Method::Patch);
        if is_patched && found.len() > entry.size {
            let excess = allocated(found).min(found.len() - entry.size);
            self.grown
                .add(FirstChange::Truncate(path.clone(), entry.size), excess);
        }
        self.replaced.add_deletion(path, found);
    }

    /// The changes in the order in which to try them. `deletions` are all outermost entries that the backup lacks.
    pub fn iter(&self, deletions: &[PathBuf]) -> impl Iterator<Item = FirstChange> {
        let other_extra = deletions.iter().cloned().map(FirstChange::Delete);
        let extra = self.extra.iter().chain(other_extra);
        let all = extra.chain(self.grown.iter()).chain(self.replaced.iter());

        // An earlier marker has to stay until the new one exists.
        all.filter(|(FirstChange::Delete(path) | FirstChange::Truncate(path, _))| !is_marker(path))
    }
}
