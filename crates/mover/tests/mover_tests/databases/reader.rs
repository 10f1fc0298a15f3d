//! Tests that the process with the read transaction gives way to the application.

use super::{Application, with_read_only_mount};
use crate::ext4::empty_volume;
use holdfast_engine::backup::databases::READER_ARGUMENT;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

fn database() -> (TempDir, PathBuf) {
    let volume = tempfile::tempdir().unwrap();
    let path = volume.path().join("app.db");
    (volume, path)
}

fn command(database: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast-mover"));
    command.arg(READER_ARGUMENT).arg(database);
    command
}

fn read_only_command(database: &Path) -> Command {
    with_read_only_mount(&command(database), database.parent().unwrap(), "")
}

/// Starts a reader, and waits until its transaction has begun.
fn start(database: &Path) -> Child {
    let mut reader = read_only_command(database)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    reader.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    reader
}

/// Waits until the reader has given up by itself, for this `reason`.
#[track_caller]
fn assert_ends(mut reader: Child, reason: &str) {
    let _input = reader.stdin.take();
    let output = reader.wait_with_output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && log.contains(reason), "{log}");
}

#[track_caller]
fn assert_refuses(mut command: Command, reason: &str) {
    let output = command.output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.stdout.is_empty() && !output.status.success() && log.contains(reason),
        "{log}"
    );
}

#[test]
#[ignore = "needs root, sqlite"]
fn database_is_opened_only_through_a_read_only_mount_and_beside_its_application() {
    let (_volume, path) = database();
    let application = Application::create(&path);
    assert_refuses(command(&path), "not mounted read-only");

    drop(application);
    assert_refuses(read_only_command(&path), "no application has the database open");
}

#[test]
#[ignore = "needs root, sqlite"]
fn connection_with_a_timeout_of_one_second_writes_beside_a_truncating_checkpoint() {
    let (_volume, path) = database();
    let mut application = Application::create(&path);
    let mut second = Application::open(&path);
    assert_eq!(second.run(".timeout 1000\nPRAGMA synchronous=OFF;"), "");
    let reader = start(&path);

    std::thread::scope(|scope| {
        let checkpoint = scope.spawn(|| application.run(".timeout 300000\nPRAGMA wal_checkpoint(TRUNCATE);"));
        while !checkpoint.is_finished() {
            assert_eq!(second.run("INSERT INTO t VALUES(2);"), "");
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        assert_eq!(checkpoint.join().unwrap(), "0|0|0");
    });
    assert_ends(reader, "a checkpoint");
}

#[test]
#[ignore = "needs root, sqlite"]
fn application_restarts_in_exclusive_mode_within_three_seconds_beside_two_backups() {
    let (_volume, path) = database();
    let application = Application::create(&path);
    let readers = [start(&path), start(&path)];

    application.close();
    let sql =
        ".timeout 3000\nPRAGMA locking_mode=EXCLUSIVE; INSERT INTO t VALUES(2); PRAGMA integrity_check;";
    assert_eq!(Application::open(&path).run(sql), "exclusive\nok");

    for reader in readers {
        assert_ends(reader, "closed the database");
    }
}

#[test]
#[ignore = "needs root, sqlite"]
fn application_that_reads_before_it_becomes_exclusive_restarts_within_three_seconds() {
    let (_volume, path) = database();
    let application = Application::create(&path);
    let reader = start(&path);

    application.close();
    // The reader must see the closed database, as it does while a pod restarts.
    std::thread::sleep(std::time::Duration::from_millis(500));
    let sql = ".timeout 3000\nPRAGMA journal_mode; PRAGMA locking_mode=EXCLUSIVE; INSERT INTO t VALUES(2);";
    assert_eq!(Application::open(&path).run(sql), "wal\nexclusive");

    assert_ends(reader, "closed the database");
}

#[test]
#[ignore = "needs root, sqlite"]
fn transaction_ends_when_its_locks_no_longer_reach_the_application() {
    let (_volume, path) = database();
    let _application = Application::create(&path);
    let reader = start(&path);

    fs::remove_file(path.with_extension("db-shm")).unwrap();

    assert_ends(reader, "was deleted");
}

#[test]
#[ignore = "slow, needs root, sqlite"]
fn transaction_ends_before_the_log_fills_the_volume() {
    let directory = tempfile::tempdir().unwrap();
    let volume = empty_volume(&directory.path().join("image"));
    let path = volume.path().join("app.db");
    let mut application = Application::create(&path);
    assert_eq!(application.run("PRAGMA wal_autocheckpoint=100;"), "100");
    let mut reader = start(&path);

    // Twice the volume's size.
    for _ in 0..300 {
        assert_eq!(application.run("UPDATE t SET v = randomblob(100000);"), "");
        if reader.try_wait().unwrap().is_none() {
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    }
    assert_ends(reader, "too little room");
}
