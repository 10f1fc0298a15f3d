//! Reads and writes the record of where a volume's data began (`docs/design/history.md#what-is-recorded`).

use crate::cache::health::{PvcState, acceptance, facts};
use crate::cache::history::stored_sizes;
use crate::cache::keys::ObjectKey;
use crate::context::{Context, Error};
use holdfast_api::{SnapshotPolicy, names, provenance};
use holdfast_core::history::{Backup, History, Provenance};
use holdfast_runtime::read;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::Patch;
use kube::{Api, ResourceExt as _};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Reads the PersistentVolume that is bound to the PVC. `None` if there is none, or the operator may not read it.
pub async fn read_volume(
    ctx: &Context,
    pvc: &PersistentVolumeClaim,
) -> Result<Option<PersistentVolume>, Error> {
    let Some(name) = provenance::volume_name(pvc) else {
        return Ok(None);
    };

    let found = read::find::<PersistentVolume>(&Api::all(ctx.client.clone()), name).await;
    let volume = unless_rejected(found)?.flatten();
    // A tenant can name any volume in a PVC.
    Ok(volume.filter(|volume| claim_uid(volume) == pvc.uid()))
}

fn claim_uid(volume: &PersistentVolume) -> Option<String> {
    volume.spec.as_ref()?.claim_ref.as_ref()?.uid.clone()
}

/// The PVC's history according to the cached Snapshots. With a `policy`, those of its other policies are left out.
#[must_use]
pub fn history(
    ctx: &Context,
    pvc: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
    policy: Option<&SnapshotPolicy>,
) -> History {
    let key = ObjectKey::of(pvc);
    let now = ctx.clock.now();

    let mut other_policies = BTreeSet::new();
    if let Some(policy) = policy {
        other_policies = ctx.cache.policies_of_pvc(&key);
        other_policies.remove(&ObjectKey::of(policy));
    }
    let snapshots = ctx.cache.snapshots_of_pvc(&key, &other_policies);

    let mut state = PvcState::of(pvc);
    state.volume.provenance = provenance::of(pvc, volume);
    let binned = ctx.cache.bin_entries_deleted_from(&key);
    let mut facts = facts(Some(&state), &snapshots, binned.iter().map(|entry| &**entry), now);
    facts.sizes = stored_sizes(&facts.backups, &snapshots, policy);
    facts.history(now)
}

/// Whether a user has accepted that the PVC lacks the data of the backup that started at `started_at`.
#[must_use]
pub fn is_accepted(ctx: &Context, pvc: &ObjectKey, started_at: Timestamp) -> bool {
    let snapshots = ctx.cache.snapshots_of_pvc(pvc, &BTreeSet::new());
    acceptance(ctx.cache.pvc(pvc).as_deref(), &snapshots, ctx.clock.now())
        .is_some_and(|time| started_at < time)
}

/// Stores the record on the volume, where it outlasts the PVC.
pub async fn annotate_volume(
    ctx: &Context,
    volume: &PersistentVolume,
    record: &Provenance,
) -> Result<(), Error> {
    let api = Api::<PersistentVolume>::all(ctx.client.clone());
    let patch = Patch::Merge(annotation_patch(record));
    let result = ctx
        .writer
        .patch_unversioned(&api, &volume.name_any(), &patch)
        .await;
    unless_rejected(result).map(drop)
}

/// Copies the provenance of an existing volume to a new PVC that was bound to it, because neither the cache nor a tenant
/// can read PersistentVolumes. Does nothing if the `newest` backup already identifies the PVC's volume.
pub async fn identify_volume(ctx: &Context, key: &ObjectKey, newest: Option<&Backup>) -> Result<(), Error> {
    let Some((state, newest)) = ctx.cache.pvc(key).zip(newest) else {
        return Ok(());
    };
    let known = &state.volume.provenance;
    let is_backed_up = newest
        .provenance
        .as_ref()
        .is_some_and(|record| record.pvc_uid == state.uid);
    if !state.is_bound || !known.is_preexisting || known.volume_uid.is_some() || is_backed_up {
        return Ok(());
    }

    if let Some(pvc) = read::find::<PersistentVolumeClaim>(&ctx.api(&key.namespace), &key.name).await?
        && let Some(volume) = read_volume(ctx, &pvc).await?
    {
        let patch = annotation_patch(&provenance::of(&pvc, Some(&volume)));
        unless_rejected(ctx.writer.update(&pvc, patch).await)?;
    }
    Ok(())
}

fn annotation_patch(record: &Provenance) -> Value {
    json!({ "metadata": { "annotations": { names::PROVENANCE: record.to_string() } } })
}

/// A rejection must stop neither a backup nor a restore. At worst, a later PVC of the volume is reported as uncertain.
fn unless_rejected<T>(result: Result<T, impl Into<Error>>) -> Result<Option<T>, Error> {
    match result.map_err(Into::<Error>::into) {
        Err(error) if error.is_rejection() => {
            tracing::warn!(%error, "cannot read or record the provenance of a volume");
            Ok(None)
        }
        result => result.map(Some),
    }
}
