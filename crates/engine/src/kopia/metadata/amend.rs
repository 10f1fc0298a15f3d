//! Decides which records describe the entries that an application changed while kopia read a live volume.

use super::records::{Record, Records, size_and_time};
use crate::backup::stored;
use crate::files::Entry;
use crate::source::Source;
use crate::{EngineError, SnapshotInfo};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The paths under `root` whose records differ between two scans.
pub(super) fn changed_paths(root: &Path, before: &Records, after: &Records) -> Vec<PathBuf> {
    let directories: BTreeSet<_> = before.0.keys().chain(after.0.keys()).collect();
    let mut paths = Vec::new();
    for directory in directories
        .into_iter()
        .filter(|key| before.0.get(*key) != after.0.get(*key))
    {
        let [old, new] = [before, after].map(|records| records.get(Path::new(directory)));
        let names = old.keys().chain(new.keys());
        let changed = names.filter(|name| !name.is_empty() && old.get(*name) != new.get(*name));
        paths.extend(changed.map(|name| root.join(directory).join(name)));
    }
    paths
}

/// The records from `before` the backup, with those of the `changed` paths replaced by what fits the `snapshot`.
pub(super) fn amend(
    source: &dyn Source,
    snapshot: &SnapshotInfo,
    root: &Path,
    before: &Records,
    changed: &[PathBuf],
) -> Result<Records, EngineError> {
    let device = root.metadata().map_or(0, |found| found.dev());
    let mut directories = BTreeMap::new();

    for (path, entry) in stored::entries(source, snapshot, root, changed.iter().map(PathBuf::as_path))? {
        let directory = path.parent().and_then(|parent| parent.strip_prefix(root).ok());
        let (Some(directory), Ok(found), None) = (directory, path.symlink_metadata(), entry.special) else {
            continue;
        };
        let records = directories
            .entry(directory)
            .or_insert_with(|| before.get(directory));

        let has_contents = || stored::have_contents(source, &[(path, entry.clone())]).unwrap_or(false);
        let now = Record::read(path, &found, device);
        let record = choose(records.remove(&entry.name), now, &entry, has_contents);
        records.insert(entry.name, record);
    }

    let mut amended = before.clone();
    for (directory, records) in directories {
        amended.insert(directory, &records);
    }
    Ok(amended)
}

/// The record for the `entry` that kopia stored after the `earlier` record was read, and before `now`.
fn choose(earlier: Option<Record>, now: Record, entry: &Entry, has_contents: impl Fn() -> bool) -> Record {
    let (_, modified) = size_and_time(entry);
    let fitted = |record| Record {
        size_and_time: Some(size_and_time(entry)),
        ..record
    };
    let is_same = |earlier: &Record| {
        (earlier.inode, earlier.created) == (now.inode, now.created)
            // An application that saves by renaming can replace a file any number of times.
            || (earlier.attributes == now.attributes && !earlier.is_linked)
    };

    // A replacement can have the size and time of the entry that it replaces.
    let fits_both = now.describes(entry) && earlier.as_ref().is_some_and(|earlier| earlier.describes(entry));

    match earlier {
        Some(earlier) if is_same(&earlier) => fitted(earlier),
        None if entry.is_directory() && now.created.is_some_and(|created| created <= modified) => fitted(now),
        _ if now.describes(entry)
            && if entry.is_file() {
                has_contents()
            } else {
                !fits_both
            } =>
        {
            now
        }
        Some(earlier) if earlier.describes(entry) && (entry.is_file() || !fits_both) => earlier,
        earlier => Record {
            size_and_time: None,
            attributes: earlier
                .into_iter()
                .flat_map(|earlier| earlier.attributes)
                .chain(now.attributes)
                .collect(),
            ..now
        },
    }
}
