//! Tests non-root movers on volumes with root-owned directories, on both engines.

use crate::restores::{restore_item, result};
use crate::support::{Fixture, batch, member};
use holdfast_protocol::outcome::{FailureClass, TakenSnapshot};
use holdfast_protocol::restore::{Existing, RestoreResult};
use holdfast_protocol::work::{Effort, EngineKind, Operation, Ownership};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};

macro_rules! on_both_engines {
    ($($case:ident),* $(,)?) => {$(
        mod $case {
            use super::{EngineKind, run_case};

            #[test]
            fn restic() {
                run_case(EngineKind::Restic, super::$case);
            }

            #[test]
            fn kopia() {
                if crate::kopia::is_available() {
                    run_case(EngineKind::Kopia, super::$case);
                }
            }
        }
    )*};
}

on_both_engines!(
    group_member_can_delete_snapshot,
    inaccessible_lost_and_found_is_tolerated,
    restores_root_owner_and_mode,
    overwrites_read_only_directories,
    unwritable_target_is_not_a_backend_error,
    undeletable_extra_file_fails_restore,
    file_server_snapshots_are_never_deleted,
);

fn run_case(engine: EngineKind, case: fn(&Fixture, &TakenSnapshot)) {
    if let Some((fixture, taken)) = Fixture::with_two_users(engine) {
        case(&fixture, &taken);
    }
}

fn replacing(fixture: &Fixture, taken: &TakenSnapshot, delete_extra: bool) -> Operation {
    let mut item = restore_item(fixture, taken, Existing::Replace);
    item.options.delete_extra = delete_extra;
    item.options.sparse = false;
    Operation::Restore { item }
}

fn group_member_can_delete_snapshot(fixture: &Fixture, taken: &TakenSnapshot) {
    let run = fixture.run_as(1000, batch(vec![member(taken)]));
    assert_eq!((run.code, run.result_codes()), (Some(0), "D"), "{}", run.message);
}

fn inaccessible_lost_and_found_is_tolerated(fixture: &Fixture, taken: &TakenSnapshot) {
    fixture.directory("repository/lost+found", 0o700);
    fixture.directory("target/lost+found", 0o700);
    let ownership = Ownership {
        owner: "ours".to_owned(),
        take_over: false,
        predecessors: Vec::new(),
    };
    let effort = Effort::Full;
    for operation in [
        Operation::Maintain { effort, ownership },
        replacing(fixture, taken, false),
    ] {
        let run = fixture.run_as(1000, operation);
        assert_eq!((run.code, run.class()), (Some(0), None), "{}", run.message);
    }
    assert!(fixture.path("target/sub/b").exists());
}

fn restores_root_owner_and_mode(fixture: &Fixture, _: &TakenSnapshot) {
    chown(fixture.path("source"), Some(1000), Some(2000)).unwrap();
    fixture.directory("source", 0o2750);
    let run = fixture.run(replacing(fixture, &fixture.back_up(0..1)[0], false));
    assert_eq!((run.code, run.class()), (Some(0), None), "{}", run.message);
    let root = fs::metadata(fixture.path("target")).unwrap();
    assert_eq!(
        (root.uid(), root.gid(), root.mode() & 0o7777),
        (1000, 2000, 0o2750)
    );
}

fn undeletable_extra_file_fails_restore(fixture: &Fixture, taken: &TakenSnapshot) {
    fixture.directory("target/wal", 0o755);
    fs::write(fixture.path("target/wal/newer"), "").unwrap();
    let run = fixture.run_as(1000, replacing(fixture, taken, true));
    // Exit code 0 stops the Job from overwriting the target again.
    assert_eq!((run.code, result(&run)), (Some(0), &RestoreResult::Incomplete));
    assert!(
        run.class() == Some(FailureClass::OperationFailed) && run.message.contains("target/wal"),
        "{}",
        run.message
    );
}

fn file_server_snapshots_are_never_deleted(fixture: &Fixture, taken: &TakenSnapshot) {
    fixture.directory("target/.zfs/snapshot/hourly", 0o755);
    let run = fixture.run(replacing(fixture, taken, true));
    assert!(
        run.code == Some(1) && run.message.contains("enableFileDeletion"),
        "{}",
        run.message
    );
    assert!(fixture.path("target/.zfs/snapshot/hourly").exists());
}

fn overwrites_read_only_directories(fixture: &Fixture, _: &TakenSnapshot) {
    fixture.directory("source/sub", 0o555);
    fixture.directory("target/unrelated", 0o555);
    chown(fixture.path("target/unrelated"), Some(1000), None).unwrap();
    let items = vec![fixture.item("read-only")];
    let taken = fixture
        .run_as(1000, Operation::Backup { items })
        .taken()
        .remove(0);
    for _ in 0..2 {
        let run = fixture.run_as(1000, replacing(fixture, &taken, false));
        assert_eq!((run.code, run.class()), (Some(0), None), "{}", run.message);
        assert_eq!(fs::read(fixture.path("target/sub/b")).unwrap().len(), 500);
        fs::write(fixture.path("target/sub/b"), "changed").unwrap();
    }
    for name in ["target/sub", "target/unrelated"] {
        assert_eq!(fs::metadata(fixture.path(name)).unwrap().mode() & 0o777, 0o555);
    }
}

fn unwritable_target_is_not_a_backend_error(fixture: &Fixture, taken: &TakenSnapshot) {
    fixture.directory("target/sub", 0o755);
    let item = restore_item(fixture, taken, Existing::Keep);
    let run = fixture.run_as(1000, Operation::Restore { item });
    assert_eq!(
        run.class(),
        Some(FailureClass::OperationFailed),
        "{}",
        run.message
    );
    assert!(
        run.message
            .contains("ermission denied. Check that the target volume")
            || run
                .message
                .contains("(os error 13). Check that the target volume"),
        "{}",
        run.message
    );
}
