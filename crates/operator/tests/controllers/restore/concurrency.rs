//! Tests Restores that wait for their repository's concurrency limit.

use crate::deletion::cluster_repository::SHARED;
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use crate::jobs::pod_fields::{merge, restore_path};
use crate::jobs::projection::projection_fixture;
use crate::jobs::stuck_jobs::reject_pods;
use crate::periodic::advance_clock;
use axum::http::StatusCode;
use futures::FutureExt as _;
use holdfast_api::names;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::controllers::reconcile_restore;
use holdfast_operator::jobs::driver::limits;
use holdfast_runtime::queue::Next;
use serde_json::{Value, json};

fn path(namespace: &str, name: &str) -> String {
    format!(
        "/apis/{}/namespaces/{namespace}/restores/{name}",
        names::API_VERSION
    )
}

async fn reconcile(fixture: &Fixture, key: &ObjectKey) -> Next {
    settle(fixture, async || {
        reconcile_restore(&fixture.ctx, key).await.unwrap()
    })
    .await
}

/// Creates and reconciles a Restore that needs a lookup.
async fn request(fixture: &Fixture, namespace: &str, name: &str, change: Value) -> Next {
    let mut restore = json!({
        "apiVersion": names::API_VERSION, "kind": "Restore",
        "metadata": { "name": name, "namespace": namespace, "uid": format!("{namespace}-{name}"), "generation": 1 },
        "spec": {
            "repository": { "name": "nas" },
            "source": { "identity": { "username": "p", "hostname": namespace } },
            "target": { "pvc": { "name": name } },
        },
    });
    merge(&mut restore, &change);
    fixture.server.put(&path(namespace, name), restore);
    reconcile(fixture, &ObjectKey::new(namespace, name)).await
}

/// Does what the watches do after a change, and returns the owners of the unfinished Jobs.
async fn running(fixture: &Fixture) -> Vec<String> {
    let ctx = &fixture.ctx;
    limits::grant_free_slots(ctx);
    while let Some(key) = ctx.queues.restores.take().now_or_never() {
        reconcile(fixture, &key).await;
        ctx.queues.restores.done(key, Next::AwaitChange);
    }
    let jobs = ctx.cache.unfinished_jobs();
    jobs.iter()
        .map(|job| job.annotation(names::JOB_OWNER).unwrap().to_owned())
        .collect()
}

fn ready(fixture: &Fixture, name: &str) -> (String, String) {
    let (_, reason, message) =
        fixture.condition(&fixture.server.get(&path("backup", name)).unwrap(), "Ready");
    (reason, message)
}

fn set_limits(fixture: &Fixture, limit: u32) {
    fixture.server.edit(&repository_path(), |repository| {
        repository["spec"]["concurrency"] =
            json!({ "maxConcurrentJobs": limit, "maxConcurrentRestores": limit });
    });
}

fn one_slot() -> Fixture {
    let fixture = Fixture::new(10);
    set_limits(&fixture, 1);
    fixture
}

#[tokio::test]
async fn shared_repository_runs_eight_lookups_and_keeps_one_slot_from_each_namespace() {
    let fixture = projection_fixture();
    fixture.server.edit(SHARED, |shared| {
        shared["spec"]["allowedNamespaces"] = json!({ "all": true })
    });
    let shared = json!({ "spec": {
        "repository": { "kind": "ClusterRepository", "name": SHARED.rsplit('/').next() },
        "credentialProjection": { "enabled": true },
    } });
    for n in 0..10 {
        let next = request(&fixture, "backup", &format!("r{n}"), shared.clone()).await;
        assert!(n < 7 || next == Next::AwaitChange, "r{n} polls while it waits");
    }
    assert_eq!(fixture.projected_secrets().len(), 7);
    assert!(
        ready(&fixture, "r7")
            .1
            .ends_with("is 8, of which one namespace may use 7.")
    );
    for name in ["x", "y"] {
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": name } });
        fixture
            .server
            .put(&format!("/api/v1/namespaces/{name}"), namespace);
        // The repository is on a PVC, which each namespace needs.
        for (path, mut pvc) in fixture
            .server
            .under("/api/v1/namespaces/backup/persistentvolumeclaims")
        {
            pvc["metadata"]["namespace"] = json!(name);
            fixture
                .server
                .put(&path.replace("/backup/", &format!("/{name}/")), pvc);
        }
        request(&fixture, name, name, shared.clone()).await;
    }
    assert_eq!(running(&fixture).await[6..], ["r6", "x"]);
    fixture.end(&format!("{JOBS}/r0-restore-find"), "", false);
    assert_eq!(running(&fixture).await[5..], ["r6", "x", "y"]);
}

#[tokio::test]
async fn backups_browsing_and_one_job_of_a_rollback_do_not_wait_for_restores() {
    let fixture = one_slot();
    for name in ["first", "second"] {
        request(&fixture, "backup", name, json!({})).await;
    }
    let target = json!({ "pvc": null, "browse": { "tokenHash": "a".repeat(64) } });
    request(
        &fixture,
        "backup",
        "browse",
        json!({ "spec": { "target": target } }),
    )
    .await;
    let rollback = json!({ "metadata": { "labels": { names::ROLLBACK: "run" } } });
    fixture.run("nightly");
    fixture.runs("nightly").await;
    fixture.run("safety");
    fixture
        .server
        .edit(&snapshot_path("safety"), |snapshot| merge(snapshot, &rollback));
    fixture.runs("safety").await;
    for name in ["undo-1", "undo-2"] {
        request(&fixture, "backup", name, rollback.clone()).await;
    }
    assert_eq!(running(&fixture).await, ["browse", "first", "nightly", "safety"]);
    fixture.complete_backup("safety").await;
    assert_eq!(running(&fixture).await, ["browse", "first", "nightly", "undo-1"]);
    set_limits(&fixture, 2);
    assert_eq!(running(&fixture).await[3..], ["undo-1", "undo-2"]);
}

#[tokio::test]
async fn waiting_restore_leaves_its_volume_alone_and_keeps_its_time() {
    let mut fixture = one_slot();
    request(&fixture, "backup", "first", json!({})).await;
    request(
        &fixture,
        "backup",
        "back",
        json!({ "spec": { "policy": { "waitTimeout": "10m" } } }),
    )
    .await;
    assert_eq!(ready(&fixture, "back").0, "ConcurrencyLimitReached");
    let status = fixture.server.get(&restore_path()).unwrap()["status"].take();
    assert_eq!(json!([status["phase"], status["job"]]), json!(["Pending", null]));
    advance_clock(&mut fixture, 60);
    fixture.end(&format!("{JOBS}/first-restore-find"), "", false);
    assert_eq!(running(&fixture).await, ["back"]);
    let nothing = json!({ "version": 1, "result": { "restore": { "resolved": { "of_identity": 0 } } } });
    fixture.end(&format!("{JOBS}/back-restore-find"), &nothing.to_string(), true);
    fixture.reconcile_restore().await;
    assert_eq!(ready(&fixture, "back").0, "SnapshotNotFound");
}

#[tokio::test]
async fn restore_whose_pod_cannot_start_passes_its_slot_on_and_keeps_its_volume() {
    for is_interrupted in [false, true] {
        let mut fixture = one_slot();
        request(&fixture, "backup", "back", json!({})).await;
        fixture.writing_job().await;
        let job = format!("{JOBS}/back-restore");
        let is_stopped =
            |fixture: &Fixture| fixture.server.get(&job).unwrap()["spec"]["activeDeadlineSeconds"] == 1;
        let pvcs = fixture
            .server
            .under("/api/v1/namespaces/backup/persistentvolumeclaims");
        reject_pods(&fixture, &job, 121);
        fixture.reconcile_restore().await;
        assert!(!is_stopped(&fixture), "nothing waits for the slot");

        request(&fixture, "backup", "next", json!({})).await;
        fixture.server.on_write(move |write, _| {
            (is_interrupted && write.path.ends_with("back/status")).then_some(StatusCode::CONFLICT)
        });
        let result = reconcile_restore(&fixture.ctx, &ObjectKey::new("backup", "back")).await;
        assert_eq!(result.is_err(), is_interrupted);
        assert!(is_stopped(&fixture) && ready(&fixture, "back").1.contains("limits.cpu"));
        fixture.server.on_write(|_, _| None);
        fixture.server.edit(&job, |job| {
            job["status"] = json!({ "conditions": [{ "type": "Failed", "status": "True", "reason": "DeadlineExceeded" }] });
        });
        fixture.reconcile_restore().await;
        assert_eq!(running(&fixture).await, ["next"]);

        advance_clock(&mut fixture, 1);
        fixture.reconcile_restore().await;
        fixture.end(&format!("{JOBS}/next-restore-find"), "", false);
        assert_eq!(running(&fixture).await, ["back"]);
        assert!(is_stopped(&fixture), "the Job that owns the volume stays");
        assert_eq!(
            fixture
                .server
                .under("/api/v1/namespaces/backup/persistentvolumeclaims"),
            pvcs
        );
    }
}

#[tokio::test]
async fn requeued_or_deleted_restore_marks_its_pvc_only_if_a_pod_has_run() {
    for (failed_pods, is_deleted) in [(0, false), (1, false), (0, true), (1, true)] {
        let fixture = one_slot();
        let is_marked = || {
            let pvc = fixture
                .server
                .get("/api/v1/namespaces/backup/persistentvolumeclaims/data")
                .unwrap();
            pvc["metadata"]["annotations"][names::RESTORE_UNFINISHED].is_string()
        };
        fixture.restore_of(json!({}));
        fixture.writing_job().await;
        assert!(is_marked());
        let job = format!("{JOBS}/back-restore");
        reject_pods(&fixture, &job, 121);
        fixture
            .server
            .edit(&job, |job| job["status"]["failed"] = json!(failed_pods));
        if is_deleted {
            fixture.reconcile_restore().await;
            fixture.server.remove(&restore_path());
            fixture.reconcile_restore().await;
            assert!(is_marked(), "the Job can still start a pod");
            fixture.server.remove(&job);
            fixture.reconcile_restore().await;
            assert_eq!(is_marked(), failed_pods > 0);
            continue;
        }
        request(&fixture, "backup", "next", json!({})).await;
        fixture.reconcile_restore().await;
        let status = fixture.server.get(&restore_path()).unwrap()["status"].take();
        assert_eq!(status["attempts"], 1, "{status}");
        assert_eq!(
            [is_marked(), status["retriedFailure"].is_object()],
            [failed_pods > 0; 2]
        );
    }
}

#[tokio::test]
async fn running_restore_keeps_its_slot() {
    let mut fixture = one_slot();
    request(&fixture, "backup", "back", json!({})).await;
    request(&fixture, "backup", "next", json!({})).await;
    let job = format!("{JOBS}/back-restore-find");
    fixture.end(&job, "", true);
    fixture
        .server
        .edit(&job, |job| job["status"] = json!({ "active": 1, "ready": 1 }));
    fixture
        .server
        .edit("/api/v1/namespaces/backup/pods/back-restore-find-x", |pod| {
            pod["status"]["phase"] = json!("Running");
            pod["status"]["containerStatuses"][0]["state"] = json!({ "running": {} });
        });
    advance_clock(&mut fixture, 60);
    fixture.reconcile_restore().await;
    assert_eq!(ready(&fixture, "back").0, "Running");
    assert_eq!(running(&fixture).await, ["back"]);
}
