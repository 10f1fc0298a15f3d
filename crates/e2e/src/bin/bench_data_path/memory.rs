//! Samples the anonymous resident memory of a process or container to find its peak.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Run time and peak memory.
#[derive(Debug, Clone, Copy)]
pub struct Peak {
    pub seconds: f64,
    /// Summed over all processes.
    pub mebibytes: f64,
}

impl Peak {
    pub fn json(self) -> Value {
        json!({ "seconds": self.seconds, "peakMebibytes": self.mebibytes })
    }
}

/// A background memory sampler.
pub struct Watch {
    stop: Arc<AtomicBool>,
    sampler: JoinHandle<u64>,
}

impl Watch {
    /// Samples all processes of a container.
    pub fn container(id: String) -> Self {
        Self::start(move || container_pids(&id))
    }

    /// Samples one process.
    pub fn process(id: u32) -> Self {
        Self::start(move || vec![id])
    }

    fn start(processes: impl Fn() -> Vec<u32> + Send + 'static) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let ended = Arc::clone(&stop);
        let sampler = std::thread::spawn(move || {
            let mut peak = 0;
            while !ended.load(Ordering::Relaxed) {
                peak = peak.max(processes().into_iter().filter_map(resident).sum());
                std::thread::sleep(POLL_INTERVAL);
            }
            peak
        });
        Self { stop, sampler }
    }

    /// Stops sampling and returns the peak in MiB. Fails if no sample was taken.
    pub fn end(self) -> Result<f64> {
        self.stop.store(true, Ordering::Relaxed);
        let peak = self.sampler.join().unwrap_or(0);
        ensure!(peak > 0, "no process found: the cluster must run on this host");
        Ok(peak as f64 / 1024.0)
    }
}

/// RssAnon in KiB.
fn resident(id: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    line.trim().trim_end_matches(" kB").parse().ok()
}

/// Finds a container's processes by cgroup name.
fn container_pids(container: &str) -> Vec<u32> {
    let Ok(all) = fs::read_dir("/proc") else {
        return Vec::new();
    };
    all.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|id: &u32| {
            let groups = fs::read_to_string(format!("/proc/{id}/cgroup")).unwrap_or_default();
            groups.contains(container)
        })
        .collect()
}
