//! Backs up real applications under load, and starts each of them from every backup that has no doubt.

mod git;
mod load;
mod mariadb;
mod mongodb;
mod plain_copy;
mod postgres;
mod postgres_refusals;
mod processes;
mod prometheus;
mod redis;
mod rocksdb;
mod sqlite;

use super::{live_item, taken};
use crate::bucket::Bucket;
use crate::restores::restore_item;
use crate::support::{Fixture, Run, random_bytes, under_load};
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use std::fs;
use std::process::Command;

/// The number of commits that an application finds in a copy, or what is wrong with the copy.
type Verdict = Result<u64, String>;

/// A backup, with the number of commits that the application had before it.
struct Backup {
    taken: TakenSnapshot,
    commits: u64,
    log: String,
}

impl Backup {
    fn take(fixture: &Fixture, item: BackupItem, commits: u64) -> Self {
        Self::of(fixture.run(Operation::Backup { items: vec![item] }), commits)
    }

    fn of(run: Run, commits: u64) -> Self {
        let taken = taken(&run);
        if taken.changed_database.is_some() {
            println!(
                "{} is doubtful: {:?}\n{}",
                taken.uid, taken.doubtful_databases, run.stderr
            );
        }
        Self {
            taken,
            commits,
            log: run.stderr,
        }
    }

    fn is_good(&self) -> bool {
        self.taken.changed_database.is_none()
    }

    /// Replaces the volume `target`.
    fn restore(&self, fixture: &Fixture) {
        empty_target(fixture);
        let item = restore_item(fixture, &self.taken, Existing::Reject);
        let run = fixture.run(Operation::Restore { item });
        assert_eq!(run.code, Some(0), "{}", run.message);
    }

    #[track_caller]
    fn assert_sound(&self, verdict: Verdict) {
        if let Some(damage) = damage(verdict, self.commits) {
            panic!("{} is good, but {damage}\n{}", self.taken.uid, self.log);
        }
    }
}

/// Why a copy that must have `commits` is not sound.
fn damage(verdict: Verdict, commits: u64) -> Option<String> {
    match verdict {
        Ok(found) => (found < commits).then(|| format!("it has {found} of {commits} commits")),
        Err(error) => Some(error),
    }
}

fn empty_target(fixture: &Fixture) {
    let _ = fs::remove_dir_all(fixture.path("target"));
    fixture.directory("target", 0o755);
}

/// Takes `count` backups while `load` repeats. Restores each good one, and asserts that `check` then finds at least the
/// `commits` from before the backup. Returns the number of good backups.
fn good_backups(
    fixture: &Fixture,
    name: &str,
    count: usize,
    load: impl FnMut() + Send,
    commits: impl Fn() -> u64,
    check: impl Fn() -> Verdict,
) -> usize {
    let take = |number| {
        let item = live_item(fixture, &format!("{name}-{number}"));
        Backup::take(fixture, item, commits())
    };
    let mut backups: Vec<_> = under_load(load, || (0..count).map(take).collect());

    backups.retain(Backup::is_good);
    println!("{name}: {} of {count} backups are good", backups.len());
    for backup in &backups {
        backup.restore(fixture);
        backup.assert_sound(check());
    }
    backups.len()
}

/// A bucket that the fixture's own runs use too.
fn bucket(engine: EngineKind) -> Bucket {
    let mut bucket = Bucket::new(engine);
    bucket.fixture.bucket = Some(bucket.backend());
    bucket
}

/// Writes so much new data to `directory` that the first upload begins long before a backup has read it all.
fn add_ballast(fixture: &Fixture, directory: &str) {
    for number in 0..80 {
        let path = fixture.path(directory).join(format!("ballast-{number}"));
        fs::write(path, random_bytes(1 << 20)).unwrap();
    }
}

/// Takes a backup with `command`. While its first upload waits, `change` runs and returns the commits that it must have.
fn paused_backup(bucket: &Bucket, command: Command, change: impl FnOnce() -> u64) -> Backup {
    let mut commits = 0;
    let run = bucket.pause_backup(command, || commits = change());
    Backup::of(run, commits)
}

/// The mover's command for a backup of the live volume.
fn backup_command(bucket: &Bucket, uid: &str) -> Command {
    let items = vec![live_item(&bucket.fixture, uid)];
    bucket.command(bucket.fixture.spec(Operation::Backup { items }))
}
