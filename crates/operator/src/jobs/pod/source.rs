//! Decides how a backup pod mounts the PVC that it reads (`docs/design/backups.md#source-volumes`).
//!
//! `persistentVolumeClaim.readOnly` has two effects. The CSI driver mounts the file system read-only, which can skip its
//! journal or fail, and the kubelet does not apply the pod's `fsGroup`. The container's own mount is always read-only.

use super::selinux::share_selinux_level;
use super::{Groups, Mount, pvc};
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use crate::jobs::volumes::cache_volume;
use crate::jobs::volumes::staging::{CsiCopy, is_copy_name};
use crate::jobs::{Mover, StartError, Workloads, blocked};
use holdfast_core::reasons::Reason;
use holdfast_protocol::source_dir;
use holdfast_runtime::read;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use serde_json::Value;

/// The name of the source's volume in the pod.
pub(crate) const VOLUME: &str = "source-0";

/// The PVC that a backup reads.
#[derive(Debug, Clone)]
pub(crate) struct Source {
    pub pvc: String,
    /// The mount path in the container.
    pub path: String,
    pub mode: MountMode,
}

/// How the node mounts a [`Source`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MountMode {
    ReadOnly,
    /// A copy that cannot be writable, because admission adds an `fsGroup`. The mover checks that the journal was replayed.
    ReadOnlyChecked,
    /// Another pod mounts the copy writable first, so that the backup pod can keep its `fsGroup`.
    ReadOnlyAfterFirstMount,
    /// The pod has no `fsGroup`, so the files keep their groups and modes.
    Writable,
    /// The kubelet may apply the pod's `fsGroup`. Only for a temporary copy.
    WritableWithFsGroup,
}

impl Source {
    pub(super) fn mount(&self) -> Mount {
        let read_only = match self.mode {
            MountMode::ReadOnly | MountMode::ReadOnlyChecked | MountMode::ReadOnlyAfterFirstMount => true,
            MountMode::Writable | MountMode::WritableWithFsGroup => false,
        };

        let mut volume = pvc(&self.pvc);
        volume.persistent_volume_claim.get_or_insert_default().read_only = Some(read_only);
        Mount::new(VOLUME, &self.path, volume).read_only()
    }
}

/// Whether the node mounts the application's own volume read-only for this pod. If the driver mounts the device for each
/// pod, an application that starts meanwhile gets a read-only file system.
pub(crate) fn mounts_live_volume_read_only(pod: &Pod) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes
        .find(|volume| volume.name == VOLUME)
        .and_then(|volume| volume.persistent_volume_claim.as_ref())
        .is_some_and(|claim| claim.read_only == Some(true) && !is_copy_name(&claim.claim_name))
}

/// Makes the temporary PVC `name`, whose spec is `claim`, the source of the backup.
pub(crate) async fn use_copy(
    ctx: &Context,
    workloads: &Workloads,
    mover: &mut Mover,
    copy: &CsiCopy,
    name: String,
    claim: &Value,
) -> Result<(), Error> {
    let application = workloads.using(&copy.pvc).await?;
    mover.application_fs_group = application
        .iter()
        .find_map(|pod| pod.security_context.as_ref()?.fs_group);

    let mode = mode_of_copy(ctx, mover, copy, claim);
    mover.source = Some(Source {
        pvc: name,
        path: source_dir(&ctx.cluster),
        mode,
    });
    Ok(())
}

/// Chooses the mode that replays the file system journal of a temporary copy.
fn mode_of_copy(ctx: &Context, mover: &Mover, copy: &CsiCopy, claim: &Value) -> MountMode {
    if mover.block || claim["accessModes"] == serde_json::json!(["ReadOnlyMany"]) {
        return MountMode::ReadOnly;
    }
    if !copy.read_only {
        return MountMode::WritableWithFsGroup;
    }

    let original = ObjectKey::new(&mover.owner.key.namespace, &copy.pvc);
    if ctx.read_only_sources.lock().contains(&original) {
        return MountMode::ReadOnlyChecked;
    }

    // Only a writable mount replaces the SELinux level of the tenant's namespace.
    let needs_relabeling = mover.openshift && mover.central.is_some();
    // Some drivers, such as those for SMB, derive a mount option from the `fsGroup`, so a repository keeps needing it.
    let has_other_pvc = has_cache_pvc(mover) || mover.repository.storage().pvc_name().is_some();
    if needs_relabeling || (has_other_pvc && Groups::of(mover).fs_group.is_some()) {
        return MountMode::ReadOnlyAfterFirstMount;
    }

    MountMode::Writable
}

fn has_cache_pvc(mover: &Mover) -> bool {
    mover.cache().is_some_and(cache_volume::is_on_pvc)
}

/// Whether OpenShift or the repository may require the pod to have an `fsGroup`. The drivers of some file shares, such as
/// SMB, derive a mount option from it. Other PVCs keep the group that the first Job gave them.
pub(crate) async fn needs_fs_group(ctx: &Context, mover: &Mover) -> Result<bool, Error> {
    if mover.privileged {
        return Ok(false);
    }
    if mover.openshift {
        return Ok(true);
    }

    let Some(name) = mover.repository.storage().pvc_name() else {
        return Ok(false);
    };
    let claims = ctx.api::<PersistentVolumeClaim>(&mover.key().namespace);
    let claim = read::find(&claims, name).await?;

    let modes = claim.and_then(|claim| claim.spec?.access_modes);
    Ok(modes.iter().flatten().any(|mode| mode == "ReadWriteMany"))
}

/// Makes sure that a writable mount of the live `pvc` leaves the files accessible, with their groups and modes. A
/// repository on a PVC needs no `fsGroup` here, because the Job that connected to it has set its group.
///
/// # Errors
/// [`StartError::Blocked`] if the pod would need or get an `fsGroup`.
pub(crate) async fn protect_live_volume(
    workloads: &Workloads,
    mover: &mut Mover,
    pvc: &str,
) -> Result<(), StartError> {
    if let Some(cause) = unavoidable_fs_group(mover) {
        let message = format!(
            "Cannot back up PVC {pvc} with copyMethod Direct and readOnly: false, because an fsGroup would change the \
             groups and modes of the live files. {cause}"
        );
        return Err(blocked(Reason::PolicyNotReady, message));
    }

    share_selinux_level(workloads, mover, pvc).await?;
    Ok(())
}

/// Why the pod cannot run without an `fsGroup`, and the remedy.
fn unavoidable_fs_group(mover: &Mover) -> Option<&'static str> {
    if mover.privileged {
        None
    } else if mover.openshift {
        Some(
            "OpenShift gives the pod one. Set spec.mover.privilegedMode in the SnapshotPolicy, or use another copyMethod.",
        )
    } else if has_cache_pvc(mover) {
        Some(
            "A cache on a PVC needs one. Remove mode and storageClassName from spec.mover.cache of the SnapshotPolicy and \
             from spec.moverDefaults.cache of the repository, or set spec.mover.privilegedMode.",
        )
    } else {
        None
    }
}
