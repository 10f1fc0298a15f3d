//! Tests that uninstalling or deleting the CRDs keeps all backup data, and that after reinstalling, the snapshots are
//! discovered and adopted by the matching policy.
//!
//! Deleting CRDs affects the whole cluster, so the test fails at once if other Holdfast objects exist.

use crate::reader::Reader;
use anyhow::Result;
use holdfast_api::shared::Origin;
use holdfast_api::snapshot::{Snapshot, SnapshotPhase};
use holdfast_api::{crd, names};
use holdfast_e2e::deletions::is_discovered;
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::scenario::{POLICY, REPOSITORY, SECRET, VAULT_PVC, remove_namespace};
use holdfast_e2e::{Lab, Poll, Scenario, TIMEOUT, count, kill, none_left, objects, until};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, DynamicObject, ListParams, ObjectMeta, PostParams};
use kube::core::gvk::GroupVersionKind;
use kube::discovery::ApiResource;
use std::collections::BTreeSet;

const KINDS: [&str; 6] = [
    "Repository",
    "ClusterRepository",
    "SnapshotPolicy",
    "SnapshotSchedule",
    "Snapshot",
    "Restore",
];

/// The backup CRDs; the quota CRDs stay installed.
fn crds() -> Vec<String> {
    let ours = crd::all().into_iter().filter(|c| c.spec.group == names::GROUP);
    ours.map(|c| c.name_any()).collect()
}

/// Every backup object in the cluster, as `kind namespace/name`.
async fn all_objects(lab: &Lab) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for kind in KINDS {
        let gvk = GroupVersionKind::gvk(names::GROUP, names::VERSION, kind);
        let resource = ApiResource::from_gvk(&gvk);
        let api: Api<DynamicObject> = Api::all_with(lab.client.clone(), &resource);
        for object in api.list(&ListParams::default()).await? {
            let namespace = object.namespace().unwrap_or_default();
            found.push(format!("{kind} {namespace}/{}", object.name_any()));
        }
    }
    Ok(found)
}

async fn wait_crds_gone(api: &Api<CustomResourceDefinition>) -> Result<()> {
    none_left(api, "the CRDs to be gone", TIMEOUT, |name| {
        name.ends_with(names::GROUP)
    })
    .await
}

/// Recreates a CRD if needed and waits until it is established.
async fn reinstall(api: &Api<CustomResourceDefinition>, stored: &CustomResourceDefinition) -> Result<()> {
    let name = stored.name_any();
    let fresh = CustomResourceDefinition {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            labels: stored.metadata.labels.clone(),
            annotations: stored.metadata.annotations.clone(),
            ..ObjectMeta::default()
        },
        spec: stored.spec.clone(),
        status: None,
    };
    until(&format!("{name} to be served"), TIMEOUT, || async {
        let Some(found) = api.get_opt(&name).await? else {
            api.create(&PostParams::default(), &fresh).await?;
            return Ok(Poll::Pending("made".to_owned()));
        };
        let conditions = found.status.and_then(|s| s.conditions).unwrap_or_default();
        let served = conditions
            .iter()
            .any(|c| c.type_ == "Established" && c.status == "True");
        Ok(if served && found.metadata.deletion_timestamp.is_none() {
            Poll::Ready(())
        } else {
            Poll::Pending("not yet".to_owned())
        })
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster"]
async fn crd_deletion_keeps_the_data() -> Result<()> {
    let lab = Lab::for_test().await?;
    let others = all_objects(&lab).await?;
    anyhow::ensure!(
        others.is_empty(),
        "this test deletes the CRDs, but the cluster has other objects of Holdfast: {others:?}"
    );
    let api: Api<CustomResourceDefinition> = Api::all(lab.client.clone());
    let mut stored = Vec::new();
    for name in crds() {
        stored.push(api.get(&name).await?);
    }
    let scenario = Scenario::with_repository(&lab, "uninstalls", None).await?;
    let gone = uninstall(&scenario, &api).await;
    // Reinstall even after a failure: later tests need the CRDs.
    for stored_crd in &stored {
        reinstall(&api, stored_crd).await?;
    }
    gone?;
    kill::rolled_out(&lab).await?;

    // A recreated Repository connects to the existing data.
    let ns = &scenario.namespace;
    lab.create(objects::repository(ns, REPOSITORY, VAULT_PVC, SECRET, None))
        .await?;
    scenario.repository_ready().await?;
    until("every snapshot to be discovered", TIMEOUT, || async {
        let all = scenario.snapshots().await?;
        let entries = all.iter().filter(|s| is_discovered(s)).count();
        Ok(if entries == 5 && all.len() == 5 {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{entries} of {}", all.len()))
        })
    })
    .await?;
    lab.create(objects::policy(
        ns,
        POLICY,
        REPOSITORY,
        holdfast_e2e::scenario::DATA_PVC,
        None,
    ))
    .await?;
    // Adoption replaces the discovered Snapshots, and another scan changes nothing.
    let taken_over = adopted(&scenario).await?;
    assert_eq!(count::scan(&lab, ns, REPOSITORY).await?, 5);
    assert_eq!(revisions(&scenario.snapshots().await?), taken_over);
    scenario.back_up("after", POLICY).await?;
    assert_eq!(scenario.count().await?, 6);
    remove_namespace(&lab, ns).await
}

/// Waits until the policy has adopted all five snapshots.
async fn adopted(scenario: &Scenario) -> Result<BTreeSet<Revision>> {
    let is_taken_over = |snapshot: &Snapshot| {
        let status = snapshot.status.as_ref();
        status.is_some_and(|s| s.origin == Some(Origin::Adopted) && s.phase == Some(SnapshotPhase::Succeeded))
            && snapshot
                .spec
                .policy_ref
                .as_ref()
                .is_some_and(|p| p.name == POLICY)
    };
    // Adoption waits for a delayed scan.
    until("the policy to take over all five", TIMEOUT, || async {
        let all = scenario.snapshots().await?;
        let taken = all.iter().filter(|snapshot| is_taken_over(snapshot)).count();
        Ok(if taken == 5 && all.len() == 5 {
            Poll::Ready(revisions(&all))
        } else {
            Poll::Pending(format!("{taken} of {}", all.len()))
        })
    })
    .await
}

/// Name, UID and generation.
type Revision = (String, Option<String>, Option<i64>);

/// Detects recreated or edited objects. resourceVersion would also change on status updates.
fn revisions(all: &[Snapshot]) -> BTreeSet<Revision> {
    all.iter()
        .map(|object| (object.name_any(), object.uid(), object.metadata.generation))
        .collect()
}

/// Deletes all CRDs at once while the operator is running. The Snapshots are below the threshold
/// and opt in to cascading, so nothing else protects them.
async fn uninstall(scenario: &Scenario, api: &Api<CustomResourceDefinition>) -> Result<()> {
    let watch = Watch::start(&scenario.lab.client, &scenario.namespace).await?;
    scenario.seeded("nightly", "Delete", 5).await?;
    // Schedules go last. Otherwise the garbage collector could delete their Snapshots before the Snapshot CRD is
    // terminating, which orphans the data with a different event.
    let mut order = crds();
    order.sort_by_key(|name| name.starts_with("snapshotschedules."));
    for name in order {
        api.delete(&name, &DeleteParams::default()).await?;
    }
    wait_crds_gone(api).await?;
    assert!(watch.all().is_empty(), "a delete Job existed");
    assert_eq!(scenario.count().await?, 5, "data was deleted with the CRDs");
    let events: Api<Event> = scenario.lab.api(&scenario.namespace);
    let orphaned = ListParams::default().fields("reason=SnapshotOrphaned");
    let warnings = events.list(&orphaned).await?.items;
    assert_eq!(warnings.len(), 5);
    for event in warnings {
        let note = event.note.unwrap_or_default();
        assert!(note.contains("the Snapshot CRD is being deleted"), "{note}");
    }
    Ok(())
}

/// Follows `docs/install.md#uninstall`.
#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, helm"]
async fn uninstalling_frees_all_objects_and_keeps_the_data() -> Result<()> {
    let lab = Lab::for_test().await?;
    let kept = Scenario::with_repository(&lab, "uninstall-kept", None).await?;
    let deleted = Scenario::with_repository(&lab, "uninstall-deleted", None).await?;
    for scenario in [&kept, &deleted] {
        scenario.seeded("nightly", "Delete", 2).await?;
    }
    kept.back_up("manual", POLICY).await?;
    let reader = Reader::new(kept.clone())?;
    reader.save_values().await?;
    let result = async {
        reader.follow("install", "Uninstall").await?;
        let script = format!(
            "kubectl delete namespace {} --timeout=3m
            kubectl delete kopiasched nightly -n shop --cascade=foreground --timeout=1m",
            deleted.namespace
        );
        reader.run(&script).await
    }
    .await;
    reader.reinstall().await?;
    result?;
    reader.run("kubectl wait kopiasnap/manual kopiasp/data -n shop --for=jsonpath={.metadata.finalizers[0]} --timeout=2m").await?;
    kept.back_up("after", POLICY).await?;
    assert_eq!(kept.count().await?, 4);
    kept.end().await
}
