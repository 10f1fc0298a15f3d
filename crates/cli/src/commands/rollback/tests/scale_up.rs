//! Scales the workload up during a rollback, as a GitOps controller or an autoscaler would.

use std::time::Duration;

use holdfast_protocol::outcome::FailureClass::SnapshotsDamaged;
use serde_json::json;
use tokio::time::sleep;

use super::{DONE, ROLLBACK, changed, contents, expect, kill_during, other_pod, two_pvcs};
use crate::testing::{Fault, Op, TestEnv};

const CONFIRMED: &str = "rollback wiki --yes";
const WORKLOAD: &str = "deployments/wiki";

fn scale(env: &TestEnv, replicas: u8) {
    env.put(
        WORKLOAD,
        json!({ "metadata": { "managedFields": [
        { "manager": "helm", "fieldsV1": { "f:spec": { "f:template": {} } } },
        { "manager": "scaler", "fieldsV1": { "f:spec": { "f:replicas": {} } } },
    ] }, "spec": { "replicas": replicas } }),
    );
}

/// Scales the workload up every five seconds, and checks that it is stopped again without ever having a pod.
async fn scale_up_repeatedly(env: &TestEnv) {
    let restores = env.names("restores");
    for _ in 0..3 {
        scale(env, 1);
        for _ in 0..50 {
            sleep(Duration::from_millis(100)).await;
            assert!(env.get("pods/wiki-0").is_null(), "the application has started");
        }
        assert_eq!(env.get(WORKLOAD)["spec"]["replicas"], 0);
        assert_eq!(env.names("restores"), restores);
    }
}

/// The fake API server does not track ownership, so the workload starts with the plugin's claim.
#[tokio::test(start_paused = true)]
async fn rollback_keeps_no_field_ownership_even_if_it_is_killed() {
    let helm = json!({ "manager": "helm", "fieldsV1": { "f:spec": { "f:template": {} } } });
    let plugin = json!({ "manager": "holdfast-cli", "fieldsV1": { "f:spec": { "f:replicas": {} } } });
    let env = changed().await;
    env.put(
        WORKLOAD,
        json!({ "metadata": { "managedFields": [helm, plugin] } }),
    );

    kill_during(&env, "restore").await;
    assert_eq!(env.get(WORKLOAD)["metadata"]["managedFields"], json!([helm]));
}

#[tokio::test(start_paused = true)]
async fn scale_up_during_the_safety_backup_ends_the_rollback_without_a_change() {
    let env = changed().await;

    let rollback = expect(
        &env,
        ROLLBACK,
        "was started again",
        "check, scale 0, backup, scale 2",
    );
    let (output, ()) = tokio::join!(rollback, async {
        env.reached("backup").await;
        scale(&env, 2);
    });

    output.assert_has("the field manager \"scaler\" started deployment/wiki");
    assert_eq!(contents(&env), "v2");
}

#[tokio::test(start_paused = true)]
async fn scale_up_during_the_restore_is_reverted_and_the_rollback_finishes() {
    let env = changed().await;
    env.set_fault(Op::Restore, Fault::Stall);

    let (output, ()) = tokio::join!(env.ok(CONFIRMED), async {
        env.reached("restore").await;
        scale_up_repeatedly(&env).await;
        env.clear_faults();
    });

    assert_eq!(
        output.text.matches("started deployment/wiki").count(),
        1,
        "{output}"
    );
    assert_eq!(contents(&env), "v1");
    assert_eq!(env.get(WORKLOAD)["spec"]["replicas"], 2);
}

#[tokio::test(start_paused = true)]
async fn every_pvc_is_restored_whether_its_restore_was_writing_or_waiting() {
    for is_writing in [true, false] {
        let env = two_pvcs().await;
        for pvc in ["data", "logs"] {
            env.set_files(pvc, &[("v2", 1 << 30)]);
        }
        env.set_fault(Op::Restore, Fault::Stall);

        tokio::join!(env.ok("rollback wiki --yes --no-safety-backup"), async {
            env.reached(if is_writing { "restore" } else { "scale 0" }).await;
            env.stop_operator().await;
            sleep(Duration::from_secs(10)).await;
            assert_eq!(env.names("restores").len(), 2);

            scale_up_repeatedly(&env).await;
            env.clear_faults();
            env.start_operator().await;
        });

        for pvc in ["data", "logs"] {
            assert!(env.files(pvc).into_keys().eq(["v1"]), "{pvc}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pod_that_gets_through_fails_the_rollback_which_says_to_suspend_the_controller() {
    let env = changed().await;
    let pod = other_pod(&env);
    env.set_fault(Op::Restore, Fault::Stall);

    let (output, ()) = tokio::join!(env.run(CONFIRMED), async {
        env.reached("restore").await;
        scale_up_repeatedly(&env).await;
        env.put("pods/admitted", pod);
    });

    assert_eq!(output.code, 1);
    output
        .assert_has("Pod admitted started to use PVC data")
        .assert_has("will start the application unless you suspend");
    assert_eq!(env.get(WORKLOAD)["spec"]["replicas"], 0);
}

#[tokio::test(start_paused = true)]
async fn scale_up_does_not_end_the_repair_of_a_partly_restored_volume() {
    let env = changed().await;
    env.set_fault(Op::Restore, Fault::FailWhileWriting(SnapshotsDamaged));
    expect(&env, ROLLBACK, "stays stopped", "check, scale 0, backup, restore").await;
    env.clear_faults();

    let rollback = expect(
        &env,
        ROLLBACK,
        DONE,
        "check, backup, scale 1, scale 0, restore, scale 2",
    );
    tokio::join!(rollback, async {
        env.reached("backup").await;
        scale(&env, 1);
    });

    assert_eq!(contents(&env), "v1");
}

#[tokio::test(start_paused = true)]
async fn restore_of_an_interrupted_rollback_is_not_cancelled_while_the_workload_is_scaled_up() {
    let env = changed().await;
    env.set_fault(Op::Restore, Fault::Stall);
    kill_during(&env, "restore").await;
    let restores = env.names("restores");

    scale(&env, 1);
    let remedy = "kubectl scale deployment/wiki -n shop --replicas=0";
    expect(&env, "rollback wiki --timeout 2m", remedy, "scale 1").await;
    assert_eq!(env.names("restores"), restores);

    scale(&env, 0);
    tokio::join!(env.ok(CONFIRMED), async {
        env.reached("backup").await;
        env.clear_faults();
    });
    assert_eq!(env.get(WORKLOAD)["spec"]["replicas"], 2);
}
