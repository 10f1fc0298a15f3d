//! Adds CSI volume snapshots and clones to a local cluster (`cargo xtask cluster up --csi`).
//!
//! Runs the upstream snapshot controller and sidecars with the btrfs test driver from `dev/csi`, as processes
//! on the node. Volumes live on a loop device that is released with the node's mount namespace.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

use crate::node::Node;
use crate::processes::{self, Namespaces};
use crate::sh::{available, cmd, run, succeeds};
use crate::{Running, binaries, packages, up};

/// Name of the StorageClass and the default VolumeSnapshotClass in `dev/csi/classes.yaml`.
const CLASS: &str = "holdfast-csi";
/// Size of the sparse file that backs all CSI volumes.
const POOL_BYTES: u64 = 8 << 30;

/// Starts the CSI components, unless they are running, and waits until the driver is registered.
/// Requires loop devices and btrfs support in the kernel.
pub fn enable(cluster: &mut Running) -> Result<()> {
    let _lock = up::lock(&cluster.paths)?;
    if succeeds(&mut cluster.kubectl(["get", "volumesnapshotclass", CLASS])) {
        return Ok(());
    }
    if !available("mkfs.btrfs") {
        packages::install(&["btrfs-progs"])?;
    }
    // For ext4 volumes, and for the scenarios with block volumes.
    packages::e2fsprogs()?;
    // Before the build, so that a kernel without btrfs is noticed early.
    mount_pool(cluster, Node::First)?;
    let binaries = binaries::csi(&cluster.paths.workspace, &cluster.kubernetes("kubectl"))?;
    let step = cluster.step("CSI driver");
    let crds = binaries.join("crds.yaml");
    run(
        "install the snapshot CRDs",
        cluster.kubectl(["apply", "--server-side", "-f"]).arg(&crds),
    )?;
    // `kubectl wait` fails at once for a CRD that has no conditions yet.
    processes::wait_until(
        &cluster.paths,
        "the snapshot CRDs",
        Duration::from_secs(120),
        &[],
        || {
            succeeds(
                cluster
                    .kubectl(["wait", "--for=condition=Established", "-f"])
                    .arg(&crds),
            )
        },
    )?;
    for node in cluster.nodes() {
        start_on(cluster, *node)?;
    }
    if cluster.nodes().contains(&Node::Second) {
        let local = cluster.paths.workspace.join("dev/csi/local-class.yaml");
        run(
            "create the node-local StorageClass",
            cluster.kubectl(["apply", "-f"]).arg(local),
        )?;
    }
    let classes = cluster.paths.workspace.join("dev/csi/classes.yaml");
    run(
        "create the CSI classes",
        cluster.kubectl(["apply", "-f"]).arg(classes),
    )?;
    step.done(format!("StorageClass and VolumeSnapshotClass {CLASS} are ready"));
    Ok(())
}

/// Whether the driver is running.
pub(crate) fn is_enabled(cluster: &Running) -> bool {
    cluster.component(Node::First, "driver").is_some()
}

/// Starts the components of one node and waits until its driver is registered.
pub(crate) fn start_on(cluster: &mut Running, node: Node) -> Result<()> {
    let pool = mount_pool(cluster, node)?;
    let binaries = binaries::csi(&cluster.paths.workspace, &cluster.kubernetes("kubectl"))?;
    start_components(cluster, node, &binaries, &pool)?;
    let components: Vec<_> = cluster.state.processes.iter().collect();
    processes::wait_until(
        &cluster.paths,
        "the CSI driver to register",
        Duration::from_secs(120),
        &components,
        || {
            let mut drivers = cluster.kubectl([
                "get",
                "csinode",
                node.name(),
                "-o=jsonpath={.spec.drivers[*].name}",
            ]);
            drivers.output().is_ok_and(|output| !output.stdout.is_empty())
        },
    )
}

/// Mounts the btrfs file system on the node, unless it is already mounted. The first node creates it.
fn mount_pool(cluster: &Running, node: Node) -> Result<PathBuf> {
    let keeper = cluster.keeper(node)?;
    let on_node = |program| processes::at(Namespaces::OfProcess(keeper), Path::new(program));
    let image = cluster.paths.data.join("csi.img");
    let pool = cluster.paths.data.join("csi");
    if !succeeds(on_node("mountpoint").arg(&pool)) {
        if node == Node::First {
            File::create(&image)?.set_len(POOL_BYTES)?;
            fs::create_dir_all(&pool)?;
            run("format the CSI pool", &mut cmd("mkfs.btrfs", [&image]))?;
        }
        // `mount` reuses the loop device of the file, so the nodes share one file system.
        run(
            "mount the CSI pool, which needs loop devices and btrfs",
            on_node("mount").args(["-o", "loop"]).args([&image, &pool]),
        )?;
    }
    Ok(pool)
}

fn start_components(cluster: &mut Running, node: Node, binaries: &Path, pool: &Path) -> Result<()> {
    let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());
    let socket = node.paths(&cluster.paths).run.join("csi.sock");
    let address = flag("csi-address", &socket);
    let kubeconfig = flag("kubeconfig", &cluster.paths.data.join("pki/admin.kubeconfig"));
    let registry = flag(
        "plugin-registration-path",
        Path::new("/var/lib/kubelet/plugins_registry"),
    );
    // With the default backoff, a delayed copy could take twice its delay.
    let retry_interval = "--retry-interval-max=5s".to_owned();
    // For the driver's directory templates.
    let pvc_names = "--extra-create-metadata".to_owned();

    for (name, args) in [
        (
            "driver",
            vec![
                flag("root", pool),
                flag("socket", &socket),
                format!("--node={}", node.name()),
                format!("--topology={}", cluster.nodes().len() > 1),
            ],
        ),
        ("snapshot-controller", vec![kubeconfig.clone()]),
        (
            "csi-provisioner",
            vec![address.clone(), kubeconfig.clone(), retry_interval, pvc_names],
        ),
        ("csi-snapshotter", vec![address.clone(), kubeconfig]),
        (
            "csi-node-driver-registrar",
            vec![address, flag("kubelet-registration-path", &socket), registry],
        ),
    ] {
        let is_needed = node == Node::First || matches!(name, "driver" | "csi-node-driver-registrar");
        if is_needed && cluster.component(node, name).is_none() {
            cluster.start_on_node(node, name, &binaries.join(name), args)?;
        }
    }
    Ok(())
}
