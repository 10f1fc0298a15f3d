//! Tests mass-deletion protection: counting, the threshold and the persistence of a hold.

use crate::deletion::support::*;
use holdfast_core::deletion::*;
use holdfast_core::reasons::Reason;

const HELD: DeletionVerdict = DeletionVerdict::Held(HeldReason::MassDeletionBreaker);

/// Returns the queue after the plan's status updates are applied.
fn marked(mut queue: DeletionQueue) -> DeletionQueue {
    let plan = decide(&queue);
    for (facts, plan) in queue.repositories.iter_mut().zip(&plan.repositories) {
        match plan.latest_held_deletion_at {
            LatchChange::Raise(time) => facts.latest_held_deletion_at = Some(time),
            LatchChange::Clear => facts.latest_held_deletion_at = None,
            LatchChange::Keep => {}
        }
    }
    for member in &mut queue.snapshots {
        if plan.decision(&member.uid).unwrap().held_change == HeldChange::Set {
            member.held = HeldCondition::Held { since: now() };
        }
    }
    queue
}

#[test]
fn all_deletions_are_held_at_threshold() {
    assert_eq!(held(&decide(&queue_with_threshold(5, members(4, 100)))), 0);
    assert_eq!(held(&decide(&queue_with_threshold(5, members(5, 100)))), 5);
}

#[test]
fn threshold_zero_allows_any_number() {
    let plan = decide(&queue_with_threshold(0, members(10_000, 100)));
    assert_eq!(held(&plan), 0);
    assert!(
        plan.decisions
            .iter()
            .all(|d| d.verdict == DeletionVerdict::Delete(DeleteReason::BreakerDisabled))
    );
    assert_eq!(submitted(&plan).len(), 200);
}

#[test]
fn default_threshold_is_ten() {
    assert_eq!(held(&decide(&queue(members(9, 100)))), 0);
    assert_eq!(held(&decide(&queue(members(10, 100)))), 10);
}

#[test]
fn prunes_neither_count_nor_set_the_value_to_acknowledge() {
    let mut pending = members(10, 100);
    pending.push(prune("p", 900));
    let plan = decide(&queue(pending));
    assert_eq!(plan.repositories[0].count, 10);
    assert_eq!(plan.repositories[0].hold.as_ref().unwrap().newest, t(100));
}

#[test]
fn without_external_deletions_there_is_no_value_to_acknowledge() {
    let plan = decide(&queue(vec![prune("p", 900)]));
    assert_eq!(plan.repositories[0].hold, None);
}

#[test]
fn held_event_is_emitted_only_on_transition() {
    let first = queue(members(10, 100));
    assert!(
        decide(&first)
            .decisions
            .iter()
            .all(|d| d.held_change == HeldChange::Set)
    );
    let second = marked(first);
    assert!(
        decide(&second)
            .decisions
            .iter()
            .all(|d| d.verdict == HELD && d.held_change == HeldChange::Keep)
    );
}

#[test]
fn the_repository_condition_follows_the_hold() {
    let condition = |queue: &DeletionQueue| {
        let condition = decide(queue).repositories[0].condition()?;
        Some((condition.held, condition.reason))
    };
    assert_eq!(
        condition(&queue(members(10, 100))),
        Some((true, Reason::ThresholdExceeded))
    );
    assert_eq!(
        condition(&queue(members(9, 100))),
        Some((false, Reason::BelowThreshold))
    );
    assert_eq!(
        condition(&queue_with_threshold(0, members(50, 100))),
        Some((false, Reason::BelowThreshold))
    );
    // Nine pending deletions remain held if they are latched.
    let mut rescued = marked(queue(members(10, 100)));
    rescued.snapshots.pop();
    assert_eq!(condition(&rescued), Some((true, Reason::ThresholdExceeded)));
}

#[test]
fn unsynced_cache_waits_and_requeues_in_15_seconds() {
    let mut cold = queue(members(3, 100));
    cold.cache = CacheSync::Cold;
    cold.snapshots.push(prune("p", 100));
    cold.repositories[0].latest_held_deletion_at = Some(t(5));
    let plan = decide(&cold);
    assert!(
        plan.decisions
            .iter()
            .all(|d| d.verdict == DeletionVerdict::Wait(Wait::CacheNotSynced))
    );
    assert!(plan.is_noop());
    assert_eq!(plan.repositories[0].condition(), None, "unknown, never zero");
    assert_eq!(plan.wake_at, Some(t(1015)));
    assert_eq!(
        decide(&DeletionQueue::default()).submit,
        None,
        "the default queue is unsynced"
    );
    assert_eq!(DeletionQueue::default().cache, CacheSync::Cold);
}

#[test]
fn other_operator_blocks_all_decisions() {
    let mut foreign = queue(vec![
        member("a", 100),
        SnapshotFacts {
            skip: true,
            ..member("s", 100)
        },
    ]);
    foreign.foreign_manager = true;
    foreign.repositories[0].acknowledgement = Some("2027-01-15T08:00:00Z".into());
    let plan = decide(&foreign);
    assert!(plan.is_noop());
    assert!(
        plan.decisions
            .iter()
            .all(|d| d.verdict == DeletionVerdict::Wait(Wait::ConflictingOperator))
    );
}

#[test]
fn snapshots_retained_on_schedule_delete_do_not_count() {
    let mut pending: Vec<SnapshotFacts> = members(50, 100)
        .into_iter()
        .map(|m| SnapshotFacts {
            owner: Owner::Gone,
            ..m
        })
        .collect();
    pending.extend((0..9).map(|n| member(&format!("x{n}"), 100)));
    let plan = decide(&queue(pending));
    assert_eq!(plan.repositories[0].count, 9);
    assert_eq!(held(&plan), 0);
}

#[test]
fn in_flight_deletions_count() {
    let mut queue = queue_with_threshold(3, members(3, 100));
    queue.live = Some(live("snapdel-nas-1", &["m0000", "m0001"], true));
    let plan = decide(&queue);
    assert_eq!(plan.repositories[0].count, 3);
    assert_eq!(decision_for(&plan, "m0002").verdict, HELD);
    assert_eq!(decision_for(&plan, "m0000").verdict, DeletionVerdict::InFlight);
    // The running Job may delete them despite these edits.
    queue.snapshots[0].skip = true;
    queue.snapshots[1].policy = Policy::Retain;
    assert_eq!(decide(&queue).repositories[0].count, 3);
    queue.snapshots[0].pruned_by = PrunedBy::Retention;
    queue.snapshots[0].pruned_at = Some(t(100));
    assert_eq!(
        decide(&queue).repositories[0].count,
        2,
        "an in-flight prune is not external"
    );
}

#[test]
fn first_hold_latches_latest_deletion_time() {
    let mut pending = members(10, 100);
    pending[3].deleted_at = t(140);
    let plan = decide(&queue(pending));
    assert_eq!(
        plan.repositories[0].latest_held_deletion_at,
        LatchChange::Raise(t(140))
    );
    assert_eq!(plan.repositories[0].hold.as_ref().unwrap().newest, t(140));
}

#[test]
fn invariant_2_hold_remains_when_count_drops() {
    let mut wave = marked(queue(members(12, 100)));
    wave.snapshots.drain(..3);
    let plan = decide(&wave);
    assert_eq!(plan.repositories[0].count, 9);
    assert_eq!(held(&plan), 9);
    assert!(plan.submit.is_none());
}

#[test]
fn invariant_2_condition_or_latest_held_deletion_alone_keeps_hold() {
    let wave = marked(queue(members(12, 100)));
    let mut without_record = wave.clone();
    without_record.snapshots.truncate(2);
    without_record.repositories[0].latest_held_deletion_at = None;
    assert_eq!(held(&decide(&without_record)), 2);
    assert_eq!(
        decide(&without_record).repositories[0].latest_held_deletion_at,
        LatchChange::Raise(t(100)),
        "latestHeldDeletionAt is restored"
    );

    let mut without_condition = wave;
    without_condition.snapshots.truncate(2);
    for member in &mut without_condition.snapshots {
        member.held = HeldCondition::NotHeld;
    }
    assert_eq!(held(&decide(&without_condition)), 2);
    assert!(
        decide(&without_condition)
            .decisions
            .iter()
            .all(|d| d.held_change == HeldChange::Set)
    );

    without_condition.snapshots[0].held = HeldCondition::Unreadable;
    without_condition.repositories[0].latest_held_deletion_at = None;
    assert_eq!(
        decision_for(&decide(&without_condition), "m0000").verdict,
        HELD,
        "an unreadable condition counts as held"
    );
}

#[test]
fn invariant_2_only_threshold_zero_ends_hold() {
    let mut wave = marked(queue(members(12, 100)));
    wave.repositories[0].threshold = Some(1_000);
    assert_eq!(held(&decide(&wave)), 12);
    wave.repositories[0].threshold = Some(0);
    let plan = decide(&wave);
    assert_eq!(submitted(&plan).len(), 12);
    assert_eq!(
        plan.repositories[0].latest_held_deletion_at,
        LatchChange::Keep,
        "until the wave is gone"
    );
    assert!(
        plan.decisions
            .iter()
            .all(|d| d.held_change == HeldChange::Clear(DeleteReason::BreakerDisabled))
    );
}

#[test]
fn strictest_nonzero_threshold_applies() {
    let mut wave = queue(members(12, 100));
    wave.repositories.push(repository(other()));
    wave.repositories[0].threshold = Some(0);
    wave.repositories[1].threshold = Some(20);
    assert_eq!(held(&decide(&wave)), 0);
    wave.repositories[1].threshold = Some(12);
    let plan = decide(&wave);
    assert_eq!(held(&plan), 12);
    assert!(plan.repositories.iter().all(|r| r.threshold == Some(12)));
    wave.repositories[1].threshold = Some(0);
    assert_eq!(held(&decide(&wave)), 0);
}

#[test]
fn two_objects_over_one_bucket_share_one_wave() {
    let mut pending = members(5, 100);
    pending.extend((0..5).map(|n| SnapshotFacts {
        recorded_repository: Some(other()),
        repository: Resolution::Resolved(other()),
        namespace: "tenant".into(),
        ..member(&format!("o{n}"), 120)
    }));
    let mut wave = queue(pending);
    wave.repositories.push(repository(other()));
    let plan = decide(&wave);
    assert_eq!(held(&plan), 10);
    assert!(
        plan.repositories
            .iter()
            .all(|r| r.count == 10 && r.hold.as_ref().unwrap().held == 5)
    );
    // An acknowledgement on one object does not cover the other object's Snapshots.
    let mut acked = marked(wave);
    acknowledge(&mut acked.repositories[0], 200);
    let plan = decide(&acked);
    assert_eq!(held(&plan), 5);
    assert_eq!(submitted(&plan).len(), 5);
    assert!(submitted(&plan).iter().all(|name| name.starts_with('m')));
}

#[test]
fn latch_of_any_repository_object_applies() {
    let mut wave = queue(members(2, 100));
    wave.repositories.push(RepositoryFacts {
        latest_held_deletion_at: Some(t(100)),
        ..repository(other())
    });
    assert_eq!(held(&decide(&wave)), 2);
}

#[test]
fn deletion_after_latest_held_one_is_not_latched() {
    let mut wave = queue(vec![member("new", 101)]);
    wave.repositories[0].latest_held_deletion_at = Some(t(100));
    let plan = decide(&wave);
    assert_eq!(submitted(&plan), ["new"]);
    assert_eq!(
        plan.repositories[0].latest_held_deletion_at,
        LatchChange::Clear,
        "no latched member is pending"
    );
}

#[test]
fn latch_is_cleared_after_last_latched_deletion() {
    let mut wave = marked(queue(members(12, 100)));
    acknowledge(&mut wave.repositories[0], 100);
    let plan = decide(&wave);
    assert_eq!(submitted(&plan).len(), 12);
    assert_eq!(plan.repositories[0].latest_held_deletion_at, LatchChange::Keep);
    wave.snapshots.clear();
    assert_eq!(
        decide(&wave).repositories[0].latest_held_deletion_at,
        LatchChange::Clear
    );
}

#[test]
fn latch_is_cleared_when_all_data_is_retained() {
    let mut wave = marked(queue(members(12, 100)));
    for member in &mut wave.snapshots {
        member.policy = Policy::Retain;
    }
    assert_eq!(
        decide(&wave).repositories[0].latest_held_deletion_at,
        LatchChange::Clear
    );
}

#[test]
fn removing_acknowledgement_holds_remaining_deletions() {
    let mut wave = marked(queue(members(12, 100)));
    acknowledge(&mut wave.repositories[0], 100);
    wave.snapshots.truncate(3);
    for member in &mut wave.snapshots {
        member.held = HeldCondition::NotHeld;
    }
    wave.repositories[0].acknowledgement = None;
    let plan = decide(&wave);
    assert_eq!(held(&plan), 3);
    assert_eq!(
        plan.repositories[0].acknowledgement,
        AcknowledgementChange::Forget
    );
}

#[test]
fn rules_that_keep_data_win_over_a_latch() {
    let mut wave = marked(queue(members(12, 100)));
    wave.snapshots[0].skip = true;
    wave.snapshots[1].policy = Policy::Retain;
    wave.snapshots[2].owner = Owner::Gone;
    wave.snapshots[3].sharing = Sharing::WithLive("app/x".into());
    let plan = decide(&wave);
    assert_eq!(held(&plan), 8);
    assert!((0..4).all(|n| decision_for(&plan, &format!("m{n:04}")).finalizes()));
}

#[test]
fn prune_annotation_does_not_end_latch() {
    let mut wave = marked(queue(members(12, 100)));
    wave.snapshots.truncate(1);
    wave.snapshots[0].pruned_by = PrunedBy::Retention;
    wave.snapshots[0].pruned_at = Some(t(110));
    assert_eq!(held(&decide(&wave)), 1, "DeletionHeld is True");
    wave.snapshots[0].held = HeldCondition::NotHeld;
    assert_eq!(
        held(&decide(&wave)),
        1,
        "annotated after deletion, within the latch"
    );
    wave.snapshots[0].pruned_at = Some(t(900));
    wave.snapshots[0].reannotated = true;
    assert_eq!(held(&decide(&wave)), 1, "annotated again during an upgrade");
    wave.snapshots[0].pruned_at = Some(t(100));
    assert_eq!(
        held(&decide(&wave)),
        1,
        "annotated again in the second of the deletion"
    );
    wave.snapshots[0].reannotated = false;
    wave.snapshots[0].pruned_at = Some(t(100));
    assert_eq!(
        submitted(&decide(&wave)),
        ["m0000"],
        "annotated before deletion and never held"
    );
}

#[test]
fn invariant_6_prunes_continue_during_hold() {
    let mut wave = marked(queue(members(700, 100)));
    wave.snapshots
        .extend((0..30).map(|n| prune(&format!("p{n}"), 100)));
    wave.snapshots
        .extend((0..30).map(|n| prune(&format!("q{n}"), 500)));
    let plan = decide(&wave);
    assert_eq!(held(&plan), 700);
    assert_eq!(submitted(&plan).len(), 60);
}

#[test]
fn namespaces_of_a_hold_are_counted() {
    let mut pending = members(10, 100);
    for member in pending.iter_mut().take(3) {
        member.namespace = "tenant".into();
    }
    let plan = decide(&queue(pending));
    let hold = plan.repositories[0].hold.clone().unwrap();
    assert_eq!(
        hold.namespaces.into_iter().collect::<Vec<_>>(),
        [("app".to_owned(), 7), ("tenant".to_owned(), 3)]
    );
    assert_eq!(hold.held, 10);
    assert_eq!(hold.since, now());
}

/// Two objects share a bucket, and the one with the stricter threshold is deleted.
#[test]
fn latch_and_threshold_survive_repository_object_deletion() {
    let mut queue = queue_with_threshold(3, members(5, 100));
    for member in &mut queue.snapshots {
        (member.recorded_repository, member.repository) = (Some(other()), Resolution::Resolved(other()));
    }
    queue.repositories.push(RepositoryFacts {
        threshold: Some(0),
        ..repository(other())
    });
    let plan = decide(&queue);
    assert_eq!(held(&plan), 5);
    let QueueLatchChange::Write(latch) = plan.latch else {
        panic!("written before the first member is marked: {:?}", plan.latch)
    };
    assert_eq!(latch.latest_held_deletion_at, Some(t(100)));
    assert_eq!(latch.thresholds, [(nas(), 3), (other(), 0)].into());
    queue.repositories.remove(0);
    assert_eq!(submitted(&decide(&queue)).len(), 5, "without the stored latch");
    queue.latch = Some(latch);
    let plan = decide(&queue);
    assert_eq!((held(&plan), plan.latch), (5, QueueLatchChange::Keep));
    assert_eq!(plan.repositories[0].threshold, Some(3));
    // The remaining object can be acknowledged.
    acknowledge(&mut queue.repositories[0], 100);
    assert_eq!(submitted(&decide(&queue)).len(), 5);
}

#[test]
fn threshold_zero_overrides_stored_threshold_of_same_object() {
    let mut queue = queue_with_threshold(0, members(5, 100));
    queue.latch = Some(QueueLatch {
        latest_held_deletion_at: Some(t(100)),
        thresholds: [(nas(), 3)].into(),
    });
    assert_eq!(
        submitted(&decide(&queue)).len(),
        5,
        "it is the object's own threshold that changed"
    );
}

#[test]
fn queue_latch_is_removed_after_wave() {
    let stored = QueueLatch {
        latest_held_deletion_at: Some(t(100)),
        thresholds: [(nas(), 3)].into(),
    };
    let mut queue = queue_with_threshold(3, members(1, 101));
    queue.latch = Some(stored.clone());
    assert_eq!(decide(&queue).latch, QueueLatchChange::Forget);
    queue.latch = None;
    assert_eq!(decide(&queue).latch, QueueLatchChange::Keep);
    // The stored threshold of an existing object follows its spec.
    let mut queue = queue_with_threshold(50, members(1, 100));
    queue.latch = Some(stored);
    let plan = decide(&queue);
    assert_eq!(held(&plan), 1);
    assert_eq!(
        plan.latch,
        QueueLatchChange::Write(QueueLatch {
            latest_held_deletion_at: Some(t(100)),
            thresholds: [(nas(), 50)].into(),
        })
    );
}
