//! Decides why no retention rule will ever remove a backup, and publishes that in its Snapshot's `status.unmanaged`
//! (`docs/design/retention.md#unmanaged-backups`).
//!
//! Only the operator can decide this, because a policy in any namespace can have the backup's identity. A decision reads
//! the cache's indexes, and for a PVC that was accepted as gone also that PVC's newest Snapshots.

use crate::cache::health::facts;
use crate::cache::history::LiveObjects;
use crate::cache::keys::{self, ObjectKey, QueueKey};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, CachedNamespace, retention};
use crate::context::{Context, Error};
use crate::identity;
use crate::repository_state::storage::Address;
use crate::repository_state::{adoption, snapshot_status};
use holdfast_api::SnapshotPolicy;
use holdfast_api::shared::AdoptionMode;
use holdfast_api::snapshot::UnmanagedCause;
use holdfast_core::history::Origin;
use holdfast_core::identity::SourceIdentity;
use std::sync::Arc;

/// Brings `status.unmanaged` and `status.discovered.clusterReplaced` up to date. Health and the plugin read the latter,
/// because a tenant may not read a ClusterRepository. Returns whether the Snapshot was changed.
///
/// # Errors
/// Fails if the status cannot be written.
pub async fn publish(ctx: &Context, view: &SnapshotView) -> Result<bool, Error> {
    let cause = cause(&ctx.cache, view);
    let repository = view
        .recorded_repository()
        .and_then(|key| ctx.cache.repository(&key));
    let cluster = view.discovered().and_then(|found| found.other_cluster.as_ref());
    let is_replaced = repository
        .zip(cluster)
        .is_some_and(|(found, id)| found.replaces(id));

    let is_current = cause == view.unmanaged() && is_replaced == view.is_of_replaced_cluster();
    // The objects of a terminating namespace disappear in any order.
    if is_current || ctx.cache.namespace(&view.key().namespace) == CachedNamespace::Terminating {
        return Ok(false);
    }

    snapshot_status::update(ctx, view, |status| {
        status.unmanaged = cause;
        if let Some(discovered) = &mut status.discovered {
            discovered.cluster_replaced = is_replaced;
        }
    })
    .await?;
    Ok(true)
}

/// Why the backup is unmanaged. `None` if a policy manages it or has yet to adopt it, or if the Snapshot has no backup.
#[must_use]
pub fn cause(cache: &Cache, view: &SnapshotView) -> Option<UnmanagedCause> {
    let address = Address::of(view)?;
    if !view.is_discovered() && !retention::counts(view) {
        return None;
    }

    let owner = address.owner(cache);
    let is_managed = if view.is_discovered() {
        let queue = QueueKey::Physical(address.unique_id.to_owned());
        !cache.references(&queue, view.snapshot_id()?).is_empty()
    } else {
        owner
            .as_ref()
            .is_some_and(|owner| keeps_its_policy(cache, view, &address, owner))
    };
    if is_managed {
        return None;
    }
    let Some(repository) = owner.filter(|owner| !owner.has_lost_storage()) else {
        return Some(UnmanagedCause::RepositoryGone);
    };

    let writers = writers(cache, &address);
    let policies = writers.iter().map(|writer| Arc::clone(&writer.policy));
    let origin = LiveObjects::new(policies, [Arc::clone(&repository)]).origin(view);
    let is_retired = is_retired(cache, view, &repository);
    let is_awaited = writers.iter().any(|writer| writer.may_adopt(view, is_retired));
    // Unlike the Snapshot's status, this is never outdated.
    let is_of_other_cluster = view.other_cluster().is_some_and(|id| !repository.replaces(id));

    Some(match origin {
        // No delete Job deletes the backups of such a cluster, whichever namespace took them.
        _ if is_of_other_cluster => UnmanagedCause::OtherCluster,
        _ if is_awaited || retention::expires_by_itself(cache, view) => return None,
        Origin::OtherNamespace => UnmanagedCause::OtherNamespace,
        Origin::OtherTool => UnmanagedCause::OtherTool,
        _ if is_retired => UnmanagedCause::PvcRetired,
        _ if writers.is_empty() => UnmanagedCause::NoPolicy,
        Origin::ThisCluster | Origin::ReplacedCluster | Origin::OtherCluster | Origin::NamedCluster => {
            UnmanagedCause::NotAdopted
        }
    })
}

/// Whether the Snapshot's own policy still takes backups that can displace it, or will once its PVC is back. Retention
/// counts the backups of one path in one repository together, whatever their identity.
fn keeps_its_policy(
    cache: &Cache,
    view: &SnapshotView,
    address: &Address<'_>,
    owner: &RepositoryView,
) -> bool {
    let Some(policy) = view.policy().and_then(|key| cache.policy(&key)) else {
        return false;
    };

    // A missing repository object may be this one under its former name.
    let uses_repository =
        keys::repositories(&policy).any(|key| key == owner.key || cache.repository(&key).is_none());
    let source = source_at(&policy, &address.identity.source_path);
    let is_continued = uses_repository
        && source.is_some_and(|pvc| cache.pvc(&pvc).is_some() && backs_up(cache, &policy, &pvc));

    // A terminating policy is about to delete its Snapshots.
    is_continued
        || policy.metadata.deletion_timestamp.is_some()
        || (missing_pvc(cache, view).is_some() && !is_retired(cache, view, owner))
}

/// The PVC that the policy would back up at this path.
fn source_at(policy: &SnapshotPolicy, path: &str) -> Option<ObjectKey> {
    let namespace = policy.metadata.namespace.as_deref()?;
    Some(ObjectKey::new(namespace, policy.spec.pvc_at(namespace, path)?))
}

/// Whether the policy names or selects the PVC.
fn backs_up(cache: &Cache, policy: &SnapshotPolicy, pvc: &ObjectKey) -> bool {
    cache.policies_of_pvc(pvc).contains(&ObjectKey::of(policy))
}

/// The backup's PVC, if it does not exist.
fn missing_pvc(cache: &Cache, view: &SnapshotView) -> Option<ObjectKey> {
    let pvc = ObjectKey::new(view.key().namespace, view.pvc()?);
    cache.pvc(&pvc).is_none().then_some(pvc)
}

/// Whether the backup's PVC is retired, according to the acceptance that the repository has stored.
fn is_retired(cache: &Cache, view: &SnapshotView, repository: &RepositoryView) -> bool {
    if let Some(pvc) = missing_pvc(cache, view)
        && let Some(health) = &repository.status.pvc_health
        && let Some(&accepted) = health.accepted_losses.get(&pvc.to_string())
    {
        // The answer does not depend on the current time.
        let mut facts = facts(None, &cache.newest_and_accepting(&pvc), [], accepted);
        facts.accepted_before = Some(accepted);
        return facts.history(accepted).is_retired();
    }
    false
}

/// A policy that has a backup's identity and path in the same storage.
struct Writer {
    policy: Arc<SnapshotPolicy>,
    mode: AdoptionMode,
}

/// The writers of a backup in all namespaces. A policy whose request for the identity is refused is not among them.
fn writers(cache: &Cache, address: &Address<'_>) -> Vec<Writer> {
    let named = SourceIdentity {
        username: address.identity.username.clone(),
        hostname: address.identity.hostname.clone(),
    };
    let policies = cache.policies_with_identity(&named.username, &named.hostname);

    let writers = policies.into_iter().filter_map(|policy| {
        // A selector cannot match a missing PVC, which keeps its policy nevertheless.
        let pvc = source_at(&policy, &address.identity.source_path)?;
        if policy.metadata.deletion_timestamp.is_some()
            || (cache.pvc(&pvc).is_some() && !backs_up(cache, &policy, &pvc))
        {
            return None;
        }

        let repository = keys::repositories(&policy)
            .filter(|key| !cache.excludes(key, &pvc.namespace))
            .filter_map(|key| cache.repository(&key))
            .filter(|repository| repository.unique_id() == Some(address.unique_id))
            .find(|repository| !identity::is_refused(cache, &ObjectKey::of(&*policy), repository, &named))?;
        let mode = adoption::mode(&policy, &repository);
        Some(Writer { policy, mode })
    });
    writers.collect()
}

impl Writer {
    /// Whether the policy's adoption of the backup is pending or paused. `is_retired` is about the PVC in the Snapshot's
    /// namespace, which says nothing about an application that has moved to another.
    fn may_adopt(&self, view: &SnapshotView, is_retired: bool) -> bool {
        let metadata = &self.policy.metadata;
        let declined_by = view.discovered().and_then(|found| found.declined_by.as_ref());

        view.is_discovered()
            && self.mode == AdoptionMode::Adopt
            && declined_by != metadata.uid.as_ref()
            && !(is_retired && metadata.namespace == view.metadata.namespace)
    }
}
