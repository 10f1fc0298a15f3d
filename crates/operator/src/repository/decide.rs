//! Chooses the next step for a repository: connect, probe, scan or wait. Performs no I/O.

use super::observe::RepositoryFacts;
use super::probe;
use super::reason::RepositoryReason;
use crate::cache::views::{JobState, RepositoryView};
use crate::jobs::{MoverJob, NoResult, UNEXPECTED_RESULT};
use crate::repository_state::access::{self, deadline};
use crate::repository_state::scan::{NextScan, ScanRequest, next_scan};
use holdfast_api::repository::{Catalog, RepositoryPhase};
use holdfast_api::{conditions, names};
use holdfast_core::backoff;
use holdfast_core::repository::health::{self, Due};
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::outcome::{Expiring, FailureClass, MaintenanceOwner, OperationResult};
use jiff::{SignedDuration, Timestamp};

/// The phase for a reason. A repository has a `unique_id` once it has connected.
#[must_use]
pub fn phase(reason: RepositoryReason, unique_id: Option<&RepositoryId>) -> RepositoryPhase {
    let connected_before = unique_id.is_some();

    match reason {
        RepositoryReason::Connected => RepositoryPhase::Ready,
        RepositoryReason::InvalidSpec
        | RepositoryReason::InvalidPassword
        | RepositoryReason::CredentialsRefused
        | RepositoryReason::RepositoryNotInitialized
        | RepositoryReason::SnapshotsDamaged
        | RepositoryReason::RepositoryReplaced => RepositoryPhase::Failed,
        // A slow repository gets a longer deadline.
        RepositoryReason::Connecting | RepositoryReason::BootstrapDeadlineExceeded if !connected_before => {
            RepositoryPhase::Initializing
        }
        RepositoryReason::BackendUnreachable
        | RepositoryReason::RepositoryFull
        | RepositoryReason::BootstrapDeadlineExceeded
        | RepositoryReason::ProbeDeadlineExceeded
        | RepositoryReason::BootstrapJobFailed
        | RepositoryReason::Connecting
            if connected_before =>
        {
            RepositoryPhase::Degraded
        }
        RepositoryReason::Connecting
        | RepositoryReason::BackendUnreachable
        | RepositoryReason::RepositoryFull
        | RepositoryReason::BootstrapDeadlineExceeded
        | RepositoryReason::ProbeDeadlineExceeded
        | RepositoryReason::BootstrapJobFailed
        | RepositoryReason::Suspended
        | RepositoryReason::Blocked(_) => RepositoryPhase::Pending,
    }
}

/// What one reconcile does.
#[derive(Debug, Clone)]
pub enum RepositoryStep {
    /// Set the conditions and requeue after the delay, if any.
    Report(RepositoryReason, String, Option<SignedDuration>),
    /// Create the bootstrap Job, which connects fully.
    Connect {
        /// Whether the Job may create the repository.
        create: bool,
    },
    /// Create a bootstrap Job that only reads the repository's fingerprint.
    Probe,
    /// Record the result of a [`Self::Probe`] Job, then delete the Job.
    Probed {
        /// Whether the Job read the recorded fingerprint.
        unchanged: bool,
    },
    /// Delete an outdated bootstrap Job.
    DeleteJob(Box<MoverJob>),
    /// Record the connection, then delete the Job.
    Record(Connection),
    /// Record the failure and the next attempt time, then delete the Job.
    Failed(RepositoryReason, String, Timestamp),
    /// Create a Job that lists the repository's snapshots.
    List(ScanRequest),
    /// Apply the result of the list Job.
    Listed(Box<MoverJob>),
}

/// The result of a successful bootstrap Job.
#[derive(Debug, Clone)]
pub struct Connection {
    pub unique_id: RepositoryId,
    pub snapshots: u64,
    pub created: bool,
    /// The sources to which kopia's own retention policies apply.
    pub expiring: Option<Expiring>,
    pub parameters_error: Option<String>,
    /// Set if the Job extended the object locks.
    pub protected_until: Option<Timestamp>,
    /// The repository's S3 Object Lock settings: the mode, and for how many seconds each blob is locked.
    pub blob_retention: Option<(String, u64)>,
    pub index_blobs: Option<u64>,
    pub maintenance_owner: Option<MaintenanceOwner>,
    pub fingerprint: Option<String>,
}

pub const CONNECTED: &str = "The repository is connected.";
/// Secrets, PVCs and ConfigMaps are not watched, so they are polled.
const MISSING_RECHECK: SignedDuration = SignedDuration::from_secs(10);
const BOOTSTRAP_RECHECK: SignedDuration = SignedDuration::from_secs(5);
/// A sidecar can keep a Job from changing when the mover exits.
const LIST_RECHECK: SignedDuration = SignedDuration::from_secs(30);

/// Returns the next step of a repository.
pub fn decide(facts: &RepositoryFacts, now: Timestamp) -> RepositoryStep {
    if let Some(step) = check_spec(facts) {
        return step;
    }
    if let Some(blocked) = facts.blocked.clone() {
        return RepositoryStep::Report(blocked.reason.into(), blocked.message, Some(MISSING_RECHECK));
    }

    let view = &facts.view;
    let connection = view.status.connection.clone().unwrap_or_default();
    if let Some(job) = &facts.bootstrap {
        return decide_bootstrap(facts, job, connection.failures, now);
    }
    if facts.is_probe() && connection.failures == 0 {
        return decide_connected(facts, now);
    }

    // A changed Secret or spec skips the backoff.
    if facts.settings_unchanged()
        && let Some(next) = connection.next_attempt_at
        && backoff::REPOSITORY.waits(next, now)
    {
        let delay = next.duration_since(now).min(MISSING_RECHECK);
        return keep_state(view, connection.failures, delay);
    }

    let create = view.unique_id().is_none()
        && !view.is_read_only()
        && view.spec.create.as_ref().is_some_and(|c| c.enabled);
    RepositoryStep::Connect { create }
}

/// Reports a state that only a change of the object can end.
fn stop(reason: RepositoryReason, message: &str) -> RepositoryStep {
    RepositoryStep::Report(reason, message.to_owned(), None)
}

fn report_connected(delay: Option<SignedDuration>) -> RepositoryStep {
    RepositoryStep::Report(RepositoryReason::Connected, CONNECTED.into(), delay)
}

fn check_spec(facts: &RepositoryFacts) -> Option<RepositoryStep> {
    let view = &facts.view;
    if !view.spec_errors.is_empty() {
        return Some(stop(RepositoryReason::InvalidSpec, &view.spec_errors.join("; ")));
    }
    if view.metadata.deletion_timestamp.is_some() {
        let message = "The object is being deleted. The backup data is kept.";
        return Some(stop(RepositoryReason::Suspended, message));
    }
    if view.spec.suspend {
        let message = "spec.suspend is set, so backups, probes and deletions are paused. Unset it to resume.";
        return Some(stop(RepositoryReason::Suspended, message));
    }

    // An overlap stops only the first connection. A repository that is already in use keeps working.
    if view.unique_id().is_some() {
        return None;
    }
    let overlap = facts.overlap_message()?;
    Some(RepositoryStep::Report(
        RepositoryReason::InvalidSpec,
        overlap,
        Some(MISSING_RECHECK),
    ))
}

fn decide_connected(facts: &RepositoryFacts, now: Timestamp) -> RepositoryStep {
    let step = decide_list(facts, now);
    // A running or imminent scan makes a probe redundant.
    if facts.list.is_some() {
        return step;
    }
    let RepositoryStep::Report(reason, message, delay) = &step else {
        return step;
    };

    match probe::due(facts, now) {
        Due::Now if probe::connects_fully(&facts.view, now) => RepositoryStep::Connect { create: false },
        Due::Now => RepositoryStep::Probe,
        Due::Never => step,
        Due::At(at) => {
            let wait = at.duration_since(now);
            RepositoryStep::Report(*reason, message.clone(), Some(delay.unwrap_or(wait).min(wait)))
        }
    }
}

/// Repeats the outcome of the previous connection attempts.
fn keep_state(view: &RepositoryView, failures: u32, delay: SignedDuration) -> RepositoryStep {
    if view.unique_id().is_some() && is_usable(view, failures) {
        report_connected(Some(delay))
    } else {
        RepositoryStep::Report(failed_reason(view), last_message(view), Some(delay))
    }
}

/// Connectivity failures are tolerated up to the probe threshold. A definite error, such as a wrong password,
/// is not.
fn is_usable(view: &RepositoryView, failures: u32) -> bool {
    failures == 0
        || (failed_reason(view).is_unreachable() && health::is_usable(access::probe(view), failures))
}

fn decide_bootstrap(
    facts: &RepositoryFacts,
    job: &MoverJob,
    failures: u32,
    now: Timestamp,
) -> RepositoryStep {
    let stale = job.job.annotation(names::CONNECTION_SETTINGS_HASH) != Some(facts.settings_hash.as_str());
    if stale || job.job.metadata.deletion_timestamp.is_some() {
        return RepositoryStep::DeleteJob(Box::new(job.clone()));
    }

    let retry_at = health::next_attempt(access::probe(&facts.view), failures.saturating_add(1), now);
    if job.is_finished() {
        return bootstrap_result(facts, job, retry_at);
    }
    if let Some((reason, message)) = never_started(facts, job, now) {
        return RepositoryStep::Failed(reason, message, retry_at);
    }

    if facts.is_probe() || facts.repeats_failure() {
        return keep_state(&facts.view, failures, BOOTSTRAP_RECHECK);
    }
    RepositoryStep::Report(
        RepositoryReason::Connecting,
        job.progress_message(),
        Some(BOOTSTRAP_RECHECK),
    )
}

fn bootstrap_result(facts: &RepositoryFacts, job: &MoverJob, retry_at: Timestamp) -> RepositoryStep {
    let failed = |reason, message| RepositoryStep::Failed(reason, message, retry_at);
    let outcome = match job.output.outcome() {
        Ok(outcome) => outcome.clone(),
        Err(_) if job.job.exceeded_deadline() => return timed_out(facts, retry_at),
        Err(cause) => {
            let message = format!("Job {} failed and will be retried: {cause}.", job.job.key());
            return failed(RepositoryReason::BootstrapJobFailed, message);
        }
    };

    if let Some(failure) = outcome.error {
        return failed(reason_of(failure.class), failure.message);
    }
    if let OperationResult::Probed { fingerprint } = &outcome.result {
        let unchanged = fingerprint.is_some() && fingerprint.as_deref() == probe::fingerprint(&facts.view);
        return RepositoryStep::Probed { unchanged };
    }

    let Some(unique_id) = outcome.unique_id else {
        return failed(RepositoryReason::BootstrapJobFailed, UNEXPECTED_RESULT.into());
    };
    let OperationResult::Bootstrapped {
        created,
        snapshots,
        expiring,
        parameters_refused,
        protected_until,
        blob_retention,
        index_blobs,
        maintenance_owner,
        fingerprint,
    } = outcome.result
    else {
        return failed(RepositoryReason::BootstrapJobFailed, UNEXPECTED_RESULT.into());
    };

    if let Some(recorded) = facts.view.unique_id().filter(|id| **id != unique_id) {
        let message = format!(
            "The repository in storage was replaced: its unique ID is {unique_id}, but {recorded} \
             was expected. Restore the original, or create a new Repository object for the replacement."
        );
        return failed(RepositoryReason::RepositoryReplaced, message);
    }

    RepositoryStep::Record(Connection {
        unique_id,
        snapshots,
        created,
        expiring,
        parameters_error: parameters_refused,
        protected_until,
        blob_retention,
        index_blobs,
        maintenance_owner,
        fingerprint,
    })
}

/// How long before its deadline a Job is diagnosed. Afterwards the pod and its status are gone.
const DIAGNOSIS_MARGIN: SignedDuration = SignedDuration::from_secs(20);

/// Detects a pod that cannot start, which would otherwise look like a slow repository.
fn never_started(
    facts: &RepositoryFacts,
    job: &MoverJob,
    now: Timestamp,
) -> Option<(RepositoryReason, String)> {
    let created = job.job.metadata.creation_timestamp.as_ref()?.0;
    let timeout = SignedDuration::from_secs(deadline(&facts.view)) - DIAGNOSIS_MARGIN;
    if now.duration_since(created) < timeout || !job.is_past_startup(now) {
        return None;
    }

    if let Err(cause @ (NoResult::PodRejected(_) | NoResult::Pending(_) | NoResult::MountFailed(_))) =
        job.output.outcome()
    {
        let message = format!(
            "Job {} could not start and will be retried: {cause}.",
            job.job.key()
        );
        let reason = if matches!(cause, NoResult::MountFailed(_)) {
            RepositoryReason::BackendUnreachable
        } else {
            RepositoryReason::BootstrapJobFailed
        };
        return Some((reason, message));
    }

    facts.mounting.then(|| {
        let message = format!(
            "The pod of Job {} could not mount the repository volume within {} s and will be retried. \
             Check `kubectl -n {} get events`; for NFS, check the server and its exports.",
            job.job.key(),
            timeout.as_secs(),
            job.job.key().namespace
        );
        (RepositoryReason::BackendUnreachable, message)
    })
}

/// Handles an exceeded deadline, which does not prove that the backend is down.
fn timed_out(facts: &RepositoryFacts, at: Timestamp) -> RepositoryStep {
    let view = &facts.view;
    let seconds = deadline(view);
    let longer = health::extended_deadline(seconds).max(seconds);
    let message = format!(
        "Connecting to the repository timed out after {seconds} s. The backend may be \
         slow or unresponsive, or the node was still pulling the image. The next attempt has a deadline of \
         {longer} s."
    );
    let reason = if view.unique_id().is_some() {
        RepositoryReason::ProbeDeadlineExceeded
    } else {
        RepositoryReason::BootstrapDeadlineExceeded
    };
    RepositoryStep::Failed(reason, message, at)
}

fn decide_list(facts: &RepositoryFacts, now: Timestamp) -> RepositoryStep {
    let view = &facts.view;
    if let Some(job) = &facts.list {
        return match job.state {
            JobState::Waiting | JobState::Active => report_connected(Some(LIST_RECHECK)),
            JobState::Succeeded | JobState::Failed => RepositoryStep::Listed(Box::new(job.clone())),
        };
    }

    let catalog = view.status.catalog.clone().unwrap_or_default();
    // Only a scan adopts the snapshots of a cluster that has just been declared replaced.
    let has_newly_replaced = catalog.other_clusters.iter().any(|id| view.replaces(id));
    let interval = if has_newly_replaced {
        Some(SignedDuration::ZERO)
    } else {
        let periodic = view.spec.catalog.as_ref().and_then(Catalog::interval);
        periodic.into_iter().chain(facts.measurement_interval).min()
    };

    match next_scan(&catalog, view.annotation(names::SCAN_REQUESTED_AT), interval, now) {
        NextScan::None => report_connected(None),
        NextScan::At(at) => report_connected(Some(at.duration_since(now))),
        NextScan::Now(request) => RepositoryStep::List(request),
    }
}

#[must_use]
pub fn reason_of(class: FailureClass) -> RepositoryReason {
    match class {
        FailureClass::InvalidPassword => RepositoryReason::InvalidPassword,
        FailureClass::CredentialsRefused => RepositoryReason::CredentialsRefused,
        FailureClass::RepositoryNotInitialized => RepositoryReason::RepositoryNotInitialized,
        FailureClass::RepositoryReplaced => RepositoryReason::RepositoryReplaced,
        FailureClass::BackendUnreachable | FailureClass::Stalled => RepositoryReason::BackendUnreachable,
        FailureClass::RepositoryFull => RepositoryReason::RepositoryFull,
        FailureClass::SnapshotsDamaged => RepositoryReason::SnapshotsDamaged,
        FailureClass::SourceUnreadable
        | FailureClass::SourceChanged
        | FailureClass::InvalidWork
        | FailureClass::OperationFailed
        | FailureClass::Unknown => RepositoryReason::BootstrapJobFailed,
    }
}

/// The reason of the last failed connection.
pub(super) fn failed_reason(view: &RepositoryView) -> RepositoryReason {
    let known = [
        RepositoryReason::InvalidPassword,
        RepositoryReason::CredentialsRefused,
        RepositoryReason::RepositoryNotInitialized,
        RepositoryReason::RepositoryReplaced,
        RepositoryReason::SnapshotsDamaged,
        RepositoryReason::BackendUnreachable,
        RepositoryReason::RepositoryFull,
        RepositoryReason::BootstrapDeadlineExceeded,
        RepositoryReason::ProbeDeadlineExceeded,
    ];

    let condition = conditions::get(&view.status.conditions, conditions::BOOTSTRAPPED);
    let recorded = condition.map_or("", |condition| condition.reason.as_str());
    known
        .into_iter()
        .find(|known| known.reason().as_str() == recorded)
        .unwrap_or(RepositoryReason::BootstrapJobFailed)
}

pub(super) fn last_message(view: &RepositoryView) -> String {
    let condition = conditions::get(&view.status.conditions, conditions::BOOTSTRAPPED);
    condition.map(|c| c.message.clone()).unwrap_or_default()
}
