//! Reserves quota for BackupJobs between their admission and the creation of their ledger record (an Artifact
//! object).
//!
//! A later admission plugin may still reject the job, so a reservation expires after 90 seconds, but only if
//! the BackupJob watch was healthy long enough to have delivered it. Reservations live in the leader's memory
//! and use a monotonic clock. After a failover, the new leader waits for admitted jobs to appear
//! (`docs/design/quota.md#reservations`).

use super::record::Application;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a reservation waits for the watch to deliver the admitted BackupJob.
pub const RESERVATION_TTL: Duration = Duration::from_secs(90);
/// The API server's request timeout: an admitted job is created within this time or never.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The most reservations that requests can make in one namespace.
pub const MAX_PER_NAMESPACE: usize = 1_000;
/// From this number of reservations in all namespaces, each may have only [`MIN_PER_NAMESPACE`].
const CROWDED: usize = 10_000;
const MIN_PER_NAMESPACE: usize = 20;

/// An admitted BackupJob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reservation {
    /// UID of the job, as it is in the admission request's object.
    pub uid: String,
    pub namespace: String,
    pub application: Application,
    /// Admission time on the monotonic clock.
    pub at: Duration,
}

impl Reservation {
    /// Whether the reservation has timed out, and the watch was active after the job could last have been created.
    fn is_expired(&self, now: Duration, last_activity: Option<Duration>) -> bool {
        let timed_out = now.saturating_sub(self.at) >= RESERVATION_TTL;
        let latest_creation = self.at.saturating_add(REQUEST_TIMEOUT);

        timed_out && last_activity.is_some_and(|at| at >= latest_creation)
    }
}

/// Reservations indexed by UID and namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reservations {
    by_uid: BTreeMap<String, Reservation>,
    by_namespace: BTreeMap<String, BTreeSet<String>>,
}

impl Reservations {
    /// Whether a request may add a reservation. No namespace can use up the room of another.
    #[must_use]
    pub fn has_room(&self, namespace: &str) -> bool {
        let held = self.by_namespace.get(namespace).map_or(0, BTreeSet::len);
        held < MIN_PER_NAMESPACE || (held < MAX_PER_NAMESPACE && self.len() < CROWDED)
    }

    /// Adds a reservation, or renews it if the same BackupJob is admitted again.
    pub fn reserve(&mut self, reservation: Reservation) {
        // An object's namespace never changes, so a request that moves a UID is forged.
        let known = self.by_uid.get(&reservation.uid);
        if known.is_some_and(|known| known.namespace != reservation.namespace) {
            return;
        }

        let of_namespace = self
            .by_namespace
            .entry(reservation.namespace.clone())
            .or_default();
        of_namespace.insert(reservation.uid.clone());
        self.by_uid.insert(reservation.uid.clone(), reservation);
    }

    fn remove(&mut self, uid: &str) -> Option<Reservation> {
        let removed = self.by_uid.remove(uid)?;
        if let Some(of_namespace) = self.by_namespace.get_mut(&removed.namespace) {
            of_namespace.remove(uid);
            if of_namespace.is_empty() {
                self.by_namespace.remove(&removed.namespace);
            }
        }
        Some(removed)
    }

    /// Removes the reservation of a job that the ledger now counts. Returns whether it existed.
    pub fn release(&mut self, uid: &str) -> bool {
        self.remove(uid).is_some()
    }

    /// Removes and returns expired reservations. `last_activity` is when the BackupJob watch last received
    /// data; a stalled watch does not prove that a job is absent.
    pub fn expire(&mut self, now: Duration, last_activity: Option<Duration>) -> Vec<Reservation> {
        let expired: Vec<String> = self
            .all()
            .filter(|reservation| reservation.is_expired(now, last_activity))
            .map(|reservation| reservation.uid.clone())
            .collect();

        expired.iter().filter_map(|uid| self.remove(uid)).collect()
    }

    pub fn of_namespace<'a>(&'a self, namespace: &str) -> impl Iterator<Item = &'a Reservation> {
        let uids = self.by_namespace.get(namespace).into_iter().flatten();
        uids.filter_map(|uid| self.by_uid.get(uid))
    }

    pub fn all(&self) -> impl Iterator<Item = &Reservation> {
        self.by_uid.values()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.by_uid.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_uid.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn reservation(namespace: &str, uid: &str) -> Reservation {
        Reservation {
            uid: uid.to_owned(),
            namespace: namespace.to_owned(),
            application: Application::default(),
            at: at(0),
        }
    }

    #[test]
    fn reservations_are_bounded_but_every_namespace_has_room() {
        let mut reservations = Reservations::default();
        for namespace in (0..30).map(|n| n.to_string()) {
            while reservations.has_room(&namespace) {
                reservations.reserve(reservation(&namespace, &reservations.len().to_string()));
            }
        }
        assert_eq!(reservations.len(), CROWDED + 20 * MIN_PER_NAMESPACE);
    }

    #[test]
    fn uid_that_is_repeated_in_another_namespace_leaves_nothing_behind() {
        let mut reservations = Reservations::default();
        reservations.reserve(reservation("a", "u"));
        reservations.reserve(reservation("b", "u"));
        reservations.release("u");
        assert_eq!(reservations, Reservations::default());
    }

    #[test]
    fn reservation_does_not_expire_while_watch_is_stalled() {
        let mut reservations = Reservations::default();
        reservations.reserve(Reservation {
            uid: "u".to_owned(),
            namespace: "a".to_owned(),
            application: Application::default(),
            at: at(100),
        });
        assert!(
            reservations.expire(at(5_000), None).is_empty(),
            "the watch never received data"
        );
        assert!(
            reservations.expire(at(5_000), Some(at(159))).is_empty(),
            "the job may have been created after the watch stalled"
        );
        assert!(
            reservations.expire(at(189), Some(at(189))).is_empty(),
            "the reservation has not timed out"
        );
        assert_eq!(reservations.expire(at(190), Some(at(160))).len(), 1);
        assert!(reservations.is_empty());
    }
}
