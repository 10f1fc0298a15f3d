//! MariaDB with InnoDB.

use super::Verdict;
use super::load::{ACCOUNTS, Database, Load, balanced, transfer, under_both_loads};
use super::processes::{Client, Server, output};
use crate::support::Fixture;
use std::fs;
use std::process::Command;

under_both_loads!(MariaDb: "slow, needs mariadb", "slow, needs kopia, mariadb");

struct MariaDb {
    client: Client,
    _server: Server,
}

/// The server or its installer.
fn server(fixture: &Fixture, volume: &str, program: &str) -> Command {
    let mut command = Command::new(program);
    command.args(["--no-defaults", "--innodb-log-file-size=8M"]);
    command.arg(format!("--datadir={}/data", fixture.path(volume).display()));
    command.env("TMPDIR", fixture.path(""));
    command
}

fn client(fixture: &Fixture, volume: &str) -> Command {
    let mut command = Command::new("mariadb");
    command.args(["--no-defaults", "--user=root", "--batch", "--skip-column-names"]);
    command.arg(format!("--socket={}.sock", fixture.path(volume).display()));
    command
}

fn start(fixture: &Fixture, volume: &str, load: Load) -> Result<Server, String> {
    let path = fixture.path(volume);
    let mut command = server(fixture, volume, "mariadbd");
    // The server ignores `--user` unless it starts as root.
    command.args(["--skip-networking", "--user=root"]);
    command.arg(format!("--socket={}.sock", path.display()));
    if load == Load::Heavy {
        command.arg("--innodb-buffer-pool-size=6M");
    }
    Server::start(&mut command, &path.with_extension("log"), || {
        output(client(fixture, volume).arg("--execute=SELECT 1")).is_ok()
    })
}

impl Database for MariaDb {
    fn create(fixture: &Fixture, load: Load) -> Self {
        let mut install = server(fixture, "source", "mariadb-install-db");
        output(install.arg("--auth-root-authentication-method=normal")).unwrap();
        let _server = start(fixture, "source", load).unwrap();

        let mut client = Client::start(client(fixture, "source").arg("--unbuffered"));
        client.sql(&format!(
            "CREATE DATABASE bank; USE bank; CREATE TABLE history (number int PRIMARY KEY);
            CREATE TABLE accounts (id int PRIMARY KEY, balance int, filler char(200), KEY (balance));
            INSERT INTO accounts SELECT seq, 0, repeat(md5(seq), 6) FROM seq_1_to_{ACCOUNTS};
            CREATE TABLE rebuilt AS SELECT seq FROM seq_1_to_2000"
        ));
        Self { client, _server }
    }

    fn commit(&mut self, number: u64) {
        self.client.sql(&transfer(number, ACCOUNTS));
    }

    fn reorganize(&mut self) {
        self.client.sql(
            "ALTER TABLE rebuilt FORCE; SET GLOBAL innodb_max_dirty_pages_pct = 0; DO sleep(0.2);
            SET GLOBAL innodb_max_dirty_pages_pct = 90",
        );
    }

    fn check(fixture: &Fixture) -> Verdict {
        let _server = start(fixture, "target", Load::Ordinary)?;
        let query = |sql| output(client(fixture, "target").args(["bank", "--execute", sql]));

        let report = query("CHECK TABLE accounts, history, rebuilt, mysql.db")?;
        if report.matches("status\tOK").count() != 4 || query("SELECT count(*) FROM rebuilt")? != "2000" {
            return Err(format!("its check fails: {report}"));
        }

        // The server only logs a page that is newer than its redo log.
        let log = fs::read_to_string(fixture.path("target.log")).unwrap();
        let is_damage = |line: &&str| line.contains("in the future") || line.contains("is corrupted");
        if let Some(line) = log.lines().find(is_damage) {
            return Err(line.to_owned());
        }

        let sum = query("SELECT sum(balance) FROM accounts USE INDEX (PRIMARY)")?;
        balanced(&query("SELECT count(*) FROM history")?, &sum)
    }
}
