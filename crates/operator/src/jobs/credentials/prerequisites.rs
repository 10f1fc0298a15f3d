//! Checks that the Secrets, ServiceAccount, PVC and CA bundle that a Job needs to reach its repository exist.

use super::mirror::{SecretNamespaces, secret_namespaces};
use super::projection::ProjectionScope;
use super::{ca_bundle, projection};
use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::jobs::{StartError, blocked};
use holdfast_api::backend::{BackendSecret, Storage};
use holdfast_api::conditions::secret_forbidden;
use holdfast_api::names;
use holdfast_api::shared::ProjectionUse;
use holdfast_api::terminating::TerminatingPvc;
use holdfast_core::reasons::Reason;
use holdfast_runtime::read::find;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret, ServiceAccount};
use kube::Api;
use std::collections::{BTreeMap, BTreeSet};

/// Checks the prerequisites of a Job in `namespace` with uncached reads. Returns a version string that changes with the
/// Secrets and the CA bundle. For a repository with central movers, the operator's namespace is checked instead.
pub async fn check_prerequisites(
    ctx: &Context,
    repository: &RepositoryView,
    namespace: &str,
) -> Result<String, StartError> {
    check(ctx, repository, namespace, None).await
}

/// Like [`check_prerequisites`], for the Job of a SnapshotPolicy or Restore whose `spec.credentialProjection` is
/// `setting`. Returns which credentials the Job receives, if any.
pub async fn check_with_projection(
    ctx: &Context,
    repository: &RepositoryView,
    namespace: &str,
    setting: Option<&ProjectionUse>,
) -> Result<Option<ProjectionScope>, StartError> {
    let project = projection::scope(ctx, repository, namespace, setting).await?;
    check(ctx, repository, namespace, project).await?;
    Ok(project)
}

async fn check(
    ctx: &Context,
    repository: &RepositoryView,
    namespace: &str,
    project: Option<ProjectionScope>,
) -> Result<String, StartError> {
    crate::jobs::central::check_enabled(ctx, repository)?;
    let central = crate::jobs::central::namespace(ctx, repository);
    let namespace = central.unwrap_or(namespace);

    let credentials = if let Some(scope) = project {
        projection::check_allowed(ctx, repository)?;
        Credentials::read_projected(ctx, repository, namespace, scope).await
    } else {
        Credentials::read(ctx, repository, namespace).await
    };

    let version = match credentials {
        // The repository's owner expects copies, so the missing Helm value is the likelier mistake.
        Err(StartError::Blocked(missing))
            if missing.reason == Reason::MissingCredentialsSecret
                && repository.allows_projection
                && namespace != repository.job_namespace(&ctx.settings.namespace)
                && let Err(refusal) = projection::check_allowed(ctx, repository) =>
        {
            return Err(refusal.into());
        }
        read => read?.version,
    };

    let fallback = ca_bundle::fallback(ctx, repository);
    check_references(ctx, repository.storage(), namespace, fallback, version).await
}

/// Checks the Secret, PVC and CA bundle of storage other than the Job's repository.
pub async fn check_storage(ctx: &Context, storage: Storage<'_>, namespace: &str) -> Result<(), StartError> {
    if let Some(secret) = storage.secret() {
        Credentials::default()
            .load_backend(&ctx.api(namespace), secret)
            .await?;
    }
    check_references(ctx, storage, namespace, None, String::new())
        .await
        .map(drop)
}

/// Checks that a Secret has a value for each key, and returns its resourceVersion.
pub async fn require_secret(
    ctx: &Context,
    namespace: &str,
    name: &str,
    keys: &[&str],
) -> Result<String, StartError> {
    let mut credentials = Credentials::default();
    credentials.load(&ctx.api(namespace), name, keys).await?;
    Ok(credentials.version)
}

/// Checks a backend's PVC, ServiceAccount and CA bundle, and appends the resourceVersions of the last two to `version`.
async fn check_references(
    ctx: &Context,
    storage: Storage<'_>,
    namespace: &str,
    ca_fallback: Option<&str>,
    mut version: String,
) -> Result<String, StartError> {
    if let Some(name) = storage.service_account() {
        let account_version = require_service_account(ctx, namespace, name).await?;
        version = format!("{version}|{account_version}");
    }
    if let Some(name) = storage.pvc_name() {
        require_pvc(ctx, namespace, name, Reason::PvcNotFound).await?;
    }

    let Some(reference) = storage.ca_bundle() else {
        return Ok(version);
    };
    let ca_version = Box::pin(ca_bundle::read(ctx, reference, namespace, ca_fallback))
        .await?
        .version;
    Ok(format!("{version}|{ca_version}"))
}

/// Returns the resourceVersion of a ServiceAccount that exists and that an administrator has allowed. Otherwise the
/// author of a Repository could use the cloud permissions of any application in the namespace.
async fn require_service_account(ctx: &Context, namespace: &str, name: &str) -> Result<String, StartError> {
    let allowed = &ctx.settings.workload_identity_service_accounts;
    let message = if !allowed.iter().any(|account| account == name) {
        format!(
            "Jobs may not run as ServiceAccount {name}. Add the name to the Helm value \
             features.workloadIdentity.serviceAccountNames."
        )
    } else if let Some(account) = find(&ctx.api::<ServiceAccount>(namespace), name).await? {
        return Ok(account.metadata.resource_version.unwrap_or_default());
    } else {
        format!("ServiceAccount {namespace}/{name} does not exist. Create it and bind it to an IAM role.")
    };
    Err(blocked(Reason::ServiceAccountUnavailable, message))
}

/// Returns the PVC, unless it is missing or being deleted. Blocks if a deleted PVC still has its volume.
pub async fn find_live_pvc(
    ctx: &Context,
    namespace: &str,
    name: &str,
) -> Result<Option<PersistentVolumeClaim>, StartError> {
    let pvc = find(&ctx.api::<PersistentVolumeClaim>(namespace), name).await?;
    if let Some(terminating) = pvc.as_ref().and_then(TerminatingPvc::of) {
        return Err(blocked(Reason::PvcTerminating, terminating.to_string()));
    }
    Ok(pvc.filter(|pvc| pvc.metadata.deletion_timestamp.is_none()))
}

/// Like [`find_live_pvc`], but blocks with `reason` if there is no PVC.
pub async fn require_pvc(
    ctx: &Context,
    namespace: &str,
    name: &str,
    reason: Reason,
) -> Result<(), StartError> {
    if find_live_pvc(ctx, namespace, name).await?.is_some() {
        return Ok(());
    }

    let remedy = if reason == Reason::SourcePvcMissing {
        "If it had data, restore it or accept its loss. Otherwise create it"
    } else {
        "Create it"
    };
    let message = format!("PersistentVolumeClaim {namespace}/{name} does not exist. {remedy}.");
    Err(blocked(reason, message))
}

/// The Secret values that a mover reads. Deliberately not `Debug`, so that it cannot be logged.
#[derive(Default)]
pub struct Credentials {
    /// The password under its default key, and the backend's keys.
    pub data: BTreeMap<String, ByteString>,
    /// `namespace/name` of each Secret.
    pub sources: BTreeSet<String>,
    /// The concatenated resourceVersions.
    version: String,
}

impl Credentials {
    /// Reads the repository's Secrets for a Job in `namespace`. Blocks if one is missing, incomplete or forbidden.
    pub async fn read(
        ctx: &Context,
        repository: &RepositoryView,
        namespace: &str,
    ) -> Result<Self, StartError> {
        Self::read_in(ctx, repository, secret_namespaces(ctx, repository, namespace)).await
    }

    /// Reads the values of the projected Secret of a Job in `namespace`.
    pub(super) async fn read_projected(
        ctx: &Context,
        repository: &RepositoryView,
        namespace: &str,
        scope: ProjectionScope,
    ) -> Result<Self, StartError> {
        let originals = repository.job_namespace(&ctx.settings.namespace);
        let mut namespaces = secret_namespaces(ctx, repository, originals);

        if scope == ProjectionScope::Missing {
            let local = ctx.api::<Secret>(namespace);
            let password = &repository.spec.encryption.password_secret_ref;
            if find(&local, &password.name).await?.is_some() {
                namespaces.password = namespace;
            }
            if let Some(backend) = repository.storage().secret()
                && find(&local, &backend.reference.name).await?.is_some()
            {
                namespaces.backend = namespace;
            }
        }

        Self::read_in(ctx, repository, namespaces).await
    }

    async fn read_in(
        ctx: &Context,
        repository: &RepositoryView,
        namespaces: SecretNamespaces<'_>,
    ) -> Result<Self, StartError> {
        let mut all = Self::default();
        let api = ctx.api::<Secret>(namespaces.password);
        let password = &repository.spec.encryption.password_secret_ref;
        let mut data = all.load(&api, &password.name, &[&password.key]).await?;
        let value = data.remove(&password.key).unwrap_or_default();
        all.data.insert(names::PASSWORD_KEY.to_owned(), value);

        if let Some(secret) = repository.storage().secret() {
            let mut data = all.load_backend(&ctx.api(namespaces.backend), secret).await?;
            for key in [secret.required_keys, secret.optional_keys].concat() {
                all.data.extend(data.remove_entry(key));
            }
        }
        Ok(all)
    }

    /// Like [`Self::load`]. A backend without required keys needs one of its optional keys.
    async fn load_backend(
        &mut self,
        api: &Api<Secret>,
        secret: BackendSecret<'_>,
    ) -> Result<BTreeMap<String, ByteString>, StartError> {
        let name = &secret.reference.name;
        let data = self.load(api, name, secret.required_keys).await?;

        if secret.required_keys.is_empty() && !secret.optional_keys.iter().any(|key| has_value(&data, key)) {
            let namespace = api.namespace().unwrap_or_default();
            let keys = secret.optional_keys.join(" or ");
            let message = format!(
                "Secret {namespace}/{name} has no valid value for key {keys}. Add one with a non-empty value."
            );
            return Err(blocked(Reason::MissingCredentialsKey, message));
        }
        Ok(data)
    }

    /// Reads a Secret that must have a value for each required key, and notes its name and version.
    async fn load(
        &mut self,
        api: &Api<Secret>,
        name: &str,
        required: &[&str],
    ) -> Result<BTreeMap<String, ByteString>, StartError> {
        let namespace = api.namespace().unwrap_or_default();
        let source = format!("{namespace}/{name}");

        let secret = match find(api, name).await {
            Ok(Some(secret)) => secret,
            Ok(None) => {
                let keys = match required {
                    [] => "the backend's credentials".to_owned(),
                    keys => keys.join(" and "),
                };
                let message = format!("Secret {source} does not exist. Create it with {keys}.");
                return Err(blocked(Reason::MissingCredentialsSecret, message));
            }
            Err(kube::Error::Api(status)) if status.code == 403 => {
                let message = secret_forbidden(namespace, name, &status.message);
                return Err(blocked(Reason::SecretAccessDenied, message));
            }
            Err(error) => return Err(error.into()),
        };

        let data = secret.data.unwrap_or_default();
        if let Some(key) = required.iter().find(|key| !has_value(&data, key)) {
            let message = format!(
                "Secret {source} has no valid value for key {key}. Add the key with a non-empty value."
            );
            return Err(blocked(Reason::MissingCredentialsKey, message));
        }

        self.version.extend(secret.metadata.resource_version);
        self.sources.insert(source);
        Ok(data)
    }
}

fn has_value(data: &BTreeMap<String, ByteString>, key: &str) -> bool {
    data.get(key).is_some_and(|value| !value.0.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::Error;
    use axum::http::StatusCode;
    use serde_json::{Value, json};

    async fn load(code: u16, body: Value) -> Result<Result<String, Reason>, Error> {
        let response = (StatusCode::from_u16(code).unwrap(), axum::Json(body));
        let router = axum::Router::new().fallback(move || async move { response });
        let api = Api::namespaced(kube::Client::new(router, "a"), "a");
        let mut credentials = Credentials::default();
        match credentials.load(&api, "s", &["k"]).await {
            Ok(_) => Ok(Ok(credentials.version)),
            Err(StartError::Blocked(blocked)) => Ok(Err(blocked.reason)),
            Err(StartError::Failed(error)) => Err(error),
        }
    }

    #[tokio::test]
    async fn forbidden_secret_counts_as_missing_but_an_outage_is_an_error() {
        let status = |code: u16, reason: &str| json!({ "status": "Failure", "reason": reason, "code": code });
        let secret = |value| json!({ "metadata": { "resourceVersion": "7" }, "data": { "k": value } });
        assert_eq!(load(200, secret("eA==")).await.unwrap(), Ok("7".into()));
        assert_eq!(
            load(200, secret("")).await.unwrap(),
            Err(Reason::MissingCredentialsKey)
        );
        for (code, reason, expected) in [
            (403, "Forbidden", Reason::SecretAccessDenied),
            (404, "NotFound", Reason::MissingCredentialsSecret),
        ] {
            assert_eq!(load(code, status(code, reason)).await.unwrap(), Err(expected));
        }
        assert!(load(500, status(500, "InternalError")).await.is_err());
    }
}
