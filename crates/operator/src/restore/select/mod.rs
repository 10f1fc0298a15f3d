//! Chooses the steps of the stage `Selecting`: finds the snapshot, with a lookup Job if necessary, and applies
//! `spec.policy` if there is none.

pub mod access;
mod approval;
pub mod closer;
mod repository;
pub mod source;

use super::destination::Target;
use super::facts::{Query, RestoreFacts, SourceLookup};
use super::job;
use super::step::{POLL_INTERVAL, RestoreStep};
use crate::cache::keys;
use crate::jobs::MoverJob;
use crate::jobs::volumes::recorded;
use holdfast_api::names;
use holdfast_api::restore::{OnMissingSnapshot, Resolution, ResolvedRestore};
use holdfast_api::shared::{Identity, duration};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::restore::{Missing, MissingFacts, OnMissing, RestoreReason, missing};
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::restore::{ResolvedSnapshot, RestoreResult};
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
        Some(SourceLookup::Missing(problem)) => no_snapshot(facts, &problem, 0, &[], now),
        Some(SourceLookup::Known(snapshot)) => RestoreStep::Select(snapshot),
        Some(SourceLookup::Query(query)) => match &facts.job {
            None => {
                RestoreStep::with_repository(facts, |repository| RestoreStep::StartLookup(query, repository))
            }
            Some(job) if job.is_finished() => after_lookup(facts, &query, job, now),
            Some(job) => RestoreStep::Monitor(Box::new(job.clone())),
        },
    }
}

fn after_lookup(facts: &RestoreFacts, query: &Query, job: &MoverJob, now: Timestamp) -> RestoreStep {
    let result = job::result(job);
    if result == Some(RestoreResult::OnlyBinned) {
        if approval::allows_empty(facts) {
            let problem = "All backups of the source are in the recycle bin";
            return no_snapshot(facts, problem, 0, &[], now);
        }
        return RestoreStep::Retry(
            RestoreReason::OnlyBinned,
            approval::only_binned_message(facts),
            None,
        );
    }

    let Some(RestoreResult::Resolved {
        found,
        of_identity,
        oldest,
        paths,
        others,
    }) = result
    else {
        return RestoreStep::after_failure(job);
    };

    let searched = searched_unique_id(job);
    if searched.is_some() && query.unique_id.is_some() && searched != query.unique_id {
        let message = "The backup is in another repository than the one that was searched.".to_owned();
        return RestoreStep::Retry(RestoreReason::SnapshotNotFound, message, Some(now));
    }

    match (query.known.clone(), found) {
        (Some(known), Some(found)) => {
            return RestoreStep::Select(known.with_source(recorded::source(&found)).into());
        }
        // The snapshot's ID may have changed, and the restore Job then finds it by its start time.
        (Some(known), None) => return RestoreStep::Select(known),
        (None, Some(found)) => {
            let snapshot = resolved(&found, query, job, now);
            return reject_empty_snapshot(facts, query, &snapshot)
                .unwrap_or_else(|| RestoreStep::Select(snapshot.into()));
        }
        (None, None) => {}
    }

    if !paths.is_empty() {
        let paths = paths.join(", ");
        let message = format!(
            "The source identity (username and hostname) has backups of several paths: {paths}. Create a \
             new Restore that sets spec.source.identity.sourcePath."
        );
        return RestoreStep::Fail(RestoreReason::AmbiguousIdentity, message);
    }

    let problem = describe_mismatch(query, of_identity, oldest);
    let step = no_snapshot(facts, &problem, of_identity, &others, now);
    if matches!(step, RestoreStep::Select(_))
        && let Some(cause) = &query.unlisted_elsewhere
        && !approval::allows_empty(facts)
    {
        let message = format!(
            "{cause} To proceed without data, run: {}",
            approval::command(facts)
        );
        return RestoreStep::Wait(Reason::RepositoryNotReady.into(), message, POLL_INTERVAL);
    }
    step
}

/// Whether a lookup Job has ended without a matching snapshot.
fn has_found_nothing(facts: &RestoreFacts) -> bool {
    matches!(
        facts.job.as_ref().and_then(job::result),
        Some(RestoreResult::Resolved { found: None, .. } | RestoreResult::OnlyBinned)
    )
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
        size_bytes: found.size_bytes.map(|n| i64::try_from(n).unwrap_or(i64::MAX)),
        provenance: found.provenance.clone(),
        earlier_data_time: found
            .earlier_data_time
            .or(query.loss_elsewhere.filter(|time| *time < found.start_time)),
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
    if !wants_newest || found.size_bytes != Some(0) || approval::allows_empty(facts) {
        return None;
    }

    let time = found.earlier_data_time?;
    let problem = format!(
        "The newest backup is empty, but the backup of {time} has data. To restore \
         that one, use that time as asOf in spec.source, or as --at in kubectl holdfast."
    );
    if !Target::of(&facts.restore).repeats() {
        return Some(RestoreStep::Fail(RestoreReason::SnapshotMissing, problem));
    }
    let message = format!(
        "{problem} To proceed without data, run: {}",
        approval::command(facts)
    );
    Some(RestoreStep::Retry(RestoreReason::EmptySnapshot, message, None))
}

/// Applies `spec.policy` when none of the source's `backup_count` snapshots matches. `others` are sources that may be the same volume.
fn no_snapshot(
    facts: &RestoreFacts,
    problem: &str,
    backup_count: u64,
    others: &[String],
    now: Timestamp,
) -> RestoreStep {
    let has_data = (backup_count > 0 || !others.is_empty()) && !approval::allows_empty(facts);
    let suffix = match others {
        [] => String::new(),
        _ => format!("; backups exist for {}", others.join(", ")),
    };
    let problem = format!("{problem}{suffix}");

    let policy = facts.restore.spec.policy.clone().unwrap_or_default();
    let from_policy = facts.restore.spec.source.from_policy.is_some();
    let on_missing = match policy.on_missing_snapshot {
        Some(OnMissingSnapshot::Fail | OnMissingSnapshot::Unknown) => OnMissing::Fail,
        Some(OnMissingSnapshot::Continue) => OnMissing::Continue,
        None if from_policy => OnMissing::Continue,
        None => OnMissing::Fail,
    };
    let wait = policy
        .wait_timeout
        .as_deref()
        .and_then(duration)
        .map(|wait| wait.saturating_add(facts.queued_for(now)))
        .unwrap_or_default();
    let since = Target::of(&facts.restore).requested_at(facts);

    let unmatched = MissingFacts {
        on_missing,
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
            let remedy = if backup_count > 0 {
                "List them with `kubectl holdfast snapshots`, and choose one by its time or name."
            } else if facts.restore.labels().contains_key(names::RESTORE_TEST_LABEL) {
                "Take a backup first."
            } else if policy.on_missing_snapshot.is_some() {
                // A new backup would store the data that the user wants to replace.
                "If `kubectl holdfast snapshots` lists a backup of another source or repository, choose it by its name."
            } else {
                "Create a new Restore once a backup exists, or with spec.policy.onMissingSnapshot: Continue to \
                 proceed without data."
            };
            RestoreStep::Fail(RestoreReason::SnapshotMissing, format!("{problem}. {remedy}"))
        }
        Missing::HasData => prevent_empty_volume(facts, &problem, backup_count),
        Missing::Continue => RestoreStep::Select(Box::new(ResolvedRestore {
            resolution: Resolution::NoSnapshot,
            pinned_at: now,
            ..ResolvedRestore::default()
        })),
    }
}

fn prevent_empty_volume(facts: &RestoreFacts, problem: &str, backup_count: u64) -> RestoreStep {
    if backup_count > 0 {
        let message = format!(
            "{problem}. The Restore does not proceed with an empty volume while the source has backups. \
             Correct offset, asOf or snapshotID in spec.source."
        );
        return RestoreStep::Fail(RestoreReason::SnapshotMissing, message);
    }

    let message = format!(
        "{problem}. They may be backups of this volume, so the Restore does not proceed with an empty \
         volume. To restore one of them, use a Restore with spec.source.identity or snapshotRef, or give the policy that \
         username and hostname in spec.identity. To proceed without data, run `{}`, or: {}",
        Command::new("approve")
            .arg(format!("restore/{}", facts.key().name))
            .namespace(facts.namespace()),
        approval::command(facts)
    );
    RestoreStep::Retry(RestoreReason::OtherIdentity, message, None)
}
