//! Creates a local cluster's network namespace and the veth pair that connects it to the host.
//!
//! The host gains one interface in 198.18.0.0/15, the benchmarking range, and forwards no cluster traffic.

use std::net::Ipv4Addr;

use anyhow::{Context, Result, bail};

use crate::ip_family::{IPV6_NODE, IpFamily};
use crate::node::Node;
use crate::paths::ClusterPaths;
use crate::sh::{cmd, run, succeeds};

/// The first node's end of the link between the nodes. Clusters can share the addresses of this link.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 243, 0, 1);
pub const SECOND_NODE: Ipv4Addr = Ipv4Addr::new(10, 243, 0, 2);

/// The addresses of a veth pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VethPair {
    /// The host's end.
    pub host: Ipv4Addr,
    /// The cluster's end, where the API server listens.
    pub inner: Ipv4Addr,
}

/// Creates the namespace and veth pair. Hold the machine lock, or concurrent calls could pick the same
/// addresses.
pub fn create(paths: &ClusterPaths, family: IpFamily) -> Result<VethPair> {
    let name = paths.netns();
    let used = run(
        "list the host's addresses",
        &mut cmd("ip", ["-4", "-oneline", "addr"]),
    )?;
    let pair = free_pair(&paths.id, &used)?;
    let ip = |action: &str, args: &[&str]| run(action, &mut cmd("ip", args));
    ip("create the network namespace", &["netns", "add", &name])?;
    ip(
        "create the veth pair",
        &[
            "link", "add", &name, "type", "veth", "peer", "name", "eth0", "netns", &name,
        ],
    )?;
    let host = format!("{}/30", pair.host);
    let inner = format!("{}/30", pair.inner);
    let via = pair.host.to_string();
    ip("assign the host address", &["addr", "add", &host, "dev", &name])?;
    ip(
        "bring up the host's veth interface",
        &["link", "set", &name, "up"],
    )?;
    let inside = |args: &[&str]| ip("set up the cluster's network", &[&["-n", &name], args].concat());
    inside(&["link", "set", "lo", "up"])?;
    inside(&["addr", "add", &inner, "dev", "eth0"])?;
    inside(&["link", "set", "eth0", "up"])?;
    // Service addresses are translated after routing, so a default route is required.
    inside(&["route", "add", "default", "via", &via])?;
    shell("enable IP forwarding on the node", &name, FORWARD)?;

    if family == IpFamily::V6 {
        // Duplicate address detection would delay the first connection of each pod.
        let script = format!(
            "echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad
            echo 1 > /proc/sys/net/ipv6/conf/all/forwarding
            ip -6 addr add {IPV6_NODE}/128 dev eth0 nodad
            ip -6 route add {} dev eth0",
            family.service_range()
        );
        shell("enable IPv6 on the node", &name, &script)?;
    }
    Ok(pair)
}

const FORWARD: &str = "echo 1 > /proc/sys/net/ipv4/ip_forward";

fn shell(action: &str, namespace: &str, script: &str) -> Result<()> {
    let enter = format!("--net=/run/netns/{namespace}");
    run(action, &mut cmd("nsenter", [&enter, "--", "sh", "-ec", script])).map(drop)
}

/// Creates the second node's namespace and connects it to the first node's.
pub fn create_second(paths: &ClusterPaths) -> Result<()> {
    let name = Node::Second.netns(paths);
    let pods = Node::Second.pod_range();
    run(
        "create the second node's network namespace",
        &mut cmd("ip", ["netns", "add", &name]),
    )?;
    // The host has no route to the second node, so the first node translates its address.
    let first = format!(
        "ip link add node2 type veth peer name eth0 netns {name}
        ip addr add {GATEWAY}/30 dev node2
        ip link set node2 up
        ip route add {pods} via {SECOND_NODE}
        iptables -w -t nat -A POSTROUTING -s {SECOND_NODE} -o eth0 -j MASQUERADE"
    );
    shell("connect the nodes", &paths.netns(), &first)?;
    let second = format!(
        "ip link set lo up
        ip addr add {SECOND_NODE}/30 dev eth0
        ip link set eth0 up
        ip route add default via {GATEWAY}
        {FORWARD}"
    );
    shell("set up the second node's network", &name, &second)
}

/// Whether the second node's namespace exists.
pub fn has_second(paths: &ClusterPaths) -> bool {
    let name = Node::Second.netns(paths);
    std::path::Path::new("/run/netns").join(name).exists()
}

/// Removes the namespaces and veth pairs, if they exist.
pub fn remove(paths: &ClusterPaths) {
    if has_second(paths) {
        succeeds(&mut cmd("ip", ["netns", "delete", &Node::Second.netns(paths)]));
    }
    let name = paths.netns();
    succeeds(&mut cmd("ip", ["link", "delete", &name]));
    succeeds(&mut cmd("ip", ["netns", "delete", &name]));
}

/// Whether the namespace or the veth pair exists.
pub fn exists(paths: &ClusterPaths) -> bool {
    let name = paths.netns();
    std::path::Path::new("/run/netns").join(&name).exists()
        || std::path::Path::new("/sys/class/net").join(&name).exists()
}

/// Finds an unused /30, starting at an offset derived from `id`.
fn free_pair(id: &str, used: &str) -> Result<VethPair> {
    const BLOCKS: u32 = 1 << 15;
    let start = u32::from_str_radix(id, 16).context("a cluster's id is hexadecimal")? % BLOCKS;
    let taken: Vec<u32> = used
        .split_ascii_whitespace()
        .filter_map(|word| word.split('/').next()?.parse::<Ipv4Addr>().ok())
        .map(|address| u32::from(address) >> 2)
        .collect();
    for offset in 0..BLOCKS {
        let base = u32::from(Ipv4Addr::new(198, 18, 0, 0)) + (((start + offset) % BLOCKS) << 2);
        if !taken.contains(&(base >> 2)) {
            return Ok(VethPair {
                host: Ipv4Addr::from(base + 1),
                inner: Ipv4Addr::from(base + 2),
            });
        }
    }
    bail!("198.18.0.0/15 is exhausted: delete an unused cluster")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_address_is_not_reallocated() {
        let first = free_pair("00000001", "").expect("free");
        assert_eq!(first.host, Ipv4Addr::new(198, 18, 0, 5));
        assert_eq!(first.inner, Ipv4Addr::new(198, 18, 0, 6));
        let used = "7: hf-x    inet 198.18.0.5/30 scope global hf-x";
        let second = free_pair("00000001", used).expect("free");
        assert_eq!(second.host, Ipv4Addr::new(198, 18, 0, 9));
    }
}
