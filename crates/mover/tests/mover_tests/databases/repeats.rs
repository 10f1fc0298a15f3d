//! Tests when the mover repeats a backup during which a database changed, and that it leaves one snapshot.

use super::detection::{PAGE, create, write_page};
use super::{backup_command, changed_database, finding, list, live_item, paused_item, taken};
use crate::bucket::Bucket;
use crate::restores::restore_item;
use crate::support::{Run, on_both_engines, random_bytes};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs::{self, File};

on_both_engines! {
    |engine| &Bucket::new(engine);
    database_that_comes_to_rest_gets_a_good_backup, "needs kopia";
    repeat_does_not_reuse_a_copy_that_lacks_a_write_to_mapped_memory, "slow, needs kopia";
    busy_database_gets_three_attempts_and_always_has_one_saved, "slow, needs kopia";
    paused_application_and_excluded_log_get_no_repeat, "slow, needs kopia";
    large_database_gets_no_repeat: "slow", "slow, needs kopia";
    uploads_logs_and_temporary_files_get_no_doubt_and_no_repeat, "slow, needs kopia";
}

fn back_up(bucket: &Bucket, change: impl FnOnce()) -> Run {
    bucket.pause_backup(backup_command(bucket, live_item(&bucket.fixture, "uid")), change)
}

/// Asserts that the second attempt is good, is the only snapshot, and has the present files.
fn assert_replaced(bucket: &Bucket, run: &Run) {
    assert_eq!((finding(bucket, run), run.repeats()), (None, 1));
    assert_eq!(list(&bucket.fixture, &bucket.backend()).len(), 1);

    bucket.fixture.directory("target", 0o755);
    let item = restore_item(&bucket.fixture, &taken(run), Existing::Reject);
    bucket.run(Operation::Restore { item });
    bucket.fixture.assert_restored("");
}

fn database_that_comes_to_rest_gets_a_good_backup(bucket: &Bucket) {
    let table = create(bucket, "table", 4 * PAGE);
    fs::write(bucket.fixture.path("source/a"), random_bytes(100_000)).unwrap();
    let run = back_up(bucket, || write_page(&table, 1));

    assert_replaced(bucket, &run);
    let backup = taken(&run);
    assert!(
        backup.first_of_source && backup.bytes_new > Some(100_000),
        "{backup:?}"
    );
}

fn repeat_does_not_reuse_a_copy_that_lacks_a_write_to_mapped_memory(bucket: &Bucket) {
    let path = bucket.fixture.path("source/mapped");
    fs::write(&path, random_bytes(4 * PAGE as usize)).unwrap();
    let modified = path.metadata().unwrap().modified().unwrap();

    let run = back_up(bucket, || {
        write_page(&path, 1);
        File::open(&path).unwrap().set_modified(modified).unwrap();
    });
    assert_replaced(bucket, &run);
}

fn busy_database_gets_three_attempts_and_always_has_one_saved(bucket: &Bucket) {
    let table = create(bucket, "table", 4 * PAGE);
    let command = backup_command(bucket, live_item(&bucket.fixture, "uid"));

    // An attempt may upload several times.
    let mut saved = Vec::new();
    let run = bucket.pause_every_upload(command, |backend| {
        write_page(&table, 1);
        saved.push(list(&bucket.fixture, backend).len());
    });
    saved.dedup();

    assert_eq!((run.repeats(), saved), (2, vec![0, 1]));
    let [snapshot] = list(&bucket.fixture, &bucket.backend()).try_into().unwrap();
    assert_eq!(snapshot.id, taken(&run).snapshot_id);
    assert_eq!(changed_database(&snapshot).as_deref(), Some("table"));
}

fn paused_application_and_excluded_log_get_no_repeat(bucket: &Bucket) {
    let table = create(bucket, "table", PAGE);
    let mut without_log = live_item(&bucket.fixture, "excluded");
    without_log.options.ignore = Some(vec!["*-wal".to_owned()]);

    for item in [paused_item(&bucket.fixture, "paused"), without_log] {
        let run = bucket.pause_backup(backup_command(bucket, item), || write_page(&table, 0));
        assert_eq!(
            (finding(bucket, &run).as_deref(), run.repeats()),
            (Some("table"), 0)
        );
        create(bucket, "table-wal", PAGE);
    }
}

/// The large file is excluded only to keep the test short.
fn large_database_gets_no_repeat(bucket: &Bucket) {
    let manifest = bucket.fixture.path("source/sub/a.manifest");
    fs::write(&manifest, "file a.1.base.rdb seq 1 type b\n").unwrap();
    create(bucket, "sub/a.1.base.rdb", 1 << 30);
    let mut item = live_item(&bucket.fixture, "uid");
    item.options.ignore = Some(vec!["*.rdb".to_owned()]);

    let rewrite = || fs::write(&manifest, "file a.2.base.rdb seq 2 type b\n").unwrap();
    let run = bucket.pause_backup(backup_command(bucket, item), rewrite);
    assert_eq!((finding(bucket, &run).is_some(), run.repeats()), (true, 0));
}

fn uploads_logs_and_temporary_files_get_no_doubt_and_no_repeat(bucket: &Bucket) {
    let root = bucket.fixture.path("source");
    let save = |version: &str| {
        for (name, text) in [
            ("CURRENT", "releases/"),
            ("MANIFEST", "README\nsetup.py\n"),
            ("MANIFEST-000001", "parcel "),
            ("sub/CURRENT", "MANIFEST-of-"),
            ("cache.manifest", "CACHE MANIFEST\n# "),
            ("upload.manifest", "file photo.jpg size "),
        ] {
            fs::write(root.join(name), format!("{text}{version}\n")).unwrap();
        }
        fs::write(root.join("temp-1.rdb"), random_bytes(PAGE as usize)).unwrap();
        fs::rename(root.join("temp-1.rdb"), root.join("dump.rdb")).unwrap();
    };
    save("1");
    let growing = ["access.log", "upload.part"].map(|name| create(bucket, name, 2 * PAGE));
    let temporary = create(bucket, "session.tmp", PAGE);

    let run = back_up(bucket, || {
        save("22");
        growing.iter().for_each(|path| write_page(path, 2));
        fs::rename(&temporary, root.join("photo.jpg")).unwrap();
    });
    assert_eq!((finding(bucket, &run), run.repeats()), (None, 0));
}
