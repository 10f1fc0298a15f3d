//! Runs the commands of `examples/mass-deletion`, and compares their output (`CONTRIBUTING.md#pages`).
//!
//! The page changes nothing outside its namespace, so it runs beside other scenarios.

use anyhow::Result;
use holdfast_e2e::Lab;
use holdfast_e2e::scenario::remove_namespace;

#[tokio::test]
#[ignore = "needs cluster, local-cluster, kopia"]
async fn mass_deletion_walk_through_works_as_written() -> Result<()> {
    let lab = Lab::for_test().await?;
    remove_namespace(&lab, "deletion-example").await?;

    let shell = crate::serial::pages::shell(&lab)?;
    tokio::task::spawn_blocking(move || shell.follow("examples/mass-deletion/README.md")).await?
}
