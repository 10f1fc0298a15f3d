//! Tests that a mover started as root switches to the owner of the repository's files. Requires root.

use crate::support::Fixture;
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

const USER: u32 = 65_532;

pub fn walk(directory: &Path) -> Vec<PathBuf> {
    let mut found = vec![directory.to_owned()];
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(walk(&path));
        } else {
            found.push(path);
        }
    }
    found
}

/// Root-only files are backed up, and the repository's files keep their owner.
fn assert_writes_as_repository_user(engine: EngineKind) {
    let mut fixture = Fixture::empty();
    fixture.engine = engine;
    chown(fixture.path("repository"), Some(USER), Some(USER)).unwrap();
    fixture.user = Some(USER);
    let run = fixture.run(Operation::Bootstrap { create: true });
    assert_eq!(run.code, Some(0), "{}", run.message);
    fixture.unique_id.clone_from(&run.outcome().unique_id);
    let locked = fixture.path("source/sub");
    fs::set_permissions(locked.join("b"), fs::Permissions::from_mode(0o000)).unwrap();
    fs::set_permissions(&locked, fs::Permissions::from_mode(0o700)).unwrap();
    let taken = fixture.back_up(0..1).remove(0);
    assert_eq!((taken.size_bytes, taken.files_new), (1500, 2));
    let all = walk(&fixture.path("repository"));
    assert!(all.len() > 5, "{all:?}");
    for path in all {
        let owner = fs::metadata(&path).unwrap().uid();
        assert_eq!(owner, USER, "{}", path.display());
    }
}

#[test]
#[ignore = "needs root"]
fn privileged_restic_backup_writes_as_repository_user() {
    assert_writes_as_repository_user(EngineKind::Restic);
}

#[test]
#[ignore = "needs kopia, root"]
fn privileged_kopia_backup_writes_as_repository_user() {
    assert_writes_as_repository_user(EngineKind::Kopia);
}
