//! Stops a local cluster and removes its processes, mounts, cgroups and files.
//!
//! Only this cluster's processes are killed. Directories are removed only after unmounting, because a
//! recursive delete through a bind mount would delete the mounted data.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::node::Node;
use super::processes::{self, Process};
use super::state::State;
use super::{Mode, netns, sysctls, up};
use crate::paths::ClusterPaths;
use crate::sh::{cmd, succeeds};

/// Deletes the cluster, including its volumes. Idempotent.
pub fn clean(paths: &ClusterPaths) -> Result<()> {
    let state = State::load(paths)?;
    let mut ours: Vec<Process> = Vec::new();
    if let Some(state) = &state {
        ours.extend(state.processes.iter().rev().cloned());
    }
    let mut left = processes::end(&ours, Duration::from_secs(1));
    // A shim may start a container while being killed, so repeat until none is left.
    for _ in 0..5 {
        let untracked = processes::untracked(paths);
        if untracked.is_empty() {
            break;
        }
        left.extend(processes::end(&untracked, Duration::ZERO));
    }
    if let Some(keeper) = state.and_then(|state| state.keeper) {
        left.extend(processes::end(&[keeper], Duration::ZERO));
    }
    left.retain(Process::alive);
    if !left.is_empty() {
        let list: Vec<String> = left.iter().map(|p| format!("{} ({})", p.name, p.pid)).collect();
        bail!(
            "cannot kill {}; no files were removed. Stop these processes, then rerun `cargo xtask \
             cluster down`",
            list.join(", ")
        );
    }
    match paths.mode {
        Mode::Privileged => {
            netns::remove(paths);
            remove_cgroups(&container_ids(paths));
            unmount(paths)?;
        }
        // A volume may have read-only directories.
        Mode::Rootless => _ = succeeds(cmd("chmod", ["-R", "u+rwX"]).arg(&paths.data)),
    }
    for dir in [&paths.run, &paths.data] {
        remove_dir(dir)?;
    }
    for name in ["kubeconfig", "kubectl", "helm", "logs"] {
        let _ = fs::remove_file(paths.out.join(name));
    }
    let _ = fs::remove_dir(&paths.out);
    if paths.mode == Mode::Privileged {
        let _machine = up::machine_lock()?;
        sysctls::restore();
    }
    Ok(())
}

/// Removes a directory and its contents, if it exists.
pub fn remove_dir(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("{} could not be removed: remove it by hand", dir.display()))
        }
        _ => Ok(()),
    }
}

/// The IDs of the cluster's containers, also if containerd has exited.
pub fn container_ids(paths: &ClusterPaths) -> BTreeSet<String> {
    let tasks = |node: Node| {
        node.paths(paths)
            .run
            .join("containerd/io.containerd.runtime.v2.task/k8s.io")
    };
    [Node::First, Node::Second]
        .into_iter()
        .filter_map(|node| fs::read_dir(tasks(node)).ok())
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        // A short name could be part of another cgroup's path.
        .filter(|id| id.len() == 64)
        .collect()
}

/// Removes the cgroups of `containers`, in whichever hierarchies there are.
pub fn remove_cgroups(containers: &BTreeSet<String>) {
    for hierarchy in cgroup_hierarchies() {
        let parent = hierarchy.join("k8s.io");
        for id in containers {
            remove_cgroup(&parent.join(id));
        }
        // Fails harmlessly while another cluster has containers.
        let _ = fs::remove_dir(parent);
    }
}

fn remove_cgroup(dir: &Path) {
    for child in fs::read_dir(dir).into_iter().flatten().flatten() {
        if child.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_cgroup(&child.path());
        }
    }
    let _ = fs::remove_dir(dir);
}

fn cgroup_hierarchies() -> Vec<PathBuf> {
    let root = PathBuf::from("/sys/fs/cgroup");
    if root.join("cgroup.procs").exists() {
        return vec![root];
    }
    fs::read_dir(root)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .collect()
}

/// Unmounts the cluster's directories and waits until no mount namespace uses them.
fn unmount(paths: &ClusterPaths) -> Result<()> {
    let started = Instant::now();
    loop {
        let mut local_mounts = mounts_of("self", paths);
        local_mounts.sort_by_key(|target| std::cmp::Reverse(target.len()));
        for target in &local_mounts {
            succeeds(&mut cmd("umount", ["--lazy", target]));
        }
        let left = mounts(paths);
        if left.is_empty() {
            return Ok(());
        }
        if started.elapsed() > Duration::from_secs(10) {
            bail!(
                "still mounted: {}; {} and {} were not removed. Unmount, then rerun `cargo xtask \
                 cluster down`",
                left.join(", "),
                paths.data.display(),
                paths.run.display()
            );
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Mounts of the cluster's directories in any mount namespace, as `<pid>:<target>`.
pub fn mounts(paths: &ClusterPaths) -> Vec<String> {
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().map(str::to_owned) else {
            continue;
        };
        if !pid.bytes().all(|b| b.is_ascii_digit()) {
            continue;
        }
        let Ok(namespace) = fs::read_link(entry.path().join("ns/mnt")) else {
            continue;
        };
        if seen.insert(namespace) {
            found.extend(
                mounts_of(&pid, paths)
                    .into_iter()
                    .map(|target| format!("{pid}:{target}")),
            );
        }
    }
    found
}

fn mounts_of(process: &str, paths: &ClusterPaths) -> Vec<String> {
    let text = fs::read_to_string(format!("/proc/{process}/mountinfo")).unwrap_or_default();
    let roots = [format!("/{}", paths.id)];
    text.lines()
        .filter(|line| roots.iter().any(|root| line.contains(&format!("holdfast{root}"))))
        .filter_map(|line| line.split(' ').nth(4))
        .map(str::to_owned)
        .collect()
}
