//! Tests the operator's validation of specs, which evaluates the CRDs' rules in process.

mod cases;

use holdfast_api::RepositorySpec;
use holdfast_api::backend::Backend;
use holdfast_api::mover::MoverDefaults;
use holdfast_api::repository::Engine;
use holdfast_api::validate::{self, Violation, snapshot};
use serde_json::{Value, from_value, json};

fn violations(object: &Value) -> serde_json::Result<Vec<Violation>> {
    let spec = object["spec"].clone();
    let namespace = object["metadata"]["namespace"].as_str();
    Ok(match object["kind"].as_str().unwrap() {
        "Repository" => validate::repository(&from_value(spec)?),
        "ClusterRepository" => validate::cluster_repository(&from_value(spec)?),
        "SnapshotPolicy" => validate::policy(&from_value(spec)?),
        "SnapshotSchedule" => validate::schedule(&from_value(spec)?, namespace),
        "Snapshot" => validate::snapshot(&from_value(spec)?, namespace),
        "Restore" => validate::restore(&from_value(spec)?, namespace),
        "Maintenance" => validate::maintenance(&from_value(spec)?),
        "RepositoryReplication" => validate::replication(&from_value(spec)?, namespace),
        kind => panic!("unknown kind {kind}"),
    })
}

#[test]
fn every_rule_is_enforced_with_its_message() {
    let mut answers = Vec::new();
    for case in cases::all(cases::Validator::Operator) {
        let answer = match violations(&case.object) {
            Ok(violations) if violations.is_empty() => None,
            Ok(violations) => Some(violations.iter().map(Violation::to_string).collect()),
            Err(error) => Some(error.to_string()),
        };
        answers.push((case, answer));
    }
    cases::assert_answers(&answers);
}

#[test]
fn manifest_is_rejected_if_the_api_server_or_the_operator_rejects_it() {
    let mut expected = std::collections::HashMap::<Value, bool>::new();
    for validator in [cases::Validator::ApiServer, cases::Validator::Operator] {
        for case in cases::all(validator) {
            *expected.entry(case.object).or_default() |= case.error.is_some();
        }
    }

    let mut problems = Vec::new();
    for (object, is_rejected) in expected {
        let answer = holdfast_api::manifest::violations(&object);
        if (answer != Ok(Vec::new())) != is_rejected {
            problems.push(format!("{}: {answer:?}", object["spec"]));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn cache_size_can_have_a_fraction() {
    let cache = json!({ "contentCacheSize": "1.5Gi", "metadataCacheSize": "2G" });
    let cache: holdfast_api::mover::MoverCache = from_value(cache).unwrap();
    assert_eq!(
        (cache.content_mib(), cache.metadata_mib()),
        (Some(1536), Some(1908))
    );
}

#[test]
fn cache_size_in_kopiurs_form_overrides_every_notation_and_inherits_the_capacity() {
    let settings = |cache: &Value| -> MoverDefaults { from_value(json!({ "cache": cache })).unwrap() };
    for (own, expected) in [
        (json!({ "size": "1.5Gi" }), 1536),
        (json!({ "size": "2097152" }), 2),
        (json!({ "percent": 25 }), 2560),
        (json!("64Mi"), 64),
    ] {
        for mut default in [
            json!({ "contentCacheSizeMb": 7 }),
            json!({ "contentCacheSize": { "percent": 1 } }),
            json!({ "contentCacheSize": { "size": "7Mi" } }),
        ] {
            default["capacity"] = json!("10Gi");
            let merged = settings(&json!({ "contentCacheSize": own })).over(&settings(&default));
            assert_eq!(
                merged.cache.unwrap().content_mib(),
                Some(expected),
                "{own} {default}"
            );
        }
    }
    let without_capacity = settings(&json!({ "metadataCacheSize": { "percent": 25 } }));
    assert_eq!(without_capacity.cache.unwrap().metadata_mib(), None);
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
