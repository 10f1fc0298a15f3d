//! Adds `Content-MD5` to the requests for S3 and Google Cloud that have a body.
//!
//! Object Lock requires a checksum, and only this one works on every server. `object_store` cannot send it.

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use reqwest::header::{CONTENT_LENGTH, ETAG, HeaderMap, HeaderValue};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// An HTTP client that adds the checksum, and the headers of a [`HeaderMap`] among the request's extensions.
#[derive(Debug)]
pub(super) struct WithChecksum {
    pub(super) inner: HttpClient,
    /// Signs the request again, because AWS refuses these headers unless they are signed.
    pub(super) signer: Option<Signer>,
}

#[async_trait]
impl HttpService for WithChecksum {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_upload = request.method() == "PUT";
        let headers: HeaderMap = request.extensions_mut().remove().unwrap_or_default();
        request.headers_mut().extend(headers);

        let prepared = match &self.signer {
            Some(signer) => signer.sign(&mut request).await,
            None => add_checksum(&mut request).await,
        };
        prepared.map_err(|cause| HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(cause)))?;
        let mut response = self.inner.execute(request).await?;

        // A proxy may drop the ETag, which only `object_store` requires. A proxy's own page still fails for lack of one.
        let headers = response.headers_mut();
        if is_upload && headers.get(CONTENT_LENGTH).is_some_and(|length| length == "0") {
            headers.entry(ETAG).or_insert(HeaderValue::from_static(""));
        }
        Ok(response)
    }
}

async fn add_checksum(request: &mut HttpRequest) -> Result<(), Error> {
    if request.body().content_length() > 0 {
        let mut md5 = Md5::new();
        let mut body = request.body().clone();
        while let Some(frame) = body.frame().await {
            md5.update(frame?.into_data().unwrap_or_default());
        }
        let checksum = BASE64_STANDARD.encode(md5.finalize());
        request.headers_mut().insert("content-md5", checksum.parse()?);
    }
    Ok(())
}

#[derive(Debug, Clone)]
pub(super) struct Signer {
    pub(super) credentials: AwsCredentialProvider,
    pub(super) region: String,
}

impl Signer {
    /// Adds the checksum of the body, if there is one, and replaces the signature.
    pub(super) async fn sign(&self, request: &mut HttpRequest) -> Result<(), Error> {
        add_checksum(request).await?;

        // An earlier signature has already hashed the body, or has left it unsigned. Both CLIs always sign an empty one.
        let earlier = request.headers().get("x-amz-content-sha256");
        let sha256 = earlier.and_then(|digits| const_hex::decode(digits).ok());
        let signs_body = earlier.is_none() || sha256.is_some() || request.body().content_length() == 0;

        let credential = self.credentials.get_credential().await?;
        let authorizer = AwsAuthorizer::new(&credential, "s3", &self.region).with_sign_payload(signs_body);
        Ok(authorizer.try_authorize(request, sha256.as_deref())?)
    }
}
