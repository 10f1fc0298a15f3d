//! Backs up real database servers under load, and starts each of them from every backup that has no doubt.

use super::{live_item, taken};
use crate::restores::restore_item;
use crate::support::{Fixture, Run, on_both_engines, wait_until};
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

on_both_engines! {
    |engine| &Fixture::with(engine);
    good_backups_of_redis_load_while_it_rewrites_its_aof: "slow, needs redis", "slow, needs kopia, redis";
    busy_redis_with_its_defaults_gets_good_backups: "slow, needs redis", "slow, needs kopia, redis";
    good_backups_of_postgres_start_with_every_commit: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
    postgres_with_its_log_on_another_volume_is_doubtful: "slow, needs postgres, root", "slow, needs kopia, postgres, root";
    scraping_prometheus_gets_good_backups: "slow, needs prometheus", "slow, needs kopia, prometheus";
}

const NOBODY: u32 = 65_534;

/// A server process. Dropping it stops the server without a checkpoint.
struct Server(Child);

impl Server {
    /// `None` if the process ends before it `is_ready`.
    fn start(command: &mut Command, is_ready: impl Fn() -> bool) -> Option<Self> {
        let mut server = Self(
            command
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        );
        while !is_ready() {
            if server.0.try_wait().unwrap().is_some() {
                return None;
            }
            thread::sleep(Duration::from_millis(50));
        }
        Some(server)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.0.try_wait().unwrap().is_none() {
            let _ = kill_process(Pid::from_child(&self.0), Signal::QUIT);
            let _ = self.0.wait();
        }
    }
}

/// The output of a client, if it succeeds.
fn output(command: &mut Command) -> Option<String> {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    output.status.success().then_some(text)
}

fn back_up(fixture: &Fixture, item: &BackupItem) -> Run {
    loop {
        // The operator retries a backup from which the application has deleted a file.
        let run = fixture.run(Operation::Backup {
            items: vec![item.clone()],
        });
        if run.class() != Some(FailureClass::SourceChanged) {
            return run;
        }
    }
}

/// Takes `count` backups while `load` repeats. Restores each good one, and asserts that the server then has at least the
/// `progress` that it had before the backup. Returns the number of good backups.
fn good_backups(
    fixture: &Fixture,
    name: &str,
    count: usize,
    load: impl Fn() + Sync,
    progress: impl Fn(&str) -> u64,
    start: impl Fn(&str) -> Option<Server>,
) -> usize {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    let is_done = AtomicBool::new(false);
    let mut backups: Vec<_> = thread::scope(|scope| {
        let _stop = Stop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                load();
            }
        });
        let take = |number| {
            let earlier = progress("source");
            (
                earlier,
                taken(&back_up(
                    fixture,
                    &live_item(fixture, &format!("{name}-{number}")),
                )),
            )
        };
        (0..count).map(take).collect()
    });

    backups.retain(|(_, backup)| backup.changed_database.is_none());
    for (earlier, backup) in &backups {
        let _ = fs::remove_dir_all(fixture.path("target"));
        fixture.directory("target", 0o755);
        let item = restore_item(fixture, backup, Existing::Reject);
        let run = fixture.run(Operation::Restore { item });
        assert_eq!(run.code, Some(0), "{}", run.message);

        let _server = start("target").unwrap_or_else(|| panic!("{} does not start", backup.uid));
        assert!(progress("target") >= *earlier, "{} lacks data", backup.uid);
    }
    println!("{name}: {} of {count} backups are good", backups.len());
    backups.len()
}

fn redis(fixture: &Fixture, volume: &str, command: &str) -> Option<String> {
    let socket = fixture.path(&format!("{volume}.sock"));
    output(
        Command::new("redis-cli")
            .arg("-s")
            .arg(socket)
            .args(command.split(' ')),
    )
}

fn start_redis(fixture: &Fixture, volume: &str, options: &[&str]) -> Option<Server> {
    // One program is the server and the checker, depending on its name.
    let mut command = Command::new("redis-check-rdb");
    command.arg0("redis-server").current_dir(fixture.path(volume));
    command.args(["--port", "0", "--unixsocket", &format!("../{volume}.sock")]);
    Server::start(command.args(options), || {
        redis(fixture, volume, "PING").as_deref() == Some("PONG")
    })
}

fn counter(fixture: &Fixture, volume: &str, key: &str) -> u64 {
    redis(fixture, volume, &format!("GET {key}"))
        .unwrap()
        .parse()
        .unwrap_or(0)
}

fn good_backups_of_redis_load_while_it_rewrites_its_aof(fixture: &Fixture) {
    let options = [
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
        "--enable-debug-command",
        "local",
    ];
    let start = |volume: &str| start_redis(fixture, volume, &options);
    let run = |command| drop(redis(fixture, "source", command).unwrap());
    let progress = |volume: &str| counter(fixture, volume, "n");
    let _server = start("source").unwrap();
    run("DEBUG POPULATE 50000");

    let rewrite = || ["INCR n", "BGREWRITEAOF"].into_iter().for_each(run);
    good_backups(fixture, "rewriting", 7, rewrite, progress, start);

    wait_until("the last rewrite ends", || {
        redis(fixture, "source", "INFO")
            .unwrap()
            .contains("aof_rewrite_in_progress:0")
    });
    assert_eq!(
        good_backups(fixture, "appending", 2, || run("INCR n"), progress, start),
        2
    );
}

fn busy_redis_with_its_defaults_gets_good_backups(fixture: &Fixture) {
    let start = |volume: &str| start_redis(fixture, volume, &[]);
    let run = |command| drop(redis(fixture, "source", command).unwrap());
    let _server = start("source").unwrap();
    ["INCR saved", "SAVE"].into_iter().for_each(run);

    let save = || {
        ["INCR n", "BGSAVE"].into_iter().for_each(run);
        thread::sleep(Duration::from_millis(200));
    };
    let progress = |volume: &str| counter(fixture, volume, "saved");
    assert_eq!(good_backups(fixture, "saving", 3, save, progress, start), 3);
}

/// A program of PostgreSQL for the cluster in `volume`.
fn postgres(fixture: &Fixture, volume: &str, program: &str) -> Command {
    let installation = holdfast_devcluster::image::postgres_installation().unwrap();
    let mut command = Command::new(installation.join("bin").join(program));
    command.uid(NOBODY).gid(NOBODY).current_dir(fixture.path(""));
    command.env("PGDATA", fixture.path(volume).join("data"));
    command
        .env("PGHOST", fixture.path(""))
        .env("PGDATABASE", "postgres");
    // Without a network address, the port only names the socket.
    command.env("PGPORT", if volume == "source" { "1" } else { "2" });
    command
}

fn start_postgres(fixture: &Fixture, volume: &str) -> Option<Server> {
    let _ = fs::remove_file(fixture.path(volume).join("data/postmaster.pid"));
    let mut command = postgres(fixture, volume, "postgres");
    command.args(["-h", "", "-c", "shared_buffers=1MB", "-c", "autovacuum=off", "-k"]);
    Server::start(command.arg(fixture.path("")), || {
        output(&mut postgres(fixture, volume, "pg_isready")).is_some()
    })
}

fn create_postgres(fixture: &Fixture, options: &[&str]) -> Server {
    for directory in ["", "source"] {
        fixture.directory(directory, 0o777);
    }
    output(
        postgres(fixture, "source", "initdb")
            .arg("--no-sync")
            .args(options),
    )
    .unwrap();
    start_postgres(fixture, "source").unwrap()
}

fn good_backups_of_postgres_start_with_every_commit(fixture: &Fixture) {
    let _server = create_postgres(fixture, &[]);
    let bench = |option| drop(output(postgres(fixture, "source", "pgbench").args(["-n", option])).unwrap());
    bench("-i");

    let start = |volume: &str| start_postgres(fixture, volume);
    let commits = |volume: &str| {
        let sql = "SELECT count(*) FROM pgbench_history
            HAVING coalesce(sum(delta), 0) = (SELECT sum(abalance) FROM pgbench_accounts)";
        let count = output(postgres(fixture, volume, "psql").args(["-Atc", sql]));
        count
            .unwrap()
            .parse()
            .expect("the balances must match the history")
    };
    let rest = |seconds| thread::sleep(Duration::from_secs(seconds));

    assert_eq!(
        good_backups(fixture, "busy", 1, || bench("-t100"), commits, start),
        0
    );
    let bursts = || {
        bench("-t100");
        rest(6);
    };
    good_backups(fixture, "bursts", 3, bursts, commits, start);

    // The check of the balances would write hint bits while the backup begins.
    let total = commits("source");
    output(postgres(fixture, "source", "psql").args(["-c", "CHECKPOINT"])).unwrap();
    let progress = |volume: &str| {
        if volume == "source" {
            total
        } else {
            commits(volume)
        }
    };
    assert_eq!(good_backups(fixture, "idle", 1, || rest(1), progress, start), 1);
}

fn postgres_with_its_log_on_another_volume_is_doubtful(fixture: &Fixture) {
    let _server = create_postgres(fixture, &["--waldir", fixture.path("log").to_str().unwrap()]);

    for item in [fixture.item_of_copy("snapshot"), live_item(fixture, "direct")] {
        let run = back_up(fixture, &item);
        assert_eq!(taken(&run).changed_database.as_deref(), Some("data/pg_wal"));
        assert_eq!(run.repeats(), 0);
    }
}

/// The number of times that the Prometheus at `address` has scraped itself. `None` if it has no answer.
fn scrapes(address: SocketAddr) -> Option<u64> {
    let mut stream = TcpStream::connect(address).ok()?;
    let request = "GET /api/v1/query?query=count_over_time(up%5B1h%5D) HTTP/1.0\r\n\r\n";
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;

    let body: serde_json::Value = serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()?;
    body["data"]["result"][0]["value"][1].as_str()?.parse().ok()
}

fn scraping_prometheus_gets_good_backups(fixture: &Fixture) {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [source, target] = listeners.map(|listener| listener.local_addr().unwrap());
    let address = |volume: &str| if volume == "source" { source } else { target };
    let job =
        format!("{{ job_name: self, scrape_interval: 20ms, static_configs: [{{ targets: ['{source}'] }}] }}");
    fs::write(fixture.path("source.yml"), format!("scrape_configs: [{job}]")).unwrap();
    fs::write(fixture.path("target.yml"), "{}").unwrap();

    let start = |volume: &str| {
        let mut command = Command::new("prometheus");
        command.current_dir(fixture.path("")).args([
            format!("--config.file={volume}.yml"),
            format!("--storage.tsdb.path={volume}"),
            format!("--web.listen-address={}", address(volume)),
        ]);
        Server::start(&mut command, || scrapes(address(volume)).is_some())
    };
    let _server = start("source").unwrap();
    let head = fixture.path("source/chunks_head/000001");
    wait_until("Prometheus has a file of chunks", || head.exists());

    // Prometheus flushes that file only after megabytes, so the test stands in for a flush.
    let flush = || {
        let file = fs::File::open(&head).unwrap();
        file.set_modified(std::time::SystemTime::now()).unwrap();
        thread::sleep(Duration::from_millis(20));
    };
    let progress = |volume: &str| scrapes(address(volume)).unwrap();
    assert_eq!(good_backups(fixture, "scraping", 3, flush, progress, start), 3);
}
