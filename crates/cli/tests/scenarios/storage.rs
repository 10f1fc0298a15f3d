//! Renames, moves and disconnects repositories, and checks that a PVC's history follows its storage.

use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass;
use serde_json::{Value, json};

use super::{Fault, Op, TestEnv};

pub(super) const NAS: &str = "repositories/nas";
pub(super) const NEW: &str = "repositories/new";
const PVC: &str = "persistentvolumeclaims/data";

/// Creates the repository object `key` like [`NAS`], with a merge patch for its spec.
pub(super) async fn connect(env: &TestEnv, key: &str, patch: Value) {
    let mut spec = env.get(NAS)["spec"].take();
    if key.starts_with("cluster") {
        spec["allowedNamespaces"] = json!({ "all": true });
        spec["credentialProjection"] = json!({ "allowed": true });
        spec["encryption"]["passwordSecretRef"]["namespace"] = json!("shop");
        spec["backend"]["s3"]["auth"]["secretRef"]["namespace"] = json!("shop");
    }
    json_patch::merge(&mut spec, &patch);
    env.put(key, json!({ "spec": spec }));
    env.settle().await;
}

pub(super) fn bucket(name: &str) -> Value {
    json!({ "backend": { "s3": { "bucket": name } }, "create": { "enabled": true } })
}

pub(super) async fn point_policy_at(env: &TestEnv, key: &str) {
    let object = env.get(key);
    let reference = json!({ "kind": object["kind"], "name": object["metadata"]["name"] });
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "repository": reference } }),
    );
    env.settle().await;
}

async fn delete(env: &TestEnv, key: &str) {
    env.delete(key);
    env.settle().await;
}

async fn scan(env: &TestEnv, key: &str) {
    env.advance("10m").await;
    env.put(
        key,
        json!({ "metadata": { "annotations": { names::SCAN_REQUESTED_AT: env.now() } } }),
    );
    env.settle().await;
}

/// Backs up a volume that has only this file, and returns the name of the Snapshot.
pub(super) async fn back_up(env: &TestEnv, file: &str) -> String {
    env.set_files("data", &[(file, 1 << 30)]);
    env.ok("backup wiki").await;
    env.settle().await;
    env.names("snapshots").pop().unwrap()
}

pub(super) async fn keep_only_latest(env: &TestEnv) {
    env.put("snapshotpolicies/wiki", json!({ "spec": { "retention": null } }));
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "retention": { "keepLatest": 1 } } }),
    );
    env.settle().await;
}

/// How many stored backups have this file, in all repositories.
pub(super) fn stored(env: &TestEnv, file: &str) -> usize {
    let mut count = 0;
    env.edit_backups(|backup| count += usize::from(backup.files.contains_key(file)));
    count
}

async fn recreate_with_populator(env: &TestEnv) {
    env.delete("deployments/wiki");
    delete(env, PVC).await;
    let spec = json!({ "source": { "fromPolicy": { "name": "wiki" } }, "target": { "populator": {} } });
    env.put("restores/fill", json!({ "spec": spec }));
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } },
        "dataSourceRef": { "apiGroup": names::GROUP, "kind": "Restore", "name": "fill" },
    });
    env.put(PVC, json!({ "spec": spec }));
    env.advance("2m").await;
}

#[tokio::test(start_paused = true)]
async fn renamed_repository_restores_and_prunes_the_earlier_backups() {
    let shared = "clusterrepositories/shared";
    for keys in [&[NAS, NEW][..], &[NAS, shared], &[NAS, shared, NEW]] {
        let env = TestEnv::protected().await;
        let first = env.names("snapshots").remove(0);
        for key in &keys[1..] {
            connect(&env, key, json!({})).await;
        }
        for pair in keys.windows(2) {
            point_policy_at(&env, pair[1]).await;
            delete(&env, pair[0]).await;
        }
        env.delete("deployments/wiki");
        delete(&env, PVC).await;
        env.ok("restore --all --yes").await;
        env.ok(&format!("restore snapshot/{first} --to copy")).await;
        assert!(env.files("data").contains_key("v1") && env.files("copy").contains_key("v1"));

        keep_only_latest(&env).await;
        let second = back_up(&env, "v2").await;
        assert_eq!(env.names("snapshots"), [second], "{keys:?}");
        assert_eq!(env.names("deletedsnapshots").len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn recycle_bin_follows_a_renamed_repository() {
    let env = TestEnv::protected().await;
    keep_only_latest(&env).await;
    let second = back_up(&env, "v2").await;
    back_up(&env, "v3").await;
    connect(&env, "repositories/archive", json!({ "mode": "ReadOnly" })).await;
    connect(&env, NEW, json!({})).await;
    point_policy_at(&env, NEW).await;
    delete(&env, NAS).await;

    env.ok(&format!("restore snapshot/{second} --to copy")).await;
    env.ok(&format!("undelete snapshot/{second}")).await;
    env.ok(&format!("rollback snapshot/{second} --yes")).await;
    assert!(env.files("data").contains_key("v2"));
    let entry = env.names("deletedsnapshots").remove(0);
    env.ok(&format!("purge deletedsnapshot/{entry} --yes")).await;
    env.settle().await;
    assert_eq!(stored(&env, "v1"), 0);
}

#[tokio::test(start_paused = true)]
async fn deleted_backup_is_restored_through_any_object_that_reaches_it() {
    let env = TestEnv::protected().await;
    let first = env.names("snapshots").remove(0);
    keep_only_latest(&env).await;
    back_up(&env, "v2").await;
    connect(&env, NEW, json!({ "mode": "ReadOnly" })).await;
    delete(&env, NAS).await;
    env.ok(&format!("restore snapshot/{first} --to copy")).await;
    assert!(env.files("copy").contains_key("v1"));
    delete(&env, NEW).await;
    env.run(&format!("restore snapshot/{first} --to other"))
        .await
        .assert_has("--existing");
}

#[tokio::test(start_paused = true)]
async fn replica_and_read_only_object_restore_but_never_delete() {
    for patch in [bucket("backups-replica"), json!({ "mode": "ReadOnly" })] {
        let env = TestEnv::protected().await;
        let first = env.names("snapshots").remove(0);
        back_up(&env, "v2").await;
        connect(&env, NEW, patch).await;
        point_policy_at(&env, NEW).await;
        delete(&env, NAS).await;
        env.ok(&format!("restore snapshot/{first} --to copy")).await;
        assert!(env.files("copy").contains_key("v1"));

        let copies = stored(&env, "v1");
        keep_only_latest(&env).await;
        assert!(env.names("deletedsnapshots").is_empty());
        assert_eq!(stored(&env, "v1"), copies);
    }
}

#[tokio::test(start_paused = true)]
async fn backup_that_a_replica_lacks_vanishes_only_with_the_original() {
    let env = TestEnv::protected().await;
    connect(&env, NEW, bucket("backups-replica")).await;
    back_up(&env, "v2").await;
    scan(&env, NEW).await;
    assert!(!env.ok("snapshots").await.to_string().contains("Vanished"));
    delete(&env, NAS).await;
    env.ok("snapshots").await.assert_has("Vanished");
}

#[tokio::test(start_paused = true)]
async fn cluster_repository_takes_over_only_the_backups_that_the_namespace_may_use() {
    for (allowed, hostname) in [("other", "shop"), ("shop", "other")] {
        let env = TestEnv::protected().await;
        let snapshot = format!("snapshots/{}", env.names("snapshots")[0]);
        env.put(
            &snapshot,
            json!({ "status": { "snapshot": { "identity": { "hostname": hostname } } } }),
        );
        let patch = json!({ "allowedNamespaces": { "all": null, "list": [allowed] } });
        connect(&env, "clusterrepositories/shared", patch).await;
        delete(&env, NAS).await;
        assert_eq!(
            env.get(&snapshot)["status"]["resolved"]["repository"]["name"],
            "nas"
        );
        env.ok("snapshots").await.assert_has("Unreachable");
    }
}

#[tokio::test(start_paused = true)]
async fn populator_takes_the_newest_backup_of_a_policy_that_has_moved() {
    for newest in ["v1", "v2"] {
        let env = TestEnv::protected().await;
        connect(&env, NEW, bucket("other")).await;
        point_policy_at(&env, NEW).await;
        if newest == "v2" {
            back_up(&env, newest).await;
        }
        recreate_with_populator(&env).await;
        assert!(env.files("data").contains_key(newest));
    }
}

#[tokio::test(start_paused = true)]
async fn verify_names_the_former_repository_and_leaves_no_error() {
    let env = TestEnv::protected().await;
    connect(&env, NEW, bucket("other")).await;
    point_policy_at(&env, NEW).await;

    let output = env.run("verify wiki").await;
    assert_eq!(output.assert_has("former repository nas").code, 1);
    assert_eq!(env.findings("").await, [""; 0]);

    env.ok(&output.command("backup")).await;
    env.ok("verify wiki").await;
}

#[tokio::test(start_paused = true)]
async fn populator_leaves_no_volume_empty_while_a_former_repository_is_being_listed() {
    let env = TestEnv::protected().await;
    connect(&env, NEW, bucket("other")).await;
    point_policy_at(&env, NEW).await;
    let spec = env.get("snapshotpolicies/wiki")["spec"].take();
    env.set_fault(Op::List, Fault::Stall);
    delete(&env, "snapshotpolicies/wiki").await;
    assert!(env.names("snapshots").is_empty());
    env.put("snapshotpolicies/wiki", json!({ "spec": spec }));
    recreate_with_populator(&env).await;
    env.clear_faults();
    env.advance("20m").await;
    assert!(env.files("data").contains_key("v1"));
}

#[tokio::test(start_paused = true)]
async fn sizes_of_pruned_backups_outlast_a_rename() {
    let env = TestEnv::protected().await;
    let first = env.names("snapshots").remove(0);
    env.set_files("data", &[]);
    env.ok("backup wiki").await;
    env.ok("backup wiki").await;
    keep_only_latest(&env).await;
    let sizes = || env.get("snapshotpolicies/wiki")["status"]["retention"]["sizes"][0]["recent"].take();
    let before = sizes();
    assert!(before.is_array(), "no sizes were recorded");
    connect(&env, NEW, json!({})).await;
    point_policy_at(&env, NEW).await;
    delete(&env, NAS).await;
    assert_eq!(sizes(), before);
    assert!(env.names("snapshots").contains(&first));
}

#[tokio::test(start_paused = true)]
async fn populator_names_earlier_data_in_a_former_repository() {
    let env = TestEnv::protected().await;
    let lost = env.list("snapshots")[0]["status"]["timing"]["startTime"].clone();
    connect(&env, NEW, bucket("other")).await;
    point_policy_at(&env, NEW).await;
    env.delete("deployments/wiki");
    delete(&env, PVC).await;
    env.add_application("shop", "wiki", &["data"]).await;
    back_up(&env, "fresh").await;
    recreate_with_populator(&env).await;
    env.ok("approve restore/fill --yes").await.assert_has("Approved");
    env.settle().await;
    assert_eq!(
        env.get("restores/fill")["status"]["resolved"]["earlierDataTime"],
        lost
    );
}

#[tokio::test(start_paused = true)]
async fn unreachable_backup_is_not_good_until_its_storage_is_connected_again() {
    for is_deleted in [true, false] {
        let env = TestEnv::protected().await;
        let first = env.names("snapshots").remove(0);
        let original = json!({ "spec": env.get(NAS)["spec"] });
        if is_deleted {
            connect(&env, NEW, bucket("other")).await;
            point_policy_at(&env, NEW).await;
            delete(&env, NAS).await;
        } else {
            connect(&env, NAS, bucket("empty")).await;
        }
        let health = env.get("snapshotpolicies/wiki")["status"]["health"].take();
        assert_eq!(health["pvcs"][0]["lastGoodBackup"], Value::Null);
        let remedy = if is_deleted { "--existing" } else { "spec.backend" };
        env.run("doctor")
            .await
            .assert_has(if is_deleted {
                remedy
            } else {
                "RepositoryNotInitialized"
            })
            .assert_has("\n1 error, ");
        env.run(&format!("restore snapshot/{first} --to copy"))
            .await
            .assert_has(remedy);
        recreate_with_populator(&env).await;
        assert_ne!(env.get(PVC)["status"]["phase"], "Bound");

        env.put(if is_deleted { "repositories/again" } else { NAS }, original);
        env.advance("2m").await;
        assert!(env.files("data").contains_key("v1"));
    }
}

#[tokio::test(start_paused = true)]
async fn storage_that_looks_empty_is_inspected_before_any_snapshot_is_removed() {
    let env = TestEnv::protected().await;
    connect(&env, NAS, bucket("mistyped")).await;

    let report = env.run("doctor").await;
    let (_, commands) = report.text.split_once("$ ").unwrap();
    assert!(commands.starts_with("kubectl describe repository"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn outage_leaves_the_last_good_backup() {
    let env = TestEnv::protected().await;
    env.set_fault(
        Op::Connect,
        Fault::Fail(FailureClass::BackendUnreachable, "no route"),
    );
    for _ in 0..4 {
        env.advance("40m").await;
    }
    assert_eq!(env.get(NAS)["status"]["phase"], "Degraded");
    let health = env.get("snapshotpolicies/wiki")["status"]["health"].take();
    assert_eq!(
        health["pvcs"][0]["lastGoodBackup"]["snapshot"],
        env.names("snapshots")[0]
    );
}

#[tokio::test(start_paused = true)]
async fn rollback_finds_a_backup_whose_id_a_pin_changes() {
    let env = TestEnv::protected().await;
    let (first, time) = (env.names("snapshots").remove(0), env.now());
    keep_only_latest(&env).await;
    back_up(&env, "v2").await;
    env.set_fault(Op::Pin, Fault::Stall);
    env.ok(&format!("undelete snapshot/{first}")).await;
    let rollback = format!("rollback wiki --at {time} --yes");
    tokio::join!(env.ok(&rollback), async {
        env.reached("scale 0").await;
        env.clear_faults();
    });
    assert!(env.files("data").contains_key("v1"));
}

#[tokio::test(start_paused = true)]
async fn gauges_of_the_last_success_ignore_a_vanished_backup() {
    let env = TestEnv::protected().await;
    let gauges = || -> Vec<String> {
        let text = env.metrics();
        let lines = text
            .lines()
            .filter(|line| line.contains("success_timestamp_seconds{") && line.contains("wiki"));
        lines.map(str::to_owned).collect()
    };
    let before = gauges();
    back_up(&env, "v2").await;
    assert_ne!(gauges(), before);
    env.lose_newest_backup();
    scan(&env, NAS).await;
    assert_eq!(gauges(), before);
}

#[tokio::test(start_paused = true)]
async fn doctor_reconnects_the_repository_that_a_policy_names() {
    let env = TestEnv::protected().await;
    let original = json!({ "spec": env.get(NAS)["spec"] });
    delete(&env, NAS).await;
    env.run("doctor")
        .await
        .assert_has("--existing --password-file FILE --name nas");
    env.set_fault(Op::Connect, Fault::Stall);
    env.put(NAS, original);
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    let health = env.get("snapshotpolicies/wiki")["status"]["health"].to_string();
    assert!(!health.contains("NoBackup"), "{health}");
}

#[tokio::test(start_paused = true)]
async fn every_command_names_a_newer_unreachable_backup_and_none_waits_for_it() {
    let env = TestEnv::protected().await;
    connect(&env, NEW, bucket("other")).await;
    point_policy_at(&env, NEW).await;
    back_up(&env, "v2").await;
    env.delete("deployments/wiki");
    delete(&env, PVC).await;
    delete(&env, NEW).await;
    assert_eq!(
        env.run("restore --all --yes").await.assert_has("--existing").code,
        5
    );
    for line in ["restore wiki --to a", "restore pvc/data --to b"] {
        env.ok(line).await.assert_has("--existing");
    }

    delete(&env, NAS).await;
    for line in ["restore wiki", "restore pvc/data", "restore --all --yes"] {
        assert_ne!(env.run(line).await.assert_has("--existing").code, 0);
    }
    assert!(env.get(PVC).is_null());
}
