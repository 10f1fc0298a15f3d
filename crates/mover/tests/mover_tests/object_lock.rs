//! Tests that S3 Object Lock keeps backups restorable after an attack with the mover's own credentials. Requires
//! kopia, SeaweedFS or MinIO, and `curl`.

mod client;

use crate::restores::restore_item;
use crate::s3_servers::server::{self, Permission, Product, Server};
use crate::support::{Fixture, Run};
use client::Client;
pub use client::SECRET;
use holdfast_devcluster::seaweed::Seaweed;
use holdfast_protocol::backend::{BackendAccess, BucketAccess};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{EngineKind, KopiaFormat, Operation};
use jiff::{SignedDuration, Timestamp};
use std::fs;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

struct LockedBucket {
    client: Client,
    fixture: Fixture,
    point_in_time: Option<Timestamp>,
}

impl LockedBucket {
    fn set_default_retention(&self) {
        let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
            <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
        self.client.s3("PUT", "?object-lock=", &["-d", rule]).unwrap();
    }

    fn new(server: SocketAddr) -> Self {
        let mut fixture = Fixture::empty();
        fixture.engine = EngineKind::Kopia;
        fs::write(fixture.path("secret/AWS_ACCESS_KEY_ID"), "key-id").unwrap();
        fs::write(fixture.path("secret/AWS_SECRET_ACCESS_KEY"), SECRET).unwrap();
        let client = Client(server.to_string());
        client.create_bucket().unwrap();
        Self {
            client,
            fixture,
            point_in_time: None,
        }
    }

    fn run(&self, operation: Operation, kopia: Option<KopiaFormat>) -> Run {
        let mut spec = self.fixture.spec(operation);
        spec.repository.kopia = kopia;
        spec.repository.backend = BackendAccess::S3(BucketAccess {
            name: "locked".to_owned(),
            prefix: "a/".to_owned(),
            endpoint: Some(self.client.0.clone()),
            region: None,
            disable_tls: true,
            insecure_skip_verify: false,
            private_ca: false,
            point_in_time: self.point_in_time,
            workload_identity: false,
        });
        let mut command = self.fixture.command(&spec);
        command.env("HOLDFAST_BACKEND_DIR", self.fixture.path("secret"));
        self.fixture.finish(command)
    }

    /// Connects as a new Repository object would.
    fn connect(&mut self, create: bool) {
        self.fixture.unique_id = None;
        let run = self.run(Operation::Bootstrap { create }, None);
        assert_eq!(run.class(), None, "{}", run.message);
        self.fixture.unique_id.clone_from(&run.outcome().unique_id);
    }

    fn back_up(&self, uid: &str) -> Run {
        self.run(
            Operation::Backup {
                items: vec![self.fixture.item(uid)],
            },
            None,
        )
    }

    /// Applies the retention as a probe does, and returns the reported protected-until time.
    fn set_retention(&self, mode: &str, hours: u64) -> Option<Timestamp> {
        self.try_retention(mode, hours).unwrap()
    }

    fn try_retention(&self, mode: &str, hours: u64) -> Result<Option<Timestamp>, String> {
        let format = KopiaFormat {
            blob_retention: Some((mode.to_owned(), hours * 3600)),
            extend_locks_seconds: (hours > 0).then_some(300),
            ..KopiaFormat::default()
        };
        let run = self.run(Operation::Bootstrap { create: false }, Some(format));
        match run.outcome().result {
            OperationResult::Bootstrapped {
                protected_until,
                parameters_refused: None,
                ..
            } => Ok(protected_until),
            _ => Err(run.message),
        }
    }
}

#[test]
#[ignore = "needs kopia, weed"]
fn kopia_backup_survives_stolen_credentials() {
    let server = Seaweed::start(SECRET);
    backup_survives_stolen_credentials(server.address);
}

#[test]
#[ignore = "needs kopia, s3-servers"]
fn kopia_backup_survives_stolen_credentials_on_minio() {
    let server = Server::start(Product::Minio, "us-east-1");
    backup_survives_stolen_credentials(server.address);
}

fn backup_survives_stolen_credentials(server: SocketAddr) {
    let mut bucket = LockedBucket::new(server);
    bucket.connect(true);
    assert_eq!(bucket.back_up("before-locks").taken().len(), 1);
    let first = bucket.set_retention("COMPLIANCE", 24).unwrap();
    let extended = bucket.set_retention("COMPLIANCE", 72).unwrap();
    assert!(extended.duration_since(first).as_hours() >= 48);
    fs::write(bucket.fixture.path("source/new"), "written with locks").unwrap();
    let taken = bucket.back_up("with-locks").taken().remove(0);
    // A shorter period is accepted and shortens no lock.
    bucket.client.assert_data_is_locked("COMPLIANCE", extended);
    assert!(bucket.set_retention("COMPLIANCE", 48).unwrap() < extended);

    // S3 records modification times in whole seconds.
    let before_attack = Timestamp::now() + SignedDuration::from_secs(1);
    sleep(Duration::from_secs(3));
    bucket.client.attack();
    let probe = bucket.run(Operation::Bootstrap { create: false }, None);
    assert_eq!(
        probe.class(),
        Some(FailureClass::RepositoryNotInitialized),
        "{}",
        probe.message
    );

    let live_id = bucket.fixture.unique_id.clone();
    bucket.point_in_time = Some(before_attack);
    bucket.connect(false);
    assert_ne!(bucket.fixture.unique_id, live_id);
    assert!(bucket.back_up("rejected").message.contains("read-only"));
    bucket.fixture.directory("target", 0o755);
    let item = restore_item(&bucket.fixture, &taken, Existing::Reject);
    let run = bucket.run(Operation::Restore { item }, None);
    assert_eq!(run.class(), None, "{}", run.message);
    for name in ["a", "sub/b", "new"] {
        let read = |root| fs::read(bucket.fixture.path(root).join(name)).unwrap();
        assert_eq!(read("target"), read("source"));
    }
}

#[test]
#[ignore = "needs kopia, weed"]
fn kopia_locks_are_extended_as_the_repository_stores_them() {
    let server = Seaweed::start(SECRET);
    let mut bucket = LockedBucket::new(server.address);
    bucket.connect(true);
    let connect = |kopia| match &bucket
        .run(Operation::Bootstrap { create: false }, kopia)
        .outcome()
        .result
    {
        OperationResult::Bootstrapped {
            blob_retention,
            protected_until,
            parameters_refused: None,
            ..
        } => (blob_retention.clone(), *protected_until),
        other => panic!("{other:?}"),
    };
    let extend = Some(KopiaFormat {
        extend_locks_seconds: Some(300),
        ..KopiaFormat::default()
    });
    assert_eq!(connect(extend.clone()), (None, None));

    bucket.back_up("before-locks").taken();
    let stored = Some(("COMPLIANCE".to_owned(), 48 * 3600));
    connect(Some(KopiaFormat {
        blob_retention: stored.clone(),
        ..KopiaFormat::default()
    }));
    let fingerprint = bucket.run(Operation::Probe, None).fingerprint().unwrap();
    assert_eq!(connect(None), (stored.clone(), None));

    let (reported, until) = connect(extend);

    assert_eq!(reported, stored);
    assert_eq!(
        until
            .unwrap()
            .duration_since(Timestamp::now() - SignedDuration::from_mins(1))
            .as_hours(),
        48
    );
    bucket.client.assert_data_is_locked("COMPLIANCE", until.unwrap());
    assert_eq!(
        bucket.run(Operation::Probe, None).fingerprint().unwrap(),
        fingerprint
    );
}

#[test]
#[ignore = "slow, needs kopia, weed"]
fn kopia_governance_locks_can_be_disabled() {
    let server = Seaweed::start(SECRET);
    governance_locks_can_be_disabled(server.address);
}

#[test]
#[ignore = "needs kopia, s3-servers"]
fn kopia_governance_locks_can_be_disabled_on_minio() {
    let server = Server::start(Product::Minio, "us-east-1");
    governance_locks_can_be_disabled(server.address);
}

fn governance_locks_can_be_disabled(server: SocketAddr) {
    let mut bucket = LockedBucket::new(server);
    bucket.connect(true);
    let until = bucket.set_retention("GOVERNANCE", 24).unwrap();
    bucket.client.assert_data_is_locked("GOVERNANCE", until);
    let locked = bucket.run(Operation::Probe, None).fingerprint().unwrap();
    assert_eq!(bucket.set_retention("none", 0), None);
    assert_ne!(bucket.run(Operation::Probe, None).fingerprint().unwrap(), locked);
    let lock = bucket.client.s3("GET", "/a/kopia.blobcfg?retention=", &[]);
    assert!(lock.is_err(), "{lock:?}");
}

#[test]
#[ignore = "needs kopia, s3-servers"]
fn kopia_locks_are_extended_after_a_change_of_mode_on_minio() {
    for (before, after) in [("GOVERNANCE", "COMPLIANCE"), ("COMPLIANCE", "GOVERNANCE")] {
        let server = Server::start(Product::Minio, "us-east-1");
        let mut bucket = LockedBucket::new(server.address);
        bucket.connect(true);
        bucket.back_up("before").taken();
        bucket.set_retention(before, 24).unwrap();

        let until = bucket.set_retention(after, 72).unwrap();

        bucket.client.assert_data_is_locked("", until);
        let format = bucket
            .client
            .s3("GET", "/a/kopia.blobcfg?retention=", &[])
            .unwrap();
        assert!(format.contains(after), "{format}");
    }
}

#[test]
#[ignore = "needs s3-servers"]
fn restic_works_with_a_default_retention_period_on_minio() {
    let server = Server::start(Product::Minio, "us-east-1");
    let mut bucket = LockedBucket::new(server.address);
    bucket.fixture.engine = EngineKind::Restic;
    bucket.set_default_retention();
    bucket.connect(true);

    let taken = bucket.back_up("locked").taken().remove(0);

    let lock = bucket.client.s3("GET", "/a/config?retention=", &[]).unwrap();
    assert!(lock.contains("COMPLIANCE"), "{lock}");
    bucket.fixture.directory("target", 0o755);
    let item = restore_item(&bucket.fixture, &taken, Existing::Reject);
    let run = bucket.run(Operation::Restore { item }, None);
    assert_eq!(run.class(), None, "{}", run.message);
}

#[test]
#[ignore = "needs kopia, s3-servers"]
fn permissions_in_the_guide_are_enough_on_minio() {
    let server = Server::start(Product::Minio, "us-east-1");
    let mut bucket = LockedBucket::new(server.address);
    let key = server.create_key(1, "locked");
    fs::write(bucket.fixture.path("secret/AWS_ACCESS_KEY_ID"), &key).unwrap();
    fs::write(
        bucket.fixture.path("secret/AWS_SECRET_ACCESS_KEY"),
        server::SECRET,
    )
    .unwrap();
    bucket.connect(true);

    let refusal = bucket.try_retention("COMPLIANCE", 24).unwrap_err();
    assert!(
        refusal.contains("s3:GetBucketObjectLockConfiguration"),
        "{refusal}"
    );

    server.permit(&key, "locked", Permission::Lock);
    let until = bucket.set_retention("COMPLIANCE", 24).unwrap();
    bucket.client.assert_data_is_locked("COMPLIANCE", until);
}
