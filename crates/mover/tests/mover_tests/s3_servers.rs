//! Makes the common mistakes on real S3 servers, checks what the mover reports, and follows its remedy.
//!
//! With `HOLDFAST_RECORD=1`, the Kopia tests rewrite the recordings that the engine's test `recorded_errors` replays.

pub mod server;

use crate::support::{Fixture, Run, batch, member, on_both_engines, random_bytes};
use holdfast_protocol::backend::{BackendAccess, BucketAccess};
use holdfast_protocol::outcome::FailureClass::{
    self, BackendUnreachable, CredentialsRefused, RepositoryFull,
};
use holdfast_protocol::work::{EngineKind, Operation};
use serde_json::{Value, json};
use server::{PREFIX, Permission, Product, SECRET, Server};
use std::process::Command;
use std::{env, fs, thread};

const REGION: &str = "home";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    WrongSecret,
    UnknownKey,
    NoPermission,
    ReadOnlyKey,
    MissingBucket,
    WrongRegion,
    WrongScheme,
    FullBucket,
    NearlyFullBucket,
}

/// Each mistake with its reason, for which the operator retries a backup, and a part of its remedy.
const MISTAKES: [(Mistake, FailureClass, &str); 9] = [
    (Mistake::WrongSecret, CredentialsRefused, "AWS_SECRET_ACCESS_KEY"),
    (Mistake::UnknownKey, CredentialsRefused, "AWS_ACCESS_KEY_ID"),
    (
        Mistake::NoPermission,
        CredentialsRefused,
        "allowed to list, read, write",
    ),
    (
        Mistake::ReadOnlyKey,
        CredentialsRefused,
        "allowed to list, read, write",
    ),
    (Mistake::MissingBucket, BackendUnreachable, "Create the bucket"),
    (
        Mistake::WrongRegion,
        BackendUnreachable,
        "Remove spec.backend.s3.region",
    ),
    (Mistake::WrongScheme, BackendUnreachable, "with http://"),
    (Mistake::FullBucket, RepositoryFull, "raise the quota"),
    (Mistake::NearlyFullBucket, RepositoryFull, "raise the quota"),
];

/// Saves the output of the last kopia command that connects or creates, next to this script.
const RECORD_OUTPUT: &str = r#"command=$(echo "$*" | grep -oE 'repository (connect|create)')
if [ -n "$command" ] && [ -z "$RECORDING" ]; then
    RECORDING=1 "$0" "$@" > "$0.stdout" 2> "$0.stderr"
    code=$?
    printf %s "$command" > "$0.command"
    cat "$0.stdout"
    cat "$0.stderr" >&2
    exit $code
fi"#;

/// What a user writes into the Repository and its Secret.
#[derive(Clone)]
struct Settings {
    bucket: BucketAccess,
    key: String,
    secret: String,
}

/// A user with a bucket and an access key of their own.
struct User<'a> {
    server: &'a Server,
    fixture: Fixture,
    correct: Settings,
}

impl<'a> User<'a> {
    fn new(server: &'a Server, engine: EngineKind, mistake: Mistake) -> Self {
        let name = format!("bucket-{}", mistake as usize);
        let key = server.create_key(mistake as usize, &name);
        let bucket =
            json!({ "name": name, "prefix": PREFIX, "endpoint": server.address, "disableTls": true });

        let user = Self {
            server,
            fixture: Fixture {
                engine,
                ..Fixture::empty()
            },
            correct: Settings {
                bucket: serde_json::from_value(bucket).unwrap(),
                key,
                secret: SECRET.to_owned(),
            },
        };
        if mistake != Mistake::MissingBucket {
            user.create_bucket();
        }
        user
    }

    fn create_bucket(&self) {
        self.server.create_bucket(&self.correct.bucket.name);
        self.permit(Permission::Write);
    }

    fn permit(&self, permission: Permission) {
        self.server
            .permit(&self.correct.key, &self.correct.bucket.name, permission);
    }

    fn set_quota(&self, bytes: u64) {
        self.server.set_quota(&self.correct.bucket.name, bytes);
    }

    fn run(&self, settings: &Settings, operation: Operation) -> Run {
        let fixture = &self.fixture;
        fs::write(fixture.path("secret/AWS_ACCESS_KEY_ID"), &settings.key).unwrap();
        fs::write(fixture.path("secret/AWS_SECRET_ACCESS_KEY"), &settings.secret).unwrap();
        let mut spec = fixture.spec(operation);
        spec.repository.backend = BackendAccess::S3(settings.bucket.clone());

        let mut command = fixture.command(&spec);
        command.env("HOLDFAST_BACKEND_DIR", fixture.path("secret"));
        if fixture.engine == EngineKind::Kopia {
            command.env("KOPIA_BIN", crate::kopia::program(fixture, RECORD_OUTPUT));
        }
        fixture.finish(command)
    }

    fn succeed(&self, operation: Operation) -> Run {
        let run = self.run(&self.correct, operation);
        assert_eq!((run.class(), run.code), (None, Some(0)), "{}", run.message);
        run
    }

    /// Returns the operation that meets the mistake: a new user's first one, or else a later backup.
    fn prepare(&mut self, mistake: Mistake) -> Operation {
        let create = Operation::Bootstrap { create: true };
        if !matches!(
            mistake,
            Mistake::ReadOnlyKey | Mistake::FullBucket | Mistake::NearlyFullBucket
        ) {
            return create;
        }

        self.fixture.unique_id = self.succeed(create).outcome().unique_id.clone();
        let backup = |uid| Operation::Backup {
            items: vec![self.fixture.item(uid)],
        };
        self.succeed(backup("first"));
        fs::write(self.fixture.path("source/new"), random_bytes(8_000_000)).unwrap();
        backup("second")
    }

    fn make(&self, mistake: Mistake) -> Settings {
        let mut settings = self.correct.clone();
        match mistake {
            Mistake::WrongSecret => settings.secret = "f".repeat(64),
            Mistake::UnknownKey => settings.key = "unknown-key".to_owned(),
            Mistake::NoPermission => self.permit(Permission::None),
            Mistake::ReadOnlyKey => self.permit(Permission::Read),
            Mistake::MissingBucket => {}
            Mistake::WrongRegion => settings.bucket.region = Some("us-east-1".to_owned()),
            Mistake::WrongScheme => settings.bucket.disable_tls = false,
            Mistake::FullBucket => self.set_quota(1),
            Mistake::NearlyFullBucket => self.set_quota(1_000_000),
        }
        settings
    }

    fn correct_the_server(&self, mistake: Mistake) {
        match mistake {
            Mistake::NoPermission | Mistake::ReadOnlyKey => self.permit(Permission::Write),
            Mistake::MissingBucket => self.create_bucket(),
            Mistake::FullBucket | Mistake::NearlyFullBucket => self.set_quota(1_000_000_000),
            Mistake::WrongSecret | Mistake::UnknownKey | Mistake::WrongRegion | Mistake::WrongScheme => {}
        }
    }

    /// The status and the body of the server's response to an upload of 2 MB.
    fn upload(&self, Settings { bucket, key, secret }: &Settings) -> Option<(u16, String)> {
        let scheme = if bucket.disable_tls { "http" } else { "https" };
        let region = bucket.region.as_deref().unwrap_or(REGION);
        let file = self.fixture.path("upload");
        fs::write(&file, vec![0; 2_000_000]).unwrap();

        let output = Command::new("curl")
            .args(["-s", "-m60", "--noproxy", "*", "--write-out", " %{http_code}"])
            .args([
                "--aws-sigv4",
                &format!("aws:amz:{region}:s3"),
                "-u",
                &format!("{key}:{secret}"),
            ])
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--upload-file"])
            .arg(file)
            .arg(format!(
                "{scheme}://{}/{}/{PREFIX}upload",
                self.server.address, bucket.name
            ))
            .output()
            .unwrap();

        let text = String::from_utf8(output.stdout).unwrap();
        let (body, status) = text.rsplit_once(' ').unwrap();
        (!body.is_empty()).then(|| (status.parse().unwrap(), body.to_owned()))
    }
}

/// Returns the recording of the failure.
fn check(mut user: User<'_>, mistake: Mistake, reason: FailureClass, remedy: &str) -> Value {
    let operation = user.prepare(mistake);
    let settings = user.make(mistake);

    // A backup starts no kopia, so its recording has only the server's response.
    for part in ["command", "stdout", "stderr"] {
        let _ = fs::remove_file(user.fixture.path("kopia").with_extension(part));
    }
    let run = user.run(&settings, operation.clone());

    let message = run.cause();
    println!("{mistake:?} with {:?}: {message}", user.fixture.engine);
    assert_eq!(
        run.class(),
        Some(reason),
        "{mistake:?}: {}{}",
        run.stdout,
        run.stderr
    );
    assert!(message.contains(remedy), "{mistake:?}: {}", run.stdout);
    assert!(
        message.len() < 400 && !message.contains('<'),
        "{mistake:?}: {message}"
    );
    assert_eq!(run.code, Some(1), "{mistake:?}: the Job must be retried");

    let saved = |part| fs::read_to_string(user.fixture.path("kopia").with_extension(part)).ok();
    let recording = json!({
        "mistake": format!("{mistake:?}"), "reason": reason, "remedy": remedy,
        "response": user.upload(&settings), "command": saved("command"),
        "kopia": { "exit": 1, "stdout": saved("stdout"), "stderr": saved("stderr") },
    });

    if mistake == Mistake::FullBucket {
        // kopia's first write for a new source is its policy.
        let mut item = user.fixture.item("other");
        item.source.path = "/pvc/other".to_owned();
        let run = user.run(&settings, Operation::Backup { items: vec![item] });
        assert!(run.cause().contains(remedy), "{}", run.message);
    }

    user.correct_the_server(mistake);
    for taken in user.succeed(operation).taken() {
        assert!(
            taken.size_bytes > 8_000_000,
            "{mistake:?}: the retry accepted a partial backup"
        );
        user.succeed(batch(vec![member(&taken)]));
    }
    recording
}

fn mistakes_are_explained(product: Product, engine: EngineKind) {
    let server = Server::start(product, REGION);

    // The cases mostly wait for kopia's retries.
    let recordings = thread::scope(|scope| {
        let cases = MISTAKES.map(|(mistake, reason, remedy)| {
            let user = User::new(&server, engine, mistake);
            scope.spawn(move || check(user, mistake, reason, remedy))
        });
        cases.map(|case| case.join().unwrap())
    });

    if engine == EngineKind::Kopia && env::var_os("HOLDFAST_RECORD").is_some() {
        let name = format!("{product:?}-errors.json").to_lowercase();
        let path = format!("{}/../engine/tests/fixtures/{name}", env!("CARGO_MANIFEST_DIR"));
        fs::write(path, format!("{:#}\n", json!(recordings))).unwrap();
    }
}

fn mistakes_are_explained_on_garage(engine: EngineKind) {
    mistakes_are_explained(Product::Garage, engine);
}

fn mistakes_are_explained_on_minio(engine: EngineKind) {
    mistakes_are_explained(Product::Minio, engine);
}

on_both_engines! {
    |engine| engine;
    mistakes_are_explained_on_garage: "needs s3-servers", "needs kopia, s3-servers";
    mistakes_are_explained_on_minio: "needs s3-servers", "needs kopia, s3-servers";
}
