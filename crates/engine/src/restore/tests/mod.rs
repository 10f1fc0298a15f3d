//! Tests the plan and the writer without a repository.

#![allow(clippy::unwrap_used)]

mod check;
mod expected;
mod hostile;
mod memory;
mod metadata;
mod order;
mod properties;

use super::download::{Destination, Downloader};
use super::source::{Chunk, ProvenFiles};
use super::*;
use crate::files::ExtendedAttribute;
use memory::{Backup, CHUNK_BYTES, CHUNKS_PER_PACK, Event, TIME, snapshot};
use parking_lot::{Condvar, Mutex};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use std::collections::HashSet;
use std::fs::{self, File};
use std::mem::MaybeUninit;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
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
fn later_attempt_patches_its_own_file_although_the_server_has_changed_the_metadata() {
    let target = tempdir().unwrap();
    let path = target.path().join("file");
    fs::write(&path, chunks(b"a")).unwrap();
    // Like another owner, this attribute makes any other restore replace the file. Setting it does not need root.
    xattr::set(&path, "user.server", b"1").unwrap();
    let partial = File::open(&path).unwrap();

    let options = with(|options| options.earlier = EarlierAttempt::IntoEmptyTarget);
    backup_of(b"ab").restore(target.path(), &options).unwrap();
    assert!(fs::read(&path).unwrap() == chunks(b"ab"));
    assert_eq!(partial.metadata().unwrap().nlink(), 1);
}

/// SMB cannot rename over an open file, and NFS would keep it under a hidden name.
#[test]
fn files_are_closed_before_the_rename() {
    let target = tempdir().unwrap();
    // The last chunk comes from the old file.
    fs::write(target.path().join("file"), chunks(b"abc")).unwrap();
    let watcher = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
    inotify::add_watch(&watcher, target.path(), WatchFlags::CLOSE | WatchFlags::MOVED_TO).unwrap();

    backup_of(b"ab")
        .restore(target.path(), &RestoreOptions::default())
        .unwrap();

    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut reader = inotify::Reader::new(&watcher, &mut buffer);
    let mut events = Vec::new();
    while let Ok(event) = reader.next() {
        if event.file_name() == Some(c"file") {
            events.push(event.events());
        }
    }
    assert_eq!(events.last(), Some(&ReadFlags::MOVED_TO), "{events:?}");
}

#[test]
fn outdated_blocks_of_a_sparse_file_are_freed_first_only_if_room_is_short() {
    for (spare_bytes, expected) in [(0, b"a\0\0\0"), (1 << 20, b"aX\0\0")] {
        let target = tempdir().unwrap();
        let path = target.path().join("file");
        fs::write(&path, chunks(b"aX")).unwrap();
        let old = File::options().write(true).open(&path).unwrap();
        old.set_len(4 * CHUNK_BYTES as u64).unwrap();

        let mut backup = backup_of(b"abbb");
        fail_at_chunk(&mut backup, b'b', outage());
        let overwrite = RestoreOptions {
            delete_extra: false,
            ..rollback()
        };
        let mut plan = backup.plan(target.path(), &overwrite).unwrap();
        plan.set_spare_bytes(spare_bytes);

        plan.execute().unwrap_err();
        assert!(fs::read(&path).unwrap() == chunks(expected), "{spare_bytes}");
    }
}

#[test]
fn very_long_list_of_chunks_is_downloaded_in_parts() {
    const COUNT: usize = 40_000;

    struct Indexes(Mutex<Vec<usize>>);

    impl Destination for Indexes {
        fn write(&self, index: usize, _: &[u8]) -> Result<(), EngineError> {
            self.0.lock().push(index);
            Ok(())
        }
    }

    let mut backup = Backup::default();
    backup.add_file("", "file", b"a");
    let source = &backup;
    let chunk = Chunk {
        id: b"a".as_slice().into(),
        length: 1,
    };
    let wanted = vec![&chunk; COUNT];

    let written = Indexes(Mutex::default());
    Downloader::new(&source, None, Loss::Damaged)
        .download(&wanted, &written)
        .unwrap();

    let mut indexes = written.0.into_inner();
    indexes.sort_unstable();
    assert!(indexes.into_iter().eq(0..COUNT));
    assert_eq!(backup.delivered.load(SeqCst), 3, "once for each part");
}

#[test]
fn parallel_sets_the_number_of_concurrent_requests() {
    let fills: Vec<u8> = (0..12 * CHUNKS_PER_PACK as u8).collect();

    // One number is below the default, and one is above it.
    for parallel in [1_usize, 10] {
        let target = tempdir().unwrap();
        let mut backup = backup_of(&fills);
        let readers = Mutex::new(HashSet::new());
        let arrived = Condvar::new();

        // No request finishes before the expected number has started.
        backup.before_each(move |event| {
            if event != Event::List {
                let mut readers = readers.lock();
                readers.insert(std::thread::current().id());
                arrived.notify_all();
                arrived.wait_while_for(&mut readers, |all| all.len() < parallel, Duration::from_secs(50));
                assert_eq!(readers.len(), parallel);
            }
            Ok(())
        });

        let options = with(|options| options.parallel = Some(parallel as u32));
        backup.restore(target.path(), &options).unwrap();
        assert_eq!(backup.delivered.load(SeqCst), fills.len());
    }
}

#[test]
fn selected_hard_links_share_a_file_and_other_names_do_not_change() {
    let target = tempdir().unwrap();
    let path = |name: &str| target.path().join(name);
    let mut backup = Backup::default();
    for name in ["excluded", "existing", "missing"] {
        backup.add_file("", name, b"backup").info.hard_link = Some((1, 1));
    }
    fs::write(path("excluded"), "live").unwrap();
    fs::hard_link(path("excluded"), path("existing")).unwrap();

    let options = with(|options| options.paths = vec!["existing".to_owned(), "missing".to_owned()]);
    backup.restore(target.path(), &options).unwrap();

    let inode = |name: &str| path(name).metadata().unwrap().ino();
    assert_eq!(inode("existing"), inode("missing"));
    assert_eq!(fs::read(path("existing")).unwrap(), b"backup");
    assert_eq!(fs::read(path("excluded")).unwrap(), b"live");
}

#[test]
fn chunks_that_maintenance_has_moved_are_found_again() {
    let target = tempdir().unwrap();
    let backup = backup_of(b"abcdefgh");
    let plan = backup.plan(target.path(), &RestoreOptions::default()).unwrap();
    backup.moves.store(1, SeqCst);

    plan.execute().unwrap();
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
fn bad_sector_loses_only_its_file() {
    let target = tempdir().unwrap();
    let mut backup = backup_of(b"ab");
    backup.add_file("", "same-pack", b"intact");
    let bad_sector = EngineError::storage("cannot read", "input/output error");
    fail_at_chunk(&mut backup, b'a', bad_sector.in_pack(Some("0-0000")));

    let options = with(|options| options.ignore_errors = true);
    backup.restore(target.path(), &options).unwrap();

    assert_eq!(names(target.path()), ["same-pack"]);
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
fn files_that_skip_existing_keeps_are_counted_separately() {
    let target = tempdir().unwrap();
    fs::write(target.path().join("file"), "kept").unwrap();
    let mut backup = backup_of(b"a");
    backup.add_file("", "missing", b"new");

    let options = with(|options| options.existing = Existing::Keep);
    let restored = backup.restore(target.path(), &options).unwrap();
    assert_eq!((restored.files, restored.bytes, restored.kept_files), (1, 3, 1));
}

#[test]
fn names_that_differ_only_in_case_are_reported_and_stay_distinct() {
    let target = tempdir().unwrap();
    let mut backup = backup_of(b"a");
    backup.add_file("", "FILE", b"other");

    let plan = backup.plan(target.path(), &rollback()).unwrap();
    assert!(plan.case_collision().is_some());

    plan.execute().unwrap();
    assert_eq!(names(target.path()), ["FILE", "file"]);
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
    plan.execute().unwrap();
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
