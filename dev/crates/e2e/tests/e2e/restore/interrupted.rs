//! Tests Restores that are evicted, deleted, or exported and created again.

use super::no_primes;
use crate::cli::User;
use anyhow::{Context as _, Result, ensure};
use holdfast_api::{Restore, conditions, names};
use holdfast_e2e::restores::{claim, completed, content, restore, wait_for_reason};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, Scenario};
use holdfast_e2e::{Lab, eventually, pods};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::{EvictParams, ListParams};
use serde_json::{Value, json};

/// The Restore `name` of the backup `one`.
fn of_backup(s: &Scenario, name: &str, target: Value) -> Value {
    restore(
        &s.namespace,
        name,
        json!({ "snapshotRef": { "name": "one" } }),
        target,
    )
}

/// Creates a Restore whose first pod has too little CPU to finish, and returns the name of that pod once it runs.
async fn start_slowly(s: &Scenario, restore: Value) -> Result<String> {
    s.cpu_of_new_containers(Some("10m")).await?;
    let name = restore["metadata"]["name"]
        .as_str()
        .context("no name")?
        .to_owned();
    s.lab.create(restore).await?;
    let running = ListParams::default()
        .labels(&format!("{}={}", names::OP_LABEL, names::OP_RESTORE))
        .fields("status.phase=Running");
    let pod = eventually("the restore's pod to run", || async {
        let pods = s.lab.api::<Pod>(&s.namespace).list(&running).await?;
        // A Restore completes when its container exits, so an earlier one's pod can still have the phase Running.
        let mut names = pods.iter().map(|pod| pod.name_any());
        names.find(|pod| pod.starts_with(&name)).context("no pod")
    })
    .await?;
    s.cpu_of_new_containers(None).await?;
    Ok(pod)
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn evicted_restore_finishes_on_the_same_volume_without_a_lookup() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::with_repository(&lab, "evicted-restore", None).await?;
    let ns = &s.namespace;
    s.back_up("one", POLICY).await?;
    let expected = content(&lab, ns, DATA_PVC).await?.entries;
    pods::run_on_pvc(&lab, ns, DATA_PVC, "echo newer > newer").await?;
    let mut rollback = of_backup(&s, DATA_PVC, json!({ "pvcRef": { "name": DATA_PVC } }));
    rollback["spec"]["options"] = json!({ "enableFileDeletion": true });
    let copy = of_backup(&s, "copy", json!({ "pvc": { "name": "copy" } }));
    for (name, restore) in [(DATA_PVC, rollback), ("copy", copy)] {
        let pod = start_slowly(&s, restore).await?;
        let volume_name = format!("get pvc/{name} -o jsonpath={{.spec.volumeName}}");
        let volume = eventually("the PVC to exist", || s.kubectl(&volume_name)).await?;
        lab.api::<Pod>(ns).evict(&pod, &EvictParams::default()).await?;
        wait_for_reason(&lab, ns, name, "JobInterrupted").await?;
        assert_eq!(completed(&lab, ns, name).await?.attempts, Some(1));
        let bound = claim(&lab, ns, name)
            .await?
            .spec
            .and_then(|spec| spec.volume_name);
        assert_eq!(bound.as_deref(), Some(volume.trim()));
        assert_eq!(content(&lab, ns, name).await?.entries, expected);
    }
    let jobs = s.kubectl("get jobs -o name").await?;
    assert!(!jobs.contains("-find"), "{jobs}");
    no_primes(&lab, ns).await?;
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn deleting_an_interrupted_restore_removes_its_jobs_and_pvcs() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::with_repository(&lab, "cancelled-restore", None).await?;
    s.back_up("one", POLICY).await?;
    let pod = start_slowly(&s, of_backup(&s, "copy", json!({ "pvc": { "name": "copy" } }))).await?;
    s.kubectl(&format!("delete pod/{pod}")).await?;
    wait_for_reason(&lab, &s.namespace, "copy", "JobInterrupted").await?;
    s.kubectl("delete kopiarestore/copy").await?;
    eventually("the restore's objects to be deleted", || async {
        let left = s.kubectl("get jobs,pods,pvc -o name").await?;
        ensure!(
            !left.contains("/copy") && !left.contains(names::PRIME_PREFIX),
            "{left}"
        );
        Ok(())
    })
    .await?;
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn recreated_restore_and_snapshot_change_nothing() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::with_repository(&lab, "recreated-restore", None).await?;
    let ns = &s.namespace;
    let mut snapshot = json!(s.back_up("one", POLICY).await?);
    let mut rollback = of_backup(&s, "back", json!({ "pvcRef": { "name": DATA_PVC } }));
    rollback["spec"]["options"] = json!({ "enableFileDeletion": true });
    lab.create(rollback).await?;
    completed(&lab, ns, "back").await?;
    pods::run_on_pvc(&lab, ns, DATA_PVC, "echo newer > newer").await?;

    let restore = json!(lab.api::<Restore>(ns).get("back").await?);
    s.kubectl("delete kopiarestore/back").await?;
    snapshot["metadata"]["name"] = json!("two");
    for mut object in [restore, snapshot] {
        object["status"].take();
        for field in ["uid", "resourceVersion", "managedFields"] {
            object["metadata"][field].take();
        }
        lab.create(object).await?;
    }
    assert!(
        wait_for_reason(&lab, ns, "back", "StatusLost")
            .await?
            .target_unchanged
    );
    eventually("the Snapshot to report its lost status", || async {
        let status = s
            .snapshot("two")
            .await?
            .and_then(|snapshot| snapshot.status)
            .unwrap_or_default();
        ensure!(
            conditions::is_true(&status.conditions, conditions::STATUS_LOST),
            "{status:?}"
        );
        Ok(())
    })
    .await?;
    User::new(&s)?
        .expect("doctor", 6, "is a copy of one that has already started")
        .await?;
    assert!(
        pods::run_on_pvc(&lab, ns, DATA_PVC, "cat newer")
            .await?
            .contains("newer")
    );
    assert_eq!(s.count().await?, 1);
    s.end().await
}
