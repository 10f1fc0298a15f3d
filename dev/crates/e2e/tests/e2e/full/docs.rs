//! Runs the shell commands of the tutorial and applies every example.

use crate::reader::checkout;
use anyhow::{Context as _, Result, ensure};
use holdfast_e2e::Lab;
use holdfast_e2e::scenario::{remove_namespace, shell};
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

/// Runs the `sh` blocks of a page. Each must succeed, and a later `<!-- expect: TEXT -->` must match its output.
async fn follow(lab: &Lab, page: &str) -> Result<()> {
    ensure!(page.contains("```sh\n"), "the page has no commands");
    for section in page.split("```sh\n").skip(1) {
        let (script, text) = section.split_once("```").context("unclosed code block")?;
        let output = run(lab, &script.replace("busybox:1.37", &lab.tools_image)).await?;
        println!("{script}---\n{output}");
        for expected in text
            .lines()
            .filter_map(|line| line.strip_prefix("<!-- expect: ")?.strip_suffix(" -->"))
        {
            ensure!(output.contains(expected), "{script} did not print {expected:?}");
        }
    }
    Ok(())
}

fn tutorial() -> Result<String> {
    Ok(std::fs::read_to_string(checkout()?.join("docs/tutorial.md"))?)
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia, helm"]
async fn tutorial_works_as_written() -> Result<()> {
    let lab = Lab::for_test().await?;
    remove_namespace(&lab, "holdfast-example").await?;
    follow(&lab, &tutorial()?).await?;
    // The nightly example uses the tutorial's namespace, so it cannot run in a concurrent test.
    let nightly = "kubectl apply -f examples/
        kubectl -n holdfast-example wait kopiasnap/photos-by-hand --for=condition=Ready --timeout=5m
        kubectl delete namespace holdfast-example";
    run(&lab, nightly).await.map(drop)
}

/// These examples need the user's bucket, so each Repository must get as far as asking for its credentials.
#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn examples_outside_the_tutorial_are_accepted() -> Result<()> {
    let lab = Lab::for_test().await?;
    let tested = tutorial()? + &std::fs::read_to_string(checkout()?.join("README.md"))?;
    for entry in std::fs::read_dir(checkout()?.join("examples"))? {
        let entry = entry?;
        let files = format!("-f examples/{}/", entry.file_name().display());
        if !entry.path().is_dir() || tested.contains(&format!("kubectl apply {files}")) {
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
