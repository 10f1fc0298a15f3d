//! Introduces a count limit to a namespace that has backups, follows the verdict, and lets the real admission, retention
//! and ledger take nightly runs until retention is stable.

use crate::support::{DIMENSIONS, NS, apply, t};
use holdfast_core::recycle_bin::{self, Class, DEFAULT_WINDOW};
use holdfast_core::retention::{Completed, Keep, KeepReason, retain};
use holdfast_quota_core::admission::{Decision, LedgerState, NamespaceState, Quota};
use holdfast_quota_core::snapshots::verdict::{Backup, Obstacle, Outlook, Remedies, Source, Verdict};
use holdfast_quota_core::snapshots::{
    self, Limits, Run, Runs, SnapshotFact, Stage, Stored, Tenant, entry, location,
};
use holdfast_quota_core::usage::Totals;
use holdfast_quota_core::{Ledger, Location};
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use std::cell::RefCell;
use std::collections::BTreeMap;

const DAY: i64 = 86_400;
/// After this many nights, the longest rule has replaced every earlier backup, and each weekday has passed since.
const NIGHTS_UNTIL_STABLE: usize = 30;

#[derive(Debug, Clone)]
struct Policy {
    keep: Keep,
    replicas: usize,
    /// Replicas that were scaled in, and whose backups remain.
    former_replicas: usize,
}

#[derive(Debug, Clone)]
struct Scenario {
    policies: Vec<Policy>,
    /// Whether a deleted policy has left its backups.
    has_unmanaged: bool,
    nights: usize,
    /// Runs on the day of the last nightly one. The last of them is the one that waits.
    manual_runs: usize,
    /// Positions among the live backups.
    pinned: Vec<usize>,
    deleted: Vec<usize>,
    /// How far the limit is below the live backups.
    shortfall: usize,
}

fn scenario() -> impl Strategy<Value = Scenario> {
    let policy = (0..5_u32, 0..6_u32, 0..4_u32, 1..3_usize, 0..3_usize).prop_map(
        |(latest, daily, weekly, replicas, former_replicas)| Policy {
            keep: Keep {
                latest: Some(latest),
                daily: Some(daily),
                weekly: Some(weekly),
                ..Keep::default()
            },
            replicas,
            former_replicas,
        },
    );
    let positions = |most| prop::collection::vec(0..100_usize, 0..most);

    (
        prop::collection::vec(policy, 1..3),
        any::<bool>(),
        1..16_usize,
        prop_oneof![Just(0), 1..4_usize],
        positions(3),
        positions(8),
        0..10_usize,
    )
        .prop_map(
            |(policies, has_unmanaged, nights, manual_runs, pinned, deleted, shortfall)| Scenario {
                policies,
                has_unmanaged,
                nights,
                manual_runs,
                pinned,
                deleted,
                shortfall,
            },
        )
}

/// A backup in the repository.
struct Taken {
    completed: Completed,
    source: usize,
    /// The class and the expiry of its entry in the recycle bin.
    binned: Option<(Class, Timestamp)>,
}

fn at(name: &str) -> Location {
    location(&"r".into(), &name.into())
}

fn fact(name: &str, stage: Stage) -> SnapshotFact {
    SnapshotFact {
        uid: name.into(),
        name: name.into(),
        version: "1".into(),
        created_at: None,
        policy: "policy".into(),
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

#[derive(Default)]
struct World {
    /// The rules of each PVC, and whether it is still backed up.
    sources: Vec<(Keep, bool)>,
    /// The source that no policy manages.
    unmanaged: Option<usize>,
    /// Oldest first.
    repository: Vec<Taken>,
    /// The sources whose backup waits.
    waiting: Vec<usize>,
    ledger: Ledger,
    limit: i64,
    /// The most backups that were outside the recycle bin after a nightly run under the limit.
    peak: usize,
    now: i64,
}

impl World {
    /// Builds the history without a quota, sets the limit, and starts a run.
    fn at_the_limit(scenario: &Scenario) -> Self {
        let mut world = Self::default();
        for policy in &scenario.policies {
            let all = 0..policy.replicas + policy.former_replicas;
            world
                .sources
                .extend(all.map(|replica| (policy.keep, replica < policy.replicas)));
        }

        if scenario.has_unmanaged {
            world.unmanaged = Some(world.sources.len());
            world.sources.push((Keep::default(), false));
        }

        let earlier_runs = scenario.nights + scenario.manual_runs.saturating_sub(1);
        for run in 0..earlier_runs {
            world.now += if run < scenario.nights { DAY } else { 60 };
            for source in 0..world.sources.len() {
                world.take(source);
            }
        }
        world.now += if scenario.manual_runs == 0 { DAY } else { 60 };
        world.repository.retain(|taken| taken.binned.is_none());

        let count = world.repository.len();
        for position in &scenario.deleted {
            let name = world.repository[position % count].completed.uid.clone();
            world.delete(&[name], Class::Unusual);
        }
        for position in &scenario.pinned {
            world.repository[position % count]
                .completed
                .kept_for
                .insert(KeepReason::Pinned);
        }

        world.limit = world.live_count().saturating_sub(scenario.shortfall).max(1) as i64;

        world.request_run();
        world.start_waiting();
        world
    }

    fn live_count(&self) -> usize {
        let all = self.repository.iter();
        all.filter(|taken| taken.binned.is_none()).count()
    }

    fn live(&self, source: usize) -> Vec<Completed> {
        let all = self.repository.iter();
        all.filter(|taken| taken.source == source && taken.binned.is_none())
            .map(|taken| taken.completed.clone())
            .collect()
    }

    fn next_backup(&self, source: usize) -> Completed {
        let name = format!("{source}-{}", self.now);
        Completed {
            id: name.as_str().into(),
            uid: name,
            group: source.to_string(),
            ended_at: t(self.now),
            ..Completed::default()
        }
    }

    fn take(&mut self, source: usize) {
        self.repository.push(Taken {
            completed: self.next_backup(source),
            source,
            binned: None,
        });
        self.prune(source, Class::Routine);
        self.now += 1;
    }

    fn prune(&mut self, source: usize, class: Class) {
        self.delete(
            &retain(&self.live(source), Some(&self.sources[source].0)).prune,
            class,
        );
    }

    fn delete(&mut self, names: &[String], class: Class) {
        for taken in &mut self.repository {
            if names.contains(&taken.completed.uid) {
                taken.binned = Some((class, recycle_bin::expiry(class, t(self.now), DEFAULT_WINDOW)));
            }
        }
    }

    fn purge(&mut self, names: &[String]) {
        for taken in &mut self.repository {
            if names.contains(&taken.completed.uid) {
                taken.binned = Some((Class::Unusual, t(self.now)));
            }
        }
    }

    /// Empties the expired part of the bin, updates the ledger, and returns the objects.
    fn sync(&mut self) -> Vec<SnapshotFact> {
        let now = t(self.now);
        let is_expired = |taken: &mut Taken| taken.binned.is_some_and(|(_, expiry)| expiry <= now);
        let expired = self.repository.extract_if(.., is_expired);
        let expired = expired.map(|taken| at(&taken.completed.uid)).collect();
        let changes = snapshots::deleted(&self.ledger, &expired, now);
        apply(&mut self.ledger, changes);

        let describe = |taken: &Taken| {
            let Completed {
                uid, group, ended_at, ..
            } = &taken.completed;
            let stage = match taken.binned {
                None if self.unmanaged == Some(taken.source) => Stage::Discovered,
                None => Stage::Owns,
                Some((Class::Routine, _)) => Stage::Pruned,
                Some(_) => Stage::Binned,
            };
            let stored = Stored {
                at: at(uid),
                snapshot: entry(group, Some(*ended_at), Some(1), Some(1)),
                first_of_source: false,
                storage: None,
            };
            fact(uid, stage(stored))
        };
        let facts: Vec<_> = self.repository.iter().map(describe).collect();
        let changes = snapshots::sync(&self.ledger, tenant(&facts), now);
        apply(&mut self.ledger, changes);
        facts
    }

    fn limits(&self) -> Limits<'static> {
        let quota = Quota {
            hard: [(DIMENSIONS.count.into(), self.limit.to_string())].into(),
            ..Quota::default()
        };
        Limits {
            dimensions: DIMENSIONS,
            states: vec![NamespaceState {
                namespace: NS.into(),
                quotas: vec![quota],
                ledger_state: LedgerState::Current(self.ledger.usage(NS)),
                in_flight: Vec::new(),
            }],
            // The weekly exception must not hide a verdict that does not work.
            floor: SignedDuration::ZERO,
        }
    }

    fn is_admitted(&self, source: usize, facts: &[SnapshotFact]) -> bool {
        let mut backups = self.live(source);
        backups.push(self.next_backup(source));
        let replaced = retain(&backups, Some(&self.sources[source].0)).prune;
        let run = Run {
            replaces: replaced.iter().map(|name| at(name)).collect(),
            ..Run::new(fact("next", Stage::Waiting))
        };

        let decision = Runs::default().admit(&self.ledger, tenant(facts), self.limits(), run, t(self.now));
        matches!(decision, Decision::Admit(_))
    }

    fn request_run(&mut self) {
        self.waiting = (0..self.sources.len())
            .filter(|source| self.sources[*source].1)
            .collect();
    }

    /// Takes waiting backups for as long as one is admitted. Returns whether none is left.
    fn start_waiting(&mut self) -> bool {
        loop {
            let facts = self.sync();
            let Some(index) = self
                .waiting
                .iter()
                .position(|source| self.is_admitted(*source, &facts))
            else {
                return self.waiting.is_empty();
            };
            let source = self.waiting.remove(index);
            self.take(source);
        }
    }

    /// Whether the waiting backups start at once, and no later one waits.
    fn runs_until_stable(&mut self) -> bool {
        self.start_waiting()
            && (0..NIGHTS_UNTIL_STABLE).all(|_| {
                self.now += DAY;
                self.request_run();
                let has_started = self.start_waiting();
                self.peak = self.peak.max(self.live_count());
                has_started
            })
    }

    /// The backups of a source that a verdict may name, oldest first.
    fn dispensable(&self, source: usize) -> Vec<String> {
        let mut live = self.live(source);
        live.pop();
        live.retain(|backup| backup.kept_for.is_empty());
        live.into_iter().map(|backup| backup.uid).collect()
    }

    fn verdict(&self) -> Verdict {
        let describe = |(source, (keep, is_active)): (usize, &(Keep, bool))| {
            let live = self.live(source);
            let backups = live.iter().map(|completed| Backup {
                snapshot_name: completed.uid.clone(),
                completed: completed.clone(),
                bytes: 1,
                logical_bytes: 1,
                is_measured: true,
            });
            Source {
                policy: source.to_string(),
                backups: backups.collect(),
                keep: Some(*keep),
                interval: is_active.then_some(SignedDuration::from_secs(DAY)),
                unfinished: usize::from(self.waiting.contains(&source)),
            }
        };

        let mut managed: Vec<_> = self.sources.iter().enumerate().collect();
        managed.retain(|(source, _)| self.unmanaged != Some(*source));
        let unmanaged = self.unmanaged.map_or(0, |source| self.live(source).len()) as i64;
        let purgeable = self.unmanaged.iter().flat_map(|source| self.dispensable(*source));
        let purgeable = purgeable.map(|snapshot_name| Backup {
            snapshot_name,
            bytes: 1,
            ..Backup::default()
        });

        let outlook = Outlook {
            limits: self.limits().usage(),
            sources: managed.into_iter().map(describe).collect(),
            unmanaged: Totals {
                bytes: unmanaged,
                count: unmanaged,
            },
            purgeable: purgeable.collect(),
            has_bin: true,
            now: t(self.now),
            ..Outlook::default()
        };
        outlook.verdict()
    }
}

/// Follows each remedy of the verdict, and returns the verdict's kind.
fn follow_verdict(scenario: &Scenario) -> &'static str {
    let world = World::at_the_limit(scenario);
    if world.waiting.is_empty() {
        return "no backup waits";
    }
    // Returns the peak, or `None` if a backup waits.
    let peak_after = |remedy: &dyn Fn(&mut World)| {
        let mut world = World::at_the_limit(scenario);
        remedy(&mut world);
        world.runs_until_stable().then_some(world.peak as i64)
    };
    let helps = |remedy: &dyn Fn(&mut World)| peak_after(remedy).is_some();

    match world.verdict() {
        Verdict::Wait => panic!("there is nothing to wait for"),
        Verdict::Act(Remedies {
            obstacle: None,
            limit,
            purged,
            snapshots,
            ..
        }) => {
            assert!(helps(&|world| world.limit = limit.unwrap()), "{limit:?}");

            let sources = 0..world.sources.len();
            let dispensable: Vec<_> = sources.flat_map(|source| world.dispensable(source)).collect();
            assert!(
                purged
                    .iter()
                    .chain(&snapshots)
                    .all(|name| dispensable.contains(name))
            );
            if let Some(source) = world.unmanaged
                && !snapshots.is_empty()
            {
                assert_eq!(purged, world.dispensable(source), "unmanaged backups go first");
            }

            let peak = peak_after(&|world| {
                world.purge(&purged);
                world.delete(&snapshots, Class::Unusual);
            });
            assert!(
                peak.is_some(),
                "a backup waits after {purged:?} and {snapshots:?} are gone"
            );
            // The verdict knows only an upper bound for the effect of manual backups.
            if scenario.manual_runs == 0 {
                assert_eq!(peak, Some(world.limit), "fewer deletions suffice");
            }

            if purged.is_empty() { "deletion" } else { "purge" }
        }
        Verdict::Act(Remedies {
            obstacle: Some(obstacle),
            limit,
            keep_daily,
            purged,
            snapshots,
            ..
        }) => {
            assert!(purged.is_empty() && snapshots.is_empty());
            assert!(
                obstacle == Obstacle::NoRetention || helps(&|world| world.limit = limit.unwrap()),
                "{limit:?}"
            );
            let shorten = |world: &mut World| {
                let managed = world.unmanaged.unwrap_or(world.sources.len());
                for source in 0..managed {
                    world.sources[source].0 = Keep {
                        daily: keep_daily,
                        ..Keep::default()
                    };
                    world.prune(source, Class::Unusual);
                }
            };
            assert!(keep_daily.is_none() || helps(&shorten), "{keep_daily:?}");

            match obstacle {
                Obstacle::Retention | Obstacle::NoRetention => "retention",
                Obstacle::Deletion | Obstacle::Bin => "recycle bin",
                Obstacle::Unmanaged => "unmanaged backups",
                Obstacle::Unmeasured => panic!("a count needs no measurement"),
                Obstacle::Shared => panic!("the namespace shares no limit"),
            }
        }
    }
}

#[test]
fn following_the_verdict_at_a_count_limit_lets_every_later_backup_start() {
    let config = ProptestConfig {
        cases: 300,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    let kinds = RefCell::new(BTreeMap::<_, usize>::new());
    TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::default()))
        .run(&scenario(), |scenario| {
            let kind = follow_verdict(&scenario);
            *kinds.borrow_mut().entry(kind).or_default() += 1;
            Ok(())
        })
        .unwrap();

    let kinds = kinds.into_inner();
    for kind in ["purge", "deletion", "retention", "recycle bin"] {
        assert!(kinds.contains_key(kind), "no scenario leads to {kind}: {kinds:?}");
    }
}
