//! Tests that the plugin shows the progress of backups and restores, and the size of the repository.

use super::User;
use anyhow::Result;
use holdfast_e2e::scenario::{DATA_PVC, REPOSITORY, Scenario};
use holdfast_e2e::{Lab, eventually, pods};
use serde_json::json;

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn tenant_sees_progress_with_a_total_and_then_the_stored_size() -> Result<()> {
    const TOTAL: &str = " of 32.0 MiB (";
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "progress", None).await?;
    let tenant = User::new(&scenario)?
        .with_role(&scenario, "tenant", "edit")
        .await?;
    // The limits make each copy outlast several reports on any machine.
    let throttle = json!({ "uploadBytesPerSecond": 1 << 20, "downloadBytesPerSecond": 1 << 20 });
    let patch = json!({ "spec": { "moverDefaults": { "throttle": throttle } } });
    scenario
        .kubectl(&format!("patch kopiarepo {REPOSITORY} --type=merge -p '{patch}'"))
        .await?;
    let fill = "rm -r ./* && head -c 33554432 /dev/urandom > large";
    pods::run_on_pvc(&lab, &scenario.namespace, DATA_PVC, fill).await?;

    for command in ["backup data", "restore data --to copy"] {
        let listed = eventually("status to show the progress", || {
            tenant.expect("status", 0, TOTAL)
        });
        tokio::try_join!(tenant.expect(command, 0, TOTAL), listed)?;
    }
    let status = tenant.run(&["status", "-o", "json"]).await?.json()?;
    assert_eq!(status["running"], json!([]));
    let stored = status["repositories"][0]["storedBytes"].as_i64();
    assert_eq!(stored.map(|bytes| bytes >> 20), Some(32), "{status}");
    scenario.end().await
}
