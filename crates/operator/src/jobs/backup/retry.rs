//! Decides whether and when a backup gets another Job after a failed one (`docs/design/backups.md#retries`). Performs no I/O.

use holdfast_api::snapshot::{FailurePolicy, Interrupted};
use holdfast_core::backoff;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};

/// How long after its first failure a scheduled backup is retried.
const WINDOW: SignedDuration = SignedDuration::from_hours(24);

/// The number of retries if a user waits for the result, if they pause an application, or if only a user can remove the cause.
const FEW_RETRIES: u32 = 3;

/// Why an attempt failed, as far as that decides about a retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The storage did not respond, or the Job made no progress.
    Outage,
    /// The storage is full or rejects the credentials.
    Refusal,
    /// The pod did not start before its deadline.
    StartupTimeout,
    /// The node refused the pod the application's volume, or its cache has other data. The pod must not wait, but the next
    /// one may start.
    RefusedMount,
    /// The pod was evicted, or lost with its node.
    Eviction,
    /// The application deleted a file that kopia was reading.
    DeletedFile,
}

impl Obstacle {
    /// The obstacle that a failure with this reason stands for. `None` if another attempt would fail too.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "most reasons are not failures of a Job"
    )]
    pub fn of(reason: Reason) -> Option<Self> {
        match reason {
            Reason::BackendUnreachable | Reason::JobStalled => Some(Self::Outage),
            Reason::RepositoryFull | Reason::CredentialsRefused => Some(Self::Refusal),
            Reason::PodNotStarted => Some(Self::StartupTimeout),
            Reason::JobInterrupted => Some(Self::Eviction),
            _ => None,
        }
    }

    /// Whether the repository caused the failure.
    pub fn is_of_repository(self) -> bool {
        match self {
            Self::Outage | Self::Refusal => true,
            Self::StartupTimeout | Self::RefusedMount | Self::Eviction | Self::DeletedFile => false,
        }
    }
}

/// A backup whose Job has failed.
#[derive(Debug)]
pub struct FailedAttempt<'a> {
    pub obstacle: Obstacle,
    /// The retry state before this attempt.
    pub previous: Option<&'a Interrupted>,
    /// The creation time of the Job. The first one starts the deadline, so that the wait for a slot does not count.
    pub created_at: Timestamp,
    /// Whether a mover ran for over an hour, and the storage then became unreachable.
    pub was_long: bool,
    pub is_scheduled: bool,
    /// Whether the attempt ran hooks, which a retry repeats.
    pub has_hooks: bool,
    /// The limits that a user has set.
    pub limits: FailurePolicy,
}

/// The next attempt of a backup.
#[derive(Debug, PartialEq, Eq)]
pub struct Retry {
    /// The number of failed attempts so far.
    pub attempts: u32,
    /// The earliest start.
    pub at: Timestamp,
    /// The latest start. `None` for a manual backup, which waits for its repository indefinitely.
    pub until: Option<Timestamp>,
}

/// Returns the next attempt, or `None` if the backup fails.
pub fn decide(failed: &FailedAttempt<'_>, now: Timestamp) -> Option<Retry> {
    // The next attempt continues the upload, so outages that are hours apart must not add up.
    let previous = if failed.was_long { None } else { failed.previous };
    let attempts = previous.map_or(0, |run| run.attempts).saturating_add(1);
    if max_retries(failed).is_some_and(|max| attempts > max) {
        return None;
    }

    let backoff = if failed.is_scheduled && failed.has_hooks {
        backoff::HOOKS
    } else {
        backoff::REPOSITORY
    };
    let at = backoff.next(attempts, now);

    let failed_at = at - backoff.pause(attempts);
    let until = failed.is_scheduled.then(|| latest_start(failed, failed_at));
    until
        .is_none_or(|until| at < until)
        .then_some(Retry { attempts, at, until })
}

/// The end of a scheduled backup's retries: that of its [`WINDOW`], or the user's deadline if that is earlier.
fn latest_start(failed: &FailedAttempt<'_>, failed_at: Timestamp) -> Timestamp {
    let recorded = failed.previous.and_then(|run| run.retry_until);
    let window_end = recorded.unwrap_or(failed_at + WINDOW);

    let limit = failed
        .limits
        .active_deadline_seconds
        .map(SignedDuration::from_secs);
    let deadline = limit.and_then(|limit| failed.created_at.checked_add(limit).ok());
    deadline.map_or(window_end, |deadline| deadline.min(window_end))
}

/// `None` if only time limits the retries.
fn max_retries(failed: &FailedAttempt<'_>) -> Option<u32> {
    let FailurePolicy {
        backoff_limit,
        pod_startup_deadline_seconds,
        active_deadline_seconds: _,   // Read by `latest_start`.
        progress_deadline_seconds: _, // Read by the mover.
    } = failed.limits;

    let obstacle = failed.obstacle;
    let is_final = match obstacle {
        // The Job has used up the user's limit on its own pods.
        Obstacle::Outage | Obstacle::Refusal | Obstacle::DeletedFile => backoff_limit.is_some(),
        Obstacle::StartupTimeout => !failed.is_scheduled || pod_startup_deadline_seconds.is_some(),
        Obstacle::Eviction => !failed.is_scheduled,
        Obstacle::RefusedMount => false,
    };
    if is_final {
        return Some(0);
    }

    let gets_few_retries = !failed.is_scheduled || failed.has_hooks || obstacle == Obstacle::Refusal;
    let configured = backoff_limit.map(i32::unsigned_abs);
    configured.or(gets_few_retries.then_some(FEW_RETRIES))
}

#[cfg(test)]
mod tests {
    use super::Obstacle::{Eviction, Outage, Refusal, StartupTimeout};
    use super::*;
    use serde_json::{from_value, json};

    /// The number of retries of a backup whose attempts all fail at once, and the time of the last one.
    fn retries(
        obstacle: Obstacle,
        is_scheduled: bool,
        has_hooks: bool,
        limits: &FailurePolicy,
    ) -> (u32, SignedDuration) {
        let created_at = Timestamp::UNIX_EPOCH;
        let mut previous: Option<Interrupted> = None;
        loop {
            let (count, now) = previous
                .as_ref()
                .map_or((0, created_at), |run| (run.attempts, run.next_attempt_at));
            let failed = FailedAttempt {
                obstacle,
                previous: previous.as_ref(),
                created_at,
                was_long: false,
                is_scheduled,
                has_hooks,
                limits: limits.clone(),
            };
            let Some(retry) = decide(&failed, now) else {
                return (count, now.duration_since(created_at));
            };
            previous = Some(Interrupted {
                job_uid: String::new(),
                attempts: retry.attempts,
                next_attempt_at: retry.at,
                user: None,
                failure: None,
                retry_until: retry.until,
                first_reading: None,
            });
        }
    }

    #[test]
    fn scheduled_backup_is_retried_for_a_day_or_three_times_with_hooks() {
        let none = FailurePolicy::default();
        for obstacle in [Outage, StartupTimeout, Eviction] {
            let (_, last) = retries(obstacle, true, false, &none);
            assert_eq!(last.as_hours(), 23, "{obstacle:?}");
            assert_eq!(
                retries(obstacle, true, true, &none),
                (3, SignedDuration::from_mins(14))
            );
        }
        assert_eq!(retries(Refusal, true, false, &none).0, 3);
    }

    #[test]
    fn manual_backup_is_retried_after_an_outage_but_not_after_losing_its_pod() {
        for (obstacle, expected) in [(Outage, 3), (Refusal, 3), (StartupTimeout, 0), (Eviction, 0)] {
            assert_eq!(
                retries(obstacle, false, false, &FailurePolicy::default()).0,
                expected
            );
        }
    }

    #[test]
    fn failure_policy_takes_precedence() {
        for (obstacle, limits, expected) in [
            (Outage, json!({ "backoffLimit": 2 }), 0),
            (Eviction, json!({ "backoffLimit": 0 }), 0),
            (StartupTimeout, json!({ "backoffLimit": 5 }), 5),
            (StartupTimeout, json!({ "podStartupDeadlineSeconds": 60 }), 0),
            (Outage, json!({ "activeDeadlineSeconds": 60 }), 2),
        ] {
            let limits = from_value(limits).unwrap();
            assert_eq!(retries(obstacle, true, false, &limits).0, expected, "{limits:?}");
        }
    }
}
