//! Decides which snapshots a delete Job may delete, and which deletions are confirmed
//! (`docs/design/deletion.md#results`, `docs/design/retention.md#prune-justification`). Pure functions.
//!
//! - A snapshot is deleted only if it is readable, matches the recorded source and start time (to the
//!   second), and was not taken by another cluster. `clusters` holds this cluster and those that it replaces.
//! - A retention prune also requires that the snapshot is not pinned and that every snapshot retention kept
//!   still exists.
//! - Pinning changes ids. A stale id resolves to a new id only if exactly one snapshot matches and no other
//!   object records it.
//! - Only a second listing confirms a deletion. An already absent snapshot is confirmed only if its object
//!   recorded this repository.

use holdfast_engine::{Listing, SnapshotInfo};
use holdfast_protocol::ids::SnapshotId;
use holdfast_protocol::result_codes::ResultCode;
use holdfast_protocol::work::BatchMember;
use std::collections::{BTreeMap, BTreeSet};

/// The planned action for one requested deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Delete,
    /// Not listed; confirmed if the second listing agrees.
    AlreadyGone,
    /// Not deleted, for the given reason.
    Keep(ResultCode),
}

/// The plan of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BatchPlan {
    /// One action per requested deletion, in order.
    pub(crate) actions: Vec<Action>,
    /// Distinct ids to delete, in request order.
    pub(crate) ids: Vec<SnapshotId>,
    /// New ids of rewritten snapshots, by request index. Also included in `ids`.
    pub(crate) rewritten: BTreeMap<usize, SnapshotId>,
    /// Distinct kept ids that are missing and block a prune.
    pub(crate) missing: Vec<String>,
}

/// Plans each requested deletion against the first listing.
pub(crate) fn plan(
    members: &[BatchMember],
    kept: &[Vec<String>],
    others: &[SnapshotId],
    listing: &Listing,
    clusters: &[&str],
) -> BatchPlan {
    let groups: Vec<KeptGroup<'_>> = kept.iter().map(|ids| KeptGroup::new(ids, listing)).collect();
    let member_ids = members.iter().map(|m| &m.snapshot_id);
    let recorded: BTreeSet<&SnapshotId> = member_ids.chain(others.iter()).collect();

    let mut rewritten = BTreeMap::new();
    let mut actions = Vec::new();
    for (number, member) in members.iter().enumerate() {
        let mut decided = action(member, listing, clusters);
        let new_id = match decided {
            Action::Delete | Action::AlreadyGone => rewritten_id(member, listing, clusters, &recorded),
            Action::Keep(_) => None,
        };

        if decided == Action::Delete || new_id.is_some() {
            decided = if is_pinned_prune(member, listing, new_id) {
                Action::Keep(ResultCode::Pinned)
            } else {
                delete_if_justified(member, &groups)
            };
        }

        if decided == Action::Delete
            && let Some(id) = new_id
        {
            rewritten.insert(number, id.to_owned());
        }
        actions.push(decided);
    }

    BatchPlan {
        ids: ids_to_delete(members, &actions, &rewritten, listing),
        missing: missing_kept_ids(members, &actions, &groups),
        actions,
        rewritten,
    }
}

/// The value of [`BatchPlan::ids`].
fn ids_to_delete(
    members: &[BatchMember],
    actions: &[Action],
    rewritten: &BTreeMap<usize, SnapshotId>,
    listing: &Listing,
) -> Vec<SnapshotId> {
    let mut ids = Vec::new();
    for (number, member) in members.iter().enumerate() {
        if actions[number] != Action::Delete {
            continue;
        }

        if listing.contains(&member.snapshot_id) {
            ids.push(&member.snapshot_id);
        }
        ids.extend(rewritten.get(&number));
    }
    distinct(ids)
}

/// The value of [`BatchPlan::missing`].
fn missing_kept_ids(members: &[BatchMember], actions: &[Action], groups: &[KeptGroup<'_>]) -> Vec<String> {
    let ids = members
        .iter()
        .zip(actions)
        .filter(|(_, action)| **action == Action::Keep(ResultCode::KeptSnapshotMissing))
        .filter_map(|(member, _)| kept_group(member, groups))
        .flat_map(|group| group.missing.iter().copied());
    distinct(ids)
}

/// Removes repeated IDs, and keeps the order.
fn distinct<'a, T: Ord + ToOwned + ?Sized + 'a>(ids: impl IntoIterator<Item = &'a T>) -> Vec<T::Owned> {
    let mut seen = BTreeSet::new();
    ids.into_iter()
        .filter(|id| seen.insert(*id))
        .map(T::to_owned)
        .collect()
}

/// Whether this is a prune of a snapshot that is pinned under either id. Pins do not block a user's deletion.
fn is_pinned_prune(member: &BatchMember, listing: &Listing, new_id: Option<&SnapshotId>) -> bool {
    let known_ids = [Some(&member.snapshot_id), new_id];
    member.justified_by.is_some()
        && known_ids
            .into_iter()
            .flatten()
            .filter_map(|id| listing.find(id))
            .any(|found| found.pinned)
}

/// The id under which the snapshot was rewritten: the only listed snapshot with the same source and start
/// time that belongs to no other object.
///
/// If the recorded id still exists, the contents must be identical too, because a repaired copy is a
/// different snapshot.
pub(crate) fn rewritten_id<'a>(
    member: &BatchMember,
    listing: &'a Listing,
    clusters: &[&str],
    recorded: &BTreeSet<&SnapshotId>,
) -> Option<&'a SnapshotId> {
    let listed = listing.find(&member.snapshot_id);
    let mut candidates = listing.snapshots.iter().filter(|candidate| {
        candidate.id != member.snapshot_id
            && candidate.source == member.source
            && is_same_run(candidate, member, listed)
            && !is_of_other_cluster(candidate, clusters)
            && listed.is_none_or(|listed| is_rewritten_copy(listed, candidate))
    });

    let only = candidates.next()?;
    let is_unique = candidates.next().is_none();
    (is_unique && !recorded.contains(&only.id)).then_some(&only.id)
}

/// Whether `candidate` is from the same backup run as `member`, whose snapshot may still be `listed` under its recorded ID.
fn is_same_run(candidate: &SnapshotInfo, member: &BatchMember, listed: Option<&SnapshotInfo>) -> bool {
    let Some(start) = listed.map(|listed| listed.start).or(member.start_time) else {
        return false;
    };
    let tagged_uid = candidate.snapshot_uid.as_deref();

    // A start time in whole seconds cannot distinguish runs, so the UID tag must then match.
    if start.subsec_nanosecond() == 0 {
        return candidate.start.as_second() == start.as_second() && tagged_uid == Some(member.uid.as_str());
    }
    candidate.start == start && (listed.is_some() || tagged_uid.is_none_or(|uid| uid == member.uid))
}

fn is_of_other_cluster(snapshot: &SnapshotInfo, clusters: &[&str]) -> bool {
    snapshot
        .cluster
        .as_deref()
        .is_some_and(|tagged| !clusters.contains(&tagged))
}

/// Whether two ids denote the same snapshot: same source, start time, tags and known root.
pub(crate) fn is_rewritten_copy(first: &SnapshotInfo, other: &SnapshotInfo) -> bool {
    first.id != other.id
        && first.source == other.source
        && first.start == other.start
        && first.cluster == other.cluster
        && first.snapshot_uid == other.snapshot_uid
        && first.root.is_some()
        && first.root == other.root
}

/// The state of one group of snapshots that retention kept.
struct KeptGroup<'a> {
    empty: bool,
    missing: Vec<&'a str>,
    unreadable: bool,
}

impl<'a> KeptGroup<'a> {
    fn new(ids: &'a [String], listing: &Listing) -> Self {
        let mut group = Self {
            empty: ids.is_empty(),
            missing: Vec::new(),
            unreadable: false,
        };

        for id in ids.iter().map(String::as_str) {
            // Snapshots are sorted by id, so a binary search finds the match for a short id.
            let index = listing.snapshots.partition_point(|s| s.id.as_str() < id);
            let found = listing.snapshots.get(index).is_some_and(|s| s.id.starts_with(id));
            if found && !id.is_empty() {
                continue;
            }

            if !id.is_empty() && listing.unreadable.iter().any(|u| u.starts_with(id)) {
                group.unreadable = true;
            } else {
                group.missing.push(id);
            }
        }
        group
    }
}

fn kept_group<'g, 'a>(member: &BatchMember, groups: &'g [KeptGroup<'a>]) -> Option<&'g KeptGroup<'a>> {
    groups.get(usize::try_from(member.justified_by?).ok()?)
}

/// Allows a prune only if its kept group is present, non-empty and fully listed.
fn delete_if_justified(member: &BatchMember, groups: &[KeptGroup<'_>]) -> Action {
    if member.justified_by.is_none() {
        return Action::Delete;
    }

    match kept_group(member, groups) {
        None => Action::Keep(ResultCode::KeptSnapshotMissing),
        Some(group) if group.empty || !group.missing.is_empty() => {
            Action::Keep(ResultCode::KeptSnapshotMissing)
        }
        // An unreadable snapshot cannot justify pruning another.
        Some(group) if group.unreadable => Action::Keep(ResultCode::Failed),
        Some(_) => Action::Delete,
    }
}

/// The action for the member's recorded ID, before pins, rewritten IDs and kept snapshots are considered.
pub(crate) fn action(member: &BatchMember, listing: &Listing, clusters: &[&str]) -> Action {
    let Some(found) = listing.find(&member.snapshot_id) else {
        // An unreadable snapshot cannot be identified, so it is kept.
        let unreadable = listing.contains(&member.snapshot_id);
        return if unreadable {
            Action::Keep(ResultCode::Failed)
        } else {
            Action::AlreadyGone
        };
    };

    if is_of_other_cluster(found, clusters) {
        return Action::Keep(ResultCode::OtherCluster);
    }

    if matches_recorded(member, found) {
        Action::Delete
    } else {
        Action::Keep(ResultCode::Mismatch)
    }
}

fn matches_recorded(member: &BatchMember, found: &SnapshotInfo) -> bool {
    member.source == found.source
        && member
            .start_time
            .is_none_or(|recorded| recorded.as_second() == found.start.as_second())
}

/// Derives each deletion's result code from the plan, the failed ids and the second listing.
pub(crate) fn result_codes(
    members: &[BatchMember],
    plan: &BatchPlan,
    failed: &BTreeSet<SnapshotId>,
    readback: &Listing,
) -> Vec<ResultCode> {
    let mut codes = Vec::new();
    for (number, member) in members.iter().enumerate() {
        let rewritten = plan.rewritten.get(&number);
        let mut known_ids = [&member.snapshot_id].into_iter().chain(rewritten);
        let listed = known_ids.clone().any(|id| readback.contains(id));

        codes.push(match plan.actions[number] {
            Action::Keep(code) => code,
            Action::AlreadyGone if listed => ResultCode::StillListed,
            Action::AlreadyGone if member.seen_here => ResultCode::Absent,
            Action::AlreadyGone => ResultCode::NotInRepository,
            Action::Delete if !listed => ResultCode::Deleted,
            Action::Delete if known_ids.any(|id| failed.contains(id)) => ResultCode::Failed,
            Action::Delete => ResultCode::StillListed,
        });
    }
    codes
}

#[cfg(test)]
mod tests;
