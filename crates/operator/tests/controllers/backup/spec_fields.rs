//! Tests that spec fields for storage, identity and backup options take effect. [`crate::jobs::pod_fields`]
//! covers pod and PVC settings.

use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use crate::jobs::pod_fields::work;
use holdfast_operator::cache::keys::{ObjectKey, RepositoryKey};
use holdfast_operator::repository;
use jiff::Timestamp;
use serde_json::{Value, json};

/// The Job of a backup to a repository of this spec.
async fn backup(spec: Value) -> Value {
    let fixture = Fixture::new(10);
    fixture.server.put(
        "/api/v1/namespaces/backup/secrets/other",
        json!({ "metadata": { "name": "other" }, "data": {
            "PASS": "eA==", "AWS_ACCESS_KEY_ID": "YQ==", "AWS_SECRET_ACCESS_KEY": "Yg==",
        } }),
    );
    fixture.server.put(
        "/api/v1/namespaces/backup/configmaps/ca",
        json!({ "metadata": { "name": "ca" }, "data": { "root.pem": "-" } }),
    );
    fixture.server.put(
        "/api/v1/namespaces/backup/persistentvolumeclaims/shelf",
        json!({ "metadata": { "name": "shelf" } }),
    );
    fixture.server.edit(&repository_path(), |r| {
        for (field, value) in spec.as_object().unwrap() {
            r["spec"][field] = value.clone();
        }
    });
    fixture.backup_job(json!({}), json!({})).await
}

fn volumes(job: &Value) -> String {
    job["spec"]["template"]["spec"]["volumes"].to_string()
}

#[tokio::test]
async fn filesystem_backend_is_mounted() {
    let filesystem =
        |volume: Value| json!({ "backend": { "filesystem": { "path": "/deep/down", "volume": volume } } });
    let job = backup(filesystem(json!({ "pvc": { "name": "shelf" } }))).await;
    assert!(volumes(&job).contains(r#""claimName":"shelf""#), "{job}");
    let path = work(&job)["repository"]["backend"]["filesystem"]["path"].to_string();
    assert!(path.contains("/deep/down"), "{path}");
    let job = backup(filesystem(
        json!({ "nfs": { "server": "nas.example.internal", "path": "/tank" } }),
    ))
    .await;
    assert!(
        volumes(&job).contains(r#""nfs":{"path":"/tank","server":"nas.example.internal"}"#),
        "{job}"
    );
}

#[tokio::test]
async fn scheme_of_the_endpoint_selects_tls() {
    for (endpoint, plain) in [("http://minio:9000/", true), ("https://minio:9000", false)] {
        let s3 = json!({ "bucket": "b", "endpoint": endpoint, "auth": { "secretRef": { "name": "other" } } });
        let job = backup(json!({ "backend": { "s3": s3 } })).await;
        let bucket = &work(&job)["repository"]["backend"]["s3"];
        assert_eq!(
            (&bucket["endpoint"], &bucket["disableTls"]),
            (&json!("minio:9000"), &json!(plain))
        );
    }
}

#[tokio::test]
async fn s3_backend_is_passed_to_mover() {
    let s3 = |tls: Value| {
        json!({ "backend": { "s3": {
            "bucket": "b", "prefix": "cluster-a/", "endpoint": "s3.example.internal:9001", "region": "eu-north-1",
            "auth": { "secretRef": { "name": "other" } }, "tls": tls,
        } } })
    };
    let job = backup(s3(
        json!({ "caBundleRef": { "configMapName": "ca", "key": "root.pem" } }),
    ))
    .await;
    let bucket = &work(&job)["repository"]["backend"]["s3"];
    assert_eq!(bucket["name"], "b");
    assert_eq!(bucket["prefix"], "cluster-a/");
    assert_eq!(bucket["endpoint"], "s3.example.internal:9001");
    assert_eq!(bucket["region"], "eu-north-1");
    assert_eq!(bucket["privateCa"], true);
    assert_eq!(
        (&bucket["disableTls"], &bucket["insecureSkipVerify"]),
        (&json!(false), &json!(false))
    );
    let mounted = volumes(&job);
    assert!(mounted.contains(r#""name":"other""#), "{mounted}");
    assert!(
        mounted.contains(r#""name":"ca""#) && mounted.contains("root.pem"),
        "{mounted}"
    );
    for (field, other) in [
        ("disableTls", "insecureSkipVerify"),
        ("insecureSkipVerify", "disableTls"),
    ] {
        let bucket = &work(&backup(s3(json!({ field: true }))).await)["repository"]["backend"]["s3"];
        assert_eq!(bucket[field], true);
        assert_eq!(
            (&bucket[other], &bucket["privateCa"]),
            (&json!(false), &json!(false))
        );
    }
}

#[tokio::test]
async fn password_secret_and_key_are_mounted() {
    let job =
        backup(json!({ "encryption": { "passwordSecretRef": { "name": "other", "key": "PASS" } } })).await;
    assert_eq!(work(&job)["repository"]["passwordKey"], "PASS");
    let mounted = volumes(&job);
    assert!(
        mounted.contains(r#""items":[{"key":"PASS","path":"PASS"}],"secretName":"other""#),
        "{mounted}"
    );
}

#[tokio::test]
async fn engine_is_passed_to_mover() {
    for engine in ["Kopia", "Restic"] {
        let job = backup(json!({ "engine": engine })).await;
        assert_eq!(work(&job)["repository"]["engine"], engine);
    }
}

#[tokio::test]
async fn identity_source_and_tags_are_passed_to_mover() {
    let item = |job: &Value| work(job)["operation"]["backup"]["items"][0].clone();
    let fixture = Fixture::new(10);
    fixture.server.put(
        "/api/v1/namespaces/backup/persistentvolumeclaims/photos",
        json!({
            "metadata": { "name": "photos", "uid": "claim", "creationTimestamp": "2026-01-01T00:00:00Z" },
            "spec": { "volumeName": "pvc-claim" },
        }),
    );
    fixture.server.put(
        "/api/v1/persistentvolumes/pvc-claim",
        json!({ "metadata": { "name": "pvc-claim", "uid": "disk" }, "spec": { "claimRef": { "uid": "claim" } } }),
    );
    let policy = json!({
        "identity": { "username": "who", "hostname": "where" },
        "sources": [{ "pvc": { "name": "photos" } }],
    });
    let job = fixture
        .backup_job(
            policy,
            json!({ "tags": { "why": "upgrade" }, "description": "before 3.0" }),
        )
        .await;
    let actual = item(&job);
    assert_eq!(
        actual["source"],
        json!({ "username": "who", "hostname": "where", "path": "/pvc/photos" })
    );
    assert_eq!(actual["tags"]["why"], "upgrade");
    let metadata: Value = serde_json::from_str(actual["tags"]["kopiur-meta"].as_str().unwrap()).unwrap();
    let created = fixture.server.get(&snapshot_path("a")).unwrap()["metadata"]["creationTimestamp"].take();
    assert_eq!(
        metadata,
        json!({
            "schema": 1, "src": "explicit", "uid": 65532, "gid": 65532, "pvc": "photos", "name": "a", "run": "u-a",
            "volume": { "name": "photos", "accessModes": [] }, "read": "live",
            "provenance": r#"{"pvcUid":"claim","volumeUid":"disk","lineage":{"id":"disk","beganAt":"2026-01-01T00:00:00Z"},"policyPvcs":1,"policy":"p","filesDigest":"0b77e48bc46f2f4f","requestedAt":CREATED}"#.replace("CREATED", &created.to_string()),
        })
    );
    assert_eq!(actual["description"], "before 3.0");
    assert!(volumes(&job).contains(r#""claimName":"photos""#), "{job}");

    let defaults = json!({ "hostnameExpr": "'of-' + namespace", "usernameExpr": "policyName + '-x'" });
    let actual = item(&backup(json!({ "identityDefaults": defaults })).await);
    assert_eq!(
        actual["source"],
        json!({ "username": "p-x", "hostname": "of-backup", "path": "/pvc/data" })
    );
    let actual = item(&backup(json!({ "identityDefaults": { "cluster": "lab" } })).await);
    assert_eq!(actual["source"]["hostname"], "backup.lab");
}

/// The backup options in the job spec for a policy with these fields.
async fn backup_options(engine: &str, policy_spec: Value) -> Option<Value> {
    let fixture = Fixture::new(10);
    fixture
        .server
        .edit(&repository_path(), |r| r["spec"]["engine"] = json!(engine));
    let job = fixture.maybe_backup_job(policy_spec, json!({})).await?;
    Some(work(&job)["operation"]["backup"]["items"][0]["options"].clone())
}

#[tokio::test]
async fn backup_options_are_passed_to_mover() {
    let actual = backup_options("Kopia", json!({})).await.unwrap();
    let usual = [
        "/lost+found",
        "/System Volume Information",
        "/$RECYCLE.BIN",
        "/@eaDir",
        "/.snapshot",
        "/.zfs",
    ];
    assert_eq!(actual, json!({ "ignore": usual }));
    let policy = json!({
        "compression": { "compressor": "s2-default", "neverCompress": ["*.jpg", ".gz"] },
        "upload": { "forceHashPercent": 10, "maxParallelFileReads": 2 },
        "files": { "ignoreRules": ["*.tmp"], "ignoreCacheDirs": false },
        "errorHandling": { "ignoreFileErrors": true, "failFast": true, "ignoreDirErrors": true, "ignoreUnknownTypes": false },
    });
    assert_eq!(
        backup_options("Kopia", policy).await.unwrap(),
        json!({
            "ignore": ["*.tmp"], "ignoreCacheDirs": false,
            "ignoreFileErrors": true, "ignoreDirErrors": true, "ignoreUnknownTypes": false,
            "compressor": "s2-default", "neverCompress": [".jpg", ".gz"], "forceHashPercent": 10, "parallelReads": 2,
        })
    );
    let actual = backup_options("Kopia", json!({ "files": { "ignoreRules": [] } }))
        .await
        .unwrap();
    assert_eq!(actual, json!({ "ignore": [] }), "nothing is left out");
}

#[tokio::test]
async fn unsupported_engine_option_is_rejected_by_field() {
    let works = json!({ "compression": { "compressor": "zstd" }, "files": { "ignoreCacheDirs": true } });
    assert!(backup_options("Restic", works).await.is_some());
    for (field, value) in [
        ("compression", json!({ "compressor": "gzip" })),
        ("compression", json!({ "neverCompress": [".jpg"] })),
        ("errorHandling", json!({ "ignoreFileErrors": true })),
        ("errorHandling", json!({ "ignoreUnknownTypes": true })),
    ] {
        let fixture = Fixture::new(10);
        let job = fixture.maybe_backup_job(json!({ field: value }), json!({})).await;
        assert!(job.is_none(), "{field}");
        let text = fixture.server.get(&snapshot_path("a")).unwrap()["status"].to_string();
        assert!(text.contains(&format!("spec.{field}")), "{text}");
        let key = ObjectKey::new("backup", "p");
        let policy = fixture.ctx.cache.policy(&key).unwrap();
        let facts = holdfast_operator::retention::decide::observe(&fixture.ctx.cache, &key, policy);
        let decided = holdfast_operator::retention::decide::decide(&facts, Timestamp::now());
        assert_eq!((decided.ready, decided.reason.as_str()), (false, "InvalidSpec"));
        assert!(
            decided.message.contains(&format!("spec.{field}")),
            "{}",
            decided.message
        );
    }
}

#[tokio::test]
async fn kopia_create_options_and_parameters_are_passed_to_mover() {
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |r| {
        r["metadata"]["uid"] = json!("r-uid");
        r["spec"]["engine"] = json!("Kopia");
        r["spec"]["create"] = json!({
            "enabled": true, "encryption": "CHACHA20-POLY1305-HMAC-SHA256", "splitter": "FIXED-1M", "hash": "BLAKE3-256",
            "ecc": { "algorithm": "REED-SOLOMON-CRC32", "overheadPercent": 5 },
        });
        r["spec"]["parameters"] = json!({ "epoch": {
            "minDuration": "6h",
            "advanceOnCount": 15, "advanceOnSizeMiB": 3, "checkpointFrequency": 5, "deleteParallelism": 2,
        } });
        r["status"] = json!({});
    });
    let key = RepositoryKey::Repository {
        namespace: "backup".to_owned(),
        name: "nas".to_owned(),
    };
    repository::reconcile(&fixture.ctx, &key).await.unwrap();
    let (_, job) = fixture
        .server
        .under(JOBS)
        .into_iter()
        .next()
        .expect("a Job that connects");
    assert_eq!(
        work(&job)["repository"]["kopia"],
        json!({
            "encryption": "CHACHA20-POLY1305-HMAC-SHA256", "splitter": "FIXED-1M", "hash": "BLAKE3-256",
            "ecc": ["REED-SOLOMON-CRC32", 5], "epochMinSeconds": 21_600,
            "advanceOnCount": 15, "advanceOnSizeMib": 3, "checkpointFrequency": 5, "deleteParallelism": 2,
        })
    );
}

#[tokio::test]
async fn description_is_recorded_in_status() {
    let fixture = Fixture::new(10);
    let text = json!({ "description": "before 3.0", "policyRef": { "namespace": "backup" } });
    fixture.backup_job(json!({}), text).await;
    let taken = json!({ "version": 1, "uniqueId": "id", "result": { "backedUp": { "taken": 1, "first": {
        "uid": "u-a", "snapshotId": "s1", "startTime": "2026-01-01T00:00:00Z", "endTime": "2026-01-01T00:01:00Z",
        "sizeBytes": 1, "filesNew": 1, "filesModified": 0, "filesUnchanged": 0,
    } } } });
    fixture.end(&format!("{JOBS}/a"), &taken.to_string(), true);
    fixture.reconcile_snapshot("a").await;
    let status = fixture.server.get(&snapshot_path("a")).unwrap()["status"].clone();
    assert_eq!(status["snapshot"]["description"], "before 3.0", "{status}");
    assert_eq!(status["resolved"]["description"], Value::Null);
}

#[tokio::test]
async fn missing_policy_or_repository_creates_no_job() {
    for (policy_spec, snapshot_spec) in [
        (json!({}), json!({ "policyRef": { "name": "other" } })),
        (
            json!({}),
            json!({ "policyRef": { "name": "p", "namespace": "elsewhere" } }),
        ),
        (json!({ "repository": { "name": "none" } }), json!({})),
        (json!({ "repository": { "namespace": "elsewhere" } }), json!({})),
        (
            json!({ "repository": { "kind": "ClusterRepository" } }),
            json!({}),
        ),
    ] {
        let fixture = Fixture::new(10);
        let job = fixture
            .maybe_backup_job(policy_spec.clone(), snapshot_spec.clone())
            .await;
        assert!(job.is_none(), "{policy_spec} {snapshot_spec}");
    }
}

#[tokio::test]
async fn partial_snapshot_sets_condition_and_event() {
    let fixture = Fixture::new(10);
    fixture.run("a");
    fixture.runs("a").await;
    let message = json!({
        "version": 1, "uniqueId": "id",
        "result": { "backedUp": { "taken": 1, "first": {
            "uid": "u-a", "snapshotId": "id-a",
            "startTime": "2026-01-01T00:00:00Z", "endTime": "2026-01-01T00:01:00Z",
            "sizeBytes": 1, "filesNew": 1, "filesModified": 0, "filesUnchanged": 0, "filesFailed": 2,
        } } },
    });
    fixture.end(&format!("{JOBS}/a"), &message.to_string(), true);
    fixture.reconcile_snapshot("a").await;
    let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(snapshot["status"]["phase"], "Succeeded");
    assert_eq!(snapshot["status"]["stats"]["filesFailed"], 2);
    let (status, reason, message) = fixture.condition(&snapshot, "SecurityContextCompatible");
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", "SnapshotIncompleteUnreadableEntries")
    );
    assert!(message.contains("without 2 files"), "{message}");
    assert!(message.contains("runAsUser"), "{message}");
    assert_eq!(
        fixture
            .events_with_reason("SnapshotIncompleteUnreadableEntries")
            .len(),
        1
    );
}

#[tokio::test]
async fn job_receives_the_ids_of_the_earlier_backups_of_its_source() {
    let fixture = Fixture::new(10);
    for (name, earlier) in [("a", Value::Null), ("b", json!(["id-a"]))] {
        fixture.run(name);
        fixture.runs(name).await;
        let job = work(&fixture.job_of(name).unwrap());
        assert_eq!(job["operation"]["backup"]["items"][0]["known"]["ids"], earlier);
        fixture.complete_backup(name).await;
    }
}
