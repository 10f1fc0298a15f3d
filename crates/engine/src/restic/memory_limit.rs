//! Limits the memory that a Restic restore uses for pack data.
//!
//! rustic reads twenty packs at once, which can exceed the pod's memory limit. This backend wrapper blocks
//! reads while more than [`BUDGET_BYTES`] bytes (or one larger pack) are read but not yet written.
//!
//! The limit is approximate: it counts compressed bytes and resets after [`STALL_TIMEOUT`] without progress. The
//! container image sets `MALLOC_ARENA_MAX` so that threads reuse each other's freed memory.

use super::outage::Outage;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use rustic_core::{BytesList, FileType, Id, ReadBackend, RusticResult, WriteBackend};
use std::sync::Arc;
use std::time::Duration;

/// The most pack data that a restore holds in memory.
const BUDGET_BYTES: u64 = 96 << 20;
/// After this long without progress, unwritten bytes are assumed to be unused gaps between blobs.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Usage {
    /// Read but not yet decoded.
    read: u64,
    /// Decoded but not yet reported as written.
    unwritten: u64,
}

/// Tracks the pack bytes that a restore holds in memory.
#[derive(Debug, Default)]
pub(super) struct MemoryBudget {
    usage: Mutex<Usage>,
    changed: Condvar,
}

impl MemoryBudget {
    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock()
    }

    fn acquire(&self, bytes: u64, stall_timeout: Duration) {
        let mut usage = self.usage();
        while usage.read + usage.unwritten > 0 && usage.read + usage.unwritten + bytes > BUDGET_BYTES {
            let _idle = crate::activity::Idle::current_thread();
            if self.changed.wait_for(&mut usage, stall_timeout).timed_out() {
                usage.unwritten = 0;
            }
        }
        usage.read += bytes;
    }

    fn decoded(&self, bytes: u64) {
        let mut usage = self.usage();
        usage.read = usage.read.saturating_sub(bytes);
        usage.unwritten += bytes;
        self.changed.notify_all();
    }

    /// Releases all decoded bytes, after a read whose data rustic will not report as written.
    pub(super) fn release_unwritten(&self) {
        self.written(u64::MAX);
    }

    /// Releases bytes that were written to the target.
    pub(super) fn written(&self, bytes: u64) {
        let mut usage = self.usage();
        usage.unwritten = usage.unwritten.saturating_sub(bytes);
        self.changed.notify_all();
    }
}

/// Pack data that counts as decoded once rustic drops it.
struct Part {
    bytes: Bytes,
    budget: Arc<MemoryBudget>,
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        self.budget.decoded(self.bytes.len() as u64);
    }
}

/// A backend whose pack reads wait for the memory budget.
#[derive(Debug)]
pub(super) struct Throttled {
    pub(super) inner: Arc<dyn WriteBackend>,
    pub(super) budget: Arc<MemoryBudget>,
    /// `None` reports each failed read at once, and still tries the next.
    pub(super) outage: Option<Arc<Outage>>,
}

impl ReadBackend for Throttled {
    fn location(&self) -> String {
        self.inner.location()
    }

    fn list_with_size(&self, tpe: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.inner.list_with_size(tpe)
    }

    fn read_full(&self, tpe: FileType, id: &Id) -> RusticResult<Bytes> {
        self.inner.read_full(tpe, id)
    }

    fn read_partial(
        &self,
        tpe: FileType,
        id: &Id,
        cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let read_once = || self.inner.read_partial(tpe, id, cacheable, offset, length);
        let read = || match &self.outage {
            Some(outage) => outage.retry(read_once),
            None => read_once(),
        };

        // Cacheable reads are trees, which are never written to the target.
        if tpe != FileType::Pack || cacheable {
            return read();
        }

        self.budget.acquire(length.into(), STALL_TIMEOUT);
        match read() {
            Ok(bytes) if bytes.len() as u64 == u64::from(length) => Ok(Bytes::from_owner(Part {
                bytes,
                budget: Arc::clone(&self.budget),
            })),
            other => {
                self.budget.decoded(length.into());
                self.budget.written(length.into());
                other
            }
        }
    }

    fn warmup_path(&self, tpe: FileType, id: &Id) -> String {
        self.inner.warmup_path(tpe, id)
    }
}

impl WriteBackend for Throttled {
    fn create(&self) -> RusticResult<()> {
        self.inner.create()
    }

    fn write_bytes(&self, tpe: FileType, id: &Id, cacheable: bool, content: BytesList) -> RusticResult<()> {
        self.inner.write_bytes(tpe, id, cacheable, content)
    }

    fn remove(&self, tpe: FileType, id: &Id, cacheable: bool) -> RusticResult<()> {
        self.inner.remove(tpe, id, cacheable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Instant;

    /// Simulates rustic's twenty readers and a slow target.
    #[test]
    fn buffered_bytes_stay_within_budget() {
        const PACK: u64 = 32 << 20;
        let budget = MemoryBudget::default();
        let now = AtomicU64::new(0);
        let peak = AtomicU64::new(0);
        let acquired = AtomicU64::new(0);
        let first_two_readers = Barrier::new(2);

        std::thread::scope(|scope| {
            for _ in 0..20 {
                scope.spawn(|| {
                    for _ in 0..3 {
                        budget.acquire(PACK, Duration::MAX);
                        let usage = now.fetch_add(PACK, Ordering::SeqCst) + PACK;
                        peak.fetch_max(usage, Ordering::SeqCst);
                        if acquired.fetch_add(1, Ordering::SeqCst) < 2 {
                            first_two_readers.wait();
                        }

                        budget.decoded(PACK);
                        for _ in 0..8 {
                            std::thread::sleep(Duration::from_millis(1));
                            now.fetch_sub(PACK / 8, Ordering::SeqCst);
                            budget.written(PACK / 8);
                        }
                    }
                });
            }
        });
        let peak = peak.load(Ordering::SeqCst);
        assert!((2 * PACK..=BUDGET_BYTES).contains(&peak), "{peak}");
        let usage = budget.usage();
        assert_eq!((usage.read, usage.unwritten), (0, 0));
    }

    #[test]
    fn oversized_pack_and_gaps_do_not_deadlock() {
        let budget = MemoryBudget::default();
        budget.acquire(BUDGET_BYTES * 2, Duration::MAX);
        budget.decoded(BUDGET_BYTES * 2);
        // Only one byte of the pack was needed.
        budget.written(1);

        let stall_timeout = Duration::from_millis(50);
        let started = Instant::now();
        budget.acquire(BUDGET_BYTES, stall_timeout);
        assert!(started.elapsed() >= stall_timeout);
        let usage = budget.usage();
        assert_eq!((usage.read, usage.unwritten), (BUDGET_BYTES, 0));
    }
}
