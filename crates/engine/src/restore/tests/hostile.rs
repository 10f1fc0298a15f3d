//! Tests forged listings, and a target that changes during the restore.

use super::memory::{Backup, Event};
use super::{backup_of, names, rollback, with};
use crate::files::FileKind;
use crate::{Attribute, ErrorClass, Mismatch, RestoreOptions};
use jiff::Timestamp;
use std::fs;
use std::os::unix::fs::symlink;
use tempfile::tempdir;

/// Asserts that a rollback changes nothing, and that `ignoreErrors` restores only the valid entry `file`.
#[track_caller]
fn assert_is_rejected(backup: &Backup) {
    let outside = tempdir().unwrap();
    let target = outside.path().join("target");
    fs::create_dir_all(target.join("extra")).unwrap();

    let error = backup.restore(&target, &rollback()).unwrap_err();
    assert_eq!(error.class(), ErrorClass::Failed, "{error}");
    assert_eq!(names(&target), ["extra"]);

    let restored = backup
        .restore(&target, &with(|options| options.ignore_errors = true))
        .unwrap();
    assert_eq!(restored.skipped.len(), 1);
    assert_eq!(names(&target), ["extra", "file"]);
    assert_eq!(names(outside.path()), ["target"]);
}

#[test]
fn name_that_could_leave_its_directory_is_rejected() {
    for name in [
        "..",
        "../escaped",
        "/absolute",
        "extra/inner",
        "trailing/",
        ".",
        "",
        "zero\0",
    ] {
        for kind in [FileKind::File(0), FileKind::Directory] {
            let mut backup = backup_of(b"a");
            backup.add("", name, kind, b"forged");
            assert_is_rejected(&backup);
        }
    }
}

#[test]
fn only_the_newer_of_a_symlink_and_a_directory_with_one_name_is_restored() {
    for (link_time, is_link_newer) in [(Timestamp::UNIX_EPOCH, false), (Timestamp::now(), true)] {
        let outside = tempdir().unwrap();
        let target = outside.path().join("target");
        let mut backup = Backup::default();
        backup.add("", "twice", FileKind::Symlink, b"..").info.modified = Some(link_time);
        backup.add_directory("", "twice");
        backup.add_file("twice", "escaped", b"forged");

        let restored = backup.restore(&target, &rollback()).unwrap();

        assert_eq!(target.join("twice").is_symlink(), is_link_newer);
        assert_eq!(names(outside.path()), ["target"]);
        let older = Mismatch {
            path: "twice".into(),
            attribute: Attribute::OlderEntry,
        };
        assert_eq!(restored.mismatches, [older]);
    }
}

#[test]
fn extreme_depth_is_rejected_before_anything_is_written() {
    let target = tempdir().unwrap();
    let mut backup = Backup::default();
    // The directory contains itself.
    backup.add_directory("", "d").object = "".into();

    let error = backup.restore(target.path(), &rollback()).unwrap_err();
    assert!(error.to_string().contains("too long"), "{error}");
    assert!(names(target.path()).is_empty());
}

#[test]
fn file_whose_chunks_have_another_size_is_not_written() {
    let target = tempdir().unwrap();
    let mut backup = Backup::default();
    backup.add_file("", "file", b"contents").size = 3;

    assert_eq!(
        backup.restore(target.path(), &rollback()).unwrap_err().class(),
        ErrorClass::Failed
    );
    assert!(names(target.path()).is_empty());
}

#[test]
fn directory_that_becomes_a_symlink_during_the_restore_is_not_followed() {
    let target = tempdir().unwrap();
    let outside = tempdir().unwrap();
    let mut backup = Backup::default();
    backup.add_directory("", "directory");
    backup.add_file("directory", "file", b"contents");

    let directory = target.path().join("directory");
    let elsewhere = outside.path().to_owned();
    backup.before_each(move |event| {
        if event != Event::List {
            fs::remove_dir(&directory).unwrap();
            symlink(&elsewhere, &directory).unwrap();
        }
        Ok(())
    });

    let error = backup
        .restore(target.path(), &RestoreOptions::default())
        .unwrap_err();
    assert_eq!(error.class(), ErrorClass::TargetUnwritable, "{error}");
    assert!(names(outside.path()).is_empty());
}

#[test]
fn directory_is_opened_at_any_depth_but_through_no_symlink() {
    use crate::restore::target::Handle;

    let target = tempdir().unwrap();
    let root = Handle::root(target.path()).unwrap();
    let name = "d".repeat(250);
    let mut path = std::path::PathBuf::new();
    // The last levels are too long for one call.
    for _ in 0..20 {
        let parent = root.directory(&path).unwrap();
        fs::create_dir(parent.child(name.as_ref())).unwrap();
        std::os::unix::fs::symlink(".", parent.child("link".as_ref())).unwrap();

        assert!(root.directory(&path.join("link")).is_err());
        assert!(root.directory(&path.join("link").join(&name)).is_err());
        path.push(&name);
    }
}
