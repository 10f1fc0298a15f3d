//! Tests that a restore Job runs as the application's user and leaves other files alone.

use crate::fixture::{Fixture, JOBS, snapshot_path};
use crate::pod_fields::{merge, restore_path, work};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::jobs::release_pvcs;
use serde_json::{Value, json};

const POD: &str = "/api/v1/namespaces/backup/pods/app";

fn with_application() -> Fixture {
    let fixture = Fixture::new(10);
    let pod = json!({
        "metadata": { "name": "app", "namespace": "backup" },
        "spec": {
            "securityContext": { "runAsUser": 1000, "runAsGroup": 1001, "fsGroup": 1002, "supplementalGroups": [0, 7] },
            "containers": [{ "name": "app", "volumeMounts": [{ "name": "v", "mountPath": "/v" }] }],
            "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
        },
        "status": { "phase": "Running" },
    });
    fixture.server.put(POD, pod);
    fixture
}

/// The Job's UID, GID, fsGroup and supplemental groups.
fn ids(job: &Value) -> Value {
    let pod = &job["spec"]["template"]["spec"];
    let (shared, own) = (&pod["securityContext"], &pod["containers"][0]["securityContext"]);
    json!([
        own["runAsUser"],
        own["runAsGroup"],
        shared["fsGroup"],
        shared["supplementalGroups"]
    ])
}

/// Ends the Restore's current Job with this result and returns the next Job, if any.
async fn finish(fixture: &Fixture, result: Value) -> Option<Value> {
    let current = || {
        let restore = fixture.server.get(&restore_path()).unwrap();
        format!(
            "{JOBS}/{}",
            restore["status"]["job"]["name"].as_str().unwrap_or("none")
        )
    };
    let ended = current();
    let outcome = json!({ "version": 1, "uniqueId": "id", "result": { "restore": result } });
    fixture.end(&ended, &outcome.to_string(), true);
    fixture.reconcile_restore().await;
    fixture.server.get(&current()).filter(|_| current() != ended)
}

fn ready(fixture: &Fixture) -> (String, String) {
    let (_, reason, message) = fixture.condition(&fixture.server.get(&restore_path()).unwrap(), "Ready");
    (reason, message)
}

#[tokio::test]
async fn restore_into_a_used_pvc_applies_no_fs_group_to_any_volume() {
    let fixture = with_application();
    fixture.restore_of(json!({}));
    let job = fixture.writing_job().await;
    assert_eq!(ids(&job), json!([1000, 1001, null, [1002, 7, 65532]]));
    let volumes = job["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    let volume = |name: &str| volumes.iter().find(|volume| volume["name"] == name).unwrap();
    assert_eq!(volume("repository")["persistentVolumeClaim"]["readOnly"], true);
    assert_eq!(volume("secret")["secret"]["defaultMode"], 0o444);
    let checks = &work(&job)["operation"]["restore"]["item"]["checks"];
    assert_eq!(checks, &json!({ "repository": true, "emptyTargetGroup": 1002 }));
}

#[tokio::test]
async fn restore_of_a_stopped_application_uses_the_user_recorded_by_the_backup() {
    let fixture = with_application();
    let backup = work(&fixture.backup_job(json!({}), json!({})).await);
    let tag = backup["operation"]["backup"]["items"][0]["tags"]["kopiur-meta"]
        .as_str()
        .unwrap();
    let tag: Value = serde_json::from_str(tag).unwrap();
    fixture.complete_backup("a").await;
    fixture.server.remove(POD);

    fixture.restore_of(json!({}));
    fixture.server.edit(&restore_path(), |r| {
        r["spec"] = json!({ "source": { "snapshotRef": { "name": "a" } }, "target": { "pvc": { "name": "new" } } });
    });
    fixture.reconcile_restore().await;
    let found = json!({
        "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z", "applicationUser": tag["application"],
        "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
    });
    let job = finish(
        &fixture,
        json!({ "resolved": { "of_identity": 1, "found": found } }),
    )
    .await;
    assert_eq!(ids(&job.unwrap()), json!([1000, 1001, 1002, [7, 65532]]));
    let restore = fixture.server.get(&restore_path()).unwrap();
    assert_eq!(restore["status"]["resolved"]["snapshotRef"]["name"], "a");
}

#[tokio::test]
async fn restore_does_not_inherit_the_default_user_from_a_backup_of_an_application() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({ "mover": { "inheritSecurityContextFrom": { "snapshot": {} } } }));
    fixture.reconcile_restore().await;
    let result = json!({ "version": 1, "result": { "restore": { "resolved": { "of_identity": 1, "found": {
        "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z",
        "backupUser": { "uid": 65532, "gid": 65532 }, "applicationUser": { "uid": 1234, "gid": 1234 },
        "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
    } } } } });
    fixture.end(&fixture.only_job().0, &result.to_string(), true);
    fixture.reconcile_restore().await;
    let job = fixture.server.get(&format!("{JOBS}/back-restore")).unwrap();
    assert_eq!(ids(&job)[0], 1234);
}

#[tokio::test]
async fn unreadable_repository_is_restored_as_the_repository_user_with_a_warning() {
    let fixture = with_application();
    fixture.restore_of(json!({ "options": { "overwriteFiles": true } }));
    fixture.writing_job().await;
    let job = finish(&fixture, json!({ "noAccess": "repository" })).await;
    assert_eq!(ids(&job.unwrap()), json!([65532, 65532, null, [1001, 1002, 7]]));
    finish(
        &fixture,
        json!({ "restored": { "snapshot_id": "s1", "bytes": 1, "files": 1 } }),
    )
    .await;
    let (reason, message) = ready(&fixture);
    assert_eq!(reason, "RestoreSucceeded", "{message}");
    assert!(message.contains("cannot read the repository"), "{message}");
}

#[tokio::test]
async fn empty_pvc_gets_the_fs_group_once() {
    let fixture = with_application();
    fixture.restore_of(json!({}));
    fixture.writing_job().await;
    let problem = json!({ "noAccess": { "target": { "empty": true, "uid": 0, "gid": 0 } } });
    let job = finish(&fixture, problem.clone()).await;
    assert_eq!(ids(&job.unwrap()), json!([1000, 1001, 1002, [7, 65532]]));
    assert_eq!(finish(&fixture, problem).await, None);
    assert_eq!(ready(&fixture).0, "OperationFailed");
}

#[tokio::test]
async fn backup_waits_until_a_restore_into_its_pvc_has_finished() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    assert_eq!(fixture.maybe_backup_job(json!({}), json!({})).await, None);
    let snapshot = fixture.server.get(&snapshot_path("a")).unwrap();
    fixture.assert_cause(&snapshot, "Ready", "WaitingForRestore", "Restore back");
    fixture
        .server
        .edit(&restore_path(), |r| r["status"] = json!({ "phase": "Completed" }));
    fixture.runs("a").await;
    assert!(fixture.job_of("a").is_some());
}

#[tokio::test]
async fn finished_job_is_deleted_when_it_keeps_a_pvc_terminating() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({}));
    let job = fixture.writing_job().await;
    let path = format!("{JOBS}/{}", job["metadata"]["name"].as_str().unwrap());
    let mut pod = job["spec"]["template"].clone();
    let owner =
        json!({ "apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": job["metadata"]["uid"] });
    merge(
        &mut pod["metadata"],
        &json!({ "name": "app", "namespace": "backup", "ownerReferences": [owner] }),
    );
    fixture.server.put(POD, pod);
    let survives = async |pvc: &str| {
        release_pvcs(&fixture.ctx, &[ObjectKey::new("backup", pvc)].into())
            .await
            .unwrap();
        fixture.server.get(&path).is_some()
    };
    assert!(survives("data").await, "the result is not recorded");
    finish(
        &fixture,
        json!({ "restored": { "snapshot_id": "s1", "bytes": 1, "files": 1 } }),
    )
    .await;
    assert!(survives("other").await);
    assert!(!survives("data").await);
}

#[tokio::test]
async fn new_pvc_gets_the_settings_of_the_pvc_that_was_backed_up() {
    const PVCS: &str = "/api/v1/namespaces/backup/persistentvolumeclaims";
    let spec = |class: &str, size: &str, mode: &str| {
        json!({
            "storageClassName": class, "accessModes": [mode], "volumeMode": "Filesystem",
            "resources": { "requests": { "storage": size } },
        })
    };
    let original = spec("fast", "5Gi", "ReadWriteMany");
    let fixture = Fixture::new(10);
    fixture.run("a");
    fixture
        .server
        .edit(&format!("{PVCS}/data"), |pvc| pvc["spec"] = original.clone());
    for _ in 0..2 {
        fixture.reconcile_snapshot("a").await;
    }
    let backup = work(&fixture.job_of("a").unwrap());
    let tag = &backup["operation"]["backup"]["items"][0]["tags"]["kopiur-meta"];
    let tag: Value = serde_json::from_str(tag.as_str().unwrap()).unwrap();
    let defaults =
        json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1073741824" } } });
    for (existing, requested, gibibytes, expected) in [
        ("fast", None, 4_u64, original.clone()),
        ("fast", None, 8, spec("fast", "10737418240", "ReadWriteMany")),
        ("fast", Some("slow"), 4, spec("slow", "5Gi", "ReadWriteOnce")),
        ("other", None, 0, defaults),
    ] {
        let fixture = Fixture::new(10);
        let class = json!({ "metadata": { "name": existing }, "provisioner": "csi" });
        fixture.server.put(
            &format!("/apis/storage.k8s.io/v1/storageclasses/{existing}"),
            class,
        );
        fixture.restore_of(json!({}));
        let target = json!({ "pvc": { "name": "new", "storageClassName": requested } });
        fixture
            .server
            .edit(&restore_path(), |r| r["spec"]["target"] = target);
        fixture.reconcile_restore().await;
        let found = json!({
            "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z", "sizeBytes": gibibytes << 30,
            "volume": tag["volume"], "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
        });
        finish(
            &fixture,
            json!({ "resolved": { "of_identity": 1, "found": found } }),
        )
        .await;
        assert_eq!(
            fixture.server.get(&format!("{PVCS}/new")).unwrap()["spec"],
            expected
        );
    }
}

#[tokio::test]
async fn safety_backup_inherits_the_stopped_workloads_user_and_keeps_the_repositorys_group() {
    let fixture = Fixture::new(10);
    let mover = json!({ "inheritSecurityContextFrom": { "pvcConsumer": {} } });
    let waiting = fixture
        .maybe_backup_job(json!({ "mover": mover }), json!({}))
        .await;
    assert_eq!(waiting, None);
    fixture.server.edit(&snapshot_path("a"), |snapshot| {
        snapshot["metadata"]["annotations"][holdfast_api::names::SAFETY_BACKUP] =
            json!(r#"{"uid":1000,"gid":1001}"#);
    });
    fixture.runs("a").await;
    let job = fixture.job_of("a").expect("a Job");
    assert_eq!(ids(&job), json!([1000, null, 65532, [1001]]));
    assert_eq!(
        job["spec"]["template"]["spec"]["securityContext"]["runAsGroup"],
        65532
    );
}

#[tokio::test]
async fn safety_backup_without_mover_settings_runs_as_a_non_root_application() {
    for (uid, expected) in [(1000, json!(1000)), (0, Value::Null)] {
        let fixture = Fixture::new(10);
        fixture.run("a");
        fixture.server.edit(&snapshot_path("a"), |snapshot| {
            snapshot["metadata"]["annotations"][holdfast_api::names::SAFETY_BACKUP] =
                json!(json!({ "uid": uid }).to_string());
        });
        for _ in 0..2 {
            fixture.reconcile_snapshot("a").await;
        }
        assert_eq!(ids(&fixture.job_of("a").expect("a Job"))[0], expected);
    }
}

#[tokio::test]
async fn restore_runs_on_the_node_that_has_the_pvc_attached() {
    let fixture = with_application();
    fixture.restore_of(json!({}));
    fixture
        .server
        .edit(POD, |pod| pod["spec"]["nodeName"] = json!("node-b"));
    fixture
        .server
        .edit("/api/v1/namespaces/backup/persistentvolumeclaims/data", |pvc| {
            pvc["spec"]["accessModes"] = json!(["ReadWriteOnce"]);
        });
    let job = fixture.writing_job().await;
    let affinity = job["spec"]["template"]["spec"]["affinity"].to_string();
    assert!(affinity.contains("node-b"), "{affinity}");
}

#[tokio::test]
async fn restore_waits_for_a_backup_that_is_reading_its_pvc() {
    let fixture = Fixture::new(10);
    fixture.backup_job(json!({}), json!({})).await;
    fixture.restore_of(json!({}));
    fixture.reconcile_restore().await;
    let found = json!({
        "snapshotId": "s", "startTime": "2026-01-01T00:00:00Z",
        "source": { "username": "p", "hostname": "backup", "path": "/pvc/data" },
    });
    let job = finish(
        &fixture,
        json!({ "resolved": { "of_identity": 1, "found": found } }),
    )
    .await;
    assert_eq!((job, ready(&fixture).0.as_str()), (None, "WaitingForBackup"));
    fixture.complete_backup("a").await;
    fixture.reconcile_restore().await;
    assert_eq!(ready(&fixture).0, "Running");
}
