//! Tests rollbacks and other restores of files whose names or times are at the filesystem's limits.

use super::{backup, edit_in_place, first_byte, replace_volume, restore, safety_backup, succeeded, take};
use crate::restores::{restore_item, result};
use crate::support::{Fixture, on_both_engines, random_bytes};
use holdfast_protocol::restore::{Existing, RestoreResult};
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs::{self, File};
use std::time::{Duration, UNIX_EPOCH};

on_both_engines! {
    |engine| engine;
    longest_names_are_restored_into_a_volume_with_data, "slow, needs kopia";
    longest_path_is_rolled_back_and_a_longer_one_fails_the_dry_run, "slow, needs kopia";
}

#[test]
#[ignore = "needs kopia"]
fn failed_rollback_loses_no_file_that_kopia_would_skip_or_cannot_rename() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let long = format!("source/{}", "n".repeat(255));
    let names = ["source/plain", "source/linked", "source/linked-outside", &long];
    for name in names {
        fs::write(fixture.path(name), "A").unwrap();
        File::open(fixture.path(name))
            .unwrap()
            .set_modified(UNIX_EPOCH)
            .unwrap();
    }
    fs::hard_link(fixture.path("source/linked"), fixture.path("source/second-name")).unwrap();
    fs::hard_link(fixture.path("source/linked-outside"), fixture.path("outside")).unwrap();
    let chosen = take(&fixture, backup(&fixture, "first"));
    for name in names {
        edit_in_place(&fixture.path(name), b'B').unwrap();
    }
    let safety = take(&fixture, safety_backup(&fixture, &chosen));

    // The IDs of directories start with `k`, so only the contents of files are unreadable.
    let fail = "case \"$*\" in *'snapshot restore'* | *' show '[0-9a-f]*) exit 1;; esac";
    let failed = fixture.run_wrapped(fail, restore(&fixture, &chosen, &safety));
    assert!(failed.class().is_some());
    assert_eq!(names.map(|name| first_byte(&fixture, name)), ['B'; 4]);

    succeeded(fixture.run(restore(&fixture, &chosen, &safety)));
    assert_eq!(names.map(|name| first_byte(&fixture, name)), ['A'; 4]);
    assert_eq!(first_byte(&fixture, "outside"), 'B');
    assert_eq!(
        fixture.path("outside").metadata().unwrap().modified().unwrap(),
        UNIX_EPOCH
    );
}

fn longest_names_are_restored_into_a_volume_with_data(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let large = format!("sub/{}", "l".repeat(255));
    let empty = format!("sub/{}", "e".repeat(246));
    fs::write(fixture.path("source").join(&large), random_bytes(9 << 20)).unwrap();
    fs::write(fixture.path("source").join(&empty), "").unwrap();
    let chosen = take(&fixture, backup(&fixture, "first"));
    fixture.directory("target", 0o755);

    let check = |existing: Existing, paths: &[&str]| {
        let mut item = restore_item(&fixture, &chosen, existing);
        item.paths = paths.iter().map(ToString::to_string).collect();
        succeeded(fixture.run(Operation::Restore { item }));
        fixture.assert_restored("");
    };
    check(Existing::Keep, &[]);

    fs::write(fixture.path("target").join(&large), "changed").unwrap();
    check(Existing::Replace, &[&large]);

    fs::write(fixture.path("target").join(&empty), "changed").unwrap();
    edit_in_place(&fixture.path("target/sub/b"), b'x').unwrap();
    check(Existing::Replace, &["sub"]);
}

fn longest_path_is_rolled_back_and_a_longer_one_fails_the_dry_run(engine: EngineKind) {
    const MAX_PATH_BYTES: usize = 4095;
    let fixture = Fixture::with(engine);
    let mut path = fixture.path("source");
    while path.as_os_str().len() < MAX_PATH_BYTES - 240 {
        path.push("d".repeat(200));
    }
    fs::create_dir_all(&path).unwrap();
    path.push("f".repeat(MAX_PATH_BYTES - path.as_os_str().len() - 1));
    fs::write(&path, "A").unwrap();
    let chosen = take(&fixture, backup(&fixture, "first"));

    fs::remove_file(&path).unwrap();
    let mut item = replace_volume(&fixture, &chosen);
    succeeded(fixture.run(Operation::Restore { item: item.clone() }));
    assert_eq!(fs::read(&path).unwrap(), b"A");

    item.to = fixture.path("source/sub").display().to_string();
    item.dry_run = true;
    let run = fixture.run(Operation::Restore { item });
    assert!(run.cause().contains("too long"), "{}", run.message);
}

#[test]
#[ignore = "slow, needs kopia"]
fn long_name_with_a_time_after_2262_fails_the_dry_run_and_is_restored_into_a_new_volume() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let file = File::create(fixture.path("source").join("n".repeat(255))).unwrap();
    file.set_modified(UNIX_EPOCH + Duration::from_secs(10_000_000_000))
        .unwrap();
    let chosen = take(&fixture, backup(&fixture, "first"));

    let mut item = replace_volume(&fixture, &chosen);
    item.dry_run = true;
    let run = fixture.run(Operation::Restore { item });
    assert!(
        matches!(result(&run), RestoreResult::Rejected { .. }),
        "{}",
        run.message
    );

    fixture.directory("target", 0o755);
    let item = restore_item(&fixture, &chosen, Existing::Reject);
    succeeded(fixture.run(Operation::Restore { item }));
    fixture.assert_restored("");
}
