//! Enumerates the inputs of the deletion decision as axes, and builds a test input from one value per axis.
//!
//! Value 0 is the baseline: an external deletion of one manual Snapshot, which is submitted. Every enum
//! variant is covered, and times lie on and next to each boundary.

use holdfast_core::deletion::{
    CacheSync, Cascade, DeletionQueue, HeldCondition, JobNamespace, LiveBatch, NamespaceState,
    OnNamespaceDelete, OwnMover, Owner, Policy, PrunedBy, QueueLatch, RecordedAcknowledgement,
    RecordedSnapshot, RepositoryFacts, RepositoryKey, Resolution, Settings, Sharing, SnapshotFacts,
};
use jiff::{SignedDuration, Timestamp};

/// UID of the Snapshot under test.
pub const MEMBER: &str = "uid-a";

/// One value for each axis.
pub type Point = [u8; AXES];

macro_rules! axes {
    ($($(#[$doc:meta])* $name:ident: $size:literal,)*) => {
        /// Indexes of the axes.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Axis { $($(#[$doc])* $name,)* }
        /// Number of axes.
        pub const AXES: usize = [$($size),*].len();
        /// Number of values per axis.
        pub const SIZES: Point = [$($size),*];
        /// Axis names.
        pub const NAMES: [&str; AXES] = [$(stringify!($name)),*];
    };
}

axes! {
    Skip: 2,
    Uninstall: 2,
    /// Recorded with a source; none; without a source.
    Snapshot: 3,
    Mover: 4,
    Namespace: 3,
    OnNamespaceDelete: 3,
    JobNamespace: 4,
    PrunedBy: 7,
    /// `pruned-at`: at the deletion, 60 or 61 s before, 60 or 61 s after, unset, rewritten a day later.
    PrunedAt: 8,
    Policy: 4,
    Cascade: 3,
    Owner: 6,
    Sharing: 3,
    Resolution: 9,
    Held: 3,
    /// Unset; at or just before the deletion; the same on the second repository object.
    HeldThrough: 5,
    /// 3, 0, absent (4), 1.
    Threshold: 4,
    /// The second repository object: none; threshold 0, 2 or unset; no repository objects at all.
    Second: 5,
    /// Number of other pending deletions that count.
    Others: 4,
    Acknowledgement: 10,
    /// Acknowledgement on the second object: none, or at the deletion time.
    OtherAcknowledgement: 2,
    /// None; its own Job not started, started; another Job not started, started.
    Live: 5,
    /// Ready; cache unsynced; another operator; both.
    DeletionQueue: 4,
    /// The suspended object: none, first, second.
    Suspend: 3,
    Connected: 2,
    RepositoryBackoff: 2,
    /// Never tried, tried and due, tried and not due.
    Tries: 3,
    /// Seen long ago, as long ago as the quiet window, a second less.
    FirstSeen: 3,
    Paused: 2,
    /// No cap, below it, at it.
    Cap: 3,
    Bytes: 2,
    /// Another pending deletion with the same snapshot ID: none, waiting, eligible.
    Twin: 3,
    /// The queue's latch: none; at or just before the deletion; with a deleted object's threshold; with an
    /// outdated threshold.
    StoredLatch: 5,
    /// A Snapshot with an unresolved repository: none, counting, in a terminating namespace.
    Unplaced: 3,
}

/// The test epoch plus `n` seconds.
pub fn t(n: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + n).unwrap()
}

/// The moment of the decision.
pub fn now() -> Timestamp {
    t(1000)
}

const DELETED: i64 = 100;

fn key(namespace: &str) -> RepositoryKey {
    RepositoryKey::Repository {
        namespace: namespace.into(),
        name: "nas".into(),
    }
}

fn baseline(uid: &str, at: i64) -> SnapshotFacts {
    SnapshotFacts {
        uid: uid.into(),
        namespace: "app".into(),
        name: uid.into(),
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
        recorded_repository: Some(key("own")),
        repository: Resolution::Resolved(key("own")),
        snapshot: Some(RecordedSnapshot {
            id: uid.into(),
            source: Some("p@app:/data".into()),
            start: None,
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

/// A deletion that counts toward the threshold but is backing off.
fn counted(uid: &str) -> SnapshotFacts {
    SnapshotFacts {
        attempts: 1,
        next_attempt_at: Some(t(3000)),
        ..baseline(uid, DELETED + 100)
    }
}

fn acknowledge(repository: &mut RepositoryFacts, value: &str, recorded: &str, effective: i64) {
    repository.acknowledgement = Some(value.into());
    repository.recorded_acknowledgement = Some(RecordedAcknowledgement {
        value: recorded.into(),
        effective: t(effective),
        seen_at: t(effective),
    });
}

fn acknowledgement(repository: &mut RepositoryFacts, choice: u8) {
    let at = |n: i64| t(n).to_string();
    let exact = at(DELETED);
    match choice {
        0 => {}
        1 => acknowledge(repository, &exact, &exact, DELETED),
        // One second too early.
        2 => acknowledge(repository, &at(DELETED - 1), &at(DELETED - 1), DELETED - 1),
        // Not recorded yet.
        3 => repository.acknowledgement = Some(exact),
        // Another value is recorded.
        4 => acknowledge(repository, &exact, &at(DELETED + 1), DELETED + 1),
        // Not a time at all.
        5 => acknowledge(repository, "yes", "yes", DELETED),
        // Annotation removed.
        6 => {
            acknowledge(repository, &exact, &exact, DELETED);
            repository.acknowledgement = None;
        }
        // Not RFC 3339.
        7 => {
            let loose = exact.replace('T', " ");
            acknowledge(repository, &loose, &loose, DELETED);
        }
        // In the future, and clamped to before the deletion.
        8 => acknowledge(repository, &at(5000), &at(5000), DELETED - 1),
        // The record covers more than the annotation.
        9 => acknowledge(repository, &at(DELETED - 1), &at(DELETED - 1), 5000),
        more => panic!("no acknowledgement {more}"),
    }
}

fn repository(namespace: &str, threshold: Option<u32>) -> RepositoryFacts {
    RepositoryFacts {
        key: key(namespace),
        threshold,
        on_namespace_delete: OnNamespaceDelete::Orphan,
        suspend: false,
        read_only: false,
        connected: true,
        acknowledgement: None,
        recovery_window: Some(SignedDuration::ZERO),
        recorded_acknowledgement: None,
        rejected_acknowledgement: None,
        latest_held_deletion_at: None,
        backoff_until: None,
    }
}

fn member(at: impl Fn(Axis) -> usize) -> SnapshotFacts {
    let pruned_by = [
        PrunedBy::None,
        PrunedBy::Unknown,
        PrunedBy::Retention,
        PrunedBy::FailedHistory,
        PrunedBy::PolicyCascade,
        PrunedBy::ReplacedRun,
        PrunedBy::Unjustified,
    ][at(Axis::PrunedBy)];
    let annotated = match pruned_by {
        PrunedBy::None => [None; 8],
        PrunedBy::Unknown
        | PrunedBy::Retention
        | PrunedBy::Unjustified
        | PrunedBy::FailedHistory
        | PrunedBy::PolicyCascade
        | PrunedBy::ReplacedRun => [
            Some(0),
            Some(-60),
            Some(-61),
            Some(60),
            Some(61),
            None,
            Some(86_400),
            None,
        ],
    };
    let mut facts = SnapshotFacts {
        skip: at(Axis::Skip) == 1,
        pruned_by,
        pruned_at: annotated[at(Axis::PrunedAt)].map(|apart| t(DELETED + apart)),
        reannotated: at(Axis::PrunedAt) >= 6 && pruned_by != PrunedBy::None,
        policy: [Policy::Delete, Policy::Retain, Policy::Orphan, Policy::Unknown][at(Axis::Policy)],
        cascade: [Cascade::Retain, Cascade::Delete, Cascade::Unknown][at(Axis::Cascade)],
        owner: [
            Owner::None,
            Owner::Alive,
            Owner::Gone,
            Owner::Replaced,
            Owner::Terminating,
            Owner::Unknown,
        ][at(Axis::Owner)],
        namespace_state: [
            NamespaceState::Live,
            NamespaceState::Terminating,
            NamespaceState::Unreadable,
        ][at(Axis::Namespace)],
        sharing: [
            Sharing::Alone,
            Sharing::WithLive("app/b".into()),
            Sharing::Unknown,
        ][at(Axis::Sharing)]
        .clone(),
        mover: [
            OwnMover::None,
            OwnMover::Running,
            OwnMover::Unread,
            OwnMover::Unknown,
        ][at(Axis::Mover)],
        held: [
            HeldCondition::NotHeld,
            HeldCondition::Held { since: t(DELETED) },
            HeldCondition::Unreadable,
        ][at(Axis::Held)],
        job_namespace: [
            JobNamespace::Active,
            JobNamespace::Terminating,
            JobNamespace::Unknown,
            JobNamespace::NotSet,
        ][at(Axis::JobNamespace)],
        attempts: u32::from(at(Axis::Tries) > 0),
        next_attempt_at: [None, Some(t(999)), Some(t(1001))][at(Axis::Tries)],
        first_seen: [t(DELETED), t(990), t(991)][at(Axis::FirstSeen)],
        isolated: false,
        document_bytes: [200, usize::MAX][at(Axis::Bytes)],
        ..baseline(MEMBER, DELETED)
    };
    match at(Axis::Snapshot) {
        0 => {}
        1 => facts.snapshot = None,
        _ => facts
            .snapshot
            .iter_mut()
            .for_each(|snapshot| snapshot.source = None),
    }
    let (recorded, resolution) = match at(Axis::Resolution) {
        0 => (Some("own"), Resolution::Resolved(key("own"))),
        1 => (None, Resolution::Resolved(key("own"))),
        2 => (Some("own"), Resolution::Gone),
        3 => (None, Resolution::Gone),
        4 => (Some("own"), Resolution::Unreadable),
        5 => (None, Resolution::Unreadable),
        6 => (Some("second"), Resolution::Resolved(key("own"))),
        7 => (Some("far"), Resolution::Resolved(key("far"))),
        _ => (Some("second"), Resolution::Resolved(key("second"))),
    };
    facts.recorded_repository = recorded.map(key);
    facts.repository = resolution;
    facts
}

fn repositories(at: impl Fn(Axis) -> usize) -> Vec<RepositoryFacts> {
    let mut primary = repository("own", [Some(3), Some(0), None, Some(1)][at(Axis::Threshold)]);
    primary.on_namespace_delete = [
        OnNamespaceDelete::Orphan,
        OnNamespaceDelete::Delete,
        OnNamespaceDelete::Unknown,
    ][at(Axis::OnNamespaceDelete)];
    primary.latest_held_deletion_at =
        [None, Some(t(DELETED)), Some(t(DELETED - 1)), None, None][at(Axis::HeldThrough)];
    primary.suspend = at(Axis::Suspend) == 1;
    primary.connected = at(Axis::Connected) == 0;
    primary.backoff_until = [None, Some(t(1001))][at(Axis::RepositoryBackoff)];
    acknowledgement(&mut primary, at(Axis::Acknowledgement).try_into().unwrap());
    let mut second = match at(Axis::Second) {
        0 => return vec![primary],
        4 => return Vec::new(),
        choice => repository("second", [Some(0), Some(2), None][choice - 1]),
    };
    second.latest_held_deletion_at =
        [None, None, None, Some(t(DELETED)), Some(t(DELETED - 1))][at(Axis::HeldThrough)];
    // The opposite of the first object, so that reading the wrong one is detected.
    second.on_namespace_delete = [
        OnNamespaceDelete::Delete,
        OnNamespaceDelete::Orphan,
        OnNamespaceDelete::Orphan,
    ][at(Axis::OnNamespaceDelete)];
    second.suspend = at(Axis::Suspend) == 2;
    acknowledgement(&mut second, at(Axis::OtherAcknowledgement).try_into().unwrap());
    vec![primary, second]
}

/// Builds the queue and settings for `point`.
pub fn build(point: &Point) -> (DeletionQueue, Settings) {
    let at = |axis: Axis| usize::from(point[axis as usize]);
    let mut members = vec![member(at)];
    for n in 0..at(Axis::Others) {
        members.push(counted(["uid-b", "uid-c", "uid-d"][n]));
    }
    let twin = |owner| SnapshotFacts {
        owner,
        snapshot: members[0].snapshot.clone(),
        ..baseline("uid-e", DELETED)
    };
    match at(Axis::Twin) {
        0 => {}
        1 => members.push(twin(Owner::Unknown)),
        _ => members.push(twin(Owner::None)),
    }
    let without_repository = SnapshotFacts {
        recorded_repository: None,
        repository: Resolution::Unreadable,
        ..counted("uid-f")
    };
    let live = |is_primary: bool, started| LiveBatch {
        job: "snapdel-nas-0".into(),
        repository: key("own"),
        members: vec![if is_primary { MEMBER.into() } else { "uid-b".into() }],
        started,
        created_at: t(990),
    };
    let repositories = repositories(at);
    let stored_latch = |through: i64, thresholds: &[(&str, u32)]| QueueLatch {
        latest_held_deletion_at: Some(t(through)),
        thresholds: thresholds.iter().map(|(name, n)| (key(name), *n)).collect(),
    };
    let queue = DeletionQueue {
        max_batch_size: None,
        writers: None,
        maintenance: false,
        repositories,
        latch: match at(Axis::StoredLatch) {
            0 => None,
            1 => Some(stored_latch(DELETED, &[])),
            2 => Some(stored_latch(DELETED - 1, &[])),
            3 => Some(stored_latch(DELETED, &[("own", 0), ("gone", 2)])),
            _ => Some(stored_latch(DELETED, &[("own", 2)])),
        },
        undelete: Default::default(),
        expired: Default::default(),
        snapshots: members,
        without_repository: match at(Axis::Unplaced) {
            0 => Vec::new(),
            1 => vec![without_repository],
            _ => vec![SnapshotFacts {
                namespace_state: NamespaceState::Terminating,
                ..without_repository
            }],
        },
        live: match at(Axis::Live) {
            0 => None,
            1 => Some(live(true, false)),
            2 => Some(live(true, true)),
            3 => Some(live(false, false)),
            _ => Some(live(false, true)),
        },
        cache: [
            CacheSync::Synced,
            CacheSync::Cold,
            CacheSync::Synced,
            CacheSync::Cold,
        ][at(Axis::DeletionQueue)],
        foreign_manager: at(Axis::DeletionQueue) >= 2,
        crd_terminating: at(Axis::Uninstall) == 1,
        live_jobs_in_cluster: [9, 2, 3][at(Axis::Cap)],
    };
    let settings = Settings {
        quiet_window: SignedDuration::from_secs(10),
        max_jobs: [0, 3, 3][at(Axis::Cap)],
        paused: at(Axis::Paused) == 1,
        default_threshold: 4,
        default_recovery_window: SignedDuration::ZERO,
        ..Settings::default()
    };
    (queue, settings)
}
