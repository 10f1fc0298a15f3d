//! Runs the operator's evaluation for the PVCs whose problems would be in a status that is cut short, or that the user
//! may not read. A tenant usually may not read a ClusterRepository.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::health::Problem;
use holdfast_api::{Restore, Snapshot, SnapshotPolicy};
use holdfast_cache::keys::ObjectKey;
use jiff::Timestamp;

use super::{Volume, published};
use crate::backups::snapshots;
use crate::client::object_name::ObjectName;
use crate::diagnosis::Related;
use crate::diagnosis::index::Index;

/// The PVCs that have a problem, and that the `published` volumes lack.
pub fn volumes<'a>(index: &Index<'a>, published: &[Volume<'_>], now: Timestamp) -> Vec<Volume<'a>> {
    let mut volumes = Vec::new();
    for (pvc, repository) in possibly_omitted(index, published) {
        let Some(namespace) = &pvc.namespace else {
            continue;
        };

        let key = ObjectKey::new(namespace, &pvc.name);
        let backups = index.backups_of(&pvc).iter().copied();
        let binned = index.binned.get(&pvc).map_or(&[][..], Vec::as_slice);
        let mut health = snapshots::health(&key, index.pvcs.get(&pvc).copied(), backups, binned, now);

        // This evaluation cannot tell a running Restore from a failed one. A Restore that exists reports for itself.
        health
            .problems
            .retain(|problem| !has_restore(index, namespace, problem));

        if !health.problems.is_empty() {
            volumes.push(Volume::without_policy(health, repository));
        }
    }

    volumes
}

/// Maps each PVC whose absence from `published` does not prove its health to a repository that has its backups.
fn possibly_omitted(index: &Index<'_>, published: &[Volume<'_>]) -> BTreeMap<ObjectName, Option<ObjectName>> {
    let known: BTreeSet<_> = published.iter().map(Volume::pvc).collect();
    let objects = index.inventory.objects.iter();

    let mut repositories = BTreeMap::new();
    for backup in objects.filter(|object| object.kind.is::<Snapshot>()) {
        let related = index.related(backup);

        if let Some(pvc) = &related.pvc
            && !known.contains(pvc)
            && omitted_pvcs(index, &related) != Some(0)
        {
            repositories.entry(pvc.clone()).or_insert(related.repository);
        }
    }

    repositories
}

/// How many PVCs the status of a backup's policy, or else of its repository, omits. `None` if there is no status that
/// the user may read.
fn omitted_pvcs(index: &Index<'_>, related: &Related) -> Option<u32> {
    if let Some(policy) = related.policy.as_ref().and_then(|name| index.get(name)) {
        let health = published::of_policy(policy.get::<SnapshotPolicy>()?)?;
        return Some(health.omitted_pvcs.unwrap_or(0));
    }

    let repository = index.get(related.repository.as_ref()?)?;
    let health = published::of_repository(repository)?;
    Some(health.omitted_pvcs.unwrap_or(0))
}

/// Whether the problem names a Restore that still exists.
fn has_restore(index: &Index<'_>, namespace: &str, problem: &Problem) -> bool {
    let Some(name) = &problem.restore else {
        return false;
    };

    let restore = ObjectName::new::<Restore>(Some(namespace), name);
    index.get(&restore).is_some()
}
