//! What a failed backup reports, and what it leaves in the repository.

use crate::bucket::Bucket;
use crate::kopia::{connect, kopia, manifests};
use crate::races::in_reading_order;
use crate::support::{CLUSTER, Fixture, PASSWORD, on_both_engines, source};
use crate::volumes::SmallVolume;
use holdfast_engine::kopia::Kopia;
use holdfast_engine::{BackupRequest, Engine as _, Location, Password};
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::work::{Abandoned, Effort, EngineKind, Operation, Ownership, SourceId};
use jiff::Timestamp;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};

const SIZE: u64 = 5_000_000;

fn write_random(path: &Path, size: u64) {
    let mut random = File::open("/dev/urandom").unwrap().take(size);
    io::copy(&mut random, &mut File::create(path).unwrap()).unwrap();
}

fn stored_bytes(fixture: &Fixture) -> u64 {
    let blobs: Vec<serde_json::Value> =
        serde_json::from_str(&kopia(fixture, &["blob", "list", "--json"])).unwrap();
    blobs.iter().map(|blob| blob["length"].as_u64().unwrap()).sum()
}

/// Frees at once what maintenance frees after kopia's safety margins.
fn collect_garbage(fixture: &Fixture) {
    // The first run merges small packs, including their unused data. kopia repacks the result once there is another pack.
    for number in 0..3 {
        // Each rewrite moves the time of the data up to a second into the future.
        std::thread::sleep(std::time::Duration::from_secs(2));
        fs::write(fixture.path("source/sub/b"), number.to_string()).unwrap();
        kopia(
            fixture,
            &["snapshot", "create", fixture.path("source/sub").to_str().unwrap()],
        );
        kopia(
            fixture,
            &["maintenance", "run", "--full", "--force", "--safety=none"],
        );
    }
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn data_before_an_unreadable_file_is_freed() {
    let (mut fixture, _) = Fixture::with_two_users(EngineKind::Kopia);
    fixture.central = true;
    let [large, unreadable] =
        in_reading_order(&fixture.path("source"), |_, path| fs::create_dir(path).unwrap());
    fixture.directory(unreadable.to_str().unwrap(), 0o700);
    for (uid, is_new) in [("first", true), ("second", true), ("retry", false)] {
        if is_new {
            write_random(&large.join("file"), SIZE);
        }
        let mut item = fixture.item(uid);
        item.options.parallel_reads = Some(1);
        let run = fixture.run_as(1000, Operation::Backup { items: vec![item] });
        assert!(run.cause().contains("who may not read"), "{}", run.message);
    }
    connect(&fixture);
    assert_eq!(manifests(&fixture).len(), 1);
    assert_eq!(
        stored_bytes(&fixture) / SIZE,
        2,
        "the retry uploads nothing again"
    );
    collect_garbage(&fixture);
    assert!(
        stored_bytes(&fixture) < SIZE / 10,
        "{}",
        kopia(&fixture, &["content", "list", "-l", "--deleted"])
    );
}

/// A clock in the year 2020 on which a backup is so slow that it saves a checkpoint after each chunk.
fn fast_clock() -> Timestamp {
    static SECOND: AtomicI64 = AtomicI64::new(1_600_000_000);
    Timestamp::from_second(SECOND.fetch_add(30 * 60, Ordering::Relaxed)).unwrap()
}

/// Leaves the checkpoints of a backup of `size` new bytes, which a mover of `cluster` has taken of the source `path`.
fn interrupt_backup(fixture: &Fixture, cluster: &str, path: &str, size: u64) {
    fixture.directory(&path[1..], 0o755);
    let root = fixture.path(&path[1..]);
    write_random(&root.join("file"), size);
    let request = BackupRequest {
        read_from: root,
        source: SourceId {
            path: path.to_owned(),
            ..source()
        },
        cluster: cluster.to_owned(),
        snapshot_uid: path.to_owned(),
        tags: Default::default(),
        description: None,
        options: Default::default(),
        has_hooks: false,
        is_paused: false,
    };

    let engine = Kopia {
        clock: Some(fast_clock),
        ..Kopia::default()
    };
    let at = Location::Directory(fixture.path("repository"));
    let mut repository = engine.open(&at, &Password::new(PASSWORD)).unwrap();
    let mut saved = Vec::new();
    let done = repository.survey_and_back_up(&[request], &|_, _, _| {}, &mut |_, new| {
        saved.push(new.id.clone())
    });
    done.unwrap();
    repository.delete(&saved).unwrap();
}

/// Leaves an incomplete snapshot of kopia's CLI from the year 2019.
fn interrupt_cli(fixture: &Fixture) {
    fixture.directory("home", 0o755);
    for number in 0..300 {
        fs::write(fixture.path(&format!("home/{number}")), [0; 10_000]).unwrap();
    }
    let home = fixture.path("home");
    let mut arguments = vec![
        "snapshot",
        "create",
        "--upload-limit-mb=1",
        home.to_str().unwrap(),
    ];
    arguments.extend([
        "--start-time=2019-01-01 00:00:00 UTC",
        "--end-time=2019-01-01 01:00:00 UTC",
    ]);
    arguments.push("--override-source=policy@namespace:/other-client");
    kopia(fixture, &arguments);
}

#[test]
#[ignore = "slow, needs kopia"]
fn maintenance_deletes_only_checkpoints_of_this_clusters_ended_backups() {
    let fixture = Fixture::with(EngineKind::Kopia);
    fixture.back_up(0..1);
    connect(&fixture);
    interrupt_backup(&fixture, CLUSTER, "/ended", SIZE);
    interrupt_backup(&fixture, CLUSTER, "/running", 1);
    interrupt_backup(&fixture, "other", "/other-cluster", 1);
    interrupt_cli(&fixture);
    let saved_before = fast_clock();
    interrupt_backup(&fixture, CLUSTER, "/recent", 1);
    let mut others = manifests(&fixture)
        .into_iter()
        .filter(|row| row["source"]["path"] != "/pvc/data");
    assert!(others.all(|row| row["incomplete"].is_string()));
    assert!(stored_bytes(&fixture) > SIZE);

    let running = SourceId {
        path: "/running".to_owned(),
        ..source()
    };
    let run = fixture.run(Operation::Maintain {
        effort: Effort::Full,
        ownership: Ownership {
            owner: "this@cluster".to_owned(),
            take_over: false,
            predecessors: Vec::new(),
        },
        abandoned: Some(Abandoned {
            saved_before,
            active_sources: [running.digest()].into(),
        }),
    });
    assert_eq!(run.code, Some(0), "{}", run.message);
    let mut left: Vec<_> = manifests(&fixture)
        .iter()
        .map(|row| row["source"]["path"].clone())
        .collect();
    left.dedup();
    assert_eq!(
        left,
        [
            "/other-client",
            "/other-cluster",
            "/pvc/data",
            "/recent",
            "/running"
        ]
    );
    collect_garbage(&fixture);
    assert!(
        stored_bytes(&fixture) < SIZE / 10,
        "{}",
        kopia(&fixture, &["content", "list", "-l", "--deleted"])
    );
}

fn full_volume_is_reported(engine: EngineKind) {
    let mut fixture = Fixture::empty();
    fixture.engine = engine;
    let _volume = SmallVolume::at(fixture.path("repository"));
    fixture.create_repository();
    write_random(&fixture.path("source/large"), SIZE);
    let run = fixture.run(Operation::Backup {
        items: vec![fixture.item("uid")],
    });
    assert_eq!(run.class(), Some(FailureClass::RepositoryFull), "{}", run.message);
    assert!(run.cause().contains("Enlarge"), "{}", run.message);
}

#[test]
#[ignore = "slow, needs kopia, root"]
fn full_kopia_repository_is_reported() {
    full_volume_is_reported(EngineKind::Kopia);
}

#[test]
#[ignore = "needs root"]
fn full_restic_repository_is_reported() {
    full_volume_is_reported(EngineKind::Restic);
}

on_both_engines! {
    |engine| &Bucket::new(engine);
    wrong_clock_is_not_blamed_on_the_credentials, "slow, needs kopia";
}

fn wrong_clock_is_not_blamed_on_the_credentials(bucket: &Bucket) {
    let fixture = &bucket.fixture;
    bucket.refuse_requests("RequestTimeTooSkewed");

    let items = vec![fixture.item("uid")];
    let run = fixture.finish(bucket.command(fixture.spec(Operation::Backup { items })));

    assert_eq!(
        run.class(),
        Some(FailureClass::BackendUnreachable),
        "{}",
        run.message
    );
    assert!(run.cause().contains("clock of the Job's node"), "{}", run.message);
}

#[test]
fn outbound_proxy_is_blamed_only_if_one_is_configured() {
    let mut fixture = Fixture::empty();
    fixture.engine = EngineKind::Kopia;
    fs::write(fixture.path("repository/kopia.repository.f"), "x").unwrap();

    let proxy = "http://proxy.example.org";
    for (proxy, error, is_blamed) in [
        (proxy, r#"Get "https://s3/b/": Forbidden"#, true),
        (proxy, "Forbidden: Invalid signature", false),
        ("", "Forbidden", false),
    ] {
        let script = format!("#!/bin/sh\necho 'cannot open storage: bucket \"b\": {error}' >&2\nexit 1\n");
        holdfast_testkit::script::write(&fixture.path("kopia"), &script);
        let mut command = fixture.command(&fixture.spec(Operation::Bootstrap { create: false }));
        command.env("KOPIA_BIN", fixture.path("kopia"));
        command.envs(["HTTPS_PROXY", "HTTP_PROXY", "https_proxy", "http_proxy"].map(|name| (name, proxy)));

        let run = fixture.finish(command);

        assert_eq!(run.cause().contains("HTTP proxy"), is_blamed, "{}", run.message);
        assert_eq!(run.class() == Some(FailureClass::CredentialsRefused), !is_blamed);
        assert!(is_blamed || run.cause().contains(error), "{}", run.message);
    }
}
