//! Tests backups of live volumes that have databases, and restores of databases.

mod busy;
mod detection;
mod following;
mod locks;
mod restores;
mod servers;
mod settling;
mod sqlite;
mod walk;

use crate::bucket::Bucket;
use crate::restores::restore_item;
use crate::support::{Fixture, PASSWORD, Run};
use holdfast_engine::kopia::Kopia;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine as _, Location, Password, SnapshotInfo};
use holdfast_protocol::backend::BackendAccess;
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::restore::Existing;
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

/// Like [`live_item`], but the mover reports a changed database at once, unless it is SQLite with a connection in WAL mode.
fn paused_item(fixture: &Fixture, uid: &str) -> BackupItem {
    BackupItem {
        is_paused: true,
        ..live_item(fixture, uid)
    }
}

/// Adds new data to the volume, so that [`Bucket::pause_backup`] can pause the returned command during its walk.
fn backup_command(bucket: &Bucket, item: BackupItem) -> Command {
    walk::add_pack(bucket, &bucket.fixture.path("source"));
    walk::command(bucket, item)
}

/// Runs `command` as the last arguments of `wrapper`.
fn wrapped(wrapper: &[&str], command: &Command) -> Command {
    let mut wrapped = Command::new(wrapper[0]);
    wrapped
        .current_dir(command.get_current_dir().unwrap_or(Path::new(".")))
        .args(&wrapper[1..])
        .arg(command.get_program())
        .args(command.get_args())
        .envs(command.get_envs().map(|(key, value)| (key, value.unwrap())));
    wrapped
}

/// Leaves the mover's `command` room for copies of 256 KiB.
fn with_little_scratch_space(bucket: &Bucket, command: &Command) -> Command {
    bucket.fixture.directory("scratch", 0o777);
    let script = r#"mount -t tmpfs -o size=1m scratch "$TMPDIR" && exec "$0" "$@""#;
    let mut mounted = wrapped(&["unshare", "--mount", "sh", "-c", script], command);
    mounted.env("TMPDIR", bucket.fixture.path("scratch"));
    mounted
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

/// The databases that a snapshot names as doubtful, each as `name: cause`.
fn doubts(snapshot: &SnapshotInfo) -> Vec<String> {
    let metadata = BackupMetadata::from_tags(&snapshot.tags).unwrap();
    let listed = metadata.doubtful_databases;
    let is_first_listed = metadata.changed_database.map(|name| listed.contains_key(&name));
    assert_eq!(is_first_listed, (!listed.is_empty()).then_some(true));
    listed
        .iter()
        .map(|(name, cause)| format!("{name}: {cause}"))
        .collect()
}

/// The snapshot that the repository has under the ID that the backup has reported.
#[track_caller]
fn saved(bucket: &Bucket, run: &Run) -> SnapshotInfo {
    let backup = taken(run);
    let mut listed = list(&bucket.fixture, &bucket.backend()).into_iter();
    let snapshot = listed.find(|snapshot| snapshot.id == backup.snapshot_id).unwrap();
    let metadata = BackupMetadata::from_tags(&snapshot.tags).unwrap();
    assert_eq!(metadata.doubtful_databases, backup.doubtful_databases);
    snapshot
}

/// The backup's first doubtful database.
#[track_caller]
fn finding(bucket: &Bucket, run: &Run) -> Option<String> {
    changed_database(&saved(bucket, run))
}

/// The backup's [`doubts`].
#[track_caller]
fn causes(bucket: &Bucket, run: &Run) -> Vec<String> {
    doubts(&saved(bucket, run))
}

/// Replaces the volume `target`.
fn restore(bucket: &Bucket, backup: &TakenSnapshot) {
    let _ = fs::remove_dir_all(bucket.fixture.path("target"));
    bucket.fixture.directory("target", 0o755);
    let item = restore_item(&bucket.fixture, backup, Existing::Reject);
    bucket.run(Operation::Restore { item });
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
