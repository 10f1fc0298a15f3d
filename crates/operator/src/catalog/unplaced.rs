//! Reports the PVCs whose backups a scan cannot show as Snapshots, so that a recovery can create their namespaces or
//! name the namespace that has the Snapshots (`docs/design/recovery.md`).

use super::plan::{Scan, history_of, pvc_of};
use crate::cache::standing;
use crate::repository_state::status::size_of_json;
use holdfast_api::catalog::{CatalogStatus, UnplacedNamespace, UnplacedOmitted, UnplacedPvc};
use holdfast_api::protection::RecordedProtection;
use holdfast_protocol::chunks::ListedSnapshot;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

// With the longest names, both lists together take less than half of the 1.5 MiB that etcd allows for an object.
const MAX_NAMESPACES: usize = 2_000;
const MAX_PVCS: usize = 500;
const MAX_PVC_BYTES: usize = 192 << 10;

/// A PVC whose backups have no Snapshot objects for the scanned repository.
pub struct Unplaced<'a> {
    pub namespace: String,
    pub pvc: &'a str,
    /// The newest backup. It is a safety backup or an inconsistent one only if the PVC has no other.
    pub newest: &'a ListedSnapshot,
    backups: Vec<&'a ListedSnapshot>,
    policy: Option<String>,
}

/// Returns all such PVCs, sorted by namespace and name. `missing_namespace` returns the namespace that has to be created
/// or allowed for a snapshot of a ClusterRepository.
pub fn find<'a>(
    scan: &Scan<'a>,
    missing_namespace: impl Fn(&ListedSnapshot) -> Option<String>,
) -> Vec<Unplaced<'a>> {
    let repository_namespace = scan.repository.key.namespace();
    let objects: HashMap<_, _> = scan
        .snapshots
        .iter()
        .filter_map(|view| Some((view.snapshot_id()?, view)))
        .collect();

    let mut best_first: Vec<_> = scan.listing.iter().collect();
    best_first
        .sort_by_key(|listed| Reverse((standing::of_listed(listed).is_in_history(), listed.start_time)));
    let mut found = BTreeMap::<_, Unplaced<'_>>::new();
    for listed in best_first {
        let (namespace, policy) = match (objects.get(&listed.snapshot_id), repository_namespace) {
            (None, None) => (missing_namespace(listed), None),
            (Some(view), Some(repository_namespace)) if view.key().namespace != repository_namespace => {
                (Some(view.key().namespace), view.policy().map(|key| key.name))
            }
            (Some(_), _) | (None, Some(_)) => continue,
        };
        let Some((namespace, pvc)) = namespace.zip(pvc_of(listed)) else {
            continue;
        };

        found
            .entry((namespace.clone(), pvc))
            .or_insert(Unplaced {
                namespace,
                pvc,
                newest: listed,
                backups: Vec::new(),
                policy,
            })
            .backups
            .push(listed);
    }
    found.into_values().collect()
}

/// The unplaced PVCs of one namespace.
struct NamespacePvcs<'a> {
    name: &'a str,
    not_allowed: bool,
    pvcs: &'a [Unplaced<'a>],
}

/// Writes the result of [`find`] to the status, and counts what does not fit.
pub fn report(catalog: &mut CatalogStatus, all: &[Unplaced<'_>], is_allowed: impl Fn(&str) -> bool) {
    let mut namespaces: Vec<_> = all
        .chunk_by(|a, b| a.namespace == b.namespace)
        .filter_map(|pvcs| {
            let name = &pvcs.first()?.namespace;
            Some(NamespacePvcs {
                name,
                not_allowed: !is_allowed(name),
                pvcs,
            })
        })
        .collect();

    // A namespace leaves the list when a recovery creates it. Those that would stay must not keep the others out.
    namespaces.sort_by_key(|namespace| namespace.not_allowed);
    let omitted = namespaces.split_off(namespaces.len().min(MAX_NAMESPACES));
    catalog.unplaced_omitted = (!omitted.is_empty()).then(|| UnplacedOmitted {
        namespaces: count(omitted.len()),
        pvcs: count(omitted.iter().map(|namespace| namespace.pvcs.len()).sum()),
    });

    catalog.unplaced.clear();
    catalog.unplaced_namespaces.clear();
    let mut free_bytes = MAX_PVC_BYTES;
    for NamespacePvcs {
        name,
        not_allowed,
        pvcs,
    } in namespaces
    {
        let pvcs: Vec<_> = pvcs.iter().map(describe).collect();
        let sizes = pvcs.iter().filter_map(|pvc| pvc.size_bytes);
        let newest = pvcs.iter().max_by_key(|pvc| pvc.start_time);
        catalog.unplaced_namespaces.push(UnplacedNamespace {
            name: name.to_owned(),
            pvc_count: count(pvcs.len()),
            start_time: newest.map(|pvc| pvc.start_time).unwrap_or_default(),
            previous_start_time: newest.and_then(|pvc| pvc.previous_start_time),
            size_bytes: sizes.fold(0, i64::saturating_add),
            needs_root: pvcs.iter().any(|pvc| pvc.needs_root),
            not_allowed,
        });

        if !not_allowed
            && catalog.unplaced.len() + pvcs.len() <= MAX_PVCS
            && let Some(rest) = free_bytes.checked_sub(size_of_json(&pvcs))
        {
            free_bytes = rest;
            catalog.unplaced.extend(pvcs);
        }
    }
}

fn count(number: usize) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

fn describe(unplaced: &Unplaced<'_>) -> UnplacedPvc {
    let newest = unplaced.newest;
    let record = newest
        .metadata
        .protection
        .as_deref()
        .and_then(RecordedProtection::decode);
    let history = history_of(&unplaced.backups);

    UnplacedPvc {
        namespace: unplaced.namespace.clone(),
        pvc: unplaced.pvc.to_owned(),
        policy: unplaced.policy.clone(),
        start_time: newest.start_time,
        data_time: newest.metadata.data_time,
        previous_start_time: history
            .backups()
            .iter()
            .nth_back(1)
            .map(|backup| backup.started_at),
        earlier_data_time: history.losses().last().map(|loss| loss.backup.data_time()),
        size_bytes: newest.size_bytes.and_then(|bytes| bytes.try_into().ok()),
        needs_root: newest.metadata.restore_needs_root || record.is_some_and(|record| record.needs_root()),
        volume: crate::jobs::volumes::recorded::listed(&newest.metadata),
    }
}
