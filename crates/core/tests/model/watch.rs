//! Models the operator's watch caches. Each kind can lag independently, and catches up in one step.

use super::model::Model;
use super::state::{
    Annotation, Cache, Lifecycle, MEMBERS, Mask, Object, REPOSITORIES, Repository, Schedule, State, bit,
};

pub const ALL: Mask = (1 << MEMBERS) - 1;
pub const OBJECTS_OLD: Mask = 1;
pub const REPOSITORIES_OLD: Mask = 2;
pub const SCHEDULE_OLD: Mask = 4;

/// Every combination of kinds that can be stale when a reconcile starts.
pub const VIEWS: [Mask; 8] = [0, 1, 2, 3, 4, 5, 6, 7];

impl Cache {
    /// A fresh list.
    pub fn list(state: &State) -> Self {
        let mut cache = Self {
            objects: state.objects,
            current: ALL,
            first_seen: [0; MEMBERS],
            repositories: state.repositories,
            repositories_current: 3,
            schedule: state.schedule,
        };
        for member in 0..MEMBERS {
            if state.objects[member].deleting().is_some() {
                cache.first_seen[member] = state.clock;
            }
        }
        cache
    }

    pub fn deliver_objects(&mut self, objects: &[Object; MEMBERS], clock: u8) {
        for (member, object) in objects.iter().enumerate() {
            match (self.objects[member].lifecycle, object.lifecycle) {
                (Lifecycle::Live, Lifecycle::Deleting(_)) => self.first_seen[member] = clock,
                (_, Lifecycle::Gone) => self.first_seen[member] = 0,
                (_, Lifecycle::Live | Lifecycle::Deleting(_)) => {}
            }
        }
        self.objects = *objects;
        self.current = ALL;
    }

    /// Whether any of these kinds is stale.
    pub fn lags(&self, state: &State, kinds: Mask) -> bool {
        (kinds & OBJECTS_OLD != 0 && self.current != ALL)
            || (kinds & REPOSITORIES_OLD != 0 && self.repositories_current != 3)
            || (kinds & SCHEDULE_OLD != 0 && self.schedule != state.schedule)
    }

    /// Whether all of these kinds are stale.
    pub fn lags_each(&self, state: &State, kinds: Mask) -> bool {
        [OBJECTS_OLD, REPOSITORIES_OLD, SCHEDULE_OLD]
            .into_iter()
            .all(|kind| kinds & kind == 0 || self.lags(state, kind))
    }
}

impl Model {
    /// The initial objects.
    pub fn initial_cache(&self) -> Cache {
        let object = Object {
            lifecycle: Lifecycle::Live,
            skip: false,
            pruned: false,
            held: false,
            assignment: None,
            confirmed: false,
            tried: false,
            next_attempt: 0,
        };
        let repository = |threshold| Repository {
            threshold,
            note: Annotation::Absent,
            record: None,
            latest_held_deletion_at: None,
            backoff: 0,
            counted: 0,
            scan_due: false,
        };
        let mut objects = [object; MEMBERS];
        if self.appears {
            objects[3].lifecycle = Lifecycle::Gone;
        }
        Cache {
            objects,
            current: (1 << MEMBERS) - 1,
            first_seen: [0; MEMBERS],
            repositories: self.thresholds.map(repository),
            repositories_current: (1 << REPOSITORIES) - 1,
            schedule: Schedule::Alive,
        }
    }

    /// A cache that has received no event since the initial state.
    pub fn before(&self, state: &State) -> Cache {
        let mut cache = self.initial_cache();
        let changed = |mask: Mask, (index, same): (usize, bool)| if same { mask } else { mask & !bit(index) };
        let same = (0..MEMBERS).map(|m| (m, cache.objects[m] == state.objects[m]));
        cache.current = same.fold(cache.current, changed);
        let same = (0..REPOSITORIES).map(|r| (r, cache.repositories[r] == state.repositories[r]));
        cache.repositories_current = same.fold(cache.repositories_current, changed);
        cache
    }
}
