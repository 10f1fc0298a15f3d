//! Checks that a doubtful backup never stands in for a good one (`docs/design/history.md#good-backups`).

use holdfast_api::names;
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::testing::history::{create_pvc, files, offered};
use crate::testing::passed_over::{annotate, offered_choice};
use crate::testing::renames::{back_up, lose_pvc, protected};
use crate::testing::{TestEnv, history};

const YEAR: SignedDuration = SignedDuration::from_hours(365 * 24);
/// The exit code of a command that needs a choice.
const ASKS: u8 = 4;

/// Takes a backup on a node whose clock is ahead.
async fn back_up_misdated(env: &TestEnv, file: &str, ahead: SignedDuration) {
    env.set_files("data", &[(file, 2 << 20)]);
    env.ok(&format!("backup wiki --name {file}")).await;
    let mut start = Timestamp::MIN;
    env.edit_backups(|backup| {
        if backup.files.contains_key(file) {
            backup.start += ahead;
            start = backup.start;
        }
    });
    let status = json!({ "timing": { "startTime": start } });
    env.put(&format!("snapshots/{file}"), json!({ "status": status }));
    env.settle().await;
}

/// Creates the PVC and its volume populator, as a GitOps tool does. `from` adds to `fromPolicy`.
fn populate(env: &TestEnv, pvc: &str, mut from: Value) {
    from["name"] = json!("wiki");
    let spec = json!({ "source": { "fromPolicy": from }, "target": { "populator": {} } });
    env.put(&format!("restores/{pvc}"), json!({ "spec": spec }));
    let source = json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": pvc });
    create_pvc(env, pvc, json!({ "dataSourceRef": source }));
}

/// The reason and the message of the Restore's Ready condition.
fn ready(env: &TestEnv, restore: &str) -> (String, String) {
    let conditions = env.get(&format!("restores/{restore}"))["status"]["conditions"].take();
    let mut all = conditions.as_array().unwrap().iter();
    let ready = all.find(|found| found["type"] == "Ready").unwrap();
    let text = |field: &str| ready[field].as_str().unwrap().to_owned();
    (text("reason"), text("message"))
}

/// Asserts that the PVC's populator waits for a user, and returns its message.
#[track_caller]
fn question(env: &TestEnv, pvc: &str) -> String {
    let (reason, message) = ready(env, pvc);
    assert_eq!(reason, "BackupInDoubt", "{message}");
    let claim = env.get(&format!("persistentvolumeclaims/{pvc}"));
    assert_eq!(claim["status"]["phase"], "Pending");
    message
}

/// Ends the wait of the PVC's populator, with the first backup that it offers or else with the newest.
async fn answer(env: &TestEnv, pvc: &str, takes_offer: bool) {
    let message = question(env, pvc);
    if takes_offer {
        annotate(env, &format!("restores/{pvc}"), &offered_choice(&message)).await;
    } else {
        env.ok(&format!("approve restore/{pvc} --yes")).await;
        env.settle().await;
    }
}

fn health(env: &TestEnv) -> Value {
    env.get("snapshotpolicies/wiki")["status"]["health"]["pvcs"][0].take()
}

async fn without_schedule() -> TestEnv {
    let env = protected().await;
    env.put(
        "snapshotschedules/wiki",
        json!({ "spec": { "schedule": { "suspend": true } } }),
    );
    env.settle().await;
    env
}

/// A new cluster that has the policy of `old`.
async fn rebuilt(old: &TestEnv) -> TestEnv {
    let policy = old.get("snapshotpolicies/wiki")["spec"].take();
    let new = old.replace_cluster().await;
    new.init("--existing").await;
    new.put("snapshotpolicies/wiki", json!({ "spec": policy }));
    new.settle().await;
    new
}

#[tokio::test(start_paused = true)]
async fn two_scheduled_times_without_a_good_backup_are_an_error_until_accepted() {
    let env = protected().await;
    let sound = health(&env)["lastGoodBackup"].take();
    back_up(&env, "wiki", "db.busy").await;
    assert_eq!(health(&env)["lastGoodBackup"], sound);
    assert_eq!(env.findings("").await, ["Warning DatabaseChanged"]);

    env.advance("3d").await;
    assert_eq!(health(&env)["lastGoodBackup"], sound);
    let report = env.run("doctor").await;
    assert_ne!(report.code, 0, "{report}");
    report.assert_has("BackupsOverdue").assert_has("no good backup");

    env.ok(&report.command("accept pvc/data --inconsistent")).await;
    assert_eq!(env.findings("").await, [""; 0]);
    assert_ne!(health(&env)["lastGoodBackup"], sound);
}

#[tokio::test(start_paused = true)]
async fn pvc_with_only_doubtful_backups_has_no_good_one_but_can_be_recovered() {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.set_files("data", &[("db.busy", 1 << 30)]);
    env.ok("protect deployment/wiki").await;
    env.settle().await;
    assert_eq!(health(&env)["lastGoodBackup"], Value::Null);

    lose_pvc(&env).await;
    env.run("doctor").await.assert_has("PvcMissing");
    env.ok("restore --all --yes").await;
    assert_eq!(files(&env, "data"), "db.busy");
}

#[tokio::test(start_paused = true)]
async fn rollback_asks_between_a_torn_backup_and_a_recent_good_one() {
    for (label, file) in [
        ("# the last good backup", "v1"),
        ("# the newer backup", "db.busy"),
    ] {
        let env = protected().await;
        back_up(&env, "wiki", "db.busy").await;
        env.set_files("data", &[("now", 2 << 20)]);

        let output = env.run("rollback wiki --yes").await;
        assert_eq!(
            (output.code, files(&env, "data").as_str()),
            (ASKS, "now"),
            "{output}"
        );
        let command = offered(&output, label)[0].split('#').next().unwrap();
        env.ok(command.trim()).await;
        assert_eq!(files(&env, "data"), file);
    }
}

#[tokio::test(start_paused = true)]
async fn restore_of_a_lost_pvc_asks_before_it_takes_a_torn_backup() {
    let env = protected().await;
    back_up(&env, "wiki", "db.busy").await;
    lose_pvc(&env).await;

    let output = env.run("restore wiki --yes").await;
    assert_eq!(output.code, ASKS, "{output}");
    let command = offered(&output, "# the last good backup")[0]
        .split('#')
        .next()
        .unwrap();
    env.ok(command.trim()).await;
    assert_eq!(files(&env, "data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn good_backup_that_is_over_a_week_older_is_only_named() {
    let env = without_schedule().await;
    let sound = health(&env)["lastGoodBackup"]["snapshot"].take();
    let sound = sound.as_str().unwrap();
    env.advance("8d").await;
    back_up(&env, "wiki", "db.busy").await;
    env.ok("rollback wiki --yes").await.assert_has(sound);

    lose_pvc(&env).await;
    populate(&env, "data", json!({}));
    env.settle().await;
    assert_eq!(files(&env, "data"), "db.busy");
    assert!(ready(&env, "data").1.contains(sound));
}

#[tokio::test(start_paused = true)]
async fn misdated_backup_never_becomes_the_newest_or_good() {
    let env = without_schedule().await;
    back_up_misdated(&env, "future", SignedDuration::from_hours(48)).await;
    back_up(&env, "wiki", "v2").await;
    let good = health(&env)["lastGoodBackup"].take();
    let start: Timestamp = good["startTime"].as_str().unwrap().parse().unwrap();
    assert!(start <= env.now(), "{good}");

    // A new cluster lists the backup again, and then its date passes.
    let env = rebuilt(&env).await;
    env.advance("3d").await;
    populate(&env, "data", json!({}));
    env.settle().await;
    assert_eq!(files(&env, "data"), "v2");
    env.ok("restore wiki --to copy").await;
    assert_eq!(files(&env, "copy"), "v2");
}

#[tokio::test(start_paused = true)]
async fn restore_by_identity_skips_a_misdated_backup() {
    let env = protected().await;
    back_up_misdated(&env, "future", YEAR).await;
    let source = json!({ "identity": { "username": "wiki", "hostname": "shop" } });
    let repository = env.get("snapshotpolicies/wiki")["spec"]["repository"].take();
    let spec = json!({ "source": source, "repository": repository, "target": { "pvc": { "name": "copy" } } });
    env.put("restores/copy", json!({ "spec": spec }));
    env.settle().await;
    assert_eq!(files(&env, "copy"), "v1");
}

#[tokio::test(start_paused = true)]
async fn populator_waits_for_a_torn_or_misdated_backup_until_a_user_chooses() {
    for (newest, takes_offer, expected) in [
        ("db.busy", true, "v1"),
        ("db.busy", false, "db.busy"),
        ("future", true, "future"),
        ("future", false, "v1"),
    ] {
        let env = protected().await;
        match newest {
            "future" => back_up_misdated(&env, newest, YEAR).await,
            _ => back_up(&env, "wiki", newest).await,
        }
        lose_pvc(&env).await;
        populate(&env, "data", json!({}));
        env.settle().await;
        answer(&env, "data", takes_offer).await;
        assert_eq!(files(&env, "data"), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn populator_waits_after_a_loss_until_a_user_chooses() {
    for (takes_offer, expected) in [(true, "v1"), (false, "fresh")] {
        let env = history::reinstalled(&["data"]).await;
        lose_pvc(&env).await;
        populate(&env, "data", json!({}));
        env.settle().await;
        answer(&env, "data", takes_offer).await;
        assert_eq!(files(&env, "data"), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn populator_with_a_time_or_an_offset_does_not_wait() {
    for has_time in [true, false] {
        let env = protected().await;
        back_up(&env, "wiki", "a.busy").await;
        env.advance("1m").await;
        let time = env.now();
        env.advance("1m").await;
        back_up(&env, "wiki", "b.busy").await;
        lose_pvc(&env).await;
        let from = if has_time {
            json!({ "asOf": time })
        } else {
            json!({ "offset": 1 })
        };
        populate(&env, "data", from);
        env.settle().await;
        assert_eq!(files(&env, "data"), "a.busy");
    }
}

#[tokio::test(start_paused = true)]
async fn acceptance_of_inconsistency_outlasts_the_cluster() {
    for is_by_name in [true, false] {
        let old = protected().await;
        if is_by_name {
            back_up(&old, "wiki", "a.busy").await;
            old.ok("accept pvc/data --inconsistent").await;
        } else {
            super::accept_all(&old).await;
        }
        back_up(&old, "wiki", "a.busy").await;

        let env = rebuilt(&old).await;
        populate(&env, "data", json!({}));
        env.settle().await;
        assert_eq!(files(&env, "data"), "a.busy");

        assert!(!env.ok("backup wiki").await.text.contains("may be inconsistent"));
        env.settle().await;
        assert!(!env.run("doctor").await.text.contains("DatabaseChanged"));

        // The new PVC adds to what it has inherited.
        env.set_files("data", &[("a.busy", 1 << 30), ("b.busy", 1 << 30)]);
        let warns = async || env.ok("backup wiki").await.text.contains("may be inconsistent");
        assert_eq!(warns().await, is_by_name);
        env.ok("accept pvc/data --inconsistent").await;
        assert!(!warns().await);
    }
}

/// The PVCs `data` and `db`, whose last run has `friday` only for `data`, unless it `is_complete`.
async fn two_pvcs(is_complete: bool) -> TestEnv {
    let env = history::protected(&["data", "db"]).await;
    for pvc in ["data", "db"] {
        env.set_files(pvc, &[("friday", 1 << 30)]);
    }
    env.ok("backup wiki").await;
    env.settle().await;
    if !is_complete {
        let mut all = env.list("snapshots").into_iter();
        let last = all.rfind(|it| it["spec"]["pvc"]["name"] == "db").unwrap();
        let key = format!("snapshots/{}", last["metadata"]["name"].as_str().unwrap());
        env.put(&key, json!({ "status": { "phase": "Failed" } }));
    }
    env.advance("5m").await;
    lose_pvc(&env).await;
    env
}

#[tokio::test(start_paused = true)]
async fn populators_of_one_policy_wait_rather_than_mix_runs() {
    for is_complete in [true, false] {
        let env = two_pvcs(is_complete).await;
        env.delete("persistentvolumeclaims/db");
        env.settle().await;
        for pvc in ["data", "db"] {
            populate(&env, pvc, json!({ "sourcePath": format!("/pvc/{pvc}") }));
        }
        env.settle().await;

        if !is_complete {
            // The wait lasts although the other PVC is in use, and gets backups.
            env.advance("2d").await;
            answer(&env, "data", true).await;
        }
        let expected = if is_complete { "friday" } else { "v1" };
        assert_eq!([files(&env, "data"), files(&env, "db")], [expected; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn populator_that_two_pvcs_share_waits_rather_than_mix_runs() {
    for (is_complete, is_ordered) in [(true, false), (true, true), (false, false), (false, true)] {
        let env = two_pvcs(is_complete).await;
        env.delete("persistentvolumeclaims/db");
        env.settle().await;
        populate(&env, "data", json!({}));
        if is_ordered {
            // A StatefulSet creates its next PVC once the first one is in use, and may have a backup.
            env.settle().await;
            env.run("backup pvc/data").await;
            env.settle().await;
        }
        let source = json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": "data" });
        create_pvc(&env, "db", json!({ "dataSourceRef": source }));
        env.settle().await;

        if is_complete {
            assert_eq!([files(&env, "data"), files(&env, "db")], ["friday"; 2]);
        } else if is_ordered {
            assert_eq!(ready(&env, "data").0, "BackupInDoubt");
        } else {
            answer(&env, "data", true).await;
            assert_eq!([files(&env, "data"), files(&env, "db")], ["v1"; 2]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn populator_of_one_pvc_takes_its_newest_backup_from_a_partial_run() {
    let env = two_pvcs(false).await;
    populate(&env, "data", json!({ "sourcePath": "/pvc/data" }));
    env.settle().await;
    assert_eq!(files(&env, "data"), "friday");
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Taken {
    Good,
    Torn,
    Misdated,
}

/// Takes the backups, each some days after the last, and compares a command and a populator with the rules.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn check_choices(backups: &[(Taken, u32)], loses_cluster: bool) {
    let mut env = without_schedule().await;
    let (mut newest, mut day, mut last_good_day) = ("v1".to_owned(), 0, 0);
    let (mut is_torn, mut passes_over) = (false, false);
    for (index, &(taken, days)) in backups.iter().enumerate() {
        env.advance(&format!("{days}d")).await;
        day += days;
        passes_over = taken == Taken::Misdated;
        if passes_over {
            back_up_misdated(&env, &format!("future{index}"), YEAR).await;
            continue;
        }

        newest = format!("b{index}{}", if taken == Taken::Torn { ".busy" } else { "" });
        back_up(&env, "wiki", &newest).await;
        if taken == Taken::Good {
            last_good_day = day;
        }
        is_torn = taken == Taken::Torn && day - last_good_day < 7;
    }
    let asks = is_torn || passes_over;

    lose_pvc(&env).await;
    if loses_cluster {
        env = rebuilt(&env).await;
    }
    let output = env.run("restore --all --yes").await;
    assert_eq!(env.get("persistentvolumeclaims/data").is_null(), asks, "{output}");
    if !asks {
        assert_eq!(files(&env, "data"), newest, "{output}");
        env.delete("persistentvolumeclaims/data");
        env.settle().await;
    }

    populate(&env, "data", json!({}));
    env.settle().await;
    if asks {
        answer(&env, "data", false).await;
    }
    assert_eq!(files(&env, "data"), newest);
}

fn check_many_choices(cases: u32) {
    let taken = prop_oneof![Just(Taken::Good), Just(Taken::Torn), Just(Taken::Misdated)];
    let backups = proptest::collection::vec((taken, prop_oneof![Just(2), Just(8)]), 1..5);
    let config = ProptestConfig {
        failure_persistence: None,
        max_shrink_iters: 20,
        ..ProptestConfig::with_cases(cases)
    };
    proptest!(config, |(backups in backups, loses_cluster in any::<bool>())| check_choices(&backups, loses_cluster));
}

#[test]
fn commands_and_restores_choose_alike_among_doubtful_backups() {
    check_many_choices(4);
}

#[test]
#[ignore = "slow"]
fn commands_and_restores_choose_alike_in_many_histories() {
    check_many_choices(60);
}
