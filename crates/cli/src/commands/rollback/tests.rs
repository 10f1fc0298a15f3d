//! Runs `rollback` together with the operator.

mod first_reading;
mod scale_up;

use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass::{OperationFailed, SnapshotsDamaged, SourceUnreadable};
use insta::assert_snapshot;
use serde_json::{Value, json};

use crate::terminal::transcript::{SharedTranscript, recording};
use crate::testing::{Fault, Op, Output, TestEnv};

const ROLLBACK: &str = "rollback wiki";
const DONE: &str = "was rolled back";
const ALL_STEPS: &str = "check, scale 0, backup, restore, scale 2";
/// The steps of a rollback whose workload is already stopped.
const WHILE_STOPPED: &str = "check, backup, restore, scale 2";
const LEASE: &str = "leases/holdfast-rollback-deployment-wiki";

/// The backup of PVC `data` has the file `v1`, and the PVC has `v2`.
async fn changed() -> TestEnv {
    let env = TestEnv::protected().await;
    env.set_files("data", &[("v2", 1 << 30)]);
    env
}

/// The application has the PVCs `data` and `logs`, with one backup each.
async fn two_pvcs() -> TestEnv {
    let env = TestEnv::new().await;
    env.init("").await;
    env.add_application("shop", "wiki", &["data", "logs"]).await;
    env.ok("protect deployment/wiki").await;
    env.settle().await;
    env.take_steps();
    env
}

/// The StatefulSet `db` has two replicas, whose only backups are two hours old.
async fn protected_stateful_set() -> TestEnv {
    let env = TestEnv::protected().await;
    let mut spec = env.get("deployments/wiki")["spec"].take();
    spec["selector"]["matchLabels"]["app"] = json!("db");
    spec["template"]["metadata"]["labels"]["app"] = json!("db");
    spec["template"]["spec"]["volumes"] = json!([]);
    let claim =
        json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } });
    spec["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data" }, "spec": claim }]);
    env.put("statefulsets/db", json!({ "spec": spec }));
    env.settle().await;
    env.ok("protect statefulset/db --schedule @yearly").await;
    env.advance("2h").await;
    env
}

fn contents(env: &TestEnv) -> String {
    env.files("data").into_keys().collect()
}

fn newest(env: &TestEnv, plural: &str) -> String {
    env.names(plural).pop().unwrap()
}

/// A pod template that mounts PVC `data`.
fn other_pod(env: &TestEnv) -> Value {
    json!({ "spec": env.get("pods/wiki-0")["spec"] })
}

/// Runs a command with `--yes`, and checks its output, its exit code and what it did.
async fn expect(env: &TestEnv, line: &str, text: &str, steps: &str) -> Output {
    let output = env.run(&format!("{line} --yes")).await;
    output.assert_has(text);
    assert_eq!(env.take_steps(), steps, "{output}");
    assert_eq!(output.code == 0, output.text.contains(DONE), "{output}");
    output
}

/// Ends a rollback as SIGKILL would, once it has reached `step`.
async fn kill_during(env: &TestEnv, step: &str) {
    tokio::select! {
        output = env.run("rollback wiki --yes") => panic!("{output}"),
        () = env.reached(step) => {}
    }
    env.settle().await;
    env.take_steps();
}

#[tokio::test(start_paused = true)]
async fn rollback_asks_first_and_can_be_undone() {
    let env = changed().await;
    assert_eq!(env.run(ROLLBACK).await.code, 4);
    assert_eq!(env.answer(ROLLBACK, &["no"]).await.code, 4);
    assert_eq!(env.take_steps(), "check, check");

    let output = env.answer(ROLLBACK, &["yes"]).await;
    assert_eq!(env.take_steps(), ALL_STEPS);
    assert_eq!(contents(&env), "v1");
    assert_eq!(
        env.get("deployments/wiki")["metadata"]["annotations"],
        json!({ names::ROLLBACK: "" })
    );
    assert!(env.get(LEASE).is_null());

    // The console takes the undo from the transcript.
    let transcript = SharedTranscript::default();
    recording(
        transcript.clone(),
        expect(&env, &output.command("rollback"), DONE, ALL_STEPS),
    )
    .await;
    assert_eq!(contents(&env), "v2");
    assert_eq!(transcript.borrow().undo_snapshot, Some(newest(&env, "snapshots")));
}

#[tokio::test(start_paused = true)]
async fn safety_backup_reads_the_live_volume_and_each_job_knows_the_other_backup() {
    let env = changed().await;
    // The cluster has no VolumeSnapshots, so a backup that needs a copy would not start.
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "copyMethod": "Snapshot" } }),
    );
    let running = async |step| {
        env.reached(step).await;
        let pods = env.list("pods");
        let spec = pods
            .iter()
            .rev()
            .find_map(|pod| pod["metadata"]["annotations"][holdfast_protocol::JOB_SPEC_ANNOTATION].as_str());
        serde_json::from_str::<Value>(spec.unwrap()).unwrap()["operation"].take()
    };
    let (_, [check, backup, restore]) = tokio::join!(env.ok("rollback wiki --yes"), async {
        [
            running("check").await,
            running("backup").await,
            running("restore").await,
        ]
    });
    let id = |index: usize| env.list("snapshots")[index]["status"]["snapshot"]["kopiaSnapshotID"].clone();
    assert_eq!(check["restore"]["item"]["dataCheck"], Value::Null);
    for job in [&check, &restore] {
        assert_eq!(job["restore"]["item"]["rollback"], true);
    }
    assert_eq!(backup["backup"]["items"][0]["rollbackTo"], id(0));
    assert_eq!(restore["restore"]["item"]["dataCheck"], "Exists");
    assert_eq!(restore["restore"]["item"]["safetyBackup"], id(1));
}

#[tokio::test(start_paused = true)]
async fn backup_that_the_check_looked_up_is_the_one_restored() {
    let env = changed().await;
    let backup = env.list("snapshots").remove(0);
    env.put(
        &format!("snapshots/{}", newest(&env, "snapshots")),
        json!({ "status": { "origin": "adopted" } }),
    );
    expect(&env, ROLLBACK, DONE, ALL_STEPS).await;
    let source = &env.list("restores")[0]["spec"]["source"];
    assert_eq!(source["snapshotRef"]["name"], backup["metadata"]["name"]);
}

#[tokio::test(start_paused = true)]
async fn confirmation_says_that_a_whole_block_volume_is_overwritten() {
    let env = changed().await;
    env.put(
        "persistentvolumeclaims/data",
        json!({ "spec": { "volumeMode": "Block" } }),
    );
    env.put("deployments/wiki", json!({ "spec": { "replicas": 0 } }));
    env.settle().await;
    env.ok("backup wiki").await;
    for line in [ROLLBACK, "restore wiki --overwrite --dry-run"] {
        let output = env.run(line).await;
        output.assert_has("block volume is OVERWRITTEN");
        assert!(
            !output.text.contains("all files") && !output.text.contains("Files"),
            "{output}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn excluded_and_omitted_files_are_named_except_for_a_safety_backup() {
    let env = changed().await;
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "files": { "ignoreRules": ["/pgdata", "/lost+found", "/$RECYCLE.BIN"] } } }),
    );
    let taken = json!({ "omitted": "hard links", "resolved": { "omitted": "hard links" } });
    env.set_fault(
        Op::Backup,
        Fault::Report(json!({ "result": { "backedUp": { "first": taken } } })),
    );
    // Only its annotation makes a Snapshot a safety backup.
    env.ok("backup wiki --name food-safety").await;
    let output = env.ok("rollback snapshot/food-safety --yes").await;
    output
        .assert_has("excludes /pgdata from backups")
        .assert_has("hard links");
    let undo = env.answer(&output.command("rollback"), &["no"]).await;
    assert!(!undo.text.contains("excludes"), "{undo}");
}

#[tokio::test(start_paused = true)]
async fn yes_does_not_confirm_a_rollback_to_a_dump() {
    let env = changed().await;
    let hook = json!([{ "workloadExec": { "podSelector": { "matchLabels": { "app": "wiki" } }, "command": ["true"] } }]);
    for (after, rule, text, steps) in [
        (&Value::Null, "/pgdata", "only a database dump", ""),
        (&Value::Null, "/lost+found", DONE, ALL_STEPS),
        (&hook, "/cache", DONE, ALL_STEPS),
    ] {
        let hooks = json!({ "beforeSnapshot": hook, "afterSnapshot": after });
        env.put(
            "snapshotpolicies/wiki",
            json!({ "spec": { "files": { "ignoreRules": [rule] }, "hooks": hooks } }),
        );
        expect(&env, ROLLBACK, text, steps).await;
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_stopped_if_a_check_fails() {
    let env = changed().await;
    expect(&env, "rollback wiki --at 2d", "Nothing was changed", "").await;
    let set = json!({ "spec": {
        "selector": {}, "template": other_pod(&env), "volumeClaimTemplates": [{ "metadata": { "name": "v" } }],
        "persistentVolumeClaimRetentionPolicy": { "whenScaled": "Delete" },
    } });
    // This Restore would start as soon as the workload stops.
    let waiting = json!({ "spec": { "source": { "fromPolicy": { "name": "wiki" } }, "target": { "pvcRef": { "name": "data" } } } });
    let keda = json!({
        "metadata": { "labels": { "scaledobject.keda.sh/name": "x" } },
        "spec": { "scaleTargetRef": { "kind": "Deployment", "name": "wiki" } },
    });
    for (key, object, text, steps) in [
        ("pods/debug", other_pod(&env), "kubectl delete pod/debug", ""),
        ("statefulsets/db", set, "would delete its PVCs", ""),
        ("restores/old", waiting, "kubectl delete kopiarestore/old", ""),
        (
            "horizontalpodautoscalers/x",
            keda,
            "kubectl annotate scaledobject/x",
            "",
        ),
    ] {
        env.put(key, object);
        expect(&env, ROLLBACK, text, steps).await;
        env.delete(key);
    }
    env.put("repositories/nas", json!({ "spec": { "mode": "ReadOnly" } }));
    expect(&env, ROLLBACK, "--no-safety-backup", "").await;
    let uid = &env.get("namespaces/shop")["metadata"]["uid"];
    let owner = json!({ "kind": "Wiki", "name": "x", "uid": uid, "controller": true });
    env.put(
        "deployments/wiki",
        json!({ "metadata": { "ownerReferences": [owner] } }),
    );
    expect(&env, ROLLBACK, "operator of Wiki x", "").await;
    env.forbid("delete", "restores");
    expect(&env, ROLLBACK, "may not delete restores", "").await;
}

#[tokio::test(start_paused = true)]
async fn rollback_after_an_interrupted_one_takes_its_own_safety_backup() {
    for has_finished in [false, true] {
        let env = changed().await;
        if !has_finished {
            env.set_fault(Op::Backup, Fault::Stall);
        }
        kill_during(&env, "backup").await;
        let earlier = newest(&env, "snapshots");
        let (output, ()) = tokio::join!(expect(&env, ROLLBACK, "To undo", WHILE_STOPPED), async {
            env.reached("backup").await;
            env.clear_faults();
        });
        assert!(!output.text.contains(&earlier), "{output}");
        env.settle().await;
        assert_eq!(env.names("snapshots").contains(&earlier), has_finished);
    }
}

#[tokio::test(start_paused = true)]
async fn doctor_names_the_command_that_finishes_a_rollback_which_then_offers_both_undos() {
    let env = changed().await;
    kill_during(&env, "restore").await;
    let first = newest(&env, "snapshots");
    kill_during(&env, "restore").await;
    let finish = env
        .run("doctor")
        .await
        .assert_has("RollbackUnfinished")
        .command("rollback snapshot/");
    let output = expect(&env, &finish, DONE, WHILE_STOPPED).await;
    let latest = newest(&env, "snapshots");
    output
        .assert_has(&format!(
            "within a week: kubectl holdfast rollback snapshot/{latest} "
        ))
        .assert_has(&format!(
            "first unfinished rollback: kubectl holdfast rollback snapshot/{first} "
        ));
    env.settle().await;
    env.ok("doctor").await;
}

#[tokio::test(start_paused = true)]
async fn restore_of_a_dead_rollback_is_cancelled_and_its_pod_ends_before_the_safety_backup() {
    let env = changed().await;
    let mut slow_to_end = other_pod(&env);
    slow_to_end["metadata"] = json!({ "labels": { names::OP_LABEL: names::OP_RESTORE } });
    env.set_fault(Op::Restore, Fault::Stall);
    kill_during(&env, "restore").await;
    env.put("pods/mover", slow_to_end);
    tokio::join!(expect(&env, ROLLBACK, DONE, "backup, restore, scale 2"), async {
        env.settle().await;
        assert!(env.names("restores").is_empty());
        assert_eq!(env.take_steps(), "check");
        env.clear_faults();
        env.delete("pods/mover");
    });
}

#[tokio::test(start_paused = true)]
async fn check_that_cannot_mount_the_volume_ends_and_says_how_to_stop_the_application() {
    let env = changed().await;
    env.set_fault(Op::Check, Fault::FailMount("device already mounted"));

    // The check must end before its startup deadline, because a waiting pod could take the volume.
    expect(&env, "rollback wiki --timeout 2m", "Nothing was changed", "")
        .await
        .assert_has("device already mounted")
        .assert_has("    kubectl scale deployment/wiki -n shop --replicas=0")
        .assert_has("--replicas=2");
    assert_eq!(contents(&env), "v2");
    assert!(env.names("restores").is_empty());
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_mover_pod_is_announced_unless_it_ran_the_own_check() {
    for is_own in [true, false] {
        let env = changed().await;
        let mut pod = other_pod(&env);
        let linger = async {
            env.reached("check").await;
            let check = env.list("restores")[0]["metadata"]["uid"].clone();
            let owner = if is_own { check } else { json!("other") };
            pod["metadata"]["labels"] =
                json!({ names::OP_LABEL: names::OP_RESTORE, names::OWNER_UID_LABEL: owner });
            env.put("pods/mover", pod);

            env.reached("scale 0").await;
            tokio::time::sleep(std::time::Duration::from_secs(30)).await;
            env.delete("pods/mover");
        };

        let (output, ()) = tokio::join!(expect(&env, ROLLBACK, DONE, ALL_STEPS), linger);
        assert_eq!(output.text.contains("Waiting for pod mover"), !is_own, "{output}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_one_rollback_of_a_workload_runs_at_a_time() {
    let env = changed().await;
    env.set_fault(Op::Restore, Fault::Stall);
    let run = || env.run("rollback wiki --yes");
    let together = async {
        env.reached("check").await;
        run().await
    };
    let later = async {
        env.reached("restore").await;
        let output = run().await;
        env.clear_faults();
        output
    };
    let (first, together, later) = tokio::join!(run(), together, later);
    let (winner, loser) = if first.code == 0 {
        (first, together)
    } else {
        (together, first)
    };
    winner.assert_has(DONE);
    loser.assert_has("another rollback");
    later.assert_has("another rollback of deployment/wiki is running");
    assert_eq!(env.names("restores").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn rollback_that_was_taken_over_changes_nothing_more() {
    let env = changed().await;
    tokio::join!(
        expect(&env, ROLLBACK, "has taken over", "check, scale 0, backup"),
        async {
            env.reached("backup").await;
            env.put(LEASE, json!({ "spec": { "holderIdentity": "other" } }));
        }
    );
    assert_eq!(env.get(LEASE)["spec"]["holderIdentity"], "other");
}

#[tokio::test(start_paused = true)]
async fn workload_is_started_after_a_failure_only_if_the_volume_is_unchanged() {
    let env = changed().await;
    let refusal = Fault::Fail(OperationFailed, "the volume is too small");
    env.set_fault(Op::Backup, Fault::Fail(SourceUnreadable, "cannot read v2"));
    expect(
        &env,
        ROLLBACK,
        "was started again",
        "check, scale 0, backup, scale 2",
    )
    .await;
    env.clear_faults();
    env.set_fault(Op::Restore, refusal.clone());
    expect(&env, ROLLBACK, "was started again", ALL_STEPS).await;

    env.set_fault(Op::Restore, Fault::FailWhileWriting(SnapshotsDamaged));
    let failed = expect(&env, ROLLBACK, "stays stopped", "check, scale 0, backup, restore").await;
    assert_snapshot!("failed_rollback", failed);
    let safety = newest(&env, "snapshots");
    env.set_fault(Op::Restore, refusal);
    expect(&env, ROLLBACK, "stays stopped", "check, backup, restore").await;
    env.clear_faults();
    let incomplete = newest(&env, "snapshots");
    for line in ["rollback", "restore --to copy"] {
        let output = env.run(&format!("{line} snapshot/{incomplete}")).await;
        output.assert_has(&format!("{incomplete} is incomplete"));
    }
    env.take_steps();

    let undo = expect(
        &env,
        &failed.command(&format!("rollback snapshot/{safety}")),
        DONE,
        WHILE_STOPPED,
    )
    .await;
    assert_eq!(contents(&env), "v2");
    assert!(!undo.stdout.contains(&safety), "the undo offers itself: {undo}");
}

#[tokio::test(start_paused = true)]
async fn all_pvcs_return_to_one_run_or_the_rollback_is_refused() {
    let env = two_pvcs().await;
    let first_run = env.list("snapshots");
    let of_logs = first_run
        .iter()
        .find(|snapshot| snapshot["status"]["snapshot"]["identity"]["sourcePath"] == "/pvc/logs");
    let of_logs = format!(
        "snapshots/{}",
        of_logs.unwrap()["metadata"]["name"].as_str().unwrap()
    );
    env.set_files("data", &[("v2", 1 << 30)]);
    env.advance("3h").await;
    env.ok("backup pvc/data").await;
    env.take_steps();
    expect(
        &env,
        ROLLBACK,
        "PVC logs was rolled back",
        "check, check, scale 0, backup, backup, restore, restore, scale 2",
    )
    .await;
    assert_eq!(contents(&env), "v1");
    env.run("rollback wiki --pvc data")
        .await
        .assert_has("keep their current data: logs");

    let late = "2026-01-01T14:00:00Z";
    let condition = json!({
        "type": "HooksSucceeded", "status": "False", "reason": "ConsistencyNotGuaranteed",
        "lastTransitionTime": late, "message": "No hook ran.",
    });
    env.put(
        &of_logs,
        json!({ "status": { "timing": { "startTime": late, "endTime": late }, "conditions": [condition] } }),
    );
    let output = env.run("rollback wiki --at 2026-01-01T13:00:00Z").await;
    output
        .assert_has("PVC logs started only at")
        .assert_has("PVC logs: No hook ran.");

    env.delete(&of_logs);
    env.settle().await;
    env.take_steps();
    expect(&env, ROLLBACK, "rollback snapshot/", "").await;
}

#[tokio::test(start_paused = true)]
async fn exclusive_volumes_are_checked_again_and_a_failed_rollback_is_not_narrowed() {
    let env = two_pvcs().await;
    env.put(
        "persistentvolumeclaims/logs",
        json!({ "spec": { "accessModes": ["ReadWriteOncePod"] } }),
    );
    env.set_fault(Op::Restore, Fault::FailWhileWriting(SnapshotsDamaged));
    env.run("rollback wiki --yes").await.assert_has("stays stopped");
    let steps = env.take_steps();
    assert!(
        steps.ends_with("scale 0, check, backup, backup, restore, restore"),
        "{steps}"
    );
    expect(&env, "rollback wiki --pvc data", "Finish that rollback first", "").await;
}

#[tokio::test(start_paused = true)]
async fn controllers_that_would_start_pods_are_refused_until_the_printed_patch_is_applied() {
    let env = changed().await;
    let job = json!({ "template": other_pod(&env) });
    let target = json!({ "kind": "Deployment", "name": "wiki" });
    let metadata = json!({
        "labels": { "helm.toolkit.fluxcd.io/name": "x", "helm.toolkit.fluxcd.io/namespace": "shop" },
        "annotations": { "argocd.argoproj.io/tracking-id": "x:apps/Deployment:shop/wiki" },
    });
    env.put("deployments/wiki", json!({ "metadata": metadata }));
    for (key, spec) in [
        ("cronjobs/x", json!({ "jobTemplate": { "spec": job } })),
        ("jobs/x", job),
        (
            "horizontalpodautoscalers/x",
            json!({ "scaleTargetRef": target, "minReplicas": 0 }),
        ),
        (
            "helmreleases/x",
            json!({ "driftDetection": { "mode": "enabled" } }),
        ),
        (
            "applications/x",
            json!({ "syncPolicy": { "automated": { "selfHeal": true } } }),
        ),
    ] {
        env.put(key, json!({ "spec": spec }));
        let output = expect(&env, ROLLBACK, "    kubectl patch", "").await;
        let command = output.text.split_once("    kubectl patch").unwrap().1;
        env.put(
            key,
            serde_json::from_str(command.split('\'').nth(1).unwrap()).unwrap(),
        );
        env.take_steps();
    }
    expect(&env, ROLLBACK, DONE, ALL_STEPS).await;
}

#[tokio::test(start_paused = true)]
async fn flux_is_refused_only_while_it_would_correct_the_replicas() {
    let env = changed().await;
    let labels =
        json!({ "kustomize.toolkit.fluxcd.io/name": "x", "kustomize.toolkit.fluxcd.io/namespace": "shop" });
    for (field, suspend, reconcile, text) in [
        ("f:replicas", false, None, "reconcile=disabled"),
        ("f:replicas", true, None, "rerun with --yes"),
        ("f:template", false, None, "rerun with --yes"),
        ("f:replicas", false, Some("disabled"), "rerun with --yes"),
    ] {
        let metadata = json!({
            "labels": labels,
            "annotations": { "kustomize.toolkit.fluxcd.io/reconcile": reconcile },
            "managedFields": [{ "fieldsV1": { "f:spec": { field: {} } } }],
        });
        env.put("deployments/wiki", json!({ "metadata": metadata }));
        env.put("kustomizations/x", json!({ "spec": { "suspend": suspend } }));
        env.run(ROLLBACK).await.assert_has(text);
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_rollback_is_finished_with_its_own_backups_and_not_with_newer_ones() {
    for has_two_pvcs in [false, true] {
        let env = if has_two_pvcs {
            two_pvcs().await
        } else {
            changed().await
        };
        env.set_files("data", &[("corrupt", 1 << 30)]);
        kill_during(&env, "backup").await;
        env.ok("backup wiki").await;
        let repeated = env.run("rollback wiki --yes").await;
        repeated.assert_has("taken during an unfinished rollback");
        let finish = repeated.command("rollback");
        env.run("doctor").await.assert_has(&finish);
        env.ok(&format!("{finish} --yes")).await;
        assert_eq!(contents(&env), "v1");
    }
}

#[tokio::test(start_paused = true)]
async fn replica_that_was_added_after_the_backup_is_named_and_keeps_its_data() {
    let env = protected_stateful_set().await;
    env.put("statefulsets/db", json!({ "spec": { "replicas": 3 } }));
    env.settle().await;
    let pvcs = ["data-db-0", "data-db-1", "data-db-2"];
    for pvc in pvcs {
        env.set_files(pvc, &[("new", 1)]);
    }
    env.ok("backup db").await;
    env.take_steps();

    let output = env.answer("rollback db --at 1h", &["yes"]).await;
    output.assert_has("Roll back data-db-0, data-db-1, and keep the current data of data-db-2?");
    assert_eq!(
        env.take_steps(),
        "check, check, scale 0, backup, backup, restore, restore, scale 3"
    );
    assert_eq!(
        pvcs.map(|pvc| env.files(pvc).contains_key("new")),
        [false, false, true]
    );
}

#[tokio::test(start_paused = true)]
async fn pvc_that_stays_pending_does_not_hold_the_others_back() {
    let env = protected_stateful_set().await;
    let first_run = env.names("snapshots");
    let labels = env.get("persistentvolumeclaims/data-db-0")["metadata"]["labels"].take();
    let spec = json!({
        "storageClassName": "absent", "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } },
    });
    env.put(
        "persistentvolumeclaims/data-db-2",
        json!({ "metadata": { "labels": labels }, "spec": spec }),
    );
    env.settle().await;
    for version in ["second", "third"] {
        env.set_files("data-db-0", &[(version, 1)]);
        env.run("backup db --timeout 1m").await;
        env.advance("2h").await;
    }

    let assert_third_run_is_restored = async || {
        env.set_files("data-db-0", &[("broken", 1)]);
        let output = env.ok("rollback db --yes").await;
        output.assert_has("keep their current data: data-db-2");
        assert!(env.files("data-db-0").contains_key("third"), "{output}");
    };
    assert_third_run_is_restored().await;

    // Retention eventually removes the only complete run.
    for name in first_run {
        env.delete(&format!("snapshots/{name}"));
    }
    env.settle().await;
    assert_third_run_is_restored().await;
}

#[tokio::test(start_paused = true)]
async fn confirmation_gives_the_current_size_and_a_restore_of_single_files() {
    let env = TestEnv::protected().await;
    env.advance("2h").await;
    env.set_files("data", &[("grown", 3 << 30)]);
    env.ok("backup wiki").await;

    let output = env.run("rollback wiki --at 1h").await;
    output.assert_has("The PVC has 3.0 GiB now");
    env.ok(&format!(
        "{} --yes",
        output.command("restore").replace("FILE", "v1")
    ))
    .await;
}

#[tokio::test(start_paused = true)]
async fn suggested_restore_keeps_the_user_and_each_result_names_its_pvc() {
    let env = protected_stateful_set().await;

    let output = env.ok("rollback db --user 1000:1000 --yes").await;

    let suggested = output.command("restore");
    assert!(suggested.contains("--user 1000:1000"), "{output}");
    output.assert_has("PVC data-db-0: Restored");
    output.assert_has("PVC data-db-1: Restored");
}

#[tokio::test(start_paused = true)]
async fn backups_in_a_former_repository_are_restored_through_the_policy() {
    let env = changed().await;
    env.advance("2h").await;
    let mut spec = env.get("repositories/nas")["spec"].take();
    spec["backend"]["s3"]["bucket"] = json!("second");
    spec["create"] = json!({ "enabled": true });
    env.put("repositories/second", json!({ "spec": spec }));
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "repository": { "name": "second" } } }),
    );
    env.settle().await;
    env.ok("restore wiki --to copy").await;
    assert!(env.files("copy").contains_key("v1"));
    env.ok("backup wiki").await;
    for (flags, expected) in [("--at 1h", "v1"), ("", "v2"), ("--repository nas", "v1")] {
        env.ok(&format!("rollback wiki --yes {flags}")).await;
        assert_eq!(contents(&env), expected, "{flags}");
    }
}

#[tokio::test(start_paused = true)]
async fn confirmation_says_what_each_pvc_loses() {
    let env = two_pvcs().await;
    env.set_files("data", &[("v1", 96), ("new", 0)]);
    let full = json!({ "restore": { "checked": { "changes": { "undoNeedsRoom": true } } } });
    env.set_fault(Op::Check, Fault::Report(json!({ "result": full })));

    let output = env.answer(ROLLBACK, &["no"]).await;

    output
        .assert_has(" ago, 1.0 GiB).")
        .assert_has("has 96 B now. The rollback DELETES 1 file (0 B) and REPLACES at least 1 file.")
        .assert_has("an undo needs a larger PVC");
    assert_eq!(output.text.matches("safety backup").count(), 1, "{output}");
}

#[tokio::test(start_paused = true)]
async fn question_names_the_first_files_to_delete() {
    let env = TestEnv::protected().await;
    let names = ["a\u{1b}[2J", "b", "c", "d", "e", "f", "g"];
    env.set_files("data", &names.map(|name| (name, 1)));

    let output = env.answer(ROLLBACK, &["no"]).await;

    output.assert_has("  Files to delete: a [2J, b, c, d, e and 2 more\n");
}

#[tokio::test(start_paused = true)]
async fn failure_says_once_that_nothing_was_changed_and_only_if_that_holds_for_all_pvcs() {
    let env = two_pvcs().await;
    for step in [Op::Check, Op::Restore] {
        env.set_fault(step, Fault::Fail(OperationFailed, "the volume is too small"));
        let output = env.run("rollback wiki --yes").await;
        assert_eq!(output.text.matches("Nothing was").count(), 1, "{output}");
        env.clear_faults();
    }

    env.take_steps();
    let (output, ()) = tokio::join!(env.run("rollback wiki --yes"), async {
        env.reached("backup").await;
        env.edit_backups(|backup| backup.damaged = backup.source.path.ends_with("logs"));
    });
    output
        .assert_has("PVC data: Restored")
        .assert_has("cannot restore PVC logs");
    assert!(!output.text.contains("Nothing was"), "{output}");
}

#[tokio::test(start_paused = true)]
async fn answer_other_than_yes_or_no_is_asked_again() {
    let env = TestEnv::protected().await;

    let declined = env.answer(ROLLBACK, &["y", "", "yes please", "no"]).await;
    assert_eq!((declined.code, env.take_steps().as_str()), (4, "check"));

    let confirmed = env.answer(ROLLBACK, &["y", " YES "]).await;
    assert_eq!(confirmed.assert_has("found no file to delete").code, 0);
}

#[tokio::test(start_paused = true)]
async fn dry_run_shows_the_review_and_changes_nothing() {
    let env = changed().await;
    for flags in ["--dry-run", "--dry-run=server --yes"] {
        env.ok(&format!("{ROLLBACK} {flags}"))
            .await
            .assert_has("Files to delete: v2")
            .assert_has("written after this check are also deleted");
        assert_eq!((env.take_steps(), contents(&env)), ("check".into(), "v2".into()));
        assert!(env.names("restores").is_empty() && env.get(LEASE).is_null());
    }
}
