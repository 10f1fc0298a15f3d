//! Rejects the bucket listings of an S3 server that ignores a parameter of `ListObjectsV2`.
//!
//! `object_store` takes any page without a continuation token for the last one, and any key for a requested one.
//! Maintenance would delete the data of the snapshots that such a listing omits.

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use percent_encoding::percent_decode_str;
use serde::Deserialize;

/// Creates HTTP clients that check each page of a listing.
#[derive(Debug)]
pub(super) struct CheckedConnector;

impl HttpConnector for CheckedConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let inner = super::read_timeout::connect(options)?;
        Ok(HttpClient::new(CheckedClient(inner)))
    }
}

#[derive(Debug)]
struct CheckedClient(HttpClient);

#[async_trait]
impl HttpService for CheckedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let response = self.0.execute(request).await?;
        if parameter(&query, "list-type").is_none() || !response.status().is_success() {
            return Ok(response);
        }

        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        check_page(&query, &body).map_err(|fault| HttpError::new(HttpErrorKind::Decode, fault))?;
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the server does not implement ListObjectsV2: {0}")]
struct InvalidPage(&'static str);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    /// Required, so that another document does not pass as an empty bucket.
    is_truncated: bool,
    next_continuation_token: Option<String>,
    #[serde(default)]
    contents: Vec<Object>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    key: String,
}

fn check_page(query: &str, body: &[u8]) -> Result<(), InvalidPage> {
    let page: Page =
        quick_xml::de::from_reader(body).map_err(|_| InvalidPage("its response is not a listing"))?;

    let next = page.next_continuation_token.filter(|token| !token.is_empty());
    if page.is_truncated && (next.is_none() || next == parameter(query, "continuation-token")) {
        return Err(InvalidPage(
            "it truncated a listing without a new continuation token",
        ));
    }

    // Some servers drop the slashes around a prefix, and some encode every key.
    let prefix = parameter(query, "prefix").unwrap_or_default();
    let has_prefix = |key: &str| key.trim_start_matches('/').starts_with(prefix.trim_matches('/'));
    let is_requested = |Object { key }: &Object| has_prefix(key) || has_prefix(&decode(key));
    if !page.contents.iter().all(is_requested) {
        return Err(InvalidPage("it listed objects outside the requested prefix"));
    }
    Ok(())
}

fn parameter(query: &str, name: &str) -> Option<String> {
    let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    pairs
        .find(|(key, _)| *key == name)
        .map(|(_, value)| decode(value))
}

fn decode(text: &str) -> String {
    percent_decode_str(&text.replace('+', " "))
        .decode_utf8_lossy()
        .into_owned()
}
