//! Tests that deletions from a read-only repository keep their finalizers and are retried until it becomes
//! writable.

use super::with;
use anyhow::Result;
use holdfast_e2e::jobs::{Batch, Watch};
use holdfast_e2e::scenario::{Scenario, VAULT_PVC, suffix};
use holdfast_e2e::{Poll, TIMEOUT, objects, pods, until};

/// Changes the mode of the repository's contents; the mover does not own the root directory.
async fn chmod(scenario: &Scenario, mode: &str) -> Result<()> {
    let job = objects::shell_job(
        &scenario.namespace,
        &format!("chmod-{}", suffix()),
        &scenario.lab.tools_image,
        &[VAULT_PVC.to_owned()],
        &format!("chmod -R {mode} /volumes/{VAULT_PVC}/*"),
    );
    pods::run(&scenario.lab, job, TIMEOUT).await?;
    Ok(())
}

/// Waits until at least this many Jobs have ended.
async fn ended(watch: &Watch, wanted: usize) -> Result<Vec<Batch>> {
    until(&format!("the end of {wanted} Jobs"), TIMEOUT, || async {
        let all = watch.all();
        let ended = all.iter().filter(|b| b.ended.is_some()).count();
        Ok(if ended >= wanted {
            Poll::Ready(all)
        } else {
            Poll::Pending(format!("{ended} of {} ended", all.len()))
        })
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn deletion_is_retried_until_repository_is_writable() -> Result<()> {
    with("read-only", None, async |scenario, watch| {
        let (_, members) = scenario.seeded("nightly", "Retain", 3).await?;
        chmod(scenario, "a-w").await?;
        scenario.delete_each(&members).await?;
        for generation in 1..=2 {
            let jobs = ended(watch, generation).await?;
            assert!(jobs.iter().all(|j| !j.succeeded), "{jobs:?}");
            let existing = scenario.recorded().await?;
            assert_eq!(existing.len(), 3, "a finalizer was removed");
            assert_eq!(scenario.count().await?, 3);
        }
        chmod(scenario, "u+w").await?;
        until("everything to drain", TIMEOUT, || async {
            let left = scenario.recorded().await?.len();
            Ok(if left == 0 {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{left} left"))
            })
        })
        .await?;
        assert_eq!(scenario.count().await?, 0);
        assert!(watch.all().len() >= 3 && watch.peak() == 1);
        Ok(())
    })
    .await
}
