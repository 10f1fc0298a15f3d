//! Chooses the pod in which a hook runs, and detects that such a pod has restarted.

use crate::backup::exec::{PlacedHook, Placement};
use crate::context::{Context, Error};
use crate::jobs::pod::application::phase;
use crate::jobs::short_hash;
use holdfast_api::hooks::{HooksStatus, WorkloadExec};
use holdfast_api::names::{OP_LABEL, RESTORE_TEST_LABEL};
use holdfast_api::workload::uses_pvc;
use holdfast_runtime::read;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use std::collections::BTreeMap;

/// The running pods of a namespace, without those of movers and restore tests.
pub async fn running(ctx: &Context, namespace: &str) -> Result<Vec<Pod>, Error> {
    let mut pods: Vec<Pod> = read::list(&ctx.api(namespace), &Default::default()).await?;
    pods.retain(|pod| {
        phase(pod) == "Running"
            && !pod.labels().contains_key(OP_LABEL)
            && !pod.labels().contains_key(RESTORE_TEST_LABEL)
    });
    Ok(pods)
}

/// Picks the pod for a hook of the backup of `pvc`: preferably one in `earlier`, then one that mounts the PVC, then by
/// name, but never another replica.
pub fn choose<'a>(
    pods: &'a [Pod],
    hook: &WorkloadExec,
    pvc: &str,
    earlier: &BTreeMap<String, String>,
) -> Placement<&'a Pod> {
    let selected = pods.iter().filter(|pod| hook.pod_selector.selects(pod.labels()));
    let best = selected.min_by_key(|pod| {
        let name = pod.name_any();
        (
            is_other_replica(pod, pvc),
            !earlier.contains_key(&name),
            !mounts(pod, pvc),
            pod.metadata.deletion_timestamp.is_some(),
            name,
        )
    });

    match best {
        Some(pod) if is_other_replica(pod, pvc) => Placement::OtherReplica,
        Some(pod) => Placement::Pod(pod),
        None => Placement::NoMatch,
    }
}

/// Pairs each hook with the result of [`choose`].
pub fn place(
    pods: &[Pod],
    hooks: &[WorkloadExec],
    pvc: &str,
    earlier: &BTreeMap<String, String>,
) -> Vec<PlacedHook> {
    hooks
        .iter()
        .map(|hook| PlacedHook {
            hook: hook.clone(),
            placement: choose(pods, hook, pvc, earlier).map(Pod::clone),
        })
        .collect()
}

fn claims(pod: &Pod) -> impl Iterator<Item = &str> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| Some(volume.persistent_volume_claim.as_ref()?.claim_name.as_str()))
}

fn mounts(pod: &Pod, pvc: &str) -> bool {
    pod.spec.iter().any(|spec| uses_pvc(spec, pvc))
}

/// Whether the pod has its own counterpart of `pvc`. StatefulSets and database operators name a replica's PVCs after
/// its pod, so the counterpart of `data-db-1` in pod `db-0` is `data-db-0`.
fn is_other_replica(pod: &Pod, pvc: &str) -> bool {
    let name = pod.name_any();
    !mounts(pod, pvc) && claims(pod).any(|claim| replica_ordinal(pvc, &name, claim).is_some())
}

/// The ordinal of the replica that has `pvc`, if `claim` is its counterpart in the named pod.
fn replica_ordinal(pvc: &str, pod: &str, claim: &str) -> Option<u32> {
    let set = pod.trim_end_matches(|c: char| c.is_ascii_digit());
    if !set.ends_with('-') {
        return None;
    }

    let (prefix, suffix) = claim.rsplit_once(pod)?;
    let replica = pvc.strip_prefix(prefix)?.strip_suffix(suffix)?;
    replica.strip_prefix(set)?.parse().ok()
}

/// A hash that changes when the pod is replaced, or when one of its containers exits or restarts.
pub fn restart_hash(pod: &Pod) -> String {
    let containers = pod
        .status
        .iter()
        .flat_map(|status| status.container_statuses.iter().flatten());
    let states = containers.map(|container| {
        let running = container.state.iter().any(|state| state.running.is_some());
        format!("{}/{running} ", container.restart_count)
    });
    short_hash(&(states.collect::<String>() + &pod.uid().unwrap_or_default()))
}

/// The name of a pod of the `beforeSnapshot` hooks that has restarted or stopped since.
pub fn restarted(state: &HooksStatus, running: &[Pod]) -> Option<String> {
    for (name, hash) in &state.pods {
        let is_unchanged = running
            .iter()
            .any(|pod| pod.name_any() == *name && restart_hash(pod) == *hash);
        if !is_unchanged {
            return Some(name.clone());
        }
    }
    None
}
