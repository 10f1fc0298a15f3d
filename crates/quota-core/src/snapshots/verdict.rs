//! Decides what makes room for a namespace's backups at a limit (`docs/design/quota.md#the-verdict`).
//!
//! A remedy that admits only the waiting backup is no help. Each remedy is therefore tried on a simulation of the next
//! runs, with the rules of retention and admission.

use super::LimitUsage;
use crate::Dimension;
use crate::usage::Totals;
use holdfast_core::retention::{Completed, Keep, retain};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;

/// How many scheduled runs of each source a remedy must let start.
pub const RUNS: i32 = 7;
/// The longest `keepDaily` that a verdict suggests.
const MAX_KEEP_DAILY: u32 = 31;
const DAY: SignedDuration = SignedDuration::from_hours(24);

/// A charged backup that a policy manages.
#[derive(Debug, Clone)]
pub struct Backup {
    /// `uid` is the Snapshot's name. `pinned` is also set if the backup is kept for a loss, or if its deletion frees nothing.
    pub completed: Completed,
    /// The charge.
    pub bytes: i64,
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
    /// The bytes that a typical backup adds.
    pub added_bytes: i64,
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
    /// The charges of the backups whose deletion is requested, but that are not in the recycle bin yet.
    pub terminating: Totals,
    /// Whether deleted backups move to the recycle bin.
    pub has_bin: bool,
    pub now: Timestamp,
}

/// What lets the waiting backups and the next [`RUNS`] runs start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing but the end of the running backups and the requested deletions.
    Wait,
    /// The removal of backups.
    Remove {
        /// By how much the backups exceed each limit that they exceed.
        excess: Vec<(Dimension, i64)>,
        /// The Snapshots to purge, which no policy manages.
        purged: Vec<String>,
        /// The Snapshots to delete besides those.
        snapshots: Vec<String>,
    },
    /// Higher limits or, if there is a `keep_daily`, that rule as the only one of every policy.
    Reconfigure {
        obstacle: Obstacle,
        limits: Vec<(Dimension, i64)>,
        keep_daily: Option<u32>,
    },
}

/// Why deleting backups would not help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The policies keep more than the limit allows.
    Retention,
    /// A policy never frees quota, so the higher limits last only for [`RUNS`] runs.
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

/// A remedy to simulate.
#[derive(Default)]
struct Change<'a> {
    deleted: BTreeSet<&'a str>,
    purged: Totals,
    keep: Option<Keep>,
}

/// The lowest values of one limit that would suffice after a [`Change`].
struct Need {
    dimension: Dimension,
    limit: i64,
    /// For everything that retention will ever keep, if nothing else counted against the limit.
    alone: i64,
    /// For everything that retention will ever keep.
    lasting: i64,
    /// For the next runs, if the recycle bin were empty.
    without_bin: i64,
    /// For the next runs.
    with_bin: i64,
}

fn fits(needs: &[Need], needed: impl Fn(&Need) -> i64) -> bool {
    needs.iter().all(|need| needed(need) <= need.limit)
}

/// The `needed` values that exceed their limit.
fn exceeding(needs: &[Need], needed: impl Fn(&Need) -> i64) -> impl Iterator<Item = (&Need, i64)> {
    let all = needs.iter().map(move |need| (need, needed(need)));
    all.filter(|(need, needed)| *needed > need.limit)
}

impl Outlook {
    /// Finds the remedy that deletes the least. Amounts in bytes are estimates.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let candidates = self.candidates();
        let total = self.purgeable.len() + candidates.len();
        let first = |count: usize| {
            let purged = &self.purgeable[..count.min(self.purgeable.len())];
            (purged, &candidates[..count - purged.len()])
        };
        let change = |count| {
            let (purged, deleted) = first(count);
            Change {
                deleted: deleted.iter().copied().collect(),
                purged: sum(purged.iter().map(|(_, bytes)| Totals::one(*bytes))),
                keep: None,
            }
        };
        let after_deleting = |count| self.needs(&change(count));
        let unchanged = self.needs(&Change::default());

        if fits(&unchanged, |need| need.with_bin) {
            return Verdict::Wait;
        }
        if !fits(&after_deleting(total), |need| need.lasting) {
            let without_unmanaged = self.needs(&Change {
                purged: self.unmanaged,
                ..change(total)
            });
            let obstacle = if fits(&without_unmanaged, |need| need.lasting) {
                Obstacle::Unmanaged
            } else if fits(&without_unmanaged, |need| need.alone) {
                Obstacle::Shared
            } else {
                Obstacle::Retention
            };
            return self.reconfigure(obstacle, &unchanged);
        }
        if fits(&unchanged, |need| need.without_bin) {
            return self.reconfigure(Obstacle::Bin, &unchanged);
        }

        // Further deletions only add to the bin, so the bin is checked for the fewest that suffice without it.
        let counts: Vec<usize> = (0..total).collect();
        let count = counts.partition_point(|count| !fits(&after_deleting(*count), |need| need.without_bin));
        if !fits(&after_deleting(count), |need| need.with_bin) {
            return self.reconfigure(Obstacle::Deletion, &unchanged);
        }

        let (purged, deleted) = first(count);
        let excess = exceeding(&unchanged, |need| need.without_bin);
        Verdict::Remove {
            excess: excess
                .map(|(need, needed)| (need.dimension, needed - need.limit))
                .collect(),
            purged: purged.iter().map(|(name, _)| name.clone()).collect(),
            snapshots: deleted.iter().map(ToString::to_string).collect(),
        }
    }

    /// The Snapshots that a verdict may name, oldest first. Those of sources that are no longer backed up lead, because
    /// new backups would take the place of the others.
    fn candidates(&self) -> Vec<&str> {
        let mut candidates = Vec::new();
        for source in &self.sources {
            for backup in &source.backups {
                let Completed { uid, ended_at, .. } = &backup.completed;
                if !backup.completed.pinned && !backup.is_last_good {
                    candidates.push((source.interval.is_some(), *ended_at, uid.as_str()));
                }
            }
        }

        candidates.sort_unstable();
        candidates.into_iter().map(|(_, _, name)| name).collect()
    }

    fn reconfigure(&self, obstacle: Obstacle, unchanged: &[Need]) -> Verdict {
        let for_good = |need: &Need| need.with_bin.max(need.lasting);
        let days: Vec<u32> = (1..=MAX_KEEP_DAILY).collect();
        let fitting = days.partition_point(|days| {
            let keep = Keep {
                daily: Some(*days),
                ..Keep::default()
            };
            let change = Change {
                keep: Some(keep),
                ..Change::default()
            };
            fits(&self.needs(&change), for_good)
        });

        let is_endless = obstacle == Obstacle::Retention && self.sources.iter().any(Source::grows_forever);
        let needed = |need: &Need| if is_endless { need.with_bin } else { for_good(need) };
        Verdict::Reconfigure {
            obstacle: if is_endless {
                Obstacle::NoRetention
            } else {
                obstacle
            },
            limits: exceeding(unchanged, needed)
                .map(|(need, needed)| (need.dimension, needed))
                .collect(),
            keep_daily: days[..fitting].last().copied(),
        }
    }

    /// Simulates the change, the unfinished backups and the next runs.
    fn needs(&self, change: &Change<'_>) -> Vec<Need> {
        let mut sources = self.sources.clone();
        for source in &mut sources {
            source.keep = source.keep.map(|keep| change.keep.unwrap_or(keep));
            source
                .backups
                .retain(|backup| !change.deleted.contains(backup.completed.uid.as_str()));
            source.prune();
        }

        // The amounts below cover only the sources. `present` is the part of the usage that they replace.
        let stored = sum(self.sources.iter().map(Source::charges)).plus(self.terminating);
        let present = stored.plus(change.purged);
        let deleted = stored.minus(sum(sources.iter().map(Source::charges)));
        let lasting = sum(sources.iter().map(Source::lasting_charges));
        let peak = self.peak(sources);

        let need = |&(dimension, usage): &(Dimension, LimitUsage)| {
            // A size limit must not be reached, while a count limit may be.
            let margin = i64::from(dimension == Dimension::Size);
            let others = usage.used - usage.binned - usage.safety - present.get(dimension) + margin;
            let regular = others.saturating_add(peak.get(dimension));
            let newly_binned = if self.has_bin { deleted.get(dimension) } else { 0 };

            Need {
                dimension,
                limit: usage.limit,
                alone: margin.saturating_add(lasting.get(dimension)),
                lasting: others.saturating_add(lasting.get(dimension)),
                without_bin: regular,
                with_bin: usage.lowest_limit_for(regular, newly_binned),
            }
        };
        self.limits.iter().map(need).collect()
    }

    /// The highest charges of the sources after any of their next backups. Routine prunes are taken to free quota at once.
    fn peak(&self, mut sources: Vec<Source>) -> Totals {
        let mut charges = sum(sources.iter().map(Source::charges));
        let mut peak = Totals::default();

        for run in 0..=RUNS {
            let mut changes: Vec<Totals> = sources
                .iter_mut()
                .filter_map(|source| source.run(run, self.now))
                .collect();
            // A backup that frees quota does not have to wait for one that needs it.
            changes.sort_by_key(|change| (change.count, change.bytes));

            for change in changes {
                charges = charges.plus(change);
                peak.bytes = peak.bytes.max(charges.bytes);
                peak.count = peak.count.max(charges.count);
            }
        }
        peak
    }
}

fn sum(all: impl Iterator<Item = Totals>) -> Totals {
    all.fold(Totals::default(), Totals::plus)
}

impl Source {
    fn charges(&self) -> Totals {
        sum(self.backups.iter().map(|backup| Totals::one(backup.bytes)))
    }

    fn grows_forever(&self) -> bool {
        self.interval.is_some() && self.keep.is_none_or(|keep| keep.is_empty())
    }

    /// The charges once the rules keep as many backups as they can.
    fn lasting_charges(&self) -> Totals {
        let Some(interval) = self.interval else {
            return self.charges();
        };

        let count = self.keep.and_then(|keep| keep.most_kept(interval));
        let count = count.unwrap_or(i64::from(u32::MAX));
        let newest = self.backups.last().map_or(0, |backup| backup.bytes);
        let bytes = self.added_bytes.saturating_mul(count - 1).saturating_add(newest);

        let pinned = self.backups.iter().filter(|backup| backup.completed.pinned);
        sum(pinned.map(|backup| Totals::one(backup.bytes))).plus(Totals { bytes, count })
    }

    /// Takes the unfinished backups for run 0, and otherwise a scheduled one. Returns the change of the charges, or
    /// `None` if there is no backup to take.
    fn run(&mut self, run: i32, now: Timestamp) -> Option<Totals> {
        let ended_at = now
            .checked_add(self.interval?.max(DAY).saturating_mul(run))
            .ok()?;
        let count = if run == 0 { self.unfinished } else { 1 };
        let before = self.charges();

        for index in 0..count {
            // No Snapshot has a slash in its name.
            let uid = format!("{run}/{index}");
            let newest = self.backups.last_mut();
            let completed = Completed {
                id: uid.as_str().into(),
                uid,
                group: newest
                    .as_ref()
                    .map(|old| old.completed.group.clone())
                    .unwrap_or_default(),
                ended_at,
                pinned: false,
                supplementary: false,
                vanished: false,
            };
            // The newest backup is charged for the data that it shares with older ones.
            let bytes = newest.map_or(0, |old| std::mem::replace(&mut old.bytes, self.added_bytes));
            self.backups.push(Backup {
                completed,
                bytes,
                is_last_good: false,
            });
        }

        self.prune();
        (count > 0).then(|| self.charges().minus(before))
    }

    fn prune(&mut self) {
        let completed: Vec<_> = self
            .backups
            .iter()
            .map(|backup| backup.completed.clone())
            .collect();
        let kept = retain(&completed, self.keep.as_ref()).why;
        self.backups
            .retain(|backup| kept.contains_key(&backup.completed.uid));
    }
}
