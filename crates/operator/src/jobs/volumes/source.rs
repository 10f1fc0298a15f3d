//! Makes the volume to back up available to the backup Job, and releases it afterwards.
//!
//! Every step is idempotent, because a reconcile can be interrupted at any point.

use super::staging::{self, Capture, CsiCopy};
use crate::cache::keys::ObjectKey;
use crate::cache::views::{JobView, SnapshotView};
use crate::context::{Context, Error};
use crate::jobs::credentials::prerequisites::{find_live_pvc, require_pvc};
use crate::jobs::pod::colocation;
use crate::jobs::pod::source::use_copy;
use crate::jobs::{Mover, Owner, StartError, Workloads, blocked};
use holdfast_api::names;
use holdfast_api::policy::{CopyMethod, SnapshotPolicySpec};
use holdfast_api::restore::{Restore, RestorePhase};
use holdfast_api::snapshot::Staged;
use holdfast_core::reasons::Reason;
use kube::ResourceExt as _;

/// How a backup reads its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupVolume {
    /// Mounts the workload's own PVC.
    Direct {
        /// The name of the PVC.
        pvc: String,
        /// The source's `readOnly` in the policy. `jobs::pod::source` chooses the mount.
        read_only: bool,
    },
    /// Mounts a temporary copy.
    Copy(CsiCopy),
}

impl BackupVolume {
    /// The source that a valid policy specifies.
    #[must_use]
    pub fn from_policy(policy: &SnapshotPolicySpec) -> Self {
        let pvc = policy.sources.first().and_then(|source| source.pvc.as_ref());
        let pvc = pvc.map(|pvc| pvc.name.clone()).unwrap_or_default();
        let read_only = policy.sources.first().is_none_or(|source| source.read_only);
        if policy.copy_method == CopyMethod::Direct {
            return Self::Direct { pvc, read_only };
        }

        let resumes = policy.hooks.iter().any(|hooks| !hooks.after_snapshot.is_empty());
        Self::Copy(CsiCopy {
            pvc,
            method: policy.copy_method,
            snapshot_class: policy.volume_snapshot_class_name.clone(),
            options: policy.staging.clone().unwrap_or_default(),
            read_only,
            pauses_application: resumes && policy.copy_method == CopyMethod::Clone,
        })
    }

    /// The value of `status.staged`, which must be recorded before [`BackupVolume::prepare`] is called.
    #[must_use]
    pub fn staged(&self, owner: &Owner) -> Option<Staged> {
        let Self::Copy(copy) = self else {
            return None;
        };
        Some(Staged {
            volume_snapshot_name: (copy.method != CopyMethod::Clone).then(|| staging::name(owner)),
            pvc_name: Some(staging::name(owner)),
        })
    }

    /// The name of the workload's PVC.
    #[must_use]
    pub fn pvc(&self) -> &str {
        let (Self::Direct { pvc, .. } | Self::Copy(CsiCopy { pvc, .. })) = self;
        pvc
    }

    /// Checks that the Snapshot's source exists and is not waiting for a restore, without changing anything.
    pub async fn check(&self, ctx: &Context, snapshot: &ObjectKey) -> Result<(), StartError> {
        let namespace = &snapshot.namespace;
        let restores = ctx.cache.restores_into(&ObjectKey::new(namespace, self.pvc()));
        if let Some(restore) = restores
            .iter()
            .find(|restore| must_finish_first(restore, self.pvc(), &snapshot.name))
        {
            let message = format!(
                "Waiting for Restore {} to finish writing to PVC {}.",
                restore.name_any(),
                self.pvc()
            );
            return Err(blocked(Reason::WaitingForRestore, message));
        }

        require_pvc(ctx, namespace, self.pvc(), Reason::SourcePvcMissing).await?;
        if let Self::Copy(copy) = self {
            copy.inspect(ctx, namespace).await?;
        }
        Ok(())
    }

    /// Checks that the PVC exists and that the cluster can copy it, without changing anything.
    pub async fn check_volume(&self, ctx: &Context, namespace: &str) -> Result<(), StartError> {
        let name = self.pvc();
        if find_live_pvc(ctx, namespace, name).await?.is_none() {
            let message = format!(
                "PVC {name} does not exist, so it cannot be backed up. Create it, or correct spec.sources."
            );
            return Err(blocked(Reason::SourcePvcMissing, message));
        }

        let Self::Copy(copy) = self else { return Ok(()) };
        copy.inspect(ctx, namespace).await.map(drop)
    }

    /// Creates the copy, if any, and adds it and the source's scheduling constraints to the mover. For a live volume,
    /// call `use_live_volume` first, which adds the mount.
    pub async fn prepare(
        &self,
        ctx: &Context,
        workloads: &Workloads,
        mover: &mut Mover,
    ) -> Result<(), StartError> {
        if mover.central.is_some() {
            return Box::pin(crate::jobs::central::source::prepare(ctx, self, workloads, mover)).await;
        }

        match self {
            Self::Direct { pvc, .. } => {
                colocation::colocate(&ctx.client, workloads, mover, pvc).await?;
            }
            Self::Copy(copy) => {
                let claim = copy.stage(ctx, &mover.owner).await?;
                colocation::follow_pvc(&ctx.client, workloads, mover, &copy.pvc).await?;

                mover.startup_seconds = Some(copy.startup_seconds(mover));
                if !copy.pauses_application {
                    mover.annotate(names::COPY_SECONDS, copy.copy_seconds());
                }

                let name = staging::name(&mover.owner);
                use_copy(ctx, workloads, mover, copy, name, &claim).await?;
            }
        }

        Ok(())
    }

    /// Whether a pending Job can no longer mount the Snapshot's source and has to be re-created.
    pub async fn has_moved(ctx: &Context, view: &SnapshotView, job: &JobView) -> Result<bool, Error> {
        match view
            .status
            .as_ref()
            .and_then(|s| s.resolved.as_ref()?.sources.first())
        {
            Some(source) => Ok(colocation::is_misplaced(&ctx.client, job, &source.pvc).await?),
            None => Ok(false),
        }
    }

    /// Whether the Snapshot may have a temporary copy.
    #[must_use]
    pub fn is_staged(view: &SnapshotView) -> bool {
        view.status.as_ref().is_some_and(|status| status.staged.is_some())
    }

    /// Whether the Snapshot reads from a VolumeSnapshot, which may not exist yet.
    #[must_use]
    pub fn uses_volume_snapshot(view: &SnapshotView) -> bool {
        let staged = view.status.as_ref().and_then(|status| status.staged.as_ref());
        staged.is_some_and(|staged| staged.volume_snapshot_name.is_some())
    }

    /// Whether the VolumeSnapshot has been taken, so that later writes to the source cannot reach the backup.
    pub async fn is_volume_snapshot_taken(ctx: &Context, view: &SnapshotView) -> Result<bool, Error> {
        Ok(Self::uses_volume_snapshot(view)
            && staging::capture(ctx, &Owner::of(view)).await? == Capture::Taken)
    }

    /// Deletes the objects that [`BackupVolume::prepare`] created, even if the policy has changed since.
    pub async fn cleanup(ctx: &Context, view: &SnapshotView) -> Result<(), Error> {
        if Self::is_staged(view) {
            staging::cleanup(ctx, &Owner::of(view)).await?;
        }
        Ok(())
    }
}

/// Whether the Restore has yet to write to `pvc`, and is not itself waiting for the Snapshot. A populator's PVC cannot
/// be read before it is populated.
fn must_finish_first(restore: &Restore, pvc: &str, snapshot: &str) -> bool {
    let source = &restore.spec.source;
    let target = &restore.spec.target;
    let is_target =
        target.pvc.iter().any(|new| new.name == pvc) || target.pvc_ref.iter().any(|old| old.name == pvc);
    let is_unfinished = match restore.status.as_ref().and_then(|status| status.phase) {
        None | Some(RestorePhase::Pending | RestorePhase::Resolving | RestorePhase::Restoring) => true,
        Some(RestorePhase::Completed | RestorePhase::Failed | RestorePhase::Unknown) => false,
    };

    is_target
        && !restore.spec.dry_run
        && is_unfinished
        && !waits_for_application(restore)
        && source.snapshot_ref.iter().all(|wanted| wanted.name != snapshot)
}

/// Such a Restore has chosen its snapshot and written nothing. It can wait indefinitely, while the application
/// writes data that needs backups.
fn waits_for_application(restore: &Restore) -> bool {
    restore.status.as_ref().is_some_and(|status| {
        status.timing.is_none() && status.conditions.iter().any(|c| c.reason == Reason::TargetInUse)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn restore_that_waits_for_the_application_holds_no_backup_unless_it_has_written() {
        for (reason, timing, holds) in [
            ("TargetInUse", json!(null), false),
            ("TargetInUse", json!({}), true),
            ("RepositoryNotReady", json!(null), true),
        ] {
            let ready = json!({ "type": "Ready", "status": "False", "reason": reason, "lastTransitionTime": "2026-01-01T00:00:00Z" });
            let restore = json!({
                "metadata": {},
                "spec": { "source": {}, "target": { "pvcRef": { "name": "data" } } },
                "status": { "phase": "Pending", "timing": timing, "conditions": [ready] },
            });
            assert_eq!(
                must_finish_first(&from_value(restore).unwrap(), "data", "s"),
                holds,
                "{reason}"
            );
        }
    }
}
