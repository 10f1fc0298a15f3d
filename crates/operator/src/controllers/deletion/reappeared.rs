//! Decides about deleted snapshots that a scan has found in the repository again (`docs/design.md` 3.6).
//!
//! Below the mass-deletion threshold they are deleted again by an ordinary delete Job. Otherwise they are held until a
//! user approves, because the bucket may have been rolled back on purpose. A snapshot that has a Snapshot object again
//! is left alone.

use super::submit::{Candidate, Item, Submission};
use super::{CACHE_DELAY, MAX_DELAY, POLL_DELAY, Reconciler, preflight, settings};
use crate::cache::facts::{self, ANNOTATION_KEYS};
use crate::cache::keys::RepositoryKey;
use crate::cache::queue::Uncached;
use crate::cache::views::RepositoryView;
use crate::context::Error;
use crate::repository::batch_log::{self, LogEntry};
use crate::repository::verification;
use holdfast_api::conditions;
use holdfast_api::repository::ScanDue;
use holdfast_core::backoff;
use holdfast_core::deletion::batch::stopped;
use holdfast_core::deletion::breaker::strictest_threshold;
use holdfast_core::deletion::exclusive::{self, Turn};
use holdfast_core::deletion::names::job_name;
use holdfast_core::deletion::verification::{Reappeared, ReappearedAction, judge};
use holdfast_core::deletion::{ack, messages};
use holdfast_protocol::work::BatchMember;

impl Reconciler<'_> {
    /// Holds or submits reappeared snapshots. Call only while the queue has no other delete Job.
    pub(super) async fn reconcile_reappeared(&mut self) -> Result<(), Error> {
        for view in self.repositories() {
            let Some((found, decision)) = self.decide_reappeared(&view) else {
                continue;
            };
            let Some(entries) = batch_log::reappeared(self.ctx, &view.key).await? else {
                self.keep_reappeared(&view).await?;
                continue;
            };
            self.report_reappeared(&view, &found, decision).await?;
            match decision {
                ReappearedAction::Held => continue,
                ReappearedAction::Later(at) => self.requeue_after(self.time_until(at).min(MAX_DELAY)),
                ReappearedAction::Delete(_) => {
                    self.requeue_after(POLL_DELAY);
                    let candidate = Candidate::Reappeared(entries);
                    self.submit_batch(&view.key, candidate).await?;
                }
            }
            break;
        }
        Ok(())
    }

    fn decide_reappeared(&self, view: &RepositoryView) -> Option<(Reappeared, ReappearedAction)> {
        let status = view.protection().reappeared?;
        let found = Reappeared {
            count: usize::try_from(status.count).unwrap_or(usize::MAX),
            found_at: status.found_at,
            held: status.held,
            next_attempt_at: status.next_attempt_at,
        };
        let threshold = strictest_threshold(&self.observed.queue.repositories, &settings(self.ctx));
        let approved = ack::read(&facts::repository(view), None, self.now).in_force;
        let decision = judge(&found, threshold, approved, self.now);
        Some((found, decision))
    }

    fn may_delete_reappeared(&self, view: &RepositoryView, uncached: &Uncached) -> bool {
        let settings = settings(self.ctx);
        let repositories: Vec<_> = self.observed.queue.repositories.iter().collect();
        let turn = uncached.writers.as_ref().map(|w| exclusive::turn(w, self.now));
        matches!(
            self.decide_reappeared(view),
            Some((_, ReappearedAction::Delete(_)))
        ) && stopped(&repositories, &facts::repository(view), &settings).is_none()
            && uncached.jobs_in_cluster.is_none_or(|n| n < settings.max_jobs)
            && matches!(turn, None | Some(Turn::Alone | Turn::ConcurrentWithWriters))
    }

    /// Repeats the decision on uncached reads.
    pub(super) async fn confirm_reappeared(
        &mut self,
        key: &RepositoryKey,
        mut entries: Vec<LogEntry>,
        uncached: &Uncached,
    ) -> Result<Option<Submission>, Error> {
        self.observed
            .refresh_repositories(self.key, &uncached.repositories);
        let repository = self.repository(key);
        let Some(repository) = repository.filter(|view| self.may_delete_reappeared(view, uncached)) else {
            return Ok(None);
        };
        let ids = entries.iter().map(|entry| entry.snapshot.clone()).collect();
        let (unowned, total) = (preflight::unowned(self.ctx, self.key, ids).await?, entries.len());
        entries.retain(|entry| unowned.contains(&entry.snapshot));
        if entries.len() < total {
            self.set_reappeared(&repository, &entries, false).await?;
            self.requeue_after(CACHE_DELAY);
            return Ok(None);
        }
        entries.truncate(settings(self.ctx).max_members);
        entries.sort_by(|a, b| a.uid.cmp(&b.uid));
        let uids: Vec<&str> = entries.iter().map(|entry| entry.uid.as_str()).collect();
        Ok(job_name(key, &uids).ok().map(|job_name| Submission {
            repository,
            job_name,
            items: entries.into_iter().map(item).collect(),
            kept: Vec::new(),
        }))
    }

    /// Stores the snapshots that remain to be deleted, with a backoff if the last attempt `failed`.
    pub(super) async fn set_reappeared(
        &mut self,
        view: &RepositoryView,
        remaining: &[LogEntry],
        failed: bool,
    ) -> Result<(), Error> {
        let (now, generation) = (self.now, view.metadata.generation);
        // The ConfigMap must exist for as long as the status refers to it.
        if remaining.is_empty() {
            self.update_repository(view, |status| {
                let message = "The reappeared snapshots were deleted again, or now have Snapshot objects.";
                verification::clear(status, "DeletedAgain", message, generation, now);
            })
            .await?;
            return batch_log::set_reappeared(self.ctx, view, remaining, now).await;
        }
        batch_log::set_reappeared(self.ctx, view, remaining, now).await?;
        self.update_repository(view, |status| {
            if let Some(reappeared) = &mut status.deletion_protection.get_or_insert_default().reappeared {
                reappeared.count = u32::try_from(remaining.len()).unwrap_or(u32::MAX);
                if failed {
                    let attempts = reappeared.attempts.unwrap_or_default().saturating_add(1);
                    reappeared.attempts = Some(attempts);
                    reappeared.next_attempt_at = Some(backoff::MEMBER.next(attempts, now));
                }
            }
        })
        .await
    }

    async fn keep_reappeared(&mut self, view: &RepositoryView) -> Result<(), Error> {
        let now = self.now;
        let message = "The record of the reappeared snapshots expired or was deleted. Their data is kept, and \
                       the next scan creates Snapshots with origin: discovered for them.";
        self.update_repository(view, |status| {
            verification::clear(status, "Forgotten", message, view.metadata.generation, now);
            status.catalog.get_or_insert_default().scan_due = Some(ScanDue { since: now, at: now });
        })
        .await
    }

    async fn report_reappeared(
        &mut self,
        view: &RepositoryView,
        found: &Reappeared,
        decision: ReappearedAction,
    ) -> Result<(), Error> {
        let (kind, now) = (conditions::DELETED_SNAPSHOTS_REAPPEARED, self.now);
        let message = messages::reappeared(ANNOTATION_KEYS, &view.key, found, decision);
        let reason = match decision {
            ReappearedAction::Held => "ThresholdExceeded",
            ReappearedAction::Delete(reason) => reason.reason(),
            ReappearedAction::Later(_) => "BackingOff",
        };
        self.update_repository(view, |status| {
            if let Some(reappeared) = &mut status.deletion_protection.get_or_insert_default().reappeared {
                reappeared.held |= decision == ReappearedAction::Held;
            }
            let (list, generation) = (&mut status.conditions, view.metadata.generation);
            conditions::set(list, kind, true, reason, &message, generation, now);
        })
        .await?;
        if decision == ReappearedAction::Held && !found.held {
            self.warn(&view.key, kind, &message, "AcknowledgeMassDeletion")
                .await;
        }
        Ok(())
    }
}

fn item(log: LogEntry) -> Item {
    Item {
        spec: BatchMember {
            uid: log.uid.clone(),
            snapshot_id: log.snapshot.clone(),
            source: log.source.clone(),
            start_time: log.start_time,
            justified_by: None,
            seen_here: true,
        },
        log,
        assignment: None,
    }
}
