//! Tests in-process validation of specs against the CRD rules.

use holdfast_api::crd::rules;
use holdfast_api::repository::Engine;
use holdfast_api::unsupported::{self, Shape, Unsupported};
use holdfast_api::validate::{
    self, Violation, cluster_repository, maintenance, policy, repository, restore, schedule, snapshot,
};
use holdfast_api::{
    ClusterRepositorySpec, RepositorySpec, RestoreSpec, SnapshotPolicySpec, SnapshotScheduleSpec,
};
use serde_json::{Value, json};

/// Returns the spec `base` with `path` set to `value`.
fn with(base: &Value, path: &str, value: Value) -> Value {
    let mut object = base.clone();
    let mut node = &mut object;
    for part in path.split('.').skip(1) {
        let name = part.trim_end_matches("[]");
        let item = part.ends_with("[]");
        if node.get(name).is_none() || node[name].is_null() {
            node[name] = if item { json!([{}]) } else { json!({}) };
        }
        node = &mut node[name];
        if item {
            node = &mut node[0];
        }
    }
    *node = value;
    object
}

#[test]
fn identity_and_credential_projection_are_validated() {
    let errors = |spec: Value| -> Vec<String> {
        let spec: SnapshotPolicySpec = serde_json::from_value(spec).expect("decodes");
        policy(&spec).into_iter().map(|violation| violation.0).collect()
    };
    let base = json!({
        "repository": { "kind": "ClusterRepository", "name": "r" }, "sources": [{ "pvc": { "name": "c" } }],
        "credentialProjection": { "enabled": true }, "identity": { "username": "Ops Team", "hostname": "shop.lab" },
    });
    assert_eq!(errors(base.clone()), Vec::<String>::new());
    for (path, value, message) in [
        ("spec.identity.username", json!("a@b"), rules::USERNAME),
        ("spec.identity.hostname", json!("a\tb"), rules::HOSTNAME),
        ("spec.repository.kind", json!("Repository"), rules::PROJECTION),
    ] {
        assert_eq!(errors(with(&base, path, value)), [message]);
    }
    let repository = |defaults: Value| -> Vec<String> {
        let spec = json!({
            "backend": { "filesystem": { "volume": { "pvc": { "name": "c" } } } },
            "encryption": { "passwordSecretRef": { "name": "s" } }, "identityDefaults": defaults,
        });
        let spec: RepositorySpec = serde_json::from_value(spec).expect("decodes");
        validate::repository(&spec)
            .into_iter()
            .map(|violation| violation.0)
            .collect()
    };
    let good = json!({ "usernameExpr": "namespace + '-' + policyName", "hostnameExpr": "namespace" });
    assert_eq!(repository(good), Vec::<String>::new());
    // `cluster` is rejected if `hostnameExpr` is set and no expression uses the variable.
    for (username, hostname, is_used) in [
        (None, None, true),
        (Some("policyName"), None, true),
        (None, Some("namespace + '.' + cluster"), true),
        (Some("policyName + cluster"), Some("namespace"), true),
        (None, Some("namespace"), false),
        (Some("labels.cluster"), Some("'cluster'"), false),
    ] {
        let defaults = json!({ "usernameExpr": username, "hostnameExpr": hostname, "cluster": "lab" });
        let errors = repository(defaults.clone());
        let rejected = errors
            .iter()
            .any(|error| error.starts_with("spec.identityDefaults.cluster has no effect"));
        assert_eq!(
            (errors.len(), rejected),
            if is_used { (0, false) } else { (1, true) },
            "{errors:?}"
        );
        let cluster: ClusterRepositorySpec = serde_json::from_value(json!({
            "backend": { "filesystem": { "volume": { "pvc": { "name": "c" } } } },
            "encryption": { "passwordSecretRef": { "name": "s", "namespace": "n" } },
            "identityDefaults": defaults, "allowedNamespaces": { "list": ["a"] },
        }))
        .expect("decodes");
        assert_eq!(
            validate::cluster_repository(&cluster),
            [],
            "a ClusterRepository also uses cluster to map hostnames to namespaces"
        );
    }
    assert_eq!(repository(json!({ "cluster": "Lab.one" })), [rules::CLUSTER]);
    let bad = repository(json!({ "usernameExpr": "namespace +", "hostnameExpr": "host" }));
    assert!(
        bad[0].starts_with("spec.identityDefaults.hostnameExpr uses the unknown variable host"),
        "{bad:?}"
    );
    assert!(
        bad[1].starts_with("spec.identityDefaults.usernameExpr is not valid CEL"),
        "{bad:?}"
    );
}

fn check<T: serde::de::DeserializeOwned>(
    base: &Value,
    table: &[Unsupported],
    validate: impl Fn(&T) -> Vec<Violation>,
) {
    let good: T = serde_json::from_value(base.clone()).expect("valid");
    assert_eq!(validate(&good), vec![], "the base object must be accepted");
    for row in table {
        let mut base = base.clone();
        for (kind, backend) in kopia_only_backends() {
            if row.parent.starts_with(&format!("spec.backend.{kind}.")) {
                base["backend"] = json!({ kind: backend });
            }
        }
        if row.field == "timezone" {
            base = with(&base, row.parent, json!({ "cron": "0 3 * * *" }));
        }
        let value = match row.shape {
            Shape::Object => json!({ "x": 1 }),
            Shape::Objects => json!([{ "x": 1 }]),
            Shape::Strings => json!(["x"]),
            Shape::String => json!("x"),
            Shape::Integer => json!(1),
            Shape::Boolean => json!(true),
        };
        let bad: T = serde_json::from_value(with(&base, &row.path(), value)).expect("decodes");
        assert_eq!(validate(&bad), vec![Violation(row.message())], "{}", row.path());
    }
}

#[test]
fn every_unsupported_field_is_rejected_by_name() {
    let repo = json!({
        "engine": "Kopia",
        "backend": {"filesystem": {"path": "/", "volume": {"pvc": {"name": "repo"}}}},
        "encryption": {"passwordSecretRef": {"name": "s"}},
    });
    check(&repo, unsupported::REPOSITORY, repository);
    let mut cluster = repo;
    cluster["encryption"]["passwordSecretRef"]["namespace"] = json!("holdfast-system");
    cluster["allowedNamespaces"] = json!({"selector": {"matchLabels": {"a": "b"}}});
    check(&cluster, unsupported::REPOSITORY, cluster_repository);
    let p = json!({"repository": {"name": "r"}, "sources": [{"pvc": {"name": "data"}}]});
    check(&p, unsupported::POLICY, policy);
    let s = json!({"policyRef": {"name": "p"}, "schedule": {"cron": "0 * * * *"}});
    check(&s, unsupported::SCHEDULE, |s| schedule(s, None));
    check(&json!({"policyRef": {"name": "p"}}), unsupported::SNAPSHOT, |s| {
        snapshot(s, None)
    });
    let m = json!({ "repository": { "name": "r" } });
    check(&m, unsupported::MAINTENANCE, maintenance);
    for (base, other) in [
        (restore_from("snapshotRef", "pvcRef"), ["fromPolicy", "pvcRef"]),
        (restore_from("fromPolicy", "pvcRef"), ["snapshotRef", "pvcRef"]),
        (restore_from("identity", "populator"), ["Ref", "fromPolicy"]),
    ] {
        let rows = unsupported::RESTORE.iter().copied();
        let rows = rows.filter(|row| {
            let in_other = other.iter().any(|o| row.parent.contains(o));
            !in_other || row.parent == "spec.target.pvcRef" && base["target"]["pvcRef"].is_object()
        });
        let rows: Vec<Unsupported> = rows.collect();
        check(&base, &rows, |r| restore(r, None));
    }
}

/// A valid Restore spec.
fn restore_from(source: &str, target: &str) -> Value {
    let mut spec = match source {
        "snapshotRef" => json!({ "source": { "snapshotRef": { "name": "s" } } }),
        "fromPolicy" => json!({ "source": { "fromPolicy": { "name": "p" } } }),
        _ => json!({
            "source": { "identity": { "username": "p", "hostname": "n" } },
            "repository": { "name": "r" },
        }),
    };
    spec["target"] = match target {
        "pvc" => json!({ "pvc": { "name": "c" } }),
        "pvcRef" => json!({ "pvcRef": { "name": "c" } }),
        _ => json!({ "populator": {} }),
    };
    spec
}

#[test]
fn cross_namespace_references_are_rejected() {
    let errors = |kind: &str, spec: Value, own: Option<&str>| {
        let read = |spec| serde_json::from_value(spec).expect("decodes");
        let violations = match kind {
            "Snapshot" => snapshot(&read(spec), own),
            "SnapshotSchedule" => schedule(&serde_json::from_value(spec).expect("decodes"), own),
            _ => restore(&serde_json::from_value(spec).expect("decodes"), own),
        };
        violations.into_iter().map(|r| r.0).collect::<Vec<_>>()
    };
    let named = json!({ "name": "x", "namespace": "apps" });
    for (kind, spec, at) in [
        ("Snapshot", json!({ "policyRef": named }), "spec.policyRef"),
        (
            "SnapshotSchedule",
            json!({ "policyRef": named, "schedule": { "cron": "0 3 * * *" } }),
            "spec.policyRef",
        ),
        (
            "Restore",
            json!({ "source": { "fromPolicy": { "name": "x" } }, "target": { "pvcRef": named } }),
            "spec.target.pvcRef",
        ),
    ] {
        assert_eq!(errors(kind, spec.clone(), Some("apps")), [""; 0], "{at}");
        assert_eq!(errors(kind, spec.clone(), None), [""; 0], "{at}");
        let rejected = errors(kind, spec, Some("shop"));
        assert!(
            rejected[0].starts_with(&format!("{at}.namespace is apps")),
            "{rejected:?}"
        );
    }
}

#[test]
fn unknown_engine_is_rejected() {
    let mut spec: RepositorySpec = serde_json::from_value(json!({
        "backend": {"filesystem": {"volume": {"pvc": {"name": "repo"}}}},
        "encryption": {"passwordSecretRef": {"name": "s"}},
    }))
    .expect("valid");
    assert_eq!(spec.engine, Engine::Kopia, "the default");
    assert_eq!(repository(&spec), []);
    spec.engine = Engine::Restic;
    assert_eq!(repository(&spec), []);
    spec.engine = Engine::Unknown;
    assert!(
        repository(&spec)[0]
            .0
            .starts_with("spec.engine has an unsupported value")
    );
}

#[test]
fn object_lock_is_validated() {
    let is_valid = |retention: &Value| {
        let spec = json!({
            "backend": { "s3": { "bucket": "b", "prefix": "no-slash", "auth": { "secretRef": { "name": "k" } } } },
            "encryption": { "passwordSecretRef": { "name": "s" } }, "parameters": { "blobRetention": retention },
        });
        repository(&serde_json::from_value(spec).expect("decodes")).is_empty()
    };
    for (retention, valid) in [
        (json!({ "compliance": { "period": "720h" } }), true),
        (json!({ "disabled": true }), true),
        (json!({ "governance": { "period": "23h" } }), false),
        (json!({ "compliance": { "period": "30d" } }), false),
        (
            json!({ "compliance": { "period": "720h" }, "disabled": true }),
            false,
        ),
        (json!({}), false),
    ] {
        assert_eq!(is_valid(&retention), valid, "{retention}");
    }
}

#[test]
fn s3_backend_is_validated() {
    let errors = |change: &dyn Fn(&mut Value)| {
        let mut s3 = json!({
            "bucket": "b", "prefix": "cluster-a/", "endpoint": "s3.example.org:9000", "region": "r",
            "tls": { "caBundleRef": { "configMapName": "ca" } }, "auth": { "secretRef": { "name": "keys" } },
        });
        change(&mut s3);
        let spec = json!({
            "backend": { "s3": s3 }, "encryption": { "passwordSecretRef": { "name": "s" } },
        });
        let spec: RepositorySpec = serde_json::from_value(spec).expect("decodes");
        assert_eq!(
            spec.backend
                .s3
                .as_ref()
                .and_then(|s3| Some(s3.tls.as_ref()?.ca_bundle_ref.as_ref()?.key.clone())),
            Some("ca.crt".to_owned())
        );
        repository(&spec)
            .into_iter()
            .map(|violation| violation.0)
            .collect::<Vec<_>>()
            .join("; ")
    };
    assert_eq!(errors(&|_| {}), "");
    for (path, change) in [
        (
            "spec.backend.s3.endpoint",
            json!({ "endpoint": "https://s3.example.org/bucket" }),
        ),
        // The base has a CA bundle, which plain HTTP would ignore.
        (
            "spec.backend.s3.endpoint",
            json!({ "endpoint": "http://s3.example.org" }),
        ),
        ("spec.backend.s3.prefix", json!({ "prefix": "/a" })),
        ("spec.backend.s3.prefix", json!({ "prefix": "a//b" })),
        ("spec.backend.s3.prefix", json!({ "prefix": "a/../b" })),
        ("spec.backend.s3.auth needs exactly one", json!({ "auth": {} })),
        (
            "spec.backend.s3.auth needs exactly one",
            json!({ "auth": { "secretRef": { "name": "keys" }, "workloadIdentity": { "serviceAccountName": "a" } } }),
        ),
        (
            "spec.backend.s3.auth.secretRef.namespace is only",
            json!({ "auth": { "secretRef": { "name": "keys", "namespace": "x" } } }),
        ),
        (
            "spec.backend.s3.tls accepts at most one",
            json!({ "tls": { "disableTls": true, "caBundleRef": { "configMapName": "ca" } } }),
        ),
    ] {
        let errors = errors(&|s3| {
            for (key, value) in change.as_object().into_iter().flatten() {
                s3[key] = value.clone();
            }
        });
        assert!(errors.starts_with(path), "{path}: {errors}");
    }
}

/// A valid value of each field of `spec.backend` that requires Kopia.
fn kopia_only_backends() -> Vec<(&'static str, Value)> {
    let auth = json!({ "secretRef": { "name": "keys" } });
    vec![
        (
            "azure",
            json!({ "storageAccount": "acct", "container": "c", "auth": auth }),
        ),
        ("gcs", json!({ "bucket": "b", "auth": auth })),
        (
            "sftp",
            json!({ "host": "nas", "username": "u", "path": "/a", "auth": auth }),
        ),
        ("webDav", json!({ "url": "https://nas:5006/a", "auth": auth })),
    ]
}

#[test]
fn kopia_only_backends_are_validated() {
    for (kind, backend) in kopia_only_backends() {
        let errors = |spec: Value| -> Vec<String> {
            let spec: RepositorySpec = serde_json::from_value(spec).expect("decodes");
            assert_eq!(spec.backend.storage().name(), kind);
            repository(&spec)
                .into_iter()
                .map(|violation| violation.0)
                .collect()
        };
        let good =
            json!({ "backend": { kind: backend }, "encryption": { "passwordSecretRef": { "name": "s" } } });
        assert_eq!(errors(good.clone()), Vec::<String>::new(), "{kind}");
        let namespace = format!("spec.backend.{kind}.auth.secretRef.namespace");
        for (path, value, expected) in [
            ("spec.engine", "Restic", "spec.backend must be filesystem or s3"),
            (namespace.as_str(), "other", namespace.as_str()),
        ] {
            let found = errors(with(&good, path, json!(value)));
            assert!(
                found.len() == 1 && found[0].starts_with(expected),
                "{kind} {path}: {found:?}"
            );
        }
    }
}

#[test]
fn remote_directories_overlap_only_at_a_slash_on_the_same_server() {
    let sftp = |port: u16, username: &str, path: &str| -> holdfast_api::backend::Backend {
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

#[test]
fn retention_with_only_zero_counts_is_rejected() {
    let errors = |retention: Value| {
        let spec = json!({
            "repository": {"name": "r"}, "sources": [{"pvc": {"name": "data"}}], "retention": retention,
        });
        policy(&serde_json::from_value(spec).expect("decodes"))
    };
    assert_eq!(errors(json!({})), [], "empty retention prunes nothing");
    for count in [
        "keepLatest",
        "keepHourly",
        "keepDaily",
        "keepWeekly",
        "keepMonthly",
        "keepAnnual",
    ] {
        assert_eq!(errors(json!({ count: 1 })), [], "{count}");
        assert!(
            errors(json!({ count: 0 }))[0]
                .0
                .starts_with("spec.retention keeps nothing"),
            "{count}"
        );
    }
    assert_eq!(errors(json!({ "keepLatest": 0, "keepDaily": 7 })), []);
}

#[test]
fn invalid_mover_settings_are_rejected_by_name() {
    let errors = |mover: Value| {
        let spec =
            json!({ "repository": { "name": "r" }, "sources": [{ "pvc": { "name": "p" } }], "mover": mover });
        let violations = policy(&serde_json::from_value(spec).expect("decodes"));
        violations
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("; ")
    };
    for good in [
        json!({ "cache": { "capacity": "5Gi", "mode": "Ephemeral" } }),
        json!({ "podLabels": { "team": "storage" }, "podAnnotations": { "a.example.org/b": "c" } }),
        json!({ "affinity": { "podAntiAffinity": {} }, "ttlSecondsAfterFinished": 0 }),
    ] {
        assert_eq!(errors(good.clone()), "", "{good}");
    }
    for (bad, field) in [
        (
            json!({ "inheritSecurityContextFrom": {} }),
            "spec.mover.inheritSecurityContextFrom needs pvcConsumer",
        ),
        (
            json!({ "cache": { "mode": "Shared" } }),
            "spec.mover.cache.mode has an unsupported value",
        ),
        (
            json!({ "cache": { "capacity": "much" } }),
            "spec.mover.cache.capacity must be a size",
        ),
        (
            json!({ "podLabels": { "job-name": "x" } }),
            "spec.mover.podLabels has a key",
        ),
        (
            json!({ "podAnnotations": { "kopiur.home-operations.com/job-spec": "x" } }),
            "spec.mover.podAnnotations has a key",
        ),
        (
            json!({ "affinity": { "nodes": {} } }),
            "spec.mover.affinity is not a valid pod affinity: unknown field nodes",
        ),
        (
            json!({ "ttlSecondsAfterFinished": -1 }),
            "spec.mover.ttlSecondsAfterFinished must be at least 0",
        ),
    ] {
        assert!(
            errors(bad.clone()).starts_with(field),
            "{bad}: {}",
            errors(bad.clone())
        );
    }
}

#[test]
fn root_mover_requires_privileged_mode() {
    let errors = |mover: Value| {
        let spec = json!({
            "repository": {"name": "r"}, "sources": [{"pvc": {"name": "data"}}], "mover": mover,
        });
        policy(&serde_json::from_value(spec).expect("decodes"))
    };
    let good = json!({
        "securityContext": { "runAsUser": 1000, "runAsGroup": 1000 },
        "podSecurityContext": { "fsGroup": 1000, "fsGroupChangePolicy": "Always", "supplementalGroups": [5] },
        "resources": { "limits": { "memory": "1Gi", "cpu": 2 } },
        "nodeSelector": { "disk": "fast" },
        "tolerations": [{ "operator": "Exists" }],
    });
    assert_eq!(errors(good), []);
    for bad in [
        json!({ "podSecurityContext": { "runAsUser": 0 }, "privilegedMode": false }),
        json!({ "securityContext": { "runAsUser": -1 } }),
        json!({ "securityContext": { "runAsUser": 0 }, "privilegedMode": false }),
        json!({ "securityContext": { "runAsUser": -1 }, "privilegedMode": true }),
    ] {
        assert_eq!(errors(bad)[0].0, rules::ROOT_WITHOUT_PRIVILEGED_MODE);
    }
    for privileged in [
        json!({ "podSecurityContext": { "fsGroup": 0, "supplementalGroups": [5, 0] } }),
        json!({ "privilegedMode": true }),
        json!({ "securityContext": { "runAsUser": 0, "runAsGroup": 0 } }),
        json!({ "securityContext": { "runAsUser": 1000, "runAsGroup": 0 }, "privilegedMode": true }),
    ] {
        assert_eq!(errors(privileged), []);
    }
    let defaults = json!({
        "backend": { "filesystem": { "volume": { "pvc": { "name": "v" } } } },
        "encryption": { "passwordSecretRef": { "name": "s" } },
        "moverDefaults": { "securityContext": { "runAsUser": 0 } },
    });
    let rejected = repository(&serde_json::from_value(defaults).expect("decodes"));
    assert_eq!(rejected[0].0, rules::ROOT_IN_MOVER_DEFAULTS);
}

#[test]
fn schedule_needs_a_policy_ref_or_a_selector() {
    let errors = |spec: Value| {
        let spec: SnapshotScheduleSpec = serde_json::from_value(spec).expect("decodes");
        schedule(&spec, None)
    };
    let times = json!({ "cron": "0 3 * * *" });
    let message = "spec needs exactly one of policyRef and policySelector";
    let selector = json!({ "matchLabels": { "tier": "gold" } });
    assert_eq!(
        errors(json!({ "schedule": times, "policyRef": { "name": "p" } })),
        []
    );
    assert_eq!(
        errors(json!({ "schedule": times, "policySelector": selector })),
        []
    );
    assert_eq!(errors(json!({ "schedule": times }))[0].0, message);
    let both = json!({ "schedule": times, "policyRef": { "name": "p" }, "policySelector": selector });
    assert_eq!(errors(both)[0].0, message);
    for (operator, values, expected) in [
        ("In", json!([]), "must be set for In and NotIn"),
        ("Exists", json!(["a"]), "must be set for In and NotIn"),
        ("Near", json!([]), "has an unsupported value"),
    ] {
        let expression = json!({ "key": "tier", "operator": operator, "values": values });
        let spec = json!({ "schedule": times, "policySelector": { "matchExpressions": [expression] } });
        let rejected = errors(spec);
        assert!(
            rejected[0]
                .0
                .starts_with("spec.policySelector.matchExpressions[]")
                && rejected[0].0.contains(expected),
            "{rejected:?}"
        );
    }
    for policy in ["Forbid", "Allow", "Replace"] {
        let times = json!({ "cron": "0 3 * * *", "concurrencyPolicy": policy });
        assert_eq!(
            errors(json!({ "schedule": times, "policyRef": { "name": "p" } })),
            []
        );
    }
}

#[test]
fn restore_source_target_and_options_are_validated() {
    let errors = |spec: &Value| -> Vec<String> {
        let spec: RestoreSpec = serde_json::from_value(spec.clone()).expect("decodes");
        restore(&spec, None).into_iter().map(|r| r.0).collect()
    };
    for source in ["snapshotRef", "fromPolicy", "identity"] {
        for target in ["pvc", "pvcRef", "populator"] {
            assert_eq!(
                errors(&restore_from(source, target)),
                [""; 0],
                "{source} {target}"
            );
        }
    }
    let base = restore_from("identity", "pvc");
    for (path, value, expected) in [
        ("spec.source", json!({}), "spec.source needs exactly one"),
        (
            "spec.source.fromPolicy",
            json!({ "name": "p" }),
            "spec.source needs exactly one",
        ),
        ("spec.target", json!({}), "spec.target needs exactly one"),
        (
            "spec.target.populator",
            json!({}),
            "spec.target needs exactly one",
        ),
        ("spec.repository", Value::Null, "spec.repository is required"),
        ("spec.repository.kind", json!("Other"), "has an unsupported value"),
        (
            "spec.repository",
            json!({ "kind": "ClusterRepository", "name": "r", "namespace": "n" }),
            "spec.repository.namespace is not allowed",
        ),
        (
            "spec.source.identity",
            json!({ "username": "p", "hostname": "n", "snapshotID": "x", "offset": 1 }),
            "snapshotID cannot be combined",
        ),
        (
            "spec.policy",
            json!({ "waitTimeout": "5" }),
            "spec.policy.waitTimeout",
        ),
        (
            "spec.policy",
            json!({ "onMissingSnapshot": "Ask" }),
            "has an unsupported value",
        ),
        ("spec.target.pvc.capacity", json!("0"), "capacity must be a size"),
        (
            "spec.target.pvc.capacity",
            json!("5 Gi"),
            "capacity must be a size",
        ),
        (
            "spec.target.pvc.accessModes",
            json!(["ReadOnlyMany"]),
            "accessModes",
        ),
        (
            "spec.options",
            json!({ "overwriteFiles": true, "skipExisting": true }),
            "skipExisting cannot be combined",
        ),
        (
            "spec.options",
            json!({ "enableFileDeletion": true, "skipExisting": true }),
            "skipExisting cannot be combined",
        ),
        (
            "spec.options",
            json!({ "writeSparseFiles": true, "enableFileDeletion": true }),
            "writeSparseFiles needs an empty target",
        ),
        (
            "spec.options",
            json!({ "writeFilesAtomically": false }),
            "write through symlinks",
        ),
        (
            "spec.options",
            json!({ "writeFilesAtomically": true, "writeSparseFiles": true }),
            "ignore writeSparseFiles",
        ),
        (
            "spec.options",
            json!({ "overwriteDirectories": true }),
            "overwritten together",
        ),
        (
            "spec.options",
            json!({ "overwriteSymlinks": false, "overwriteFiles": true }),
            "overwritten together",
        ),
        (
            "spec.options",
            json!({ "writeSparseFiles": true, "skipExisting": true }),
            "writeSparseFiles needs an empty target",
        ),
    ] {
        let found = errors(&with(&base, path, value));
        assert!(
            found.iter().any(|errors| errors.contains(expected)),
            "{path}: {found:?}"
        );
    }
    let with_repository = with(
        &restore_from("snapshotRef", "pvc"),
        "spec.repository",
        json!({ "name": "r" }),
    );
    assert!(errors(&with_repository).is_empty());
}

#[test]
fn reserved_pod_label_and_annotation_keys_are_rejected() {
    let base = json!({ "repository": { "name": "r" }, "sources": [{ "pvc": { "name": "p" } }] });
    for (key, reserved) in [
        ("kopiur.home-operations.com/job-spec", true),
        ("app.kubernetes.io/managed-by", true),
        ("batch.kubernetes.io/job-name", true),
        ("job-name", true),
        ("container.apparmor.security.beta.kubernetes.io/mover", true),
        ("container.seccomp.security.alpha.kubernetes.io/mover", true),
        ("seccomp.security.alpha.kubernetes.io/pod", true),
        ("team", false),
        ("sidecar.istio.io/inject", false),
        ("app.kubernetes.io/part-of", false),
    ] {
        for path in ["spec.mover.podLabels", "spec.mover.podAnnotations"] {
            let spec = serde_json::from_value(with(&base, path, json!({ key: "x" }))).unwrap();
            assert_eq!(policy(&spec).len(), usize::from(reserved), "{path}: {key}");
        }
    }
}

#[test]
fn tag_limits_count_bytes() {
    for (key, value, errors) in [(31, 128, 0), (32, 128, 1), (31, 129, 1)] {
        let spec = json!({ "tags": { "é".repeat(key): "é".repeat(value) } });
        assert_eq!(
            snapshot(&serde_json::from_value(spec).unwrap(), None).len(),
            errors
        );
    }
}

#[test]
fn unknown_deletion_policy_does_not_stop_backups() {
    let spec = json!({ "deletionPolicy": "Shred", "onScheduleDelete": "Shred" });
    assert_eq!(snapshot(&serde_json::from_value(spec).unwrap(), None), []);
}

#[test]
fn overflowing_durations_are_rejected() {
    let base = json!({
        "backend": { "filesystem": { "volume": { "pvc": { "name": "c" } } } },
        "encryption": { "passwordSecretRef": { "name": "s" } },
        "catalog": { "periodicRefresh": true },
    });
    for path in [
        "spec.catalog.refreshInterval",
        "spec.health.probe.interval",
        "spec.parameters.epoch.minDuration",
    ] {
        let spec = serde_json::from_value(with(&base, path, json!("99999999999999999999h"))).unwrap();
        assert_eq!(
            repository(&spec),
            [Violation(format!("{path} is too large: use a shorter duration"))]
        );
    }
}

#[test]
fn repository_and_maintenance_jobs_cannot_be_elevated() {
    let base = json!({
        "backend": { "filesystem": { "volume": { "pvc": { "name": "c" } } } },
        "encryption": { "passwordSecretRef": { "name": "s" } },
    });
    for settings in [
        json!({ "securityContext": { "privileged": true } }),
        json!({ "podSecurityContext": { "runAsUser": 0 } }),
    ] {
        for path in ["spec.moverDefaults", "spec.maintenance.mover"] {
            let errors = repository(&serde_json::from_value(with(&base, path, settings.clone())).unwrap());
            assert!(
                errors[0].0.starts_with(path) && errors[0].0.contains("elevates"),
                "{errors:?}"
            );
        }
        let spec = json!({ "repository": { "name": "r" }, "mover": settings });
        assert_eq!(maintenance(&serde_json::from_value(spec).unwrap()).len(), 1);
    }
}

#[test]
fn source_path_override_must_be_a_clean_absolute_path() {
    for (path, errors) in [
        ("/data", 0),
        ("/a/.b", 0),
        ("data", 1),
        ("/", 1),
        ("/data/", 1),
        ("/a/../b", 1),
    ] {
        let source = json!({ "pvc": { "name": "p" }, "sourcePathOverride": path });
        let spec = json!({ "repository": { "name": "r" }, "sources": [source] });
        assert_eq!(
            policy(&serde_json::from_value(spec).unwrap()).len(),
            errors,
            "{path}"
        );
    }
}

#[test]
fn recovery_window_in_days_is_rejected_with_the_units_to_use() {
    for (window, errors) in [
        (json!(0), 0),
        (json!("0"), 0),
        (json!("1h30m"), 0),
        (json!("7d"), 1),
    ] {
        let spec: RepositorySpec = serde_json::from_value(json!({
            "backend": { "filesystem": { "volume": { "pvc": { "name": "c" } } } },
            "encryption": { "passwordSecretRef": { "name": "s" } },
            "deletionProtection": { "recoveryWindow": window },
        }))
        .expect("decodes");
        let found = repository(&spec);
        assert_eq!(found.len(), errors, "{window}: {found:?}");
        assert!(
            found.iter().all(|error| error.0.contains("168h for 7 days")),
            "{found:?}"
        );
    }
}
