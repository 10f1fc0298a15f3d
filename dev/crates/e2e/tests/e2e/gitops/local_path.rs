//! Tests the manifests that `protect` prints on storage like that of k3s and kind, whose provisioner ignores
//! `dataSourceRef`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use holdfast_e2e::scenario::Scenario;
use holdfast_e2e::{Lab, objects};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::json;

use super::advised_pvc_edit;
use crate::cli::User;

/// Provisions the namespace's PVCs of the class that has the namespace's name, by the rules of local-path: it waits for
/// a node, refuses a PVC with a selector, and ignores the data source. Returns only on an error.
async fn provision(scenario: &Scenario, root: &Path) -> Result<()> {
    let Scenario { lab, namespace } = scenario;
    loop {
        for pvc in lab
            .api::<PersistentVolumeClaim>(namespace)
            .list(&Default::default())
            .await?
        {
            let spec = pvc.spec.clone().unwrap_or_default();
            let name = format!("pvc-{}", pvc.uid().unwrap_or_default());
            let path = root.join(&name);
            let is_wanted = spec.storage_class_name.as_ref() == Some(namespace)
                && pvc
                    .annotations()
                    .contains_key("volume.kubernetes.io/selected-node")
                && spec.selector.is_none();
            if !is_wanted || path.exists() {
                continue;
            }
            fs::create_dir(&path)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o777))?;
            lab.create(json!({
                "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": name, "labels": { "test": namespace } },
                "spec": {
                    "storageClassName": namespace, "accessModes": spec.access_modes, "hostPath": { "path": path },
                    "capacity": spec.resources.and_then(|resources| resources.requests),
                    "claimRef": { "namespace": namespace, "name": pvc.name_any(), "uid": pvc.uid() },
                },
            }))
            .await?;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn install_prune_and_install_again(scenario: &Scenario, git: &Path) -> Result<()> {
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
    pvc["spec"]["storageClassName"] = json!(namespace);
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
#[ignore = "slow, needs cluster, local-cluster"]
async fn first_install_is_empty_and_a_pruned_application_gets_its_data() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::bare(&lab, "local-path").await?;
    let class = scenario.namespace.clone();
    lab.create(json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": { "name": class, "labels": { "test": class } },
        "provisioner": "example.com/local-path", "volumeBindingMode": "WaitForFirstConsumer",
    }))
    .await?;
    let git = tempfile::tempdir()?;
    // The node shares this directory with the machine.
    let volumes = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let result = tokio::select! {
        failed = provision(&scenario, volumes.path()) => failed,
        finished = Box::pin(install_prune_and_install_again(&scenario, git.path())) => finished,
    };
    scenario
        .kubectl(&format!("delete storageclass,pv -l test={class} --wait=false"))
        .await?;
    result?;
    scenario.end().await
}
