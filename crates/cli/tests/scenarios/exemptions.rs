//! Tests for how long retention keeps the backups from before a loss (`docs/design/history.md#retention`).

use holdfast_api::names::SIZE_VARIES_LABEL;
use serde_json::json;

use super::cleanup::wait;
use super::history::offered;
use super::reapply::{App, KIB, MIB, Object, POLICY, PVC, Scope, latest};

/// Has the backup `v0` of 4 MiB, keeps one backup, and has no schedule.
async fn app() -> App {
    let mut app = App::new(Scope::Namespace, latest(1)).await;
    app.stop_schedule();
    app
}

async fn accept(app: &App, flags: &str) {
    app.env.ok(&format!("accept pvc/data {flags}")).await;
}

/// The column `KEPT BY` of `snapshots`.
async fn kept_by(app: &App) -> Vec<String> {
    let output = app.env.ok("snapshots wiki -o wide").await;
    let mut lines = output.stdout.lines();
    let column = lines.next().unwrap().find("KEPT BY").unwrap();
    let cells = lines.filter_map(|line| line[column..].split(' ').next());
    cells.map(str::to_owned).collect()
}

#[tokio::test(start_paused = true)]
async fn later_losses_end_no_accepted_one() {
    let mut app = app().await;
    app.back_up("v1", KIB).await;
    accept(&app, "").await;
    for (file, bytes) in [("v2", 3 * MIB / 2), ("v3", KIB)] {
        app.back_up(file, bytes).await;
    }
    accept(&app, "").await;
    for (file, bytes) in [("v4", 800 * KIB), ("v5", KIB), ("v6", KIB)] {
        app.back_up(file, bytes).await;
    }
    assert_eq!(app.managed(), "v0 v2 v4 v6");
    assert_eq!(
        kept_by(&app).await,
        ["acceptedLoss", "acceptedLoss", "earlierData", "latest"]
    );
    app.env.ok("snapshots wiki").await.assert_has("acceptedLoss");

    // A week at the earlier size ends only the loss that nobody has accepted.
    app.back_up("v7", 4 * MIB).await;
    app.reapply(Object::Policy).await;
    app.env.advance("8d").await;
    app.back_up("v8", 4 * MIB).await;
    assert_eq!(app.managed(), "v0 v2 v8");
}

#[tokio::test(start_paused = true)]
async fn always_keeps_its_losses_for_thirty_days_and_outlasts_the_pvc() {
    let mut app = app().await;
    app.back_up("v1", KIB).await;
    app.env.ok("accept pvc/data --always").await.assert_has("30 days");
    app.env.settle().await;
    app.recreate_pvc().await;
    assert!(app.reports("PvcRecreated").await);
    app.env.ok("accept pvc/data").await.assert_has("for only 30 days");
    app.back_up("v2", MIB).await;
    app.back_up("v3", KIB).await;
    assert!(!app.reports("SourceShrank").await);
    assert_eq!(
        kept_by(&app).await,
        ["expectedLoss", "expectedLoss", "expectedLoss", "latest"]
    );

    app.env.advance("29d").await;
    app.reapply(Object::Policy).await;
    app.back_up("v4", KIB).await;
    assert_eq!(app.managed(), "v0 v1 v2 v4");
    app.env.advance("2d").await;
    for file in ["v5", "v6"] {
        app.back_up(file, KIB).await;
        assert_eq!(app.managed(), file);
    }
}

#[tokio::test(start_paused = true)]
async fn undoing_always_keeps_the_backups_although_the_pvc_is_recreated_at_once() {
    let app = app().await;
    app.back_up("v1", KIB).await;
    accept(&app, "--always").await;
    app.back_up("v2", KIB).await;
    app.env.put(
        PVC,
        json!({ "metadata": { "labels": { SIZE_VARIES_LABEL: null } } }),
    );
    app.env.settle().await;

    app.recreate_pvc().await;
    app.back_up("v3", KIB).await;
    assert_eq!(kept_by(&app).await, ["acceptedLoss", "earlierData", "latest"]);
}

#[tokio::test(start_paused = true)]
async fn loss_that_is_accepted_during_a_suspension_never_becomes_expected() {
    let app = app().await;
    app.back_up("v1", KIB).await;
    app.env.ok("suspend policy/wiki").await;
    accept(&app, "").await;
    accept(&app, "--always").await;
    app.env.ok("resume policy/wiki").await;
    assert_eq!(kept_by(&app).await, ["acceptedLoss", "latest"]);
}

#[tokio::test(start_paused = true)]
async fn deleting_the_backup_of_an_accepted_loss_exempts_no_earlier_one() {
    for is_recreated in [true, false] {
        let mut app = app().await;
        app.edit_rules(latest(3)).await;
        app.back_up("v1", 4 * MIB).await;
        if is_recreated {
            app.recreate_pvc().await;
        }
        app.back_up("v2", KIB).await;
        accept(&app, "").await;

        app.env.delete(&app.snapshot("v1").unwrap());
        for file in ["v3", "v4"] {
            app.back_up(file, KIB).await;
        }
        assert_eq!(app.managed(), "v2 v3 v4");
    }
}

#[tokio::test(start_paused = true)]
async fn doctor_names_the_accumulated_backups_that_can_go() {
    let mut app = app().await;
    for number in 1..=6 {
        assert_eq!(app.reports("ExemptionsAccumulate").await, number > 4, "{number}");
        app.recreate_pvc().await;
        app.back_up(&format!("v{number}"), MIB).await;
        if number < 6 {
            accept(&app, "").await;
        }
    }
    app.reapply(Object::Policy).await;

    let output = app.env.run("doctor").await;
    output.assert_has("accept pvc/data --always");
    let delete = offered(&output, "whose loss you accepted")[0];
    let is_named =
        |file: &&str| delete.contains(app.snapshot(file).unwrap().trim_start_matches("snapshots/"));
    let named: Vec<_> = ["v0", "v1", "v2", "v3", "v4", "v5", "v6"]
        .into_iter()
        .filter(is_named)
        .collect();
    assert_eq!(named, ["v0", "v1", "v2", "v3", "v4"]);

    // The option breaks no earlier promise.
    accept(&app, "--always").await;
    app.env.advance("31d").await;
    app.back_up("v7", MIB).await;
    assert_eq!(app.managed(), "v0 v1 v2 v3 v4 v7");

    // Nothing is stored for good about a deleted backup.
    for file in named {
        app.env.delete(&app.snapshot(file).unwrap());
    }
    for file in ["v8", "v9", "v10"] {
        app.back_up(file, MIB).await;
        app.env.advance("31d").await;
    }
    let sizes = app.env.get(POLICY)["status"]["retention"]["sizes"].take();
    assert!(
        sizes.is_array() && !sizes.to_string().contains("exempt"),
        "{sizes}"
    );
}

#[tokio::test(start_paused = true)]
async fn loss_of_a_removed_replica_is_exempt_for_thirty_days() {
    let env = super::TestEnv::new().await;
    env.init("").await;
    env.add_application("shop", "wiki", &["data-db-1"]).await;
    let labels = json!({ "app": "db" });
    let pod = json!({ "metadata": { "labels": labels }, "spec": { "containers": [{ "name": "db" }] } });
    let claims = json!([{ "metadata": { "name": "data" }, "spec": {} }]);
    let spec = json!({ "replicas": 0, "selector": { "matchLabels": labels }, "template": pod, "volumeClaimTemplates": claims });
    env.put("statefulsets/db", json!({ "spec": spec }));
    env.ok("protect deployment/wiki --keep latest=1").await;

    env.put("statefulsets/db", json!({ "spec": { "replicas": 1 } }));
    for key in [
        "snapshotschedules/wiki",
        "deployments/wiki",
        &format!("{PVC}-db-1"),
    ] {
        env.delete(key);
    }
    wait(&env).await;
    super::history::create_pvc(&env, "data-db-1", json!({}));
    env.settle().await;
    env.set_files("data-db-1", &[("new", MIB)]);

    for (pause, backups) in [("1d", 2), ("28d", 2), ("3d", 1)] {
        env.advance(pause).await;
        env.ok("backup wiki").await;
        env.settle().await;
        let all = env.list("snapshots").into_iter();
        let of_pvc = all.filter(|found| found["status"]["resolved"].to_string().contains("data-db-1"));
        assert_eq!(of_pvc.count(), backups, "after {pause}");
    }
}

#[tokio::test(start_paused = true)]
async fn previews_and_adoption_agree_with_the_operator_about_a_recreated_pvc() {
    let mut app = app().await;
    app.recreate_pvc().await;
    app.back_up("v1", 4 * MIB).await;
    app.env
        .ok("forecast retention wiki")
        .await
        .assert_has("keep 2 and prune 0");

    // Without a recycle bin, a policy adopts only the backups that it keeps.
    let off = json!({ "spec": { "deletionProtection": { "recoveryWindow": "0s" } } });
    app.env.put("repositories/nas", off);
    app.reapply(Object::Policy).await;
    assert_eq!(app.managed(), "v0 v1");
}
