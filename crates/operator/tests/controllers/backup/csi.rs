//! Tests backups from CSI VolumeSnapshots and clones, and that the temporary objects are always removed.

use crate::fake_api::Handling;
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use crate::jobs::pod_fields::{merge, policy_path, work};
use axum::http::{Method, StatusCode};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::controllers::reconcile_snapshot;
use holdfast_operator::jobs::{reclaim_staged_volumes, release_pvcs};
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::write::Writer;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const NAME: &str = "holdfast-stage-u-a";
pub const SNAPSHOT: &str =
    "/apis/snapshot.storage.k8s.io/v1/namespaces/backup/volumesnapshots/holdfast-stage-u-a";
pub const PVC: &str = "/api/v1/namespaces/backup/persistentvolumeclaims/holdfast-stage-u-a";
pub const SOURCE: &str = "/api/v1/namespaces/backup/persistentvolumeclaims/data";
const CONTENTS: &str = "/apis/snapshot.storage.k8s.io/v1/volumesnapshotcontents";
const VOLUMES: &str = "/api/v1/persistentvolumes";
pub const CLASSES: &str = "/apis/snapshot.storage.k8s.io/v1/volumesnapshotclasses";

pub fn put(fixture: &Fixture, collection: &str, name: &str, mut object: Value) {
    object["metadata"]["name"] = json!(name);
    fixture.server.put(&format!("{collection}/{name}"), object);
}

/// A pending backup of a CSI volume. The policy has `spec` and no explicit `copyMethod`.
pub fn csi(spec: Value) -> Fixture {
    let fixture = Fixture::new(10);
    fixture.run("a");
    fixture.server.edit(&policy_path(), |policy| {
        policy["spec"].as_object_mut().unwrap().remove("copyMethod");
        merge(&mut policy["spec"], &spec);
    });
    fixture.server.edit(SOURCE, |pvc| {
        pvc["spec"] =
            json!({ "volumeName": "v", "storageClassName": "fast", "accessModes": ["ReadWriteOnce"] });
        pvc["status"] = json!({ "capacity": { "storage": "2Gi" } });
    });
    put(
        &fixture,
        VOLUMES,
        "v",
        json!({ "spec": { "csi": { "driver": "csi", "volumeHandle": "h" } } }),
    );
    for (name, driver) in [("fast", "csi"), ("cheap", "csi"), ("other", "other")] {
        put(
            &fixture,
            "/apis/storage.k8s.io/v1/storageclasses",
            name,
            json!({ "provisioner": driver }),
        );
        let default =
            json!({ "snapshot.storage.kubernetes.io/is-default-class": (name != "cheap").to_string() });
        put(
            &fixture,
            CLASSES,
            name,
            json!({ "driver": driver, "metadata": { "annotations": default } }),
        );
    }
    fixture
}

fn retained_volume(fixture: &Fixture, name: &str, pvc: &str, uid: &str) {
    let spec = json!({ "persistentVolumeReclaimPolicy": "Retain", "claimRef": { "name": pvc, "uid": uid } });
    put(fixture, VOLUMES, name, json!({ "spec": spec }));
}

fn retained_content(fixture: &Fixture, name: &str, snapshot: &str, uid: &str) {
    let reference = json!({ "namespace": "backup", "name": snapshot, "uid": uid });
    put(
        fixture,
        CONTENTS,
        name,
        json!({ "spec": { "deletionPolicy": "Retain", "volumeSnapshotRef": reference } }),
    );
}

/// Plays the snapshot controller and a provisioner. Both classes have the policy Retain.
pub fn run_driver(fixture: &Fixture) {
    let server = &fixture.server;
    if let Some(snapshot) = server.get(SNAPSHOT).filter(|s| s["status"]["readyToUse"] != true) {
        let uid = snapshot["metadata"]["uid"].as_str().unwrap();
        let content = format!("snapcontent-{uid}");
        retained_content(fixture, &content, NAME, uid);
        server.edit(SNAPSHOT, |s| {
            s["status"] = json!({ "readyToUse": true, "restoreSize": "3Gi" });
            s["status"]["boundVolumeSnapshotContentName"] = json!(content);
        });
    }
    if let Some(pvc) = server.get(PVC).filter(|pvc| pvc["spec"]["volumeName"].is_null()) {
        let uid = pvc["metadata"]["uid"].as_str().unwrap();
        retained_volume(fixture, &format!("pvc-{uid}"), NAME, uid);
        server.edit(PVC, |pvc| pvc["spec"]["volumeName"] = json!(format!("pvc-{uid}")));
    }
}

pub async fn advance(fixture: &Fixture) {
    settle(fixture, async || {
        fixture.reconcile_snapshot("a").await;
        run_driver(fixture);
    })
    .await;
}

fn snapshot(fixture: &Fixture) -> Value {
    fixture.server.get(&snapshot_path("a")).unwrap()
}

fn retained(fixture: &Fixture) -> Vec<Value> {
    let volumes = fixture
        .server
        .under(VOLUMES)
        .into_iter()
        .chain(fixture.server.under(CONTENTS))
        .map(|(_, volume)| volume);
    volumes
        .filter(|v| {
            v["spec"]["persistentVolumeReclaimPolicy"] == "Retain" || v["spec"]["deletionPolicy"] == "Retain"
        })
        .map(|v| v["metadata"]["name"].clone())
        .collect()
}

fn assert_no_leak(fixture: &Fixture) {
    assert_eq!(
        (fixture.server.get(SNAPSHOT), fixture.server.get(PVC)),
        (None, None)
    );
    assert!(retained(fixture).is_empty());
    assert!(snapshot(fixture)["status"]["staged"].is_null());
    assert!(fixture.server.get(SOURCE).is_some());
}

#[tokio::test]
async fn writable_source_lets_fs_group_change_only_the_copy() {
    let sources = json!([{ "pvc": { "name": "data" }, "readOnly": false }]);
    let fixture = csi(json!({ "sources": sources }));
    advance(&fixture).await;
    let job = fixture.job_of("a").unwrap();
    let pod = &job["spec"]["template"]["spec"];
    let source = |list: &Value| {
        let mut items = list.as_array().unwrap().iter();
        items.find(|item| item["name"] == "source-0").cloned().unwrap()
    };
    assert_eq!(
        source(&pod["volumes"])["persistentVolumeClaim"],
        json!({ "claimName": NAME, "readOnly": false })
    );
    assert_eq!(source(&pod["containers"][0]["volumeMounts"])["readOnly"], true);
}

/// What a backup Job records about the volume that it reads.
pub fn recorded_read(job: &Value) -> Value {
    recorded_tag(job)["read"].take()
}

fn recorded_tag(job: &Value) -> Value {
    let work = work(job);
    let tag = work["operation"]["backup"]["items"][0]["tags"]["kopiur-meta"].as_str();
    serde_json::from_str(tag.unwrap()).unwrap()
}

#[tokio::test]
async fn backup_records_the_earliest_time_of_its_copy() {
    let created = "2026-01-01T00:00:00Z";
    for (method, expected) in [
        ("Snapshot", json!({ "copiedAfter": created })),
        ("Clone", json!({ "copiedAfter": created })),
        ("Direct", json!("live")),
    ] {
        let fixture = csi(json!({ "copyMethod": method }));
        fixture.server.edit(&snapshot_path("a"), |snapshot| {
            snapshot["metadata"]["creationTimestamp"] = json!(created);
        });
        advance(&fixture).await;
        assert_eq!(recorded_read(&fixture.job_of("a").unwrap()), expected, "{method}");
    }
}

/// The `dataTime` in the tag of a backup that was requested at `created`, and whose VolumeSnapshot has this `creationTime`.
async fn recorded_data_time(created: Timestamp, creation_time: Value) -> Option<Timestamp> {
    let fixture = csi(json!({}));
    fixture.server.set_created(&snapshot_path("a"), created);
    fixture.runs("a").await;
    run_driver(&fixture);
    fixture
        .server
        .edit(SNAPSHOT, |s| s["status"]["creationTime"] = creation_time.clone());

    advance(&fixture).await;
    serde_json::from_value(recorded_tag(&fixture.job_of("a").unwrap())["dataTime"].take()).unwrap()
}

#[tokio::test]
async fn backup_records_the_creation_time_of_its_volume_snapshot_within_its_own_lifetime() {
    let created = Timestamp::from_second(Timestamp::now().as_second() - 3600).unwrap();
    let taken = created + SignedDuration::from_mins(1);

    assert_eq!(recorded_data_time(created, json!(taken)).await, Some(taken));
    assert_eq!(recorded_data_time(created, json!(null)).await, None);

    // The clock of the storage is wrong.
    let early = recorded_data_time(created, json!(Timestamp::UNIX_EPOCH)).await;
    assert_eq!(early, Some(created));
    let late = recorded_data_time(created, json!("2999-01-01T00:00:00Z")).await;
    assert!(late.is_some_and(|time| taken < time && time <= Timestamp::now()));
}

#[tokio::test]
async fn status_has_the_data_time_and_the_changed_database_beside_the_times_of_the_engine() {
    let fixture = csi(json!({}));
    advance(&fixture).await;
    let taken = json!({
        "uid": "u-a", "snapshotId": "id-a", "dataTime": "2026-01-01T00:00:00Z", "changedDatabase": "app.db",
        "startTime": "2026-01-01T03:00:00Z", "endTime": "2026-01-01T03:01:00Z",
        "sizeBytes": 1, "filesNew": 1, "filesModified": 0, "filesUnchanged": 0,
    });
    let result =
        json!({ "version": 1, "uniqueId": "id", "result": { "backedUp": { "taken": 1, "first": taken } } });
    fixture.end(&format!("{JOBS}/a"), &result.to_string(), true);
    advance(&fixture).await;

    let status = snapshot(&fixture)["status"].take();
    assert_eq!(status["phase"], "Succeeded");
    assert_eq!(status["dataTime"], taken["dataTime"]);
    assert_eq!(status["stats"]["changedDatabase"], "app.db");
    assert_eq!(status["timing"]["startTime"], taken["startTime"]);
    assert_eq!(status["timing"]["durationSeconds"], 60);
}

#[tokio::test]
async fn default_backup_reads_a_volume_snapshot() {
    let fixture = csi(json!({ "groupBy": "None" }));
    fixture.runs("a").await;
    assert_eq!(
        fixture.condition(&snapshot(&fixture), "SourceStaged").1,
        "WaitingForVolumeSnapshot"
    );
    assert_eq!((fixture.job_of("a"), fixture.server.get(PVC)), (None, None));
    assert_eq!(
        fixture.server.get(SNAPSHOT).unwrap()["spec"],
        json!({ "source": { "persistentVolumeClaimName": "data" }, "volumeSnapshotClassName": "fast" })
    );
    advance(&fixture).await;
    let pvc = fixture.server.get(PVC).unwrap();
    assert_eq!(
        pvc["spec"]["dataSource"],
        json!({ "apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": NAME })
    );
    assert_eq!(pvc["spec"]["resources"]["requests"]["storage"], "3Gi");
    for path in [PVC, SNAPSHOT] {
        assert_eq!(
            fixture.server.get(path).unwrap()["metadata"]["ownerReferences"][0]["uid"],
            "u-a"
        );
    }
    let job = fixture.job_of("a").unwrap();
    let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    let source = volumes.iter().find(|v| v["name"] == "source-0").unwrap();
    assert_eq!(
        source["persistentVolumeClaim"],
        json!({ "claimName": NAME, "readOnly": false })
    );
    assert_eq!(
        work(&job)["operation"]["backup"]["items"][0]["source"]["path"],
        "/pvc/data"
    );
    assert_eq!(
        job["metadata"]["annotations"][holdfast_api::names::POD_STARTUP_SECONDS],
        "900"
    );
    fixture.complete_backup("a").await;
    advance(&fixture).await;
    assert_eq!(snapshot(&fixture)["status"]["phase"], "Succeeded");
    assert_no_leak(&fixture);
}

#[tokio::test]
async fn backup_records_the_pvc_of_its_copy_although_the_pvc_is_replaced() {
    for (is_taken, expected) in [(true, "old-pvc"), (false, "new-pvc")] {
        let fixture = csi(json!({}));
        fixture
            .server
            .edit(SOURCE, |pvc| pvc["metadata"]["uid"] = json!("old-pvc"));
        fixture.runs("a").await;
        let copy = || fixture.server.get(SNAPSHOT).unwrap()["metadata"]["uid"].take();
        let first = copy();
        if is_taken {
            run_driver(&fixture);
        }
        fixture
            .server
            .edit(SOURCE, |pvc| pvc["metadata"]["uid"] = json!("new-pvc"));
        advance(&fixture).await;
        let spec = work(&fixture.job_of("a").unwrap()).to_string();
        assert!(spec.contains(expected), "{spec}");
        assert_eq!(copy() == first, is_taken);
    }
}

#[tokio::test]
async fn finished_job_does_not_keep_its_copy() {
    for result in [crate::jobs::stuck_jobs::backup_result(), String::new()] {
        let fixture = csi(json!({}));
        advance(&fixture).await;
        let mut copy = fixture.server.get(PVC).unwrap();
        let spec = fixture.job_of("a").unwrap()["spec"]["template"]["spec"].take();
        fixture.end(&format!("{JOBS}/a"), &result, !result.is_empty());
        fixture
            .server
            .edit("/api/v1/namespaces/backup/pods/a-x", |pod| pod["spec"] = spec);
        advance(&fixture).await;
        // Kubernetes keeps a deleted PVC for as long as a pod refers to it.
        copy["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        copy["metadata"]["finalizers"] = json!(["kubernetes.io/pvc-protection"]);
        fixture.server.put(PVC, copy);
        assert!(fixture.job_of("a").is_some());
        release_pvcs(&fixture.ctx).await.unwrap();
        assert_eq!(fixture.job_of("a"), None, "{result}");
    }
}

#[tokio::test]
async fn classes_and_access_modes_can_be_overridden() {
    let staging = json!({ "storageClassName": "cheap", "accessModes": ["ReadOnlyMany"] });
    let fixture = csi(json!({ "volumeSnapshotClassName": "cheap", "staging": staging }));
    advance(&fixture).await;
    assert_eq!(
        fixture.server.get(SNAPSHOT).unwrap()["spec"]["volumeSnapshotClassName"],
        "cheap"
    );
    for field in ["storageClassName", "accessModes"] {
        assert_eq!(fixture.server.get(PVC).unwrap()["spec"][field], staging[field]);
    }
}

#[tokio::test]
async fn clone_needs_no_volume_snapshot() {
    let fixture = csi(json!({ "copyMethod": "Clone" }));
    advance(&fixture).await;
    let spec = fixture.server.get(PVC).unwrap()["spec"].take();
    assert_eq!(
        spec["dataSource"],
        json!({ "kind": "PersistentVolumeClaim", "name": "data" })
    );
    assert_eq!(spec["resources"]["requests"]["storage"], "2Gi");
    assert!(fixture.server.get(SNAPSHOT).is_none() && fixture.job_of("a").is_some());
}

#[tokio::test]
async fn missing_csi_support_never_falls_back_to_the_live_volume() {
    let not_csi = csi(json!({}));
    put(&not_csi, VOLUMES, "v", json!({ "spec": {} }));
    let mut no_crds = csi(json!({}));
    no_crds.ctx.client = no_crds.server.client_with(Arc::new(|_, path, _| match path {
        CLASSES => Handling::Rejected(StatusCode::NOT_FOUND),
        _ => Handling::Normal,
    }));
    let unsupported = ("StagingFailed", "copyMethod: Direct");
    for (fixture, (expected, hint)) in [
        (not_csi, unsupported),
        (no_crds, unsupported),
        (csi(json!({ "volumeSnapshotClassName": "other" })), unsupported),
        (
            csi(json!({ "staging": { "storageClassName": "other" } })),
            ("StagedClassMismatch", "staging.storageClassName"),
        ),
    ] {
        advance(&fixture).await;
        let (_, reason, message) = fixture.condition(&snapshot(&fixture), "Ready");
        assert!(
            reason == expected && message.contains(hint),
            "{reason}: {message}"
        );
        assert!(fixture.job_of("a").is_none());
        assert_no_leak(&fixture);
    }
}

#[tokio::test]
async fn staging_timeout_fails_the_backup_unless_it_is_zero() {
    for (timeout, fails) in [("1m", true), ("2h", false), ("0", false)] {
        let fixture = csi(json!({ "staging": { "timeout": timeout } }));
        fixture.runs("a").await;
        fixture
            .server
            .set_created(SNAPSHOT, Timestamp::now() - SignedDuration::from_hours(1));
        fixture.runs("a").await;
        assert_eq!(
            snapshot(&fixture)["status"]["failure"]["kopiaErrorClass"] == "StagingTimedOut",
            fails,
            "{timeout}"
        );
        if fails {
            assert_no_leak(&fixture);
        }
    }
}

#[tokio::test]
async fn volume_snapshot_that_is_cut_is_awaited_for_a_day_unless_a_timeout_is_set() {
    for (timeout, is_cut, minutes, fails) in [
        (None, false, 11, true),
        (None, true, 23 * 60, false),
        (None, true, 25 * 60, true),
        (Some("10m"), true, 11, true),
    ] {
        let fixture = csi(json!({ "staging": { "timeout": timeout } }));
        fixture.runs("a").await;
        let created = Timestamp::now() - SignedDuration::from_mins(minutes);
        fixture.server.set_created(SNAPSHOT, created);
        fixture.server.edit(SNAPSHOT, |snapshot| {
            snapshot["status"] = json!({ "readyToUse": false, "creationTime": is_cut.then_some(created) });
        });
        fixture.runs("a").await;
        let status = snapshot(&fixture)["status"].to_string();
        assert_eq!(status.contains("StagingTimedOut"), fails, "{status}");
        assert_eq!(status.contains("WaitingForVolumeSnapshot"), !fails, "{status}");
    }
}

#[tokio::test]
async fn switching_to_direct_removes_the_copy() {
    let fixture = csi(json!({}));
    fixture.runs("a").await;
    fixture
        .server
        .edit(&policy_path(), |p| p["spec"]["copyMethod"] = json!("Direct"));
    advance(&fixture).await;
    assert!(fixture.job_of("a").is_some());
    assert_no_leak(&fixture);
}

#[tokio::test]
async fn temporary_objects_get_the_pod_labels_that_no_gitops_tool_prunes_by() {
    let fixture = csi(json!({ "mover": { "cache": { "storageClassName": "fast" } } }));
    fixture.server.require_label("team");
    advance(&fixture).await;
    for text in ["the label team is required", "spec.moverDefaults.podLabels"] {
        fixture.assert_cause(&snapshot(&fixture), "Ready", "ApiRequestRejected", text);
    }

    let labels = json!({ "team": "docs", "app.kubernetes.io/instance": "wiki", "applyset.kubernetes.io/part-of": "x" });
    fixture.server.edit(&repository_path(), |repository| {
        repository["spec"]["engine"] = json!("Kopia");
        repository["spec"]["moverDefaults"] = json!({ "podLabels": labels });
    });
    advance(&fixture).await;

    let job = fixture.server.under(JOBS).remove(0).1;
    let pod = &job["spec"]["template"];
    assert_eq!(pod["metadata"]["labels"]["app.kubernetes.io/instance"], "wiki");

    let mut volumes = pod["spec"]["volumes"].as_array().unwrap().iter();
    let cache = volumes.find_map(|volume| volume["ephemeral"].get("volumeClaimTemplate"));
    let pvc = fixture.server.get(PVC).unwrap();
    for object in [&job, cache.unwrap(), &pvc, &fixture.server.get(SNAPSHOT).unwrap()] {
        let found = &object["metadata"]["labels"];
        let copied = labels
            .as_object()
            .unwrap()
            .keys()
            .filter(|key| found.get(key).is_some());
        assert_eq!(copied.collect::<Vec<_>>(), ["team"], "{object}");
        // The guide for Velero excludes them by this label.
        assert_eq!(found["app.kubernetes.io/managed-by"], "holdfast", "{object}");
    }

    let metadata = serde_json::from_value(pvc["metadata"].clone()).unwrap();
    assert_eq!(
        holdfast_api::workload::selectable(&metadata),
        None,
        "no policy backs up the copy"
    );
}

#[tokio::test]
async fn unrelated_pvc_is_neither_read_nor_deleted() {
    let fixture = csi(json!({ "copyMethod": "Clone" }));
    fixture.server.put(PVC, json!({ "metadata": { "name": NAME } }));
    fixture.runs("a").await;
    fixture.assert_cause(&snapshot(&fixture), "Ready", "StagingFailed", "Cannot create");
    fixture.server.remove(&policy_path());
    fixture.runs("a").await;
    assert!(fixture.job_of("a").is_none() && fixture.server.get(PVC).is_some());
}

#[tokio::test]
async fn populator_volume_is_reclaimed_only_if_it_was_never_handed_over() {
    let fixture = csi(json!({}));
    for (uid, pvc, phase) in [
        ("1", "holdfast-prime-a", "Released"),
        ("2", "holdfast-prime-b", "Bound"),
        ("3", "data", "Released"),
    ] {
        retained_volume(&fixture, &format!("pvc-{uid}"), pvc, uid);
        fixture.server.edit(&format!("{VOLUMES}/pvc-{uid}"), |volume| {
            volume["status"] = json!({ "phase": phase })
        });
    }
    reclaim_staged_volumes(&fixture.ctx).await.unwrap();
    assert_eq!(retained(&fixture), ["pvc-2", "pvc-3"]);
}

#[tokio::test]
async fn only_volumes_provisioned_for_a_copy_are_reclaimed() {
    let fixture = csi(json!({}));
    retained_volume(&fixture, "pvc-1", NAME, "1");
    retained_volume(&fixture, "pvc-2", "database", "2");
    retained_volume(&fixture, "pvc-3", NAME, "look-alike");
    retained_volume(&fixture, "pvc-4", "a-holdfast-test-copy", "4");
    retained_volume(&fixture, "pvc-5", "a-holdfast-test-copy", "look-alike");
    reclaim_staged_volumes(&fixture.ctx).await.unwrap();
    assert_eq!(retained(&fixture), ["pvc-2", "pvc-3", "pvc-5"]);
}

#[tokio::test]
async fn only_orphaned_contents_of_a_copy_are_deleted() {
    let fixture = csi(json!({}));
    fixture
        .server
        .put(SNAPSHOT, json!({ "metadata": { "name": NAME, "uid": "4" } }));
    retained_content(&fixture, "snapcontent-1", NAME, "1");
    retained_content(&fixture, "snapcontent-2", "database", "2");
    retained_content(&fixture, "snapcontent-3", NAME, "look-alike");
    retained_content(&fixture, "snapcontent-4", NAME, "4");
    reclaim_staged_volumes(&fixture.ctx).await.unwrap();
    assert_eq!(retained(&fixture), ["snapcontent-2", "snapcontent-3"]);
    assert_eq!(fixture.server.under(CONTENTS).len(), 3);
    assert_eq!(fixture.server.get(&format!("{CONTENTS}/snapcontent-1")), None);
}

#[tokio::test]
async fn volume_snapshot_that_lost_its_owner_is_deleted() {
    let owner = json!({ "apiVersion": "v1", "kind": "Snapshot", "name": "a", "uid": "u-a" });
    for (owners, stays) in [(json!([owner]), true), (json!([]), false)] {
        let fixture = csi(json!({}));
        let labels = json!({ holdfast_api::names::MANAGED_BY_LABEL: holdfast_api::names::MANAGED_BY });
        let metadata = json!({ "name": NAME, "uid": "4", "labels": labels, "ownerReferences": owners });
        fixture.server.put(SNAPSHOT, json!({ "metadata": metadata }));
        retained_content(&fixture, "snapcontent-4", NAME, "4");
        reclaim_staged_volumes(&fixture.ctx).await.unwrap();
        assert_eq!(fixture.server.get(SNAPSHOT).is_some(), stays, "{owners}");
    }
}

/// Runs a backup in which write number `at` meets `fault`, with a new operator for each reconcile. Returns the number
/// of writes.
async fn back_up_with_fault(at: usize, fault: Handling, result: &str) -> usize {
    let mut fixture = csi(json!({}));
    let writes = Arc::new(AtomicUsize::new(0));
    for _ in 0..9 {
        fixture = fixture.restarted();
        let counter = Arc::clone(&writes);
        let client = fixture.server.client_with(Arc::new(move |method, _, _| {
            if method != Method::GET && counter.fetch_add(1, Ordering::SeqCst) == at {
                fault
            } else {
                Handling::Normal
            }
        }));
        fixture.ctx.writer = Writer::new(client.clone(), Leadership::always());
        fixture.ctx.client = client;
        let key = ObjectKey::new("backup", "a");
        let _ = tokio::time::timeout(
            std::time::Duration::from_secs(5),
            reconcile_snapshot(&fixture.ctx, &key),
        )
        .await;
        run_driver(&fixture);
        if fixture
            .job_of("a")
            .is_some_and(|job| job["status"]["conditions"].is_null())
        {
            assert!(fixture.server.get(PVC).is_some(), "{fault:?} at {at}");
            fixture.end(&format!("{JOBS}/a"), result, !result.is_empty());
        }
    }
    let phase = if result.is_empty() { "Failed" } else { "Succeeded" };
    assert_eq!(snapshot(&fixture)["status"]["phase"], phase, "{fault:?} at {at}");
    assert_eq!(fixture.server.writes(&Method::POST, "/volumesnapshots").len(), 1);
    assert_no_leak(&fixture);
    let ttl = fixture.job_of("a").unwrap()["spec"]["ttlSecondsAfterFinished"].take();
    assert_eq!(ttl, 3_600, "{fault:?} at {at}");
    writes.load(Ordering::SeqCst)
}

#[tokio::test(start_paused = true)]
async fn crash_or_error_at_any_write_leaks_nothing() {
    for result in [crate::jobs::stuck_jobs::backup_result(), String::new()] {
        let writes = back_up_with_fault(usize::MAX, Handling::Normal, &result).await;
        assert!(writes >= 10, "{writes}");
        for at in 0..writes {
            for fault in [
                Handling::NoResponse,
                Handling::Rejected(StatusCode::INTERNAL_SERVER_ERROR),
            ] {
                back_up_with_fault(at, fault, &result).await;
            }
        }
    }
}

#[test]
fn policy_with_defaults_stored_by_kopiur_is_valid() {
    let source = |name: &str| json!({ "pvc": { "name": name }, "sourcePathStrategy": "PvcName" });
    let policy = |sources: Vec<serde_json::Value>| {
        let spec =
            json!({ "repository": { "name": "nas" }, "groupBy": "VolumeGroupSnapshot", "sources": sources });
        holdfast_api::SnapshotPolicy::new("p", serde_json::from_value(spec).unwrap())
    };
    let single = policy(vec![source("data")]);
    assert_eq!(holdfast_api::validate::policy(&single.spec), []);
    assert_eq!(holdfast_operator::identity::path(&single).unwrap(), "/pvc/data");
    let errors = holdfast_api::validate::policy(&policy(vec![source("a"), source("b")]).spec);
    assert!(
        errors.iter().any(|e| e.0.starts_with("spec.groupBy")),
        "{errors:?}"
    );
}
