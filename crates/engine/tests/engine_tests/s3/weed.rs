//! Runs a SeaweedFS server on the loopback interface. The mover's tests include this file too.

use super::SECRET;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub const BUCKET: &str = "backups";

/// A running server with one bucket, killed on drop.
pub struct Seaweed {
    process: Child,
    pub bucket_at: SocketAddr,
    directory: tempfile::TempDir,
    _reservation: TcpListener,
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Seaweed {
    /// `None` if `weed` is not installed.
    pub fn start() -> Option<Self> {
        let installed = Command::new("weed").arg("version").output().is_ok();
        if !installed {
            println!("skipped: no SeaweedFS (weed is not in PATH)");
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let users = serde_json::json!({"identities": [{
            "name": "backups",
            "credentials": [{"accessKey": "key-id", "secretKey": SECRET}],
            "actions": ["Admin", "Read", "Write", "List"],
        }]});
        fs::write(directory.path().join("users.json"), users.to_string()).unwrap();
        let parts = ["master", "volume", "filer", "s3"];
        let (reservation, ports) = reserve_ports();
        let ports = parts.iter().zip(ports.chunks(2)).flat_map(|(part, ports)| {
            [
                format!("-{part}.port={}", ports[0]),
                format!("-{part}.port.grpc={}", ports[1]),
            ]
        });
        let ports: Vec<String> = ports.collect();
        let at = |part: usize| -> SocketAddr {
            let port = ports[2 * part].rsplit('=').next().unwrap();
            format!("127.0.0.1:{port}").parse().unwrap()
        };
        let (filer, bucket_at) = (at(2), at(3));
        let process = Command::new("weed")
            .current_dir(directory.path())
            .args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"])
            .args(["-filer", "-s3", "-s3.config=users.json", "-s3.port.iceberg=0"])
            .args(["-master.volumeSizeLimitMB=64", "-volume.max=100"])
            .args(&ports)
            .stdout(Stdio::null())
            .stderr(fs::File::create(directory.path().join("log")).unwrap())
            .spawn()
            .unwrap();
        let mut server = Self {
            process,
            bucket_at,
            directory,
            _reservation: reservation,
        };
        let started = Instant::now();
        // A bucket is a directory in the filer.
        while !(created(filer) && TcpStream::connect(bucket_at).is_ok()) {
            let exited = server.process.try_wait().unwrap().is_some();
            if exited || started.elapsed() > Duration::from_secs(240) {
                let log = fs::read_to_string(server.directory.path().join("log")).unwrap_or_default();
                let last: Vec<&str> = log.lines().rev().take(20).collect();
                panic!("SeaweedFS did not start; log, newest line first: {last:#?}");
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        Some(server)
    }
}

/// Tries to create the bucket and returns whether it exists.
fn created(filer: SocketAddr) -> bool {
    let response = TcpStream::connect(filer).and_then(|mut filer| {
        write!(
            filer,
            "POST /buckets/{BUCKET}/ HTTP/1.1\r\nHost: filer\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
        )?;
        let mut response = String::new();
        filer.read_to_string(&mut response)?;
        Ok(response)
    });
    // 409: already exists.
    response.is_ok_and(|response| [" 201 ", " 409 "].iter().any(|code| response.contains(code)))
}

/// Reserves eight ports for as long as the returned listener, on the port before them, stays open.
///
/// The ports are below the ephemeral range, where any outgoing connection could take one before SeaweedFS binds it.
fn reserve_ports() -> (TcpListener, Vec<u16>) {
    let bind = |port: u16| TcpListener::bind(("127.0.0.1", port)).ok();
    let reserve = |first: u16| {
        let reservation = bind(first)?;
        let ports: Vec<u16> = (first + 1..=first + 8).collect();
        ports
            .iter()
            .all(|port| bind(*port).is_some())
            .then_some((reservation, ports))
    };
    (21_000..22_000)
        .step_by(10)
        .find_map(reserve)
        .expect("free ports")
}
