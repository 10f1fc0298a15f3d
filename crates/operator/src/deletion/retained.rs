//! Prepares the removal of Snapshot objects whose data stays in the repository: requests a scan that will rediscover the
//! data, and saves each object's deletion policy and pin in the journal (ConfigMaps) for a later adoption.
//!
//! If an entry cannot be saved, the finalizer stays until the gap is recorded in the repository's Lease, which pauses
//! adoption. Uninstalling the operator is never blocked.

use super::member::Member;
use super::member_status::StatusUpdate;
use super::{RETRY_DELAY, Reconciler, trail};
use crate::cache::CachedNamespace;
use crate::cache::keys::QueueKey;
use crate::context::Error;
use crate::recycle_bin::{Action, enters_bin};
use crate::repository_state::journal::{self, Entry, NewEntry, WRITE_FAILED, WriteReport};
use crate::repository_state::lease::DeletionLease;
use crate::repository_state::{prune, scan};
use holdfast_api::audit::DeletedKind;
use holdfast_api::bin::Cause;
use holdfast_api::shared::DeletionPolicy;
use holdfast_api::{DeletedSnapshot, conditions, names};
use holdfast_core::deletion::{
    Decision, DeletionPlan, DeletionVerdict, NoDataReason, OrphanReason, Policy, RetainReason, Rule,
};
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::RepositoryId;
use jiff::SignedDuration;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How long after a Snapshot's deletion transient errors are retried before a gap is recorded instead.
const RETRY_PERIOD: SignedDuration = SignedDuration::from_mins(5);
const BLOCKED: &str = "Cannot remove the finalizer: the deletion policy and pin of the retained data could not be \
    saved. Retrying. Check for a ResourceQuota or admission webhook that rejects ConfigMaps and Leases in the \
    operator's namespace.";

/// A member whose journal entry could not be written, and will not be retried.
struct Unrecorded {
    member: Member,
    /// Holdfast is being uninstalled, so the finalizer is removed even if the gap cannot be recorded.
    uninstalling: bool,
}

impl Reconciler<'_> {
    /// Runs before finalizers are removed, so that a crash costs an extra scan instead of hiding retained data.
    pub(crate) async fn request_scans(&mut self, plan: &DeletionPlan) -> Result<(), Error> {
        let mut retained = BTreeSet::new();
        for decision in &plan.decisions {
            if (scan::keeps_data(decision.verdict) || self.backup_was_stopped(decision))
                && let Some(repository) = &decision.repository
                && let Some(member) = self.observed.members.get(&decision.uid)
            {
                // A deleted namespace also loses its bin entries, which may be of other PVCs.
                let pvc = if matches!(decision.verdict, DeletionVerdict::Orphan(_)) {
                    None
                } else {
                    member.snapshot().and_then(|view| view.recorded_pvc())
                };
                retained.insert((repository, member.tenant().to_owned(), pvc.map(str::to_owned)));
            }
        }

        let ctx = self.ctx;
        let now = self.now;
        for view in self.repositories() {
            self.update_repository(&view, |status| {
                for (_, namespace, pvc) in retained.iter().filter(|(key, ..)| **key == view.key) {
                    scan::schedule_for(ctx, status, namespace, pvc.as_deref(), now);
                }
            })
            .await?;
        }

        Ok(())
    }

    /// A stopped backup may have committed a snapshot that its object never recorded. A first reading commits none.
    fn backup_was_stopped(&self, decision: &Decision) -> bool {
        if decision.verdict != DeletionVerdict::NoData(NoDataReason::NothingRecorded) {
            return false;
        }

        let jobs = self.ctx.cache.jobs_of(&decision.uid);
        jobs.iter()
            .any(|job| job.spec.suspend == Some(true) && job.annotation(names::AWAITS_STOP).is_none())
    }

    /// Writes the journal entries. Returns the UIDs of the Snapshots that must keep their finalizer for now.
    pub(crate) async fn record_retained(&mut self, plan: &DeletionPlan) -> Result<BTreeSet<String>, Error> {
        let lost = self.ctx.cache.take_lost_bin_entries();
        let entries = plan
            .decisions
            .iter()
            .filter_map(|decision| self.journal_entry(decision))
            .chain(lost.into_iter().map(|entry| self.lost_bin_entry(entry)))
            .chain(self.undeletions())
            .collect();
        let report = journal::record(self.ctx, entries).await?;
        self.track_config_maps(&report).await?;
        if report.rejected.is_empty() && report.failed.is_empty() {
            return Ok(BTreeSet::new());
        }

        self.requeue_after(RETRY_DELAY);
        let blocked = self.record_gaps(plan, &report).await?;
        let block = |member| StatusUpdate::new(member, self.now).blocked(Reason::ApiRequestRejected, BLOCKED);
        let updates = blocked.iter().map(block).collect();
        self.write_statuses(updates).await?;

        Ok(blocked.iter().map(|member| member.uid().to_owned()).collect())
    }

    fn journal_entry(&self, decision: &Decision) -> Option<NewEntry> {
        let member = self.observed.members.get(&decision.uid)?;
        if !needs_entry(decision.verdict) && !enters_bin(decision) {
            return None;
        }

        let (deletion_policy, pinned, failed) = match member {
            Member::Snapshot(view) if view.is_discovered() => return None,
            Member::Snapshot(view) => (
                view.effective_policy(),
                view.spec.pin,
                view.restarted_pod().is_some(),
            ),
            Member::Entry { entry, .. } => {
                let binned = &entry.spec.snapshot;
                (Policy::Delete, binned.pin, binned.restarted_pod.is_some())
            }
        };
        let start = member.source().zip(member.start_time());

        let repository = decision.repository.as_ref().and_then(|key| self.repository(key));
        let unique_id = member
            .recorded_unique_id()
            .or_else(|| repository.as_ref()?.unique_id());

        let marks = Entry {
            deleted: self.is_deleted_by_user(member, decision).then_some(true),
            failed,
            ..Entry::default()
        };
        if enters_bin(decision) {
            // The entry of the bin can disappear while no operator is watching.
            let amendment = NewEntry::amendment(self.ctx, unique_id?, member.snapshot_id()?, marks);
            return (failed || amendment.entry.is_deleted()).then_some(amendment);
        }

        Some(NewEntry {
            unique_id: unique_id.unwrap_or_default().to_owned(),
            snapshot_id: member.snapshot_id()?.to_owned(),
            entry: Entry {
                policy: recorded_policy(deletion_policy, decision.verdict),
                pinned,
                policy_uid: self.policy_uid(member),
                cascade: decision.verdict == DeletionVerdict::Retain(RetainReason::ScheduleDelete),
                snapshot_uid: member.uid().to_owned(),
                at: Some(self.ctx.clock.now()),
                fingerprint: start.map(|(source, start)| journal::fingerprint(&source, start)),
                ..marks
            },
        })
    }

    /// False for a prune, and for a backup that stays when its policy, schedule, namespace or CRD is deleted.
    fn is_deleted_by_user(&self, member: &Member, decision: &Decision) -> bool {
        match member {
            Member::Entry { entry, .. } => !entry.was_pruned(),
            Member::Snapshot(view) if view.discovered().is_some_and(|found| found.deleted) => true,
            Member::Snapshot(_) if enters_bin(decision) => decision.rule != Rule::PruneAnnotation,
            Member::Snapshot(view) => {
                let by = trail::deleted_by(self.ctx, &self.observed, &decision.uid);
                by.is_some_and(|by| by.kind == DeletedKind::Snapshot)
                    && view.annotation(names::PRUNED_BY).is_none()
                    && decision.rule != Rule::ApiGoingAway
            }
        }
    }

    /// Withdraws the deletions of the backups that are about to return from the recycle bin.
    fn undeletions(&self) -> impl Iterator<Item = NewEntry> {
        let actions = self.bin.actions.iter();
        let returning = actions.filter(|(entry, action)| *action == Action::Undelete && !entry.was_pruned());
        returning.map(|(entry, _)| {
            let (binned, deleted) = (&entry.spec.snapshot, Some(false));
            NewEntry::amendment(
                self.ctx,
                &binned.unique_id,
                &binned.id,
                Entry {
                    deleted,
                    ..Entry::default()
                },
            )
        })
    }

    /// Keeps the cause of a lost bin entry for the adoption of its backup. If that fails, the backup is adopted like any other.
    fn lost_bin_entry(&self, entry: Arc<DeletedSnapshot>) -> NewEntry {
        let snapshot = entry.spec.snapshot.clone();
        let cause = if entry.is_prune() {
            entry.spec.cause
        } else {
            Cause::External
        };
        let kept_ids = Vec::new();

        NewEntry {
            unique_id: snapshot.unique_id,
            snapshot_id: snapshot.id,
            entry: Entry {
                pinned: snapshot.pin,
                policy_uid: self.policy_uid(&Member::Entry { entry, kept_ids }),
                snapshot_uid: snapshot.uid,
                binned: Some(cause),
                failed: snapshot.restarted_pod.is_some(),
                // A replica that becomes the leader may have seen the loss long ago, and must not override a later entry.
                at: Some(snapshot.deleted_at),
                ..Entry::default()
            },
        }
    }

    /// The UID of the member's SnapshotPolicy. A policy created after the deletion merely has the same name.
    fn policy_uid(&self, member: &Member) -> Option<String> {
        let policy = self.ctx.cache.policy(&member.policy()?)?;
        let created_at = policy.metadata.creation_timestamp.as_ref().map(|time| time.0);
        // Both times are whole seconds, and a policy can be deleted and applied again within one.
        let is_successor = member.snapshot().is_some_and(|view| {
            let is_cascade = view.annotation(names::PRUNED_BY) == Some(prune::BY_POLICY_CASCADE);
            let is_newer = policy.metadata.creation_timestamp > view.metadata.creation_timestamp;
            (is_cascade && policy.metadata.deletion_timestamp.is_none())
                || (is_newer && created_at == member.deleted_at())
        });
        if is_successor || created_at > member.deleted_at() {
            return None;
        }

        policy.metadata.uid.clone()
    }

    /// Lists the journal's ConfigMaps in the status of the repository objects.
    async fn track_config_maps(&mut self, report: &WriteReport) -> Result<(), Error> {
        for view in self.repositories() {
            if let Some(names) = view.unique_id().and_then(|id| report.config_maps.get(id)) {
                match self
                    .update_repository(&view, |status| journal::track(status, names))
                    .await
                {
                    Ok(()) => {}
                    Err(error @ (Error::NotLeader | Error::Conflict)) => return Err(error),
                    Err(error) => {
                        tracing::warn!(repository = %view.key, %error, "cannot update status.catalog.journalConfigMaps")
                    }
                }
            }
        }

        Ok(())
    }

    /// Records a gap for the entries that will not be retried. Returns the Snapshots that have neither entry nor gap.
    async fn record_gaps(&mut self, plan: &DeletionPlan, report: &WriteReport) -> Result<Vec<Member>, Error> {
        let namespace_gone = self.ctx.cache.namespace(&self.ctx.settings.namespace) != CachedNamespace::Live;
        let mut blocked = Vec::new();
        let mut gaps: BTreeMap<RepositoryId, Vec<Unrecorded>> = BTreeMap::new();

        for uid in report.rejected.union(&report.failed) {
            let Some(member) = self.observed.members.get(uid) else {
                continue;
            };
            let Some(decision) = plan.decision(uid) else {
                continue;
            };

            let uninstalling =
                namespace_gone || decision.verdict == DeletionVerdict::Orphan(OrphanReason::ApiGoingAway);
            let deleted = member.deleted_at();
            let timed_out = deleted.is_some_and(|at| self.now.duration_since(at) >= RETRY_PERIOD);
            let will_retry = !report.rejected.contains(uid) && !timed_out && !uninstalling;
            if will_retry {
                blocked.push(member.clone());
                continue;
            }

            let unique_id = match self.key {
                QueueKey::Physical(id) => id,
                QueueKey::Unconnected(_) | QueueKey::Unresolved => {
                    member.recorded_unique_id().unwrap_or_default()
                }
            };
            let members = gaps.entry(unique_id.to_owned()).or_default();
            members.push(Unrecorded {
                member: member.clone(),
                uninstalling,
            });
        }

        for (unique_id, mut members) in gaps {
            match self.record_gap(&unique_id).await {
                Ok(()) => self.report_gap(&members).await?,
                Err(Error::NotLeader) => return Err(Error::NotLeader),
                Err(error) => {
                    tracing::warn!(unique_id = unique_id.as_str(), %error, "cannot note in the Lease that retained backups were not recorded");
                    members.retain(|unrecorded| !unrecorded.uninstalling);
                    blocked.extend(members.into_iter().map(|unrecorded| unrecorded.member));
                }
            }
        }

        Ok(blocked)
    }

    async fn record_gap(&mut self, unique_id: &RepositoryId) -> Result<(), Error> {
        let lease = match &mut self.lease {
            Some(lease) => lease,
            // An unknown repository has no Lease.
            None if unique_id.is_empty() => return Ok(()),
            None => &mut DeletionLease::read(self.ctx, unique_id).await?,
        };
        lease.set_journal_gap(self.ctx, Some(self.now)).await
    }

    /// Reports the gap on the repository objects or, if there are none, on the Snapshots. Best effort.
    async fn report_gap(&mut self, members: &[Unrecorded]) -> Result<(), Error> {
        let kind = conditions::JOURNAL_INCOMPLETE;
        let action = "RecordRetainedSnapshot";
        let now = self.now;

        for view in self.repositories() {
            let update =
                self.update_repository(&view, |status| journal::report_write_failure(status, &view, now));
            match update.await {
                Ok(()) if conditions::is_true(&view.status.conditions, kind) => {}
                Ok(()) => {
                    self.warn(&view.key, Reason::JournalIncomplete, WRITE_FAILED, action)
                        .await
                }
                Err(Error::NotLeader) => return Err(Error::NotLeader),
                Err(error) => tracing::warn!(repository = %view.key, %error, "cannot set condition {kind}"),
            }
        }

        if self.observed.repositories.is_empty() {
            for Unrecorded { member, .. } in members {
                tracing::warn!(snapshot = %member.key(), "{WRITE_FAILED}");
                self.ctx
                    .events
                    .warn(member, Reason::JournalIncomplete, WRITE_FAILED, action)
                    .await;
            }
        }

        Ok(())
    }
}

/// Includes snapshots that no scan can find for now, because the Repository or the CRDs may be re-created.
fn needs_entry(verdict: DeletionVerdict) -> bool {
    scan::keeps_data(verdict) || matches!(verdict, DeletionVerdict::Orphan(_))
}

/// The Snapshot's own policy, or Retain if a user skipped the cleanup or the prune was cancelled.
fn recorded_policy(policy: Policy, verdict: DeletionVerdict) -> DeletionPolicy {
    if verdict == DeletionVerdict::Orphan(OrphanReason::Skip)
        || verdict == DeletionVerdict::Retain(RetainReason::PruneCancelled)
    {
        return DeletionPolicy::Retain;
    }

    match policy {
        Policy::Retain | Policy::Unknown => DeletionPolicy::Retain,
        Policy::Delete => DeletionPolicy::Delete,
        Policy::Orphan => DeletionPolicy::Orphan,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_snapshot_left_without_an_object_is_recorded() {
        for reason in RetainReason::ALL {
            let expected = !matches!(reason, RetainReason::SharedSnapshot | RetainReason::MovedToBin);
            assert_eq!(
                needs_entry(DeletionVerdict::Retain(*reason)),
                expected,
                "{reason:?}"
            );
        }
        for reason in OrphanReason::ALL {
            assert!(needs_entry(DeletionVerdict::Orphan(*reason)), "{reason:?}");
        }
    }

    #[test]
    fn skipped_cleanup_and_cancelled_prune_are_recorded_as_retain() {
        let skip = DeletionVerdict::Orphan(OrphanReason::Skip);
        assert_eq!(recorded_policy(Policy::Delete, skip), DeletionPolicy::Retain);
        let cancelled = DeletionVerdict::Retain(RetainReason::PruneCancelled);
        assert_eq!(recorded_policy(Policy::Delete, cancelled), DeletionPolicy::Retain);
        let cascade = DeletionVerdict::Retain(RetainReason::ScheduleDelete);
        assert_eq!(recorded_policy(Policy::Delete, cascade), DeletionPolicy::Delete);
        assert_eq!(recorded_policy(Policy::Orphan, cascade), DeletionPolicy::Orphan);
        assert_eq!(recorded_policy(Policy::Unknown, cascade), DeletionPolicy::Retain);
    }
}
