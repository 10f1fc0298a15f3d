//! What a failed backup reports, and what it leaves in the repository.

use crate::bucket::Bucket;
use crate::kopia::{connect, kopia, manifests};
use crate::support::{CLUSTER, Fixture, on_both_engines, source};
use crate::volumes::SmallVolume;
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::source_dir;
use holdfast_protocol::work::{Abandoned, Effort, EngineKind, Operation, Ownership, SourceId};
use jiff::Timestamp;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

const SIZE: u64 = 5_000_000;

fn write_random(path: &Path, size: u64) {
    let mut random = File::open("/dev/urandom").unwrap().take(size);
    io::copy(&mut random, &mut File::create(path).unwrap()).unwrap();
}

/// Creates two directories, and returns them in the order in which kopia reads them.
fn in_reading_order(root: &Path) -> [PathBuf; 2] {
    let mut directories = ["one", "two"].map(|name| root.join(name));
    for path in &directories {
        fs::create_dir(path).unwrap();
    }
    directories.sort_by_key(|path| {
        fs::read_dir(root)
            .unwrap()
            .position(|entry| entry.unwrap().path() == *path)
    });
    directories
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
    let [large, unreadable] = in_reading_order(&fixture.path("source"));
    fixture.directory(unreadable.to_str().unwrap(), 0o700);
    for uid in ["first", "second"] {
        write_random(&large.join("file"), SIZE);
        let mut item = fixture.item(uid);
        item.options.parallel_reads = Some(1);
        let run = fixture.run_as(1000, Operation::Backup { items: vec![item] });
        assert!(run.cause().contains("who may not read"), "{}", run.message);
    }
    connect(&fixture);
    assert_eq!(manifests(&fixture).len(), 1);
    assert!(stored_bytes(&fixture) > 2 * SIZE);
    collect_garbage(&fixture);
    assert!(
        stored_bytes(&fixture) < SIZE / 10,
        "{}",
        kopia(&fixture, &["content", "list", "-l", "--deleted"])
    );
}

/// Backs up `size` new bytes from the directory `mount` as `path`, and kills kopia once a checkpoint has all of that data.
fn interrupt_backup(fixture: &Fixture, mount: &str, path: &str, size: u64) {
    let root = fixture.path(&format!(".{path}{mount}"));
    fs::create_dir_all(&root).unwrap();
    let [large, endless] = in_reading_order(&root);
    write_random(&large.join("file"), size);
    File::create(endless.join("file"))
        .unwrap()
        .set_len(1 << 40)
        .unwrap();
    let script = format!(
        r#"case "$*" in *--checkpoint-interval*) ;; *'snapshot create'*)
            "$0" "$@" --checkpoint-interval=1s &
            for _ in $(seq 60); do
                sleep 1
                "$0" snapshot list --json policy@namespace:{path} | grep -q '"dirs":3' && break
            done
            kill -9 $! $$
        esac"#
    );
    let mut item = fixture.item(path);
    item.read_from = root.display().to_string();
    item.source.path = path.to_owned();
    item.options.parallel_reads = Some(1);
    item.options.compressor = Some("s2-default".to_owned());
    let run = fixture.run_wrapped(&script, Operation::Backup { items: vec![item] });
    assert!(run.cause().contains("killed"), "{}", run.message);
}

#[test]
#[ignore = "slow, needs kopia"]
fn maintenance_deletes_only_checkpoints_of_this_clusters_ended_backups() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let cluster_dir = source_dir(CLUSTER);
    let mut complete = fixture.item("complete");
    complete.read_from = fixture.path(&format!(".{cluster_dir}")).display().to_string();
    fs::create_dir_all(&complete.read_from).unwrap();
    assert_eq!(
        fixture
            .run(Operation::Backup {
                items: vec![complete]
            })
            .code,
        Some(0)
    );
    interrupt_backup(&fixture, &cluster_dir, "/ended", SIZE);
    interrupt_backup(&fixture, &cluster_dir, "/running", 1);
    interrupt_backup(&fixture, &source_dir("other"), "/other-cluster", 1);
    interrupt_backup(&fixture, "/home", "/other-client", 1);
    let saved_before = Timestamp::now();
    interrupt_backup(&fixture, &cluster_dir, "/recent", 1);
    connect(&fixture);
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
