//! Tests that a large retention backlog is deleted in sequential Jobs of 200 snapshots, without delaying a
//! deletion in another repository.
//!
//! Prunes 401 snapshots, 1,200 in the full tier, or `HOLDFAST_E2E_PRUNES`.

use anyhow::{Context, Result, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_api::{Repository, Snapshot, SnapshotPolicy};
use holdfast_e2e::deletions::uids;
use holdfast_e2e::jobs::{Batch, Watch};
use holdfast_e2e::scenario::{POLICY, REPOSITORY};
use holdfast_e2e::seed::{Member, PER_JOB};
use holdfast_e2e::{Lab, Poll, Scenario, kill, tier, until, until_every};
use kube::api::{Api, ListParams, Patch, PatchParams};
use serde_json::json;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const BATCH_SIZE: usize = 200;
/// Extra seconds that movers take to connect. Longer than the default batch window of the tests, so that two batches
/// outlast one deletion.
const DELAY: (&str, &str) = ("HOLDFAST_TEST_CONNECT_DELAY_SECONDS", "6");
const LIMIT: Duration = Duration::from_secs(1_500);

/// Three batches are the fewest in which another repository's deletion can finish before the last one starts.
const MIN_PRUNES: usize = 2 * BATCH_SIZE + 1;

fn prunes() -> Result<usize> {
    let Ok(value) = std::env::var("HOLDFAST_E2E_PRUNES") else {
        return Ok(tier::size(MIN_PRUNES, 6 * BATCH_SIZE));
    };
    let count = value.parse().ok().filter(|count| *count >= MIN_PRUNES);
    count.with_context(|| format!("HOLDFAST_E2E_PRUNES is {value:?}: set it to at least {MIN_PRUNES}"))
}

/// Schedules seeded concurrently.
const CONCURRENCY: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[tokio::test]
#[ignore = "slow, needs cluster, restic"]
async fn backlog_drains_in_batches_without_blocking_other_repositories() -> Result<()> {
    let lab = Lab::for_test().await?;
    let begun = Instant::now();
    let large = Scenario::with_repository(&lab, "thousands", None).await?;
    let small = Scenario::with_repository(&lab, "beside", None).await?;
    let prunes = prunes()?;
    // Retention keeps one Snapshot.
    let (members, (_, single)) =
        tokio::try_join!(seeded(&large, prunes + 1), small.seeded("nightly", "Retain", 1))?;
    println!(
        "{} snapshots made in {:.0} s",
        members.len(),
        begun.elapsed().as_secs_f64()
    );
    let delay = [(DELAY.0.to_owned(), Some(DELAY.1.to_owned()))];
    let before = kill::operator_environment(&lab, &delay).await?;
    let result = drain(&large, &small, &members, &single).await;
    kill::operator_environment(&lab, &before).await?;
    result?;
    tokio::try_join!(large.end(), small.end())?;
    Ok(())
}

async fn drain(large: &Scenario, small: &Scenario, members: &[Member], single: &[Member]) -> Result<()> {
    let prunes = members.len() - 1;
    let lab = &large.lab;
    let watch = Watch::start(&lab.client, &large.namespace).await?;
    let listings = Watch::listings(&lab.client, &large.namespace).await?;
    let listed_before = listings.all().len();
    let begun = Instant::now();
    suspend(large, true).await?;
    let keep_one = Patch::Merge(json!({ "spec": { "retention": { "keepLatest": 1 } } }));
    let policies: Api<SnapshotPolicy> = lab.api(&large.namespace);
    policies.patch(POLICY, &PatchParams::default(), &keep_one).await?;
    until_every(POLL_INTERVAL, "all of them to be pending", LIMIT, || async {
        let pending = pending(lab, &large.namespace).await?;
        Ok(if pending == prunes {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{pending} are"))
        })
    })
    .await?;
    println!("{prunes} pending after {:.0} s", begun.elapsed().as_secs_f64());
    ensure!(
        watch.all().is_empty(),
        "a delete Job was created while the repository is suspended"
    );
    suspend(large, false).await?;
    let started = Instant::now();

    let left: Arc<Mutex<Vec<usize>>> = Arc::default();
    let (drained, took) = tokio::join!(
        until_every(POLL_INTERVAL, "the deletion queue to drain", LIMIT, || async {
            let count = counted(lab, &large.namespace).await?;
            left.lock().unwrap_or_else(PoisonError::into_inner).push(count);
            Ok(if count == 1 {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{count} are left"))
            })
        }),
        delete_concurrently(&watch, small, single),
    );
    let left = left.lock().unwrap_or_else(PoisonError::into_inner).clone();
    println!("left every {} s: {left:?}", POLL_INTERVAL.as_secs());
    drained?;
    let (took, meanwhile) = took?;
    let whole = started.elapsed();
    watch.wait_idle().await?;
    let scans = listings.all().len() - listed_before;
    let ours = uids(members);
    let batches = watch.with_member_of(&ours);
    let lived: Vec<f64> = batches.iter().filter_map(lifetime).collect();
    println!(
        "{prunes} prunes in {:.0} s: {} batches, at most {} concurrent, running for {lived:.0?} s; \
         {scans} verification scans; the other repository's deletion took {:.0} s and finished during \
         batch {meanwhile}",
        whole.as_secs_f64(),
        batches.len(),
        watch.peak(),
        took.as_secs_f64(),
    );

    // Do not panic: the caller must restore the operator's settings.
    ensure!(
        watch.interruptions() == 0,
        "the watch restarted and may have missed a Job"
    );
    ensure!(
        watch.peak() == 1,
        "two delete Jobs ran concurrently on one repository"
    );
    ensure!(
        batches.len() == prunes.div_ceil(BATCH_SIZE),
        "batches of {BATCH_SIZE}"
    );
    ensure!(
        batches
            .iter()
            .enumerate()
            .all(|(n, b)| b.members.len() == BATCH_SIZE.min(prunes - n * BATCH_SIZE) && b.succeeded),
        "a batch has the wrong size or failed"
    );
    let pruned: usize = batches
        .iter()
        .map(|b| b.members.intersection(&ours).count())
        .sum();
    ensure!(pruned == prunes, "each once: {pruned}");
    ensure!(
        lived.len() == batches.len() && lived.iter().all(|seconds| *seconds >= 2.0),
        "{lived:?}"
    );
    // Assert on order, because durations depend on the machine.
    ensure!(
        meanwhile < batches.len(),
        "the other repository waited for the whole backlog"
    );
    // The backlog shrinks steadily.
    ensure!(left.windows(2).all(|w| w[1] <= w[0]), "{left:?}");
    let steps = left.windows(2).filter(|w| w[1] < w[0]).count();
    ensure!(steps >= batches.len() / 2, "{left:?}");
    // Verification scans run every ten minutes, not per batch.
    let due = usize::try_from(whole.as_secs() / 600)?;
    ensure!(scans <= due + 1, "{scans} listings in {whole:?}");
    let catalog = large.repository_ready().await?.status.and_then(|s| s.catalog);
    ensure!(
        catalog.is_some_and(|c| c.next_deletion_check_at.is_some()),
        "no verification scan is scheduled"
    );
    let (in_large, in_small) = tokio::try_join!(large.count(), small.count())?;
    ensure!(
        (in_large, in_small) == (1, 0),
        "{in_large} and {in_small} are left in the repositories"
    );
    Ok(())
}

/// Seeds `count` Snapshots from several schedules concurrently.
async fn seeded(large: &Scenario, count: usize) -> Result<Vec<Member>> {
    let sets = (0..count)
        .step_by(PER_JOB)
        .map(|from| (from, PER_JOB.min(count - from)));
    let created: Vec<Vec<Member>> = stream::iter(sets)
        .map(|(from, size)| async move {
            let (_, members) = large.seeded(&format!("nightly-{from}"), "Retain", size).await?;
            anyhow::Ok(members)
        })
        .buffered(CONCURRENCY)
        .try_collect()
        .await?;
    Ok(created.concat())
}

/// The Job's observed run time in seconds.
fn lifetime(batch: &Batch) -> Option<f64> {
    Some((batch.ended? - batch.seen).as_secs_f64())
}

/// Suspends or resumes the repository.
async fn suspend(large: &Scenario, on: bool) -> Result<()> {
    let api: Api<Repository> = large.lab.api(&large.namespace);
    let patch = Patch::Merge(json!({ "spec": { "suspend": on } }));
    api.patch(REPOSITORY, &PatchParams::default(), &patch).await?;
    Ok(())
}

/// Deletes the other repository's Snapshot once the first batch exists. Returns the duration and the number
/// of batches started by then.
async fn delete_concurrently(
    watch: &Watch,
    small: &Scenario,
    single: &[Member],
) -> Result<(Duration, usize)> {
    until("the first batch", Duration::from_secs(600), || async {
        Ok(if watch.all().is_empty() {
            Poll::Pending("none".into())
        } else {
            Poll::Ready(())
        })
    })
    .await?;
    let name = &single.first().context("a single Snapshot")?.name;
    let asked = Instant::now();
    small.delete(name).await?;
    small.gone(name).await?;
    Ok((asked.elapsed(), watch.all().len()))
}

/// How many Snapshots are being deleted.
async fn pending(lab: &Lab, namespace: &str) -> Result<usize> {
    let api: Api<Snapshot> = lab.api(namespace);
    let all = api.list_metadata(&ListParams::default()).await?.items;
    Ok(all
        .iter()
        .filter(|s| s.metadata.deletion_timestamp.is_some())
        .count())
}

/// How many Snapshots a namespace has, without reading them all.
async fn counted(lab: &Lab, namespace: &str) -> Result<usize> {
    let api: Api<Snapshot> = lab.api(namespace);
    let list = api.list_metadata(&ListParams::default().limit(1)).await?;
    let others = list.metadata.remaining_item_count.unwrap_or_default();
    Ok(list.items.len() + usize::try_from(others)?)
}
