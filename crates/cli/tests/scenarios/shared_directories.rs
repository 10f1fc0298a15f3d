//! Tests that Holdfast's PVCs stay away from an application's directory, if a StorageClass can give it to them.

use holdfast_api::names;
use serde_json::{Value, json};

use super::{Fault, Op, TestEnv};

const CLASS: &str = "storageclasses/standard";
const KEPT: &str = "kopiur.home-operations.com/shared-directory";

fn set_template(env: &TestEnv, template: &str) {
    let class = json!({ "provisioner": "nfs.csi.k8s.io", "parameters": { "subDir": template } });
    env.put(CLASS, class);
}

/// Gives every new volume the directory that contains the application's, under a parameter that Holdfast does not know.
fn share_parent_directory(env: &TestEnv) {
    let volume = format!("persistentvolumes/{}", env.names("persistentvolumes")[0]);
    env.put(
        &volume,
        json!({ "spec": { "hostPath": { "path": "/volumes/shop/wiki" } } }),
    );
    env.put(
        CLASS,
        json!({ "parameters": { "fixedDirectory": "/volumes/shop" } }),
    );
}

fn report_foreign_files(env: &TestEnv, op: Op, result: &str, volume: &str) {
    let outcome = json!({
        "error": { "class": "OperationFailed", "message": "foreign files" },
        "result": { result: null, "foreignFiles": { "volumes": [volume] } },
    });
    env.set_fault(op, Fault::Report(outcome));
}

/// The PVC names of the volumes that the operator has retained.
fn kept(env: &TestEnv) -> Vec<String> {
    let mut volumes = env.list("persistentvolumes");
    volumes.retain(|volume| volume["metadata"]["annotations"][KEPT].is_string());
    let claims = volumes.iter().map(|volume| {
        assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Retain");
        volume["spec"]["claimRef"]["name"].as_str().unwrap().to_owned()
    });
    claims.collect()
}

async fn lose_application(env: &TestEnv) {
    env.delete("deployments/wiki");
    env.delete("persistentvolumeclaims/data");
    env.settle().await;
}

async fn populate(env: &TestEnv, pvc: &str, mut object: Value) {
    let spec = json!({ "source": { "fromPolicy": { "name": "wiki" } }, "target": { "populator": {} } });
    env.put("restores/fill", json!({ "spec": spec }));
    let spec = json!({ "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } },
        "dataSourceRef": { "apiGroup": names::GROUP, "kind": "Restore", "name": "fill" },
    } });
    json_patch::merge(&mut object, &spec);
    env.put(&format!("persistentvolumeclaims/{pvc}"), object);
    env.settle().await;
}

fn use_cache(env: &TestEnv, cache: Value) {
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "mover": { "cache": cache } } }),
    );
}

fn caches() -> [Value; 2] {
    [
        json!({ "mode": "Persistent" }),
        json!({ "storageClassName": "standard" }),
    ]
}

#[tokio::test(start_paused = true)]
async fn known_template_gets_no_restore_target_and_the_printed_steps_work() {
    let env = TestEnv::protected().await;
    set_template(&env, "${pvc.metadata.namespace}");

    let refused = env.run("restore wiki --to copy").await;
    assert_eq!(refused.code, 1, "{refused}");
    refused.assert_has("subDir").assert_has("--storage-class");
    assert!(
        !refused.to_string().contains("your own"),
        "that PVC could get the application's directory"
    );
    assert_eq!(env.findings("").await, [""; 0]);
    assert_eq!(env.names("persistentvolumes").len(), 1);

    env.put(
        "storageclasses/other",
        json!({ "provisioner": "example.com/disk" }),
    );
    env.ok("restore wiki --to copy --storage-class other").await;

    lose_application(&env).await;
    let refused = env.run("restore --all --yes").await;
    refused.assert_has("subDir").assert_has("your own manifest");
    assert_eq!(env.names("persistentvolumeclaims"), ["copy"]);

    env.add_application("shop", "wiki", &["data"]).await;
    env.set_files("data", &[]);
    let offer = env.run("restore --all --yes").await;
    env.ok(&offer.command("restore")).await;
    assert!(env.files("data").contains_key("v1"));
}

#[tokio::test(start_paused = true)]
async fn known_template_gets_no_prime_pvc_cache_or_scratch_volume() {
    let env = TestEnv::protected().await;
    set_template(&env, "${pvc.metadata.namespace}");

    for cache in caches() {
        use_cache(&env, Value::Null);
        use_cache(&env, cache);
        env.ok("backup wiki").await;
        assert_eq!(env.names("persistentvolumeclaims"), ["data"]);
    }

    let deep = json!({ "deep": { "schedule": { "cron": "0 0 * * *" }, "capacity": "5Gi" } });
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "verification": deep } }),
    );
    env.advance("25h").await;
    env.run("doctor")
        .await
        .assert_has("subDir")
        .assert_has("spec.verification.deep");

    populate(&env, "filled", json!({})).await;
    let failure = env.get("restores/fill")["status"]["failure"].to_string();
    assert!(failure.contains("VolumeShared"), "{failure}");
    assert_eq!(env.names("persistentvolumes").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn restore_target_that_contains_another_volume_is_retained_and_its_class_avoided() {
    let env = TestEnv::protected().await;
    share_parent_directory(&env);

    for _ in 0..2 {
        let failed = env.run("restore wiki --to copy").await;
        assert_eq!(failed.code, 1, "{failed}");
        failed.assert_has("a directory with other data");
        env.advance("2h").await;
        assert!(matches!(&kept(&env)[..], [pvc] if pvc.starts_with(names::PRIME_PREFIX)));
        assert_eq!(env.names("persistentvolumeclaims"), ["data"]);
    }

    env.put(CLASS, json!({ "parameters": null }));
    env.delete(&format!(
        "persistentvolumes/{}",
        env.names("persistentvolumes")[1]
    ));
    env.ok("restore wiki --to copy").await;
}

#[tokio::test(start_paused = true)]
async fn volume_with_foreign_files_is_retained() {
    let env = TestEnv::protected().await;
    report_foreign_files(&env, Op::Restore, "restore", "target");
    env.run("restore wiki --to copy")
        .await
        .assert_has("a directory with other data");
    env.advance("2h").await;
    assert_eq!(kept(&env).len(), 1);

    let env = TestEnv::protected().await;
    report_foreign_files(&env, Op::Verify, "verified", "target");
    let deep = json!({ "deep": { "schedule": { "cron": "0 0 * * *" }, "capacity": "5Gi" } });
    env.put(
        "snapshotpolicies/wiki",
        json!({ "spec": { "verification": deep } }),
    );
    env.advance("25h").await;
    env.advance("25h").await;
    assert!(
        matches!(&kept(&env)[..], [pvc] if pvc.ends_with("-target")),
        "{:?}",
        kept(&env)
    );
    env.run("doctor").await.assert_has("a directory with other data");
}

#[tokio::test(start_paused = true)]
async fn shared_cache_is_retained_and_fails_no_backup() {
    for cache in caches() {
        let env = TestEnv::protected().await;
        share_parent_directory(&env);
        use_cache(&env, cache);

        for _ in 0..2 {
            env.ok("backup wiki").await;
            env.advance("2h").await;
        }
        assert_eq!(kept(&env).len(), 1);
        assert_eq!(env.names("persistentvolumeclaims"), ["data"]);
    }
}

#[tokio::test(start_paused = true)]
async fn job_with_a_shared_volume_stays_until_its_other_volumes_are_checked() {
    let env = TestEnv::protected().await;
    share_parent_directory(&env);
    let defaults = json!({ "cache": { "storageClassName": "slow" } });
    env.put(
        "repositories/nas",
        json!({ "spec": { "moverDefaults": defaults } }),
    );

    env.ok("restore wiki --to copy --wait=false").await;
    env.settle().await;
    assert_eq!(kept(&env).len(), 1);

    let class = json!({ "provisioner": "example.com/slow", "parameters": env.get(CLASS)["parameters"] });
    env.put("storageclasses/slow", class);
    env.settle().await;
    let kept = kept(&env);
    assert!(
        kept.iter()
            .any(|pvc| pvc.starts_with("copy-") && pvc.ends_with("-cache")),
        "{kept:?}"
    );
    assert_eq!(env.list("restores")[0]["status"]["phase"], "Failed");
}

#[tokio::test(start_paused = true)]
async fn cache_gets_an_fs_group_only_after_a_job_has_seen_its_files() {
    let env = TestEnv::protected().await;
    use_cache(&env, json!({ "mode": "Persistent" }));

    for has_fs_group in [false, true] {
        env.ok("backup wiki").await;
        let name = env.names("snapshots").pop().unwrap();
        let job = env.get(&format!("jobs/{name}"));
        let pod = &job["spec"]["template"]["spec"];
        assert!(pod["volumes"].to_string().contains(names::CACHE_PREFIX), "{job}");
        assert_eq!(pod["securityContext"]["fsGroup"].is_number(), has_fs_group);
        env.settle().await;
    }
}

#[tokio::test(start_paused = true)]
async fn idle_cache_is_retained_once_an_application_gets_a_directory_inside_it() {
    let env = TestEnv::protected().await;
    env.put(
        CLASS,
        json!({ "parameters": { "fixedDirectory": "/volumes/shop" } }),
    );
    use_cache(&env, json!({ "mode": "Persistent" }));
    env.ok("backup wiki").await;
    env.settle().await;
    assert_eq!(kept(&env), [""; 0]);

    env.put(
        CLASS,
        json!({ "parameters": { "fixedDirectory": "/volumes/shop/blog" } }),
    );
    env.add_application("shop", "blog", &["posts"]).await;
    env.settle().await;

    assert!(matches!(&kept(&env)[..], [pvc] if pvc.starts_with(names::CACHE_PREFIX)));
}

#[tokio::test(start_paused = true)]
async fn recovery_names_the_directory_if_the_class_names_it_after_the_pvc() {
    let env = TestEnv::protected().await;
    set_template(&env, "${pvc.metadata.namespace}/${pvc.metadata.name}");
    lose_application(&env).await;

    let output = env.ok("restore --all --yes").await;

    output
        .assert_has(names::PRIME_PREFIX)
        .assert_has("may have old files");
    assert!(env.files("data").contains_key("v1"));
}

#[tokio::test(start_paused = true)]
async fn recovered_pvc_gets_the_kind_of_volume_but_not_the_directory() {
    let env = TestEnv::protected().await;
    let annotations = json!({ "volumeType": "local", "path": "wiki" });
    env.put(
        "persistentvolumeclaims/data",
        json!({ "metadata": { "annotations": annotations } }),
    );
    env.ok("backup wiki").await;
    lose_application(&env).await;

    env.set_fault(Op::Restore, Fault::Stall);
    env.ok("restore --all --yes --wait=false").await;
    let spec = json!({ "volumeAttributesClassName": "fast" });
    populate(
        &env,
        "filled",
        json!({ "metadata": { "annotations": annotations }, "spec": spec }),
    )
    .await;

    let pvcs = env.list("persistentvolumeclaims");
    assert_eq!(pvcs.len(), 4, "two targets and their prime PVCs");
    for pvc in pvcs.iter().filter(|pvc| pvc["metadata"]["name"] != "filled") {
        let annotations = &pvc["metadata"]["annotations"];
        assert_eq!(
            json!([annotations["volumeType"], annotations["path"]]),
            json!(["local", null])
        );
    }
    let with_class = pvcs
        .iter()
        .filter(|pvc| pvc["spec"]["volumeAttributesClassName"] == "fast");
    assert_eq!(with_class.count(), 2, "Kubernetes binds only equal classes");
}

#[tokio::test(start_paused = true)]
async fn pvc_that_was_bound_despite_its_selector_is_not_told_to_add_one() {
    for (selector, is_advised) in [
        (json!({ "matchLabels": { "holdfast": "none" } }), false),
        (Value::Null, true),
    ] {
        let env = TestEnv::protected().await;
        env.set_fault(Op::Restore, Fault::Stall);
        populate(&env, "filled", json!({ "spec": { "selector": selector } })).await;

        env.put(
            "persistentvolumeclaims/filled",
            json!({ "spec": { "volumeName": "empty" } }),
        );
        env.settle().await;

        let message = env.get("restores/fill")["status"]["failure"]["message"].to_string();
        assert!(message.contains("rollback"), "{message}");
        assert_eq!(message.contains("selector"), is_advised, "{message}");
    }
}

/// Creates a PVC as a user would.
async fn create_pvc(env: &TestEnv, name: &str, class: &str) {
    let spec = json!({
        "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "10Gi" } }, "storageClassName": class,
    });
    env.put(&format!("persistentvolumeclaims/{name}"), json!({ "spec": spec }));
    env.settle().await;
}

fn volume_of(env: &TestEnv, pvc: &str) -> String {
    let pvc = env.get(&format!("persistentvolumeclaims/{pvc}"));
    format!(
        "persistentvolumes/{}",
        pvc["spec"]["volumeName"].as_str().unwrap()
    )
}

#[tokio::test(start_paused = true)]
async fn unknown_files_stop_backups_only_if_the_volume_may_share_its_directory() {
    let synology = json!({ "dsm": "nas", "source": "//nas/k8s-csi-pvc-1" });
    let csi = |handle: &str, attributes| json!({ "csi": { "driver": "d", "volumeHandle": handle, "volumeAttributes": attributes } });
    for (location, is_avoided) in [
        (json!({ "hostPath": { "path": "/volumes/own" } }), false),
        (csi("1", synology), false),
        (csi("fs:/own", json!({})), false),
        (csi("1", json!({})), true),
        (json!({}), true),
    ] {
        let env = TestEnv::protected().await;
        report_foreign_files(&env, Op::Restore, "restore", "target");
        let refused = env.run("restore wiki --to copy").await;
        refused.assert_has("storage's own").assert_has("--overwrite");
        env.clear_faults();
        env.advance("2h").await;

        let volumes = env.list("persistentvolumes");
        let volume = volumes
            .iter()
            .find(|it| it["metadata"]["annotations"][KEPT].is_string());
        let name = volume.unwrap()["metadata"]["name"].as_str().unwrap();
        env.put(&format!("persistentvolumes/{name}"), json!({ "spec": location }));
        env.settle().await;

        // A cache would have the same files, and leave a retained volume with each backup.
        use_cache(&env, json!({ "mode": "Persistent" }));
        env.ok("backup wiki").await;
        assert_eq!(env.names("persistentvolumeclaims"), ["data"]);

        let again = env.run("restore wiki --to second").await;
        assert_eq!(again.code, u8::from(is_avoided), "{location} {again}");
        assert_eq!(again.to_string().contains("--overwrite"), is_avoided, "{again}");
        assert_eq!(kept(&env).len(), 1);

        create_pvc(&env, "copy", "standard").await;
        env.set_files("copy", &[("driver", 1)]);
        env.ok("restore wiki --to copy --overwrite --yes").await;
        assert!(env.files("copy").contains_key("v1"));
    }
}

#[tokio::test(start_paused = true)]
async fn restore_into_a_pvc_with_the_directory_of_another_waits_for_approval() {
    for flags in ["", "--overwrite --yes", "--path v1 --yes"] {
        let env = TestEnv::protected().await;
        share_parent_directory(&env);
        create_pvc(&env, "copy", "standard").await;
        let other = json!({ "claimRef": { "namespace": "bank", "name": "ledger" }, "hostPath": { "path": "/volumes/shop" } });
        env.put("persistentvolumes/vault", json!({ "spec": other }));
        env.settle().await;

        let waiting = env.run(&format!("restore wiki --to copy {flags}")).await;
        assert_eq!(waiting.code, 1, "{waiting}");
        waiting.assert_has("PVC data").assert_has("another namespace");
        for secret in ["bank", "ledger", "vault", "/volumes"] {
            assert!(!waiting.to_string().contains(secret), "{waiting}");
        }

        // The value that approves every choice of a backup does not approve this.
        let name = env.names("restores").remove(0);
        let annotations = json!({ names::ALLOW_SKIPPED_BACKUPS: "true" });
        env.put(
            &format!("restores/{name}"),
            json!({ "metadata": { "annotations": annotations } }),
        );
        env.advance("2h").await;
        assert!(env.files("copy").is_empty());

        env.ok(&format!("approve restore/{name} --yes")).await;
        env.advance("1m").await;
        assert!(env.files("copy").contains_key("v1"));
    }
}

#[tokio::test(start_paused = true)]
async fn restore_needs_no_approval_for_its_own_pvc_an_inner_directory_or_a_released_volume() {
    let env = TestEnv::protected().await;
    create_pvc(&env, "copy", "standard").await;
    let at = |path: &str| json!({ "spec": { "hostPath": { "path": path } } });
    env.put(&volume_of(&env, "data"), at("/volumes/shop"));
    env.put(&volume_of(&env, "copy"), at("/volumes/shop/copy"));
    let mut released = at("/volumes/shop/copy");
    released["spec"]["claimRef"] = json!({ "namespace": "shop", "name": "gone" });
    released["status"] = json!({ "phase": "Released" });
    env.put("persistentvolumes/old", released);
    env.settle().await;

    env.ok("restore wiki --to copy").await;
    env.ok("rollback wiki --yes").await;
}

#[tokio::test(start_paused = true)]
async fn pvc_that_gets_its_volume_with_the_job_is_checked_before_files_are_replaced() {
    let env = TestEnv::protected().await;
    share_parent_directory(&env);
    create_pvc(&env, "copy", "late").await;
    let spec = json!({
        "source": { "fromPolicy": { "name": "wiki" } }, "target": { "pvcRef": { "name": "copy" } },
        "options": { "overwriteFiles": true },
    });
    env.set_fault(Op::Restore, Fault::Stall);
    env.put("restores/fill", json!({ "spec": spec }));
    env.settle().await;
    assert!(json!(env.list("jobs")).to_string().contains("newVolume"));

    report_foreign_files(&env, Op::Restore, "restore", "target");
    let class = json!({ "provisioner": "example.com/late", "parameters": env.get(CLASS)["parameters"] });
    env.put("storageclasses/late", class);
    env.advance("1m").await;
    env.clear_faults();
    env.advance("1h").await;

    env.ok("approve restore/fill --yes").await.assert_has("PVC data");
    env.advance("1m").await;
    assert_eq!(env.get("restores/fill")["status"]["phase"], "Completed");
    assert_eq!(kept(&env), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn rollback_into_a_pvc_with_the_directory_of_another_is_refused_before_it_begins() {
    let env = TestEnv::protected().await;
    share_parent_directory(&env);
    create_pvc(&env, "copy", "standard").await;
    env.take_steps();

    let refused = env.run("rollback wiki --to copy --yes").await;
    refused
        .assert_has("that of PVC data")
        .assert_has("no workload was stopped");
    assert_eq!(env.take_steps(), "");
}
