//! Tests `cargo xtask deploy --kubeconfig --image-prefix` on a new cluster whose node pulls from a real registry.

use std::path::Path;
use std::process::{Child, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::cluster::{self, tools};
use crate::progress::{Step, print_line};
use crate::sh;

const CLUSTER: &str = "registry";
/// In the cluster's network namespace. Clients use plain HTTP for a loopback address.
const ADDRESS: &str = "127.0.0.1:5000";

struct Registry(Child);

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Deploys release binaries through the registry and runs a backup, so that both images are pulled.
pub fn run(workspace: &Path) -> Result<()> {
    // The cluster's network has no egress, so download and build first.
    let server = tools::registry()?;
    tools::find("crane")?;
    cluster::helm(workspace)?;
    let step = Step::start("building operator and mover");
    let binaries = super::build_binaries(workspace, &step, &super::PACKAGES, super::RELEASE)?;
    step.done("built");

    let _cluster = cluster::ClusterGuard {
        workspace,
        name: CLUSTER,
    };
    let running = cluster::up(&cluster::Options {
        workspace: workspace.to_owned(),
        name: CLUSTER.to_owned(),
        minor: None,
        control_plane_only: false,
    })?;
    let storage = tempfile::tempdir()?;
    let config = storage.path().join("config.yaml");
    let settings = serde_json::json!({ "version": "0.1", "http": { "addr": ADDRESS }, "storage": { "filesystem": { "rootdirectory": storage.path() } } });
    std::fs::write(&config, settings.to_string())?;
    let _registry = Registry(
        running
            .inside(&server)
            .arg("serve")
            .arg(config)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?,
    );

    let mut deploy = running.inside(&std::env::current_exe()?);
    deploy
        .args([
            "deploy",
            "--image-prefix",
            &format!("{ADDRESS}/team"),
            "--kubeconfig",
        ])
        .arg(running.kubeconfig())
        .env(
            "HOLDFAST_PREBUILT",
            binaries[0].parent().context("the binary has no directory")?,
        )
        .env_remove("KOPIA_BIN")
        .current_dir(workspace);
    let mut warned = false;
    sh::run_streaming("deploy", &mut deploy, |line| {
        warned |= line.contains("will not contain kopia");
        print_line(line);
    })?;
    ensure!(warned, "deploy did not warn that kopia is missing");
    sh::run(
        "apply the example",
        running.kubectl(["apply", "-f"]).arg(workspace.join("examples")),
    )?;
    let wait = "wait -n holdfast-example kopiasnap --all --for=condition=Ready --timeout=5m";
    print_line(sh::run(
        "wait for the backup",
        &mut running.kubectl(wait.split(' ')),
    )?);
    Ok(())
}
