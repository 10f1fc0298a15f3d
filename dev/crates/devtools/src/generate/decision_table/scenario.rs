//! The baseline input that the deletion decision tables vary: one Snapshot, deleted by a user, below the
//! threshold.
//!
//! The tables describe the first Snapshot; any others only raise the pending count.

use holdfast_core::deletion::{
    CacheSync, Cascade, DeletionQueue, HeldCondition, JobNamespace, NamespaceState, OnNamespaceDelete,
    OwnMover, Owner, Plan, Policy, PrunedBy, RecordedSnapshot, RepositoryFacts, RepositoryKey, Resolution,
    Settings, Sharing, SnapshotFacts, wave,
};
use jiff::{SignedDuration, Timestamp};

/// Time of the decision.
pub(super) const NOW: Timestamp = Timestamp::constant(1_800_001_000, 0);
/// When the Snapshot was deleted.
pub(super) const DELETED: Timestamp = Timestamp::constant(1_800_000_000, 0);
/// [`DELETED`] as an annotation value.
pub(super) const DELETED_TEXT: &str = "2027-01-15T08:00:00Z";
/// One second before [`DELETED`].
pub(super) const BEFORE: Timestamp = Timestamp::constant(1_799_999_999, 0);
/// [`BEFORE`] as an annotation value.
pub(super) const BEFORE_TEXT: &str = "2027-01-15T07:59:59Z";
/// After the decision.
pub(super) const LATER: Timestamp = Timestamp::constant(1_800_001_500, 0);
/// The repository's threshold.
pub(super) const THRESHOLD: u32 = 3;

/// A deletion queue and the operator settings.
#[derive(Debug, Clone)]
pub(super) struct Scenario {
    pub(super) queue: DeletionQueue,
    pub(super) settings: Settings,
}

impl Scenario {
    pub(super) fn plain() -> Self {
        Self {
            queue: DeletionQueue {
                repositories: vec![repository()],
                members: vec![snapshot("a")],
                cache: CacheSync::Synced,
                ..DeletionQueue::default()
            },
            settings: Settings::default(),
        }
    }

    pub(super) fn decide(&self) -> Plan {
        wave(&self.queue, &self.settings, NOW)
    }

    /// The Snapshot the tables are about.
    pub(super) fn member(&self) -> Option<&SnapshotFacts> {
        self.queue.members.first()
    }

    /// Modifies the first Snapshot.
    pub(super) fn change(&mut self, change: impl Fn(&mut SnapshotFacts)) {
        self.queue.members.iter_mut().take(1).for_each(change);
    }

    /// Modifies the repository object.
    pub(super) fn repository(&mut self, change: impl Fn(&mut RepositoryFacts)) {
        self.queue.repositories.iter_mut().for_each(change);
    }

    /// Adds pending deletions until the threshold is reached.
    pub(super) fn reach_threshold(&mut self) {
        for uid in ["b", "c"] {
            self.queue.members.push(SnapshotFacts {
                deleted_at: LATER,
                ..snapshot(uid)
            });
        }
    }
}

/// The repository object.
pub(super) fn key() -> RepositoryKey {
    RepositoryKey::Repository {
        namespace: "backup".into(),
        name: "nas".into(),
    }
}

fn repository() -> RepositoryFacts {
    RepositoryFacts {
        key: key(),
        threshold: Some(THRESHOLD),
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

fn snapshot(uid: &str) -> SnapshotFacts {
    SnapshotFacts {
        uid: uid.into(),
        namespace: "app".into(),
        name: uid.into(),
        deleted_at: DELETED,
        first_seen: DELETED,
        skip: false,
        pruned_by: PrunedBy::None,
        pruned_at: None,
        reannotated: false,
        policy: Policy::Delete,
        cascade: Cascade::Retain,
        owner: Owner::None,
        namespace_state: NamespaceState::Live,
        pin: Some(key()),
        repository: Resolution::Resolved(key()),
        snapshot: Some(RecordedSnapshot {
            id: uid.into(),
            source: Some("app@app:/data".into()),
            start: None,
        }),
        sharing: Sharing::Alone,
        mover: OwnMover::None,
        held: HeldCondition::NotHeld,
        job_namespace: JobNamespace::Active,
        attempts: 0,
        next_attempt_at: None,
        isolated: false,
        document_bytes: 0,
    }
}
