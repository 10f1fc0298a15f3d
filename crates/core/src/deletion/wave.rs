//! Plans all pending snapshot deletions of one repository: applies the per-Snapshot rules, checks the
//! mass-deletion threshold and selects the next delete Job.
//!
//! The [`DeletionPlan`] is independent of input order and takes O(n log n) in the number of pending deletions.
//! Duplicate UIDs are ignored. While caches are unsynced or another operator is running, every deletion
//! waits.

use super::ack::{self, Acknowledgement};
use super::breaker::{self, Breaker};
use super::facts::{
    CacheSync, DeletionQueue, OnNamespaceDelete, RepositoryFacts, RepositoryKey, Resolution, SnapshotFacts,
};
use super::guard::{self, Context, Guarded};
use super::plan::{Decision, DeletionPlan, HeldChange};
use super::report::undecided;
use super::requeue::Requeue;
use super::settings::Settings;
use super::verdict::{DeleteReason, DeletionVerdict, HeldReason, RetainReason, Rule, Wait};
use crate::ids::SnapshotId;
use crate::purge::batch::{self, Candidate, after};
use crate::purge::{self, ExpiredEntry};
use jiff::Timestamp;
use std::collections::{BTreeMap, HashSet};

/// Decides the verdict for every member of `queue` and whether to submit a batch.
///
/// 1. Applies rules 1 to 8 to each Snapshot, counts the deletions that may be destructive, and applies the breaker.
/// 2. Sends unapproved deletions to the recycle bin.
/// 3. Passes the remaining deletions and the expired bin entries to [`purge`], which selects the batch.
///
/// A deletion with an unknown input counts toward the threshold, but is neither binned nor submitted.
///
/// # Examples
///
/// Ten deletions reach the default threshold, so all of them are held:
///
/// ```
/// use holdfast_core::deletion::*;
///
/// let now = "2026-01-01T00:00:00Z".parse()?;
/// # let key = RepositoryKey::ClusterRepository { name: "nas".into() };
/// # let repository = RepositoryFacts {
/// #     key: key.clone(), threshold: None, recovery_window: None, on_namespace_delete: OnNamespaceDelete::Orphan,
/// #     suspend: false, read_only: false, connected: true, acknowledgement: None, recorded_acknowledgement: None,
/// #     rejected_acknowledgement: None, latest_held_deletion_at: None, backoff_until: None,
/// # };
/// # let deleted_by_user = |n: u32| SnapshotFacts {
/// #     uid: n.to_string(), namespace: "shop".into(), name: format!("db-{n}"), deleted_at: now, first_seen: now,
/// #     skip: false, pruned_by: PrunedBy::None, pruned_at: None, reannotated: false, policy: Policy::Delete,
/// #     cascade: Cascade::Retain, owner: Owner::None, namespace_state: NamespaceState::Live,
/// #     recorded_repository: Some(key.clone()), repository: Resolution::Resolved(key.clone()),
/// #     snapshot: Some(RecordedSnapshot { id: n.to_string().into(), source: Some("db@shop:/data".into()), start: None }),
/// #     sharing: Sharing::Alone, mover: OwnMover::None, held: HeldCondition::NotHeld,
/// #     job_namespace: JobNamespace::Active, attempts: 0, next_attempt_at: None, isolated: false, document_bytes: 0,
/// # };
/// let queue = DeletionQueue {
///     repositories: vec![repository],
///     snapshots: (0..10).map(deleted_by_user).collect(),
///     cache: CacheSync::Synced,
///     ..DeletionQueue::default()
/// };
///
/// let plan = wave(&queue, &Settings::default(), now);
/// assert!(plan.decisions.iter().all(|decision| decision.verdict.is_held()));
/// assert_eq!(plan.submit, None);
/// # Ok::<(), jiff::Error>(())
/// ```
#[must_use]
pub fn wave(queue: &DeletionQueue, settings: &Settings, now: Timestamp) -> DeletionPlan {
    let repositories = sorted_repositories(queue);
    let members = sorted_members(&queue.snapshots);
    let recheck_at = after(now, settings.recheck);

    if queue.foreign_manager {
        return undecided(&members, &repositories, Wait::ConflictingOperator, recheck_at);
    }
    match queue.cache {
        CacheSync::Cold => return undecided(&members, &repositories, Wait::CacheNotSynced, recheck_at),
        CacheSync::Synced => {}
    }

    let facts = QueueFacts::new(queue, repositories, settings);
    let mut evaluations: Vec<Evaluation<'_>> =
        members.into_iter().map(|member| facts.guard(member)).collect();
    let acknowledgements = facts.acknowledgements(&evaluations, now);
    for member in &mut evaluations {
        member.acknowledged = member.is_approved_by(&acknowledgements);
    }

    let breaker = facts.breaker(&evaluations, queue);
    for member in &mut evaluations {
        member.apply_breaker(breaker);
    }

    let blocked_ids = block_shared_ids(&mut evaluations, &queue.without_repository);
    facts.divert_to_bin(&mut evaluations, queue, now);

    let mut candidates: Vec<_> = evaluations
        .iter()
        .filter_map(|member| facts.candidate(member))
        .collect();
    let mut entries = Vec::new();
    for entry in &queue.expired {
        let decision = facts.decide_entry(entry, queue, &blocked_ids);
        if decision.verdict.deletes() && decision.deferred_by.is_none() {
            candidates.extend(entry.candidate(queue));
        }
        entries.push(decision);
    }
    let purge = purge::plan(queue, candidates, settings, now);
    let purge_wait = |uid: &str| purge.waits.get(uid).copied();

    let mut requeue = Requeue::new(now, recheck_at);
    if let Some(start_by) = purge.start_by {
        requeue.at(start_by);
    }
    for entry in &mut entries {
        entry.deferred_by = entry.deferred_by.or(purge_wait(&entry.uid));
        requeue.for_wait(entry.verdict, entry.deferred_by);
    }
    for member in &mut evaluations {
        member.deferred_by = member.deferred_by.or(purge_wait(&member.facts.uid));
        requeue.for_wait(member.verdict, member.deferred_by);
    }

    let plans = facts.repository_plans(&evaluations, acknowledgements, breaker, now);
    let latch = facts.queue_latch(&plans, &evaluations, queue.latch.as_ref());
    DeletionPlan {
        decisions: evaluations
            .into_iter()
            .map(|member| member.decide(&facts.repositories))
            .chain(entries)
            .collect(),
        repositories: plans,
        latch,
        submit: purge.submit,
        withdraw: purge.withdraw,
        wake_at: requeue.earliest(),
    }
}

fn sorted_members(members: &[SnapshotFacts]) -> Vec<&SnapshotFacts> {
    let mut sorted: Vec<&SnapshotFacts> = members.iter().collect();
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
    /// UIDs of the members of a delete Job that may have started.
    in_flight: HashSet<&'a str>,
    pub(super) crd_terminating: bool,
    pub(super) latest_held_deletion_at: Option<Timestamp>,
    pub(super) settings: &'a Settings,
    pub(super) threshold: u32,
    /// Thresholds of the queue's repository objects, including those deleted during a hold.
    pub(super) thresholds: BTreeMap<RepositoryKey, u32>,
}

/// Intermediate state of one Snapshot while the rules are applied.
pub(super) struct Evaluation<'a> {
    pub(super) facts: &'a SnapshotFacts,
    /// Position in [`QueueFacts::repositories`].
    pub(super) repository: Option<usize>,
    pub(super) latched: bool,
    pub(super) could_be_destructive: bool,
    pub(super) acknowledged: bool,
    pub(super) guarded: Guarded,
    pub(super) verdict: DeletionVerdict,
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
            in_flight: queue
                .live
                .iter()
                .filter(|live| live.started)
                .flat_map(|live| live.members.iter().map(String::as_str))
                .collect(),
            crd_terminating: queue.crd_terminating,
            threshold: breaker::strictest_threshold(&queue.repositories, settings),
            settings,
        }
    }

    fn context(&self, member: &SnapshotFacts, repository: Option<usize>) -> Context {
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
    fn guard(&self, member: &'a SnapshotFacts) -> Evaluation<'a> {
        let repository = match &member.repository {
            Resolution::Resolved(key) => self
                .repositories
                .binary_search_by(|facts| facts.key.cmp(key))
                .ok(),
            Resolution::Gone | Resolution::Unreadable => None,
        };
        let context = self.context(member, repository);

        let in_flight = self.in_flight.contains(member.uid.as_str());
        let guarded = if in_flight {
            Guarded::Decided(DeletionVerdict::InFlight, Rule::InFlight)
        } else {
            guard::evaluate(member, &context)
        };

        // External deletions default to Held until the breaker is evaluated.
        let (verdict, rule) = match guarded {
            Guarded::Decided(verdict, rule) => (verdict, rule),
            Guarded::Prune => (
                DeletionVerdict::Delete(DeleteReason::OperatorPrune),
                Rule::PruneAnnotation,
            ),
            Guarded::External => (
                DeletionVerdict::Held(HeldReason::MassDeletionBreaker),
                Rule::Breaker,
            ),
        };

        Evaluation {
            facts: member,
            repository,
            latched: context.latched,
            could_be_destructive: if in_flight {
                // The Job may delete the data regardless of the current facts.
                context.latched || !guard::is_own_prune(member)
            } else {
                guard::could_be_destructive(member, &context)
            },
            acknowledged: false,
            guarded,
            verdict,
            rule,
            deferred_by: None,
        }
    }

    /// Reads each repository object's acknowledgement, which can cover at most that object's newest pending deletion or
    /// the present time.
    fn acknowledgements(&self, evaluations: &[Evaluation<'_>], now: Timestamp) -> Vec<Acknowledgement> {
        let mut newest: Vec<Option<Timestamp>> = vec![None; self.repositories.len()];
        for member in evaluations.iter().filter(|member| member.could_be_destructive) {
            if let Some(slot) = member.repository.and_then(|index| newest.get_mut(index)) {
                *slot = (*slot).max(Some(member.facts.deleted_at));
            }
        }

        self.repositories
            .iter()
            .zip(newest)
            .map(|(facts, newest)| ack::read(facts, newest, now))
            .collect()
    }

    /// The thresholds, and the number of unacknowledged deletions that could be external and destructive.
    fn breaker(&self, evaluations: &[Evaluation<'_>], queue: &DeletionQueue) -> Breaker {
        let mut count = evaluations
            .iter()
            .filter(|member| member.could_be_destructive && !member.acknowledged)
            .count();

        // Count unresolved Snapshots under the queue's least protective setting.
        let opted_in = self
            .repositories
            .iter()
            .any(|repository| repository.on_namespace_delete == OnNamespaceDelete::Delete);
        let on_namespace_delete = if opted_in {
            OnNamespaceDelete::Delete
        } else {
            OnNamespaceDelete::Unknown
        };
        for member in &queue.without_repository {
            let context = Context {
                on_namespace_delete,
                ..self.context(member, None)
            };
            if guard::could_be_destructive(member, &context) {
                count += 1;
            }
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

    /// `None` unless the rules allow deleting the Snapshot's data now.
    fn candidate(&self, evaluation: &Evaluation<'a>) -> Option<Candidate<'a>> {
        let DeletionVerdict::Delete(reason) = evaluation.verdict else {
            return None;
        };
        if evaluation.deferred_by.is_some() {
            return None;
        }

        let snapshot = evaluation.facts;
        Some(Candidate {
            uid: &snapshot.uid,
            repository: self.repositories[evaluation.repository?],
            reason,
            deleted_at: snapshot.deleted_at,
            first_seen: snapshot.first_seen,
            attempts: snapshot.attempts,
            next_attempt_at: snapshot.next_attempt_at,
            isolated: snapshot.recorded_repository.is_none() || snapshot.isolated,
            document_bytes: snapshot.document_bytes,
        })
    }

    fn decide_entry(
        &self,
        entry: &ExpiredEntry,
        queue: &DeletionQueue,
        blocked_ids: &HashSet<&SnapshotId>,
    ) -> Decision {
        let (verdict, rule) = if self.in_flight.contains(entry.uid.as_str()) {
            (DeletionVerdict::InFlight, Rule::InFlight)
        } else {
            (entry.verdict(queue), Rule::Expiry)
        };
        let blocked = verdict.deletes() && blocked_ids.contains(&entry.snapshot_id);

        Decision {
            uid: entry.uid.clone(),
            repository: entry
                .repository_in(queue)
                .map(|repository| repository.key.clone()),
            has_recorded_repository: true,
            verdict,
            rule,
            deferred_by: verdict.wait().or(blocked.then_some(Wait::SharedWithPending)),
            held_change: HeldChange::Keep,
        }
    }

    /// Sends unapproved deletions to the bin after the quiet window, and undeleted ones at once
    /// (`docs/design/bin.md#entering-the-bin`). No Job is needed, so other Jobs and backoffs do not delay them.
    fn divert_to_bin(&self, evaluations: &mut [Evaluation<'a>], queue: &DeletionQueue, now: Timestamp) {
        let enabled = self.settings.recovery_window(&queue.repositories).is_positive();
        let mut waiting = Vec::new();
        let mut candidates = Vec::new();

        for evaluation in evaluations {
            let member = evaluation.facts;
            let repository_facts = evaluation.repository.map(|index| self.repositories[index]);
            let Some(repository_facts) = repository_facts else {
                continue;
            };

            let verdict = evaluation.verdict;
            // An approver has seen only the deletions that were held.
            let approved =
                evaluation.latched && verdict == DeletionVerdict::Delete(DeleteReason::Acknowledged);

            if queue.undelete.contains(&member.uid) && (verdict.deletes() || verdict.is_held()) {
                evaluation.verdict = DeletionVerdict::Retain(RetainReason::MovedToBin);
                let unconnected = (!repository_facts.connected).then_some(Wait::RepositoryNotConnected);
                evaluation.deferred_by = guard::uncertainty(member).or(unconnected);
            } else if enabled && verdict.deletes() && !approved {
                let stopped = batch::stopped(&queue.repositories, repository_facts, self.settings);
                evaluation.deferred_by = evaluation.deferred_by.or(stopped);
                let candidate = self.candidate(evaluation);
                evaluation.verdict = DeletionVerdict::Retain(RetainReason::MovedToBin);
                if let Some(candidate) = candidate {
                    waiting.push(evaluation);
                    candidates.push(candidate);
                }
            }
        }

        let windows = batch::quiet_window(&candidates, self.settings, now);
        for (evaluation, until) in waiting.into_iter().zip(windows) {
            evaluation.deferred_by = until.map(Wait::QuietWindow);
        }
    }
}

impl Evaluation<'_> {
    /// `acknowledgements` are in the order of [`QueueFacts::repositories`].
    fn is_approved_by(&self, acknowledgements: &[Acknowledgement]) -> bool {
        let approved_until = self.repository.and_then(|index| acknowledgements[index].in_force);

        // An acknowledgement does not cover a Snapshot that records another repository object.
        self.facts.matches_recorded_repository()
            && approved_until.is_some_and(|until| self.facts.deleted_at <= until)
    }

    /// Applies rule 9 if no earlier rule matched.
    fn apply_breaker(&mut self, breaker: Breaker) {
        match self.guarded {
            Guarded::Decided(..) | Guarded::Prune => {}
            Guarded::External => {
                let deletion = breaker::Deletion {
                    acknowledged: self.acknowledged,
                    latched: self.latched,
                };
                self.verdict = breaker::evaluate(breaker, deletion);
            }
        }

        if self.verdict.deletes() {
            self.deferred_by = guard::uncertainty(self.facts);
        }
    }

    /// Whether the data may still turn out to be needed, so that no other object may delete it.
    fn is_held_or_waiting(&self) -> bool {
        match self.verdict {
            DeletionVerdict::Held(_) | DeletionVerdict::Wait(_) => true,
            DeletionVerdict::Delete(_) => self.deferred_by.is_some(),
            DeletionVerdict::InFlight
            | DeletionVerdict::NoData(_)
            | DeletionVerdict::Orphan(_)
            | DeletionVerdict::Retain(_) => false,
        }
    }
}

/// Blocks deletions whose snapshot ID is also recorded by a held or waiting Snapshot, and returns those IDs.
fn block_shared_ids<'a>(
    evaluations: &mut [Evaluation<'a>],
    without_repository: &'a [SnapshotFacts],
) -> HashSet<&'a SnapshotId> {
    fn id(member: &SnapshotFacts) -> Option<&SnapshotId> {
        member.snapshot.as_ref().map(|snapshot| &snapshot.id)
    }

    let blocked_ids: HashSet<&SnapshotId> = evaluations
        .iter()
        .filter(|member| member.is_held_or_waiting())
        .filter_map(|member| id(member.facts))
        .chain(without_repository.iter().filter_map(id))
        .collect();

    for member in evaluations
        .iter_mut()
        .filter(|member| member.verdict.deletes() && member.deferred_by.is_none())
    {
        if id(member.facts).is_some_and(|id| blocked_ids.contains(id)) {
            member.deferred_by = Some(Wait::SharedWithPending);
        }
    }

    blocked_ids
}
