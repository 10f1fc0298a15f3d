//! Tests how Holdfast's own Snapshots are charged, including random histories with crashes between any two writes.
//! The simulation tracks the repository's contents independently of the ledger.

mod shared_data;

use super::support::{DIMENSIONS, NS, apply, t};
use holdfast_quota_core::admission::{Decision, LedgerState, NamespaceState, Quota};
use holdfast_quota_core::inventory::{self, Layout, ListingAccumulator, Scope};
use holdfast_quota_core::snapshots::{
    self, Limits, Listed, Listing, Run, Runs, SnapshotFact, Stage, Stored, Tenant, entry, location,
    measurement,
};
use holdfast_quota_core::transitions::{self, WriteOff};
use holdfast_quota_core::{Change, Ledger, Location, Reason, State};
use jiff::SignedDuration;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// The reasons that only Snapshots produce.
pub const REASONS: [Reason; 4] = [
    Reason::SnapshotDeleted,
    Reason::ReferencedBySnapshot,
    Reason::SnapshotRetained,
    Reason::ChargedToOtherArtifact,
];
const LIMIT: usize = 4;
const STORAGE: &str = "s3://b/tenant-acme/files/";

#[derive(Default)]
struct World {
    ledger: Ledger,
    runs: Runs,
    objects: Vec<SnapshotFact>,
    /// The objects at the last sync, unless the operator has restarted since.
    synced: Option<Vec<SnapshotFact>>,
    /// True sizes of the stored snapshots.
    repository: BTreeMap<Location, i64>,
    /// Admitted runs by UID, with the snapshot that each replaces.
    running: Vec<(String, Option<Location>)>,
    confirmed: BTreeSet<Location>,
    scan: Option<Listing>,
    crash_after: Option<usize>,
    now: i64,
    /// Makes new Snapshots safety backups until this time.
    safety_until: Option<i64>,
    reasons: BTreeSet<Reason>,
}

fn stored(at: Location, bytes: i64) -> Stored {
    Stored {
        at,
        snapshot: entry("source", None, Some(bytes), None),
        first_of_source: false,
        storage: Some(STORAGE.into()),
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

fn pick<T>(all: impl IntoIterator<Item = T>, n: usize) -> Option<T> {
    let mut all: Vec<T> = all.into_iter().collect();
    n.checked_rem(all.len()).map(|index| all.swap_remove(index))
}

impl World {
    fn with_snapshots(count: usize) -> Self {
        let mut world = Self::default();
        for _ in 0..count {
            assert!(world.start(None));
            world.finish(0, Some(100), 100);
        }
        world.sync();
        world.now += 600;
        world
    }

    fn unique(&mut self) -> String {
        self.now += 1;
        self.now.to_string()
    }

    fn create(&mut self, stage: Stage) -> SnapshotFact {
        let uid = self.unique();
        let fact = SnapshotFact {
            name: uid.clone(),
            uid,
            version: "1".into(),
            created_at: Some(t(self.now)),
            policy: "files".into(),
            stage,
            safety_until: self.safety_until.map(t),
        };
        self.objects.push(fact.clone());
        fact
    }

    fn set_stage(&mut self, uid: &str, stage: Stage) {
        let version = self.unique();
        let object = self.objects.iter_mut().find(|o| o.uid == uid).unwrap();
        (object.version, object.stage) = (version, stage);
    }

    fn owned(&self) -> impl Iterator<Item = (String, Location)> {
        self.objects.iter().filter_map(|object| {
            let Stage::Owns(stored) = &object.stage else {
                return None;
            };
            self.repository
                .contains_key(&stored.at)
                .then(|| (object.uid.clone(), stored.at.clone()))
        })
    }

    /// Asks to start a backup. The cache does not show it as running until the next restart.
    fn start(&mut self, replaces: Option<Location>) -> bool {
        let snapshot = self.create(Stage::NoData);
        let quotas = [Quota {
            hard: [(DIMENSIONS.count.into(), LIMIT.to_string())].into(),
            ..Quota::default()
        }];
        let uid = snapshot.uid.clone();
        let limits = self.limits(&quotas);
        let run = Run {
            snapshot,
            replaces: replaces.iter().cloned().collect(),
            previous: None,
        };
        let incremental = self.admit_from_changes(&quotas, run.clone());
        let decision = self
            .runs
            .admit(&self.ledger, tenant(&self.objects), limits, run, t(self.now));
        if let Some(incremental) = incremental {
            assert_eq!(incremental, decision);
        }
        let admitted = matches!(decision, Decision::Admit(_));
        if admitted {
            self.running.push((uid, replaces));
            if self.objects.iter().all(|object| object.safety_until.is_none()) {
                self.check_limit();
            }
        } else {
            self.objects.pop();
        }
        admitted
    }

    fn states(&self, quotas: &[Quota]) -> Vec<NamespaceState> {
        vec![NamespaceState {
            namespace: NS.into(),
            quotas: quotas.to_vec(),
            ledger_state: LedgerState::Current(self.ledger.usage(NS)),
            in_flight: Vec::new(),
        }]
    }

    /// Decides from only the Snapshots that are running or have changed since the last sync.
    fn admit_from_changes(&self, quotas: &[Quota], run: Run) -> Option<Decision> {
        let synced = self.synced.as_ref()?;
        let changed = synced
            .iter()
            .chain(&self.objects)
            .filter(|o| synced.contains(o) != self.objects.contains(o));
        let names: BTreeSet<String> = changed
            .map(|o| &o.name)
            .chain(self.runs.names())
            .cloned()
            .collect();
        let mut objects = self.objects.clone();
        objects.retain(|o| names.contains(&o.name));
        let tenant = Tenant {
            only: Some(&names),
            ..tenant(&objects)
        };
        Some(
            self.runs
                .clone()
                .admit(&self.ledger, tenant, self.limits(quotas), run, t(self.now)),
        )
    }

    fn limits(&self, quotas: &[Quota]) -> Limits<'static> {
        Limits {
            dimensions: DIMENSIONS,
            states: self.states(quotas),
            floor: SignedDuration::ZERO,
        }
    }

    /// If every run succeeds and prunes, the data that the operator knows about fits the limit.
    fn check_limit(&self) {
        let mut known: BTreeSet<Location> = self.owned().map(|(_, at)| at).collect();
        known.extend(self.charges().into_keys());
        known.retain(|at| self.repository.contains_key(at) && !self.is_written_off(at));
        known.retain(|at| {
            self.running
                .iter()
                .all(|(_, replaced)| replaced.as_ref() != Some(at))
        });
        assert!(
            known.len() + self.running.len() <= LIMIT,
            "{known:?} {:?}",
            self.running
        );
    }

    /// Stores a snapshot. `reported` is `None` if the result is lost.
    fn finish(&mut self, n: usize, reported: Option<i64>, bytes: i64) {
        let Some(index) = n.checked_rem(self.running.len()) else {
            return;
        };
        let ((uid, _), at) = (
            self.running.remove(index),
            location(&"r".into(), &self.unique().into()),
        );
        self.repository.insert(at.clone(), bytes);
        self.set_stage(
            &uid,
            reported.map_or(Stage::NoData, |bytes| Stage::Owns(stored(at, bytes))),
        );
    }

    fn restart(&mut self) {
        let rebuilt = Ledger::of(self.ledger.records().cloned());
        assert_eq!(rebuilt, self.ledger);
        (self.runs, self.synced, self.confirmed, self.crash_after) = Default::default();
        for (uid, _) in self.running.clone() {
            self.set_stage(&uid, Stage::Running);
        }
    }

    fn persist(&mut self, changes: Vec<Change>) {
        for change in changes {
            if self.crash_after == Some(0) {
                return self.restart();
            }
            self.crash_after = self.crash_after.map(|n| n - 1);
            self.ledger.apply(&change);
            let record = self.ledger.get(change.name()).unwrap();
            let is_stored = self.repository.contains_key(record.location().unwrap());
            assert!(
                record.state != State::Released || !is_stored,
                "freed stored data: {record:?}"
            );
            assert_eq!(self.ledger.usage(NS), self.ledger.recount(NS));
            self.reasons.insert(record.reason);
        }
    }

    fn sync(&mut self) {
        let before = self.charges();
        self.synced = Some(self.objects.clone());
        self.persist(snapshots::sync(&self.ledger, tenant(&self.objects), t(self.now)));
        let confirmed = std::mem::take(&mut self.confirmed);
        self.persist(snapshots::deleted(&self.ledger, &confirmed, t(self.now)));
        self.runs.refresh(&self.objects);
        for (at, bytes) in self.charges() {
            assert!(
                before.get(&at).is_none_or(|old| *old == bytes),
                "only a scan changes a size"
            );
        }
    }

    fn listing(&self) -> Listing {
        let listed = |bytes: &i64| Listed {
            snapshot: entry("source", None, Some(*bytes), None),
            stored_bytes: Some(*bytes),
            namespace: Some(NS.into()),
            policy: "files".into(),
        };
        Listing {
            repository: "r".into(),
            storage: Some(STORAGE.into()),
            only_namespace: None,
            started_at: t(self.now),
            snapshots: self
                .repository
                .iter()
                .map(|(at, bytes)| (at.clone(), listed(bytes)))
                .collect(),
        }
    }

    fn charges(&self) -> BTreeMap<Location, i64> {
        let charged = self.ledger.records().filter(|r| r.state.is_charged());
        charged
            .map(|r| (r.location().unwrap().clone(), r.size.bytes.unwrap()))
            .collect()
    }

    fn is_written_off(&self, at: &Location) -> bool {
        self.ledger
            .records()
            .any(|r| r.location() == Some(at) && r.state == State::WrittenOff)
    }

    fn step(&mut self, step: HistoryStep, n: usize, bytes: i64) {
        let owned = pick(self.owned(), n);
        let any = pick(self.repository.clone(), n);
        self.now += 1;
        match (step, owned, any) {
            (HistoryStep::Start, Some((_, at)), _) if bytes % 2 == 0 => _ = self.start(Some(at)),
            (HistoryStep::Start, ..) => _ = self.start(None),
            (HistoryStep::Finish, ..) => {
                self.finish(n, [Some(bytes), Some(bytes), Some(0), None][n % 4], bytes)
            }
            (HistoryStep::Delete, Some((uid, at)), _) => {
                self.objects.retain(|o| o.uid != uid);
                self.repository.remove(&at);
                self.confirmed.insert(at);
            }
            (HistoryStep::Retain, Some((uid, _)), _) => self.objects.retain(|o| o.uid != uid),
            (HistoryStep::Pin, Some((uid, old)), _) => {
                let at = location(&"r".into(), &self.unique().into());
                let bytes = self.repository.remove(&old).unwrap();
                self.repository.insert(at.clone(), bytes);
                self.set_stage(&uid, Stage::Owns(stored(at, bytes)));
            }
            (HistoryStep::Discover, _, Some((at, bytes))) => {
                _ = self.create(Stage::Discovered(stored(at, bytes)))
            }
            (HistoryStep::Adopt, _, Some((at, bytes))) => _ = self.create(Stage::Owns(stored(at, bytes))),
            (HistoryStep::DeleteExternally, _, Some((at, _))) => _ = self.repository.remove(&at),
            (HistoryStep::WriteOff, ..) => {
                let name = pick(self.ledger.records(), n).map_or("", |r| r.name.as_str());
                if let WriteOff::Done(change) =
                    transitions::write_off(&self.ledger, name, "admin", t(self.now))
                {
                    self.persist(vec![change]);
                }
            }
            (HistoryStep::Scan, ..) => match self.scan.take() {
                Some(listing) => self.persist(snapshots::listed(&self.ledger, &listing, t(self.now))),
                None => self.scan = Some(self.listing()),
            },
            (HistoryStep::Sync, ..) => self.sync(),
            (HistoryStep::Crash, ..) => self.crash_after = Some(n % 3),
            (_, _, _) => self.now += bytes,
        }
    }

    /// Whatever happened before, one sync and one scan make the charges equal the repository's contents.
    fn check_convergence(&mut self) {
        self.restart();
        self.sync();
        self.now += 600;
        let listing = self.listing();
        let now = t(self.now);
        self.persist(snapshots::listed(&self.ledger, &listing, now));
        let mut expected = self.repository.clone();
        expected.retain(|at, _| !self.is_written_off(at));
        assert_eq!(self.charges(), expected);
        let usage = self.ledger.usage(NS);
        assert_eq!(
            (usage.used_count(), usage.used_size()),
            (expected.len() as i64, expected.values().sum::<i64>())
        );
        assert_eq!(snapshots::sync(&self.ledger, tenant(&self.objects), now), []);
        assert_eq!(snapshots::listed(&self.ledger, &listing, now), []);
    }
}

#[derive(Debug, Clone, Copy)]
enum HistoryStep {
    Start,
    Finish,
    Delete,
    Retain,
    Pin,
    Discover,
    Adopt,
    DeleteExternally,
    WriteOff,
    Scan,
    Sync,
    Crash,
    Wait,
}

#[test]
fn charges_follow_the_repository_in_random_histories() {
    use HistoryStep::*;
    let mut steps = [Start, Finish, Sync].repeat(3);
    steps.extend([
        Delete,
        Retain,
        Pin,
        Discover,
        Adopt,
        DeleteExternally,
        WriteOff,
        Scan,
        Scan,
        Crash,
        Wait,
    ]);
    let histories = prop::collection::vec((prop::sample::select(steps), 0..60_usize, 1..1000_i64), 1..100);
    let config = ProptestConfig {
        cases: 3_000,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let reached = std::cell::RefCell::new(BTreeSet::new());
    proptest::test_runner::TestRunner::new(config)
        .run(&histories, |history| {
            let mut world = World::default();
            history
                .into_iter()
                .for_each(|(step, n, bytes)| world.step(step, n, bytes));
            reached.borrow_mut().append(&mut world.reasons);
            world.check_convergence();
            Ok(())
        })
        .unwrap();
    let expected: BTreeSet<Reason> = REASONS.into_iter().chain([Reason::WrittenOff]).collect();
    assert_eq!(reached.into_inner(), expected);
}

#[test]
fn each_pruned_snapshot_makes_room_for_one_run() {
    let mut world = World::with_snapshots(LIMIT);
    let at: Vec<Location> = world.repository.keys().cloned().collect();
    assert!(!world.start(None));
    assert!(world.start(Some(at[0].clone())));
    assert!(!world.start(Some(at[0].clone())));
    assert!(
        world.start(Some(at[1].clone())),
        "two policies that fit run concurrently"
    );
    world.create(Stage::Owns(stored(at[2].clone(), 100)));
    assert!(
        !world.start(Some(at[2].clone())),
        "a second object keeps the data"
    );
}

#[test]
fn pinning_keeps_the_measured_size_and_the_count() {
    let mut world = World::with_snapshots(1);
    let uid = world.objects[0].uid.clone();
    let pinned = location(&"r".into(), &"pinned".into());
    world.repository = [(pinned.clone(), 100)].into();
    world.set_stage(&uid, Stage::Owns(stored(pinned, 1)));
    world.sync();
    assert_eq!(world.charges(), world.repository);
}

#[test]
fn snapshot_is_charged_to_one_namespace() {
    let World {
        mut ledger, objects, ..
    } = World::with_snapshots(1);
    let other = Tenant {
        namespace: "other",
        ..tenant(&objects)
    };
    assert_eq!(snapshots::sync(&ledger, other, t(9)), []);
    // Both namespaces decided before either had written.
    apply(&mut ledger, snapshots::sync(&Ledger::default(), other, t(9)));
    for tenant in [other, tenant(&objects)] {
        let changes = snapshots::sync(&ledger, tenant, t(10));
        apply(&mut ledger, changes);
    }
    assert_eq!(ledger.usage(NS).plus(ledger.usage("other")).used_count(), 1);
}

#[test]
fn only_a_later_listing_of_the_same_storage_frees_quota() {
    let world = World::with_snapshots(1);
    let empty = || Listing {
        snapshots: BTreeMap::new(),
        ..world.listing()
    };
    let changes = |listing| snapshots::listed(&world.ledger, &listing, t(world.now)).len();
    assert_eq!(changes(empty()), 1);
    assert_eq!(
        changes(Listing {
            repository: "another".into(),
            ..empty()
        }),
        0
    );
    assert_eq!(
        changes(Listing {
            storage: Some("s3://replica/".into()),
            ..empty()
        }),
        0
    );
    assert_eq!(
        changes(Listing {
            only_namespace: Some("other".into()),
            ..empty()
        }),
        0
    );
    assert_eq!(
        changes(Listing {
            started_at: t(60),
            ..empty()
        }),
        0
    );
}

#[test]
fn reappeared_snapshot_is_charged_again() {
    let mut world = World::with_snapshots(1);
    let stale = world.listing();
    world.step(HistoryStep::Delete, 0, 0);
    world.sync();
    assert_eq!(snapshots::listed(&world.ledger, &stale, t(9_000)), []);
    world.persist(snapshots::listed(
        &world.ledger,
        &Listing {
            started_at: t(8_000),
            ..stale
        },
        t(9_000),
    ));
    assert_eq!(world.ledger.usage(NS).retained(), 100);
}

#[test]
fn snapshot_does_not_pass_as_a_cozystack_backup() {
    let World { ledger, objects, .. } = World::with_snapshots(1);
    assert!(!ledger.has_backup_for(NS, &objects[0].name, None));
    assert!(transitions::missing_backups(&ledger, |_| false).is_empty());
}

#[test]
fn bucket_listing_skips_repository_files_but_not_their_neighbours() {
    let mut ledger = World::with_snapshots(1).ledger;
    let scope = Scope {
        store: "shared".into(),
        base_uri: "s3://b".into(),
        prefix: String::new(),
        layout: Layout::parse("{namespace}/{application}/{artifact...}", None).unwrap(),
        strategy_kinds: BTreeSet::new(),
        namespaces: [NS.to_owned()].into(),
        all_stores: BTreeSet::new(),
    };
    for now in [t(1_000), t(2_000), t(3_000)] {
        let mut listing = ListingAccumulator::begin(&ledger, scope.clone(), now);
        for (path, bytes) in [
            ("files/kopia.repository", 1000),
            ("files/pHASH-s01", 1000),
            ("files/config", 1000),
            ("files/data/ab/HASHHASH", 1000),
            ("files/snapshots/HASHHASH", 1000),
            ("files/dump.sql", 1),
            ("other/pHASH-s01", 2),
        ] {
            listing.object(
                &format!("{NS}/{}", path.replace("HASH", &"ab".repeat(16))),
                bytes,
                t(0),
            );
        }
        let changes = inventory::evaluate(&ledger, &listing.finish(now), now);
        apply(&mut ledger, changes);
        assert_eq!(
            (ledger.usage(NS).used_size(), ledger.usage(NS).used_count()),
            (103, 1)
        );
    }
}

impl World {
    /// Stores a snapshot of `logical` bytes, of which `added` are new, and records it.
    fn back_up(&mut self, logical: i64, added: i64) -> Location {
        self.back_up_source("source", logical, added)
    }

    fn back_up_source(&mut self, source: &str, logical: i64, added: i64) -> Location {
        let at = location(&"r".into(), &self.unique().into());
        let snapshot = entry(source, Some(t(self.now)), Some(logical), Some(added));
        self.create(Stage::Owns(Stored {
            snapshot,
            ..stored(at.clone(), 0)
        }));
        self.repository.insert(at.clone(), added);
        self.persist(snapshots::sync(&self.ledger, tenant(&self.objects), t(self.now)));
        at
    }

    /// Starts a scan that finds these stored bytes.
    fn start_scan(&self, sizes: &[(&Location, Option<i64>)]) -> Listing {
        let mut listing = self.listing();
        for (at, bytes) in sizes {
            let record = self.ledger.records().find(|r| r.location() == Some(at)).unwrap();
            let found = listing.snapshots.get_mut(at).unwrap();
            found.snapshot = *record.snapshot.clone().unwrap();
            found.stored_bytes = *bytes;
        }
        listing
    }

    /// Returns the used bytes, and how many of them are estimated.
    fn finish_scan(&mut self, listing: &Listing) -> (i64, i64) {
        self.persist(snapshots::listed(&self.ledger, listing, t(self.now)));
        assert_eq!(snapshots::listed(&self.ledger, listing, t(self.now)), []);

        let usage = self.ledger.usage(NS);
        (usage.used_size(), usage.estimated())
    }

    /// Sources `a` and `b` have the same 200 bytes, which are charged to `a`. The scan moves them to `b`.
    fn with_scan_that_moves_a_charge() -> (Self, Listing) {
        let mut world = Self::default();
        let a = world.back_up_source("a", 200, 200);
        let b = world.back_up_source("b", 200, 0);
        world.finish_scan(&world.start_scan(&[(&a, Some(200)), (&b, Some(0))]));

        let scan = world.start_scan(&[(&a, Some(0)), (&b, Some(200))]);
        (world, scan)
    }

    /// Whether a backup that replaces a snapshot may start under a size limit.
    fn fits(&mut self, limit: i64, replaces: Option<&Location>, previous: &Location) -> bool {
        let quotas = [Quota {
            hard: [(DIMENSIONS.size.into(), limit.to_string())].into(),
            ..Quota::default()
        }];
        let run = Run {
            snapshot: self.create(Stage::NoData),
            replaces: replaces.into_iter().cloned().collect(),
            previous: Some(previous.clone()),
        };
        let limits = self.limits(&quotas);
        let decision = Runs::default().admit(&self.ledger, tenant(&self.objects), limits, run, t(self.now));
        matches!(decision, Decision::Admit(_))
    }
}

#[test]
fn backup_adds_its_new_bytes_and_a_prune_frees_only_what_it_replaced() {
    for (growth, added, oldest_share) in [(0, 0, 0), (0, 30, 30), (30, 30, 0)] {
        let mut world = World::default();
        let all: Vec<Location> = (0..14).map(|n| world.back_up(200 + n * growth, added)).collect();
        let usage = world.ledger.usage(NS);
        assert_eq!(
            (usage.used_size(), usage.logical()),
            (200 + 13 * added, 14 * 200 + 91 * growth)
        );
        assert_eq!(world.charges()[&all[0]], oldest_share);
        let at_once = snapshots::sync(&Ledger::default(), tenant(&world.objects), t(world.now));
        let mut ledger = Ledger::default();
        apply(&mut ledger, at_once);
        assert_eq!(ledger.usage(NS), usage, "a quota that is added later");
    }
}

#[test]
fn first_snapshot_of_a_source_is_charged_its_stored_bytes_at_once() {
    for (first_of_source, charged) in [(true, 3), (false, 37)] {
        let mut world = World::default();
        world.create(Stage::Owns(Stored {
            snapshot: entry("source", Some(t(0)), Some(37), Some(3)),
            first_of_source,
            ..stored(location(&"r".into(), &"sparse".into()), 0)
        }));
        world.sync();
        assert_eq!(world.ledger.usage(NS).used_size(), charged);
    }
}

#[test]
fn scans_that_measure_nothing_back_off_although_backups_continue() {
    let mut world = World::default();
    world.back_up(200, 0);
    let estimated_since = |world: &World, storage| {
        measurement::estimated_since(&world.ledger, &"r".into(), Some(storage)).remove(NS)
    };
    assert_eq!(estimated_since(&world, "s3://replica/"), None);

    let mut minutes = Vec::new();
    for _ in 0..13 {
        let interval = measurement::interval(estimated_since(&world, STORAGE).unwrap(), t(world.now));
        minutes.push(interval.as_mins());
        // A backup takes two seconds.
        world.now += interval.as_secs() - 2;
        world.back_up(200, 0);
    }
    assert_eq!(minutes, [1, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1_024, 1_440]);
    assert_eq!(world.ledger.usage(NS).estimated(), 200);
}

#[test]
fn scan_that_predates_a_backup_does_not_charge_its_source_twice() {
    let mut world = World::default();
    world.back_up(200, 200);
    let stale = world.listing();
    world.back_up(200, 0);
    world.persist(snapshots::listed(&world.ledger, &stale, t(world.now)));
    assert_eq!(world.ledger.usage(NS).used_size(), 200);
}

#[test]
fn backups_during_a_scan_keep_the_charge_that_it_moves_to_their_source() {
    let (mut world, scan) = World::with_scan_that_moves_a_charge();
    world.back_up_source("b", 200, 0);
    let newest = world.back_up_source("b", 230, 30);

    assert_eq!(world.finish_scan(&scan), (230, 0));
    assert_eq!(world.charges()[&newest], 230);
}

#[test]
fn prune_or_pin_during_a_scan_erases_no_charge() {
    for step in [HistoryStep::Delete, HistoryStep::Pin] {
        let (mut world, scan) = World::with_scan_that_moves_a_charge();
        world.back_up_source("b", 200, 0);
        world.step(step, 1, 0);
        world.sync();

        assert_eq!(world.finish_scan(&scan), (200, 0), "{step:?}");
    }
}

#[test]
fn scan_lowers_the_estimate_of_a_source_that_is_backed_up_meanwhile() {
    for (stored_bytes, expected) in [(Some(50), (60, 0)), (None, (210, 210))] {
        let mut world = World::default();
        let first = world.back_up(200, 0);
        let scan = world.start_scan(&[(&first, stored_bytes)]);
        world.back_up(200, 10);

        assert_eq!(world.finish_scan(&scan), expected);
    }
}

#[test]
fn size_limit_binds_when_retention_keeps_one_snapshot() {
    let mut world = World::default();
    let only = world.back_up(200, 200);
    assert!(world.fits(200, Some(&only), &only));
    assert!(!world.fits(199, Some(&only), &only));
}

#[test]
fn deletion_frees_no_data_that_an_older_snapshot_has() {
    // Each backup replaces 30 of 200 bytes.
    for (deleted, left) in [
        (vec![0], 230),
        (vec![1], 230),
        (vec![2], 230),
        (vec![1, 2], 200),
        (vec![0, 1, 2], 0),
    ] {
        let mut world = World::default();
        let all = [200, 30, 30].map(|added| world.back_up(200, added));
        let confirmed = deleted.iter().map(|n: &usize| all[*n].clone()).collect();
        let changes = snapshots::deleted(&world.ledger, &confirmed, t(world.now));
        apply(&mut world.ledger, changes);
        assert_eq!(world.ledger.usage(NS).used_size(), left, "{deleted:?}");
        assert_eq!(snapshots::deleted(&world.ledger, &confirmed, t(world.now)), []);
    }
}

#[test]
fn safety_backups_start_at_the_limit_until_they_fill_the_allowance() {
    let mut world = World::with_snapshots(LIMIT);
    assert!(!world.start(None));
    world.safety_until = Some(world.now + 1_000);
    // The second round starts at twice the limit, as after an administrator has halved it.
    for _ in 0..2 {
        for _ in 0..LIMIT {
            assert!(world.start(None));
        }
        assert!(!world.start(None), "running safety backups count");
        for _ in 0..LIMIT {
            world.finish(0, Some(100), 100);
        }
        world.sync();
        assert!(!world.start(None));
        for pinned in &mut world.objects {
            pinned.safety_until = None;
        }
        world.sync();
    }
    assert!(
        !world.start(None),
        "pins do not renew the allowance without bound"
    );
}

#[test]
fn safety_backup_is_charged_but_stops_other_backups_only_when_it_is_old() {
    for (age, is_admitted) in [(0, true), (1_000, false)] {
        let mut world = World::with_snapshots(LIMIT - 1);
        world.safety_until = Some(world.now + 1_000);
        assert!(world.start(None));
        world.finish(0, Some(100), 100);
        world.sync();
        world.safety_until = None;
        world.now += age;
        world.sync();
        assert_eq!(world.ledger.usage(NS).used_count(), 4);
        assert_eq!(world.start(None), is_admitted);
    }
}
