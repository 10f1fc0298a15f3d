//! Sizes kopia's local cache in a backup or restore pod and defines the volume that stores it.
//!
//! The cache limits always fit the volume, because the kubelet evicts a pod that exceeds an `emptyDir` size
//! limit.

use crate::cache::views::cache_pvc_size;
use crate::jobs::{Mover, short_hash};
use holdfast_api::mover::{CacheMode, MoverCache};
use holdfast_api::names;
use holdfast_core::jobs::with_hash;
pub(crate) use holdfast_protocol::CACHE_VOLUME as VOLUME;
use holdfast_protocol::work::{CacheSizes, Operation};
use holdfast_quota_core::amount;
use k8s_openapi::api::core::v1::{PersistentVolumeClaimSpec, Volume, VolumeResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde_json::json;

const MIB: u64 = 1024 * 1024;

/// Returns the `[soft, hard]` cache limits in MiB. The hard limit is twice the soft limit, reduced to fit the
/// volume.
#[must_use]
pub fn sizes(cache: &MoverCache) -> CacheSizes {
    let default = CacheSizes::default();
    let soft = [
        cache.content_mib().unwrap_or(default.contents[0]),
        cache.metadata_mib().unwrap_or(default.metadata[0]),
    ]
    .map(u64::from);

    let total = (2 * soft.iter().sum::<u64>()).max(1);
    let available = capacity(cache).map_or(total, |bytes| {
        (bytes / MIB * CacheSizes::USABLE_PERCENT / 100).min(total)
    });

    let [contents, metadata] = soft.map(|soft| {
        let hard = (2 * soft * available / total).max(1);
        [soft.min(hard), hard].map(|mib| u32::try_from(mib).unwrap_or(u32::MAX))
    });
    CacheSizes { contents, metadata }
}

/// Whether the cache asks for a PVC instead of an `emptyDir`.
pub(crate) fn is_on_pvc(cache: &MoverCache) -> bool {
    cache.mode == Some(CacheMode::Persistent) || cache.storage_class_name.is_some()
}

/// The volume capacity in bytes.
fn capacity(cache: &MoverCache) -> Option<u64> {
    let units = amount::units(cache.capacity.as_deref()?).ok()?;
    u64::try_from(units).ok()
}

/// Returns an `emptyDir` volume, or a generic ephemeral volume if a StorageClass is set.
fn volume(cache: &MoverCache) -> Volume {
    match &cache.storage_class_name {
        None => empty_dir(cache.capacity.clone()),
        Some(class) => ephemeral(cache_pvc_size(cache), Some(class.clone())),
    }
}

/// An `emptyDir` volume without a name.
#[must_use]
pub fn empty_dir(size_limit: Option<String>) -> Volume {
    let mut volume = Volume::default();
    volume.empty_dir.get_or_insert_default().size_limit = size_limit.map(Quantity);
    volume
}

/// A generic ephemeral volume without a name. Kubernetes deletes its PVC with the pod.
#[must_use]
pub fn ephemeral(size: String, class: Option<String>) -> Volume {
    let mut volume = Volume::default();
    let template = &mut volume.ephemeral.get_or_insert_default().volume_claim_template;
    let template = template.get_or_insert_default();
    template.spec = claim(size, class);
    // Other backup tools exclude Holdfast's objects by this label (`docs/velero.md#what-velero-must-exclude`).
    template.metadata.get_or_insert_default().labels =
        Some([(names::MANAGED_BY_LABEL.to_owned(), names::MANAGED_BY.to_owned())].into());
    volume
}

fn claim(size: String, storage_class_name: Option<String>) -> PersistentVolumeClaimSpec {
    PersistentVolumeClaimSpec {
        access_modes: Some(vec!["ReadWriteOnce".into()]),
        storage_class_name,
        resources: Some(VolumeResourceRequirements {
            requests: Some([("storage".into(), Quantity(size))].into()),
            limits: None,
        }),
        ..PersistentVolumeClaimSpec::default()
    }
}

pub(super) fn pvc_spec(cache: &MoverCache) -> PersistentVolumeClaimSpec {
    claim(cache_pvc_size(cache), cache.storage_class_name.clone())
}

/// The name of the persistent cache PVC, if the mover uses one: `holdfast-cache-<owner>-<purpose>-<settings>`.
///
/// - `<owner>` is the name of the SnapshotPolicy or Maintenance, truncated if necessary.
/// - `<purpose>` is a hash of that object's UID, the repository's ID and the path that is backed up.
/// - `<settings>` is a hash of the mover's user and privileges, and of the PVC's spec. A change of these needs a new PVC.
pub(super) fn pvc_name(mover: &Mover) -> Option<String> {
    let cache = mover.cache().filter(|c| c.mode == Some(CacheMode::Persistent))?;
    let owner = mover.cache_owner.as_ref()?;
    let source_path = if let Operation::Backup { items } = &mover.document.operation {
        items.first().map(|item| &item.source.path)
    } else {
        None
    };

    // The sources of a policy are backed up concurrently, possibly on different nodes.
    let purpose = json!([owner.uid, mover.repository.unique_id(), source_path]);
    let settings = json!([mover.settings.user(), mover.privileged, pvc_spec(cache)]);
    let hashes = [purpose, settings].map(|inputs| short_hash(&inputs.to_string()));

    let prefix = format!("{}{}", names::CACHE_PREFIX, owner.key.name);
    Some(with_hash(&prefix, &hashes.join("-")))
}

/// Whether the cache PVC named `new` replaces the one named `old`. It does if the names differ only in their last part,
/// the `<settings>` hash of [`pvc_name`].
pub(super) fn replaces(new: &str, old: &str) -> bool {
    let [new_purpose, old_purpose] = [new, old].map(|name| name.rsplit_once('-').map(|(purpose, _)| purpose));
    new != old && new_purpose == old_purpose
}

/// Returns the mover's persistent cache PVC, or else an ephemeral volume.
pub(crate) fn pod_volume(mover: &Mover, cache: &MoverCache) -> Volume {
    pvc_name(mover).map_or_else(|| volume(cache), |name| crate::jobs::pod::pvc(&name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn read(cache: Value) -> MoverCache {
        serde_json::from_value(cache).unwrap()
    }

    #[test]
    fn cache_limits_follow_the_spec_and_fit_the_volume() {
        for (spec, contents, metadata) in [
            (json!({}), [128, 256], [512, 1024]),
            (json!({ "contentCacheSizeMb": 512 }), [512, 1024], [512, 1024]),
            (json!({ "metadataCacheSizeMb": 1024 }), [128, 256], [1024, 2048]),
            (json!({ "capacity": "100Gi" }), [128, 256], [512, 1024]),
            (json!({ "capacity": "1Gi" }), [128, 184], [512, 736]),
            (
                json!({ "capacity": "200Mi", "contentCacheSizeMb": 512 }),
                [90, 90],
                [90, 90],
            ),
            (json!({ "capacity": "1" }), [1, 1], [1, 1]),
        ] {
            let sizes = sizes(&read(spec.clone()));
            assert_eq!((sizes.contents, sizes.metadata), (contents, metadata), "{spec}");
        }
    }

    #[test]
    fn storage_class_selects_an_ephemeral_volume() {
        let volume = |cache: &MoverCache| json!(volume(cache));
        assert_eq!(volume(&read(json!({})))["emptyDir"], json!({}));
        let limited = volume(&read(json!({ "capacity": "2Gi" })));
        assert_eq!(limited["emptyDir"], json!({ "sizeLimit": "2Gi" }));
        for (spec, size) in [
            (json!({ "storageClassName": "fast" }), "3471Mi"),
            (json!({ "storageClassName": "fast", "capacity": "2Gi" }), "2Gi"),
        ] {
            let ephemeral = volume(&read(spec));
            let claim = &ephemeral["ephemeral"]["volumeClaimTemplate"]["spec"];
            assert_eq!(claim["storageClassName"], "fast");
            assert_eq!(claim["resources"]["requests"]["storage"], size);
        }
    }
}
