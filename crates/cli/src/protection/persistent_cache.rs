//! Gives a policy a persistent cache if its backups would otherwise download the same indexes many times a day
//! (`docs/design/movers.md#persistent-cache`).

use holdfast_api::SnapshotPolicySpec;
use holdfast_api::mover::{CacheMode, MoverCache};
use holdfast_api::policy::CopyMethod;
use holdfast_api::repository::Engine;
use holdfast_api::shared::RepositoryRef;
use holdfast_cache::views::cache_pvc_size;
use holdfast_quota_core::amount;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ResourceQuota};
use kube::ResourceExt as _;

use crate::client::any_object::AnyObject;
use crate::protection::schedule::is_more_than_daily;
use crate::workloads::pvc_group::{backs_up, requested_bytes};

/// Sets `spec.mover.cache.mode` if a policy with the schedule `cron` gains from it, and neither the policy nor a
/// repository sets a mode. `objects`, `quotas` and `pvcs` are those of the policy's namespace.
///
/// Returns the choice in words. `None` if there is nothing to choose.
pub fn choose(
    spec: &mut SnapshotPolicySpec,
    cron: &str,
    objects: &[&AnyObject],
    quotas: &[ResourceQuota],
    pvcs: &[PersistentVolumeClaim],
) -> Option<String> {
    if !is_more_than_daily(cron) || has_mode(spec.mover.as_ref().and_then(|mover| mover.own.cache.as_ref())) {
        return None;
    }

    let mut is_useful = false;
    for reference in spec.repository_refs() {
        let name = &reference.name;
        let found = find(objects, reference);
        let Some(repository) = found.and_then(AnyObject::repository_spec) else {
            return Some(format!(
                "none, because the engine and storage of repository {name} are unknown"
            ));
        };
        let defaults = repository.mover_defaults.as_ref();
        if has_mode(defaults.and_then(|defaults| defaults.cache.as_ref())) {
            return None;
        }

        let downloads = repository.engine == Engine::Kopia && repository.backend.storage().remote().is_some();
        if downloads && found.is_some_and(AnyObject::has_central_movers) {
            return Some(format!("none, because repository {name} uses central movers"));
        }
        is_useful |= downloads;
    }
    if !is_useful {
        return None;
    }

    if spec.copy_method == CopyMethod::Direct && spec.sources.iter().any(|source| !source.read_only) {
        return Some(
            "none, because its fsGroup would change the live volume, which has readOnly: false".to_owned(),
        );
    }
    if let Some(quota) = quotas.iter().find(|quota| limits_volumes(quota)) {
        return Some(format!(
            "none, because ResourceQuota {} limits PVCs or storage",
            quota.name_any()
        ));
    }

    let size = size(spec, objects);
    let largest = pvcs
        .iter()
        .filter(|pvc| backs_up(spec, pvc))
        .filter_map(requested_bytes)
        .max();
    if largest.is_some_and(|largest| amount::units(&size).is_ok_and(|bytes| largest < bytes)) {
        return Some(format!(
            "none, because its PVC of {size} would be larger than the volume"
        ));
    }

    let mover = spec.mover.get_or_insert_default();
    mover.own.cache.get_or_insert_default().mode = Some(CacheMode::Persistent);
    Some(format!(
        "persistent, on a PVC of {size} for each volume, so that frequent backups download little"
    ))
}

fn has_mode(cache: Option<&MoverCache>) -> bool {
    cache.is_some_and(|cache| cache.mode.is_some())
}

/// The size of each cache PVC for the policy's first repository, as a Kubernetes quantity.
pub fn size(spec: &SnapshotPolicySpec, objects: &[&AnyObject]) -> String {
    let repository = spec
        .repository_refs()
        .next()
        .and_then(|first| find(objects, first)?.repository_spec());
    let defaults = repository.and_then(|repository| repository.mover_defaults.clone());

    let settings = spec
        .mover
        .clone()
        .unwrap_or_default()
        .over(&defaults.unwrap_or_default());
    cache_pvc_size(&settings.cache.unwrap_or_default())
}

fn find<'a>(objects: &[&'a AnyObject], reference: &RepositoryRef) -> Option<&'a AnyObject> {
    let mut all = objects.iter().copied();
    all.find(|object| object.kind.name == reference.kind.as_str() && object.name_any() == reference.name)
}

/// Whether the quota limits the number or the size of PVCs, of any or of one StorageClass.
fn limits_volumes(quota: &ResourceQuota) -> bool {
    let limits = quota.spec.iter().flat_map(|spec| spec.hard.iter().flatten());
    let mut resources = limits.filter_map(|(key, _)| key.rsplit('/').next());
    resources.any(|resource| matches!(resource, "persistentvolumeclaims" | "requests.storage"))
}
