//! Tests which attributes, ACLs, hard links and permissions a restore keeps.

use super::memory::{Backup, TIME};
use super::{chunks, fail_at_chunk, names, outage, rollback, with};
use crate::attributes::read_own;
use crate::files::{ExtendedAttribute, PERMISSION_BITS};
use crate::{Attribute, EarlierAttempt, Existing, RestoreOptions};
use std::fs::{self, File, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::{TempDir, tempdir};

const ACCESS_ACL: &str = "system.posix_acl_access";

/// An ACL that lets user 7 read and denies the group everything. Its mode is 0750, like that of every entry of a [`Backup`].
fn acl() -> Vec<u8> {
    let tags_and_permissions = [(0x01, 7), (0x02, 5), (0x04, 0), (0x10, 5), (0x20, 0)];
    let entries = tags_and_permissions.map(|(tag, permissions)| [tag, 0, permissions, 0, 7, 0, 0, 0]);
    [&[2, 0, 0, 0], entries.as_flattened()].concat()
}

/// A backup that stores no attributes or links, and has the same `contents` under all `names`.
fn kopia_backup(names: &[&str], contents: &[u8]) -> Backup {
    let mut backup = Backup::default();
    backup.omits_attributes = true;
    for name in names {
        backup.add_file("", name, contents);
    }
    backup
}

struct Target {
    directory: TempDir,
    is_mounted: bool,
}

impl Target {
    fn new() -> Self {
        Self {
            directory: tempdir().unwrap(),
            is_mounted: false,
        }
    }

    /// A filesystem of 1 MiB.
    fn small() -> Self {
        let mut target = Self::new();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=1m", "tmpfs"]);
        assert!(mount.arg(target.root()).status().unwrap().success());
        target.is_mounted = true;
        target
    }

    fn root(&self) -> &Path {
        self.directory.path()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    /// Creates one file with all `names`, and with the time and mode of a backup's entry.
    fn add_file(&self, names: &[&str], contents: &[u8]) {
        let first = self.path(names[0]);
        fs::write(&first, contents).unwrap();
        File::open(&first).unwrap().set_modified(TIME.into()).unwrap();
        self.set_mode(names[0], 0o750);
        for name in &names[1..] {
            fs::hard_link(&first, self.path(name)).unwrap();
        }
    }

    fn add_attributes(&self, name: &str) {
        xattr::set(self.path(name), "user.note", b"1").unwrap();
        xattr::set(self.path(name), ACCESS_ACL, &acl()).unwrap();
    }

    fn attribute_count(&self, name: &str) -> usize {
        read_own(&self.path(name)).len()
    }

    fn set_mode(&self, name: &str, mode: u32) {
        fs::set_permissions(self.path(name), Permissions::from_mode(mode)).unwrap();
    }

    fn metadata(&self, name: &str) -> Metadata {
        self.path(name).metadata().unwrap()
    }

    fn mode(&self, name: &str) -> u32 {
        self.metadata(name).mode() & PERMISSION_BITS
    }

    fn contents(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    fn is_linked(&self, first: &str, second: &str) -> bool {
        self.metadata(first).ino() == self.metadata(second).ino()
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if self.is_mounted {
            let _ = Command::new("umount").arg(self.root()).status();
        }
    }
}

#[test]
fn unchanged_files_keep_what_the_backup_cannot_store() {
    let mut backup = kopia_backup(&["tagged", "plain", "one", "two", "changed"], b"backup");
    backup.add_directory("", "directory");
    let target = Target::new();
    for names in [&["tagged"][..], &["plain"], &["one", "two"], &["changed"]] {
        target.add_file(names, b"backup");
    }
    fs::create_dir(target.path("directory")).unwrap();
    for name in ["tagged", "directory", "changed"] {
        target.add_attributes(name);
    }
    xattr::set(target.root(), "system.posix_acl_default", &acl()).unwrap();
    fs::write(target.path("changed"), "edited").unwrap();

    let unchanged = || {
        let found = ["tagged", "plain", "one", "two"].map(|name| target.metadata(name));
        found.map(|file| (file.ino(), file.ctime(), file.ctime_nsec()))
    };
    let before = unchanged();
    let restored = backup.restore(target.root(), &rollback()).unwrap();

    assert_eq!(unchanged(), before);
    assert_eq!(
        ["tagged", "directory", "plain"].map(|name| target.attribute_count(name)),
        [2, 2, 0]
    );
    assert_eq!(target.contents("changed"), b"backup");
    assert_eq!(xattr::get(target.path("changed"), "user.note").unwrap(), None);
    assert_eq!(restored.kept_attributes, 3, "a file, a directory and the root");
    assert_eq!(restored.mismatches, []);
}

#[test]
fn names_that_differ_in_the_backup_are_separated_and_keep_their_attributes() {
    let mut backup = kopia_backup(&["one", "two"], b"backup");
    backup.add_file("", "contents", b"BACKUP");
    backup.add_file("", "mode", b"backup").info.access.mode = 0o440;
    backup.add_file("", "time", b"backup").info.modified = Some(jiff::Timestamp::UNIX_EPOCH);
    let target = Target::new();
    target.add_file(&["one", "two", "contents", "mode", "time", "extra"], b"backup");
    target.add_attributes("one");

    backup.restore(target.root(), &rollback()).unwrap();
    assert!(target.is_linked("one", "two"));
    assert_eq!(target.metadata("one").nlink(), 2);
    assert_eq!(
        ["one", "contents"].map(|name| target.contents(name)),
        [b"backup", b"BACKUP"]
    );
    assert_eq!(["one", "mode"].map(|name| target.mode(name)), [0o750, 0o440]);
    assert_eq!(
        ["one", "mode", "time"].map(|name| target.attribute_count(name)),
        [2, 2, 0]
    );
}

#[test]
fn link_to_an_unselected_name_is_kept_only_if_that_name_does_not_change() {
    let backup = kopia_backup(&["selected", "other"], b"backup");
    let options = with(|options| options.paths = vec!["selected".to_owned()]);

    for (contents, mode, is_kept) in [
        (b"backup", 0o750, true),
        (b"backup", 0o700, false),
        (b"edited", 0o750, false),
    ] {
        let target = Target::new();
        target.add_file(&["selected", "other"], contents);
        target.set_mode("other", mode);

        backup.restore(target.root(), &options).unwrap();
        assert_eq!(target.is_linked("selected", "other"), is_kept);
        assert_eq!(
            ["selected", "other"].map(|name| target.contents(name)),
            [b"backup", contents]
        );
        assert_eq!(["selected", "other"].map(|name| target.mode(name)), [0o750, mode]);
    }
}

#[test]
fn attributes_and_links_survive_an_outage_of_a_source_that_cannot_compare() {
    let mut backup = kopia_backup(&["tagged", "one", "two"], &chunks(b"ab"));
    backup.is_opaque = true;
    let target = Target::new();
    target.add_file(&["tagged"], &chunks(b"ab"));
    target.add_attributes("tagged");
    target.add_file(&["one", "two"], &chunks(b"aX"));
    let mut options = rollback();

    fail_at_chunk(&mut backup, b'b', outage());
    backup.restore(target.root(), &options).unwrap_err();
    backup.recover();
    options.earlier = EarlierAttempt::IntoExistingData;
    backup.restore(target.root(), &options).unwrap();

    assert_eq!(target.attribute_count("tagged"), 2);
    assert!(target.is_linked("one", "two"));
    assert!(target.contents("two") == chunks(b"ab"));
}

#[test]
fn source_that_cannot_compare_keeps_only_the_files_that_equal_their_download() {
    let mut backup = kopia_backup(&["tagged", "one", "two", "edited"], &chunks(b"ab"));
    backup.is_opaque = true;
    let target = Target::new();
    target.add_file(&["tagged"], &chunks(b"ab"));
    target.add_attributes("tagged");
    target.add_file(&["one", "two"], &chunks(b"ab"));
    target.add_file(&["edited"], &chunks(b"aX"));
    let originals = ["tagged", "one"].map(|name| File::open(target.path(name)).unwrap());

    backup.restore(target.root(), &rollback()).unwrap();
    assert_eq!(originals.map(|file| file.metadata().unwrap().nlink()), [1, 2]);
    assert!(target.contents("edited") == chunks(b"ab"));
}

#[test]
#[ignore = "needs root"]
fn kept_links_need_room_once_and_separated_ones_twice() {
    let contents = vec![7; 700 << 10];
    let mut backup = kopia_backup(&["one", "two"], &contents);
    let target = Target::small();
    target.add_file(&["one", "two"], &contents);
    let assert_rolled_back = || {
        backup.restore(target.root(), &rollback()).unwrap();
        assert!(target.is_linked("one", "two"));
        assert!(target.contents("two") == contents);
        assert_eq!(target.mode("two"), 0o750);
    };

    assert_rolled_back();
    // A pod with `fsGroup` has started.
    target.set_mode("one", 0o770);
    assert_rolled_back();
    fs::write(target.path("one"), vec![8; contents.len()]).unwrap();
    assert_rolled_back();

    backup.add_file("", "private", &contents).info.access.mode = 0o600;
    fs::hard_link(target.path("one"), target.path("private")).unwrap();
    let error = backup.plan(target.root(), &rollback()).err().unwrap();
    assert!(error.to_string().contains("too little room"), "{error}");
}

#[test]
fn files_that_had_the_same_inode_number_during_a_backup_are_not_linked() {
    let mut backup = Backup::default();
    for (name, contents, mode) in [
        ("a", b"old", 0o644),
        ("b", b"new", 0o644),
        ("c", b"new", 0o644),
        ("d", b"new", 0o600),
    ] {
        let entry = backup.add_file("", name, contents);
        entry.info.hard_link = Some((1, 1));
        entry.info.access.mode = mode;
    }
    let target = Target::new();

    backup.restore(target.root(), &RestoreOptions::default()).unwrap();
    assert_eq!(["a", "b"].map(|name| target.contents(name)), [b"old", b"new"]);
    assert!(target.is_linked("b", "c"));
    assert_eq!(target.mode("d"), 0o600);
}

#[test]
fn skip_existing_sets_the_metadata_of_only_the_directories_that_it_creates() {
    for is_interrupted in [false, true] {
        let mut backup = Backup::default();
        backup.add_directory("", "private");
        backup.add_directory("private", "new").info.access.mode = 0o2777;
        backup.add_file("private/new", "file", &chunks(b"a"));
        let target = Target::new();
        fs::create_dir(target.path("private")).unwrap();
        target.add_attributes("private");
        target.set_mode("private", 0o700);

        let mut options = with(|options| options.existing = Existing::Keep);
        if is_interrupted {
            fail_at_chunk(&mut backup, b'a', outage());
            backup.restore(target.root(), &options).unwrap_err();
            backup.recover();
            options.earlier = EarlierAttempt::IntoExistingData;
        }
        backup.restore(target.root(), &options).unwrap();

        assert_eq!(
            ["private", "private/new"].map(|name| target.mode(name)),
            [0o700, 0o2777]
        );
        assert_eq!(target.attribute_count("private"), 2);
        assert_eq!(names(&target.path("private")), ["new"]);
        assert!(is_interrupted || target.metadata("private/new").mtime() == TIME.as_second());
    }
}

#[test]
fn setuid_and_setgid_are_restored_only_with_their_owner_and_group() {
    let mut backup = Backup::default();
    backup.add_file("", "other-user", b"a").info.access.uid += 1;
    backup.add_file("", "other-group", b"a").info.access.gid += 1;
    backup.add_directory("", "directory").info.access.gid += 1;
    for entry in backup.directories.values_mut().flatten() {
        entry.info.access.mode = 0o6755;
    }
    let target = Target::new();

    let restored = backup
        .restore(target.root(), &with(|options| options.owners = false))
        .unwrap();
    let modes = ["other-user", "other-group", "directory"].map(|name| target.mode(name));
    assert_eq!(modes, [0o2755, 0o4755, 0o6755]);
    assert_eq!(restored.mismatches.len(), 2);
}

#[test]
fn group_gains_no_access_from_an_acl_that_cannot_be_set() {
    let mut value = acl();
    // No filesystem accepts this version.
    value[0] = 99;
    let mut backup = Backup::default();
    backup.add_file("", "file", b"a").attributes = vec![ExtendedAttribute {
        name: ACCESS_ACL.into(),
        value,
    }];
    let target = Target::new();

    let restored = backup.restore(target.root(), &RestoreOptions::default()).unwrap();
    assert_eq!(target.mode("file"), 0o700);
    let lost = Attribute::Xattr(ACCESS_ACL.to_owned());
    assert!(
        restored
            .mismatches
            .iter()
            .any(|mismatch| mismatch.attribute == lost)
    );
}
