//! Finds out which kind of local cluster this process can run, and checks its prerequisites before anything is built.
//!
//! The checks look at what the process can do, because root in a container usually cannot mount.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use anyhow::{Context, Result, bail, ensure};
use rustix::thread::{CapabilitySet, capabilities};

use crate::paths::{self, ClusterPaths, DATA_ROOT, RUN_ROOT};
use crate::progress::print_line;
use crate::sh::{available, cmd, succeeds};
use crate::{Mode, conda, go, packages};

/// Free space required on each file system that holds build output, tools or cluster data.
const MIN_FREE_GIB: u64 = 5;

/// The capabilities with which a process can act as any user, as dpkg does.
const ANY_USER: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::SETGID)
    .union(CapabilitySet::SETUID);

fn has(wanted: CapabilitySet) -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(wanted))
}

/// Whether this process can change users, mount file systems and create devices.
pub fn is_privileged() -> bool {
    static PRIVILEGED: LazyLock<bool> = LazyLock::new(|| {
        // A kernel without user namespaces has no such file.
        let is_host_user = fs::read_to_string("/proc/self/uid_map").map_or(true, |map| maps_every_user(&map));
        is_host_user
            && has(ANY_USER | CapabilitySet::SYS_ADMIN | CapabilitySet::MKNOD)
            && succeeds(&mut cmd("unshare", ["--mount", "true"]))
    });
    *PRIVILEGED
}

/// Whether this process can install Debian packages.
pub fn can_install() -> bool {
    has(ANY_USER)
        && available("apt-get")
        && rustix::fs::access("/var/lib/dpkg", rustix::fs::Access::WRITE_OK).is_ok()
}

/// Why this process cannot run a node, if so.
pub fn node_obstacle() -> Option<&'static str> {
    static OBSTACLE: LazyLock<Option<String>> = LazyLock::new(|| {
        let missing = packages::missing(true);
        if !is_privileged()
            || !has(CapabilitySet::NET_ADMIN)
            || !succeeds(&mut cmd("unshare", ["--net", "true"]))
        {
            Some("this process lacks the privileges to mount file systems and create networks".to_owned())
        } else if !has_writable_cgroups(&fs::read_to_string("/proc/mounts").unwrap_or_default()) {
            Some("/sys/fs/cgroup is not writable".to_owned())
        } else if !missing.is_empty() && !can_install() {
            Some(format!("apt-get cannot install {}", missing.join(", ")))
        } else {
            None
        }
    });
    OBSTACLE.as_deref()
}

/// Fails if this process cannot run a node. `purpose` is the subject of the error message.
pub fn require_node(purpose: &str) -> Result<()> {
    match node_obstacle() {
        None => Ok(()),
        Some(obstacle) => bail!(
            "{purpose} needs a node, but {obstacle}: run as root on Debian or Ubuntu, in a VM or a privileged container"
        ),
    }
}

/// Prints the mode, checks the prerequisites, and prints the changes that a cluster makes to the host.
/// `left_out` is what the command cannot do in [`Mode::Rootless`].
///
/// Changes nothing. The error lists every unmet prerequisite.
pub fn check(workspace: &Path, mode: Mode, left_out: &str) -> Result<()> {
    match mode {
        Mode::Privileged => {
            print_line("Mode: privileged. The local cluster has a node that runs containers.")
        }
        Mode::Rootless => print_line(format!(
            "Mode: rootless, because {}.\nThe local cluster has a real control plane, but no node. This mode leaves \
             out {left_out}.",
            node_obstacle().unwrap_or("of --rootless")
        )),
    }
    let cache = paths::cache()?;
    let mut problems = missing_programs(mode);
    for path in [workspace, &cache, &paths::data_root(mode)?] {
        let free = free_gib(path)?;
        if free < MIN_FREE_GIB {
            problems.push(format!(
                "{} has {free} GiB free: {MIN_FREE_GIB} GiB are required",
                path.display()
            ));
        }
    }
    ensure!(
        problems.is_empty(),
        "the local cluster cannot start:\n  - {}",
        problems.join("\n  - ")
    );
    if !conda::is_available() {
        print_line(format!(
            "Without micromamba, the first run compiles Kubernetes, which is slow. To download it instead, run: {}",
            conda::INSTALL
        ));
    }
    print_changes(mode, &cache);
    Ok(())
}

/// Fails if the cluster `name` exists in the other mode.
pub fn check_existing(workspace: &Path, name: &str, mode: Mode) -> Result<()> {
    let Some(existing) = ClusterPaths::find(workspace, name)? else {
        return Ok(());
    };
    ensure!(
        existing.mode == mode,
        "cluster {name} exists in {} mode: delete it with `cargo xtask cluster down --name {name}`, or choose \
         another --name",
        existing.mode
    );
    Ok(())
}

fn missing_programs(mode: Mode) -> Vec<String> {
    let (micromamba, apt) = (conda::is_available(), available("apt-get"));
    let mut problems = Vec::new();
    if !available("setsid") {
        problems.push("setsid is missing: run `apt-get install util-linux`".to_owned());
    }
    if !go::is_available() {
        problems.push(format!(
            "Kubernetes comes from micromamba, or is built with Go 1.27 or newer (https://go.dev/doc/install). To \
             install micromamba, run: {}",
            conda::INSTALL
        ));
    }
    if !apt && !micromamba && !available("etcd") {
        problems.push(format!(
            "etcd comes from apt-get or micromamba. To install micromamba, run: {}",
            conda::INSTALL
        ));
    }
    if mode == Mode::Privileged && !apt && !available("busybox") {
        problems
            .push("busybox is missing: install your distribution's package, or pass --rootless".to_owned());
    }
    problems
}

fn print_changes(mode: Mode, cache: &Path) {
    let cache = cache.display();
    if mode == Mode::Rootless {
        print_line(format!(
            "The cluster listens only on loopback. Apart from the compilers' caches, only target/ and {cache} change."
        ));
        return;
    }
    print_line("The local cluster changes this host:");
    let missing = packages::missing(true).join(", ");
    if !missing.is_empty() {
        print_line(format!("  - installs the Debian packages {missing}"));
    }
    print_line(format!("  - caches Kubernetes and other tools in {cache}"));
    print_line("and, until the cluster is deleted:");
    print_line(format!("  - stores data in {DATA_ROOT} and {RUN_ROOT}"));
    print_line("  - adds cgroups, a network namespace and a veth pair in 198.18.0.0/15");
    print_line("  - lets the kubelet set the overcommit, panic and keyring sysctls");
    print_line("CSI support (--csi, and the test cluster) also installs btrfs-progs and uses a loop device.");
    print_line("To avoid these changes, pass --rootless.");
}

/// Whether a uid_map of user_namespaces(7) is that of the host. Capabilities in another user namespace do not apply to
/// the host's devices, cgroups and sysctls.
fn maps_every_user(uid_map: &str) -> bool {
    uid_map.split_ascii_whitespace().eq(["0", "0", "4294967295"])
}

fn has_writable_cgroups(mounts: &str) -> bool {
    mounts.lines().any(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        matches!(fields[..], [_, _, "cgroup" | "cgroup2", options, ..] if options.starts_with("rw"))
    })
}

/// Free space of the file system on which `path` is or would be created.
fn free_gib(path: &Path) -> Result<u64> {
    let stats = path
        .ancestors()
        .find_map(|dir| rustix::fs::statvfs(dir).ok())
        .with_context(|| format!("cannot determine the free space of {}", path.display()))?;
    Ok((stats.f_bavail * stats.f_frsize) >> 30)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_only_cgroups_are_detected() {
        assert!(has_writable_cgroups(
            "cgroup /sys/fs/cgroup/cpu cgroup rw,cpu 0 0"
        ));
        assert!(!has_writable_cgroups(
            "tmpfs /run tmpfs rw 0 0\nnone /sys/fs/cgroup cgroup2 ro,nosuid 0 0"
        ));
    }

    #[test]
    fn root_of_a_user_namespace_is_not_the_hosts_root() {
        assert!(maps_every_user("         0          0 4294967295\n"));
        assert!(!maps_every_user("0 1000 1\n1 100000 65536\n"));
    }
}
