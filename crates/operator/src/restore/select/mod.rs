//! Chooses the steps of the stage `Selecting`: finds the snapshot, with a lookup Job if necessary, and applies
//! `spec.policy` if there is none.

pub mod access;
mod approval;
mod doubt;
mod newer;
mod repository;
pub mod source;

use super::destination::Target;
use super::facts::{NewerBackup, Outcome, Query, RestoreFacts, SourceLookup};
use super::job;
use super::step::{POLL_INTERVAL, RestoreStep};
use crate::cache::keys;
use crate::jobs::MoverJob;
use crate::jobs::volumes::recorded;
use holdfast_api::names;
use holdfast_api::restore::{Resolution, ResolvedRestore};
use holdfast_api::shared::{Identity, duration};
use holdfast_core::command::Command;
use holdfast_core::history::Entry;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::{Missing, MissingFacts, RestoreReason, missing};
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::restore::{Lookup, OtherSnapshot, ResolvedSnapshot, RestoreResult};
use jiff::Timestamp;
use kube::ResourceExt as _;

/// Returns the next step of a Restore that has no snapshot yet. Performs no I/O.
#[must_use]
pub fn decide(facts: &RestoreFacts, now: Timestamp) -> RestoreStep {
    if let Some(delay) = facts.remaining_backoff(now)
        && !approval::ends_wait(facts)
    {
        return RestoreStep::Idle(Some(delay.min(POLL_INTERVAL)));
    }

    match facts.source.clone() {
        None => RestoreStep::Idle(Some(POLL_INTERVAL)),
        Some(SourceLookup::Pending(reason, message)) => RestoreStep::Wait(reason, message, POLL_INTERVAL),
        Some(SourceLookup::Rejected(reason, message)) => RestoreStep::Fail(reason, message),
        Some(SourceLookup::Missing(problem)) => no_snapshot(facts, &problem, &Lookup::default(), now),
        Some(SourceLookup::Known(snapshot)) => RestoreStep::Select(snapshot),
        Some(SourceLookup::Query(query)) => match &facts.job {
            None => wait_without_lookup(facts, &query).unwrap_or_else(|| {
                RestoreStep::with_repository(facts, |repository| RestoreStep::StartLookup(query, repository))
            }),
            Some(job) if job.is_finished() => after_lookup(facts, &query, job, now),
            Some(job) => RestoreStep::Monitor(Box::new(job.clone())),
        },
    }
}

/// The cache shows an undelete or a reconnection at once, so a wait for those needs no Jobs.
fn wait_without_lookup(facts: &RestoreFacts, query: &Query) -> Option<RestoreStep> {
    let newer = query
        .newer
        .as_ref()
        .filter(|newer| newer.reason != RestoreReason::OtherIdentity)?;
    newer.wait(facts, query.expected?)
}

fn after_lookup(facts: &RestoreFacts, query: &Query, job: &MoverJob, now: Timestamp) -> RestoreStep {
    let Some(RestoreResult::Resolved(mut lookup)) = job::result(job) else {
        return RestoreStep::after_failure(job);
    };

    // A scan or an edit of the policy can change the query while the Job runs.
    let searched = searched_unique_id(job).zip(query.unique_id.clone());
    let has_other_identity = lookup.found.iter().any(|found| {
        found.source.username != query.wanted.username || found.source.hostname != query.wanted.hostname
    });
    if has_other_identity || searched.is_some_and(|(searched, wanted)| searched != wanted) {
        let message =
            "The backup has another repository or identity than the one that was searched.".to_owned();
        return RestoreStep::Retry(RestoreReason::SnapshotNotFound, message, Some(now));
    }

    match (query.known.clone(), &lookup.found) {
        (Some(known), Some(found)) => {
            return RestoreStep::Select(known.with_source(recorded::source(found)).into());
        }
        // The snapshot's ID may have changed, and the restore Job then finds it by its start time.
        (Some(known), None) => return RestoreStep::Select(known),
        (None, Some(found)) => {
            let snapshot = resolved(found, query, job, now);
            return select_or_wait(facts, query, snapshot, lookup.passed_over.as_deref());
        }
        (None, None) => {}
    }

    if !lookup.paths.is_empty() {
        let paths = lookup.paths.join(", ");
        let message = format!(
            "The source identity (username and hostname) has backups of several paths: {paths}. Create a \
             new Restore that sets spec.source.identity.sourcePath."
        );
        return RestoreStep::Fail(RestoreReason::AmbiguousIdentity, message);
    }
    if let Some(newer) = &query.newer
        && let Some(wait) = newer.wait(facts, Outcome::NoData)
    {
        return wait;
    }

    // A copy, or a namesake in another cluster, starts empty. `doctor` then shows the candidate.
    let unrelated = lookup
        .passed_over
        .take_if(|other| query.is_copy || other.other_cluster.is_some());

    let problem = describe_mismatch(query, lookup.of_identity, lookup.oldest);
    let mut step = no_snapshot(facts, &problem, &lookup, now);
    if let RestoreStep::Select(empty) = &mut step
        && !Outcome::NoData.is_approved(facts, None)
    {
        if let Some(cause) = &query.unlisted_elsewhere {
            return Outcome::NoData.request(facts, None, Reason::RepositoryNotReady.into(), cause);
        }
        empty.passed_over = unrelated.as_deref().map(describe_other);
    }
    step
}

fn describe_other(other: &OtherSnapshot) -> String {
    format!("{} ({:.0})", other.identity, other.start_time)
}

/// Selects the `snapshot` that a lookup has found, unless a user must decide. `later` is from the same lookup.
fn select_or_wait(
    facts: &RestoreFacts,
    query: &Query,
    mut snapshot: ResolvedRestore,
    later: Option<&OtherSnapshot>,
) -> RestoreStep {
    let of_lookup = later.map(|other| NewerBackup::of_lookup(other, &query.available));
    // Snapshots can have the time in whole seconds.
    let selected_at = snapshot.start_time.unwrap_or_default().as_second();
    let newer = query
        .newer
        .clone()
        .into_iter()
        .chain(of_lookup)
        .filter(|newer| newer.started_at.as_second() > selected_at)
        .max_by_key(|newer| newer.started_at);

    let wait = newer
        .as_ref()
        .and_then(|newer| newer.wait(facts, Outcome::OlderBackup));
    let newer = newer.map(|newer| format!("A newer backup was passed over. {}", newer.description));
    snapshot.passed_over = newer.or(query.last_good.clone());
    let is_in_doubt = !query.doubts.is_empty() && !Outcome::InDoubt.is_approved(facts, None);
    wait.or_else(|| reject_empty_snapshot(facts, query, &snapshot))
        .or_else(|| is_in_doubt.then(|| Outcome::InDoubt.request(facts, None, RestoreReason::InDoubt, "")))
        .unwrap_or_else(|| RestoreStep::Select(snapshot.into()))
}

/// The unique ID of the repository that a lookup Job has opened.
fn searched_unique_id(job: &MoverJob) -> Option<RepositoryId> {
    job.output.outcome().ok()?.unique_id.clone()
}

/// Says why none of the source's backups matches the query.
fn describe_mismatch(query: &Query, backup_count: u64, oldest: Option<Timestamp>) -> String {
    let user = &query.wanted.username;
    let host = &query.wanted.hostname;
    let path = query.wanted.path.as_deref().unwrap_or("any path");

    match oldest {
        // The time keeps its fraction, so that it selects the snapshot as `asOf`.
        Some(time) => format!("No backup of {path} is that old: the oldest started at {time}"),
        None => {
            format!("The repository has {backup_count} backups of {user}@{host} {path}, and none matches")
        }
    }
}

/// Converts the snapshot that a Job found into `status.resolved`.
fn resolved(found: &ResolvedSnapshot, query: &Query, job: &MoverJob, now: Timestamp) -> ResolvedRestore {
    let snapshot = ResolvedRestore {
        kopia_snapshot_id: Some(found.snapshot_id.clone()),
        repository: query.repository.as_ref().map(keys::reference_to),
        unique_id: searched_unique_id(job),
        identity: Some(Identity {
            username: found.source.username.clone(),
            hostname: found.source.hostname.clone(),
            source_path: found.source.path.clone(),
        }),
        start_time: Some(found.start_time),
        data_time: found.data_time,
        size_bytes: found.size_bytes.map(|n| i64::try_from(n).unwrap_or(i64::MAX)),
        changed_database: found.changed_database.clone(),
        provenance: found.provenance.clone(),
        earlier_data_time: found.earlier_data_time.or(query
            .lost_at
            .filter(|time| *time < found.data_time.unwrap_or(found.start_time))),
        pinned_at: now,
        ..ResolvedRestore::default()
    };
    snapshot.with_source(recorded::source(found))
}

/// An empty newest snapshot after ones with data is probably of a volume that was waiting for its restore.
fn reject_empty_snapshot(
    facts: &RestoreFacts,
    query: &Query,
    found: &ResolvedRestore,
) -> Option<RestoreStep> {
    let wants_newest = query.wanted.as_of.is_none() && query.wanted.offset == 0;
    if !wants_newest || found.size_bytes != Some(0) || Outcome::NoData.is_approved(facts, None) {
        return None;
    }

    let time = found.earlier_data_time?;
    let problem = format!(
        "The newest backup is empty, but the backup of {time} has data. To restore \
         that one, use that time as asOf in spec.source, or as --at in kubectl holdfast."
    );
    if !Target::of(&facts.restore).repeats() && query.doubts.is_empty() {
        return Some(RestoreStep::Fail(RestoreReason::SnapshotMissing, problem));
    }
    Some(Outcome::NoData.request(facts, None, RestoreReason::EmptySnapshot, &problem))
}

/// Applies `spec.policy` when the `lookup` has found no snapshot. The other sources that it names may be the same volume.
fn no_snapshot(facts: &RestoreFacts, problem: &str, lookup: &Lookup, now: Timestamp) -> RestoreStep {
    let backup_count = lookup.of_identity;
    let mut others = lookup.others.clone();
    others.extend(lookup.passed_over.as_deref().map(describe_other));
    let has_data = (backup_count > 0 || !others.is_empty()) && !Outcome::NoData.is_approved(facts, None);
    let suffix = match others[..] {
        [] => String::new(),
        _ => format!("; backups exist for {}", others.join(", ")),
    };
    let problem = format!("{problem}{suffix}");

    let policy = facts.restore.spec.policy.clone().unwrap_or_default();
    let wait = policy
        .wait_timeout
        .as_deref()
        .and_then(duration)
        .map(|wait| wait.saturating_add(facts.queued_for(now)))
        .unwrap_or_default();
    let since = Target::of(&facts.restore).requested_at(facts);

    let unmatched = MissingFacts {
        may_leave_empty: newer::may_leave_empty(facts),
        since,
        wait,
        has_data,
    };
    match missing(unmatched, now) {
        Missing::RetryUntil(until) => {
            let message = format!("{problem}. Retrying until {until}.");
            let pause = POLL_INTERVAL.min(until.duration_since(now));
            if facts.job.is_some() {
                let next = now.checked_add(pause).unwrap_or(until);
                RestoreStep::Retry(RestoreReason::SnapshotNotFound, message, Some(next))
            } else {
                RestoreStep::Wait(RestoreReason::SnapshotNotFound, message, pause)
            }
        }
        Missing::Fail => {
            let list = Command::new("snapshots").namespace(facts.source_namespace());
            let remedy = if backup_count > 0 {
                &format!("List them with `{list}`, and choose one by its time or name.")
            } else if facts.restore.labels().contains_key(names::RESTORE_TEST_LABEL) {
                "Take a backup first."
            } else if policy.on_missing_snapshot.is_some() {
                // A new backup would store the data that the user wants to replace.
                &format!("If `{list}` lists a backup of another source or repository, choose it by its name.")
            } else {
                "Create a new Restore once a backup exists, or with spec.policy.onMissingSnapshot: Continue to \
                 proceed without data."
            };
            RestoreStep::Fail(RestoreReason::SnapshotMissing, format!("{problem}. {remedy}"))
        }
        Missing::HasData => prevent_empty_volume(facts, &problem, lookup),
        Missing::Continue => RestoreStep::Select(Box::new(ResolvedRestore {
            resolution: Resolution::NoSnapshot,
            pinned_at: now,
            ..ResolvedRestore::default()
        })),
    }
}

fn prevent_empty_volume(facts: &RestoreFacts, problem: &str, lookup: &Lookup) -> RestoreStep {
    if lookup.of_identity > 0 {
        let message = format!(
            "{problem}. The Restore does not proceed with an empty volume while the source has backups. \
             Correct offset, asOf or snapshotID in spec.source."
        );
        return RestoreStep::Fail(RestoreReason::SnapshotMissing, message);
    }

    let moved = lookup.passed_over.iter().map(|other| other.identity.as_str());
    let identities: Vec<_> = lookup.other_identities().chain(moved).collect();
    let available: &[Entry] = match &facts.source {
        Some(SourceLookup::Query(query)) => &query.available,
        Some(_) | None => &[],
    };
    let offer = match available
        .iter()
        .rfind(|entry| identities.contains(&entry.identity.as_str()))
    {
        Some(newest) => newer::offer(facts, &newest.backup.name),
        None => {
            let list = Command::new("snapshots").namespace(facts.source_namespace());
            format!(" `{list}` lists their names.{}", newer::offer(facts, "NAME"))
        }
    };

    let problem = format!(
        "{problem}. They may be backups of this volume, so the Restore does not proceed with an empty volume.{offer}"
    );
    Outcome::NoData.request(facts, None, RestoreReason::OtherIdentity, &problem)
}
