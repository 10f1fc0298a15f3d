//! A minimal dynamic provisioner of hostPath PersistentVolumes for the local cluster.
//!
//! Each PVC gets an empty, world-writable directory, because the kubelet does not apply fsGroup to hostPath
//! volumes. The directory is deleted when the PV is released. PVCs with a data source are left to volume
//! populators.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::core::v1::{
    HostPathVolumeSource, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, ObjectReference,
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, VolumeNodeAffinity,
};
use kube::Client;
use kube::api::{Api, DeleteParams, ObjectMeta, PostParams};
use kube::runtime::{WatchStreamExt as _, watcher};

use crate::cluster::NODE;
use crate::cluster::addons::{CLASS_WAIT, PROVISIONER_NAME as NAME};

const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

enum Event {
    Claim(Box<PersistentVolumeClaim>),
    Volume(Box<PersistentVolume>),
}

/// Provisions and reclaims volumes until a watch fails.
pub async fn serve(client: Client, root: &Path) -> Result<()> {
    let pvcs: Api<PersistentVolumeClaim> = Api::all(client.clone());
    let volumes: Api<PersistentVolume> = Api::all(client);
    let pvcs = watcher(pvcs, watcher::Config::default())
        .applied_objects()
        .map_ok(|pvc| Event::Claim(Box::new(pvc)))
        .boxed();
    let seen = watcher(volumes.clone(), watcher::Config::default())
        .applied_objects()
        .map_ok(|volume| Event::Volume(Box::new(volume)))
        .boxed();
    let mut events = stream::select(pvcs, seen);
    while let Some(event) = events.try_next().await? {
        match event {
            Event::Claim(pvc) => provision(&volumes, &pvc, root).await?,
            Event::Volume(volume) => reclaim(&volumes, &volume, root).await?,
        }
    }
    bail!("the watch ended")
}

/// Creates the PV for a PVC, if needed.
async fn provision(volumes: &Api<PersistentVolume>, pvc: &PersistentVolumeClaim, root: &Path) -> Result<()> {
    let Some(volume) = volume_for(pvc, root) else {
        return Ok(());
    };
    let name = volume.metadata.name.clone().unwrap_or_default();
    let directory = root.join(&name);
    fs::create_dir_all(&directory)
        .and_then(|()| fs::set_permissions(&directory, fs::Permissions::from_mode(0o777)))
        .with_context(|| format!("cannot create {}", directory.display()))?;
    match volumes.create(&PostParams::default(), &volume).await {
        Ok(_) => eprintln!("created {name}"),
        Err(kube::Error::Api(status)) if status.is_already_exists() => {}
        Err(error) => return Err(error).with_context(|| format!("{name} cannot be created")),
    }
    Ok(())
}

/// The PV to create for a PVC, or `None` if there is nothing to provision.
fn volume_for(pvc: &PersistentVolumeClaim, root: &Path) -> Option<PersistentVolume> {
    let annotations = pvc.metadata.annotations.as_ref()?;
    let spec = pvc.spec.as_ref()?;
    let class = spec.storage_class_name.as_deref()?;
    let ours = annotations.get(PROVISIONER).is_some_and(|name| name == NAME);
    let unbound = spec.volume_name.as_deref().unwrap_or_default().is_empty();
    let sourced = spec.data_source.is_some() || spec.data_source_ref.is_some();
    let waits = class == CLASS_WAIT && !annotations.contains_key(SELECTED_NODE);
    if !ours || !unbound || sourced || waits || pvc.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let uid = pvc.metadata.uid.as_ref()?;
    let size = spec
        .resources
        .as_ref()?
        .requests
        .as_ref()?
        .get("storage")?
        .clone();
    let name = format!("pvc-{uid}");
    let on_node = NodeSelectorRequirement {
        key: "kubernetes.io/hostname".to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![NODE.to_owned()]),
    };
    Some(PersistentVolume {
        metadata: ObjectMeta {
            annotations: Some(BTreeMap::from([(PROVISIONED_BY.to_owned(), NAME.to_owned())])),
            ..ObjectMeta::default()
        }
        .named(&name),
        spec: Some(PersistentVolumeSpec {
            access_modes: spec.access_modes.clone(),
            capacity: Some(BTreeMap::from([("storage".to_owned(), size)])),
            claim_ref: Some(ObjectReference {
                api_version: Some("v1".to_owned()),
                kind: Some("PersistentVolumeClaim".to_owned()),
                namespace: pvc.metadata.namespace.clone(),
                name: pvc.metadata.name.clone(),
                uid: Some(uid.clone()),
                ..ObjectReference::default()
            }),
            host_path: Some(HostPathVolumeSource {
                path: root.join(&name).display().to_string(),
                type_: Some("Directory".to_owned()),
            }),
            node_affinity: Some(VolumeNodeAffinity {
                required: Some(NodeSelector {
                    node_selector_terms: vec![NodeSelectorTerm {
                        match_expressions: Some(vec![on_node]),
                        ..NodeSelectorTerm::default()
                    }],
                }),
            }),
            persistent_volume_reclaim_policy: Some("Delete".to_owned()),
            storage_class_name: Some(class.to_owned()),
            volume_mode: Some("Filesystem".to_owned()),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    })
}

trait Named {
    fn named(self, name: &str) -> Self;
}

impl Named for ObjectMeta {
    fn named(mut self, name: &str) -> Self {
        self.name = Some(name.to_owned());
        self
    }
}

/// Deletes a released PV and its directory.
async fn reclaim(volumes: &Api<PersistentVolume>, volume: &PersistentVolume, root: &Path) -> Result<()> {
    let Some((name, directory)) = to_reclaim(volume, root) else {
        return Ok(());
    };
    match fs::remove_dir_all(&directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("{} cannot be removed", directory.display()));
        }
        _ => {}
    }
    match volumes.delete(&name, &DeleteParams::default()).await {
        Ok(_) => eprintln!("removed {name}"),
        Err(kube::Error::Api(status)) if status.is_not_found() => {}
        Err(error) => return Err(error).with_context(|| format!("{name} cannot be deleted")),
    }
    Ok(())
}

/// Name and directory of a released PV that this provisioner should delete.
fn to_reclaim(volume: &PersistentVolume, root: &Path) -> Option<(String, PathBuf)> {
    let name = volume.metadata.name.clone()?;
    let spec = volume.spec.as_ref()?;
    let made_by = volume.metadata.annotations.as_ref()?.get(PROVISIONED_BY)?;
    let released = volume.status.as_ref()?.phase.as_deref() == Some("Released");
    let delete = spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete");
    let directory = root.join(&name);
    let in_place = spec.host_path.as_ref()?.path == directory.display().to_string();
    let plain = name.starts_with("pvc-") && !name.contains(['/', '.']);
    (made_by == NAME && released && delete && in_place && plain).then_some((name, directory))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pvc(text: &str) -> PersistentVolumeClaim {
        serde_json::from_str(text).expect("a claim")
    }

    const CLAIM: &str = r#"{"metadata": {"name": "data", "namespace": "a", "uid": "u-1",
        "annotations": {"volume.kubernetes.io/storage-provisioner": "holdfast.local/hostpath"}},
        "spec": {"storageClassName": "holdfast-hostpath", "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}}}}"#;

    #[test]
    fn pvc_gets_a_dedicated_volume() {
        let volume = volume_for(&pvc(CLAIM), Path::new("/v")).expect("ours");
        assert_eq!(volume.metadata.name.as_deref(), Some("pvc-u-1"));
        let spec = volume.spec.expect("spec");
        assert_eq!(spec.host_path.expect("path").path, "/v/pvc-u-1");
    }

    #[test]
    fn foreign_and_populated_pvcs_are_ignored() {
        let foreign = CLAIM.replace("holdfast.local/hostpath", "other");
        assert!(volume_for(&pvc(&foreign), Path::new("/v")).is_none());
        let sourced = CLAIM.replace(
            r#""resources""#,
            r#""dataSourceRef": {"kind": "Restore", "name": "r", "apiGroup": "x.y"}, "resources""#,
        );
        assert!(volume_for(&pvc(&sourced), Path::new("/v")).is_none());
        let waiting = CLAIM.replace(r#""holdfast-hostpath""#, r#""holdfast-hostpath-wait""#);
        assert!(volume_for(&pvc(&waiting), Path::new("/v")).is_none());
    }

    #[test]
    fn only_released_volumes_under_the_root_are_reclaimed() {
        let mut volume = volume_for(&pvc(CLAIM), Path::new("/v")).expect("ours");
        assert!(to_reclaim(&volume, Path::new("/v")).is_none(), "not released");
        volume.status = serde_json::from_str(r#"{"phase": "Released"}"#).expect("status");
        assert!(to_reclaim(&volume, Path::new("/v")).is_some());
        assert!(to_reclaim(&volume, Path::new("/elsewhere")).is_none());
    }
}
