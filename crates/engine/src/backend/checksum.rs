//! Adds `Content-MD5` to S3 requests that have a body.
//!
//! Object Lock requires a checksum, and only this one works on every server. `object_store` cannot send it.

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};

/// An HTTP client that adds the checksum, and then signs the request, because AWS refuses a checksum that is not signed.
#[derive(Debug)]
pub(super) struct WithChecksum {
    pub(super) inner: HttpClient,
    pub(super) signer: Signer,
}

#[async_trait]
impl HttpService for WithChecksum {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.body().content_length() > 0 {
            let signed = self.signer.sign(&mut request).await;
            signed.map_err(|cause| HttpError::new(HttpErrorKind::Unknown, std::io::Error::other(cause)))?;
        }
        self.inner.execute(request).await
    }
}

#[derive(Debug, Clone)]
pub(super) struct Signer {
    pub(super) credentials: AwsCredentialProvider,
    pub(super) region: String,
}

impl Signer {
    /// Adds the checksum of the body, if there is one, and replaces the signature.
    pub(super) async fn sign(
        &self,
        request: &mut HttpRequest,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        if request.body().content_length() > 0 {
            let mut md5 = Md5::new();
            let mut body = request.body().clone();
            while let Some(frame) = body.frame().await {
                md5.update(frame?.into_data().unwrap_or_default());
            }
            let checksum = BASE64_STANDARD.encode(md5.finalize());
            request.headers_mut().insert("content-md5", checksum.parse()?);
        }

        // An earlier signature has already hashed the body.
        let sha256 = request.headers().get("x-amz-content-sha256");
        let sha256 = sha256.map(hex::decode).transpose()?;
        let credential = self.credentials.get_credential().await?;
        Ok(AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(request, sha256.as_deref())?)
    }
}
