//! Checks that this host can run a local cluster, and prints the changes that the cluster makes to the host.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::paths::{self, DATA_ROOT, RUN_ROOT};
use crate::progress::print_line;
use crate::sh::{available, cmd, succeeds};
use crate::{DEFAULT_MINOR, binaries, packages};

/// Free space required on each file system that holds build output, tools or cluster data.
const MIN_FREE_GIB: u64 = 5;

/// Whether the effective user is root.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Checks privileges, cgroups, tools and disk space for Kubernetes `minor` (default: [`DEFAULT_MINOR`]).
///
/// Changes nothing. The error lists every unmet prerequisite.
pub fn check(workspace: &Path, minor: Option<&str>) -> Result<()> {
    crate::require_root()?;
    let cache = paths::cache()?;
    let missing = packages::missing(true).join(", ");
    let mut problems = Vec::new();
    if !succeeds(&mut cmd("unshare", ["--mount", "--net", "true"])) {
        problems.push("`unshare --mount --net` fails: use a VM or a privileged container".to_owned());
    }
    if !has_writable_cgroups(&fs::read_to_string("/proc/mounts").unwrap_or_default()) {
        problems.push("no writable cgroup hierarchy: mount /sys/fs/cgroup read-write".to_owned());
    }
    if !missing.is_empty() && !available("apt-get") {
        problems.push(format!(
            "apt-get is unavailable: install the equivalents of {missing}"
        ));
    }
    let prebuilt = binaries::prebuilt(minor.unwrap_or(DEFAULT_MINOR)).is_some()
        && available("micromamba")
        && available("apt-get");
    if !prebuilt && !available("go") {
        problems.push("the cluster must be built from source: install Go 1.26 or newer".to_owned());
    }
    for path in [workspace, &cache, Path::new(DATA_ROOT)] {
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
        "this host cannot run a local cluster:\n  - {}",
        problems.join("\n  - ")
    );

    print_line("The local cluster changes this host:");
    if !missing.is_empty() {
        print_line(format!("  - installs the Debian packages {missing}"));
    }
    print_line(format!(
        "  - caches Kubernetes and other tools in {}",
        cache.display()
    ));
    print_line("and, until the cluster is deleted:");
    print_line(format!("  - stores data in {DATA_ROOT} and {RUN_ROOT}"));
    print_line("  - adds cgroups, a network namespace and a veth pair in 198.18.0.0/15");
    print_line("  - lets the kubelet set the overcommit, panic and keyring sysctls");
    print_line("CSI support (--csi, and the test cluster) also installs btrfs-progs and uses a loop device.");
    Ok(())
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
}
