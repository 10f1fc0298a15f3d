//! Tests the creation of a Restic repository on a server that does not implement `If-None-Match`.

use super::{bucket, class, serve};
use crate::conformance::{Fixture, back_up, password};
use crate::network::reverse_proxy;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine, Location};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const NOT_IMPLEMENTED: &str = "501 Not Implemented";
const CHECK_CONFIG: &str = "head /repository/config ";
const READ_CONFIG: &str = "get /repository/config ";
const OTHER_CONFIG: &str = "the config of another client";

/// A bucket that answers conditional writes with `status`. After the first one, `afterwards` can intercept the other
/// requests, as for [`reverse_proxy`].
fn rejecting_bucket(
    fixture: &Fixture,
    status: &'static str,
    afterwards: impl Fn(&str) -> Option<&'static str> + Clone + Send + 'static,
) -> Location {
    fs::create_dir(fixture.repository()).unwrap();
    let server = serve(fixture.repository().parent().unwrap());

    let has_rejected = Arc::new(AtomicBool::new(false));
    let proxy = reverse_proxy(server, move |request, _| {
        if request.contains("if-none-match:") {
            has_rejected.store(true, Ordering::SeqCst);
            Some(status)
        } else if has_rejected.load(Ordering::SeqCst) {
            afterwards(request)
        } else {
            None
        }
    });
    Location::S3(bucket(proxy, "repository", ""))
}

#[test]
fn repository_is_created_without_them() {
    let fixture = Fixture::new();
    let at = rejecting_bucket(&fixture, NOT_IMPLEMENTED, |_| None);

    let mut repository = Restic.initialize(&at, &password()).unwrap();
    back_up(&fixture, repository.as_mut(), &["one"]);

    let reopened = Restic.open(&at, &password()).unwrap();
    assert_eq!(reopened.list().unwrap().snapshots.len(), 1);
}

#[test]
fn another_error_does_not_lead_to_an_unconditional_write() {
    let fixture = Fixture::new();
    let at = rejecting_bucket(&fixture, "500 Internal Server Error", |_| None);

    assert!(Restic.initialize(&at, &password()).is_err());
    assert!(!fixture.repository().join("config").exists());
}

#[test]
fn config_is_not_written_unless_it_is_known_to_be_absent() {
    let fixture = Fixture::new();
    let at = rejecting_bucket(&fixture, NOT_IMPLEMENTED, |request| {
        request.starts_with(CHECK_CONFIG).then_some("403 Forbidden")
    });

    assert!(Restic.initialize(&at, &password()).is_err());
    assert!(!fixture.repository().join("config").exists());
}

#[test]
fn config_of_a_simultaneous_creation_is_noticed_and_kept() {
    for written_before in [CHECK_CONFIG, READ_CONFIG] {
        let fixture = Fixture::new();
        let config = fixture.repository().join("config");
        let at = rejecting_bucket(&fixture, NOT_IMPLEMENTED, move |request| {
            if request.starts_with(written_before) {
                fs::write(&config, OTHER_CONFIG).unwrap();
            }
            None
        });

        let (_, message) = class(Restic.initialize(&at, &password()));

        assert!(message.contains("at the same time"), "{message}");
        let stored = fs::read_to_string(fixture.repository().join("config")).unwrap();
        assert_eq!(stored, OTHER_CONFIG);
    }
}

#[test]
fn config_of_another_client_is_kept_if_the_condition_is_ignored() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.repository()).unwrap();
    let config = fixture.repository().join("config");
    let proxy = reverse_proxy(
        serve(fixture.repository().parent().unwrap()),
        move |request, _| {
            if request.starts_with("put /repository/keys/") {
                fs::write(&config, OTHER_CONFIG).unwrap();
            } else if request.contains("if-none-match:") {
                // The write then succeeds, as if it had no condition.
                fs::remove_file(&config).unwrap();
            }
            None
        },
    );

    let (_, message) = class(Restic.initialize(&Location::S3(bucket(proxy, "repository", "")), &password()));

    assert!(message.contains("at the same time"), "{message}");
    assert_eq!(
        fs::read(fixture.repository().join("config")).unwrap(),
        OTHER_CONFIG.as_bytes()
    );
}
