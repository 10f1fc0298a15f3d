//! An application that has its own user, on CSI volumes, for the tests of restores and rollbacks.

use anyhow::Result;
use holdfast_e2e::scenario::{REPOSITORY, SECRET, Scenario, shell, suffix};
use holdfast_e2e::{Lab, objects};
use serde_json::{Value, json};

/// Lists the owner and mode of every entry, and prints the files.
pub const LIST: &str =
    "find . -name lost+found -prune -o -print | sort | xargs stat -c \"%u:%g %a %n\" && cat pages/*";
pub const WRITE: &str =
    "echo more >> pages/new.md && chmod 644 pages/new.md && touch pages/x y && rm pages/x y";
pub const FILL: &str =
    "mkdir pages && echo new > pages/new.md && echo old > pages/old.md && chmod 444 pages/old.md";

pub const PRIVATE: &str = "mkdir -m 700 keys && echo secret > keys/id && chmod 600 keys/id";

/// A namespace with a repository on a CSI volume and a workload named `wiki`.
pub struct Wiki {
    pub scenario: Scenario,
    /// `Deployment` or `StatefulSet`.
    kind: &'static str,
}

impl Wiki {
    /// Creates the namespace and the repository.
    pub async fn new(name: &str, kind: &'static str) -> Result<Self> {
        let lab = Lab::for_test().await?;
        let namespace = format!("{name}-{}", suffix());
        let this = Self {
            scenario: Scenario { lab, namespace },
            kind,
        };
        let lab = &this.scenario.lab;
        let ns = &this.scenario.namespace;
        lab.create(objects::namespace(ns, "e2e")).await?;
        lab.create(this.pvc("vault")).await?;
        lab.create(objects::secret(ns, SECRET, objects::PASSWORD)).await?;
        lab.create(objects::repository(ns, REPOSITORY, "vault", SECRET, None))
            .await?;
        Ok(this)
    }

    /// A CSI PVC whose size is not the default of a restore.
    pub fn pvc(&self, name: &str) -> Value {
        let mut pvc = objects::pvc(&self.scenario.namespace, name);
        pvc["spec"]["storageClassName"] = json!(objects::csi_class());
        pvc["spec"]["resources"]["requests"]["storage"] = json!("2Gi");
        pvc
    }

    /// A policy that reads the live PVC `wiki`. A selected class may refuse a second, read-only mount.
    pub fn direct_policy(&self) -> Value {
        let mut policy = objects::policy(&self.scenario.namespace, "wiki", REPOSITORY, "wiki", None);
        if objects::selected_csi_class().is_some() {
            policy["spec"]["sources"][0]["readOnly"] = json!(false);
        }
        policy
    }

    pub async fn kubectl(&self, arguments: &str) -> Result<String> {
        let Scenario { lab, namespace } = &self.scenario;
        let line = format!("kubectl -n {namespace} {arguments}");
        shell(lab, &line, lab.kubeconfig.parent()).await
    }

    /// Creates the workload, which runs `script`. A Deployment uses the PVC `wiki`, and a StatefulSet `v0-wiki-0`.
    pub async fn deploy(&self, script: &str) -> Result<()> {
        let Scenario { lab, namespace } = &self.scenario;
        let mut job = objects::shell_job(namespace, "wiki", &lab.tools_image, &["wiki".to_owned()], script);
        let mut pod = job["spec"]["template"]["spec"].take();
        pod["restartPolicy"] = json!("Always");
        pod["terminationGracePeriodSeconds"] = json!(1);
        pod["containers"][0]["workingDir"] = json!("/volumes/wiki");
        let labels = json!({ "app": "wiki" });
        let mut spec = json!({
            "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": pod },
        });
        if self.kind == "StatefulSet" {
            spec["template"]["spec"]["volumes"] = json!([]);
            spec["volumeClaimTemplates"] =
                json!([{ "metadata": { "name": "v0" }, "spec": self.pvc("v0")["spec"] }]);
        }
        lab.create(
            json!({ "apiVersion": "apps/v1", "kind": self.kind, "metadata": job["metadata"], "spec": spec }),
        )
        .await?;
        Ok(())
    }

    /// Runs a script in the volume's root as the application, once that is running.
    pub async fn exec(&self, script: &str) -> Result<String> {
        let name = format!("{}/wiki", self.kind.to_lowercase());
        self.kubectl(&format!("rollout status {name} --timeout=5m"))
            .await?;
        self.kubectl(&format!("exec {name} -- sh -c '{script}'")).await
    }
}
