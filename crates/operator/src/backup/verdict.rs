//! Builds the advice in the message of a Snapshot that waits for quota (`docs/design/quota.md#the-verdict`).
//!
//! [`Outlook::verdict`] chooses a remedy, called the verdict. This module reads the namespace's backups, policies and limits
//! for that decision, and formats the result.

use crate::cache::keys::{ObjectKey, RepositoryKey};
use crate::cache::retention::{Input, backup_interval, counts, is_recent_safety_backup};
use crate::cache::unmanaged::{self, Advice, Selector};
use crate::cache::views::{RepositoryView, SnapshotView};
use crate::context::Context;
use crate::repository_state::usage;
use crate::retention::decide;
use crate::targets;
use holdfast_api::shared::{DeletionPolicy, LabelSelector};
use holdfast_api::snapshot::SnapshotPhase;
use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::command::Command;
use holdfast_core::deletion::breaker;
use holdfast_core::history::Standing;
use holdfast_core::retention::{Completed, Keep};
use holdfast_core::units;
use holdfast_quota::snapshot_quota::SnapshotQuota;
use holdfast_quota_core::snapshots::LimitUsage;
use holdfast_quota_core::snapshots::verdict::{Backup, Obstacle, Outlook, Source, Verdict};
use holdfast_quota_core::usage::Totals;
use holdfast_quota_core::{Dimension, Location, Record, SizeSource, amount};
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How long a verdict can lag behind a change that shows neither in the usage nor in a policy, such as a pin.
const MAX_AGE: SignedDuration = SignedDuration::from_mins(1);
/// Maximum objects that a message names.
const MAX_NAMES: usize = 30;
/// Maximum groups of unmanaged backups that a message describes.
const MAX_GROUPS: usize = 3;

/// A verdict as the condition of a Snapshot reports it.
#[derive(Clone)]
pub struct Explanation {
    pub text: String,
    /// Whether the verdict is [`Verdict::Wait`].
    pub is_wait: bool,
    /// The [`Source::spare`] backups of the namespace.
    pub spare: Vec<Location>,
    /// The repositories that the verdict waits to have measured, each with the time of its newest unmeasured backup.
    pub unmeasured: BTreeMap<RepositoryKey, Timestamp>,
}

/// The last verdict of a namespace. Its waiting backups share it, because computing one reads all its Snapshots.
pub struct LastVerdict {
    explanation: Explanation,
    reached_at: Timestamp,
    /// See [`scans`]. A measurement can end without changing the usage.
    scans: Vec<Option<Timestamp>>,
    limits: Vec<(Dimension, LimitUsage)>,
    is_running: bool,
    policies: Vec<Arc<SnapshotPolicy>>,
    /// The UIDs of the unfinished Snapshots that it makes room for.
    unfinished: BTreeSet<String>,
}

/// Explains what makes room for a backup that admission has rejected at a limit.
pub fn of(
    ctx: &Context,
    quota: &dyn SnapshotQuota,
    view: &SnapshotView,
    repository: &RepositoryView,
) -> Explanation {
    let now = ctx.clock.now();
    let namespace = view.key().namespace;
    let limits = quota.limits(&namespace);
    let is_running = quota.running(&namespace) > 0;
    let policies = ctx.cache.policies_selected(&namespace, &LabelSelector::default());

    let is_fresh = |last: &LastVerdict| now.duration_since(last.reached_at).abs() < MAX_AGE;
    if let Some(last) = ctx.quota_verdicts.lock().get(&namespace)
        && is_fresh(last)
        && last.unfinished.contains(view.uid())
        && last.scans == scans(ctx, &last.explanation)
        && (&last.limits, &last.policies, last.is_running) == (&limits, &policies, is_running)
    {
        return last.explanation.clone();
    }

    let records = quota.charges(&namespace).into_iter();
    let facts = Facts {
        ctx,
        repository,
        namespace: &namespace,
        snapshots: ctx.cache.snapshots_in(&namespace),
        records: records
            .filter_map(|record| Some((record.location()?.clone(), record)))
            .collect(),
        now,
    };
    let outlook = facts.outlook(&limits, &policies, is_running);
    let (verdict, spare) = (outlook.verdict(), outlook.sources.iter().flat_map(Source::spare));
    let stored = |name| {
        usage::stored(
            &ctx.cache,
            &*ctx.cache.snapshot(&ObjectKey::new(&namespace, name))?,
        )
    };
    let explanation = Explanation {
        text: facts.describe(&verdict),
        is_wait: verdict == Verdict::Wait,
        spare: spare.filter_map(|name| Some(stored(name)?.at)).collect(),
        unmeasured: facts.unmeasured(&verdict),
    };

    let unfinished = facts.snapshots.iter().filter(|view| is_unfinished(view));
    let last = LastVerdict {
        explanation: explanation.clone(),
        reached_at: now,
        scans: scans(ctx, &explanation),
        limits,
        is_running,
        policies,
        unfinished: unfinished.map(|view| view.uid().to_owned()).collect(),
    };
    let mut verdicts = ctx.quota_verdicts.lock();
    verdicts.retain(|_, last| is_fresh(last));
    verdicts.insert(namespace.clone(), last);
    explanation
}

/// When each unmeasured repository was last scanned.
fn scans(ctx: &Context, explanation: &Explanation) -> Vec<Option<Timestamp>> {
    let last_scan = |key| {
        ctx.cache
            .repository(key)?
            .status
            .catalog
            .as_ref()?
            .last_refresh_at
    };
    explanation.unmeasured.keys().map(last_scan).collect()
}

fn is_unfinished(view: &SnapshotView) -> bool {
    let is_open = matches!(
        view.phase(),
        None | Some(SnapshotPhase::Pending | SnapshotPhase::Running)
    );
    is_open && view.metadata.deletion_timestamp.is_none()
}

/// The backups of one namespace.
struct Facts<'a> {
    ctx: &'a Context,
    namespace: &'a str,
    /// The repository of the waiting backup, whose deletion protection is assumed for all.
    repository: &'a RepositoryView,
    snapshots: Vec<Arc<SnapshotView>>,
    /// The charged Artifacts.
    records: BTreeMap<Location, Record>,
    now: Timestamp,
}

impl Facts<'_> {
    fn record(&self, view: &SnapshotView) -> Option<&Record> {
        self.records.get(&usage::stored(&self.ctx.cache, view)?.at)
    }

    fn unmeasured(&self, verdict: &Verdict) -> BTreeMap<RepositoryKey, Timestamp> {
        if !matches!(verdict, Verdict::Act(remedies) if remedies.obstacle == Some(Obstacle::Unmeasured)) {
            return BTreeMap::new();
        }
        let all = self.snapshots.iter().filter_map(|view| {
            let record = self
                .record(view)
                .filter(|record| record.size.source != SizeSource::Measured)?;
            Some((
                view.recorded_repository()?,
                record.times.last_backup_at.or(record.times.recorded_at)?,
            ))
        });
        // Of the pairs with one key, the map keeps the last.
        all.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn outlook(
        &self,
        limits: &[(Dimension, LimitUsage)],
        policies: &[Arc<SnapshotPolicy>],
        is_running: bool,
    ) -> Outlook {
        let mut due = BTreeSet::new();
        for policy in policies {
            let facts = decide::observe(&self.ctx.cache, &ObjectKey::of(&**policy), policy.clone());
            let prunes = decide::decide(&facts, self.now).prune;
            due.extend(prunes.iter().map(|prune| prune.view.uid().to_owned()));
        }
        let (leaving, staying): (Vec<_>, Vec<_>) = self.snapshots.iter().partition(|view| {
            view.deletes_data() && (view.is_pending_deletion() || due.contains(view.uid()))
        });

        let mut by_policy = BTreeMap::<_, Vec<&SnapshotView>>::new();
        for view in staying.into_iter().filter(|view| view.unmanaged().is_none()) {
            by_policy.entry(view.policy()).or_default().push(view);
        }
        let sources = policies.iter().flat_map(|policy| {
            let views = by_policy.remove(&Some(ObjectKey::of(&**policy)));
            self.sources(policy, &views.unwrap_or_default())
        });

        let leaving = leaving
            .into_iter()
            .filter_map(|view| self.record(view))
            .filter(|record| !record.is_unmanaged() && !record.is_binned());
        Outlook {
            limits: limits.to_vec(),
            sources: sources.collect(),
            unmanaged: charges(self.records.values().filter(|record| record.is_unmanaged())),
            purgeable: self.purgeable(),
            leaving: charges(leaving),
            is_running,
            has_bin: self.repository.protection().recovery_window.is_some(),
            now: self.now,
        }
    }

    /// The backups that `purge pvc/NAME` would delete, from before the last good one of each PVC.
    fn purgeable(&self) -> Vec<Backup> {
        let mut views: Vec<_> = self
            .snapshots
            .iter()
            .filter(|view| view.unmanaged().is_some())
            .collect();
        views.sort_by_key(|view| view.started_at());
        let is_good = |it: &SnapshotView| it.standing(None) == Standing::default();
        let good = views.iter().enumerate().filter(|(_, view)| is_good(view));
        let last_good: BTreeMap<_, _> = good.map(|(index, view)| (view.pvc(), index)).collect();

        let mut purgeable = Vec::new();
        for (index, view) in views.iter().enumerate() {
            if let Some(pvc) = view.pvc()
                && Selector::Pvc(pvc.to_owned()).deletes(view)
                && last_good.get(&Some(pvc)).is_some_and(|last| index < *last)
                && let Some(record) = self.record(view).filter(|record| record.is_unmanaged())
            {
                purgeable.push(backup(view, record, Completed::default()));
            }
        }
        purgeable
    }

    /// The policy's current sources, and its former sources that still have backups. `views` are the policy's Snapshots.
    fn sources(&self, policy: &Arc<SnapshotPolicy>, views: &[&SnapshotView]) -> Vec<Source> {
        let mut histories = BTreeMap::<_, Vec<&SnapshotView>>::new();
        // Recent safety backups have an allowance of their own.
        for view in views
            .iter()
            .filter(|view| counts(view) && !is_recent_safety_backup(view, self.now))
        {
            let key = (
                view.recorded_repository(),
                view.source().map(|source| source.path),
            );
            histories.entry(key).or_default().push(view);
        }

        let input = Input::of_policy(&self.ctx.cache, policy, self.now);
        let mut sources = Vec::new();
        if !policy.spec.suspend {
            let mut schedules = self.ctx.cache.schedules_of(policy);
            schedules.retain(|schedule| !schedule.spec.schedule.suspend);
            let interval = backup_interval(schedules.iter().map(Arc::as_ref));
            let unfinished: Vec<_> = views.iter().filter(|view| is_unfinished(view)).collect();
            for target in targets::active(&self.ctx.cache, policy) {
                let history = histories.remove(&(target.repository_key(), target.path()));
                sources.push(Source {
                    interval: (!schedules.is_empty() || !unfinished.is_empty()).then_some(interval),
                    unfinished: unfinished.iter().filter(|view| target.covers(view)).count(),
                    ..self.source(policy, &input, history.unwrap_or_default())
                });
            }
        }

        sources.extend(
            histories
                .into_values()
                .map(|history| self.source(policy, &input, history)),
        );
        sources
    }

    /// Describes the backups of one source as if it were no longer backed up.
    fn source(&self, policy: &SnapshotPolicy, input: &Input, mut history: Vec<&SnapshotView>) -> Source {
        history.sort_by_key(|view| view.started_at());
        let describe = |view| Some(backup(view, self.record(view)?, input.charged(view)?));

        let frees_quota = !policy.spec.suspend
            && !self.ctx.settings.deletions_paused
            && policy.spec.default_deletion_policy == DeletionPolicy::Delete;
        Source {
            policy: policy.name_any(),
            backups: history.into_iter().filter_map(describe).collect(),
            keep: frees_quota.then(|| input.keep.unwrap_or_default()),
            ..Source::default()
        }
    }

    fn describe(&self, verdict: &Verdict) -> String {
        let Verdict::Act(remedies) = verdict else {
            return format!(
                "Delete nothing yet, because running backups or deletions in progress take the room. To see whether \
                 deletions need approval, run `{}`.",
                Command::new("deletions").namespace(self.namespace)
            );
        };
        let (purged, snapshots, pruned) = (&remedies.purged, &remedies.snapshots, &remedies.pruned);

        let obstacle = remedies.obstacle.map(|obstacle| self.describe_obstacle(obstacle));
        let (cause, details) = obstacle.unwrap_or_default();
        let mut text = format!("{cause} An administrator can raise the limit");
        text += &match (remedies.limit, remedies.size_limit) {
            (Some(limit), _) => format!(" to {}.", units::count(limit, "backup")),
            (None, Some(bytes)) => format!(
                " to {}, plus what the next backups add.",
                amount::sufficient_bytes(bytes)
            ),
            (None, None) => ".".to_owned(),
        };

        if let Some(days) = remedies.keep_daily {
            text += &format!(
                " Or make `keepDaily: {days}` the only retention rule of each policy, as `protect --keep \
                 daily={days},latest=0` does. That prunes the other backups, and their expiry may need approval."
            );
        }
        if let Some((first, last)) = pruned.iter().min().zip(pruned.iter().max()) {
            let policies: Vec<_> = remedies.retention.iter().map(describe_rules).collect();
            text += &format!(
                " Or set a shorter retention, with only the rules of {}. That prunes {}, from {first:.0} to {last:.0}, \
                 and their expiry may need approval.",
                policies.join(" and "),
                units::count(pruned.len(), "backup")
            );
        }

        let removed = purged.len() + snapshots.len();
        if removed > 0 {
            let removed = units::count(removed, "backup");
            text += &format!(" Otherwise {removed} must go, to make room for the next ones.");
        }
        text += &self.describe_purge(purged);
        text += &self.describe_deletion(snapshots);
        (text + &details).trim_start().to_owned()
    }

    /// The verdict's first sentence, and further ones that each begin with a space.
    fn describe_obstacle(&self, obstacle: Obstacle) -> (&'static str, String) {
        match obstacle {
            Obstacle::Retention => (
                "The policies keep more than the limit allows, so deleting backups would not help for long.",
                self.describe_pins(),
            ),
            Obstacle::NoRetention => (
                "No limit fits for long, because a policy has no retention rules, or does not delete the data that it prunes.",
                String::new(),
            ),
            Obstacle::Deletion => (
                "No deletion is certain to make room, because the remaining backups and the recycle bin could still \
                 exceed the limit.",
                self.describe_pins(),
            ),
            Obstacle::Unmeasured => (
                "Delete nothing yet: Holdfast is measuring the backups, and then says here what makes room.",
                " If this message remains after a few minutes, a repository has a problem, which `kubectl holdfast doctor` reports."
                    .to_owned(),
            ),
            Obstacle::Bin => (
                "The recycle bin and recent safety backups take the room, so deleting more backups would not help.",
                self.describe_bin().unwrap_or_default(),
            ),
            Obstacle::Unmanaged => (
                "Backups that no policy manages take the room, and may still be needed.",
                format!(" {}", self.describe_unmanaged().trim_end()),
            ),
            Obstacle::Shared => (
                "The policies fit the limit, but other tenants or Cozystack applications that share it take the room.",
                String::new(),
            ),
        }
    }

    fn describe_purge(&self, snapshots: &[String]) -> String {
        if snapshots.is_empty() {
            return String::new();
        }

        let named = &snapshots[..snapshots.len().min(MAX_NAMES)];
        format!(
            " To delete the oldest {} that no policy manages, a user with the role holdfast-approver can run `{}`.",
            units::count(named.len(), "backup"),
            Command::new("purge").args(named).namespace(self.namespace)
        )
    }

    fn describe_deletion(&self, snapshots: &[String]) -> String {
        if snapshots.is_empty() {
            return String::new();
        }

        let cache = &self.ctx.cache;
        let repositories = cache.repositories_of(&cache.queue_of(&self.repository.key));
        let thresholds = repositories
            .iter()
            .map(|view| view.spec.deletion_protection.as_ref()?.threshold);
        let threshold = breaker::strictest(thresholds, names::DEFAULT_THRESHOLD) as usize;
        let held = if (1..=snapshots.len()).contains(&threshold) || self.repository.holds_mass_deletion() {
            " The deletion will be held until a user with the role holdfast-approver approves it."
        } else {
            ""
        };

        let named = &snapshots[..snapshots.len().min(MAX_NAMES)];
        format!(
            "{held} To delete {} from before an accepted loss, or of a PVC that is no longer backed up, run \
             `kubectl delete kopiasnap {} -n {}`.",
            units::count(named.len(), "Snapshot"),
            named.join(" "),
            self.namespace
        )
    }

    /// Describes the unmanaged backups, as sentences that each end with a space.
    fn describe_unmanaged(&self) -> String {
        let Self { ctx, namespace, .. } = *self;
        let replaced = |key: &_| ctx.cache.repository(key).map(|view| view.replaced_clusters());
        let groups = unmanaged::groups(&self.snapshots, |key| replaced(key).unwrap_or_default());
        let mut parts: Vec<_> = groups
            .iter()
            .map(|group| (group.to_string(), group.brief_advice()))
            .collect();

        // Discovered Snapshots are deleted with their repository object, so only their charges show these backups.
        let repositories = ctx.cache.usable_repositories(namespace);
        let records = self.records.values().filter(|record| record.is_unmanaged());
        let mut charged: BTreeSet<&str> = records.filter_map(Record::repository).collect();
        charged.retain(|id| {
            repositories
                .iter()
                .all(|view| view.unique_id().is_none_or(|known| known.as_str() != *id))
                && groups.iter().all(|group| group.subject != *id)
        });
        for id in charged {
            let text = "The usage includes backups whose repository is gone.";
            parts.push((text.to_owned(), vec![unmanaged::write_off(id, namespace)]));
        }

        let mut text = String::new();
        for (description, advice) in parts.iter().take(MAX_GROUPS) {
            text += &format!("{description} ");
            for Advice { command, note } in advice {
                text += &format!("`{command}` ({note}). ");
            }
        }
        if parts.len() > MAX_GROUPS {
            text += &format!(
                "The report of `{}` has all unmanaged backups. ",
                Command::new("doctor").namespace(namespace)
            );
        }
        text
    }

    /// Says when the recycle bin empties, and who can empty it now. `None` if the namespace has no entries of its own.
    fn describe_bin(&self) -> Option<String> {
        let mut entries = self.ctx.cache.bin_entries_in(self.namespace);
        entries.retain(|entry| entry.spec.snapshot.namespace == self.namespace);
        let last = entries.iter().map(|entry| entry.spec.expires_at).max()?;
        let expiry = if entries.iter().any(|entry| entry.hold().is_some()) {
            format!("The deleted backups expire by {last:.0}, but only with approval, because some are held")
        } else {
            format!("The deleted backups expire by {last:.0}")
        };

        // `purge` refuses a pinned snapshot.
        entries.retain(|entry| !entry.is_pinned());
        let (action, command) = if (1..=MAX_NAMES).contains(&entries.len()) {
            let names = entries.iter().map(|entry| entry.name_any());
            (
                "delete the data of some or all of them now",
                Command::new("purge").args(names),
            )
        } else {
            ("purge them now. To list them", Command::new("deletions -o wide"))
        };
        let command = command.namespace(self.namespace);
        Some(format!(
            " {expiry}. A user with the role holdfast-approver can {action}: {command}"
        ))
    }

    fn describe_pins(&self) -> String {
        let pinned = self.snapshots.iter().filter(|view| view.spec.pin && counts(view));
        match pinned.count() {
            0 => String::new(),
            count => format!(
                " The usage includes {}, which retention does not prune.",
                units::count(count, "pinned Snapshot")
            ),
        }
    }
}

fn backup(view: &SnapshotView, record: &Record, completed: Completed) -> Backup {
    let logical_bytes = record.snapshot.as_ref().and_then(|entry| entry.logical_bytes);
    Backup {
        snapshot_name: view.name_any(),
        completed,
        bytes: record.size.bytes.unwrap_or(0),
        logical_bytes: logical_bytes.unwrap_or(0),
        is_measured: record.size.source == SizeSource::Measured,
    }
}

/// Always has `latest`, for which `protect` would otherwise choose a count.
fn describe_rules((policy, &(mut keep)): (&String, &Keep)) -> String {
    let rules = keep.counts_mut().into_iter();
    let set = rules.filter(|(period, count)| **count > Some(0) || *period == "latest");
    let set: Vec<_> = set
        .map(|(period, n)| format!("{period}={}", n.unwrap_or(0)))
        .collect();
    format!("`protect --keep {}` for policy {policy}", set.join(","))
}

fn charges<'a>(records: impl Iterator<Item = &'a Record>) -> Totals {
    let all = records.map(|record| Totals::one(record.size.bytes.unwrap_or(0)));
    all.fold(Totals::default(), Totals::plus)
}
