//! Tests which snapshots retention keeps after a source shrank, by simulating backups of one source.

use holdfast_core::retention::shrink::{Backup, SizeHistory, Term};
use holdfast_core::retention::{Completed, Keep, KeepReason, retain};
use jiff::{SignedDuration, Timestamp};

const DAY: i64 = 24 * 60;

#[derive(Default)]
struct Source {
    now: Timestamp,
    keep: Keep,
    snapshots: Vec<Backup>,
    sizes: SizeHistory,
}

impl Source {
    /// One backup of 1000 bytes, with `keepLatest: 1`.
    fn new() -> Self {
        let mut source = Self::default();
        source.keep.latest = Some(1);
        source.backup(1, 1000);
        source
    }

    fn backup(&mut self, minutes: i64, bytes: u64) {
        self.now += SignedDuration::from_mins(minutes);
        let id = self.now.to_string();
        let ended_at = self.now;
        self.snapshots.push(Backup {
            id: id.into(),
            ended_at,
            bytes,
        });
        self.reconcile();
    }

    fn reconcile(&mut self) {
        self.sizes.update(self.snapshots.clone(), self.now);
        self.sizes.settle(&[], |_| true, |_| Term::Open, self.now);
        let completed = |b: &Backup| Completed {
            uid: b.id.to_string(),
            id: b.id.clone(),
            group: String::new(),
            ended_at: b.ended_at,
            kept_for: self
                .is_exempt(b)
                .then_some(KeepReason::EarlierData)
                .into_iter()
                .collect(),
            ..Completed::default()
        };
        let completed: Vec<_> = self.snapshots.iter().map(completed).collect();
        let prune = retain(&completed, Some(&self.keep)).prune;
        self.snapshots.retain(|b| !prune.contains(&b.id.to_string()));
    }

    fn is_exempt(&self, backup: &Backup) -> bool {
        self.sizes.exempt.iter().any(|e| e.backup.id == backup.id)
    }

    fn exempt(&self) -> Vec<u64> {
        let exempt = self.snapshots.iter().filter(|b| self.is_exempt(b));
        exempt.map(|b| b.bytes).collect()
    }
}

#[test]
fn backup_under_a_tenth_exempts_the_largest_of_the_previous_ten() {
    for (between, bytes, exempt) in [
        (0, 100, vec![]),
        (0, 99, vec![1000]),
        (9, 99, vec![1000]),
        (10, 99, vec![]),
    ] {
        let mut source = Source::new();
        source.keep.latest = Some(50);
        (0..between).for_each(|_| source.backup(1, 500));
        source.backup(1, bytes);
        assert_eq!(source.exempt(), exempt, "{between} {bytes}");
    }
}

#[test]
fn exemption_ends_after_seven_uninterrupted_days_at_half_the_size() {
    let mut source = Source::new();
    for bytes in [vec![0; 20], vec![500; 6], vec![499], vec![500; 7]].concat() {
        source.backup(DAY, bytes);
        assert_eq!(source.exempt(), [1000]);
    }
    source.backup(DAY, 500);
    assert_eq!((source.exempt().len(), source.snapshots.len()), (0, 1));
}

#[test]
fn every_drop_stays_exempt_also_after_a_pin() {
    let mut source = Source::new();
    for peak in [0, 300, 400, 200] {
        source.backup(1, peak);
        (0..11).for_each(|_| source.backup(1, 0));
    }
    assert_eq!(source.exempt(), [1000, 300, 400, 200]);
    source.snapshots[0].id = "after-pinning".into();
    source.reconcile();
    assert_eq!(source.exempt(), [1000, 300, 400, 200]);
}

#[test]
fn drop_exempts_the_largest_backup_since_the_previous_drop() {
    let mut source = Source::new();
    source.keep.latest = Some(3);
    for bytes in [1, 400, 120, 1] {
        source.backup(1, bytes);
    }
    assert_eq!(source.exempt(), [1000, 400, 120]);
}

#[test]
fn ever_smaller_drops_all_stay_exempt() {
    let mut source = Source::new();
    let peaks: Vec<_> = (10..30).rev().map(|exponent| 3_u64.pow(exponent)).collect();
    for &peak in &peaks {
        source.backup(1, peak);
        source.backup(1, 0);
    }
    assert_eq!(source.exempt(), peaks);
}

/// `kubectl holdfast doctor` reports the backup of 900 bytes as the last good one, so retention must not prune it.
#[test]
fn smaller_drop_does_not_displace_the_last_backup_of_about_the_largest_size() {
    let mut source = Source::new();
    source.keep.latest = Some(3);
    for bytes in [1, 800, 1, 900, 150].into_iter().chain([1; 10]).chain([480, 1]) {
        source.backup(1, bytes);
    }
    assert_eq!(source.exempt(), [1000, 800, 900, 150, 480]);

    for bytes in [1; 10].into_iter().chain([700, 1]) {
        source.backup(1, bytes);
    }
    assert_eq!(source.exempt(), [1000, 800, 900, 150, 480, 700]);
}

#[test]
fn backup_that_was_in_the_recycle_bin_when_the_source_shrank_is_exempt_once_undeleted() {
    // The operator discards the sizes of a source that has no Snapshots.
    for sizes in [Source::new().sizes, SizeHistory::default()] {
        let mut source = Source {
            sizes,
            ..Source::new()
        };
        let deleted = source.snapshots.remove(0);
        source.backup(1, 0);
        source.snapshots.push(deleted);
        source.reconcile();
        assert_eq!(source.exempt(), [1000]);
    }
}

#[test]
fn exemption_of_a_backup_that_awaits_its_adoption_outlasts_a_second_loss() {
    let mut source = Source::new();
    (0..11).for_each(|_| source.backup(1, 0));
    let awaiting = source.snapshots.remove(0);
    source.backup(1, 300);
    source.backup(1, 0);

    source.snapshots.insert(0, awaiting);
    source.reconcile();
    assert_eq!(source.exempt(), [1000, 300]);
}

#[test]
fn drop_exempts_the_same_backups_whether_or_not_a_pruned_one_has_returned() {
    for has_returned in [false, true] {
        let mut source = Source::new();
        let pruned = source.snapshots[0].clone();
        source.backup(1, 300);
        if has_returned {
            source.snapshots.insert(0, pruned);
        }

        for bytes in [0, 900, 0] {
            source.backup(1, bytes);
        }
        assert!(source.exempt().ends_with(&[300, 900]), "{:?}", source.exempt());
    }
}

#[test]
fn deleted_backup_of_a_larger_drop_displaces_no_existing_one() {
    let mut source = Source::new();
    (0..11).for_each(|_| source.backup(1, 0));
    source.snapshots.remove(0);

    for peak in [300, 200] {
        source.backup(1, peak);
        (0..11).for_each(|_| source.backup(1, 0));
    }
    assert_eq!(source.exempt(), [300, 200]);
}

#[test]
fn second_loss_exempts_the_backup_before_it() {
    for (sizes, exempt) in [([0, 0, 300, 0], [1000, 300]), ([50, 50, 50, 0], [1000, 50])] {
        let mut source = Source::new();
        sizes.into_iter().for_each(|bytes| source.backup(1, bytes));
        assert_eq!(source.exempt(), exempt);
    }
}
