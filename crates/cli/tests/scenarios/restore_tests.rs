//! Tests what a restore test takes from its repository's `moverDefaults`, and how a rejected pod is reported.

use holdfast_api::names;
use http::Method;
use jiff::SignedDuration;
use serde_json::{Value, json};

use super::{Fault, Op, TestEnv};

const PROTECT: &str = "protect deployment/wiki --test true";

fn set_pod_labels(env: &TestEnv, repository: &str, labels: &Value) {
    let patch = json!({ "spec": { "moverDefaults": { "podLabels": labels } } });
    env.put(repository, patch);
}

fn job_template(env: &TestEnv) -> Value {
    env.get("cronjobs/wiki-restore-test")["spec"]["jobTemplate"].take()
}

#[tokio::test(start_paused = true)]
async fn rejected_pod_is_reported_at_once_and_the_remedy_works() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::Test, Fault::RequireLabel("team"));
    let start = env.now();

    let output = env.run(PROTECT).await;

    assert_eq!(output.code, 1, "{output}");
    assert!(env.now().duration_since(start) < SignedDuration::from_secs(30));
    env.settle().await;
    let doctor = env.run("doctor").await;
    for text in ["the label team is required", "spec.moverDefaults.podLabels"] {
        output.assert_has(text);
        doctor.assert_has(text);
    }

    set_pod_labels(&env, "repositories/nas", &json!({ "team": "docs" }));
    let updated = env.ok(&doctor.command("protect")).await;
    updated.assert_has("team=docs. A NetworkPolicy that selects them opens");
    assert_eq!(env.findings("").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn tenant_gets_the_labels_of_a_cluster_repository_without_losing_those_of_the_test() {
    const TRACKING: &str = "app.kubernetes.io/instance";
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    let labels = json!({ "team": "docs", TRACKING: "backups", "sidecar.istio.io/inject": "true" });
    set_pod_labels(&env, "clusterrepositories/nas", &labels);
    env.settle().await;
    env.set_fault(Op::Test, Fault::RequireLabel("team"));
    env.confine_to("shop");

    env.ok(PROTECT).await.assert_has("wiki-restore-test passed");

    let job = job_template(&env);
    let pod = &job["spec"]["template"];
    assert_eq!(
        pod["metadata"]["labels"],
        json!({
            "team": "docs", TRACKING: "backups", "sidecar.istio.io/inject": "false",
            names::RESTORE_TEST_LABEL: "wiki-restore-test",
        })
    );
    for object in [
        &job,
        &pod["spec"]["volumes"][0]["ephemeral"]["volumeClaimTemplate"],
    ] {
        let labels = &object["metadata"]["labels"];
        assert!(labels["team"] == "docs" && labels[TRACKING].is_null(), "{labels}");
        // The guide for Velero excludes them by this label.
        assert_eq!(labels[names::RESTORE_TEST_LABEL], "wiki-restore-test");
    }
}

#[tokio::test(start_paused = true)]
async fn restore_test_gets_no_priority() {
    let env = TestEnv::protected().await;
    let patch = json!({ "spec": { "moverDefaults": { "priorityClassName": "backups" } } });
    env.put("repositories/nas", patch);
    env.settle().await;
    let priority_of_last_restore = || {
        let mut jobs = env.server.writes(&Method::POST, "/jobs").into_iter();
        let job = jobs.rfind(|job| job.body["metadata"]["labels"][names::OP_LABEL] == names::OP_RESTORE);
        job.unwrap().body["spec"]["template"]["spec"]["priorityClassName"].clone()
    };

    env.ok("restore wiki --to copy").await;
    assert_eq!(priority_of_last_restore(), "backups");

    env.ok(PROTECT).await;
    assert_eq!(priority_of_last_restore(), Value::Null);
    assert!(!job_template(&env).to_string().contains("priority"));
}

#[tokio::test(start_paused = true)]
async fn recovered_test_gets_the_labels() {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.ok(PROTECT).await;
    env.ok("backup wiki").await;
    set_pod_labels(&env, "clusterrepositories/nas", &json!({ "team": "docs" }));
    env.delete("namespaces/shop");
    env.advance("10m").await;
    env.ok("restore --all --yes --original-gone").await;

    let output = env.answer("restore --all --original-gone", &["yes"]).await;

    output.assert_has("Run this test on copies");
    let labels = job_template(&env)["spec"]["template"]["metadata"]["labels"].take();
    assert_eq!(labels["team"], "docs");
}
