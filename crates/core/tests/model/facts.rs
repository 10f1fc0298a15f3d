//! Converts the model checker's state to the inputs of the real deletion decision, and its results back.
//!
//! Inputs that are not modeled are healthy: namespaces are active and repositories connected.

use super::state::{
    Annotation, Cache, Job, Lifecycle, MEMBERS, Phase, REPOSITORIES, Record, Repository, Schedule, bit, done,
    has, has_stale_annotation, keeps_on_cascade, owned, repository_of, sharer, snapshot,
};
use super::state::{JobName, Mask};
use holdfast_core::deletion::{
    Batch, Cascade, DeletionQueue, HeldCondition, JobNamespace, LiveBatch, NamespaceState, OnNamespaceDelete,
    OwnMover, Owner, Policy, PrunedBy, RecordedAcknowledgement, RecordedSnapshot, RepositoryFacts,
    RepositoryKey, Resolution, Settings, Sharing, SnapshotFacts,
};
use holdfast_core::deletion::{CacheSync, ack};
use jiff::{SignedDuration, Timestamp};

const EPOCH: i64 = 1_800_000_000;
const TICK: i64 = 10;

/// The moment of a tick.
pub fn time(tick: u8) -> Timestamp {
    Timestamp::from_second(EPOCH + TICK * i64::from(tick)).unwrap_or(Timestamp::MAX)
}

/// The tick of a moment.
pub fn tick(time: Timestamp) -> u8 {
    u8::try_from((time.as_second() - EPOCH) / TICK).unwrap_or(u8::MAX)
}

pub fn settings() -> Settings {
    Settings {
        quiet_window: SignedDuration::from_secs(TICK),
        // Start timeouts are not modeled.
        start_within: SignedDuration::from_hours(24),
        ..Settings::default()
    }
}

pub fn uid(member: usize) -> String {
    format!("m{member}")
}

/// Members of a list of UIDs.
pub fn members<S: AsRef<str>>(uids: impl IntoIterator<Item = S>) -> Mask {
    let index = |uid: &str| uid.strip_prefix('m').and_then(|n| n.parse::<usize>().ok());
    uids.into_iter()
        .filter_map(|uid| index(uid.as_ref()))
        .fold(0, |mask, member| mask | bit(member))
}

pub fn key(repository: usize) -> RepositoryKey {
    RepositoryKey::Repository {
        namespace: "backup".into(),
        name: format!("r{repository}"),
    }
}

pub fn index_of(key: &RepositoryKey) -> usize {
    usize::from(*key == self::key(1))
}

pub fn batch_name(batch: &Batch) -> JobName {
    JobName {
        repository: u8::from(index_of(&batch.repository) == 1),
        members: members(&batch.members),
    }
}

/// Rebuilds a batch from its modeled Job name.
pub fn batch(name: JobName) -> Batch {
    let uids = (0..MEMBERS).filter(|m| name.members >> m & 1 == 1).map(uid);
    Batch {
        repository: key(usize::from(name.repository)),
        members: uids.collect(),
        job_name: String::new(),
    }
}

/// The annotation as text.
fn note(note: Annotation) -> Option<String> {
    match note {
        Annotation::Absent => None,
        Annotation::Garbage => Some("yes please".into()),
        Annotation::At(at) => Some(ack::render(time(at))),
    }
}

pub fn record(record: &RecordedAcknowledgement) -> Record {
    Record {
        value: ack::parse(&record.value).map_or(0, tick),
        effective: tick(record.effective),
        seen: tick(record.seen_at),
    }
}

fn repository(index: usize, facts: &Repository) -> RepositoryFacts {
    RepositoryFacts {
        key: key(index),
        threshold: Some(u32::from(facts.threshold)),
        on_namespace_delete: OnNamespaceDelete::Orphan,
        suspend: false,
        read_only: false,
        connected: true,
        acknowledgement: note(facts.note),
        recovery_window: Some(jiff::SignedDuration::ZERO),
        rejected_acknowledgement: None,
        recorded_acknowledgement: facts.record.map(|record| RecordedAcknowledgement {
            value: ack::render(time(record.value)),
            effective: time(record.effective),
            seen_at: time(record.seen),
        }),
        latest_held_deletion_at: facts.latest_held_deletion_at.map(time),
        backoff_until: (facts.backoff > 0).then(|| time(facts.backoff)),
    }
}

fn member(index: usize, cache: &Cache, schedule: Schedule, at: u8) -> SnapshotFacts {
    let object = &cache.objects[index];
    let (pruned_by, pruned_at) = match (object.pruned, has_stale_annotation(index)) {
        (true, _) => (PrunedBy::Retention, Some(time(at))),
        (false, true) => (
            PrunedBy::Retention,
            time(0).checked_sub(SignedDuration::from_hours(1)).ok(),
        ),
        (false, false) => (PrunedBy::None, None),
    };
    SnapshotFacts {
        uid: uid(index),
        namespace: "app".into(),
        name: uid(index),
        deleted_at: time(at),
        first_seen: time(cache.first_seen[index]),
        skip: object.skip,
        pruned_by,
        pruned_at,
        reannotated: false,
        policy: Policy::Delete,
        cascade: if keeps_on_cascade(index) || !owned(index) {
            Cascade::Retain
        } else {
            Cascade::Delete
        },
        owner: match (owned(index), schedule) {
            (false, Schedule::Alive | Schedule::Gone | Schedule::Recreated) => Owner::None,
            (true, Schedule::Alive) => Owner::Alive,
            (true, Schedule::Gone) => Owner::Gone,
            (true, Schedule::Recreated) => Owner::Replaced,
        },
        namespace_state: NamespaceState::Live,
        recorded_repository: Some(key(repository_of(index))),
        repository: Resolution::Resolved(key(repository_of(index))),
        snapshot: Some(RecordedSnapshot {
            id: format!("s{}", snapshot(index)).into(),
            source: Some("p@app:/pvc/data".into()),
            start: Some(time(0)),
        }),
        sharing: match sharer(index) {
            Some(other) if cache.objects[other].lifecycle == Lifecycle::Live => Sharing::WithLive(uid(other)),
            Some(_) | None => Sharing::Alone,
        },
        mover: OwnMover::None,
        held: if object.held {
            HeldCondition::Held { since: time(at) }
        } else {
            HeldCondition::NotHeld
        },
        job_namespace: JobNamespace::Active,
        attempts: u32::from(object.tried),
        next_attempt_at: (object.next_attempt > 0).then(|| time(object.next_attempt)),
        isolated: false,
        document_bytes: 200,
    }
}

/// Builds the deletion queue from cached Snapshots and the given (cached or uncached) repositories and
/// schedule.
pub fn queue(
    cache: &Cache,
    repositories: &[Repository; REPOSITORIES],
    schedule: Schedule,
    jobs: &[Option<Job>; 2],
) -> DeletionQueue {
    let in_job = jobs.iter().flatten().fold(0, |mask, job| mask | job.members);
    let done = done(&cache.objects, in_job);
    let mut live: Option<LiveBatch> = None;
    for job in jobs.iter().flatten() {
        let uids = (0..MEMBERS).filter(|m| job.members >> m & 1 == 1).map(uid);
        match &mut live {
            None => {
                live = Some(LiveBatch {
                    job: String::from("job"),
                    repository: key(usize::from(job.name.repository)),
                    members: uids.collect(),
                    started: job.phase != Phase::Waiting,
                    created_at: time(0),
                });
            }
            // Several Jobs are treated as one started Job.
            Some(live) => {
                live.members.extend(uids);
                live.started = true;
            }
        }
    }
    DeletionQueue {
        repositories: (0..REPOSITORIES)
            .map(|index| repository(index, &repositories[index]))
            .collect(),
        snapshots: (0..MEMBERS)
            .filter(|&index| !has(done, index))
            .filter_map(|index| {
                let at = cache.objects[index].deleting()?;
                Some(member(index, cache, schedule, at))
            })
            .collect(),
        live,
        cache: CacheSync::Synced,
        ..DeletionQueue::default()
    }
}
