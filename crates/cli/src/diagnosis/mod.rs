//! Finds problems in a cluster or in manifests, each with the commands that address it.

pub mod causes;
pub mod checks;
pub mod failed_backup;
mod fixes;
pub mod inventory;
pub mod losses;
pub mod manifests;
mod restore_tests;
pub mod stale;
mod superseded;

use holdfast_api::names;
use holdfast_core::reasons::Reason;
use serde::Serialize;

pub use self::fixes::{DELETES, take_over};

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
    /// The most specific reason that is known, such as the class of a failed Job.
    #[serde(skip)]
    pub cause: Option<Reason>,
    pub message: String,
    /// Commands that fix the problem or, if the cause is outside the cluster, show its details.
    pub commands: Vec<String>,
    /// Number of other Snapshots of the same source with this problem.
    pub similar: usize,
    /// The findings that this one explains; see [`causes`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub affected: Vec<Finding>,
}

impl Finding {
    pub fn new(severity: Severity, object: &str, reason: impl std::fmt::Display, message: &str) -> Self {
        let reason = reason.to_string();
        Self {
            severity,
            object: object.to_owned(),
            source: None,
            cause: Reason::parse(&reason),
            reason,
            message: message.to_owned(),
            commands: Vec::new(),
            similar: 0,
            affected: Vec::new(),
        }
    }

    fn command(mut self, command: impl Into<String>) -> Self {
        self.commands.push(command.into());
        self
    }

    /// The namespace of the object, if it has one.
    pub fn namespace(&self) -> Option<&str> {
        self.object.rsplit_once(" -n ").map(|(_, namespace)| namespace)
    }

    /// The object as `kind/name`, without its API group and namespace.
    pub fn short_name(&self) -> String {
        let object = self.object.split(' ').next().unwrap_or_default();
        object.replacen(&format!(".{}/", names::GROUP), "/", 1)
    }

    /// This finding, and those that it explains.
    pub fn with_affected(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.affected)
    }

    /// The message to show together with [`Self::commands`]. A condition's message can quote a command for the users of
    /// `kubectl describe`. If the finding has the same command, the message refers to it instead.
    pub fn message_above_commands(&self) -> String {
        let sentences = self
            .message
            .split(". ")
            .map(|sentence| match sentence.split_once(": kubectl ") {
                Some((purpose, quoted)) if self.commands.iter().any(|own| has_same_effect(own, quoted)) => {
                    format!("{purpose}: see the command below")
                }
                Some(_) | None => sentence.to_owned(),
            });
        sentences.collect::<Vec<_>>().join(". ")
    }

    /// The first sentence of the message, with its period.
    pub fn summary(&self) -> &str {
        first_sentence(&self.message).0
    }
}

/// Splits a message into its first sentence, with the period, and the rest.
pub fn first_sentence(message: &str) -> (&str, &str) {
    let end = message.find(". ").map_or(message.len(), |at| at + 1);
    let (first, rest) = message.split_at(end);
    (first.trim_end(), rest.trim_start())
}

/// Whether `command` has all the arguments in `quoted`, or sends the same patch, however it names the object.
fn has_same_effect(command: &str, quoted: &str) -> bool {
    match quoted.split_once(" -p ") {
        Some((_, patch)) => command.contains(patch),
        None => quoted
            .split(' ')
            .all(|word| command.split(' ').any(|own| own == word)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_not_shown_twice() {
        let shown = |message: &str, command: &str| {
            let finding = Finding::new(Severity::Warning, "x", "Reason", message);
            finding.command(command.to_owned()).message_above_commands()
        };
        assert_eq!(
            shown(
                r#"At risk. To keep it: kubectl patch pv v -p '{"spec":{"a":"b"}}'. Or copy it."#,
                r#"kubectl patch pv $(kubectl get pvc) --type=merge -p '{"spec":{"a":"b"}}'  # keeps it"#
            ),
            "At risk. To keep it: see the command below. Or copy it."
        );
        let allow = "To allow it: kubectl annotate namespace a b k=true";
        assert!(!shown(allow, "kubectl annotate namespace a b k=true --overwrite").contains("kubectl"));
        assert_eq!(shown(allow, "kubectl annotate namespace a k=true"), allow);
    }
}
