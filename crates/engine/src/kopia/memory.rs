//! Decides whether the container has enough memory to run kopia processes at the same time.

use crate::threads;
use std::fs;
use std::path::Path;

const CGROUP: &str = "/sys/fs/cgroup";

/// Where one version of cgroups reports memory.
struct MemoryFiles {
    limit: &'static str,
    statistics: &'static str,
    /// The start of the line in `statistics` that counts the memory that the kernel cannot reclaim.
    used_label: &'static str,
}

const CGROUP_V2: MemoryFiles = MemoryFiles {
    limit: "memory.max",
    statistics: "memory.stat",
    used_label: "anon ",
};
const CGROUP_V1: MemoryFiles = MemoryFiles {
    limit: "memory/memory.limit_in_bytes",
    statistics: "memory/memory.stat",
    used_label: "total_rss ",
};

/// A process that loads the manifests or walks a snapshot of 100,000 files needs less than half of this.
const TWO_PROCESSES_BYTES: u64 = 384 << 20;

/// Whether the container can allocate `bytes` more. True if it has no limit.
pub(super) fn is_available(bytes: u64) -> bool {
    available(Path::new(CGROUP)).is_none_or(|available| available >= bytes)
}

fn available(cgroup: &Path) -> Option<u64> {
    [CGROUP_V2, CGROUP_V1].into_iter().find_map(|files| {
        let limit: u64 = fs::read_to_string(cgroup.join(files.limit))
            .ok()?
            .trim()
            .parse()
            .ok()?;
        let statistics = fs::read_to_string(cgroup.join(files.statistics)).ok()?;
        let used = statistics
            .lines()
            .find_map(|line| line.strip_prefix(files.used_label))?;
        Some(limit.saturating_sub(used.parse::<u64>().ok()?))
    })
}

/// Calls two functions that each run kopia: concurrently if memory allows, otherwise in order.
pub(super) fn join<A, B: Send>(first: impl FnOnce() -> A, second: impl FnOnce() -> B + Send) -> (A, B) {
    if !is_available(TWO_PROCESSES_BYTES) {
        return (first(), second());
    }
    threads::join(first, second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_cache_counts_as_available() -> std::io::Result<()> {
        let cgroup = tempfile::tempdir()?;
        let cgroup = cgroup.path();
        assert_eq!(available(cgroup), None);
        fs::write(cgroup.join("memory.stat"), "anon_thp 7\nanon 100\nfile 900\n")?;
        for (limit, expected) in [("1000\n", Some(900)), ("50\n", Some(0)), ("max\n", None)] {
            fs::write(cgroup.join("memory.max"), limit)?;
            assert_eq!(available(cgroup), expected, "{limit}");
        }
        Ok(())
    }
}
