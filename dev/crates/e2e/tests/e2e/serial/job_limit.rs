//! Tests that `maxConcurrentDeleteJobs: 1` serialises the delete Jobs of two repositories.
//!
//! This scenario always runs the operator with its production timers.

use anyhow::Result;
use holdfast_api::conditions;
use holdfast_e2e::deletions::uids;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::tier::{TIMER_VARIABLES, Timers};
use holdfast_e2e::{Lab, Poll, Scenario, TIMEOUT, kill, until};
use std::time::{Duration, Instant};

const CAP: &str = "KOPIUR_MAX_CONCURRENT_DELETE_JOBS";
/// Keeps the first Job running long enough for the second repository to report that it is blocked.
const DELAY: (&str, &str) = ("HOLDFAST_TEST_CONNECT_DELAY_SECONDS", "10");

#[tokio::test]
#[ignore = "slow, needs cluster, restic"]
async fn delete_jobs_run_one_at_a_time_with_default_timers() -> Result<()> {
    let lab = Lab::for_test().await?;
    let changed = [(CAP, "1"), DELAY].map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
    let default_timers = TIMER_VARIABLES.map(|name| (name.to_owned(), None));
    let changed = [&changed[..], &default_timers].concat();
    let before = kill::operator_environment(&lab, &changed).await?;
    let result = take_turns(&lab).await;
    kill::operator_environment(&lab, &before).await?;
    result
}

async fn take_turns(lab: &Lab) -> Result<()> {
    let watch = Watch::everywhere(&lab.client).await?;
    let (left, right) = tokio::try_join!(
        Scenario::with_repository(lab, "capped", None),
        Scenario::with_repository(lab, "capped-too", None),
    )?;
    let ((_, left_members), (_, right_members)) = tokio::try_join!(
        left.seeded("nightly", "Retain", 5),
        right.seeded("nightly", "Retain", 5),
    )?;
    let deleted = Instant::now();
    tokio::try_join!(left.delete_each(&left_members), right.delete_each(&right_members))?;
    until(
        "a Snapshot to report ConcurrencyLimitReached",
        TIMEOUT,
        || async {
            let waits = |s: &holdfast_api::Snapshot| {
                let list = s.status.as_ref().map(|s| s.conditions.as_slice());
                conditions::get(list.unwrap_or_default(), conditions::DELETION_BLOCKED)
                    .is_some_and(|c| c.status == "True" && c.reason == "ConcurrencyLimitReached")
            };
            let all = [left.recorded().await?, right.recorded().await?].concat();
            let waiting = all.iter().filter(|s| waits(s)).count();
            Ok(if waiting > 0 {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("none of {} does", all.len()))
            })
        },
    )
    .await?;
    tokio::try_join!(left.left(&[]), right.left(&[]))?;
    assert_eq!(watch.peak(), 1, "two delete Jobs ran concurrently");
    assert_eq!(watch.with_member_of(&uids(&left_members)).len(), 1);
    assert_eq!(watch.with_member_of(&uids(&right_members)).len(), 1);
    let waited = watch.all()[0].seen.duration_since(deleted);
    assert!(
        waited >= Timers::DEFAULT.batch_window - Duration::from_secs(1),
        "the first Job was created after {waited:?}"
    );
    let (in_left, in_right) = tokio::try_join!(left.count(), right.count())?;
    assert_eq!((in_left, in_right), (0, 0));
    tokio::try_join!(left.end(), right.end())?;
    Ok(())
}
