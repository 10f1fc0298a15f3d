//! Gets chunks from a read-only `kopia server` on a private Unix socket.
//!
//! Each kopia process derives the key and loads the index, and `kopia show` downloads one chunk at a time. One server does
//! the former once, and answers requests in parallel.

use crate::files::{CONTEXT, failed};
use crate::kopia::command::{Access, Background, Call, Session};
use crate::{EngineError, backend};
use holdfast_kopia_format::{MAX_CHUNK_BYTES, ObjectId};
use reqwest::{Client, StatusCode};
use std::io;
use std::path::Path;
use tokio::runtime::Runtime;

/// On a read-only connection, a server runs neither backups nor maintenance.
const FLAGS: [&str; 3] = ["--insecure", "--without-password", "--no-grpc"];

/// Ends when it is dropped.
pub(super) struct Server {
    pub(super) process: Background,
    client: SocketClient,
}

impl Server {
    pub(super) fn start(session: &Session) -> Result<Self, EngineError> {
        let process = session.start_server(Call::new(CONTEXT, Access::Serving, FLAGS), &[])?;
        let client = SocketClient::new(&process.socket())
            .map_err(|cause| failed(&format!("cannot start kopia ({cause})")))?;
        Ok(Self { process, client })
    }

    /// `None` after any failure. The server closes the connection without giving a reason.
    pub(super) fn get(&self, id: &ObjectId) -> Option<Vec<u8>> {
        self.client.get(&format!("/api/v1/objects/{id}"))
    }
}

/// A blocking HTTP client for a Unix socket. It has no timeout, because kopia is silent until it has the whole chunk.
struct SocketClient {
    http: Client,
    runtime: Runtime,
}

impl SocketClient {
    fn new(socket: &Path) -> io::Result<Self> {
        let http = Client::builder()
            .unix_socket(socket)
            .no_proxy()
            .tls_certs_only([])
            // A connection that kopia closes while it is idle would look like a failed read.
            .pool_max_idle_per_host(0)
            .build();

        Ok(Self {
            http: http.map_err(io::Error::other)?,
            runtime: backend::request_runtime()?,
        })
    }

    /// The body of a successful and complete response.
    fn get(&self, path: &str) -> Option<Vec<u8>> {
        self.runtime.block_on(async {
            let mut response = self
                .http
                .get(format!("http://localhost{path}"))
                .send()
                .await
                .ok()?;
            let length = response.content_length()?;
            if response.status() != StatusCode::OK || length > u64::from(MAX_CHUNK_BYTES) {
                return None;
            }

            let mut body = Vec::with_capacity(length as usize);
            while let Some(part) = response.chunk().await.ok()? {
                body.extend_from_slice(&part);
            }
            Some(body)
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::os::unix::net::UnixListener;

    /// What the client makes of this response.
    fn body(response: &'static str) -> Option<Vec<u8>> {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        let listener = UnixListener::bind(&socket).unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let request = BufReader::new(&stream).lines().map_while(Result::ok);
            request.take_while(|line| !line.is_empty()).for_each(drop);
            stream.write_all(response.as_bytes())
        });

        SocketClient::new(&socket).unwrap().get("/")
    }

    #[test]
    fn only_a_complete_successful_response_has_a_chunk() {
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
