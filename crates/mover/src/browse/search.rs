//! Finds the entries that match a name or a pattern, in every directory of several snapshots.

use globset::{GlobBuilder, GlobSet, GlobSetBuilder};
use holdfast_engine::files::{Entry, Reader};
use holdfast_engine::{EngineError, SnapshotInfo};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The directories of one depth by path and contents, each with the snapshots that have it.
type Level<'a> = BTreeMap<(PathBuf, OsString), (Entry, Vec<&'a SnapshotInfo>)>;

/// Compiles a pattern. As in `.gitignore`, one without a slash matches in every directory. The text also matches
/// literally, because file names can contain brackets.
pub(super) fn compile(pattern: &str) -> Result<GlobSet, globset::Error> {
    let prefix = if pattern.contains('/') { "" } else { "**/" };
    let relative = crate::tree::relative(pattern).to_string_lossy().into_owned();
    let glob = |text: &str| {
        GlobBuilder::new(&format!("{prefix}{text}"))
            .literal_separator(true)
            .build()
    };
    let mut set = GlobSetBuilder::new();
    set.add(glob(&globset::escape(&relative))?);
    if let Ok(wildcards) = glob(&relative) {
        set.add(wildcards);
    }
    set.build()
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
        let level: Vec<_> = std::mem::take(&mut next).into_iter().collect();
        let directories: Vec<_> = level.iter().map(|(_, (directory, _))| directory).collect();
        reader.directories(&directories, &mut |index, entries| {
            let ((parent, _), (_, snapshots)) = &level[index];
            for entry in entries {
                let path = parent.join(&entry.name);
                if pattern.is_match(&path) {
                    snapshots
                        .iter()
                        .try_for_each(|snapshot| visit(snapshot, &path, &entry))?;
                }
                if entry.is_directory() {
                    add(&mut next, path, entry, snapshots);
                }
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn add<'a>(level: &mut Level<'a>, path: PathBuf, directory: Entry, snapshots: &[&'a SnapshotInfo]) {
    let key = (path, directory.object.clone());
    let (_, known) = level.entry(key).or_insert((directory, Vec::new()));
    known.extend(snapshots);
}
