//! Lets a test change a volume at a known point of an engine's walk: at the first upload.

use super::{doubts, list, live_item, restore, taken};
use crate::bucket::Bucket;
use crate::races::in_reading_order;
use crate::restic_key::use_small_packs;
use crate::rollback::properties::everything;
use crate::support::{Run, random_bytes};
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// So much new data makes an engine upload before its reading ends. The size is not that of a database.
pub(super) fn pack_bytes(bucket: &Bucket) -> usize {
    match bucket.fixture.engine {
        EngineKind::Kopia => (20 << 20) + 1000,
        EngineKind::Restic => 1000,
    }
}

/// Returns a directory that the walk has read at its first upload, and one for [`add_pack`], which is filled already.
pub(super) fn read_first(bucket: &Bucket) -> [PathBuf; 2] {
    let [read, ballast] = directories(&bucket.fixture.path("source"));
    add_pack(bucket, &ballast);
    [read, ballast]
}

pub(super) fn add_pack(bucket: &Bucket, directory: &Path) {
    fs::write(directory.join("new"), random_bytes(pack_bytes(bucket))).unwrap();
}

/// Returns a directory in `parent` that the walk has read at its first upload, and one that it has not listed by then.
pub(super) fn halves(bucket: &Bucket, parent: &str) -> [PathBuf; 2] {
    bucket.fixture.directory(parent, 0o755);
    let [read, ballast, unread] = directories(&bucket.fixture.path(parent));
    add_obstacle(bucket, &ballast);
    [read, unread]
}

/// Fills `directory` with more than the engine reads ahead of its uploads. Returns the most uploads that this takes.
pub(super) fn add_obstacle(bucket: &Bucket, directory: &Path) -> usize {
    let fixture = &bucket.fixture;
    if fixture.engine == EngineKind::Kopia {
        add_pack(bucket, directory);
        return 1;
    }

    use_small_packs(&fixture.path("repository"), fixture.unique_id.as_ref().unwrap());
    for number in 0..200 {
        fs::write(directory.join(number.to_string()), random_bytes(8000)).unwrap();
    }
    14
}

/// New directories, in the order in which the walk of [`item`] reads them.
pub(super) fn directories<const N: usize>(parent: &Path) -> [PathBuf; N] {
    in_reading_order(parent, |_, path| fs::create_dir(path).unwrap())
}

/// A live backup that reads one directory after the other.
pub(super) fn item(bucket: &Bucket) -> BackupItem {
    let mut item = live_item(&bucket.fixture, "uid");
    item.options.parallel_reads = (bucket.fixture.engine == EngineKind::Kopia).then_some(1);
    item
}

/// Like [`item`], but the backup has no time for a second round of passes.
pub(super) fn paused_item(bucket: &Bucket) -> BackupItem {
    BackupItem {
        is_paused: true,
        ..item(bucket)
    }
}

pub(super) fn command(bucket: &Bucket, item: BackupItem) -> Command {
    bucket.command(bucket.fixture.spec(Operation::Backup { items: vec![item] }))
}

/// Takes a backup, and runs `change` during its walk.
pub(super) fn back_up(bucket: &Bucket, change: impl FnOnce()) -> Run {
    bucket.pause_backup(command(bucket, item(bucket)), change)
}

/// The name by which a backup knows the entry at `path`.
pub(super) fn name(bucket: &Bucket, path: &Path) -> String {
    let relative = path.strip_prefix(bucket.fixture.path("source"));
    relative.unwrap().display().to_string()
}

/// Asserts that the backup is good and is the only snapshot, and restores it. Returns where the entry at `path` is then.
#[track_caller]
pub(super) fn restore_good(bucket: &Bucket, run: &Run, path: &Path) -> PathBuf {
    let backup = taken(run);
    let [snapshot] = list(&bucket.fixture, &bucket.backend()).try_into().unwrap();
    assert_eq!((&snapshot.id, backup.files_failed), (&backup.snapshot_id, 0));
    assert_eq!(doubts(&snapshot), [""; 0], "{}", run.stderr);

    restore(bucket, &backup);
    bucket.fixture.path("target").join(name(bucket, path))
}

/// Like [`restore_good`], and asserts that the backup has the present volume and is charged for no more.
#[track_caller]
pub(super) fn assert_has_volume(bucket: &Bucket, run: &Run) {
    let source = bucket.fixture.path("source");
    let restored = everything(&restore_good(bucket, run, &source));
    bucket.fixture.assert_restored("");

    let mut bytes = 0;
    for (path, properties) in everything(&source) {
        assert_eq!(restored[&path], properties, "{path:?}");
        let found = source.join(path).symlink_metadata().unwrap();
        bytes += if found.is_file() { found.len() } else { 0 };
    }
    assert_eq!(taken(run).size_bytes, bytes);
}
