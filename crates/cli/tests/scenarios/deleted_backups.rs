//! Checks that a backup which a user deleted, or which failed, is not restored unasked once a scan lists it again
//! (`docs/design/history.md#deleted-and-failed-backups`).

use holdfast_api::names;
use jiff::SignedDuration;
use serde_json::json;

use super::cleanup::wait;
use super::history::{create_pvc, files, offered};
use super::passed_over::{annotate, offered_choice};
use super::reapply::{App, MIB, OBJECTS, Object, POLICY, PVC, Scope, latest};
use super::renames::stored;
use super::{Fault, Op, TestEnv};

/// The exit code of a command that needs a choice.
const ASKS: u8 = 4;
const SCOPES: [Scope; 2] = [Scope::Namespace, Scope::Cluster];

/// Has the backups `v0` and `bad`.
async fn with_bad_backup(scope: Scope) -> App {
    let app = App::new(scope, latest(9)).await;
    app.back_up("bad", 4 * MIB).await;
    app
}

fn delete_backup(app: &App, file: &str) {
    app.env.delete(&app.snapshot(file).unwrap());
}

fn set_protection(env: &TestEnv, settings: &serde_json::Value) {
    let patch = json!({ "spec": { "deletionProtection": settings } });
    env.put("clusterrepositories/nas", patch);
}

/// Creates a Restore of the policy into the new PVC `name`, directly or as its volume populator.
fn restore(env: &TestEnv, name: &str, is_populator: bool) {
    let target = if is_populator {
        json!({ "populator": {} })
    } else {
        json!({ "pvc": { "name": name } })
    };
    let spec = json!({ "source": { "fromPolicy": { "name": "wiki" } }, "target": target });
    env.put(&format!("restores/{name}"), json!({ "spec": spec }));
    if is_populator {
        let source = json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": name });
        create_pvc(env, name, json!({ "dataSourceRef": source }));
    }
}

/// Asserts that the Restore waits because of a deleted backup, and returns its conditions.
#[track_caller]
fn question(env: &TestEnv, name: &str) -> String {
    let conditions = env.get(&format!("restores/{name}"))["status"]["conditions"].take();
    let mut all = conditions.as_array().unwrap().iter();
    let ready = all.find(|found| found["type"] == "Ready").unwrap();
    assert_eq!(ready["reason"], "SnapshotsInBin", "{ready}");
    ready["message"].as_str().unwrap().to_owned()
}

/// Asserts that nothing takes `bad` or passes over it unasked, and that each answer works.
async fn assert_asks(app: &App) {
    let env = &app.env;
    env.set_files("data", &[("now", 4 * MIB)]);
    let rollback = env.run("rollback wiki --yes").await;
    assert_eq!(rollback.assert_has("deleted").code, ASKS, "{rollback}");
    assert_eq!(files(env, "data"), "now");
    env.ok("restore wiki --to copy").await.assert_has("deleted");
    assert_eq!(files(env, "copy"), "v0");

    restore(env, "older", true);
    restore(env, "newer", false);
    env.settle().await;
    question(env, "older");
    env.ok("approve restore/older --yes").await;
    annotate(env, "restores/newer", &offered_choice(&question(env, "newer"))).await;
    assert_eq!([files(env, "older"), files(env, "newer")], ["v0", "bad"]);

    env.delete(PVC);
    env.settle().await;
    let recovery = env.run("restore --all --yes").await;
    assert!(recovery.code != 0 && env.get(PVC).is_null(), "{recovery}");
    env.ok(offered(&recovery, "the older backup")[0]).await;
    assert_eq!(files(env, "data"), "v0");

    // While a loss is open, health names the last backup before it, even a deleted one.
    assert!(!app.reports("PvcRecreated").await);
    let health = env.get(POLICY)["status"]["health"]["pvcs"][0].take();
    let good = env.get(&app.snapshot("v0").unwrap())["status"]["timing"].take();
    assert_eq!(
        health["lastGoodBackup"]["startTime"], good["startTime"],
        "{health}"
    );
}

/// Asserts that commands and Restores take this backup without a question.
async fn assert_takes(app: &App, file: &str) {
    let env = &app.env;
    restore(env, "filled", true);
    restore(env, "copy", false);
    env.settle().await;
    assert_eq!([files(env, "filled"), files(env, "copy")], [file, file]);

    env.delete(PVC);
    env.settle().await;
    env.ok("restore --all --yes").await;
    assert_eq!(files(env, "data"), file);
}

#[tokio::test(start_paused = true)]
async fn deleted_backup_is_a_question_after_its_namespace_is_lost() {
    for scope in SCOPES {
        let mut app = with_bad_backup(scope).await;
        delete_backup(&app, "bad");
        app.env.settle().await;

        app.reapply(Object::Namespace).await;
        app.reapply(Object::Namespace).await;

        assert_eq!(app.managed(), "v0");
        assert_asks(&app).await;
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_backups_that_were_once_adopted_displace_no_other() {
    for (deletion_policy, managed) in [("Delete", "new v0"), ("Retain", "bad new v0 worse")] {
        let mut app = with_bad_backup(Scope::Cluster).await;
        app.back_up("worse", 4 * MIB).await;
        app.edit_rules(latest(3)).await;
        app.reapply(Object::Namespace).await;

        for file in ["bad", "worse"] {
            let spec = json!({ "deletionPolicy": deletion_policy });
            app.env.put(&app.snapshot(file).unwrap(), json!({ "spec": spec }));
            delete_backup(&app, file);
        }
        wait(&app.env).await;
        app.reapply(Object::Namespace).await;
        app.back_up("new", 4 * MIB).await;

        assert_eq!(app.managed(), managed, "{deletion_policy}");
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_backup_is_a_question_if_the_operator_missed_the_end_of_its_entry() {
    let mut app = with_bad_backup(Scope::Cluster).await;
    delete_backup(&app, "bad");
    app.env.settle().await;

    app.env.stop_operator().await;
    app.delete(Object::Namespace);
    app.env.settle().await;
    app.env.start_operator().await;
    wait(&app.env).await;
    app.apply();
    wait(&app.env).await;

    assert_eq!(app.managed(), "v0");
    assert_asks(&app).await;
}

#[tokio::test(start_paused = true)]
async fn deleted_backup_that_its_deletion_policy_keeps_is_a_question() {
    for (policy, loses_namespace) in [("Retain", false), ("Retain", true), ("Orphan", true)] {
        let mut app = with_bad_backup(Scope::Cluster).await;
        let key = app.snapshot("bad").unwrap();
        app.env.put(&key, json!({ "spec": { "deletionPolicy": policy } }));
        app.env.delete(&key);
        wait(&app.env).await;

        if loses_namespace {
            // The first loss lets the new policy adopt the backup.
            app.reapply(Object::Namespace).await;
            app.reapply(Object::Namespace).await;
        }

        assert_asks(&app).await;
    }
}

#[tokio::test(start_paused = true)]
async fn deletion_that_is_pending_when_its_namespace_is_lost_is_a_question() {
    for settings in [json!({ "threshold": 1 }), json!({ "recoveryWindow": "0s" })] {
        let mut app = with_bad_backup(Scope::Cluster).await;
        set_protection(&app.env, &settings);
        app.env.settle().await;
        delete_backup(&app, "bad");
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;

        app.reapply(Object::Namespace).await;

        assert_asks(&app).await;
    }
}

#[tokio::test(start_paused = true)]
async fn restore_waits_while_the_deletion_of_the_newest_backup_is_held() {
    let app = with_bad_backup(Scope::Cluster).await;
    set_protection(&app.env, &json!({ "threshold": 1 }));
    app.env.settle().await;
    delete_backup(&app, "bad");
    app.env.settle().await;

    restore(&app.env, "copy", true);
    app.env.settle().await;

    question(&app.env, "copy");
    app.env.ok("approve restore/copy --yes").await;
    app.env.settle().await;
    assert_eq!(files(&app.env, "copy"), "v0");
}

#[tokio::test(start_paused = true)]
async fn volume_does_not_start_empty_because_its_only_backup_was_deleted() {
    for scope in SCOPES {
        let mut app = App::new(scope, latest(9)).await;
        delete_backup(&app, "v0");
        app.env.settle().await;
        app.delete(Object::Namespace);
        wait(&app.env).await;

        // A GitOps tool applies everything at once.
        app.apply();
        restore(&app.env, "copy", true);
        wait(&app.env).await;

        let message = question(&app.env, "copy");
        app.env
            .run("doctor")
            .await
            .assert_has("restores the Snapshot NAME");
        app.env.delete(PVC);
        app.env.settle().await;
        let recovery = app.env.run("restore --all --yes").await;
        assert_ne!(recovery.assert_has("deleted").code, 0, "{recovery}");
        annotate(&app.env, "restores/copy", &offered_choice(&message)).await;
        assert_eq!(files(&app.env, "copy"), "v0");
    }
}

#[tokio::test(start_paused = true)]
async fn backup_that_stayed_when_another_object_was_deleted_is_no_question() {
    for object in OBJECTS {
        for policy in ["Delete", "Retain"] {
            let mut app = App::new(Scope::Cluster, latest(9)).await;
            app.scheduled_backup("v1", 4 * MIB).await;
            let key = app.snapshot("v1").unwrap();
            app.env.put(&key, json!({ "spec": { "deletionPolicy": policy } }));

            app.reapply(object).await;

            assert_takes(&app, "v1").await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn undeleted_backup_is_no_question_after_its_namespace_is_lost() {
    let mut app = with_bad_backup(Scope::Cluster).await;
    delete_backup(&app, "bad");
    app.env.settle().await;
    app.env.ok("undelete --all").await;

    app.reapply(Object::Namespace).await;

    assert_takes(&app, "bad").await;
}

/// Takes the backup `torn`, during which the application restarts between its hooks.
async fn back_up_during_restart(env: &TestEnv, loses_result: bool) {
    env.set_files("data", &[("torn", 4 * MIB)]);
    env.set_fault(Op::Backup, Fault::Stall);
    let spec = json!({ "policyRef": { "name": "wiki" } });
    env.put("snapshots/torn", json!({ "spec": spec }));
    env.advance("20s").await;
    let hooks = json!({ "restartedPod": "wiki-0" });
    env.put("snapshots/torn", json!({ "status": { "hooks": hooks } }));

    env.clear_faults();
    if loses_result {
        let error = json!({ "class": "OperationFailed", "message": "cannot list" });
        env.set_fault(Op::Backup, Fault::Report(json!({ "error": error })));
    }
    wait(env).await;
    env.clear_faults();
    assert_eq!(env.get("snapshots/torn")["status"]["phase"], "Failed");
    assert_eq!(stored(env), ["v0", "torn"]);
}

#[tokio::test(start_paused = true)]
async fn failed_backup_is_passed_over_after_its_namespace_or_policy_is_lost() {
    for scope in SCOPES {
        for object in [Object::Namespace, Object::Policy] {
            let mut app = App::new(scope, latest(1)).await;
            back_up_during_restart(&app.env, false).await;

            app.reapply(object).await;
            app.reapply(Object::Namespace).await;

            assert_eq!(app.managed(), "v0");
            assert_takes(&app, "v0").await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn recovery_of_a_deleted_namespace_passes_over_a_failed_backup() {
    for (is_binned, loses_result) in [(false, false), (true, false), (false, true)] {
        let app = App::new(Scope::Cluster, latest(9)).await;
        let env = &app.env;
        back_up_during_restart(env, loses_result).await;
        if is_binned {
            env.delete("snapshots/torn");
            env.settle().await;
        }

        env.delete("namespaces/shop");
        wait(env).await;
        env.ok("restore --all --yes").await;

        assert_eq!(files(env, "data"), "v0");
    }
}

#[tokio::test(start_paused = true)]
async fn doctor_names_the_dates_of_misdated_backups_and_offers_no_purge() {
    let app = App::new(Scope::Namespace, latest(9)).await;
    let env = &app.env;
    let mut copies = Vec::new();
    env.edit_backups(|backup| copies.extend([backup.clone(), backup.clone(), backup.clone()]));
    for (day, mut backup) in (365..).zip(copies) {
        backup.id = format!("{day:032}");
        backup.start += SignedDuration::from_hours(24 * day);
        env.add_older_backup(&backup);
    }
    let request = json!({ names::SCAN_REQUESTED_AT: env.now() });
    env.put(
        "repositories/nas",
        json!({ "metadata": { "annotations": request } }),
    );
    wait(env).await;

    for line in ["doctor", "doctor -o wide"] {
        let report = env.run(line).await;
        assert!(!report.text.contains("purge"), "{report}");
        for date in ["2027-01-01", "2027-01-02", "2027-01-03"] {
            report.assert_has(date);
        }
    }
    assert_takes(&app, "v0").await;
}
