//! Tests the output parsers and the error classifier against recorded runs of the real kopia CLI. Every
//! recorded failure must have an expected class here.
#![allow(clippy::unwrap_used)]

use super::classify::{self, CommandPhase};
use super::command::Output;
use super::output::{self, Manifest, Status};
use crate::{ErrorClass, Listing};
use serde::Deserialize;

#[derive(Debug, Deserialize)]
struct Run {
    case: String,
    argv: Vec<String>,
    exit: i32,
    stdout: String,
    stderr: String,
}

impl Run {
    fn result(&self) -> Output {
        Output {
            success: self.exit == 0,
            stdout: self.stdout.clone().into_bytes(),
            stderr: self.stderr.clone(),
            truncated: false,
        }
    }
}

fn runs() -> Vec<Run> {
    serde_json::from_str(include_str!("../../tests/fixtures/kopia-transcripts.json")).unwrap()
}

fn run(case: &str) -> Run {
    runs().into_iter().find(|r| r.case == case).unwrap()
}

fn listing(case: &str) -> Listing {
    let run = run(case);
    output::listing("it failed", run.stdout.as_bytes(), &run.stderr).unwrap()
}

#[test]
fn classifies_every_recorded_failure() {
    use CommandPhase::{BackingUp, Connecting, Working};
    let expected = [
        (
            "connect to an empty location",
            Connecting,
            ErrorClass::NotInitialized,
        ),
        (
            "create over an existing repository",
            Connecting,
            ErrorClass::Failed,
        ),
        ("connect, wrong password", Connecting, ErrorClass::InvalidPassword),
        (
            "connect to a path that does not exist",
            Connecting,
            ErrorClass::Unreachable,
        ),
        (
            "snapshot of a path that does not exist",
            BackingUp,
            ErrorClass::SourceUnreadable,
        ),
        ("delete one absent id", Working, ErrorClass::Failed),
        (
            "delete a present, an absent and a present id in one call: the call fails",
            Working,
            ErrorClass::Failed,
        ),
    ];
    let failures: Vec<Run> = runs().into_iter().filter(|r| r.exit != 0).collect();
    assert_eq!(failures.len(), expected.len());
    for failure in failures {
        let (_, phase, class) = expected
            .iter()
            .find(|(case, _, _)| *case == failure.case)
            .unwrap();
        let error = classify::failed("it failed", *phase, &failure.result());
        assert_eq!(error.class(), *class, "{}", failure.case);
        assert!(error.to_string().starts_with("it failed: "), "{error}");
    }
}

/// Recorded against an S3 server that checks signatures. One case denies a single object.
#[test]
fn classifies_recorded_auth_errors() {
    let text = include_str!("../../tests/fixtures/kopia-refused-keys.json");
    let rejections: Vec<Run> = serde_json::from_str(text).unwrap();
    assert_eq!(rejections.len(), 8);
    for rejection in rejections {
        let phase = match rejection.argv[0].as_str() {
            "repository" => CommandPhase::Connecting,
            _ => CommandPhase::Working,
        };
        let error = classify::failed("it failed", phase, &rejection.result());
        assert_eq!(
            error.class(),
            ErrorClass::CredentialsRefused,
            "{}",
            rejection.case
        );
        assert!(
            error.to_string().contains("Check the backend's credentials"),
            "{error}"
        );
    }
}

/// Recorded against the servers of the `backends` stage. The GCS errors came from a stub, because the emulator checks
/// no credentials.
#[test]
fn classifies_and_summarizes_recorded_backend_errors() {
    #[derive(Deserialize)]
    struct Failure {
        case: String,
        class: String,
        /// The cause, which the message must keep.
        says: String,
        stderr: String,
    }
    let text = include_str!("../../tests/fixtures/kopia-backend-errors.json");
    let failures: Vec<Failure> = serde_json::from_str(text).unwrap();
    for Failure {
        case,
        class,
        says,
        stderr,
    } in failures
    {
        let result = Output {
            success: false,
            stdout: Vec::new(),
            stderr: super::command::redact_signatures(&stderr),
            truncated: false,
        };
        let error = classify::failed("it failed", CommandPhase::Connecting, &result);
        assert_eq!(format!("{:?}", error.class()), class, "{case}: {error}");
        let message = error.to_string();
        assert!(message.contains(&says), "{case}: {message}");
        assert!(
            !message.contains("<?xml") && !message.contains("ClientConfig"),
            "{case}: {message}"
        );
    }
}

#[test]
fn parses_recorded_listings() {
    let all = listing("list");
    assert_eq!((all.snapshots.len(), all.unreadable.len()), (5, 0));
    let first = all.find(&"2538cfac0f51c8f3e9eb2251cabb1bb8".into()).unwrap();
    assert_eq!(first.source.username, "wiki");
    assert_eq!(
        (first.source.hostname.as_str(), first.source.path.as_str()),
        ("apps", "/data")
    );
    assert_eq!(first.start.to_string(), "2026-11-30T05:22:11.159073471Z");
    assert_eq!(first.end.unwrap().to_string(), "2026-11-30T05:22:11.162016653Z");
    // A tag is split at the first colon.
    assert_eq!(first.tags["kopiur"], "config:wiki");
    let sizes = first.sizes.unwrap();
    assert_eq!(
        (sizes.size_bytes, sizes.files_new, sizes.files_unchanged),
        (200_006, 2, 0)
    );
    assert_eq!(sizes.bytes_new, None, "kopia does not record new bytes");
    assert_eq!(listing("list with incomplete"), all);
    assert_eq!(listing("list after").snapshots.len(), 3);
}

#[test]
fn failed_delete_removes_nothing() {
    assert_eq!(
        listing("list after the failed call: nothing was deleted"),
        listing("list after pin")
    );
}

#[test]
fn pinning_changes_id_but_not_source_or_start() {
    let before = listing("list");
    let after = listing("list after pin");
    let old = before.find(&"0cc49d1e7f5e7d437fbe3d326630bc08".into()).unwrap();
    let new = after.find(&"a1ba2cf5c9e4cf5846721b102ac32b08".into()).unwrap();
    assert!(!after.contains(&old.id));
    assert_eq!((&old.source, old.start), (&new.source, new.start));
    let pinned = |listing: &Listing| listing.snapshots.iter().filter(|s| s.pinned).count();
    assert_eq!((pinned(&before), pinned(&after)), (0, 1));
    assert!(new.pinned);
}

#[test]
fn parses_recorded_manifests_and_status() {
    let taken: Vec<Run> = runs()
        .into_iter()
        .filter(|r| r.argv[..2] == ["snapshot", "create"] && r.exit == 0)
        .collect();
    assert_eq!(taken.len(), 5);
    let listed = listing("list");
    for run in taken {
        let manifest: Manifest = output::parse("it failed", run.stdout.as_bytes()).unwrap();
        assert!(manifest.complete() && manifest.read_errors().is_none());
        let info = manifest.info();
        assert!(output::is_manifest_id(&info.id));
        assert_eq!(listed.find(&info.id).unwrap().start, info.start);
    }
    let status: Status = output::parse("it failed", run("status").stdout.as_bytes()).unwrap();
    assert_eq!(
        status.content_format.epoch_parameters.min_epoch_duration,
        86_400_000_000_000
    );
}

#[test]
fn default_policy_expires_snapshots() {
    let run = run("show global policy (a fresh repository)");
    assert!(!super::policy::keeps_all(run.stdout.as_bytes()));
}
