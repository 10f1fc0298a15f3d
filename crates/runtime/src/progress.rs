//! Holds the latest progress reported by each running backup or restore Job.
//!
//! Reports are accepted only for registered runs and from the namespace of the run's Job, which bounds
//! memory use.

use holdfast_protocol::progress::Progress;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;

struct Run {
    namespace: String,
    latest: Option<Progress>,
}

/// Progress by run ID.
#[derive(Default)]
pub struct ProgressTracker(Mutex<HashMap<String, Run>>);

impl ProgressTracker {
    /// Registers a run. Idempotent.
    pub fn expect(&self, run: &str, namespace: &str) {
        let mut runs = self.runs();
        if !runs.contains_key(run) {
            let fresh = Run {
                namespace: namespace.to_owned(),
                latest: None,
            };
            runs.insert(run.to_owned(), fresh);
        }
    }

    /// Stores a report. Returns false if the run is not registered for this namespace.
    pub fn record(&self, run: &str, namespace: &str, progress: Progress) -> bool {
        match self.runs().get_mut(run) {
            Some(known) if known.namespace == namespace => {
                known.latest = Some(progress);
                true
            }
            Some(_) | None => false,
        }
    }

    /// The latest report.
    #[must_use]
    pub fn of(&self, run: &str) -> Option<Progress> {
        self.runs().get(run).and_then(|run| run.latest)
    }

    /// Unregisters a run.
    pub fn forget(&self, run: &str) {
        self.runs().remove(run);
    }

    fn runs(&self) -> MutexGuard<'_, HashMap<String, Run>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_registered_runs_from_their_namespace() {
        let tracker = ProgressTracker::default();
        let report = Progress {
            bytes_done: 1,
            bytes_total: 2,
        };
        assert!(!tracker.record("run", "a", report));
        tracker.expect("run", "a");
        assert!(!tracker.record("run", "b", report));
        assert_eq!(tracker.of("run"), None);
        assert!(tracker.record("run", "a", report));
        tracker.expect("run", "a");
        assert_eq!(tracker.of("run"), Some(report));
        tracker.forget("run");
        assert_eq!(
            (tracker.of("run"), tracker.record("run", "a", report)),
            (None, false)
        );
    }
}
