//! Tests the rules that depend on a lock's age. The integration tests run against the restic CLI.
#![allow(clippy::unwrap_used)]

use super::LockPurpose::{Backup, Delete, Pin, Prune};
use super::*;
use crate::restic::storage::Storage;
use crate::restic::writer::Writer;
use rustic_core::repofile::MasterKey;
use rustic_core::{FileType, ReadBackend, WriteBackend};
use std::fs;
use std::sync::Arc;
use tempfile::TempDir;

fn repository() -> (TempDir, LockFiles) {
    let root = tempfile::tempdir().unwrap();
    let files = LockFiles::new(Storage::Directory(root.path().to_owned()), MasterKey::new());
    (root, files)
}

fn acquire(files: &LockFiles, purpose: LockPurpose) -> Result<Lock, LockError> {
    Lock::acquire(files, purpose, Instant::now()).map(Option::unwrap)
}

fn minutes_ago(minutes: i64) -> Timestamp {
    Timestamp::now() - SignedDuration::from_mins(minutes)
}

#[test]
fn only_fresh_locks_conflict_and_stale_locks_are_removed() {
    for (username, exclusive, minutes, blocked) in [
        ("root", true, 29, &[Backup, Pin, Delete, Prune][..]),
        ("root", false, 29, &[Prune]),
        ("root", true, 31, &[]),
        ("holdfast-mover", true, 14, &[Backup, Prune]),
        ("holdfast-mover", true, 16, &[Prune]),
        ("holdfast-mover", false, 0, &[Prune]),
        ("holdfast-mover", false, 31, &[]),
    ] {
        for purpose in [Backup, Pin, Delete, Prune] {
            let (_root, files) = repository();
            let other = LockFile {
                time: minutes_ago(minutes),
                username: username.to_owned(),
                ..LockFile::new(exclusive)
            };
            files.write(&other).unwrap();
            let result = acquire(&files, purpose).map(|lock| lock.release());
            assert_eq!(
                result.is_err(),
                blocked.contains(&purpose),
                "{purpose:?}, {other:?}"
            );
            assert_eq!(
                files.list().unwrap().len(),
                usize::from(minutes < 30),
                "{other:?}"
            );
        }
    }
}

#[test]
fn prune_keeps_new_backups_out_at_the_end_of_its_wait() {
    let (_root, files) = repository();
    let running = acquire(&files, Backup).unwrap();
    thread::scope(|scope| {
        let prune = scope.spawn(|| Lock::acquire(&files, Prune, Instant::now() + DRAIN_PERIOD));
        while files.list().unwrap().len() < 2 && !prune.is_finished() {
            thread::yield_now();
        }
        assert!(matches!(acquire(&files, Backup), Err(LockError::Conflict(_))));
        assert!(!prune.is_finished());
        running.release();
        prune.join().unwrap().unwrap().unwrap().release();
    });
    acquire(&files, Backup).unwrap();
}

#[test]
fn unreadable_lock_conflicts_until_it_is_stale_unless_it_is_empty() {
    let (root, files) = repository();
    fs::create_dir(root.path().join("locks")).unwrap();
    let path = root.path().join("locks").join("ab".repeat(32));
    fs::write(&path, "").unwrap();
    acquire(&files, Backup).unwrap();
    fs::write(&path, "damaged").unwrap();
    assert!(matches!(acquire(&files, Backup), Err(LockError::Conflict(_))));
    fs::File::open(&path)
        .unwrap()
        .set_modified(minutes_ago(31).into())
        .unwrap();
    acquire(&files, Backup).unwrap();
    assert!(!path.exists());
}

#[test]
fn lock_stays_held_while_it_is_refreshed() {
    let (_root, files) = repository();
    let lock = acquire(&files, Prune).unwrap();
    let first = *lock.current.read();
    lock.refresh_during(Duration::from_millis(1), || {
        while files.exists(&first.id).unwrap() {
            lock.check_held().unwrap();
        }
    });
    let [(id, _)] = files.list().unwrap()[..] else {
        panic!("expected one lock file");
    };
    let refreshed = files.read(&id).unwrap().unwrap();
    assert!(refreshed.exclusive && refreshed.time > first.time);
}

#[test]
fn expired_or_removed_lock_is_not_refreshed_and_prevents_changes() {
    let expire: fn(&Lock) = |lock| lock.current.write().time = minutes_ago(23);
    for lose in [expire, Lock::release] {
        let (root, files) = repository();
        let backend = Storage::Directory(root.path().to_owned()).backend().unwrap();
        backend.create().unwrap();
        let lock = Arc::new(acquire(&files, Prune).unwrap());
        let writer = Writer::new(backend, Some(Arc::clone(&lock)));
        let write = |tpe, id| writer.write_bytes(tpe, &id, false, bytes::Bytes::from("x").into());
        let types = [FileType::Pack, FileType::Index, FileType::Snapshot];
        let old = Id::random();
        for tpe in types {
            write(tpe, old).unwrap();
        }
        lose(&lock);
        assert!(lock.refresh().is_err());
        assert!(write(FileType::Index, Id::random()).is_err());
        assert!(write(FileType::Snapshot, Id::random()).is_err());
        for tpe in types {
            assert!(writer.remove(tpe, &old, false).is_err());
            assert_eq!(writer.list(tpe).unwrap(), [old]);
        }
        lock.release();
        assert_eq!(files.list().unwrap(), []);
    }
}
