//! Tests that deleting Backup or Snapshot objects does not free backup storage quota, and that the quota never blocks a
//! restore.

use anyhow::{Result, ensure};
use holdfast_api::ledger::ArtifactState;
use holdfast_api::names;
use holdfast_e2e::cozystack::{self, SIZED, Tenant};
use holdfast_e2e::quota::LimitedTenant;
use holdfast_e2e::scenario::{shell, suffix};
use holdfast_e2e::testkit::{self, Fakes};
use holdfast_e2e::{Lab, Poll, TIMEOUT, until};
use serde_json::json;

const MIB: u64 = 1 << 20;

#[tokio::test]
#[ignore = "needs cluster"]
async fn snapshots_rotate_at_the_limit_and_wait_above_it() -> Result<()> {
    let lab = Lab::for_test().await?;
    let limited = LimitedTenant::fill(&lab, "limited").await?;
    limited.rotate().await?;
    let artifact = limited.orphan().await?;
    let message = limited.exceed().await?;
    ensure!(message.contains("of 2 backups"), "{message}");
    let write_off = format!("kubectl-holdfast quota write-off {artifact} --yes");
    shell(&lab, &write_off, crate::cli::plugin()?.parent()).await?;
    limited.resume().await?;
    limited.tenant.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn rollbacks_at_the_limit_work_until_their_safety_backups_fill_the_allowance() -> Result<()> {
    let lab = Lab::for_test().await?;
    let limited = LimitedTenant::fill(&lab, "rollback").await?;
    let user = crate::cli::User::new(&limited.scenario)?;
    let rollback = "rollback snapshot/first --yes --timeout 5m";
    for _ in 0..2 {
        user.expect(rollback, 0, "was rolled back").await?;
    }
    user.expect(rollback, 1, "The safety backup does not fit").await?;
    user.expect(&format!("{rollback} --no-safety-backup"), 0, "was rolled back")
        .await?;
    limited.tenant.end().await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn deleting_backups_frees_no_quota_and_restores_are_admitted() -> Result<()> {
    let lab = Lab::for_test().await?;
    cozystack::install(&lab.client).await?;
    cozystack::class(&lab).await?;
    let fakes = Fakes::start(&lab, &format!("testkit-{}", suffix()), &testkit::image()).await?;
    let hard = json!({ names::QUOTA_SIZE: "3Mi", names::QUOTA_COUNT: "10" });
    let tenant = Tenant::new(&lab, "tenant-small", hard).await?;
    for name in ["one", "two", "three"] {
        tenant.back_up(name, SIZED, "control", MIB).await?;
    }
    tenant.until_used("3Mi", "3", TIMEOUT).await?;
    let rejected = tenant.exceed_quota("four", "control", MIB).await?;
    ensure!(
        rejected.contains("exceeded quota: backup-storage")
            && rejected.contains("backups.cozystack.io/size=3Mi"),
        "{rejected}"
    );

    ensure!(tenant.delete_backups().await? == 3, "three Backups were recorded");
    until("the Artifacts to be retained", TIMEOUT, || async {
        let records = tenant.records().await?;
        let states: Vec<ArtifactState> = records
            .iter()
            .filter_map(|r| Some(r.status.as_ref()?.state))
            .collect();
        Ok(if states == [ArtifactState::Retained; 3] {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{states:?}"))
        })
    })
    .await?;
    tenant.until_used("3Mi", "3", TIMEOUT).await?;
    tenant.exceed_quota("five", "control", MIB).await?;
    // Restores are not subject to the quota.
    lab.create(json!({
        "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "RestoreJob",
        "metadata": { "name": "back", "namespace": tenant.namespace },
        "spec": { "backupRef": { "name": "one" } },
    }))
    .await?;
    tenant.end().await?;
    fakes.end(&lab).await
}
