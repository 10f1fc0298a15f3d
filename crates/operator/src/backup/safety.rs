//! Provides the settings in which a safety backup departs from its SnapshotPolicy, and all settings if that policy does
//! not exist, as during a recovery (`docs/design/recovery.md`). Without a policy, it also ends the backup's week.

use crate::cache::keys::{self, ObjectKey};
use crate::cache::retention::{ended_at, expires_by_itself, safety_backup_expiry};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use crate::jobs::pod::privileged;
use crate::jobs::{BackupVolume, StartError, Workloads};
use crate::repository_state::{access, prune};
use holdfast_api::policy::{CopyMethod, PolicySource};
use holdfast_api::{SnapshotPolicy, SnapshotPolicySpec, names};
use holdfast_core::restore::FileAccess;
use holdfast_runtime::queue::Next;
use std::sync::Arc;

/// The length of a restic snapshot ID. Those of kopia are shorter.
const MAX_ID_LENGTH: usize = 64;

/// The ID of the snapshot that a rollback restores after this backup. `None` unless the annotation has the form of an ID.
pub fn rollback_to(view: &SnapshotView) -> Option<&str> {
    let id = view.annotation(names::SAFETY_BACKUP)?;
    let is_valid = (1..=MAX_ID_LENGTH).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then_some(id)
}

/// Prunes a safety backup that has no policy, a week after it was taken or undeleted.
pub async fn expire(ctx: &Context, view: &SnapshotView) -> Result<Next, Error> {
    if !expires_by_itself(&ctx.cache, view) {
        return Ok(Next::AwaitChange);
    }

    let now = ctx.clock.now();
    let created = view.metadata.creation_timestamp.as_ref().map(|time| time.0);
    let expiry = safety_backup_expiry(ended_at(view, now).max(created).unwrap_or(now));
    if now < expiry {
        return Ok(expiry.duration_since(now).into());
    }
    // Unlike a prune by retention, this kind needs no backup that takes its place.
    prune::delete(ctx, view, prune::BY_FAILED_HISTORY, None).await?;
    Ok(Next::AwaitChange)
}

/// The volume that a backup reads. A rollback has stopped the application, so a copy would only add downtime, and would not
/// prove which files are unchanged. Central movers still need one, and so does a policy that applies `fsGroup` to it.
pub fn volume(view: &SnapshotView, policy: &SnapshotPolicySpec, repository: &RepositoryView) -> BackupVolume {
    match BackupVolume::from_policy(policy) {
        BackupVolume::Copy(copy) if copy.read_only && !repository.central && rollback_to(view).is_some() => {
            BackupVolume::Direct {
                pvc: copy.pvc,
                read_only: copy.read_only,
            }
        }
        volume @ (BackupVolume::Copy(_) | BackupVolume::Direct { .. }) => volume,
    }
}

/// The policy that takes the place of the missing one. It is never stored, and has no UID. It passes the same checks as a
/// policy that the namespace could create. Returns `None` unless the Snapshot is a safety backup that names its PVC and
/// repository.
pub async fn default_policy(
    ctx: &Context,
    view: &SnapshotView,
    key: &ObjectKey,
    workloads: &Workloads,
) -> Result<Option<Arc<SnapshotPolicy>>, StartError> {
    if !view.is_safety_backup() {
        return Ok(None);
    }
    let Some(pvc) = &view.spec.pvc else {
        return Ok(None);
    };
    let Some(reference) = &view.spec.repository else {
        return Ok(None);
    };

    let repository = access::find(&ctx.cache, keys::resolve(reference, &key.namespace).as_ref())?;
    let mut spec = SnapshotPolicySpec {
        repository: Some(reference.as_ref().clone()),
        sources: vec![PolicySource {
            pvc: Some(pvc.clone()),
            ..PolicySource::default()
        }],
        ..SnapshotPolicySpec::default()
    };

    // Central movers read only VolumeSnapshots, and a tenant's namespace cannot allow root for them.
    if !repository.central {
        // The application is stopped, so the live volume is consistent.
        spec.copy_method = CopyMethod::Direct;
        let access = workloads.file_access(&pvc.name).await.map_err(Error::from)?;
        if access != Some(FileAccess::OneUser) && privileged::is_allowed(ctx, &key.namespace).await? {
            spec.mover.get_or_insert_default().privileged_mode = Some(true);
        }
    }

    let mut policy = SnapshotPolicy::new(&key.name, spec);
    policy.metadata.namespace = Some(key.namespace.clone());
    // In a conflict about the identity, the older policy wins.
    policy
        .metadata
        .creation_timestamp
        .clone_from(&view.metadata.creation_timestamp);
    Ok(Some(Arc::new(policy)))
}
