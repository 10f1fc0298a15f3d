//! Runs the demo's commands as a user would, and shows progress while the demo waits.
//!
//! The story goes to standard output. The set-up and all progress go to standard error, which a recording leaves out.

use std::future::Future;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use console::style;
use holdfast_e2e::Lab;
use holdfast_e2e::scenario::shell;

use crate::progress::{ProgressStep, print_detail};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);

/// A shell with the cluster's kubeconfig, kubectl and the plugin.
pub struct Terminal {
    pub lab: Lab,
    /// Directories that precede `PATH`, separated by colons.
    pub path: PathBuf,
}

impl Terminal {
    /// Runs a command and returns its standard output. Fails if the command does.
    pub async fn run(&self, command: &str) -> Result<String> {
        shell(&self.lab, command, Some(&self.path)).await
    }

    /// Runs kubectl in `namespace` without printing anything, and returns its standard output.
    pub async fn kubectl(&self, namespace: &str, arguments: &str) -> Result<String> {
        self.run(&format!("kubectl -n {namespace} {arguments}")).await
    }

    /// Prints a kubectl command, and runs it on the demo's own terminal. Fails if the command does, or after ten minutes.
    pub async fn show(&self, namespace: &str, arguments: &str) -> Result<()> {
        let command = format!("kubectl {arguments} -n {namespace}");
        println!("\n{} {}", style("$").green(), style(&command).green().bold());

        // At a terminal, progress erases itself. Elsewhere its lines would bury the story, so they go to the log.
        let progress = if std::io::stderr().is_terminal() {
            Stdio::inherit()
        } else {
            Stdio::piped()
        };
        let path = std::env::var("PATH").unwrap_or_default();
        let child = tokio::process::Command::new("sh")
            .args(["-c", &command])
            .env("KUBECONFIG", &self.lab.kubeconfig)
            .env("PATH", format!("{}:{path}", self.path.display()))
            .stdin(Stdio::null())
            .stderr(progress)
            .spawn()
            .context("cannot start sh")?;

        let finished = tokio::time::timeout(COMMAND_TIMEOUT, child.wait_with_output()).await;
        let output = finished.with_context(|| format!("`{command}` timed out"))??;
        let details = String::from_utf8_lossy(&output.stderr);
        print_detail(format!("$ {command}\n{details}"));
        ensure!(
            output.status.success(),
            "`{command}` ended with {}\n{details}",
            output.status
        );
        Ok(())
    }
}

/// Prints the numbered heading of a step.
pub fn heading(text: &str) {
    println!("\n{}", style(text).yellow().bold());
}

/// Prints a sentence of the story.
pub fn say(text: impl AsRef<str>) {
    println!("{}", style(text.as_ref()).cyan());
}

/// Shows `name` next to a spinner while awaiting `work`.
pub async fn during<T>(name: &str, work: impl Future<Output = T>) -> T {
    let _step = ProgressStep::start(name);
    work.await
}
