//! Tests that the order in which an engine has packed the files does not multiply the downloads.

use super::memory::{Backup, CHUNKS_PER_PACK};
use super::rollback;
use crate::restore::writer::Limits;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use tempfile::tempdir;

const PACKS: usize = 24;
const FILES: usize = PACKS * CHUNKS_PER_PACK;
/// The files fill twelve batches, and about as many runs of the temporary file.
const LIMITS: Limits = Limits {
    batch_steps: 2 * CHUNKS_PER_PACK,
    memory_bytes: 1_000,
    file_bytes: u64::MAX,
};

/// The directory and the name of each file, in the order of the packs. Neighbours there are far apart by name.
fn files() -> impl Iterator<Item = (String, String)> {
    let numbers = (0..FILES).map(|position| position * 37 % FILES);
    numbers.map(|number| ((number % 2).to_string(), format!("{number:02}")))
}

/// Each file contains its name.
fn scattered_backup() -> Backup {
    let mut backup = Backup::default();
    backup.add_directory("", "0");
    backup.add_directory("", "1");
    for (directory, name) in files() {
        backup.add_file(&directory, &name, name.as_bytes());
    }
    backup
}

/// Restores and checks the files, and returns the number of requests.
fn restore(backup: &Backup, target: &Path, limits: Limits) -> usize {
    let mut plan = backup.plan(target, &rollback()).unwrap();
    plan.set_limits(limits);
    plan.execute().unwrap();

    for (directory, name) in files() {
        assert_eq!(
            fs::read_to_string(target.join(directory).join(&name)).unwrap(),
            name
        );
    }
    backup.requests.swap(0, SeqCst)
}

#[test]
fn each_pack_is_requested_once_although_its_files_are_in_many_batches() {
    let target = tempdir().unwrap();
    let backup = scattered_backup();
    assert_eq!(restore(&backup, target.path(), LIMITS), PACKS);

    for (directory, name) in files().take(FILES / 2) {
        fs::write(target.path().join(directory).join(name), "changed").unwrap();
    }
    assert_eq!(restore(&backup, target.path(), LIMITS), PACKS / 2);
}

#[test]
fn lack_of_temporary_space_costs_only_requests() {
    let mut backup = scattered_backup();
    backup.add_file("", "first", b"linked").info.hard_link = Some((1, 1));
    backup.add_file("1", "second", b"linked").info.hard_link = Some((1, 1));

    let requests = [u64::MAX, 1_200, 0].map(|file_bytes| {
        let target = tempdir().unwrap();
        let requests = restore(&backup, target.path(), Limits { file_bytes, ..LIMITS });
        assert_eq!(target.path().join("first").metadata().unwrap().nlink(), 2);
        requests
    });
    assert!(requests.is_sorted_by(|a, b| a < b), "{requests:?}");
}
