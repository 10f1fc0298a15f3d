//! Checks the current user's RBAC permissions before a quota change, so that errors can name the missing one.

use anyhow::{Result, anyhow};
use holdfast_api::names;
use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use k8s_openapi::api::authorization::v1::ResourceAttributes;
use kube::Api;
use kube::api::PostParams;

use crate::client::connect::{Connection, RequestInfo};

/// An RBAC verb on a resource in the ledger API group.
#[derive(Debug, Clone, Copy)]
pub struct Permission {
    /// `write-off`, `patch`.
    pub verb: &'static str,
    /// Plural resource name.
    pub plural: &'static str,
    /// The subresource, such as `status`.
    pub subresource: Option<&'static str>,
}

impl Permission {
    fn resource(&self) -> String {
        let subresource = self
            .subresource
            .map(|name| format!("/{name}"))
            .unwrap_or_default();
        format!("{}.{}{subresource}", self.plural, names::LEDGER_GROUP)
    }
}

/// The current username, from a SelfSubjectReview.
pub async fn username(connection: &Connection) -> Result<String> {
    let api: Api<SelfSubjectReview> = Api::all(connection.client.clone());
    let request = RequestInfo {
        verb: "create",
        plural: "selfsubjectreviews",
        name: None,
        namespace: None,
    };
    let review = api
        .create(&PostParams::default(), &SelfSubjectReview::default())
        .await
        .map_err(|error| request.failed(error))?;

    review
        .status
        .and_then(|status| status.user_info)
        .and_then(|user| user.username)
        .ok_or_else(|| {
            anyhow!(
                "cannot determine your username: the SelfSubjectReview returned none; nothing was changed"
            )
        })
}

/// Fails with the first permission that the user lacks on the object `name`.
pub async fn require_permissions(
    connection: &Connection,
    action: &str,
    name: &str,
    permissions: &[Permission],
) -> Result<()> {
    let permissions = permissions.iter().map(|permission| {
        let attributes = ResourceAttributes {
            group: Some(names::LEDGER_GROUP.to_owned()),
            resource: Some(permission.plural.to_owned()),
            subresource: permission.subresource.map(str::to_owned),
            name: Some(name.to_owned()),
            verb: Some(permission.verb.to_owned()),
            ..ResourceAttributes::default()
        };
        (attributes, missing(action, name, *permission))
    });
    connection.require_permissions(permissions).await
}

/// The error message for a missing permission.
pub fn missing(action: &str, name: &str, permission: Permission) -> String {
    format!(
        "cannot {action}: you lack the verb {} on {} {name}. Ask a cluster administrator to run the \
         command or to grant you the ClusterRole holdfast-accountant:\n  kubectl create \
         clusterrolebinding backup-accountants --clusterrole=holdfast-accountant --user=YOU",
        permission.verb,
        permission.resource(),
    )
}
