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
    pub(crate) ids: Vec<String>,
    /// New ids of rewritten snapshots, by request index. Also included in `ids`.
    pub(crate) rewritten: BTreeMap<usize, String>,
    /// Distinct kept ids that are missing and block a prune.
    pub(crate) missing: Vec<String>,
}

/// Plans each requested deletion against the first listing.
pub(crate) fn plan(
    members: &[BatchMember],
    kept: &[Vec<String>],
    others: &[String],
    listing: &Listing,
    clusters: &[&str],
) -> BatchPlan {
    let groups: Vec<Group<'_>> = kept.iter().map(|ids| Group::new(ids, listing)).collect();
    let member_ids = members.iter().map(|m| m.snapshot_id.as_str());
    let recorded: BTreeSet<&str> = member_ids.chain(others.iter().map(String::as_str)).collect();
    let mut rewritten = BTreeMap::new();
    let mut actions = Vec::new();
    for (number, member) in members.iter().enumerate() {
        let decided = action(member, listing, clusters);
        let other = match decided {
            Action::Delete | Action::AlreadyGone => rewritten_id(member, listing, clusters, &recorded),
            Action::Keep(_) => None,
        };
        let decided = if other.is_some() { Action::Delete } else { decided };
        let decided = match decided {
            Action::Delete if is_pinned_prune(member, listing, other) => Action::Keep(ResultCode::Pinned),
            Action::Delete => justified(member, &groups),
            Action::AlreadyGone | Action::Keep(_) => decided,
        };
        if decided == Action::Delete
            && let Some(id) = other
        {
            rewritten.insert(number, id.to_owned());
        }
        actions.push(decided);
    }
    let mut reported = BTreeSet::new();
    let missing = members
        .iter()
        .zip(&actions)
        .filter(|(_, action)| **action == Action::Keep(ResultCode::KeptSnapshotMissing))
        .filter_map(|(member, _)| group(member, &groups))
        .flat_map(|group| &group.missing)
        .filter(|id| reported.insert(**id))
        .map(|id| (*id).to_owned())
        .collect();
    let mut seen = BTreeSet::new();
    let mut to_delete = Vec::new();
    for (number, member) in members
        .iter()
        .enumerate()
        .filter(|(n, _)| actions[*n] == Action::Delete)
    {
        let recorded = Some(&member.snapshot_id).filter(|id| listing.contains(id));
        for id in recorded.into_iter().chain(rewritten.get(&number)) {
            if seen.insert(id.clone()) {
                to_delete.push(id.clone());
            }
        }
    }
    BatchPlan {
        actions,
        ids: to_delete,
        rewritten,
        missing,
    }
}

/// Whether this is a prune of a snapshot that is pinned under either id. Pins do not block a user's deletion.
fn is_pinned_prune(member: &BatchMember, listing: &Listing, other: Option<&str>) -> bool {
    let known_ids = [Some(member.snapshot_id.as_str()), other];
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
/// different snapshot. A start time in whole seconds cannot distinguish runs, so the UID tag must then match.
pub(crate) fn rewritten_id<'a>(
    member: &BatchMember,
    listing: &'a Listing,
    clusters: &[&str],
    recorded: &BTreeSet<&str>,
) -> Option<&'a str> {
    let listed = listing.find(&member.snapshot_id);
    let start = listed.map(|s| s.start).or(member.start_time)?;
    let coarse = start.subsec_nanosecond() == 0;
    let source = &member.source;
    let same = |s: &&SnapshotInfo| {
        let same_source = s.source == *source;
        let same_run = if coarse {
            s.start.as_second() == start.as_second() && s.snapshot_uid.as_deref() == Some(&member.uid)
        } else {
            s.start == start
                && (listed.is_some() || s.snapshot_uid.as_deref().is_none_or(|uid| uid == member.uid))
        };
        let same_files = listed.is_none_or(|listed| is_rewritten_copy(listed, s));
        let same_cluster = s
            .cluster
            .as_deref()
            .is_none_or(|tagged| clusters.contains(&tagged));
        same_source && same_run && same_cluster && same_files
    };
    let mut candidates = listing
        .snapshots
        .iter()
        .filter(|s| s.id != member.snapshot_id)
        .filter(same);
    let only = candidates.next()?;
    let unique = candidates.next().is_none();
    (unique && !recorded.contains(only.id.as_str())).then_some(only.id.as_str())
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
struct Group<'a> {
    empty: bool,
    missing: Vec<&'a str>,
    unreadable: bool,
}

impl<'a> Group<'a> {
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

fn group<'g, 'a>(member: &BatchMember, groups: &'g [Group<'a>]) -> Option<&'g Group<'a>> {
    groups.get(usize::try_from(member.justified_by?).ok()?)
}

/// Allows a prune only if its kept group is present, non-empty and fully listed.
fn justified(member: &BatchMember, groups: &[Group<'_>]) -> Action {
    if member.justified_by.is_none() {
        return Action::Delete;
    }
    match group(member, groups) {
        None => Action::Keep(ResultCode::KeptSnapshotMissing),
        Some(group) if group.empty || !group.missing.is_empty() => {
            Action::Keep(ResultCode::KeptSnapshotMissing)
        }
        // An unreadable snapshot cannot justify pruning another.
        Some(group) if group.unreadable => Action::Keep(ResultCode::Failed),
        Some(_) => Action::Delete,
    }
}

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
    if found
        .cluster
        .as_deref()
        .is_some_and(|tagged| !clusters.contains(&tagged))
    {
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
    failed: &BTreeSet<String>,
    readback: &Listing,
) -> Vec<ResultCode> {
    let result_code = |number: usize, member: &BatchMember, action: Action| {
        let rewritten = plan.rewritten.get(&number);
        let mut known_ids = [&member.snapshot_id].into_iter().chain(rewritten);
        let listed = known_ids.clone().any(|id| readback.contains(id));
        match action {
            Action::Keep(code) => code,
            Action::AlreadyGone if listed => ResultCode::StillListed,
            Action::AlreadyGone if member.seen_here => ResultCode::Absent,
            Action::AlreadyGone => ResultCode::NotInRepository,
            Action::Delete if !listed => ResultCode::Deleted,
            Action::Delete if known_ids.any(|id| failed.contains(id)) => ResultCode::Failed,
            Action::Delete => ResultCode::StillListed,
        }
    };
    members
        .iter()
        .zip(&plan.actions)
        .enumerate()
        .map(|(number, (member, action))| result_code(number, member, *action))
        .collect()
}

#[cfg(test)]
mod tests;
