//! Tests quick and deep verification of a real repository.

use anyhow::Result;
use holdfast_api::{SnapshotPolicy, conditions, names};
use holdfast_e2e::scenario::{POLICY, Scenario, describe_condition};
use holdfast_e2e::{Lab, Poll, TIMEOUT, until};
use kube::api::{Patch, PatchParams};
use serde_json::json;

#[tokio::test]
#[ignore = "needs cluster"]
async fn intact_backup_passes_quick_and_deep_verification() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "verified", None).await?;
    scenario.back_up("one", POLICY).await?;
    let api = lab.api::<SnapshotPolicy>(&scenario.namespace);
    let patch = json!({
        "metadata": { "annotations": { names::RUN_REQUESTED: "once" } },
        "spec": { "verification": { "quick": {}, "deep": { "capacity": "1Gi" }, "verifyFilesPercent": 100 } },
    });
    api.patch(POLICY, &PatchParams::default(), &Patch::Merge(patch))
        .await?;
    let status = until("both verifications to finish", TIMEOUT, || async {
        let status = api.get(POLICY).await?.status.unwrap_or_default();
        Ok(
            if status.quick_verification.is_some() && status.deep_verification.is_some() {
                Poll::Ready(status)
            } else {
                Poll::Pending(describe_condition(&status.conditions, conditions::VERIFIED))
            },
        )
    })
    .await?;
    assert!(
        conditions::is_true(&status.conditions, conditions::VERIFIED),
        "{status:?}"
    );
    assert!(status.last_verified.is_some());
    scenario.end().await
}
