//! Decides which records describe the entries that an application changed while kopia read a live volume.

use super::records::{Record, Records, passes_on_acl, size_and_time, stored_name};
use crate::backup::stored;
use crate::files::Entry;
use crate::source::Source;
use crate::{EngineError, SnapshotInfo};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The records from `before` the backup, with those that differ `after` it replaced by what fits the `snapshot`.
pub(super) fn amend(
    source: &dyn Source,
    snapshot: &SnapshotInfo,
    root: &Path,
    before: &Records,
    after: &Records,
) -> Result<Records, EngineError> {
    let all: BTreeSet<_> = before.0.keys().chain(after.0.keys()).collect();
    let mut directories = BTreeMap::new();
    // The directory and the name of each changed entry, by the path that kopia would store.
    let mut changed = HashMap::new();

    for directory in all
        .into_iter()
        .filter(|key| before.0.get(*key) != after.0.get(*key))
    {
        let [mut old, new] = [before, after].map(|records| records.get(Path::new(directory)));
        for name in old
            .keys()
            .chain(new.keys())
            .filter(|name| old.get(*name) != new.get(*name))
        {
            let path = PathBuf::from(stored_name(Path::new(directory).join(name).as_os_str()));
            changed.extend((!name.is_empty()).then(|| (path, (Path::new(directory), name.clone()))));
        }
        // kopia has no entry for these.
        for (name, record) in new
            .into_iter()
            .filter(|(name, record)| name.is_empty() || record.special.is_some())
        {
            old.entry(name).or_insert(record);
        }
        directories.insert(Path::new(directory), old);
    }

    let device = root.metadata().map_or(0, |found| found.dev());
    let as_stored = SnapshotInfo {
        tags: BTreeMap::new(),
        ..snapshot.clone()
    };
    for (stored, entry) in stored::entries(
        source,
        &as_stored,
        Path::new(""),
        changed.keys().map(PathBuf::as_path),
    )? {
        let (directory, name) = &changed[stored];
        let path = root.join(directory).join(name);
        let (Ok(found), Some(records)) = (path.symlink_metadata(), directories.get_mut(directory)) else {
            continue;
        };

        let now = Record::read(&path, &found, device);
        let has_contents = || stored::have_contents(source, &[(&path, entry.clone())]).unwrap_or(false);
        let is_written_since = now.created.is_some_and(|time| time <= size_and_time(&entry).1);
        let is_new = is_written_since && (entry.is_directory() || passes_on_acl(records));
        let record = match records.remove(name) {
            // No entry had this name before, so kopia has read this one, even if it has changed since.
            None if is_new => fitted(now, &entry),
            earlier => choose(earlier, now, &entry, has_contents),
        };
        records.insert(name.clone(), record);
    }

    let mut amended = before.clone();
    for (directory, records) in directories {
        amended.insert(directory, &records);
    }
    Ok(amended)
}

fn fitted(record: Record, entry: &Entry) -> Record {
    Record {
        size_and_time: Some(size_and_time(entry)),
        ..record
    }
}

/// The record for the `entry` that kopia stored after the `earlier` record was read, and before `now`.
fn choose(earlier: Option<Record>, now: Record, entry: &Entry, has_contents: impl Fn() -> bool) -> Record {
    let is_same = |earlier: &Record| {
        (earlier.inode, earlier.created) == (now.inode, now.created)
            // An application that saves by renaming can replace a file any number of times.
            || (earlier.attributes == now.attributes && !earlier.is_linked)
    };

    // A replacement can have the size and time of the entry that it replaces.
    let fits_both = now.describes(entry) && earlier.as_ref().is_some_and(|earlier| earlier.describes(entry));
    let is_confirmed = || {
        if entry.is_file() {
            has_contents()
        } else {
            !fits_both
        }
    };

    match earlier {
        Some(earlier) if is_same(&earlier) => fitted(earlier, entry),
        _ if now.describes(entry) && is_confirmed() => now,
        Some(earlier) if earlier.describes(entry) && (entry.is_file() || !fits_both) => earlier,
        // Such a record describes no entry, and restricts this one if either candidate has an ACL.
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
