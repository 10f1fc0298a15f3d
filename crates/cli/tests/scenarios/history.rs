//! Tests which backup the commands and populators choose after a PVC was re-created.

use serde_json::{Value, json};

use super::{Fault, Op, Output, TestEnv};

pub const RECOVER: &str = "restore --all --yes --original-gone";
pub const EARLIER: &str = "# the earlier data";
pub const NEWER: &str = "# the newer data";
const DATA: &str = "persistentvolumeclaims/data";

/// The names of the PVC's files.
pub fn files(env: &TestEnv, pvc: &str) -> String {
    env.files(pvc).into_keys().collect()
}

/// The printed commands that have this comment.
pub fn offered<'a>(output: &'a Output, comment: &str) -> Vec<&'a str> {
    output
        .text
        .lines()
        .filter(|line| line.contains(comment))
        .collect()
}

/// Creates a PVC whose spec has these additional fields.
pub fn create_pvc(env: &TestEnv, pvc: &str, mut spec: Value) {
    spec["accessModes"] = json!(["ReadWriteOnce"]);
    spec["resources"] = json!({ "requests": { "storage": "10Gi" } });
    env.put(&format!("persistentvolumeclaims/{pvc}"), json!({ "spec": spec }));
}

/// Creates a PVC that a volume populator fills from policy `wiki`.
pub async fn populate(env: &TestEnv, pvc: &str) {
    let name = format!("{pvc}-{}", env.now().as_second());
    let source = json!({ "fromPolicy": { "name": "wiki", "sourcePath": format!("/pvc/{pvc}") } });
    let spec = json!({ "source": source, "target": { "populator": {} } });
    env.put(&format!("restores/{name}"), json!({ "spec": spec }));
    let reference = json!({ "apiGroup": holdfast_api::names::GROUP, "kind": "Restore", "name": name });
    create_pvc(env, pvc, json!({ "dataSourceRef": reference }));
    env.settle().await;
}

/// Lets the newest Restore, which must be waiting, take the newest backup.
async fn approve_populator(env: &TestEnv) {
    let name = env.list("restores").pop().unwrap()["metadata"]["name"].take();
    let line = format!("approve restore/{} --yes", name.as_str().unwrap());
    env.ok(&line).await.assert_has("Approved");
    env.settle().await;
}

/// Whether a backup with this file has a Snapshot, and so was not pruned.
pub fn has_snapshot_with(env: &TestEnv, file: &str) -> bool {
    let mut ids = Vec::new();
    env.edit_backups(|backup| ids.extend(backup.files.contains_key(file).then(|| json!(backup.id))));
    env.list("snapshots").iter().any(|snapshot| {
        ids.contains(&snapshot["status"]["snapshot"]["kopiaSnapshotID"])
            && snapshot["metadata"]["deletionTimestamp"].is_null()
    })
}

/// Re-creates the PVC with initial data that is nearly as large as the lost data.
async fn reinstall(env: &TestEnv, pvc: &str) {
    env.delete(&format!("persistentvolumeclaims/{pvc}"));
    env.settle().await;
    create_pvc(env, pvc, json!({}));
    env.set_files(pvc, &[("fresh", 700 << 20)]);
    env.settle().await;
}

/// A cluster in which policy `wiki` keeps three backups of each PVC in a ClusterRepository, and has taken one.
pub async fn protected(pvcs: &[&str]) -> TestEnv {
    let env = TestEnv::unprotected(&["shop"], pvcs).await;
    env.ok("protect deployment/wiki --keep latest=3").await;
    env.settle().await;
    env
}

/// Like [`protected`], after PVC `data` was re-created and backed up again.
pub async fn reinstalled(pvcs: &[&str]) -> TestEnv {
    let env = protected(pvcs).await;
    reinstall(&env, "data").await;
    env.ok("backup wiki").await;
    env.take_steps();
    env
}

async fn assert_loss_outlasts_retention(env: &TestEnv) {
    for _ in 0..4 {
        env.advance("10d").await;
        env.ok("backup wiki").await;
    }
    env.settle().await;
    env.run("doctor").await.assert_has("PvcRecreated");
    assert!(has_snapshot_with(env, "v1"), "the earlier data was pruned");
}

#[tokio::test(start_paused = true)]
async fn protecting_a_reinstalled_application_brings_back_its_settings_and_names_the_loss() {
    let env = protected(&["data"]).await;
    let retention = env.get("snapshotpolicies/wiki")["spec"]["retention"].take();
    env.delete("snapshotschedules/wiki");
    env.delete("snapshotpolicies/wiki");
    reinstall(&env, "data").await;
    env.ok("protect deployment/wiki --yes")
        .await
        .assert_has("PVC data was re-created");
    assert_eq!(env.get("snapshotpolicies/wiki")["spec"]["retention"], retention);
}

#[tokio::test(start_paused = true)]
async fn command_that_would_overwrite_with_the_newer_data_offers_both_backups_before_any_job() {
    let env = reinstalled(&["data"]).await;
    for line in [
        "rollback wiki",
        "rollback pvc/data",
        "rollback deployment/wiki --at 0s",
        "restore wiki --path v1",
    ] {
        let output = env.run(&format!("{line} --yes")).await;
        assert_eq!((output.code, env.take_steps().as_str()), (4, ""), "{output}");
        output.assert_has(EARLIER).assert_has(NEWER);
    }
    let copy = env.ok("restore wiki --to copy").await;
    env.ok(&offered(&copy, EARLIER)[0].replace("copy", "earlier"))
        .await;
    assert_eq!([files(&env, "copy"), files(&env, "earlier")], ["fresh", "v1"]);

    let asked = env.answer("rollback wiki", &["yes", "1", "yes"]).await;
    assert_eq!(files(&env, "data"), "v1");
    env.ok("doctor").await;
    // The newest backup still has the data that the user has just given up.
    env.ok("rollback wiki --yes").await;
    assert_eq!(files(&env, "data"), "v1");
    insta::assert_snapshot!(format!("{copy}\n{asked}"));
}

#[tokio::test(start_paused = true)]
async fn restore_of_the_newer_data_leaves_the_loss_open() {
    let env = reinstalled(&["data"]).await;
    env.delete(DATA);
    env.ok("restore wiki").await.assert_has(EARLIER);
    assert_eq!(files(&env, "data"), "fresh");
    assert_loss_outlasts_retention(&env).await;
}

#[tokio::test(start_paused = true)]
async fn approved_populator_takes_the_newer_data_and_leaves_the_loss_open_unless_it_is_accepted() {
    for is_accepted in [false, true] {
        let env = reinstalled(&["data"]).await;
        if is_accepted {
            env.ok("accept pvc/data").await;
            env.settle().await;
        }
        env.delete(DATA);
        populate(&env, "data").await;
        if !is_accepted {
            approve_populator(&env).await;
        }
        assert_eq!(files(&env, "data"), "fresh");
        let conditions = env.list("restores")[0]["status"]["conditions"].to_string();
        assert_eq!(
            conditions.contains("has earlier data"),
            !is_accepted,
            "{conditions}"
        );
        if is_accepted {
            env.ok("doctor").await;
        } else {
            assert_loss_outlasts_retention(&env).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn command_that_only_reads_names_the_earlier_backup() {
    let env = reinstalled(&["data"]).await;
    let earlier = format!("snapshot/{}", env.names("snapshots")[0]);
    for line in ["ls wiki --timeout 5s", "restore wiki --to copy --dry-run"] {
        env.run(line).await.assert_has(&earlier);
    }
    let list = env.ok("snapshots").await;
    let marked = offered(&list, "EarlierData");
    assert!(
        marked.len() == 1 && marked[0].starts_with(&env.names("snapshots")[0]),
        "{list}"
    );
}

/// A cluster whose namespace was re-created and backed up, and whose scans stall.
async fn redeployed_before_the_scan() -> TestEnv {
    let env = protected(&["data"]).await;
    let spec = env.get("snapshotpolicies/wiki")["spec"].take();
    env.set_fault(Op::List, Fault::Stall);
    env.delete("namespaces/shop");
    env.settle().await;
    env.add_application("shop", "wiki", &["data"]).await;
    env.set_files("data", &[("fresh", 700 << 20)]);
    env.put("snapshotpolicies/wiki", json!({ "spec": spec }));
    env.ok("backup wiki").await;
    env
}

#[tokio::test(start_paused = true)]
async fn command_that_writes_waits_for_the_scan_that_reveals_a_loss() {
    for (line, code) in [("restore wiki --to copy", 0), ("rollback pvc/data --yes", 4)] {
        let env = redeployed_before_the_scan().await;
        let (output, ()) = tokio::join!(env.run(line), async {
            tokio::time::sleep(std::time::Duration::from_secs(30)).await;
            env.clear_faults();
        });
        assert_eq!(output.assert_has(EARLIER).code, code);
    }
}

#[tokio::test(start_paused = true)]
async fn no_backup_is_chosen_if_the_state_of_the_list_cannot_be_read() {
    let env = redeployed_before_the_scan().await;
    env.fail_requests("repositories");
    let output = env.run("restore wiki --to copy").await;
    assert_eq!(output.assert_has("injected error").code, 1);
    assert_eq!(env.get("persistentvolumeclaims/copy"), Value::Null);
}

#[tokio::test(start_paused = true)]
async fn backup_that_precedes_the_scan_does_not_replace_the_earlier_data() {
    let env = redeployed_before_the_scan().await;
    env.ok("restore wiki --to copy")
        .await
        .assert_has("has not listed all backups");
    let output = env.run("rollback pvc/data --yes").await;
    assert_eq!(output.assert_has("has not listed all backups").code, 4);
    env.ok(offered(&output, "# the newest listed backup")[0]).await;
    env.delete("namespaces/shop");
    env.clear_faults();
    env.advance("2m").await;

    let output = env.run(RECOVER).await;
    assert_eq!(output.assert_has(EARLIER).code, 5, "{output}");
    env.ok(offered(&output, NEWER)[0]).await;
    // The PVC is protected again, although the user has not decided about the earlier data.
    env.run(RECOVER).await;
    assert_eq!(files(&env, "data"), "fresh");
    assert_loss_outlasts_retention(&env).await;
}

#[tokio::test(start_paused = true)]
async fn loss_that_no_snapshot_shows_is_found_in_the_repository() {
    let env = redeployed_before_the_scan().await;
    let spec = env.get("snapshotpolicies/wiki")["spec"].take();
    env.delete("namespaces/shop");
    env.settle().await;
    env.add_namespace("shop");
    env.put("snapshotpolicies/wiki", json!({ "spec": spec }));
    let output = env.ok("restore wiki").await;
    for (comment, file) in [(EARLIER, "v1"), (NEWER, "fresh")] {
        let flag = offered(&output, comment)[0].replace(comment, "");
        env.ok(&format!("restore wiki --to {file} {}", flag.trim())).await;
        assert_eq!(files(&env, file), file);
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_restores_the_other_applications_and_asks_once_for_the_pvcs_of_a_run() {
    let env = protected(&["data", "index"]).await;
    reinstall(&env, "data").await;
    env.set_files("index", &[("v2", 1 << 30)]);
    env.ok("backup wiki").await;
    env.add_application("shop", "blog", &["posts"]).await;
    env.ok("protect deployment/blog").await;
    env.delete("namespaces/shop");
    env.advance("2m").await;

    let output = env.run(RECOVER).await;
    assert_eq!(
        (output.code, env.names("persistentvolumeclaims")),
        (5, vec!["posts".to_owned()]),
        "{output}"
    );
    let asked = env.answer("restore --all --original-gone", &["1", "yes"]).await;
    assert_eq!([files(&env, "data"), files(&env, "index")], ["v1", "v1"]);
    env.ok("doctor").await;
    insta::assert_snapshot!(format!("{output}\n{asked}"));

    // Only one PVC has given up its newer data, and the other stays in the same run.
    env.advance("5m").await;
    env.ok("rollback wiki --yes").await;
    assert_eq!([files(&env, "data"), files(&env, "index")], ["v1", "v1"]);

    // No backup has followed, so the loss is open again, and the first populator waits. The second joins its run.
    env.delete(DATA);
    populate(&env, "data").await;
    approve_populator(&env).await;
    env.delete("persistentvolumeclaims/index");
    populate(&env, "index").await;
    assert_eq!([files(&env, "data"), files(&env, "index")], ["fresh", "v2"]);
    env.run("doctor").await.assert_has("PvcRecreated");
}

#[tokio::test(start_paused = true)]
async fn recovery_overwrites_from_the_run_before_an_interrupted_one() {
    let pvcs = ["app", "db"];
    let env = protected(&pvcs).await;
    env.set_files("app", &[("v2", 1 << 30)]);
    env.ok("backup pvc/app").await;
    for pvc in pvcs {
        reinstall(&env, pvc).await;
    }
    env.ok("backup wiki").await;
    env.ok(&format!("{RECOVER} --overwrite-pvc app,db"))
        .await
        .assert_has("from a run that lacks other PVCs");
    assert_eq!(pvcs.map(|pvc| files(&env, pvc)), ["v1", "v1"]);
}

/// Deletes PVC `data`, and binds a new one to its retained volume. `is_new_pv` also re-creates the PV, as a static one.
async fn rebind(env: &TestEnv, is_new_pv: bool) {
    let name = env.get(DATA)["spec"]["volumeName"].take();
    let volume = format!("persistentvolumes/{}", name.as_str().unwrap());
    env.put(
        &volume,
        json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } }),
    );
    let mut spec = env.get(&volume)["spec"].take();
    env.delete(DATA);
    if is_new_pv {
        env.delete(&volume);
    }
    env.settle().await;
    create_pvc(env, "data", json!({ "volumeName": name }));
    spec["claimRef"]["uid"] = env.get(DATA)["metadata"]["uid"].take();
    env.put(&volume, json!({ "spec": spec }));
    env.settle().await;
}

#[tokio::test(start_paused = true)]
async fn same_volume_under_a_new_pvc_has_lost_nothing() {
    let env = protected(&["data"]).await;
    rebind(&env, false).await;
    env.ok(RECOVER).await.assert_has("1 already present");
    env.ok("backup wiki").await;
    env.ok("doctor").await.assert_has("No problems found");
    env.ok("rollback wiki --yes").await;
}

#[tokio::test(start_paused = true)]
async fn recreated_static_volume_is_compared_before_a_rollback() {
    let env = protected(&["data"]).await;
    rebind(&env, true).await;
    env.ok("backup wiki").await;
    for line in ["doctor", "rollback wiki --yes", RECOVER] {
        let output = env.run(line).await;
        let (before, _) = output
            .assert_has("holdfast diff")
            .text
            .split_once("holdfast diff")
            .unwrap();
        assert!(
            !before.contains("holdfast rollback") && !before.contains("--overwrite-pvc"),
            "{output}"
        );
    }

    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "execution": { "mode": "Central" }, "credentialProjection": null } }),
    );
    let output = env.run("restore wiki --to copy --dry-run").await;
    assert!(
        !output.assert_has(EARLIER).text.contains("holdfast diff"),
        "{output}"
    );
}

#[tokio::test(start_paused = true)]
async fn recovery_overwrites_exactly_the_named_pvc() {
    let pvcs = ["app", "db"];
    let env = protected(&pvcs).await;
    for pvc in pvcs {
        reinstall(&env, pvc).await;
    }
    let refused = env.run("restore --all --yes --overwrite-pvc app").await;
    env.run(&refused.command("restore --all")).await;
    assert_eq!(pvcs.map(|pvc| files(&env, pvc)), ["v1", "fresh"]);

    env.ok("accept pvc/db --yes").await;
    env.ok("backup wiki").await;
    let line = format!("{RECOVER} --overwrite-pvc db");
    env.ok(&line).await;
    assert_eq!(files(&env, "db"), "v1");
    env.ok(&line).await.assert_has("0 restored, 2 already present");
}

#[tokio::test(start_paused = true)]
async fn run_is_judged_by_the_pvcs_that_the_policy_had_then() {
    let env = protected(&["data"]).await;
    let set_sources = async |pvcs: &[&str]| {
        let sources: Vec<_> = pvcs.iter().map(|pvc| json!({ "pvc": { "name": pvc } })).collect();
        env.put(
            "snapshotpolicies/wiki",
            json!({ "spec": { "groupBy": "None", "sources": sources } }),
        );
        env.settle().await;
        env.ok("backup wiki").await;
    };
    create_pvc(&env, "index", json!({}));
    env.set_files("index", &[("v1", 1 << 30)]);
    set_sources(&["data"]).await;
    let before = env.now();
    env.set_files("data", &[("v2", 1 << 30)]);
    set_sources(&["data", "index"]).await;
    env.ok(&format!("rollback wiki --at {before} --yes")).await;
    assert_eq!(files(&env, "data"), "v1");

    env.set_files("data", &[("v3", 1 << 30)]);
    set_sources(&["data"]).await;
    env.delete("namespaces/shop");
    env.advance("2m").await;
    env.run(RECOVER).await;
    assert_eq!(files(&env, "data"), "v3");
}

#[tokio::test(start_paused = true)]
async fn recovery_does_not_warn_that_retention_would_delete_a_pinned_backup() {
    let env = protected(&["data"]).await;
    let first = env.names("snapshots").remove(0);
    env.put(&format!("snapshots/{first}"), json!({ "spec": { "pin": true } }));
    for _ in 0..3 {
        env.advance("1m").await;
        env.ok("backup wiki").await;
    }

    let env = env.replace_cluster().await;
    env.init("--cluster --existing").await;
    let output = env.ok(RECOVER).await;
    assert!(!output.text.contains("would delete"), "{output}");
    assert_eq!(
        env.get("snapshotpolicies/wiki")["spec"]["retention"]["keepLatest"],
        3
    );
}

#[tokio::test(start_paused = true)]
async fn backup_with_a_phase_of_a_newer_version_is_not_chosen() {
    let env = TestEnv::protected().await;
    env.advance("1h").await;
    env.set_files("data", &[("v2", 1 << 30)]);
    env.ok("backup wiki").await;
    env.settle().await;
    let newest = env.names("snapshots").pop().unwrap();
    env.put(
        &format!("snapshots/{newest}"),
        json!({ "status": { "phase": "Quarantined" } }),
    );
    env.settle().await;

    env.ok("restore wiki --to copy --yes").await;

    assert!(env.files("copy").contains_key("v1"));
}

#[tokio::test(start_paused = true)]
async fn lost_pvc_stays_lost_after_one_file_is_restored_into_it() {
    let env = TestEnv::protected().await;
    env.set_files("data", &[("large", 1 << 30), ("notes", 9)]);
    env.ok("backup wiki").await;
    env.delete(DATA);
    env.settle().await;

    env.ok("restore wiki --path notes --yes").await;
    assert_eq!(env.findings("").await, ["Error PvcRecreated"]);

    env.ok(&format!("{RECOVER} --overwrite-pvc data")).await;
    assert_eq!(files(&env, "data"), "largenotes");
    assert_eq!(env.findings("").await, [""; 0]);
}
