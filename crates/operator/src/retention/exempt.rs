//! Stores the exemptions of a policy's backups, and reports them (`docs/design/history.md#retention`). They are in the
//! policy's status, and move to the journal when the policy is deleted.

use super::decide::PolicyFacts;
use crate::cache::history;
use crate::cache::retention::{Input, group_of_entry, sizes_of, stored_sizes, unique_id_of};
use crate::repository_state::journal::{Entry, NewEntry};
use holdfast_api::SnapshotPolicy;
use holdfast_api::names::PRUNED_BY;
use holdfast_api::policy::SourceSizes;
use holdfast_core::history::Backup;
use holdfast_core::retention::shrink::AWAITS_ADOPTION;
use jiff::Timestamp;
use kube::ResourceExt as _;
use std::collections::{BTreeMap, BTreeSet};

/// How many backups of a lineage take all its sizes to the journal. Any further one takes only its own exemption.
const FULL_COPIES: usize = 4;

/// The `SourceShrank` message, if a backup is kept for a loss. Every rule keeps the newest backup, so that does not count.
pub(super) fn describe(facts: &PolicyFacts, input: &Input) -> Option<String> {
    let exempt = input.backups.iter().filter(|old| {
        let mut all = input.backups.iter();
        old.kept_for.iter().any(|reason| reason.is_loss())
            && all.any(|new| new.group == old.group && new.ended_at > old.ended_at)
    });
    let newest = exempt.clone().max_by_key(|backup| backup.ended_at)?;
    let name = facts
        .snapshots
        .iter()
        .find(|view| view.uid() == newest.uid)?
        .name_any();
    Some(format!(
        "Retention keeps {} from before a PVC shrank or was re-created, most recently Snapshot {name}. Check whether the \
         volume lost data, or the policy has a new exclusion. `kubectl holdfast snapshots` says why each backup is kept.",
        holdfast_core::units::count(exempt.count(), "backup")
    ))
}

/// The updated `status.retention.sizes`. It keeps the lineages that have lost their Snapshots. If those were deleted with
/// their schedule, the policy adopts the backups again, and if they were pruned, their exemptions must stay expired.
pub(super) fn sizes(policy: &SnapshotPolicy, input: &Input, now: Timestamp) -> Vec<SourceSizes> {
    let present: BTreeSet<_> = input.backups.iter().map(|backup| &backup.id).collect();
    let mut absent: Vec<_> = sizes_of(policy).cloned().collect();
    absent.retain_mut(|old| {
        let backups = old.recent.iter_mut().chain(&mut old.exempt);
        let since = backups
            .map(|backup| *backup.missing_since.get_or_insert(now))
            .max();
        since.is_some_and(|since| now.duration_since(since) < AWAITS_ADOPTION)
            && old
                .recent
                .iter()
                .chain(&old.exempt)
                .all(|backup| !present.contains(&backup.id))
            && !input.sizes.iter().any(|new| new.is_of_lineage_of(old))
    });
    [input.sizes.clone(), absent].concat()
}

/// What a deleted policy leaves in the journal: the sizes of each lineage, with its newest and its exempt backups.
pub(super) fn amendments(policy: &SnapshotPolicy, now: Timestamp) -> Vec<NewEntry> {
    let mut amendments = Vec::new();
    for sizes in sizes_of(policy) {
        let backups = sizes.recent.last().into_iter().chain(sizes.exempt.iter().rev());
        for (index, backup) in backups.enumerate() {
            let mut sizes = Box::new(sizes.clone());
            if index >= FULL_COPIES {
                (sizes.recent, sizes.exempt) = (Vec::new(), vec![backup.clone()]);
            }
            amendments.push(NewEntry {
                unique_id: unique_id_of(&sizes.source),
                snapshot_id: backup.id.clone(),
                entry: Entry {
                    sizes: Some(sizes),
                    at: Some(now),
                    ..Entry::default()
                },
            });
        }
    }
    amendments
}

/// The pruned backups in the recycle bin that retention undeletes if it exempts them from the policy's rules. The key is
/// the group, which identifies a repository and a source path.
pub(super) fn returnable(facts: &PolicyFacts, now: Timestamp) -> BTreeMap<String, Vec<Backup>> {
    let prunes = facts.binned.iter().filter(|entry| entry.is_prune());
    let with_snapshot: BTreeSet<_> = facts
        .snapshots
        .iter()
        .filter(|view| view.metadata.deletion_timestamp.is_none() || view.annotation(PRUNED_BY).is_some())
        .filter_map(|view| view.snapshot_id())
        .collect();
    let in_bin: BTreeSet<_> = prunes.clone().map(|entry| &entry.spec.snapshot.id).collect();

    let mut groups: BTreeMap<String, Vec<Backup>> = BTreeMap::new();
    for entry in prunes {
        groups
            .entry(group_of_entry(entry))
            .or_default()
            .push(history::deleted_backup(entry, None, now));
    }

    // A user ends an exemption by deleting its Snapshot, and expects no earlier prune to take its place.
    for (source, backups) in &mut groups {
        let sizes = stored_sizes(sizes_of(&facts.policy), source);
        let last_removed = sizes
            .values()
            .flat_map(|sizes| sizes.recent.iter().chain(sizes.exempt.iter().map(|e| &e.backup)))
            .filter(|known| !with_snapshot.contains(&known.id) && !in_bin.contains(&known.id))
            .map(|known| known.ended_at)
            .max();
        backups.retain(|backup| backup.standing.is_in_history() && Some(backup.ended_at) > last_removed);
    }
    groups
}
