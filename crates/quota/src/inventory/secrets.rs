//! Reads a BackupStore's S3 credentials and CA bundle from Secrets. Errors never include Secret values.

use super::bucket::Credentials;
use super::reason::ListingError;
use crate::QuotaContext;
use holdfast_api::conditions::secret_forbidden;
use holdfast_api::ledger::BackupStoreSpec;
use holdfast_core::reasons::Reason;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;

/// Reads the store's access key.
///
/// # Errors
///
/// If the Secret or one of its keys is missing or unreadable.
pub async fn credentials(ctx: &QuotaContext, spec: &BackupStoreSpec) -> Result<Credentials, ListingError> {
    let credentials = &spec.credentials;
    let secret = SecretRef {
        namespace: credentials
            .namespace
            .as_deref()
            .unwrap_or(&ctx.settings.namespace),
        name: &credentials.name,
    };
    let object = secret.get(ctx).await?;

    let keys = spec.credential_keys(|key| object.data.as_ref().is_some_and(|data| data.contains_key(key)));
    Ok(Credentials {
        id: secret.text(&object, keys.id)?,
        secret: secret.text(&object, keys.secret)?,
    })
}

/// Reads the store's CA bundle in PEM format, if the spec names one.
///
/// # Errors
///
/// If the Secret or its key is missing or unreadable.
pub async fn ca_bundle(ctx: &QuotaContext, spec: &BackupStoreSpec) -> Result<Option<Vec<u8>>, ListingError> {
    let Some(bundle) = &spec.ca_bundle else {
        return Ok(None);
    };

    let secret = SecretRef {
        namespace: bundle.namespace.as_deref().unwrap_or(&ctx.settings.namespace),
        name: &bundle.name,
    };
    let object = secret.get(ctx).await?;
    Ok(Some(secret.text(&object, &bundle.key)?.into()))
}

struct SecretRef<'a> {
    namespace: &'a str,
    name: &'a str,
}

impl SecretRef<'_> {
    fn unusable(&self, reason: Reason, problem: &str) -> ListingError {
        let Self { namespace, name } = self;
        ListingError::new(reason, format!("Secret {namespace}/{name} {problem}"))
    }

    async fn get(&self, ctx: &QuotaContext) -> Result<Secret, ListingError> {
        let api: Api<Secret> = Api::namespaced(ctx.client.clone(), self.namespace);
        api.get(self.name).await.map_err(|error| self.read_failed(&error))
    }

    fn read_failed(&self, error: &kube::Error) -> ListingError {
        if let kube::Error::Api(status) = error {
            if status.code == 404 {
                return self.unusable(
                    Reason::MissingCredentialsSecret,
                    "does not exist: create it or fix its name in the BackupStore spec",
                );
            }
            if status.code == 403 {
                let message = secret_forbidden(self.namespace, self.name, &status.message);
                return ListingError::new(Reason::SecretAccessDenied, message);
            }
        }

        self.unusable(
            Reason::OperationFailed,
            &format!("cannot be read: {error}; the listing will be retried"),
        )
    }

    fn bytes(&self, secret: &Secret, key: &str) -> Result<Vec<u8>, ListingError> {
        secret
            .data
            .as_ref()
            .and_then(|data| data.get(key))
            .map(|value| value.0.clone())
            .filter(|value| !value.is_empty())
            .ok_or_else(|| {
                let problem = format!(
                    "has no valid value for key {key}: add the key or set another key in the BackupStore spec"
                );
                self.unusable(Reason::MissingCredentialsKey, &problem)
            })
    }

    fn text(&self, secret: &Secret, key: &str) -> Result<String, ListingError> {
        let bytes = self.bytes(secret, key)?;
        holdfast_protocol::text::decode(&bytes)
            .map(|text| text.trim().to_owned())
            .map_err(|_| {
                self.unusable(
                    Reason::MissingCredentialsKey,
                    &format!("has no valid value for key {key}: the value must be UTF-8"),
                )
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::core::Status;

    #[test]
    fn read_failure_has_the_reason_for_its_cause() {
        let secret = SecretRef {
            namespace: "ops",
            name: "keys",
        };
        for (code, reason, text) in [
            (404, Reason::MissingCredentialsSecret, "does not exist"),
            (403, Reason::SecretAccessDenied, "server cause"),
            (503, Reason::OperationFailed, "server cause"),
        ] {
            let status = Status::failure("server cause", "Any").with_code(code);
            let error = secret.read_failed(&kube::Error::Api(status.boxed()));
            assert_eq!(error.reason, reason);
            assert!(error.message.contains(text), "{error}");
        }
    }
}
