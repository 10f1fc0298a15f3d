//! Tests that deleting a SnapshotSchedule keeps its backup data unless `onScheduleDelete` is Delete.

use anyhow::Result;
use holdfast_e2e::Lab;
use holdfast_e2e::deletions::uids;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::Scenario;

#[tokio::test]
#[ignore = "needs cluster"]
async fn schedule_deletion_retains_data_and_warns() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "keeps", Some(3)).await?;
    let watch = Watch::start(&lab.client, &scenario.namespace).await?;
    let (_, members) = scenario.seeded("nightly", "Retain", 5).await?;
    scenario.delete_schedule("nightly").await?;
    scenario.left(&[]).await?;
    assert!(watch.all().is_empty(), "a delete Job existed");
    assert_eq!(scenario.count().await?, 5);
    let events = scenario
        .events("SnapshotRetainedOnScheduleDelete", &uids(&members))
        .await?;
    assert!(events.iter().all(|e| e.type_.as_deref() == Some("Warning")));
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn opted_in_cascade_deletes_below_the_threshold() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "cascades", Some(3)).await?;
    let watch = Watch::start(&lab.client, &scenario.namespace).await?;
    scenario.seeded("nightly", "Delete", 2).await?;
    scenario.delete_schedule("nightly").await?;
    scenario.left(&[]).await?;
    assert_eq!(watch.all().len(), 1, "two deletions at once are one batch");
    assert_eq!(scenario.count().await?, 0);
    scenario.end().await
}
