//! Tracks running BackupJobs in the quota ledger, so that they count against limits before their Backup
//! exists.
//!
//! - A started run keeps counting after its BackupJob is deleted, until the driver's work has ended or is gone.
//! - A job that no controller starts stops counting after 24 hours.
//! - A run and its Backup are never both counted.
//! - A run that may have written data is charged even without a Backup.
//!
//! A Backup has its BackupJob's name and is created before the job succeeds, but the two watches may deliver
//! them in either order (`docs/design/quota.md#running-backups`).

use super::capability::{JOBS, is_local, known};
use super::driver::RunState;
use super::identity::{ArtifactId, Identity, Location, StrategyKind};
use super::ledger::{Change, Ledger};
use super::record::{Application, JobEntry, Reason, Record, RemoveReason, Size, State, Subject, Times};
use super::transitions::{BackupFact, RELEASED_TTL, released};
use jiff::{SignedDuration, Timestamp};

/// The deadline of a run whose driver has none.
pub const DEFAULT_DEADLINE: SignedDuration = SignedDuration::from_hours(24);

/// How long after a BackupJob's deletion Cozystack may still create the driver's object.
const DELETION_GRACE: SignedDuration = SignedDuration::from_secs(10);

/// Phase of a BackupJob.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Phase {
    /// Absent or empty: no controller has processed the job.
    None,
    /// Accepted by a controller.
    Pending,
    Running,
    /// A Backup was created.
    Succeeded,
    /// Failed or timed out.
    Failed,
    /// An unrecognized phase, treated as running.
    Unknown,
}

/// The result of looking up the unrecorded Backup of a succeeded job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ResultLookup {
    /// Not looked up; the watch may still deliver the Backup.
    NotChecked,
    /// An uncached read found no matching Backup.
    Absent,
    /// Absent, and the job was created after tracking began, so it must be charged even if it was never
    /// recorded.
    AbsentForNewJob,
}

/// The observed state of a BackupJob and its run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunFact {
    /// Identity of the BackupJob.
    pub job: JobEntry,
    pub namespace: String,
    /// UID of the namespace, if it is known.
    pub namespace_uid: Option<String>,
    /// The strategy that its BackupClass names, if that could be resolved.
    pub strategy: Option<StrategyKind>,
    pub application: Application,
    pub phase: Phase,
    pub started_at: Option<Timestamp>,
    pub driver: RunState,
    /// The result of the Backup lookup.
    pub result: ResultLookup,
}

/// Computes the ledger changes for an observed BackupJob. Idempotent.
#[must_use]
pub fn run_seen(ledger: &Ledger, fact: &RunFact, now: Timestamp) -> Vec<Change> {
    let recorded = ledger
        .get(&fact.job.uid)
        .filter(|record| record.state == State::InFlight);
    let updated = updated_run(recorded, fact, now);

    if ledger.has_backup_for(&fact.namespace, &fact.job.name, fact.job.created_at) {
        // A run that outlasted its deadline was charged as failed.
        let timed_out = artifact_of(&updated)
            .and_then(|identity| ledger.get(&identity.record_name()))
            .filter(|record| record.reason == Reason::FailedRun)
            .map(|record| Change::write(released(record, Reason::Superseded, now)));
        return recorded
            .map(|run| remove(run, RemoveReason::Recorded))
            .into_iter()
            .chain(timed_out)
            .collect();
    }

    if fact.phase == Phase::Succeeded {
        return match (recorded, fact.result) {
            // The Backup watch may lag behind the BackupJob watch.
            (_, ResultLookup::NotChecked) => Vec::new(),
            (Some(run), ResultLookup::Absent | ResultLookup::AbsentForNewJob) => {
                end_without_backup(ledger, run, now)
            }
            (None, ResultLookup::AbsentForNewJob) => charge(ledger, &updated, Reason::NoBackupRecorded, now)
                .into_iter()
                .collect(),
            // The Backup was deleted before tracking began.
            (None, ResultLookup::Absent) => Vec::new(),
        };
    }

    if recorded.is_none() && is_missed_failure(ledger, fact, now) {
        return charge_failed(ledger, &updated, now).into_iter().collect();
    }

    let ended = match (fact.phase, fact.driver) {
        (_, RunState::Completed) => {
            return recorded
                .map(|run| end_without_backup(ledger, run, now))
                .unwrap_or_default();
        }
        (_, RunState::Failed) => Some(RemoveReason::DriverReportedFailure),
        (Phase::Failed, RunState::Unobserved) => Some(RemoveReason::RunFailed),
        (_, RunState::Unobserved | RunState::Running) => deadline_passed(&updated, now),
    };

    match (recorded, ended) {
        (Some(_), Some(reason)) => end_failed(ledger, &updated, reason, now),
        (None, Some(_)) => Vec::new(),
        (Some(run), None) if *run == updated => Vec::new(),
        (_, None) => vec![Change::write(updated)],
    }
}

/// The changes that end the runs of a Backup's name.
pub(super) struct EndedRuns {
    /// Charge the earlier runs that have data of their own.
    pub charges: Vec<Change>,
    /// Remove the runs whose data the Backup covers.
    pub removals: Vec<Change>,
}

/// Ends the runs that have a Backup's name and are not newer than the Backup. The Backup covers the newest run.
pub(super) fn end_for_backup(ledger: &Ledger, backup: &BackupFact, now: Timestamp) -> EndedRuns {
    let created = |run: &Record| run.job.as_ref().and_then(|job| job.created_at);
    let mut runs: Vec<&Record> = ledger
        .runs_named(&backup.namespace, &backup.name)
        .filter(|run| created(run).is_none_or(|at| at <= backup.created_at))
        .collect();
    // Creation times are in whole seconds. Within one second, a run whose BackupJob still exists is the newer one.
    runs.sort_by_key(|run| (created(run), run.reason != Reason::JobDeleted));

    let mut charges = Vec::new();
    let mut removals = Vec::new();
    removals.extend(runs.pop().map(|run| remove(run, RemoveReason::Recorded)));
    for run in runs {
        // A driver finds its object by the BackupJob's name, so a recreated job resumes the run. A Job is deleted instead.
        let same_data = run.subject.strategy() == Some(&backup.strategy)
            && known(&backup.strategy).is_some_and(|driver| driver.resource != JOBS);
        if same_data || run.times.started_at.is_none() {
            removals.push(remove(run, RemoveReason::Recorded));
        } else {
            charges.extend(end_without_backup(ledger, run, now));
        }
    }

    EndedRuns { charges, removals }
}

/// The run's record, updated from the observation.
fn updated_run(recorded: Option<&Record>, fact: &RunFact, now: Timestamp) -> Record {
    let subject = Subject::Run {
        namespace: fact.namespace.clone(),
        strategy: fact
            .strategy
            .clone()
            .or_else(|| recorded.and_then(|run| run.subject.strategy().cloned())),
    };

    let mut run = Record::new(
        fact.job.uid.clone(),
        subject,
        fact.application.clone(),
        State::InFlight,
        Reason::Admitted,
        now,
    );
    run.times.admitted_at = Some(fact.job.created_at.unwrap_or(now));
    let times = recorded.map_or(run.times, |run| run.times);

    Record {
        job: Some(Box::new(fact.job.clone())),
        namespace_uid: fact.namespace_uid.clone(),
        times: Times {
            started_at: fact.started_at.or(times.started_at),
            ..times
        },
        ..run
    }
}

/// Charges a run that may have written data but has no Backup; `None` if it is charged already, has no strategy, or took
/// a local snapshot, which does not outlast a run without a Backup.
fn charge(ledger: &Ledger, run: &Record, reason: Reason, now: Timestamp) -> Option<Change> {
    let identity = artifact_of(run).filter(|identity| !is_local(&identity.strategy))?;
    let record = Record {
        name: identity.record_name(),
        subject: Subject::Artifact(identity),
        times: Times {
            recorded_at: Some(now),
            deleted_at: Some(now),
            ..run.times
        },
        ..run.moved(State::Retained, reason)
    };

    ledger.get(&record.name).is_none().then(|| Change::write(record))
}

/// Ends a run that wrote data but has no Backup.
fn end_without_backup(ledger: &Ledger, run: &Record, now: Timestamp) -> Vec<Change> {
    let charged = charge(ledger, run, Reason::NoBackupRecorded, now);
    charged
        .into_iter()
        .chain([remove(run, RemoveReason::Replaced)])
        .collect()
}

/// The identity under which a run without a Backup is charged.
fn artifact_of(run: &Record) -> Option<Identity> {
    Some(Identity {
        namespace: run.namespace().to_owned(),
        strategy: run.subject.strategy()?.clone(),
        artifact_id: ArtifactId::BackupUid(run.name.clone()),
    })
}

/// Whether a job failed without ever being observed as running. An older record in the namespace shows that the
/// job does not predate the ledger. The age limit prevents a second charge after the first is garbage collected.
fn is_missed_failure(ledger: &Ledger, fact: &RunFact, now: Timestamp) -> bool {
    let failed = fact.phase == Phase::Failed && fact.driver != RunState::Running;
    let recent = fact
        .started_at
        .is_some_and(|at| now.duration_since(at) < RELEASED_TTL);
    let Some(created_at) = fact.job.created_at else {
        return false;
    };

    failed
        && recent
        && ledger
            .of_namespace(&fact.namespace)
            .filter_map(|record| record.times.recorded_at)
            .any(|recorded_at| recorded_at < created_at)
}

/// Charges a failed or timed-out run that had started, because it may have left data.
fn charge_failed(ledger: &Ledger, run: &Record, now: Timestamp) -> Option<Change> {
    let has_started = run.times.started_at.is_some();
    if has_started {
        charge(ledger, run, Reason::FailedRun, now)
    } else {
        None
    }
}

fn end_failed(ledger: &Ledger, run: &Record, reason: RemoveReason, now: Timestamp) -> Vec<Change> {
    charge_failed(ledger, run, now)
        .into_iter()
        .chain([remove(run, reason)])
        .collect()
}

/// Whether a deleted BackupJob had started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobStart {
    /// The job's final state was not observed or is inconclusive.
    Unknown,
    /// The delete event shows a job that had not started.
    Never,
    /// The job's `status.startedAt`.
    At(Timestamp),
}

/// Handles a deleted BackupJob. A run that may have started keeps counting, even if it is a pod: the pod may
/// have been orphaned, finished its upload, or delegated the upload to a sidecar.
#[must_use]
pub fn job_deleted(ledger: &Ledger, job_uid: &str, start: JobStart, now: Timestamp) -> Option<Change> {
    let run = ledger
        .get(job_uid)
        .filter(|record| record.state == State::InFlight)?;
    let started_at = run.times.started_at.or(match start {
        JobStart::At(at) => Some(at),
        JobStart::Never | JobStart::Unknown => None,
    });

    // Cozystack's drivers set `startedAt` before they write. A third-party driver may not.
    let reports_start = run.subject.strategy().is_none_or(|kind| known(kind).is_some());
    if start == JobStart::Never && started_at.is_none() && reports_start {
        return Some(remove(run, RemoveReason::NeverStarted));
    }

    (run.reason != Reason::JobDeleted).then(|| {
        Change::write(Record {
            times: Times {
                deleted_at: Some(now),
                started_at,
                ..run.times
            },
            ..run.moved(State::InFlight, Reason::JobDeleted)
        })
    })
}

/// The outcome that the driver reports for a run whose BackupJob was deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RunEnd {
    /// The run wrote data, and an uncached read found no Backup.
    Completed,
    Failed,
}

/// Handles the end of a run whose BackupJob was deleted.
#[must_use]
pub fn run_finished(ledger: &Ledger, job_uid: &str, end: RunEnd, now: Timestamp) -> Vec<Change> {
    let in_flight = |record: &&Record| record.state == State::InFlight;
    let Some(run) = ledger.get(job_uid).filter(in_flight) else {
        return Vec::new();
    };

    let has_result = run
        .job
        .as_ref()
        .is_some_and(|job| ledger.has_backup_for(run.namespace(), &job.name, job.created_at));
    match end {
        RunEnd::Completed if has_result => vec![remove(run, RemoveReason::Recorded)],
        RunEnd::Completed => end_without_backup(ledger, run, now),
        RunEnd::Failed => end_failed(ledger, run, RemoveReason::DriverReportedFailure, now),
    }
}

/// Moves the charge from [`run_finished`] to the location of the driver's object, so that the driver's deletion
/// of that object frees the quota. `uploaded` is the size in bytes that the driver reports.
#[must_use]
pub fn locate(ledger: &Ledger, changes: Vec<Change>, at: &Location, uploaded: Option<i64>) -> Vec<Change> {
    changes
        .into_iter()
        .filter_map(|change| relocate(ledger, change, at, uploaded))
        .collect()
}

/// Moves one charge to `at`. Returns `None` if that location is charged already.
fn relocate(ledger: &Ledger, change: Change, at: &Location, uploaded: Option<i64>) -> Option<Change> {
    let Change::Write(record) = &change else {
        return Some(change);
    };
    let Some(identity) = record.subject.identity() else {
        return Some(change);
    };

    let identity = Identity {
        artifact_id: ArtifactId::At(at.clone()),
        ..identity.clone()
    };
    let name = identity.record_name();
    if let Some(existing) = ledger.get(&name) {
        return (!existing.state.is_charged()).then_some(change);
    }

    Some(Change::write(Record {
        name,
        subject: Subject::Artifact(identity),
        size: Size::reported(uploaded).map_or(Size::UNKNOWN, |bytes| Size::UNKNOWN.with_reported(bytes)),
        // Keeps the reported size until a listing charges the objects written up to this time.
        times: Times {
            last_backup_at: record.times.recorded_at,
            ..record.times
        },
        ..Record::clone(record)
    }))
}

/// UIDs of recorded runs whose BackupJob is missing from a complete list.
#[must_use]
pub fn missing_jobs(ledger: &Ledger, exists: impl Fn(&str) -> bool) -> Vec<String> {
    ledger
        .timed()
        .filter(|record| record.state == State::InFlight && !exists(&record.name))
        .map(|record| record.name.clone())
        .collect()
}

/// Whether the run's BackupJob was deleted so long ago that a missing driver object proves the end of the run.
#[must_use]
pub fn is_abandoned(run: &Record, now: Timestamp) -> bool {
    run.reason == Reason::JobDeleted
        && run
            .times
            .deleted_at
            .is_some_and(|at| now.duration_since(at) >= DELETION_GRACE)
}

/// Ends a run that is past its deadline.
#[must_use]
pub fn overdue(ledger: &Ledger, run: &Record, now: Timestamp) -> Vec<Change> {
    deadline_passed(run, now).map_or_else(Vec::new, |reason| end_unobserved(ledger, run, reason, now))
}

/// Ends a run whose outcome is unknown. A run deleted midway may have succeeded, so it is charged.
#[must_use]
pub fn end_unobserved(ledger: &Ledger, run: &Record, reason: RemoveReason, now: Timestamp) -> Vec<Change> {
    let may_have_succeeded = run.reason == Reason::JobDeleted && run.times.started_at.is_some();
    if may_have_succeeded {
        let charged = charge(ledger, run, Reason::NoBackupRecorded, now);
        charged.into_iter().chain([remove(run, reason)]).collect()
    } else {
        end_failed(ledger, run, reason, now)
    }
}

/// When a run stops counting, and why.
pub(super) struct Deadline {
    pub at: Timestamp,
    pub reason: RemoveReason,
}

impl Deadline {
    fn after(start: Timestamp, timeout: SignedDuration, reason: RemoveReason) -> Self {
        Self {
            at: start.checked_add(timeout).unwrap_or(Timestamp::MAX),
            reason,
        }
    }
}

/// The deadline of a run; `None` if its record has no time to count from.
pub(super) fn deadline(run: &Record) -> Option<Deadline> {
    let timeout = run
        .subject
        .strategy()
        .and_then(|kind| known(kind)?.deadline_minutes)
        .map_or(DEFAULT_DEADLINE, SignedDuration::from_mins);

    if let Some(started) = run.times.started_at {
        return Some(Deadline::after(started, timeout, RemoveReason::DeadlinePassed));
    }

    // The driver may have been invoked just before the job was deleted.
    if run.reason == Reason::JobDeleted
        && let Some(deleted) = run.times.deleted_at
    {
        return Some(Deadline::after(deleted, timeout, RemoveReason::DeadlinePassed));
    }

    let admitted = run.times.admitted_at.or(run.times.recorded_at)?;
    Some(Deadline::after(
        admitted,
        DEFAULT_DEADLINE,
        RemoveReason::BackupJobNotStarted,
    ))
}

fn deadline_passed(run: &Record, now: Timestamp) -> Option<RemoveReason> {
    let deadline = deadline(run)?;
    (deadline.at <= now).then_some(deadline.reason)
}

fn remove(run: &Record, reason: RemoveReason) -> Change {
    Change::Remove {
        name: run.name.clone(),
        reason,
    }
}
