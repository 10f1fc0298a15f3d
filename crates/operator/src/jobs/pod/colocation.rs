//! Schedules a mover on the node where its ReadWriteOnce PVC is in use, or where the source of its temporary copy is
//! stored (`docs/design/backups.md#source-volumes`).
//!
//! The scheduler ignores these constraints, and a pod on another node would wait for the volume until its
//! deadline. User-defined affinity still applies. Other mover pods are ignored because they exit on their
//! own.

use super::application::{Workloads, phase};
use crate::cache::views::JobView;
use crate::jobs::Mover;
use crate::jobs::driver::output;
use holdfast_api::mover::{ColocationMode, MoverAffinity, MoverDefaults};
use holdfast_api::names;
use holdfast_runtime::read;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Toleration};
use kube::Client;
use kube::api::Api;
use serde_json::{Value, json};

/// The annotation in which the scheduler records the node chosen for a PVC's pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// The placement of a pod that uses a PVC.
struct Holder {
    node: String,
    tolerations: Vec<Toleration>,
}

/// Restricts the mover to the node where `pvc` is in use, if only one node can mount the volume. If no pod uses `pvc`,
/// the mover gets the tolerations of the stopped workload.
pub async fn colocate(
    client: &Client,
    workloads: &Workloads,
    mover: &mut Mover,
    pvc: &str,
) -> Result<(), kube::Error> {
    if is_enabled(mover) && workloads.using(pvc).await?.is_empty() {
        inherit_tolerations(workloads, mover, pvc).await?;
    }

    let claim = find_if_enabled(client, mover, pvc).await?;
    if !claim.is_some_and(is_single_node) {
        return Ok(());
    }

    let holder = holder(workloads, pvc).await?;
    if let Some(holder) = &holder {
        require_node(&mut mover.settings, holder);
    }

    // An empty value records that no pod used the PVC. The annotation's presence turns on `is_misplaced`.
    let node = holder.map(|holder| holder.node).unwrap_or_default();
    mover.annotations.insert(names::SOURCE_NODE.to_owned(), node);
    Ok(())
}

/// Calls [`follow_volume`] with the volume that `pvc` is bound to, if any.
pub async fn follow_pvc(
    client: &Client,
    workloads: &Workloads,
    mover: &mut Mover,
    pvc: &str,
) -> Result<(), kube::Error> {
    let claim = find_if_enabled(client, mover, pvc).await?;
    if let Some(name) = claim.and_then(|claim| claim.spec?.volume_name)
        && let Some(volume) = read::find(&Api::<PersistentVolume>::all(client.clone()), &name).await?
    {
        follow_volume(workloads, mover, pvc, &volume).await?;
    }
    Ok(())
}

/// Adds the node affinity of the PersistentVolume to the mover pod, so that node-local or zonal storage can provision
/// the copy.
pub async fn follow_volume(
    workloads: &Workloads,
    mover: &mut Mover,
    pvc: &str,
    volume: &PersistentVolume,
) -> Result<(), kube::Error> {
    if !is_enabled(mover) {
        return Ok(());
    }
    let spec = volume.spec.as_ref();
    let Some(nodes) = spec.and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref()) else {
        return Ok(());
    };

    require_node_terms(&mut mover.settings, &json!(nodes.node_selector_terms));
    inherit_tolerations(workloads, mover, pvc).await
}

/// Reads the PVC, unless colocation is disabled.
async fn find_if_enabled(
    client: &Client,
    mover: &Mover,
    pvc: &str,
) -> Result<Option<PersistentVolumeClaim>, kube::Error> {
    if !is_enabled(mover) {
        return Ok(None);
    }
    let pvcs: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &mover.owner.key.namespace);
    read::find(&pvcs, pvc).await
}

pub(crate) fn is_enabled(mover: &Mover) -> bool {
    match mover.settings.source_colocation.unwrap_or_default().mode {
        ColocationMode::Auto => true,
        // Validation rejects unknown modes.
        ColocationMode::Disabled | ColocationMode::Required | ColocationMode::Unknown => false,
    }
}

/// Whether the Job's pod is pending and `pvc` has moved since the Job was created, for example after a node
/// drain.
pub async fn is_misplaced(client: &Client, job: &JobView, pvc: &str) -> Result<bool, kube::Error> {
    let Some(required_node) = job.annotation(names::SOURCE_NODE) else {
        return Ok(false);
    };

    let mut pods = output::pods(client, job).await?;
    pods.retain(|pod| phase(pod) != "Failed");
    let pod = match pods.as_slice() {
        [pod] if phase(pod) == "Pending" => pod,
        _ => return Ok(false),
    };

    let workloads = Workloads::of(client, &job.key().namespace);
    let pvc_node = holder(&workloads, pvc).await?.map(|holder| holder.node);

    // Re-creating a Job resets its deadline, so a workload that only restarts must not trigger it.
    Ok(match pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()) {
        Some(pod_node) => pvc_node.is_some_and(|node| node != *pod_node),
        None => !required_node.is_empty() && pvc_node.as_deref() != Some(required_node),
    })
}

/// Copies the tolerations of the workload of `pvc`, also if it is stopped, because the volume may exist only on that
/// workload's node.
pub async fn inherit_tolerations(
    workloads: &Workloads,
    mover: &mut Mover,
    pvc: &str,
) -> Result<(), kube::Error> {
    let consumer = workloads.consumer(pvc, mover).await?;
    if let Some(tolerations) = consumer.and_then(|pod| pod.tolerations) {
        mover
            .settings
            .tolerations
            .get_or_insert_default()
            .extend(tolerations);
    }
    Ok(())
}

/// Prefers the access modes of the bound volume to the requested ones. The scheduler handles
/// ReadWriteOncePod.
fn is_single_node(pvc: PersistentVolumeClaim) -> bool {
    let bound = pvc.status.and_then(|status| status.access_modes);
    let modes = bound.or_else(|| pvc.spec?.access_modes).unwrap_or_default();
    modes.iter().any(|mode| mode == "ReadWriteOnce") && modes.iter().all(|mode| mode != "ReadWriteMany")
}

async fn holder(workloads: &Workloads, pvc: &str) -> Result<Option<Holder>, kube::Error> {
    Ok(workloads.using(pvc).await?.into_iter().find_map(|spec| {
        Some(Holder {
            node: spec.node_name.clone()?,
            tolerations: spec.tolerations.clone().unwrap_or_default(),
        })
    }))
}

/// Uses affinity because the scheduler then waits for capacity; with `nodeName` the kubelet would fail the
/// pod.
fn require_node(settings: &mut MoverDefaults, holder: &Holder) {
    let tolerations = settings.tolerations.get_or_insert_default();
    tolerations.extend(holder.tolerations.iter().cloned());
    require_node_terms(settings, &json!([node_term(&holder.node)]));
}

/// The annotations that ask node autoscalers not to evict the pod.
///
/// cluster-autoscaler keeps the node of a pinned pod anyway. For its annotation, GKE Autopilot would add a node selector
/// term, which is an alternative to the pin.
pub(crate) fn eviction_annotations(settings: &MoverDefaults) -> Vec<(&'static str, &'static str)> {
    let required =
        &json!(settings.affinity)["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let fields = elements(&required["nodeSelectorTerms"][0]["matchFields"]);
    let [cluster_autoscaler, karpenter] = names::DO_NOT_EVICT;

    if fields.iter().any(|field| field["operator"] == "In") {
        vec![karpenter]
    } else {
        vec![cluster_autoscaler, karpenter]
    }
}

/// The node selector term that matches only `node`.
pub(crate) fn node_term(node: &str) -> Value {
    json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [node] }] })
}

/// Restricts the required node affinity to the nodes that also match one of the node selector terms in `wanted`.
pub(crate) fn require_node_terms(settings: &mut MoverDefaults, wanted: &Value) {
    let MoverAffinity(affinity) = settings.affinity.get_or_insert(MoverAffinity(Value::Null));
    let required = &mut affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let mut terms = elements(&required["nodeSelectorTerms"]);
    if terms.is_empty() {
        terms.push(json!({}));
    }

    // Terms are ORed and their requirements are ANDed, so each pair becomes one term.
    let mut combined = Vec::new();
    for term in &terms {
        for other in elements(wanted) {
            combined.push(intersect(term, &other));
        }
    }

    required["nodeSelectorTerms"] = combined.into();
}

/// The node selector term with the requirements of both terms.
fn intersect(term: &Value, other: &Value) -> Value {
    let mut both = term.clone();
    for key in ["matchExpressions", "matchFields"] {
        if !other[key].is_null() {
            both[key] = [elements(&term[key]), elements(&other[key])].concat().into();
        }
    }
    both
}

fn elements(array: &Value) -> Vec<Value> {
    array.as_array().cloned().unwrap_or_default()
}
