//! Tests non-root movers on volumes with root-owned directories or unfinished restores, on both engines.

use crate::restores::{restore_item, result};
use crate::support::{Fixture, Run, batch, member, source};
use holdfast_protocol::outcome::{FailureClass, OperationResult, TakenSnapshot};
use holdfast_protocol::restore::{Existing, Rejection, RestoreItem, RestoreResult};
use holdfast_protocol::work::{Effort, EngineKind, Operation, Ownership};
use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::PathBuf;
use std::process::Command;

/// Defines two tests for each case. `$kopia` is the tier and the prerequisites of the Kopia tests.
macro_rules! on_both_engines {
    ($kopia:literal; $($case:ident),* $(,)?) => {$(
        mod $case {
            use super::{EngineKind, run_case};

            #[test]
            #[ignore = "needs root"]
            fn restic() {
                run_case(EngineKind::Restic, super::$case);
            }

            #[test]
            #[ignore = $kopia]
            fn kopia() {
                run_case(EngineKind::Kopia, super::$case);
            }
        }
    )*};
}

on_both_engines!(
    "needs kopia, root";
    hard_links_need_room_only_once,
    sparse_files_are_rolled_back_sparsely,
    dry_run_changes_nothing,
    safety_backup_holds_every_file,
    rollback_succeeds_on_an_ordinary_volume,
    rollback_fits_a_full_volume,
);

on_both_engines!(
    "slow, needs kopia, root";
    half_restored_volume_is_backed_up_only_if_the_restore_was_of_selected_paths,
    interrupted_rollback_is_marked_although_the_root_is_unwritable,
    overwrites_another_users_file_in_a_writable_directory,
    group_member_can_delete_snapshot,
    inaccessible_lost_and_found_is_tolerated,
    restores_root_owner_and_mode,
    overwrites_read_only_directories,
    unwritable_directory_is_reported_before_writing,
    unreadable_repository_is_reported_before_writing,
    merge_that_does_not_fit_is_refused,
    deep_check_that_does_not_fit_names_its_capacity,
    restore_needs_the_inodes_that_it_does_not_free,
    directory_in_place_of_a_file_is_refused,
    skip_existing_is_rejected_until_an_unfinished_restore_is_replaced,
    undeletable_extra_file_is_reported_before_deleting,
    unreadable_extra_directory_is_reported_before_deleting,
    failed_backup_names_the_user_that_has_the_permissions,
    skip_existing_is_completed_after_the_volume_filled_up,
    file_server_snapshots_are_never_deleted,
);

fn run_case(engine: EngineKind, case: fn(&Fixture, &TakenSnapshot)) {
    let (fixture, taken) = Fixture::with_two_users(engine);
    case(&fixture, &taken);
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
        Operation::Maintain {
            effort,
            ownership,
            abandoned: None,
        },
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

fn undeletable_extra_file_is_reported_before_deleting(fixture: &Fixture, taken: &TakenSnapshot) {
    fixture.directory("target/wal", 0o755);
    fs::write(fixture.path("target/wal/newer"), "").unwrap();
    for mode in [0o755, 0o1777] {
        fixture.directory("target/wal", mode);
        assert_refused(fixture, rollback(fixture, taken), Rejection::TargetDenied);
    }
}

fn unreadable_extra_directory_is_reported_before_deleting(fixture: &Fixture, taken: &TakenSnapshot) {
    fs::write(fixture.path("target/extra"), "").unwrap();
    fixture.directory("target/private/inner", 0o755);
    fixture.directory("target/private", 0o700);
    chown(fixture.path("target/private"), Some(7), Some(8)).unwrap();
    let mut item = named(fixture, taken, "r", Existing::Replace, &[]);
    item.options.delete_extra = true;
    assert_refused(fixture, item.clone(), Rejection::TargetDenied);
    item.paths = vec!["sub".to_owned()];
    succeed(fixture, item);
}

fn failed_backup_names_the_user_that_has_the_permissions(fixture: &Fixture, _: &TakenSnapshot) {
    let mut item = fixture.item("private");
    item.default_user = Some(1000);
    let run_as = |user| {
        fixture.run_as(
            user,
            Operation::Backup {
                items: vec![item.clone()],
            },
        )
    };
    let expect = |uid, gid| {
        let run = run_as(1234);
        let expected = (Some(0), &OperationResult::NeedsUser { uid, gid });
        assert_eq!((run.code, &run.outcome().result), expected, "{}", run.message);
        assert!(run.class().is_some() && run.taken().is_empty());
    };
    // Another tool created the repository for its owner only.
    chown(fixture.path("repository"), Some(1000), Some(2000)).unwrap();
    fixture.directory("repository", 0o700);
    expect(1000, None);
    fixture.directory("repository", 0o770);
    for (name, owner, gid) in [("source/other", 7, Some(8)), ("source/restored", 1000, None)] {
        fixture.directory(name, 0o700);
        chown(fixture.path(name), Some(owner), Some(8)).unwrap();
        expect(owner, gid);
    }
    fs::remove_dir(fixture.path("source/other")).unwrap();
    let run = run_as(1000);
    assert_eq!((run.class(), run.taken().len()), (None, 1), "{}", run.message);
}

fn safety_backup_holds_every_file(fixture: &Fixture, _: &TakenSnapshot) {
    fixture.directory("source/lost+found", 0o700);
    let mut item = fixture.item("safety");
    item.options.ignore = Some(vec!["/lost+found".to_owned()]);
    let tag = r#"{"schema":1,"safety":true}"#;
    item.tags.insert("kopiur-meta".to_owned(), tag.to_owned());
    let back_up = || {
        fixture.run_as(
            1000,
            Operation::Backup {
                items: vec![item.clone()],
            },
        )
    };
    fs::write(fixture.path("source/.kopiaignore"), "sub\n").unwrap();
    let run = back_up();
    assert_eq!(run.class(), None, "{}", run.message);
    succeed(
        fixture,
        named(fixture, &run.taken()[0], "r", Existing::Replace, &[]),
    );
    assert!(fixture.path("target/sub/b").exists());
}

fn rollback_succeeds_on_an_ordinary_volume(fixture: &Fixture, _: &TakenSnapshot) {
    fixture.directory("source/lost+found", 0o755);
    fixture.directory("source/sub", 0o555);
    symlink("sub", fixture.path("source/current")).unwrap();
    symlink("/absent", fixture.path("source/dangling")).unwrap();
    let taken = back_up(fixture, "links");
    fixture.directory("target/lost+found", 0o700);
    // A file in place of a directory, a directory in place of a file, and a Go module cache.
    fs::write(fixture.path("target/sub"), "").unwrap();
    for name in ["target/a", "target/mod", "target/mod/v1"] {
        fixture.directory(name, 0o555);
        fs::write(fixture.path(name).join("file"), "").unwrap();
        chown(fixture.path(name), Some(1000), None).unwrap();
    }
    for delete_extra in [true, false, true] {
        let run = fixture.run_as(1000, replacing(fixture, &taken, delete_extra));
        assert_eq!((run.code, run.class()), (Some(0), None), "{}", run.message);
        let entries = fs::read_dir(fixture.path("target")).unwrap();
        let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["a", "current", "dangling", "lost+found", "sub"]);
        assert_eq!(fs::read(fixture.path("target/current/b")).unwrap().len(), 500);
        assert_eq!(
            fs::metadata(fixture.path("target/sub")).unwrap().mode() & 0o777,
            0o555
        );
        fs::write(fixture.path("target/sub/newer"), "").unwrap();
    }
}

fn back_up(fixture: &Fixture, uid: &str) -> TakenSnapshot {
    let items = vec![fixture.item(uid)];
    fixture
        .run_as(1000, Operation::Backup { items })
        .taken()
        .remove(0)
}

/// A 4 MiB filesystem, unmounted on drop.
pub struct SmallVolume(PathBuf);

impl SmallVolume {
    pub fn at(path: PathBuf) -> Self {
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", "size=4m,mode=777", "tmpfs"])
            .arg(&path);
        assert!(mount.status().unwrap().success(), "cannot mount a tmpfs");
        Self(path)
    }

    pub fn resize(&self, size: &str) {
        let mut mount = Command::new("mount");
        mount.args(["-o", &format!("remount,size={size}")]).arg(&self.0);
        assert!(mount.status().unwrap().success());
    }

    /// Mounts the target, and backs up a file of 3 MiB, `large`.
    fn mount(fixture: &Fixture) -> (Self, TakenSnapshot) {
        let volume = Self::at(fixture.path("target"));
        fs::write(fixture.path("source/large"), vec![7; 3 << 20]).unwrap();
        (volume, back_up(fixture, "large"))
    }
}

impl Drop for SmallVolume {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

fn rollback_fits_a_full_volume(fixture: &Fixture, _: &TakenSnapshot) {
    let (_volume, taken) = SmallVolume::mount(fixture);
    fs::write(fixture.path("target/large"), vec![8; 4 << 20]).unwrap();
    let run = fixture.run_as(1000, replacing(fixture, &taken, true));
    assert_eq!((run.code, run.class()), (Some(0), None), "{}", run.message);
    assert!(fs::read(fixture.path("target/large")).unwrap() == vec![7; 3 << 20]);
}

fn deep_check_that_does_not_fit_names_its_capacity(fixture: &Fixture, _: &TakenSnapshot) {
    let (volume, _) = SmallVolume::mount(fixture);
    volume.resize("1m");
    let check = Operation::Verify {
        source: source(),
        read_percent: 0,
        restore_to: Some(fixture.path("target").display().to_string()),
        tuning: Default::default(),
    };

    let run = fixture.run_as(1000, check);

    let cause = run.cause();
    assert!(
        cause.contains("spec.verification.deep.capacity") && !cause.contains("--size"),
        "{}",
        run.message
    );
}

fn skip_existing_is_completed_after_the_volume_filled_up(fixture: &Fixture, _: &TakenSnapshot) {
    let (_volume, taken) = SmallVolume::mount(fixture);
    let item = named(fixture, &taken, "r", Existing::Keep, &[]);
    // The application fills the volume after the first attempt has passed its checks.
    let marker = fixture.path("target/.holdfast-restore-r");
    fs::write(&marker, "{}").unwrap();
    chown(marker, Some(1000), None).unwrap();
    fs::write(fixture.path("target/filler"), vec![8; 2 << 20]).unwrap();
    let run = fixture.run_as(1000, Operation::Restore { item: item.clone() });
    assert_eq!(run.code, Some(1), "the Job retries: {}", run.message);
    fs::write(fixture.path("target/filler"), "kept").unwrap();
    succeed(fixture, item);
    assert!(fs::read(fixture.path("target/large")).unwrap() == vec![7; 3 << 20]);
    assert_eq!(fs::read(fixture.path("target/filler")).unwrap(), b"kept");
    assert_eq!(markers(fixture, "target"), 0);
}

fn file_server_snapshots_are_never_deleted(fixture: &Fixture, taken: &TakenSnapshot) {
    fixture.directory("target/.zfs/snapshot/hourly", 0o755);
    succeed(fixture, rollback(fixture, taken));
    assert!(fixture.path("target/.zfs/snapshot/hourly").exists());

    fixture.directory("source/.zfs/snapshot/daily", 0o755);
    let with_snapshots = fixture.back_up(0..1).remove(0);
    assert_refused(
        fixture,
        rollback(fixture, &with_snapshots),
        Rejection::TargetNotEmpty,
    );

    fixture.directory("target/sub/.zfs/snapshot/hourly", 0o755);
    assert_refused(fixture, rollback(fixture, taken), Rejection::TargetNotEmpty);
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

fn markers(fixture: &Fixture, directory: &str) -> usize {
    let names = fs::read_dir(fixture.path(directory))
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    names
        .filter(|name| name.to_string_lossy().starts_with(".holdfast-restore-"))
        .count()
}

/// The item of a Restore with this UID.
fn named(
    fixture: &Fixture,
    taken: &TakenSnapshot,
    uid: &str,
    existing: Existing,
    paths: &[&str],
) -> RestoreItem {
    RestoreItem {
        uid: uid.to_owned(),
        paths: paths.iter().map(|&path| path.to_owned()).collect(),
        ..restore_item(fixture, taken, existing)
    }
}

#[track_caller]
fn succeed(fixture: &Fixture, item: RestoreItem) {
    let run = fixture.run_as(1000, Operation::Restore { item });
    assert_eq!((run.code, run.class()), (Some(0), None), "{}", run.message);
}

/// Runs a restore that must fail without touching the target's root directory.
#[track_caller]
fn fail_without_writing(fixture: &Fixture, item: RestoreItem) -> Run {
    let modified = || fs::metadata(fixture.path("target")).unwrap().modified().unwrap();
    let before = modified();
    let run = fixture.run_as(1000, Operation::Restore { item });
    assert!(
        matches!(result(&run), RestoreResult::Rejected { .. }),
        "{}",
        run.message
    );
    assert_eq!(
        (run.class(), modified()),
        (Some(FailureClass::OperationFailed), before)
    );
    run
}

fn unwritable_directory_is_reported_before_writing(fixture: &Fixture, taken: &TakenSnapshot) {
    fixture.directory("target/sub", 0o755);
    chown(fixture.path("target/sub"), Some(7), Some(8)).unwrap();
    assert_refused(
        fixture,
        named(fixture, taken, "r", Existing::Replace, &[]),
        Rejection::TargetDenied,
    );
    succeed(fixture, named(fixture, taken, "r", Existing::Replace, &["a"]));
}

fn overwrites_another_users_file_in_a_writable_directory(fixture: &Fixture, taken: &TakenSnapshot) {
    let source = fixture.path("source/a");
    let target = fixture.path("target/a");
    let original = fs::read(&source).unwrap();
    let modified = fs::metadata(&source).unwrap().modified().unwrap();
    // The second file differs from the snapshot only in its contents.
    for contents in [b"root's".to_vec(), original.iter().map(|byte| !byte).collect()] {
        let _ = fs::remove_file(&target);
        fs::write(&target, contents).unwrap();
        fs::File::open(&target).unwrap().set_modified(modified).unwrap();
        succeed(fixture, named(fixture, taken, "r", Existing::Replace, &[]));
        assert!(fs::read(&target).unwrap() == original);
    }
}

fn unreadable_repository_is_reported_before_writing(fixture: &Fixture, taken: &TakenSnapshot) {
    let mut item = named(fixture, taken, "r", Existing::Replace, &[]);
    item.check_repository = true;
    succeed(fixture, item.clone());
    let files = crate::privileged::walk(&fixture.path("repository"));
    let of_backup = files
        .iter()
        .find(|path| path.is_file() && fs::metadata(path).unwrap().uid() == 1050);
    fs::set_permissions(of_backup.unwrap(), fs::Permissions::from_mode(0o600)).unwrap();
    assert_refused(fixture, item, Rejection::SourceUnusable);
}

fn rollback(fixture: &Fixture, taken: &TakenSnapshot) -> RestoreItem {
    let mut item = named(fixture, taken, "r", Existing::Replace, &[]);
    item.options.delete_extra = true;
    item
}

/// Asserts that both the dry run and the restore are refused.
#[track_caller]
fn assert_refused(fixture: &Fixture, mut item: RestoreItem, why: Rejection) {
    for dry_run in [true, false] {
        item.dry_run = dry_run;
        let run = fail_without_writing(fixture, item.clone());
        assert_eq!(result(&run), &RestoreResult::Rejected { why }, "{}", run.message);
    }
}

/// Backs up the target itself, with the tag that the operator sets.
fn back_up_target(fixture: &Fixture) -> TakenSnapshot {
    let mut item = fixture.item("target");
    item.read_from = fixture.path("target").display().to_string();
    item.tags
        .insert("kopiur-meta".to_owned(), r#"{"schema":1}"#.to_owned());
    fixture
        .run_as(1000, Operation::Backup { items: vec![item] })
        .taken()
        .remove(0)
}

fn hard_links_need_room_only_once(fixture: &Fixture, _: &TakenSnapshot) {
    let _volume = SmallVolume::at(fixture.path("target"));
    fs::write(fixture.path("target/one"), vec![7; 3 << 20]).unwrap();
    fs::hard_link(fixture.path("target/one"), fixture.path("target/two")).unwrap();
    let item = rollback(fixture, &back_up_target(fixture));
    succeed(fixture, item);
    assert_eq!(fs::metadata(fixture.path("target/one")).unwrap().nlink(), 2);
    assert!(fs::read(fixture.path("target/two")).unwrap() == vec![7; 3 << 20]);
}

fn sparse_files_are_rolled_back_sparsely(fixture: &Fixture, _: &TakenSnapshot) {
    let _volume = SmallVolume::at(fixture.path("target"));
    let path = fixture.path("target/disk");
    let file = fs::File::create(&path).unwrap();
    file.write_all_at(b"end", 10 << 20).unwrap();
    let original = fs::read(&path).unwrap();
    let taken = back_up_target(fixture);
    file.write_all_at(b"fills a hole", 5 << 20).unwrap();
    succeed(fixture, rollback(fixture, &taken));
    assert!(fs::read(&path).unwrap() == original);
}

fn merge_that_does_not_fit_is_refused(fixture: &Fixture, _: &TakenSnapshot) {
    let (_volume, taken) = SmallVolume::mount(fixture);
    fs::write(fixture.path("target/filler"), vec![8; 2 << 20]).unwrap();
    let item = named(fixture, &taken, "r", Existing::Replace, &["large"]);
    assert_refused(fixture, item, Rejection::TargetTooSmall);
    succeed(fixture, rollback(fixture, &taken));
}

fn restore_needs_the_inodes_that_it_does_not_free(fixture: &Fixture, _: &TakenSnapshot) {
    let volume = SmallVolume::at(fixture.path("target"));
    volume.resize("4m,nr_inodes=50");
    for number in 0..30 {
        fs::write(fixture.path(&format!("source/old-{number}")), "").unwrap();
        fs::write(fixture.path(&format!("target/new-{number}")), "").unwrap();
    }
    let taken = back_up(fixture, "many");
    let merge = named(fixture, &taken, "r", Existing::Replace, &[]);
    assert_refused(fixture, merge, Rejection::TargetTooSmall);
    succeed(fixture, rollback(fixture, &taken));
}

fn directory_in_place_of_a_file_is_refused(fixture: &Fixture, taken: &TakenSnapshot) {
    fixture.directory("target/a", 0o777);
    assert_refused(
        fixture,
        named(fixture, taken, "r", Existing::Replace, &[]),
        Rejection::TargetUnsuitable,
    );
}

fn dry_run_changes_nothing(fixture: &Fixture, taken: &TakenSnapshot) {
    fs::write(fixture.path("target/extra"), "").unwrap();
    let mut item = rollback(fixture, taken);
    item.dry_run = true;
    let run = fixture.run_as(1000, Operation::Restore { item: item.clone() });
    assert_eq!(run.code, Some(0));
    assert!(matches!(result(&run), RestoreResult::Checked { .. }));
    let names = fs::read_dir(fixture.path("target"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["extra"]);
    item.paths = vec!["absent".to_owned()];
    assert_refused(fixture, item, Rejection::SourceUnusable);
}

/// Leaves a damaged `a` and the marker of a failed restore in the target.
fn interrupt_restore(fixture: &Fixture, taken: &TakenSnapshot) {
    // The checks do not foresee that a mount point cannot be deleted.
    fixture.directory("target/extra", 0o777);
    let mount = SmallVolume::at(fixture.path("target/extra"));
    let run = fixture.run_as(1000, replacing(fixture, taken, true));
    // Exit code 0 stops the Job from overwriting the target again.
    assert_eq!((run.code, result(&run)), (Some(0), &RestoreResult::Incomplete));
    drop(mount);
    fs::remove_dir(fixture.path("target/extra")).unwrap();
    fs::write(fixture.path("target/a"), [0; 1000]).unwrap();
    chown(fixture.path("target/a"), Some(1000), None).unwrap();
}

fn skip_existing_is_rejected_until_an_unfinished_restore_is_replaced(
    fixture: &Fixture,
    taken: &TakenSnapshot,
) {
    interrupt_restore(fixture, taken);
    let rejected = RestoreResult::Rejected {
        why: Rejection::TargetNotEmpty,
    };
    for (existing, paths) in [
        (Existing::Reject, &[][..]),
        (Existing::Keep, &[]),
        (Existing::Keep, &["a"]),
    ] {
        let run = fail_without_writing(fixture, named(fixture, taken, "next", existing, paths));
        assert_eq!(result(&run), &rejected);
        assert!(
            run.message.contains("unfinished") && !run.message.contains("skipExisting"),
            "{}",
            run.message
        );
    }
    succeed(
        fixture,
        named(fixture, taken, "part", Existing::Replace, &["sub"]),
    );
    assert_eq!(
        markers(fixture, "target"),
        1,
        "the selection does not include `a`"
    );

    fs::remove_file(fixture.path("source/a")).unwrap();
    let items = vec![fixture.item("without-a")];
    let other = fixture
        .run_as(1000, Operation::Backup { items })
        .taken()
        .remove(0);
    succeed(fixture, named(fixture, &other, "other", Existing::Replace, &[]));
    assert_eq!(
        markers(fixture, "target"),
        1,
        "the other snapshot does not include `a`"
    );

    succeed(fixture, named(fixture, taken, "whole", Existing::Replace, &[]));
    assert_eq!(markers(fixture, "target"), 0);
    assert_eq!(fs::read(fixture.path("target/a")).unwrap(), [b'a'; 1000]);
}

fn half_restored_volume_is_backed_up_only_if_the_restore_was_of_selected_paths(
    fixture: &Fixture,
    taken: &TakenSnapshot,
) {
    interrupt_restore(fixture, taken);
    let mut backup = fixture.item("half-restored");
    backup.read_from = fixture.path("target").display().to_string();
    let run = fixture.run_as(
        1000,
        Operation::Backup {
            items: vec![backup.clone()],
        },
    );
    assert!(
        run.taken().is_empty() && run.message.contains("is unfinished"),
        "{}",
        run.message
    );
    fs::write(
        fixture.path("target/.holdfast-restore-restore-uid"),
        r#"{"paths":["a"]}"#,
    )
    .unwrap();
    let half = fixture
        .run_as(1000, Operation::Backup { items: vec![backup] })
        .taken()
        .remove(0);
    for (snapshot, expected) in [(&half, 1), (taken, 0)] {
        let mut item = named(fixture, snapshot, "rollback", Existing::Replace, &[]);
        item.options.delete_extra = true;
        succeed(fixture, item);
        assert_eq!(markers(fixture, "target"), expected);
    }
}

fn interrupted_rollback_is_marked_although_the_root_is_unwritable(fixture: &Fixture, _: &TakenSnapshot) {
    fs::remove_file(fixture.path("source/a")).unwrap();
    let taken = back_up(fixture, "subdirectory");
    fixture.directory("target", 0o755);
    fixture.directory("target/sub/extra", 0o777);
    chown(fixture.path("target/sub"), Some(1000), None).unwrap();
    let mut item = rollback(fixture, &taken);
    item.exclusive = true;
    let mut backup = fixture.item("half-restored");
    backup.read_from = fixture.path("target").display().to_string();

    // A mount point cannot be deleted. The second attempt must not delete the first one's marker as an extra file.
    let mount = SmallVolume::at(fixture.path("target/sub/extra"));
    for _ in 0..2 {
        assert!(
            fixture
                .run_as(1000, Operation::Restore { item: item.clone() })
                .class()
                .is_some()
        );
    }
    drop(mount);
    let run = fixture.run_as(1050, Operation::Backup { items: vec![backup] });
    assert!(
        run.taken().is_empty() && run.cause().contains("sub/.holdfast-restore-r"),
        "{}",
        run.message
    );

    item.uid = "next".to_owned();
    succeed(fixture, item.clone());
    fixture.assert_restored("");

    // Restic could overwrite the user's file in place, but no directory can hold a marker.
    chown(fixture.path("target/sub"), Some(0), None).unwrap();
    assert_refused(fixture, item, Rejection::TargetDenied);
}
