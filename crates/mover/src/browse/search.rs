//! Finds the entries that match a name or a pattern, in every directory of several snapshots.

use globset::{Glob, GlobBuilder, GlobSet, GlobSetBuilder};
use holdfast_engine::files::{Entry, Reader};
use holdfast_engine::{EngineError, SnapshotInfo};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The directories of one depth, by path and object ID.
type Level<'a> = BTreeMap<(PathBuf, OsString), SharedDirectory<'a>>;

/// A directory that has the same path and contents in all of these snapshots.
struct SharedDirectory<'a> {
    path: PathBuf,
    entry: Entry,
    snapshots: Vec<&'a SnapshotInfo>,
}

/// Compiles a pattern. As in `.gitignore`, one without a slash matches in every directory. The text also matches
/// literally, because file names can contain brackets.
pub(super) fn compile(pattern: &str) -> Result<GlobSet, globset::Error> {
    let prefix = if pattern.contains('/') { "" } else { "**/" };
    let relative = crate::tree::relative(pattern).to_string_lossy().into_owned();

    let mut set = GlobSetBuilder::new();
    set.add(glob(prefix, &globset::escape(&relative))?);
    if let Ok(wildcards) = glob(prefix, &relative) {
        set.add(wildcards);
    }
    set.build()
}

fn glob(prefix: &str, pattern: &str) -> Result<Glob, globset::Error> {
    GlobBuilder::new(&format!("{prefix}{pattern}"))
        .literal_separator(true)
        .build()
}

/// Visits each matching entry of each snapshot. A directory that several snapshots share is read once.
pub(super) fn search(
    reader: &dyn Reader,
    snapshots: &[SnapshotInfo],
    pattern: &GlobSet,
    mut visit: impl FnMut(&SnapshotInfo, &Path, &Entry) -> Result<(), EngineError>,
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
            for entry in entries {
                let path = parent.path.join(&entry.name);
                if pattern.is_match(&path) {
                    for snapshot in &parent.snapshots {
                        visit(snapshot, &path, &entry)?;
                    }
                }
                if entry.is_directory() {
                    add(&mut next, path, entry, &parent.snapshots);
                }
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
