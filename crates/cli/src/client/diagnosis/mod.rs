//! Finds problems in a cluster or in manifests, each with the commands that address it.

pub mod checks;
mod fixes;
pub mod manifests;
mod recreated;
mod restore_tests;
pub mod stale;
mod superseded;

use serde::Serialize;

/// How urgent a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Severity {
    /// Broken, or waiting for a user.
    Error,
    /// A risk that may be intended.
    Warning,
}

#[derive(Debug, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// The object as kubectl arguments, or a file name.
    pub object: String,
    /// The policy and PVC whose backups have the problem. Unlike the name of a Snapshot, it is the same for every run.
    #[serde(skip)]
    pub source: Option<String>,
    pub reason: String,
    pub message: String,
    /// Commands that fix the problem or, if the cause is outside the cluster, show its details.
    pub commands: Vec<String>,
    /// Number of other Snapshots of the same source with this problem.
    pub similar: usize,
}

impl Finding {
    fn new(severity: Severity, object: &str, reason: impl std::fmt::Display, message: &str) -> Self {
        Self {
            severity,
            object: object.to_owned(),
            source: None,
            reason: reason.to_string(),
            message: message.to_owned(),
            commands: Vec::new(),
            similar: 0,
        }
    }

    fn command(mut self, command: String) -> Self {
        self.commands.push(command);
        self
    }

    /// The namespace of the object, if it has one.
    pub fn namespace(&self) -> Option<&str> {
        self.object.rsplit_once(" -n ").map(|(_, namespace)| namespace)
    }

    /// Splits the message into its first sentence, with the period, and the rest.
    pub fn split_message(&self) -> (&str, &str) {
        let end = self.message.find(". ").map_or(self.message.len(), |at| at + 1);
        let (first, rest) = self.message.split_at(end);
        (first.trim_end(), rest.trim_start())
    }
}
