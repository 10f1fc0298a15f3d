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

/// Handles a Job of `members` Snapshots that exited without a result. `isolated` means that its only Snapshot
/// was already isolated.
#[must_use]
pub fn after_no_result(before: SplitState, members: usize, isolated: bool) -> SplitStep {
    let times = before.times.saturating_add(1);
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    if members <= 1 {
        return if isolated || times >= CRASHES_BEFORE_SPLIT {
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

/// Handles a Job that reported a result. `first` marks the first result since a crash.
#[must_use]
pub fn after_result(before: SplitState, first: bool) -> SplitState {
    if first {
        SplitState { times: 0, ..before }
    } else {
        SplitState::default()
    }
}
