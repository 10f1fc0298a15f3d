//! Tests the verdict at a limit and the measurement of estimated charges, with the quota controllers running beside the backup controllers.

use std::sync::Arc;

use holdfast_api::names::{LEDGER_GROUP, QUOTA_COUNT, QUOTA_SIZE};
use holdfast_operator::context::Context;
use holdfast_operator::repository_state::usage;
use holdfast_quota::QuotaContext;
use holdfast_quota::settings::QuotaSettings;
use holdfast_runtime::supervisor::Tasks;
use serde_json::{Value, json};

use super::{Fault, Op, Output, TestEnv, cleanup};

const MIB: u64 = 1 << 20;
const POLICY: &str = "snapshotpolicies/wiki";

fn crd_key() -> String {
    format!("customresourcedefinitions/artifacts.{LEDGER_GROUP}")
}

pub fn is_installed(env: &TestEnv) -> bool {
    !env.get(&crd_key()).is_null()
}

/// Starts the quota controllers, and connects the backup controllers to them.
pub fn start(ctx: &Context) -> Tasks {
    let settings = QuotaSettings {
        streaming_lists: false,
        ..QuotaSettings::from(&ctx.settings)
    };
    let quota = QuotaContext::new(
        ctx.client.clone(),
        settings,
        ctx.clock.clone(),
        ctx.leadership.clone(),
        ctx.events.clone(),
        Arc::default(),
    );
    usage::connect(ctx, quota.clone());
    holdfast_quota::start(&quota, &Default::default())
}

/// Makes the next operator enforce quotas.
pub fn install(env: &TestEnv) {
    let crd = json!({
        "spec": {
            "group": LEDGER_GROUP, "names": { "kind": "Artifact", "plural": "artifacts" },
            "versions": [{ "name": "v1alpha1", "served": true }],
        },
        "status": { "conditions": [{ "type": "Established", "status": "True" }] },
    });
    env.put(&crd_key(), crd);
}

/// A cluster that enforces quotas, with one backup of these files.
pub async fn protected(files: &[(&str, u64)]) -> TestEnv {
    let env = TestEnv::without_reconcilers();
    install(&env);
    env.add_application("shop", "wiki", &["data"]).await;
    env.set_files("data", files);

    env.start_operator().await;
    env.init("").await;
    env.ok("protect deployment/wiki --keep latest=9").await;
    env
}

pub async fn set_limit(env: &TestEnv, size: &str) {
    env.put(
        "resourcequotas/backups",
        json!({ "spec": { "hard": { QUOTA_SIZE: size } } }),
    );
    env.advance("2m").await;
}

fn last_scan(env: &TestEnv) -> Value {
    env.get("repositories/nas")["status"]["catalog"]["lastRefreshAt"].take()
}

async fn assert_measured(env: &TestEnv, bytes: u64) {
    let report: Value = serde_json::from_str(&env.ok("quota -o json").await.stdout).unwrap();
    let usage = &report["namespaces"][0];
    assert!(usage["usedBytes"] == bytes && usage["estimated"] == 0, "{usage}");
}

/// A policy that has adopted four backups of an unchanged 4 MiB, and then moved to another repository.
async fn with_adopted_backups() -> TestEnv {
    let env = protected(&[("v1", 4 * MIB)]).await;
    for _ in 0..3 {
        env.ok("backup wiki").await;
    }

    let policy = json!({ "spec": env.get(POLICY)["spec"] });
    env.delete(POLICY);
    env.settle().await;
    env.put(POLICY, policy);
    env.settle().await;
    env.advance("2m").await;

    env.ok("init s3://other/holdfast --name other --credentials-secret keys")
        .await;
    env.put(POLICY, json!({ "spec": { "repository": { "name": "other" } } }));
    env.advance("15m").await;
    env
}

#[tokio::test(start_paused = true)]
async fn doctor_reports_a_misspelt_key() {
    let env = TestEnv::protected().await;
    let hard = json!({ QUOTA_SIZE: "1Ti", "pods": "9", "backup.storageclass.storage.k8s.io/requests.storage": "1Ti" });
    env.put("resourcequotas/backups", json!({ "spec": { "hard": hard } }));
    assert_eq!(env.findings("").await, [""; 0]);

    for key in [
        "backups.cozystack.io/Size",
        "backups.cozystack.io/storage",
        "backup.cozystack.io/size",
    ] {
        env.delete("resourcequotas/backups");
        env.put(
            "resourcequotas/backups",
            json!({ "spec": { "hard": { key: "1Gi" } } }),
        );
        assert_eq!(env.findings("").await, ["Warning InvalidQuota"], "{key}");
        env.ok("doctor").await.assert_has(key).assert_has(QUOTA_SIZE);
    }
}

#[tokio::test(start_paused = true)]
async fn quota_that_is_added_later_is_measured_although_no_backup_waits() {
    let env = with_adopted_backups().await;
    set_limit(&env, "12Mi").await;

    assert_measured(&env, 4 * MIB).await;
    env.ok("backup wiki").await;
}

#[tokio::test(start_paused = true)]
async fn estimate_is_marked_and_no_deletion_is_advised_until_a_scan_succeeds() {
    let env = with_adopted_backups().await;
    env.set_fault(Op::List, Fault::Stall);
    set_limit(&env, "12Mi").await;

    let report = env.ok("quota").await;
    report.assert_has("16.0 MiB (estimate)");
    assert!(!report.stdout.contains("delet"), "{report}");
    env.ok("backup wiki --wait=false").await;
    env.settle().await;
    let waiting = env.list("snapshots").pop().unwrap().to_string();
    assert!(
        waiting.contains("The usage is an estimate") && waiting.contains("holdfast doctor"),
        "{waiting}"
    );
    let doctor = env.run("doctor").await;
    doctor.assert_has("The usage is an estimate");
    assert!(!doctor.stdout.contains("holdfast doctor -n"), "{doctor}");

    env.stop_operator().await;
    env.clear_faults();
    env.start_operator().await;
    env.settle().await;
    env.advance("2m").await;
    // The waiting backup has added its copy in the other repository.
    assert_measured(&env, 8 * MIB).await;
}

#[tokio::test(start_paused = true)]
async fn rollback_causes_a_measurement_but_an_ordinary_backup_does_not() {
    let all = [("pages", 3 * MIB), ("cache", 12 * MIB)];
    let env = protected(&all).await;
    // The new policy has requested a scan.
    env.advance("2m").await;
    let scanned_at = last_scan(&env);
    set_limit(&env, "1Gi").await;

    // As if the policy now excluded the cache, which only a safety backup then has.
    env.set_files("data", &all[..1]);
    env.ok("backup wiki").await;
    env.advance("5m").await;
    assert_eq!(last_scan(&env), scanned_at);

    env.set_files("data", &all);
    env.ok("rollback wiki --yes").await;
    env.settle().await;
    assert_measured(&env, 15 * MIB).await;
}

async fn set_count_limit(env: &TestEnv, count: u32) {
    let hard = json!({ QUOTA_COUNT: count.to_string() });
    env.put("resourcequotas/backups", json!({ "spec": { "hard": hard } }));
    env.advance("2m").await;
}

/// Asserts that the waiting backups start.
async fn assert_none_waits(env: &TestEnv) {
    env.settle().await;
    env.advance("2m").await;
    let listed = env.ok("snapshots").await;
    assert!(!listed.text.contains("Pending"), "{listed}");
}

/// Asserts that the waiting backups start, and those of the next seven nights too.
async fn assert_backups_run_for_a_week(env: &TestEnv) {
    assert_none_waits(env).await;

    for _ in 0..7 {
        let before = env.names("snapshots");
        env.advance("1d").await;
        assert_ne!(env.names("snapshots"), before);
        assert_none_waits(env).await;
    }
}

/// The Snapshots that the printed `kubectl delete` command names.
fn advised_deletions(output: &Output) -> Vec<String> {
    let (_, command) = output
        .text
        .split_once("`kubectl delete kopiasnap ")
        .expect(&output.text);
    let names = command.split(' ').take_while(|word| *word != "-n");
    names.map(str::to_owned).collect()
}

#[tokio::test(start_paused = true)]
async fn limit_below_what_retention_keeps_gets_one_verdict_that_advises_no_deletion() {
    let env = TestEnv::without_reconcilers();
    install(&env);
    env.add_application("shop", "db", &["data-db-0", "data-db-1"])
        .await;
    env.start_operator().await;
    env.init("").await;
    env.ok("protect deployment/db").await;
    for _ in 0..3 {
        env.advance("1d").await;
    }
    assert_eq!(env.names("snapshots").len(), 8);

    set_count_limit(&env, 20).await;
    let forecast = env.findings("").await.concat();
    assert!(
        forecast.contains("InvalidQuota") && !forecast.contains("QuotaExceeded"),
        "{forecast}"
    );

    set_count_limit(&env, 5).await;
    env.ok("quota").await.assert_has("Do not delete backups yet");
    let backup = env.run("backup db").await;
    env.settle().await;
    let (quota, doctor) = (env.ok("quota").await, env.run("doctor").await);
    for output in [&backup, &quota, &doctor] {
        output.assert_has(
            "allows 5 backups, and the usage is 8, with 0 in the recycle bin. The policies keep more than the limit allows, so deleting backups would not help for \
             long. An administrator can raise the limit to 50 backups. Or make `keepDaily: 2` the only retention rule",
        );
    }
    assert!(!quota.stdout.contains("kubectl"), "{quota}");

    let mut retention = env.get("snapshotpolicies/db")["spec"]["retention"].take();
    retention
        .as_object_mut()
        .unwrap()
        .values_mut()
        .for_each(|count| *count = Value::Null);
    retention["keepDaily"] = json!(2);
    env.put(
        "snapshotpolicies/db",
        json!({ "spec": { "retention": retention } }),
    );
    assert_backups_run_for_a_week(&env).await;
}

#[tokio::test(start_paused = true)]
async fn count_limit_that_fits_the_rules_allows_for_the_last_good_backups() {
    // The good backup is outside all periods, or takes the place of its month's newest.
    for keep in ["latest=2", "latest=0,daily=2,monthly=1"] {
        let env = TestEnv::without_reconcilers();
        install(&env);
        env.add_application("shop", "db", &["data-db-0", "data-db-1"])
            .await;
        env.start_operator().await;
        env.init("").await;
        env.ok(&format!("protect deployment/db --keep {keep}")).await;
        let good = env.names("snapshots");
        set_count_limit(&env, 4).await;

        let first = json!({ "changedDatabase": "PostgreSQL in pgdata" });
        let doubtful = json!({ "result": { "backedUp": { "first": first } } });
        env.set_fault(Op::Backup, Fault::Report(doubtful));
        assert_backups_run_for_a_week(&env).await;
        let kept = env.names("snapshots");
        assert!(
            kept.len() == 6 && good.iter().all(|name| kept.contains(name)),
            "{kept:?}"
        );
        assert!(!env.findings("").await.concat().contains("InvalidQuota"));

        // The allowance is no room for more.
        set_count_limit(&env, 3).await;
        blocked_backup(&env, "db")
            .await
            .assert_has("raise the limit to 4 backups");
    }
}

#[tokio::test(start_paused = true)]
async fn rollback_at_the_limit_does_not_warn_about_an_undo_that_fits() {
    let env = protected(&[("v1", MIB)]).await;
    env.ok("backup wiki").await;
    set_count_limit(&env, 2).await;

    env.set_files("data", &[("v2", MIB)]);
    let rollback = env.ok("rollback wiki --yes").await;
    assert!(!rollback.stdout.contains("--no-safety-backup"), "{rollback}");
    env.ok(&format!("{} --yes", rollback.command("rollback"))).await;
    assert!(env.files("data").contains_key("v2"));
}

#[tokio::test(start_paused = true)]
async fn verdict_names_the_fewest_backups_to_delete_and_says_if_that_is_held() {
    let env = protected(&[("v1", MIB)]).await;
    for _ in 0..5 {
        env.ok("backup wiki").await;
    }
    let oldest_first = env.names("snapshots");
    env.put(
        &format!("snapshots/{}", oldest_first[0]),
        json!({ "spec": { "pin": true } }),
    );
    env.settle().await;
    env.put(POLICY, json!({ "spec": { "suspend": true } }));
    env.add_application("shop", "blog", &["posts"]).await;
    env.ok("protect deployment/blog --keep latest=2").await;
    set_count_limit(&env, 5).await;

    let backup = env.run("backup blog").await;
    assert!(
        !backup.assert_has("3 backups must go").text.contains("held"),
        "{backup}"
    );
    assert_eq!(advised_deletions(&backup), oldest_first[1..4]);

    env.run("doctor -o wide").await.assert_has("up to 8 backups");

    let set_threshold = |count: u32| {
        env.put(
            "repositories/nas",
            json!({ "spec": { "deletionProtection": { "threshold": count } } }),
        );
    };
    set_threshold(3);
    env.advance("2m").await;
    env.ok("quota").await.assert_has("The deletion will be held");
    set_threshold(10);
    env.settle().await;

    for name in advised_deletions(&backup) {
        env.delete(&format!("snapshots/{name}"));
    }
    assert_backups_run_for_a_week(&env).await;
}

#[tokio::test(start_paused = true)]
async fn verdict_names_only_as_many_unmanaged_backups_as_must_go() {
    let env = protected(&[("v1", MIB)]).await;
    for _ in 0..5 {
        env.ok("backup wiki").await;
    }
    env.delete(POLICY);
    cleanup::wait(&env).await;
    env.add_application("shop", "blog", &["posts"]).await;
    env.ok("protect deployment/blog --keep latest=2").await;
    set_count_limit(&env, 5).await;

    let backup = env.run("backup blog").await;
    backup
        .assert_has("3 backups must go")
        .assert_has("the oldest 3 backups that no policy manages");

    cleanup::follow(&env, &backup.command("purge")).await;
    assert_backups_run_for_a_week(&env).await;
}

/// Requests a backup that has to wait, and returns the output of `quota`.
async fn blocked_backup(env: &TestEnv, policy: &str) -> Output {
    env.ok(&format!("backup {policy} --wait=false")).await;
    env.settle().await;
    env.advance("5m").await;
    env.ok("quota").await
}

async fn set_retention(env: &TestEnv, retention: Value) {
    env.put(POLICY, json!({ "spec": { "retention": null } }));
    env.put(POLICY, json!({ "spec": { "retention": retention } }));
    env.settle().await;
}

#[tokio::test(start_paused = true)]
async fn verdict_at_a_size_limit_names_a_limit_but_no_managed_backup() {
    let env = protected(&[("v0", 6 * MIB)]).await;
    for version in 1..6 {
        env.set_files("data", &[(&format!("v{version}"), 6 * MIB)]);
        env.ok("backup wiki").await;
    }
    let backups = env.names("snapshots");

    // With 18Mi, deleted backups would overfill the recycle bin. With 5Mi, the newest backup alone is too large.
    for (limit, makes_room) in [("24Mi", true), ("18Mi", false), ("5Mi", false)] {
        set_limit(&env, limit).await;
        let advice = blocked_backup(&env, "wiki").await;

        advice
            .assert_has(&format!(
                "allows {limit}, and the usage is 36Mi, with 0 in the recycle bin."
            ))
            .assert_has("raise the limit to 37Mi, plus what the next backups add.");
        assert_eq!(advice.text.contains("shorter retention"), makes_room, "{advice}");
        assert!(!advice.text.contains("kubectl"), "{advice}");
    }
    assert!(backups.iter().all(|name| env.names("snapshots").contains(name)));
}

/// Takes a backup of a volume whose only file is new.
async fn back_up_new_file(env: &TestEnv, name: &str, bytes: u64) {
    env.set_files("data", &[(name, bytes)]);
    env.ok("backup wiki").await;
}

/// Adds the suspended policy `blog`, with two backups of this size.
async fn add_retired_pvc(env: &TestEnv, bytes: u64) {
    env.add_application("shop", "blog", &["posts"]).await;
    env.set_files("posts", &[("post-1", bytes)]);
    env.ok("protect deployment/blog").await;
    env.set_files("posts", &[("post-2", bytes)]);
    env.ok("backup blog").await;
    env.put("snapshotpolicies/blog", json!({ "spec": { "suspend": true } }));
}

#[tokio::test(start_paused = true)]
async fn verdict_at_a_size_limit_names_the_retention_that_fits_and_no_deletion_that_frees_too_little() {
    let env = protected(&[("v1", MIB * 19 / 10)]).await;
    set_retention(
        &env,
        json!({ "keepLatest": 3, "keepDaily": 14, "keepMonthly": 6 }),
    )
    .await;
    back_up_new_file(&env, "v2", MIB * 19 / 10).await;
    add_retired_pvc(&env, 1536).await;
    set_limit(&env, "3Mi").await;

    let advice = blocked_backup(&env, "wiki").await;
    advice
        .assert_has("`protect --keep latest=1` for policy wiki")
        .assert_has("That prunes 1 backup, from 20");
    assert!(!advice.text.contains("delete"), "{advice}");

    env.ok("protect deployment/wiki --keep latest=1 --yes").await;
    assert_backups_run_for_a_week(&env).await;
}

#[tokio::test(start_paused = true)]
async fn verdict_at_a_size_limit_gives_up_the_oldest_history_of_only_the_policy_that_takes_the_room() {
    let env = protected(&[("v0", 2 * MIB)]).await;
    set_retention(
        &env,
        json!({ "keepLatest": 2, "keepDaily": 14, "keepMonthly": 6 }),
    )
    .await;
    env.add_application("shop", "blog", &["posts"]).await;
    env.set_files("posts", &[("post", 1024)]);
    env.ok("protect deployment/blog").await;
    for day in 1..6 {
        env.set_files("data", &[(&format!("v{day}"), 2 * MIB)]);
        env.advance("1d").await;
    }
    set_limit(&env, "9Mi").await;

    let advice = blocked_backup(&env, "wiki").await;
    advice.assert_has("`protect --keep latest=2,daily=4` for policy wiki. That prunes 2 backups");
    assert!(!advice.text.contains("policy blog"), "{advice}");

    env.ok("protect deployment/wiki --keep latest=2,daily=4 --yes")
        .await;
    assert_none_waits(&env).await;
}

#[tokio::test(start_paused = true)]
async fn verdict_at_a_size_limit_names_the_backup_of_a_retired_pvc_once_it_is_measured() {
    let env = protected(&[("v1", MIB)]).await;
    set_limit(&env, "1Gi").await;
    add_retired_pvc(&env, 4 * MIB).await;
    let mut retired = env.names("snapshots");
    retired.retain(|name| name.starts_with("blog"));

    env.set_fault(Op::List, Fault::Stall);
    set_limit(&env, "8Mi").await;
    let advice = blocked_backup(&env, "wiki").await;
    advice.assert_has("Holdfast is measuring the backups");
    assert!(!advice.text.contains("kubectl delete"), "{advice}");

    env.clear_faults();
    env.advance("5m").await;
    assert_eq!(advised_deletions(&env.ok("quota").await), retired[..1]);
    env.delete(&format!("snapshots/{}", retired[0]));
    assert_none_waits(&env).await;
}

#[tokio::test(start_paused = true)]
async fn verdict_names_a_backup_that_is_kept_for_a_loss_only_after_the_loss_is_accepted() {
    for hard in [json!({ QUOTA_SIZE: "8Mi" }), json!({ QUOTA_COUNT: "2" })] {
        let env = protected(&[("all", 8 * MIB)]).await;
        let exempt = env.names("snapshots");
        set_retention(&env, json!({ "keepLatest": 2 })).await;
        for name in ["v1", "v2"] {
            back_up_new_file(&env, name, 1024).await;
        }
        env.put("resourcequotas/backups", json!({ "spec": { "hard": hard } }));
        env.advance("2m").await;

        let advice = blocked_backup(&env, "wiki").await;
        advice.assert_has("waiting for quota");
        assert!(!advice.text.contains("kubectl delete"), "{advice}");

        env.ok("accept data").await;
        env.advance("2m").await;
        assert_eq!(advised_deletions(&env.ok("quota").await), exempt, "{hard}");
        env.delete(&format!("snapshots/{}", exempt[0]));
        assert_none_waits(&env).await;
    }
}

#[tokio::test(start_paused = true)]
async fn verdict_offers_no_removal_of_data_that_a_pinned_backup_also_has() {
    let env = protected(&[("v1", 4 * MIB)]).await;
    env.ok("backup wiki --pin").await;
    env.ok("backup wiki").await;
    env.set_files("data", &[("v2", 4 * MIB)]);
    env.ok("backup wiki").await;
    set_limit(&env, "5Mi").await;

    let advice = blocked_backup(&env, "wiki").await;
    advice.assert_has("1 pinned Snapshot");
    assert!(!advice.text.contains("shorter retention"), "{advice}");

    // The charge for the pinned data moves to the recycle bin, which admits one more backup.
    env.set_files("data", &[("v3", 4 * MIB)]);
    set_retention(&env, json!({ "keepLatest": 1 })).await;
    assert_none_waits(&env).await;
    let advice = blocked_backup(&env, "wiki").await;
    advice
        .assert_has("with 8Mi in the recycle bin")
        .assert_has("1 pinned Snapshot");
    assert!(!advice.text.contains("purge"), "{advice}");
}

#[tokio::test(start_paused = true)]
async fn backup_that_waits_for_a_held_deletion_says_so_at_once() {
    let env = protected(&[("v1", MIB)]).await;
    env.put(
        "repositories/nas",
        json!({ "spec": { "deletionProtection": { "threshold": 2 } } }),
    );
    for _ in 0..2 {
        env.ok("backup wiki").await;
    }
    set_count_limit(&env, 3).await;
    for name in &env.names("snapshots")[..2] {
        env.delete(&format!("snapshots/{name}"));
    }
    env.settle().await;

    blocked_backup(&env, "wiki").await.assert_has("need approval");
}

#[tokio::test(start_paused = true)]
async fn backup_is_not_told_to_wait_for_a_prune_that_only_it_would_cause() {
    let env = protected(&[("v1", 8 * MIB)]).await;
    set_retention(&env, json!({ "keepLatest": 3 })).await;
    env.set_files("data", &[("v2", 8 * MIB)]);
    for _ in 0..2 {
        env.ok("backup wiki").await;
    }
    set_limit(&env, "12Mi").await;

    let advice = blocked_backup(&env, "wiki").await;
    advice
        .assert_has("raise the limit to 17Mi, plus what the next backups add.")
        .assert_has("shorter retention");

    set_retention(&env, json!({ "keepLatest": 2 })).await;
    assert_none_waits(&env).await;
}

#[tokio::test(start_paused = true)]
async fn verdict_names_a_size_limit_that_admits_the_backup_while_prunes_fill_the_recycle_bin() {
    let env = protected(&[("dump-0", 4 * MIB)]).await;
    set_retention(&env, json!({ "keepLatest": 3 })).await;
    for hour in 1..7 {
        env.set_files("data", &[(&format!("dump-{hour}"), 4 * MIB)]);
        env.ok("backup wiki").await;
    }
    set_limit(&env, "13Mi").await;

    blocked_backup(&env, "wiki")
        .await
        .assert_has("allows 13Mi, and the usage is 28Mi, with 16Mi in the recycle bin.")
        .assert_has("raise the limit to 15Mi, plus what the next backups add.");
    set_limit(&env, "15Mi").await;
    assert_none_waits(&env).await;
}

#[tokio::test(start_paused = true)]
async fn verdict_and_forecast_make_room_for_everything_that_a_young_policy_will_keep() {
    let env = protected(&[("v1", MIB)]).await;
    for _ in 0..8 {
        env.ok("backup wiki").await;
    }
    env.delete(POLICY);
    cleanup::wait(&env).await;
    env.add_application("shop", "blog", &["posts"]).await;
    env.ok("protect deployment/blog --keep latest=0,daily=12").await;
    env.ok("backup blog --pin").await;
    for _ in 0..4 {
        env.advance("1d").await;
    }
    set_count_limit(&env, 14).await;

    // 9 unmanaged backups, 12 daily ones and a pinned one.
    env.run("doctor -o wide").await.assert_has("up to 22 backups");
    env.advance("1d").await;
    env.advance("1d").await;
    let advice = env.ok("quota").await;
    advice
        .assert_has("limit to 22 backups")
        .assert_has("8 backups must go");

    cleanup::follow(&env, &advice.command("purge")).await;
    assert_backups_run_for_a_week(&env).await;
    assert_backups_run_for_a_week(&env).await;
}

#[tokio::test(start_paused = true)]
async fn backup_that_waits_for_a_running_one_is_an_error_only_after_half_an_hour() {
    let env = protected(&[("v1", MIB)]).await;
    set_retention(&env, json!({ "keepLatest": 2 })).await;
    env.ok("backup wiki").await;
    set_count_limit(&env, 2).await;

    env.set_fault(Op::Backup, Fault::Stall);
    for _ in 0..2 {
        env.ok("backup wiki --wait=false").await;
        env.advance("1m").await;
    }
    env.ok("doctor").await;

    env.advance("40m").await;
    env.run("doctor")
        .await
        .assert_has("BackupBlocked")
        .assert_has("Delete nothing");
    env.clear_faults();
    assert_none_waits(&env).await;
}

#[tokio::test(start_paused = true)]
async fn quota_counts_the_backups_in_the_recycle_bin_and_gives_no_advice_far_below_a_limit() {
    let env = protected(&[("v1", MIB)]).await;
    for _ in 0..3 {
        env.ok("backup wiki").await;
    }
    set_count_limit(&env, 100).await;
    for name in &env.names("snapshots")[..2] {
        env.delete(&format!("snapshots/{name}"));
    }
    env.delete(POLICY);
    cleanup::wait(&env).await;

    let report = env.ok("quota").await;
    report.assert_has("The recycle bin holds 2 backups");
    assert!(!report.text.contains("How to free quota"), "{report}");

    set_count_limit(&env, 5).await;
    env.ok("quota").await.assert_has("How to free quota");
}

#[tokio::test(start_paused = true)]
async fn tenant_gets_a_note_about_artifacts_only_with_the_output_that_lists_them() {
    let env = protected(&[("v1", MIB)]).await;
    set_limit(&env, "1Gi").await;
    env.forbid("list", "artifacts");

    let report = env.ok("quota").await;
    assert!(!report.text.contains("note:"), "{report}");
    env.ok("quota -o wide").await.assert_has("list artifacts");
}
