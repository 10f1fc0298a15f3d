//! A minimal client of the mover's browse session. It stands in for the plugin, which needs a cluster.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::ChildStdout;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_protocol::browse::{Kind, Request, Response, Session, digest, receive, send};
use holdfast_protocol::ids::SnapshotId;

use super::shapes::CHANGING_FILE;

const TOKEN: &str = "benchmark";

/// A command of the plugin, for the whole volume.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Query {
    List,
    /// Searches all backups for a name.
    Find,
    /// Compares the last two backups.
    Diff,
    Download,
}

impl Query {
    pub(super) fn request(self, [previous, latest]: [&str; 2]) -> Request {
        let backup = SnapshotId::from(latest.to_owned());
        let path = "/".to_owned();
        match self {
            Self::List => Request::List {
                backup,
                path,
                recursive: true,
            },
            Self::Find => Request::Search {
                pattern: CHANGING_FILE.to_owned(),
                partial: false,
            },
            Self::Diff => Request::Diff {
                from: previous.to_owned().into(),
                to: backup,
                path,
            },
            Self::Download => Request::Read { backup, path },
        }
    }
}

pub(super) fn settings() -> Session {
    Session {
        token_hash: digest(TOKEN.as_bytes()),
        port: 0,
        idle_seconds: 600,
        other_clusters: false,
    }
}

/// Sends `request` to the session that writes this `log`, and receives the answer. A download goes to `target`.
pub(super) fn ask(log: &mut ChildStdout, request: &Request, target: &Path) -> Result<()> {
    let mut lines = BufReader::new(log).lines().map_while(Result::ok);
    let address = lines.find_map(|line| line.strip_prefix("listening on ").map(str::to_owned));
    let mut stream = BufReader::new(TcpStream::connect(address.context("the session did not start")?)?);

    let token = TOKEN.to_owned();
    send(stream.get_mut(), &Request::Open { token, holes: true })?;
    read_answer(&mut stream, None)?;

    send(stream.get_mut(), request)?;
    let target = matches!(request, Request::Read { .. }).then_some(target);
    ensure!(read_answer(&mut stream, target)? > 0, "the answer is empty");
    Ok(())
}

/// Returns the number of messages before the last.
fn read_answer(stream: &mut BufReader<TcpStream>, target: Option<&Path>) -> Result<usize> {
    let mut output = None;
    let mut data = Vec::new();
    let mut count = 0;
    loop {
        match (receive(stream)?, target, &mut output) {
            (Response::Done, ..) => return Ok(count),
            (Response::File(file), Some(target), _) if file.kind == Kind::Directory => {
                fs::create_dir_all(target.join(file.path))?;
            }
            (Response::File(file), Some(target), _) => {
                output = Some(File::create_new(target.join(file.path))?)
            }
            (Response::Data(length), _, Some(output)) => {
                data.resize(length, 0);
                stream.read_exact(&mut data)?;
                io::Write::write_all(output, &data)?;
            }
            (Response::Hole(length), _, Some(output)) => {
                let end = output.seek(io::SeekFrom::Current(length.try_into()?))?;
                output.set_len(end)?;
            }
            (Response::File(_) | Response::Version(..) | Response::Change(_), ..) => {}
            (other, ..) => bail!("the session answered {other:?}"),
        }
        count += 1;
    }
}
