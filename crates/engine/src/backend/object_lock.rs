//! Extends S3 object locks with `PutObjectRetention`.
//!
//! kopia extends locks only during full maintenance, which also deletes data and therefore cannot always run.

use super::{Bucket, Error};
use futures::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpConnector, HttpRequest, ReqwestConnector};
use sha2::{Digest, Sha256};
use std::time::Duration;

const PARALLEL_REQUESTS: usize = 32;
const RETRIES: u64 = 3;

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
        credential: AwsCredential {
            key_id: bucket.keys.id.clone(),
            secret_key: bucket.keys.secret.expose().to_owned(),
            token: bucket
                .keys
                .session
                .as_ref()
                .map(|token| token.expose().to_owned()),
        },
        bucket,
        mode,
        until,
    };
    let all = stream::iter(names)
        .map(Ok)
        .try_for_each_concurrent(PARALLEL_REQUESTS, |name| client.lock_with_retries(name));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime
        .block_on(async { tokio::time::timeout(timeout, all).await })
        .map_err(|_| format!("{} objects take longer than {} s", names.len(), timeout.as_secs()))?
}

struct Client<'a> {
    http: HttpClient,
    credential: AwsCredential,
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
        let (mode, until) = (self.mode, self.until);
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{mode}</Mode>\
             <RetainUntilDate>{until}</RetainUntilDate></Retention>"
        );
        let Err(error) = self.send("PUT", name, body).await else {
            return Ok(());
        };
        // The server rejects the request if the object already has a longer lock.
        let current = self.send("GET", name, String::new()).await.unwrap_or_default();
        let expires = element(&current, "RetainUntilDate").and_then(|time| time.parse().ok());
        let is_as_strict =
            element(&current, "Mode").is_some_and(|found| found == mode || found == "COMPLIANCE");
        if is_as_strict && expires >= Some(until) {
            Ok(())
        } else {
            Err(error)
        }
    }

    async fn send(&self, method: &str, name: &str, body: String) -> Result<String, Error> {
        let path = percent_encode(&format!(
            "{}/{}{name}",
            self.bucket.access.name, self.bucket.access.prefix
        ));
        let checksum = (!body.is_empty()).then(|| base64(&Sha256::digest(&body)));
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
        AwsAuthorizer::new(&self.credential, "s3", self.bucket.signing_region())
            .try_authorize(&mut request, None)?;
        let response = self.http.execute(request).await?;
        let status = response.status();
        let text = String::from_utf8_lossy(&response.into_body().bytes().await?).into_owned();
        if status.is_success() {
            return Ok(text);
        }
        Err(format!(
            "HTTP {} {}",
            status.as_u16(),
            element(&text, "Code").unwrap_or_default()
        )
        .into())
    }
}

/// The text of the first XML element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}"))?;
    rest.split(['>', '<']).nth(1)
}

/// Encodes a path as AWS Signature Version 4 requires.
fn percent_encode(path: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-._~/".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    path.bytes().map(encode).collect()
}

fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for chunk in bytes.chunks(3) {
        let bits = (0..3).fold(0, |bits, i| {
            (bits << 8) | usize::from(*chunk.get(i).unwrap_or(&0))
        });
        text.extend((0..=chunk.len()).map(|i| char::from(DIGITS[(bits >> (18 - 6 * i)) & 63])));
        text.push_str(&"=".repeat(3 - chunk.len()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_checksums_and_paths() {
        assert_eq!(
            base64(&Sha256::digest("")),
            "47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU="
        );
        assert_eq!(percent_encode("b/a+é ?/p1"), "b/a%2B%C3%A9%20%3F/p1");
    }
}
