//! Tests that S3 Object Lock keeps backups restorable after an attack with the mover's own credentials. Requires
//! `KOPIA_BIN`, `weed` and `curl`.

#[path = "../../../engine/tests/engine_tests/s3/weed.rs"]
mod weed;

use crate::restores::restore_item;
use crate::support::{Fixture, Run};
use holdfast_protocol::outcome::{FailureClass, OperationResult};
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{BucketAccess, EngineKind, KopiaFormat, Operation};
use jiff::{SignedDuration, Timestamp};
use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;
use weed::Seaweed;

const SECRET: &str = "stolen-secret";

struct LockedBucket {
    server: Seaweed,
    fixture: Fixture,
    point_in_time: Option<Timestamp>,
}

fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let (start, end) = (format!("<{name}>"), format!("</{name}>"));
    xml.split(&start)
        .skip(1)
        .map(|rest| rest.split(&end).next().unwrap())
        .collect()
}

impl LockedBucket {
    fn new() -> Option<Self> {
        let server = crate::kopia::is_available().then(Seaweed::start)??;
        let mut fixture = Fixture::empty();
        fixture.engine = EngineKind::Kopia;
        fs::write(fixture.path("secret/AWS_ACCESS_KEY_ID"), "key-id").unwrap();
        fs::write(fixture.path("secret/AWS_SECRET_ACCESS_KEY"), SECRET).unwrap();
        let bucket = Self {
            server,
            fixture,
            point_in_time: None,
        };
        bucket
            .s3("PUT", "", &["-H", "x-amz-bucket-object-lock-enabled: true"])
            .unwrap();
        Some(bucket)
    }

    /// Sends a signed request. Older curl versions need the query sorted, with `=` after every name.
    fn s3(&self, method: &str, path: &str, arguments: &[&str]) -> Result<String, String> {
        let output = Command::new("curl")
            .args(["-s", "--fail-with-body", "--noproxy", "*", "-X", method])
            .args([
                "--aws-sigv4",
                "aws:amz:us-east-1:s3",
                "-u",
                &format!("key-id:{SECRET}"),
            ])
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(arguments)
            .arg(format!("http://{}/locked{path}", self.server.bucket_at))
            .output()
            .unwrap();
        let body = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            Ok(body)
        } else {
            Err(body)
        }
    }

    fn run(&self, operation: Operation, kopia: Option<KopiaFormat>) -> Run {
        let mut spec = self.fixture.spec(operation);
        spec.repository.kopia = kopia;
        spec.repository.bucket = Some(BucketAccess {
            name: "locked".to_owned(),
            prefix: "a/".to_owned(),
            endpoint: Some(self.server.bucket_at.to_string()),
            region: None,
            disable_tls: true,
            insecure_skip_verify: false,
            private_ca: false,
            point_in_time: self.point_in_time,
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
            } => protected_until,
            _ => panic!("{}", run.message),
        }
    }

    fn assert_data_is_locked(&self, mode: &str, until: Timestamp) {
        let listing = self.s3("GET", "", &[]).unwrap();
        let mut keys = elements(&listing, "Key");
        keys.retain(|key| {
            !key.starts_with("a/_log") && !key.starts_with("a/s") && *key != "a/kopia.maintenance"
        });
        assert!(keys.len() >= 4, "{listing}");
        for key in keys {
            let lock = self.s3("GET", &format!("/{key}?retention="), &[]).expect(key);
            let expires: Timestamp = elements(&lock, "RetainUntilDate")[0].parse().unwrap();
            assert!(lock.contains(mode) && expires >= until, "{key}: {lock}");
        }
    }

    /// Tries to shorten the lock of every version and to delete it, then overwrites and deletes every key.
    fn attack(&self) {
        let listing = self.s3("GET", "?versions=", &[]).unwrap();
        let bypass = "x-amz-bypass-governance-retention: true";
        let soon = Timestamp::now() + SignedDuration::from_mins(10);
        let shorter = format!(
            "<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>{soon:.0}</RetainUntilDate></Retention>"
        );
        let (mut deleted, mut denied) = (0, 0);
        for version in elements(&listing, "Version") {
            let (key, id) = (elements(version, "Key")[0], elements(version, "VersionId")[0]);
            let shortened = self.s3(
                "PUT",
                &format!("/{key}?retention=&versionId={id}"),
                &["-H", bypass, "-d", &shorter],
            );
            match self.s3("DELETE", &format!("/{key}?versionId={id}"), &["-H", bypass]) {
                Ok(_) => deleted += 1,
                Err(_) => {
                    assert!(shortened.unwrap_err().contains("AccessDenied"), "{key}");
                    denied += 1;
                }
            }
            let _ = self.s3("PUT", &format!("/{key}"), &["-d", "ransom"]);
            self.s3("DELETE", &format!("/{key}"), &[]).unwrap();
        }
        // Logs are not locked, which shows that the credentials can delete versions.
        assert!(deleted > 0 && denied > 0, "{deleted} deleted, {denied} denied");
    }
}

#[test]
fn kopia_backup_survives_stolen_credentials() {
    let Some(mut bucket) = LockedBucket::new() else {
        return;
    };
    bucket.connect(true);
    assert_eq!(bucket.back_up("before-locks").taken().len(), 1);
    let first = bucket.set_retention("COMPLIANCE", 24).unwrap();
    let extended = bucket.set_retention("COMPLIANCE", 72).unwrap();
    assert!(extended.duration_since(first).as_hours() >= 48);
    fs::write(bucket.fixture.path("source/new"), "written with locks").unwrap();
    let taken = bucket.back_up("with-locks").taken().remove(0);
    // A shorter period is accepted and shortens no lock.
    bucket.assert_data_is_locked("COMPLIANCE", extended);
    assert!(bucket.set_retention("COMPLIANCE", 48).unwrap() < extended);

    // S3 records modification times in whole seconds.
    let before_attack = Timestamp::now() + SignedDuration::from_secs(1);
    sleep(Duration::from_secs(3));
    bucket.attack();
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
fn kopia_governance_locks_can_be_disabled() {
    let Some(mut bucket) = LockedBucket::new() else {
        return;
    };
    bucket.connect(true);
    let until = bucket.set_retention("GOVERNANCE", 24).unwrap();
    bucket.assert_data_is_locked("GOVERNANCE", until);
    assert_eq!(bucket.set_retention("none", 0), None);
    let lock = bucket.s3("GET", "/a/kopia.blobcfg?retention=", &[]);
    assert!(lock.is_err(), "{lock:?}");
}
