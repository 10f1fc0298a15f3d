//! Makes the volume to back up available to the backup Job, and releases it afterwards.
//!
//! There is one [`Source`] variant per `copyMethod`. Every step must be idempotent, because a reconcile can be
//! interrupted at any point.

use super::prerequisites::require_pvc;
use super::{Mover, Owner, StartError, colocation};
use crate::cache::views::{JobView, SnapshotView};
use crate::context::{Context, Error};
use holdfast_api::policy::SnapshotPolicySpec;
use holdfast_core::reasons::BackupReason;
use holdfast_protocol::SOURCE_DIR;

/// How a backup reads its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// Mounts the workload's own PVC read-only.
    Direct(String),
}

impl Source {
    /// The source that a valid policy specifies.
    #[must_use]
    pub fn from_policy(policy: &SnapshotPolicySpec) -> Self {
        let pvc = policy.sources.first().and_then(|source| source.pvc.as_ref());
        Self::Direct(pvc.map(|pvc| pvc.name.clone()).unwrap_or_default())
    }

    /// The source that was recorded before it was prepared. It stays valid if the policy changes or is deleted.
    #[must_use]
    pub fn from_status(view: &SnapshotView) -> Option<Self> {
        let resolved = view.status.as_ref()?.resolved.as_ref()?;
        Some(Self::Direct(resolved.sources.first()?.pvc.clone()))
    }

    /// The name of the workload's PVC.
    #[must_use]
    pub fn pvc(&self) -> &str {
        let Self::Direct(pvc) = self;
        pvc
    }

    /// The directory where the mover finds the data.
    #[must_use]
    pub fn mount_path(&self) -> String {
        format!("{SOURCE_DIR}/{}", self.pvc())
    }

    /// Checks that the source exists, without changing anything.
    pub async fn check(&self, ctx: &Context, namespace: &str) -> Result<(), StartError<BackupReason>> {
        require_pvc(ctx, namespace, self.pvc(), BackupReason::SourcePvcMissing).await
    }

    /// Adds the volume and its scheduling constraints to the mover.
    pub async fn prepare(&self, ctx: &Context, mover: &mut Mover) -> Result<(), StartError<BackupReason>> {
        let Self::Direct(pvc) = self;
        mover.sources.push((pvc.clone(), self.mount_path()));
        Ok(colocation::colocate(&ctx.client, mover, pvc).await?)
    }

    /// Whether a pending Job can no longer mount the source and has to be re-created.
    pub async fn has_moved(&self, ctx: &Context, job: &JobView) -> Result<bool, Error> {
        let Self::Direct(pvc) = self;
        Ok(colocation::is_misplaced(&ctx.client, job, pvc).await?)
    }

    /// Deletes the objects that [`Source::prepare`] created for this owner. A direct source has none.
    pub async fn cleanup(&self, _ctx: &Context, _owner: &Owner) -> Result<(), Error> {
        match self {
            Self::Direct(_) => Ok(()),
        }
    }
}
