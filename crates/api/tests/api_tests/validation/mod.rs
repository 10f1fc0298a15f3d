//! Tests the operator's validation of specs, which evaluates the CRDs' rules in process.

mod cases;

use holdfast_api::backend::Backend;
use holdfast_api::repository::Engine;
use holdfast_api::validate::{Violation, snapshot};
use holdfast_api::{RepositorySpec, manifest};
use serde_json::json;

#[test]
fn every_rule_is_enforced_with_its_message() {
    let mut answers = Vec::new();
    for case in cases::all(cases::Validator::Operator) {
        let answer = match manifest::violations(&case.object) {
            Ok(violations) if violations.is_empty() => None,
            Ok(violations) => Some(violations.iter().map(Violation::to_string).collect()),
            Err(error) => Some(error.to_string()),
        };
        answers.push((case, answer));
    }
    cases::assert_answers(&answers);
}

#[test]
fn engine_and_ca_bundle_key_have_defaults() {
    let s3 = json!({ "bucket": "b", "tls": { "caBundleRef": { "configMapName": "ca" } }, "auth": { "secretRef": { "name": "keys" } } });
    let spec = json!({ "backend": { "s3": s3 }, "encryption": { "passwordSecretRef": { "name": "s" } } });
    let spec: RepositorySpec = serde_json::from_value(spec).unwrap();
    assert_eq!(spec.engine, Engine::Kopia);
    assert_eq!(spec.backend.storage().ca_bundle().unwrap().key, "ca.crt");
}

#[test]
fn unknown_deletion_policy_does_not_stop_backups() {
    let spec = json!({ "deletionPolicy": "Shred", "onScheduleDelete": "Shred" });
    assert_eq!(snapshot(&serde_json::from_value(spec).unwrap(), None), []);
}

#[test]
fn remote_directories_overlap_only_at_a_slash_on_the_same_server() {
    let sftp = |port: u16, username: &str, path: &str| -> Backend {
        let auth = json!({ "secretRef": { "name": "keys" } });
        let backend = json!({ "sftp": { "host": "nas", "port": port, "username": username, "path": path, "auth": auth } });
        serde_json::from_value(backend).expect("decodes")
    };
    let first = sftp(22, "u", "/backups/a/");
    for (other, expected) in [
        (sftp(22, "u", "/backups/a"), true),
        (sftp(22, "u", "/backups/a/b"), true),
        (sftp(22, "u", "/"), true),
        (sftp(22, "u", "/backups/ab"), false),
        (sftp(23, "u", "/backups/a"), false),
        (sftp(22, "v", "/backups/a"), false),
    ] {
        assert_eq!(first.storage().overlaps(other.storage()), expected, "{other:?}");
    }
}
