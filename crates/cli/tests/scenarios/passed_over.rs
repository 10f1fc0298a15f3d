//! Checks that a Restore with `fromPolicy` never passes over a newer backup in silence
//! (`docs/design/history.md#choosing-a-backup`).

use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass;
use serde_json::{Value, json};

use super::cleanup::wait;
use super::history::{create_pvc, files};
use super::published_health::shared;
use super::renames::{back_up, copy_policy, delete_policy, edit_policy, protected, rename};
use super::{Fault, Op, TestEnv};

const PVC: &str = "persistentvolumeclaims/data";
const POPULATOR: &str = "restores/fill";

/// Replaces PVC `data` with one that a volume populator fills from this policy.
async fn repopulate(env: &TestEnv, policy: &str) {
    for key in ["deployments/wiki", PVC] {
        if !env.get(key).is_null() {
            env.delete(key);
        }
    }
    env.settle().await;

    let spec = json!({ "source": { "fromPolicy": { "name": policy } }, "target": { "populator": {} } });
    env.put(POPULATOR, json!({ "spec": spec }));
    let source = json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": "fill" });
    create_pvc(env, "data", json!({ "dataSourceRef": source }));
    env.settle().await;
}

fn ready(env: &TestEnv, restore: &str) -> Value {
    let conditions = env.get(restore)["status"]["conditions"].take();
    let mut conditions = conditions.as_array().unwrap().iter();
    conditions.find(|found| found["type"] == "Ready").unwrap().clone()
}

/// Asserts that the populator waits with this reason, and that its message has this text.
#[track_caller]
fn assert_waits(env: &TestEnv, reason: &str, text: &str) {
    let ready = ready(env, POPULATOR);
    assert_eq!(env.get(PVC)["status"]["phase"], "Pending", "{ready}");
    assert_eq!(ready["reason"], reason, "{ready}");
    assert!(ready["message"].as_str().unwrap().contains(text), "{ready}");
}

async fn approve(env: &TestEnv) {
    env.ok("approve restore/fill --yes").await.assert_has("Approved");
    env.settle().await;
}

/// The annotation value with which the text says to restore a Snapshot.
#[track_caller]
pub fn offered_choice(text: &str) -> String {
    let mut quoted = text.split('"');
    let value = quoted.find(|value| value.starts_with("snapshot:"));
    value.unwrap_or_else(|| panic!("no choice in: {text}")).to_owned()
}

/// The choice that a waiting Restore offers. Its message must advise nothing that starts pruning.
#[track_caller]
fn choice_of(env: &TestEnv, restore: &str) -> String {
    let message = ready(env, restore)["message"].take();
    let message = message.as_str().unwrap();
    assert!(
        !message.contains("spec.identity") && !message.contains("replaces-clusters"),
        "{message}"
    );
    offered_choice(message)
}

pub async fn annotate(env: &TestEnv, restore: &str, value: &str) {
    let annotations = json!({ names::ALLOW_SKIPPED_BACKUPS: value });
    env.put(restore, json!({ "metadata": { "annotations": annotations } }));
    env.settle().await;
}

/// Moves the newest backup to the recycle bin.
async fn delete_newest(env: &TestEnv) {
    let mut all = env.list("snapshots");
    all.sort_by_key(|snapshot| snapshot["status"]["timing"]["startTime"].to_string());
    let name = all.pop().unwrap()["metadata"]["name"].take();
    env.delete(&format!("snapshots/{}", name.as_str().unwrap()));
    env.settle().await;
}

/// Policy `wiki` has the backup `v1`. While it was named `docs`, it took the backup `v2`.
async fn reverted_rename() -> TestEnv {
    let env = protected().await;
    rename(&env, "wiki", "docs").await;
    back_up(&env, "docs", "v2").await;
    rename(&env, "docs", "wiki").await;
    env
}

/// A cluster that has backed up its `trial` copy, after which the old cluster has taken the backup `final`.
async fn migration() -> TestEnv {
    let old = protected().await;
    let policy = old.get("snapshotpolicies/wiki")["spec"].take();
    let new = old.replace_cluster().await;
    new.init("--existing").await;
    new.put("snapshotpolicies/wiki", json!({ "spec": policy }));
    repopulate(&new, "wiki").await;
    back_up(&new, "wiki", "trial").await;

    old.start_operator().await;
    back_up(&old, "wiki", "final").await;
    old.stop_operator().await;
    new.receive_backups_of(&old);
    new.connection();
    new
}

#[tokio::test(start_paused = true)]
async fn populator_waits_after_a_reverted_rename_until_a_user_chooses_either_backup() {
    for file in ["v1", "v2"] {
        let env = reverted_rename().await;
        repopulate(&env, "wiki").await;
        assert_waits(&env, "IdentityMismatch", "docs@shop");

        if file == "v1" {
            approve(&env).await;
        } else {
            annotate(&env, POPULATOR, &choice_of(&env, POPULATOR)).await;
        }
        assert_eq!(files(&env, "data"), file);
    }
}

#[tokio::test(start_paused = true)]
async fn approval_during_a_repeated_lookup_takes_effect() {
    let env = reverted_rename().await;
    repopulate(&env, "wiki").await;
    env.set_fault(Op::Lookup, Fault::Stall);
    env.advance("10m").await;
    assert!(env.get(POPULATOR)["status"]["approvalToken"].is_null());

    tokio::join!(approve(&env), async {
        tokio::time::sleep(std::time::Duration::from_secs(20)).await;
        env.clear_faults();
    });
    assert_eq!(files(&env, "data"), "v1");
    env.ok("approve restore/fill --yes")
        .await
        .assert_has("nothing to approve");
}

#[tokio::test(start_paused = true)]
async fn approval_fails_if_the_restore_may_still_ask_for_one() {
    let env = protected().await;
    let spec = json!({ "source": { "fromPolicy": { "name": "wiki" } }, "target": { "populator": {} } });
    env.put(POPULATOR, json!({ "spec": spec }));
    let output = env.run("approve restore/fill --yes").await;
    assert_eq!(output.assert_has("nothing was approved").code, 1);
}

#[tokio::test(start_paused = true)]
async fn choosing_the_newer_backup_prunes_nothing_and_covers_no_later_pvc() {
    let env = protected().await;
    copy_policy(&env, "wiki", "archive").await;
    edit_policy(&env, "wiki", json!({ "retention": { "keepLatest": 2 } })).await;
    for file in ["a1", "a2", "a3", "a4"] {
        back_up(&env, "archive", file).await;
    }
    delete_policy(&env, "archive").await;
    let snapshots = env.names("snapshots");

    repopulate(&env, "wiki").await;
    let report = env.run("doctor").await;
    let choice = choice_of(&env, POPULATOR);
    report.assert_has(&choice);
    annotate(&env, POPULATOR, &choice).await;
    wait(&env).await;
    assert_eq!(files(&env, "data"), "a4");
    assert_eq!(env.names("snapshots"), snapshots);

    // The manifest is applied again, and the annotation stays.
    repopulate(&env, "wiki").await;
    assert_waits(&env, "IdentityMismatch", "archive@shop");

    annotate(&env, POPULATOR, "true").await;
    assert_eq!(files(&env, "data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn restore_into_a_new_pvc_takes_the_chosen_backup() {
    let env = reverted_rename().await;
    let source = json!({ "fromPolicy": { "name": "wiki" } });
    let spec = json!({ "source": source, "target": { "pvc": { "name": "copy" } } });
    env.put("restores/copy", json!({ "spec": spec }));
    env.settle().await;

    annotate(&env, "restores/copy", &choice_of(&env, "restores/copy")).await;
    assert_eq!(files(&env, "copy"), "v2");
}

#[tokio::test(start_paused = true)]
async fn choice_reaches_no_other_tenants_backup_and_leaves_no_volume_empty() {
    let env = shared(&["bank", "shop"]).await;
    rename(&env, "wiki", "docs").await;
    repopulate(&env, "docs").await;
    let offered = choice_of(&env, POPULATOR);
    let (_, uid) = offered.rsplit_once(':').unwrap();

    let mut all = env.list("snapshots").into_iter();
    let of_bank = all.find(|found| found["metadata"]["namespace"] == "bank");
    let name = of_bank.unwrap()["metadata"]["name"].take();
    let name = name.as_str().unwrap();
    annotate(&env, POPULATOR, &format!("snapshot:{name}:{uid}")).await;
    assert_waits(&env, "SnapshotNotFound", &format!("shop/{name} does not exist"));
    annotate(&env, POPULATOR, &format!("snapshot:bank/{name}:{uid}")).await;
    env.advance("10m").await;
    assert_waits(&env, "IdentityMismatch", "wiki@shop");

    annotate(&env, POPULATOR, &offered).await;
    assert_eq!(files(&env, "data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn approval_of_another_identity_says_what_retention_then_prunes() {
    let env = reverted_rename().await;
    edit_policy(&env, "wiki", json!({ "identity": { "username": "docs" } })).await;

    let output = env.answer("approve snapshotpolicy/wiki", &["yes"]).await;
    output.assert_has("prune any backup that already has the new identity");
}

#[tokio::test(start_paused = true)]
async fn populator_takes_the_newest_backup_of_its_policy_under_an_earlier_identity() {
    let env = protected().await;
    rename(&env, "wiki", "docs").await;
    back_up(&env, "docs", "v2").await;
    edit_policy(&env, "docs", json!({ "identity": { "username": "wiki" } })).await;
    env.ok("approve snapshotpolicy/docs --yes").await;
    env.advance("10m").await;

    repopulate(&env, "docs").await;
    assert_eq!(files(&env, "data"), "v2");
}

#[tokio::test(start_paused = true)]
async fn newer_backup_of_another_live_policy_delays_no_populator() {
    let env = protected().await;
    copy_policy(&env, "wiki", "hourly").await;
    back_up(&env, "hourly", "v2").await;

    repopulate(&env, "wiki").await;
    assert_eq!(files(&env, "data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn volume_that_was_emptied_during_a_rename_has_shrunk() {
    let env = protected().await;
    env.set_files("data", &[("left", 6)]);
    rename(&env, "wiki", "docs").await;

    // The size rule looks back ten backups, and the loss must outlast them.
    for _ in 0..12 {
        env.ok("backup docs").await;
        assert!(env.findings("").await.contains(&"Error SourceShrank".to_owned()));
    }

    env.delete("deployments/wiki");
    env.delete(PVC);
    env.settle().await;
    let output = env.run("restore --all --yes").await;
    assert!(output.code != 0 && env.get(PVC).is_null(), "{output}");
}

#[tokio::test(start_paused = true)]
async fn populator_waits_while_the_newest_backup_is_in_the_recycle_bin() {
    let env = protected().await;
    let mut schedule = env.get("snapshotschedules/wiki")["spec"].take();
    schedule["deletion"] = json!({ "onScheduleDelete": "Delete" });
    env.put("snapshotschedules/wiki", json!({ "spec": schedule }));
    env.set_files("data", &[("v2", 2 << 20)]);
    env.advance("1d").await;

    let policy = env.get("snapshotpolicies/wiki")["spec"].take();
    env.delete("snapshotschedules/wiki");
    env.settle().await;
    env.delete("snapshotpolicies/wiki");
    env.settle().await;
    env.put("snapshotpolicies/wiki", json!({ "spec": policy }));
    repopulate(&env, "wiki").await;
    env.advance("2m").await;
    assert_waits(&env, "SnapshotsInBin", &env.names("deletedsnapshots")[0]);

    let report = env.run("doctor").await;
    env.ok(&report.command("undelete")).await;
    env.settle().await;
    assert_eq!(files(&env, "data"), "v2");
}

#[tokio::test(start_paused = true)]
async fn populator_waits_for_a_later_backup_of_another_cluster_that_no_scan_has_listed() {
    for file in ["trial", "final"] {
        let env = migration().await;
        let old = env.get("repositories/nas")["status"]["catalog"]["otherClusters"][0].take();
        repopulate(&env, "wiki").await;
        assert_waits(&env, "IdentityMismatch", old.as_str().unwrap());

        if file == "trial" {
            approve(&env).await;
        } else {
            env.advance("3m").await;
            annotate(&env, POPULATOR, &choice_of(&env, POPULATOR)).await;
        }
        assert_eq!(files(&env, "data"), file);
    }
}

#[tokio::test(start_paused = true)]
async fn health_and_restores_count_a_replaced_clusters_backup_that_no_policy_adopts() {
    let env = migration().await;
    edit_policy(&env, "wiki", json!({ "adoption": "Ignore" })).await;
    let old = env.get("repositories/nas")["status"]["catalog"]["otherClusters"][0].take();
    let last_good = || {
        let health = env.get("snapshotpolicies/wiki")["status"]["health"].take();
        health["pvcs"][0]["lastGoodBackup"]["startTime"].clone()
    };
    let of_trial = last_good();

    for (replaced, file) in [(old, "final"), (Value::Null, "trial")] {
        let annotations = json!({ names::REPLACES_CLUSTERS: replaced });
        env.put(
            "repositories/nas",
            json!({ "metadata": { "annotations": annotations } }),
        );
        wait(&env).await;
        assert_eq!(last_good() == of_trial, file == "trial");

        env.ok(&format!("restore wiki --to {file}")).await;
        assert_eq!(files(&env, file), file);
        let source = json!({ "fromPolicy": { "name": "wiki", "asOf": env.now() } });
        let target = json!({ "pvc": { "name": format!("{file}-2") } });
        env.put(
            &format!("restores/{file}-2"),
            json!({ "spec": { "source": source, "target": target } }),
        );
        env.settle().await;
        assert_eq!(files(&env, &format!("{file}-2")), file);
    }
}

#[tokio::test(start_paused = true)]
async fn doctor_reports_a_second_cluster_that_still_backs_up_under_the_same_identity() {
    let env = migration().await;
    let warning = "Warning OtherClustersFound".to_owned();
    assert!(env.findings("").await.contains(&warning));

    // The other cluster's next backup would delay a recovery again, so the warning lasts for a week.
    back_up(&env, "wiki", "later").await;
    assert!(env.findings("").await.contains(&warning));
    env.advance("8d").await;
    assert!(!env.findings("").await.contains(&warning));
}

#[tokio::test(start_paused = true)]
async fn approval_covers_no_later_backup_and_permits_no_empty_volume() {
    let env = reverted_rename().await;
    repopulate(&env, "wiki").await;
    approve(&env).await;

    back_up(&env, "wiki", "v3").await;
    delete_newest(&env).await;
    repopulate(&env, "wiki").await;
    assert_waits(&env, "SnapshotsInBin", "older backup");

    let snapshots = env.list("snapshots");
    let last = snapshots
        .iter()
        .find(|snapshot| snapshot["spec"]["policyRef"].is_object());
    env.delete(&format!(
        "snapshots/{}",
        last.unwrap()["metadata"]["name"].as_str().unwrap()
    ));
    env.settle().await;
    assert_waits(&env, "SnapshotsInBin", "without data");
}

#[tokio::test(start_paused = true)]
async fn approval_of_an_empty_volume_does_not_cover_the_next_pvc() {
    let env = protected().await;
    rename(&env, "wiki", "docs").await;
    repopulate(&env, "docs").await;
    approve(&env).await;
    assert_eq!(files(&env, "data"), "");

    repopulate(&env, "docs").await;
    assert_waits(&env, "IdentityMismatch", "wiki@shop");
}

#[tokio::test(start_paused = true)]
async fn populator_waits_for_a_pending_scan_but_not_for_a_failing_one() {
    let env = protected().await;
    env.set_fault(Op::List, Fault::Stall);
    let policy = env.get("snapshotpolicies/wiki")["spec"].take();
    env.delete("snapshotpolicies/wiki");
    env.settle().await;
    env.put("snapshotpolicies/wiki", json!({ "spec": policy }));
    repopulate(&env, "wiki").await;
    assert_waits(&env, "RepositoryNotReady", "being listed");

    env.clear_faults();
    env.set_fault(Op::List, Fault::Fail(FailureClass::OperationFailed, "unreadable"));
    env.advance("2m").await;
    assert_eq!(files(&env, "data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn restore_with_a_time_or_an_offset_continues_and_names_the_newer_backup() {
    let env = protected().await;
    back_up(&env, "wiki", "v2").await;
    rename(&env, "wiki", "docs").await;
    back_up(&env, "docs", "v3").await;
    copy_policy(&env, "docs", "wiki").await;
    delete_policy(&env, "docs").await;

    for (name, mut source, file) in [
        ("by-time", json!({ "asOf": env.now() }), "v2"),
        ("by-offset", json!({ "offset": 1 }), "v1"),
    ] {
        source["name"] = json!("wiki");
        let key = format!("restores/{name}");
        let spec = json!({ "source": { "fromPolicy": source }, "target": { "pvc": { "name": name } } });
        env.put(&key, json!({ "spec": spec }));
        env.settle().await;

        assert_eq!(files(&env, name), file);
        assert!(ready(&env, &key).to_string().contains("docs@shop"), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn populator_waits_for_the_binned_backups_of_a_deleted_namespace() {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "onNamespaceDelete": "Delete" } }),
    );
    env.set_files("data", &[("v1", 2 << 20)]);
    env.ok("protect deployment/wiki --keep latest=9").await;
    env.settle().await;
    back_up(&env, "wiki", "v2").await;

    let policy = env.get("snapshotpolicies/wiki")["spec"].take();
    env.delete("namespaces/shop");
    wait(&env).await;
    env.add_namespace("shop");
    env.put("snapshotpolicies/wiki", json!({ "spec": policy }));
    repopulate(&env, "wiki").await;
    env.advance("2m").await;
    assert_waits(&env, "SnapshotsInBin", names::OPERATOR_NAMESPACE);

    let message = ready(&env, POPULATOR)["message"].take();
    let undelete = message.as_str().unwrap().split('`').nth(1).unwrap();
    env.ok(undelete).await;
    wait(&env).await;
    assert_eq!(files(&env, "data"), "v2");
}

#[tokio::test(start_paused = true)]
async fn approval_covers_no_backup_that_only_the_lookup_finds() {
    let env = migration().await;
    back_up(&env, "wiki", "deleted").await;
    delete_newest(&env).await;
    env.advance("1m").await;

    let now = env.now();
    env.edit_backups(|backup| {
        if backup.files.contains_key("final") {
            backup.start = now;
        }
    });
    env.advance("1m").await;
    repopulate(&env, "wiki").await;
    assert_waits(&env, "SnapshotsInBin", "older backup");

    approve(&env).await;
    assert_waits(&env, "IdentityMismatch", "took a backup as wiki@shop");
}

#[tokio::test(start_paused = true)]
async fn approval_covers_no_other_pvc_of_the_populator() {
    let env = protected().await;
    rename(&env, "wiki", "docs").await;
    repopulate(&env, "docs").await;
    let source = env.get(PVC)["spec"]["dataSourceRef"].take();
    create_pvc(&env, "second", json!({ "dataSourceRef": source }));
    env.settle().await;

    approve(&env).await;
    assert_eq!(files(&env, "data"), "");
    assert_eq!(
        env.get("persistentvolumeclaims/second")["status"]["phase"],
        "Pending"
    );
    assert_eq!(ready(&env, POPULATOR)["reason"], "IdentityMismatch");
}

#[tokio::test(start_paused = true)]
async fn later_backup_of_another_tool_hides_no_binned_backup() {
    let env = protected().await;
    back_up(&env, "wiki", "tool").await;
    back_up(&env, "wiki", "v2").await;
    delete_newest(&env).await;
    env.advance("1m").await;

    let now = env.now();
    env.edit_backups(|backup| {
        if backup.files.contains_key("tool") {
            backup.id = format!("f{}", backup.id);
            backup.start = now;
            backup.cluster = None;
            backup.snapshot_uid = None;
            backup.tags.clear();
        }
    });
    let annotations = json!({ names::SCAN_REQUESTED_AT: now });
    env.put(
        "repositories/nas",
        json!({ "metadata": { "annotations": annotations } }),
    );
    wait(&env).await;

    repopulate(&env, "wiki").await;
    assert_waits(&env, "SnapshotsInBin", "older backup");
}
