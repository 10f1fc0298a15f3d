//! Tests what the operator records about volumes, and what it concludes from those records.

use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass;
use serde_json::{Value, json};

use super::history::{
    EARLIER, RECOVER, create_pvc, files, has_snapshot_with, offered, protected, reinstalled,
};
use super::{Fault, Op, TestEnv};

const DATA: &str = "persistentvolumeclaims/data";

/// Settles, and returns the reason of the PVC's first problem.
async fn problem(env: &TestEnv) -> Value {
    env.settle().await;
    env.get("snapshotpolicies/wiki")["status"]["health"]["pvcs"][0]["problems"][0]["reason"].clone()
}

/// Restores the backup before the newest one with a manifest.
async fn restore_earlier(env: &TestEnv, name: &str, mut spec: Value) {
    spec["source"] = json!({ "fromPolicy": { "name": "wiki", "offset": 1 } });
    let key = format!("restores/{name}");
    env.put(&key, json!({ "spec": spec }));
    env.settle().await;
    assert_eq!(env.get(&key)["status"]["phase"], "Completed");
}

#[tokio::test(start_paused = true)]
async fn restored_volume_keeps_its_lineage_under_another_pvc() {
    let env = reinstalled(&["data"]).await;
    restore_earlier(&env, "copy", json!({ "target": { "pvc": { "name": "copy" } } })).await;
    assert_eq!(problem(&env).await, "PvcRecreated");
    let name = env.get("persistentvolumeclaims/copy")["spec"]["volumeName"].take();
    env.put(
        &format!("persistentvolumes/{}", name.as_str().unwrap()),
        json!({ "spec": { "claimRef": null } }),
    );
    env.delete("persistentvolumeclaims/copy");
    env.delete(DATA);
    env.advance("1m").await;
    create_pvc(&env, "data", json!({ "volumeName": name }));
    assert_eq!(problem(&env).await, Value::Null);
    assert_eq!(files(&env, "data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn copied_annotation_does_not_make_a_new_volume_restored() {
    let env = protected(&["data"]).await;
    env.ok("rollback wiki --yes").await;
    let record = env.get(DATA)["metadata"]["annotations"][names::PROVENANCE].take();
    assert!(record.is_string());
    env.delete(DATA);
    create_pvc(&env, "data", json!({}));
    env.put(
        DATA,
        json!({ "metadata": { "annotations": { names::PROVENANCE: record } } }),
    );
    assert_eq!(problem(&env).await, "PvcRecreated");
}

#[tokio::test(start_paused = true)]
async fn only_a_whole_restore_ends_a_loss() {
    let env = reinstalled(&["data"]).await;
    env.delete("deployments/wiki");
    for (name, mut spec, ends_loss) in [
        ("path", json!({ "selection": { "paths": ["v1"] } }), false),
        ("missing", json!({ "options": { "skipExisting": true } }), false),
        (
            "whole",
            json!({ "options": { "enableFileDeletion": true } }),
            true,
        ),
    ] {
        spec["target"] = json!({ "pvcRef": { "name": "data" } });
        restore_earlier(&env, name, spec).await;
        assert_eq!(problem(&env).await.is_null(), ends_loss, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn safety_backup_of_a_failed_rollback_ends_no_loss() {
    let env = reinstalled(&["data"]).await;
    let output = env.run("rollback wiki --yes").await;
    env.set_fault(Op::Restore, Fault::Fail(FailureClass::OperationFailed, "failed"));
    assert_ne!(env.run(offered(&output, EARLIER)[0]).await.code, 0);
    env.clear_faults();
    env.ok("snapshots").await.assert_has("SafetyBackup");
    env.delete("namespaces/shop");
    env.advance("2m").await;
    assert_eq!(env.run(RECOVER).await.assert_has(EARLIER).code, 5);
}

#[tokio::test(start_paused = true)]
async fn accepted_drop_in_size_is_remembered_although_the_pvc_is_deleted() {
    let env = protected(&["data"]).await;
    env.set_files("data", &[("small", 1 << 20)]);
    env.ok("backup wiki").await;
    env.settle().await;
    env.ok("accept pvc/data --always").await;
    env.delete(DATA);
    env.ok("restore wiki").await;
    assert_eq!(files(&env, "data"), "small");
}

#[tokio::test(start_paused = true)]
async fn catalog_limit_does_not_hide_lost_data() {
    let env = reinstalled(&["data"]).await;
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "catalog": { "retain": { "perIdentity": 1 } } } }),
    );
    env.delete("namespaces/shop");
    env.advance("2m").await;
    env.add_namespace("shop");
    env.advance("2m").await;
    assert!(has_snapshot_with(&env, "v1"));
}

#[tokio::test(start_paused = true)]
async fn backup_whose_pvc_is_replaced_while_its_job_waits_records_the_new_volume() {
    let env = protected(&["data"]).await;
    env.set_fault(Op::Backup, Fault::Stall);
    env.put(
        "snapshots/waiting",
        json!({ "spec": { "policyRef": { "name": "wiki" } } }),
    );
    env.settle().await;
    env.delete(DATA);
    create_pvc(&env, "data", json!({}));
    env.advance("1m").await;
    env.clear_faults();
    env.advance("1m").await;
    let status = env.get("snapshots/waiting")["status"].take();
    let uid = env.get(DATA)["metadata"]["uid"].take();
    assert_eq!(status["phase"], "Succeeded");
    assert!(
        status["provenance"]
            .as_str()
            .unwrap()
            .contains(&format!("\"pvcUid\":{uid}")),
        "{status}"
    );
}

#[tokio::test(start_paused = true)]
async fn pvc_that_is_created_from_its_data_source_again_has_an_uncertain_loss() {
    for source in [
        json!({ "kind": "PersistentVolumeClaim", "name": "template" }),
        json!({ "apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": "template" }),
    ] {
        let env = TestEnv::unprotected(&[], &[]).await;
        let spec = json!({ "dataSourceRef": source });
        create_pvc(&env, "data", spec.clone());
        env.set_files("data", &[("work", 1 << 30)]);
        env.ok("protect data --name wiki --keep latest=1").await;
        assert_eq!(problem(&env).await, Value::Null);

        env.delete(DATA);
        env.advance("1m").await;
        create_pvc(&env, "data", spec);
        env.set_files("data", &[("template", 1 << 30)]);
        env.ok("backup wiki").await;

        assert_eq!(problem(&env).await, "PvcRecreated");
        env.run("doctor -o json").await.assert_has("LineageUnknown");
        assert!(has_snapshot_with(&env, "work"));

        env.ok("accept pvc/data").await;
        assert_eq!(problem(&env).await, Value::Null);
    }
}
