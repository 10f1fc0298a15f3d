//! Tests quick and deep verification of a real repository.

use crate::cli::User;
use anyhow::Result;
use holdfast_api::{SnapshotPolicy, conditions};
use holdfast_e2e::Lab;
use holdfast_e2e::scenario::{POLICY, Scenario};
use kube::api::{Patch, PatchParams};
use serde_json::json;

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn intact_backup_passes_quick_and_deep_verification() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "verified", None).await?;
    scenario.back_up("one", POLICY).await?;
    let api = lab.api::<SnapshotPolicy>(&scenario.namespace);
    let patch = json!({
        "spec": { "verification": { "quick": {}, "deep": { "capacity": "1Gi" }, "verifyFilesPercent": 100 } },
    });
    api.patch(POLICY, &PatchParams::default(), &Patch::Merge(patch))
        .await?;
    let output = User::new(&scenario)?
        .expect(&format!("verify {POLICY} --timeout 5m"), 0, "quick check passed")
        .await?;
    assert!(output.contains("deep check passed"), "{output}");
    let status = api.get(POLICY).await?.status.unwrap_or_default();
    assert!(
        conditions::is_true(&status.conditions, conditions::VERIFIED),
        "{status:?}"
    );
    assert!(status.last_verified.is_some());
    scenario.end().await
}
