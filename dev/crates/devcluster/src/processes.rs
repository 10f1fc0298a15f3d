//! Starts, monitors and stops the local cluster's processes.
//!
//! Signals go through a pidfd that is checked against the recorded start time, so a reused PID is never
//! signalled. Requires Linux 5.4 or newer.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use super::down;
use crate::paths::ClusterPaths;
use crate::{rootless, sh};

/// A process, identified by PID and start time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// Component name, such as `kubelet`.
    pub name: String,
    /// The PID on the host.
    pub pid: i32,
    /// When it was started, in clock ticks since boot, as in `/proc/<pid>/stat`.
    pub start_time: u64,
}

impl Process {
    /// Returns the process that currently has this PID.
    pub fn observe(name: impl Into<String>, pid: i32) -> Option<Self> {
        Some(Self {
            name: name.into(),
            pid,
            start_time: stat(pid)?.start_time,
        })
    }

    /// Whether the process is running; a zombie is not.
    pub fn alive(&self) -> bool {
        self.stat().is_some_and(|stat| !ended(stat.state))
    }

    /// The user and system CPU time used so far, in hundredths of a second. `None` if the process is gone.
    pub fn cpu_ticks(&self) -> Option<u64> {
        Some(self.stat()?.cpu_ticks)
    }

    fn stat(&self) -> Option<Stat> {
        stat(self.pid).filter(|stat| stat.start_time == self.start_time)
    }

    /// Sends `signal`; nothing happens if the process is gone.
    pub fn signal(&self, signal: Signal) {
        let Some(pid) = Pid::from_raw(self.pid) else {
            return;
        };
        // Open the pidfd before checking: unlike the PID, it cannot be reused.
        if let Ok(handle) = pidfd_open(pid, PidfdFlags::empty())
            && self.alive()
        {
            let _ = pidfd_send_signal(handle, signal);
        }
    }
}

fn ended(state: char) -> bool {
    matches!(state, 'Z' | 'X' | 'x')
}

/// Fields of proc_pid_stat(5).
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    state: char,
    /// The sum of `utime` and `stime`.
    cpu_ticks: u64,
    start_time: u64,
}

fn stat(pid: i32) -> Option<Stat> {
    parse_stat(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

fn parse_stat(text: &str) -> Option<Stat> {
    // The command name is in parentheses and may itself contain spaces and parentheses.
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_ascii_whitespace().collect();
    let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
    Some(Stat {
        state: fields.first()?.chars().next()?,
        cpu_ticks: number(11)? + number(12)?,
        start_time: number(19)?,
    })
}

/// The namespaces in which to run a command.
#[derive(Clone, Copy, Debug)]
pub enum Namespaces<'a> {
    /// In those of this process.
    Host,
    /// In this network namespace and the host's mounts.
    Net(&'a str),
    /// In the network and mount namespaces of this process.
    OfProcess(&'a Process),
}

/// Returns a command that runs `program` in `namespaces`.
pub fn at(namespaces: Namespaces<'_>, program: &Path) -> Command {
    match namespaces {
        Namespaces::Host => Command::new(program),
        Namespaces::Net(name) => {
            // Not `ip netns exec`: it remounts /sys, which hides the cgroups from the kubelet.
            let mut command = Command::new("nsenter");
            command.arg(format!("--net=/run/netns/{name}")).arg("--");
            command.arg(program);
            command
        }
        Namespaces::OfProcess(keeper) => {
            let mut command = Command::new("nsenter");
            command
                .arg(format!("--net=/proc/{}/ns/net", keeper.pid))
                .arg(format!("--mount=/proc/{}/ns/mnt", keeper.pid))
                .arg("--");
            command.arg(program);
            command
        }
    }
}

/// Starts a program that outlives this command; its output goes to `<logs>/<name>.log`.
pub fn spawn(
    paths: &ClusterPaths,
    namespaces: Namespaces<'_>,
    name: &str,
    program: &Path,
    args: &[String],
) -> Result<Process> {
    let log = log_file(paths, name);
    let out = File::options()
        .create(true)
        .append(true)
        .open(&log)
        .with_context(|| format!("the log {} cannot be opened", log.display()))?;
    let inner = at(namespaces, program);
    // setsid and nsenter call exec, so the child's PID is the PID of the program.
    let mut command = sh::cmd("setsid", [inner.get_program()]);
    // csi-provisioner prefers this variable to its --kubeconfig flag, and would connect to the user's own cluster.
    command.env_remove("KUBECONFIG");
    command.args(inner.get_args()).args(args);
    let mut child = command
        .envs(sh::NO_PROXY)
        // Trade memory for CPU time, which limits the speed of the tests.
        .env("GOGC", "300")
        // A soft limit. Without it, the API server grows past 20 GiB in the largest benchmark.
        .env("GOMEMLIMIT", "12GiB")
        .stdin(Stdio::null())
        .stdout(out.try_clone()?)
        .stderr(out)
        .spawn()
        .with_context(|| format!("{name} could not be started"))?;
    let pid = i32::try_from(child.id()).context("a process id is out of range")?;
    let process = Process::observe(name, pid)
        .with_context(|| format!("{name} exited immediately: see {}", log.display()))?;
    // Reap the child so that it does not become a zombie.
    std::thread::spawn(move || child.wait());
    Ok(process)
}

/// The log of the program `name`.
pub fn log_file(paths: &ClusterPaths, name: &str) -> PathBuf {
    paths.logs().join(format!("{name}.log"))
}

/// Polls `ready` for up to `limit`; fails early if a `needed` process exits.
pub fn wait_until(
    paths: &ClusterPaths,
    description: &str,
    limit: Duration,
    needed: &[&Process],
    mut ready: impl FnMut() -> bool,
) -> Result<()> {
    let started = Instant::now();
    loop {
        if ready() {
            return Ok(());
        }
        let explain = |name: &str| sh::tail_of_file(&log_file(paths, name), 15);
        if let Some(dead) = needed.iter().find(|process| !process.alive()) {
            bail!(
                "{} exited while waiting for {description}; its log ends with:\n{}",
                dead.name,
                explain(&dead.name)
            );
        }
        if started.elapsed() > limit {
            let last = needed
                .last()
                .map(|process| explain(&process.name))
                .unwrap_or_default();
            bail!(
                "timed out waiting for {description} after {} s; the newest component's log ends with:\n{last}",
                limit.as_secs(),
            );
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Sends SIGTERM, then SIGKILL after `grace`. Returns the surviving processes.
pub fn end(processes: &[Process], grace: Duration) -> Vec<Process> {
    for process in processes {
        process.signal(Signal::TERM);
    }
    wait_gone(processes, grace);
    kill(processes)
}

/// Sends SIGKILL. Returns the surviving processes.
pub fn kill(processes: &[Process]) -> Vec<Process> {
    for process in processes {
        process.signal(Signal::KILL);
    }
    wait_gone(processes, Duration::from_secs(10));
    processes
        .iter()
        .filter(|process| process.alive())
        .cloned()
        .collect()
}

fn wait_gone(processes: &[Process], limit: Duration) {
    let started = Instant::now();
    while started.elapsed() < limit && processes.iter().any(Process::alive) {
        std::thread::sleep(Duration::from_millis(30));
    }
}

/// Binaries whose arguments contain the cluster's directories.
const PROGRAMS: [&str; 12] = [
    "etcd",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kube-proxy",
    "kubelet",
    "containerd",
    "containerd-shim-runc-v2",
    "devtools",
    rootless::OPERATOR,
    rootless::MOVER,
    rootless::KOPIA,
];

/// Finds the cluster's processes that the state file does not list, such as shims and containers, by their
/// arguments or cgroups.
pub fn untracked(paths: &ClusterPaths) -> Vec<Process> {
    let directories = [
        format!("{}/", paths.data.display()),
        format!("{}/", paths.run.display()),
    ];
    let containers = down::container_ids(paths);
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        let read = |file: &str| fs::read(entry.path().join(file)).unwrap_or_default();
        let arguments = String::from_utf8_lossy(&read("cmdline")).into_owned();
        let cgroups = String::from_utf8_lossy(&read("cgroup")).into_owned();
        let name = program_name(&arguments);
        let program = PROGRAMS.contains(&name.as_str())
            && directories
                .iter()
                .any(|directory| arguments.contains(directory.as_str()));
        let ours = program || containers.iter().any(|id| cgroups.contains(id.as_str()));
        if ours && let Some(process) = Process::observe(name, pid) {
            found.push(process);
        }
    }
    found.retain(Process::alive);
    found
}

fn program_name(arguments: &str) -> String {
    let first = arguments.split('\0').next().unwrap_or_default();
    first.rsplit('/').next().unwrap_or_default().to_owned()
}

/// Creates or replaces a symlink.
pub fn link(target: &Path, link: &Path) -> Result<()> {
    if fs::symlink_metadata(link).is_ok() {
        fs::remove_file(link).with_context(|| format!("{} cannot be replaced", link.display()))?;
    }
    symlink(target, link).with_context(|| format!("{} cannot be created", link.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parser_handles_parentheses_in_names() {
        let line = "42 (a) b (c)) S 1 42 42 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 777 9 9";
        let expected = Stat {
            state: 'S',
            cpu_ticks: 5 + 6,
            start_time: 777,
        };
        assert_eq!(parse_stat(line), Some(expected));
        assert_eq!(parse_stat("nonsense"), None);
    }

    #[test]
    fn reused_pid_is_not_signalled() {
        let mut child = Command::new("sleep").arg("30").spawn().expect("sleep runs");
        let pid = i32::try_from(child.id()).expect("small");
        let real = Process::observe("sleep", pid).expect("it runs");
        let stale = Process {
            start_time: real.start_time.wrapping_sub(1),
            ..real.clone()
        };
        assert!(!stale.alive());
        stale.signal(Signal::KILL);
        std::thread::sleep(Duration::from_millis(50));
        assert!(real.alive(), "the other process was hit");
        assert!(end(std::slice::from_ref(&real), Duration::from_secs(5)).is_empty());
        child.wait().expect("collected");
    }
}
