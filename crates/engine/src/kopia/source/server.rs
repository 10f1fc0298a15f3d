//! Gets chunks from a read-only `kopia server` on a private Unix socket.
//!
//! Each kopia process derives the key and loads the index, and `kopia show` downloads one chunk at a time. One server does
//! the former once, and answers requests in parallel.

use crate::files::{CONTEXT, failed};
use crate::kopia::command::{Access, Background, Call, Session};
use crate::{EngineError, backend};
use holdfast_kopia_format::{MAX_CHUNK_BYTES, ObjectId};
use std::fs::Permissions;
use std::io::{self, BufRead, BufReader, PipeWriter, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use tempfile::TempDir;

const SOCKET: &str = "socket";
/// kopia prints this once it listens.
const READY: &str = "SERVER ADDRESS:";

/// On a read-only connection, a server runs neither backups nor maintenance.
const START: [&str; 8] = [
    "server",
    "start",
    "--insecure",
    "--without-password",
    "--no-grpc",
    "--no-control-api",
    "--no-persistent-logs",
    "--shutdown-on-stdin",
];

/// Ends when it is dropped.
pub(super) struct Server {
    pub(super) process: Background,
    /// Only the Job's user can reach the socket in it.
    directory: TempDir,
    /// Ends the server even if this process is killed.
    _stdin: PipeWriter,
}

impl Server {
    pub(super) fn start(session: &Session) -> Result<Self, EngineError> {
        let unavailable = |cause: io::Error| failed(&format!("cannot start kopia ({cause})"));
        let (input, stdin) = io::pipe().map_err(unavailable)?;
        let directory = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o700))
            .tempdir()
            .map_err(unavailable)?;

        let mut call = Call::new(CONTEXT, Access::Serving, START).throttled();
        call.arguments.push(backend::path_flag(
            "--address=unix:",
            &directory.path().join(SOCKET),
        ));
        call.stdin = Some(&input);

        Ok(Self {
            process: session.start(&call, READY)?,
            directory,
            _stdin: stdin,
        })
    }

    /// `None` after any failure. The server closes the connection without giving a reason.
    pub(super) fn get(&self, id: &ObjectId) -> Option<Vec<u8>> {
        let mut stream = UnixStream::connect(self.directory.path().join(SOCKET)).ok()?;
        stream
            .write_all(format!("GET /api/v1/objects/{id} HTTP/1.0\r\n\r\n").as_bytes())
            .ok()?;
        complete_body(BufReader::new(stream))
    }
}

fn complete_body(mut response: impl BufRead) -> Option<Vec<u8>> {
    let lines = response.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();

    let length: u32 = head
        .iter()
        .find_map(|line| line.strip_prefix("Content-Length: "))?
        .parse()
        .ok()?;
    if head[0] != "HTTP/1.0 200 OK" || length > MAX_CHUNK_BYTES {
        return None;
    }

    let mut body = vec![0; length as usize];
    response.read_exact(&mut body).ok()?;
    Some(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_successful_response_has_a_chunk() {
        let body = |response: &str| complete_body(response.as_bytes());
        assert_eq!(
            body("HTTP/1.0 200 OK\r\nContent-Length: 2\r\n\r\n\nb"),
            Some(b"\nb".to_vec())
        );

        for response in [
            "",
            "HTTP/1.0 200 OK\r\n\r\nab",
            "HTTP/1.0 200 OK\r\nContent-Length: 3\r\n\r\nab",
            "HTTP/1.0 404 Not Found\r\nContent-Length: 2\r\n\r\nab",
        ] {
            assert_eq!(body(response), None, "{response}");
        }
    }
}
