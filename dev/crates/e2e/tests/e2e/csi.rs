//! Tests a backup with hooks through a real CSI VolumeSnapshot.

use crate::reader::Reader;
use anyhow::{Context as _, Result};
use holdfast_api::Snapshot;
use holdfast_api::conditions::HOOKS_SUCCEEDED;
use holdfast_api::names::STAGE_PREFIX;
use holdfast_e2e::scenario::{REPOSITORY, Scenario};
use holdfast_e2e::{Lab, Poll, TIMEOUT, objects, pods, restores, until};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams, ObjectMeta};
use serde_json::{Value, json};

fn snapshot_api(lab: &Lab, kind: &str) -> Api<DynamicObject> {
    let kind = GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", kind);
    Api::all_with(lab.client.clone(), &ApiResource::from_gvk(&kind))
}

/// Starts pod `app` on CSI PVC `disk`, and creates a StorageClass and a VolumeSnapshotClass named after the namespace.
/// Both have the policy Retain, so temporary copies stay unless the operator reclaims them.
pub async fn start(name: &str) -> Result<Scenario> {
    let lab = Lab::for_test().await?;
    let classes: Api<StorageClass> = Api::all(lab.client.clone());
    let mut class = classes.get(objects::csi_class()).await?;
    let scenario = Scenario::with_repository(&lab, name, None).await?;
    let ns = &scenario.namespace;
    class.metadata = ObjectMeta {
        name: Some(ns.clone()),
        ..ObjectMeta::default()
    };
    class.reclaim_policy = Some("Retain".into());
    classes.create(&Default::default(), &class).await?;
    let snapshot_classes = snapshot_api(&lab, "VolumeSnapshotClass");
    let mut snapshot_class = snapshot_classes.get("holdfast-csi").await?;
    snapshot_class.metadata = class.metadata;
    snapshot_class.data["deletionPolicy"] = json!("Retain");
    snapshot_classes
        .create(&Default::default(), &snapshot_class)
        .await?;

    let mut pvc = objects::pvc(ns, "disk");
    pvc["spec"]["storageClassName"] = json!(objects::csi_class());
    lab.create(pvc).await?;
    let mut spec = objects::shell_job(ns, "app", &lab.tools_image, &["disk".into()], "sleep 3600")["spec"]["template"]["spec"].take();
    spec["terminationGracePeriodSeconds"] = json!(1);
    spec["containers"][0]["workingDir"] = json!("/volumes/disk");
    let metadata = json!({ "name": "app", "namespace": ns, "labels": { "app": "db" } });
    lab.create(json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec }))
        .await?;
    until("the application to run", TIMEOUT, || async {
        let status = lab.api::<Pod>(ns).get("app").await?.status.unwrap_or_default();
        Ok(match status.phase.as_deref() {
            Some("Running") => Poll::Ready(()),
            _ => Poll::Pending(format!("{status:?}")),
        })
    })
    .await?;
    Ok(scenario)
}

/// A policy for PVC `disk` with the default copy method and these shell scripts as hooks. The volume is synced after `before`,
/// as `docs/hooks.md` requires.
pub fn policy(ns: &str, name: &str, before: &str, after: &str) -> Value {
    let before = format!("{before} && sync -f .");
    let selector = json!({ "matchLabels": { "app": "db" } });
    let hook = |script: &str| json!([{ "workloadExec": { "podSelector": selector, "command": ["sh", "-c", script] } }]);
    let mut policy = objects::policy(ns, name, REPOSITORY, "disk", None);
    policy["spec"]["copyMethod"] = json!(null);
    policy["spec"]["mover"] = json!({ "inheritSecurityContextFrom": { "pvcConsumer": {} } });
    policy["spec"]["staging"] = json!({ "storageClassName": ns });
    policy["spec"]["volumeSnapshotClassName"] = json!(ns);
    policy["spec"]["hooks"] = json!({ "beforeSnapshot": hook(&before), "afterSnapshot": hook(after) });
    policy
}

/// Restores a Snapshot to a new PVC and returns the output of `script` there.
pub async fn restored(scenario: &Scenario, name: &str, script: &str) -> Result<String> {
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    lab.create(restores::restore(
        ns,
        name,
        json!({ "snapshotRef": { "name": name } }),
        json!({ "pvc": { "name": name } }),
    ))
    .await?;
    restores::completed(lab, ns, name).await?;
    Ok(pods::run_on_pvc(lab, ns, name, script).await?.trim().to_owned())
}

/// Waits until every temporary object is gone, and then removes the classes and the namespace.
pub async fn end_without_leaks(scenario: Scenario) -> Result<()> {
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    let all = ListParams::default();
    until("the temporary copies to be deleted", TIMEOUT, || async {
        let pvcs = lab.api::<PersistentVolumeClaim>(ns).list(&all).await?;
        let mut left: Vec<_> = pvcs
            .iter()
            .map(|pvc| pvc.name_any())
            .filter(|name| name.starts_with(STAGE_PREFIX))
            .collect();
        let volumes = Api::all_with(lab.client.clone(), &ApiResource::erase::<PersistentVolume>(&()));
        for (api, class) in [
            (volumes, "storageClassName"),
            (snapshot_api(lab, "VolumeSnapshot"), "volumeSnapshotClassName"),
            (
                snapshot_api(lab, "VolumeSnapshotContent"),
                "volumeSnapshotClassName",
            ),
        ] {
            let found: Vec<DynamicObject> = api.list(&all).await?.items;
            left.extend(
                found
                    .iter()
                    .filter(|o| o.data["spec"][class] == *ns)
                    .map(|o| o.name_any()),
            );
        }
        Ok(if left.is_empty() {
            Poll::Ready(())
        } else {
            Poll::Pending(left.join(", "))
        })
    })
    .await?;
    Api::<StorageClass>::all(lab.client.clone())
        .delete(ns, &Default::default())
        .await?;
    snapshot_api(lab, "VolumeSnapshotClass")
        .delete(ns, &Default::default())
        .await?;
    scenario.end().await
}

#[tokio::test]
#[ignore = "needs cluster, csi"]
async fn volume_snapshot_round_trip_keeps_modes_and_leaks_nothing() -> Result<()> {
    let scenario = start("csi").await?;
    // The file exists only between the hooks, so a backup of the live volume would miss it.
    let policy = policy(
        &scenario.namespace,
        "disk",
        "echo secret > key && chmod 600 key && date +%s > time",
        // The engine starts only after this hook.
        "rm key && date +%s > resumed && sleep 3",
    );
    assert_eq!(
        scenario.lab.create(policy).await?.data["spec"]["copyMethod"],
        "Snapshot"
    );
    scenario.back_up("one", "disk").await?;
    scenario
        .snapshot_condition("one", HOOKS_SUCCEEDED, |c| c.status == "True")
        .await?;
    assert_eq!(
        restored(&scenario, "one", "echo $(cat key) $(stat -c %a key)").await?,
        "secret 600"
    );

    let status = scenario
        .lab
        .api::<Snapshot>(&scenario.namespace)
        .get("one")
        .await?
        .status;
    let status = status.context("the Snapshot has no status")?;
    let data_time = status.data_time.context("the Snapshot has no data time")?;
    let started = status.timing.and_then(|timing| timing.start_time);
    let hooks = scenario.kubectl("exec app -- cat time resumed").await?;
    let hooks: Vec<i64> = hooks
        .split_whitespace()
        .map(str::parse)
        .collect::<Result<_, _>>()?;
    assert!(
        (hooks[0]..=hooks[1]).contains(&data_time.as_second()),
        "{data_time} {hooks:?}"
    );
    assert!(
        started.is_some_and(|time| time.as_second() >= hooks[1] + 3),
        "{started:?}"
    );

    let listed = Reader::new(scenario.clone())?
        .run("kubectl holdfast snapshots -n shop")
        .await?;
    assert!(listed.contains(&format!("{data_time:.0}")), "{listed}");
    end_without_leaks(scenario).await
}
