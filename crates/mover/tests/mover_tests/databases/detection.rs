//! Tests which changes during a live backup count as those of a database, and that the repository keeps the finding.

use super::{
    Application, backup_command, causes, changed_database, doubts, finding, list, paused_item, restore, taken,
};
use crate::bucket::Bucket;
use crate::support::{batch, member, on_both_engines, random_bytes, source};
use holdfast_protocol::metadata::{BackupMetadata, VolumeRead};
use holdfast_protocol::work::{BackupItem, EngineKind, Operation, PinItem};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

on_both_engines! {
    |engine| &Bucket::new(engine);
    changed_database_is_recorded_until_its_backup_is_deleted, "needs kopia";
    other_changes_are_not_reported, "slow, needs kopia";
    file_of_whole_pages_is_reported_at_any_size: "slow", "slow, needs kopia";
    copy_of_the_volume_reports_nothing, "slow, needs kopia";
    copy_made_file_by_file_reports_a_database_that_was_in_use, "needs kopia";
    safety_backup_records_a_changed_database, "slow, needs kopia";
    next_backup_does_not_reuse_a_copy_that_lacks_a_write_to_mapped_memory, "needs kopia";
    database_whose_manifest_changed_is_reported: "slow", "slow, needs kopia";
    running_postgres_is_reported_unless_the_backup_has_its_log: "slow", "slow, needs kopia";
    sqlite_is_recognized_by_its_header: "needs sqlite", "slow, needs kopia, sqlite";
}

pub(super) const PAGE: u64 = 4096;

/// Creates a sparse file in the volume that was last written an hour ago.
pub(super) fn create(bucket: &Bucket, name: &str, bytes: u64) -> PathBuf {
    let path = bucket.fixture.path("source").join(name);
    let file = File::create(&path).unwrap();
    file.set_len(bytes).unwrap();
    file.set_modified(SystemTime::now() - Duration::from_secs(3600))
        .unwrap();
    path
}

pub(super) fn write_page(path: &Path, number: u64) {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&random_bytes(PAGE as usize), number * PAGE)
        .unwrap();
}

/// Takes a backup during which `change` runs, and returns its finding.
fn back_up(bucket: &Bucket, item: BackupItem, change: impl FnOnce()) -> Option<String> {
    finding(bucket, &bucket.pause_backup(backup_command(bucket, item), change))
}

fn back_up_live(bucket: &Bucket, uid: &str, change: impl FnOnce()) -> Option<String> {
    back_up(bucket, paused_item(&bucket.fixture, uid), change)
}

fn changed_database_is_recorded_until_its_backup_is_deleted(bucket: &Bucket) {
    let control = create(bucket, "control", 2 * PAGE);
    let table = create(bucket, "sub/table, 1", 10 * PAGE);
    let item = paused_item(&bucket.fixture, "uid");
    let backup = taken(&bucket.pause_backup(backup_command(bucket, item.clone()), || {
        write_page(&control, 0);
        write_page(&table, 5);
    }));

    let only_snapshot = |is_pinned| {
        let [snapshot] = list(&bucket.fixture, &bucket.backend()).try_into().unwrap();
        assert_eq!(changed_database(&snapshot).as_deref(), Some("sub/table, 1"));
        assert_eq!(doubts(&snapshot), ["control: Paused", "sub/table, 1: Paused"]);
        assert_eq!(snapshot.pinned, is_pinned);
        snapshot
    };
    assert_eq!(only_snapshot(false).id, backup.snapshot_id);

    let retried = bucket.run(Operation::Backup { items: vec![item] });
    assert_eq!(taken(&retried).snapshot_id, backup.snapshot_id);

    for on in [true, false] {
        let item = PinItem {
            uid: backup.uid.clone(),
            snapshot_id: backup.snapshot_id.clone(),
            source: source(),
            start_time: Some(backup.start_time),
            on,
        };
        bucket.run(Operation::Pin { item });
        only_snapshot(on);
    }

    assert_eq!(bucket.run(batch(vec![member(&backup)])).result_codes(), "D");
    assert_eq!(list(&bucket.fixture, &bucket.backend()), []);
}

fn other_changes_are_not_reported(bucket: &Bucket) {
    create(bucket, "idle", 4 * PAGE);
    let appended =
        [("log", 3), ("empty", 0)].map(|(name, pages)| (create(bucket, name, pages * PAGE), pages));
    let overwritten = ["a.db-shm", "lock.mdb", "excluded.db"].map(|name| create(bucket, name, 8 * PAGE));
    let text = create(bucket, "text", PAGE + 512);
    let replaced = create(bucket, "replaced", PAGE);
    let deleted = create(bucket, "deleted", PAGE);

    let mut item = paused_item(&bucket.fixture, "uid");
    item.options.ignore = Some(vec!["excluded.*".to_owned()]);
    let found = back_up(bucket, item, || {
        for (path, pages) in &appended {
            write_page(path, *pages);
        }
        for path in overwritten.iter().chain([&text]) {
            write_page(path, 0);
        }
        // The second file usually gets the inode of the original.
        for _ in 0..2 {
            let temporary = replaced.with_extension("tmp");
            fs::write(&temporary, random_bytes(PAGE as usize)).unwrap();
            fs::rename(&temporary, &replaced).unwrap();
        }
        fs::remove_file(&deleted).unwrap();
    });
    assert_eq!(found, None);
}

fn file_of_whole_pages_is_reported_at_any_size(bucket: &Bucket) {
    for (name, pages, written) in [
        ("one-page", 1, &[0][..]),
        ("grown", 1000, &[700, 1000]),
        ("large", 10_000, &[9_000]),
        ("large-and-grown", 10_000, &[0, 10_000]),
    ] {
        let path = create(bucket, name, pages * PAGE);
        let change = || written.iter().for_each(|page| write_page(&path, *page));
        assert_eq!(back_up_live(bucket, name, change).as_deref(), Some(name));
        fs::remove_file(path).unwrap();
    }
}

fn copy_of_the_volume_reports_nothing(bucket: &Bucket) {
    let table = create(bucket, "table", PAGE);
    let item = bucket.fixture.item_of_copy("uid");
    assert_eq!(back_up(bucket, item, || write_page(&table, 0)), None);
}

fn copy_made_file_by_file_reports_a_database_that_was_in_use(bucket: &Bucket) {
    let table = create(bucket, "table", PAGE);
    let back_up_copy = |uid| {
        let mut item = paused_item(&bucket.fixture, uid);
        let mut metadata = BackupMetadata::from_tags(&item.tags).unwrap();
        metadata.read = Some(VolumeRead::CopiedAfter(jiff::Timestamp::now()));
        metadata.file_by_file = true;
        item.tags.extend([metadata.tag()]);
        causes(bucket, &bucket.run(Operation::Backup { items: vec![item] }))
    };

    assert_eq!(back_up_copy("idle"), [""; 0]);
    write_page(&table, 0);
    assert_eq!(back_up_copy("busy"), ["table: FileCopy"]);
}

fn safety_backup_records_a_changed_database(bucket: &Bucket) {
    let table = create(bucket, "table", PAGE);
    let mut item = paused_item(&bucket.fixture, "uid");
    let mut metadata = BackupMetadata::from_tags(&item.tags).unwrap();
    metadata.safety = true;
    item.tags.extend([metadata.tag()]);

    let found = back_up(bucket, item, || write_page(&table, 0));
    assert_eq!(found.as_deref(), Some("table"));
}

fn next_backup_does_not_reuse_a_copy_that_lacks_a_write_to_mapped_memory(bucket: &Bucket) {
    // Too small for the sample that every backup compares with its parent.
    let path = bucket.fixture.path("source/mapped");
    fs::write(&path, random_bytes(4 * PAGE as usize)).unwrap();
    let modified = path.metadata().unwrap().modified().unwrap();

    let found = back_up_live(bucket, "torn", || {
        write_page(&path, 1);
        File::open(&path).unwrap().set_modified(modified).unwrap();
    });
    assert_eq!(found.as_deref(), Some("mapped"));

    let items = vec![paused_item(&bucket.fixture, "idle")];
    let next = bucket.run(Operation::Backup { items });
    assert_eq!(finding(bucket, &next), None);

    restore(bucket, &taken(&next));
    bucket.fixture.assert_restored("");
}

fn database_whose_manifest_changed_is_reported(bucket: &Bucket) {
    let write =
        |name: &str, text: &str| fs::write(bucket.fixture.path("source/sub").join(name), text).unwrap();
    write("CURRENT", "MANIFEST-000004\n");
    write("MANIFEST-000004", "edit");
    write("my.aof.manifest", "file my.aof.1.base.rdb seq 1 type b\n");

    for (name, text, expected) in [
        ("000005.log", "commit", None),
        ("MANIFEST-000004", "edit, edit", Some("sub")),
        (
            "my.aof.manifest",
            "file my.aof.2.base.rdb seq 2 type b\n",
            Some("sub"),
        ),
    ] {
        assert_eq!(
            back_up_live(bucket, name, || write(name, text)).as_deref(),
            expected
        );
    }

    let reopen = || {
        write("MANIFEST-000009", "edit");
        write("CURRENT", "MANIFEST-000009\n");
        fs::remove_file(bucket.fixture.path("source/sub/MANIFEST-000004")).unwrap();
    };
    assert_eq!(back_up_live(bucket, "reopened", reopen).as_deref(), Some("sub"));
}

fn running_postgres_is_reported_unless_the_backup_has_its_log(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    let add = |name: &str| {
        fixture.directory(&format!("source/{}", name.rsplit_once('/').unwrap().0), 0o755);
        create(bucket, name, 2 * PAGE)
    };
    let link = |target: &str| {
        let _ = fs::remove_file(fixture.path("source/pg16/pg_wal"));
        std::os::unix::fs::symlink(target, fixture.path("source/pg16/pg_wal")).unwrap();
    };
    let is_reported = |item| {
        let found = causes(bucket, &bucket.run(Operation::Backup { items: vec![item] }));
        assert!(found.iter().all(|doubt| doubt == "pg16: LogMissing"), "{found:?}");
        !found.is_empty()
    };

    // An upgrade has left the old cluster with its own log.
    for directory in ["pg15/pg_wal", "pg16_wal"] {
        add(&format!("{directory}/00000001000000000000000A"));
    }
    for name in ["pg15/PG_VERSION", "pg16/PG_VERSION", "pg16/global/pg_control"] {
        add(name);
    }
    link("/wal/pg_wal");
    assert!(!is_reported(fixture.item_of_copy("stopped")));

    add("pg16/postmaster.pid");
    assert!(is_reported(fixture.item_of_copy("running")));
    assert!(!is_reported(BackupItem {
        has_hooks: true,
        ..fixture.item_of_copy("hooks")
    }));

    link("/pgdata/pg16_wal");
    assert!(!is_reported(fixture.item_of_copy("same-volume")));
    let mut excluded = fixture.item_of_copy("excluded");
    excluded.options.ignore = Some(vec!["/pg16_wal".to_owned()]);
    assert!(is_reported(excluded));

    fs::remove_file(fixture.path("source/pg16/pg_wal")).unwrap();
    fixture.directory("source/pg16/pg_wal", 0o755);
    assert!(is_reported(fixture.item_of_copy("mount-point")));
}

fn sqlite_is_recognized_by_its_header(bucket: &Bucket) {
    let path = bucket.fixture.path("source/journaled");
    let mut application = Application::open(&path);
    assert_eq!(application.run("PRAGMA page_size=512; CREATE TABLE t(v);"), "");
    assert_ne!(path.metadata().unwrap().len() % PAGE, 0);

    let insert = || assert_eq!(application.run("INSERT INTO t VALUES(zeroblob(600));"), "");
    assert_eq!(back_up_live(bucket, "uid", insert).as_deref(), Some("journaled"));
}

/// Restic saves the finding and the snapshot in one file.
#[test]
#[ignore = "needs kopia"]
fn kopia_backup_that_is_killed_after_its_commit_has_its_finding() {
    let (bucket, proxy) = &Bucket::for_all_runs();
    let table = create(bucket, "table", PAGE);
    let item = paused_item(&bucket.fixture, "uid");

    let mut is_committed = false;
    let ended = proxy.kill_at(backup_command(bucket, item.clone()), move |request| {
        if request.starts_with("PUT /repository/p") {
            write_page(&table, 0);
        }
        std::mem::replace(&mut is_committed, request.starts_with("PUT /repository/xn"))
    });
    assert_eq!(ended, None);
    let [saved] = list(&bucket.fixture, &bucket.backend()).try_into().unwrap();
    assert_eq!(changed_database(&saved).as_deref(), Some("table"));

    let retried = bucket.run(Operation::Backup { items: vec![item] });
    assert_eq!(taken(&retried).snapshot_id, saved.id);
    assert_eq!(finding(bucket, &retried).as_deref(), Some("table"));
}
