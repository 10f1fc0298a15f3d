//! Tests what users see while a deleted policy's backups return under new names.

use std::time::Duration;

use serde_json::{Value, json};

use super::{Fault, Op, TestEnv};

const POLICY: &str = "snapshotpolicies/wiki";
const SCHEDULE: &str = "snapshotschedules/wiki";

/// Deletes the policy and its schedule, and returns the policy's manifest.
async fn delete_policy(env: &TestEnv) -> Value {
    let manifest = json!({ "spec": env.get(POLICY)["spec"] });
    if !env.get(SCHEDULE).is_null() {
        env.delete(SCHEDULE);
    }
    env.delete(POLICY);
    tokio::time::sleep(Duration::from_secs(10)).await;
    manifest
}

/// Backs up a PVC with the one file `file`, as the Snapshot `name`.
async fn back_up_as(env: &TestEnv, name: &str, file: &str) {
    env.set_files("data", &[(file, 1 << 30)]);
    let spec = json!({ "policyRef": { "name": "wiki" } });
    env.put(&format!("snapshots/{name}"), json!({ "spec": spec }));
    env.advance("1h").await;
}

/// The first file of the backup that `source` selects.
async fn restored_file(env: &TestEnv, source: &str) -> String {
    let pvc = format!("copy-{}", env.names("persistentvolumeclaims").len());
    env.ok(&format!("restore {source} --to {pvc}")).await;
    env.files(&pvc).into_keys().next().unwrap()
}

#[tokio::test(start_paused = true)]
async fn undo_command_survives_a_recreated_policy() {
    for is_recreated in [false, true] {
        let env = TestEnv::protected().await;
        env.set_files("data", &[("newer", 1 << 30)]);
        let output = env.ok("rollback wiki --yes").await.text;
        let (_, offer) = output.split_once("To undo the rollback within a week: ").unwrap();
        let undo = offer.lines().next().unwrap();

        let manifest = delete_policy(&env).await;
        if is_recreated {
            env.settle().await;
            env.put(POLICY, manifest);
            env.advance("5m").await;
            env.ok(&format!("{undo} --yes")).await;
        } else {
            // The scan has not run yet.
            env.ok(&format!("{undo} --yes --no-safety-backup")).await;
        }
        assert!(env.files("data").contains_key("newer"));
    }
}

#[tokio::test(start_paused = true)]
async fn former_name_selects_one_backup_and_deletes_none() {
    let env = TestEnv::protected().await;
    let retention = json!({ "spec": { "retention": { "keepLatest": 10 } } });
    env.put(POLICY, retention);
    back_up_as(&env, "before-upgrade", "first").await;
    back_up_as(&env, "data", "named-like-the-pvc").await;
    back_up_as(&env, "newest", "newest").await;

    let manifest = delete_policy(&env).await;
    env.settle().await;
    assert_eq!(restored_file(&env, "before-upgrade").await, "first");
    assert_eq!(restored_file(&env, "data").await, "newest");
    assert_eq!(restored_file(&env, "snapshot/data").await, "named-like-the-pvc");
    env.run("purge before-upgrade --yes")
        .await
        .assert_has("there is no DeletedSnapshot or Snapshot before-upgrade");

    env.put(POLICY, manifest.clone());
    env.advance("5m").await;
    let adopted = env.names("snapshots");
    env.delete(&format!("snapshots/{}", adopted[1]));
    env.settle().await;
    assert_eq!(restored_file(&env, "before-upgrade").await, "first", "in the bin");
    env.run("purge before-upgrade --yes")
        .await
        .assert_has("there is no DeletedSnapshot or Snapshot before-upgrade");

    back_up_as(&env, "before-upgrade", "second").await;
    assert_eq!(restored_file(&env, "before-upgrade").await, "second");

    delete_policy(&env).await;
    env.settle().await;
    assert_eq!(restored_file(&env, &adopted[3]).await, "newest");
    env.run("restore before-upgrade --to ambiguous")
        .await
        .assert_has("several backups were named before-upgrade");
}

#[tokio::test(start_paused = true)]
async fn other_pvcs_keep_their_status_while_a_policys_backups_are_listed_again() {
    for is_tenant in [false, true] {
        let env = TestEnv::unprotected(&["shop"], &["data"]).await;
        env.add_application("shop", "blog", &["posts"]).await;
        env.ok("protect deployment/wiki").await;
        env.ok("protect deployment/blog").await;
        env.advance("5m").await;

        env.set_fault(Op::List, Fault::Stall);
        delete_policy(&env).await;
        if is_tenant {
            env.confine_to("shop");
        }
        let status = env.ok("status").await.text;
        let row = status.lines().find(|line| line.starts_with("posts")).unwrap();
        assert!(row.contains(" ago"), "{status}");
        // This tenant may not check whether the operator is running.
        assert!(
            row.contains(if is_tenant { "Unknown" } else { "Healthy" }),
            "{status}"
        );

        let output = env.ok("rollback blog --yes").await;
        assert!(!output.text.contains("Waiting for the repository"), "{output}");
    }
}

#[tokio::test(start_paused = true)]
async fn stored_size_does_not_fall_when_a_policy_is_recreated() {
    let env = TestEnv::protected().await;
    let stored = async || {
        let status: Value = serde_json::from_str(&env.ok("status -o json").await.stdout).unwrap();
        status["repositories"][0]["storedBytes"].as_i64()
    };
    env.advance("5m").await;
    back_up_as(&env, "second", "v2").await;
    let before = stored().await;
    assert_eq!(before, Some(2 << 30));

    let manifest = delete_policy(&env).await;
    assert_eq!(stored().await, None, "until the scan");
    env.advance("2m").await;
    assert_eq!(stored().await, before);
    env.put(POLICY, manifest);
    env.advance("2m").await;
    assert_eq!(stored().await, before);
}
