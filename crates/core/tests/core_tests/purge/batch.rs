//! Tests which pending deletions go into the next delete Job, and when the Job is submitted.

use crate::deletion::support::*;
use holdfast_core::deletion::*;

fn at(queue: &DeletionQueue, second: i64) -> DeletionPlan {
    wave(queue, &Settings::default(), t(second))
}

#[test]
fn only_prunes_are_submitted_during_hold() {
    let mut pending = members(2, 100);
    pending.push(prune("p", 500));
    let plan = decide(&queue_with_threshold(2, pending));
    assert_eq!(held(&plan), 2);
    assert_eq!(submitted(&plan), ["p"]);
}

#[test]
fn all_are_submitted_below_threshold_or_at_zero() {
    let mut pending = members(4, 100);
    pending.push(prune("p", 100));
    assert_eq!(
        submitted(&decide(&queue_with_threshold(5, pending.clone()))).len(),
        5
    );
    assert_eq!(submitted(&decide(&queue_with_threshold(0, pending))).len(), 5);
}

#[test]
fn snapshot_without_recorded_repository_gets_own_job() {
    let mut pending = members(2, 100);
    pending.push(SnapshotFacts {
        recorded_repository: None,
        ..member("u", 200)
    });
    let mut queue = queue(pending);
    let plan = decide(&queue);
    assert_eq!(submitted(&plan), ["m0000", "m0001"]);
    assert_eq!(decision_for(&plan, "u").deferred_by, Some(Wait::BatchIsolated));
    queue.snapshots[2].deleted_at = t(50);
    let plan = decide(&queue);
    assert_eq!(submitted(&plan), ["u"]);
    assert_eq!(decision_for(&plan, "m0000").deferred_by, Some(Wait::NextBatch));
}

#[test]
fn terminating_namespace_requires_opt_in() {
    let mut queue = torn_down(OnNamespaceDelete::Orphan, member("n", 100));
    queue.snapshots.push(member("a", 100));
    assert_eq!(submitted(&decide(&queue)), ["a"]);
    queue.repositories[0].on_namespace_delete = OnNamespaceDelete::Delete;
    assert_eq!(submitted(&decide(&queue)), ["a", "n"]);
}

#[test]
fn unreadable_namespace_is_never_submitted() {
    let mut queue = queue(vec![
        SnapshotFacts {
            namespace_state: NamespaceState::Unreadable,
            ..member("n", 100)
        },
        member("a", 100),
    ]);
    queue.repositories[0].on_namespace_delete = OnNamespaceDelete::Delete;
    assert_eq!(submitted(&decide(&queue)), ["a"]);
    queue.snapshots[0] = SnapshotFacts {
        namespace_state: NamespaceState::Unreadable,
        ..prune("n", 100)
    };
    assert_eq!(submitted(&decide(&queue)), ["a"]);
}

#[test]
fn uncertain_deletions_are_not_submitted() {
    let uncertain: [(&str, SnapshotFacts, Wait); 5] = [
        (
            "owner",
            SnapshotFacts {
                owner: Owner::Unknown,
                ..prune("x", 100)
            },
            Wait::OwnerUnknown,
        ),
        (
            "mover",
            SnapshotFacts {
                mover: OwnMover::Running,
                ..member("x", 100)
            },
            Wait::BackupJobRunning,
        ),
        (
            "result",
            SnapshotFacts {
                mover: OwnMover::Unread,
                ..member("x", 100)
            },
            Wait::BackupResultPending,
        ),
        (
            "source",
            SnapshotFacts {
                snapshot: Some(RecordedSnapshot {
                    id: "id".into(),
                    source: None,
                    start: None,
                }),
                ..member("x", 100)
            },
            Wait::SourceNotRecorded,
        ),
        (
            "size",
            SnapshotFacts {
                document_bytes: usize::MAX,
                ..member("x", 100)
            },
            Wait::MetadataTooLarge,
        ),
    ];
    for (case, uncertain, wait) in uncertain {
        let plan = decide(&queue(vec![uncertain, member("a", 200)]));
        assert_eq!(submitted(&plan), ["a"], "{case}");
        assert_eq!(decision_for(&plan, "x").deferred_by, Some(wait), "{case}");
    }
}

#[test]
fn empty_queue_is_not_requeued() {
    let plan = decide(&queue(vec![]));
    assert_eq!((plan.submit, plan.wake_at), (None, None));
}

#[test]
fn quiet_window_is_ten_seconds_from_first_seen() {
    let mut a = member("a", 500);
    a.first_seen = t(100);
    let queue = queue(vec![a]);
    let plan = at(&queue, 109);
    assert_eq!(
        decision_for(&plan, "a").deferred_by,
        Some(Wait::QuietWindow(t(110)))
    );
    assert_eq!((plan.submit.is_none(), plan.wake_at), (true, Some(t(110))));
    assert_eq!(submitted(&at(&queue, 110)), ["a"]);
}

#[test]
fn newer_deletions_join_oldest_batch() {
    let queue = queue(vec![member("a", 100), member("b", 109)]);
    assert_eq!(submitted(&at(&queue, 110)), ["a", "b"]);
}

#[test]
fn acknowledged_and_retried_deletions_skip_window() {
    let mut acked = queue_with_threshold(1, members(2, 100));
    acknowledge(&mut acked.repositories[0], 100);
    assert_eq!(submitted(&at(&acked, 101)).len(), 2);
    let tried = queue(vec![
        SnapshotFacts {
            attempts: 1,
            ..member("a", 100)
        },
        member("b", 100),
    ]);
    let plan = at(&tried, 101);
    assert_eq!(submitted(&plan), ["a"]);
    assert_eq!(
        decision_for(&plan, "b").deferred_by,
        Some(Wait::QuietWindow(t(110)))
    );
}

#[test]
fn older_prune_does_not_shorten_cascade_window() {
    let mut pending = vec![prune("p", 100)];
    pending.extend(members(5, 109));
    let plan = at(&queue(pending), 110);
    assert_eq!(submitted(&plan), ["p"]);
    assert_eq!(
        decision_for(&plan, "m0000").deferred_by,
        Some(Wait::QuietWindow(t(119)))
    );
}

#[test]
fn full_batch_waits_for_window_and_takes_oldest() {
    let mut pending = members(250, 100);
    for (n, member) in pending.iter_mut().enumerate() {
        member.deleted_at = t(100 - i64::try_from(n / 50).unwrap());
    }
    let queue = queue_with_threshold(0, pending);
    assert!(at(&queue, 105).submit.is_none());
    let plan = at(&queue, 110);
    let batch = submitted(&plan);
    assert_eq!(batch.len(), 200);
    assert_eq!(
        (batch[0].as_str(), batch[1].as_str()),
        ("m0200", "m0201"),
        "oldest first, ties by UID"
    );
    assert_eq!(decision_for(&plan, "m0000").deferred_by, Some(Wait::NextBatch));
}

#[test]
fn batch_is_limited_by_job_spec_size() {
    let mut pending = members(5, 100);
    for member in &mut pending {
        member.document_bytes = 40 * 1024;
    }
    assert_eq!(submitted(&decide(&queue(pending))).len(), 2, "112 KiB of members");
}

#[test]
fn cluster_job_limit_defers_batch() {
    let settings = Settings {
        max_jobs: 3,
        ..Settings::default()
    };
    let mut queue = queue(vec![member("a", 100)]);
    queue.live_jobs_in_cluster = 2;
    assert!(wave(&queue, &settings, now()).submit.is_some());
    queue.live_jobs_in_cluster = 3;
    let plan = wave(&queue, &settings, now());
    assert!(plan.submit.is_none());
    assert_eq!(decision_for(&plan, "a").deferred_by, Some(Wait::JobLimitReached));
    assert_eq!(plan.wake_at, Some(t(1015)));
    queue.live_jobs_in_cluster = u32::MAX;
    assert!(decide(&queue).submit.is_some(), "no cap");
}

#[test]
fn single_manual_deletion_is_one_batch() {
    let plan = decide(&queue(vec![member("a", 100)]));
    let batch = plan.submit.unwrap();
    assert_eq!(batch.members, ["uid-a"]);
    assert_eq!(batch.repository, nas());
}

#[test]
fn suspended_paused_or_unconnected_submits_nothing() {
    let all = vec![member("a", 100), prune("p", 100)];
    let mut suspended = queue(all.clone());
    suspended.repositories.push(RepositoryFacts {
        suspend: true,
        ..repository(other())
    });
    let plan = decide(&suspended);
    assert!(
        plan.submit.is_none(),
        "one suspended object stops the physical repository"
    );
    assert_eq!(
        decision_for(&plan, "p").deferred_by,
        Some(Wait::RepositorySuspended)
    );

    let paused = wave(
        &queue(all.clone()),
        &Settings {
            paused: true,
            ..Settings::default()
        },
        now(),
    );
    assert_eq!(
        (paused.submit.is_none(), decision_for(&paused, "a").deferred_by),
        (true, Some(Wait::DeletionsPaused))
    );

    let mut unknown = queue(all);
    unknown.repositories[0].connected = false;
    let plan = decide(&unknown);
    assert_eq!(
        (plan.submit.is_none(), decision_for(&plan, "a").deferred_by),
        (true, Some(Wait::RepositoryNotConnected))
    );
}

#[test]
fn failed_deletion_backs_off_without_blocking_others() {
    let failed = SnapshotFacts {
        attempts: 2,
        next_attempt_at: Some(t(1200)),
        ..member("f", 50)
    };
    let mut pending = vec![failed];
    pending.extend(members(3, 100));
    let queue = queue(pending);
    let plan = decide(&queue);
    assert_eq!(submitted(&plan).len(), 3);
    assert_eq!(
        decision_for(&plan, "f").deferred_by,
        Some(Wait::BackingOff(t(1200)))
    );
    assert_eq!(plan.wake_at, Some(t(1200)));
    assert_eq!(submitted(&at(&queue, 1200)).len(), 4);
}

#[test]
fn repository_backoff_defers_all_deletions() {
    let mut queue = queue(members(3, 100));
    queue.repositories[0].backoff_until = Some(t(1100));
    let plan = decide(&queue);
    assert_eq!((plan.submit.is_none(), plan.wake_at), (true, Some(t(1100))));
    assert_eq!(
        decision_for(&plan, "m0000").deferred_by,
        Some(Wait::RepositoryBackingOff(t(1100)))
    );
}

#[test]
fn implausible_backoff_time_is_ignored() {
    let mut queue = queue(members(3, 100));
    let far = Some(t(1_000_000_000));
    queue.repositories[0].backoff_until = far;
    for member in &mut queue.snapshots {
        (member.attempts, member.next_attempt_at) = (1, far);
    }
    assert_eq!(submitted(&decide(&queue)).len(), 3);
}

#[test]
fn batch_has_one_repository_object() {
    let mut pending = members(3, 100);
    pending[0].recorded_repository = Some(other());
    pending[0].repository = Resolution::Resolved(other());
    let mut queue = queue(pending);
    queue.repositories.push(repository(other()));
    let plan = decide(&queue);
    assert_eq!(submitted(&plan), ["m0000"]);
    assert_eq!(plan.submit.as_ref().unwrap().repository, other());
    assert_eq!(decision_for(&plan, "m0001").deferred_by, Some(Wait::NextBatch));
}

#[test]
fn batch_size_limit_is_inclusive() {
    let exact = Settings::default().max_bytes;
    let mut sized = queue(vec![SnapshotFacts {
        document_bytes: exact,
        ..member("a", 100)
    }]);
    assert_eq!(submitted(&decide(&sized)), ["a"]);
    sized.snapshots[0].document_bytes = exact / 2;
    sized.snapshots.push(SnapshotFacts {
        document_bytes: exact - exact / 2,
        ..member("b", 101)
    });
    assert_eq!(submitted(&decide(&sized)).len(), 2);
    sized.snapshots[1].document_bytes += 1;
    assert_eq!(submitted(&decide(&sized)), ["a"], "a byte too many");
}

#[test]
fn isolated_or_retried_deletion_does_not_shorten_window() {
    let unrecorded = SnapshotFacts {
        recorded_repository: None,
        first_seen: t(50),
        ..member("a", 100)
    };
    let tried = SnapshotFacts {
        attempts: 1,
        first_seen: t(50),
        ..member("b", 100)
    };
    for older in [unrecorded, tried] {
        let queue = queue(vec![older, member("c", 105)]);
        let plan = at(&queue, 110);
        assert_eq!(
            decision_for(&plan, "c").deferred_by,
            Some(Wait::QuietWindow(t(115)))
        );
    }
}

#[test]
fn plan_is_noop_only_without_writes() {
    let is_noop = |queue: &DeletionQueue| decide(queue).is_noop();
    assert!(is_noop(&queue(vec![])));
    // Each kind of write counts.
    assert!(!is_noop(&queue(vec![SnapshotFacts {
        skip: true,
        ..member("a", 100)
    }])));
    assert!(!is_noop(&queue(vec![member("a", 100)])));
    let waiting = SnapshotFacts {
        sharing: Sharing::Unknown,
        ..member("a", 100)
    };
    assert!(is_noop(&queue(vec![waiting.clone()])));
    let held = SnapshotFacts {
        held: HeldCondition::Held { since: t(100) },
        ..member("a", 100)
    };
    let stored_latch = |threshold| {
        Some(QueueLatch {
            latest_held_deletion_at: Some(t(100)),
            thresholds: [(nas(), threshold)].into(),
        })
    };
    let mut known = queue(vec![held]);
    known.repositories[0].latest_held_deletion_at = Some(t(100));
    known.latch = stored_latch(10);
    assert!(is_noop(&known));
    known.latch = stored_latch(9);
    assert!(!is_noop(&known), "the stored latch is out of date");
    known.latch = stored_latch(10);
    known.repositories[0].latest_held_deletion_at = None;
    assert!(!is_noop(&known), "the latch is to be raised");
    let mut acknowledged = queue(vec![waiting]);
    acknowledged.repositories[0].acknowledgement = Some(t(50).to_string());
    assert!(!is_noop(&acknowledged), "to be recorded first");
    let mut marked = queue(members(10, 100));
    marked.repositories[0].latest_held_deletion_at = Some(t(100));
    marked.latch = stored_latch(10);
    assert!(!is_noop(&marked), "held and not marked yet");
}
