//! Tests for the Maintenance object that the operator creates from a repository's `spec.maintenance`.

use crate::deletion::cluster_repository::{SHARED, shared};
use crate::fixture::{Fixture, repository_path, settle};
use axum::http::Method;
use holdfast_operator::cache::keys::RepositoryKey;
use holdfast_operator::repository;
use serde_json::{Value, json};

const IN_BACKUP: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/maintenances";
const IN_OPERATOR_NAMESPACE: &str =
    "/apis/kopiur.home-operations.com/v1alpha1/namespaces/holdfast-system/maintenances";

fn nas() -> RepositoryKey {
    RepositoryKey::Repository {
        namespace: "backup".to_owned(),
        name: "nas".to_owned(),
    }
}

async fn reconcile(fixture: &Fixture, key: &RepositoryKey) {
    settle(fixture, async || {
        repository::reconcile(&fixture.ctx, key).await.expect("reconcile")
    })
    .await;
}

/// Returns a fixture with a Kopia repository that has the given `spec.maintenance`.
fn kopia(maintenance: Value) -> Fixture {
    let fixture = Fixture::new(10);
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["engine"] = json!("Kopia");
        r["spec"]["maintenance"] = maintenance;
    });
    fixture
}

/// Returns the Maintenance objects in the repository's namespace.
fn maintenances(fixture: &Fixture) -> Vec<Value> {
    let all = fixture.server.under(IN_BACKUP);
    all.into_iter().map(|(_, object)| object).collect()
}

fn configured(fixture: &Fixture, path: &str) -> (String, String) {
    let object = fixture.server.get(path).unwrap();
    let (status, reason, _) = fixture.condition(&object, "MaintenanceConfigured");
    (status, reason)
}

fn assert_configured(fixture: &Fixture, status: &str, reason: &str) {
    assert_eq!(
        configured(fixture, &repository_path()),
        (status.into(), reason.into())
    );
}

#[tokio::test]
async fn repository_gets_owned_maintenance_by_default() {
    let fixture = kopia(Value::Null);
    reconcile(&fixture, &nas()).await;
    let created = maintenances(&fixture);
    assert_eq!(created.len(), 1);
    let meta = &created[0]["metadata"];
    assert_eq!(meta["name"], "holdfast-nas");
    assert_eq!(meta["labels"]["app.kubernetes.io/managed-by"], "holdfast");
    let repository = fixture.server.get(&repository_path()).unwrap();
    assert_eq!(meta["ownerReferences"][0]["uid"], repository["metadata"]["uid"]);
    assert_eq!(
        created[0]["spec"],
        json!({ "repository": { "kind": "Repository", "name": "nas" } })
    );
    assert_configured(&fixture, "True", "MaintenanceConfigured");
    assert!(
        repository["spec"]["maintenance"].is_null(),
        "the operator must not change the spec"
    );

    let writes = fixture.server.writes(&Method::PATCH, "/maintenances/").len();
    reconcile(&fixture, &nas()).await;
    assert_eq!(maintenances(&fixture), created);
    assert_eq!(
        fixture.server.writes(&Method::PATCH, "/maintenances/").len(),
        writes
    );
    assert_eq!(fixture.server.writes(&Method::POST, "/maintenances").len(), 1);
}

#[tokio::test]
async fn managed_maintenance_follows_repository_spec() {
    let fixture = kopia(Value::Null);
    reconcile(&fixture, &nas()).await;
    let settings = json!({
        "schedule": {
            "quick": { "cron": "0 * * * *", "jitter": "10m" },
            "full": { "cron": "0 2 * * *", "jitter": "30m" },
            "timezone": "Asia/Kolkata",
        },
        "failurePolicy": { "activeDeadlineSeconds": 4321, "backoffLimit": 5, "podStartupDeadlineSeconds": 77 },
        "takeoverPolicy": "Force",
        "namespace": "backup",
    });
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["maintenance"] = settings.clone()
    });
    reconcile(&fixture, &nas()).await;
    let spec = maintenances(&fixture)[0]["spec"].clone();
    assert_eq!(spec["schedule"], settings["schedule"]);
    assert_eq!(spec["failurePolicy"], settings["failurePolicy"]);
    assert_eq!(spec["ownership"], json!({ "takeoverPolicy": "Force" }));

    // Manual edits are reverted.
    let path = format!("{IN_BACKUP}/holdfast-nas");
    fixture
        .server
        .edit(&path, |m| m["spec"]["schedule"] = Value::Null);
    reconcile(&fixture, &nas()).await;
    assert_eq!(maintenances(&fixture)[0]["spec"], spec);

    // Jitter and time zone fall back to `scheduleDefaults`.
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["maintenance"] = json!({ "schedule": { "quick": { "cron": "0 * * * *" } } });
        r["spec"]["scheduleDefaults"] = json!({ "timezone": "Europe/Oslo", "jitter": "5m" });
    });
    reconcile(&fixture, &nas()).await;
    assert_eq!(
        maintenances(&fixture)[0]["spec"],
        json!({
            "repository": { "kind": "Repository", "name": "nas" },
            "schedule": {
                "quick": { "cron": "0 * * * *", "jitter": "5m" },
                "full": { "cron": "H H(7-11) * * *", "jitter": "5m" },
                "timezone": "Europe/Oslo",
            },
        })
    );

    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["maintenance"] = json!({ "enabled": false });
    });
    reconcile(&fixture, &nas()).await;
    assert!(
        maintenances(&fixture).is_empty(),
        "disabling deletes the managed Maintenance"
    );
    assert_configured(&fixture, "False", "MaintenanceDisabled");
}

#[tokio::test]
async fn user_maintenance_replaces_managed_one() {
    let fixture = kopia(Value::Null);
    reconcile(&fixture, &nas()).await;
    let user_path = format!("{IN_BACKUP}/care");
    fixture.server.put(
        &user_path,
        json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Maintenance",
            "metadata": { "name": "care", "namespace": "backup", "uid": "u-care", "generation": 1 },
            "spec": { "repository": { "name": "nas" } },
        }),
    );
    let before = fixture.server.get(&user_path);
    reconcile(&fixture, &nas()).await;
    assert_eq!(maintenances(&fixture).len(), 1);
    assert_eq!(fixture.server.get(&user_path), before);
    assert_configured(&fixture, "True", "MaintenanceConfigured");
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["maintenance"] = json!({ "enabled": false });
    });
    reconcile(&fixture, &nas()).await;
    assert_eq!(fixture.server.get(&user_path), before);

    // The managed Maintenance is recreated once the user's is deleted.
    fixture
        .server
        .edit(&repository_path(), |r| r["spec"]["maintenance"] = json!({}));
    fixture.server.remove(&user_path);
    reconcile(&fixture, &nas()).await;
    assert_eq!(maintenances(&fixture)[0]["metadata"]["name"], "holdfast-nas");
}

#[tokio::test]
async fn engine_without_ownership_record_requires_opt_in() {
    let fixture = Fixture::new(10);
    reconcile(&fixture, &nas()).await;
    assert!(maintenances(&fixture).is_empty());
    assert_configured(&fixture, "False", "MaintenanceNotConfigured");
    fixture.server.edit(&repository_path(), |r| {
        r["spec"]["maintenance"] = json!({ "enabled": true })
    });
    reconcile(&fixture, &nas()).await;
    assert_eq!(maintenances(&fixture).len(), 1);
}

#[tokio::test]
async fn managed_maintenance_is_created_only_in_mover_namespace() {
    let fixture = kopia(json!({ "namespace": "elsewhere" }));
    reconcile(&fixture, &nas()).await;
    assert!(maintenances(&fixture).is_empty());
    assert_configured(&fixture, "False", "MaintenanceNamespaceUnresolved");

    let key = RepositoryKey::ClusterRepository {
        name: "shared".to_owned(),
    };
    for (namespace, created) in [
        (Value::Null, true),
        (json!("holdfast-system"), true),
        (json!("backup"), false),
    ] {
        let fixture = shared(10);
        fixture.server.edit(SHARED, |r| {
            r["spec"]["engine"] = json!("Kopia");
            r["spec"]["maintenance"] = json!({ "namespace": namespace });
            r["spec"]["allowedNamespaces"] = json!({ "list": [] });
        });
        reconcile(&fixture, &key).await;
        assert!(maintenances(&fixture).is_empty());
        let ours = fixture.server.under(IN_OPERATOR_NAMESPACE);
        assert_eq!(!ours.is_empty(), created, "{namespace}");
        if let Some((path, object)) = ours.first() {
            assert!(path.ends_with("/holdfast-cluster-shared"), "{path}");
            assert_eq!(
                object["spec"]["repository"],
                json!({ "kind": "ClusterRepository", "name": "shared" })
            );
        }
        assert_eq!(
            configured(&fixture, SHARED).0,
            if created { "True" } else { "False" }
        );
    }
}

#[tokio::test]
async fn forged_bootstrap_job_is_ignored() {
    let forged = |namespace: &str, name: &str| {
        json!({
            "apiVersion": "batch/v1", "kind": "Job",
            "metadata": { "name": name, "namespace": namespace, "labels": {
                "app.kubernetes.io/managed-by": "holdfast",
                "kopiur.home-operations.com/op": "repository-bootstrap",
                "kopiur.home-operations.com/owner-uid": "u-nas",
            } },
            "spec": { "template": {} },
        })
    };
    let message = json!({ "version": 1, "uniqueId": "theirs", "result": { "bootstrapped": { "created": false, "snapshots": 0 } } });
    for (namespace, name) in [
        ("elsewhere", "nas-bootstrap"),
        ("backup", "nas-bootstrap"),
        ("backup", "mine"),
    ] {
        let fixture = Fixture::new(10);
        fixture.server.put(
            "/api/v1/namespaces/elsewhere",
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "elsewhere" } }),
        );
        fixture.server.edit(&repository_path(), |r| {
            r["metadata"]["uid"] = json!("u-nas");
            r["status"] = json!({});
        });
        let path = format!("/apis/batch/v1/namespaces/{namespace}/jobs/{name}");
        fixture.server.put(&path, forged(namespace, name));
        fixture.end(&path, &message.to_string(), true);
        reconcile(&fixture, &nas()).await;
        let status = fixture.server.get(&repository_path()).unwrap()["status"].clone();
        assert!(status["uniqueId"].is_null(), "{namespace}/{name}: {status}");
    }
}

#[tokio::test]
async fn objects_sharing_a_repository_share_one_maintenance() {
    let fixture = kopia(Value::Null);
    let mut second = fixture.server.get(&repository_path()).unwrap();
    second["metadata"] = json!({ "name": "again", "namespace": "backup" });
    fixture
        .server
        .put(&repository_path().replace("nas", "again"), second);
    let again = RepositoryKey::Repository {
        namespace: "backup".to_owned(),
        name: "again".to_owned(),
    };
    for key in [nas(), again.clone(), nas(), again] {
        reconcile(&fixture, &key).await;
    }
    assert_eq!(maintenances(&fixture).len(), 1);
    for path in [repository_path(), repository_path().replace("nas", "again")] {
        assert_eq!(configured(&fixture, &path).0, "True", "{path}");
    }
}

#[tokio::test]
async fn rejected_maintenance_is_reported_in_condition() {
    let fixture = kopia(Value::Null);
    fixture.server.on_write(|write, _| {
        (write.method == Method::POST && write.path.ends_with("/maintenances"))
            .then_some(axum::http::StatusCode::FORBIDDEN)
    });
    reconcile(&fixture, &nas()).await;
    assert_configured(&fixture, "False", "MaintenanceApplyFailed");
}

#[tokio::test]
async fn maintenance_generated_by_kopiur_follows_the_repository_spec() {
    let fixture = shared(10);
    let key = RepositoryKey::ClusterRepository {
        name: "shared".into(),
    };
    fixture.server.edit(SHARED, |r| {
        r["spec"]["engine"] = json!("Kopia");
        r["spec"]["maintenance"] = json!({ "namespace": "backup", "schedule": { "timezone": "Asia/Tokyo" } });
    });
    let version = "kopiur.home-operations.com/v1alpha1";
    let uid = fixture.server.get(SHARED).unwrap()["metadata"]["uid"].clone();
    let owner = json!({ "apiVersion": version, "kind": "ClusterRepository", "name": "shared", "uid": uid, "controller": true });
    fixture.server.put(
        &format!("{IN_BACKUP}/shared"),
        json!({
            "apiVersion": version, "kind": "Maintenance",
            "metadata": { "name": "shared", "namespace": "backup", "uid": "m", "ownerReferences": [owner] },
            "spec": { "repository": { "kind": "ClusterRepository", "name": "shared" } },
        }),
    );
    reconcile(&fixture, &key).await;
    let all = maintenances(&fixture);
    assert_eq!(all.len(), 1);
    assert_eq!(all[0]["metadata"]["uid"], "m");
    assert_eq!(all[0]["spec"]["schedule"]["timezone"], "Asia/Tokyo");
    assert!(fixture.server.under(IN_OPERATOR_NAMESPACE).is_empty());

    fixture
        .server
        .edit(SHARED, |r| r["spec"]["maintenance"] = json!({}));
    reconcile(&fixture, &key).await;
    assert!(maintenances(&fixture).is_empty());
    assert_eq!(fixture.server.under(IN_OPERATOR_NAMESPACE).len(), 1);
}

#[tokio::test]
async fn foreign_owner_is_a_problem_once_it_stops_running_maintenance() {
    for (takeover, last_run, status, reason) in [
        (
            "Never",
            Some("2026-02-28T00:00:00Z"),
            "True",
            "MaintainedElsewhere",
        ),
        ("Never", Some("2026-02-01T00:00:00Z"), "False", "TakeoverRequired"),
        ("Never", None, "False", "TakeoverRequired"),
        ("Force", None, "True", "MaintenanceConfigured"),
    ] {
        let fixture = kopia(json!({ "takeoverPolicy": takeover }));
        fixture.server.edit(&repository_path(), |r| {
            r["status"]["maintenanceOwner"] =
                json!({ "name": "ann@laptop", "lastRunAt": last_run, "observedAt": "2026-03-01T00:00:00Z" });
        });
        reconcile(&fixture, &nas()).await;
        assert_configured(&fixture, status, reason);
    }
}
