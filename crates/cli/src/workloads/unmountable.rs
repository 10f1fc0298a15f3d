//! Finds the PVCs that an application cannot mount, because their disks or their populators may be gone
//! (`docs/design/health.md#volumes-that-may-have-newer-data`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use holdfast_api::mounts::{self, LostDisk};
use holdfast_api::workload::populator;
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Event, PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;
use kube::api::ListParams;

use crate::client::clock;
use crate::client::connect::{Connection, list_matching, scoped};
use crate::client::text::printable;
use crate::workloads::pods::{is_using, pods_using};

/// How long a pod has to fail to mount a volume. A first attempt often fails while the volume moves between nodes.
const MIN_FAILURE_AGE: SignedDuration = SignedDuration::from_mins(1);

/// What the pods of a namespace show about the volumes of its PVCs.
#[derive(Debug, Default)]
pub struct Mounts {
    /// The names of the PVCs that a running pod has mounted.
    pub in_use: BTreeSet<String>,
    /// The cause and the remedy for each PVC that its pods cannot mount, by the PVC's name.
    pub failures: BTreeMap<String, String>,
}

/// Checks the pods of the `pvcs`. The result has no failures if pods or events cannot be read, because a Job that needs
/// the volume reports the same failure later.
pub async fn find(connection: &Connection, pvcs: &[PersistentVolumeClaim]) -> Mounts {
    let mut found = Mounts::default();
    let unfilled = pvcs
        .iter()
        .filter_map(|pvc| Some((pvc.name_any(), awaited_populator(pvc)?)));
    found.failures.extend(unfilled);

    let disks: Vec<_> = pvcs.iter().filter_map(LostDisk::of).collect();
    if disks.is_empty() {
        return found;
    }

    let names: Vec<_> = disks.iter().map(|disk| disk.pvc).collect();
    let pods = pods_using(connection, &names).await.unwrap_or_default();
    for disk in disks {
        let users: Vec<_> = pods.iter().filter(|pod| is_using(pod, &[disk.pvc])).collect();
        // The pod of a lost node keeps its phase, but is evicted.
        if users
            .iter()
            .any(|pod| !is_pending(pod) && pod.metadata.deletion_timestamp.is_none())
        {
            found.in_use.insert(disk.pvc.to_owned());
        } else if let Some(cause) = common_failure(connection, &users, disk.volume).await {
            let message = format!(
                "PVC {} cannot be mounted ({cause}). If its storage can be repaired, do that first. {disk}.",
                disk.pvc
            );
            found.failures.insert(disk.pvc.to_owned(), printable(&message));
        }
    }
    found
}

/// The cause and the remedy, if the PVC has no volume until another tool's volume populator provides one.
pub fn awaited_populator(pvc: &PersistentVolumeClaim) -> Option<String> {
    let spec = pvc.spec.as_ref()?;
    let source = spec.data_source_ref.as_ref()?;
    let is_provisioned = matches!(source.kind.as_str(), "PersistentVolumeClaim" | "VolumeSnapshot");
    if spec.volume_name.is_some() || is_provisioned || populator(pvc).is_some() {
        return None;
    }

    Some(printable(&format!(
        "PVC {} has no volume until its data source, {} {}, provides one. If that populator is gone, delete the PVC, and \
         then restore it, or re-create it without spec.dataSourceRef.",
        pvc.name_any(),
        source.kind,
        source.name
    )))
}

/// Fails with the remedy for each of the `pvcs` that its pods cannot mount.
pub async fn ensure_mountable(connection: &Connection, pvcs: &[PersistentVolumeClaim]) -> Result<()> {
    let messages: Vec<_> = find(connection, pvcs).await.failures.into_values().collect();
    ensure!(
        messages.is_empty(),
        "{}\nNothing was changed.",
        messages.join("\n")
    );
    Ok(())
}

/// Quotes a lasting failure to mount the PersistentVolume, unless one of the `pods` may have mounted it.
async fn common_failure(connection: &Connection, pods: &[&Pod], volume: &str) -> Option<String> {
    if !pods.iter().all(|pod| is_pending(pod)) {
        return None;
    }

    let api = scoped::<Event>(connection, Some(&connection.namespace));
    let mut cause = None;
    for pod in pods.iter().filter(|pod| is_scheduled(pod)) {
        let params = ListParams::default().fields(&format!("involvedObject.uid={}", pod.uid()?));
        let events = list_matching(&api, params).await.ok()?;

        let mut failures = mounts::current_failures(&events);
        failures.retain(|event| mounts::names_volume(event, volume));
        if failures.iter().all(|event| is_recent(event)) {
            return None;
        }

        let newest = failures.into_iter().max_by_key(|event| mounts::time(event))?;
        cause = Some(mounts::quote(newest));
    }
    cause
}

fn is_recent(event: &Event) -> bool {
    let first = event.first_timestamp.as_ref();
    first.is_some_and(|first| clock::now().duration_since(first.0) < MIN_FAILURE_AGE)
}

fn is_pending(pod: &Pod) -> bool {
    pod.status
        .iter()
        .any(|status| status.phase.as_deref() == Some("Pending"))
}

fn is_scheduled(pod: &Pod) -> bool {
    pod.spec.iter().any(|spec| spec.node_name.is_some())
}
