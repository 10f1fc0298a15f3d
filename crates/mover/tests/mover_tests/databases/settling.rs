//! Tests that a database which changed during the walk is read again, or else is named with the cause of the doubt.

use super::detection::{PAGE, write_page};
use super::walk::{self, assert_has_volume, back_up, name, read_first};
use super::{Application, causes, list, restore, taken, with_little_scratch_space};
use crate::bucket::Bucket;
use crate::faults::FaultyProxy;
use crate::support::{on_both_engines, random_bytes, under_load};
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

on_both_engines! {
    |engine| &Bucket::new(engine);
    database_that_comes_to_rest_gets_a_good_backup, "needs kopia";
    server_in_the_root_with_a_link_to_its_socket_gets_a_good_backup: "slow", "slow, needs kopia";
    write_to_mapped_memory_is_in_this_backup_and_the_next: "slow", "slow, needs kopia";
    database_that_never_rests_is_doubtful_and_holds_up_nothing_else: "slow, needs sqlite", "slow, needs kopia, sqlite";
    large_database_is_doubtful_and_is_not_read_again: "slow", "slow, needs kopia";
    lmdb_shares_no_doubt_of_an_unknown_database: "slow", "slow, needs kopia";
    each_doubtful_database_is_named: "needs sqlite", "slow, needs kopia, sqlite";
    database_at_rest_needs_no_scratch_space: "slow, needs root", "slow, needs kopia, root";
    database_that_changes_under_each_reading_needs_scratch_space: "slow, needs root", "slow, needs kopia, root";
}

on_both_engines! {
    |engine| &mut Bucket::new(engine);
    backup_that_is_killed_at_any_request_leaves_nothing_torn: "slow", "slow, needs kopia";
}

/// Creates a sparse file of whole pages.
fn table(directory: &Path, bytes: u64) -> PathBuf {
    let path = directory.join("table");
    File::create(&path).unwrap().set_len(bytes).unwrap();
    path
}

fn overwrite(path: &Path, bytes: usize) {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&random_bytes(bytes), 0).unwrap();
}

/// Creates a database with a rollback journal, and returns a function that commits a row.
fn journaled(path: &Path) -> impl FnMut() + use<> {
    let mut application = Application::open(path);
    assert_eq!(application.run("CREATE TABLE t(v);"), "");
    move || assert_eq!(application.run("INSERT INTO t VALUES(1);"), "")
}

fn database_that_comes_to_rest_gets_a_good_backup(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let table = table(&read, 4 * PAGE);
    fs::write(read.join("other"), random_bytes(100_000)).unwrap();
    let run = back_up(bucket, || write_page(&table, 1));

    assert_has_volume(bucket, &run);
    let backup = taken(&run);
    assert!(
        backup.first_of_source && backup.bytes_new > Some(100_000),
        "{backup:?}"
    );
}

/// MySQL's image makes that link at each start.
fn server_in_the_root_with_a_link_to_its_socket_gets_a_good_backup(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let (root, table) = (bucket.fixture.path("source"), table(&read, 4 * PAGE));
    for name in ["ibdata1", "ib_logfile0"] {
        fs::write(root.join(name), random_bytes(4 * PAGE as usize)).unwrap();
    }
    std::os::unix::fs::symlink("/run/mysqld/mysqld.sock", root.join("mysql.sock")).unwrap();

    let run = back_up(bucket, || write_page(&table, 1));
    assert_eq!(causes(bucket, &run), [""; 0]);
    restore(bucket, &taken(&run));
    bucket.fixture.assert_restored("");
}

fn write_to_mapped_memory_is_in_this_backup_and_the_next(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let table = table(&read, 4 * PAGE);
    let modified = table.metadata().unwrap().modified().unwrap();
    let write = || {
        write_page(&table, 1);
        File::open(&table).unwrap().set_modified(modified).unwrap();
    };
    assert_has_volume(bucket, &back_up(bucket, write));

    write();
    let items = vec![super::live_item(&bucket.fixture, "next")];
    restore(bucket, &taken(&bucket.run(Operation::Backup { items })));
    bucket.fixture.assert_restored("");
}

/// Takes two minutes. The table is so large that no pass fits between two writes, even on a busy machine.
fn database_that_never_rests_is_doubtful_and_holds_up_nothing_else(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let table = table(&read, 256 << 20);
    let mut commit = journaled(&read.join("orders.db"));
    let write = || {
        write_page(&table, 0);
        std::thread::sleep(Duration::from_millis(1));
    };

    let run = under_load(write, || {
        back_up(bucket, || {
            commit();
            fs::write(read.join("upload"), "new").unwrap();
        })
    });

    assert_eq!(causes(bucket, &run), [format!("{}: Busy", name(bucket, &table))]);
    assert_eq!(list(&bucket.fixture, &bucket.backend()).len(), 1);
    restore(bucket, &taken(&run));
    for file in ["orders.db", "upload"] {
        bucket.fixture.assert_restored(&name(bucket, &read.join(file)));
    }
}

fn large_database_is_doubtful_and_is_not_read_again(bucket: &Bucket) {
    const WRITTEN: usize = 4 << 20;
    let [read, _] = read_first(bucket);
    let image = table(&read, (2 << 30) + PAGE);

    let run = back_up(bucket, || overwrite(&image, WRITTEN));

    let expected = format!("{}: TooLarge", name(bucket, &image));
    assert_eq!(causes(bucket, &run), [expected]);
    let stored = crate::privileged::walk(&bucket.fixture.path("repository"));
    let files = stored.iter().filter(|path| path.is_file());
    let bytes: u64 = files.map(|path| path.metadata().unwrap().len()).sum();
    assert!(bytes < (walk::pack_bytes(bucket) + WRITTEN) as u64, "{bytes}");
}

fn lmdb_shares_no_doubt_of_an_unknown_database(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let (image, lmdb) = (table(&read, (2 << 30) + PAGE), read.join("data.mdb"));
    let mut pages = vec![0; 4 * PAGE as usize];
    pages[16..20].copy_from_slice(&0xBEEF_C0DE_u32.to_ne_bytes());
    fs::write(&lmdb, pages).unwrap();

    let run = back_up(bucket, || {
        [&image, &lmdb].into_iter().for_each(|path| write_page(path, 2))
    });
    assert_eq!(
        causes(bucket, &run),
        [format!("{}: TooLarge", name(bucket, &image))]
    );
}

fn each_doubtful_database_is_named(bucket: &Bucket) {
    read_first(bucket);
    let [mut cache, mut orders, _idle] =
        ["cache.db", "orders.db", "idle.db"].map(|name| journaled(&bucket.fixture.path("source").join(name)));

    let run = bucket.pause_backup(walk::command(bucket, walk::paused_item(bucket)), || {
        cache();
        orders();
    });
    assert_eq!(causes(bucket, &run), ["cache.db: Paused", "orders.db: Paused"]);
}

fn database_at_rest_needs_no_scratch_space(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let table = table(&read, 2 << 20);
    let command = with_little_scratch_space(bucket, &walk::command(bucket, walk::item(bucket)));

    let run = bucket.pause_backup(command, || {
        write_page(&table, 1);
        for number in 0..10 {
            fs::write(read.join(number.to_string()), random_bytes(200_000)).unwrap();
        }
    });
    assert_has_volume(bucket, &run);
}

fn database_that_changes_under_each_reading_needs_scratch_space(bucket: &Bucket) {
    let [read, _] = read_first(bucket);
    let bytes = walk::pack_bytes(bucket).next_multiple_of(1 << 20);
    let table = table(&read, bytes as u64);
    let command = with_little_scratch_space(bucket, &walk::command(bucket, walk::item(bucket)));

    let run = bucket.pause_every_upload(command, |backend| {
        assert_eq!(list(&bucket.fixture, backend), [], "a reading was saved");
        overwrite(&table, bytes);
    });

    let expected = format!("{}: TooLarge", name(bucket, &table));
    assert_eq!(causes(bucket, &run), [expected]);
    assert_eq!(list(&bucket.fixture, &bucket.backend()).len(), 1);
}

/// The table changes at the first upload. Each attempt is killed one request later, until one has saved a snapshot.
fn backup_that_is_killed_at_any_request_leaves_nothing_torn(bucket: &mut Bucket) {
    let proxy = FaultyProxy::in_front_of(bucket);
    let [read, ballast] = read_first(bucket);
    let table = table(&read, 4 * PAGE);

    let mut served = 0;
    while list(&bucket.fixture, &bucket.backend()).is_empty() {
        walk::add_pack(bucket, &ballast);
        let (table, mut requests) = (table.clone(), 0);
        let ended = proxy.kill_at(walk::command(bucket, walk::item(bucket)), move |request| {
            let is_upload = ["PUT /repository/p", "PUT /repository/data/"].map(|to| request.starts_with(to));
            if requests == 0 && is_upload.contains(&true) {
                write_page(&table, 1);
            } else if requests == 0 {
                return false;
            }
            requests += 1;
            requests > served
        });
        assert_ne!(ended, Some(false));
        served += 1;
    }
    assert!(served > 3, "{served}");

    // The Job's next pod reports the snapshot that it finds.
    let items = vec![walk::item(bucket)];
    assert_has_volume(bucket, &bucket.run(Operation::Backup { items }));
}
