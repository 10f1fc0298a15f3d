//! Stores the operator's TLS certificates in the Secret `holdfast-tls`. The leader issues and renews them,
//! and every replica reloads them within a minute without dropping connections.
//!
//! If the Secret is invalid, replicas keep the last good certificate and the leader rewrites the Secret.

use super::leader::{Leadership, Role};
use super::tls::{Material, Renewal, TlsError, renew, server_config};
use axum_server::tls_rustls::RustlsConfig;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, ObjectMeta, PostParams};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Name of the Secret.
pub const SECRET: &str = "holdfast-tls";
/// Name of the Service that the certificate is for.
pub const SERVICE: &str = "holdfast";
/// The only key that the operator reads. The other keys are for external tools.
const STATE_KEY: &str = "state.json";
const BUNDLE_KEY: &str = "ca.crt";
const CERTIFICATE_KEY: &str = "tls.crt";
const PRIVATE_KEY: &str = "tls.key";

/// Poll interval once a certificate is loaded.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// DNS names of the server in the operator's namespace.
#[must_use]
pub fn names(namespace: &str) -> Vec<String> {
    vec![
        format!("{SERVICE}.{namespace}.svc"),
        format!("{SERVICE}.{namespace}.svc.cluster.local"),
        "localhost".to_owned(),
    ]
}

/// The URL to which Jobs post results.
#[must_use]
pub fn url(namespace: &str, port: u16) -> String {
    format!("https://{SERVICE}.{namespace}.svc:{port}")
}

#[derive(Clone)]
struct Loaded {
    rustls: RustlsConfig,
    bundle: Arc<str>,
}

/// The certificate currently served. Cheap to clone.
#[derive(Clone)]
pub struct Certs(Arc<watch::Sender<Option<Loaded>>>);

impl Default for Certs {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }
}

impl Certs {
    /// Starts serving `material`.
    ///
    /// # Errors
    /// If the certificate or key is invalid. The previous certificate stays in use.
    pub fn load(&self, material: &Material) -> Result<(), TlsError> {
        self.serve(material.server_config()?, &material.bundle());
        Ok(())
    }

    /// Serves an externally managed certificate, such as a mounted cert-manager Secret, and reloads it every minute.
    pub async fn follow_directory(self, directory: PathBuf) {
        loop {
            if let Err(error) = self.load_directory(&directory).await {
                tracing::warn!(%error, ?directory, "cannot load tls.crt, tls.key and ca.crt; retrying");
            }

            let pause = if self.bundle().is_some() {
                POLL_INTERVAL
            } else {
                RETRY_INTERVAL
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn load_directory(&self, directory: &Path) -> anyhow::Result<()> {
        let read =
            async |name| holdfast_protocol::text::decode(&tokio::fs::read(directory.join(name)).await?);
        let chain = read(CERTIFICATE_KEY).await?;
        let key = read(PRIVATE_KEY).await?;
        let config = server_config(&chain, &key)?;

        let bundle = read(BUNDLE_KEY).await?;
        anyhow::ensure!(!bundle.trim().is_empty(), "{BUNDLE_KEY} is empty");

        self.serve(config, &bundle);
        Ok(())
    }

    fn serve(&self, config: Arc<rustls::ServerConfig>, bundle: &str) {
        self.0.send_modify(|loaded| {
            let rustls = match loaded.take() {
                Some(before) => {
                    before.rustls.reload_from_config(config);
                    before.rustls
                }
                None => RustlsConfig::from_config(config),
            };
            *loaded = Some(Loaded {
                rustls,
                bundle: bundle.into(),
            });
        });
    }

    /// The PEM CA bundle for clients. `None` until the first certificate is loaded.
    #[must_use]
    pub fn bundle(&self) -> Option<Arc<str>> {
        self.0.borrow().as_ref().map(|loaded| loaded.bundle.clone())
    }

    /// Waits for the first certificate. The configuration reloads itself.
    pub async fn ready(&self) -> RustlsConfig {
        let mut changes = self.0.subscribe();
        loop {
            if let Some(loaded) = changes.borrow_and_update().as_ref() {
                return loaded.rustls.clone();
            }
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Why the Secret was not read or written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The Secret was modified since it was read.
    #[error("the Secret was modified concurrently")]
    Conflict,
    /// The API request failed.
    #[error("{0}")]
    Other(String),
}

/// The contents of the Secret.
#[derive(Debug, Clone)]
pub struct Stored {
    /// resourceVersion.
    pub version: String,
    /// The certificates, if they can be parsed.
    pub material: Option<Material>,
}

/// Storage for the certificates.
pub trait CertStore: Send + Sync {
    /// Reads; `None` if there is no Secret.
    fn get(&self) -> impl Future<Output = Result<Option<Stored>, StoreError>> + Send;
    /// Creates the Secret or, given a resourceVersion, replaces that version.
    fn put(
        &self,
        version: Option<&str>,
        material: &Material,
    ) -> impl Future<Output = Result<(), StoreError>> + Send;
}

/// Polls the Secret until `end`, renewing the certificates while this replica is the leader.
pub async fn run<S: CertStore>(
    store: S,
    names: Vec<String>,
    certs: Certs,
    leadership: Leadership,
    end: CancellationToken,
) {
    let mut role = leadership.changed();
    let mut served: Option<Material> = None;

    loop {
        role.mark_unchanged();
        let pause = match tokio::time::timeout(REQUEST_TIMEOUT, sync(&store, &names, &leadership)).await {
            Ok(Ok(material)) => {
                if let Some(material) = material
                    && served.as_ref() != Some(&material)
                {
                    served = start_serving(&certs, material);
                }
                if served.is_some() {
                    POLL_INTERVAL
                } else {
                    RETRY_INTERVAL
                }
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, secret = SECRET, "cannot sync the TLS certificates; retrying");
                RETRY_INTERVAL
            }
            Err(_) => {
                tracing::warn!(
                    secret = SECRET,
                    "timed out syncing the TLS certificates; retrying"
                );
                RETRY_INTERVAL
            }
        };

        tokio::select! {
            () = end.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
            () = became_leader(&mut role) => {}
        }
    }
}

/// Returns `material` if it is now served. Logs why it is not.
fn start_serving(certs: &Certs, material: Material) -> Option<Material> {
    match certs.load(&material) {
        Ok(()) => {
            tracing::info!(until = %material.leaf.not_after, "serving a new certificate");
            Some(material)
        }
        Err(error) => {
            tracing::error!(%error, "the new TLS certificate is invalid; keeping the previous one");
            None
        }
    }
}

async fn became_leader(role: &mut watch::Receiver<Role>) {
    while role.changed().await.is_ok() {
        if *role.borrow_and_update() != Role::Standby {
            return;
        }
    }
    std::future::pending::<()>().await;
}

/// Returns the stored certificates. The leader first renews them if necessary.
async fn sync<S: CertStore>(
    store: &S,
    names: &[String],
    leadership: &Leadership,
) -> Result<Option<Material>, anyhow::Error> {
    let stored = store.get().await?;
    let version = stored.as_ref().map(|stored| stored.version.clone());
    // Invalid certificates count as missing, so that the leader replaces them.
    let material = stored
        .and_then(|stored| stored.material)
        .filter(|material| material.server_config().is_ok());
    if !leadership.is_leader() {
        return Ok(material);
    }

    let Renewal { changed, due } = renew(material.clone(), names, Timestamp::now())?;
    let Some(changed) = changed else {
        return Ok(material);
    };

    leadership.guard()?;
    store.put(version.as_deref(), &changed).await?;
    tracing::info!(%due, secret = SECRET, "wrote new certificates");
    Ok(Some(changed))
}

/// The Secret on the API server.
#[derive(Clone)]
pub struct KubeCerts {
    api: Api<Secret>,
}

impl KubeCerts {
    /// The Secret [`SECRET`] in the operator's namespace.
    #[must_use]
    pub fn new(client: kube::Client, namespace: &str) -> Self {
        Self {
            api: Api::namespaced(client, namespace),
        }
    }
}

impl CertStore for KubeCerts {
    async fn get(&self) -> Result<Option<Stored>, StoreError> {
        let secret = self.api.get_opt(SECRET).await.map_err(failure)?;
        Ok(secret.map(|secret| Stored {
            material: secret
                .data
                .as_ref()
                .and_then(|data| data.get(STATE_KEY))
                .and_then(|state| serde_json::from_slice(&state.0).ok()),
            version: secret.metadata.resource_version.unwrap_or_default(),
        }))
    }

    async fn put(&self, version: Option<&str>, material: &Material) -> Result<(), StoreError> {
        let state = serde_json::to_vec(material).map_err(|error| StoreError::Other(error.to_string()))?;
        let data: BTreeMap<String, ByteString> = [
            (STATE_KEY, state),
            (BUNDLE_KEY, material.bundle().into_bytes()),
            (CERTIFICATE_KEY, material.leaf.certificate.clone().into_bytes()),
            (PRIVATE_KEY, material.leaf.key.pem().as_bytes().to_vec()),
        ]
        .into_iter()
        .map(|(key, value)| (key.to_owned(), ByteString(value)))
        .collect();

        let labels = [(
            holdfast_api::names::MANAGED_BY_LABEL.to_owned(),
            holdfast_api::names::MANAGED_BY.to_owned(),
        )];
        let secret = Secret {
            metadata: ObjectMeta {
                name: Some(SECRET.to_owned()),
                labels: Some(labels.into()),
                resource_version: version.map(str::to_owned),
                ..ObjectMeta::default()
            },
            data: Some(data),
            ..Secret::default()
        };

        let parameters = PostParams::default();
        match version {
            Some(_) => self.api.replace(SECRET, &parameters, &secret).await,
            None => self.api.create(&parameters, &secret).await,
        }
        .map(|_| ())
        .map_err(failure)
    }
}

fn failure(error: kube::Error) -> StoreError {
    if matches!(&error, kube::Error::Api(status) if status.code == 409) {
        StoreError::Conflict
    } else {
        StoreError::Other(error.to_string())
    }
}

#[cfg(test)]
#[path = "certs_tests.rs"]
mod tests;
