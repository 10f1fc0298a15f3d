//! Random histories of backups that share data, in which any write can fail. Unlike the other histories, they end
//! without a scan unless Holdfast has asked for one.

use super::{STORAGE, World, pick, stored, tenant};
use crate::support::{NS, t};
use holdfast_quota_core::snapshots::{self, Listing, Stage, Stored, entry, location, measurement};
use holdfast_quota_core::{Change, Location};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// The bytes of each backup.
const LOGICAL: i64 = 200;
/// The part of [`LOGICAL`] that no other backup has. All backups of a source share the rest.
const OWN: i64 = 30;

#[derive(Debug, Clone, Copy)]
enum Step {
    BackUp,
    Pin,
    Delete,
    Retain,
    Sync,
    Scan,
    Restart,
    Wait,
}

#[derive(Default)]
struct History {
    world: World,
    /// Every snapshot that was ever stored, oldest first.
    snapshots: Vec<Stored>,
    /// The backup controllers scan after a deletion, and repeat a scan that they could not apply.
    is_scan_due: bool,
    last_scan: i64,
}

impl History {
    fn stored(&self) -> impl DoubleEndedIterator<Item = &Stored> {
        let all = self.snapshots.iter();
        all.filter(|stored| self.world.repository.contains_key(&stored.at))
    }

    /// The size that a scan reports for each stored snapshot. The data that the snapshots of a source share counts
    /// toward the newest one, so each older one has only its [`OWN`] bytes.
    fn measure(&self) -> BTreeMap<Location, i64> {
        let mut sources = BTreeSet::new();
        let mut sizes = BTreeMap::new();
        for stored in self.stored().rev() {
            let is_newest = sources.insert(&stored.snapshot.source);
            sizes.insert(stored.at.clone(), if is_newest { LOGICAL } else { OWN });
        }
        sizes
    }

    fn back_up(&mut self, source: &str) {
        let first_of_source = self.stored().all(|stored| stored.snapshot.source != source);
        let added = if first_of_source { LOGICAL } else { OWN };
        let at = location(&"r".into(), &self.world.unique().into());
        let new = Stored {
            snapshot: entry(source, Some(t(self.world.now)), Some(LOGICAL), Some(added)),
            first_of_source,
            ..stored(at.clone(), 0)
        };

        self.world.repository.insert(at, LOGICAL);
        self.world.create(Stage::Owns(new.clone()));
        self.snapshots.push(new);
    }

    fn pin(&mut self, uid: &str, old: &Location) {
        let at = location(&"r".into(), &self.world.unique().into());
        self.world.repository.remove(old);
        self.world.repository.insert(at.clone(), LOGICAL);

        let pinned = self.snapshots.iter_mut().find(|s| s.at == *old).unwrap();
        pinned.at = at;
        self.world.set_stage(uid, Stage::Owns(pinned.clone()));
    }

    /// Simulates a write to the ledger that fails after `limit` changes. Returns whether every change was written.
    fn persist(&mut self, mut changes: Vec<Change>, limit: usize) -> bool {
        let is_complete = changes.len() <= limit;
        changes.truncate(limit);
        self.world.persist(changes);
        is_complete
    }

    fn sync(&mut self, limit: usize) {
        let now = t(self.world.now);
        let charges = snapshots::sync(&self.world.ledger, tenant(&self.world.objects), now);
        if self.persist(charges, limit) {
            let releases = snapshots::deleted(&self.world.ledger, &self.world.confirmed, now);
            if self.persist(releases, limit) {
                self.world.confirmed.clear();
            }
        }
    }

    fn start_scan(&mut self) -> Listing {
        self.is_scan_due = false;
        let sizes = self.measure();
        let mut listing = self.world.listing();
        for stored in self.stored() {
            let found = listing.snapshots.get_mut(&stored.at).unwrap();
            found.snapshot = stored.snapshot.clone();
            found.stored_bytes = Some(sizes[&stored.at]);
        }
        listing
    }

    fn finish_scan(&mut self, listing: &Listing, limit: usize) {
        self.last_scan = self.world.now;
        let changes = snapshots::listed(&self.world.ledger, listing, t(self.world.now));
        // The operator applies no listing before the confirmed deletions.
        let is_applied = self.world.confirmed.is_empty() && self.persist(changes, limit);
        self.is_scan_due |= !is_applied;
    }

    /// `n` selects the Snapshot, and `limit` is the number of writes that succeed.
    fn step(&mut self, step: Step, n: usize, limit: usize) {
        self.world.now += 1;
        match (step, pick(self.world.owned(), n)) {
            (Step::BackUp, _) => self.back_up(["a", "a", "b"][n % 3]),
            (Step::Pin, Some((uid, at))) => self.pin(&uid, &at),
            (Step::Delete, Some((uid, at))) => {
                self.world.objects.retain(|object| object.uid != uid);
                self.world.repository.remove(&at);
                self.world.confirmed.insert(at);
                self.is_scan_due = true;
            }
            (Step::Retain, Some((uid, at))) if self.world.charges().contains_key(&at) => {
                self.world.objects.retain(|object| object.uid != uid);
            }
            (Step::Sync, _) => self.sync(limit),
            (Step::Scan, _) => match self.world.scan.take() {
                Some(listing) => self.finish_scan(&listing, limit),
                None => self.world.scan = Some(self.start_scan()),
            },
            (Step::Restart, _) => self.world.restart(),
            (Step::Wait, _) => self.world.now += 400,
            (Step::Pin | Step::Delete | Step::Retain, _) => {}
        }
    }

    /// The seconds from the last scan to the next one that Holdfast asks for.
    fn next_scan(&self) -> Option<i64> {
        if self.is_scan_due {
            return Some(0);
        }
        let since = measurement::estimated_since(&self.world.ledger, &"r".into(), Some(STORAGE));
        Some(measurement::interval(*since.get(NS)?, t(self.last_scan)).as_secs())
    }

    /// Lets every write succeed from now on.
    fn settle(&mut self) {
        self.sync(usize::MAX);
        if let Some(listing) = self.world.scan.take() {
            self.finish_scan(&listing, usize::MAX);
        }

        // The intervals double, and a missing snapshot is freed after five minutes.
        for _ in 0..7 {
            let Some(interval) = self.next_scan() else { return };
            self.world.now = (self.world.now + 1).max(self.last_scan + interval);
            let listing = self.start_scan();
            self.finish_scan(&listing, usize::MAX);
            self.sync(usize::MAX);
        }
        panic!("the scans do not end");
    }
}

#[test]
fn usage_recovers_from_failed_writes_in_random_histories() {
    use Step::*;
    let mut steps = [BackUp, Sync].repeat(4);
    steps.extend([Pin, Pin, Delete, Retain, Scan, Scan, Restart, Wait]);
    let limits = prop::sample::select(vec![0, 1, 2, 3, 4, 5, usize::MAX, usize::MAX, usize::MAX]);
    let histories = prop::collection::vec((prop::sample::select(steps), 0..60_usize, limits), 1..25);
    let config = ProptestConfig {
        cases: 3_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    };

    proptest::test_runner::TestRunner::new(config)
        .run(&histories, |steps| {
            let mut history = History::default();
            for (step, n, limit) in steps {
                history.step(step, n, limit);
            }
            history.settle();

            let sizes = history.measure();
            let usage = history.world.ledger.usage(NS);
            prop_assert_eq!(
                (usage.used_count(), usage.used_size()),
                (sizes.len() as i64, sizes.values().sum::<i64>())
            );
            Ok(())
        })
        .unwrap();
}
