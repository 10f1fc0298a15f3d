//! Runs the Restic engine and the restic CLI on one repository at the same time.
//!
//! One client uses an S3 server that pauses at a chosen request. The other client uses the server's directory.

use super::{SECRET, bucket, class, serve_with_errors};
use crate::conformance::{Fixture, InDirectory, PASSWORD, back_up, password};
use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Effort, Engine, ErrorClass, Location, ProgressCounter, Repository, RestoreOptions};
use std::ffi::OsStr;
use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fs, io, thread};

/// Runs `client`, and runs `meanwhile` before the server handles the `nth` request (from 1) for an object in `directory`.
fn pause<A: Send, B>(
    fixture: &Fixture,
    (directory, nth): (&'static str, usize),
    client: impl FnOnce(SocketAddr) -> A + Send,
    meanwhile: impl FnOnce() -> B,
) -> (A, B) {
    let (pauses, paused) = mpsc::channel();
    let requests = AtomicUsize::new(1);
    let wait = move |path: &str| {
        if path.contains(directory) && requests.fetch_add(1, Ordering::SeqCst) == nth {
            let (resume, resumed) = mpsc::channel::<()>();
            pauses.send(resume).unwrap();
            let _ = resumed.recv();
        }
        None
    };
    let server = serve_with_errors(fixture.repository().parent().unwrap(), Arc::new(wait));
    thread::scope(|scope| {
        let client = scope.spawn(move || client(server));
        let resume = paused.recv_timeout(Duration::from_secs(120)).unwrap();
        let result = meanwhile();
        drop(resume);
        (client.join().unwrap(), result)
    })
}

const AFTER_FIRST_PACK: (&str, usize) = ("/data/", 2);
const LOADING_INDEX: (&str, usize) = ("/index/", 1);

fn command(repository: impl AsRef<OsStr>, arguments: &[&str]) -> Command {
    let mut command = Command::new("restic");
    command
        .arg("--no-cache")
        .args(arguments)
        .env("RESTIC_REPOSITORY", repository)
        .env("RESTIC_PASSWORD", PASSWORD)
        .env("AWS_ACCESS_KEY_ID", "key-id")
        .env("AWS_SECRET_ACCESS_KEY", SECRET);
    command
}

fn restic(repository: impl AsRef<OsStr>, arguments: &[&str]) -> Result<(), String> {
    let output = command(repository, arguments).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    output.status.success().then_some(()).ok_or(stderr)
}

fn create() -> (Fixture, Box<dyn Repository>) {
    let fixture = Fixture::new();
    let repository = Restic.create(&fixture.repository(), &password()).unwrap();
    (fixture, repository)
}

fn open(server: SocketAddr) -> Box<dyn Repository> {
    Restic
        .open(&Location::S3(bucket(server, "repository", "")), &password())
        .unwrap()
}

/// `restic check` also fails if a lock was left behind.
fn assert_intact(fixture: &Fixture) {
    restic(fixture.repository(), &["check", "--read-data"]).unwrap();
}

#[test]
#[ignore = "needs restic"]
fn backup_locks_out_restic_prune() {
    let (fixture, _) = create();
    let backup = |server| back_up(&fixture, open(server).as_mut(), &["one"]);
    pause(&fixture, AFTER_FIRST_PACK, backup, || {
        // K8up removes stale locks before every command.
        restic(fixture.repository(), &["unlock"]).unwrap();
        let error = restic(fixture.repository(), &["prune"]).unwrap_err();
        assert!(
            error.contains("already locked by") && error.contains("holdfast-mover"),
            "{error}"
        );
    });
    assert_intact(&fixture);
}

#[test]
#[ignore = "needs restic"]
fn backup_whose_lock_was_removed_fails_and_the_next_is_intact() {
    let (fixture, mut repository) = create();
    let backup = |server| open(server).back_up(&[fixture.request("one")], &mut |_, _| {});
    let (result, ()) = pause(&fixture, AFTER_FIRST_PACK, backup, || {
        assert!(repository.stored_bytes().unwrap() > 0);
        restic(fixture.repository(), &["unlock", "--remove-all"]).unwrap();
        restic(fixture.repository(), &["prune"]).unwrap();
        assert_eq!(repository.stored_bytes().unwrap(), 0);
    });
    let (class, text) = class(result);
    assert!(
        class == ErrorClass::Unreachable && text.contains("lock file was removed"),
        "{text}"
    );
    assert_eq!(repository.list().unwrap().snapshots, []);
    back_up(&fixture, repository.as_mut(), &["two"]);
    assert_intact(&fixture);
}

#[test]
#[ignore = "needs restic"]
fn backup_and_deletion_wait_for_restic_prune() {
    let (fixture, mut writing) = create();
    let old = back_up(&fixture, writing.as_mut(), &["one"]).remove(0).id;
    let deleting = Restic.connect(&fixture.repository(), &password()).unwrap();
    // restic cannot list packs on the test server. A full output buffer pauses it instead.
    let (mut stdout, mut output) = UnixStream::pair().unwrap();
    stdout.set_nonblocking(true).unwrap();
    while stdout.write(&[0; 1024]).is_ok() {}
    stdout.set_nonblocking(false).unwrap();
    let mut prune = command(fixture.repository(), &["prune"])
        .stdout(OwnedFd::from(stdout))
        .spawn()
        .unwrap();
    let locks = || {
        fs::read_dir(fixture.repository().join("locks"))
            .unwrap()
            .flatten()
    };
    while !locks().any(|file| file.file_name().len() == 64) && prune.try_wait().unwrap().is_none() {
        thread::sleep(Duration::from_millis(10));
    }
    let request = fixture.request("two");
    let waiting = [
        thread::spawn(move || writing.back_up(&[request], &mut |_, _| {})),
        thread::spawn(move || deleting.delete(&[old])),
    ];
    thread::sleep(Duration::from_secs(2));
    assert!(!waiting.iter().any(thread::JoinHandle::is_finished));
    io::copy(&mut output, &mut io::sink()).unwrap();
    assert!(prune.wait().unwrap().success());
    for operation in waiting {
        operation.join().unwrap().unwrap();
    }
    assert_intact(&fixture);
}

#[test]
#[ignore = "needs restic"]
fn restic_backup_delays_maintenance_but_not_backups() {
    let (fixture, mut repository) = create();
    let source = fixture.source();
    let arguments = ["backup", source.to_str().unwrap()];
    let backup = |server| restic(format!("s3:http://{server}/repository"), &arguments).unwrap();
    let ((), maintenance) = pause(&fixture, ("/data/", 1), backup, || {
        back_up(&fixture, repository.as_mut(), &["one"]);
        let maintenance = thread::spawn(move || repository.reclaim(Effort::Full, None));
        thread::sleep(Duration::from_secs(2));
        assert!(!maintenance.is_finished());
        maintenance
    });
    maintenance.join().unwrap().unwrap();
    assert_intact(&fixture);
}

#[test]
#[ignore = "needs restic"]
fn maintenance_locks_out_restic_and_delays_backups() {
    let (fixture, mut repository) = create();
    back_up(&fixture, repository.as_mut(), &["one"]);
    let maintenance = |server| open(server).reclaim(Effort::Full, None).unwrap();
    let (_, backup) = pause(&fixture, LOADING_INDEX, maintenance, || {
        let error = restic(
            fixture.repository(),
            &["backup", fixture.source().to_str().unwrap()],
        )
        .unwrap_err();
        assert!(error.contains("already locked exclusively"), "{error}");
        let request = fixture.request("two");
        let backup = thread::spawn(move || repository.back_up(&[request], &mut |_, _| {}));
        thread::sleep(Duration::from_secs(2));
        assert!(!backup.is_finished());
        backup
    });
    backup.join().unwrap().unwrap();
    assert_intact(&fixture);
}

#[test]
#[ignore = "needs restic"]
fn data_that_restic_prune_moves_during_a_restore_is_not_reported_as_damage() {
    let (fixture, mut repository) = create();
    let old = back_up(&fixture, repository.as_mut(), &["one"]).remove(0).id;
    fs::remove_file(fixture.source().join("a")).unwrap();
    let kept = back_up(&fixture, repository.as_mut(), &["two"]).remove(0).id;
    repository.delete(&[old]).unwrap();
    let target = tempfile::tempdir().unwrap();
    let restore = |from: Box<dyn Repository>| {
        from.restore(
            &kept,
            target.path(),
            &RestoreOptions::default(),
            &ProgressCounter::default(),
        )
    };
    let prune = || restic(fixture.repository(), &["prune", "--max-unused=0"]).unwrap();
    let (result, ()) = pause(&fixture, ("/data/", 1), |server| restore(open(server)), prune);
    assert_eq!(result.unwrap().skipped, []);
    assert_eq!(fs::read(target.path().join("sub/b")).unwrap(), [b'b'; 500]);
}
