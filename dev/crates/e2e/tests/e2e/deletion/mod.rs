//! End-to-end tests of snapshot deletion and mass-deletion protection.

mod acknowledgement;
mod breaker;
mod exclusive_access;
pub mod failover;
mod missing_dependency;
pub mod namespace_cascade;
mod namespace_deleted;
mod policy_deleted;
mod prune_during_hold;
mod read_only_repository;
mod recycle_bin;
mod rediscovery;
mod restore_during_hold;
mod running_backup;
mod schedule_edited;
mod schedule_orphaned;
mod schedule_replaced;
mod single;
mod unschedulable_job;

use anyhow::Result;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::{Lab, Scenario};

/// Runs a test with a fresh repository and a watch on delete Jobs. A failed test leaves its namespace for
/// debugging.
async fn with(
    name: &str,
    threshold: Option<u32>,
    test: impl AsyncFnOnce(&Scenario, &Watch) -> Result<()>,
) -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, name, threshold).await?;
    let watch = Watch::start(&lab.client, &scenario.namespace).await?;
    test(&scenario, &watch).await?;
    scenario.end().await
}
