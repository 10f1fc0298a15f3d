//! Gives a policy a persistent cache if its backups would otherwise download the same indexes many times a day, or the
//! indexes of every namespace (`docs/design/movers.md#persistent-cache`).

use holdfast_api::SnapshotPolicySpec;
use holdfast_api::listing::{RepositoryCache, UsableRepository};
use holdfast_api::mover::{CacheMode, MoverCache, MoverDefaults};
use holdfast_api::policy::CopyMethod;
use holdfast_api::repository::Engine;
use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_cache::views::cache_pvc_size;
use holdfast_quota_core::amount;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ResourceQuota};
use kube::ResourceExt as _;

use crate::client::any_object::AnyObject;
use crate::protection::classes::Classes;
use crate::protection::schedule::is_more_than_daily;
use crate::workloads::pvc_group::{backs_up, requested_bytes};

/// What the user can learn about the repositories of a namespace.
pub struct KnownRepositories<'a> {
    /// The objects that the user may read.
    pub objects: Vec<&'a AnyObject>,
    /// The operator's record of the ClusterRepositories, if the user may not read them.
    pub recorded: Option<&'a [UsableRepository]>,
}

/// A repository, as far as it concerns the cache.
struct Found {
    cache: RepositoryCache,
    has_central_movers: bool,
}

impl KnownRepositories<'_> {
    fn find(&self, reference: &RepositoryRef) -> Option<Found> {
        let RepositoryRef { kind, name, .. } = reference;
        let mut objects = self.objects.iter();
        if let Some(object) =
            objects.find(|object| object.kind.name == kind.as_str() && object.name_any() == *name)
        {
            return Some(Found {
                cache: RepositoryCache::from(object.repository_spec()?),
                has_central_movers: object.has_central_movers(),
            });
        }

        let mut recorded = self.recorded?.iter();
        let usable =
            recorded.find(|usable| *kind == RepositoryKind::ClusterRepository && usable.name == *name)?;
        Some(Found {
            cache: usable.cache.clone(),
            has_central_movers: usable.central_movers,
        })
    }
}

/// Sets `spec.mover.cache.mode` if a policy gains from it, because `cron` runs more often than daily or a repository is
/// shared, and neither the policy nor a repository sets a mode. `quotas` and `pvcs` are those of its namespace.
///
/// Returns the choice in words. `None` if there is nothing to choose, or if a repository is unknown.
pub fn choose(
    spec: &mut SnapshotPolicySpec,
    cron: &str,
    repositories: &KnownRepositories<'_>,
    quotas: &[ResourceQuota],
    pvcs: &[PersistentVolumeClaim],
    classes: &Classes,
) -> Option<String> {
    let is_frequent = is_more_than_daily(cron);
    let is_costly = |to: &RepositoryRef| is_frequent || to.kind == RepositoryKind::ClusterRepository;
    let own_cache = spec.mover.as_ref().and_then(|mover| mover.own.cache.as_ref());
    if !spec.repository_refs().any(is_costly) || own_cache.is_some_and(|cache| cache.mode.is_some()) {
        return None;
    }

    let mut is_useful = false;
    let mut shared = None;
    for reference in spec.repository_refs() {
        let Found {
            cache,
            has_central_movers,
        } = repositories.find(reference)?;
        if cache.defaults.mode.is_some() {
            return None;
        }

        let downloads = cache.engine == Engine::Kopia && cache.remote;
        if downloads && has_central_movers {
            let name = &reference.name;
            return Some(format!("none, because repository {name} uses central movers"));
        }
        is_useful |= downloads && is_costly(reference);
        let class = settings(spec, cache.defaults).storage_class_name;
        shared = shared.or_else(|| classes.shared_directory(class.as_deref()));
    }
    if !is_useful {
        return None;
    }

    if let Some(cause) = shared {
        return Some(format!("none, because {cause}"));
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

    let bytes = size_bytes(spec, repositories)?;
    let size = amount::rounded_bytes(bytes);
    let volumes: Vec<_> = pvcs.iter().filter(|pvc| backs_up(spec, pvc)).collect();
    let largest = volumes.iter().copied().filter_map(requested_bytes).max();
    if largest.is_some_and(|largest| largest < bytes) {
        return Some(format!(
            "none, because its PVC of {size} would be larger than the volume"
        ));
    }

    let mover = spec.mover.get_or_insert_default();
    mover.own.cache.get_or_insert_default().mode = Some(CacheMode::Persistent);

    let total = amount::rounded_bytes(total_bytes(spec, repositories, volumes.len()));
    Some(format!(
        "persistent, on a PVC of {size} for each volume ({total} in all), so that backups download little"
    ))
}

/// The storage request of one cache PVC, in bytes, with the cache defaults of the policy's first repository. Returns `None` if
/// `cache.capacity` is not a valid Kubernetes quantity.
fn size_bytes(spec: &SnapshotPolicySpec, repositories: &KnownRepositories<'_>) -> Option<i64> {
    let first = spec.repository_refs().find_map(|to| repositories.find(to));
    let defaults = first.map(|found| found.cache.defaults).unwrap_or_default();
    amount::units(&cache_pvc_size(&settings(spec, defaults))).ok()
}

/// The total requested size, in bytes, of the cache PVCs of a policy that backs up `volumes` PVCs. Each of those PVCs gets
/// one cache PVC for each Kopia repository.
pub fn total_bytes(spec: &SnapshotPolicySpec, repositories: &KnownRepositories<'_>, volumes: usize) -> i64 {
    let per_volume = spec
        .repository_refs()
        .filter_map(|to| repositories.find(to))
        .filter(|found| found.cache.engine == Engine::Kopia && !found.has_central_movers)
        .map(|found| settings(spec, found.cache.defaults))
        .filter(|cache| cache.mode == Some(CacheMode::Persistent))
        .flat_map(|cache| amount::units(&cache_pvc_size(&cache)))
        .fold(0, i64::saturating_add);
    per_volume.saturating_mul(volumes.try_into().unwrap_or(i64::MAX))
}

/// The policy's cache settings, with the `defaults` of a repository.
fn settings(spec: &SnapshotPolicySpec, defaults: MoverCache) -> MoverCache {
    let defaults = MoverDefaults {
        cache: Some(defaults),
        ..MoverDefaults::default()
    };
    let mover = spec.mover.clone().unwrap_or_default();
    mover.over(&defaults).cache.unwrap_or_default()
}

/// Whether the quota limits the number or the size of PVCs, of any or of one StorageClass.
fn limits_volumes(quota: &ResourceQuota) -> bool {
    let limits = quota.spec.iter().flat_map(|spec| spec.hard.iter().flatten());
    let mut resources = limits.filter_map(|(key, _)| key.rsplit('/').next());
    resources.any(|resource| matches!(resource, "persistentvolumeclaims" | "requests.storage"))
}
