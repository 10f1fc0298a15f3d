//! Redis, with and without an append-only file (AOF).

use super::good_backups;
use super::processes::{Server, output};
use crate::support::{Fixture, on_both_engines, wait_until};
use holdfast_protocol::work::EngineKind;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::thread;
use std::time::Duration;

on_both_engines! {
    |engine| &Fixture::with(engine);
    good_backups_of_redis_load_while_it_rewrites_its_aof: "slow, needs redis", "slow, needs kopia, redis";
    busy_redis_with_its_defaults_gets_good_backups: "slow, needs redis", "slow, needs kopia, redis";
}

fn redis(fixture: &Fixture, volume: &str, command: &str) -> Result<String, String> {
    let socket = fixture.path(&format!("{volume}.sock"));
    output(
        Command::new("redis-cli")
            .arg("-s")
            .arg(socket)
            .args(command.split(' ')),
    )
}

fn start_redis(fixture: &Fixture, volume: &str, options: &[&str]) -> Result<Server, String> {
    // One program is the server and the checker, depending on its name.
    let mut command = Command::new("redis-check-rdb");
    command.arg0("redis-server").current_dir(fixture.path(volume));
    command.args(["--port", "0", "--unixsocket", &format!("../{volume}.sock")]);
    let log = fixture.path(&format!("{volume}.log"));
    Server::start(command.args(options), &log, || {
        redis(fixture, volume, "PING").as_deref() == Ok("PONG")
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
    let commits = || counter(fixture, "source", "n");
    let check = || start("target").map(|_server| counter(fixture, "target", "n"));
    let _server = start("source").unwrap();
    run("DEBUG POPULATE 50000");

    let rewrite = || ["INCR n", "BGREWRITEAOF"].into_iter().for_each(run);
    good_backups(fixture, "rewriting", 7, rewrite, commits, check);

    wait_until("the last rewrite ends", || {
        redis(fixture, "source", "INFO")
            .unwrap()
            .contains("aof_rewrite_in_progress:0")
    });
    assert_eq!(
        good_backups(fixture, "appending", 2, || run("INCR n"), commits, check),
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
    let commits = || counter(fixture, "source", "saved");
    let check = || start("target").map(|_server| counter(fixture, "target", "saved"));
    assert_eq!(good_backups(fixture, "saving", 3, save, commits, check), 3);
}
