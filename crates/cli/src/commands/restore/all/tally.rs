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
    /// The namespace and the name of a PVC.
    Pvc(&'a str, &'a str),
    /// A namespace, and the number of its PVCs that are affected.
    Namespace(&'a str, usize),
    /// A repository, and the number of its PVCs that are known to be affected.
    Repository(&'a str, usize),
}

/// The subjects of one kind that were left out for the same reason.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    /// First, so that failures are listed before what the user chose.
    is_chosen: bool,
    kind: &'static str,
    reason: String,
}

/// The namespace, if any, and the name of a subject.
type Name = (Option<String>, String);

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
        self.add(subject, reason.into(), true);
    }

    /// Records something that makes the recovery incomplete. `reason` includes the remedy.
    pub fn fail(&self, subject: Subject<'_>, reason: impl Into<String>) {
        self.add(subject, reason.into(), false);
    }

    fn add(&self, subject: Subject<'_>, reason: String, is_chosen: bool) {
        let (kind, namespace, name, pvcs) = match subject {
            Subject::Pvc(namespace, name) => ("PVC", Some(namespace.to_owned()), name, 1),
            Subject::Namespace(name, pvcs) => ("Namespace", None, name, pvcs),
            Subject::Repository(name, pvcs) => ("Repository", None, name, pvcs),
        };
        self.left_out.update(|count| count + pvcs);
        let group = Group {
            is_chosen,
            kind,
            reason,
        };
        self.groups
            .borrow_mut()
            .entry(group)
            .or_default()
            .push((namespace, name.to_owned()));
    }

    /// The number of PVCs that were restored, started or left out.
    pub fn handled(&self) -> usize {
        self.restored.get() + self.started.get() + self.left_out.get()
    }

    /// Returns the reasons, followed by the count. They are an error unless the user chose all that was left out.
    /// `is_declined` is set if the user's answers left nothing to do, which is an error too.
    pub fn finish(&self, layout: Layout, is_declined: bool) -> Result<String> {
        let groups = self.groups.borrow();
        let reasons = groups.iter().map(|(group, names)| {
            let Group { kind, reason, .. } = group;
            let titles = names.iter().map(|(namespace, name)| match namespace {
                Some(namespace) => layout.title(namespace, name),
                None => name.clone(),
            });
            let note = if group.is_chosen {
                " (left out on purpose)"
            } else {
                ""
            };
            format!("{kind} {}{note}: {reason}\n", layout.names(titles))
        });
        let started = match self.started.get() {
            0 => String::new(),
            count => format!(" {count} being restored,"),
        };
        let text = format!(
            "\n{}{}: {} restored,{started} {} already present, {} left out.",
            layout.paragraphs(reasons),
            units::count(self.handled() + self.present.get(), "PVC"),
            self.restored.get(),
            self.present.get(),
            self.left_out.get()
        );
        if is_declined {
            return Err(failure(
                Code::NotConfirmed,
                format!("not confirmed: nothing was restored.{text}"),
            ));
        }
        if groups.keys().all(|group| group.is_chosen) {
            return Ok(text);
        }
        Err(failure(
            Code::Partial,
            format!("the recovery is incomplete. Resolve the following, and then repeat the command.{text}"),
        ))
    }
}
