//! Tests that a Kopia backup has a volume's attributes, ACLs, hard links, special files and names, and what they cost.

use super::metadata::set_attributes;
use super::metadata_lifetime::maintain;
use super::properties::{all_properties, everything};
use super::{backup_item, dry_run, roll_back, set_default_acl, succeeded, take};
use crate::bucket::Bucket;
use crate::kopia::{back_up_with_cli, connect, kopia, manifests, tags_of};
use crate::kopia_commands::assert_commands;
use crate::privileged::walk;
use crate::races::{change_at_first_upload, change_before_reading};
use crate::restores::{restore_item, result};
use crate::support::{Fixture, Run, random_bytes, source};
use holdfast_protocol::metadata::{BackupMetadata, BackupUser, VolumeRead};
use holdfast_protocol::outcome::{FailureClass, OperationResult, TakenSnapshot};
use holdfast_protocol::restore::{Existing, RestoreResult};
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use rustix::fs::{CWD, FileType, Mode, XattrFlags, mknodat, setxattr};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixListener;

/// A Kopia repository, and a volume with every kind of metadata.
pub(super) fn with_metadata(fixture: Fixture) -> Fixture {
    fixture.directory("source/shared", 0o755);
    set_default_acl(&fixture.path("source/shared"));
    fs::write(fixture.path("source/shared/inherits"), "x").unwrap();
    for name in ["source", "source/a", "source/sub"] {
        set_attributes(&fixture.path(name));
    }
    fs::hard_link(fixture.path("source/a"), fixture.path("source/sub/link")).unwrap();
    mknodat(
        CWD,
        fixture.path("source/sub/pipe"),
        FileType::Fifo,
        Mode::RUSR,
        0,
    )
    .unwrap();

    // Go and Rust replace a truncated sequence with different numbers of characters.
    let directory = fixture
        .path("source")
        .join(OsStr::from_bytes(b"caf\xe9 \xe2\x82"));
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join(OsStr::from_bytes(b"caf\xe9.txt")), "latin-1").unwrap();
    connect(&fixture);
    fixture
}

fn fixture() -> Fixture {
    with_metadata(Fixture::with(EngineKind::Kopia))
}

pub(super) fn live_item(fixture: &Fixture, uid: &str) -> BackupItem {
    let mut metadata = BackupMetadata::new("data", BackupUser::default());
    metadata.read = Some(VolumeRead::Live);
    BackupItem {
        tags: [metadata.tag()].into(),
        ..fixture.item(uid)
    }
}

pub(super) fn live(fixture: &Fixture, uid: &str) -> Operation {
    Operation::Backup {
        items: vec![live_item(fixture, uid)],
    }
}

/// Restores into an empty directory `target`.
pub(super) fn restore_anew(fixture: &Fixture, taken: &TakenSnapshot) -> Run {
    let _ = fs::remove_dir_all(fixture.path("target"));
    fixture.directory("target", 0o755);
    let item = restore_item(fixture, taken, Existing::Reject);
    succeeded(fixture.run(Operation::Restore { item }))
}

#[track_caller]
pub(super) fn assert_exact(fixture: &Fixture, taken: &TakenSnapshot) {
    restore_anew(fixture, taken);
    assert_eq!(
        everything(&fixture.path("target")),
        everything(&fixture.path("source"))
    );
}

/// The IDs of the snapshots that hold metadata.
pub(super) fn metadata_snapshots(fixture: &Fixture) -> Vec<String> {
    let all = manifests(fixture).into_iter();
    all.filter(|manifest| manifest["source"]["userName"] == "holdfast-metadata")
        .map(|manifest| manifest["id"].as_str().unwrap().to_owned())
        .collect()
}

fn verify(fixture: &Fixture, read_percent: u8) -> Run {
    fixture.run(Operation::Verify {
        source: source(),
        read_percent,
        restore_to: None,
        tuning: Default::default(),
    })
}

fn damaged(verification: &Run) -> u64 {
    match &verification.outcome().result {
        OperationResult::Verified(result) => result.damaged,
        _ => panic!("{}", verification.message),
    }
}

#[test]
#[ignore = "needs kopia"]
fn recovery_returns_the_volume_as_it_was_and_kopia_alone_its_contents() {
    let fixture = fixture();
    let taken = take(&fixture, live(&fixture, "first"));
    assert_eq!(taken.omitted, None);
    assert_exact(&fixture, &taken);
    succeeded(verify(&fixture, 100));

    let plain = fixture.path("plain");
    kopia(
        &fixture,
        &["restore", &taken.snapshot_id, plain.to_str().unwrap()],
    );
    assert_eq!(
        fs::read(plain.join("sub/link")).unwrap(),
        "a".repeat(1000).as_bytes()
    );
}

#[test]
#[ignore = "slow, needs kopia"]
fn metadata_is_stored_through_kopia_and_by_a_central_mover() {
    let mut central = fixture();
    central.central = true;

    for fixture in [central, with_metadata(Fixture::through_kopia())] {
        take(&fixture, live(&fixture, "first"));
        assert_exact(&fixture, &take(&fixture, live(&fixture, "second")));
        succeeded(fixture.run(maintain(false)));
        assert_eq!(metadata_snapshots(&fixture).len(), 1);
    }
}

#[test]
#[ignore = "needs kopia"]
fn metadata_costs_no_process_and_only_new_metadata_keeps_a_snapshot() {
    let fixture = Fixture::with(EngineKind::Kopia);
    connect(&fixture);
    let back_up = |uid| {
        assert_commands(&fixture, live(&fixture, uid), "")
            .taken()
            .remove(0)
    };
    let _socket = UnixListener::bind(fixture.path("source/socket")).unwrap();
    back_up("none");
    assert_eq!(metadata_snapshots(&fixture).len(), 0);

    set_attributes(&fixture.path("source/a"));
    let new = back_up("new");
    assert_eq!(back_up("same").bytes_new, Some(0));

    succeeded(fixture.run(maintain(false)));
    assert_eq!(metadata_snapshots(&fixture).len(), 1);
    fs::remove_file(fixture.path("source/socket")).unwrap();
    assert_exact(&fixture, &new);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_policies_neither_skip_nor_expire_metadata() {
    let fixture = fixture();
    let mut policy = vec![
        "policy",
        "set",
        "--global",
        "--ignore-identical-snapshots=true",
        "--keep-latest=1",
    ];
    policy.extend([
        "--keep-hourly=0",
        "--keep-daily=0",
        "--keep-weekly=0",
        "--keep-monthly=0",
        "--keep-annual=0",
    ]);
    kopia(&fixture, &[&policy[..], &["--add-ignore=holdfast-*"]].concat());

    let first = take(&fixture, live(&fixture, "first"));
    let mut item = live_item(&fixture, "second");
    item.options.force_hash_percent = Some(100);
    take(&fixture, Operation::Backup { items: vec![item] });
    kopia(&fixture, &["snapshot", "expire", "--all", "--delete"]);

    assert_eq!(metadata_snapshots(&fixture).len(), 2);
    assert_exact(&fixture, &first);
}

/// Takes a live backup, and runs shell commands in the volume between its listing and its reading.
fn back_up_after(fixture: &Fixture, commands: &str) -> TakenSnapshot {
    let run = change_before_reading(fixture, &format!("cd source; {commands}"), live(fixture, "busy"));
    succeeded(run).taken().remove(0)
}

/// Gives the files `plain`, `secret` and `linked` a replacement each, which has the same size and time and other metadata.
fn add_replacements(fixture: &Fixture) {
    fixture.directory("new", 0o755);
    for name in ["plain", "secret", "linked"] {
        let [old, new] = ["source", "new"].map(|directory| fixture.path(directory).join(name));
        fs::write(&old, "old").unwrap();
        fs::write(&new, if name == "linked" { "old" } else { "new" }).unwrap();
        fs::File::open(new)
            .unwrap()
            .set_modified(old.metadata().unwrap().modified().unwrap())
            .unwrap();
    }
    set_attributes(&fixture.path("source/secret"));
    set_attributes(&fixture.path("new/plain"));
    fs::hard_link(fixture.path("source/linked"), fixture.path("source/sub/link")).unwrap();
}

#[test]
#[ignore = "needs kopia"]
fn file_that_is_replaced_before_it_is_read_gets_nothing_of_the_old_file() {
    let fixture = Fixture::with(EngineKind::Kopia);
    add_replacements(&fixture);
    let taken = back_up_after(&fixture, "mv ../new/* .");
    assert_exact(&fixture, &taken);
}

#[test]
#[ignore = "needs kopia"]
fn file_that_is_replaced_after_it_was_read_gets_nothing_of_the_new_file() {
    let (bucket, _) = Bucket::for_all_runs();
    let fixture = &bucket.fixture;
    add_replacements(fixture);
    let original = everything(&fixture.path("source"));

    let run = change_at_first_upload(&bucket, live_item(fixture, "busy"), || {
        for name in ["plain", "secret", "linked"] {
            fs::rename(fixture.path("new").join(name), fixture.path("source").join(name)).unwrap();
        }
    });

    restore_anew(fixture, &succeeded(run).taken()[0]);
    assert_eq!(everything(&fixture.path("target")), original);
}

#[test]
#[ignore = "needs kopia"]
fn files_that_grow_or_appear_during_a_backup_keep_their_acls() {
    let fixture = fixture();
    let changes = "echo more >> a; mkdir shared/new; echo new > shared/new/file; mv shared/inherits shared/moved; mv sub renamed; mv caf* shared";
    let taken = back_up_after(&fixture, changes);
    assert_exact(&fixture, &taken);
    succeeded(verify(&fixture, 0));
}

/// In format 2, kopia read the volume after its metadata had been recorded.
#[test]
#[ignore = "needs kopia"]
fn entries_that_no_scan_saw_admit_only_their_owner() {
    let fixture = fixture();
    fixture.directory("source/shared/new", 0o755);
    let scanned = take(&fixture, live(&fixture, "scanned"));
    for name in ["upload.part", "new/upload.part"] {
        fs::write(fixture.path("source/shared").join(name), "x").unwrap();
    }
    let tags = tags_of(&fixture, &scanned.snapshot_id);
    restore_anew(
        &fixture,
        &back_up_with_cli(&fixture, &fixture.path("source"), &tags, &scanned),
    );

    let mode = |name: &str| fixture.path(name).metadata().unwrap().mode() & 0o777;
    assert_eq!(mode("target/shared/upload.part"), 0o600);
    assert_eq!(mode("target/shared/new/upload.part"), 0o600);
    assert!(all_properties(&fixture.path("target/shared/inherits")).contains("posix_acl_access"));
}

#[test]
#[ignore = "needs kopia"]
fn lost_metadata_is_damage_that_does_not_keep_a_user_from_the_contents() {
    let fixture = fixture();
    fs::write(
        fixture.path("source").join(OsStr::from_bytes(&[0xe9; 200])),
        "long name",
    )
    .unwrap();
    take(&fixture, live(&fixture, "first"));
    let packs = walk(&fixture.path("repository/p"));
    setxattr(fixture.path("source/a"), "user.new", b"x", XattrFlags::empty()).unwrap();
    let taken = take(&fixture, live(&fixture, "second"));

    let mut added = walk(&fixture.path("repository/p"));
    added.retain(|path| path.is_file() && !packs.contains(path));
    let [pack] = &added[..] else { panic!("{added:?}") };
    fs::remove_file(pack).unwrap();
    for read_percent in [0, 1] {
        let run = verify(&fixture, read_percent);
        assert_eq!(
            run.class(),
            Some(FailureClass::SnapshotsDamaged),
            "{}",
            run.message
        );
        assert!(
            damaged(&run) == 1 && run.message.contains("ACLs"),
            "{}",
            run.message
        );
    }

    let run = restore_anew(&fixture, &taken);
    let RestoreResult::Restored { not_set, .. } = result(&run) else {
        panic!("{}", run.message)
    };
    assert!(
        not_set.xattrs == 1 && not_set.examples[0].contains("damaged"),
        "{not_set:?}"
    );
    assert_eq!(
        fs::read(fixture.path("target/sub/link")).unwrap(),
        "a".repeat(1000).as_bytes()
    );

    succeeded(fixture.run(dry_run(&fixture, &taken)));
    let before = everything(&fixture.path("source"));
    let safety = roll_back(&fixture, &taken);
    roll_back(&fixture, &safety);
    assert_eq!(everything(&fixture.path("source")), before);
}

#[test]
#[ignore = "slow, needs kopia"]
fn forged_metadata_does_not_keep_a_user_from_the_contents() {
    let fixture = fixture();
    let mut taken = take(&fixture, live(&fixture, "first"));
    let other = kopia(
        &fixture,
        &[
            "snapshot",
            "create",
            "--json",
            fixture.path("source/a").to_str().unwrap(),
        ],
    );
    let object = &serde_json::from_str::<serde_json::Value>(&other).unwrap()["rootEntry"]["obj"];

    let forged =
        serde_json::json!({ "object": object, "bytes": 1000, "digest": "", "changesListings": true });
    kopia(
        &fixture,
        &[
            "snapshot",
            "pin",
            &taken.snapshot_id,
            &format!("--add=holdfast-metadata:{forged}"),
        ],
    );
    let is_backup = |manifest: &serde_json::Value| manifest["source"]["userName"] == "policy";
    taken.snapshot_id = manifests(&fixture).into_iter().find(is_backup).unwrap()["id"]
        .as_str()
        .unwrap()
        .into();

    let run = restore_anew(&fixture, &taken);
    assert!(run.stdout.contains("damaged in the backup"), "{}", run.stdout);
    assert_eq!(fs::read(fixture.path("target/sub/b")).unwrap().len(), 500);
}

#[test]
#[ignore = "needs kopia"]
fn deleted_metadata_snapshot_is_damage_that_the_next_backup_repairs() {
    let fixture = fixture();
    take(&fixture, live(&fixture, "first"));
    kopia(
        &fixture,
        &["snapshot", "delete", "--delete", &metadata_snapshots(&fixture)[0]],
    );
    let run = verify(&fixture, 0);
    assert_eq!(damaged(&run), 1, "{}", run.message);

    let taken = take(&fixture, live(&fixture, "second"));
    assert_eq!(damaged(&succeeded(verify(&fixture, 0))), 0);
    assert_exact(&fixture, &taken);
}

#[test]
#[ignore = "needs kopia"]
fn tenant_neither_stores_uncharged_attributes_nor_names_other_metadata() {
    const STORED: u64 = 40 * 2000;
    let mut fixture = Fixture::with(EngineKind::Kopia);
    let files: Vec<_> = (0..40)
        .map(|number| fixture.path(&format!("source/{number}")))
        .collect();
    for file in &files {
        fs::write(file, "").unwrap();
    }

    for (uid, central) in [("first", false), ("routine", false), ("central", true)] {
        fixture.central = central;
        for file in &files {
            setxattr(file, "user.data", &random_bytes(2000), XattrFlags::empty()).unwrap();
        }
        let added = take(&fixture, live(&fixture, uid)).bytes_new.unwrap();
        assert!((STORED..2 * STORED).contains(&added), "{uid}: {added}");
    }

    // A backup under the name of the metadata's user is still a backup.
    let mut item = backup_item(&fixture, "disguised", false);
    item.source.username = "holdfast-metadata".to_owned();
    item.source.hostname = "other".to_owned();
    take(&fixture, Operation::Backup { items: vec![item] });
    let rows = crate::listing::measured_rows(&fixture);
    assert_eq!(rows.len(), 4);
    assert!(
        rows.iter().all(|row| row.stored_bytes.unwrap() >= STORED),
        "{rows:?}"
    );

    for tag in ["holdfast-metadata", "holdfast-metadata-of"] {
        let mut item = live_item(&fixture, tag);
        item.tags.insert(tag.to_owned(), "x".to_owned());
        let run = fixture.run(Operation::Backup { items: vec![item] });
        assert!(run.class().is_some() && run.taken().is_empty(), "{}", run.message);
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn hard_linked_clones_take_no_more_room_after_a_recovery() {
    let fixture = Fixture::with(EngineKind::Kopia);
    fs::write(fixture.path("source/pack"), random_bytes(1 << 20)).unwrap();
    for clone in 0..7 {
        fs::hard_link(
            fixture.path("source/pack"),
            fixture.path(&format!("source/sub/{clone}")),
        )
        .unwrap();
    }

    restore_anew(&fixture, &take(&fixture, live(&fixture, "first")));
    assert_eq!(fixture.path("target/pack").metadata().unwrap().nlink(), 8);
}
