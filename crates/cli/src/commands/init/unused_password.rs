//! Recognizes a password Secret on which no backup can depend, so that a corrected `init` may replace it.
//!
//! That is the case only if `init` created the Secret for a Repository that has not connected since. Any other Secret
//! may hold the only copy of the password of earlier backups.

use anyhow::Result;
use holdfast_api::{Repository, names};
use holdfast_core::jobs::short_hash;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, Preconditions};

use super::secrets;
use super::target::Target;
use crate::client::connect::{Connection, scoped};
use crate::client::objects;

/// Records on the Repository that `init` created the Secret for it.
pub fn record(repository: &mut Repository, secret: &Secret) {
    let uid = secret.uid().unwrap_or_default();
    repository
        .annotations_mut()
        .insert(names::PASSWORD_SECRET_UID.to_owned(), uid);
}

/// Whether the Secret has never opened a repository. `all` are the repositories that may use it.
pub fn is_unused(secret: &Secret, all: &[Repository]) -> bool {
    let name = secret.name_any();
    let users: Vec<_> = all
        .iter()
        .filter(|repository| repository.spec.encryption.password_secret_ref.name == name)
        .collect();
    let [only] = users.as_slice() else { return false };
    let recorded = only.annotations().get(names::PASSWORD_SECRET_UID);
    !super::has_connected(only) && recorded.is_some() && recorded == secret.metadata.uid.as_ref()
}

/// Returns the Repository's password Secret if it is unused and its value `is_outdated`.
pub async fn find(
    connection: &Connection,
    target: &Target,
    repository: Option<&Repository>,
    is_outdated: impl Fn(&[u8]) -> bool,
) -> Result<Option<Secret>> {
    let Some(repository) = repository else {
        return Ok(None);
    };

    let reference = &repository.spec.encryption.password_secret_ref;
    let secret = objects::find::<Secret>(connection, &reference.name).await?;
    let all = target.secret_users(connection).await?;
    Ok(
        secret
            .filter(|secret| is_unused(secret, &all) && is_outdated(secrets::value(secret, &reference.key))),
    )
}

/// The name of the Secret that replaces `old`. The name must change, because a kubelet gives new pods its cached copy
/// of an immutable Secret until no pod on the node uses that name.
pub fn replacement_name(repository: &str, old: &Secret) -> String {
    format!(
        "{repository}-password-{}",
        short_hash(&old.uid().unwrap_or_default())
    )
}

/// Deletes the Secret, unless the Repository still refers to it because it has connected in the meantime.
pub async fn delete(connection: &Connection, secret: &Secret, repository: &Repository) -> Result<()> {
    if repository.spec.encryption.password_secret_ref.name == secret.name_any() {
        return Ok(());
    }

    let namespace = Some(connection.namespace.as_str());
    let params = DeleteParams::default().preconditions(Preconditions {
        uid: secret.uid(),
        resource_version: None,
    });
    let deleted = scoped::<Secret>(connection, namespace)
        .delete(&secret.name_any(), &params)
        .await;
    deleted
        .map(drop)
        .map_err(|error| objects::failed("delete", "secrets", namespace, error))
}
