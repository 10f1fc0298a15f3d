//! Tests rollbacks and other restores of files whose names or times are at the filesystem's limits.

use super::{
    backup, dry_run, edit_in_place, first_byte, replace_volume, restore, roll_back, safety_backup, succeeded,
    take,
};
use crate::restores::restore_item;
use crate::support::{Fixture, on_both_engines, random_bytes};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::time::{Duration, UNIX_EPOCH};

on_both_engines! {
    |engine| engine;
    longest_names_are_restored_into_a_volume_with_data, "slow, needs kopia";
    longest_path_is_rolled_back_and_a_longer_one_fails_the_dry_run, "slow, needs kopia";
    path_that_is_too_long_for_the_safety_backup_fails_the_dry_run, "slow, needs kopia";
    file_that_the_safety_backup_cannot_read_fails_the_dry_run: "slow, needs root", "slow, needs kopia, root";
}

#[test]
#[ignore = "needs kopia"]
fn failed_rollback_loses_no_file_that_looks_unchanged() {
    let fixture = Fixture::through_kopia();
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

    let failed = fixture.run_without_data_packs(restore(&fixture, &chosen, &safety));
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
    item.exclusive = true;
    let run = fixture.run(Operation::Restore { item });
    assert!(run.cause().contains("too long"), "{}", run.message);
}

/// A backup mounts the volume at a longer path than a restore does.
fn path_that_is_too_long_for_the_safety_backup_fails_the_dry_run(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let chosen = take(&fixture, backup(&fixture, "first"));
    let relative = format!("{}/", "d".repeat(200)).repeat(20);
    let create = |command: &str| {
        let script = format!("mkdir -p {relative} && cd -P {relative} && {command}");
        let mut shell = std::process::Command::new("sh");
        let status = shell
            .args(["-c", &script])
            .current_dir(fixture.path("source"))
            .status();
        assert!(status.unwrap().success());
    };

    // With 4,020 bytes of directories, this is the longest name that a backup can open.
    create(&format!("touch {}", "f".repeat(23)));
    succeeded(fixture.run(dry_run(&fixture, &chosen)));

    let name = "f".repeat(24);
    for command in [format!("touch {name}"), format!("rm {name} && ln -s x {name}")] {
        create(&command);
        let run = fixture.run(dry_run(&fixture, &chosen));
        assert!(run.cause().contains("too long"), "{}", run.message);
    }
}

fn file_that_the_safety_backup_cannot_read_fails_the_dry_run(engine: EngineKind) {
    let (fixture, chosen) = Fixture::with_two_users(engine);
    let mut check = dry_run(&fixture, &chosen);
    if let Operation::Restore { item } = &mut check {
        item.to = fixture.path("target").display().to_string();
    }
    let file = fixture.path("target/private.log");
    fs::write(&file, "of root").unwrap();
    succeeded(fixture.run_as(1050, check.clone()));

    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    let run = fixture.run_as(1050, check);
    assert!(run.cause().contains("private.log"), "{}", run.message);
}

#[test]
#[ignore = "slow, needs kopia"]
fn long_name_with_a_time_after_2262_is_rolled_back() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let source = fixture.path("source");
    let path = source.join("sub").join("n".repeat(255));
    let time = UNIX_EPOCH + Duration::from_secs(10_000_000_000);
    fs::write(&path, "A").unwrap();
    File::open(&path).unwrap().set_modified(time).unwrap();
    fs::set_permissions(&source, Permissions::from_mode(0o750)).unwrap();
    let chosen = take(&fixture, backup(&fixture, "first"));

    fs::write(&path, "B").unwrap();
    fs::set_permissions(&source, Permissions::from_mode(0o777)).unwrap();
    roll_back(&fixture, &chosen);
    assert_eq!(fs::read(&path).unwrap(), b"A");
    assert_eq!(path.metadata().unwrap().modified().unwrap(), time);
    assert_eq!(source.metadata().unwrap().mode() & 0o777, 0o750);
}

#[test]
#[ignore = "slow, needs kopia"]
fn ignore_errors_restores_a_long_name_over_existing_files() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let long = format!("source/sub/{}", "n".repeat(255));
    fs::write(fixture.path(&long), "A").unwrap();
    let chosen = take(&fixture, backup(&fixture, "first"));
    edit_in_place(&fixture.path(&long), b'B').unwrap();
    edit_in_place(&fixture.path("source/a"), b'x').unwrap();

    let mut item = replace_volume(&fixture, &chosen);
    item.options.delete_extra = false;
    item.options.ignore_errors = true;
    succeeded(fixture.run(Operation::Restore { item }));
    assert_eq!(first_byte(&fixture, &long), 'A');
    assert_eq!(first_byte(&fixture, "source/a"), 'a');
}
