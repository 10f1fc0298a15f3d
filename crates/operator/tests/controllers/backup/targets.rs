//! Tests SnapshotPolicies with several sources and repositories.

use crate::backup::csi::put;
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use crate::jobs::pod_fields::{merge, policy_path, work};
use axum::http::{Method, StatusCode};
use holdfast_api::names;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::identity;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const ALL: [&str; 4] = ["far/data", "far/logs", "nas/data", "nas/logs"];

pub fn spec() -> Value {
    json!({
        "repository": null, "repositories": [{ "name": "nas" }, { "kind": "Repository", "name": "far", "namespace": "backup" }],
        "sources": [{ "pvc": { "name": "data" } }, { "pvc": { "name": "logs" } }],
    })
}

fn far_path() -> String {
    repository_path().replace("/nas", "/far")
}

fn edit(fixture: &Fixture, path: &str, patch: Value) {
    fixture.server.edit(path, |object| merge(object, &patch));
}

/// Policy `p` with [`spec`], and its pending manual Snapshot `a`. Repository `far` has its own default username.
pub fn two_by_two() -> Fixture {
    let fixture = Fixture::new(3);
    fixture.run("a");
    let mut far = fixture.server.get(&repository_path()).unwrap();
    far["metadata"] = json!({ "name": "far", "namespace": "backup" });
    far["spec"]["identityDefaults"] = json!({ "usernameExpr": "'offsite'" });
    far["status"]["uniqueId"] = json!("far-id");
    fixture.server.put(&far_path(), far);
    put(
        &fixture,
        "/api/v1/namespaces/backup/persistentvolumeclaims",
        "logs",
        json!({}),
    );
    edit(
        &fixture,
        &policy_path(),
        json!({ "metadata": { "finalizers": [names::POLICY_FINALIZER] }, "spec": spec() }),
    );
    fixture
}

/// Creates successful Snapshots `<repository>-<pvc>-<n>`, where 0 is the newest.
pub fn backups(fixture: &Fixture, repository: &str, pvc: &str, count: i64) {
    let (username, id) = if repository == "far" {
        ("offsite", "far-id")
    } else {
        ("p", "id")
    };
    for n in 0..count {
        let name = format!("{repository}-{pvc}-{n}");
        let path = format!("/pvc/{pvc}");
        fixture.kept(&name);
        let status = json!({
            "timing": { "endTime": Timestamp::now() - SignedDuration::from_secs(n + 1) },
            "snapshot": { "identity": { "username": username, "sourcePath": path } },
            "resolved": { "repository": { "name": repository }, "uniqueId": id, "sources": [{ "pvc": pvc, "sourcePath": path }] },
        });
        edit(fixture, &snapshot_path(&name), json!({ "status": status }));
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

/// Reconciles all Snapshots and returns `<repository>/<PVC>` of every Job.
async fn start_all(fixture: &Fixture) -> Vec<String> {
    settle(fixture, async || {
        for child in fixture.children() {
            fixture.runs(&text(&child["metadata"]["name"])).await;
        }
    })
    .await;
    let mut found = Vec::new();
    for (_, job) in fixture.server.under(JOBS) {
        let far = job["metadata"]["annotations"][names::BACKUP_REPOSITORY_ID] == "far-id";
        let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
        let volume = volumes.iter().find(|v| v["name"] == "source-0").unwrap();
        let pvc = text(&volume["persistentVolumeClaim"]["claimName"]);
        let source = work(&job)["operation"]["backup"]["items"][0]["source"].take();
        assert_eq!(source["path"], format!("/pvc/{pvc}"));
        assert_eq!(source["username"], if far { "offsite" } else { "p" });
        found.push(format!("{}/{pvc}", if far { "far" } else { "nas" }));
    }
    found.sort();
    found
}

#[tokio::test]
async fn manual_snapshot_backs_up_every_selected_target() {
    let far = json!({ "kind": "Repository", "name": "far", "namespace": "backup" });
    for (spec, expected) in [
        (json!({}), &ALL[..]),
        (json!({ "repository": far }), &ALL[..2]),
        (
            json!({ "repository": far, "pvc": { "name": "logs" } }),
            &ALL[1..2],
        ),
        (json!({ "pvc": { "name": "store" } }), &[]),
        (
            json!({ "repository": { "kind": "ClusterRepository", "name": "far" } }),
            &[],
        ),
        (
            json!({ "repository": { "name": "far", "namespace": "other" } }),
            &[],
        ),
    ] {
        let fixture = two_by_two();
        edit(&fixture, &snapshot_path("a"), json!({ "spec": spec }));
        assert_eq!(start_all(&fixture).await, expected, "{spec}");
        let status = fixture.server.get(&snapshot_path("a")).unwrap()["status"].take();
        assert_eq!(
            status["failure"]["kopiaErrorClass"] == "SourceNotInPolicy",
            expected.is_empty()
        );
    }
}

#[tokio::test]
async fn interrupted_split_creates_no_duplicates() {
    let fixture = two_by_two();
    fixture.server.on_write(|write, _| {
        (write.method == Method::POST && write.body["spec"]["repository"]["name"] == "far")
            .then_some(StatusCode::FORBIDDEN)
    });
    fixture.runs("a").await;
    let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(
        &snapshot,
        "Ready",
        "ApiRequestRejected",
        "Cannot create the Snapshot",
    );
    fixture.server.on_write(|_, _| None);
    assert_eq!(start_all(&fixture).await, ALL);
}

#[tokio::test]
async fn snapshot_that_never_started_can_be_deleted() {
    let fixture = two_by_two();
    let deleted = Timestamp::now() - SignedDuration::from_mins(1);
    edit(
        &fixture,
        &snapshot_path("a"),
        json!({ "metadata": { "deletionTimestamp": deleted } }),
    );
    fixture.reconcile_unresolved().await;
    assert_eq!(fixture.server.get(&snapshot_path("a")), None);
}

#[tokio::test]
async fn schedule_runs_each_target_independently() {
    let fixture = two_by_two();
    fixture.server.remove(&snapshot_path("a"));
    fixture.due_schedule(
        json!({ "policyRef": { "name": "p" }, "schedule": { "cron": *crate::schedule::EVERY_TEN_MINUTES } }),
    );
    edit(
        &fixture,
        &far_path(),
        json!({ "status": { "phase": "Degraded" } }),
    );
    fixture.schedule_now().await;
    assert_eq!(start_all(&fixture).await, ALL[2..]);
    for (_, job) in fixture.server.under(JOBS) {
        fixture.complete_backup(&text(&job["metadata"]["name"])).await;
    }
    let schedule = snapshot_path("nightly").replace("/snapshots/", "/snapshotschedules/");
    edit(
        &fixture,
        &schedule,
        json!({ "status": { "nextSchedule": { "at": Timestamp::now() } } }),
    );
    fixture.schedule_now().await;
    let count = |prefix: &str| {
        fixture
            .children()
            .iter()
            .filter(|c| text(&c["metadata"]["name"]).starts_with(prefix))
            .count()
    };
    assert_eq!(count("nightly-pvc-logs-repo-nas-"), 2);
    assert_eq!(count("nightly-pvc-logs-repo-far-"), 1);
    assert_eq!(count(""), 6);
}

async fn keep_one(fixture: &Fixture) -> Vec<String> {
    edit(
        fixture,
        &policy_path(),
        json!({ "spec": { "retention": { "keepLatest": 1 } } }),
    );
    fixture.retention().await;
    let mut pruned = fixture.children();
    pruned.retain(|s| s["metadata"]["deletionTimestamp"].is_string());
    pruned.iter().map(|s| text(&s["metadata"]["name"])).collect()
}

#[tokio::test]
async fn retention_applies_per_target() {
    let fixture = two_by_two();
    for (repository, pvc, count) in [
        ("nas", "data", 3),
        ("nas", "logs", 1),
        ("far", "data", 8),
        ("far", "logs", 2),
    ] {
        backups(&fixture, repository, pvc, count);
    }
    let pruned = keep_one(&fixture).await;
    let count = |prefix: &str| pruned.iter().filter(|name| name.starts_with(prefix)).count();
    assert_eq!(
        ["nas-data", "nas-logs", "far-data", "far-logs"].map(count),
        [2, 0, 7, 1]
    );
}

#[tokio::test]
async fn missing_repository_pauses_only_its_own_retention() {
    let fixture = two_by_two();
    backups(&fixture, "nas", "data", 2);
    backups(&fixture, "far", "data", 2);
    fixture.server.remove(&repository_path());
    assert_eq!(keep_one(&fixture).await, ["far-data-1"]);
    let policy = fixture.server.get(&policy_path()).unwrap();
    assert_eq!(fixture.condition(&policy, "Ready").1, "RepositoryNotFound");
}

#[tokio::test]
async fn identity_is_reserved_and_kept_in_every_repository() {
    let fixture = two_by_two();
    backups(&fixture, "far", "logs", 1);
    fixture.retention().await;
    for (pvc, taken) in [("data", true), ("logs", true), ("other", false)] {
        let spec = json!({ "repository": { "name": "far" }, "sources": [{ "pvc": { "name": pvc } }] });
        let rival = holdfast_api::SnapshotPolicy::new("q", serde_json::from_value(spec).unwrap());
        let resolved = identity::of(&fixture.ctx.cache, &ObjectKey::new("backup", "q"), &rival);
        assert_eq!(resolved.is_err(), taken, "{pvc}: {resolved:?}");
    }
    edit(
        &fixture,
        &far_path(),
        json!({ "spec": { "identityDefaults": null } }),
    );
    fixture.retention().await;
    let policy = fixture.server.get(&policy_path()).unwrap();
    assert_eq!(fixture.condition(&policy, "IdentityChangeHeld").0, "True");
    assert_eq!(start_all(&fixture).await, ALL);
}

#[tokio::test]
async fn sources_with_the_same_path_are_invalid() {
    let fixture = two_by_two();
    fixture.server.edit(&policy_path(), |p| {
        p["spec"]["sources"][1]["sourcePathOverride"] = json!("/pvc/data")
    });
    assert!(start_all(&fixture).await.is_empty());
    let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
    assert!(fixture.condition(&snapshot, "Ready").2.contains("same path"));
}

#[tokio::test]
async fn restore_selects_source_and_repository_and_never_guesses() {
    for (repository, path, pvc, expected) in [
        (Some("far"), None, "logs", Ok(["offsite", "/pvc/logs", "far-id"])),
        (
            Some("nas"),
            Some("/pvc/logs"),
            "data",
            Ok(["p", "/pvc/logs", "id"]),
        ),
        (None, None, "logs", Err("spec.repository")),
        (Some("nas"), None, "new", Err("/pvc/data, /pvc/logs")),
        (Some("nas"), Some("/typo"), "data", Err("/pvc/data, /pvc/logs")),
    ] {
        let fixture = two_by_two();
        put(
            &fixture,
            "/api/v1/namespaces/backup/persistentvolumeclaims",
            pvc,
            json!({ "spec": {} }),
        );
        fixture.restore_of(json!({
            "repository": repository.map(|name| json!({ "name": name })),
            "source": { "identity": null, "fromPolicy": { "name": "p", "sourcePath": path } },
            "target": { "pvcRef": { "name": pvc } },
        }));
        fixture.reconcile_restore().await;
        match expected {
            Ok(values) => {
                let spec = work(&fixture.only_job().1).to_string();
                assert!(values.iter().all(|v| spec.contains(&format!("{v:?}"))), "{spec}");
            }
            Err(hint) => {
                let restore = fixture
                    .server
                    .get(&snapshot_path("back").replace("/snapshots/", "/restores/"))
                    .unwrap();
                assert!(fixture.condition(&restore, "Ready").2.contains(hint), "{restore}");
                assert!(fixture.server.under(JOBS).is_empty());
            }
        }
    }
}

#[tokio::test]
async fn targets_share_one_copy_of_the_policy() {
    let cache = two_by_two().ctx.cache;
    let policy = cache.policy(&ObjectKey::new("backup", "p")).unwrap();
    let targets = holdfast_operator::targets::of(&cache, &policy);
    assert_eq!(
        targets
            .iter()
            .filter(|t| std::sync::Arc::ptr_eq(&t.policy, &policy))
            .count(),
        4
    );
}
