//! Tells a Job that was stopped from outside from one that failed by itself (`docs/design/restores.md#attempts`).

use super::output::{self, MoverJob, NoResult, Output};
use super::stuck::termination;
use crate::cache::views::JobView;
use crate::context::{Context, Error};
use crate::jobs::Owner;
use crate::jobs::pod::application::phase;
use holdfast_api::names;
use holdfast_runtime::read;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::ListParams;

/// The exit code of a process that SIGTERM has ended.
const TERMINATED: i32 = 143;

/// What stopped a Job before its mover had finished. The strings are details for users.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Interruption {
    /// The pod was evicted, preempted or deleted, or lost with its node. Another pod is likely to succeed.
    #[error("{0}")]
    Disrupted(String),
    /// The mover was killed or exceeded a limit of its pod, usually that of memory. Another pod is likely to crash too.
    #[error("{0}")]
    Crashed(String),
}

/// Returns what interrupted a Job. `None` if the Job is unfinished, never started, reached its deadline, or
/// ended with the mover's own verdict. Lists the pods of a finished Job.
pub async fn observe(ctx: &Context, job: &MoverJob) -> Result<Option<Interruption>, Error> {
    if !job.is_finished() {
        return Ok(None);
    }

    let pods = output::pods(&ctx.client, &job.job).await?;
    Ok(classify(&job.job, &job.output, &pods))
}

/// Like [`observe`], for a finished Job whose pods the caller has listed.
#[must_use]
pub fn classify(job: &JobView, output: &Output, pods: &[Pod]) -> Option<Interruption> {
    let cause = output.outcome().err();
    if output.is_failed_start() || job.exceeded_deadline() {
        return None;
    }
    let Some(pod) = pods.iter().max_by_key(|pod| pod.creation_timestamp()) else {
        return Some(Interruption::Disrupted("its pod was evicted or deleted".into()));
    };

    let status = pod.status.clone().unwrap_or_default();
    let mut conditions = status.conditions.iter().flatten();
    if pod.metadata.deletion_timestamp.is_some()
        || conditions.any(|c| c.type_ == "DisruptionTarget" && c.status == "True")
    {
        return Some(Interruption::Disrupted(format!(
            "pod {} was evicted or deleted",
            pod.name_any()
        )));
    }

    // Without that condition, the kubelet has evicted the pod for exceeding its own storage limit.
    if status.reason.as_deref() == Some("Evicted") {
        return Some(Interruption::Crashed(describe_stop(pod)));
    }

    let exit = termination(pod);
    let exit_reason = exit.and_then(|exit| exit.reason.as_deref());
    // The kubelet reports these reasons after a restart of the node. A pod that it refused has no exit at all.
    let is_lost = matches!(exit_reason, Some("Unknown" | "ContainerStatusUnknown"));
    match (cause?, exit) {
        (NoResult::Malformed(_), _) => None,
        (cause, Some(exit)) if !is_lost && exit.exit_code != TERMINATED => {
            Some(Interruption::Crashed(cause.to_string()))
        }
        (_, _) => Some(Interruption::Disrupted(describe_stop(pod))),
    }
}

fn describe_stop(pod: &Pod) -> String {
    let message = pod.status.as_ref().and_then(|status| status.message.as_deref());
    let details = message
        .unwrap_or("no cause is recorded")
        .trim_end_matches(['.', ' ']);
    format!("pod {} was stopped ({details})", pod.name_any())
}

/// The name of a pod in `namespace` that may still run `operation` for `owner`, even if its Job has failed or is gone.
pub async fn unfinished_pod(
    ctx: &Context,
    owner: &Owner,
    namespace: &str,
    operation: &str,
) -> Result<Option<String>, Error> {
    let selector = format!(
        "{}={operation},{}={}",
        names::OP_LABEL,
        names::OWNER_UID_LABEL,
        owner.uid
    );
    let pods = read::list(
        &ctx.api::<Pod>(namespace),
        &ListParams::default().labels(&selector),
    )
    .await?;

    let unfinished = pods
        .iter()
        .find(|pod| !matches!(phase(pod), "Succeeded" | "Failed"));
    Ok(unfinished.map(|pod| pod.name_any()))
}
