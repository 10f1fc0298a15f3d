//! Tests backup and restore pods that are rejected, unschedulable, outlived by a sidecar or run as an inherited user.

use super::{TIMEOUT, is_kopia, patch, restore, sh, start, status_with};
use anyhow::{Context, Result};
use holdfast_e2e::objects;
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, Scenario, json};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, ResourceQuota};
use kube::ResourceExt;
use serde_json::{Value, json};

fn resources() -> Value {
    json!({ "limits": { "cpu": "2" }, "requests": { "cpu": "10m" } })
}

/// Creates a Job's pod as a service mesh would mutate it.
async fn create_pod_with_sidecar(s: &Scenario, name: &str) -> Result<()> {
    let job = s.lab.api::<Job>(&s.namespace).get(name).await?;
    let mut pod = json(&job)?["spec"]["template"].take();
    (pod["apiVersion"], pod["kind"]) = (json!("v1"), json!("Pod"));
    pod["metadata"]["name"] = json!(name);
    pod["metadata"]["namespace"] = json!(s.namespace);
    pod["metadata"]["ownerReferences"] = json!([{ "apiVersion": "batch/v1", "kind": "Job", "name": name, "uid": job.uid(), "controller": true }]);
    let containers = pod["spec"]["containers"].as_array_mut().context("containers")?;
    containers[0]["resources"] = resources();
    containers.push(json!({
        "name": "mesh", "image": s.lab.tools_image, "command": ["sleep", "3600"],
        "resources": resources(), "securityContext": objects::container_security(),
    }));
    s.lab.create(pod).await?;
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn rejected_pods_and_sidecars_do_not_block_backups() -> Result<()> {
    let s = start("data-stuck").await?;

    let ns = &s.namespace;
    s.lab
        .create(json!({
                "apiVersion": "v1", "kind": "ResourceQuota",
                "metadata": { "name": "cpu", "namespace": ns }, "spec": { "hard": { "limits.cpu": "100" } },
        }))
        .await?;
    let quotas = s.lab.api::<ResourceQuota>(ns);
    let enforced = kube::runtime::wait::await_condition(quotas, "cpu", |quota: Option<&ResourceQuota>| {
        quota
            .and_then(|quota| quota.status.as_ref()?.used.as_ref())
            .is_some()
    });
    tokio::time::timeout(TIMEOUT, enforced).await??;
    for (name, seconds) in [("impatient", 25), ("meshed", 900), ("waiting", 900)] {
        let mut snapshot = objects::snapshot(ns, name, POLICY);
        snapshot["spec"]["failurePolicy"] = json!({ "podStartupDeadlineSeconds": seconds });
        s.lab.create(snapshot).await?;
    }
    status_with(&s, "Snapshot", "meshed", "limits.cpu").await?;
    create_pod_with_sidecar(&s, "meshed").await?;
    s.succeeded("meshed").await?;
    let failed = status_with(&s, "Snapshot", "impatient", "PodNotStarted").await?;
    assert!(
        failed["phase"] == "Failed" && failed.to_string().contains("limits.cpu"),
        "{failed}"
    );

    patch(
        &s,
        "Repository",
        REPOSITORY,
        json!({ "spec": { "moverDefaults": { "resources": resources() } } }),
    )
    .await?;
    s.succeeded("waiting").await?;
    let pods = s.lab.api::<Pod>(ns);
    holdfast_e2e::none_left(&pods, "the sidecar to stop", TIMEOUT, |name| name == "meshed").await?;

    patch(
        &s,
        "Repository",
        REPOSITORY,
        json!({ "spec": { "moverDefaults": null } }),
    )
    .await?;
    s.delete("meshed").await?;
    status_with(&s, "Snapshot", "meshed", "limits.cpu").await?;
    s.skip("meshed").await?;
    s.gone("meshed").await?;
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn schedule_with_unschedulable_pods_reports_the_failure() -> Result<()> {
    let s = start("data-stalled").await?;

    patch(
        &s,
        "SnapshotPolicy",
        POLICY,
        json!({ "spec": { "mover": { "nodeSelector": { "no": "node" } } } }),
    )
    .await?;
    s.lab
        .create(objects::schedule(&s.namespace, "nightly", POLICY, true, None))
        .await?;
    let status = status_with(&s, "SnapshotSchedule", "nightly", "lastSchedule").await?;
    let run = status["lastSchedule"]["snapshotRef"]["name"]
        .as_str()
        .context("a Snapshot")?;
    status_with(&s, "Snapshot", run, "Unschedulable").await?;
    // The default startup deadline is 300 seconds.
    tokio::time::sleep(TIMEOUT).await;
    status_with(&s, "SnapshotSchedule", "nightly", "BackupFailed").await?;
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn inherited_user_backs_up_and_restores_private_files() -> Result<()> {
    let s = start("data-inherit").await?;

    let ns = &s.namespace;
    let script = "umask 077 && echo secret > /volumes/data/private && sleep 3600";
    let mut app = objects::shell_job(ns, "app", &s.lab.tools_image, &[DATA_PVC.to_owned()], script);
    let pod = &mut app["spec"]["template"]["spec"];
    pod["securityContext"]["runAsUser"] = json!(1234);
    pod["terminationGracePeriodSeconds"] = json!(1);
    s.lab.create(app).await?;
    sh(
        &s,
        DATA_PVC,
        "timeout 100 sh -c 'until [ -s private ]; do sleep 1; done'",
    )
    .await?;
    let cache =
        json!({ "mode": "Persistent", "capacity": "1Gi", "storageClassName": objects::selected_csi_class() });
    let mover = json!({
        "inheritSecurityContextFrom": { "pvcConsumer": {} },
        "cache": is_kopia().then_some(cache),
    });
    patch(
        &s,
        "SnapshotPolicy",
        POLICY,
        json!({ "spec": { "mover": mover } }),
    )
    .await?;
    patch(
        &s,
        "Repository",
        REPOSITORY,
        json!({ "spec": { "concurrency": { "maxConcurrentJobs": 1 } } }),
    )
    .await?;
    status_with(&s, "Repository", REPOSITORY, r#""observedGeneration":2"#).await?;
    let watch = holdfast_e2e::movers::Movers::start(&s.lab.client, ns).await?;
    tokio::try_join!(s.back_up("one", POLICY), s.back_up("two", POLICY))?;
    let runs = watch.runs(holdfast_api::names::OP_BACKUP);
    assert!(runs.len() == 2 && !runs[0].overlaps(&runs[1]), "{runs:?}");
    let pvcs = s
        .lab
        .api::<PersistentVolumeClaim>(ns)
        .list(&Default::default())
        .await?;
    let caches = pvcs
        .iter()
        .filter(|pvc| pvc.name_any().starts_with("holdfast-cache-"));
    assert_eq!(caches.count(), usize::from(is_kopia()));

    let spec = json!({ "mover": { "inheritSecurityContextFrom": { "snapshot": {} } } });
    restore(&s, "back", spec, "RestoreSucceeded").await?;
    assert_eq!(
        sh(&s, "back", "stat -c '%u %a %s' private").await?,
        "1234 600 7\n"
    );
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn backup_runs_without_a_cache_that_gets_no_volume() -> Result<()> {
    let s = start("data-cache").await?;
    let cache = json!({ "mode": "Persistent", "storageClassName": "missing" });
    patch(
        &s,
        "SnapshotPolicy",
        POLICY,
        json!({ "spec": { "mover": { "cache": cache } } }),
    )
    .await?;
    s.policies_observed().await?;
    s.back_up("one", POLICY).await?;
    let cache = s
        .kubectl(r#"get job/one -o jsonpath='{.spec.template.spec.volumes[?(@.name=="cache")]}'"#)
        .await?;
    assert!(cache.contains("emptyDir"), "{cache}");
    s.end().await
}
