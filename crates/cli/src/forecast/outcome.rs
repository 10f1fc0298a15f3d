//! Maps a deletion decision to the outcome that the CLI shows: deleted, binned, held, kept, waiting or unknown.

use holdfast_cache::facts::ANNOTATION_KEYS;
use holdfast_core::deletion::messages::describe;
use holdfast_core::deletion::{
    Decision, DeleteReason, MemberFacts, RepositoryKey, RepositoryPlan, RetainReason, Rule, Verdict, Wait,
};
use serde::Serialize;

use crate::cluster::Prediction;
use crate::deletions::argument;
use crate::style::span;

/// The effect of a deletion on a Snapshot's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Deleted from the repository.
    Deleted,
    /// Moved to the recycle bin, and deleted when the recovery window ends.
    Binned,
    /// Held until a user approves the deletion or undeletes the Snapshot.
    Held,
    /// The object is removed and any data is kept.
    Kept,
    /// Blocked until the cause is resolved.
    Waits,
    /// Cannot be determined from the readable objects.
    Unknown,
}

impl Outcome {
    /// Every outcome, in the order of tables.
    pub const ALL: [Self; 6] = [
        Self::Deleted,
        Self::Binned,
        Self::Held,
        Self::Kept,
        Self::Waits,
        Self::Unknown,
    ];

    /// The name used in table and JSON output.
    pub fn word(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
            Self::Binned => "binned",
            Self::Held => "held",
            Self::Kept => "kept",
            Self::Waits => "waits",
            Self::Unknown => "unknown",
        }
    }
}

/// A decision prepared for display.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DecisionSummary {
    /// The effect on the data.
    pub outcome: Outcome,
    /// Number of the rule that decides; 0 before rule 1 (`docs/design/deletion.md#deletion-rules`).
    pub rule: u8,
    /// Name of that rule.
    pub rule_name: &'static str,
    /// The condition reason.
    pub reason: &'static str,
    /// The explanation. Unlike a condition's message, it has no command that is valid only for a real hold.
    pub message: String,
}

impl DecisionSummary {
    /// Describes `decision`. `partial_view` means that unreadable Snapshots may count toward the threshold.
    pub fn of(
        decision: &Decision,
        member: &MemberFacts,
        prediction: &Prediction,
        partial_view: bool,
    ) -> Self {
        let outcome = outcome(decision, partial_view);
        let plan = prediction.plan_of(decision);
        let message = match (outcome, plan) {
            (Outcome::Unknown, Some(plan)) if partial_view && is_below_threshold(decision) => {
                uncertain_message(plan)
            }
            (Outcome::Held, Some(plan)) => held_message(plan),
            (Outcome::Binned, _) => format!(
                "The snapshot moves to the recycle bin, where it can be undeleted for {}{}. Its data is deleted \
                 after that.",
                if member.pruned_at.is_some() { "up to " } else { "" },
                span(prediction.window)
            ),
            // Omit waits that end automatically.
            (Outcome::Deleted, _) => {
                let now = Decision {
                    deferred_by: None,
                    ..decision.clone()
                };
                describe(ANNOTATION_KEYS, member, &now, plan)
            }
            (Outcome::Held | Outcome::Kept | Outcome::Waits | Outcome::Unknown, _) => {
                describe(ANNOTATION_KEYS, member, decision, plan)
            }
        };
        Self {
            outcome,
            rule: decision.rule.number(),
            rule_name: decision.rule.name(),
            reason: reason(decision, outcome),
            message,
        }
    }
}

/// Classifies `decision`. `partial_view` means that unreadable Snapshots may count toward the threshold.
pub fn outcome(decision: &Decision, partial_view: bool) -> Outcome {
    let binned = decision.verdict == Verdict::Retain(RetainReason::MovedToBin);
    let done = if binned { Outcome::Binned } else { Outcome::Deleted };
    let wait = match decision.verdict {
        Verdict::InFlight => return Outcome::Deleted,
        Verdict::Held(_) => return Outcome::Held,
        _ if partial_view && is_below_threshold(decision) => return Outcome::Unknown,
        Verdict::Delete(_) | Verdict::Retain(RetainReason::MovedToBin) => match decision.deferred_by {
            Some(wait) => wait,
            None => return done,
        },
        Verdict::NoData(_) | Verdict::Orphan(_) | Verdict::Retain(_) => return Outcome::Kept,
        Verdict::Wait(wait) => wait,
    };
    match wait {
        // These waits end automatically.
        Wait::QuietWindow(_)
        | Wait::BatchRunning
        | Wait::JobNotStarted
        | Wait::JobCancelling
        | Wait::JobLimitReached
        | Wait::BackupsRunning(_)
        | Wait::BackupsHavePriority(_)
        | Wait::MaintenanceRunning
        | Wait::NextBatch
        | Wait::BatchIsolated
        | Wait::BackingOff(_)
        | Wait::RepositoryBackingOff(_) => done,
        Wait::CacheNotSynced
        | Wait::BackupJobUnknown
        | Wait::JobNamespaceUnknown
        | Wait::OwnerUnknown
        | Wait::SharingUnknown
        | Wait::RepositoryUnreadable
        | Wait::NamespaceUnreadable => Outcome::Unknown,
        Wait::ConflictingOperator
        | Wait::BackupJobRunning
        | Wait::BackupResultPending
        | Wait::UnknownDeletionPolicy
        | Wait::UnknownOnScheduleDelete
        | Wait::SharedWithPending
        | Wait::RepositoryMismatch
        | Wait::SourceNotRecorded
        | Wait::RepositoryNotConnected
        | Wait::RepositorySuspended
        | Wait::RepositoryReadOnly
        | Wait::DeletionsPaused
        | Wait::MetadataTooLarge => Outcome::Waits,
    }
}

/// The reason to show, ignoring waits that end automatically.
pub fn reason(decision: &Decision, outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Deleted | Outcome::Binned => decision.verdict.reason().as_str(),
        Outcome::Held | Outcome::Kept | Outcome::Waits | Outcome::Unknown => decision.reason().as_str(),
    }
}

/// Whether the deletion proceeds only because too few others are pending.
fn is_below_threshold(decision: &Decision) -> bool {
    decision.verdict == Verdict::Delete(DeleteReason::BelowThreshold)
        || (decision.verdict == Verdict::Retain(RetainReason::MovedToBin) && decision.rule == Rule::Breaker)
}

fn held_message(plan: &RepositoryPlan) -> String {
    let cause = if plan.is_at_threshold() {
        ""
    } else {
        ", but these are part of an earlier hold"
    };
    format!(
        "{} deletions are pending on {}, the threshold is {}{cause}. No backup data is deleted without approval.",
        plan.count,
        plan.key,
        plan.threshold.unwrap_or_default()
    )
}

fn uncertain_message(plan: &RepositoryPlan) -> String {
    format!(
        "{} pending deletions are visible and the threshold is {}: the deletion proceeds if fewer than \
         {} others are pending in namespaces that you cannot read; otherwise it is held for \
         approval.",
        plan.count,
        plan.threshold.unwrap_or_default(),
        (plan.threshold.unwrap_or_default() as usize).saturating_sub(plan.count)
    )
}

/// Instructions for approving or undeleting held deletions.
pub fn to_approve(key: &RepositoryKey) -> String {
    let object = argument(key);
    format!(
        "To approve, a user with the verb acknowledge on {key} would run `kubectl holdfast approve {object}`. To get \
         the Snapshots back, run `kubectl holdfast undelete {object}`."
    )
}
