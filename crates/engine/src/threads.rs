//! Runs work that waits for storage on its own threads.

/// Runs the parallel iterators of `work` on `count` threads. The global pool has one thread for each CPU, but these threads
/// wait for the storage.
pub(crate) fn with_threads<T: Send>(count: usize, work: impl FnOnce() -> T + Send) -> T {
    match rayon::ThreadPoolBuilder::new().num_threads(count).build() {
        Ok(pool) => pool.install(work),
        // The container may limit the number of threads.
        Err(_) => work(),
    }
}
