//! Tests which deletions enter the recycle bin, and when its entries expire.

mod properties;

use crate::deletion::support::*;
use holdfast_core::deletion::*;
use holdfast_core::history::{Backup, Grade};
use holdfast_core::recycle_bin::{self, Class, Clock, DEFAULT_WINDOW, Entry, Hold, Need, Rules, Threshold};
use jiff::SignedDuration;

const DAY: i64 = 86_400;
const BINNED: DeletionVerdict = DeletionVerdict::Retain(RetainReason::MovedToBin);
const RULES: Rules = Rules {
    threshold: 10,
    window: DEFAULT_WINDOW,
};

fn with_bin(threshold: u32, members: Vec<SnapshotFacts>) -> DeletionQueue {
    let mut queue = queue_with_threshold(threshold, members);
    queue.repositories[0].recovery_window = None;
    queue
}

fn backup(day: i64) -> Backup {
    Backup {
        ended_at: t(day * DAY),
        ..Backup::default()
    }
}

fn entry(day: i64, class: Class, deleted: i64) -> Entry {
    Entry {
        backup: backup(day),
        need: Need::Unknown,
        class,
        deleted_at: t(deleted),
        expires_at: recycle_bin::expiry(class, t(deleted), DEFAULT_WINDOW),
        hold: None,
        approved: false,
    }
}

#[test]
fn routine_prunes_of_a_day_expire_together_and_never_earlier() {
    let time = |text: &str| text.parse::<jiff::Timestamp>().unwrap();
    let day = SignedDuration::from_secs(DAY);

    for (deleted_at, expected) in [
        ("2026-01-01T06:00:01Z", "2026-01-03T06:00:00Z"),
        ("2026-01-02T02:30:00Z", "2026-01-03T06:00:00Z"),
        ("2026-01-02T06:00:00Z", "2026-01-03T06:00:00Z"),
        ("2026-01-02T06:00:01Z", "2026-01-04T06:00:00Z"),
    ] {
        let deleted_at = time(deleted_at);
        let shared = |class, window| recycle_bin::shared_expiry(class, deleted_at, window);
        assert_eq!(shared(Class::Routine, DEFAULT_WINDOW), time(expected));
        assert_eq!(shared(Class::Routine, day), time(expected));

        assert_eq!(shared(Class::Routine, day / 2), deleted_at + day / 2);
        for class in [Class::Flood, Class::Unusual] {
            assert_eq!(shared(class, DEFAULT_WINDOW), deleted_at + DEFAULT_WINDOW);
        }
    }
}

#[test]
fn only_approved_deletions_skip_the_bin() {
    for threshold in [0, 10] {
        let plan = decide(&with_bin(threshold, vec![member("a", 100), prune("p", 100)]));
        assert_eq!([verdict_of(&plan, 0), verdict_of(&plan, 1)], [BINNED; 2]);
        assert!(plan.submit.is_none() && plan.decisions.iter().all(Decision::finalizes));
    }
    let mut wave = with_bin(3, members(3, 100));
    assert_eq!(held(&decide(&wave)), 3);
    wave.repositories[0].latest_held_deletion_at = Some(t(100));
    acknowledge(&mut wave.repositories[0], 200);
    assert_eq!(submitted(&decide(&wave)).len(), 3);
}

#[test]
fn deletions_enter_the_bin_after_the_quiet_window() {
    let plan = decide(&with_bin(10, vec![member("a", 995)]));
    assert_eq!(plan.decisions[0].waits_for(), Some(Wait::QuietWindow(t(1005))));
}

#[test]
fn flood_takes_three_days_within_a_day_and_most_or_a_threshold_of_the_history() {
    for (lost, kept, apart, flood) in [
        (2, 1, 1, false),
        (3, 2, 1, true),
        (3, 3, 1, false),
        (3, 2, DAY / 2, false),
        (9, 50, 1, false),
        (10, 50, 1, true),
    ] {
        let mut entries: Vec<_> = (0..lost).map(|n| entry(n, Class::Routine, n * apart)).collect();
        let kept: Vec<_> = (100..100 + kept).map(backup).collect();
        recycle_bin::assess(&mut entries, &kept, RULES, Threshold::NotReached, || true);
        for entry in entries {
            let waits = entry.expires_at.duration_since(entry.deleted_at) == DEFAULT_WINDOW;
            assert_eq!(
                (waits, entry.hold.is_some()),
                (flood, lost == 10),
                "{lost} {apart}"
            );
        }
    }
}

#[test]
fn days_that_keep_a_snapshot_are_no_loss() {
    let mut entries = [0, 0, 1].map(|day| entry(day, Class::Unusual, 0));
    let loss = recycle_bin::assess(&mut entries, &[backup(1)], RULES, Threshold::Reached, || true);
    assert_eq!((loss.unusual_days, loss.is_most()), (1, false));
    assert_eq!(entries.map(|e| e.hold.is_some()), [true, true, false]);
}

#[test]
fn last_complete_snapshot_is_held_while_the_source_is_backed_up() {
    let mut kept = [backup(5)];
    kept[0].standing.grade = Grade::Partial;
    for backed_up in [true, false] {
        let mut entries = [0, 1].map(|day| entry(day, Class::Routine, 0));
        recycle_bin::assess(&mut entries, &kept, RULES, Threshold::NotReached, || backed_up);
        assert_eq!(
            entries.map(|e| e.hold),
            [None, backed_up.then_some(Hold::LastSnapshot)]
        );
    }
}

#[test]
fn last_snapshot_stays_held_without_its_policy_until_it_is_approved() {
    let mut entries = [entry(0, Class::Unusual, 0)];
    for backed_up in [true, false] {
        recycle_bin::assess(&mut entries, &[], RULES, Threshold::NotReached, || backed_up);
        assert_eq!(entries[0].hold, Some(Hold::LastSnapshot));
    }
    entries[0].approved = true;
    recycle_bin::assess(&mut entries, &[], RULES, Threshold::NotReached, || false);
    assert_eq!(entries[0].hold, None);
}

#[test]
fn acknowledgement_covers_only_holds_that_began_before_it_was_seen() {
    for (effective, seen, covered) in [(100, 101, true), (99, 101, false), (9_999, 100, false)] {
        let acknowledgement = RecordedAcknowledgement {
            value: String::new(),
            effective: t(effective),
            seen_at: t(seen),
        };
        assert_eq!(recycle_bin::approves(&acknowledgement, t(100)), covered);
    }
}

#[test]
fn expiry_pauses_after_a_gap_in_either_direction() {
    let stored = Some(Clock {
        checked_at: t(0),
        paused_until: None,
    });
    let advance = |stored, window, now| Clock::advance(stored, None, window, t(now));
    assert_eq!(advance(stored, DEFAULT_WINDOW, 7_200).cutoff(), Some(t(7_200)));
    for now in [7_201, -301] {
        assert_eq!(
            advance(stored, DEFAULT_WINDOW, now).paused_until,
            Some(t(now + DAY))
        );
    }
    assert_eq!(
        advance(None, SignedDuration::from_secs(20), 0).paused_until,
        Some(t(20))
    );
}

#[test]
fn last_good_backup_is_held_if_the_source_shrank_before_the_deletion() {
    let mut entries = [(1, 1 << 30), (2, 1 << 30), (3, 6), (4, 6)].map(|(day, bytes)| {
        let mut entry = entry(day, Class::Unusual, 5 * DAY);
        entry.backup.bytes = Some(bytes);
        entry
    });
    let held = Some(Hold::LastSnapshot);
    recycle_bin::assess(&mut entries, &[], RULES, Threshold::NotReached, || true);
    assert_eq!(
        entries.each_ref().map(|entry| entry.hold),
        [None, held, None, held]
    );
    for (bytes, hold) in [(6, held), (1 << 30, None)] {
        let next = Backup {
            bytes: Some(bytes),
            ..backup(6)
        };
        recycle_bin::assess(&mut entries, &[next], RULES, Threshold::NotReached, || true);
        assert_eq!(
            entries.each_ref().map(|entry| entry.hold),
            [None, hold, None, None]
        );
    }
}
