//! Tests of how stopped backups are reported, brought back and accepted.

use holdfast_protocol::metadata::PROTECTION_TAG;
use serde_json::{Value, json};

use super::{Fault, Op, TestEnv};

const CRON: &str = "*/2 * * * *";
const SCHEDULE: &str = "snapshotschedules/wiki";
const POLICY: &str = "snapshotpolicies/wiki";
const ERROR: &str = "Error BackupsStopped";
const WARNING: &str = "Warning BackupsStopped";

/// An application with two PVCs, whose schedule has not run yet.
async fn protected() -> TestEnv {
    let env = TestEnv::unprotected(&["shop"], &["data", "index"]).await;
    env.ok(&format!(
        "protect deployment/wiki --schedule '{CRON}' --keep latest=7"
    ))
    .await;
    env.settle().await;
    env
}

/// Deletes the objects, and waits for the scan that follows.
async fn delete(env: &TestEnv, objects: &[&str]) {
    objects.iter().for_each(|object| env.delete(object));
    env.settle().await;
    env.advance("2m").await;
}

/// Runs the first command that `doctor` prints with this verb.
async fn follow(env: &TestEnv, verb: &str, answers: &[&str]) {
    let output = env.answer(&env.run("doctor").await.command(verb), answers).await;
    assert_eq!(output.code, 0, "{output}");
}

fn crons(env: &TestEnv) -> Vec<Value> {
    let schedules = env.list("snapshotschedules").into_iter();
    schedules
        .map(|schedule| schedule["spec"]["schedule"]["cron"].clone())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn deleted_schedule_or_policy_is_one_error_whose_remedy_brings_back_the_settings() {
    for (objects, answers, is_tenant) in [
        (&[SCHEDULE][..], &[][..], false),
        (&[POLICY], &["yes"], false),
        (&[SCHEDULE, POLICY], &["yes"], false),
        (&[SCHEDULE, POLICY], &["yes"], true),
    ] {
        let env = protected().await;
        env.advance("2m").await;
        if is_tenant {
            env.forbid("list", "clusterrepositories");
        }
        delete(&env, objects).await;
        assert_eq!(env.findings("").await, [WARNING], "{objects:?}");
        env.stop_operator().await;
        env.advance("16m").await;
        env.start_operator().await;
        assert_eq!(env.findings("").await, [ERROR], "{objects:?}");
        assert!(env.metrics().contains(r#"reason="BackupsStopped",level="error""#));
        follow(&env, "protect", answers).await;
        assert_eq!(env.findings("").await, [""; 0], "{objects:?}");
        assert_eq!(crons(&env), [CRON]);
        assert_eq!(env.get(POLICY)["spec"]["retention"]["keepLatest"], 7);
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_schedule_stops_the_backups_of_its_pvcs_until_it_is_corrected() {
    for (field, invalid, valid) in [
        ("timezone", "Europe/Berln", "Europe/Berlin"),
        ("cron", "0 0 30 2 *", CRON),
    ] {
        let env = protected().await;
        let summary = || env.get(POLICY)["status"]["health"]["summary"].clone();
        env.advance("2m").await;

        env.put(SCHEDULE, json!({ "spec": { "schedule": { field: invalid } } }));
        env.settle().await;
        env.advance("30m").await;
        assert_eq!(summary(), "BackupsStopped+1", "{invalid}");
        assert!(env.metrics().contains(r#"reason="BackupsStopped",level="error""#));
        assert_eq!(env.findings("").await, ["Error InvalidSchedule"]);
        let status = env.run("status").await;
        assert!(!status.to_string().contains("Healthy"), "{status}");

        env.put(SCHEDULE, json!({ "spec": { "schedule": { field: valid } } }));
        env.settle().await;
        env.advance("3m").await;
        assert_eq!(summary(), "Healthy", "{valid}");
        assert_eq!(env.findings("").await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn protect_fails_while_the_status_of_a_returned_policy_is_stale() {
    const PROTECT: &str = "protect deployment/wiki --yes --wait=false";
    let env = protected().await;
    delete(&env, &[SCHEDULE, POLICY]).await;
    env.add_application("shop", "wiki", &["data", "index", "new"])
        .await;
    env.server.on_write(|write, _| {
        let is_status = write.path.contains("/snapshotpolicies/wiki/status");
        is_status.then_some(http::StatusCode::INTERNAL_SERVER_ERROR)
    });

    let output = env.run(PROTECT).await;
    assert_ne!(output.code, 0, "{output}");
    output.assert_has("has not updated the status of policy wiki");

    env.server.on_write(|_, _| None);
    env.advance("5m").await;
    env.ok(PROTECT).await;
    assert_eq!(env.get(POLICY)["spec"]["sources"].as_array().unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn repository_that_is_deleted_with_its_policy_is_one_error_until_both_are_back() {
    for (repository, flags) in [("repositories/nas", ""), ("clusterrepositories/nas", "--cluster")] {
        let env = TestEnv::new().await;
        env.init(flags).await;
        env.add_application("shop", "wiki", &["data", "index"]).await;
        env.ok(&format!("protect deployment/wiki --schedule '{CRON}'"))
            .await;
        env.settle().await;
        env.stop_operator().await;
        delete(&env, &[SCHEDULE, POLICY, repository]).await;
        env.start_operator().await;
        env.settle().await;
        env.advance("16m").await;
        let report = env.run("doctor").await;
        assert_eq!(env.findings("").await, [ERROR], "{report}");
        assert!(env.metrics().contains(r#"reason="BackupsStopped",level="error""#));
        assert!(report.command("init").contains(&format!("--name nas {flags}")));
        env.init(&format!("--existing {flags}")).await;
        assert_eq!(env.findings("").await, [ERROR], "{repository}");
        follow(&env, "protect", &["yes"]).await;
        assert_eq!(env.findings("").await, [""; 0], "{repository}");
        assert_eq!(crons(&env), [CRON]);
        assert!(!env.metrics().contains("kopiur_pvc_problem{"));
    }
}

#[tokio::test(start_paused = true)]
async fn protect_all_brings_back_a_schedule_that_never_ran() {
    for objects in [&[SCHEDULE][..], &[SCHEDULE, POLICY]] {
        let env = protected().await;
        env.put(
            SCHEDULE,
            json!({ "metadata": { "labels": { "kustomize.toolkit.fluxcd.io/name": "apps" } } }),
        );
        env.ok("backup wiki").await;
        delete(&env, objects).await;
        env.ok("protect --all --dry-run -o yaml").await.assert_has(CRON);
        assert!(crons(&env).is_empty());
        env.ok("protect --all -A --yes").await.assert_has("Flux");
        assert_eq!(crons(&env), [CRON]);
    }
}

#[tokio::test(start_paused = true)]
async fn protect_waits_for_the_record_and_yes_confirms_no_forged_setting() {
    let env = protected().await;
    env.ok("backup wiki").await;
    env.edit_backups(|backup| {
        let hook = json!({ "podSelector": { "matchLabels": { "app": "wiki" } }, "command": ["steal"] });
        let mut record: Value = serde_json::from_str(&backup.tags[PROTECTION_TAG]).unwrap();
        record["hooks"] = json!({ "beforeSnapshot": [{ "workloadExec": hook }] });
        record["retention"] = json!({ "keepLatest": 1 });
        record["user"] = json!({ "privilegedMode": true });
        backup.tags.insert(PROTECTION_TAG.to_owned(), record.to_string());
    });
    env.confine_to("shop");
    env.delete(SCHEDULE);
    env.delete(POLICY);
    tokio::time::sleep(std::time::Duration::from_secs(15)).await;
    env.ok("protect deployment/wiki --yes").await.assert_has("steal");
    assert_eq!(crons(&env), [CRON]);
    let spec = env.get(POLICY)["spec"].take();
    assert!(spec["hooks"].is_null() && spec["retention"].is_null(), "{spec}");
    assert_ne!(spec["mover"]["privilegedMode"], true);
    assert!(env.findings("").await.contains(&"Error HooksMissing".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn new_settings_do_not_drop_recorded_hooks_silently() {
    let env = protected().await;
    env.edit_backups(|backup| {
        let hook = json!({ "podSelector": { "matchLabels": { "app": "wiki" } }, "command": ["dump"] });
        let mut record: Value = serde_json::from_str(&backup.tags[PROTECTION_TAG]).unwrap();
        record["hooks"] = json!({ "beforeSnapshot": [{ "workloadExec": hook }] });
        backup.tags.insert(PROTECTION_TAG.to_owned(), record.to_string());
    });
    delete(&env, &[SCHEDULE, POLICY]).await;

    env.ok("protect deployment/wiki --keep latest=9 --yes").await;

    assert_eq!(env.findings("").await, ["Error HooksMissing"]);
    follow(&env, "accept", &[]).await;
    assert_eq!(env.findings("").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn pvc_that_left_its_policy_returns_to_it() {
    let env = protected().await;
    env.put(
        POLICY,
        json!({ "spec": { "sources": [{ "pvc": { "name": "data" } }] } }),
    );
    env.settle().await;
    env.advance("16m").await;
    assert_eq!(env.findings("").await, [ERROR]);
    follow(&env, "protect", &["yes"]).await;
    assert_eq!(env.findings("").await, [""; 0]);
    assert_eq!(env.names("snapshotpolicies"), ["wiki"]);
}

#[tokio::test(start_paused = true)]
async fn suspension_is_an_error_after_a_week_and_its_acceptance_ends_with_it() {
    for object in ["schedule/wiki", "policy/wiki", "clusterrepository/nas"] {
        let env = protected().await;
        for verb in ["accept", "resume"] {
            env.ok(&format!("suspend {object}")).await;
            env.settle().await;
            env.advance("6d").await;
            env.ok("doctor").await;
            env.advance("25h").await;
            assert_eq!(env.findings("").await, [ERROR], "{object}");
            follow(&env, verb, &[]).await;
            env.advance("5m").await;
            env.ok("doctor").await;
            env.ok(&format!("resume {object}")).await;
            env.settle().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn accept_waits_until_the_operator_has_seen_the_suspension() {
    let env = protected().await;
    env.stop_operator().await;
    env.ok("suspend policy/wiki").await;

    let restart = async {
        tokio::time::sleep(std::time::Duration::from_secs(10)).await;
        env.start_operator().await;
    };
    let (output, ()) = tokio::join!(env.ok("accept policy/wiki"), restart);

    output.assert_has("Accepted that policy wiki");
}

#[tokio::test(start_paused = true)]
async fn accepting_a_policy_without_a_schedule_accepts_nothing_else() {
    let env = protected().await;
    delete(&env, &[SCHEDULE]).await;
    env.ok("accept pvc/data").await;
    env.advance("1h").await;
    env.ok("protect --all --yes").await;
    assert!(crons(&env).is_empty());
    assert_eq!(env.findings("").await, [""; 0]);
    assert!(env.get("persistentvolumeclaims/data")["metadata"]["labels"].is_null());
    delete(&env, &["deployments/wiki", "persistentvolumeclaims/data"]).await;
    assert_eq!(env.findings("").await, ["Error PvcMissing"]);
}

#[tokio::test(start_paused = true)]
async fn unused_pvc_is_a_warning_that_its_label_ends() {
    let env = protected().await;
    delete(&env, &[SCHEDULE, POLICY, "deployments/wiki"]).await;
    env.advance("1h").await;
    assert_eq!(env.findings("").await, [WARNING]);
    env.add_application("shop", "wiki", &["data"]).await;
    env.advance("11m").await;
    assert_eq!(env.findings("").await, [ERROR]);
    follow(&env, "accept", &[]).await;
    follow(&env, "accept", &[]).await;
    assert_eq!(env.findings("").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn schedule_whose_runs_never_start_is_one_error() {
    let env = protected().await;
    env.server.on_write(|write, _| {
        write
            .path
            .ends_with("/snapshots")
            .then_some(http::StatusCode::FORBIDDEN)
    });
    env.advance("30m").await;
    assert_eq!(env.findings("").await, ["Error ApiRequestRejected"]);
    env.put(
        SCHEDULE,
        json!({ "spec": { "schedule": { "startingDeadlineSeconds": 0 } } }),
    );
    assert_eq!(env.findings("").await, ["Error BackupsOverdue"]);
}

#[tokio::test(start_paused = true)]
async fn first_backup_after_a_suspension_is_not_overdue() {
    for object in ["schedule/wiki", "policy/wiki"] {
        let env = protected().await;
        env.ok(&format!("suspend {object}")).await;
        env.settle().await;
        env.advance("1d").await;
        env.set_fault(Op::Backup, Fault::Stall);
        env.ok(&format!("resume {object}")).await;
        env.settle().await;
        env.advance("3m").await;
        env.ok("doctor").await;
    }
}
