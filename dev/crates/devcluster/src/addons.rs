//! Starts the local cluster's add-ons: a hostPath volume provisioner and a DNS server for Services.
//!
//! They need a Kubernetes client, which is slow to compile, so `devtools addons` implements them.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::Running;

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
    /// Listen address of the DNS server.
    #[arg(long)]
    pub dns: SocketAddr,
}

/// Creates the StorageClasses and starts the process.
pub(crate) fn start(running: &mut Running, devtools: &Path) -> Result<()> {
    running.apply("create the StorageClasses", &classes())?;
    let data = running.paths.data.clone();
    let volumes = data.join("volumes");
    fs::create_dir_all(&volumes)?;
    // Use nothing under `target/`: it may be rebuilt or removed while the cluster runs.
    let program = data.join("devtools");
    fs::copy(devtools, &program).context("cannot copy the devtools binary")?;
    let args = vec![
        "addons".to_owned(),
        format!("--kubeconfig={}", data.join("pki/admin.kubeconfig").display()),
        format!("--volumes={}", volumes.display()),
        format!("--dns={}:53", running.state.address),
    ];
    running.start_in_net("addons", &program, args)
}

/// The StorageClasses as a manifest.
fn classes() -> String {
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
    class(CLASS, true, "Immediate") + &class(CLASS_WAIT, false, "WaitForFirstConsumer")
}
