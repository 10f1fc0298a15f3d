//! Tests that estimated charges are measured, with the quota controllers running beside the backup controllers.

use std::sync::Arc;

use holdfast_api::names::{LEDGER_GROUP, QUOTA_SIZE};
use holdfast_operator::context::Context;
use holdfast_operator::repository_state::usage;
use holdfast_quota::QuotaContext;
use holdfast_quota::settings::QuotaSettings;
use holdfast_runtime::supervisor::Tasks;
use serde_json::{Value, json};

use super::{Fault, Op, TestEnv};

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
    assert!(waiting.contains("The usage is an estimate"), "{waiting}");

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
