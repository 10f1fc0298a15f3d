//! Takes many backups beside an application that writes to an SQLite database all the time, and restores each of them.

use super::{Application, changed_database, in_pod, list, live_item, taken};
use crate::restores::restore_item;
use crate::support::{Fixture, on_both_engines};
use holdfast_protocol::outcome::{FailureClass, TakenSnapshot};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{EngineKind, Operation};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, thread};

on_both_engines! {
    |engine| &Fixture::with(engine);
    busy_database_is_backed_up_without_a_warning: "slow, needs root, sqlite", "needs kopia, root, sqlite";
    most_backups_of_a_busy_database_are_consistent: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
    without_locks_backups_are_corrupt_and_reported: "slow, needs sqlite", "slow, needs kopia, sqlite";
    backups_beside_a_killed_writer: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
    backups_beside_a_restarting_writer: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
    backups_beside_a_truncating_writer: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
}

const BACKUPS: usize = 20;
const PAUSE: Duration = Duration::from_millis(200);

const SETTINGS: &str =
    "PRAGMA synchronous=OFF; PRAGMA wal_autocheckpoint=300; PRAGMA journal_size_limit=1048576;";
const TRANSACTION: &str = "BEGIN IMMEDIATE;
    UPDATE t SET k = random() WHERE id IN (SELECT abs(random() % (SELECT max(id) FROM t)) FROM generate_series(1, 40));
    UPDATE commits SET n = n + 1;
    COMMIT; SELECT n FROM commits;";

/// What the application does after every fifteenth transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    Continues,
    IsKilled,
    Restarts,
    TruncatesLog,
}

#[derive(Clone, Copy)]
enum Mount {
    ReadOnly,
    /// The mover then takes no locks.
    Writable,
}

#[derive(Debug, Default)]
struct Tally {
    reported: usize,
    corrupt: usize,
}

fn busy_database_is_backed_up_without_a_warning(fixture: &Fixture) {
    let tally = back_up_beside(fixture, Writer::Continues, Mount::ReadOnly, 2);
    assert!(tally.reported < 2, "{tally:?}");
}

fn most_backups_of_a_busy_database_are_consistent(fixture: &Fixture) {
    let tally = back_up_beside(fixture, Writer::Continues, Mount::ReadOnly, BACKUPS);
    assert!(tally.reported < BACKUPS / 2, "{tally:?}");
}

fn without_locks_backups_are_corrupt_and_reported(fixture: &Fixture) {
    let tally = back_up_beside(fixture, Writer::Continues, Mount::Writable, BACKUPS);
    assert!(tally.corrupt > 0, "{tally:?}");
}

fn backups_beside_a_killed_writer(fixture: &Fixture) {
    back_up_beside(fixture, Writer::IsKilled, Mount::ReadOnly, BACKUPS);
}

fn backups_beside_a_restarting_writer(fixture: &Fixture) {
    back_up_beside(fixture, Writer::Restarts, Mount::ReadOnly, BACKUPS);
}

fn backups_beside_a_truncating_writer(fixture: &Fixture) {
    back_up_beside(fixture, Writer::TruncatesLog, Mount::ReadOnly, BACKUPS);
}

/// Asserts that the application sees no error, and that every backup without a warning is sound and current.
fn back_up_beside(fixture: &Fixture, writer: Writer, mount: Mount, count: usize) -> Tally {
    let database = fixture.path("source/app.db");
    create(&database, fixture.engine);

    let commits = AtomicU64::new(0);
    let backups = thread::scope(|scope| {
        let backups = scope.spawn(|| take_backups(fixture, mount, count, &commits));
        write(&database, writer, &commits, || backups.is_finished());
        backups.join().unwrap()
    });
    assert_eq!(sound_commits(&database), Some(commits.into_inner()));

    let listed = list(fixture, &fixture.backend("repository"));
    let mut tally = Tally::default();
    for (backup, earlier_commits) in backups {
        let snapshot = listed.iter().find(|snapshot| snapshot.id == backup.snapshot_id);
        let is_reported = changed_database(snapshot.unwrap()).is_some();
        let is_sound = restored_commits(fixture, &backup).is_some_and(|commits| commits >= earlier_commits);
        assert!(
            is_sound || is_reported,
            "{} is corrupt and has no warning",
            backup.uid
        );

        tally.reported += usize::from(is_reported);
        tally.corrupt += usize::from(!is_sound);
    }
    println!("{tally:?}");
    tally
}

/// Creates a table with an index, and a counter of the committed transactions.
fn create(database: &Path, engine: EngineKind) {
    // The engine must read the database for long enough. Unoptimized, the Restic engine is much slower than kopia.
    let rows = match engine {
        EngineKind::Kopia => 100_000,
        EngineKind::Restic => 10_000,
    };
    let schema = format!(
        "PRAGMA journal_mode=WAL;
        CREATE TABLE t(id INTEGER PRIMARY KEY, k, v); CREATE INDEX i ON t(k);
        INSERT INTO t SELECT value, random(), zeroblob(480) FROM generate_series(1, {rows});
        CREATE TABLE commits(n); INSERT INTO commits VALUES(0);"
    );

    let mut application = Application::open(database);
    assert_eq!(application.run(&schema), "wal");
    application.close();
}

/// Returns each backup with the number of transactions that were committed before it began.
fn take_backups(
    fixture: &Fixture,
    mount: Mount,
    count: usize,
    commits: &AtomicU64,
) -> Vec<(TakenSnapshot, u64)> {
    let mut backups = Vec::new();
    while backups.len() < count {
        let items = vec![live_item(fixture, &format!("uid-{}", backups.len()))];
        let command = fixture.command(&fixture.spec(Operation::Backup { items }));

        let earlier_commits = commits.load(Ordering::SeqCst);
        let run = fixture.finish(match mount {
            Mount::ReadOnly => in_pod(fixture, &command, 0),
            Mount::Writable => command,
        });

        // The operator retries a Kopia backup from which the application has deleted a file, such as its log.
        if run.class() != Some(FailureClass::SourceChanged) {
            backups.push((taken(&run), earlier_commits));
        }
    }
    backups
}

fn write(database: &Path, writer: Writer, commits: &AtomicU64, is_done: impl Fn() -> bool) {
    let connect = || {
        let mut application = Application::open(database);
        assert_eq!(
            application.run(&format!(".timeout 60000\n{SETTINGS}")),
            "300\n1048576"
        );
        application
    };

    let mut application = connect();
    while !is_done() {
        let result = application.run(TRANSACTION);
        let count: u64 = result.parse().unwrap_or_else(|_| panic!("{result}"));
        commits.store(count, Ordering::SeqCst);
        thread::sleep(PAUSE);

        match writer {
            _ if !count.is_multiple_of(15) => {}
            Writer::Continues => {}
            Writer::IsKilled => {
                drop(application);
                application = connect();
            }
            Writer::Restarts => {
                application.close();
                application = connect();
            }
            Writer::TruncatesLog => assert_eq!(application.run("PRAGMA wal_checkpoint(TRUNCATE);"), "0|0|0"),
        }
    }
}

fn restored_commits(fixture: &Fixture, backup: &TakenSnapshot) -> Option<u64> {
    let _ = fs::remove_dir_all(fixture.path("target"));
    fixture.directory("target", 0o755);

    let item = restore_item(fixture, backup, Existing::Reject);
    let run = fixture.run(Operation::Restore { item });
    assert_eq!(run.code, Some(0), "{}", run.message);
    sound_commits(&fixture.path("target/app.db"))
}

/// The number of transactions in a database that passes SQLite's own check.
fn sound_commits(database: &Path) -> Option<u64> {
    let result = Application::open(database).run("PRAGMA integrity_check(1); SELECT n FROM commits;");
    result.strip_prefix("ok\n")?.parse().ok()
}
