//! Starts the local cluster's add-ons: a hostPath volume provisioner, and either a DNS server for Services or, in a
//! rootless cluster, the runner of mover pods.
//!
//! They need a Kubernetes client, which is slow to compile, so `devtools addons` implements them.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{Mode, Running};

/// The provisioner's name in StorageClasses.
pub const PROVISIONER_NAME: &str = "holdfast.local/hostpath";
/// The default StorageClass, with Immediate binding.
const CLASS: &str = "holdfast-hostpath";
/// The StorageClass with WaitForFirstConsumer binding.
pub const CLASS_WAIT: &str = "holdfast-hostpath-wait";

/// Arguments of the add-on process.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The administrator's kubeconfig.
    #[arg(long)]
    pub kubeconfig: PathBuf,
    /// Directory that holds the volumes.
    #[arg(long)]
    pub volumes: PathBuf,
    #[command(subcommand)]
    pub addon: Addon,
}

/// The add-on that runs beside the provisioner.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Addon {
    /// Resolve the names of Services.
    Dns {
        /// The listen address.
        address: SocketAddr,
    },
    /// Run mover pods as local processes.
    Runner(RunnerArgs),
}

/// Settings of the runner.
#[derive(Clone, Debug, clap::Args)]
pub struct RunnerArgs {
    /// Directory with the mover and kopia.
    #[arg(long)]
    pub programs: PathBuf,
    /// Directory for the files of running pods.
    #[arg(long)]
    pub pods: PathBuf,
    /// Directory for the pods' logs.
    #[arg(long)]
    pub logs: PathBuf,
    /// Address of the operator's HTTPS server.
    #[arg(long)]
    pub operator: SocketAddr,
}

/// Creates the StorageClasses and starts the process.
pub(crate) fn start(running: &mut Running, devtools: &Path) -> Result<()> {
    running.apply("create the StorageClasses", &classes(running.paths.mode))?;
    let data = running.paths.data.clone();
    let volumes = data.join("volumes");
    fs::create_dir_all(&volumes)?;
    // Use nothing under `target/`: it may be rebuilt or removed while the cluster runs.
    let program = data.join("devtools");
    fs::copy(devtools, &program).context("cannot copy the devtools binary")?;
    let mut args = vec![
        "addons".to_owned(),
        format!("--kubeconfig={}", data.join("pki/admin.kubeconfig").display()),
        format!("--volumes={}", volumes.display()),
    ];
    match running.paths.mode {
        Mode::Privileged => args.extend([
            "dns".to_owned(),
            SocketAddr::new(running.state.node_address(), 53).to_string(),
        ]),
        Mode::Rootless => args.extend([
            "runner".to_owned(),
            format!("--programs={}", running.paths.programs().display()),
            format!("--pods={}", running.paths.run.display()),
            format!("--logs={}", running.paths.pod_logs().display()),
            format!("--operator=127.0.0.1:{}", running.state.ports().operator_https),
        ]),
    }
    running.start_in_net("addons", &program, args)
}

/// The StorageClasses as a manifest.
fn classes(mode: Mode) -> String {
    let class = |name: &str, default: bool, binding: &str| {
        format!(
            "---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {name}
  annotations:
    storageclass.kubernetes.io/is-default-class: \"{default}\"
provisioner: {PROVISIONER_NAME}
reclaimPolicy: Delete
volumeBindingMode: {binding}
"
        )
    };
    let immediate = class(CLASS, true, "Immediate");
    match mode {
        Mode::Privileged => immediate + &class(CLASS_WAIT, false, "WaitForFirstConsumer"),
        // Only a scheduler selects the first consumer.
        Mode::Rootless => immediate,
    }
}
