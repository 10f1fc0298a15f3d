//! Tests that deleting a namespace, including its Repository, removes the Snapshot objects but keeps the
//! backup data.

use anyhow::{Context, Result};
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{Scenario, VAULT_PVC, remove_namespace, suffix};
use holdfast_e2e::{Lab, count, objects};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;

#[tokio::test]
async fn namespace_deletion_keeps_the_data() -> Result<()> {
    let Some(lab) = Lab::for_test().await? else {
        return Ok(());
    };
    let scenario = Scenario::with_repository(&lab, "teardown", Some(3)).await?;
    let watch = Watch::start(&lab.client, &scenario.namespace).await?;
    scenario.seeded("nightly", "Delete", 6).await?;
    // Retain the PV so that it can be inspected afterwards.
    let claims: Api<PersistentVolumeClaim> = lab.api(&scenario.namespace);
    let claim = claims.get(VAULT_PVC).await?;
    let volume = claim
        .spec
        .and_then(|s| s.volume_name)
        .context("the PVC is not bound")?;
    let volumes: Api<PersistentVolume> = Api::all(lab.client.clone());
    let patch = |spec: serde_json::Value| Patch::Merge(json!({ "spec": spec }));
    let retain = patch(json!({ "persistentVolumeReclaimPolicy": "Retain" }));
    volumes.patch(&volume, &PatchParams::default(), &retain).await?;

    scenario
        .end()
        .await
        .context("the breaker must not block namespace deletion")?;
    assert!(watch.all().is_empty(), "a delete Job existed");

    let after = format!("teardown-after-{}", suffix());
    lab.create(objects::namespace(&after, "e2e")).await?;
    volumes
        .patch(
            &volume,
            &PatchParams::default(),
            &patch(json!({ "claimRef": { "namespace": after, "uid": null, "resourceVersion": null } })),
        )
        .await?;
    let mut claim = objects::pvc(&after, VAULT_PVC);
    claim["spec"]["volumeName"] = json!(volume);
    lab.create(claim).await?;
    assert_eq!(
        count::files(&lab, &after, VAULT_PVC).await?,
        6,
        "data was deleted with the namespace"
    );
    let delete = patch(json!({ "persistentVolumeReclaimPolicy": "Delete" }));
    volumes.patch(&volume, &PatchParams::default(), &delete).await?;
    remove_namespace(&lab, &after).await
}
