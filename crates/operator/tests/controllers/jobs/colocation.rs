//! Tests the node on which a mover is scheduled, and what happens when that node is drained or lost.

use crate::backup::csi::{advance, csi};
use crate::deletion::cluster_repository::SHARED;
use crate::fixture::{Fixture, JOBS, repository_path, settle, snapshot_path};
use crate::jobs::projection::{policy_path, projection_fixture};
use holdfast_operator::cache::keys::ObjectKey;
use holdfast_operator::controllers::reconcile_snapshot;
use holdfast_runtime::queue::Next;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const PVC: &str = "/api/v1/namespaces/backup/persistentvolumeclaims/data";
const PODS: &str = "/api/v1/namespaces/backup/pods";

fn pod(fixture: &Fixture, node: &str, phase: &str, claim: &str) {
    let pod = json!({
        "metadata": { "name": node, "namespace": "backup" },
        "spec": {
            "nodeName": node, "containers": [], "tolerations": [{ "key": node, "operator": "Exists" }],
            "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": claim } }],
        },
        "status": { "phase": phase },
    });
    fixture.server.put(&format!("{PODS}/{node}"), pod);
}

/// Sets the PVC's access mode and mounts it on the node `there`.
fn in_use(fixture: &Fixture, mode: &str) {
    fixture
        .server
        .edit(PVC, |c| c["spec"]["accessModes"] = json!([mode]));
    pod(fixture, "there", "Running", "data");
}

fn with_access_mode(mode: &str) -> Fixture {
    let fixture = Fixture::new(10);
    fixture.run("a");
    in_use(&fixture, mode);
    fixture
}

async fn mover(fixture: &Fixture) -> Value {
    fixture.runs("a").await;
    fixture.job_of("a").expect("a Job")["spec"]["template"]["spec"].take()
}

fn affinity(terms: Value) -> Value {
    json!({ "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } } })
}

fn node_field(node: &str) -> Value {
    json!([{ "key": "metadata.name", "operator": "In", "values": [node] }])
}

fn node_affinity(node: &str) -> Value {
    affinity(json!([{ "matchFields": node_field(node) }]))
}

#[tokio::test]
async fn node_affinity_and_tolerations_merge_with_policy() {
    let fixture = with_access_mode("ReadWriteOnce");
    pod(&fixture, "ended", "Succeeded", "data");
    pod(&fixture, "next", "Pending", "data");
    pod(&fixture, "other", "Running", "other");
    let has = |key: &str| json!({ "key": key, "operator": "Exists" });
    fixture.server.edit(&policy_path(), |p| {
        p["spec"]["mover"] = json!({
            "tolerations": [has("own")],
            "affinity": affinity(json!([{ "matchExpressions": [has("x")] }, { "matchExpressions": [has("y")] }])),
        });
    });
    let mover = mover(&fixture).await;
    let terms =
        ["x", "y"].map(|key| json!({ "matchExpressions": [has(key)], "matchFields": node_field("there") }));
    assert_eq!(mover["affinity"], affinity(json!(terms)));
    assert_eq!(mover["tolerations"], json!([has("own"), has("there")]));
}

/// For that annotation, GKE Autopilot adds a node selector term, which is an alternative to the pin.
#[tokio::test]
async fn only_a_pod_that_can_use_another_node_is_marked_as_not_safe_to_evict() {
    for (mode, expected) in [
        ("ReadWriteOnce", json!([null, "true"])),
        ("ReadWriteMany", json!(["false", "true"])),
    ] {
        let fixture = with_access_mode(mode);
        fixture.runs("a").await;

        let pod = fixture.job_of("a").unwrap()["spec"]["template"]["metadata"].take();
        let found = holdfast_api::names::DO_NOT_EVICT.map(|(key, _)| &pod["annotations"][key]);
        assert_eq!(json!(found), expected, "{mode}");
    }
}

#[tokio::test]
async fn rwx_or_unused_pvc_needs_no_affinity() {
    assert!(mover(&with_access_mode("ReadWriteMany")).await["affinity"].is_null());
    let fixture = with_access_mode("ReadWriteOnce");
    pod(&fixture, "there", "Failed", "data");
    assert!(mover(&fixture).await["affinity"].is_null());
}

#[tokio::test]
async fn source_colocation_can_be_disabled() {
    for (mode, expected) in [("Auto", node_affinity("there")), ("Disabled", Value::Null)] {
        let shared = projection_fixture();
        shared.projecting("a");
        in_use(&shared, "ReadWriteOnce");
        for (fixture, path, field) in [
            (
                with_access_mode("ReadWriteOnce"),
                repository_path(),
                "moverDefaults",
            ),
            (with_access_mode("ReadWriteOnce"), policy_path(), "mover"),
            (shared, SHARED.to_owned(), "moverDefaults"),
        ] {
            fixture.server.edit(&path, |o| {
                o["spec"][field]["sourceColocation"]["mode"] = json!(mode)
            });
            assert_eq!(mover(&fixture).await["affinity"], expected, "{path}: {mode}");
        }
    }
}

#[tokio::test]
async fn pending_job_follows_its_volume() {
    let there = Some("there");
    let moved = Some("moved");
    // Initial volume node, mover phase, mover node, new volume node, expected Job node.
    for case @ (was, phase, node, volume, job) in [
        (there, "Pending", None, there, there),
        (there, "Pending", None, moved, moved),
        (there, "Pending", None, None, None),
        (there, "Pending", there, moved, moved),
        (there, "Pending", there, None, there),
        (None, "Pending", there, moved, moved),
        (None, "Pending", there, there, None),
        (None, "Pending", None, there, None),
        (there, "Running", there, moved, there),
        (there, "Succeeded", there, moved, there),
    ] {
        let fixture = with_access_mode("ReadWriteOnce");
        let move_to = |node: Option<&str>| {
            pod(&fixture, "there", "Succeeded", "data");
            if let Some(node) = node {
                pod(&fixture, node, "Running", "data");
            }
        };
        move_to(was);
        fixture.runs("a").await;
        let uid = || fixture.job_of("a").expect("a Job")["metadata"]["uid"].take();
        let first = uid();
        let mover_pod = json!({
            "metadata": {
                "name": "a-x", "namespace": "backup", "labels": { "kopiur.home-operations.com/op": "mover", "batch.kubernetes.io/controller-uid": first },
                "ownerReferences": [{ "apiVersion": "batch/v1", "kind": "Job", "name": "a", "uid": first, "controller": true }],
            },
            "spec": { "nodeName": node, "containers": [] },
            "status": { "phase": phase },
        });
        fixture.server.put(&format!("{PODS}/a-x"), mover_pod);
        let a_while_ago = Timestamp::now() - SignedDuration::from_secs(30);
        fixture.server.set_created(&format!("{JOBS}/a"), a_while_ago);
        move_to(volume);
        assert_eq!(
            mover(&fixture).await["affinity"],
            job.map_or(Value::Null, node_affinity),
            "{case:?}"
        );
        assert_eq!(uid() == first, job == was, "{case:?}");
    }
}

#[tokio::test]
async fn bound_access_modes_take_precedence() {
    for (more, expected) in [
        ("ReadOnlyMany", node_affinity("there")),
        ("ReadWriteMany", Value::Null),
    ] {
        let fixture = with_access_mode("ReadWriteOnce");
        fixture.server.edit(PVC, |c| {
            c["status"]["accessModes"] = json!(["ReadWriteOnce", more])
        });
        assert_eq!(mover(&fixture).await["affinity"], expected, "{more}");
    }
}

#[tokio::test]
async fn copy_is_read_where_the_source_volume_is_stored() {
    let has = |key: &str| json!({ "key": key, "operator": "Exists" });
    let term =
        |keys: &[&str]| json!({ "matchExpressions": keys.iter().map(|key| has(key)).collect::<Vec<_>>() });
    let configured = affinity(json!([term(&["own"])]));
    let both = affinity(json!([term(&["own", "x"]), term(&["own", "y"])]));
    for (mode, is_local, expected) in [
        ("Auto", true, [both, json!([has("there")])]),
        ("Auto", false, [configured.clone(), Value::Null]),
        ("Disabled", true, [configured.clone(), Value::Null]),
    ] {
        let fixture =
            csi(json!({ "mover": { "affinity": configured, "sourceColocation": { "mode": mode } } }));
        pod(&fixture, "there", "Running", "data");
        if is_local {
            fixture.server.edit("/api/v1/persistentvolumes/v", |volume| {
                volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"] =
                    json!([term(&["x"]), term(&["y"])]);
            });
        }
        advance(&fixture).await;
        let mover = mover(&fixture).await;
        let placement = [mover["affinity"].clone(), mover["tolerations"].clone()];
        assert_eq!(placement, expected, "{mode}, local: {is_local}");
    }
}

pub(super) fn ago(seconds: i64) -> Timestamp {
    Timestamp::now() - SignedDuration::from_secs(seconds)
}

/// Gives the Job `name` a minute-old pod with this status, and returns the path of the pod.
pub(super) fn start_pod(fixture: &Fixture, name: &str, node: Option<&str>, status: Value) -> String {
    let job_path = format!("{JOBS}/{name}");
    let path = format!("{PODS}/{name}-x");
    fixture.end(&job_path, "", true);
    fixture
        .server
        .edit(&job_path, |job| job["status"] = json!({ "active": 1 }));
    let mut spec = fixture.server.get(&job_path).unwrap()["spec"]["template"]["spec"].take();
    spec["nodeName"] = json!(node);
    fixture
        .server
        .edit(&path, |pod| (pod["spec"], pod["status"]) = (spec, status));
    for path in [&job_path, &path] {
        fixture.server.set_created(path, ago(60));
    }
    path
}

pub(super) fn unschedulable(message: &str) -> Value {
    let condition =
        json!({ "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": message });
    json!({ "phase": "Pending", "conditions": [condition] })
}

#[tokio::test]
async fn pending_restore_follows_its_target() {
    for overwrite in [false, true] {
        let fixture = Fixture::new(10);
        fixture.restore_of(
            json!({ "selection": { "paths": ["a"] }, "options": { "overwriteFiles": overwrite } }),
        );
        in_use(&fixture, "ReadWriteOnce");
        fixture.writing_job().await;
        start_pod(&fixture, "back-restore", None, unschedulable("cordoned"));
        for node in ["there", "moved"] {
            pod(&fixture, "there", "Succeeded", "data");
            pod(&fixture, node, "Running", "data");
            fixture.reconcile_restore().await;
            let job = fixture.server.get(&format!("{JOBS}/back-restore")).unwrap();
            assert_eq!(job["spec"]["template"]["spec"]["affinity"], node_affinity(node));
        }
    }
}

/// Starts the Job's pod on a node that stops responding. Kubernetes may have evicted the pod `evicted` seconds ago.
fn lose_node(fixture: &Fixture, job: &str, evicted: Option<i64>) {
    let status = json!({
        "phase": "Running",
        "conditions": [{ "type": "Ready", "status": "False" }, { "type": "ContainersReady", "status": "True" }],
        "containerStatuses": [{ "name": "mover", "state": { "running": {} } }],
    });
    let path = start_pod(fixture, job, Some("lost"), status);
    if let Some(seconds) = evicted {
        fixture.server.edit(&path, |pod| {
            pod["metadata"]["finalizers"] = json!(["batch.kubernetes.io/job-tracking"]);
            pod["metadata"]["deletionTimestamp"] = json!(ago(seconds));
        });
        fixture.server.edit(&format!("{JOBS}/{job}"), |job| {
            job["status"] = json!({ "terminating": 1 })
        });
    }
}

#[tokio::test]
async fn backup_on_a_lost_node_fails_once_its_pod_is_evicted() {
    for (evicted, phase) in [(None, "Running"), (Some(-600), "Running"), (Some(60), "Failed")] {
        let fixture = Fixture::new(10);
        fixture.backup_job(json!({}), json!({})).await;
        lose_node(&fixture, "a", evicted);
        fixture.reconcile_snapshot("a").await;
        let status = fixture.server.get(&snapshot_path("a")).unwrap()["status"].take();
        assert_eq!(status["phase"], phase, "{status}");
        assert!(
            status.to_string().contains("node lost does not respond"),
            "{status}"
        );
        assert_eq!(fixture.job_of("a").is_none(), phase == "Failed", "{evicted:?}");
    }
}

#[tokio::test]
async fn backup_whose_node_is_lost_before_its_pod_starts_releases_its_slot() {
    let fixture = Fixture::new(10);
    fixture.backup_job(json!({}), json!({})).await;
    let creating = json!({ "name": "mover", "state": { "waiting": { "reason": "ContainerCreating" } } });
    let status = json!({ "phase": "Pending", "containerStatuses": [creating] });
    let pod = start_pod(&fixture, "a", Some("lost"), status);
    for path in [pod, format!("{JOBS}/a")] {
        fixture.server.set_created(&path, ago(310));
    }
    fixture.reconcile_snapshot("a").await;
    let status = fixture.server.get(&snapshot_path("a")).unwrap()["status"].take();
    assert_eq!(status["failure"]["kopiaErrorClass"], "PodNotStarted", "{status}");
    assert_eq!(fixture.job_of("a"), None);
}

#[tokio::test]
async fn stopped_retry_releases_its_slot_once_its_pod_outlasts_the_grace_period() {
    for (grace_ended, is_lost) in [(-10, false), (60, true)] {
        let fixture = Fixture::new(10);
        fixture.backup_job(json!({}), json!({})).await;
        let creating = json!({ "name": "mover", "state": { "waiting": { "reason": "ContainerCreating" } } });
        let status = json!({ "phase": "Pending", "containerStatuses": [creating] });
        let pod = start_pod(&fixture, "a", Some("lost"), status);
        let job = format!("{JOBS}/a");
        fixture
            .server
            .edit(&job, |job| job["status"]["failed"] = json!(1));
        for path in [&pod, &job] {
            fixture.server.set_created(path, ago(310));
        }
        settle(&fixture, async || fixture.reconcile_snapshot("a").await).await;
        let stopped = fixture.job_of("a").expect("the Job stays for its logs");
        assert_eq!(stopped["spec"]["activeDeadlineSeconds"], 1);

        // The Job controller deletes the pod.
        fixture.server.edit(&pod, |pod| {
            pod["metadata"]["finalizers"] = json!(["batch.kubernetes.io/job-tracking"]);
            pod["metadata"]["deletionTimestamp"] = json!(ago(grace_ended));
        });
        fixture.server.edit(&job, |job| {
            job["status"] = json!({ "failed": 1, "terminating": 1 })
        });
        let key = ObjectKey::new("backup", "a");
        let next = reconcile_snapshot(&fixture.ctx, &key).await.unwrap();
        assert_eq!(matches!(next, Next::After(_)), !is_lost, "{grace_ended}");
        assert_eq!(fixture.job_of("a").is_none(), is_lost, "{grace_ended}");
    }
}

#[tokio::test]
async fn restore_on_a_lost_node_reports_it_and_starts_no_second_writer() {
    let fixture = Fixture::new(10);
    fixture.restore_of(json!({ "selection": { "paths": ["a"] } }));
    in_use(&fixture, "ReadWriteOnce");
    fixture.writing_job().await;
    lose_node(&fixture, "back-restore", Some(3600));
    pod(&fixture, "there", "Succeeded", "data");
    pod(&fixture, "moved", "Running", "data");
    let jobs = fixture.server.under(JOBS);
    fixture.reconcile_restore().await;
    let path = snapshot_path("back").replace("/snapshots/", "/restores/");
    let restore = fixture.server.get(&path).unwrap();
    fixture.assert_cause(&restore, "Ready", "PodNotStarted", "kubectl taint node lost");
    assert_eq!(fixture.server.under(JOBS), jobs);
}
