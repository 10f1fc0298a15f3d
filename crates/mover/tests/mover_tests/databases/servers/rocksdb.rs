//! RocksDB, which appends to its log and its manifest, and replaces its tables.

use super::Verdict;
use super::load::{Database, Load, under_both_loads};
use super::processes::{Client, output};
use crate::support::{Fixture, random_bytes};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use std::process::Command;

under_both_loads!(RocksDb: "slow, needs rocksdb", "slow, needs kopia, rocksdb");

/// The commits overwrite the keys in turn, so the values always have the numbers of the latest commits.
const KEYS: u64 = 1_000;

struct RocksDb(Client);

fn ldb(fixture: &Fixture, volume: &str) -> Command {
    // `ldb` does not flush its answers.
    let mut command = Command::new("stdbuf");
    command.args(["--output=L", "ldb"]);
    command.arg(format!("--db={}/data", fixture.path(volume).display()));
    // A new table after about 30 commits, and a compaction after four tables.
    command.args(["--write_buffer_size=131072", "--file_size=262144"]);
    command
}

impl Database for RocksDb {
    fn create(fixture: &Fixture, _: Load) -> Self {
        output(ldb(fixture, "source").args(["--create_if_missing", "put", "0", "0"])).unwrap();
        Self(Client::start(ldb(fixture, "source").arg("query")))
    }

    fn commit(&mut self, number: u64) {
        let filler = BASE64_STANDARD.encode(random_bytes(3000));
        let put = format!("put {} {number},{filler}", number % KEYS);
        self.0.ask(&put, "Successfully put");
    }

    fn check(fixture: &Fixture) -> Verdict {
        output(ldb(fixture, "target").arg("checkconsistency"))?;
        let rows = output(ldb(fixture, "target").arg("scan"))?;

        let number = |row: &str| row.split([' ', ',']).nth(2)?.parse().ok();
        let numbers: Option<Vec<u64>> = rows.lines().map(number).collect();
        let mut numbers = numbers.ok_or("a value is damaged")?;
        numbers.sort_unstable();

        let commits = *numbers.last().ok_or("it is empty")?;
        if !numbers.into_iter().eq(commits.saturating_sub(KEYS - 1)..=commits) {
            return Err(format!("it lacks some of the commits before {commits}"));
        }
        Ok(commits)
    }
}
