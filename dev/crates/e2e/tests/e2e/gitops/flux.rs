//! Runs Flux's kustomize-controller for one namespace. A directory stands for the Git repository, and a loopback
//! server for source-controller.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use holdfast_e2e::eventually;
use holdfast_e2e::scenario::{Scenario, suffix};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

const SOURCE_GROUP: &str = "source.toolkit.fluxcd.io";
/// The kinds that the controller watches, with their plurals.
const SOURCES: [(&str, &str); 4] = [
    ("GitRepository", "gitrepositories"),
    ("OCIRepository", "ocirepositories"),
    ("Bucket", "buckets"),
    ("ExternalArtifact", "externalartifacts"),
];

/// A running controller with the Kustomization `apps`, which prunes and checks the health of every object.
pub struct Flux {
    pub scenario: Scenario,
    directory: tempfile::TempDir,
    artifact_url: String,
    _controller: Child,
}

impl Flux {
    pub async fn start(scenario: &Scenario) -> Result<Self> {
        install_crds(scenario).await?;
        let directory = tempfile::tempdir()?;
        std::fs::create_dir(directory.path().join("git"))?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let artifact_url = format!("http://{}/git.tar.gz", listener.local_addr()?);
        tokio::spawn(serve(listener, directory.path().join("git.tar.gz")));
        let controller = Command::new("kustomize-controller")
            .args([
                "--watch-all-namespaces=false",
                "--metrics-addr=0",
                "--health-addr=0",
                "--log-level=error",
            ])
            .env("KUBECONFIG", &scenario.lab.kubeconfig)
            .env("RUNTIME_NAMESPACE", &scenario.namespace)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("cannot start kustomize-controller")?;
        create_kustomization(scenario).await?;
        Ok(Self {
            scenario: scenario.clone(),
            directory,
            artifact_url,
            _controller: controller,
        })
    }

    /// The path of a file in the repository.
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join("git").join(name)
    }

    /// Publishes the files as a new revision, which makes Flux apply them, and returns the revision.
    pub async fn push(&self) -> Result<String> {
        let script = format!(
            "cd '{}' && tar -czf new.tar.gz -C git . && mv new.tar.gz git.tar.gz && sha256sum git.tar.gz",
            self.directory.path().display()
        );
        let output = self.scenario.shell(&script).await?;
        let digest = output.split(' ').next().unwrap_or_default();
        let revision = suffix();
        let patch = json!({ "status": { "artifact": {
            "url": self.artifact_url, "path": "git.tar.gz", "revision": revision, "digest": format!("sha256:{digest}"),
        } } });
        self.scenario
            .kubectl(&format!("patch gitrepository/apps --type=merge -p '{patch}'"))
            .await?;
        Ok(revision)
    }

    /// Pushes, and waits until Flux has applied the revision and finds every object healthy.
    pub async fn sync(&self) -> Result<()> {
        let revision = self.push().await?;
        eventually("Flux to report a healthy revision", || async {
            let status = self.status().await?;
            ensure!(
                status["lastAppliedRevision"] == revision,
                "{}",
                status["conditions"]
            );
            Ok(())
        })
        .await
    }

    /// The Kustomization's status.
    pub async fn status(&self) -> Result<Value> {
        let text = self
            .scenario
            .kubectl("get kustomization/apps -o jsonpath={.status}")
            .await?;
        Ok(serde_json::from_str(&text)?)
    }
}

async fn install_crds(scenario: &Scenario) -> Result<()> {
    let binary = scenario.shell("command -v kustomize-controller").await?;
    let crds = Path::new(binary.trim())
        .canonicalize()?
        .with_file_name("crds.yaml");
    let mut files = vec![crds];
    let directory = tempfile::tempdir()?;
    for (kind, plural) in SOURCES {
        let schema =
            json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
        let crd = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.{SOURCE_GROUP}") },
            "spec": {
                "group": SOURCE_GROUP, "scope": "Namespaced", "names": { "kind": kind, "plural": plural },
                "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
            },
        });
        let file = directory.path().join(plural);
        std::fs::write(&file, crd.to_string())?;
        files.push(file);
    }
    let files: String = files
        .iter()
        .map(|file| format!(" -f '{}'", file.display()))
        .collect();
    scenario.kubectl(&format!("apply --server-side{files}")).await?;
    scenario
        .kubectl(&format!("wait --for=condition=Established{files}"))
        .await
        .map(drop)
}

/// Flux acts as a ServiceAccount that has every standard verb, but not `acknowledge`.
async fn create_kustomization(scenario: &Scenario) -> Result<()> {
    let ns = &scenario.namespace;
    let metadata = json!({ "name": "apps", "namespace": ns });
    let verbs = ["get", "list", "watch", "create", "update", "patch", "delete"];
    for object in [
        json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata }),
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "Role", "metadata": metadata,
            "rules": [{ "apiGroups": ["*"], "resources": ["*"], "verbs": verbs }],
        }),
        json!({ "apiVersion": format!("{SOURCE_GROUP}/v1"), "kind": "GitRepository", "metadata": metadata }),
        json!({
            "apiVersion": "kustomize.toolkit.fluxcd.io/v1", "kind": "Kustomization", "metadata": metadata,
            "spec": {
                "sourceRef": { "kind": "GitRepository", "name": "apps" }, "serviceAccountName": "apps",
                "interval": "1h", "retryInterval": "10s", "timeout": "1m", "prune": true, "wait": true,
                "deletionPolicy": "Orphan",
            },
        }),
    ] {
        scenario.lab.create(object).await?;
    }
    scenario
        .kubectl(&format!(
            "create rolebinding apps --role=apps --serviceaccount={ns}:apps"
        ))
        .await
        .map(drop)
}

/// Answers every request with the file.
async fn serve(listener: TcpListener, file: PathBuf) -> Result<()> {
    loop {
        let (mut stream, _) = listener.accept().await?;
        let mut lines = BufReader::new(&mut stream).lines();
        while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
        stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await?;
        stream.write_all(&std::fs::read(&file)?).await?;
    }
}
