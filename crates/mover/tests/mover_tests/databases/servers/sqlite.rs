//! SQLite with a rollback journal, which is its default.

use super::Verdict;
use super::load::{ACCOUNTS, Database, Load, balanced, transfer, under_both_loads};
use super::processes::{Client, output};
use crate::support::Fixture;
use std::process::Command;

under_both_loads!(Sqlite: "slow, needs sqlite", "slow, needs kopia, sqlite");

struct Sqlite(Client);

fn sqlite(fixture: &Fixture, volume: &str) -> Command {
    let mut command = Command::new("sqlite3");
    command.args(["-batch", "-bail"]);
    command.arg(fixture.path(volume).join("app.db"));
    command
}

impl Database for Sqlite {
    /// The client has no busy timeout, so it fails if a backup ever locks it out.
    fn create(fixture: &Fixture, _: Load) -> Self {
        let mut client = Client::start(&mut sqlite(fixture, "source"));
        client.sql(&format!(
            "CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance, filler); CREATE TABLE history (number);
            CREATE INDEX balances ON accounts (balance);
            INSERT INTO accounts SELECT value, 0, randomblob(200) FROM generate_series(1, {ACCOUNTS})"
        ));
        Self(client)
    }

    fn commit(&mut self, number: u64) {
        self.0.sql(&transfer(number, ACCOUNTS));
    }

    fn check(fixture: &Fixture) -> Verdict {
        let sql = "PRAGMA integrity_check; SELECT count(*) FROM history;
            SELECT sum(balance) FROM accounts NOT INDEXED";
        let report = output(sqlite(fixture, "target").arg(sql))?;
        match report.lines().collect::<Vec<_>>()[..] {
            ["ok", commits, sum] => balanced(commits, sum),
            _ => Err(format!("its check fails: {report:.300}")),
        }
    }
}
