//! Tests a backup through a real CSI VolumeSnapshot.

use anyhow::Result;
use holdfast_api::names::STAGE_PREFIX;
use holdfast_e2e::scenario::{REPOSITORY, Scenario};
use holdfast_e2e::{Lab, Poll, objects, pods, restores, until};
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams, ObjectMeta};
use serde_json::json;
use std::time::Duration;

#[tokio::test]
async fn volume_snapshot_round_trip_keeps_modes_and_leaks_nothing() -> Result<()> {
    let Some(lab) = Lab::for_test().await? else {
        return Ok(());
    };
    let classes: Api<StorageClass> = Api::all(lab.client.clone());
    let Some(mut class) = classes.get_opt("holdfast-csi").await? else {
        eprintln!("skipped: no CSI driver");
        return Ok(());
    };
    let scenario = Scenario::with_repository(&lab, "csi", None).await?;
    let ns = &scenario.namespace;
    // With Retain, the temporary volume stays unless the operator reclaims it.
    class.metadata = ObjectMeta {
        name: Some(ns.clone()),
        ..ObjectMeta::default()
    };
    class.reclaim_policy = Some("Retain".into());
    classes.create(&Default::default(), &class).await?;
    let mut pvc = objects::pvc(ns, "disk");
    pvc["spec"]["storageClassName"] = json!("holdfast-csi");
    lab.create(pvc).await?;
    pods::run_on_pvc(&lab, ns, "disk", "echo secret > key && chmod 600 key").await?;
    let mut policy = objects::policy(ns, "disk", REPOSITORY, "disk", None);
    policy["spec"]["copyMethod"] = json!(null);
    policy["spec"]["staging"] = json!({ "storageClassName": ns });
    assert_eq!(lab.create(policy).await?.data["spec"]["copyMethod"], "Snapshot");
    let snapshot = scenario.back_up("one", "disk").await?;

    lab.create(restores::restore(
        ns,
        "back",
        json!({ "snapshotRef": { "name": "one" } }),
        json!({ "pvc": { "name": "back" } }),
    ))
    .await?;
    restores::completed(&lab, ns, "back").await?;
    let restored = pods::run_on_pvc(&lab, ns, "back", "echo $(cat key) $(stat -c %a key)").await?;
    assert_eq!(restored.trim(), "secret 600");

    let name = format!("{STAGE_PREFIX}{}", snapshot.metadata.uid.unwrap_or_default());
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk(
        "snapshot.storage.k8s.io",
        "v1",
        "VolumeSnapshot",
    ));
    let snapshots: Api<DynamicObject> = Api::namespaced_with(lab.client.clone(), ns, &kind);
    let volumes: Api<PersistentVolume> = Api::all(lab.client.clone());
    until(
        "the temporary copy to be deleted",
        Duration::from_secs(180),
        || async {
            let all = volumes.list(&ListParams::default()).await?.into_iter();
            let volume = all.filter_map(|v| v.spec?.claim_ref?.name).any(|pvc| pvc == name);
            Ok(match (volume, snapshots.get_opt(&name).await?.is_some()) {
                (false, false) => Poll::Ready(()),
                left => Poll::Pending(format!("PersistentVolume, VolumeSnapshot: {left:?}")),
            })
        },
    )
    .await?;
    classes.delete(ns, &Default::default()).await?;
    scenario.end().await
}
