//! Keeps the volume of a repository on a PVC when its namespace is deleted, and says how to bind it again.

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec};
use kube::Api;

use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::patch::{MergePatch, RequestMode};
use crate::terminal::submit::Flags;
use crate::terminal::transcript;
use crate::workloads::volumes::ReleasedVolumes;

/// Sets the reclaim policy of the PVC's volume to `Retain`, and says so. `None` if the PVC is not bound or a request
/// fails, as it does for a tenant. The condition `StorageAtRisk` then has the command for an administrator.
pub async fn retain(connection: &Connection, pvc: Option<&str>, flags: &Flags) -> Option<()> {
    let claim: PersistentVolumeClaim = objects::find(connection, pvc?).await.ok()??;
    let name = claim.spec?.volume_name?;
    let patch = MergePatch::of_spec(&PersistentVolumeSpec::default(), |spec| {
        spec.persistent_volume_reclaim_policy = Some("Retain".to_owned());
    });

    let volumes = Api::<PersistentVolume>::all(connection.client.clone());
    patch.send(&volumes, &name, RequestMode::Persist).await.ok()?;
    let note = format!(
        "PersistentVolume {name} now has the reclaim policy Retain, so it outlives this namespace.\n"
    );
    flags.say(&note).ok()
}

/// Prints the steps that bind the volumes of earlier PVCs with this name. Fails with them if the PVC does not exist.
pub async fn check_released(connection: &Connection, pvc: &str) -> Result<()> {
    let namespace = &connection.namespace;
    let released = ReleasedVolumes::read(connection).await;
    let volumes = released.of(namespace, pvc);
    if volumes.is_empty() {
        return Ok(());
    }

    let steps: Vec<_> = volumes
        .iter()
        .map(|old| old.rebind_steps(namespace, pvc))
        .collect();
    let steps = steps.join("\nOr, for an older volume:\n");
    let found = format!("an earlier PVC {pvc} has left a volume that may hold backups. To use them,");
    let claim = objects::find::<PersistentVolumeClaim>(connection, pvc).await?;
    ensure!(
        claim.is_some(),
        "{found} run these commands, and then init again:\n{steps}"
    );

    let current = claim.and_then(|claim| claim.spec?.volume_name);
    if volumes.iter().all(|old| Some(&old.name) != current.as_ref()) {
        transcript::warn(&format!(
            "{found} delete the new Repository and PVC, and run these commands before init:\n{steps}"
        ));
    }
    Ok(())
}
