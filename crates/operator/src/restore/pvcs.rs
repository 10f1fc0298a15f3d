//! Reads the target PVCs of a Restore from the API server. The cache keeps only their labels.

use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::pod::colocation::SELECTED_NODE;
use holdfast_api::restore::{NewPvc, RecordedVolume, ResolvedRestore};
use holdfast_api::{Restore, names, workload};
use holdfast_core::restore::pvc_size_for;
use holdfast_quota_core::amount;
use holdfast_runtime::read::find;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{Api, ListParams};
use serde_json::{Value, json};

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
    pub object: PersistentVolumeClaim,
}

impl Pvc {
    /// Whether a populator would have to wait for something that concerns only this PVC.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.waits_for_consumer || self.lacks_source
    }

    /// Whether the PVC has `spec.dataSourceRef`, so that provisioners leave it to a populator.
    #[must_use]
    pub fn has_data_source(&self) -> bool {
        self.object.spec.iter().any(|spec| spec.data_source_ref.is_some())
    }
}

impl From<PersistentVolumeClaim> for Pvc {
    fn from(object: PersistentVolumeClaim) -> Self {
        let meta = &object.metadata;
        let annotations = meta.annotations.as_ref();
        let spec = object.spec.as_ref();
        let phase = object.status.as_ref().and_then(|s| s.phase.as_deref());
        Self {
            name: meta.name.clone().unwrap_or_default(),
            uid: meta.uid.clone().unwrap_or_default(),
            created: meta
                .creation_timestamp
                .as_ref()
                .map_or(Timestamp::UNIX_EPOCH, |t| t.0),
            created_by: annotations.and_then(|a| a.get(names::CREATED_BY_RESTORE).cloned()),
            volume: spec.and_then(|s| s.volume_name.clone()).filter(|v| !v.is_empty()),
            bound: phase == Some("Bound"),
            waits_for_consumer: false,
            lacks_source: false,
            object,
        }
    }
}

/// Returns the PVC unless it is missing or terminating.
pub async fn get(ctx: &Context, namespace: &str, name: &str) -> Result<Option<Pvc>, Error> {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(ctx.client.clone(), namespace);
    let found = find(&api, name).await?;
    Ok(found
        .filter(|c| c.metadata.deletion_timestamp.is_none())
        .map(Pvc::from))
}

/// Lists the PVCs whose `dataSourceRef` names this Restore, oldest first.
pub async fn requesting(ctx: &Context, restore: &Restore) -> Result<Vec<Pvc>, Error> {
    let ObjectKey { namespace, name } = ObjectKey::of(restore);
    let api: Api<PersistentVolumeClaim> = Api::namespaced(ctx.client.clone(), &namespace);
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
        RepositoryKey::Repository { namespace: own, .. } => own == namespace,
        RepositoryKey::ClusterRepository { .. } => true,
    };
    in_scope && view.storage().pvc_name() == Some(pvc)
}

/// The spec of `spec.target.pvc`. Unset fields come from the PVC that was backed up, if its StorageClass provisions
/// volumes in this cluster. The size and modes of a static volume say little about a new one.
pub async fn new_spec(
    ctx: &Context,
    new: &NewPvc,
    resolved: Option<&ResolvedRestore>,
) -> Result<Value, Error> {
    let NewPvc {
        storage_class_name,
        capacity,
        access_modes,
        name: _, // Part of the metadata.
    } = new;
    let mut recorded = resolved
        .and_then(|resolved| resolved.volume.clone())
        .unwrap_or_default();
    let is_block = recorded.volume_mode.as_deref() == Some("Block");
    // The name is untrusted and becomes part of a request path.
    let is_name = |name: &&str| {
        name.split(['.', '-']).next() != Some("")
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-'))
    };
    let found = match recorded.storage_class_name.as_deref().filter(is_name) {
        Some(name) => find(&Api::<StorageClass>::all(ctx.client.clone()), name).await?,
        None => None,
    };
    if found.is_none_or(|class| class.provisioner == "kubernetes.io/no-provisioner") {
        recorded = RecordedVolume {
            volume_mode: recorded.volume_mode.filter(|_| is_block),
            ..RecordedVolume::default()
        };
    }
    let class = storage_class_name
        .as_ref()
        .or(recorded.storage_class_name.as_ref());
    let is_writable = recorded
        .access_modes
        .iter()
        .any(|mode| mode.starts_with("ReadWrite"));
    let modes = if !access_modes.is_empty() {
        json!(access_modes)
    } else if is_writable && class == recorded.storage_class_name.as_ref() {
        json!(recorded.access_modes)
    } else {
        json!(["ReadWriteOnce"])
    };
    let bytes = resolved.and_then(|resolved| resolved.size_bytes).unwrap_or(0);
    // Some provisioners do not enforce the size.
    let fits =
        |size: &String| amount::units(size).is_ok_and(|size| size > bytes || (is_block && size == bytes));
    let size = capacity.clone().or(recorded.capacity.filter(fits));
    let size = size.unwrap_or_else(|| match u64::try_from(bytes).unwrap_or(0) {
        // An image needs no room for a filesystem.
        bytes if is_block && bytes > 0 => format!("{}Mi", bytes.div_ceil(1 << 20)),
        bytes => pvc_size_for(bytes).to_string(),
    });
    Ok(json!({
        "storageClassName": class,
        "accessModes": modes,
        "volumeMode": recorded.volume_mode,
        "resources": { "requests": { "storage": size } },
    }))
}

pub async fn waits_for_consumer(ctx: &Context, pvc: &Pvc) -> Result<bool, Error> {
    let annotations = pvc.object.metadata.annotations.as_ref();
    if annotations.is_some_and(|a| a.contains_key(SELECTED_NODE)) {
        return Ok(false);
    }
    let class = pvc
        .object
        .spec
        .as_ref()
        .and_then(|s| s.storage_class_name.as_deref());
    let Some(class) = class.filter(|c| !c.is_empty()) else {
        return Ok(false);
    };
    let api: Api<StorageClass> = Api::all(ctx.client.clone());
    let class = find(&api, class).await?;
    Ok(class.is_some_and(|c| c.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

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
