//! Records on a PVC what a Restore has done to it, so that the PVC's health does not change when the Restore is deleted
//! (`docs/design/health.md#restores`).

use super::facts::RestoreFacts;
use crate::cache::Term;
use crate::cache::health::{self, PvcState};
use crate::context::{Context, Error};
use holdfast_api::health::{LastRestore, UnfinishedRestore};
use holdfast_api::names;
use holdfast_api::restore::RestoreStatus;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::RestoreReason;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::Patch;
use serde_json::{Value, json};

/// Call this before a Job can write to an existing PVC. The record of an earlier unfinished restore stays.
pub async fn started(ctx: &Context, facts: &RestoreFacts, now: Timestamp) -> Result<(), Error> {
    let Some((pvc, _)) = filled_pvc(facts).zip(facts.restore.spec.target.pvc_ref.as_ref()) else {
        return Ok(());
    };
    let snapshots = ctx
        .cache
        .snapshots_with([Term::Pvc(facts.namespace(), &pvc.name_any())]);
    if health::facts(Some(&PvcState::of(pvc)), &snapshots, now)
        .unfinished_restore
        .is_some()
    {
        return Ok(());
    }
    let record = UnfinishedRestore {
        pvc_uid: pvc.uid().unwrap_or_default(),
        restore: facts.restore.name_any(),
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
    let Some((pvc, backup)) = filled_pvc(facts).zip(facts.resolved()) else {
        return Ok(());
    };
    let backup_time = if reason == RestoreReason::RestoreSucceeded {
        backup.start_time
    } else {
        None
    };
    let is_left_empty = reason == RestoreReason::NoSnapshot && facts.restore.spec.target.pvc_ref.is_none();
    if backup_time.is_some() || is_left_empty {
        let is_earlier = backup_time
            .zip(pvc.creation_timestamp())
            .is_some_and(|(time, created)| time < created.0);
        let last = LastRestore::of(&pvc.metadata);
        let refilled_at = last.as_ref().and_then(|last| last.refilled_at);
        let record = LastRestore {
            pvc_uid: pvc.uid().unwrap_or_default(),
            time: now,
            backup_time,
            size_bytes: backup.size_bytes.and_then(|bytes| bytes.try_into().ok()),
            refilled_at: refilled_at.or(is_earlier.then_some(now)),
            created_empty: is_left_empty || last.is_some_and(|last| last.created_empty),
        };
        return annotate(
            ctx,
            facts,
            pvc,
            json!({ names::LAST_RESTORE: json!(record).to_string(), names::RESTORE_UNFINISHED: null }),
        )
        .await;
    }
    // An earlier Restore can have had the same name.
    let started = status.timing.as_ref().and_then(|timing| timing.start_time);
    let is_own = UnfinishedRestore::of(&pvc.metadata).is_some_and(|record| {
        record.restore == facts.restore.name_any() && started.is_some_and(|started| started <= record.time)
    });
    if status.target_unchanged && is_own {
        annotate(ctx, facts, pvc, json!({ names::RESTORE_UNFINISHED: null })).await?;
    }
    Ok(())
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
    match ctx
        .writer
        .patch_unversioned(&api, &pvc.name_any(), &patch)
        .await
        .map_err(Error::from)
    {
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
