//! Tests the plan and the writer without a repository.

#![allow(clippy::unwrap_used)]

mod hostile;
mod memory;
mod properties;

use super::source::ProvenFiles;
use super::*;
use crate::files::ExtendedAttribute;
use memory::{Backup, CHUNK_BYTES, CHUNKS_PER_PACK, Event, TIME, snapshot};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::Ordering::SeqCst;
use tempfile::tempdir;

/// One chunk for each byte of `fills`.
fn chunks(fills: &[u8]) -> Vec<u8> {
    fills.iter().flat_map(|fill| [*fill; CHUNK_BYTES]).collect()
}

/// A backup that has only `file`.
fn backup_of(fills: &[u8]) -> Backup {
    let mut backup = Backup::default();
    backup.add_file("", "file", &chunks(fills));
    backup
}

fn outage() -> EngineError {
    EngineError::new(ErrorClass::Unreachable, "cannot read", "outage", "Wait")
}

fn fail_at_chunk(backup: &mut Backup, fill: u8, error: EngineError) {
    backup.before_each(move |event| {
        if event == Event::Deliver(&chunks(&[fill])) {
            return Err(error.clone());
        }
        Ok(())
    });
}

fn with(change: impl FnOnce(&mut RestoreOptions)) -> RestoreOptions {
    let mut options = RestoreOptions::default();
    change(&mut options);
    options
}

fn rollback() -> RestoreOptions {
    RestoreOptions {
        exclusive: true,
        delete_extra: true,
        safety_backup: Some(snapshot()),
        ..RestoreOptions::default()
    }
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[test]
fn converts_go_modes_to_posix() {
    assert_eq!(posix_mode(0o750), 0o750);
    assert_eq!(posix_mode(0o755 | 1 << 23 | 1 << 22 | 1 << 20 | 1 << 31), 0o7755);
}

#[test]
fn files_of_one_pack_share_a_request_and_equal_chunks_are_downloaded_once() {
    let target = tempdir().unwrap();
    let mut backup = Backup::default();
    for number in 0..40_u8 {
        backup.add_file("", &number.to_string(), &[number % 20]);
    }

    assert_eq!(
        backup
            .restore(target.path(), &RestoreOptions::default())
            .unwrap()
            .files,
        40
    );
    assert_eq!(backup.requests.load(SeqCst), 20 / CHUNKS_PER_PACK);
    assert_eq!(backup.delivered.load(SeqCst), 20);
}

#[test]
fn only_differing_chunks_are_downloaded_and_only_a_rollback_patches() {
    for is_rollback in [true, false] {
        let target = tempdir().unwrap();
        let path = target.path().join("file");
        fs::write(&path, chunks(b"aXcd")).unwrap();
        let old = File::open(&path).unwrap();

        let backup = backup_of(b"abc");
        let options = if is_rollback {
            rollback()
        } else {
            RestoreOptions::default()
        };
        backup.restore(target.path(), &options).unwrap();

        assert!(fs::read(&path).unwrap() == chunks(b"abc"));
        assert_eq!(backup.delivered.load(SeqCst), 1);
        assert_eq!(old.metadata().unwrap().nlink() == 1, is_rollback);
    }
}

#[test]
fn later_attempt_continues_the_temporary_file_of_a_large_file() {
    let target = tempdir().unwrap();
    let path = target.path().join("file");
    fs::write(&path, "old").unwrap();
    let options = with(|options| options.exclusive = true);

    let mut backup = backup_of(b"abcd");
    fail_at_chunk(&mut backup, b'd', outage());
    backup.restore(target.path(), &options).unwrap_err();
    assert_eq!(fs::read(&path).unwrap(), b"old");

    backup.recover();
    backup.restore(target.path(), &options).unwrap();
    assert!(fs::read(&path).unwrap() == chunks(b"abcd"));
    assert_eq!(backup.delivered.load(SeqCst), 1);
    assert_eq!(names(target.path()), ["file"]);
}

#[test]
fn chunks_that_maintenance_has_moved_are_found_again() {
    let target = tempdir().unwrap();
    let backup = backup_of(b"abcdefgh");
    let plan = backup.plan(target.path(), &RestoreOptions::default()).unwrap();
    backup.moves.store(1, SeqCst);

    plan.execute(&|| Ok(())).unwrap();
    assert!(fs::read(target.path().join("file")).unwrap() == chunks(b"abcdefgh"));
    assert_eq!(backup.requests.load(SeqCst), 4, "two packs, twice");
}

#[test]
fn ignore_errors_skips_only_lost_data_and_keeps_the_old_file() {
    let target = tempdir().unwrap();
    fs::write(target.path().join("file"), "old").unwrap();
    let options = with(|options| options.ignore_errors = true);
    let mut backup = backup_of(b"ab");
    backup.add_file("", "same-pack", b"intact");
    backup.add_directory("", "damaged");

    fail_at_chunk(&mut backup, b'b', EngineError::damaged("corrupt"));
    let restored = backup.restore(target.path(), &options).unwrap();
    let skipped: Vec<_> = restored
        .skipped
        .iter()
        .map(|entry| entry.path.to_str().unwrap())
        .collect();
    assert_eq!(skipped, ["damaged", "file"]);
    assert_eq!(fs::read(target.path().join("file")).unwrap(), b"old");
    assert_eq!(names(target.path()), ["damaged", "file", "same-pack"]);

    let mut backup = backup_of(b"ab");
    backup.before_each(|event| {
        if event == Event::List {
            Ok(())
        } else {
            Err(outage())
        }
    });
    assert_eq!(
        backup.restore(target.path(), &options).unwrap_err().class(),
        ErrorClass::Unreachable
    );
}

#[test]
fn file_that_the_application_creates_during_the_download_is_not_overwritten() {
    for existing in [Existing::Keep, Existing::Reject] {
        let target = tempdir().unwrap();
        let path = target.path().join("file");
        let mut backup = backup_of(b"a");
        backup.before_each(move |event| {
            if event != Event::List {
                fs::write(&path, "live").unwrap();
            }
            Ok(())
        });

        let options = RestoreOptions {
            existing,
            paths: vec!["file".to_owned()],
            ..RestoreOptions::default()
        };
        assert_eq!(
            backup.restore(target.path(), &options).is_ok(),
            existing == Existing::Keep
        );
        assert_eq!(fs::read(target.path().join("file")).unwrap(), b"live");
        assert_eq!(names(target.path()), ["file"]);
    }
}

#[test]
fn files_that_skip_existing_keeps_are_not_counted() {
    let target = tempdir().unwrap();
    fs::write(target.path().join("file"), "kept").unwrap();
    let mut backup = backup_of(b"a");
    backup.add_file("", "missing", b"new");

    let options = with(|options| options.existing = Existing::Keep);
    let restored = backup.restore(target.path(), &options).unwrap();
    assert_eq!((restored.files, restored.bytes), (1, 3));
}

#[test]
fn conflict_is_found_before_anything_is_removed() {
    let target = tempdir().unwrap();
    fs::write(target.path().join("directory"), "kept").unwrap();
    fs::create_dir(target.path().join("file")).unwrap();
    let mut backup = backup_of(b"a");
    backup.add_directory("", "directory");

    let error = backup
        .plan(target.path(), &RestoreOptions::default())
        .err()
        .unwrap();
    assert!(error.to_string().contains("/file in the target"), "{error}");
    assert_eq!(fs::read(target.path().join("directory")).unwrap(), b"kept");
}

#[test]
fn unchanged_file_ends_with_no_attribute_or_link_that_the_backup_lacks() {
    let target = tempdir().unwrap();
    let outside = tempdir().unwrap();
    let mut backup = Backup::default();
    let stored = ExtendedAttribute {
        name: "user.stored".into(),
        value: b"1".to_vec(),
    };
    for name in ["linked", "tagged"] {
        backup.add_file("", name, b"same").attributes = vec![stored.clone()];
        fs::write(target.path().join(name), "same").unwrap();
    }
    fs::hard_link(target.path().join("linked"), outside.path().join("link")).unwrap();
    xattr::set(target.path().join("tagged"), "user.added", b"2").unwrap();

    backup.restore(target.path(), &rollback()).unwrap();
    assert_eq!(backup.delivered.load(SeqCst), 0);
    for path in ["linked", "tagged"].map(|name| target.path().join(name)) {
        assert_eq!(crate::attributes::own_names(&path).unwrap(), ["user.stored"]);
        assert_eq!(path.metadata().unwrap().nlink(), 1);
    }
    assert!(!stored.is_set_on(&outside.path().join("link")));
}

#[test]
fn proven_file_is_not_downloaded_although_the_source_cannot_compare() {
    let target = tempdir().unwrap();
    let mut backup = Backup::default();
    backup.is_opaque = true;
    let mut proven = ProvenFiles::default();
    proven.insert(Path::new("proven"), backup.add_file("", "proven", b"proven"));
    backup.add_file("", "unproven", b"unproven");
    for name in ["proven", "unproven"] {
        fs::write(target.path().join(name), name).unwrap();
    }

    let plan = backup
        .plan_with_proof(target.path(), &rollback(), proven)
        .unwrap();
    plan.execute(&|| Ok(())).unwrap();
    assert_eq!(backup.delivered.load(SeqCst), 1);
}

#[test]
fn skipped_times_and_permissions_are_not_restored() {
    let target = tempdir().unwrap();
    let options = RestoreOptions {
        skip_times: true,
        skip_permissions: true,
        ..RestoreOptions::default()
    };
    backup_of(b"a").restore(target.path(), &options).unwrap();

    let found = target.path().join("file").metadata().unwrap();
    assert_eq!(found.mode() & 0o777, 0o600);
    assert_ne!(found.mtime(), TIME.as_second());
}

#[test]
fn device_is_marked_from_the_first_change_until_the_restore_completes() {
    const MARKER: &[u8] = b"unfinished";
    for old in [b"\0\0\0", b"aXY"] {
        let device = tempfile::NamedTempFile::new().unwrap();
        fs::write(&device, chunks(old)).unwrap();
        let mut backup = Backup::default();
        let image = backup.add_file("", "image", &chunks(b"abc")).clone();
        let restore = |backup: &Backup| {
            DeviceWriter::new(device.as_file(), MARKER.to_vec(), &ProgressCounter::default())
                .restore(&backup, &image, None)
        };

        fail_at_chunk(&mut backup, b'c', outage());
        restore(&backup).unwrap_err();
        assert!(fs::read(&device).unwrap().starts_with(MARKER));

        backup.recover();
        restore(&backup).unwrap();
        assert!(fs::read(&device).unwrap() == chunks(b"abc"));
        assert_eq!(
            backup.delivered.load(SeqCst),
            2,
            "the first chunk and the missing one"
        );
    }
}
