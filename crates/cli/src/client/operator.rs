//! Reads Helm values from the operator's Deployment.

use k8s_openapi::api::apps::v1::Deployment;

/// Name of the operator's Deployment as the chart installs it.
pub const DEPLOYMENT: &str = "holdfast-operator";

/// Whether the operator's Deployment has the Helm value `deletions.paused`.
pub fn is_paused(deployment: &Deployment) -> bool {
    is_enabled(deployment, "HOLDFAST_DELETIONS_PAUSED")
}

/// Whether the operator's Deployment has the Helm value `quota.enforcement`.
pub fn enforces_quota(deployment: &Deployment) -> bool {
    is_enabled(deployment, "HOLDFAST_QUOTA_ENFORCEMENT")
}

/// Whether the operator's Deployment has the Helm value `features.credentialProjection.enabled`.
pub fn projects_credentials(deployment: &Deployment) -> bool {
    is_enabled(deployment, "HOLDFAST_CREDENTIAL_PROJECTION")
}

/// Whether the operator's Deployment has the Helm value `features.centralMovers.enabled`.
pub fn has_central_movers(deployment: &Deployment) -> bool {
    is_enabled(deployment, "HOLDFAST_CENTRAL_MOVERS")
}

/// The command that changes Helm values of the release in `namespace` with `flags`. `note` becomes a shell comment.
pub fn upgrade_command(namespace: &str, flags: &str, note: &str) -> String {
    format!("{}  # {note}", upgrade_line(namespace, flags))
}

/// Like [`upgrade_command`], without a comment.
pub fn upgrade_line(namespace: &str, flags: &str) -> String {
    format!("helm upgrade holdfast CHART -n {namespace} --reuse-values --wait {flags}")
}

fn is_enabled(deployment: &Deployment, name: &str) -> bool {
    env_value(deployment, name) == Some("true")
}

/// The value of an environment variable of the operator.
fn env_value<'a>(deployment: &'a Deployment, name: &str) -> Option<&'a str> {
    let pod = deployment.spec.as_ref()?.template.spec.as_ref()?;
    pod.containers
        .iter()
        .flat_map(|container| container.env.iter().flatten())
        .find(|variable| variable.name == name)?
        .value
        .as_deref()
}

/// Whether the operator's Deployment has the Helm values that allow hooks in `namespace`.
pub fn runs_hooks(deployment: &Deployment, namespace: &str) -> bool {
    let list = env_value(deployment, "HOLDFAST_HOOK_NAMESPACES").unwrap_or_default();
    list.split(',')
        .any(|allowed| allowed == "*" || allowed == namespace)
}
