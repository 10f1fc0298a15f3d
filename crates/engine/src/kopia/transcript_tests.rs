//! Tests the error classifier against recorded runs of the real kopia CLI. Every
//! recorded failure must have an expected class here.
#![allow(clippy::unwrap_used)]

use super::classify::{self, CommandPhase};
use super::command::Output;
use crate::ErrorClass;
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

#[test]
fn classifies_every_recorded_failure() {
    use CommandPhase::{Connecting, Working};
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
        ("delete one absent id", Working, ErrorClass::Failed),
        (
            "delete a present, an absent and a present id in one call: the call fails",
            Working,
            ErrorClass::Failed,
        ),
    ];
    let is_failure = |run: &Run| run.exit != 0 && run.argv[..2] != ["snapshot", "create"];
    let failures: Vec<Run> = runs().into_iter().filter(is_failure).collect();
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
