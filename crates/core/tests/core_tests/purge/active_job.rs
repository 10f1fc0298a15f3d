//! Tests cancelling an active delete Job, and confirming a planned Job against uncached reads.

use crate::deletion::support::*;
use holdfast_core::deletion::*;

#[test]
fn invariant_3_active_batch_blocks_submission() {
    let mut queue = queue(members(3, 100));
    queue.live = Some(live("snapdel-nas-1", &["m0000"], true));
    let plan = decide(&queue);
    assert!(plan.submit.is_none());
    assert_eq!(decision_for(&plan, "m0001").deferred_by, Some(Wait::BatchRunning));
    assert_eq!(plan.withdraw, None);
}

#[test]
fn in_flight_precedes_every_rule() {
    let skip = SnapshotFacts {
        skip: true,
        policy: Policy::Retain,
        ..member("a", 100)
    };
    let mut queue = queue(vec![skip]);
    queue.crd_terminating = true;
    queue.live = Some(live("snapdel-nas-1", &["a"], true));
    let plan = decide(&queue);
    assert_eq!(
        (decision_for(&plan, "a").verdict, decision_for(&plan, "a").rule),
        (DeletionVerdict::InFlight, Rule::InFlight)
    );
    assert!(!decision_for(&plan, "a").finalizes());
    assert_eq!(plan.withdraw, None);
}

#[test]
fn ineligible_snapshot_cancels_unstarted_job() {
    let changes: [fn(&mut SnapshotFacts); 4] = [
        |m| m.skip = true,
        |m| m.policy = Policy::Retain,
        |m| m.namespace_state = NamespaceState::Unreadable,
        |m| m.owner = Owner::Gone,
    ];
    for change in changes {
        let mut queue = queue(members(3, 100));
        queue.live = Some(live("snapdel-nas-1", &["m0000", "m0001"], false));
        assert_eq!(decide(&queue).withdraw, None);
        assert_eq!(
            decision_for(&decide(&queue), "m0000").deferred_by,
            Some(Wait::JobNotStarted)
        );
        change(&mut queue.snapshots[0]);
        let plan = decide(&queue);
        assert_eq!(plan.withdraw, Some(Withdraw::MemberNotDeletable));
        assert!(
            !decision_for(&plan, "m0000").finalizes(),
            "the finalizer stays until the pods are gone"
        );
        assert!(!decision_for(&plan, "m0001").finalizes());
        assert!(plan.submit.is_none());
    }
}

#[test]
fn reaching_threshold_cancels_unstarted_job() {
    let mut queue = queue(members(9, 100));
    queue.live = Some(live("snapdel-nas-1", &["m0000", "m0001"], false));
    assert_eq!(decide(&queue).withdraw, None);
    queue.snapshots.push(member("tenth", 100));
    let plan = decide(&queue);
    assert_eq!(held(&plan), 10);
    assert_eq!(plan.withdraw, Some(Withdraw::MemberNotDeletable));
}

#[test]
fn suspending_repository_cancels_unstarted_job() {
    let mut queue = queue(members(1, 100));
    queue.live = Some(live("snapdel-nas-1", &["m0000"], false));
    queue.repositories[0].suspend = true;
    assert_eq!(decide(&queue).withdraw, Some(Withdraw::MemberNotDeletable));
}

#[test]
fn manual_finalizer_removal_cancels_unstarted_job() {
    let mut queue = queue(members(1, 100));
    queue.live = Some(live("snapdel-nas-1", &["m0000", "gone"], false));
    assert_eq!(decide(&queue).withdraw, Some(Withdraw::MemberNotDeletable));
}

#[test]
fn job_not_started_in_five_minutes_is_cancelled() {
    let mut queue = queue(members(1, 100));
    queue.live = Some(live("snapdel-nas-1", &["m0000"], false));
    let before = wave(&queue, &Settings::default(), t(1289));
    assert_eq!((before.withdraw, before.wake_at), (None, Some(t(1290))));
    assert_eq!(
        wave(&queue, &Settings::default(), t(1290)).withdraw,
        Some(Withdraw::NotStarted)
    );
}

#[test]
fn confirm_drops_ineligible_snapshots() {
    let cached = queue(members(4, 100));
    let batch = decide(&cached).submit.unwrap();
    assert_eq!(batch.members.len(), 4);
    assert_eq!(
        decide(&cached).confirm(&batch),
        Some(batch.clone()),
        "nothing changed"
    );

    let mut live = cached.clone();
    live.snapshots[1].owner = Owner::Gone;
    live.snapshots[2].namespace_state = NamespaceState::Unreadable;
    live.snapshots.remove(3);
    let confirmed = decide(&live).confirm(&batch).unwrap();
    assert_eq!(confirmed.members, ["uid-m0000"]);
    assert_ne!(confirmed.job_name, batch.job_name);
    live.repositories[0].threshold = Some(1);
    assert_eq!(
        decide(&live).confirm(&batch),
        None,
        "the uncached threshold holds all deletions"
    );
    live.repositories[0].threshold = None;
    live.repositories[0].suspend = true;
    assert_eq!(decide(&live).confirm(&batch), None);
}

#[test]
fn confirm_ignores_different_batch_boundaries() {
    let cached = queue_with_threshold(0, members(3, 100));
    let batch = decide(&cached).submit.unwrap();
    let mut live = cached;
    live.snapshots
        .extend((0..250).map(|n| member(&format!("older{n:03}"), 50)));
    let plan = decide(&live);
    assert_eq!(decision_for(&plan, "m0000").deferred_by, Some(Wait::NextBatch));
    assert_eq!(plan.confirm(&batch), Some(batch));
}

#[test]
fn confirm_drops_snapshots_whose_repository_changed() {
    let cached = queue(members(3, 100));
    let batch = decide(&cached).submit.unwrap();
    let mut live = cached;
    live.snapshots[0].recorded_repository = None;
    live.snapshots[1].recorded_repository = Some(other());
    live.snapshots[1].repository = Resolution::Resolved(other());
    live.repositories.push(repository(other()));
    assert_eq!(decide(&live).confirm(&batch).unwrap().members, ["uid-m0002"]);
}
