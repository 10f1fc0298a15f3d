//! Exhaustively checks the per-Snapshot deletion rules: data is deleted exactly when no rule protects it. The
//! protecting conditions are restated here independently of rule order.

use crate::deletion::support::*;
use holdfast_core::deletion::guard::{Context, Guarded, could_be_destructive, evaluate};
use holdfast_core::deletion::*;

const PRUNED_BY: [PrunedBy; 6] = [
    PrunedBy::None,
    PrunedBy::Retention,
    PrunedBy::FailedHistory,
    PrunedBy::PolicyCascade,
    PrunedBy::ReplacedRun,
    PrunedBy::Unknown,
];
const POLICIES: [Policy; 4] = [Policy::Delete, Policy::Retain, Policy::Orphan, Policy::Unknown];
const CASCADES: [Cascade; 3] = [Cascade::Retain, Cascade::Delete, Cascade::Unknown];
const OWNERS: [Owner; 6] = [
    Owner::None,
    Owner::Alive,
    Owner::Gone,
    Owner::Replaced,
    Owner::Terminating,
    Owner::Unknown,
];
const NAMESPACES: [NamespaceState; 3] = [
    NamespaceState::Live,
    NamespaceState::Terminating,
    NamespaceState::Unreadable,
];
const ON_NAMESPACE_DELETE: [OnNamespaceDelete; 3] = [
    OnNamespaceDelete::Orphan,
    OnNamespaceDelete::Delete,
    OnNamespaceDelete::Unknown,
];
const JOB_NAMESPACES: [JobNamespace; 4] = [
    JobNamespace::Active,
    JobNamespace::Terminating,
    JobNamespace::Unknown,
    JobNamespace::NotSet,
];
const MOVERS: [OwnMover; 4] = [
    OwnMover::None,
    OwnMover::Running,
    OwnMover::Unread,
    OwnMover::Unknown,
];

fn sharings() -> [Sharing; 3] {
    [
        Sharing::Alone,
        Sharing::WithLive("app/b".into()),
        Sharing::Unknown,
    ]
}

fn repositories() -> [Resolution; 3] {
    [
        Resolution::Resolved(nas()),
        Resolution::Gone,
        Resolution::Unreadable,
    ]
}

/// Calls `check` with every input combination of rules 1 to 8 (`docs/design/deletion.md#deletion-rules`).
fn every_combination(skips: &[bool], owners: &[Owner], mut check: impl FnMut(&SnapshotFacts, &Context)) {
    let recorded = member("a", 100).snapshot;
    let snapshots = [
        (recorded.clone(), OwnMover::None),
        (recorded, OwnMover::Running),
        (None, OwnMover::None),
        (None, OwnMover::Running),
        (None, OwnMover::Unread),
        (None, OwnMover::Unknown),
    ];
    let mut m = member("a", 100);
    for &skip in skips {
        m.skip = skip;
        for (pruned_by, pruned_at) in PRUNED_BY
            .iter()
            .flat_map(|s| [(s, Some(t(90))), (s, Some(t(-900)))])
        {
            (m.pruned_by, m.pruned_at) = (*pruned_by, pruned_at);
            for (snapshot, mover) in &snapshots {
                (m.snapshot, m.mover) = (snapshot.clone(), *mover);
                for sharing in sharings() {
                    m.sharing = sharing;
                    for repository in repositories() {
                        m.repository = repository;
                        for policy in POLICIES {
                            m.policy = policy;
                            remaining_combinations(&mut m, owners, &mut check);
                        }
                    }
                }
            }
        }
    }
}

fn remaining_combinations(
    m: &mut SnapshotFacts,
    owners: &[Owner],
    check: &mut impl FnMut(&SnapshotFacts, &Context),
) {
    for cascade in CASCADES {
        for &owner in owners {
            for job_namespace in JOB_NAMESPACES {
                for namespace_state in NAMESPACES {
                    (m.cascade, m.owner, m.job_namespace, m.namespace_state) =
                        (cascade, owner, job_namespace, namespace_state);
                    for on_namespace_delete in ON_NAMESPACE_DELETE {
                        for latched in [false, true] {
                            let in_queue = matches!(m.repository, Resolution::Resolved(_));
                            let context = Context {
                                crd_terminating: false,
                                on_namespace_delete,
                                in_queue,
                                latched,
                            };
                            check(m, &context);
                        }
                    }
                }
            }
        }
    }
}

/// Whether any rule protects the data.
fn a_guard_applies(m: &SnapshotFacts, c: &Context) -> bool {
    let torn_down = m.namespace_state == NamespaceState::Terminating;
    let opted_in = torn_down && c.on_namespace_delete == OnNamespaceDelete::Delete;
    let fresh = m.pruned_at == Some(t(90));
    let own_prune =
        fresh && matches!(m.pruned_by, PrunedBy::Retention | PrunedBy::FailedHistory) && !c.latched;
    let guards = [
        m.skip,
        m.snapshot.is_none(),
        torn_down && !opted_in,
        m.job_namespace != JobNamespace::Active,
        m.policy != Policy::Delete,
        fresh && m.pruned_by == PrunedBy::ReplacedRun,
        fresh && m.pruned_by == PrunedBy::PolicyCascade && !opted_in,
        !own_prune
            && !opted_in
            && matches!(m.owner, Owner::Gone | Owner::Replaced | Owner::Terminating)
            && m.cascade != Cascade::Delete,
        !own_prune && !opted_in && m.owner == Owner::Unknown && m.cascade != Cascade::Delete,
        m.sharing != Sharing::Alone,
        m.repository != Resolution::Resolved(nas()),
    ];
    guards.into_iter().any(|guard| guard)
}

#[test]
fn data_is_deleted_exactly_when_no_guard_applies() {
    let mut passed = [0_u32; 2];
    // Gone also represents Replaced and Terminating here; the last test covers each.
    every_combination(&[false], &[Owner::None, Owner::Gone, Owner::Unknown], |m, c| {
        let guarded = evaluate(m, c);
        let free = matches!(guarded, Guarded::Prune | Guarded::External);
        assert_eq!(free, !a_guard_applies(m, c), "{m:?} {c:?} {guarded:?}");
        match guarded {
            Guarded::Decided(verdict, rule) => {
                assert!((Rule::Skip..Rule::Breaker).contains(&rule));
                assert!(verdict.finalizes_without_deleting() || verdict.wait().is_some());
                if verdict.finalizes_without_deleting() {
                    // A deletion that keeps its data does not count, unless its namespace is unreadable.
                    let counts = could_be_destructive(m, c);
                    assert!(
                        !counts || m.namespace_state == NamespaceState::Unreadable,
                        "{m:?} {c:?} {guarded:?}"
                    );
                }
            }
            Guarded::Prune => {
                assert!(!c.latched && !could_be_destructive(m, c));
                passed[0] += 1;
            }
            Guarded::External => {
                assert!(could_be_destructive(m, c), "must count: {m:?} {c:?}");
                passed[1] += 1;
            }
        }
    });
    assert!(passed[0] > 0 && passed[1] > 0);
}

#[test]
fn the_skip_annotation_is_absolute_in_every_combination() {
    every_combination(&[true], &[Owner::None, Owner::Gone], |m, c| {
        assert_eq!(
            evaluate(m, c),
            Guarded::Decided(DeletionVerdict::Orphan(OrphanReason::Skip), Rule::Skip)
        );
        assert!(!could_be_destructive(m, c));
    });
}

#[test]
fn crd_deletion_orphans_every_combination() {
    every_combination(&[false], &[Owner::None, Owner::Gone], |m, c| {
        let context = Context {
            crd_terminating: true,
            ..*c
        };
        let expected = Guarded::Decided(
            DeletionVerdict::Orphan(OrphanReason::ApiGoingAway),
            Rule::ApiGoingAway,
        );
        assert_eq!(evaluate(m, &context), expected);
    });
}

/// Adds the inputs that only `wave` reads: recorded repository, source, hold and threshold.
#[test]
fn full_decision_submits_only_certain_deletions() {
    let mut submitted_some = false;
    let mut held_some = false;
    let base = member("a", 100);
    for owner in OWNERS {
        for mover in MOVERS {
            for namespace_state in NAMESPACES {
                for cascade in CASCADES {
                    for pruned_by in PRUNED_BY {
                        let m = SnapshotFacts {
                            owner,
                            mover,
                            namespace_state,
                            cascade,
                            pruned_by,
                            ..base.clone()
                        };
                        for m in variants(&m) {
                            for (on_namespace_delete, threshold) in ON_NAMESPACE_DELETE
                                .into_iter()
                                .flat_map(|o| [(o, 0), (o, 1), (o, 2)])
                            {
                                let mut queue = queue_with_threshold(threshold, vec![m.clone()]);
                                queue.repositories[0].on_namespace_delete = on_namespace_delete;
                                let plan = decide(&queue);
                                check_alone(&m, &queue, &plan);
                                submitted_some |= plan.submit.is_some();
                                held_some |= held(&plan) == 1;
                            }
                        }
                    }
                }
            }
        }
    }
    assert!(submitted_some && held_some);
}

fn variants(base: &SnapshotFacts) -> Vec<SnapshotFacts> {
    let mut all = Vec::new();
    for recorded in [Some(nas()), None] {
        for held in [HeldCondition::NotHeld, HeldCondition::Held { since: t(200) }] {
            for pruned_at in [Some(t(90)), None] {
                for snapshot in [
                    base.snapshot.clone(),
                    None,
                    Some(RecordedSnapshot {
                        id: "x".into(),
                        source: None,
                        start: None,
                    }),
                ] {
                    all.push(SnapshotFacts {
                        recorded_repository: recorded.clone(),
                        held,
                        pruned_at,
                        snapshot,
                        ..base.clone()
                    });
                }
            }
        }
    }
    all
}

fn check_alone(m: &SnapshotFacts, queue: &DeletionQueue, plan: &DeletionPlan) {
    let repository = &queue.repositories[0];
    assert_eq!(plan.decisions.len(), 1);
    let decision = &plan.decisions[0];
    assert!((Rule::Skip..=Rule::Breaker).contains(&decision.rule));
    assert_eq!(
        plan.submit.is_some(),
        decision.verdict.deletes() && decision.deferred_by.is_none()
    );
    if plan.submit.is_some() {
        let latched = m.held != HeldCondition::NotHeld;
        let context = Context {
            crd_terminating: false,
            on_namespace_delete: repository.on_namespace_delete,
            in_queue: true,
            latched,
        };
        assert!(!a_guard_applies(m, &context), "{m:?}");
        assert_eq!(m.mover, OwnMover::None);
        assert_ne!(m.namespace_state, NamespaceState::Unreadable);
        assert_ne!(m.owner, Owner::Unknown);
        assert!(m.snapshot.as_ref().unwrap().source.is_some());
        let prune = matches!(m.pruned_by, PrunedBy::Retention | PrunedBy::FailedHistory)
            && m.pruned_at.is_some()
            && !latched;
        let threshold = repository.threshold.unwrap();
        assert!(
            prune || threshold == 0 || (threshold == 2 && !latched),
            "{m:?} {threshold}"
        );
    }
    if decision.verdict.is_held() {
        assert_eq!(decision.rule, Rule::Breaker);
        assert_eq!(
            plan.repositories[0].latest_held_deletion_at,
            LatchChange::Raise(t(100))
        );
    }
}
