//! Reads a BackupStore's S3 credentials and CA bundle from Secrets. Errors never include Secret values.

use super::bucket::Keys;
use super::reason::{StoreReason, Trouble};
use crate::quota::Account;
use holdfast_api::ledger::BackupStoreSpec;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;

/// Returns the credentials and the optional PEM CA bundle. Fails with [`StoreReason::SecretUnusable`] if a
/// Secret or key is missing or unreadable.
pub async fn read(account: &Account, spec: &BackupStoreSpec) -> Result<(Keys, Option<Vec<u8>>), Trouble> {
    let named = &spec.credentials;
    let secret = Named {
        namespace: named.namespace.as_deref().unwrap_or(&account.settings.namespace),
        name: &named.name,
    };
    let object = secret.get(account).await?;
    let keys = Keys {
        id: secret.text(&object, &named.access_key_id_key)?,
        secret: secret.text(&object, &named.secret_access_key_key)?,
    };
    let Some(bundle) = &spec.ca_bundle else {
        return Ok((keys, None));
    };
    let secret = Named {
        namespace: bundle.namespace.as_deref().unwrap_or(&account.settings.namespace),
        name: &bundle.name,
    };
    let object = secret.get(account).await?;
    Ok((keys, Some(secret.bytes(&object, &bundle.key)?)))
}

struct Named<'a> {
    namespace: &'a str,
    name: &'a str,
}

impl Named<'_> {
    fn trouble(&self, what: &str) -> Trouble {
        let Self { namespace, name } = self;
        Trouble::new(
            StoreReason::SecretUnusable,
            format!("Secret {namespace}/{name} {what}"),
        )
    }

    async fn get(&self, account: &Account) -> Result<Secret, Trouble> {
        let api: Api<Secret> = Api::namespaced(account.client.clone(), self.namespace);
        match api.get_opt(self.name).await {
            Ok(Some(secret)) => Ok(secret),
            Ok(None) => Err(self.trouble("not found: create it or fix its name in the BackupStore spec")),
            Err(error) => Err(self.trouble(&format!("cannot be read: {error}"))),
        }
    }

    fn bytes(&self, secret: &Secret, key: &str) -> Result<Vec<u8>, Trouble> {
        secret
            .data
            .as_ref()
            .and_then(|data| data.get(key))
            .map(|value| value.0.clone())
            .filter(|value| !value.is_empty())
            .ok_or_else(|| {
                self.trouble(&format!(
                    "has no value for key {key}: add it or set another key in the BackupStore spec"
                ))
            })
    }

    fn text(&self, secret: &Secret, key: &str) -> Result<String, Trouble> {
        let bytes = self.bytes(secret, key)?;
        String::from_utf8(bytes)
            .map(|text| text.trim().to_owned())
            .map_err(|_| self.trouble(&format!("has a value for key {key} that is not valid UTF-8")))
    }
}
