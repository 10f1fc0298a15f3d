//! Follows `doctor` after a workload has replaced a protected PVC, and after it has gained another volume.

use holdfast_api::names;
use serde_json::{Value, json};

use super::browsing::simulate_sessions;
use super::history::{RECOVER, create_pvc, files, has_snapshot_with};
use super::{Fault, Op, Output, TestEnv};

const MISSING: [&str; 1] = ["Error PvcMissing"];
const ERROR: [&str; 1] = ["Error PvcNotProtected"];
const WARNING: [&str; 1] = ["Warning PvcNotProtected"];
const WIKI: &str = "deployments/wiki";
const DB: &str = "statefulsets/db";

/// The application `wiki` with these PVCs, and one backup by the hourly policy `main`.
async fn protected(pvcs: &[&str]) -> TestEnv {
    let env = TestEnv::unprotected(&["shop"], pvcs).await;
    env.ok("protect deployment/wiki --name main --schedule @hourly")
        .await;
    env.advance("5m").await;
    env
}

/// The StatefulSet `db` with two replicas, and one backup by the hourly policy `main` of these targets.
async fn protected_replicas(targets: &str) -> TestEnv {
    let env = TestEnv::unprotected(&[], &[]).await;
    let labels = json!({ "app": "db" });
    let container = json!({
        "name": "db", "image": "db:1", "securityContext": { "runAsUser": 1000 },
        "volumeMounts": [{ "name": "data", "mountPath": "/db" }],
    });
    let claim =
        json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } } });
    let spec = json!({
        "replicas": 2,
        "selector": { "matchLabels": labels },
        "template": { "metadata": { "labels": labels }, "spec": { "containers": [container] } },
        "volumeClaimTemplates": [{ "metadata": { "name": "data" }, "spec": claim }],
    });
    env.put(DB, json!({ "spec": spec }));
    env.settle().await;

    env.set_files("data-db-0", &[("shard-0", 1 << 30)]);
    env.set_files("data-db-1", &[("shard-1", 1 << 30)]);
    env.ok(&format!("protect {targets} --name main --schedule @hourly"))
        .await;
    env.advance("5m").await;
    env
}

/// Changes the spec of a workload, and replaces its pods.
async fn upgrade(env: &TestEnv, workload: &str, change: impl FnOnce(&mut Value)) {
    let mut spec = env.get(workload)["spec"].take();
    let replicas = std::mem::replace(&mut spec["replicas"], json!(0));
    change(&mut spec);
    env.put(workload, json!({ "spec": spec }));
    env.settle().await;

    env.put(workload, json!({ "spec": { "replicas": replicas } }));
    env.settle().await;
}

/// Gives the first volume of `wiki` the new PVC `moved`, which has this file.
async fn use_new_pvc(env: &TestEnv, file: &str) {
    create_pvc(env, "moved", json!({}));
    env.set_files("moved", &[(file, 1 << 20)]);
    upgrade(env, WIKI, |spec| {
        spec["template"]["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = json!("moved");
    })
    .await;
}

async fn delete_pvc(env: &TestEnv, pvc: &str) {
    env.delete(&format!("persistentvolumeclaims/{pvc}"));
    env.settle().await;
}

/// The commands of the first finding.
fn steps(report: &Output) -> Vec<&str> {
    let lines = report.text.lines().skip_while(|line| !line.starts_with("  $ "));
    lines.map_while(|line| line.strip_prefix("  $ ")).collect()
}

/// Whether the application has its data in the new PVC.
#[derive(Clone, Copy, PartialEq)]
enum Data {
    Lacking,
    Migrated,
}

/// Runs the commands of the first finding whose notes apply, in their order, and confirms each question.
async fn follow_doctor(env: &TestEnv, data: Data) {
    let report = env.run("doctor -A").await;
    let steps = steps(&report);
    assert!(
        steps[0].contains("# first compare") || report.text.contains("The old PVC still exists"),
        "{report}"
    );
    simulate_sessions(env);

    for step in steps {
        if let Some(arguments) = step.strip_prefix("kubectl label pvc/") {
            let pvc = arguments.split(' ').next().unwrap();
            assert!(
                step.contains(&format!(" -n shop {}=true", names::UNPROTECTED_LABEL)),
                "{step}"
            );
            let label = json!({ "labels": { names::UNPROTECTED_LABEL: "true" } });
            env.put(
                &format!("persistentvolumeclaims/{pvc}"),
                json!({ "metadata": label }),
            );
            continue;
        }

        let answers: &[&str] = match step.split(' ').nth(2).unwrap() {
            "rollback" | "backup" if data == Data::Migrated => continue,
            "accept" if step.contains("# or, ") => continue,
            "protect" | "rollback" => &["yes"],
            _ => &[],
        };
        let output = env.answer(step, answers).await;
        assert_eq!(output.code, 0, "{output}");
    }
}

/// The files of the newest backup of the PVC.
async fn backed_up(env: &TestEnv, pvc: &str) -> String {
    let copy = format!("copy-of-{pvc}");
    env.ok(&format!("restore pvc/{pvc} --to {copy}")).await;
    let found = files(env, &copy);
    delete_pvc(env, &copy).await;
    found
}

/// Asserts that the PVC and its newest backup have this file, and that policy `main` continues to back it up.
async fn assert_protected(env: &TestEnv, pvc: &str, file: &str) {
    assert_eq!(files(env, pvc), file);
    assert_eq!(backed_up(env, pvc).await, file);
    assert_eq!(env.findings("-A").await, [""; 0]);

    let later = format!("later-in-{pvc}");
    env.set_files(pvc, &[(&later, 1 << 30)]);
    env.advance("1h").await;
    assert!(has_snapshot_with(env, &later));
    assert_eq!(env.findings("-A").await, [""; 0]);
    assert_eq!(env.names("snapshotpolicies"), ["main"]);
}

#[tokio::test(start_paused = true)]
async fn doctor_gives_the_application_its_data_and_a_backup_after_a_rename() {
    for pvcs in [&["data"][..], &["data", "media"]] {
        let env = protected(pvcs).await;
        use_new_pvc(&env, "fresh").await;
        delete_pvc(&env, "data").await;
        assert_eq!(env.findings("").await, MISSING);
        env.advance("3h").await;
        assert_eq!(env.findings("-A").await, MISSING);

        follow_doctor(&env, Data::Lacking).await;
        assert!(has_snapshot_with(&env, "fresh"));
        assert!(env.get("persistentvolumeclaims/data").is_null());
        assert_protected(&env, "moved", "v1").await;
    }
}

#[tokio::test(start_paused = true)]
async fn doctor_changes_no_file_after_a_deliberate_migration() {
    for pvcs in [&["data"][..], &["data", "media"]] {
        let env = protected(pvcs).await;
        use_new_pvc(&env, "migrated").await;
        delete_pvc(&env, "data").await;
        env.take_steps();

        let report = env.run("doctor").await;
        assert_eq!(env.run(&report.command("rollback")).await.code, 4);
        follow_doctor(&env, Data::Migrated).await;

        assert!(!env.take_steps().contains("scale"));
        assert!(has_snapshot_with(&env, "v1"));
        assert_protected(&env, "moved", "migrated").await;
    }
}

#[tokio::test(start_paused = true)]
async fn steps_remain_until_the_loss_is_accepted_and_then_compare_both_pvcs() {
    for path in ["/data", "/var/lib/wiki"] {
        let env = protected(&["data"]).await;
        use_new_pvc(&env, "fresh").await;
        upgrade(&env, WIKI, |spec| {
            spec["template"]["spec"]["containers"][0]["volumeMounts"][0]["mountPath"] = json!(path);
        })
        .await;
        delete_pvc(&env, "data").await;

        let protect = env.run("doctor").await.command("protect");
        env.ok(&protect.replacen("protect", "protect --yes", 1)).await;
        assert_eq!(env.findings("-A").await, MISSING);
        simulate_sessions(&env);
        let changes = env.ok(&env.run("doctor").await.command("diff")).await;
        changes.assert_has("removed").assert_has("added");

        follow_doctor(&env, Data::Lacking).await;
        assert_protected(&env, "moved", "v1").await;
    }
}

#[tokio::test(start_paused = true)]
async fn workload_that_is_renamed_with_its_pvc_gets_the_data_also_after_it_is_protected() {
    let env = protected(&["data"]).await;
    use_new_pvc(&env, "fresh").await;
    let spec = env.get(WIKI)["spec"].take();
    env.delete(WIKI);
    env.put("deployments/renamed", json!({ "spec": spec }));
    delete_pvc(&env, "data").await;

    env.answer(&env.run("doctor").await.command("protect"), &["yes"])
        .await;
    assert_eq!(env.findings("-A").await, MISSING);
    follow_doctor(&env, Data::Lacking).await;
    assert_protected(&env, "moved", "v1").await;
}

#[tokio::test(start_paused = true)]
async fn rename_is_recognized_if_the_policy_follows_before_the_old_pvc_is_deleted() {
    let env = protected(&["data"]).await;
    use_new_pvc(&env, "fresh").await;
    assert_eq!(env.findings("").await, ERROR);
    env.run("doctor").await.assert_has("The old PVC still exists");

    let sources = json!([{ "pvc": { "name": "moved" } }]);
    env.put("snapshotpolicies/main", json!({ "spec": { "sources": sources } }));
    env.advance("2h").await;
    delete_pvc(&env, "data").await;

    follow_doctor(&env, Data::Lacking).await;
    assert_protected(&env, "moved", "v1").await;
}

#[tokio::test(start_paused = true)]
async fn each_replica_gets_its_own_data_after_its_claim_template_is_renamed() {
    for targets in ["statefulset/db", "data-db-0 data-db-1"] {
        let env = protected_replicas(targets).await;
        upgrade(&env, DB, |spec| {
            spec["volumeClaimTemplates"][0]["metadata"]["name"] = json!("store");
            spec["template"]["spec"]["containers"][0]["volumeMounts"][0]["name"] = json!("store");
        })
        .await;
        delete_pvc(&env, "data-db-0").await;
        delete_pvc(&env, "data-db-1").await;
        assert_eq!(env.findings("-A").await, [MISSING[0]; 2]);

        follow_doctor(&env, Data::Lacking).await;
        follow_doctor(&env, Data::Lacking).await;
        assert_eq!(backed_up(&env, "store-db-1").await, "shard-1");
        assert_protected(&env, "store-db-0", "shard-0").await;
    }
}

#[tokio::test(start_paused = true)]
async fn new_pvc_that_a_selector_misses_joins_the_same_policy() {
    let env = protected(&["data"]).await;
    let labels = json!({ "backup": "true" });
    let sources = json!([{ "pvcSelector": { "labelSelector": { "matchLabels": labels } } }]);
    env.put(
        "persistentvolumeclaims/data",
        json!({ "metadata": { "labels": labels } }),
    );
    env.put("snapshotpolicies/main", json!({ "spec": { "sources": sources } }));
    env.advance("1h").await;

    use_new_pvc(&env, "fresh").await;
    delete_pvc(&env, "data").await;
    follow_doctor(&env, Data::Lacking).await;
    assert_protected(&env, "moved", "v1").await;
}

#[tokio::test(start_paused = true)]
async fn released_volume_is_offered_before_the_comparison() {
    let env = protected(&["data"]).await;
    let claim = env.get("persistentvolumeclaims/data");
    let volume = format!(
        "persistentvolumes/{}",
        claim["spec"]["volumeName"].as_str().unwrap()
    );
    env.put(
        &volume,
        json!({ "spec": { "persistentVolumeReclaimPolicy": "Retain" } }),
    );
    use_new_pvc(&env, "fresh").await;
    delete_pvc(&env, "data").await;
    env.put(&volume, json!({ "status": { "phase": "Released" } }));

    let report = env.run("doctor").await;
    let steps = steps(report.assert_has("make the workload use it"));
    assert!(steps[0].starts_with("kubectl patch pv "), "{report}");
    assert!(steps[1].contains("# first compare"), "{report}");
}

#[tokio::test(start_paused = true)]
async fn pvc_with_other_data_is_not_offered_as_the_target() {
    // The application has dropped `cache`, and renamed `data`.
    let env = protected(&["data", "cache", "media"]).await;
    use_new_pvc(&env, "fresh").await;
    upgrade(&env, WIKI, |spec| {
        let pod = &mut spec["template"]["spec"];
        pod["volumes"].as_array_mut().unwrap().remove(1);
        pod["containers"][0]["volumeMounts"]
            .as_array_mut()
            .unwrap()
            .remove(1);
    })
    .await;
    delete_pvc(&env, "cache").await;
    let report = env.run("doctor").await;
    assert!(steps(&report)[0].contains("restore --all"), "{report}");
    assert!(!steps(&report).concat().contains("--to"), "{report}");

    // Another instance of the same application has always had its own PVC.
    let env = protected(&["data"]).await;
    let mut spec = env.get(WIKI)["spec"].take();
    spec["template"]["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = json!("other");
    create_pvc(&env, "other", json!({}));
    env.put("deployments/other", json!({ "spec": spec }));
    env.settle().await;
    env.ok("protect deployment/other").await;
    env.advance("1h").await;

    env.delete(WIKI);
    delete_pvc(&env, "data").await;
    let report = env.run("doctor").await;
    assert!(
        !report.assert_has("restore --all").text.contains("--to"),
        "{report}"
    );
}

#[tokio::test(start_paused = true)]
async fn rollback_into_another_pvc_can_be_finished_and_undone() {
    let env = protected(&["data"]).await;
    use_new_pvc(&env, "fresh").await;
    delete_pvc(&env, "data").await;

    env.set_fault(Op::Restore, Fault::Stall);
    let interrupted = env.run("rollback pvc/data --to moved --yes --timeout 2m").await;
    env.clear_faults();
    env.settle().await;
    let finish = interrupted.command("rollback");
    let finished = env.answer(&finish, &["yes"]).await;
    assert_eq!(finished.code, 0, "{finished}");
    assert!(!finished.text.contains("other PVCs"), "{finished}");
    assert_eq!(files(&env, "moved"), "v1");

    let (_, undo) = finished.text.rsplit_once(": kubectl holdfast ").unwrap();
    env.ok(&format!("{} --yes", undo.trim_end())).await;
    assert_eq!(files(&env, "moved"), "fresh");
}

#[tokio::test(start_paused = true)]
async fn doctor_gives_the_application_the_latest_data_of_a_pvc_that_was_kept() {
    for (data, file) in [(Data::Lacking, "latest"), (Data::Migrated, "fresh")] {
        let env = protected(&["data", "media"]).await;
        env.set_files("data", &[("latest", 1 << 30)]);
        use_new_pvc(&env, "fresh").await;
        assert_eq!(env.findings("-A").await, ERROR);

        follow_doctor(&env, data).await;
        env.advance("1h").await;
        assert_protected(&env, "moved", file).await;
    }
}

#[tokio::test(start_paused = true)]
async fn protecting_the_new_pvc_does_not_hide_the_data_of_the_kept_one() {
    for workload in ["wiki", "renamed"] {
        let env = protected(&["data"]).await;
        use_new_pvc(&env, "fresh").await;
        let spec = env.get(WIKI)["spec"].take();
        env.delete(WIKI);
        env.put(&format!("deployments/{workload}"), json!({ "spec": spec }));
        env.advance("2h").await;

        // The preview and the real run say the same about the old PVC.
        let protect = format!("protect deployment/{workload} --name main");
        let effect = if workload == "wiki" { "drops" } else { "keeps" };
        for flag in ["--dry-run", "--yes"] {
            let output = env.ok(&format!("{protect} {flag}")).await;
            output.assert_has(&format!("{effect} PVC data"));
        }

        env.advance("2h").await;
        for flags in ["", "-A"] {
            assert_eq!(env.findings(flags).await[0], "Error PvcRecreated");
        }
        follow_doctor(&env, Data::Lacking).await;
        env.advance("1h").await;
        assert_protected(&env, "moved", "v1").await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_replica_gets_the_data_of_its_kept_pvc_although_the_policy_selects_the_new_one() {
    let env = protected_replicas("statefulset/db").await;
    upgrade(&env, DB, |spec| {
        spec["volumeClaimTemplates"][0]["metadata"]["name"] = json!("store");
        spec["template"]["spec"]["containers"][0]["volumeMounts"][0]["name"] = json!("store");
    })
    .await;
    assert_eq!(env.findings("-A").await, ["Error PvcRecreated"; 2]);

    follow_doctor(&env, Data::Lacking).await;
    follow_doctor(&env, Data::Lacking).await;
    assert_eq!(files(&env, "store-db-1"), "shard-1");
    env.advance("1h").await;
    assert_protected(&env, "store-db-0", "shard-0").await;
}

#[tokio::test(start_paused = true)]
async fn rename_is_recognized_between_a_recovery_and_the_next_backup() {
    for (policy, is_new_cluster) in [("main", false), ("wiki", true)] {
        let mut env = TestEnv::unprotected(&["shop"], &["data"]).await;
        env.ok(&format!("protect deployment/wiki --name {policy}")).await;
        env.advance("5m").await;
        let spec = env.get(WIKI)["spec"].take();
        if is_new_cluster {
            env = env.replace_cluster().await;
            env.init("--existing --cluster").await;
        } else {
            env.delete(WIKI);
            delete_pvc(&env, "data").await;
        }
        env.ok(RECOVER).await;
        env.advance("5m").await;
        env.put(WIKI, json!({ "spec": spec }));
        assert_eq!(env.findings("-A").await, [""; 0]);

        use_new_pvc(&env, "fresh").await;
        assert_eq!(env.findings("-A").await, ERROR, "{policy} {is_new_cluster}");
        follow_doctor(&env, Data::Lacking).await;
        assert_eq!(files(&env, "moved"), "v1");
    }
}

#[tokio::test(start_paused = true)]
async fn protect_names_the_hooks_of_velero_until_the_policy_has_hooks() {
    for key in ["pre", "post"].map(|phase| format!("{phase}.hook.backup.velero.io/command")) {
        let env = TestEnv::unprotected(&["shop"], &["data"]).await;
        upgrade(&env, WIKI, |spec| {
            spec["template"]["metadata"]["annotations"] = json!({ &key: r#"["sync"]"# });
        })
        .await;
        for line in [
            "protect --all --dry-run",
            "protect data --dry-run",
            "protect deployment/wiki",
        ] {
            env.ok(line).await.assert_has(&key);
        }

        let hook = json!({ "podSelector": { "matchLabels": { "app": "wiki" } }, "command": ["sync"] });
        let hooks = json!({ "beforeSnapshot": [{ "workloadExec": hook }] });
        env.put("snapshotpolicies/wiki", json!({ "spec": { "hooks": hooks } }));
        let output = env.ok("protect deployment/wiki --dry-run").await;
        assert!(!output.text.contains("velero"), "{output}");
    }
}

/// Adds a volume to the pods of `wiki`.
async fn add_volume(env: &TestEnv, volume: Value) {
    upgrade(env, WIKI, |spec| {
        let volumes = spec["template"]["spec"]["volumes"].as_array_mut().unwrap();
        volumes.push(volume);
    })
    .await;
}

pub async fn add_pvc(env: &TestEnv, pvc: &str) {
    create_pvc(env, pvc, json!({}));
    add_volume(
        env,
        json!({ "name": pvc, "persistentVolumeClaim": { "claimName": pvc } }),
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn pvc_that_a_protected_workload_gains_later_is_an_error_after_15_minutes() {
    let flux = json!({ "kustomize.toolkit.fluxcd.io/name": "apps" });
    for (labels, remedy) in [(json!({}), "protect"), (json!({}), "accept"), (flux, "protect")] {
        let env = protected(&["data"]).await;
        env.put(
            "snapshotpolicies/main",
            json!({ "metadata": { "labels": labels } }),
        );
        env.advance("1h").await;
        add_pvc(&env, "uploads").await;
        env.set_files("uploads", &[("1.png", 1)]);
        env.advance("10m").await;
        assert_eq!(env.findings("-A").await, WARNING);
        env.advance("6m").await;
        assert_eq!(env.findings("-A").await, ERROR);

        let command = env.run("doctor").await.command(remedy);
        env.ok(&command.replacen(" -n ", " --yes -n ", 1)).await;
        assert_eq!(env.findings("-A").await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn pvc_that_is_about_as_old_as_its_workload_or_policy_stays_a_warning() {
    // The policy is new.
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    env.advance("2h").await;
    env.ok("protect deployment/wiki").await;
    env.advance("50m").await;
    add_pvc(&env, "uploads").await;
    env.advance("2h").await;
    assert_eq!(env.findings("-A").await, WARNING);

    // The workload is new.
    let env = protected(&["data"]).await;
    env.advance("2h").await;
    env.delete(WIKI);
    env.add_application("shop", "wiki", &["data", "uploads"]).await;
    env.advance("1h").await;
    assert_eq!(env.findings("-A").await, WARNING);

    // The workload has no policy.
    let env = protected(&["data"]).await;
    env.add_application("shop", "blog", &["posts"]).await;
    env.advance("2h").await;
    env.add_application("shop", "blog", &["posts", "uploads"]).await;
    env.advance("1h").await;
    assert_eq!(env.findings("-A").await, WARNING);
}

#[tokio::test(start_paused = true)]
async fn new_replica_is_an_error_only_if_its_policy_names_the_pvcs() {
    for (targets, expected) in [("statefulset/db", &[][..]), ("data-db-0 data-db-1", &ERROR)] {
        let env = protected_replicas(targets).await;
        env.advance("1h").await;
        env.put(DB, json!({ "spec": { "replicas": 3 } }));
        env.settle().await;
        env.set_files("data-db-2", &[("rows", 1)]);
        env.advance("16m").await;
        assert_eq!(env.findings("-A").await, expected);

        if !expected.is_empty() {
            env.answer(&env.run("doctor").await.command("protect"), &["yes"])
                .await;
            assert_eq!(env.findings("-A").await, [""; 0]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn temporary_pvcs_of_a_protected_workload_raise_nothing() {
    let env = protected(&["data"]).await;
    env.advance("2h").await;
    env.set_fault(Op::Restore, Fault::Stall);
    env.ok("restore main --to copy --wait=false").await;
    env.settle().await;
    let label = json!({ "labels": { names::UNPROTECTED_LABEL: "true" } });
    env.put("persistentvolumeclaims/copy", json!({ "metadata": label }));

    let pvcs = env.list("persistentvolumeclaims");
    let mut own = pvcs
        .iter()
        .filter(|pvc| pvc["metadata"]["labels"][names::MANAGED_BY_LABEL] == names::MANAGED_BY);
    assert!(own.any(|pvc| pvc["status"]["phase"] == "Bound"), "{pvcs:?}");
    env.advance("20m").await;

    let findings = env.findings("-A").await;
    assert!(
        findings
            .iter()
            .all(|finding| !finding.contains("PvcNotProtected")),
        "{findings:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn protect_names_the_host_path_and_nfs_volumes() {
    let env = TestEnv::unprotected(&["shop"], &["data"]).await;
    add_volume(
        &env,
        json!({ "name": "uploads", "hostPath": { "path": "/srv/uploads" } }),
    )
    .await;
    add_volume(
        &env,
        json!({ "name": "media", "nfs": { "server": "nas", "path": "/media" } }),
    )
    .await;
    add_volume(&env, json!({ "name": "scratch", "emptyDir": {} })).await;
    let assert_named = |output: Output| {
        output.assert_has("hostPath volume uploads of wiki gets no backups");
        output.assert_has("NFS volume media of wiki gets no backups");
        assert!(!output.text.contains("scratch"), "{output}");
    };

    for line in ["protect --all --dry-run", "protect deployment/wiki"] {
        assert_named(env.ok(line).await);
    }

    upgrade(&env, WIKI, |spec| {
        spec["template"]["spec"]["volumes"]
            .as_array_mut()
            .unwrap()
            .remove(0);
    })
    .await;
    env.run("protect deployment/wiki")
        .await
        .assert_has("no hostPath or NFS volume");
}
