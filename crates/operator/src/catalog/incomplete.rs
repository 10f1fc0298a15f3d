//! Keeps `status.catalog.incompleteNamespaces`, and requests a scan for each namespace that lacks Snapshots
//! (`docs/design/history.md#complete-lists`).

use super::may_use;
use super::plan::Scan;
use crate::cache::Term;
use crate::cache::keys::RepositoryKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::repository_state::scan::{self, ScanRequest};
use crate::repository_state::status;
use holdfast_api::catalog::{ALL_NAMESPACES, CatalogStatus};
use holdfast_api::listing::awaiting_scan;
use std::collections::BTreeSet;

/// Marks the namespaces that have lost Snapshots as incomplete, and schedules a scan if a namespace is waiting for one.
pub async fn reconcile(ctx: &Context, key: &RepositoryKey) -> Result<(), Error> {
    let unlisted = ctx.cache.unlisted_namespaces(key);
    if let Some(view) = ctx.cache.repository(key)
        && ctx.cache.is_synced()
    {
        let now = ctx.clock.now();
        let is_awaited = awaiting_scan(&view.status)
            .into_iter()
            .any(|(name, gap)| gap.error.is_none() && may_use(ctx, &view, name));

        status::update(ctx, &view, |status| {
            for namespace in &unlisted {
                if namespace != ALL_NAMESPACES || lacks_discovered(ctx, &view) {
                    scan::schedule_for(ctx, status, namespace, None, now);
                }
            }

            let is_imminent = status
                .catalog
                .iter()
                .any(|catalog| scan::is_imminent(ctx, catalog, now));
            if is_awaited && !is_imminent {
                scan::schedule(ctx, status, now);
            }
        })
        .await?;
    }

    ctx.cache.forget_unlisted(key, &unlisted);
    Ok(())
}

/// Whether the repository has fewer discovered Snapshots than its last scan left.
fn lacks_discovered(ctx: &Context, view: &RepositoryView) -> bool {
    let recorded = view
        .status
        .catalog
        .as_ref()
        .and_then(|catalog| catalog.discovered_backup_count);
    let expected = usize::try_from(recorded.unwrap_or(0)).unwrap_or(0);

    let snapshots = ctx
        .cache
        .iter_snapshots([Term::UniqueId(view.unique_id())].into());
    let discovered = snapshots.filter(|snapshot| {
        snapshot.is_discovered() && snapshot.recorded_repository().as_ref() == Some(&view.key)
    });
    discovered.take(expected).count() < expected
}

/// Removes the namespaces that the scan has covered. Call this before recording the scan, which clears `scanDue`.
pub(super) fn clear(catalog: &mut CatalogStatus, scan: &Scan<'_>, request: &ScanRequest) {
    let has_later_request = catalog
        .scan_due
        .as_ref()
        .is_some_and(|due| Some(due.at.to_string()) != request.due);
    // The scan cannot replace a Snapshot that is still terminating.
    let terminating: BTreeSet<_> = scan
        .snapshots
        .iter()
        .filter(|view| view.is_pending_deletion())
        .map(|view| view.key().namespace)
        .collect();

    catalog.incomplete_namespaces.retain(|name, entry| {
        has_later_request
            && entry.error.is_none()
            && (entry.time >= scan.started || terminating.contains(name))
    });
}
