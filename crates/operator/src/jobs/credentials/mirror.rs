//! Copies a ClusterRepository's credentials into the operator's namespace if its Secrets are elsewhere, because a pod
//! can mount only Secrets of its own namespace.
//!
//! The copy is refreshed before each Job and garbage-collected with the ClusterRepository. Jobs in tenant namespaces
//! never use it; see [`super::projection`].

use super::prerequisites::Credentials;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::{Mover, Owner, StartError, blocked, managed_metadata};
use holdfast_core::reasons::Reason;
use holdfast_runtime::write::WriteError;
use k8s_openapi::api::core::v1::Secret;
use kube::api::Patch;
use serde_json::json;

/// The namespaces from which a repository's Secrets are read.
pub(crate) struct SecretNamespaces<'a> {
    pub password: &'a str,
    pub backend: &'a str,
}

/// The namespaces of the password Secret and the backend Secret for a Job in `namespace`. The references'
/// namespaces apply only to a ClusterRepository in the operator's namespace; other Jobs use local Secrets.
pub(crate) fn secret_namespaces<'a>(
    ctx: &Context,
    view: &'a RepositoryView,
    namespace: &'a str,
) -> SecretNamespaces<'a> {
    if view.key.namespace().is_some() || namespace != ctx.settings.namespace {
        return SecretNamespaces {
            password: namespace,
            backend: namespace,
        };
    }

    let configured = view.spec.encryption.password_secret_ref.namespace.as_deref();
    let password = configured.filter(|name| !name.is_empty()).unwrap_or(namespace);
    let backend = view
        .storage()
        .secret()
        .and_then(|secret| secret.reference.namespace.as_deref());

    SecretNamespaces {
        password,
        backend: backend.filter(|name| !name.is_empty()).unwrap_or(password),
    }
}

/// The name of the copy, if a Job in `namespace` needs one.
pub(crate) fn name(ctx: &Context, view: &RepositoryView, namespace: &str) -> Option<String> {
    let sources = secret_namespaces(ctx, view, namespace);
    (sources.password != namespace || sources.backend != namespace)
        .then(|| format!("holdfast-credentials-{}", view.uid()))
}

/// Creates or refreshes the copy that the mover mounts.
pub(crate) async fn apply(ctx: &Context, mover: &Mover) -> Result<(), StartError> {
    if mover.project_credentials.is_some() {
        return Ok(());
    }
    let Some(name) = &mover.mirror else {
        return Ok(());
    };

    let namespace = &ctx.settings.namespace;
    let mut metadata = managed_metadata(namespace, name);
    metadata.owner_references = Some(vec![Owner::repository(ctx, &mover.repository).reference()]);
    let secret = Secret {
        metadata,
        data: Some(Credentials::read(ctx, &mover.repository, namespace).await?.data),
        ..Secret::default()
    };

    let api = ctx.api::<Secret>(namespace);
    let mut written = ctx.writer.create(&api, &secret).await.map(drop);
    if matches!(written, Err(WriteError::Conflict)) {
        let mut data = json!(secret.data);
        if let Some(original) = mover.repository.storage().secret() {
            // A null removes an optional key that the original no longer has.
            for key in original.optional_keys {
                data[*key] = data[*key].take();
            }
        }
        let patch = Patch::Merge(json!({ "data": data }));
        written = ctx.writer.patch_unversioned(&api, name, &patch).await.map(drop);
    }

    match written.map_err(Error::from) {
        Err(error) if error.is_rejection() => {
            tracing::warn!(namespace, name, %error, "cannot copy the repository credentials");
            let message = format!(
                "Cannot copy the repository credentials to Secret {namespace}/{name}: {error}. If the Helm value \
                 rbac.secrets is set, move the repository's Secrets to namespace {namespace}."
            );
            Err(blocked(Reason::SecretAccessDenied, message))
        }
        result => Ok(result?),
    }
}
