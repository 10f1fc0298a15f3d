//! Relays kopia's requests to a WebDAV server, and passes on only whole listings (`docs/design/engines.md#cut-listings`).
//!
//! kopia's client takes the entries before the first error for the whole listing. The relay has no credentials: kopia sends them.

use super::client;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::serve::ListenerExt as _;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use reqwest::{Client, Url, redirect};
use roxmltree::{Document, Node};
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The status of the relay's own failures. kopia retries it like any server error, and prints only the number.
const FAILED: u16 = 599;
/// Longer than the probe of a repository waits, whose error names the causes of a silent server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(90);
const MAX_REDIRECTS: usize = 10;

/// The cause of the last [`FAILED`]. It belongs to the process, because a replication's kopia uses two relays.
static FAILURE: Mutex<Option<String>> = Mutex::new(None);

struct Relay {
    client: Client,
    /// The scheme, host and port of the server.
    server: String,
    /// Those of the relay.
    own: String,
}

/// Starts a relay among the `tasks`, and returns the URL that kopia must use in place of `url`.
pub(super) fn start(url: &str, tasks: &mut JoinSet<io::Result<()>>) -> io::Result<String> {
    let (server, path) = url.split_at(url.match_indices('/').nth(2).map_or(url.len(), |(at, _)| at));
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    listener.set_nonblocking(true)?;
    let own = format!("http://{}", listener.local_addr()?);
    // kopia percent-encodes the URL itself.
    let relayed = format!("{own}{}", percent_decode_str(path).decode_utf8_lossy());

    let builder = Client::builder().http1_only().redirect(redirect::Policy::none());
    let client = builder.connect_timeout(CONNECT_TIMEOUT).build();
    let (client, server) = (client.map_err(io::Error::other)?, server.to_owned());
    let relay = Arc::new(Relay { client, server, own });

    let serve = async move {
        let listener = tokio::net::TcpListener::from_std(listener)?.tap_io(|to| drop(to.set_nodelay(true)));
        axum::serve(listener, axum::Router::new().fallback(respond).with_state(relay)).await
    };
    tasks.spawn_on(
        serve,
        client::RUNTIME.as_ref().map_err(io::Error::other)?.handle(),
    );
    Ok(relayed)
}

/// Replaces the status of a relay's failure in kopia's `messages` with its cause.
pub(crate) fn explain(messages: String) -> String {
    match &*FAILURE.lock() {
        Some(cause) => messages.replace(&format!(": {FAILED}"), &format!(": {cause}")),
        None => messages,
    }
}

async fn respond(State(relay): State<Arc<Relay>>, request: Request) -> Response {
    relay.forward(request).await.unwrap_or_else(|error| {
        let chain = std::iter::successors(Some(&*error as &dyn std::error::Error), |error| error.source());
        *FAILURE.lock() = Some(chain.map(ToString::to_string).collect::<Vec<_>>().join(": "));
        StatusCode::from_u16(FAILED)
            .expect("three digits")
            .into_response()
    })
}

impl Relay {
    /// Follows redirects itself, because they would lead kopia past the relay.
    async fn forward(&self, request: Request) -> Result<Response, Error> {
        let (mut head, body) = request.into_parts();
        let body = to_bytes(body, usize::MAX).await?;
        head.headers.remove(header::HOST);
        head.headers.remove(header::TRANSFER_ENCODING);
        if let Some(to) = head.headers.get_mut("destination") {
            *to = HeaderValue::try_from(to.to_str()?.replacen(&self.own, &self.server, 1))?;
        }

        let mut url = Url::parse(&format!("{}{}", self.server, head.uri.path()))?;
        for _ in 0..MAX_REDIRECTS {
            let request = self.client.request(head.method.clone(), url.clone());
            let sent = request.headers(head.headers.clone()).body(body.clone()).send();
            // The URL of a redirect can have a token.
            let response = sent.await.map_err(reqwest::Error::without_url)?;

            let location = response.headers().get(header::LOCATION);
            if let Some(location) = location
                && response.status().is_redirection()
            {
                let next = url.join(location.to_str()?)?;
                // reqwest's own rule would also drop the password from HTTP to HTTPS.
                if next.host() != url.host() || (url.scheme(), next.scheme()) == ("https", "http") {
                    head.headers.remove(header::AUTHORIZATION);
                }
                url = next;
            } else if head.method == "PROPFIND" && response.status() == StatusCode::MULTI_STATUS {
                let listing = whole_listing(response).await;
                let listing = listing.map_err(|why| format!("the server's listing is incomplete ({why})"))?;
                return Ok((StatusCode::MULTI_STATUS, listing).into_response());
            } else {
                return Ok(Response::from(response).map(Body::new));
            }
        }
        Err("the server redirects in a loop".into())
    }
}

/// Not every response announces its length, so only the document shows that it is whole. The parser is strict because kopia's
/// also stops at an invalid character, and because a server may report its failure after the last tag.
async fn whole_listing(response: reqwest::Response) -> Result<String, Error> {
    let bytes = response.bytes().await.map_err(reqwest::Error::without_url)?;
    let text = str::from_utf8(&bytes)?.trim_start();
    let document = Document::parse(text)?;

    let has_status = |entry: Node<'_, '_>, code: &str| {
        let mut statuses = entry.descendants().filter(|node| node.has_tag_name("status"));
        statuses.any(|status| status.text().is_some_and(|line| line.contains(code)))
    };
    let entries: Vec<_> = document
        .descendants()
        .filter(|node| node.has_tag_name("response"))
        .collect();
    // A whole listing has at least the collection itself. A server that limits its results says so with status 507.
    if entries.is_empty()
        || entries
            .iter()
            .any(|&entry| has_status(entry, " 5") && !has_status(entry, " 200"))
    {
        return Err("the server has omitted entries".into());
    }
    Ok(text.to_owned())
}
