//! Exempts the last Snapshots with the data that a PVC has lost from its policy's retention
//! (`docs/design/history.md#retention`). The recent sizes are stored in the policy's status, and move to the journal
//! when the policy is deleted.

use super::decide::{PolicyDecision, PolicyFacts};
use crate::cache::retention::{counts, group, stored_sizes, undeleted, unique_id_of};
use crate::cache::views::SnapshotView;
use crate::cache::{health, history};
use crate::repository_state::journal::{Entry, NewEntry};
use holdfast_api::SnapshotPolicy;
use holdfast_api::names::PRUNED_BY;
use holdfast_api::policy::{BackupSize, SourceSizes};
use holdfast_core::history::{Backup, Facts, History};
use holdfast_core::retention::shrink::{self, Exemption, SizeHistory};
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How long after its last backup the sizes of a lineage without Snapshots and exemptions are stored.
const ABSENT_SIZES_RETENTION: SignedDuration = SignedDuration::from_hours(7 * 24);

fn size_status(backup: shrink::Backup) -> BackupSize {
    let shrink::Backup { id, ended_at, bytes } = backup;
    BackupSize {
        id,
        ended_at,
        bytes: bytes.try_into().unwrap_or(i64::MAX),
        dropped_after: None,
        recovered_at: None,
    }
}

fn exemption_status(exemption: Exemption) -> BackupSize {
    BackupSize {
        dropped_after: Some(exemption.dropped_after),
        recovered_at: exemption.recovered_at,
        ..size_status(exemption.backup)
    }
}

/// Converts the sizes of one lineage to an entry of `status.retention.sizes`.
fn history_status(source: &str, lineage: String, history: SizeHistory) -> SourceSizes {
    SourceSizes {
        source: source.to_owned(),
        lineage,
        recent: history.recent.into_iter().map(size_status).collect(),
        exempt: history.exempt.into_iter().map(exemption_status).collect(),
    }
}

/// Updates the sizes and exemptions in `decision`, and returns the UIDs of the Snapshots that are exempt.
pub(super) fn decide(facts: &PolicyFacts, decision: &mut PolicyDecision, now: Timestamp) -> BTreeSet<String> {
    let mut groups: BTreeMap<String, Vec<Arc<SnapshotView>>> = BTreeMap::new();
    // A backup that cannot be restored at the moment stays exempt, because retention could still prune it.
    let counted = facts.snapshots.iter().filter(|view| counts(view));
    for view in counted.filter(|view| view.is_regular()) {
        groups
            .entry(group(view).unwrap_or_default())
            .or_default()
            .push(Arc::clone(view));
    }

    let mut pruned = returnable(facts, now);
    let stored = std::mem::take(&mut decision.sizes);
    decision.exempt_backups.clear();
    let mut uids = BTreeSet::new();
    let mut names = BTreeSet::new();
    for (source, views) in groups {
        let pruned = pruned.remove(&source).unwrap_or_default();
        let history = history_of(facts, &source, &views, pruned, now);
        let exemptions = history.exemptions();
        for backup in exemptions.backups {
            let exempt = views.iter().filter(|view| view.snapshot_id() == Some(&backup.id));
            uids.extend(exempt.map(|view| view.uid().to_owned()));
            decision.exempt_backups.push(backup.id.clone());
            // Every rule keeps the newest backup.
            if history.newest() != Some(backup) {
                names.insert(backup.name.clone());
            }
        }

        let sizes = exemptions.sizes.into_iter();
        decision
            .sizes
            .extend(sizes.map(|(lineage, sizes)| history_status(&source, lineage, sizes)));
    }

    keep_absent(&mut decision.sizes, stored, facts, now);

    let names: Vec<_> = names.into_iter().collect();
    decision.shrank = (!names.is_empty()).then(|| format!(
        "Retention keeps Snapshot {}, because a later backup was much smaller or is of a re-created PVC. Check \
         whether the volume lost data, or the policy has a new exclusion. The exemption ends when you delete the \
         Snapshot, or seven days after the PVC has its data back.",
        names.join(" and ")
    ));
    uids
}

/// Keeps the `stored` sizes of the lineages that have lost their Snapshots. If those were deleted with their schedule, the
/// policy adopts the backups again.
fn keep_absent(
    sizes: &mut Vec<SourceSizes>,
    mut stored: Vec<SourceSizes>,
    facts: &PolicyFacts,
    now: Timestamp,
) {
    let counted = facts.snapshots.iter().filter(|view| counts(view));
    let present: BTreeSet<_> = counted.filter_map(|view| view.snapshot_id()).collect();
    let is_recent = |backup: &BackupSize| now.duration_since(backup.ended_at) < ABSENT_SIZES_RETENTION;

    stored.retain(|old| {
        let mut backups = old.recent.iter().chain(&old.exempt);
        backups.all(|backup| !present.contains(&backup.id))
            && (!old.exempt.is_empty() || old.recent.iter().any(is_recent))
            && !sizes.iter().any(|new| new.is_of_lineage_of(old))
    });
    sizes.append(&mut stored);
}

/// What a deleted policy leaves in the journal: the sizes of each lineage, with its newest and its exempt backups.
pub(super) fn amendments(policy: &SnapshotPolicy, now: Timestamp) -> Vec<NewEntry> {
    let retention = policy.status.iter().flat_map(|status| &status.retention);
    let mut amendments = Vec::new();
    for sizes in retention.flat_map(|retention| &retention.sizes) {
        for backup in sizes.exempt.iter().chain(sizes.recent.last()) {
            amendments.push(NewEntry {
                unique_id: unique_id_of(&sizes.source),
                snapshot_id: backup.id.clone(),
                entry: Entry {
                    sizes: Some(Box::new(sizes.clone())),
                    at: Some(now),
                    ..Entry::default()
                },
            });
        }
    }
    amendments
}

/// The pruned backups in the recycle bin that retention undeletes if it exempts them from the policy's rules. The key is
/// the [`group`], which identifies a repository and a source path.
fn returnable(facts: &PolicyFacts, now: Timestamp) -> BTreeMap<String, Vec<Backup>> {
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
        if let Some(completed) = undeleted(entry, now)
            && let Some(mut backup) = history::deleted_backup(entry, now)
        {
            backup.name.clone_from(&entry.spec.snapshot.name);
            groups.entry(completed.group).or_default().push(backup);
        }
    }

    // A user ends an exemption by deleting its Snapshot, and expects no earlier prune to take its place.
    for (source, backups) in &mut groups {
        let sizes = stored_sizes(&facts.policy, source);
        let last_removed = sizes
            .values()
            .flat_map(|sizes| sizes.recent.iter().chain(sizes.exempt.iter().map(|e| &e.backup)))
            .filter(|known| !with_snapshot.contains(&known.id) && !in_bin.contains(&known.id))
            .map(|known| known.ended_at)
            .max();
        backups.retain(|backup| Some(backup.ended_at) > last_removed);
    }
    groups
}

/// Builds the backup history of one [`group`], `source`, from its Snapshots and its `pruned` backups in the recycle bin.
///
/// A pruned backup gets a Snapshot again if a user re-creates the namespace or lengthens the retention. Counting it
/// beforehand keeps it from displacing an exempt backup then.
fn history_of(
    facts: &PolicyFacts,
    source: &str,
    views: &[Arc<SnapshotView>],
    pruned: Vec<Backup>,
    now: Timestamp,
) -> History {
    // With `sourcePathOverride`, the group can continue with another PVC.
    let newest = views.iter().max_by_key(|view| view.started_at());
    let pvc = newest
        .and_then(|view| facts.volumes.get(view.recorded_pvc()?))
        .map(Arc::as_ref);

    // A backup that leaves the bin has two objects for a moment.
    let managed: BTreeSet<_> = views.iter().filter_map(|view| view.snapshot_id()).collect();
    let pruned = pruned.into_iter().filter(|backup| !managed.contains(&backup.id));
    let backups = views.iter().filter_map(|view| history::backup(view, now));

    let inputs = Facts {
        volume: pvc.map(|pvc| pvc.volume.clone()),
        backups: backups.chain(pruned).collect(),
        sizes: stored_sizes(&facts.policy, source),
        accepted_before: health::acceptance(pvc, views, now),
    };
    History::new(inputs, now)
}
