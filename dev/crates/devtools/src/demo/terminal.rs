//! Runs the demo's commands as a user would, and shows progress while the demo waits.

use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_e2e::Lab;
use holdfast_e2e::scenario::shell;

use crate::progress::{ProgressStep, print_line};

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

    /// Prints a command, runs it and prints its standard output. Fails if the command does, or after ten minutes.
    pub async fn show(&self, command: &str) -> Result<()> {
        say(format!("$ {command}"));
        // The spinner replaces the progress messages on standard error, which only a failure prints.
        let finished = during(
            "running",
            tokio::time::timeout(COMMAND_TIMEOUT, self.run(command)),
        )
        .await;
        let output = finished.with_context(|| format!("`{command}` timed out"))??;
        for line in output.lines().filter(|line| !line.is_empty()) {
            say(format!("  {line}"));
        }
        Ok(())
    }
}

/// Prints the numbered heading of a step.
pub fn heading(text: &str) {
    print_line(format!("\n{text}"));
}

/// Prints a sentence of the story.
pub fn say(text: impl AsRef<str>) {
    print_line(format!("   {}", text.as_ref()));
}

/// Shows `name` next to a spinner while awaiting `work`.
pub async fn during<T>(name: &str, work: impl Future<Output = T>) -> T {
    let _step = ProgressStep::start(format!("   {name}"));
    work.await
}
