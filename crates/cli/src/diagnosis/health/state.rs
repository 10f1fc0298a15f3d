//! Sums up the health of a PVC in a word or two, for the tables of `status` and the console.

use holdfast_api::health::{Problem, ProblemSeverity};
use holdfast_api::listing::Listing;
use holdfast_core::health::Kind;
use holdfast_core::reasons::Reason;
use serde::Serialize;

use super::{Volume, cause, kind};
use crate::backups::catalog;
use crate::client::any_object::AnyObject;
use crate::diagnosis::Severity;
use crate::diagnosis::index::Index;

/// A PVC's health at a glance.
#[derive(Debug, Clone, Serialize)]
pub struct State {
    /// For scripts: the reason of a problem, or `Healthy`, `Pending`, `BeingListed`, `Suspended`, `Unscheduled`,
    /// `WaitingForData`, `Retired` or `Unknown`.
    pub state: String,
    /// For people.
    pub label: String,
    pub tone: Tone,
}

impl State {
    pub fn new(state: &str, label: &str, tone: Tone) -> Self {
        Self {
            state: state.to_owned(),
            label: label.to_owned(),
            tone,
        }
    }
}

/// How a state is coloured. The most urgent tone sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Tone {
    Bad,
    Warn,
    Good,
    Plain,
}

impl Volume<'_> {
    /// The most urgent problem, or else why the PVC gets no backups or has none.
    pub fn state(&self, index: &Index<'_>) -> State {
        if !self.is_evaluated || index.inventory.operator.may_be_stopped() {
            return State::new("Unknown", "Unknown", Tone::Warn);
        }

        let problems = self.health.problems.iter();
        let Some(urgent) = problems.min_by_key(|problem| Severity::from(problem.severity)) else {
            return self.state_without_problem(index);
        };

        match urgent.severity {
            ProblemSeverity::Error => State::new(&urgent.reason, label(urgent), Tone::Bad),
            // The row shows no backups yet, and the reason for that matters more than a warning.
            ProblemSeverity::Warning if self.is_being_listed(index) => self.state_without_problem(index),
            // A suspension is no problem at first, and must not be hidden by a warning about an earlier backup.
            ProblemSeverity::Warning
                if matches!(kind(urgent), Some(Kind::Empty | Kind::Inconsistent))
                    && self.is_suspended(index) =>
            {
                self.state_without_problem(index)
            }
            ProblemSeverity::Warning => State::new(&urgent.reason, label(urgent), Tone::Warn),
        }
    }

    fn state_without_problem(&self, index: &Index<'_>) -> State {
        if self.health.retired {
            State::new("Retired", "Retired", Tone::Plain)
        } else if index.awaited_restores.contains_key(&self.pvc()) {
            State::new("WaitingForData", "Waiting for data", Tone::Warn)
        } else if self.is_suspended(index) {
            State::new("Suspended", "Suspended", Tone::Warn)
        } else if self.is_being_listed(index) {
            State::new("BeingListed", "Being listed", Tone::Warn)
        } else if self.has_listing(index, Listing::is_unscanned_move) {
            State::new("Unknown", "Unknown", Tone::Warn)
        } else if self.health.stopped_since.is_some() {
            State::new("Unscheduled", "Not scheduled", Tone::Plain)
        } else if self.health.best_backup().is_none() {
            State::new("Pending", "No backup yet", Tone::Warn)
        } else {
            State::new("Healthy", "Healthy", Tone::Good)
        }
    }

    fn is_suspended(&self, index: &Index<'_>) -> bool {
        self.policy.is_some_and(|policy| policy.spec.suspend)
            || self.repository_object(index).is_some_and(AnyObject::is_suspended)
    }

    /// Whether a scan is about to create Snapshots of the PVC, so that no count or date is final.
    pub fn is_being_listed(&self, index: &Index<'_>) -> bool {
        self.has_listing(index, |listing| {
            listing.is_pending() && listing.may_lack(&self.health.pvc)
        })
    }

    /// Whether the list of the PVC's repository, or of any that it may use if that is hidden, is as `wanted`.
    fn has_listing(&self, index: &Index<'_>, wanted: impl Fn(&Listing) -> bool) -> bool {
        let namespace = &self.health.namespace;
        match self.repository_object(index) {
            Some(repository) => wanted(&catalog::listing(repository, namespace)),
            None => index
                .inventory
                .listings(namespace)
                .iter()
                .any(|(_, listing)| wanted(listing)),
        }
    }

    fn repository_object<'i>(&self, index: &Index<'i>) -> Option<&'i AnyObject> {
        index.get(self.repository.as_ref()?)
    }
}

fn label(problem: &Problem) -> &str {
    match kind(problem) {
        _ if cause(problem) == Some(Reason::PvcTerminating) => "Terminating",
        Some(Kind::Missing) => "Missing",
        Some(Kind::HalfRestored) => "Half restored",
        Some(Kind::Recreated) => "Re-created",
        Some(Kind::Shrunk) => "Shrunk",
        Some(Kind::Held) => "Deletion held",
        Some(Kind::Damaged) if cause(problem) == Some(Reason::SnapshotVanished) => "Backups vanished",
        Some(Kind::Damaged) => "Damaged",
        Some(Kind::Blocked) if cause(problem) == Some(Reason::QuotaExceeded) => "Blocked by quota",
        Some(Kind::Blocked) => "Blocked",
        Some(Kind::Failing) => "Failing",
        Some(Kind::Late) => "Late",
        Some(Kind::NoBackup) => "No backup",
        Some(Kind::TestFailing) => "Test failing",
        Some(Kind::HooksMissing) => "Hooks missing",
        Some(Kind::Stopped) if cause(problem) == Some(Reason::Suspended) => "Suspended",
        Some(Kind::Stopped) => "Stopped",
        Some(Kind::Empty) => "Empty",
        Some(Kind::Inconsistent) => "May be inconsistent",
        None => &problem.reason,
    }
}
