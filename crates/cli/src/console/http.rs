//! Decides which requests the console answers, and sets the headers that confine its responses.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use axum::extract::{Query, Request};
use axum::http::header::{self, HeaderValue};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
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

/// Checks the Host, the Origin and the token, and reads the fields. The error is the text of the refusal.
pub async fn admit(request: Request, token: &str) -> Result<Params, &'static str> {
    let (head, body) = request.into_parts();
    let text = |name: &str| {
        head.headers
            .get(name)
            .map(|value| value.to_str().unwrap_or_default())
    };
    // Any other name may be an attacker's that resolves to loopback. The port differs behind an SSH tunnel.
    let host = text("host").unwrap_or_default();
    if !is_loopback(host) {
        return Err("The console answers only as localhost, 127.0.0.1 or [::1].");
    }
    let is_allowed = match text("origin") {
        Some(origin) => origin.strip_prefix("http://") == Some(host),
        None => head.method == Method::GET,
    };
    if !is_allowed || (head.method != Method::GET && head.method != Method::POST) {
        return Err("The console accepts requests only from its own pages.");
    }
    let path = head.uri.path().strip_prefix('/').unwrap_or_default();
    // Comparing digests does not reveal how much of the token is right.
    let (_, page) = path
        .split_once('/')
        .filter(|(given, _)| digest(given.as_bytes()) == digest(token.as_bytes()))
        .ok_or("Open the link that the plugin printed. Each run has a new link.")?;

    const MALFORMED: &str = "The request is malformed.";
    let form = axum::body::to_bytes(body, FORM_LIMIT)
        .await
        .map_err(|_| MALFORMED)?;
    let query = head.uri.query().unwrap_or_default();
    let all: Uri = format!("/?{query}&{}", String::from_utf8_lossy(&form))
        .parse()
        .map_err(|_| MALFORMED)?;
    let Query(mut values) = Query::<BTreeMap<String, String>>::try_from_uri(&all).map_err(|_| MALFORMED)?;
    values.retain(|_, value| !value.is_empty());
    let back = text("referer").and_then(|url| url.strip_prefix(&format!("http://{host}/{token}/")));
    // A page that reloads itself is its own referrer.
    let back = back.filter(|back| head.method == Method::POST || *back != format!("{page}?{query}"));
    Ok(Params {
        back: back.map(str::to_owned),
        method: head.method.clone(),
        page: page.to_owned(),
        values,
        reload: matches!(text("cache-control"), Some("max-age=0" | "no-cache")),
    })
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
