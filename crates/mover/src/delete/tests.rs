//! Tests batch deletion against a fake repository with injected failures.
#![allow(clippy::unwrap_used)]
use super::*;
use crate::test_support::{snapshot, unexpected_calls};
use holdfast_engine::{BackupRequest, Listing, PinChange, SnapshotInfo};
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use holdfast_protocol::work::SourceId;
use proptest::prelude::*;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

/// How the fake's `delete` fails.
#[derive(Debug, Clone, Copy)]
enum FailureMode {
    /// Deletes nothing if the call has a poisoned id.
    AllOrNothing,
    /// Deletes the ids before the first poisoned id.
    UpToPoison,
    /// Deletes all but the failing IDs, then reports an error.
    AroundPoison,
    /// Deletes half of any batch and then fails. A single ID is deleted unless it is a failing ID.
    Half,
    /// Panics on a failing ID, before deleting anything.
    Panic,
    /// Reports success but deletes nothing.
    FalseSuccess,
    /// Reports an error for every call and has deleted everything.
    FalseAlarm,
}

struct Fake {
    stored: RefCell<BTreeSet<SnapshotId>>,
    poison: BTreeSet<SnapshotId>,
    mode: FailureMode,
    calls: RefCell<Vec<Vec<SnapshotId>>>,
    lists: Cell<usize>,
    failing_list: Option<usize>,
}

fn broken(what: &str) -> EngineError {
    EngineError::new(
        ErrorClass::Unreachable,
        what,
        "input/output error",
        "Check the disk",
    )
}

fn id(n: usize) -> SnapshotId {
    format!("{n:064}").into()
}

impl Fake {
    fn new(count: usize, poison: &[usize], mode: FailureMode) -> Self {
        Self {
            stored: RefCell::new((0..count).map(id).collect()),
            poison: poison.iter().copied().map(id).collect(),
            mode,
            calls: RefCell::default(),
            lists: Cell::new(0),
            failing_list: None,
        }
    }

    fn remove<'a>(&self, ids: impl IntoIterator<Item = &'a SnapshotId>) {
        for id in ids {
            self.stored.borrow_mut().remove(id);
        }
    }
}

impl Repository for Fake {
    fn unique_id(&self) -> &RepositoryId {
        &crate::test_support::REPOSITORY_ID
    }

    fn list(&self) -> Result<Listing, EngineError> {
        self.lists.set(self.lists.get() + 1);
        if self.failing_list == Some(self.lists.get()) {
            return Err(broken("the listing failed"));
        }
        let stored = self.stored.borrow();
        let snapshots = stored.iter().map(|id| snapshot(id, "/pvc/data"));
        Ok(Listing {
            snapshots: snapshots.collect(),
            unreadable: Vec::new(),
        })
    }

    fn survey_and_back_up(
        &mut self,
        _requests: &[BackupRequest],
        _: holdfast_engine::backup::survey::Prepare<'_>,
        _taken: &mut dyn FnMut(usize, &SnapshotInfo),
    ) -> Result<(), EngineError> {
        Err(broken("no backups here"))
    }

    fn pin(&self, id: &SnapshotId, change: PinChange) -> Result<(), EngineError> {
        panic!("asked to pin {id}: {change:?}");
    }

    unexpected_calls!();

    fn delete(&self, ids: &[SnapshotId]) -> Result<(), EngineError> {
        self.calls.borrow_mut().push(ids.to_vec());
        let poisonous = |id: &SnapshotId| self.poison.contains(id);
        let first_bad = ids.iter().position(poisonous);
        match self.mode {
            FailureMode::FalseSuccess => return Ok(()),
            FailureMode::FalseAlarm => {
                self.remove(ids);
                return Err(broken("a false alarm"));
            }
            FailureMode::Half if ids.len() > 1 => {
                self.remove(ids[..ids.len() / 2].iter().filter(|i| !poisonous(i)));
                return Err(broken("half of it failed"));
            }
            FailureMode::Half
            | FailureMode::AllOrNothing
            | FailureMode::UpToPoison
            | FailureMode::AroundPoison
            | FailureMode::Panic => {}
        }
        let Some(bad) = first_bad else {
            self.remove(ids);
            return Ok(());
        };
        match self.mode {
            FailureMode::UpToPoison => self.remove(&ids[..bad]),
            FailureMode::AroundPoison => self.remove(ids.iter().filter(|i| !poisonous(i))),
            FailureMode::Panic => panic!("poison"),
            FailureMode::AllOrNothing
            | FailureMode::Half
            | FailureMode::FalseSuccess
            | FailureMode::FalseAlarm => {}
        }
        Err(broken("a poisonous id"))
    }
}

fn members(count: usize) -> Vec<BatchMember> {
    (0..count)
        .map(|n| BatchMember {
            uid: format!("uid-{n}"),
            snapshot_id: id(n),
            source: SourceId {
                username: "policy".to_owned(),
                hostname: "ns".to_owned(),
                path: "/pvc/data".to_owned(),
            },
            start_time: None,
            justified_by: None,
            seen_here: true,
        })
        .collect()
}

/// The result codes and the error message, if any.
fn run_batch(fake: &Fake, count: usize) -> (Option<Vec<ResultCode>>, Option<String>) {
    let (result, message) = match run(fake, &["cluster"], &members(count), &[], &[]) {
        Ok(result) => (result, None),
        Err(failed) => (
            *failed.result,
            failed.failure.details.or(Some(failed.failure.message)),
        ),
    };
    let result_codes = match result {
        OperationResult::Batch {
            missing: _,
            result_codes,
        } => Some(result_codes::read(&result_codes, count).unwrap()),
        OperationResult::None
        | OperationResult::Bootstrapped { .. }
        | OperationResult::Probed { .. }
        | OperationResult::BackedUp { .. }
        | OperationResult::Read { .. }
        | OperationResult::Listed { .. }
        | OperationResult::Restore(_)
        | OperationResult::Maintained { .. }
        | OperationResult::Pinned { .. }
        | OperationResult::Verified(_)
        | OperationResult::Replicated(_)
        | OperationResult::NeedsUser { .. }
        | OperationResult::ForeignFiles { .. }
        | OperationResult::NotOwner { .. } => None,
    };
    (result_codes, message)
}

#[test]
fn success_needs_one_delete_and_two_listings() {
    let fake = Fake::new(200, &[], FailureMode::AllOrNothing);
    assert_eq!(
        run_batch(&fake, 200),
        (Some(vec![ResultCode::Deleted; 200]), None)
    );
    assert_eq!((fake.calls.borrow().len(), fake.lists.get()), (1, 2));
}

#[test]
fn absent_snapshots_need_no_delete_call() {
    let fake = Fake::new(0, &[], FailureMode::AllOrNothing);
    assert_eq!(run_batch(&fake, 3), (Some(vec![ResultCode::Absent; 3]), None));
    assert_eq!(fake.calls.borrow().len(), 0);
}

#[test]
fn failing_id_is_isolated() {
    let modes = [
        FailureMode::AllOrNothing,
        FailureMode::UpToPoison,
        FailureMode::AroundPoison,
        FailureMode::Half,
        FailureMode::Panic,
    ];
    for mode in modes {
        for bad in [0, 77, 199] {
            let fake = Fake::new(200, &[bad], mode);
            let (result_codes, message) = run_batch(&fake, 200);
            let mut expected = vec![ResultCode::Deleted; 200];
            expected[bad] = ResultCode::Failed;
            assert_eq!(result_codes, Some(expected), "{mode:?} {bad}");
            assert!(message.unwrap().contains(id(bad).as_str()));
            let calls = fake.calls.borrow().len();
            assert!(calls <= 40, "{mode:?} {bad}: {calls} calls");
        }
    }
}

#[test]
fn listings_are_bounded_when_every_delete_fails() {
    let all: Vec<usize> = (0..200).collect();
    let fake = Fake::new(200, &all, FailureMode::AllOrNothing);
    assert_eq!(run_batch(&fake, 200).0, Some(vec![ResultCode::Failed; 200]));
    assert_eq!(fake.lists.get(), MAX_RELISTS + 2);
    assert!(fake.calls.borrow().len() < 250, "{}", fake.calls.borrow().len());
}

#[test]
fn read_back_detects_false_success() {
    let fake = Fake::new(5, &[], FailureMode::FalseSuccess);
    assert_eq!(
        run_batch(&fake, 5),
        (Some(vec![ResultCode::StillListed; 5]), None)
    );
}

#[test]
fn read_back_overrides_false_error() {
    let fake = Fake::new(5, &[], FailureMode::FalseAlarm);
    assert_eq!(run_batch(&fake, 5), (Some(vec![ResultCode::Deleted; 5]), None));
    let single = Fake::new(1, &[], FailureMode::FalseAlarm);
    assert_eq!(run_batch(&single, 1), (Some(vec![ResultCode::Deleted]), None));
}

#[test]
fn failed_listing_confirms_nothing() {
    for failing in 1..=3 {
        let mut fake = Fake::new(5, &[2], FailureMode::AllOrNothing);
        fake.failing_list = Some(failing);
        let (result_codes, message) = run_batch(&fake, 5);
        assert_eq!(result_codes, None, "listing {failing}");
        assert!(message.unwrap().contains("the listing failed"));
    }
    let mut fake = Fake::new(5, &[], FailureMode::AllOrNothing);
    fake.failing_list = Some(2);
    assert_eq!(run_batch(&fake, 5).0, None, "the read-back");
}

proptest! {
    /// In every failure mode, confirmed snapshots are gone, deletable snapshots are deleted, and other
    /// snapshots remain.
    #[test]
    fn results_are_accurate_in_every_failure_mode(
        count in 1usize..60,
        poison in prop::collection::btree_set(0usize..60, 0..60),
        requested in 1usize..60,
        mode in prop::sample::select(vec![
            FailureMode::AllOrNothing, FailureMode::UpToPoison, FailureMode::AroundPoison, FailureMode::Half, FailureMode::FalseSuccess,
            FailureMode::FalseAlarm,
        ]),
    ) {
        let poison: Vec<usize> = poison.into_iter().collect();
        let fake = Fake::new(count, &poison, mode);
        let result_codes = run_batch(&fake, requested).0.unwrap();
        let stored = fake.stored.borrow();
        for (n, code) in result_codes.into_iter().enumerate() {
            prop_assert_eq!(code.confirms(), !stored.contains(&id(n)));
            let blocked = poison.contains(&n) || matches!(mode, FailureMode::FalseSuccess);
            prop_assert!(code.confirms() || blocked, "{:?} {}", mode, n);
        }
        for n in requested..count {
            prop_assert!(stored.contains(&id(n)));
        }
        for call in fake.calls.borrow().iter() {
            let once: BTreeSet<_> = call.iter().collect();
            prop_assert_eq!(once.len(), call.len());
        }
    }
}
