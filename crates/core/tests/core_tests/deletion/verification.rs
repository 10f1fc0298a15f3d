//! Tests the scans that verify deleted snapshots stay deleted.

use crate::deletion::support::t;
use holdfast_core::deletion::verification::{ConcurrentWriter, next, scheduled, settled_at};
use jiff::Timestamp;

const MINUTE: i64 = 60;
const HOUR: i64 = 3_600;

#[test]
fn batch_is_verified_after_ten_minutes_and_within_a_day() {
    let batch = [t(0)];
    assert_eq!(next(&batch, None), Some(t(10 * MINUTE)));
    assert_eq!(
        next(&batch, Some(t(-5))),
        Some(t(10 * MINUTE)),
        "an older listing proves nothing"
    );
    assert_eq!(
        next(&batch, Some(t(9 * MINUTE))),
        Some(t(10 * MINUTE)),
        "too soon"
    );
    assert_eq!(next(&batch, Some(t(10 * MINUTE))), Some(t(23 * HOUR)));
    assert_eq!(next(&batch, Some(t(19 * HOUR))), Some(t(23 * HOUR)));
    assert_eq!(
        next(&batch, Some(t(20 * HOUR))),
        None,
        "any complete listing after 20 hours is the final scan"
    );
    assert_eq!(next(&[], None), None);
}

#[test]
fn first_scan_waits_for_concurrent_backups() {
    let batch = t(100);
    let now = t(1_000);
    assert_eq!(settled_at(batch, &[], now), batch);
    assert_eq!(
        settled_at(batch, &[ConcurrentWriter::Ended(t(50))], now),
        batch,
        "the backup finished before the batch"
    );
    assert_eq!(
        settled_at(
            batch,
            &[ConcurrentWriter::Ended(t(400)), ConcurrentWriter::Ended(t(300))],
            now
        ),
        t(400),
        "the last backup counts"
    );
    assert_eq!(
        settled_at(
            batch,
            &[ConcurrentWriter::Ended(t(400)), ConcurrentWriter::Running],
            now
        ),
        now,
        "a backup is still running"
    );
    assert_eq!(settled_at(batch, &[ConcurrentWriter::Ended(t(9_000))], now), now);
    // The scan runs ten minutes after the backup finishes.
    let due = |at: i64, writers: &[ConcurrentWriter]| next(&[settled_at(batch, writers, t(at))], None);
    assert_eq!(
        due(1_000, &[ConcurrentWriter::Running]),
        Some(t(1_000 + 10 * MINUTE))
    );
    assert_eq!(
        due(2_000, &[ConcurrentWriter::Ended(t(1_700))]),
        Some(t(1_700 + 10 * MINUTE))
    );
}

#[test]
fn batches_share_about_one_scan_per_ten_minutes() {
    // One batch every 30 s for an hour; each scan runs when due.
    let mut confirmed: Vec<Timestamp> = Vec::new();
    let mut scans = Vec::new();
    let mut due = None::<Timestamp>;
    for second in 0..(2 * HOUR) {
        let now = t(second);
        if second < HOUR && second % 30 == 0 {
            confirmed.push(now);
            due = Some(scheduled(due, now));
        }
        if due.is_some_and(|at| at <= now) {
            scans.push(second);
            due = next(&confirmed, Some(now));
            assert!(due.is_none_or(|at| at > now), "{second}: {due:?}");
        }
    }
    assert!(scans.len() <= 8, "{scans:?}");
    assert!(scans.windows(2).all(|w| w[1] - w[0] >= 9 * MINUTE), "{scans:?}");
    for at in confirmed {
        let first = scans
            .iter()
            .map(|l| t(*l))
            .find(|l| *l >= at + jiff::SignedDuration::from_mins(10));
        assert!(
            first.is_some_and(|l| l <= at + jiff::SignedDuration::from_mins(20)),
            "{at}"
        );
    }
}

#[test]
fn every_batch_gets_a_final_scan() {
    let confirmed: Vec<Timestamp> = (0..23).map(|hour| t(hour * HOUR)).collect();
    let last_scan = Some(t(22 * HOUR + 11 * MINUTE));
    // That scan was final for the batches of hours 0 to 2.
    assert_eq!(next(&confirmed, last_scan), Some(t(26 * HOUR)));
}

#[test]
fn concurrent_backup_delays_scan_at_most_12_hours() {
    let half = 12 * HOUR;
    assert_eq!(
        settled_at(t(0), &[ConcurrentWriter::Running], t(half - 1)),
        t(half - 1)
    );
    for now in [half, half + 1, 23 * HOUR] {
        assert_eq!(
            settled_at(t(0), &[ConcurrentWriter::Running], t(now)),
            t(half),
            "{now}"
        );
        assert_eq!(
            settled_at(t(0), &[ConcurrentWriter::Ended(t(now))], t(now)),
            t(half),
            "{now}"
        );
        // The scan runs before the deletion record expires.
        let first = next(&[settled_at(t(0), &[ConcurrentWriter::Running], t(now))], None);
        assert!(first.is_some_and(|at| at < t(24 * HOUR)), "{first:?}");
    }
}
