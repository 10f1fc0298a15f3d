//! Lists a bucket, and rejects the listings of an S3 server that ignores a parameter of `ListObjectsV2`.
//!
//! `object_store` takes any page without a continuation token for the last one, and any key for a requested one.
//! Maintenance would delete the data of the snapshots that such a listing omits. Use [`pages`] instead of its listings.

use async_trait::async_trait;
use futures::{Stream, stream};
use holdfast_s3::listing::{Cursor, next_token};
use object_store::ListResult;
use object_store::aws::AmazonS3;
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use std::fmt::Display;

/// How far below its prefix a listing goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Up to the next slash.
    Children,
    All,
}

/// The pages of the objects whose key starts with `prefix`.
pub(crate) fn pages<'a>(
    store: &'a AmazonS3,
    prefix: &'a str,
    depth: Depth,
) -> impl Stream<Item = object_store::Result<ListResult>> + 'a {
    stream::try_unfold(Some(Cursor::default()), move |cursor| async move {
        let Some(mut cursor) = cursor else { return Ok(None) };
        let options = PaginatedListOptions {
            page_token: cursor.token.clone(),
            delimiter: (depth == Depth::Children).then_some("/".into()),
            ..PaginatedListOptions::default()
        };
        let prefix = Some(prefix).filter(|prefix| !prefix.is_empty());
        let mut page = store.list_paginated(prefix, options).await?.result;

        let end: Option<PageEnd> = page.extensions.remove();
        let advanced = end
            .ok_or_else(|| invalid("its response was not checked"))
            .and_then(|end| cursor.advance(end.last_key.as_deref(), end.next).map_err(invalid));
        advanced.map_err(|fault| object_store::Error::Generic {
            store: "S3",
            source: fault.into(),
        })?;
        Ok(Some((page, cursor.token.is_some().then_some(cursor))))
    })
}

/// An HTTP client that checks each page of a listing, and attaches its [`PageEnd`] to the response.
#[derive(Debug)]
pub(super) struct CheckedClient(pub(super) HttpClient);

#[derive(Clone)]
struct PageEnd {
    last_key: Option<String>,
    next: Option<String>,
}

#[async_trait]
impl HttpService for CheckedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let response = self.0.execute(request).await?;
        if parameter(&query, "list-type").is_none() || !response.status().is_success() {
            return Ok(response);
        }

        let (mut head, body) = response.into_parts();
        let body = body.bytes().await?;
        let end = check_page(&query, &body).map_err(|fault| HttpError::new(HttpErrorKind::Decode, fault))?;
        head.extensions.insert(end);
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the server does not implement ListObjectsV2: {0}")]
struct InvalidPage(String);

fn invalid(why: impl Display) -> InvalidPage {
    InvalidPage(why.to_string())
}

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

fn check_page(query: &str, body: &[u8]) -> Result<PageEnd, InvalidPage> {
    let mut page: Page =
        quick_xml::de::from_reader(body).map_err(|_| invalid("its response is not a listing"))?;
    let next = next_token(page.is_truncated, page.next_continuation_token).map_err(invalid)?;

    // Some servers drop the slashes around a prefix, and some encode every key.
    let prefix = parameter(query, "prefix").unwrap_or_default();
    let has_prefix = |key: &str| key.trim_start_matches('/').starts_with(prefix.trim_matches('/'));
    let is_requested = |Object { key }: &Object| has_prefix(key) || has_prefix(&decode(key));
    if !page.contents.iter().all(is_requested) {
        return Err(invalid("it listed objects outside the requested prefix"));
    }
    let last_key = page.contents.pop().map(|object| object.key);
    Ok(PageEnd { last_key, next })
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
