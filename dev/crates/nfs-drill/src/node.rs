//! Does the kubelet's work in the virtual machine: turns a mover's pod into a script of the commands in `functions.sh`.
//!
//! As on NFS and SMB volumes, an `fsGroup` is only a supplemental group and changes no file.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context as _, Result};
use holdfast_devcluster::vm::{ScriptResult, VirtualMachine};
use holdfast_fakecluster::Exit;
use holdfast_protocol::{JOB_SPEC_ANNOTATION, SECRET_DIR, WORK_PATH};
use k8s_openapi::api::core::v1::{Container, PodSpec, Volume};
use serde_json::Value;

use crate::cases::Variant;

/// One case's view of the virtual machine.
pub struct Node {
    machine: Arc<VirtualMachine>,
    case: String,
    /// The shell variables that `functions.sh` needs.
    variables: String,
    scripts: AtomicU32,
}

impl Node {
    pub fn new(machine: Arc<VirtualMachine>, variant: &Variant) -> Self {
        let case = variant.name();
        let variables = format!(
            "CASE={case} REPOSITORY_STORAGE={} VOLUME_STORAGE={}",
            variant.case.repository, variant.case.volume
        );

        Self {
            machine,
            case,
            variables,
            scripts: AtomicU32::new(1),
        }
    }

    pub fn run(&self, commands: &str) -> Result<ScriptResult> {
        let number = self.scripts.fetch_add(1, Ordering::Relaxed);
        let script = format!("{}\n. /shared/functions.sh\n{commands}\n", self.variables);
        self.machine.run(&format!("{}-{number:02}", self.case), &script)
    }

    pub fn run_pod(&self, pod: &Value) -> Result<Exit> {
        let spec: PodSpec = serde_json::from_value(pod["spec"].clone())?;
        let container = spec.containers.first().context("the pod has no container")?;
        let work = pod["metadata"]["annotations"][JOB_SPEC_ANNOTATION]
            .as_str()
            .context("the pod has no job spec")?;

        let mut commands = mount_commands(&spec, container)?;
        commands.push(format!("cat >{WORK_PATH} <<'END'\n{work}\nEND"));
        commands.push(format!("echo password >{SECRET_DIR}/KOPIA_PASSWORD"));
        commands.push(format!("mover {}", setpriv_arguments(&spec, container)?));

        let result = self.run(&commands.join("\n"))?;
        Ok(Exit {
            succeeded: result.succeeded,
            message: result.output.lines().last().unwrap_or_default().to_owned(),
        })
    }
}

fn mount_commands(pod: &PodSpec, container: &Container) -> Result<Vec<String>> {
    let mut commands = Vec::new();
    for mount in container.volume_mounts.iter().flatten() {
        let path = &mount.mount_path;
        let mut volumes = pod.volumes.iter().flatten();
        let volume = volumes
            .find(|volume| volume.name == mount.name)
            .context("a mount has no volume")?;

        let Some(directory) = server_directory(volume) else {
            commands.push(format!("empty_dir {path}"));
            continue;
        };
        commands.push(format!("attach {directory} {path}"));
        if mount.read_only == Some(true) {
            commands.push(format!("read_only {path}"));
        }
    }
    Ok(commands)
}

/// The shell variable with the directory of a persistent volume.
fn server_directory(volume: &Volume) -> Option<&'static str> {
    if volume.nfs.is_some() {
        return Some("$repository");
    }

    match volume.persistent_volume_claim.as_ref()?.claim_name.as_str() {
        "repository" => Some("$repository"),
        "data" => Some("$data"),
        _ => Some("$new"),
    }
}

/// The container's user, groups and capabilities.
fn setpriv_arguments(pod: &PodSpec, container: &Container) -> Result<String> {
    let shared = pod.security_context.clone().unwrap_or_default();
    let own = container.security_context.clone().unwrap_or_default();
    let user = own
        .run_as_user
        .or(shared.run_as_user)
        .context("the pod has no user")?;
    let group = own
        .run_as_group
        .or(shared.run_as_group)
        .context("the pod has no group")?;

    let mut groups = group.to_string();
    for supplemental in shared
        .supplemental_groups
        .iter()
        .flatten()
        .chain(&shared.fs_group)
    {
        groups += &format!(",{supplemental}");
    }

    let mut capabilities = "-all".to_owned();
    for added in own.capabilities.unwrap_or_default().add.unwrap_or_default() {
        capabilities += &format!(",+{}", added.to_lowercase());
    }

    Ok(format!(
        "--reuid={user} --regid={group} --groups={groups} --bounding-set={capabilities}"
    ))
}
