//! Tests that a workload's protection does not end quietly when the workload moves to another PVC.

use serde_json::{Value, json};

use super::history::{create_pvc, has_snapshot_with};
use super::{Output, TestEnv};

const ERROR: [&str; 1] = ["Error PvcNotProtected"];
const WARNING: [&str; 1] = ["Warning PvcNotProtected"];

/// The application `wiki` with these PVCs, and one backup by the hourly policy `main`.
async fn protected(pvcs: &[&str]) -> TestEnv {
    let env = TestEnv::unprotected(&["shop"], pvcs).await;
    env.ok("protect deployment/wiki --name main --schedule @hourly")
        .await;
    env.settle().await;
    env
}

/// Gives the application's first volume the new PVC `moved`. The old PVC stays.
pub async fn move_first_volume(env: &TestEnv) {
    create_pvc(env, "moved", json!({}));
    env.set_files("moved", &[("live", 1 << 30)]);

    let mut spec = env.get("deployments/wiki")["spec"].take();
    spec["template"]["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = json!("moved");
    env.delete("deployments/wiki");
    env.settle().await;
    env.put("deployments/wiki", json!({ "spec": spec }));
    env.settle().await;
}

/// Runs the command that `doctor` advises with these additional flags, and confirms it.
async fn follow_doctor(env: &TestEnv, flags: &str) -> Output {
    let advice = env.run("doctor -A").await.command("protect");
    let line = advice.replacen("protect", &format!("protect {flags}"), 1);

    let output = env.answer(&line, &["yes"]).await;
    assert_eq!(output.code, 0, "{output}");
    output
}

/// Makes policy `main` read VolumeSnapshots, which new PVCs lack. Returns the hooks that it also gets.
fn use_snapshots_and_hooks(env: &TestEnv) -> Value {
    let hook = json!({ "podSelector": { "matchLabels": { "app": "wiki" } }, "command": ["sync"] });
    let spec = json!({
        "copyMethod": "Snapshot",
        "volumeSnapshotClassName": "fast",
        "staging": { "storageClassName": "standard" },
        "hooks": { "beforeSnapshot": [{ "workloadExec": hook }] },
    });
    env.put("snapshotpolicies/main", json!({ "spec": spec }));
    hook
}

#[track_caller]
fn assert_policy(env: &TestEnv, name: &str, pvc: &str, method: &str, hook: &Value) {
    let spec = env.get(&format!("snapshotpolicies/{name}"))["spec"].take();
    assert_eq!(spec["sources"].as_array().unwrap().len(), 1, "{spec}");
    assert_eq!(spec["sources"][0]["pvc"]["name"], pvc);
    assert_eq!(spec["copyMethod"], method);
    assert_eq!(
        spec["hooks"]["beforeSnapshot"][0]["workloadExec"]["command"],
        hook["command"]
    );

    let schedule = env.get(&format!("snapshotschedules/{name}"));
    assert_eq!(schedule["spec"]["schedule"]["cron"], "@hourly");
}

#[tokio::test(start_paused = true)]
async fn move_is_an_error_until_the_policy_follows_and_the_old_pvc_is_given_up() {
    for pvcs in [&["data"][..], &["data", "media"]] {
        let env = protected(pvcs).await;
        move_first_volume(&env).await;
        assert_eq!(env.findings("-A").await, ERROR);

        // The old PVC still gets backups.
        env.advance("1h").await;
        assert_eq!(env.findings("").await, ERROR);

        follow_doctor(&env, "").await;
        env.advance("20m").await;
        assert_eq!(env.findings("").await[0], "Error PvcRecreated");
        env.ok("accept pvc/data").await;
        env.ok("doctor").await;
        assert_eq!(env.names("snapshotpolicies"), ["main"]);
        assert!(has_snapshot_with(&env, "live") && has_snapshot_with(&env, "v1"));
    }
}

#[tokio::test(start_paused = true)]
async fn move_to_a_pvc_that_needs_no_backups_can_be_accepted() {
    let env = protected(&["data"]).await;
    move_first_volume(&env).await;

    env.ok(&env.run("doctor").await.command("accept")).await;
    assert!(env.findings("").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn move_stays_an_error_when_the_old_pvc_is_retired() {
    let env = protected(&["data"]).await;
    move_first_volume(&env).await;
    env.delete("persistentvolumeclaims/data");
    env.settle().await;

    env.ok("accept pvc/data").await;
    assert_eq!(env.findings("").await, ERROR);
}

#[tokio::test(start_paused = true)]
async fn move_has_an_alert_until_the_policy_follows() {
    let series = r#"reason="PvcNotProtected",level="error""#;
    let env = protected(&["data"]).await;
    move_first_volume(&env).await;
    env.advance("11m").await;
    assert!(env.metrics().contains(series));

    follow_doctor(&env, "").await;
    env.settle().await;
    assert!(!env.metrics().contains(series));
}

#[tokio::test(start_paused = true)]
async fn move_of_a_renamed_workload_is_recognized_by_its_image() {
    for (image, expected) in [("wiki:2", ERROR), ("unrelated:1", WARNING)] {
        let env = protected(&["data"]).await;
        move_first_volume(&env).await;

        let mut spec = env.get("deployments/wiki")["spec"].take();
        spec["template"]["spec"]["containers"][0]["image"] = json!(image);
        env.delete("deployments/wiki");
        env.put("deployments/renamed", json!({ "spec": spec }));
        env.settle().await;

        assert_eq!(env.findings("").await, expected);
        let report = env.run("doctor").await;
        assert_eq!(report.text.contains("may use"), expected == ERROR, "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn move_to_a_second_policy_says_how_to_test_it() {
    let env = protected(&["data", "media"]).await;
    env.ok("protect deployment/wiki --test true --wait=false --yes")
        .await;
    move_first_volume(&env).await;
    use_snapshots_and_hooks(&env);

    follow_doctor(&env, "--wait=false")
        .await
        .assert_has("protect moved --test COMMAND");
}

#[tokio::test(start_paused = true)]
async fn move_of_a_workload_that_was_deployed_after_the_first_backup_is_an_error() {
    let env = TestEnv::unprotected(&[], &[]).await;
    create_pvc(&env, "data", json!({}));
    env.set_files("data", &[("v1", 1 << 30)]);
    env.ok("protect data").await;
    env.advance("10m").await;
    env.add_application("shop", "wiki", &["data"]).await;
    env.ok("backup data").await;
    env.settle().await;

    move_first_volume(&env).await;
    assert_eq!(env.findings("").await, ERROR);
}

#[tokio::test(start_paused = true)]
async fn further_pvc_is_a_warning_even_after_a_move() {
    let env = protected(&["data"]).await;
    move_first_volume(&env).await;
    env.ok("protect deployment/wiki --yes").await;
    assert_eq!(env.names("snapshotpolicies"), ["main"]);
    env.ok("accept pvc/data").await;

    env.delete("deployments/wiki");
    env.add_application("shop", "wiki", &["moved", "cache"]).await;
    assert_eq!(env.findings("").await, WARNING);
}

#[tokio::test(start_paused = true)]
async fn move_to_storage_without_snapshots_changes_the_copy_method() {
    let env = protected(&["data"]).await;
    move_first_volume(&env).await;
    let hook = use_snapshots_and_hooks(&env);

    follow_doctor(&env, "--wait=false")
        .await
        .assert_has("from Snapshot to Direct");
    assert_policy(&env, "main", "moved", "Direct", &hook);
}

#[tokio::test(start_paused = true)]
async fn move_keeps_the_copy_method_of_another_pvc_that_is_in_use() {
    let env = protected(&["data", "media"]).await;
    move_first_volume(&env).await;
    let hook = use_snapshots_and_hooks(&env);

    follow_doctor(&env, "--wait=false")
        .await
        .assert_has("from Snapshot to Direct");
    assert_policy(&env, "main", "media", "Snapshot", &hook);
    assert_policy(&env, "main-2", "moved", "Direct", &hook);
}

#[tokio::test(start_paused = true)]
async fn move_under_a_policy_from_git_is_repaired_in_git() {
    let env = protected(&["data"]).await;
    let flux = json!({ "kustomize.toolkit.fluxcd.io/name": "apps" });
    env.put("snapshotpolicies/main", json!({ "metadata": { "labels": flux } }));
    move_first_volume(&env).await;
    assert_eq!(env.findings("").await, ERROR);

    let manifests = env.ok(&env.run("doctor").await.command("protect")).await;
    manifests.assert_has("name: main").assert_has("name: moved");
    assert_eq!(env.names("snapshotpolicies"), ["main"]);
}

#[tokio::test(start_paused = true)]
async fn similar_application_that_was_protected_beside_a_deleted_one_has_not_moved() {
    let env = protected(&["data"]).await;
    create_pvc(&env, "other", json!({}));
    env.set_files("other", &[("live", 1 << 30)]);
    let mut spec = env.get("deployments/wiki")["spec"].take();
    spec["template"]["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = json!("other");
    spec["selector"]["matchLabels"]["app"] = json!("blog");
    spec["template"]["metadata"]["labels"]["app"] = json!("blog");
    env.put("deployments/blog", json!({ "spec": spec }));
    env.settle().await;
    env.ok("protect deployment/blog").await;
    env.settle().await;

    env.delete("deployments/wiki");
    assert_eq!(env.findings("").await, [""; 0]);

    env.delete("persistentvolumeclaims/data");
    assert_eq!(env.findings("").await, ["Error PvcMissing"]);
    let report = env.run("doctor").await;
    assert!(!report.text.contains("--to other"), "{report}");
}
