//! Tests that a tenant's Leases, field managers and malformed objects do not stop work on other objects.

use crate::fake_api::Server;
use crate::fixture::{Fixture, settle, snapshot_path, watching};
use axum::http::Method;
use holdfast_api::names;
use holdfast_operator::cache::keys::{ObjectKey, QueueKey};
use holdfast_operator::retention;
use holdfast_runtime::clock::Clock;
use holdfast_runtime::foreign::{self, Foreign};
use holdfast_runtime::write::WriteError;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Valid for the API server, but out of range for `jiff`.
const OUT_OF_RANGE: &str = "9999-12-31T23:59:59Z";

pub fn set_manager(object: &mut Value, manager: &str, time: &str) {
    object["metadata"]["managedFields"] =
        json!([{ "manager": manager, "operation": "Update", "time": time }]);
}

#[tokio::test(start_paused = true)]
async fn lease_counts_only_in_a_trusted_namespace() {
    for (namespace, pauses) in [("tenant", false), ("trusted", true), ("own", true)] {
        let fixture = Fixture::new(10);
        let path = |ns| format!("/apis/coordination.k8s.io/v1/namespaces/{ns}/leases/kopiur-leader");
        let lease = |ns| crate::runtime::foreign::lease(ns, Timestamp::now());
        fixture.server.put(&path(namespace), lease(namespace));
        let mut malformed = lease("other");
        malformed["spec"]["renewTime"] = json!(OUT_OF_RANGE);
        fixture.server.put(&path("other"), malformed);
        let state = Foreign::unknown();
        let lease_key = foreign::OwnLease {
            namespace: "own".to_owned(),
            name: names::LEADER_LEASE.to_owned(),
        };
        let poll = foreign::run(
            fixture.server.client(),
            state.clone(),
            lease_key,
            vec!["trusted".to_owned()],
            Clock::system(),
            CancellationToken::new(),
        );
        let _ = tokio::time::timeout(Duration::from_secs(1), poll).await;
        let named = state
            .alive()
            .map(|why| why.contains(&format!("{namespace}/kopiur-leader")));
        assert_eq!(named, pauses.then_some(true), "{namespace}");
    }
}

#[tokio::test]
async fn foreign_field_manager_delays_only_that_deletion_and_it_still_counts() {
    for threshold in [10, 2] {
        let fixture = Fixture::new(threshold);
        fixture.snapshot("a", json!({}));
        fixture.snapshot("b", json!({}));
        let now = Timestamp::now().to_string();
        fixture
            .server
            .edit(&snapshot_path("a"), |s| set_manager(s, "kopiur-x", &now));
        fixture.reconcile().await;
        let members = fixture
            .job()
            .map(|(_, job)| job["metadata"]["annotations"][names::DELETE_MEMBERS].clone());
        let b = fixture.server.get(&snapshot_path("b")).unwrap();
        assert_eq!(members, (threshold == 10).then(|| b["metadata"]["uid"].clone()));
    }
}

#[tokio::test]
async fn malformed_managed_fields_do_not_block_deletions() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    fixture.snapshot("poison", json!({}));
    fixture
        .server
        .edit(&snapshot_path("poison"), |s| set_manager(s, "x", OUT_OF_RANGE));
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
}

#[tokio::test(start_paused = true)]
async fn malformed_objects_break_neither_the_initial_list_nor_the_watch() {
    let server = Server::watched(Clock::system(), 0);
    let create = |round: &str| {
        for variant in ["metadata", "spec", "valid"] {
            let name = format!("{round}-{variant}");
            let mut object = json!({ "metadata": { "name": name, "namespace": "backup", "uid": name } });
            match variant {
                "metadata" => set_manager(&mut object, "x", OUT_OF_RANGE),
                "spec" => object["spec"] = json!({ "pin": "not a boolean" }),
                _ => {}
            }
            server.put(&snapshot_path(&name), object);
        }
    };
    create("listed");
    let (ctx, _watches) = watching(server.client());
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(ctx.cache.is_synced());
    create("watched");
    tokio::time::sleep(Duration::from_secs(5)).await;
    let events = server.writes(&Method::POST, "/events");
    for round in ["listed", "watched"] {
        let key = |variant| ObjectKey::new("backup", format!("{round}-{variant}"));
        let cached = ["metadata", "spec", "valid"].map(|v| ctx.cache.snapshot(&key(v)).is_some());
        assert_eq!(cached, [true, false, true], "{round}");
        let event = events
            .iter()
            .find(|e| e.body["regarding"]["name"] == key("spec").name);
        assert_eq!(event.unwrap().body["reason"], "UndecodableObject");
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_without_the_reserved_label_are_not_cached() {
    let server = Server::watched(Clock::system(), 0);
    for (name, label) in [("mover", names::OP_LABEL), ("forged", "other")] {
        let labels = json!({ names::MANAGED_BY_LABEL: names::MANAGED_BY, label: names::OP_BACKUP });
        let job = json!({ "metadata": { "name": name, "namespace": "backup", "labels": labels } });
        server.put(&format!("{}/{name}", crate::fixture::JOBS), job);
    }
    let (ctx, _watches) = watching(server.client());
    tokio::time::sleep(Duration::from_secs(1)).await;
    let cached = ["mover", "forged"].map(|name| ctx.cache.job(&ObjectKey::new("backup", name)).is_some());
    assert_eq!(cached, [true, false]);
}

#[tokio::test]
async fn writer_sends_nothing_after_leadership_is_lost() {
    let fixture = Fixture::new(10);
    fixture.snapshot("a", json!({}));
    let writer = &fixture.ctx.writer;
    let api = fixture.ctx.api("backup");
    let view = &*fixture
        .ctx
        .cache
        .snapshot(&ObjectKey::new("backup", "a"))
        .unwrap();
    fixture.ctx.leadership.lapse();
    for result in [
        writer.create(&api, view).await.map(drop),
        writer.replace(&api, view).await.map(drop),
        writer.update(view, json!({})).await.map(drop),
        writer.update_status(view, json!({})).await.map(drop),
        writer.apply_status(&api, "a", "test", json!({})).await.map(drop),
        writer.remove_finalizer(view, names::FINALIZER).await,
        writer.delete_unchanged(view).await,
    ] {
        assert!(matches!(result, Err(WriteError::NotLeader)), "{result:?}");
    }
    for method in [Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
        assert!(fixture.server.writes(&method, "").is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn undecodable_deletion_counts_where_it_could_belong_and_blocks_nothing_else() {
    for (namespace, threshold, held) in [("backup", 2, true), ("backup", 3, false), ("outsider", 2, false)] {
        let fixture = Fixture::new(threshold);
        fixture.snapshot("a", json!({}));
        let mut object = fixture.server.get(&snapshot_path("a")).unwrap();
        for (field, value) in [("namespace", namespace), ("name", "bad"), ("uid", "bad")] {
            object["metadata"][field] = json!(value);
        }
        object["spec"]["pin"] = json!("not a boolean");
        fixture
            .server
            .put(&snapshot_path("bad").replace("backup", namespace), object);
        fixture.reconcile().await;
        assert_eq!(fixture.job().is_none(), held, "{namespace} {threshold}");
        let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
        assert_eq!(crate::sweep::setup::is_true(&snapshot, "DeletionHeld"), held);
    }
}

/// Copies an object from namespace `backup` to namespace `outsider`, which may not use the repository.
pub fn copy_to_outsider(fixture: &Fixture, path: &str, name: &str, edit: impl FnOnce(&mut Value)) {
    let mut object = fixture.server.get(path).unwrap();
    for (field, value) in [("namespace", "outsider"), ("name", name), ("uid", name)] {
        object["metadata"][field] = json!(value);
    }
    edit(&mut object);
    let collection = path.rsplit_once('/').unwrap().0.replace("backup", "outsider");
    fixture.server.put(&format!("{collection}/{name}"), object);
}

fn policy_path() -> String {
    snapshot_path("p").replace("snapshots", "snapshotpolicies")
}

#[tokio::test]
async fn outsider_snapshots_neither_hold_join_nor_share_a_deletion() {
    let fixture = Fixture::new(3);
    fixture.run("pending");
    fixture.snapshot("a", json!({}));
    copy_to_outsider(&fixture, &policy_path(), "p", |p| {
        p["spec"]["repository"]["namespace"] = json!("backup")
    });
    for name in ["x", "y", "z", "kept"] {
        copy_to_outsider(&fixture, &snapshot_path("a"), name, |s| {
            s["status"]["resolved"] = Value::Null;
            if name == "kept" {
                s["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
            }
        });
    }
    fixture.reconcile().await;
    let (_, job) = fixture.job().expect("a delete Job");
    assert_eq!(job["metadata"]["annotations"][names::DELETE_MEMBERS], "u-a");
}

#[tokio::test]
async fn outsider_policy_cannot_take_an_identity() {
    let fixture = Fixture::new(3);
    fixture.run("pending");
    let identity = json!({ "username": "p", "hostname": "backup" });
    let resolved = json!({ "identity": identity, "uniqueId": "id", "sourcePath": "/pvc/data" });
    copy_to_outsider(&fixture, &policy_path(), "p", |p| {
        p["spec"]["repository"]["namespace"] = json!("backup");
        p["status"] = json!({ "resolved": resolved });
    });
    let cache = &fixture.ctx.cache;
    let key = ObjectKey::new("backup", "p");
    holdfast_operator::identity::of(cache, &key, &cache.policy(&key).unwrap()).unwrap();
}

#[tokio::test]
async fn outsider_policy_learns_only_that_its_namespace_is_not_allowed() {
    for (repository, username) in [("nas", "p"), ("nas", "unused"), ("missing", "p")] {
        let fixture = Fixture::new(3);
        fixture.run("pending");
        copy_to_outsider(&fixture, &policy_path(), "p", |p| {
            p["spec"]["repository"] = json!({ "name": repository, "namespace": "backup" });
            p["spec"]["identity"] = json!({ "username": username, "hostname": "backup" });
        });
        for namespace in ["backup", "outsider"].repeat(4) {
            let key = ObjectKey::new(namespace, "p");
            retention::reconcile(&fixture.ctx, &key).await.unwrap();
        }
        let path = policy_path().replace("backup", "outsider");
        let outsider = fixture.server.get(&path).unwrap();
        assert_eq!(fixture.condition(&outsider, "Ready").1, "NamespaceNotAllowed");
        assert!(!outsider["status"].to_string().contains("backup/p"), "{outsider}");
    }
}

#[tokio::test]
async fn outsider_policy_does_not_reveal_the_unique_id() {
    let fixture = Fixture::new(3);
    fixture.run("pending");
    copy_to_outsider(&fixture, &policy_path(), "p", |p| {
        p["spec"]["repository"]["namespace"] = json!("backup")
    });
    for (namespace, expected) in [("backup", json!("id")), ("outsider", Value::Null)] {
        settle(&fixture, async || {
            retention::reconcile(&fixture.ctx, &ObjectKey::new(namespace, "p"))
                .await
                .unwrap()
        })
        .await;
        let status = fixture
            .server
            .get(&policy_path().replace("backup", namespace))
            .unwrap()["status"]
            .take();
        assert!(status["conditions"].is_array(), "{status}");
        assert_eq!(status["resolved"]["uniqueId"], expected, "{status}");
    }
}

#[tokio::test]
async fn outsider_job_cannot_pose_as_a_kopiur_deletion() {
    let fixture = Fixture::new(3);
    fixture.snapshot("a", json!({}));
    let labels = json!({ names::MANAGED_BY_LABEL: names::FOREIGN_MANAGED_BY });
    let job = json!({ "metadata": { "name": "backup-a-delete", "namespace": "outsider", "labels": labels } });
    fixture
        .server
        .put("/apis/batch/v1/namespaces/outsider/jobs/backup-a-delete", job);
    fixture.reconcile().await;
    assert!(fixture.job().is_some());
}

#[tokio::test]
async fn result_of_a_pod_without_the_reserved_label_is_ignored() {
    let fixture = Fixture::new(3);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    fixture.finish(&fixture.job().unwrap().0, Some("D"), None);
    for (path, _) in fixture.server.under("/api/v1/namespaces/backup/pods") {
        fixture.server.edit(&path, |pod| {
            pod["metadata"]["labels"]
                .as_object_mut()
                .unwrap()
                .remove(names::OP_LABEL);
        });
    }
    fixture.reconcile().await;
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_some());
}

#[tokio::test]
async fn undecodable_pod_does_not_hide_the_result_of_a_job() {
    let fixture = Fixture::new(3);
    fixture.snapshot("a", json!({}));
    fixture.reconcile().await;
    fixture.finish(&fixture.job().unwrap().0, Some("D"), None);
    let (path, mut pod) = fixture.server.under("/api/v1/namespaces/backup/pods").remove(0);
    pod["metadata"]["labels"]
        .as_object_mut()
        .unwrap()
        .remove(names::OP_LABEL);
    pod["status"]["startTime"] = json!(OUT_OF_RANGE);
    fixture.server.put(&format!("{path}-forged"), pod);
    fixture.reconcile().await;
    fixture.reconcile().await;
    assert!(fixture.server.get(&snapshot_path("a")).is_none());
}

#[tokio::test]
async fn invalid_name_in_an_owner_reference_does_not_block_other_deletions() {
    for name in ["a b", "%", "..", "../../../secrets", "?watch=true"] {
        let fixture = Fixture::new(3);
        fixture.snapshot("a", json!({}));
        fixture.snapshot("bad", json!({}));
        let owner =
            json!({ "apiVersion": names::API_VERSION, "kind": "SnapshotSchedule", "name": name, "uid": "x" });
        fixture.server.edit(&snapshot_path("bad"), |s| {
            s["metadata"]["ownerReferences"] = json!([owner])
        });
        fixture.reconcile().await;
        assert!(fixture.job().is_some(), "{name}");
    }
}

#[tokio::test]
async fn outsider_backup_does_not_queue_ahead_of_deletions() {
    let fixture = Fixture::new(3);
    fixture.run("pending");
    copy_to_outsider(&fixture, &policy_path(), "p", |p| {
        p["spec"]["repository"]["namespace"] = json!("backup")
    });
    copy_to_outsider(&fixture, &snapshot_path("pending"), "x", |s| {
        s["status"]["resolved"] = json!({ "repository": { "name": "own" }, "uniqueId": "own" });
    });
    let waiting = fixture.ctx.cache.unfinished_of(&QueueKey::Physical("id".into()));
    assert_eq!(
        waiting.iter().map(|s| s.key().name).collect::<Vec<_>>(),
        ["pending"]
    );
}
