//! Schedules the Job that fills `spec.target.pvc` on a node that the PVC's workload can use. With `WaitForFirstConsumer`,
//! the Job's node decides where the volume is provisioned (`docs/design/restores.md#new-pvcs`).

use crate::context::{Context, Error};
use crate::jobs::pod::colocation;
use crate::jobs::{Mover, Workloads, short_hash};
use crate::restore::pvcs::{self, Pvc};
use holdfast_api::mover::MoverAffinity;
use holdfast_api::reference::is_name;
use holdfast_api::{Restore, names};
use k8s_openapi::api::core::v1::{NodeSelectorTerm, PodSpec};
use serde_json::{Value, json};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
/// The highest weight that Kubernetes allows for a preferred term.
const MAX_WEIGHT: u8 = 100;

/// Adds the scheduling constraints for `pvc`, which may not exist yet.
pub async fn apply(
    ctx: &Context,
    restore: &Restore,
    workloads: &Workloads,
    mover: &mut Mover,
    pvc: &Pvc,
) -> Result<(), Error> {
    if !colocation::is_enabled(mover) || !pvcs::follows_consumer(ctx, pvc).await? {
        return Ok(());
    }

    if let Some(pod) = workloads.consumer(&pvc.name, mover).await? {
        let configured = mover.settings.affinity.clone();
        follow_pod(mover, &pod);
        if mover.settings.affinity != configured {
            // A tenant writes these constraints, so they must not choose which pods the Job evicts.
            mover.settings.priority_class_name = None;
        }

        let claims = pod
            .volumes
            .iter()
            .flatten()
            .flat_map(|volume| &volume.persistent_volume_claim);
        for other in claims.filter(|claim| claim.claim_name != pvc.name) {
            if let Some(terms) = nodes_of(ctx, &mover.owner.key.namespace, &other.claim_name).await? {
                colocation::require_node_terms(&mut mover.settings, &json!(terms));
                // Each further volume would multiply the number of terms.
                break;
            }
        }
    }
    match original_node(restore) {
        Some(node) => keep_together(ctx, mover, &pvc.name, node).await,
        None => Ok(()),
    }
}

/// Copies the pod's tolerations and its required scheduling constraints to the Job.
fn follow_pod(mover: &mut Mover, pod: &PodSpec) {
    let settings = &mut mover.settings;
    settings
        .tolerations
        .get_or_insert_default()
        .extend(pod.tolerations.iter().flatten().cloned());

    for (key, value) in pod.node_selector.iter().flatten() {
        let label = json!({ "key": key, "operator": "In", "values": [value] });
        colocation::require_node_terms(settings, &json!([{ "matchExpressions": [label] }]));
    }
    if let Some(node) = &pod.node_name {
        colocation::require_node_terms(settings, &json!([colocation::node_term(node)]));
    }

    let affinity = json!(pod.affinity);
    if let Some(terms) = affinity["nodeAffinity"][REQUIRED].get("nodeSelectorTerms") {
        colocation::require_node_terms(settings, terms);
    }

    // In the operator's namespace, a tenant's terms would repel other tenants' Jobs.
    if mover.central.is_none() {
        for term in affinity["podAntiAffinity"][REQUIRED]
            .as_array()
            .into_iter()
            .flatten()
        {
            add_term(mover, "podAntiAffinity", REQUIRED, term.clone());
        }
    }
}

/// Prefers one node for the volumes that shared `node`, because one pod may need them all and its workload may be lost.
async fn keep_together(ctx: &Context, mover: &mut Mover, pvc: &str, node: &str) -> Result<(), Error> {
    let namespace = mover.owner.key.namespace.clone();
    let mut preferred = colocation::node_term(node);
    for other in ctx.cache.restores_in(&namespace) {
        if let Some(target) = other.spec.target.pvc.as_ref().filter(|target| target.name != pvc)
            && original_node(&other) == Some(node)
            && let Some([term, ..]) = nodes_of(ctx, &namespace, &target.name).await?.as_deref()
        {
            preferred = json!(term);
            break;
        }
    }
    add_term(
        mover,
        "nodeAffinity",
        PREFERRED,
        json!({ "weight": MAX_WEIGHT, "preference": preferred }),
    );

    // Restores that start at the same time have no volumes to follow yet.
    let group = short_hash(&format!("{namespace}/{node}"));
    let term = json!({
        "topologyKey": "kubernetes.io/hostname",
        "labelSelector": { "matchLabels": { names::PLACEMENT_GROUP_LABEL: group } },
    });
    add_term(
        mover,
        "podAffinity",
        PREFERRED,
        json!({ "weight": MAX_WEIGHT, "podAffinityTerm": term }),
    );
    mover.labels.insert(names::PLACEMENT_GROUP_LABEL.into(), group);
    Ok(())
}

fn original_node(restore: &Restore) -> Option<&str> {
    let volume = restore.status.as_ref()?.resolved.as_ref()?.volume.as_ref()?;
    volume.node.as_deref().filter(|node| is_name(node))
}

/// The nodes that can mount the volume of `pvc`. `None` if it has no volume, or if every node can.
async fn nodes_of(ctx: &Context, namespace: &str, pvc: &str) -> Result<Option<Vec<NodeSelectorTerm>>, Error> {
    // The name is untrusted and becomes part of a request path.
    if !is_name(pvc) {
        return Ok(None);
    }

    let Some(pvc) = pvcs::get(ctx, namespace, pvc).await? else {
        return Ok(None);
    };
    let spec = pvcs::volume_spec(ctx, &pvc).await?;
    Ok(spec.and_then(|spec| Some(spec.node_affinity?.required?.node_selector_terms)))
}

fn add_term(mover: &mut Mover, kind: &str, strength: &str, term: Value) {
    let MoverAffinity(affinity) = mover.settings.affinity.get_or_insert(MoverAffinity(Value::Null));
    let terms = &mut affinity[kind][strength];
    match terms.as_array_mut() {
        Some(terms) => terms.push(term),
        None => *terms = json!([term]),
    }
}
