//! Reads a Job's result from the termination message of its pod, or diagnoses why there is no result.
//!
//! Only a message that decodes completely counts as a result.

use super::live_mount::LiveMount;
use super::volume_wait::{self, DataVolume, MountFailure};
use super::{completion, events, first_mount, stuck};
use crate::cache::views::{JobState, JobView};
use crate::context::{Context, Error};
use crate::jobs::admission::suggest_exemption;
use crate::jobs::pod::application::phase;
use crate::jobs::pod::{CONTAINER, fs_group};
use crate::jobs::volumes::shared;
pub use crate::repository_state::lock::pods;
use holdfast_api::mounts;
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use holdfast_protocol::outcome::{FailureClass, Outcome};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStateTerminated, Pod};
use kube::Client;
use std::sync::Arc;

/// Message for a result that does not belong to the requested operation.
pub const UNEXPECTED_RESULT: &str = "The Job returned a result for a different operation. Check that the \
    Helm values image.operator and image.mover have the same version.";

/// The remedy for [`NoResult::DeadlineExceeded`].
pub const RAISE_DEADLINE: &str = "To allow more time, raise spec.failurePolicy.activeDeadlineSeconds.";

/// A pod that takes longer to start is reported.
const USUAL_STARTUP: SignedDuration = SignedDuration::from_secs(20);
/// A pod that waits longer for the application's own volume is checked for a refused mount.
const USUAL_LIVE_MOUNT: SignedDuration = SignedDuration::from_secs(3);

/// The output of a Job's pods.
#[derive(Debug, Clone, PartialEq)]
pub enum Output {
    /// The mover reported success or failure.
    Reported {
        /// The decoded termination message.
        outcome: Box<Outcome>,
        /// Whether the container exited with code 0.
        exit_ok: bool,
    },
    /// No pod has a readable termination message.
    Missing(NoResult),
}

impl Output {
    /// The decoded termination message, or why there is none.
    pub fn outcome(&self) -> Result<&Outcome, &NoResult> {
        match self {
            Self::Reported { outcome, .. } => Ok(outcome),
            Self::Missing(cause) => Err(cause),
        }
    }

    /// The last lines of the log, if the mover has reported them with a failure.
    pub(crate) fn log_tail(&self) -> Option<String> {
        let lines = &self.outcome().ok()?.error.as_ref()?.log;
        (!lines.is_empty()).then(|| lines.join("\n"))
    }

    /// Whether the node refuses a backup pod the volume that it has mounted for the application.
    pub(crate) fn is_refused_mount(&self) -> bool {
        let Self::Missing(NoResult::MountFailed(failure)) = self else {
            return false;
        };
        matches!(failure.shared, Some(DataVolume::Source { .. }))
    }

    /// Whether the operator no longer waits for the pod to start.
    pub(crate) fn is_failed_start(&self) -> bool {
        self.is_refused_mount()
            || matches!(
                self,
                Self::Missing(NoResult::StartupTimeout(..) | NoResult::VolumeShared { .. })
            )
    }

    /// Whether the Job failed because stored data is missing or corrupt.
    #[must_use]
    pub fn reports_damage(&self) -> bool {
        self.reports(FailureClass::SnapshotsDamaged)
    }

    /// Whether the mover reported a failure of this class.
    pub(crate) fn reports(&self, class: FailureClass) -> bool {
        let failure = self.outcome().ok().and_then(|outcome| outcome.error.as_ref());
        failure.is_some_and(|failure| failure.class == class)
    }
}

/// Why a Job has no result. The strings are details for users.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoResult {
    /// The pod was deleted or has not been created yet.
    #[error("the Job has no pod")]
    NoPod,
    /// Admission control rejected the pod.
    #[error("the API server rejected the pod: {0}")]
    PodRejected(String),
    /// The pod has an `fsGroup` that [`names::ALLOWED_FS_GROUP`] forbids, so its result does not count.
    #[error(
        "admission added an fsGroup, which changes the groups and modes of the files in the volume. Exempt pods \
         with the label {label} from the webhook that adds it",
        label = names::OP_LABEL
    )]
    FsGroupAdded,
    /// A volume that was created for the Job has other data. The next Job does not use a cache of that class.
    #[error("{cause}")]
    VolumeShared { cause: String, is_cache: bool },
    /// The kubelet is mounting volumes, setting up the network or pulling the image.
    #[error("the container has not started: ContainerCreating")]
    Creating,
    /// The CSI driver is filling the temporary copy that the pod mounts.
    #[error(
        "the CSI driver is still copying the volume ({0}). spec.staging.timeout of the SnapshotPolicy limits this wait"
    )]
    Copying(String),
    /// Kubernetes cannot attach or mount a volume, and keeps trying.
    #[error("{0}")]
    MountFailed(Box<MountFailure>),
    /// The pod is unschedulable or its container cannot start.
    #[error("the pod has not started: {0}")]
    Pending(String),
    /// The pod did not start within this many seconds.
    #[error("podStartupDeadlineSeconds was exceeded after {0} s, because {1}")]
    StartupTimeout(i64, Box<NoResult>),
    /// The kubelet of this node no longer reports on the pod.
    #[error(
        "node {0} does not respond. If it is powered off, release its pods and volumes with `kubectl taint node {0} \
         node.kubernetes.io/out-of-service=nodeshutdown:NoExecute`"
    )]
    NodeLost(String),
    /// The container of this pod is running, but its readiness probe fails.
    #[error(
        "the process in pod {0} does not respond: it is frozen, or cannot exit because a volume hangs. Check the node \
         and the storage of the pod's volumes, then delete the pod. If its log says \"cannot detect stalls\", the Job may \
         only be slow: raise failurePolicy.progressDeadlineSeconds"
    )]
    NotResponding(String),
    /// Kubernetes stopped the Job after this many seconds.
    #[error("the Job reached its activeDeadlineSeconds of {0} s")]
    DeadlineExceeded(i64),
    /// The container is running.
    #[error("the pod has not finished")]
    Running,
    /// The container exited without a termination message, for example after an OOM kill.
    #[error("the container exited with {0} and left no result")]
    Crashed(String),
    /// The termination message cannot be decoded.
    #[error("the container exited with {0}")]
    Malformed(String),
}

impl NoResult {
    /// Whether this is a known cause for which the container has yet to start.
    #[must_use]
    pub fn is_startup_obstacle(&self) -> bool {
        matches!(
            self,
            Self::PodRejected(_)
                | Self::Creating
                | Self::Copying(_)
                | Self::MountFailed(_)
                | Self::Pending(_)
        )
    }
}

/// The reason that reports a failure of the mover.
#[must_use]
pub fn failure_reason(class: FailureClass) -> Reason {
    match class {
        FailureClass::InvalidPassword => Reason::InvalidPassword,
        FailureClass::CredentialsRefused => Reason::CredentialsRefused,
        FailureClass::RepositoryNotInitialized => Reason::RepositoryNotInitialized,
        FailureClass::RepositoryReplaced => Reason::RepositoryReplaced,
        FailureClass::BackendUnreachable => Reason::BackendUnreachable,
        FailureClass::Stalled => Reason::JobStalled,
        FailureClass::RepositoryFull => Reason::RepositoryFull,
        FailureClass::SourceUnreadable => Reason::SourceUnreadable,
        FailureClass::SourceChanged => Reason::JobInterrupted,
        FailureClass::SnapshotsDamaged => Reason::SnapshotsDamaged,
        FailureClass::InvalidWork | FailureClass::Unknown => Reason::VersionMismatch,
        FailureClass::OperationFailed => Reason::OperationFailed,
    }
}

/// A Job and its output.
#[derive(Debug, Clone)]
pub struct MoverJob {
    /// The cached Job.
    pub job: Arc<JobView>,
    /// The state, which is also final if the Job is about to complete, only sidecars are left or the startup deadline has passed.
    pub state: JobState,
    /// The newest result. An unfinished Job can have one from a failed attempt.
    pub output: Output,
}

impl MoverJob {
    /// Whether the Job has succeeded or failed.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        matches!(self.state, JobState::Succeeded | JobState::Failed)
    }

    /// Whether the Job is old enough that a pod which has not started is worth reporting.
    #[must_use]
    pub fn is_past_startup(&self, now: Timestamp) -> bool {
        let created = self.job.metadata.creation_timestamp.as_ref();
        created.is_some_and(|t| now.duration_since(t.0) > USUAL_STARTUP)
    }

    /// Whether the Job has no running pod on a responsive node after the usual startup time.
    #[must_use]
    pub fn is_slow_to_start(&self, now: Timestamp) -> bool {
        let is_waiting = self.output.outcome().is_err_and(|cause| {
            cause.is_startup_obstacle() || matches!(cause, NoResult::NoPod | NoResult::NodeLost(_))
        });
        is_waiting && self.is_past_startup(now)
    }

    /// Whether the pod waits for the CSI driver to finish its temporary copy.
    #[must_use]
    pub fn awaits_copy(&self) -> bool {
        matches!(self.output, Output::Missing(NoResult::Copying(_)))
    }

    /// Whether admission has added a forbidden `fsGroup` to the pod.
    #[must_use]
    pub fn has_forbidden_fs_group(&self) -> bool {
        match self.output.outcome() {
            Err(NoResult::FsGroupAdded) => true,
            // Only that rule of the admission policy `holdfast-mover-pods` names the annotation.
            Err(NoResult::PodRejected(cause)) => cause.contains(names::ALLOWED_FS_GROUP),
            Ok(_) | Err(_) => false,
        }
    }

    /// Describes an unfinished Job for a condition.
    #[must_use]
    pub fn progress_message(&self) -> String {
        match self.output.outcome() {
            Ok(_) | Err(NoResult::Running) => format!("Job {} is running.", self.job.key()),
            Err(cause) => format!("Waiting for Job {}: {cause}.", self.job.key()),
        }
    }

    /// Whether the kubelet is still mounting volumes. Up to Kubernetes 1.35 the pod status looks the same during
    /// an image pull, so only a `Pulling` event tells the two apart.
    pub async fn is_mounting(&self, ctx: &Context) -> Result<bool, Error> {
        if self.output != Output::Missing(NoResult::Creating) || !self.job.is_pod_pending() {
            return Ok(false);
        }

        let pods = pods(&ctx.client, &self.job).await?;
        for pod in &pods {
            let events = events::about(ctx, pod).await?;
            if events.iter().any(|event| mounts::reason(event) == "Pulling") {
                return Ok(false);
            }
        }
        Ok(!pods.is_empty())
    }
}

/// Reads a Job's output uncached. If an unfinished Job has no pod, looks up the cause in its events.
pub async fn observe(ctx: &Context, job: Arc<JobView>) -> Result<MoverJob, Error> {
    if first_mount::is_awaited(&job) && stuck::is_active(&job) {
        return Box::pin(observe_first_mount(ctx, job)).await;
    }

    let pods = pods(&ctx.client, &job).await?;
    diagnose(ctx, job, pods).await
}

/// Observes a backup Job whose copy has yet to be mounted. Whatever delays that mount counts as a delay of the backup pod.
async fn observe_first_mount(ctx: &Context, job: Arc<JobView>) -> Result<MoverJob, Error> {
    let mut waiting = Vec::new();
    let cause = match first_mount::find(ctx, &job) {
        None => NoResult::Pending("no Job has mounted the temporary copy yet".into()),
        Some(mount) if mount.state() == JobState::Failed => {
            NoResult::Pending(format!("Job {} failed to mount the temporary copy", mount.key()))
        }
        Some(mount) => {
            waiting = pods(&ctx.client, &mount).await?;
            if waiting.iter().any(fs_group::is_forbidden) {
                let output = Output::Missing(NoResult::FsGroupAdded);
                return Ok(MoverJob {
                    state: job.state(),
                    job,
                    output,
                });
            }

            let obstacle = next_attempt_obstacle(ctx, &mount, &waiting).await?;
            waiting.retain(is_waiting);
            obstacle.unwrap_or(NoResult::Running)
        }
    };

    let mut observed = MoverJob {
        state: job.state(),
        job,
        output: Output::Missing(cause),
    };
    detect_delays(ctx, &mut observed, &waiting).await?;
    Ok(observed)
}

/// Whether the mover's container has yet to start.
fn is_waiting(pod: &Pod) -> bool {
    phase(pod) == "Pending" && stuck::termination(pod).is_none()
}

fn is_overdue(pod: &Pod, now: Timestamp) -> bool {
    let limit = LiveMount::of(pod).map_or(USUAL_STARTUP, |_| USUAL_LIVE_MOUNT);
    let created = pod.metadata.creation_timestamp.as_ref();

    is_waiting(pod)
        && pod.metadata.deletion_timestamp.is_none()
        && created.is_some_and(|time| now.duration_since(time.0) > limit)
}

/// Names the volume that delays a pod, if any, and marks the Job as finished if it is stuck.
async fn detect_delays(ctx: &Context, observed: &mut MoverJob, pods: &[Pod]) -> Result<(), Error> {
    let now = ctx.clock.now();
    let mut startup = stuck::Startup {
        earlier: super::limits::requeue::earlier_startup_time(ctx, &observed.job),
        copied_at: None,
    };

    if stuck::is_active(&observed.job)
        && let Some(pod) = pods.iter().find(|pod| is_overdue(pod, now))
    {
        let wait = Box::pin(volume_wait::observe(ctx, &observed.job, pod)).await?;
        startup.copied_at = wait.copied_at;
        if let Some(cause) = wait.cause {
            observed.output = Output::Missing(cause);
        }
    } else if observed.job.annotation(names::COPY_SECONDS).is_some()
        && !matches!(observed.output, Output::Missing(NoResult::PodRejected(_)))
    {
        // The copy has not been examined yet, and the requeued Jobs may have spent their time waiting for it.
        startup.earlier = SignedDuration::ZERO;
    }

    stuck::detect(observed, pods, startup, now);
    Ok(())
}

/// Like [`observe`], for a caller that has already listed the pods.
pub async fn diagnose(ctx: &Context, job: Arc<JobView>, pods: Vec<Pod>) -> Result<MoverJob, Error> {
    let state = job.state();
    let output = attribute_to_deadline(&job, newest_output(pods.clone()));
    let mut observed = MoverJob { job, state, output };
    Box::pin(shared::check_job(ctx, &mut observed, &pods)).await?;

    if !observed.is_finished()
        && observed.is_past_startup(ctx.clock.now())
        && let Some(cause) = next_attempt_obstacle(ctx, &observed.job, &pods).await?
    {
        observed.output = Output::Missing(cause);
    }

    if stuck::is_active(&observed.job) && completion::has_early_result(ctx, &observed.job, &pods).await? {
        stuck::mark_completing(&mut observed);
    } else {
        detect_delays(ctx, &mut observed, &pods).await?;
    }
    if pods.iter().any(fs_group::is_forbidden) {
        observed.output = Output::Missing(NoResult::FsGroupAdded);
    }

    if observed.is_finished() {
        log_details(&observed.job, &observed.output);
        ctx.last_success.record(ctx, &observed.job, &observed.output);
    }
    Ok(observed)
}

/// Keeps what a central mover withholds from tenants, because its own log is deleted within a minute.
fn log_details(job: &JobView, output: &Output) {
    let failure = output.outcome().ok().and_then(|outcome| outcome.error.as_ref());
    if let Some(details) = failure.and_then(|failure| failure.details.as_deref()) {
        tracing::warn!(job = %job.key(), details, "a Job failed");
    } else if let Some(log) = output.log_tail() {
        // Only Snapshots and Restores keep these lines in their status.
        tracing::info!(job = %job.key(), ?log, "a Job failed");
    }
}

/// Why the Job's first or next pod does not start. The result of a failed attempt must not hide this.
async fn next_attempt_obstacle(
    ctx: &Context,
    job: &JobView,
    pods: &[Pod],
) -> Result<Option<NoResult>, Error> {
    let created = pods
        .iter()
        .filter_map(|pod| Some(pod.metadata.creation_timestamp.as_ref()?.0))
        .max();
    let not_failed = pods
        .iter()
        .filter(|pod| phase(pod) != "Failed")
        .cloned()
        .collect();
    let is_slow = created.is_some_and(|at| ctx.clock.now().duration_since(at) > USUAL_STARTUP);

    Ok(match newest_output(not_failed) {
        Output::Missing(NoResult::NoPod) => rejection_cause(ctx, job, created)
            .await?
            .map(NoResult::PodRejected),
        Output::Missing(cause @ (NoResult::Creating | NoResult::Pending(_))) if is_slow => Some(cause),
        Output::Missing(_) | Output::Reported { .. } => None,
    })
}

/// The newest rejection of a pod, unless a pod was created since.
async fn rejection_cause(
    ctx: &Context,
    job: &JobView,
    last_pod: Option<Timestamp>,
) -> Result<Option<String>, Error> {
    let mut rejections = events::about(ctx, job).await?;
    rejections.retain(|event| mounts::reason(event) == "FailedCreate");
    let newest = rejections.pop().filter(|event| {
        last_pod.is_none_or(|created| mounts::time(event).is_some_and(|failed| failed > created))
    });

    Ok(newest
        .and_then(|event| event.message)
        .map(|text| explain_rejection(job, &text)))
}

fn explain_rejection(job: &JobView, text: &str) -> String {
    let cause = text.trim_start_matches("Error creating: ").trim_end_matches('.');
    // Events have no structured cause. The text only selects a hint.
    if !cause.contains("PodSecurity") {
        return suggest_exemption(cause);
    }

    format!(
        "{cause}. spec.mover.privilegedMode and NFS repositories need a less strict Pod Security \
         level. Change the spec or, if namespace {} is trusted, have an administrator set its label \
         pod-security.kubernetes.io/enforce to baseline",
        job.key().namespace
    )
}

/// Returns the newest readable result of a Job's pods, read uncached. Without one, a crash takes precedence over
/// the state of the newest pod.
pub async fn read(client: &Client, job: &JobView) -> Result<Output, kube::Error> {
    let output = attribute_to_deadline(job, newest_output(pods(client, job).await?));
    log_details(job, &output);
    Ok(output)
}

/// At the deadline, Kubernetes deletes the running pod, which would leave no cause or that of an earlier attempt.
fn attribute_to_deadline(job: &JobView, output: Output) -> Output {
    let is_still_valid = match &output {
        // The failure of a connection attempt says more than the deadline of its retry. Confirmed deletions stay valid.
        Output::Reported { exit_ok, .. } => {
            *exit_ok
                || matches!(
                    job.label(names::OP_LABEL),
                    Some(names::OP_BOOTSTRAP | names::OP_DELETE_BATCH)
                )
        }
        Output::Missing(_) => false,
    };

    match job.spec.active_deadline_seconds {
        Some(seconds) if job.exceeded_deadline() && !is_still_valid => {
            Output::Missing(NoResult::DeadlineExceeded(seconds))
        }
        Some(_) | None => output,
    }
}

/// The newest result, or else the newest crash, or else the state of the newest pod.
fn newest_output(mut pods: Vec<Pod>) -> Output {
    pods.sort_by(|a, b| b.metadata.creation_timestamp.cmp(&a.metadata.creation_timestamp));
    let best = pods
        .into_iter()
        .map(pod_output)
        .min_by_key(|output| match output {
            Output::Reported { .. } => 0,
            Output::Missing(NoResult::Crashed(_)) => 1,
            Output::Missing(_) => 2,
        });
    best.unwrap_or(Output::Missing(NoResult::NoPod))
}

fn pod_output(pod: Pod) -> Output {
    match stuck::termination(&pod) {
        Some(terminated) => decode_termination(terminated),
        None => Output::Missing(unfinished_state(pod)),
    }
}

fn decode_termination(terminated: &ContainerStateTerminated) -> Output {
    let message = terminated.message.as_deref().unwrap_or_default();
    let reason = terminated.reason.as_deref().unwrap_or("Error");
    let exit = format!("code {} ({reason})", terminated.exit_code);

    match Outcome::decode(message) {
        Ok(outcome) => Output::Reported {
            outcome: Box::new(outcome),
            exit_ok: terminated.exit_code == 0,
        },
        Err(_) if message.trim().is_empty() => Output::Missing(NoResult::Crashed(exit)),
        Err(error) => Output::Missing(NoResult::Malformed(format!("{exit}: {error}"))),
    }
}

/// The state of a pod whose mover has not exited.
fn unfinished_state(pod: Pod) -> NoResult {
    let status = pod.status.unwrap_or_default();
    let mover = status
        .container_statuses
        .into_iter()
        .flatten()
        .find(|container| container.name == CONTAINER);
    let state = mover.and_then(|container| container.state).unwrap_or_default();
    if state.running.is_some() {
        return NoResult::Running;
    }

    let unmet = status
        .conditions
        .into_iter()
        .flatten()
        .find(|condition| condition.status == "False");
    match (state.waiting, unmet) {
        (Some(waiting), _) if waiting.reason.as_deref() == Some("ContainerCreating") => NoResult::Creating,
        (Some(waiting), _) => pending(waiting.reason, waiting.message),
        (None, Some(condition)) => pending(condition.reason, condition.message),
        (None, None) => NoResult::Running,
    }
}

fn pending(reason: Option<String>, message: Option<String>) -> NoResult {
    NoResult::Pending(format!(
        "{} {}",
        reason.unwrap_or_default(),
        message.unwrap_or_default()
    ))
}
