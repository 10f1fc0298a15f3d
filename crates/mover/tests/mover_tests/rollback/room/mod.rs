//! Tests restores into ext4, XFS and btrfs volumes that have little or no room.

mod properties;
mod volume;

use super::{edit_in_place, succeeded};
use crate::restores::result;
use crate::support::{Fixture, Run, on_both_engines, random_bytes};
use holdfast_devcluster::loop_volume::FileSystem::{self, Btrfs, Ext4, Ext4SmallBlocks, Xfs};
use holdfast_protocol::restore::{Rejection, RestoreResult};
use holdfast_protocol::work::EngineKind;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::Path;
use std::process::Command;
use volume::{ATTRIBUTE, BALLAST, Backup, KIB, MIB, Volume, succeed};

on_both_engines! {
    |engine| engine;
    xfs_that_a_log_has_filled_is_rolled_back: "needs xfs", "needs kopia, xfs";
    volume_stays_marked_if_no_change_frees_room: "needs xfs", "slow, needs kopia, xfs";
    ext4_without_inodes_loses_one_file_to_the_marker: "needs root", "slow, needs kopia, root";
    patch_needs_room_only_for_differing_blocks: "needs btrfs", "slow, needs kopia, btrfs";
    patch_that_runs_out_of_room_recreates_the_file: "needs btrfs", "needs kopia, btrfs";
    small_files_fit_where_they_were_backed_up: "needs xfs", "slow, needs kopia, xfs";
    only_file_of_a_full_volume_makes_room_for_the_marker: "slow, needs xfs", "slow, needs kopia, xfs";
    many_patches_that_waste_room_are_recreated: "slow, needs btrfs", "slow, needs kopia, btrfs";
    full_volume_is_unchanged_without_file_deletion: "slow, needs xfs", "slow, needs kopia, xfs";
    close_fit_is_refused_only_if_it_needs_new_blocks: "needs xfs", "slow, needs kopia, xfs";
    undo_to_a_full_volume_needs_the_larger_volume_that_was_announced: "needs root", "slow, needs kopia, root";
    partly_restored_volume_needs_no_margin: "slow, needs root", "slow, needs kopia, root";
    new_volume_that_fills_up_is_reported_as_too_small: "slow, needs root", "slow, needs kopia, root";
    deleting_a_clone_frees_no_room: "slow, needs xfs, btrfs", "slow, needs kopia, xfs, btrfs";
    empty_volume_is_refused_only_if_the_data_cannot_fit: "slow, needs btrfs", "slow, needs kopia, btrfs";
    stored_zeros_need_no_room: "slow, needs xfs", "slow, needs kopia, xfs";
    sparse_file_on_xfs_occupies_only_its_data: "slow, needs xfs", "slow, needs kopia, xfs";
    holes_of_a_file_with_hard_links_count_once: "slow, needs root", "needs kopia, root";
    hard_link_without_holes_takes_none_from_a_sparse_file: "slow, needs root", "slow, needs kopia, root";
    hard_link_to_a_file_that_only_looks_unchanged_frees_its_room: "slow, needs root", "needs kopia, root";
}

fn random(bytes: u64) -> Vec<u8> {
    random_bytes(bytes as usize)
}

#[track_caller]
fn assert_refused(run: &Run) {
    let why = Rejection::TargetTooSmall;
    assert_eq!(result(run), &RestoreResult::Rejected { why }, "{}", run.message);
    assert!(run.cause().contains("Expand the PVC"), "{}", run.message);
}

/// Asserts that the failed `run` admits its changes, and that an ordinary backup fails.
#[track_caller]
fn assert_partly_restored(volume: &Volume, run: &Run) {
    assert!(
        run.cause().contains("The target is partly restored"),
        "{}",
        run.message
    );
    assert!(!run.message.contains("rejected"), "{}", run.message);

    let backup = volume.try_backup(None);
    assert!(backup.cause().contains("is unfinished"), "{}", backup.message);
}

/// Rolls back, and returns whether the file `name` has stayed the same file.
fn rollback_keeps(volume: &Volume, backup: &Backup, name: &str) -> bool {
    let created = || volume.path(name).metadata().unwrap().created().unwrap();
    let before = created();
    volume.roll_back(backup);
    created() == before
}

fn xfs_that_a_log_has_filled_is_rolled_back(engine: EngineKind) {
    let volume = Volume::new(engine, Xfs, MIB);
    volume.write("data", &random(100 * KIB));
    volume.write("log", b"started");
    let backup = volume.back_up();

    for log in ["log", "new.log"] {
        volume.use_all_blocks(log);
        assert!(rollback_keeps(&volume, &backup, "log"));
    }
}

fn only_file_of_a_full_volume_makes_room_for_the_marker(engine: EngineKind) {
    let volume = Volume::new(engine, Xfs, MIB);
    volume.write_at("image", 2 * MIB, b"end");
    let backup = volume.back_up();

    volume.write_at("image", 0, &random(512 * KIB));
    volume.use_all_blocks(BALLAST);
    volume.roll_back(&backup);

    volume.use_all_blocks("image");
    assert!(rollback_keeps(&volume, &backup, "image"));
}

fn volume_stays_marked_if_no_change_frees_room(engine: EngineKind) {
    let volume = Volume::new(engine, Xfs, MIB);
    // The provisional marker links to this file, which must not make it look like that of selected paths.
    volume.write("data", br#"{"paths":["other"]}"#);
    let backup = volume.back_up();
    volume.use_all_blocks("log");

    // An open file keeps its blocks.
    let log = File::open(volume.path("log")).unwrap();
    let item = volume.rollback_item(&backup);
    assert_partly_restored(&volume, &volume.run(item.clone()));
    assert_partly_restored(&volume, &volume.run(item.clone()));

    drop(log);
    crate::support::wait_until("XFS frees the blocks", || volume.free_bytes() > 512 * KIB);
    volume.assert_restores(item, &backup);
}

fn ext4_without_inodes_loses_one_file_to_the_marker(engine: EngineKind) {
    let volume = Volume::new(engine, Ext4, MIB);
    volume.write("data", b"kept");
    let backup = volume.back_up();

    // The restore stops at its first ordinary deletion, because this directory is immutable.
    fs::create_dir(volume.path("immutable")).unwrap();
    let chattr = |flag| succeed(Command::new("chattr").arg(flag).arg(volume.path("immutable")));
    chattr("+i");
    volume.use_all_inodes("sessions");
    let count = || fs::read_dir(volume.path("sessions")).unwrap().count();
    let before = count();

    succeeded(volume.dry_run(&backup));
    assert_partly_restored(&volume, &volume.run(volume.rollback_item(&backup)));
    assert_eq!(count(), before - 1);

    chattr("-i");
    volume.assert_restores(volume.rollback_item(&backup), &backup);
}

fn full_volume_is_unchanged_without_file_deletion(engine: EngineKind) {
    let volume = Volume::new(engine, Xfs, MIB);
    volume.write("log", b"started");
    let backup = volume.back_up();
    volume.use_all_blocks("log");

    for dry_run in [true, false] {
        let mut item = volume.rollback_item(&backup);
        item.options.delete_extra = false;
        item.dry_run = dry_run;
        assert_refused(&volume.run(item));
    }
    assert!(volume.path("log").metadata().unwrap().len() > 512 * KIB);
}

fn close_fit_is_refused_only_if_it_needs_new_blocks(engine: EngineKind) {
    for (file_system, is_refused) in [(Xfs, true), (Ext4, false)] {
        let volume = Volume::new(engine, file_system, 2 * MIB);
        volume.write("database", &random(MIB));
        volume.use_all_blocks("log");
        let backup = volume.back_up();
        volume.write_at("database", 0, &random(4 * KIB));

        assert_eq!(volume.roll_back_unless_refused(&backup).is_none(), is_refused);
    }
}

fn undo_to_a_full_volume_needs_the_larger_volume_that_was_announced(engine: EngineKind) {
    let volume = Volume::new(engine, Ext4SmallBlocks, 2 * MIB);
    volume.write("log", b"started");
    let backup = volume.back_up();
    let expected = || match result(&volume.dry_run(&backup)) {
        RestoreResult::Checked {
            changes: Some(changes),
        } => (changes.replaced_files, changes.undo_needs_room),
        other => panic!("{other:?}"),
    };

    write_tiny_files(&volume);
    assert_eq!(expected(), (0, false));
    volume.use_all_blocks("log");
    assert_eq!(expected(), (1, true));

    let safety = volume.roll_back(&backup);
    assert!(volume.roll_back_unless_refused(&safety).is_none());

    let ballast = volume.open(BALLAST);
    ballast.set_len(ballast.metadata().unwrap().len() - MIB).unwrap();
    drop(ballast);
    volume.roll_back(&safety);
}

/// Their long names need more room than the fixed part of the margin.
fn write_tiny_files(volume: &Volume) {
    for number in 0..600 {
        volume.write(&format!("tiny/{number:0200}"), b"x");
    }
}

fn partly_restored_volume_needs_no_margin(engine: EngineKind) {
    let mut volume = Volume::new(engine, Ext4, MIB);
    volume.user = 1000;
    volume.write("data", &random(100 * KIB));
    volume.leave_free(BALLAST, 32 * KIB);
    let backup = volume.back_up();
    volume.write("data", b"");
    assert_refused(&volume.dry_run(&backup));

    volume.write(".holdfast-restore-other", b"");
    volume.roll_back(&backup);
}

fn new_volume_that_fills_up_is_reported_as_too_small(engine: EngineKind) {
    let mut volume = Volume::new(engine, Ext4SmallBlocks, 2 * MIB);
    volume.user = 1000;
    write_tiny_files(&volume);
    let backup = volume.back_up();
    volume.clear();
    volume.leave_free(BALLAST, 640 * KIB);

    let run = volume.run(volume.restore_item(&backup));

    assert_eq!(result(&run), &RestoreResult::TargetUnwritable);
    assert!(run.cause().contains("--size"), "{}", run.message);
    assert!(!run.cause().contains("user"), "{}", run.message);
}

fn patch_needs_room_only_for_differing_blocks(engine: EngineKind) {
    let volume = Volume::new(engine, Btrfs, 5 * MIB);
    volume.write("database", &random(4 * MIB));
    let backup = volume.back_up();

    for page in 0..15 {
        volume.write_at("database", page * 256 * KIB, &random(4 * KIB));
    }
    volume.leave_free(BALLAST, 256 * KIB);
    assert!(rollback_keeps(&volume, &backup, "database"));
}

fn patch_that_runs_out_of_room_recreates_the_file(engine: EngineKind) {
    roll_back_a_large_change_on_full_btrfs(Fixture::with(engine));
}

#[test]
#[ignore = "slow, needs kopia, btrfs"]
fn second_pass_through_kopia_keeps_the_proven_files() {
    roll_back_a_large_change_on_full_btrfs(Fixture::through_kopia());
}

fn roll_back_a_large_change_on_full_btrfs(fixture: Fixture) {
    let volume = Volume::with_fixture(fixture, Btrfs, 4 * MIB);
    volume.write("database", &random(2 * MIB));
    volume.write("unchanged", &random(100 * KIB));
    let backup = volume.back_up();

    volume.write_at("database", 0, &random(MIB));
    volume.leave_free(BALLAST, 256 * KIB);
    assert!(rollback_keeps(&volume, &backup, "unchanged"));
}

#[test]
#[ignore = "slow, needs kopia, btrfs"]
fn second_pass_keeps_the_hard_links_that_the_backup_lacks() {
    let mut volume = Volume::new(EngineKind::Kopia, Btrfs, 4 * MIB);
    volume.fixture.omits_metadata = true;
    volume.write("database", &random(2 * MIB));
    // An empty file is replaced before any download, and its link is made after all of them.
    volume.write("first", b"");
    fs::hard_link(volume.path("first"), volume.path("second")).unwrap();
    let backup = volume.back_up();

    volume.write("first", b"changed");
    volume.write_at("database", 0, &random(MIB));
    volume.leave_free(BALLAST, 256 * KIB);
    volume.roll_back(&backup);

    assert_eq!(volume.path("second").metadata().unwrap().nlink(), 2);
}

#[test]
#[ignore = "slow, needs kopia, btrfs"]
fn second_pass_keeps_the_attributes_that_the_backup_lacks() {
    let mut volume = Volume::new(EngineKind::Kopia, Btrfs, 4 * MIB);
    volume.fixture.omits_metadata = true;
    let path = volume.path("database");
    volume.write("database", &random(2 * MIB));
    setxattr(&path, ATTRIBUTE, b"1", XattrFlags::empty()).unwrap();
    let backup = volume.back_up();

    let modified = path.metadata().unwrap().modified().unwrap();
    volume.write_at("database", 0, &random(MIB));
    volume.open("database").set_modified(modified).unwrap();
    volume.leave_free(BALLAST, 256 * KIB);
    volume.roll_back(&backup);

    let mut value = [0_u8; 1];
    getxattr(&path, ATTRIBUTE, &mut value[..]).unwrap();
    assert_eq!(&value, b"1");
}

fn many_patches_that_waste_room_are_recreated(engine: EngineKind) {
    let volume = Volume::new(engine, Btrfs, 8 * MIB);
    // Each patch leaves the first block in use, and with it the whole old extent.
    let write_tables = || {
        for number in 0..60 {
            volume.write(&format!("{number}"), &[vec![1; 4096], random(60 * KIB)].concat());
        }
    };
    write_tables();
    volume.write("deleted", &random(2 * MIB));
    let backup = volume.back_up();

    volume.clear();
    write_tables();
    volume.leave_free(BALLAST, 2 * MIB + 256 * KIB);
    volume.roll_back(&backup);
}

fn deleting_a_clone_frees_no_room(engine: EngineKind) {
    for file_system in [Xfs, Btrfs] {
        let volume = Volume::new(engine, file_system, 3 * MIB);
        volume.write("original", &random(2 * MIB));
        volume.clone_file("original", "clone");
        let backup = volume.back_up();

        volume.write_at("clone", MIB, b"changed");
        volume.use_all_blocks("log");
        volume.roll_back(&backup);

        fs::rename(volume.path("clone"), volume.path("renamed")).unwrap();
        assert_refused(&volume.dry_run(&backup));
    }
}

fn small_files_fit_where_they_were_backed_up(engine: EngineKind) {
    for file_system in [Xfs, Ext4SmallBlocks] {
        let volume = Volume::new(engine, file_system, 4 * MIB);
        for number in 0..300 {
            volume.write(&format!("{number}/file"), &random(500));
        }
        volume.remount();
        for number in 0..300 {
            symlink("file", volume.path(&format!("{number}/symlink"))).unwrap();
        }
        volume.leave_free(BALLAST, 400 * KIB);
        let backup = volume.back_up();

        volume.assert_restores(volume.rollback_item(&backup), &backup);
        volume.clear();
        volume.assert_restores(volume.restore_item(&backup), &backup);
    }
}

/// XFS reserves about 20 KiB too much for each file until it has written the file to the disk. These reservations take
/// all of the spare room when the last file is written.
#[test]
#[ignore = "needs xfs"]
fn attributes_and_hard_links_fit_beside_unflushed_files() {
    let set_attribute: fn(&Path) = |path| setxattr(path, ATTRIBUTE, b"1", XattrFlags::empty()).unwrap();
    let link: fn(&Path) = |path| fs::hard_link(path, path.with_extension("x".repeat(200))).unwrap();

    for change in [link, set_attribute] {
        let volume = Volume::new(EngineKind::Restic, Xfs, 6 * MIB);
        for number in 0..16 {
            let name = number.to_string();
            volume.write(&name, &random(200 * KIB));
            change(&volume.path(&name));
        }
        volume.remount();
        volume.leave_free(BALLAST, 340 * KIB);
        let backup = volume.back_up();

        volume.clear();
        volume.assert_restores(volume.restore_item(&backup), &backup);
    }
}

fn empty_volume_is_refused_only_if_the_data_cannot_fit(engine: EngineKind) {
    let volume = Volume::new(engine, Btrfs, 16 * MIB);
    volume.write("text", &vec![b'x'; 12 << 20]);
    // btrfs also counts the room for metadata as free blocks, so the copies exceed the whole image.
    for copy in 0..FileSystem::SMALL_MIB / 12 {
        volume.clone_file("text", &copy.to_string());
    }
    let backup = volume.back_up();
    volume.clear();
    volume.leave_free(BALLAST, 12 * MIB);
    assert_refused(&volume.run(volume.restore_item(&backup)));

    succeed(
        Command::new("mount")
            .args(["-o", "remount,compress"])
            .arg(volume.root()),
    );
    volume.assert_restores(volume.restore_item(&backup), &backup);
}

fn stored_zeros_need_no_room(engine: EngineKind) {
    let volume = Volume::new(engine, Xfs, 18 * MIB);
    volume.write("journal", &vec![0; 16 << 20]);
    let backup = volume.back_up();

    volume.clear();
    volume.leave_free(BALLAST, MIB);
    volume.assert_restores(volume.restore_item(&backup), &backup);
}

fn sparse_file_on_xfs_occupies_only_its_data(engine: EngineKind) {
    let volume = Volume::new(engine, Xfs, 50 * MIB);
    volume.open("image").set_len(8 * MIB).unwrap();
    for number in 0..8 {
        volume.write_at("image", number * MIB, &random(512 * KIB));
    }
    let backup = volume.back_up();

    volume.clear();
    volume.assert_restores(volume.restore_item(&backup), &backup);
    let allocated = volume.path("image").metadata().unwrap().blocks() * 512;
    assert!(allocated <= 4 * MIB + 8 * KIB, "{allocated}");
}

/// The rollback writes a sparse file with two names once, and must be refused if the other files do not fit.
fn holes_of_a_file_with_hard_links_count_once(engine: EngineKind) {
    for is_changed in [false, true] {
        let mut volume = Volume::new(engine, Ext4, 4 * MIB);
        volume.user = 1000;
        volume.open("image").set_len(16 * MIB).unwrap();
        fs::hard_link(volume.path("image"), volume.path("link")).unwrap();
        volume.write("log", &random(MIB));
        let backup = volume.back_up();

        volume.write("log", b"");
        if is_changed {
            volume.write_at("image", 0, b"changed");
        }
        volume.leave_free(BALLAST, 1280 * KIB);
        let last_ballast = format!("{BALLAST}-last");
        volume.leave_free(&last_ballast, 512 * KIB);
        assert!(volume.roll_back_unless_refused(&backup).is_none());

        fs::remove_file(volume.path(&last_ballast)).unwrap();
        volume.roll_back(&backup);
    }
}

/// A backup records only the total size of its holes. The rollback fits, because the holes are in `image` and not in the
/// hard-linked `data`. The mover must measure the zeros in the backup to find that out.
fn hard_link_without_holes_takes_none_from_a_sparse_file(engine: EngineKind) {
    let volume = Volume::new(engine, Ext4, 4 * MIB);
    volume.write("data", &random(2 * MIB));
    fs::hard_link(volume.path("data"), volume.path("link")).unwrap();
    volume.open("image").set_len(32 * MIB).unwrap();
    let backup = volume.back_up();

    volume.write_at("data", 0, b"changed");
    volume.write_at("image", 0, b"changed");
    volume.leave_free(BALLAST, 512 * KIB);
    volume.roll_back(&backup);
}

/// `data` has the size and modification time of the backup, but other contents. After the rollback has replaced it, the
/// old contents still occupy disk space until the rollback also deletes the hard link `link`.
fn hard_link_to_a_file_that_only_looks_unchanged_frees_its_room(engine: EngineKind) {
    let mut volume = Volume::new(engine, Ext4, 4 * MIB);
    volume.user = 1000;
    volume.write("data", &vec![b'a'; MIB as usize]);
    fs::hard_link(volume.path("data"), volume.path("link")).unwrap();
    volume.write("log", &random(MIB));
    let backup = volume.back_up();

    edit_in_place(&volume.path("data"), b'b').unwrap();
    volume.write("log", b"");
    volume.leave_free(BALLAST, 1280 * KIB);
    volume.roll_back(&backup);

    assert_eq!(volume.path("link").metadata().unwrap().nlink(), 2);
}
