//! Tests when a health probe runs, and when it connects fully.

use super::kopia_on_s3;
use crate::deletion::cluster_repository::SHARED;
use crate::fixture::{Fixture, JOBS, job_spec, repository_path};
use crate::jobs::pod_fields::merge;
use crate::jobs::projection::projection_fixture;
use crate::runtime::logs::Log;
use axum::http::Method;
use holdfast_api::names;
use holdfast_operator::cache::keys::RepositoryKey;
use holdfast_operator::repository;
use holdfast_runtime::clock::Clock;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

fn hours_ago(hours: i64) -> Value {
    json!(Timestamp::now() - SignedDuration::from_hours(hours))
}

fn bootstrapped() -> Value {
    json!({ "created": false, "snapshots": 0, "indexBlobs": 7, "fingerprint": "f", "protectedUntil": hours_ago(-100) })
}

fn make_due(repository: &mut Value) {
    repository["status"]["health"]["lastProbeAt"] = hours_ago(1);
}

/// A connected repository whose probe is due.
async fn due(parameters: Value) -> Fixture {
    let fixture = kopia_on_s3();
    fixture
        .server
        .edit(&repository_path(), |r| r["spec"]["parameters"] = parameters);
    fixture.connects_with(bootstrapped()).await;
    fixture.server.edit(&repository_path(), make_due);
    fixture
}

/// Reconciles the repository, and returns the operation of its bootstrap Job.
async fn operation(fixture: &Fixture) -> Option<Value> {
    fixture.reconcile_repository().await;
    Some(job_spec(&fixture.connecting()?)["operation"].take())
}

fn full_connection() -> Option<Value> {
    Some(json!({ "bootstrap": { "create": false } }))
}

async fn finish_probe(fixture: &Fixture, fingerprint: Option<&str>) {
    assert_eq!(operation(fixture).await, Some(json!("probe")));
    let message = json!({ "version": 1, "result": { "probed": { "fingerprint": fingerprint } } });
    fixture.end(&format!("{JOBS}/nas-bootstrap"), &message.to_string(), true);
    fixture.reconcile_repository().await;
}

async fn back_up(fixture: &Fixture) {
    fixture.run("a");
    fixture.runs("a").await;
    fixture.complete_backup("a").await;
}

#[tokio::test]
async fn successful_probe_is_not_logged() {
    let fixture = due(Value::Null).await;
    let log = Log::capture(tracing::Level::INFO);
    finish_probe(&fixture, Some("f")).await;
    assert_eq!(log.text(), "");
}

#[tokio::test]
async fn probe_connects_fully_only_if_the_fingerprint_differs() {
    for (fingerprint, next) in [
        (Some("f"), None),
        (Some("other"), full_connection()),
        (None, full_connection()),
    ] {
        let fixture = due(Value::Null).await;
        finish_probe(&fixture, fingerprint).await;
        assert_eq!(operation(&fixture).await, next, "{fingerprint:?}");
        let status = fixture.nas()["status"].take();
        assert_eq!(status["phase"], "Ready");
        assert_eq!(status["storageStats"]["indexBlobCount"], 7);
    }
}

#[tokio::test]
async fn successful_job_postpones_the_probe_without_a_write() {
    let mut fixture = due(Value::Null).await;
    let writes = || fixture.server.writes(&Method::PATCH, &repository_path()).len();
    let before = writes();
    back_up(&fixture).await;
    assert_eq!(operation(&fixture).await, None);
    assert_eq!(writes(), before);
    fixture.ctx.clock = Clock::new(|| Timestamp::now() + SignedDuration::from_mins(31));
    assert_eq!(operation(&fixture).await, Some(json!("probe")));
}

#[tokio::test]
async fn successful_job_does_not_postpone_a_full_connection() {
    let repository = repository_path();
    let secret = "/api/v1/namespaces/backup/secrets/key";
    for (path, change) in [
        (secret, json!({ "data": { "KOPIA_PASSWORD": "eQ==" } })),
        (
            &repository,
            json!({ "spec": { "backend": { "s3": { "bucket": "other" } } } }),
        ),
        (
            &repository,
            json!({ "metadata": { "annotations": { names::REVERIFY_REQUESTED_AT: "now" } } }),
        ),
        (
            &repository,
            json!({ "status": { "connection": { "failures": 1 } } }),
        ),
        (
            &repository,
            json!({ "status": { "connection": { "connectedAt": hours_ago(25) } } }),
        ),
    ] {
        let fixture = due(Value::Null).await;
        back_up(&fixture).await;
        fixture.server.edit(path, |object| merge(object, &change));
        assert_eq!(operation(&fixture).await, full_connection(), "{change}");
    }
}

#[tokio::test]
async fn object_lock_is_checked_and_extended_despite_successful_jobs() {
    let fixture = due(json!({ "blobRetention": { "compliance": { "period": "100h" } } })).await;
    back_up(&fixture).await;
    finish_probe(&fixture, Some("f")).await;
    fixture.server.edit(&repository_path(), |r| {
        make_due(r);
        r["status"]["blobRetention"]["protectedUntil"] = hours_ago(-74);
    });
    assert_eq!(operation(&fixture).await, full_connection());
    let spec = job_spec(&fixture.connecting().unwrap());
    assert_eq!(spec["repository"]["kopia"]["extendLocksSeconds"], 3600);
}

#[tokio::test]
async fn changed_lock_setting_is_applied_or_rejected_at_once() {
    let fixture = due(Value::Null).await;
    let set_period = |period: &str| {
        fixture.server.edit(&repository_path(), |r| {
            r["spec"]["parameters"] = json!({ "blobRetention": { "compliance": { "period": period } } });
        });
    };
    let connect = async |refusal: Option<&str>| {
        let result = json!({ "created": false, "snapshots": 0, "parametersRefused": refusal });
        fixture.connects_with(result).await;
        // Stands for the scan that follows a change of the settings.
        fixture.server.edit(&repository_path(), |r| {
            r["status"]["catalog"] = json!({ "lastRefreshAt": Timestamp::now() });
        });
    };

    set_period("100h");
    connect(None).await;
    assert_eq!(operation(&fixture).await, full_connection());
    let spec = job_spec(&fixture.connecting().unwrap());
    assert_eq!(spec["repository"]["kopia"]["extendLocksSeconds"], 3600);

    connect(Some("cannot extend")).await;
    assert_eq!(
        operation(&fixture).await,
        None,
        "a failure waits for the next probe"
    );

    set_period("200h");
    connect(Some("no Object Lock")).await;
    fixture.assert_cause(
        &fixture.nas(),
        "ParametersRejected",
        "InvalidSpec",
        "no Object Lock",
    );
    assert_eq!(operation(&fixture).await, None);
}

#[tokio::test]
async fn job_in_a_tenants_namespace_does_not_postpone_the_probe_of_a_cluster_repository() {
    const JOB: &str = "/apis/batch/v1/namespaces/holdfast-system/jobs/cluster-shared-bootstrap";
    let fixture = projection_fixture();
    let key = RepositoryKey::ClusterRepository {
        name: "shared".to_owned(),
    };
    let reconcile = async || repository::reconcile(&fixture.ctx, &key).await.unwrap();
    reconcile().await;
    let message = json!({ "version": 1, "uniqueId": "id", "result": { "bootstrapped": bootstrapped() } });
    fixture.end(JOB, &message.to_string(), true);
    reconcile().await;
    fixture.server.edit(SHARED, make_due);
    fixture.projecting("a");
    fixture.runs("a").await;
    fixture.complete_backup("a").await;
    reconcile().await;
    assert_eq!(job_spec(&fixture.server.get(JOB).unwrap())["operation"], "probe");
}

#[tokio::test]
async fn damage_that_a_persistent_cache_hides_is_reported_within_a_day() {
    for probe in [
        json!({}),
        json!({ "interval": "168h" }),
        json!({ "enabled": false }),
    ] {
        let fixture = due(Value::Null).await;
        back_up(&fixture).await;
        fixture.server.edit(&repository_path(), |r| {
            r["spec"]["health"] = json!({ "probe": probe });
            r["spec"]["moverDefaults"] = json!({ "cache": { "mode": "Persistent" } });
            r["status"]["health"]["lastProbeAt"] = hours_ago(0);
            r["status"]["connection"]["connectedAt"] = hours_ago(24);
        });
        assert_eq!(operation(&fixture).await, full_connection(), "{probe}");
        assert!(
            !fixture
                .connecting()
                .unwrap()
                .to_string()
                .contains("persistentVolumeClaim")
        );
        let error = json!({ "class": "SnapshotsDamaged", "message": "cannot list backups" });
        let outcome = json!({ "version": 1, "error": error, "result": "none" });
        fixture.end(&format!("{JOBS}/nas-bootstrap"), &outcome.to_string(), false);
        fixture.reconcile_repository().await;
        fixture.assert_cause(&fixture.nas(), "Ready", "SnapshotsDamaged", "cannot list backups");
    }
}
