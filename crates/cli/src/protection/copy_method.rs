//! Chooses how a policy reads its PVCs, from what their storage supports.

use anyhow::{Result, ensure};
use holdfast_api::SnapshotPolicySpec;
use holdfast_api::names::STORAGE_PROVISIONER;
use holdfast_api::policy::CopyMethod;
use http::StatusCode;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use kube::{Api, ResourceExt as _};

use crate::client::connect::{self, Connection, RequestInfo};
use crate::client::objects;

const DEFAULT_CLASS: &str = "snapshot.storage.kubernetes.io/is-default-class";

/// A copy method, with its explanation.
#[derive(Debug)]
pub struct Choice {
    pub method: CopyMethod,
    /// What a backup reads, such as `a point-in-time VolumeSnapshot`.
    pub reads: String,
}

/// `Snapshot` if the operator will find a VolumeSnapshotClass for every PVC, and else `Direct`, with an explanation.
/// `classes` is `None` if the user may not list them.
///
/// # Errors
/// If the choice depends on classes that the user may not list.
pub fn choose(pvcs: &[&PersistentVolumeClaim], classes: Option<&[DynamicObject]>) -> Result<Choice> {
    ensure!(
        classes.is_some() || !pvcs.iter().all(|pvc| may_be_csi(pvc)),
        "cannot choose how to read the volume, because you may not list VolumeSnapshotClasses. Add `--copy-method \
         snapshot` for point-in-time backups. If the storage has no snapshots, add `--copy-method direct`, with which \
         files that change during a backup can be inconsistent"
    );
    let Some(classes) = classes else {
        return Ok(direct("not every PVC was provisioned by a CSI driver"));
    };

    for pvc in pvcs {
        let driver = pvc
            .annotations()
            .get(STORAGE_PROVISIONER)
            .map_or("", String::as_str);
        if driver.is_empty() && !classes.is_empty() {
            let why = format!(
                "PVC {} was not provisioned dynamically (if it has a CSI volume with snapshots, use `protect \
                 --copy-method snapshot`)",
                pvc.name_any()
            );
            return Ok(direct(&why));
        }

        let of_driver: Vec<_> = classes
            .iter()
            .filter(|class| class.data["driver"] == driver)
            .collect();
        let defaults = of_driver.iter().filter(|class| is_default(class));

        if of_driver.is_empty() {
            let why = format!("the storage of PVC {} has no VolumeSnapshotClass", pvc.name_any());
            return Ok(direct(&why));
        }
        if of_driver.len() > 1 && defaults.count() != 1 {
            let why = format!("no single VolumeSnapshotClass is the default of {driver}");
            return Ok(direct(&why));
        }
    }

    Ok(Choice {
        method: CopyMethod::Snapshot,
        reads: "a point-in-time VolumeSnapshot".to_owned(),
    })
}

fn direct(why: &str) -> Choice {
    Choice {
        method: CopyMethod::Direct,
        reads: format!("the live volume, because {why}"),
    }
}

fn is_default(class: &DynamicObject) -> bool {
    class
        .annotations()
        .get(DEFAULT_CLASS)
        .is_some_and(|value| value == "true")
}

/// Whether the policy's copy method can read the PVCs. True if that depends on classes that the user may not list.
pub fn can_read(
    policy: &SnapshotPolicySpec,
    pvcs: &[&PersistentVolumeClaim],
    classes: Option<&[DynamicObject]>,
) -> bool {
    match policy.copy_method {
        CopyMethod::Direct | CopyMethod::Unknown => true,
        CopyMethod::Clone => pvcs.iter().all(|pvc| may_be_csi(pvc)),
        CopyMethod::Snapshot => {
            let mut usable = classes.map(<[_]>::to_vec);
            if let Some(usable) = &mut usable
                && let Some(name) = &policy.volume_snapshot_class_name
            {
                usable.retain(|class| class.name_any() == *name);
            }
            may_have_snapshots(pvcs, usable.as_deref())
        }
    }
}

/// False only if the storage of one of the PVCs is known to have no usable VolumeSnapshotClass.
pub fn may_have_snapshots(pvcs: &[&PersistentVolumeClaim], classes: Option<&[DynamicObject]>) -> bool {
    !choose(pvcs, classes).is_ok_and(|choice| choice.method == CopyMethod::Direct)
}

/// Whether a CSI driver may have provisioned the PVC. Its name has no slash, unlike that of most other provisioners.
pub fn may_be_csi(pvc: &PersistentVolumeClaim) -> bool {
    let provisioner = pvc.annotations().get(STORAGE_PROVISIONER);
    provisioner.is_some_and(|name| !name.contains('/'))
}

/// Lists the VolumeSnapshotClasses. Returns `None` if the user may not.
pub async fn snapshot_classes(connection: &Connection) -> Result<Option<Vec<DynamicObject>>> {
    let kind = GroupVersionKind::gvk("snapshot.storage.k8s.io", "v1", "VolumeSnapshotClass");
    let resource = ApiResource::from_gvk_with_plural(&kind, "volumesnapshotclasses");
    let api = Api::<DynamicObject>::all_with(connection.client.clone(), &resource);

    Ok(match connect::list(&api).await {
        Ok(classes) => Some(classes),
        // The CRD is not installed.
        Err(kube::Error::Api(status)) if status.code == StatusCode::NOT_FOUND => Some(Vec::new()),
        Err(error) if RequestInfo::forbidden(&error) => None,
        Err(error) => return Err(objects::failed("list", &resource.plural, None, error)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn snapshots_are_chosen_only_if_the_operator_finds_a_class() {
        let pvc: PersistentVolumeClaim =
            from_value(json!({ "metadata": { "name": "a", "annotations": { STORAGE_PROVISIONER: "csi" } } }))
                .unwrap();
        let class = |driver: &str, default: &str| -> DynamicObject {
            from_value(json!({ "driver": driver, "metadata": { "annotations": { DEFAULT_CLASS: default } } }))
                .unwrap()
        };
        for (classes, expected) in [
            (vec![], CopyMethod::Direct),
            (vec![class("other", "true")], CopyMethod::Direct),
            (vec![class("csi", "")], CopyMethod::Snapshot),
            (vec![class("csi", ""), class("csi", "")], CopyMethod::Direct),
            (vec![class("csi", ""), class("csi", "true")], CopyMethod::Snapshot),
        ] {
            assert_eq!(
                choose(&[&pvc], Some(classes.as_slice())).unwrap().method,
                expected,
                "{classes:?}"
            );
        }
        let error = choose(&[&pvc], None).unwrap_err().to_string();
        assert!(error.contains("--copy-method snapshot"), "{error}");
        let without_driver = PersistentVolumeClaim::default();
        assert_eq!(
            choose(&[&without_driver], None).unwrap().method,
            CopyMethod::Direct
        );
    }
}
