//! Volumes as storage makes them, with a top and folders that are root's, and movers that are not root. On both engines.

use crate::restores::restored_item;
use crate::support::{Bench, batch, member};
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{Claim, Effort, EngineKind, Operation};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};

macro_rules! on_both_engines {
    ($($case:ident),* $(,)?) => {$(
        mod $case {
            use super::{EngineKind, on};

            #[test]
            fn restic() {
                on(EngineKind::Restic, super::$case);
            }

            #[test]
            fn kopia() {
                if crate::kopia::is_there() {
                    on(EngineKind::Kopia, super::$case);
                }
            }
        }
    )*};
}

on_both_engines!(
    a_user_deletes_what_another_of_the_group_wrote,
    a_closed_lost_and_found_stops_neither_maintenance_nor_a_restore,
    the_top_folder_gets_its_owner_and_mode_back,
    what_cannot_be_deleted_fails_the_restore,
    a_file_servers_snapshots_are_never_deleted,
);

fn on(engine: EngineKind, case: fn(&Bench, &TakenSnapshot)) {
    if let Some((bench, taken)) = Bench::of_users(engine) {
        case(&bench, &taken);
    }
}

fn replacing(bench: &Bench, taken: &TakenSnapshot, delete_others: bool) -> Operation {
    let mut item = restored_item(bench, taken, Existing::Replace);
    item.how.delete_others = delete_others;
    item.how.sparse = false;
    Operation::Restore { item }
}

fn a_user_deletes_what_another_of_the_group_wrote(bench: &Bench, taken: &TakenSnapshot) {
    let run = bench.run_as(1000, batch(vec![member(taken)]));
    assert_eq!((run.code, run.letters()), (Some(0), "D"), "{}", run.message);
}

fn a_closed_lost_and_found_stops_neither_maintenance_nor_a_restore(bench: &Bench, taken: &TakenSnapshot) {
    bench.folder("repository/lost+found", 0o700);
    bench.folder("target/lost+found", 0o700);
    let claim = Claim {
        owner: "ours".to_owned(),
        take_over: false,
    };
    let effort = Effort::Full;
    for operation in [
        Operation::Maintain { effort, claim },
        replacing(bench, taken, false),
    ] {
        let run = bench.run_as(1000, operation);
        assert_eq!(run.code, Some(0), "{}", run.message);
    }
    assert!(bench.path("target/sub/b").exists());
}

fn the_top_folder_gets_its_owner_and_mode_back(bench: &Bench, _: &TakenSnapshot) {
    chown(bench.path("source"), Some(1000), Some(2000)).unwrap();
    bench.folder("source", 0o2750);
    let run = bench.run(replacing(bench, &bench.back_up(0..1)[0], false));
    assert_eq!(run.code, Some(0), "{}", run.message);
    let top = fs::metadata(bench.path("target")).unwrap();
    assert_eq!((top.uid(), top.gid(), top.mode() & 0o7777), (1000, 2000, 0o2750));
}

fn what_cannot_be_deleted_fails_the_restore(bench: &Bench, taken: &TakenSnapshot) {
    bench.folder("target/wal", 0o755);
    fs::write(bench.path("target/wal/newer"), "").unwrap();
    let run = bench.run_as(1000, replacing(bench, taken, true));
    assert!(
        run.code == Some(1) && run.message.contains("target/wal"),
        "{}",
        run.message
    );
}

fn a_file_servers_snapshots_are_never_deleted(bench: &Bench, taken: &TakenSnapshot) {
    bench.folder("target/.zfs/snapshot/hourly", 0o755);
    let run = bench.run(replacing(bench, taken, true));
    assert!(
        run.code == Some(1) && run.message.contains("enableFileDeletion"),
        "{}",
        run.message
    );
    assert!(bench.path("target/.zfs/snapshot/hourly").exists());
}
