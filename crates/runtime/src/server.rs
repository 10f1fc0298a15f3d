//! The operator's three servers: HTTPS for Job results, HTTPS for the admission webhook, and HTTP for probes and
//! metrics. Any pod may be able to call them, so each bounds what its callers can occupy
//! (`docs/design/runtime.md#unauthenticated-callers`).
//!
//! Clients, including the API server, reuse open connections. An HTTPS server therefore closes its
//! connections when the replica loses leadership or responds as a standby, so that clients reconnect to the
//! leader (`docs/design/quota.md#leader-changes`). Handlers must still check leadership themselves.

use super::foreign::Foreign;
use super::leader::{Leadership, Role};
use super::metrics::{CONTENT_TYPE, Metrics};
use axum::body::Bytes;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::map_response;
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::serve::Listener;
use axum::{Extension, Router};
use axum_server::accept::Accept as _;
use axum_server::tls_rustls::{RustlsAcceptor, RustlsConfig};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// Open connections of one port. By default, an API server handles at most 600 requests at a time.
pub const MAX_CONNECTIONS: usize = 640;
/// Bytes of a request's line and headers.
const HEADER_LIMIT: usize = 16 * 1024;
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a probe or a scrape may take.
const PLAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long overlapping scrapes share one copy of the metrics. With [`PLAIN_TIMEOUT`], at most five copies exist.
const SCRAPE_SHARING: Duration = Duration::from_secs(10);

/// Listen address flags.
#[derive(Debug, Clone, clap::Args)]
pub struct ServerArgs {
    /// Address of `/healthz`, `/readyz` and `/metrics`.
    #[arg(long, env = "KOPIUR_HTTP_ADDR", default_value = "[::]:8081")]
    pub http_addr: SocketAddr,
    /// Serves `/metrics` without a token.
    #[arg(long, env = "HOLDFAST_ANONYMOUS_METRICS")]
    pub anonymous_metrics: bool,
    /// Address of the HTTPS server for Job results.
    #[arg(long, env = "HOLDFAST_HTTPS_ADDR", default_value = "[::]:8443")]
    pub https_addr: SocketAddr,
    /// Address of the HTTPS server for the admission webhooks.
    #[arg(long, env = "HOLDFAST_WEBHOOK_ADDR", default_value = "[::]:9443")]
    pub webhook_addr: SocketAddr,
    /// Directory with `tls.crt`, `tls.key` and `ca.crt` to serve instead of a self-signed certificate.
    #[arg(long, env = "HOLDFAST_TLS_DIR")]
    pub tls_dir: Option<std::path::PathBuf>,
}

/// Binds a listener. `[::]` falls back to `0.0.0.0` on hosts without IPv6.
///
/// # Errors
/// If the address is in use or not available.
pub fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    match TcpListener::bind(address) {
        Err(_) if address.is_ipv6() && address.ip().is_unspecified() => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port()))
        }
        bound => bound,
    }
}

/// Serves HTTPS until `end`.
///
/// # Errors
/// If the listener fails.
pub async fn serve_https(
    listener: TcpListener,
    tls: RustlsConfig,
    router: Router,
    leadership: Leadership,
    end: CancellationToken,
) -> std::io::Result<()> {
    let mut role = leadership.changed();
    let router = close_after_response(router, move || !leadership.is_leader());
    let acceptor = RustlsAcceptor::new(tls).handshake_timeout(HEADER_TIMEOUT);
    let serve = |stream: TcpStream, _| {
        let handshake = acceptor.accept(stream, ());
        let router = router.clone();
        async move {
            match handshake.await {
                Ok((stream, _)) => serve_connection(stream, router).await,
                Err(error) => tracing::debug!(%error, "a TLS handshake failed"),
            }
        }
    };

    loop {
        tokio::select! {
            failure = accept(listener.try_clone()?, &serve) => return failure,
            () = end.cancelled() => return Ok(()),
            () = term_ended(&mut role) => tracing::info!("lost leadership; closing HTTPS connections"),
        }
    }
}

/// Runs `serve` for each connection, and returns only if the listener fails. Dropping the future closes the connections.
///
/// At [`MAX_CONNECTIONS`], a new connection replaces the oldest one of the address that has the most. If it waited
/// instead, slow callers could shut out all others.
async fn accept<F>(listener: TcpListener, serve: impl Fn(TcpStream, IpAddr) -> F) -> std::io::Result<()>
where
    F: Future<Output: Send> + Send + 'static,
{
    listener.set_nonblocking(true)?;
    let mut listener = tokio::net::TcpListener::from_std(listener)?;
    let mut tasks = JoinSet::new();
    let mut by_address: HashMap<IpAddr, Vec<AbortHandle>> = HashMap::new();

    loop {
        let (stream, peer) = Listener::accept(&mut listener).await;

        while tasks.try_join_next().is_some() {}
        by_address.retain(|_, open| {
            open.retain(|task| !task.is_finished());
            !open.is_empty()
        });

        if tasks.len() >= MAX_CONNECTIONS
            && let Some(most) = by_address.values_mut().max_by_key(|open| open.len())
        {
            most.remove(0).abort();
            tasks.join_next().await;
        }

        let task = tasks.spawn(serve(stream, peer.ip().to_canonical()));
        by_address.entry(peer.ip()).or_default().push(task);
    }
}

/// Serves only HTTP/1, which has one request at a time, so that the limit on connections also limits requests.
async fn serve_connection(stream: impl AsyncRead + AsyncWrite + Unpin + 'static, router: Router) {
    let mut builder = Builder::new(TokioExecutor::new()).http1_only();
    let mut http = builder.http1();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    http.max_buf_size(HEADER_LIMIT);

    let service = TowerToHyperService::new(router);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "a connection failed");
    }
}

/// Closes a connection after each response that is sent while `condition` holds.
fn close_after_response(
    router: Router,
    condition: impl Fn() -> bool + Clone + Send + Sync + 'static,
) -> Router {
    router.layer(map_response(move |mut response: Response| {
        if condition() {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(header::CONNECTION, close);
        }
        async { response }
    }))
}

/// Resolves when a term of leadership is over, even if the next one has begun already.
async fn term_ended(role: &mut watch::Receiver<Role>) {
    let term = role.wait_for(|now| *now != Role::Standby).await.map(|term| *term);
    let over = match term {
        Ok(term) => role.wait_for(|now| *now != term).await.is_ok(),
        Err(_) => false,
    };
    if !over {
        std::future::pending::<()>().await; // The election ended with the process.
    }
}

/// Serves `/healthz`, `/metrics` and `/readyz`. Ready means that the cache is synced and no other operator is
/// active.
pub fn plain_router(
    ready: watch::Receiver<bool>,
    metrics: Arc<Metrics>,
    leadership: Leadership,
    foreign: Foreign,
) -> Router {
    let others = foreign.clone();
    let probe = move || {
        let response = readiness(&ready, &others);
        async move { response }
    };

    // The metrics of a large cluster have megabytes, which a caller that does not read its response keeps in memory.
    let latest = Arc::new(Mutex::new((Bytes::from(metrics.text()), Instant::now())));
    let scrape = move || async move {
        let (text, encoded_at) = &mut *latest.lock().await;
        if text.is_unique() || encoded_at.elapsed() >= SCRAPE_SHARING {
            metrics.set_leader(leadership.is_leader());
            metrics.set_other_operator_active(foreign.alive().is_some());
            *text = metrics.text().into();
            *encoded_at = Instant::now();
        }
        ([(header::CONTENT_TYPE, CONTENT_TYPE)], text.clone())
    };

    Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(probe))
        .route("/metrics", get(scrape))
}

/// The response of `/readyz`.
fn readiness(ready: &watch::Receiver<bool>, foreign: &Foreign) -> Response {
    if !*ready.borrow() {
        return (StatusCode::SERVICE_UNAVAILABLE, "waiting for the cache to sync\n").into_response();
    }
    if let Some(why) = foreign.alive() {
        let message = format!("{why}; backups and deletions are paused\n");
        return (StatusCode::SERVICE_UNAVAILABLE, message).into_response();
    }
    "ok\n".into_response()
}

/// Serves HTTP until `end`. Each request has the caller's [`IpAddr`] as an extension.
///
/// # Errors
/// If the listener fails.
pub async fn serve_plain(
    listener: TcpListener,
    router: Router,
    end: CancellationToken,
) -> std::io::Result<()> {
    let router = close_after_response(router, || true);
    let router = |peer: IpAddr| router.clone().layer(Extension(peer));
    let serve = |stream, peer| timeout(PLAIN_TIMEOUT, serve_connection(stream, router(peer)));

    let failure = end.run_until_cancelled(accept(listener, serve)).await;
    failure.unwrap_or(Ok(()))
}
