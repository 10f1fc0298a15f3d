//! Lets the reconciles of one namespace compute on only one thread at a time, so that the other namespaces keep a
//! thread (`docs/design/runtime.md#tenant-isolation`).

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::task::Poll;

/// One lock for each namespace that has a reconcile in progress.
#[derive(Default)]
pub struct Turns(Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>);

impl Turns {
    /// Runs `reconcile`, and holds the namespace's lock during each poll. Reconciles still wait for I/O concurrently.
    pub async fn run<F: Future + Unpin>(&self, namespace: &str, mut reconcile: F) -> F::Output {
        let lock = {
            let mut locks = self.0.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(namespace.to_owned()).or_default())
        };

        loop {
            let turn = lock.lock().await;
            // Tokio runs a task that a lock has woken ahead of all others, and without checking for I/O and timers.
            tokio::task::yield_now().await;
            if let Poll::Ready(output) = futures::poll!(&mut reconcile) {
                return output;
            }

            drop(turn);
            futures::pending!();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use std::future::ready;
    use std::pin::pin;

    /// Whether a reconcile of the namespace could run now.
    fn can_run(turns: &Turns, namespace: &str) -> bool {
        let mut run = pin!(turns.run(namespace, ready(())));
        (0..10).any(|_| run.as_mut().now_or_never().is_some())
    }

    #[tokio::test]
    async fn a_computing_reconcile_excludes_only_its_own_namespace() {
        let turns = Turns::default();
        let computing = pin!(async { ["a", "b"].map(|namespace| can_run(&turns, namespace)) });

        assert_eq!(turns.run("a", computing).await, [false, true]);
    }

    #[tokio::test]
    async fn a_waiting_reconcile_excludes_no_other() {
        let turns = Turns::default();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let send = pin!(async { sender.send(()) });

        let results = tokio::join!(turns.run("a", receiver), turns.run("a", send));
        assert_eq!(results, (Ok(()), Ok(())));
    }
}
