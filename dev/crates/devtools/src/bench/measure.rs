//! Measures the memory and CPU use of a process.

use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::Process;

/// The highest resident memory of a process since it started, in MiB.
pub fn peak_mebibytes(pid: u32) -> Result<f64> {
    proc_mebibytes(&format!("/proc/{pid}/status"), "VmHWM:")
}

/// Reads a line such as `VmRSS: 1024 kB` from a file in `/proc`, in MiB.
pub fn proc_mebibytes(file: &str, key: &str) -> Result<f64> {
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {file}"))?;
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(key)?.strip_suffix(" kB"));
    Ok(value
        .with_context(|| format!("{file} has no {key}"))?
        .trim()
        .parse::<f64>()?
        / 1024.0)
}

/// The percentage of one core that a process uses during the next second.
pub async fn cpu_percent(pid: u32) -> Result<u64> {
    let gone = || format!("process {pid} is not running");
    let process = Process::observe("measured", pid.try_into()?).with_context(gone)?;
    let read = || process.cpu_ticks().with_context(gone);
    let before = read()?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    Ok(read()? - before)
}
