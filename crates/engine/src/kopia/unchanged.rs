//! Proves which files of a volume a Kopia rollback need not write (`docs/design/writer.md#unchanged-files`).
//!
//! A safety backup has the present contents of every file, and records the volume's state. While that state is the same, the safety backup describes
//! the volume's contents, so the restore need not read them again.

use crate::backup::system_entries::SystemEntries;
use crate::files::{self, Entry, Reader};
use crate::source::ProvenFiles;
use crate::{
    BackupRequest, EarlierAttempt, EngineError, RestoreOptions, TAG_VOLUME_STATE, is_marker, whole_seconds,
};
use rayon::prelude::*;
use sha2::{Digest as _, Sha256};
use std::fmt::Display;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Makes a backup read every file that its first reading does not prove unchanged, and records the state of its source.
pub(super) fn read_every_file(request: &mut BackupRequest) {
    // The policy or a repair has asked for every file, without exception.
    if request.options.force_hash_percent.replace(100) == Some(100) {
        request.options.first_reading = None;
    }
    if let Ok(state) = volume_state(&request.read_from) {
        request.tags.insert(TAG_VOLUME_STATE.to_owned(), state);
    }
}

/// A hash of every entry under `root`, except the system directories. It includes each ctime, which the kernel updates
/// with every change and which no process can set.
fn volume_state(root: &Path) -> io::Result<String> {
    let mut state = 0;
    let system = SystemEntries::of(root);

    // One level at a time, because recursion could overflow the stack.
    let mut level = vec![PathBuf::new()];
    while !level.is_empty() {
        let scanned: io::Result<Vec<_>> = level
            .par_drain(..)
            .map(|path| directory_state(root, &path, &system))
            .collect();
        for directory in scanned? {
            state ^= directory.hash;
            level.extend(directory.subdirectories);
        }
    }

    Ok(format!("{state:032x}"))
}

struct DirectoryState {
    /// The hash of the directory's entries, in any order.
    hash: u128,
    /// Relative to the volume's root.
    subdirectories: Vec<PathBuf>,
}

fn directory_state(root: &Path, directory: &Path, system: &SystemEntries) -> io::Result<DirectoryState> {
    let mut state = 0;
    let mut subdirectories = Vec::new();

    for entry in fs::read_dir(root.join(directory))? {
        let entry = entry?;
        let path = directory.join(entry.file_name());
        if system.contains(&path) {
            continue;
        }

        let found = entry.metadata()?;
        let times = [
            found.ctime(),
            found.ctime_nsec(),
            found.mtime(),
            found.mtime_nsec(),
        ];
        state ^= hash(&path, format_args!("{} {} {times:?}", found.ino(), found.len()));
        if found.is_dir() {
            subdirectories.push(path);
        }
    }

    Ok(DirectoryState {
        hash: state,
        subdirectories,
    })
}

pub(super) fn hash(path: &Path, details: impl Display) -> u128 {
    let digest = Sha256::digest(
        [
            path.as_os_str().as_encoded_bytes(),
            format!("\0{details}").as_bytes(),
        ]
        .concat(),
    );
    digest[..16]
        .iter()
        .fold(0, |hash, byte| (hash << 8) | u128::from(*byte))
}

/// The files and symlinks of `to` that [`RestoreOptions::safety_backup`] describes. Empty without proof.
///
/// # Errors
/// If a directory of the safety backup cannot be read.
pub(super) fn proven_files(
    source: &dyn Reader,
    to: &Path,
    options: &RestoreOptions,
) -> Result<ProvenFiles, EngineError> {
    let mut proven = ProvenFiles::default();
    let Some(safety) = &options.safety_backup else {
        return Ok(proven);
    };

    // An application could change a file after the proof, and an earlier attempt has changed the state.
    if !options.exclusive || options.earlier != EarlierAttempt::None {
        return Ok(proven);
    }
    let recorded = safety.tags.get(TAG_VOLUME_STATE);
    if !recorded.is_some_and(|recorded| volume_state(to).is_ok_and(|state| state == *recorded)) {
        eprintln!("the volume may differ from its safety backup, which therefore proves no file unchanged");
        return Ok(proven);
    }

    let system = SystemEntries::of(to);
    let mut has_marker = false;
    files::walk(source, safety, &mut |path, entry| {
        has_marker |= is_marker(path);
        // The volume's state does not cover the system directories.
        if has_marker || system.contains(path) {
            return false;
        }

        match to.join(path).symlink_metadata() {
            Ok(found) if found.is_dir() && entry.is_directory() => return true,
            Ok(found) if looks_like(&found, entry) => proven.insert(path, entry),
            Ok(_) | Err(_) => {}
        }
        false
    })?;

    // After a failed restore, the safety backup may have read cached pages that never reached the storage.
    if has_marker {
        return Ok(ProvenFiles::default());
    }
    Ok(proven)
}

fn looks_like(found: &fs::Metadata, entry: &Entry) -> bool {
    found.len() == entry.size && Some(found.mtime()) == entry.info.modified.map(whole_seconds)
}
