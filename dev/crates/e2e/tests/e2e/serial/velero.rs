//! Runs Velero's server on this machine, against the test cluster and a bucket of its own.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, Result};
use holdfast_e2e::scenario::{Scenario, remove_namespace};
use holdfast_e2e::{Lab, testkit};
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::reader::Reader;

/// The namespace that Velero uses by default. It also has the S3 server.
const NAMESPACE: &str = "velero";

/// The directory with `velero` and `plugins/velero-plugin-for-aws`.
pub fn directory() -> Option<PathBuf> {
    std::env::var_os("HOLDFAST_E2E_VELERO").map(PathBuf::from)
}

/// A running server with a default storage location.
pub struct Velero {
    /// Forwards the port of the S3 server.
    reader: Reader,
    server: Child,
    _temporary_files: TempDir,
}

impl Velero {
    pub async fn start(lab: &Lab) -> Result<Self> {
        let directory = directory().context("HOLDFAST_E2E_VELERO is not set")?;
        let program = directory.join("velero");
        let mut reader = Reader::new(Scenario {
            lab: lab.clone(),
            namespace: NAMESPACE.into(),
        })?;

        testkit::s3(lab, NAMESPACE).await?;
        let endpoint = reader.forward(NAMESPACE, "archive", testkit::PORT).await?;
        // A restore fails unless the server finds its own Deployment.
        let install = format!(
            "'{program}' install --crds-only
            kubectl create deployment velero -n {NAMESPACE} --image=velero --replicas=0
            '{program}' backup-location create default --default --provider aws --bucket my-bucket \
                --config region=us-east-1,s3ForcePathStyle=true,s3Url=http://{endpoint}",
            program = program.display()
        );
        reader.run(&install).await?;

        let temporary_files = tempfile::tempdir()?;
        let server = Command::new(program)
            .args(["server", "--log-level=warning"])
            .args(["--metrics-address=127.0.0.1:0", "--profiler-address=127.0.0.1:0"])
            .arg("--plugin-dir")
            .arg(directory.join("plugins"))
            .env("KUBECONFIG", &lab.kubeconfig)
            .env("TMPDIR", temporary_files.path())
            .env("AWS_ACCESS_KEY_ID", testkit::KEYS.0)
            .env("AWS_SECRET_ACCESS_KEY", testkit::KEYS.1)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        reader
            .run("kubectl wait backupstoragelocation/default -n velero --for=jsonpath={.status.phase}=Available --timeout=5m")
            .await?;

        Ok(Self {
            reader,
            server,
            _temporary_files: temporary_files,
        })
    }

    /// Removes Velero's objects and CRDs.
    pub async fn stop(mut self) -> Result<()> {
        // Only the server removes the finalizers of its Restores.
        self.reader
            .run("kubectl delete restores.velero.io --all -n velero --timeout=5m")
            .await?;
        self.server.kill().await?;

        self.reader.run("kubectl delete crd -l component=velero").await?;
        remove_namespace(&self.reader.scenario.lab, NAMESPACE).await
    }
}
