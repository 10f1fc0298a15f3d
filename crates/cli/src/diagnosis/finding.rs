//! A problem that `doctor` reports, and the commands that address it.

use std::fmt::{self, Display};

use holdfast_api::conditions;
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use serde::Serialize;
use serde_with::{DisplayFromStr, SerializeDisplay, serde_as};

use crate::client::object_name::ObjectName;

/// How urgent a finding is. Errors sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Severity {
    /// Broken, or waiting for a user.
    Error,
    /// A risk that may be intended.
    Warning,
}

/// The name under which a problem is reported.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, SerializeDisplay)]
pub enum FindingReason {
    Known(Reason),
    /// The type of a condition that names its problem, such as `MassDeletionHeld`.
    Condition(&'static str),
    /// A reason that another version of the operator wrote.
    Unknown(String),
}

impl FindingReason {
    /// Reads a reason from an object's status.
    pub fn parse(name: &str) -> Self {
        Reason::parse(name).map_or_else(|| Self::Unknown(name.to_owned()), Self::Known)
    }

    /// The entry in the table of reasons, if there is one.
    pub fn known(&self) -> Option<Reason> {
        match self {
            Self::Known(reason) => Some(*reason),
            Self::Condition(_) | Self::Unknown(_) => None,
        }
    }

    /// Whether this is the given reason or condition type.
    pub fn is(&self, other: impl Into<Self>) -> bool {
        *self == other.into()
    }
}

impl From<Reason> for FindingReason {
    fn from(reason: Reason) -> Self {
        Self::Known(reason)
    }
}

impl From<&conditions::Type> for FindingReason {
    fn from(kind: &conditions::Type) -> Self {
        // Some types, such as `ExpiryHeld`, are also reasons. Each name has one representation.
        Reason::parse(kind.name).map_or(Self::Condition(kind.name), Self::Known)
    }
}

impl Display for FindingReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Known(reason) => reason.as_str(),
            Self::Condition(name) => name,
            Self::Unknown(name) => name,
        })
    }
}

/// The objects whose backups a finding concerns. They need not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Related {
    pub policy: Option<ObjectName>,
    pub pvc: Option<ObjectName>,
    pub repository: Option<ObjectName>,
}

/// Text for people, which can quote a tenant. No decision depends on it (`docs/design/plugin.md#messages`).
#[derive(Debug, Default, SerializeDisplay)]
pub struct Message {
    /// What is wrong. A brief view shows only this.
    pub summary: String,
    /// Further sentences, or none.
    pub details: Vec<String>,
}

impl Message {
    pub fn new(summary: impl Into<String>, details: &[&str]) -> Self {
        Self {
            summary: summary.into(),
            details: details.iter().map(ToString::to_string).collect(),
        }
    }
}

impl Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)?;
        self.details.iter().try_for_each(|detail| write!(f, " {detail}"))
    }
}

/// One problem. `-o json` prints it as it is.
#[serde_as]
#[derive(Debug, Serialize)]
pub struct Finding {
    pub severity: Severity,
    pub object: ObjectName,
    #[serde(skip)]
    pub related: Related,
    pub reason: FindingReason,
    /// The most specific reason that is known, such as the class of a failed Job.
    #[serde_as(as = "Option<DisplayFromStr>")]
    pub cause: Option<Reason>,
    pub message: Message,
    /// Commands that fix the problem or, if the cause is outside the cluster, show its details.
    pub commands: Vec<Step>,
    /// Number of other objects that the finding stands for, such as Snapshots of the same PVC.
    pub similar: usize,
    /// The findings that this one explains; see [`super::causes`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub affected: Vec<Finding>,
}

impl Finding {
    /// A finding without commands, whose cause is its reason.
    pub fn new(
        severity: Severity,
        object: &ObjectName,
        reason: impl Into<FindingReason>,
        summary: &str,
    ) -> Self {
        let reason = reason.into();
        Self {
            severity,
            object: object.clone(),
            related: Related::default(),
            cause: reason.known(),
            reason,
            message: Message::new(summary, &[]),
            commands: Vec::new(),
            similar: 0,
            affected: Vec::new(),
        }
    }

    /// Adds sentences to the details of the message.
    pub(super) fn explain(mut self, sentences: impl IntoIterator<Item: Display>) -> Self {
        let sentences = sentences.into_iter().map(|sentence| sentence.to_string());
        self.message
            .details
            .extend(sentences.filter(|sentence| !sentence.is_empty()));
        self
    }

    /// Adds commands. Those that delete data come last, whichever check adds them.
    pub(super) fn with(mut self, steps: impl IntoIterator<Item = Step>) -> Self {
        self.commands.extend(steps);
        self.commands
            .sort_by_key(|step| step.risk == Some(Risk::DeletesData));
        self
    }

    /// The namespace of the object, if it has one.
    pub fn namespace(&self) -> Option<&str> {
        self.object.namespace.as_deref()
    }

    /// This finding, and those that it explains.
    pub fn with_affected(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.affected)
    }
}

/// What a user must know before running a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Risk {
    /// The command deletes data, or approves its deletion.
    DeletesData,
    /// The command gives a namespace, a Job or the operator access that it does not have.
    WidensAccess,
}

/// One command of a remedy. It is displayed as a line for a shell: `LINE  # RISK: NOTE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Step {
    pub line: String,
    /// What the command does, or when to run it. Can be empty.
    pub note: String,
    pub risk: Option<Risk>,
}

impl Step {
    /// A command that neither deletes data nor widens access.
    pub fn new(line: impl Into<String>, note: &str) -> Self {
        Self {
            line: line.into(),
            note: note.to_owned(),
            risk: None,
        }
    }

    /// Marks the command with [`Risk::DeletesData`].
    pub fn deletes_data(self) -> Self {
        Self {
            risk: Some(Risk::DeletesData),
            ..self
        }
    }

    /// Marks the command with [`Risk::WidensAccess`].
    pub fn widens_access(self) -> Self {
        Self {
            risk: Some(Risk::WidensAccess),
            ..self
        }
    }
}

impl From<Command> for Step {
    fn from(command: Command) -> Self {
        Self::new(command, "")
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { line, note, risk } = self;
        match risk {
            Some(Risk::DeletesData) => write!(f, "{line}  # DELETES DATA: {note}"),
            Some(Risk::WidensAccess) => write!(f, "{line}  # WIDENS ACCESS: {note}"),
            None if note.is_empty() => f.write_str(line),
            None => write!(f, "{line}  # {note}"),
        }
    }
}
