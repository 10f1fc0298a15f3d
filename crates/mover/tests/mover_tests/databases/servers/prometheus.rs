//! Prometheus, which scrapes itself.

use super::good_backups;
use super::processes::Server;
use crate::support::{Fixture, on_both_engines, wait_until};
use holdfast_protocol::work::EngineKind;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;
use std::{fs, thread};

on_both_engines! {
    |engine| &Fixture::with(engine);
    scraping_prometheus_gets_good_backups: "slow, needs prometheus", "slow, needs kopia, prometheus";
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
        let log = fixture.path(&format!("{volume}.log"));
        Server::start(&mut command, &log, || scrapes(address(volume)).is_some())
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
    let commits = || scrapes(source).unwrap();
    let check = || start("target").map(|_server| scrapes(target).unwrap());
    assert_eq!(good_backups(fixture, "scraping", 3, flush, commits, check), 3);
}
