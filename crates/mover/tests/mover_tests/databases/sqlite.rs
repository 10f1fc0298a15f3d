//! Tests when the locks protect an SQLite database in a backup, by changing the database at a known point.

use super::{Application, backup_command, finding, in_pod, paused_item};
use crate::bucket::Bucket;
use crate::support::on_both_engines;
use holdfast_protocol::work::{BackupItem, EngineKind};
use rustix::fs::{CWD, Mode, mkfifoat};
use std::fs;
use std::time::Duration;

on_both_engines! {
    |engine| &Bucket::new(engine);
    database_is_protected_by_an_unprivileged_mover_in_another_pod: "needs root, sqlite", "needs kopia, root, sqlite";
    checkpoint_that_ends_the_locks_is_reported: "needs root, sqlite", "slow, needs kopia, root, sqlite";
    database_whose_log_is_excluded_is_reported: "needs root, sqlite", "slow, needs kopia, root, sqlite";
    log_that_is_fully_checkpointed_is_not_reset: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
    log_that_is_reset_is_reported: "needs sqlite", "slow, needs kopia, sqlite";
    database_that_is_replaced_while_it_has_a_log_is_reported: "needs sqlite", "needs kopia, sqlite";
    quiet_application_beside_a_long_reader_gets_no_warning: "needs root, sqlite", "slow, needs kopia, root, sqlite";
    without_locks_only_a_checkpoint_is_reported: "needs sqlite", "slow, needs kopia, sqlite";
    hostile_databases_do_not_fail_the_backup: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
}

const NAME: &str = "app.db";
const USER: u32 = 1000;

fn application(bucket: &Bucket) -> Application {
    Application::create(&bucket.fixture.path("source").join(NAME))
}

fn item(bucket: &Bucket) -> BackupItem {
    paused_item(&bucket.fixture, "uid")
}

/// Takes a backup in a pod during which `change` runs, and returns its finding.
fn back_up(bucket: &Bucket, item: BackupItem, change: impl FnOnce()) -> Option<String> {
    let command = in_pod(&bucket.fixture, &backup_command(bucket, item), USER);
    finding(bucket, &bucket.pause_backup(command, change))
}

fn database_is_protected_by_an_unprivileged_mover_in_another_pod(bucket: &Bucket) {
    let mut application = application(bucket);

    let found = back_up(bucket, item(bucket), || {
        assert!(!application.write_and_checkpoint())
    });

    assert_eq!(found, None);
    assert!(application.write_and_checkpoint(), "the locks have ended");
}

fn checkpoint_that_ends_the_locks_is_reported(bucket: &Bucket) {
    let mut application = application(bucket);

    // This checkpoint waits for the locks, and leaves the log's header alone.
    let found = back_up(bucket, item(bucket), || {
        let result =
            application.run(".timeout 300000\nINSERT INTO t VALUES(2); PRAGMA wal_checkpoint(FULL);");
        assert!(result.starts_with("0|"), "{result}");
    });

    assert_eq!(found.as_deref(), Some(NAME));
}

fn database_whose_log_is_excluded_is_reported(bucket: &Bucket) {
    let mut application = application(bucket);
    let mut item = item(bucket);
    item.options.ignore = Some(vec!["*-wal".to_owned()]);

    // Only the log has this transaction.
    assert_eq!(application.run("INSERT INTO t VALUES(2);"), "");
    let found = back_up(bucket, item, || {
        assert!(application.write_and_checkpoint(), "the database is not locked");
    });

    assert_eq!(found.as_deref(), Some(NAME));
}

fn log_that_is_fully_checkpointed_is_not_reset(bucket: &Bucket) {
    let mut application = application(bucket);
    assert!(application.write_and_checkpoint());

    let found = back_up(bucket, item(bucket), || {
        assert!(!application.write_and_checkpoint())
    });

    assert_eq!(found, None);
}

/// Takes a backup through a writable mount, which takes no locks.
fn back_up_without_locks(bucket: &Bucket, change: impl FnOnce()) -> Option<String> {
    finding(
        bucket,
        &bucket.pause_backup(backup_command(bucket, item(bucket)), change),
    )
}

fn log_that_is_reset_is_reported(bucket: &Bucket) {
    let mut application = application(bucket);
    assert!(application.write_and_checkpoint());

    let found = back_up_without_locks(bucket, || {
        assert_eq!(application.run("INSERT INTO t VALUES(2);"), "")
    });

    assert_eq!(found.as_deref(), Some(NAME));
}

fn database_that_is_replaced_while_it_has_a_log_is_reported(bucket: &Bucket) {
    let path = bucket.fixture.path("source").join(NAME);
    let compact = bucket.fixture.path("compact");
    let mut application = application(bucket);
    assert_eq!(application.run("PRAGMA wal_checkpoint(TRUNCATE);"), "0|0|0");

    let mut restarted = None;
    let found = back_up_without_locks(bucket, || {
        assert_eq!(
            application.run(&format!("VACUUM INTO '{}';", compact.display())),
            ""
        );
        application.close();
        fs::rename(&compact, &path).unwrap();

        let application = restarted.insert(Application::open(&path));
        assert_eq!(
            application.run("PRAGMA journal_mode=WAL; INSERT INTO t VALUES(2);"),
            "wal"
        );
    });

    assert_eq!(found.as_deref(), Some(NAME));
}

/// Litestream always has such a read transaction.
fn quiet_application_beside_a_long_reader_gets_no_warning(bucket: &Bucket) {
    let mut application = application(bucket);
    let mut reader = Application::open(&bucket.fixture.path("source").join(NAME));
    assert_eq!(reader.run("BEGIN; SELECT count(*) FROM t;"), "1");

    let found = back_up(bucket, item(bucket), || {
        std::thread::sleep(Duration::from_secs(2));
        application.write_and_checkpoint();
    });

    assert_eq!(found, None);
}

fn without_locks_only_a_checkpoint_is_reported(bucket: &Bucket) {
    let mut application = application(bucket);

    for (sql, expected) in [
        ("INSERT INTO t VALUES(2);", None),
        ("PRAGMA wal_checkpoint;", Some(NAME)),
    ] {
        let command = backup_command(bucket, paused_item(&bucket.fixture, &sql[..6]));
        let run = bucket.pause_backup(command, || drop(application.run(sql)));
        assert_eq!(finding(bucket, &run).as_deref(), expected, "{sql}");
    }
}

fn hostile_databases_do_not_fail_the_backup(bucket: &Bucket) {
    let path = |name: &str| bucket.fixture.path("source").join(name);
    let _applications = ["garbage", "blocked", "truncated"].map(|name| Application::create(&path(name)));

    // The applications keep their locks, so that the backup tries to lock each database.
    fs::write(path("garbage-wal"), [0xff; 5000]).unwrap();
    fs::write(path("garbage"), [0xff; 4096]).unwrap();
    fs::write(path("truncated-shm"), []).unwrap();
    for name in ["pipe", "pipe-wal", "link", "link-wal"] {
        fs::write(path(name), [0; 4096]).unwrap();
    }
    std::os::unix::fs::symlink("/dev/zero", path("link-shm")).unwrap();
    for name in ["blocked-journal", "pipe-shm"] {
        mkfifoat(CWD, path(name), Mode::from_raw_mode(0o666)).unwrap();
    }

    assert_eq!(back_up(bucket, item(bucket), || ()), None);
}

#[test]
#[ignore = "slow, needs root, sqlite"]
fn at_most_sixteen_databases_are_protected() {
    let bucket = &Bucket::new(EngineKind::Restic);
    let create = |number| Application::create(&bucket.fixture.path(&format!("source/{number}.db")));
    let mut applications: Vec<_> = (0..18).map(create).collect();

    let found = back_up(bucket, item(bucket), || {
        let checkpoints = applications.iter_mut().map(Application::write_and_checkpoint);
        assert_eq!(checkpoints.filter(|is_complete| !is_complete).count(), 16);
    });

    assert!(found.is_some());
}
