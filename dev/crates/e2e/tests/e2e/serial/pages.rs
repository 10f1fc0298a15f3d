//! Runs the blocks of the documentation that need a cluster, and compares their output (`CONTRIBUTING.md#pages`).
//!
//! The pages start from the chart's default values.

use anyhow::{Context as _, Result};
use holdfast_api::names::{OPERATOR_NAMESPACE, UNPROTECTED_LABEL};
use holdfast_e2e::scenario::{Scenario, suffix};
use holdfast_e2e::{Lab, objects, testkit};
use holdfast_pages::Shell;

use super::velero::{self, Velero};
use crate::reader::Reader;

/// Keeps only the images of the saved values.
const INSTALL_DEFAULTS: &str = "awk '/^[^ ]/ { keep = /^image:/ } keep' values.yaml |
    helm upgrade holdfast charts/holdfast -n holdfast-system --reset-values -f - --wait";

/// A shell that reaches the cluster.
pub fn shell(lab: &Lab) -> Result<Shell> {
    let programs = [crate::cli::plugin()?, lab.kubeconfig.clone()];
    let directories = programs.iter().filter_map(|path| Some(path.parent()?.to_owned()));
    let directories = directories.chain(velero::directory());
    let inherited = std::env::var_os("PATH").context("PATH is not set")?;
    let path = std::env::join_paths(directories.chain(std::env::split_paths(&inherited)))?;

    let mut shell = Shell::new()?;
    shell
        .variables
        .extend([("PATH", path), ("KUBECONFIG", lab.kubeconfig.clone().into())]);
    Ok(shell)
}

/// A shell that reaches the cluster, and a bucket at `endpoint`.
fn shell_with_bucket(lab: &Lab, endpoint: &str) -> Result<Shell> {
    let mut shell = shell(lab)?;
    shell.variables.extend([
        ("AWS_ACCESS_KEY_ID", testkit::KEYS.0.into()),
        ("AWS_SECRET_ACCESS_KEY", testkit::KEYS.1.into()),
    ]);
    shell.init_flags = format!("--endpoint=http://{endpoint} --engine={:?}", objects::engine());
    shell.use_bucket(testkit::BUCKET);
    shell.use_webhook("http://127.0.0.1:1/unreachable");
    Ok(shell)
}

/// Calls `follow` on a default installation, and then undoes what a page can have changed.
async fn with_shell(follow: fn(&Shell) -> Result<()>) -> Result<()> {
    let lab = Lab::for_test().await?;
    let store = format!("pages-{}", suffix());
    let shell = shell_with_bucket(&lab, &testkit::s3(&lab, &store).await?)?;
    let reader = Reader::new(Scenario {
        lab: lab.clone(),
        namespace: store.clone(),
    })?;

    // A scenario that fails leaves its PVCs behind, which `protect --all -A` would include.
    let prepare = format!(
        "kubectl label pvc --all -A --overwrite {UNPROTECTED_LABEL}=true
        {INSTALL_DEFAULTS}"
    );
    // Also after a failure, because later scenarios would find a ClusterRepository that allows every namespace. The next
    // page would be charged for this page's backups.
    let clean_up = format!(
        "kubectl label pvc --all -A {UNPROTECTED_LABEL}-
        kubectl delete --ignore-not-found namespace shop blog {store}
        kubectl delete --ignore-not-found -n {OPERATOR_NAMESPACE} kopiacrepo/shared secret/shared-password secret/shared-credentials secret/holdfast-notify
        kubectl holdfast quota write-off --all --yes --namespace shop || true"
    );

    reader.save_values().await?;
    let followed = match reader.run(&prepare).await {
        Ok(_) => tokio::task::spawn_blocking(move || follow(&shell)).await?,
        Err(error) => Err(error),
    };
    let (cleaned, reinstalled) = tokio::join!(reader.run(&clean_up), reader.reinstall());
    followed.and(cleaned).and(reinstalled)
}

#[tokio::test]
#[ignore = "both-engines, needs cluster, local-cluster, helm"]
async fn readme_works_from_init_to_the_recovery_of_deleted_namespaces() -> Result<()> {
    with_shell(Shell::follow_readme).await
}

#[tokio::test]
#[ignore = "needs cluster, local-cluster, helm"]
async fn quota_walk_through_works_as_written() -> Result<()> {
    with_shell(|shell| {
        // Other scenarios install Cozystack's CRDs, and a failed run leaves its objects behind.
        shell.run(
            "kubectl delete --ignore-not-found namespace/quota-example backupstore/quota-example
            kubectl delete --ignore-not-found -f dev/cozystack/crds
            kubectl holdfast quota write-off --all --yes --namespace quota-example || true",
        )?;
        shell.follow("examples/quota/README.md")
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, kopia, helm"]
async fn tutorial_works_as_written() -> Result<()> {
    with_shell(|shell| shell.follow("docs/tutorial.md")).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, kopia, helm"]
async fn browsing_works_as_written() -> Result<()> {
    with_shell(|shell| shell.follow("docs/restore.md")).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, kopia, helm"]
async fn example_of_sizes_works_as_written() -> Result<()> {
    with_shell(|shell| shell.follow("docs/storage.md")).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, kopia, helm"]
async fn team_protects_and_restores_with_only_its_role() -> Result<()> {
    with_shell(Shell::follow_teams).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, kopia, helm, velero"]
async fn velero_and_holdfast_recover_a_namespace() -> Result<()> {
    let velero = Velero::start(&Lab::for_test().await?).await?;
    let followed = with_shell(Shell::follow_velero).await;
    followed.and(velero.stop().await)
}
