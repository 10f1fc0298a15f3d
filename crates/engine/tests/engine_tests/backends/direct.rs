//! Tests Holdfast's own reader and writer on Azure and Google Cloud.

use super::assert_fails;
use super::gateway::Fault;
use super::servers::Server;
use crate::conformance::{Fixture, back_up, password};
use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::kopia::Kopia;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine as _, ErrorClass, ProgressCounter, Repository, RestoreOptions, SnapshotInfo};
use std::fs;

/// Opens the repository as a mover does.
fn open(server: &Server) -> Box<dyn Repository> {
    let kopia = Kopia {
        connects_on_demand: true,
        ..server.kopia.clone()
    };
    kopia.open(&server.location("main"), &password()).unwrap()
}

/// Takes enough backups for several pages of indexes, and returns the last one.
fn fill(server: &Server, fixture: &Fixture) -> SnapshotInfo {
    let mut repository = open(server);
    let taken = ["one", "two", "three"].map(|uid| {
        fs::write(fixture.source().join("a"), uid).unwrap();
        back_up(fixture, repository.as_mut(), &[uid]).remove(0)
    });
    taken[2].clone()
}

fn assert_restores(server: &Server, snapshot: &SnapshotInfo) {
    let target = tempfile::tempdir().unwrap();
    let (options, progress) = (RestoreOptions::default(), ProgressCounter::default());
    let repository = open(server);
    let plan = repository.plan_restore(snapshot, target.path(), &options, &progress);
    plan.unwrap().execute().unwrap();
    assert_eq!(fs::read_to_string(target.path().join("a")).unwrap(), "three");
}

fn any_starts(requests: &[String], start: &str) -> bool {
    requests.iter().any(|request| request.starts_with(start))
}

fn create(server: &Server) {
    let at = server.location("main");
    server.kopia.initialize(&at, &password()).unwrap();
}

pub fn backups_and_restores_need_no_kopia(server: &mut Server) {
    let fixture = Fixture::new();
    create(server);
    let before = server.kopia_arguments();

    let snapshot = fill(server, &fixture);
    let written = server.gateway().take_requests();
    assert_restores(server, &snapshot);
    let read = server.gateway().take_requests();

    assert_eq!(server.kopia_arguments(), before);
    for blob in ["p", "q", "xn"] {
        assert!(
            any_starts(&written, &format!("PUT /backups/main/{blob}")),
            "{written:?}"
        );
        assert!(
            any_starts(&read, &format!("GET /backups/main/{blob}")),
            "{read:?}"
        );
    }
    let is_later_page =
        |request: &String| request.contains("&marker=") || request.contains("continuation-token=");
    assert!(read.iter().any(is_later_page), "{read:?}");

    // kopia reads the same repository with the config file that Holdfast writes.
    let mut repository = open(server);
    let snapshots = repository.list().unwrap().snapshots;
    assert_eq!(snapshots.len(), 3);
    assert_eq!(repository.verify(&snapshots, 100).unwrap(), []);
    let blobs = repository.as_kopia().unwrap().blobs().unwrap();
    assert!(!blobs.keys().any(|name| name.starts_with('s')), "{blobs:?}");
    assert!(!server.kopia_arguments()[before.len()..].contains("repository connect"));

    let rejected = Restic.open(&server.location("main"), &password());
    assert_fails(server, rejected, ErrorClass::Failed, "requires engine Kopia");
}

pub fn invalid_listing_leaves_the_restore_to_kopia(server: &mut Server) {
    create(server);
    let snapshot = fill(server, &Fixture::new());

    for fault in [
        Fault::PageWithoutEnd,
        Fault::CutPage,
        Fault::RepeatedPage,
        Fault::ForeignPage,
    ] {
        server.gateway().set_fault(Some(fault));
        server.gateway().take_requests();

        assert_restores(server, &snapshot);

        let requests = server.gateway().take_requests();
        assert!(any_starts(&requests, "GET /backups?"), "{fault:?}: {requests:?}");
        assert!(
            !any_starts(&requests, "GET /backups/main/xn"),
            "{fault:?}: {requests:?}"
        );
    }
}

pub fn failed_upload_has_its_class_and_no_secret(server: &mut Server) {
    let fixture = Fixture::new();
    create(server);

    for (fault, class, says) in [
        (Fault::RefusedUpload, ErrorClass::CredentialsRefused, "HTTP 403"),
        (Fault::UnansweredUpload, ErrorClass::Unreachable, "PUT"),
    ] {
        server.gateway().set_fault(Some(fault));
        let result = open(server).back_up(&[fixture.request("one")], &mut |_, _| {});
        server.assert_no_secret(&format!("{result:?}"));
        assert_fails(server, result, class, says);
    }
    assert_eq!(open(server).list().unwrap().snapshots, []);
}
