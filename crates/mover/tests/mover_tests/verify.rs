//! Tests that verification finds damaged data and names exactly the snapshots that reference it.

use crate::bucket::Bucket;
use crate::privileged::walk;
use crate::support::{Fixture, OUTAGE_TIMEOUT, on_both_engines, random_bytes, source};
use holdfast_protocol::outcome::{FailureClass, OperationResult, Verification};
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs;
use std::hash::{BuildHasher, RandomState};

on_both_engines! {
    |engine| Bucket::new(engine);
    pack_that_is_missing_for_one_request_is_not_damaged, "needs kopia";
    default_check_finds_that_a_few_large_files_are_archived, "needs kopia";
    verification_reads_a_part_of_one_large_file: "slow", "slow, needs kopia";
    verification_downloads_only_its_sample: "slow", "slow, needs kopia";
    small_files_of_a_sample_share_requests: "slow", "slow, needs kopia";
}

fn quick_check(read_percent: u8) -> Operation {
    Operation::Verify {
        source: source(),
        read_percent,
        restore_to: None,
        tuning: Default::default(),
    }
}

fn pack_that_is_missing_for_one_request_is_not_damaged(bucket: Bucket) {
    fs::write(bucket.fixture.path("source/large"), random_bytes(2 << 20)).unwrap();
    let items = vec![bucket.fixture.item("first")];
    bucket.run(Operation::Backup { items });

    bucket.miss_once();
    bucket.run(quick_check(100));
}

fn default_check_finds_that_a_few_large_files_are_archived(bucket: Bucket) {
    let write = |name: String, bytes| fs::write(bucket.fixture.path(&name), random_bytes(bytes)).unwrap();
    let back_up = |uid| {
        let items = vec![bucket.fixture.item(uid)];
        bucket.run(Operation::Backup { items });
    };
    (0..4).for_each(|number| write(format!("source/large-{number}"), 1 << 20));
    back_up("first");
    let old_packs = walk(&bucket.fixture.path("repository"));
    (0..300).for_each(|number| write(format!("source/small-{number}"), 20_000));
    back_up("second");

    bucket.archive(old_packs);
    let command = bucket.command(bucket.fixture.spec(quick_check(1)));
    let run = bucket.fixture.finish(command);
    assert_eq!(
        run.class(),
        Some(FailureClass::OperationFailed),
        "{}",
        run.message
    );
    assert!(run.cause().contains("archive storage class"), "{}", run.message);
    bucket.run(quick_check(0));
}

/// A sample of whole files would read either all of the file, or nothing.
fn verification_reads_a_part_of_one_large_file(mut bucket: Bucket) {
    let downloaded = bucket.count_downloaded_bytes();
    fs::write(bucket.fixture.path("source/large"), random_bytes(100 << 20)).unwrap();
    let items = vec![bucket.fixture.item("first")];
    bucket.run(Operation::Backup { items });

    let kilobytes = [1; 3].map(|read_percent| {
        let before = downloaded();
        bucket.run(quick_check(read_percent));
        (downloaded() - before) / 1_000
    });
    assert!(
        kilobytes.iter().all(|read| (2_000..60_000).contains(read)),
        "{kilobytes:?}"
    );
    assert!(
        kilobytes.iter().any(|read| read.abs_diff(kilobytes[0]) > 10),
        "{kilobytes:?}"
    );
}

fn verification_downloads_only_its_sample(mut bucket: Bucket) {
    let downloaded = bucket.count_downloaded_bytes();
    for number in 0..500 {
        fs::write(
            bucket.fixture.path(&format!("source/{number}")),
            random_bytes(20_000),
        )
        .unwrap();
    }
    let items = vec![bucket.fixture.item("first"), bucket.fixture.item("second")];
    bucket.run(Operation::Backup { items });

    for (read_percent, megabytes) in [(10, 0..3), (100, 10..11)] {
        let before = downloaded();
        bucket.run(quick_check(read_percent));
        let bytes = downloaded() - before;
        println!("{read_percent} percent: {bytes} bytes");
        assert!(megabytes.contains(&(bytes / 1_000_000)));
    }
}

fn small_files_of_a_sample_share_requests(bucket: Bucket) {
    for number in 0..2_000 {
        let path = bucket.fixture.path(&format!("source/{number}"));
        fs::write(path, random_bytes(500)).unwrap();
    }
    let items = vec![bucket.fixture.item("first")];
    bucket.run(Operation::Backup { items });

    // The walk of each backup then finds only every other chunk.
    for number in (0..2_000).step_by(2) {
        fs::remove_file(bucket.fixture.path(&format!("source/{number}"))).unwrap();
    }
    let items = vec![bucket.fixture.item("second")];
    bucket.run(Operation::Backup { items });

    // Of these, up to 32 are for the sample of the newest backup.
    let requests = bucket.downloads_of(|| bucket.run(quick_check(50)));
    assert!((1..100).contains(&requests), "{requests} requests");
}

#[test]
#[ignore = "slow, needs kopia"]
fn directory_that_kopia_has_skipped_is_not_damaged_and_does_not_pass() {
    let fixture = Fixture::with(EngineKind::Kopia);
    fixture.back_up(0..1);
    let skip = r#"case "$*" in *"snapshot verify"*)
        echo '{"errorStrings":["error reading directory: BLOB not found"]}'; exit 1 ;;
        esac"#;

    let mut command = fixture.command(&fixture.spec(quick_check(100)));
    command.env("KOPIA_BIN", crate::kopia::program(&fixture, skip));
    command.env(OUTAGE_TIMEOUT, "0");
    let run = fixture.finish(command);

    assert_eq!(
        run.class(),
        Some(FailureClass::BackendUnreachable),
        "{}",
        run.message
    );
}

/// Returns the result and the termination message.
fn verify(fixture: &Fixture, read_percent: u8, scratch: Option<&str>) -> (Verification, String) {
    let restore_to = scratch.map(|name| fixture.path(name).display().to_string());
    let run = fixture.run(Operation::Verify {
        source: source(),
        read_percent,
        restore_to,
        tuning: Default::default(),
    });
    let OperationResult::Verified(result) = run.outcome().result.clone() else {
        panic!("{}", run.message)
    };
    assert_eq!((run.code, run.class().is_some()), (Some(0), result.damaged > 0));
    (result, run.message)
}

fn damaged_pack_names_affected_snapshots(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    assert_eq!(verify(&fixture, 100, None).0.snapshots, 0);
    fixture.back_up(0..1);
    let random = RandomState::new();
    let noise: Vec<u8> = (0..25_000_u32)
        .flat_map(|n| random.hash_one(n).to_le_bytes())
        .collect();
    fs::write(fixture.path("source/large"), noise).unwrap();
    let older = fixture.back_up(1..2).remove(0).snapshot_id;
    fs::rename(fixture.path("source/large"), fixture.path("source/sub/moved")).unwrap();
    let affected = [fixture.back_up(2..3).remove(0).snapshot_id, older];
    let (intact, _) = verify(&fixture, 100, Some("scratch-1"));
    assert_eq!(
        (intact.snapshots, intact.damaged, intact.files, intact.bytes),
        (3, 0, 3, 201_500)
    );
    let (quick, _) = verify(&fixture, 0, None);
    assert_eq!(
        (quick.newest_id.as_ref(), quick.newest_files, quick.newest_bytes),
        (affected.first(), Some(3), Some(201_500))
    );

    let files = walk(&fixture.path("repository")).into_iter();
    let pack = files.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&pack).unwrap();
    bytes[100_000] ^= 0xff;
    fs::write(&pack, bytes).unwrap();
    assert_eq!(verify(&fixture, 0, None).0.damaged, 0, "no data is read");
    for (read_percent, scratch) in [(100, None), (0, Some("scratch-2"))] {
        let (result, message) = verify(&fixture, read_percent, scratch);
        assert_eq!(result.damaged_ids, affected, "{message}");
        assert!(message.contains("sub/moved"), "{message}");
    }
    for length in [100_000, 0] {
        fs::File::options()
            .write(true)
            .open(&pack)
            .unwrap()
            .set_len(length)
            .unwrap();
        for read_percent in [0, 1, 100] {
            let (result, message) = verify(&fixture, read_percent, None);
            assert_eq!(result.damaged_ids, affected, "{message}");
            assert!(
                message.contains("sub/moved") && message.contains("truncated"),
                "{message}"
            );
        }
    }
    fs::remove_file(pack).unwrap();
    let (result, message) = verify(&fixture, 0, None);
    assert_eq!(result.damaged_ids, affected);
    assert!(message.contains("sub/moved"), "{message}");
}

#[test]
fn restic_damaged_pack_names_affected_snapshots() {
    damaged_pack_names_affected_snapshots(EngineKind::Restic);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_damaged_pack_names_affected_snapshots() {
    damaged_pack_names_affected_snapshots(EngineKind::Kopia);
}

#[test]
#[ignore = "slow, needs kopia"]
fn snapshot_that_is_pruned_during_the_run_is_not_damaged() {
    let fixture = Fixture::with(EngineKind::Kopia);
    fixture.back_up(0..1);
    let root = fixture.path("").display().to_string();
    let keep = format!("cp -a {root}/repository {root}/pruned");
    assert!(
        std::process::Command::new("sh")
            .args(["-c", &keep])
            .status()
            .unwrap()
            .success()
    );
    fs::write(fixture.path("source/new"), "new").unwrap();
    fixture.back_up(1..2);
    // The earlier copy has neither the second snapshot nor its data.
    let prune = format!(
        r#"case "$*" in *"snapshot verify"*)
        [ ! -d {root}/pruned ] || {{ rm -r {root}/repository; mv {root}/pruned {root}/repository; }} ;;
        esac"#
    );
    let run = fixture.run_wrapped(&prune, quick_check(100));
    assert!(!fixture.path("pruned").exists());
    assert_eq!(run.class(), None, "{}", run.message);
}
