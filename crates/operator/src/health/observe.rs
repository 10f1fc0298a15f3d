//! Collects the facts about a PVC that do not depend on a policy.

use super::acceptance;
use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::cache::recycle_bin::policy_key;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, Term, health};
use holdfast_api::Restore;
use holdfast_api::health::PvcHealth;
use holdfast_api::restore::RestorePhase;
use holdfast_core::health::{Evidence, Facts};
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use kube::ResourceExt as _;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A PVC, which may not exist, with its Snapshots in all repositories.
pub struct Pvc {
    pub key: ObjectKey,
    pub state: Option<Arc<health::PvcState>>,
    pub snapshots: Vec<Arc<SnapshotView>>,
}

impl Pvc {
    pub fn read(cache: &Cache, key: ObjectKey) -> Self {
        let snapshots = cache.snapshots_of_pvc(&key, &BTreeSet::new());
        Self::new(cache, key, snapshots)
    }

    /// Keeps only [`health::newest_and_accepting`], which is enough to copy an acceptance but not to evaluate the PVC.
    pub fn read_newest(cache: &Cache, key: ObjectKey) -> Self {
        let all = cache.iter_snapshots([Term::Pvc(&key.namespace, &key.name)].into());
        let snapshots = health::newest_and_accepting(all);
        Self::new(cache, key, snapshots)
    }

    /// Reuses the Snapshots of `policy`, which the caller has `decoded`. Leaves out those of the `others`, unless they
    /// accept a loss.
    pub fn read_for_policy(
        cache: &Cache,
        key: ObjectKey,
        policy: &ObjectKey,
        decoded: &[Arc<SnapshotView>],
        others: &BTreeSet<ObjectKey>,
    ) -> Self {
        let mut skipped = others.clone();
        skipped.insert(policy.clone());
        let mut snapshots = cache.snapshots_of_pvc(&key, &skipped);
        snapshots.retain(|view| view.policy().as_ref() != Some(policy));

        let of_pvc = decoded
            .iter()
            .filter(|view| view.pvc() == Some(key.name.as_str()));
        snapshots.extend(of_pvc.cloned());
        snapshots.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));

        Self::new(cache, key, snapshots)
    }

    fn new(cache: &Cache, key: ObjectKey, snapshots: Vec<Arc<SnapshotView>>) -> Self {
        Self {
            state: cache.pvc(&key),
            snapshots,
            key,
        }
    }

    /// The policy that reports a PVC which no policy names or selects: the last one that backed it up and still exists.
    pub fn former_policy(&self, cache: &Cache) -> Option<ObjectKey> {
        let backups = self.snapshots.iter().filter(|view| view.snapshot_id().is_some());
        let policies = backups.filter_map(|view| Some((view.started_at(), view.policy()?)));
        let (_, last) = policies.filter(|(_, key)| policy_exists(cache, key)).max()?;
        Some(last)
    }

    /// The facts from the backups whose policy and repository are `relevant`. `previous` is the last result.
    pub fn facts(
        &self,
        cache: &Cache,
        repository: Option<&RepositoryView>,
        relevant: impl Fn(Option<ObjectKey>, Option<RepositoryKey>) -> bool,
        previous: Option<&PvcHealth>,
        now: Timestamp,
    ) -> Facts {
        let snapshots: Vec<_> = self
            .snapshots
            .iter()
            .filter(|view| relevant(view.policy(), view.recorded_repository()))
            .cloned()
            .collect();
        let mut binned = cache.bin_entries_deleted_from(&self.key);
        binned.retain(|entry| {
            relevant(
                policy_key(entry),
                keys::resolve(entry.repository(), &self.key.namespace),
            )
        });
        let mut facts = health::facts(
            self.state.as_deref(),
            &snapshots,
            binned.iter().map(Arc::as_ref),
            now,
        );
        facts.is_terminating = cache.terminating_volume(&self.key).is_some();

        facts.accepted_before = health::acceptance(self.state.as_deref(), &self.snapshots, now)
            .max(repository.and_then(|view| acceptance::stored(view, &self.key)));
        // Nothing records when a PVC was deleted, so the time comes from the previous result.
        let missing = previous.and_then(|entry| entry.problem(Reason::PvcMissing));
        facts.missing_since = facts.missing_since.or(missing.map(|problem| problem.since));

        for restore in cache.restores_into(&self.key) {
            if restore.filled_pvc() == Some(&self.key.name) && is_active(&restore) {
                add_active_restore(&mut facts, &restore, now);
            }
        }

        facts
    }
}

/// Updates the evidence of an unfinished restore for a Restore that is still filling the PVC.
fn add_active_restore(facts: &mut Facts, restore: &Restore, now: Timestamp) {
    let created = restore.creation_timestamp().map_or(now, |time| time.0);
    let name = restore.metadata.name.clone();
    let failure = restore
        .status
        .as_ref()
        .and_then(|status| status.retried_failure.as_ref());

    // A restore that is going well is no problem, but it does not yet repair what an earlier one left.
    facts
        .unfinished_restore
        .take_if(|unfinished| unfinished.restore == name && unfinished.since >= created);
    if let Some(failure) = failure {
        facts.unfinished_restore = Some(Evidence {
            cause: Reason::parse(&failure.class),
            restore: name,
            ..Evidence::since(created)
        });
    }
}

fn policy_exists(cache: &Cache, key: &ObjectKey) -> bool {
    cache
        .policy(key)
        .is_some_and(|policy| policy.metadata.deletion_timestamp.is_none())
}

fn is_active(restore: &Restore) -> bool {
    let phase = restore.status.as_ref().and_then(|status| status.phase);
    restore.metadata.deletion_timestamp.is_none()
        && !matches!(phase, Some(RestorePhase::Completed | RestorePhase::Failed))
}
