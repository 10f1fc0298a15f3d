//! Decides what to do with the entries in one repository's bin (`docs/design/bin.md#reviewing-the-bin`).
//!
//! A [`Review`] remembers a summary of each source, and reads a source's entries again only if the source has changed
//! or has work left, or if a setting has changed. The cost of one deletion therefore does not depend on the size of the
//! bin. The summaries are derived from the cache, so losing them costs only time.

use super::class;
use crate::cache::keys::{self, ObjectKey, QueueKey, RepositoryKey};
use crate::cache::recycle_bin::SourceKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, CachedNamespace, Term, retention};
use crate::deletion::facts;
use crate::deletion::member::is_confirmed;
use crate::identity;
use crate::purge::BatchJob;
use crate::repository_state::binned::storage_id;
use crate::repository_state::storage::Address;
use holdfast_api::bin::{Cause, DeletedSnapshotStatus, Hold, HoldReason};
use holdfast_api::listing::Listing;
use holdfast_api::repository::RepositoryPhase;
use holdfast_api::{DeletedSnapshot, names};
use holdfast_core::backoff;
use holdfast_core::deletion::{
    AcknowledgementChange, OnNamespaceDelete, RecordedAcknowledgement, Settings, ack, breaker,
};
use holdfast_core::purge::batch;
use holdfast_core::recycle_bin::{self, Backup, Clock, Loss, Rules};
use holdfast_core::retention::justify;
use jiff::Timestamp;
use kube::ResourceExt as _;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

/// Actions per reconcile, and expired entries per plan. The rest follows in later reconciles.
const LIMIT: usize = 500;

/// The inputs of a review besides the cache.
pub struct ReviewInputs<'a> {
    pub unique_id: &'a str,
    pub operator_namespace: &'a str,
    /// The repository's delete Jobs.
    pub jobs: &'a [BatchJob],
    pub settings: &'a Settings,
    pub now: Timestamp,
}

/// A write that an entry needs.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Delete the entry and keep the data, which another object manages or a scan will discover.
    Remove,
    /// Create the Snapshot again, and then delete the entry.
    Undelete,
    /// Copy the entry to the operator's namespace, because its own namespace is being deleted with its data.
    Move,
    /// Remove the `delete-now` annotation, because the snapshot is pinned.
    RefuseDeleteNow,
    /// Change the cause to Flood, and postpone the expiry to this time.
    Extend(Timestamp),
    /// Store this status, in which the hold or the approval has changed.
    SetStatus(Box<DeletedSnapshotStatus>),
}

/// An entry that joins the deletion queue.
#[derive(Debug, Clone)]
pub struct Expired {
    pub key: ObjectKey,
    /// The repository object through which its data is deleted.
    pub repository: RepositoryKey,
    /// IDs that the delete Job must find first. If there are any, the Job also refuses a pinned snapshot.
    pub kept: Vec<String>,
}

/// Figures about a whole bin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    pub entries: usize,
    /// Sum of their logical sizes in bytes.
    pub bytes: i64,
    /// The sum that is compared with the threshold.
    pub unusual_days: usize,
    /// For each repository object, the number of held entries and the start of the latest hold.
    pub held: BTreeMap<RepositoryKey, (usize, Timestamp)>,
    /// The earliest expiry among the entries that are neither held nor expired.
    pub next_expiry: Option<Timestamp>,
    /// When the next failed deletion may be retried.
    pub next_attempt: Option<Timestamp>,
}

impl Totals {
    fn add(&mut self, other: &Self) {
        self.entries += other.entries;
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.unusual_days += other.unusual_days;
        for (repository, (count, since)) in &other.held {
            self.add_held(repository, *count, *since);
        }
        self.next_expiry = earliest(self.next_expiry, other.next_expiry);
        self.next_attempt = earliest(self.next_attempt, other.next_attempt);
    }

    fn add_held(&mut self, repository: &RepositoryKey, count: usize, since: Timestamp) {
        let held = self.held.entry(repository.clone()).or_insert((0, since));
        *held = (held.0 + count, held.1.max(since));
    }
}

fn earliest(a: Option<Timestamp>, b: Option<Timestamp>) -> Option<Timestamp> {
    a.into_iter().chain(b).min()
}

/// The result of a review.
#[derive(Debug, Default)]
pub struct Findings {
    /// The writes to make now.
    pub actions: Vec<(Arc<DeletedSnapshot>, Action)>,
    /// The entries whose data may be deleted, and those in a delete Job that may have started.
    pub expired: Vec<Expired>,
    /// Figures about the whole bin.
    pub totals: Totals,
    /// The sources that would lose more than half of their days, as `PVC namespace/name` or, if no entry records the
    /// PVC, as `namespace: user@host:path`.
    pub at_risk: Vec<(String, Loss)>,
    /// The repository objects through which delete Jobs may run.
    pub usable: Vec<RepositoryKey>,
    /// An entry waits for something that causes no event for this bin, such as its namespace.
    pub waiting: bool,
    /// Number of sources whose entries were read.
    pub sources_read: usize,
}

/// The stored progress of expiry for a repository object.
#[must_use]
pub fn clock(repository: &RepositoryView) -> Option<Clock> {
    let bin = repository.status.deletion_protection.as_ref()?.bin.as_ref()?;
    Some(Clock {
        checked_at: bin.checked_at?,
        paused_until: bin.paused_until,
    })
}

/// What a review needs to know about a repository object.
#[derive(Debug, Clone, PartialEq)]
struct Repository {
    key: RepositoryKey,
    generation: Option<i64>,
    storage: String,
    /// Delete Jobs may run through this object.
    usable: bool,
    clock: Option<Clock>,
    acknowledgement: Option<RecordedAcknowledgement>,
    deletes_with_namespace: bool,
}

/// The inputs that affect every source.
#[derive(Debug, Clone, PartialEq)]
struct Shared {
    repositories: Vec<Repository>,
    rules: Rules,
}

impl Shared {
    fn observe(cache: &Cache, inputs: &ReviewInputs<'_>) -> Self {
        let views = cache.repositories_of(&QueueKey::Physical(inputs.unique_id.to_owned()));
        let all: Vec<_> = views.iter().map(|view| facts::repository(view)).collect();
        let mut repositories = Vec::new();
        for (view, repository) in views.iter().zip(&all) {
            let read = ack::read(repository, None, inputs.now);
            // A new acknowledgement counts for the bin only once the repository's status records it.
            let is_recorded = read.in_force.is_some() && read.change == AcknowledgementChange::Keep;
            repositories.push(Repository {
                key: view.key.clone(),
                generation: view.metadata.generation,
                storage: storage_id(view),
                usable: view.status.phase == Some(RepositoryPhase::Ready)
                    && batch::stopped(&all, repository, inputs.settings).is_none(),
                clock: clock(view),
                acknowledgement: if is_recorded {
                    repository.recorded_acknowledgement.clone()
                } else {
                    None
                },
                deletes_with_namespace: repository.on_namespace_delete == OnNamespaceDelete::Delete,
            });
        }
        let rules = Rules {
            threshold: breaker::strictest_threshold(&all, inputs.settings),
            window: inputs.settings.recovery_window(&all),
        };
        Self { repositories, rules }
    }
}

#[derive(Debug, Default)]
struct Summary {
    version: u64,
    totals: Totals,
    loss: Loss,
    /// The PVC that was backed up, if an entry records it.
    pvc: Option<String>,
    /// The source had actions or expired entries.
    busy: bool,
    /// An entry is assigned to a delete Job, whose result needs it.
    assigned: bool,
}

/// What earlier reviews of one repository's bin found.
#[derive(Debug, Default)]
pub struct Review {
    shared: Option<Shared>,
    tripped: bool,
    sources: BTreeMap<Arc<SourceKey>, Summary>,
}

impl Review {
    /// Reviews the bin. The same actions are returned until the cache shows that they were carried out.
    pub fn run(&mut self, cache: &Cache, inputs: &ReviewInputs<'_>) -> Findings {
        let shared = Shared::observe(cache, inputs);
        if self.shared.as_ref() != Some(&shared) {
            self.sources.clear();
        }
        let mut findings = self.pass(cache, inputs, &shared);
        if shared.rules.is_reached_by(findings.totals.unusual_days) != self.tripped {
            self.tripped = !self.tripped;
            self.sources.clear();
            findings = self.pass(cache, inputs, &shared);
        }
        let usable = shared.repositories.iter().filter(|repository| repository.usable);
        findings.usable = usable.map(|repository| repository.key.clone()).collect();
        self.shared = Some(shared);
        findings
    }

    fn pass(&mut self, cache: &Cache, inputs: &ReviewInputs<'_>, shared: &Shared) -> Findings {
        let mut findings = Findings::default();
        let mut before = std::mem::take(&mut self.sources);
        let sources = cache.bin_sources(inputs.unique_id);
        for (key, version) in sources {
            let has_room = findings.actions.len() < LIMIT && findings.expired.len() < LIMIT;
            let is_current = |known: &Summary| {
                let retry = known.totals.next_attempt.is_some_and(|at| at <= inputs.now);
                known.version == version && !known.assigned && !((known.busy || retry) && has_room)
            };
            let summary = before.remove(&key).filter(is_current).unwrap_or_else(|| {
                findings.sources_read += 1;
                let source = SourceReview::observe(cache, inputs, shared, &key);
                Summary {
                    version,
                    ..source.decide(self.tripped, &mut findings)
                }
            });
            findings.totals.add(&summary.totals);
            if summary.loss.is_most() {
                // Kopiur records `namespace/name`.
                let name = match summary.pvc.as_deref().and_then(|pvc| pvc.rsplit('/').next()) {
                    Some(pvc) => format!("PVC {}/{pvc}", key.namespace),
                    None => format!("{}: {}", key.namespace, key.source),
                };
                findings.at_risk.push((name, summary.loss));
            }
            self.sources.insert(key, summary);
        }
        findings
    }
}

/// The entries and the other snapshots of one source.
struct SourceReview<'a> {
    cache: &'a Cache,
    inputs: &'a ReviewInputs<'a>,
    shared: &'a Shared,
    key: &'a SourceKey,
    /// The entries that may expire, each with the repository object for that, if one exists.
    entries: Vec<(Arc<DeletedSnapshot>, Option<&'a Repository>)>,
    /// The entries that leave the bin with their data, and how. `None` while that has to wait.
    leaving: Vec<(Arc<DeletedSnapshot>, Option<Action>)>,
    /// The Snapshots with data that is not in the bin, newest first.
    kept: Vec<Arc<SnapshotView>>,
    /// The IDs that a terminating Snapshot still records.
    pending: HashSet<String>,
}

impl<'a> SourceReview<'a> {
    fn observe(
        cache: &'a Cache,
        inputs: &'a ReviewInputs<'a>,
        shared: &'a Shared,
        key: &'a SourceKey,
    ) -> Self {
        let queue = QueueKey::Physical(inputs.unique_id.to_owned());
        let source = &key.source;
        let term = Term::Source([
            key.namespace.as_str(),
            source.username.as_str(),
            source.hostname.as_str(),
            source.path.as_str(),
        ]);
        let mut kept = cache.snapshots_with([term]);
        kept.retain(|view| cache.could_belong_to(view, &queue));
        let ids = |wanted: fn(&SnapshotView) -> bool| -> HashSet<String> {
            let views = kept.iter().filter(|view| wanted(view));
            views
                .filter_map(|view| Some(view.snapshot_id()?.to_owned()))
                .collect()
        };
        let live = ids(|view| view.metadata.deletion_timestamp.is_none() && !view.is_discovered());
        let pending = ids(SnapshotView::is_pending_deletion);
        let mut review = Self {
            cache,
            inputs,
            shared,
            key,
            entries: Vec::new(),
            leaving: Vec::new(),
            kept: Vec::new(),
            pending,
        };
        let mut entries = cache.bin_entries_of_source(inputs.unique_id, key);
        // Of several entries for one snapshot, the first stays.
        entries.sort_by_key(|entry| {
            let moved = ObjectKey::of(&**entry).namespace == inputs.operator_namespace;
            std::cmp::Reverse((entry.is_undelete_requested(), entry.spec.expires_at, moved))
        });
        let mut binned = HashSet::new();
        let mut used = HashSet::new();
        for entry in entries {
            let id = &entry.spec.snapshot.id;
            let replaced = !binned.insert(id.clone()) || live.contains(id);
            used.extend(keys::resolve(entry.repository(), &key.namespace));
            review.sort(entry, replaced);
        }
        kept.retain(|view| {
            // A snapshot that was discovered through another repository object may exist only in a replica.
            let here =
                !view.is_discovered() || view.recorded_repository().is_some_and(|key| used.contains(&key));
            here && !view.is_vanished()
                && !is_confirmed(view.status.as_ref().and_then(|s| s.deletion.as_ref()))
                && view.snapshot_id().is_some_and(|id| !binned.contains(id))
        });
        kept.sort_by_key(|view| std::cmp::Reverse(backup(view).map(|backup| backup.ended_at)));
        review.kept = kept;
        review
    }

    /// Adds an entry to `entries` or `leaving`. `replaced` means that another object stands for the same snapshot.
    fn sort(&mut self, entry: Arc<DeletedSnapshot>, replaced: bool) {
        let snapshot = &entry.spec.snapshot;
        let namespace = &self.key.namespace;
        let owner = Address::of_entry(&entry).and_then(|address| address.owner(self.cache));
        let holds_data = |repository: &&Repository| {
            repository.storage == snapshot.storage && !self.cache.excludes(&repository.key, namespace)
        };
        let repository = owner.and_then(|owner| {
            self.shared
                .repositories
                .iter()
                .find(|repository| repository.key == owner.key)
        });
        let state = self.cache.namespace(namespace);
        let in_job = self.job_of(&entry).is_some();
        let action = if self.job_of(&entry).is_some_and(|job| job.may_have_started()) {
            return self.entries.push((entry, repository));
        } else if replaced || is_confirmed(entry.status.as_ref().and_then(|s| s.deletion.as_ref())) {
            Some(Action::Remove)
        } else if entry.is_undelete_requested() {
            let ready = state == CachedNamespace::Live && !self.pending.contains(&snapshot.id);
            ready.then_some(Action::Undelete)
        } else if repository.is_some_and(|repository| !holds_data(&repository)) {
            Some(Action::Remove)
        } else if state == CachedNamespace::Terminating
            && ObjectKey::of(&*entry).namespace != self.inputs.operator_namespace
            && repository.is_some_and(|r| r.deletes_with_namespace && r.key.namespace().is_none())
        {
            Some(Action::Move)
        } else {
            return self.entries.push((entry, repository));
        };
        // Leaving the entry out of the queue cancels its Job, which must be gone before the data counts as safe.
        self.leaving.push((entry, if in_job { None } else { action }));
    }

    fn job_of(&self, entry: &DeletedSnapshot) -> Option<&BatchJob> {
        let uid = entry.metadata.uid.as_ref()?;
        self.inputs.jobs.iter().find(|job| job.members.contains(uid))
    }

    fn decide(self, tripped: bool, findings: &mut Findings) -> Summary {
        let mut assessed: Vec<_> = self.entries.iter().map(|(e, r)| to_core(e, *r)).collect();
        let kept: Vec<_> = self.kept.iter().filter_map(|view| backup(view)).collect();
        let loss = recycle_bin::assess(&mut assessed, &kept, self.shared.rules, tripped, || {
            self.is_backed_up()
        });
        // Snapshots that a scan is about to bring back make routine prunes look like a loss. That assessment keeps the
        // entries from expiring, but is neither stored nor reported.
        let is_provisional = self.is_being_listed();
        let is_routine = self
            .entries
            .iter()
            .all(|(entry, _)| entry.spec.cause == Cause::Routine);
        let mut summary = Summary {
            loss: if is_provisional && is_routine {
                Loss::default()
            } else {
                loss
            },
            busy: is_provisional,
            pvc: self
                .entries
                .iter()
                .find_map(|(entry, _)| entry.spec.snapshot.pvc.clone()),
            ..Summary::default()
        };
        summary.totals.unusual_days = loss.unusual_days;
        let mut actions = Vec::new();
        for (entry, action) in &self.leaving {
            summary.busy = true;
            findings.waiting |= action.is_none();
            actions.extend(action.clone().map(|action| (entry, action)));
        }
        let mut kept_ids = HashMap::new();
        for ((entry, repository), core) in self.entries.iter().zip(&assessed) {
            let is_deferred = is_provisional && entry.spec.cause == Cause::Routine;
            let mut status = if is_deferred {
                entry.status.clone().unwrap_or_default()
            } else {
                self.status(entry, core)
            };
            if let Some(repository) = repository
                && keys::resolve(entry.repository(), &self.key.namespace).as_ref() != Some(&repository.key)
            {
                status.repository = Some(keys::reference_to(&repository.key));
            }
            if let (Some(hold), Some(repository)) = (&status.hold, repository) {
                summary.totals.add_held(&repository.key, 1, hold.since);
            }
            let started = self.job_of(entry).filter(|job| job.may_have_started());
            let action = if started.is_some() {
                None
            } else if core.class != class(entry.spec.cause) && !is_deferred {
                Some(Action::Extend(core.expires_at))
            } else if entry.is_pinned() && entry.annotations().contains_key(names::DELETE_NOW) {
                Some(Action::RefuseDeleteNow)
            } else {
                let changed = status != entry.status.clone().unwrap_or_default();
                changed.then(|| Action::SetStatus(Box::new(status)))
            };
            let through = match (started, repository) {
                (Some(job), _) => Some(&job.repository),
                (None, Some(repository)) if action.is_none() && self.is_due(entry, core, repository) => {
                    let retry = next_attempt(entry).filter(|at| backoff::MEMBER.waits(*at, self.inputs.now));
                    summary.totals.next_attempt = earliest(summary.totals.next_attempt, retry);
                    retry.is_none().then_some(&repository.key)
                }
                (None, _) => {
                    let cutoff = repository.and_then(|r| r.clock?.cutoff());
                    let expires = core.hold.is_none() && repository.is_some_and(|r| r.usable);
                    let next = (expires && !core.is_expired(cutoff)).then_some(core.expires_at);
                    summary.totals.next_expiry = earliest(summary.totals.next_expiry, next);
                    None
                }
            };
            summary.busy |= through.is_some() || action.is_some();
            actions.extend(action.map(|action| (entry, action)));
            if let Some(repository) = through
                && (findings.expired.len() < LIMIT || is_assigned(entry))
            {
                let partial = core.backup.partial;
                let kept = if entry.is_delete_now_requested() {
                    // A delete Job refuses a pinned snapshot only if the deletion lists kept IDs. Listing the
                    // snapshot's own ID turns on that check without requiring any other snapshot.
                    vec![entry.spec.snapshot.id.clone()]
                } else if entry.is_pinned() {
                    Vec::new()
                } else {
                    let ids = kept_ids.entry(partial);
                    ids.or_insert_with(|| self.kept_ids(partial, &assessed)).clone()
                };
                let key = ObjectKey::of(&**entry);
                let repository = repository.clone();
                findings.expired.push(Expired {
                    key,
                    repository,
                    kept,
                });
            }
        }
        let all = self.entries.iter().map(|(entry, _)| entry);
        for entry in all.chain(self.leaving.iter().map(|(entry, _)| entry)) {
            summary.totals.entries += 1;
            summary.totals.bytes = summary.totals.bytes.saturating_add(entry.size_bytes());
            summary.assigned |= is_assigned(entry);
        }
        let room = LIMIT.saturating_sub(findings.actions.len());
        let actions = actions.into_iter().take(room);
        findings
            .actions
            .extend(actions.map(|(entry, action)| (Arc::clone(entry), action)));
        summary
    }

    fn is_being_listed(&self) -> bool {
        let namespace = &self.key.namespace;
        self.cache.usable_repositories(namespace).iter().any(|view| {
            view.unique_id() == Some(self.inputs.unique_id)
                && view
                    .status
                    .catalog
                    .iter()
                    .any(|catalog| catalog.incomplete_namespaces.contains_key(namespace))
                && Listing::of(&view.status, namespace) == Listing::Pending
        })
    }

    fn is_due(&self, entry: &DeletedSnapshot, core: &recycle_bin::Entry, repository: &Repository) -> bool {
        let expired = core.is_expired(repository.clock.and_then(Clock::cutoff));
        repository.usable
            && !self.pending.contains(&entry.spec.snapshot.id)
            && (expired || entry.is_delete_now_requested())
    }

    /// The entry's status with the assessed hold and approval.
    fn status(&self, entry: &DeletedSnapshot, core: &recycle_bin::Entry) -> DeletedSnapshotStatus {
        let mut status = entry.status.clone().unwrap_or_default();
        let now = self.inputs.now;
        if core.approved && !entry.is_delete_now_requested() {
            status.approved_at.get_or_insert(now);
        }
        let since = status.hold.as_ref().map_or(now, |hold| hold.since);
        status.hold = core.hold.map(|hold| Hold {
            reason: match hold {
                recycle_bin::Hold::Threshold => HoldReason::ThresholdExceeded,
                recycle_bin::Hold::LastSnapshot => HoldReason::LastSnapshot,
            },
            since,
        });
        status
    }

    /// What the source keeps now: its managed snapshots, or else any other, or else its held last snapshot.
    fn kept_ids(&self, partial: bool, assessed: &[recycle_bin::Entry]) -> Vec<String> {
        let usable = self.kept.iter().filter(|view| {
            // Pinning changes the ID.
            let pin = view.status.as_ref().and_then(|status| status.pin.as_ref());
            (partial || !(view.is_partial() || view.is_safety_backup()))
                && pin.is_none_or(|p| p.job.is_none() && p.result_lost_at.is_none())
        });
        let (managed, others): (Vec<_>, Vec<_>) = usable.partition(|view| retention::counts(view));
        let views = if managed.is_empty() {
            &others[..others.len().min(1)]
        } else {
            &managed[..]
        };
        let ids = views.iter().filter_map(|view| view.snapshot_id());
        let mut ids: Vec<String> = ids.take(justify::LIMIT).map(str::to_owned).collect();
        if ids.is_empty() {
            let mut all = self.entries.iter().zip(assessed);
            let last = all.find(|(_, core)| core.hold == Some(recycle_bin::Hold::LastSnapshot));
            ids.extend(last.map(|((entry, _), _)| entry.spec.snapshot.id.clone()));
        }
        ids
    }

    /// Whether a policy backs up the source. A policy whose identity is invalid counts if the entries name it.
    fn is_backed_up(&self) -> bool {
        let repositories = self.shared.repositories.iter();
        let mut policies = repositories.flat_map(|r| self.cache.policies_naming(&r.key));
        policies.any(|policy| {
            let key = ObjectKey::of(&*policy);
            let named = || {
                self.entries
                    .iter()
                    .any(|(e, _)| e.spec.snapshot.policy.as_ref() == Some(&key.name))
            };
            key.namespace == self.key.namespace
                && policy.metadata.deletion_timestamp.is_none()
                && identity::backs_up(self.cache, &policy, &self.key.source, &named)
        })
    }
}

/// As in retention, the safety backup of a rollback counts as partial, so that it replaces no other backup.
fn backup(view: &SnapshotView) -> Option<Backup> {
    let status = view.status.as_ref()?;
    let timing = status.timing.as_ref()?;
    Some(Backup {
        ended_at: timing.end_time.or(timing.start_time)?,
        partial: view.is_partial() || view.is_safety_backup(),
        bytes: status
            .stats
            .as_ref()
            .and_then(|stats| stats.size_bytes.try_into().ok()),
    })
}

fn is_assigned(entry: &DeletedSnapshot) -> bool {
    let deletion = entry.status.as_ref().and_then(|status| status.deletion.as_ref());
    deletion.is_some_and(|deletion| deletion.job.is_some())
}

fn next_attempt(entry: &DeletedSnapshot) -> Option<Timestamp> {
    entry.status.as_ref()?.deletion.as_ref()?.next_attempt_at
}

fn to_core(entry: &DeletedSnapshot, repository: Option<&Repository>) -> recycle_bin::Entry {
    let acknowledgement = repository.and_then(|repository| repository.acknowledgement.as_ref());
    let covered = entry.hold().zip(acknowledgement);
    recycle_bin::Entry {
        backup: Backup {
            ended_at: entry.ended_at(),
            partial: entry.spec.snapshot.partial || entry.spec.snapshot.safety_backup,
            bytes: entry
                .spec
                .snapshot
                .stats
                .as_ref()
                .and_then(|stats| stats.size_bytes.try_into().ok()),
        },
        class: class(entry.spec.cause),
        deleted_at: entry.spec.snapshot.deleted_at,
        expires_at: entry.spec.expires_at,
        hold: entry.hold().map(|hold| match hold.reason {
            HoldReason::ThresholdExceeded => recycle_bin::Hold::Threshold,
            HoldReason::LastSnapshot => recycle_bin::Hold::LastSnapshot,
        }),
        approved: entry.is_approved()
            || entry.is_delete_now_requested()
            || covered
                .is_some_and(|(hold, acknowledgement)| recycle_bin::approves(acknowledgement, hold.since)),
    }
}
