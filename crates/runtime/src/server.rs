//! The operator's two servers: HTTPS for Job results and the admission webhook, and HTTP for probes and
//! metrics.
//!
//! Clients, including the API server, reuse open connections. The HTTPS server therefore closes its
//! connections when the replica loses leadership or responds as a standby, so that clients reconnect to the
//! leader (`docs/design/quota.md#leader-changes`). Handlers must still check leadership themselves.

use super::foreign::Foreign;
use super::leader::{Leadership, Role};
use super::metrics::{CONTENT_TYPE, Metrics};
use axum::Router;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum_server::tls_rustls::RustlsConfig;
use axum_server::{Handle, tls_rustls::RustlsAcceptor};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// Time for in-flight requests to finish at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);
/// Time for in-flight requests to finish when a standby closes its connections.
const DISCONNECT_GRACE: Duration = Duration::from_secs(1);
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Listen address flags.
#[derive(Debug, Clone, clap::Args)]
pub struct ServerArgs {
    /// Address of `/healthz`, `/readyz` and `/metrics`.
    #[arg(long, env = "KOPIUR_HTTP_ADDR", default_value = "[::]:8081")]
    pub http_addr: SocketAddr,
    /// Address of the HTTPS server for Job results and the admission webhook.
    #[arg(long, env = "HOLDFAST_HTTPS_ADDR", default_value = "[::]:8443")]
    pub https_addr: SocketAddr,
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
    let disconnect = Arc::new(Notify::new());
    let router = disconnect_on_standby(router, leadership, Arc::clone(&disconnect));

    loop {
        let handle = Handle::new();
        let acceptor = RustlsAcceptor::new(tls.clone()).handshake_timeout(HEADER_TIMEOUT);
        let mut server = axum_server::from_tcp(listener.try_clone()?)?
            .acceptor(acceptor)
            .handle(handle.clone())
            .first_request_timeout(HEADER_TIMEOUT)
            .accept_error_handler(|peer, error| tracing::debug!(?peer, %error, "a connection failed"));
        server.http_builder().http1().header_read_timeout(HEADER_TIMEOUT);

        let serving = server.serve(router.clone().into_make_service());
        tokio::pin!(serving);
        tokio::select! {
            served = &mut serving => return served,
            () = end.cancelled() => {
                handle.graceful_shutdown(Some(SHUTDOWN_GRACE));
                return serving.await;
            }
            () = disconnect.notified() => {
                // Let the response finish first.
                handle.graceful_shutdown(Some(DISCONNECT_GRACE));
                serving.await?;
            }
            () = term_ended(&mut role) => {
                tracing::info!(connections = handle.connection_count(), "lost leadership; closing HTTPS connections");
                handle.shutdown();
                serving.await?;
            }
        }
    }
}

/// Notifies `disconnect` after each response sent as a standby.
fn disconnect_on_standby(router: Router, leadership: Leadership, disconnect: Arc<Notify>) -> Router {
    router.layer(middleware::from_fn(move |request: Request, next: Next| {
        let leadership = leadership.clone();
        let disconnect = Arc::clone(&disconnect);
        async move {
            let response = next.run(request).await;
            if !leadership.is_leader() {
                disconnect.notify_one();
            }
            response
        }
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
    let scrape = move || {
        metrics.set_leader(leadership.is_leader());
        metrics.set_other_operator_active(foreign.alive().is_some());
        let text = metrics.text();
        async move { ([(header::CONTENT_TYPE, CONTENT_TYPE)], text) }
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

/// Serves HTTP until `end`.
///
/// # Errors
/// If the listener fails.
pub async fn serve_plain(
    listener: TcpListener,
    router: Router,
    end: CancellationToken,
) -> std::io::Result<()> {
    let handle = Handle::new();
    let mut server = axum_server::from_tcp(listener)?
        .handle(handle.clone())
        .first_request_timeout(HEADER_TIMEOUT);
    server.http_builder().http1().header_read_timeout(HEADER_TIMEOUT);

    let serving = server.serve(router.into_make_service());
    tokio::pin!(serving);
    tokio::select! {
        served = &mut serving => served,
        () = end.cancelled() => {
            handle.graceful_shutdown(Some(SHUTDOWN_GRACE));
            serving.await
        }
    }
}
