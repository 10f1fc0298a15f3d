//! Tests that deleting a Snapshot whose data stays frees no backup storage quota, and that a rollback works at the limit.

use anyhow::{Result, ensure};
use holdfast_e2e::Lab;
use holdfast_e2e::quota::LimitedTenant;
use holdfast_e2e::scenario::shell;

#[tokio::test]
#[ignore = "needs cluster"]
async fn snapshots_rotate_at_the_limit_and_wait_above_it() -> Result<()> {
    let lab = Lab::for_test().await?;
    let limited = LimitedTenant::fill(&lab, "limited").await?;
    limited.rotate().await?;
    let artifact = limited.orphan().await?;
    let message = limited.exceed().await?;
    ensure!(message.contains("allows 2 backups"), "{message}");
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
