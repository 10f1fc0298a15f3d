//! Runs the demo's commands as a user would, and shows progress while the demo waits.

use std::future::Future;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use holdfast_e2e::Lab;
use holdfast_e2e::scenario::shell;

use crate::progress::ProgressStep;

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

    /// Runs a command and returns it with its output, indented for printing.
    pub async fn show(&self, command: &str) -> Result<String> {
        let output = self.run(&format!("{command} 2>&1")).await?;
        let mut lines = vec![format!("   $ {command}")];
        lines.extend(output.trim_end().lines().map(|line| format!("     {line}")));
        Ok(lines.join("\n"))
    }
}

/// The current progress step, if any.
#[derive(Clone, Default)]
pub struct Progress(Arc<Mutex<Option<ProgressStep>>>);

impl Progress {
    /// Sets the current step's status text.
    pub fn note(&self, note: &str) {
        if let Some(step) = self.lock().as_ref() {
            step.note(note);
        }
    }

    /// Shows `name` as progress while awaiting `work`.
    pub async fn during<T>(&self, name: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        let step = ProgressStep::start(format!("   {name}"));
        drop(self.lock().replace(step));
        let outcome = work.await;
        drop(self.lock().take());
        outcome
    }

    fn lock(&self) -> MutexGuard<'_, Option<ProgressStep>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
