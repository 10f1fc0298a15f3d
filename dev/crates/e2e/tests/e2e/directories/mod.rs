//! Tests that no PVC that Holdfast creates changes or deletes an application's files, on storage that takes each volume's
//! directory from a template. Such a provisioner accepts an existing directory, and deletes it recursively.

mod case;
mod local_path;
mod operations;
pub mod storage;

use anyhow::{Result, ensure};
use futures::future::join_all;

use case::Case;
use storage::{Provisioner, Reclaim, Template};

/// Runs a [`Case`] for each reclaim policy.
async fn run(provisioner: Provisioner, template: Template) -> Result<()> {
    let cases =
        [Reclaim::Retain, Reclaim::Delete].map(|reclaim| Box::pin(Case::run(provisioner, template, reclaim)));
    let results = join_all(cases).await;

    let errors: Vec<_> = results
        .into_iter()
        .filter_map(Result::err)
        .map(|error| format!("{error:#}"))
        .collect();
    ensure!(errors.is_empty(), "\n{}", errors.join("\n"));
    Ok(())
}

#[tokio::test]
#[ignore = "needs cluster, csi, kopia"]
async fn unknown_shared_template_loses_no_files() -> Result<()> {
    run(Provisioner::Unknown, Template::Shared).await
}

#[tokio::test]
#[ignore = "needs cluster, csi, kopia"]
async fn unknown_nested_template_loses_no_files() -> Result<()> {
    run(Provisioner::Unknown, Template::Nested).await
}

#[tokio::test]
#[ignore = "needs cluster, csi, kopia"]
async fn unknown_named_template_works_and_leaks_nothing() -> Result<()> {
    run(Provisioner::Unknown, Template::Named).await
}

#[tokio::test]
#[ignore = "needs cluster, csi, kopia"]
async fn opaque_shared_template_loses_no_files() -> Result<()> {
    run(Provisioner::Opaque, Template::Shared).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, kopia"]
async fn opaque_nested_template_loses_no_files() -> Result<()> {
    run(Provisioner::Opaque, Template::Nested).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi, kopia"]
async fn opaque_named_template_works_and_leaks_nothing() -> Result<()> {
    run(Provisioner::Opaque, Template::Named).await
}
