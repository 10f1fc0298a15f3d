//! Leaves backups behind in the ordinary ways, and follows the printed advice about them.

use holdfast_api::names::{self, QUOTA_COUNT};
use serde_json::{Value, json};

use super::renames::{back_up, delete_policy, edit_policy, lose_pvc, stored};
use super::{Output, TestEnv, quota};

const MIB: u64 = 1 << 20;

async fn set_limit(env: &TestEnv, namespace: &str, count: u32) {
    env.put(
        &format!("resourcequotas/{namespace}/backups"),
        json!({ "spec": { "hard": { QUOTA_COUNT: count.to_string() } } }),
    );
    env.advance("2m").await;
}

/// Policy `wiki`, which keeps two backups and has `v1` and `v2`, in a cluster that enforces quotas.
async fn protected() -> TestEnv {
    let env = quota::protected(&[("v1", 2 * MIB)]).await;
    edit_policy(&env, "wiki", json!({ "retention": { "keepLatest": 2 } })).await;
    back_up(&env, "wiki", "v2").await;
    env
}

/// Waits for scans, adoptions and delete Jobs.
pub async fn wait(env: &TestEnv) {
    env.settle().await;
    env.advance("11m").await;
    env.advance("2m").await;
}

fn policy_spec(env: &TestEnv) -> Value {
    env.get("snapshotpolicies/wiki")["spec"].take()
}

async fn delete_namespace(env: &TestEnv) {
    env.delete("namespaces/shop");
    wait(env).await;
}

/// Applies the application's manifests: a Repository, a policy, and PVC `data` with a populator. `restore` is a merge
/// patch for the populator's spec.
async fn deploy(env: &TestEnv, namespace: &str, policy: &Value, restore: Value) {
    env.add_namespace(namespace);
    env.init(&format!("--existing -n {namespace}")).await;
    env.put(
        &format!("snapshotpolicies/{namespace}/wiki"),
        json!({ "spec": policy }),
    );

    let mut spec = json!({ "source": { "fromPolicy": { "name": "wiki" } }, "target": { "populator": {} } });
    json_patch::merge(&mut spec, &restore);
    env.put(&format!("restores/{namespace}/wiki"), json!({ "spec": spec }));
    let pvc = json!({
        "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } },
        "dataSourceRef": { "apiGroup": names::GROUP, "kind": "Restore", "name": "wiki" },
    });
    env.put(
        &format!("persistentvolumeclaims/{namespace}/data"),
        json!({ "spec": pvc }),
    );
    wait(env).await;
}

async fn recreate_namespace(env: &TestEnv) {
    let policy = policy_spec(env);
    delete_namespace(env).await;
    deploy(env, "shop", &policy, json!({})).await;
}

async fn rebuild_cluster(old: &TestEnv) -> TestEnv {
    let policy = policy_spec(old);
    let env = old.replace_cluster().await;
    env.stop_operator().await;
    quota::install(&env);
    env.start_operator().await;
    deploy(&env, "shop", &policy, json!({})).await;
    env
}

/// Follows `docs/gitops.md#move-an-application` to the namespace `new`, which ends with the backup `moved`. The last
/// backup in `shop` is `final`, and is pinned.
async fn move_application(env: &TestEnv) {
    env.delete("deployments/wiki");
    env.set_files("data", &[("final", 2 * MIB)]);
    env.ok("backup wiki --pin").await;
    env.put(
        "namespaces/shop",
        json!({ "metadata": { "annotations": { names::ALLOW_RESTORES_TO: "new" } } }),
    );

    let policy = policy_spec(env);
    let from_old =
        json!({ "source": { "fromPolicy": { "namespace": "shop" } }, "repository": policy["repository"] });
    deploy(env, "new", &policy, from_old).await;
    env.set_files("new/data", &[("moved", 2 * MIB)]);
    env.ok("backup wiki -n new").await;

    let from_new = json!({ "source": { "fromPolicy": { "namespace": null } }, "repository": null });
    env.put("restores/new/wiki", json!({ "spec": from_new }));
    delete_namespace(env).await;
    scan(env, "new").await;
}

async fn scan(env: &TestEnv, namespace: &str) {
    let annotations = json!({ names::SCAN_REQUESTED_AT: env.now() });
    env.put(
        &format!("repositories/{namespace}/nas"),
        json!({ "metadata": { "annotations": annotations } }),
    );
    wait(env).await;
}

/// Replaces PVC `data` by `larger`, and returns the output of `accept`.
async fn retire_pvc(env: &TestEnv) -> Output {
    lose_pvc(env).await;
    let accepted = env.ok("accept pvc/data").await;
    env.add_application("shop", "wiki", &["larger"]).await;
    edit_policy(
        env,
        "wiki",
        json!({ "sources": [{ "pvc": { "name": "larger" } }] }),
    )
    .await;
    accepted
}

/// Takes one backup to a second repository too, and then deletes that repository.
async fn drop_repository(env: &TestEnv) {
    env.ok("init s3://other/holdfast --name other --credentials-secret keys")
        .await;
    let both = json!({ "repository": null, "repositories": [{ "name": "nas" }, { "name": "other" }] });
    edit_policy(env, "wiki", both).await;
    back_up(env, "wiki", "v3").await;

    let one = json!({ "repository": { "name": "nas" }, "repositories": null });
    edit_policy(env, "wiki", one).await;
    env.delete("repositories/other");
    wait(env).await;
}

/// The commands that `doctor` prints on lines of their own, without their comments.
pub fn printed_commands(output: &Output) -> Vec<String> {
    let lines = output.stdout.lines().filter_map(|line| line.strip_prefix("  $ "));
    lines
        .map(|line| line.split("  # ").next().unwrap().to_owned())
        .collect()
}

/// Runs a printed command as a user would. Returns false if it neither removes backups nor prepares that.
pub async fn follow(env: &TestEnv, command: &str) -> bool {
    let words = shell_words::split(command).unwrap();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[1..] {
        ["holdfast", "purge", ..] | ["holdfast", "quota", "write-off", ..] => {
            let output = env.answer(command, &["yes"]).await;
            assert_eq!(output.code, 0, "{output}");
        }
        ["annotate", repository, "-n", namespace, annotation, ..] if annotation.contains("replaces") => {
            let (key, value) = annotation.split_once('=').unwrap();
            let name = repository.strip_prefix("kopiarepo/").unwrap();
            env.put(
                &format!("repositories/{namespace}/{name}"),
                json!({ "metadata": { "annotations": { key: value } } }),
            );
        }
        [
            "patch",
            "kopiasnap",
            ref names @ ..,
            "-n",
            namespace,
            "--type=merge",
            "-p",
            patch,
        ] => {
            for name in names {
                env.put(&format!("snapshots/{namespace}/{name}"), patch.parse().unwrap());
            }
        }
        _ => return false,
    }
    wait(env).await;
    true
}

/// Follows the first piece of advice that `doctor` prints about unmanaged backups.
async fn follow_doctor(env: &TestEnv, namespace: &str) {
    let report = env.run(&format!("doctor -n {namespace}")).await;
    for command in printed_commands(&report) {
        if follow(env, &command).await {
            return;
        }
    }
    panic!("no advice to follow:\n{report}");
}

/// The message of the backup that waits for quota, if one does.
fn waiting_message(env: &TestEnv) -> Option<String> {
    let all = env.list("snapshots");
    let conditions = all
        .iter()
        .flat_map(|snapshot| snapshot["status"]["conditions"].as_array());
    let waiting = conditions
        .flatten()
        .find(|condition| condition["type"] == "Ready" && condition["reason"] == "QuotaExceeded")?;
    Some(waiting["message"].as_str()?.to_owned())
}

/// Takes the backups `a`, `b` and `c` under a count limit of 2, and follows the advice whenever one waits. Then loses
/// the PVC and recovers it. Returns how many commands were needed.
async fn back_up_and_recover(env: &TestEnv, namespace: &str, pvc: &str) -> usize {
    let claim = format!("{namespace}/{pvc}");
    set_limit(env, namespace, 2).await;

    let mut commands = 0;
    for file in ["a", "b", "c"] {
        env.set_files(&claim, &[(file, 2 * MIB)]);
        env.ok(&format!("backup wiki --wait=false -n {namespace}")).await;
        wait(env).await;
        while let Some(message) = waiting_message(env) {
            assert!(commands < 4, "{message}");
            env.ok(&format!("quota -n {namespace}"))
                .await
                .assert_has(&message);
            follow_doctor(env, namespace).await;
            commands += 1;
        }
    }

    let listed = env.ok(&format!("forecast retention wiki -n {namespace}")).await;
    listed.assert_has("and prune 0");
    let files = stored(env);
    assert!(["b", "c"].iter().all(|file| files.contains(&(*file).to_owned())));

    if !env.get(&format!("deployments/{namespace}/wiki")).is_null() {
        env.delete(&format!("deployments/{namespace}/wiki"));
    }
    env.delete(&format!("persistentvolumeclaims/{claim}"));
    env.settle().await;
    env.ok(&format!("restore --all --yes -n {namespace}")).await;
    assert!(env.files(&claim).contains_key("c"));
    commands
}

#[tokio::test(start_paused = true)]
async fn backups_continue_at_the_limit_after_a_namespace_is_recreated() {
    let env = protected().await;
    set_limit(&env, "shop", 2).await;
    back_up(&env, "wiki", "v3").await;
    recreate_namespace(&env).await;

    let entries = env.list("deletedsnapshots");
    assert_eq!(entries.len(), 1, "the backup that was in the bin is there again");
    assert_eq!(entries[0]["spec"]["cause"], "Routine");
    assert_eq!(back_up_and_recover(&env, "shop", "data").await, 0);
}

#[tokio::test(start_paused = true)]
async fn advice_ends_the_wait_after_a_cluster_is_rebuilt() {
    let env = rebuild_cluster(&protected().await).await;
    env.run("doctor")
        .await
        .assert_has("do not expire")
        .assert_has("permanently gone")
        .assert_has(names::REPLACES_CLUSTERS);
    assert_eq!(env.run("purge policy/wiki --yes").await.code, 1);
    let old = env.names("snapshots").remove(0);
    assert_eq!(env.run(&format!("purge {old} --yes")).await.code, 1);

    assert_eq!(back_up_and_recover(&env, "shop", "data").await, 1);
}

#[tokio::test(start_paused = true)]
async fn purge_skips_what_the_policy_of_a_rebuilt_cluster_retains() {
    let old = protected().await;
    let retaining = json!({ "defaultDeletionPolicy": "Retain", "retention": { "keepLatest": 1 } });
    edit_policy(&old, "wiki", retaining).await;
    back_up(&old, "wiki", "v3").await;
    let env = rebuild_cluster(&old).await;
    follow_doctor(&env, "shop").await;
    let before = stored(&env);

    let purge = env.run("purge policy/wiki --yes").await;
    wait(&env).await;

    assert_eq!(purge.code, 1, "{purge}");
    purge.assert_has("those that a deletionPolicy retains");
    assert_eq!(stored(&env), before);
}

#[tokio::test(start_paused = true)]
async fn advice_ends_the_wait_after_a_move() {
    let env = protected().await;
    move_application(&env).await;

    assert!(back_up_and_recover(&env, "new", "data").await > 0);
}

#[tokio::test(start_paused = true)]
async fn advice_ends_the_wait_after_a_pvc_is_retired() {
    let env = protected().await;
    retire_pvc(&env)
        .await
        .assert_has("2 unmanaged backups (4.0 MiB)")
        .assert_has("purge pvc/data -n shop");

    assert_eq!(back_up_and_recover(&env, "shop", "larger").await, 1);
    assert!(!stored(&env).contains(&"v2".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn advice_ends_the_wait_after_a_repository_is_dropped() {
    let env = protected().await;
    drop_repository(&env).await;
    env.run("doctor").await.assert_has("quota write-off");

    assert_eq!(back_up_and_recover(&env, "shop", "data").await, 1);
}

#[tokio::test(start_paused = true)]
async fn dropped_repository_is_written_off_although_its_snapshots_are_gone() {
    let env = protected().await;
    set_limit(&env, "shop", 2).await;
    let mut policy = policy_spec(&env);
    delete_policy(&env, "wiki").await;
    env.delete("repositories/nas");
    env.ok("init s3://other/holdfast --name other --credentials-secret keys")
        .await;
    policy["repository"]["name"] = json!("other");
    edit_policy(&env, "wiki", policy).await;
    env.ok("backup wiki --wait=false").await;
    wait(&env).await;

    follow(&env, &env.ok("quota").await.command("quota write-off")).await;
    assert_eq!(waiting_message(&env), None);
}

#[tokio::test(start_paused = true)]
async fn after_a_move_only_the_backups_of_the_former_namespace_can_be_purged() {
    let env = protected().await;
    move_application(&env).await;

    let refused = env.run("purge policy/wiki -n new --yes").await;
    assert!(
        refused.code == 1 && !refused.text.contains("delete it first"),
        "{refused}"
    );
    follow_doctor(&env, "new").await;
    assert!(stored(&env).ends_with(&["final".to_owned(), "moved".to_owned()]));
    assert!(!stored(&env).contains(&"v2".to_owned()));

    // Deleting the policy makes its own backups a second group, which the name alone reaches.
    env.delete("snapshotpolicies/new/wiki");
    wait(&env).await;
    env.ok("purge policy/wiki -n new --yes").await;
    wait(&env).await;
    assert_eq!(stored(&env), ["final"]);
}

#[tokio::test(start_paused = true)]
async fn pinned_backup_of_a_move_is_purged_only_after_it_is_unpinned() {
    let env = protected().await;
    move_application(&env).await;
    follow_doctor(&env, "new").await;

    let all = env.list("snapshots");
    let pinned = all.iter().find(|found| found["status"]["origin"] == "discovered");
    let pinned = pinned.unwrap()["metadata"]["name"].as_str().unwrap();
    let refused = env.run(&format!("purge {pinned} -n new --yes")).await;
    assert_eq!(refused.assert_has("pinned").code, 1);

    follow_doctor(&env, "new").await;
    assert_eq!(stored(&env), ["final", "moved"], "unpinning deletes nothing");
    follow_doctor(&env, "new").await;
    assert_eq!(stored(&env), ["moved"]);
}

#[tokio::test(start_paused = true)]
async fn backups_that_a_policy_in_another_namespace_takes_on_cannot_be_purged() {
    let env = protected().await;
    let policy = policy_spec(&env);
    lose_pvc(&env).await;
    delete_policy(&env, "wiki").await;
    let report = env.run("doctor").await;
    assert!(!report.assert_has("only copy").text.contains("purge"), "{report}");
    env.ok("accept pvc/data").await;
    deploy(&env, "new", &policy, json!({})).await;
    let old = env.names("snapshots").remove(0);

    let identity = json!({ "identity": { "username": "wiki", "hostname": "shop" } });
    env.put("snapshotpolicies/new/wiki", json!({ "spec": identity }));
    // The operator refuses a request that was made before it saw the policy.
    let request = json!({ "metadata": { "annotations": { names::DELETE_NOW: "true" } } });
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    env.put(&format!("snapshots/{old}"), request);

    for _stage in ["about to be adopted", "adopted"] {
        let report = env.run("doctor -o wide").await;
        assert!(!report.text.contains("purge"), "{report}");
        for target in ["policy/wiki", "pvc/data", &old] {
            let refused = env.run(&format!("purge {target} --yes")).await;
            assert!(refused.code == 1 && !refused.text.contains("new/"), "{refused}");
        }
        wait(&env).await;
    }

    assert_eq!(stored(&env), ["v1", "v2"]);
    let listed = env.ok("forecast retention wiki -n new").await;
    listed.assert_has("keep 2 and prune 0");
}

#[tokio::test(start_paused = true)]
async fn name_that_matches_several_groups_deletes_nothing_and_prints_a_command_for_each() {
    let env = protected().await;
    env.add_application("shop", "blog", &["posts", "drafts"]).await;
    let sources = ["data", "posts", "drafts"].map(|name| json!({ "pvc": { "name": name } }));
    edit_policy(&env, "wiki", json!({ "sources": sources })).await;
    env.set_files("posts", &[("post", MIB)]);
    env.set_files("drafts", &[("draft", MIB)]);
    back_up(&env, "wiki", "v3").await;

    lose_pvc(&env).await;
    env.run("purge pvc/data --yes")
        .await
        .assert_has("nothing was deleted");
    env.ok("accept pvc/data").await;
    edit_policy(&env, "wiki", json!({ "sources": sources[..2] })).await;

    let refused = env.run("purge policy/wiki --yes").await;
    assert_eq!(refused.assert_has("several groups").code, 1);
    follow(&env, &refused.command("purge pvc/drafts")).await;
    assert!(stored(&env).contains(&"v3".to_owned()) && !stored(&env).contains(&"draft".to_owned()));
    follow(&env, &refused.command("purge pvc/data")).await;
    assert!(stored(&env).contains(&"post".to_owned()) && !stored(&env).contains(&"v3".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn backup_that_ages_out_during_an_adoption_does_not_stay_discovered() {
    let env = protected().await;
    let policy = policy_spec(&env);
    delete_policy(&env, "wiki").await;

    env.put("snapshotpolicies/wiki", json!({ "spec": policy }));
    back_up(&env, "wiki", "v3").await;
    wait(&env).await;

    let all = env.list("snapshots");
    assert!(all.iter().all(|found| found["status"]["origin"] != "discovered"));
    assert_eq!((all.len(), env.list("deletedsnapshots").len()), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn count_limit_below_what_all_rules_keep_is_foretold() {
    for (limit, warns) in [(20, true), (25, false)] {
        let env = TestEnv::new().await;
        env.init("").await;
        env.add_application("shop", "wiki", &["data"]).await;
        set_limit(&env, "shop", limit).await;

        for line in ["protect deployment/wiki", "doctor"] {
            let output = env.ok(line).await;
            assert_eq!(output.text.contains("up to 25 backups"), warns, "{output}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn backups_whose_snapshots_vanish_during_an_uninstallation_are_listed_again() {
    for is_held in [true, false] {
        let env = protected().await;
        let threshold = json!({ "spec": { "deletionProtection": { "threshold": 2 } } });
        env.put("repositories/nas", threshold);
        wait(&env).await;

        let snapshots = env.names("snapshots");
        if !is_held {
            env.stop_operator().await;
        }
        for name in &snapshots {
            env.delete(&format!("snapshots/{name}"));
        }
        if is_held {
            wait(&env).await;
            env.stop_operator().await;
        }

        // A hold must be enough on its own, because the policy may be gone.
        let kinds = ["snapshots", "snapshotpolicies"];
        for plural in &kinds[..if is_held { 1 } else { 2 }] {
            for name in env.names(plural) {
                let patch = json!({ "metadata": { "finalizers": null } });
                env.put(&format!("{plural}/{name}"), patch);
            }
        }
        // Unlike an API server, `put` does not finish the deletion.
        for name in &snapshots {
            env.delete(&format!("snapshots/{name}"));
        }
        assert!(env.names("snapshots").is_empty());

        env.start_operator().await;
        env.settle().await;
        env.advance("2m").await;
        assert_eq!(env.names("snapshots").len(), 2, "held: {is_held}");
        env.run("doctor")
            .await
            .assert_has("2 unmanaged backups (4.0 MiB)");
    }
}
