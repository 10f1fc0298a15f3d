//! Runs a backup's hook commands in application pods through the `pods/exec` subresource.
//!
//! Commands run in background tasks, so that slow hooks do not occupy the Snapshot controller's workers. The tasks
//! do not survive a restart; the controller keeps the durable state in the Snapshot's status.

use crate::cache::keys::ObjectKey;
use crate::context::Context;
use futures::future::BoxFuture;
use holdfast_api::hooks::WorkloadExec;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::worker::catch_panic;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use kube::ResourceExt;
use kube::api::{Api, AttachParams};
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tracing::Instrument;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";
/// How much of the end of a failed command's output is reported.
const TAIL_BYTES: usize = 256;
/// How much of the API server's error message is reported.
const MAX_MESSAGE_CHARS: usize = 512;
/// Output passes through the API server and the operator, so a command that writes more than this fails.
const MAX_STDERR_MIB: u64 = 10;
const MAX_STDOUT_MIB: u64 = 1024;
/// How long to keep reading the output of a command that has failed.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);
/// An `afterSnapshot` hook whose pod is unreachable is retried for five minutes.
const RETRIES: u32 = 30;
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Where a hook runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Placement<P> {
    /// In this pod.
    Pod(P),
    /// The hook selects only replicas that have other PVCs, and is skipped.
    OtherReplica,
    /// The hook selects no running pod, and fails.
    NoMatch,
}

impl<P> Placement<P> {
    pub(super) fn pod(&self) -> Option<&P> {
        match self {
            Self::Pod(pod) => Some(pod),
            Self::OtherReplica | Self::NoMatch => None,
        }
    }

    pub(super) fn map<Q>(self, convert: impl FnOnce(P) -> Q) -> Placement<Q> {
        match self {
            Self::Pod(pod) => Placement::Pod(convert(pod)),
            Self::OtherReplica => Placement::OtherReplica,
            Self::NoMatch => Placement::NoMatch,
        }
    }
}

/// A hook and where it runs.
#[derive(Debug, Clone)]
pub struct PlacedHook {
    pub hook: WorkloadExec,
    pub placement: Placement<Pod>,
}

/// A command in a specific container.
#[derive(Debug, Clone)]
pub struct Command {
    /// Name of the pod.
    pub pod: String,
    /// Name of the container.
    pub container: String,
    /// Program and arguments.
    pub args: Vec<String>,
}

/// Why a command did not succeed.
#[derive(Debug)]
pub enum ExecError {
    /// The command failed, or its pod is gone.
    Failed(String),
    /// The connection failed, so the command may not have run.
    Unreachable(String),
}

/// Executes one command.
pub type Exec = Arc<dyn Fn(Api<Pod>, Command) -> BoxFuture<'static, Result<(), ExecError>> + Send + Sync>;

/// Identifies one run of a list of hooks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunId {
    /// UID of the Snapshot.
    pub uid: String,
    /// `status.hooks.preAttempts`.
    pub pre_attempt: u32,
    /// `status.hooks.postAttempts`; 0 for the `beforeSnapshot` hooks.
    pub post_attempt: u32,
}

/// The state of a run.
#[derive(Debug, Clone)]
pub enum Progress {
    /// A restart or a loss of leadership interrupted the run.
    Lost,
    /// A command is running.
    Running,
    /// A `beforeSnapshot` hook without `continueOnFailure` failed with this message.
    Aborted(String),
    /// All hooks were tried. Contains a message for each failure.
    Finished(Vec<String>),
}

struct Run {
    id: RunId,
    /// Empty while a command is running.
    result: Arc<OnceLock<Progress>>,
}

/// The hook runs of this process, by Snapshot.
pub struct HookRunner {
    /// Tests replace this function.
    pub exec: Exec,
    /// By policy, the name of the Snapshot that last got the hooks finalizer, which the cache may not show yet.
    pub last_started: tokio::sync::Mutex<HashMap<ObjectKey, String>>,
    runs: parking_lot::Mutex<HashMap<ObjectKey, Run>>,
}

impl Default for HookRunner {
    fn default() -> Self {
        Self {
            exec: Arc::new(|api, command| Box::pin(exec(api, command))),
            last_started: Default::default(),
            runs: Default::default(),
        }
    }
}

impl HookRunner {
    /// Runs the hooks in order, each in its pod, and then requeues the Snapshot.
    pub fn spawn(&self, ctx: &Context, key: ObjectKey, id: RunId, hooks: Vec<PlacedHook>) {
        let task = Task {
            api: ctx.api(&key.namespace),
            exec: Arc::clone(&self.exec),
            leadership: ctx.leadership.clone(),
            list: if id.post_attempt > 0 {
                HookList::AfterSnapshot
            } else {
                HookList::BeforeSnapshot
            },
        };

        let result = Arc::new(OnceLock::new());
        let queue = Arc::clone(&ctx.queues.snapshots);
        let run = Run {
            id,
            result: Arc::clone(&result),
        };
        self.runs.lock().insert(key.clone(), run);

        let execution = async move {
            _ = result.set(task.run(&hooks).await);
            queue.add(key);
        };
        tokio::spawn(execution.in_current_span());
    }

    /// Returns the state of a run.
    pub fn progress(&self, key: &ObjectKey, id: &RunId) -> Progress {
        match self.runs.lock().get(key) {
            Some(run) if run.id == *id => run.result.get().cloned().unwrap_or(Progress::Running),
            _ => Progress::Lost,
        }
    }

    /// Drops the state of a Snapshot that has finished its hooks or no longer exists.
    pub fn forget(&self, key: &ObjectKey) {
        self.runs.lock().remove(key);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HookList {
    BeforeSnapshot,
    /// These hooks are retried, and a failure never skips the rest.
    AfterSnapshot,
}

/// Runs one list of hooks in the background.
struct Task {
    api: Api<Pod>,
    exec: Exec,
    leadership: Leadership,
    list: HookList,
}

impl Task {
    async fn run(&self, hooks: &[PlacedHook]) -> Progress {
        let list = match self.list {
            HookList::BeforeSnapshot => "beforeSnapshot",
            HookList::AfterSnapshot => "afterSnapshot",
        };
        let mut failures = Vec::new();
        let mut retries = match self.list {
            HookList::BeforeSnapshot => 0,
            HookList::AfterSnapshot => RETRIES,
        };

        for (index, PlacedHook { hook, placement }) in hooks.iter().enumerate() {
            if *placement == Placement::OtherReplica {
                continue;
            }

            let pod = placement.pod();
            let result = loop {
                if self.leadership.guard().is_err() {
                    return Progress::Lost;
                }

                // A run that ended without a result would leave the application paused.
                let attempt = catch_panic(self.attempt(hook, pod)).await;
                match attempt.unwrap_or_else(|panic| Err(ExecError::Failed(format!("the operator {panic}"))))
                {
                    Err(ExecError::Unreachable(_)) if retries > 0 => retries -= 1,
                    result => break result,
                }
                tokio::time::sleep(RETRY_DELAY).await;
            };

            if let Err(ExecError::Failed(cause) | ExecError::Unreachable(cause)) = result {
                let place = pod
                    .map(|pod| format!(" in pod {}", pod.name_any()))
                    .unwrap_or_default();
                let message = format!("Hook {list}[{index}] failed{place}: {cause}.");
                if self.list == HookList::BeforeSnapshot && !hook.continue_on_failure {
                    return Progress::Aborted(message);
                }
                failures.push(message);
            }
        }

        Progress::Finished(failures)
    }

    async fn attempt(&self, hook: &WorkloadExec, pod: Option<&Pod>) -> Result<(), ExecError> {
        let WorkloadExec {
            container,
            command,
            timeout,
            pod_selector: _,        // Read by the controller, which chose `pod`.
            continue_on_failure: _, // Read by `run`.
        } = hook;

        let pod = pod.ok_or_else(|| ExecError::Failed("no running pod matches its podSelector".into()))?;
        let first = pod.spec.as_ref().and_then(|spec| spec.containers.first());
        let container = container
            .as_ref()
            .or(pod.annotations().get(DEFAULT_CONTAINER))
            .or(first.map(|c| &c.name));
        let command = Command {
            pod: pod.name_any(),
            container: container.cloned().unwrap_or_default(),
            args: command.clone(),
        };

        let limit = timeout
            .as_deref()
            .and_then(holdfast_api::shared::duration)
            .map_or(DEFAULT_TIMEOUT, |limit| limit.unsigned_abs());
        let result = tokio::time::timeout(limit, (self.exec)(self.api.clone(), command)).await;
        result.map_err(|_| {
            ExecError::Failed(format!(
                "it exceeded its timeout of {limit:?} and may still be running"
            ))
        })?
    }
}

async fn exec(api: Api<Pod>, command: Command) -> Result<(), ExecError> {
    use kube::client::UpgradeConnectionError::ProtocolSwitch;

    let params = AttachParams::default().container(&command.container);
    let mut process = match api.exec(&command.pod, command.args, &params).await {
        Ok(process) => process,
        Err(kube::Error::UpgradeConnection(ProtocolSwitch(code))) if matches!(code.as_u16(), 400 | 404) => {
            return Err(ExecError::Failed(format!(
                "the pod or its container {} does not exist",
                command.container
            )));
        }
        Err(error) => return Err(ExecError::Unreachable(format!("cannot exec: {error}"))),
    };

    let status = process.take_status().ok_or_else(connection_closed)?;
    let stdout = process.stdout().ok_or_else(connection_closed)?;
    let stderr = process.stderr().ok_or_else(connection_closed)?;

    let mut status = std::pin::pin!(status);
    let mut out = Vec::new();
    let mut err = Vec::new();
    let mut read = Box::pin(futures::future::try_join(
        read_tail(stdout, "stdout", MAX_STDOUT_MIB, &mut out),
        read_tail(stderr, "stderr", MAX_STDERR_MIB, &mut err),
    ));

    // The command blocks unless its output is read, but the streams never end if the connection breaks.
    let (status, has_more) = tokio::select! {
        status = &mut status => (status, true),
        ended = &mut read => {
            ended?;
            (status.await, false)
        }
    };
    let status = status.ok_or_else(connection_closed)?;
    if status.status.as_deref() == Some("Success") {
        return Ok(());
    }

    if has_more {
        // The rest of the output only improves the message, so a failure to read it is ignored.
        _ = tokio::time::timeout(OUTPUT_TIMEOUT, &mut read).await;
    }
    drop(read);
    Err(command_failed(status, &out, &err))
}

fn connection_closed() -> ExecError {
    ExecError::Unreachable("the connection closed before the command finished".into())
}

/// Describes a failure by its exit code and the end of its output.
fn command_failed(status: Status, stdout: &[u8], stderr: &[u8]) -> ExecError {
    // The status message repeats the command line, which can be long.
    let mut causes = status
        .details
        .and_then(|details| details.causes)
        .into_iter()
        .flatten();
    let cause = match causes.find(|cause| cause.reason.as_deref() == Some("ExitCode")) {
        Some(cause) => format!("exit code {}", cause.message.unwrap_or_default()),
        None => status
            .message
            .unwrap_or_default()
            .chars()
            .take(MAX_MESSAGE_CHARS)
            .collect(),
    };

    let (stream, tail) = if stderr.trim_ascii().is_empty() {
        ("stdout", stdout)
    } else {
        ("stderr", stderr)
    };
    ExecError::Failed(match String::from_utf8_lossy(tail).trim() {
        "" => format!("{cause}, no output"),
        text => format!("{cause}, {stream} {text:?}"),
    })
}

/// Reads a stream to its end and keeps the last bytes in `tail`. Fails after `max_mib` MiB.
async fn read_tail(
    stream: impl AsyncRead + Unpin,
    name: &str,
    max_mib: u64,
    tail: &mut Vec<u8>,
) -> Result<(), ExecError> {
    let mut stream = stream.take(max_mib << 20);
    let mut buffer = [0; 1024];
    while let Ok(count @ 1..) = stream.read(&mut buffer).await {
        tail.extend_from_slice(&buffer[..count]);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
    }

    if stream.limit() == 0 {
        return Err(ExecError::Failed(format!(
            "it wrote {max_mib} MiB to {name} and may still be running. Redirect its output"
        )));
    }
    Ok(())
}
