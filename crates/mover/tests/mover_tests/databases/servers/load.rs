//! The loads and the two tests that all databases have in common.

use super::{Verdict, damage, good_backups, plain_copy, under_load};
use crate::support::Fixture;
use holdfast_protocol::work::EngineKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

/// The number of accounts in a small database. Each commit changes the balance of one, and adds a row to the history.
pub const ACCOUNTS: u64 = 30_000;

#[derive(Clone, Copy, PartialEq)]
pub enum Load {
    /// Up to 10 commits a second.
    Ordinary,
    /// Up to 200 commits a second, with so little memory that the database keeps writing its tables.
    Heavy,
}

/// An application that runs on the volume `source`.
pub trait Database: Send + Sized {
    /// The number of commits between two calls of [`Self::reorganize`].
    const PERIOD: u64 = 100;

    fn create(fixture: &Fixture, load: Load) -> Self;

    /// Returns once the commit is durable. The first `number` is 1.
    fn commit(&mut self, number: u64);

    /// Does what the database otherwise does only in a long backup, such as a checkpoint.
    fn reorganize(&mut self) {}

    /// Starts the application on the volume `target`, runs its own check, and compares the balances with the history.
    fn check(fixture: &Fixture) -> Verdict;
}

/// Spreads consecutive commits over all pages of a table.
pub fn account(commit: u64, accounts: u64) -> u64 {
    commit * 7919 % accounts + 1
}

/// The statements of a commit in an SQL database.
pub fn transfer(commit: u64, accounts: u64) -> String {
    let id = account(commit, accounts);
    format!(
        "BEGIN; UPDATE accounts SET balance = balance + {commit} WHERE id = {id};
        INSERT INTO history VALUES ({commit}); COMMIT"
    )
}

/// Takes the number of rows in the history and the sum of the balances, which has grown by the number of each commit.
pub fn balanced(commits: &str, sum: &str) -> Verdict {
    match (commits.parse::<u64>(), sum.parse::<u64>()) {
        (Ok(commits), Ok(sum)) if sum == commits * (commits + 1) / 2 => Ok(commits),
        _ => Err(format!("{commits} commits do not add up to {sum}")),
    }
}

/// A database and the number of its commits.
pub struct Workload<D> {
    pub database: D,
    load: Load,
    commits: AtomicU64,
}

impl<D: Database> Workload<D> {
    pub fn new(database: D, load: Load) -> Self {
        Self {
            database,
            load,
            commits: AtomicU64::new(0),
        }
    }

    pub fn commits(&self) -> u64 {
        self.commits.load(Ordering::SeqCst)
    }

    /// Makes `count` commits without a pause, and returns the total.
    pub fn commit(&mut self, count: u64) -> u64 {
        for _ in 0..count {
            step(&mut self.database, &self.commits, Load::Heavy);
        }
        self.commits()
    }

    /// See [`good_backups`].
    pub fn good_backups(&mut self, fixture: &Fixture, name: &str, count: usize) -> usize {
        let load = || step(&mut self.database, &self.commits, self.load);
        let commits = || self.commits.load(Ordering::SeqCst);
        good_backups(fixture, name, count, load, commits, || D::check(fixture))
    }

    /// Why a plain copy under the load is not sound.
    fn damage_of_plain_copy(&mut self, fixture: &Fixture) -> Option<String> {
        let commits = self.commits();
        let load = || step(&mut self.database, &self.commits, self.load);
        under_load(load, || plain_copy::take(fixture));
        damage(D::check(fixture), commits)
    }
}

fn step<D: Database>(database: &mut D, commits: &AtomicU64, load: Load) {
    let number = commits.load(Ordering::SeqCst) + 1;
    database.commit(number);
    commits.store(number, Ordering::SeqCst);
    if number.is_multiple_of(D::PERIOD) {
        database.reorganize();
    }
    thread::sleep(Duration::from_millis(match load {
        Load::Ordinary => 100,
        Load::Heavy => 5,
    }));
}

pub fn ordinary_load_gets_good_and_sound_backups<D: Database>(fixture: &Fixture) {
    let (count, at_least) = match fixture.engine {
        EngineKind::Kopia => (20, 18),
        EngineKind::Restic => (4, 1),
    };
    let mut workload = Workload::new(D::create(fixture, Load::Ordinary), Load::Ordinary);
    workload.commit(10);

    let good = workload.good_backups(fixture, "ordinary", count);
    assert!(good >= at_least, "only {good} of {count} backups are good");
}

pub fn heavy_load_breaks_a_plain_copy_but_no_good_backup<D: Database>(fixture: &Fixture) {
    let mut workload = Workload::new(D::create(fixture, Load::Heavy), Load::Heavy);

    // Otherwise, a fault of the copy or of the check would count as damage.
    let commits = workload.commit(10);
    // A server keeps writing for a while after its last commit.
    let of_idle_copy = |_| {
        plain_copy::take(fixture);
        damage(D::check(fixture), commits)
    };
    let damaged: Vec<_> = (0..10).map_while(of_idle_copy).collect();
    assert!(damaged.len() < 10, "every idle copy is broken: {damaged:?}");

    let broken = (1..=30).find_map(|number| Some((number, workload.damage_of_plain_copy(fixture)?)));
    let (number, damage) = broken.expect("the load must break a plain copy");
    println!("plain copy {number} is broken: {damage}");

    let count = match fixture.engine {
        EngineKind::Kopia => 5,
        EngineKind::Restic => 2,
    };
    workload.good_backups(fixture, "heavy", count);
}

/// Defines both tests for a [`Database`], with the declarations for Restic and for Kopia.
macro_rules! under_both_loads {
    ($database:ty: $restic:literal, $kopia:literal) => {
        use super::load::{
            heavy_load_breaks_a_plain_copy_but_no_good_backup as heavy,
            ordinary_load_gets_good_and_sound_backups as ordinary,
        };
        use holdfast_protocol::work::EngineKind;

        fn ordinary_load_gets_good_and_sound_backups(fixture: &Fixture) {
            ordinary::<$database>(fixture);
        }

        fn heavy_load_breaks_a_plain_copy_but_no_good_backup(fixture: &Fixture) {
            heavy::<$database>(fixture);
        }

        crate::support::on_both_engines! {
            |engine| &Fixture::with(engine);
            ordinary_load_gets_good_and_sound_backups: $restic, $kopia;
            heavy_load_breaks_a_plain_copy_but_no_good_backup: $restic, $kopia;
        }
    };
}

pub(super) use under_both_loads;
