//! Tests that a backup Job runs on the node where the source PVC is mounted and does not modify the volume.

use anyhow::{Context as _, Result};
use holdfast_api::names;
use holdfast_e2e::restores::directory;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, Scenario, json};
use holdfast_e2e::{Lab, Poll, TIMEOUT, objects, pods, until};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use kube::api::{Api, DeleteParams, ListParams};
use serde_json::json;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster"]
async fn backup_does_not_apply_fs_group_to_the_source() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "untouched", None).await?;
    let ns = &scenario.namespace;
    let data = directory(&lab, ns, DATA_PVC).await?.expect("a local cluster");
    let root = data.join("notes");
    let file = data.join("notes/1.txt");
    for (path, mode) in [(&root, 0o755), (&file, 0o644)] {
        chown(path, Some(999), Some(999))?;
        fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    let seen = || [&root, &file].map(|path| fs::metadata(path).ok().map(|m| (m.gid(), m.mode() & 0o7777)));
    let before = seen();
    // The kubelet applies fsGroup to local volumes, but not to hostPath volumes.
    let any_node = json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "Exists" }] });
    lab.create(json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": ns },
        "spec": {
            "capacity": { "storage": "1Gi" }, "accessModes": ["ReadWriteOnce"], "storageClassName": ns,
            "local": { "path": root }, "nodeAffinity": { "required": { "nodeSelectorTerms": [any_node] } },
        },
    }))
    .await?;
    let mut claim = objects::pvc(ns, "disk");
    claim["spec"]["storageClassName"] = json!(ns);
    lab.create(claim).await?;
    lab.create(objects::policy(ns, "disk", REPOSITORY, "disk", None))
        .await?;
    scenario.back_up("one", "disk").await?;
    assert_eq!(seen(), before);

    // Control: with only a read-only mount, the kubelet does change ownership, once no other pod mounts the volume.
    let jobs: Api<Job> = lab.api(ns);
    until("the backup Job to complete", TIMEOUT, || async {
        let status = jobs.get("one").await?.status.unwrap_or_default();
        Ok(match status.completion_time {
            Some(_) => Poll::Ready(()),
            None => Poll::Pending(format!("{status:?}")),
        })
    })
    .await?;
    let mut other = objects::shell_job(ns, "other", &lab.tools_image, &["disk".to_owned()], "true");
    other["spec"]["template"]["spec"]["containers"][0]["volumeMounts"][0]["readOnly"] = json!(true);
    pods::run(&lab, other, TIMEOUT).await?;
    assert_ne!(seen(), before);
    let volumes: Api<PersistentVolume> = Api::all(lab.client.clone());
    volumes.delete(ns, &DeleteParams::default()).await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn mover_follows_the_application_node() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "colocated", None).await?;
    let ns = &scenario.namespace;
    let pods: Api<Pod> = lab.api(ns);
    let application = |name: &str, node: Option<&str>| {
        let mut job = objects::shell_job(ns, name, &lab.tools_image, &[DATA_PVC.to_owned()], "sleep 900");
        let mut spec = job["spec"]["template"]["spec"].take();
        spec["nodeName"] = json!(node);
        spec["terminationGracePeriodSeconds"] = json!(0);
        lab.create(json!({ "apiVersion": "v1", "kind": "Pod", "metadata": job["metadata"], "spec": spec }))
    };
    application("before", Some("a-node-that-was-lost")).await?;
    lab.create(objects::snapshot(ns, "one", POLICY)).await?;
    let movers = ListParams::default().labels("batch.kubernetes.io/job-name=one");
    until("the mover to be unschedulable", TIMEOUT, || async {
        let reported = json(&pods.list(&movers).await?.items)?[0]["status"]["conditions"].to_string();
        Ok(if reported.contains("Unschedulable") {
            Poll::Ready(())
        } else {
            Poll::Pending(reported)
        })
    })
    .await?;

    application("after", None).await?;
    scenario.succeeded_within("one", TIMEOUT).await?;
    let node = pods
        .get("after")
        .await?
        .spec
        .and_then(|spec| spec.node_name)
        .context("its node")?;
    let job = json(&lab.api::<Job>(ns).get("one").await?)?;
    assert_eq!(job["metadata"]["annotations"][names::SOURCE_NODE], node);
    scenario.end().await
}
