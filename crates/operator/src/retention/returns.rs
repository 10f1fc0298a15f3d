//! Decides which pruned backups return from the recycle bin, because the policy's present rules or an exemption keep them
//! (`docs/design/bin.md#correcting-the-rules`).

use super::decide::PolicyFacts;
use crate::cache::keys;
use crate::cache::retention::Input;
use crate::cache::views::SnapshotView;
use crate::cache::{Cache, Term};
use crate::repository_state::binned::storage_id;
use holdfast_api::listing::Listing;
use holdfast_api::{DeletedSnapshot, SnapshotPolicy};
use holdfast_core::retention::retain;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The discovered Snapshots that have the source of one of the policy's entries, and that it may still adopt.
pub(super) fn awaiting_adoption(
    cache: &Cache,
    policy: &SnapshotPolicy,
    entries: &[Arc<DeletedSnapshot>],
) -> Vec<Arc<SnapshotView>> {
    let sources = entries.iter().map(|entry| {
        let (namespace, identity) = (&entry.spec.snapshot.namespace, &entry.spec.snapshot.identity);
        [
            namespace,
            &identity.username,
            &identity.hostname,
            &identity.source_path,
        ]
        .map(String::as_str)
    });

    let mut views = cache.snapshots_with(sources.collect::<BTreeSet<_>>().into_iter().map(Term::Source));
    views.retain(|view| {
        let mut found = view.discovered().into_iter();
        view.is_discovered()
            && found.all(|found| found.other_cluster.is_none() && found.declined_by != policy.metadata.uid)
    });
    views
}

/// The entries that retention keeps among the managed and the pruned backups. Includes those that are already returning.
pub(super) fn decide(facts: &PolicyFacts, input: &Input) -> Vec<Arc<DeletedSnapshot>> {
    let prunes = facts
        .binned
        .iter()
        .filter(|entry| entry.is_prune() && !entry.has_delete_job());
    let Some(last_prune) = prunes.clone().map(|entry| entry.spec.snapshot.deleted_at).max() else {
        return Vec::new();
    };

    // A backup that is on its way to the bin or back to the policy keeps its place, and so does one that a user has
    // deleted since. Otherwise deleting Snapshots, or their schedule, would bring older backups back.
    let terminating = facts
        .snapshots
        .iter()
        .filter(|view| view.metadata.deletion_timestamp.is_some());
    let in_transit = terminating.chain(&facts.awaiting_adoption);
    let deleted = facts
        .binned
        .iter()
        .filter(|entry| !entry.is_prune() && entry.spec.snapshot.deleted_at > last_prune);

    let mut all = input.backups.clone();
    all.extend(in_transit.filter_map(|view| input.of_snapshot(view)));
    all.extend(
        prunes
            .clone()
            .chain(deleted)
            .filter_map(|entry| input.of_entry(entry)),
    );

    // A backup that enters or leaves the bin has two objects for a moment.
    let mut ids = BTreeSet::new();
    all.retain(|backup| ids.insert(backup.id.clone()));
    // Retention never prunes the last backup of a source, so a user has deleted the history of one that has none.
    let groups: BTreeSet<_> = input.backups.iter().map(|backup| &backup.group).collect();
    all.retain(|backup| groups.contains(&backup.group));

    let kept = retain(&all, input.keep.as_ref()).why;
    prunes
        .filter(|entry| kept.contains_key(&entry.spec.snapshot.uid))
        .cloned()
        .collect()
}

/// Whether the entry has yet to be annotated, its repository object still has its storage, and no scan is about to list
/// backups that the decision has not seen.
pub(super) fn is_ready(cache: &Cache, entry: &DeletedSnapshot) -> bool {
    let snapshot = &entry.spec.snapshot;
    let repository =
        keys::resolve(entry.repository(), &snapshot.namespace).and_then(|key| cache.repository(&key));
    repository.is_some_and(|view| {
        !entry.is_undelete_requested()
            && storage_id(&view) == snapshot.storage
            && !Listing::of(&view.status, &snapshot.namespace).is_pending()
    })
}
