//! Chooses the planned changes that make room for the marker file on a full volume (`docs/design/writer.md#full-volumes`).

use super::MakeRoom;
use super::decide::Release;
use crate::is_marker;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs::Metadata;
use std::path::{Path, PathBuf};

/// With this many free bytes, every filesystem can create a file.
const ENOUGH_BYTES: u64 = 1 << 20;
/// The number of changes of each kind that a plan keeps.
const LIMIT: usize = 256;

/// The least one is the best: the smallest change that frees enough, or else the largest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    lacking_bytes: u64,
    freed_bytes: u64,
    /// The contents of a directory precede it.
    path: Reverse<PathBuf>,
    release: Release,
}

/// The checks collect these, so that no request to the repository comes between the first change and the marker.
#[derive(Default)]
pub(in crate::restore) struct FirstChanges {
    extra: BTreeSet<Candidate>,
    grown: BTreeSet<Candidate>,
    replaced: BTreeSet<Candidate>,
}

impl FirstChanges {
    /// Considers a change that `make_room` allows to the entry `found` at the relative `path`.
    pub(super) fn add(&mut self, make_room: MakeRoom, path: &Path, found: &Metadata, release: Release) {
        let best = match make_room {
            MakeRoom::No => &mut self.extra,
            MakeRoom::Shorten => &mut self.grown,
            MakeRoom::Delete => &mut self.replaced,
        };

        let freed_bytes = release.freed_bytes(found);
        best.insert(Candidate {
            lacking_bytes: ENOUGH_BYTES.saturating_sub(freed_bytes),
            freed_bytes,
            path: Reverse(path.to_owned()),
            release,
        });
        if best.len() > LIMIT {
            best.pop_last();
        }
    }

    /// The changes in the order in which to try them. `deletions` are all outermost entries that the backup lacks.
    pub fn iter<'a>(&'a self, deletions: &'a [PathBuf]) -> impl Iterator<Item = (&'a PathBuf, Release)> {
        let change = |candidate: &'a Candidate| (&candidate.path.0, candidate.release);
        let other_extra = deletions.iter().map(|path| (path, Release::Delete));
        let extra = self.extra.iter().map(change).chain(other_extra);
        let changed = self.grown.iter().chain(&self.replaced).map(change);

        // An earlier marker has to stay until the new one exists.
        extra.chain(changed).filter(|(path, _)| !is_marker(path))
    }
}
