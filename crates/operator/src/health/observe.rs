//! Collects the facts about a PVC that do not depend on a policy.

use super::acceptance;
use crate::cache::keys::ObjectKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, Term, health};
use holdfast_api::Restore;
use holdfast_api::health::PvcHealth;
use holdfast_api::restore::RestorePhase;
use holdfast_core::health::{Evidence, Facts, evaluate};
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use kube::ResourceExt as _;
use std::sync::Arc;

/// A PVC, which may not exist, with its Snapshots in all repositories.
pub struct Pvc {
    pub key: ObjectKey,
    pub state: Option<Arc<health::PvcState>>,
    pub snapshots: Vec<Arc<SnapshotView>>,
}

impl Pvc {
    pub fn read(cache: &Cache, key: ObjectKey) -> Self {
        Self {
            state: cache.pvc(&key),
            snapshots: cache.snapshots_with([Term::Pvc(&key.namespace, &key.name)]),
            key,
        }
    }

    /// The policy that reports a PVC which no policy names or selects: the last one that backed it up and still exists.
    pub fn former_policy(&self, cache: &Cache) -> Option<ObjectKey> {
        let backups = self.snapshots.iter().filter(|view| view.snapshot_id().is_some());
        let policies = backups.filter_map(|view| Some((view.started_at(), view.policy()?)));
        let exists = |key: &ObjectKey| {
            cache
                .policy(key)
                .is_some_and(|policy| policy.metadata.deletion_timestamp.is_none())
        };
        policies.filter(|(_, key)| exists(key)).max().map(|(_, key)| key)
    }

    /// The facts from the `relevant` Snapshots. `previous` is the last result.
    pub fn facts(
        &self,
        cache: &Cache,
        repository: Option<&RepositoryView>,
        relevant: impl Fn(&SnapshotView) -> bool,
        previous: Option<&PvcHealth>,
        now: Timestamp,
    ) -> Facts {
        let snapshots: Vec<_> = self
            .snapshots
            .iter()
            .filter(|view| relevant(view))
            .cloned()
            .collect();
        let mut facts = health::facts(self.state.as_deref(), &snapshots, now);
        facts.accepted_before = health::acceptance(self.state.as_deref(), &self.snapshots, now)
            .max(repository.and_then(|view| acceptance::stored(view, &self.key)));
        let last_good = previous.and_then(|entry| entry.last_good_backup.as_ref());
        facts.known_good = facts.known_good.max(last_good.map(|backup| backup.start_time));
        // Only the last result knows that a deleted PVC had itself been re-created. Its `cause` passes that on.
        let created_at = facts.volume.as_ref().map(|volume| volume.created_at);
        if previous.iter().flat_map(|entry| &entry.problems).any(|problem| {
            (problem.reason == Reason::PvcRecreated && Some(problem.since) != created_at)
                || problem.cause.as_deref() == Some(Reason::PvcRecreated.as_str())
        }) {
            facts.unrestored = last_good.map(|backup| backup.start_time);
        }
        // The record of a rollback is deleted with its PVC. The safety backup shows that the last result already knew
        // the newest backup, and passed over it.
        if let Some((good, newest)) = last_good.zip(facts.backups.last())
            && good.start_time < newest.started_at
            && created_at.is_none_or(|at| newest.started_at < at)
            && snapshots
                .iter()
                .any(|view| view.is_safety_backup() && view.started_at() > newest.ended_at)
            && evaluate(&facts, now).last_good.as_ref() == Some(newest)
        {
            facts.unrestored = Some(good.start_time);
        }
        let missing = previous.and_then(|entry| entry.problem(Reason::PvcMissing));
        facts.missing_since = facts.missing_since.or(missing.map(|problem| problem.since));
        for restore in cache.restores_in(&self.key.namespace) {
            if restore.filled_pvc() == Some(&self.key.name) && is_active(&restore) {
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
        }
        facts
    }
}

fn is_active(restore: &Restore) -> bool {
    let phase = restore.status.as_ref().and_then(|status| status.phase);
    restore.metadata.deletion_timestamp.is_none()
        && !matches!(phase, Some(RestorePhase::Completed | RestorePhase::Failed))
}
