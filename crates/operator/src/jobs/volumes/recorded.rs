//! Records a PVC's settings and labels in a backup, and turns them back into the metadata of a restored PVC
//! (`docs/design/restores.md#new-pvcs`).
//!
//! Any client of the repository can forge the record. Annotations can instruct Kubernetes and storage drivers, so only
//! Helm's and those that choose a kind of volume are restored.

use crate::jobs::pod::colocation::SELECTED_NODE;
use holdfast_api::reference::is_name;
use holdfast_api::restore::{RecordedSource, RecordedUser, RecordedVolume};
use holdfast_api::{Restore, drivers, names, workload};
use holdfast_protocol::chunks::ListedMetadata;
use holdfast_protocol::metadata::{BackupUser, SourceVolume, is_label_value};
use holdfast_protocol::restore::ResolvedSnapshot;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, TypedObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::Resource as _;
use kube::api::ObjectMeta;
use std::collections::BTreeMap;

const HELM_RELEASE: &str = "meta.helm.sh/release-name";
const HELM_NAMESPACE: &str = "meta.helm.sh/release-namespace";

/// What a backup of `pvc` stores about it.
pub fn record(pvc: PersistentVolumeClaim) -> SourceVolume {
    let populator = workload::populator(&pvc).map(str::to_owned);
    let spec = pvc.spec.unwrap_or_default();
    let mut annotations = pvc.metadata.annotations.unwrap_or_default();
    let provisioned = annotations.contains_key(names::STORAGE_PROVISIONER);
    let requests = spec.resources.and_then(|resources| resources.requests);

    let volume = SourceVolume {
        storage_class_name: spec.storage_class_name,
        capacity: requests.and_then(|mut requests| Some(requests.remove("storage")?.0)),
        access_modes: spec.access_modes.unwrap_or_default(),
        volume_mode: spec.volume_mode,
        provisioned,
        name: pvc.metadata.name,
        node: annotations.remove(SELECTED_NODE).filter(|name| is_name(name)),
        helm_release: annotations.remove(HELM_RELEASE).filter(|name| is_name(name)),
        populator: populator.filter(|name| is_name(name)),
        populator_selector: spec.selector == Some(populator_selector()),
        annotations: kind_annotations(&annotations),
        labels: pvc.metadata.labels.unwrap_or_default(),
    };
    volume.truncated()
}

/// Those of a PVC's annotations that choose a kind of volume. Any other could choose an existing directory.
pub fn kind_annotations(all: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut known = all.clone();
    known.retain(|key, value| {
        drivers::VOLUME_KIND_ANNOTATIONS.contains(&key.as_str()) && is_label_value(value)
    });
    known
}

/// Converts what a mover has read from a snapshot's tag.
pub fn source(found: &ResolvedSnapshot) -> RecordedSource {
    RecordedSource {
        backup_user: found.backup_user.as_deref().map(user),
        application_user: found.application_user.as_deref().map(user),
        application_access: found.application_access.clone(),
        omitted: found.omitted.clone(),
        owners: found.owners.iter().map(user).collect(),
        volume: found.volume.clone().map(|volume| RecordedVolume {
            storage_class_name: volume.storage_class_name,
            capacity: volume.capacity,
            access_modes: volume.access_modes,
            volume_mode: volume.volume_mode,
            provisioned: volume.provisioned,
            name: volume.name,
            node: volume.node,
            helm_release: volume.helm_release,
            populator: volume.populator,
            populator_selector: volume.populator_selector,
            annotations: volume.annotations,
            labels: volume.labels,
        }),
    }
}

/// Converts what a scan lists about the PVC. Returns `None` for a snapshot that another tool took.
pub fn listed(metadata: &ListedMetadata) -> Option<Box<RecordedVolume>> {
    Some(Box::new(RecordedVolume {
        capacity: Some(metadata.capacity.clone()?),
        storage_class_name: metadata.class.clone(),
        access_modes: metadata
            .modes
            .clone()
            .unwrap_or_else(|| vec!["ReadWriteOnce".to_owned()]),
        volume_mode: metadata.block.then(|| "Block".to_owned()),
        provisioned: metadata.provisioned,
        populator: metadata.populator.clone(),
        ..RecordedVolume::default()
    }))
}

fn user(user: &BackupUser) -> RecordedUser {
    RecordedUser {
        uid: user.uid.map(i64::from),
        gid: user.gid.map(i64::from),
        fs_group: user.fs_group.map(i64::from),
        supplemental_groups: user.supplemental_groups.iter().copied().map(i64::from).collect(),
    }
}

/// The metadata of a restored PVC. A copy under another name gets no labels, so that no selector or release claims it.
pub fn metadata(recorded: Option<&RecordedVolume>, namespace: &str, name: &str) -> ObjectMeta {
    let mut metadata = ObjectMeta {
        name: Some(name.to_owned()),
        namespace: Some(namespace.to_owned()),
        annotations: recorded
            .map(|recorded| kind_annotations(&recorded.annotations))
            .filter(|known| !known.is_empty()),
        ..ObjectMeta::default()
    };
    let Some(recorded) = recorded.filter(|recorded| recorded.name.as_deref() == Some(name)) else {
        return metadata;
    };

    let labels = metadata.labels.insert(recorded.labels.clone());
    labels.retain(|key, value| is_label(key, value) && !is_reserved(key, value));

    // The PVC may have been lost because it was pruned, and the next sync must not prune it again.
    labels.remove(names::APPLY_SET_LABEL);
    // Argo CD's labels stay, because selectors may need them.
    if names::ARGO_CD_LABELS.iter().any(|key| labels.contains_key(*key)) {
        let (key, value) = names::ARGO_CD_NO_PRUNE;
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.insert(key.into(), value.into());
    }

    if let Some(release) = recorded.helm_release.as_deref() {
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.insert(HELM_RELEASE.into(), release.into());
        annotations.insert(HELM_NAMESPACE.into(), namespace.into());
    }
    metadata
}

/// Gives a restored PVC the original's data source and selector. Both are immutable, so its manifest could not be applied
/// without them. The PVC must name its volume, because it would otherwise wait for the populator.
pub fn add_populator(pvc: &mut PersistentVolumeClaim, recorded: Option<&RecordedVolume>) {
    let Some(recorded) = recorded.filter(|recorded| recorded.name == pvc.metadata.name) else {
        return;
    };

    let spec = pvc.spec.get_or_insert_default();
    let populator = recorded.populator.clone().filter(|name| is_name(name));
    spec.data_source_ref = populator.map(|name| TypedObjectReference {
        api_group: Some(names::GROUP.to_owned()),
        kind: Restore::kind(&()).into_owned(),
        name,
        namespace: None,
    });
    spec.selector = recorded.populator_selector.then(populator_selector);
}

/// The selector of `docs/gitops.md#protect-an-application`, which matches no volume.
fn populator_selector() -> LabelSelector {
    LabelSelector {
        match_labels: Some([("holdfast".to_owned(), "none".to_owned())].into()),
        match_expressions: None,
    }
}

/// One invalid label would make the API server reject the PVC.
fn is_label(key: &str, value: &str) -> bool {
    let is_key = match key.split_once('/') {
        Some((prefix, name)) => is_name(prefix) && is_label_value(name),
        None => is_label_value(key),
    };
    is_key && (value.is_empty() || is_label_value(value))
}

/// Whether the label marks Holdfast's temporary volumes.
fn is_reserved(key: &str, value: &str) -> bool {
    key == names::MANAGED_BY_LABEL && value == names::MANAGED_BY
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_protocol::metadata::BackupMetadata;
    use serde_json::{from_value, json};

    #[test]
    fn only_the_original_name_gets_valid_labels_and_helms_annotations() {
        let pvc = json!({ "metadata": {
            "name": "data",
            "labels": { "app": "db", "a.io/b": "", "a/b/c": "x", "bad": "-", names::MANAGED_BY_LABEL: names::MANAGED_BY },
            "annotations": { HELM_RELEASE: "db", HELM_NAMESPACE: "old", "pv.kubernetes.io/bind-completed": "yes" },
        } });
        let recorded = from_value(json!(record(from_value(pvc).unwrap()))).unwrap();
        let restored = |name| json!(metadata(Some(&recorded), "new", name));
        assert_eq!(restored("data")["labels"], json!({ "app": "db", "a.io/b": "" }));
        assert_eq!(
            restored("data")["annotations"],
            json!({ HELM_RELEASE: "db", HELM_NAMESPACE: "new" })
        );
        assert_eq!(restored("copy"), json!({ "name": "copy", "namespace": "new" }));
    }

    #[test]
    fn oversized_metadata_keeps_the_tag_valid_and_the_short_labels() {
        let mut pvc = json!({ "metadata": {
            "labels": { "tier": "db" }, "annotations": { HELM_RELEASE: "x".repeat(5_000) },
        } });
        for n in 0..100 {
            pvc["metadata"]["labels"][format!("example.com/label-{n}")] = json!("x".repeat(63));
        }
        let mut tag = BackupMetadata::new("data", BackupUser::default());
        tag.volume = Some(record(from_value(pvc).unwrap()));
        let read = BackupMetadata::from_tags(&[tag.tag()].into()).unwrap();
        assert_eq!(read.volume.unwrap().labels["tier"], "db");
    }
}
