//! Tests non-root movers on volumes with root-owned directories, on both engines.

use crate::restores::restore_item;
use crate::support::{Fixture, batch, member};
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::restore::Existing;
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
    };
    let effort = Effort::Full;
    for operation in [
        Operation::Maintain { effort, ownership },
        replacing(fixture, taken, false),
    ] {
        let run = fixture.run_as(1000, operation);
        assert_eq!(run.code, Some(0), "{}", run.message);
    }
    assert!(fixture.path("target/sub/b").exists());
}

fn restores_root_owner_and_mode(fixture: &Fixture, _: &TakenSnapshot) {
    chown(fixture.path("source"), Some(1000), Some(2000)).unwrap();
    fixture.directory("source", 0o2750);
    let run = fixture.run(replacing(fixture, &fixture.back_up(0..1)[0], false));
    assert_eq!(run.code, Some(0), "{}", run.message);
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
    assert!(
        run.code == Some(1) && run.message.contains("target/wal"),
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
