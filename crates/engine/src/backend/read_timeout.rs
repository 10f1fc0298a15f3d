//! Ends an S3 download that delivers no byte for too long, so that the S3 client sends its request again.
//!
//! reqwest's read timeout also runs while a request is being sent, so uploads need a client without it.

use crate::outage::Timeouts;
use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector as _, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use tokio::sync::OnceCell;

/// Creates a client that applies [`Timeouts::read`] to the requests that change nothing.
pub(super) fn connect(options: &ClientOptions) -> object_store::Result<HttpClient> {
    let with_timeout = options.clone().with_read_timeout(Timeouts::current().read);
    Ok(HttpClient::new(Clients {
        for_reads: ReqwestConnector::default().connect(&with_timeout)?,
        for_writes: OnceCell::new(),
        options: options.clone(),
    }))
}

#[derive(Debug)]
struct Clients {
    for_reads: HttpClient,
    /// Created on first use, because each client parses the system's certificates.
    for_writes: OnceCell<HttpClient>,
    options: ClientOptions,
}

#[async_trait]
impl HttpService for Clients {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method().is_safe() {
            return self.for_reads.execute(request).await;
        }

        let connect = || async { ReqwestConnector::default().connect(&self.options) };
        match self.for_writes.get_or_try_init(connect).await {
            Ok(client) => client.execute(request).await,
            Err(cause) => Err(HttpError::new(HttpErrorKind::Unknown, cause)),
        }
    }
}
