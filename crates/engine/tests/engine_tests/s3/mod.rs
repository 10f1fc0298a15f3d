//! Runs the conformance suite and S3-specific tests on both engines.
//!
//! The test server stores a bucket as a directory, so tests can tamper with objects through the filesystem.

mod conditional_writes;
mod ignored_parameters;
mod kopia_restores;
mod listings;
mod prefetch;
mod proxy;
mod recorded_errors;
mod restic_locks;
mod seaweed;
mod workload_identity;

use crate::conformance::{self, Fixture, InDirectory, PASSWORD, back_up, password};
use crate::network::listen;
use holdfast_engine::kopia::{BlobTimes, Kopia, Replica};
use holdfast_engine::restic::Restic;
use holdfast_engine::{
    Bucket, Engine, EngineError, ErrorClass, Location, Password, Repository, S3Credentials,
};
use holdfast_protocol::backend::BucketAccess;
use holdfast_testkit::s3::{self, ErrorInjector};
use holdfast_testkit::tls;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

const SECRET: &str = "not to be seen anywhere";
const EMPTY_LISTING: &str = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";

/// S3 servers by the directory they serve.
#[derive(Default)]
struct Servers(Mutex<BTreeMap<PathBuf, SocketAddr>>);

impl Servers {
    fn over(&self, directory: &Path) -> SocketAddr {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *all.entry(directory.to_owned())
            .or_insert_with(|| serve(directory))
    }
}

pub fn serve(directory: &Path) -> SocketAddr {
    serve_with_errors(directory, Arc::new(|_| None))
}

fn serve_with_errors(directory: &Path, inject: ErrorInjector) -> SocketAddr {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let directory = directory.to_owned();
    listen(async move |listener| {
        let _ = s3::serve_with_errors(listener, &directory, "key-id", SECRET, inject).await;
    })
}

/// Starts a TLS proxy and returns its address and CA certificate.
fn with_tls(inner: SocketAddr) -> (SocketAddr, String) {
    let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate = generated.cert.pem();
    let key = generated.signing_key.serialize_pem();
    let outside = listen(async move |listener| {
        let _ = tls::serve(listener, &certificate, &key, inner).await;
    });
    (outside, generated.cert.pem())
}

/// Runs the current test again in a process that has only these environment variables.
pub fn run_in_child(variables: &[(&str, &str)]) {
    let tool_cache = holdfast_devcluster::paths::cache().unwrap();
    let child = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--include-ignored", "--nocapture", "--exact"])
        // The test harness names the thread after the test.
        .arg(std::thread::current().name().unwrap())
        .env_clear()
        // With these two, a test that needs kopia finds it, and no other test builds it.
        .envs(std::env::var_os("KOPIA_BIN").map(|binary| ("KOPIA_BIN", binary)))
        .env("XDG_CACHE_HOME", tool_cache.parent().unwrap())
        .envs(variables.iter().copied())
        .output()
        .unwrap();

    let [stdout, stderr] = [&child.stdout, &child.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(
        child.status.success() && stdout.contains("1 passed"),
        "{variables:?}: {stdout}{stderr}"
    );
}

pub fn bucket(server: SocketAddr, name: &str, prefix: &str) -> Bucket {
    Bucket {
        access: BucketAccess {
            name: name.to_owned(),
            prefix: prefix.to_owned(),
            endpoint: Some(server.to_string()),
            region: None,
            disable_tls: true,
            insecure_skip_verify: false,
            private_ca: false,
            point_in_time: None,
            workload_identity: false,
        },
        ca_bundle: None,
        keys: Some(S3Credentials {
            id: "key-id".to_owned(),
            secret: Password::new(SECRET),
            session: None,
        }),
    }
}

/// An engine wrapper that maps directories to S3 locations.
struct InBuckets<'a> {
    engine: &'a dyn Engine,
    location: Box<dyn Fn(&Path) -> Bucket + Send + Sync>,
}

impl<'a> InBuckets<'a> {
    /// Maps each directory to a bucket by serving its parent.
    fn new(engine: &'a dyn Engine) -> Self {
        let servers = Servers::default();
        let location = move |directory: &Path| {
            let server = servers.over(directory.parent().unwrap());
            bucket(server, directory.file_name().unwrap().to_str().unwrap(), "")
        };
        Self {
            engine,
            location: Box::new(location),
        }
    }

    fn bucket(&self, directory: &Path) -> Location {
        Location::S3((self.location)(directory))
    }
}

impl Engine for InBuckets<'_> {
    fn open(&self, at: &Location, password: &Password) -> Result<Box<dyn Repository>, EngineError> {
        match at {
            Location::Directory(directory) => self.engine.open(&self.bucket(directory), password),
            Location::S3(_) | Location::Service(_) => self.engine.open(at, password),
        }
    }

    fn initialize(&self, at: &Location, password: &Password) -> Result<Box<dyn Repository>, EngineError> {
        match at {
            Location::Directory(directory) => {
                // The engines never create buckets.
                fs::create_dir_all(directory).unwrap();
                self.engine.initialize(&self.bucket(directory), password)
            }
            Location::S3(_) | Location::Service(_) => self.engine.initialize(at, password),
        }
    }
}

/// Defines a test against the S3 test server for each named function of [`conformance`]. For Kopia, the `only_restic`
/// cases mostly exercise kopia's own S3 client, so [`seaweed`] runs them against SeaweedFS instead.
macro_rules! conforms {
    (both: $($both:ident),*; only_restic: $($restic:ident),* $(,)?) => {
        mod restic {
            conforms!(super::Restic; $([] $both)* $([] $restic)*);
        }
        mod kopia {
            conforms!(crate::cli::kopia(); $(["needs kopia"] $both)*);
        }
    };
    ($engine:expr; $([$($needs:literal)?] $name:ident)*) => {$(
        #[test]
        $(#[ignore = $needs])?
        fn $name() {
            super::conformance::$name(&super::InBuckets::new(&$engine));
        }
    )*};
}

conforms!(
    both:
    create_never_overwrites,
    replaced_repository_is_detected;
    only_restic:
    unique_id_is_stable,
    wrong_password_is_classified,
    listing_matches_backup_result,
    changes_are_deduplicated,
    delete_accepts_absent_and_duplicate_ids,
    pin_round_trips_and_does_not_block_delete,
    listing_is_not_cached,
    restore_matches_source,
    maintenance_marks_only_unreferenced_data,
);

/// Defines two tests for each case. `$kopia` is the tier and the prerequisites of the Kopia tests.
macro_rules! on_both_engines {
    ($kopia:literal; $($case:ident),* $(,)?) => {$(
        mod $case {
            #[test]
            fn restic() {
                super::$case(&super::Restic);
            }

            #[test]
            #[ignore = $kopia]
            fn kopia() {
                super::$case(&crate::cli::kopia());
            }
        }
    )*};
}

on_both_engines!(
    "needs kopia";
    unreadable_bucket_is_not_empty,
    denied_request_never_means_absent,
    private_ca_is_trusted_only_when_configured,
);

on_both_engines!(
    "slow, needs kopia";
    misconfigured_storage_is_reported_with_its_cause,
    two_prefixes_of_one_bucket_are_two_repositories,
    prefix_is_encoded_once,
    wrong_credentials_are_classified,
);

/// Runs `test` with a fresh bucket.
fn with_bucket(test: impl Fn(&Fixture, SocketAddr)) {
    let fixture = Fixture::new();
    fs::create_dir(fixture.repository()).unwrap();
    let server = serve(fixture.repository().parent().unwrap());
    test(&fixture, server);
}

fn class<T>(result: Result<T, EngineError>) -> (ErrorClass, String) {
    let error = result.err().expect("an error");
    let text = error.to_string();
    assert!(!text.contains(SECRET) && !text.contains(PASSWORD), "{text}");
    (error.class(), text)
}

fn prefix_is_encoded_once(engine: &dyn Engine) {
    // The test server does not encode the keys in its listings, so it cannot serve `%` or `+` to kopia.
    const PREFIX: &str = "my backups/é/";
    let fixture = Fixture::new();
    fs::create_dir_all(fixture.repository()).unwrap();
    let server = serve(fixture.repository().parent().unwrap());
    let at = Location::S3(bucket(server, "repository", PREFIX));
    let mut repository = engine.initialize(&at, &password()).unwrap();
    back_up(&fixture, repository.as_mut(), &["one"]);
    assert!(engine.fingerprint(&at).is_some());
    assert!(fixture.repository().join(PREFIX).is_dir());
    assert_eq!(fs::read_dir(fixture.repository()).unwrap().count(), 1);
}

fn two_prefixes_of_one_bucket_are_two_repositories(engine: &dyn Engine) {
    with_bucket(|fixture, server| {
        let at = |prefix| Location::S3(bucket(server, "repository", prefix));
        let mut first = engine.initialize(&at("cluster-a/"), &password()).unwrap();
        let second = engine.initialize(&at("cluster-b/nested/"), &password()).unwrap();
        assert_ne!(first.unique_id(), second.unique_id());
        back_up(fixture, first.as_mut(), &["one"]);
        assert_eq!(first.list().unwrap().snapshots.len(), 1);
        assert_eq!(second.list().unwrap().snapshots.len(), 0);
        assert_eq!(
            engine.open(&at("cluster-a/"), &password()).unwrap().unique_id(),
            first.unique_id()
        );
        assert_eq!(
            class(engine.open(&at("cluster-c/"), &password())).0,
            ErrorClass::NotInitialized
        );
        assert_eq!(
            class(engine.initialize(&at("cluster-a/"), &password())).0,
            ErrorClass::Failed
        );
        assert!(fixture.repository().join("cluster-a").is_dir());
    });
}

fn unreadable_bucket_is_not_empty(engine: &dyn Engine) {
    with_bucket(|fixture, server| {
        let at = Location::S3(bucket(server, "repository", ""));
        let mut repository = engine.initialize(&at, &password()).unwrap();
        back_up(fixture, repository.as_mut(), &["one"]);
        let aside = fixture.repository().with_extension("aside");
        fs::rename(fixture.repository(), &aside).unwrap();
        let gone = class(repository.list());
        assert_eq!(gone.0, ErrorClass::Unreachable, "{}", gone.1);
        fs::rename(&aside, fixture.repository()).unwrap();
        assert_eq!(repository.list().unwrap().snapshots.len(), 1);
    });
}

fn wrong_credentials_are_classified(engine: &dyn Engine) {
    with_bucket(|fixture, server| {
        let present = bucket(server, "repository", "there/");
        let mut repository = engine
            .initialize(&Location::S3(present.clone()), &password())
            .unwrap();
        back_up(fixture, repository.as_mut(), &["one"]);
        let mut secret = present.clone();
        secret.keys.as_mut().unwrap().secret = Password::new("another secret");
        let mut id = present.clone();
        id.keys.as_mut().unwrap().id = "another-id".to_owned();
        let mut empty_prefix = secret.clone();
        empty_prefix.access.prefix = "not-there/".to_owned();
        for wrong in [secret, id, empty_prefix] {
            let at = Location::S3(wrong);
            for (class, text) in [
                class(engine.open(&at, &password())),
                class(engine.initialize(&at, &password())),
            ] {
                assert_eq!(class, ErrorClass::CredentialsRefused, "{at}: {text}");
                assert!(text.contains("Check the backend's credentials"), "{text}");
                assert!(!text.contains("another secret"), "{text}");
            }
        }
    });
}

/// Credentials can expire and permissions can change at any time, also for single objects.
fn denied_request_never_means_absent(engine: &dyn Engine) {
    with_bucket(|fixture, _| {
        let now = Arc::new(Mutex::new(("nothing", "")));
        let rejected = Arc::clone(&now);
        let server = serve_with_errors(
            fixture.repository().parent().unwrap(),
            Arc::new(move |path| {
                let (part, code) = *rejected.lock().unwrap();
                path.contains(part).then_some(code)
            }),
        );
        let at = Location::S3(bucket(server, "repository", ""));
        let mut repository = engine.initialize(&at, &password()).unwrap();
        let taken = back_up(fixture, repository.as_mut(), &["one"]);
        for code in [
            "ExpiredToken",
            "AccessDenied",
            "InvalidAccessKeyId",
            "InvalidToken",
        ] {
            *now.lock().unwrap() = ("", code);
            for (class, text) in [
                class(engine.open(&at, &password())),
                class(engine.initialize(&at, &password())),
                class(repository.list()),
                class(repository.delete(&[taken[0].id.clone()])),
            ] {
                assert_eq!(class, ErrorClass::CredentialsRefused, "{code}: {text}");
            }
        }
        // Deny only the object that identifies the repository.
        let format = if repository.as_kopia().is_some() {
            "kopia.repository"
        } else {
            "config"
        };
        *now.lock().unwrap() = (format, "AccessDenied");
        let (class, text) = class(engine.open(&at, &password()));
        assert_eq!(class, ErrorClass::CredentialsRefused, "{text}");
        *now.lock().unwrap() = ("nothing", "");
        assert!(
            repository.list().unwrap().contains(&taken[0].id),
            "the snapshot was never deleted"
        );
    });
}

fn misconfigured_storage_is_reported_with_its_cause(engine: &dyn Engine) {
    with_bucket(|_, server| {
        let over_tls = |server| {
            let mut location = bucket(server, "repository", "");
            location.access.disable_tls = false;
            location
        };
        for (location, cause) in [
            (bucket(server, "absent", ""), "the bucket does not exist"),
            (over_tls(server), "plain HTTP"),
            (over_tls(with_tls(server).0), "caBundleRef"),
        ] {
            let error = engine
                .initialize(&Location::S3(location), &password())
                .err()
                .unwrap();
            assert!(
                error.plain().is_some_and(|text| text.contains(cause)),
                "{cause}: {error:?}"
            );
        }
    });
}

fn private_ca_is_trusted_only_when_configured(engine: &dyn Engine) {
    with_bucket(|fixture, server| {
        let (server, ca) = with_tls(server);
        let mut location = bucket(server, "repository", "");
        location.access.disable_tls = false;
        let rejected = class(engine.initialize(&Location::S3(location.clone()), &password()));
        assert_eq!(rejected.0, ErrorClass::Unreachable, "{}", rejected.1);
        location.ca_bundle = Some(ca);
        let at = Location::S3(location.clone());
        let mut repository = engine.initialize(&at, &password()).unwrap();
        back_up(fixture, repository.as_mut(), &["one"]);
        location.ca_bundle = None;
        location.access.insecure_skip_verify = true;
        let again = engine.open(&Location::S3(location), &password()).unwrap();
        assert_eq!(again.list().unwrap().snapshots.len(), 1);
    });
}

/// `openssl req -x509` marks its certificate as a CA. Go accepts such a server certificate, and rustls does not.
#[test]
fn restic_asks_for_a_separate_ca_if_the_server_uses_a_ca_certificate() {
    with_bucket(|_, inner| {
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().pem();
        let served = certificate.clone();
        let server = listen(async move |listener| {
            let _ = tls::serve(listener, &served, &key.serialize_pem(), inner).await;
        });

        let mut location = bucket(server, "repository", "");
        location.access.disable_tls = false;
        location.ca_bundle = Some(certificate);
        let error = Restic.open(&Location::S3(location), &password()).err().unwrap();

        assert!(
            error.plain().is_some_and(|text| text.contains("separate CA")),
            "{error:?}"
        );
    });
}

#[test]
fn restic_discovers_the_region_and_explains_a_wrong_one() {
    let server = crate::network::http(|request| {
        if request.contains("/home/s3/aws4_request") {
            return (200, EMPTY_LISTING.to_owned());
        }
        let error = "<Error><Code>AuthorizationHeaderMalformed</Code><Region>home</Region></Error>";
        (400, error.to_owned())
    });
    let open = |region: Option<&str>| {
        let mut at = bucket(server, "repository", "");
        at.access.region = region.map(str::to_owned);
        Restic.open(&Location::S3(at), &password()).err().unwrap()
    };
    assert_eq!(open(None).class(), ErrorClass::NotInitialized);
    let wrong = open(Some("away"));
    assert!(
        wrong.plain().is_some_and(|text| text.contains("s3.region")),
        "{wrong}"
    );
}

#[test]
fn restic_backup_downloads_each_snapshot_and_index_file_once() {
    let fixture = Fixture::new();
    let mut local = Restic.create(&fixture.repository(), &password()).unwrap();
    // rustic itself reads the parent snapshot again.
    let oldest = back_up(&fixture, local.as_mut(), &["oldest", "parent"]).remove(0);
    let (requests, paths) = std::sync::mpsc::channel();
    let record = move |path: &str| {
        requests.send(path.to_owned()).unwrap();
        None
    };
    let server = serve_with_errors(fixture.repository().parent().unwrap(), Arc::new(record));
    let location = Location::S3(bucket(server, "repository", ""));
    let mut repository = Restic.open(&location, &password()).unwrap();
    repository.list_before_backup(&oldest.source, None).unwrap();
    let index_file = fs::read_dir(fixture.repository().join("index")).unwrap().next();
    let index_id = index_file.unwrap().unwrap().file_name().into_string().unwrap();
    fs::write(fixture.source().join("added"), "new data").unwrap();
    back_up(&fixture, repository.as_mut(), &["new"]);
    assert_eq!(
        repository
            .list_after_backup(&oldest.source)
            .unwrap()
            .snapshots
            .len(),
        3
    );
    let requested: Vec<_> = paths.try_iter().collect();
    for id in [oldest.id.as_str(), index_id.as_str()] {
        assert_eq!(
            requested.iter().filter(|path| path.contains(id)).count(),
            1,
            "{id}"
        );
    }

    local.delete(std::slice::from_ref(&oldest.id)).unwrap();
    assert!(!repository.list().unwrap().contains(&oldest.id));
}

#[test]
fn damaged_snapshot_object_counts_as_present() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.repository()).unwrap();
    let server = serve(fixture.repository().parent().unwrap());
    let at = Location::S3(bucket(server, "repository", "deep/er"));
    let mut repository = Restic.initialize(&at, &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["one", "two"]);
    let record = fixture
        .repository()
        .join("deep/er/snapshots")
        .join(taken[0].id.as_str());
    fs::write(record, "damaged").unwrap();
    let listing = repository.list().unwrap();
    assert_eq!(listing.unreadable, [taken[0].id.clone()]);
    assert_eq!(conformance::ids(&listing), [taken[1].id.as_str()]);
}

/// A dangling symlink makes the server list an object that it cannot return.
#[test]
fn listed_but_missing_object_counts_as_present() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.repository()).unwrap();
    let server = serve(fixture.repository().parent().unwrap());
    let at = Location::S3(bucket(server, "repository", "deep/er"));
    let mut repository = Restic.initialize(&at, &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["one", "two"]);
    let record = fixture
        .repository()
        .join("deep/er/snapshots")
        .join(taken[0].id.as_str());
    fs::remove_file(&record).unwrap();
    std::os::unix::fs::symlink("nowhere", &record).unwrap();
    let listing = repository.list().unwrap();
    assert_eq!(listing.unreadable, [taken[0].id.clone()]);
    assert_eq!(conformance::ids(&listing), [taken[1].id.as_str()]);
    fs::remove_file(&record).unwrap();
    assert!(repository.list().unwrap().unreadable.is_empty(), "deleted");
}

#[test]
fn keys_of_recent_creation_are_kept() {
    let fixture = Fixture::new();
    let keys = fixture.repository().join("keys");
    fs::create_dir_all(&keys).unwrap();
    let server = serve(fixture.repository().parent().unwrap());
    let at = Location::S3(bucket(server, "repository", ""));
    let name = "ab".repeat(32);
    fs::write(keys.join(&name), "a key").unwrap();
    let (rejected, text) = class(Restic.initialize(&at, &password()));
    assert_eq!(rejected, ErrorClass::Failed);
    assert!(text.contains("in progress"), "{text}");
    assert!(keys.join(&name).exists());
    let file = fs::File::options().write(true).open(keys.join(&name)).unwrap();
    let two_hours = std::time::Duration::from_secs(7_200);
    file.set_modified(std::time::SystemTime::now() - two_hours)
        .unwrap();
    Restic.initialize(&at, &password()).unwrap();
    assert!(!keys.join(&name).exists(), "stale key is removed");
    Restic.open(&at, &password()).unwrap();
}

/// kopia writes `kopia.blobcfg` first and `kopia.repository` last.
#[test]
#[ignore = "slow, needs kopia"]
fn interrupted_kopia_creation_is_reported_not_cleaned() {
    let kopia = crate::cli::kopia();
    let fixture = Fixture::new();
    fs::create_dir(fixture.repository()).unwrap();
    let server = serve(fixture.repository().parent().unwrap());
    let at = Location::S3(bucket(server, "repository", "a/"));
    kopia.initialize(&at, &password()).unwrap();
    let directory = fixture.repository().join("a");
    for object in fs::read_dir(&directory).unwrap() {
        let object = object.unwrap();
        if object.file_name() != "kopia.blobcfg" {
            fs::remove_file(object.path()).unwrap();
        }
    }
    assert_eq!(class(kopia.open(&at, &password())).0, ErrorClass::NotInitialized);
    let (rejected, text) = class(kopia.initialize(&at, &password()));
    assert_eq!(rejected, ErrorClass::Failed);
    assert!(text.contains("if `a/kopia.blobcfg` is the only one"), "{text}");
    assert!(
        directory.join("kopia.blobcfg").exists(),
        "nothing is removed automatically"
    );
    fs::remove_file(directory.join("kopia.blobcfg")).unwrap();
    kopia.initialize(&at, &password()).unwrap();
}

/// Runs in a child process with its own system CA bundle.
#[test]
fn ca_bundle_replaces_system_cas() {
    const NAME: &str = "s3::ca_bundle_replaces_system_cas";
    const CHILD: &str = "HOLDFAST_TEST_SYSTEM_AUTHORITIES";
    let Some(system) = std::env::var_os(CHILD) else {
        let directory = tempfile::tempdir().unwrap();
        let system = directory.path().join("system.pem");
        let child = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", NAME, "--nocapture"])
            .env(CHILD, &system)
            .env("SSL_CERT_FILE", &system)
            .output()
            .unwrap();
        assert!(
            child.status.success(),
            "{}",
            String::from_utf8_lossy(&child.stderr)
        );
        return;
    };
    let fixture = Fixture::new();
    fs::create_dir(fixture.repository()).unwrap();
    let (server, system_ca) = with_tls(serve(fixture.repository().parent().unwrap()));
    fs::write(system, system_ca).unwrap();
    let mut location = bucket(server, "repository", "");
    location.access.disable_tls = false;
    Restic
        .initialize(&Location::S3(location.clone()), &password())
        .unwrap();
    let (_, another) = with_tls(server);
    location.ca_bundle = Some(another);
    let rejected = class(Restic.open(&Location::S3(location), &password()));
    assert_eq!(rejected.0, ErrorClass::Unreachable, "{}", rejected.1);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_prefix_without_slash_is_used_as_written() {
    let kopia = crate::cli::kopia();
    let fixture = Fixture::new();
    fs::create_dir(fixture.repository()).unwrap();
    let server = serve(fixture.repository().parent().unwrap());
    let mut repository = kopia
        .initialize(&Location::S3(bucket(server, "repository", "backup")), &password())
        .unwrap();
    back_up(&fixture, repository.as_mut(), &["one"]);
    assert!(fixture.repository().join("backupkopia.repository").is_file());
    // kopia would mistake this neighbour for one of its logs.
    fs::write(fixture.repository().join("backup_2020.tar"), "").unwrap();
    let error = repository
        .reclaim(holdfast_engine::Effort::Full, None)
        .unwrap_err();
    assert!(error.to_string().contains("_2020.tar"), "{error}");
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_replicates_between_servers_with_different_credentials() {
    let kopia = crate::cli::kopia();
    let fixture = Fixture::new();
    let remote = tempfile::tempdir().unwrap();
    let mut repository = InBuckets::new(&kopia)
        .create(&fixture.repository(), &password())
        .unwrap();
    back_up(&fixture, repository.as_mut(), &["one"]);
    let root = remote.path().to_owned();
    let objects = remote.path().join("copy");
    let (server, ca) = with_tls(listen(async move |listener| {
        let _ = s3::serve_with_errors(listener, &root, "far-id", "far-secret", Arc::new(|_| None)).await;
    }));
    let keys = S3Credentials {
        id: "far-id".to_owned(),
        secret: Password::new("far-secret"),
        session: None,
    };
    let mut copy = bucket(server, "copy", "a-");
    (copy.keys, copy.ca_bundle, copy.access.disable_tls) = (Some(keys), Some(ca), false);
    let at = Location::S3(copy);
    let source = &*repository.as_kopia().unwrap();
    let open = || Replica::open(source, &at);
    let assert_foreign_object_is_rejected = || {
        fs::write(objects.join("a-photo.jpg"), "x").unwrap();
        let error = open().err().unwrap();
        assert!(error.to_string().contains("photo.jpg"), "{error}");
        fs::remove_file(objects.join("a-photo.jpg")).unwrap();
    };
    fs::create_dir(&objects).unwrap();
    fs::write(objects.join("neighbour"), "x").unwrap();
    assert_foreign_object_is_rejected();
    assert!(!objects.join("a-kopia.repository").exists());
    open().unwrap().copy(2, BlobTimes::Original).unwrap();
    assert_foreign_object_is_rejected();

    let extra = objects.join(format!("a-p{}", "0".repeat(32)));
    fs::write(&extra, "x").unwrap();
    assert_eq!(open().unwrap().delete_extra().unwrap(), source.list().unwrap());
    assert!(!extra.exists() && objects.join("neighbour").exists());
}
