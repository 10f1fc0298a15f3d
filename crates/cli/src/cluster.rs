//! An in-memory copy of the cluster's backup objects, used to preview deletions with the operator's own
//! decision code.
//!
//! Objects that the user cannot read are listed in [`Cluster::unread`] or mentioned in a note.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotSchedule, names};
use holdfast_cache::dry_run::{self, Unread};
use holdfast_cache::keys::QueueKey;
use holdfast_cache::views::{JobView, RepositoryView, SnapshotView};
use holdfast_cache::{Cache, Change, Kind, NamespaceView, Observed};
use holdfast_core::deletion::{Decision, DeletionQueue, Plan, RepositoryPlan, Settings, wave};
use jiff::{SignedDuration, Timestamp};

/// The objects that deletion and retention decisions depend on.
#[derive(Debug, Clone, Default)]
pub struct Cluster {
    /// Repository objects of both kinds.
    pub repositories: Vec<RepositoryView>,
    /// SnapshotPolicies.
    pub policies: Vec<SnapshotPolicy>,
    /// SnapshotSchedules.
    pub schedules: Vec<SnapshotSchedule>,
    /// Snapshots.
    pub snapshots: Vec<Snapshot>,
    /// Jobs managed by Holdfast.
    pub jobs: Vec<JobView>,
    /// Namespaces, and whether each is being deleted.
    pub namespaces: BTreeMap<String, bool>,
    /// Objects that could not be read.
    pub unread: Unread,
    /// The namespaces whose Snapshots were read; `None` means all.
    pub only: Option<BTreeSet<String>>,
    /// The operator's namespace.
    pub operator_namespace: String,
    /// The operator's namespace could not be read and is assumed to be active.
    pub operator_namespace_assumed: bool,
    /// `deletions.paused`; `None` if unreadable.
    pub paused: Option<bool>,
    /// Warnings about incomplete data.
    pub notes: Vec<String>,
}

/// A deletion queue and its predicted plan.
pub struct Prediction {
    /// The decision's inputs.
    pub queue: DeletionQueue,
    /// The decision.
    pub plan: Plan,
    /// The queue's recovery window; 0 if it has no recycle bin.
    pub window: SignedDuration,
}

impl Prediction {
    /// The plan of the repository object that `decision` belongs to.
    pub fn plan_of(&self, decision: &Decision) -> Option<&RepositoryPlan> {
        let mut plans = self.plan.repositories.iter();
        plans.find(|plan| Some(&plan.key) == decision.repository.as_ref())
    }
}

impl Cluster {
    /// Predicts the plan of every deletion queue after the quiet window, assuming no other changes.
    pub fn predict(&self, now: Timestamp) -> Result<Vec<Prediction>> {
        let window = Settings::default().quiet_window + SignedDuration::from_secs(1);
        self.decide(now, now.checked_add(window).unwrap_or(now))
    }

    /// Plans at time `at`, with all pending deletions first seen at `now`.
    fn decide(&self, now: Timestamp, at: Timestamp) -> Result<Vec<Prediction>> {
        let cache = self.cache(now)?;
        let settings = Settings {
            paused: self.paused.unwrap_or(false),
            default_threshold: names::DEFAULT_THRESHOLD,
            ..Settings::default()
        };
        let keys: BTreeSet<QueueKey> = self
            .repositories
            .iter()
            .map(|repository| cache.queue_of(&repository.key))
            .chain([QueueKey::Unresolved])
            .collect();
        Ok(keys
            .into_iter()
            .map(|key| {
                let queue = dry_run::queue(&cache, &self.operator_namespace, &key, &self.unread);
                let settings = Settings {
                    default_recovery_window: recovery_window(&cache, &key),
                    ..settings
                };
                let plan = wave(&queue, &settings, at);
                let window = settings.recovery_window(&queue.repositories);
                Prediction { queue, plan, window }
            })
            .collect())
    }

    /// Applies the status updates that the operator would have made by `now`, so that existing
    /// acknowledgements do not cover later deletions.
    pub fn record(&mut self, now: Timestamp) -> Result<()> {
        for prediction in self.decide(now, now)? {
            for plan in &prediction.plan.repositories {
                for view in self.repositories.iter_mut().filter(|view| view.key == plan.key) {
                    dry_run::record(view, plan);
                }
            }
        }
        Ok(())
    }

    /// Builds a synced operator cache from these objects.
    pub fn cache(&self, now: Timestamp) -> Result<Arc<Cache>> {
        let cache = Cache::new();
        let set = |observed| {
            cache.apply(Change::Set(observed), now);
        };
        for kind in Kind::ALL {
            cache.apply(Change::ListBegins(kind), now);
        }
        for (name, terminating) in &self.namespaces {
            let view = NamespaceView {
                terminating: *terminating,
                labels: BTreeMap::new(),
            };
            set(Observed::Namespace(name.clone(), view));
        }
        for view in &self.repositories {
            set(Observed::Repository(Box::new(view.clone())));
        }
        for policy in &self.policies {
            set(Observed::Policy(Box::new(policy.clone())));
        }
        for schedule in &self.schedules {
            set(Observed::Schedule(Box::new(schedule.clone())));
        }
        for job in &self.jobs {
            set(Observed::Job(Box::new(job.clone())));
        }
        for snapshot in &self.snapshots {
            set(Observed::Snapshot(Box::new(view_of(snapshot)?)));
        }
        for kind in Kind::ALL {
            cache.apply(Change::ListEnds(kind), now);
        }
        Ok(cache)
    }

    /// Whether unreadable Snapshots may count toward this queue's threshold: only some namespaces were read
    /// and the queue includes a ClusterRepository.
    pub fn has_partial_view(&self, prediction: &Prediction) -> bool {
        let mut repositories = prediction.plan.repositories.iter();
        self.only.is_some() && repositories.any(|plan| plan.key.namespace().is_none())
    }
}

/// The recovery window that the operator reports for a physical repository, which includes the chart's default.
pub fn recovery_window(cache: &Cache, key: &QueueKey) -> SignedDuration {
    let objects = cache.repositories_of(key);
    objects
        .iter()
        .map(|view| view.reported_window())
        .max()
        .unwrap_or_default()
}

/// Converts a Snapshot to the operator's cached representation.
pub fn view_of(snapshot: &Snapshot) -> Result<SnapshotView> {
    serde_json::to_value(snapshot)
        .and_then(serde_json::from_value)
        .context("cannot decode a Snapshot; check that the plugin and the operator have the same version")
}
