//! Tests connecting to a repository: deadlines, failure conditions and periodic scans.

pub mod managed_maintenance;
mod probes;

use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use axum::http::{Method, StatusCode};
use holdfast_operator::cache::keys::RepositoryKey;
use holdfast_operator::context::Endpoint;
use holdfast_operator::repository;
use serde_json::{Value, json};

const LONG_AGO: &str = "2026-01-01T00:00:00Z";

impl Fixture {
    async fn reconcile_repository(&self) {
        let key = RepositoryKey::Repository {
            namespace: "backup".to_owned(),
            name: "nas".to_owned(),
        };
        repository::reconcile(&self.ctx, &key).await.unwrap();
    }

    fn nas(&self) -> Value {
        self.server.get(&repository_path()).unwrap()
    }

    /// The bootstrap Job, if it exists.
    fn connecting(&self) -> Option<Value> {
        self.server.get(&format!("{JOBS}/nas-bootstrap"))
    }

    /// A scan starts only once its Job has an address to post the listing to.
    fn set_results_endpoint(&self) {
        *self.ctx.endpoint.write() = Some(Endpoint {
            address: ([127, 0, 0, 1], 1).into(),
            server_name: "nobody".to_owned(),
            ca: String::new(),
        });
    }

    fn listings_begun(&self) -> usize {
        let jobs = self.server.writes(&Method::POST, JOBS);
        jobs.iter()
            .filter(|job| job.body["metadata"]["name"] == "nas-list")
            .count()
    }

    async fn connects(&self) {
        self.connects_with(json!({ "created": false, "snapshots": 0 }))
            .await;
    }

    async fn connects_with(&self, result: Value) {
        self.reconcile_repository().await;
        let message = json!({ "version": 1, "uniqueId": "id", "result": { "bootstrapped": result } });
        self.end(&format!("{JOBS}/nas-bootstrap"), &message.to_string(), true);
        self.reconcile_repository().await;
        assert_eq!(self.nas()["status"]["phase"], "Ready", "{}", self.nas()["status"]);
    }
}

#[tokio::test]
async fn connection_timeout_extends_bootstrap_and_delete_deadlines() {
    let fixture = Fixture::new(10);
    fixture
        .server
        .edit(&repository_path(), |r| r["status"] = json!({}));
    for seconds in [120, 240, 480] {
        fixture.reconcile_repository().await;
        let job = fixture.connecting().expect("it connects");
        assert_eq!(job["spec"]["activeDeadlineSeconds"], seconds);
        fixture.server.edit(&format!("{JOBS}/nas-bootstrap"), |job| {
            let why = json!({ "type": "Failed", "status": "True", "reason": "DeadlineExceeded" });
            job["status"] = json!({ "conditions": [why] });
        });
        fixture.reconcile_repository().await;
        assert!(fixture.connecting().is_none(), "removed");
        let connection = &fixture.nas()["status"]["connection"];
        assert_eq!(connection["deadlineSeconds"], seconds * 2, "{connection}");
        fixture.server.edit(&repository_path(), |r| {
            r["status"]["connection"]["nextAttemptAt"] = json!(LONG_AGO);
        });
    }
    fixture.connects().await;

    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    let (_, job) = fixture.job().expect("a delete Job");
    assert_eq!(
        job["spec"]["activeDeadlineSeconds"],
        601 + 960 - 120,
        "the delete Job gets the extra connection time"
    );
}

#[tokio::test]
async fn job_that_may_create_the_repository_stops_before_it_is_replaced() {
    let fixture = Fixture::new(10);
    let server = &fixture.server;
    server.edit(&repository_path(), |r| r["status"] = json!({}));
    fixture.reconcile_repository().await;
    server.edit(&format!("{JOBS}/nas-bootstrap"), |job| {
        job["metadata"]["annotations"][holdfast_api::names::CONNECTION_SETTINGS_HASH] = json!("earlier");
    });
    fixture.reconcile_repository().await;
    let deletions = server.writes(&Method::DELETE, JOBS);
    assert_eq!(deletions[0].body["propagationPolicy"], "Foreground");
}

/// The kubelet reports `ContainerCreating` in both cases.
#[tokio::test]
async fn failed_mount_is_unreachable_but_slow_pull_is_not() {
    for (event_reason, unreachable) in [("FailedMount", true), ("Pulling", false)] {
        let fixture = Fixture::new(10);
        fixture.reconcile_repository().await;
        let path = format!("{JOBS}/nas-bootstrap");
        fixture
            .server
            .edit(&path, |job| job["status"] = json!({ "active": 1 }));
        let uid = fixture.connecting().expect("it connects")["metadata"]["uid"].clone();
        let creating = json!({ "waiting": { "reason": "ContainerCreating" } });
        fixture.server.put(
            "/api/v1/namespaces/backup/pods/nas-bootstrap-x",
            json!({
                "metadata": {
                    "name": "nas-bootstrap-x", "namespace": "backup", "uid": "of-pod",
                    "labels": { "kopiur.home-operations.com/op": "mover", "batch.kubernetes.io/controller-uid": uid },
                    "ownerReferences": [{ "apiVersion": "batch/v1", "kind": "Job", "name": "nas-bootstrap", "uid": uid, "controller": true }],
                },
                "status": { "phase": "Pending", "containerStatuses": [{
                    "name": "mover", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": creating,
                }] },
            }),
        );
        fixture.server.put(
            "/api/v1/namespaces/backup/events/nas-bootstrap-x.1",
            json!({
                "metadata": { "name": "nas-bootstrap-x.1", "namespace": "backup" },
                "involvedObject": { "kind": "Pod", "name": "nas-bootstrap-x", "uid": "of-pod" }, "reason": event_reason,
            }),
        );
        let nearly_over = jiff::Timestamp::now() - jiff::SignedDuration::from_secs(110);
        fixture.server.set_created(&path, nearly_over);
        fixture.reconcile_repository().await;
        // A slow pull runs until its deadline, which is then extended.
        assert_eq!(fixture.connecting().is_none(), unreachable, "{event_reason}");
        let reason = &fixture.nas()["status"]["conditions"][0]["reason"];
        assert_eq!(
            reason == "BackendUnreachable",
            unreachable,
            "{event_reason}: {reason}"
        );
    }
}

#[tokio::test]
async fn invalid_password_persists_until_connection_succeeds() {
    for probe in [json!({}), json!({ "onFailure": "Alert" })] {
        let fixture = Fixture::new(10);
        let spec = json!({ "probe": probe });
        fixture
            .server
            .edit(&repository_path(), |r| r["spec"]["health"] = spec);
        fixture.connects().await;
        let due = || {
            fixture.server.edit(&repository_path(), |r| {
                r["status"]["health"]["lastProbeAt"] = json!(LONG_AGO);
                r["status"]["connection"]["nextAttemptAt"] = json!(LONG_AGO);
            });
        };
        let assert_failed = |when: &str| {
            let status = fixture.nas()["status"].take();
            assert_eq!(status["phase"], "Failed", "{when}: {status}");
            let (_, reason, message) = fixture.condition(&fixture.nas(), "Ready");
            assert_eq!(
                (reason.as_str(), message.as_str()),
                ("InvalidPassword", "no"),
                "{when}"
            );
        };
        due();
        fixture.reconcile_repository().await;
        let error = json!({ "class": "InvalidPassword", "message": "no" });
        let message = json!({ "version": 1, "error": error, "result": "none" });
        fixture.end(&format!("{JOBS}/nas-bootstrap"), &message.to_string(), false);
        fixture.reconcile_repository().await;
        assert_failed("at once");
        for _ in 0..2 {
            due();
            fixture.reconcile_repository().await;
            fixture.server.edit(&format!("{JOBS}/nas-bootstrap"), |job| {
                let why = json!({ "type": "Failed", "status": "True", "reason": "DeadlineExceeded" });
                job["status"] = json!({ "conditions": [why] });
            });
            fixture.reconcile_repository().await;
            assert_failed("after a probe timed out");
            fixture.reconcile_repository().await;
            assert_failed("while it waits for the next one");
        }
        due();
        fixture
            .server
            .on_write(|write, _| (write.method == Method::POST).then_some(StatusCode::FORBIDDEN));
        fixture.reconcile_repository().await;
        fixture.server.on_write(|_, _| None);
        for _ in 0..2 {
            fixture.reconcile_repository().await;
            let (_, reason, message) = fixture.condition(&fixture.nas(), "Ready");
            assert_eq!(reason, "InvalidPassword", "after a rejected Job");
            assert!(message.contains("Cannot create Job"), "{message}");
        }
        fixture.connects().await;
    }
}

#[tokio::test]
async fn bootstrap_warnings_become_conditions() {
    let fixture = Fixture::new(10);
    fixture
        .server
        .edit(&repository_path(), |r| r["status"] = json!({}));
    let result = json!({
        "created": false, "snapshots": 0, "parametersRefused": "too short",
        "expiring": { "sources": 1, "first": "wiki@apps:/data" },
    });
    fixture.connects_with(result).await;
    let nas = fixture.nas();
    let conditions = nas["status"]["conditions"].as_array().unwrap();
    for (kind, expected) in [
        ("ParametersRejected", "too short"),
        ("KopiaRetentionEnabled", "wiki@apps"),
    ] {
        let found = conditions.iter().find(|c| c["type"] == kind).expect(kind);
        assert_eq!(found["status"], "True");
        assert!(found["message"].as_str().unwrap().contains(expected), "{found}");
    }
}

#[tokio::test]
async fn periodic_refresh_scans_after_interval() {
    for (catalog, listed) in [
        (json!(null), 0),
        (json!({ "periodicRefresh": false }), 0),
        (json!({ "periodicRefresh": true }), 1),
        (json!({ "periodicRefresh": true, "refreshInterval": "6h" }), 0),
        (json!({ "periodicRefresh": true, "refreshInterval": "90m" }), 1),
    ] {
        let fixture = Fixture::new(10);
        fixture.set_results_endpoint();
        fixture
            .server
            .edit(&repository_path(), |r| r["spec"]["catalog"] = catalog.clone());
        fixture.connects().await;
        let two_hours_ago = jiff::Timestamp::now() - jiff::SignedDuration::from_hours(2);
        fixture.server.edit(&repository_path(), |r| {
            r["status"]["catalog"] = json!({ "lastRefreshAt": two_hours_ago.to_string() });
        });
        fixture.reconcile_repository().await;
        assert_eq!(fixture.listings_begun(), listed, "{catalog}");
    }
}

#[tokio::test]
async fn rejected_scan_job_is_reported_and_retried_after_a_delay() {
    let fixture = Fixture::new(10);
    let server = &fixture.server;
    fixture.set_results_endpoint();
    fixture.connects().await;
    server.edit(&repository_path(), |r| {
        r["metadata"]["annotations"][holdfast_api::names::SCAN_REQUESTED_AT] = json!("now");
    });
    server.on_write(|write, _| (write.path == JOBS).then_some(StatusCode::FORBIDDEN));
    fixture.reconcile_repository().await;
    fixture.reconcile_repository().await;
    let status = &fixture.nas()["status"];
    let error = status["catalog"]["lastError"].to_string();
    assert!(error.contains("Cannot create Job backup/nas-list"), "{status}");
    assert_eq!(status["catalog"]["failures"], 1, "the second reconcile waits");
    assert_eq!(status["phase"], "Ready");

    server.on_write(|_, _| None);
    server.edit(&repository_path(), |r| {
        r["status"]["catalog"]["scanRequestAttemptAt"] = json!(LONG_AGO);
    });
    fixture.reconcile_repository().await;
    assert!(server.get(&format!("{JOBS}/nas-list")).is_some());
}

#[tokio::test]
async fn scan_job_that_only_the_cache_still_has_is_not_recorded_again() {
    let fixture = Fixture::new(10);
    fixture.set_results_endpoint();
    fixture.connects().await;
    fixture.server.edit(&repository_path(), |r| {
        r["metadata"]["annotations"][holdfast_api::names::SCAN_REQUESTED_AT] = json!("now");
    });
    fixture.reconcile_repository().await;
    let job = format!("{JOBS}/nas-list");
    let listed = json!({ "listed": { "snapshots": 0, "chunks": 1, "digest": "" } });
    fixture.end(&job, &json!({ "version": 1, "result": listed }).to_string(), true);
    fixture.server.remove_uncached(&job);

    fixture.reconcile_repository().await;
    assert_eq!(fixture.nas()["status"]["catalog"]["lastError"], Value::Null);
}

#[tokio::test]
async fn scan_that_finds_the_repository_gone_starts_a_probe() {
    for (class, is_probed) in [("RepositoryNotInitialized", true), ("OperationFailed", false)] {
        let fixture = Fixture::new(10);
        fixture.set_results_endpoint();
        fixture.connects().await;
        // A requested probe may follow after a minute, but no periodic one is due.
        let last_probe = jiff::Timestamp::now() - jiff::SignedDuration::from_mins(1);
        fixture.server.edit(&repository_path(), |r| {
            r["status"]["health"]["lastProbeAt"] = json!(last_probe);
            r["metadata"]["annotations"][holdfast_api::names::SCAN_REQUESTED_AT] = json!("now");
        });
        fixture.reconcile_repository().await;
        let error = json!({ "class": class, "message": "no" });
        let message = json!({ "version": 1, "error": error, "result": "none" });
        fixture.end(&format!("{JOBS}/nas-list"), &message.to_string(), false);
        fixture.reconcile_repository().await;
        assert_eq!(fixture.nas()["status"]["catalog"]["lastError"], "no");
        fixture.reconcile_repository().await;
        assert_eq!(fixture.connecting().is_some(), is_probed, "{class}");
    }
}

#[tokio::test]
async fn volume_that_is_deleted_with_its_namespace_is_reported() {
    let fixture = Fixture::new(10);
    fixture
        .server
        .edit("/api/v1/namespaces/backup/persistentvolumeclaims/store", |pvc| {
            pvc["spec"] = json!({ "volumeName": "pv" })
        });
    for (policy, at_risk) in [("Delete", true), ("Retain", false)] {
        let volume =
            json!({ "metadata": { "name": "pv" }, "spec": { "persistentVolumeReclaimPolicy": policy } });
        fixture.server.put("/api/v1/persistentvolumes/pv", volume);
        fixture.reconcile_repository().await;
        let conditions = fixture.nas()["status"]["conditions"].to_string();
        assert_eq!(
            conditions.contains("kubectl patch pv pv"),
            at_risk,
            "{conditions}"
        );
    }
}

fn kopia_on_s3() -> Fixture {
    let fixture = Fixture::new(10);
    let keys = json!({ "AWS_ACCESS_KEY_ID": "eA==", "AWS_SECRET_ACCESS_KEY": "eA==" });
    fixture.server.put(
        "/api/v1/namespaces/backup/secrets/s3",
        json!({ "metadata": { "name": "s3" }, "data": keys }),
    );
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["engine"] = json!("Kopia");
        r["spec"]["backend"] = json!({ "s3": { "bucket": "b", "auth": { "secretRef": { "name": "s3" } } } });
    });
    fixture
}

#[tokio::test]
async fn object_locks_are_extended_when_due_even_during_a_hold() {
    let fixture = kopia_on_s3();
    let configure = |retention: Value| {
        fixture.server.edit(&repository_path(), |r| {
            r["spec"]["parameters"] = json!({ "blobRetention": retention });
            r["spec"]["health"] = json!({ "probe": { "enabled": false } });
            r["status"]["deletionProtection"] = json!({ "latestHeldDeletionAt": LONG_AGO });
        });
    };
    // Runs one bootstrap Job that reports locks for this many more hours, and returns its settings.
    let probe = async |hours: Option<i64>| {
        fixture.server.edit(&repository_path(), |r| {
            r["status"]["health"] = json!({ "lastProbeAt": LONG_AGO });
            r["status"]["catalog"] = json!({ "lastRefreshAt": jiff::Timestamp::now() });
        });
        fixture.reconcile_repository().await;
        let spec = crate::jobs::pod_fields::work(&fixture.connecting().expect("a bootstrap Job"));
        let until = hours.map(|hours| jiff::Timestamp::now() + jiff::SignedDuration::from_hours(hours));
        fixture
            .connects_with(json!({ "created": false, "snapshots": 0, "protectedUntil": until }))
            .await;
        spec["repository"]["kopia"].clone()
    };
    let status = || fixture.nas()["status"]["blobRetention"].clone();

    configure(json!({ "compliance": { "period": "100h" } }));
    let plain = json!({ "blobRetention": ["COMPLIANCE", 360_000] });
    assert_eq!(probe(None).await, plain, "connecting does not wait for locks");
    // A failed extension is retried, and 74 of 100 hours are not enough.
    for hours in [None, Some(74), Some(100)] {
        assert_eq!(probe(hours).await["extendLocksSeconds"], 3600);
        assert_eq!(status()["protectedUntil"].is_string(), hours.is_some());
    }
    let protected = status();
    assert_eq!(probe(None).await, plain);
    assert_eq!(status(), protected);
    let metrics = fixture.ctx.metrics.runtime.clone();
    metrics.set_leader(true);
    fixture.reconcile_repository().await;
    assert!(metrics.text().contains("kopiur_repository_lock_period_seconds{"));

    configure(json!({ "compliance": { "period": "24h" } }));
    probe(None).await;
    assert!(
        status().is_null(),
        "new data would expire before the recorded time"
    );
    configure(json!({ "governance": { "period": "24h" } }));
    assert_eq!(probe(None).await["blobRetention"], json!(["GOVERNANCE", 86_400]));
    configure(json!({ "disabled": true }));
    assert_eq!(probe(None).await, json!({ "blobRetention": ["none", 0] }));
}

#[tokio::test]
async fn stored_object_locks_are_extended_only_if_the_repository_is_writable() {
    let fixture = kopia_on_s3();
    // Runs one bootstrap Job whose result has these fields, and returns its settings.
    let probe = async |mut result: Value| {
        fixture.server.edit(&repository_path(), |r| {
            r["status"]["health"] = json!({ "lastProbeAt": LONG_AGO });
            r["status"]["connection"]["connectedAt"] = json!(LONG_AGO);
            r["status"]["catalog"] = json!({ "lastRefreshAt": jiff::Timestamp::now() });
        });
        fixture.reconcile_repository().await;
        let spec = crate::jobs::pod_fields::work(&fixture.connecting().expect("a bootstrap Job"));
        (result["created"], result["snapshots"]) = (json!(false), json!(0));
        fixture.connects_with(result).await;
        spec["repository"]["kopia"].clone()
    };
    let status = || fixture.nas()["status"]["blobRetention"].clone();
    let stored = json!({ "blobRetention": ["COMPLIANCE", 360_000] });
    let extend = json!({ "extendLocksSeconds": 3600 });

    set_mode(&fixture, "ReadOnly");
    for _ in 0..2 {
        assert_eq!(probe(stored.clone()).await, Value::Null);
    }

    set_mode(&fixture, "ReadWrite");
    let mut extended = stored.clone();
    extended["protectedUntil"] = json!(jiff::Timestamp::now() + jiff::SignedDuration::from_hours(100));
    assert_eq!(probe(extended).await, extend, "sets no parameter");
    assert_eq!(status()["periodSeconds"], 360_000);

    let protected = status();
    for result in [json!({ "parametersRefused": "no answer" }), stored] {
        assert_eq!(probe(result).await, Value::Null);
        assert_eq!(status(), protected);
    }

    // Another client shortens the period, and then turns the locks off.
    probe(json!({ "blobRetention": ["COMPLIANCE", 86_400] })).await;
    assert_eq!(status(), Value::Null);
    assert_eq!(probe(json!({})).await, extend);
    assert_eq!(probe(json!({})).await, Value::Null);
}

fn set_mode(fixture: &Fixture, mode: &str) {
    fixture
        .server
        .edit(&repository_path(), |r| r["spec"]["mode"] = json!(mode));
}

#[tokio::test]
async fn read_only_mode_connects_without_creation_or_maintenance() {
    let fixture = kopia_on_s3();
    set_mode(&fixture, "ReadOnly");
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["create"] = json!({ "enabled": true });
        r["status"] = json!({});
    });
    fixture.reconcile_repository().await;
    let spec = crate::jobs::pod_fields::work(&fixture.connecting().expect("a bootstrap Job"));
    assert_eq!(spec["operation"]["bootstrap"]["create"], false, "{spec}");

    // Maintenance is only reported for a repository that has connected.
    let fixture = kopia_on_s3();
    set_mode(&fixture, "ReadOnly");
    fixture.reconcile_repository().await;
    assert_eq!(
        fixture.condition(&fixture.nas(), "MaintenanceConfigured").1,
        "MaintenanceDisabled"
    );
}

#[tokio::test]
async fn read_only_mode_blocks_backups() {
    let fixture = Fixture::new(10);
    fixture.run("a");
    set_mode(&fixture, "ReadOnly");
    fixture.runs("a").await;
    let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(fixture.condition(&snapshot, "Ready").1, "RepositoryReadOnly");
    assert!(fixture.job_of("a").is_none());
}

#[tokio::test]
async fn read_only_mode_defers_deletions() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    set_mode(&fixture, "ReadOnly");
    fixture.reconcile().await;
    let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(
        fixture.condition(&snapshot, "DeletionBlocked").1,
        "RepositoryReadOnly"
    );
    assert!(fixture.job().is_none());
    set_mode(&fixture, "ReadWrite");
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
}

#[tokio::test]
async fn point_in_time_is_passed_to_mover_and_disables_maintenance() {
    let fixture = kopia_on_s3();
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["backend"]["s3"]["pointInTime"] = json!(LONG_AGO)
    });
    fixture.reconcile_repository().await;
    let spec = crate::jobs::pod_fields::work(&fixture.connecting().expect("a bootstrap Job"));
    assert_eq!(spec["repository"]["backend"]["s3"]["pointInTime"], LONG_AGO);
    assert_eq!(
        fixture.condition(&fixture.nas(), "MaintenanceConfigured").1,
        "MaintenanceDisabled"
    );
}

#[tokio::test]
async fn index_blobs_above_the_threshold_warn_once_without_blocking() {
    for (threshold, count, expected) in [
        (None, 1000, Some("True")),
        (None, 1001, Some("False")),
        (Some(5), 6, Some("False")),
        (Some(0), 5000, None),
    ] {
        let fixture = kopia_on_s3();
        fixture.server.edit(&repository_path(), |r| {
            r["spec"]["health"]["indexBlobWarnThreshold"] = json!(threshold)
        });
        fixture
            .connects_with(json!({ "created": false, "snapshots": 0, "indexBlobs": count }))
            .await;
        fixture.reconcile_repository().await;
        let status = fixture.nas()["status"].take();
        assert_eq!(status["storageStats"]["indexBlobCount"], count);
        let condition = status["conditions"]
            .as_array()
            .unwrap()
            .iter()
            .find(|c| c["type"] == "IndexBlobHealth");
        assert_eq!(condition.and_then(|c| c["status"].as_str()), expected);
        let events = fixture.server.writes(&Method::POST, "/events");
        let warnings = events.iter().filter(|e| e.body["reason"] == "TooManyIndexBlobs");
        assert_eq!(warnings.count(), usize::from(expected == Some("False")));
    }
}

#[tokio::test]
async fn sharing_the_unique_id_of_another_namespace_needs_its_password() {
    for (password, phase, id) in [("eA==", "Ready", json!("id")), ("eQ==", "Failed", Value::Null)] {
        let fixture = Fixture::new(10);
        let mut other = fixture.nas();
        other["metadata"]["namespace"] = json!("victim");
        other["metadata"]["uid"] = json!("victim");
        fixture
            .server
            .put(&repository_path().replace("/backup/", "/victim/"), other);
        fixture.server.put(
            "/api/v1/namespaces/victim/secrets/key",
            json!({ "metadata": { "name": "key" }, "data": { "KOPIA_PASSWORD": password } }),
        );
        fixture
            .server
            .edit(&repository_path(), |r| r["status"] = json!({}));
        fixture.reconcile_repository().await;
        let result = json!({ "bootstrapped": { "created": false, "snapshots": 0 } });
        let message = json!({ "version": 1, "uniqueId": "id", "result": result });
        fixture.end(&format!("{JOBS}/nas-bootstrap"), &message.to_string(), true);
        fixture.reconcile_repository().await;
        let status = &fixture.nas()["status"];
        assert_eq!(
            (&status["phase"], &status["uniqueId"]),
            (&json!(phase), &id),
            "{status}"
        );
    }
}

#[tokio::test]
async fn only_writable_objects_of_one_repository_are_reported_as_shared() {
    for (first, other, expected) in [
        ("ReadWrite", "ReadWrite", true),
        ("ReadWrite", "ReadOnly", false),
        ("ReadOnly", "ReadWrite", false),
    ] {
        let fixture = Fixture::new(10);
        let mut second = fixture.nas();
        second["metadata"] = json!({ "name": "second", "namespace": "backup", "uid": "second" });
        second["spec"]["mode"] = json!(other);
        fixture
            .server
            .put(&repository_path().replace("/nas", "/second"), second);
        set_mode(&fixture, first);
        fixture.connects().await;
        let conditions = fixture.nas()["status"]["conditions"].to_string();
        assert_eq!(
            conditions.contains("SharedRepository"),
            expected,
            "{first} {other}: {conditions}"
        );
    }
}

#[tokio::test]
async fn read_only_mode_allows_restores_and_catalog_scans() {
    let fixture = Fixture::new(10);
    set_mode(&fixture, "ReadOnly");
    fixture.restore_of(json!({}));
    let spec = crate::jobs::pod_fields::work(&fixture.writing_job().await);
    assert!(spec["operation"]["restore"].is_object(), "{spec}");

    let fixture = Fixture::new(10);
    set_mode(&fixture, "ReadOnly");
    fixture.set_results_endpoint();
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["catalog"] = json!({ "periodicRefresh": true })
    });
    fixture.connects().await;
    fixture.server.edit(&repository_path(), |r| {
        r["status"]["catalog"] = json!({ "lastRefreshAt": LONG_AGO })
    });
    fixture.reconcile_repository().await;
    assert_eq!(fixture.listings_begun(), 1, "{}", fixture.nas());
}

#[tokio::test]
async fn throttle_is_passed_to_mover() {
    let fixture = kopia_on_s3();
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["moverDefaults"]["throttle"] =
            json!({ "uploadBytesPerSecond": 7, "downloadBytesPerSecond": 9 })
    });
    fixture.reconcile_repository().await;
    let spec = crate::jobs::pod_fields::work(&fixture.connecting().expect("a bootstrap Job"));
    assert_eq!(
        spec["repository"]["throttle"],
        json!({ "upload": 7, "download": 9 })
    );
}
