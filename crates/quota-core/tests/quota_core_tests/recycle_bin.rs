//! Runs the rules of retention, the recycle bin and the quota together. The simulated repository stores deduplicated
//! blocks of 1 MiB, so the stored bytes are known independently of the ledger.

use super::support::{DIMENSIONS, MI, NS, apply, t};
use holdfast_core::history;
use holdfast_core::recycle_bin::{self, Class, Need, Threshold};
use holdfast_core::retention::{Completed, Keep, retain};
use holdfast_quota_core::admission::{AdmitReason, Decision, LedgerState, NamespaceState, Quota};
use holdfast_quota_core::snapshots::{
    self, Limits, Listed, Listing, Run, Runs, SnapshotFact, Stage, Stored, Tenant, entry, location,
};
use holdfast_quota_core::{Ledger, transitions};
use jiff::SignedDuration;
use proptest::prelude::*;
use std::collections::BTreeSet;

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
/// The default recovery window and the default of `quota.floorDays`.
const WEEK: i64 = 7 * DAY;
/// In blocks.
const SIZE_LIMIT: usize = 10;
const COUNT_LIMIT: usize = 6;
const RULES: recycle_bin::Rules = recycle_bin::Rules {
    threshold: 10,
    window: recycle_bin::DEFAULT_WINDOW,
};
const WITHIN_LIMIT: Option<AdmitReason> = Some(AdmitReason::WithinLimit);
const FLOOR: Option<AdmitReason> = Some(AdmitReason::AllowedForPruning);

/// A snapshot in the repository.
struct Backup {
    /// Also serves as the ID.
    time: i64,
    source: usize,
    blocks: BTreeSet<usize>,
    stored: Stored,
    by_floor: bool,
    bin_entry: Option<recycle_bin::Entry>,
    /// No Snapshot or bin entry refers to the data.
    orphaned: bool,
}

impl Backup {
    fn is_live(&self) -> bool {
        self.bin_entry.is_none() && !self.orphaned
    }

    fn for_bin(&self) -> history::Backup {
        history::Backup {
            ended_at: t(self.time),
            bytes: Some(self.blocks.len() as u64 * MI as u64),
            ..history::Backup::default()
        }
    }

    fn move_to_bin(&mut self, class: Class, now: i64) {
        self.bin_entry = Some(recycle_bin::Entry {
            backup: self.for_bin(),
            need: Need::Unknown,
            class,
            deleted_at: t(now),
            expires_at: recycle_bin::expiry(class, t(now), RULES.window),
            hold: None,
            approved: false,
        });
    }
}

fn fact(created: i64, stage: Stage) -> SnapshotFact {
    SnapshotFact {
        uid: created.to_string(),
        name: created.to_string(),
        version: "1".into(),
        created_at: Some(t(created)),
        policy: "files".into(),
        stage,
        safety_until: None,
    }
}

fn tenant(snapshots: &[SnapshotFact]) -> Tenant<'_> {
    Tenant {
        namespace: NS,
        limited: true,
        snapshots,
        only: None,
    }
}

fn blocks<'a>(backups: impl Iterator<Item = &'a Backup>) -> usize {
    backups
        .flat_map(|backup| &backup.blocks)
        .collect::<BTreeSet<_>>()
        .len()
}

/// A namespace with two volumes.
#[derive(Default)]
struct World {
    volumes: [BTreeSet<usize>; 2],
    next_block: usize,
    keep: Keep,
    /// Oldest first.
    repository: Vec<Backup>,
    ledger: Ledger,
    runs: Runs,
    last_backup: i64,
    now: i64,
}

impl World {
    /// Keeps the first `kept` blocks of a volume and adds `added` new ones.
    fn write(&mut self, source: usize, kept: usize, added: usize) {
        let old = self.volumes[source].iter().copied().take(kept);
        self.volumes[source] = old.chain(self.next_block..self.next_block + added).collect();
        self.next_block += added;
    }

    fn live(&self, source: usize) -> impl Iterator<Item = &Backup> {
        self.repository
            .iter()
            .filter(move |backup| backup.source == source && backup.is_live())
    }

    fn facts(&self) -> Vec<SnapshotFact> {
        let describe = |backup: &Backup| {
            let stage = match backup.bin_entry.as_ref().map(|entry| entry.class) {
                None => Stage::Owns,
                Some(Class::Routine) => Stage::Pruned,
                Some(Class::Flood | Class::Unusual) => Stage::Binned,
            };
            fact(backup.time, stage(backup.stored.clone()))
        };
        self.repository
            .iter()
            .filter(|backup| !backup.orphaned)
            .map(describe)
            .collect()
    }

    /// The IDs that retention prunes, optionally after another backup at the time `next`.
    fn prunes(&self, source: usize, next: Option<i64>) -> Vec<String> {
        let times = self.live(source).map(|backup| backup.time).chain(next);
        let completed: Vec<_> = times
            .map(|time| Completed {
                uid: time.to_string(),
                id: time.to_string().into(),
                group: String::new(),
                ended_at: t(time),
                ..Completed::default()
            })
            .collect();
        retain(&completed, Some(&self.keep)).prune
    }

    /// Applies retention, reviews the bin and updates the ledger.
    fn reconcile(&mut self, prune_class: Class) {
        let mut lost_days = 0;
        for source in 0..2 {
            let pruned = self.prunes(source, None);
            for backup in &mut self.repository {
                if pruned.contains(&backup.stored.at.key) {
                    backup.move_to_bin(prune_class, self.now);
                }
            }
            lost_days += self.assess(source, Threshold::NotReached).unusual_days;
        }
        for source in 0..2 {
            self.assess(source, RULES.compare(lost_days));
        }
        let changes = snapshots::sync(&self.ledger, tenant(&self.facts()), t(self.now));
        apply(&mut self.ledger, changes);
        assert_eq!(self.ledger.usage(NS), self.ledger.recount(NS));
    }

    fn assess(&mut self, source: usize, threshold: Threshold) -> recycle_bin::Loss {
        let kept: Vec<_> = self.live(source).map(Backup::for_bin).collect();
        let of_source = self
            .repository
            .iter_mut()
            .filter(|backup| backup.source == source);
        let slots: Vec<_> = of_source.filter_map(|backup| backup.bin_entry.as_mut()).collect();
        let mut entries: Vec<_> = slots.iter().map(|entry| (*entry).clone()).collect();
        let loss = recycle_bin::assess(&mut entries, &kept, RULES, threshold, || true);
        for (slot, entry) in slots.into_iter().zip(entries) {
            *slot = entry;
        }
        loss
    }

    /// Lets time pass and deletes the expired entries. Checks the bin's promise for each of them.
    fn wait(&mut self, seconds: i64) {
        self.now += seconds;
        let now = t(self.now);
        let is_expired = |backup: &mut Backup| {
            backup
                .bin_entry
                .as_ref()
                .is_some_and(|entry| entry.is_expired(Some(now)))
        };
        let expired: Vec<_> = self.repository.extract_if(.., is_expired).collect();
        for backup in &expired {
            let entry = backup.bin_entry.as_ref().unwrap();
            let promised = if entry.class == Class::Routine { DAY } else { WEEK };
            assert!(now.duration_since(entry.deleted_at).as_secs() >= promised);
            assert!(
                self.repository.iter().any(|other| other.source == backup.source),
                "the last backup expired"
            );
        }
        let confirmed = expired.iter().map(|backup| backup.stored.at.clone()).collect();
        let mut changes = snapshots::deleted(&self.ledger, &confirmed, now);
        changes.extend(
            self.ledger
                .timed()
                .flat_map(|record| transitions::overdue(&self.ledger, record, now)),
        );
        apply(&mut self.ledger, changes);
        if !expired.is_empty() {
            self.scan();
        }
    }

    /// Measures the repository, as the operator does after a delete Job and when a backup has to wait.
    fn scan(&mut self) {
        let mut seen = BTreeSet::new();
        let measure = |backup: &Backup| {
            let new_blocks = backup.blocks.iter().filter(|block| seen.insert(**block)).count();
            let listed = Listed {
                snapshot: backup.stored.snapshot.clone(),
                stored_bytes: Some(new_blocks as i64 * MI),
                namespace: Some(NS.into()),
                policy: "files".into(),
            };
            (backup.stored.at.clone(), listed)
        };
        let listing = Listing {
            repository: "r".into(),
            storage: None,
            only_namespace: None,
            started_at: t(self.now),
            snapshots: self.repository.iter().rev().map(measure).collect(),
        };
        let changes = snapshots::listed(&self.ledger, &listing, t(self.now));
        apply(&mut self.ledger, changes);
        assert_eq!(
            self.ledger.usage(NS).used_size(),
            seen.len() as i64 * MI,
            "published usage includes the bin"
        );
    }

    /// Asks for quota for the Snapshot that was created at the time `created`.
    fn ask(&mut self, source: usize, created: i64) -> Option<AdmitReason> {
        let hard = [
            (DIMENSIONS.size.into(), format!("{SIZE_LIMIT}Mi")),
            (DIMENSIONS.count.into(), COUNT_LIMIT.to_string()),
        ];
        let states = vec![NamespaceState {
            namespace: NS.into(),
            quotas: vec![Quota {
                hard: hard.into(),
                ..Quota::default()
            }],
            ledger_state: LedgerState::Current(self.ledger.usage(NS)),
            in_flight: Vec::new(),
        }];
        let replaced = self.prunes(source, Some(self.now));
        let run = Run {
            snapshot: SnapshotFact {
                version: "0".into(),
                ..fact(created, Stage::Waiting)
            },
            replaces: replaced
                .iter()
                .map(|id| location(&"r".into(), &id.into()))
                .collect(),
            previous: self.live(source).last().map(|backup| backup.stored.at.clone()),
        };
        let facts = self.facts();
        let limits = Limits {
            dimensions: DIMENSIONS,
            states,
            floor: SignedDuration::from_secs(WEEK),
        };
        match self
            .runs
            .admit(&self.ledger, tenant(&facts), limits, run, t(self.now))
        {
            Decision::Admit(reason) => Some(reason),
            Decision::Reject { .. } | Decision::AlreadyExists => None,
        }
    }

    /// Takes a backup if the quota admits it. Checks the bound on the stored bytes and the rate of the floor.
    fn back_up(&mut self, source: usize) -> Option<AdmitReason> {
        self.wait(HOUR);
        let reason = self.ask(source, self.now)?;
        let by_floor = Some(reason) == FLOOR;
        if by_floor {
            assert!(self.now - self.last_backup >= WEEK);
        } else {
            assert!(blocks(self.repository.iter()) < 2 * SIZE_LIMIT);
        }
        let blocks = self.volumes[source].clone();
        let previous = self.repository.iter().rfind(|backup| backup.source == source);
        let added = previous.map_or(blocks.len(), |previous| {
            blocks.difference(&previous.blocks).count()
        });
        let stored = Stored {
            at: location(&"r".into(), &self.now.to_string().into()),
            snapshot: entry(
                &source.to_string(),
                Some(t(self.now)),
                Some(blocks.len() as i64 * MI),
                Some(added as i64 * MI),
            ),
            first_of_source: previous.is_none(),
            storage: None,
        };
        self.repository.push(Backup {
            time: self.now,
            source,
            blocks,
            stored,
            by_floor,
            bin_entry: None,
            orphaned: false,
        });
        self.last_backup = self.now;
        self.reconcile(Class::Routine);
        Some(reason)
    }

    fn delete(&mut self, indexes: impl IntoIterator<Item = usize>) {
        for index in indexes {
            if let Some(backup) = self.repository.get_mut(index).filter(|backup| backup.is_live()) {
                backup.move_to_bin(Class::Unusual, self.now);
            }
        }
        self.reconcile(Class::Unusual);
    }

    /// Backs up 2 MiB, then again with a file of `extra` MiB, and removes that file.
    fn after_large_backup(extra: usize) -> Self {
        let mut world = Self::default();
        for added in [2, extra] {
            world.write(0, 2, added);
            assert_eq!(world.back_up(0), WITHIN_LIMIT);
        }
        world.write(0, 2, 0);
        assert_eq!(world.back_up(0), None);
        world
    }
}

#[test]
fn deleting_an_oversized_backup_lets_the_next_ones_run() {
    let mut world = World::after_large_backup(10);
    world.delete([1]);
    assert_eq!([world.back_up(0), world.back_up(0)], [WITHIN_LIMIT; 2]);
    assert_eq!(world.ledger.usage(NS).used_size(), 12 * MI);
}

#[test]
fn held_last_backup_does_not_block_the_backup_that_releases_it() {
    let mut world = World::after_large_backup(10);
    world.delete([0, 1]);
    world.wait(WEEK);
    assert_eq!(blocks(world.repository.iter()), 12);
    assert_eq!(world.back_up(0), WITHIN_LIMIT);
    world.wait(HOUR);
    assert_eq!(blocks(world.repository.iter()), 2);
}

#[test]
fn binned_prunes_block_no_backup_below_twice_the_limit() {
    let mut world = World::default();
    world.keep.latest = Some(2);
    for _ in 0..7 {
        world.write(0, 0, 3);
        assert_eq!(world.back_up(0), WITHIN_LIMIT);
    }
    assert_eq!(world.back_up(0), None);
    world.wait(DAY);
    assert_eq!(world.back_up(0), WITHIN_LIMIT);
}

#[test]
fn binned_backups_are_left_out_of_the_count_up_to_the_limit() {
    let mut world = World::default();
    for index in 0..2 * COUNT_LIMIT {
        assert_eq!(world.back_up(0), WITHIN_LIMIT);
        world.delete([index]);
    }
    assert_eq!(world.back_up(0), None);
}

#[test]
fn data_retained_outside_the_bin_gets_no_discount_and_no_floor() {
    let mut world = World::after_large_backup(10);
    world.delete([1]);
    world.repository[1].bin_entry = None;
    world.repository[1].orphaned = true;
    world.reconcile(Class::Unusual);
    world.wait(WEEK);
    assert_eq!(world.back_up(0), None);
}

#[test]
fn floor_admits_the_backup_that_has_waited_longest_unless_it_stops_asking() {
    for keeps_asking in [true, false] {
        let mut world = World::after_large_backup(30);
        world.delete([0, 1]);
        let older = world.now;
        let newer = older + 1;
        world.wait(world.last_backup + WEEK - 10 - world.now);
        assert_eq!([world.ask(0, newer), world.ask(1, older)], [None; 2]);
        world.wait(10);
        assert_eq!(world.ask(0, newer), None);
        if keeps_asking {
            assert_eq!(world.ask(1, older), FLOOR);
        } else {
            world.wait(60);
            assert_eq!(world.ask(0, newer), FLOOR);
        }
    }
}

/// Applies a tenant's random actions, then checks that the tenant gets another backup on its own. Returns whether the
/// floor admitted a backup that is still stored.
fn check_history(actions: Vec<(u8, usize, usize)>) -> bool {
    let mut world = World::default();
    for (action, source, n) in actions {
        let index = n % world.repository.len().max(1);
        match action {
            0..=5 => {
                world.write(source, n % 5, [0, 1, 1, 2, 3, 4, 9, 25][n % 8]);
                if world.back_up(source).is_none() {
                    world.scan();
                }
            }
            6 | 7 => world.delete([index]),
            8 => world.delete(0..world.repository.len()),
            9 => {
                world.keep.latest = Some(n as u32 % 4);
                world.keep.daily = Some(n as u32 % 3);
            }
            10 => {
                if let Some(undeleted) = world.repository.get_mut(index) {
                    undeleted.bin_entry = None;
                }
            }
            11 => world.volumes[source] = world.volumes[1 - source].clone(),
            12 => world.runs = Runs::default(),
            _ => world.wait([HOUR, DAY, WEEK][n % 3]),
        }
        world.reconcile(Class::Unusual);
        let newest_first = world.repository.iter().rev();
        let bounded = newest_first.filter(|backup| !backup.by_floor).skip(1);
        assert!(blocks(bounded) < 2 * SIZE_LIMIT);
    }
    for index in 0..world.repository.len() {
        let live = || world.live(0).chain(world.live(1));
        if blocks(live()) >= SIZE_LIMIT || live().count() >= COUNT_LIMIT {
            world.delete([index]);
        }
    }
    world.scan();
    if world.back_up(0).is_none() {
        let binned = || world.repository.iter().filter(|backup| !backup.is_live());
        assert!(
            blocks(binned()) > SIZE_LIMIT || binned().count() > COUNT_LIMIT,
            "a bin within the limit blocks a backup"
        );
        world.wait(WEEK);
        assert!(world.back_up(0).is_some(), "the tenant needs an administrator");
    }
    world.repository.iter().any(|backup| backup.by_floor)
}

#[test]
fn retention_bin_and_quota_neither_leak_nor_lock_in_random_histories() {
    let histories = prop::collection::vec((0..15_u8, 0..2_usize, 0..120_usize), 1..60);
    let config = ProptestConfig {
        cases: 1_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let with_floor = std::cell::Cell::new(0);
    proptest::test_runner::TestRunner::new(config)
        .run(&histories, |history| {
            with_floor.set(with_floor.get() + usize::from(check_history(history)));
            Ok(())
        })
        .unwrap();
    assert!(with_floor.get() > 20, "too few histories reach the floor");
}
