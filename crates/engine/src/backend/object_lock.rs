//! Extends S3 object locks with `PutObjectRetention`.
//!
//! kopia extends locks only during full maintenance, which also deletes data and therefore cannot always run.

use super::{Bucket, Error, request_runtime};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpConnector, HttpRequest, ReqwestConnector};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use std::time::Duration;

const PARALLEL_REQUESTS: usize = 32;
const RETRIES: u64 = 3;
/// The bytes that AWS Signature Version 4 requires to be encoded in a path.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'/');

/// Locks the named objects under the bucket's prefix until at least `until`. Never shortens a lock.
pub(super) fn extend(
    bucket: &Bucket,
    names: &[String],
    mode: &str,
    until: Timestamp,
    timeout: Duration,
) -> Result<(), Error> {
    let client = Client {
        http: ReqwestConnector::default().connect(&bucket.client_options()?)?,
        credentials: bucket.credentials()?,
        bucket,
        mode,
        until,
    };
    let all = stream::iter(names)
        .map(Ok)
        .try_for_each_concurrent(PARALLEL_REQUESTS, |name| client.lock_with_retries(name));

    let runtime = request_runtime()?;
    runtime
        .block_on(async { tokio::time::timeout(timeout, all).await })
        .map_err(|_| format!("{} objects take longer than {} s", names.len(), timeout.as_secs()))?
}

struct Client<'a> {
    http: HttpClient,
    credentials: AwsCredentialProvider,
    bucket: &'a Bucket,
    mode: &'a str,
    until: Timestamp,
}

impl Client<'_> {
    async fn lock_with_retries(&self, name: &str) -> Result<(), Error> {
        for attempt in 1..=RETRIES {
            if self.lock(name).await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_secs(attempt)).await;
        }

        self.lock(name)
            .await
            .map_err(|error| format!("{error} for {name}").into())
    }

    async fn lock(&self, name: &str) -> Result<(), Error> {
        let mode = self.mode;
        let until = self.until;
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{mode}</Mode>\
             <RetainUntilDate>{until}</RetainUntilDate></Retention>"
        );
        let Err(error) = self.send("PUT", name, body).await else {
            return Ok(());
        };

        // The server rejects the request if the object already has a longer lock.
        let current = self.send("GET", name, String::new()).await.unwrap_or_default();
        let is_as_strict = current
            .mode
            .is_some_and(|found| found == mode || found == "COMPLIANCE");
        if is_as_strict && current.retain_until_date.is_some_and(|date| date >= until) {
            Ok(())
        } else {
            Err(error)
        }
    }

    async fn send(&self, method: &str, name: &str, body: String) -> Result<Response, Error> {
        let path = format!("{}/{}{name}", self.bucket.access.name, self.bucket.access.prefix);
        let path = utf8_percent_encode(&path, ENCODED);

        let checksum = (!body.is_empty()).then(|| BASE64_STANDARD.encode(Sha256::digest(&body)));
        let mut request = HttpRequest::new(body.into());
        *request.method_mut() = method.parse()?;
        *request.uri_mut() = format!("{}/{path}?retention=", self.bucket.url()).parse()?;
        if let Some(checksum) = checksum {
            // S3 requires a checksum on this operation.
            request
                .headers_mut()
                .insert("x-amz-checksum-sha256", checksum.parse()?);
            request
                .headers_mut()
                .insert("x-amz-sdk-checksum-algorithm", "SHA256".parse()?);
        }

        let credential = self.credentials.get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", self.bucket.signing_region())
            .try_authorize(&mut request, None)?;

        let response = self.http.execute(request).await?;
        let status = response.status();
        let body = response.into_body().bytes().await?;
        let document: Response = quick_xml::de::from_reader(&body[..]).unwrap_or_default();

        if status.is_success() {
            return Ok(document);
        }
        Err(format!("HTTP {} {}", status.as_u16(), document.code.unwrap_or_default()).into())
    }
}

/// The fields of the `Retention` and `Error` documents. All are absent if the response is not XML.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    mode: Option<String>,
    retain_until_date: Option<Timestamp>,
    code: Option<String>,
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
        let read = |xml: &str| quick_xml::de::from_reader::<_, Response>(xml.as_bytes()).expect(xml);
        let lock = read(
            r#"<?xml version="1.0" encoding="UTF-8"?>
            <Retention xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Mode>GOVERNANCE</Mode>
            <RetainUntilDate>2030-01-01T00:00:00.000Z</RetainUntilDate></Retention>"#,
        );
        assert_eq!(lock.mode.as_deref(), Some("GOVERNANCE"));
        assert_eq!(lock.retain_until_date, "2030-01-01T00:00:00Z".parse().ok());
        let error = read("<Error><Code>AccessDenied</Code><Message>no</Message></Error>");
        assert_eq!(error.code.as_deref(), Some("AccessDenied"));
    }
}
