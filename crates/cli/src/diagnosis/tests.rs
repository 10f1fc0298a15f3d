//! Runs `status`, `doctor` and `accept` together with the operator. The sessions in `snapshots/` show what a user sees.

use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass;
use insta::assert_snapshot;
use serde_json::json;

use crate::testing::{Fault, Op, TestEnv};

const PVC: &str = "persistentvolumeclaims/data";

async fn session(env: &TestEnv, lines: &[&str]) -> String {
    env.settle().await;
    let mut outputs = Vec::new();
    for line in lines {
        outputs.push(env.run(line).await.to_string());
    }
    outputs.join("\n")
}

async fn assert_healthy(env: &TestEnv) {
    env.ok("doctor -A").await.assert_has("No problems found");
}

/// Asserts that `doctor` reports one error, which mentions `text`.
async fn assert_error(env: &TestEnv, text: &str) {
    env.run("doctor").await.assert_has(text).assert_has("\n1 error, ");
}

/// A ClusterRepository protects the PVC `data` of an application in each namespace.
async fn protected_cluster(namespaces: &[&str]) -> TestEnv {
    let env = TestEnv::unprotected(namespaces, &["data"]).await;
    env.ok("protect --all -A --yes").await;
    env.advance("1h").await;
    env
}

async fn uninstall(env: &TestEnv) {
    env.delete("deployments/wiki");
    env.delete(PVC);
    env.settle().await;
}

/// Deletes the schedule and keeps the data, as if the schedule had owned every Snapshot.
fn delete_schedule(env: &TestEnv) {
    for name in env.names("snapshots") {
        let path = format!("snapshots/{name}");
        env.put(&path, json!({ "spec": { "deletionPolicy": "Retain" } }));
        env.delete(&path);
    }
    env.delete("snapshotschedules/wiki");
}

/// Stops the reconcilers of an operator that still looks available, so that a test can write statuses.
async fn freeze(env: &TestEnv) {
    env.stop_operator().await;
    let available = json!({ "spec": { "replicas": 1 }, "status": { "availableReplicas": 1 } });
    env.put("deployments/holdfast-system/holdfast-operator", available);
}

#[tokio::test(start_paused = true)]
async fn deleted_namespaces_are_errors_until_they_are_restored_or_accepted() {
    let env = protected_cluster(&["blog", "chat", "mail", "shop"]).await;
    for name in ["blog", "chat", "mail"] {
        env.delete(&format!("namespaces/{name}"));
    }
    let lines = [
        "doctor -A",
        "accept pvc/data -n chat",
        "accept namespace/chat",
        "accept ns/mail",
        "doctor -n blog",
    ];
    assert_snapshot!("deleted_namespaces", session(&env, &lines).await);
    env.ok("doctor -n shop").await;

    env.forbid("patch", "clusterrepositories");
    assert_eq!(env.run("accept namespace/blog").await.code, 3);
    env.advance("8d").await;
    env.run("doctor -A").await.assert_has("WARNING namespace/blog");
}

#[tokio::test(start_paused = true)]
async fn deleted_pvc_is_one_error_that_leads_with_the_restore() {
    let env = TestEnv::protected().await;
    uninstall(&env).await;
    env.advance("3d").await;
    assert_snapshot!("deleted_pvc", session(&env, &["status", "doctor"]).await);
}

#[tokio::test(start_paused = true)]
async fn acceptance_takes_one_step_and_covers_no_later_loss() {
    let env = TestEnv::protected().await;
    uninstall(&env).await;
    env.advance("3d").await;
    assert_snapshot!(
        "accept",
        session(&env, &["accept pvc/data", "status", "accept data", "accept date"]).await
    );

    env.add_application("shop", "wiki", &["data"]).await;
    env.ok("backup wiki").await;
    assert_healthy(&env).await;
    uninstall(&env).await;
    assert_error(&env, "PvcMissing").await;
}

#[tokio::test(start_paused = true)]
async fn pvc_that_is_retired_as_the_guide_describes_is_no_problem() {
    // The user continues before or after the scan that discovers the backups.
    for pause in ["1s", "10m"] {
        let env = TestEnv::protected().await;
        env.delete("snapshotschedules/wiki");
        env.delete("snapshotpolicies/wiki");
        env.settle().await;
        env.advance(pause).await;
        env.ok("accept pvc/data").await.assert_has("stays unprotected");
        uninstall(&env).await;
        env.advance("10m").await;
        assert_healthy(&env).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reinstalled_application_is_not_restored_also_for_a_tenant() {
    let env = protected_cluster(&["shop"]).await;
    env.delete("namespaces/shop");
    env.settle().await;
    env.add_application("shop", "wiki", &["data"]).await;
    env.advance("1h").await;
    assert_snapshot!("reinstalled", session(&env, &["doctor"]).await);

    env.forbid("list", "clusterrepositories");
    assert_error(&env, "PvcRecreated").await;
    env.ok("accept data").await;
    env.ok("doctor").await.assert_has("PvcNotProtected");
}

#[tokio::test(start_paused = true)]
async fn tenant_is_told_that_losses_are_not_checked_before_the_next_scan() {
    for deletes_namespace in [true, false] {
        let env = protected_cluster(&["shop"]).await;
        env.forbid("list", "clusterrepositories");
        env.set_fault(Op::List, Fault::Stall);
        if deletes_namespace {
            env.delete("namespaces/shop");
            env.settle().await;
        } else {
            delete_schedule(&env);
            env.delete("snapshotpolicies/wiki");
            uninstall(&env).await;
        }
        env.add_application("shop", "wiki", &["data"]).await;
        env.advance("5m").await;
        let output = env.run("doctor").await;
        output.assert_has("Not checked: whether repository nas has backups of lost data");
        assert!(!output.to_string().contains("PvcNotProtected"));
        env.clear_faults();
        env.advance("2m").await;
        assert_error(&env, "PvcRecreated").await;
    }
}

#[tokio::test(start_paused = true)]
async fn pvc_that_is_deleted_after_its_schedule_is_missing_before_the_next_scan() {
    let env = TestEnv::protected().await;
    env.advance("1d").await;
    delete_schedule(&env);
    env.set_fault(Op::List, Fault::Stall);
    env.settle().await;
    uninstall(&env).await;
    assert!(env.names("snapshots").is_empty());
    assert_error(&env, "PvcMissing").await;
}

#[tokio::test(start_paused = true)]
async fn pvc_that_its_populator_leaves_empty_was_not_restored() {
    let env = TestEnv::protected().await;
    uninstall(&env).await;
    // The policy has moved to a repository without backups.
    let mut spec = env.get("repositories/nas")["spec"].take();
    spec["backend"]["s3"]["bucket"] = json!("other");
    spec["create"] = json!({ "enabled": true });
    env.put("repositories/new", json!({ "spec": spec }));
    env.settle().await;
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "repository": { "name": "new" } } }),
    );
    let spec = json!({
        "source": { "fromPolicy": { "name": "wiki" } }, "repository": { "name": "new" }, "target": { "populator": {} },
    });
    env.put("restores/fill", json!({ "spec": spec }));
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } },
        "dataSourceRef": { "apiGroup": names::GROUP, "kind": "Restore", "name": "fill" },
    });
    env.put(PVC, json!({ "spec": spec }));
    env.advance("10m").await;
    let status = env.get("restores/fill")["status"].take();
    assert_eq!(status["phase"], "Completed", "{status}");
    assert_error(&env, "PvcRecreated").await;
}

#[tokio::test(start_paused = true)]
async fn shrunk_pvc_can_be_accepted_once_or_always() {
    let env = TestEnv::protected().await;
    let back_up = async |bytes| {
        env.set_files("data", &[("v1", bytes)]);
        env.ok("backup wiki").await;
    };
    back_up(1 << 20).await;
    assert_snapshot!(
        "shrunk",
        session(&env, &["doctor", "accept data", "doctor"]).await
    );
    back_up(1 << 10).await;
    assert_error(&env, "SourceShrank").await;
    env.ok("accept data --always").await;
    back_up(1).await;
    assert_healthy(&env).await;
}

#[tokio::test(start_paused = true)]
async fn failed_backup_outlasts_a_safety_backup_and_cannot_be_accepted() {
    let env = TestEnv::protected().await;
    env.set_fault(
        Op::Backup,
        Fault::Fail(FailureClass::OperationFailed, "input/output error"),
    );
    env.run("backup wiki").await;
    env.clear_faults();
    env.ok("rollback wiki --yes").await;
    env.advance("1h").await;
    assert_snapshot!(
        "failed_backup",
        session(&env, &["status", "doctor", "accept data"]).await
    );
    env.ok("backup wiki").await;
    assert_healthy(&env).await;
}

#[tokio::test(start_paused = true)]
async fn failed_restore_stays_an_error_while_it_is_retried() {
    let env = TestEnv::protected().await;
    env.put("deployments/wiki", json!({ "spec": { "replicas": 0 } }));
    env.settle().await;
    env.set_fault(
        Op::Restore,
        Fault::FailWhileWriting(FailureClass::BackendUnreachable),
    );
    let spec = json!({
        "source": { "fromPolicy": { "name": "wiki" } }, "target": { "pvcRef": { "name": "data" } },
        "options": { "overwriteFiles": true },
    });
    env.put("restores/back", json!({ "spec": spec }));
    env.settle().await;
    env.set_fault(Op::Restore, Fault::Stall);
    env.take_steps();
    env.reached("restore").await;
    assert_snapshot!("retried_restore", session(&env, &["doctor"]).await);
    env.clear_faults();
    env.settle().await;
    assert_healthy(&env).await;
}

#[tokio::test(start_paused = true)]
async fn held_deletion_leads_with_undelete() {
    let env = TestEnv::protected().await;
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "retention": { "keepLatest": 20 } } }),
    );
    for number in 1..13 {
        env.ok(&format!("backup wiki --name wiki-{number}")).await;
    }
    for name in env.names("snapshots") {
        env.delete(&format!("snapshots/{name}"));
    }
    assert_snapshot!("held", session(&env, &["status", "doctor"]).await);
    let conditions = env.get("repositories/nas")["status"]["conditions"].to_string();
    assert!(conditions.contains(names::ALLOW_MASS_DELETION), "{conditions}");
}

#[tokio::test(start_paused = true)]
async fn unprotected_pvcs_are_counted_until_they_are_protected() {
    let env = TestEnv::new().await;
    env.init_shared().await;
    env.add_application("home-assistant", "home-assistant", &["home-assistant-config"])
        .await;
    env.add_application(
        "immich",
        "immich-server",
        &["data-immich-postgresql-0", "library"],
    )
    .await;
    env.add_application("paperless", "paperless-ngx", &["data", "export", "media"])
        .await;
    env.add_application("shop", "wiki", &["data"]).await;
    assert_snapshot!("unprotected", session(&env, &["doctor -A"]).await);
    env.ok("protect --all -A --yes").await;
    env.advance("3h").await;
    let status = session(&env, &["status -A"]).await;
    assert_snapshot!("all_namespaces", status);
}

#[tokio::test(start_paused = true)]
async fn protect_and_doctor_have_one_remedy_for_unreadable_files() {
    let env = TestEnv::new().await;
    env.init("").await;
    env.add_application("shop", "wiki", &["data"]).await;
    env.delete("deployments/wiki");
    env.set_fault(
        Op::Backup,
        Fault::Fail(FailureClass::SourceUnreadable, "cannot read secret.key"),
    );
    let protect = env.run("protect data").await;
    let doctor = env.run("doctor").await;
    assert_snapshot!("unreadable", doctor);
    for command in doctor
        .text
        .lines()
        .filter_map(|line| line.strip_prefix("  $ "))
        .take(2)
    {
        protect.assert_has(command);
    }
}

#[tokio::test(start_paused = true)]
async fn long_wait_for_a_slot_is_a_warning() {
    let env = protected_cluster(&["blog", "shop"]).await;
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "concurrency": { "maxConcurrentJobs": 1 } } }),
    );
    env.set_fault_in("blog", Op::Backup, Fault::Stall);
    for namespace in ["blog", "shop"] {
        env.ok(&format!("backup wiki --name now --wait=false -n {namespace}"))
            .await;
        env.settle().await;
    }
    assert_healthy(&env).await;
    env.advance("16m").await;
    assert_snapshot!("long_queue", session(&env, &["doctor"]).await);
}

#[tokio::test(start_paused = true)]
async fn status_of_a_stopped_operator_is_not_current() {
    let env = TestEnv::protected().await;
    let lease = json!({ "holderIdentity": "pod", "leaseDurationSeconds": 15, "renewTime": env.now() });
    env.stop_operator().await;
    env.advance("3h").await;
    assert_snapshot!("stopped_operator", session(&env, &["status", "doctor"]).await);

    env.forbid("get", "deployments");
    env.ok("status")
        .await
        .assert_has("Unknown")
        .assert_has("0 errors, 1 warning");
    env.put("leases/holdfast-system/holdfast-leader", json!({ "spec": lease }));
    assert_error(&env, "OperatorUnavailable").await;
}

#[tokio::test(start_paused = true)]
async fn refused_scrape_is_a_warning_that_ends() {
    let env = TestEnv::protected().await;
    env.advance("1h").await;
    for (name, reason) in [("a", "ScrapeRefused"), ("b", "ScrapeRefused"), ("c", "Pulled")] {
        env.advance("1m").await;
        let event = json!({
            "reason": reason, "message": format!("Scrape {name}."), "involvedObject": {},
            "eventTime": format!("{:.6}", env.now()),
        });
        env.put(&format!("events/holdfast-system/{name}"), event);
    }
    env.ok("doctor -A")
        .await
        .assert_has("holdfast-operator -n holdfast-system: ScrapeRefused")
        .assert_has("Scrape b.");

    env.advance("10m").await;
    assert_healthy(&env).await;
    env.forbid("list", "events");
    assert_healthy(&env).await;
}

#[tokio::test(start_paused = true)]
async fn unknown_reason_and_missing_health_are_never_healthy() {
    let env = TestEnv::protected().await;
    env.advance("1h").await;
    freeze(&env).await;
    let published = env.get("snapshotpolicies/wiki")["status"]["health"].take();
    let mut entry = published["pvcs"][0].clone();
    entry["problems"] =
        json!([{ "reason": "Newer", "severity": "Dire", "since": env.now(), "message": "Bad." }]);
    for (health, state) in [
        (json!({ "pvcs": [entry] }), "Newer"),
        (json!({ "pvcs": [] }), "Unknown"),
        (json!({ "observedGeneration": 0 }), "Unknown"),
        (json!(null), "Unknown"),
    ] {
        for health in [&published, &health] {
            env.put("snapshotpolicies/wiki", json!({ "status": { "health": health } }));
        }
        env.ok("status").await.assert_has(state).assert_has("1 error");
    }
}

#[tokio::test(start_paused = true)]
async fn problems_that_a_status_omits_are_reported() {
    let env = protected_cluster(&["shop"]).await;
    env.delete("snapshotschedules/wiki");
    env.delete("snapshotpolicies/wiki");
    uninstall(&env).await;
    env.advance("1h").await;
    freeze(&env).await;
    let health = json!({ "pvcs": [], "omittedPvcs": 1, "omittedNamespaces": 7 });
    env.put(
        "clusterrepositories/nas",
        json!({ "status": { "pvcHealth": health } }),
    );
    env.run("doctor -A")
        .await
        .assert_has("pvc/data -n shop: PvcMissing")
        .assert_has("7 more");
}

#[tokio::test(start_paused = true)]
async fn pvc_is_blocked_by_quota() {
    let env = TestEnv::protected().await;
    env.advance("1h").await;
    // This environment has no quota accounting. The operator's tests cover the status that is written here.
    freeze(&env).await;
    let mut pvcs = env.get("snapshotpolicies/wiki")["status"]["health"]["pvcs"].take();
    pvcs[0]["problems"] = json!([{
        "reason": "BackupBlocked", "cause": "QuotaExceeded", "severity": "Error", "since": env.now(),
        "message": "Backups of PVC data are blocked by quota.",
    }]);
    env.put(
        "snapshotpolicies/wiki",
        json!({ "status": { "health": { "pvcs": pvcs } } }),
    );
    let count = json!({ "backups.cozystack.io/count": "1" });
    env.put(
        "resourcequotas/backups",
        json!({ "spec": { "hard": count }, "status": { "used": count } }),
    );
    assert_snapshot!("quota", session(&env, &["status", "doctor"]).await);
}

#[tokio::test(start_paused = true)]
async fn backup_that_lacks_a_replaced_file_gets_no_advice_about_the_user() {
    let env = TestEnv::protected().await;
    // Only format 2 has such backups.
    freeze(&env).await;
    let path = format!("snapshots/{}", env.names("snapshots")[0]);
    let mut conditions = env.get(&path)["status"]["conditions"].take();
    conditions.as_array_mut().unwrap().push(json!({
        "type": "SecurityContextCompatible", "status": "False", "lastTransitionTime": env.now(),
        "reason": "SnapshotIncompleteUnreadableEntries", "message": "The application replaced 1 file.",
    }));
    env.put(&path, json!({ "status": { "conditions": conditions } }));

    let output = env.run("doctor").await;
    output
        .assert_has("The application replaced 1 file.")
        .assert_has("takes a new backup");
    assert!(!output.to_string().contains("runAsUser"), "{output}");
}

#[tokio::test(start_paused = true)]
async fn failed_restore_test_is_explained() {
    let env = TestEnv::protected().await;
    env.set_fault(
        Op::Test,
        Fault::Fail(FailureClass::OperationFailed, "no such table"),
    );
    env.run("protect deployment/wiki --test check").await;
    assert_snapshot!("failed_test", env.run("doctor").await);
}
