//! Decides how a backup pod mounts the PVC that it reads (`docs/design/backups.md#source-volumes`).
//!
//! `persistentVolumeClaim.readOnly` has two effects. The CSI driver mounts the file system read-only, which can skip its
//! journal or fail, and the kubelet does not apply the pod's `fsGroup`. The container's own mount is always read-only.

use super::fs_group::AllowedFsGroup;
use super::selinux::share_selinux_level;
use super::{Groups, Mount, pvc};
use crate::cache::keys::ObjectKey;
use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::volumes::cache_volume;
use crate::jobs::volumes::staging::CsiCopy;
use crate::jobs::{BackupVolume, Mover, StartError, Workloads, blocked};
use crate::provenance::read_volume;
use holdfast_core::reasons::Reason;
use holdfast_protocol::source_dir;
use holdfast_runtime::read;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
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

/// The kind of volume that a backup pod mounts. `read_only` is the source's `readOnly` in the policy.
#[derive(Clone, Copy)]
enum SourceKind {
    ReadOnlyManyCopy,
    Copy {
        read_only: bool,
        keeps_fs_group: bool,
    },
    Live {
        read_only: bool,
    },
    /// The live volume in a safety backup. A writable mount keeps it usable for an application that starts meanwhile.
    SafetyBackup {
        keeps_fs_group: bool,
    },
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
    mover.allowed_fs_group = application
        .iter()
        .find_map(|pod| pod.security_context.as_ref()?.fs_group)
        .map_or(AllowedFsGroup::None, AllowedFsGroup::Only);

    let kind = if claim["accessModes"] == serde_json::json!(["ReadOnlyMany"]) {
        SourceKind::ReadOnlyManyCopy
    } else {
        SourceKind::Copy {
            read_only: copy.read_only,
            keeps_fs_group: keeps_fs_group_with_copy(ctx, mover).await?,
        }
    };
    mover.source = Some(Source {
        pvc: name,
        path: source_dir(&ctx.cluster),
        mode: choose_mode(mover, kind, admission_adds_fs_group(ctx, mover, &copy.pvc)),
    });
    Ok(())
}

fn admission_adds_fs_group(ctx: &Context, mover: &Mover, pvc: &str) -> bool {
    let key = ObjectKey::new(&mover.owner.key.namespace, pvc);
    ctx.read_only_sources.lock().contains(&key)
}

/// Chooses the mount of every source.
fn choose_mode(mover: &Mover, kind: SourceKind, admission_adds_fs_group: bool) -> MountMode {
    // A container has no read-only mount of a device.
    if mover.block {
        return MountMode::ReadOnly;
    }

    match kind {
        SourceKind::ReadOnlyManyCopy | SourceKind::Live { read_only: true } => MountMode::ReadOnly,
        SourceKind::Live { read_only: false } => MountMode::Writable,
        SourceKind::SafetyBackup { keeps_fs_group } if keeps_fs_group || admission_adds_fs_group => {
            MountMode::ReadOnly
        }
        SourceKind::Copy { read_only: false, .. } => MountMode::WritableWithFsGroup,
        SourceKind::Copy { .. } if admission_adds_fs_group => MountMode::ReadOnlyChecked,
        SourceKind::Copy {
            keeps_fs_group: true, ..
        } => MountMode::ReadOnlyAfterFirstMount,
        SourceKind::Copy { .. } | SourceKind::SafetyBackup { .. } => MountMode::Writable,
    }
}

/// Whether the backup pod has an `fsGroup` that it needs, so that another pod must mount the copy writable.
async fn keeps_fs_group_with_copy(ctx: &Context, mover: &Mover) -> Result<bool, Error> {
    // Only a writable mount replaces the SELinux level of the tenant's namespace.
    let needs_relabeling = mover.openshift && mover.central.is_some();
    let cache_needs_group = has_cache_pvc(mover) && Groups::of(mover).fs_group.is_some();

    Ok(needs_relabeling || cache_needs_group || repository_needs_fs_group(ctx, mover).await?)
}

fn has_cache_pvc(mover: &Mover) -> bool {
    mover.cache().is_some_and(cache_volume::is_on_pvc)
}

/// Whether the repository may require an `fsGroup` of a pod whose source could be writable. The drivers of some file
/// shares, such as SMB, derive a mount option from it. Other PVCs keep the group that the first Job gave them.
async fn repository_needs_fs_group(ctx: &Context, mover: &Mover) -> Result<bool, Error> {
    // Root needs no group, and a block source is never writable.
    if mover.privileged || mover.block {
        return Ok(false);
    }

    let Some(name) = mover.repository.storage().pvc_name() else {
        return Ok(false);
    };
    let claims = ctx.api::<PersistentVolumeClaim>(&mover.key().namespace);
    let claim = read::find(&claims, name).await?.unwrap_or_default();
    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref());
    if modes
        .unwrap_or_default()
        .iter()
        .any(|mode| mode == "ReadWriteMany")
    {
        return Ok(true);
    }

    // A file share can have any access mode, but never has the file system of a disk.
    let volume = read_volume(ctx, &claim).await?;
    let csi = volume.and_then(|volume| volume.spec?.csi);
    Ok(csi.is_some_and(|csi| {
        !matches!(
            csi.fs_type.as_deref(),
            Some("ext3" | "ext4" | "xfs" | "btrfs" | "zfs")
        )
    }))
}

impl BackupVolume {
    /// Mounts the application's PVC in the backup pod without changing its files' groups, modes or SELinux level. Does
    /// nothing for a copy. Call it before hooks pause the application.
    ///
    /// # Errors
    /// [`StartError::Blocked`] if the policy requires a writable mount, and the pod would need or get an `fsGroup`.
    pub(crate) async fn use_live_volume(
        &self,
        ctx: &Context,
        view: &SnapshotView,
        workloads: &Workloads,
        mover: &mut Mover,
    ) -> Result<(), StartError> {
        let Self::Direct { ref pvc, read_only } = *self else {
            return Ok(());
        };

        let kind = if view.is_safety_backup() {
            let is_assigned = mover.openshift && !mover.privileged;
            let keeps_fs_group = read_only && (is_assigned || repository_needs_fs_group(ctx, mover).await?);
            SourceKind::SafetyBackup { keeps_fs_group }
        } else {
            SourceKind::Live { read_only }
        };

        let mode = choose_mode(mover, kind, admission_adds_fs_group(ctx, mover, pvc));
        mover.source = Some(Source {
            pvc: pvc.to_owned(),
            path: source_dir(&ctx.cluster),
            mode,
        });
        share_selinux_level(workloads, mover, pvc).await?;
        if mode == MountMode::ReadOnly {
            return Ok(());
        }

        mover.allowed_fs_group = AllowedFsGroup::None;
        if let Some(cause) = unavoidable_fs_group(mover) {
            let message = format!(
                "Cannot back up PVC {pvc} with copyMethod Direct and readOnly: false, because an fsGroup would change the \
                 groups and modes of the live files. {cause}"
            );
            return Err(blocked(Reason::PolicyNotReady, message));
        }
        Ok(())
    }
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
