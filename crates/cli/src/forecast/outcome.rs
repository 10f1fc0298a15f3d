//! Maps a deletion decision to the outcome that the CLI shows: deleted, held, kept, waiting or unknown.

use holdfast_cache::facts::ANNOTATION_KEYS;
use holdfast_core::deletion::messages::describe;
use holdfast_core::deletion::{
    Decision, DeleteReason, MemberFacts, RepositoryKey, RepositoryPlan, Verdict, Wait,
};
use serde::Serialize;

use crate::waves::without_commands;

/// The effect of a deletion on a Snapshot's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Deleted from the repository.
    Deleted,
    /// Held until a user approves or rejects the deletion.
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
    pub const ALL: [Self; 5] = [Self::Deleted, Self::Held, Self::Kept, Self::Waits, Self::Unknown];

    /// The name used in table and JSON output.
    pub fn word(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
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
    /// The condition message.
    pub message: String,
}

impl DecisionSummary {
    /// Describes `decision`. `partial_view` means that unreadable Snapshots may count toward the threshold.
    pub fn of(
        decision: &Decision,
        member: &MemberFacts,
        plan: Option<&RepositoryPlan>,
        partial_view: bool,
    ) -> Self {
        let outcome = outcome(decision, partial_view);
        let by_count = decision.verdict == Verdict::Delete(DeleteReason::BelowThreshold);
        let message = match (outcome, plan) {
            (Outcome::Unknown, Some(plan)) if by_count => uncertain_message(plan),
            // Omit waits that end automatically.
            (Outcome::Deleted, _) => {
                let now = Decision {
                    deferred_by: None,
                    ..decision.clone()
                };
                describe(ANNOTATION_KEYS, member, &now, plan)
            }
            (Outcome::Held | Outcome::Kept | Outcome::Waits | Outcome::Unknown, _) => {
                without_commands(&describe(ANNOTATION_KEYS, member, decision, plan)).to_owned()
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
    let wait = match decision.verdict {
        Verdict::InFlight => return Outcome::Deleted,
        Verdict::Held(_) => return Outcome::Held,
        Verdict::NoData(_) | Verdict::Orphan(_) | Verdict::Retain(_) => return Outcome::Kept,
        Verdict::Delete(DeleteReason::BelowThreshold) if partial_view => return Outcome::Unknown,
        Verdict::Delete(_) => match decision.deferred_by {
            Some(wait) => wait,
            None => return Outcome::Deleted,
        },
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
        | Wait::RepositoryBackingOff(_) => Outcome::Deleted,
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
        | Wait::MinimumAge(_)
        | Wait::MetadataTooLarge => Outcome::Waits,
    }
}

/// The reason to show, ignoring waits that end automatically.
pub fn reason(decision: &Decision, outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Deleted => decision.verdict.reason().as_str(),
        Outcome::Held | Outcome::Kept | Outcome::Waits | Outcome::Unknown => decision.reason().as_str(),
    }
}

fn uncertain_message(plan: &RepositoryPlan) -> String {
    format!(
        "{} pending deletions are visible and the threshold is {}: the data is deleted if fewer than \
         {} others are pending in namespaces that you cannot read; otherwise the deletion is held for \
         approval.",
        plan.count,
        plan.threshold.unwrap_or_default(),
        (plan.threshold.unwrap_or_default() as usize).saturating_sub(plan.count)
    )
}

/// Instructions for approving or rejecting held deletions.
pub fn to_approve(key: &RepositoryKey) -> String {
    let scope = key
        .namespace()
        .map(|namespace| format!(" -n {namespace}"))
        .unwrap_or_default();
    let object = format!("{}/{}", key.kind().to_lowercase(), key.name());
    format!(
        "To approve, a user with the verb acknowledge on {key} would run `kubectl holdfast approve \
         {object}{scope}`. To remove the Snapshots but keep their data, run `kubectl holdfast reject \
         {object}{scope}`."
    )
}
