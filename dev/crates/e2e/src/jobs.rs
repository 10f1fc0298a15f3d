//! Watches the operator's delete Jobs, so that tests can assert which Snapshots each Job covered and how many
//! Jobs ran concurrently.
//!
//! A Job could be missed while the watch restarts, so restarts are counted.

use crate::wait::{TIMEOUT, eventually};
use anyhow::Result;
use futures::StreamExt;
use holdfast_api::names;
use k8s_openapi::api::batch::v1::Job;
use kube::Client;
use kube::api::Api;
use kube::runtime::watcher::{self, Event};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::task::JoinHandle;

/// One batch delete Job.
#[derive(Debug, Clone)]
pub struct Batch {
    pub name: String,
    /// UIDs of the Snapshots that the Job deletes.
    pub members: BTreeSet<String>,
    /// The Job's `creationTimestamp`, in whole seconds.
    pub created: Option<jiff::Timestamp>,
    /// When the Job was first observed.
    pub seen: Instant,
    /// When the Job was observed to finish.
    pub ended: Option<Instant>,
    /// The resourceVersion at which the Job finished.
    pub ended_revision: Option<u64>,
    pub succeeded: bool,
    /// When the Job's deletion was observed.
    pub removed: Option<Instant>,
    /// Whether the Job has had a pod.
    pub started: bool,
    /// Whether the Job is terminating, and has no active pod.
    stopped: bool,
}

impl Batch {
    /// Neither ended, stopped nor removed.
    pub fn is_alive(&self) -> bool {
        self.ended.is_none() && !self.stopped && self.removed.is_none()
    }
}

#[derive(Debug, Default)]
struct Observed {
    batches: BTreeMap<String, Batch>,
    peak: usize,
    interruptions: usize,
    ready: bool,
}

/// A Job watch, stopped on drop.
#[derive(Debug)]
pub struct Watch {
    seen: Arc<Mutex<Observed>>,
    task: JoinHandle<()>,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Watch {
    /// Starts to watch the namespace and returns once the first list has arrived.
    pub async fn start(client: &Client, namespace: &str) -> Result<Self> {
        Self::follow(Api::namespaced(client.clone(), namespace), names::OP_DELETE_BATCH).await
    }

    /// Watches all namespaces.
    pub async fn everywhere(client: &Client) -> Result<Self> {
        Self::follow(Api::all(client.clone()), names::OP_DELETE_BATCH).await
    }

    /// Watches the namespace's catalog scan Jobs instead.
    pub async fn listings(client: &Client, namespace: &str) -> Result<Self> {
        Self::follow(Api::namespaced(client.clone(), namespace), names::OP_LIST).await
    }

    /// Watches the lookup and restore Jobs instead.
    pub async fn restores(api: Api<Job>) -> Result<Self> {
        Self::follow(api, &[names::OP_RESOLVE, names::OP_RESTORE].join(",")).await
    }

    async fn follow(api: Api<Job>, op: &str) -> Result<Self> {
        let seen: Arc<Mutex<Observed>> = Arc::default();
        let config = watcher::Config::default().labels(&format!("{} in ({op})", names::OP_LABEL));
        let shared = Arc::clone(&seen);
        let task = tokio::spawn(async move {
            let mut events = std::pin::pin!(watcher::watcher(api, config));
            let mut listed = BTreeSet::new();
            while let Some(event) = events.next().await {
                let mut seen = lock(&shared);
                match event {
                    Ok(Event::Init) => listed.clear(),
                    Ok(Event::InitApply(job)) => {
                        listed.insert(job.metadata.uid.clone().unwrap_or_default());
                        seen.apply(&job);
                    }
                    Ok(Event::InitDone) => {
                        let now = Instant::now();
                        for (uid, batch) in &mut seen.batches {
                            if !listed.contains(uid) {
                                batch.removed.get_or_insert(now);
                            }
                        }
                        seen.ready = true;
                    }
                    Ok(Event::Apply(job)) => seen.apply(&job),
                    Ok(Event::Delete(job)) => {
                        seen.apply(&job);
                        let uid = job.metadata.uid.clone().unwrap_or_default();
                        if let Some(batch) = seen.batches.get_mut(&uid) {
                            batch.removed.get_or_insert_with(Instant::now);
                        }
                    }
                    Err(_) => seen.interruptions += 1,
                }
                seen.count();
            }
        });
        let watch = Self { seen, task };
        let ready = || async {
            let ready = lock(&watch.seen).ready;
            Ok(if ready {
                crate::Poll::Ready(())
            } else {
                crate::Poll::Pending("no list yet".into())
            })
        };
        crate::until("the watch on Jobs", TIMEOUT, ready).await?;
        Ok(watch)
    }

    /// Every Job seen so far, oldest first.
    pub fn all(&self) -> Vec<Batch> {
        let mut all: Vec<Batch> = lock(&self.seen).batches.values().cloned().collect();
        all.sort_by_key(|b| b.seen);
        all
    }

    /// Waits until the watch has delivered the end of every Job seen so far.
    pub async fn wait_idle(&self) -> Result<()> {
        eventually("every Job to end", || async {
            let alive = self.all().into_iter().find(Batch::is_alive);
            anyhow::ensure!(alive.is_none(), "{alive:?}");
            Ok(())
        })
        .await
    }

    /// The Jobs that cover any of `uids`.
    pub fn with_member_of(&self, uids: &BTreeSet<String>) -> Vec<Batch> {
        let all = self.all();
        all.into_iter().filter(|b| !b.members.is_disjoint(uids)).collect()
    }

    /// The peak number of concurrent Jobs.
    pub fn peak(&self) -> usize {
        lock(&self.seen).peak
    }

    /// The number of watch restarts.
    pub fn interruptions(&self) -> usize {
        lock(&self.seen).interruptions
    }
}

/// An object's resourceVersion as a number, which orders the changes of all kinds that share an etcd cluster.
pub(crate) fn revision(object: &impl kube::Resource) -> Option<u64> {
    object.meta().resource_version.as_ref()?.parse().ok()
}

fn lock(seen: &Mutex<Observed>) -> MutexGuard<'_, Observed> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Observed {
    fn apply(&mut self, job: &Job) {
        let metadata = &job.metadata;
        let members = metadata
            .annotations
            .as_ref()
            .and_then(|a| a.get(names::DELETE_MEMBERS));
        let status = job.status.clone().unwrap_or_default();
        let conditions = status.conditions.unwrap_or_default();
        let has = |kind: &str| conditions.iter().any(|c| c.type_ == kind && c.status == "True");
        let batch = self
            .batches
            .entry(metadata.uid.clone().unwrap_or_default())
            .or_insert_with(|| Batch {
                name: metadata.name.clone().unwrap_or_default(),
                members: members
                    .map(|m| {
                        m.split(',')
                            .filter(|u| !u.is_empty())
                            .map(str::to_owned)
                            .collect()
                    })
                    .unwrap_or_default(),
                created: metadata.creation_timestamp.as_ref().map(|time| time.0),
                seen: Instant::now(),
                ended: None,
                ended_revision: None,
                succeeded: false,
                removed: None,
                started: false,
                stopped: false,
            });
        if has("Complete") || has("Failed") {
            batch.ended.get_or_insert_with(Instant::now);
            batch.ended_revision = batch.ended_revision.or(revision(job));
            batch.succeeded = has("Complete");
        }
        let pods = status.active.unwrap_or(0) + status.succeeded.unwrap_or(0) + status.failed.unwrap_or(0);
        batch.started |= pods > 0;

        // The operator deletes a restore's Job once the mover has reported its result, so the Job may never complete.
        batch.stopped = metadata.deletion_timestamp.is_some() && status.active.unwrap_or(0) == 0;
    }

    fn count(&mut self) {
        let alive = self.batches.values().filter(|b| b.is_alive()).count();
        self.peak = self.peak.max(alive);
    }
}
