//! Tests that a restore leaves the right attributes, ACLs, links and groups, and that its files are on the storage.

use super::{
    backup, change_time, first_byte, restore, roll_back, safety_backup, set_default_acl, succeeded, take,
};
use crate::ext4::empty_volume;
use crate::restores::{restore_item, result};
use crate::support::{Fixture, Run, on_both_engines, random_bytes};
use holdfast_protocol::restore::{Existing, RestoreResult, Unrestored};
use holdfast_protocol::work::{EngineKind, Operation};
use rustix::fs::{Advice, XattrFlags, fadvise, getxattr, setxattr};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;

on_both_engines! {
    |engine| engine;
    rollback_changes_only_the_changed_file, "needs kopia";
    attributes_of_the_root_are_restored_or_reported, "needs kopia";
    cached_pages_that_the_storage_lacks_are_written_again: "needs root", "needs kopia, root";
}

const ACCESS_ACL: &str = "system.posix_acl_access";

/// Sets an attribute, and an ACL that gives user 7 more access than the group.
pub(super) fn set_attributes(path: &Path) {
    let tags_and_permissions = [(0x01, 7), (0x02, 7), (0x04, 5), (0x10, 7), (0x20, 0)];
    let entries = tags_and_permissions.map(|(tag, permissions)| [tag, 0, permissions, 0, 7, 0, 0, 0]);
    let acl = [&[2, 0, 0, 0], entries.as_flattened()].concat();
    setxattr(path, ACCESS_ACL, &acl, XattrFlags::empty()).unwrap();
    setxattr(path, "user.note", b"x", XattrFlags::empty()).unwrap();
}

fn attributes(path: &Path) -> [Option<Vec<u8>>; 3] {
    [ACCESS_ACL, "system.posix_acl_default", "user.note"].map(|name| {
        let mut value = [0_u8; 100];
        let length = getxattr(path, name, &mut value[..]).ok()?;
        Some(value[..length].to_vec())
    })
}

fn unrestored(run: &Run) -> &Unrestored {
    match result(run) {
        RestoreResult::Restored { not_set, .. } => not_set,
        _ => panic!("{}", run.message),
    }
}

fn rollback_changes_only_the_changed_file(engine: EngineKind) {
    assert_eq!(kept_attributes_of_rollback(&Fixture::with(engine)), 0);
}

#[test]
#[ignore = "needs kopia"]
fn rollback_to_a_backup_without_metadata_keeps_that_of_unchanged_files() {
    let mut fixture = Fixture::with(EngineKind::Kopia);
    fixture.omits_metadata = true;
    assert_eq!(kept_attributes_of_rollback(&fixture), 3);
}

fn kept_attributes_of_rollback(fixture: &Fixture) -> u64 {
    let tagged = ["source", "source/sub", "source/sub/b"].map(|name| fixture.path(name));
    for path in &tagged {
        set_attributes(path);
    }
    fs::write(fixture.path("source/one"), "linked").unwrap();
    fs::hard_link(fixture.path("source/one"), fixture.path("source/sub/two")).unwrap();

    let state = || {
        let times = ["source/sub/b", "source/one", "source/sub/two"].map(|name| change_time(fixture, name));
        (times, tagged.each_ref().map(|path| attributes(path)))
    };
    let before = state();
    let chosen = take(fixture, backup(fixture, "first"));
    fs::write(fixture.path("source/a"), "x").unwrap();

    let safety = take(fixture, safety_backup(fixture, &chosen));
    let run = succeeded(fixture.run(restore(fixture, &chosen, &safety)));
    assert_eq!(first_byte(fixture, "source/a"), 'a');
    assert_eq!(state(), before);
    unrestored(&run).kept_attributes
}

fn attributes_of_the_root_are_restored_or_reported(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let source = fixture.path("source");
    set_attributes(&source);
    let original = attributes(&source);
    let chosen = take(&fixture, backup(&fixture, "first"));

    fixture.directory("target", 0o755);
    for owners in [false, true] {
        let mut item = restore_item(&fixture, &chosen, Existing::Replace);
        item.options.owners = owners;
        let run = succeeded(fixture.run(Operation::Restore { item }));
        assert_eq!(unrestored(&run).xattrs, u64::from(!owners));
        assert_eq!(attributes(&fixture.path("target")) == original, owners);
    }

    set_default_acl(&source);
    roll_back(&fixture, &chosen);
    assert_eq!(attributes(&source), original);
}

#[test]
#[ignore = "needs root"]
fn job_without_root_restores_a_group_that_it_has() {
    let (fixture, _) = Fixture::with_two_users(EngineKind::Restic);
    for name in ["source/a", "source/sub"] {
        chown(fixture.path(name), Some(33), Some(2000)).unwrap();
    }
    fs::set_permissions(fixture.path("source/a"), Permissions::from_mode(0o6755)).unwrap();
    let chosen = fixture.run_as(1000, backup(&fixture, "first")).taken().remove(0);

    // New entries get root's group from this directory.
    fixture.directory("target", 0o2777);
    let item = restore_item(&fixture, &chosen, Existing::Reject);
    succeeded(fixture.run_as(1000, Operation::Restore { item }));

    let file = fixture.path("target/a").metadata().unwrap();
    assert_eq!(
        (file.uid(), file.gid(), file.mode() & 0o7777),
        (1000, 2000, 0o2755)
    );
    assert_eq!(fixture.path("target/sub").metadata().unwrap().gid(), 2000);
}

fn cached_pages_that_the_storage_lacks_are_written_again(engine: EngineKind) {
    const BLOCK: usize = 4096;
    let fixture = Fixture::with(engine);
    let image = fixture.path("disk");
    let volume = empty_volume(&image);
    let on_volume = |mut operation| {
        match &mut operation {
            Operation::Backup { items } => items[0].read_from = volume.path().display().to_string(),
            Operation::Restore { item } => item.to = volume.path().display().to_string(),
            _ => unreachable!(),
        }
        operation
    };

    let path = volume.path().join("file");
    let contents = random_bytes(BLOCK);
    fs::write(&path, &contents).unwrap();
    File::open(&path).unwrap().sync_all().unwrap();
    let chosen = take(&fixture, on_volume(backup(&fixture, "first")));

    // A restore whose write has failed leaves its marker, and a clean page that the disk does not have.
    fs::write(volume.path().join(".holdfast-restore-failed"), "{}").unwrap();
    let block = fs::read(&image)
        .unwrap()
        .chunks(BLOCK)
        .position(|block| block == contents)
        .unwrap();
    let disk = File::options().write(true).open(&image).unwrap();
    disk.write_all_at(&[0; BLOCK], (block * BLOCK) as u64).unwrap();

    let safety = take(&fixture, on_volume(safety_backup(&fixture, &chosen)));
    succeeded(fixture.run(on_volume(restore(&fixture, &chosen, &safety))));
    fadvise(File::open(&path).unwrap(), 0, None, Advice::DontNeed).unwrap();
    assert!(fs::read(&path).unwrap() == contents);
}
