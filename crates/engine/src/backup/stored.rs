//! Compares files of a volume with what a snapshot has stored at their paths.

use crate::files::{self, Entry, Reader, failed};
use crate::restore::have_chunks;
use crate::source::Source;
use crate::{EngineError, SnapshotInfo};
use sha2::{Digest as _, Sha256};
use std::collections::HashSet;
use std::io::{self, Read as _, Write};
use std::path::Path;

/// The entries that `snapshot` has at the `paths` below the volume's `root`, in any order. Reads only the directories
/// that lead to them.
pub(crate) fn entries<'a>(
    reader: &dyn Reader,
    snapshot: &SnapshotInfo,
    root: &Path,
    paths: impl IntoIterator<Item = &'a Path>,
) -> Result<Vec<(&'a Path, Entry)>, EngineError> {
    // The snapshot's names are untrusted. They only select among the `paths`, and each at most once.
    let mut paths: HashSet<&Path> = paths.into_iter().collect();
    let parents = paths.iter().copied().flat_map(|path| path.ancestors().skip(1));
    let mut directories: HashSet<&Path> = parents.collect();

    let mut found = Vec::new();
    files::walk(reader, snapshot, &mut |relative, entry| {
        let path = root.join(relative);
        found.extend(paths.take(path.as_path()).map(|path| (path, entry.clone())));
        entry.is_directory() && directories.remove(path.as_path())
    })?;
    Ok(found)
}

/// Whether every local file or symlink has the contents of its entry. Downloads the files only if the source cannot compare chunks.
pub(crate) fn have_contents(source: &dyn Source, files: &[(&Path, Entry)]) -> Result<bool, EngineError> {
    let (paths, entries): (Vec<_>, Vec<_>) = files.iter().map(|(path, entry)| (*path, entry)).unzip();
    if source.capabilities().can_compare {
        return have_chunks(source, &paths, &entries);
    }

    let mut local = Checksum::default();
    for (path, entry) in files {
        let copied = match path.read_link() {
            Ok(target) => io::copy(&mut target.as_os_str().as_encoded_bytes(), &mut local),
            Err(_) => {
                super::sample::open(path).and_then(|file| io::copy(&mut file.take(entry.size), &mut local))
            }
        };
        copied.map_err(|cause| failed(&format!("{path:?}: {cause}")))?;
    }

    let mut stored = Checksum::default();
    source.contents(&entries, &mut stored)?;

    Ok(local.0.finalize() == stored.0.finalize())
}

#[derive(Default)]
struct Checksum(Sha256);

impl Write for Checksum {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.update(data);
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
