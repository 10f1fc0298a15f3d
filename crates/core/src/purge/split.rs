//! Bisects delete Jobs that crash without a result, so that one bad Snapshot cannot block the deletion of
//! others (`docs/design/deletion.md#failures`).
//!
//! After two consecutive crashes the number of Snapshots per Job is halved, until two consecutive Jobs report
//! a result. Jobs take the oldest deletions first, so the cause is in one of those two halves. A Snapshot
//! that crashes a Job twice on its own is isolated from then on.
//!
//! Jobs that never started do not count as crashes. A reported failure counts as a result.

/// Consecutive crashes after which the batch size is halved.
const CRASHES_BEFORE_SPLIT: u32 = 2;

/// Bisection state, stored in `status.deletionProtection.jobs.{jobsWithoutResult,maxBatchSize}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct SplitState {
    /// Consecutive crashes at the current size.
    pub times: u32,
    /// Size limit of the next batch; `None` uses the configured limit.
    pub max_batch_size: Option<u32>,
}

/// The next step after a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SplitStep {
    /// Retry with the same size.
    Retry(SplitState),
    /// Retry with smaller batches.
    Halved(SplitState),
    /// The batch had one Snapshot, so the failure is attributed to that Snapshot too.
    Alone(SplitState),
}

impl SplitStep {
    /// The state to store.
    #[must_use]
    pub fn record(self) -> SplitState {
        match self {
            Self::Retry(state) | Self::Halved(state) | Self::Alone(state) => state,
        }
    }
}

/// A Job that exited without a result.
#[derive(Debug, Clone, Copy)]
pub struct CrashedJob {
    /// The number of its Snapshots.
    pub members: usize,
    /// Its only Snapshot was already isolated.
    pub isolated: bool,
}

/// Handles a Job that exited without a result.
#[must_use]
pub fn after_no_result(before: SplitState, job: CrashedJob) -> SplitStep {
    let times = before.times.saturating_add(1);
    let members = u32::try_from(job.members).unwrap_or(u32::MAX);

    if members <= 1 {
        return if job.isolated || times >= CRASHES_BEFORE_SPLIT {
            // The cause is found, so other Snapshots can use full batches again.
            SplitStep::Alone(SplitState::default())
        } else {
            SplitStep::Retry(SplitState { times, ..before })
        };
    }

    if times < CRASHES_BEFORE_SPLIT {
        return SplitStep::Retry(SplitState { times, ..before });
    }
    SplitStep::Halved(SplitState {
        times: 0,
        // Round up so that two batches cover the original.
        max_batch_size: Some(members.div_ceil(2)),
    })
}

/// How the Job before the current one ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreviousJob {
    Failed,
    ReportedResult,
}

/// Handles a Job that reported a result. The second result in a row restores the full batch size.
#[must_use]
pub fn after_result(before: SplitState, previous: PreviousJob) -> SplitState {
    match previous {
        PreviousJob::Failed => SplitState { times: 0, ..before },
        PreviousJob::ReportedResult => SplitState::default(),
    }
}
