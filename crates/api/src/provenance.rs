//! Reads from a PVC and its PersistentVolume where their data began (`docs/design/history.md#what-is-recorded`).

use crate::{names, workload};
use holdfast_core::history::{Lineage, Provenance};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;

/// The provenance of a PVC, from its annotation, that of its `volume`, or else its spec. An annotation counts only if it
/// has the UID of its object, so a copied manifest inherits nothing. Only the operator can pass the `volume`.
#[must_use]
pub fn of(pvc: &PersistentVolumeClaim, volume: Option<&PersistentVolume>) -> Provenance {
    let pvc_uid = pvc.uid().unwrap_or_default();
    let volume_uid = volume.and_then(|volume| volume.uid());
    let on_pvc = annotation(pvc).filter(|record| record.pvc_uid == pvc_uid);
    let on_volume = volume
        .and_then(annotation)
        .filter(|record| record.volume_uid == volume_uid);

    match on_pvc.or(on_volume) {
        Some(record) => Provenance {
            pvc_uid,
            volume_uid: volume_uid.or(record.volume_uid),
            ..record
        },
        None if is_filled_by_restore(pvc) => Provenance {
            pvc_uid,
            volume_uid,
            ..Provenance::default()
        },
        None => Provenance {
            is_preexisting: may_have_begun_with_data(pvc),
            ..of_empty(pvc, volume)
        },
    }
}

/// The provenance of a volume that starts a lineage.
#[must_use]
pub fn of_empty(pvc: &PersistentVolumeClaim, volume: Option<&PersistentVolume>) -> Provenance {
    let pvc_uid = pvc.uid().unwrap_or_default();
    let volume_uid = volume.and_then(|volume| volume.uid());
    let lineage = Lineage {
        id: volume_uid.as_ref().unwrap_or(&pvc_uid).clone(),
        began_at: pvc.creation_timestamp().map(|time| time.0).unwrap_or_default(),
    };

    Provenance {
        pvc_uid,
        volume_uid,
        lineage: Some(lineage),
        ..Provenance::default()
    }
}

/// The value of `spec.volumeName`.
#[must_use]
pub fn volume_name(pvc: &PersistentVolumeClaim) -> Option<&str> {
    pvc.spec.as_ref()?.volume_name.as_deref()
}

fn annotation<K: kube::Resource>(object: &K) -> Option<Provenance> {
    Provenance::parse(object.annotations().get(names::PROVENANCE)?)
}

/// Whether a Restore provides the volume, and records its lineage when it completes.
fn is_filled_by_restore(pvc: &PersistentVolumeClaim) -> bool {
    let names_restore = workload::populator(pvc).is_some() || workload::created_by_restore(pvc).is_some();

    // Some provisioners ignore a populator, and a manifest can be a copy of a restored PVC.
    names_restore && !workload::was_provisioned_directly(pvc)
}

/// Whether the volume existed before the PVC, or has a data source other than a Restore, such as a VolumeSnapshot.
fn may_have_begun_with_data(pvc: &PersistentVolumeClaim) -> bool {
    let is_existing_volume = volume_name(pvc).is_some() && !workload::was_provisioned_directly(pvc);
    let has_data_source = pvc.spec.iter().any(|spec| spec.data_source_ref.is_some());

    is_existing_volume || (has_data_source && workload::populator(pvc).is_none())
}
