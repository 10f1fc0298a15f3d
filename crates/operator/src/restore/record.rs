//! Records on a PVC what a Restore has done to it, so that the PVC's health does not change when the Restore is deleted
//! (`docs/design/health.md#restores`).

use super::destination::Target;
use super::facts::RestoreFacts;
use super::job;
use crate::cache::Term;
use crate::cache::health::{self, PvcState};
use crate::context::{Context, Error};
use crate::provenance;
use holdfast_api::health::UnfinishedRestore;
use holdfast_api::names;
use holdfast_api::restore::RestoreStatus;
use holdfast_core::history::{Provenance, Restored};
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::Patch;
use serde_json::{Value, json};

/// Call this before a Job can write to an existing PVC. The record of an earlier unfinished restore stays.
pub async fn started(ctx: &Context, facts: &RestoreFacts, now: Timestamp) -> Result<(), Error> {
    if Target::of(&facts.restore).uses_prime() {
        return Ok(());
    }
    let Some(pvc) = filled_pvc(facts) else {
        return Ok(());
    };

    let snapshots = ctx
        .cache
        .snapshots_with([Term::Pvc(facts.namespace(), &pvc.name_any())]);
    let health = health::facts(Some(&PvcState::of(pvc)), &snapshots, [], now);
    if health.unfinished_restore.is_some() {
        return Ok(());
    }

    let record = UnfinishedRestore {
        pvc_uid: pvc.uid().unwrap_or_default(),
        restore: facts.restore.name_any(),
        job: job::name(facts),
        time: now,
    };
    annotate(
        ctx,
        facts,
        pvc,
        json!({ names::RESTORE_UNFINISHED: json!(record).to_string() }),
    )
    .await
}

/// Call this before the final `status` is written, so that a crash repeats it.
pub async fn ended(
    ctx: &Context,
    facts: &RestoreFacts,
    status: &RestoreStatus,
    reason: RestoreReason,
    now: Timestamp,
) -> Result<(), Error> {
    let spec = &facts.restore.spec;
    let overwrites = spec.target.pvc_ref.is_some();
    // A new volume that gets only some paths lacks the backup's data, like one that stays empty.
    let is_excerpt = spec.selection.is_some() && !overwrites && !spec.dry_run;
    let target = facts.target_pvc().map(|pvc| &*pvc.object);
    let pvc = if is_excerpt { target } else { filled_pvc(facts) };
    let Some((pvc, backup)) = pvc.zip(facts.resolved()) else {
        return Ok(());
    };

    let is_left_empty = reason == RestoreReason::NoSnapshot && !overwrites;
    if reason != RestoreReason::RestoreSucceeded && !is_left_empty {
        return if status.target_unchanged {
            wrote_nothing(ctx, facts).await
        } else {
            Ok(())
        };
    }

    let volume = provenance::read_volume(ctx, pvc).await?;
    let record = if is_left_empty || is_excerpt {
        Some(holdfast_api::provenance::of_empty(pvc, volume.as_ref()))
    } else if overwrites && facts.skips_existing() {
        // The files of a fresh installation stay, so the volume may still lack the backup's data.
        None
    } else {
        backup.start_time.and_then(|backup_started_at| {
            let bytes = backup.size_bytes.and_then(|bytes| bytes.try_into().ok());
            let restored = Restored {
                at: now,
                backup_started_at,
                bytes,
            };
            let source = backup.provenance.as_deref().and_then(Provenance::parse);
            provenance::history(ctx, pvc, volume.as_ref(), None).record_restore(
                restored,
                source.as_ref(),
                overwrites,
            )
        })
    };

    let mut annotations = json!({ names::RESTORE_UNFINISHED: null });
    if let Some(record) = record {
        if let Some(volume) = &volume {
            provenance::annotate_volume(ctx, volume, &record).await?;
        }
        annotations[names::PROVENANCE] = record.to_string().into();
    }
    annotate(ctx, facts, pvc, annotations).await
}

/// Call this when the current Job has ended without a write. The record of an earlier Job stays.
pub async fn wrote_nothing(ctx: &Context, facts: &RestoreFacts) -> Result<(), Error> {
    match filled_pvc(facts) {
        Some(pvc) if is_first_writer(facts) => {
            annotate(ctx, facts, pvc, json!({ names::RESTORE_UNFINISHED: null })).await
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether the PVC records that no Job before the current one has written to it.
pub fn is_first_writer(facts: &RestoreFacts) -> bool {
    let record = filled_pvc(facts).and_then(|pvc| UnfinishedRestore::of(&pvc.metadata));
    // An earlier Restore can have had the same name.
    let started = facts.started_at();
    record
        .zip(started)
        .is_some_and(|(record, started)| record.job == job::name(facts) && started <= record.time)
}

fn filled_pvc(facts: &RestoreFacts) -> Option<&PersistentVolumeClaim> {
    facts.restore.filled_pvc()?;
    Some(&facts.target_pvc()?.object)
}

async fn annotate(
    ctx: &Context,
    facts: &RestoreFacts,
    pvc: &PersistentVolumeClaim,
    annotations: Value,
) -> Result<(), Error> {
    let api = ctx.api::<PersistentVolumeClaim>(facts.namespace());
    let patch = Patch::Merge(json!({ "metadata": { "uid": pvc.uid(), "annotations": annotations } }));

    let result = ctx.writer.patch_unversioned(&api, &pvc.name_any(), &patch).await;
    match result.map_err(Error::from) {
        // Another admission policy must not keep a stopped application from its data. The volume has its own marker.
        Err(error) if error.is_rejection() => {
            let note = format!(
                "Cannot record the restore on this PVC, so its reported health may be wrong: {error}"
            );
            let object = kube::Resource::object_ref(pvc, &());
            ctx.events
                .warn(&object, Reason::ApiRequestRejected, &note, "AnnotateClaim")
                .await;
            Ok(())
        }
        result => result.map(drop),
    }
}
