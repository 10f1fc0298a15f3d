//! Deliberately buggy deletion decisions that the model check must detect.
//!
//! Each wraps the real decision and disables one rule by altering its input or output.

use super::model::Decide;
use holdfast_core::deletion::{
    AcknowledgementChange, DeletionPlan, DeletionQueue, HeldCondition, Owner, RecordedAcknowledgement,
    Settings, Sharing, ack, wave,
};
use jiff::Timestamp;

/// A description of the bug, the invariant that it violates, and the buggy function.
pub type Rule = (&'static str, char, Decide);

/// Bugs in the breaker and the per-Snapshot rules.
pub const RULES: [Rule; 8] = [
    (
        "the threshold itself is still below the threshold",
        '1',
        off_by_one,
    ),
    (
        "threshold 0 on one object disables the breaker",
        '1',
        weakest_threshold,
    ),
    ("a hold ends when the count falls", '2', no_latch),
    ("an acknowledgement counts before it is recorded", '1', unrecorded),
    ("a future acknowledgement is not clamped", '1', unclamped),
    (
        "an acknowledgement covers the other object's members",
        '1',
        any_object,
    ),
    ("prune annotations never expire", '1', stale_annotations),
    (
        "deleting a schedule always deletes its data",
        '1',
        no_schedule_guard,
    ),
];

/// Bugs in Job tracking, sharing and liveness.
pub const MORE: [Rule; 4] = [
    ("an active batch does not block the next", '3', no_live_batch),
    (
        "Snapshots in a running Job are re-evaluated",
        '4',
        judged_in_flight,
    ),
    ("a live Snapshot of the same id does not count", '1', no_sharing),
    ("an acknowledgement is ignored", '2', ignores_acknowledgement),
];

fn changed(queue: &DeletionQueue, change: impl FnOnce(&mut DeletionQueue)) -> DeletionQueue {
    let mut queue = queue.clone();
    change(&mut queue);
    queue
}

fn off_by_one(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let queue = changed(queue, |queue| {
        for repository in &mut queue.repositories {
            repository.threshold = repository.threshold.map(|t| if t == 0 { 0 } else { t + 1 });
        }
    });
    wave(&queue, settings, now)
}

fn weakest_threshold(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let queue = changed(queue, |queue| {
        if queue.repositories.iter().any(|r| r.threshold == Some(0)) {
            for repository in &mut queue.repositories {
                repository.threshold = Some(0);
            }
        }
    });
    wave(&queue, settings, now)
}

fn no_latch(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let queue = changed(queue, |queue| {
        for repository in &mut queue.repositories {
            repository.latest_held_deletion_at = None;
        }
        for member in &mut queue.snapshots {
            member.held = HeldCondition::NotHeld;
        }
    });
    wave(&queue, settings, now)
}

fn unrecorded(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let queue = changed(queue, |queue| {
        for repository in &mut queue.repositories {
            let parsed = repository.acknowledgement.as_deref().and_then(ack::parse);
            if let (Some(value), Some(effective)) = (repository.acknowledgement.clone(), parsed) {
                repository.recorded_acknowledgement = Some(RecordedAcknowledgement {
                    value,
                    effective: effective.min(now),
                    seen_at: now,
                });
            }
        }
    });
    wave(&queue, settings, now)
}

fn unclamped(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let mut plan = wave(queue, settings, now);
    for repository in &mut plan.repositories {
        // Neither rejected nor clamped.
        let rejected = repository.invalid_acknowledgement.clone();
        if let Some((value, effective)) =
            rejected.and_then(|value| Some((value.clone(), ack::parse(&value)?)))
        {
            repository.acknowledgement = AcknowledgementChange::Record(RecordedAcknowledgement {
                value,
                effective,
                seen_at: now,
            });
        } else if let AcknowledgementChange::Record(record) = &mut repository.acknowledgement {
            record.effective = ack::parse(&record.value).unwrap_or(record.effective);
        }
    }
    plan
}

fn any_object(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let queue = changed(queue, |queue| {
        let acknowledged = queue
            .repositories
            .iter()
            .find(|r| r.recorded_acknowledgement.is_some())
            .cloned();
        if let Some(acknowledged) = acknowledged {
            for repository in &mut queue.repositories {
                repository.acknowledgement = acknowledged.acknowledgement.clone();
                repository.recorded_acknowledgement = acknowledged.recorded_acknowledgement.clone();
            }
        }
    });
    wave(&queue, settings, now)
}

fn stale_annotations(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let queue = changed(queue, |queue| {
        for member in &mut queue.snapshots {
            if member.pruned_at.is_some() {
                member.pruned_at = Some(member.deleted_at);
            }
        }
    });
    wave(&queue, settings, now)
}

fn no_schedule_guard(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let queue = changed(queue, |queue| {
        for member in &mut queue.snapshots {
            member.owner = Owner::Alive;
        }
    });
    wave(&queue, settings, now)
}

fn no_live_batch(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    wave(&changed(queue, |queue| queue.live = None), settings, now)
}

fn judged_in_flight(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let mut plan = wave(queue, settings, now);
    let again = wave(&changed(queue, |queue| queue.live = None), settings, now);
    for (decision, other) in plan.decisions.iter_mut().zip(again.decisions) {
        if other.finalizes() {
            *decision = other;
        }
    }
    plan
}

fn no_sharing(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let queue = changed(queue, |queue| {
        for member in &mut queue.snapshots {
            member.sharing = Sharing::Alone;
        }
    });
    wave(&queue, settings, now)
}

fn ignores_acknowledgement(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let queue = changed(queue, |queue| {
        for repository in &mut queue.repositories {
            repository.acknowledgement = None;
        }
    });
    wave(&queue, settings, now)
}
