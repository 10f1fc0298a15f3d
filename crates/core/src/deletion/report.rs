//! Converts per-Snapshot deletion verdicts into status updates for Snapshots and repositories.
//!
//! `latestHeldDeletionAt` is raised to the latest held deletion, and cleared only when no previously held deletion
//! that could destroy data is pending.

use super::ack::Acknowledgement;
use super::breaker::Breaker;
use super::facts::{HeldCondition, QueueLatch, RepositoryFacts, SnapshotFacts};
use super::plan::{
    AcknowledgementChange, Decision, DeletionPlan, HeldChange, Hold, LatchChange, QueueLatchChange,
    RepositoryPlan,
};
use super::verdict::{DeletionVerdict, Rule, Wait};
use super::wave::{Evaluation, QueueFacts};
use jiff::Timestamp;
use std::collections::BTreeMap;

/// A plan in which every deletion waits and nothing is written.
pub(super) fn undecided(
    members: &[&SnapshotFacts],
    repositories: &[&RepositoryFacts],
    wait: Wait,
    wake_at: Timestamp,
) -> DeletionPlan {
    let decide = |member: &&SnapshotFacts| Decision {
        uid: member.uid.clone(),
        repository: None,
        has_recorded_repository: member.recorded_repository.is_some(),
        verdict: DeletionVerdict::Wait(wait),
        rule: Rule::DeletionQueue,
        deferred_by: Some(wait),
        held_change: HeldChange::Keep,
    };
    let plan = |repository: &&RepositoryFacts| RepositoryPlan {
        key: repository.key.clone(),
        acknowledgement: AcknowledgementChange::Keep,
        invalid_acknowledgement: None,
        latest_held_deletion_at: LatchChange::Keep,
        threshold: None,
        count: 0,
        hold: None,
    };
    DeletionPlan {
        decisions: members.iter().map(decide).collect(),
        repositories: repositories.iter().map(plan).collect(),
        latch: QueueLatchChange::Keep,
        submit: None,
        withdraw: None,
        wake_at: Some(wake_at),
    }
}

impl QueueFacts<'_> {
    /// One plan for each repository object.
    pub(super) fn repository_plans(
        &self,
        evaluations: &[Evaluation<'_>],
        acknowledgements: Vec<Acknowledgement>,
        breaker: Breaker,
        latch_needed: bool,
        now: Timestamp,
    ) -> Vec<RepositoryPlan> {
        let mut holds: Vec<Option<Hold>> = vec![None; self.repositories.len()];
        for member in evaluations.iter().filter(|member| member.verdict.is_held()) {
            let Some(slot) = member.repository.and_then(|index| holds.get_mut(index)) else {
                continue;
            };
            let since = match member.member.held {
                HeldCondition::Held { since } => since,
                HeldCondition::NotHeld | HeldCondition::Unreadable => now,
            };
            let deleted_at = member.member.deleted_at;
            let hold = slot.get_or_insert_with(|| Hold {
                held: 0,
                newest: deleted_at,
                namespaces: BTreeMap::new(),
                since,
            });
            hold.held += 1;
            hold.newest = hold.newest.max(deleted_at);
            hold.since = hold.since.min(since);
            match hold.namespaces.get_mut(&member.member.namespace) {
                Some(count) => *count += 1,
                None => {
                    hold.namespaces.insert(member.member.namespace.clone(), 1);
                }
            }
        }
        self.repositories
            .iter()
            .zip(acknowledgements)
            .zip(holds)
            .map(|((facts, acknowledgement), hold)| RepositoryPlan {
                key: facts.key.clone(),
                acknowledgement: acknowledgement.change,
                invalid_acknowledgement: if acknowledgement.invalid {
                    facts.acknowledgement.clone()
                } else {
                    None
                },
                latest_held_deletion_at: match &hold {
                    Some(hold)
                        if facts
                            .latest_held_deletion_at
                            .is_none_or(|through| through < hold.newest) =>
                    {
                        LatchChange::Raise(hold.newest)
                    }
                    None if facts.latest_held_deletion_at.is_some() && !latch_needed => LatchChange::Clear,
                    Some(_) | None => LatchChange::Keep,
                },
                threshold: Some(match (&hold, breaker.threshold) {
                    // Held under the threshold of a deleted repository object.
                    (Some(_), 0) => breaker.latch_threshold,
                    (_, threshold) => threshold,
                }),
                count: breaker.count,
                hold,
            })
            .collect()
    }

    /// Computes the hold state that must survive the deletion of repository objects.
    pub(super) fn queue_latch(
        &self,
        plans: &[RepositoryPlan],
        latch_needed: bool,
        stored: Option<&QueueLatch>,
    ) -> QueueLatchChange {
        if !latch_needed && plans.iter().all(|plan| plan.hold.is_none()) {
            return match stored {
                Some(_) => QueueLatchChange::Forget,
                None => QueueLatchChange::Keep,
            };
        }
        let raised = plans
            .iter()
            .filter_map(|plan| match plan.latest_held_deletion_at {
                LatchChange::Raise(through) => Some(through),
                LatchChange::Keep | LatchChange::Clear => None,
            });
        let desired = QueueLatch {
            latest_held_deletion_at: raised.chain(self.latest_held_deletion_at).max(),
            thresholds: self.thresholds.clone(),
        };
        if stored == Some(&desired) {
            QueueLatchChange::Keep
        } else {
            QueueLatchChange::Write(desired)
        }
    }
}

impl Evaluation<'_> {
    pub(super) fn decide(self, repositories: &[&RepositoryFacts]) -> Decision {
        let marked = match self.member.held {
            HeldCondition::Held { .. } => true,
            HeldCondition::NotHeld | HeldCondition::Unreadable => false,
        };
        let held_change = match self.verdict {
            DeletionVerdict::Held(_) if !marked => HeldChange::Set,
            DeletionVerdict::Delete(reason) if self.deferred_by.is_none() && marked => {
                HeldChange::Clear(reason)
            }
            DeletionVerdict::Held(_)
            | DeletionVerdict::Delete(_)
            | DeletionVerdict::InFlight
            | DeletionVerdict::NoData(_)
            | DeletionVerdict::Orphan(_)
            | DeletionVerdict::Retain(_)
            | DeletionVerdict::Wait(_) => HeldChange::Keep,
        };
        Decision {
            uid: self.member.uid.clone(),
            repository: self.repository.map(|index| repositories[index].key.clone()),
            has_recorded_repository: self.member.recorded_repository.is_some(),
            verdict: self.verdict,
            rule: self.rule,
            deferred_by: self.verdict.wait().or(self.deferred_by),
            held_change,
        }
    }
}
