//! Tests that the locks of a backup give way to the application.

use super::{Application, backup_command, finding, in_pod, paused_item, taken, with_read_only_mount};
use crate::bucket::Bucket;
use crate::ext4::empty_volume;
use crate::support::{on_both_engines, random_bytes, wait_until};
use holdfast_protocol::work::EngineKind;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

on_both_engines! {
    |engine| &Bucket::new(engine);
    application_gets_the_same_results_as_without_a_backup: "needs root, sqlite", "needs kopia, root, sqlite";
    locks_end_when_no_connection_is_left_or_the_index_needs_a_recovery: "needs root, sqlite", "needs kopia, root, sqlite";
    connection_with_a_timeout_of_one_second_writes_beside_a_truncating_checkpoint: "needs root, sqlite", "slow, needs kopia, root, sqlite";
}

/// Runs `meanwhile` during a backup in a pod, and returns the backup's finding.
fn back_up(bucket: &Bucket, meanwhile: impl FnOnce()) -> Option<String> {
    let command = backup_command(bucket, paused_item(&bucket.fixture, "uid"));
    let run = bucket.pause_backup(in_pod(&bucket.fixture, &command, 0), meanwhile);
    finding(bucket, &run)
}

fn with_suffix(database: &Path, suffix: &str) -> PathBuf {
    format!("{}{suffix}", database.display()).into()
}

/// The type and the bytes of each lock that backups hold on the `-shm` file. SQLite's own locks are of another kind.
fn locks(database: &Path) -> Vec<String> {
    let file = with_suffix(database, "-shm").metadata().unwrap();
    let (major, minor) = (rustix::fs::major(file.dev()), rustix::fs::minor(file.dev()));
    let id = format!("{major:02x}:{minor:02x}:{}", file.ino());

    let mut locks = Vec::new();
    for line in fs::read_to_string("/proc/locks").unwrap().lines() {
        if let [_, "OFDLCK", _, kind, _, locked, first, last] =
            line.split_whitespace().collect::<Vec<_>>()[..]
            && locked == id
        {
            locks.push(format!("{kind} {first}-{last}"));
        }
    }
    locks.sort();
    locks.dedup();
    locks
}

/// The kernel's list can omit a lock while other processes change theirs.
fn wait_for_locks(database: &Path) {
    wait_until("the backup holds two shared locks", || {
        locks(database) == ["READ 123-123", "READ 127-127"]
    });
}

fn wait_for_release(database: &Path) {
    wait_until("the backup releases its locks", || locks(database).is_empty());
}

/// The result of SQLite's own check, and the number of rows.
fn inspect(database: &Path) -> String {
    Application::open(database).run("PRAGMA integrity_check; SELECT count(*) FROM t;")
}

fn inspect_copy(database: &Path) -> String {
    let copy = with_suffix(database, ".copy");
    fs::copy(database, &copy).unwrap();
    inspect(&copy)
}

/// What an application does after ten commits. It returns SQLite's messages, and [`inspect`] of the resulting file.
type Step = fn(Application, &Path) -> String;

const INSERT: &str = "INSERT INTO t VALUES(randomblob(5000));";

const STEPS: [(&str, Step); 6] = [
    ("compact-and-rename", |mut application, path| {
        let compact = with_suffix(path, ".new");
        let messages = application.run(&format!(
            "DELETE FROM t WHERE rowid % 2; VACUUM INTO '{}'; {INSERT}",
            compact.display()
        ));
        application.close();
        fs::rename(compact, path).unwrap();
        messages + &inspect(path)
    }),
    ("close-and-overwrite", |application, path| {
        application.close();
        fs::copy(with_suffix(path, ".old"), path).unwrap();
        inspect(path)
    }),
    ("close-and-copy", |application, path| {
        application.close();
        inspect_copy(path)
    }),
    ("leave-wal-mode", |mut application, path| {
        application.run("PRAGMA journal_mode=DELETE; VACUUM;") + &inspect(path)
    }),
    ("lock-exclusively", |mut application, path| {
        let messages = application.run(&format!("PRAGMA locking_mode=EXCLUSIVE; {INSERT}"));
        application.close();
        messages + &inspect(path)
    }),
    ("truncate-and-copy", |mut application, path| {
        application.run(".timeout 300000\nPRAGMA wal_checkpoint(TRUNCATE);") + &inspect_copy(path)
    }),
];

fn application_gets_the_same_results_as_without_a_backup(bucket: &Bucket) {
    let start = |directory: &str| {
        bucket.fixture.directory(directory, 0o755);
        STEPS.map(|(name, step)| {
            let path = bucket.fixture.path(directory).join(name);
            Application::create(&path).close();
            fs::copy(&path, with_suffix(&path, ".old")).unwrap();

            let mut application = Application::open(&path);
            assert_eq!(application.run(&format!("PRAGMA synchronous=OFF; {INSERT}")), "");
            move || {
                assert_eq!(application.run(&INSERT.repeat(10)), "");
                format!("{name}: {}", step(application, &path))
            }
        })
    };
    let expected = start("elsewhere").map(|finish| finish());
    assert!(
        expected.iter().all(|result| result.contains("ok\n")),
        "{expected:?}"
    );

    // The backup itself may fail, because the steps delete files that kopia has listed.
    let steps = start("source");
    let command = backup_command(bucket, paused_item(&bucket.fixture, "uid"));
    let mut results = None;
    bucket.pause_backup(in_pod(&bucket.fixture, &command, 0), || {
        results = Some(steps.map(|finish| finish()));
    });
    assert_eq!(results, Some(expected));
}

fn locks_end_when_no_connection_is_left_or_the_index_needs_a_recovery(bucket: &Bucket) {
    let paths = ["killed", "uninitialized", "truncated"].map(|name| bucket.fixture.path("source").join(name));
    let [killed, _others @ ..] = paths.each_ref().map(|path| Application::create(path));
    let index = |path| {
        File::options()
            .write(true)
            .open(with_suffix(path, "-shm"))
            .unwrap()
    };

    back_up(bucket, || {
        paths.iter().for_each(|path| wait_for_locks(path));
        drop(killed);
        index(&paths[1]).write_all_at(&[0], 12).unwrap();
        index(&paths[2]).set_len(3).unwrap();
        paths.iter().for_each(|path| wait_for_release(path));
    });
}

fn connection_with_a_timeout_of_one_second_writes_beside_a_truncating_checkpoint(bucket: &Bucket) {
    let path = bucket.fixture.path("source/app.db");
    let mut application = Application::create(&path);
    let mut second = Application::open(&path);
    assert_eq!(second.run(".timeout 1000\nPRAGMA synchronous=OFF;"), "");

    let found = back_up(bucket, || {
        thread::scope(|scope| {
            let checkpoint =
                scope.spawn(|| application.run(".timeout 300000\nPRAGMA wal_checkpoint(TRUNCATE);"));
            while !checkpoint.is_finished() {
                assert_eq!(second.run("INSERT INTO t VALUES(2);"), "");
                thread::sleep(Duration::from_millis(20));
            }
            assert_eq!(checkpoint.join().unwrap(), "0|0|0");
        });
    });
    assert_eq!(found.as_deref(), Some("app.db"));
}

#[test]
#[ignore = "needs root, sqlite"]
fn application_restarts_in_exclusive_mode_at_once_beside_two_backups() {
    let [first, second] = &[EngineKind::Restic; 2].map(Bucket::new);
    let volume = first.fixture.path("source");
    let path = volume.join("app.db");
    let mut application = Application::create(&path);

    let mut item = paused_item(&second.fixture, "second");
    item.read_from = volume.display().to_string();
    let command = with_read_only_mount(&backup_command(second, item), &volume, "");

    back_up(first, || {
        taken(&second.pause_backup(command, || {
            assert!(!application.write_and_checkpoint());
            application.close();
            let sql = "PRAGMA locking_mode=EXCLUSIVE; INSERT INTO t VALUES(2); PRAGMA integrity_check;";
            assert_eq!(Application::open(&path).run(sql), "exclusive\nok");
        }));
    });
}

#[test]
#[ignore = "slow, needs root, sqlite"]
fn locks_end_before_the_log_fills_the_volume() {
    let bucket = &Bucket::new(EngineKind::Restic);
    let volume = empty_volume(&bucket.fixture.path("image"));
    fs::write(volume.path().join("new"), random_bytes(1000)).unwrap();
    let path = volume.path().join("app.db");
    let mut application = Application::create(&path);
    assert_eq!(application.run("PRAGMA wal_autocheckpoint=100;"), "100");

    let mut item = paused_item(&bucket.fixture, "uid");
    item.read_from = volume.path().display().to_string();
    let command = with_read_only_mount(&backup_command(bucket, item), volume.path(), "");

    bucket.pause_backup(command, || {
        wait_for_locks(&path);

        // Twice the volume's size.
        for _ in 0..300 {
            assert_eq!(application.run("UPDATE t SET v = randomblob(100000);"), "");
            if !locks(&path).is_empty() {
                thread::sleep(Duration::from_millis(50));
            }
        }
    });
}

#[test]
#[ignore = "slow, needs root, sqlite"]
fn only_a_log_that_grows_beyond_256_mib_ends_the_locks() {
    let bucket = &Bucket::new(EngineKind::Restic);
    let path = bucket.fixture.path("source/app.db");
    let mut application = Application::create(&path);

    // SQLite reuses the file of a log that was once this large.
    let log = File::options()
        .write(true)
        .open(with_suffix(&path, "-wal"))
        .unwrap();
    log.set_len(300 << 20).unwrap();

    back_up(bucket, || {
        for (mebibytes, is_locked) in [(250, true), (10, false)] {
            let insert = format!("INSERT INTO t VALUES(zeroblob({mebibytes} << 20));");
            assert_eq!(application.run(&insert), "");
            if is_locked {
                thread::sleep(Duration::from_secs(1));
                assert!(!application.write_and_checkpoint());
            }
        }
        wait_for_release(&path);
    });
}
