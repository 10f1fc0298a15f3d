//! A mover goes where its volume is (`docs/design.md` section 7).
//!
//! **Promises.** A volume that one node at a time can have is read on the node whose pod uses it: the scheduler does not
//! know of that, and a mover elsewhere would wait for the volume until its deadline. What people say of nodes counts as well.
//! Only a Job whose pod waits, and cannot get the volume where it waits, is ever called misplaced.
//!
//! **Assumes.** Movers end by themselves, so one never has to follow another.

use super::build::Mover;
use super::outcome;
use crate::cache::views::JobView;
use holdfast_api::mover::{ColocationMode, MoverAffinity, MoverDefaults};
use holdfast_api::names;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodSpec, Toleration};
use kube::Client;
use kube::api::{Api, ListParams};
use serde_json::{Value, json};

/// Where a claim is in use.
struct Holder {
    node: String,
    /// What let the pod onto that node.
    tolerations: Vec<Toleration>,
}

/// Sends a mover to the node on which `claim` is in use, if it has to be there.
///
/// # Errors
/// When the claim or the pods of its namespace cannot be read.
pub async fn place(client: &Client, mover: &mut Mover, claim: &str) -> Result<(), kube::Error> {
    match mover.settings.source_colocation.unwrap_or_default().mode {
        ColocationMode::Auto => {}
        // What is unknown is refused before any Job is made.
        ColocationMode::Disabled | ColocationMode::Unknown => return Ok(()),
    }
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &mover.namespace);
    if !claims.get_opt(claim).await?.is_some_and(is_of_one_node) {
        return Ok(());
    }
    let holder = holder(client, &mover.namespace, claim).await?;
    if let Some(holder) = &holder {
        join(&mut mover.settings, holder);
    }
    mover
        .annotations
        .insert(names::SOURCE_NODE.to_owned(), node_of(holder));
    Ok(())
}

/// Whether a Job waits to begin, and `claim` is not where it was when the Job was made: a node was drained, or the
/// application came a moment later.
///
/// # Errors
/// When the pods of its namespace cannot be read.
pub async fn is_misplaced(client: &Client, job: &JobView, claim: &str) -> Result<bool, kube::Error> {
    let Some(node) = job.annotation(names::SOURCE_NODE) else {
        return Ok(false);
    };
    let mut pods = outcome::pods(client, job).await?;
    pods.retain(|pod| phase(pod) != "Failed");
    let pod = match pods.as_slice() {
        [pod] if phase(pod) == "Pending" => pod,
        _ => return Ok(false),
    };
    let in_use = node_of(holder(client, &job.key().namespace, claim).await?);
    // A Job made again has its whole deadline again: an application that merely comes and goes is no reason.
    Ok(match pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()) {
        Some(given) => !in_use.is_empty() && in_use != *given,
        None => !node.is_empty() && in_use != node,
    })
}

/// Lets a mover onto the nodes that the pods waiting for `claim` may use: their volume is made on one of these.
///
/// # Errors
/// When the pods of its namespace cannot be read.
pub async fn admit(client: &Client, mover: &mut Mover, claim: &str) -> Result<(), kube::Error> {
    let users = users(client, &mover.namespace, claim).await?;
    if let Some(theirs) = users.into_iter().find_map(|spec| spec.tolerations) {
        mover.settings.tolerations.get_or_insert_default().extend(theirs);
    }
    Ok(())
}

fn node_of(holder: Option<Holder>) -> String {
    holder.map(|holder| holder.node).unwrap_or_default()
}

/// What the bound volume can do counts, which may be more than was asked for. ReadWriteOncePod is the scheduler's to heed.
fn is_of_one_node(claim: PersistentVolumeClaim) -> bool {
    let bound = claim.status.and_then(|status| status.access_modes);
    let modes = bound.or_else(|| claim.spec?.access_modes);
    let has = |mode| modes.iter().flatten().any(|has| has == mode);
    has("ReadWriteOnce") && !has("ReadWriteMany")
}

fn phase(pod: &Pod) -> &str {
    let status = pod.status.as_ref();
    status.and_then(|s| s.phase.as_deref()).unwrap_or("Pending")
}

async fn holder(client: &Client, namespace: &str, claim: &str) -> Result<Option<Holder>, kube::Error> {
    let users = users(client, namespace, claim).await?;
    Ok(users.into_iter().find_map(|spec| {
        Some(Holder {
            node: spec.node_name?,
            tolerations: spec.tolerations.unwrap_or_default(),
        })
    }))
}

/// The pods that use a claim or wait to, but for movers; those that run come first.
async fn users(client: &Client, namespace: &str, claim: &str) -> Result<Vec<PodSpec>, kube::Error> {
    let api: Api<Pod> = Api::namespaced(client.clone(), namespace);
    let no_movers = ListParams::default().labels(&format!("!{}", names::OP_LABEL));
    let mut pods = api.list(&no_movers).await?.items;
    pods.retain(|pod| {
        pod.metadata.deletion_timestamp.is_none() && matches!(phase(pod), "Running" | "Pending")
    });
    // One that has not begun may itself be waiting for the volume, on another node.
    pods.sort_by_key(|pod| phase(pod) != "Running");
    let uses = |spec: &PodSpec| {
        let mut claims = spec
            .volumes
            .iter()
            .flatten()
            .flat_map(|v| &v.persistent_volume_claim);
        claims.any(|used| used.claim_name == claim)
    };
    Ok(pods.into_iter().filter_map(|pod| pod.spec).filter(uses).collect())
}

/// By affinity and not by `nodeName`: the scheduler waits for room on the node, the kubelet would fail the pod.
fn join(settings: &mut MoverDefaults, holder: &Holder) {
    let tolerations = settings.tolerations.get_or_insert_default();
    tolerations.extend(holder.tolerations.iter().cloned());
    let MoverAffinity(affinity) = settings.affinity.get_or_insert(MoverAffinity(Value::Null));
    let required = &mut affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let mut terms = list(&required["nodeSelectorTerms"]);
    if terms.is_empty() {
        terms.push(json!({}));
    }
    // Any one term is enough for a node, so each has to name it.
    for term in &mut terms {
        let mut fields = list(&term["matchFields"]);
        fields.push(json!({ "key": "metadata.name", "operator": "In", "values": [holder.node] }));
        term["matchFields"] = fields.into();
    }
    required["nodeSelectorTerms"] = terms.into();
}
