//! Tests how expired entries of the recycle bin join delete Jobs.

use crate::deletion::support::*;
use holdfast_core::deletion::*;
use holdfast_core::purge::ExpiredEntry;

fn entry(name: &str, at: i64) -> ExpiredEntry {
    ExpiredEntry {
        uid: format!("uid-{name}"),
        snapshot_id: format!("id-{name}").into(),
        deleted_at: t(at),
        repository: Some(nas()),
        job_namespace: JobNamespace::Active,
        shared: false,
        refused: false,
        attempts: 0,
        next_attempt_at: None,
        isolated: false,
        document_bytes: 200,
    }
}

#[test]
fn entries_and_snapshots_share_a_job_oldest_first() {
    let mut queue = queue_with_threshold(2, vec![member("b", 20)]);
    queue.expired = vec![entry("c", 30), entry("a", 10)];
    let plan = decide(&queue);
    assert_eq!(submitted(&plan), ["a", "b", "c"]);
    assert_eq!(plan.repositories[0].count, 1, "the breaker counts no entry");
}

#[test]
fn hold_blocks_only_the_entry_of_a_held_snapshot() {
    let mut queue = queue_with_threshold(1, vec![member("held", 100)]);
    queue.expired = vec![entry("a", 10), entry("b", 10)];
    queue.expired[1].snapshot_id = "id-held".into();
    assert_eq!(submitted(&decide(&queue)), ["a"]);
}

#[test]
fn entry_that_may_not_be_purged_keeps_its_data_and_cancels_an_unstarted_job() {
    type Change = fn(&mut DeletionQueue);
    let cases: [(Change, bool); 7] = [
        (|q| q.crd_terminating = true, true),
        (|q| q.expired[0].refused = true, true),
        (|q| q.expired[0].shared = true, true),
        (|q| q.expired[0].repository = None, true),
        (|q| q.expired[0].job_namespace = JobNamespace::Terminating, true),
        (|q| q.expired[0].job_namespace = JobNamespace::Unknown, false),
        (|q| q.expired[0].repository = Some(other()), false),
    ];
    for (change, is_removed) in cases {
        let mut queue = queue(Vec::new());
        queue.expired = vec![entry("a", 10)];
        change(&mut queue);
        let plan = decide(&queue);
        assert_eq!(plan.submit, None, "{queue:?}");
        assert_eq!(plan.decisions[0].finalizes(), is_removed, "{queue:?}");

        queue.live = Some(live("job", &["a"], false));
        let plan = decide(&queue);
        assert_eq!(plan.withdraw, Some(Withdraw::MemberNotDeletable));
        assert!(!plan.decisions[0].finalizes(), "{queue:?}");

        queue.live = Some(live("job", &["a"], true));
        assert_eq!(verdict_of(&decide(&queue), 0), DeletionVerdict::InFlight);
    }
}
