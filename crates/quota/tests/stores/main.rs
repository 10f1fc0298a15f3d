//! Tests bucket listing against an in-process S3 server, and its effect on quota usage
//! (`docs/design/quota.md#inventory`).

mod scripted;

use holdfast_api::ledger::{BackupStore, BackupStoreSpec};
use holdfast_quota::inventory::bucket::{Bucket, Credentials, Object, Page, Pages, RequestError};
use holdfast_quota::inventory::listing::{Listing, PageOutcome};
use holdfast_quota::inventory::reason::ListingError;
use holdfast_quota_core::References;
use holdfast_quota_core::inventory::evaluate;
use holdfast_quota_core::record::{Application, BackupEntry, Reason, Record, Size, Subject, Times};
use holdfast_quota_core::scope::{base_uri, scope};
use holdfast_quota_core::{ArtifactId, Change, Identity, Ledger, Location, State, StrategyKind};
use jiff::Timestamp;
use object_store::client::{HttpError, HttpErrorKind};
use scripted::{PAGE, Scripted};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::TcpListener;

const BUCKET: &str = "shared-archive";
const TENANT: &str = "tenant-a";

/// An S3 server with one bucket in a temporary directory.
struct Server {
    directory: tempfile::TempDir,
    endpoint: String,
    _thread: tokio::task::JoinHandle<()>,
}

impl Server {
    async fn start() -> Self {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let directory = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(directory.path().join(BUCKET)).expect("a directory");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let served = directory.path().to_owned();
        let thread = tokio::spawn(async move {
            let ended = holdfast_testkit::s3::serve(listener, &served, "id", "secret").await;
            panic!("the server ended: {ended:?}");
        });
        Self {
            directory,
            endpoint,
            _thread: thread,
        }
    }

    fn put(&self, key: &str, bytes: usize) {
        let path = self.directory.path().join(BUCKET).join(key);
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("made");
        std::fs::write(path, vec![7_u8; bytes]).expect("written");
    }

    fn prune(&self, key: &str) {
        std::fs::remove_file(self.directory.path().join(BUCKET).join(key)).expect("the object exists");
    }

    fn store(&self) -> BackupStore {
        store_at(&self.endpoint)
    }

    fn bucket(&self) -> Bucket {
        self.bucket_with_secret("secret")
    }

    fn bucket_with_secret(&self, secret: &str) -> Bucket {
        bucket_with_secret(&self.store(), secret)
    }
}

fn store_at(endpoint: &str) -> BackupStore {
    let spec: BackupStoreSpec = serde_json::from_value(json!({
        "bucket": BUCKET, "endpoint": endpoint, "credentials": { "name": "keys" },
        "layout": { "path": "{namespace}/{artifact...}" },
    }))
    .expect("a spec");
    BackupStore::new("shared", spec)
}

fn bucket_with_secret(store: &BackupStore, secret: &str) -> Bucket {
    let keys = Credentials {
        id: "id".to_owned(),
        secret: secret.to_owned(),
    };
    Bucket::open(&store.spec, keys, None).expect("a client")
}

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a time")
}

/// An attributed record of unknown size.
fn record(name: &str, key: &str) -> Record {
    Record {
        name: name.to_owned(),
        subject: Subject::Artifact(Identity {
            namespace: TENANT.to_owned(),
            strategy: StrategyKind {
                group: "strategy.backups.cozystack.io".to_owned(),
                kind: "MongoDB".to_owned(),
            },
            artifact_id: ArtifactId::At(Location {
                base_uri: base_uri(BUCKET),
                key: key.to_owned(),
            }),
        }),
        state: State::Attributed,
        reason: Reason::ReferencedByBackup,
        size: Size::UNKNOWN,
        snapshot: None,
        capabilities: None,
        backups: [(
            format!("uid-{name}"),
            BackupEntry {
                name: name.to_owned(),
                created_at: Some(at(1)),
                reported: None,
            },
        )]
        .into_iter()
        .collect::<References>(),
        application: Application::default().into(),
        job: None,
        namespace_uid: None,
        storage: None,
        shared_across_namespaces: false,
        written_off_by: None,
        times: Times {
            recorded_at: Some(at(1)),
            attributed_at: Some(at(1)),
            last_backup_at: Some(at(1)),
            ..Times::default()
        },
        listing: None,
    }
}

fn begin(server: &Server, ledger: &Ledger, second: i64) -> Listing {
    let scope = scope(&server.store()).expect("a scope");
    Listing::begin(ledger, scope, at(second))
}

/// Runs a complete listing and applies its changes.
async fn listing(server: &Server, ledger: &mut Ledger, second: i64) -> (Vec<Change>, BTreeMap<String, i64>) {
    let bucket = server.bucket();
    let mut walk = begin(server, ledger, second);
    while walk.read_page(&bucket).await.expect("a page") == PageOutcome::More {}
    let complete = walk.finish(at(second + 1));
    let changes = evaluate(ledger, &complete, at(second + 2));
    for change in &changes {
        ledger.apply(change);
    }
    let unaccounted = complete.unaccounted.iter();
    let unaccounted = unaccounted
        .map(|(namespace, sum)| (namespace.clone(), sum.bytes))
        .collect();
    (changes, unaccounted)
}

fn ledger(records: impl IntoIterator<Item = Record>) -> Ledger {
    Ledger::of(records)
}

#[tokio::test]
async fn unsized_artifacts_are_measured_and_other_data_is_unaccounted() {
    let server = Server::start().await;
    server.put("tenant-a/one.db", 100);
    // An artifact may be a directory of objects.
    server.put("tenant-a/two/part-1", 30);
    server.put("tenant-a/two/part-2", 12);
    server.put("tenant-a/left-behind", 5);
    server.put("tenant-b/by-hand", 6);
    server.put("at-the-top", 1);
    let mut ledger = ledger([record("one", "tenant-a/one.db"), record("two", "tenant-a/two")]);
    let (_, unaccounted) = listing(&server, &mut ledger, 100).await;
    assert_eq!(ledger.get("one").expect("there").size, Size::measured(100));
    assert_eq!(ledger.get("two").expect("there").size, Size::measured(42));
    assert_eq!(ledger.usage(TENANT).used_size(), 142);
    let expected = [("", 1), (TENANT, 5), ("tenant-b", 6)].map(|(name, bytes)| (name.to_owned(), bytes));
    assert_eq!(unaccounted, BTreeMap::from(expected));
    let (again, _) = listing(&server, &mut ledger, 200).await;
    assert_eq!(again, [], "unchanged records are not written");
}

#[tokio::test]
async fn pruned_artifact_is_released_after_two_listings() {
    let server = Server::start().await;
    server.put("tenant-a/one.db", 10);
    server.put("tenant-a/two.db", 100);
    let mut ledger = ledger([record("one", "tenant-a/one.db"), record("two", "tenant-a/two.db")]);
    listing(&server, &mut ledger, 100).await;
    server.prune("tenant-a/one.db");
    listing(&server, &mut ledger, 200).await;
    assert_eq!(ledger.get("one").expect("there").state, State::Attributed);
    assert_eq!(ledger.usage(TENANT).used_size(), 110);
    listing(&server, &mut ledger, 300).await;
    let record = ledger.get("one").expect("there");
    assert_eq!(
        (record.state, record.reason),
        (State::Released, Reason::NoLongerListed)
    );
    assert_eq!(ledger.usage(TENANT).used_size(), 100);
}

/// A bucket that fails after a number of pages.
struct FailingBucket<'a> {
    bucket: &'a Bucket,
    good: AtomicUsize,
}

impl Pages for FailingBucket<'_> {
    async fn page(&self, prefix: &str, token: Option<String>) -> Result<Page, RequestError> {
        let before = self
            .good
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |good| good.checked_sub(1));
        match before {
            Ok(_) => self.bucket.page(prefix, token).await,
            Err(_) => Err(HttpError::new(
                HttpErrorKind::Interrupted,
                std::io::Error::other("connection reset"),
            )
            .into()),
        }
    }
}

#[tokio::test]
async fn interrupted_listing_resumes_after_last_page() {
    let server = Server::start().await;
    // More than a page.
    for number in 0..1_500 {
        server.put(&format!("tenant-a/{number:05}"), 1);
    }
    server.put("tenant-a/last", 9);
    let before = ledger([record("first", "tenant-a/00000"), record("last", "tenant-a/last")]);
    let bucket = server.bucket();
    let failing = FailingBucket {
        bucket: &bucket,
        good: AtomicUsize::new(1),
    };
    let mut walk = begin(&server, &before, 100);
    assert_eq!(walk.read_page(&failing).await, Ok(PageOutcome::More));
    let halfway = walk.progress();
    assert_eq!(halfway.objects, 1_000);
    let error = walk.read_page(&failing).await.expect_err("the page fails");
    assert_eq!(error.reason, holdfast_core::reasons::Reason::OperationFailed);
    assert!(error.message.contains("connection reset"), "{error}");
    assert_eq!(walk.progress(), halfway, "a failed page is not counted");
    assert_eq!(walk.last_key.as_deref(), Some("tenant-a/00999"));
    // Resuming counts no object twice.
    assert_eq!(walk.read_page(&bucket).await, Ok(PageOutcome::End));
    let complete = walk.finish(at(101));
    assert_eq!((complete.all.objects, complete.all.bytes), (1_501, 1_509));
    assert_eq!(complete.found.len(), 2);
}

#[tokio::test]
async fn wrong_credentials_are_an_error_not_an_empty_bucket() {
    let server = Server::start().await;
    server.put("tenant-a/one.db", 10);
    let mut walk = begin(&server, &Ledger::default(), 100);
    let error = walk
        .read_page(&server.bucket_with_secret("hunter2"))
        .await
        .expect_err("wrong credentials");
    assert_eq!(error.reason, holdfast_core::reasons::Reason::OperationFailed);
    assert!(!error.message.contains("hunter2"), "{error}");
    assert_eq!(walk.progress().objects, 0);
}

#[tokio::test]
async fn keys_with_control_characters_are_listed_under_an_escaped_prefix() {
    let server = Server::start().await;
    for key in ["a b+&/Icon\r", "a b+&/tab\there", "other/x"] {
        server.put(key, 10);
    }
    let page = server.bucket().page("a b+&/", None).await.expect("a page");
    assert_eq!(page.objects.iter().map(|object| object.bytes).sum::<i64>(), 20);
}

#[tokio::test]
async fn transport_errors_name_their_cause() {
    use holdfast_runtime::{certs::Certs, leader::Leadership, server, tls};
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let material = tls::renew(None, &["127.0.0.1".to_owned()], Timestamp::now())
        .expect("certificates")
        .changed;
    let certs = Certs::default();
    certs.load(&material.expect("new")).expect("loaded");
    let listener = server::bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let store = store_at(&format!("https://{}", listener.local_addr().expect("an address")));
    let end = tokio_util::sync::CancellationToken::new();
    let served = server::serve_https(
        listener,
        certs.ready().await,
        axum::Router::new(),
        Leadership::always(),
        end,
    );
    let task = tokio::spawn(served);
    let bucket = bucket_with_secret(&store, "secret");
    let error = bucket
        .page("", None)
        .await
        .expect_err("an untrusted certificate")
        .to_string();
    assert!(
        error.contains("UnknownIssuer") && error.contains("spec.caBundle"),
        "{error}"
    );
    task.abort();

    let closed = bucket_with_secret(&store_at("https://127.0.0.1:1"), "secret");
    let error = closed
        .page("", None)
        .await
        .expect_err("a closed port")
        .to_string();
    assert!(
        error.contains("refused") && !error.contains("caBundle"),
        "{error}"
    );
}

#[tokio::test]
async fn missing_bucket_is_an_error() {
    let server = Server::start().await;
    std::fs::remove_dir_all(server.directory.path().join(BUCKET)).expect("removed");
    let mut walk = begin(&server, &Ledger::default(), 100);
    let error = walk
        .read_page(&server.bucket())
        .await
        .expect_err("nothing to list");
    assert_eq!(error.reason, holdfast_core::reasons::Reason::OperationFailed);
}

#[tokio::test]
async fn unsupported_versioning_request_is_unknown() {
    let server = Server::start().await;
    assert_eq!(server.bucket().is_versioned().await, None);
}

#[tokio::test]
async fn versioning_is_detected_and_denied_request_is_unknown() {
    let server = Scripted::start(0, |_| String::new()).await;
    let bucket = bucket_with_secret(&store_at(&server.endpoint), "secret");
    assert_eq!(bucket.is_versioned().await, Some(false));
    for (status, versioned) in [
        ("Enabled", Some(true)),
        ("Suspended", Some(true)),
        ("Dreaming", None),
    ] {
        server.with(|script| script.versions(Some(status)));
        assert_eq!(bucket.is_versioned().await, versioned, "{status}");
    }
    server.with(|script| script.forbid_versions());
    assert_eq!(bucket.is_versioned().await, None);
    server.with(|script| script.versioning = (200, "<html>Welcome</html>".to_owned()));
    assert_eq!(bucket.is_versioned().await, None);
}

/// Records the largest page size.
struct Counting<'a> {
    bucket: &'a Bucket,
    largest: AtomicUsize,
}

impl Pages for Counting<'_> {
    async fn page(&self, prefix: &str, token: Option<String>) -> Result<Page, RequestError> {
        let page = self.bucket.page(prefix, token).await?;
        self.largest.fetch_max(page.objects.len(), Ordering::Relaxed);
        Ok(page)
    }
}

/// Listing a bucket keeps state for each ledger record, namespace and page of results, but not for each object.
#[tokio::test]
#[ignore = "slow"]
async fn two_hundred_thousand_keys_are_listed_in_bounded_memory() {
    const KEYS: usize = 200_000;
    let key = |number: usize| format!("tenant-{}/control/nightly-{number:06}.db", number % 10);
    let server = Scripted::start(KEYS, key).await;
    let store = store_at(&server.endpoint);
    let bucket = bucket_with_secret(&store, "secret");
    let pages = Counting {
        bucket: &bucket,
        largest: AtomicUsize::new(0),
    };
    // Records all over the bucket: one in ten thousand keys.
    let records = (0..KEYS).step_by(10_000);
    let ledger = ledger(records.map(|number| record(&format!("r{number}"), &key(number))));
    let mut walk = Listing::begin(&ledger, scope(&store).expect("a scope"), at(100));
    // The length of the `Debug` output approximates memory use.
    let held = |walk: &Listing| format!("{walk:?}").len();
    let mut steps = 0;
    let mut first = 0;
    let mut peak = 0;
    loop {
        let step = walk.read_page(&pages).await.expect("a page");
        steps += 1;
        let requests = server.with(|script| script.pages);
        assert_eq!(
            requests, steps,
            "a page was requested before the previous page was processed"
        );
        peak = peak.max(held(&walk));
        if steps == 1 {
            first = peak;
        }
        if step == PageOutcome::End {
            break;
        }
    }
    assert_eq!(steps, KEYS / PAGE);
    assert_eq!(pages.largest.into_inner(), PAGE);
    let listed: usize = (0..KEYS).map(|number| key(number).len()).sum();
    // The listing keeps the last key of each page, to notice a server that repeats itself.
    let page_ends = steps * (key(0).len() + 8);
    assert!(
        peak < first + page_ends + 4_096 && peak * 100 < listed,
        "state size {first} after one page and {peak} at peak, for {listed} bytes of keys"
    );
    let complete = walk.finish(at(101));
    assert_eq!((complete.all.objects, complete.all.bytes), (200_000, 600_000));
    assert_eq!(complete.found.len(), 20);
    assert_eq!(complete.unaccounted.len(), 10);
    let unexplained: i64 = complete.unaccounted.values().map(|sum| sum.objects).sum();
    assert_eq!(unexplained, 200_000 - 20);
}

/// A misbehaving server that always returns the same page.
struct FixedPage(Page);

impl Pages for FixedPage {
    async fn page(&self, _: &str, _: Option<String>) -> Result<Page, RequestError> {
        Ok(self.0.clone())
    }
}

#[tokio::test]
async fn invalid_responses_fail_the_listing() {
    let server = Server::start().await;
    let mut store = server.store();
    store.spec.prefix = "tenant-a/".to_owned();
    let walk = || Listing::begin(&Ledger::default(), scope(&store).expect("a scope"), at(1));
    let page = |key: &str, next: Option<&str>| {
        FixedPage(Page {
            objects: vec![Object {
                key: key.to_owned(),
                bytes: 1,
                modified: at(0),
            }],
            next: next.map(str::to_owned),
        })
    };
    let mut looping = walk();
    let same = page("tenant-a/x", Some("t"));
    assert_eq!(looping.read_page(&same).await, Ok(PageOutcome::More));
    let error: ListingError = looping.read_page(&same).await.expect_err("a repeated token");
    assert!(error.message.contains("repeats a page"), "{error}");
    let error = walk()
        .read_page(&page("tenant-b/x", None))
        .await
        .expect_err("elsewhere");
    assert!(error.message.contains("spec.prefix"), "{error}");
    // The prefix's own directory marker is valid.
    assert_eq!(
        walk().read_page(&page("tenant-a", None)).await,
        Ok(PageOutcome::End)
    );
}

#[test]
fn invalid_endpoint_error_names_field() {
    for endpoint in ["s3.example.org", "ftp://x", "https://"] {
        let spec: BackupStoreSpec = serde_json::from_value(json!({
            "bucket": BUCKET, "endpoint": endpoint, "credentials": { "name": "keys" },
            "layout": { "path": "{namespace}/{artifact...}" },
        }))
        .expect("a spec");
        let keys = Credentials {
            id: String::new(),
            secret: String::new(),
        };
        let error = Bucket::open(&spec, keys, None).err().expect("refused");
        assert_eq!(error.reason, holdfast_core::reasons::Reason::InvalidSpec);
        assert!(error.message.contains("spec.endpoint"), "{error}");
    }
}

#[tokio::test]
async fn listing_never_deletes_records() {
    let server = Server::start().await;
    server.put("tenant-a/one.db", 10);
    let mut ledger = ledger([record("one", "tenant-a/one.db")]);
    let (changes, _) = listing(&server, &mut ledger, 100).await;
    assert!(!changes.is_empty());
    for change in changes {
        assert!(matches!(change, Change::Write(_)), "{change:?}");
    }
}
