//! Tests the recycle bin without the plugin, from deletion through undelete to expiry.

use anyhow::{Context, Result};
use holdfast_api::bin::Cause;
use holdfast_api::{DeletedSnapshot, names};
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::{Lab, Scenario};
use kube::ResourceExt;
use kube::api::Patch;
use serde_json::json;
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(30);

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn deleted_snapshot_can_be_undeleted_until_it_expires() -> Result<()> {
    let lab = Lab::for_test().await?;
    let protection = json!({ "recoveryWindow": format!("{}s", WINDOW.as_secs()) });
    let scenario = Scenario::with_protection(&lab, "bin", protection).await?;
    let watch = Watch::start(&lab.client, &scenario.namespace).await?;
    let (_, members) = scenario.seeded("nightly", "Retain", 2).await?;
    let started = Instant::now();
    scenario.delete_each(&members).await?;
    let mut entries = scenario
        .binned_where(2, |entry| entry.spec.cause == Cause::External)
        .await?;
    // The newest is the source's last snapshot, which cannot expire before a slow test has undeleted it.
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.ended_at()));

    let undelete = Patch::Merge(json!({ "metadata": { "annotations": { names::UNDELETE: "true" } } }));
    let api = lab.api::<DeletedSnapshot>(&scenario.namespace);
    api.patch(&entries[0].name_any(), &Default::default(), &undelete)
        .await?;
    let back = scenario.managed(1).await?.pop().context("no Snapshot")?;
    assert_eq!(
        back.annotations().get(names::UNDELETED_FROM),
        Some(&entries[0].spec.snapshot.uid)
    );
    assert!(!back.spec.pin, "a policy without retention needs no pin");

    scenario.binned(0).await?;
    let jobs = watch.all();
    assert_eq!(jobs.iter().map(|job| job.members.len()).collect::<Vec<_>>(), [1]);
    let waited = jobs[0].seen.duration_since(started);
    assert!(waited >= WINDOW, "the delete Job was created after {waited:?}");
    let stored =
        holdfast_e2e::count::ids(&lab, &scenario.namespace, holdfast_e2e::scenario::VAULT_PVC).await?;
    assert_eq!(
        stored.into_iter().collect::<Vec<_>>(),
        [entries[0].spec.snapshot.id.clone()]
    );
    scenario.end().await
}
