//! Tests that deleting a SnapshotPolicy keeps its backup data by default.

use anyhow::Result;
use holdfast_api::SnapshotPolicy;
use holdfast_e2e::deletions::uids;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{POLICY, Scenario};
use holdfast_e2e::{Lab, Poll, TIMEOUT, until};
use kube::api::{Api, DeleteParams};

/// Deletes the policy and waits until it is gone.
async fn delete_policy(scenario: &Scenario) -> Result<()> {
    let policies: Api<SnapshotPolicy> = scenario.lab.api(&scenario.namespace);
    // The policy needs its finalizer.
    scenario.policies_observed().await?;
    policies.delete(POLICY, &DeleteParams::default()).await?;
    until("the policy to be gone", TIMEOUT, || async {
        Ok(match policies.get_opt(POLICY).await? {
            None => Poll::Ready(()),
            Some(_) => Poll::Pending("still exists".to_owned()),
        })
    })
    .await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn policy_deletion_retains_data_and_warns() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "policy-keeps", Some(3)).await?;
    let watch = Watch::start(&lab.client, &scenario.namespace).await?;
    let (_, members) = scenario.seeded("nightly", "Retain", 5).await?;
    delete_policy(&scenario).await?;
    scenario.left(&[]).await?;
    assert!(watch.all().is_empty(), "a delete Job existed");
    assert_eq!(scenario.count().await?, 5);
    scenario
        .events("SnapshotRetainedOnPolicyDelete", &uids(&members))
        .await?;
    scenario.end().await
}
