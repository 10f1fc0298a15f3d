//! Finds, stops and starts the Deployments and StatefulSets that use a PVC.

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use holdfast_api::workload::is_from_claim_template;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::api::{ApiResource, DynamicObject, ObjectMeta, Patch, PatchParams};
use kube::core::{Selector, SelectorExt as _};
use kube::{Api, ResourceExt as _};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::client::connect::Connection;
use crate::client::pods::has_volume;
use crate::client::{MANAGER, objects};

/// What one rollback does. A stopped workload stores it, so that the rollback can be resumed.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RollbackPlan {
    pub pvc: String,
    /// The `spec.source` that the arguments gave.
    pub requested: Value,
    pub requested_at: Timestamp,
    /// Start of the backup to restore.
    pub backup_time: Timestamp,
    /// The manifest of the safety backup, if any.
    pub safety_backup: Option<Value>,
    /// The manifest of the Restore.
    pub restore: Value,
}

impl RollbackPlan {
    /// The Snapshot that undoes the rollback. The undo of a failed rollback restores its safety backup and takes none.
    pub fn undone_by(&self) -> Option<&str> {
        let name = self.safety_backup.as_ref().map(name_of);
        name.filter(|name| self.requested["snapshotRef"]["name"] != *name)
    }
}

pub fn name_of(manifest: &Value) -> &str {
    manifest["metadata"]["name"].as_str().unwrap_or_default()
}

/// The value of [`names::ROLLBACK`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Stopped {
    /// The number of replicas before the rollback.
    pub replicas: i32,
    pub plan: RollbackPlan,
}

/// A workload that a rollback has stopped and not started again.
#[derive(Debug)]
pub struct Unfinished {
    /// The workload as kubectl arguments.
    pub workload: String,
    /// The command that resumes the rollback.
    pub command: String,
}

impl Unfinished {
    /// `None` unless the workload of this `kind` has a rollback's annotation and no replicas.
    pub fn of(kind: &str, metadata: &ObjectMeta, replicas: Option<i32>) -> Option<Self> {
        let state = metadata.annotations.as_ref()?.get(names::ROLLBACK)?;
        let Stopped { plan, .. } = serde_json::from_str(state).ok().filter(|_| replicas == Some(0))?;
        let name = metadata.name.as_ref()?;
        let namespace = metadata.namespace.as_ref()?;
        // Anyone who can edit the workload can write the annotation, and the command is pasted into a shell.
        let word = |text: &str| {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "-.:".contains(c);
            String::from_iter(text.trim_start_matches('-').chars().filter(|c| is_plain(*c)))
        };
        let field = |pointer: &str| plan.requested.pointer(pointer)?.as_str().map(word);
        let mut backup = match (field("/fromPolicy/name"), field("/snapshotRef/name")) {
            (Some(policy), _) => format!("{policy} --pvc {}", word(&plan.pvc)),
            (None, Some(snapshot)) => format!("snapshot/{snapshot}"),
            (None, None) => "BACKUP".to_owned(),
        };
        if let Some(time) = field("/fromPolicy/asOf") {
            backup.push_str(&format!(" --at {time}"));
        }
        if plan.safety_backup.is_none() {
            backup.push_str(" --no-safety-backup");
        }
        Some(Self {
            workload: format!("{kind}/{name} -n {namespace}"),
            command: format!("kubectl holdfast rollback {backup} -n {namespace}"),
        })
    }
}

/// A Deployment or StatefulSet.
#[derive(Debug)]
pub struct Workload {
    resource: ApiResource,
    name: String,
    selector: Selector,
    /// `spec.replicas`.
    pub replicas: i32,
    /// Set while a rollback is unfinished.
    pub stopped: Option<Stopped>,
}

/// Lists the workloads whose pods would use `pvc`, including stopped ones.
///
/// # Errors
/// If stopping one would delete its PVCs.
pub async fn find(connection: &Connection, pvc: &str) -> Result<Vec<Workload>> {
    let namespace = Some(connection.namespace.as_str());
    let mounts = |template: &PodTemplateSpec| template.spec.iter().any(|pod| has_volume(pod, pvc));
    let mut found = Vec::new();
    for Deployment { metadata, spec, .. } in objects::list(connection, namespace, None).await? {
        if let Some(spec) = spec.filter(|spec| mounts(&spec.template)) {
            found.push(Workload::new(
                ApiResource::erase::<Deployment>(&()),
                metadata,
                spec.selector,
                spec.replicas,
            )?);
        }
    }
    for StatefulSet { metadata, spec, .. } in objects::list(connection, namespace, None).await? {
        let name = metadata.name.clone().unwrap_or_default();
        let spec = spec.unwrap_or_default();
        let templates = spec.volume_claim_templates.unwrap_or_default();
        let is_from_template = templates
            .iter()
            .any(|template| is_from_claim_template(pvc, &template.name_any(), &name));
        if is_from_template || mounts(&spec.template) {
            let when_scaled = spec
                .persistent_volume_claim_retention_policy
                .and_then(|policy| policy.when_scaled);
            ensure!(
                templates.is_empty() || when_scaled.as_deref() != Some("Delete"),
                "stopping StatefulSet {name} would delete its PVCs: set its \
                 spec.persistentVolumeClaimRetentionPolicy.whenScaled to Retain first"
            );
            found.push(Workload::new(
                ApiResource::erase::<StatefulSet>(&()),
                metadata,
                spec.selector,
                spec.replicas,
            )?);
        }
    }
    Ok(found)
}

impl Workload {
    fn new(
        resource: ApiResource,
        metadata: ObjectMeta,
        selector: LabelSelector,
        replicas: Option<i32>,
    ) -> Result<Self> {
        let name = metadata.name.unwrap_or_default();
        let state = metadata.annotations.unwrap_or_default().remove(names::ROLLBACK);
        let stopped = state.map(|text| serde_json::from_str(&text)).transpose();
        Ok(Self {
            stopped: stopped.with_context(|| {
                format!(
                    "cannot read the annotation {} of {name}: remove it",
                    names::ROLLBACK
                )
            })?,
            resource,
            name,
            selector: selector.try_into()?,
            replicas: replicas.unwrap_or(1),
        })
    }

    /// The workload as `kind/name`.
    pub fn title(&self) -> String {
        format!("{}/{}", self.resource.kind.to_lowercase(), self.name)
    }

    /// Whether the pod belongs to this workload.
    pub fn selects(&self, pod: &Pod) -> bool {
        self.selector.matches(pod.labels())
    }

    /// The number of replicas to run after the rollback.
    fn usual_replicas(&self) -> i32 {
        self.stopped
            .as_ref()
            .filter(|_| self.replicas == 0)
            .map_or(self.replicas, |stopped| stopped.replicas)
    }

    /// Scales to zero and records the plan in one request, so that an interruption cannot lose the number of replicas.
    pub async fn stop(&self, connection: &Connection, plan: &RollbackPlan, dry_run: bool) -> Result<()> {
        let state = serde_json::to_string(&Stopped {
            replicas: self.usual_replicas(),
            plan: plan.clone(),
        })?;
        self.scale(connection, 0, Some(state), dry_run).await
    }

    /// Reverts [`Self::stop`].
    pub async fn start(&self, connection: &Connection) -> Result<()> {
        self.scale(connection, self.usual_replicas(), None, false).await
    }

    async fn scale(
        &self,
        connection: &Connection,
        replicas: i32,
        state: Option<String>,
        dry_run: bool,
    ) -> Result<()> {
        let patch = json!({ "metadata": { "annotations": { names::ROLLBACK: state } }, "spec": { "replicas": replicas } });
        let params = PatchParams {
            dry_run,
            field_manager: Some(MANAGER.to_owned()),
            ..PatchParams::default()
        };
        let namespace = connection.namespace.as_str();
        let api: Api<DynamicObject> =
            Api::namespaced_with(connection.client.clone(), namespace, &self.resource);
        let patched = api.patch(&self.name, &params, &Patch::Merge(patch)).await;
        patched
            .map(drop)
            .map_err(|error| objects::failed("patch", &self.resource.plural, Some(namespace), error))
    }
}
