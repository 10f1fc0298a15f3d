//! The mover of a backup goes to the node that has its volume.

use crate::cluster_repository::SHARED;
use crate::projection::{consenting, policy_path};
use crate::story::{JOBS, Story, repository_path};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

const CLAIM: &str = "/api/v1/namespaces/backup/persistentvolumeclaims/data";
const PODS: &str = "/api/v1/namespaces/backup/pods";

fn pod(story: &Story, node: &str, phase: &str, claim: &str) {
    let pod = json!({
        "metadata": { "name": node, "namespace": "backup" },
        "spec": {
            "nodeName": node, "containers": [], "tolerations": [{ "key": node, "operator": "Exists" }],
            "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": claim } }],
        },
        "status": { "phase": phase },
    });
    story.server.put(&format!("{PODS}/{node}"), pod);
}

/// The claim has this mode, and is in use on the node `there`.
fn in_use(story: &Story, mode: &str) {
    story
        .server
        .edit(CLAIM, |c| c["spec"]["accessModes"] = json!([mode]));
    pod(story, "there", "Running", "data");
}

fn wanted(mode: &str) -> Story {
    let story = Story::new(10);
    story.run("a");
    in_use(&story, mode);
    story
}

async fn mover(story: &Story) -> Value {
    story.runs("a").await;
    story.job_of("a").expect("a Job")["spec"]["template"]["spec"].take()
}

fn affinity(terms: Value) -> Value {
    json!({ "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } } })
}

fn is(node: &str) -> Value {
    json!([{ "key": "metadata.name", "operator": "In", "values": [node] }])
}

fn on(node: &str) -> Value {
    affinity(json!([{ "matchFields": is(node) }]))
}

#[tokio::test]
async fn it_joins_the_pod_that_runs_with_the_claim_and_what_the_policy_says_counts_too() {
    let story = wanted("ReadWriteOnce");
    pod(&story, "ended", "Succeeded", "data");
    pod(&story, "next", "Pending", "data");
    pod(&story, "other", "Running", "other");
    let has = |key: &str| json!({ "key": key, "operator": "Exists" });
    story.server.edit(&policy_path(), |p| {
        p["spec"]["mover"] = json!({
            "tolerations": [has("own")],
            "affinity": affinity(json!([{ "matchExpressions": [has("x")] }, { "matchExpressions": [has("y")] }])),
        });
    });
    let mover = mover(&story).await;
    let terms = ["x", "y"].map(|key| json!({ "matchExpressions": [has(key)], "matchFields": is("there") }));
    assert_eq!(mover["affinity"], affinity(json!(terms)));
    assert_eq!(mover["tolerations"], json!([has("own"), has("there")]));
}

#[tokio::test]
async fn a_volume_of_many_nodes_and_one_that_nobody_uses_are_read_anywhere() {
    assert!(mover(&wanted("ReadWriteMany")).await["affinity"].is_null());
    let story = wanted("ReadWriteOnce");
    pod(&story, "there", "Failed", "data");
    assert!(mover(&story).await["affinity"].is_null());
}

#[tokio::test]
async fn repositories_and_policies_may_leave_it_to_the_scheduler() {
    for (mode, expected) in [("Auto", on("there")), ("Disabled", Value::Null)] {
        let shared = consenting();
        shared.projecting("a");
        in_use(&shared, "ReadWriteOnce");
        for (story, path, field) in [
            (wanted("ReadWriteOnce"), repository_path(), "moverDefaults"),
            (wanted("ReadWriteOnce"), policy_path(), "mover"),
            (shared, SHARED.to_owned(), "moverDefaults"),
        ] {
            story.server.edit(&path, |o| {
                o["spec"][field]["sourceColocation"]["mode"] = json!(mode)
            });
            assert_eq!(mover(&story).await["affinity"], expected, "{path}: {mode}");
        }
    }
}

#[tokio::test]
async fn a_job_follows_its_volume_until_it_has_begun() {
    let (there, moved) = (Some("there"), Some("moved"));
    // Where the volume was, the mover's phase and node, where the volume is, and where the Job is sent in the end.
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
        let story = wanted("ReadWriteOnce");
        let goes_to = |node: Option<&str>| {
            pod(&story, "there", "Succeeded", "data");
            if let Some(node) = node {
                pod(&story, node, "Running", "data");
            }
        };
        goes_to(was);
        story.runs("a").await;
        let uid = || story.job_of("a").expect("a Job")["metadata"]["uid"].take();
        let first = uid();
        let own = json!({
            "metadata": {
                "name": "a-x", "namespace": "backup", "labels": { "batch.kubernetes.io/controller-uid": first },
                "ownerReferences": [{ "apiVersion": "batch/v1", "kind": "Job", "name": "a", "uid": first, "controller": true }],
            },
            "spec": { "nodeName": node, "containers": [] },
            "status": { "phase": phase },
        });
        story.server.put(&format!("{PODS}/a-x"), own);
        let a_while_ago = Timestamp::now() - SignedDuration::from_secs(30);
        story.server.set_created(&format!("{JOBS}/a"), a_while_ago);
        goes_to(volume);
        assert_eq!(
            mover(&story).await["affinity"],
            job.map_or(Value::Null, on),
            "{case:?}"
        );
        assert_eq!(uid() == first, job == was, "{case:?}");
    }
}

#[tokio::test]
async fn what_the_bound_volume_can_do_counts() {
    for (more, expected) in [("ReadOnlyMany", on("there")), ("ReadWriteMany", Value::Null)] {
        let story = wanted("ReadWriteOnce");
        story.server.edit(CLAIM, |c| {
            c["status"]["accessModes"] = json!(["ReadWriteOnce", more])
        });
        assert_eq!(mover(&story).await["affinity"], expected, "{more}");
    }
}
