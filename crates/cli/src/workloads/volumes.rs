//! Finds the volumes of deleted PVCs, which can have newer data than any backup (`docs/design/health.md#volumes-that-may-have-newer-data`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use holdfast_api::terminating::TerminatingPvc;
use holdfast_cache::keys::ObjectKey;
use holdfast_core::command::quote;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec};
use kube::{Api, ResourceExt as _};

use crate::client::connect::{self, Connection, RequestInfo};

/// The first remedy for a lost PVC that named a volume populator.
pub const APPLY_MANIFESTS: &str =
    "Applying the application's manifests brings the data back, because they name a Restore.";

/// Fails if any of the PVCs is a [`TerminatingPvc`], with the remedy for each.
pub fn ensure_not_terminating<'a>(pvcs: impl IntoIterator<Item = &'a PersistentVolumeClaim>) -> Result<()> {
    let terminating = pvcs.into_iter().filter_map(TerminatingPvc::of);
    let paragraphs: Vec<_> = terminating.map(TerminatingPvc::paragraph).collect();
    ensure!(paragraphs.is_empty(), "{}", paragraphs.join("\n"));
    Ok(())
}

/// A retained PersistentVolume whose PVC is gone.
#[derive(Debug)]
pub struct ReleasedVolume {
    pub name: String,
    spec: PersistentVolumeSpec,
}

impl ReleasedVolume {
    /// Says what the volume may have, and how to use it after [`Self::rebind_command`].
    pub fn explanation(&self) -> String {
        let name = &self.name;
        format!(
            "The retained PersistentVolume {name} belonged to this PVC, and may have newer data than the backups, \
             unless its disk is gone. To use that data, make the volume available, and re-create the PVC with \
             spec.volumeName: {name}. If you changed the volume's reclaim policy, set it back once the PVC is bound."
        )
    }

    /// The command that lets a new PVC bind the volume. The volume stays reserved for the same namespace and name.
    pub fn rebind_command(&self) -> String {
        let patch = r#"{"spec":{"claimRef":{"uid":null}}}"#;
        format!("kubectl patch pv {} --type=merge -p '{patch}'", quote(&self.name))
    }

    /// The indented commands that create the PVC again with this volume.
    pub fn rebind_steps(&self, namespace: &str, pvc: &str) -> String {
        let claim = serde_json::json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": pvc, "namespace": namespace },
            "spec": {
                "volumeName": self.name, "storageClassName": self.spec.storage_class_name.as_deref().unwrap_or(""),
                "accessModes": self.spec.access_modes, "resources": { "requests": self.spec.capacity },
            },
        });
        let (rebind, claim) = (self.rebind_command(), claim.to_string());
        format!("    {rebind}\n    echo {} | kubectl create -f -", quote(&claim))
    }
}

/// The volumes that deleted PVCs have left behind, or will leave behind.
#[derive(Debug, Default)]
pub struct ReleasedVolumes {
    /// The released volumes by their former PVC, newest first.
    by_pvc: BTreeMap<ObjectKey, Vec<ReleasedVolume>>,
    /// The names of the volumes that outlast their PVC, including those that are still bound.
    retained: BTreeSet<String>,
}

impl ReleasedVolumes {
    /// Lists the cluster's volumes. The result is empty if the user may not list them. It only informs the user, so any
    /// other failure is a warning.
    pub async fn read(connection: &Connection) -> Self {
        let api = Api::<PersistentVolume>::all(connection.client.clone());
        let mut volumes = connect::list(&api).await.unwrap_or_else(|error| {
            if !RequestInfo::forbidden(&error) {
                crate::client::warn(&format!(
                    "cannot look for the retained volumes of deleted PVCs: {error}"
                ));
            }
            Vec::new()
        });
        volumes.sort_by_key(|volume| volume.creation_timestamp());

        let mut released = Self::default();
        for volume in volumes.iter().rev().filter(|volume| has_retain_policy(volume)) {
            // A volume that is being deleted disappears with its PVC.
            if volume.metadata.deletion_timestamp.is_none() {
                released.retained.insert(volume.name_any());
            }
            if let Some(pvc) = former_pvc(volume) {
                let (name, spec) = (volume.name_any(), volume.spec.clone().unwrap_or_default());
                released
                    .by_pvc
                    .entry(pvc)
                    .or_default()
                    .push(ReleasedVolume { name, spec });
            }
        }
        released
    }

    /// Whether the volume is known to outlast its PVC.
    pub fn is_retained(&self, volume: &str) -> bool {
        self.retained.contains(volume)
    }

    /// The volumes that the PVC has left behind.
    pub fn of(&self, namespace: &str, pvc: &str) -> &[ReleasedVolume] {
        self.by_pvc
            .get(&ObjectKey::new(namespace, pvc))
            .map_or(&[], Vec::as_slice)
    }

    /// The names of the volumes that the PVCs of a namespace have left behind.
    pub fn names_in(&self, namespace: &str) -> Vec<&str> {
        let from = self.by_pvc.range(ObjectKey::new(namespace, "")..);
        from.take_while(|(pvc, _)| pvc.namespace == namespace)
            .flat_map(|(_, volumes)| volumes)
            .map(|volume| volume.name.as_str())
            .collect()
    }

    /// One line for each volume of the PVC, with its command.
    pub fn describe(&self, namespace: &str, pvc: &str) -> Vec<String> {
        let volumes = self.of(namespace, pvc).iter();
        volumes
            .map(|volume| {
                format!(
                    "{} Start with `{}`.",
                    volume.explanation(),
                    volume.rebind_command()
                )
            })
            .collect()
    }
}

/// Warns about each volume that a missing PVC of the connection's namespace has left behind.
pub async fn warn_if_released(connection: &Connection, pvc: &str) {
    let released = ReleasedVolumes::read(connection).await;
    for line in released.describe(&connection.namespace, pvc) {
        crate::client::warn(&format!("PVC {pvc}: {line}"));
    }
}

fn has_retain_policy(volume: &PersistentVolume) -> bool {
    let spec = volume.spec.as_ref();
    spec.is_some_and(|spec| spec.persistent_volume_reclaim_policy.as_deref() == Some("Retain"))
}

/// The PVC that the volume names, if that PVC is gone.
fn former_pvc(volume: &PersistentVolume) -> Option<ObjectKey> {
    let spec = volume.spec.as_ref()?;
    // After the first step of the remedy, the volume is Available and still has the newest data.
    let is_unbound = matches!(
        volume.status.as_ref()?.phase.as_deref()?,
        "Released" | "Available"
    );
    if !is_unbound {
        return None;
    }

    let claim = spec.claim_ref.as_ref()?;
    Some(ObjectKey::new(
        claim.namespace.as_deref()?,
        claim.name.as_deref()?,
    ))
}
