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

/// Whether a previously held deletion that could destroy data is still pending.
fn needs_latch(evaluations: &[Evaluation<'_>]) -> bool {
    evaluations
        .iter()
        .any(|member| member.latched && member.could_be_destructive)
}

impl QueueFacts<'_> {
    /// One plan for each repository object.
    pub(super) fn repository_plans(
        &self,
        evaluations: &[Evaluation<'_>],
        acknowledgements: Vec<Acknowledgement>,
        breaker: Breaker,
        now: Timestamp,
    ) -> Vec<RepositoryPlan> {
        let latch_needed = needs_latch(evaluations);
        let holds = self.holds(evaluations, now);

        let mut plans = Vec::new();
        for ((facts, acknowledgement), hold) in self.repositories.iter().zip(acknowledgements).zip(holds) {
            let stored = facts.latest_held_deletion_at;
            let latest_held_deletion_at = match &hold {
                Some(hold) if stored.is_none_or(|stored| stored < hold.newest) => {
                    LatchChange::Raise(hold.newest)
                }
                None if stored.is_some() && !latch_needed => LatchChange::Clear,
                Some(_) | None => LatchChange::Keep,
            };
            let threshold = if hold.is_some() && breaker.threshold == 0 {
                // Held under the threshold of a deleted repository object.
                breaker.latch_threshold
            } else {
                breaker.threshold
            };

            plans.push(RepositoryPlan {
                key: facts.key.clone(),
                acknowledgement: acknowledgement.change,
                invalid_acknowledgement: if acknowledgement.invalid {
                    facts.acknowledgement.clone()
                } else {
                    None
                },
                latest_held_deletion_at,
                threshold: Some(threshold),
                count: breaker.count,
                hold,
            });
        }

        plans
    }

    /// Summarizes the held deletions of each repository object.
    fn holds(&self, evaluations: &[Evaluation<'_>], now: Timestamp) -> Vec<Option<Hold>> {
        let mut holds: Vec<Option<Hold>> = vec![None; self.repositories.len()];
        for member in evaluations.iter().filter(|member| member.verdict.is_held()) {
            let Some(slot) = member.repository.and_then(|index| holds.get_mut(index)) else {
                continue;
            };

            let since = match member.facts.held {
                HeldCondition::Held { since } => since,
                HeldCondition::NotHeld | HeldCondition::Unreadable => now,
            };
            let deleted_at = member.facts.deleted_at;
            let hold = slot.get_or_insert_with(|| Hold {
                held: 0,
                newest: deleted_at,
                namespaces: BTreeMap::new(),
                since,
            });

            hold.held += 1;
            hold.newest = hold.newest.max(deleted_at);
            hold.since = hold.since.min(since);
            match hold.namespaces.get_mut(&member.facts.namespace) {
                Some(count) => *count += 1,
                None => {
                    hold.namespaces.insert(member.facts.namespace.clone(), 1);
                }
            }
        }

        holds
    }

    /// Computes the hold state that must survive the deletion of repository objects.
    pub(super) fn queue_latch(
        &self,
        plans: &[RepositoryPlan],
        evaluations: &[Evaluation<'_>],
        stored: Option<&QueueLatch>,
    ) -> QueueLatchChange {
        if !needs_latch(evaluations) && plans.iter().all(|plan| plan.hold.is_none()) {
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
        let marked = match self.facts.held {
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
            uid: self.facts.uid.clone(),
            repository: self.repository.map(|index| repositories[index].key.clone()),
            has_recorded_repository: self.facts.recorded_repository.is_some(),
            verdict: self.verdict,
            rule: self.rule,
            deferred_by: self.verdict.wait().or(self.deferred_by),
            held_change,
        }
    }
}
