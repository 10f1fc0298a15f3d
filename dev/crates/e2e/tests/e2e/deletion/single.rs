//! Tests deleting a single Snapshot: one Job deletes its data, unless the Snapshot asks to keep it.

use anyhow::{Context, Result};
use holdfast_api::{Snapshot, names};
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{POLICY, Scenario};
use holdfast_e2e::{Lab, Poll, TIMEOUT, until};
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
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

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn skip_retain_and_orphan_keep_the_data() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "keeps-one", None).await?;
    let watch = Watch::start(&lab.client, &scenario.namespace).await?;
    let api: Api<Snapshot> = lab.api(&scenario.namespace);
    for (name, patch) in [
        (
            "skipped",
            json!({ "metadata": { "annotations": { names::SKIP_SNAPSHOT_CLEANUP: "" } } }),
        ),
        ("retained", json!({ "spec": { "deletionPolicy": "Retain" } })),
        ("orphaned", json!({ "spec": { "deletionPolicy": "Orphan" } })),
    ] {
        scenario.back_up(name, POLICY).await?;
        api.patch(name, &PatchParams::default(), &Patch::Merge(patch))
            .await?;
        scenario.delete(name).await?;
        scenario.gone(name).await?;
    }
    assert_eq!(scenario.count().await?, 3, "data was deleted");
    assert!(watch.all().is_empty(), "a delete Job existed");
    scenario.end().await
}
