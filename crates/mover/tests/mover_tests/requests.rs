//! Counts the S3 requests of health probes, small backups and restores, and tests which changes a probe detects.

use crate::bucket::{Bucket, KEY_ID, SECRET};
use crate::kopia::kopia;
use crate::kopia_commands::assert_commands;
use crate::privileged::walk;
use crate::restores::restore_item;
use crate::rollback::backup_item;
use crate::support::{Fixture, PASSWORD, random_bytes};
use holdfast_protocol::outcome::TakenSnapshot;
use holdfast_protocol::restore::{DataCheck, Existing, RestoreItem};
use holdfast_protocol::work::{BackupItem, CacheSizes, EngineKind, KnownSnapshots, Operation};
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest as _, Sha256};
use std::fs;
use std::process::Command;
use std::time::Duration;

impl Bucket {
    fn probe(&self) -> Option<String> {
        self.run(Operation::Probe).fingerprint()
    }

    /// Writes a 2 KB file that differs for each `seed`, and returns the absolute path of its directory.
    fn write_file(&self, directory: &str, seed: &str) -> String {
        let path = self.fixture.path(directory);
        fs::create_dir_all(&path).unwrap();
        fs::write(path.join("changed"), format!("{seed:2000}")).unwrap();
        path.display().to_string()
    }

    fn back_up_change(&self, uid: &str) {
        self.write_file("source", uid);
        let items = vec![self.fixture.item_of_copy(uid)];
        self.run(Operation::Backup { items });
    }

    /// Backs up a change as the operator would, if it knows the snapshot `known_id`.
    fn back_up_after(&self, uid: &str, known_id: &str) -> TakenSnapshot {
        self.write_file("source", uid);
        let mut item = self.fixture.item_of_copy(uid);
        item.known = Some(KnownSnapshots {
            ids: vec![known_id.into()],
            attempted_since: Timestamp::now() - SignedDuration::from_hours(1),
        });
        self.run(Operation::Backup { items: vec![item] })
            .taken()
            .remove(0)
    }

    /// Takes Restic backups, and makes all snapshot files a day old.
    pub fn fill_restic(&self, items: Vec<BackupItem>) -> Vec<TakenSnapshot> {
        // A restic repository has the same layout in a directory, which is faster to fill.
        for directory in ["data", "index", "snapshots"] {
            self.fixture.directory(&format!("repository/{directory}"), 0o700);
        }
        let filled = self.fixture.run(Operation::Backup { items });
        assert_eq!(filled.class(), None, "{}", filled.message);
        let yesterday = Timestamp::now() - SignedDuration::from_hours(24);
        for path in walk(&self.fixture.path("repository/snapshots")) {
            fs::File::open(path)
                .unwrap()
                .set_modified(yesterday.into())
                .unwrap();
        }
        filled.taken()
    }

    /// Runs the restic CLI with an empty cache.
    fn restic(&self, arguments: &[&str]) {
        let cache = tempfile::tempdir().unwrap();
        let output = Command::new(holdfast_devcluster::restic().unwrap())
            .env(
                "RESTIC_REPOSITORY",
                format!("s3:http://{}/repository", self.address),
            )
            .env("RESTIC_PASSWORD", PASSWORD)
            .env("RESTIC_CACHE_DIR", cache.path())
            .env("AWS_ACCESS_KEY_ID", KEY_ID)
            .env("AWS_SECRET_ACCESS_KEY", SECRET)
            .args(arguments)
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }

    /// Connects the kopia CLI with an empty cache, and runs one command.
    fn kopia(&self, arguments: &[&str]) {
        let client = Fixture::empty();
        let connect = format!(
            "repository connect s3 --bucket=repository --disable-tls --endpoint={} --access-key={KEY_ID} \
             --secret-access-key={SECRET}",
            self.address
        );
        kopia(&client, &connect.split(' ').collect::<Vec<_>>());
        kopia(&client, arguments);
    }
}

fn check_probe(engine: EngineKind, change_password: impl FnOnce(&Bucket)) {
    let mut bucket = Bucket::new(engine);
    let recorded = bucket.run(Operation::Bootstrap { create: false }).fingerprint();
    assert!(recorded.is_some());
    let when_empty = bucket.requests_of(|| assert_eq!(bucket.probe(), recorded));
    assert!(when_empty.len() <= 10, "{when_empty:?}");
    bucket.back_up_change("first");
    assert_eq!(
        bucket.requests_of(|| assert_eq!(bucket.probe(), recorded)),
        when_empty
    );

    change_password(&bucket);
    assert_ne!(bucket.probe(), recorded, "the password changed");
    fs::remove_dir_all(bucket.fixture.path("repository")).unwrap();
    fs::create_dir(bucket.fixture.path("repository")).unwrap();
    assert_eq!(bucket.probe(), None, "the repository vanished");
    bucket.create();
    assert_ne!(bucket.probe(), recorded, "the repository was replaced");
}

#[test]
#[ignore = "needs restic"]
fn restic_probe_detects_changes_with_at_most_ten_requests() {
    check_probe(EngineKind::Restic, |bucket| {
        let file = bucket.write_file("password", "another") + "/changed";
        bucket.restic(&["key", "passwd", "--new-password-file", &file]);
    });
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_probe_detects_changes_with_at_most_ten_requests() {
    check_probe(EngineKind::Kopia, |bucket| {
        bucket.kopia(&["repository", "change-password", "--new-password=another"]);
    });
}

#[test]
#[ignore = "needs kopia"]
fn kopia_backup_of_one_changed_file_starts_no_process_and_sends_at_most_25_requests() {
    let (bucket, _) = Bucket::for_all_runs();
    let back_up = |uid| {
        bucket.write_file("source", uid);
        let items = vec![bucket.fixture.item_of_copy(uid)];
        assert_commands(&bucket.fixture, Operation::Backup { items }, "")
            .taken()
            .remove(0)
    };
    back_up("first");

    let requests = bucket.requests_of(|| assert_eq!(back_up("second").files_unchanged, 2));
    println!("{} requests: {requests:#?}", requests.len());
    assert!(requests.len() <= 25);
}

/// Compares the mover's and the CLI's backup of one changed file. Each has a parent snapshot.
fn check_large_repository(bucket: &Bucket, max_percent: usize, back_up_with_cli: impl Fn(&str)) {
    bucket.back_up_change("parent");
    back_up_with_cli(&bucket.write_file("source", "CLI parent"));
    let cli = bucket
        .requests_of(|| back_up_with_cli(&bucket.write_file("source", "CLI")))
        .len();
    let mover = bucket.requests_of(|| bucket.back_up_change("mover")).len();
    let probe = bucket.requests_of(|| bucket.probe().unwrap()).len();
    println!("requests: CLI {cli}, mover {mover}, probe {probe}");
    assert!(mover * 100 <= cli * max_percent);
    assert!(probe <= 10);
}

#[test]
#[ignore = "slow, needs restic"]
fn restic_backup_needs_at_most_110_percent_of_the_requests_of_the_cli() {
    let bucket = Bucket::new(EngineKind::Restic);
    // Every tenth snapshot adds an index file. More of them would make the limit easier to meet.
    let directories = (0..50).map(|n| bucket.write_file(&format!("history/{n}"), &n.to_string()));
    let sources = directories.flat_map(|path| std::iter::repeat_n(path, 10));
    let items = sources.enumerate().map(|(n, read_from)| BackupItem {
        read_from,
        ..bucket.fixture.item(&n.to_string())
    });
    bucket.fill_restic(items.collect());
    assert_eq!(bucket.fixture.ids().len(), 500);
    check_large_repository(&bucket, 110, |source| bucket.restic(&["backup", source]));
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_backup_needs_at_most_120_percent_of_the_requests_of_the_cli() {
    let bucket = Bucket::new(EngineKind::Kopia);
    // Each flush adds an index blob. More of them would make the limit easier to meet.
    let sources: Vec<_> = (0..260)
        .map(|n| bucket.write_file(&format!("history/{n}"), &n.to_string()))
        .collect();
    let mut arguments = vec!["snapshot", "create", "--flush-per-source"];
    arguments.extend(sources.iter().map(String::as_str));
    bucket.kopia(&arguments);
    check_large_repository(&bucket, 120, |source| {
        bucket.kopia(&["snapshot", "create", source])
    });
}

#[test]
fn restic_jobs_read_no_snapshot_of_another_source() {
    let others = 2_usize;
    let bucket = Bucket::new(EngineKind::Restic);
    let fixture = &bucket.fixture;
    bucket.write_file("source", "first");
    let items = (0..others).map(|number| {
        let mut item = fixture.item(&number.to_string());
        item.source.hostname = "other".to_owned();
        item
    });
    let foreign = bucket.fill_restic(items.collect());
    let first = bucket.fill_restic(vec![fixture.item_of_copy("first")]).remove(0);
    let back_up = || bucket.back_up_after("second", &first.snapshot_id);
    let backup = bucket.requests_of(|| assert_eq!(back_up().files_modified, 1));
    let second = back_up();
    assert_eq!(
        fixture.ids().len(),
        others + 2,
        "a retry finds the earlier attempt"
    );

    fixture.directory("target", 0o755);
    let item = restore_item(fixture, &second, Existing::Reject);
    let restore = bucket.requests_of(|| bucket.run(Operation::Restore { item }));
    fixture.assert_restored("");
    for requests in [backup, restore] {
        assert!(requests.len() <= 60, "{requests:?}");
        for snapshot in &foreign {
            assert!(
                !requests
                    .iter()
                    .any(|path| path.contains(snapshot.snapshot_id.as_str()))
            );
        }
    }
}

#[test]
fn restic_backup_finds_its_parent_if_a_known_snapshot_is_missing() {
    let bucket = Bucket::new(EngineKind::Restic);
    bucket.write_file("source", "first");
    bucket.fill_restic(vec![bucket.fixture.item_of_copy("first")]);
    let second = bucket.back_up_after("second", &"0".repeat(64));
    assert_eq!((second.first_of_source, second.files_modified), (false, 1));
}

#[test]
#[ignore = "needs restic"]
fn restic_backup_uploads_no_chunk_that_the_cli_has_stored() {
    let bucket = Bucket::new(EngineKind::Restic);
    let source = bucket.write_file("source", "CLI");
    let contents: Vec<u8> = (0..250_000_u32)
        .flat_map(|n| Sha256::digest(n.to_le_bytes()))
        .collect();
    fs::write(format!("{source}/large"), &contents).unwrap();
    let stored = || -> u64 {
        let packs = walk(&bucket.fixture.path("repository/data"));
        packs.iter().map(|path| path.metadata().unwrap().len()).sum()
    };
    bucket.restic(&["backup", &source]);
    let by_cli = stored();
    bucket.back_up_change("mover");
    // A different boundary would add at least one chunk of 512 KiB.
    assert!(by_cli > 8_000_000 && stored() - by_cli < 100_000);
}

/// Backs up `files` random files of 20 kB, and returns the operation that restores them into an empty target.
fn back_up_small_files(bucket: &Bucket, files: usize) -> Operation {
    let fixture = &bucket.fixture;
    for number in 0..files {
        let directory = fixture.path(&format!("source/{}/{}", number / 1_000, number / 100));
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(number.to_string()), random_bytes(20_000)).unwrap();
    }
    let items = vec![fixture.item_of_copy("small")];
    let taken = bucket.run(Operation::Backup { items }).taken().remove(0);
    fixture.directory("target", 0o755);
    let mut item = restore_item(fixture, &taken, Existing::Reject);
    item.exclusive = true;
    Operation::Restore { item }
}

#[test]
#[ignore = "slow, needs kopia"]
fn restore_of_5000_files_needs_few_requests() {
    for (engine, limit) in [(EngineKind::Kopia, 20), (EngineKind::Restic, 150)] {
        let bucket = Bucket::new(engine);
        let restore = back_up_small_files(&bucket, 5_000);
        let requests = bucket.requests_of(|| bucket.run(restore));
        println!("{engine:?}: {} requests", requests.len());
        assert!(requests.len() <= limit, "{requests:?}");
        bucket.fixture.assert_restored("");
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_rollback_of_one_file_among_5000_needs_few_requests() {
    let bucket = Bucket::new(EngineKind::Kopia);
    let fixture = &bucket.fixture;
    let Operation::Restore { mut item } = back_up_small_files(&bucket, 5_000) else {
        panic!("expected a restore");
    };
    item.to = fixture.path("source").display().to_string();
    item.options.existing = Existing::Replace;
    item.options.delete_extra = true;
    fs::write(fixture.path("source/a"), "changed").unwrap();

    let dry_run = RestoreItem {
        dry_run: true,
        check_safety_backup: true,
        ..item.clone()
    };
    let mut safety = backup_item(fixture, "safety", true);
    safety.rollback_to = Some(item.snapshot_id.clone());

    let requests = bucket.requests_of(|| {
        bucket.run(Operation::Restore { item: dry_run });
        let taken = bucket
            .run(Operation::Backup { items: vec![safety] })
            .taken()
            .remove(0);
        item.safety_backup = Some(taken.snapshot_id);
        item.data_check = Some(DataCheck::Exists);
        bucket.run(Operation::Restore { item })
    });

    println!("{} requests", requests.len());
    assert!(requests.len() <= 149, "{requests:?}");
    assert_eq!(fixture.path("source/a").metadata().unwrap().len(), 1000);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_restore_that_exceeds_the_cache_downloads_packs_within_its_limit() {
    const FILES: usize = 15_000;
    let bucket = Bucket::through_kopia();
    let mut spec = bucket.fixture.spec(back_up_small_files(&bucket, FILES));
    let sizes = CacheSizes::default();
    spec.repository.cache = Some(sizes);
    let cache = bucket.fixture.path("cache");
    fs::create_dir_all(cache.join("contents")).unwrap();
    let mut command = bucket.command(spec);
    command.env("HOLDFAST_CACHE_DIR", &cache);
    let mut peak = 0;
    let requests = bucket.requests_of(|| {
        let mut mover = command.spawn().unwrap();
        while mover.try_wait().unwrap().is_none() {
            let files = walk(&cache.join("contents"));
            let sizes = files.iter().filter_map(|path| Some(path.metadata().ok()?.len()));
            peak = peak.max(sizes.sum::<u64>());
            std::thread::sleep(Duration::from_millis(200));
        }
        assert!(mover.wait().unwrap().success());
    });
    println!("{} requests, {} MiB of cache", requests.len(), peak >> 20);
    bucket.fixture.assert_restored("");
    assert!(requests.len() < FILES / 5);
    assert!(peak <= u64::from(sizes.contents[1]) << 20);
}
