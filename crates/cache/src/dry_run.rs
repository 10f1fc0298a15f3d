//! Prepares a dry run of the operator's decision on pending Snapshot deletions, for the kubectl plugin's
//! previews.
//!
//! The caller fills the cache and lists the objects that it could not read. Running delete Jobs are ignored,
//! so their Snapshots count as pending.

use crate::Cache;
use crate::facts::recorded;
use crate::keys::{ObjectKey, QueueKey, RepositoryKey};
use crate::queue::{self, CacheMisses, Uncached, missing_job};
use crate::views::RepositoryView;
use holdfast_core::deletion::{DeletionQueue, Owner, RepositoryPlan};
use std::collections::BTreeSet;

/// Objects that the caller could not read and that may therefore exist without being cached.
#[derive(Debug, Clone, Default)]
pub struct Unread {
    /// Repository objects.
    pub repositories: BTreeSet<RepositoryKey>,
    /// Policies.
    pub policies: BTreeSet<ObjectKey>,
    /// Schedules.
    pub schedules: BTreeSet<ObjectKey>,
    /// Whether the Jobs could not be read.
    pub jobs: bool,
}

/// Returns the inputs of the deletion decision for one repository.
#[must_use]
pub fn queue(cache: &Cache, operator_namespace: &str, key: &QueueKey, unread: &Unread) -> DeletionQueue {
    let mut misses = CacheMisses {
        repositories: unread.repositories.clone(),
        policies: unread.policies.clone(),
        ..CacheMisses::default()
    };
    if !unread.jobs {
        let pending = cache.pending(key);
        misses.absent_jobs = pending
            .iter()
            .filter_map(|p| missing_job(cache, &p.snapshot))
            .collect();
    }
    let mut queue = queue::queue(cache, operator_namespace, key, &[], &misses, &Uncached::default()).queue;
    for member in queue.members.iter_mut().chain(&mut queue.without_repository) {
        let view = cache.snapshot(&ObjectKey::new(&member.namespace, &member.name));
        let owner = view.as_ref().and_then(|view| view.schedule_owner());
        if owner.is_some_and(|(_, name)| {
            unread
                .schedules
                .contains(&ObjectKey::new(&member.namespace, name))
        }) {
            member.owner = Owner::Unknown;
        }
    }
    queue
}

/// Updates `view` with the acknowledgement and hold that the operator would record for `plan`.
pub fn record(view: &mut RepositoryView, plan: &RepositoryPlan) {
    view.status.deletion_protection = Some(recorded(view.protection(), plan));
}
