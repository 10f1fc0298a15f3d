//! Settings and status of kopia's web UI, which the operator can run for a repository (`spec.server`).

use crate::mover::{MoverDefaults, MoverResources};
use crate::shared::LocalRef;
use k8s_openapi::api::core::v1::{PodSecurityContext, SecurityContext};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

/// kopia's web UI.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Server {
    /// Namespace of the Deployment and Service. ClusterRepository only. Defaults to the operator's namespace.
    #[schemars(length(min = 1, max = 63))]
    pub namespace: Option<String>,
    /// Login. Set at most one field. Defaults to `generate`.
    pub auth: Option<ServerAuth>,
    /// Opens the repository read-only. Otherwise UI users can delete backups without deletion protection.
    #[serde(default)]
    pub read_only: bool,
    /// Service settings.
    pub service: Option<ServerService>,
    /// Overrides `moverDefaults.resources`.
    pub resources: Option<MoverResources>,
    /// Overrides `moverDefaults.securityContext`.
    pub security_context: Option<SecurityContext>,
    /// Overrides `moverDefaults.podSecurityContext`.
    pub pod_security_context: Option<PodSecurityContext>,
}

impl Server {
    /// The pod settings that override the repository's `moverDefaults`.
    #[must_use]
    pub fn pod_settings(&self) -> MoverDefaults {
        let Self {
            resources,
            security_context,
            pod_security_context,
            // Read by the server controller.
            namespace: _,
            auth: _,
            read_only: _,
            service: _,
        } = self.clone();
        MoverDefaults {
            resources,
            security_context,
            pod_security_context,
            ..MoverDefaults::default()
        }
    }
}

/// Login of the web UI.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ServerAuth {
    /// Stores a random password in the Secret `<repository>-kopia-ui-auth`.
    pub generate: Option<GeneratedLogin>,
    /// Reads the login from a Secret in the UI's namespace.
    pub secret_ref: Option<LoginSecretRef>,
    /// Requires no login.
    pub insecure: Option<NoLogin>,
}

/// A login with a generated password.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GeneratedLogin {
    /// Defaults to `kopia`.
    #[schemars(length(min = 1, max = 253))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub username: Option<String>,
}

/// A login stored in a Secret.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LoginSecretRef {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Defaults to `username`.
    pub username_key: Option<String>,
    /// Defaults to `password`.
    pub password_key: Option<String>,
}

/// Access without a login.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NoLogin {
    /// Must be true: every client that reaches the Service can read all backups.
    #[serde(default)]
    pub acknowledge_insecure: bool,
}

/// The Service of the web UI.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ServerService {
    /// ClusterIP (default), NodePort or LoadBalancer.
    #[serde(rename = "type")]
    #[schemars(regex(pattern = r"^(ClusterIP|NodePort|LoadBalancer)$"))]
    pub type_: Option<String>,
    /// Defaults to 51515.
    #[schemars(range(min = 1, max = 65_535))]
    pub port: Option<u16>,
    /// Annotations of the Service.
    pub annotations: Option<BTreeMap<String, String>>,
}

/// Location of the web UI.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ServerStatus {
    /// `host:port` of the Service.
    pub endpoint: Option<String>,
    /// Namespace of the Deployment and Service.
    pub namespace: Option<String>,
    /// Generate, SecretRef or Insecure.
    pub auth_mode: Option<String>,
    /// Secret with the generated login.
    pub generated_secret_ref: Option<LocalRef>,
}
