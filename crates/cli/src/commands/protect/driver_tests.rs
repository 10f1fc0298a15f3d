//! Tests what `protect` and `doctor` make of the classes of real storage drivers.

use holdfast_api::names;
use serde_json::{Value, json};

use crate::testing::TestEnv;

const NFS: &str = "nfs.csi.k8s.io";
const LONGHORN: &str = "driver.longhorn.io";
const POLICY: &str = "snapshotpolicies/wiki";
const POINT_IN_TIME: &str = "point-in-time";
const LIVE_WARNING: &str = "Most databases need no set-up";

/// The application `wiki` on the default class `standard`, whose driver has the default VolumeSnapshotClass `first`.
async fn on(driver: &str, parameters: Value) -> TestEnv {
    let env = TestEnv::unprotected(&[], &[]).await;
    env.put(
        "storageclasses/standard",
        json!({ "provisioner": driver, "parameters": parameters }),
    );
    env.put(
        "storageclasses/disk",
        json!({ "provisioner": "example.com/disk" }),
    );
    let default = json!({ "snapshot.storage.kubernetes.io/is-default-class": "true" });
    env.put(
        "volumesnapshotclasses/first",
        json!({ "metadata": { "annotations": default }, "driver": driver }),
    );
    env.add_application("shop", "wiki", &["data"]).await;
    env
}

async fn on_shared_directory() -> TestEnv {
    on(NFS, json!({ "subDir": "${pvc.metadata.namespace}" })).await
}

fn add_plain_longhorn_class(env: &TestEnv) {
    env.put(
        "volumesnapshotclasses/plain",
        json!({ "driver": LONGHORN, "parameters": { "type": "snap" } }),
    );
}

async fn assert_reads_live_volume(env: &TestEnv, target: &str, cause: &str) {
    let output = env.ok(&format!("protect {target} --wait=false")).await;
    assert_eq!(env.get(POLICY)["spec"]["copyMethod"], "Direct", "{output}");
    output.assert_has(cause).assert_has(LIVE_WARNING);
    assert!(!output.text.contains(POINT_IN_TIME), "{output}");
}

#[tokio::test(start_paused = true)]
async fn protect_reads_the_live_volume_unless_the_driver_gives_a_point_in_time() {
    let key = |name: &str| json!({ "csi.storage.k8s.io/node-stage-secret-name": name });
    for (driver, parameters, cause) in [
        (NFS, json!({}), "file by file"),
        (LONGHORN, json!({}), "type: snap"),
        ("local.csi.openebs.io", json!({}), "thinProvision: yes"),
        ("csi.example.com", key("${pvc.name}"), "node-stage-secret-name"),
        (NFS, json!({ "subDir": "all" }), "parameter subDir"),
    ] {
        assert_reads_live_volume(&on(driver, parameters).await, "deployment/wiki", cause).await;
    }

    for (driver, parameters) in [
        (LONGHORN, key("${pvc.namespace}-key")),
        ("local.csi.openebs.io", json!({ "thinprovision": "yes" })),
    ] {
        let env = on(driver, parameters).await;
        add_plain_longhorn_class(&env);
        env.ok("protect deployment/wiki --wait=false")
            .await
            .assert_has(POINT_IN_TIME);
    }
}

#[tokio::test(start_paused = true)]
async fn protect_all_reads_the_live_volume_on_nfs() {
    let env = on(NFS, json!({})).await;
    env.ok("protect --all --yes --wait=false").await;
    assert_eq!(env.get(POLICY)["spec"]["copyMethod"], "Direct");
}

#[tokio::test(start_paused = true)]
async fn migrated_volume_is_read_live() {
    const EBS: &str = "ebs.csi.aws.com";

    let annotated = on(EBS, json!({})).await;
    let annotations = json!({ "pv.kubernetes.io/migrated-to": EBS });
    annotated.put(
        "persistentvolumeclaims/data",
        json!({ "metadata": { "annotations": annotations } }),
    );
    assert_reads_live_volume(&annotated, "deployment/wiki", "migrated").await;

    // A PVC that was created after the migration names only the CSI driver.
    let later = on("kubernetes.io/aws-ebs", json!({})).await;
    later.put("volumesnapshotclasses/first", json!({ "driver": EBS }));
    let annotations = json!({ names::STORAGE_PROVISIONER: EBS });
    later.put(
        "persistentvolumeclaims/data",
        json!({ "metadata": { "annotations": annotations } }),
    );
    assert_reads_live_volume(&later, "deployment/wiki", "migrated").await;
}

#[tokio::test(start_paused = true)]
async fn requested_copy_on_nfs_is_not_called_a_point_in_time() {
    for (method, expected) in [("snapshot", "Snapshot"), ("clone", "Clone")] {
        let env = on(NFS, json!({})).await;
        let output = env
            .ok(&format!(
                "protect deployment/wiki --copy-method {method} --wait=false"
            ))
            .await;

        assert!(!output.text.contains(POINT_IN_TIME), "{output}");
        output.assert_has("file by file").assert_has(LIVE_WARNING);
        env.ok("protect deployment/wiki --wait=false").await;
        assert_eq!(env.get(POLICY)["spec"]["copyMethod"], expected);
    }
}

#[tokio::test(start_paused = true)]
async fn doctor_warns_until_longhorn_has_a_class_for_plain_snapshots() {
    const WARNING: &str = "Warning SnapshotClassUnsuitable";
    let env = on(LONGHORN, json!({})).await;
    env.ok("protect deployment/wiki --copy-method snapshot --wait=false")
        .await;

    assert!(env.findings("").await.contains(&WARNING.to_owned()));
    env.run("doctor").await.assert_has("type: snap");

    add_plain_longhorn_class(&env);
    assert!(!env.findings("").await.contains(&WARNING.to_owned()));
}

#[tokio::test(start_paused = true)]
async fn copies_and_tests_on_a_shared_directory_are_refused_with_a_remedy_that_works() {
    let env = on_shared_directory().await;
    for (flags, remedy) in [
        ("--copy-method snapshot", "--copy-method direct"),
        ("--copy-method clone", "--copy-method direct"),
        ("--test true", "--test-storage-class"),
        (
            "--test true --test-storage-class standard",
            "--test-storage-class",
        ),
    ] {
        let refused = env
            .run(&format!("protect deployment/wiki {flags} --wait=false"))
            .await;
        assert_ne!(refused.code, 0, "{refused}");
        refused.assert_has("parameter subDir").assert_has(remedy);
        assert_eq!(env.names("snapshotpolicies"), [""; 0]);
    }
    let typo = env
        .run("protect deployment/wiki --test true --test-storage-class dsik")
        .await;
    typo.assert_has("no StorageClass dsik");

    env.put(
        "persistentvolumeclaims/data",
        json!({ "spec": { "accessModes": ["ReadWriteMany"] } }),
    );
    for flags in ["--test true --test-storage-class disk", "--test"] {
        env.ok(&format!("protect deployment/wiki {flags}"))
            .await
            .assert_has("passed");
        let job = env.get("cronjobs/wiki-restore-test")["spec"]["jobTemplate"].take();
        let copy = &job["spec"]["template"]["spec"]["volumes"][0]["ephemeral"]["volumeClaimTemplate"]["spec"];
        assert_eq!(copy["storageClassName"], "disk");
        assert_eq!(copy["accessModes"], json!(["ReadWriteOnce"]));
    }
}

#[tokio::test(start_paused = true)]
async fn cache_is_added_only_in_a_class_without_a_shared_directory() {
    for (class, mode) in [(Value::Null, Value::Null), (json!("disk"), json!("Persistent"))] {
        let env = on_shared_directory().await;
        let defaults = json!({ "cache": { "storageClassName": class } });
        env.put(
            "clusterrepositories/nas",
            json!({ "spec": { "moverDefaults": defaults } }),
        );

        env.ok("protect deployment/wiki --wait=false").await;
        assert_eq!(env.get(POLICY)["spec"]["mover"]["cache"]["mode"], mode);
    }
}

#[tokio::test(start_paused = true)]
async fn protect_works_for_a_user_who_may_not_list_storage_classes() {
    let env = on(NFS, json!({})).await;
    env.forbid("list", "storageclasses");
    assert_reads_live_volume(&env, "deployment/wiki", "file by file").await;
}

/// Takes from the user what a role in one namespace cannot grant.
async fn become_tenant(env: &TestEnv) {
    env.settle().await;
    env.confine_to("shop");
    env.forbid("get", "storageclasses");
    env.forbid("list", "storageclasses");
}

#[tokio::test(start_paused = true)]
async fn tenant_learns_what_a_class_can_do_but_not_its_parameters_or_mount_options() {
    let secret_name = json!({ "csi.storage.k8s.io/node-stage-secret-name": "hunter2-${pvc.name}" });
    for (driver, parameters, cause) in [
        (
            "csi.example.com",
            json!({ "subDir": "hunter2" }),
            "parameter subDir",
        ),
        ("csi.example.com", secret_name, "node-stage-secret-name"),
        (
            "kubernetes.io/aws-ebs",
            json!({ "password": "hunter2" }),
            "in-tree",
        ),
    ] {
        let env = on(driver, json!({})).await;
        env.settle().await;
        let class = json!({ "parameters": parameters, "mountOptions": ["password=hunter2"] });
        env.put("storageclasses/standard", class);
        become_tenant(&env).await;

        assert_reads_live_volume(&env, "deployment/wiki", cause).await;
        assert!(!json!(env.list("configmaps")).to_string().contains("hunter2"));
    }
}

#[tokio::test(start_paused = true)]
async fn tenants_recovery_knows_which_classes_exist() {
    let env = TestEnv::protected().await;
    env.delete("deployments/wiki");
    env.delete("persistentvolumeclaims/data");
    let mut class = env.get("storageclasses/standard");
    let metadata = json!({ "annotations": class["metadata"]["annotations"].take() });
    env.put(
        "storageclasses/new",
        json!({ "metadata": metadata, "provisioner": "example.com/disk" }),
    );
    env.settle().await;
    env.delete("storageclasses/standard");
    become_tenant(&env).await;

    let output = env.ok("restore --all --yes").await;
    output.assert_has("The StorageClass changes from standard to new");
}
