//! Tests the operator's HTTPS server with a real TLS client and no cluster.

mod client;

use client::{Client, answer};
use futures::future::BoxFuture;
use holdfast_protocol::chunks::{CHUNK_LIMIT, InvalidScan, ListedSnapshot, digest, path, split};
use holdfast_protocol::work::SourceId;
use holdfast_runtime::certs::{self, Certs};
use holdfast_runtime::foreign::Foreign;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::metrics::Metrics;
use holdfast_runtime::results::Results;
use holdfast_runtime::review::{Authentication, Reviewer, Reviews, Unavailable};
use holdfast_runtime::server;
use holdfast_runtime::tls::{Material, renew};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Makes tokio's clock advance only while the test runs, so that a pause of the machine causes no timeout.
fn use_counted_time() {
    const TICK: Duration = Duration::from_millis(10);

    tokio::time::pause();
    let (sender, mut ticks) = tokio::sync::mpsc::channel(1);

    // A blocking task also keeps tokio from skipping to the next timeout while the test waits for a socket.
    tokio::task::spawn_blocking(move || {
        while sender.blocking_send(()).is_ok() {
            std::thread::sleep(TICK);
        }
    });

    tokio::spawn(async move {
        while ticks.recv().await.is_some() {
            tokio::time::advance(TICK).await;
        }
    });
}

/// A fake TokenReview API with three valid tokens.
#[derive(Default)]
struct Tokens(AtomicUsize);

impl Reviewer for Tokens {
    fn review<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<Authentication, Unavailable>> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Box::pin(async move {
            match token {
                "mover" => Ok(Authentication::User(
                    "system:serviceaccount:tenant:holdfast-mover".into(),
                )),
                "neighbour" => Ok(Authentication::User(
                    "system:serviceaccount:other:holdfast-mover".into(),
                )),
                "app" => Ok(Authentication::User(
                    "system:serviceaccount:tenant:default".into(),
                )),
                "outage" => Err(Unavailable("no answer".into())),
                _ => Ok(Authentication::Refused),
            }
        })
    }
}

struct Operator {
    address: SocketAddr,
    results: Results,
    tokens: Arc<Tokens>,
    leadership: Leadership,
    certs: Certs,
    end: CancellationToken,
    server: tokio::task::JoinHandle<std::io::Result<()>>,
}

fn material() -> Material {
    let issued = renew(None, &certs::names("ns"), jiff::Timestamp::now())
        .expect("made")
        .changed;
    issued.expect("new")
}

async fn operator(leadership: Leadership) -> Operator {
    let certs = Certs::default();
    certs.load(&material()).expect("served");
    let tokens = Arc::new(Tokens::default());
    let results = Results::new(Reviews::new(tokens.clone()), leadership.clone(), Vec::new());
    let listener = server::bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("bound");
    let address = listener.local_addr().expect("an address");
    let end = CancellationToken::new();
    let server = tokio::spawn(server::serve_https(
        listener,
        certs.ready().await,
        results.router(),
        leadership.clone(),
        end.clone(),
    ));
    Operator {
        address,
        results,
        tokens,
        leadership,
        certs,
        end,
        server,
    }
}

impl Operator {
    async fn client(&self) -> Client {
        let bundle = self.certs.bundle().expect("a bundle");
        Client::connect(self.address, &bundle).await.expect("connected")
    }

    async fn post(&self, token: &str, scan: &str, number: u32, body: &[u8]) -> (u16, String) {
        self.client()
            .await
            .post(&path(scan, number), token, body)
            .await
            .expect("an answer")
    }
}

fn listing(n: usize) -> Vec<ListedSnapshot> {
    (0..n)
        .map(|i| ListedSnapshot {
            snapshot_id: format!("{i:064x}").into(),
            source: SourceId {
                username: "p".into(),
                hostname: "tenant".into(),
                path: "/pvc/data".into(),
            },
            start_time: jiff::Timestamp::UNIX_EPOCH,
            end_time: None,
            size_bytes: Some(i as u64),
            stored_bytes: None,
            cluster: None,
            snapshot_uid: None,
            pinned: false,
            pin_is_ours: false,
            partial: false,
            metadata: Default::default(),
        })
        .collect()
}

#[tokio::test]
async fn large_listing_is_accepted_only_if_complete() {
    use_counted_time();

    let operator = operator(Leadership::always()).await;
    let rows = listing(10_000);
    let bodies = split(&rows, CHUNK_LIMIT).expect("json");
    assert!(bodies.len() > 3);
    let sum = digest(bodies.iter().map(Vec::as_slice));
    let chunks = bodies.len() as u32;

    operator.results.expect("whole", "tenant").expect("announced");
    let mut client = operator.client().await;
    for (number, body) in bodies.iter().enumerate() {
        let (status, text) = client
            .post(&path("whole", number as u32), "mover", body)
            .await
            .expect("an answer");
        assert_eq!((status, text.as_str()), (204, ""));
    }
    assert_eq!(operator.results.finish("whole", chunks, 10_000, &sum), Ok(rows));
    assert_eq!(
        operator.tokens.0.load(Ordering::SeqCst),
        1,
        "one review for the whole listing"
    );

    operator.results.expect("gap", "tenant").expect("announced");
    for (number, body) in bodies.iter().enumerate().filter(|(number, _)| *number != 2) {
        assert_eq!(operator.post("mover", "gap", number as u32, body).await.0, 204);
    }
    assert_eq!(
        operator.results.finish("gap", chunks, 10_000, &sum),
        Err(InvalidScan::Missing(2, chunks))
    );
    operator.results.forget("gap");
    assert_eq!(
        operator.post("mover", "gap", 2, &bodies[2]).await.0,
        404,
        "the scan is over"
    );
}

#[tokio::test]
async fn only_the_mover_of_the_announced_namespace_may_post() {
    use_counted_time();

    let operator = operator(Leadership::always()).await;
    operator.results.expect("scan", "tenant").expect("announced");
    for (token, status, expected) in [
        ("", 401, "Bearer"),
        ("forged", 401, "audience"),
        ("app", 403, "holdfast-mover"),
        ("neighbour", 403, "namespace"),
        ("outage", 503, "again"),
    ] {
        let (found, text) = operator.post(token, "scan", 0, b"[]").await;
        assert_eq!(found, status, "{token}: {text}");
        let error = answer(&text)["error"].as_str().expect("a sentence").to_owned();
        assert!(error.contains(expected), "{token}: {error}");
    }
    let (status, text) = operator.post("mover", "another", 0, b"[]").await;
    assert_eq!(status, 404);
    assert!(
        answer(&text)["error"]
            .as_str()
            .is_some_and(|error| error.contains("unknown scan"))
    );
    assert_eq!(
        operator.results.finish("scan", 1, 0, &digest([b"[]".as_slice()])),
        Err(InvalidScan::Missing(0, 1))
    );
}

#[tokio::test]
async fn oversized_or_malformed_chunks_are_rejected() {
    use_counted_time();

    let operator = operator(Leadership::always()).await;
    operator.results.expect("scan", "tenant").expect("announced");
    let (status, text) = operator
        .post("mover", "scan", 0, &vec![b' '; CHUNK_LIMIT * 2])
        .await;
    assert_eq!(status, 413, "{text}");
    for number in ["-1", "x", "4096"] {
        let path = format!("/v1/results/scan/chunks/{number}");
        let (status, text) = operator
            .client()
            .await
            .post(&path, "mover", b"[]")
            .await
            .expect("an answer");
        assert_eq!(status, 400, "{text}");
    }
    assert_eq!(operator.post("mover", "scan", 0, b"[]").await.0, 204);
    let (status, text) = operator.post("mover", "scan", 0, b"[ ]").await;
    assert_eq!(status, 409, "{text}");
}

#[tokio::test]
async fn standby_responds_with_503() {
    use_counted_time();

    let operator = operator(Leadership::standby()).await;
    operator.results.expect("scan", "tenant").expect("announced");
    let (status, text) = operator.post("mover", "scan", 0, b"[]").await;
    assert_eq!(status, 503);
    assert!(
        answer(&text)["error"]
            .as_str()
            .is_some_and(|error| error.contains("not the leader"))
    );
    assert_eq!(operator.tokens.0.load(Ordering::SeqCst), 0);
}

/// Clients reuse connections, and would otherwise stay connected to the standby.
#[tokio::test]
async fn only_standby_closes_connection_after_response() {
    use_counted_time();

    for (leadership, status) in [(Leadership::standby(), 503), (Leadership::always(), 204)] {
        let leads = leadership.is_leader();
        let operator = operator(leadership).await;
        operator.results.expect("scan", "tenant").expect("announced");
        let mut client = operator.client().await;
        let first = client.post(&path("scan", 0), "mover", b"[]").await;
        assert_eq!(first.expect("an answer, the whole of it").0, status);
        if leads {
            let second = client.post(&path("scan", 1), "mover", b"[]").await;
            assert_eq!(second.expect("an answer on the same connection").0, 204);
        } else {
            client.closed().await.expect("the connection is closed");
            let (again, _) = operator.post("mover", "scan", 1, b"[]").await;
            assert_eq!(again, 503, "the listener stays open");
        }
    }
}

#[tokio::test]
async fn leadership_loss_closes_connections_but_not_listener() {
    use_counted_time();

    let operator = operator(Leadership::always()).await;
    operator.results.expect("scan", "tenant").expect("announced");
    let mut busy = operator.client().await;
    assert_eq!(
        busy.post(&path("scan", 0), "mover", b"[]")
            .await
            .expect("an answer")
            .0,
        204
    );
    let mut idle = operator.client().await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    operator.leadership.lapse();
    busy.closed().await.expect("a connection that was used is closed");
    idle.closed()
        .await
        .expect("a connection that was never used is closed");
    assert_eq!(
        operator.post("mover", "scan", 1, b"[]").await.0,
        503,
        "new connections get the reason"
    );
    operator.end.cancel();
    operator.server.await.expect("no panic").expect("a clean end");
}

#[tokio::test]
async fn certificate_rotation_keeps_connections_open() {
    use_counted_time();

    let operator = operator(Leadership::always()).await;
    operator.results.expect("scan", "tenant").expect("announced");
    let old = operator.certs.bundle().expect("a bundle");
    let mut open = operator.client().await;
    assert_eq!(
        open.post(&path("scan", 0), "mover", b"[]")
            .await
            .expect("an answer")
            .0,
        204
    );
    operator.certs.load(&material()).expect("served");
    assert_eq!(
        open.post(&path("scan", 1), "mover", b"[]")
            .await
            .expect("an answer")
            .0,
        204
    );
    assert_eq!(
        operator.post("mover", "scan", 2, b"[]").await.0,
        204,
        "clients with the new bundle"
    );
    let outdated = Client::connect(operator.address, &old).await;
    assert!(outdated.is_err(), "the old bundle does not trust the new CA");
}

#[tokio::test]
async fn readiness_follows_cache_and_metrics_follow_leadership() {
    use_counted_time();

    let (ready, watching) = tokio::sync::watch::channel(false);
    let leadership = Leadership::always();
    let router = server::plain_router(
        watching,
        Arc::new(Metrics::new()),
        leadership.clone(),
        Foreign::none(),
    );
    let listener = server::bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("bound");
    let address = listener.local_addr().expect("an address");
    let end = CancellationToken::new();
    let serving = tokio::spawn(server::serve_plain(listener, router, end.clone()));
    let get = |path: &'static str| client::get_plain(address, path);
    assert_eq!(get("/healthz").await.expect("an answer").0, 200);
    assert_eq!(get("/readyz").await.expect("an answer").0, 503);
    ready.send(true).expect("watched");
    assert_eq!(get("/readyz").await.expect("an answer").0, 200);
    assert!(
        get("/metrics")
            .await
            .expect("an answer")
            .1
            .contains("holdfast_leader 1\n")
    );
    leadership.lapse();
    assert!(
        get("/metrics")
            .await
            .expect("an answer")
            .1
            .contains("holdfast_leader 0\n")
    );
    end.cancel();
    serving.await.expect("no panic").expect("a clean end");
}

#[tokio::test]
async fn large_headers_and_progress_reports_are_rejected_before_authentication() {
    use_counted_time();

    let operator = operator(Leadership::always()).await;
    let mut client = operator.client().await;
    let progress = client
        .post("/v1/results/run/progress", "forged", &[b' '; 2_000])
        .await;
    assert_eq!(progress.expect("an answer").0, 413);

    let mut client = operator.client().await;
    let header = client.post(&path("scan", 0), &"x".repeat(40_000), b"").await;
    // The server may reset the connection before the client has read the response.
    assert!(matches!(header, Ok((431, _)) | Err(_)), "{header:?}");
    assert_eq!(operator.tokens.0.load(Ordering::SeqCst), 0);
}

#[tokio::test]
#[cfg(target_os = "linux")] // Other systems have only one loopback address.
async fn caller_that_fills_the_port_loses_only_its_own_connections() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpSocket;

    // This process has both ends of each connection.
    let mut open_files = getrlimit(Resource::Nofile);
    open_files.current = open_files.maximum;
    setrlimit(Resource::Nofile, open_files).expect("raised");
    use_counted_time();

    let operator = operator(Leadership::always()).await;
    operator.results.expect("scan", "tenant").expect("announced");
    let mut mover = operator.client().await;

    let mut slow = Vec::new();
    for _ in 0..server::MAX_CONNECTIONS {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 2], 0).into()).expect("bound");
        slow.push(socket.connect(operator.address).await.expect("connected"));
    }

    let oldest = tokio::time::timeout(Duration::from_secs(2), slow[0].read_u8()).await;
    oldest
        .expect("closed before the handshake timeout")
        .expect_err("no data");
    let response = mover.post(&path("scan", 0), "mover", b"[]").await;
    assert_eq!(response.expect("an older connection stays open").0, 204);
    assert_eq!(operator.post("mover", "scan", 1, b"[]").await.0, 204);
}

#[tokio::test]
async fn slow_scrapes_share_one_copy_of_the_metrics() {
    use tower::ServiceExt as _;
    tokio::time::pause();

    let ready = tokio::sync::watch::channel(true).1;
    let router = server::plain_router(ready, Arc::default(), Leadership::always(), Foreign::none());
    let scrape = async || {
        let request = axum::http::Request::get("/metrics").body(String::new());
        let response = router.clone().oneshot(request.expect("a request")).await;
        let body = response.expect("a response").into_body();
        axum::body::to_bytes(body, usize::MAX).await.expect("a body")
    };

    let unread = scrape().await;
    assert_eq!(scrape().await.as_ptr(), unread.as_ptr());
    tokio::time::advance(Duration::from_secs(10)).await;
    assert_ne!(
        scrape().await.as_ptr(),
        unread.as_ptr(),
        "a slow caller freezes the metrics"
    );
}

#[tokio::test(start_paused = true)]
async fn flood_of_one_log_line_is_limited_and_hides_no_other() {
    use tracing_subscriber::filter::dynamic_filter_fn;
    use tracing_subscriber::prelude::*;

    let file = tempfile::NamedTempFile::new().expect("a file");
    let is_within_limit = holdfast_runtime::log::filter();
    let _guard = tracing_subscriber::registry()
        .with(tracing_subscriber::fmt::layer().with_writer(file.reopen().expect("opened")))
        .with(dynamic_filter_fn(move |event, _| is_within_limit(event)))
        .set_default();

    for _ in 0..2 {
        for _ in 0..100 {
            tracing::info!(target: "holdfast_quota::admission::handler", "forged");
            tracing::info!(target: "holdfast_operator::deletion", "deleted");
        }
        tracing::info!(target: "holdfast_quota::admission::handler", "rare");
        tokio::time::advance(Duration::from_secs(60)).await;
    }

    let log = std::fs::read_to_string(file.path()).expect("read");
    assert_eq!(
        ["forged", "deleted", "rare"].map(|line| log.matches(line).count()),
        [40, 200, 2]
    );
}

#[tokio::test]
async fn response_that_cannot_be_decoded_is_not_logged() {
    use tracing_subscriber::filter::dynamic_filter_fn;
    use tracing_subscriber::prelude::*;

    let file = tempfile::NamedTempFile::new().expect("a file");
    let is_logged = holdfast_runtime::log::filter();
    let _guard = tracing_subscriber::registry()
        .with(tracing_subscriber::fmt::layer().with_writer(file.reopen().expect("opened")))
        .with(dynamic_filter_fn(move |event, _| is_logged(event)))
        .set_default();

    let server = axum::Router::new().fallback(async || r#"{"data":{"password":"c2VjcmV0"},"type":1}"#);
    let secrets: kube::Api<k8s_openapi::api::core::v1::Secret> =
        kube::Api::default_namespaced(kube::Client::new(server, "default"));
    let error = secrets.get("password").await.expect_err("the type is no string");
    tracing::warn!(%error, "cannot read the Secret");

    let log = std::fs::read_to_string(file.path()).expect("read");
    assert!(log.contains("invalid type") && !log.contains("c2VjcmV0"), "{log}");
}
