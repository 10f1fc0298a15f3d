//! Decides which requests the console answers, and sets the headers that confine its responses.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use axum::body::Body;
use axum::extract::{Query, Request};
use axum::http::header::{self, HeaderValue};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use holdfast_api::reference::is_name;
use holdfast_protocol::browse::digest;

use super::render::Page;

/// Pages run no script, load only the console's own assets, and cannot be framed.
const POLICY: &str = "default-src 'none'; style-src 'self'; img-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
/// Maximum bytes of a form.
const FORM_LIMIT: usize = 16 << 10;

/// An admitted request.
#[derive(Debug, Clone)]
pub struct Params {
    pub method: Method,
    /// The path after the token.
    pub page: String,
    /// The fields of the query and the form, except empty ones.
    pub values: BTreeMap<String, String>,
    /// The user reloaded the page.
    pub reload: bool,
    /// The console's page that led to the request, as the part of its URL after the token.
    pub back: Option<String>,
}

/// The answer to an admitted request.
pub enum Reply {
    Page(Page),
    Other(Box<Response>),
}

impl Reply {
    /// An embedded file.
    pub fn asset(content_type: &'static str, text: &'static str) -> Self {
        let headers = [
            (header::CONTENT_TYPE, content_type),
            (header::CACHE_CONTROL, "private, max-age=3600"),
        ];
        Self::Other(Box::new((headers, text).into_response()))
    }

    /// Returns a 303 redirect, so that reloading the page does not submit the form again.
    pub fn redirect(url: String) -> Self {
        Self::Other(Box::new(
            (StatusCode::SEE_OTHER, [(header::LOCATION, url)]).into_response(),
        ))
    }
}

impl Params {
    /// A field, unless it is missing or empty.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// A required `NAME` or `KIND/NAME`. It is safe in the path of an API request and cannot be mistaken for a flag.
    pub fn object(&self, key: &str) -> Result<&str> {
        let text = self
            .get(key)
            .with_context(|| format!("the field {key} is required"))?;
        ensure!(
            text.splitn(2, '/').all(is_name),
            "{text:?} is not a valid name: use lowercase letters, digits, - and ."
        );
        Ok(text)
    }

    /// The selected namespace; `None` for all.
    pub fn namespace(&self) -> Result<Option<&str>> {
        let namespace = self.get("ns");
        ensure!(
            namespace.is_none_or(is_name),
            "the name of the namespace is not valid"
        );
        Ok(namespace)
    }

    /// The selected namespace, for a page that cannot show all.
    pub fn required_namespace(&self) -> Result<&str> {
        self.namespace()?.context("choose a namespace first")
    }

    /// The path inside a backup, without slashes at its ends.
    pub fn path(&self) -> &str {
        self.get("path").unwrap_or_default().trim_matches('/')
    }

    /// Fails unless the user ticked the form's confirmation.
    pub fn confirmed(&self) -> Result<()> {
        ensure!(
            self.get("confirm") == Some("yes"),
            "not confirmed: nothing was changed"
        );
        Ok(())
    }
}

/// Whether a Host header names this computer.
fn is_loopback(host: &str) -> bool {
    let authority = host.parse::<axum::http::uri::Authority>();
    authority.is_ok_and(|authority| matches!(authority.host(), "localhost" | "127.0.0.1" | "[::1]"))
}

/// Why the console does not answer a request.
#[derive(Debug, Clone, Copy)]
pub enum Refusal {
    ForeignHost,
    ForeignOrigin,
    WrongToken,
    Malformed,
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let text = match self {
            Self::ForeignHost => "The console answers only as localhost, 127.0.0.1 or [::1].",
            Self::ForeignOrigin => "The console accepts requests only from its own pages.",
            Self::WrongToken => "Open the link that the plugin printed. Each run has a new link.",
            Self::Malformed => "The request is malformed.",
        };
        (StatusCode::FORBIDDEN, text).into_response()
    }
}

/// Checks the Host, the Origin and the token, and reads the fields.
pub async fn admit(request: Request, token: &str) -> Result<Params, Refusal> {
    let (head, body) = request.into_parts();

    // Any other name may be an attacker's that resolves to loopback. The port differs behind an SSH tunnel.
    let host = header_text(&head, "host").unwrap_or_default();
    if !is_loopback(host) {
        return Err(Refusal::ForeignHost);
    }
    if !is_allowed_origin(&head, host) {
        return Err(Refusal::ForeignOrigin);
    }

    let path = head.uri.path().strip_prefix('/').unwrap_or_default();
    // Comparing digests does not reveal how much of the token is right.
    let (_, page) = path
        .split_once('/')
        .filter(|(given, _)| digest(given.as_bytes()) == digest(token.as_bytes()))
        .ok_or(Refusal::WrongToken)?;

    let query = head.uri.query().unwrap_or_default();
    let values = read_fields(query, body).await.ok_or(Refusal::Malformed)?;

    // A page that reloads itself is its own referrer.
    let back = header_text(&head, "referer")
        .and_then(|url| url.strip_prefix(&format!("http://{host}/{token}/")))
        .filter(|back| head.method == Method::POST || *back != format!("{page}?{query}"));

    Ok(Params {
        back: back.map(str::to_owned),
        method: head.method.clone(),
        page: page.to_owned(),
        values,
        reload: matches!(
            header_text(&head, "cache-control"),
            Some("max-age=0" | "no-cache")
        ),
    })
}

/// The value of a header, if it is present. A value that is not ASCII becomes empty.
fn header_text<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    Some(head.headers.get(name)?.to_str().unwrap_or_default())
}

/// Whether the request is a GET without an Origin, or a GET or POST from the console's own pages.
fn is_allowed_origin(head: &Parts, host: &str) -> bool {
    match header_text(head, "origin") {
        Some(origin) => {
            origin.strip_prefix("http://") == Some(host)
                && (head.method == Method::GET || head.method == Method::POST)
        }
        None => head.method == Method::GET,
    }
}

/// The non-empty fields of the query and the form. Returns `None` if they are malformed or the form is too large.
async fn read_fields(query: &str, body: Body) -> Option<BTreeMap<String, String>> {
    let form = axum::body::to_bytes(body, FORM_LIMIT).await.ok()?;
    let all: Uri = format!("/?{query}&{}", String::from_utf8_lossy(&form))
        .parse()
        .ok()?;

    let Query(mut values) = Query::<BTreeMap<String, String>>::try_from_uri(&all).ok()?;
    // A pasted name often has a space around it. Only a path can really have one.
    for (_, value) in values.iter_mut().filter(|(key, _)| *key != "path") {
        *value = value.trim().to_owned();
    }
    values.retain(|_, value| !value.is_empty());
    Some(values)
}

/// Adds the security headers that the response does not set itself.
pub fn secure(mut response: Response) -> Response {
    for (name, value) in [
        ("content-security-policy", POLICY),
        ("x-content-type-options", "nosniff"),
        // Keeps the token from other sites. With `no-referrer`, browsers would send forms with the Origin `null`.
        ("referrer-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cache-control", "no-store"),
    ] {
        response
            .headers_mut()
            .entry(name)
            .or_insert(HeaderValue::from_static(value));
    }

    response
}
