//! Ends a download that delivers no byte for too long, so that the store sends its request again.
//!
//! reqwest's read timeout also runs while a request is being sent, so it would end slow uploads.

use crate::outage::Timeouts;
use async_trait::async_trait;
use futures::stream;
use http_body_util::{BodyExt as _, StreamBody};
use object_store::client::{
    HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use std::io;

/// An HTTP client that applies [`Timeouts::read`] to the requests that change nothing.
#[derive(Debug)]
pub(super) struct ReadTimeout(pub(super) HttpClient);

#[async_trait]
impl HttpService for ReadTimeout {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !request.method().is_safe() {
            return self.0.execute(request).await;
        }

        let (head, body) = in_time(self.0.execute(request)).await??.into_parts();
        let frames = stream::try_unfold(body, |mut body| async move {
            let frame = in_time(body.frame()).await?.transpose()?;
            Ok::<_, HttpError>(frame.map(|frame| (frame, body)))
        });
        Ok(HttpResponse::from_parts(
            head,
            HttpResponseBody::new(StreamBody::new(frames)),
        ))
    }
}

async fn in_time<T>(step: impl Future<Output = T>) -> Result<T, HttpError> {
    let result = tokio::time::timeout(Timeouts::current().read, step).await;
    result.map_err(|_| HttpError::new(HttpErrorKind::Timeout, io::Error::other("operation timed out")))
}
