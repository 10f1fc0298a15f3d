//! Accounts for every PVC of a recovery, and derives the command's last lines and its exit code.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use anyhow::Result;
use holdfast_core::units;

use super::describe::Layout;
use crate::client::failure::{Code, failure};

/// What was left out.
#[derive(Clone, Copy)]
pub enum Subject<'a> {
    Pvc {
        namespace: &'a str,
        name: &'a str,
    },
    /// A namespace, and the number of its PVCs that are affected.
    Namespace {
        name: &'a str,
        pvcs: usize,
    },
    /// A repository, and the number of its PVCs that are known to be affected.
    Repository {
        name: &'a str,
        pvcs: usize,
    },
}

impl Subject<'_> {
    fn kind(self) -> &'static str {
        match self {
            Self::Pvc { .. } => "PVC",
            Self::Namespace { .. } => "Namespace",
            Self::Repository { .. } => "Repository",
        }
    }

    fn name(self) -> Name {
        match self {
            Self::Pvc { namespace, name } => Name {
                namespace: Some(namespace.to_owned()),
                name: name.to_owned(),
            },
            Self::Namespace { name, .. } | Self::Repository { name, .. } => Name {
                namespace: None,
                name: name.to_owned(),
            },
        }
    }

    fn pvcs(self) -> usize {
        match self {
            Self::Pvc { .. } => 1,
            Self::Namespace { pvcs, .. } | Self::Repository { pvcs, .. } => pvcs,
        }
    }
}

/// Why a subject was left out.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Failure,
    UserChoice,
}

/// The subjects of one kind that were left out for the same reason.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    /// First, so that failures are listed before what the user chose.
    cause: Cause,
    kind: &'static str,
    reason: String,
}

impl Group {
    fn describe(&self, names: &[Name], layout: Layout) -> String {
        let titles = names.iter().map(|Name { namespace, name }| match namespace {
            Some(namespace) => layout.title(namespace, name),
            None => name.clone(),
        });
        let note = match self.cause {
            Cause::Failure => "",
            Cause::UserChoice => " (left out on purpose)",
        };
        format!("{} {}{note}: {}\n", self.kind, layout.names(titles), self.reason)
    }
}

/// The name of a subject. Only a PVC has a namespace.
struct Name {
    namespace: Option<String>,
    name: String,
}

/// The results so far. The recoveries of all namespaces share it.
#[derive(Default)]
pub struct Tally {
    pub restored: Cell<usize>,
    /// The PVCs whose Restores the user chose not to wait for.
    pub started: Cell<usize>,
    pub present: Cell<usize>,
    left_out: Cell<usize>,
    groups: RefCell<BTreeMap<Group, Vec<Name>>>,
}

impl Tally {
    /// Records something that the user chose to leave out.
    pub fn skip(&self, subject: Subject<'_>, reason: impl Into<String>) {
        self.add(subject, reason.into(), Cause::UserChoice);
    }

    /// Records something that makes the recovery incomplete. `reason` includes the remedy.
    pub fn fail(&self, subject: Subject<'_>, reason: impl Into<String>) {
        self.add(subject, reason.into(), Cause::Failure);
    }

    fn add(&self, subject: Subject<'_>, reason: String, cause: Cause) {
        self.left_out.update(|count| count + subject.pvcs());

        let group = Group {
            cause,
            kind: subject.kind(),
            reason,
        };
        self.groups
            .borrow_mut()
            .entry(group)
            .or_default()
            .push(subject.name());
    }

    /// The number of PVCs that were restored, started or left out.
    pub fn handled(&self) -> usize {
        self.restored.get() + self.started.get() + self.left_out.get()
    }

    /// The reasons, followed by the count.
    pub fn summary(&self, layout: Layout) -> String {
        let groups = self.groups.borrow();
        let reasons = groups.iter().map(|(group, names)| group.describe(names, layout));
        let started = match self.started.get() {
            0 => String::new(),
            count => format!(" {count} being restored,"),
        };

        format!(
            "\n{}{}: {} restored,{started} {} already present, {} left out.",
            layout.paragraphs(reasons),
            units::count(self.handled() + self.present.get(), "PVC"),
            self.restored.get(),
            self.present.get(),
            self.left_out.get()
        )
    }

    /// Returns the summary, which is an error unless the user chose all that was left out.
    pub fn finish(&self, layout: Layout) -> Result<String> {
        let text = self.summary(layout);
        if self
            .groups
            .borrow()
            .keys()
            .all(|group| group.cause == Cause::UserChoice)
        {
            return Ok(text);
        }
        Err(failure(
            Code::Partial,
            format!("the recovery is incomplete. Resolve the following, and then repeat the command.{text}"),
        ))
    }
}
