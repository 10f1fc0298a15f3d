//! Runs work that waits for storage on its own threads. The global pool has only one thread for each CPU.

use rayon::{ThreadPool, ThreadPoolBuilder};

/// A pool of threads. It is `None` if the container limits the number of threads, and the global pool does the work.
pub(crate) struct Threads(Option<ThreadPool>);

impl Threads {
    pub(crate) fn new(count: usize) -> Self {
        Self(ThreadPoolBuilder::new().num_threads(count).build().ok())
    }

    /// Runs the parallel iterators of `work` on these threads.
    pub(crate) fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        match &self.0 {
            Some(pool) => pool.install(work),
            None => work(),
        }
    }
}

/// Runs the parallel iterators of `work` on `count` new threads.
pub(crate) fn with_threads<T: Send>(count: usize, work: impl FnOnce() -> T + Send) -> T {
    Threads::new(count).run(work)
}
