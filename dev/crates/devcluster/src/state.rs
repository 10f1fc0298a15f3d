//! The state file that records a local cluster's processes, so that later commands can find and stop them.
//!
//! It is replaced atomically after each process starts, so cleanup also works after a crash.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::processes::Process;
use crate::Mode;
use crate::ip_family::{IPV6_NODE, IpFamily};
use crate::paths::{self, ClusterPaths};
use crate::rootless::Ports;

/// The recorded state of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct State {
    /// The name within its checkout.
    pub name: String,
    /// The checkout it was started from.
    pub workspace: PathBuf,
    /// The Kubernetes version, as in `1.37.2`.
    pub kubernetes: String,
    /// Whether it runs no pods.
    pub control_plane_only: bool,
    /// The API server's address: the cluster end of the veth pair, or loopback.
    pub address: Ipv4Addr,
    /// The host end of the veth pair, or loopback.
    pub host_address: Ipv4Addr,
    #[serde(default)]
    pub ip_family: IpFamily,
    /// Set only for a rootless cluster.
    pub loopback_ports: Option<Ports>,
    pub started_at: jiff::Timestamp,
    /// Set once everything was ready.
    pub ready: bool,
    /// The process whose mount namespace the node lives in.
    pub keeper: Option<Process>,
    /// The components, in start order.
    pub processes: Vec<Process>,
}

impl State {
    /// Reads the state file; none if the cluster was never started.
    pub fn load(paths: &ClusterPaths) -> Result<Option<Self>> {
        let file = paths.state();
        match fs::read(&file) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes).with_context(|| {
                format!(
                    "cannot parse {}: stop the processes it lists, then remove it",
                    file.display()
                )
            })?)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("{} cannot be read", file.display())),
        }
    }

    /// Writes the state file atomically.
    pub fn save(&self, paths: &ClusterPaths) -> Result<()> {
        let file = paths.state();
        let temporary = file.with_extension("json.new");
        fs::write(&temporary, serde_json::to_vec_pretty(self)?)
            .and_then(|()| fs::rename(&temporary, &file))
            .with_context(|| format!("the state file {} cannot be written", file.display()))
    }

    pub fn paths(&self) -> Result<ClusterPaths> {
        ClusterPaths::new(&self.workspace, &self.name, self.mode())
    }

    pub fn mode(&self) -> Mode {
        match self.loopback_ports {
            Some(_) => Mode::Rootless,
            None => Mode::Privileged,
        }
    }

    pub fn ports(&self) -> Ports {
        self.loopback_ports.unwrap_or(Ports::STANDARD)
    }

    pub fn api_server(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, self.ports().api_server)
    }

    /// The first node's address, at which pods reach the API server and the DNS server.
    pub fn node_address(&self) -> IpAddr {
        match self.ip_family {
            IpFamily::V4 => self.address.into(),
            IpFamily::V6 => IPV6_NODE.into(),
        }
    }

    /// The components that have exited.
    pub fn dead(&self) -> Vec<&Process> {
        self.keeper
            .iter()
            .chain(&self.processes)
            .filter(|process| !process.alive())
            .collect()
    }
}

/// The state of this machine's privileged clusters and this user's rootless ones, other checkouts' included.
pub fn all() -> Vec<State> {
    let mut states: Vec<State> = [Mode::Privileged, Mode::Rootless]
        .into_iter()
        .filter_map(|mode| fs::read_dir(paths::data_root(mode).ok()?).ok())
        .flatten()
        .flatten()
        .filter_map(|entry| fs::read(entry.path().join("state.json")).ok())
        .filter_map(|bytes| serde_json::from_slice(&bytes).ok())
        .collect();
    states.sort_by_key(|state| state.started_at);
    states
}
