//! Tests the limits on how much backup history retention may delete, by simulating backups of one source.

use holdfast_core::retention::mass::{Evaluated, Fate, Hold, PruneBudget};
use holdfast_core::retention::shrink::{Backup, SizeHistory};
use holdfast_core::retention::{Completed, Keep, retain};
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;

const HOUR: i64 = 60;
const DAY: i64 = 24 * HOUR;

#[derive(Default)]
struct Source {
    now: Timestamp,
    keep: Keep,
    threshold: u32,
    approval: Option<String>,
    snapshots: Vec<(Backup, bool)>,
    taken: usize,
    budget: PruneBudget,
    sizes: SizeHistory,
}

impl Source {
    /// `count` backups, `interval` minutes apart, with `keepLatest: count` and threshold 3.
    fn with(count: u32, interval: i64) -> Self {
        let mut source = Self {
            threshold: 3,
            ..Self::default()
        };
        source.keep.latest = Some(count);
        for _ in 0..count {
            source.backup(interval, 1000);
        }
        source
    }

    fn add(&mut self, minutes: i64, bytes: u64, adopted: bool) {
        self.now += SignedDuration::from_mins(minutes);
        let (id, ended_at) = (format!("s{}", self.taken), self.now);
        self.snapshots.push((Backup { id, ended_at, bytes }, adopted));
        self.taken += 1;
    }

    fn backup(&mut self, minutes: i64, bytes: u64) -> Option<Hold> {
        self.add(minutes, bytes, false);
        self.reconcile()
    }

    fn keep_latest(&mut self, count: u32) -> Option<Hold> {
        self.keep.latest = Some(count);
        self.reconcile()
    }

    fn reconcile(&mut self) -> Option<Hold> {
        // The operator clamps end times to its own clock.
        let clamp = |(b, _): &(Backup, bool)| Backup {
            ended_at: b.ended_at.min(self.now),
            ..b.clone()
        };
        let backups: Vec<_> = self.snapshots.iter().map(clamp).collect();
        self.sizes.update(backups.clone(), self.now);
        let completed: Vec<_> = backups
            .iter()
            .map(|b| Completed {
                uid: b.id.clone(),
                id: b.id.clone(),
                group: String::new(),
                ended_at: b.ended_at,
                pinned: self.sizes.is_exempt(&b.id),
                partial: false,
                vanished: false,
            })
            .collect();
        let prune = retain(&completed, Some(&self.keep)).prune;
        let evaluated: Vec<_> = std::iter::zip(&backups, &self.snapshots)
            .map(|(b, (_, adopted))| Evaluated {
                uid: &b.id,
                ended_at: b.ended_at,
                adopted: *adopted,
                fate: if prune.contains(&b.id) {
                    Fate::Deleted
                } else {
                    Fate::Kept
                },
            })
            .collect();
        let approval = self.approval.as_deref();
        let hold = self.budget.charge(&evaluated, self.threshold, approval, self.now);
        // A crash before pruning repeats the evaluation, which must change nothing.
        let mut repeated = self.budget.clone();
        assert_eq!(
            repeated.charge(&evaluated, self.threshold, approval, self.now),
            hold
        );
        assert_eq!(repeated, self.budget);
        if hold.is_none() {
            self.snapshots.retain(|(b, _)| !prune.contains(&b.id));
        }
        hold
    }

    fn exempt(&self) -> Vec<u64> {
        let exempt = self.snapshots.iter().filter(|(b, _)| self.sizes.is_exempt(&b.id));
        exempt.map(|(b, _)| b.bytes).collect()
    }
}

#[test]
fn small_edits_add_up_for_a_day() {
    for (minutes, held) in [(1, true), (DAY - 1, true), (DAY, false)] {
        let mut source = Source::with(7, 1);
        assert_eq!(source.keep_latest(5), None);
        assert_eq!(source.backup(minutes, 1000), None);
        assert_eq!(source.keep_latest(4).is_some(), held, "{minutes}");
    }
}

#[test]
fn flood_cannot_displace_past_days_and_the_hold_does_not_expire() {
    let mut source = Source::with(12, DAY);
    let holds = [(); 3].map(|()| source.backup(1, 1000).map(|hold| (hold.unreplaced, hold.days)));
    assert_eq!(holds, [None, None, Some((0, 3))]);
    source.now += SignedDuration::from_hours(100);
    assert!(source.reconcile().is_some());
    assert_eq!(source.snapshots[0].0.id, "s2");
}

#[test]
fn flood_cannot_displace_a_week_of_hourly_snapshots() {
    let mut source = Source::with(168, HOUR);
    source.threshold = 10;
    let hold = (0..168).find_map(|_| source.backup(1, 1000)).unwrap();
    assert_eq!((hold.unreplaced, hold.hours, hold.days), (0, 10, 0));
    for _ in 0..30 {
        assert_eq!(source.backup(HOUR, 1000).unwrap().approval, hold.approval);
    }
    assert_eq!(source.snapshots[0].0.id, "s9");
    source.approval = Some(hold.approval);
    assert_eq!((source.reconcile(), source.snapshots.len()), (None, 168));
}

#[test]
fn hourly_backups_that_start_to_straddle_the_full_hour_are_not_held() {
    let mut source = Source::with(30, HOUR);
    for minutes in [HOUR - 1, HOUR + 1].repeat(30) {
        assert_eq!(source.backup(minutes, 1000), None);
    }
}

#[test]
fn frequent_backups_cross_the_full_hour_at_any_threshold() {
    let mut source = Source::with(5, 1);
    source.threshold = 1;
    assert_eq!((0..3 * HOUR).find_map(|_| source.backup(1, 1000)), None);
}

#[test]
fn adopted_snapshots_are_not_new_backups() {
    for adopted in [false, true] {
        let mut source = Source::with(5, 1);
        (0..3).for_each(|_| source.add(1, 1000, adopted));
        assert_eq!(source.reconcile().is_some(), adopted);
    }
}

#[test]
fn hold_lasts_until_the_policy_keeps_the_snapshots_again() {
    let mut source = Source::with(10, 1);
    assert!(source.keep_latest(2).is_some());
    assert!(source.keep_latest(9).is_some(), "below the threshold");
    source.threshold = 100;
    assert!(source.backup(2 * DAY, 1000).is_some());
    assert!(source.backup(2 * DAY, 1000).is_some());
    assert_eq!(source.keep_latest(10), None);
    assert_eq!(source.snapshots.len(), 10);
}

#[test]
fn approval_survives_backups_but_covers_no_further_loss() {
    let mut source = Source::with(20, 1);
    let first = source.keep_latest(15).unwrap().approval;
    for _ in 0..5 {
        assert_eq!(source.backup(1, 1000).unwrap().approval, first);
    }
    source.approval = Some(first);
    source.approval = Some(source.keep_latest(12).expect("a larger prune").approval);
    assert_eq!((source.reconcile(), source.snapshots.len()), (None, 12));
    assert_eq!(source.backup(1, 1000), None);
    assert!(source.keep_latest(9).is_some(), "the approval is used up");
    source.threshold = 0;
    assert_eq!((source.keep_latest(1), source.snapshots.len()), (None, 1));
}

#[test]
fn backup_under_a_tenth_exempts_the_largest_of_the_previous_ten() {
    for (between, bytes, exempt) in [
        (0, 100, vec![]),
        (0, 99, vec![1000]),
        (9, 99, vec![1000]),
        (10, 99, vec![]),
    ] {
        let mut source = Source::with(1, 1);
        source.keep_latest(50);
        (0..between).for_each(|_| drop(source.backup(1, 500)));
        source.backup(1, bytes);
        assert_eq!(source.exempt(), exempt, "{between} {bytes}");
    }
}

#[test]
fn exemption_ends_after_seven_uninterrupted_days_at_half_the_size() {
    let mut source = Source::with(1, 1);
    for bytes in [vec![0; 20], vec![500; 6], vec![499], vec![500; 7]].concat() {
        source.backup(DAY, bytes);
        assert_eq!(source.exempt(), [1000]);
    }
    source.backup(DAY, 500);
    assert_eq!((source.exempt().len(), source.snapshots.len()), (0, 1));
}

#[test]
fn only_the_largest_and_the_most_recent_stay_exempt() {
    let mut source = Source::with(1, 1);
    for peak in [0, 300, 400, 200] {
        source.backup(1, peak);
        (0..11).for_each(|_| drop(source.backup(1, 0)));
    }
    assert_eq!(source.exempt(), [1000, 200]);
    source.snapshots[0].0.id = "after-pinning".to_owned();
    source.reconcile();
    assert_eq!(source.exempt(), [1000, 200]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(48) })]

    /// Recounts the loss from the surviving snapshots, independently of the stored budget.
    #[test]
    fn no_sequence_of_edits_and_backups_loses_a_threshold_within_a_day(
        interval in prop::sample::select(vec![HOUR, 8 * HOUR, DAY]),
        steps in prop::collection::vec((-3..3_i32, 0..3_usize, any::<bool>()), 1..60),
    ) {
        let mut source = Source::with(30, interval);
        source.now += SignedDuration::from_hours(48);
        let days = |source: &Source| -> std::collections::BTreeSet<i64> {
            source.snapshots.iter().map(|(b, _)| b.ended_at.as_second() / 86_400).collect()
        };
        let (before, mut keep, mut new) = (days(&source), 30_u32, 0);
        for (edit, backups, adopted) in steps {
            (0..backups).for_each(|_| source.add(1, 1000, adopted));
            new += if adopted { 0 } else { backups };
            keep = keep.saturating_add_signed(edit).max(1);
            source.keep_latest(keep);
            prop_assert!(source.taken - source.snapshots.len() < new + 3);
            prop_assert!((&before - &days(&source)).len() < 3);
        }
    }

    /// However often backups run, the number of hours with a snapshot falls by less than the threshold.
    #[test]
    fn no_flood_displaces_history_faster_than_time_passes(
        interval in prop::sample::select(vec![20, HOUR, 3 * HOUR]),
        steps in prop::collection::vec((0..8_i64, 1..4_usize), 1..60),
    ) {
        let mut source = Source::with(40, interval);
        let hours = |source: &Source| {
            std::collections::BTreeSet::from_iter(source.snapshots.iter().map(|(b, _)| b.ended_at.as_second() / 3_600)).len()
        };
        let before = hours(&source);
        for (minutes, backups) in steps {
            (0..backups).for_each(|_| source.add(minutes, 1000, false));
            source.reconcile();
            prop_assert!(before < hours(&source) + 3);
        }
    }

    /// Each period of regular backups, at least a day long, follows an outage or a clock step. Run times vary.
    #[test]
    fn routine_retention_is_never_held(
        counts in (0..30_u32, 0..49_u32, 0..31_u32, 0..9_u32, 0..13_u32, 0..4_u32),
        interval in prop::sample::select(vec![30, 45, HOUR, 6 * HOUR, DAY, 7 * DAY]),
        delays in prop::collection::vec(0..10_i64, 80),
        periods in prop::collection::vec((prop_oneof![-HOUR..HOUR, 0..3 * DAY, 0..400 * DAY], 48..80_usize), 1..5),
    ) {
        let (latest, hourly, daily, weekly, monthly, annual) = counts;
        let [latest, hourly, daily, weekly, monthly, annual] =
            [latest, hourly, daily, weekly, monthly, annual].map(Some);
        let keep = Keep { latest, hourly, daily, weekly, monthly, annual };
        let mut source = Source { keep, ..Source::default() };
        // Fill every tier, so that one backup can displace a daily, weekly, monthly and annual snapshot at once.
        for (step, count) in [(28 * DAY, 40), (7 * DAY, 9), (DAY, 31), (interval, 100)] {
            (0..count).for_each(|_| source.add(step.max(interval), 1000, false));
        }
        source.reconcile();
        source.threshold = 10;
        for (jump, backups) in periods {
            source.now += SignedDuration::from_mins(jump);
            prop_assert_eq!(source.reconcile(), None);
            for delay in delays.windows(2).take(backups) {
                prop_assert_eq!(source.backup(interval + delay[1] - delay[0], 1000), None);
            }
        }
    }
}
