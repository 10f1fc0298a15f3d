//! Asks an S3 server for a bucket's region, as kopia and restic do.

use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use serde::Deserialize;

/// The region for which requests are signed if the bucket's is unknown.
pub const DEFAULT: &str = "us-east-1";

/// The region of the bucket at `bucket_url`. `None` if the server names no region or a request fails. The caller's next
/// request reports any error.
pub async fn discover(http: &HttpClient, credential: &AwsCredential, bucket_url: &str) -> Option<String> {
    // GetBucketLocation needs its own permission. AWS names the region in every response to HeadBucket.
    for (method, query) in [("GET", "?location="), ("HEAD", "")] {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = method.parse().ok()?;
        *request.uri_mut() = format!("{bucket_url}{query}").parse().ok()?;
        AwsAuthorizer::new(credential, "s3", DEFAULT)
            .try_authorize(&mut request, None)
            .ok()?;

        let (head, body) = http.execute(request).await.ok()?.into_parts();
        let header = head
            .headers
            .get("x-amz-bucket-region")
            .and_then(|value| value.to_str().ok());
        let region = named_region(header, &body.bytes().await.ok()?);
        if region.is_some() || head.status.is_success() {
            return region;
        }
    }
    None
}

/// The XML documents that name a region.
#[derive(Deserialize)]
enum Document {
    LocationConstraint(String),
    /// SeaweedFS answers with this document.
    CreateBucketConfiguration {
        #[serde(rename = "LocationConstraint", default)]
        region: String,
    },
    Error {
        #[serde(rename = "Region")]
        region: String,
    },
}

fn named_region(header: Option<&str>, body: &[u8]) -> Option<String> {
    let region = match quick_xml::de::from_reader(body) {
        Ok(Document::LocationConstraint(region) | Document::CreateBucketConfiguration { region }) => {
            match region.as_str() {
                "" => DEFAULT.to_owned(),
                // AWS still reports this name for old buckets in Ireland.
                "EU" => "eu-west-1".to_owned(),
                _ => region,
            }
        }
        Ok(Document::Error { region }) => region,
        Err(_) => header?.to_owned(),
    };

    // The region becomes a part of a header and, on AWS, of a host name.
    let is_valid = region
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
    (is_valid && !region.is_empty()).then_some(region)
}

#[cfg(test)]
mod tests {
    use super::named_region;

    #[test]
    fn region_is_read_from_the_document_or_the_header() {
        for (header, body, region) in [
            (
                None,
                "<LocationConstraint>home</LocationConstraint>",
                Some("home"),
            ),
            (
                None,
                "<LocationConstraint>EU</LocationConstraint>",
                Some("eu-west-1"),
            ),
            (None, "<LocationConstraint/>", Some("us-east-1")),
            (None, "<CreateBucketConfiguration/>", Some("us-east-1")),
            (
                None,
                "<Error><Code>x</Code><Region>garage</Region></Error>",
                Some("garage"),
            ),
            (
                Some("eu-north-1"),
                "<Error><Code>AccessDenied</Code></Error>",
                Some("eu-north-1"),
            ),
            (Some("eu-north-1"), "", Some("eu-north-1")),
            (Some("example.org/"), "", None),
            (None, "<html>welcome</html>", None),
        ] {
            assert_eq!(named_region(header, body.as_bytes()).as_deref(), region, "{body}");
        }
    }
}
