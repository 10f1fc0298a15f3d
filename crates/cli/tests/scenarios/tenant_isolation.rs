//! Tests that a tenant of a shared repository cannot disable or expose another tenant's backups.

use holdfast_api::names;
use serde_json::{Value, json};

use super::cleanup::wait;
use super::published_health::shared;
use super::renames::{delete_policy, edit_policy, rename};
use super::{Fault, Op, TestEnv};

const NEGATIVE_YEAR: &str = "-000001-01-01T00:00:00Z";

/// Makes the API server reject each status that contains `text` as invalid.
fn reject(env: &TestEnv, text: &'static str) {
    env.server.on_write(move |write, _| {
        write.body["status"]
            .to_string()
            .contains(text)
            .then_some(http::StatusCode::UNPROCESSABLE_ENTITY)
    });
}

fn restore(from: &str, target: Value) -> Value {
    json!({ "spec": { "source": { "fromPolicy": { "name": "wiki", "namespace": from } }, "target": target } })
}

#[tokio::test(start_paused = true)]
async fn time_that_the_api_server_rejects_hides_no_loss() {
    let env = shared(&["a", "shop"]).await;
    reject(&env, NEGATIVE_YEAR);
    let accepted = json!({ "metadata": { "annotations": { names::LOSS_ACCEPTED: NEGATIVE_YEAR } } });
    env.put("persistentvolumeclaims/data", accepted);
    env.add_application("shop", "other", &["forged"]).await;
    let uid = env.get("persistentvolumeclaims/forged")["metadata"]["uid"].take();
    let record = json!({ "pvcUid": uid, "restore": "x", "job": "x", "time": NEGATIVE_YEAR }).to_string();
    env.put(
        "persistentvolumeclaims/forged",
        json!({ "metadata": { "annotations": { names::RESTORE_UNFINISHED: record } } }),
    );
    env.settle().await;
    env.delete("namespaces/a");
    assert_eq!(
        env.findings("-A").await,
        ["Error NamespaceMissing", "Error RestoreIncomplete"]
    );
    assert!(env.get("clusterrepositories/nas")["status"]["pvcHealth"]["acceptedLosses"].is_null());
}

#[tokio::test(start_paused = true)]
async fn rejected_status_is_an_error_until_it_is_written() {
    for field in ["missingNamespaces", "unplacedNamespaces"] {
        let env = shared(&["a"]).await;
        reject(&env, field);
        env.delete("namespaces/a");
        env.settle().await;
        env.advance("2m").await;
        assert!(
            env.findings("-A")
                .await
                .contains(&"Error StatusRejected".to_owned()),
            "{field}"
        );
        env.server.on_write(|_, _| None);
        env.advance("10m").await;
        assert_eq!(env.findings("-A").await, ["Error NamespaceMissing"], "{field}");
    }
}

#[tokio::test(start_paused = true)]
async fn suspended_or_terminating_jobs_keep_no_other_namespace_waiting() {
    assert_slots_are_freed(|env, job| env.put(job, json!({ "spec": { "suspend": true } }))).await;
    assert_slots_are_freed(|env, job| {
        env.put(job, json!({ "metadata": { "finalizers": ["example.com/keep"] } }));
        env.delete(job);
    })
    .await;
}

/// Fills a limit with the Jobs of two namespaces, calls `halt` with each Job, and expects a third namespace to be served.
async fn assert_slots_are_freed(halt: fn(&TestEnv, &str)) {
    let env = shared(&["a", "b", "shop"]).await;
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "concurrency": { "maxConcurrentRestores": 2 } } }),
    );
    env.delete("deployments/wiki");
    env.set_files("data", &[]);
    for namespace in ["a", "b"] {
        env.set_fault_in(namespace, Op::Restore, Fault::Stall);
        env.put(
            &format!("restores/{namespace}/copy"),
            restore(namespace, json!({ "pvc": { "name": "copy" } })),
        );
    }
    env.advance("1m").await;
    env.put(
        "restores/queued",
        restore("shop", json!({ "pvcRef": { "name": "data" } })),
    );
    env.settle().await;
    env.ok("backup wiki --wait=false").await;
    env.settle().await;
    let status = env.run("status").await;
    for job in env
        .list("jobs")
        .into_iter()
        .filter(|job| job["status"]["active"] == 1)
    {
        let [namespace, name] = ["namespace", "name"].map(|field| job["metadata"][field].as_str().unwrap());
        halt(&env, &format!("jobs/{namespace}/{name}"));
    }
    env.advance("1m").await;
    assert_eq!(env.get("restores/queued")["status"]["phase"], "Completed");
    status.assert_has("Blocked");
}

#[tokio::test(start_paused = true)]
async fn remedy_for_a_restore_from_another_namespace_starts_with_its_deletion() {
    let env = shared(&["a", "shop"]).await;
    env.put(
        "restores/copy",
        restore("a", json!({ "pvc": { "name": "copy" } })),
    );
    env.settle().await;
    assert!(!env.get("restores/copy")["status"].to_string().contains("kubectl"));
    let output = env.run("doctor -A").await;
    let commands: Vec<_> = output
        .text
        .lines()
        .filter(|line| line.contains("kubectl "))
        .collect();
    assert!(
        commands[0].contains("kubectl delete ") && commands[1].contains("WIDENS ACCESS"),
        "{output}"
    );
}

#[tokio::test(start_paused = true)]
async fn refused_identity_blocks_no_purge_of_a_neighbour() {
    // A policy that has backups keeps its identity, and a new one gets none.
    for policy in ["wiki", "new"] {
        let env = shared(&["a", "shop"]).await;
        delete_policy(&env, "wiki").await;

        let mut spec = env.get("snapshotpolicies/a/wiki")["spec"].take();
        spec["identity"] = json!({ "username": "wiki", "hostname": "shop" });
        env.put(&format!("snapshotpolicies/a/{policy}"), json!({ "spec": spec }));
        wait(&env).await;

        env.ok("purge policy/wiki --yes").await;
        wait(&env).await;
        let mut hostnames = Vec::new();
        env.edit_backups(|backup| hostnames.push(backup.source.hostname.clone()));
        assert_eq!(hostnames, ["a"], "{policy}");
    }
}

#[tokio::test(start_paused = true)]
async fn identity_that_awaits_approval_protects_its_backups() {
    let env = shared(&["shop"]).await;
    rename(&env, "wiki", "docs").await;
    env.ok("backup docs").await;
    edit_policy(&env, "docs", json!({ "identity": { "username": "wiki" } })).await;

    assert_eq!(env.run("purge policy/wiki --yes").await.code, 1);
}

#[tokio::test(start_paused = true)]
async fn held_deletions_concern_only_their_namespace() {
    let env = shared(&["a", "shop"]).await;
    env.ok("backup wiki -n a").await;
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "deletionProtection": { "threshold": 2 } } }),
    );
    env.settle().await;
    for snapshot in env
        .list("snapshots")
        .iter()
        .filter(|snapshot| snapshot["metadata"]["namespace"] == "a")
    {
        env.delete(&format!(
            "snapshots/a/{}",
            snapshot["metadata"]["name"].as_str().unwrap()
        ));
    }
    assert_eq!(env.findings("-n shop").await, [""; 0]);
    env.ok("undelete clusterrepository/nas -n shop")
        .await
        .assert_has("-A");
    env.run("approve -n shop").await.assert_has("every namespace");
    assert_eq!(env.findings("-n a").await, ["Error MassDeletionHeld"]);
    env.ok(&env.run("doctor -A").await.command("undelete")).await;
    assert_eq!(env.findings("-A").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn namespace_with_its_own_storage_key_receives_only_the_password() {
    let env = shared(&["shop"]).await;
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "execution": { "mode": "InNamespace" } } }),
    );
    let narrow = "bmFycm93";
    env.put(
        "secrets/keys",
        json!({ "data": { "AWS_ACCESS_KEY_ID": narrow, "AWS_SECRET_ACCESS_KEY": narrow } }),
    );
    env.set_fault(Op::Backup, Fault::Stall);
    env.ok("backup wiki --wait=false").await;
    env.settle().await;
    let projected = env.list("secrets").pop().unwrap();
    assert!(projected["data"][names::PASSWORD_KEY].is_string());
    assert_eq!(projected["data"]["AWS_SECRET_ACCESS_KEY"], narrow);
}
