//! Recognizes a mover pod whose node has stopped responding (`docs/reference/movers.md#drained-and-lost-nodes`).
//!
//! Only the kubelet can confirm that a pod has stopped, and the Job controller neither replaces the pod nor finishes
//! the Job without that confirmation. The mover may still be running, if the node has only lost its connection.

use crate::cache::views::JobView;
use crate::jobs::pod::application::phase;
use holdfast_api::names;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;

/// How long after the end of its grace period a deleted pod may still be reported as running.
const STOP_MARGIN: SignedDuration = SignedDuration::from_secs(30);

/// The operations that remove and overwrite nothing, so that a mover which is still running cannot harm the next one.
const HARMLESS: [&str; 4] = [
    names::OP_BACKUP,
    names::OP_BOOTSTRAP,
    names::OP_LIST,
    names::OP_VERIFY,
];

/// The name of the pod's node, if the pod is unfinished and the node does not report on it.
pub(crate) fn of(pod: &Pod, now: Timestamp) -> Option<&str> {
    let spec = pod.spec.as_ref()?;
    let node = spec.node_name.as_deref()?;

    // The node lifecycle controller changes only the condition Ready. The kubelet changes both.
    let is_silent = has_condition(pod, "Ready", "False")
        && has_condition(pod, "ContainersReady", "True")
        && spec.readiness_gates.is_none();
    let is_unfinished = matches!(phase(pod), "Pending" | "Running");
    (is_unfinished && (is_silent || is_overdue(pod, now))).then_some(node)
}

fn has_condition(pod: &Pod, kind: &str, status: &str) -> bool {
    let mut conditions = pod.status.iter().flat_map(|s| s.conditions.iter().flatten());
    conditions.any(|c| c.type_ == kind && c.status == status)
}

/// Whether the Job should count as failed: Kubernetes has evicted its pod from the lost node, and another run is safe.
pub(crate) fn is_abandoned(job: &JobView, pod: &Pod, now: Timestamp) -> bool {
    let operation = job.label(names::OP_LABEL).unwrap_or_default();
    HARMLESS.contains(&operation) && is_overdue(pod, now)
}

fn is_overdue(pod: &Pod, now: Timestamp) -> bool {
    // The deletion timestamp is the end of the grace period.
    let deadline = pod.metadata.deletion_timestamp.as_ref();
    deadline.is_some_and(|at| now.duration_since(at.0) > STOP_MARGIN)
}
