//! Tests backups of live volumes that have databases, and restores of databases.

mod busy;
mod detection;
mod locks;
mod repeats;
mod restores;
mod servers;
mod sqlite;

use crate::bucket::Bucket;
use crate::support::{Fixture, PASSWORD, Run, random_bytes};
use holdfast_engine::kopia::Kopia;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine as _, Location, Password, SnapshotInfo};
use holdfast_protocol::backend::BackendAccess;
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

/// A backup of the live volume, with the operator's tag.
fn live_item(fixture: &Fixture, uid: &str) -> BackupItem {
    BackupItem {
        tags: [BackupMetadata::new("data", Default::default()).tag()].into(),
        ..fixture.item(uid)
    }
}

/// Like [`live_item`], but the mover reports a changed database without repeating the backup.
fn paused_item(fixture: &Fixture, uid: &str) -> BackupItem {
    BackupItem {
        is_paused: true,
        ..live_item(fixture, uid)
    }
}

/// Adds new data to the volume, so that [`Bucket::pause_backup`] can pause the returned command.
fn backup_command(bucket: &Bucket, item: BackupItem) -> Command {
    fs::write(bucket.fixture.path("source/new"), random_bytes(1000)).unwrap();
    bucket.command(bucket.fixture.spec(Operation::Backup { items: vec![item] }))
}

/// Runs the mover's `command` with a read-only mount of `volume`, after the programs in `wrappers`.
fn with_read_only_mount(command: &Command, volume: &Path, wrappers: &str) -> Command {
    let script = format!(
        r#"mount --bind "$0" "$0" && mount -o remount,ro,bind "$0" && exec {wrappers} ./holdfast-mover "$@""#
    );

    // A relative path, because another user may not be able to enter the binary's parent directories.
    let mut mounted = Command::new("unshare");
    mounted
        .current_dir(Path::new(command.get_program()).parent().unwrap())
        .args(["--mount", "sh", "-c", &script])
        .arg(volume)
        .args(command.get_args())
        .envs(command.get_envs().map(|(key, value)| (key, value.unwrap())));
    mounted
}

/// Gives the mover a read-only mount of its source and its own PID namespace, as a pod does.
fn in_pod(fixture: &Fixture, command: &Command, user: u32) -> Command {
    fixture.directory("", 0o777);
    let wrappers = format!(
        "unshare --pid --mount-proc --kill-child setpriv --reuid={user} --regid={user} --clear-groups"
    );
    with_read_only_mount(command, &fixture.path("source"), &wrappers)
}

/// The snapshots in the repository, as a later Job lists them.
fn list(fixture: &Fixture, backend: &BackendAccess) -> Vec<SnapshotInfo> {
    let at = Location::load(backend, &fixture.path("secret")).unwrap();
    let password = Password::new(PASSWORD);
    let repository = match fixture.engine {
        EngineKind::Kopia => Kopia::default().open(&at, &password),
        EngineKind::Restic => Restic.open(&at, &password),
    };
    repository.unwrap().list().unwrap().snapshots
}

fn changed_database(snapshot: &SnapshotInfo) -> Option<String> {
    BackupMetadata::from_tags(&snapshot.tags)
        .unwrap()
        .changed_database
}

#[track_caller]
fn taken(run: &Run) -> TakenSnapshot {
    assert_eq!(run.code, Some(0), "{}\n{}", run.message, run.stderr);
    run.taken().remove(0)
}

/// The changed database that the repository records under the ID that the backup has reported.
#[track_caller]
fn finding(bucket: &Bucket, run: &Run) -> Option<String> {
    let id = taken(run).snapshot_id;
    let listed = list(&bucket.fixture, &bucket.backend());
    changed_database(listed.iter().find(|snapshot| snapshot.id == id).unwrap())
}

/// A connection in a process of the sqlite3 program. Dropping it kills the process.
struct Application {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Application {
    fn open(database: &Path) -> Self {
        let mut process = Command::new("sh")
            .args(["-c", r#"exec sqlite3 -batch "$0" 2>&1"#])
            .arg(database)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        Self { process, output }
    }

    /// Creates a database in WAL mode whose table `t` is in the log.
    fn create(database: &Path) -> Self {
        let mut application = Self::open(database);
        let sql =
            "PRAGMA journal_mode=WAL; PRAGMA synchronous=OFF; CREATE TABLE t(v); INSERT INTO t VALUES(1);";
        assert_eq!(application.run(sql), "wal");
        application
    }

    /// Returns the results and the error messages.
    fn run(&mut self, sql: &str) -> String {
        let input = self.process.stdin.as_mut().unwrap();
        writeln!(input, "{sql}\n.print DONE").unwrap();

        let lines = (&mut self.output).lines().map(Result::unwrap);
        lines
            .take_while(|line| line != "DONE")
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// Commits a row, and returns whether a passive checkpoint then copies the whole log to the database.
    fn write_and_checkpoint(&mut self) -> bool {
        let result = self.run("INSERT INTO t VALUES(2); PRAGMA wal_checkpoint;");
        match result.split('|').collect::<Vec<_>>()[..] {
            ["0", frames, copied] => frames == copied,
            _ => panic!("{result}"),
        }
    }

    fn close(mut self) {
        self.process.wait().unwrap();
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
