//! Tests S3 servers that ignore the query parameters that they do not know.

use super::{EMPTY_LISTING, bucket, class};
use crate::conformance::password;
use crate::fake::{FakeKopia, recorded, success};
use crate::network::http;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Effort, Engine, ErrorClass, Location, Repository};
use serde_json::{Value, json};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(300);

/// Opens a repository with `blobRetention` on a server that accepts every write, and gives this response to every read.
/// Also returns the writes.
fn open_with_locks(
    fake: &FakeKopia,
    status: u16,
    body: &'static str,
) -> (Box<dyn Repository>, Receiver<String>) {
    let (record, writes) = channel();
    let server = http(move |request| {
        if request.starts_with("PUT ") {
            record.send(request.to_owned()).unwrap();
            return (200, String::new());
        }
        (status, body.to_owned())
    });

    fake.responses("repository-set-parameters", &[success("")]);
    fake.responses("blob-list", &[success("[\n{\"id\":\"kopia.repository\"}\n]\n")]);
    let mut engine = fake.engine();
    engine.format.blob_retention = Some(("COMPLIANCE".to_owned(), 86_400));

    let at = Location::S3(bucket(server, "repository", ""));
    (engine.open(&at, &password()).unwrap(), writes)
}

#[test]
fn no_lock_is_written_until_the_bucket_shows_object_lock() {
    for (status, body) in [
        (200, EMPTY_LISTING),
        (200, ""),
        (200, "<ObjectLockConfiguration/>"),
        (403, "<Error><Code>AccessDenied</Code></Error>"),
        (
            404,
            "<Error><Code>ObjectLockConfigurationNotFoundError</Code></Error>",
        ),
    ] {
        let fake = FakeKopia::new();
        let (repository, writes) = open_with_locks(&fake, status, body);

        let applied = repository.apply_parameters();
        let extended = repository.extend_locks(TIMEOUT);

        assert_eq!(writes.try_recv().ok(), None, "{body}");
        assert!(fake.called("set-parameters").is_empty(), "{body}");
        for (_, message) in [class(applied), class(extended)] {
            assert!(
                message.contains("s3:GetBucketObjectLockConfiguration"),
                "{message}"
            );
        }
    }
}

#[test]
fn bucket_with_object_lock_is_locked() {
    let enabled =
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
    let fake = FakeKopia::new();
    let (repository, writes) = open_with_locks(&fake, 200, enabled);

    assert!(repository.extend_locks(TIMEOUT).unwrap().is_some());

    let write = writes.try_recv().unwrap();
    assert!(
        write.starts_with("PUT /repository/kopia.repository?retention="),
        "{write}"
    );
}

/// Extends the locks of 200 objects on a server that answers `error` to the requests that `fails` selects. Returns the
/// message, and the number of objects that were locked.
fn extend_with_errors(error: (u16, &'static str), fails: fn(&str) -> bool) -> (String, usize) {
    let enabled =
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
    let (record, writes) = channel();
    let server = http(move |request| {
        if fails(request) {
            return (error.0, format!("<Error><Code>{}</Code></Error>", error.1));
        }
        if request.starts_with("PUT ") {
            record.send(()).unwrap();
        }
        (200, enabled.to_owned())
    });
    let fake = FakeKopia::new();
    let blobs: Vec<_> = (0..200)
        .map(|number| format!("{{\"id\":\"p{number}\"}}"))
        .collect();
    fake.responses("blob-list", &[success(&format!("[\n{}\n]\n", blobs.join(",\n")))]);
    let mut engine = fake.engine();
    engine.format.blob_retention = Some(("COMPLIANCE".to_owned(), 86_400));
    let at = Location::S3(bucket(server, "repository", ""));

    let (_, message) = class(engine.open(&at, &password()).unwrap().extend_locks(TIMEOUT));
    (message, writes.try_iter().count())
}

#[test]
fn extension_continues_after_the_error_of_an_object() {
    let fails = |request: &str| request.starts_with("PUT /repository/p0?");

    let (message, locked) = extend_with_errors((403, "AccessDenied"), fails);

    assert_eq!(locked, 199);
    assert!(
        message.contains("1 of 200 objects failed, such as HTTP 403 AccessDenied for p0"),
        "{message}"
    );
}

#[test]
#[ignore = "slow"]
fn extension_stops_during_an_outage() {
    // The server would accept the last objects.
    let fails = |request: &str| request.contains("?retention") && !request.contains("/p199?");

    let (message, locked) = extend_with_errors((503, "SlowDown"), fails);

    assert_eq!(locked, 0);
    assert!(
        message.contains("200 of 200 objects failed, such as HTTP 503 SlowDown"),
        "{message}"
    );
}

#[test]
fn maintenance_that_extends_locks_needs_object_lock_too() {
    let fake = FakeKopia::new();
    let mut status: Value = serde_json::from_str(&recorded("status").stdout).unwrap();
    status["blobRetention"] =
        json!({ "retentionMode": "COMPLIANCE", "retentionPeriod": 86_400_000_000_000_u64 });
    let info = json!({ "owner": "holdfast@holdfast", "extendObjectLocks": true, "schedule": {} });
    fake.responses("repository-status", &[success(&status.to_string())]);
    fake.responses("maintenance-info", &[success(&info.to_string())]);
    fake.responses("blob-stats", &[recorded("blob stats")]);
    let (mut repository, _writes) = open_with_locks(&fake, 200, EMPTY_LISTING);

    let (_, message) = class(repository.reclaim(Effort::Full, None));

    assert!(fake.called("maintenance run").is_empty());
    assert!(message.contains("cannot use Object Lock"), "{message}");
}

#[test]
fn listing_that_ignores_a_parameter_is_an_error() {
    for (fields, cause) in [
        (
            "<IsTruncated>true</IsTruncated><NextMarker>a/b</NextMarker>",
            "truncated",
        ),
        (
            "<IsTruncated>true</IsTruncated><NextContinuationToken>a+b=</NextContinuationToken>",
            "repeats a page",
        ),
        (
            "<IsTruncated>false</IsTruncated><Contents><Key>other/keys</Key><Size>1</Size>\
             <LastModified>2020-01-01T00:00:00Z</LastModified></Contents>",
            "outside the requested prefix",
        ),
        ("", "not a listing"),
    ] {
        let server = http(move |_| (200, format!("<ListBucketResult>{fields}</ListBucketResult>")));

        let (class, message) =
            class(Restic.open(&Location::S3(bucket(server, "repository", "a/")), &password()));

        assert_eq!(class, ErrorClass::Unreachable, "{message}");
        assert!(message.contains(cause), "{message}");
    }
}
