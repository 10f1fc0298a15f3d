//! Tests that Kopia restores obey the settings of the connection: a proxy, a private CA and a download limit.

use super::{bucket, run_in_child, serve, serve_with_errors};
use crate::conformance::{Fixture, back_up, password};
use crate::{cli, network};
use holdfast_engine::kopia::Kopia;
use holdfast_engine::{Engine, Location, ProgressCounter, Repository, RestoreOptions, SnapshotInfo};
use holdfast_testkit::script;
use std::env;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::sync::{Arc, mpsc};

/// Connects, and then removes the engine's kopia, so that kopia cannot hide the failure of a direct read.
pub(super) fn open_for_direct_reads(mut engine: Kopia, at: &Location) -> Box<dyn Repository> {
    let directory = tempfile::tempdir().unwrap();
    let binary = directory.path().join("kopia");
    script::wrap(&binary, "", &cli::binary());

    engine.binary = Some(binary);
    engine.open(at, &password()).unwrap()
}

/// Restores the file `a` of the fixture.
pub(super) fn assert_restores(fixture: &Fixture, repository: &dyn Repository, snapshot: &SnapshotInfo) {
    let target = tempfile::tempdir().unwrap();
    let options = RestoreOptions {
        paths: vec!["a".to_owned()],
        ..RestoreOptions::default()
    };
    let plan = repository.plan_restore(snapshot, target.path(), &options, &ProgressCounter::default());
    plan.unwrap().execute().unwrap();

    let restored = fs::read(target.path().join("a")).unwrap();
    assert!(restored == fs::read(fixture.source().join("a")).unwrap());
}

#[test]
#[ignore = "needs kopia"]
fn restore_uses_the_proxy_and_the_private_ca() {
    /// Only the proxy can reach this host.
    const HOST: &str = "storage.test";
    /// Set in the child process.
    const CA_VARIABLE: &str = "HOLDFAST_TEST_CA";

    let fixture = Fixture::new();
    fs::create_dir(fixture.repository()).unwrap();
    let server = serve(fixture.repository().parent().unwrap());
    let Ok(ca) = env::var(CA_VARIABLE) else {
        let (proxy, ca) = network::impersonate(HOST, server);
        return run_in_child(&[("HTTPS_PROXY", proxy.as_str()), (CA_VARIABLE, ca.as_str())]);
    };

    for (prefix, other_hash) in [("direct/", None), ("through-kopia/", Some("BLAKE3-256"))] {
        let mut location = bucket(server, "repository", prefix);
        location.access.endpoint = Some(HOST.to_owned());
        location.access.disable_tls = false;
        location.ca_bundle = Some(ca.clone());
        let at = Location::S3(location);

        let mut engine = cli::kopia();
        engine.format.hash = other_hash.map(str::to_owned);
        let mut repository = engine.initialize(&at, &password()).unwrap();
        let snapshot = back_up(&fixture, repository.as_mut(), &["one"]).remove(0);

        if other_hash.is_none() {
            repository = open_for_direct_reads(engine, &at);
        }
        assert_restores(&fixture, repository.as_ref(), &snapshot);
    }
}

/// Returns the paths that an open connection requests to restore a file of one chunk, which has a little over 1 MiB.
fn requests_of_restore(download_limit: Option<u64>) -> Vec<String> {
    let fixture = Fixture::new();
    fs::create_dir(fixture.repository()).unwrap();
    let mut random = File::open("/dev/urandom").unwrap().take(1_100_000);
    let mut file = File::create(fixture.source().join("a")).unwrap();
    io::copy(&mut random, &mut file).unwrap();

    let (sender, requests) = mpsc::channel();
    let server = serve_with_errors(
        fixture.repository().parent().unwrap(),
        Arc::new(move |path| {
            let _ = sender.send(path.to_owned());
            None
        }),
    );
    let at = Location::S3(bucket(server, "repository", ""));

    let mut engine = cli::kopia();
    let mut repository = engine.initialize(&at, &password()).unwrap();
    let snapshot = back_up(&fixture, repository.as_mut(), &["one"]).remove(0);
    engine.throttle.download = download_limit;
    let repository = open_for_direct_reads(engine, &at);

    requests.try_iter().for_each(drop);
    assert_restores(&fixture, repository.as_ref(), &snapshot);
    requests.try_iter().collect()
}

#[test]
#[ignore = "needs kopia"]
fn download_limit_splits_the_requests_of_a_restore() {
    let requests = requests_of_restore(Some(1 << 20));

    let for_packs = requests.iter().filter(|path| path.starts_with("/repository/p"));
    assert_eq!(for_packs.count(), 2, "{requests:?}");
}

#[test]
#[ignore = "slow, needs kopia"]
fn restore_does_not_download_the_format_blob_again() {
    let requests = requests_of_restore(None);

    assert!(
        !requests.iter().any(|path| path.contains("kopia.repository")),
        "{requests:?}"
    );
}
