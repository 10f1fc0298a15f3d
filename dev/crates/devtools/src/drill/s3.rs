//! An S3 server on the host's loopback interface, which survives the clusters of a drill and can be shared by them.

use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::{fs, io, thread};

use anyhow::Result;
use holdfast_e2e::{objects, testkit::KEYS};
use serde_json::Value;

use super::site::Site;
use super::{Context, eventually, text};
use crate::{s3_proxy, sh};

/// The environment, and the Secret data, that open every repository of a drill.
pub const CREDENTIALS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", KEYS.0),
    ("AWS_SECRET_ACCESS_KEY", KEYS.1),
    (objects::PASSWORD_KEY, objects::PASSWORD),
];

pub fn secret(namespace: &str, name: &str) -> Value {
    let mut secret = objects::secret(namespace, name, objects::PASSWORD);
    secret["stringData"] = CREDENTIALS.into_iter().collect::<Value>();
    secret
}

/// A running server, stopped on drop.
pub struct S3 {
    /// The self-signed certificate as PEM, if the server uses TLS.
    pub certificate: Option<String>,
    service: &'static str,
    pub address: SocketAddr,
    /// Has one subdirectory per bucket.
    pub directory: PathBuf,
    process: Child,
}

impl S3 {
    pub(super) fn start(context: &Context, tls: bool) -> Result<Self> {
        Self::start_in(context.scratch.path(), &context.testkit, tls)
    }

    /// Starts the server of the `testkit` program, with its data under `scratch`.
    pub fn start_in(scratch: &Path, testkit: &Path, tls: bool) -> Result<Self> {
        let service = if tls { "s3-tls" } else { "s3" };
        let directory = scratch.join(service);
        fs::create_dir(&directory)?;
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let mut command = sh::cmd(testkit, ["s3", &format!("--listen={address}"), "--folder"]);
        command.arg(&directory).envs(CREDENTIALS).stdout(Stdio::null());
        let mut certificate = None;
        if tls {
            let pair = rcgen::generate_simple_self_signed([format!("{service}.default.svc")])?;
            command.env("TLS_KEY", pair.signing_key.serialize_pem());
            command.env("TLS_CERTIFICATE", certificate.insert(pair.cert.pem()));
        }
        let server = Self {
            process: command.spawn()?,
            certificate,
            service,
            address,
            directory,
        };
        eventually("the S3 server listens", || Ok(TcpStream::connect(address)?))?;
        Ok(server)
    }

    /// Creates a bucket unless it exists, and returns the kopia arguments that select it.
    pub fn bucket(&self, name: &str) -> Result<Vec<String>> {
        fs::create_dir_all(self.directory.join(name))?;
        let tls = if self.certificate.is_some() {
            "--disable-tls-verification"
        } else {
            "--disable-tls"
        };
        let bucket = format!("--bucket={name}");
        let endpoint = format!("--endpoint={}", self.address);
        Ok(["s3", &bucket, &endpoint, tls, "--region=us-east-1"]
            .map(str::to_owned)
            .into())
    }

    /// The address for pods, once the server is exposed.
    pub fn endpoint(&self) -> String {
        format!("{}.default.svc:9000", self.service)
    }

    /// Creates a Service that leads to the server through the host's end of the cluster's private link, and waits until
    /// it accepts connections.
    pub(super) fn expose(&self, site: &Site<'_>) -> Result<()> {
        self.expose_through(site, self.address)
    }

    /// Like [`Self::expose`], with the Service leading to `server`, which may be a proxy.
    pub(super) fn expose_through(&self, site: &Site<'_>, server: SocketAddr) -> Result<()> {
        let host = site.running.gateway()?;
        let listener = TcpListener::bind((host, 0))?;
        let address = listener.local_addr()?;
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // The client sees a closed connection.
                let _ = forward(client, server);
            }
        });
        site.apply(&s3_proxy::service(self.service, address))?;

        // kube-proxy rejects connections to a new Service until its next sync, and `init` fails at the first rejection.
        let service = site.get("default", &format!("service/{}", self.service))?;
        let connect = format!(": </dev/tcp/{}/9000", text(&service["spec"]["clusterIP"]));
        eventually("the Service leads to the S3 server", || {
            let mut shell = site.running.inside(Path::new("bash"));
            sh::run("connect to the Service", shell.args(["-c", &connect])).map(drop)
        })
    }
}

fn forward(client: TcpStream, server: SocketAddr) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        to.set_nodelay(true)?;
        thread::spawn(move || io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Write)));
    }
    Ok(())
}

impl Drop for S3 {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
