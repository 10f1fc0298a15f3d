//! Runs `restore --all` together with the operator.

use holdfast_api::names;
use holdfast_protocol::metadata::PROTECTION_TAG;
use holdfast_protocol::outcome::FailureClass;
use insta::assert_snapshot;
use serde_json::{Value, json};

use crate::testing::{Fault, Op, TestEnv};

const RECOVER: &str = "restore --all --yes --original-gone";

/// Loses the cluster, and connects a new one to the repository.
async fn rebuild(old: &TestEnv, flags: &str) -> TestEnv {
    let env = old.replace_cluster().await;
    env.init(&format!("--existing {flags}")).await;
    env.take_steps();
    env
}

/// A cluster in which each namespace has backed up the application `wiki` to a ClusterRepository.
async fn shared(namespaces: &[&str], pvcs: &[&str]) -> TestEnv {
    let env = TestEnv::unprotected(namespaces, pvcs).await;
    env.ok("protect --all -A --yes --system-namespaces").await;
    env
}

/// Changes the settings that the namespace's backups record, as anyone with the keys can.
fn forge(env: &TestEnv, namespace: &str, settings: &Value) {
    env.edit_backups(|backup| {
        if backup.source.hostname == namespace {
            let mut record = serde_json::from_str(&backup.tags[PROTECTION_TAG]).unwrap();
            json_patch::merge(&mut record, settings);
            backup.tags.insert(PROTECTION_TAG.to_owned(), record.to_string());
        }
    });
}

/// Settings that each need their own confirmation. The pod of the test asks for more than a test may have.
fn dangerous() -> Value {
    let hook = json!({ "podSelector": { "matchLabels": { "app": "vault" } }, "command": ["dump", "it's"] });
    let container = json!({
        "name": "db", "image": "db:1", "env": [{ "name": "ENV", "value": "$(steal)" }],
        "envFrom": [{ "secretRef": { "name": "private" } }], "volumeMounts": [{ "name": "v", "mountPath": "/data" }],
    });
    let pod = json!({
        "serviceAccountName": "private", "tolerations": [{ "key": "private" }], "containers": [container],
        "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "data" } }],
    });
    json!({
        "retention": { "keepLatest": 1 }, "user": { "privilegedMode": true },
        "hooks": { "beforeSnapshot": [{ "workloadExec": hook }] },
        "test": { "script": "check $$", "container": "db", "pods": [pod] },
    })
}

/// Deploys the application with volumes that are as large as the lost ones.
async fn deploy_afresh(env: &TestEnv, namespace: &str, pvcs: &[&str]) {
    env.add_application(namespace, "wiki", pvcs).await;
    for pvc in pvcs {
        env.set_files(&format!("{namespace}/{pvc}"), &[("fresh", 1 << 30)]);
    }
    env.take_steps();
}

fn files(env: &TestEnv, pvc: &str) -> String {
    env.files(pvc).into_keys().collect()
}

#[tokio::test(start_paused = true)]
async fn recovered_policy_is_verified_unless_that_was_turned_off() {
    for is_off in [false, true] {
        let old = TestEnv::protected().await;
        let verification = if is_off {
            json!({ "quick": null })
        } else {
            Value::Null
        };
        old.put(
            "snapshotpolicies/wiki",
            json!({ "spec": { "verification": verification } }),
        );
        old.advance("1m").await;
        old.ok("backup wiki").await;

        let env = rebuild(&old, "").await;
        env.ok(RECOVER).await;
        let recovered = env.get("snapshotpolicies/wiki")["spec"]["verification"].take();
        assert_eq!(recovered == json!({}), is_off, "{recovered}");
    }
}

#[tokio::test(start_paused = true)]
async fn forged_settings_are_applied_only_after_their_content_is_confirmed() {
    let old = TestEnv::protected().await;
    old.ok("backup wiki").await;
    forge(&old, "shop", &dangerous());
    let env = rebuild(&old, "").await;
    let output = env.ok("restore --all --yes").await;
    assert!(env.names("snapshotpolicies").is_empty());
    let pasted = env.ok(&output.command("restore --all")).await;
    let spec = || env.get("snapshotpolicies/wiki")["spec"].take();
    assert_eq!(spec()["sources"][0]["pvc"]["name"], "data");
    assert!(
        ["hooks", "retention", "mover"]
            .iter()
            .all(|field| spec()[field].is_null())
    );
    assert!(env.get("namespaces/shop")["metadata"]["annotations"][names::PRIVILEGED_MOVERS].is_null());

    // Without root, the test is not offered, because its image may run as root.
    let line = "restore --all --original-gone";
    env.answer(line, &["no", "no", "no"])
        .await
        .assert_has("The restore test was not applied");
    assert!(env.names("cronjobs").is_empty());
    let confirmed = env.answer(line, &["yes"; 4]).await;
    assert_eq!(spec()["hooks"], dangerous()["hooks"]);
    assert_eq!(spec()["mover"], dangerous()["user"]);
    assert_eq!(spec()["retention"]["keepLatest"], 1);
    let job = env.get("cronjobs/wiki-restore-test").to_string();
    assert!(
        job.contains("check $$$$") && !job.contains("private") && !job.contains("claimName"),
        "{job}"
    );
    assert_snapshot!(format!("{pasted}\n{confirmed}"));
}

const NO_HOOKS: &str = "Error HooksMissing";

/// Recovers a policy whose backups record these settings, and confirms none.
async fn recover_unconfirmed(settings: &Value) -> TestEnv {
    let old = TestEnv::protected().await;
    forge(&old, "shop", settings);
    let env = rebuild(&old, "").await;
    env.ok(RECOVER).await;
    env.add_application("shop", "wiki", &["data"]).await;
    env
}

/// Takes a backup, loses the cluster, and recovers again.
async fn recover_again(old: &TestEnv) -> TestEnv {
    old.advance("1m").await;
    old.ok("backup wiki").await;
    let env = rebuild(old, "").await;
    env.ok(RECOVER).await;
    env.add_application("shop", "wiki", &["data"]).await;
    env
}

#[tokio::test(start_paused = true)]
async fn policy_without_its_hooks_backs_up_and_has_an_error_until_they_are_added() {
    let hooks = dangerous()["hooks"].take();
    let first = recover_unconfirmed(&json!({ "hooks": hooks, "files": { "ignoreRules": ["/db"] } })).await;
    first.ok("backup wiki").await;
    assert_eq!(first.findings("").await, [NO_HOOKS]);
    first.run("status").await.assert_has("Hooks missing");
    first
        .run("rollback wiki --yes")
        .await
        .assert_has("only a database dump");

    // The newest backups are those of the policy without hooks.
    let env = recover_again(&first).await;
    assert_eq!(env.findings("").await, [NO_HOOKS]);
    env.answer("restore --all --original-gone", &["yes"]).await;
    assert_eq!(env.get("snapshotpolicies/wiki")["spec"]["hooks"], hooks);
    assert!(!env.findings("").await.contains(&NO_HOOKS.to_owned()));

    env.put("snapshotpolicies/wiki", json!({ "spec": { "hooks": null } }));
    assert_eq!(env.findings("").await, [""; 0], "removed on purpose");
}

#[tokio::test(start_paused = true)]
async fn accepted_lack_of_hooks_outlasts_later_recoveries() {
    let env = recover_unconfirmed(&json!({ "hooks": dangerous()["hooks"] })).await;
    assert_eq!(env.findings("").await, [NO_HOOKS]);

    let accepted = env.ok(&env.run("doctor").await.command("accept")).await;
    accepted.assert_has("without its hooks");
    env.ok("doctor").await;
    env.ok(RECOVER).await;
    assert_eq!(env.findings("").await, [""; 0]);
    assert_eq!(recover_again(&env).await.findings("").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn hooks_whose_content_is_not_recorded_are_missing_too() {
    let mut large = dangerous()["hooks"].take();
    large["beforeSnapshot"][0]["workloadExec"]["command"] = json!(["x".repeat(16_000), "x".repeat(16_000)]);
    let record = serde_json::from_value(
        json!({ "policy": "wiki", "schedules": [{ "cron": "@daily" }], "hooks": large }),
    )
    .unwrap();
    let too_large =
        serde_json::from_str(&holdfast_api::protection::RecordedProtection::encode(record)).unwrap();
    let unknown = json!({ "hooks": { "beforeSnapshot": [{ "ofALaterVersion": {} }] } });

    for settings in [too_large, unknown] {
        let env = recover_unconfirmed(&settings).await;
        assert_eq!(env.findings("").await, [NO_HOOKS], "{settings}");
        assert_eq!(
            recover_again(&env).await.findings("").await,
            [NO_HOOKS],
            "{settings}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn printed_test_command_takes_only_the_script_from_the_backup() {
    let old = TestEnv::protected().await;
    forge(&old, "shop", &json!({ "test": dangerous()["test"] }));
    let env = rebuild(&old, "").await;
    let output = env.ok(RECOVER).await;
    env.add_application("shop", "db", &["data"]).await;
    env.ok(&output.command("protect")).await;
    let job = env.get("cronjobs/wiki-restore-test").to_string();
    assert!(job.contains("check $$$$") && !job.contains("steal"), "{job}");
}

#[tokio::test(start_paused = true)]
async fn recreated_pvcs_are_overwritten_only_by_name_and_with_a_safety_backup() {
    let pvcs = ["data", "index"];
    let env = shared(&["shop"], &pvcs).await;
    env.delete("namespaces/shop");
    env.advance("5m").await;
    deploy_afresh(&env, "shop", &pvcs).await;
    assert_eq!(
        env.run("restore --all --yes --overwrite-pvc data,index")
            .await
            .code,
        5
    );
    let refused = env.run(&format!("{RECOVER} -A")).await;
    assert_eq!((refused.code, env.take_steps().as_str()), (5, ""), "{refused}");

    let output = env.ok(&refused.command("restore --all")).await;
    assert_eq!(env.take_steps().matches("scale 0").count(), 1);
    assert_eq!(pvcs.map(|pvc| files(&env, pvc)), ["v1", "v1"]);
    env.ok(RECOVER)
        .await
        .assert_has("0 restored, 2 already present, 0 left out");
    env.ok(&format!("{} --yes", output.command("rollback"))).await;
    assert_eq!(pvcs.map(|pvc| files(&env, pvc)), ["fresh", "fresh"]);
    assert_snapshot!(format!("{refused}\n{output}"));
}

/// A cluster in which namespace `shop` was deleted and created again, and the user has access only to that namespace.
async fn tenant_without_policy(pvcs: &[&str]) -> TestEnv {
    let env = shared(&["shop"], pvcs).await;
    env.delete("namespaces/shop");
    env.advance("2m").await;
    env.add_namespace("shop");
    env.advance("2m").await;
    env.confine_to("shop");
    env
}

#[tokio::test(start_paused = true)]
async fn tenant_recovers_from_a_cluster_repository_that_they_cannot_read() {
    let env = tenant_without_policy(&["data"]).await;
    let discovered = env.names("snapshots").remove(0);
    env.ok(RECOVER).await;
    env.ok("backup wiki").await;
    let policy = env.get("snapshotpolicies/wiki");
    assert_eq!(policy["spec"]["mover"]["cache"]["mode"], "Persistent");

    // A command or a manifest from before the adoption still finds its backup.
    env.advance("2m").await;
    assert!(!env.names("snapshots").contains(&discovered));
    let spec =
        json!({ "source": { "snapshotRef": { "name": discovered } }, "target": { "pvc": { "name": "a" } } });
    env.put("restores/a", json!({ "spec": spec }));
    env.ok(&format!("restore snapshot/{discovered} --to b")).await;
    env.settle().await;
    assert_eq!(["data", "a", "b"].map(|pvc| files(&env, pvc)), ["v1"; 3]);
}

#[tokio::test(start_paused = true)]
async fn tenant_without_a_policy_rolls_back_two_pvcs_undoes_that_and_protects_them() {
    let pvcs = ["data", "index"];
    let env = tenant_without_policy(&pvcs).await;
    deploy_afresh(&env, "shop", &pvcs).await;
    let output = env.ok("rollback pvc/data pvc/index --yes").await;
    assert_eq!(pvcs.map(|pvc| files(&env, pvc)), ["v1"; 2]);
    env.ok(&format!("{} --yes", output.command("rollback"))).await;
    assert_eq!(pvcs.map(|pvc| files(&env, pvc)), ["fresh"; 2]);
    env.ok("protect deployment/wiki --copy-method direct --yes").await;
}

#[tokio::test(start_paused = true)]
async fn recovery_does_not_wait_for_delayed_scans_and_scans_once_for_all_namespaces() {
    let namespaces = ["a", "b", "c"];
    let env = shared(&namespaces, &["data"]).await;
    for namespace in namespaces {
        env.delete(&format!("namespaces/{namespace}"));
    }
    // `advance` would also wait for the scan that the deletions have scheduled.
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let started = env.now();
    let output = env.ok(&format!("{RECOVER} -A")).await;
    output.assert_has("3 restored");
    // In simulated time. The operator delays a scan by at least 30 seconds.
    let elapsed = env.now().duration_since(started);
    assert!(elapsed.as_secs() < 30, "{elapsed:#}");
    // One finds the namespaces, one creates their Snapshots, and one adopts them.
    assert_eq!(output.text.matches("Listing the backups").count(), 3);
    assert!(
        env.list("snapshots")
            .iter()
            .all(|snapshot| snapshot["spec"]["policyRef"]["name"] == "wiki")
    );
}

#[tokio::test(start_paused = true)]
async fn backups_with_the_suffix_of_another_cluster_are_reported() {
    let old = shared(&["blog", "shop"], &["data"]).await;
    old.edit_backups(|backup| {
        if backup.source.hostname == "blog" {
            backup.source.hostname = "blog.west".into();
        }
    });
    let env = rebuild(&old, "--cluster").await;
    let line = "restore --all -A --yes";
    let named = |name: &str| json!({ "spec": { "identityDefaults": { "cluster": name } } });
    let unnamed = env.run(line).await;
    assert_eq!(unnamed.code, 5, "{unnamed}");
    unnamed
        .assert_has("1 left out")
        .assert_has(&named("west").to_string());

    env.put("clusterrepositories/nas", named("east"));
    env.advance("10s").await;
    env.ok(line).await.assert_has("The backups of 1 PVC");
    assert!(env.get("namespaces/blog").is_null());
    env.put(
        "clusterrepositories/nas",
        json!({ "spec": { "catalog": { "foreignSnapshots": "Ignore" } } }),
    );
    env.advance("10m").await;
    env.ok(line).await.assert_has("foreignSnapshots: Ignore");
    env.advance("10m").await;

    env.put("clusterrepositories/nas", named("west"));
    env.advance("10s").await;
    env.ok(line).await;
    assert_eq!(files(&env, "blog/data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn unnamed_cluster_recovers_beside_a_named_one_that_still_runs() {
    let env = shared(&["blog", "shop"], &["data"]).await;
    env.edit_backups(|backup| {
        if backup.source.hostname == "blog" {
            backup.source.hostname = "blog.west".into();
        }
    });
    let env = rebuild(&env, "--cluster").await;
    let now = env.now();
    env.edit_backups(|backup| {
        if backup.source.hostname == "blog.west" {
            backup.start = now;
        }
    });
    env.advance("10m").await;
    env.ok("restore --all -A --yes")
        .await
        .assert_has("The backups of 1 PVC");
}

#[tokio::test(start_paused = true)]
async fn scan_of_a_deleted_cluster_repository_does_not_block_its_successor() {
    let env = shared(&["blog"], &["data"]).await;
    env.set_fault(Op::List, Fault::Stall);
    env.delete("namespaces/blog");
    env.advance("2m").await;
    assert!(!env.get("jobs/holdfast-system/cluster-nas-list").is_null());
    env.delete("clusterrepositories/nas");
    env.advance("10s").await;
    env.clear_faults();

    env.init("--existing --cluster --timeout 5m").await;
    env.ok("restore --all -A --yes").await;
    assert_eq!(files(&env, "blog/data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn declined_plan_of_a_deleted_namespace_shows_its_losses_and_creates_nothing() {
    let env = shared(&["shop"], &["data", "index", "old"]).await;
    env.set_files("index", &[]);
    env.ok("backup wiki").await;
    env.delete("persistentvolumeclaims/old");
    env.settle().await;
    env.ok("accept pvc/old").await;
    env.settle().await;
    env.delete("namespaces/shop");
    env.advance("2m").await;
    let output = env.answer("restore --all", &["yes", "no"]).await;
    output
        .assert_has("They have backups of 2 PVCs")
        .assert_has("PVC old: A user has accepted the loss")
        .assert_has("PVC index: Its earlier data");
    assert_eq!((output.code, env.get("namespaces/shop")), (4, Value::Null));

    env.answer("restore --all", &["yes", "yes", "1", "yes"])
        .await
        .assert_has("2 restored, 0 already present, 1 left out");
}

#[tokio::test(start_paused = true)]
async fn rebuilt_cluster_with_a_fallback_namespace_recovers_missing_namespaces() {
    let old = shared(&["blog"], &["data"]).await;
    let env = rebuild(&old, "--cluster").await;
    let fallback = json!({
        "metadata": { "annotations": { names::SCAN_REQUESTED_AT: "now" } },
        "spec": { "catalog": { "fallbackNamespace": "shop" } },
    });
    env.put("clusterrepositories/nas", fallback);
    env.advance("2m").await;
    env.ok(&format!("{RECOVER} -A")).await;
    assert_eq!(files(&env, "blog/data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn accepted_namespace_is_created_only_after_the_acceptance_is_withdrawn() {
    let env = shared(&["shop"], &["data"]).await;
    env.delete("namespaces/shop");
    env.advance("2m").await;
    env.ok("accept namespace/shop").await;
    let refused = env.run(RECOVER).await;
    assert_eq!((refused.code, env.get("namespaces/shop")), (5, Value::Null));
    let key = holdfast_api::health::namespace_key("shop");
    refused.assert_has(&format!("/nas {key}-"));
    env.put(
        "clusterrepositories/nas",
        json!({ "metadata": { "annotations": { key: null } } }),
    );
    env.ok(RECOVER).await.assert_has("1 restored");
}

#[tokio::test(start_paused = true)]
async fn renamed_cluster_repository_takes_over_the_record_of_acceptances() {
    let env = shared(&["shop"], &["data"]).await;
    env.delete("namespaces/shop");
    env.advance("2m").await;
    env.ok("accept namespace/shop").await;
    env.settle().await;
    let spec = env.get("clusterrepositories/nas")["spec"].take();
    env.delete("clusterrepositories/nas");
    env.advance("2m").await;
    env.put("clusterrepositories/new", json!({ "spec": spec }));
    env.advance("2m").await;
    let key = holdfast_api::health::namespace_key("shop");
    assert!(env.get("clusterrepositories/new")["metadata"]["annotations"][key].is_string());
    let mut records = env.names("configmaps");
    records.retain(|name| name.starts_with("holdfast-acceptances-"));
    assert_eq!(records.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn emptied_pvc_is_not_present_and_the_first_remedy_restores_its_data() {
    let env = TestEnv::protected().await;
    env.set_files("data", &[]);
    env.ok("backup wiki").await;
    let refused = env.run(RECOVER).await;
    assert_eq!(refused.code, 5, "{refused}");
    env.ok(&refused.command("restore --all")).await;
    assert_eq!(files(&env, "data"), "v1");
    env.ok(RECOVER).await.assert_has("1 already present");
}

#[tokio::test(start_paused = true)]
async fn later_backups_do_not_make_a_recreated_pvc_present() {
    for accepts in [false, true] {
        let env = TestEnv::protected().await;
        env.delete("persistentvolumeclaims/data");
        env.settle().await;
        deploy_afresh(&env, "shop", &["data"]).await;
        env.ok("backup wiki").await;
        let refused = env.run(RECOVER).await;
        assert_eq!(refused.code, 5, "{refused}");
        if accepts {
            env.ok(&refused.command("accept")).await;
        } else {
            for answers in [&["no"][..], &["yes", "no"]] {
                assert_eq!(env.answer("restore --all", answers).await.code, 4);
            }
            env.answer("restore --all", &["yes"; 3])
                .await
                .assert_has("Overwrite PVC data?");
        }
        env.ok(RECOVER).await.assert_has("1 already present");
        assert_eq!(files(&env, "data"), if accepts { "fresh" } else { "v1" });
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn few_applications_stop_at_once_and_refusals_of_rollback_stay() {
    let namespaces = ["a", "b", "c", "d", "dump"];
    let old = shared(&namespaces, &["data"]).await;
    forge(
        &old,
        "dump",
        &json!({ "hooks": dangerous()["hooks"], "files": { "ignoreRules": ["/db"] } }),
    );
    let env = rebuild(&old, "--cluster").await;
    for namespace in namespaces {
        deploy_afresh(&env, namespace, &["data"]).await;
    }
    env.set_fault(Op::Restore, Fault::Stall);
    let line = format!("{RECOVER} -A --overwrite-pvc {}/data", namespaces.join("/data,"));
    let (output, ()) = tokio::join!(env.run(&line), async {
        env.reached("restore").await;
        env.settle().await;
        assert_eq!(env.take_steps().matches("scale 0").count(), 3);
        env.clear_faults();
    });
    output.assert_has("4 restored, 0 already present, 1 left out");
    output.assert_has("may contain only a database dump");
    assert!(output.command("cat").ends_with("-n dump"), "{output}");
    assert!(env.get("snapshotpolicies/dump/wiki").is_null());
}

#[tokio::test(start_paused = true)]
async fn pvc_keeps_its_size_on_another_class_and_is_backed_up_there() {
    let old = shared(&["blog"], &["data"]).await;
    let spec = json!({ "storageClassName": "fast", "accessModes": ["ReadWriteMany"] });
    let metadata = json!({ "annotations": { names::STORAGE_PROVISIONER: "csi.example.com" } });
    old.put(
        "persistentvolumeclaims/blog/data",
        json!({ "metadata": metadata, "spec": spec }),
    );
    old.ok("backup wiki -n blog").await;
    forge(&old, "blog", &json!({ "copyMethod": "Snapshot" }));
    let env = rebuild(&old, "--cluster").await;
    let output = env.answer("restore --all -A", &["yes"; 2]).await;
    let pvc = env.get("persistentvolumeclaims/blog/data");
    assert_eq!(
        pvc["spec"]["resources"]["requests"]["storage"], "10Gi",
        "{output}"
    );
    env.ok("backup wiki -n blog").await;
    assert_snapshot!(output);
}

#[tokio::test(start_paused = true)]
async fn retain_and_suspension_come_back_and_restic_is_maintained_again() {
    let old = TestEnv::new().await;
    old.init("--engine restic").await;
    old.add_application("shop", "wiki", &["data"]).await;
    old.ok("protect deployment/wiki").await;
    let spec = json!({ "defaultDeletionPolicy": "Retain", "credentialProjection": { "enabled": false }, "mover": { "nodeSelector": { "a": "b" } } });
    old.put("snapshotpolicies/wiki", json!({ "spec": spec }));
    old.ok("suspend schedule/wiki").await;
    old.ok("backup wiki").await;
    let env = rebuild(&old, "--engine restic").await;
    env.ok("restore --all --yes")
        .await
        .assert_has("set these again: credentialProjection, mover.nodeSelector");
    assert!(env.names("maintenances").is_empty());
    let output = env.ok(RECOVER).await;
    assert_eq!(
        env.get("snapshotpolicies/wiki")["spec"]["defaultDeletionPolicy"],
        "Retain"
    );
    assert_eq!(env.names("maintenances").len(), 1);
    output.assert_has("The schedule is suspended");
    env.ok(&output.command("resume")).await;
}

#[tokio::test(start_paused = true)]
async fn last_good_backup_is_proposed_and_needs_no_question_once_a_rollback_is_backed_up() {
    for is_rolled_back in [true, false] {
        let old = TestEnv::protected().await;
        let good = old.names("snapshots").remove(0);
        old.set_files("data", &[]);
        old.ok("backup wiki").await;
        if is_rolled_back {
            old.ok(&format!("rollback snapshot/{good} --yes")).await;
            old.ok("backup wiki").await;
        }
        let env = rebuild(&old, "").await;
        let output = env.run(RECOVER).await;
        assert_eq!(output.code == 0, is_rolled_back, "{output}");
        if !is_rolled_back {
            // Users paste the first remedy, so it must not be the empty backup.
            let first = output.command("restore snapshot/");
            env.ok(&first.replacen("restore ", "restore --to copy ", 1)).await;
            assert_eq!(files(&env, "copy"), "v1");
            env.answer("restore --all", &["1", "yes", "yes"])
                .await
                .assert_has("much smaller");
        }
        assert_eq!(files(&env, "data"), "v1");
    }
}

#[tokio::test(start_paused = true)]
async fn every_namespace_is_accounted_for_and_a_slow_one_delays_no_other() {
    let old = shared(
        &["a-slow", "bad", "flux", "kube-addon", "retired", "root", "shop"],
        &["data"],
    )
    .await;
    forge(&old, "root", &json!({ "user": dangerous()["user"] }));
    forge(
        &old,
        "flux",
        &json!({ "managedBy": "Flux", "schedules": [{ "cron": "@daily", "managedBy": "Flux" }] }),
    );
    old.edit_backups(|backup| {
        if backup.source.hostname == "retired" {
            backup.start = "2025-06-01T00:00:00Z".parse().unwrap();
        }
    });
    let env = rebuild(&old, "--cluster").await;
    env.ok("restore --all -A --dry-run")
        .await
        .assert_has("kubectl label namespace root pod-security");
    assert_eq!(env.run("restore --all -A").await.code, 4);
    assert!(env.get("namespaces/bad").is_null());

    env.set_fault_in("a-slow", Op::Restore, Fault::Stall);
    env.set_fault_in(
        "bad",
        Op::Restore,
        Fault::Fail(FailureClass::SnapshotsDamaged, "a pack is missing"),
    );
    let line = format!("{RECOVER} -A");
    let (output, ()) = tokio::join!(env.run(&line), async {
        while env.get("snapshotschedules/wiki").is_null() {
            env.settle().await;
        }
        env.clear_faults();
    });
    output.assert_has("7 PVCs: 3 restored, 0 already present, 4 left out");
    assert_eq!((output.code, env.list("snapshotpolicies").len()), (5, 2));
    assert!(env.get("namespaces/root").is_null());

    env.ok(&output.command("restore --all")).await;
    env.ok(&format!("{RECOVER} -n retired")).await;
    env.ok(&format!("{line} --allow-root root"))
        .await
        .assert_has("2 restored, 5 already present");
    let level = |name| {
        env.get(&format!("namespaces/{name}"))["metadata"]["labels"]["pod-security.kubernetes.io/enforce"]
            .take()
    };
    assert_eq!([level("root"), level("bad")], [json!("baseline"), Value::Null]);
}

#[tokio::test(start_paused = true)]
async fn confirmed_retention_leaves_no_backup_without_a_policy() {
    let env = shared(&["shop"], &["data"]).await;
    env.ok("backup wiki").await;
    forge(&env, "shop", &json!({ "retention": dangerous()["retention"] }));
    env.delete("namespaces/shop");
    env.advance("5m").await;
    env.ok(&format!("{RECOVER} --confirm pruning"))
        .await
        .assert_has("would delete 1 existing backup");
    assert!(
        env.list("snapshots")
            .iter()
            .all(|snapshot| snapshot["spec"]["policyRef"]["name"] == "wiki")
    );
}

#[tokio::test(start_paused = true)]
async fn repository_that_cannot_be_listed_makes_the_recovery_incomplete() {
    let env = TestEnv::protected().await;
    env.stop_operator().await;
    env.put(
        "repositories/nas",
        json!({ "status": { "catalog": { "lastError": "timeout", "failures": 1 } } }),
    );
    assert_eq!(env.run(RECOVER).await.code, 5);
}

#[tokio::test(start_paused = true)]
async fn large_plan_is_summarised_and_counts_every_pvc() {
    let env = TestEnv::without_reconcilers();
    for index in 0..40 {
        let namespace = format!("team-{}", index / 5);
        env.add_namespace(&namespace);
        let backup = crate::fixtures::discovered(&format!("data-{index}"), 1, |s| {
            s["metadata"]["namespace"] = json!(namespace)
        });
        env.apply(json!(backup));
    }
    assert_snapshot!(env.ok("restore --all -A --dry-run").await);
    assert_eq!(
        env.ok("restore --all -A --dry-run -o wide")
            .await
            .text
            .matches(" restore  ")
            .count(),
        40
    );
}

#[tokio::test(start_paused = true)]
async fn second_namespace_is_told_which_namespace_owns_the_backups() {
    let env = TestEnv::protected().await;
    env.add_namespace("copy");
    env.init("--existing -n copy").await;
    let output = env.run("restore --all -n copy").await;
    output.assert_has("belong to namespace shop");
    output.assert_has("restore policy/wiki --pvc data --to copy/data -n shop");
}

#[tokio::test(start_paused = true)]
async fn backup_of_an_unrestored_pvc_is_passed_over_without_recorded_settings() {
    let old = TestEnv::protected().await;
    old.delete("persistentvolumeclaims/data");
    old.settle().await;
    deploy_afresh(&old, "shop", &["data"]).await;
    old.ok("backup wiki").await;
    // A scan omits the settings for which its listing has no room.
    old.edit_backups(|backup| {
        backup.tags.remove(PROTECTION_TAG);
    });
    let env = rebuild(&old, "").await;
    let refused = env.run(RECOVER).await;
    assert_ne!(refused.code, 0, "{refused}");
    let output = env.answer("restore --all --original-gone", &["1", "yes"]).await;
    assert_eq!(output.assert_has("no recorded settings").code, 5);
    assert_eq!(files(&env, "data"), "v1");
}

#[tokio::test(start_paused = true)]
async fn pvc_that_fills_up_is_recovered_with_the_printed_size() {
    let env = rebuild(&TestEnv::protected().await, "").await;
    let full = json!({
        "error": { "class": "OperationFailed", "message": "no space left on device" },
        "result": { "restore": "targetUnwritable" },
    });
    env.set_fault(Op::Restore, Fault::Report(full));

    let larger = env.run(RECOVER).await.command("restore snapshot/");
    assert!(larger.contains("--to data --size "), "{larger}");
    env.settle().await;
    env.run("doctor").await.assert_has(&larger);

    env.clear_faults();
    env.ok(&larger).await;
    env.ok(RECOVER).await;
    assert_eq!(files(&env, "data"), "v1");
    assert_eq!(env.names("snapshotpolicies"), ["wiki"]);
}

#[tokio::test(start_paused = true)]
async fn plan_says_that_a_larger_pvc_rejects_the_manifest_and_how_to_keep_the_size() {
    let old = TestEnv::protected().await;
    old.set_files("data", &[("v2", 20 << 30)]);
    old.ok("backup wiki").await;
    let env = rebuild(&old, "").await;

    let plan = env.ok("restore --all --dry-run").await;

    plan.assert_has("A manifest that requests 10Gi no longer applies")
        .assert_has("--size 10Gi");
}
