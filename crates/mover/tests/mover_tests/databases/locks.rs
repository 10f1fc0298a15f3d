//! Tests that the locks of a backup protect an SQLite database, and give way to the application.
//!
//! They last long enough for that only while an engine reads a changed database that does not fit into the scratch space.

use super::sqlite::{USER, create};
use super::walk::{self, name, paused_item, read_first, restore_good};
use super::{Application, causes, in_pod, taken, with_little_scratch_space, with_read_only_mount};
use crate::bucket::Bucket;
use crate::ext4::empty_volume;
use crate::support::{Run, on_both_engines, wait_until};
use holdfast_protocol::work::{BackupItem, EngineKind};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, SystemTime};

on_both_engines! {
    |engine| &Bucket::new(engine);
    database_is_protected_by_an_unprivileged_mover_in_another_pod: "needs root, sqlite", "needs kopia, root, sqlite";
    checkpoint_that_ends_the_locks_is_reported: "needs root, sqlite", "slow, needs kopia, root, sqlite";
    database_is_read_again_after_a_checkpoint_has_ended_the_locks: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
    quiet_application_beside_a_long_reader_gets_no_warning: "slow, needs root, sqlite", "slow, needs kopia, root, sqlite";
    application_gets_the_same_results_as_without_a_backup: "needs root, sqlite", "slow, needs kopia, root, sqlite";
    locks_end_when_no_connection_is_left_or_the_index_needs_a_recovery: "needs root, sqlite", "slow, needs kopia, root, sqlite";
    connection_with_a_timeout_of_one_second_writes_beside_a_truncating_checkpoint: "needs root, sqlite", "slow, needs kopia, root, sqlite";
}

/// Takes a backup in a pod, and runs `meanwhile` while it holds the locks of the database at `path`.
fn back_up(bucket: &Bucket, item: BackupItem, path: &Path, meanwhile: impl FnOnce()) -> Run {
    let command = in_pod(&bucket.fixture, &walk::command(bucket, item), USER);
    while_locked(bucket, &command, vec![(path.to_owned(), meanwhile)])
}

/// Changes the databases during the walk of `command`, and runs the step of each while an upload waits under its locks.
fn while_locked(bucket: &Bucket, command: &Command, mut steps: Vec<(PathBuf, impl FnOnce())>) -> Run {
    let other_locks = count_locks(&steps[0].0);
    let mut is_walking = true;
    let run = bucket.pause_every_upload(with_little_scratch_space(bucket, command), |_| {
        if std::mem::take(&mut is_walking) {
            for (path, _) in &steps {
                assert_eq!(count_locks(path), other_locks, "the walk holds locks");
                enlarge(bucket, path);
            }
        } else if let Some(index) = steps.iter().position(|(path, _)| count_locks(path) > other_locks) {
            steps.remove(index).1();
        }
    });

    let unlocked: Vec<_> = steps.iter().map(|(path, _)| path).collect();
    assert!(
        unlocked.is_empty(),
        "{unlocked:?}: {}\n{}",
        run.message,
        run.stderr
    );
    run
}

/// Adds more than the scratch space takes, and enough for an upload. The whole log is then checkpointed, so that only the locks
/// keep the next commit from resetting it.
fn enlarge(bucket: &Bucket, path: &Path) {
    let bytes = walk::pack_bytes(bucket) / 2 + (300 << 10);
    let sql = format!(
        "CREATE TABLE IF NOT EXISTS ballast(v); INSERT INTO ballast VALUES(randomblob({bytes})); PRAGMA wal_checkpoint;"
    );
    let result = Application::open(path).run(&sql);
    assert!(result.starts_with("0|"), "{result}");

    // Another backup's locks may have postponed the checkpoint.
    File::open(path).unwrap().set_modified(SystemTime::now()).unwrap();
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
    locks
}

/// The kernel's list can omit or repeat a lock while other processes change theirs.
fn count_locks(database: &Path) -> usize {
    let mut counts = [(); 9].map(|()| locks(database).len());
    counts.sort_unstable();
    counts[4]
}

fn wait_for_locks(database: &Path) {
    wait_until("the backup holds two shared locks", || {
        locks(database) == ["READ 123-123", "READ 127-127"]
    });
}

fn wait_for_release(database: &Path) {
    wait_until("the backup releases its locks", || locks(database).is_empty());
}

/// The result of SQLite's own check, and the number of rows.
pub(super) fn inspect(database: &Path) -> String {
    Application::open(database).run("PRAGMA integrity_check; SELECT count(*) FROM t;")
}

fn inspect_copy(database: &Path) -> String {
    let copy = with_suffix(database, ".copy");
    fs::copy(database, &copy).unwrap();
    inspect(&copy)
}

fn database_is_protected_by_an_unprivileged_mover_in_another_pod(bucket: &Bucket) {
    let (path, mut application) = create(bucket);

    let run = back_up(bucket, paused_item(bucket), &path, || {
        wait_for_locks(&path);
        assert!(!application.write_and_checkpoint());
    });

    assert_eq!(inspect(&restore_good(bucket, &run, &path)), "ok\n1");
    assert!(application.write_and_checkpoint(), "the locks have ended");
}

/// Commits a row. The checkpoint waits for the locks, and leaves the log's header alone.
fn checkpoint_fully(application: &mut Application) {
    let result = application.run(".timeout 300000\nINSERT INTO t VALUES(2); PRAGMA wal_checkpoint(FULL);");
    assert!(result.starts_with("0|"), "{result}");
}

fn checkpoint_that_ends_the_locks_is_reported(bucket: &Bucket) {
    let (path, mut application) = create(bucket);
    let run = back_up(bucket, paused_item(bucket), &path, || {
        checkpoint_fully(&mut application)
    });
    assert_eq!(causes(bucket, &run), [format!("{}: Busy", name(bucket, &path))]);
}

fn database_is_read_again_after_a_checkpoint_has_ended_the_locks(bucket: &Bucket) {
    let (path, mut application) = create(bucket);
    let run = back_up(bucket, walk::item(bucket), &path, || {
        checkpoint_fully(&mut application)
    });
    assert_eq!(inspect(&restore_good(bucket, &run, &path)), "ok\n2");
}

/// Litestream always has such a read transaction.
fn quiet_application_beside_a_long_reader_gets_no_warning(bucket: &Bucket) {
    let (path, mut application) = create(bucket);
    let mut reader = Application::open(&path);

    let run = back_up(bucket, paused_item(bucket), &path, || {
        assert_eq!(reader.run("BEGIN; SELECT count(*) FROM t;"), "1");
        thread::sleep(Duration::from_secs(2));
        application.write_and_checkpoint();
        wait_for_locks(&path);
    });
    assert_eq!(inspect(&restore_good(bucket, &run, &path)), "ok\n1");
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
    let start = |directory: &Path| {
        STEPS.map(|(name, step)| {
            let path = directory.join(name);
            Application::create(&path).close();
            fs::copy(&path, with_suffix(&path, ".old")).unwrap();

            let mut application = Application::open(&path);
            assert_eq!(application.run(&format!("PRAGMA synchronous=OFF; {INSERT}")), "");
            (path.clone(), move || {
                assert_eq!(application.run(&INSERT.repeat(10)), "");
                format!("{name}: {}", step(application, &path))
            })
        })
    };
    bucket.fixture.directory("elsewhere", 0o755);
    let expected = start(&bucket.fixture.path("elsewhere")).map(|(_, finish)| finish());
    assert!(
        expected.iter().all(|result| result.contains("ok\n")),
        "{expected:?}"
    );

    let [read, _] = read_first(bucket);
    let steps = start(&read).into_iter().zip(expected);
    let steps = steps.map(|((path, finish), expected)| (path, move || assert_eq!(finish(), expected)));
    let command = in_pod(&bucket.fixture, &walk::command(bucket, paused_item(bucket)), USER);
    taken(&while_locked(bucket, &command, steps.collect()));
}

fn locks_end_when_no_connection_is_left_or_the_index_needs_a_recovery(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let steps = ["killed", "uninitialized", "truncated"].map(|name| {
        let path = read.join(name);
        let mut application = Some(Application::create(&path));
        (path.clone(), move || {
            wait_for_locks(&path);
            let index = File::options()
                .write(true)
                .open(with_suffix(&path, "-shm"))
                .unwrap();
            match name {
                "killed" => drop(application.take()),
                "uninitialized" => index.write_all_at(&[0], 12).unwrap(),
                _ => index.set_len(3).unwrap(),
            }
            wait_for_release(&path);
        })
    });

    let command = in_pod(&bucket.fixture, &walk::command(bucket, paused_item(bucket)), USER);
    taken(&while_locked(bucket, &command, steps.into()));
}

fn connection_with_a_timeout_of_one_second_writes_beside_a_truncating_checkpoint(bucket: &Bucket) {
    let (path, mut application) = create(bucket);
    let mut second = Application::open(&path);
    assert_eq!(second.run(".timeout 1000\nPRAGMA synchronous=OFF;"), "");

    let run = back_up(bucket, paused_item(bucket), &path, || {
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
    assert_eq!(causes(bucket, &run), [format!("{}: Busy", name(bucket, &path))]);
}

#[test]
#[ignore = "needs root, sqlite"]
fn application_restarts_in_exclusive_mode_at_once_beside_two_backups() {
    let [first, second] = &[EngineKind::Restic; 2].map(Bucket::new);
    let volume = first.fixture.path("source");
    let (path, mut application) = create(first);

    let mut other = paused_item(second);
    other.read_from = volume.display().to_string();
    let command = with_read_only_mount(&walk::command(second, other), &volume, "");

    let restart = || {
        assert!(!application.write_and_checkpoint());
        application.close();
        let sql = "PRAGMA locking_mode=EXCLUSIVE; INSERT INTO t VALUES(2); PRAGMA integrity_check;";
        assert_eq!(Application::open(&path).run(sql), "exclusive\nok");
    };
    back_up(first, paused_item(first), &path, || {
        taken(&while_locked(second, &command, vec![(path.clone(), restart)]));
    });
}

#[test]
#[ignore = "slow, needs root, sqlite"]
fn locks_end_before_the_log_fills_the_volume() {
    let bucket = &Bucket::new(EngineKind::Restic);
    let volume = empty_volume(&bucket.fixture.path("image"));
    let path = volume.path().join("app.db");
    let mut application = Application::create(&path);
    assert_eq!(application.run("PRAGMA wal_autocheckpoint=100;"), "100");

    let mut item = paused_item(bucket);
    item.read_from = volume.path().display().to_string();
    let command = with_read_only_mount(&walk::command(bucket, item), volume.path(), "");

    let fill = || {
        wait_for_locks(&path);

        // Twice the volume's size.
        for _ in 0..300 {
            assert_eq!(application.run("UPDATE t SET v = randomblob(100000);"), "");
            if !locks(&path).is_empty() {
                thread::sleep(Duration::from_millis(50));
            }
        }
    };
    while_locked(bucket, &command, vec![(path.clone(), fill)]);
}

#[test]
#[ignore = "slow, needs root, sqlite"]
fn only_a_log_that_grows_beyond_256_mib_ends_the_locks() {
    let bucket = &Bucket::new(EngineKind::Restic);
    let (path, mut application) = create(bucket);

    // SQLite reuses the file of a log that was once this large.
    let log = File::options()
        .write(true)
        .open(with_suffix(&path, "-wal"))
        .unwrap();
    log.set_len(300 << 20).unwrap();

    back_up(bucket, paused_item(bucket), &path, || {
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
