//! The annotation with which a user lets a Restore pass over backups (`docs/design.md#approvals`).
//!
//! A volume populator keeps its annotations while it serves later PVCs. The value therefore identifies the outcome, the
//! PVC that is being filled, and the time up to which backups are passed over.

use crate::restore::destination::Target;
use crate::restore::facts::{Outcome, RestoreFacts, SourceLookup};
use crate::restore::step::{RestoreStep, TOKEN_DIGEST_BYTES, approval_commands};
use holdfast_api::approval::Approval;
use holdfast_core::hash::hex_digest_of;
use holdfast_core::restore::RestoreReason;
use jiff::Timestamp;

/// The value with which a manifest approves everything, for an application whose data does not matter.
const ALWAYS: &str = "true";

impl Outcome {
    /// The start of the annotation's value, which a time follows.
    fn prefix(self, facts: &RestoreFacts) -> String {
        let name = match self {
            Self::InDoubt => "newest",
            Self::OlderBackup => "older",
            Self::NoData => "empty",
        };
        let uids = [facts.restore.metadata.uid.as_deref(), facts.populating_uid()];
        let digest = hex_digest_of(uids.into_iter().flatten(), TOKEN_DIGEST_BYTES);
        format!("{name}-{digest}-")
    }

    /// Whether a user has approved this outcome. `newest` is the start of the newest backup that it passes over, if known.
    pub fn is_approved(self, facts: &RestoreFacts, newest: Option<Timestamp>) -> bool {
        let value = annotation(facts).unwrap_or_default();
        let until = [Self::InDoubt, Self::OlderBackup, Self::NoData]
            .into_iter()
            .filter(|outcome| *outcome >= self)
            .find_map(|outcome| value.strip_prefix(&outcome.prefix(facts))?.parse().ok());

        value == ALWAYS || (until.is_some() && newest <= until)
    }

    /// The step that waits for the approval. `problem` names the backups, and says how to restore them.
    pub fn request(
        self,
        facts: &RestoreFacts,
        newest: Option<Timestamp>,
        reason: RestoreReason,
        problem: &str,
    ) -> RestoreStep {
        // A later time than that of the named backup would also cover one that only the lookup finds.
        let until = newest.unwrap_or_else(|| Target::of(&facts.restore).requested_at(facts));
        let token = format!("{}{until}", self.prefix(facts));

        let goal = match self {
            Self::InDoubt => "restore the newest backup",
            Self::OlderBackup => "restore the older backup instead",
            Self::NoData => "proceed without data",
        };

        let doubts = match &facts.source {
            Some(SourceLookup::Query(query)) => query.doubts.as_str(),
            Some(_) | None => "",
        };
        let message = format!(
            "{problem} {doubts}To {goal}, run {}.",
            approval_commands(facts, &token)
        );
        RestoreStep::AwaitApproval(reason, message.trim_start().to_owned(), token)
    }
}

fn annotation(facts: &RestoreFacts) -> Option<&str> {
    Approval::SkippedBackups.value(&facts.restore.metadata)
}

/// Whether the Restore has asked for the annotation and now has it, so that it need not wait for its next lookup.
pub fn ends_wait(facts: &RestoreFacts) -> bool {
    let token = facts.status().approval_token.as_deref();
    let is_approved = [token, Some(ALWAYS)].contains(&annotation(facts));
    token.is_some() && (is_approved || facts.restore.chosen_snapshot().is_some())
}
