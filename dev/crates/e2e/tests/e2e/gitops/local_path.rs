//! Tests the manifests that `protect` prints on the local-path provisioner of k3s and kind, which ignores
//! `dataSourceRef`.

use std::fs;
use std::path::Path;

use anyhow::Result;
use holdfast_e2e::scenario::Scenario;
use holdfast_e2e::{Lab, objects};
use serde_json::json;

use super::advised_pvc_edit;
use crate::cli::User;
use crate::directories::storage::{Provisioner, Reclaim, Storage, Template};

async fn install_prune_and_install_again(scenario: &Scenario, class: &str, git: &Path) -> Result<()> {
    let Scenario { lab, namespace } = scenario;
    let user = User::new(scenario)?;
    let apply = format!("apply -f {}", git.display());
    let prune = format!("delete -f {} --cascade=foreground --timeout=5m", git.display());
    let exec = async |script: &str| {
        scenario
            .kubectl("rollout status deployment/wiki --timeout=8m")
            .await?;
        let line = format!("exec deployment/wiki -- sh -ec 'cd /volumes/pages; {script}'");
        scenario.kubectl(&line).await
    };
    let completed = "wait kopiarestore/wiki --for=jsonpath={.status.phase}=Completed --timeout=2m";
    let mut pvc = objects::pvc(namespace, "pages");
    pvc["spec"]["storageClassName"] = json!(class);
    fs::write(git.join("pvc.json"), pvc.to_string())?;
    let deployment = objects::idle_deployment(namespace, "wiki", &lab.tools_image, "pages");
    fs::write(git.join("deployment.json"), deployment.to_string())?;
    scenario.kubectl(&apply).await?;
    let init = format!("init pvc://vault --engine {:?} --timeout 5m", objects::engine());
    user.expect(&init, 0, "is ready").await?;
    exec("true").await?;
    let protect = "protect deployment/wiki --schedule @yearly --dry-run -o yaml";
    let manifests = user.expect(protect, 0, "").await?;
    scenario.kubectl(&prune).await?;

    fs::write(git.join("protect.yaml"), &manifests)?;
    for (field, value) in advised_pvc_edit(&manifests)?["spec"]
        .as_object()
        .into_iter()
        .flatten()
    {
        pvc["spec"][field] = value.clone();
    }
    fs::write(git.join("pvc.json"), pvc.to_string())?;
    scenario.kubectl(&apply).await?;
    assert_eq!(exec("ls -A; echo original >page").await?, "");
    scenario.kubectl(completed).await?;
    user.expect("backup wiki --timeout 5m", 0, "succeeded").await?;

    scenario.kubectl(&prune).await?;
    scenario.kubectl(&apply).await?;
    assert_eq!(exec("cat page").await?, "original\n");
    scenario.kubectl(completed).await.map(drop)
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-path"]
async fn first_install_is_empty_and_a_pruned_application_gets_its_data() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::bare(&lab, "pruned").await?;
    let names = ["class".into()];
    let storage = Storage::start(
        &scenario,
        Provisioner::LocalPath,
        Template::Default,
        Reclaim::Delete,
        &names,
    )
    .await?;
    let git = tempfile::tempdir()?;
    Box::pin(install_prune_and_install_again(
        &scenario,
        &storage.classes[0].name,
        git.path(),
    ))
    .await?;

    assert_eq!(storage.settled_volumes().await?.len(), 1);
    storage.end().await
}
