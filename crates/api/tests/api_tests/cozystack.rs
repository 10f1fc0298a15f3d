//! Tests that Cozystack manifests, including unusual ones, deserialize without loss.

use holdfast_api::backups::{Backup, BackupClass, BackupJob, BackupPhase, JobPhase, Plan, RestoreJob};
use holdfast_api::strategies::{self, Altinity, CNPG, Etcd, FoundationDB, Job, MariaDB, MongoDB, Velero};
use holdfast_api::{crd, names};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

fn documents() -> Vec<(String, Value)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/cozystack");
    let mut files: Vec<_> = std::fs::read_dir(directory)
        .unwrap()
        .map(|e| e.unwrap().path())
        .collect();
    files.sort();
    let mut all = Vec::new();
    for file in files {
        let name = file.file_name().unwrap().to_string_lossy().into_owned();
        for text in std::fs::read_to_string(&file).unwrap().split("\n---\n") {
            all.push((name.clone(), serde_saphyr::from_str(text).unwrap()));
        }
    }
    all
}

/// Deserializes `value` and asserts that serializing it again loses no field.
fn round_trip<K: DeserializeOwned + Serialize>(value: &Value) -> K {
    let typed: K = serde_json::from_value(value.clone()).unwrap();
    let serialized = serde_json::to_value(&typed).unwrap();
    for part in ["spec", "status"] {
        assert_within(&value[part], &serialized[part], part);
    }
    typed
}

fn assert_within(expected: &Value, found: &Value, path: &str) {
    match (expected, found) {
        (Value::Object(expected), Value::Object(found)) => {
            for (key, value) in expected {
                let path = format!("{path}.{key}");
                let found = found.get(key).unwrap_or_else(|| panic!("{path} is lost"));
                assert_within(value, found, &path);
            }
        }
        (Value::Null, _) => {}
        (expected, found) => assert_eq!(expected, found, "{path}"),
    }
}

#[test]
fn every_fixture_round_trips() {
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for (file, value) in documents() {
        let version = value["apiVersion"].as_str().unwrap();
        let (group, _) = version.split_once('/').unwrap_or(("", version));
        let kind = value["kind"].as_str().unwrap();
        match (group, kind) {
            (names::BACKUPS_GROUP, "Plan") => drop(round_trip::<Plan>(&value)),
            (names::BACKUPS_GROUP, "BackupJob") => drop(round_trip::<BackupJob>(&value)),
            (names::BACKUPS_GROUP, "Backup") => drop(round_trip::<Backup>(&value)),
            (names::BACKUPS_GROUP, "BackupClass") => drop(round_trip::<BackupClass>(&value)),
            (names::BACKUPS_GROUP, "RestoreJob") => drop(round_trip::<RestoreJob>(&value)),
            (names::STRATEGY_GROUP, "Altinity") => drop(round_trip::<Altinity>(&value)),
            (names::STRATEGY_GROUP, "CNPG") => drop(round_trip::<CNPG>(&value)),
            (names::STRATEGY_GROUP, "Etcd") => drop(round_trip::<Etcd>(&value)),
            (names::STRATEGY_GROUP, "FoundationDB") => drop(round_trip::<FoundationDB>(&value)),
            (names::STRATEGY_GROUP, "Job") => drop(round_trip::<Job>(&value)),
            (names::STRATEGY_GROUP, "MariaDB") => drop(round_trip::<MariaDB>(&value)),
            (names::STRATEGY_GROUP, "MongoDB") => drop(round_trip::<MongoDB>(&value)),
            (names::STRATEGY_GROUP, "Velero") => drop(round_trip::<Velero>(&value)),
            ("apps.cozystack.io", _) | ("", "ResourceQuota") => continue,
            (group, kind) => panic!("{file}: unexpected kind {group} {kind}"),
        }
        *seen.entry(kind.to_owned()).or_default() += 1;
    }
    for (kind, _) in strategies::KINDS {
        assert!(seen.contains_key(kind), "no manifest of {kind}");
    }
    assert_eq!(seen["BackupJob"], 8);
    assert_eq!(seen["Backup"], 8);
    assert_eq!(seen["Plan"], 3);
    assert_eq!(seen["RestoreJob"], 4);
    assert_eq!(seen["BackupClass"], 2);
}

#[test]
fn missing_status_and_unknown_phases_deserialize() {
    let job = |status: Value| -> BackupJob {
        serde_json::from_value(serde_json::json!({
            "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "BackupJob", "metadata": { "name": "j" },
            "spec": { "applicationRef": { "kind": "K", "name": "n", "later": 1 }, "backupClassName": "c", "later": {} },
            "status": status,
        }))
        .unwrap()
    };
    let phase = |status| job(status).status.and_then(|status| status.phase);
    assert_eq!(job(Value::Null).status, None);
    assert_eq!(phase(serde_json::json!({})), None);
    assert_eq!(phase(serde_json::json!({ "phase": "" })), None);
    assert_eq!(phase(serde_json::json!({ "phase": null })), None);
    assert_eq!(
        phase(serde_json::json!({ "phase": "weird", "x": [] })),
        Some(JobPhase::Unknown)
    );
    for (text, expected) in [
        ("Pending", JobPhase::Pending),
        ("Running", JobPhase::Running),
        ("Succeeded", JobPhase::Succeeded),
        ("Failed", JobPhase::Failed),
    ] {
        assert_eq!(phase(serde_json::json!({ "phase": text })), Some(expected));
    }
    assert_eq!(
        job(Value::Null).spec.application_ref.application_group(),
        "apps.cozystack.io"
    );

    let backup: Backup = serde_json::from_value(serde_json::json!({
        "apiVersion": "backups.cozystack.io/v1alpha1", "kind": "Backup", "metadata": { "name": "b" },
        "spec": { "applicationRef": { "kind": "K", "name": "n" }, "strategyRef": { "kind": "S", "name": "s" } },
        "status": { "phase": "Odd", "artifact": { "uri": "s3://b/k", "sizeBytes": -7, "later": true } },
    }))
    .unwrap();
    let status = backup.status.unwrap();
    assert_eq!(status.phase, Some(BackupPhase::Unknown));
    assert_eq!(
        status.artifact.unwrap().size_bytes,
        Some(-7),
        "sizes are validated by the ledger, not when deserializing"
    );
}

#[test]
fn backup_class_selects_first_matching_strategy() {
    let (_, value) = documents()
        .into_iter()
        .find(|(_, value)| value["metadata"]["name"] == "acme-standard")
        .unwrap();
    let class: BackupClass = serde_json::from_value(value).unwrap();
    let app = |group: Option<&str>, kind: &str| holdfast_api::backups::TypedRef {
        api_group: group.map(str::to_owned),
        kind: kind.to_owned(),
        name: "x".to_owned(),
    };
    let kind = |app| class.spec.strategy_for(&app).map(|s| s.kind.clone());
    assert_eq!(kind(app(None, "Postgres")).as_deref(), Some("CNPG"));
    assert_eq!(
        kind(app(Some("apps.cozystack.io"), "NATS")).as_deref(),
        Some("Job")
    );
    assert_eq!(kind(app(Some("other.example"), "NATS")), None);
    assert_eq!(kind(app(None, "Tape")), None);
}

#[test]
fn only_backup_lacks_a_status_subresource() {
    for resource in crd::cozystack() {
        let has = resource.spec.versions[0].subresources.is_some();
        assert_eq!(
            has,
            resource.spec.names.kind != "Backup",
            "{}",
            resource.spec.names.kind
        );
    }
    for kind in ["Artifact", "BackupStore"] {
        let resource = crd::all()
            .into_iter()
            .find(|c| c.spec.names.kind == kind)
            .unwrap();
        assert!(resource.spec.versions[0].subresources.is_some(), "{kind}");
        assert_eq!(resource.spec.scope, "Cluster", "{kind}");
        assert_eq!(resource.spec.group, names::LEDGER_GROUP, "{kind}");
    }
    let plurals: Vec<String> = crd::cozystack()
        .into_iter()
        .filter(|c| c.spec.group == names::STRATEGY_GROUP)
        .map(|c| c.spec.names.plural)
        .collect();
    assert_eq!(plurals, strategies::KINDS.map(|(_, plural)| plural));
}

#[test]
fn crd_defaults_and_selectable_fields_are_valid() {
    // The API server requires selectable paths to start with a dot, and defaults to be enum members.
    fn walk(node: &Value, path: &str) {
        if let (Some(default), Some(allowed)) = (node.get("default"), node["enum"].as_array()) {
            assert!(
                allowed.contains(default),
                "{path}: {default} is none of {allowed:?}"
            );
        }
        for (name, child) in node["properties"].as_object().into_iter().flatten() {
            walk(child, &format!("{path}.{name}"));
            walk(&child["items"], &format!("{path}.{name}[]"));
        }
    }
    for resource in crd::all().iter().chain(&crd::cozystack()) {
        let value = serde_json::to_value(resource).unwrap();
        let version = &value["spec"]["versions"][0];
        walk(&version["schema"]["openAPIV3Schema"], &resource.spec.names.kind);
        for field in version["selectableFields"].as_array().into_iter().flatten() {
            assert!(field["jsonPath"].as_str().unwrap().starts_with('.'), "{field}");
        }
    }
}
