//! Scenarios on a local cluster with two nodes, which the stage `two-nodes` runs.
//!
//! The second node has a taint that only the applications tolerate. A mover therefore runs on the wrong node unless the
//! operator places it.

mod placement;
mod serial;
mod storage;

use anyhow::{Context as _, Result, ensure};
use holdfast_e2e::scenario::{self, REPOSITORY, SECRET, Scenario};
use holdfast_e2e::{Lab, eventually, objects, pods, restores, testkit};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::ListParams;
use serde_json::{Value, json};
use storage::Storage;

const FIRST: &str = "holdfast";
const SECOND: &str = "holdfast-2";
/// The StorageClass of volumes that either node can mount.
const NETWORK: &str = "holdfast-csi";
/// The StorageClass of node-local volumes.
const LOCAL: &str = "holdfast-csi-local";
/// The name of the application's Deployment and PVC.
const APP: &str = "app";
/// The variable with the command that powers the second node `off` or `on`.
const POWER: &str = "HOLDFAST_E2E_POWER";
const CHECKSUM: &str = "sha256sum blob";

async fn kubectl(lab: &Lab, args: &str) -> Result<String> {
    scenario::shell(lab, &format!("kubectl {args}"), lab.kubeconfig.parent()).await
}

fn prefer_second_node() -> Value {
    let second = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [SECOND] });
    let term = json!({ "weight": 100, "preference": { "matchExpressions": [second] } });
    json!({ "nodeAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": [term] } })
}

/// An application that runs on the second node with a ReadWriteOnce PVC, and an S3 repository of its own.
struct App {
    s: Scenario,
    storage: Storage,
    /// The output of [`CHECKSUM`] for the original data.
    checksum: String,
}

impl App {
    async fn start(lab: &Lab, name: &str, class: &str) -> Result<Self> {
        let ns = &format!("{name}-{}", scenario::suffix());
        lab.create(objects::namespace(ns, "e2e")).await?;
        let mut this = Self {
            s: Scenario {
                lab: lab.clone(),
                namespace: ns.clone(),
            },
            storage: Storage::start(lab, ns).await?,
            checksum: String::new(),
        };
        this.deploy(objects::pvc(ns, APP), class).await?;
        let mut secret = objects::secret(ns, SECRET, objects::PASSWORD);
        secret["stringData"]["AWS_ACCESS_KEY_ID"] = json!(testkit::KEYS.0);
        secret["stringData"]["AWS_SECRET_ACCESS_KEY"] = json!(testkit::KEYS.1);
        lab.create(secret).await?;
        let endpoint = format!("s3.{ns}.svc:80");
        let mut repository = objects::repository_in_bucket(ns, REPOSITORY, &endpoint, "app/", SECRET);
        // A Job that never finishes then blocks the next backup.
        repository["spec"]["concurrency"] = json!({ "maxConcurrentJobs": 1 });
        lab.create(repository).await?;
        let write = format!("head -c 4000000 /dev/urandom > blob && chmod 644 blob && {CHECKSUM}");
        this.checksum = this.exec(APP, SECOND, &write).await?;
        this.s.repository_ready().await?;
        Ok(this)
    }

    /// Creates the PVC, and a Deployment of the same name that uses it and prefers the second node.
    async fn deploy(&self, mut pvc: Value, class: &str) -> Result<()> {
        let lab = &self.s.lab;
        let ns = &self.s.namespace;
        let name = pvc["metadata"]["name"].as_str().context("a name")?.to_owned();
        pvc["spec"]["storageClassName"] = json!(class);
        lab.create(pvc).await?;
        let mut job = objects::shell_job(
            ns,
            &name,
            &lab.tools_image,
            std::slice::from_ref(&name),
            "sleep 3600",
        );
        let mut pod = job["spec"]["template"]["spec"].take();
        pod["restartPolicy"] = json!("Always");
        pod["terminationGracePeriodSeconds"] = json!(1);
        pod["containers"][0]["workingDir"] = json!(format!("/volumes/{name}"));
        // Movers copy the tolerations, so they too are evicted from a lost node sooner than after five minutes.
        pod["tolerations"] = json!([
            { "key": "dedicated", "operator": "Exists" },
            { "key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1 },
        ]);
        pod["affinity"] = prefer_second_node();
        let labels = json!({ "app": name });
        lab.create(json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": job["metadata"],
            "spec": {
                "selector": { "matchLabels": labels }, "strategy": { "type": "Recreate" },
                "template": { "metadata": { "labels": labels }, "spec": pod },
            },
        }))
        .await?;
        Ok(())
    }

    /// Waits until the Deployment runs on `node`, and returns the output of `script` in its volume.
    async fn exec(&self, deployment: &str, node: &str, script: &str) -> Result<String> {
        let lab = &self.s.lab;
        let ns = &self.s.namespace;
        let running = ListParams::default()
            .labels(&format!("app={deployment}"))
            .fields(&format!("spec.nodeName={node},status.phase=Running"));
        let pod = eventually(&format!("{ns}/{deployment} to run on {node}"), || async {
            let pods = lab.api::<Pod>(ns).list(&running).await?;
            Ok(pods.items.first().context("no such pod")?.name_any())
        })
        .await?;
        kubectl(lab, &format!("exec -n {ns} {pod} -- sh -c '{script}'")).await
    }

    /// Creates a policy for the application's PVC, named after the copy method in lower case.
    async fn policy(&self, method: &str, mover: Value) -> Result<String> {
        let name = method.to_lowercase();
        let mut policy = objects::policy(&self.s.namespace, &name, REPOSITORY, APP, None);
        (policy["spec"]["copyMethod"], policy["spec"]["mover"]) = (json!(method), mover);
        self.s.lab.create(policy).await?;
        Ok(name)
    }

    /// A Restore that is named after the Snapshot.
    fn restore(&self, snapshot: &str, target: Value) -> Value {
        let source = json!({ "snapshotRef": { "name": snapshot } });
        restores::restore(&self.s.namespace, snapshot, source, target)
    }

    /// Waits until the Snapshot succeeds, and checks that it restores the original data to a new PVC.
    async fn verify(&self, snapshot: &str) -> Result<()> {
        let lab = &self.s.lab;
        let ns = &self.s.namespace;
        self.s.succeeded(snapshot).await?;
        lab.create(self.restore(snapshot, json!({ "pvc": { "name": snapshot } })))
            .await?;
        restores::completed(lab, ns, snapshot).await?;
        let restored = pods::run_on_pvc(lab, ns, snapshot, CHECKSUM).await?;
        ensure!(restored == self.checksum, "{ns}/{snapshot} restored {restored}");
        Ok(())
    }

    /// Waits until the Restore completes, starts the Deployment, and checks that it reads the original data on `node`.
    async fn verify_restore(&self, restore: &str, deployment: &str, node: &str) -> Result<()> {
        let ns = &self.s.namespace;
        restores::completed(&self.s.lab, ns, restore).await?;
        kubectl(
            &self.s.lab,
            &format!("scale -n {ns} deployment/{deployment} --replicas=1"),
        )
        .await?;
        let restored = self.exec(deployment, node, CHECKSUM).await?;
        ensure!(restored == self.checksum, "{ns}/{deployment} reads {restored}");
        Ok(())
    }

    async fn end(self) -> Result<()> {
        self.s.end().await
    }
}
