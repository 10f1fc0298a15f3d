//! Turns a manual Snapshot of a policy with several sources or repositories into one Snapshot per combination.
//!
//! The original keeps the first combination. Its spec records that last, so an interrupted split is repeated, and
//! the names contain its UID, so the repetition creates no duplicates.

use crate::cache::views::SnapshotView;
use crate::context::{Context, Error};
use crate::jobs::{StartError, blocked, job_name, short_hash};
use crate::targets::{self, Target};
use holdfast_api::shared::Origin;
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{Snapshot, names, validate};
use holdfast_core::reasons::Reason;
use holdfast_runtime::read;
use holdfast_runtime::write::WriteError;
use kube::ResourceExt;
use kube::runtime::events::EventType;
use serde_json::json;

/// Whether the Snapshot must be split if it matches several combinations.
pub fn applies_to(view: &SnapshotView) -> bool {
    view.phase() == Some(SnapshotPhase::Pending)
        && view
            .status
            .as_ref()
            .is_some_and(|s| s.origin == Some(Origin::Manual))
}

/// Returns whether the Snapshot was split. Blocks if the API server rejects a new Snapshot.
pub async fn reconcile(ctx: &Context, view: &SnapshotView) -> Result<bool, StartError> {
    if !applies_to(view) {
        return Ok(false);
    }

    let Some(policy) = view.policy().and_then(|key| ctx.cache.policy(&key)) else {
        return Ok(false);
    };
    if policy.metadata.deletion_timestamp.is_some() || !validate::policy(&policy.spec).is_empty() {
        return Ok(false);
    }

    let requested = targets::requested(&ctx.cache, &policy, view);
    if requested.len() <= 1 {
        return Ok(false);
    }
    let first = &requested[0];
    let others = &requested[1..];

    let api = ctx.api::<Snapshot>(&view.key().namespace);
    let original = read::find(&api, &view.key().name).await?.ok_or(Error::Conflict)?;
    if original.resource_version() != view.resource_version() {
        return Err(Error::Conflict.into());
    }

    for target in others {
        let error = match ctx.writer.create(&api, &copy(&original, target)).await {
            Ok(_) | Err(WriteError::Conflict) => continue,
            Err(error) => Error::from(error),
        };
        if !error.is_rejection() {
            return Err(error.into());
        }
        let message = format!("Cannot create the Snapshot for {target}: {error}");
        return Err(blocked(Reason::ApiRequestRejected, message));
    }

    let pvc = original.spec.pvc.as_ref().or(first.pvc.as_ref());
    let repository = original.spec.repository.as_ref().or(first.repository.as_ref());
    let patch = json!({
        "metadata": { "labels": { names::RUN_LABEL: view.uid() } },
        "spec": { "pvc": pvc, "repository": repository },
    });
    ctx.writer.update(view, patch).await?;

    let note = format!(
        "This Snapshot backs up {first}. Created {} more Snapshots for the policy's other sources and \
         repositories, with the label {}={}.",
        others.len(),
        names::RUN_LABEL,
        view.uid()
    );
    ctx.events
        .publish(
            view,
            EventType::Normal,
            Reason::SnapshotSplit,
            &note,
            "CreateSnapshots",
        )
        .await;
    Ok(true)
}

/// Labels and annotations are not copied, because a GitOps controller would prune an object that carries its own.
fn copy(original: &Snapshot, target: &Target) -> Snapshot {
    let uid = original.uid().unwrap_or_default();
    let hash = short_hash(&format!("{uid}/{}", target.id()));
    let name = job_name(&format!("{}{}-{hash}", original.name_any(), target.name_suffix()));

    let mut copy = Snapshot::new(&name, original.spec.clone());
    copy.spec.pvc = target.pvc.clone();
    copy.spec.repository = target.repository.clone();
    copy.metadata.namespace = original.namespace();
    copy.labels_mut().insert(names::RUN_LABEL.to_owned(), uid);
    copy
}
