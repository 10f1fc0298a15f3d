//! Schedules a backup pod on the node where its ReadWriteOnce source PVC is in use
//! (`docs/design/backups.md#source-volumes`).
//!
//! The scheduler ignores this constraint, and a pod on another node would wait for the volume until its
//! deadline. User-defined affinity still applies. Other mover pods are ignored because they exit on their
//! own.

use super::Mover;
use super::application::{Workloads, phase};
use super::output;
use crate::cache::views::JobView;
use holdfast_api::mover::{ColocationMode, MoverAffinity, MoverDefaults};
use holdfast_api::names;
use holdfast_runtime::read;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Toleration};
use kube::Client;
use kube::api::Api;
use serde_json::{Value, json};

/// The placement of a pod that uses a PVC.
struct Holder {
    node: String,
    tolerations: Vec<Toleration>,
}

/// Restricts the mover to the node where `pvc` is in use, if only one node can mount the volume.
pub async fn colocate(
    client: &Client,
    workloads: &Workloads,
    mover: &mut Mover,
    pvc: &str,
) -> Result<(), kube::Error> {
    match mover.settings.source_colocation.unwrap_or_default().mode {
        ColocationMode::Auto => {}
        // Validation rejects unknown modes.
        ColocationMode::Disabled | ColocationMode::Unknown => return Ok(()),
    }
    let pvcs: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &mover.owner.key.namespace);
    if !read::find(&pvcs, pvc).await?.is_some_and(is_single_node) {
        return Ok(());
    }
    let holder = holder(workloads, pvc).await?;
    if let Some(holder) = &holder {
        require_node(&mut mover.settings, holder);
    }
    mover
        .annotations
        .insert(names::SOURCE_NODE.to_owned(), node_of(holder));
    Ok(())
}

/// Whether the Job's pod is pending and `pvc` has moved since the Job was created, for example after a node
/// drain.
pub async fn is_misplaced(client: &Client, job: &JobView, pvc: &str) -> Result<bool, kube::Error> {
    let Some(node) = job.annotation(names::SOURCE_NODE) else {
        return Ok(false);
    };
    let mut pods = output::pods(client, job).await?;
    pods.retain(|pod| phase(pod) != "Failed");
    let pod = match pods.as_slice() {
        [pod] if phase(pod) == "Pending" => pod,
        _ => return Ok(false),
    };
    let in_use = node_of(holder(&Workloads::of(client, &job.key().namespace), pvc).await?);
    // Re-creating a Job resets its deadline, so a workload that only restarts must not trigger it.
    Ok(match pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()) {
        Some(assigned) => !in_use.is_empty() && in_use != *assigned,
        None => !node.is_empty() && in_use != node,
    })
}

/// Copies the tolerations of a pod that waits for `pvc`, because the volume is provisioned on that pod's
/// node.
pub async fn inherit_tolerations(
    workloads: &Workloads,
    mover: &mut Mover,
    pvc: &str,
) -> Result<(), kube::Error> {
    let consumers = workloads.using(pvc).await?;
    if let Some(tolerations) = consumers.into_iter().find_map(|spec| spec.tolerations.clone()) {
        mover
            .settings
            .tolerations
            .get_or_insert_default()
            .extend(tolerations);
    }
    Ok(())
}

fn node_of(holder: Option<Holder>) -> String {
    holder.map(|holder| holder.node).unwrap_or_default()
}

/// Prefers the access modes of the bound volume to the requested ones. The scheduler handles
/// ReadWriteOncePod.
fn is_single_node(pvc: PersistentVolumeClaim) -> bool {
    let bound = pvc.status.and_then(|status| status.access_modes);
    let modes = bound.or_else(|| pvc.spec?.access_modes);
    let has = |mode| modes.iter().flatten().any(|has| has == mode);
    has("ReadWriteOnce") && !has("ReadWriteMany")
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
    let MoverAffinity(affinity) = settings.affinity.get_or_insert(MoverAffinity(Value::Null));
    let required = &mut affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let mut terms = list(&required["nodeSelectorTerms"]);
    if terms.is_empty() {
        terms.push(json!({}));
    }
    // Terms are ORed, so each one must name the node.
    for term in &mut terms {
        let mut fields = list(&term["matchFields"]);
        fields.push(json!({ "key": "metadata.name", "operator": "In", "values": [holder.node] }));
        term["matchFields"] = fields.into();
    }
    required["nodeSelectorTerms"] = terms.into();
}
