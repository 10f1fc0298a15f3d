//! Runs SeaweedFS, a production S3 server, on the loopback interface for tests and benchmarks.

use anyhow::{Context as _, Result, bail};
use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The name of the server's bucket.
pub const BUCKET: &str = "backups";
/// The access key ID of the server's user.
pub const KEY_ID: &str = "key-id";

/// A running server with one bucket. Dropping it kills the server and deletes the data.
pub struct Seaweed {
    process: Child,
    /// The S3 endpoint, which speaks plain HTTP.
    pub address: SocketAddr,
    directory: tempfile::TempDir,
    ports: Vec<u16>,
    _reservation: TcpListener,
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        remove_sockets(&self.ports);
    }
}

impl Seaweed {
    /// Starts `weed` from `PATH` for a test.
    ///
    /// # Panics
    /// If [`Self::start_in`] fails.
    pub fn start(secret_key: &str) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        Self::start_in(Path::new("weed"), directory, secret_key).expect("a SeaweedFS server")
    }

    /// Starts the binary `weed` with its data in `directory`.
    ///
    /// # Errors
    /// Fails if the server cannot be started, exits, or has no bucket after four minutes.
    pub fn start_in(weed: &Path, directory: tempfile::TempDir, secret_key: &str) -> Result<Self> {
        let users = serde_json::json!({"identities": [{
            "name": "backups",
            "credentials": [{"accessKey": KEY_ID, "secretKey": secret_key}],
            "actions": ["Admin", "Read", "Write", "List"],
        }]});
        fs::write(directory.path().join("users.json"), users.to_string())?;
        let parts = ["master", "volume", "filer", "s3"];
        let (reservation, ports) = reserve_ports()?;
        let (http, grpc) = ports.split_at(parts.len());
        let flags = parts.iter().zip(http).zip(grpc).flat_map(|((part, http), grpc)| {
            [
                format!("-{part}.port={http}"),
                format!("-{part}.port.grpc={grpc}"),
            ]
        });
        let [filer, address] = [http[2], http[3]].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let process = Command::new(weed)
            .current_dir(directory.path())
            .args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"])
            .args(["-filer", "-s3", "-s3.config=users.json", "-s3.port.iceberg=0"])
            .args(["-master.volumeSizeLimitMB=1024", "-volume.max=100"])
            .args(flags)
            .stdout(Stdio::null())
            .stderr(fs::File::create(directory.path().join("log"))?)
            .spawn()
            .with_context(|| format!("cannot run {}", weed.display()))?;
        let mut server = Self {
            process,
            address,
            directory,
            ports,
            _reservation: reservation,
        };
        let started = Instant::now();
        while !(create_bucket(filer) && TcpStream::connect(address).is_ok()) {
            if server.process.try_wait()?.is_some() || started.elapsed() > Duration::from_secs(240) {
                let log = fs::read_to_string(server.directory.path().join("log")).unwrap_or_default();
                let last: Vec<&str> = log.lines().rev().take(20).collect();
                bail!("SeaweedFS did not start; log, newest line first: {last:#?}");
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Ok(server)
    }
}

/// Reserves eight ports for as long as the returned listener, on the port before them, stays open.
///
/// The ports are below the ephemeral range, where any outgoing connection could take one before a server binds it.
pub fn reserve_ports() -> Result<(TcpListener, Vec<u16>)> {
    let bind = |port: u16| TcpListener::bind(("127.0.0.1", port)).ok();
    let reserve = |first: u16| {
        let reservation = bind(first)?;
        let ports: Vec<u16> = (first + 1..=first + 8).collect();
        let is_free = ports.iter().all(|port| bind(*port).is_some()) && remove_sockets(&ports);
        is_free.then_some((reservation, ports))
    };
    (21_000..22_000)
        .step_by(10)
        .find_map(reserve)
        .context("no free ports for an S3 server")
}

/// Removes the Unix sockets that a killed server on these ports has left, and returns whether all are gone.
///
/// SeaweedFS always creates them in `/tmp`, and does not start if one belongs to another user.
fn remove_sockets(ports: &[u16]) -> bool {
    let is_socket = |entry: &fs::DirEntry| {
        let name = entry.file_name().display().to_string();
        name.starts_with("seaweedfs-") && ports.iter().any(|port| name.ends_with(&format!("-{port}.sock")))
    };
    let entries = fs::read_dir("/tmp").into_iter().flatten().flatten();
    entries
        .filter(is_socket)
        .all(|entry| fs::remove_file(entry.path()).is_ok())
}

/// Asks the filer, which needs no signature, to create the bucket's directory, and returns the response.
fn post_directory(filer: SocketAddr) -> std::io::Result<String> {
    let request = format!(
        "POST /buckets/{BUCKET}/ HTTP/1.1\r\nHost: filer\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    );
    let mut filer = TcpStream::connect(filer)?;
    filer.write_all(request.as_bytes())?;
    std::io::read_to_string(filer)
}

/// Tries to create the bucket, which is a directory in the filer, and returns whether it exists.
fn create_bucket(filer: SocketAddr) -> bool {
    let response = post_directory(filer);
    // 409: already exists.
    response.is_ok_and(|response| [" 201 ", " 409 "].iter().any(|code| response.contains(code)))
}
