//! Tests that a backup pod is scheduled on the node where its source PVC is mounted.

use crate::cluster_repository::SHARED;
use crate::fixture::{Fixture, JOBS, repository_path};
use crate::projection::{policy_path, projection_fixture};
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
    let (there, moved) = (Some("there"), Some("moved"));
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
        let own = json!({
            "metadata": {
                "name": "a-x", "namespace": "backup", "labels": { "kopiur.home-operations.com/op": "mover", "batch.kubernetes.io/controller-uid": first },
                "ownerReferences": [{ "apiVersion": "batch/v1", "kind": "Job", "name": "a", "uid": first, "controller": true }],
            },
            "spec": { "nodeName": node, "containers": [] },
            "status": { "phase": phase },
        });
        fixture.server.put(&format!("{PODS}/a-x"), own);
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
