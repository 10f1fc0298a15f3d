//! Decides what makes room for a namespace's backups at a limit (`docs/design/quota.md#the-verdict`).
//!
//! The rules of retention determine how many backups a namespace will have, so a remedy for a count limit must last.
//! Nothing determines the size of future backups, so a verdict for a size limit uses only the present charges.
//!
//! The verdict is to wait if the unfinished backups will fit once the running backups, the requested deletions and the
//! due prunes have finished. The caller reports that as an error only after 30 minutes, or while deletions are held.
//!
//! For a limit on the number of backups, the verdict suggests the fewest deletions that make room, oldest first. It starts
//! with backups that no policy manages, continues with those of sources that are no longer backed up, and ends with those
//! that are kept only because of a data loss that a user has accepted. It suggests none if the retention rules would
//! exceed the limit anyway, or if the deleted backups would overfill the recycle bin.
//!
//! For a limit on size, deleting a backup may free little, because backups share data. The estimate assumes that a kept
//! backup, up to its logical size, also uses the data of newer deleted backups of the same source. The verdict therefore
//! first suggests shortening the retention rule with the longest period.

use super::LimitUsage;
use crate::Dimension;
use crate::usage::Totals;
use holdfast_core::retention::{Completed, Keep, KeepReason, retain};
use jiff::{SignedDuration, Timestamp};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The longest `keepDaily` that a verdict suggests.
const MAX_KEEP_DAILY: u32 = 31;

/// A charged backup.
#[derive(Debug, Clone, Default)]
pub struct Backup {
    pub snapshot_name: String,
    /// It also counts as pinned if its deletion frees nothing.
    pub completed: Completed,
    /// The charge. Data that several backups share is charged to the newest of them.
    pub bytes: i64,
    /// The size of its files.
    pub logical_bytes: i64,
    pub is_measured: bool,
}

/// The backups of one PVC in one repository.
#[derive(Debug, Clone, Default)]
pub struct Source {
    pub policy: String,
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// The policy's rules. `None` if they free no quota, whatever they are.
    pub keep: Option<Keep>,
    /// The time between two runs. `None` if the source is no longer backed up.
    pub interval: Option<SignedDuration>,
    /// The number of backups that are waiting or running.
    pub unfinished: usize,
}

/// The facts about a namespace in which a backup waits for quota.
#[derive(Debug, Clone, Default)]
pub struct Outlook {
    /// Each limit that applies, including those of ancestors.
    pub limits: Vec<(Dimension, LimitUsage)>,
    pub sources: Vec<Source>,
    /// The charges of the backups that no policy manages.
    pub unmanaged: Totals,
    /// Those among them that a verdict may name, oldest first.
    pub purgeable: Vec<Backup>,
    /// The charges of the backups whose deletion is requested or whose prune is due. `sources` omits them.
    pub leaving: Totals,
    /// Whether a backup is running.
    pub is_running: bool,
    /// Whether deleted backups move to the recycle bin.
    pub has_bin: bool,
    pub now: Timestamp,
}

/// What a user must do so that the backups which wait for quota can start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing. They start once the running backups, deletions and prunes have finished.
    Wait,
    /// Have the limit raised, or apply one of the other remedies.
    Act(Remedies),
}

/// The ways to make room. At a count limit, each also makes room for all later scheduled backups. At a size limit, it may
/// only let the waiting backup start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Remedies {
    pub obstacle: Option<Obstacle>,
    /// A count limit that suffices. `None` at a size limit, or if the number of backups grows forever.
    pub limit: Option<i64>,
    /// At a size limit, the lowest one in bytes that lets the waiting backup start.
    pub size_limit: Option<i64>,
    /// If every policy had only the rule `keepDaily`, the highest value that fits a count limit. `None` at a size limit.
    pub keep_daily: Option<u32>,
    /// At a size limit, the longest rules that fit, by policy.
    pub retention: BTreeMap<String, Keep>,
    /// When the backups that those rules prune ended.
    pub pruned: Vec<Timestamp>,
    /// The Snapshots to purge, which no policy manages.
    pub purged: Vec<String>,
    /// The Snapshots to delete besides those.
    pub snapshots: Vec<String>,
}

/// Why deleting backups would not help, or should not be necessary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The policies keep more than the limit allows.
    Retention,
    /// A policy never frees quota.
    NoRetention,
    /// The deleted backups would exceed the allowance of the recycle bin, or too few may be deleted.
    Deletion,
    /// Some charges are estimates, so the effect of a deletion is unknown.
    Unmeasured,
    /// The recycle bin already exceeds its allowance.
    Bin,
    /// Only a user can tell whether the remaining backups that no policy manages are still needed.
    Unmanaged,
    /// The policies would fit, but the limit also covers other namespaces or Cozystack applications.
    Shared,
}

/// The effect of a remedy.
#[derive(Clone, Copy, Default)]
struct Plan {
    /// The number of the policies' backups afterwards. `None` if it grows forever.
    count: Option<i64>,
    deleted: Totals,
    purged: Totals,
}

impl Plan {
    fn deleting(mut self, deleted: Totals) -> Self {
        self.count = self.count.map(|count| count - deleted.count);
        Self { deleted, ..self }
    }

    fn purging(self, purged: Totals) -> Self {
        Self { purged, ..self }
    }
}

/// What counts against a limit.
#[derive(Clone, Copy)]
enum Counted {
    /// Only the backups of the namespace's policies.
    Alone,
    /// Everything but the recycle bin and recent safety backups.
    WithoutBin,
    /// What admission counts. The recycle bin is taken not to empty, because its expiry can be held.
    All,
}

impl Outlook {
    /// Finds the remedies that delete the least.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let present = self.plan(|source| {
            let finished = count(source.backups.len() + source.unfinished);
            Some(source.most_backups(self.now).unwrap_or(finished).min(finished))
        });

        let exceeded = self.exceeded(present, Counted::All);
        let sizes = exceeded
            .iter()
            .filter(|(dimension, _)| *dimension == Dimension::Size);
        if let Some(needed) = sizes.map(|(_, needed)| *needed).max() {
            return Verdict::Act(self.at_size_limit(present, needed));
        }
        if !exceeded.is_empty() {
            return Verdict::Act(self.at_count_limit());
        }

        // Below every limit, only a backup that is running elsewhere or is not charged yet can be in the way.
        let reached = self.limits.iter().filter(|(_, usage)| usage.is_reached());
        match reached.map(|(_, usage)| usage.used).max() {
            // Retention keeps more than its rules count, for example beside a partial backup.
            Some(used) if !self.is_running && self.leaving.count == 0 => Verdict::Act(Remedies {
                obstacle: Some(Obstacle::Retention),
                limit: Some(used + count(self.sources.iter().map(|source| source.unfinished).sum())),
                ..Remedies::default()
            }),
            Some(_) | None => Verdict::Wait,
        }
    }

    /// The plan that deletes the `removed` backups, and counts only the bytes that are certain to leave with them.
    fn removing(&self, present: Plan, removed: &[&Backup]) -> Plan {
        let size = self.limits.iter().find(|limit| limit.0 == Dimension::Size);
        let mut binned = size.map_or(0, |(_, usage)| usage.binned);
        let uids: BTreeSet<_> = removed.iter().map(|backup| &backup.completed.uid).collect();

        let mut deleted = charges(removed.iter().copied());
        for source in &self.sources {
            // A backup that stays can take over the charges of newer ones that are removed, or are in the recycle bin.
            let mut newer = 0_i64;
            for backup in source.backups.iter().rev().skip(1) {
                if uids.contains(&backup.completed.uid) {
                    newer = newer.saturating_add(backup.bytes);
                } else {
                    let shared = (backup.logical_bytes - backup.bytes).clamp(0, newer.saturating_add(binned));
                    (newer, binned) = ((newer - shared).max(0), binned - (shared - newer).max(0));
                    deleted.bytes -= shared;
                }
            }
        }
        present.deleting(deleted)
    }

    /// The longest rules that fit, and what they prune. The policy with the most to free is shortened first.
    fn shorter_retention(&self, present: Plan) -> Option<(BTreeMap<String, Keep>, Vec<&Backup>)> {
        let mut sources: Vec<_> = self.sources.iter().collect();
        sources.sort_by_cached_key(|source| Reverse(charges(source.dispensable()).bytes));
        let most = u32::try_from(sources.iter().map(|source| source.backups.len()).max()?).ok()?;

        let (mut policies, mut steps) = (BTreeSet::new(), Vec::new());
        for source in sources.iter().filter(|source| policies.insert(&source.policy)) {
            let rules = std::iter::successors(source.keep, |keep| keep.shorter(most));
            steps.extend(rules.map(|keep| (source.policy.clone(), keep)));
        }
        let rules = |count: usize| steps[..count].iter().cloned().collect::<BTreeMap<_, _>>();
        let pruned = |rules: BTreeMap<String, Keep>| -> Vec<_> {
            let all = self.sources.iter();
            all.flat_map(|it| it.split(rules.get(&it.policy), |_| ()).1)
                .collect()
        };

        let suffices = |count| self.fits(self.removing(present, &pruned(rules(count))), Counted::All);
        let count = fewest(steps.len(), suffices)?;
        Some((rules(count), measured(pruned(rules(count)))?))
    }

    fn at_size_limit(&self, present: Plan, needed: i64) -> Remedies {
        let (retention, pruned) = self.shorter_retention(present).unwrap_or_default();
        let purged = self.enough(self.purgeable.iter().collect(), |backups| {
            present.purging(charges(backups.iter().copied()))
        });
        let mut deletable: Vec<_> = self.sources.iter().map(Source::deletable).collect();
        deletable.sort_by_cached_key(|backups| Reverse(charges(backups.iter().copied()).bytes));
        deletable.retain(|_| purged.is_empty());
        let snapshots = self.enough(deletable.concat(), |backups| self.removing(present, backups));

        let older: Vec<_> = self.sources.iter().flat_map(Source::dispensable).collect();
        let newest_only = self.removing(present, &older);
        let mut all = self
            .sources
            .iter()
            .flat_map(|source| &source.backups)
            .chain(&self.purgeable);
        let fits_without_bin = |plan| self.fits(plan, Counted::WithoutBin);
        let obstacle = if fits_without_bin(present) && fits_without_bin(newest_only) {
            Some(Obstacle::Bin)
        } else if self.is_shared(present) {
            Some(Obstacle::Shared)
        } else if pruned.len() + purged.len() + snapshots.len() > 0 {
            None
        } else if all.any(|backup| !backup.is_measured) {
            Some(Obstacle::Unmeasured)
        } else if self.unmanaged.count > 0 && self.fits(newest_only.purging(self.unmanaged), Counted::All) {
            Some(Obstacle::Unmanaged)
        } else {
            Some(Obstacle::Deletion)
        };
        Remedies {
            obstacle,
            size_limit: Some(needed),
            retention,
            pruned: pruned.iter().map(|backup| backup.completed.ended_at).collect(),
            purged,
            snapshots,
            ..Remedies::default()
        }
    }

    /// The names of the first `backups` whose `removal` makes room at a size limit, if they are measured.
    fn enough(&self, mut backups: Vec<&Backup>, removal: impl Fn(&[&Backup]) -> Plan) -> Vec<String> {
        let suffices = |count: usize| self.fits(removal(&backups[..count]), Counted::All);
        backups.truncate(fewest(backups.len(), suffices).unwrap_or(0));
        names(measured(backups).unwrap_or_default())
    }

    fn at_count_limit(&self) -> Remedies {
        let lasting = self.plan(|source| source.most_backups(self.now));
        let exceeded = self.exceeded(lasting, Counted::All).into_iter();
        let mut remedies = Remedies {
            limit: lasting.count.and(exceeded.map(|(_, needed)| needed).max()),
            ..Remedies::default()
        };

        let mut candidates: Vec<_> = self.sources.iter().flat_map(Source::deletable).collect();
        candidates.sort_by_key(|backup| (!backup.completed.kept_for.is_empty(), backup.completed.ended_at));

        let total = self.purgeable.len() + candidates.len();
        let purged = |removed| self.purgeable.iter().take(removed);
        let deleted = |removed: usize| &candidates[..removed.saturating_sub(self.purgeable.len())];
        let removing = |removed| {
            let deleted = sum(deleted(removed).iter().map(|_| Totals::one(0)));
            lasting.deleting(deleted).purging(charges(purged(removed)))
        };

        // Further deletions only add to the bin, so the bin is checked for the fewest that suffice without it.
        remedies.obstacle = Some(
            match fewest(total, |removed| self.fits(removing(removed), Counted::WithoutBin)) {
                Some(0) => Obstacle::Bin,
                Some(removed) if self.fits(removing(removed), Counted::All) => {
                    remedies.purged = names(purged(removed));
                    remedies.snapshots = names(deleted(removed).iter().copied());
                    return remedies;
                }
                Some(_) => Obstacle::Deletion,
                None if lasting.count.is_none() => Obstacle::NoRetention,
                None if self.fits(removing(total).purging(self.unmanaged), Counted::WithoutBin) => {
                    Obstacle::Unmanaged
                }
                None if self.is_shared(removing(total)) => Obstacle::Shared,
                None => Obstacle::Retention,
            },
        );

        let days: Vec<u32> = (1..=MAX_KEEP_DAILY).collect();
        let fitting = days.partition_point(|days| self.fits(self.keeping_daily(*days), Counted::All));
        remedies.keep_daily = days[..fitting].last().copied();
        remedies
    }

    /// The plan that removes nothing, and has room for this number of each source's backups.
    fn plan(&self, backups: impl Fn(&Source) -> Option<i64>) -> Plan {
        Plan {
            count: self.sources.iter().map(backups).sum(),
            ..Plan::default()
        }
    }

    /// The plan in which `keepDaily` is the only rule of every policy.
    fn keeping_daily(&self, days: u32) -> Plan {
        let keep = Keep {
            daily: Some(days),
            ..Keep::default()
        };
        let mut plan = self.plan(|_| Some(0));
        for mut source in self.sources.iter().cloned() {
            source.keep = source.keep.and(Some(keep));
            plan.count = [plan.count, source.most_backups(self.now)].into_iter().sum();
            plan.deleted.count += count(source.split(source.keep.as_ref(), |_| ()).1.len());
        }
        plan
    }

    /// Whether other namespaces or applications, and not the policies or unmanaged backups, cause a shortage.
    fn is_shared(&self, plan: Plan) -> bool {
        self.fits(plan, Counted::Alone) && !self.fits(plan.purging(self.unmanaged), Counted::WithoutBin)
    }

    fn fits(&self, plan: Plan, counted: Counted) -> bool {
        self.exceeded(plan, counted).is_empty()
    }

    /// The lowest value that would suffice for each limit that is too low for the plan.
    fn exceeded(&self, plan: Plan, counted: Counted) -> Vec<(Dimension, i64)> {
        let managed = charges(self.sources.iter().flat_map(|source| &source.backups));
        let replaced = managed.plus(self.leaving).plus(plan.purged);
        let binned = if self.has_bin {
            plan.deleted.plus(self.leaving)
        } else {
            Totals::default()
        };

        let mut exceeded = Vec::new();
        for &(dimension, usage) in &self.limits {
            // A size limit must not be reached, while a count limit may be.
            let alone = match dimension {
                Dimension::Size => managed.minus(plan.deleted).bytes.saturating_add(1),
                Dimension::Count => plan.count.unwrap_or(i64::MAX),
            };
            let regular =
                alone.saturating_add(usage.used - usage.binned - usage.safety - replaced.get(dimension));
            let needed = match counted {
                Counted::Alone => alone,
                Counted::WithoutBin => regular,
                Counted::All => usage.lowest_limit_for(regular, binned.get(dimension)),
            };
            if needed > usage.limit {
                exceeded.push((dimension, needed));
            }
        }
        exceeded
    }
}

/// The lowest number up to `most` that `suffices`, provided that every higher one does too.
fn fewest(most: usize, suffices: impl Fn(usize) -> bool) -> Option<usize> {
    let counts: Vec<usize> = (0..=most).collect();
    counts
        .get(counts.partition_point(|count| !suffices(*count)))
        .copied()
}

fn sum(all: impl Iterator<Item = Totals>) -> Totals {
    all.fold(Totals::default(), Totals::plus)
}

fn count(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn charges<'a>(backups: impl IntoIterator<Item = &'a Backup>) -> Totals {
    sum(backups.into_iter().map(|backup| Totals::one(backup.bytes)))
}

fn names<'a>(backups: impl IntoIterator<Item = &'a Backup>) -> Vec<String> {
    backups.into_iter().map(|it| it.snapshot_name.clone()).collect()
}

fn measured(backups: Vec<&Backup>) -> Option<Vec<&Backup>> {
    backups.iter().all(|backup| backup.is_measured).then_some(backups)
}

impl Source {
    /// The most backups that the source will have from `now` on, if all further ones are scheduled. `None` if their number
    /// grows forever. Omits those that its rules prune, and the [spare](Self::spare) ones.
    #[must_use]
    pub fn most_backups(&self, now: Timestamp) -> Option<i64> {
        let (kept, _) = self.split(self.keep.as_ref(), |backup| backup.standing.flaw = None);
        let present = count(kept.len());
        let Some(interval) = self.interval else {
            return Some(present);
        };
        let keep = self.keep?;

        let unpinned = kept.iter().filter(|backup| backup.completed.kept_for.is_empty());
        let mut times: Vec<_> = unpinned.map(|backup| backup.completed.ended_at).collect();
        let pinned = present - count(times.len());
        times.extend(std::iter::repeat_n(now, self.unfinished));
        let runs: BTreeSet<_> = times
            .iter()
            .map(|time| time.as_second() / interval.as_secs().max(1))
            .collect();

        // A backup between two runs adds to the scheduled ones, but only within the rules, and until later runs displace it.
        let scheduled = keep.most_kept(interval)?;
        let displacing_runs = i64::from(keep.latest.max(keep.hourly).unwrap_or(0));
        let with_manual = (scheduled + count(times.len() - runs.len()))
            .min(keep.most_kept(SignedDuration::ZERO)?)
            .min(count(times.len()) + displacing_runs);

        Some(present.max(pinned + scheduled.max(with_manual)))
    }

    /// The Snapshots that the rules keep only because others are doubtful. Admission leaves them out of the usage.
    #[must_use]
    pub fn spare(&self) -> BTreeSet<String> {
        let pruned = |change| names(self.split(self.keep.as_ref(), change).1).into_iter();
        &pruned(|it| it.standing.flaw = None).collect::<BTreeSet<_>>() - &pruned(|_| ()).collect()
    }

    /// The backups that `keep` keeps and prunes, oldest first, once `change` is applied to each.
    fn split(&self, keep: Option<&Keep>, change: fn(&mut Completed)) -> (Vec<&Backup>, Vec<&Backup>) {
        let mut all: Vec<_> = self.backups.iter().map(|it| it.completed.clone()).collect();
        all.iter_mut().for_each(change);
        let (kept, backups) = (retain(&all, keep).why, self.backups.iter());
        backups.partition(|backup| kept.contains_key(&backup.completed.uid))
    }

    /// All but the newest and the last good backup, the pinned ones, and those of a loss that is not accepted.
    fn dispensable(&self) -> Vec<&Backup> {
        let newest = Keep {
            latest: Some(1),
            ..Keep::default()
        };
        self.split(Some(&newest), end_accepted).1
    }

    /// The backups that a verdict may name. New backups would take the place of those that the rules keep.
    fn deletable(&self) -> Vec<&Backup> {
        match self.interval {
            Some(_) => self.split(self.keep.as_ref(), end_accepted).1,
            None => self.dispensable(),
        }
    }
}

/// Ends the exemption for a loss that is accepted.
fn end_accepted(backup: &mut Completed) {
    backup.kept_for.remove(&KeepReason::AcceptedLoss);
    backup.kept_for.remove(&KeepReason::ExpectedLoss);
}
