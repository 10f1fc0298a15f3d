//! Tests restores without mover settings for an application that has its own user, on CSI volumes.

use anyhow::{Context as _, Result};
use holdfast_api::restore::RestorePhase;
use holdfast_e2e::restores::{completed, ended, restore};
use holdfast_e2e::scenario::{REPOSITORY, SECRET, Scenario, shell, suffix};
use holdfast_e2e::{Lab, objects};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::Api;
use serde_json::{Value, json};

const CLASS: &str = "holdfast-csi";
/// Lists the owner and mode of every entry, and prints the files.
const LIST: &str = "find . | sort | xargs stat -c \"%u:%g %a %n\" && cat pages/*";
const WRITE: &str = "echo more >> pages/new.md && chmod 644 pages/new.md && touch pages/x y && rm pages/x y";

async fn create_pvc(lab: &Lab, namespace: &str, name: &str) -> Result<()> {
    let mut pvc = objects::pvc(namespace, name);
    pvc["spec"]["storageClassName"] = json!(CLASS);
    lab.create(pvc).await?;
    Ok(())
}

async fn kubectl(scenario: &Scenario, arguments: &str) -> Result<String> {
    let line = format!("kubectl -n {} {arguments}", scenario.namespace);
    shell(&scenario.lab, &line, scenario.lab.kubeconfig.parent()).await
}

/// Starts a pod with user, group and fsGroup 1000 that is named after the PVC that it uses.
async fn start_application(scenario: &Scenario, pvc: &str) -> Result<()> {
    let (lab, ns) = (&scenario.lab, &scenario.namespace);
    let mut job = objects::shell_job(ns, pvc, &lab.tools_image, &[pvc.to_owned()], "sleep 3600");
    let mut spec = job["spec"]["template"]["spec"].take();
    for field in ["runAsUser", "runAsGroup", "fsGroup"] {
        spec["securityContext"][field] = json!(1000);
    }
    spec["securityContext"]["fsGroupChangePolicy"] = json!("OnRootMismatch");
    spec["terminationGracePeriodSeconds"] = json!(0);
    spec["containers"][0]["workingDir"] = json!(format!("/volumes/{pvc}"));
    lab.create(json!({ "apiVersion": "v1", "kind": "Pod", "metadata": job["metadata"], "spec": spec }))
        .await?;
    kubectl(
        scenario,
        &format!("wait pod/{pvc} --for=condition=Ready --timeout=5m"),
    )
    .await
    .map(drop)
}

#[tokio::test]
async fn application_keeps_its_owners_modes_and_write_access() -> Result<()> {
    let Some(lab) = Lab::for_test().await? else {
        return Ok(());
    };
    if Api::<StorageClass>::all(lab.client.clone())
        .get_opt(CLASS)
        .await?
        .is_none()
    {
        eprintln!("skipped: no CSI driver");
        return Ok(());
    }
    let ns = &format!("owners-{}", suffix());
    let scenario = Scenario {
        lab: lab.clone(),
        namespace: ns.clone(),
    };
    let exec =
        async |pod: &str, script: &str| kubectl(&scenario, &format!("exec {pod} -- sh -c '{script}'")).await;
    lab.create(objects::namespace(ns, "e2e")).await?;
    for pvc in ["vault", "wiki", "copy"] {
        create_pvc(&lab, ns, pvc).await?;
    }
    lab.create(objects::secret(ns, SECRET, objects::PASSWORD)).await?;
    lab.create(objects::repository(ns, REPOSITORY, "vault", SECRET, None))
        .await?;
    lab.create(objects::policy(ns, "wiki", REPOSITORY, "wiki", None))
        .await?;
    start_application(&scenario, "wiki").await?;
    exec(
        "wiki",
        "mkdir pages && echo new > pages/new.md && echo old > pages/old.md && chmod 444 pages/old.md",
    )
    .await?;
    let original = exec("wiki", LIST).await?;
    scenario.repository_ready().await?;
    scenario.back_up("one", "wiki").await?;

    let into = |name: &str, pvc: &str, path: Option<&str>| -> Value {
        let source = json!({ "snapshotRef": { "name": "one" } });
        let mut restore = restore(ns, name, source, json!({ "pvcRef": { "name": pvc } }));
        restore["spec"]["options"] = json!({ "overwriteFiles": true });
        restore["spec"]["selection"] = json!(path.map(|path| json!({ "paths": [path] })));
        restore
    };
    lab.create(into("typo", "wiki", Some("pages/absent.md"))).await?;
    let status = ended(&lab, ns, "typo").await?;
    assert_eq!(status.phase, Some(RestorePhase::Failed));
    let message = status.failure.context("status.failure")?.message;
    assert!(message.contains("Nothing was written"), "{message}");
    assert_eq!(exec("wiki", LIST).await?, original, "after a failed restore");

    exec("wiki", "rm pages/new.md").await?;
    lab.create(into("back", "wiki", Some("pages/new.md"))).await?;
    completed(&lab, ns, "back").await?;
    assert_eq!(
        exec("wiki", LIST).await?,
        original,
        "after a restore into the PVC in use"
    );
    exec("wiki", WRITE).await?;

    // No pod uses this empty PVC yet, so the user comes from the snapshot.
    lab.create(into("copy", "copy", None)).await?;
    completed(&lab, ns, "copy").await?;
    start_application(&scenario, "copy").await?;
    assert_eq!(
        exec("copy", LIST).await?,
        original,
        "after the kubelet mounted the restored PVC"
    );
    exec("copy", WRITE).await?;
    scenario.end().await
}
