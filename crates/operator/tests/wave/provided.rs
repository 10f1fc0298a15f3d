//! The Maintenance that the operator makes for a repository: once, as the repository says, and beside no other.

use crate::cluster_repository::{SHARED, shared};
use crate::story::{Story, repository_path};
use axum::http::Method;
use holdfast_operator::cache::keys::RepositoryKey;
use holdfast_operator::controllers::repository;
use serde_json::{Value, json};

const IN_BACKUP: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/backup/maintenances";
const OURS: &str = "/apis/kopiur.home-operations.com/v1alpha1/namespaces/holdfast-system/maintenances";

fn nas() -> RepositoryKey {
    RepositoryKey::Repository {
        namespace: "backup".to_owned(),
        name: "nas".to_owned(),
    }
}

async fn reconcile(story: &Story, key: &RepositoryKey) {
    // What was made is seen by the next one.
    for _ in 0..3 {
        repository::reconcile(&story.ctx, key).await.expect("a pass");
    }
}

/// A Kopia repository that says this of its maintenance.
fn kopia(maintenance: Value) -> Story {
    let story = Story::new(10);
    story.server.edit(&repository_path(), |r| {
        r["spec"]["engine"] = json!("Kopia");
        r["spec"]["maintenance"] = maintenance;
    });
    story
}

/// Those in the namespace of the repository.
fn there(story: &Story) -> Vec<Value> {
    let all = story.server.under(IN_BACKUP);
    all.into_iter().map(|(_, object)| object).collect()
}

fn configured(story: &Story, path: &str) -> (String, String) {
    let object = story.server.get(path).unwrap();
    let (status, reason, _) = story.condition(&object, "MaintenanceConfigured");
    (status, reason)
}

fn says(story: &Story, status: &str, reason: &str) {
    assert_eq!(
        configured(story, &repository_path()),
        (status.into(), reason.into())
    );
}

#[tokio::test]
async fn a_repository_that_says_nothing_is_maintained_by_one_that_goes_with_it() {
    let story = kopia(Value::Null);
    reconcile(&story, &nas()).await;
    let made = there(&story);
    assert_eq!(made.len(), 1);
    let meta = &made[0]["metadata"];
    assert_eq!(meta["name"], "holdfast-nas");
    assert_eq!(meta["labels"]["app.kubernetes.io/managed-by"], "holdfast");
    let repository = story.server.get(&repository_path()).unwrap();
    assert_eq!(meta["ownerReferences"][0]["uid"], repository["metadata"]["uid"]);
    assert_eq!(
        made[0]["spec"],
        json!({ "repository": { "kind": "Repository", "name": "nas" } })
    );
    says(&story, "True", "MaintenanceConfigured");
    assert!(
        repository["spec"]["maintenance"].is_null(),
        "nothing is written into what people wrote"
    );

    let writes = story.server.writes(&Method::PATCH, "/maintenances/").len();
    reconcile(&story, &nas()).await;
    assert_eq!(there(&story), made);
    assert_eq!(
        story.server.writes(&Method::PATCH, "/maintenances/").len(),
        writes
    );
    assert_eq!(story.server.writes(&Method::POST, "/maintenances").len(), 1);
}

#[tokio::test]
async fn what_a_repository_says_of_its_maintenance_reaches_ours_and_an_edit_too() {
    let story = kopia(Value::Null);
    reconcile(&story, &nas()).await;
    let whole = json!({
        "schedule": {
            "quick": { "cron": "0 * * * *", "jitter": "10m" },
            "full": { "cron": "0 2 * * *", "jitter": "30m" },
            "timezone": "Asia/Kolkata",
        },
        "failurePolicy": { "activeDeadlineSeconds": 4321, "backoffLimit": 5 },
        "takeoverPolicy": "Force",
        "namespace": "backup",
    });
    story
        .server
        .edit(&repository_path(), |r| r["spec"]["maintenance"] = whole.clone());
    reconcile(&story, &nas()).await;
    let spec = there(&story)[0]["spec"].clone();
    assert_eq!(spec["schedule"], whole["schedule"]);
    assert_eq!(spec["failurePolicy"], whole["failurePolicy"]);
    assert_eq!(spec["ownership"], json!({ "takeoverPolicy": "Force" }));

    // Somebody edits ours: it says again what the repository says.
    let path = format!("{IN_BACKUP}/holdfast-nas");
    story.server.edit(&path, |m| m["spec"]["schedule"] = Value::Null);
    reconcile(&story, &nas()).await;
    assert_eq!(there(&story)[0]["spec"], spec);

    // Where it says no jitter and no time zone itself, those of the schedules count.
    story.server.edit(&repository_path(), |r| {
        r["spec"]["maintenance"] = json!({ "schedule": { "quick": { "cron": "0 * * * *" } } });
        r["spec"]["scheduleDefaults"] = json!({ "timezone": "Europe/Oslo", "jitter": "5m" });
    });
    reconcile(&story, &nas()).await;
    assert_eq!(
        there(&story)[0]["spec"],
        json!({
            "repository": { "kind": "Repository", "name": "nas" },
            "schedule": {
                "quick": { "cron": "0 * * * *", "jitter": "5m" },
                "full": { "cron": "H H * * 0", "jitter": "5m" },
                "timezone": "Europe/Oslo",
            },
        })
    );

    story.server.edit(&repository_path(), |r| {
        r["spec"]["maintenance"] = json!({ "enabled": false });
    });
    reconcile(&story, &nas()).await;
    assert!(there(&story).is_empty(), "disabled, ours goes");
    says(&story, "False", "MaintenanceDisabled");
}

#[tokio::test]
async fn the_maintenance_that_people_made_stays_and_ours_goes() {
    let story = kopia(Value::Null);
    reconcile(&story, &nas()).await;
    let theirs = format!("{IN_BACKUP}/care");
    story.server.put(
        &theirs,
        json!({
            "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Maintenance",
            "metadata": { "name": "care", "namespace": "backup", "uid": "u-care", "generation": 1 },
            "spec": { "repository": { "name": "nas" } },
        }),
    );
    let before = story.server.get(&theirs);
    reconcile(&story, &nas()).await;
    assert_eq!(there(&story).len(), 1);
    assert_eq!(story.server.get(&theirs), before);
    says(&story, "True", "MaintenanceConfigured");
    story.server.edit(&repository_path(), |r| {
        r["spec"]["maintenance"] = json!({ "enabled": false });
    });
    reconcile(&story, &nas()).await;
    assert_eq!(story.server.get(&theirs), before);

    // It goes, and ours is made again.
    story
        .server
        .edit(&repository_path(), |r| r["spec"]["maintenance"] = json!({}));
    story.server.remove(&theirs);
    reconcile(&story, &nas()).await;
    assert_eq!(there(&story)[0]["metadata"]["name"], "holdfast-nas");
}

#[tokio::test]
async fn without_a_record_of_who_maintains_it_a_repository_has_to_ask() {
    let story = Story::new(10);
    reconcile(&story, &nas()).await;
    assert!(there(&story).is_empty());
    says(&story, "False", "MaintenanceNotConfigured");
    story.server.edit(&repository_path(), |r| {
        r["spec"]["maintenance"] = json!({ "enabled": true })
    });
    reconcile(&story, &nas()).await;
    assert_eq!(there(&story).len(), 1);
}

#[tokio::test]
async fn it_is_made_where_movers_run_and_nowhere_else() {
    let story = kopia(json!({ "namespace": "elsewhere" }));
    reconcile(&story, &nas()).await;
    assert!(there(&story).is_empty());
    says(&story, "False", "MaintenanceNamespaceUnresolved");

    let key = RepositoryKey::ClusterRepository {
        name: "shared".to_owned(),
    };
    for (namespace, made) in [
        (Value::Null, true),
        (json!("holdfast-system"), true),
        (json!("backup"), false),
    ] {
        let story = shared(10);
        story.server.edit(SHARED, |r| {
            r["spec"]["engine"] = json!("Kopia");
            r["spec"]["maintenance"] = json!({ "namespace": namespace });
        });
        reconcile(&story, &key).await;
        assert!(there(&story).is_empty());
        let ours = story.server.under(OURS);
        assert_eq!(!ours.is_empty(), made, "{namespace}");
        if let Some((path, object)) = ours.first() {
            assert!(path.ends_with("/holdfast-cluster-shared"), "{path}");
            assert_eq!(
                object["spec"]["repository"],
                json!({ "kind": "ClusterRepository", "name": "shared" })
            );
        }
        assert_eq!(configured(&story, SHARED).0, if made { "True" } else { "False" });
    }
}

#[tokio::test]
async fn a_job_that_only_bears_the_labels_tells_nothing_of_a_repository() {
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
        let story = Story::new(10);
        story.server.put(
            "/api/v1/namespaces/elsewhere",
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "elsewhere" } }),
        );
        story.server.edit(&repository_path(), |r| {
            r["metadata"]["uid"] = json!("u-nas");
            r["status"] = json!({});
        });
        let path = format!("/apis/batch/v1/namespaces/{namespace}/jobs/{name}");
        story.server.put(&path, forged(namespace, name));
        story.end(&path, &message.to_string(), true);
        reconcile(&story, &nas()).await;
        let status = story.server.get(&repository_path()).unwrap()["status"].clone();
        assert!(status["uniqueId"].is_null(), "{namespace}/{name}: {status}");
    }
}

#[tokio::test]
async fn two_objects_over_one_repository_have_one_maintenance() {
    let story = kopia(Value::Null);
    let mut second = story.server.get(&repository_path()).unwrap();
    second["metadata"] = json!({ "name": "again", "namespace": "backup" });
    story
        .server
        .put(&repository_path().replace("nas", "again"), second);
    let again = RepositoryKey::Repository {
        namespace: "backup".to_owned(),
        name: "again".to_owned(),
    };
    for key in [nas(), again.clone(), nas(), again] {
        reconcile(&story, &key).await;
    }
    assert_eq!(there(&story).len(), 1);
    for path in [repository_path(), repository_path().replace("nas", "again")] {
        assert_eq!(configured(&story, &path).0, "True", "{path}");
    }
}

#[tokio::test]
async fn one_that_the_api_server_does_not_take_is_said_in_the_condition() {
    let story = kopia(Value::Null);
    story.server.on_write(|write, _| {
        (write.method == Method::POST && write.path.ends_with("/maintenances"))
            .then_some(axum::http::StatusCode::FORBIDDEN)
    });
    reconcile(&story, &nas()).await;
    says(&story, "False", "MaintenanceApplyFailed");
}
