//! Tests backups and restores of CSI block volumes that hold an ext4 filesystem.

use anyhow::{Context, Result, ensure};
use holdfast_api::conditions::{self, READY};
use holdfast_api::names::PRIVILEGED_MOVERS;
use holdfast_e2e::scenario::{self, DATA_PVC, REPOSITORY, Scenario};
use holdfast_e2e::{Lab, TIMEOUT, objects, pods, restores};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{Api, ObjectMeta, Patch, PatchParams};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

const CLASS: &str = "holdfast-csi";

/// A scenario whose PVC `data` is a directory on this machine, through which images reach the pods.
struct Disks {
    scenario: Scenario,
    directory: PathBuf,
}

impl Disks {
    async fn start(name: &str) -> Result<Self> {
        let lab = Lab::for_test().await?;
        let scenario = Scenario::with_repository(&lab, name, None).await?;
        let directory = restores::directory(&lab, &scenario.namespace, DATA_PVC).await?;
        let directory = directory.context("the cluster's volumes are not on this machine")?;
        Ok(Self { scenario, directory })
    }

    fn pvc(&self, name: &str, size: &str) -> Value {
        let mut pvc = objects::pvc(&self.scenario.namespace, name);
        pvc["spec"]["storageClassName"] = json!(CLASS);
        pvc["spec"]["volumeMode"] = json!("Block");
        pvc["spec"]["resources"]["requests"]["storage"] = json!(size);
        pvc
    }

    /// Runs a script in PVC `data`, with the block volume `pvc` at `/dev/disk0`.
    async fn run(&self, pvc: &str, script: &str) -> Result<()> {
        let lab = &self.scenario.lab;
        let name = format!("script-{}", scenario::suffix());
        let script = format!("cd /volumes/{DATA_PVC} && {script}");
        let mounted = [DATA_PVC.to_owned()];
        let mut job = objects::shell_job(
            &self.scenario.namespace,
            &name,
            &lab.tools_image,
            &mounted,
            &script,
        );
        let pod = &mut job["spec"]["template"]["spec"];
        pod["securityContext"]["supplementalGroups"] = json!([6]);
        pod["containers"][0]["volumeDevices"] = json!([{ "name": "disk", "devicePath": "/dev/disk0" }]);
        let volumes = pod["volumes"].as_array_mut().context("the pod has no volumes")?;
        volumes.push(json!({ "name": "disk", "persistentVolumeClaim": { "claimName": pvc } }));
        pods::run(lab, job, TIMEOUT).await.map(drop)
    }

    /// Runs a script on this machine, in PVC `data`.
    async fn run_locally(&self, script: &str) -> Result<()> {
        let line = format!("cd '{}' && {script}", self.directory.display());
        // `cluster up --csi` installs e2fsprogs.
        let tools = Path::new("/usr/sbin");
        scenario::shell(&self.scenario.lab, &line, Some(tools))
            .await
            .map(drop)
    }

    /// Creates the block volume `disk` with the contents of a new file `image`.
    async fn create_ext4(&self) -> Result<()> {
        self.scenario.lab.create(self.pvc("disk", "32Mi")).await?;
        self.run_locally(
            "head -c 8M /dev/urandom > notes/large && truncate -s 32M image && mke2fs -q -F -t ext4 -d notes image \
             && chmod 644 image",
        )
        .await?;
        self.run("disk", "dd if=image of=/dev/disk0 bs=1M conv=fsync")
            .await
    }

    async fn assert_holds_image(&self, pvc: &str) -> Result<()> {
        self.run(pvc, &format!("dd if=/dev/disk0 of={pvc}.read bs=1M"))
            .await?;
        self.run_locally(&format!("cmp image {pvc}.read && e2fsck -fn {pvc}.read"))
            .await
    }

    /// Creates a policy for PVC `disk`.
    async fn policy(&self, name: &str, method: &str, mover: Value) -> Result<()> {
        let mut policy = objects::policy(&self.scenario.namespace, name, REPOSITORY, "disk", None);
        policy["spec"]["copyMethod"] = json!(method);
        policy["spec"]["mover"] = mover;
        self.scenario.lab.create(policy).await?;
        Ok(())
    }

    fn restore(&self, name: &str, snapshot: &str, target: Value) -> Value {
        let source = json!({ "snapshotRef": { "name": snapshot } });
        restores::restore(&self.scenario.namespace, name, source, target)
    }

    async fn assert_rejected(&self, name: &str, snapshot: &str, pvc: &str, text: &str) -> Result<()> {
        let restore = self.restore(name, snapshot, json!({ "pvcRef": { "name": pvc } }));
        self.scenario.lab.create(restore).await?;
        self.assert_unusable_target(name, text).await
    }

    async fn assert_unusable_target(&self, name: &str, text: &str) -> Result<()> {
        let status = restores::ended(&self.scenario.lab, &self.scenario.namespace, name).await?;
        let ready = conditions::get(&status.conditions, READY).context("no condition Ready")?;
        ensure!(
            ready.reason == "TargetNotUsable" && ready.message.contains(text),
            "{name}: {ready:?}"
        );
        Ok(())
    }
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn every_copy_method_and_target_gives_the_same_bytes() -> Result<()> {
    let disks = Disks::start("block").await?;
    let lab = &disks.scenario.lab;
    let ns = &disks.scenario.namespace;
    disks.create_ext4().await?;
    for (name, method) in [("snapshot", "Snapshot"), ("clone", "Clone"), ("direct", "Direct")] {
        disks.policy(name, method, Value::Null).await?;
        disks.scenario.back_up(name, name).await?;
    }

    lab.create(disks.restore("new", "snapshot", json!({ "pvc": { "name": "new" } })))
        .await?;
    restores::completed(lab, ns, "new").await?;
    disks.assert_holds_image("new").await?;

    lab.create(disks.restore("populate", "clone", json!({ "populator": {} })))
        .await?;
    let mut populated = disks.pvc("populated", "32Mi");
    populated["spec"]["dataSourceRef"] =
        restores::populated_pvc(ns, "populated", "populate")["spec"]["dataSourceRef"].take();
    lab.create(populated).await?;
    disks.assert_holds_image("populated").await?;

    disks
        .run(
            "disk",
            "dd if=/dev/urandom of=/dev/disk0 bs=1M count=30 conv=fsync",
        )
        .await?;
    let mut overwrite = disks.restore("overwrite", "direct", json!({ "pvcRef": { "name": "disk" } }));
    overwrite["spec"]["options"] = json!({ "overwriteFiles": true });
    lab.create(overwrite).await?;
    restores::completed(lab, ns, "overwrite").await?;
    disks.assert_holds_image("disk").await?;
    disks.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn unsuitable_targets_are_rejected() -> Result<()> {
    let disks = Disks::start("block-targets").await?;
    disks.scenario.back_up("files", scenario::POLICY).await?;
    disks.create_ext4().await?;
    disks.policy("disk", "Direct", Value::Null).await?;
    disks.scenario.back_up("image", "disk").await?;
    disks.scenario.lab.create(disks.pvc("small", "16Mi")).await?;
    disks
        .assert_rejected("small", "image", "small", "at least 32Mi")
        .await?;
    disks
        .assert_rejected("used", "image", "disk", "not empty")
        .await?;
    disks
        .assert_rejected("to-files", "image", DATA_PVC, "has volumeMode Filesystem")
        .await?;
    disks
        .assert_rejected("to-block", "files", "disk", "has volumeMode Block")
        .await?;
    disks.assert_holds_image("disk").await?;
    disks.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn device_that_only_root_can_open_needs_privileged_mode() -> Result<()> {
    let disks = Disks::start("block-root").await?;
    let lab = &disks.scenario.lab;
    let ns = &disks.scenario.namespace;
    let classes: Api<StorageClass> = Api::all(lab.client.clone());
    let mut class = classes.get(CLASS).await?;
    class.metadata = ObjectMeta {
        name: Some(ns.clone()),
        ..ObjectMeta::default()
    };
    let parameters = class.parameters.get_or_insert_default();
    parameters.insert("rootOnlyDevices".into(), "true".into());
    classes.create(&Default::default(), &class).await?;
    let mut pvc = disks.pvc("disk", "4Mi");
    pvc["spec"]["storageClassName"] = json!(ns);
    lab.create(pvc).await?;

    let advice = "device_ownership_from_security_context";
    disks.policy("default", "Direct", Value::Null).await?;
    let mut denied = objects::snapshot(ns, "denied", "default");
    denied["spec"]["failurePolicy"] = json!({ "backoffLimit": 0 });
    lab.create(denied).await?;
    disks
        .scenario
        .snapshot_condition("denied", READY, |ready| ready.message.contains(advice))
        .await?;

    restores::admit(lab, ns, "baseline").await?;
    let consent = json!({ "metadata": { "annotations": { PRIVILEGED_MOVERS: "true" } } });
    let namespaces: Api<Namespace> = Api::all(lab.client.clone());
    namespaces
        .patch(ns, &PatchParams::default(), &Patch::Merge(consent))
        .await?;
    let privileged = json!({ "privilegedMode": true });
    disks.policy("root", "Direct", privileged).await?;
    disks.scenario.back_up("root", "root").await?;
    let restore = |name| disks.restore(name, "root", json!({ "pvcRef": { "name": "disk" } }));
    let mut denied = restore("denied");
    denied["spec"]["mover"] = json!({ "securityContext": { "runAsUser": 1000 } });
    lab.create(denied).await?;
    disks.assert_unusable_target("denied", advice).await?;
    // The namespace allows root, so a Restore that names no user gets it.
    lab.create(restore("root")).await?;
    restores::completed(lab, ns, "root").await?;

    classes.delete(ns, &Default::default()).await?;
    disks.scenario.end().await
}
