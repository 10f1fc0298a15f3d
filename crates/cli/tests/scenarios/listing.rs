//! Checks that a namespace can tell whether all its backups have Snapshots.

use std::time::Duration;

use http::{Method, StatusCode};
use serde_json::json;

use super::history::RECOVER;
use super::{Fault, Op, TestEnv};

const RECORD: &str = "holdfast-repositories";

/// A ClusterRepository has backups of two PVCs in each of the namespaces `blog` and `shop`. The latter is deleted.
async fn without_shop() -> TestEnv {
    let env = TestEnv::unprotected(&["blog", "shop"], &["data", "index"]).await;
    env.ok("protect --all -A --yes").await;
    env.delete("namespaces/shop");
    env.advance("2m").await;
    env
}

/// Answers with `status` when objects are created under this path, after the first `allowed` ones.
pub fn reject(env: &TestEnv, path: &'static str, allowed: usize, status: StatusCode) {
    let mut count = 0;
    env.server.on_write(move |write, _| {
        let is_match = write.method == Method::POST && write.path.ends_with(path);
        count += usize::from(is_match);
        (is_match && count > allowed).then_some(status)
    });
}

#[tokio::test(start_paused = true)]
async fn rejected_snapshot_makes_only_its_own_namespace_incomplete() {
    let env = without_shop().await;
    reject(&env, "/shop/snapshots", 1, StatusCode::FORBIDDEN);
    env.add_namespace("shop");
    env.advance("5m").await;
    env.ok(&format!("{RECOVER} -n blog")).await;
    env.confine_to("shop");
    let output = env.run(RECOVER).await;
    assert_eq!(output.code, 5, "{output}");
    output.assert_has("1 restored").assert_has("403");
    env.run("doctor").await.assert_has("403");

    env.server.on_write(|_, _| None);
    env.advance("10m").await;
    env.ok(RECOVER).await.assert_has("1 restored, 1 already present");
}

#[tokio::test(start_paused = true)]
async fn tenant_waits_for_the_scan_of_a_new_namespace_in_a_rebuilt_cluster() {
    let env = without_shop().await.replace_cluster().await;
    env.init("--existing --cluster").await;
    env.settle().await;
    env.add_namespace("blog");
    env.confine_to("blog");
    env.run(&format!("{RECOVER} -n blog"))
        .await
        .assert_has("2 restored");
}

#[tokio::test(start_paused = true)]
async fn stalled_scan_prevents_success_but_no_restore() {
    for is_operator_stopped in [false, true] {
        let env = without_shop().await;
        env.delete("namespaces/blog");
        env.add_namespace("shop");
        env.advance("2m").await;
        env.set_fault(Op::List, Fault::Stall);
        if is_operator_stopped {
            env.stop_operator().await;
        }
        env.delete(&format!("snapshots/{}", env.names("snapshots")[0]));
        if is_operator_stopped {
            env.start_operator().await;
        }
        env.confine_to("shop");
        let output = env.run(RECOVER).await;
        assert_eq!(output.code, 5, "{output}");
        output.assert_has("1 restored");
    }
}

#[tokio::test(start_paused = true)]
async fn removal_that_the_operator_notices_after_the_plan_prevents_success() {
    let env = without_shop().await;
    env.delete("namespaces/blog");
    env.add_namespace("shop");
    env.advance("2m").await;
    env.stop_operator().await;
    env.delete(&format!("snapshots/{}", env.names("snapshots")[0]));
    env.confine_to("shop");
    let (output, ()) = tokio::join!(env.run(RECOVER), async {
        tokio::time::sleep(Duration::from_secs(20)).await;
        env.start_operator().await;
    });
    assert_eq!(output.assert_has("1 restored").code, 5, "{output}");
}

#[tokio::test(start_paused = true)]
async fn only_a_tenant_depends_on_the_record() {
    let env = without_shop().await;
    reject(&env, "/shop/configmaps", 0, StatusCode::FORBIDDEN);
    env.add_namespace("shop");
    env.ok(RECOVER).await;
    env.confine_to("shop");
    assert_eq!(env.run(RECOVER).await.assert_has(RECORD).code, 5);
    env.run("doctor").await.assert_has(RECORD);
}

#[tokio::test(start_paused = true)]
async fn record_is_repaired_and_ignores_other_namespaces() {
    let env = without_shop().await;
    let key = format!("configmaps/blog/{RECORD}");
    let record = env.get(&key);
    assert!(record["data"].is_object(), "{record}");
    let mut spec = env.get("clusterrepositories/nas")["spec"].take();
    spec["allowedNamespaces"] = json!({ "list": ["shop"] });
    spec["suspend"] = json!(true);
    env.put("clusterrepositories/private", json!({ "spec": spec }));
    env.settle().await;
    let reads = || {
        env.server
            .reads(&format!("/api/v1/namespaces/blog/configmaps/{RECORD}"))
    };
    let before = reads();
    env.add_namespace("shop");
    env.advance("2m").await;
    assert_eq!((reads(), &env.get(&key)), (before, &record));

    env.delete(&key);
    env.settle().await;
    assert_eq!(env.get(&key)["data"], record["data"]);
}

#[tokio::test(start_paused = true)]
async fn catalog_limits_leave_the_list_complete() {
    let env = without_shop().await;
    env.ok("backup wiki -n blog").await;
    env.delete("namespaces/blog");
    env.settle().await;
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "catalog": { "retain": { "perIdentity": 0 } } } }),
    );
    env.ok(&format!("{RECOVER} -n blog"))
        .await
        .assert_has("2 restored");
}

#[tokio::test(start_paused = true)]
async fn scan_job_that_the_api_server_fails_to_create_is_reported() {
    let env = without_shop().await;
    reject(&env, "/jobs", 0, StatusCode::INTERNAL_SERVER_ERROR);
    env.add_namespace("shop");
    env.settle().await;
    env.run("doctor -A").await.assert_has("the last scan failed");
}

#[tokio::test(start_paused = true)]
async fn backups_of_a_deleted_schedule_are_being_listed_and_hold_no_expiry() {
    let env = TestEnv::protected().await;
    env.put("snapshotpolicies/wiki", json!({ "spec": { "retention": null } }));
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "retention": { "keepLatest": 1 } } }),
    );
    env.advance("1d").await;
    assert_eq!(env.names("deletedsnapshots").len(), 1);
    env.delete("snapshotschedules/wiki");
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(env.names("snapshots").is_empty());
    env.ok("status").await.assert_has("Being listed");
    env.ok("doctor").await;
    env.advance("2m").await;
    assert!(!env.ok("status").await.text.contains("Being listed"));
}

#[tokio::test(start_paused = true)]
async fn backups_that_are_being_listed_again_have_no_count_or_date_and_raise_no_alarm() {
    for deletes_policy in [false, true] {
        let env = TestEnv::unprotected(&["shop"], &["data"]).await;
        env.ok("protect deployment/wiki --keep daily=6").await;
        env.ok("backup wiki --pin").await;
        for _ in 0..8 {
            env.advance("1d").await;
        }
        let mut scheduled = env.list("snapshots");
        scheduled.retain(|snapshot| snapshot["metadata"]["ownerReferences"].is_array());
        for snapshot in &scheduled[..2] {
            env.delete(&format!(
                "snapshots/{}",
                snapshot["metadata"]["name"].as_str().unwrap()
            ));
        }
        env.settle().await;
        env.set_fault(Op::List, Fault::Stall);

        env.delete("snapshotschedules/wiki");
        if deletes_policy {
            env.delete("snapshotpolicies/wiki");
        }
        // `doctor` waits for two minutes, so it runs last.
        for last in ["status", "status", "status", "doctor -o wide"] {
            tokio::time::sleep(Duration::from_secs(15)).await;
            let repository = env.get("clusterrepositories/nas")["status"]["conditions"].to_string();
            assert!(
                !repository.contains("HistoryAtRisk") && !repository.contains("ExpiryHeld"),
                "{repository}"
            );

            for line in ["status", "snapshots", last] {
                let output = env.run(line).await;
                assert_eq!(
                    output.code,
                    if line.starts_with("doctor") { 5 } else { 0 },
                    "{output}"
                );
                output.assert_has("were kept");
                for claim in [
                    "No matching backups",
                    "1 backup",
                    "last good backup",
                    " d ago",
                    " 0 ",
                ] {
                    assert!(!output.text.contains(claim), "{claim}: {output}");
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn restore_waits_for_a_pvc_that_has_no_snapshot_yet() {
    let env = without_shop().await;
    env.set_fault(Op::List, Fault::Stall);
    env.add_namespace("shop");
    env.settle().await;
    env.confine_to("shop");
    env.ok("snapshots").await.assert_has("has not listed all backups");
    tokio::join!(env.ok("restore pvc/data"), async {
        tokio::time::sleep(Duration::from_secs(20)).await;
        env.clear_faults();
    });
}

#[tokio::test(start_paused = true)]
async fn incomplete_list_does_not_concern_a_repository_of_another_kind() {
    let env = TestEnv::protected().await;
    let mut spec = env.get("repositories/nas")["spec"].take();
    spec["backend"]["s3"]["bucket"] = json!("other");
    spec["allowedNamespaces"] = json!({ "all": true });
    env.put("clusterrepositories/nas", json!({ "spec": spec }));
    env.delete("persistentvolumeclaims/data");
    env.settle().await;

    env.ok("restore wiki --yes")
        .await
        .assert_has("has not listed all backups");
}

#[tokio::test(start_paused = true)]
async fn backup_of_another_namespace_is_shown_with_that_namespace() {
    let env = TestEnv::protected().await.replace_cluster().await;
    env.add_application("clone", "wiki", &["data"]).await;
    env.init("--existing -n clone").await;
    env.settle().await;

    env.ok("snapshots -n clone")
        .await
        .assert_has("Discovered,From:shop");
    env.run("rollback pvc/data -n clone")
        .await
        .assert_has("from namespace or host shop.\n  The PVC has");
}

/// Replaces policy `wiki` and its schedule while PVC `data` is lost.
async fn reapply_during_a_loss() -> TestEnv {
    let env = super::history::reinstalled(&["data"]).await;
    let objects = ["snapshotschedules/wiki", "snapshotpolicies/wiki"].map(|key| (key, env.get(key)));
    for (key, _) in &objects {
        env.delete(key);
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    for (key, object) in objects {
        env.put(key, json!({ "spec": object["spec"] }));
    }
    env
}

#[tokio::test(start_paused = true)]
async fn doctor_waits_for_the_backups_that_show_a_loss() {
    for (line, is_tenant) in [("doctor", false), ("doctor", true), ("doctor -A", false)] {
        let env = reapply_during_a_loss().await;
        if is_tenant {
            env.confine_to("shop");
        }
        let report = env.run(line).await;
        assert_eq!(report.assert_has("PvcRecreated").code, 6, "{report}");
    }
}

#[tokio::test(start_paused = true)]
async fn doctor_does_not_succeed_while_a_scan_stalls() {
    let env = reapply_during_a_loss().await;
    env.set_fault(Op::List, Fault::Stall);
    for line in ["doctor", "doctor -A", "doctor -o json"] {
        let report = env.run(line).await;
        assert_eq!(report.assert_has("Not checked").code, 5, "{report}");
        assert!(!report.text.contains("No problems found"), "{report}");
    }
    let status = env.ok("status").await;
    assert!(!status.text.contains("No problems found"), "{status}");
}
