//! Measures the run time and peak memory of commands, including their child processes.

use std::fs;
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::bench::measure::peak_mebibytes;
use crate::sh;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Wall-clock time and peak resident memory.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub seconds: f64,
    pub mebibytes: f64,
}

/// Runs the commands in order. Fails if a command fails.
pub fn measure(commands: Vec<Command>) -> Result<Usage> {
    ensure!(
        fs::exists("/proc/thread-self/children")?,
        "cannot measure child processes: the kernel lacks CONFIG_PROC_CHILDREN"
    );
    let started = Instant::now();
    let mut mebibytes = 0.0_f64;
    for mut command in commands {
        let program = command.get_program().display().to_string();
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let child = command.spawn().with_context(|| format!("cannot run {program}"))?;
        let (pid, (sender, exited)) = (child.id(), channel());
        std::thread::spawn(move || sender.send(child.wait_with_output()));
        let output = loop {
            match exited.recv_timeout(SAMPLE_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => mebibytes = mebibytes.max(tree_mebibytes(pid)),
                output => break output??,
            }
        };
        ensure!(
            output.status.success(),
            "{program} ended with {}:\n{}",
            output.status,
            sh::tail(&output.stderr, 12)
        );
    }
    Ok(Usage {
        seconds: started.elapsed().as_secs_f64(),
        mebibytes,
    })
}

/// Sums the kernel's high-water marks of a process and its running descendants, so that a peak between two samples
/// counts too.
fn tree_mebibytes(pid: u32) -> f64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let children: String = threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok())
        .collect();
    // Each id ends with a space.
    let children = children.split_whitespace().flat_map(str::parse);
    peak_mebibytes(pid).unwrap_or(0.0) + children.map(tree_mebibytes).sum::<f64>()
}
