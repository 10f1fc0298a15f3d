//! Renews the credentials of a kubeconfig's credential plugin during a long command, as kubectl does.
//!
//! kube renews only tokens. A certificate belongs to the client's connections, so a new one needs a new client.

use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Result;
use http::{Request, Response, StatusCode};
use jiff::{SignedDuration, Timestamp};
use kube::client::Body;
use kube::{Client, Config};

use super::proxy;

/// A certificate must not expire while a request is on its way.
const MARGIN: SignedDuration = SignedDuration::from_secs(10);

/// Builds a client that runs the credential plugin again when its certificate expires or the server rejects a request.
pub fn client(config: Config) -> Result<Client> {
    let first = proxy::client(config.clone())?;
    if config.auth_info.exec.is_none() {
        return Ok(first);
    }

    let namespace = config.default_namespace.clone();
    let current = Mutex::new(first);
    let renewing = Arc::new(Renewing { config, current });
    let service = tower::service_fn(move |request| renewing.clone().send(request));
    Ok(Client::new(service, namespace))
}

struct Renewing {
    config: Config,
    current: Mutex<Client>,
}

impl Renewing {
    async fn send(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>, tower::BoxError> {
        let (head, body) = request.into_parts();
        let body = body.collect_bytes().await?;
        let request = Request::from_parts(head, body);

        let response = self.client(false)?.send(request.clone().map(Body::from)).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }
        // The plugin need not state an expiry, and the server's clock can be ahead.
        Ok(self.client(true)?.send(request.map(Body::from)).await?)
    }

    fn client(&self, was_rejected: bool) -> Result<Client> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let expiry = current.valid_until().unwrap_or(Timestamp::MAX);
        if was_rejected || expiry <= Timestamp::now() + MARGIN {
            *current = proxy::client(self.config.clone())?;
        }
        Ok(current.clone())
    }
}
