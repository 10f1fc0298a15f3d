//! Tests pinning with the mover binary, including when the operator never records the snapshot's new id.

use crate::support::{Fixture, batch, source};
use holdfast_protocol::outcome::{OperationResult, TakenSnapshot};
use holdfast_protocol::work::{BatchMember, EngineKind, Operation, PinItem};

pub fn pin(fixture: &Fixture, taken: &TakenSnapshot, on: bool) -> (String, bool, bool) {
    let item = PinItem {
        uid: taken.uid.clone(),
        snapshot_id: taken.snapshot_id.clone(),
        source: source(),
        start_time: Some(taken.start_time),
        on,
    };
    let run = fixture.run(Operation::Pin { item });
    assert_eq!(run.code, Some(0), "{}", run.message);
    match &run.outcome().result {
        OperationResult::Pinned {
            uid,
            snapshot_id,
            pinned,
            set_by_operator,
        } => {
            assert_eq!(*uid, taken.uid);
            (snapshot_id.to_string(), *pinned, *set_by_operator)
        }
        other => panic!("no pin: {other:?}"),
    }
}

fn member(taken: &TakenSnapshot) -> BatchMember {
    BatchMember {
        uid: taken.uid.clone(),
        snapshot_id: taken.snapshot_id.clone(),
        source: source(),
        start_time: Some(taken.start_time),
        justified_by: None,
        seen_here: true,
    }
}

fn pin_and_delete_find_snapshot_by_stale_id(fixture: &Fixture) {
    let taken = fixture.back_up(0..2);
    let (id, pinned, set_by_operator) = pin(fixture, &taken[0], true);
    assert!(pinned && set_by_operator);
    assert_ne!(id, taken[0].snapshot_id);
    // The operator crashed before recording the new id.
    assert_eq!(pin(fixture, &taken[0], true), (id.clone(), true, true));
    let mut pruned = member(&taken[0]);
    pruned.justified_by = Some(0);
    let run = fixture.run(Operation::DeleteBatch {
        members: vec![pruned],
        kept: vec![vec![taken[1].snapshot_id.to_string()]],
        others: Vec::new(),
    });
    assert_eq!(
        (run.result_codes(), run.code),
        ("P", Some(1)),
        "pinned: not pruned"
    );
    let run = fixture.run(batch(vec![member(&taken[0])]));
    assert_eq!((run.result_codes(), run.code), ("D", Some(0)), "{}", run.stdout);
    // The other snapshot is unaffected.
    let (id, ..) = pin(fixture, &taken[1], true);
    let (newer, pinned, set_by_operator) = pin(fixture, &taken[1], false);
    assert!(!pinned && !set_by_operator && newer != id);
}

#[test]
fn restic_finds_snapshot_by_stale_id() {
    pin_and_delete_find_snapshot_by_stale_id(&Fixture::with(EngineKind::Restic));
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_finds_snapshot_by_stale_id() {
    pin_and_delete_find_snapshot_by_stale_id(&Fixture::with(EngineKind::Kopia));
}
