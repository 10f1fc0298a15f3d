//! Tests of the health that the operator publishes. They read statuses and the gauge, and use commands only to act.

use holdfast_api::health::{GoodBackup, MissingNamespace, PvcHealth};
use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass;
use serde_json::{Value, json};

use super::{Fault, Op, TestEnv};

const DATA: &str = "persistentvolumeclaims/data";

/// The entries of one list in the health of all policies and repositories.
fn published<T: serde::de::DeserializeOwned>(env: &TestEnv, list: &str) -> Vec<T> {
    let objects = ["snapshotpolicies", "repositories", "clusterrepositories"]
        .map(|plural| env.list(plural))
        .concat();
    let lists = objects
        .iter()
        .flat_map(|object| ["health", "pvcHealth"].map(|field| &object["status"][field][list]));
    lists
        .filter_map(Value::as_array)
        .flatten()
        .map(|entry| serde_json::from_value(entry.clone()).unwrap())
        .collect()
}

/// Settles, and returns the problems as `NAME REASON`. Checks that the gauge has the same ones.
async fn problems(env: &TestEnv) -> String {
    env.settle().await;
    let mut all = Vec::new();
    for entry in published::<PvcHealth>(env, "pvcs") {
        all.extend(
            entry
                .problems
                .into_iter()
                .map(|problem| (entry.pvc.clone(), problem.reason, problem.severity)),
        );
    }
    for mut pvc in env.list("persistentvolumeclaims") {
        let metadata: kube::core::ObjectMeta = serde_json::from_value(pvc["metadata"].take()).unwrap();
        if let Some(stop) =
            holdfast_api::health::ScheduledBackups::of(&metadata).and_then(|record| record.stop)
        {
            let problem = (metadata.name.unwrap(), "BackupsStopped".to_owned(), stop.severity);
            // A policy without a schedule publishes the same stop.
            if !all.contains(&problem) {
                all.push(problem);
            }
        }
    }
    let namespaces = published::<MissingNamespace>(env, "missingNamespaces").into_iter();
    all.extend(namespaces.map(|entry| (entry.name, "NamespaceMissing".to_owned(), entry.severity)));
    all.sort();
    let metrics = env.metrics();
    let series: Vec<_> = metrics
        .lines()
        .filter(|line| line.starts_with("kopiur_pvc_problem{"))
        .collect();
    assert_eq!(series.len(), all.len(), "{series:?} {all:?}");
    let described = all.into_iter().map(|(name, reason, severity)| {
        let level = format!("{severity:?}").to_lowercase();
        let matches = |line: &&str| {
            [&name, &reason, &level]
                .iter()
                .all(|value| line.contains(&format!("\"{value}\"")))
        };
        assert!(series.iter().any(matches), "{series:?}");
        format!("{name} {reason} {level}").replace(" error", "")
    });
    described.collect::<Vec<_>>().join(", ")
}

fn last_good(env: &TestEnv) -> GoodBackup {
    published::<PvcHealth>(env, "pvcs")
        .remove(0)
        .last_good_backup
        .unwrap()
}

/// Accepts the first problem, as the design describes.
fn accept(env: &TestEnv) {
    let (object, (key, value)) =
        if let Some(namespace) = published::<MissingNamespace>(env, "missingNamespaces").first() {
            ("clusterrepositories/nas".to_owned(), namespace.acceptance())
        } else {
            let value = published::<PvcHealth>(env, "pvcs")[0].problems[0]
                .accept_with
                .unwrap();
            let object = if env.get(DATA).is_null() {
                format!("snapshots/{}", last_good(env).snapshot)
            } else {
                DATA.to_owned()
            };
            (object, (names::LOSS_ACCEPTED.to_owned(), value))
        };
    env.put(&object, json!({ "metadata": { "annotations": { key: value } } }));
}

pub async fn shared(namespaces: &[&str]) -> TestEnv {
    let env = TestEnv::new().await;
    env.init_shared().await;
    for namespace in namespaces {
        env.add_application(namespace, "wiki", &["data"]).await;
        env.ok(&format!("protect deployment/wiki -n {namespace}")).await;
    }
    assert_eq!(problems(&env).await, "");
    env
}

async fn delete(env: &TestEnv, objects: &[&str]) {
    objects.iter().for_each(|object| env.delete(object));
    env.settle().await;
}

async fn delete_all(env: &TestEnv, plural: &str) {
    for name in env.names(plural) {
        env.delete(&format!("{plural}/{name}"));
    }
    env.settle().await;
}

async fn uninstall(env: &TestEnv) {
    delete(env, &["deployments/wiki", DATA]).await;
}

async fn install(env: &TestEnv) {
    env.add_application("shop", "wiki", &["data"]).await;
    env.settle().await;
}

async fn unprotect(env: &TestEnv) {
    delete(env, &["snapshotschedules/wiki", "snapshotpolicies/wiki"]).await;
}

/// Makes the API server reject a write with HTTP 503 if `matches` returns true for its `status`. Each call replaces
/// the previous predicate.
fn reject_statuses(env: &TestEnv, matches: fn(&Value) -> bool) {
    env.server.on_write(move |write, _| {
        matches(&write.body["status"]).then_some(http::StatusCode::SERVICE_UNAVAILABLE)
    });
}

/// Lets a requested scan run, and makes the operator forget what it has not stored.
async fn scan_and_restart(env: &TestEnv) {
    env.stop_operator().await;
    env.start_operator().await;
    env.advance("2m").await;
}

#[tokio::test(start_paused = true)]
async fn deleted_namespace_is_an_error_at_once_and_a_warning_after_a_week() {
    let env = shared(&["a", "b", "shop"]).await;
    delete(&env, &["namespaces/a", "namespaces/b"]).await;
    assert_eq!(problems(&env).await, "a NamespaceMissing, b NamespaceMissing");
    scan_and_restart(&env).await;
    assert_eq!(problems(&env).await, "a NamespaceMissing, b NamespaceMissing");
    accept(&env);
    env.advance("8d").await;
    assert_eq!(problems(&env).await, "a NamespaceMissing warning");

    let other = env.replace_cluster().await;
    other.init_shared().await;
    assert_eq!(problems(&other).await, "data PvcMissing warning");
}

#[tokio::test(start_paused = true)]
async fn accepted_namespace_can_be_lost_again() {
    let env = shared(&["shop"]).await;
    delete(&env, &["namespaces/shop"]).await;
    accept(&env);
    scan_and_restart(&env).await;
    install(&env).await;
    let scan = json!({ "metadata": { "annotations": { names::SCAN_REQUESTED_AT: env.now() } } });
    env.put("clusterrepositories/nas", scan);
    assert_eq!(problems(&env).await, "data BackupsStopped warning");
    delete(&env, &["namespaces/shop"]).await;
    assert_eq!(problems(&env).await, "shop NamespaceMissing");
}

#[tokio::test(start_paused = true)]
async fn deleted_pvc_is_one_error_with_and_without_its_policy() {
    let env = TestEnv::protected().await;
    uninstall(&env).await;
    env.advance("3d").await;
    assert_eq!(problems(&env).await, "data PvcMissing");
    unprotect(&env).await;
    assert_eq!(problems(&env).await, "data PvcMissing");
    scan_and_restart(&env).await;
    assert_eq!(problems(&env).await, "data PvcMissing");
    env.advance("8d").await;
    assert_eq!(problems(&env).await, "data PvcMissing warning");
}

#[tokio::test(start_paused = true)]
async fn acceptance_outlasts_policy_and_namespace_but_covers_no_later_loss() {
    let env = shared(&["shop"]).await;
    uninstall(&env).await;
    accept(&env);
    assert_eq!(problems(&env).await, "");
    install(&env).await;
    assert_eq!(problems(&env).await, "");
    uninstall(&env).await;
    assert_eq!(problems(&env).await, "data PvcMissing");
    accept(&env);
    env.advance("3d").await;
    assert_eq!(problems(&env).await, "");
    unprotect(&env).await;
    scan_and_restart(&env).await;
    assert_eq!(problems(&env).await, "");
    assert!(env.list("snapshots")[0]["metadata"]["annotations"][names::LOSS_ACCEPTED].is_string());
    delete(&env, &["namespaces/shop"]).await;
    scan_and_restart(&env).await;
    assert_eq!(problems(&env).await, "");
}

#[tokio::test(start_paused = true)]
async fn retired_pvc_can_be_deleted() {
    let env = TestEnv::protected().await;
    unprotect(&env).await;
    env.ok("accept pvc/data").await;
    env.settle().await;
    uninstall(&env).await;
    scan_and_restart(&env).await;
    assert_eq!(problems(&env).await, "");
}

#[tokio::test(start_paused = true)]
async fn scale_in_is_no_loss_unless_it_stops_the_stateful_set() {
    let env = TestEnv::new().await;
    env.init("").await;
    env.add_application("shop", "wiki", &["data-db-0", "data-db-1"])
        .await;
    let labels = json!({ "app": "db" });
    let scale = |replicas: u8| {
        let pod = json!({ "metadata": { "labels": labels }, "spec": { "containers": [{ "name": "db" }] } });
        let claims = json!([{ "metadata": { "name": "data" }, "spec": {} }]);
        let spec = json!({ "replicas": replicas, "selector": { "matchLabels": labels }, "template": pod, "volumeClaimTemplates": claims });
        env.put("statefulsets/db", json!({ "spec": spec }));
    };
    scale(0);
    env.ok("protect deployment/wiki").await;
    scale(1);
    delete(&env, &["deployments/wiki", "persistentvolumeclaims/data-db-1"]).await;
    assert_eq!(problems(&env).await, "");
    scale(0);
    delete(&env, &["persistentvolumeclaims/data-db-0"]).await;
    assert_eq!(problems(&env).await, "data-db-0 PvcMissing");
}

#[tokio::test(start_paused = true)]
async fn recreated_pvc_needs_a_restore_but_not_the_restore_object() {
    let env = TestEnv::protected().await;
    let good = last_good(&env).snapshot;
    uninstall(&env).await;
    install(&env).await;
    env.put("snapshotpolicies/wiki", json!({ "spec": { "retention": null } }));
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "retention": { "keepLatest": 1 } } }),
    );
    env.ok("backup wiki").await;
    assert_eq!(problems(&env).await, "data PvcRecreated");
    env.put("snapshotpolicies/wiki", json!({ "spec": { "retention": null } }));
    uninstall(&env).await;
    install(&env).await;
    env.ok("backup wiki").await;
    assert_eq!(
        (problems(&env).await.as_str(), &last_good(&env).snapshot),
        ("data PvcRecreated", &good)
    );
    env.ok(&format!("rollback snapshot/{good} --yes")).await;
    delete_all(&env, "restores").await;
    scan_and_restart(&env).await;
    // Only the data of the second installation is still lost.
    assert_eq!(problems(&env).await, "data PvcRecreated");
    env.run("doctor").await.assert_has("has its earlier data back");
    accept(&env);
    assert_eq!(problems(&env).await, "");
    assert_eq!(last_good(&env).snapshot, good);
}

#[tokio::test(start_paused = true)]
async fn partly_applied_scan_does_not_make_an_empty_backup_good() {
    let env = shared(&["shop"]).await;
    let full = last_good(&env).size_bytes;
    env.set_files("data", &[]);
    env.ok("backup wiki").await;
    delete(&env, &["namespaces/shop"]).await;
    scan_and_restart(&env).await;
    reject_statuses(&env, |status| {
        status["stats"]["sizeBytes"]
            .as_u64()
            .is_some_and(|bytes| bytes > 0)
    });
    env.add_namespace("shop");
    env.advance("2m").await;
    assert_eq!(
        last_good(&env).size_bytes,
        Some(0),
        "only the empty backup is listed"
    );
    reject_statuses(&env, |_| false);
    env.advance("1h").await;
    assert_eq!(last_good(&env).size_bytes, full);
}

#[tokio::test(start_paused = true)]
async fn failure_outlasts_a_safety_backup_and_its_own_snapshot() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::Backup, Fault::Fail(FailureClass::OperationFailed, "broken"));
    env.run("backup wiki").await;
    let failed = format!("snapshots/{}", env.names("snapshots")[1]);
    env.clear_faults();
    env.ok("rollback wiki --yes").await;
    delete(&env, &[&failed]).await;
    assert_eq!(problems(&env).await, "data BackupFailed");
    env.ok("backup wiki").await;
    assert_eq!(problems(&env).await, "");
}

#[tokio::test(start_paused = true)]
async fn half_restored_pvc_is_an_error_during_retries_and_without_its_restore() {
    let env = TestEnv::protected().await;
    delete(&env, &["deployments/wiki"]).await;
    let restore = json!({ "spec": {
        "source": { "snapshotRef": { "name": last_good(&env).snapshot } },
        "target": { "pvcRef": { "name": "data" } },
        "options": { "enableFileDeletion": true },
    } });
    env.set_fault(Op::Restore, Fault::Stall);
    env.put("restores/first", restore.clone());
    assert_eq!(problems(&env).await, "");
    env.clear_faults();
    env.set_fault(
        Op::Restore,
        Fault::FailWhileWriting(FailureClass::BackendUnreachable),
    );
    env.settle().await;
    env.clear_faults();
    env.set_fault(Op::Restore, Fault::Stall);
    env.advance("10m").await;
    assert!(env.get("restores/first")["status"]["job"].is_object());
    assert_eq!(problems(&env).await, "data RestoreIncomplete");
    delete_all(&env, "restores").await;
    env.put("restores/first", restore);
    assert_eq!(problems(&env).await, "data RestoreIncomplete");
    env.clear_faults();
    assert_eq!(problems(&env).await, "");
}

#[tokio::test(start_paused = true)]
async fn failed_restore_test_is_a_problem_until_a_run_passes() {
    let env = TestEnv::protected().await;
    env.set_fault(
        Op::Test,
        Fault::Fail(FailureClass::OperationFailed, "no such table"),
    );
    env.run("protect deployment/wiki --test true").await;
    assert_eq!(problems(&env).await, "data RestoreTestFailed");
    env.clear_faults();
    env.ok("verify wiki").await;
    assert_eq!(problems(&env).await, "");
}

#[tokio::test(start_paused = true)]
async fn snapshot_does_not_report_a_job_before_it_exists() {
    let env = TestEnv::protected().await;

    // The operator records the start before it creates the VolumeSnapshot and the Job.
    let writes = env.server.writes(&http::Method::PATCH, "");
    let start = writes
        .iter()
        .find(|write| write.path.contains("/snapshots/") && write.body["status"]["phase"] == "Running");
    let conditions = start.unwrap().body["status"]["conditions"].to_string();
    assert!(
        conditions.contains("PVC data") && !conditions.contains("Job"),
        "{conditions}"
    );
}
