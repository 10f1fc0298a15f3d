//! Extends S3 object locks with `PutObjectRetention`.
//!
//! kopia extends locks only during full maintenance, which also deletes data and therefore cannot always run.
//!
//! A server that does not know the parameter `retention` takes the request for an upload, and overwrites the object.
//! Only a [`LockableBucket`] therefore sends it.

use super::checksum::Signer;
use super::{Bucket, Error, Location, request_runtime};
use crate::{EngineError, ErrorClass};
use futures::{StreamExt, stream};
use holdfast_s3::ErrorDocument;
use jiff::Timestamp;
use object_store::client::{HttpClient, HttpRequest};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use std::time::Duration;
use tokio::runtime::Runtime;

const PARALLEL_REQUESTS: usize = 32;
/// The server counts as down once this many requests in a row get no answer.
const MAX_UNANSWERED: usize = 2 * PARALLEL_REQUESTS;
const RETRIES: u64 = 3;
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_ADVICE: &str = "Use a bucket with Object Lock and allow s3:GetBucketObjectLockConfiguration, or set \
    spec.parameters.blobRetention to {disabled: true}";
/// The bytes that AWS Signature Version 4 requires to be encoded in a path.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');

/// A bucket that has shown that Object Lock is enabled.
pub(crate) struct LockableBucket {
    client: Client,
    runtime: Runtime,
}

impl LockableBucket {
    /// Reads the bucket's Object Lock configuration. Writes nothing.
    ///
    /// # Errors
    /// [`ErrorClass::Failed`] unless the server answers with a configuration in which Object Lock is enabled.
    pub(crate) fn verify(at: &Location) -> Result<Self, EngineError> {
        let verified = match at.with_region() {
            Location::S3(bucket) => Self::connect(bucket),
            Location::Directory(_) | Location::Service(_) => Err("the backend is not S3".into()),
        };
        verified
            .map_err(|why| EngineError::new(ErrorClass::Failed, "cannot use Object Lock", why, CHECK_ADVICE))
    }

    fn connect(bucket: Bucket) -> Result<Self, Error> {
        let client = Client {
            http: bucket.http_client()?,
            signer: bucket.signer()?,
            bucket,
        };
        let runtime = request_runtime()?;

        let request = client.send("GET", &client.bucket.access.name, "object-lock", "");
        let body = runtime
            .block_on(async { tokio::time::timeout(CHECK_TIMEOUT, request).await })
            .map_err(|_| "the server does not answer")??;

        // The status proves nothing: a server that ignores the parameter answers with a listing.
        let configuration: Configuration = quick_xml::de::from_str(&body).unwrap_or_default();
        if configuration.object_lock_enabled != "Enabled" {
            return Err("the server does not report that the bucket has it enabled".into());
        }
        Ok(Self { client, runtime })
    }

    /// Locks the named objects under the bucket's prefix until at least `until`. Never shortens a lock, and tries
    /// every object even if some fail, unless the server is down.
    pub(crate) fn extend(
        &self,
        names: &[String],
        mode: &str,
        until: Timestamp,
        timeout: Duration,
    ) -> Result<(), Error> {
        let (mut left, mut unanswered, mut first_failure) = (names.len(), 0, None);
        let mut results = stream::iter(names)
            .map(async |name| (name, self.client.lock(name, mode, until).await))
            .buffer_unordered(PARALLEL_REQUESTS);
        let all = async {
            while unanswered < MAX_UNANSWERED
                && let Some((name, result)) = results.next().await
            {
                let is_unanswered = result.as_ref().is_err_and(|error| error.is::<Unanswered>());
                unanswered = if is_unanswered { unanswered + 1 } else { 0 };
                match result {
                    Ok(()) => left -= 1,
                    Err(error) => _ = first_failure.get_or_insert(format!("{error} for {name}")),
                }
            }
        };

        let timed = self
            .runtime
            .block_on(async { tokio::time::timeout(timeout, all).await });
        let count = names.len();
        match (first_failure, timed) {
            (Some(first), _) => Err(format!("{left} of {count} objects failed, such as {first}").into()),
            (None, Err(_)) => Err(format!("{count} objects take longer than {} s", timeout.as_secs()).into()),
            (None, Ok(())) => Ok(()),
        }
    }
}

/// A temporary failure that has outlasted the retries.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unanswered(String);

struct Client {
    http: HttpClient,
    signer: Signer,
    bucket: Bucket,
}

impl Client {
    async fn lock(&self, name: &str, mode: &str, until: Timestamp) -> Result<(), Error> {
        let path = format!("{}/{}{name}", self.bucket.access.name, self.bucket.access.prefix);
        let put = async |mode: &str| {
            let body = format!(
                "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{mode}</Mode>\
                 <RetainUntilDate>{until}</RetainUntilDate></Retention>"
            );
            self.send("PUT", &path, "retention", &body).await.map(drop)
        };
        let Err(error) = put(mode).await else {
            return Ok(());
        };

        // The server refuses to shorten a lock. Most servers also refuse to change its mode.
        let current = self.send("GET", &path, "retention", "").await.unwrap_or_default();
        let current: Retention = quick_xml::de::from_str(&current).unwrap_or_default();
        match (current.mode.as_deref(), current.retain_until_date) {
            (Some(_), Some(date)) if date >= until => Ok(()),
            (Some(own @ ("GOVERNANCE" | "COMPLIANCE")), _) if own != mode => put(own).await,
            _ => Err(error),
        }
    }

    /// Returns the body of a successful response. Repeats the request after a temporary failure.
    async fn send(&self, method: &str, path: &str, parameter: &str, body: &str) -> Result<String, Error> {
        let url = format!(
            "{}/{}?{parameter}=",
            self.bucket.url(),
            utf8_percent_encode(path, ENCODED)
        );

        for attempt in 1..=RETRIES {
            match self.send_once(method, &url, body).await {
                Ok(response) if !response.is_temporary_failure() => return response.into_body(),
                Ok(_) | Err(_) => tokio::time::sleep(Duration::from_secs(attempt)).await,
            }
        }

        match self.send_once(method, &url, body).await {
            Ok(response) if !response.is_temporary_failure() => response.into_body(),
            last => last
                .and_then(Response::into_body)
                .map_err(|cause| Unanswered(cause.to_string()).into()),
        }
    }

    async fn send_once(&self, method: &str, url: &str, body: &str) -> Result<Response, Error> {
        let mut request = HttpRequest::new(body.to_owned().into());
        *request.method_mut() = method.parse()?;
        *request.uri_mut() = url.parse()?;
        self.signer
            .sign(&mut request)
            .await
            .map_err(|cause| cause as Error)?;

        let response = self.http.execute(request).await?;
        let status = response.status().as_u16();
        let body = String::from_utf8_lossy(&response.into_body().bytes().await?).into_owned();
        Ok(Response { status, body })
    }
}

struct Response {
    status: u16,
    body: String,
}

impl Response {
    /// A timeout, a conflict, throttling, or a server error other than "Not Implemented".
    fn is_temporary_failure(&self) -> bool {
        matches!(self.status, 408 | 409 | 429 | 500 | 502..)
    }

    fn into_body(self) -> Result<String, Error> {
        if (200..300).contains(&self.status) {
            return Ok(self.body);
        }
        Err(format!("HTTP {} {}", self.status, ErrorDocument::parse(&self.body).code).into())
    }
}

/// The response to `GetObjectLockConfiguration`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Configuration {
    object_lock_enabled: String,
}

/// The response to `GetObjectRetention`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Retention {
    mode: Option<String>,
    retain_until_date: Option<Timestamp>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_paths_and_reads_responses() {
        assert_eq!(
            utf8_percent_encode("b/a+é ?/p1-._~", ENCODED).to_string(),
            "b/a%2B%C3%A9%20%3F/p1-._~"
        );
        let read = |xml: &str| quick_xml::de::from_reader::<_, Retention>(xml.as_bytes()).expect(xml);
        let lock = read(
            r#"<?xml version="1.0" encoding="UTF-8"?>
            <Retention xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Mode>GOVERNANCE</Mode>
            <RetainUntilDate>2030-01-01T00:00:00.000Z</RetainUntilDate></Retention>"#,
        );
        assert_eq!(lock.mode.as_deref(), Some("GOVERNANCE"));
        assert_eq!(lock.retain_until_date, "2030-01-01T00:00:00Z".parse().ok());
    }
}
