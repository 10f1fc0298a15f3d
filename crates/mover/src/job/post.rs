//! HTTPS client that posts snapshot listings and progress from a Job to the operator.
//!
//! It trusts only the CA and connects only to the address in the job spec, ignoring DNS, proxies and
//! redirects. The token is re-read for every request, because the kubelet rotates it.

use crate::failure::operation_failed;
use crate::job::settings::Settings;
use crate::log::log;
use holdfast_protocol::chunks;
use holdfast_protocol::outcome::Failure;
use holdfast_protocol::progress::{Progress, progress_path};
use holdfast_protocol::work::ResultsEndpoint;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};
use ureq::http::Uri;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, TlsProvider, parse_pem};
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};
use ureq::{Agent, Error};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// The number of characters of a response that an error quotes.
const QUOTED_LENGTH: usize = 200;

/// Sends the listing or the progress of one Job.
pub(crate) struct ResultsClient {
    agent: Agent,
    authority: String,
    scan: String,
    token: PathBuf,
    timeout: Duration,
}

/// Resolves every name to the operator's address, so movers need no DNS.
#[derive(Debug)]
struct FixedResolver(SocketAddr);

impl Resolver for FixedResolver {
    fn resolve(
        &self,
        _uri: &Uri,
        _config: &ureq::config::Config,
        _timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, Error> {
        let mut addresses = self.empty();
        addresses.push(self.0);
        Ok(addresses)
    }
}

enum PostError {
    Permanent(String),
    Transient(String),
}

impl ResultsClient {
    /// Builds a client without connecting. Fails if the endpoint has no valid CA certificate.
    pub(crate) fn new(endpoint: &ResultsEndpoint, settings: &Settings) -> Result<Self, Failure> {
        let address = endpoint.address;
        let certificates = parse_certificates(&endpoint.ca)?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = TlsConfig::builder()
            .provider(TlsProvider::Rustls)
            .root_certs(RootCerts::new_with_certs(&certificates))
            .unversioned_rustls_crypto_provider(provider)
            .build();

        let config = Agent::config_builder()
            .tls_config(tls)
            .https_only(true)
            .proxy(None)
            .max_redirects(0)
            .max_redirects_will_error(false)
            .http_status_as_error(false)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_global(Some(REQUEST_TIMEOUT))
            .build();

        Ok(Self {
            agent: Agent::with_parts(config, DefaultConnector::default(), FixedResolver(address)),
            authority: format!("{}:{}", endpoint.server_name, address.port()),
            scan: endpoint.scan.clone(),
            token: settings.token.clone(),
            timeout: settings.post_timeout,
        })
    }

    /// Posts a chunk, retrying transient errors with backoff until the timeout.
    pub(crate) fn post_chunk(&self, number: u32, body: &[u8]) -> Result<(), Failure> {
        let path = chunks::path(&self.scan, number);
        let started = Instant::now();
        let mut backoff = FIRST_BACKOFF;

        loop {
            let why = match self.send(&path, body) {
                Ok(()) => return Ok(()),
                Err(PostError::Permanent(why)) => {
                    return Err(operation_failed(format!(
                        "the operator rejected chunk {number} of the backup list: {why}"
                    )));
                }
                Err(PostError::Transient(why)) => why,
            };

            if started.elapsed() + backoff > self.timeout {
                let seconds = self.timeout.as_secs();
                return Err(operation_failed(format!(
                    "cannot send the backup list to the operator within {seconds} s: {why}. Check that the \
                     operator is running, and that the NetworkPolicies of both namespaces allow the Job's pod to \
                     connect to the operator's pods on TCP port 8443"
                )));
            }

            log(&format!("posting chunk {number} failed ({why}); retrying"));
            sleep(backoff);
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Posts progress without retrying; the next update supersedes it.
    pub(crate) fn post_progress(&self, progress: &Progress) -> Result<(), Failure> {
        let body = serde_json::to_vec(progress).map_err(|error| operation_failed(error.to_string()))?;
        self.send(&progress_path(&self.scan), &body)
            .map_err(|error| match error {
                PostError::Permanent(why) | PostError::Transient(why) => operation_failed(why),
            })
    }

    fn send(&self, path: &str, body: &[u8]) -> Result<(), PostError> {
        let token = std::fs::read_to_string(&self.token)
            .map_err(|cause| PostError::Transient(format!("the token cannot be read: {cause}")))?;

        let url = format!("https://{}{path}", self.authority);
        let response = self
            .agent
            .post(&url)
            .header("authorization", format!("Bearer {}", token.trim()))
            .header("content-type", "application/json")
            .send(body)
            .map_err(|e| PostError::Transient(e.to_string()))?;

        let status = response.status().as_u16();
        let text = response.into_body().read_to_string().unwrap_or_default();
        let quoted: String = text.chars().take(QUOTED_LENGTH).collect();
        let why = format!("status {status} {}", quoted.trim());

        match status {
            200..=299 => Ok(()),
            // Resending the same body cannot succeed.
            400 | 403 | 409 | 410 | 413 | 415 | 422 => Err(PostError::Permanent(why)),
            _ => Err(PostError::Transient(why)),
        }
    }
}

fn parse_certificates(pem: &str) -> Result<Vec<Certificate<'static>>, Failure> {
    let mut certificates = Vec::new();
    for item in parse_pem(pem.as_bytes()) {
        match item {
            Ok(PemItem::Certificate(certificate)) => certificates.push(certificate),
            Ok(_) => {}
            Err(error) => return Err(operation_failed(format!("`results.ca` cannot be read: {error}"))),
        }
    }

    if certificates.is_empty() {
        return Err(operation_failed("`results.ca` holds no certificate"));
    }
    Ok(certificates)
}
