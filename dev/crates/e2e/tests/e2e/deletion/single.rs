//! Tests deleting a single Snapshot: one Job deletes its data.

use anyhow::{Context, Result};
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{POLICY, Scenario};
use holdfast_e2e::{Lab, Poll, TIMEOUT, until};
use std::time::{Duration, Instant};

#[tokio::test]
#[ignore = "needs cluster"]
async fn deletion_runs_one_job_after_the_batch_window() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "deletes-one", None).await?;
    let watch = Watch::start(&lab.client, &scenario.namespace).await?;
    let to_delete = scenario.back_up("doomed", POLICY).await?;
    scenario.back_up("stays", POLICY).await?;
    assert_eq!(scenario.count().await?, 2);
    let started = Instant::now();
    scenario.delete("doomed").await?;
    scenario.gone("doomed").await?;
    let batches = watch.all();
    assert_eq!(batches.len(), 1);
    assert!(
        batches[0].name.starts_with("snapdel-vault-"),
        "{}",
        batches[0].name
    );
    let members: Vec<String> = batches[0].members.iter().cloned().collect();
    assert_eq!(members, [to_delete.metadata.uid.context("a UID")?]);
    let waited = batches[0].seen.duration_since(started);
    assert!(
        waited >= lab.timers.batch_window - Duration::from_secs(1),
        "the Job was created after {waited:?}"
    );
    assert_eq!(scenario.count().await?, 1);
    assert!(scenario.snapshot("stays").await?.is_some());
    until("the Job to be cleaned up", TIMEOUT, || async {
        let left = watch.all().iter().filter(|b| b.removed.is_none()).count();
        Ok(if left == 0 {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{left} left"))
        })
    })
    .await?;
    scenario.end().await
}
