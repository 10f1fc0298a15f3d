//! Gives the admission webhook a consistent view of a namespace's backup usage, running backups and limits.
//!
//! Usage and running backups are read under one lock. A BackupJob counts as recorded only once it has an
//! Artifact object or has been fully reconciled.

use super::Account;
use super::cache::Kind;
use super::gate::{Books, JobSeen, Moment};
use super::ledger::Item;
use holdfast_core::quota::gate::in_flight;
use holdfast_core::quota::reservations::Reservations;

impl Books for Account {
    fn moment(&self, namespace: &str, reservations: &Reservations) -> Moment {
        let live = self.cache.namespaces();
        let (figures, in_flight) = self.book.read(|ledger| {
            let figures = ledger
                .figures(namespace)
                .plus(super::publish::stranded(ledger, &live, namespace));
            (figures, in_flight(ledger, reservations, namespace))
        });
        let quotas = self.cache.quotas(namespace);
        Moment {
            quotas: quotas.iter().map(|view| view.quota.clone()).collect(),
            knowledge: self.knowledge(namespace, figures),
            in_flight,
        }
    }

    fn has_job_named(&self, namespace: &str, name: &str) -> bool {
        self.cache.has_job_named(namespace, name)
    }

    fn jobs_silent_for(&self) -> Option<std::time::Duration> {
        self.pulse.silent_for(&Kind::Job)
    }

    fn job(&self, uid: &str) -> JobSeen {
        let seen = self.cache.has_job(uid);
        let recorded = self.book.read(|ledger| ledger.get(uid).is_some());
        let owed = !self.arrears.has_looked() || self.arrears.owes(&Item::Job(uid.into()));
        match (recorded, seen, owed) {
            (true, _, _) | (false, true, false) => JobSeen::Recorded,
            (false, true, true) => JobSeen::Seen,
            (false, false, _) => JobSeen::Not,
        }
    }
}
