//! Stands in for the kubelet of a rootless cluster: runs each mover pod as a local process, and reports its status.
//!
//! The runner executes only the mover that `cargo xtask deploy` installed. It takes no command, argument or environment
//! variable from a pod. A pod that should keep running, such as a Deployment's, is reported as running although nothing
//! is executed. Any other pod fails.
//!
//! Pods stay unscheduled, so the cluster needs neither a Node nor a scheduler.

mod volumes;

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::StreamExt as _;
use holdfast_protocol::backend::BackendAccess;
use holdfast_protocol::outcome::{Failure, FailureClass, OperationResult, Outcome};
use holdfast_protocol::work::{MoverJobSpec, Operation};
use holdfast_protocol::{BACKEND_DIR, CACHE_DIR, JOB_SPEC_ANNOTATION, SECRET_DIR, TOKEN_PATH};
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
    Pod, PodCondition, PodStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::{Api, ObjectMeta, Patch, PatchParams};
use kube::runtime::WatchStreamExt as _;
use kube::runtime::watcher::{self, Event};
use kube::{Client, ResourceExt as _};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;
use tokio::sync::oneshot;

use self::volumes::Mounts;
use crate::cluster::addons::RunnerArgs;
use crate::cluster::rootless::{KOPIA, MOVER, MOVER_IMAGE};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The exit code of a pod that was deleted before its process started, as if by SIGKILL.
const KILLED: i32 = 137;

/// Runs pods until the watch ends.
pub async fn serve(client: Client, args: &RunnerArgs) -> Result<()> {
    fs::create_dir_all(&args.logs)?;
    // By UID. Dropping the sender stops the pod.
    let mut started: HashMap<String, oneshot::Sender<()>> = HashMap::new();
    let pods: Api<Pod> = Api::all(client.clone());
    let mut events = watcher::watcher(pods, watcher::Config::default())
        .default_backoff()
        .boxed();
    while let Some(event) = events.next().await {
        let (pod, is_deleted) = match event {
            Ok(Event::Apply(pod) | Event::InitApply(pod)) => {
                let is_deleted = pod.metadata.deletion_timestamp.is_some();
                (pod, is_deleted)
            }
            Ok(Event::Delete(pod)) => (pod, true),
            Ok(Event::Init | Event::InitDone) => continue,
            Err(error) => {
                eprintln!("cannot watch pods: {error}");
                continue;
            }
        };
        let uid = pod.uid().unwrap_or_default();
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        if is_deleted {
            started.remove(&uid);
        } else if phase == Some("Pending") && !started.contains_key(&uid) {
            let (stop, stopped) = oneshot::channel();
            started.insert(uid, stop);
            let run = PodRun {
                client: client.clone(),
                args: args.clone(),
                pod,
                started_at: now(),
            };
            tokio::spawn(run.run(stopped));
        }
    }
    bail!("the watch ended")
}

/// What the runner does with a pod.
#[derive(Debug, PartialEq)]
enum Action {
    RunMover(Box<MoverJobSpec>),
    ReportRunning,
}

/// Fails for a pod that needs a container.
fn decide(pod: &Pod) -> Result<Action> {
    let spec = pod.spec.as_ref().context("the pod has no spec")?;
    let is_mover = spec
        .containers
        .iter()
        .any(|container| container.image.as_deref() == Some(MOVER_IMAGE));
    if !is_mover && spec.restart_policy.as_deref() == Some("Always") {
        return Ok(Action::ReportRunning);
    }
    let is_unchanged = spec.init_containers.is_none()
        && matches!(&spec.containers[..], [only] if only.command.is_none() && only.args.is_none());
    ensure!(
        is_mover && is_unchanged,
        "a rootless cluster cannot run containers"
    );
    let job_spec = pod.annotations().get(JOB_SPEC_ANNOTATION);
    let job_spec = MoverJobSpec::parse(job_spec.context("the pod has no job spec")?)?;
    // Other local users could connect to these servers.
    let is_server = matches!(
        job_spec.operation,
        Operation::Browse { .. } | Operation::Serve { .. }
    );
    ensure!(!is_server, "a rootless cluster cannot browse files");
    Ok(Action::RunMover(Box::new(job_spec)))
}

/// Replaces the container paths in a job spec with local ones.
fn localize(spec: &mut MoverJobSpec, mounts: &Mounts) -> Result<()> {
    let mut backends = vec![&mut spec.repository.backend];
    let mut paths = Vec::new();
    match &mut spec.operation {
        Operation::Backup { items } => paths.extend(items.iter_mut().map(|item| &mut item.read_from)),
        Operation::Restore { item } => paths.push(&mut item.to),
        Operation::Verify { restore_to, .. } => paths.extend(restore_to),
        Operation::Replicate(replication) => {
            backends.push(&mut replication.destination);
            paths.push(&mut replication.mount);
        }
        Operation::Bootstrap { .. }
        | Operation::Probe
        | Operation::DeleteBatch { .. }
        | Operation::Pin { .. }
        | Operation::List { .. }
        | Operation::Resolve { .. }
        | Operation::Browse { .. }
        | Operation::Serve { .. }
        | Operation::Maintain { .. } => {}
    }
    for backend in backends {
        if let BackendAccess::Filesystem { path } = backend {
            paths.push(path);
        }
    }
    for path in paths {
        let local = mounts
            .resolve(path)
            .with_context(|| format!("{path} is not in a volume"))?;
        *path = local.display().to_string();
    }
    // Every mover runs as the runner's user.
    spec.repository.user = None;
    Ok(())
}

/// One pod, from its creation to its final status.
struct PodRun {
    client: Client,
    args: RunnerArgs,
    pod: Pod,
    started_at: Time,
}

impl PodRun {
    async fn run(self, stopped: oneshot::Receiver<()>) {
        let directory = self.args.pods.join(self.pod.uid().unwrap_or_default());
        let result = match decide(&self.pod) {
            Ok(Action::ReportRunning) => return self.report("Running", self.running()).await,
            Ok(Action::RunMover(spec)) => self.run_mover(*spec, &directory, stopped).await,
            Err(error) => Err(error),
        };
        let _ = fs::remove_dir_all(&directory);
        let (exit_code, message) = result.unwrap_or_else(|error| (1, failure(&error)));
        let (phase, reason) = match exit_code {
            0 => ("Succeeded", "Completed"),
            _ => ("Failed", "Error"),
        };
        let terminated = ContainerStateTerminated {
            exit_code,
            message: Some(message),
            reason: Some(reason.to_owned()),
            started_at: Some(self.started_at.clone()),
            finished_at: Some(now()),
            ..ContainerStateTerminated::default()
        };
        let state = ContainerState {
            terminated: Some(terminated),
            ..ContainerState::default()
        };
        self.report(phase, state).await;
    }

    /// Returns the exit code and the termination message.
    async fn run_mover(
        &self,
        spec: MoverJobSpec,
        directory: &Path,
        mut stopped: oneshot::Receiver<()>,
    ) -> Result<(i32, String)> {
        let mounts = tokio::select! {
            mounts = self.mount(directory) => mounts,
            _ = &mut stopped => return Ok((KILLED, String::new())),
        };
        let termination = directory.join("termination-log");
        let mut child = self
            .command(spec, &mounts, directory)?
            .env("HOLDFAST_TERMINATION_PATH", &termination)
            .spawn()
            .context("cannot start the mover")?;
        let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        self.report("Running", self.running()).await;
        let status = tokio::select! {
            status = child.wait() => status?,
            _ = stopped => {
                // The group includes kopia.
                kill_process_group(group.context("the mover has no PID")?, Signal::KILL)?;
                child.wait().await?
            }
        };
        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        Ok((
            code.unwrap_or(KILLED),
            fs::read_to_string(termination).unwrap_or_default(),
        ))
    }

    /// Waits until every volume exists, as the kubelet does.
    async fn mount(&self, directory: &Path) -> Mounts {
        let mut reported = None;
        loop {
            let message = match Mounts::create(&self.client, &self.pod, directory).await {
                Ok(mounts) => return mounts,
                Err(error) => Some(format!("{error:#}")),
            };
            if message != reported {
                reported.clone_from(&message);
                let reason = Some("ContainerCreating".to_owned());
                let state = ContainerState {
                    waiting: Some(ContainerStateWaiting { reason, message }),
                    ..ContainerState::default()
                };
                self.report("Pending", state).await;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn command(&self, mut spec: MoverJobSpec, mounts: &Mounts, directory: &Path) -> Result<Command> {
        localize(&mut spec, mounts)?;
        if let Some(results) = &mut spec.results {
            results.address = self.args.operator;
        }
        let work = directory.join("work.json");
        fs::write(&work, serde_json::to_vec(&spec)?)?;
        let name = format!(
            "{}_{}.log",
            self.pod.namespace().unwrap_or_default(),
            self.pod.name_any()
        );
        let log = File::create(self.args.logs.join(name))?;
        let mut command = Command::new(self.args.programs.join(MOVER));
        command
            .env_clear()
            .env("HOLDFAST_WORK_PATH", work)
            .env("KOPIA_BIN", self.args.programs.join(KOPIA))
            .current_dir(directory)
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        for (name, path) in [
            ("HOLDFAST_SECRET_DIR", SECRET_DIR),
            ("HOLDFAST_BACKEND_DIR", BACKEND_DIR),
            ("HOLDFAST_CACHE_DIR", CACHE_DIR),
            ("HOLDFAST_TOKEN_PATH", TOKEN_PATH),
            ("TMPDIR", "/tmp"),
        ] {
            command.env(name, mounts.resolve(path).unwrap_or_else(|| directory.to_owned()));
        }
        Ok(command)
    }

    fn running(&self) -> ContainerState {
        let started_at = Some(self.started_at.clone());
        ContainerState {
            running: Some(ContainerStateRunning { started_at }),
            ..ContainerState::default()
        }
    }

    /// Writes the pod's status. Retries until the API server answers.
    async fn report(&self, phase: &str, state: ContainerState) {
        let ready = state.running.is_some();
        let containers = self.pod.spec.iter().flat_map(|spec| &spec.containers);
        let statuses = containers.map(|container| ContainerStatus {
            name: container.name.clone(),
            image: container.image.clone().unwrap_or_default(),
            ready,
            state: Some(state.clone()),
            ..ContainerStatus::default()
        });
        let conditions = ["ContainersReady", "Ready"].map(|kind| PodCondition {
            type_: kind.to_owned(),
            status: if ready { "True" } else { "False" }.to_owned(),
            last_transition_time: Some(now()),
            ..PodCondition::default()
        });
        let patch = Patch::Merge(Pod {
            // The API server rejects the patch if the name now belongs to another pod.
            metadata: ObjectMeta {
                uid: self.pod.uid(),
                ..ObjectMeta::default()
            },
            spec: None,
            status: Some(PodStatus {
                phase: Some(phase.to_owned()),
                start_time: Some(self.started_at.clone()),
                conditions: Some(conditions.into()),
                container_statuses: Some(statuses.collect()),
                ..PodStatus::default()
            }),
        });
        let name = self.pod.name_any();
        let api: Api<Pod> = Api::namespaced(self.client.clone(), &self.pod.namespace().unwrap_or_default());
        while let Err(error) = api.patch_status(&name, &PatchParams::default(), &patch).await {
            eprintln!("cannot report pod {name} as {phase}: {error}");
            if matches!(error, kube::Error::Api(status) if status.code < 500 && status.code != 429) {
                return;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The termination message of a pod that could not run, in the mover's format so that the operator shows it.
fn failure(error: &anyhow::Error) -> String {
    let outcome = Outcome {
        version: holdfast_protocol::VERSION,
        unique_id: None,
        error: Some(Failure {
            class: FailureClass::OperationFailed,
            message: format!("{error:#}. Use a cluster with a node"),
            details: None,
            log: Vec::new(),
        }),
        result: OperationResult::None,
    };
    outcome.encode()
}

fn now() -> Time {
    Time(jiff::Timestamp::now())
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::{Container, PodSpec};

    const JOB_SPEC: &str = r#"{"version":1,"cluster":"c","operation":"probe",
        "repository":{"engine":"Restic","backend":{"filesystem":{"path":"/repository/a"}},"passwordKey":"key"}}"#;

    fn pod(image: &str, restart_policy: &str, command: Option<&str>) -> Pod {
        let mut pod = Pod::default();
        pod.annotations_mut()
            .insert(JOB_SPEC_ANNOTATION.to_owned(), JOB_SPEC.to_owned());
        pod.spec = Some(PodSpec {
            restart_policy: Some(restart_policy.to_owned()),
            containers: vec![Container {
                image: Some(image.to_owned()),
                command: command.map(|command| vec![command.to_owned()]),
                ..Container::default()
            }],
            ..PodSpec::default()
        });
        pod
    }

    #[test]
    fn only_the_mover_is_executed() {
        let action = |image, restart_policy, command| decide(&pod(image, restart_policy, command)).ok();
        assert!(matches!(
            action(MOVER_IMAGE, "Never", None),
            Some(Action::RunMover(_))
        ));
        assert_eq!(action(MOVER_IMAGE, "Never", Some("sh")), None);
        assert_eq!(action("busybox", "Never", None), None);
        assert_eq!(
            action("busybox", "Always", Some("sh")),
            Some(Action::ReportRunning)
        );
    }

    #[test]
    fn job_spec_cannot_name_a_path_outside_its_volumes() -> Result<()> {
        let mounts = Mounts(vec![("/repository".into(), "/volumes/vault".into())]);
        let localized = |path| {
            let mut spec = MoverJobSpec::parse(&JOB_SPEC.replace("/repository/a", path))?;
            localize(&mut spec, &mounts).map(|()| spec.repository.backend)
        };
        let path = "/volumes/vault/a".to_owned();
        assert_eq!(localized("/repository/a")?, BackendAccess::Filesystem { path });
        assert!(localized("/home").is_err() && localized("/repository/../../home").is_err());
        Ok(())
    }
}
