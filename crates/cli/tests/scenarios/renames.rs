//! Renames and deletes policies, and follows the printed advice about the backups that they leave.

use holdfast_api::names::{QUOTA_COUNT, QUOTA_SIZE};
use serde_json::{Value, json};

use super::{Output, TestEnv, quota};

const MIB: u64 = 1 << 20;
/// Three backups of [`back_up`] reach either limit.
const LIMITS: [(&str, &str); 2] = [(QUOTA_SIZE, "5Mi"), (QUOTA_COUNT, "3")];

/// Applies the policy `from` and its schedule under another name.
pub async fn copy_policy(env: &TestEnv, from: &str, to: &str) {
    let policy = env.get(&format!("snapshotpolicies/{from}"))["spec"].take();
    let mut schedule = env.get(&format!("snapshotschedules/{from}"))["spec"].take();
    schedule["policyRef"]["name"] = json!(to);
    env.put(&format!("snapshotpolicies/{to}"), json!({ "spec": policy }));
    env.put(&format!("snapshotschedules/{to}"), json!({ "spec": schedule }));
    env.settle().await;
}

pub async fn delete_policy(env: &TestEnv, name: &str) {
    env.delete(&format!("snapshotschedules/{name}"));
    env.delete(&format!("snapshotpolicies/{name}"));
    env.settle().await;
    env.advance("10m").await;
}

pub async fn rename(env: &TestEnv, from: &str, to: &str) {
    copy_policy(env, from, to).await;
    delete_policy(env, from).await;
}

pub async fn edit_policy(env: &TestEnv, name: &str, spec: Value) {
    env.put(&format!("snapshotpolicies/{name}"), json!({ "spec": spec }));
    env.settle().await;
}

/// Backs up PVC `data` with only this file, of 2 MiB.
pub async fn back_up(env: &TestEnv, policy: &str, file: &str) {
    env.set_files("data", &[(file, 2 * MIB)]);
    env.ok(&format!("backup {policy}")).await;
    env.settle().await;
}

/// Policy `wiki` with one backup of the file `v1`.
pub async fn protected() -> TestEnv {
    let env = TestEnv::new().await;
    env.init("").await;
    env.add_application("shop", "wiki", &["data"]).await;
    env.set_files("data", &[("v1", 2 * MIB)]);
    env.ok("protect deployment/wiki --keep latest=9").await;
    env.settle().await;
    env
}

pub async fn lose_pvc(env: &TestEnv) {
    env.delete("deployments/wiki");
    env.delete("persistentvolumeclaims/data");
    env.settle().await;
}

/// The files of all stored backups, oldest first.
pub fn stored(env: &TestEnv) -> Vec<String> {
    let mut files = Vec::new();
    env.edit_backups(|backup| files.extend(backup.files.keys().cloned()));
    files
}

/// Runs a command that reads files, and returns the source of its session. The session's pod is not simulated.
pub async fn browse(env: &TestEnv, line: &str) -> (Output, Value) {
    let output = env.run(&format!("{line} --timeout 5s")).await;
    let mut session = env.list("restores").pop().unwrap();
    (output, session["spec"]["source"].take())
}

/// Policy `wiki` with the backups `v1` and `v2`, under a limit.
async fn limited((key, limit): (&str, &str)) -> TestEnv {
    let env = quota::protected(&[("v1", 2 * MIB)]).await;
    env.put(
        "resourcequotas/backups",
        json!({ "spec": { "hard": { key: limit } } }),
    );
    env.advance("2m").await;
    back_up(&env, "wiki", "v2").await;
    env
}

/// Requests a backup that has to wait, and returns the output of `quota`, whose advice `doctor` must show too.
async fn blocked_backup(env: &TestEnv, policy: &str) -> Output {
    env.ok(&format!("backup {policy} --wait=false")).await;
    env.settle().await;
    env.advance("20m").await;

    let doctor = env.run("doctor -o wide").await;
    let report: Value = env.ok("quota -o json").await.stdout.parse().unwrap();
    let advice = report["namespaces"][0]["advice"][0].as_str().unwrap();
    doctor.assert_has(advice.split_once(": ").unwrap().1);
    env.ok(&doctor.command("quota")).await
}

async fn assert_backups_run(env: &TestEnv) {
    env.settle().await;
    env.advance("10m").await;
    env.advance("10m").await;
    let listed = env.ok("snapshots").await;
    assert!(!listed.text.contains("Pending"), "{listed}");
}

async fn follow_purge(env: &TestEnv, notice: &Output) -> Output {
    let purge = notice.command("purge policy/wiki");
    assert!(!purge.contains("--yes"), "{purge}");
    let output = env.answer(&purge, &["yes"]).await;
    assert_eq!(output.code, 0, "{output}");
    output
}

/// Follows the steps with which policy `renamed` continues the backups.
async fn follow_continuation(env: &TestEnv, notice: &Output) {
    let patch = notice
        .text
        .lines()
        .find(|line| line.contains("kubectl patch snapshotpolicy"));
    let patch = patch.unwrap().split('\'').nth(1).unwrap();
    env.put("snapshotpolicies/renamed", patch.parse().unwrap());
    let output = env.answer(&notice.command("approve"), &["yes"]).await;
    output.assert_has("Approved");
}

async fn recover_namespace(env: &TestEnv) -> Output {
    env.delete("namespaces/shop");
    env.settle().await;
    env.advance("10m").await;
    env.add_namespace("shop");
    env.init("--existing").await;
    env.run("restore --all --yes --original-gone --confirm pruning")
        .await
}

#[tokio::test(start_paused = true)]
async fn either_printed_choice_ends_the_wait_after_a_rename_and_recoveries_need_no_decision() {
    for (limit, continues) in LIMITS
        .into_iter()
        .flat_map(|limit| [(limit, true), (limit, false)])
    {
        let env = limited(limit).await;
        edit_policy(&env, "wiki", json!({ "retention": { "keepLatest": 2 } })).await;
        rename(&env, "wiki", "renamed").await;
        back_up(&env, "renamed", "v3").await;
        env.set_files("data", &[("v4", 2 * MIB)]);

        let verdict = blocked_backup(&env, "renamed").await;
        verdict.assert_has("no policy manages");
        let advice = env.run("doctor -o wide").await;
        advice.assert_has("2 unmanaged backups (4.0 MiB) of PVC data");
        if continues {
            follow_continuation(&env, &env.run("doctor").await).await;
        } else {
            follow_purge(&env, &advice).await.assert_has("deletes 2 backups");
        }
        assert_backups_run(&env).await;

        for (restored, next) in [("v4", "v5"), ("v5", "v6")] {
            assert_eq!(recover_namespace(&env).await.code, 0);
            assert!(env.files("data").contains_key(restored));
            assert_eq!(env.names("snapshotpolicies"), ["renamed"]);
            back_up(&env, "renamed", next).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn removed_application_that_fills_the_quota_is_purged_by_its_policy() {
    for limit in LIMITS {
        let env = limited(limit).await;
        back_up(&env, "wiki", "v3").await;
        env.add_application("shop", "blog", &["posts"]).await;
        env.set_files("posts", &[("post", MIB)]);
        copy_policy(&env, "wiki", "blog").await;
        edit_policy(
            &env,
            "blog",
            json!({ "sources": [{ "pvc": { "name": "posts" } }], "retention": { "keepLatest": 3 } }),
        )
        .await;
        lose_pvc(&env).await;
        delete_policy(&env, "wiki").await;

        let discovered = env.names("snapshots").remove(0);
        env.ok("quota -o wide")
            .await
            .assert_has(&format!("snapshot/{discovered}"));
        let verdict = blocked_backup(&env, "blog").await;
        verdict.assert_has("no policy manages");
        let advice = env.run("doctor -o wide").await;
        advice.assert_has("only copy");

        // Deleting the object only hides the backup until a scan, for which `purge` waits.
        env.delete(&format!("snapshots/{discovered}"));
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        follow_purge(&env, &advice)
            .await
            .assert_has("No good backup remains");
        assert_backups_run(&env).await;

        assert_eq!(stored(&env), ["post"]);
        assert_eq!(recover_namespace(&env).await.code, 0);
        assert!(env.files("posts").contains_key("post"));
    }
}

#[tokio::test(start_paused = true)]
async fn replaced_pvc_that_fills_the_quota_needs_no_approver() {
    let env = limited(LIMITS[0]).await;
    back_up(&env, "wiki", "v3").await;
    lose_pvc(&env).await;
    env.add_application("shop", "wiki", &["larger"]).await;
    env.set_files("larger", &[("v4", 2 * MIB)]);
    edit_policy(
        &env,
        "wiki",
        json!({ "sources": [{ "pvc": { "name": "larger" } }] }),
    )
    .await;

    let advice = blocked_backup(&env, "wiki").await;
    let oldest = env.names("snapshots").remove(0);
    advice.assert_has(&format!("`kubectl delete kopiasnap {oldest} -n shop`"));
    assert!(!advice.text.contains("purge"), "{advice}");
    env.delete(&format!("snapshots/{oldest}"));
    assert_backups_run(&env).await;

    recover_namespace(&env).await;
    assert!(env.files("larger").contains_key("v4"));
}

#[tokio::test(start_paused = true)]
async fn renamed_policy_is_recovered_without_a_decision_in_each_new_cluster() {
    let mut env = protected().await;
    rename(&env, "wiki", "renamed").await;

    for file in ["v2", "v3"] {
        back_up(&env, "renamed", file).await;
        env.delete("persistentvolumeclaims/data");
        env.settle().await;
        env.ok("restore --all --yes").await;

        env = env.replace_cluster().await;
        env.init("--existing").await;
        env.ok("restore --all --yes --original-gone").await;
        env.advance("10m").await;
        assert!(env.files("data").contains_key(file));
        assert_eq!(env.names("snapshotpolicies"), ["renamed"]);
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_asks_only_about_a_policy_that_may_have_other_data() {
    for (difference, code, text) in [
        ("exists", 0, "1 restored"),
        ("overlaps", 0, "Policy wiki also backed it up"),
        ("files", 5, "also backed up by policy wiki"),
        ("lineage", 5, "# the earlier data"),
    ] {
        let env = protected().await;
        copy_policy(&env, "wiki", "second").await;
        if difference == "files" {
            edit_policy(&env, "second", json!({ "files": { "ignoreRules": ["/media"] } })).await;
        }
        if difference == "lineage" {
            lose_pvc(&env).await;
            env.add_application("shop", "wiki", &["data"]).await;
        }

        back_up(&env, "second", "v2").await;
        if difference == "overlaps" {
            back_up(&env, "wiki", "v3").await;
            back_up(&env, "second", "v4").await;
            delete_policy(&env, "second").await;
        }
        if difference != "exists" {
            delete_policy(&env, "wiki").await;
        }
        lose_pvc(&env).await;

        let output = env.run("restore --all --yes").await;
        assert_eq!(output.assert_has(text).code, code, "{difference}: {output}");
    }
}

#[tokio::test(start_paused = true)]
async fn last_good_backup_of_a_lost_pvc_is_the_newest_of_all_its_policies() {
    let env = protected().await;
    copy_policy(&env, "wiki", "yearly").await;
    env.advance("1h").await;
    back_up(&env, "yearly", "v2").await;
    lose_pvc(&env).await;

    env.run("doctor")
        .await
        .assert_has("last good backup is from 2026-01-01T13:");
}

#[tokio::test(start_paused = true)]
async fn purge_of_a_policy_keeps_pinned_foreign_binned_and_adoptable_backups() {
    let env = protected().await;
    env.delete(&format!("snapshots/{}", env.names("snapshots")[0]));
    env.set_files("data", &[("pinned", 2 * MIB)]);
    env.ok("backup wiki --pin").await;
    for file in ["cluster", "namespace", "tool", "plain"] {
        back_up(&env, "wiki", file).await;
    }
    env.run("purge policy/wiki --yes")
        .await
        .assert_has("nothing was deleted");

    env.edit_backups(|backup| match backup.files.keys().next().unwrap().as_str() {
        "cluster" => backup.cluster = Some("other".to_owned()),
        "namespace" => backup.source.hostname = "other".to_owned(),
        "tool" => backup.tags.clear(),
        _ => {}
    });
    rename(&env, "wiki", "renamed").await;
    back_up(&env, "renamed", "new").await;
    env.run("purge wiki --yes").await.assert_has("there is no");
    assert_eq!(env.run("purge policy/wiki").await.code, 4);

    edit_policy(&env, "renamed", json!({ "identity": { "username": "wiki" } })).await;
    let refused = env.run("purge policy/wiki --yes").await;
    assert_eq!(refused.assert_has("nothing was deleted").code, 1);

    edit_policy(&env, "renamed", json!({ "identity": null })).await;
    let output = env.ok("purge policy/wiki --yes").await;
    assert_eq!(output.text.matches("Skipping").count(), 4, "{output}");
    env.settle().await;
    assert_eq!(
        stored(&env),
        ["v1", "pinned", "cluster", "namespace", "tool", "new"]
    );
}
