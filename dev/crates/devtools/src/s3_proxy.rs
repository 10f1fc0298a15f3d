//! An HTTP proxy in front of an S3 server that counts, delays, breaks or rejects requests.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

/// The size from which [`Mode::LargeDownloadsStalled`] delays a response.
pub const LARGE_BYTES: u64 = 128 << 10;

/// How the proxy treats requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Healthy,
    /// Delays writes and reads of file contents until the mode changes, which keeps Jobs in mid-operation.
    Stalled,
    /// Delays large responses until the mode changes (see [`Proxy::stall_large_downloads`]). The responses are lost
    /// unless the new mode is [`Self::Healthy`].
    LargeDownloadsStalled,
    /// Executes each request, but closes the connection in the middle of the response.
    Dropping,
    /// Answers 503.
    Unavailable,
    /// Answers uploads with 507, as MinIO does on a full disk.
    Full,
    /// Answers uploads and deletions with 403.
    ReadOnly,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    pub bucket: String,
    method: String,
    key: String,
}

impl Request {
    /// Parses the start of a request. S3 clients do not pipeline, so a request always starts a new read.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let line = std::str::from_utf8(bytes.split(|byte| *byte == b'\r').next()?).ok()?;
        let (method, target) = line.strip_suffix(" HTTP/1.1")?.split_once(" /")?;
        let path = target.split('?').next()?;
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        Some(Self {
            bucket: bucket.into(),
            method: method.into(),
            key: key.into(),
        })
    }

    pub fn is_write(&self) -> bool {
        !["GET", "HEAD"].contains(&self.method.as_str())
    }

    /// Whether the key is a restic or kopia pack file.
    fn is_pack(&self) -> bool {
        self.key.starts_with("data/") || self.key.starts_with('p')
    }
}

type BucketFilter = Box<dyn Fn(&str) -> bool + Send>;

#[derive(Default)]
struct State {
    mode: Mode,
    stalls_bucket: Option<BucketFilter>,
    affected: BTreeSet<Request>,
    latency: Duration,
    traffic: Traffic,
    downloads: BTreeSet<String>,
    /// The bytes per second that all responses share, and the time at which the bytes so far have been sent.
    link: Option<(f64, Instant)>,
}

/// What the proxy has forwarded.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub requests: u32,
    /// The bytes of the responses, with their headers.
    pub downloaded_bytes: usize,
}

/// A handle to a proxy that runs until the process exits.
#[derive(Clone, Default)]
pub struct Proxy(Arc<Mutex<State>>);

impl Proxy {
    /// A proxy that delays every request by `latency`.
    pub fn with_latency(latency: Duration) -> Self {
        let proxy = Self::default();
        proxy.state().latency = latency;
        proxy
    }

    /// Starts forwarding from a free port of `host` to `server`, and returns the proxy's address.
    pub fn listen(&self, host: Ipv4Addr, server: SocketAddr) -> io::Result<SocketAddr> {
        let listener = TcpListener::bind((host, 0))?;
        let address = listener.local_addr()?;
        let proxy = self.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let proxy = proxy.clone();
                thread::spawn(move || proxy.serve(&client, &TcpStream::connect(server)?));
            }
        });
        Ok(address)
    }

    /// Limits the total rate of all responses.
    pub fn limit_downloads(&self, bytes_per_second: f64) {
        self.state().link = Some((bytes_per_second, Instant::now()));
    }

    /// Returns the traffic since the last call.
    pub fn take_traffic(&self) -> Traffic {
        std::mem::take(&mut self.state().traffic)
    }

    /// Returns the keys of the objects that were read, whole or in part, since the last call.
    pub fn take_downloads(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.state().downloads)
    }

    /// Counts a part of a response, and returns how long it must wait for the link.
    fn reserve_download(&self, bytes: usize) -> Duration {
        let mut state = self.state();
        state.traffic.downloaded_bytes += bytes;
        let Some((bytes_per_second, busy_until)) = &mut state.link else {
            return Duration::ZERO;
        };
        let now = Instant::now();
        *busy_until = now.max(*busy_until) + Duration::from_secs_f64(bytes as f64 / *bytes_per_second);
        busy_until.duration_since(now)
    }

    pub fn set(&self, mode: Mode) {
        let mut state = self.state();
        state.mode = mode;
        state.affected.clear();
    }

    /// Sets [`Mode::LargeDownloadsStalled`] for each bucket whose name `applies` accepts when the response arrives.
    pub fn stall_large_downloads(&self, applies: impl Fn(&str) -> bool + Send + 'static) {
        self.state().stalls_bucket = Some(Box::new(applies));
        self.set(Mode::LargeDownloadsStalled);
    }

    /// The requests that the current mode has delayed, broken or rejected.
    pub fn affected(&self) -> BTreeSet<Request> {
        self.state().affected.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits while the request is stalled, and returns the mode that then applies to the request.
    fn admit(&self, request: &Request) -> Mode {
        self.state().traffic.requests += 1;
        if request.method == "GET" {
            self.state().downloads.insert(request.key.clone());
        }

        let latency = self.state().latency;
        thread::sleep(latency);
        loop {
            let mut state = self.state();
            let applies = match state.mode {
                Mode::Healthy | Mode::LargeDownloadsStalled => false,
                Mode::Stalled => request.is_write() || request.is_pack(),
                Mode::Dropping | Mode::Unavailable => true,
                Mode::Full => request.method == "PUT",
                Mode::ReadOnly => request.is_write(),
            };
            if !applies {
                return Mode::Healthy;
            }
            state.affected.insert(request.clone());
            if state.mode != Mode::Stalled {
                return state.mode;
            }
            drop(state);
            thread::sleep(Duration::from_millis(100));
        }
    }

    fn serve(&self, client: &TcpStream, server: &TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        // A Job uses only one bucket.
        let bucket = OnceLock::new();
        thread::scope(|scope| {
            scope.spawn(|| {
                self.forward_responses(server, client, &bucket)
                    .and(client.shutdown(Shutdown::Both))
            });
            self.forward_requests(client, server, &bucket)
                .and(server.shutdown(Shutdown::Both))
        })
    }

    fn forward_requests(
        &self,
        mut client: &TcpStream,
        mut server: &TcpStream,
        bucket: &OnceLock<String>,
    ) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        while let length @ 1.. = client.read(&mut buffer)? {
            let bytes = &buffer[..length];
            let request = Request::parse(bytes).inspect(|request| _ = bucket.set(request.bucket.clone()));
            match request.map_or(Mode::Healthy, |request| self.admit(&request)) {
                Mode::Healthy | Mode::Stalled | Mode::LargeDownloadsStalled | Mode::Dropping => {
                    server.write_all(bytes)?
                }
                Mode::Unavailable => {
                    return reject(
                        client,
                        "503 Service Unavailable",
                        "SlowDown",
                        "Please reduce your request rate.",
                    );
                }
                Mode::Full => {
                    return reject(
                        client,
                        "507 Insufficient Storage",
                        "XMinioStorageFull",
                        "The storage is full.",
                    );
                }
                Mode::ReadOnly => return reject(client, "403 Forbidden", "AccessDenied", "Access Denied"),
            }
        }
        Ok(())
    }

    fn forward_responses(
        &self,
        mut server: &TcpStream,
        mut client: &TcpStream,
        bucket: &OnceLock<String>,
    ) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        while let length @ 1.. = server.read(&mut buffer)? {
            if self.state().mode == Mode::LargeDownloadsStalled
                && content_length(&buffer[..length]).is_some_and(|bytes| bytes >= LARGE_BYTES)
                && bucket
                    .get()
                    .is_some_and(|bucket| self.state().stalls_bucket.iter().all(|applies| applies(bucket)))
            {
                while self.state().mode == Mode::LargeDownloadsStalled {
                    thread::sleep(Duration::from_millis(100));
                }
                if self.state().mode != Mode::Healthy {
                    return Ok(());
                }
            }
            if self.state().mode == Mode::Dropping {
                return client.write_all(&buffer[..length / 2]);
            }
            thread::sleep(self.reserve_download(length));
            client.write_all(&buffer[..length])?;
        }
        Ok(())
    }
}

/// The length of the body, if `bytes` are the start of a response.
fn content_length(bytes: &[u8]) -> Option<u64> {
    let head = String::from_utf8_lossy(bytes.strip_prefix(b"HTTP/1.1 ")?).to_lowercase();
    let mut headers = head.lines().take_while(|line| !line.is_empty());
    headers.find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())
}

/// The objects that make `NAME.default.svc:9000` lead to `address` on the cluster's gateway. Pods must not use that
/// address directly: the host has no route to them, and only traffic to a Service gets the node's source address.
pub fn service(name: &str, address: SocketAddr) -> [Value; 2] {
    let labels = json!({ "kubernetes.io/service-name": name });
    let metadata = json!({ "name": name, "namespace": "default", "labels": labels });
    [
        json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": { "ports": [{ "port": 9000 }] } }),
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata, "addressType": "IPv4",
            "endpoints": [{ "addresses": [address.ip()] }], "ports": [{ "port": address.port() }],
        }),
    ]
}

fn reject(mut client: &TcpStream, status: &str, code: &str, message: &str) -> io::Result<()> {
    let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    let length = body.len();
    let response =
        format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}");
    client.write_all(response.as_bytes())?;
    // Closing with an unread request body would reset the connection before the client sees the response.
    io::copy(&mut client, &mut io::sink()).map(drop)
}
