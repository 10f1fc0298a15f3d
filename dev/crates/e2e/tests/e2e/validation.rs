//! Tests that a real API server enforces the CRDs' validation rules, with messages that name the invalid
//! field.

#[path = "../../../../../crates/api/tests/api_tests/validation/cases.rs"]
mod cases;

use anyhow::Result;
use holdfast_api::manifest;
use holdfast_e2e::Lab;
use serde_json::{Value, json};

const NS: &str = "default";

#[tokio::test]
#[ignore = "needs cluster"]
async fn every_rule_is_enforced_with_its_message() -> Result<()> {
    let lab = Lab::for_test().await?;
    let mut answers = Vec::new();
    for case in cases::all(cases::Validator::ApiServer) {
        let answer = lab.rejection(case.object.clone()).await?;
        answers.push((case, answer));
    }
    cases::assert_answers(&answers);
    Ok(())
}

/// `kubectl holdfast doctor -f` shows the same messages.
#[tokio::test]
#[ignore = "needs cluster"]
async fn example_manifests_match_documented_validation() -> Result<()> {
    let lab = Lab::for_test().await?;
    let directory = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../crates/api/tests/fixtures/kopia"
    );
    let mut accepted = 0;
    let mut rejected = 0;
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        for document in std::fs::read_to_string(&path)?.split("\n---\n") {
            let mut object: Value = serde_saphyr::from_str(document)?;
            if !manifest::is_backup_resource(&object) {
                continue;
            }
            if object["metadata"]["namespace"].is_string() {
                // The manifest's own namespace does not exist here.
                object["metadata"]["namespace"] = json!(NS);
            }
            let foreseen = match manifest::violations(&object) {
                Ok(refusals) => refusals,
                Err(manifest::ManifestError::NoSuchKind(_)) => {
                    assert!(lab.rejection(object).await?.is_some(), "{}", path.display());
                    continue;
                }
                Err(other) => anyhow::bail!("{}: {other}", path.display()),
            };
            let reported = lab.rejection(object).await?;
            let Some(reported) = reported else {
                assert_eq!(foreseen, [], "{} was accepted", path.display());
                accepted += 1;
                continue;
            };
            assert!(
                !foreseen.is_empty(),
                "{} was rejected: {reported}",
                path.display()
            );
            for sentence in foreseen {
                assert!(
                    reported.contains(&sentence.0),
                    "{}: {sentence} is not in: {reported}",
                    path.display()
                );
            }
            rejected += 1;
        }
    }
    assert!(
        accepted + rejected >= 10,
        "{accepted} accepted, {rejected} rejected"
    );
    Ok(())
}
