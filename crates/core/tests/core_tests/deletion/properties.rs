//! Property tests of the snapshot deletion invariants (`docs/design.md#invariants`) on random inputs.

use crate::deletion::support::*;
use holdfast_core::deletion::*;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

fn pruned_by() -> impl Strategy<Value = PrunedBy> {
    select(vec![
        PrunedBy::None,
        PrunedBy::None,
        PrunedBy::None,
        PrunedBy::Retention,
        PrunedBy::Retention,
        PrunedBy::FailedHistory,
        PrunedBy::PolicyCascade,
        PrunedBy::ReplacedRun,
        PrunedBy::Unknown,
    ])
}

/// Generates `usual` seven times out of eight.
fn odd<T: Clone + std::fmt::Debug + 'static>(usual: T, odd: Vec<T>) -> impl Strategy<Value = T> {
    (0_u8..8, select(odd)).prop_map(move |(n, odd)| if n == 0 { odd } else { usual.clone() })
}

fn any_member() -> impl Strategy<Value = SnapshotFacts> {
    let request = (
        0_i64..30,
        prop::bool::weighted(0.05),
        pruned_by(),
        -80_i64..80,
        any::<bool>(),
        0_u8..8,
    );
    let inputs = (
        odd(
            Policy::Delete,
            vec![Policy::Retain, Policy::Orphan, Policy::Unknown],
        ),
        odd(Cascade::Retain, vec![Cascade::Delete, Cascade::Unknown]),
        odd(
            Owner::None,
            vec![
                Owner::Alive,
                Owner::Gone,
                Owner::Replaced,
                Owner::Terminating,
                Owner::Unknown,
            ],
        ),
        odd(
            NamespaceState::Live,
            vec![NamespaceState::Terminating, NamespaceState::Unreadable],
        ),
        odd(Some(nas()), vec![None, Some(other())]),
        odd(
            OwnMover::None,
            vec![OwnMover::Running, OwnMover::Unread, OwnMover::Unknown],
        ),
        odd(
            JobNamespace::Active,
            vec![
                JobNamespace::Terminating,
                JobNamespace::Unknown,
                JobNamespace::NotSet,
            ],
        ),
        odd(
            Sharing::Alone,
            vec![Sharing::WithLive("app/l".into()), Sharing::Unknown],
        ),
    );
    let state = (
        odd(
            HeldCondition::NotHeld,
            vec![HeldCondition::Held { since: t(200) }, HeldCondition::Unreadable],
        ),
        odd(0_u8, vec![1, 2]),
        odd(0_u32, vec![1, 5]),
        odd(None, vec![Some(t(900)), Some(t(1100))]),
        0_u8..12,
        900_i64..1001,
    );
    (request, inputs, state).prop_map(|(request, inputs, state)| {
        let (at, skip, pruned_by, skew, reannotated, id) = request;
        let (policy, cascade, owner, namespace_state, recorded, mover, job_namespace, sharing) = inputs;
        let (held, resolution, attempts, next_attempt_at, snapshot, first_seen) = state;
        let resolved = recorded.clone().unwrap_or_else(nas);
        SnapshotFacts {
            deleted_at: t(500 + at),
            first_seen: t(first_seen),
            skip,
            pruned_by,
            pruned_at: (pruned_by != PrunedBy::None).then(|| t(500 + at + skew)),
            reannotated: reannotated && skew > 60,
            policy,
            cascade,
            owner,
            namespace_state,
            recorded_repository: recorded,
            repository: match resolution {
                0 => Resolution::Resolved(resolved),
                1 => Resolution::Gone,
                _ => Resolution::Unreadable,
            },
            snapshot: (snapshot != 0).then(|| RecordedSnapshot {
                id: if id == 0 {
                    "shared".into()
                } else {
                    format!("id-{at}-{snapshot}-{first_seen}").into()
                },
                source: (snapshot != 1).then(|| "p@app:/pvc/data".into()),
                start: None,
            }),
            sharing,
            mover,
            held,
            job_namespace,
            attempts,
            next_attempt_at,
            ..member("x", 0)
        }
    })
}

fn any_repository(key: RepositoryKey) -> impl Strategy<Value = RepositoryFacts> {
    (
        select(vec![None, Some(0), Some(1), Some(3), Some(8), Some(40)]),
        select(vec![
            OnNamespaceDelete::Orphan,
            OnNamespaceDelete::Delete,
            OnNamespaceDelete::Unknown,
        ]),
        prop::bool::weighted(0.05),
        prop::bool::weighted(0.95),
        select(vec![
            None,
            None,
            Some("nonsense".to_owned()),
            Some(t(515).to_string()),
            Some(t(9999).to_string()),
        ]),
        any::<bool>(),
        select(vec![None, None, Some(t(510)), Some(t(530))]),
        select(vec![None, None, None, Some(t(1200))]),
    )
        .prop_map(
            move |(threshold, on_namespace_delete, suspend, connected, ack, recorded, through, backoff)| {
                let recorded = match &ack {
                    Some(value) if recorded => Some(RecordedAcknowledgement {
                        value: value.clone(),
                        effective: t(520),
                        seen_at: t(600),
                    }),
                    _ => None,
                };
                RepositoryFacts {
                    key: key.clone(),
                    threshold,
                    on_namespace_delete,
                    suspend,
                    read_only: false,
                    connected,
                    acknowledgement: ack,
                    recovery_window: Some(jiff::SignedDuration::ZERO),
                    rejected_acknowledgement: None,
                    recorded_acknowledgement: recorded,
                    latest_held_deletion_at: through,
                    backoff_until: backoff,
                }
            },
        )
}

/// A repository object deleted during a hold.
fn gone() -> RepositoryKey {
    RepositoryKey::ClusterRepository { name: "gone".into() }
}

fn any_queue() -> impl Strategy<Value = DeletionQueue> {
    (
        any_repository(nas()),
        prop::option::weighted(0.3, any_repository(other())),
        prop_oneof![8 => vec(any_member(), 0..8), 1 => vec(any_member(), 0..40)],
        vec(any_member(), 0..3),
        prop::option::weighted(0.3, (any::<bool>(), 1_usize..6)),
        prop::bool::weighted(0.02),
        prop::bool::weighted(0.02),
        prop::option::weighted(0.15, (select(vec![None, Some(t(515))]), 0_u32..9)),
    )
        .prop_map(
            |(first, second, mut members, mut without_repository, live_batch, cold, foreign, latch)| {
                for (n, member) in members.iter_mut().enumerate() {
                    member.uid = format!("uid-m{n}");
                    member.name = format!("m{n}");
                }
                for (n, member) in without_repository.iter_mut().enumerate() {
                    member.uid = format!("uid-u{n}");
                    (member.recorded_repository, member.repository) = (None, Resolution::Unreadable);
                }
                let live = live_batch.map(|(started, count)| LiveBatch {
                    members: members.iter().take(count).map(|m| m.uid.clone()).collect(),
                    ..live("snapdel-nas-0", &[], started)
                });
                DeletionQueue {
                    latch: latch.map(|(latest_held_deletion_at, threshold)| QueueLatch {
                        latest_held_deletion_at,
                        thresholds: [(gone(), threshold)].into(),
                    }),
                    undelete: Default::default(),
                    expired: Default::default(),
                    repositories: std::iter::once(first).chain(second).collect(),
                    snapshots: members,
                    without_repository,
                    live,
                    cache: if cold { CacheSync::Cold } else { CacheSync::Synced },
                    foreign_manager: foreign,
                    ..DeletionQueue::default()
                }
            },
        )
}

fn find<'a>(queue: &'a DeletionQueue, uid: &str) -> &'a SnapshotFacts {
    queue.snapshots.iter().find(|m| m.uid == uid).unwrap()
}

fn is_latched(queue: &DeletionQueue, m: &SnapshotFacts) -> bool {
    let kept = queue
        .latch
        .as_ref()
        .and_then(|latch| latch.latest_held_deletion_at);
    let through = queue
        .repositories
        .iter()
        .filter_map(|r| r.latest_held_deletion_at)
        .chain(kept)
        .max();
    let stamped_before = !m.reannotated
        && !matches!(m.pruned_by, PrunedBy::None | PrunedBy::Unknown)
        && m.pruned_at
            .is_some_and(|p| p <= m.deleted_at && p >= m.deleted_at - jiff::SignedDuration::from_mins(1));
    m.held != HeldCondition::NotHeld || (!stamped_before && through.is_some_and(|time| m.deleted_at <= time))
}

fn is_covered(queue: &DeletionQueue, m: &SnapshotFacts) -> bool {
    let Resolution::Resolved(key) = &m.repository else {
        return false;
    };
    queue.repositories.iter().filter(|r| r.key == *key).any(|r| {
        r.recorded_acknowledgement
            .as_ref()
            .is_some_and(|a| r.acknowledgement.as_ref() == Some(&a.value) && m.deleted_at <= a.effective)
    })
}

fn breaker_is_off(queue: &DeletionQueue) -> bool {
    queue.repositories.iter().all(|r| r.threshold == Some(0))
}

/// The breaker is disabled, including on objects deleted during the hold.
fn latch_is_off(queue: &DeletionQueue) -> bool {
    let remembered = queue.latch.iter().flat_map(|latch| &latch.thresholds);
    breaker_is_off(queue)
        && remembered
            .filter(|(key, _)| **key == gone())
            .all(|(_, n)| *n == 0)
}

/// Applies the plan, assuming that its delete Job succeeds.
fn apply(queue: &mut DeletionQueue, plan: &DeletionPlan) {
    for (key, plan) in plan.repositories.iter().map(|p| (&p.key, p)) {
        let facts = queue.repositories.iter_mut().find(|r| r.key == *key).unwrap();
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
    match &plan.latch {
        QueueLatchChange::Keep => {}
        QueueLatchChange::Write(latch) => queue.latch = Some(latch.clone()),
        QueueLatchChange::Forget => queue.latch = None,
    }
    let in_batch: Vec<&str> = plan
        .submit
        .iter()
        .flat_map(|b| b.members.iter().map(String::as_str))
        .collect();
    queue.snapshots.retain(|m| {
        let decision = plan.decision(&m.uid).unwrap();
        !decision.finalizes() && !in_batch.contains(&m.uid.as_str())
    });
    for member in &mut queue.snapshots {
        if plan.decision(&member.uid).unwrap().held_change == HeldChange::Set {
            member.held = HeldCondition::Held { since: now() };
        }
    }
    if plan.withdraw.is_some() {
        queue.live = None;
    }
}

/// Cases of each property.
const CASES: u32 = 9_200;

/// `HOLDFAST_EVERY` divides the number of cases, to speed up mutation testing.
fn cases() -> u32 {
    let every = std::env::var("HOLDFAST_EVERY").ok().and_then(|n| n.parse().ok());
    CASES / every.unwrap_or(1)
}

#[test]
fn properties_total_at_least_100_000_cases() {
    let (_, properties) = include_str!("properties.rs")
        .rsplit_once("\nproptest! {")
        .unwrap();
    let properties = properties.matches("#[test]").count();
    println!("{properties} properties, {CASES} cases each");
    assert!(properties * CASES as usize >= 100_000);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn invariant_1_only_eligible_deletions_are_submitted(queue in any_queue()) {
        let plan = decide(&queue);
        let Some(batch) = &plan.submit else { return Ok(()) };
        prop_assert!(queue.live.is_none() && queue.cache == CacheSync::Synced && !queue.foreign_manager);
        prop_assert!(queue.repositories.iter().all(|r| r.connected && !r.suspend));
        prop_assert!(!batch.members.is_empty() && batch.members.len() <= 200 && batch.job_name.len() <= 63);
        for uid in &batch.members {
            let m = find(&queue, uid);
            prop_assert!(!m.skip && m.policy == Policy::Delete && m.mover == OwnMover::None);
            prop_assert_eq!(&m.sharing, &Sharing::Alone);
            prop_assert_eq!(&m.repository, &Resolution::Resolved(batch.repository.clone()));
            prop_assert!(m.recorded_repository.is_some() || batch.members.len() == 1);
            prop_assert!(m.namespace_state != NamespaceState::Unreadable && m.owner != Owner::Unknown);
            prop_assert!(m.snapshot.as_ref().unwrap().source.is_some() && m.job_namespace == JobNamespace::Active);
            prop_assert!(m.next_attempt_at.is_none_or(|at| at <= now()));
            let fresh = m.reannotated
                || m.pruned_at.is_some_and(|p| (p.as_second() - m.deleted_at.as_second()).abs() <= 60);
            let prune = matches!(m.pruned_by, PrunedBy::Retention | PrunedBy::FailedHistory) && fresh && !is_latched(&queue, m);
            let below = plan.repositories[0].count < plan.repositories[0].threshold.unwrap() as usize;
            let off = if is_latched(&queue, m) { latch_is_off(&queue) } else { breaker_is_off(&queue) };
            prop_assert!(prune || off || is_covered(&queue, m) || (below && !is_latched(&queue, m)));
        }
    }

    #[test]
    fn invariant_2_latched_deletion_needs_acknowledgement_or_threshold_zero(queue in any_queue()) {
        let plan = decide(&queue);
        for uid in plan.submit.iter().flat_map(|b| &b.members) {
            let m = find(&queue, uid);
            prop_assert!(!is_latched(&queue, m) || is_covered(&queue, m) || latch_is_off(&queue));
        }
    }

    #[test]
    fn deleting_repository_object_never_ends_hold(queue in any_queue(), second in any_repository(other())) {
        let mut queue = queue;
        queue.repositories.truncate(1);
        queue.repositories.push(second);
        let before = decide(&queue);
        let members = queue.snapshots.clone();
        apply(&mut queue, &before);
        queue.snapshots = members;
        queue.repositories.pop();
        let after = decide(&queue);
        for uid in after.submit.iter().flat_map(|b| &b.members) {
            prop_assert!(!before.decision(uid).unwrap().verdict.is_held() || is_covered(&queue, find(&queue, uid)));
        }
    }

    #[test]
    fn held_deletions_are_latched_and_not_submitted(queue in any_queue()) {
        let plan = decide(&queue);
        for decision in plan.decisions.iter().filter(|d| d.verdict.is_held()) {
            prop_assert!(plan.submit.iter().all(|b| !b.members.contains(&decision.uid)));
            let m = find(&queue, &decision.uid);
            let mut latched = queue.clone();
            let original: Vec<SnapshotFacts> = latched.snapshots.clone();
            apply(&mut latched, &plan);
            latched.snapshots = original;
            prop_assert!(latched.repositories.iter().any(|r| r.latest_held_deletion_at.is_some_and(|t| m.deleted_at <= t)));
        }
    }

    #[test]
    fn breaker_counts_every_destructive_external_deletion(queue in any_queue()) {
        let plan = decide(&queue);
        let destructive = plan.decisions.iter().filter(|d| match d.verdict {
            DeletionVerdict::Held(_) => true,
            DeletionVerdict::Delete(reason) => reason == DeleteReason::BelowThreshold,
            DeletionVerdict::InFlight | DeletionVerdict::NoData(_) | DeletionVerdict::Orphan(_) | DeletionVerdict::Retain(_) | DeletionVerdict::Wait(_) => false,
        }).count();
        prop_assert!(plan.repositories[0].count >= destructive, "the count is too low");
    }

    #[test]
    fn unknown_input_never_submits_more(queue in any_queue(), which in 0_usize..40, fact in 0_u8..6) {
        let before = decide(&queue);
        let mut uncertain = queue.clone();
        let Some(m) = uncertain.snapshots.get_mut(which) else { return Ok(()) };
        let uid = m.uid.clone();
        match fact {
            0 => m.namespace_state = NamespaceState::Unreadable,
            1 => m.owner = Owner::Unknown,
            2 => m.mover = OwnMover::Unknown,
            3 => m.sharing = Sharing::Unknown,
            4 => m.job_namespace = JobNamespace::Unknown,
            _ => m.policy = Policy::Unknown,
        }
        let after = decide(&uncertain);
        prop_assert!(after.submit.iter().all(|b| !b.members.contains(&uid)));
        // Uncertainty about one Snapshot must not end the hold of another.
        for decision in before.decisions.iter().filter(|d| d.verdict.is_held() && d.uid != uid) {
            let counted_less = after.repositories[0].count < before.repositories[0].count;
            prop_assert!(!counted_less || after.decision(&decision.uid).unwrap().verdict.is_held());
        }
    }

    #[test]
    fn plan_is_deterministic_and_order_independent(queue in any_queue(), turn in 0_usize..40) {
        let plan = decide(&queue);
        prop_assert_eq!(&plan, &decide(&queue));
        let mut shuffled = queue.clone();
        shuffled.repositories.reverse();
        shuffled.snapshots.reverse();
        let len = shuffled.snapshots.len();
        if len > 0 {
            shuffled.snapshots.rotate_left(turn % len);
            let twice = shuffled.snapshots[0].clone();
            shuffled.snapshots.push(twice);
        }
        prop_assert_eq!(&plan, &decide(&shuffled));
    }

    #[test]
    fn invariant_6_a_held_wave_of_any_size_does_not_hold_prunes(wave_size in 10_usize..120, prunes in 1_usize..50) {
        let mut pending = members(wave_size, 100);
        pending.extend((0..prunes).map(|n| prune(&format!("p{n}"), 300)));
        let plan = decide(&queue(pending));
        prop_assert_eq!(held(&plan), wave_size);
        prop_assert_eq!(submitted(&plan).len(), prunes);
    }

    #[test]
    fn every_snapshot_is_finalized_submitted_or_explained(queue in any_queue()) {
        let plan = decide(&queue);
        prop_assert_eq!(plan.decisions.len(), queue.snapshots.len());
        prop_assert!(plan.wake_at.is_none_or(|at| at > now()));
        for decision in &plan.decisions {

            let ends = decision.finalizes();
            let in_batch = plan.submit.iter().any(|b| b.members.contains(&decision.uid));
            let explained = decision.waits_for().is_some() || decision.verdict.is_held() || decision.verdict == DeletionVerdict::InFlight;
            prop_assert!(u8::from(ends) + u8::from(in_batch) + u8::from(explained) == 1, "{:?}", decision);
        }
    }

    #[test]
    fn invariant_5_reconciling_converges_without_ending_holds(queue in any_queue()) {
        let mut queue = queue;
        let mut ever_held: Vec<String> = Vec::new();
        for round in 0.. {
            prop_assert!(round < 60, "no fixed point: {:?}", decide(&queue));
            let plan = decide(&queue);
            for uid in plan.submit.iter().flat_map(|b| &b.members) {
                let m = find(&queue, uid);
                prop_assert!(!ever_held.contains(uid) || is_covered(&queue, m) || latch_is_off(&queue));
            }
            ever_held.extend(plan.decisions.iter().filter(|d| d.verdict.is_held()).map(|d| d.uid.clone()));
            apply(&mut queue, &plan);
            if plan.is_noop() {
                break;
            }
        }
        let last = decide(&queue);
        prop_assert!(last.submit.is_none() && last.withdraw.is_none());
    }

    #[test]
    fn confirm_returns_only_deletable_snapshots(cached in any_queue(), live in any_queue()) {
        let Some(batch) = decide(&cached).submit else { return Ok(()) };
        let plan = decide(&live);
        if let Some(confirmed) = plan.confirm(&batch) {
            for uid in &confirmed.members {
                prop_assert!(batch.members.contains(uid));
                prop_assert!(plan.decision(uid).unwrap().verdict.deletes());
            }
        }
    }
}
