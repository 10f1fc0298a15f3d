//! Simulates the recycle bin of a repository for a year, hour by hour. The full test tier has 500 sources.

mod grades;

use holdfast_core::history::Backup;
use holdfast_core::recycle_bin::{self, Class, Clock, DEFAULT_WINDOW, Entry, Loss, Need, Rules, Threshold};
use holdfast_core::retention::{Completed, Keep, retain};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;

const RULES: Rules = Rules {
    threshold: 10,
    window: DEFAULT_WINDOW,
};

fn source_count() -> u32 {
    let whole = std::env::var("HOLDFAST_SWEEP").is_ok_and(|what| what == "whole");
    if whole { 500 } else { 100 }
}

/// A linear congruential generator, so that a failure can be repeated.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u32) -> u32 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        u32::try_from(self.0 >> 33).unwrap() % limit
    }

    fn keep(&mut self) -> Keep {
        let [latest, hourly, daily, weekly, monthly, annual] = [4, 6, 15, 9, 13, 3].map(|n| self.below(n));
        Keep {
            latest: Some(latest),
            hourly: Some(hourly),
            daily: Some(daily + 1),
            weekly: Some(weekly),
            monthly: Some(monthly),
            annual: Some(annual),
        }
    }
}

#[derive(Default)]
struct Source {
    keep: Keep,
    /// Hours between backups.
    interval: u32,
    next_backup: u32,
    live: Vec<Completed>,
    entries: Vec<Entry>,
    loss: Loss,
}

fn backup(snapshot: &Completed) -> Backup {
    Backup {
        ended_at: snapshot.ended_at,
        ..Backup::default()
    }
}

fn day(at: Timestamp) -> i64 {
    at.as_second() / 86_400
}

impl Source {
    fn back_up(&mut self, ended_at: Timestamp) {
        let id = ended_at.as_second().to_string();
        self.live.push(Completed {
            uid: id.clone(),
            id: id.into(),
            group: String::new(),
            ended_at,
            ..Completed::default()
        });
    }

    fn delete(&mut self, class: Class, now: Timestamp, wanted: impl FnMut(&mut Completed) -> bool) {
        let deleted = self.live.extract_if(.., wanted).map(|snapshot| Entry {
            backup: backup(&snapshot),
            need: Need::Unknown,
            class,
            deleted_at: now,
            expires_at: recycle_bin::expiry(class, now, RULES.window),
            hold: None,
            approved: false,
        });
        self.entries.extend(deleted);
    }

    fn prune(&mut self, class: Class, now: Timestamp) {
        let pruned = retain(&self.live, Some(&self.keep)).prune;
        self.delete(class, now, |snapshot| pruned.contains(&snapshot.uid));
    }

    fn assess(&mut self, threshold: Threshold) {
        let kept: Vec<_> = self.live.iter().map(backup).collect();
        self.loss = recycle_bin::assess(&mut self.entries, &kept, RULES, threshold, || true);
    }

    /// Recounts the days that only unapproved, unusual deletions in the bin cover.
    fn endangered_days(&self) -> BTreeSet<i64> {
        let unusual = self
            .entries
            .iter()
            .filter(|e| e.class == Class::Unusual && !e.approved);
        let days = unusual.map(|entry| day(entry.backup.ended_at));
        days.filter(|lost| self.live.iter().all(|s| day(s.ended_at) != *lost))
            .collect()
    }
}

#[derive(Debug, Default)]
struct Outcome {
    approvals: usize,
    largest_bin: usize,
    expired: usize,
    unusual_expired: usize,
}

/// Deletes the expired entries, and checks the promise for each of them.
fn expire(
    sources: &mut [Source],
    cutoff: Option<Timestamp>,
    now: Timestamp,
    threshold: Threshold,
    outcome: &mut Outcome,
) {
    for index in 0..sources.len() {
        let source = &sources[index];
        let expired: Vec<_> = source.entries.iter().filter(|e| e.is_expired(cutoff)).collect();
        for entry in &expired {
            let promised = if entry.class == Class::Routine { 24 } else { 7 * 24 };
            assert!(now.duration_since(entry.deleted_at).as_hours() >= promised);
            if entry.class == Class::Unusual && !entry.approved {
                let all: usize = sources.iter().map(|s| s.endangered_days().len()).sum();
                assert!(all < 10 || !source.endangered_days().contains(&day(entry.backup.ended_at)));
                outcome.unusual_expired += 1;
            }
        }
        if !expired.is_empty() {
            let remaining = source.live.len() + source.entries.len() - expired.len();
            assert!(remaining > 0 || expired.iter().any(|entry| entry.approved));
            outcome.expired += expired.len();
            sources[index].entries.retain(|entry| !entry.is_expired(cutoff));
            sources[index].assess(threshold);
        }
    }
}

/// `accidents` adds random deletions and retention edits. An approver accepts all holds every ten days.
fn simulate(accidents: bool) -> Outcome {
    let mut random = Random(1);
    let mut outcome = Outcome::default();
    let source = |n| Source {
        keep: random.keep(),
        interval: match n % 100 {
            0 => 1,
            1..=5 => 6,
            6..=30 => 7 * 24,
            _ => 24,
        },
        next_backup: random.below(24),
        ..Source::default()
    };
    let mut sources: Vec<Source> = (0..source_count()).map(source).collect();
    let start: Timestamp = "2027-06-01T00:00:00Z".parse().unwrap();
    let mut clock = None;
    let mut threshold = Threshold::NotReached;
    let mut down_until = 0;
    for hour in 0..366 * 24 {
        if random.below(1_500) == 0 {
            down_until = hour + random.below(5 * 24);
        }
        if hour < down_until {
            continue;
        }
        let now = start + SignedDuration::from_hours(hour.into());
        for source in sources.iter_mut().filter(|source| source.next_backup <= hour) {
            source.back_up(now - SignedDuration::from_mins(random.below(50).into()));
            source.prune(Class::Routine, now);
            source.assess(threshold);
            let outage = if random.below(300) == 0 {
                random.below(45 * 24)
            } else {
                0
            };
            source.next_backup = hour + source.interval + outage;
        }
        if accidents && random.below(60) == 0 {
            let source = &mut sources[random.below(source_count()) as usize];
            match random.below(6) {
                0 => source.keep = random.keep(),
                1 => source.delete(Class::Unusual, now, |_| true),
                _ => source.delete(Class::Unusual, now, |_| random.below(15) == 0),
            }
            source.prune(Class::Unusual, now);
            source.assess(threshold);
        }
        let current = RULES.compare(sources.iter().map(|s| s.loss.unusual_days).sum());
        if current != threshold {
            threshold = current;
            sources.iter_mut().for_each(|source| source.assess(threshold));
        }
        clock = Some(Clock::advance(clock, None, RULES.window, now));
        expire(
            &mut sources,
            clock.and_then(Clock::cutoff),
            now,
            threshold,
            &mut outcome,
        );
        for source in &mut sources {
            let held = source.entries.iter().filter(|entry| entry.hold.is_some()).count();
            assert!(accidents || held == 0, "hour {hour}: {:?}", source.keep);
            if held > 0 && hour % 240 == 0 {
                source
                    .entries
                    .iter_mut()
                    .for_each(|e| e.approved |= e.hold.is_some());
                source.assess(threshold);
                outcome.approvals += 1;
            }
        }
        let size = sources.iter().map(|source| source.entries.len()).sum();
        outcome.largest_bin = outcome.largest_bin.max(size);
    }
    outcome
}

#[test]
fn unchanged_policies_need_no_approval_and_keep_the_bin_small() {
    let outcome = simulate(false);
    // A hundred sources take about 116 backups a day, and an outage postpones expiry by a day.
    let hundreds = source_count() as usize / 100;
    assert!(
        outcome.expired > 20_000 * hundreds && outcome.largest_bin < 4 * 116 * hundreds,
        "{outcome:?}"
    );
}

/// Invariant 11 (`docs/design.md#invariants`).
#[test]
fn deletions_and_edits_stay_recoverable_as_promised() {
    let outcome = simulate(true);
    assert!(
        outcome.approvals > 0 && outcome.unusual_expired > 0,
        "{outcome:?}"
    );
}
