//! Handles Jobs that would otherwise stay unfinished for good: the pod cannot start, its node is lost, its process is
//! frozen, or an injected sidecar keeps running after the backup or restore container has exited.

use super::{completion, lost_node};
use crate::cache::views::{JobView, RepositoryView};
use crate::context::Context;
use crate::jobs::operation::Profile;
use crate::jobs::pod::CONTAINER;
use crate::jobs::{MoverJob, NoResult, Output, short_hash};
use holdfast_api::mover::MoverSpec;
use holdfast_api::names;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::JobCondition;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, Pod};
use kube::ResourceExt;
use std::sync::Arc;

/// Reason of the in-memory condition that marks a Job as finished ahead of the Job controller.
const ENDED_EARLY: &str = "EndedByOperator";

/// How long a running mover may be unready. It also is when it has just started, and after a restart of the kubelet.
const UNREADY_MARGIN: SignedDuration = SignedDuration::from_mins(2);

/// The type of a Job's final condition.
#[derive(Clone, Copy)]
enum Ending {
    Complete,
    Failed,
}

/// Adds the final condition to the observed copy of the Job. The stored Job does not change.
fn mark_finished(observed: &mut MoverJob, ending: Ending, reason: &str) {
    let condition_type = match ending {
        Ending::Complete => "Complete",
        Ending::Failed => "Failed",
    };

    let status = Arc::make_mut(&mut observed.job).status.get_or_insert_default();
    status.conditions.push(JobCondition {
        type_: condition_type.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        ..JobCondition::default()
    });
    observed.state = observed.job.state();
}

/// Whether only the operator considers the Job finished, so that it may still have to be stopped.
pub fn ended_early(job: &JobView) -> bool {
    let mut conditions = job.status.iter().flat_map(|status| &status.conditions);
    conditions.any(|c| matches!(c.reason.as_deref(), Some(ENDED_EARLY | completion::COMPLETING)))
}

/// What moves a Job's startup deadline.
#[derive(Debug, Clone, Copy)]
pub struct Startup {
    /// The time that the Job's requeued predecessors have used up.
    pub earlier: SignedDuration,
    /// When the CSI driver finished the Job's temporary copy.
    pub copied_at: Option<Timestamp>,
}

/// Marks a Job that has an early result as complete.
pub(super) fn mark_completing(observed: &mut MoverJob) {
    mark_finished(observed, Ending::Complete, completion::COMPLETING);
}

/// Fails a Job that was given a volume with other data.
pub(in crate::jobs) fn mark_volume_shared(observed: &mut MoverJob, cause: String, is_cache: bool) {
    observed.output = Output::Missing(NoResult::VolumeShared { cause, is_cache });
    if is_active(&observed.job) {
        mark_finished(observed, Ending::Failed, ENDED_EARLY);
    }
}

/// Marks an unfinished Job as finished if its mount was refused, only sidecars are left, its node is lost or its
/// startup deadline has passed.
pub fn detect(observed: &mut MoverJob, pods: &[Pod], startup: Startup, now: Timestamp) {
    let job = &observed.job;
    if !is_active(job) {
        return;
    }

    if observed.output.is_refused_mount() {
        return mark_finished(observed, Ending::Failed, ENDED_EARLY);
    }
    if let Some(code) = pods.iter().find_map(exit_code_behind_sidecar) {
        let ending = if code == 0 {
            Ending::Complete
        } else {
            Ending::Failed
        };
        return mark_finished(observed, ending, ENDED_EARLY);
    }

    if let Some((pod, node)) = pods.iter().find_map(|pod| Some((pod, lost_node::of(pod, now)?))) {
        let is_abandoned = lost_node::is_abandoned(job, pod, now);
        observed.output = Output::Missing(NoResult::NodeLost(node.to_owned()));
        if is_abandoned {
            mark_finished(observed, Ending::Failed, ENDED_EARLY);
        }
        return;
    }

    if let Some(pod) = pods.iter().find(|pod| is_not_responding(pod, now)) {
        observed.output = Output::Missing(NoResult::NotResponding(pod.name_any()));
        return;
    }

    if let Some(cause) = startup_obstacle(observed)
        && let Some(limit) = exceeded_startup_limit(observed, pods, startup, now)
    {
        observed.output = Output::Missing(NoResult::StartupTimeout(limit, Box::new(cause)));
        mark_finished(observed, Ending::Failed, ENDED_EARLY);
    }
}

/// The limit in seconds that a pod which has not started has exceeded, if any.
fn exceeded_startup_limit(
    observed: &MoverJob,
    pods: &[Pod],
    startup: Startup,
    now: Timestamp,
) -> Option<i64> {
    let job = &observed.job;
    let mut limit =
        seconds(job, names::POD_STARTUP_SECONDS).or_else(|| Profile::of_job(job)?.startup_seconds)?;
    let mut elapsed = startup_time(job, pods, now).saturating_add(startup.earlier);

    if let Some(copy_limit) = seconds(job, names::COPY_SECONDS) {
        if observed.awaits_copy() {
            limit = limit.max(copy_limit);
        } else if let Some(copied_at) = startup.copied_at {
            elapsed = elapsed.min(now.duration_since(copied_at));
        }
    }

    (elapsed.as_secs() >= limit).then_some(limit)
}

fn seconds(job: &JobView, annotation: &str) -> Option<i64> {
    job.annotation(annotation)?.parse().ok()
}

/// Whether the Job controller still tries to run a pod for the Job.
pub(super) fn is_active(job: &JobView) -> bool {
    !job.is_terminal() && job.spec.suspend != Some(true) && job.metadata.deletion_timestamp.is_none()
}

/// How long the Job has tried to start a pod. Resuming the Job, a failed attempt or a new pod restarts the clock.
pub(super) fn startup_time(job: &JobView, pods: &[Pod], now: Timestamp) -> SignedDuration {
    let transitions = job.status.iter().flat_map(|status| &status.conditions);
    transitions
        .filter_map(|c| c.last_transition_time.clone())
        .chain(pods.iter().filter_map(|pod| pod.creation_timestamp()))
        .chain(
            pods.iter()
                .filter_map(|pod| termination(pod)?.finished_at.clone()),
        )
        .chain(job.metadata.creation_timestamp.clone())
        .map(|time| now.duration_since(time.0))
        .min()
        .unwrap_or_default()
}

/// Whether the readiness probe of a running mover keeps failing (`docs/design/movers.md#stalls`).
fn is_not_responding(pod: &Pod, now: Timestamp) -> bool {
    unready_since(pod).is_some_and(|since| now.duration_since(since) > UNREADY_MARGIN)
}

/// Since when the mover's container has been running without being ready.
fn unready_since(pod: &Pod) -> Option<Timestamp> {
    let status = pod.status.as_ref()?;
    let mut containers = status.container_statuses.iter().flatten();
    let mover = containers.find(|c| c.name == CONTAINER && !c.ready)?;
    let started = mover.state.as_ref()?.running.as_ref()?.started_at.as_ref()?;

    let mut conditions = status.conditions.iter().flatten();
    let unready = conditions.find(|c| c.type_ == "ContainersReady" && c.status == "False")?;
    Some(started.0.max(unready.last_transition_time.as_ref()?.0))
}

/// How the mover container ended, if it has.
pub(crate) fn termination(pod: &Pod) -> Option<&ContainerStateTerminated> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    let mover = containers.iter().find(|c| c.name == CONTAINER)?;
    mover.state.as_ref()?.terminated.as_ref()
}

/// The mover's exit code, if another container keeps its pod from finishing.
fn exit_code_behind_sidecar(pod: &Pod) -> Option<i32> {
    let status = pod.status.as_ref()?;
    let containers = status.container_statuses.as_ref()?;
    let code = termination(pod)?.exit_code;
    let active = matches!(status.phase.as_deref(), Some("Running" | "Pending"));
    (containers.len() > 1 && active && pod.metadata.deletion_timestamp.is_none()).then_some(code)
}

/// Why the Job's container has yet to start, if the cause is known.
pub(crate) fn startup_obstacle(job: &MoverJob) -> Option<NoResult> {
    let cause = job.output.outcome().err()?;
    cause.is_startup_obstacle().then(|| cause.clone())
}

/// Fingerprints the settings that can keep a pod from starting.
pub fn settings_hash(image: &str, repository: &RepositoryView, spec: Option<&MoverSpec>) -> String {
    let backend = &repository.spec.backend;
    let encryption = &repository.spec.encryption;
    let settings = serde_json::json!([image, repository.mover_defaults(), backend, encryption, spec]);
    short_hash(&settings.to_string())
}

/// Whether the image, repository settings or mover settings have changed since the Job was created.
pub fn is_outdated(
    ctx: &Context,
    job: &JobView,
    repository: &RepositoryView,
    spec: Option<&MoverSpec>,
) -> bool {
    let current = settings_hash(&ctx.settings.mover_image, repository, spec);
    job.annotation(names::SETTINGS_HASH)
        .is_some_and(|hash| hash != current)
}
