//! S3 behind a reverse proxy.

use super::{bucket, serve};
use crate::conformance::{Fixture, back_up, password};
use crate::network::{limit_bodies, reverse_proxy};
use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::kopia::Kopia;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine, Location};
use std::fs::{self, File};
use std::io::{self, Read as _};

fn body_limit_is_reported(engine: &dyn Engine) {
    let fixture = Fixture::new();
    fs::create_dir_all(fixture.repository()).unwrap();
    let proxy = limit_bodies(serve(fixture.repository().parent().unwrap()));
    let mut bucket = bucket(proxy, "repository", "");
    // A central mover must be able to resolve names in its sandbox.
    bucket.access.endpoint = Some(format!("localhost:{}", proxy.port()));
    let mut repository = engine.initialize(&Location::S3(bucket), &password()).unwrap();
    back_up(&fixture, repository.as_mut(), &["small"]);
    let mut random = File::open("/dev/urandom").unwrap().take(2 << 20);
    io::copy(
        &mut random,
        &mut File::create(fixture.source().join("large")).unwrap(),
    )
    .unwrap();
    let error = repository
        .back_up(&[fixture.request("large")], &mut |_, _| {})
        .unwrap_err();
    assert!(
        error.plain().is_some_and(|text| text.contains("HTTP 413")),
        "{error:?}"
    );
    assert!(!error.to_string().contains("html>"), "{error}");
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_reports_the_body_limit() {
    body_limit_is_reported(&Kopia {
        central: true,
        ..Kopia::default()
    });
}

#[test]
fn restic_reports_the_body_limit() {
    body_limit_is_reported(&Restic);
}

/// AWS requires a signed checksum if the bucket has a default retention period. NetApp ONTAP lacks `DeleteObjects`.
#[test]
fn restic_works_with_required_checksums_and_without_bulk_deletion() {
    let fixture = Fixture::new();
    fs::create_dir_all(fixture.repository()).unwrap();
    let proxy = reverse_proxy(serve(fixture.repository().parent().unwrap()), |request, _| {
        let has_checksum =
            request.contains("\ncontent-md5: ") && request.contains("signedheaders=content-md5;");
        if request.starts_with("put ") && !has_checksum {
            return Some("400 Bad Request");
        }
        request.starts_with("post ").then_some("405 Method Not Allowed")
    });
    let at = Location::S3(bucket(proxy, "repository", ""));

    let mut repository = Restic.initialize(&at, &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["one"]);
    repository.delete(&[taken[0].id.clone()]).unwrap();

    assert_eq!(repository.list().unwrap().snapshots, []);
    drop(repository);
    let locks = fs::read_dir(fixture.repository().join("locks"));
    assert_eq!(locks.into_iter().flatten().count(), 0);
}
