//! Tests the lifetime of Secrets copied from a ClusterRepository into a tenant namespace, under forged Jobs,
//! waits, edits and API errors.

use crate::deletion::cluster_repository::SHARED;
use crate::fixture::{Fixture, JOBS, snapshot_path};
use crate::jobs::projection::{SECRETS, policy_path, projection_fixture, restores, restoring};
use axum::http::{Method, StatusCode};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const DELETED: &str = "deletionTimestamp";

impl Fixture {
    fn is_active(&self, job: &str) {
        self.server.edit(&format!("{JOBS}/{job}"), |j| {
            j["status"] = json!({ "active": 1, "ready": 1 })
        });
    }

    fn disallow_projection(&self) {
        self.server.edit(SHARED, |r| {
            r["spec"]["credentialProjection"] = json!({ "allowed": false });
        });
    }

    fn reject_writes(&self, method: Method, part: &'static str, code: u16) {
        let code = StatusCode::from_u16(code).unwrap();
        self.server
            .on_write(move |write, _| (write.method == method && write.path.contains(part)).then_some(code));
    }

    pub fn restored(&self) -> Value {
        let path = snapshot_path("back").replace("/snapshots/", "/restores/");
        self.server.get(&path).unwrap()
    }

    /// Finishes the Restore's current Job with this result.
    pub fn finish_restore_job(&self, restore: Value) {
        let message = json!({ "version": 1, "uniqueId": "id", "result": { "restore": restore } });
        let jobs = self.server.under(JOBS);
        let open = jobs.iter().find(|(_, j)| j["status"]["conditions"].is_null());
        self.end(&open.expect("a Job").0, &message.to_string(), true);
    }
}

pub fn found() -> Value {
    let found = json!({
        "snapshotId": "k", "startTime": "2026-01-01T00:00:00Z", "sizeBytes": 1,
        "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
    });
    json!({ "resolved": { "found": found, "of_identity": 1, "paths": ["/pvc/data"] } })
}

#[tokio::test]
async fn job_with_other_name_gets_no_projected_secret() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    fixture.is_active("a");
    let projected = fixture.projected_secrets();
    // This Job sorts before the Snapshot's Job and never finishes.
    let mut other = fixture.job_of("a").unwrap();
    other["metadata"]["name"] = json!("0");
    other["metadata"]["uid"] = json!("other-uid");
    fixture.server.put(&format!("{JOBS}/0"), other);
    fixture.reconcile_snapshot("a").await;
    let names = |copies: &[Value]| {
        copies
            .iter()
            .map(|c| c["metadata"]["name"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(names(&fixture.projected_secrets()), names(&projected));
    fixture.complete_backup("a").await;
    assert!(fixture.projected_secrets().is_empty());
    let done = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(
        done["status"]["phase"], "Succeeded",
        "the Snapshot follows its own Job"
    );
}

#[tokio::test]
async fn forged_job_in_other_namespace_does_not_block_deletion() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    let mut forged = fixture.job_of("a").unwrap();
    fixture.complete_backup("a").await;
    let elsewhere = JOBS.replace("/backup/", "/other/");
    forged["metadata"]["namespace"] = json!("other");
    forged["metadata"]["uid"] = json!("theirs");
    forged["status"] = json!({ "active": 1 });
    fixture.server.put(&format!("{elsewhere}/a"), forged);
    let deleted = (Timestamp::now() - SignedDuration::from_secs(60)).strftime("%Y-%m-%dT%H:%M:%SZ");
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["metadata"][DELETED] = json!(deleted.to_string());
    });
    fixture.reconcile().await;
    let batches = fixture.server.writes(&Method::POST, "/holdfast-system/jobs");
    assert_eq!(batches.len(), 1, "the delete Job is created");
    let forged = fixture.server.get(&format!("{elsewhere}/a")).unwrap();
    assert!(
        forged["spec"]["suspend"].is_null(),
        "the forged Job is not modified"
    );
}

#[tokio::test]
async fn waiting_restore_drops_projected_secret() {
    // Waiting for the target PVC; the finished resolve Job remains.
    let fixture = projection_fixture();
    fixture.server.edit(&restoring(&fixture), |r| {
        r["spec"]["target"] = json!({ "pvcRef": { "name": "absent" } });
    });
    restores(&fixture).await;
    assert_eq!(fixture.projected_secrets().len(), 1);
    fixture.finish_restore_job(found());
    restores(&fixture).await;
    fixture.assert_cause(&fixture.restored(), "Ready", "PvcNotFound", "spec.target.pvcRef");
    assert_eq!(fixture.server.under(JOBS).len(), 1);
    assert!(fixture.projected_secrets().is_empty());

    // The policy is deleted during the resolve Job, so the opt-in cannot be checked.
    let fixture = projection_fixture();
    let path = restoring(&fixture);
    fixture.projecting("a");
    fixture.mark_scanned();
    fixture.server.edit(&path, |r| {
        r["spec"]["source"] = json!({ "fromPolicy": { "name": "p" } })
    });
    restores(&fixture).await;
    assert_eq!(fixture.projected_secrets().len(), 1);
    fixture.server.remove(&policy_path());
    restores(&fixture).await;
    fixture.assert_cause(&fixture.restored(), "Ready", "PolicyNotReady", "does not exist");
    assert!(fixture.projected_secrets().is_empty());

    // The PVC is deleted during the restore Job; the opt-ins still apply.
    let fixture = projection_fixture();
    restoring(&fixture);
    restores(&fixture).await;
    fixture.finish_restore_job(found());
    restores(&fixture).await;
    assert_eq!(
        fixture.projected_secrets().len(),
        1,
        "only the restore Job's copy"
    );
    let of_writer = fixture.projected_secrets()[0]["metadata"]["ownerReferences"][0]["name"].clone();
    fixture.is_active(of_writer.as_str().unwrap());
    fixture
        .server
        .remove("/api/v1/namespaces/backup/persistentvolumeclaims/data");
    restores(&fixture).await;
    fixture.assert_cause(&fixture.restored(), "Ready", "PvcNotFound", "spec.target.pvcRef");
    assert_eq!(fixture.projected_secrets().len(), 1);
    fixture.disallow_projection();
    restores(&fixture).await;
    assert!(fixture.projected_secrets().is_empty());
}

#[tokio::test]
async fn finished_or_retried_restore_leaves_no_projected_secret() {
    for unreachable in [false, true] {
        let fixture = projection_fixture();
        restoring(&fixture);
        restores(&fixture).await;
        fixture.finish_restore_job(found());
        restores(&fixture).await;
        assert_eq!(fixture.projected_secrets().len(), 1);
        if unreachable {
            let message = json!({
                "version": 1, "uniqueId": "id",
                "error": { "class": "BackendUnreachable", "message": "no route" }, "result": "none",
            });
            let jobs = fixture.server.under(JOBS);
            let open = jobs.iter().find(|(_, j)| j["status"]["conditions"].is_null());
            fixture.end(&open.unwrap().0, &message.to_string(), false);
        } else {
            fixture.finish_restore_job(json!({ "restored": { "snapshot_id": "k", "files": 1, "bytes": 1 } }));
        }
        restores(&fixture).await;
        let reason = fixture.condition(&fixture.restored(), "Ready").1;
        let expected = if unreachable {
            "BackendUnreachable"
        } else {
            "RestoreSucceeded"
        };
        assert_eq!(reason, expected, "{}", fixture.restored());
        assert!(fixture.projected_secrets().is_empty(), "{unreachable}");
    }
}

#[tokio::test]
async fn rejected_secret_creation_is_reported() {
    for code in [400, 403, 422] {
        let fixture = projection_fixture();
        fixture.projecting("a");
        fixture.reject_writes(Method::POST, "/secrets", code);
        fixture.runs("a").await;
        assert!(fixture.job_of("a").is_none());
        let (_, reason, message) = fixture.credentials_condition("a");
        assert_eq!(reason, "CredentialProjectionNotAllowed", "{code}");
        assert!(message.contains("injected error"), "{message}");
    }
}

#[tokio::test]
async fn rejected_secret_cleanup_blocks_no_result_or_deletion() {
    for (method, part, code) in [
        (Method::DELETE, "/secrets/", 400),
        (Method::DELETE, "/secrets/", 422),
        (Method::DELETE, "/secrets/", 500),
        (Method::PATCH, "/snapshots/a/status", 422),
    ] {
        let fixture = projection_fixture();
        fixture.projecting("a");
        fixture.runs("a").await;
        fixture.reject_writes(method.clone(), part, code);
        if method == Method::DELETE {
            fixture.complete_backup("a").await;
            let done = fixture.server.get(&snapshot_path("a")).unwrap();
            assert_eq!(done["status"]["phase"], "Succeeded", "{code}");
            continue;
        }
        // The result cannot be recorded, and this Snapshot and another are deleted.
        let message = json!({
            "version": 1, "uniqueId": "id",
            "result": { "backedUp": { "taken": 1, "first": {
                "uid": "u-a", "snapshotId": "id-a",
                "startTime": "2026-01-01T00:00:00Z", "endTime": "2026-01-01T00:01:00Z",
                "sizeBytes": 1, "filesNew": 1, "filesModified": 0, "filesUnchanged": 0,
            } } },
        });
        fixture.end(&format!("{JOBS}/a"), &message.to_string(), true);
        let deleted = (Timestamp::now() - SignedDuration::from_secs(60)).strftime("%Y-%m-%dT%H:%M:%SZ");
        fixture.server.edit(&snapshot_path("a"), |s| {
            s["metadata"][DELETED] = json!(deleted.to_string());
        });
        fixture.server.put(
            "/api/v1/namespaces/two",
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "two" } }),
        );
        fixture.snapshot_in("two", "s");
        let other = snapshot_path("s").replace("/namespaces/backup/", "/namespaces/two/");
        fixture.server.edit(&other, |s| {
            s["status"]["resolved"] =
                json!({ "repository": { "kind": "ClusterRepository", "name": "shared" }, "uniqueId": "id" });
        });
        // The reconcile fails on the first Snapshot's status, after submitting the batch.
        let _ = fixture.try_reconcile().await;
        let batches = fixture.server.writes(&Method::POST, "/holdfast-system/jobs");
        assert_eq!(batches.len(), 1, "the other deletion proceeds");
    }
}

#[tokio::test]
async fn projected_secret_is_deleted_after_switch_to_namespaced_repository() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    assert_eq!(fixture.projected_secrets().len(), 1);
    // As after a crash between the copy and its Job.
    fixture.server.remove(&format!("{JOBS}/a"));
    let mut namespaced = fixture.server.get(SHARED).unwrap();
    namespaced["kind"] = json!("Repository");
    namespaced["metadata"] =
        json!({ "name": "nas", "namespace": "backup", "uid": "nas-uid", "generation": 1 });
    for field in ["allowedNamespaces", "credentialProjection"] {
        namespaced["spec"].as_object_mut().unwrap().remove(field);
    }
    namespaced["spec"]["encryption"]["passwordSecretRef"] = json!({ "name": "key", "key": "KOPIA_PASSWORD" });
    fixture.server.put(&crate::fixture::repository_path(), namespaced);
    let key = fixture
        .server
        .get("/api/v1/namespaces/holdfast-system/secrets/key")
        .unwrap();
    fixture.server.put(&format!("{SECRETS}/key"), key);
    fixture.server.edit(&policy_path(), |p| {
        p["spec"]["repository"] = json!({ "name": "nas" });
        p["spec"]["credentialProjection"] = Value::Null;
    });
    fixture.runs("a").await;
    let run = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(run["status"]["resolved"]["repository"]["name"], "nas", "{run}");
    let left = fixture.projected_secrets();
    assert!(
        left.iter().all(|s| s["metadata"]["labels"].is_null()),
        "only its own Secret: {left:?}"
    );
}

#[tokio::test]
async fn uncached_job_keeps_projected_secret() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    let uid = fixture.job_of("a").unwrap()["metadata"]["uid"].clone();
    fixture.forget_job(&format!("{JOBS}/a"));
    fixture.reconcile_snapshot("a").await;
    let copies = fixture.projected_secrets();
    assert_eq!(copies.len(), 1);
    assert_eq!(copies[0]["metadata"]["ownerReferences"][0]["uid"], uid);
    let run = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_ne!(fixture.condition(&run, "Ready").1, "NameConflict");
}

#[tokio::test]
async fn revoked_opt_in_applies_to_suspended_job() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    fixture.server.edit(&format!("{JOBS}/a"), |j| {
        j["spec"]["suspend"] = json!(true);
        j["metadata"]["annotations"]["kopiur.home-operations.com/suspended-for-deletions-at"] =
            json!("2026-01-01T00:00:00Z");
    });
    fixture.disallow_projection();
    fixture.reconcile_snapshot("a").await;
    assert!(fixture.projected_secrets().is_empty());
}

#[tokio::test]
async fn disabled_projection_leaves_secret_to_garbage_collection() {
    let mut fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    fixture.is_active("a");
    fixture.ctx.settings.credential_projection = false;
    fixture.reconcile_snapshot("a").await;
    assert_eq!(fixture.projected_secrets().len(), 1);
    let (status, reason, message) = fixture.credentials_condition("a");
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", "CredentialProjectionNotAllowed")
    );
    assert!(
        message.contains("features.credentialProjection.enabled: true")
            && message.contains("garbage-collected with Job"),
        "{message}"
    );
    assert!(!message.contains("was removed"), "{message}");
}
