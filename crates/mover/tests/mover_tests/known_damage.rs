//! Tests that a backup in a damaged repository can be restored or fails, and how an emptied repository is reported.

use crate::privileged::walk;
use crate::restores::restore_item;
use crate::support::{Fixture, Run, random_bytes, source};
use holdfast_protocol::outcome::{FailureClass, OperationResult, TakenSnapshot};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{BackupCheck, BackupItem, CacheSizes, EngineKind, Operation};
use std::fs;
use std::path::{Path, PathBuf};

/// Returns a fixture with one snapshot, and the pack that holds its large file.
pub fn with_large_file(engine: EngineKind) -> (Fixture, TakenSnapshot, PathBuf) {
    let fixture = Fixture::with(engine);
    fs::write(fixture.path("source/sub/large"), random_bytes(3_000_000)).unwrap();
    let first = fixture.back_up(0..1).remove(0);
    let pack = largest(walk(&fixture.path("repository")));
    (fixture, first, pack)
}

fn largest(files: impl IntoIterator<Item = PathBuf>) -> PathBuf {
    let size = |path: &PathBuf| path.metadata().unwrap().len();
    files.into_iter().max_by_key(size).unwrap()
}

pub fn corrupt(pack: &Path, offset: usize) {
    let mut bytes = fs::read(pack).unwrap();
    bytes[offset] ^= 0xff;
    fs::write(pack, bytes).unwrap();
}

fn checked(fixture: &Fixture, uid: &str, intact: Option<&TakenSnapshot>) -> BackupItem {
    let intact = intact.map(|taken| taken.snapshot_id.clone());
    BackupItem {
        check: Some(BackupCheck { intact }),
        ..fixture.item(uid)
    }
}

fn back_up(fixture: &Fixture, item: BackupItem) -> Run {
    fixture.run(Operation::Backup { items: vec![item] })
}

pub fn back_up_with_cache(fixture: &Fixture, item: BackupItem) -> Run {
    fixture.directory("cache", 0o777);
    let mut spec = fixture.spec(Operation::Backup { items: vec![item] });
    spec.repository.cache = Some(CacheSizes::default());
    let mut command = fixture.command(&spec);
    command.env("HOLDFAST_CACHE_DIR", fixture.path("cache"));
    fixture.finish(command)
}

fn restore(fixture: &Fixture, taken: &TakenSnapshot) -> Run {
    let _ = fs::remove_dir_all(fixture.path("target"));
    fs::create_dir(fixture.path("target")).unwrap();
    let item = restore_item(fixture, taken, Existing::Reject);
    fixture.run(Operation::Restore { item })
}

#[track_caller]
pub fn assert_restorable(fixture: &Fixture, backup: &Run) -> TakenSnapshot {
    assert_eq!(backup.class(), None, "{}", backup.stdout);
    let taken = backup.taken().remove(0);
    let restored = restore(fixture, &taken);
    assert_eq!(restored.class(), None, "{}", restored.message);
    fixture.assert_restored("");
    taken
}

/// The number of snapshots of the source, and how many of them are damaged.
fn verify(fixture: &Fixture) -> (u64, u64) {
    let run = fixture.run(Operation::Verify {
        source: source(),
        read_percent: 100,
        restore_to: None,
        tuning: Default::default(),
    });
    let OperationResult::Verified(result) = &run.outcome().result else {
        panic!("{}", run.message)
    };
    (result.snapshots, result.damaged)
}

fn missing_pack_is_uploaded_again(engine: EngineKind) {
    let (fixture, first, pack) = with_large_file(engine);
    fs::remove_file(pack).unwrap();
    assert_eq!(
        restore(&fixture, &first).class(),
        Some(FailureClass::SnapshotsDamaged)
    );
    // An attempt that was killed before its check leaves such a snapshot.
    let unchecked = back_up(&fixture, fixture.item("new")).taken().remove(0);

    let backup = back_up(&fixture, checked(&fixture, "new", None));
    assert_ne!(
        assert_restorable(&fixture, &backup).snapshot_id,
        unchecked.snapshot_id
    );
    assert!(backup.message.contains("backedUp") && !backup.stdout.contains("disappeared"));
    assert_eq!(
        verify(&fixture),
        (2, 0),
        "the upload also repairs the first snapshot"
    );
}

#[test]
fn retry_checks_the_earlier_snapshot_although_no_damage_is_known() {
    let (fixture, _, pack) = with_large_file(EngineKind::Restic);
    fs::remove_file(pack).unwrap();
    let unchecked = back_up(&fixture, fixture.item("new"));
    assert_eq!(unchecked.class(), None, "{}", unchecked.message);

    let retry = back_up(&fixture, fixture.item("new"));

    assert_restorable(&fixture, &retry);
    assert_eq!(verify(&fixture), (2, 0));
}

#[test]
fn restic_missing_pack_is_uploaded_again() {
    missing_pack_is_uploaded_again(EngineKind::Restic);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_missing_pack_is_uploaded_again() {
    missing_pack_is_uploaded_again(EngineKind::Kopia);
}

#[test]
#[ignore = "slow, needs kopia"]
fn damaged_backup_that_cannot_be_deleted_is_not_retried() {
    let (fixture, _, pack) = with_large_file(EngineKind::Kopia);
    fs::remove_file(pack).unwrap();
    let outage = r#"case "$*" in *'snapshot delete'*) echo 'connection refused' >&2; exit 1; esac"#;

    let items = vec![checked(&fixture, "new", None)];
    let backup = fixture.run_wrapped(outage, Operation::Backup { items });

    assert_eq!(
        (backup.code, backup.class()),
        (Some(0), Some(FailureClass::SnapshotsDamaged))
    );
}

/// Runs a checked backup after a file that is stored in a corrupt pack has come back.
fn reuse_corrupt_data(engine: EngineKind) -> (Fixture, Run) {
    let (fixture, _, pack) = with_large_file(engine);
    fs::rename(fixture.path("source/sub/large"), fixture.path("large")).unwrap();
    corrupt(&pack, 1_000_000);
    let without = back_up(&fixture, checked(&fixture, "without", None));
    let intact = assert_restorable(&fixture, &without);
    fs::rename(fixture.path("large"), fixture.path("source/back")).unwrap();
    let backup = back_up(&fixture, checked(&fixture, "with", Some(&intact)));
    (fixture, backup)
}

#[test]
fn restic_backup_that_needs_corrupt_data_fails_and_leaves_no_snapshot() {
    let (fixture, backup) = reuse_corrupt_data(EngineKind::Restic);
    assert_eq!(
        (backup.code, backup.class()),
        (Some(0), Some(FailureClass::SnapshotsDamaged))
    );
    assert!(backup.cause().contains("/back"), "{}", backup.message);
    assert_eq!(verify(&fixture), (2, 1));
}

#[test]
#[ignore = "needs kopia"]
fn kopia_corrupt_data_is_uploaded_again() {
    let (fixture, backup) = reuse_corrupt_data(EngineKind::Kopia);
    assert_restorable(&fixture, &backup);
    assert_eq!(verify(&fixture), (3, 0));
}

fn checked_data_is_not_read_again(engine: EngineKind) {
    let (fixture, first, pack) = with_large_file(engine);
    corrupt(&pack, 1_000_000);
    fs::write(fixture.path("source/sub/new"), "new").unwrap();
    let backup = back_up(&fixture, checked(&fixture, "second", Some(&first)));
    assert_eq!(backup.class(), None, "{}", backup.message);
    assert_eq!(verify(&fixture), (2, 2));
}

#[test]
fn restic_checked_data_is_not_read_again() {
    checked_data_is_not_read_again(EngineKind::Restic);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_checked_data_is_not_read_again() {
    checked_data_is_not_read_again(EngineKind::Kopia);
}

#[test]
fn restic_truncated_pack_keeps_its_readable_part() {
    let (fixture, _, pack) = with_large_file(EngineKind::Restic);
    let file = fs::File::options().write(true).open(pack).unwrap();
    file.set_len(2_000_000).unwrap();
    let index = walk(&fixture.path("repository/index"));
    let backup = back_up(&fixture, checked(&fixture, "new", None));
    assert_eq!(backup.class(), Some(FailureClass::SnapshotsDamaged));
    assert!(index.iter().all(|file| file.exists()));
}

#[test]
fn restic_backup_that_meets_a_lost_directory_repairs_it_although_no_damage_is_known() {
    let (fixture, _, data) = with_large_file(EngineKind::Restic);
    let packs = walk(&fixture.path("repository/data"));
    for directories in packs.iter().filter(|path| path.is_file() && **path != data) {
        fs::remove_file(directories).unwrap();
    }

    assert_restorable(&fixture, &back_up(&fixture, fixture.item("new")));
}

#[test]
fn restic_lost_directories_and_index_are_written_again() {
    for lost in ["repository/data", "repository/index"] {
        let (fixture, ..) = with_large_file(EngineKind::Restic);
        for file in walk(&fixture.path(lost)).iter().filter(|path| path.is_file()) {
            fs::remove_file(file).unwrap();
        }
        assert_restorable(&fixture, &back_up(&fixture, checked(&fixture, "new", None)));
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_source_that_shares_missing_data_uploads_it() {
    let (fixture, _, pack) = with_large_file(EngineKind::Kopia);
    fs::remove_file(pack).unwrap();
    let mut other = checked(&fixture, "other", None);
    other.source.path = "/pvc/other".to_owned();
    assert_eq!(back_up(&fixture, other).class(), None);
    assert_eq!(verify(&fixture), (1, 0));
}

#[test]
#[ignore = "needs kopia"]
fn kopia_persistent_cache_does_not_hide_a_corrupt_directory() {
    let (fixture, ..) = with_large_file(EngineKind::Kopia);
    let with_cache = |item| back_up_with_cache(&fixture, item);
    assert_eq!(with_cache(fixture.item("warm")).class(), None);
    assert!(!walk(&fixture.path("cache/metadata")).is_empty());

    crate::kopia::connect(&fixture);
    let listed = crate::kopia::kopia(&fixture, &["content", "list", "--json", "--prefix=k"]);
    let directories: Vec<serde_json::Value> = serde_json::from_str(&listed).unwrap();
    let files = walk(&fixture.path("repository"));
    for directory in &directories {
        let name = format!("{}.f", directory["packFile"].as_str().unwrap());
        let is_pack = |path: &&PathBuf| path.to_string_lossy().replace('/', "").ends_with(&name);
        let offset = usize::try_from(directory["packOffset"].as_u64().unwrap()).unwrap();
        corrupt(files.iter().find(is_pack).unwrap(), offset + 20);
    }
    // The root directory of the earlier snapshots stays damaged.
    fs::write(fixture.path("source/new"), "new").unwrap();
    assert_restorable(&fixture, &with_cache(checked(&fixture, "new", None)));
}

#[test]
#[ignore = "needs kopia"]
fn kopia_lost_list_of_snapshots_is_damage_even_if_a_persistent_cache_has_it() {
    let fixture = Fixture::with(EngineKind::Kopia);
    assert_eq!(back_up_with_cache(&fixture, fixture.item("first")).class(), None);
    let packs = walk(&fixture.path("repository/q"))
        .into_iter()
        .filter(|path| path.is_file());
    let newest = packs.max_by_key(|path| path.metadata().unwrap().modified().unwrap());
    fs::remove_file(newest.unwrap()).unwrap();
    for run in [
        back_up_with_cache(&fixture, fixture.item("cached")),
        back_up(&fixture, fixture.item("new")),
        fixture.run(Operation::Bootstrap { create: false }),
    ] {
        assert_eq!(
            run.class(),
            Some(FailureClass::SnapshotsDamaged),
            "{}",
            run.message
        );
    }
}

fn corrupt_index_is_damage(engine: EngineKind, directory: &str) {
    let (fixture, ..) = with_large_file(engine);
    let files = walk(&fixture.path(directory)).into_iter();
    corrupt(&largest(files.filter(|path| path.is_file())), 30);
    let run = back_up(&fixture, fixture.item("new"));
    assert_eq!(
        run.class(),
        Some(FailureClass::SnapshotsDamaged),
        "{}",
        run.message
    );
}

#[test]
fn restic_corrupt_index_is_damage() {
    corrupt_index_is_damage(EngineKind::Restic, "repository/index");
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_corrupt_index_is_damage() {
    corrupt_index_is_damage(EngineKind::Kopia, "repository/x");
}

fn emptied_repository_is_reported_as_lost(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    fs::remove_dir_all(fixture.path("repository")).unwrap();
    fs::create_dir(fixture.path("repository")).unwrap();
    let run = back_up(&fixture, fixture.item("new"));
    assert_eq!(run.class(), Some(FailureClass::RepositoryNotInitialized));
    assert!(run.cause().starts_with("The backups are gone") && !run.cause().contains("spec.create"));
}

#[test]
fn restic_emptied_repository_is_reported_as_lost() {
    emptied_repository_is_reported_as_lost(EngineKind::Restic);
}

#[test]
#[ignore = "needs kopia"]
fn kopia_emptied_repository_is_reported_as_lost() {
    emptied_repository_is_reported_as_lost(EngineKind::Kopia);
}

#[test]
#[ignore = "slow, needs kopia"]
fn connection_reports_a_foreign_maintenance_owner_and_its_last_run() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let owner = || match fixture
        .run(Operation::Bootstrap { create: false })
        .outcome()
        .result
        .clone()
    {
        OperationResult::Bootstrapped {
            maintenance_owner, ..
        } => maintenance_owner.map(|owner| (owner.name, owner.last_run.is_some())),
        other => panic!("{other:?}"),
    };
    crate::kopia::connect(&fixture);
    crate::kopia::kopia(&fixture, &["maintenance", "set", "--owner=ann@laptop"]);
    assert_eq!(owner(), Some(("ann@laptop".to_owned(), false)));
    crate::kopia::kopia(&fixture, &["maintenance", "run", "--full", "--force"]);
    assert_eq!(owner(), Some(("ann@laptop".to_owned(), true)));
}
