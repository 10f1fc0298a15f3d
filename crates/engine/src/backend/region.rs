//! Asks an S3 server for a bucket's region, as kopia and restic do.

use super::{Bucket, Error, request_runtime};
use object_store::aws::AwsAuthorizer;
use object_store::client::{HttpConnector, HttpRequest, HttpRequestBody, ReqwestConnector};
use serde::Deserialize;
use std::thread;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

/// `None` if the server names no region or does not answer. The caller's next request reports any error.
pub(super) fn discover(bucket: &Bucket) -> Option<String> {
    // Starting a runtime panics on a thread that already runs one, so this uses a new thread.
    thread::scope(|scope| scope.spawn(|| ask_with_timeout(bucket)).join()).ok()?
}

fn ask_with_timeout(bucket: &Bucket) -> Option<String> {
    let runtime = request_runtime().ok()?;
    let found = runtime.block_on(async { tokio::time::timeout(TIMEOUT, ask(bucket)).await });

    // Dropping the runtime would wait for a DNS query that hangs.
    runtime.shutdown_background();
    found.ok()?.ok()?
}

async fn ask(bucket: &Bucket) -> Result<Option<String>, Error> {
    let http = ReqwestConnector::default().connect(&bucket.client_options()?)?;
    let credential = bucket.credentials()?.get_credential().await?;

    // GetBucketLocation needs its own permission. AWS names the region in every response to HeadBucket.
    for (method, query) in [("GET", "?location="), ("HEAD", "")] {
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = method.parse()?;
        *request.uri_mut() = format!("{}/{}{query}", bucket.url(), bucket.access.name).parse()?;
        AwsAuthorizer::new(&credential, "s3", bucket.signing_region()).try_authorize(&mut request, None)?;

        let (head, body) = http.execute(request).await?.into_parts();
        let header = head
            .headers
            .get("x-amz-bucket-region")
            .and_then(|value| value.to_str().ok());
        let region = named_region(header, &body.bytes().await?);
        if region.is_some() || head.status.is_success() {
            return Ok(region);
        }
    }
    Ok(None)
}

/// The XML documents that name a region.
#[derive(Deserialize)]
enum Document {
    LocationConstraint(String),
    Error {
        #[serde(rename = "Region")]
        region: String,
    },
}

fn named_region(header: Option<&str>, body: &[u8]) -> Option<String> {
    let region = match quick_xml::de::from_reader(body) {
        Ok(Document::LocationConstraint(region)) if region.is_empty() => "us-east-1".to_owned(),
        // AWS still reports this name for old buckets in Ireland.
        Ok(Document::LocationConstraint(region)) if region == "EU" => "eu-west-1".to_owned(),
        Ok(Document::LocationConstraint(region) | Document::Error { region }) => region,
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
