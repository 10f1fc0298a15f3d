//! The steps of the demo that concern one application: protection, rollback and the recovery of its namespace.

use anyhow::{Context, Result, ensure};
use holdfast_api::repository::Engine;
use holdfast_e2e::scenario::remove_namespace;
use holdfast_e2e::{objects, restores};
use serde_json::{Value, json};

use super::terminal::{Terminal, during, heading, say};

/// The file that is lost and restored.
const FILE: &str = "home.md";
/// The file's contents in the backups.
const TEXT: &str = "Welcome to the wiki";

/// The Deployment `wiki` with its PVC, in a namespace that also has the PVC `backups` for the repository.
pub struct Wiki<'a> {
    pub terminal: &'a Terminal,
    pub namespace: &'a str,
}

impl Wiki<'_> {
    /// Starts the application in a new namespace, and writes its file.
    pub async fn prepare(&self) -> Result<()> {
        let (lab, ns) = (&self.terminal.lab, self.namespace);
        remove_namespace(lab, ns).await?;
        for object in [
            objects::namespace(ns, "demo"),
            objects::pvc(ns, "wiki"),
            objects::pvc(ns, "backups"),
            deployment(ns, &lab.tools_image),
        ] {
            lab.create(object).await?;
        }
        self.in_volume(&format!("echo {TEXT} > {FILE}")).await.map(drop)
    }

    pub async fn protect(&self) -> Result<()> {
        heading("1. Protect a wiki.");
        self.show(init()).await?;
        self.show("holdfast protect deployment/wiki").await
    }

    pub async fn roll_back(&self) -> Result<()> {
        heading("6. Someone overwrites the wiki's home page. Roll it back.");
        self.in_volume(&format!("echo Buy cheap watches > {FILE}"))
            .await?;
        self.show("holdfast rollback wiki --yes").await?;
        self.check_file().await
    }

    pub async fn recover(&self) -> Result<()> {
        let (lab, ns) = (&self.terminal.lab, self.namespace);
        heading("7. Someone deletes the wiki's namespace. Recover it.");
        during(
            "deleting the namespace",
            restores::move_pvc(lab, ns, ns, "backups"),
        )
        .await?;
        say("All that is left is the saved password, and the repository's volume in a new, empty namespace.");
        self.show(&format!("{} --existing", init())).await?;
        self.show("holdfast restore --all --yes --original-gone").await?;
        // The next run of the demo deletes the namespace, which must leave no volume behind.
        self.set_reclaim_policy("Delete").await?;
        lab.create(deployment(ns, &lab.tools_image)).await?;
        self.check_file().await
    }

    /// Sets whether the repository's volume outlives the namespace. Does nothing while its PVC waits for a pod.
    async fn set_reclaim_policy(&self, policy: &str) -> Result<()> {
        let volume = self.run("get pvc backups -o jsonpath={.spec.volumeName}").await?;
        if !volume.is_empty() {
            let patch = json!({ "spec": { "persistentVolumeReclaimPolicy": policy } });
            self.run(&format!("patch pv {volume} -p '{patch}'")).await?;
        }
        Ok(())
    }

    async fn check_file(&self) -> Result<()> {
        let text = self.in_volume(&format!("cat {FILE}")).await?;
        ensure!(
            text.trim() == TEXT,
            "{FILE} contains {text:?} instead of {TEXT:?}"
        );
        say(format!("{FILE} says {TEXT:?} again."));
        Ok(())
    }

    /// Waits for the application, and runs a script in its volume.
    async fn in_volume(&self, script: &str) -> Result<String> {
        self.run("rollout status deployment/wiki --timeout=5m").await?;
        let lab = &self.terminal.lab;
        if !lab.is_rootless() {
            return self
                .run(&format!("exec deployment/wiki -- sh -c '{script}'"))
                .await;
        }
        let directory = restores::directory(lab, self.namespace, "wiki").await?;
        let directory = directory.context("the wiki's volume is not on this machine")?;
        self.terminal
            .run(&format!("cd '{}' && {script}", directory.display()))
            .await
    }

    /// Runs kubectl in the namespace without printing anything.
    async fn run(&self, arguments: &str) -> Result<String> {
        self.terminal.kubectl(self.namespace, arguments).await
    }

    /// Runs kubectl in the namespace as a part of the story.
    async fn show(&self, arguments: &str) -> Result<()> {
        self.terminal.show(self.namespace, arguments).await
    }
}

fn init() -> &'static str {
    match objects::engine() {
        Engine::Kopia | Engine::Unknown => "holdfast init pvc://backups",
        Engine::Restic => "holdfast init pvc://backups --engine restic",
    }
}

/// An application that runs as its own user.
fn deployment(ns: &str, image: &str) -> Value {
    let labels = json!({ "app": "wiki" });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": { "name": "wiki", "namespace": ns },
        "spec": { "selector": { "matchLabels": labels }, "template": {
            "metadata": { "labels": labels },
            "spec": {
                "terminationGracePeriodSeconds": 1,
                "securityContext": objects::pod_security(objects::APPLICATION),
                "containers": [{
                    "name": "wiki",
                    "image": image,
                    "imagePullPolicy": "IfNotPresent",
                    "command": ["sleep", "2147483647"],
                    "workingDir": "/data",
                    "securityContext": objects::container_security(),
                    "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
                }],
                "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "wiki" } }],
            },
        } },
    })
}
