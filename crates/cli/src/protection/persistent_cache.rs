//! Gives a policy a persistent cache if its backups would otherwise download the same indexes many times a day, or the
//! indexes of every namespace (`docs/design/movers.md#persistent-cache`).

use holdfast_api::SnapshotPolicySpec;
use holdfast_api::mover::{CacheMode, MoverCache};
use holdfast_api::policy::CopyMethod;
use holdfast_api::repository::Engine;
use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_cache::views::cache_pvc_size;
use holdfast_quota_core::amount;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ResourceQuota};
use kube::ResourceExt as _;

use crate::client::any_object::AnyObject;
use crate::protection::schedule::is_more_than_daily;
use crate::workloads::pvc_group::{backs_up, requested_bytes};

/// Sets `spec.mover.cache.mode` if a policy gains from it, because `cron` runs more often than daily or a repository is
/// shared, and neither the policy nor a repository sets a mode. `objects`, `quotas` and `pvcs` are those of its namespace.
///
/// Returns the choice in words. `None` if there is nothing to choose.
pub fn choose(
    spec: &mut SnapshotPolicySpec,
    cron: &str,
    objects: &[&AnyObject],
    quotas: &[ResourceQuota],
    pvcs: &[PersistentVolumeClaim],
) -> Option<String> {
    let is_frequent = is_more_than_daily(cron);
    let is_costly = |to: &RepositoryRef| is_frequent || to.kind == RepositoryKind::ClusterRepository;
    let own_cache = spec.mover.as_ref().and_then(|mover| mover.own.cache.as_ref());
    if !spec.repository_refs().any(is_costly) || has_mode(own_cache) {
        return None;
    }

    let mut is_useful = false;
    for reference in spec.repository_refs() {
        let name = &reference.name;
        let found = find(objects, reference);
        let Some(repository) = found.and_then(AnyObject::repository_spec) else {
            return Some(format!(
                "not chosen, because the engine and storage of repository {name} are unknown. An administrator can set \
                 spec.moverDefaults.cache.mode on the repository"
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
        is_useful |= downloads && is_costly(reference);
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
    let volumes: Vec<_> = pvcs.iter().filter(|pvc| backs_up(spec, pvc)).collect();
    let largest = volumes.iter().copied().filter_map(requested_bytes).max();
    if largest.is_some_and(|largest| amount::units(&size).is_ok_and(|bytes| largest < bytes)) {
        return Some(format!(
            "none, because its PVC of {size} would be larger than the volume"
        ));
    }

    let mover = spec.mover.get_or_insert_default();
    mover.own.cache.get_or_insert_default().mode = Some(CacheMode::Persistent);

    let total = amount::rounded_bytes(total_bytes(spec, objects, volumes.len()));
    Some(format!(
        "persistent, on a PVC of {size} for each volume ({total} in all), so that backups download little"
    ))
}

fn has_mode(cache: Option<&MoverCache>) -> bool {
    cache.is_some_and(|cache| cache.mode.is_some())
}

/// The size of each cache PVC for the policy's first repository, as a Kubernetes quantity.
fn size(spec: &SnapshotPolicySpec, objects: &[&AnyObject]) -> String {
    let first = spec
        .repository_refs()
        .next()
        .and_then(|first| find(objects, first));
    cache_pvc_size(&settings(spec, first))
}

/// The total requested size, in bytes, of the cache PVCs of a policy that backs up `volumes` PVCs. Each of those PVCs gets
/// one cache PVC for each Kopia repository.
pub fn total_bytes(spec: &SnapshotPolicySpec, objects: &[&AnyObject], volumes: usize) -> i64 {
    let repositories = spec.repository_refs().filter_map(|to| find(objects, to));
    let per_volume = repositories
        .filter(|found| {
            found
                .repository_spec()
                .is_some_and(|spec| spec.engine == Engine::Kopia)
        })
        .filter(|found| !found.has_central_movers())
        .map(|found| settings(spec, Some(found)))
        .filter(|cache| cache.mode == Some(CacheMode::Persistent))
        .flat_map(|cache| amount::units(&cache_pvc_size(&cache)))
        .fold(0, i64::saturating_add);
    per_volume.saturating_mul(volumes.try_into().unwrap_or(i64::MAX))
}

/// The policy's cache settings, with the defaults of `repository`.
fn settings(spec: &SnapshotPolicySpec, repository: Option<&AnyObject>) -> MoverCache {
    let defaults = repository.and_then(|found| found.repository_spec()?.mover_defaults.clone());
    let mover = spec.mover.clone().unwrap_or_default();
    mover
        .over(&defaults.unwrap_or_default())
        .cache
        .unwrap_or_default()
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
