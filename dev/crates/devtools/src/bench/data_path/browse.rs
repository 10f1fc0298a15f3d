//! Compares a search through many backups with a recursive list of one, each in a new browse session.

use std::io::BufReader;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_protocol::browse::{Request, Response, Wanted, digest, receive, send};
use serde_json::json;

use super::repository::{Client, Operation, Repository, Setup};
use crate::bench::report::{Goal, Report};

const BACKUPS: usize = 30;
/// `find` may take this multiple of the time of `ls -R`.
const RATIO: f64 = 2.0;
/// One of the small files, which changes before each backup.
const PATH: &str = "0000/000000";

/// Adds the rows of `ls -R` and `find`. The source has `files` small files.
pub fn sample(report: &mut Report, setup: &Setup, files: u32, runs: usize) -> Result<()> {
    let mut repository = Repository::create(setup, Client::Mover)?;
    for number in 0..BACKUPS {
        std::fs::write(setup.source().join(PATH), number.to_string())?;
        repository.measure(Operation::Backup)?;
    }
    for _ in 0..runs {
        let (ls, entries) = measure(&mut repository, setup, |backup| Request::List {
            backup,
            path: String::new(),
            recursive: true,
        })?;
        let (find, versions) = measure(&mut repository, setup, |_| Request::Find {
            path: PATH.to_owned(),
        })?;
        ensure!(
            entries > files as usize && versions == BACKUPS,
            "ls -R showed {entries} entries, and find {versions} versions"
        );
        report.sample("`ls -R` of one backup", "s", ls);
        report.sample(format!("`find` in {BACKUPS} backups"), "s", find);
        report
            .sample("`find` / `ls -R`", "x", find / ls)
            .goal(Goal::MedianAtMost(RATIO));
    }
    Ok(())
}

/// Returns the seconds from the start of the mover to the end of the answer, and the answer's number of messages.
/// `request` receives the newest backup's ID.
fn measure(
    repository: &mut Repository<'_>,
    setup: &Setup,
    request: impl FnOnce(String) -> Request + Send + 'static,
) -> Result<(f64, usize)> {
    let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
    let home = tempfile::TempDir::new_in(&setup.directory)?;
    let started = Instant::now();
    let client = std::thread::spawn(move || -> Result<(f64, usize)> {
        let mut stream = loop {
            match TcpStream::connect((Ipv4Addr::LOCALHOST, port)) {
                Ok(stream) => break BufReader::new(stream),
                Err(error) if started.elapsed() > Duration::from_secs(120) => return Err(error.into()),
                Err(_) => std::thread::sleep(Duration::from_millis(10)),
            }
        };
        ask(
            &mut stream,
            &Request::Open {
                token: "token".to_owned(),
            },
        )?;
        let selected = ask(&mut stream, &Request::Select(Wanted::default()))?.pop();
        let Some(Response::Backup(newest)) = selected else {
            bail!("the session selected no backup");
        };
        let answer = ask(&mut stream, &request(newest.id))?;
        Ok((started.elapsed().as_secs_f64(), answer.len()))
    });
    let operation = json!({ "browse": {
        "wanted": { "username": "policy", "hostname": "namespace" },
        "session": { "tokenHash": digest(b"token"), "port": port, "idleSeconds": 2, "otherClusters": false },
    } });
    repository.run_mover(home.path(), operation)?;
    client.join().map_err(|_| anyhow!("the client panicked"))?
}

fn ask(stream: &mut BufReader<TcpStream>, request: &Request) -> Result<Vec<Response>> {
    send(stream.get_mut(), request)?;
    let mut answer = Vec::new();
    loop {
        let response: Response = receive(stream).context("the session ended early")?;
        ensure!(
            !matches!(
                response,
                Response::Error(_) | Response::Missing(_) | Response::Unreadable(..)
            ),
            "{request:?} failed: {response:?}"
        );
        if response == Response::Done {
            return Ok(answer);
        }
        answer.push(response);
    }
}
