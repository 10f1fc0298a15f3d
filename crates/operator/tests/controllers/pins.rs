//! Tests for pinning snapshots in the repository: pin Jobs, their mutual exclusion with delete Jobs, and pins
//! found by catalog scans.

use crate::deletion::cluster_repository::SHARED;
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use crate::jobs::projection::projection_fixture;
use axum::http::{Method, StatusCode};
use holdfast_api::Repository;
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::cache::views::RepositoryView;
use holdfast_operator::catalog::apply_listing;
use holdfast_operator::controllers::reconcile_snapshot;
use holdfast_operator::repository_state::lock::is_deleting;
use holdfast_operator::repository_state::scan::ScanRequest;
use holdfast_protocol::chunks::ListedSnapshot;
use holdfast_protocol::work::SourceId;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const START: &str = "2026-01-01T00:00:00.000000007Z";

/// Creates a succeeded Snapshot that is not being deleted. Its policy does not exist, as the operator has recorded.
fn add_snapshot(fixture: &Fixture, name: &str, edit: impl FnOnce(&mut Value)) {
    let mut object = json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Snapshot",
        "metadata": {
            "name": name, "namespace": "backup", "uid": format!("u-{name}"), "generation": 1,
            "finalizers": ["kopiur.home-operations.com/snapshot-cleanup"],
        },
        "spec": { "policyRef": { "name": "p" } },
        "status": {
            "phase": "Succeeded", "origin": "manual", "unmanaged": "NoPolicy",
            "snapshot": {
                "kopiaSnapshotID": format!("id-{name}"),
                "identity": { "username": "p", "hostname": "backup", "sourcePath": "/pvc/data" },
            },
            "timing": { "startTime": START, "endTime": "2026-01-01T00:01:00Z" },
            "resolved": {
                "repository": { "kind": "Repository", "name": "nas", "namespace": "backup" }, "uniqueId": "id",
            },
        },
    });
    edit(&mut object);
    fixture.server.put(&snapshot_path(name), object);
}

fn request_pin(object: &mut Value) {
    object["spec"]["pin"] = json!(true);
}

fn jobs(fixture: &Fixture) -> Vec<(String, Value)> {
    let mut jobs = fixture.server.under(JOBS);
    jobs.retain(|(_, j)| j["metadata"]["labels"]["kopiur.home-operations.com/op"] == "snapshot-pin");
    jobs
}

fn job(fixture: &Fixture) -> Option<(String, Value)> {
    let jobs = jobs(fixture);
    assert!(jobs.len() <= 1, "at most one pin Job should exist");
    jobs.into_iter().next()
}

fn status(fixture: &Fixture, name: &str) -> Value {
    fixture.server.get(&snapshot_path(name)).unwrap()["status"].clone()
}

fn pinned_condition(fixture: &Fixture, name: &str) -> (String, String) {
    let object = fixture.server.get(&snapshot_path(name)).unwrap();
    let (status, reason, _) = fixture.condition(&object, "Pinned");
    (status, reason)
}

fn pair(status: &str, reason: &str) -> (String, String) {
    (status.to_owned(), reason.to_owned())
}

fn pin_result(name: &str, id: &str, pinned: bool, ours: bool) -> String {
    let pin_result =
        json!({ "uid": format!("u-{name}"), "snapshotId": id, "pinned": pinned, "setByOperator": ours });
    json!({ "version": 1, "uniqueId": "id", "result": { "pinned": pin_result } }).to_string()
}

/// Reconciles until the pin Job exists and returns its path.
async fn start_pin_job(fixture: &Fixture, name: &str) -> String {
    fixture.reconcile_snapshot(name).await;
    assert!(
        job(fixture).is_none(),
        "the Job name is recorded before the Job is created"
    );
    assert_eq!(status(fixture, name)["pin"]["job"], format!("{name}-pin"));
    fixture.reconcile_snapshot(name).await;
    job(fixture).expect("pin Job").0
}

#[tokio::test]
async fn pin_and_unpin_record_new_snapshot_id() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    let path = start_pin_job(&fixture, "a").await;
    let created = job(&fixture).unwrap().1;
    let meta = &created["metadata"];
    assert_eq!(meta["name"], "a-pin");
    assert_eq!(
        meta["annotations"]["kopiur.home-operations.com/pin-target"],
        "true"
    );
    assert_eq!(created["spec"]["activeDeadlineSeconds"], 600);
    let text = &created["spec"]["template"]["metadata"]["annotations"]["kopiur.home-operations.com/job-spec"];
    let document: Value = serde_json::from_str(text.as_str().unwrap()).unwrap();
    assert_eq!(
        document["operation"]["pin"]["item"],
        json!({
            "uid": "u-a", "snapshotId": "id-a", "startTime": START, "on": true,
            "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
        })
    );
    fixture.reconcile_snapshot("a").await;
    assert_eq!(pinned_condition(&fixture, "a"), pair("Unknown", "PinJobRunning"));

    fixture.end(&path, &pin_result("a", "id-new", true, true), true);
    fixture.reconcile_snapshot("a").await;
    let write = fixture
        .server
        .writes(&Method::PATCH, "snapshots/a/status")
        .pop()
        .unwrap();
    assert_eq!(write.body["status"]["snapshot"]["kopiaSnapshotID"], "id-new");
    assert_eq!(
        write.body["status"]["pinned"], true,
        "ID and pin state are written together"
    );
    assert_eq!(status(&fixture, "a")["pin"]["setByOperator"], true);
    assert!(status(&fixture, "a")["pin"]["job"].is_null());
    assert_eq!(pinned_condition(&fixture, "a"), pair("True", "Pinned"));
    assert!(job(&fixture).is_none(), "the Job should be deleted");
    let writes = fixture.server.writes(&Method::PATCH, "snapshots/a").len();
    fixture.reconcile_snapshot("a").await;
    assert_eq!(fixture.server.writes(&Method::PATCH, "snapshots/a").len(), writes);

    fixture
        .server
        .edit(&snapshot_path("a"), |s| s["spec"]["pin"] = json!(false));
    let path = start_pin_job(&fixture, "a").await;
    let created = job(&fixture).unwrap().1;
    assert_eq!(
        created["metadata"]["annotations"]["kopiur.home-operations.com/pin-target"],
        "false"
    );
    fixture.end(&path, &pin_result("a", "id-newer", false, false), true);
    fixture.reconcile_snapshot("a").await;
    assert_eq!(status(&fixture, "a")["snapshot"]["kopiaSnapshotID"], "id-newer");
    assert_eq!(status(&fixture, "a")["pinned"], false);
    assert_eq!(pinned_condition(&fixture, "a"), pair("False", "NotPinned"));
    fixture.reconcile_snapshot("a").await;
    assert!(job(&fixture).is_none());
}

#[tokio::test]
async fn external_pin_never_starts_pin_job() {
    let fixture = Fixture::new(10);
    for (name, pin) in [("a", false), ("b", true)] {
        add_snapshot(&fixture, name, |s| {
            s["spec"]["pin"] = json!(pin);
            s["status"]["pinned"] = json!(true);
            s["status"]["pin"] = json!({ "setByOperator": false });
        });
        settle(&fixture, async || fixture.reconcile_snapshot(name).await).await;
        assert!(job(&fixture).is_none(), "{name}");
        assert_eq!(
            pinned_condition(&fixture, name),
            pair("True", "PinnedInRepository")
        );
    }
    // A Snapshot without `spec.pin` is not patched.
    add_snapshot(&fixture, "c", |_| {});
    fixture.reconcile_snapshot("c").await;
    assert!(fixture.server.writes(&Method::PATCH, "snapshots/c").is_empty());
}

#[tokio::test]
async fn shared_snapshot_is_not_pinned() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    add_snapshot(&fixture, "b", |s| {
        s["status"]["snapshot"]["kopiaSnapshotID"] = json!("id-a")
    });
    settle(&fixture, async || fixture.reconcile_snapshot("a").await).await;
    assert!(job(&fixture).is_none());
    assert_eq!(pinned_condition(&fixture, "a"), pair("False", "SharedSnapshot"));
    fixture.server.remove(&snapshot_path("b"));
    start_pin_job(&fixture, "a").await;
}

#[tokio::test]
async fn failure_backs_off_and_result_survives_crash() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    let path = start_pin_job(&fixture, "a").await;
    let failure = json!({
        "version": 1, "uniqueId": "id", "error": { "class": "BackendUnreachable", "message": "disk full" },
        "result": "none",
    });
    fixture.end(&path, &failure.to_string(), false);
    fixture.reconcile_snapshot("a").await;
    let pin = status(&fixture, "a")["pin"].clone();
    assert_eq!(
        (&pin["attempts"], &pin["lastError"]),
        (&json!(1), &json!("disk full."))
    );
    assert_eq!(pinned_condition(&fixture, "a"), pair("False", "PinJobFailed"));
    settle(&fixture, async || fixture.reconcile_snapshot("a").await).await;
    assert!(job(&fixture).is_none(), "no retry during backoff");
    assert_eq!(status(&fixture, "a")["snapshot"]["kopiaSnapshotID"], "id-a");
    fixture.server.edit(&snapshot_path("a"), |s| {
        s["status"]["pin"]["nextAttemptAt"] = Value::Null
    });
    let path = start_pin_job(&fixture, "a").await;

    // Crash while recording the new ID. The Job remains, so the result can be read again.
    fixture.end(&path, &pin_result("a", "id-new", true, true), true);
    let mut crashed = false;
    fixture.server.on_write(move |write, _| {
        let hit = !crashed && write.path.contains("snapshots/a/status");
        crashed |= hit;
        hit.then_some(StatusCode::INTERNAL_SERVER_ERROR)
    });
    let key = ObjectKey::new("backup", "a");
    assert!(reconcile_snapshot(&fixture.ctx, &key).await.is_err());
    assert!(
        job(&fixture).is_some(),
        "the Job holds the only copy of the result"
    );
    let fixture = fixture.restarted();
    fixture.reconcile_snapshot("a").await;
    assert_eq!(status(&fixture, "a")["snapshot"]["kopiaSnapshotID"], "id-new");
    assert_eq!(status(&fixture, "a")["pin"]["attempts"], 0);
    assert!(job(&fixture).is_none());
}

/// Returns a failed mover result. `connected_to` is the unique ID of the repository, if the mover connected.
fn failure_result(connected_to: Option<&str>) -> String {
    json!({
        "version": 1, "uniqueId": connected_to, "result": "none",
        "error": { "class": "BackendUnreachable", "message": "no route" },
    })
    .to_string()
}

fn is_scan_due(fixture: &Fixture) -> bool {
    let repository = fixture.server.get(&repository_path()).unwrap();
    !repository["status"]["catalog"]["scanDue"].is_null()
}

async fn retry_pin_job(fixture: &Fixture, name: &str) -> String {
    fixture.server.edit(&snapshot_path(name), |s| {
        s["status"]["pin"]["nextAttemptAt"] = Value::Null
    });
    start_pin_job(fixture, name).await
}

#[tokio::test]
async fn prune_waits_for_scan_when_pin_result_is_lost() {
    // In the second case the mover wrote the pin but could not read it back.
    for message in [String::new(), failure_result(Some("id"))] {
        let fixture = Fixture::new(10);
        add_snapshot(&fixture, "a", request_pin);
        let path = start_pin_job(&fixture, "a").await;
        let before = Timestamp::now();
        fixture.end(&path, &message, false);
        fixture.reconcile_snapshot("a").await;
        assert_eq!(pinned_condition(&fixture, "a"), pair("False", "PinJobFailed"));
        assert!(is_scan_due(&fixture), "a scan should be requested: {message}");
        fixture.pruned("b", "id-a");
        fixture.reconcile().await;
        assert!(fixture.job().is_none(), "id-a may no longer exist");
        assert!(
            fixture.server.get(&snapshot_path("b")).is_some(),
            "the prune should stay pending"
        );
        scan(&fixture, before, &[listed("id-a", false, false)]).await;
        fixture.reconcile().await;
        assert!(
            fixture.job().is_none(),
            "the scan may have started before the mover wrote the pin"
        );

        scan(&fixture, soon(), &[listed("id-new", true, true)]).await;
        assert_eq!(status(&fixture, "a")["snapshot"]["kopiaSnapshotID"], "id-new");
        assert!(status(&fixture, "a")["pin"]["resultLostAt"].is_null());
    }
}

#[tokio::test]
async fn scan_during_pin_job_does_not_resolve_lost_result() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    let path = start_pin_job(&fixture, "a").await;
    fixture.end(&path, "", false);
    fixture.reconcile_snapshot("a").await;
    let path = retry_pin_job(&fixture, "a").await;
    scan(&fixture, Timestamp::now(), &[listed("id-new", true, true)]).await;
    assert_eq!(status(&fixture, "a")["snapshot"]["kopiaSnapshotID"], "id-a");
    fixture.end(&path, &failure_result(None), false);
    fixture.reconcile_snapshot("a").await;
    fixture.pruned("b", "id-a");
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "id-new has not been recorded");
    assert!(is_scan_due(&fixture), "another scan should be due");
}

#[tokio::test]
async fn prune_waiting_on_lost_pin_result_does_not_block_pin_retry() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    let path = start_pin_job(&fixture, "a").await;
    fixture.pruned("b", "id-a");
    // The deletion queue finds the pin Job just before submitting, and records that it is waiting.
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    assert!(is_deleting(&fixture.ctx, &"id".into()).await.unwrap());
    fixture.end(&path, "", false);
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "id-a may be stale");
    assert!(!is_deleting(&fixture.ctx, &"id".into()).await.unwrap());
    let path = retry_pin_job(&fixture, "a").await;
    fixture.end(&path, &pin_result("a", "id-a", true, true), true);
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile().await;
    assert!(fixture.job().is_some(), "id-a is confirmed");
}

#[tokio::test]
async fn pin_job_that_never_connected_requests_no_scan() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    let path = start_pin_job(&fixture, "a").await;
    fixture.end(&path, &failure_result(None), false);
    fixture.reconcile_snapshot("a").await;
    assert_eq!(pinned_condition(&fixture, "a"), pair("False", "PinJobFailed"));
    assert!(status(&fixture, "a")["pin"]["resultLostAt"].is_null());
    assert!(!is_scan_due(&fixture));
}

#[tokio::test]
async fn pin_failure_condition_survives_scan() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    let path = start_pin_job(&fixture, "a").await;
    fixture.end(&path, &failure_result(Some("id")), false);
    fixture.reconcile_snapshot("a").await;
    scan(&fixture, soon(), &[listed("id-a", false, false)]).await;
    assert!(status(&fixture, "a")["pin"]["resultLostAt"].is_null());
    assert_eq!(pinned_condition(&fixture, "a"), pair("False", "PinJobFailed"));
    scan(&fixture, soon(), &[listed("id-new", true, true)]).await;
    fixture.reconcile_snapshot("a").await;
    assert_eq!(pinned_condition(&fixture, "a"), pair("True", "Pinned"));
}

#[tokio::test]
async fn pin_job_name_avoids_backup_job_of_other_snapshot() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    add_snapshot(&fixture, "a-pin", |_| {});
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile_snapshot("a").await;
    let (path, created) = job(&fixture).expect("pin Job");
    let name = created["metadata"]["name"].as_str().unwrap();
    assert!(name.starts_with("a-pin-"), "{name}");
    fixture.end(&path, &pin_result("a", "id-new", true, true), true);
    fixture.reconcile_snapshot("a").await;
    assert_eq!(pinned_condition(&fixture, "a"), pair("True", "Pinned"));
}

#[tokio::test]
async fn pin_job_uses_projected_credentials() {
    let fixture = projection_fixture();
    fixture.projecting("a");
    fixture.runs("a").await;
    fixture.complete_backup("a").await;
    assert!(fixture.projected_secrets().is_empty());
    fixture.server.edit(&snapshot_path("a"), request_pin);
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile_snapshot("a").await;
    let (path, created) = job(&fixture).expect("pin Job");
    let copies = fixture.projected_secrets();
    assert_eq!(copies.len(), 1, "{:?}", pinned_condition(&fixture, "a"));
    let volumes = created["spec"]["template"]["spec"]["volumes"].to_string();
    let name = copies[0]["metadata"]["name"].as_str().unwrap();
    assert!(volumes.contains(name), "{volumes}");
    assert_eq!(copies[0]["metadata"]["ownerReferences"][0]["kind"], "Job");
    fixture.reconcile_snapshot("a").await;
    assert_eq!(
        fixture.projected_secrets().len(),
        1,
        "the Secret exists while the Job runs"
    );
    fixture.end(&path, &pin_result("a", "id-new", true, true), true);
    fixture.reconcile_snapshot("a").await;
    assert!(
        fixture.projected_secrets().is_empty(),
        "the Secret is deleted once the result is recorded"
    );

    // If projection is not allowed, neither the Secret nor the Job is created.
    fixture
        .server
        .edit(&snapshot_path("a"), |s| s["spec"]["pin"] = json!(false));
    fixture.server.edit(SHARED, |r| {
        r["spec"]["credentialProjection"]["allowed"] = json!(false)
    });
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile_snapshot("a").await;
    assert!(job(&fixture).is_none());
    assert_eq!(
        pinned_condition(&fixture, "a"),
        pair("False", "CredentialProjectionNotAllowed")
    );
}

#[tokio::test]
async fn result_for_other_snapshot_or_repository_is_rejected() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    for message in [
        pin_result("b", "id-new", true, true),
        pin_result("a", "id-new", true, true).replace("\"uniqueId\":\"id\"", "\"uniqueId\":\"other\""),
        json!({ "version": 1, "uniqueId": "id", "result": "none" }).to_string(),
        String::new(),
    ] {
        fixture.server.edit(&snapshot_path("a"), |s| {
            s["status"]["pin"]["nextAttemptAt"] = Value::Null
        });
        let path = start_pin_job(&fixture, "a").await;
        fixture.end(&path, &message, true);
        fixture.reconcile_snapshot("a").await;
        assert_eq!(
            pinned_condition(&fixture, "a"),
            pair("False", "PinJobFailed"),
            "{message}"
        );
        assert_eq!(status(&fixture, "a")["snapshot"]["kopiaSnapshotID"], "id-a");
    }
}

fn delete(fixture: &Fixture, name: &str) {
    let deleted = Timestamp::now() - SignedDuration::from_secs(60);
    fixture.server.edit(&snapshot_path(name), |s| {
        s["metadata"]["deletionTimestamp"] = json!(deleted.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
    });
}

#[tokio::test]
async fn delete_job_waits_for_pin_job_and_handles_changed_id() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    let path = start_pin_job(&fixture, "a").await;
    delete(&fixture, "a");
    fixture.reconcile().await;
    assert!(fixture.job().is_none());
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(
        &a,
        "DeletionBlocked",
        "RepositoryBusy",
        "maintenance Job or pin Job",
    );
    // The pin Job blocks deletion even if it is missing from the cache.
    fixture.forget_job(&path);
    fixture.reconcile().await;
    assert!(fixture.job().is_none(), "a live read should find the pin Job");

    // The pin changed the snapshot ID, but the new ID is not recorded.
    fixture.end(&path, &pin_result("a", "id-new", true, true), true);
    fixture.reconcile().await;
    fixture.reconcile_snapshot("a").await;
    assert_eq!(status(&fixture, "a")["snapshot"]["kopiaSnapshotID"], "id-a");
    let (path, batch) = fixture.job().expect("deletion does not wait for the pin result");
    let text = &batch["spec"]["template"]["metadata"]["annotations"]["kopiur.home-operations.com/job-spec"];
    let document: Value = serde_json::from_str(text.as_str().unwrap()).unwrap();
    let member = &document["operation"]["deleteBatch"]["members"][0];
    // The mover uses the start time to find the snapshot under its new ID.
    assert_eq!(
        (&member["snapshotId"], &member["startTime"]),
        (&json!("id-a"), &json!(START))
    );
    fixture.finish(&path, Some("S"), None);
    fixture.reconcile().await;
    assert!(
        fixture.server.get(&snapshot_path("a")).is_some(),
        "the snapshot still exists under its new ID"
    );
}

#[tokio::test]
async fn snapshot_deleted_during_a_pin_job_enters_the_bin_with_its_new_id() {
    let fixture = Fixture::new(10);
    fixture.set_window("72h");
    add_snapshot(&fixture, "a", request_pin);
    let path = start_pin_job(&fixture, "a").await;
    delete(&fixture, "a");
    fixture.reconcile().await;
    fixture.end(&path, &pin_result("a", "id-new", true, true), true);
    fixture.reconcile().await;
    assert!(fixture.entries().is_empty(), "the result is not recorded yet");
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile().await;
    assert_eq!(fixture.entries()[0].1["spec"]["snapshot"]["id"], "id-new");
}

#[tokio::test]
async fn bin_entry_with_a_stale_id_is_recognized_by_scans_and_corrected_after_an_undelete() {
    let fixture = Fixture::new(10);
    fixture.set_window("72h");
    // Creates the policy to which the Snapshot returns.
    fixture.run("other");
    fixture.server.remove(&snapshot_path("other"));
    add_snapshot(&fixture, "a", request_pin);
    // The policy exists here, so the first reconcile only corrects `status.unmanaged`.
    fixture.reconcile_snapshot("a").await;
    let path = start_pin_job(&fixture, "a").await;
    delete(&fixture, "a");
    fixture.end(&path, "", false);
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile().await;
    let (entry_path, entry) = fixture.entries().remove(0);
    assert_eq!(entry["spec"]["snapshot"]["id"], "id-a");
    let listing = [listed("id-new", true, true)];
    scan(&fixture, soon(), &listing).await;
    assert_eq!(snapshots(&fixture), 0, "the new ID is not discovered");

    fixture.server.edit(&entry_path, |e| {
        e["metadata"]["annotations"][holdfast_api::names::UNDELETE] = json!("true")
    });
    fixture.reconcile().await;
    scan(&fixture, soon(), &listing).await;
    assert_eq!(status(&fixture, "a")["snapshot"]["kopiaSnapshotID"], "id-new");
}

#[tokio::test]
async fn pin_job_that_was_never_created_does_not_delay_the_move_to_the_bin() {
    let fixture = Fixture::new(10);
    fixture.set_window("72h");
    add_snapshot(&fixture, "a", request_pin);
    fixture.reconcile_snapshot("a").await;
    delete(&fixture, "a");
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile().await;
    assert_eq!(fixture.entries()[0].1["spec"]["snapshot"]["id"], "id-a");
}

#[tokio::test]
async fn pin_waits_for_other_jobs_and_skips_deleted_snapshot() {
    let fixture = Fixture::new(10);
    fixture.snapshot("gone", json!({}));
    fixture.reconcile().await;
    let (batch, _) = fixture.job().expect("delete Job");
    add_snapshot(&fixture, "a", request_pin);
    fixture.reconcile_snapshot("a").await;
    fixture.reconcile_snapshot("a").await;
    assert!(job(&fixture).is_none());
    assert_eq!(pinned_condition(&fixture, "a"), pair("False", "RepositoryBusy"));
    let waiting = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(&waiting, "Pinned", "RepositoryBusy", "backup deletion");
    fixture.finish(&batch, Some("D"), None);
    fixture.reconcile().await;

    // The deletion has not reached the cache yet.
    fixture.server.edit_uncached(&snapshot_path("a"), |s| {
        s["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    });
    let key = ObjectKey::new("backup", "a");
    assert!(reconcile_snapshot(&fixture.ctx, &key).await.is_err());
    assert!(job(&fixture).is_none());

    add_snapshot(&fixture, "b", request_pin);
    let path = start_pin_job(&fixture, "b").await;
    add_snapshot(&fixture, "c", request_pin);
    fixture.reconcile_snapshot("c").await;
    fixture.reconcile_snapshot("c").await;
    assert_eq!(pinned_condition(&fixture, "c"), pair("False", "RepositoryBusy"));
    let waiting = fixture.server.get(&snapshot_path("c")).unwrap();
    fixture.assert_cause(&waiting, "Pinned", "RepositoryBusy", "another pin");
    fixture.end(&path, &pin_result("b", "id-new", true, true), true);
    fixture.reconcile_snapshot("b").await;
    fixture.reconcile_snapshot("c").await;
    assert_eq!(job(&fixture).unwrap().1["metadata"]["name"], "c-pin");
}

#[tokio::test]
async fn pin_waits_for_prerequisites() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    type Edit = fn(&mut Value);
    let obstacles: [(Edit, Edit, &str); 4] = [
        (
            |r| r["spec"]["mode"] = json!("ReadOnly"),
            |r| r["spec"]["mode"] = json!("ReadWrite"),
            "RepositoryReadOnly",
        ),
        (
            |r| r["spec"]["suspend"] = json!(true),
            |r| r["spec"]["suspend"] = json!(false),
            "Suspended",
        ),
        (
            |r| r["status"]["phase"] = json!("Failed"),
            |r| r["status"]["phase"] = json!("Ready"),
            "RepositoryNotReady",
        ),
        (
            |r| r["spec"]["encryption"]["passwordSecretRef"]["name"] = json!("other"),
            |r| r["spec"]["encryption"]["passwordSecretRef"]["name"] = json!("key"),
            "MissingCredentialsSecret",
        ),
    ];
    for (on, off, reason) in obstacles {
        fixture.server.edit(&repository_path(), on);
        fixture.reconcile_snapshot("a").await;
        fixture.reconcile_snapshot("a").await;
        assert_eq!(pinned_condition(&fixture, "a"), pair("False", reason));
        assert!(job(&fixture).is_none());
        fixture.server.edit(&repository_path(), off);
    }
    start_pin_job(&fixture, "a").await;
}

fn listed(id: &str, pinned: bool, ours: bool) -> ListedSnapshot {
    ListedSnapshot {
        snapshot_id: id.into(),
        source: SourceId {
            username: "p".into(),
            hostname: "backup".into(),
            path: "/pvc/data".into(),
        },
        start_time: START.parse().unwrap(),
        end_time: None,
        size_bytes: Some(1),
        stored_bytes: None,
        cluster: Some("cluster".into()),
        snapshot_uid: Some("u-a".into()),
        pinned,
        pin_is_ours: ours,
        partial: false,
        metadata: Default::default(),
    }
}

async fn scan(fixture: &Fixture, began: Timestamp, listing: &[ListedSnapshot]) {
    let object: Repository = serde_json::from_value(fixture.server.get(&repository_path()).unwrap()).unwrap();
    let view = RepositoryView::namespaced(object);
    let request = ScanRequest {
        requested: Some("t".into()),
        due: None,
    };
    apply_listing(&fixture.ctx, &view, began, &request, listing)
        .await
        .unwrap();
}

fn snapshots(fixture: &Fixture) -> usize {
    let all = fixture.server.under(snapshot_path("").trim_end_matches('/'));
    all.len()
}

fn soon() -> Timestamp {
    Timestamp::now() + SignedDuration::from_secs(1)
}

#[tokio::test]
async fn scan_records_external_pin_and_new_id() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", |s| {
        s["status"]["conditions"] = json!([{
            "type": "Vanished", "status": "True", "reason": "SnapshotVanished", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }]);
    });
    scan(&fixture, soon(), &[listed("id-by-hand", true, false)]).await;
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(a["status"]["snapshot"]["kopiaSnapshotID"], "id-by-hand");
    assert_eq!(
        (&a["status"]["pinned"], &a["status"]["pin"]["setByOperator"]),
        (&json!(true), &json!(false))
    );
    assert_eq!(
        pinned_condition(&fixture, "a"),
        pair("True", "PinnedInRepository")
    );
    assert_eq!(
        fixture.condition(&a, "Vanished").0,
        "False",
        "the snapshot exists"
    );
    assert!(
        a["spec"]["pin"].is_null(),
        "the operator must not change the spec"
    );
    fixture.reconcile_snapshot("a").await;
    assert!(job(&fixture).is_none(), "an external pin must not be removed");
    let seen = fixture
        .ctx
        .cache
        .snapshot(&ObjectKey::new("backup", "a"))
        .unwrap();
    assert!(seen.is_kept_by_pin());
    assert_eq!(snapshots(&fixture), 1, "no discovered Snapshot should be created");

    let writes = fixture.server.writes(&Method::PATCH, "snapshots/a").len();
    scan(&fixture, soon(), &[listed("id-by-hand", true, false)]).await;
    assert_eq!(fixture.server.writes(&Method::PATCH, "snapshots/a").len(), writes);
    scan(&fixture, soon(), &[listed("id-once-more", false, false)]).await;
    assert_eq!(status(&fixture, "a")["pinned"], false, "unpinned externally");
    assert_eq!(
        status(&fixture, "a")["snapshot"]["kopiaSnapshotID"],
        "id-once-more"
    );
}

#[tokio::test]
async fn ambiguous_scan_match_is_ignored() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", |_| {});
    scan(
        &fixture,
        soon(),
        &[listed("one", true, false), listed("two", true, false)],
    )
    .await;
    assert_eq!(status(&fixture, "a")["snapshot"]["kopiaSnapshotID"], "id-a");
    assert!(status(&fixture, "a")["pinned"].is_null());
}

#[tokio::test]
async fn scan_ignores_stale_listing_and_duplicate_manifest() {
    let fixture = Fixture::new(10);
    add_snapshot(&fixture, "a", request_pin);
    let before = Timestamp::now() - SignedDuration::from_secs(5);
    let path = start_pin_job(&fixture, "a").await;
    scan(&fixture, soon(), &[listed("id-new", true, true)]).await;
    assert_eq!(
        status(&fixture, "a")["snapshot"]["kopiaSnapshotID"],
        "id-a",
        "only the Job result updates the ID"
    );
    fixture.end(&path, &pin_result("a", "id-new", true, true), true);
    fixture.reconcile_snapshot("a").await;
    scan(&fixture, before, &[listed("id-a", false, false)]).await;
    assert_eq!(status(&fixture, "a")["snapshot"]["kopiaSnapshotID"], "id-new");
    assert_eq!(status(&fixture, "a")["pinned"], true);
    // The deletion of the old manifest was lost.
    let both = [listed("id-a", false, false), listed("id-new", true, true)];
    scan(&fixture, soon(), &both).await;
    assert_eq!(status(&fixture, "a")["snapshot"]["kopiaSnapshotID"], "id-new");
    assert_eq!(snapshots(&fixture), 1);
    // A pin that was removed externally is restored.
    scan(&fixture, soon(), &[listed("id-new", false, false)]).await;
    assert_eq!(status(&fixture, "a")["pinned"], false);
    start_pin_job(&fixture, "a").await;
}

#[tokio::test]
async fn prune_of_externally_pinned_snapshot_retains_data() {
    let fixture = Fixture::new(10);
    fixture.kept("k1");
    fixture.pruned("a", "id-k1");
    fixture.reconcile().await;
    let (path, _) = fixture.job().expect("the operator does not know about the pin");
    fixture.finish(&path, Some("P"), None);
    fixture.reconcile().await;
    let a = fixture.server.get(&snapshot_path("a")).unwrap();
    assert_eq!(a["status"]["deletion"]["outcome"], "PruneCancelled");
    let k1 = fixture.server.get(&snapshot_path("k1")).unwrap();
    assert!(
        k1["status"]["conditions"].is_null(),
        "k1 must not be marked Vanished"
    );
    fixture.reconcile().await;
    assert!(
        fixture.server.get(&snapshot_path("a")).is_none(),
        "finalizer should be removed"
    );
    assert_eq!(
        fixture.server.writes(&Method::POST, JOBS).len(),
        1,
        "no second delete Job"
    );
    let void = fixture.events_with_reason("PruneCancelled");
    assert_eq!(void.len(), 1);
    let note = void[0]["note"].as_str().unwrap();
    assert!(note.contains("pinned in the repository"), "{note}");
}
