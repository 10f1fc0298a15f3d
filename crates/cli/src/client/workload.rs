//! Finds, stops and starts the Deployments and StatefulSets that use a PVC.

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use holdfast_api::workload::is_from_claim_template;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ManagedFieldsEntry};
use kube::api::{ApiResource, DynamicObject, ObjectMeta, Patch, PatchParams};
use kube::core::{Selector, SelectorExt as _};
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};

use crate::client::connect::Connection;
use crate::client::pods::has_volume;
use crate::client::rollback_plan::{RollbackPlan, Stopped};
use crate::client::{MANAGER, objects};

/// A Deployment or StatefulSet.
#[derive(Debug)]
pub struct Workload {
    resource: ApiResource,
    name: String,
    pub metadata: ObjectMeta,
    selector: Selector,
    /// `spec.replicas`.
    pub replicas: i32,
    /// Set while a rollback is unfinished.
    pub stopped: Option<Stopped>,
}

/// Lists the workloads whose pods would use one of `pvcs`, including stopped ones.
///
/// # Errors
/// If stopping one would delete its PVCs.
pub async fn find(connection: &Connection, pvcs: &[&str]) -> Result<Vec<Workload>> {
    let namespace = Some(connection.namespace.as_str());
    let mounts = |template: &PodTemplateSpec| template.spec.iter().any(|pod| has_volume(pod, pvcs));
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
        let is_from_template = templates.iter().any(|template| {
            pvcs.iter()
                .any(|pvc| is_from_claim_template(pvc, &template.name_any(), &name))
        });
        if is_from_template || mounts(&spec.template) {
            let when_scaled = spec
                .persistent_volume_claim_retention_policy
                .and_then(|policy| policy.when_scaled);
            ensure!(
                templates.is_empty() || when_scaled.as_deref() != Some("Delete"),
                "stopping StatefulSet {name} would delete its PVCs. Nothing was changed. Make it keep them:\n    {}",
                patch_command(
                    &format!("statefulset/{name}"),
                    &connection.namespace,
                    &json!({ "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Retain" } }),
                )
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

/// The kubectl command that merges `spec` into the spec of `object`, which is `kind/name`.
pub fn patch_command(object: &str, namespace: &str, spec: &Value) -> String {
    let patch = json!({ "spec": spec });
    format!("kubectl patch {object} -n {namespace} --type=merge -p '{patch}' --field-manager={MANAGER}")
}

impl Workload {
    fn new(
        resource: ApiResource,
        metadata: ObjectMeta,
        selector: LabelSelector,
        replicas: Option<i32>,
    ) -> Result<Self> {
        let name = metadata.name.clone().unwrap_or_default();
        let state = metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(names::ROLLBACK));
        let stopped = state.map(|text| serde_json::from_str(text)).transpose();
        Ok(Self {
            stopped: stopped.with_context(|| {
                format!(
                    "cannot read the annotation {} of {name}: remove it",
                    names::ROLLBACK
                )
            })?,
            resource,
            name,
            metadata,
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

    /// Reads `metadata.managedFields`, which the plugin's lists drop. `None` if they cannot be read.
    pub async fn managed_fields(&self, connection: &Connection) -> Option<Vec<ManagedFieldsEntry>> {
        let object = self.api(connection).get(&self.name).await.ok()?;
        object.metadata.managed_fields
    }

    fn api(&self, connection: &Connection) -> Api<DynamicObject> {
        Api::namespaced_with(connection.client.clone(), &connection.namespace, &self.resource)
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
        let api = self.api(connection);
        let patched = api.patch(&self.name, &params, &Patch::Merge(patch)).await;
        patched
            .map(drop)
            .map_err(|error| objects::failed("patch", &self.resource.plural, Some(namespace), error))
    }
}
