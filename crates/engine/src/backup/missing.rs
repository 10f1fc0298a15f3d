//! Finds the files that existed throughout a backup of a live volume, but are not in it (`docs/design/engines.md#missing-files`).

use super::changes::{Changes, changed};
use super::exclusions::is_cache;
use super::stored;
use crate::files::Reader;
use crate::{EngineError, SnapshotInfo};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Tag with the number of missing files, which count as failed.
pub(crate) const TAG_MISSING: &str = "holdfast-missing";

/// The directories that a scan has found, each with the names in it. To save memory, those are joined with `/`.
#[derive(Debug, Default)]
pub(super) struct Names(pub(super) Vec<(PathBuf, Vec<u8>)>);

impl Names {
    pub(super) fn add(&mut self, path: &Path) {
        let directory = path.parent().unwrap_or(path).as_os_str();
        let name = path.file_name().unwrap_or_default().as_bytes();
        match self.0.last_mut() {
            Some((last, names)) if last.as_os_str() == directory => names.extend(b"/".iter().chain(name)),
            Some(_) | None => self.0.push((directory.into(), name.to_vec())),
        }
    }
}

/// Logs and counts the entries that the new `snapshot` of `root` lacks. A listing can only miss an entry that was
/// replaced, which gives it and its directory a later ctime than any that the scan has seen.
pub(crate) fn count<R: Reader>(
    open: impl FnOnce() -> Result<R, EngineError>,
    snapshot: &SnapshotInfo,
    root: &Path,
    scan: &Changes,
) -> Result<usize, EngineError> {
    let scanned = scan.newest.min(Some(snapshot.start));
    let is_touched = |path: &Path| {
        let found = path.symlink_metadata();
        found.is_ok_and(|found| {
            changed(&found) > scanned && (found.is_file() || found.is_dir() || found.is_symlink())
        })
    };

    let mut paths = Vec::new();
    for (directory, names) in scan.names.0.iter().filter(|(path, _)| is_touched(path)) {
        let names = names.split(|byte| *byte == b'/').map(OsStr::from_bytes);
        let entries = names.map(|name| directory.join(name));
        paths.extend(entries.filter(|path| is_touched(path) && !is_cache(path)));
    }
    if paths.is_empty() {
        return Ok(0);
    }

    let mut missing: BTreeSet<_> = paths.iter().map(PathBuf::as_path).collect();
    for (path, _) in stored::entries(&open()?, snapshot, root, missing.clone())? {
        missing.remove(path);
    }
    Ok(count_existing(missing))
}

/// Logs and counts those of the `missing` entries that exist for a second. A journal or a lock file that comes and goes has not
/// existed throughout the backup.
pub(crate) fn count_existing(mut missing: BTreeSet<&Path>) -> usize {
    let started = Instant::now();
    while !missing.is_empty() && started.elapsed() < Duration::from_secs(1) {
        std::thread::sleep(Duration::from_millis(5));
        missing.retain(|path| path.symlink_metadata().is_ok());
    }
    for path in &missing {
        eprintln!("the backup lacks {path:?}, which was replaced while its directory was read");
    }
    missing.len()
}

/// The value of [`TAG_MISSING`].
pub(crate) fn recorded(tags: &BTreeMap<String, String>) -> u64 {
    tags.get(TAG_MISSING)
        .map_or(0, |count| count.parse().unwrap_or(1))
}
