//! Reference implementation of the snapshot deletion decision (`docs/design/deletion.md`). It never calls the
//! production decision code.

use super::columns::{Columns, NamespaceEffect, Requester, certain, covered, latched, resolved};
use super::rows::{Outcome, matching_row};
use holdfast_core::deletion::{
    CacheSync, DeleteReason, DeletionQueue, DeletionVerdict, HeldReason, NamespaceState, OnNamespaceDelete,
    OwnMover, Owner, RepositoryKey, Rule, Settings, SnapshotFacts, Wait,
};
use jiff::Timestamp;

/// The expected decision for one Snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expected {
    pub verdict: DeletionVerdict,
    pub rule: Rule,
    /// Every reason that defers the verdict; empty means act now.
    pub obstacles: Vec<&'static str>,
}

/// Returns the expected decision for each of `queue.snapshots`, and the breaker's count.
pub fn expect(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> (Vec<Expected>, usize) {
    if let Some(wait) = nothing_is_decided(queue) {
        let undecided = Expected {
            verdict: DeletionVerdict::Wait(wait),
            rule: Rule::DeletionQueue,
            obstacles: Vec::new(),
        };
        return (vec![undecided; queue.snapshots.len()], 0);
    }
    let count = count(queue);
    let mut all: Vec<Expected> = queue
        .snapshots
        .iter()
        .map(|member| {
            let row = matching_row(&Columns::of(member, queue, member.namespace_state));
            let verdict = match row.outcome {
                Outcome::Is(verdict) => verdict,
                Outcome::Prune => DeletionVerdict::Delete(DeleteReason::OperatorPrune),
                Outcome::AskBreaker => breaker(member, queue, settings, count),
            };
            Expected {
                verdict,
                rule: row.rule,
                obstacles: Vec::new(),
            }
        })
        .collect();
    let uncertain: Vec<bool> = queue
        .snapshots
        .iter()
        .zip(&all)
        .map(|(member, expected)| is_uncertain(member, expected.verdict))
        .collect();
    for (member, expected) in queue.snapshots.iter().zip(&mut all) {
        let mut reasons = obstacles(expected.verdict, member, queue, settings, now);
        let twin = |other: &SnapshotFacts| other.uid != member.uid && same_snapshot(member, other);
        let shared = queue.snapshots.iter().zip(&uncertain).any(|(m, d)| *d && twin(m));
        if expected.verdict.deletes() && (shared || queue.without_repository.iter().any(twin)) {
            reasons.push("SharedWithPending");
        }
        expected.obstacles = reasons;
    }
    add_batch_waits(&mut all, queue, settings, now);
    (all, count)
}

/// The reason, if any, that blocks the whole queue.
fn nothing_is_decided(queue: &DeletionQueue) -> Option<Wait> {
    match (queue.foreign_manager, queue.cache) {
        (true, CacheSync::Synced | CacheSync::Cold) => Some(Wait::ConflictingOperator),
        (false, CacheSync::Cold) => Some(Wait::CacheNotSynced),
        (false, CacheSync::Synced) => None,
    }
}

/// The smallest non-zero threshold, or 0 if all are 0.
fn threshold(queue: &DeletionQueue, settings: &Settings) -> usize {
    queue
        .repositories
        .iter()
        .map(|repository| repository.threshold.unwrap_or(settings.default_threshold) as usize)
        .filter(|threshold| *threshold != 0)
        .min()
        .unwrap_or(0)
}

/// The possible states of the Snapshot's namespace.
fn possible_states(member: &SnapshotFacts) -> &'static [NamespaceState] {
    match member.namespace_state {
        NamespaceState::Live => &[NamespaceState::Live],
        NamespaceState::Terminating => &[NamespaceState::Terminating],
        NamespaceState::Unreadable => &[NamespaceState::Live, NamespaceState::Terminating],
    }
}

/// Whether the deletion is unacknowledged and, in the worst case, external and destructive.
fn counts(member: &SnapshotFacts, queue: &DeletionQueue) -> bool {
    !covered(member, queue)
        && possible_states(member).iter().any(|state| {
            let columns = Columns::of(member, queue, *state);
            if columns.in_flight {
                // The Job deletes the data regardless of the current inputs.
                return columns.requester != Requester::Prune;
            }
            matching_row(&columns.at_worst()).outcome == Outcome::AskBreaker
        })
}

/// Like [`counts`] for a Snapshot that may resolve to any of the queue's repository objects.
fn counts_unplaced(member: &SnapshotFacts, queue: &DeletionQueue) -> bool {
    let opted_in = queue
        .repositories
        .iter()
        .any(|repository| repository.on_namespace_delete == OnNamespaceDelete::Delete);
    possible_states(member).iter().any(|state| {
        let columns = Columns::of(member, queue, *state).at_worst();
        let namespace_effect = match columns.namespace_effect {
            NamespaceEffect::TornDown | NamespaceEffect::OptedIn if opted_in => NamespaceEffect::OptedIn,
            NamespaceEffect::TornDown | NamespaceEffect::OptedIn => NamespaceEffect::TornDown,
            NamespaceEffect::Stays => NamespaceEffect::Stays,
        };
        matching_row(&Columns {
            namespace_effect,
            ..columns
        })
        .outcome
            == Outcome::AskBreaker
    })
}

/// The breaker's count.
fn count(queue: &DeletionQueue) -> usize {
    let placed = queue.snapshots.iter().filter(|member| counts(member, queue));
    let without_repository = queue
        .without_repository
        .iter()
        .filter(|member| counts_unplaced(member, queue));
    placed.count() + without_repository.count()
}

/// Whether any repository object, existing or deleted during the hold, has a non-zero threshold.
fn latch_applies(queue: &DeletionQueue, settings: &Settings) -> bool {
    let present = |key: &RepositoryKey| queue.repositories.iter().any(|repository| repository.key == *key);
    threshold(queue, settings) != 0
        || queue.latch.iter().any(|latch| {
            let gone = latch.thresholds.iter().filter(|(key, _)| !present(key));
            gone.map(|(_, threshold)| *threshold)
                .any(|threshold| threshold != 0)
        })
}

fn breaker(
    member: &SnapshotFacts,
    queue: &DeletionQueue,
    settings: &Settings,
    count: usize,
) -> DeletionVerdict {
    let threshold = threshold(queue, settings);
    if covered(member, queue) {
        DeletionVerdict::Delete(DeleteReason::Acknowledged)
    } else if latched(member, queue) && latch_applies(queue, settings) {
        DeletionVerdict::Held(HeldReason::MassDeletionBreaker)
    } else if threshold == 0 {
        DeletionVerdict::Delete(DeleteReason::BreakerDisabled)
    } else if count >= threshold {
        DeletionVerdict::Held(HeldReason::MassDeletionBreaker)
    } else {
        DeletionVerdict::Delete(DeleteReason::BelowThreshold)
    }
}

/// A wait reason and its predicate.
type Obstacle = (
    &'static str,
    fn(&SnapshotFacts, &DeletionQueue, &Settings, Timestamp) -> bool,
);

/// Unknown inputs of the Snapshot itself.
const UNCERTAINTIES: &[Obstacle] = &[
    ("NamespaceUnreadable", |m, _, _, _| {
        m.namespace_state == NamespaceState::Unreadable
    }),
    ("OwnerUnknown", |m, _, _, _| m.owner == Owner::Unknown),
    ("BackupJobRunning", |m, _, _, _| m.mover == OwnMover::Running),
    ("BackupResultPending", |m, _, _, _| m.mover == OwnMover::Unread),
    ("BackupJobUnknown", |m, _, _, _| m.mover == OwnMover::Unknown),
    ("SourceNotRecorded", |m, _, _, _| {
        m.snapshot.as_ref().is_none_or(|s| s.source.is_none())
    }),
];

/// A retry time beyond the maximum backoff came from a wrong clock and is ignored.
fn is_ahead(at: Timestamp, now: Timestamp, longest: i64) -> bool {
    at > now && (at.as_second() - now.as_second()) <= longest
}

/// Independent reasons that defer an allowed deletion.
const OBSTACLES: &[Obstacle] = &[
    ("RepositoryNotConnected", |_, queue, _, _| {
        queue.repositories.iter().any(|repository| !repository.connected)
    }),
    ("RepositorySuspended", |_, queue, _, _| {
        queue.repositories.iter().any(|repository| repository.suspend)
    }),
    ("DeletionsPaused", |_, _, settings, _| settings.paused),
    ("RepositoryBackingOff", |m, queue, _, now| {
        certain(m, queue)
            .and_then(|repository| repository.backoff_until)
            .is_some_and(|until| is_ahead(until, now, 600))
    }),
    ("BackingOff", |m, _, _, now| {
        m.next_attempt_at.is_some_and(|at| is_ahead(at, now, 3600))
    }),
    ("MetadataTooLarge", |m, _, settings, _| {
        m.document_bytes > settings.max_bytes
    }),
    ("BatchRunning", |m, queue, _, _| {
        queue
            .live
            .as_ref()
            .is_some_and(|batch| !batch.members.contains(&m.uid))
    }),
];

/// Whether this Snapshot blocks other deletions of the same snapshot ID.
fn is_uncertain(member: &SnapshotFacts, verdict: DeletionVerdict) -> bool {
    let undecided = verdict.is_held() || verdict.wait().is_some();
    let doubt = |(_, applies): &Obstacle| {
        // These predicates read only the Snapshot.
        applies(
            member,
            &DeletionQueue::default(),
            &Settings::default(),
            Timestamp::UNIX_EPOCH,
        )
    };
    undecided || (verdict.deletes() && UNCERTAINTIES.iter().any(doubt))
}

fn same_snapshot(first: &SnapshotFacts, other: &SnapshotFacts) -> bool {
    match (&first.snapshot, &other.snapshot) {
        (Some(first), Some(other)) => first.id == other.id,
        (None, _) | (_, None) => false,
    }
}

/// Whether the Snapshot is assigned to a Job that has not started.
fn bound(member: &SnapshotFacts, queue: &DeletionQueue) -> bool {
    queue
        .live
        .as_ref()
        .is_some_and(|batch| !batch.started && batch.members.contains(&member.uid))
}

fn obstacles(
    verdict: DeletionVerdict,
    member: &SnapshotFacts,
    queue: &DeletionQueue,
    settings: &Settings,
    now: Timestamp,
) -> Vec<&'static str> {
    let mut reasons: Vec<&'static str> = Vec::new();
    if bound(member, queue) && (verdict.deletes() || verdict.finalizes_without_deleting()) {
        reasons.extend(["JobNotStarted", "JobCancelling"]);
    }
    if verdict.deletes() {
        let present = UNCERTAINTIES
            .iter()
            .chain(OBSTACLES)
            .filter(|(_, applies)| applies(member, queue, settings, now));
        reasons.extend(present.map(|(reason, _)| *reason));
    }
    reasons
}

/// Adds the waits that depend on other deletions: quiet window, Job limit and batch membership.
fn add_batch_waits(all: &mut [Expected], queue: &DeletionQueue, settings: &Settings, now: Timestamp) {
    let ready = |all: &[Expected]| -> Vec<usize> {
        let mut ready: Vec<usize> = (0..all.len())
            .filter(|index| all[*index].verdict.deletes() && all[*index].obstacles.is_empty())
            .collect();
        ready.sort_by_key(|index| (queue.snapshots[*index].deleted_at, &queue.snapshots[*index].uid));
        ready
    };
    let external =
        |expected: &Expected| expected.verdict != DeletionVerdict::Delete(DeleteReason::OperatorPrune);
    let object = |index: usize| resolved(&queue.snapshots[index], queue).map(|r| &r.key);
    let fresh = |all: &[Expected], index: usize| {
        queue.snapshots[index].attempts == 0
            && all[index].verdict != DeletionVerdict::Delete(DeleteReason::Acknowledged)
    };
    let candidates = ready(all);
    let mut quiet = Vec::new();
    for index in candidates.iter().copied().filter(|index| fresh(all, *index)) {
        let alone = queue.snapshots[index].recorded_repository.is_none();
        let oldest = candidates
            .iter()
            .copied()
            .filter(|other| {
                let together = !alone
                    && queue.snapshots[*other].recorded_repository.is_some()
                    && object(*other) == object(index);
                // External deletions do not share the window of an older prune.
                let same_kind = external(&all[*other]) || !external(&all[index]);
                *other == index || (together && same_kind && fresh(all, *other))
            })
            .map(|other| queue.snapshots[other].first_seen)
            .min();
        if oldest.is_some_and(|seen| now.duration_since(seen) < settings.quiet_window) {
            quiet.push(index);
        }
    }
    for index in quiet {
        all[index].obstacles.push("QuietWindow");
    }
    let capped = settings.max_jobs > 0 && queue.live_jobs_in_cluster >= settings.max_jobs;
    let ready = ready(all);
    for index in ready.iter().copied() {
        let alone = queue.snapshots[index].recorded_repository.is_none();
        let first = ready[0];
        if capped {
            all[index].obstacles.push("JobLimitReached");
        } else if index == first {
            // The oldest is always submitted.
        } else if alone {
            all[index].obstacles.push("BatchIsolated");
        } else if queue.snapshots[first].recorded_repository.is_none() || object(index) != object(first) {
            all[index].obstacles.push("NextBatch");
        }
    }
}
