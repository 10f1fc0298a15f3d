//! Adds a second node to a local cluster (`cargo xtask cluster up --nodes 2`), and powers it off and on.
//!
//! The node has its own network namespace, whose only link leads to the first node. The first node routes its traffic
//! to the API server, the DNS server and the host.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;

use crate::certs::Pki;
use crate::node::{self, Node};
use crate::progress::print_line;
use crate::{IpFamily, Running, binaries, csi, down, netns, processes, up};

/// The power state of the second node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Power {
    /// Kill its components and containers without telling the API server. Its disk is kept.
    Off,
    /// Boot it and wait until it is Ready.
    On,
}

/// Starts the second node unless the cluster has one. Fails if the CSI driver is running, because the driver gets
/// its topology at startup.
pub fn add(cluster: &mut Running) -> Result<()> {
    let _lock = up::lock(&cluster.paths)?;
    if cluster.nodes().contains(&Node::Second) {
        return Ok(());
    }
    ensure!(
        !csi::is_enabled(cluster),
        "cannot add a node to cluster {}, because its CSI driver is running: delete the cluster first",
        cluster.paths.name
    );
    ensure!(
        cluster.state.ip_family == IpFamily::V4,
        "cannot add a node to cluster {}, because it uses IPv6: choose another --name",
        cluster.paths.name
    );
    netns::create_second(&cluster.paths)?;
    boot(cluster)
}

/// Powers the second node off or on, unless it is already in that state.
pub fn set_power(cluster: &mut Running, power: Power) -> Result<()> {
    let _lock = up::lock(&cluster.paths)?;
    let name = cluster.paths.name.clone();
    ensure!(
        cluster.nodes().contains(&Node::Second),
        "cluster {name} has one node: start it with `cargo xtask cluster up --nodes 2`"
    );
    match power {
        Power::Off => kill(cluster)?,
        Power::On if cluster.keeper(Node::Second).is_ok() => {}
        Power::On => boot(cluster)?,
    }
    print_line(format!("cluster {name}: node {}: {power:?}", Node::Second.name()).to_lowercase());
    Ok(())
}

fn boot(cluster: &mut Running) -> Result<()> {
    let containerd = binaries::containerd(&cluster.paths.workspace, cluster.version())?;
    let pki = Pki::open(&cluster.paths);
    node::start(cluster, Node::Second, &pki, &containerd)?;
    if csi::is_enabled(cluster) {
        csi::start_on(cluster, Node::Second)?;
    }
    Ok(())
}

fn kill(cluster: &mut Running) -> Result<()> {
    let suffix = Node::Second.component("");
    let all = std::mem::take(&mut cluster.state.processes);
    let (of_node, others): (Vec<_>, _) = all.into_iter().partition(|p| p.name.ends_with(&suffix));
    cluster.state.processes = others;
    // The kubelet goes first, so that it cannot report the containers as failed.
    let mut left = processes::kill(&of_node);
    let paths = Node::Second.paths(&cluster.paths);
    for _ in 0..5 {
        left.extend(processes::end(&processes::untracked(&paths), Duration::ZERO));
    }
    cluster.state.save(&cluster.paths)?;
    ensure!(left.is_empty(), "cannot kill {left:?}");
    down::remove_cgroups(&down::container_ids(&paths));
    // The runtime state of a real node is in memory.
    down::remove_dir(&paths.run)
}
