//! Measures the run time, CPU time and peak memory of commands, including their child processes.

use std::fs;
use std::iter::Sum;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::bench::measure::peak_mebibytes;
use crate::sh;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The unit of the times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// Wall-clock time, CPU time and peak resident memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub seconds: f64,
    pub cpu_seconds: f64,
    pub mebibytes: f64,
}

/// The usage of commands that ran one after another.
impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, next| Self {
            seconds: sum.seconds + next.seconds,
            cpu_seconds: sum.cpu_seconds + next.cpu_seconds,
            mebibytes: sum.mebibytes.max(next.mebibytes),
        })
    }
}

/// Runs the commands in order. Fails if a command fails.
pub fn measure(commands: Vec<Command>) -> Result<Usage> {
    let run = |mut command: Command| {
        let program = command.get_program().display().to_string();
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        observe(command, |child| {
            let output = child.wait_with_output()?;
            ensure!(
                output.status.success(),
                "{program} ended with {}:\n{}",
                output.status,
                sh::tail(&output.stderr, 12)
            );
            Ok(())
        })
    };
    commands.into_iter().map(run).sum()
}

/// Runs a server until its `client`, which gets the server's output, returns.
pub fn measure_server(
    mut command: Command,
    client: impl FnOnce(&mut ChildStdout) -> Result<()> + Send,
) -> Result<Usage> {
    command.stdout(Stdio::piped());
    observe(command, |mut child| {
        let result = child.stdout.as_mut().context("no output").and_then(client);
        child.kill()?;
        child.wait()?;
        result
    })
}

/// Awaits `work`. Also returns the highest memory in MiB of any process with this `name`, including its descendants.
pub async fn with_peak_of<T>(name: &str, work: impl Future<Output = T>) -> (T, f64) {
    let has_name =
        |pid: &u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|own| own.trim() == name);
    let (mut work, mut peak) = (std::pin::pin!(work), 0.0_f64);
    loop {
        // Reading every process takes a few milliseconds.
        if let Ok(result) = tokio::time::timeout(4 * SAMPLE_INTERVAL, &mut work).await {
            return (result, peak);
        }
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        peak = pids.filter(has_name).map(tree_mebibytes).fold(peak, f64::max);
    }
}

/// Starts `command`, and measures it until `finish` has waited for it.
fn observe(mut command: Command, finish: impl FnOnce(Child) -> Result<()> + Send) -> Result<Usage> {
    ensure!(
        fs::exists("/proc/thread-self/children")?,
        "cannot measure child processes: the kernel lacks CONFIG_PROC_CHILDREN"
    );
    let cpu_before = cpu_seconds_of_children()?;
    let started = Instant::now();
    let child = command.stdin(Stdio::null()).spawn();
    let child = child.with_context(|| format!("cannot run {}", command.get_program().display()))?;

    let mut mebibytes = 0.0_f64;
    let (pid, (sender, finished)) = (child.id(), channel());
    std::thread::scope(|scope| {
        scope.spawn(move || sender.send(finish(child)));
        loop {
            match finished.recv_timeout(SAMPLE_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => mebibytes = mebibytes.max(tree_mebibytes(pid)),
                result => break result?,
            }
        }
    })?;
    Ok(Usage {
        seconds: started.elapsed().as_secs_f64(),
        cpu_seconds: cpu_seconds_of_children()? - cpu_before,
        mebibytes,
    })
}

/// The CPU time of all descendants that have ended: `cutime` and `cstime` in `proc_pid_stat(5)`.
fn cpu_seconds_of_children() -> Result<f64> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let (_, after_name) = stat.rsplit_once(") ").context("/proc/self/stat has no name")?;
    let ticks = after_name.split(' ').skip(13).take(2).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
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
