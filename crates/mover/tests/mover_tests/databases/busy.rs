//! Takes many backups beside an application that writes to an SQLite database all the time, and restores each of them.

use super::{Application, causes, changed_database, in_pod, list, live_item, restore, taken, walk};
use crate::bucket::Bucket;
use crate::restic_key::use_small_packs;
use crate::restores::restore_item;
use crate::support::{Fixture, on_both_engines};
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, thread};

on_both_engines! {
    |engine| &Fixture::with(engine);
    busy_database_is_backed_up_without_a_warning: "slow, needs root, sqlite", "needs kopia, root, sqlite";
    most_backups_of_a_busy_database_are_consistent: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
    backups_beside_a_killed_writer: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
    backups_beside_a_restarting_writer: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
    backups_beside_a_truncating_writer: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
}

on_both_engines! {
    |engine| &Bucket::new(engine);
    torn_database_of_a_paused_application_is_corrupt_and_reported: "slow, needs sqlite", "slow, needs kopia, sqlite";
    torn_database_is_read_again: "slow, needs sqlite", "slow, needs kopia, sqlite";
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

fn busy_database_is_backed_up_without_a_warning(fixture: &Fixture) {
    assert_eq!(back_up_beside(fixture, Writer::Continues, 2), 0);
}

fn most_backups_of_a_busy_database_are_consistent(fixture: &Fixture) {
    let reported = back_up_beside(fixture, Writer::Continues, BACKUPS);
    assert!(reported <= BACKUPS / 10, "{reported}");
}

fn backups_beside_a_killed_writer(fixture: &Fixture) {
    back_up_beside(fixture, Writer::IsKilled, BACKUPS);
}

fn backups_beside_a_restarting_writer(fixture: &Fixture) {
    back_up_beside(fixture, Writer::Restarts, BACKUPS);
}

fn backups_beside_a_truncating_writer(fixture: &Fixture) {
    back_up_beside(fixture, Writer::TruncatesLog, BACKUPS);
}

fn torn_database_of_a_paused_application_is_corrupt_and_reported(bucket: &Bucket) {
    let (causes, commits) = tear(bucket, walk::paused_item(bucket));
    assert_eq!((causes, commits), (vec!["app.db: Paused".to_owned()], None));
}

fn torn_database_is_read_again(bucket: &Bucket) {
    assert_eq!(tear(bucket, walk::item(bucket)), (vec![], Some(0)));
}

/// Changes both ends of a database during the walk, and closes it. Returns the backup's doubts and its [`sound_commits`].
///
/// The database is larger than what an engine reads ahead of its uploads. While the first upload waits, the engine has
/// therefore read the database's start, and cannot read its end.
fn tear(bucket: &Bucket, item: BackupItem) -> (Vec<String>, Option<u64>) {
    let fixture = &bucket.fixture;
    if fixture.engine == EngineKind::Restic {
        use_small_packs(&fixture.path("repository"), fixture.unique_id.as_ref().unwrap());
    }
    let database = fixture.path("source/app.db");
    create(&database, fixture.engine, "randomblob(480)");
    let mut application = connect(&database);

    let run = bucket.pause_backup(walk::command(bucket, item), || {
        // The engine may read the log at any time, but the log never has both changes.
        for order in ["ASC", "DESC"] {
            let rows = format!("SELECT id FROM t ORDER BY id {order} LIMIT 100");
            let update = format!("UPDATE t SET k = random() WHERE id IN ({rows});");
            assert_eq!(application.run(&update), "");
            assert_eq!(application.run("PRAGMA wal_checkpoint(TRUNCATE);"), "0|0|0");
        }
        application.close();
    });
    assert_eq!(sound_commits(&database), Some(0));

    restore(bucket, &taken(&run));
    (
        causes(bucket, &run),
        sound_commits(&fixture.path("target/app.db")),
    )
}

/// Takes `count` backups while an application writes to the database, and returns how many warn that the database changed.
/// Asserts that the application sees no error, and that every other backup has an intact database with all earlier commits.
fn back_up_beside(fixture: &Fixture, writer: Writer, count: usize) -> usize {
    let database = fixture.path("source/app.db");
    create(&database, fixture.engine, "zeroblob(480)");

    let application = connect(&database);
    let commits = AtomicU64::new(0);
    let backups = thread::scope(|scope| {
        let backups = scope.spawn(|| take_backups(fixture, count, &commits));
        write(application, &database, writer, &commits, || backups.is_finished());
        backups.join().unwrap()
    });
    assert_eq!(sound_commits(&database), Some(commits.into_inner()));

    let listed = list(fixture, &fixture.backend("repository"));
    let mut reported = 0;
    for (backup, earlier_commits) in backups {
        let snapshot = listed.iter().find(|snapshot| snapshot.id == backup.snapshot_id);
        let is_reported = changed_database(snapshot.unwrap()).is_some();
        let is_sound = restored_commits(fixture, &backup).is_some_and(|commits| commits >= earlier_commits);
        assert!(
            is_sound || is_reported,
            "{} is corrupt and has no warning",
            backup.uid
        );

        reported += usize::from(is_reported);
    }
    println!("{reported} of {count} backups have a warning");
    reported
}

/// Creates a table with an index, and a counter of the committed transactions. The SQL expression `padding` fills each row.
fn create(database: &Path, engine: EngineKind, padding: &str) {
    // The engine must read the database for long enough. Unoptimized, the Restic engine is much slower than kopia.
    let rows = match engine {
        EngineKind::Kopia => 100_000,
        EngineKind::Restic => 10_000,
    };
    let schema = format!(
        "PRAGMA journal_mode=WAL;
        CREATE TABLE t(id INTEGER PRIMARY KEY, k, v); CREATE INDEX i ON t(k);
        INSERT INTO t SELECT value, random(), {padding} FROM generate_series(1, {rows});
        CREATE TABLE commits(n); INSERT INTO commits VALUES(0);"
    );

    let mut application = Application::open(database);
    assert_eq!(application.run(&schema), "wal");
    application.close();
}

/// Returns each backup with the number of transactions that were committed before it began.
fn take_backups(fixture: &Fixture, count: usize, commits: &AtomicU64) -> Vec<(TakenSnapshot, u64)> {
    let mut backups = Vec::new();
    while backups.len() < count {
        let items = vec![live_item(fixture, &format!("uid-{}", backups.len()))];
        let command = fixture.command(&fixture.spec(Operation::Backup { items }));

        let earlier_commits = commits.load(Ordering::SeqCst);
        let run = fixture.finish(in_pod(fixture, &command, 0));
        backups.push((taken(&run), earlier_commits));
    }
    backups
}

/// Returns a connection that has read the database, and so has created its log.
fn connect(database: &Path) -> Application {
    let mut application = Application::open(database);
    assert_eq!(
        application.run(&format!(".timeout 60000\n{SETTINGS}")),
        "300\n1048576"
    );
    application
}

fn write(
    mut application: Application,
    database: &Path,
    writer: Writer,
    commits: &AtomicU64,
    is_done: impl Fn() -> bool,
) {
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
                application = connect(database);
            }
            Writer::Restarts => {
                application.close();
                application = connect(database);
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
