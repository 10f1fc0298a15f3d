//! Checks that a command ends with its true result, and leaves nothing behind.

use std::time::Duration;

use holdfast_protocol::outcome::FailureClass;
use serde_json::json;
use tokio::time::sleep;

use super::history::{self, files};
use super::{Fault, Op, TestEnv};

/// Fails the user's requests for a resource for 90 seconds, from 10 seconds on. Then ends all faults.
async fn restart_api_server(env: &TestEnv, plural: &str) {
    sleep(Duration::from_secs(10)).await;
    env.fail_requests(plural);
    sleep(Duration::from_secs(90)).await;
    env.clear_faults();
}

#[tokio::test(start_paused = true)]
async fn commands_wait_through_a_restart_of_the_api_server() {
    for (line, op, plural) in [
        ("backup wiki", Op::Backup, "snapshots"),
        ("restore wiki --to copy", Op::Restore, "restores"),
        ("rollback wiki --yes", Op::Check, "restores"),
        ("verify wiki", Op::Verify, "snapshotpolicies"),
    ] {
        let env = TestEnv::protected().await;
        env.set_fault(op, Fault::Stall);
        tokio::join!(env.ok(line), restart_api_server(&env, plural));
    }
}

#[tokio::test(start_paused = true)]
async fn scan_is_awaited_through_a_restart_of_the_api_server() {
    let env = TestEnv::protected().await.replace_cluster().await;
    env.set_fault(Op::List, Fault::Stall);
    tokio::join!(env.init("--existing"), async {
        env.settle().await;
        restart_api_server(&env, "repositories").await;
    });
    assert_eq!(env.names("snapshots").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn undelete_waits_through_a_restart_of_the_api_server() {
    let env = TestEnv::protected().await;
    env.delete(&format!("snapshots/{}", env.names("snapshots")[0]));
    env.settle().await;
    env.stop_operator().await;
    let (output, ()) = tokio::join!(env.ok("undelete --all"), async {
        restart_api_server(&env, "snapshots").await;
        env.start_operator().await;
    });
    output.assert_has("Undeleted 1 of 1");
}

#[tokio::test(start_paused = true)]
async fn wait_ends_soon_if_a_permission_is_withdrawn() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::Backup, Fault::Stall);
    let started = env.now();
    let (output, ()) = tokio::join!(env.run("backup wiki"), async {
        env.reached("backup").await;
        env.forbid("get", "snapshots");
    });
    assert_eq!(output.assert_has("may still be running").code, 3);
    assert!(env.now().duration_since(started).as_secs() < 60);
}

#[tokio::test(start_paused = true)]
async fn refused_restore_leaves_nothing_behind() {
    for why in ["TargetUnsuitable", "SourceUnusable"] {
        for line in [
            "restore wiki --path v1 --yes",
            "rollback wiki --yes",
            "restore --all --yes",
        ] {
            let env = TestEnv::protected().await;
            if line.contains("--all") {
                env.delete("persistentvolumeclaims/data");
            }
            env.set_fault(Op::Restore, rejection(why));
            let output = env.run(line).await;
            assert_ne!(output.assert_has("the cause").code, 0);
            env.settle().await;
            assert_eq!(env.names("restores"), [""; 0], "{output}");
            if !line.contains("--all") {
                assert_eq!(env.findings("").await, [""; 0], "{output}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn restore_of_a_path_that_is_refused_after_a_retry_leaves_nothing_behind() {
    for flag in ["", "--skip-existing"] {
        let env = TestEnv::protected().await;
        env.set_fault(
            Op::Restore,
            Fault::Fail(FailureClass::BackendUnreachable, "an outage"),
        );
        let line = format!("restore wiki --path v1 --yes {flag}");
        let (output, ()) = tokio::join!(env.run(&line), async {
            while env
                .list("restores")
                .iter()
                .all(|it| it["status"]["attempts"].is_null())
            {
                sleep(Duration::from_secs(1)).await;
            }
            env.clear_faults();
            env.set_fault(Op::Restore, rejection("TargetUnsuitable"));
        });
        output.assert_has("the cause").assert_has("Nothing was changed");
        assert_eq!(env.findings("").await, [""; 0], "{output}");
        assert_eq!(env.names("restores"), [""; 0], "{output}");
    }
}

/// The mover reports that it has refused the restore.
pub fn rejection(why: &str) -> Fault {
    let result = json!({ "restore": { "restored": null, "rejected": { "why": why } } });
    let error = json!({ "class": FailureClass::OperationFailed, "message": "the cause" });
    Fault::Report(json!({ "error": error, "result": result }))
}

#[tokio::test(start_paused = true)]
async fn file_that_cannot_be_restored_alone_gets_a_complete_rollback_command() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::Restore, rejection("TargetUnsuitable"));
    let command = env.run("restore wiki --path v1 --yes").await.command("rollback");
    env.clear_faults();
    env.ok(&format!("{command} --yes")).await;
}

#[tokio::test(start_paused = true)]
async fn repository_that_never_connected_shows_its_error_instead_of_a_listing() {
    let env = TestEnv::protected().await.replace_cluster().await;
    env.add_application("shop", "wiki", &["data"]).await;
    let failure = Fault::Fail(FailureClass::BackendUnreachable, "no route to the storage");
    env.set_fault(Op::Connect, failure);
    env.init("--existing --wait=false").await;
    env.settle().await;

    // The next attempt takes long, as one does that ends with a timeout.
    for is_retrying in [false, true] {
        if is_retrying {
            env.clear_faults();
            env.set_fault(Op::Connect, Fault::Stall);
            env.advance("10m").await;
        }
        env.run("protect deployment/wiki --wait=false").await;
        for line in ["status", "doctor"] {
            let output = env.run(line).await;
            for claim in ["Being listed", "were kept"] {
                assert!(!output.text.contains(claim), "{output}");
            }
            output.assert_has(if line == "doctor" {
                "no route to the storage"
            } else {
                "BackendUnreachable"
            });
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pvc_that_is_recreated_soon_after_a_recovery_gets_its_newest_backup() {
    let env = history::protected(&["data", "db"]).await;
    env.delete("deployments/wiki");
    let recreate = async |pvcs: &[&str]| {
        for pvc in pvcs {
            env.delete(&format!("persistentvolumeclaims/{pvc}"));
        }
        env.settle().await;
        for pvc in pvcs {
            let from = json!({ "name": "wiki", "sourcePath": format!("/pvc/{pvc}") });
            let spec = json!({ "source": { "fromPolicy": from }, "target": { "populator": {} } });
            env.put(&format!("restores/{pvc}"), json!({ "spec": spec }));
            let source = json!({ "apiGroup": holdfast_api::names::GROUP, "kind": "Restore", "name": pvc });
            history::create_pvc(&env, pvc, json!({ "dataSourceRef": source }));
        }
        env.settle().await;
    };

    recreate(&["data", "db"]).await;
    env.set_files("data", &[("later", 1 << 30)]);
    env.ok("backup wiki").await;
    recreate(&["data"]).await;
    assert_eq!(env.get("persistentvolumeclaims/data")["status"]["phase"], "Bound");
    assert_eq!(files(&env, "data"), "later");
}

/// Runs `check` while a rollback is restoring, and then ends the rollback's command as SIGKILL would.
pub async fn during_rollback(env: &TestEnv, check: impl Future<Output = ()>) {
    env.set_fault(Op::Restore, Fault::Stall);
    tokio::select! {
        output = env.run("rollback wiki --yes") => panic!("{output}"),
        () = async {
            env.reached("restore").await;
            check.await;
        } => {}
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_offers_no_overwrite_of_a_pvc_whose_rollback_is_running() {
    let env = TestEnv::protected().await;
    during_rollback(&env, async {
        let output = env.run("restore --all --yes").await;
        assert_eq!(output.assert_has("rollback of it is running").code, 5);
        assert!(!output.text.contains("--overwrite-pvc"), "{output}");
    })
    .await;

    env.advance("1m").await;
    env.run("restore --all --yes")
        .await
        .assert_has("--overwrite-pvc data");
}

#[tokio::test(start_paused = true)]
async fn lists_in_flags_may_have_spaces() {
    let env = TestEnv::protected().await;
    env.ok("protect deployment/wiki --keep 'daily=7, weekly = 4' --yes")
        .await;
    let retention = env.get("snapshotpolicies/wiki")["spec"]["retention"].take();
    assert_eq!([&retention["keepDaily"], &retention["keepWeekly"]], [7, 4]);
}

#[tokio::test(start_paused = true)]
async fn mistyped_storage_class_is_refused_unless_a_volume_has_it() {
    let env = TestEnv::protected().await;
    let line = "restore wiki --to copy --storage-class manual --timeout 5m";
    for flags in ["", "--dry-run=server"] {
        let output = env.run(&format!("{line} {flags}")).await;
        output.assert_has("no StorageClass manual").assert_has("standard");
        assert_eq!(output.code, 1);
    }
    assert_eq!(env.names("restores"), [""; 0]);

    // A manifest may be for another cluster.
    env.ok(&format!("{line} --dry-run -o yaml")).await;
    env.put(
        "persistentvolumes/static",
        json!({ "spec": { "storageClassName": "manual" } }),
    );
    env.ok(&format!("{line} --dry-run=server")).await;
}

#[tokio::test(start_paused = true)]
async fn restore_into_a_missing_namespace_says_so() {
    let env = TestEnv::protected().await;
    let output = env.run("restore wiki --to nosuch/copy").await;
    assert_eq!(output.assert_has("there is no namespace nosuch").code, 1);
}

#[tokio::test(start_paused = true)]
async fn restore_into_the_pvc_of_a_repository_offers_no_way_to_overwrite_it() {
    let env = TestEnv::protected().await;
    history::create_pvc(&env, "vault", json!({}));
    env.ok("init pvc://vault --name vault").await;

    let output = env.run("restore wiki --to vault --yes").await;
    output.assert_has("stores the data of");
    assert!(!output.text.contains("--delete-extra"), "{output}");
}

#[tokio::test(start_paused = true)]
async fn failed_restore_into_a_new_pvc_says_that_there_is_none() {
    let env = TestEnv::protected().await;
    env.set_fault(
        Op::Restore,
        Fault::FailWhileWriting(FailureClass::SnapshotsDamaged),
    );
    let output = env.run("restore wiki --to copy").await;
    assert_eq!(output.assert_has("No PVC was created").code, 1);
    env.settle().await;
    assert!(env.get("persistentvolumeclaims/copy").is_null());
}

#[tokio::test(start_paused = true)]
async fn path_can_start_with_a_dash() {
    let env = TestEnv::protected().await;
    env.set_files("data", &[("-rf", 1 << 30)]);
    env.ok("backup wiki").await;
    env.set_files("data", &[("other", 1 << 30)]);

    env.ok("restore wiki --path -rf --yes").await;
    assert!(env.files("data").contains_key("-rf"));
}

#[tokio::test(start_paused = true)]
async fn snapshots_marks_only_the_backups_that_a_verification_found_damaged() {
    let env = TestEnv::protected().await;
    env.edit_backups(|backup| backup.damaged = true);
    env.ok("backup wiki").await;
    assert_eq!(env.run("verify wiki").await.code, 1);

    let output = env.ok("snapshots --no-headers").await;
    let marks: Vec<_> = output.text.lines().map(|row| row.contains(",Damaged")).collect();
    assert_eq!(marks, [true, false], "{output}");
}

#[tokio::test(start_paused = true)]
async fn undelete_of_a_backup_that_is_not_deleted_succeeds() {
    let env = TestEnv::protected().await;
    let name = env.names("snapshots").remove(0);
    env.ok(&format!("undelete {name}"))
        .await
        .assert_has("is not deleted");
    assert_eq!(env.run("undelete wiki-typo").await.code, 1);
}
