//! Synchronizes Snapshot objects with the list of snapshots that a scan Job found in the repository (the catalog).
//!
//! A snapshot without an object is either adopted by the SnapshotPolicy that backs up the same source, or shown as a
//! read-only Snapshot with origin `discovered`. An object whose snapshot is missing is marked Vanished
//! (`docs/design/retention.md#catalog`). A scan never deletes data, a failed scan changes no Snapshot, and the next
//! scan completes whatever an interrupted one began.

mod adopt;
#[cfg(test)]
mod adopt_tests;
mod adopted;
mod apply;
pub mod config_map;
mod discovered;
mod failed;
pub mod incomplete;
mod index;
mod migrated;
mod other_clusters;
mod pin_sync;
mod plan;
mod policy_status;
mod reappeared;
mod reassign;
#[cfg(test)]
mod tests;
pub mod unmanaged;
mod unplaced;
mod vanished;
mod write;

pub use reassign::follow_storage;

use crate::cache::CachedNamespace;
use crate::cache::Term;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::{Context, Error};
use crate::health::namespaces::{Scanned, is_namespace_name};
use crate::identity;
use crate::repository_state::access::allows;
use crate::repository_state::batch_log::BatchLog;
use crate::repository_state::journal::Journal;
use crate::repository_state::scan::{self, ScanRequest, ScanSummary};
use crate::repository_state::{binned, status, usage};
use holdfast_api::catalog::ForeignSnapshots;
use holdfast_api::repository::{RepositoryStatus, StorageStats};
use holdfast_core::identity::SourceIdentity;
use holdfast_core::reasons::Reason;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::ids::RepositoryId;
use jiff::Timestamp;
use plan::{Limits, Scan};
use std::sync::Arc;

/// After this many failed writes in one namespace or step, its remaining ones are left for the next scan.
const MAX_FAILURES: usize = 50;

/// Applies the complete listing of a scan Job created at `started`. After an error the scan must be repeated. A corrupt
/// ConfigMap is recorded as a failed scan, so that the repository's status names the ConfigMap.
///
/// # Errors
/// Fails if the journal or the batch log cannot be read, the repository's status cannot be written, or leadership is lost.
pub async fn apply_listing(
    ctx: &Context,
    view: &RepositoryView,
    started: Timestamp,
    request: &ScanRequest,
    listing: &[ListedSnapshot],
) -> Result<(), Error> {
    match synchronize(ctx, view, started, request, listing).await {
        Err(error @ Error::Corrupt { .. }) => record_failure(ctx, view, request, &error.to_string()).await,
        result => result,
    }
}

async fn synchronize(
    ctx: &Context,
    view: &RepositoryView,
    started: Timestamp,
    request: &ScanRequest,
    listing: &[ListedSnapshot],
) -> Result<(), Error> {
    let unique_id = view.unique_id().unwrap_or_default();
    let log = BatchLog::load(ctx, unique_id).await?;

    // A snapshot that enters or leaves the bin has both objects for a moment, so reading the entries before and after
    // the Snapshots misses none.
    let mut binned = binned::entries(&ctx.cache, view);
    let snapshots = trusted_snapshots(ctx, view, listing);
    binned.extend(binned::entries(&ctx.cache, view));

    // After reading the cache: an object that is gone from the cache is already in the journal.
    let mut journal = Journal::load(ctx, view).await?;
    let mut adopters = adopt::adopters(&ctx.cache, view);
    adopters.retain(|adopter| {
        let namespace = adopter.policy.metadata.namespace.as_deref().unwrap_or_default();
        may_use(ctx, view, namespace)
    });

    let reappeared = reappeared::find(
        listing,
        &log.deleted_before(started),
        &snapshots,
        &binned,
        &journal.entries,
    );
    if !reappeared.is_empty() {
        reappeared::retain(ctx, view, &reappeared, &adopters).await?;
        journal = Journal::load(ctx, view).await?;
    }

    let listing = &*failed::mark(ctx, unique_id, listing, &snapshots, &journal.entries).await?;

    let scan = Scan {
        repository: view,
        unique_id,
        started,
        listing,
        snapshots: &snapshots,
        binned: &binned,
        in_flight: &log.in_flight_since(started),
        limits: Limits::of(
            view.spec.catalog.as_ref().and_then(|c| c.retain.as_ref()),
            started,
        ),
        adoption: adopt::Inputs {
            repository: view,
            adopters: &adopters,
            journal: &journal.entries,
            incomplete: journal.is_incomplete(),
            has_bin: has_bin(ctx, view),
            cluster: &ctx.cluster,
            now: ctx.clock.now(),
        },
    };

    let scanned = Scanned::of(ctx, view, listing, |listed| original_namespace(ctx, view, listed));
    // Before the plan, so that a namespace which is created meanwhile awaits the next scan.
    let unplaced = unplaced::find(&scan, |listed| missing_namespace(ctx, view, listed));
    let plan = plan::plan(&scan, |listed| namespace_for(ctx, view, listed));
    let mut summary = apply::apply(ctx, &scan, &plan, &journal).await?;

    let ignored = listing.iter().filter(|listed| is_ignored(ctx, view, listed));
    if plan.without_namespace > ignored.count() {
        warn_unplaced(ctx, view, plan.without_namespace).await;
    }

    let other_clusters = other_clusters::report(ctx, view, listing).await;
    let all_recorded_at = summary.is_all_recorded().then_some(started);
    let charged = usage::listed(ctx, view, started, listing, |listed| {
        namespace_for(ctx, view, listed)
    });
    if let Err(error) = charged.await {
        tracing::warn!(repository = %view.key, %error, "cannot update quota usage; the scan will be repeated");
        summary.rescan = true;
    }

    status::update_latest(ctx, view, |status| {
        let now = ctx.clock.now();
        status.storage_stats = Some(storage_stats(status, listing, now));
        incomplete::clear(status.catalog.get_or_insert_default(), &scan, request);
        record_scan(status, request, Ok(summary.clone()), now);
        if plan.adopts_next {
            scan::schedule(ctx, status, now);
        }

        let catalog = status.catalog.get_or_insert_default();
        catalog.other_clusters.clone_from(&other_clusters.ids);
        catalog.other_clusters_omitted = other_clusters.omitted;
        unplaced::report(catalog, &unplaced, |name| would_allow(ctx, view, name));
        catalog.last_scan_started_at = Some(started);
        scanned.record(&mut status.pvc_health, started);
        journal.report(status, all_recorded_at, now);
    })
    .await?;
    journal.clear_gap(ctx, all_recorded_at).await
}

/// Whether what retention prunes through this object stays in a recycle bin for a while, and then expires.
fn has_bin(ctx: &Context, view: &RepositoryView) -> bool {
    let configured = view
        .spec
        .deletion_protection
        .as_ref()
        .and_then(|settings| settings.window());
    configured.unwrap_or(ctx.settings.recovery_window).is_positive() && !view.is_read_only()
}

/// The [`related`] Snapshots, without those that a namespace with no access to the repository could have forged.
fn trusted_snapshots(
    ctx: &Context,
    view: &RepositoryView,
    listing: &[ListedSnapshot],
) -> Vec<Arc<SnapshotView>> {
    let unique_id = view.unique_id().unwrap_or_default();
    let mut snapshots = ctx.cache.snapshots_with(related(unique_id, listing));

    // A tenant can set any label, and can make a backup to its own repository report any snapshot ID.
    let queue = ctx.cache.queue_of(&view.key);
    snapshots.retain(|s| {
        (s.snapshot_id().is_some() && ctx.cache.could_belong_to(s, &queue))
            || !ctx.cache.is_outsider(&queue, &s.key().namespace)
    });
    snapshots
}

/// Selects the Snapshots that may be in this repository, and the Snapshots that the listing refers to.
fn related<'a>(unique_id: &'a RepositoryId, listing: &'a [ListedSnapshot]) -> Vec<Term<'a>> {
    let mut terms = vec![Term::UniqueId(Some(unique_id)), Term::UniqueId(None)];
    for listed in listing {
        terms.push(Term::SnapshotId(&listed.snapshot_id));
        terms.extend(listed.snapshot_uid.as_deref().map(Term::Uid));
    }
    terms
}

/// Records a scan that produced no complete listing.
///
/// # Errors
/// Fails if the repository's status cannot be read or written.
pub async fn record_failure(
    ctx: &Context,
    view: &RepositoryView,
    request: &ScanRequest,
    error: &str,
) -> Result<(), Error> {
    let now = ctx.clock.now();
    status::update_latest(ctx, view, |s| record_scan(s, request, Err(error.to_owned()), now)).await
}

fn record_scan(
    status: &mut RepositoryStatus,
    request: &ScanRequest,
    result: Result<ScanSummary, String>,
    now: Timestamp,
) {
    let catalog = status.catalog.take().unwrap_or_default();
    status.catalog = Some(scan::after_scan(catalog, request, &result, now));
}

fn storage_stats(status: &RepositoryStatus, listing: &[ListedSnapshot], now: Timestamp) -> StorageStats {
    let sizes = listing.iter().filter_map(|listed| listed.size_bytes);
    StorageStats {
        index_blob_count: status
            .storage_stats
            .as_ref()
            .and_then(|stats| stats.index_blob_count),
        snapshot_count: i64::try_from(listing.len()).ok(),
        total_size: i64::try_from(sizes.fold(0, u64::saturating_add)).ok(),
        last_observed_at: Some(now),
    }
}

/// Warns only when the number changes, because other clusters' snapshots may never have a namespace here.
async fn warn_unplaced(ctx: &Context, view: &RepositoryView, count: usize) {
    let before = view
        .status
        .catalog
        .as_ref()
        .and_then(|c| c.without_namespace_count);
    if count > 0 && before != i64::try_from(count).ok() && view.allowed.is_some() {
        let note = format!(
            "{count} backups have no Snapshot object because the namespace named by their hostname does \
             not exist or may not use this repository. Their data is kept. To recover missing namespaces, run \
             `kubectl holdfast restore --all -A`. If spec.allowedNamespaces excludes a namespace, add it first."
        );
        ctx.events
            .warn(view, Reason::DiscoveredSnapshotUnplaced, &note, "PlaceSnapshot")
            .await;
    }
}

/// Whether `foreignSnapshots: Ignore` applies, because the hostname has another cluster's suffix.
fn is_ignored(ctx: &Context, view: &RepositoryView, listed: &ListedSnapshot) -> bool {
    let mode = view.spec.catalog.as_ref().and_then(|c| c.foreign_snapshots);
    let this_cluster = view
        .spec
        .identity_defaults
        .as_ref()
        .and_then(|d| d.cluster.as_deref());
    let suffix = listed.source.hostname.rsplit_once('.').map(|(_, suffix)| suffix);
    mode == Some(ForeignSnapshots::Ignore)
        && listed.cluster.as_ref() != Some(&ctx.cluster)
        && this_cluster
            .zip(suffix)
            .is_some_and(|(this_cluster, suffix)| this_cluster != suffix)
}

/// The namespace for a discovered Snapshot: the Repository's own or, for a ClusterRepository, the one in the hostname,
/// or else `fallbackNamespace`.
fn namespace_for(ctx: &Context, view: &RepositoryView, listed: &ListedSnapshot) -> Option<String> {
    let name = original_namespace(ctx, view, listed)?;
    if may_use(ctx, view, &name) {
        return Some(name);
    }

    // A Snapshot never moves, so in the fallback namespace it would hide the PVC from health and from a recovery. In a
    // rebuilt cluster, the backups to recover have another cluster's ID.
    let is_recoverable = listed.metadata.pvc.is_some()
        && (listed.cluster.as_ref() == Some(&ctx.cluster) || is_namespace_name(&name));
    if is_recoverable {
        return None;
    }

    let fallback = view.spec.catalog.as_ref()?.fallback_namespace.clone()?;
    may_use(ctx, view, &fallback).then_some(fallback)
}

/// The namespace that would get the snapshot's object if a user created and allowed it. The name keeps the suffix of
/// another cluster, so that a recovery can say what it leaves out.
fn missing_namespace(ctx: &Context, view: &RepositoryView, listed: &ListedSnapshot) -> Option<String> {
    let name = original_namespace(ctx, view, listed)?;
    let is_valid = match name.split_once('.') {
        Some((namespace, suffix)) => {
            is_namespace_name(namespace) && holdfast_core::identity::is_cluster(suffix)
        }
        None => is_namespace_name(&name),
    };
    let is_missing = is_valid && namespace_for(ctx, view, listed).is_none();
    is_missing.then_some(name)
}

/// Whether `spec.allowedNamespaces` includes the namespace as it is, or as a recovery would create it.
fn would_allow(ctx: &Context, view: &RepositoryView, name: &str) -> bool {
    let labels = match ctx.cache.namespace_view(name) {
        Some(namespace) => namespace.labels,
        None => [("kubernetes.io/metadata.name".to_owned(), name.to_owned())].into(),
    };
    is_namespace_name(name) && view.allowed.iter().all(|allowed| allows(allowed, name, &labels))
}

/// The namespace that the snapshot's identity names, which may not exist. `None` if the snapshot is ignored.
fn original_namespace(ctx: &Context, view: &RepositoryView, listed: &ListedSnapshot) -> Option<String> {
    if is_ignored(ctx, view, listed) {
        return None;
    }

    let named = SourceIdentity {
        username: listed.source.username.clone(),
        hostname: listed.source.hostname.clone(),
    };
    let assigned = identity::assigned_namespace(&ctx.cache, view, &named);
    let name = if let Some(assigned) = assigned.as_deref() {
        assigned
    } else if listed.cluster.as_ref() == Some(&ctx.cluster) {
        identity::recorded_namespace_of(view, &listed.source.hostname)
    } else {
        identity::namespace_of(view, &listed.source.hostname)
    };
    Some(name.to_owned())
}

/// Whether the namespace is active and allowed to use the repository.
fn may_use(ctx: &Context, view: &RepositoryView, namespace: &str) -> bool {
    let allowed = match &view.allowed {
        None => view.key.namespace() == Some(namespace),
        Some(allowed) => {
            let labels = ctx.cache.namespace_view(namespace).map(|n| n.labels);
            allows(allowed, namespace, &labels.unwrap_or_default())
        }
    };
    allowed && ctx.cache.namespace(namespace) == CachedNamespace::Live
}
