//! Reads the target PVCs of a Restore from the API server. The cache keeps only their labels.

use crate::cache::Cache;
use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::pod::colocation::SELECTED_NODE;
use holdfast_api::reference::is_name;
use holdfast_api::terminating::TerminatingPvc;
use holdfast_api::{Restore, names, workload};
use holdfast_runtime::read::find;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeSpec, Pod,
    VolumeResourceRequirements,
};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt as _;
use kube::api::{Api, ListParams};

/// The legacy way to name a StorageClass, which Kubernetes prefers to `spec.storageClassName`.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// A PVC with the fields that restore decisions use.
#[derive(Debug, Clone)]
pub struct Pvc {
    pub name: String,
    pub uid: String,
    pub created: Timestamp,
    /// UID of the Restore that created the PVC.
    pub created_by: Option<String>,
    /// `spec.volumeName`.
    pub volume: Option<String>,
    pub bound: bool,
    /// The StorageClass uses `WaitForFirstConsumer` and no pod has been scheduled.
    pub waits_for_consumer: bool,
    /// The policy has several sources, and none is for this PVC.
    pub lacks_source: bool,
    /// Another Restore has written the whole volume since the PVC was created.
    pub was_restored: bool,
    pub object: Box<PersistentVolumeClaim>,
}

impl Pvc {
    /// Whether a populator would have to wait for something that concerns only this PVC.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.waits_for_consumer || self.lacks_source
    }

    /// The name of another PVC whose backup this PVC requests from its populator.
    #[must_use]
    pub fn source_pvc(&self) -> Option<&str> {
        let name = self.object.annotations().get(names::SOURCE_PVC)?;
        is_name(name).then_some(name)
    }

    /// Whether the PVC has never been bound.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        let phase = self
            .object
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref());
        phase.is_none_or(|phase| phase == "Pending")
    }

    /// The spec of a PVC for the same kind of volume, without a data source. A ResourceQuota charges both alike.
    #[must_use]
    pub fn storage(&self) -> PersistentVolumeClaimSpec {
        let spec = self.object.spec.clone().unwrap_or_default();
        let annotated = self.object.annotations().get(CLASS_ANNOTATION).cloned();
        PersistentVolumeClaimSpec {
            access_modes: spec.access_modes,
            resources: spec.resources.map(|resources| VolumeResourceRequirements {
                limits: None,
                ..resources
            }),
            storage_class_name: annotated.or(spec.storage_class_name),
            volume_mode: spec.volume_mode,
            volume_attributes_class_name: spec.volume_attributes_class_name,
            ..PersistentVolumeClaimSpec::default()
        }
    }

    /// Copies the node that the scheduler chose for this PVC, if any, to `other`.
    pub fn share_node_with(&self, other: &mut PersistentVolumeClaim) {
        if let Some(node) = self.object.annotations().get(SELECTED_NODE) {
            other.annotations_mut().insert(SELECTED_NODE.into(), node.clone());
        }
    }
}

impl From<PersistentVolumeClaim> for Pvc {
    fn from(object: PersistentVolumeClaim) -> Self {
        let meta = &object.metadata;
        let spec = object.spec.as_ref();
        let phase = object.status.as_ref().and_then(|s| s.phase.as_deref());
        Self {
            name: meta.name.clone().unwrap_or_default(),
            uid: meta.uid.clone().unwrap_or_default(),
            created: meta
                .creation_timestamp
                .as_ref()
                .map_or(Timestamp::UNIX_EPOCH, |t| t.0),
            created_by: workload::created_by_restore(&object).map(str::to_owned),
            volume: spec.and_then(|s| s.volume_name.clone()).filter(|v| !v.is_empty()),
            bound: phase == Some("Bound"),
            waits_for_consumer: false,
            lacks_source: false,
            was_restored: false,
            object: Box::new(object),
        }
    }
}

/// Returns the PVC unless it is missing or terminating.
pub async fn get(ctx: &Context, namespace: &str, name: &str) -> Result<Option<Pvc>, Error> {
    let api: Api<PersistentVolumeClaim> = ctx.api(namespace);
    let found = find(&api, name).await?;
    Ok(found
        .filter(|c| c.metadata.deletion_timestamp.is_none())
        .map(Pvc::from))
}

/// Explains the PVCs of the pod that are being deleted, if it has any.
#[must_use]
pub fn explain_terminating(cache: &Cache, pod: &Pod) -> Option<String> {
    let namespace = pod.namespace()?;
    let volumes = pod.spec.as_ref()?.volumes.iter().flatten();
    let messages: Vec<_> = volumes
        .filter_map(|mounted| {
            let name = &mounted.persistent_volume_claim.as_ref()?.claim_name;
            let volume = &cache.terminating_volume(&ObjectKey::new(&namespace, name))?;
            Some(TerminatingPvc { name, volume }.to_string())
        })
        .collect();
    (!messages.is_empty()).then(|| messages.join(" "))
}

/// The spec of the PVC's PersistentVolume, if it has one.
pub async fn volume_spec(ctx: &Context, pvc: &Pvc) -> Result<Option<PersistentVolumeSpec>, Error> {
    // The name is untrusted and becomes part of a request path.
    let Some(name) = pvc.volume.as_deref().filter(|name| is_name(name)) else {
        return Ok(None);
    };
    let volume = find(&Api::<PersistentVolume>::all(ctx.client.clone()), name).await?;
    Ok(volume.and_then(|volume| volume.spec))
}

/// Lists the PVCs whose `dataSourceRef` names this Restore, oldest first.
pub async fn requesting(ctx: &Context, restore: &Restore) -> Result<Vec<Pvc>, Error> {
    let ObjectKey { namespace, name } = ObjectKey::of(restore);
    let api: Api<PersistentVolumeClaim> = ctx.api(&namespace);
    let all = holdfast_runtime::read::list(&api, &ListParams::default()).await?;
    let mut requesting: Vec<Pvc> = all
        .into_iter()
        .filter(|pvc| pvc.metadata.deletion_timestamp.is_none() && workload::populator(pvc) == Some(&name))
        .map(Pvc::from)
        .collect();
    requesting.sort_by(|a, b| (a.created, &a.name).cmp(&(b.created, &b.name)));
    Ok(requesting)
}

/// Whether the PVC stores the repository. A ClusterRepository uses the PVC of that name in every namespace.
#[must_use]
pub fn stores_repository(view: &RepositoryView, namespace: &str, pvc: &str) -> bool {
    let in_scope = match &view.key {
        RepositoryKey::Repository {
            namespace: repository_namespace,
            ..
        } => repository_namespace == namespace,
        RepositoryKey::ClusterRepository { .. } => true,
    };
    in_scope && view.storage().pvc_name() == Some(pvc)
}

/// Whether the PVC gets no volume until a pod that uses it is scheduled.
pub async fn waits_for_consumer(ctx: &Context, pvc: &Pvc) -> Result<bool, Error> {
    Ok(!pvc.object.annotations().contains_key(SELECTED_NODE) && follows_consumer(ctx, pvc).await?)
}

/// Whether the PVC's StorageClass uses `WaitForFirstConsumer`.
pub async fn follows_consumer(ctx: &Context, pvc: &Pvc) -> Result<bool, Error> {
    let spec = pvc.object.spec.as_ref();
    let class_name = spec
        .and_then(|spec| spec.storage_class_name.as_deref())
        .unwrap_or_default();
    if class_name.is_empty() {
        return Ok(false);
    }

    let api: Api<StorageClass> = Api::all(ctx.client.clone());
    let class = find(&api, class_name).await?;
    Ok(class.is_some_and(|class| class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    #[test]
    fn data_source_ref_must_match_exactly() {
        let pvc = |source: serde_json::Value| -> PersistentVolumeClaim {
            serde_json::from_value(
                json!({ "metadata": { "name": "c" }, "spec": { "dataSourceRef": source } }),
            )
            .unwrap()
        };
        let ours = json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": "r" });
        assert_eq!(workload::populator(&pvc(ours.clone())), Some("r"));
        for (field, value) in [
            ("kind", "Snapshot"),
            ("apiGroup", "example.org"),
            ("namespace", "n"),
        ] {
            let mut changed = ours.clone();
            changed[field] = json!(value);
            assert_eq!(workload::populator(&pvc(changed)), None, "{field}");
        }
    }
}
