//! Gives the admission webhook a consistent view of a namespace's backup usage, running backups and limits.
//!
//! Usage and running backups are read under one lock. A BackupJob counts as recorded only once it has an
//! Artifact object or has been fully reconciled.

use super::{JobSeen, NamespaceState, QuotaSource};
use crate::QuotaContext;
use crate::cache::Kind;
use crate::ledger::Item;
use holdfast_quota_core::admission::{Request, in_flight};
use holdfast_quota_core::reservations::Reservations;
use holdfast_quota_core::{floor, tenancy};

impl QuotaSource for QuotaContext {
    fn namespace_state(&self, namespace: &str, reservations: &Reservations) -> NamespaceState {
        let live = self.cache.namespaces();
        let snapshots = self.snapshots.runs(namespace);
        let (usage, in_flight) = self.ledger.read(|ledger| {
            let usage = tenancy::charged(ledger, &live, namespace);
            let mut runs = in_flight(ledger, reservations, namespace);
            runs.extend(snapshots.in_flight(ledger, namespace));
            (usage, runs)
        });
        let quotas = self.cache.quotas(namespace);
        NamespaceState {
            quotas: quotas.iter().map(|view| view.quota.clone()).collect(),
            ledger_state: self.ledger_state(namespace, usage),
            in_flight,
        }
    }

    fn is_floor_due(&self, request: &Request) -> bool {
        let Some(strategy) = self.cache.strategy_of(&request.class, &request.application) else {
            return false;
        };
        self.ledger.read(|ledger| {
            floor::is_due(
                ledger,
                request,
                &strategy.kind,
                self.settings.floor,
                self.clock.now(),
            )
        })
    }

    fn has_job_named(&self, namespace: &str, name: &str) -> bool {
        self.cache.has_job_named(namespace, name)
    }

    fn job_watch_idle_for(&self) -> Option<std::time::Duration> {
        self.watch_health.idle_for(&Kind::Job)
    }

    fn job(&self, uid: &str) -> JobSeen {
        let seen = self.cache.has_job(uid);
        let recorded = self.ledger.read(|ledger| ledger.get(uid).is_some());
        let pending = !self.backlog.has_resynced() || self.backlog.contains(&Item::Job(uid.into()));
        match (recorded, seen, pending) {
            (true, _, _) | (false, true, false) => JobSeen::Recorded,
            (false, true, true) => JobSeen::Seen,
            (false, false, _) => JobSeen::Unseen,
        }
    }
}
