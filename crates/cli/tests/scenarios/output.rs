//! Checks that the commands are quiet while all is well, and that their explanations are true.

use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass::{self, BackendUnreachable, OperationFailed};
use serde_json::json;

use super::results::during_rollback;
use super::{Fault, Op, TestEnv};

/// Makes the Jobs of `op` fail as a mover does that is not central.
fn fail_with_log(env: &TestEnv, op: Op, class: FailureClass) {
    let error = json!({ "class": class, "message": "the cause", "log": ["connected", "kopia: \x1b[2Jlast"] });
    env.set_fault(op, Fault::Report(json!({ "error": error, "result": "none" })));
}

const RECORDED_FAILURE: &str = "connected\nkopia:  [2Jlast\nError: the cause";

#[tokio::test(start_paused = true)]
async fn tenant_gets_no_note_about_cluster_objects_but_learns_of_their_effect() {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.ok("protect --all -A --yes").await;
    env.settle().await;
    env.confine_to("shop");
    for line in ["status", "doctor"] {
        let output = env.ok(line).await;
        assert!(!output.text.contains("Not checked"), "{output}");
    }

    env.ok("doctor -o wide")
        .await
        .assert_has("Not checked: the ClusterRepositories in use");

    env.put("clusterrepositories/nas", json!({ "spec": { "suspend": true } }));
    env.advance("2d").await;
    env.run("doctor")
        .await
        .assert_has("BackupsStopped")
        .assert_has("clusterrepository/nas");
}

#[tokio::test(start_paused = true)]
async fn report_on_the_cluster_names_the_cluster_objects_that_it_lacks() {
    let env = TestEnv::protected().await;
    env.forbid("list", "clusterrepositories");
    env.run("doctor -A")
        .await
        .assert_has("you may not list clusterrepositories");
}

#[tokio::test(start_paused = true)]
async fn running_rollback_is_no_finding_until_its_command_dies() {
    let env = TestEnv::protected().await;
    during_rollback(&env, async {
        assert_eq!(env.findings("").await, Vec::<String>::new());
        assert_eq!(env.findings("-A").await, Vec::<String>::new());
    })
    .await;
    env.settle().await;
    env.run("doctor").await.assert_has("RollbackUnfinished");

    // Neither a wrong clock, nor another rollback, nor another namespace's Lease hides it.
    let key = "leases/holdfast-rollback-deployment-wiki";
    let holder = env.get(key)["spec"]["holderIdentity"].take();
    let now = format!("{:.6}", env.now());
    for (key, holder, time) in [
        (key, &holder, "2099-01-01T00:00:00.000000Z"),
        (key, &json!("other"), now.as_str()),
        ("leases/kube-system/copy", &holder, now.as_str()),
    ] {
        let spec = json!({ "holderIdentity": holder, "renewTime": time, "leaseDurationSeconds": 600 });
        env.put(key, json!({ "spec": spec }));
        env.run("doctor -A").await.assert_has("RollbackUnfinished");
    }
}

#[tokio::test(start_paused = true)]
async fn logs_explains_that_the_job_of_a_temporary_copy_ends_with_it() {
    let env = TestEnv::new().await;
    env.init("").await;
    env.add_application("shop", "wiki", &["data"]).await;
    let volume = env.names("persistentvolumes").remove(0);
    let csi = json!({ "driver": "example.com/disk", "volumeHandle": "disk" });
    env.put(
        &format!("persistentvolumes/{volume}"),
        json!({ "spec": { "csi": csi } }),
    );
    let back_up = async |line| {
        env.take_steps();
        tokio::join!(env.run(line), async {
            // Kubernetes keeps a PVC for as long as a pod has it, which the fake cluster does not simulate.
            env.reached("backup").await;
            let protection = json!({ "metadata": { "finalizers": ["kubernetes.io/pvc-protection"] } });
            for pvc in env.names("persistentvolumeclaims") {
                env.put(&format!("persistentvolumeclaims/{pvc}"), protection.clone());
            }
        });
        env.settle().await;
    };
    back_up("protect deployment/wiki --copy-method clone").await;
    env.ok("logs wiki")
        .await
        .assert_has("uses a temporary PVC")
        .assert_has("SnapshotCreated");

    fail_with_log(&env, Op::Backup, OperationFailed);
    back_up("backup wiki").await;
    env.ok("logs wiki")
        .await
        .assert_has("uses a temporary PVC")
        .assert_has(RECORDED_FAILURE);
    let findings = env.run("doctor").await;
    assert!(!findings.text.contains("kopia: "), "{findings}");
}

#[tokio::test(start_paused = true)]
async fn logs_explains_the_other_ends_of_a_job() {
    let env = TestEnv::protected().await;
    // The restore of an adopted backup starts with a lookup, whose Job stays.
    let backup = format!("snapshots/{}", env.names("snapshots")[0]);
    env.put(&backup, json!({ "status": { "origin": "adopted" } }));
    env.ok("restore wiki --to copy --name good").await;
    env.settle().await;
    env.ok("logs good").await.assert_has("uses a temporary PVC");
    env.ok("logs repository/nas")
        .await
        .assert_has("as soon as their results are recorded");

    fail_with_log(&env, Op::Restore, OperationFailed);
    env.run("restore wiki --to other --name bad").await;
    env.settle().await;
    env.ok("logs bad")
        .await
        .assert_has("uses a temporary PVC")
        .assert_has(RECORDED_FAILURE);

    env.advance("2h").await;
    env.ok("logs wiki").await.assert_has("stays for an hour");

    fail_with_log(&env, Op::Backup, BackendUnreachable);
    env.run("backup wiki").await;
    env.ok("logs wiki")
        .await
        .assert_has("deleted before a retry")
        .assert_has(RECORDED_FAILURE);
}

#[tokio::test(start_paused = true)]
async fn accept_takes_workloads_and_several_pvcs() {
    let env = TestEnv::unprotected(&["shop"], &["data", "index"]).await;
    env.add_application("shop", "cache", &["a", "b"]).await;
    let mut spec = env.get("deployments/wiki")["spec"].take();
    spec["selector"]["matchLabels"]["app"] = json!("db");
    spec["template"]["metadata"]["labels"]["app"] = json!("db");
    spec["template"]["spec"]["volumes"] = json!([]);
    let claim =
        json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
    spec["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data" }, "spec": claim }]);
    env.put("statefulsets/db", json!({ "spec": spec }));
    env.ok("protect data").await;
    let unprotected = || {
        let mut pvcs = env.names("persistentvolumeclaims");
        pvcs.retain(|name| {
            let pvc = env.get(&format!("persistentvolumeclaims/{name}"));
            pvc["metadata"]["labels"][names::UNPROTECTED_LABEL] == "true"
        });
        pvcs.sort();
        pvcs
    };

    env.ok("accept statefulset/db a pvc/b").await;
    assert_eq!(unprotected(), ["a", "b", "data-db-0", "data-db-1"]);

    // Accepting the loss of one PVC leaves the workload's other PVC alone.
    env.set_files("data", &[("v1", 1)]);
    env.ok("backup data").await;
    env.settle().await;
    env.ok("accept deployment/wiki")
        .await
        .assert_has("PVC data keeps its current data");
    assert_eq!(unprotected().len(), 4);

    for line in ["accept service/wiki", "accept policy/data --always"] {
        assert_eq!(env.run(line).await.assert_has("cannot accept").code, 1);
    }
}
