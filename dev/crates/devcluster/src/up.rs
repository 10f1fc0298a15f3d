//! Starts a local cluster: fetches binaries, creates the network, then starts the control plane and node.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail};

use super::certs::Pki;
use super::netns::VethPair;
use super::rootless::Ports;
use super::state::State;
use super::{
    IpFamily, Mode, Running, addons, binaries, cargo, control_plane, down, netns, node, packages, preflight,
    processes, sysctls,
};
use crate::paths::{ClusterPaths, DEFAULT_CLUSTER, RUN_ROOT};
use crate::progress::{print_detail, print_line, seconds};

/// The cluster to start.
#[derive(Clone, Debug)]
pub struct Options {
    pub workspace: PathBuf,
    /// The name within the checkout.
    pub name: String,
    /// Kubernetes minor version; `None` accepts a running cluster or starts the default version.
    pub minor: Option<String>,
    /// Whether to leave out everything that runs pods.
    pub control_plane_only: bool,
    pub mode: Mode,
    /// IPv6 needs the privileged mode.
    pub ip_family: IpFamily,
}

impl Options {
    fn has_node(&self) -> bool {
        self.mode == Mode::Privileged && !self.control_plane_only
    }
}

/// The programs of a cluster.
struct Programs {
    etcd: PathBuf,
    kubernetes: binaries::Kubernetes,
    /// Set if the cluster has a node.
    containerd: Option<PathBuf>,
    /// Set if the cluster runs pods.
    devtools: Option<PathBuf>,
}

impl Programs {
    /// Downloads or builds the programs, and installs the system packages of a privileged cluster.
    fn fetch(options: &Options) -> Result<Self> {
        let workspace = &options.workspace;
        let minor = options.minor.as_deref().unwrap_or(binaries::DEFAULT_MINOR);
        let node = options.has_node();
        if options.mode == Mode::Privileged {
            packages::ensure(node)?;
        }
        if node {
            packages::busybox()?;
        }
        Ok(Self {
            etcd: packages::etcd(options.mode)?,
            kubernetes: binaries::kubernetes(workspace, minor, node)?,
            containerd: node.then(|| binaries::containerd(workspace, minor)).transpose()?,
            devtools: (!options.control_plane_only)
                .then(|| devtools(workspace))
                .transpose()?,
        })
    }
}

/// Starts the cluster and waits until it is ready, or returns the already running cluster.
pub fn up(options: &Options) -> Result<Running> {
    up_with(options, &[])
}

/// Like [`up`], with additional flags for the API server of a new cluster.
pub fn up_with(options: &Options, api_server_flags: &[String]) -> Result<Running> {
    if options.mode == Mode::Privileged {
        preflight::require_node(&format!("cluster {}", options.name))?;
    }
    preflight::check_existing(&options.workspace, &options.name, options.mode)?;
    let paths = ClusterPaths::new(&options.workspace, &options.name, options.mode)?;
    let started = Instant::now();
    let _lock = lock(&paths)?;
    if let Some(running) = existing(options, &paths)? {
        print_line(format!(
            "cluster {} is already running: Kubernetes {}",
            paths.name,
            running.version()
        ));
        print_detail(format!("  export KUBECONFIG={}", paths.kubeconfig().display()));
        return Ok(running);
    }
    if paths.exists() {
        print_line("cleaning up after an earlier failed start");
        down::clean(&paths)?;
    }
    let programs = Programs::fetch(options)?;
    let built = started.elapsed();

    if options.mode == Mode::Rootless {
        // Keeps other users from the keys and the world-writable volumes.
        fs::DirBuilder::new().mode(0o700).create(&paths.data)?;
    }
    fs::create_dir_all(paths.logs())?;
    let running = match assemble(options, &paths, programs, api_server_flags) {
        Ok(running) => running,
        Err(error) => {
            keep_logs(&paths);
            down::clean(&paths).context("cleaning up after a failed start failed too")?;
            let remedy = if options.has_node() {
                "If this host cannot run a node, pass --rootless. "
            } else {
                ""
            };
            return Err(error.context(format!(
                "the cluster failed to start and was deleted. {remedy}The logs are in {}",
                failed_logs(&paths).display()
            )));
        }
    };
    print_line(format!(
        "cluster {} is up: Kubernetes {}, {} ({} for packages and builds)",
        paths.name,
        running.version(),
        seconds(started.elapsed()),
        seconds(built),
    ));
    print_detail(format!(
        "  export KUBECONFIG={}\n  {}",
        paths.kubeconfig().display(),
        paths.out.join("kubectl").display(),
    ));
    Ok(running)
}

/// The devtools binary in `HOLDFAST_PREBUILT`, or else one built from the checkout.
fn devtools(workspace: &Path) -> Result<PathBuf> {
    let prebuilt = std::env::var_os("HOLDFAST_PREBUILT").map(|dir| PathBuf::from(dir).join(cargo::DEVTOOLS));
    match prebuilt.filter(|program| program.exists()) {
        Some(program) => Ok(program),
        None => cargo::devtools(workspace),
    }
}

/// Locks the cluster against concurrent commands.
pub fn lock(paths: &ClusterPaths) -> Result<File> {
    let directory = match paths.mode {
        Mode::Privileged => &paths.run,
        Mode::Rootless => &paths.data,
    };
    locked(&directory.with_extension("lock"))
}

/// Locks the host state that all clusters share.
pub fn machine_lock() -> Result<File> {
    locked(&Path::new(RUN_ROOT).join("machine.lock"))
}

fn locked(path: &Path) -> Result<File> {
    let file = path
        .parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| File::create(path))
        .with_context(|| format!("cannot create {}", path.display()))?;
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
    if !options.control_plane_only && !running.runs_pods() {
        bail!(
            "cluster {name} has only a control plane: delete it with `cargo xtask cluster down --name {name}`, or \
             choose another --name"
        );
    }
    if options.ip_family == IpFamily::V6 && running.state.ip_family == IpFamily::V4 {
        bail!(
            "cluster {name} uses IPv4: delete it with `cargo xtask cluster down --name {name}`, or choose another --name"
        );
    }
    publish(&running)?;
    assert_eq!(paths.id, running.paths.id);
    Ok(Some(running))
}

fn assemble(
    options: &Options,
    paths: &ClusterPaths,
    programs: Programs,
    api_server_flags: &[String],
) -> Result<Running> {
    let (pair, loopback_ports) = match options.mode {
        Mode::Privileged => {
            let _machine = machine_lock()?;
            if options.has_node() {
                sysctls::save()?;
            }
            (netns::create(paths, options.ip_family)?, None)
        }
        Mode::Rootless => {
            let (host, inner) = (Ipv4Addr::LOCALHOST, Ipv4Addr::LOCALHOST);
            (VethPair { host, inner }, Some(Ports::find(paths)?))
        }
    };
    let mut running = Running {
        paths: paths.clone(),
        programs: programs.kubernetes.dir,
        state: State {
            name: paths.name.clone(),
            workspace: options.workspace.clone(),
            kubernetes: programs.kubernetes.version,
            control_plane_only: options.control_plane_only,
            address: pair.inner,
            host_address: pair.host,
            ip_family: options.ip_family,
            loopback_ports,
            started_at: jiff::Timestamp::now(),
            ready: false,
            keeper: None,
            processes: Vec::new(),
        },
    };
    running.state.save(paths)?;
    let pki = Pki::create(paths, running.state.api_server())?;
    control_plane::start(&mut running, &pki, &programs.etcd, api_server_flags)?;
    if let Some(devtools) = &programs.devtools {
        addons::start(&mut running, devtools)?;
    }
    if let Some(containerd) = &programs.containerd {
        node::start(&mut running, node::Node::First, &pki, containerd)?;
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
