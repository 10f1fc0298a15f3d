//! Tests that deleting a SnapshotSchedule deletes its backup data if `onScheduleDelete` is Delete.

use anyhow::Result;
use holdfast_e2e::Lab;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::Scenario;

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
