//! Tests that a real API server enforces the CRDs' validation rules, with messages that name the invalid
//! field.

use anyhow::{Context, Result};
use holdfast_api::crd::{Rule, rules};
use holdfast_api::unsupported::{self, Shape, Unsupported};
use holdfast_api::{conditions, manifest, names};
use holdfast_e2e::restores::restore;
use holdfast_e2e::scenario::{POLICY, Scenario, describe_condition};
use holdfast_e2e::{Lab, Poll, TIMEOUT, objects, until};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const NS: &str = "default";

fn cluster_repository() -> Value {
    let mut object = objects::repository(NS, "r", "claim", "secret", None);
    object["kind"] = json!("ClusterRepository");
    object["metadata"] = json!({ "name": "r" });
    object["spec"]["encryption"]["passwordSecretRef"]["namespace"] = json!(names::OPERATOR_NAMESPACE);
    object["spec"]["allowedNamespaces"] = json!({ "selector": { "matchLabels": { "a": "b" } } });
    object
}

/// Drops transition rules, which apply only to updates.
fn new(mut rules: Vec<Rule>) -> Vec<Rule> {
    rules.retain(|r| !r.rule.contains("oldSelf"));
    rules
}

/// A valid object of each kind, with the kind's unsupported fields and validation rules.
fn kinds() -> Vec<(Value, Vec<Unsupported>, Vec<Rule>)> {
    vec![
        (
            objects::repository(NS, "r", "claim", "secret", None),
            unsupported::REPOSITORY.to_vec(),
            new([rules::REPOSITORY, rules::NAMESPACED_REPOSITORY].concat()),
        ),
        (
            cluster_repository(),
            unsupported::REPOSITORY.to_vec(),
            new([rules::REPOSITORY, rules::CLUSTER_REPOSITORY].concat()),
        ),
        (
            objects::policy(NS, "p", "r", "claim", Some(3)),
            unsupported::POLICY.to_vec(),
            rules::POLICY.to_vec(),
        ),
        (
            objects::schedule(NS, "s", "p", false, None),
            unsupported::SCHEDULE.to_vec(),
            rules::SCHEDULE.to_vec(),
        ),
        (
            objects::snapshot(NS, "s", "p"),
            unsupported::SNAPSHOT.to_vec(),
            new(rules::SNAPSHOT.to_vec()),
        ),
        (
            a_restore(),
            unsupported::RESTORE.to_vec(),
            new(rules::RESTORE.to_vec()),
        ),
        (
            a_maintenance(),
            unsupported::MAINTENANCE.to_vec(),
            new(rules::MAINTENANCE.to_vec()),
        ),
        (
            objects::replication(
                NS,
                "r",
                json!({ "filesystem": { "volume": { "pvc": { "name": "copy" } } } }),
            ),
            unsupported::REPLICATION.to_vec(),
            rules::REPLICATION.to_vec(),
        ),
    ]
}

fn a_maintenance() -> Value {
    let times = json!({ "cron": "0 3 * * 0", "jitter": "1h" });
    json!({
        "apiVersion": names::API_VERSION, "kind": "Maintenance",
        "metadata": { "name": "m", "namespace": NS },
        "spec": {
            "repository": { "name": "r" },
            "schedule": { "quick": times, "full": times, "timezone": "Europe/Oslo" },
            "ownership": { "owner": "backup/r", "takeoverPolicy": "Force" },
        },
    })
}

fn a_restore() -> Value {
    let source = json!({ "snapshotRef": { "name": "s" } });
    restore(NS, "r", source, json!({ "pvcRef": { "name": "claim" } }))
}

/// An S3 backend with these fields and a Secret reference valid for `kind`.
fn bucket(kind: &str, fields: Value) -> Value {
    let mut secret = json!({ "name": "secret" });
    if kind == "ClusterRepository" {
        secret["namespace"] = json!(names::OPERATOR_NAMESPACE);
    }
    let mut s3 = json!({ "bucket": "b", "auth": { "secretRef": secret } });
    for (field, value) in fields.as_object().into_iter().flatten() {
        s3[field] = value.clone();
    }
    json!({ "s3": s3 })
}

/// `object` with `value` at `path`; `[]` is the first item.
fn with(object: &Value, path: &str, value: Value) -> Value {
    let mut object = object.clone();
    let mut node = &mut object;
    for part in path.split('.') {
        node = &mut node[part.trim_end_matches("[]")];
        if part.ends_with("[]") {
            if node.is_null() {
                *node = json!([{}]);
            }
            node = &mut node[0];
        }
    }
    *node = value;
    object
}

fn without(object: &Value, path: &str) -> Value {
    let (parent, field) = path.rsplit_once('.').expect("a path with a parent");
    let mut node = object;
    for part in parent.split('.') {
        node = &node[part];
    }
    let mut left = node.clone();
    left.as_object_mut().expect("an object").remove(field);
    with(object, parent, left)
}

fn sample(shape: Shape) -> Value {
    match shape {
        Shape::Object => json!({ "x": 1 }),
        Shape::Objects => json!([{ "x": 1 }]),
        Shape::Strings => json!(["x"]),
        Shape::String => json!("x"),
        Shape::Integer => json!(1),
        Shape::Boolean => json!(true),
    }
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn unsupported_fields_are_rejected_by_name() -> Result<()> {
    let lab = Lab::for_test().await?;
    let mut asked = 0;
    for (good, fields, _) in kinds() {
        let kind = good["kind"].clone();
        assert_eq!(
            lab.rejection(good.clone()).await?,
            None,
            "the good {kind} must be accepted"
        );
        for field in fields {
            let mut good = good.clone();
            for (name, backend) in invalid_backends() {
                for parent in ["backend", "destination"] {
                    if field.parent.starts_with(&format!("spec.{parent}.{name}.")) {
                        good["spec"][parent] = json!({ name: backend });
                    }
                }
            }
            if field.parent.starts_with("spec.destination.s3") {
                good["spec"]["destination"] = bucket("Repository", json!({}));
            }
            // CEL rules run only on objects that satisfy the schema.
            match field.parent {
                "spec.source.fromPolicy" => good["spec"]["source"] = json!({ "fromPolicy": { "name": "p" } }),
                "spec.target.pvc" => good["spec"]["target"] = json!({ "pvc": { "name": "c" } }),
                parent if field.field == "timezone" => {
                    good = with(&good, parent, json!({ "cron": "0 3 * * *" }))
                }
                parent if parent.starts_with("spec.repository") => {
                    good["spec"]["repository"] = json!({ "name": "r" });
                }
                _ => {}
            }
            let bad = with(&good, &field.path(), sample(field.shape));
            let reported = lab
                .rejection(bad)
                .await?
                .with_context(|| format!("{kind} {} was accepted", field.path()))?;
            assert!(
                reported.contains(&field.message()),
                "{kind} {}: {reported}",
                field.path()
            );
            asked += 1;
        }
    }
    assert!(asked > 80, "only {asked} fields were checked");
    Ok(())
}

/// The backends that require Kopia. Each satisfies the schema and violates the rules, if any, that all kinds share.
fn invalid_backends() -> Vec<(&'static str, Value)> {
    vec![
        (
            "azure",
            json!({ "storageAccount": "acct", "container": "c", "auth": {} }),
        ),
        ("gcs", json!({ "bucket": "b", "auth": {} })),
        ("sftp", json!({ "host": "nas", "username": "u", "path": "/a" })),
        (
            "webDav",
            json!({ "url": "https://u:p@nas/a", "auth": { "secretRef": { "name": "secret" } } }),
        ),
    ]
}

/// The same backend with other credentials.
fn with_secret(name: &str, mut backend: Value, secret: &Value) -> Value {
    backend["auth"] = json!({ "secretRef": secret });
    json!({ name: backend })
}

/// A violation of each rule: kind, path and value (`None` removes the field).
fn violations() -> Vec<(&'static str, &'static str, Option<Value>)> {
    let claim = || json!({ "pvc": { "name": "claim" } });
    let mut list = Vec::new();
    for kind in ["Repository", "ClusterRepository"] {
        list.extend([
            (
                kind,
                "spec.health",
                Some(json!({ "probe": { "interval": "29s" } })),
            ),
            (
                kind,
                "spec.catalog",
                Some(json!({ "periodicRefresh": true, "refreshInterval": "5s" })),
            ),
            (kind, "spec.catalog", Some(json!({ "refreshInterval": "5m" }))),
            (kind, "spec.deletionProtection.recoveryWindow", Some(json!("7d"))),
            (kind, "spec.create", Some(json!({ "encryption": "ROT13" }))),
            (kind, "spec.create", Some(json!({ "splitter": "AXE" }))),
            (kind, "spec.create", Some(json!({ "hash": "MD5" }))),
            (
                kind,
                "spec.create",
                Some(json!({ "ecc": { "algorithm": "PARITY", "overheadPercent": 5 } })),
            ),
            (
                kind,
                "spec.parameters",
                Some(json!({ "epoch": { "minDuration": "59m" } })),
            ),
(kind, "spec.parameters", Some(json!({ "blobRetention": { "governance": { "period": "1h" }, "compliance": { "period": "30d" } } }))),
            (kind, "spec.identityDefaults", Some(json!({ "cluster": "La.b" }))),
            (kind, "spec.backend.filesystem", None),
            (kind, "spec.backend.filesystem.volume.pvc", None),
        ]);
        for fields in [
            json!({ "auth": {} }),
            json!({ "endpoint": "https://s3.example.org/bucket" }),
            json!({ "prefix": "a/../b/" }),
            json!({ "tls": { "disableTls": true, "insecureSkipVerify": true } }),
        ] {
            list.push((kind, "spec.backend", Some(bucket(kind, fields))));
        }
        let mut kopia = match kind {
            "ClusterRepository" => cluster_repository(),
            _ => objects::repository(NS, "r", "claim", "secret", None),
        };
        kopia["spec"]["engine"] = json!("Kopia");
        let mut throttled = kopia["spec"].clone();
        throttled["engine"] = json!("Restic");
        throttled["moverDefaults"]["throttle"] = json!({ "uploadBytesPerSecond": 1000 });
        list.push((kind, "spec", Some(throttled)));
        let mut read_only = kopia["spec"].clone();
        read_only["mode"] = json!("ReadOnly");
        read_only["parameters"] = json!({ "epoch": { "minDuration": "6h" } });
        list.push((kind, "spec", Some(read_only)));
        kopia["spec"]["backend"] = bucket(kind, json!({ "pointInTime": "2026-01-01T00:00:00Z" }));
        kopia["spec"]["create"] = json!({ "enabled": true });
        list.push((kind, "spec", Some(kopia["spec"].clone())));
        let mut restic = kopia["spec"].clone();
        restic["engine"] = json!("Restic");
        let (name, backend) = invalid_backends().remove(0);
        restic["backend"] = with_secret(name, backend, &json!({ "name": "secret" }));
        list.push((kind, "spec", Some(restic)));
        for (name, backend) in invalid_backends() {
            if kind == "Repository" {
                let foreign = json!({ "name": "secret", "namespace": "x" });
                list.push((
                    kind,
                    "spec.backend",
                    Some(with_secret(name, backend.clone(), &foreign)),
                ));
            }
            // The case above has already violated the rule for the URL of a Repository.
            if backend["auth"] == json!({}) || (name == "webDav" && kind != "Repository") {
                list.push((kind, "spec.backend", Some(json!({ name: backend }))));
            }
        }
        // Only a ClusterRepository may name the Secret's namespace.
        if kind == "Repository" {
            list.push((kind, "spec.backend", Some(bucket("ClusterRepository", json!({})))));
        }
    }
    for (kind, place) in [
        ("Repository", "spec.moverDefaults"),
        ("ClusterRepository", "spec.moverDefaults"),
        ("SnapshotPolicy", "spec.mover"),
        ("Restore", "spec.mover"),
        ("Maintenance", "spec.mover"),
        ("Repository", "spec.maintenance.mover"),
        ("ClusterRepository", "spec.maintenance.mover"),
    ] {
        for settings in [
            json!({ "podLabels": { "job-name": "x" } }),
            json!({ "podAnnotations": { "batch.kubernetes.io/job-index": "1" } }),
            json!({ "cache": { "capacity": "large" } }),
        ] {
            list.push((kind, place, Some(settings)));
        }
    }
    for kind in ["Repository", "ClusterRepository"] {
        let every_night = json!({ "cron": "0 3 * * *", "jitter": "25h" });
        for maintenance in [
            json!({ "schedule": { "quick": { "cron": "0 3 * *" } } }),
            json!({ "schedule": { "full": { "cron": "0 3 * *" } } }),
            json!({ "schedule": { "quick": every_night } }),
            json!({ "schedule": { "full": every_night } }),
            json!({ "takeoverPolicy": "Force" }),
        ] {
            list.push((kind, "spec.maintenance", Some(maintenance)));
        }
    }
    for kind in ["Repository", "ClusterRepository"] {
        list.push((kind, "spec.health.indexBlobWarnThreshold", Some(json!(5))));
        let server = json!({ "namespace": "x", "auth": { "generate": {}, "insecure": {} } });
        list.push((kind, "spec.server", Some(server)));
    }
    let tls = json!({ "disableTls": true, "insecureSkipVerify": true });
    for (path, value) in [
        ("spec.destination", json!({})),
        ("spec.destination.filesystem.volume", json!({})),
        (
            "spec.destination",
            bucket(
                "",
                json!({ "auth": {}, "endpoint": "a/b", "prefix": "/", "tls": tls }),
            ),
        ),
        (
            "spec.mover",
            json!({ "podLabels": { "job-name": "x" }, "podAnnotations": { "job-name": "x" } }),
        ),
        (
            "spec.sourceRef",
            json!({ "kind": "ClusterRepository", "name": "r", "namespace": "x" }),
        ),
        ("spec.schedule", json!({ "cron": "0 3 * *", "jitter": "25h" })),
    ] {
        list.push(("RepositoryReplication", path, Some(value)));
    }
    for (name, backend) in invalid_backends() {
        if backend["auth"] == json!({}) || name == "webDav" {
            list.push((
                "RepositoryReplication",
                "spec.destination",
                Some(json!({ name: backend })),
            ));
        }
    }
    let of_restore = |path, value| ("Restore", path, Some(value));
    list.extend([
        of_restore("spec.source.fromPolicy", json!({ "name": "p" })),
        of_restore("spec.target.populator", json!({})),
        of_restore("spec", json!({ "source": { "snapshotRef": { "name": "s" } }, "target": { "browse": { "tokenHash": "0".repeat(64) } }, "options": {} })),
        of_restore("spec", json!({ "source": { "snapshotRef": { "name": "s" } }, "target": { "populator": {} }, "dryRun": true })),
        of_restore(
            "spec.source",
            json!({ "identity": { "username": "u", "hostname": "h" } }),
        ),
        of_restore(
            "spec.repository",
            json!({ "kind": "ClusterRepository", "name": "r", "namespace": "x" }),
        ),
        of_restore(
            "spec.source",
            json!({ "identity": { "username": "u", "hostname": "h", "snapshotID": "k1", "offset": 1 } }),
        ),
        of_restore(
            "spec.options",
            json!({ "skipExisting": true, "overwriteFiles": true }),
        ),
        of_restore(
            "spec.options",
            json!({ "writeSparseFiles": true, "skipExisting": true }),
        ),
        of_restore("spec.options", json!({ "writeFilesAtomically": false })),
        of_restore("spec.options", json!({ "writeFilesAtomically": true, "writeSparseFiles": true })),
        of_restore("spec.options", json!({ "overwriteDirectories": true })),
        of_restore("spec.options", json!({ "overwriteSymlinks": true })),
        of_restore("spec.policy", json!({ "waitTimeout": "soon" })),
        of_restore(
            "spec.target",
            json!({ "pvc": { "name": "c", "capacity": "large" } }),
        ),
        of_restore(
            "spec.target",
            json!({ "pvc": { "name": "c", "accessModes": ["ReadOnlyMany"] } }),
        ),
    ]);
    list.extend([
        (
            "Repository",
            "spec.encryption.passwordSecretRef.namespace",
            Some(json!("elsewhere")),
        ),
        ("ClusterRepository", "spec.allowedNamespaces.selector", None),
        (
            "ClusterRepository",
            "spec.allowedNamespaces.selector.matchExpressions",
            Some(json!([{ "key": "tier", "operator": "Exists", "values": ["gold"] }])),
        ),
        (
            "Repository",
            "spec.scheduleDefaults",
            Some(json!({ "jitter": "25h" })),
        ),
        (
            "Repository",
            "spec.moverDefaults",
            Some(json!({ "securityContext": { "runAsUser": 0 } })),
        ),
        (
            "Repository",
            "spec.moverDefaults",
            Some(json!({ "podSecurityContext": { "fsGroup": 0 } })),
        ),
        (
            "ClusterRepository",
            "spec.moverDefaults",
            Some(json!({ "securityContext": { "runAsGroup": 0 } })),
        ),
        (
            "ClusterRepository",
            "spec.moverDefaults",
            Some(json!({ "podSecurityContext": { "supplementalGroups": [0] } })),
        ),
        (
            "SnapshotPolicy",
            "spec.mover",
            Some(json!({ "securityContext": { "runAsUser": -1 } })),
        ),
        (
            "SnapshotPolicy",
            "spec.mover",
            Some(json!({ "inheritSecurityContextFrom": {} })),
        ),
        (
            "Restore",
            "spec.mover",
            Some(json!({ "inheritSecurityContextFrom": {} })),
        ),
        (
            "Restore",
            "spec.mover",
            Some(json!({ "securityContext": { "runAsUser": -1 } })),
        ),
        (
            "ClusterRepository",
            "spec.scheduleDefaults",
            Some(json!({ "jitter": "soon" })),
        ),
        (
            "ClusterRepository",
            "spec.allowedNamespaces",
            Some(json!({ "all": false })),
        ),
        ("SnapshotPolicy", "spec.repository", None),
        (
            "SnapshotPolicy",
            "spec.repositories",
            Some(json!([{ "name": "r" }, { "name": "r" }])),
        ),
        (
            "SnapshotPolicy",
            "spec.repositories",
            Some(json!([{ "kind": "ClusterRepository", "name": "r", "namespace": "x" }])),
        ),
        (
            "SnapshotPolicy",
            "spec.hooks",
            Some(json!({ "beforeSnapshot": [{}], "afterSnapshot": [{}] })),
        ),
        (
            "SnapshotPolicy",
            "spec.hooks",
            Some(json!({
                "beforeSnapshot": [{ "workloadExec": { "podSelector": {}, "command": ["x"], "timeout": "99999h" } }],
                "afterSnapshot": [{ "workloadExec": { "podSelector": {}, "command": ["x"], "timeout": "6h1s" } }],
            })),
        ),
        (
            "SnapshotPolicy",
            "spec",
            Some(json!({
                "repositories": [{ "name": "a" }, { "name": "b" }], "hooks": {},
                "sources": Vec::from_iter((0..51).map(|n| json!({ "pvc": { "name": format!("v{n}") } }))),
            })),
        ),
        (
            "SnapshotPolicy",
            "spec.sources[].sourcePathOverride",
            Some(json!("data")),
        ),
        (
            "Repository",
            "spec.catalog.fallbackNamespace",
            Some(json!("other")),
        ),
        (
            "SnapshotPolicy",
            "spec.identity",
            Some(json!({ "username": "a@b" })),
        ),
        (
            "SnapshotPolicy",
            "spec.identity",
            Some(json!({ "hostname": "-a" })),
        ),
        (
            "SnapshotPolicy",
            "spec.credentialProjection",
            Some(json!({ "enabled": true })),
        ),
        (
            "SnapshotPolicy",
            "spec.repository",
            Some(json!({ "kind": "ClusterRepository", "name": "r", "namespace": "x" })),
        ),
        (
            "SnapshotPolicy",
            "spec.compression",
            Some(json!({ "compressor": "zip" })),
        ),
        (
            "SnapshotPolicy",
            "spec.compression",
            Some(json!({ "neverCompress": ["jpg"] })),
        ),
        (
            "SnapshotPolicy",
            "spec.files",
            Some(json!({ "ignoreRules": ["!kept"] })),
        ),
        ("SnapshotPolicy", "spec.sources", Some(json!([claim(), claim()]))),
        ("SnapshotPolicy", "spec.staging", Some(json!({}))),
        ("SnapshotPolicy", "spec.groupBy", Some(json!("Namespace"))),
        (
            "SnapshotPolicy",
            "spec.sources[].sourcePathStrategy",
            Some(json!("PvcNamespacedName")),
        ),
        ("SnapshotPolicy", "spec.sources", Some(json!([{}]))),
        (
            "SnapshotPolicy",
            "spec.sources",
            Some(json!([
                { "pvcSelector": { "namespaceSelector": { "matchNames": ["a", "b"] } }, "sourcePathOverride": "/data" },
                {
                    "pvcSelector": { "labelSelector": { "matchExpressions": [{ "key": "tier", "operator": "In" }] } },
                    "sourcePathStrategy": "PvcNamespacedName",
                },
            ])),
        ),
        ("SnapshotPolicy", "spec.sources[].readOnly", Some(json!(false))),
        (
            "SnapshotPolicy",
            "spec.errorHandling",
            Some(json!({ "failFast": false })),
        ),
        (
            "SnapshotPolicy",
            "spec.retention",
            Some(json!({ "keepLatest": 0, "keepAnnual": 0 })),
        ),
        ("SnapshotSchedule", "spec.policyRef", None),
        (
            "SnapshotSchedule",
            "spec",
            Some(json!({
                "policySelector": { "matchExpressions": [{ "key": "tier", "operator": "In" }] },
                "schedule": { "cron": "0 3 * * *" },
            })),
        ),
        ("SnapshotSchedule", "spec.schedule.cron", Some(json!("0 3 * *"))),
        ("SnapshotSchedule", "spec.schedule.jitter", Some(json!("25h"))),
        ("Snapshot", "spec.tags", Some(json!({ "a:b": "c" }))),
        (
            "Maintenance",
            "spec.repository",
            Some(json!({ "kind": "ClusterRepository", "name": "r", "namespace": "x" })),
        ),
        ("Maintenance", "spec.schedule.quick.cron", Some(json!("0 3 * *"))),
        ("Maintenance", "spec.schedule.full.cron", Some(json!("0 3 * *"))),
        ("Maintenance", "spec.schedule.quick.jitter", Some(json!("25h"))),
        ("Maintenance", "spec.schedule.full.jitter", Some(json!("25h"))),
        ("Maintenance", "spec.ownership.owner", Some(json!("me"))),
        (
            "Maintenance",
            "spec.mover",
            Some(json!({ "securityContext": { "runAsUser": 0 } })),
        ),
        (
            "Maintenance",
            "spec.mover",
            Some(json!({ "podSecurityContext": { "fsGroup": 0 } })),
        ),
    ]);
    list
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn every_rule_is_enforced_with_its_message() -> Result<()> {
    let lab = Lab::for_test().await?;
    for (mut good, _, rules) in kinds() {
        // Some violations are fields that only Kopia supports.
        if let Some(engine) = good["spec"].get_mut("engine") {
            *engine = json!("Restic");
        }
        let kind = good["kind"].as_str().unwrap_or_default().to_owned();
        let mut unbroken: BTreeSet<&str> = rules.iter().map(|r| r.message).collect();
        for (_, path, value) in violations().into_iter().filter(|(of, ..)| *of == kind) {
            let bad = match value {
                Some(value) => with(&good, path, value),
                None => without(&good, path),
            };
            let reported = lab
                .rejection(bad)
                .await?
                .with_context(|| format!("{kind} {path} was accepted"))?;
            let hit: Vec<&str> = unbroken
                .iter()
                .copied()
                .filter(|m| reported.contains(*m))
                .collect();
            assert!(
                !hit.is_empty(),
                "{kind} {path} was rejected by no rule of its own: {reported}"
            );
            for message in hit {
                unbroken.remove(message);
            }
        }
        assert_eq!(
            unbroken,
            BTreeSet::new(),
            "{kind}: rules that no test case violates"
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn out_of_range_values_are_rejected() -> Result<()> {
    let lab = Lab::for_test().await?;
    let repository = objects::repository(NS, "r", "claim", "secret", None);
    let policy = objects::policy(NS, "p", "r", "claim", Some(3));
    let schedule = objects::schedule(NS, "s", "p", false, None);
    let snapshot = objects::snapshot(NS, "s", "p");
    // Without an engine it is Kopia.
    let reported = lab.rejection(without(&repository, "spec.engine")).await?;
    assert!(reported.is_none(), "{reported:?}");
    // An unknown backend is pruned, which leaves none.
    let reported = lab
        .rejection(with(
            &repository,
            "spec.backend",
            json!({ "ftp": { "host": "h" } }),
        ))
        .await?;
    assert!(
        reported
            .context("accepted")?
            .contains("spec.backend needs exactly one of")
    );
    for (good, path, value) in [
        (&repository, "spec.deletionProtection.threshold", json!(-1)),
        (&repository, "spec.deletionProtection.recoveryWindow", json!(7)),
        (&schedule, "spec.failedJobsHistoryLimit", json!(-1)),
        (&repository, "spec.engine", json!("Borg")),
        (&repository, "spec.onNamespaceDelete", json!("Maybe")),
        (&repository, "spec.backend.filesystem.path", json!("relative")),
        (
            &repository,
            "spec.backend.filesystem.volume",
            json!({ "pvc": { "name": "claim" }, "nfs": { "server": "nas", "path": "/tank" } }),
        ),
        (
            &repository,
            "spec.backend.filesystem.volume",
            json!({ "nfs": { "server": "nas", "path": "relative" } }),
        ),
        (&policy, "spec.retention.keepDaily", json!(-1)),
        (
            &policy,
            "spec.retention",
            json!({ "keepLatest": 0, "keepAnnual": 0 }),
        ),
        (&policy, "spec.defaultDeletionPolicy", json!("Shred")),
        (&schedule, "spec.schedule.startingDeadlineSeconds", json!(-5)),
        (&schedule, "spec.deletion.onScheduleDelete", json!("Orphan")),
        (&snapshot, "spec.deletionPolicy", json!("Shred")),
        (&snapshot, "spec.failurePolicy.backoffLimit", json!(-1)),
    ] {
        let reported = lab.rejection(with(good, path, value.clone())).await?;
        let reported = reported.with_context(|| format!("{path}: {value} was accepted"))?;
        assert!(reported.contains(path), "{path}: {reported}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn references_must_be_names_and_input_is_bounded() -> Result<()> {
    let lab = Lab::for_test().await?;
    let repository = cluster_repository();
    let policy = objects::policy(NS, "p", "r", "claim", Some(3));
    let snapshot = objects::snapshot(NS, "s", "p");
    let source = json!({ "fromPolicy": { "name": "p" } });
    let restore = restore(NS, "r", source, json!({ "pvc": { "name": "claim" } }));
    let long = "a".repeat(5000);
    for (object, path, valid, invalid) in [
        (&restore, "spec.source.fromPolicy.namespace", "shop", "x;$(id)"),
        (&restore, "spec.source.fromPolicy.name", "a.b", "../secrets/a"),
        (&restore, "spec.target.pvc.name", "data-0", "--all"),
        (&restore, "spec.target.pvc.storageClassName", "", "`id`"),
        (&snapshot, "spec.policyRef.name", "p", "p\n"),
        (&policy, "spec.repository.name", "r", "r?watch=1"),
        (&policy, "spec.volumeSnapshotClassName", "csi", "a b"),
        (
            &policy,
            "spec.mover.inheritSecurityContextFrom.pvcConsumer.container",
            "db",
            "a.b",
        ),
        (
            &repository,
            "spec.encryption.passwordSecretRef.key",
            "A_b.c",
            "../a",
        ),
        (&repository, "spec.catalog.fallbackNamespace", "shop", "Shop"),
        (&policy, "spec.mover.podAnnotations.note", "any text", &long),
        (&policy, "spec.mover.nodeSelector.disk", "fast", &long[..64]),
    ] {
        assert_eq!(lab.rejection(with(object, path, json!(valid))).await?, None);
        let reported = lab.rejection(with(object, path, json!(invalid))).await?;
        let reported = reported.with_context(|| format!("{path}: {invalid} was accepted"))?;
        assert!(reported.contains(path), "{path}: {reported}");
    }
    let labels = Value::from_iter((0..65).map(|n| (format!("label-{n}"), "a")));
    for (path, value) in [
        ("spec.mover.nodeSelector", labels),
        (
            "spec.mover.securityContext.capabilities.drop",
            json!(vec!["ALL"; 65]),
        ),
    ] {
        let reported = lab.rejection(with(&policy, path, value)).await?.context(path)?;
        assert!(reported.contains(&format!("{path}: Too many")), "{reported}");
    }
    Ok(())
}

/// `docs/reference/manifests.md` shows the same messages.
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

#[tokio::test]
#[ignore = "needs cluster"]
async fn invalid_schedule_is_stalled() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "bad-cron", None).await?;
    let ns = &scenario.namespace;
    for (name, field, value) in [
        ("minute", "cron", "61 * * * *"),
        ("never", "cron", "0 0 30 2 *"),
        ("zone", "timezone", "Europe/Atlantis"),
    ] {
        let good = objects::schedule(ns, name, POLICY, false, None);
        lab.create(with(&good, &format!("spec.schedule.{field}"), json!(value)))
            .await?;
        let api: kube::Api<holdfast_api::SnapshotSchedule> = lab.api(ns);
        let reported = until(&format!("schedule {name} to be Stalled"), TIMEOUT, || async {
            let status = api.get(name).await?.status.unwrap_or_default();
            let condition = conditions::get(&status.conditions, conditions::STALLED).cloned();
            Ok(match condition.filter(|c| c.status == "True") {
                Some(condition) => Poll::Ready(condition),
                None => Poll::Pending(describe_condition(&status.conditions, conditions::READY)),
            })
        })
        .await?;
        assert_eq!(reported.reason, "InvalidSchedule");
        assert!(
            reported.message.contains(&format!("spec.schedule.{field}")),
            "{}",
            reported.message
        );
    }
    assert!(
        scenario.snapshots().await?.is_empty(),
        "an invalid schedule created a Snapshot"
    );
    scenario.end().await
}
