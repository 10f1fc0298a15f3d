//! Tests the prediction of what a rollback deletes.

use super::memory::Backup;
use super::rollback;
use holdfast_protocol::restore::ExpectedChanges;
use std::fs;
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

fn expected(backup: &Backup, volume: &Path) -> ExpectedChanges {
    backup
        .plan(volume, &rollback())
        .unwrap()
        .expected_changes()
        .clone()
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
fn marker_that_links_to_a_file_is_not_counted() {
    let (backup, volume) = restored();
    let root = volume.path();
    fs::hard_link(root.join("a"), root.join(crate::MARKER_PREFIX)).unwrap();

    assert_eq!(expected(&backup, root).deleted_files, 0);
}
