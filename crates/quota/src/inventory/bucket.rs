//! An S3 client that lists a bucket page by page and checks whether versioning is enabled.
//!
//! Credentials never appear in errors, logs or `Debug` output. Path-style addressing is the default, as
//! self-hosted S3 servers expect.

use super::reason::ListingError;
use holdfast_api::ledger::BackupStoreSpec;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsAuthorizer, AwsCredential};
use object_store::client::{HttpConnector, HttpRequest, HttpRequestBody, ReqwestConnector};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::{Certificate, ClientOptions, RetryConfig};
use std::time::Duration;

/// Timeout of one request, including its body.
const TIMEOUT: Duration = Duration::from_secs(60);
const REGION: &str = "us-east-1";

/// S3 credentials.
pub struct Credentials {
    /// Access key id.
    pub id: String,
    /// Secret access key.
    pub secret: String,
}

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// Full object keys with sizes in bytes and modification times.
    pub objects: Vec<(String, i64, Timestamp)>,
    /// The continuation token; `None` on the last page.
    pub next: Option<String>,
}

/// A bucket that can be listed.
pub trait Pages: Send + Sync {
    /// Lists one page of the keys under `prefix`. The error is the server's or transport's message.
    fn page(&self, prefix: &str, token: Option<String>) -> impl Future<Output = Result<Page, String>> + Send;
}

/// A bucket of an S3 server.
pub struct Bucket {
    store: AmazonS3,
    options: ClientOptions,
    credential: AwsCredential,
    region: String,
    /// URL of the bucket itself.
    url: String,
}

impl Bucket {
    /// Builds a client without sending a request. Fails with [`Reason::InvalidSpec`] if the endpoint or CA
    /// bundle is invalid.
    pub fn open(
        spec: &BackupStoreSpec,
        keys: Credentials,
        certificates: Option<&[u8]>,
    ) -> Result<Self, ListingError> {
        let bad_spec = |message: String| ListingError::new(Reason::InvalidSpec, message);
        let endpoint = spec.endpoint.trim_end_matches('/');
        let (scheme, host) = endpoint
            .split_once("://")
            .filter(|(scheme, host)| ["http", "https"].contains(scheme) && !host.is_empty())
            .ok_or_else(|| {
                bad_spec(
                    "spec.endpoint must be an HTTP or HTTPS URL, such as https://s3.example.org".to_owned(),
                )
            })?;
        let bucket = &spec.bucket;
        let url = if spec.force_path_style {
            format!("{endpoint}/{bucket}")
        } else {
            format!("{scheme}://{bucket}.{host}")
        };
        let mut options = ClientOptions::new()
            .with_allow_http(scheme == "http")
            .with_timeout(TIMEOUT)
            .with_connect_timeout(Duration::from_secs(10));
        if let Some(pem) = certificates {
            let all = Certificate::from_pem_bundle(pem).map_err(|error| {
                bad_spec(format!("cannot parse the certificates in spec.caBundle: {error}"))
            })?;
            if all.is_empty() {
                return Err(bad_spec("spec.caBundle contains no PEM certificate".to_owned()));
            }
            for certificate in all {
                options = options.with_root_certificate(certificate);
            }
        }
        let region = spec.region.clone().unwrap_or_else(|| REGION.to_owned());
        let store = AmazonS3Builder::new()
            .with_endpoint(if spec.force_path_style { endpoint } else { &url })
            .with_virtual_hosted_style_request(!spec.force_path_style)
            .with_bucket_name(bucket)
            .with_region(&region)
            .with_access_key_id(&keys.id)
            .with_secret_access_key(&keys.secret)
            .with_client_options(options.clone())
            .with_retry(RetryConfig {
                max_retries: 3,
                retry_timeout: Duration::from_secs(60),
                ..RetryConfig::default()
            })
            .build()
            .map_err(|error| {
                bad_spec(format!(
                    "cannot create an S3 client from the BackupStore spec: {error}"
                ))
            })?;
        Ok(Self {
            store,
            options,
            credential: AwsCredential {
                key_id: keys.id,
                secret_key: keys.secret,
                token: None,
            },
            region,
            url,
        })
    }

    /// Whether versioning is enabled or suspended; `None` if the request is unsupported, forbidden or fails.
    pub async fn is_versioned(&self) -> Option<bool> {
        let client = ReqwestConnector::default().connect(&self.options).ok()?;
        let mut request: HttpRequest = object_store_request(&format!("{}?versioning=", self.url))?;
        AwsAuthorizer::new(&self.credential, "s3", &self.region)
            .try_authorize(&mut request, None)
            .ok()?;
        let response = client.execute(request).await.ok()?;
        if !response.status().is_success() {
            return None;
        }
        let body = response.into_body().bytes().await.ok()?;
        versioning(&String::from_utf8_lossy(&body))
    }
}

fn object_store_request(url: &str) -> Option<HttpRequest> {
    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.uri_mut() = url.parse().ok()?;
    Some(request)
}

/// Parses a `VersioningConfiguration`. A missing status means that versioning was never enabled.
fn versioning(text: &str) -> Option<bool> {
    if !text.contains("VersioningConfiguration") {
        return None;
    }
    let status = text
        .split_once("<Status>")
        .and_then(|(_, rest)| rest.split_once("</Status>"))
        .map(|(status, _)| status.trim());
    match status {
        None => Some(false),
        Some("Enabled" | "Suspended") => Some(true),
        Some(_) => None,
    }
}

impl Pages for Bucket {
    async fn page(&self, prefix: &str, token: Option<String>) -> Result<Page, String> {
        let options = PaginatedListOptions {
            page_token: token,
            ..PaginatedListOptions::default()
        };
        let prefix = (!prefix.is_empty()).then_some(prefix);
        let response = self
            .store
            .list_paginated(prefix, options)
            .await
            .map_err(|error| error.to_string())?;
        let objects = response.result.objects.into_iter().map(|object| {
            let bytes = i64::try_from(object.size).unwrap_or(i64::MAX);
            let modified = Timestamp::from_millisecond(object.last_modified.timestamp_millis());
            (object.location.to_string(), bytes, modified.unwrap_or_default())
        });
        Ok(Page {
            objects: objects.collect(),
            next: response.page_token,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versioning_response_distinguishes_disabled_from_unknown() {
        let response = |status: &str| {
            format!(
                "<VersioningConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">{status}</VersioningConfiguration>"
            )
        };
        assert_eq!(versioning(&response("<Status>Enabled</Status>")), Some(true));
        assert_eq!(versioning(&response("<Status>Suspended</Status>")), Some(true));
        assert_eq!(versioning(&response("")), Some(false));
        assert_eq!(versioning(&response("<Status>New</Status>")), None);
        assert_eq!(versioning("<Error><Code>NotImplemented</Code></Error>"), None);
    }
}
