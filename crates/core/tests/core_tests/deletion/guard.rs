//! Tests the per-Snapshot rules that keep or delete backup data (`docs/design/deletion.md#deletion-rules`,
//! rules 1 to 8).

use crate::deletion::support::*;
use holdfast_core::deletion::guard::{Origin, effective_cascade, effective_policy};
use holdfast_core::deletion::*;

const KEPT_BY_SCHEDULE: DeletionVerdict = DeletionVerdict::Retain(RetainReason::ScheduleDelete);
const BELOW: DeletionVerdict = DeletionVerdict::Delete(DeleteReason::BelowThreshold);

fn owned(owner: Owner, cascade: Cascade) -> SnapshotFacts {
    SnapshotFacts {
        owner,
        cascade,
        ..member("a", 100)
    }
}

#[test]
fn external_destructive_deletion_counts() {
    let plan = decide(&queue(vec![member("a", 100)]));
    assert_eq!(plan.repositories[0].count, 1);
    assert_eq!(decision_for(&plan, "a").verdict, BELOW);
}

#[test]
fn retain_and_orphan_do_not_count() {
    for policy in [Policy::Retain, Policy::Orphan] {
        let plan = decide(&queue(vec![SnapshotFacts {
            policy,
            ..member("a", 100)
        }]));
        assert_eq!(plan.repositories[0].count, 0);
        assert!(decision_for(&plan, "a").finalizes());
    }
}

#[test]
fn the_skip_annotation_excludes_from_the_count() {
    let plan = decide(&queue(vec![SnapshotFacts {
        skip: true,
        ..member("a", 100)
    }]));
    assert_eq!(plan.repositories[0].count, 0);
}

#[test]
fn retention_prune_is_deleted_but_not_counted() {
    let plan = decide(&queue(vec![prune("a", 100)]));
    assert_eq!(plan.repositories[0].count, 0);
    assert_eq!(
        decision_for(&plan, "a").verdict,
        DeletionVerdict::Delete(DeleteReason::OperatorPrune)
    );
}

#[test]
fn finalizer_is_removed_without_snapshot_id() {
    let plan = decide(&queue(vec![SnapshotFacts {
        snapshot: None,
        ..member("a", 100)
    }]));
    assert_eq!(plan.repositories[0].count, 0);
    assert_eq!(
        decision_for(&plan, "a").verdict,
        DeletionVerdict::NoData(NoDataReason::NothingRecorded)
    );
    assert!(decision_for(&plan, "a").finalizes());
}

#[test]
fn unfinished_backup_job_waits_and_counts() {
    for (mover, wait) in [
        (OwnMover::Running, Wait::BackupJobRunning),
        (OwnMover::Unread, Wait::BackupResultPending),
        (OwnMover::Unknown, Wait::BackupJobUnknown),
    ] {
        let plan = decide(&queue(vec![SnapshotFacts {
            snapshot: None,
            mover,
            ..member("a", 100)
        }]));
        assert_eq!(decision_for(&plan, "a").verdict, DeletionVerdict::Wait(wait));
        assert_eq!(plan.repositories[0].count, 1);
    }
}

#[test]
fn unresolved_snapshot_counts_in_every_candidate_queue() {
    let unrecorded = SnapshotFacts {
        recorded_repository: None,
        repository: Resolution::Unreadable,
        ..member("u", 100)
    };
    let mut queue = queue_with_threshold(2, vec![member("a", 100)]);
    queue.without_repository = vec![unrecorded.clone()];
    let plan = decide(&queue);
    assert_eq!(plan.repositories[0].count, 2);
    assert!(
        decision_for(&plan, "a").verdict.is_held(),
        "the unresolved Snapshot raises the count"
    );
    assert_eq!(
        plan.decisions.len(),
        1,
        "the unresolved Snapshot is decided in another queue"
    );

    let unresolved_queue = DeletionQueue {
        snapshots: vec![unrecorded],
        cache: CacheSync::Synced,
        ..DeletionQueue::default()
    };
    assert_eq!(
        verdict_of(&decide(&unresolved_queue), 0),
        DeletionVerdict::Wait(Wait::RepositoryUnreadable)
    );
}

#[test]
fn unreadable_namespace_counts_but_is_not_submitted() {
    let unreadable = SnapshotFacts {
        namespace_state: NamespaceState::Unreadable,
        ..member("a", 100)
    };
    let plan = decide(&queue(vec![unreadable]));
    assert_eq!(plan.repositories[0].count, 1);
    assert_eq!(
        decision_for(&plan, "a").deferred_by,
        Some(Wait::NamespaceUnreadable)
    );
    assert!(plan.submit.is_none());
}

#[test]
fn schedule_retain_applies_in_unreadable_namespace() {
    let child = SnapshotFacts {
        namespace_state: NamespaceState::Unreadable,
        ..owned(Owner::Gone, Cascade::Retain)
    };
    let mut queue = queue(vec![child]);
    let plan = decide(&queue);
    assert_eq!(decision_for(&plan, "a").verdict, KEPT_BY_SCHEDULE);
    assert_eq!(
        plan.repositories[0].count, 0,
        "orphaned or retained: certain to be kept"
    );
    // With Delete, a terminating namespace would bypass rule 6, so the deletion counts.
    queue.repositories[0].on_namespace_delete = OnNamespaceDelete::Delete;
    let plan = decide(&queue);
    assert_eq!(decision_for(&plan, "a").verdict, KEPT_BY_SCHEDULE);
    assert_eq!(plan.repositories[0].count, 1);
}

#[test]
fn deleted_schedule_retains_data() {
    assert_eq!(
        verdict_alone(owned(Owner::Gone, Cascade::Retain)),
        KEPT_BY_SCHEDULE
    );
}

#[test]
fn terminating_schedule_retains_data() {
    assert_eq!(
        verdict_alone(owned(Owner::Terminating, Cascade::Retain)),
        KEPT_BY_SCHEDULE
    );
}

#[test]
fn recreated_schedule_retains_data() {
    assert_eq!(
        verdict_alone(owned(Owner::Replaced, Cascade::Retain)),
        KEPT_BY_SCHEDULE
    );
}

#[test]
fn cascade_delete_is_subject_to_threshold() {
    let children = |count: usize| -> Vec<SnapshotFacts> {
        members(count, 100)
            .into_iter()
            .map(|m| SnapshotFacts {
                owner: Owner::Gone,
                cascade: Cascade::Delete,
                ..m
            })
            .collect()
    };
    assert_eq!(held(&decide(&queue(children(9)))), 0);
    assert_eq!(submitted(&decide(&queue(children(9)))).len(), 9);
    assert_eq!(held(&decide(&queue(children(10)))), 10);
    assert!(decide(&queue(children(10))).submit.is_none());
}

#[test]
fn manual_deletion_with_existing_schedule_deletes_data() {
    assert_eq!(verdict_alone(owned(Owner::Alive, Cascade::Retain)), BELOW);
}

#[test]
fn unowned_snapshot_follows_deletion_policy() {
    for (policy, verdict) in [
        (Policy::Delete, BELOW),
        (Policy::Retain, DeletionVerdict::Retain(RetainReason::Policy)),
        (Policy::Orphan, DeletionVerdict::Orphan(OrphanReason::Policy)),
    ] {
        assert_eq!(
            verdict_alone(SnapshotFacts {
                policy,
                ..owned(Owner::None, Cascade::Retain)
            }),
            verdict
        );
    }
}

#[test]
fn operator_deletions_follow_prune_table_and_are_not_held() {
    let table = [
        (
            PrunedBy::Retention,
            Policy::Delete,
            DeletionVerdict::Delete(DeleteReason::OperatorPrune),
        ),
        (
            PrunedBy::Retention,
            Policy::Retain,
            DeletionVerdict::Retain(RetainReason::Policy),
        ),
        (
            PrunedBy::Retention,
            Policy::Orphan,
            DeletionVerdict::Orphan(OrphanReason::Policy),
        ),
        (
            PrunedBy::FailedHistory,
            Policy::Delete,
            DeletionVerdict::Delete(DeleteReason::OperatorPrune),
        ),
        (
            PrunedBy::FailedHistory,
            Policy::Retain,
            DeletionVerdict::Retain(RetainReason::Policy),
        ),
        (
            PrunedBy::FailedHistory,
            Policy::Orphan,
            DeletionVerdict::Orphan(OrphanReason::Policy),
        ),
        (
            PrunedBy::PolicyCascade,
            Policy::Delete,
            DeletionVerdict::Retain(RetainReason::PolicyDelete),
        ),
        (
            PrunedBy::PolicyCascade,
            Policy::Retain,
            DeletionVerdict::Retain(RetainReason::Policy),
        ),
        (
            PrunedBy::PolicyCascade,
            Policy::Orphan,
            DeletionVerdict::Orphan(OrphanReason::Policy),
        ),
        (
            PrunedBy::ReplacedRun,
            Policy::Delete,
            DeletionVerdict::Retain(RetainReason::ReplacedRun),
        ),
        (
            PrunedBy::ReplacedRun,
            Policy::Retain,
            DeletionVerdict::Retain(RetainReason::Policy),
        ),
        (
            PrunedBy::ReplacedRun,
            Policy::Orphan,
            DeletionVerdict::Orphan(OrphanReason::Policy),
        ),
    ];
    for (pruned_by, policy, verdict) in table {
        let annotated = SnapshotFacts {
            pruned_by,
            policy,
            owner: Owner::Gone,
            ..prune("p", 500)
        };
        let mut pending = members(10, 100);
        pending.push(annotated);
        let plan = decide(&queue(pending));
        assert_eq!(held(&plan), 10, "the breaker trips");
        assert_eq!(
            decision_for(&plan, "p").verdict,
            verdict,
            "{pruned_by:?} {policy:?}"
        );
    }
}

#[test]
fn unknown_prune_annotation_is_external() {
    assert_eq!(PrunedBy::parse(Some("garbage")), PrunedBy::Unknown);
    let annotated = |pruned_by| SnapshotFacts {
        pruned_by,
        pruned_at: Some(t(100)),
        ..owned(Owner::Gone, Cascade::Retain)
    };
    assert_eq!(
        verdict_alone(annotated(PrunedBy::parse(Some("garbage")))),
        KEPT_BY_SCHEDULE
    );
    assert_eq!(
        verdict_alone(annotated(PrunedBy::parse(Some("Retention")))),
        KEPT_BY_SCHEDULE
    );
    assert_eq!(
        verdict_alone(annotated(PrunedBy::parse(Some("retention")))),
        DeletionVerdict::Delete(DeleteReason::OperatorPrune)
    );
}

#[test]
fn prune_annotation_is_valid_within_60_seconds() {
    for (pruned, counts) in [(39, false), (40, true), (100, true), (160, true), (161, false)] {
        let annotated = SnapshotFacts {
            pruned_at: Some(t(pruned)),
            ..prune("a", 100)
        };
        let expected = if counts {
            DeletionVerdict::Delete(DeleteReason::OperatorPrune)
        } else {
            BELOW
        };
        assert_eq!(
            verdict_alone(annotated),
            expected,
            "annotated at {pruned}, deleted at 100"
        );
    }
    assert_eq!(
        verdict_alone(SnapshotFacts {
            pruned_at: None,
            ..prune("a", 100)
        }),
        BELOW,
        "pruned-by without pruned-at is ignored"
    );
}

#[test]
fn upgrade_prune_annotation_never_expires() {
    let reannotated = SnapshotFacts {
        pruned_at: Some(t(900)),
        reannotated: true,
        ..prune("a", 100)
    };
    assert_eq!(
        verdict_alone(reannotated),
        DeletionVerdict::Delete(DeleteReason::OperatorPrune)
    );
}

#[test]
fn skip_overrides_prune_hold_and_namespace_deletion() {
    let all = SnapshotFacts {
        skip: true,
        held: HeldCondition::Held { since: t(200) },
        snapshot: None,
        mover: OwnMover::Running,
        ..prune("a", 100)
    };
    let plan = decide(&torn_down(OnNamespaceDelete::Delete, all));
    assert_eq!(
        decision_for(&plan, "a").verdict,
        DeletionVerdict::Orphan(OrphanReason::Skip)
    );
    assert!(decision_for(&plan, "a").finalizes());
}

#[test]
fn crd_deletion_keeps_data() {
    let mut queue = queue(members(3, 100));
    queue.crd_terminating = true;
    let plan = decide(&queue);
    assert!(
        plan.decisions
            .iter()
            .all(|d| d.verdict == DeletionVerdict::Orphan(OrphanReason::ApiGoingAway))
    );
    assert_eq!(plan.repositories[0].count, 0);
    assert_eq!(
        plan.decisions[0].verdict,
        DeletionVerdict::Orphan(OrphanReason::ApiGoingAway)
    );
}

#[test]
fn terminating_namespace_without_repository_orphans() {
    for policy in [Policy::Delete, Policy::Retain, Policy::Orphan, Policy::Unknown] {
        for repository in [Resolution::Gone, Resolution::Unreadable] {
            let gone = SnapshotFacts {
                policy,
                repository,
                namespace_state: NamespaceState::Terminating,
                ..member("a", 100)
            };
            let unresolved_queue = DeletionQueue {
                snapshots: vec![gone],
                cache: CacheSync::Synced,
                ..DeletionQueue::default()
            };
            assert_eq!(
                verdict_of(&decide(&unresolved_queue), 0),
                DeletionVerdict::Orphan(OrphanReason::NamespaceTerminating)
            );
        }
    }
}

#[test]
fn namespace_orphan_overrides_cascade_and_prune() {
    for on_namespace_delete in [OnNamespaceDelete::Orphan, OnNamespaceDelete::Unknown] {
        for m in [owned(Owner::Gone, Cascade::Delete), prune("a", 100)] {
            let plan = decide(&torn_down(on_namespace_delete, m));
            assert_eq!(
                decision_for(&plan, "a").verdict,
                DeletionVerdict::Orphan(OrphanReason::NamespaceTerminating)
            );
        }
    }
}

#[test]
fn namespace_delete_bypasses_schedule_guard_but_not_breaker() {
    let child = owned(Owner::Gone, Cascade::Retain);
    let plan = decide(&torn_down(OnNamespaceDelete::Delete, child.clone()));
    assert_eq!(decision_for(&plan, "a").verdict, BELOW);
    let mut queue = torn_down(OnNamespaceDelete::Delete, child);
    queue.repositories[0].threshold = Some(1);
    assert_eq!(held(&decide(&queue)), 1);
}

#[test]
fn namespace_delete_allows_prune_during_hold() {
    let mut queue = torn_down(OnNamespaceDelete::Delete, prune("p", 500));
    queue.snapshots.extend(members(10, 100));
    let plan = decide(&queue);
    assert_eq!(held(&plan), 10);
    assert_eq!(submitted(&plan), ["p"]);
}

#[test]
fn policy_cascade_is_external_under_namespace_delete() {
    let annotated = SnapshotFacts {
        pruned_by: PrunedBy::PolicyCascade,
        ..prune("a", 100)
    };
    let plan = decide(&torn_down(OnNamespaceDelete::Delete, annotated));
    assert_eq!(decision_for(&plan, "a").verdict, BELOW);
    assert_eq!(plan.repositories[0].count, 1);
}

#[test]
fn retain_and_orphan_are_never_held() {
    let mut pending = members(10, 100);
    pending.push(SnapshotFacts {
        policy: Policy::Retain,
        ..member("r", 100)
    });
    pending.push(SnapshotFacts {
        policy: Policy::Orphan,
        ..member("o", 100)
    });
    let plan = decide(&queue(pending));
    assert_eq!(held(&plan), 10);
    assert!(decision_for(&plan, "r").finalizes() && decision_for(&plan, "o").finalizes());
}

#[test]
fn discovered_unknown_or_conflicting_origin_is_retained() {
    let policy = |label: Option<&str>, status: Option<&str>| {
        effective_policy(Some(Policy::Delete), Origin::parse(label), Origin::parse(status))
    };
    for (label, status) in [
        (Some("discovered"), Some("discovered")),
        (Some("discovered"), None),
        (None, Some("discovered")),
        (Some("Scheduled"), Some("scheduled")),
        (Some("martian"), None),
        (Some("scheduled"), Some("manual")),
    ] {
        assert_eq!(policy(label, status), Policy::Retain, "{label:?} {status:?}");
    }
    for origin in ["scheduled", "manual", "adopted", "replicated"] {
        assert_eq!(policy(Some(origin), Some(origin)), Policy::Delete);
        assert_eq!(policy(None, Some(origin)), Policy::Delete);
    }
    assert_eq!(
        effective_policy(None, None, None),
        Policy::Delete,
        "the default policy is Delete"
    );
    assert_eq!(effective_policy(Some(Policy::Orphan), None, None), Policy::Orphan);
}

#[test]
fn completed_replaced_run_keeps_snapshot() {
    let replaced = SnapshotFacts {
        pruned_by: PrunedBy::ReplacedRun,
        ..prune("a", 100)
    };
    assert_eq!(
        verdict_alone(replaced),
        DeletionVerdict::Retain(RetainReason::ReplacedRun)
    );
}

#[test]
fn unusable_job_namespace_orphans_and_unreadable_waits() {
    for (job_namespace, verdict) in [
        (
            JobNamespace::Terminating,
            DeletionVerdict::Orphan(OrphanReason::JobNamespaceUnavailable),
        ),
        (
            JobNamespace::NotSet,
            DeletionVerdict::Orphan(OrphanReason::JobNamespaceUnavailable),
        ),
        (
            JobNamespace::Unknown,
            DeletionVerdict::Wait(Wait::JobNamespaceUnknown),
        ),
        (JobNamespace::Active, BELOW),
    ] {
        assert_eq!(
            verdict_alone(SnapshotFacts {
                job_namespace,
                ..member("a", 100)
            }),
            verdict
        );
    }
    let plan = decide(&queue(vec![SnapshotFacts {
        job_namespace: JobNamespace::Unknown,
        ..member("a", 100)
    }]));
    assert_eq!(plan.wake_at, Some(t(1015)));
}

#[test]
fn cluster_repository_deletes_for_terminating_namespace() {
    let key = RepositoryKey::ClusterRepository { name: "nas".into() };
    let m = SnapshotFacts {
        recorded_repository: Some(key.clone()),
        repository: Resolution::Resolved(key.clone()),
        namespace_state: NamespaceState::Terminating,
        ..member("a", 100)
    };
    let mut queue = queue(vec![m]);
    queue.repositories = vec![RepositoryFacts {
        on_namespace_delete: OnNamespaceDelete::Delete,
        ..repository(key)
    }];
    assert_eq!(submitted(&decide(&queue)), ["a"]);
}

#[test]
fn shared_snapshot_is_retained() {
    let shared = SnapshotFacts {
        sharing: Sharing::WithLive("app/b".into()),
        ..member("a", 100)
    };
    assert_eq!(
        verdict_alone(shared.clone()),
        DeletionVerdict::Retain(RetainReason::SharedSnapshot)
    );
    assert_eq!(
        verdict_alone(SnapshotFacts {
            sharing: shared.sharing,
            ..prune("a", 100)
        }),
        DeletionVerdict::Retain(RetainReason::SharedSnapshot)
    );
    assert_eq!(
        verdict_alone(SnapshotFacts {
            sharing: Sharing::Unknown,
            ..member("a", 100)
        }),
        DeletionVerdict::Wait(Wait::SharingUnknown)
    );
}

#[test]
fn objects_sharing_a_snapshot_share_a_batch() {
    let mut pair = members(2, 100);
    pair[1].snapshot = pair[0].snapshot.clone();
    assert_eq!(submitted(&decide(&queue(pair))).len(), 2);
}

#[test]
fn prune_waits_for_held_object_with_same_id() {
    let mut pending = members(10, 100);
    let same = SnapshotFacts {
        snapshot: pending[0].snapshot.clone(),
        ..prune("p", 500)
    };
    pending.push(same);
    let plan = decide(&queue(pending));
    assert_eq!(
        decision_for(&plan, "p").deferred_by,
        Some(Wait::SharedWithPending)
    );
    assert!(plan.submit.is_none());
}

#[test]
fn missing_repository_orphans_and_unreadable_waits() {
    let unresolved_queue = |repository| DeletionQueue {
        snapshots: vec![SnapshotFacts {
            repository,
            recorded_repository: None,
            ..member("a", 100)
        }],
        cache: CacheSync::Synced,
        ..DeletionQueue::default()
    };
    assert_eq!(
        verdict_of(&decide(&unresolved_queue(Resolution::Gone)), 0),
        DeletionVerdict::Orphan(OrphanReason::RepositoryUnknown)
    );
    assert_eq!(
        verdict_of(&decide(&unresolved_queue(Resolution::Unreadable)), 0),
        DeletionVerdict::Wait(Wait::RepositoryUnreadable)
    );
}

#[test]
fn repository_mismatch_waits() {
    let mismatched = SnapshotFacts {
        recorded_repository: Some(other()),
        ..member("a", 100)
    };
    assert_eq!(
        verdict_alone(mismatched),
        DeletionVerdict::Wait(Wait::RepositoryMismatch)
    );
    let foreign = SnapshotFacts {
        recorded_repository: Some(other()),
        repository: Resolution::Resolved(other()),
        ..member("a", 100)
    };
    assert_eq!(
        verdict_alone(foreign),
        DeletionVerdict::Wait(Wait::RepositoryMismatch)
    );
}

#[test]
fn unreadable_owner_waits() {
    let plan = decide(&queue(vec![owned(Owner::Unknown, Cascade::Retain)]));
    assert_eq!(
        decision_for(&plan, "a").verdict,
        DeletionVerdict::Wait(Wait::OwnerUnknown)
    );
    assert_eq!(plan.repositories[0].count, 1);
    let plan = decide(&queue(vec![owned(Owner::Unknown, Cascade::Delete)]));
    assert_eq!(
        decision_for(&plan, "a").deferred_by,
        Some(Wait::OwnerUnknown),
        "the owner must be known before submission"
    );
}

#[test]
fn unrecognized_values_wait() {
    assert_eq!(
        verdict_alone(SnapshotFacts {
            policy: Policy::Unknown,
            ..member("a", 100)
        }),
        DeletionVerdict::Wait(Wait::UnknownDeletionPolicy)
    );
    assert_eq!(
        verdict_alone(SnapshotFacts {
            policy: Policy::Unknown,
            ..prune("a", 100)
        }),
        DeletionVerdict::Wait(Wait::UnknownDeletionPolicy)
    );
    assert_eq!(
        verdict_alone(owned(Owner::Gone, Cascade::Unknown)),
        DeletionVerdict::Wait(Wait::UnknownOnScheduleDelete)
    );
}

/// A schedule edit protects data before it reaches the Snapshots.
#[test]
fn effective_cascade_is_stricter_of_snapshot_and_schedule() {
    let all = [
        None,
        Some(Cascade::Retain),
        Some(Cascade::Delete),
        Some(Cascade::Unknown),
    ];
    for snapshot in all {
        for schedule in all {
            let both = [
                snapshot.unwrap_or(Cascade::Retain),
                schedule.unwrap_or(Cascade::Delete),
            ];
            let expected = if both.contains(&Cascade::Retain) {
                Cascade::Retain
            } else if both.contains(&Cascade::Unknown) {
                Cascade::Unknown
            } else {
                Cascade::Delete
            };
            assert_eq!(
                effective_cascade(snapshot, schedule),
                expected,
                "{snapshot:?} {schedule:?}"
            );
        }
    }
}

#[test]
fn origin_values_are_parsed() {
    for (value, origin) in [
        ("scheduled", Origin::Scheduled),
        ("manual", Origin::Manual),
        ("discovered", Origin::Discovered),
        ("adopted", Origin::Adopted),
        ("replicated", Origin::Replicated),
        ("Scheduled", Origin::Unreadable),
        ("", Origin::Unreadable),
    ] {
        assert_eq!(Origin::parse(Some(value)), Some(origin), "{value}");
    }
    assert_eq!(Origin::parse(None), None);
}
