//! Finds the entries that match a name or a pattern, in every directory of several snapshots.

use crate::tree::{self, Node};
use holdfast_engine::files::{Entry, Reader};
use holdfast_engine::{EngineError, SnapshotInfo};
use holdfast_protocol::pattern::Pattern;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

/// The directories of one depth, by path and object ID.
type Level<'a> = BTreeMap<(PathBuf, OsString), SharedDirectory<'a>>;

/// A directory that has the same path and contents in all of these snapshots.
struct SharedDirectory<'a> {
    path: PathBuf,
    entry: Entry,
    snapshots: Vec<&'a SnapshotInfo>,
}

/// Visits each matching entry of each snapshot. A directory that several snapshots share is read once.
pub(super) fn search(
    reader: &dyn Reader,
    snapshots: &[SnapshotInfo],
    pattern: &Pattern,
    mut visit: impl FnMut(&SnapshotInfo, &Node) -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    let mut next = Level::new();
    for snapshot in snapshots {
        add(&mut next, PathBuf::new(), reader.root(snapshot), &[snapshot]);
    }

    while !next.is_empty() {
        let level: Vec<_> = std::mem::take(&mut next).into_values().collect();
        let directories: Vec<_> = level.iter().map(|directory| &directory.entry).collect();

        reader.directories(&directories, &mut |index, entries| {
            let parent = &level[index];
            let is_match =
                |entry: &Entry| pattern.matches(parent.path.join(&entry.name).as_os_str().as_encoded_bytes());
            for node in tree::nodes(reader, &parent.path, &entries, is_match)? {
                for snapshot in &parent.snapshots {
                    visit(snapshot, &node)?;
                }
            }
            for entry in entries.into_iter().filter(Entry::is_directory) {
                add(&mut next, parent.path.join(&entry.name), entry, &parent.snapshots);
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn add<'a>(level: &mut Level<'a>, path: PathBuf, entry: Entry, snapshots: &[&'a SnapshotInfo]) {
    let key = (path.clone(), entry.object.clone());
    let directory = level.entry(key).or_insert(SharedDirectory {
        path,
        entry,
        snapshots: Vec::new(),
    });
    directory.snapshots.extend(snapshots);
}
