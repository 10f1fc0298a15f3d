//! Starts a local cluster: fetches binaries, creates the network, then starts the control plane and node.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, bail};

use super::certs::Pki;
use super::state::State;
use super::{
    Running, addons, binaries, cargo, control_plane, down, netns, node, packages, processes, require_root,
    sysctls,
};
use crate::paths::{ClusterPaths, DEFAULT_CLUSTER, RUN_ROOT};
use crate::progress::{print_line, seconds};

/// The cluster to start.
#[derive(Clone, Debug)]
pub struct Options {
    pub workspace: PathBuf,
    /// The name within the checkout.
    pub name: String,
    /// Kubernetes minor version; `None` accepts a running cluster or starts the default version.
    pub minor: Option<String>,
    /// Whether to leave out the node.
    pub control_plane_only: bool,
}

/// The programs that only a cluster with a node needs.
struct NodePrograms {
    containerd: PathBuf,
    devtools: PathBuf,
}

/// Starts the cluster and waits until it is ready, or returns the already running cluster.
pub fn up(options: &Options) -> Result<Running> {
    up_with(options, &[])
}

/// Like [`up`], with additional flags for the API server of a new cluster.
pub fn up_with(options: &Options, api_server_flags: &[String]) -> Result<Running> {
    require_root()?;
    let paths = ClusterPaths::new(&options.workspace, &options.name)?;
    let started = Instant::now();
    let _lock = lock(&paths)?;
    if let Some(running) = existing(options, &paths)? {
        print_line(format!(
            "cluster {} is already running: Kubernetes {}, kubeconfig {}",
            paths.name,
            running.version(),
            paths.kubeconfig().display()
        ));
        return Ok(running);
    }
    if paths.data.exists() || netns::exists(&paths) {
        print_line("cleaning up after an earlier failed start");
        down::clean(&paths)?;
    }
    let node = !options.control_plane_only;
    packages::ensure(node)?;
    let etcd = packages::etcd()?;
    let minor = options.minor.as_deref().unwrap_or(binaries::DEFAULT_MINOR);
    let kubernetes = binaries::kubernetes(&options.workspace, minor, node)?;
    let node_programs = if node {
        packages::busybox()?;
        Some(NodePrograms {
            containerd: binaries::containerd(&options.workspace, minor)?,
            devtools: devtools(&options.workspace)?,
        })
    } else {
        None
    };
    let built = started.elapsed();

    fs::create_dir_all(paths.logs())?;
    let outcome = assemble(
        options,
        &paths,
        kubernetes,
        &etcd,
        node_programs,
        api_server_flags,
    );
    let running = match outcome {
        Ok(running) => running,
        Err(error) => {
            keep_logs(&paths);
            down::clean(&paths).context("cleaning up after a failed start failed too")?;
            return Err(error.context(format!(
                "the cluster failed to start and was deleted; its logs are in {}",
                failed_logs(&paths).display()
            )));
        }
    };
    print_line(format!(
        "cluster {} is up: Kubernetes {}, {} ({} for packages and builds)
  export KUBECONFIG={}
  {}",
        paths.name,
        running.version(),
        seconds(started.elapsed()),
        seconds(built),
        paths.kubeconfig().display(),
        paths.out.join("kubectl").display(),
    ));
    Ok(running)
}

/// The devtools binary in `HOLDFAST_PREBUILT`, or else one built from the checkout.
fn devtools(workspace: &std::path::Path) -> Result<PathBuf> {
    let prebuilt = std::env::var_os("HOLDFAST_PREBUILT").map(|dir| PathBuf::from(dir).join(cargo::DEVTOOLS));
    match prebuilt.filter(|program| program.exists()) {
        Some(program) => Ok(program),
        None => cargo::devtools(workspace),
    }
}

/// Locks the cluster against concurrent commands.
pub fn lock(paths: &ClusterPaths) -> Result<File> {
    locked(&lock_name(paths))
}

/// File name of the cluster's lock.
pub fn lock_name(paths: &ClusterPaths) -> String {
    format!("{}.lock", paths.id)
}

/// Locks the host state that all clusters share.
pub fn machine_lock() -> Result<File> {
    locked("machine.lock")
}

fn locked(name: &str) -> Result<File> {
    fs::create_dir_all(RUN_ROOT).with_context(|| format!("cannot create {RUN_ROOT}"))?;
    let file = File::create(PathBuf::from(RUN_ROOT).join(name))?;
    if file.try_lock().is_err() {
        print_line("waiting for another command that works on a cluster");
        file.lock().context("the cluster's lock cannot be taken")?;
    }
    Ok(file)
}

fn existing(options: &Options, paths: &ClusterPaths) -> Result<Option<Running>> {
    let Ok(running) = Running::open(&options.workspace, &options.name) else {
        return Ok(None);
    };
    let name = &options.name;
    if let Some(minor) = &options.minor
        && !running.version().starts_with(&format!("{minor}."))
    {
        bail!(
            "cluster {name} runs Kubernetes {}, not {minor}: delete it with `cargo xtask cluster down \
             --name {name}`, or choose another --name",
            running.version()
        );
    }
    if !options.control_plane_only && !running.has_node() {
        bail!(
            "cluster {name} has no node: delete it with `cargo xtask cluster down --name {name}`, or \
             choose another --name"
        );
    }
    publish(&running)?;
    assert_eq!(paths.id, running.paths.id);
    Ok(Some(running))
}

fn assemble(
    options: &Options,
    paths: &ClusterPaths,
    kubernetes: binaries::Kubernetes,
    etcd: &std::path::Path,
    node_programs: Option<NodePrograms>,
    api_server_flags: &[String],
) -> Result<Running> {
    let pair = {
        let _machine = machine_lock()?;
        if node_programs.is_some() {
            sysctls::save()?;
        }
        netns::create(paths)?
    };
    let pki = Pki::create(paths, pair.inner)?;
    let mut running = Running {
        paths: paths.clone(),
        programs: kubernetes.dir,
        state: State {
            name: paths.name.clone(),
            workspace: options.workspace.clone(),
            kubernetes: kubernetes.version,
            control_plane_only: options.control_plane_only,
            address: pair.inner,
            host_address: pair.host,
            started_at: jiff::Timestamp::now(),
            ready: false,
            keeper: None,
            processes: Vec::new(),
        },
    };
    running.state.save(paths)?;
    control_plane::start(&mut running, &pki, etcd, api_server_flags)?;
    if let Some(programs) = node_programs {
        addons::start(&mut running, &programs.devtools)?;
        node::start(&mut running, node::Node::First, &pki, &programs.containerd)?;
    }
    running.state.ready = true;
    running.state.save(paths)?;
    publish(&running)?;
    Ok(running)
}

/// Makes the kubeconfig, kubectl and logs available under `target/`.
fn publish(running: &Running) -> Result<()> {
    let paths = &running.paths;
    fs::create_dir_all(&paths.out)?;
    if !paths.kubeconfig().exists() {
        fs::copy(paths.data.join("pki/admin.kubeconfig"), paths.kubeconfig())?;
    }
    processes::link(&running.kubernetes("kubectl"), &paths.out.join("kubectl"))?;
    processes::link(&paths.logs(), &paths.out.join("logs"))
}

fn failed_logs(paths: &ClusterPaths) -> PathBuf {
    let suffix = if paths.name == DEFAULT_CLUSTER {
        String::new()
    } else {
        format!("-{}", paths.name)
    };
    paths.workspace.join(format!("target/failed-start{suffix}"))
}

fn keep_logs(paths: &ClusterPaths) {
    let keep = failed_logs(paths);
    let _ = fs::remove_dir_all(&keep);
    let _ = fs::create_dir_all(&keep);
    for entry in fs::read_dir(paths.logs()).into_iter().flatten().flatten() {
        let _ = fs::copy(entry.path(), keep.join(entry.file_name()));
    }
}
