//! Tests that a rollback writes only what differs, and that neither it nor its undo loses a file. The volume is the
//! fixture's directory `source`.

mod cost;
mod damage;
mod exclusions;
mod faithful;
mod holes;
mod limits;
mod metadata;
mod metadata_lifetime;
pub mod properties;
mod room;
mod unusual_format;

use crate::bucket::Bucket;
use crate::known_damage::{assert_restorable, corrupt, with_large_file};
use crate::privileged::walk;
use crate::restores::restore_item;
use crate::support::{Fixture, Run, on_both_engines, random_bytes};
use holdfast_core::restore::{SYSTEM_DIRECTORIES, system_directory_rules};
use holdfast_protocol::metadata::{BackupMetadata, BackupUser};
use holdfast_protocol::outcome::{FailureClass, TakenSnapshot};
use holdfast_protocol::restore::{DataCheck, Existing, RestoreItem};
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, chown};
use std::path::Path;

on_both_engines! {
    |engine| engine;
    corrupt_data_that_only_the_safety_backup_needs_is_found, "needs kopia";
    moved_file_with_a_corrupt_chunk_survives, "needs kopia";
    rollback_leaves_system_directories_alone_and_its_undo_returns_excluded_files, "needs kopia";
    safety_backup_reads_new_copies_and_no_unchanged_ones: "slow", "slow, needs kopia";
    edit_that_keeps_size_and_time_is_rolled_back_and_can_be_undone, "needs kopia";
    rollback_of_one_file_downloads_a_small_part_of_the_volume: "slow", "slow, needs kopia";
    rollback_that_deletes_files_first_keeps_an_unchanged_sparse_file: "slow", "slow, needs kopia";
    safety_backup_reads_only_the_changed_chunks_of_a_large_file: "slow", "slow, needs kopia";
}

/// A backup with the tag that the operator adds.
pub fn backup_item(fixture: &Fixture, uid: &str, is_safety: bool) -> BackupItem {
    let mut metadata = BackupMetadata::new("data", BackupUser::default());
    metadata.safety = is_safety;
    BackupItem {
        tags: [metadata.tag()].into(),
        ..fixture.item(uid)
    }
}

fn backup(fixture: &Fixture, uid: &str) -> Operation {
    Operation::Backup {
        items: vec![backup_item(fixture, uid, false)],
    }
}

/// The dry run with which a rollback to `chosen` begins.
fn dry_run(fixture: &Fixture, chosen: &TakenSnapshot) -> Operation {
    let mut item = replace_volume(fixture, chosen);
    item.dry_run = true;
    item.exclusive = true;
    item.check_safety_backup = true;
    Operation::Restore { item }
}

/// The safety backup of a rollback to `chosen`.
fn safety_backup(fixture: &Fixture, chosen: &TakenSnapshot) -> Operation {
    let mut item = backup_item(fixture, &format!("safety-{}", chosen.uid), true);
    item.rollback_to = Some(chosen.snapshot_id.clone());
    Operation::Backup { items: vec![item] }
}

/// The restore of a rollback whose dry run has passed.
fn restore(fixture: &Fixture, chosen: &TakenSnapshot, safety: &TakenSnapshot) -> Operation {
    let mut item = replace_volume(fixture, chosen);
    item.exclusive = true;
    item.data_check = Some(DataCheck::Exists);
    item.safety_backup = Some(safety.snapshot_id.clone());
    Operation::Restore { item }
}

fn replace_volume(fixture: &Fixture, chosen: &TakenSnapshot) -> RestoreItem {
    let mut item = restore_item(fixture, chosen, Existing::Replace);
    item.to = fixture.path("source").display().to_string();
    item.options.delete_extra = true;
    item.rollback = true;
    item
}

#[track_caller]
fn succeeded(run: Run) -> Run {
    assert_eq!(run.class(), None, "{}", run.message);
    run
}

#[track_caller]
fn take(fixture: &Fixture, backup: Operation) -> TakenSnapshot {
    succeeded(fixture.run(backup)).taken().remove(0)
}

/// Returns the safety backup.
fn roll_back(fixture: &Fixture, chosen: &TakenSnapshot) -> TakenSnapshot {
    let safety = take(fixture, safety_backup(fixture, chosen));
    succeeded(fixture.run(restore(fixture, chosen, &safety)));
    safety
}

/// Replaces the first byte of a file, and keeps its size and modification time.
fn edit_in_place(path: &Path, byte: u8) -> std::io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let modified = file.metadata()?.modified()?;
    file.write_all_at(&[byte], 0)?;
    file.set_modified(modified)
}

fn acl() -> Vec<u8> {
    // Version 2, with entries for the owner, user 7, the group, the mask and others.
    let entries = [0x01, 0x02, 0x04, 0x10, 0x20].map(|tag| [tag, 0, 7, 0, 7, 0, 0, 0]);
    [&[2, 0, 0, 0], entries.as_flattened()].concat()
}

fn set_default_acl(directory: &Path) {
    setxattr(directory, "system.posix_acl_default", &acl(), XattrFlags::empty()).unwrap();
}

fn first_byte(fixture: &Fixture, path: &str) -> char {
    fs::read(fixture.path(path)).unwrap()[0].into()
}

/// Differs after any change to the file or its metadata.
fn change_time(fixture: &Fixture, path: &str) -> (i64, i64) {
    let found = fixture.path(path).metadata().unwrap();
    (found.ctime(), found.ctime_nsec())
}

/// Gives a backup the options of `protect`, except that it excludes `rules`. Those of a safety backup are the defaults.
fn excluding(rules: Vec<String>, mut backup: Operation) -> Operation {
    if let Operation::Backup { items } = &mut backup {
        let options = &mut items[0].options;
        options.ignore = Some(rules);
        options.ignore_cache_dirs = Some(false);
        options.compressor = Some("zstd".to_owned());
    }
    backup
}

fn rollback_leaves_system_directories_alone_and_its_undo_returns_excluded_files(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let path = |name: &str| fixture.path("source").join(name);
    let write = |name: &str, text: &str| {
        fs::create_dir_all(path(name).parent().unwrap()).unwrap();
        fs::write(path(name), text).unwrap();
    };
    let read = |name: &str| fs::read_to_string(path(name)).ok();

    // The policy's own rules replace the defaults, so its backup has the system directories.
    let changed = SYSTEM_DIRECTORIES.map(|name| format!("{name}/changed"));
    let added = SYSTEM_DIRECTORIES.map(|name| format!("{name}/added"));
    for name in &changed {
        write(name, "old");
    }
    let rules = vec!["/cache".to_owned(), "*.tmp".to_owned()];
    let chosen = take(&fixture, excluding(rules, backup(&fixture, "first")));

    let deleted = ["cache/page", "sub/upload.tmp", "sub/$RECYCLE.BIN/page"];
    let system_files = || changed.iter().chain(&added).map(String::as_str);
    for name in system_files().chain(deleted) {
        write(name, "newer");
    }

    succeeded(fixture.run(dry_run(&fixture, &chosen)));
    let safety = excluding(system_directory_rules(), safety_backup(&fixture, &chosen));
    let safety = take(&fixture, safety);
    succeeded(fixture.run(restore(&fixture, &chosen, &safety)));
    assert_eq!(deleted.map(read), [None, None, None]);

    let item = replace_volume(&fixture, &safety);
    succeeded(fixture.run(Operation::Restore { item }));
    for name in system_files().chain(deleted) {
        assert_eq!(read(name).as_deref(), Some("newer"), "{name}");
    }
}

#[test]
#[ignore = "needs kopia"]
fn dry_run_is_refused_by_a_global_kopia_rule_before_and_after_a_backup_has_recorded_it() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let with_exclusion = |uid| excluding(vec!["/sub".to_owned()], backup(&fixture, uid));
    let chosen = take(&fixture, with_exclusion("first"));
    succeeded(fixture.run(dry_run(&fixture, &chosen)));

    let assert_refused = || {
        let run = fixture.run(dry_run(&fixture, &chosen));
        assert!(run.message.contains("could delete a,"), "{}", run.message);
    };
    crate::kopia::connect(&fixture);
    crate::kopia::kopia(&fixture, &["policy", "set", "--global", "--add-ignore=/a"]);
    assert_refused();

    take(&fixture, with_exclusion("second"));
    assert_refused();
}

#[test]
#[ignore = "needs kopia"]
fn kopia_rule_for_a_subdirectory_excludes_nothing() {
    assert_rule_for_a_subdirectory_is_ignored(&Fixture::with(EngineKind::Kopia));
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_rule_for_a_subdirectory_excludes_nothing_without_the_reader() {
    assert_rule_for_a_subdirectory_is_ignored(&Fixture::through_kopia());
}

fn assert_rule_for_a_subdirectory_is_ignored(fixture: &Fixture) {
    let chosen = take(fixture, backup(fixture, "first"));
    crate::kopia::connect(fixture);
    let set_policy = |target: &str, flag| crate::kopia::kopia(fixture, &["policy", "set", target, flag]);

    set_policy(&format!("{}/sub", crate::support::source()), "--add-ignore=*");
    succeeded(fixture.run(dry_run(fixture, &chosen)));
    for operation in [backup(fixture, "second"), safety_backup(fixture, &chosen)] {
        let taken = take(fixture, operation);
        assert_eq!((taken.size_bytes, taken.omitted), (1500, None));
    }

    set_policy("--global", "--add-ignore=/sub");
    let message = fixture.run(dry_run(fixture, &chosen)).message;
    assert!(
        message.contains("a safety backup would not contain it"),
        "{message}"
    );
}

fn corrupt_data_that_only_the_safety_backup_needs_is_found(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    for number in 0..60 {
        fs::write(fixture.path(&format!("source/{number}")), random_bytes(20_000)).unwrap();
    }
    let chosen = take(&fixture, backup(&fixture, "first"));
    let packs = fixture.path(match engine {
        EngineKind::Kopia => "repository/p",
        EngineKind::Restic => "repository/data",
    });
    let earlier = walk(&packs);
    fs::write(fixture.path("source/added"), random_bytes(200)).unwrap();
    take(&fixture, backup(&fixture, "second"));
    let new = walk(&packs)
        .into_iter()
        .filter(|path| path.is_file() && !earlier.contains(path));
    corrupt(
        &new.min_by_key(|pack| pack.metadata().unwrap().len()).unwrap(),
        100,
    );

    let safety = fixture.run(safety_backup(&fixture, &chosen));
    match engine {
        EngineKind::Kopia => drop(assert_restorable(&fixture, &safety)),
        // Restic cannot replace a corrupt pack, so the rollback ends before it deletes the file.
        EngineKind::Restic => assert_eq!(safety.class(), Some(FailureClass::SnapshotsDamaged)),
    }
}

fn moved_file_with_a_corrupt_chunk_survives(engine: EngineKind) {
    let (fixture, chosen, pack) = with_large_file(engine);
    fs::rename(fixture.path("source/sub"), fixture.path("source/bus")).unwrap();
    corrupt(&pack, 1_000_000);

    let safety = fixture.run(safety_backup(&fixture, &chosen));

    match engine {
        EngineKind::Kopia => drop(assert_restorable(&fixture, &safety)),
        EngineKind::Restic => assert_eq!(safety.class(), Some(FailureClass::SnapshotsDamaged)),
    }
}

fn safety_backup_reads_new_copies_and_no_unchanged_ones(engine: EngineKind) {
    let mut bucket = Bucket::new(engine);
    let downloaded = bucket.count_downloaded_bytes();
    let fixture = &bucket.fixture;
    let write_copies = |names: &[&str], contents: &[u8]| {
        for name in names {
            fs::write(fixture.path("source").join(name), contents).unwrap();
        }
    };
    let copied = random_bytes(1 << 20);
    write_copies(&["copied"], &copied);
    write_copies(&["deleted", "kept", "sub/kept"], &random_bytes(2 << 20));
    let chosen = bucket.run(backup(fixture, "first")).taken().remove(0);

    fs::remove_file(fixture.path("source/deleted")).unwrap();
    write_copies(&["copy", "sub/copy"], &copied);
    let before = downloaded();
    bucket.run(safety_backup(fixture, &chosen));

    assert_eq!((downloaded() - before) >> 20, 1);
}

fn edit_that_keeps_size_and_time_is_rolled_back_and_can_be_undone(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let chosen = take(&fixture, backup(&fixture, "first"));
    edit_in_place(&fixture.path("source/a"), b'x').unwrap();
    let safety = roll_back(&fixture, &chosen);
    assert_eq!(first_byte(&fixture, "source/a"), 'a');
    // The next backup must not take the file from the safety backup, where it has the same size and time.
    assert_restorable(&fixture, &fixture.run(backup(&fixture, "next")));
    roll_back(&fixture, &safety);
    assert_eq!(first_byte(&fixture, "source/a"), 'x');
}

#[test]
#[ignore = "needs kopia"]
fn interrupted_rollback_writes_the_changed_file_and_leaves_the_other_alone() {
    let fixture = Fixture::through_kopia();
    let chosen = take(&fixture, backup(&fixture, "first"));
    edit_in_place(&fixture.path("source/a"), b'x').unwrap();
    let before = change_time(&fixture, "source/sub/b");
    let safety = take(&fixture, safety_backup(&fixture, &chosen));
    let failed = fixture.run_without_data_packs(restore(&fixture, &chosen, &safety));
    assert!(failed.class().is_some());
    succeeded(fixture.run(restore(&fixture, &chosen, &safety)));
    assert_eq!(first_byte(&fixture, "source/a"), 'a');
    assert_eq!(change_time(&fixture, "source/sub/b"), before);
}

#[test]
#[ignore = "needs kopia"]
fn rollback_without_proof_compares_every_file() {
    let fixture = Fixture::through_kopia();
    let chosen = take(&fixture, backup(&fixture, "first"));
    let assert_rolled_back = |safety: &TakenSnapshot| {
        let before = change_time(&fixture, "source/sub/b");
        succeeded(fixture.run(restore(&fixture, &chosen, safety)));
        assert_eq!(first_byte(&fixture, "source/a"), 'a');
        assert_eq!(change_time(&fixture, "source/sub/b"), before);
    };
    // An ordinary backup does not read this edit.
    edit_in_place(&fixture.path("source/a"), b'x').unwrap();
    assert_rolled_back(&take(&fixture, backup(&fixture, "ordinary")));
    // A pod writes after the safety backup.
    let safety = take(&fixture, safety_backup(&fixture, &chosen));
    edit_in_place(&fixture.path("source/a"), b'x').unwrap();
    assert_rolled_back(&safety);
}

fn rollback_that_deletes_files_first_keeps_an_unchanged_sparse_file(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    for name in ["source/changed", "source/unchanged"] {
        File::create(fixture.path(name))
            .unwrap()
            .set_len(8 << 20)
            .unwrap();
    }
    let chosen = take(&fixture, backup(&fixture, "first"));
    edit_in_place(&fixture.path("source/changed"), b'x').unwrap();
    let unchanged = File::open(fixture.path("source/unchanged")).unwrap();
    roll_back(&fixture, &chosen);
    assert_eq!(first_byte(&fixture, "source/changed"), '\0');
    assert_eq!(fixture.path("source/changed").metadata().unwrap().blocks(), 0);
    assert_eq!(unchanged.metadata().unwrap().nlink(), 1, "the file was replaced");
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn unchanged_file_of_another_user_gets_the_jobs_owner_and_keeps_its_attributes() {
    let (mut fixture, _) = Fixture::with_two_users(EngineKind::Kopia);
    // A backup with metadata would say that the file had no attribute.
    fixture.omits_metadata = true;
    for path in ["source", "source/sub", "source/sub/b"] {
        chown(fixture.path(path), Some(1050), Some(2000)).unwrap();
    }
    let run = |operation| succeeded(fixture.run_as(1050, operation));
    let chosen = run(backup(&fixture, "first")).taken().remove(0);
    setxattr(fixture.path("source/a"), "user.note", b"x", XattrFlags::empty()).unwrap();
    let safety = run(safety_backup(&fixture, &chosen)).taken().remove(0);
    run(restore(&fixture, &chosen, &safety));
    assert_eq!(fixture.path("source/a").metadata().unwrap().uid(), 1050);
    getxattr(fixture.path("source/a"), "user.note", &mut [0_u8; 100][..]).unwrap();
}

fn rollback_of_one_file_downloads_a_small_part_of_the_volume(engine: EngineKind) {
    const FILES: usize = 5_000;
    const FILE_BYTES: usize = 20_000;
    let mut bucket = Bucket::new(engine);
    let downloaded = bucket.count_downloaded_bytes();
    let fixture = &bucket.fixture;
    for number in 0..FILES {
        let directory = fixture.path(&format!("source/{}", number / 100));
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(number.to_string()), random_bytes(FILE_BYTES)).unwrap();
    }
    let chosen = bucket.run(backup(fixture, "first")).taken().remove(0);
    let file = fixture.path("source/0/0");
    let original = fs::read(&file).unwrap();
    fs::write(&file, random_bytes(FILE_BYTES)).unwrap();

    let before = downloaded();
    bucket.run(dry_run(fixture, &chosen));
    let safety = bucket.run(safety_backup(fixture, &chosen)).taken().remove(0);
    bucket.run(restore(fixture, &chosen, &safety));
    let bytes = downloaded() - before;
    assert!(fs::read(&file).unwrap() == original);
    assert!(bytes <= FILES * FILE_BYTES / 10, "{bytes}");
}

fn safety_backup_reads_only_the_changed_chunks_of_a_large_file(engine: EngineKind) {
    let mut bucket = Bucket::new(engine);
    let downloaded = bucket.count_downloaded_bytes();
    let fixture = &bucket.fixture;
    let mut contents = random_bytes(48 << 20);
    fs::write(fixture.path("source/large"), &contents).unwrap();
    let chosen = bucket.run(backup(fixture, "first")).taken().remove(0);
    // Both the new bytes and the new files exceed a restore's sample.
    contents.extend(random_bytes(20 << 20));
    fs::write(fixture.path("source/large"), &contents).unwrap();
    for number in 0..300 {
        fs::write(fixture.path(&format!("source/{number}")), random_bytes(100)).unwrap();
    }
    let before = downloaded();
    bucket.run(safety_backup(fixture, &chosen));
    let mebibytes = (downloaded() - before) >> 20;
    assert!((20..48).contains(&mebibytes), "{mebibytes}");
}
