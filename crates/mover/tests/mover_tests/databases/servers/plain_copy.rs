//! Copies a live volume without any care, to show that a load can tear a copy.

use super::empty_target;
use crate::support::Fixture;
use std::collections::HashMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

/// Stands in for the time that a larger volume takes.
const DURATION: Duration = Duration::from_secs(2);
const CHUNK: u64 = 256 << 10;

/// Replaces the volume `target` with the files of `source`, which it reads in a random order.
pub fn take(fixture: &Fixture) {
    empty_target(fixture);
    let mut files = HashMap::new();
    copy_directories(&fixture.path("source"), &fixture.path("target"), &mut files);

    let chunks: u64 = files.values().map(|(_, file)| file.len() / CHUNK + 1).sum();
    let pause = DURATION / u32::try_from(chunks).unwrap();
    for (from, (to, metadata)) in files {
        let Ok(source) = File::open(from) else { continue };
        let mut target = File::create(&to).unwrap();
        // Up to the listed size, because a log can grow faster than it is read.
        for _ in 0..=metadata.len() / CHUNK {
            io::copy(&mut (&source).take(CHUNK), &mut target).unwrap();
            thread::sleep(pause);
        }
        set_access(&to, &metadata);
    }
}

/// Adds the target and the metadata of each file to `files`.
fn copy_directories(from: &Path, to: &Path, files: &mut HashMap<PathBuf, (PathBuf, Metadata)>) {
    for entry in fs::read_dir(from).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        let target = to.join(entry.file_name());
        if metadata.is_dir() {
            fs::create_dir(&target).unwrap();
            set_access(&target, &metadata);
            copy_directories(&entry.path(), &target, files);
        } else {
            files.insert(entry.path(), (target, metadata));
        }
    }
}

fn set_access(path: &Path, like: &Metadata) {
    chown(path, Some(like.uid()), Some(like.gid())).unwrap();
    fs::set_permissions(path, like.permissions()).unwrap();
}
