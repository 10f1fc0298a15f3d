//! Builds and writes status updates for the members of a deletion queue. Each write carries the resourceVersion that
//! the decision was based on, so it fails if the member has been modified since.

use super::member::{Member, NO_RESULT};
use super::trail::{self, Action};
use crate::audit::UNKNOWN;
use crate::cache::keys::{self, ObjectKey, RepositoryKey};
use crate::context::{Context, Error};
use holdfast_api::audit::DeletedBy;
use holdfast_api::conditions::{self, ConditionStatus, DELETION_BLOCKED, DELETION_HELD};
use holdfast_api::diff;
use holdfast_api::snapshot::{DeletionStatus, SnapshotPhase};
use holdfast_core::backoff;
use holdfast_core::deletion::{DeleteReason, HeldCondition};
use holdfast_core::reasons::Reason;
use holdfast_runtime::write::WriteError;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde_json::{Value, json};
use std::sync::Arc;

/// The result of a write to one Snapshot, which must not block the writes to others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Written {
    Yes,
    /// The Snapshot was modified or removed.
    Conflict,
    /// Rejected for this object, for example by an admission webhook.
    Rejected,
}

impl Written {
    /// Separates the failures that concern only this object from those that end the reconcile.
    pub fn classify<T>(key: &ObjectKey, result: Result<T, impl Into<Error>>) -> Result<Self, Error> {
        match result.map_err(Into::into) {
            Ok(_) => Ok(Self::Yes),
            Err(Error::Conflict) => Ok(Self::Conflict),
            Err(error) if error.is_rejection() => {
                tracing::warn!(snapshot = %key, %error, "update rejected; continuing with other Snapshots");
                Ok(Self::Rejected)
            }
            Err(error) => Err(error),
        }
    }

    /// Fails on a conflict, which a retry resolves, but not on a rejection, which would block the queue forever.
    pub fn or_retry(self) -> Result<(), Error> {
        match self {
            Self::Conflict => Err(Error::Conflict),
            Self::Yes | Self::Rejected => Ok(()),
        }
    }
}

/// The event that announces a new hold.
pub struct HoldEvent {
    pub note: String,
    /// Gets the event instead of the Snapshot if the namespace is terminating.
    pub repository: Option<RepositoryKey>,
}

/// The result of assigning a member to a delete Job.
pub struct Assignment {
    pub written: Written,
    /// The object as the API server returned it, if the write succeeded.
    pub stored: Option<Member>,
}

/// A member and its desired status. The status of a bin entry has only `deletion`.
pub struct StatusUpdate {
    pub member: Member,
    pub hold_event: Option<HoldEvent>,
    deletion: Option<DeletionStatus>,
    conditions: Vec<Condition>,
    phase: Option<SnapshotPhase>,
    /// Recorded unless the Snapshot already records a repository.
    repository: Option<RepositoryKey>,
    now: Timestamp,
}

impl StatusUpdate {
    /// An update that changes nothing yet.
    pub fn new(member: &Member, now: Timestamp) -> Self {
        let status = member.snapshot().and_then(|view| view.status.as_ref());
        Self {
            member: member.clone(),
            hold_event: None,
            deletion: member.deletion().cloned(),
            conditions: status.map(|status| status.conditions.clone()).unwrap_or_default(),
            phase: status.and_then(|status| status.phase),
            repository: None,
            now,
        }
    }

    pub fn condition(
        mut self,
        kind: &conditions::Type,
        status: ConditionStatus,
        reason: Reason,
        message: &str,
    ) -> Self {
        let list = &mut self.conditions;
        let generation = self.member.metadata().generation;
        conditions::set(list, kind, status, reason, message, generation, self.now);
        self
    }

    pub fn deleted_by(mut self, by: DeletedBy) -> Self {
        self.deletion().deleted_by = Some(Box::new(by));
        self
    }

    /// Records an approval, whose user may be unknown.
    pub fn approved_by(mut self, user: Option<&str>) -> Self {
        self.deletion().approved_by = Some(user.unwrap_or(UNKNOWN).to_owned());
        self
    }

    /// Sets `DeletionHeld`, and prepares its event.
    pub fn held(mut self, reason: Reason, message: &str, repository: Option<RepositoryKey>) -> Self {
        self.phase = Some(SnapshotPhase::Deleting);
        // An earlier approval has been withdrawn.
        self.deletion().approved_by = None;
        self.hold_event = Some(HoldEvent {
            note: message.to_owned(),
            repository,
        });

        let hint = "The deletion is held; see the DeletionHeld condition.";
        self.condition(DELETION_HELD, ConditionStatus::True, reason, message)
            .unblocked(reason, hint)
    }

    /// Sets `DeletionBlocked`.
    pub fn blocked(mut self, reason: Reason, message: &str) -> Self {
        self.phase = Some(SnapshotPhase::Deleting);
        self.condition(DELETION_BLOCKED, ConditionStatus::True, reason, message)
    }

    /// Sets `DeletionBlocked` to False if it is True.
    pub fn unblocked(self, reason: Reason, message: &str) -> Self {
        if !conditions::is_true(&self.conditions, DELETION_BLOCKED) {
            return self;
        }
        self.condition(DELETION_BLOCKED, ConditionStatus::False, reason, message)
    }

    /// Assigns the Snapshot to a delete Job that is about to be created.
    pub fn assigned(
        mut self,
        repository: &RepositoryKey,
        job: &str,
        reason: DeleteReason,
        held: HeldCondition,
    ) -> Self {
        self.phase = Some(SnapshotPhase::Deleting);
        // Keeps the Snapshot in this queue if its policy changes. The unique ID stays unset, because the snapshot
        // has not been seen in this repository.
        self.repository = Some(repository.clone());

        self.deletion().job = Some(job.to_owned());
        // A Snapshot that crashed its Job stays isolated until a Job reports a result for it.
        self.deletion().outcome.take_if(|outcome| outcome != NO_RESULT);

        let message = format!("Assigned to delete Job {job} ({}).", reason.reason());
        if held != HeldCondition::NotHeld {
            self = self.condition(DELETION_HELD, ConditionStatus::False, reason.reason(), &message);
        }
        self.unblocked(reason.reason(), &message)
    }

    pub fn unassigned(mut self) -> Self {
        self.deletion().job = None;
        self.deletion
            .take_if(|deletion| *deletion == DeletionStatus::default());
        self
    }

    /// The data is confirmed deleted. The assignment stays as a record of the Job.
    pub fn deleted(mut self, outcome: &str) -> Self {
        self.set_outcome(outcome, None);
        self
    }

    /// The data was not deleted and no retry is scheduled.
    pub fn not_deleted(mut self, outcome: &str, error: &str) -> Self {
        self.set_outcome(outcome, Some(error));
        self.unassigned()
    }

    pub fn prune_cancelled(self, message: &str) -> Self {
        self.not_deleted(Reason::PruneCancelled.as_str(), message)
    }

    /// Counts a failed attempt and schedules a retry.
    pub fn failed(mut self, outcome: &str, error: &str) -> Self {
        self = self.not_deleted(outcome, error);

        let attempts = self.deletion().attempts.saturating_add(1);
        self.deletion().attempts = attempts;
        self.deletion().next_attempt_at = Some(backoff::MEMBER.next(attempts, self.now));
        self
    }

    /// Whether the new status has a time for the next attempt.
    pub fn schedules_retry(&self) -> bool {
        self.deletion
            .as_ref()
            .is_some_and(|deletion| deletion.next_attempt_at.is_some())
    }

    fn set_outcome(&mut self, outcome: &str, error: Option<&str>) {
        let deletion = self.deletion();
        deletion.outcome = Some(outcome.to_owned());
        deletion.last_error = error.map(str::to_owned);
        deletion.next_attempt_at = None;
    }

    fn deletion(&mut self) -> &mut DeletionStatus {
        self.deletion.get_or_insert_default()
    }

    /// Returns `None` if the status would not change.
    pub fn patch(&self) -> Option<Value> {
        match &self.member {
            Member::Snapshot(view) => {
                let before = view.status.clone().unwrap_or_default();
                let mut after = before.clone();
                after.phase = self.phase;
                after.conditions.clone_from(&self.conditions);
                after.deletion.clone_from(&self.deletion);
                if let Some(repository) = &self.repository {
                    let resolved = after.resolved.get_or_insert_default();
                    resolved.repository.get_or_insert(keys::reference_to(repository));
                }

                diff::merge_patch(&before, &after)
            }
            Member::Entry { entry, .. } => {
                let before = entry.status.clone().unwrap_or_default();
                let mut after = before.clone();
                after.deletion.clone_from(&self.deletion);
                diff::merge_patch(&before, &after)
            }
        }
    }

    /// Writes the status if it has changed.
    pub async fn write(&self, ctx: &Context) -> Result<Written, Error> {
        match self.patch() {
            Some(patch) => Written::classify(&self.member.key(), self.store(ctx, patch).await),
            None => Ok(Written::Yes),
        }
    }

    /// Writes even an unchanged status, because the resourceVersion check proves that the decision still applies.
    pub async fn write_assignment(&self, ctx: &Context) -> Result<Assignment, Error> {
        let unchanged = json!({ "deletion": { "job": self.member.assigned_job() } });
        let result = self.store(ctx, self.patch().unwrap_or(unchanged)).await;

        let stored = result.as_ref().ok().cloned();
        let written = Written::classify(&self.member.key(), result)?;
        Ok(Assignment { written, stored })
    }

    async fn store(&self, ctx: &Context, patch: Value) -> Result<Member, WriteError> {
        let mut stored = self.member.clone();
        match &mut stored {
            Member::Snapshot(view) => *view = Arc::new(ctx.writer.update_status(&**view, patch).await?),
            Member::Entry { entry, .. } => {
                *entry = Arc::new(ctx.writer.update_status(&**entry, patch).await?)
            }
        }

        if self.hold_event.is_some() {
            trail::log(Action::Hold, &stored);
        } else if stored.approved_by() != self.member.approved_by() {
            trail::log(Action::Approval, &stored);
        }
        Ok(stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update() -> StatusUpdate {
        let view = serde_json::from_value(json!({ "metadata": { "name": "s" }, "spec": {} })).unwrap();
        StatusUpdate::new(&Member::Snapshot(Arc::new(view)), Timestamp::UNIX_EPOCH)
    }

    fn assign(update: StatusUpdate, held: HeldCondition) -> StatusUpdate {
        let repository = RepositoryKey::ClusterRepository { name: "nas".into() };
        update.assigned(&repository, "job", DeleteReason::Acknowledged, held)
    }

    #[test]
    fn assignment_clears_the_held_and_blocked_conditions() {
        let held = update().held(Reason::MassDeletionBreaker, "held", None);
        assert!(conditions::is_true(&held.conditions, DELETION_HELD));
        let since = Timestamp::UNIX_EPOCH;
        let status = assign(
            held.blocked(Reason::WaitingForDeleteJob, "waiting"),
            HeldCondition::Held { since },
        );
        assert!(!conditions::is_true(&status.conditions, DELETION_HELD));
        assert!(!conditions::is_true(&status.conditions, DELETION_BLOCKED));
        assert_eq!(status.deletion.unwrap().job.as_deref(), Some("job"));
    }

    #[test]
    fn failed_attempt_is_counted_and_clears_the_assignment() {
        let failed = assign(update(), HeldCondition::NotHeld).failed("StillListed", "still listed");
        let deletion = failed.deletion.unwrap();
        assert_eq!((deletion.job, deletion.attempts), (None, 1));
        assert_eq!(
            assign(update(), HeldCondition::NotHeld).unassigned().deletion,
            None
        );
    }
}
