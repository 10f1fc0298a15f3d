//! Finalizes a deleted SnapshotSchedule by copying its last `onScheduleDelete` value to its Snapshots.
//!
//! Kubernetes garbage collection deletes the Snapshots, and that value decides whether their data is deleted too. The finalizer
//! ensures that an edit made just before the deletion takes effect (`docs/design/deletion.md#deletion-rules`).

use crate::cache::keys::ObjectKey;
use crate::cache::views::{ScheduleView, SnapshotView};
use crate::context::{Context, Error};
use holdfast_api::names::SCHEDULE_FINALIZER;
use holdfast_api::shared::CascadePolicy;
use holdfast_runtime::queue::Next;
use holdfast_runtime::read;
use holdfast_runtime::write::ignore_gone;
use kube::ResourceExt;
use kube::api::ListParams;
use serde_json::json;
use std::time::Duration;

const RETRY: Next = Next::After(Duration::from_secs(30));

/// Updates the Snapshots, including terminating ones, and then removes the finalizer. Uses uncached reads.
pub async fn finalize(ctx: &Context, key: &ObjectKey) -> Result<Next, Error> {
    let Some(schedule) = read::find::<ScheduleView>(&ctx.api(&key.namespace), &key.name).await? else {
        return Ok(Next::AwaitChange);
    };
    let has_finalizer = schedule.finalizers().iter().any(|f| f == SCHEDULE_FINALIZER);
    if schedule.metadata.deletion_timestamp.is_none() || !has_finalizer {
        return Ok(Next::AwaitChange);
    }

    let cascade = match schedule.cascade() {
        CascadePolicy::Retain | CascadePolicy::Unknown => CascadePolicy::Retain,
        CascadePolicy::Delete => CascadePolicy::Delete,
    };
    let snapshots =
        match read::list_decoded::<SnapshotView>(&ctx.api(&key.namespace), &ListParams::default()).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Vec::new(),
            result => result?,
        };

    let uid = schedule.uid().unwrap_or_default();
    let mut done = true;
    for child in snapshots {
        if child.owner_references().iter().any(|owner| owner.uid == uid) {
            let child = child.into_object().map_err(kube::Error::SerdeError)?;
            done &= set_cascade(ctx, &child, cascade).await?;
        }
    }
    if !done {
        return Ok(RETRY);
    }

    ctx.writer.remove_finalizer(&schedule, SCHEDULE_FINALIZER).await?;
    Ok(Next::AwaitChange)
}

/// Sets a Snapshot's `onScheduleDelete`. Returns false if the write must be retried: after a conflict, or after a rejection
/// that would put the data at risk.
pub async fn set_cascade(ctx: &Context, child: &SnapshotView, cascade: CascadePolicy) -> Result<bool, Error> {
    if child.spec.on_schedule_delete.unwrap_or_default() == cascade {
        return Ok(true);
    }

    let patch = json!({ "spec": { "onScheduleDelete": cascade } });
    match ignore_gone(ctx.writer.update(child, patch).await).map_err(Error::from) {
        Ok(()) => Ok(true),
        Err(Error::Conflict) => Ok(false),
        Err(error) if error.is_rejection() => {
            tracing::warn!(snapshot = %child.key(), %error, "cannot update spec.onScheduleDelete; skipping this Snapshot");
            Ok(cascade == CascadePolicy::Delete)
        }
        Err(error) => Err(error),
    }
}
