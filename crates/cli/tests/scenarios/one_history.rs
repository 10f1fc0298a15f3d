//! Checks that all commands see the same backups of a PVC, across renames, the recycle bin and clusters.

use serde_json::{Value, json};

use super::history::{files, offered, populate};
use super::renames::{back_up, browse, copy_policy, delete_policy, edit_policy, lose_pvc, protected, rename};
use super::{Output, TestEnv};

const MIB: u64 = 1 << 20;

/// The name of the Snapshot or DeletedSnapshot whose backup has this file.
fn backup_with(env: &TestEnv, file: &str) -> String {
    let mut ids = Vec::new();
    env.edit_backups(|backup| ids.extend(backup.files.contains_key(file).then(|| json!(backup.id))));
    let mut all = env
        .list("snapshots")
        .into_iter()
        .chain(env.list("deletedsnapshots"));
    let found = all.find(|object| {
        [
            &object["status"]["snapshot"]["kopiaSnapshotID"],
            &object["spec"]["snapshot"]["id"],
        ]
        .contains(&&ids[0])
    });
    found.unwrap()["metadata"]["name"].as_str().unwrap().to_owned()
}

/// The Snapshot that a command which reads files opens.
async fn opened(env: &TestEnv, line: &str) -> (Output, String) {
    for name in env.names("restores") {
        if name.starts_with("browse-") {
            env.delete(&format!("restores/{name}"));
        }
    }
    let output = env.run(&format!("{line} --timeout 30s")).await;
    let mut restores = env.list("restores").into_iter();
    let session = restores.find(|restore| restore["spec"]["target"]["browse"].is_object());
    let source = session.unwrap_or_default()["spec"]["source"].take();
    (
        output,
        source["snapshotRef"]["name"]
            .as_str()
            .unwrap_or_default()
            .to_owned(),
    )
}

/// Asserts that the commands which name the policy or the PVC all use the backup with this file, without a question.
async fn assert_all_use(env: &TestEnv, policy: &str, flags: &str, file: &str) {
    let expected = backup_with(env, file);
    for source in [policy, "pvc/data"] {
        assert_eq!(
            opened(env, &format!("cat {source} {file} {flags}")).await.1,
            expected
        );

        env.ok(&format!("restore {source} --to copy {flags}")).await;
        assert_eq!(files(env, "copy"), file);
        env.delete("persistentvolumeclaims/copy");

        env.set_files("data", &[("damaged", 2 * MIB)]);
        env.ok(&format!("rollback {source} --yes {flags}")).await;
        assert_eq!(files(env, "data"), file);
    }
}

/// The number of backups that `snapshots` lists, after asserting that `status` counts as many.
async fn count(env: &TestEnv, policy: &str) -> usize {
    let listed: Value = env
        .ok(&format!("snapshots {policy} -o json"))
        .await
        .stdout
        .parse()
        .unwrap();
    let status: Value = env.ok("status -o json").await.stdout.parse().unwrap();
    let rows = status["pvcs"].as_array().unwrap().iter();
    let counted: usize = rows.map(|row| row["backups"].as_array().unwrap().len()).sum();

    assert_eq!(listed["items"].as_array().unwrap().len(), counted);
    counted
}

/// Loses the cluster, and applies the policy and populators for these PVCs in a new one.
async fn rebuild_from_git(old: &TestEnv, flags: &str, pvcs: &[&str]) -> TestEnv {
    let spec = old.get("snapshotpolicies/wiki")["spec"].take();
    let env = old.replace_cluster().await;
    env.init(&format!("--existing {flags}")).await;
    edit_policy(&env, "wiki", spec).await;
    for pvc in pvcs {
        populate(&env, pvc).await;
    }
    env.advance("2m").await;
    env
}

#[tokio::test(start_paused = true)]
async fn rebuilt_cluster_lists_the_lost_clusters_backups_and_rolls_back_without_a_question() {
    let pvcs = ["data", "index"];
    let old = super::history::protected(&pvcs).await;
    let before = old.now();
    old.advance("1h").await;
    for pvc in pvcs {
        old.set_files(pvc, &[("v2", 1 << 30)]);
    }
    old.ok("backup wiki").await;

    let env = rebuild_from_git(&old, "--cluster", &pvcs).await;
    assert_eq!(count(&env, "wiki").await, 4);
    env.ok("snapshots wiki").await.assert_has("OtherCluster");

    env.ok(&format!("rollback wiki --at {before} --yes")).await;
    assert_eq!(pvcs.map(|pvc| files(&env, pvc)), ["v1"; 2]);
}

#[tokio::test(start_paused = true)]
async fn reverted_rename_uses_the_newest_data() {
    let env = protected().await;
    rename(&env, "wiki", "docs").await;
    back_up(&env, "docs", "v2").await;
    rename(&env, "docs", "wiki").await;

    assert_eq!(count(&env, "wiki").await, 2);
    env.ok("status").await.assert_has("2*");
    assert_all_use(&env, "wiki", "", "v2").await;
}

#[tokio::test(start_paused = true)]
async fn time_reaches_the_backups_from_before_a_rename() {
    let env = protected().await;
    let before = env.now();
    rename(&env, "wiki", "docs").await;
    back_up(&env, "docs", "v2").await;

    for name in ["docs", "wiki", "deployment/wiki", "pvc/data"] {
        let listed = env.ok(&format!("snapshots {name}")).await;
        let policies = listed
            .stdout
            .lines()
            .skip(1)
            .filter_map(|row| row.split_whitespace().nth(1));
        assert_eq!(policies.collect::<Vec<_>>(), ["wiki", "docs"], "{listed}");
    }
    let (output, _) = browse(&env, &format!("cat docs v1 --at {before}")).await;
    output.assert_has("from policy wiki");
    assert_all_use(&env, "docs", &format!("--at {before}"), "v1").await;
}

#[tokio::test(start_paused = true)]
async fn policy_that_continues_an_earlier_identity_uses_its_newest_backup() {
    let env = protected().await;
    rename(&env, "wiki", "docs").await;
    back_up(&env, "docs", "v2").await;
    edit_policy(&env, "docs", json!({ "identity": { "username": "wiki" } })).await;
    env.ok("approve snapshotpolicy/docs --yes").await;
    env.advance("10m").await;

    assert_all_use(&env, "docs", "", "v2").await;
}

#[tokio::test(start_paused = true)]
async fn name_of_a_policy_leaves_out_another_policy_that_still_backs_up_the_pvc() {
    let env = protected().await;
    copy_policy(&env, "wiki", "hourly").await;
    back_up(&env, "hourly", "v2").await;

    assert_eq!(count(&env, "wiki").await, 2);
    for (source, file) in [("wiki", "v1"), ("hourly", "v2"), ("pvc/data", "v2")] {
        env.ok(&format!("rollback {source} --yes")).await;
        assert_eq!(files(&env, "data"), file);
    }

    delete_policy(&env, "wiki").await;
    let refused = env.run("rollback wiki --yes").await;
    assert_eq!(refused.assert_has(&backup_with(&env, "v2")).code, 4);
}

#[tokio::test(start_paused = true)]
async fn rollback_asks_before_it_uses_a_backup_of_a_policy_with_other_files() {
    let env = protected().await;
    let before = env.now();
    rename(&env, "wiki", "docs").await;
    edit_policy(&env, "docs", json!({ "files": { "ignoreRules": ["/cache"] } })).await;
    back_up(&env, "docs", "v2").await;

    let refused = env.run(&format!("rollback docs --at {before} --yes")).await;
    assert_eq!(refused.assert_has("may exclude other files").code, 4);
    env.ok("rollback docs --yes").await;
}

/// Asserts that every command names the backup with the file `newer`, and that none overwrites or recovers without it.
async fn assert_doubt(env: &TestEnv, older: &str, newer: &str, label: &str) {
    let (output, snapshot) = opened(env, "cat wiki file").await;
    let name = backup_with(env, newer);
    assert_eq!(snapshot, backup_with(env, older));
    output.assert_has(&name);

    env.ok("restore wiki --to copy").await.assert_has(&name);
    assert_eq!(files(env, "copy"), older);

    let refused = env.run("rollback wiki --yes").await;
    assert_eq!(refused.code, 4, "{refused}");
    env.ok(offered(&refused, label)[0]).await;
    assert_eq!(files(env, "data"), newer);

    env.delete("persistentvolumeclaims/data");
    env.settle().await;
    let skipped = env.run("restore --all --yes").await;
    assert_eq!(skipped.assert_has("0 restored").code, 5);
    env.ok(offered(&skipped, label)[0]).await;
    assert_eq!(files(env, "data"), newer);
}

#[tokio::test(start_paused = true)]
async fn newest_backup_in_the_recycle_bin_is_a_doubt() {
    let env = protected().await;
    env.advance("1m").await;
    back_up(&env, "wiki", "v2").await;
    env.delete(&format!("snapshots/{}", backup_with(&env, "v2")));
    env.settle().await;

    assert_doubt(&env, "v1", "v2", "# the newer backup").await;
}

#[tokio::test(start_paused = true)]
async fn recovery_names_a_pvc_whose_only_backup_is_in_the_recycle_bin() {
    let env = super::history::protected(&["data", "index"]).await;
    let mut snapshots = env.names("snapshots").into_iter();
    let name = snapshots.find(|name| name.contains("index")).unwrap();
    env.delete(&format!("snapshots/{name}"));
    env.delete("persistentvolumeclaims/index");
    env.settle().await;

    let output = env.run("restore --all --yes").await;
    assert_eq!(output.assert_has("holdfast undelete").code, 5);
}

#[tokio::test(start_paused = true)]
async fn user_who_may_not_list_snapshots_is_asked_about_a_newer_backup() {
    let env = protected().await;
    rename(&env, "wiki", "docs").await;
    back_up(&env, "docs", "v2").await;
    rename(&env, "docs", "wiki").await;
    env.forbid("list", "snapshots");

    let refused = env.run("restore wiki --path v1 --at 0s --yes").await;
    assert_eq!(refused.assert_has("docs@shop").code, 4);
}

/// A new cluster that has backed up its trial copy. The old cluster then takes a final backup, which no scan has seen.
async fn migrating(flags: &str) -> TestEnv {
    let old = TestEnv::new().await;
    old.init(flags).await;
    old.add_application("shop", "wiki", &["data"]).await;
    old.set_files("data", &[("final", 2 * MIB)]);
    old.ok("protect deployment/wiki --keep latest=9").await;
    back_up(&old, "wiki", "v1").await;

    let env = rebuild_from_git(&old, flags, &["data"]).await;
    back_up(&env, "wiki", "trial").await;
    env.advance("1m").await;

    let now = env.now();
    env.edit_backups(|backup| {
        if backup.files.contains_key("final") {
            backup.id = format!("f{}", backup.id);
            backup.start = now;
        }
    });
    env
}

#[tokio::test(start_paused = true)]
async fn later_backup_of_another_cluster_is_found_and_is_a_doubt() {
    let env = migrating("").await;
    assert_doubt(&env, "trial", "final", "# the other cluster's backup").await;
}

#[tokio::test(start_paused = true)]
async fn final_backup_of_another_cluster_stays_a_doubt_until_it_is_restored() {
    let env = migrating("").await;
    env.advance("1m").await;
    back_up(&env, "wiki", "trial-2").await;

    let refused = env.run("rollback wiki --yes").await;
    assert_eq!(refused.code, 4, "{refused}");
    env.ok(offered(&refused, "# the other cluster's backup")[0]).await;
    back_up(&env, "wiki", "moved").await;
    env.ok("rollback wiki --yes").await;
    assert_eq!(files(&env, "data"), "moved");
}

#[tokio::test(start_paused = true)]
async fn rehearsal_is_no_doubt_a_week_after_its_last_backup() {
    for flags in ["", "--cluster"] {
        let live = TestEnv::new().await;
        live.init(flags).await;
        live.add_application("shop", "wiki", &["data"]).await;
        live.set_files("data", &[("v1", 2 * MIB)]);
        live.ok("protect deployment/wiki --keep latest=20").await;
        live.advance("1m").await;

        let rehearsal = rebuild_from_git(&live, flags, &["data"]).await;
        back_up(&rehearsal, "wiki", "rehearsal").await;
        rehearsal.stop_operator().await;
        live.receive_backups_of(&rehearsal);
        live.connection();
        live.start_operator().await;

        live.advance("10m").await;
        back_up(&live, "wiki", "v2").await;
        let repository = if flags.is_empty() {
            "repositories/nas"
        } else {
            "clusterrepositories/nas"
        };
        let annotations = json!({ holdfast_api::names::SCAN_REQUESTED_AT: live.now() });
        live.put(repository, json!({ "metadata": { "annotations": annotations } }));
        live.settle().await;
        let refused = live.run("rollback wiki --yes").await;
        assert_eq!(refused.assert_has("# the other cluster's backup").code, 4);

        live.advance("7d").await;
        back_up(&live, "wiki", "v3").await;
        if !flags.is_empty() {
            live.confine_to("shop");
        }
        live.ok("rollback wiki --yes").await;
        lose_pvc(&live).await;
        live.ok("restore --all --yes").await;
        assert_eq!(files(&live, "data"), "v3");
    }
}

#[tokio::test(start_paused = true)]
async fn user_who_cannot_request_a_scan_is_asked_while_another_cluster_may_write() {
    let env = migrating("--cluster").await;
    env.confine_to("shop");

    let refused = env.run("rollback wiki --yes").await;
    assert_eq!(refused.assert_has("another cluster has written").code, 4);
    env.ok(offered(&refused, "# the newest listed backup")[0]).await;
}

#[tokio::test(start_paused = true)]
async fn cluster_with_its_own_name_has_a_separate_history() {
    let old = protected().await;
    old.advance("1m").await;
    back_up(&old, "wiki", "west").await;
    old.edit_backups(|backup| {
        if backup.files.contains_key("west") {
            backup.source.hostname = "shop.west".to_owned();
        }
    });

    let env = rebuild_from_git(&old, "", &["data"]).await;
    assert_eq!(count(&env, "wiki").await, 1);
    assert_all_use(&env, "wiki", "", "v1").await;
}

#[tokio::test(start_paused = true)]
async fn backups_that_a_policy_does_not_adopt_are_listed_and_counted() {
    let env = protected().await;
    back_up(&env, "wiki", "v2").await;
    let mut spec = env.get("snapshotpolicies/wiki")["spec"].take();
    delete_policy(&env, "wiki").await;
    spec["adoption"] = json!("Ignore");
    edit_policy(&env, "wiki", spec).await;
    back_up(&env, "wiki", "v3").await;

    assert_eq!(count(&env, "wiki").await, 3);
}

#[tokio::test(start_paused = true)]
async fn printed_manifest_and_user_who_may_not_list_snapshots_name_the_policy() {
    let env = rebuild_from_git(&protected().await, "", &["data"]).await;
    let source = |pvc: &str| {
        let mut all = env.list("restores").into_iter();
        all.find(|restore| restore["spec"]["target"]["pvc"]["name"] == pvc)
            .unwrap()["spec"]["source"]
            .take()
    };

    env.ok("restore wiki --to named").await;
    assert_eq!(source("named")["snapshotRef"]["name"], backup_with(&env, "v1"));
    env.ok("restore wiki --to printed --dry-run -o yaml")
        .await
        .assert_has("fromPolicy");

    env.forbid("list", "snapshots");
    env.ok("restore wiki --to unlisted").await;
    assert_eq!(source("unlisted")["fromPolicy"]["name"], "wiki");
}

/// Plays four renames, deletions or backups, one for each digit of `seed` in base 3, and then compares the commands.
async fn check_generated_history(seed: usize) {
    let env = protected().await;
    let mut policy = "wiki";
    // The files of the backups, oldest first, and whether each backup is in the recycle bin.
    let mut backups = vec![("v1".to_owned(), false)];

    for position in 0..4 {
        env.advance("1m").await;
        let (newest, is_deleted) = backups.last_mut().unwrap();
        match seed / 3_usize.pow(position) % 3 {
            0 => {
                let other = if policy == "wiki" { "docs" } else { "wiki" };
                rename(&env, policy, other).await;
                policy = other;
            }
            1 if newest.ends_with(policy) && !*is_deleted => {
                env.delete(&format!("snapshots/{}", backup_with(&env, newest)));
                env.settle().await;
                *is_deleted = true;
            }
            _ => {
                let file = format!("{position}-{policy}");
                back_up(&env, policy, &file).await;
                backups.push((file, false));
            }
        }
    }

    let (expected_file, _) = backups.iter().rfind(|(_, is_deleted)| !is_deleted).unwrap();
    let (newest, is_in_doubt) = backups.last().unwrap();
    let [expected, newest] = [expected_file, newest].map(|file| backup_with(&env, file));
    for source in [policy, "pvc/data"] {
        let (output, snapshot) = opened(&env, &format!("ls {source}")).await;
        assert_eq!(snapshot, expected, "{seed}");
        assert_eq!(
            output.text.contains(&format!("ls deletedsnapshot/{newest}")),
            *is_in_doubt,
            "{seed}: {output}"
        );

        let output = env.run(&format!("rollback {source} --yes")).await;
        assert_eq!(output.code, if *is_in_doubt { 4 } else { 0 }, "{seed}: {output}");
    }

    lose_pvc(&env).await;
    let output = env.run("restore --all --yes").await;
    if *is_in_doubt {
        assert_eq!(output.assert_has(&expected).assert_has(&newest).code, 5, "{seed}");
    } else {
        assert_eq!(
            (output.code, &files(&env, "data")),
            (0, expected_file),
            "{seed}: {output}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn commands_agree_on_generated_histories() {
    for seed in (0..81).step_by(14) {
        check_generated_history(seed).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn commands_agree_on_all_short_histories() {
    for seed in 0..81 {
        check_generated_history(seed).await;
    }
}
