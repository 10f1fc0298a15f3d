//! Tests that the recycle bin holds the backups that nothing replaces, and that every view counts the same backups as good
//! (`docs/design/bin.md#backups-that-nothing-replaces`).

use holdfast_api::{Snapshot, SnapshotPolicy};
use serde_json::json;

use super::cleanup::wait;
use super::history::{EARLIER, files, offered};
use super::reapply::{App, KIB, MIB, Object, POLICY, PVC, Scope, latest};
use super::renames::stored;
use super::{Fault, Op};
use crate::recovery::protection::count_pruned;

/// Seconds after which an entry that nothing holds has expired.
const EXPIRY: i64 = 5 * 3_600;

/// Has the backup `v0` of 4 MiB, a short recovery window, and no schedule.
async fn app() -> App {
    let mut app = App::new(Scope::Namespace, latest(5)).await;
    app.stop_schedule();
    let protection = json!({ "deletionProtection": { "recoveryWindow": "2h" } });
    app.env.put("repositories/nas", json!({ "spec": protection }));
    app
}

async fn delete(app: &App, file: &str) {
    app.env.delete(&app.snapshot(file).unwrap());
    wait(&app.env).await;
}

/// The backups whose expiry is held.
fn held(app: &App) -> Vec<String> {
    let entries = app.env.list("deletedsnapshots").into_iter();
    let held = entries.filter(|entry| entry["status"]["hold"].is_object());
    held.map(|entry| app.file_of(entry["spec"]["snapshot"]["id"].as_str().unwrap()))
        .collect()
}

fn is_stored(app: &App, file: &str) -> bool {
    stored(&app.env).contains(&file.to_owned())
}

/// Takes the backup `fresh` of a volume that has lost its data, and returns the reason of the error.
async fn lose_data(app: &App, is_recreated: bool) -> &'static str {
    if is_recreated {
        app.recreate_pvc().await;
        app.back_up("fresh", 4 * MIB).await;
        "PvcRecreated"
    } else {
        app.back_up("fresh", KIB).await;
        "SourceShrank"
    }
}

#[tokio::test(start_paused = true)]
async fn torn_backup_does_not_release_the_last_good_one() {
    let app = app().await;
    delete(&app, "v0").await;
    app.back_up("db.busy", 4 * MIB).await;
    app.pass_seconds(EXPIRY).await;
    assert_eq!(held(&app), ["v0"]);

    app.back_up("v1", 4 * MIB).await;
    app.pass_seconds(EXPIRY).await;
    assert!(!is_stored(&app, "v0"));
}

#[tokio::test(start_paused = true)]
async fn last_good_backup_is_held_beside_torn_ones_until_they_are_accepted() {
    let app = app().await;
    app.back_up("db.busy", 4 * MIB).await;
    delete(&app, "v0").await;
    assert_eq!(held(&app), ["v0"]);

    app.env.ok("accept pvc/data --inconsistent").await;
    app.env.settle().await;
    assert_eq!(held(&app), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn deleting_the_last_backup_before_a_loss_ends_neither_the_error_nor_the_data() {
    for (is_recreated, has_older) in [(false, false), (false, true), (true, false), (true, true)] {
        let app = app().await;
        app.back_up("v1", 4 * MIB).await;
        if !has_older {
            delete(&app, "v0").await;
        }
        let reason = lose_data(&app, is_recreated).await;
        delete(&app, "v1").await;
        app.pass_seconds(EXPIRY).await;
        assert!(app.reports(reason).await, "{reason} has ended");
        assert_eq!(held(&app), ["v1"], "{reason}");

        app.env.ok("accept pvc/data").await.assert_has("undelete");
        assert!(!app.reports(reason).await);
        app.pass_seconds(EXPIRY).await;
        assert!(!is_stored(&app, "v1"), "{reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn doctor_leads_from_a_deleted_backup_back_to_the_lost_data() {
    let app = app().await;
    lose_data(&app, false).await;
    delete(&app, "v0").await;

    let report = app.env.run("doctor").await;
    app.env.ok(&report.command("undelete deletedsnapshot/")).await;
    app.env.settle().await;
    let report = app.env.run("doctor").await;
    let rollback = report.command("rollback snapshot/");
    app.env
        .ok(&rollback.replacen("rollback", "rollback --yes", 1))
        .await;
    assert_eq!(files(&app.env, "data"), "v0");
}

#[tokio::test(start_paused = true)]
async fn rollback_asks_about_lost_data_in_the_bin() {
    let app = app().await;
    lose_data(&app, true).await;
    delete(&app, "v0").await;

    let output = app.env.run("rollback wiki --yes").await;
    assert_eq!(output.code, 4, "{output}");
    app.env.ok(offered(&output, EARLIER)[0]).await;
    assert_eq!(files(&app.env, "data"), "v0");

    app.back_up("v1", 4 * MIB).await;
    assert_eq!(held(&app), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn rollback_offers_the_lost_data_if_the_empty_backup_was_deleted_too() {
    let app = app().await;
    app.back_up("v1", 4 * MIB).await;
    lose_data(&app, false).await;
    for file in ["v1", "fresh"] {
        delete(&app, file).await;
    }

    let output = app.env.run("rollback wiki --yes").await;
    app.env.ok(offered(&output, "rollback deletedsnapshot/")[0]).await;
    assert_eq!(files(&app.env, "data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn rollback_asks_between_a_torn_backup_and_the_good_one_in_the_bin() {
    let app = app().await;
    delete(&app, "v0").await;
    app.back_up("db.busy", 4 * MIB).await;

    let output = app.env.run("rollback wiki --yes").await;
    assert_eq!(output.code, 4, "{output}");
    app.env.ok(offered(&output, "# the last good backup")[0]).await;
    assert_eq!(files(&app.env, "data"), "v0");
}

#[tokio::test(start_paused = true)]
async fn new_hold_makes_no_command_wait_for_a_scan() {
    let app = app().await;
    app.env.set_fault(Op::List, Fault::Stall);
    delete(&app, "v0").await;
    assert_eq!(held(&app), ["v0"]);

    let report = app.env.run("doctor").await;
    assert!(!report.text.contains("being listed"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn backup_that_was_deleted_before_the_loss_is_held_also_without_its_policy() {
    let mut app = app().await;
    app.back_up("v1", 4 * MIB).await;
    delete(&app, "v1").await;
    assert_eq!(held(&app), [""; 0]);

    lose_data(&app, false).await;
    app.pass_seconds(EXPIRY).await;
    app.delete(Object::Policy);
    app.pass_seconds(EXPIRY).await;
    assert_eq!(held(&app), ["v1"]);
}

#[tokio::test(start_paused = true)]
async fn newest_backup_of_a_missing_pvc_is_held_until_the_loss_is_accepted() {
    let app = app().await;
    app.back_up("v1", 4 * MIB).await;
    app.env.delete(PVC);
    delete(&app, "v1").await;
    assert_eq!(held(&app), ["v1"]);

    app.env.ok("accept pvc/data").await;
    app.env.settle().await;
    assert_eq!(held(&app), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn timeline_gauge_and_review_count_only_good_backups() {
    let app = app().await;
    app.env.advance("1d").await;
    app.back_up("db.busy", 4 * MIB).await;

    app.env.ok("status").await.assert_has("·●○");

    let good = app.env.get(POLICY)["status"]["health"]["pvcs"][0]["lastGoodBackup"].take();
    let start: jiff::Timestamp = good["startTime"].as_str().unwrap().parse().unwrap();
    let metrics = app.env.metrics();
    let mut lines = metrics.lines();
    let gauge = lines.find(|line| line.starts_with("kopiur_pvc_last_backup_success_timestamp_seconds{"));
    let ended_at: f64 = gauge.unwrap().rsplit(' ').next().unwrap().parse().unwrap();
    assert!(ended_at - start.as_duration().as_secs_f64() < 600.0, "{gauge:?}");

    delete(&app, "v0").await;
    let review = app.env.answer("approve repository/nas", &["no"]).await;
    review.assert_has("No good backup remains");
}

#[tokio::test(start_paused = true)]
async fn preview_of_a_recovery_knows_what_the_pvc_accepts() {
    let app = app().await;
    app.back_up("db.busy", 4 * MIB).await;
    let mut policy = app.env.get(POLICY);
    policy["spec"]["retention"] = latest(1);
    let policy: SnapshotPolicy = serde_json::from_value(policy).unwrap();
    let backups: Vec<Snapshot> = serde_json::from_value(json!(app.env.list("snapshots"))).unwrap();
    let pruned = || {
        let pvcs = [serde_json::from_value(app.env.get(PVC)).unwrap()];
        count_pruned(policy.spec.retention.as_ref(), backups.iter(), &pvcs)
    };

    assert_eq!(pruned(), 0);
    app.env.ok("accept pvc/data --inconsistent").await;
    assert_eq!(pruned(), 1);
}
