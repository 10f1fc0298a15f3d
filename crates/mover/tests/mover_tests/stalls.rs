//! Tests that a run ends when it makes no progress, and only then, with the progress deadline scaled down to seconds.

use crate::bucket::Bucket;
use crate::restores::restore_item;
use crate::support::{Fixture, READ_TIMEOUT, Run, random_bytes, source, wait_until};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::{DataCheck, Existing, RestoreResult};
use holdfast_protocol::work::{EngineKind, Operation};
use holdfast_protocol::{PROBE_ARGUMENT, PROGRESS_DEADLINE};
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant, SystemTime};

/// The mover counts intervals towards this deadline, so a pause of the machine does not cause a stall.
const DEADLINE: Duration = Duration::from_secs(4);
const MAX_HEARTBEAT_AGE: Duration = Duration::from_secs(60);
const FILE_BYTES: usize = 1_500_000;

/// What the network does with the file's contents.
#[derive(Clone, Copy)]
enum Link {
    /// Transfers at most 125 kB per second and connection.
    Slow,
    /// Keeps every connection open and transfers nothing more.
    Silent,
}

/// Puts a proxy in front of the bucket.
fn connect_through(bucket: &mut Bucket, link: Link) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = std::mem::replace(&mut bucket.address, listener.local_addr().unwrap());
    thread::spawn(move || {
        let is_silent = Arc::new(AtomicBool::new(false));
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(server).unwrap();
            let reverse = (server.try_clone().unwrap(), client.try_clone().unwrap());
            for (from, to) in [(client, server), reverse] {
                let is_silent = Arc::clone(&is_silent);
                thread::spawn(move || forward(from, to, link, &is_silent));
            }
        }
    });
}

fn forward(mut from: TcpStream, mut to: TcpStream, link: Link, is_silent: &AtomicBool) {
    let mut buffer = [0; 8192];
    let mut total = 0;
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        total += length;
        match link {
            Link::Slow => sleep(Duration::from_micros(8 * length as u64)),
            Link::Silent => {
                while is_silent.fetch_or(total > FILE_BYTES / 2, Ordering::Relaxed) {
                    thread::park();
                }
            }
        }
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Write);
}

fn scaled_down(mut command: Command) -> Command {
    command.env(PROGRESS_DEADLINE, DEADLINE.as_secs().to_string());
    command
}

fn run(bucket: &Bucket, operation: Operation) -> Run {
    let command = bucket.command(bucket.fixture.spec(operation));
    bucket.fixture.finish(scaled_down(command))
}

/// Writes a new file, and returns the operation that backs it up.
fn backup_of_new_data(fixture: &Fixture, uid: &str) -> Operation {
    fs::write(fixture.path("source/large"), random_bytes(FILE_BYTES)).unwrap();
    let items = vec![fixture.item(uid)];
    Operation::Backup { items }
}

fn silent_storage_ends_the_run(engine: EngineKind) {
    let mut bucket = Bucket::new(engine);
    let taken = bucket
        .run(backup_of_new_data(&bucket.fixture, "a"))
        .taken()
        .remove(0);
    bucket.fixture.directory("target", 0o755);
    let restore = |exclusive| {
        let mut item = restore_item(&bucket.fixture, &taken, Existing::Replace);
        item.exclusive = exclusive;
        // The stall must come after the first write.
        item.data_check = Some(DataCheck::Skip);
        Operation::Restore { item }
    };
    let verify = Operation::Verify {
        source: source(),
        read_percent: 100,
        restore_to: None,
        tuning: Default::default(),
    };
    let cases = [
        (backup_of_new_data(&bucket.fixture, "b"), OperationResult::None),
        (verify, OperationResult::None),
        (restore(true), OperationResult::None),
        // Another attempt could overwrite what an application has written in the meantime.
        (
            restore(false),
            OperationResult::Restore(RestoreResult::Incomplete),
        ),
    ];
    let address = bucket.address;
    for (operation, result) in cases {
        bucket.address = address;
        connect_through(&mut bucket, Link::Silent);
        let run = run(&bucket, operation);
        assert_eq!(run.outcome().result, result, "{}", run.message);
        assert!(run.cause().contains("no progress for 4s"), "{}", run.message);
        if result == OperationResult::None {
            assert_eq!((run.code, run.class()), (Some(1), Some(FailureClass::Stalled)));
        }
    }
}

#[test]
fn silent_storage_ends_a_restic_run() {
    silent_storage_ends_the_run(EngineKind::Restic);
}

#[test]
#[ignore = "slow, needs kopia"]
fn silent_storage_ends_a_kopia_run() {
    silent_storage_ends_the_run(EngineKind::Kopia);
}

fn one_slow_request_is_not_a_stall(engine: EngineKind) {
    let mut bucket = Bucket::new(engine);
    connect_through(&mut bucket, Link::Slow);
    let succeed = |operation| {
        let started = Instant::now();
        let mut command = scaled_down(bucket.command(bucket.fixture.spec(operation)));
        command.env(READ_TIMEOUT, DEADLINE.as_secs().to_string());
        let run = bucket.fixture.finish(command);
        assert_eq!(run.class(), None, "{}", run.message);
        assert!(started.elapsed() > 2 * DEADLINE);
        assert!(!run.stdout.contains("cannot detect stalls"), "{}", run.stdout);
        run
    };
    let taken = succeed(backup_of_new_data(&bucket.fixture, "a"))
        .taken()
        .remove(0);
    bucket.fixture.directory("target", 0o755);
    let item = restore_item(&bucket.fixture, &taken, Existing::Reject);
    succeed(Operation::Restore { item });
    bucket.fixture.assert_restored("");
}

#[test]
#[ignore = "slow"]
fn slow_restic_request_is_not_a_stall() {
    one_slow_request_is_not_a_stall(EngineKind::Restic);
}

#[test]
#[ignore = "slow, needs kopia"]
fn slow_kopia_request_is_not_a_stall() {
    one_slow_request_is_not_a_stall(EngineKind::Kopia);
}

/// Writes an unreadable lock file and returns its path. Backups wait, because it may be that of a prune.
fn block_backups(fixture: &Fixture) -> PathBuf {
    let lock = fixture.path("repository/locks").join("a".repeat(64));
    fs::create_dir_all(lock.parent().unwrap()).unwrap();
    fs::write(&lock, "unreadable").unwrap();
    lock
}

#[test]
#[ignore = "slow"]
fn waiting_for_a_lock_is_not_a_stall() {
    let fixture = Fixture::new();
    let lock = block_backups(&fixture);
    let mut command = scaled_down(fixture.command(&fixture.spec(backup_of_new_data(&fixture, "a"))));
    let mut mover = command
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    sleep(3 * DEADLINE);
    assert_eq!(mover.try_wait().unwrap(), None);
    fs::remove_file(lock).unwrap();
    assert!(mover.wait().unwrap().success());
}

#[test]
fn probe_fails_once_the_heartbeat_is_old() {
    let fixture = Fixture::new();
    let heartbeat = fixture.path("heartbeat");
    let items = vec![fixture.item("a")];
    let spec = fixture.spec(Operation::Backup { items });
    let command = || {
        let mut command = fixture.command(&spec);
        command.env("HOLDFAST_HEARTBEAT_PATH", &heartbeat);
        command
    };
    let passes = || command().arg(PROBE_ARGUMENT).output().unwrap().status.success();
    assert!(passes(), "before the first heartbeat");

    // Otherwise the mover could finish before its watchdog thread runs.
    block_backups(&fixture);
    let mut mover = command().stdout(Stdio::null()).spawn().unwrap();
    wait_until("the first heartbeat", || heartbeat.exists());
    mover.kill().unwrap();
    mover.wait().unwrap();

    let passed = passes();
    let written = fs::metadata(&heartbeat).unwrap().modified().unwrap();
    let age = written.elapsed().unwrap_or_default();
    assert!(passed || age >= MAX_HEARTBEAT_AGE, "rejected after {age:?}");

    let old = SystemTime::now() - 2 * MAX_HEARTBEAT_AGE;
    File::open(&heartbeat).unwrap().set_modified(old).unwrap();
    assert!(!passes());
}

#[test]
#[ignore = "slow, needs kopia"]
fn past_outage_is_not_reported_as_lost_files_by_kopia() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let taken = fixture.run(backup_of_new_data(&fixture, "a")).taken().remove(0);
    fixture.directory("target", 0o755);
    let mut item = restore_item(&fixture, &taken, Existing::Reject);
    item.options.ignore_errors = true;
    let root = fixture.path("").display().to_string();
    std::fs::rename(fixture.path("repository/p"), fixture.path("hidden")).unwrap();
    // The packs are missing until kopia has looked for them too.
    let end_outage = format!(
        r#"case "$*" in *'blob show'*) [ ! -d {root}/hidden ] || mv {root}/hidden {root}/repository/p ;; esac"#
    );

    let run = fixture.run_wrapped(&end_outage, Operation::Restore { item });

    assert_eq!(run.class(), None, "{}", run.message);
    fixture.assert_restored("");
}
