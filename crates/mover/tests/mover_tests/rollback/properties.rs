//! Compares a rollback with a full restore of the same backup, after generated changes to the volume.

use super::{backup, edit_in_place, roll_back, succeeded, take};
use crate::restores::restore_item;
use crate::support::{Fixture, on_both_engines};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{EngineKind, Operation};
use proptest::prelude::*;
use proptest::sample::select;
use rustix::fs::{XattrFlags, llistxattr, setxattr};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

on_both_engines! {
    |engine| engine;
    rollback_equals_a_full_restore: "needs root", "needs kopia, root";
}

const FILES: [&str; 4] = ["a", "b", "dir/a", "dir/b"];
const PATHS: [&str; 7] = ["a", "b", "dir/a", "dir/b", "dir", "link", "new"];
/// Each rollback covers this many independent directories, because a rollback costs far more than a file.
const DIRECTORIES: usize = 160;

#[derive(Debug, Clone, Copy)]
enum Change {
    /// Replaces the entry with a file that has the same size and time as every other.
    File(u8),
    Directory,
    Symlink(&'static str),
    HardLink(&'static str),
    Remove,
    Rename(&'static str),
    Edit(u8),
    Resize(u64),
    Touch {
        milliseconds: u64,
    },
    Owner(u32, u32),
    Mode(u32),
    Attribute,
}

fn changes() -> impl Strategy<Value = Changes> {
    let path = || select(&PATHS[..]);
    let change = prop_oneof![
        (0..3_u8).prop_map(Change::File),
        select(vec![Change::Directory, Change::Remove, Change::Attribute]),
        path().prop_map(Change::Symlink),
        path().prop_map(Change::HardLink),
        path().prop_map(Change::Rename),
        (0..3_u8).prop_map(Change::Edit),
        (0..9_u64).prop_map(Change::Resize),
        (0..3_000_u64).prop_map(|milliseconds| Change::Touch { milliseconds }),
        (0..2_u32, 0..2_u32).prop_map(|(uid, gid)| Change::Owner(uid, gid)),
        select(vec![0o400, 0o555, 0o660, 0o1777]).prop_map(Change::Mode),
    ];
    prop::collection::vec((path(), change), 0..5)
}

/// Fails if the change does not apply to the entry's current type.
fn apply(directory: &Path, name: &str, change: Change) -> io::Result<()> {
    let path = &directory.join(name);
    let remove = || fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
    let touch = |milliseconds: u64| {
        File::open(path)?.set_modified(UNIX_EPOCH + Duration::from_millis(1_700_000_000_000 + milliseconds))
    };
    if matches!(
        change,
        Change::File(_) | Change::Directory | Change::Symlink(_) | Change::HardLink(_)
    ) {
        let _ = remove();
    }
    match change {
        Change::File(byte) => fs::write(path, [byte; 4]).and_then(|()| touch(0)),
        Change::Directory => fs::create_dir(path),
        Change::Symlink(target) => symlink(target, path),
        Change::HardLink(other) => fs::hard_link(directory.join(other), path),
        Change::Remove => remove(),
        Change::Rename(to) => fs::rename(path, directory.join(to)),
        Change::Edit(byte) => edit_in_place(path, byte),
        Change::Resize(bytes) => File::options().write(true).open(path)?.set_len(bytes),
        Change::Touch { milliseconds } => touch(milliseconds),
        Change::Owner(uid, gid) => lchown(path, Some(uid), Some(gid)),
        Change::Mode(mode) => fs::set_permissions(path, fs::Permissions::from_mode(mode)),
        // No Kopia restore changes the attributes of an existing directory.
        Change::Attribute if path.is_dir() => Ok(()),
        Change::Attribute => Ok(setxattr(path, "user.note", b"x", XattrFlags::empty())?),
    }
}

/// The contents and metadata of each entry under `root`.
fn describe(root: &Path) -> BTreeMap<PathBuf, String> {
    let mut all = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let found = path.symlink_metadata().unwrap();
            // kopia rounds the time of a symlink that it writes up to a microsecond.
            let precision = if found.is_symlink() { 1_000 } else { 1 };
            let modified = found.modified().unwrap().duration_since(UNIX_EPOCH).unwrap();
            let description = format!(
                "mode {:o}, owner {}:{}, {} links, time {}, {} bytes of attribute names, contents {:?}, target {:?}",
                found.mode(),
                found.uid(),
                found.gid(),
                found.nlink(),
                modified.as_nanos().next_multiple_of(precision),
                llistxattr(&path, &mut [0_u8; 100][..]).unwrap(),
                found.is_file().then(|| fs::read(&path).unwrap()),
                fs::read_link(&path).ok(),
            );
            all.insert(path.strip_prefix(root).unwrap().to_owned(), description);
            if found.is_dir() {
                pending.push(path);
            }
        }
    }
    all
}

fn rollback_equals_a_full_restore(engine: EngineKind) {
    // A failure names the few changes of its directory, so shrinking would only take time.
    let config = ProptestConfig {
        cases: 1,
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    proptest!(config, |(histories in prop::collection::vec((changes(), changes()), DIRECTORIES))| {
        compare(engine, &histories);
    });
}

type Changes = Vec<(&'static str, Change)>;

/// Each history has the changes of one directory before and after the backup.
fn compare(engine: EngineKind, histories: &[(Changes, Changes)]) {
    let fixture = Fixture::with(engine);
    let directory = |root: &str, number: usize| fixture.path(&format!("{root}/{number}"));
    let apply_all = |number, changes: &[(&str, Change)]| {
        for (name, change) in changes {
            let _ = apply(&directory("source", number), name, *change);
        }
    };
    for (number, (before, _)) in histories.iter().enumerate() {
        fs::create_dir_all(directory("source", number).join("dir")).unwrap();
        apply_all(number, &FILES.map(|name| (name, Change::File(1))));
        apply_all(number, &[("link", Change::Symlink("a"))]);
        apply_all(number, before);
    }
    let chosen = take(&fixture, backup(&fixture, "first"));
    for (number, (_, after)) in histories.iter().enumerate() {
        apply_all(number, after);
    }
    roll_back(&fixture, &chosen);

    fixture.directory("target", 0o755);
    let item = restore_item(&fixture, &chosen, Existing::Reject);
    succeeded(fixture.run(Operation::Restore { item }));
    for (number, history) in histories.iter().enumerate() {
        let [rolled_back, restored] = ["source", "target"].map(|root| describe(&directory(root, number)));
        assert_eq!(rolled_back, restored, "{history:?}");
    }
}
