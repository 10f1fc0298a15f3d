//! Finds the PVCs of a workload or PVC that is named on the command line.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::SnapshotPolicySpec;
use holdfast_api::workload::{is_from_claim_template, selectable};
use holdfast_quota_core::amount;
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodSpec, Volume};
use kube::ResourceExt as _;

use crate::client::arguments;
use crate::client::connect::Connection;
use crate::client::objects::{find, get, list};

/// Whether the policy names or selects the PVC.
pub fn backs_up(policy: &SnapshotPolicySpec, pvc: &PersistentVolumeClaim) -> bool {
    let mut named = policy.sources.iter().filter_map(|source| source.pvc.as_ref());
    named.any(|source| source.name == pvc.name_any())
        || selectable(&pvc.metadata).is_some_and(|labels| policy.selector_of(&labels).is_some())
}

/// The size that the PVC requests.
pub fn requested_bytes(pvc: &PersistentVolumeClaim) -> Option<i64> {
    let requests = pvc.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?;
    amount::units(&requests.get("storage")?.0).ok()
}

/// The PVCs that one or more arguments name.
#[derive(Debug, Clone, Default)]
pub struct Group {
    /// The name of the PVC or workload.
    pub name: String,
    pub pvcs: Vec<String>,
    /// Whether `pvcs` are all the PVCs of a workload.
    pub is_workload: bool,
    /// The labels that each StatefulSet gives to the PVCs of its present and future replicas.
    pub labels: Vec<BTreeMap<String, String>>,
    /// The workload's Helm release, and the workload as `KIND/NAME`. Only [`of_workloads`] sets this.
    pub release: Option<(String, String)>,
    /// The notes that `protect` prints about the workload's hostPath and NFS volumes, which it cannot back up.
    pub other_volumes: Vec<String>,
}

impl Group {
    /// The group of a single PVC.
    pub fn of_pvc(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            pvcs: vec![name.to_owned()],
            ..Self::default()
        }
    }

    /// Adds the other group's PVCs.
    pub fn merge(mut self, mut other: Self) -> Self {
        other.pvcs.retain(|pvc| !self.pvcs.contains(pvc));
        self.pvcs.extend(other.pvcs);
        self.is_workload |= other.is_workload;
        self.labels.extend(other.labels);
        self.other_volumes.extend(other.other_volumes);
        self
    }

    fn of_pod(name: &str, pod: Option<PodSpec>) -> Self {
        let volumes = pod.and_then(|pod| pod.volumes).unwrap_or_default();
        let others = volumes.iter().filter_map(|volume| other_volume(name, volume));
        let claims = volumes.iter().flat_map(|volume| &volume.persistent_volume_claim);
        Self {
            name: name.to_owned(),
            pvcs: claims.map(|claim| claim.claim_name.clone()).collect(),
            is_workload: true,
            other_volumes: others.collect(),
            ..Self::default()
        }
    }

    fn of_stateful_set(set: StatefulSet, all: &[PersistentVolumeClaim]) -> Self {
        let name = set.name_any();
        let spec = set.spec.unwrap_or_default();
        let mut group = Self::of_pod(&name, spec.template.spec);

        for template in spec.volume_claim_templates.unwrap_or_default() {
            let names = all.iter().map(|pvc| pvc.name_any());
            group
                .pvcs
                .extend(names.filter(|pvc| is_from_claim_template(pvc, &template.name_any(), &name)));
            let labels = spec.selector.match_labels.iter();
            group.labels = labels.filter(|labels| !labels.is_empty()).cloned().collect();
        }
        group
    }
}

/// For a hostPath or NFS volume, a note that it gets no backups. `None` for any other type of volume.
fn other_volume(workload: &str, volume: &Volume) -> Option<String> {
    let kind = match (&volume.host_path, &volume.nfs) {
        (Some(_), _) => "hostPath",
        (None, Some(_)) => "NFS",
        (None, None) => return None,
    };
    let name = &volume.name;
    Some(format!(
        "The {kind} volume {name} of {workload} gets no backups, because it is not a PVC."
    ))
}

/// The value of [`Group::release`]. A chart that Argo CD has rendered has only the labels.
fn release<K: kube::Resource<DynamicType = ()>>(workload: &K) -> Option<(String, String)> {
    let labels = workload.labels();
    let name = match workload.annotations().get("meta.helm.sh/release-name") {
        Some(name) => name,
        None if labels.get("app.kubernetes.io/managed-by")? == "Helm" => {
            labels.get("app.kubernetes.io/instance")?
        }
        None => return None,
    };
    Some((
        name.clone(),
        format!("{}/{}", K::kind(&()).to_lowercase(), workload.name_any()),
    ))
}

/// The PVCs of each StatefulSet, Deployment and DaemonSet of the namespace. `all` are the PVCs of the namespace.
pub async fn of_workloads(connection: &Connection, all: &[PersistentVolumeClaim]) -> Result<Vec<Group>> {
    let namespace = Some(connection.namespace.as_str());
    let mut groups = Vec::new();
    let mut add = |release, group| groups.push(Group { release, ..group });

    for set in list(connection, namespace, None).await? {
        add(release(&set), Group::of_stateful_set(set, all));
    }
    for deployment in list::<Deployment>(connection, namespace, None).await? {
        let pod = deployment.spec.clone().and_then(|spec| spec.template.spec);
        add(release(&deployment), Group::of_pod(&deployment.name_any(), pod));
    }
    for set in list::<DaemonSet>(connection, namespace, None).await? {
        let pod = set.spec.clone().and_then(|spec| spec.template.spec);
        add(release(&set), Group::of_pod(&set.name_any(), pod));
    }

    Ok(groups)
}

/// Resolves `PVC` or `KIND/NAME`. `all` are the PVCs of the namespace.
pub async fn resolve(
    connection: &Connection,
    argument: &str,
    all: &[PersistentVolumeClaim],
) -> Result<Group> {
    if !argument.contains('/') && all.iter().all(|pvc| pvc.name_any() != argument) {
        // These lookups only improve the error for a missing PVC, so their own errors are ignored.
        let is_deployment = find::<Deployment>(connection, argument)
            .await
            .is_ok_and(|found| found.is_some());
        let is_stateful_set = find::<StatefulSet>(connection, argument)
            .await
            .is_ok_and(|found| found.is_some());
        ensure!(
            !is_deployment && !is_stateful_set,
            "there is no PVC {argument}: to protect the workload of that name, write {}/{argument}",
            if is_deployment {
                "deployment"
            } else {
                "statefulset"
            }
        );
    }

    let (kind, name) = argument.split_once('/').unwrap_or(("pvc", argument));
    find_group(connection, kind, name, all).await?.with_context(|| {
        format!("cannot protect a {kind}: name a pvc, deployment, statefulset, daemonset or pod")
    })
}

/// The PVCs of `kind/name`, or `None` if `kind` is neither a PVC nor a workload. `all` are the PVCs of the namespace.
///
/// # Errors
/// If the workload does not exist or has no PVC.
pub async fn find_group(
    connection: &Connection,
    kind: &str,
    name: &str,
    all: &[PersistentVolumeClaim],
) -> Result<Option<Group>> {
    let group = match kind.to_lowercase().trim_end_matches(".apps") {
        kind if arguments::is_pvc(kind) => Group::of_pvc(name),
        "deploy" | "deployment" | "deployments" => {
            let spec = get::<Deployment>(connection, name).await?.spec;
            Group::of_pod(name, spec.and_then(|spec| spec.template.spec))
        }
        "ds" | "daemonset" | "daemonsets" => {
            let spec = get::<DaemonSet>(connection, name).await?.spec;
            Group::of_pod(name, spec.and_then(|spec| spec.template.spec))
        }
        "sts" | "statefulset" | "statefulsets" => Group::of_stateful_set(get(connection, name).await?, all),
        "po" | "pod" | "pods" => Group::of_pod(name, get::<Pod>(connection, name).await?.spec),
        _ => return Ok(None),
    };

    ensure!(
        !group.pvcs.is_empty(),
        "{kind}/{name} has no PVC, and Holdfast backs up no hostPath or NFS volume"
    );
    Ok(Some(group))
}
