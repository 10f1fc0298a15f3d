//! Decides whether the container has enough memory to run kopia processes at the same time.

use std::fs;
use std::path::Path;
use std::thread;

const CGROUP: &str = "/sys/fs/cgroup";
/// For cgroup v2 and v1: the file with the limit, the file with the statistics, and the start of its line that counts
/// the memory that the kernel cannot reclaim.
const SOURCES: [(&str, &str, &str); 2] = [
    ("memory.max", "memory.stat", "anon "),
    ("memory/memory.limit_in_bytes", "memory/memory.stat", "total_rss "),
];
/// A process that loads the manifests or walks a snapshot of 100,000 files needs less than half of this.
const TWO_PROCESSES: u64 = 384 << 20;

/// Whether the container can allocate `bytes` more. True if it has no limit.
pub(super) fn is_available(bytes: u64) -> bool {
    available(Path::new(CGROUP)).is_none_or(|available| available >= bytes)
}

fn available(cgroup: &Path) -> Option<u64> {
    SOURCES.into_iter().find_map(|(limit, statistics, label)| {
        let read = |name: &str| fs::read_to_string(cgroup.join(name)).ok();
        let limit: u64 = read(limit)?.trim().parse().ok()?;
        let statistics = read(statistics)?;
        let used = statistics.lines().find_map(|line| line.strip_prefix(label))?;
        Some(limit.saturating_sub(used.parse::<u64>().ok()?))
    })
}

/// Calls two functions that each run kopia: concurrently if memory allows, otherwise in order.
pub(super) fn join<A, B: Send>(first: impl FnOnce() -> A, second: impl FnOnce() -> B + Send) -> (A, B) {
    if !is_available(TWO_PROCESSES) {
        return (first(), second());
    }
    thread::scope(|scope| {
        let second = scope.spawn(second);
        let first = first();
        match second.join() {
            Ok(second) => (first, second),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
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
