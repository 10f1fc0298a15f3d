//! PostgreSQL in the conditions in which a backup cannot rely on replaying the write-ahead log.

use super::load::{ACCOUNTS, Database as _, Load, Workload};
use super::postgres::{NOBODY, Postgres, assert_good_when_idle, initdb, program, psql, start};
use super::processes::{Client, output};
use super::{Backup, add_ballast, backup_command, bucket, live_item, paused_backup};
use crate::bucket::Bucket;
use crate::support::{Fixture, on_both_engines, wait_until};
use holdfast_protocol::work::{EngineKind, Operation};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::os::unix::fs::chown;
use std::process::Command;

on_both_engines! {
    |engine| &bucket(engine);
    minimal_log_is_sound_or_doubtful: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
    log_without_full_pages_is_sound_or_doubtful: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
    standby_is_sound_or_doubtful: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
    tablespace_is_sound_or_doubtful: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
    restart_is_sound_or_doubtful: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
    recycled_segment_is_sound_or_doubtful: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
    log_elsewhere_on_the_volume_is_sound_or_doubtful: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
    excluded_log_is_doubtful: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
    log_on_another_volume_is_doubtful: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
}

/// Ends with new, truncated and deleted files and a checkpoint, after which the database rests.
fn work(workload: &mut Workload<Postgres>) {
    workload.commit(Postgres::PERIOD);
}

/// Lets `change` fall into a backup, which must be sound or doubtful. The next backup must be good.
fn assert_sound_or_doubtful(
    bucket: &Bucket,
    database: Postgres,
    command: Command,
    change: impl FnOnce(&mut Workload<Postgres>),
) {
    let fixture = &bucket.fixture;
    let mut workload = Workload::new(database, Load::Heavy);
    add_ballast(fixture, "source/data/base");

    let backup = paused_backup(bucket, command, || {
        change(&mut workload);
        workload.commits()
    });
    if backup.is_good() {
        backup.restore(fixture);
        backup.assert_sound(Postgres::check(fixture));
    }
    assert_good_when_idle(fixture, "idle", workload.commits());
}

/// Its tables and indexes of 2,000 rows bypass the log.
fn minimal_log_is_sound_or_doubtful(bucket: &Bucket) {
    let settings = "wal_level=minimal\nmax_wal_senders=0\nwal_skip_threshold=0";
    let database = Postgres::with(&bucket.fixture, "source", settings);
    assert_sound_or_doubtful(bucket, database, backup_command(bucket, "busy"), work);
}

fn log_without_full_pages_is_sound_or_doubtful(bucket: &Bucket) {
    let database = Postgres::with(&bucket.fixture, "source", "full_page_writes=off");
    assert_sound_or_doubtful(bucket, database, backup_command(bucket, "busy"), work);
}

fn standby_is_sound_or_doubtful(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    let primary = Postgres::with(fixture, "primary", "");
    let mut copy = program(fixture, "primary", "pg_basebackup");
    copy.args([
        "--write-recovery-conf",
        "--no-sync",
        "--checkpoint=fast",
        "--pgdata",
    ]);
    output(copy.arg(fixture.path("source/data"))).unwrap();
    let _standby = start(fixture, "source").unwrap();

    let query = |volume, sql: &str| output(psql(fixture, volume).args(["-c", sql])).unwrap();
    assert_sound_or_doubtful(bucket, primary, backup_command(bucket, "busy"), |workload| {
        work(workload);
        let end = query("primary", "SELECT pg_current_wal_lsn()");
        let has_replayed = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
        wait_until("the standby catches up", || query("source", &has_replayed) == "t");
        query("source", "CHECKPOINT");
    });
}

fn tablespace_is_sound_or_doubtful(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    let mut database = Postgres::with(fixture, "source", "");
    let directory = fixture.path("source/tablespace");
    fs::create_dir(&directory).unwrap();
    chown(&directory, Some(NOBODY), None).unwrap();
    database.client.sql(&format!(
        "CREATE TABLESPACE other LOCATION '{}'; ALTER TABLE accounts SET TABLESPACE other;
        SET default_tablespace = other; CHECKPOINT",
        directory.display()
    ));
    assert_sound_or_doubtful(bucket, database, backup_command(bucket, "busy"), work);
}

fn restart_is_sound_or_doubtful(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    let database = Postgres::with(fixture, "source", "");
    assert_sound_or_doubtful(bucket, database, backup_command(bucket, "busy"), |workload| {
        work(workload);
        let pid_file = fixture.path("source/data/postmaster.pid");
        signal(&fs::read_to_string(&pid_file).unwrap(), Signal::INT);
        wait_until("the server stops", || !pid_file.exists());

        workload.database.server = start(fixture, "source").unwrap();
        workload.database.client = Client::start(&mut psql(fixture, "source"));
        work(workload);
    });
}

/// Signals the process whose ID is the first line of `text`.
fn signal(text: &str, signal: Signal) {
    let id = text.lines().next().unwrap().parse().unwrap();
    kill_process(Pid::from_raw(id).unwrap(), signal).unwrap();
}

/// The mover is stopped meanwhile, so that it cannot copy the segments in time.
fn recycled_segment_is_sound_or_doubtful(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    let database = Postgres::with(fixture, "source", "");
    let items = vec![live_item(fixture, "busy")];
    let script = format!("echo $$ > '{}'; exec \"$0\"", fixture.path("mover.pid").display());
    let command = fixture.command_in_shell(&script, &fixture.spec(Operation::Backup { items }));

    assert_sound_or_doubtful(bucket, database, command, |workload| {
        struct Resume(String);
        impl Drop for Resume {
            fn drop(&mut self) {
                signal(&self.0, Signal::CONT);
            }
        }

        let mover = Resume(fs::read_to_string(fixture.path("mover.pid")).unwrap());
        signal(&mover.0, Signal::STOP);
        for _ in 0..6 {
            workload.database.client.sql("SELECT pg_switch_wal()");
            work(workload);
        }
    });
}

/// The link is relative, so that the restored server uses the restored log.
fn log_elsewhere_on_the_volume_is_sound_or_doubtful(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    let database = with_log_in(fixture, "source/log");
    let link = fixture.path("source/data/pg_wal");
    fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink("../log", link).unwrap();
    assert_sound_or_doubtful(bucket, database, backup_command(bucket, "busy"), work);
}

fn with_log_in(fixture: &Fixture, directory: &str) -> Postgres {
    let log = fixture.path(directory);
    initdb(fixture, "source", &["--waldir", log.to_str().unwrap()], "");
    Postgres::fill(fixture, "source", ACCOUNTS, 200)
}

/// Not even an idle server starts without its log.
fn excluded_log_is_doubtful(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    let _database = Postgres::with(fixture, "source", "");

    for (uid, rule) in [("directory", "/data/pg_wal"), ("segments", "/data/pg_wal/0*")] {
        let mut item = live_item(fixture, uid);
        item.options.ignore = Some(vec![rule.to_owned()]);
        let backup = Backup::take(fixture, item, 0);
        assert_eq!(backup.taken.changed_database.as_deref(), Some("data"), "{rule}");
    }
}

fn log_on_another_volume_is_doubtful(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    let _database = with_log_in(fixture, "log");

    for item in [fixture.item_of_copy("snapshot"), live_item(fixture, "direct")] {
        let backup = Backup::take(fixture, item, 0);
        assert_eq!(backup.taken.changed_database.as_deref(), Some("data"));
    }
}
