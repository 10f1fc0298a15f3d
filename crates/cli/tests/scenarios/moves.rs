//! Moves an application to another namespace, identity, path or repository.

use holdfast_api::names;
use serde_json::{Value, json};

use super::TestEnv;
use super::passed_over::{annotate, offered_choice};
use super::renames::{back_up, browse, delete_policy, edit_policy, lose_pvc, protected};

const PVC: &str = "persistentvolumeclaims/new/data";
const RESTORE: &str = "restores/new/wiki";

fn create_pvc(env: &TestEnv, key: &str, group: &str, kind: &str) {
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } },
        "dataSourceRef": { "apiGroup": group, "kind": kind, "name": "wiki" },
    });
    env.put(key, json!({ "spec": spec }));
}

/// Applies the policy, and a populator with its PVC, in namespace `new`. `restore` is a merge patch for the populator's spec.
async fn deploy(env: &TestEnv, policy: &Value, restore: Value) {
    env.add_namespace("new");
    if policy["spec"]["repository"]["kind"] != "ClusterRepository" {
        env.init("--existing -n new").await;
    }
    env.put("snapshotpolicies/new/wiki", json!({ "spec": policy["spec"] }));

    let mut spec = json!({ "source": { "fromPolicy": { "name": "wiki" } }, "target": { "populator": {} } });
    json_patch::merge(&mut spec, &restore);
    env.put(RESTORE, json!({ "spec": spec }));
    create_pvc(env, PVC, names::GROUP, "Restore");
    env.settle().await;
    env.advance("2m").await;
}

async fn with_cluster_repository() -> TestEnv {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.ok("protect deployment/wiki").await;
    env
}

/// Deletes the application in `shop`, and returns its policy.
async fn remove(env: &TestEnv) -> Value {
    let policy = env.get("snapshotpolicies/wiki");
    env.delete("namespaces/shop");
    env.settle().await;
    env.advance("10m").await;
    policy
}

#[tokio::test(start_paused = true)]
async fn moved_populator_waits_until_a_user_chooses_the_data_or_an_empty_volume() {
    for wants_data in [true, false] {
        let env = protected().await;
        deploy(&env, &remove(&env).await, json!({})).await;
        assert_eq!(env.get(PVC)["status"]["phase"], "Pending");

        let report = env.run("doctor -n new").await;
        report
            .assert_has("IdentityMismatch")
            .assert_has("wiki@shop (2026-01-01T12:");
        if wants_data {
            annotate(&env, RESTORE, &offered_choice(&report.text)).await;
        } else {
            env.answer(&report.command("approve"), &["yes"]).await;
        }
        env.advance("10m").await;

        assert_eq!(env.files("new/data").contains_key("v1"), wants_data);
        let report = env.run("doctor -n new").await;
        assert_eq!(report.text.contains("started empty"), !wants_data, "{report}");
        assert!(!report.text.contains("IdentityMismatch"), "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn copy_starts_empty_and_gets_a_warning_once_the_original_policy_is_gone() {
    for keeps_repository in [true, false] {
        let env = protected().await;
        let policy = env.get("snapshotpolicies/wiki");
        env.ok("suspend wiki").await;
        deploy(&env, &policy, json!({})).await;
        assert!(env.files("new/data").is_empty());
        let warning = "Warning IdentityMismatch".to_owned();
        assert!(!env.findings("-n new").await.contains(&warning));

        if keeps_repository {
            delete_policy(&env, "wiki").await;
        } else {
            remove(&env).await;
        }
        assert!(env.findings("-n new").await.contains(&warning));
    }
}

#[tokio::test(start_paused = true)]
async fn backups_of_another_policy_delay_no_populator() {
    let env = protected().await;
    let policy = remove(&env).await;
    env.edit_backups(|backup| {
        for tag in backup.tags.values_mut() {
            *tag = tag.replace("wiki", "blog");
        }
    });
    deploy(&env, &policy, json!({})).await;

    assert!(env.files("new/data").is_empty());
    assert!(!env.run("doctor -n new").await.text.contains("IdentityMismatch"));
}

#[tokio::test(start_paused = true)]
async fn application_that_moves_during_a_rebuild_starts_empty_and_gets_a_warning() {
    let env = protected().await;
    let policy = env.get("snapshotpolicies/wiki");
    let env = env.replace_cluster().await;
    deploy(&env, &policy, json!({})).await;
    assert!(env.files("new/data").is_empty());

    // The warning outlasts the populator's work on a later PVC.
    create_pvc(&env, "persistentvolumeclaims/new/later", names::GROUP, "Restore");
    env.advance("2m").await;

    let report = env.run("doctor -n new -o wide").await;
    report.assert_has("IdentityMismatch").assert_has("wiki@shop");
}

#[tokio::test(start_paused = true)]
async fn empty_start_is_shown_for_a_week_and_names_no_other_tenant() {
    let env = with_cluster_repository().await;
    deploy(&env, &remove(&env).await, json!({})).await;
    assert!(env.files("new/data").is_empty());
    assert!(!env.get(RESTORE).to_string().contains("shop"));

    let report = env.run("doctor -n new").await;
    report
        .assert_has("started empty")
        .assert_has("gitops.md#move-an-application");
    assert!(
        !report.text.contains("shop") && !report.text.contains("IdentityMismatch"),
        "{report}"
    );

    env.advance("7d").await;
    assert!(!env.run("doctor -n new").await.text.contains("started empty"));
}

/// Follows `docs/gitops.md#move-an-application`.
#[tokio::test(start_paused = true)]
async fn guide_moves_the_data_with_each_kind_of_repository() {
    for is_shared in [false, true] {
        let env = if is_shared {
            with_cluster_repository().await
        } else {
            protected().await
        };
        env.delete("deployments/wiki");
        env.ok("backup wiki --pin").await;
        env.put(
            "namespaces/shop",
            json!({ "metadata": { "annotations": { names::ALLOW_RESTORES_TO: "new" } } }),
        );

        let policy = env.get("snapshotpolicies/wiki");
        let from_old = json!({
            "source": { "fromPolicy": { "namespace": "shop" } }, "repository": policy["spec"]["repository"],
            "policy": { "onMissingSnapshot": "Fail" },
        });
        deploy(&env, &policy, from_old).await;
        assert_eq!(env.files("new/data"), env.files("data"));

        env.set_files("new/data", &[("v2", 1 << 30)]);
        env.ok("backup wiki -n new").await;
        let from_new =
            json!({ "source": { "fromPolicy": { "namespace": null } }, "repository": null, "policy": null });
        env.put(RESTORE, json!({ "spec": from_new }));
        remove(&env).await;

        env.delete(PVC);
        env.settle().await;
        create_pvc(&env, PVC, names::GROUP, "Restore");
        env.settle().await;
        assert!(env.files("new/data").contains_key("v2"));
    }
}

#[tokio::test(start_paused = true)]
async fn naming_the_cluster_keeps_one_history() {
    let env = protected().await;
    let (before, old) = (env.now(), env.names("snapshots").remove(0));
    env.put(
        "repositories/nas",
        json!({ "spec": { "identityDefaults": { "cluster": "lab" } } }),
    );
    env.settle().await;
    env.ok("approve snapshotpolicy/wiki --yes").await;
    back_up(&env, "wiki", "v2").await;

    // Retention counts the backups of both identities together.
    assert!(!env.ok("doctor -o wide").await.text.contains("expire"));
    lose_pvc(&env).await;
    env.ok("restore --all --yes").await;
    assert!(env.files("data").contains_key("v2"));

    env.settle().await;
    let (_, source) = browse(&env, &format!("ls wiki --at {before}")).await;
    assert_eq!(source["snapshotRef"]["name"], old);
}

#[tokio::test(start_paused = true)]
async fn backups_of_a_former_path_are_reported_because_they_stay() {
    let env = protected().await;
    let old = env.names("snapshots").remove(0);
    let sources = json!([{ "pvc": { "name": "data" }, "sourcePathOverride": "/data" }]);
    edit_policy(
        &env,
        "wiki",
        json!({ "sources": sources, "retention": { "keepLatest": 2 } }),
    )
    .await;
    back_up(&env, "wiki", "v2").await;
    back_up(&env, "wiki", "v3").await;

    env.ok("doctor")
        .await
        .assert_has("1 unmanaged backup (2.0 MiB)")
        .assert_has(&format!("kubectl delete kopiasnap {old} -n shop"));
}

#[tokio::test(start_paused = true)]
async fn backup_in_a_replaced_repository_is_read_once_its_storage_is_connected() {
    let env = protected().await;
    let (before, old) = (env.now(), env.names("snapshots").remove(0));
    let mut former = env.get("repositories/nas")["spec"].take();
    let mut current = former.clone();
    current["backend"]["s3"]["bucket"] = json!("other");
    current["create"] = json!({ "enabled": true });
    env.delete("repositories/nas");
    env.settle().await;
    env.put("repositories/nas", json!({ "spec": current }));
    env.settle().await;
    back_up(&env, "wiki", "v2").await;

    let line = format!("cat wiki v1 --at {before}");
    env.run(&line).await.assert_has("unreachable");
    json_patch::merge(
        &mut former,
        &json!({ "mode": "ReadOnly", "create": null, "maintenance": null }),
    );
    env.put("repositories/old", json!({ "spec": former }));
    env.settle().await;
    assert_eq!(browse(&env, &line).await.1["snapshotRef"]["name"], old);
}

#[tokio::test(start_paused = true)]
async fn pvc_that_waits_for_a_removed_populator_is_named_with_its_data_source() {
    let env = protected().await;
    lose_pvc(&env).await;
    create_pvc(
        &env,
        "persistentvolumeclaims/data",
        "volsync.backube",
        "ReplicationDestination",
    );
    env.advance("10m").await;

    for line in [
        "restore --all --yes",
        "doctor -o wide",
        "restore wiki",
        "rollback wiki --yes",
    ] {
        let output = env.run(line).await;
        output
            .assert_has("ReplicationDestination wiki")
            .assert_has("without spec.dataSourceRef");
        assert!(!output.text.contains("holdfast rollback"), "{output}");
    }

    env.delete("persistentvolumeclaims/data");
    env.ok("restore --all --yes").await;
    assert!(env.files("data").contains_key("v1"));
}
