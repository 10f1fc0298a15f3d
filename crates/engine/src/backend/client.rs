//! The client through which a process reaches a Kopia repository in S3, Azure or Google Cloud.

use super::cloud::AzureContainer;
use super::listing::CheckedClient;
use super::read_timeout::ReadTimeout;
use super::{Error, Location};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::list::PaginatedListStore;
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt as _, RetryConfig};
use parking_lot::Mutex;
use serde_json::Value;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The age of a failed request up to which it is sent again. A retry reuses the signature, which expires after 15 minutes.
const RETRY_PERIOD: Duration = Duration::from_secs(10 * 60);

pub(super) static RUNTIME: LazyLock<io::Result<Runtime>> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(2).enable_all().build());
/// By their settings and credentials. A new one would parse the system's certificates, connect and obtain keys again.
static CLIENTS: Mutex<Vec<(Option<Value>, Client)>> = Mutex::new(Vec::new());

pub(crate) trait Store: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Store for T {}

#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) store: Arc<dyn Store>,
    /// Must run every request, because a connection ends with the runtime that opened it.
    pub(crate) runtime: &'static Runtime,
    azure: Option<AzureContainer>,
}

impl Client {
    /// Sends no request.
    pub(crate) fn of(at: &Location) -> Result<Self, Error> {
        let settings = at.kopia_config();
        let mut clients = CLIENTS.lock();
        if let Some((_, client)) = clients.iter().find(|(known, _)| *known == settings) {
            return Ok(client.clone());
        }

        let client = match at.cloud() {
            Some(cloud) => cloud.client()?,
            None => Self::new(at.s3_client()?, None)?,
        };
        clients.push((settings, client.clone()));
        Ok(client)
    }

    pub(super) fn new(store: impl Store, azure: Option<AzureContainer>) -> Result<Self, Error> {
        let (store, runtime) = (Arc::new(store), RUNTIME.as_ref()?);
        Ok(Self {
            store,
            runtime,
            azure,
        })
    }

    pub(crate) async fn delete(&self, key: &Path) -> object_store::Result<()> {
        let Some(container) = &self.azure else {
            return self.store.delete(key).await;
        };
        let deleted = container.delete(key).await;
        deleted.map_err(|source| object_store::Error::Generic {
            store: "Azure",
            source,
        })
    }
}

pub(super) fn options() -> ClientOptions {
    ClientOptions::new()
        // No total time suits a slow link. Downloads have a read timeout, and the mover ends an upload that stalls.
        .with_timeout_disabled()
        .with_connect_timeout(Duration::from_secs(15))
}

pub(super) fn retries() -> RetryConfig {
    RetryConfig {
        max_retries: 5,
        retry_timeout: RETRY_PERIOD,
        ..RetryConfig::default()
    }
}

/// An HTTP client that checks listings, and ends downloads that stall.
pub(super) fn http(options: &ClientOptions) -> object_store::Result<HttpClient> {
    let plain = ReqwestConnector::default().connect(options)?;
    Ok(HttpClient::new(CheckedClient(HttpClient::new(ReadTimeout(
        plain,
    )))))
}

/// Makes a store use an existing HTTP client.
#[derive(Debug)]
pub(super) struct Connector(pub(super) HttpClient);

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}
