//! Tests the command of the chart's CronJob `holdfast-auto-protect`, and the errors for what it leaves undone.

use holdfast_api::names;
use holdfast_protocol::outcome::FailureClass;
use http::StatusCode;
use serde_json::json;

use super::history::{create_pvc, has_snapshot_with};
use super::passed_over::{annotate, offered_choice};
use super::{Fault, Op, Output, TestEnv};

const CRON_JOB: &str = "cronjobs/holdfast-system/holdfast-auto-protect";
const FLAG: &str = r#"--unattended={"repository":"nas","namespaceSelector":{},"gracePeriod":"1h","retention":{"keepDaily":30}}"#;

/// A cluster with the CronJob, its repository and the new application `wiki`.
async fn enabled() -> TestEnv {
    let env = TestEnv::new().await;
    let pod = json!({ "spec": { "containers": [{ "name": "auto-protect", "command": [FLAG] }] } });
    env.put(
        CRON_JOB,
        json!({ "spec": { "schedule": "*/5 * * * *", "jobTemplate": { "spec": { "template": pod } } } }),
    );
    env.init_shared().await;
    env.add_application("shop", "wiki", &["data"]).await;
    env
}

async fn run_after(env: &TestEnv, time: &str) -> Output {
    env.advance(time).await;
    let output = env.run(&format!("protect --all -A '{FLAG}'")).await;
    if output.code == 0 {
        env.put(CRON_JOB, json!({ "status": { "lastSuccessfulTime": env.now() } }));
    }
    env.settle().await;
    output
}

#[tokio::test(start_paused = true)]
async fn new_application_is_backed_up_after_the_grace_period_and_recovered_after_a_reinstallation() {
    let env = enabled().await;
    env.set_files("data", &[("original", 1 << 30)]);
    let files = env.files("data");
    for namespace in ["kube-addon", "preview"] {
        env.add_application(namespace, "other", &["data"]).await;
    }
    env.put(
        "namespaces/preview",
        json!({ "metadata": { "labels": { names::UNPROTECTED_LABEL: "true" } } }),
    );
    run_after(&env, "30m").await.assert_has("grace period");
    run_after(&env, "30m").await;
    assert_eq!(env.names("snapshotpolicies"), ["wiki"]);
    assert_eq!(env.list("snapshots")[0]["status"]["phase"], "Succeeded");
    assert_eq!(run_after(&env, "25h").await.text, "");
    env.ok("doctor -A").await;

    env.set_fault(Op::List, Fault::Stall);
    env.delete("namespaces/shop");
    env.settle().await;
    env.add_application("shop", "wiki", &["data"]).await;
    run_after(&env, "1h").await.assert_has("not all listed");
    env.clear_faults();
    env.settle().await;
    run_after(&env, "1h").await.assert_has("earlier backups");
    assert!(env.names("snapshotpolicies").is_empty());
    env.ok("restore --all --yes --original-gone --overwrite-pvc data")
        .await;
    assert_eq!(env.files("data"), files);
    assert_eq!(
        env.get("snapshotpolicies/wiki")["spec"]["retention"]["keepDaily"],
        30
    );
}

#[tokio::test(start_paused = true)]
async fn backups_keep_their_cache_unless_a_quota_limits_volumes() {
    let env = enabled().await;
    env.add_application("shop", "db", &["tables"]).await;
    env.add_application("limited", "blog", &["posts"]).await;
    env.put(
        "resourcequotas/limited/volumes",
        json!({ "spec": { "hard": { "persistentvolumeclaims": "5" } } }),
    );

    run_after(&env, "1h").await;
    let cache_of =
        |policy: &str| env.get(&format!("snapshotpolicies/{policy}"))["spec"]["mover"]["cache"].take();
    assert_eq!(cache_of("wiki"), json!({ "mode": "Persistent" }));
    assert!(cache_of("limited/blog").is_null());

    // The caches are not protected in turn.
    let pvcs = env.names("persistentvolumeclaims");
    let caches = pvcs.iter().filter(|name| name.starts_with(names::CACHE_PREFIX));
    assert_eq!(caches.count(), 2, "{pvcs:?}");
    assert_eq!(run_after(&env, "2h").await.text, "");
}

#[tokio::test(start_paused = true)]
async fn only_its_own_policy_gets_a_missing_schedule() {
    let env = enabled().await;
    env.add_application("shop", "db", &["tables"]).await;
    for (name, pvc, label) in [
        ("wiki", "data", names::AUTO_PROTECTED_LABEL),
        ("db", "tables", "manual"),
    ] {
        let spec = json!({ "repository": { "kind": "ClusterRepository", "name": "nas" }, "sources": [{ "pvc": { "name": pvc } }] });
        env.put(
            &format!("snapshotpolicies/{name}"),
            json!({ "metadata": { "labels": { label: "true" } }, "spec": spec }),
        );
    }
    run_after(&env, "1h").await;
    assert_eq!(env.names("snapshotschedules"), ["wiki"]);
}

#[tokio::test(start_paused = true)]
async fn application_with_a_root_init_container_is_protected_as_its_own_user() {
    let env = enabled().await;
    let mut spec = env.get("deployments/wiki")["spec"].take();
    spec["template"]["spec"]["securityContext"] = json!({ "runAsUser": 1001, "fsGroup": 1001 });
    spec["template"]["spec"]["initContainers"] = json!([{
        "name": "chown",
        "securityContext": { "runAsUser": 0 },
        "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
    }]);
    env.delete("deployments/wiki");
    env.settle().await;
    env.put("deployments/wiki", json!({ "spec": spec }));

    run_after(&env, "1h").await.assert_has("now backs up");
    let jobs = env.server.writes(&http::Method::POST, "");
    assert!(
        jobs.iter()
            .any(|job| job.body.to_string().contains(r#""runAsUser":1001"#))
    );
    env.ok("status -o wide")
        .await
        .assert_has("COPY METHOD")
        .assert_has("Direct");

    let files = env.files("data");
    env.set_files("data", &[("broken", 1 << 30)]);
    env.ok("rollback wiki --yes").await;
    assert_eq!(env.files("data"), files);

    env.set_fault(Op::Backup, Fault::Fail(FailureClass::SourceUnreadable, "denied"));
    run_after(&env, "1d").await;
    assert_eq!(env.run("doctor").await.assert_has("--privileged").code, 6);
}

/// Adds the scheduled policy `from-git`, which backs up PVC `data`.
fn apply_policy_from_git(env: &TestEnv) {
    let metadata = json!({ "labels": { "kustomize.toolkit.fluxcd.io/name": "apps" } });
    let policy = json!({
        "repository": { "kind": "ClusterRepository", "name": "nas" },
        "copyMethod": "Direct",
        "sources": [{ "pvc": { "name": "data" } }],
    });
    env.put(
        "snapshotpolicies/from-git",
        json!({ "metadata": metadata, "spec": policy }),
    );

    let schedule = json!({ "policyRef": { "name": "from-git" }, "schedule": { "cron": "H 2 * * *" } });
    env.put(
        "snapshotschedules/from-git",
        json!({ "metadata": metadata, "spec": schedule }),
    );
}

#[tokio::test(start_paused = true)]
async fn redundant_automatic_policy_is_removed_without_its_backups() {
    let env = enabled().await;
    run_after(&env, "1h").await;
    apply_policy_from_git(&env);
    env.set_files("data", &[("v2", 1 << 30)]);
    assert_eq!(env.findings("").await, ["Warning PolicyRedundant"]);

    let report = env.ok("doctor").await;
    env.ok(&report.command("backup")).await;
    report.assert_has("kubectl delete kopiasched/wiki kopiasp/wiki -n shop");
    env.delete("snapshotschedules/wiki");
    env.delete("snapshotpolicies/wiki");
    env.settle().await;
    run_after(&env, "20m").await;

    assert_eq!(env.names("snapshotpolicies"), ["from-git"]);
    assert!(env.findings("").await.is_empty());
    assert!(has_snapshot_with(&env, "v1"));
    env.ok("restore deployment/wiki --to copy").await;
    assert_eq!(env.files("copy"), env.files("data"));
}

#[tokio::test(start_paused = true)]
async fn automatic_policy_is_not_removed_while_a_pvc_depends_on_it() {
    let env = enabled().await;
    env.add_application("shop", "wiki", &["data", "media"]).await;
    run_after(&env, "1h").await;
    apply_policy_from_git(&env);
    env.settle().await;

    let report = env.ok("doctor").await;
    assert!(
        !report.assert_has("spec.sources").text.contains("kubectl delete"),
        "{report}"
    );

    env.delete("snapshotschedules/from-git");
    assert_eq!(env.findings("").await, ["Warning NoSchedule"]);
}

#[tokio::test(start_paused = true)]
async fn populator_of_a_later_policy_is_offered_the_backup_of_the_policy_that_has_one() {
    let env = enabled().await;
    run_after(&env, "1h").await;
    let files = env.files("data");
    apply_policy_from_git(&env);

    env.delete("persistentvolumeclaims/data");
    let spec = json!({ "source": { "fromPolicy": { "name": "from-git" } }, "target": { "populator": {} } });
    env.put("restores/fill", json!({ "spec": spec }));
    let source = json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": "fill" });
    create_pvc(&env, "data", json!({ "dataSourceRef": source }));
    env.advance("10m").await;

    let report = env.run("doctor").await;
    report.assert_has("IdentityMismatch");
    assert!(!report.text.contains("kubectl delete"), "{report}");

    annotate(&env, "restores/fill", &offered_choice(&report.text)).await;
    assert_eq!(env.files("data"), files);
}

#[tokio::test(start_paused = true)]
async fn pvc_that_is_left_out_is_one_error_after_a_day() {
    let env = enabled().await;
    let set_access_mode = |mode: &str| {
        env.put(
            "persistentvolumeclaims/data",
            json!({ "spec": { "accessModes": [mode] } }),
        );
    };
    set_access_mode("ReadWriteOncePod");
    env.put(
        "persistentvolumeclaims/unbound",
        json!({ "spec": { "storageClassName": "none" } }),
    );
    run_after(&env, "1h").await.assert_has("ReadWriteOncePod");
    env.ok("doctor -A").await;
    run_after(&env, "1d").await;
    let report = env.run("doctor -A").await;
    report.assert_has("1 error");

    set_access_mode("ReadWriteOnce");
    env.ok(&report.command("protect")).await;
    assert_eq!(
        env.get("snapshotpolicies/wiki")["spec"]["retention"]["keepDaily"],
        30
    );
    env.ok("doctor -A").await;
}

#[tokio::test(start_paused = true)]
async fn failure_in_one_namespace_does_not_fail_the_job() {
    let env = enabled().await;
    env.ok("protect deployment/wiki").await;
    env.add_application("blog", "web", &["data"]).await;
    env.server.on_write(|write, _| {
        write
            .path
            .contains("/blog/snapshotpolicies")
            .then_some(StatusCode::FORBIDDEN)
    });
    assert_eq!(run_after(&env, "1h").await.assert_has("Cannot protect").code, 0);
}

#[tokio::test(start_paused = true)]
async fn failing_cron_job_is_an_error() {
    let env = enabled().await;
    env.server.on_write(|write, _| {
        write
            .path
            .contains("/snapshotpolicies")
            .then_some(StatusCode::FORBIDDEN)
    });
    assert_ne!(run_after(&env, "1h").await.code, 0);
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "allowedNamespaces": { "all": null, "list": ["other"] } } }),
    );
    assert_ne!(
        run_after(&env, "5m").await.assert_has("allowedNamespaces").code,
        0
    );
    env.delete("clusterrepositories/nas");
    run_after(&env, "20m").await.assert_has("autoProtect.repository");
    assert_eq!(env.run("doctor -A").await.assert_has("has not succeeded").code, 6);
    env.ok("doctor").await;
}

#[tokio::test(start_paused = true)]
async fn new_pvc_of_a_protected_workload_gets_its_settings_and_is_rolled_back_with_it() {
    let env = enabled().await;
    env.ok("protect data --schedule @hourly --keep latest=9").await;
    let before = env.get("snapshotpolicies/data")["spec"].take();
    env.delete("deployments/wiki");
    env.add_application("shop", "wiki", &["data", "pages"]).await;
    run_after(&env, "1h").await;
    assert_eq!(env.get("snapshotpolicies/data")["spec"], before);
    assert_eq!(
        env.get("snapshotpolicies/wiki")["spec"]["retention"],
        before["retention"]
    );
    assert_eq!(
        env.get("snapshotschedules/wiki")["spec"]["schedule"]["cron"],
        "@hourly"
    );

    let pvcs = ["data", "pages"];
    let write = |file| {
        for pvc in pvcs {
            env.set_files(pvc, &[(file, 1 << 30)]);
        }
        pvcs.map(|pvc| env.files(pvc))
    };
    let good = write("good");
    env.ok("backup deployment/wiki").await;
    let broken = write("broken");
    env.run("rollback wiki")
        .await
        .assert_has("keep their current data: data");
    let output = env.ok("rollback deployment/wiki --yes").await;
    assert_eq!(pvcs.map(|pvc| env.files(pvc)), good);
    env.ok(&format!("{} --yes", output.command("rollback snapshot/")))
        .await;
    assert_eq!(pvcs.map(|pvc| env.files(pvc)), broken);
    env.ok("restore deployment/wiki --pvc pages --to copy").await;
}

#[tokio::test(start_paused = true)]
async fn later_pvc_of_a_protected_workload_is_no_error_during_the_grace_period() {
    let env = enabled().await;
    env.ok("protect deployment/wiki").await;
    run_after(&env, "2h").await;
    super::renamed_pvcs::add_pvc(&env, "uploads").await;

    run_after(&env, "50m").await.assert_has("grace period");
    env.ok("doctor -A").await;

    env.advance("30m").await;
    assert!(
        env.findings("-A")
            .await
            .contains(&"Error PvcNotProtected".to_owned())
    );
}

#[tokio::test(start_paused = true)]
async fn new_pvc_of_a_workload_with_hooks_is_left_to_the_user() {
    let env = enabled().await;
    env.ok("protect deployment/wiki").await;
    let hook = json!({ "podSelector": { "matchLabels": { "app": "wiki" } }, "command": ["true"] });
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "hooks": { "beforeSnapshot": [{ "workloadExec": hook }] } } }),
    );
    env.delete("deployments/wiki");
    env.add_application("shop", "wiki", &["data", "pages"]).await;
    run_after(&env, "1h").await.assert_has("has hooks");
    assert_eq!(env.names("snapshotpolicies"), ["wiki"]);
    env.run("doctor").await.assert_has("protect deployment/wiki");

    let flux = json!({ "kustomize.toolkit.fluxcd.io/name": "apps" });
    env.put("snapshotpolicies/wiki", json!({ "metadata": { "labels": flux } }));
    run_after(&env, "1d").await.assert_has("has hooks");
    assert_eq!(env.names("snapshotpolicies"), ["wiki"]);
    env.run("doctor -A").await.assert_has("spec.sources");
}

#[tokio::test(start_paused = true)]
async fn pvc_whose_settings_are_unreachable_gets_no_defaults_unasked() {
    let env = enabled().await;
    env.ok("protect deployment/wiki --schedule @hourly").await;
    env.settle().await;
    env.set_fault(Op::List, Fault::Stall);
    for object in ["snapshotschedules/wiki", "snapshotpolicies/wiki"] {
        env.delete(object);
    }
    env.settle().await;
    run_after(&env, "1h").await;
    assert_ne!(env.run("protect --all --yes").await.code, 0);
    assert!(env.names("snapshotpolicies").is_empty());
}
