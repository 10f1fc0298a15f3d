//! PostgreSQL with settings that let a backup replay its write-ahead log.

use super::load::{ACCOUNTS, Database, Load, Workload, balanced, transfer, under_both_loads};
use super::processes::{Client, Server, output};
use super::{Backup, Verdict, add_ballast, backup_command, bucket, live_item, paused_backup};
use crate::bucket::Bucket;
use crate::support::{Fixture, on_both_engines};
use rustix::process::Signal;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

under_both_loads!(Postgres: "slow, needs postgres, root", "slow, needs kopia, postgres, root");

on_both_engines! {
    |engine| &bucket(engine);
    idle_backup_reuses_no_torn_file_of_a_busy_one: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
    files_of_an_application_in_the_data_directory_are_followed: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
}

pub const NOBODY: u32 = 65_534;

/// Replaces, truncates and deletes files. `VACUUM` shortens the file of `queue`.
const REORGANIZE: &str = "BEGIN; DROP TABLE IF EXISTS rebuilt;
    CREATE TABLE rebuilt AS SELECT generate_series(1, 2000) AS i; CREATE INDEX ON rebuilt (i); COMMIT;
    TRUNCATE cache; INSERT INTO cache SELECT generate_series(1, 2000);
    DELETE FROM queue; VACUUM queue; INSERT INTO queue SELECT generate_series(1, 2000);
    VACUUM FULL history; CHECKPOINT";

pub struct Postgres {
    pub client: Client,
    pub server: Server,
    accounts: u64,
}

/// A program of PostgreSQL for the cluster in `volume`.
pub fn program(fixture: &Fixture, volume: &str, name: &str) -> Command {
    let installation = holdfast_devcluster::image::postgres_installation().unwrap();
    let mut command = Command::new(installation.join("bin").join(name));
    command.uid(NOBODY).gid(NOBODY).current_dir(fixture.path(""));
    command.env("PGDATA", fixture.path(volume).join("data"));
    command.env("PGHOST", fixture.path(""));
    command.env("PGDATABASE", "postgres");
    command.env("PGOPTIONS", "-c client_min_messages=error");
    // Without a network address, the port only names the socket.
    let port = ["source", "target", "primary"].iter().position(|&v| v == volume);
    command.env("PGPORT", (port.unwrap() + 1).to_string());
    command
}

pub fn psql(fixture: &Fixture, volume: &str) -> Command {
    let mut command = program(fixture, volume, "psql");
    command.args(["-XAtq", "--set=ON_ERROR_STOP=1"]);
    command
}

pub fn start(fixture: &Fixture, volume: &str) -> Result<Server, String> {
    let _ = fs::remove_file(fixture.path(volume).join("data/postmaster.pid"));
    let mut command = program(fixture, volume, "postgres");
    command.args(["-h", "", "-k"]).arg(fixture.path(""));
    let mut server = Server::start(&mut command, &fixture.path(&format!("{volume}.log")), || {
        output(&mut program(fixture, volume, "pg_isready")).is_ok()
    })?;
    // The other processes of the server would outlive SIGKILL.
    server.stop = Signal::QUIT;
    Ok(server)
}

/// Creates a cluster with these `options` of initdb, and these lines of `postgresql.conf`.
pub fn initdb(fixture: &Fixture, volume: &str, options: &[&str], settings: &str) {
    for directory in ["", "source", volume] {
        fixture.directory(directory, 0o777);
    }
    let mut command = program(fixture, volume, "initdb");
    command.args(["--no-sync", "--data-checksums", "--wal-segsize=1"]);
    output(command.args(options)).unwrap();

    let path = fixture.path(volume).join("data/postgresql.conf");
    let mut file = fs::File::options().append(true).open(path).unwrap();
    // A backup reads the page cache, so `fsync` makes no difference. Autovacuum would disturb an idle database.
    let common = "fsync=off\nautovacuum=off\nmin_wal_size=4MB\nmax_wal_size=64MB";
    writeln!(file, "{common}\n{settings}").unwrap();
}

impl Postgres {
    /// Starts the server, with `accounts` rows of about `bytes` each.
    pub fn fill(fixture: &Fixture, volume: &str, accounts: u64, bytes: u64) -> Self {
        let mut database = Self {
            server: start(fixture, volume).unwrap(),
            client: Client::start(&mut psql(fixture, volume)),
            accounts,
        };
        database.client.sql(&format!(
            "CREATE EXTENSION amcheck; CREATE TABLE history (number int PRIMARY KEY);
            CREATE TABLE accounts (id int, balance int, filler text);
            ALTER TABLE accounts ALTER filler SET STORAGE PLAIN;
            INSERT INTO accounts SELECT i, 0, repeat(md5(i::text), {bytes} / 32)
                FROM generate_series(1, {accounts}) AS i;
            ALTER TABLE accounts ADD PRIMARY KEY (id); CREATE INDEX ON accounts (balance);
            CREATE UNLOGGED TABLE cache (i int PRIMARY KEY); CREATE TABLE queue (i int PRIMARY KEY)"
        ));
        database.reorganize();
        database
    }

    /// A small database with these lines of `postgresql.conf`.
    pub fn with(fixture: &Fixture, volume: &str, settings: &str) -> Self {
        initdb(fixture, volume, &[], settings);
        Self::fill(fixture, volume, ACCOUNTS, 200)
    }
}

impl Database for Postgres {
    fn create(fixture: &Fixture, load: Load) -> Self {
        let settings = match load {
            Load::Ordinary => "",
            Load::Heavy => "shared_buffers=1MB",
        };
        Self::with(fixture, "source", settings)
    }

    fn commit(&mut self, number: u64) {
        self.client.sql(&transfer(number, self.accounts));
    }

    fn reorganize(&mut self) {
        self.client.sql(REORGANIZE);
    }

    fn check(fixture: &Fixture) -> Verdict {
        // The copy must get nothing from the running servers.
        let data = fixture.path("target/data");
        let _ = fs::remove_file(data.join("standby.signal"));
        for link in fs::read_dir(data.join("pg_tblspc")).unwrap() {
            let link = link.unwrap().path();
            let directory = fs::read_link(&link).unwrap();
            let relative = directory.strip_prefix(fixture.path("source")).unwrap();
            fs::remove_file(&link).unwrap();
            symlink(fixture.path("target").join(relative), link).unwrap();
        }

        let _server = start(fixture, "target")?;
        output(program(fixture, "target", "pg_amcheck").args(["--heapallindexed", "postgres"]))?;

        let sql = "SELECT (SELECT count(*) FROM history), sum(balance), count(*) = max(id),
            (SELECT count(*) FROM rebuilt), (SELECT count(*) IN (0, 2000) FROM queue),
            (SELECT count(*) IN (0, 2000) FROM cache) FROM accounts WHERE filler <> ''";
        let row = output(psql(fixture, "target").args(["-c", sql]))?;
        match row.split('|').collect::<Vec<_>>()[..] {
            [commits, sum, "t", "2000", "t", "t"] => balanced(commits, sum),
            _ => Err(format!("it has wrong data: {row}")),
        }
    }
}

/// Asserts that a backup is good and sound now that the database rests.
pub fn assert_good_when_idle(fixture: &Fixture, uid: &str, commits: u64) {
    let backup = Backup::take(fixture, live_item(fixture, uid), commits);
    assert!(backup.is_good(), "{uid} is doubtful\n{}", backup.log);
    backup.restore(fixture);
    for directory in ["data/base", "data/global"] {
        fixture.assert_restored(directory);
    }
    backup.assert_sound(Postgres::check(fixture));
}

/// Only the log of the busy backup repairs its files, and the next backup does not have that log.
fn idle_backup_reuses_no_torn_file_of_a_busy_one(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    let mut workload = Workload::new(Postgres::create(fixture, Load::Heavy), Load::Heavy);
    add_ballast(fixture, "source/data/base");

    let paused = paused_backup(bucket, backup_command(bucket, "paused"), || {
        workload.commit(Postgres::PERIOD)
    });
    assert_good_when_idle(fixture, "after-paused", workload.commits());
    assert!(paused.is_good(), "{}", paused.log);
    paused.restore(fixture);
    paused.assert_sound(Postgres::check(fixture));

    workload.good_backups(fixture, "busy", 1);
    workload.database.client.sql("CHECKPOINT");
    assert_good_when_idle(fixture, "after-busy", workload.commits());
}

fn files_of_an_application_in_the_data_directory_are_followed(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    let mut workload = Workload::new(Postgres::create(fixture, Load::Ordinary), Load::Ordinary);
    add_ballast(fixture, "source/data/base");
    // Its name puts it ahead of `base` in rustic's walk.
    fixture.directory("source/data/app", 0o755);
    let write =
        |name: &str, byte| fs::write(fixture.path("source/data/app").join(name), [byte; 8192]).unwrap();
    write("table", 1);

    let backup = paused_backup(bucket, backup_command(bucket, "uid"), || {
        write("table", 2);
        write("upload", 3);
        workload.commit(10)
    });
    assert!(backup.is_good(), "{}", backup.log);
    backup.restore(fixture);
    fixture.assert_restored("data/app");
    backup.assert_sound(Postgres::check(fixture));
}

#[test]
#[ignore = "slow, needs kopia, postgres, root"]
fn database_of_2_gib_with_unlogged_tables_truncations_and_a_previous_backup_is_sound() {
    let fixture = &Fixture::with(EngineKind::Kopia);
    initdb(fixture, "source", &["--wal-segsize=16"], "min_wal_size=32MB");
    // One row fills a page of 8 KiB.
    let database = Postgres::fill(fixture, "source", (2 << 30) / 8192, 7000);

    let mut workload = Workload::new(database, Load::Heavy);
    assert_eq!(workload.good_backups(fixture, "large", 2), 2);
}
