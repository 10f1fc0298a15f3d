//! Decides what to do with the entries in one repository's bin (`docs/design/bin.md#reviewing-the-bin`).
//!
//! A [`Review`] remembers a summary of each source, and reads a source's entries again only if the source has changed
//! or has work left, or if a setting has changed. The cost of one deletion therefore does not depend on the size of the
//! bin. The summaries are derived from the cache, so losing them costs only time.

use super::{class, needs};
use crate::cache::keys::{self, ObjectKey, QueueKey, RepositoryKey};
use crate::cache::recycle_bin::SourceKey;
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::cache::{Cache, CachedNamespace, Term, history, retention};
use crate::deletion::facts;
use crate::deletion::member::is_confirmed;
use crate::identity;
use crate::purge::BatchJob;
use crate::repository_state::binned::{configured_storage_id, storage_id};
use crate::repository_state::storage::Address;
use holdfast_api::bin::{Cause, DeletedSnapshotStatus, Hold, HoldReason};
use holdfast_api::listing::Listing;
use holdfast_api::repository::RepositoryPhase;
use holdfast_api::{DeletedSnapshot, names};
use holdfast_core::backoff;
use holdfast_core::deletion::{
    AcknowledgementChange, OnNamespaceDelete, RecordedAcknowledgement, Settings, ack, breaker,
};
use holdfast_core::history::{Backup, Place, Standing};
use holdfast_core::purge::batch;
use holdfast_core::recycle_bin::{self, Clock, Loss, Need, Rules, Threshold};
use holdfast_core::retention::justify;
use holdfast_protocol::ids::{RepositoryId, SnapshotId};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// Actions per reconcile, and expired entries per plan. The rest follows in later reconciles.
const MAX_PER_RECONCILE: usize = 500;
/// For how long after its end a hold resumes if the rules are shortened again.
const RESUME_WITHIN: SignedDuration = SignedDuration::from_hours(1);

/// The inputs of a review besides the cache.
pub struct ReviewInputs<'a> {
    pub unique_id: &'a RepositoryId,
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
    /// Postpone the expiry to this time. A routine prune gets the cause Flood.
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
    pub kept: Vec<SnapshotId>,
}

/// The entries of one repository object that cannot expire without approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldEntries {
    pub count: usize,
    /// The start of the latest hold.
    pub since: Timestamp,
}

/// Totals of a source or of a whole bin.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    pub entries: usize,
    /// Sum of their logical sizes in bytes.
    pub bytes: i64,
    /// The sum that is compared with the threshold.
    pub unusual_days: usize,
    pub held: BTreeMap<RepositoryKey, HeldEntries>,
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
        for (repository, held) in &other.held {
            self.add_held(repository, held.count, held.since);
        }
        self.next_expiry = earliest(self.next_expiry, other.next_expiry);
        self.next_attempt = earliest(self.next_attempt, other.next_attempt);
    }

    fn add_held(&mut self, repository: &RepositoryKey, count: usize, since: Timestamp) {
        let held = self
            .held
            .entry(repository.clone())
            .or_insert(HeldEntries { count: 0, since });
        held.count += count;
        held.since = held.since.max(since);
    }
}

fn earliest(a: Option<Timestamp>, b: Option<Timestamp>) -> Option<Timestamp> {
    a.into_iter().chain(b).min()
}

/// A source that would lose more than half of its days, or of the period that its backups cover.
#[derive(Debug)]
pub struct SourceAtRisk {
    /// `PVC namespace/name` or, if no entry records the PVC, `namespace: user@host:path`.
    pub name: String,
    pub loss: Loss,
}

/// The result of a review.
#[derive(Debug, Default)]
pub struct Findings {
    /// The writes to make now.
    pub actions: Vec<(Arc<DeletedSnapshot>, Action)>,
    /// The entries whose data may be deleted, and those in a delete Job that may have started.
    pub expired: Vec<Expired>,
    /// Totals of the whole bin.
    pub totals: Totals,
    pub at_risk: Vec<SourceAtRisk>,
    /// The repository objects through which delete Jobs may run.
    pub usable: Vec<RepositoryKey>,
    /// An entry waits for something that causes no event for this bin, such as its namespace.
    pub waiting: bool,
    /// Number of sources whose entries were read.
    pub sources_read: usize,
}

impl Findings {
    fn has_room(&self) -> bool {
        self.actions.len() < MAX_PER_RECONCILE && self.expired.len() < MAX_PER_RECONCILE
    }

    /// Adds an action, unless this reconcile has enough of them.
    fn add_action(&mut self, entry: &Arc<DeletedSnapshot>, action: Action) {
        if self.actions.len() < MAX_PER_RECONCILE {
            self.actions.push((Arc::clone(entry), action));
        }
    }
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
            let storage = storage_id(view);
            repositories.push(Repository {
                key: view.key.clone(),
                generation: view.metadata.generation,
                usable: view.status.phase == Some(RepositoryPhase::Ready)
                    && storage == configured_storage_id(view)
                    && batch::stopped(&all, repository, inputs.settings).is_none(),
                storage,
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

/// What the last review of one source found.
#[derive(Debug, Default)]
struct Summary {
    /// The cache's version of the source.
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

impl Summary {
    /// Whether the source need not be read again. Its remaining work waits while the `findings` are full.
    fn is_current(&self, version: u64, findings: &Findings, now: Timestamp) -> bool {
        let has_work = self.busy || self.totals.next_attempt.is_some_and(|at| at <= now);
        let can_progress = has_work && findings.has_room();

        self.version == version && !self.assigned && !can_progress
    }
}

/// What earlier reviews of one repository's bin found.
#[derive(Debug, Default)]
pub struct Review {
    shared: Option<Shared>,
    threshold: Threshold,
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
        let threshold = shared.rules.compare(findings.totals.unusual_days);
        if threshold != self.threshold {
            self.threshold = threshold;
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
            let current = before
                .remove(&key)
                .filter(|known| known.is_current(version, &findings, inputs.now));
            let summary = current.unwrap_or_else(|| {
                findings.sources_read += 1;
                let source = SourceReview::observe(cache, inputs, shared, &key);
                Summary {
                    version,
                    ..source.decide(self.threshold, &mut findings)
                }
            });

            findings.totals.add(&summary.totals);
            if summary.loss.is_most() {
                // Kopiur records `namespace/name`.
                let name = match summary.pvc.as_deref().and_then(|pvc| pvc.rsplit('/').next()) {
                    Some(pvc) => format!("PVC {}/{pvc}", key.namespace),
                    None => format!("{}: {}", key.namespace, key.source),
                };
                findings.at_risk.push(SourceAtRisk {
                    name,
                    loss: summary.loss,
                });
            }
            self.sources.insert(key, summary);
        }

        findings
    }
}

/// An entry that stays in the bin until it expires.
struct Staying<'a> {
    entry: Arc<DeletedSnapshot>,
    /// The object through which the data would be deleted, if one exists.
    repository: Option<&'a Repository>,
}

/// An entry that leaves the bin with its data.
struct Leaving {
    entry: Arc<DeletedSnapshot>,
    /// `None` while the entry has to wait.
    action: Option<Action>,
}

/// Whether an entry is the object that stands for its snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Primary,
    /// A Snapshot or another entry stands for the same snapshot.
    Duplicate,
}

/// When the retention rules of a source last changed its history (`docs/design/bin.md#correcting-the-rules`).
#[derive(Clone, Copy)]
struct RuleChanges {
    /// When a backup that the rules keep without a pin was last undeleted. `None` until a new backup has followed.
    corrected_at: Option<Timestamp>,
    /// When retention last pruned a backup for a cause other than `Routine`.
    shortened_at: Option<Timestamp>,
}

impl RuleChanges {
    /// The hold from which the assessment of an entry starts.
    fn hold_of(self, entry: &DeletedSnapshot) -> Option<recycle_bin::Hold> {
        let Some(hold) = entry.hold() else {
            return self.resumes_hold(entry).then_some(recycle_bin::Hold::Threshold);
        };

        match hold.reason {
            // Otherwise the backups that aged out during the mistake would need an approval.
            HoldReason::ThresholdExceeded if entry.is_prune() && Some(hold.since) < self.corrected_at => None,
            HoldReason::ThresholdExceeded => Some(recycle_bin::Hold::Threshold),
            HoldReason::LastSnapshot => Some(recycle_bin::Hold::LastSnapshot),
            HoldReason::Unknown => Some(recycle_bin::Hold::Unknown),
        }
    }

    /// Whether the rules were shortened soon after the entry's hold ended, and not before the entry was pruned.
    fn resumes_hold(self, entry: &DeletedSnapshot) -> bool {
        let annotation = entry.annotations().get(names::HOLD_ENDED_AT);
        let ended_at = annotation.and_then(|time| time.parse::<Timestamp>().ok());

        ended_at.zip(self.shortened_at).is_some_and(|(ended_at, at)| {
            let is_later = at >= ended_at.max(entry.spec.snapshot.deleted_at);
            entry.is_prune() && is_later && at.duration_since(ended_at) < RESUME_WITHIN
        })
    }
}

/// The entries and the other snapshots of one source.
struct SourceReview<'a> {
    cache: &'a Cache,
    inputs: &'a ReviewInputs<'a>,
    shared: &'a Shared,
    key: &'a SourceKey,
    staying: Vec<Staying<'a>>,
    leaving: Vec<Leaving>,
    /// The Snapshots with data that is not in the bin, newest first.
    kept: Vec<Arc<SnapshotView>>,
    /// The IDs that a terminating Snapshot still records.
    pending: HashSet<SnapshotId>,
    /// When the namespace last lost Snapshots that a scan is about to bring back. Their absence makes routine prunes and
    /// earlier deletions look like a loss. That assessment keeps the entries from expiring, but is neither stored nor reported.
    unlisted_at: Option<Timestamp>,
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

        // A purged Snapshot gets its entry first. That entry waits, and is removed if the purge is refused after all.
        let is_purged = |view: &SnapshotView| view.annotation(names::DELETE_NOW).is_some();
        let live = ids_of(&kept, |view| {
            view.metadata.deletion_timestamp.is_none() && !view.is_discovered() && !is_purged(view)
        });
        let pending = ids_of(&kept, |view| view.is_pending_deletion() || is_purged(view));

        let mut review = Self {
            cache,
            inputs,
            shared,
            key,
            staying: Vec::new(),
            leaving: Vec::new(),
            kept: Vec::new(),
            pending,
            unlisted_at: None,
        };

        let mut entries = cache.bin_entries_of_source(inputs.unique_id, key);
        // Of several entries for one snapshot, the first stays: one to undelete, else the last to expire, else the
        // copy in the operator's namespace.
        entries.sort_by_key(|entry| {
            let moved = ObjectKey::of(&**entry).namespace == inputs.operator_namespace;
            std::cmp::Reverse((entry.is_undelete_requested(), entry.spec.expires_at, moved))
        });

        let mut binned = HashSet::new();
        let mut used = HashSet::new();
        for entry in entries {
            let id = &entry.spec.snapshot.id;
            let is_first = binned.insert(id.clone());
            let role = if is_first && !live.contains(id) {
                Role::Primary
            } else {
                Role::Duplicate
            };
            used.extend(keys::resolve(entry.repository(), &key.namespace));
            review.add(entry, role);
        }

        kept.retain(|view| {
            has_data(view, &used) && view.snapshot_id().is_some_and(|id| !binned.contains(id))
        });
        kept.sort_by_cached_key(|view| std::cmp::Reverse(retention::ended_at(view, inputs.now)));
        review.kept = kept;
        review.unlisted_at = review.last_unlisting();
        review
    }

    /// Adds an entry to `staying` or `leaving`.
    fn add(&mut self, entry: Arc<DeletedSnapshot>, role: Role) {
        let repository = self.repository_of(&entry);
        if self.started_job(&entry).is_some() {
            self.staying.push(Staying { entry, repository });
            return;
        }

        let state = self.cache.namespace(&self.key.namespace);
        let is_deleted = is_confirmed(entry.status.as_ref().and_then(|status| status.deletion.as_ref()));
        let action = if role == Role::Duplicate || is_deleted {
            Some(Action::Remove)
        } else if entry.is_undelete_requested() {
            let ready = state == CachedNamespace::Live && !self.pending.contains(&entry.spec.snapshot.id);
            ready.then_some(Action::Undelete)
        } else if repository.is_some_and(|repository| !self.may_delete_through(repository, &entry)) {
            Some(Action::Remove)
        } else if state == CachedNamespace::Terminating
            && repository.is_some_and(|repository| self.must_outlive_namespace(repository, &entry))
        {
            Some(Action::Move)
        } else {
            self.staying.push(Staying { entry, repository });
            return;
        };

        // Leaving the entry out of the queue cancels its Job, which must be gone before the data counts as safe.
        let action = if self.job_of(&entry).is_some() {
            None
        } else {
            action
        };
        self.leaving.push(Leaving { entry, action });
    }

    fn repository_of(&self, entry: &DeletedSnapshot) -> Option<&'a Repository> {
        let owner = Address::of_entry(entry)?.owner(self.cache)?;
        self.shared
            .repositories
            .iter()
            .find(|repository| repository.key == owner.key)
    }

    /// Whether the repository object still points to the entry's storage, and still allows its namespace.
    fn may_delete_through(&self, repository: &Repository, entry: &DeletedSnapshot) -> bool {
        repository.storage == entry.spec.snapshot.storage
            && !self.cache.excludes(&repository.key, &self.key.namespace)
    }

    /// Whether the entry would disappear with its namespace, although a ClusterRepository still has to delete the data.
    fn must_outlive_namespace(&self, repository: &Repository, entry: &DeletedSnapshot) -> bool {
        ObjectKey::of(entry).namespace != self.inputs.operator_namespace
            && repository.deletes_with_namespace
            && repository.key.namespace().is_none()
    }

    fn job_of(&self, entry: &DeletedSnapshot) -> Option<&BatchJob> {
        let uid = entry.metadata.uid.as_ref()?;
        self.inputs.jobs.iter().find(|job| job.members.contains(uid))
    }

    fn started_job(&self, entry: &DeletedSnapshot) -> Option<&BatchJob> {
        self.job_of(entry).filter(|job| job.may_have_started())
    }

    /// Adds the source's actions and expired entries to `findings`.
    fn decide(self, threshold: Threshold, findings: &mut Findings) -> Summary {
        let (mut assessed, kept) = self.convert();
        let loss = recycle_bin::assess(&mut assessed, &kept, self.shared.rules, threshold, || {
            self.is_backed_up()
        });
        let mut summary = self.summarize(loss, &kept);

        for Leaving { entry, action } in &self.leaving {
            match action {
                Some(action) => findings.add_action(entry, action.clone()),
                None => findings.waiting = true,
            }
        }

        let mut kept_ids = HashMap::new();
        for (staying, core) in self.staying.iter().zip(&assessed) {
            let entry = &staying.entry;
            let status = self.desired_status(staying, core);
            if let Some(hold) = &status.hold
                && let Some(repository) = staying.repository
            {
                summary.totals.add_held(&repository.key, 1, hold.since);
            }

            let action = self.action(entry, core, status);
            let through = self.check_expiry(staying, core, action.as_ref(), &mut summary.totals);
            summary.busy |= through.is_some() || action.is_some();
            if let Some(action) = action {
                findings.add_action(entry, action);
            }

            if let Some(repository) = through
                && (findings.expired.len() < MAX_PER_RECONCILE || is_assigned(entry))
            {
                let kept = if entry.is_delete_now_requested() {
                    // A delete Job refuses a pinned snapshot only if the deletion lists kept IDs. Listing the
                    // snapshot's own ID turns on that check without requiring any other snapshot.
                    vec![entry.spec.snapshot.id.clone()]
                } else if entry.is_pinned() {
                    Vec::new()
                } else {
                    kept_ids
                        .entry(core.backup.standing)
                        .or_insert_with(|| self.kept_ids(core.backup.standing, &kept, &assessed))
                        .clone()
                };
                findings.expired.push(Expired {
                    key: ObjectKey::of(&**entry),
                    repository: repository.clone(),
                    kept,
                });
            }
        }

        summary
    }

    /// The staying entries and the kept snapshots, in their orders, as the inputs of the assessment.
    fn convert(&self) -> (Vec<recycle_bin::Entry>, Vec<Backup>) {
        let now = self.inputs.now;
        let key = |pvc: &str| ObjectKey::new(&self.key.namespace, pvc);
        let state = |pvc: Option<&str>| self.cache.pvc(&key(pvc?));
        let pvcs: BTreeSet<_> = self
            .staying
            .iter()
            .filter_map(|it| history::pvc_of_deleted(&it.entry))
            .collect();
        let needs: HashMap<_, _> = pvcs
            .into_iter()
            .flat_map(|pvc| needs::of_pvc(self.cache, &key(pvc), now))
            .collect();

        let changes = self.rule_changes();
        let entries = self.staying.iter().map(|Staying { entry, repository }| {
            let hold = changes.hold_of(entry);
            // The Snapshots that show the loss may be the ones that a scan has yet to list.
            let is_undecided = self.unlisted_at.is_some() && hold == Some(recycle_bin::Hold::LastSnapshot);
            let need = needs.get(&entry.spec.snapshot.id).copied().unwrap_or_default();
            recycle_bin::Entry {
                backup: history::deleted_backup(entry, state(history::pvc_of_deleted(entry)).as_deref(), now),
                need: if is_undecided { Need::Lost } else { need },
                class: class(entry.spec.cause),
                deleted_at: entry.spec.snapshot.deleted_at,
                expires_at: entry.spec.expires_at,
                hold,
                approved: is_approved(entry, *repository),
            }
        });
        let kept = self
            .kept
            .iter()
            .filter_map(|view| history::backup(view, state(view.pvc()).as_deref(), now));
        (entries.collect(), kept.collect())
    }

    fn rule_changes(&self) -> RuleChanges {
        let kept = self.kept.iter();
        let kept_by_rules = kept.filter(|view| retention::counts(view) && !view.is_kept_by_pin());
        let last_return = kept_by_rules.filter_map(|view| view.undeleted_at()).max();
        let newest = self
            .kept
            .first()
            .and_then(|view| retention::ended_at(view, self.inputs.now));
        let last_backup = newest.map(Timestamp::as_second);

        let entries = self.staying.iter().map(|staying| &staying.entry);
        let prunes = entries.filter(|entry| entry.is_unusual_prune());

        RuleChanges {
            corrected_at: last_return.filter(|at| Some(at.as_second()) < last_backup),
            shortened_at: prunes.map(|entry| entry.spec.snapshot.deleted_at).max(),
        }
    }

    /// The part of the summary that does not depend on the decisions about the staying entries.
    fn summarize(&self, loss: Loss, kept: &[Backup]) -> Summary {
        let staying = || self.staying.iter().map(|staying| &staying.entry);
        let leaving = self.leaving.iter().map(|leaving| &leaving.entry);
        let is_deferred = staying().all(|entry| self.is_deferred(entry));

        let prunes = staying().filter(|entry| entry.is_unusual_prune());
        let pruned: Vec<_> = prunes.map(|entry| entry.ended_at()).collect();
        let kept: Vec<_> = kept.iter().map(|backup| backup.ended_at).collect();
        let reported = if loss.is_most() {
            loss
        } else {
            Loss::of_period(&pruned, &kept)
        };

        let mut summary = Summary {
            loss: if is_deferred { Loss::default() } else { reported },
            busy: self.unlisted_at.is_some() || !self.leaving.is_empty(),
            pvc: staying().find_map(|entry| entry.spec.snapshot.pvc.clone()),
            ..Summary::default()
        };

        summary.totals.unusual_days = loss.unusual_days;
        for entry in staying().chain(leaving) {
            summary.totals.entries += 1;
            summary.totals.bytes = summary.totals.bytes.saturating_add(entry.size_bytes());
            summary.assigned |= is_assigned(entry);
        }

        summary
    }

    /// Whether the assessment of this entry must not be stored yet.
    fn is_deferred(&self, entry: &DeletedSnapshot) -> bool {
        self.unlisted_at
            .is_some_and(|time| entry.spec.cause == Cause::Routine || entry.spec.snapshot.deleted_at < time)
    }

    /// The status to store, which also names the repository object if another one has taken over the entry.
    fn desired_status(&self, staying: &Staying<'_>, core: &recycle_bin::Entry) -> DeletedSnapshotStatus {
        let entry = &staying.entry;
        let mut status = if self.is_deferred(entry) {
            entry.status.clone().unwrap_or_default()
        } else {
            self.assessed_status(entry, core)
        };

        if let Some(repository) = staying.repository
            && keys::resolve(entry.repository(), &self.key.namespace).as_ref() != Some(&repository.key)
        {
            status.repository = Some(keys::reference_to(&repository.key));
        }
        status
    }

    /// The write that a staying entry needs next.
    fn action(
        &self,
        entry: &DeletedSnapshot,
        core: &recycle_bin::Entry,
        status: DeletedSnapshotStatus,
    ) -> Option<Action> {
        let is_postponed = core.expires_at > entry.spec.expires_at && !entry.is_delete_now_requested();
        if self.started_job(entry).is_some() {
            None
        } else if (is_postponed || core.class != class(entry.spec.cause)) && !self.is_deferred(entry) {
            Some(Action::Extend(core.expires_at))
        } else if entry.is_pinned() && entry.annotations().contains_key(names::DELETE_NOW) {
            Some(Action::RefuseDeleteNow)
        } else {
            let changed = status != entry.status.clone().unwrap_or_default();
            changed.then(|| Action::SetStatus(Box::new(status)))
        }
    }

    /// Returns the repository object through which the entry's data is deleted now. Otherwise records in `totals` when
    /// to check again. An entry with a pending `action` does not expire.
    fn check_expiry(
        &self,
        staying: &Staying<'a>,
        core: &recycle_bin::Entry,
        action: Option<&Action>,
        totals: &mut Totals,
    ) -> Option<&RepositoryKey> {
        let entry = &staying.entry;
        if let Some(job) = self.started_job(entry) {
            return Some(&job.repository);
        }

        let repository = staying.repository?;
        if action.is_none() && self.is_due(entry, core, repository) {
            let retry = next_attempt(entry).filter(|at| backoff::MEMBER.waits(*at, self.inputs.now));
            totals.next_attempt = earliest(totals.next_attempt, retry);
            return retry.is_none().then_some(&repository.key);
        }

        let cutoff = repository.clock.and_then(Clock::cutoff);
        if repository.usable && core.hold.is_none() && !core.is_expired(cutoff) {
            totals.next_expiry = earliest(totals.next_expiry, Some(core.expires_at));
        }
        None
    }

    /// When the namespace last lost a Snapshot in this repository, if a scan has yet to list its backups again.
    fn last_unlisting(&self) -> Option<Timestamp> {
        let namespace = &self.key.namespace;
        self.cache.usable_repositories(namespace).iter().find_map(|view| {
            let incomplete = view
                .status
                .catalog
                .as_ref()?
                .incomplete_namespaces
                .get(namespace)?;
            let is_pending = Listing::of(&view.status, namespace).is_pending();
            (is_pending && view.unique_id() == Some(self.inputs.unique_id)).then_some(incomplete.time)
        })
    }

    fn is_due(&self, entry: &DeletedSnapshot, core: &recycle_bin::Entry, repository: &Repository) -> bool {
        let expired = core.is_expired(repository.clock.and_then(Clock::cutoff));
        repository.usable
            && !self.pending.contains(&entry.spec.snapshot.id)
            && (expired || entry.is_delete_now_requested())
    }

    /// The entry's status with the assessed hold and approval.
    fn assessed_status(&self, entry: &DeletedSnapshot, core: &recycle_bin::Entry) -> DeletedSnapshotStatus {
        let mut status = entry.status.clone().unwrap_or_default();
        let now = self.inputs.now;
        if core.approved && !entry.is_delete_now_requested() {
            status.approved_at.get_or_insert(now);
        }
        // A purge has been withdrawn.
        if let Some(deletion) = &mut status.deletion
            && status.approved_at.is_none()
            && !entry.is_delete_now_requested()
        {
            deletion.approved_by = None;
        }

        let since = status.hold.as_ref().map_or(now, |hold| hold.since);
        status.hold = core.hold.map(|hold| Hold {
            reason: match hold {
                recycle_bin::Hold::Threshold => HoldReason::ThresholdExceeded,
                recycle_bin::Hold::LastSnapshot => HoldReason::LastSnapshot,
                recycle_bin::Hold::Unknown => HoldReason::Unknown,
            },
            since,
        });
        status
    }

    /// What the source keeps now: its managed snapshots, or else any other, or else its held last snapshot.
    fn kept_ids(
        &self,
        expired: Standing,
        kept: &[Backup],
        assessed: &[recycle_bin::Entry],
    ) -> Vec<SnapshotId> {
        let all = self.kept.iter().zip(kept);
        let usable = all.filter_map(|(view, backup)| {
            (backup.standing.replaces(expired) && has_stable_id(view)).then_some(view)
        });
        let (managed, others): (Vec<_>, Vec<_>) = usable.partition(|view| retention::counts(view));
        let views = if managed.is_empty() {
            &others[..others.len().min(1)]
        } else {
            &managed[..]
        };

        let ids = views.iter().filter_map(|view| view.snapshot_id());
        let mut ids: Vec<SnapshotId> = ids.take(justify::LIMIT).cloned().collect();
        if ids.is_empty() {
            let mut all = self.staying.iter().zip(assessed);
            let last = all.find(|(_, core)| core.hold == Some(recycle_bin::Hold::LastSnapshot));
            ids.extend(last.map(|(staying, _)| staying.entry.spec.snapshot.id.clone()));
        }

        ids
    }

    /// Whether a policy backs up the source. A policy whose identity is invalid counts if the entries name it.
    fn is_backed_up(&self) -> bool {
        let repositories = self.shared.repositories.iter();
        let mut policies = repositories.flat_map(|repository| self.cache.policies_naming(&repository.key));

        policies.any(|policy| {
            let key = ObjectKey::of(&*policy);
            let named = || {
                self.staying
                    .iter()
                    .any(|staying| staying.entry.spec.snapshot.policy.as_ref() == Some(&key.name))
            };
            key.namespace == self.key.namespace
                && policy.metadata.deletion_timestamp.is_none()
                && identity::backs_up(self.cache, &policy, &self.key.source, &named)
        })
    }
}

fn ids_of(views: &[Arc<SnapshotView>], wanted: impl Fn(&SnapshotView) -> bool) -> HashSet<SnapshotId> {
    views
        .iter()
        .filter(|view| wanted(view))
        .filter_map(|view| view.snapshot_id())
        .cloned()
        .collect()
}

/// Whether a Snapshot's data is in the storage of the repository objects that the source's entries have `used`.
fn has_data(view: &SnapshotView, used: &HashSet<RepositoryKey>) -> bool {
    // A snapshot that was discovered through another repository object may exist only in a replica.
    let is_here = !view.is_discovered() || view.recorded_repository().is_some_and(|key| used.contains(&key));
    let is_deleted = is_confirmed(view.status.as_ref().and_then(|status| status.deletion.as_ref()));

    is_here && view.place() != Place::Vanished && !is_deleted
}

/// Whether a delete Job can look for the Snapshot's data by its ID, which pinning changes.
fn has_stable_id(view: &SnapshotView) -> bool {
    let pin = view.status.as_ref().and_then(|status| status.pin.as_ref());
    pin.is_none_or(|pin| pin.job.is_none() && pin.result_lost_at.is_none())
}

fn is_assigned(entry: &DeletedSnapshot) -> bool {
    let deletion = entry.status.as_ref().and_then(|status| status.deletion.as_ref());
    deletion.is_some_and(|deletion| deletion.job.is_some())
}

fn next_attempt(entry: &DeletedSnapshot) -> Option<Timestamp> {
    entry.status.as_ref()?.deletion.as_ref()?.next_attempt_at
}

fn is_approved(entry: &DeletedSnapshot, repository: Option<&Repository>) -> bool {
    let acknowledgement = repository.and_then(|repository| repository.acknowledgement.as_ref());
    let acknowledged = entry
        .hold()
        .zip(acknowledgement)
        .is_some_and(|(hold, acknowledgement)| recycle_bin::approves(acknowledgement, hold.since));

    entry.is_approved() || entry.is_delete_now_requested() || acknowledged
}
