//! Gives a backup or restore Job its PVC as a device, if the PVC has `volumeMode: Block`.
//!
//! The kubelet does not apply `fsGroup` to a device. The container runtime gives it either to the container's user or to
//! its owner on the node, usually `root:disk`. The pod therefore joins that group, which needs no privilege and opens no
//! other device.

use crate::jobs::Mover;
use crate::jobs::pod::{TARGET_VOLUME, source};
use holdfast_protocol::restore::{DataCheck, Existing};
use holdfast_protocol::work::Operation;
use k8s_openapi::api::core::v1::{Container, PodSecurityContext, VolumeDevice};

/// The device's path in the container.
const DEVICE_PATH: &str = "/dev/holdfast-volume";
/// The ID of the group `disk` on most Linux distributions.
const DISK_GROUP: i64 = 6;

/// Makes a backup Job read its source as a device.
pub fn read_device(mover: &mut Mover) {
    mover.block = true;
    if let Operation::Backup { items } = &mut mover.document.operation {
        for item in items {
            DEVICE_PATH.clone_into(&mut item.read_from);
        }
    }
}

/// Whether the target of a restore can hold a user's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Device {
    /// The volume may be overwritten: it holds only an earlier attempt, or what its storage did not erase.
    New,
    /// The volume existed before the Restore.
    Existing,
}

/// Makes a restore Job write to its target as a device.
pub fn write_device(mover: &mut Mover, device: Device) {
    mover.block = true;
    if let Operation::Restore { item } = &mut mover.document.operation {
        DEVICE_PATH.clone_into(&mut item.to);

        if device == Device::New {
            item.data_check = Some(DataCheck::Skip);
            if item.options.existing == Existing::Reject {
                item.options.existing = Existing::Replace;
            }
        }
    }
}

/// Replaces the mount of the source or target with a device.
pub(crate) fn attach(container: &mut Container, pod: &mut PodSecurityContext) {
    let mounts = container.volume_mounts.get_or_insert_default();
    let data = mounts.extract_if(.., |mount| {
        matches!(mount.name.as_str(), source::VOLUME | TARGET_VOLUME)
    });
    let devices = data.map(|mount| VolumeDevice {
        name: mount.name,
        device_path: DEVICE_PATH.to_owned(),
    });
    container.volume_devices = Some(devices.collect());

    let groups = pod.supplemental_groups.get_or_insert_default();
    if !groups.contains(&DISK_GROUP) {
        groups.push(DISK_GROUP);
    }
}
