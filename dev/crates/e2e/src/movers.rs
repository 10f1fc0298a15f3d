//! Records when the containers of movers (the operator's Jobs) ran, so that tests can detect overlapping
//! operations.
//!
//! The kubelet reports whole seconds, so an overlap shorter than one second may be missed.

use crate::wait::{Poll, TIMEOUT, until};
use anyhow::Result;
use futures::StreamExt;
use holdfast_api::names;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use kube::api::Api;
use kube::runtime::watcher::{self, Event};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::task::JoinHandle;

/// One run of a mover container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoverRun {
    /// Name of its Job.
    pub job: String,
    /// The value of the label [`names::OP_LABEL`].
    pub op: String,
    /// When it started.
    pub from: Timestamp,
    /// When it ended; none while it runs.
    pub to: Option<Timestamp>,
}

impl MoverRun {
    /// Whether the two runs overlap. An unfinished run is open-ended.
    pub fn overlaps(&self, other: &Self) -> bool {
        let starts_before_the_end = |a: &Self, b: &Self| b.to.is_none_or(|end| a.from < end);
        starts_before_the_end(self, other) && starts_before_the_end(other, self)
    }

    fn from_pod(pod: &Pod) -> Option<Self> {
        let label = |key: &str| pod.metadata.labels.as_ref()?.get(key).cloned();
        let statuses = pod.status.as_ref()?.container_statuses.as_ref()?;
        let state = statuses.first()?.state.as_ref()?;
        let (from, to) = match (&state.running, &state.terminated) {
            (Some(running), _) => (running.started_at.as_ref()?, None),
            (None, Some(ended)) => (ended.started_at.as_ref()?, ended.finished_at.as_ref()),
            (None, None) => return None,
        };
        Some(Self {
            job: label("batch.kubernetes.io/job-name")?,
            op: label(names::OP_LABEL)?,
            from: from.0,
            to: to.map(|t| t.0),
        })
    }
}

#[derive(Debug, Default)]
struct Observed {
    run: BTreeMap<String, MoverRun>,
    ready: bool,
}

/// A pod watch, stopped on drop.
#[derive(Debug)]
pub struct Movers {
    seen: Arc<Mutex<Observed>>,
    task: JoinHandle<()>,
}

impl Drop for Movers {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Movers {
    /// Starts to watch the namespace and returns once the first list has arrived.
    pub async fn start(client: &Client, namespace: &str) -> Result<Self> {
        let api: Api<Pod> = Api::namespaced(client.clone(), namespace);
        let seen: Arc<Mutex<Observed>> = Arc::default();
        let config = watcher::Config::default().labels(names::OP_LABEL);
        let shared = Arc::clone(&seen);
        let task = tokio::spawn(async move {
            let mut events = std::pin::pin!(watcher::watcher(api, config));
            while let Some(event) = events.next().await {
                let mut seen = lock(&shared);
                match event {
                    Ok(Event::InitApply(pod) | Event::Apply(pod) | Event::Delete(pod)) => {
                        if let Some(run) = MoverRun::from_pod(&pod) {
                            seen.run.insert(pod.metadata.uid.unwrap_or_default(), run);
                        }
                    }
                    Ok(Event::InitDone) => seen.ready = true,
                    Ok(Event::Init) | Err(_) => {}
                }
            }
        });
        let movers = Self { seen, task };
        until("the watch on pods", TIMEOUT, || async {
            Ok(if lock(&movers.seen).ready {
                Poll::Ready(())
            } else {
                Poll::Pending("no list yet".into())
            })
        })
        .await?;
        Ok(movers)
    }

    /// The runs of an operation, in start order.
    pub fn runs(&self, op: &str) -> Vec<MoverRun> {
        let mut all: Vec<MoverRun> = lock(&self.seen).run.values().cloned().collect();
        all.retain(|run| run.op == op);
        all.sort_by_key(|run| run.from);
        all
    }

    /// Each overlapping pair of a backup and a deletion.
    pub fn backups_overlapping_deletions(&self) -> Vec<(MoverRun, MoverRun)> {
        let batches = self.runs(names::OP_DELETE_BATCH);
        let backups = self.runs(names::OP_BACKUP);
        let pairs = backups.iter().flat_map(|backup| {
            let overlaps = batches.iter().filter(|batch| backup.overlaps(batch));
            overlaps.map(|batch| (backup.clone(), batch.clone()))
        });
        pairs.collect()
    }
}

fn lock(seen: &Mutex<Observed>) -> MutexGuard<'_, Observed> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(from: i64, to: Option<i64>) -> MoverRun {
        let at = |second| Timestamp::from_second(second).expect("a time");
        MoverRun {
            job: "j".into(),
            op: "o".into(),
            from: at(from),
            to: to.map(at),
        }
    }

    #[test]
    fn consecutive_runs_do_not_overlap() {
        let first = run(10, Some(12));
        for (other, overlaps) in [
            (run(11, Some(13)), true),
            (run(9, Some(11)), true),
            (run(11, Some(11)), true),
            (run(8, None), true),
            (run(12, Some(14)), false),
            (run(13, None), false),
            (run(8, Some(10)), false),
        ] {
            assert_eq!(first.overlaps(&other), overlaps, "{other:?}");
            assert_eq!(other.overlaps(&first), overlaps, "{other:?}");
        }
    }
}
