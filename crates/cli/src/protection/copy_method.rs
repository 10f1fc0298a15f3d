//! Chooses how a policy reads its PVCs, from what their storage supports.

use anyhow::{Result, ensure};
use holdfast_api::SnapshotPolicySpec;
use holdfast_api::drivers::{self, provisioner};
use holdfast_api::policy::CopyMethod;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::classes::Classes;

/// Kubernetes sets this annotation on a PVC whose in-tree volume a CSI driver has taken over.
const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";

/// A copy method, with its explanation.
#[derive(Debug)]
pub struct Choice {
    pub method: CopyMethod,
    /// What a backup reads, such as `a point-in-time VolumeSnapshot`.
    pub reads: String,
    pub is_point_in_time: bool,
}

impl Choice {
    /// What this method reads of these PVCs.
    pub fn of(method: CopyMethod, pvcs: &[&PersistentVolumeClaim]) -> Self {
        let is_file_by_file = pvcs.iter().any(|pvc| drivers::is_file_by_file(pvc, method));
        let (reads, is_point_in_time) = match method {
            CopyMethod::Direct | CopyMethod::Unknown => ("the live volume", false),
            CopyMethod::Snapshot | CopyMethod::Clone if is_file_by_file => {
                ("a copy that the driver makes file by file", false)
            }
            CopyMethod::Snapshot => ("a point-in-time VolumeSnapshot", true),
            CopyMethod::Clone => ("a clone of the volume", true),
        };
        Self {
            method,
            reads: reads.to_owned(),
            is_point_in_time,
        }
    }
}

/// `Snapshot` if that works and gives a point in time for every PVC, and else `Direct`, with an explanation.
///
/// # Errors
/// If the choice depends on VolumeSnapshotClasses that the user may not list.
pub fn choose(pvcs: &[&PersistentVolumeClaim], classes: &Classes) -> Result<Choice> {
    let policy = with_method(CopyMethod::Snapshot);
    let cause = pvcs
        .iter()
        .find_map(|pvc| obstacle(&policy, pvc, classes).or_else(|| drawback(pvc, classes)));
    if let Some(cause) = cause {
        let mut direct = Choice::of(CopyMethod::Direct, pvcs);
        direct.reads += &format!(", because {cause}");
        return Ok(direct);
    }

    ensure!(
        classes.snapshot.is_some(),
        "cannot choose how to read the volume, because you may not list VolumeSnapshotClasses. Add `--copy-method \
         snapshot` for point-in-time backups. If the storage has no snapshots, add `--copy-method direct`, with which \
         files that change during a backup can be inconsistent"
    );
    Ok(Choice::of(CopyMethod::Snapshot, pvcs))
}

fn with_method(copy_method: CopyMethod) -> SnapshotPolicySpec {
    SnapshotPolicySpec {
        copy_method,
        ..SnapshotPolicySpec::default()
    }
}

/// Why the live volume is better than a VolumeSnapshot that would work.
fn drawback(pvc: &PersistentVolumeClaim, classes: &Classes) -> Option<String> {
    let driver = provisioner(pvc);
    if drivers::is_file_by_file(pvc, CopyMethod::Snapshot) {
        return Some(format!("{driver} makes its snapshots file by file"));
    }
    let class = drivers::snapshot_class(classes.snapshot.as_ref()?, driver, None).ok()?;
    let parameter = drivers::missing_parameter(class)?;
    Some(format!("{driver} has no VolumeSnapshotClass with `{parameter}`"))
}

/// Why the policy's copy method cannot read the PVC, if that is known.
fn obstacle(policy: &SnapshotPolicySpec, pvc: &PersistentVolumeClaim, classes: &Classes) -> Option<String> {
    if matches!(policy.copy_method, CopyMethod::Direct | CopyMethod::Unknown) {
        return None;
    }
    if let Some(cause) = copy_class(policy, pvc).and_then(|class| class_obstacle(class, classes)) {
        return Some(cause);
    }

    let (name, driver) = (pvc.name_any(), provisioner(pvc));
    if pvc.annotations().contains_key(MIGRATED_TO) {
        return Some(format!(
            "Kubernetes cannot copy the migrated volume of PVC {name}"
        ));
    }
    let (CopyMethod::Snapshot, Some(all)) = (policy.copy_method, &classes.snapshot) else {
        return (!may_be_csi(pvc)).then(|| "not every PVC was provisioned by a CSI driver".to_owned());
    };
    if driver.is_empty() && !all.is_empty() {
        return Some(format!(
            "PVC {name} was not provisioned dynamically (if it has a CSI volume with snapshots, use `protect \
             --copy-method snapshot`)"
        ));
    }

    let lacks = drivers::snapshot_class(all, driver, policy.volume_snapshot_class_name.as_deref()).err()?;
    Some(format!("the storage of PVC {name} has {lacks}"))
}

/// The StorageClass of the PVC's temporary copy.
pub fn copy_class<'a>(policy: &'a SnapshotPolicySpec, pvc: &'a PersistentVolumeClaim) -> Option<&'a str> {
    let chosen = policy
        .staging
        .as_ref()
        .and_then(|staging| staging.storage_class_name.as_deref());
    let own = pvc
        .spec
        .as_ref()
        .and_then(|spec| spec.storage_class_name.as_deref());
    chosen.or(own).filter(|name| !name.is_empty())
}

/// Why no temporary copy can be made in this StorageClass.
fn class_obstacle(name: &str, classes: &Classes) -> Option<String> {
    let Some(class) = classes.get(Some(name)) else {
        return classes
            .lacks(name)
            .then(|| format!("StorageClass {name} does not exist"));
    };
    if class.provisioner.starts_with("kubernetes.io/") {
        return Some(format!(
            "Kubernetes cannot copy the in-tree or migrated volumes of StorageClass {name}"
        ));
    }
    class.shared_directory.clone().or(class.unusable_copy.clone())
}

/// Whether the policy's copy method can read the PVCs. True if that depends on classes that the user may not list.
pub fn can_read(policy: &SnapshotPolicySpec, pvcs: &[&PersistentVolumeClaim], classes: &Classes) -> bool {
    pvcs.iter().all(|pvc| obstacle(policy, pvc, classes).is_none())
}

/// Like [`can_read`], for a policy that sets no classes.
pub fn may_work(method: CopyMethod, pvcs: &[&PersistentVolumeClaim], classes: &Classes) -> bool {
    can_read(&with_method(method), pvcs, classes)
}

/// Whether a CSI driver may have provisioned the PVC. Its name has no slash, unlike that of most other provisioners.
pub fn may_be_csi(pvc: &PersistentVolumeClaim) -> bool {
    !provisioner(pvc).is_empty() && !provisioner(pvc).contains('/')
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::names::STORAGE_PROVISIONER;
    use kube::api::DynamicObject;
    use serde_json::{from_value, json};

    const DEFAULT_CLASS: &str = "snapshot.storage.kubernetes.io/is-default-class";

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
            let classes = Classes {
                storage: None,
                snapshot: Some(classes),
            };
            assert_eq!(choose(&[&pvc], &classes).unwrap().method, expected, "{classes:?}");
        }
        let error = choose(&[&pvc], &Classes::default()).unwrap_err().to_string();
        assert!(error.contains("--copy-method snapshot"), "{error}");
        let without_driver = PersistentVolumeClaim::default();
        assert_eq!(
            choose(&[&without_driver], &Classes::default()).unwrap().method,
            CopyMethod::Direct
        );
    }
}
