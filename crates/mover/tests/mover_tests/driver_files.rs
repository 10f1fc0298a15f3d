//! Tests backups, restores and rollbacks of volumes in which a storage driver has files of its own.

use crate::restores::{restore_item, result};
use crate::rollback::backup_item;
use crate::support::{Fixture, Run, on_both_engines};
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::restore::{Existing, Rejection, RestoreItem, RestoreResult};
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};

on_both_engines! {
    |engine| engine;
    driver_files_are_neither_read_nor_changed: "needs root", "needs kopia, root";
    application_files_with_the_same_names_are_data: "needs root", "needs kopia, root";
    driver_file_in_a_backup_is_not_written: "needs root", "needs kopia, root";
}

const USER: u32 = 1000;

/// The entries of Synology, QNAP, NetApp, IBM Storage Scale and JuiceFS, with their modes. A directory has a file.
const DRIVER_FILES: [(&str, u32); 13] = [
    ("#recycle/desktop.ini", 0o755),
    ("#snapshot/file", 0o555),
    ("@Recycle/desktop.ini", 0o777),
    ("@Recently-Snapshot/file", 0o555),
    ("~snapshot/file", 0o555),
    (".snapshots/file", 0o555),
    (".accesslog", 0o400),
    (".config", 0o400),
    (".stats", 0o444),
    (".trash/file", 0o555),
    // With the mount option `prefix-internal`.
    (".jfs.accesslog", 0o400),
    (".jfs.config", 0o400),
    (".jfs.stats", 0o444),
];

fn top(path: &str) -> &str {
    path.split('/').next().unwrap()
}

/// Writes a file for `owner`, and gives `mode` to the entry in the volume's root.
fn add(fixture: &Fixture, volume: &str, path: &str, mode: u32, owner: u32) {
    let root = fixture.path(volume);
    fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
    fs::write(root.join(path), volume).unwrap();
    fs::set_permissions(root.join(top(path)), fs::Permissions::from_mode(mode)).unwrap();
    for path in [path, top(path)] {
        chown(root.join(path), Some(owner), None).unwrap();
    }
}

fn names(fixture: &Fixture, volume: &str) -> Vec<String> {
    let entries = fs::read_dir(fixture.path(volume)).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

#[track_caller]
fn succeed(fixture: &Fixture, operation: Operation) -> Run {
    let run = fixture.run_as(USER, operation);
    assert_eq!(run.class(), None, "{}", run.message);
    run
}

/// The policy has its own ignore rules, which replace the defaults.
#[track_caller]
fn back_up(fixture: &Fixture, uid: &str, volume: &str, is_safety: bool) -> TakenSnapshot {
    let mut item = backup_item(fixture, uid, is_safety);
    item.read_from = fixture.path(volume).display().to_string();
    item.options.ignore = Some(vec!["*.tmp".to_owned()]);
    let items = vec![item];
    succeed(fixture, Operation::Backup { items }).taken().remove(0)
}

fn into_new_volume(fixture: &Fixture, taken: &TakenSnapshot, volume: &str) -> Operation {
    fixture.directory(volume, 0o777);
    let item = RestoreItem {
        to: fixture.path(volume).display().to_string(),
        new_volume: true,
        exclusive: true,
        ..restore_item(fixture, taken, Existing::Reject)
    };
    Operation::Restore { item }
}

/// Rolls back the volume `target`, and returns the safety backup.
#[track_caller]
fn roll_back(fixture: &Fixture, chosen: &TakenSnapshot) -> TakenSnapshot {
    let mut item = restore_item(fixture, chosen, Existing::Replace);
    (item.options.delete_extra, item.rollback, item.exclusive) = (true, true, true);
    let mut check = item.clone();
    (check.dry_run, check.check_safety_backup) = (true, true);
    succeed(fixture, Operation::Restore { item: check });

    let safety = back_up(fixture, "safety", "target", true);
    item.safety_backup = Some(safety.snapshot_id.clone());
    succeed(fixture, Operation::Restore { item });
    safety
}

fn driver_files_are_neither_read_nor_changed(engine: EngineKind) {
    let (fixture, _) = Fixture::with_two_users(engine);
    for (path, mode) in DRIVER_FILES {
        add(&fixture, "source", path, mode, 0);
        add(&fixture, "target", path, mode, 0);
    }

    let taken = back_up(&fixture, "first", "source", false);
    succeed(&fixture, into_new_volume(&fixture, &taken, "plain"));
    assert_eq!(names(&fixture, "plain"), ["a", "sub"]);

    succeed(&fixture, into_new_volume(&fixture, &taken, "target"));
    add(&fixture, "target", "newer", 0o644, USER);
    // A recycle bin receives the marker that a restore deletes.
    add(&fixture, "target", "@Recycle/.holdfast-restore-earlier", 0o777, 0);
    let safety = roll_back(&fixture, &taken);

    assert_eq!(names(&fixture, "target"), names(&fixture, "source"));
    for (path, _) in DRIVER_FILES {
        assert_eq!(fs::read(fixture.path("target").join(path)).unwrap(), b"target");
    }
    succeed(&fixture, into_new_volume(&fixture, &safety, "undone"));
    assert_eq!(names(&fixture, "undone"), ["a", "newer", "sub"]);
}

fn application_files_with_the_same_names_are_data(engine: EngineKind) {
    let (fixture, _) = Fixture::with_two_users(engine);
    let files = [
        (".accesslog", USER),
        (".config", USER),
        (".stats", USER),
        (".trash/note", USER),
        ("#recycle/note", USER),
        (".snapshots/state", 0),
        ("@Recycle/note", 0),
        ("#snapshot/note", 0),
    ];
    for (path, owner) in files {
        add(&fixture, "source", path, 0o755, owner);
    }

    let taken = back_up(&fixture, "first", "source", false);
    succeed(&fixture, into_new_volume(&fixture, &taken, "target"));
    for (path, _) in files {
        add(&fixture, "target", path, 0o755, USER);
    }
    // Without its files, root's directory looks like a driver's.
    fs::remove_dir_all(fixture.path("target/#snapshot")).unwrap();
    fixture.directory("target/#snapshot", 0o777);
    roll_back(&fixture, &taken);
    for (path, _) in files {
        assert_eq!(fs::read(fixture.path("target").join(path)).unwrap(), b"source");
    }

    add(&fixture, "other", ".snapshots/state", 0o777, 2000);
    let run = fixture.run_as(USER, into_new_volume(&fixture, &taken, "other"));
    assert!(run.class().is_some(), "{}", run.message);
    assert_eq!(names(&fixture, "other"), [".snapshots"]);

    // JuiceFS cannot store these files, and a restore must not drop them silently.
    for name in [".accesslog", ".config", ".stats"] {
        add(&fixture, "juicefs", name, 0o400, 0);
    }
    let run = fixture.run_as(USER, into_new_volume(&fixture, &taken, "juicefs"));
    let why = Rejection::TargetUnsuitable;
    assert_eq!(*result(&run), RestoreResult::Rejected { why }, "{}", run.message);
    assert_eq!(names(&fixture, "juicefs"), [".accesslog", ".config", ".stats"]);
}

fn driver_file_in_a_backup_is_not_written(engine: EngineKind) {
    let (fixture, _) = Fixture::with_two_users(engine);
    // An earlier version or another tool has skipped only the unreadable files of JuiceFS.
    add(&fixture, "source", ".stats", 0o444, 0);
    let taken = back_up(&fixture, "first", "source", false);

    for (name, mode) in [(".accesslog", 0o400), (".config", 0o400), (".stats", 0o444)] {
        add(&fixture, "target", name, mode, 0);
    }
    succeed(&fixture, into_new_volume(&fixture, &taken, "target"));
    roll_back(&fixture, &taken);
    assert!(fixture.path("target/sub/b").exists());
    assert_eq!(fs::read(fixture.path("target/.stats")).unwrap(), b"target");
}
