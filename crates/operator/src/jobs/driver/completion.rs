//! Takes the result of a Job that a user waits for as soon as its container has exited with code 0
//! (`docs/design/movers.md#early-results`). Kubernetes marks the Job as complete about two seconds later.

use super::live_mount::LiveMount;
use super::output::{self, MoverJob};
use crate::cache::keys::ObjectKey;
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::pod::application::phase;
use futures::StreamExt;
use holdfast_api::names;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::sync::Arc;

/// Reason of the in-memory condition that marks a Job as complete because its container has succeeded.
pub(super) const COMPLETING: &str = "ContainerSucceeded";

/// The operations whose results the operator records when the container exits, before the Job is complete. Such a Job
/// keeps its repository lock until it is complete.
const OPERATIONS: [&str; 5] = [
    names::OP_BOOTSTRAP,
    names::OP_LIST,
    names::OP_BACKUP,
    names::OP_RESOLVE,
    names::OP_RESTORE,
];

/// Whether a Job with an early result has done its work in one of its `pods`, and will complete on its own.
fn is_imminent(job: &JobView, pods: &[Pod]) -> bool {
    job.label(names::OP_LABEL)
        .is_some_and(|label| OPERATIONS.contains(&label))
        && pods.iter().any(has_succeeded)
        && pods.iter().all(|pod| has_succeeded(pod) || has_failed(pod))
}

/// Whether the result of an active Job may be recorded now. A hook or a script may then start the application at once.
pub(crate) async fn has_early_result(ctx: &Context, job: &JobView, pods: &[Pod]) -> Result<bool, Error> {
    if !is_imminent(job, pods) {
        return Ok(false);
    }

    let succeeded = pods.iter().find(|pod| has_succeeded(pod));
    match succeeded.and_then(LiveMount::of) {
        Some(mount) => Ok(!Box::pin(mount.may_block_writes(ctx)).await?),
        None => Ok(true),
    }
}

/// Whether a Job with an early result has done its work and will complete on its own. Lists the Job's pods.
pub async fn is_completing(ctx: &Context, job: &JobView) -> Result<bool, Error> {
    Ok(is_imminent(job, &output::pods(&ctx.client, job).await?))
}

/// The Job as Kubernetes reports it, if `observed` counts as finished only because it is about to complete.
#[must_use]
pub fn as_unfinished(observed: &MoverJob) -> Option<MoverJob> {
    let mut job = JobView::clone(&observed.job);
    let conditions = &mut job.status.as_mut()?.conditions;
    conditions.pop_if(|last| last.reason.as_deref() == Some(COMPLETING))?;

    Some(MoverJob {
        state: job.state(),
        job: Arc::new(job),
        output: observed.output.clone(),
    })
}

/// Whether the pod's only container has exited with code 0. An evicted or deleted pod counts as failed regardless.
fn has_succeeded(pod: &Pod) -> bool {
    let containers = pod
        .status
        .as_ref()
        .and_then(|status| status.container_statuses.as_deref());
    let Some([only]) = containers else {
        return false;
    };

    let terminated = only.state.as_ref().and_then(|state| state.terminated.as_ref());
    terminated.is_some_and(|state| state.exit_code == 0)
        && !has_failed(pod)
        && pod.metadata.deletion_timestamp.is_none()
}

fn has_failed(pod: &Pod) -> bool {
    phase(pod) == "Failed"
}

/// Requeues the owner of a Job when its container succeeds. Caches nothing and never returns.
pub async fn watch_pods(ctx: Arc<Context>) {
    let selector = format!("{} in ({})", names::OP_LABEL, OPERATIONS.join(","));
    let mut changes = ctx.changes::<Pod>((), &selector);
    while let Some(pod) = changes.next().await {
        if has_succeeded(&pod) {
            requeue(&ctx, &pod);
        }
    }
}

fn requeue(ctx: &Context, pod: &Pod) {
    for owner in pod.owner_references() {
        let key = ObjectKey::new(pod.namespace().unwrap_or_default(), &owner.name);
        if let Some(job) = ctx.cache.job(&key).filter(|job| !job.is_terminal()) {
            ctx.queues.add(ctx.cache.affected_by(&job));
        }
    }
}
