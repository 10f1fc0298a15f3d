//! The pin operation: adds or removes the pin that protects a snapshot from retention in the repository.
//!
//! Pinning changes the snapshot's id, so the result is read back and reports the new id. A retried Job finds
//! the rewritten snapshot and writes nothing. If a crash left both ids, the one in the requested state is
//! reported and neither is deleted. The operator keeps conflicting delete Jobs away.

use crate::delete::plan::{self, Action};
use crate::failure::{Failed, operation_failed};
use crate::log::log;
use holdfast_engine::{Listing, PinChange, Repository, SnapshotInfo};
use holdfast_protocol::outcome::OperationResult;
use holdfast_protocol::result_codes::ResultCode;
use holdfast_protocol::work::{BatchMember, PinItem};
use std::collections::BTreeSet;

/// Brings the snapshot into the requested state, and returns its current ID.
pub(crate) fn run(
    repository: &dyn Repository,
    clusters: &[&str],
    item: &PinItem,
) -> Result<OperationResult, Failed> {
    let found = find(&repository.list()?, clusters, item)?;
    if has_requested_state(&found, item) {
        log(&format!(
            "backup {} already has the requested pin state",
            found.id
        ));
        return Ok(result(item, &found));
    }

    let change = if item.on {
        PinChange::Add
    } else {
        PinChange::Remove
    };
    repository.pin(&found.id, change)?;
    let now = read_back(&repository.list()?, &found, item)?;
    if !has_requested_state(&now, item) {
        return Err(failed(format!(
            "the backup engine reported success, but backup {} is still {}; the operation is retried",
            now.id,
            if now.pinned { "pinned" } else { "not pinned" }
        )));
    }

    log(&format!("backup {} now has id {}", found.id, now.id));
    Ok(result(item, &now))
}

/// Any client's pin satisfies a pin request; unpinning removes only Holdfast's pin.
fn has_requested_state(found: &SnapshotInfo, item: &PinItem) -> bool {
    if item.on { found.pinned } else { !found.pin_is_ours }
}

fn result(item: &PinItem, found: &SnapshotInfo) -> OperationResult {
    OperationResult::Pinned {
        uid: item.uid.clone(),
        snapshot_id: found.id.clone(),
        pinned: found.pinned,
        set_by_operator: found.pin_is_ours,
    }
}

/// Finds the snapshot under its current id.
fn find(listing: &Listing, clusters: &[&str], item: &PinItem) -> Result<SnapshotInfo, Failed> {
    let member = BatchMember {
        uid: item.uid.clone(),
        snapshot_id: item.snapshot_id.clone(),
        source: item.source.clone(),
        start_time: item.start_time,
        justified_by: None,
        seen_here: true,
    };

    let id = &item.snapshot_id;
    let recorded = match plan::action(&member, listing, clusters) {
        Action::Delete => listing.find(id),
        Action::AlreadyGone => None,
        Action::Keep(ResultCode::OtherCluster) => {
            return Err(failed(format!(
                "backup {id} belongs to another cluster and was not changed; pin it from that cluster or \
                 with the kopia or restic CLI"
            )));
        }
        Action::Keep(
            ResultCode::Deleted
            | ResultCode::Absent
            | ResultCode::NotInRepository
            | ResultCode::Failed
            | ResultCode::StillListed
            | ResultCode::Mismatch
            | ResultCode::RepositoryReplaced
            | ResultCode::KeptSnapshotMissing
            | ResultCode::Pinned,
        ) => {
            return Err(failed(format!(
                "backup {id} was not changed: it is unreadable, or its source or start time differs \
                 from the Snapshot's status. Check the repository"
            )));
        }
    };

    let new_id = plan::rewritten_id(&member, listing, clusters, &BTreeSet::from([id]));
    let rewritten = new_id.and_then(|new_id| listing.find(new_id));
    preferred_copy(recorded.into_iter().chain(rewritten), item).ok_or_else(|| {
        failed(format!(
            "backup {id} is not in the repository; check whether another client deleted it"
        ))
    })
}

/// Finds the rewritten snapshot by comparing with `before`, which also works for adopted snapshots with
/// another object's tag.
fn read_back(listing: &Listing, before: &SnapshotInfo, item: &PinItem) -> Result<SnapshotInfo, Failed> {
    let copies = listing
        .snapshots
        .iter()
        .filter(|info| info.id == before.id || plan::is_rewritten_copy(before, info));

    preferred_copy(copies, item).ok_or_else(|| {
        failed(format!(
            "backup {} disappeared from the repository after its pin was changed; check whether \
             another client deleted it",
            before.id
        ))
    })
}

/// The first copy of a snapshot that has the requested state, or else the first one.
fn preferred_copy<'a>(
    copies: impl Iterator<Item = &'a SnapshotInfo>,
    item: &PinItem,
) -> Option<SnapshotInfo> {
    // `false` sorts before `true`, and the first of equal keys wins.
    copies
        .min_by_key(|copy| !has_requested_state(copy, item))
        .cloned()
}

fn failed(message: String) -> Failed {
    operation_failed(message).into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::test_support::{self, unexpected_calls};
    use holdfast_engine::{BackupRequest, EngineError};
    use holdfast_protocol::ids::{RepositoryId, SnapshotId};
    use holdfast_protocol::work::SourceId;
    use jiff::Timestamp;
    use std::cell::{Cell, RefCell};

    /// A repository in which pinning changes the id.
    struct Fake {
        stored: RefCell<Vec<SnapshotInfo>>,
        writes: Cell<usize>,
        drops_writes: bool,
    }

    fn start() -> Timestamp {
        Timestamp::new(1, 5).unwrap()
    }

    fn snapshot(id: &str, (pinned, set_by_operator): (bool, bool)) -> SnapshotInfo {
        SnapshotInfo {
            start: start(),
            cluster: Some("here".to_owned()),
            snapshot_uid: Some("uid".to_owned()),
            pinned,
            pin_is_ours: set_by_operator,
            ..test_support::snapshot(id, "/data")
        }
    }

    fn item(id: &str, on: bool) -> PinItem {
        PinItem {
            uid: "uid".to_owned(),
            snapshot_id: id.into(),
            source: SourceId {
                username: "policy".to_owned(),
                hostname: "ns".to_owned(),
                path: "/data".to_owned(),
            },
            start_time: Some(start()),
            on,
        }
    }

    fn fake(stored: &[SnapshotInfo]) -> Fake {
        Fake {
            stored: RefCell::new(stored.to_vec()),
            writes: Cell::new(0),
            drops_writes: false,
        }
    }

    impl Repository for Fake {
        fn unique_id(&self) -> &RepositoryId {
            &crate::test_support::REPOSITORY_ID
        }
        fn list(&self) -> Result<Listing, EngineError> {
            let mut snapshots = self.stored.borrow().clone();
            snapshots.sort_by(|a, b| a.id.cmp(&b.id));
            Ok(Listing {
                snapshots,
                unreadable: Vec::new(),
            })
        }
        fn survey_and_back_up(
            &mut self,
            _: &[BackupRequest],
            _: holdfast_engine::backup::survey::Prepare<'_>,
            _: &mut dyn FnMut(usize, &SnapshotInfo),
        ) -> Result<(), EngineError> {
            panic!("asked to back up");
        }
        fn delete(&self, ids: &[SnapshotId]) -> Result<(), EngineError> {
            panic!("asked to delete {ids:?}");
        }
        fn pin(&self, id: &SnapshotId, change: PinChange) -> Result<(), EngineError> {
            self.writes.set(self.writes.get() + 1);
            if self.drops_writes {
                return Ok(());
            }
            for info in self.stored.borrow_mut().iter_mut().filter(|info| info.id == *id) {
                info.id = format!("{id}-{}", self.writes.get()).into();
                info.pinned = change == PinChange::Add;
                info.pin_is_ours = info.pinned;
            }
            Ok(())
        }
        unexpected_calls!();
    }

    fn run_pin(fake: &Fake, item: &PinItem) -> Result<(String, bool, bool), String> {
        match run(fake, &["here"], item) {
            Ok(OperationResult::Pinned {
                uid,
                snapshot_id,
                pinned,
                set_by_operator,
            }) => {
                assert_eq!(uid, "uid");
                Ok((snapshot_id.into(), pinned, set_by_operator))
            }
            Ok(other) => panic!("{other:?}"),
            Err(failed) => Err(failed.failure.message),
        }
    }

    #[test]
    fn reports_new_id_and_retry_writes_nothing() {
        let stored = fake(&[snapshot("a", (false, false))]);
        let pinned = Ok(("a-1".to_owned(), true, true));
        assert_eq!(run_pin(&stored, &item("a", true)), pinned);
        // The first Job's result was lost, so the Snapshot still has the old id.
        assert_eq!(run_pin(&stored, &item("a", true)), pinned);
        assert_eq!(stored.writes.get(), 1);
        assert_eq!(
            run_pin(&stored, &item("a-1", false)),
            Ok(("a-1-2".to_owned(), false, false))
        );
    }

    #[test]
    fn adopted_snapshot_is_found_after_pinning() {
        let mut adopted = snapshot("a", (false, false));
        adopted.snapshot_uid = Some("of-the-object-before".to_owned());
        let stored = fake(&[adopted]);
        assert_eq!(
            run_pin(&stored, &item("a", true)),
            Ok(("a-1".to_owned(), true, true))
        );
        assert_eq!(
            run_pin(&stored, &item("a-1", false)),
            Ok(("a-1-2".to_owned(), false, false))
        );
    }

    #[test]
    fn foreign_pin_suffices_and_is_never_removed() {
        let stored = fake(&[snapshot("a", (true, false))]);
        for on in [true, false] {
            assert_eq!(
                run_pin(&stored, &item("a", on)),
                Ok(("a".to_owned(), true, false))
            );
        }
        assert_eq!(stored.writes.get(), 0);
    }

    #[test]
    fn duplicate_in_requested_state_is_reported() {
        let stored = fake(&[snapshot("a", (false, false)), snapshot("b", (true, true))]);
        assert_eq!(
            run_pin(&stored, &item("a", true)),
            Ok(("b".to_owned(), true, true))
        );
        assert_eq!(
            run_pin(&stored, &item("b", false)),
            Ok(("a".to_owned(), false, false))
        );
        assert_eq!((stored.writes.get(), stored.stored.borrow().len()), (0, 2));
    }

    #[test]
    fn ambiguous_or_mismatched_snapshot_is_not_changed() {
        let other = |change: &dyn Fn(&mut SnapshotInfo)| {
            let mut info = snapshot("a", (false, false));
            change(&mut info);
            fake(&[info])
        };
        for stored in [
            fake(&[]),
            fake(&[snapshot("b", (false, false)), snapshot("c", (false, false))]),
            other(&|info| info.cluster = Some("there".to_owned())),
            other(&|info| info.source.path = "/elsewhere".to_owned()),
            other(&|info| info.start = Timestamp::from_second(9).unwrap()),
        ] {
            assert!(run_pin(&stored, &item("a", true)).is_err());
            assert_eq!(stored.writes.get(), 0);
        }
    }

    #[test]
    fn success_without_effect_is_a_failure() {
        let stored = Fake {
            drops_writes: true,
            ..fake(&[snapshot("a", (false, false))])
        };
        let why = run_pin(&stored, &item("a", true)).unwrap_err();
        assert!(why.contains("still not pinned"), "{why}");
    }
}
