//! Tests that `spec.pin` pins and unpins a snapshot in the repository, that pins set with the kopia CLI are
//! respected, and that deleting a pinned Snapshot deletes its data.

use anyhow::{Context, Result, ensure};
use holdfast_api::snapshot::SnapshotStatus;
use holdfast_api::{Snapshot, SnapshotPolicy, conditions};
use holdfast_e2e::scenario::{POLICY, REPOSITORY, Scenario, VAULT_PVC};
use holdfast_e2e::{Lab, Poll, TIMEOUT, count, none_left, until};
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::json;
use std::collections::BTreeSet;

async fn set_pin(scenario: &Scenario, name: &str, pin: bool) -> Result<()> {
    let api: Api<Snapshot> = scenario.lab.api(&scenario.namespace);
    let patch = Patch::Merge(json!({ "spec": { "pin": pin } }));
    api.patch(name, &PatchParams::default(), &patch).await?;
    Ok(())
}

/// Waits until the `Pinned` condition has this reason.
async fn wait_for_reason(scenario: &Scenario, name: &str, reason: &str) -> Result<SnapshotStatus> {
    scenario
        .snapshot_condition(name, conditions::PINNED, |c| c.reason == reason)
        .await?;
    let snapshot = scenario.snapshot(name).await?.context("not found")?;
    snapshot.status.context("a status")
}

fn id(status: &SnapshotStatus) -> Result<String> {
    let recorded = status.snapshot.as_ref().context("a recorded snapshot")?;
    Ok(recorded.kopia_snapshot_id.to_string())
}

/// The snapshot ids on the repository's volume.
async fn stored_ids(scenario: &Scenario) -> Result<BTreeSet<String>> {
    count::ids(&scenario.lab, &scenario.namespace, VAULT_PVC).await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn pin_is_set_cleared_and_deleted_with_the_snapshot() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "pins", None).await?;
    let taken = scenario.back_up("kept", POLICY).await?;
    scenario.back_up("other", POLICY).await?;
    let mut known = vec![id(&taken.status.context("a status")?)?];
    for (pin, reason) in [(true, "Pinned"), (false, "NotPinned"), (true, "Pinned")] {
        set_pin(&scenario, "kept", pin).await?;
        let status = wait_for_reason(&scenario, "kept", reason).await?;
        assert_eq!(status.pinned, Some(pin));
        let now = id(&status)?;
        ensure!(!known.contains(&now), "{now} is no new id: {known:?}");
        let listed = stored_ids(&scenario).await?;
        ensure!(listed.contains(&now) && listed.len() == 2, "{now}: {listed:?}");
        known.push(now);
    }
    let api: Api<Snapshot> = lab.api(&scenario.namespace);
    api.delete("kept", &DeleteParams::default()).await?;
    none_left(&api, "the deleted Snapshot", TIMEOUT, |name| name == "kept").await?;
    let listed = stored_ids(&scenario).await?;
    ensure!(listed.len() == 1, "one is left: {listed:?}");
    ensure!(
        !known.iter().any(|id| listed.contains(id)),
        "{known:?} {listed:?}"
    );
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn external_pin_is_detected_and_preserved() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "pinned-there", None).await?;
    let taken = scenario.back_up("first", POLICY).await?;
    let old = id(&taken.status.context("a status")?)?;
    let ns = &scenario.namespace;
    let pin = ["snapshot", "pin", old.as_str(), "--add", "audit"];
    count::kopia(&lab, ns, VAULT_PVC, "pin-by-hand", None, &pin).await?;
    count::scan(&lab, ns, REPOSITORY).await?;
    let status = wait_for_reason(&scenario, "first", "PinnedInRepository").await?;
    assert_eq!(status.pinned, Some(true));
    let now = id(&status)?;
    ensure!(now != old, "pinning must change the id");

    // Toggling `spec.pin` must not remove the external pin.
    set_pin(&scenario, "first", true).await?;
    set_pin(&scenario, "first", false).await?;
    let policies: Api<SnapshotPolicy> = lab.api(ns);
    let keep = Patch::Merge(json!({ "spec": { "retention": { "keepLatest": 1 } } }));
    policies.patch(POLICY, &PatchParams::default(), &keep).await?;
    for another in ["second", "third"] {
        scenario.back_up(another, POLICY).await?;
    }
    let api: Api<Snapshot> = lab.api(ns);
    none_left(&api, "the pruned Snapshot", TIMEOUT, |name| name == "second").await?;
    until("the pruned snapshot to be gone", TIMEOUT, || async {
        let listed = stored_ids(&scenario).await?;
        Ok(if listed.len() == 2 && listed.contains(&now) {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{now}: {listed:?}"))
        })
    })
    .await?;
    wait_for_reason(&scenario, "first", "PinnedInRepository").await?;
    scenario.end().await
}
