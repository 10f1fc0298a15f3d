//! An S3 client that lists a bucket page by page and checks whether versioning is enabled.
//!
//! Keys are opaque bytes, so the client sends ListObjectsV2 itself: `object_store` rejects a whole page if one key is
//! not a valid path. Credentials never appear in errors, logs or `Debug` output. Path-style addressing is the default, as
//! self-hosted S3 servers expect.

use super::reason::ListingError;
use axum::http::StatusCode;
use axum::http::uri::InvalidUri;
use holdfast_api::ledger::BackupStoreSpec;
use holdfast_core::reasons::Reason;
use holdfast_s3::listing::{InvalidPage, next_token};
use holdfast_s3::{ErrorDocument, region};
use jiff::Timestamp;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpRequestBody, ReqwestConnector,
};
use object_store::{Certificate, ClientOptions};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::Deserialize;
use std::time::Duration;
use tokio::sync::OnceCell;

/// Timeout of one request, including its body.
const TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts per request if the connection fails or the server is overloaded.
const ATTEMPTS: u32 = 3;
/// The delay after the first attempt, which grows linearly.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The characters that Signature Version 4 requires to be escaped in a query.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// An S3 access key.
pub struct Credentials {
    /// Access key id.
    pub id: String,
    /// Secret access key.
    pub secret: String,
}

/// Why a request to the S3 server failed.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("spec.endpoint and spec.bucket do not form a valid URL: {0}")]
    InvalidUrl(InvalidUri),
    #[error("cannot sign the request: {0}")]
    Signing(object_store::Error),
    #[error("{}", with_causes(.0))]
    Transport(#[from] HttpError),
    #[error("the S3 server responded with {description}")]
    Response {
        status: StatusCode,
        /// The status, followed by the error code and the message in the body.
        description: String,
    },
    #[error("the response is not an S3 object listing; check spec.endpoint: {0}")]
    NotAListing(quick_xml::DeError),
    #[error("the S3 server does not implement ListObjectsV2: {0}")]
    InvalidPage(#[from] InvalidPage),
}

impl RequestError {
    fn is_transient(&self) -> bool {
        match self {
            Self::Transport(_) => true,
            Self::Response { status, .. } => {
                status.is_server_error() || *status == StatusCode::TOO_MANY_REQUESTS
            }
            Self::InvalidUrl(_) | Self::Signing(_) | Self::NotAListing(_) | Self::InvalidPage(_) => false,
        }
    }
}

/// An object in a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The full key. Bytes that are not UTF-8 become U+FFFD.
    pub key: String,
    pub bytes: i64,
    pub modified: Timestamp,
}

/// One page of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    pub objects: Vec<Object>,
    /// The continuation token; `None` on the last page.
    pub next: Option<String>,
}

/// A bucket that can be listed.
pub trait Pages: Send + Sync {
    /// Lists one page of the keys under `prefix`.
    ///
    /// # Errors
    ///
    /// If the request fails, or the response is not a complete page.
    fn page(
        &self,
        prefix: &str,
        token: Option<String>,
    ) -> impl Future<Output = Result<Page, RequestError>> + Send;
}

/// A bucket of an S3 server.
pub struct Bucket {
    client: HttpClient,
    credential: AwsCredential,
    /// `spec.region`, or else the region that the server names before the first request.
    region: OnceCell<String>,
    /// URL of the bucket itself.
    url: String,
}

impl Bucket {
    /// Builds a client without sending a request.
    ///
    /// # Errors
    ///
    /// [`Reason::InvalidSpec`] if the endpoint or the CA bundle is invalid.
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
            .with_connect_timeout(CONNECT_TIMEOUT);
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

        let client = ReqwestConnector::default().connect(&options).map_err(|error| {
            bad_spec(format!(
                "cannot create an S3 client from the BackupStore spec: {error}"
            ))
        })?;

        Ok(Self {
            client,
            credential: AwsCredential {
                key_id: keys.id,
                secret_key: keys.secret,
                token: None,
            },
            region: OnceCell::new_with(spec.region.clone()),
            url,
        })
    }

    /// Whether versioning is enabled or suspended; `None` if the request is unsupported, forbidden or fails.
    pub async fn is_versioned(&self) -> Option<bool> {
        versioning(&self.get("versioning=").await.ok()?)
    }

    async fn signing_region(&self) -> &str {
        let discover = || async {
            let found = region::discover(&self.client, &self.credential, &self.url).await;
            found.unwrap_or_else(|| region::DEFAULT.to_owned())
        };
        self.region.get_or_init(discover).await
    }

    /// Like [`Self::get_once`], but retries after a transient failure.
    async fn get(&self, query: &str) -> Result<String, RequestError> {
        for attempt in 1..ATTEMPTS {
            match self.get_once(query).await {
                Err(error) if error.is_transient() => tokio::time::sleep(RETRY_DELAY * attempt).await,
                result => return result,
            }
        }

        self.get_once(query).await
    }

    /// Returns the body of a successful response to a signed request for the bucket.
    async fn get_once(&self, query: &str) -> Result<String, RequestError> {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = format!("{}?{query}", self.url)
            .parse()
            .map_err(RequestError::InvalidUrl)?;
        AwsAuthorizer::new(&self.credential, "s3", self.signing_region().await)
            .try_authorize(&mut request, None)
            .map_err(RequestError::Signing)?;

        let response = self.client.execute(request).await?;
        let status = response.status();
        let body = response.into_body().bytes().await?;
        let body = String::from_utf8_lossy(&body).into_owned();
        if status.is_success() {
            return Ok(body);
        }

        let ErrorDocument { code, message } = ErrorDocument::parse(&body);
        let description = format!("{status} {code} {message}").trim_end().to_owned();
        Err(RequestError::Response { status, description })
    }
}

/// The message of a transport error, followed by those of its sources.
fn with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| cause.source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }

    if text.contains("certificate") {
        text.push_str("; if a private CA signed the endpoint's certificate, set spec.caBundle");
    }
    text
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListResponse {
    /// Required, so that another server's response does not pass as an empty bucket.
    is_truncated: bool,
    next_continuation_token: Option<String>,
    encoding_type: Option<String>,
    #[serde(default)]
    contents: Vec<ListedObject>,
}

/// The fields are text, so that one object with an implausible value cannot fail the page.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ListedObject {
    key: String,
    size: String,
    last_modified: String,
}

/// Parses a `ListBucketResult`.
fn parse_page(text: &str) -> Result<Page, RequestError> {
    let response: ListResponse = quick_xml::de::from_str(text).map_err(RequestError::NotAListing)?;
    let next = next_token(response.is_truncated, response.next_continuation_token)?;

    // Some servers ignore `encoding-type`.
    let is_encoded = response.encoding_type.as_deref() == Some("url");
    let objects = response.contents.into_iter().map(|object| {
        let key = if is_encoded {
            percent_decode_str(&object.key.replace('+', " "))
                .decode_utf8_lossy()
                .into_owned()
        } else {
            object.key
        };
        let bytes = object.size.trim().parse::<u128>().unwrap_or(0);
        Object {
            key,
            bytes: i64::try_from(bytes).unwrap_or(i64::MAX),
            modified: object.last_modified.trim().parse().unwrap_or_default(),
        }
    });

    Ok(Page {
        objects: objects.collect(),
        next,
    })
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
    async fn page(&self, prefix: &str, token: Option<String>) -> Result<Page, RequestError> {
        let mut query = "encoding-type=url&list-type=2".to_owned();
        for (name, value) in [
            ("continuation-token", token.as_deref().unwrap_or_default()),
            ("prefix", prefix),
        ] {
            if !value.is_empty() {
                query = format!("{query}&{name}={}", utf8_percent_encode(value, RESERVED));
            }
        }

        parse_page(&self.get(&query).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(key: &str, bytes: i64, second: i64) -> Object {
        Object {
            key: key.to_owned(),
            bytes,
            modified: Timestamp::from_second(second).unwrap(),
        }
    }

    fn page(head: &str, key: &str, size: &str, modified: &str) -> Result<Page, RequestError> {
        parse_page(&format!(
            "<ListBucketResult>{head}<Contents><Key>{key}</Key><Size>{size}</Size>\
             <LastModified>{modified}</LastModified></Contents></ListBucketResult>"
        ))
    }

    #[test]
    fn any_key_size_or_timestamp_is_listed() {
        let plain = "<IsTruncated>false</IsTruncated>";
        let encoded = &format!("{plain}<EncodingType>url</EncodingType>");
        for (head, sent, key) in [
            (&**encoded, "a/Icon%0D", "a/Icon\r"),
            (encoded, "a//../%09%00+%2B%FF/", "a//../\t\0 +\u{fffd}/"),
            (plain, "a/%41+&amp;&#xD;&#x1; ", "a/%41+&\r\u{1} "),
        ] {
            let objects = page(head, sent, "7", "1970-01-01T00:00:09.000Z").unwrap().objects;
            assert_eq!(objects, [object(key, 7, 9)]);
        }
        for (size, bytes) in [("-1", 0), ("", 0), ("18446744073709551616", i64::MAX)] {
            let objects = page(plain, "k", size, "292277026596-12-04T15:30:07Z")
                .unwrap()
                .objects;
            assert_eq!(objects, [object("k", bytes, 0)]);
        }
    }

    #[test]
    fn incomplete_response_is_not_a_last_page() {
        assert!(page("<IsTruncated>true</IsTruncated>", "k", "1", "").is_err());
        assert!(parse_page("<html>Welcome</html>").is_err());
    }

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
