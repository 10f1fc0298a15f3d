//! Holdfast's own clients of Azure Blob Storage and Google Cloud Storage.
//!
//! Each always gets a key, because without one it would ask the node's metadata server.

use super::Error;
use super::checksum::WithChecksum;
use super::client::{self, Client, Connector};
use crate::Password;
use object_store::azure::{AzureAuthorizer, AzureConfigKey, AzureCredentialProvider, MicrosoftAzureBuilder};
use object_store::client::{HttpClient, HttpRequest, HttpRequestBody};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use reqwest::{Method, StatusCode, Url};
use serde_json::{Value, json};
use std::sync::Arc;

#[derive(Debug, Clone)]
pub(super) enum Cloud {
    Azure {
        account: String,
        container: String,
        /// A SAS token, or else the account's key.
        secret: Password,
        is_sas: bool,
    },
    Gcs {
        bucket: String,
        /// The JSON key of a service account.
        key: Password,
    },
}

impl Cloud {
    /// Implements [`super::Location::kopia_config`] (kopia's `azure.Options` and `gcs.Options`).
    pub(super) fn kopia_config(&self, prefix: &str) -> Option<Value> {
        Some(match self {
            Self::Azure {
                account,
                container,
                secret,
                is_sas,
            } => json!({ "type": "azureBlob", "config": {
                "storageAccount": account,
                "container": container,
                "prefix": prefix,
                (if *is_sas { "sasToken" } else { "storageKey" }): secret.expose(),
            } }),
            Self::Gcs { bucket, key } => json!({ "type": "gcs", "config": {
                "bucket": bucket,
                "prefix": prefix,
                "credentials": serde_json::from_str::<Value>(key.expose()).ok()?,
            } }),
        })
    }

    pub(super) fn client(&self) -> Result<Client, Error> {
        let inner = client::http(&client::options())?;
        match self {
            Self::Azure {
                account,
                container,
                secret,
                is_sas,
            } => {
                let kind = if *is_sas {
                    AzureConfigKey::SasKey
                } else {
                    AzureConfigKey::AccessKey
                };
                let store = MicrosoftAzureBuilder::new()
                    .with_account(account)
                    .with_container_name(container)
                    .with_config(kind, secret.expose())
                    .with_http_connector(Connector(inner.clone()))
                    .with_retry(client::retries())
                    .build()?;
                let container = AzureContainer {
                    http: inner,
                    credentials: Arc::clone(store.credentials()),
                    account: account.clone(),
                    name: container.clone(),
                };
                Client::new(store, Some(container))
            }
            Self::Gcs { bucket, key } => {
                // Unlike kopia, the client would obey fields that name another server or turn off authentication.
                let mut key: serde_json::Map<_, _> = serde_json::from_str(key.expose())?;
                key.retain(|name, _| {
                    matches!(name.as_str(), "client_email" | "private_key" | "private_key_id")
                });

                let builder = GoogleCloudStorageBuilder::new()
                    .with_bucket_name(bucket)
                    .with_service_account_key(Value::from(key).to_string())
                    .with_http_connector(Connector(HttpClient::new(WithChecksum { inner, signer: None })))
                    .with_disable_bulk_delete(true)
                    .with_retry(client::retries());
                Client::new(builder.build()?, None)
            }
        }
    }
}

/// Deletes with a plain request, as kopia does. `object_store` sends a batch, which Azurite refuses with a SAS token.
#[derive(Clone)]
pub(super) struct AzureContainer {
    http: HttpClient,
    credentials: AzureCredentialProvider,
    account: String,
    name: String,
}

impl AzureContainer {
    /// A missing blob is no error.
    pub(super) async fn delete(&self, key: &Path) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let mut url = Url::parse(&format!("https://{}.blob.core.windows.net", self.account))?;
        url.path_segments_mut()
            .map_err(|()| "the account's name is invalid")?
            .push(&self.name)
            .extend(key.parts());

        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = Method::DELETE;
        *request.uri_mut() = url.as_str().parse()?;
        let credential = self.credentials.get_credential().await?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;

        let (head, body) = self.http.execute(request).await?.into_parts();
        if head.status.is_success() || head.status == StatusCode::NOT_FOUND {
            return Ok(());
        }
        // These are the words of `object_store`, which `diagnosis` recognizes.
        let body = String::from_utf8_lossy(&body.bytes().await?).into_owned();
        Err(format!("Server returned non-2xx status code: {}: {body}", head.status).into())
    }
}
