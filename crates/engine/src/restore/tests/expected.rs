//! Tests the prediction of what a rollback deletes, and of what its undo cannot bring back.

use super::memory::Backup;
use super::rollback;
use crate::RestoreOptions;
use crate::files::ExtendedAttribute;
use holdfast_protocol::restore::{AttributeLoss, ExpectedChanges, Losses};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use tempfile::{TempDir, tempdir};

/// A backup of `a`, `b` and `sub/c` in a format without attributes, and a volume that has those files.
fn restored() -> (Backup, TempDir) {
    let mut backup = Backup::default();
    backup.omits_attributes = true;
    backup.add_file("", "a", b"same");
    backup.add_file("", "b", b"same");
    backup.add_directory("", "sub");
    backup.add_file("sub", "c", b"cc");

    let volume = tempdir().unwrap();
    backup.restore(volume.path(), &rollback()).unwrap();
    (backup, volume)
}

/// Also asserts that the rollback needs consent exactly if it loses attributes.
fn expected(backup: &Backup, volume: &Path) -> ExpectedChanges {
    let predict = |attribute_loss| {
        let options = RestoreOptions {
            attribute_loss,
            ..rollback()
        };
        backup
            .plan(volume, &options)
            .map(|plan| plan.expected_changes().clone())
    };
    let changes = predict(Some(AttributeLoss::Allow)).unwrap();

    let without_consent = predict(Some(AttributeLoss::Reject));
    assert_eq!(without_consent.is_err(), changes.losses.attributes.count > 0);
    assert_eq!(predict(None).unwrap().losses, Losses::default());
    changes
}

fn set_attribute(path: &Path, value: &str) {
    xattr::set(path, "user.key", value.as_bytes()).unwrap();
}

/// Sets an ACL with entries for the owner, `user`, the group, the mask and others.
fn set_acl(path: &Path, kind: &str, user: u8) {
    let entries = [0x01, 0x02, 0x04, 0x10, 0x20].map(|tag| [tag, 0, 7, 0, user, 0, 0, 0]);
    let acl = [&[2, 0, 0, 0], entries.as_flattened()].concat();
    xattr::set(path, format!("system.posix_acl_{kind}"), &acl).unwrap();
}

#[test]
fn sizes_are_those_of_the_live_volume_without_system_directories() {
    let (backup, volume) = restored();
    let root = volume.path();
    for directory in ["media/2026", ".snapshot"] {
        fs::create_dir_all(root.join(directory)).unwrap();
        fs::write(root.join(directory).join("film"), [0; 1_000]).unwrap();
    }

    let sizes = ExpectedChanges {
        current_bytes: 1_010,
        deleted_files: 1,
        deleted_bytes: 1_000,
        deleted_examples: vec!["media/2026/film".to_owned()],
        replaced_files: 0,
        undo_needs_room: false,
        losses: Losses::default(),
    };
    assert_eq!(expected(&backup, root), sizes);
}

#[test]
fn first_files_to_delete_are_named_readably_and_safely() {
    let (backup, volume) = restored();
    let long = format!("d{}e", "ä".repeat(100));
    for name in ["b\u{1b}[2J\n\u{202e}", "c報告.pdf", &long, "e", "f", "g"] {
        fs::write(volume.path().join(name), "").unwrap();
    }

    let changes = expected(&backup, volume.path());

    let shortened = format!("…{}e", "ä".repeat(29));
    assert_eq!(changes.deleted_files, 6);
    assert_eq!(
        changes.deleted_examples,
        [r"b\u{1b}[2J\n\u{202e}", "c報告.pdf", &shortened, "e", "f"]
    );
}

#[test]
fn replaced_and_deleted_entries_lose_attributes_that_are_newer_than_the_backup() {
    let (backup, volume) = restored();
    let root = volume.path();
    fs::write(root.join("sub/c"), "changed").unwrap();
    set_attribute(&root.join("sub/c"), "1");
    assert_eq!(expected(&backup, root).losses.attributes.example, "sub/c");

    fs::remove_file(root.join("a")).unwrap();
    fs::create_dir(root.join("a")).unwrap();
    fs::write(root.join("a/new"), "").unwrap();
    set_attribute(&root.join("a"), "1");
    set_acl(&root.join("a/new"), "access", 7);
    assert_eq!(expected(&backup, root).losses.attributes.count, 3);
}

#[test]
fn unchanged_entries_lose_nothing() {
    let (backup, volume) = restored();
    let root = volume.path();
    fs::remove_file(root.join("b")).unwrap();
    fs::hard_link(root.join("a"), root.join("b")).unwrap();
    set_attribute(&root.join("a"), "1");
    set_acl(&root.join("sub"), "default", 7);
    fs::write(root.join("sub/c"), "changed").unwrap();

    assert_eq!(expected(&backup, root).losses, Losses::default());
}

#[test]
fn marker_that_links_to_a_file_with_attributes_is_no_loss() {
    let (backup, volume) = restored();
    let root = volume.path();
    set_attribute(&root.join("a"), "1");
    fs::hard_link(root.join("a"), root.join(crate::MARKER_PREFIX)).unwrap();

    let changes = expected(&backup, root);
    assert_eq!(changes.deleted_files, 0);
    assert_eq!(changes.losses, Losses::default());
}

#[test]
fn inherited_acl_is_no_loss_until_it_is_edited() {
    let (backup, volume) = restored();
    let root = volume.path();
    set_acl(root, "default", 7);
    fs::create_dir(root.join("new")).unwrap();
    let file = root.join("new/file");
    fs::write(&file, "").unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
    assert_eq!(expected(&backup, root).losses, Losses::default());

    set_acl(&file, "access", 8);
    assert_eq!(expected(&backup, root).losses.attributes.example, "new/file");
}

#[test]
fn lost_hard_links_and_pipes_need_no_consent() {
    let (backup, volume) = restored();
    let root = volume.path();
    fs::write(root.join("new"), "").unwrap();
    fs::hard_link(root.join("new"), root.join("link")).unwrap();
    for (name, kind) in [("pipe", FileType::Fifo), ("socket", FileType::Socket)] {
        mknodat(CWD, root.join(name), kind, Mode::RUSR, 0).unwrap();
    }

    let losses = expected(&backup, root).losses;
    assert_eq!(losses.attributes.count, 0);
    assert_eq!(losses.hard_links.count, 2);
    assert_eq!(losses.special_files.count, 1);
}

#[test]
fn backup_with_attributes_destroys_the_newer_values_of_an_unchanged_file() {
    let mut backup = Backup::default();
    let stored = ExtendedAttribute {
        name: "user.key".into(),
        value: b"old".to_vec(),
    };
    backup.add_file("", "a", b"a").attributes.push(stored);
    let volume = tempdir().unwrap();
    let root = volume.path();
    backup.restore(root, &rollback()).unwrap();
    assert_eq!(expected(&backup, root).losses.attributes.count, 0);

    set_attribute(&root.join("a"), "new");
    assert_eq!(expected(&backup, root).losses.attributes.count, 1);
}
