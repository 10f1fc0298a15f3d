//! A local cluster that exists for one drill, and the kubectl and Helm commands to operate it.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};
use holdfast_api::names;
use holdfast_e2e::objects;
use serde_json::{Value, json};

use super::{Context, eventually, items, text};
use crate::cluster::{self, ClusterGuard, Running};
use crate::progress::print_line;
use crate::{deploy, sh};

/// The backup resources that users write.
pub const KINDS: &str = "kopiasched,kopiarestore,kopiarepl,kopiasp,kopiarepo,kopiacrepo";

/// The chart value without a recycle bin, because drills check that deleted data leaves the repository.
pub const NO_BIN: &str = "deletions.recoveryWindow=0";

/// A running cluster. Dropping it saves its objects and the operator's log, and destroys it with all volumes.
pub struct Site<'a> {
    pub running: Running,
    context: &'a Context,
    _guard: Option<ClusterGuard<'a>>,
}

impl<'a> Site<'a> {
    /// Starts an empty cluster that has a CSI driver and Holdfast's images.
    pub fn start(context: &'a Context, name: &'a str) -> Result<Self> {
        cluster::down(&context.workspace, name)?;
        let mut site = Self::open(context, name, &[], false)?;
        cluster::csi::enable(&mut site.running)?;
        Ok(site)
    }

    /// Starts a cluster unless it is running, and loads Holdfast's images. With `keep`, the cluster outlives the drill.
    pub fn open(
        context: &'a Context,
        name: &'a str,
        api_server_flags: &[String],
        keep: bool,
    ) -> Result<Self> {
        let workspace = &context.workspace;
        let guard = if keep {
            None
        } else {
            Some(ClusterGuard { workspace, name })
        };
        let options = cluster::Options {
            workspace: workspace.clone(),
            name: name.to_owned(),
            minor: None,
            control_plane_only: false,
            ip_family: cluster::IpFamily::V4,
            mode: cluster::Mode::Privileged,
        };
        let running = cluster::up_with(&options, api_server_flags)?;
        deploy::load(&running, &context.images)?;
        Ok(Self {
            running,
            context,
            _guard: guard,
        })
    }

    /// Installs the chart with additional Helm arguments.
    pub fn install(&self, namespace: &str, args: &[&str]) -> Result<()> {
        let Context {
            workspace, images, ..
        } = self.context;
        let mut helm = sh::cmd(cluster::helm(workspace)?, ["install", "holdfast", "--wait"]);
        helm.arg(workspace.join("charts/holdfast"))
            .args(["--create-namespace", "--namespace", namespace])
            .arg(format!("--kubeconfig={}", self.running.kubeconfig().display()))
            .arg(format!("--set=image.operator={}", images.operator.reference))
            .arg(format!("--set=image.mover={}", images.mover.reference))
            .arg("--set=replicaCount=1,quota.enabled=false,features.credentialProjection.enabled=true")
            .arg(format!("--set={NO_BIN}"))
            .args(args);
        sh::run("install the chart", &mut helm).map(drop)
    }

    /// Runs kubectl in `namespace`, unless the arguments include `-A`.
    pub fn kubectl(&self, namespace: &str, args: &[&str]) -> Result<String> {
        let scope = (!args.contains(&"-A")).then(|| format!("--namespace={namespace}"));
        sh::run("run kubectl", self.running.kubectl(scope).args(args))
    }

    /// Reads `kind/name`, or the list of a kind.
    pub fn get(&self, namespace: &str, object: &str) -> Result<Value> {
        Ok(serde_json::from_str(
            &self.kubectl(namespace, &["get", object, "-o=json"])?,
        )?)
    }

    /// Applies the objects in order.
    pub fn apply(&self, objects: &[Value]) -> Result<()> {
        self.apply_with(objects, &[])
    }

    pub fn apply_with(&self, objects: &[Value], args: &[&str]) -> Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        fs::write(
            &file,
            json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string(),
        )?;
        let mut apply = self.running.kubectl(["apply", "--server-side", "-f"]);
        sh::run("apply manifests", apply.arg(file.path()).args(args)).map(drop)
    }

    /// Runs a shell script in a pod and returns its trimmed output.
    pub fn exec(&self, namespace: &str, pod: &str, script: &str) -> Result<String> {
        Ok(self
            .kubectl(namespace, &["exec", pod, "--", "sh", "-ec", script])?
            .trim()
            .to_owned())
    }

    /// Waits until the status of `kind/name` satisfies `done`, and returns the status.
    pub fn wait(
        &self,
        namespace: &str,
        object: &str,
        state: &str,
        done: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        eventually(&format!("{object} {state}"), || {
            let status = self.get(namespace, object)?["status"].take();
            ensure!(done(&status), "the status is {status}");
            Ok(status)
        })
    }

    /// Waits for `status.phase`. Fails at once if the phase is Failed.
    pub fn wait_phase(&self, namespace: &str, object: &str, phase: &str) -> Result<Value> {
        let ended = |status: &Value| [phase, "Failed"].contains(&text(&status["phase"]));
        let status = self.wait(namespace, object, &format!("is {phase} or Failed"), ended)?;
        ensure!(status["phase"] == phase, "{object} failed: {status}");
        Ok(status)
    }

    /// Sets a request annotation to the current time, and returns that value.
    pub fn request(&self, namespace: &str, object: &str, annotation: &str) -> Result<String> {
        let now = jiff::Timestamp::now().to_string();
        self.kubectl(
            namespace,
            &["annotate", "--overwrite", object, &format!("{annotation}={now}")],
        )?;
        Ok(now)
    }

    /// Takes a manual backup and returns the Snapshot's status.
    pub fn back_up(&self, namespace: &str, name: &str, policy: &str) -> Result<Value> {
        self.apply(&[objects::snapshot(namespace, name, policy)])?;
        self.wait_phase(namespace, &format!("kopiasnap/{name}"), "Succeeded")
    }

    /// Runs quick maintenance and fails if it is left to another owner.
    pub fn maintain(&self, namespace: &str, name: &str) -> Result<()> {
        let object = format!("kopiamaint/{name}");
        self.kubectl(
            namespace,
            &["annotate", &object, &format!("{}=quick", names::RUN_MODE)],
        )?;
        let request = self.request(namespace, &object, names::RUN_REQUESTED)?;
        let status = self.wait(namespace, &object, "has run", |s| {
            s["manualRun"]["requestedAt"] == request
        })?;
        ensure!(
            status["manualRun"]["succeeded"] == true
                && text(&status["ownership"]["owner"]).ends_with(&self.id()?),
            "maintenance was not taken over: {status}"
        );
        Ok(())
    }

    /// The snapshot IDs that the Snapshots in a namespace record.
    pub fn recorded_ids(&self, namespace: &str) -> Result<BTreeSet<String>> {
        let list = self.get(namespace, "kopiasnap")?;
        let ids = items(&list["items"])
            .iter()
            .filter_map(|s| s["status"]["snapshot"]["kopiaSnapshotID"].as_str());
        Ok(ids.map(str::to_owned).collect())
    }

    /// The ID with which this cluster tags its snapshots.
    pub fn id(&self) -> Result<String> {
        self.kubectl(
            "default",
            &["get", "namespace/kube-system", "-o=jsonpath={.metadata.uid}"],
        )
    }

    fn save_state(&self) -> Result<()> {
        let mut state = self.kubectl("default", &["get", "pods,pvc,events", "-A"])?;
        // A drill that fails early has no CRDs or operator yet.
        let kinds = format!("{KINDS},kopiasnap,kopiamaint");
        state.extend(self.kubectl("default", &["get", &kinds, "-A", "-o=yaml"]));
        for namespace in [deploy::NAMESPACE, super::migration::KOPIUR_NAMESPACE] {
            state.extend(self.kubectl(namespace, &["logs", "deployment/holdfast-operator"]));
        }
        let file = self
            .context
            .workspace
            .join(format!("target/{}.log", self.running.paths.name));
        print_line(format!("saving the cluster's state to {}", file.display()));
        Ok(fs::write(file, state)?)
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.save_state() {
            print_line(format!("cannot save the cluster's state: {error:#}"));
        }
    }
}
