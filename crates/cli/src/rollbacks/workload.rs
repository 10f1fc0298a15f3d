//! Finds, stops and starts the Deployments and StatefulSets that use a PVC.

use std::fmt::Display;

use anyhow::{Context as _, Result, bail};
use holdfast_api::names;
use holdfast_api::workload::is_from_claim_template;
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ManagedFieldsEntry;
use kube::api::{ApiResource, DynamicObject, ObjectMeta};
use kube::core::{Selector, SelectorExt as _};
use kube::{Api, ResourceExt as _};

use crate::client::connect::Connection;
use crate::client::patch::{MergePatch, RequestMode};
use crate::client::{self, MANAGER, objects};
use crate::rollbacks::rollback_state::{self, RollbackState};
use crate::workloads::pods::has_volume;

/// A Deployment or StatefulSet.
#[derive(Debug)]
pub struct Workload {
    resource: ApiResource,
    name: String,
    pub metadata: ObjectMeta,
    selector: Selector,
    pod: PodSpec,
    /// The names of a StatefulSet's `volumeClaimTemplates`.
    claim_templates: Vec<String>,
    /// `spec.replicas`.
    pub replicas: i32,
    /// Set while a rollback is unfinished.
    pub rollback: Option<RollbackState>,
}

/// Lists the workloads whose pods would use one of `pvcs`, including stopped ones.
///
/// # Errors
/// If stopping one would delete its PVCs, or if its rollback annotation is unreadable.
pub async fn find(connection: &Connection, pvcs: &[&str]) -> Result<Vec<Workload>> {
    let namespace = Some(connection.namespace.as_str());

    let mut found = Vec::new();
    for deployment in objects::list(connection, namespace, None).await? {
        found.push(Workload::of_deployment(deployment)?);
    }
    found.retain(|workload| workload.uses_any(pvcs));

    for set in objects::list::<StatefulSet>(connection, namespace, None).await? {
        let spec = set.spec.clone().unwrap_or_default();
        let workload = Workload::of_stateful_set(set)?;
        if workload.uses_any(pvcs) {
            ensure_keeps_pvcs(&workload, &spec, &connection.namespace)?;
            found.push(workload);
        }
    }

    for workload in &mut found {
        workload.rollback = workload.read_rollback()?;
    }
    Ok(found)
}

/// The warning about the PVCs that are not rolled back with their workloads, if there are any.
pub fn other_pvcs_note(pvcs: &[String]) -> Option<String> {
    (!pvcs.is_empty()).then(|| {
        format!(
            "the application's other PVCs keep their current data: {}.",
            pvcs.join(", ")
        )
    })
}

/// Fails if scaling the StatefulSet to zero would delete its PVCs.
fn ensure_keeps_pvcs(workload: &Workload, spec: &StatefulSetSpec, namespace: &str) -> Result<()> {
    let policy = spec.persistent_volume_claim_retention_policy.as_ref();
    let when_scaled = policy.and_then(|policy| policy.when_scaled.as_deref());
    if workload.claim_templates.is_empty() || when_scaled != Some("Delete") {
        return Ok(());
    }

    let keep_pvcs = MergePatch::of_spec(spec, |spec| {
        let policy = spec
            .persistent_volume_claim_retention_policy
            .get_or_insert_default();
        policy.when_scaled = Some("Retain".to_owned());
    });
    bail!(
        "stopping StatefulSet {} would delete its PVCs. Nothing was changed. Make it keep them:\n    {}",
        workload.name,
        patch_command(&workload.title(), namespace, &keep_pvcs)
    )
}

/// The kubectl command that applies a JSON merge patch to `object`, which is `kind/name`.
pub fn patch_command(object: &str, namespace: &str, patch: &impl Display) -> String {
    format!("kubectl patch {object} -n {namespace} --type=merge -p '{patch}' --field-manager={MANAGER}")
}

impl Workload {
    fn of_deployment(Deployment { metadata, spec, .. }: Deployment) -> Result<Self> {
        let spec = spec.unwrap_or_default();
        Ok(Self {
            resource: ApiResource::erase::<Deployment>(&()),
            name: metadata.name.clone().unwrap_or_default(),
            metadata,
            selector: spec.selector.try_into()?,
            pod: spec.template.spec.unwrap_or_default(),
            claim_templates: Vec::new(),
            replicas: spec.replicas.unwrap_or(1),
            rollback: None,
        })
    }

    fn of_stateful_set(StatefulSet { metadata, spec, .. }: StatefulSet) -> Result<Self> {
        let spec = spec.unwrap_or_default();
        let templates = spec.volume_claim_templates.iter().flatten();
        Ok(Self {
            resource: ApiResource::erase::<StatefulSet>(&()),
            name: metadata.name.clone().unwrap_or_default(),
            metadata,
            selector: spec.selector.try_into()?,
            pod: spec.template.spec.unwrap_or_default(),
            claim_templates: templates.map(|template| template.name_any()).collect(),
            replicas: spec.replicas.unwrap_or(1),
            rollback: None,
        })
    }

    fn read_rollback(&self) -> Result<Option<RollbackState>> {
        let state = rollback_state::annotation(&self.metadata)
            .map(serde_json::from_str)
            .transpose();
        state.with_context(|| {
            format!(
                "cannot read the annotation {} of {}: remove it",
                names::ROLLBACK,
                self.title()
            )
        })
    }

    /// Whether one of the workload's pods would use the PVC.
    pub fn uses(&self, pvc: &str) -> bool {
        let mut templates = self.claim_templates.iter();
        has_volume(&self.pod, &[pvc])
            || templates.any(|template| is_from_claim_template(pvc, template, &self.name))
    }

    fn uses_any(&self, pvcs: &[&str]) -> bool {
        pvcs.iter().any(|pvc| self.uses(pvc))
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
    pub fn usual_replicas(&self) -> i32 {
        match &self.rollback {
            Some(state) if self.replicas == 0 => state.replicas,
            Some(_) | None => self.replicas,
        }
    }

    /// Scales to zero and records the state in one request, so that an interruption cannot lose the number of replicas.
    pub async fn stop(
        &self,
        connection: &Connection,
        state: &RollbackState,
        mode: RequestMode,
    ) -> Result<()> {
        self.patch(connection, scale(0, serde_json::to_string(state)?), mode)
            .await
    }

    /// Replaces the state that [`Self::stop`] recorded.
    pub async fn record(&self, connection: &Connection, state: &RollbackState) -> Result<()> {
        let patch = MergePatch::annotation(names::ROLLBACK, serde_json::to_string(state)?);
        self.patch(connection, patch, RequestMode::Persist).await
    }

    /// Reverts [`Self::stop`], and empties the [annotation](rollback_state::annotation).
    pub async fn start(&self, connection: &Connection) -> Result<()> {
        self.patch(
            connection,
            scale(self.usual_replicas(), String::new()),
            RequestMode::Persist,
        )
        .await
    }

    /// Reads `metadata.managedFields`, which the plugin's lists drop. `None` if they cannot be read.
    pub async fn managed_fields(&self, connection: &Connection) -> Option<Vec<ManagedFieldsEntry>> {
        let object = self.api(connection).get(&self.name).await.ok()?;
        object.metadata.managed_fields
    }

    fn api(&self, connection: &Connection) -> Api<DynamicObject> {
        Api::namespaced_with(connection.client.clone(), &connection.namespace, &self.resource)
    }

    /// Patches the workload, and then returns the changed fields to their earlier managers. Otherwise a server-side
    /// apply with other replicas, such as that of Helm 4, would conflict with the plugin.
    async fn patch(&self, connection: &Connection, patch: MergePatch, mode: RequestMode) -> Result<()> {
        let (api, namespace) = (self.api(connection), connection.namespace.as_str());
        let earlier = self.managed_fields(connection).await;
        let patched = patch.send(&api, &self.name, mode).await;
        let patched = patched
            .map_err(|error| objects::failed("patch", &self.resource.plural, Some(namespace), error))?;

        let mut managers = earlier.or(patched.metadata.managed_fields).unwrap_or_default();
        managers.retain(|entry| entry.manager.as_deref() != Some(MANAGER));
        if mode.is_dry_run() || managers.is_empty() {
            return Ok(());
        }

        let release = MergePatch::of(&Deployment::default(), |workload| {
            workload.metadata.managed_fields = Some(managers);
        });
        if let Err(error) = release.send(&api, &self.name, mode).await {
            client::warn(&format!(
                "cannot return the replicas of {} to their field manager: {error}. If `helm upgrade` reports a \
                 conflict, add --force-conflicts.",
                self.title()
            ));
        }
        Ok(())
    }
}

/// The patch that sets the replicas and the rollback annotation. Both fields are the same in a StatefulSet.
fn scale(replicas: i32, state: String) -> MergePatch {
    let empty = Deployment {
        spec: Some(DeploymentSpec::default()),
        ..Deployment::default()
    };
    MergePatch::of(&empty, |workload| {
        workload.spec.get_or_insert_default().replicas = Some(replicas);
        workload
            .annotations_mut()
            .insert(names::ROLLBACK.to_owned(), state);
    })
}
