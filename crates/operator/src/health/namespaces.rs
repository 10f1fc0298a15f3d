//! Keeps a ClusterRepository's list of the deleted namespaces that it has backups of
//! (`docs/design/health.md#where-health-is-published`).
//!
//! A namespace enters the list when the operator sees it go. Each scan then replaces the list.

use super::{acceptance, bounds};
use crate::cache::keys::ObjectKey;
use crate::cache::views::RepositoryView;
use crate::cache::{CachedNamespace, standing};
use crate::context::Context;
use holdfast_api::health::{MissingNamespace, ProblemSeverity, RepositoryHealth};
use holdfast_api::reference::is_name;
use holdfast_core::health::warning_at;
use holdfast_protocol::chunks::ListedSnapshot;
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

/// Maximum length of `status.pvcHealth.missingNamespaces`.
const MAX_NAMESPACES: usize = 1_000;
/// Maximum length of a namespace's name, which is a DNS label.
const MAX_NAME_LENGTH: usize = 63;

/// What a scan found out for `status.pvcHealth`.
pub struct Scanned {
    missing: Vec<MissingNamespace>,
    /// `NAMESPACE/PVC` of each PVC that has backups.
    pvcs: HashSet<String>,
}

impl Scanned {
    /// `namespace_of` returns the namespace that a backup belongs to. Call this before the scan creates Snapshots, so
    /// that a namespace which is created meanwhile stays listed until another scan has given it its Snapshots.
    pub fn of(
        ctx: &Context,
        view: &RepositoryView,
        listing: &[ListedSnapshot],
        namespace_of: impl Fn(&ListedSnapshot) -> Option<String>,
    ) -> Self {
        let mut pvcs = HashSet::new();
        let mut newest = BTreeMap::new();

        for listed in listing {
            let Some(namespace) = namespace_of(listed) else {
                continue;
            };

            let recorded = listed.metadata.pvc.as_deref();
            let name = recorded
                .or(listed.source.path.rsplit('/').next())
                .unwrap_or_default();
            let pvc = ObjectKey::new(&namespace, name);
            pvcs.insert(pvc.to_string());

            if is_namespace_name(&namespace)
                && listed.cluster.as_ref() == Some(&ctx.cluster)
                && standing::of_listed(listed).is_in_history()
                && is_gone(ctx, view, &namespace)
            {
                let time = newest.entry(pvc).or_insert(listed.start_time);
                *time = listed.start_time.max(*time);
            }
        }

        Self {
            missing: group(
                view,
                newest.iter().map(|(pvc, time)| (pvc, *time)),
                ctx.clock.now(),
            ),
            pvcs,
        }
    }

    /// Replaces the list, and forgets the acceptances of PVCs that no longer have backups.
    pub fn record(&self, health: &mut Option<RepositoryHealth>, started: Timestamp) {
        if health.is_none() && self.missing.is_empty() {
            return;
        }

        let health = health.get_or_insert_default();
        // The listing may predate what has happened since the scan started.
        health
            .accepted_losses
            .retain(|pvc, time| *time >= started || self.pvcs.contains(pvc));

        let mut missing = by_name(self.missing.clone());
        for known in health.missing_namespaces.drain(..) {
            if let Some(found) = missing.get_mut(&known.name) {
                found.since = known.since;
                found.severity = known.severity;
            } else if known.since > started {
                missing.insert(known.name.clone(), known);
            }
        }

        health.omitted_namespaces = store_bounded(health, missing);
    }
}

/// Whether a namespace can have this name. A hostname with another cluster's suffix is not such a name.
pub(crate) fn is_namespace_name(name: &str) -> bool {
    is_name(name) && name.len() <= MAX_NAME_LENGTH && !name.contains('.')
}

/// A Repository is deleted with its namespace, and so never reports it.
pub(super) fn is_gone(ctx: &Context, view: &RepositoryView, namespace: &str) -> bool {
    view.allowed.is_some() && ctx.cache.namespace(namespace) != CachedNamespace::Live
}

/// One entry for each namespace of the PVCs whose loss is not accepted. Each PVC has the start of its newest backup.
pub(super) fn group<'a>(
    view: &RepositoryView,
    pvcs: impl Iterator<Item = (&'a ObjectKey, Timestamp)>,
    now: Timestamp,
) -> Vec<MissingNamespace> {
    let mut namespaces = BTreeMap::new();

    for (pvc, time) in pvcs {
        if acceptance::stored(view, pvc).is_some_and(|accepted| accepted > time) {
            continue;
        }

        let entry = namespaces
            .entry(&pvc.namespace)
            .or_insert_with(|| MissingNamespace {
                name: pvc.namespace.clone(),
                pvc_count: 0,
                last_backup_time: time,
                since: now,
                severity: ProblemSeverity::Error,
            });
        entry.pvc_count += 1;
        entry.last_backup_time = entry.last_backup_time.max(time);
    }

    namespaces.into_values().collect()
}

/// Adds the namespaces that were `seen` to go, removes the accepted ones, and turns old errors into warnings.
pub(super) fn update(
    health: &mut RepositoryHealth,
    view: &RepositoryView,
    seen: Vec<MissingNamespace>,
    now: Timestamp,
) {
    let mut missing = by_name(std::mem::take(&mut health.missing_namespaces));
    for new in seen {
        let known = missing.entry(new.name.clone()).or_insert_with(|| new.clone());
        known.pvc_count = known.pvc_count.max(new.pvc_count);
        known.last_backup_time = known.last_backup_time.max(new.last_backup_time);
    }

    missing.retain(|name, entry| {
        acceptance::of_namespace(view, name).is_none_or(|accepted| accepted <= entry.last_backup_time)
    });
    for entry in missing
        .values_mut()
        .filter(|entry| warning_at(entry.since) <= now)
    {
        entry.severity = ProblemSeverity::Warning;
    }

    health.omitted_namespaces = store_bounded(health, missing).max(health.omitted_namespaces);
}

/// Whether a listed namespace exists again and lacks its Snapshots, or the list has room for omitted ones.
pub(super) fn needs_scan(ctx: &Context, view: &RepositoryView, health: &RepositoryHealth) -> bool {
    let listed = &health.missing_namespaces;
    listed.iter().any(|entry| !is_gone(ctx, view, &entry.name))
        || (health.omitted_namespaces.is_some() && listed.len() < MAX_NAMESPACES)
}

fn by_name(list: Vec<MissingNamespace>) -> BTreeMap<String, MissingNamespace> {
    list.into_iter()
        .map(|entry| (entry.name.clone(), entry))
        .collect()
}

/// Stores the list, and returns the number of omitted entries.
fn store_bounded(health: &mut RepositoryHealth, missing: BTreeMap<String, MissingNamespace>) -> Option<u32> {
    health.missing_namespaces = missing.into_values().collect();
    health
        .missing_namespaces
        .sort_by_key(|entry| Reverse(entry.last_backup_time));
    bounds::truncate(&mut health.missing_namespaces, MAX_NAMESPACES)
}
