//! Warns about the policies whose VolumeSnapshotClass does more than take a snapshot, as Longhorn's do by default.

use holdfast_api::policy::CopyMethod;
use holdfast_api::{SnapshotPolicy, drivers};
use holdfast_core::reasons::Reason;
use kube::ResourceExt as _;

use crate::client::object_name::ObjectName;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::remedies::kubectl;
use crate::diagnosis::{Finding, Severity};
use crate::workloads::pvc_group::backs_up;

pub fn finding(inventory: &Inventory, policy: &SnapshotPolicy) -> Option<Finding> {
    let spec = &policy.spec;
    let all = inventory.classes.snapshot.as_ref()?;
    if spec.copy_method != CopyMethod::Snapshot {
        return None;
    }

    let neighbors = inventory
        .pvcs
        .iter()
        .filter(|pvc| pvc.metadata.namespace == policy.metadata.namespace);
    let (class, parameter) = neighbors.filter(|pvc| backs_up(spec, pvc)).find_map(|pvc| {
        let wanted = spec.volume_snapshot_class_name.as_deref();
        let class = drivers::snapshot_class(all, drivers::provisioner(pvc), wanted).ok()?;
        Some((class.name_any(), drivers::missing_parameter(class)?))
    })?;

    let object = ObjectName::of(policy);
    let message = format!(
        "VolumeSnapshotClass {class} lacks the parameter `{parameter}`, so each backup also makes the driver's own \
         backup, and leaves a snapshot until the volume can have no more."
    );
    let edit = kubectl::edit(
        &object,
        "then remove any volumeSnapshotClassName, or else set copyMethod: Direct",
    );
    Some(
        Finding::new(
            Severity::Warning,
            &object,
            Reason::SnapshotClassUnsuitable,
            &message,
        )
        .explain(["Have an administrator add a class with it."])
        .with([edit]),
    )
}
