//! Checks before a prune that the snapshots which retention kept in its place still exist
//! (`docs/design/retention.md#prune-justification`).
//!
//! If a kept snapshot has vanished from the repository, the prune is cancelled. Kept snapshots whose objects
//! were deleted since are ignored; if none remain, the currently kept snapshots are used. If there are none
//! either, the prune is cancelled, so the last snapshot is never pruned. The delete Job repeats the check
//! against the repository.

use super::gfs::{Completed, Retained};
use crate::ids::SnapshotId;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of kept IDs stored with a prune, newest first. They must fit an annotation and a job spec.
pub const LIMIT: usize = 256;

/// Current state of a snapshot that retention kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeptState {
    /// Recorded by a non-terminating Snapshot.
    Kept,
    /// Recorded by a Snapshot that has the `Vanished` condition.
    Vanished,
    /// No longer recorded by a non-terminating Snapshot.
    Gone,
    /// Recorded, but the snapshot's ID may have changed.
    InDoubt,
}

/// Whether a prune may still be carried out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Justified {
    /// Prune only if the mover finds all these IDs; never empty.
    By(Vec<SnapshotId>),
    /// Cancel the prune because these IDs vanished or, if empty, because nothing is kept.
    Void(Vec<SnapshotId>),
    /// Wait until the current IDs of these snapshots are known.
    Later(Vec<SnapshotId>),
}

/// Checks a prune against the IDs in its annotation, falling back to `kept_now`.
#[must_use]
pub fn justify(
    annotated: &[SnapshotId],
    state_of: impl Fn(&SnapshotId) -> KeptState,
    kept_now: Vec<SnapshotId>,
) -> Justified {
    let mut kept = Vec::new();
    let mut vanished = Vec::new();
    let mut in_doubt = Vec::new();
    for id in annotated {
        match state_of(id) {
            KeptState::Kept => kept.push(id.clone()),
            KeptState::Vanished => vanished.push(id.clone()),
            KeptState::Gone => {}
            KeptState::InDoubt => in_doubt.push(id.clone()),
        }
    }

    if !vanished.is_empty() {
        return Justified::Void(vanished);
    }

    if kept.is_empty() && in_doubt.is_empty() {
        in_doubt.extend(
            kept_now
                .iter()
                .filter(|id| state_of(id) == KeptState::InDoubt)
                .cloned(),
        );
        kept = kept_now;
    }
    if !in_doubt.is_empty() {
        return Justified::Later(in_doubt);
    }

    kept.truncate(LIMIT);
    if kept.is_empty() {
        Justified::Void(Vec::new())
    } else {
        Justified::By(kept)
    }
}

/// Returns each group's distinct kept IDs, newest first, at most [`LIMIT`]. Only the highest grade that the
/// group keeps is included.
#[must_use]
pub fn kept_ids(snapshots: &[Completed], retained: &Retained) -> BTreeMap<String, Vec<SnapshotId>> {
    let by_uid: BTreeMap<&str, &Completed> = snapshots.iter().map(|s| (s.uid.as_str(), s)).collect();
    let kept: Vec<&Completed> = retained
        .keep
        .iter()
        .filter_map(|uid| by_uid.get(uid.as_str()).copied())
        .collect();
    let mut best = BTreeMap::new();
    for snapshot in &kept {
        let grade = best.entry(&snapshot.group).or_insert(snapshot.standing.rank());
        *grade = snapshot.standing.rank().max(*grade);
    }

    let mut seen = BTreeSet::new();
    let mut groups: BTreeMap<String, Vec<SnapshotId>> = BTreeMap::new();
    for kept in kept.into_iter().filter(|s| s.standing.rank() == best[&s.group]) {
        let ids = groups.entry(kept.group.clone()).or_default();
        if ids.len() < LIMIT && seen.insert((&kept.group, &kept.id)) {
            ids.push(kept.id.clone());
        }
    }

    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Grade, Standing};
    use crate::retention::{Keep, retain};
    use jiff::Timestamp;

    fn snapshot_ids(ids: &[&str]) -> Vec<SnapshotId> {
        ids.iter().copied().map(SnapshotId::from).collect()
    }

    fn state_from_prefix(id: &SnapshotId) -> KeptState {
        match id.chars().next() {
            Some('k') => KeptState::Kept,
            Some('v') => KeptState::Vanished,
            Some('d') => KeptState::InDoubt,
            _ => KeptState::Gone,
        }
    }

    #[test]
    fn ids_of_deleted_snapshots_are_dropped() {
        let by = justify(
            &snapshot_ids(&["k1", "gone", "k2"]),
            state_from_prefix,
            snapshot_ids(&["k9"]),
        );
        assert_eq!(by, Justified::By(snapshot_ids(&["k1", "k2"])));
    }

    #[test]
    fn partial_snapshots_justify_only_without_complete_ones() {
        let completed = |id: &str, grade| Completed {
            uid: format!("u-{id}"),
            id: id.into(),
            group: "g".to_owned(),
            ended_at: Timestamp::UNIX_EPOCH,
            standing: Standing {
                grade,
                ..Standing::default()
            },
            ..Completed::default()
        };
        let kept = |snapshots: &[Completed]| {
            let retained = Retained {
                keep: snapshots.iter().map(|s| s.uid.clone()).collect(),
                ..Retained::default()
            };
            kept_ids(snapshots, &retained)["g"].clone()
        };
        assert_eq!(
            kept(&[completed("p", Grade::Partial), completed("w", Grade::Complete)]),
            ["w"]
        );
        assert_eq!(
            kept(&[completed("p", Grade::Partial), completed("q", Grade::Partial)]),
            ["p", "q"]
        );
    }

    #[test]
    fn vanished_kept_snapshot_cancels_prune() {
        let void = justify(
            &snapshot_ids(&["k1", "v1", "v2"]),
            state_from_prefix,
            snapshot_ids(&["k9"]),
        );
        assert_eq!(void, Justified::Void(snapshot_ids(&["v1", "v2"])));
    }

    #[test]
    fn prune_waits_for_uncertain_ids() {
        assert_eq!(
            justify(&snapshot_ids(&["k1", "d1"]), state_from_prefix, snapshot_ids(&[])),
            Justified::Later(snapshot_ids(&["d1"]))
        );
        assert_eq!(
            justify(
                &snapshot_ids(&["gone"]),
                state_from_prefix,
                snapshot_ids(&["k1", "d1"])
            ),
            Justified::Later(snapshot_ids(&["d1"]))
        );
        assert_eq!(
            justify(&snapshot_ids(&["v1", "d1"]), state_from_prefix, snapshot_ids(&[])),
            Justified::Void(snapshot_ids(&["v1"]))
        );
    }

    #[test]
    fn falls_back_to_current_ids_and_never_prunes_last_snapshot() {
        assert_eq!(
            justify(&snapshot_ids(&["gone"]), state_from_prefix, snapshot_ids(&["k9"])),
            Justified::By(snapshot_ids(&["k9"]))
        );
        // Kopiur's prunes name no IDs.
        assert_eq!(
            justify(&[], state_from_prefix, snapshot_ids(&["k9"])),
            Justified::By(snapshot_ids(&["k9"]))
        );
        assert_eq!(
            justify(&snapshot_ids(&["gone"]), state_from_prefix, Vec::new()),
            Justified::Void(Vec::new())
        );
        assert_eq!(
            justify(&[], state_from_prefix, Vec::new()),
            Justified::Void(Vec::new())
        );
    }

    #[test]
    fn kept_ids_are_newest_first_distinct_and_limited() {
        let snapshot = |n: i64, group: &str, id: String| Completed {
            uid: format!("{group}-{n}"),
            id: id.into(),
            group: group.to_owned(),
            ended_at: Timestamp::from_second(n).expect("time"),
            ..Completed::default()
        };
        let mut all: Vec<Completed> = (0..400).map(|n| snapshot(n, "big", format!("b{n}"))).collect();
        all.extend((0..3).map(|n| snapshot(n, "twice", "same".to_owned())));
        let keep = Keep {
            latest: Some(300),
            ..Keep::default()
        };
        let ids = kept_ids(&all, &retain(&all, Some(&keep)));
        assert_eq!((ids["big"].len(), ids["big"][0].as_str()), (LIMIT, "b399"));
        assert_eq!(ids["twice"], ["same"]);
    }
}
