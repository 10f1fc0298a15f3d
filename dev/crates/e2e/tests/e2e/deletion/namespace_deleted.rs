//! Tests that deleting a namespace, including its Repository, removes the Snapshot objects but keeps the
//! backup data.

use anyhow::{Context, Result};
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::restores::move_pvc;
use holdfast_e2e::scenario::{Scenario, VAULT_PVC, remove_namespace, suffix};
use holdfast_e2e::{Lab, count};

#[tokio::test]
#[ignore = "needs cluster"]
async fn namespace_deletion_keeps_the_data() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "teardown", Some(3)).await?;
    let watch = Watch::start(&lab.client, &scenario.namespace).await?;
    scenario.seeded("nightly", "Delete", 6).await?;
    let after = format!("teardown-after-{}", suffix());
    move_pvc(&lab, &scenario.namespace, &after, VAULT_PVC)
        .await
        .context("the breaker must not block namespace deletion")?;
    assert!(watch.all().is_empty(), "a delete Job existed");
    assert_eq!(
        count::files(&lab, &after, VAULT_PVC).await?,
        6,
        "data was deleted with the namespace"
    );
    remove_namespace(&lab, &after).await
}
