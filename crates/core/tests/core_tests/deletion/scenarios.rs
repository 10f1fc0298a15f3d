//! Multi-step deletion scenarios: a SnapshotSchedule is recreated by accident, or deleted on purpose and
//! approved.

use crate::deletion::support::*;
use holdfast_core::deletion::*;

fn children(count: usize, cascade: Cascade) -> Vec<SnapshotFacts> {
    let child = |(n, m): (usize, SnapshotFacts)| {
        let second = 100 + i64::try_from(n / 70).unwrap();
        SnapshotFacts {
            owner: Owner::Replaced,
            cascade,
            deleted_at: t(second),
            first_seen: t(second),
            attempts: 0,
            ..m
        }
    };
    members(count, 100).into_iter().enumerate().map(child).collect()
}

/// Applies a plan as the controller would, with a Job that deletes everything it is given.
fn apply(queue: &mut DeletionQueue, plan: &DeletionPlan, second: i64) -> usize {
    for (facts, plan) in queue.repositories.iter_mut().zip(&plan.repositories) {
        match &plan.acknowledgement {
            AcknowledgementChange::Keep => {}
            AcknowledgementChange::Record(record) => facts.recorded_acknowledgement = Some(record.clone()),
            AcknowledgementChange::Forget => facts.recorded_acknowledgement = None,
        }
        match plan.latest_held_deletion_at {
            LatchChange::Keep => {}
            LatchChange::Raise(time) => facts.latest_held_deletion_at = Some(time),
            LatchChange::Clear => facts.latest_held_deletion_at = None,
        }
    }
    let in_batch: std::collections::BTreeSet<String> = plan
        .submit
        .iter()
        .flat_map(|batch| batch.members.iter().cloned())
        .collect();
    let decisions: std::collections::BTreeMap<&str, &Decision> = plan
        .decisions
        .iter()
        .map(|decision| (decision.uid.as_str(), decision))
        .collect();
    queue
        .snapshots
        .retain(|m| !in_batch.contains(&m.uid) && !decisions[m.uid.as_str()].finalizes());
    for member in &mut queue.snapshots {
        if decisions[member.uid.as_str()].held_change == HeldChange::Set {
            member.held = HeldCondition::Held { since: t(second) };
        }
    }
    in_batch.len()
}

#[test]
fn recreated_schedule_removes_objects_and_keeps_data() {
    let queue = queue(children(700, Cascade::Retain));
    for second in 100..125 {
        let mut so_far = queue.clone();
        so_far.snapshots.retain(|m| m.deleted_at <= t(second));
        let plan = wave(&so_far, &Settings::default(), t(second));
        assert!(plan.submit.is_none());
        assert_eq!(plan.repositories[0].count, 0);
        assert!(
            plan.decisions
                .iter()
                .all(|d| d.finalizes() && d.verdict == DeletionVerdict::Retain(RetainReason::ScheduleDelete))
        );
    }
}

#[test]
fn cascade_of_700_is_held_then_deleted_in_four_batches() {
    let all = children(700, Cascade::Delete);
    let mut queue = queue(vec![]);
    let mut pruned = 0;
    for second in 100..130 {
        queue
            .snapshots
            .extend(all.iter().filter(|m| m.deleted_at == t(second)).cloned());
        let prune = prune(&format!("p{second}"), second);
        queue.snapshots.push(prune);
        let plan = wave(&queue, &Settings::default(), t(second));
        assert!(
            submitted(&plan).iter().all(|name| name.starts_with('p')),
            "only prunes are submitted"
        );
        pruned += apply(&mut queue, &plan, second);
    }
    let plan = wave(&queue, &Settings::default(), t(140));
    assert_eq!(held(&plan), 700);
    pruned += apply(&mut queue, &plan, 140);
    assert_eq!(pruned, 30);

    let hold = wave(&queue, &Settings::default(), t(141)).repositories[0]
        .hold
        .clone()
        .unwrap();
    assert_eq!((hold.held, hold.newest), (700, t(109)));
    queue.repositories[0].acknowledgement = Some(ack::render(hold.newest));
    let recorded = wave(&queue, &Settings::default(), t(142));
    assert!(
        recorded.submit.is_none(),
        "the acknowledgement must be recorded first"
    );
    apply(&mut queue, &recorded, 142);

    let mut batches = Vec::new();
    for second in 143..150 {
        let plan = wave(&queue, &Settings::default(), t(second));
        batches.extend(plan.submit.as_ref().map(|batch| batch.members.len()));
        apply(&mut queue, &plan, second);
    }
    assert_eq!(batches, [200, 200, 200, 100]);
    assert!(queue.snapshots.is_empty());
    assert_eq!(
        queue.repositories[0].latest_held_deletion_at, None,
        "the latch is cleared after the last deletion"
    );
}

/// With `onNamespaceDelete: Delete`, a deleted policy's Snapshots count as external deletions.
#[test]
fn latch_applies_to_external_policy_cascade() {
    let mut child = member("a", 100);
    child.pruned_by = PrunedBy::PolicyCascade;
    child.pruned_at = Some(t(100));
    let mut queue = torn_down(OnNamespaceDelete::Delete, child);
    assert!(decide(&queue).decisions[0].verdict.deletes());
    queue.repositories[0].latest_held_deletion_at = Some(t(100));
    assert!(decide(&queue).decisions[0].verdict.is_held());
}
