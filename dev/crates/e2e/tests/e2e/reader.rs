//! Runs the shell commands of a page in `docs/` as its reader would, with the example names replaced.

use anyhow::{Context as _, Result};
use holdfast_e2e::scenario::shell;
use holdfast_e2e::{Scenario, testkit};
use holdfast_pages::{Page, checkout};
use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

/// A user with kubectl, the plugin, the chart, the test bucket's keys and an empty home directory.
pub struct Reader {
    pub scenario: Scenario,
    home: TempDir,
    replacements: Vec<(String, String)>,
    port_forwards: Vec<Child>,
}

/// Reads `docs/{name}.md`.
pub fn page(name: &str) -> Result<Page> {
    Page::read(&format!("docs/{name}.md"))
}

/// The commands between `heading` and the next heading of a [`page`].
pub fn commands(name: &str, heading: &str) -> Result<String> {
    page(name)?.script(heading)
}

impl Reader {
    /// In this reader's commands, the namespace `shop` is the scenario's and `my-bucket` is the test bucket.
    pub fn new(scenario: Scenario) -> Result<Self> {
        let home = tempfile::tempdir()?;
        std::os::unix::fs::symlink(checkout()?.join("charts"), home.path().join("charts"))?;
        let replacements = vec![
            ("-n shop".into(), format!("-n {}", scenario.namespace)),
            ("my-bucket".into(), testkit::BUCKET.into()),
        ];
        Ok(Self {
            scenario,
            home,
            replacements,
            port_forwards: Vec::new(),
        })
    }

    /// Replaces `example` in all later commands.
    pub fn replace(&mut self, example: &str, actual: &str) {
        self.replacements.push((example.into(), actual.into()));
    }

    /// Runs the [`commands`] under a heading.
    pub async fn follow(&self, page: &str, heading: &str) -> Result<String> {
        self.run(&commands(page, heading)?).await
    }

    /// Returns the script's stdout and stderr. Fails at the first failed command, or after twenty minutes.
    pub async fn run(&self, script: &str) -> Result<String> {
        let mut script = script.to_owned();
        for (example, actual) in &self.replacements {
            script = script.replace(example, actual);
        }
        let complete = format!("exec 2>&1; {}\n{script}", self.prelude());
        let plugin = crate::cli::plugin()?;
        let run = shell(&self.scenario.lab, &complete, plugin.parent());
        let finished = tokio::time::timeout(Duration::from_secs(1200), run).await;
        let output = finished.with_context(|| format!("timed out: {script}"))??;
        println!("{script}\n---\n{output}");
        Ok(output)
    }

    /// Forwards a loopback port to a Service until the reader is dropped, and returns its `host:port`.
    pub async fn forward(&mut self, namespace: &str, service: &str, port: u16) -> Result<String> {
        let script = format!(
            "{}\nexec kubectl port-forward -n {namespace} service/{service} :{port}",
            self.prelude()
        );
        let mut child = Command::new("sh")
            .args(["-c", &script])
            .env("KUBECONFIG", &self.scenario.lab.kubeconfig)
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().context("no stdout")?)
            .read_line(&mut line)
            .await?;
        self.port_forwards.push(child);
        // The line is `Forwarding from 127.0.0.1:PORT -> PORT`.
        Ok(line
            .split(' ')
            .nth(2)
            .context("kubectl port-forward failed")?
            .to_owned())
    }

    /// Saves the Helm values for [`Self::reinstall`].
    pub async fn save_values(&self) -> Result<()> {
        self.run("helm get values holdfast -n holdfast-system -o yaml > values.yaml")
            .await
            .map(drop)
    }

    /// Returns the installation to the saved values.
    pub async fn reinstall(&self) -> Result<()> {
        self.run("helm upgrade --install holdfast charts/holdfast -n holdfast-system -f values.yaml --wait")
            .await?;
        holdfast_e2e::kill::rolled_out(&self.scenario.lab).await
    }

    fn prelude(&self) -> String {
        format!(
            "set -e; unset XDG_CONFIG_HOME XDG_CACHE_HOME
            export HOME='{}' AWS_ACCESS_KEY_ID={} AWS_SECRET_ACCESS_KEY={} KOPIA_CHECK_FOR_UPDATES=false
            PATH=$(dirname \"$KUBECONFIG\"):$PATH; cd
            kopia() {{ command \"${{KOPIA_BIN:-kopia}}\" \"$@\"; }}",
            self.home.path().display(),
            testkit::KEYS.0,
            testkit::KEYS.1
        )
    }
}
