//! Tests that no PVC that Holdfast creates changes or deletes an application's files, on storage that takes each volume's
//! directory from a template. Such a provisioner accepts an existing directory, and deletes it recursively.

mod case;
mod local_path;
mod operations;
mod serial;
pub mod storage;

use anyhow::{Result, ensure};
use futures::future::join_all;

use case::Case;
use storage::{Provisioner, Reclaim, Template};

/// Runs the cases concurrently, and fails with the faults of all.
async fn run_cases(cases: &[(Provisioner, Template, Reclaim)]) -> Result<()> {
    let runs = cases
        .iter()
        .map(|&(provisioner, template, reclaim)| Box::pin(Case::run(provisioner, template, reclaim)));
    let results = join_all(runs).await;

    let errors: Vec<_> = results
        .into_iter()
        .filter_map(Result::err)
        .map(|error| format!("{error:#}"))
        .collect();
    ensure!(errors.is_empty(), "\n{}", errors.join("\n"));
    Ok(())
}

/// Runs a case for each reclaim policy.
async fn run(provisioner: Provisioner, template: Template) -> Result<()> {
    run_cases(&[Reclaim::Retain, Reclaim::Delete].map(|reclaim| (provisioner, template, reclaim))).await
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
