//! Tests what a backup has of an SQLite database in WAL mode that changes during the walk, which takes no locks.

use super::detection::write_page;
use super::locks::inspect;
use super::walk::{self, name, read_first, restore_good};
use super::{Application, causes, in_pod};
use crate::bucket::Bucket;
use crate::support::{Run, on_both_engines};
use holdfast_protocol::work::{BackupItem, EngineKind};
use rustix::fs::{CWD, Mode, mkfifoat};
use std::fs;
use std::path::PathBuf;

on_both_engines! {
    |engine| &Bucket::new(engine);
    checkpoint_during_the_walk_is_not_postponed_and_is_backed_up: "needs root, sqlite", "needs kopia, root, sqlite";
    database_whose_log_is_excluded_is_reported: "needs root, sqlite", "slow, needs kopia, root, sqlite";
    log_that_is_reset_is_read_again: "needs sqlite", "slow, needs kopia, sqlite";
    database_that_is_replaced_while_it_has_a_log_is_read_again: "needs sqlite", "slow, needs kopia, sqlite";
    commit_without_a_checkpoint_is_not_reported: "needs sqlite", "slow, needs kopia, sqlite";
    hostile_databases_do_not_fail_the_backup: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
    each_of_many_databases_is_backed_up: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
}

pub(super) const USER: u32 = 1000;

/// Creates a database that the walk has read at its first upload.
pub(super) fn create(bucket: &Bucket) -> (PathBuf, Application) {
    let [read, _] = read_first(bucket);
    let path = read.join("app.db");
    let application = Application::create(&path);
    (path, application)
}

/// Takes a backup in a pod, and runs `change` during its walk.
fn back_up(bucket: &Bucket, item: BackupItem, change: impl FnOnce()) -> Run {
    bucket.pause_backup(
        in_pod(&bucket.fixture, &walk::command(bucket, item), USER),
        change,
    )
}

fn checkpoint_during_the_walk_is_not_postponed_and_is_backed_up(bucket: &Bucket) {
    let (path, mut application) = create(bucket);

    let run = back_up(bucket, walk::paused_item(bucket), || {
        assert!(application.write_and_checkpoint())
    });

    assert_eq!(inspect(&restore_good(bucket, &run, &path)), "ok\n2");
    assert!(application.write_and_checkpoint(), "the locks have ended");
}

fn database_whose_log_is_excluded_is_reported(bucket: &Bucket) {
    let (path, _application) = create(bucket);
    let mut item = walk::item(bucket);
    item.options.ignore = Some(vec!["*-wal".to_owned()]);

    // Only the log has the table.
    let run = back_up(bucket, item, || ());

    assert_eq!(
        causes(bucket, &run),
        [format!("{}: LogMissing", name(bucket, &path))]
    );
}

fn log_that_is_reset_is_read_again(bucket: &Bucket) {
    let (path, mut application) = create(bucket);
    assert!(application.write_and_checkpoint());

    let run = walk::back_up(bucket, || {
        assert_eq!(application.run("INSERT INTO t VALUES(3);"), "")
    });

    assert_eq!(inspect(&restore_good(bucket, &run, &path)), "ok\n3");
}

fn database_that_is_replaced_while_it_has_a_log_is_read_again(bucket: &Bucket) {
    let (path, mut application) = create(bucket);
    let compact = bucket.fixture.path("compact");
    assert_eq!(application.run("PRAGMA wal_checkpoint(TRUNCATE);"), "0|0|0");

    let mut restarted = None;
    let run = walk::back_up(bucket, || {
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

    assert_eq!(inspect(&restore_good(bucket, &run, &path)), "ok\n2");
}

/// The application is killed, so that a change would be reported at once.
fn commit_without_a_checkpoint_is_not_reported(bucket: &Bucket) {
    let (path, mut application) = create(bucket);

    let run = bucket.pause_backup(walk::command(bucket, walk::paused_item(bucket)), || {
        assert_eq!(application.run("INSERT INTO t VALUES(2);"), "");
        drop(application);
    });

    let found = inspect(&restore_good(bucket, &run, &path));
    assert!(["ok\n1", "ok\n2"].contains(&found.as_str()), "{found}");
}

fn hostile_databases_do_not_fail_the_backup(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let path = |name: &str| read.join(name);
    let _applications = ["garbage", "blocked", "truncated"].map(|name| Application::create(&path(name)));

    // The applications keep their locks, so that the backup tries to lock each database that changes.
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

    let run = back_up(bucket, walk::item(bucket), || {
        for name in ["garbage", "blocked", "truncated", "pipe", "link"] {
            write_page(&path(name), 0);
        }
    });
    assert_eq!(causes(bucket, &run), [""; 0]);
}

fn each_of_many_databases_is_backed_up(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let names: Vec<_> = (0..18).map(|number| format!("{number}.db")).collect();
    let mut applications: Vec<_> = names
        .iter()
        .map(|name| Application::create(&read.join(name)))
        .collect();

    let run = back_up(bucket, walk::item(bucket), || {
        assert!(applications.iter_mut().all(Application::write_and_checkpoint));
    });

    let restored = restore_good(bucket, &run, &read);
    for name in names {
        assert_eq!(inspect(&restored.join(&name)), "ok\n2", "{name}");
    }
}
