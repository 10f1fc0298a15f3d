//! Tests that a backup has the files that changed without a new size or time, and those that were replaced while it ran.

use crate::kopia::{change_pins, connect, manifests, tags_of};
use crate::races::{before_reading, change_before_reading, through_server};
use crate::restores::restore_item;
use crate::support::{Fixture, Run, on_both_engines, under_load};
use holdfast_devcluster::loop_volume::{FileSystem, LoopVolume};
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

on_both_engines! {
    |engine| &Fixture::with(engine);
    edit_that_keeps_size_and_time_is_backed_up, "needs kopia";
    directories_that_swap_names_are_backed_up, "needs kopia";
    deleted_directory_makes_no_other_a_suspect, "slow, needs kopia";
    write_through_a_mapping_makes_a_backup_read_only_files_of_whole_pages, "needs kopia";
    edit_that_keeps_its_time_makes_a_backup_read_no_other_file, "slow, needs kopia";
    small_volume_with_new_ctimes_is_compared, "slow, needs kopia";
    new_entries_cause_no_comparison, "slow, needs kopia";
    large_volume_with_new_ctimes_is_read_only_around_a_rollback: "slow", "slow, needs kopia";
    large_volume_with_new_inodes_is_not_read: "slow", "slow, needs kopia";
    edit_of_the_only_large_file_is_not_postponed: "slow", "slow, needs kopia";
    volume_whose_files_are_being_replaced_is_backed_up, "slow, needs kopia";
    live_btrfs_backup_has_every_replaced_file: "slow, needs btrfs", "slow, needs kopia, btrfs";
}

fn item(fixture: &Fixture, uid: &str, safety: bool) -> BackupItem {
    let mut metadata = BackupMetadata::new("data", Default::default());
    metadata.safety = safety;
    BackupItem {
        tags: [metadata.tag()].into(),
        ..fixture.item(uid)
    }
}

/// Runs the shell commands `first` before each kopia process. With any, the backup writes through kopia's server.
fn run(fixture: &Fixture, item: BackupItem, first: &str) -> Run {
    // A change within a clock tick of the backup's start is compared by the next backup too.
    std::thread::sleep(Duration::from_millis(60));
    let operation = Operation::Backup { items: vec![item] };
    let run = match first {
        "" => fixture.run(operation),
        script => fixture.run_wrapped(script, through_server(operation)),
    };
    assert_eq!(run.code, Some(0), "{}", run.message);
    run
}

fn back_up(fixture: &Fixture, uid: &str) -> Run {
    run(fixture, item(fixture, uid, false), "")
}

fn restore(fixture: &Fixture, backup: &Run) -> PathBuf {
    let _ = fs::remove_dir_all(fixture.path("target"));
    fixture.directory("target", 0o755);
    let item = restore_item(fixture, &backup.taken()[0], Existing::Reject);
    let run = fixture.run(Operation::Restore { item });
    assert_eq!(run.code, Some(0), "{}", run.message);
    fixture.path("target")
}

fn restored(fixture: &Fixture, backup: &Run, name: &str) -> String {
    fs::read_to_string(restore(fixture, backup).join(name)).unwrap()
}

/// Sets the same modification time on every call, which renews the ctime.
fn set_time(path: &Path) {
    let time = Timespec {
        tv_sec: 1_000_000,
        tv_nsec: 0,
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
}

fn write(fixture: &Fixture, name: &str, contents: &str) {
    let path = fixture.path("source").join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, contents).unwrap();
    set_time(&path);
}

/// Gives every file a new ctime, as `fsGroup` does.
fn touch_all(fixture: &Fixture) {
    let root = fixture.path("source");
    for path in crate::privileged::walk(&root).into_iter().chain([root]) {
        fs::set_permissions(&path, path.metadata().unwrap().permissions()).unwrap();
    }
}

fn add_large_file(fixture: &Fixture) -> PathBuf {
    let path = fixture.path("source/large");
    File::create(&path).unwrap().set_len((256 << 20) + 1).unwrap();
    path
}

/// Makes the volume too large to compare all of it, with 101 files.
fn enlarge(fixture: &Fixture) {
    add_large_file(fixture);
    (0..100).for_each(|number| write(fixture, &format!("many/{number}"), "text"));
}

/// Whether the backup has read or compared every file.
fn has_read_everything(run: &Run) -> bool {
    run.taken()[0].files_unchanged == 0
}

fn edit_that_keeps_size_and_time_is_backed_up(fixture: &Fixture) {
    let link = fixture.path("source/current");
    let link_to = |target| {
        let _ = fs::remove_file(&link);
        symlink(target, &link).unwrap();
        set_time(&link);
    };
    write(fixture, "song", "old");
    link_to("v1");
    back_up(fixture, "first");

    write(fixture, "song", "new");
    assert_eq!(restored(fixture, &back_up(fixture, "edited"), "song"), "new");

    link_to("v2");
    let target = restore(fixture, &back_up(fixture, "linked"));
    assert_eq!(fs::read_link(target.join("current")).unwrap(), Path::new("v2"));

    let idle = back_up(fixture, "idle");
    assert!(!idle.stderr.contains("comparing"), "{}", idle.stderr);
    assert_eq!(idle.taken()[0].files_new + idle.taken()[0].files_modified, 0);
}

fn directories_that_swap_names_are_backed_up(fixture: &Fixture) {
    write(fixture, "sub/blue/deep/version", "1");
    write(fixture, "sub/green/deep/version", "2");
    back_up(fixture, "first");

    let sub = fixture.path("source/sub");
    for (from, to) in [("blue", "old"), ("green", "blue"), ("old", "green")] {
        fs::rename(sub.join(from), sub.join(to)).unwrap();
    }
    // These hide the renames from the directories' own times.
    fs::write(sub.join("blue/pid"), "").unwrap();
    fs::write(sub.join("green/pid"), "").unwrap();

    let swapped = back_up(fixture, "swapped");
    assert_eq!(restored(fixture, &swapped, "sub/blue/deep/version"), "2");
}

fn deleted_directory_makes_no_other_a_suspect(fixture: &Fixture) {
    write(fixture, "files/Photos/2026/old", "photo");
    (0..100).for_each(|number| write(fixture, &format!("cache/{number}/file"), ""));
    back_up(fixture, "first");

    fs::remove_dir_all(fixture.path("source/cache")).unwrap();
    for name in ["files/Photos/new", "files/letter"] {
        fs::write(fixture.path("source").join(name), name).unwrap();
    }
    let second = back_up(fixture, "second");
    assert!(!second.stderr.contains("comparing"), "{}", second.stderr);
    assert_eq!(second.taken()[0].files_unchanged, 3);
}

/// A write through a mapping changes neither time, which a test cannot imitate. With `fsGroup` on a large volume, the ctime
/// tells nothing either. The second table is too small for the sample.
fn write_through_a_mapping_makes_a_backup_read_only_files_of_whole_pages(fixture: &Fixture) {
    let write_tables = |letter: &str| {
        write(fixture, "sampled", &letter.repeat(128 << 10));
        write(fixture, "other", &letter.repeat(4096));
    };
    enlarge(fixture);
    write_tables("a");
    back_up(fixture, "first");

    write_tables("b");
    touch_all(fixture);
    let second = back_up(fixture, "second");
    assert!(!has_read_everything(&second), "{}", second.stderr);
    let target = restore(fixture, &second);
    for name in ["sampled", "other"] {
        assert!(
            fs::read(target.join(name))
                .unwrap()
                .iter()
                .all(|byte| *byte == b'b'),
            "{name}"
        );
    }
}

fn edit_that_keeps_its_time_makes_a_backup_read_no_other_file(fixture: &Fixture) {
    write(fixture, "song", "old");
    back_up(fixture, "first");

    write(fixture, "song", "new");
    let second = back_up(fixture, "second");
    assert_eq!(second.taken()[0].files_unchanged, 2, "{}", second.stderr);
    assert_eq!(restored(fixture, &second, "song"), "new");
}

fn small_volume_with_new_ctimes_is_compared(fixture: &Fixture) {
    write(fixture, "song", "old");
    back_up(fixture, "first");

    write(fixture, "song", "new");
    touch_all(fixture);
    assert_eq!(restored(fixture, &back_up(fixture, "second"), "song"), "new");
}

fn new_entries_cause_no_comparison(fixture: &Fixture) {
    back_up(fixture, "first");
    fs::create_dir(fixture.path("source/new")).unwrap();
    for name in ["lock", "sub/mail", "new/mail"] {
        fs::write(fixture.path("source").join(name), name).unwrap();
    }

    let second = back_up(fixture, "second");
    assert!(!second.stderr.contains("comparing"), "{}", second.stderr);
    assert_eq!(second.taken()[0].files_unchanged, 2);
}

fn edit_of_the_only_large_file_is_not_postponed(fixture: &Fixture) {
    fs::remove_dir_all(fixture.path("source/sub")).unwrap();
    fs::remove_file(fixture.path("source/a")).unwrap();
    let image = add_large_file(fixture);
    set_time(&image);
    back_up(fixture, "first");

    std::io::Write::write_all(&mut File::options().write(true).open(&image).unwrap(), b"new").unwrap();
    set_time(&image);
    // A lock file renews the ctime of the volume's root.
    File::create(fixture.path("source/lock")).unwrap();
    assert!(has_read_everything(&back_up(fixture, "second")));
}

fn large_volume_with_new_ctimes_is_read_only_around_a_rollback(fixture: &Fixture) {
    enlarge(fixture);
    back_up(fixture, "first");

    for (uid, safety, unchanged) in [
        ("postponed", false, 103),
        ("safety", true, 0),
        ("after-rollback", false, 0),
        ("postponed-again", false, 103),
    ] {
        touch_all(fixture);
        let run = run(fixture, item(fixture, uid, safety), "");
        assert_eq!(run.taken()[0].files_unchanged, unchanged, "{uid}: {}", run.stderr);
        assert!(!run.stderr.contains("comparing"), "{uid}: {}", run.stderr);
    }
}

/// Some CSI drivers clone a volume by copying its files, so each file of the clone has a new inode number and ctime.
fn large_volume_with_new_inodes_is_not_read(fixture: &Fixture) {
    enlarge(fixture);
    back_up(fixture, "first");

    let (source, original) = (fixture.path("source"), fixture.path("original"));
    fs::rename(&source, &original).unwrap();
    let copied = Command::new("cp").arg("-a").args([original, source]).status();
    assert!(copied.unwrap().success());

    let run = back_up(fixture, "copy");
    assert_eq!(run.taken()[0].files_unchanged, 103, "{}", run.stderr);
}

#[test]
#[ignore = "needs kopia"]
fn change_that_a_postponed_comparison_skipped_is_backed_up_after_a_week() {
    let fixture = &Fixture::with(EngineKind::Kopia);
    enlarge(fixture);
    write(fixture, "song", "old");
    back_up(fixture, "first");

    write(fixture, "song", "new");
    touch_all(fixture);
    // Makes a backup record that the last full read was long ago.
    let pass_a_week = |backup: &Run| {
        let taken = &backup.taken()[0];
        let tags = tags_of(fixture, &taken.snapshot_id);
        let record = tags.iter().find_map(|tag| tag.strip_prefix("holdfast-changes:"));
        let mut record: serde_json::Value = serde_json::from_str(record.unwrap()).unwrap();
        record["readAll"] = "2001-01-01T00:00:00Z".into();
        change_pins(
            fixture,
            &taken.uid,
            "--add",
            &[format!("holdfast-changes:{record}")],
        );
    };
    connect(fixture);
    let runs = ["postponed", "idle"].map(|uid| back_up(fixture, uid));
    for run in &runs {
        assert_eq!(run.taken()[0].files_unchanged, 104, "{}", run.stderr);
    }
    pass_a_week(&runs[1]);

    let weekly = back_up(fixture, "weekly");
    assert_eq!(restored(fixture, &weekly, "song"), "new");
    pass_a_week(&weekly);
    assert_eq!(
        back_up(fixture, "nothing-postponed").taken()[0].files_unchanged,
        104
    );
}

#[test]
#[ignore = "needs kopia"]
fn edit_during_the_previous_backup_is_backed_up() {
    let fixture = &Fixture::with(EngineKind::Kopia);
    write(fixture, "song", "old");
    back_up(fixture, "first");

    // The edit follows the comparison of the changed files.
    let edit = before_reading(fixture, "printf new > source/song; touch -d @1000000 source/song");
    run(fixture, item(fixture, "during", false), &edit);
    assert_eq!(restored(fixture, &back_up(fixture, "next"), "song"), "new");
}

/// The walk does not find `sub/b`, although that path exists before and after it. It loses the file in the directory that it
/// has open, and a copy takes the directory's place.
#[test]
#[ignore = "needs kopia"]
fn file_that_the_walk_misses_is_backed_up() {
    let fixture = &Fixture::with(EngineKind::Kopia);
    fs::write(fixture.path("source/a"), crate::support::random_bytes(100_000)).unwrap();
    let hide = before_reading(fixture, "mv source old && cp -a old source && rm old/sub/b");
    let backup = run(fixture, item(fixture, "uid", false), &hide);

    let taken = &backup.taken()[0];
    assert_eq!((taken.files_failed, taken.size_bytes), (0, 100_500));
    assert!(
        taken.first_of_source && taken.bytes_new > Some(100_000),
        "{taken:?}"
    );
    restore(fixture, &backup);
    fixture.assert_restored("");
    connect(fixture);
    assert_eq!(manifests(fixture).len(), 1);
}

#[test]
#[ignore = "slow, needs kopia"]
fn deleted_file_is_not_missing() {
    let fixture = &Fixture::with(EngineKind::Kopia);
    let items = vec![item(fixture, "uid", false)];
    let run = change_before_reading(fixture, "rm source/sub/b", Operation::Backup { items });

    let taken = &run.taken()[0];
    assert_eq!((taken.files_failed, taken.size_bytes), (0, 1000));
}

fn volume_whose_files_are_being_replaced_is_backed_up(fixture: &Fixture) {
    back_up_while_replacing(fixture, &fixture.path("source"), 20);
}

fn live_btrfs_backup_has_every_replaced_file(fixture: &Fixture) {
    let volume =
        LoopVolume::format(&fixture.path("image"), FileSystem::Btrfs, FileSystem::SMALL_MIB).unwrap();
    back_up_while_replacing(fixture, volume.path(), 3000);
}

/// Takes backups while an application saves the `files` of one directory by renaming.
fn back_up_while_replacing(fixture: &Fixture, root: &Path, files: usize) {
    let [busy, temporary] = ["busy", "temporary"].map(|name| root.join(name));
    fs::create_dir(&busy).unwrap();
    let save = |number: usize| {
        fs::write(&temporary, "saved").unwrap();
        fs::rename(&temporary, busy.join((number % files).to_string())).unwrap();
    };
    (0..files).for_each(save);

    let mut number = 0;
    let load = || {
        number += 7;
        save(number);
        std::thread::sleep(Duration::from_millis(1));
    };
    let backups = under_load(load, || {
        ["1", "2"].map(|uid| {
            let mut item = item(fixture, uid, false);
            item.read_from = root.display().to_string();
            item.options.ignore = Some(vec!["temporary".to_owned()]);
            fixture.run(Operation::Backup { items: vec![item] })
        })
    });

    for backup in backups {
        assert_eq!(backup.code, Some(0), "{}", backup.message);
        let stored = fs::read_dir(restore(fixture, &backup).join("busy"))
            .unwrap()
            .count();
        let failed = backup.taken()[0].files_failed;
        assert_eq!((stored, failed), (files, 0), "{}", backup.stderr);
    }
}
