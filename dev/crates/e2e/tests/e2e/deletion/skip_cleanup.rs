//! Tests that a held mass deletion stays held when the skip-cleanup annotation brings it below the threshold.

use super::with;
use anyhow::Result;
use holdfast_api::conditions;
use holdfast_e2e::deletions::uids;
use std::time::Duration;

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn hold_persists_below_the_threshold() -> Result<()> {
    with("rescues", None, async |scenario, watch| {
        let (_, members) = scenario.seeded("nightly", "Retain", 12).await?;
        scenario.delete_each(&members).await?;
        scenario.held(&members).await?;
        for member in &members[..3] {
            scenario.skip(&member.name).await?;
        }
        scenario.held(&members[3..]).await?;
        scenario
            .repository_condition(conditions::MASS_DELETION_HELD, |c| {
                c.status == "True"
                    && c.message.contains("9 held for approval")
                    && c.message.contains("below the threshold of 10")
            })
            .await?;
        // Outlast the batch window, after which a delete Job would exist.
        tokio::time::sleep(scenario.lab.timers.batch_window + Duration::from_secs(5)).await;
        scenario.held(&members[3..]).await?;
        assert!(watch.all().is_empty(), "a delete Job existed");
        assert_eq!(scenario.count().await?, 12);

        scenario.approve().await?;
        scenario.left(&[]).await?;
        let carried: std::collections::BTreeSet<String> =
            watch.all().into_iter().flat_map(|b| b.members).collect();
        assert_eq!(carried, uids(&members[3..]));
        assert_eq!(scenario.count().await?, 3);
        Ok(())
    })
    .await
}
