//! Counts the S3 requests of health probes and small backups, and tests which changes a probe detects.

use crate::kopia::kopia;
use crate::support::{Fixture, PASSWORD, Run};
use holdfast_protocol::backend::{BackendAccess, BucketAccess};
use holdfast_protocol::work::{BackupItem, EngineKind, Operation};
use holdfast_testkit::s3;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, mpsc};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

const KEY_ID: &str = "key-id";
const SECRET: &str = "bucket-secret";

/// A repository in the fixture's directory `repository`, which an S3 server serves as a bucket.
struct Bucket {
    fixture: Fixture,
    address: SocketAddr,
    requests: mpsc::Receiver<String>,
    _server: Runtime,
}

impl Bucket {
    fn new(engine: EngineKind) -> Self {
        let mut fixture = Fixture::empty();
        fixture.engine = engine;
        fs::write(fixture.path("secret/AWS_ACCESS_KEY_ID"), KEY_ID).unwrap();
        fs::write(fixture.path("secret/AWS_SECRET_ACCESS_KEY"), SECRET).unwrap();
        let server = Runtime::new().unwrap();
        let listener = server.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, requests) = mpsc::channel();
        let record: s3::ErrorInjector = Arc::new(move |path| {
            sender.send(path.to_owned()).unwrap();
            None
        });
        let root = fixture.path("");
        server.spawn(async move { s3::serve_with_errors(listener, &root, KEY_ID, SECRET, record).await });
        let mut bucket = Self {
            fixture,
            address,
            requests,
            _server: server,
        };
        bucket.create();
        bucket
    }

    fn create(&mut self) {
        self.fixture.unique_id = None;
        let created = self.run(Operation::Bootstrap { create: true });
        self.fixture.unique_id.clone_from(&created.outcome().unique_id);
    }

    fn run(&self, operation: Operation) -> Run {
        let mut spec = self.fixture.spec(operation);
        spec.repository.backend = BackendAccess::S3(BucketAccess {
            name: "repository".to_owned(),
            prefix: String::new(),
            endpoint: Some(self.address.to_string()),
            region: None,
            disable_tls: true,
            insecure_skip_verify: false,
            private_ca: false,
            point_in_time: None,
            workload_identity: false,
        });
        let mut command = self.fixture.command(&spec);
        command.env("HOLDFAST_BACKEND_DIR", self.fixture.path("secret"));
        let run = self.fixture.finish(command);
        assert_eq!(run.class(), None, "{}", run.message);
        run
    }

    fn probe(&self) -> Option<String> {
        self.run(Operation::Probe).fingerprint()
    }

    /// The path of each request that `work` sends.
    fn requests_of<T>(&self, work: impl FnOnce() -> T) -> Vec<String> {
        self.requests.try_iter().for_each(drop);
        work();
        self.requests.try_iter().collect()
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
        let items = vec![self.fixture.item(uid)];
        self.run(Operation::Backup { items });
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
        kopia(&client, &Vec::from_iter(connect.split(' ')));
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
#[ignore = "needs kopia"]
fn kopia_probe_detects_changes_with_at_most_ten_requests() {
    check_probe(EngineKind::Kopia, |bucket| {
        bucket.kopia(&["repository", "change-password", "--new-password=another"]);
    });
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
    // A restic repository has the same layout in a directory, which is faster to fill.
    for directory in ["data", "index", "snapshots"] {
        bucket
            .fixture
            .directory(&format!("repository/{directory}"), 0o700);
    }
    let filled = bucket.fixture.run(Operation::Backup {
        items: items.collect(),
    });
    assert_eq!(bucket.fixture.ids().len(), 500, "{}", filled.message);
    check_large_repository(&bucket, 110, |source| bucket.restic(&["backup", source]));
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_backup_needs_at_most_120_percent_of_the_requests_of_the_cli() {
    let bucket = Bucket::new(EngineKind::Kopia);
    // Each flush adds an index blob. More of them would make the limit easier to meet.
    let sources =
        Vec::from_iter((0..260).map(|n| bucket.write_file(&format!("history/{n}"), &n.to_string())));
    let mut arguments = vec!["snapshot", "create", "--flush-per-source"];
    arguments.extend(sources.iter().map(String::as_str));
    bucket.kopia(&arguments);
    check_large_repository(&bucket, 120, |source| {
        bucket.kopia(&["snapshot", "create", source])
    });
}
