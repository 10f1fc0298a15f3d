//! Checks the way back for a PVC that is bound to a volume whose disk is gone.

use jiff::SignedDuration;
use serde_json::json;

use super::history::files;
use super::{Fault, Op, Output, TestEnv};
use crate::client::clock;

const DATA: &str = "persistentvolumeclaims/data";
const CAUSE: &str = "hostPath type check failed";

fn volume(env: &TestEnv) -> String {
    env.get(DATA)["spec"]["volumeName"].as_str().unwrap().to_owned()
}

async fn stop_application(env: &TestEnv) {
    env.put("deployments/wiki", json!({ "spec": { "replicas": 0 } }));
    env.settle().await;
}

/// Gives the application a pending pod, which has an event about `volume` for each of the `reasons`.
fn add_pending_pod(env: &TestEnv, volume: &str, reasons: &[&str]) {
    let mut pod = env.get("deployments/wiki")["spec"]["template"].take();
    pod["spec"]["nodeName"] = json!("node-1");
    pod["status"] = json!({ "phase": "Pending" });
    env.put("pods/pending", pod);

    for reason in reasons {
        let event = json!({
            "involvedObject": { "uid": env.get("pods/pending")["metadata"]["uid"] },
            "reason": reason,
            "message": format!("MountVolume.SetUp failed for volume \"{volume}\" : {CAUSE}"),
        });
        env.put(&format!("events/{}", reason.to_lowercase()), event);
    }
}

#[track_caller]
fn assert_has_steps(output: &Output, volume: &str) {
    assert_ne!(output.code, 0, "{output}");
    output
        .assert_has(CAUSE)
        .assert_has(&format!("kubectl patch pv {volume} "))
        .assert_has("kubectl delete pvc/data -n shop");
}

#[tokio::test(start_paused = true)]
async fn commands_print_steps_that_restore_the_pvc_and_keep_its_old_volume() {
    let env = TestEnv::protected().await;
    let old = volume(&env);
    stop_application(&env).await;
    add_pending_pod(&env, &old, &["FailedMount"]);

    for line in [
        "restore --all --yes",
        "restore wiki",
        "restore wiki --path v1 --yes",
    ] {
        assert_has_steps(&env.run(line).await, &old);
    }
    env.ok("restore wiki --to copy").await;
    let refusal = env.run("rollback wiki --yes").await;
    assert_has_steps(&refusal, &old);

    let key = format!("persistentvolumes/{old}");
    let retain = shell_words::split(refusal.text.split('`').nth(1).unwrap()).unwrap();
    env.put(&key, serde_json::from_str(retain.last().unwrap()).unwrap());
    env.delete("pods/pending");
    env.delete(DATA);
    env.put(&key, json!({ "status": { "phase": "Released" } }));
    env.ok(&format!("{} --yes", refusal.command("restore --all")))
        .await;

    assert_eq!(files(&env, "data"), "v1");
    assert_ne!(volume(&env), old);
    assert_eq!(env.get(&key)["spec"]["persistentVolumeReclaimPolicy"], "Retain");
    env.ok("doctor").await;
}

#[tokio::test(start_paused = true)]
async fn stopped_application_gets_the_steps_too() {
    let env = TestEnv::protected().await;
    stop_application(&env).await;
    env.set_fault(Op::Check, Fault::FailMount(CAUSE));
    env.set_fault(Op::Backup, Fault::FailMount(CAUSE));

    env.ok("restore --all")
        .await
        .assert_has("kubectl patch pv VOLUME");

    // The rollback shows the steps while it still waits, because the volume may only be moving between nodes.
    for line in [
        "rollback wiki --yes --timeout 40s",
        "rollback wiki --yes",
        "backup wiki",
        "doctor",
    ] {
        assert_has_steps(&env.run(line).await, &volume(&env));
        env.settle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn volume_that_a_pod_has_mounted_is_not_reported() {
    let env = TestEnv::protected().await;
    let volume = volume(&env);
    add_pending_pod(&env, &volume, &["FailedMount"]);
    let output = env.ok("restore --all").await;
    assert!(!output.text.contains("kubectl delete"), "{output}");

    stop_application(&env).await;
    for (subject, reasons) in [
        ("config", &["FailedMount"][..]),
        (&volume, &["FailedMount", "Pulling"]),
        (&volume, &["FailedAttachVolume", "SuccessfulAttachVolume"]),
    ] {
        env.delete("pods/pending");
        add_pending_pod(&env, subject, reasons);
        env.ok("restore --all").await;
    }
}

#[tokio::test(start_paused = true)]
async fn failure_of_a_starting_pod_is_reported_only_if_it_lasts() {
    let env = TestEnv::protected().await;
    let volume = volume(&env);
    stop_application(&env).await;
    add_pending_pod(&env, &volume, &["FailedMount"]);

    let now = clock::now();
    env.put("events/failedmount", json!({ "firstTimestamp": now.to_string() }));
    env.ok("restore --all").await;

    let earlier = now - SignedDuration::from_mins(2);
    env.put(
        "events/failedmount",
        json!({ "firstTimestamp": earlier.to_string() }),
    );
    assert_has_steps(&env.run("restore --all --yes").await, &volume);
}
