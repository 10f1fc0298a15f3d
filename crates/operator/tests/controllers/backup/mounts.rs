//! Tests how a backup pod mounts its source, and what happens if the mount fails or the copy is slow.

use crate::backup::csi::{PVC, SOURCE, advance, csi, put};
use crate::fixture::{Fixture, JOBS, repository_path, snapshot_path};
use crate::jobs::pod_fields::{merge, policy_path};
use holdfast_api::names;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const PODS: &str = "/api/v1/namespaces/backup/pods";
const REPOSITORY_PVC: &str = "/api/v1/namespaces/backup/persistentvolumeclaims/store";
const IN_PROGRESS: &str = "rpc error: code = Aborted desc = clone from snapshot is pending";

fn minutes_ago(minutes: i64) -> Timestamp {
    Timestamp::now() - SignedDuration::from_mins(minutes)
}

/// Like [`csi`], with a Kopia repository that needs no `fsGroup`.
fn on_nfs(spec: Value) -> Fixture {
    let fixture = csi(spec);
    fixture.server.edit(&repository_path(), |repository| {
        repository["spec"]["engine"] = json!("Kopia");
        repository["spec"]["backend"]["filesystem"]["volume"] =
            json!({ "nfs": { "server": "nas", "path": "/r" } });
    });
    fixture
}

/// Like [`csi`], with a repository that may need an `fsGroup`.
pub fn on_file_share(spec: Value) -> Fixture {
    let fixture = csi(spec);
    fixture.server.edit(REPOSITORY_PVC, |pvc| {
        pvc["spec"]["accessModes"] = json!(["ReadWriteMany"]);
    });
    fixture
}

fn writable_live_volume() -> Value {
    json!({ "copyMethod": "Direct", "sources": [{ "pvc": { "name": "data" }, "readOnly": false }] })
}

fn run_application(fixture: &Fixture, security_context: Value) {
    let spec = json!({
        "securityContext": security_context,
        "containers": [{ "name": "main", "volumeMounts": [{ "name": "v", "mountPath": "/data" }] }],
        "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
    });
    let status = running_since(minutes_ago(60));
    put(fixture, PODS, "app", json!({ "spec": spec, "status": status }));
}

fn running_since(time: Timestamp) -> Value {
    let container = json!({ "name": "main", "state": { "running": { "startedAt": time } } });
    json!({ "phase": "Running", "containerStatuses": [container] })
}

fn edit_application(fixture: &Fixture, change: &Value) {
    fixture
        .server
        .edit(&format!("{PODS}/app"), |pod| merge(pod, change));
}

fn snapshot(fixture: &Fixture) -> Value {
    fixture.server.get(&snapshot_path("a")).unwrap()
}

fn path_of(job: &Value) -> String {
    format!("{JOBS}/{}", job["metadata"]["name"].as_str().unwrap())
}

/// The Job that mounts the copy before the backup pod does.
fn replay_job(fixture: &Fixture) -> Option<Value> {
    let mut jobs = fixture.server.under(JOBS).into_iter().map(|(_, job)| job);
    jobs.find(|job| job["metadata"]["ownerReferences"][0]["kind"] == "Job")
}

fn security_context(job: &Value) -> &Value {
    &job["spec"]["template"]["spec"]["securityContext"]
}

fn source_in(list: &Value) -> &Value {
    let mut items = list.as_array().unwrap().iter();
    items.find(|item| item["name"] == "source-0").unwrap()
}

/// Whether the node mounts the source writable. The container never does.
fn is_writable(job: &Value) -> bool {
    let pod = &job["spec"]["template"]["spec"];
    assert_eq!(source_in(&pod["containers"][0]["volumeMounts"])["readOnly"], true);
    source_in(&pod["volumes"])["persistentVolumeClaim"]["readOnly"] != true
}

/// Creates the first pod of the backup, which has been pending for this long. Its UID is `pod`.
fn pend(fixture: &Fixture, minutes: i64) {
    let job = replay_job(fixture).or(fixture.job_of("a")).unwrap();
    let uid = &job["metadata"]["uid"];
    let mut pod = job["spec"]["template"].clone();
    pod["metadata"]["uid"] = json!("pod");
    pod["metadata"]["namespace"] = json!("backup");
    pod["metadata"]["labels"]["batch.kubernetes.io/controller-uid"] = uid.clone();
    pod["metadata"]["ownerReferences"] =
        json!([{ "apiVersion": "batch/v1", "kind": "Job", "name": "a", "uid": uid, "controller": true }]);
    let creating = json!({ "name": "mover", "state": { "waiting": { "reason": "ContainerCreating" } } });
    pod["status"] = json!({ "phase": "Pending", "containerStatuses": [creating] });
    put(fixture, PODS, "pending", pod);

    fixture
        .server
        .edit(&path_of(&job), |job| job["status"] = json!({ "active": 1 }));
    for path in [format!("{JOBS}/a"), format!("{PODS}/pending")] {
        fixture.server.set_created(&path, minutes_ago(minutes));
    }
}

fn report(fixture: &Fixture, uid: &str, reason: &str, message: &str) {
    let event = json!({
        "involvedObject": { "uid": uid }, "lastTimestamp": minutes_ago(0), "reason": reason, "message": message,
    });
    put(
        fixture,
        "/api/v1/namespaces/backup/events",
        &reason.to_lowercase(),
        event,
    );
}

/// Lets the backup's first pod wait this long for its clone, about which the driver says `error`.
fn provision(fixture: &Fixture, minutes: i64, error: &str) {
    pend(fixture, minutes);
    fixture.server.edit(PVC, |pvc| {
        pvc["metadata"]["annotations"]["volume.kubernetes.io/storage-provisioner"] = json!("csi");
    });
    let pvc = fixture.server.get(PVC).unwrap();
    report(
        fixture,
        pvc["metadata"]["uid"].as_str().unwrap(),
        "ProvisioningFailed",
        error,
    );
}

/// Lets the backup's first pod wait this long for a clone that is in progress.
pub fn copy_slowly(fixture: &Fixture, minutes: i64) {
    provision(fixture, minutes, IN_PROGRESS);
}

fn bind_copy(fixture: &Fixture, at: Timestamp) {
    put(fixture, "/api/v1/persistentvolumes", "copy", json!({}));
    fixture.server.set_created("/api/v1/persistentvolumes/copy", at);
    fixture
        .server
        .edit(PVC, |pvc| pvc["spec"]["volumeName"] = json!("copy"));
}

#[tokio::test]
async fn copy_is_mounted_writable_and_its_fs_group_becomes_supplemental() {
    for method in ["Snapshot", "Clone"] {
        let mover = json!({ "podSecurityContext": { "fsGroup": 568 } });
        let fixture = csi(json!({ "copyMethod": method, "mover": mover }));
        advance(&fixture).await;

        let job = fixture.job_of("a").unwrap();
        assert!(is_writable(&job));
        assert_eq!(security_context(&job)["fsGroup"], Value::Null);
        assert_eq!(security_context(&job)["supplementalGroups"], json!([568, 65_532]));
        assert_eq!(replay_job(&fixture), None);
    }
}

#[tokio::test]
async fn pod_that_needs_an_fs_group_starts_after_another_has_mounted_the_copy() {
    for fixture in [
        on_file_share(json!({})),
        on_nfs(json!({ "mover": { "cache": { "mode": "Persistent" } } })),
        on_nfs(json!({ "mover": { "cache": { "storageClassName": "fast", "capacity": "1Gi" } } })),
    ] {
        advance(&fixture).await;
        let replay = replay_job(&fixture).unwrap();
        assert!(is_writable(&replay));
        assert_eq!(security_context(&replay)["fsGroup"], Value::Null);
        assert_eq!(
            replay["spec"]["template"]["spec"]["volumes"]
                .as_array()
                .unwrap()
                .len(),
            1
        );
        assert_eq!(fixture.job_of("a").unwrap()["spec"]["parallelism"], 0);

        fixture.end(&path_of(&replay), "", true);
        let fixture = fixture.restarted();
        advance(&fixture).await;

        let job = fixture.job_of("a").unwrap();
        assert_eq!(job["spec"]["parallelism"], 1);
        assert!(!is_writable(&job));
        assert_eq!(security_context(&job)["fsGroup"], 65_532);
        assert_eq!(replay_job(&fixture), None);
    }
}

#[tokio::test]
async fn copy_is_never_read_if_its_first_mount_fails() {
    let fixture = on_file_share(json!({}));
    advance(&fixture).await;
    fixture.end(&path_of(&replay_job(&fixture).unwrap()), "", false);
    advance(&fixture).await;
    assert_eq!(fixture.job_of("a").unwrap()["spec"]["parallelism"], 0);

    fixture.server.set_created(&format!("{JOBS}/a"), minutes_ago(16));
    advance(&fixture).await;
    assert_eq!(snapshot(&fixture)["status"]["phase"], "Failed");
    assert_eq!(fixture.job_of("a"), None);
}

#[tokio::test]
async fn read_only_many_copy_and_live_volume_stay_read_only() {
    let inherited = on_nfs(json!({}));
    inherited
        .server
        .edit(SOURCE, |pvc| pvc["spec"]["accessModes"] = json!(["ReadOnlyMany"]));
    let configured = csi(json!({ "staging": { "accessModes": ["ReadOnlyMany"] } }));

    for fixture in [inherited, configured, on_nfs(json!({ "copyMethod": "Direct" }))] {
        advance(&fixture).await;
        assert!(!is_writable(&fixture.job_of("a").unwrap()));
        assert_eq!(replay_job(&fixture), None);
    }
}

#[tokio::test]
async fn openshift_assigns_the_user_of_the_pod_that_mounts_the_copy() {
    for mut fixture in [on_nfs(json!({})), on_file_share(json!({}))] {
        fixture.ctx.settings.openshift = true;
        advance(&fixture).await;

        let job = replay_job(&fixture).or(fixture.job_of("a")).unwrap();
        let annotations = &job["spec"]["template"]["metadata"]["annotations"];
        assert_eq!(security_context(&job)["runAsUser"], Value::Null);
        assert_eq!(annotations[names::ALLOWED_FS_GROUP], "");
    }
}

#[tokio::test]
async fn webhook_may_add_the_fs_group_of_the_application_only_for_a_copy() {
    for (fixture, allowed) in [
        (on_nfs(json!({})), json!("2000")),
        (on_file_share(json!({})), json!("2000")),
        (on_nfs(writable_live_volume()), json!("")),
    ] {
        run_application(&fixture, json!({ "fsGroup": 2000 }));
        advance(&fixture).await;

        let job = replay_job(&fixture).or(fixture.job_of("a")).unwrap();
        let annotations = &job["spec"]["template"]["metadata"]["annotations"];
        assert_eq!(annotations[names::ALLOWED_FS_GROUP], allowed);
        assert_eq!(security_context(&job)["fsGroupChangePolicy"], "OnRootMismatch");
    }
}

#[tokio::test]
async fn writable_live_volume_gets_no_fs_group_and_keeps_its_selinux_label() {
    let fixture = csi(writable_live_volume());
    let label = json!({ "level": "s0:c1,c2" });
    run_application(&fixture, json!({ "fsGroup": 999, "seLinuxOptions": label }));
    advance(&fixture).await;

    let job = fixture.job_of("a").unwrap();
    assert!(is_writable(&job));
    assert_eq!(security_context(&job)["fsGroup"], Value::Null);
    assert_eq!(security_context(&job)["supplementalGroups"], json!([999, 65_532]));
    assert_eq!(security_context(&job)["seLinuxOptions"], label);
}

#[tokio::test]
async fn writable_live_volume_is_refused_if_the_pod_would_have_an_fs_group() {
    let mut spec = writable_live_volume();
    spec["mover"] = json!({ "cache": { "mode": "Persistent" } });
    let mut openshift = on_nfs(writable_live_volume());
    openshift.ctx.settings.openshift = true;

    for (fixture, text) in [(on_nfs(spec), "cache"), (openshift, "OpenShift")] {
        advance(&fixture).await;
        fixture.assert_cause(&snapshot(&fixture), "Ready", "PolicyNotReady", text);
        assert_eq!(fixture.job_of("a"), None);
    }
}

#[tokio::test]
async fn failed_mount_is_quoted_and_only_the_live_volume_gets_its_remedy() {
    let fixture = on_nfs(json!({ "copyMethod": "Direct" }));
    run_application(&fixture, json!({}));
    advance(&fixture).await;
    pend(&fixture, 1);

    for (volume, remedy, keeps_job) in [
        ("repository", "CSI driver", true),
        ("v", "/spec/sources/0/readOnly", false),
    ] {
        let error = format!("MountVolume.SetUp failed for volume \"{volume}\" : exit status 32");
        report(&fixture, "pod", "FailedMount", &error);
        advance(&fixture).await;
        fixture.assert_cause(&snapshot(&fixture), "Ready", "PodNotStarted", &error);
        fixture.assert_cause(&snapshot(&fixture), "Ready", "PodNotStarted", remedy);
        assert_eq!(fixture.job_of("a").is_some(), keeps_job);
    }

    fixture.server.edit(&policy_path(), |policy| {
        merge(&mut policy["spec"], &writable_live_volume())
    });
    skip_backoff(&fixture).await;
    assert!(is_writable(&fixture.job_of("a").unwrap()));
}

async fn skip_backoff(fixture: &Fixture) {
    fixture.server.edit(&snapshot_path("a"), |snapshot| {
        snapshot["status"]["interrupted"]["nextAttemptAt"] = json!(minutes_ago(1));
    });
    advance(fixture).await;
}

/// Lets the node refuse the live volume to a backup pod that is five seconds old.
async fn refuse_mount(fixture: &Fixture) {
    pend(fixture, 0);
    let created = Timestamp::now() - SignedDuration::from_secs(5);
    fixture.server.set_created(&format!("{PODS}/pending"), created);

    report(
        fixture,
        "pod",
        "FailedMount",
        "failed for volume \"v\" : exit status 32",
    );
    advance(fixture).await;
}

#[tokio::test]
async fn refused_mount_never_leaves_a_job_and_fails_a_manual_backup_after_three_retries() {
    for spec in [json!({ "copyMethod": "Direct" }), writable_live_volume()] {
        let fixture = on_nfs(spec);
        run_application(&fixture, json!({}));
        advance(&fixture).await;

        for _ in 0..3 {
            refuse_mount(&fixture).await;
            assert_eq!(fixture.job_of("a"), None);
            skip_backoff(&fixture).await;
        }
        refuse_mount(&fixture).await;

        assert_eq!(fixture.job_of("a"), None);
        fixture.assert_cause(&snapshot(&fixture), "Ready", "SnapshotFailed", "exit status 32");
    }
}

#[tokio::test]
async fn refused_read_only_mount_is_not_retried_while_the_application_restarts() {
    let fixture = on_nfs(json!({ "copyMethod": "Direct" }));
    run_application(&fixture, json!({}));
    advance(&fixture).await;
    refuse_mount(&fixture).await;

    let fixture = fixture.restarted();
    for phase in ["Succeeded", "Pending"] {
        edit_application(&fixture, &json!({ "status": { "phase": phase } }));
        assert_eq!(fixture.job_of("a"), None);
        skip_backoff(&fixture).await;
        fixture.assert_cause(&snapshot(&fixture), "Ready", "PodNotStarted", "exit status 32");
    }

    run_application(&fixture, json!({}));
    advance(&fixture).await;
    assert!(fixture.job_of("a").is_some());
}

#[tokio::test]
async fn mount_that_is_refused_beside_a_starting_application_leaves_no_job() {
    let fixture = on_nfs(json!({ "copyMethod": "Direct" }));
    run_application(&fixture, json!({}));
    let migration = json!({
        "name": "migrate", "image": "app", "imageID": "", "ready": false, "restartCount": 0, "state": { "running": {} },
    });
    edit_application(
        &fixture,
        &json!({ "status": { "phase": "Pending", "initContainerStatuses": [migration] } }),
    );
    advance(&fixture).await;

    refuse_mount(&fixture).await;

    assert_eq!(fixture.job_of("a"), None);
}

#[tokio::test]
async fn pod_keeps_waiting_for_a_volume_that_the_application_cannot_mount_either() {
    let fixture = on_nfs(json!({ "copyMethod": "Direct" }));
    run_application(&fixture, json!({}));
    edit_application(&fixture, &json!({ "status": { "phase": "Pending" } }));
    advance(&fixture).await;

    refuse_mount(&fixture).await;

    assert!(fixture.job_of("a").is_some());
}

#[tokio::test]
async fn rejection_by_an_admission_rule_names_the_label_of_an_exemption() {
    for fixture in [on_nfs(json!({})), on_file_share(json!({}))] {
        advance(&fixture).await;

        let job = replay_job(&fixture).or(fixture.job_of("a")).unwrap();
        let denial = "ValidatingAdmissionPolicy 'groups' with binding 'groups' denied request: set a group";
        report(
            &fixture,
            job["metadata"]["uid"].as_str().unwrap(),
            "FailedCreate",
            denial,
        );
        fixture.server.set_created(&format!("{JOBS}/a"), minutes_ago(1));
        advance(&fixture).await;

        fixture.assert_cause(
            &snapshot(&fixture),
            "Ready",
            "ApiRequestRejected",
            names::OP_LABEL,
        );
    }
}

#[tokio::test]
async fn unbound_pvc_is_awaited_with_the_error_of_its_provisioner() {
    const ERROR: &str = "storageclass.storage.k8s.io \"fast\" not found";

    for (method, reason) in [("Direct", "PodNotStarted"), ("Snapshot", "WaitingForVolume")] {
        let fixture = on_nfs(json!({ "copyMethod": method }));
        fixture.server.edit(SOURCE, |pvc| {
            pvc["metadata"]["namespace"] = json!("backup");
            pvc["spec"]["volumeName"] = Value::Null;
        });
        let pvc = fixture.server.get(SOURCE).unwrap();
        report(
            &fixture,
            pvc["metadata"]["uid"].as_str().unwrap(),
            "ProvisioningFailed",
            ERROR,
        );
        advance(&fixture).await;

        if method == "Direct" {
            pend(&fixture, 1);
            advance(&fixture).await;
        }

        fixture.assert_cause(&snapshot(&fixture), "Ready", reason, ERROR);
        assert!(!snapshot(&fixture).to_string().contains("copyMethod: Direct"));
    }
}

#[tokio::test]
async fn live_volume_that_must_be_writable_is_not_retried_read_only() {
    let fixture = on_nfs(writable_live_volume());
    advance(&fixture).await;

    let job = fixture.job_of("a").unwrap();
    let uid = job["metadata"]["uid"].as_str().unwrap();
    report(&fixture, uid, "FailedCreate", names::ALLOWED_FS_GROUP);
    fixture.server.set_created(&path_of(&job), minutes_ago(1));
    advance(&fixture).await;

    fixture.assert_cause(
        &snapshot(&fixture),
        "Ready",
        "ApiRequestRejected",
        names::ALLOWED_FS_GROUP,
    );
}

#[tokio::test]
async fn copy_in_progress_is_awaited_for_a_day_unless_a_timeout_is_set() {
    for (timeout, error, minutes, phase) in [
        (None, IN_PROGRESS, 23 * 60, "Running"),
        (None, IN_PROGRESS, 25 * 60, "Failed"),
        (Some("10m"), IN_PROGRESS, 16, "Failed"),
        (
            None,
            "rpc error: code = InvalidArgument desc = cannot clone",
            16,
            "Failed",
        ),
    ] {
        let spec = json!({ "copyMethod": "Clone", "staging": { "timeout": timeout } });
        for fixture in [on_file_share(spec.clone()), on_nfs(spec)] {
            fixture.runs("a").await;
            provision(&fixture, minutes, error);
            fixture.runs("a").await;

            let status = snapshot(&fixture)["status"].take();
            assert_eq!(status["phase"], phase, "{status}");
            assert!(status.to_string().contains(error), "{status}");
            assert_eq!(fixture.server.get(PVC).is_some(), phase == "Running");
        }
    }
}

#[tokio::test]
async fn startup_deadline_begins_when_the_copy_is_complete() {
    for (reason, minutes_since_binding, phase) in [
        ("FailedMount", 1, "Running"),
        ("FailedMount", 16, "Failed"),
        // Some drivers bind the PVC at once, and refuse to attach the volume while they copy.
        ("FailedAttachVolume", 120, "Running"),
    ] {
        let fixture = on_nfs(json!({ "copyMethod": "Clone" }));
        fixture.runs("a").await;
        copy_slowly(&fixture, 120);
        bind_copy(&fixture, minutes_ago(minutes_since_binding));
        report(
            &fixture,
            "pod",
            reason,
            "failed for volume \"copy\" : rpc error: code = Aborted desc = not ready",
        );
        fixture.runs("a").await;

        let status = snapshot(&fixture)["status"].take();
        assert_eq!(status["phase"], phase, "{status}");
        assert!(status.to_string().contains("not ready"), "{status}");
    }
}

#[tokio::test]
async fn copy_is_mounted_read_only_after_admission_has_added_an_fs_group() {
    for has_admission_policy in [true, false] {
        for fixture in [on_nfs(json!({})), on_file_share(json!({}))] {
            advance(&fixture).await;
            let first_copy = fixture.server.get(PVC).unwrap();

            if has_admission_policy {
                let job = replay_job(&fixture).or(fixture.job_of("a")).unwrap();
                let uid = job["metadata"]["uid"].as_str().unwrap();
                report(
                    &fixture,
                    uid,
                    "FailedCreate",
                    &format!(
                        "denied request: an fsGroup that {} forbids",
                        names::ALLOWED_FS_GROUP
                    ),
                );
                fixture.server.set_created(&format!("{JOBS}/a"), minutes_ago(1));
            } else {
                pend(&fixture, 0);
                fixture.server.edit(&format!("{PODS}/pending"), |pod| {
                    pod["spec"]["securityContext"]["fsGroup"] = json!(2000);
                });
            }
            advance(&fixture).await;

            let job = fixture.job_of("a").unwrap();
            assert!(!is_writable(&job));
            assert_ne!(job["spec"]["parallelism"], 0);
            assert!(job.to_string().contains("checkJournalReplay"));

            // The kubelet may have changed the first copy.
            let copy = fixture.server.get(PVC).unwrap();
            assert_ne!(copy["metadata"]["uid"], first_copy["metadata"]["uid"]);
        }
    }
}

#[tokio::test]
async fn writable_live_volume_stays_accessible_to_an_application_without_an_selinux_level() {
    let fixture = on_nfs(writable_live_volume());
    run_application(&fixture, json!({}));
    advance(&fixture).await;

    let job = fixture.job_of("a").unwrap();
    assert_eq!(security_context(&job)["seLinuxOptions"], json!({ "level": "s0" }));
}

/// With SELinuxMount, the kubelet starts a pod only if it would mount the volume with the label that the volume has.
#[tokio::test]
async fn live_volume_is_mounted_with_the_selinux_label_of_the_application() {
    let read_only = json!({ "copyMethod": "Direct" });
    let level = json!({ "level": "s0:c1,c2" });
    for (spec, options, policy) in [
        (read_only.clone(), level.clone(), Value::Null),
        (read_only.clone(), level.clone(), json!("Recursive")),
        (read_only, Value::Null, Value::Null),
        (writable_live_volume(), level, json!("Recursive")),
        (writable_live_volume(), json!({ "level": "s0" }), Value::Null),
    ] {
        let fixture = on_nfs(spec);
        run_application(
            &fixture,
            json!({ "seLinuxOptions": options, "seLinuxChangePolicy": policy }),
        );
        advance(&fixture).await;

        let job = fixture.job_of("a").unwrap();
        assert_eq!(security_context(&job)["seLinuxOptions"], options);
        assert_eq!(security_context(&job)["seLinuxChangePolicy"], policy);
    }
}

/// Whether the backup ends when its container exits, while its Job is still active.
async fn has_early_result(fixture: &Fixture) -> bool {
    advance(fixture).await;
    pend(fixture, 1);

    let exited = json!({ "name": "mover", "state": { "terminated": { "exitCode": 0 } } });
    fixture.server.edit(&format!("{PODS}/pending"), |pod| {
        pod["status"] = json!({ "phase": "Running", "containerStatuses": [exited] });
    });
    advance(fixture).await;

    snapshot(fixture)["status"]["phase"] != "Running"
}

#[tokio::test]
async fn read_only_mount_has_an_early_result_only_beside_an_earlier_writable_mount() {
    let read_only =
        json!({ "name": "v", "persistentVolumeClaim": { "claimName": "data", "readOnly": true } });

    for (change, expected) in [
        (json!({}), true),
        (json!({ "status": { "phase": "Pending" } }), false),
        (json!({ "status": running_since(minutes_ago(0)) }), false),
        (json!({ "spec": { "nodeName": "other" } }), false),
        (json!({ "spec": { "volumes": [read_only] } }), false),
    ] {
        let fixture = on_nfs(json!({ "copyMethod": "Direct" }));
        run_application(&fixture, json!({}));
        edit_application(&fixture, &change);

        assert_eq!(has_early_result(&fixture).await, expected, "{change}");
    }
}

#[tokio::test]
async fn unused_volume_has_an_early_result_only_if_it_has_no_device() {
    for (mut spec, expected) in [
        (json!({ "csi": { "driver": "csi", "volumeHandle": "h" } }), false),
        (json!({ "hostPath": { "path": "/data" } }), true),
    ] {
        let fixture = on_nfs(json!({ "copyMethod": "Direct" }));
        spec["claimRef"]["uid"] = fixture.server.get(SOURCE).unwrap()["metadata"]["uid"].take();
        put(
            &fixture,
            "/api/v1/persistentvolumes",
            "v",
            json!({ "spec": spec }),
        );

        assert_eq!(has_early_result(&fixture).await, expected, "{spec}");
    }
}

#[tokio::test]
async fn failed_attachment_is_quoted_until_that_volume_is_attached() {
    let fixture = on_nfs(json!({ "copyMethod": "Direct" }));
    advance(&fixture).await;
    pend(&fixture, 1);
    report(
        &fixture,
        "pod",
        "FailedAttachVolume",
        "Multi-Attach error for volume \"v\"",
    );

    for (volume, is_quoted) in [("other", true), ("v", false)] {
        let success = format!("AttachVolume.Attach succeeded for volume \"{volume}\" ");
        report(&fixture, "pod", "SuccessfulAttachVolume", &success);
        advance(&fixture).await;

        let status = snapshot(&fixture)["status"].to_string();
        assert_eq!(status.contains("Multi-Attach"), is_quoted, "{status}");
    }
}

fn mark_as_safety_backup(fixture: &Fixture) {
    fixture.server.edit(&snapshot_path("a"), |snapshot| {
        snapshot["metadata"]["annotations"][names::SAFETY_BACKUP] = json!("abc123");
    });
}

#[tokio::test]
async fn safety_backup_leaves_the_file_system_writable_for_an_application_that_starts() {
    for fixture in [
        csi(json!({})),
        on_nfs(json!({ "copyMethod": "Direct" })),
        on_nfs(json!({ "mover": { "cache": { "mode": "Persistent" } } })),
    ] {
        mark_as_safety_backup(&fixture);
        advance(&fixture).await;

        let job = fixture.job_of("a").unwrap();
        assert!(is_writable(&job));
        assert_eq!(security_context(&job)["fsGroup"], Value::Null);
        assert_eq!(security_context(&job)["seLinuxOptions"]["level"], "s0");
    }
}

#[tokio::test]
async fn safety_backup_does_not_wait_for_a_cache_pvc() {
    let mut fixture = on_nfs(json!({ "mover": { "cache": { "mode": "Persistent" } } }));
    // A pod that keeps its fsGroup could write to that PVC.
    fixture.ctx.settings.openshift = true;
    mark_as_safety_backup(&fixture);
    advance(&fixture).await;

    let job = fixture.job_of("a").unwrap();
    assert!(!job.to_string().contains(names::CACHE_PREFIX), "{job}");
}

#[tokio::test]
async fn safety_backup_that_needs_an_fs_group_mounts_the_volume_read_only() {
    let mut openshift = on_nfs(json!({}));
    openshift.ctx.settings.openshift = true;

    for fixture in [openshift, on_file_share(json!({}))] {
        mark_as_safety_backup(&fixture);
        advance(&fixture).await;

        assert!(!is_writable(&fixture.job_of("a").unwrap()));
    }
}

#[tokio::test]
async fn safety_backup_keeps_the_fs_group_for_a_file_share_that_is_read_write_once() {
    for (driver, fs_group) in [
        (
            json!({ "driver": "smb.csi.k8s.io", "volumeHandle": "h" }),
            json!(65_532),
        ),
        (
            json!({ "driver": "csi", "volumeHandle": "h", "fsType": "ext4" }),
            Value::Null,
        ),
    ] {
        let fixture = csi(json!({}));
        fixture.server.edit(REPOSITORY_PVC, |pvc| {
            pvc["spec"] = json!({ "accessModes": ["ReadWriteOnce"], "volumeName": "store" });
        });
        let pvc = fixture.server.get(REPOSITORY_PVC).unwrap();
        let volume = json!({ "spec": { "csi": driver, "claimRef": { "uid": pvc["metadata"]["uid"] } } });
        put(&fixture, "/api/v1/persistentvolumes", "store", volume);

        mark_as_safety_backup(&fixture);
        advance(&fixture).await;

        let job = fixture.job_of("a").unwrap();
        assert_eq!(security_context(&job)["fsGroup"], fs_group);
        assert_eq!(is_writable(&job), fs_group.is_null());
    }
}

#[tokio::test]
async fn safety_backup_starts_again_read_only_after_admission_has_added_an_fs_group() {
    for fixture in [on_nfs(json!({})), on_nfs(writable_live_volume())] {
        mark_as_safety_backup(&fixture);
        advance(&fixture).await;

        let job = fixture.job_of("a").unwrap();
        let annotations = &job["spec"]["template"]["metadata"]["annotations"];
        assert_eq!(annotations[names::ALLOWED_FS_GROUP], "");

        let uid = job["metadata"]["uid"].as_str().unwrap();
        report(&fixture, uid, "FailedCreate", names::ALLOWED_FS_GROUP);
        fixture.server.set_created(&path_of(&job), minutes_ago(1));
        advance(&fixture).await;

        assert!(!is_writable(&fixture.job_of("a").unwrap()));
    }
}
