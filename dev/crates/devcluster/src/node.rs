//! Starts a node of the local cluster: containerd, kubelet, kube-proxy and the pod network.
//!
//! These run in a private mount namespace, held open by a sleeping keeper process. Their mounts and fixed
//! paths (`/var/lib/kubelet`, `/run/containerd`, `/run/netns`) are invisible to the host and to other
//! clusters.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::certs::Pki;
use super::processes::{self, Namespaces};
use super::{IpFamily, NODE, Running, SECOND_NODE, netns};
use crate::image;
use crate::paths::ClusterPaths;
use crate::sh::{self, run, succeeds};

/// A node of a local cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Node {
    /// The node that shares its network namespace with the control plane.
    First,
    /// The node that `--nodes 2` adds.
    Second,
}

impl Node {
    fn pick<T>(self, first: T, second: T) -> T {
        match self {
            Self::First => first,
            Self::Second => second,
        }
    }

    /// The name of the Node object.
    pub fn name(self) -> &'static str {
        self.pick(NODE, SECOND_NODE)
    }

    /// The name of this node's instance of a component, such as `kubelet-2`.
    pub fn component(self, name: &str) -> String {
        format!("{name}{}", self.pick("", "-2"))
    }

    /// The name of the network namespace.
    pub fn netns(self, cluster: &ClusterPaths) -> String {
        self.component(&cluster.netns())
    }

    /// The CIDR of the node's pods in an IPv4 cluster.
    pub fn pod_range(self) -> &'static str {
        self.pick("10.244.0.0/16", "10.245.0.0/16")
    }

    /// The cluster's paths, with the node's own `data` and `run` directories.
    pub fn paths(self, cluster: &ClusterPaths) -> ClusterPaths {
        let mut paths = cluster.clone();
        if self == Self::Second {
            paths.data.push("node-2");
            paths.run.push("node-2");
        }
        paths
    }

    fn address(self, running: &Running) -> IpAddr {
        self.pick(running.state.node_address(), netns::SECOND_NODE.into())
    }
}

/// Starts the node and waits until it is Ready.
pub fn start(running: &mut Running, node: Node, pki: &Pki, containerd: &Path) -> Result<()> {
    let step = running.step(&node.component("node"));
    keeper(running, node)?;
    step.note("containerd");
    start_containerd(running, node, containerd)?;
    step.note("images");
    for image in image::node_images(&running.paths)? {
        image::load_into(running, node, &image)?;
    }
    step.note("kubelet and kube-proxy");
    kubelet(running, node, pki)?;
    kube_proxy(running, node, pki)?;
    step.note("waiting for Ready");
    let needed: Vec<_> = running.state.processes.iter().collect();
    processes::wait_until(
        &running.paths,
        "a Ready node",
        Duration::from_secs(120),
        &needed,
        || {
            let condition = "jsonpath={.status.conditions[?(@.type==\"Ready\")].status}";
            running
                .kubectl(["get", "node", node.name(), "-o", condition])
                .output()
                .is_ok_and(|output| output.stdout == b"True")
        },
    )?;
    step.done("Ready");
    Ok(())
}

/// Creates the node's mount namespace and its mounts.
fn keeper(running: &mut Running, node: Node) -> Result<()> {
    let args = ["--mount", "--propagation=private", "--", "sleep", "infinity"];
    let keeper = processes::spawn(
        &running.paths,
        Namespaces::Net(&node.netns(&running.paths)),
        &node.component("keeper"),
        Path::new("unshare"),
        &args.map(str::to_owned),
    )?;
    match node {
        Node::First => running.state.keeper = Some(keeper.clone()),
        Node::Second => running.state.processes.push(keeper.clone()),
    }
    running.state.save(&running.paths)?;
    // Wait until unshare has executed sleep; earlier mounts would land in the host's namespace.
    let comm = format!("/proc/{}/comm", keeper.pid);
    processes::wait_until(
        &running.paths,
        "the node's namespace",
        Duration::from_secs(10),
        &[&keeper],
        || fs::read_to_string(&comm).is_ok_and(|name| name.trim() == "sleep"),
    )?;
    anyhow::ensure!(
        fs::read_link(format!("/proc/{}/ns/mnt", keeper.pid))? != fs::read_link("/proc/self/ns/mnt")?,
        "cannot create the node's mount namespace: check that unshare(2) is allowed"
    );
    let paths = node.paths(&running.paths);
    let data = paths.data.display();
    let mut script = String::from("set -eu\n");
    for (source, target) in [
        ("kubelet", "/var/lib/kubelet"),
        ("pod-logs", "/var/log/pods"),
        ("container-logs", "/var/log/containers"),
        ("cni-state", "/var/lib/cni"),
    ] {
        script += &format!("mkdir -p {data}/{source} {target}\nmount --bind {data}/{source} {target}\n");
    }
    for target in ["/run/containerd", "/run/netns"] {
        script += &format!("mkdir -p {target}\nmount -t tmpfs holdfast {target}\n");
    }
    let mut command = processes::at(Namespaces::OfProcess(&keeper), Path::new("sh"));
    run("prepare the node's mounts", command.arg("-c").arg(script))?;
    Ok(())
}

fn start_containerd(running: &mut Running, node: Node, programs: &Path) -> Result<()> {
    let paths = node.paths(&running.paths);
    let socket = paths.containerd_socket();
    let family = running.state.ip_family;
    let pods = match family {
        IpFamily::V4 => node.pod_range(),
        IpFamily::V6 => family.pod_range(),
    };
    let default_route = family.default_route();
    let data = paths.data;
    let run_dir = paths.run;
    fs::create_dir_all(&run_dir)?;
    let cni = data.join("cni");
    fs::create_dir_all(&cni)?;
    fs::write(
        cni.join("10-holdfast.conflist"),
        format!(
            r#"{{"cniVersion": "1.0.0", "name": "holdfast", "plugins": [
  {{"type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": false, "hairpinMode": true,
   "ipam": {{"type": "host-local", "dataDir": "{}", "ranges": [[{{"subnet": "{pods}"}}]],
            "routes": [{{"dst": "{default_route}"}}]}}}}
]}}
"#,
            data.join("ipam").display()
        ),
    )?;
    // Both containerd 1.x and 2.x read configuration version 2.
    let config = data.join("containerd.toml");
    fs::write(
        &config,
        format!(
            r#"version = 2
root = "{data}/containerd"
state = "{run}/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]

[grpc]
  address = "{socket}"

[plugins.'io.containerd.nri.v1.nri']
  disable = true

[plugins.'io.containerd.grpc.v1.cri']
  sandbox_image = "{pause}"
  # Without CAP_SYS_RESOURCE no process may lower its OOM score, and every pod would fail.
  restrict_oom_score_adj = true

[plugins.'io.containerd.grpc.v1.cri'.cni]
  bin_dir = "/usr/lib/cni"
  conf_dir = "{cni}"

[plugins.'io.containerd.grpc.v1.cri'.containerd]
  snapshotter = "overlayfs"
  default_runtime_name = "runc"

[plugins.'io.containerd.grpc.v1.cri'.containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"

[plugins.'io.containerd.grpc.v1.cri'.containerd.runtimes.runc.options]
  BinaryName = "{runc}"
  SystemdCgroup = false
"#,
            data = data.display(),
            run = run_dir.display(),
            socket = socket.display(),
            cni = cni.display(),
            pause = image::PAUSE,
            runc = sh::which("runc").context("runc is not on PATH")?.display(),
        ),
    )?;
    // containerd looks for its shim on PATH.
    let path = format!("PATH={}:{}", programs.display(), sh::path());
    let args = vec![
        path,
        programs.join("containerd").display().to_string(),
        format!("--config={}", config.display()),
    ];
    running.start_on_node(node, "containerd", Path::new("env"), args)?;
    let ctr = programs.join("ctr");
    let needed: Vec<_> = running.state.processes.iter().collect();
    processes::wait_until(
        &running.paths,
        "containerd",
        Duration::from_secs(60),
        &needed,
        || {
            succeeds(
                std::process::Command::new(&ctr)
                    .arg(format!("--address={}", socket.display()))
                    .args(["--timeout=3s", "version"]),
            )
        },
    )
}

fn kubelet(running: &mut Running, node: Node, pki: &Pki) -> Result<()> {
    let paths = node.paths(&running.paths);
    let data = &paths.data;
    let resolv = data.join("resolv.conf");
    // The node has no egress, so make external lookups fail fast.
    fs::write(&resolv, "nameserver 127.0.0.1\noptions timeout:1 attempts:1\n")?;
    let config = data.join("kubelet.yaml");
    fs::write(
        &config,
        format!(
            r#"apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication:
  anonymous: {{enabled: false}}
  webhook: {{enabled: true}}
  x509: {{clientCAFile: "{ca}"}}
authorization: {{mode: Webhook}}
containerRuntimeEndpoint: "unix://{socket}"
cgroupDriver: cgroupfs
cgroupsPerQOS: false
enforceNodeAllocatable: []
failCgroupV1: false
failSwapOn: false
localStorageCapacityIsolation: false
makeIPTablesUtilChains: false
oomScoreAdj: 0
readOnlyPort: 0
serializeImagePulls: false
resolvConf: "{resolv}"
clusterDNS: ["{address}"]
clusterDomain: cluster.local
# Other things use the disk too: images are never collected, pods never evicted.
imageGCHighThresholdPercent: 100
evictionHard:
  memory.available: "0%"
  nodefs.available: "0%"
  nodefs.inodesFree: "0%"
  imagefs.available: "0%"
  imagefs.inodesFree: "0%"
"#,
            ca = pki.file("ca.crt").display(),
            socket = paths.containerd_socket().display(),
            resolv = resolv.display(),
            address = running.state.node_address(),
        ),
    )?;
    let args = vec![
        format!("--config={}", config.display()),
        format!(
            "--kubeconfig={}",
            pki.kubeconfig(&node.component("kubelet")).display()
        ),
        format!("--hostname-override={}", node.name()),
        format!("--node-ip={}", node.address(running)),
    ];
    let program = running.kubernetes("kubelet");
    running
        .start_on_node(node, "kubelet", &program, args)
        .context("the kubelet could not be started")
}

fn kube_proxy(running: &mut Running, node: Node, pki: &Pki) -> Result<()> {
    let config = node.paths(&running.paths).data.join("kube-proxy.yaml");
    // masqueradeAll routes replies between pods through the node even without br_netfilter.
    fs::write(
        &config,
        format!(
            r#"apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: iptables
hostnameOverride: {name}
clusterCIDR: "{pods}"
clientConnection: {{kubeconfig: "{kubeconfig}"}}
healthzBindAddress: "127.0.0.1:10256"
metricsBindAddress: "127.0.0.1:10249"
oomScoreAdj: 0
iptables: {{masqueradeAll: true}}
conntrack:
  maxPerCore: 0
  min: 0
  tcpEstablishedTimeout: 0s
  tcpCloseWaitTimeout: 0s
"#,
            name = node.name(),
            pods = running.state.ip_family.pod_range(),
            kubeconfig = pki.kubeconfig("kube-proxy").display(),
        ),
    )?;
    let args = vec![format!("--config={}", config.display())];
    let program = running.kubernetes("kube-proxy");
    running.start_on_node(node, "kube-proxy", &program, args)
}
