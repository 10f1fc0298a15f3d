//! Gathers the prerequisites, Jobs and related objects of a repository.

use super::managed_maintenance::MaintenanceCondition;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::{self, Blocked, MoverJob, Owner, StartError, short_hash};
use crate::repository_state::access::allows;
use crate::repository_state::usage;
use holdfast_api::names;
use holdfast_api::repository::{Engine, RepositorySpec};
use holdfast_runtime::read::find;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use std::sync::Arc;

/// A repository object and the objects around it.
#[derive(Debug, Clone)]
pub struct RepositoryFacts {
    pub view: Arc<RepositoryView>,
    /// The namespace where the repository's Jobs run.
    pub namespace: String,
    /// The first missing prerequisite.
    pub blocked: Option<Blocked>,
    /// Hash of the connection settings and Secret versions. A change triggers a reconnect.
    pub settings_hash: String,
    pub bootstrap: Option<MoverJob>,
    /// Whether the bootstrap pod is waiting for its volumes.
    pub mounting: bool,
    pub list: Option<MoverJob>,
    /// See [`usage::measurement_interval`].
    pub measurement_interval: Option<SignedDuration>,
    /// When a trusted Job last used the repository successfully.
    pub last_success: Option<Timestamp>,
    /// Other writable objects that point to the same physical repository. Empty for a read-only object.
    pub shared_with: Vec<String>,
    /// Other objects whose key prefix overlaps with this one.
    pub overlaps: Vec<String>,
    pub maintenance: MaintenanceCondition,
    /// The repository's PersistentVolume, if it is deleted together with its PVC.
    pub volume_at_risk: Option<String>,
    /// The number of namespaces that may use a ClusterRepository.
    pub allowed_namespaces: Option<u32>,
}

impl RepositoryFacts {
    /// Whether the next connection repeats one that failed. The status then keeps the error until there is a new result.
    pub fn repeats_failure(&self) -> bool {
        let mut connection = self.view.status.connection.iter();
        self.settings_unchanged() && connection.any(|connection| connection.failures > 0)
    }

    /// Whether the last connection attempt used the current settings and Secrets.
    pub fn settings_unchanged(&self) -> bool {
        let connection = self.view.status.connection.as_ref();
        connection.and_then(|c| c.settings_hash.as_ref()) == Some(&self.settings_hash)
    }

    /// Whether connecting now is only a health probe, which leaves the conditions alone until it has a result.
    pub fn is_probe(&self) -> bool {
        self.view.unique_id().is_some() && self.settings_unchanged()
    }

    pub fn overlap_message(&self) -> Option<String> {
        let others = self.overlaps.join(", ");
        let backend = self.view.storage().name();
        let message = format!(
            "The prefix in spec.backend.{backend} overlaps with that of {others}. A repository nested \
             inside a kopia repository can make maintenance fail. Use prefixes that do not contain each \
             other."
        );
        (!others.is_empty()).then_some(message)
    }
}

pub fn overlaps(ctx: &Context, view: &RepositoryView) -> Vec<String> {
    let overlapping = ctx
        .cache
        .repositories_matching(|r| r.key != view.key && overlap(&view.spec, &r.spec));
    overlapping.iter().map(|r| r.key.to_string()).collect()
}

pub async fn facts(
    ctx: &Context,
    view: Arc<RepositoryView>,
    overlaps: Vec<String>,
    maintenance: MaintenanceCondition,
) -> Result<RepositoryFacts, Error> {
    let namespace = view.job_namespace(&ctx.settings.namespace).to_owned();
    let (secret_versions, blocked) = match jobs::check_prerequisites(ctx, &view, &namespace).await {
        Ok(versions) => (versions, None),
        Err(StartError::Blocked(blocked)) => (String::new(), Some(blocked)),
        Err(StartError::Failed(error)) => return Err(error),
    };

    let mut shared = ctx.cache.repositories_of(&ctx.cache.queue_of(&view.key));
    // A read-only object deletes nothing, and is the usual way to restore into another namespace.
    shared.retain(|other| other.key != view.key && !other.is_read_only() && !view.is_read_only());
    let allowed_namespaces = view.allowed.as_ref().map(|allowed| {
        let names = ctx
            .cache
            .namespace_names(|name, ns| allows(allowed, name, &ns.labels));
        u32::try_from(names.len()).unwrap_or(u32::MAX)
    });

    let bootstrap = find_job(ctx, &view, names::OP_BOOTSTRAP).await?;
    Ok(RepositoryFacts {
        volume_at_risk: volume_at_risk(ctx, &view, &namespace).await?,
        mounting: match &bootstrap {
            Some(job) => job.is_mounting(ctx).await?,
            None => false,
        },
        bootstrap,
        list: find_job(ctx, &view, names::OP_LIST).await?,
        measurement_interval: usage::measurement_interval(ctx, &view),
        last_success: ctx.last_success.get(&view.key),
        settings_hash: settings_hash(&view.spec, &secret_versions)?,
        blocked,
        shared_with: shared.iter().map(|other| other.key.to_string()).collect(),
        maintenance,
        view,
        namespace,
        overlaps,
        allowed_namespaces,
    })
}

async fn volume_at_risk(
    ctx: &Context,
    view: &RepositoryView,
    namespace: &str,
) -> Result<Option<String>, Error> {
    let Some(pvc) = view.storage().pvc_name() else {
        return Ok(None);
    };
    let pvc = find::<PersistentVolumeClaim>(&ctx.api(namespace), pvc).await?;
    let Some(name) = pvc.and_then(|pvc| pvc.spec?.volume_name) else {
        return Ok(None);
    };

    let volume = find::<PersistentVolume>(&kube::Api::all(ctx.client.clone()), &name).await?;
    let policy = volume.and_then(|volume| volume.spec?.persistent_volume_reclaim_policy);
    Ok(policy.is_some_and(|policy| policy != "Retain").then_some(name))
}

fn settings_hash(spec: &RepositorySpec, versions: &str) -> Result<String, Error> {
    let engine = spec.engine;
    let backend = serde_json::to_string(&spec.backend)?;
    let secret = &spec.encryption.password_secret_ref;
    let mut inputs = format!("{engine:?}|{backend}|{}|{}|{versions}", secret.name, secret.key);
    // The bootstrap Job applies the parameters.
    inputs.extend(spec.parameters.as_ref().map(|p| format!("{p:?}")));
    Ok(short_hash(&inputs))
}

pub fn job_name(view: &RepositoryView, op: &str) -> String {
    let prefix = view.key.namespace().map_or("cluster-", |_| "");
    let suffix = op.trim_start_matches("repository-");
    jobs::job_name(&format!("{prefix}{}-{suffix}", view.key.name()))
}

async fn find_job(ctx: &Context, view: &RepositoryView, op: &str) -> Result<Option<MoverJob>, Error> {
    let owner = Owner::repository(ctx, view);
    owner.find(ctx, Some(op), Some(&job_name(view, op))).await
}

/// Whether one repository is nested in the key prefix of a kopia repository. kopia lists by prefix and would
/// mistake the nested directory for its own object. Identical prefixes do not count.
#[must_use]
pub fn overlap(first: &RepositorySpec, second: &RepositorySpec) -> bool {
    let Some(first_remote) = first.backend.storage().remote() else {
        return false;
    };
    let Some(second_remote) = second.backend.storage().remote() else {
        return false;
    };

    lists_nested(first.engine, first_remote.relative_prefix(second_remote))
        || lists_nested(second.engine, second_remote.relative_prefix(first_remote))
}

/// Whether the listings of a repository with this engine include another repository at `relative_prefix`.
fn lists_nested(engine: Engine, relative_prefix: Option<&str>) -> bool {
    let lists_by_prefix = match engine {
        // Assume the worst of an unknown engine.
        Engine::Kopia | Engine::Unknown => true,
        Engine::Restic => false,
    };
    lists_by_prefix && relative_prefix.is_some_and(|prefix| !prefix.trim_matches('/').is_empty())
}
