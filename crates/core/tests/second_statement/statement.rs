//! What is to become of each member, from the table, the breaker as a set, and a list of obstacles.
//!
//! **Promises.** [`expect`] is all that the comparison knows. Nothing of it calls the decision.
//!
//! **Assumes** `docs/design.md` 3.3 to 3.6.

use super::columns::{Asker, Columns, Home, certain, covered, latched, resolved};
use super::rows::{Says, the_row};
use holdfast_core::deletion::{
    CacheSync, DeleteReason, DeletionQueue, HeldReason, MemberFacts, NamespaceState, OnNamespaceDelete,
    OwnMover, Owner, RepositoryKey, Rule, Settings, Verdict, Wait,
};
use jiff::Timestamp;

/// What is expected of one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expected {
    /// Its verdict.
    pub verdict: Verdict,
    /// The rule that made it.
    pub rule: Rule,
    /// Words of everything that keeps the verdict from being acted on. Empty: it is acted on now.
    pub obstacles: Vec<&'static str>,
}

/// What is expected of each of `lane.members`, and how many count.
pub fn expect(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> (Vec<Expected>, usize) {
    if let Some(wait) = nothing_is_decided(queue) {
        let undecided = Expected {
            verdict: Verdict::Wait(wait),
            rule: Rule::DeletionQueue,
            obstacles: Vec::new(),
        };
        return (vec![undecided; queue.members.len()], 0);
    }
    let count = count(queue);
    let mut all: Vec<Expected> = queue
        .members
        .iter()
        .map(|member| {
            let row = the_row(&Columns::of(member, queue, member.namespace_state));
            let verdict = match row.says {
                Says::Is(verdict) => verdict,
                Says::Prune => Verdict::Delete(DeleteReason::OwnPrune),
                Says::AskBreaker => breaker(member, queue, settings, count, now),
            };
            Expected {
                verdict,
                rule: row.rule,
                obstacles: Vec::new(),
            }
        })
        .collect();
    let doubtful: Vec<bool> = queue
        .members
        .iter()
        .zip(&all)
        .map(|(member, expected)| is_doubtful(member, expected.verdict))
        .collect();
    for (member, expected) in queue.members.iter().zip(&mut all) {
        let mut words = obstacles(expected.verdict, member, queue, settings, now);
        let twin = |other: &MemberFacts| other.uid != member.uid && same_snapshot(member, other);
        let shared = queue.members.iter().zip(&doubtful).any(|(m, d)| *d && twin(m));
        if expected.verdict.deletes() && (shared || queue.unplaced.iter().any(twin)) {
            words.push("SharedWithPending");
        }
        expected.obstacles = words;
    }
    company(&mut all, queue, settings, now);
    (all, count)
}

/// Why nothing at all is decided in the lane.
fn nothing_is_decided(queue: &DeletionQueue) -> Option<Wait> {
    match (queue.foreign_manager, queue.cache) {
        (true, CacheSync::Synced | CacheSync::Cold) => Some(Wait::ForeignManager),
        (false, CacheSync::Cold) => Some(Wait::CacheCold),
        (false, CacheSync::Synced) => None,
    }
}

/// The lane's threshold: the smallest that is not 0, 0 if all are.
fn threshold(queue: &DeletionQueue, settings: &Settings) -> usize {
    queue
        .repositories
        .iter()
        .map(|repository| repository.threshold.unwrap_or(settings.default_threshold) as usize)
        .filter(|threshold| *threshold != 0)
        .min()
        .unwrap_or(0)
}

/// The states in which its namespace may be.
fn possible_states(member: &MemberFacts) -> &'static [NamespaceState] {
    match member.namespace_state {
        NamespaceState::Live => &[NamespaceState::Live],
        NamespaceState::Terminating => &[NamespaceState::Terminating],
        NamespaceState::Unreadable => &[NamespaceState::Live, NamespaceState::Terminating],
    }
}

/// Whether it could turn out to be someone else's deletion of data, and no acknowledgement covers it. Asked in
/// every state in which its namespace may be, with every doubt resolved towards the deletion.
fn counts(member: &MemberFacts, queue: &DeletionQueue) -> bool {
    !covered(member, queue)
        && possible_states(member).iter().any(|state| {
            let columns = Columns::of(member, queue, *state);
            if columns.riding {
                // Whatever is said now, the Job deletes it.
                return columns.asker != Asker::Prune;
            }
            the_row(&columns.at_worst()).says == Says::AskBreaker
        })
}

/// The same for one that may still resolve to any repository object of the lane.
fn counts_unplaced(member: &MemberFacts, queue: &DeletionQueue) -> bool {
    let opted_in = queue
        .repositories
        .iter()
        .any(|repository| repository.on_namespace_delete == OnNamespaceDelete::Delete);
    possible_states(member).iter().any(|state| {
        let columns = Columns::of(member, queue, *state).at_worst();
        let home = match columns.home {
            Home::TornDown | Home::OptedIn if opted_in => Home::OptedIn,
            Home::TornDown | Home::OptedIn => Home::TornDown,
            Home::Stays => Home::Stays,
        };
        the_row(&Columns { home, ..columns }).says == Says::AskBreaker
    })
}

/// The breaker's count.
fn count(queue: &DeletionQueue) -> usize {
    let placed = queue.members.iter().filter(|member| counts(member, queue));
    let unplaced = queue
        .unplaced
        .iter()
        .filter(|member| counts_unplaced(member, queue));
    placed.count() + unplaced.count()
}

/// Whether anything still says that what was held stays held: an object of the lane whose threshold is not 0, or one
/// that went since and that the lane remembers with such a threshold.
fn binds(queue: &DeletionQueue, settings: &Settings) -> bool {
    let there = |key: &RepositoryKey| queue.repositories.iter().any(|repository| repository.key == *key);
    threshold(queue, settings) != 0
        || queue.latch.iter().any(|latch| {
            let gone = latch.thresholds.iter().filter(|(key, _)| !there(key));
            gone.map(|(_, threshold)| *threshold)
                .any(|threshold| threshold != 0)
        })
}

/// Whether a trickle has become a wave: what is pending and what was fired in the window, each once.
fn window_is_full(queue: &DeletionQueue, count: usize, now: Timestamp) -> bool {
    let pending = |uid: &str| queue.members.iter().any(|member| member.uid == uid);
    queue
        .repositories
        .iter()
        .filter_map(|repository| repository.sliding_window)
        .any(|window| {
            let since = now.as_second() - window.duration.as_secs();
            let fired = queue
                .fired
                .iter()
                .filter(|f| f.at.as_second() > since && !pending(&f.uid));
            fired.count() + count >= window.threshold as usize
        })
}

fn breaker(
    member: &MemberFacts,
    queue: &DeletionQueue,
    settings: &Settings,
    count: usize,
    now: Timestamp,
) -> Verdict {
    let threshold = threshold(queue, settings);
    if covered(member, queue) {
        Verdict::Delete(DeleteReason::Acknowledged)
    } else if latched(member, queue) && binds(queue, settings) {
        Verdict::Held(HeldReason::MassDeletionBreaker)
    } else if threshold == 0 {
        Verdict::Delete(DeleteReason::BreakerDisabled)
    } else if count >= threshold || window_is_full(queue, count, now) {
        Verdict::Held(HeldReason::MassDeletionBreaker)
    } else {
        Verdict::Delete(DeleteReason::BelowThreshold)
    }
}

/// One obstacle: its word, and whether it is there.
type Obstacle = (
    &'static str,
    fn(&MemberFacts, &DeletionQueue, &Settings, Timestamp) -> bool,
);

/// Doubts about the member itself.
const DOUBTS: &[Obstacle] = &[
    ("NamespaceUnreadable", |m, _, _, _| {
        m.namespace_state == NamespaceState::Unreadable
    }),
    ("OwnerUnknown", |m, _, _, _| m.owner == Owner::Unknown),
    ("OwnMoverRunning", |m, _, _, _| m.mover == OwnMover::Running),
    ("OwnResultUnread", |m, _, _, _| m.mover == OwnMover::Unread),
    ("OwnMoverUnknown", |m, _, _, _| m.mover == OwnMover::Unknown),
    ("SourceNotRecorded", |m, _, _, _| {
        m.snapshot.as_ref().is_none_or(|s| s.source.is_none())
    }),
];

/// A next try that is further away than anything ever backs off was written by a wrong clock and binds nobody.
fn is_ahead(at: Timestamp, now: Timestamp, longest: i64) -> bool {
    at > now && (at.as_second() - now.as_second()) <= longest
}

/// What keeps a deletion that is allowed from being carried out now. Independent of one another.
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
    ("MemberTooLarge", |m, _, settings, _| {
        m.document_bytes > settings.max_bytes
    }),
    ("BatchLive", |m, queue, _, _| {
        queue
            .live
            .as_ref()
            .is_some_and(|batch| !batch.members.contains(&m.uid))
    }),
];

/// It is not certain that it may be deleted: nor then is it that what it records may be.
fn is_doubtful(member: &MemberFacts, verdict: Verdict) -> bool {
    let undecided = verdict.is_held() || verdict.wait().is_some();
    let doubt = |(_, is_there): &Obstacle| {
        // Doubts are about the member alone.
        is_there(
            member,
            &DeletionQueue::default(),
            &Settings::default(),
            Timestamp::UNIX_EPOCH,
        )
    };
    undecided || (verdict.deletes() && DOUBTS.iter().any(doubt))
}

fn same_snapshot(one: &MemberFacts, other: &MemberFacts) -> bool {
    match (&one.snapshot, &other.snapshot) {
        (Some(one), Some(other)) => one.id == other.id,
        (None, _) | (_, None) => false,
    }
}

/// It is bound to a Job that has not started: nothing may be done before that is settled.
fn bound(member: &MemberFacts, queue: &DeletionQueue) -> bool {
    queue
        .live
        .as_ref()
        .is_some_and(|batch| !batch.started && batch.members.contains(&member.uid))
}

fn obstacles(
    verdict: Verdict,
    member: &MemberFacts,
    queue: &DeletionQueue,
    settings: &Settings,
    now: Timestamp,
) -> Vec<&'static str> {
    let mut words: Vec<&'static str> = Vec::new();
    if bound(member, queue) && (verdict.deletes() || verdict.keeps_data_and_ends()) {
        words.extend(["JobNotStarted", "Withdrawing"]);
    }
    if verdict.deletes() {
        let there = DOUBTS
            .iter()
            .chain(OBSTACLES)
            .filter(|(_, is_there)| is_there(member, queue, settings, now));
        words.extend(there.map(|(word, _)| *word));
    }
    words
}

/// What depends on who else could ride: the quiet window, the cap, and who rides together.
fn company(all: &mut [Expected], queue: &DeletionQueue, settings: &Settings, now: Timestamp) {
    let ready = |all: &[Expected]| -> Vec<usize> {
        let mut ready: Vec<usize> = (0..all.len())
            .filter(|index| all[*index].verdict.deletes() && all[*index].obstacles.is_empty())
            .collect();
        ready.sort_by_key(|index| (queue.members[*index].deleted_at, &queue.members[*index].uid));
        ready
    };
    let external = |expected: &Expected| expected.verdict != Verdict::Delete(DeleteReason::OwnPrune);
    let object = |index: usize| resolved(&queue.members[index], queue).map(|r| &r.key);
    let fresh = |all: &[Expected], index: usize| {
        queue.members[index].attempts == 0
            && all[index].verdict != Verdict::Delete(DeleteReason::Acknowledged)
    };
    let candidates = ready(all);
    let mut quiet = Vec::new();
    for index in candidates.iter().copied().filter(|index| fresh(all, *index)) {
        let alone = queue.members[index].pin.is_none();
        let oldest = candidates
            .iter()
            .copied()
            .filter(|other| {
                let together =
                    !alone && queue.members[*other].pin.is_some() && object(*other) == object(index);
                // A cascade that begins while a prune is about to fire is still seen as a whole.
                let same_kind = external(&all[*other]) || !external(&all[index]);
                *other == index || (together && same_kind && fresh(all, *other))
            })
            .map(|other| queue.members[other].first_seen)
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
        let alone = queue.members[index].pin.is_none();
        let first = ready[0];
        if capped {
            all[index].obstacles.push("JobCapReached");
        } else if index == first {
            // The oldest always rides.
        } else if alone {
            all[index].obstacles.push("RidesAlone");
        } else if queue.members[first].pin.is_none() || object(index) != object(first) {
            all[index].obstacles.push("NextBatch");
        }
    }
}
