//! Tracks the progress of a wave (a mass deletion of Snapshots) by watching the Snapshots and their delete
//! Jobs.

use crate::jobs::{Watch, revision};
use crate::lab::Lab;
use anyhow::Result;
use futures::StreamExt;
use holdfast_api::{Snapshot, conditions};
use kube::api::{Api, ListParams};
use kube::runtime::watcher::{self, Event};
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::task::JoinHandle;

/// The deletion status of one Snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct DeletionStatus {
    held: bool,
    job: Option<String>,
    recorded: bool,
}

impl DeletionStatus {
    fn from_snapshot(snapshot: &Snapshot) -> Self {
        let status = snapshot.status.clone().unwrap_or_default();
        let deletion = status.deletion.unwrap_or_default();
        Self {
            held: conditions::is_true(&status.conditions, conditions::DELETION_HELD),
            job: deletion.job,
            recorded: deletion.outcome.is_some(),
        }
    }
}

/// The progress of a wave.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// Snapshots in the wave.
    pub members: usize,
    /// Snapshots that still exist.
    pub left: usize,
    /// Snapshots whose deletion is held.
    pub held: usize,
    /// Snapshots assigned to a delete Job.
    pub claimed: usize,
    /// Snapshots with a recorded outcome.
    pub recorded: usize,
    /// Unfinished delete Jobs.
    pub alive: usize,
    /// Finished delete Jobs that still exist.
    pub ended: usize,
}

/// The watch cache, by UID.
#[derive(Default)]
struct Observed {
    statuses: BTreeMap<String, DeletionStatus>,
    /// The cache contents before a relist.
    before: BTreeMap<String, DeletionStatus>,
    gone: BTreeMap<String, u64>,
}

impl Observed {
    fn take(&mut self, event: Event<Snapshot>) {
        match event {
            Event::Init => self.before.append(&mut self.statuses),
            Event::InitApply(s) | Event::Apply(s) => {
                let statuses = DeletionStatus::from_snapshot(&s);
                self.statuses.insert(s.metadata.uid.unwrap_or_default(), statuses);
            }
            Event::InitDone => {
                for uid in mem::take(&mut self.before).into_keys() {
                    if !self.statuses.contains_key(&uid) {
                        self.mark_removed(uid, None);
                    }
                }
            }
            Event::Delete(s) => {
                let uid = s.metadata.uid.clone().unwrap_or_default();
                self.statuses.remove(&uid);
                self.mark_removed(uid, revision(&s));
            }
        }
    }

    fn mark_removed(&mut self, uid: String, revision: Option<u64>) {
        self.gone.entry(uid).or_insert(revision.unwrap_or(u64::MAX));
    }
}

fn lock(seen: &Mutex<Observed>) -> MutexGuard<'_, Observed> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Follows a wave.
pub struct Wave {
    api: Api<Snapshot>,
    members: BTreeSet<String>,
    seen: Arc<Mutex<Observed>>,
    task: JoinHandle<()>,
}

impl Drop for Wave {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Wave {
    /// Starts tracking the deletion of these Snapshots.
    pub fn follow(lab: &Lab, namespace: &str, members: BTreeSet<String>) -> Self {
        let api: Api<Snapshot> = lab.api(namespace);
        let seen: Arc<Mutex<Observed>> = Arc::default();
        let shared = Arc::clone(&seen);
        let watched = api.clone();
        let task = tokio::spawn(async move {
            let mut events = std::pin::pin!(watcher::watcher(watched, watcher::Config::default()));
            while let Some(event) = events.next().await {
                if let Ok(event) = event {
                    lock(&shared).take(event);
                }
            }
        });
        Self {
            api,
            members,
            seen,
            task,
        }
    }

    /// The resourceVersion of each Snapshot's removal, by UID; `u64::MAX` if only a relist showed the removal.
    pub fn gone(&self) -> BTreeMap<String, u64> {
        let mut gone = lock(&self.seen).gone.clone();
        gone.retain(|uid, _| self.members.contains(uid));
        gone
    }

    /// The progress according to the watch cache.
    pub fn seen(&self, jobs: &Watch) -> State {
        let seen = lock(&self.seen);
        self.summarize(
            seen.statuses
                .iter()
                .map(|(uid, statuses)| (uid.as_str(), statuses)),
            jobs,
        )
    }

    /// The progress according to an uncached read.
    pub async fn live(&self, jobs: &Watch) -> Result<State> {
        let all = self.api.list(&ListParams::default()).await?.items;
        let statuses: Vec<(String, DeletionStatus)> = all
            .iter()
            .map(|s| {
                (
                    s.metadata.uid.clone().unwrap_or_default(),
                    DeletionStatus::from_snapshot(s),
                )
            })
            .collect();
        Ok(self.summarize(
            statuses.iter().map(|(uid, statuses)| (uid.as_str(), statuses)),
            jobs,
        ))
    }

    fn summarize<'a>(
        &self,
        statuses: impl Iterator<Item = (&'a str, &'a DeletionStatus)>,
        jobs: &Watch,
    ) -> State {
        let mut state = State {
            members: self.members.len(),
            ..State::default()
        };
        for (_, statuses) in statuses.filter(|(uid, _)| self.members.contains(*uid)) {
            state.left += 1;
            state.held += usize::from(statuses.held);
            state.claimed += usize::from(statuses.job.is_some());
            state.recorded += usize::from(statuses.recorded);
        }
        for batch in jobs.with_member_of(&self.members) {
            state.alive += usize::from(batch.is_alive());
            state.ended += usize::from(batch.ended.is_some() && batch.removed.is_none());
        }
        state
    }
}
