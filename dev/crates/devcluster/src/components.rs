//! Pauses, resumes or restarts a component of a local cluster, for fault injection in tests.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use rustix::process::Signal;

use super::node::Node;
use super::{Running, up};
use crate::progress::print_line;

/// An operation on a component.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Operation {
    /// Send SIGSTOP.
    Pause,
    /// Send SIGCONT.
    Resume,
    /// Send SIGKILL, then start again with the same arguments.
    Restart,
}

const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Applies `operation` to the component `name`.
pub fn apply(workspace: &Path, cluster: &str, name: &str, operation: Operation) -> Result<()> {
    apply_with(workspace, cluster, name, operation, || ())
}

/// Like [`apply`]. A restart calls `while_down` between the kill and the start.
pub fn apply_with(
    workspace: &Path,
    cluster: &str,
    name: &str,
    operation: Operation,
    while_down: impl FnOnce(),
) -> Result<()> {
    let mut running = Running::open(workspace, cluster)?;
    let _lock = up::lock(&running.paths)?;
    let Some(at) = running
        .state
        .processes
        .iter()
        .position(|process| process.name == name)
    else {
        let names: Vec<&str> = running.state.processes.iter().map(|p| p.name.as_str()).collect();
        bail!(
            "cluster {cluster} has no component {name}: use one of {}",
            names.join(", ")
        );
    };
    let process = running.state.processes[at].clone();
    match operation {
        Operation::Pause => process.signal(Signal::STOP),
        Operation::Resume => process.signal(Signal::CONT),
        Operation::Restart => {
            let on_node = name == "kubelet";
            if !on_node
                && Path::new(&format!("/proc/{}/ns/mnt", process.pid)).read_link()?
                    != Path::new("/proc/self/ns/mnt").read_link()?
            {
                bail!(
                    "cannot restart {name}: only the kubelet and control plane components can be restarted"
                );
            }
            let (program, args) = command_line(process.pid)?;
            process.signal(Signal::KILL);
            let killed = Instant::now();
            while process.alive() {
                if killed.elapsed() > EXIT_TIMEOUT {
                    bail!(
                        "{name} is still there {} s after it was killed",
                        EXIT_TIMEOUT.as_secs()
                    );
                }
                std::thread::sleep(Duration::from_millis(50));
            }
            running.state.processes.remove(at);
            while_down();
            if on_node {
                running.start_on_node(Node::First, name, &program, args)?;
            } else {
                running.start_in_net(name, &program, args)?;
            }
        }
    }
    print_line(format!("cluster {cluster}: {name}: {operation:?}").to_lowercase());
    Ok(())
}

/// The executable and arguments of a process.
fn command_line(pid: i32) -> Result<(PathBuf, Vec<String>)> {
    let path = format!("/proc/{pid}/cmdline");
    let bytes = std::fs::read(&path).with_context(|| format!("{path} cannot be read"))?;
    let mut args = bytes
        .split(|byte| *byte == 0)
        .filter(|word| !word.is_empty())
        .map(|word| String::from_utf8_lossy(word).into_owned());
    let program = args.next().with_context(|| format!("{path} is empty"))?;
    Ok((program.into(), args.collect()))
}
