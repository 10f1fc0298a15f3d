//! Tests scheduling, Jobs and reporting of RepositoryReplication.

use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use crate::jobs::pod_fields::{
    assert_restore_settings, kopia_fixture, merge, mover_settings, policy_path, work,
};
use holdfast_api::names;
use holdfast_core::schedule::Timetable;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::periodic::replication;
use holdfast_operator::repository_state::batch_log;
use holdfast_protocol::replication::digest;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const PATH: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/repositoryreplications/copy";

/// Creates a replication of `nas` with `deleteExtra` whose run is due. Each field of `spec` replaces the default.
fn create(fixture: &Fixture, spec: Value) {
    let mut object = json!({
        "apiVersion": names::API_VERSION, "kind": "RepositoryReplication",
        "metadata": { "name": "copy", "namespace": "backup", "uid": "copy" },
        "spec": {
            "sourceRef": { "name": "nas" },
            "destination": { "filesystem": { "volume": { "nfs": { "server": "far", "path": "/tank" } } } },
            "schedule": { "cron": "0 3 1 1 *" },
            "sync": { "deleteExtra": true, "parallel": 6, "times": true, "mustExist": true },
        },
    });
    for (field, value) in spec.as_object().unwrap() {
        object["spec"][field] = value.clone();
    }
    fixture.server.put(PATH, object);
    fixture
        .server
        .set_created(PATH, Timestamp::now() - SignedDuration::from_hours(730 * 24));
}

/// Returns the reason of the Ready condition.
async fn reconcile(fixture: &Fixture) -> String {
    Box::pin(replication::reconcile(
        &fixture.ctx,
        &ObjectKey::new("backup", "copy"),
    ))
    .await
    .unwrap();
    fixture
        .server
        .get(PATH)
        .map(|object| fixture.condition(&object, "Ready").1)
        .unwrap_or_default()
}

async fn finish(fixture: &Fixture, result: Value) -> String {
    let message = json!({ "version": 1, "uniqueId": "id", "result": { "replicated": result } });
    fixture.end(&fixture.only_job().0, &message.to_string(), true);
    reconcile(fixture).await;
    let reason = reconcile(fixture).await;
    assert!(fixture.server.under(JOBS).is_empty());
    reason
}

fn copied(damaged: u64) -> Value {
    json!({ "copied": { "blobs": 3, "bytes": 70, "deleted": 0, "damaged": damaged } })
}

fn input(fixture: &Fixture) -> Value {
    work(&fixture.only_job().1)["operation"]["replicate"].take()
}

fn status(fixture: &Fixture) -> Value {
    fixture.server.get(PATH).unwrap()["status"].take()
}

fn destination_volume(fixture: &Fixture) -> Value {
    let volumes = fixture.only_job().1["spec"]["template"]["spec"]["volumes"].take();
    volumes
        .as_array()
        .unwrap()
        .iter()
        .find(|v| v["name"] == "destination")
        .unwrap()
        .clone()
}

#[tokio::test]
async fn rejected_job_is_replaced_when_the_source_settings_change() {
    let fixture = kopia_fixture();
    create(
        &fixture,
        json!({ "mover": { "resources": { "requests": { "cpu": "1" } } } }),
    );
    reconcile(&fixture).await;
    let (path, first) = fixture.only_job();
    crate::jobs::stuck_jobs::reject_pods(&fixture, &path, 30);
    for replaced in [false, true] {
        reconcile(&fixture).await;
        reconcile(&fixture).await;
        assert_eq!(
            fixture.only_job().1["metadata"]["uid"] != first["metadata"]["uid"],
            replaced
        );
        crate::jobs::stuck_jobs::set_limits(&fixture);
    }
}

#[tokio::test]
async fn due_run_copies_once_and_schedules_the_next() {
    let fixture = kopia_fixture();
    let schedule = json!({ "cron": "0 3 1 1 *", "timezone": "Asia/Kolkata", "jitter": "6h" });
    create(
        &fixture,
        json!({ "mover": mover_settings(), "schedule": schedule }),
    );
    assert_eq!(reconcile(&fixture).await, "Running");
    let job = fixture.only_job().1;
    assert_restore_settings(job.clone(), json!([1053, 65532]));
    let mounts = job["spec"]["template"]["spec"]["containers"][0]["volumeMounts"]
        .as_array()
        .unwrap();
    assert!(
        mounts
            .iter()
            .any(|m| m["name"] == "repository" && m["readOnly"] == true)
    );
    assert_eq!(input(&fixture)["parallel"], 6);
    assert_eq!(input(&fixture)["times"], true);
    assert_eq!(input(&fixture)["mustExist"], true);
    assert_eq!(finish(&fixture, copied(0)).await, "Succeeded");
    let status = status(&fixture);
    let replication = fixture.ctx.cache.replication(&ObjectKey::new("backup", "copy"));
    let timetable = Timetable::new(
        "0 3 1 1 *",
        Some("Asia/Kolkata"),
        SignedDuration::from_hours(6),
        &holdfast_api::shared::schedule_seed(&*replication.unwrap()),
    );
    assert_eq!(
        status["nextScheduledAt"],
        json!(timetable.unwrap().next_after(Timestamp::now()).unwrap())
    );
    assert_eq!(status["phase"], "Succeeded");
    assert_eq!(status["lastReplicatedBytes"], 70);
}

#[tokio::test]
async fn volume_destination_is_mounted() {
    let nfs = json!({ "nfs": { "server": "far", "path": "/tank" } });
    for (volume, mut expected) in [
        (nfs.clone(), nfs),
        (
            json!({ "pvc": { "name": "data" } }),
            json!({ "persistentVolumeClaim": { "claimName": "data" } }),
        ),
    ] {
        let fixture = kopia_fixture();
        fixture.run("a");
        create(
            &fixture,
            json!({ "sync": {}, "destination": { "filesystem": { "path": "/a", "volume": volume } } }),
        );
        reconcile(&fixture).await;
        expected["name"] = json!("destination");
        assert_eq!(destination_volume(&fixture), expected);
        assert_eq!(
            input(&fixture)["destination"]["filesystem"]["path"],
            "/destination/a"
        );
        assert!(input(&fixture)["deleteExtra"].is_null());
    }
}

#[tokio::test]
async fn bucket_destination_has_its_own_credentials() {
    for (tls, flag) in [
        (json!({ "disableTls": true }), "disableTls"),
        (json!({ "insecureSkipVerify": true }), "insecureSkipVerify"),
        (
            json!({ "caBundleRef": { "configMapName": "ca", "key": "root.pem" } }),
            "privateCa",
        ),
    ] {
        let fixture = kopia_fixture();
        let s3 = json!({ "bucket": "b", "prefix": "p", "endpoint": "e", "region": "r", "tls": tls,
            "auth": { "secretRef": { "name": "far" } } });
        create(&fixture, json!({ "destination": { "s3": s3 } }));
        assert_eq!(reconcile(&fixture).await, "MissingCredentialsSecret");
        let data =
            json!({ "AWS_ACCESS_KEY_ID": "eA==", "AWS_SECRET_ACCESS_KEY": "eA==", "root.pem": "eA==" });
        for (plural, name) in [("secrets", "far"), ("configmaps", "ca")] {
            fixture.server.put(
                &format!("/api/v1/namespaces/backup/{plural}/{name}"),
                json!({ "metadata": { "name": name }, "data": data }),
            );
        }
        assert_eq!(reconcile(&fixture).await, "Running");
        let bucket = input(&fixture)["destination"]["s3"].take();
        assert_eq!(
            json!(["name", "prefix", "endpoint", "region", flag].map(|key| &bucket[key])),
            json!(["b", "p", "e", "r", true])
        );
        let volume = destination_volume(&fixture);
        assert_eq!(volume["projected"]["sources"][0]["secret"]["name"], "far");
        assert_eq!(volume.to_string().contains("root.pem"), flag == "privateCa");
    }
}

#[tokio::test]
async fn kopia_only_destinations_get_their_address_and_only_their_keys() {
    let auth = json!({ "secretRef": { "name": "far" } });
    for (kind, mut backend, access, keys) in [
        (
            "azure",
            json!({ "storageAccount": "a", "container": "c", "prefix": "p/" }),
            json!({ "account": "a", "container": "c", "prefix": "p/" }),
            vec!["AZURE_STORAGE_KEY", "AZURE_STORAGE_SAS_TOKEN"],
        ),
        (
            "gcs",
            json!({ "bucket": "b", "prefix": "p/" }),
            json!({ "bucket": "b", "prefix": "p/" }),
            vec!["KOPIA_GCS_CREDENTIALS"],
        ),
        (
            "sftp",
            json!({ "host": "h", "username": "u", "path": "/p" }),
            json!({ "host": "h", "port": 22, "username": "u", "path": "/p" }),
            vec!["KOPIA_SFTP_KEY_DATA", "KOPIA_SFTP_KNOWN_HOSTS"],
        ),
        (
            "webDav",
            json!({ "url": "https://h/p" }),
            json!({ "url": "https://h/p" }),
            vec!["KOPIA_WEBDAV_USERNAME", "KOPIA_WEBDAV_PASSWORD"],
        ),
    ] {
        let fixture = kopia_fixture();
        backend["auth"] = auth.clone();
        create(&fixture, json!({ "destination": { kind: backend } }));
        let mut secret = json!({ "metadata": { "name": "far" }, "data": { "OTHER": "eA==" } });
        let path = "/api/v1/namespaces/backup/secrets/far";
        fixture.server.put(path, secret.clone());
        assert_eq!(reconcile(&fixture).await, "MissingCredentialsKey", "{kind}");
        for key in &keys {
            secret["data"][*key] = json!("eA==");
        }
        fixture.server.put(path, secret);
        assert_eq!(reconcile(&fixture).await, "Running", "{kind}");
        assert_eq!(input(&fixture)["destination"], json!({ kind: access }));
        assert_eq!(status(&fixture)["destinationBackend"], kind);
        let volume = destination_volume(&fixture);
        let sources = volume["projected"]["sources"].as_array().unwrap();
        let items = sources
            .iter()
            .flat_map(|source| source["secret"]["items"].as_array().unwrap());
        assert_eq!(
            items
                .map(|item| item["key"].as_str().unwrap())
                .collect::<Vec<_>>(),
            keys
        );
    }
}

#[tokio::test]
async fn workload_identity_runs_as_an_allowed_service_account_without_an_api_token() {
    let bucket = |name: &str, auth: Value| json!({ "s3": { "bucket": name, "auth": auth } });
    let identity = json!({ "workloadIdentity": { "serviceAccountName": "cloud" } });
    let volume = json!({ "filesystem": { "volume": { "nfs": { "server": "far", "path": "/tank" } } } });
    for (source, destination) in [
        (None, bucket("copy", identity.clone())),
        (Some(bucket("main", identity.clone())), volume),
    ] {
        let mut fixture = kopia_fixture();
        if let Some(backend) = source {
            fixture
                .server
                .edit(&repository_path(), |r| r["spec"]["backend"] = backend.clone());
            let with_keys = bucket("copy", json!({ "secretRef": { "name": "far" } }));
            create(&fixture, json!({ "destination": with_keys }));
            assert_eq!(reconcile(&fixture).await, "InvalidSpec");
        }
        create(&fixture, json!({ "destination": destination }));
        let path = "/api/v1/namespaces/backup/serviceaccounts/cloud";
        let account = json!({ "metadata": { "name": "cloud" } });
        fixture.server.put(path, account.clone());
        assert_eq!(
            reconcile(&fixture).await,
            "ServiceAccountUnavailable",
            "not allowed"
        );
        fixture.ctx.settings.workload_identity_service_accounts = vec!["cloud".to_owned()];
        fixture.server.remove(path);
        assert_eq!(reconcile(&fixture).await, "ServiceAccountUnavailable", "missing");
        fixture.server.put(path, account);
        assert_eq!(reconcile(&fixture).await, "Running");
        let job = fixture.only_job().1;
        let pod = &job["spec"]["template"]["spec"];
        assert_eq!(pod["serviceAccountName"], "cloud");
        assert_eq!(pod["automountServiceAccountToken"], false);
        assert!(!pod.to_string().contains("AWS_"), "{pod}");
        assert!(
            work(&job).to_string().contains(r#""workloadIdentity":true"#),
            "{job}"
        );
    }
}

#[tokio::test]
async fn unusable_source_or_destination_starts_no_job() {
    let same = json!({ "filesystem": { "volume": { "pvc": { "name": "store" } } } });
    let foreign =
        json!({ "s3": { "bucket": "b", "auth": { "secretRef": { "name": "s", "namespace": "x" } } } });
    let restricted = shared(10);
    let degraded = kopia_fixture();
    restricted
        .server
        .edit(SHARED, |r| r["spec"]["allowedNamespaces"] = json!({ "list": [] }));
    degraded
        .server
        .edit(&repository_path(), |r| r["status"]["phase"] = json!("Degraded"));
    for (fixture, spec, reason) in [
        (Fixture::new(10), json!({}), "InvalidSpec"),
        (degraded, json!({}), "RepositoryNotReady"),
        (
            restricted,
            json!({ "sourceRef": { "kind": "ClusterRepository", "name": "shared" } }),
            "NamespaceNotAllowed",
        ),
        (
            kopia_fixture(),
            json!({ "sourceRef": { "name": "other" } }),
            "RepositoryNotFound",
        ),
        (
            kopia_fixture(),
            json!({ "sourceRef": { "name": "nas", "namespace": "x" } }),
            "InvalidSpec",
        ),
        (kopia_fixture(), json!({ "destination": same }), "InvalidSpec"),
        (kopia_fixture(), json!({ "destination": foreign }), "InvalidSpec"),
        (kopia_fixture(), json!({ "suspend": true }), "Suspended"),
    ] {
        create(&fixture, spec.clone());
        assert_eq!(reconcile(&fixture).await, reason, "{spec}");
        assert!(fixture.server.under(JOBS).is_empty());
    }
}

#[tokio::test]
async fn hold_damage_or_vanished_snapshot_withholds_delete_extra() {
    let condition = |kind, status, reason| {
        json!({ "conditions": [{ "type": kind, "status": status, "reason": reason,
        "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z" }] })
    };
    for (path, change) in [
        (
            repository_path(),
            json!({ "deletionProtection": { "latestHeldDeletionAt": Timestamp::now() } }),
        ),
        (policy_path(), condition("Verified", "False", "SnapshotsDamaged")),
        (
            snapshot_path("a"),
            condition("Vanished", "True", "SnapshotVanished"),
        ),
    ] {
        let fixture = kopia_fixture();
        fixture.run("a");
        create(&fixture, json!({}));
        reconcile(&fixture).await;
        reconcile(&fixture).await;
        assert_eq!(input(&fixture)["deleteExtra"]["withheld"], false);
        // The running Job is replaced.
        fixture
            .server
            .edit(&path, |object| merge(&mut object["status"], &change));
        reconcile(&fixture).await;
        reconcile(&fixture).await;
        assert_eq!(input(&fixture)["deleteExtra"]["withheld"], true, "{path}");
        assert_eq!(finish(&fixture, copied(0)).await, "DeleteExtraSkipped");
        assert!(status(&fixture)["lastDeleteExtraAt"].is_null());
    }
}

#[tokio::test]
async fn own_deletions_are_remembered_after_the_log_expires() {
    let fixture = kopia_fixture();
    fixture.snapshot("a", Value::Null);
    fixture.reconcile().await;
    fixture.finish(&fixture.only_job().0, Some("D"), None);
    fixture.reconcile().await;
    create(&fixture, json!({ "suspend": true }));
    reconcile(&fixture).await;
    batch_log::expire(&fixture.ctx, Timestamp::now() + SignedDuration::from_hours(48))
        .await
        .unwrap();
    fixture.server.edit(PATH, |r| r["spec"]["suspend"] = json!(false));
    reconcile(&fixture).await;
    assert_eq!(input(&fixture)["deleteExtra"]["deleted"], json!([digest("id-a")]));
    fixture.server.remove(PATH);
    reconcile(&fixture).await;
    assert!(fixture.journals().is_empty());
}

#[tokio::test]
async fn missing_snapshots_and_damage_alert_until_a_run_succeeds() {
    let fixture = kopia_fixture();
    create(&fixture, json!({}));
    let missing = json!({ "missing": { "count": 2, "first": "id", "token": "abc" } });
    for (result, reason) in [
        (missing, "SourceSnapshotsMissing"),
        (copied(1), "SnapshotsDamaged"),
        (json!("garbled"), "OperationFailed"),
        (copied(0), "Succeeded"),
    ] {
        fixture.server.edit(PATH, |r| {
            r["metadata"]["annotations"][names::ALLOW_DESTINATION_DELETION] = json!(reason)
        });
        reconcile(&fixture).await;
        assert_eq!(input(&fixture)["approved"], reason);
        assert_eq!(finish(&fixture, result).await, reason);
        let status = status(&fixture);
        let failed = reason != "Succeeded";
        assert_eq!(
            status["lastRun"]["approvalToken"] == "abc"
                && status.to_string().contains("allow-destination-deletion"),
            reason == "SourceSnapshotsMissing"
        );
        assert_eq!(status["lastReplicated"].is_null(), failed);
        assert_eq!(
            fixture.ctx.metrics.runtime.text().contains("replication_failed{"),
            failed
        );
        let next: Timestamp = status["nextScheduledAt"].as_str().unwrap().parse().unwrap();
        assert!(!failed || next.duration_since(Timestamp::now()).as_mins() < 5);
    }
}

#[tokio::test]
async fn stop_without_delete_extra_outlasts_a_failure_and_ends_with_a_copy() {
    let fixture = kopia_fixture();
    create(&fixture, json!({ "sync": {} }));
    let missing = json!({ "missing": { "count": 2, "first": "id", "token": "abc" } });
    let runs = [
        (false, missing),
        (true, json!("garbled")),
        (true, copied(0)),
        (false, copied(0)),
    ];
    for (number, (is_stopped, result)) in runs.into_iter().enumerate() {
        let token = number.to_string();
        fixture.server.edit(PATH, |r| {
            r["metadata"]["annotations"][names::ALLOW_DESTINATION_DELETION] = json!(token);
        });
        reconcile(&fixture).await;
        assert_eq!(input(&fixture)["stopped"], is_stopped, "{number}");
        assert_eq!(input(&fixture)["approved"], token);
        finish(&fixture, result).await;
    }
}
