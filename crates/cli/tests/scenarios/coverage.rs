//! Tests that protection follows what users declare, and that a full quota keeps nobody from their data.

use holdfast_api::names;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::TestEnv;

/// The application `wiki` with these PVCs, its hourly policy and one backup.
async fn protected(pvcs: &[&str]) -> TestEnv {
    let env = TestEnv::unprotected(&["shop"], pvcs).await;
    env.ok("protect deployment/wiki --schedule @hourly --keep latest=9")
        .await;
    env.settle().await;
    env
}

/// Replaces the application's pods with ones that mount these PVCs.
async fn redeploy(env: &TestEnv, pvcs: &[&str]) {
    env.delete("deployments/wiki");
    env.add_application("shop", "wiki", pvcs).await;
}

async fn retire(env: &TestEnv, pvc: &str) {
    env.delete(&format!("persistentvolumeclaims/{pvc}"));
    env.settle().await;
    env.ok(&env.run("doctor").await.command("accept")).await;
}

fn sources(env: &TestEnv) -> Vec<Value> {
    let policy = env.get("snapshotpolicies/wiki");
    let sources = policy["spec"]["sources"].as_array().unwrap().iter();
    sources.map(|source| source["pvc"]["name"].clone()).collect()
}

async fn assert_no_findings(env: &TestEnv) {
    env.settle().await;
    let report = env.ok("doctor -A -o json").await;
    assert!(!report.stdout.contains("severity"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn labelled_namespace_is_not_protected_and_can_be_deleted() {
    let env = protected(&["data"]).await;
    env.add_application("preview", "wiki", &["data"]).await;
    let label = json!({ "metadata": { "labels": { names::UNPROTECTED_LABEL: "true" } } });
    env.put("namespaces/preview", label.clone());
    env.ok("protect --all -A --yes").await.assert_has("nothing more");
    assert_no_findings(&env).await;
    env.delete("namespaces/preview");
    assert_no_findings(&env).await;

    // The label neither prevents an explicit request nor hides a loss.
    env.put("namespaces/shop", label);
    env.add_application("shop", "db", &["tables"]).await;
    env.ok("protect deployment/db").await.assert_has("succeeded");
    env.delete("persistentvolumeclaims/data");
    env.settle().await;
    assert_eq!(env.run("doctor").await.code, 6);
}

#[tokio::test(start_paused = true)]
async fn accepting_a_removed_application_prints_the_command_that_frees_its_storage() {
    let env = protected(&["data"]).await;
    env.ok("backup wiki").await;
    for object in [
        "snapshotschedules/wiki",
        "snapshotpolicies/wiki",
        "deployments/wiki",
        "persistentvolumeclaims/data",
    ] {
        env.delete(object);
    }
    env.settle().await;
    env.advance("5m").await;

    let purge = env.ok("accept pvc/data").await.command("purge");
    assert_eq!(env.answer(&purge, &["yes"]).await.code, 0);
    env.advance("10m").await;

    let mut stored = 0;
    env.edit_backups(|_| stored += 1);
    assert_eq!(stored, 0);
}

#[tokio::test(start_paused = true)]
async fn advice_for_the_only_replica_of_a_stateful_set_names_the_workload() {
    let env = TestEnv::unprotected(&["shop"], &["data-db-0"]).await;
    env.delete("deployments/wiki");

    let labels = json!({ "app": "db" });
    let spec = json!({
        "replicas": 1,
        "selector": { "matchLabels": labels },
        "template": { "metadata": { "labels": labels }, "spec": { "containers": [{ "name": "db" }] } },
        "volumeClaimTemplates": [{ "metadata": { "name": "data" }, "spec": {} }],
    });
    env.put("statefulsets/db", json!({ "spec": spec }));
    env.settle().await;

    env.run("doctor")
        .await
        .assert_has("protect statefulset/db -n shop");
}

#[tokio::test(start_paused = true)]
async fn protect_explains_the_limits_of_the_copy_method() {
    for (driver, expected) in [
        (Some("csi.example.com"), "has not synced"),
        (None, "was not provisioned dynamically"),
    ] {
        let env = TestEnv::unprotected(&["shop"], &["data"]).await;
        env.put(
            "volumesnapshotclasses/fast",
            json!({ "driver": "csi.example.com" }),
        );
        let metadata = json!({ "annotations": { names::STORAGE_PROVISIONER: driver } });
        env.put("persistentvolumeclaims/data", json!({ "metadata": metadata }));

        env.ok("protect deployment/wiki --wait=false")
            .await
            .assert_has(expected);
    }
}

#[tokio::test(start_paused = true)]
async fn retired_pvc_is_skipped_and_stays_restorable() {
    let env = protected(&["cache", "data"]).await;
    env.ok("protect deployment/wiki --test true").await;
    let cached = env.files("cache");
    redeploy(&env, &["data"]).await;
    retire(&env, "cache").await;
    env.set_files("data", &[("v2", 1 << 30)]);
    let files = env.files("data");
    env.ok("backup wiki").await;
    env.advance("1h").await;
    for snapshot in env.list("snapshots") {
        assert_eq!(snapshot["status"]["phase"], "Succeeded", "{snapshot}");
    }
    env.take_steps();
    env.ok("verify wiki").await.assert_has("Restore test");
    assert_eq!(env.take_steps().matches("restore").count(), 1);
    env.set_files("data", &[("broken", 1 << 30)]);
    env.ok("rollback wiki --yes").await;
    assert_eq!(env.files("data"), files);
    assert_no_findings(&env).await;

    env.ok("protect deployment/wiki").await;
    assert_eq!(sources(&env), ["data"]);
    env.ok("restore pvc/cache").await;
    assert_eq!(env.files("cache"), cached);
}

#[tokio::test(start_paused = true)]
async fn policy_whose_only_pvc_is_retired_is_idle_until_the_pvc_returns() {
    let env = protected(&["data"]).await;
    env.ok("protect deployment/wiki --test true").await;
    env.delete("deployments/wiki");
    retire(&env, "data").await;
    env.take_steps();
    let run = env.get("cronjobs/wiki-restore-test")["spec"]["jobTemplate"].take();
    env.put("jobs/weekly-test", run);
    env.settle().await;
    assert!(env.get("jobs/weekly-test").is_null() && !env.take_steps().contains("restore"));
    env.advance("3h").await;
    assert_eq!(env.names("snapshots").len(), 1);
    assert_no_findings(&env).await;
    env.add_application("shop", "wiki", &["data"]).await;
    env.advance("1h").await;
    assert!(env.names("snapshots").len() > 1);
}

#[tokio::test(start_paused = true)]
async fn recovery_takes_the_newest_run_of_the_pvc_that_was_not_retired() {
    let env = protected(&["cache", "data"]).await;
    redeploy(&env, &["data"]).await;
    env.delete("persistentvolumeclaims/cache");
    env.advance("1h").await;
    for command in ["protect deployment/wiki", "rollback wiki --yes"] {
        env.run(command).await.assert_has("accept pvc/cache");
    }
    env.ok(&env.run("doctor").await.command("accept")).await;
    env.advance("10m").await;
    for snapshot in env.list("snapshots") {
        assert_ne!(snapshot["status"]["phase"], "Pending", "{snapshot}");
    }
    assert_no_findings(&env).await;
    env.set_files("data", &[("v2", 1 << 30)]);
    let files = env.files("data");
    env.advance("1h").await;
    env.delete("namespaces/shop");
    env.advance("10m").await;
    let preview = env.run("restore --all --dry-run").await;
    preview.assert_has("cache   leave out");
    env.ok("restore --all --yes --original-gone").await;
    assert_eq!(env.files("data"), files);
    assert!(env.get("persistentvolumeclaims/cache").is_null());
    env.ok("backup wiki").await;
}

#[tokio::test(start_paused = true)]
async fn policy_and_its_test_follow_the_workload_after_a_confirmation() {
    let env = protected(&["data"]).await;
    env.ok("protect deployment/wiki --test true").await;
    redeploy(&env, &["pages"]).await;
    let protect = env.run("doctor -A").await.command("protect deployment/wiki");
    assert_eq!(env.run(&protect).await.code, 4);
    assert_eq!(
        env.answer(&protect, &["yes"])
            .await
            .assert_has("accept pvc/data")
            .code,
        0
    );
    assert_eq!(sources(&env), ["pages"]);
    assert!(
        env.get("cronjobs/wiki-restore-test")
            .to_string()
            .contains("/pages")
    );

    redeploy(&env, &["articles"]).await;
    env.ok("protect deployment/wiki --yes").await;
    assert_eq!(sources(&env), ["articles"]);
    assert_eq!(env.names("snapshotpolicies"), ["wiki"]);
    assert_eq!(
        env.get("snapshotpolicies/wiki")["spec"]["retention"],
        json!({ "keepLatest": 9 })
    );
}

#[tokio::test(start_paused = true)]
async fn rollback_has_the_operator_check_the_quota_for_all_its_safety_backups() {
    let env = protected(&["cache", "data"]).await;
    env.ok("rollback wiki --yes").await.assert_has("safety backup");
    let writes = env.server.writes(&Method::POST, "");
    let check = writes
        .iter()
        .find(|write| write.body["spec"]["dryRun"] == true)
        .unwrap();
    assert_eq!(
        check.body["metadata"]["annotations"][names::SAFETY_BACKUP],
        "wiki,wiki"
    );
}

#[tokio::test(start_paused = true)]
async fn changing_retention_takes_no_backup() {
    let env = TestEnv::protected().await;
    let good = env.names("snapshots");
    env.ok("protect deployment/wiki --keep latest=1 --yes").await;
    env.settle().await;
    assert_eq!(env.names("snapshots"), good);
}

/// Enforces a ResourceQuota with room for `count` PVCs of 10Gi and half of another.
fn limit_storage(env: &TestEnv, count: usize) {
    const PVCS: &str = "/api/v1/namespaces/shop/persistentvolumeclaims";
    let hard = json!({ "requests.storage": format!("{}Gi", count * 10 + 5) });
    env.put("resourcequotas/storage", json!({ "spec": { "hard": hard } }));
    env.server.on_write(move |write, objects| {
        let existing = objects
            .by_path
            .keys()
            .filter(|path| path.starts_with(PVCS))
            .count();
        objects.edit("/api/v1/namespaces/shop/resourcequotas/storage", |quota| {
            quota["status"] = json!({ "used": { "requests.storage": format!("{}Gi", existing * 10) } });
        });
        (write.method == Method::POST && write.path == PVCS && existing >= count)
            .then_some(StatusCode::FORBIDDEN)
    });
}

#[tokio::test(start_paused = true)]
async fn pvc_that_fits_its_quota_only_once_is_restored_when_no_pod_names_it() {
    let env = TestEnv::protected().await;
    let files = env.files("data");
    env.delete("persistentvolumeclaims/data");
    limit_storage(&env, 1);
    env.run("restore wiki --timeout 1m")
        .await
        .assert_has("ResourceQuota storage");
    assert!(!env.take_steps().contains("restore"));
    env.delete("deployments/wiki");
    env.settle().await;
    assert_eq!(env.files("data"), files);
    assert_no_findings(&env).await;
}

#[tokio::test(start_paused = true)]
async fn restores_that_fill_a_storage_quota_together_do_not_wait_for_each_other() {
    let pvcs = ["data", "index", "media"];
    let env = TestEnv::new().await;
    env.init("").await;
    env.add_application("shop", "wiki", &pvcs).await;
    env.ok("protect deployment/wiki").await;
    let files = pvcs.map(|pvc| env.files(pvc));
    env.delete("deployments/wiki");
    for pvc in pvcs {
        env.delete(&format!("persistentvolumeclaims/{pvc}"));
    }
    limit_storage(&env, pvcs.len());
    env.ok("restore --all --yes --timeout 10m").await;
    assert_eq!(pvcs.map(|pvc| env.files(pvc)), files);
}

#[tokio::test(start_paused = true)]
async fn application_that_starts_as_root_is_protected_without_a_question() {
    for (flags, user) in [
        ("", "User: the owner of the files"),
        (" --allow-root shop", "User: root"),
    ] {
        let env = TestEnv::unprotected(&["shop"], &["data"]).await;
        env.put(
            "pods/wiki-0",
            json!({ "spec": { "securityContext": { "runAsUser": 0 } } }),
        );
        env.settle().await;
        let output = env.ok(&format!("protect deployment/wiki{flags}")).await;
        output.assert_has(user).assert_has("succeeded");
    }
}

#[tokio::test(start_paused = true)]
async fn root_application_whose_files_no_other_user_can_read_gets_the_way_to_root() {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.put(
        "pods/wiki-0",
        json!({ "spec": { "securityContext": { "runAsUser": 0 } } }),
    );
    env.settle().await;
    env.set_fault(
        super::Op::Backup,
        super::Fault::Fail(
            holdfast_protocol::outcome::FailureClass::SourceUnreadable,
            "cannot read b",
        ),
    );

    let output = env.run("protect deployment/wiki").await;
    assert_ne!(output.code, 0, "{output}");
    output
        .assert_has("To back up as root")
        .assert_has(names::PRIVILEGED_MOVERS)
        .assert_has("--privileged");
}

#[tokio::test(start_paused = true)]
async fn tenant_protects_its_first_pvc_in_a_shared_repository_without_flags() {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.settle().await;
    env.confine_to("shop");
    let report = env.run("doctor").await;
    assert!(!report.text.contains("holdfast init"), "{report}");
    env.ok(&report.command("protect")).await.assert_has("succeeded");

    // The tenant can neither allow root, nor has to know that the storage has snapshots.
    env.put(
        "volumesnapshotclasses/fast",
        json!({ "driver": "csi.example.com" }),
    );
    for (name, target) in [("db", "deployment/db"), ("mail", "--all")] {
        env.add_application("shop", name, &[name]).await;
        env.put(
            &format!("pods/{name}-0"),
            json!({ "spec": { "securityContext": { "runAsUser": 0 } } }),
        );
        env.put(
            &format!("persistentvolumeclaims/{name}"),
            json!({ "metadata": { "annotations": { names::STORAGE_PROVISIONER: "csi.example.com" } } }),
        );
        env.ok(&format!("protect {target} --wait=false"))
            .await
            .assert_has("administrator");
        let spec = env.get(&format!("snapshotpolicies/{name}"))["spec"].take();
        assert_eq!(spec["copyMethod"], "Snapshot");
        assert_ne!(spec["mover"]["privilegedMode"], true);
    }
}

#[tokio::test(start_paused = true)]
async fn tenant_who_cannot_read_the_cluster_repository_gets_the_cache_that_an_administrator_gets() {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.confine_to("shop");

    for (name, defaults, expected) in [
        (
            "plain",
            Value::Null,
            Some("persistent, on a PVC of 3.4Gi for each volume (3.4Gi in all)"),
        ),
        (
            "small",
            json!({ "capacity": "2Gi" }),
            Some("persistent, on a PVC of 2Gi"),
        ),
        (
            "large",
            json!({ "capacity": "20Gi" }),
            Some("none, because its PVC of 20Gi"),
        ),
        ("declined", json!({ "capacity": null, "mode": "Ephemeral" }), None),
    ] {
        let patch = json!({ "spec": { "moverDefaults": { "cache": defaults } } });
        env.put("clusterrepositories/nas", patch);
        env.add_application("shop", name, &[name]).await;
        env.settle().await;

        let output = env.ok(&format!("protect deployment/{name}")).await;
        match expected {
            Some(choice) => {
                output.assert_has(&format!("Cache: {choice}"));
            }
            None => assert!(!output.text.contains("Cache:"), "{output}"),
        }

        let policy = env.get(&format!("snapshotpolicies/{name}"));
        assert_eq!(
            policy["spec"]["mover"]["cache"]["mode"] == "Persistent",
            expected.is_some_and(|choice| choice.starts_with("persistent")),
            "{policy}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn protecting_everything_keeps_the_settings_of_a_workload() {
    let env = protected(&["data"]).await;
    let assert_settings = |name: &str| {
        let policy = env.get(&format!("snapshotpolicies/{name}"));
        assert_eq!(policy["spec"]["retention"], json!({ "keepLatest": 9 }));
        let schedule = env.get(&format!("snapshotschedules/{name}"));
        assert_eq!(schedule["spec"]["schedule"]["cron"], "@hourly");
    };
    redeploy(&env, &["data", "pages"]).await;
    assert_eq!(env.run("protect --all").await.code, 4);
    env.ok("protect --all --yes --keep daily=1").await;
    assert_eq!(sources(&env), ["data", "pages"]);
    assert_settings("wiki");

    env.delete("snapshotschedules/wiki");
    env.delete("snapshotpolicies/wiki");
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    env.ok("protect --all --yes").await;
    assert_eq!(env.names("snapshotpolicies"), ["wiki"]);
    assert_settings("wiki");

    let flux = json!({ "kustomize.toolkit.fluxcd.io/name": "apps" });
    env.put("snapshotpolicies/wiki", json!({ "metadata": { "labels": flux } }));
    redeploy(&env, &["data", "media", "pages"]).await;
    env.ok("protect --all --yes").await;
    assert_settings("wiki-2");
}

#[tokio::test(start_paused = true)]
async fn recovery_with_central_movers_does_not_offer_to_overwrite() {
    let env = protected(&["data"]).await;
    env.delete("deployments/wiki");
    env.delete("persistentvolumeclaims/data");
    env.settle().await;
    env.add_application("shop", "wiki", &["data"]).await;
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "execution": { "mode": "Central" }, "credentialProjection": null } }),
    );
    let output = env.run("restore --all --yes --timeout 1m").await;
    assert!(
        !output.assert_has("--to NEW-PVC").text.contains("--overwrite-pvc"),
        "{output}"
    );
}
