//! Checks that no sequence of events costs a PVC its best backup, or the last backup of data that it has lost.
//!
//! [`World`] runs random backups, deletions and data losses through retention, health and the recycle bin. It also keeps
//! its own record of every backup and every loss, to which the tests compare what is still stored.

use crate::retention::source::recreate;
use holdfast_core::health::{self, Kind};
use holdfast_core::history::{Backup, Flaw, Grade, Standing, Volume};
use holdfast_core::recycle_bin::{self, Class, DEFAULT_WINDOW, Entry, Need, Rules, Threshold};
use holdfast_core::retention::{Completed, Keep, retain};
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;
use proptest::sample::{Index, select};

/// Without a threshold, only a backup that nothing replaces is held.
const RULES: Rules = Rules {
    threshold: 0,
    window: DEFAULT_WINDOW,
};

#[derive(Debug, Clone)]
enum Event {
    Backup(Grade, Option<Flaw>),
    Delete(Index),
    /// The volume is emptied, and then gets a good backup.
    Wipe,
    Recreate,
    Accept,
    Wait(i64),
}

#[derive(Default)]
struct World {
    keep: Keep,
    now: Timestamp,
    bytes: u64,
    volume: Volume,
    accepted_before: Option<Timestamp>,
    sizes: holdfast_core::history::Sizes,
    live: Vec<Backup>,
    bin: Vec<Entry>,
    taken: Vec<Backup>,
    /// The last backup before each loss that nobody has accepted.
    lost: Vec<Backup>,
}

impl World {
    fn new(keep: Keep) -> Self {
        let mut world = Self {
            keep,
            bytes: 1 << 62,
            ..Self::default()
        };
        recreate(&mut world.volume, world.now);
        world
    }

    fn back_up(&mut self, grade: Grade, flaw: Option<Flaw>) {
        let flaw = flaw.filter(|_| grade >= Grade::Partial);
        let backup = Backup {
            id: self.taken.len().to_string().into(),
            started_at: self.now,
            ended_at: self.now,
            bytes: Some(self.bytes),
            provenance: Some(self.volume.provenance.clone()),
            standing: Standing {
                grade,
                flaw,
                ..Standing::default()
            },
            ..Backup::default()
        };
        self.taken.push(backup.clone());
        self.live.push(backup);
    }

    fn stored(&self) -> impl Iterator<Item = &Backup> {
        self.live.iter().chain(self.bin.iter().map(|entry| &entry.backup))
    }

    fn facts(&self) -> health::Facts {
        let deleted = self.bin.iter().filter(|entry| entry.class == Class::Unusual);
        let counted = |backup: &Backup| backup.standing.is_in_history();
        health::Facts {
            volume: Some(self.volume.clone()),
            backups: self
                .live
                .iter()
                .filter(|backup| counted(backup))
                .cloned()
                .collect(),
            deleted: deleted
                .map(|entry| entry.backup.clone())
                .filter(counted)
                .collect(),
            sizes: self.sizes.clone(),
            accepted_before: self.accepted_before,
            ..health::Facts::default()
        }
    }

    fn delete(&mut self, index: usize, class: Class) {
        self.bin.push(Entry {
            backup: self.live.remove(index),
            need: Need::Unknown,
            class,
            deleted_at: self.now,
            expires_at: recycle_bin::expiry(class, self.now, RULES.window),
            hold: None,
            approved: false,
        });
    }

    /// Records the last backup of the data that the volume is about to lose, if that is still stored.
    fn lose_data(&mut self) {
        let last = self.taken.iter().rfind(|backup| backup.standing.is_in_history());
        let last = last
            .filter(|last| self.stored().any(|backup| backup.id == last.id))
            .cloned();
        self.lost.extend(last);
    }

    fn perform(&mut self, event: &Event) {
        self.now += SignedDuration::from_hours(5);
        match *event {
            Event::Backup(grade, flaw) => self.back_up(grade, flaw),
            Event::Delete(index) if !self.live.is_empty() => {
                self.delete(index.index(self.live.len()), Class::Unusual)
            }
            Event::Wipe if self.bytes >= 16 => {
                self.lose_data();
                self.bytes /= 16;
                self.back_up(Grade::Complete, None);
            }
            Event::Recreate => {
                self.lose_data();
                recreate(&mut self.volume, self.now);
                self.back_up(Grade::Complete, None);
            }
            Event::Accept => {
                let problems = health::evaluate(&self.facts(), self.now).problems;
                if let Some(time) = problems.iter().find_map(|problem| problem.accept_with) {
                    self.accepted_before = Some(time);
                    self.lost.clear();
                }
            }
            Event::Wait(days) => self.now += SignedDuration::from_hours(24 * days),
            Event::Delete(_) | Event::Wipe => {}
        }
        self.prune();
        self.review();
    }

    fn prune(&mut self) {
        let facts = health::Facts {
            deleted: Vec::new(),
            ..self.facts()
        };
        let exempt = facts.history(self.now).exemptions();
        self.sizes.extend(exempt.sizes);

        let completed = self.live.iter().map(|backup| Completed {
            uid: backup.id.to_string(),
            id: backup.id.clone(),
            ended_at: backup.ended_at,
            kept_for: exempt.reasons.get(&backup.id).copied().into_iter().collect(),
            standing: backup.standing,
            ..Completed::default()
        });
        for id in retain(&completed.collect::<Vec<_>>(), Some(&self.keep)).prune {
            let index = self.live.iter().position(|backup| backup.id.as_str() == id);
            self.delete(index.unwrap(), Class::Routine);
        }
    }

    fn review(&mut self) {
        let needs = self.facts().needs(self.now);
        for entry in &mut self.bin {
            entry.need = needs.get(&entry.backup.id).copied().unwrap_or_default();
        }
        recycle_bin::assess(&mut self.bin, &self.live, RULES, Threshold::NotReached, || true);
        self.bin.retain(|entry| !entry.is_expired(Some(self.now)));

        // Only a later backup shows that a volume was emptied, and a user can delete all of those.
        let facts = self.facts();
        let newest = facts
            .backups
            .iter()
            .chain(&facts.deleted)
            .map(|backup| backup.started_at)
            .max();
        self.lost.retain(|lost| Some(lost.started_at) < newest);
    }
}

fn backups() -> impl Strategy<Value = Event> {
    let grade = select(vec![
        Grade::Complete,
        Grade::Complete,
        Grade::Partial,
        Grade::Safety,
    ]);
    let flaw = select(vec![None, Some(Flaw::Inconsistent), Some(Flaw::Misdated)]);
    (grade, flaw).prop_map(|(grade, flaw)| Event::Backup(grade, flaw))
}

fn undisturbed() -> impl Strategy<Value = Event> {
    prop_oneof![
        8 => backups(),
        1 => Just(Event::Wipe),
        1 => Just(Event::Recreate),
        1 => Just(Event::Accept),
        3 => (1..10_i64).prop_map(Event::Wait),
    ]
}

fn rules() -> impl Strategy<Value = Keep> {
    (1..4_u32, 0..4_u32).prop_map(|(latest, daily)| Keep {
        latest: Some(latest),
        daily: Some(daily),
        ..Keep::default()
    })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(3_000) })]

    #[test]
    fn no_pvc_loses_its_best_backup_or_the_last_before_a_loss(
        keep in rules(),
        events in prop::collection::vec(prop_oneof![2 => undisturbed(), 1 => any::<Index>().prop_map(Event::Delete)], 1..40),
    ) {
        let mut world = World::new(keep);
        for event in &events {
            world.perform(event);

            // The grade and the soundness of the best backup, and of the best sound one.
            let rank = |backup: &Backup| (backup.standing.grade, backup.standing.flaw.is_none());
            let sound = |backup: &Backup| backup.standing.is_good().then_some(backup.standing.grade);
            prop_assert_eq!(world.stored().map(rank).max(), world.taken.iter().map(rank).max());
            prop_assert_eq!(world.stored().map(sound).max(), world.taken.iter().map(sound).max());

            for lost in &world.lost {
                prop_assert!(world.stored().any(|backup| backup.id == lost.id), "{} has expired", lost.id);
            }
            let problems = health::evaluate(&world.facts(), world.now).problems;
            let is_reported = problems.iter().any(|problem| matches!(problem.kind, Kind::Shrunk | Kind::Recreated));
            prop_assert!(is_reported || world.lost.is_empty(), "the error has ended");
        }
    }

    #[test]
    fn unchanged_policy_needs_no_approval_whatever_its_backups_are(
        keep in rules(),
        events in prop::collection::vec(undisturbed(), 1..40),
    ) {
        let mut world = World::new(keep);
        for event in &events {
            world.perform(event);
            prop_assert!(world.bin.iter().all(|entry| entry.hold.is_none()));
        }
    }
}
