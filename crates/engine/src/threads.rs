//! Runs work that waits for storage on its own threads. The global pool has only one thread for each CPU.

use parking_lot::Mutex;
use rayon::{ThreadPool, ThreadPoolBuilder};
use std::sync::OnceLock;
use std::thread;

/// A pool of threads that start with its first work.
pub(crate) struct Threads {
    count: usize,
    stack_bytes: usize,
    /// `None` if the container limits the number of threads, and the global pool does the work.
    pool: OnceLock<Option<ThreadPool>>,
}

impl Threads {
    pub(crate) fn new(count: usize) -> Self {
        Self {
            count,
            stack_bytes: 2 << 20,
            pool: OnceLock::new(),
        }
    }

    /// Threads that can recurse into the deepest directories. Only the used part of a stack takes memory.
    pub(crate) fn for_recursion(count: usize) -> Self {
        Self {
            stack_bytes: 256 << 20,
            ..Self::new(count)
        }
    }

    /// Runs the parallel iterators of `work` on these threads.
    pub(crate) fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let start = || {
            ThreadPoolBuilder::new()
                .num_threads(self.count)
                .stack_size(self.stack_bytes)
                .build()
                .ok()
        };
        match self.pool.get_or_init(start) {
            Some(pool) => pool.install(work),
            None => work(),
        }
    }
}

/// Runs the parallel iterators of `work` on `count` new threads.
pub(crate) fn with_threads<T: Send>(count: usize, work: impl FnOnce() -> T + Send) -> T {
    Threads::new(count).run(work)
}

/// Calls `first` on this thread while `second` runs on a new one. If the container limits the number of threads, `second`
/// runs afterwards.
pub(crate) fn join<A, B: Send>(first: impl FnOnce() -> A, second: impl FnOnce() -> B + Send) -> (A, B) {
    join_with(thread::Builder::new(), first, second)
}

fn join_with<A, B: Send>(
    builder: thread::Builder,
    first: impl FnOnce() -> A,
    second: impl FnOnce() -> B + Send,
) -> (A, B) {
    // A thread that fails to start drops its closure, so the closure only borrows the work.
    let second = Mutex::new(Some(second));
    let run_second = || second.lock().take().expect("only one thread runs the work")();

    thread::scope(|scope| {
        let started = builder.spawn_scoped(scope, run_second);
        let first = first();
        let second = match started {
            Ok(thread) => thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => run_second(),
        };
        (first, second)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caller_does_the_work_of_a_thread_that_cannot_start() {
        let impossible = thread::Builder::new().stack_size(1 << 60);
        let thread_id = || thread::current().id();

        let (first, second) = join_with(impossible, thread_id, thread_id);

        assert_eq!(first, second);
    }
}
