//! Runs the commands of `examples/mass-deletion`, and compares their output (`CONTRIBUTING.md#pages`).
//!
//! The page names users, whom the operator does not record while other scenarios overload the machine.

use anyhow::Result;
use holdfast_e2e::scenario::remove_namespace;
use holdfast_e2e::{Lab, TIMEOUT};

#[tokio::test]
#[ignore = "needs cluster, local-cluster, kopia"]
async fn mass_deletion_walk_through_works_as_written() -> Result<()> {
    let lab = Lab::for_test().await?;
    remove_namespace(&lab, "deletion-example").await?;
    lab.records_users(TIMEOUT).await?;

    let shell = crate::serial::pages::shell(&lab)?;
    tokio::task::spawn_blocking(move || shell.follow("examples/mass-deletion/README.md")).await?
}
