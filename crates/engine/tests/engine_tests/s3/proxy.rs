//! S3 behind a reverse proxy.

use super::{bucket, serve};
use crate::conformance::{Fixture, back_up, password};
use crate::network::limit_bodies;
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
