//! Lists a bucket, and rejects the listings of a server that cuts a page or ignores a parameter.
//!
//! `object_store` takes any page without a continuation token for the last one, and any key for a requested one.
//! Maintenance would delete the data of the snapshots that such a listing omits. Use [`pages`] instead of its listings.

use async_trait::async_trait;
use futures::{Stream, stream};
use holdfast_s3::listing::{Cursor, next_token};
use object_store::ListResult;
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use std::fmt::Display;

/// The request of S3 and Google Cloud.
const LIST_OBJECTS: &str = "ListObjectsV2";
/// The request of Azure.
const LIST_BLOBS: &str = "List Blobs";

/// How far below its prefix a listing goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Up to the next slash.
    Children,
    All,
}

/// The pages of the objects whose key starts with `prefix`.
pub(crate) fn pages<'a>(
    store: &'a dyn PaginatedListStore,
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
            .ok_or_else(|| invalid(LIST_OBJECTS, "its response was not checked"))
            .and_then(|end| {
                let advanced = cursor.advance(end.last_key.as_deref(), end.next);
                advanced.map_err(|why| invalid(end.api, why))
            });
        advanced.map_err(|fault| object_store::Error::Generic {
            store: "storage",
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
    api: &'static str,
    last_key: Option<String>,
    next: Option<String>,
}

#[async_trait]
impl HttpService for CheckedClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let response = self.0.execute(request).await?;
        let api = match (
            parameter(&query, "list-type"),
            parameter(&query, "comp").as_deref(),
        ) {
            _ if !response.status().is_success() => return Ok(response),
            (Some(_), _) => LIST_OBJECTS,
            (None, Some("list")) => LIST_BLOBS,
            (None, _) => return Ok(response),
        };

        let (mut head, body) = response.into_parts();
        let body = body.bytes().await?;
        let end =
            check_page(api, &query, &body).map_err(|fault| HttpError::new(HttpErrorKind::Decode, fault))?;
        head.extensions.insert(end);
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the server does not implement {0}: {1}")]
struct InvalidPage(&'static str, String);

fn invalid(api: &'static str, why: impl Display) -> InvalidPage {
    InvalidPage(api, why.to_string())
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
struct AzurePage {
    blobs: AzureBlobs,
    /// Required, and empty on the last page.
    next_marker: String,
}

#[derive(Deserialize)]
struct AzureBlobs {
    #[serde(default, rename = "Blob")]
    objects: Vec<Object>,
}

#[derive(Deserialize)]
struct Object {
    #[serde(rename = "Key", alias = "Name")]
    key: String,
}

fn check_page(api: &'static str, query: &str, body: &[u8]) -> Result<PageEnd, InvalidPage> {
    let page = if api == LIST_BLOBS {
        quick_xml::de::from_reader(body).map(|page: AzurePage| Page {
            is_truncated: !page.next_marker.is_empty(),
            next_continuation_token: Some(page.next_marker),
            contents: page.blobs.objects,
        })
    } else {
        quick_xml::de::from_reader(body)
    };
    let mut page: Page = page.map_err(|_| invalid(api, "its response is not a listing"))?;
    let next =
        next_token(page.is_truncated, page.next_continuation_token).map_err(|why| invalid(api, why))?;

    // Some servers drop the slashes around a prefix, and some encode every key.
    let prefix = parameter(query, "prefix").unwrap_or_default();
    let has_prefix = |key: &str| key.trim_start_matches('/').starts_with(prefix.trim_matches('/'));
    let is_requested = |Object { key }: &Object| has_prefix(key) || has_prefix(&decode(key));
    if !page.contents.iter().all(is_requested) {
        return Err(invalid(api, "it listed objects outside the requested prefix"));
    }
    let last_key = page.contents.pop().map(|object| object.key);
    Ok(PageEnd { api, last_key, next })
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
