//! Builders for deletion test inputs. By default a Snapshot's data is eligible for deletion.

use holdfast_core::deletion::{
    CacheSync, Cascade, Decision, DeletionPlan, DeletionQueue, DeletionVerdict, HeldCondition, JobNamespace,
    LiveBatch, NamespaceState, OnNamespaceDelete, OwnMover, Owner, Policy, PrunedBy, RecordedAcknowledgement,
    RecordedSnapshot, RepositoryFacts, RepositoryKey, Resolution, Settings, Sharing, SnapshotFacts, wave,
};
use jiff::Timestamp;

/// The test epoch plus `n` seconds.
pub fn t(n: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + n).unwrap()
}

/// The decision time, after every quiet window.
pub fn now() -> Timestamp {
    t(1000)
}

pub fn nas() -> RepositoryKey {
    RepositoryKey::Repository {
        namespace: "backup".into(),
        name: "nas".into(),
    }
}

pub fn other() -> RepositoryKey {
    RepositoryKey::Repository {
        namespace: "other".into(),
        name: "nas".into(),
    }
}

pub fn repository(key: RepositoryKey) -> RepositoryFacts {
    RepositoryFacts {
        key,
        threshold: None,
        on_namespace_delete: OnNamespaceDelete::Orphan,
        suspend: false,
        read_only: false,
        connected: true,
        acknowledgement: None,
        recovery_window: Some(jiff::SignedDuration::ZERO),
        recorded_acknowledgement: None,
        rejected_acknowledgement: None,
        latest_held_deletion_at: None,
        backoff_until: None,
    }
}

/// An external deletion of a manual Snapshot, at second `at`, old enough for the quiet window.
pub fn member(name: &str, at: i64) -> SnapshotFacts {
    SnapshotFacts {
        uid: format!("uid-{name}"),
        namespace: "app".into(),
        name: name.into(),
        deleted_at: t(at),
        first_seen: t(at),
        skip: false,
        pruned_by: PrunedBy::None,
        pruned_at: None,
        reannotated: false,
        policy: Policy::Delete,
        cascade: Cascade::Retain,
        owner: Owner::None,
        namespace_state: NamespaceState::Live,
        recorded_repository: Some(nas()),
        repository: Resolution::Resolved(nas()),
        snapshot: Some(RecordedSnapshot {
            id: format!("id-{name}").into(),
            source: Some("p@app:/pvc/data".into()),
            start: Some(t(0)),
        }),
        sharing: Sharing::Alone,
        mover: OwnMover::None,
        held: HeldCondition::NotHeld,
        job_namespace: JobNamespace::Active,
        attempts: 0,
        next_attempt_at: None,
        isolated: false,
        document_bytes: 200,
    }
}

/// A Snapshot just pruned by retention.
pub fn prune(name: &str, at: i64) -> SnapshotFacts {
    SnapshotFacts {
        pruned_by: PrunedBy::Retention,
        pruned_at: Some(t(at)),
        ..member(name, at)
    }
}

pub fn members(count: usize, at: i64) -> Vec<SnapshotFacts> {
    (0..count).map(|n| member(&format!("m{n:04}"), at)).collect()
}

pub fn queue(members: Vec<SnapshotFacts>) -> DeletionQueue {
    DeletionQueue {
        repositories: vec![repository(nas())],
        snapshots: members,
        cache: CacheSync::Synced,
        ..DeletionQueue::default()
    }
}

/// A queue with one repository object that has this threshold.
pub fn queue_with_threshold(threshold: u32, members: Vec<SnapshotFacts>) -> DeletionQueue {
    let mut queue = queue(members);
    queue.repositories[0].threshold = Some(threshold);
    queue
}

/// Annotates the repository and records the acknowledgement as already seen.
pub fn acknowledge(repository: &mut RepositoryFacts, at: i64) {
    let value = t(at).to_string();
    repository.acknowledgement = Some(value.clone());
    repository.recorded_acknowledgement = Some(RecordedAcknowledgement {
        value,
        effective: t(at),
        seen_at: t(at),
    });
}

pub fn live(job: &str, members: &[&str], started: bool) -> LiveBatch {
    LiveBatch {
        job: job.into(),
        repository: nas(),
        members: members.iter().map(|name| format!("uid-{name}")).collect(),
        started,
        created_at: t(990),
    }
}

pub fn decide(queue: &DeletionQueue) -> DeletionPlan {
    wave(queue, &Settings::default(), now())
}

/// The verdict when `member` is the only pending deletion.
pub fn verdict_alone(member: SnapshotFacts) -> DeletionVerdict {
    verdict_of(&decide(&queue(vec![member])), 0)
}

/// A queue with `member` in a terminating namespace.
pub fn torn_down(on_namespace_delete: OnNamespaceDelete, mut member: SnapshotFacts) -> DeletionQueue {
    member.namespace_state = NamespaceState::Terminating;
    let mut queue = queue(vec![member]);
    queue.repositories[0].on_namespace_delete = on_namespace_delete;
    queue
}

pub fn verdict_of(plan: &DeletionPlan, index: usize) -> DeletionVerdict {
    plan.decisions[index].verdict
}

pub fn decision_for<'a>(plan: &'a DeletionPlan, name: &str) -> &'a Decision {
    plan.decision(&format!("uid-{name}")).unwrap()
}

/// Names of the Snapshots in the submitted batch, in order.
pub fn submitted(plan: &DeletionPlan) -> Vec<String> {
    plan.submit
        .iter()
        .flat_map(|batch| batch.members.iter())
        .map(|uid| uid.strip_prefix("uid-").unwrap().to_owned())
        .collect()
}

pub fn held(plan: &DeletionPlan) -> usize {
    plan.decisions
        .iter()
        .filter(|decision| decision.verdict.is_held())
        .count()
}
