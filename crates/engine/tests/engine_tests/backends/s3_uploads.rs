//! Tests the requests with which Holdfast's own writer uploads to S3.

use crate::conformance::{Fixture, back_up, password};
use crate::network::{listen, reverse_proxy};
use holdfast_engine::kopia::Kopia;
use holdfast_engine::{Bucket, Engine as _, Location, Password, Repository, S3Credentials};
use holdfast_testkit::{s3, tls};
use std::fs;
use std::io::{self, Read as _};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A new repository in a bucket.
struct Recorded {
    fixture: Fixture,
    at: Location,
    /// The head of each request, in lowercase.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Recorded {
    fn new(has_tls: bool) -> Self {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let fixture = Fixture::new();
        fs::create_dir(fixture.repository()).unwrap();
        let root = fixture.repository().parent().unwrap().to_owned();
        let server = listen(async move |listener| {
            let _ = s3::serve_with_errors(listener, &root, "key-id", "the secret", Arc::new(|_| None)).await;
        });

        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let plain = reverse_proxy(server, move |head, _| {
            log.lock().unwrap().push(head.to_owned());
            None
        });
        let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let ca = generated.cert.pem();
        let secure = listen(async move |listener| {
            let key = generated.signing_key.serialize_pem();
            let _ = tls::serve(listener, &generated.cert.pem(), &key, plain).await;
        });

        let endpoint = if has_tls { secure } else { plain };
        let access = serde_json::json!({ "name": "repository", "prefix": "a-", "endpoint": endpoint, "disableTls": !has_tls });
        let at = Location::S3(Bucket {
            access: serde_json::from_value(access).unwrap(),
            ca_bundle: has_tls.then_some(ca),
            keys: Some(S3Credentials {
                id: "key-id".to_owned(),
                secret: Password::new("the secret"),
                session: None,
            }),
        });
        crate::cli::kopia().initialize(&at, &password()).unwrap();
        Self {
            fixture,
            at,
            requests,
        }
    }

    fn open(&self, upload_limit: Option<u64>) -> Box<dyn Repository> {
        let mut kopia = Kopia {
            connects_on_demand: true,
            ..crate::cli::kopia()
        };
        kopia.throttle.upload = upload_limit;
        let repository = kopia.open(&self.at, &password()).unwrap();
        self.requests.lock().unwrap().clear();
        repository
    }

    /// The requests of Holdfast's own client for the blobs with this prefix, of which there must be some.
    fn requests(&self, method: &str, blob: &str) -> Vec<String> {
        let start = format!("{method} /repository/a-{blob}");
        let mut requests = self.requests.lock().unwrap().clone();
        requests.retain(|head| head.starts_with(&start) && head.contains("user-agent: object_store"));
        assert!(!requests.is_empty(), "{start}");
        requests
    }
}

#[test]
#[ignore = "needs kopia"]
fn first_matching_rule_sets_the_storage_class() {
    let bucket = Recorded::new(false);
    let config = r#"{"BlobOptions": [
        {"prefix": "p", "storageclass": "REDUCED_REDUNDANCY"}, {"prefix": "q"}, {"storageClass": "STANDARD"}
    ]}"#;
    fs::write(bucket.fixture.repository().join("a-.storageconfig"), config).unwrap();

    back_up(&bucket.fixture, bucket.open(None).as_mut(), &["one"]);

    for (blob, class) in [
        ("p", Some("reduced_redundancy")),
        ("q", None),
        ("x", Some("standard")),
    ] {
        for head in bucket.requests("put", blob) {
            let sent = head
                .lines()
                .find_map(|line| line.strip_prefix("x-amz-storage-class: "));
            assert_eq!(sent, class, "{head}");
        }
    }
    assert_eq!(bucket.requests("get", ".storageconfig").len(), 1);
}

#[test]
#[ignore = "needs kopia"]
fn body_has_a_signed_md5_and_a_sha256_only_without_tls() {
    for has_tls in [false, true] {
        let bucket = Recorded::new(has_tls);

        back_up(&bucket.fixture, bucket.open(None).as_mut(), &["one"]);

        for head in bucket.requests("put", "") {
            assert!(head.contains("signedheaders=content-md5;"), "{head}");
            assert!(head.contains("content-type: application/x-kopia"), "{head}");
            assert_eq!(head.contains("unsigned-payload"), has_tls, "{head}");
        }
        assert!(!bucket.requests("get", "").concat().contains("unsigned-payload"));
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn upload_limit_delays_a_backup() {
    const RATE: u64 = 100_000;
    const SECONDS: u64 = 5;
    let bucket = Recorded::new(false);
    let mut noise = fs::File::open("/dev/urandom").unwrap().take(SECONDS * RATE);
    let mut file = fs::File::create(bucket.fixture.source().join("noise")).unwrap();
    io::copy(&mut noise, &mut file).unwrap();
    let mut repository = bucket.open(Some(RATE));

    let started = Instant::now();
    back_up(&bucket.fixture, repository.as_mut(), &["one"]);

    assert!(started.elapsed() >= Duration::from_secs(SECONDS));
    assert_eq!(bucket.requests("put", "p").len(), 1);
}
