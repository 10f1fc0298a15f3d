//! Records deletion state in the status of Repository and ClusterRepository objects: mass deletions held for approval,
//! and approvals.
//!
//! A hold is recorded before any Snapshot is updated and is cleared last, so a crash never lifts it.

use super::{BLOCKED_DELAY, Reconciler, facts, preflight, trail};
use crate::audit::Change;
use crate::cache::keys::RepositoryKey;
use crate::cache::views::RepositoryView;
use crate::context::Error;
use crate::repository_state::acknowledgement::ANNOTATION_KEYS;
use crate::repository_state::{scan, status};
use holdfast_api::repository::{DeletionProtectionStatus, RepositoryStatus};
use holdfast_api::{conditions, names};
use holdfast_core::deletion::{DeletionPlan, LatchChange, MassDeletionCondition, QueueLatchChange, messages};
use holdfast_core::reasons::Reason;
use holdfast_runtime::condition_set::ConditionSet;
use std::sync::Arc;

impl Reconciler<'_> {
    pub(crate) fn repository(&self, key: &RepositoryKey) -> Option<Arc<RepositoryView>> {
        self.observed.repositories.get(key).cloned()
    }

    pub(crate) fn repositories(&self) -> Vec<Arc<RepositoryView>> {
        self.observed.repositories.values().cloned().collect()
    }

    /// Changes a repository object's status, and keeps the result for later updates in this reconcile.
    pub(crate) async fn update_repository(
        &mut self,
        view: &RepositoryView,
        change: impl FnOnce(&mut RepositoryStatus),
    ) -> Result<(), Error> {
        let updated = status::update(self.ctx, view, change).await?;
        self.observed.repositories.insert(view.key.clone(), updated);
        Ok(())
    }

    /// Emits a Warning event on a repository object of the queue.
    pub(crate) async fn warn(&self, key: &RepositoryKey, reason: Reason, note: &str, action: &str) {
        if let Some(view) = self.repository(key) {
            self.ctx.events.warn(&view, reason, note, action).await;
        }
    }

    /// Records approvals and new or extended holds. An invalid approval is reported once per value.
    pub(crate) async fn record_holds(&mut self, plan: &DeletionPlan) -> Result<(), Error> {
        for planned in &plan.repositories {
            let Some(view) = self.repository(&planned.key) else {
                continue;
            };

            let before = view.protection();
            let approval = Change::Annotate(
                names::ALLOW_MASS_DELETION,
                view.annotation(names::ALLOW_MASS_DELETION),
            );
            let user = self
                .ctx
                .audit
                .user(view.metadata.uid.as_deref().unwrap_or_default(), approval);
            let after = facts::recorded(view.protection(), planned, user);
            if after != before {
                self.update_repository(&view, |status| status.deletion_protection = Some(after.clone()))
                    .await?;
            }

            if after.acknowledgement != before.acknowledgement
                && let Some(approval) = &after.acknowledgement
            {
                let up_to = approval.max_deletion_timestamp;
                tracing::info!(repository = %view.key, %up_to, user = approval.user, "deletions approved");
            }

            if after.invalid_acknowledgement != before.invalid_acknowledgement
                && let Some(value) = after.invalid_acknowledgement
            {
                let note = messages::invalid_acknowledgement(ANNOTATION_KEYS, &value);
                self.warn(
                    &view.key,
                    Reason::InvalidMassDeletionAck,
                    &note,
                    "CorrectAnnotation",
                )
                .await;
            }
        }

        Ok(())
    }

    /// Clears finished holds and sets the MassDeletionHeld condition.
    pub(crate) async fn report(&mut self, plan: &DeletionPlan) -> Result<(), Error> {
        let clear_lease = plan.latch == QueueLatchChange::Forget;
        let clear_status = plan
            .repositories
            .iter()
            .any(|planned| planned.latest_held_deletion_at == LatchChange::Clear);

        // With a stalled Snapshot watch, a hold would wrongly seem to have nothing left in it.
        if (clear_lease || clear_status) && !preflight::cache_has_all_deletions(self.ctx, self.key).await? {
            // A conflict is retried almost immediately, which would repeat the list of all Snapshots.
            self.requeue_after(BLOCKED_DELAY);
            return Ok(());
        }

        if clear_lease
            && plan.submit.is_none()
            && let Some(lease) = &mut self.lease
        {
            lease.set_latch(self.ctx, None).await?;
        }

        let (ctx, now) = (self.ctx, self.now);
        for planned in &plan.repositories {
            let Some(view) = self.repository(&planned.key) else {
                continue;
            };

            let users = trail::of_hold(ctx, &self.observed, plan, &planned.key);
            self.update_repository(&view, |status| {
                if planned.latest_held_deletion_at == LatchChange::Clear {
                    // A hold also ends when somebody removes the finalizers, which leaves the data without Snapshots.
                    if view.protection().latest_held_deletion_at.is_some() {
                        scan::schedule(ctx, status, now);
                    }

                    status
                        .deletion_protection
                        .get_or_insert_default()
                        .latest_held_deletion_at = None;
                }

                if let Some(MassDeletionCondition { held, reason }) = planned.condition()
                    && let Some(mut message) = messages::mass_deletion(ANNOTATION_KEYS, planned)
                {
                    message.extend(users.map(|users| format!(" {users}")));
                    let mut list = ConditionSet::new(&mut status.conditions, &view.metadata, now);
                    list.set(conditions::MASS_DELETION_HELD, held.into(), reason, &message);
                    status.deletion_protection.get_or_insert_default().hold_summary =
                        held.then(|| format!("{}.", messages::hold_cause(planned)));
                }

                let protection = &mut status.deletion_protection;
                protection.take_if(|protection| *protection == DeletionProtectionStatus::default());
            })
            .await?;
        }

        Ok(())
    }
}
