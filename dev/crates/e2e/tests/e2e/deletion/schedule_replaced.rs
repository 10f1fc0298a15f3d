//! Tests that recreating a SnapshotSchedule under the same name counts as deleting it: the old schedule's
//! data is retained and returns to its policy, and the new schedule's Snapshots can be deleted normally.

use super::with;
use anyhow::Result;
use holdfast_e2e::deletions::uids;
use holdfast_e2e::seed;

#[tokio::test]
#[ignore = "needs cluster"]
async fn recreated_schedule_retains_old_snapshots() -> Result<()> {
    with("replaces", None, async |scenario, watch| {
        let (mut set, members) = scenario.seeded("nightly", "Retain", 3).await?;
        // Without a pause, as `kubectl replace --force` and some GitOps tools do.
        scenario.delete_schedule("nightly").await?;
        set.schedule_uid = scenario.schedule("nightly", "Retain").await?;
        scenario.left(&[]).await?;
        let events = scenario
            .events("SnapshotRetainedOnScheduleDelete", &uids(&members))
            .await?;
        assert!(events.iter().all(|e| e.type_.as_deref() == Some("Warning")));
        assert!(watch.all().is_empty(), "a delete Job existed");
        assert_eq!(scenario.count().await?, 3);
        scenario.managed(3).await?;

        let new_members = seed::objects(&scenario.lab, &set, 1).await?;
        let taken = seed::snapshots(&scenario.lab, &set, &new_members).await?;
        seed::record(&scenario.lab, &set, &new_members, &taken).await?;
        assert_eq!(scenario.count().await?, 4);
        scenario.delete_each(&new_members).await?;
        scenario.gone(&new_members[0].name).await?;
        assert_eq!(
            scenario.count().await?,
            3,
            "deletion must proceed while the schedule exists"
        );
        assert_eq!(watch.with_member_of(&uids(&new_members)).len(), 1);
        Ok(())
    })
    .await
}
