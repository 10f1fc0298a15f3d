//! Lets a safety backup read its volume once while the application still runs (`docs/design/rollback.md#the-first-reading`).
//!
//! That reading is an attempt of the safety backup that saves nothing. However it ends, the next attempt waits until the
//! rollback has removed [`names::AWAITS_STOP`].

use super::observe::BackupInputs;
use crate::cache::views::{JobView, SnapshotView};
use crate::context::{Context, Error};
use crate::jobs::{BackupVolume, MoverJob, backup, pod::security};
use crate::repository_state::snapshot_status::update;
use holdfast_api::names;
use holdfast_api::repository::Engine;
use holdfast_api::snapshot::{Interrupted, SnapshotPhase};
use holdfast_core::reasons::Reason;
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::work::FirstReading;
use holdfast_runtime::condition_set::{ConditionSet, State};
use jiff::{SignedDuration, Timestamp};

/// A rollback that has not stopped its application by then has probably died. If not, it creates another safety backup.
const MAX_WAIT: SignedDuration = SignedDuration::from_hours(6);
/// The length of a kopia object ID, with room to spare.
const MAX_ID_BYTES: usize = 128;

/// Whether the application of a safety backup still runs.
pub fn awaits_stop(view: &SnapshotView) -> bool {
    view.is_safety_backup() && view.annotation(names::AWAITS_STOP).is_some()
}

/// Whether the Job is a first reading.
pub fn is_job(job: &JobView) -> bool {
    job.annotation(names::AWAITS_STOP).is_some()
}

/// Whether a first reading can spare the safety backup any file.
pub fn helps(inputs: &BackupInputs) -> bool {
    let upload = inputs.policy.spec.upload.as_ref();
    inputs.repository.spec.engine == Engine::Kopia
        && matches!(inputs.source, BackupVolume::Direct { .. })
        && upload.is_none_or(|upload| upload.force_hash_percent != Some(100))
}

/// The option of the Snapshot's next Job.
pub fn option(view: &SnapshotView) -> Option<FirstReading> {
    if awaits_stop(view) {
        return Some(FirstReading::Take);
    }
    view.interrupted()?.first_reading.clone().map(FirstReading::Taken)
}

/// When a safety backup that has ended its first reading no longer waits for the application to stop.
pub fn waits_until(view: &SnapshotView) -> Option<Timestamp> {
    let attempt = view.interrupted()?;
    (awaits_stop(view) && attempt.first_reading.is_some()).then(|| {
        attempt
            .next_attempt_at
            .checked_add(MAX_WAIT)
            .unwrap_or(Timestamp::MIN)
    })
}

/// Ends the first reading with the result of its `job`. A failure only means that the safety backup reads every file.
pub async fn record(
    ctx: &Context,
    view: &SnapshotView,
    job: Option<&MoverJob>,
    now: Timestamp,
) -> Result<(), Error> {
    let outcome = job.and_then(|job| job.output.outcome().ok());
    let id = match outcome.map(|outcome| &outcome.result) {
        Some(OperationResult::Read { id: Some(id) }) if id.len() <= MAX_ID_BYTES => id.as_str(),
        Some(_) | None => "",
    };
    if let Some(failure) = outcome.and_then(|outcome| outcome.error.as_ref()) {
        tracing::warn!(snapshot = %view.key(), error = failure.message, "the first reading has failed");
    }

    backup::cleanup(ctx, view).await?;
    update(ctx, view, |status| {
        status.phase = Some(SnapshotPhase::Pending);
        status.job = None;
        status.interrupted = Some(Box::new(Interrupted {
            job_uid: job.map(|job| job.job.uid().to_owned()).unwrap_or_default(),
            attempts: 0,
            next_attempt_at: now,
            user: security::retry_user(view).cloned(),
            failure: None,
            retry_until: None,
            first_reading: Some(id.to_owned()),
        }));
        let message = if id.is_empty() {
            "No first reading was possible, so the safety backup reads every file once the application has stopped."
        } else {
            "The first reading has ended. The safety backup follows once the application has stopped."
        };
        ConditionSet::new(&mut status.conditions, &view.metadata, now).set_state(
            State::Reconciling,
            Reason::Running,
            message,
        );
    })
    .await?;
    Ok(())
}
