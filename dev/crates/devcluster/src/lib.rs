//! Runs real Kubernetes clusters on this host without a container engine (`cargo xtask cluster`),
//! and builds container images for them.
//!
//! A cluster runs in one of two [`Mode`]s. Both require Linux, and micromamba or Go; see [`preflight`].

pub mod addons;
mod binaries;
pub mod cargo;
mod certs;
mod components;
mod conda;
mod control_plane;
pub mod csi;
mod down;
mod go;
pub mod image;
mod ip_family;
pub mod loop_volume;
mod netns;
mod node;
mod packages;
pub mod paths;
pub mod preflight;
mod processes;
pub mod progress;
pub mod rootless;
pub mod seaweed;
pub mod second_node;
pub mod sh;
mod state;
mod status;
mod sysctls;
pub mod tools;
mod up;
pub mod vm;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use clap::Subcommand;

pub use self::binaries::{
    DEFAULT_MINOR, DownloadFailed, MINORS, flux, helm, kopia_version, kro, local_path, nextest, prometheus,
    s3_servers, storage_servers, weed,
};
pub use self::conda::{INSTALL as INSTALL_MICROMAMBA, is_available as has_micromamba};
pub use self::go::is_available as has_go;
pub use self::ip_family::IpFamily;
use self::node::Node;
pub use self::packages::{chromium, e2fsprogs, lua, promtool, rclone, redis, restic, sqlite, tinyproxy};
use self::processes::Namespaces;
pub use self::processes::{Process, link};
use self::state::State;
pub use self::up::{Options, up, up_with};
use crate::paths::{ClusterPaths, DEFAULT_CLUSTER};
use crate::progress::{ProgressStep, print_line, seconds};

/// The name of every cluster's first node.
pub const NODE: &str = "holdfast";
/// The name of the second node.
pub const SECOND_NODE: &str = "holdfast-2";

/// How a local cluster runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// In a network namespace of its own, with a node that runs containers and with Service DNS.
    Privileged,
    /// On the host's loopback interface, without a node. See [`rootless`].
    Rootless,
}

impl Mode {
    /// [`Self::Privileged`], unless the user passed `--rootless` or this process cannot run a node.
    pub fn choose(rootless: bool) -> Self {
        if rootless || preflight::node_obstacle().is_some() {
            Self::Rootless
        } else {
            Self::Privileged
        }
    }
}

impl std::fmt::Display for Mode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Privileged => "privileged",
            Self::Rootless => "rootless",
        })
    }
}

/// Arguments of `cargo xtask cluster`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Start the cluster unless it is already running.
    Up {
        /// Kubernetes minor version, from 1.32 to 1.38. Defaults to 1.34.
        #[arg(long)]
        kubernetes: Option<String>,
        /// Only the control plane: no node, no pods.
        #[arg(long)]
        control_plane_only: bool,
        /// Add a CSI driver with snapshots and clones (StorageClasses holdfast-csi and holdfast-ext4).
        #[arg(long, conflicts_with = "control_plane_only")]
        csi: bool,
        /// Number of nodes. With two, --csi also adds node-local volumes (StorageClass holdfast-csi-local).
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2), conflicts_with = "control_plane_only")]
        nodes: u8,
        /// Give pods and Services only IPv6 addresses.
        #[arg(long, conflicts_with_all = ["nodes", "control_plane_only"])]
        ipv6: bool,
        /// Run without a node, even if this process has the privileges for one.
        #[arg(long, conflicts_with_all = ["csi", "nodes", "ipv6"])]
        rootless: bool,
        /// Name of the cluster within this checkout.
        #[arg(long, default_value = DEFAULT_CLUSTER)]
        name: String,
    },
    /// Delete the cluster, including its volumes.
    Down {
        /// Name of the cluster within this checkout.
        #[arg(long, default_value = DEFAULT_CLUSTER)]
        name: String,
        /// Select the cluster by the id shown by `status`, for example after its checkout was removed.
        #[arg(long, conflicts_with = "name")]
        id: Option<String>,
    },
    /// Pause, resume or restart a control plane component.
    Program {
        /// Component name, such as `kube-controller-manager`.
        program: String,
        /// The operation to apply.
        operation: components::Operation,
        /// Name of the cluster within this checkout.
        #[arg(long, default_value = DEFAULT_CLUSTER)]
        name: String,
    },
    /// Power the second node off or on.
    Power {
        /// The state to enter.
        state: second_node::Power,
        /// Name of the cluster within this checkout.
        #[arg(long, default_value = DEFAULT_CLUSTER)]
        name: String,
    },
    /// List the clusters on this host.
    Status,
}

/// Runs `cargo xtask cluster …`.
pub fn run(args: Args) -> Result<()> {
    let workspace = paths::workspace;
    match args.action {
        Action::Up {
            kubernetes,
            control_plane_only,
            name,
            csi,
            nodes,
            ipv6,
            rootless,
        } => {
            let workspace = workspace()?;
            if csi || ipv6 || nodes == 2 {
                preflight::require_node("a cluster with --csi, --ipv6 or --nodes")?;
            }
            let mode = Mode::choose(rootless);
            preflight::check(&workspace, mode, rootless::LEFT_OUT)?;
            let mut cluster = up(&Options {
                workspace,
                name,
                minor: kubernetes,
                control_plane_only,
                mode,
                ip_family: if ipv6 { IpFamily::V6 } else { IpFamily::V4 },
            })?;
            if nodes == 2 {
                second_node::add(&mut cluster)?;
            }
            if csi {
                csi::enable(&mut cluster)?;
            }
            Ok(())
        }
        Action::Down { name, id: None } => down(&workspace()?, &name),
        Action::Down { id: Some(id), .. } => down_id(&id),
        Action::Program {
            program,
            operation,
            name,
        } => components::apply(&workspace()?, &name, &program, operation),
        Action::Power { state, name } => {
            second_node::set_power(&mut Running::open(&workspace()?, &name)?, state)
        }
        Action::Status => {
            status::print(&workspace()?);
            Ok(())
        }
    }
}

/// Deletes the cluster `name` of the checkout at `workspace`, if it exists.
pub fn down(workspace: &Path, name: &str) -> Result<()> {
    let Some(paths) = ClusterPaths::find(workspace, name)? else {
        print_line(format!("cluster {name} is not running"));
        return Ok(());
    };
    if paths.mode == Mode::Privileged && !preflight::is_privileged() {
        bail!("cluster {name} was started with privileges: delete it as root");
    }
    let _lock = up::lock(&paths)?;
    let started = Instant::now();
    down::clean(&paths)?;
    print_line(format!("cluster {name} deleted ({})", seconds(started.elapsed())));
    Ok(())
}

/// Deletes a cluster when dropped.
pub struct ClusterGuard<'a> {
    pub workspace: &'a Path,
    pub name: &'a str,
}

impl Drop for ClusterGuard<'_> {
    fn drop(&mut self) {
        let name = self.name;
        if let Err(error) = down(self.workspace, name) {
            print_line(format!(
                "cannot delete cluster {name}: {error:#}; run `cargo xtask cluster down --name {name}`"
            ));
        }
    }
}

fn down_id(id: &str) -> Result<()> {
    for state in state::all() {
        if state.paths()?.id == id {
            return down(&state.workspace, &state.name);
        }
    }
    bail!("no local cluster has the ID {id}: list the clusters with `cargo xtask cluster status`")
}

/// A handle to a running or starting local cluster.
#[derive(Clone, Debug)]
pub struct Running {
    pub paths: ClusterPaths,
    state: State,
    programs: PathBuf,
}

impl Running {
    /// The running cluster `name` of the checkout at `workspace`.
    pub fn open(workspace: &Path, name: &str) -> Result<Self> {
        let state = match ClusterPaths::find(workspace, name)? {
            Some(paths) => State::load(&paths)?,
            None => None,
        };
        let Some(state) = state.filter(|state| state.ready && state.dead().is_empty()) else {
            let named = if name == DEFAULT_CLUSTER {
                String::new()
            } else {
                format!(" --name {name}")
            };
            bail!("cluster {name} is not running: run `cargo xtask cluster up{named}` first");
        };
        Ok(Self {
            programs: binaries::component_dir("kubernetes", &state.kubernetes)?,
            paths: state.paths()?,
            state,
        })
    }

    /// Path of the admin kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.paths.kubeconfig()
    }

    /// The Kubernetes version, such as `1.37.2`.
    pub fn version(&self) -> &str {
        &self.state.kubernetes
    }

    /// Whether the cluster has a node or, if it is rootless, the runner.
    pub fn runs_pods(&self) -> bool {
        !self.state.control_plane_only
    }

    /// A kubectl command for this cluster.
    pub fn kubectl<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Command {
        let kubeconfig = format!("--kubeconfig={}", self.kubeconfig().display());
        let mut command = sh::cmd(self.kubernetes("kubectl"), [kubeconfig]);
        command.args(args);
        command
    }

    /// Kills the kubelet or a control plane component, calls `while_down`, and starts the component again even if
    /// that call failed.
    pub fn restart(&self, component: &str, while_down: impl FnOnce() -> Result<()>) -> Result<()> {
        let mut result = Ok(());
        components::apply_with(
            &self.paths.workspace,
            &self.paths.name,
            component,
            components::Operation::Restart,
            || result = while_down(),
        )?;
        result
    }

    /// The PID of a component, such as the operator of a rootless cluster.
    pub fn pid_of(&self, component: &str) -> Option<i32> {
        let mut processes = self.state.processes.iter();
        Some(processes.find(|process| process.name == component)?.pid)
    }

    /// The main process of a container, named after the bare container ID. `id` is a pod's `containerID`. Fails
    /// unless the container is running in this cluster.
    pub fn container(&self, id: &str) -> Result<Process> {
        let id = id.trim_start_matches("containerd://");
        let tasks = self
            .paths
            .run
            .join("containerd/io.containerd.runtime.v2.task/k8s.io");
        let pid = std::fs::read_to_string(tasks.join(id).join("init.pid")).ok();
        pid.and_then(|pid| Process::observe(id, pid.trim().parse().ok()?))
            .with_context(|| format!("container {id:?} is not running"))
    }

    /// Feeds `manifest` to `kubectl apply`.
    pub fn apply(&self, operation: &str, manifest: &str) -> Result<()> {
        let file = self.paths.data.join("apply.yaml");
        std::fs::write(&file, manifest)?;
        crate::sh::run(operation, self.kubectl(["apply", "-f"]).arg(&file)).map(drop)
    }

    /// A command that runs `program` in the cluster's network, where 127.0.0.1 is the node.
    pub fn inside(&self, program: &Path) -> Command {
        processes::at(Namespaces::Net(&self.paths.netns()), program)
    }

    /// The host's end of the cluster's private link, where the node reaches servers on the host.
    pub fn gateway(&self) -> Result<std::net::Ipv4Addr> {
        let mut ip = self.inside(Path::new("ip"));
        let route = sh::run("read the default route", ip.args(["route", "show", "default"]))?;
        Ok(route
            .split_whitespace()
            .nth(2)
            .context("the node has no gateway")?
            .parse()?)
    }

    /// Starts a progress step labelled with the cluster's name.
    fn step(&self, operation: &str) -> ProgressStep {
        if self.paths.name == DEFAULT_CLUSTER {
            return ProgressStep::start(operation);
        }
        ProgressStep::start(format!("{}: {operation}", self.paths.name))
    }

    fn kubernetes(&self, program: &str) -> PathBuf {
        self.programs.join(program)
    }

    fn start_in_net(&mut self, name: &str, program: &Path, args: Vec<String>) -> Result<()> {
        let netns = self.paths.netns();
        let namespaces = match self.paths.mode {
            Mode::Privileged => Namespaces::Net(&netns),
            Mode::Rootless => Namespaces::Host,
        };
        let process = processes::spawn(&self.paths, namespaces, name, program, &args)?;
        self.started(process)
    }

    /// The nodes, including one that is powered off.
    fn nodes(&self) -> &'static [Node] {
        if netns::has_second(&self.paths) {
            &[Node::First, Node::Second]
        } else {
            &[Node::First]
        }
    }

    /// The running component `name` of a node.
    fn component(&self, node: Node, name: &str) -> Option<&Process> {
        let name = node.component(name);
        let mut all = self.state.keeper.iter().chain(&self.state.processes);
        all.find(|process| process.name == name)
    }

    /// The process that holds the node's namespaces.
    fn keeper(&self, node: Node) -> Result<&Process> {
        self.component(node, "keeper")
            .with_context(|| format!("node {} is not running", node.name()))
    }

    fn start_on_node(&mut self, node: Node, name: &str, program: &Path, args: Vec<String>) -> Result<()> {
        let namespaces = Namespaces::OfProcess(self.keeper(node)?);
        let process = processes::spawn(&self.paths, namespaces, &node.component(name), program, &args)?;
        self.started(process)
    }

    fn started(&mut self, process: processes::Process) -> Result<()> {
        self.state.processes.push(process);
        self.state.save(&self.paths)
    }
}

/// `PATH` with the directories of `programs` prepended.
pub fn path_with(programs: &[PathBuf]) -> Result<OsString> {
    let program_dirs = programs
        .iter()
        .filter_map(|program| program.parent().map(Path::to_owned));
    let path = std::env::var_os("PATH").unwrap_or_default();
    Ok(std::env::join_paths(
        program_dirs.chain(std::env::split_paths(&path)),
    )?)
}
