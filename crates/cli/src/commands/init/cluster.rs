//! `init --cluster`: decides how a ClusterRepository serves the namespaces, and says who can then read its keys.
//!
//! The Secrets stay in the operator's namespace. Only the operator copies them (`docs/design/plugin.md#whole-cluster`).

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_api::repository::{
    AllowedNamespaces, ClusterRepositorySpec, Execution, ExecutionMode, ProjectionGrant,
};
use holdfast_api::{ClusterRepository, Repository, RepositorySpec, names};
use holdfast_core::command::Command;
use holdfast_core::units;
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt as _;

use crate::client::connect::Connection;
use crate::client::{objects, operator};
use crate::recovery;

pub const DEFAULT_NAME: &str = "shared";

const PROJECTION_VALUE: &str = "features.credentialProjection.enabled";
const CENTRAL_VALUE: &str = "features.centralMovers.enabled";
const PROJECTION_EFFECT: &str = "works with all storage, but every namespace's users can read all backups";
const CENTRAL_EFFECT: &str = "keeps the keys from tenants, but needs CSI snapshots and has no rollback";

#[derive(Debug, clap::Args)]
pub struct ClusterFlags {
    /// Create a ClusterRepository for all namespaces. MODE is needed only if the operator enables both modes.
    #[arg(long, num_args = 0..=1, require_equals = true, value_name = "MODE")]
    pub cluster: Option<Option<Mode>>,
    /// Namespace of the operator, which holds the Secrets of a ClusterRepository.
    #[arg(long, value_name = "NAMESPACE", default_value = names::OPERATOR_NAMESPACE, requires = "cluster")]
    pub operator_namespace: String,
}

/// How the Jobs of a namespace get the keys of a ClusterRepository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// The operator copies the keys to a namespace while a Job runs there.
    Projection,
    /// All Jobs run in the operator's namespace.
    Central,
}

impl Mode {
    /// `None` if each namespace needs its own copies of the Secrets.
    pub fn of(repository: &ClusterRepository) -> Option<Self> {
        let spec = &repository.spec;
        if spec.execution.as_ref().and_then(|execution| execution.mode) == Some(ExecutionMode::Central) {
            return Some(Self::Central);
        }

        let grant = spec.credential_projection.as_ref();
        grant
            .is_some_and(|grant| grant.allowed)
            .then_some(Self::Projection)
    }

    /// The `requested` mode, or else the only one that the operator in `namespace` enables.
    ///
    /// # Errors
    /// With the Helm command if the operator lacks the mode, and with the choices if there are two.
    pub fn choose(requested: Option<Self>, deployment: &Deployment, namespace: &str) -> Result<Self> {
        let candidates = match requested {
            Some(mode) => vec![mode],
            None => vec![Self::Projection, Self::Central],
        };
        let mut enabled = candidates.clone();
        enabled.retain(|mode| mode.is_enabled(deployment));

        match enabled.as_slice() {
            [only] => Ok(*only),
            [] => {
                let commands = candidates
                    .iter()
                    .map(|mode| format!("\n    {}", mode.enable_command(namespace)));
                bail!(
                    "the operator cannot share a repository between namespaces in this way yet, so nothing was \
                     changed. Enable one feature, with the CHART that you installed, and run init again:{}",
                    commands.collect::<String>()
                )
            }
            _ => bail!(
                "the operator enables two ways to share a repository. {}",
                Self::choices()
            ),
        }
    }

    fn is_enabled(self, deployment: &Deployment) -> bool {
        match self {
            Self::Projection => operator::projects_credentials(deployment),
            Self::Central => operator::has_central_movers(deployment),
        }
    }

    /// The Helm command that enables the mode for the operator in `namespace`.
    fn enable_command(self, namespace: &str) -> String {
        match self {
            Self::Projection => operator::upgrade_command(
                namespace,
                &format!("--set {PROJECTION_VALUE}=true"),
                PROJECTION_EFFECT,
            ),
            Self::Central => {
                operator::upgrade_command(namespace, &format!("--set {CENTRAL_VALUE}=true"), CENTRAL_EFFECT)
            }
        }
    }

    /// Asks the user to name the mode.
    pub fn choices() -> String {
        format!(
            "Choose one:\n    --cluster=projection  {PROJECTION_EFFECT}\n    --cluster=central     {CENTRAL_EFFECT}"
        )
    }

    /// The fields that a ClusterRepository for all namespaces adds to those of a Repository.
    pub fn sharing(self) -> ClusterRepositorySpec {
        let mut spec = ClusterRepositorySpec {
            allowed_namespaces: AllowedNamespaces {
                all: Some(true),
                ..AllowedNamespaces::default()
            },
            ..ClusterRepositorySpec::default()
        };

        match self {
            Self::Projection => spec.credential_projection = Some(ProjectionGrant { allowed: true }),
            Self::Central => {
                spec.execution = Some(Execution {
                    mode: Some(ExecutionMode::Central),
                });
            }
        }
        spec
    }
}

/// The sharing fields of the `old` ClusterRepository, or else those for the mode that the operator enables.
///
/// # Errors
/// If `requested` differs from the mode of `old`, because a switch affects existing policies and who has the keys.
pub async fn sharing(
    connection: &Connection,
    requested: Option<Mode>,
    old: Option<&ClusterRepository>,
) -> Result<ClusterRepositorySpec> {
    if let Some(old) = old {
        ensure!(
            requested.is_none() || requested == Mode::of(old),
            "ClusterRepository {0} exists with another mode, so nothing was changed. To switch, follow the guide \
             \"Share a repository without sharing its keys\". If no policy uses it yet, delete it and run init \
             again:\n    kubectl delete kopiacrepo/{0}",
            old.name_any()
        );
        return Ok(old.spec.clone());
    }

    let namespace = &connection.namespace;
    let deployment = objects::find::<Deployment>(connection, operator::DEPLOYMENT).await?;
    let deployment = deployment.with_context(|| {
        format!(
            "the operator is not in namespace {namespace}: install the chart, or add --operator-namespace"
        )
    })?;
    Ok(Mode::choose(requested, &deployment, namespace)?.sharing())
}

/// Adds the settings that a repository of many namespaces needs. `namespace` holds its Secrets.
///
/// # Errors
/// If the repository is on a PVC that the Jobs of other namespaces would have to mount.
pub fn adapt(spec: &mut RepositorySpec, mode: Option<Mode>, namespace: &str) -> Result<()> {
    ensure!(
        mode != Some(Mode::Projection) || spec.backend.storage().pvc_name().is_none(),
        "a PVC serves only the Jobs of its own namespace: use nfs://SERVER/PATH or a bucket for all namespaces"
    );
    spec.encryption.password_secret_ref.namespace = Some(namespace.to_owned());
    Ok(())
}

/// Says who can read the keys, whose Secrets are in `namespace`.
pub fn key_holders(mode: Option<Mode>, namespace: &str) -> String {
    match mode {
        Some(Mode::Projection) => "Holdfast copies the password and the storage credentials to a namespace while a \
            Job runs there. Anyone with the role edit in a namespace that may use the repository can obtain these keys, \
            and with them read and delete the backups of all namespaces. To limit the namespaces, edit \
            spec.allowedNamespaces."
            .to_owned(),
        Some(Mode::Central) => format!(
            "All Jobs run in namespace {namespace}. Only users who can read Secrets or create pods there can obtain \
             the password and the storage credentials."
        ),
        None => "Each namespace needs its own copies of the Secrets. Anyone who can read those can read and delete \
            the backups of all namespaces."
            .to_owned(),
    }
}

/// Says whether to recover or to protect. On an empty cluster, the backups have no Snapshot objects yet.
pub async fn next_step(connection: &Connection, repository: &Repository) -> Result<String> {
    let snapshots = objects::list(connection, None, None).await?;
    let pvcs = objects::list(connection, None, None).await?;
    let status = repository.status.as_ref();
    let catalog = status.and_then(|status| status.catalog.as_ref());
    let lacks_namespaces = catalog.is_some_and(|catalog| !catalog.unplaced_namespaces.is_empty());
    let count = status.and_then(|status| status.storage_stats.as_ref()?.snapshot_count);

    Ok(match count {
        Some(count @ 1..) if lacks_namespaces || !recovery::missing::find(&snapshots, &pvcs).is_empty() => {
            format!(
                "The repository has {}. To bring back the missing namespaces and PVCs:\n    {}",
                units::count(count, "backup"),
                Command::new("restore --all").all_namespaces()
            )
        }
        Some(_) | None => format!(
            "To back up every PVC:\n    {}",
            Command::new("protect --all").all_namespaces()
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn choose(requested: Option<Mode>, enabled: &[&str]) -> Result<Mode> {
        let variables = enabled
            .iter()
            .map(|name| json!({ "name": name, "value": "true" }));
        let container = json!({ "name": "operator", "env": variables.collect::<Vec<_>>() });
        let spec = json!({ "selector": {}, "template": { "spec": { "containers": [container] } } });
        let deployment = serde_json::from_value(json!({ "metadata": {}, "spec": spec })).unwrap();
        Mode::choose(requested, &deployment, "ops")
    }

    #[test]
    fn mode_is_one_that_the_operator_enables_and_is_never_guessed() {
        let both = ["HOLDFAST_CREDENTIAL_PROJECTION", "HOLDFAST_CENTRAL_MOVERS"];
        assert_eq!(choose(None, &both[..1]).unwrap(), Mode::Projection);
        assert_eq!(choose(None, &both[1..]).unwrap(), Mode::Central);
        assert_eq!(choose(Some(Mode::Central), &both).unwrap(), Mode::Central);
        let error = |requested, enabled: &[&str]| choose(requested, enabled).unwrap_err().to_string();
        assert!(error(None, &both).contains("--cluster=central"));
        let helm =
            |value| format!("helm upgrade holdfast CHART -n ops --reuse-values --wait --set {value}=true");
        let neither = error(None, &[]);
        assert!(neither.contains(&helm(PROJECTION_VALUE)) && neither.contains(&helm(CENTRAL_VALUE)));
        let other = error(Some(Mode::Central), &both[..1]);
        assert!(other.contains(&helm(CENTRAL_VALUE)) && !other.contains(PROJECTION_VALUE));
    }
}
