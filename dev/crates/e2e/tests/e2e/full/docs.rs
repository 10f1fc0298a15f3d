//! Applies the examples that no page applies.

use anyhow::{Context as _, Result};
use holdfast_e2e::Lab;
use holdfast_e2e::scenario::{remove_namespace, shell};
use holdfast_pages::checkout;
use std::time::Duration;

/// Runs a script in the checkout with kubectl and the plugin on `PATH`, and returns stdout and stderr.
async fn run(lab: &Lab, script: &str) -> Result<String> {
    let kubectl = lab
        .kubeconfig
        .parent()
        .context("the kubeconfig has no directory")?;
    let script = format!(
        "exec 2>&1; set -e; PATH='{}':$PATH; cd '{}'\n{script}",
        kubectl.display(),
        checkout()?.display()
    );
    let plugin = crate::cli::plugin()?;
    tokio::time::timeout(Duration::from_secs(600), shell(lab, &script, plugin.parent()))
        .await
        .with_context(|| format!("timed out: {script}"))?
}

/// The examples that other scenarios apply.
const TESTED_ELSEWHERE: [&str; 5] = ["mass-deletion", "populator", "quota", "tutorial", "wiki"];

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn nightly_example_is_backed_up_and_restored() -> Result<()> {
    let lab = Lab::for_test().await?;
    remove_namespace(&lab, "holdfast-example").await?;
    let script = r"kubectl apply -f examples/
        kubectl -n holdfast-example wait kopiasnap/photos-by-hand --for=condition=Ready --timeout=5m
        kubectl apply -f examples/populator/
        kubectl -n holdfast-example wait kopiarestore/photos-restored --for=condition=Ready --timeout=5m
        kubectl delete namespace holdfast-example";
    run(&lab, script).await.map(drop)
}

/// These examples need the user's bucket, so each Repository must get as far as asking for its credentials.
#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn other_examples_are_accepted() -> Result<()> {
    let lab = Lab::for_test().await?;
    for entry in std::fs::read_dir(checkout()?.join("examples"))? {
        let entry = entry?;
        let files = format!("-f examples/{}/", entry.file_name().display());
        if !entry.path().is_dir() || TESTED_ELSEWHERE.iter().any(|name| entry.file_name() == *name) {
            continue;
        }
        if entry.path().join("01-administrator.yaml").exists() {
            // Kubernetes rejects the tenant's objects until it has computed the usage of a new ResourceQuota.
            let script = format!(
                r"ns=$(kubectl apply {files}01-administrator.yaml -o name | sed -n 's,^namespace/,,p')
                kubectl -n $ns wait resourcequota --all --timeout=6m \
                  --for=jsonpath='{{.status.used.count/snapshotpolicies\.kopiur\.home-operations\.com}}'"
            );
            run(&lab, &script).await?;
        }
        let script = format!(
            r#"kubectl apply {files}
            for ns in $(kubectl get {files} -o name | sed -n 's,^namespace/,,p'); do
              kubectl -n $ns wait kopiasp --all --timeout=2m --for=condition=Ready
              [ -n "$(kubectl -n $ns get kopiarepo -o name)" ] || continue
              kubectl -n $ns wait kopiarepo --all --timeout=2m \
                --for=jsonpath='{{.status.conditions[?(@.type=="Ready")].reason}}'=MissingCredentialsSecret
              kubectl holdfast doctor -n $ns | grep 'kubectl create secret'
            done
            kubectl delete --ignore-not-found {files}"#
        );
        println!("{}", run(&lab, &script).await?);
    }
    Ok(())
}
