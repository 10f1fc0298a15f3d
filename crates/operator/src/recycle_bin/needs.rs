//! Finds the entries of a recycle bin that a PVC's losses concern (`docs/design/bin.md#backups-that-nothing-replaces`).

use crate::cache::history::stored_sizes;
use crate::cache::keys::ObjectKey;
use crate::cache::{Cache, health};
use holdfast_core::recycle_bin::Need;
use holdfast_protocol::ids::SnapshotId;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Evaluates the PVC as its health does, but with the backups of all its policies and repositories.
pub(super) fn of_pvc(cache: &Cache, pvc: &ObjectKey, now: Timestamp) -> BTreeMap<SnapshotId, Need> {
    let binned = cache.bin_entries_deleted_from(pvc);
    if binned.is_empty() {
        return BTreeMap::new();
    }

    let state = cache.pvc(pvc);
    let snapshots = cache.snapshots_of_pvc(pvc, &BTreeSet::new());
    let mut facts = health::facts(state.as_deref(), &snapshots, binned.iter().map(Arc::as_ref), now);

    let keys: BTreeSet<_> = snapshots.iter().filter_map(|view| view.policy()).collect();
    let policies: Vec<_> = keys.iter().filter_map(|key| cache.policy(key)).collect();
    facts.sizes = stored_sizes(&facts.backups, &snapshots, policies.iter().map(Arc::as_ref));
    if cache.policies_of_pvc(pvc).is_empty() {
        health::accept_if_retired(&mut facts, state.as_deref());
    }
    facts.needs(now)
}
