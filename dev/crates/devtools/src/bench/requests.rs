//! `cargo xtask bench requests`: measures the memory and the log output that unauthenticated requests of the largest
//! accepted size cause on each of the operator's ports, on a dedicated control plane.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kube::client::ConfigExt as _;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde::Deserialize;
use serde_json::json;

use super::account::cluster::{Cluster, wait};
use super::account::operator::{Launch, Operator, Ports};
use super::harness::Harness;
use super::measure;
use super::report::{Goal, Report};

const PART: &str = "requests";
const REQUESTS: usize = 1_000;
const AT_A_TIME: usize = 100;
const NAMESPACES: usize = 100;
const WEBHOOK: &str = "POST /v1/admission/backupjobs";

// The largest sizes that the operator accepts (`docs/design/runtime.md#unauthenticated-callers`), in bytes.
const TOKEN: usize = 16_000;
const REVIEW: usize = 288 * 1024;
const PROGRESS: usize = 1024;
const NAME: usize = 253;

/// Upper limits of the results.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Limits {
    /// The operator's peak memory, less its memory before the first request to any port.
    added_mebibytes: f64,
    /// Log output of all requests.
    log_kibibytes: f64,
}

pub fn run(harness: &Harness, limits: &Limits) -> Result<()> {
    if !harness.selected(PART) {
        return Ok(());
    }
    let program = harness.binary("holdfast-operator")?;
    let (running, _guard) = harness.cluster("bench-requests", true, &[])?;
    let launch = Launch::new(program, running.kubeconfig(), harness.output(PART, "log")?)?;

    let report = tokio::runtime::Runtime::new()?.block_on(Box::pin(measure(&launch, limits)));
    harness.finish(
        PART,
        report.with_context(|| format!("the operator's log is {}", launch.log.display())),
    );
    Ok(())
}

async fn measure(launch: &Launch, limits: &Limits) -> Result<Report> {
    let cluster = Cluster::open(&launch.kubeconfig, NAMESPACES, 0).await?;
    cluster.install().await?;
    cluster.create_tenants().await?;
    let operator = Operator::start(launch)?;
    cluster.until_usage(NAMESPACES, 0).await?;

    let caller = Caller::new(operator.ports)?;
    let Ports { http, https, webhook } = operator.ports;
    let probe = [review(0, 0, 1_500)];
    wait("the webhook to admit a BackupJob", async || {
        Ok(caller.send(webhook, &probe, ADMITTED).is_ok())
    })
    .await?;
    for port in [http, https] {
        caller.send(port, &[request(WEBHOOK, "", 0)], "404 Not Found")?;
    }

    let memory_before = measure::proc_mebibytes(&format!("/proc/{}/status", operator.pid), "VmRSS:")?;
    let log_before = launch.log.metadata()?.len();
    let mut report = Report::default();
    for load in loads(operator.ports) {
        for first in (1..=REQUESTS).step_by(AT_A_TIME) {
            let requests: Vec<_> = (first..first + AT_A_TIME).map(load.request).collect();
            caller
                .send(load.port, &requests, load.expected)
                .context(load.name)?;
        }

        let added = operator.peak_mebibytes()? - memory_before;
        report
            .sample(format!("Added memory after {}", load.name), "MiB", added)
            .goal(Goal::AtMost(limits.added_mebibytes));
    }

    let logged = launch.log.metadata()?.len() - log_before;
    report
        .sample("Log output", "KiB", logged as f64 / 1024.0)
        .goal(Goal::AtMost(limits.log_kibibytes));
    operator.stop().await?;
    Ok(report)
}

const ADMITTED: &str = r#""allowed":true"#;

/// One kind of request.
struct Load {
    name: &'static str,
    port: u16,
    /// Builds the n-th request.
    request: fn(usize) -> Vec<u8>,
    /// A part of every response, which shows that the request got as far as intended.
    expected: &'static str,
}

fn loads(ports: Ports) -> [Load; 5] {
    [
        Load {
            name: "forged scrapes",
            port: ports.http,
            request: |_| request("GET /metrics", "", 0),
            expected: "its token is not valid",
        },
        Load {
            name: "forged progress reports",
            port: ports.https,
            request: |_| {
                request(
                    "POST /v1/results/run/progress",
                    r#"{"bytesDone":1,"bytesTotal":2}"#,
                    PROGRESS,
                )
            },
            expected: "the token is not valid",
        },
        Load {
            name: "admitted BackupJobs",
            port: ports.webhook,
            request: |n| review(1, n, REVIEW),
            expected: ADMITTED,
        },
        // The previous load has used up the namespace's reservations.
        Load {
            name: "rejected BackupJobs",
            port: ports.webhook,
            request: |n| review(1, REQUESTS + n, REVIEW),
            expected: "is forbidden",
        },
        Load {
            name: "oversized UIDs",
            port: ports.webhook,
            request: |_| {
                request(
                    WEBHOOK,
                    &format!(r#"{{"request":{{"uid":"{}"#, "u".repeat(REVIEW)),
                    0,
                )
            },
            expected: "the request exceeds",
        },
    ]
}

/// An AdmissionReview of `size` bytes with long names. Tiny objects fill it, which take the most memory if parsed.
fn review(namespace: usize, n: usize, size: usize) -> Vec<u8> {
    const FILLER: &str = r#"{"":0},"#;

    let name = format!("{n:0NAME$}");
    let review = json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": {
        "uid": name, "name": name, "namespace": Cluster::namespace(namespace), "operation": "CREATE",
        "object": {
            "metadata": { "uid": name },
            "spec": { "applicationRef": { "kind": name, "name": name }, "backupClassName": name },
        },
        "options": [null],
    } });

    let text = review.to_string();
    let filler = FILLER.repeat(size.saturating_sub(text.len()) / FILLER.len());
    request(WEBHOOK, &text.replace("null", &format!("{filler}null")), size)
}

/// An HTTP request with the longest token. Spaces extend the body to `size` bytes.
fn request(method_and_path: &str, body: &str, size: usize) -> Vec<u8> {
    let token = "t".repeat(TOKEN);
    let length = size.max(body.len());
    let padding = " ".repeat(length - body.len());
    format!(
        "{method_and_path} HTTP/1.1\r\nHost: holdfast\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n\
         Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}{padding}"
    )
    .into_bytes()
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

struct Caller {
    ports: Ports,
    tls: Arc<ClientConfig>,
}

impl Caller {
    fn new(ports: Ports) -> Result<Self> {
        let mut config = kube::Config::new("https://127.0.0.1".parse()?);
        config.accept_invalid_certs = true;
        config.root_cert = Some(Vec::new());
        let tls = Arc::new(config.rustls_client_config()?);
        Ok(Self { ports, tls })
    }

    fn connect(&self, port: u16) -> Result<Box<dyn Stream>> {
        let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(Duration::from_secs(60)))?;
        if port == self.ports.http {
            return Ok(Box::new(socket));
        }

        let session = ClientConnection::new(Arc::clone(&self.tls), "holdfast".try_into()?)?;
        Ok(Box::new(StreamOwned::new(session, socket)))
    }

    /// Holds back the last byte of each request until the operator has the rest of all. Fails unless every response
    /// contains `expected`.
    fn send(&self, port: u16, requests: &[Vec<u8>], expected: &str) -> Result<()> {
        let mut open = Vec::new();
        for request in requests {
            let (most, last) = request.split_at(request.len() - 1);
            let mut stream = self.connect(port)?;
            stream.write_all(most)?;
            open.push((stream, last));
        }

        for (stream, last) in &mut open {
            stream.write_all(last)?;
            stream.flush()?;
        }

        for (mut stream, _) in open {
            let mut response = String::new();
            stream.read_to_string(&mut response)?;
            ensure!(
                response.contains(expected),
                "a response lacks {expected}: {response:.1000}"
            );
        }
        Ok(())
    }
}
