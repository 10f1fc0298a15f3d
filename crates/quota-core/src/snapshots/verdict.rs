//! Decides what makes room for a namespace's backups at a limit (`docs/design/quota.md#the-verdict`).
//!
//! The rules of retention determine how many backups a namespace will have, so a remedy for a count limit must last.
//! Nothing determines the size of future backups, so a verdict for a size limit uses only the present charges.

use super::LimitUsage;
use crate::Dimension;
use crate::usage::Totals;
use holdfast_core::retention::{Completed, Keep, retain};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;

/// The longest `keepDaily` that a verdict suggests.
const MAX_KEEP_DAILY: u32 = 31;
/// Stands for the number of backups of a source whose retention frees no quota.
const ENDLESS: i64 = 1 << 40;

/// A charged backup that a policy manages.
#[derive(Debug, Clone)]
pub struct Backup {
    /// `uid` is the Snapshot's name. It also counts as pinned if its deletion frees nothing.
    pub completed: Completed,
    /// The charge. Data that several backups share is charged to the newest of them.
    pub bytes: i64,
    /// The size of its files.
    pub logical_bytes: i64,
    pub is_last_good: bool,
}

/// The backups of one PVC in one repository.
#[derive(Debug, Clone, Default)]
pub struct Source {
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
    /// The Snapshot names and bytes of those among them that a verdict may name, oldest first.
    pub purgeable: Vec<(String, i64)>,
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
    /// If every policy had only the rule `keepDaily`, the highest value that fits a count limit. `None` at a size limit.
    pub keep_daily: Option<u32>,
    /// At a size limit, whether a shorter retention or the deletion of older backups can make room.
    pub can_keep_fewer: bool,
    /// The Snapshots to purge, which no policy manages.
    pub purged: Vec<String>,
    /// At a count limit, the Snapshots to delete besides those.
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
    /// The quota that the policies' backups use afterwards.
    kept: Totals,
    deleted: Totals,
    purged: Totals,
}

impl Plan {
    fn deleting(self, deleted: Totals) -> Self {
        let kept = self.kept.minus(deleted);
        Self {
            kept,
            deleted,
            ..self
        }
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
            let finished = source.charges().count + count(source.unfinished);
            source
                .most_backups(self.now)
                .map_or(finished, |most| most.min(finished))
        });

        let exceeded = self.exceeded(present, Counted::All);
        if exceeded
            .iter()
            .any(|(dimension, _)| *dimension == Dimension::Size)
        {
            return Verdict::Act(self.at_size_limit(present));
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

    /// The plan that deletes every managed backup that may go.
    fn newest_only(&self, present: Plan) -> Plan {
        let older = self.sources.iter().flat_map(Source::dispensable);
        let mut plan = present.deleting(sum(older.map(|backup| Totals::one(backup.bytes))));

        // A backup that must stay takes over the charge for the data that it shares with removed ones.
        let mut limits = self.limits.iter();
        let size = limits.find(|(dimension, _)| *dimension == Dimension::Size);
        let binned = size.map_or(0, |(_, usage)| usage.binned);
        let shared = sum(self.sources.iter().map(Source::most_taken_over)).bytes;
        let taken_over = shared.min(plan.deleted.bytes.saturating_add(binned));

        plan.kept.bytes = plan.kept.bytes.saturating_add(taken_over);
        plan
    }

    fn at_size_limit(&self, present: Plan) -> Remedies {
        let newest_only = self.newest_only(present);
        let can_keep_fewer = self.fits(newest_only, Counted::All);

        let suffices = |count| self.fits(present.purging(self.purged_charges(count)), Counted::All);
        let purged = self.purged_names(fewest(self.purgeable.len(), suffices).unwrap_or(0));

        let fits_without_bin = |plan| self.fits(plan, Counted::WithoutBin);
        let obstacle = if fits_without_bin(present) && fits_without_bin(newest_only) {
            Some(Obstacle::Bin)
        } else if self.is_shared(present) {
            Some(Obstacle::Shared)
        } else if can_keep_fewer || !purged.is_empty() {
            None
        } else if self.fits(newest_only.purging(self.unmanaged), Counted::All) {
            Some(Obstacle::Unmanaged)
        } else {
            Some(Obstacle::Deletion)
        };
        Remedies {
            obstacle,
            can_keep_fewer,
            purged,
            ..Remedies::default()
        }
    }

    fn at_count_limit(&self) -> Remedies {
        let lasting = self.plan(|source| source.most_backups(self.now).unwrap_or(ENDLESS));
        let is_endless = lasting.kept.count >= ENDLESS;
        let needed = self
            .exceeded(lasting, Counted::All)
            .into_iter()
            .map(|(_, needed)| needed);
        let mut remedies = Remedies {
            limit: if is_endless { None } else { needed.max() },
            ..Remedies::default()
        };

        // New backups would take the place of those of a source that is still backed up.
        let former = self.sources.iter().filter(|source| source.interval.is_none());
        let mut candidates: Vec<_> = former
            .flat_map(Source::dispensable)
            .map(|backup| &backup.completed)
            .collect();
        candidates.sort_by_key(|backup| backup.ended_at);

        let total = self.purgeable.len() + candidates.len();
        let deleted = |removed: usize| &candidates[..removed.saturating_sub(self.purgeable.len())];
        let removing = |removed| {
            let deleted = sum(deleted(removed).iter().map(|_| Totals::one(0)));
            lasting.deleting(deleted).purging(self.purged_charges(removed))
        };

        // Further deletions only add to the bin, so the bin is checked for the fewest that suffice without it.
        remedies.obstacle = Some(
            match fewest(total, |removed| self.fits(removing(removed), Counted::WithoutBin)) {
                Some(0) => Obstacle::Bin,
                Some(removed) if self.fits(removing(removed), Counted::All) => {
                    remedies.purged = self.purged_names(removed);
                    remedies.snapshots = deleted(removed).iter().map(|backup| backup.uid.clone()).collect();
                    return remedies;
                }
                Some(_) => Obstacle::Deletion,
                None if is_endless => Obstacle::NoRetention,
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

    /// The charges of the `count` oldest purgeable backups.
    fn purged_charges(&self, count: usize) -> Totals {
        let oldest = self.purgeable.iter().take(count);
        sum(oldest.map(|(_, bytes)| Totals::one(*bytes)))
    }

    fn purged_names(&self, count: usize) -> Vec<String> {
        let oldest = self.purgeable.iter().take(count);
        oldest.map(|(name, _)| name.clone()).collect()
    }

    /// The plan that removes nothing, and has room for this number of each source's backups.
    fn plan(&self, backups: impl Fn(&Source) -> i64) -> Plan {
        let kept = Totals {
            // A size limit must not be reached, while a count limit may be.
            bytes: sum(self.sources.iter().map(Source::charges))
                .bytes
                .saturating_add(1),
            count: self.sources.iter().map(backups).sum(),
        };
        Plan {
            kept,
            ..Plan::default()
        }
    }

    /// The plan in which `keepDaily` is the only rule of every policy.
    fn keeping_daily(&self, days: u32) -> Plan {
        let keep = Keep {
            daily: Some(days),
            ..Keep::default()
        };
        let mut plan = Plan::default();
        for source in &self.sources {
            let shortened = Source {
                keep: source.keep.and(Some(keep)),
                ..source.clone()
            }
            .pruned();
            plan.kept.count += shortened.most_backups(self.now).unwrap_or(ENDLESS);
            plan.deleted.count += source.charges().count - shortened.charges().count;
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
        let replaced = sum(self.sources.iter().map(Source::charges))
            .plus(self.leaving)
            .plus(plan.purged);
        let binned = if self.has_bin {
            plan.deleted.plus(self.leaving)
        } else {
            Totals::default()
        };

        let mut exceeded = Vec::new();
        for &(dimension, usage) in &self.limits {
            let alone = plan.kept.get(dimension);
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

impl Backup {
    fn is_dispensable(&self) -> bool {
        self.completed.kept_for.is_empty() && !self.is_last_good
    }
}

impl Source {
    /// The most backups that the source will have from `now` on, if all further ones are scheduled. `None` if their number
    /// grows forever.
    #[must_use]
    pub fn most_backups(&self, now: Timestamp) -> Option<i64> {
        let present = count(self.backups.len());
        let Some(interval) = self.interval else {
            return Some(present);
        };
        let keep = self.keep?;

        let unpinned = self
            .backups
            .iter()
            .filter(|backup| backup.completed.kept_for.is_empty());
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

    /// The source without the backups that its rules do not keep.
    #[must_use]
    pub fn pruned(mut self) -> Self {
        let completed: Vec<_> = self
            .backups
            .iter()
            .map(|backup| backup.completed.clone())
            .collect();
        let kept = retain(&completed, self.keep.as_ref()).why;
        self.backups
            .retain(|backup| kept.contains_key(&backup.completed.uid));
        self
    }

    fn charges(&self) -> Totals {
        sum(self.backups.iter().map(|backup| Totals::one(backup.bytes)))
    }

    /// The most that the charges of the backups which must stay can grow if newer ones are removed.
    fn most_taken_over(&self) -> Totals {
        let older = self.backups.iter().rev().skip(1);
        let staying = older.filter(|backup| !backup.is_dispensable());
        sum(staying.map(|backup| Totals::one((backup.logical_bytes - backup.bytes).max(0))))
    }

    /// The backups whose deletion a verdict may offer.
    fn dispensable(&self) -> impl Iterator<Item = &Backup> {
        self.backups.iter().filter(|backup| backup.is_dispensable())
    }
}
