//! Runs `restore` together with the operator, and tests the rules that it shares with `rollback`.

use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass;
use serde_json::json;

use crate::testing::history::{NEWER, offered};
use crate::testing::{Fault, Op, TestEnv};

fn allow_root(env: &TestEnv, value: Option<&str>) {
    env.put(
        "namespaces/shop",
        json!({ "metadata": { "annotations": { names::PRIVILEGED_MOVERS: value } } }),
    );
}

#[tokio::test(start_paused = true)]
async fn commands_wait_through_the_retries_of_a_restore_and_say_why() {
    let env = TestEnv::protected().await;
    for line in [
        "rollback wiki --yes",
        "restore wiki --to copy",
        "restore --all --yes",
    ] {
        if line.contains("--all") {
            env.delete("persistentvolumeclaims/data");
        }
        env.take_steps();
        env.set_fault(
            Op::Restore,
            Fault::FailWhileWriting(FailureClass::BackendUnreachable),
        );
        let (output, ()) = tokio::join!(env.ok(line), async {
            env.reached("restore").await;
            env.take_steps();
            env.reached("restore").await;
            env.clear_faults();
        });
        output.assert_has("read the backup");
    }
}

#[tokio::test(start_paused = true)]
async fn copy_of_a_pvc_whose_class_was_removed_gets_the_default_class() {
    let env = TestEnv::protected().await;
    env.put(
        "persistentvolumeclaims/data",
        json!({ "spec": { "storageClassName": "removed" } }),
    );
    env.ok("backup wiki").await;

    env.ok("restore wiki --to copy --timeout 5m").await;
    env.forbid("list", "storageclasses");
    env.ok("restore wiki --to tenant --timeout 5m").await;
    env.forbid("get", "configmaps");
    env.ok("restore wiki --to uninformed --timeout 5m").await;

    for name in ["copy", "tenant", "uninformed"] {
        let pvc = env.get(&format!("persistentvolumeclaims/{name}"));
        assert_eq!(pvc["spec"]["storageClassName"], "standard");
    }
}

#[tokio::test(start_paused = true)]
async fn second_recovery_waits_for_the_restores_of_the_first() {
    let env = TestEnv::protected().await;
    for _ in 0..2 {
        env.delete("persistentvolumeclaims/data");
        tokio::join!(env.ok("restore --all --yes"), env.ok("restore --all --yes"));
        assert_eq!(env.take_steps().matches("restore").count(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn empty_newest_backup_overwrites_files_only_on_request() {
    let env = TestEnv::protected().await;
    env.set_files("data", &[]);
    env.ok("backup wiki").await;
    env.ok("restore wiki --to copy").await.assert_has("much smaller");

    env.take_steps();
    let output = env.run("rollback wiki --yes").await;
    assert_eq!(env.take_steps(), "");
    env.ok(offered(&output, NEWER)[0]).await;
}

#[tokio::test(start_paused = true)]
async fn whole_backup_is_merged_only_on_request_and_never_under_a_pod() {
    let env = TestEnv::protected().await;
    let rollback = "\n    kubectl holdfast rollback snapshot/wiki-00001 -n shop";
    env.set_files("data", &[("v1", 1), ("v2", 2)]);
    env.run("restore wiki --overwrite --yes")
        .await
        .assert_has(rollback);
    env.put("deployments/wiki", json!({ "spec": { "replicas": 0 } }));
    env.settle().await;
    env.run("restore wiki --yes").await.assert_has(rollback);
    assert_eq!(env.files("data")["v1"], 1);
    for flags in ["--overwrite", "--path v1"] {
        env.set_files("data", &[("v1", 1), ("v2", 2)]);
        env.ok(&format!("restore wiki {flags} --yes")).await;
        assert!(env.files("data").into_values().eq([1 << 30, 2]), "{flags}");
    }
}

#[tokio::test(start_paused = true)]
async fn pod_that_mounts_a_restored_path_with_sub_path_is_named() {
    let env = TestEnv::protected().await;
    let mount = json!({ "name": "data", "mountPath": "/app.ini", "subPath": "etc/app.ini" });
    env.put(
        "pods/wiki-1",
        json!({ "spec": { "containers": [{ "name": "wiki", "volumeMounts": [mount] }] } }),
    );
    for (path, is_named) in [("/etc/app.ini", true), ("etc/", true), ("etc/app", false)] {
        let output = env.ok(&format!("restore wiki --path {path} --yes")).await;
        assert_eq!(
            output.text.contains("pod wiki-1 mounts etc/app.ini"),
            is_named,
            "{output}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn single_path_and_discovered_snapshot_need_no_lookup() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::Lookup, Fault::Stall);
    env.ok("restore wiki --path v1 --yes --timeout 1m").await;

    let env = env.replace_cluster().await;
    env.init("--existing").await;
    env.settle().await;
    env.set_fault(Op::Lookup, Fault::Stall);
    env.ok("restore pvc/data --timeout 1m").await;
    assert!(env.files("data").contains_key("v1"));
}

#[tokio::test(start_paused = true)]
async fn only_flags_name_the_user() {
    let env = TestEnv::protected().await;
    allow_root(&env, Some("true"));
    let mover = json!({ "privilegedMode": true, "securityContext": { "runAsUser": 0 }, "nodeSelector": { "a": "b" } });
    env.put("snapshotpolicies/wiki", json!({ "spec": { "mover": mover } }));
    for (line, context) in [
        ("rollback wiki", json!({})),
        (
            "rollback wiki --user 7:8",
            json!({ "runAsUser": 7, "runAsGroup": 8 }),
        ),
        ("restore wiki --to copy --user 7", json!({ "runAsUser": 7 })),
    ] {
        env.ok(&format!("{line} --yes")).await;
        let sent = &env.list("restores").pop().unwrap()["spec"]["mover"];
        assert_eq!(sent["securityContext"], context);
        assert_eq!(sent["nodeSelector"], mover["nodeSelector"]);
        assert_ne!(sent["privilegedMode"], true);
    }
}

#[tokio::test(start_paused = true)]
async fn restore_that_waits_for_root_is_refused_and_deleted() {
    let env = TestEnv::protected().await;
    for line in ["restore wiki --path v1", "rollback wiki"] {
        env.run(&format!("{line} --privileged --yes"))
            .await
            .assert_has("Nothing was changed");
        assert_eq!(env.take_steps(), "");
    }
    allow_root(&env, Some("true"));
    let (output, ()) = tokio::join!(env.run("rollback wiki --privileged --yes"), async {
        env.reached("backup").await;
        allow_root(&env, None);
    });
    output.assert_has("Nothing was changed");
    assert_eq!(env.take_steps(), "check, scale 0, backup, scale 2");
    assert!(env.names("restores").is_empty());
}

#[tokio::test(start_paused = true)]
async fn restore_into_another_namespace_needs_the_repository_there() {
    let env = TestEnv::protected().await;
    let line = "restore wiki --to test/copy";
    env.add_namespace("test");
    env.run(line)
        .await
        .assert_has("--existing --password-file FILE -n test");
    env.set_fault(Op::Connect, Fault::Stall);
    tokio::join!(env.init("--existing -n test"), async {
        env.settle().await;
        env.run(line)
            .await
            .assert_has("kubectl wait kopiarepo/nas -n test");
        env.clear_faults();
    });
    env.put(
        "namespaces/shop",
        json!({ "metadata": { "annotations": { names::ALLOW_RESTORES_TO: "test" } } }),
    );
    env.ok(line).await;
    assert_eq!(env.files("test/copy"), env.files("data"));

    let first = env.names("snapshots").remove(0);
    env.set_files("data", &[("v2", 1 << 30)]);
    env.ok("backup wiki").await;
    env.ok(&format!("restore snapshot/{first} --to test/first")).await;
    assert_eq!(env.files("test/first"), env.files("test/copy"));
}

#[tokio::test(start_paused = true)]
async fn time_that_only_a_deleted_backup_matches_names_undelete() {
    let env = TestEnv::protected().await;
    let line = format!("rollback wiki --at {} --yes", env.now());
    env.advance("1h").await;
    env.ok("backup wiki").await;
    env.delete(&format!("snapshots/{}", env.names("snapshots")[0]));
    env.settle().await;
    env.ok(&env.run(&line).await.command("undelete")).await;
    env.ok(&line).await;
}

#[tokio::test(start_paused = true)]
async fn deleted_password_is_reported_before_a_restore_needs_it() {
    let env = TestEnv::protected().await;
    env.delete("secrets/nas-password");
    let output = env.run("doctor").await;
    output.assert_has("kubectl create secret generic nas-password -n shop --from-file=KOPIA_PASSWORD=FILE");
    assert_eq!(output.code, 6);
}

#[tokio::test(start_paused = true)]
async fn time_without_a_backup_leaves_no_error_behind() {
    let env = TestEnv::protected().await;
    for flags in ["--to copy", "--path v1 --yes"] {
        let output = env.run(&format!("restore wiki --at 2016-01-01 {flags}")).await;
        assert_eq!(output.code, 1, "{output}");
    }
    assert_eq!(env.findings("").await, [""; 0]);
}
