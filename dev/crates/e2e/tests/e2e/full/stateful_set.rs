//! Tests that one policy and one volume populator protect every replica of a StatefulSet.

use anyhow::{Result, ensure};
use holdfast_api::{SnapshotPolicy, names};
use holdfast_e2e::scenario::{REPOSITORY, Scenario};
use holdfast_e2e::{Lab, Poll, TIMEOUT, eventually, none_left, objects, restores, until};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, LogParams, Patch, PatchParams};
use serde_json::{Value, json};
use std::time::Duration;

/// Each replica appends `<pod>@<incarnation>` to a file on its volume, and prints the file.
fn stateful_set(scenario: &Scenario, replicas: u32, incarnation: &str) -> Value {
    let script = format!(
        "echo $POD@{incarnation} >> /data/starts && sync /data/starts && echo $(cat /data/starts) && exec sleep 3600"
    );
    let mut claim = restores::populated_pvc(&scenario.namespace, "data", "db");
    claim["metadata"] = json!({ "name": "data" });
    claim["spec"]["storageClassName"] = json!(objects::selected_csi_class());
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet",
        "metadata": { "name": "db", "namespace": scenario.namespace },
        "spec": {
            "replicas": replicas, "serviceName": "db", "podManagementPolicy": "Parallel",
            "selector": { "matchLabels": { "app": "db" } },
            "volumeClaimTemplates": [claim],
            "persistentVolumeClaimRetentionPolicy": { "whenDeleted": "Delete" },
            "template": { "metadata": { "labels": { "app": "db" } }, "spec": {
                "terminationGracePeriodSeconds": 1,
                "automountServiceAccountToken": false,
                "securityContext": objects::pod_security(objects::APPLICATION),
                "containers": [{
                    "name": "main", "image": scenario.lab.tools_image, "imagePullPolicy": "IfNotPresent",
                    "command": ["sh", "-c", script],
                    "env": [{ "name": "POD", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } }],
                    "securityContext": objects::container_security(),
                    "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
                }],
            } },
        },
    })
}

/// Waits until a replica runs, and returns what it found on its volume.
async fn starts(scenario: &Scenario, pod: &str) -> Result<String> {
    let pods: Api<Pod> = scenario.lab.api(&scenario.namespace);
    until(
        &format!("pod {pod} to start"),
        Duration::from_secs(300),
        || async {
            Ok(match pods.logs(pod, &LogParams::default()).await {
                Ok(log) if log.ends_with('\n') => Poll::Ready(log.trim().to_owned()),
                other => Poll::Pending(format!("{other:?}")),
            })
        },
    )
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn each_replica_gets_its_own_data_back() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_protection(&lab, "replicas", json!({})).await?;
    let ns = &scenario.namespace;
    let mut policy = objects::policy(ns, "db", REPOSITORY, "unused", Some(1));
    policy["spec"]["groupBy"] = json!("None");
    policy["spec"]["sources"] =
        json!([{ "pvcSelector": { "labelSelector": { "matchLabels": { "app": "db" } } } }]);
    if objects::selected_csi_class().is_some() {
        policy["spec"]["copyMethod"] = json!("Snapshot");
    }
    lab.create(policy).await?;
    let source = json!({ "fromPolicy": { "name": "db" } });
    lab.create(restores::restore(ns, "db", source, json!({ "populator": {} })))
        .await?;
    lab.create(stateful_set(&scenario, 1, "old")).await?;
    assert_eq!(starts(&scenario, "db-0").await?, "db-0@old");

    // The policy picks up the PVC of a new replica.
    let sets: Api<StatefulSet> = lab.api(ns);
    let scale = Patch::Merge(json!({ "spec": { "replicas": 2 } }));
    sets.patch("db", &PatchParams::default(), &scale).await?;
    assert_eq!(starts(&scenario, "db-1").await?, "db-1@old");
    let policies: Api<SnapshotPolicy> = lab.api(ns);
    eventually("both PVCs to be selected", || async {
        let selected = policies.get("db").await?.status.unwrap_or_default().selected_pvcs;
        ensure!(selected == ["data-db-0", "data-db-1"], "{selected:?}");
        Ok(())
    })
    .await?;
    scenario.back_up("one", "db").await?;
    let snapshots = scenario.snapshots().await?;
    assert_eq!(snapshots.len(), 2);
    for snapshot in snapshots {
        let done = scenario.succeeded(&snapshot.name_any()).await?;
        assert_eq!(done.labels()[names::CONFIG_LABEL], "db");
    }

    sets.delete("db", &DeleteParams::background()).await?;
    let pvcs: Api<PersistentVolumeClaim> = lab.api(ns);
    none_left(&pvcs, "the replicas' PVCs to be deleted", TIMEOUT, |name| {
        name.starts_with("data-db-")
    })
    .await?;

    // The third replica has no history, and must not receive that of another.
    lab.create(stateful_set(&scenario, 3, "new")).await?;
    for (pod, expected) in [
        ("db-0", "db-0@old db-0@new"),
        ("db-1", "db-1@old db-1@new"),
        ("db-2", "db-2@new"),
    ] {
        assert_eq!(starts(&scenario, pod).await?, expected);
    }
    assert_eq!(scenario.count().await?, 2);
    scenario.end().await
}
