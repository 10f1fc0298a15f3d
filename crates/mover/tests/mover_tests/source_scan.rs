//! Tests what a backup learns from scanning its source: stale files, and the owners of the included files.

use crate::restores::restore_item;
use crate::support::Fixture;
use holdfast_protocol::metadata::BackupMetadata;
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{BackupOptions, EngineKind, Operation};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, chown};
use std::time::{Duration, SystemTime};

fn back_up(fixture: &Fixture, uid: &str, options: BackupOptions) -> TakenSnapshot {
    let mut item = fixture.item(uid);
    item.tags
        .extend([BackupMetadata::new("data", Default::default()).tag()]);
    item.options = options;
    let run = fixture.run(Operation::Backup { items: vec![item] });
    assert_eq!(run.code, Some(0), "{}", run.message);
    run.taken().remove(0)
}

fn assert_change_that_keeps_the_time_is_backed_up(engine: EngineKind, name: &str, bytes: u64) {
    let fixture = Fixture::with(engine);
    let file = File::create(fixture.path("source/sub").join(name)).unwrap();
    let write_and_back_up = |uid: &str, last_byte: u8, modified: u64, force_hash_percent| {
        file.write_all_at(&[last_byte], bytes - 1).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(modified))
            .unwrap();
        back_up(
            &fixture,
            uid,
            BackupOptions {
                force_hash_percent,
                ..BackupOptions::default()
            },
        )
    };
    write_and_back_up("first", 1, 100, None);
    assert_ne!(write_and_back_up("unchanged", 1, 100, None).files_unchanged, 0);
    assert_ne!(write_and_back_up("new-time", 2, 200, None).files_unchanged, 0);
    let taken = write_and_back_up("same-time", 3, 200, None);
    assert_eq!(taken.files_unchanged, 2, "only the sampled file is read again");
    assert_ne!(write_and_back_up("disabled", 4, 200, Some(0)).files_unchanged, 0);

    fixture.directory("target", 0o755);
    let run = fixture.run(Operation::Restore {
        item: restore_item(&fixture, &taken, Existing::Reject),
    });
    assert_eq!(run.code, Some(0), "{}", run.message);
    assert_eq!(
        fs::read(fixture.path("target/sub").join(name)).unwrap().last(),
        Some(&3)
    );
}

#[test]
fn database_that_changed_with_the_same_size_and_time_is_backed_up() {
    assert_change_that_keeps_the_time_is_backed_up(EngineKind::Restic, "data.mdb", 256 << 10);
}

#[test]
#[ignore = "needs kopia"]
fn redo_log_that_changed_with_the_same_size_and_time_is_backed_up() {
    assert_change_that_keeps_the_time_is_backed_up(EngineKind::Kopia, "ib_logfile0", 48 << 20);
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn owners_of_excluded_files_are_not_recorded() {
    for (engine, ignore_cache_dirs, expected) in [
        (EngineKind::Kopia, Some(true), vec![0]),
        (EngineKind::Kopia, None, vec![0, 2]),
        (EngineKind::Restic, None, vec![0, 1, 2]),
        (EngineKind::Restic, Some(true), vec![0, 1]),
    ] {
        let fixture = Fixture::with(engine);
        fs::write(fixture.path("source/.kopiaignore"), "b").unwrap();
        chown(fixture.path("source/sub/b"), Some(1), None).unwrap();
        fixture.directory("source/cache", 0o755);
        let tag = fixture.path("source/cache/CACHEDIR.TAG");
        fs::write(&tag, "Signature: 8a477f597d28d172789f06886806bc55").unwrap();
        chown(tag, Some(2), None).unwrap();
        back_up(
            &fixture,
            "uid",
            BackupOptions {
                ignore_cache_dirs,
                ..BackupOptions::default()
            },
        );
        let owners = fixture.found(0).unwrap().owners;
        let users: Vec<_> = owners.iter().filter_map(|owner| owner.uid).collect();
        assert_eq!(users, expected, "{engine:?} {ignore_cache_dirs:?}");
    }
}
