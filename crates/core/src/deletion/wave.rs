//! Plans all pending snapshot deletions of one repository: applies the per-Snapshot rules, checks the
//! mass-deletion threshold and selects the next delete Job.
//!
//! The [`Plan`] is independent of input order and takes O(n log n) in the number of pending deletions.
//! Duplicate UIDs are ignored. While caches are unsynced or another operator is running, every deletion
//! waits.

use super::ack::{self, Acknowledgement};
use super::batch::{self, Candidate, after};
use super::breaker::{self, Breaker};
use super::exclusive::{self, Turn, Writers};
use super::facts::{
    CacheSync, DeletionQueue, LiveBatch, MemberFacts, OnNamespaceDelete, RepositoryFacts, RepositoryKey,
    Resolution,
};
use super::guard::{self, Context, Guarded};
use super::plan::{Batch, Plan};
use super::report::undecided;
use super::requeue::Requeue;
use super::settings::Settings;
use super::verdict::{DeleteReason, HeldReason, RetainReason, Rule, Verdict, Wait, Withdraw};
use jiff::Timestamp;
use std::collections::{BTreeMap, HashSet};

/// Decides the verdict for every Snapshot in `queue` and whether to submit a batch.
#[must_use]
pub fn wave(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> Plan {
    let repositories = sorted_repositories(queue);
    let members = sorted_members(&queue.members);
    if queue.foreign_manager {
        return undecided(
            &members,
            &repositories,
            Wait::ConflictingOperator,
            after(now, settings.recheck),
        );
    }
    match queue.cache {
        CacheSync::Cold => {
            return undecided(
                &members,
                &repositories,
                Wait::CacheNotSynced,
                after(now, settings.recheck),
            );
        }
        CacheSync::Synced => {}
    }

    let facts = QueueFacts::new(queue, repositories, settings);
    let mut evaluations: Vec<Evaluation<'_>> =
        members.into_iter().map(|member| facts.guard(member)).collect();
    let acknowledgements = facts.acknowledgements(&evaluations, now);
    let breaker = facts.count(&mut evaluations, &acknowledgements, queue);
    for member in &mut evaluations {
        member.apply_breaker(breaker);
    }
    block_shared_ids(&mut evaluations, &queue.without_repository);
    facts.divert_to_bin(&mut evaluations, queue, now);
    let mut requeue = Requeue::new(now, after(now, settings.recheck));
    let withdraw = facts.live_batch(&mut evaluations, now, &mut requeue);
    let submit = facts.select_batch(&mut evaluations, now);

    for member in &evaluations {
        requeue.waits(member.verdict, member.deferred_by);
    }
    let latch_needed = evaluations.iter().any(|m| m.latched && m.could_be_destructive);
    let plans = facts.repository_plans(&evaluations, acknowledgements, breaker, latch_needed, now);
    let latch = facts.queue_latch(&plans, latch_needed, queue.latch.as_ref());
    Plan {
        decisions: evaluations
            .into_iter()
            .map(|member| member.decide(&facts.repositories))
            .collect(),
        repositories: plans,
        latch,
        submit,
        withdraw,
        wake_at: requeue.earliest(),
    }
}

fn sorted_members(members: &[MemberFacts]) -> Vec<&MemberFacts> {
    let mut sorted: Vec<&MemberFacts> = members.iter().collect();
    sorted.sort_by(|a, b| (a.deleted_at, &a.uid).cmp(&(b.deleted_at, &b.uid)));
    let mut seen = HashSet::with_capacity(sorted.len());
    sorted.retain(|member| seen.insert(member.uid.as_str()));
    sorted
}

fn sorted_repositories(queue: &DeletionQueue) -> Vec<&RepositoryFacts> {
    let mut sorted: Vec<&RepositoryFacts> = queue.repositories.iter().collect();
    sorted.sort_by(|a, b| a.key.cmp(&b.key));
    sorted.dedup_by(|a, b| a.key == b.key);
    sorted
}

/// Inputs shared by all Snapshots in the queue.
pub(super) struct QueueFacts<'a> {
    pub(super) repositories: Vec<&'a RepositoryFacts>,
    pub(super) live: Option<&'a LiveBatch>,
    pub(super) live_members: HashSet<&'a str>,
    pub(super) crd_terminating: bool,
    pub(super) latest_held_deletion_at: Option<Timestamp>,
    pub(super) job_cap_reached: bool,
    pub(super) max_batch_size: Option<usize>,
    pub(super) writers: Option<&'a Writers>,
    pub(super) maintenance: bool,
    pub(super) settings: &'a Settings,
    pub(super) threshold: u32,
    /// Thresholds of the queue's repository objects, including those deleted during a hold.
    pub(super) thresholds: BTreeMap<RepositoryKey, u32>,
}

/// Intermediate state of one Snapshot while the rules are applied.
pub(super) struct Evaluation<'a> {
    pub(super) member: &'a MemberFacts,
    pub(super) repository: Option<usize>,
    pub(super) in_batch: bool,
    pub(super) latched: bool,
    pub(super) could_be_destructive: bool,
    pub(super) covered: bool,
    pub(super) guarded: Guarded,
    pub(super) verdict: Verdict,
    pub(super) rule: Rule,
    pub(super) deferred_by: Option<Wait>,
}

impl<'a> QueueFacts<'a> {
    fn new(queue: &'a DeletionQueue, repositories: Vec<&'a RepositoryFacts>, settings: &'a Settings) -> Self {
        let mut thresholds = queue
            .latch
            .as_ref()
            .map(|latch| latch.thresholds.clone())
            .unwrap_or_default();
        for repository in &repositories {
            let threshold = repository.threshold.unwrap_or(settings.default_threshold);
            thresholds.insert(repository.key.clone(), threshold);
        }
        Self {
            latest_held_deletion_at: repositories
                .iter()
                .map(|repository| repository.latest_held_deletion_at)
                .chain(queue.latch.as_ref().map(|latch| latch.latest_held_deletion_at))
                .flatten()
                .max(),
            thresholds,
            repositories,
            live: queue.live.as_ref(),
            live_members: queue
                .live
                .iter()
                .flat_map(|live| live.members.iter().map(String::as_str))
                .collect(),
            crd_terminating: queue.crd_terminating,
            job_cap_reached: settings.max_jobs != 0 && queue.live_jobs_in_cluster >= settings.max_jobs,
            max_batch_size: queue.max_batch_size,
            writers: queue.writers.as_ref(),
            maintenance: queue.maintenance,
            threshold: breaker::strictest_threshold(&queue.repositories, settings),
            settings,
        }
    }

    fn context(&self, member: &MemberFacts, repository: Option<usize>) -> Context {
        Context {
            crd_terminating: self.crd_terminating,
            on_namespace_delete: repository.map_or(OnNamespaceDelete::Unknown, |index| {
                self.repositories[index].on_namespace_delete
            }),
            in_queue: repository.is_some(),
            latched: breaker::is_latched(member, self.latest_held_deletion_at),
        }
    }

    /// Applies the in-flight check and rules 1 to 8 (`docs/design/deletion.md#deletion-rules`).
    fn guard(&self, member: &'a MemberFacts) -> Evaluation<'a> {
        let repository = match &member.repository {
            Resolution::Resolved(key) => self
                .repositories
                .binary_search_by(|facts| facts.key.cmp(key))
                .ok(),
            Resolution::Gone | Resolution::Unreadable => None,
        };
        let context = self.context(member, repository);
        let in_batch = self.live_members.contains(member.uid.as_str());
        let in_flight = in_batch && self.live.is_some_and(|live| live.started);
        let guarded = if in_flight {
            Guarded::Decided(Verdict::InFlight, Rule::InFlight)
        } else {
            guard::evaluate(member, &context)
        };
        // External deletions default to Held until the breaker is evaluated.
        let (verdict, rule) = match guarded {
            Guarded::Decided(verdict, rule) => (verdict, rule),
            Guarded::Prune => (
                Verdict::Delete(DeleteReason::OperatorPrune),
                Rule::PruneAnnotation,
            ),
            Guarded::External => (Verdict::Held(HeldReason::MassDeletionBreaker), Rule::Breaker),
        };
        Evaluation {
            member,
            repository,
            in_batch,
            latched: context.latched,
            could_be_destructive: if in_flight {
                // The Job may delete the data regardless of the current facts.
                !guard::is_own_prune(member, context.latched)
            } else {
                guard::could_be_destructive(member, &context)
            },
            covered: false,
            guarded,
            verdict,
            rule,
            deferred_by: None,
        }
    }

    fn acknowledgements(&self, evaluations: &[Evaluation<'_>], now: Timestamp) -> Vec<Acknowledgement> {
        let mut newest: Vec<Option<Timestamp>> = vec![None; self.repositories.len()];
        for member in evaluations.iter().filter(|member| member.could_be_destructive) {
            if let Some(slot) = member.repository.and_then(|index| newest.get_mut(index)) {
                *slot = (*slot).max(Some(member.member.deleted_at));
            }
        }
        self.repositories
            .iter()
            .zip(newest)
            .map(|(facts, newest)| ack::read(facts, newest, now))
            .collect()
    }

    /// Marks acknowledged deletions and counts the others that could be external and destructive.
    fn count(
        &self,
        evaluations: &mut [Evaluation<'_>],
        acknowledgements: &[Acknowledgement],
        queue: &DeletionQueue,
    ) -> Breaker {
        let mut count = 0;
        for member in evaluations.iter_mut() {
            // An acknowledgement does not cover a Snapshot that records another repository object.
            let recorded_here = match (&member.member.pin, &member.member.repository) {
                (Some(pin), Resolution::Resolved(key)) => pin == key,
                (Some(_), Resolution::Gone | Resolution::Unreadable) => false,
                (None, _) => true,
            };
            member.covered = member
                .repository
                .filter(|_| recorded_here)
                .and_then(|index| acknowledgements[index].in_force)
                .is_some_and(|effective| member.member.deleted_at <= effective);
            count += usize::from(member.could_be_destructive && !member.covered);
        }
        // Count unresolved Snapshots under the queue's least protective setting.
        let opted_in = self
            .repositories
            .iter()
            .any(|r| r.on_namespace_delete == OnNamespaceDelete::Delete);
        let widest = if opted_in {
            OnNamespaceDelete::Delete
        } else {
            OnNamespaceDelete::Unknown
        };
        for member in &queue.without_repository {
            let context = Context {
                on_namespace_delete: widest,
                ..self.context(member, None)
            };
            count += usize::from(guard::could_be_destructive(member, &context));
        }
        Breaker {
            threshold: self.threshold,
            count,
            latch_threshold: breaker::strictest(
                self.thresholds.values().map(|threshold| Some(*threshold)),
                self.settings.default_threshold,
            ),
        }
    }

    /// Sends unapproved deletions to the bin after the quiet window, and undeleted ones at once
    /// (`docs/design/bin.md#entering-the-bin`). No Job is needed, so other Jobs and backoffs do not delay them.
    fn divert_to_bin(&self, evaluations: &mut [Evaluation<'a>], queue: &DeletionQueue, now: Timestamp) {
        let enabled = self.settings.recovery_window(&queue.repositories).is_positive();
        let mut waiting = Vec::new();
        let mut candidates = Vec::new();
        for evaluation in evaluations {
            let member = evaluation.member;
            let own = evaluation.repository.map(|index| self.repositories[index]);
            let Some(own) = own.filter(|_| !queue.expired.contains(&member.uid)) else {
                continue;
            };
            let verdict = evaluation.verdict;
            if queue.undelete.contains(&member.uid) && (verdict.deletes() || verdict.is_held()) {
                evaluation.verdict = Verdict::Retain(RetainReason::MovedToBin);
                let unconnected = (!own.connected).then_some(Wait::RepositoryNotConnected);
                evaluation.deferred_by = batch::uncertainty(member).or(unconnected);
            } else if let Verdict::Delete(reason) = verdict
                && enabled
                && reason != DeleteReason::Acknowledged
            {
                evaluation.verdict = Verdict::Retain(RetainReason::MovedToBin);
                let stopped = batch::stopped(&self.repositories, own, self.settings);
                evaluation.deferred_by = evaluation.deferred_by.or(stopped);
                if evaluation.deferred_by.is_none() {
                    waiting.push(evaluation);
                    let repository = &own.key;
                    candidates.push(Candidate {
                        member,
                        repository,
                        reason,
                    });
                }
            }
        }
        let windows = batch::quiet_window(&candidates, self.settings, now);
        for (evaluation, until) in waiting.into_iter().zip(windows) {
            evaluation.deferred_by = until.map(Wait::QuietWindow);
        }
    }

    /// Defers the Snapshots of a Job that has not started, and decides whether to cancel the Job.
    fn live_batch(
        &self,
        evaluations: &mut [Evaluation<'_>],
        now: Timestamp,
        requeue: &mut Requeue,
    ) -> Option<Withdraw> {
        let live = self.live.filter(|live| !live.started)?;
        let start_by = after(live.created_at, self.settings.start_within);
        requeue.at(start_by);
        let mut found = 0;
        let mut deletable = true;
        for member in evaluations.iter().filter(|member| member.in_batch) {
            found += 1;
            let stopped = member.repository.and_then(|index| {
                batch::stopped(&self.repositories, self.repositories[index], self.settings)
            });
            deletable &= member.verdict.deletes() && member.deferred_by.is_none() && stopped.is_none();
        }
        // A missing Snapshot had its finalizer removed manually, possibly to keep the data.
        deletable &= found == self.live_members.len();
        let withdraw = if !deletable {
            Some(Withdraw::MemberNotDeletable)
        } else if start_by <= now {
            Some(Withdraw::NotStarted)
        } else {
            None
        };
        for member in evaluations
            .iter_mut()
            .filter(|member| member.in_batch && member.deferred_by.is_none())
        {
            member.deferred_by = Some(if withdraw.is_some() {
                Wait::JobCancelling
            } else {
                Wait::JobNotStarted
            });
        }
        withdraw
    }

    /// Selects the batch to submit and records why every other deletion is deferred.
    fn select_batch(&self, evaluations: &mut [Evaluation<'a>], now: Timestamp) -> Option<Batch> {
        let mut eligible: Vec<usize> = Vec::new();
        let mut candidates: Vec<Candidate<'a>> = Vec::new();
        for (position, member) in evaluations.iter_mut().enumerate() {
            let Verdict::Delete(reason) = member.verdict else {
                continue;
            };
            if member.deferred_by.is_some() {
                continue;
            }
            let Some(own) = member.repository.map(|index| self.repositories[index]) else {
                member.deferred_by = Some(Wait::RepositoryMismatch);
                continue;
            };
            member.deferred_by = batch::stopped(&self.repositories, own, self.settings)
                .or_else(|| batch::backing_off(member.member, own, self.settings, now))
                .or_else(|| self.live.map(|_| Wait::BatchRunning));
            if member.deferred_by.is_none() {
                eligible.push(position);
                candidates.push(Candidate {
                    member: member.member,
                    repository: &own.key,
                    reason,
                });
            }
        }
        let mut ready: Vec<Candidate<'a>> = Vec::new();
        let windows = batch::quiet_window(&candidates, self.settings, now);
        let writers = self
            .writers
            .and_then(|writers| match exclusive::turn(writers, now) {
                Turn::Alone | Turn::ConcurrentWithWriters => None,
                Turn::AfterWriters(until) => Some(Wait::BackupsRunning(until)),
                Turn::BackupsHavePriority(until) => Some(Wait::BackupsHavePriority(until)),
            });
        for ((position, candidate), window) in eligible.into_iter().zip(candidates).zip(windows) {
            evaluations[position].deferred_by = match window {
                Some(until) => Some(Wait::QuietWindow(until)),
                None if self.job_cap_reached => Some(Wait::JobLimitReached),
                None if self.maintenance => Some(Wait::MaintenanceRunning),
                None if writers.is_some() => writers,
                None => {
                    ready.push(candidate);
                    Some(batch::left_behind(&candidate))
                }
            };
        }
        let submit = batch::cut(&ready, self.settings, self.max_batch_size)?;
        let in_batch: HashSet<&str> = submit.members.iter().map(String::as_str).collect();
        for member in evaluations
            .iter_mut()
            .filter(|member| in_batch.contains(member.member.uid.as_str()))
        {
            member.deferred_by = None;
        }
        Some(submit)
    }
}

impl Evaluation<'_> {
    /// Applies rule 9 if no earlier rule matched.
    fn apply_breaker(&mut self, breaker: Breaker) {
        match self.guarded {
            Guarded::Decided(..) | Guarded::Prune => {}
            Guarded::External => self.verdict = breaker::evaluate(breaker, self.covered, self.latched),
        }
        if self.verdict.deletes() {
            self.deferred_by = batch::uncertainty(self.member);
        }
    }
}

/// Blocks deletions whose snapshot ID is also recorded by a held or waiting Snapshot.
fn block_shared_ids(evaluations: &mut [Evaluation<'_>], without_repository: &[MemberFacts]) {
    fn id(member: &MemberFacts) -> Option<&str> {
        member.snapshot.as_ref().map(|snapshot| snapshot.id.as_str())
    }
    let blocked_ids: HashSet<&str> = evaluations
        .iter()
        .filter(|member| match member.verdict {
            Verdict::Held(_) | Verdict::Wait(_) => true,
            Verdict::Delete(_) => member.deferred_by.is_some(),
            Verdict::InFlight | Verdict::NoData(_) | Verdict::Orphan(_) | Verdict::Retain(_) => false,
        })
        .filter_map(|member| id(member.member))
        .chain(without_repository.iter().filter_map(id))
        .collect();
    if blocked_ids.is_empty() {
        return;
    }
    for member in evaluations
        .iter_mut()
        .filter(|member| member.verdict.deletes() && member.deferred_by.is_none())
    {
        if id(member.member).is_some_and(|id| blocked_ids.contains(id)) {
            member.deferred_by = Some(Wait::SharedWithPending);
        }
    }
}
