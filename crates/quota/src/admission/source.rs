//! Gives the admission webhook a consistent view of a namespace's backup usage, running backups and limits.
//!
//! Usage and running backups are read under one lock. A BackupJob counts as recorded only once it has an
//! Artifact object or has been fully reconciled.

use super::{JobSeen, QuotaSource};
use crate::QuotaContext;
use crate::cache::Kind;
use crate::ledger::Item;
use crate::snapshots::AllPending;
use holdfast_quota_core::admission::{LedgerState, NamespaceState, Request, in_flight};
use holdfast_quota_core::reservations::Reservations;
use holdfast_quota_core::tenancy::Tenants;
use holdfast_quota_core::{Ledger, Usage, floor};

impl QuotaContext {
    /// The state of a namespace together with the child tenants that share its limits. `snapshots` has the running
    /// Snapshots to include.
    pub(crate) fn shared_state(
        &self,
        ledger: &Ledger,
        namespace: &str,
        reservations: &Reservations,
        snapshots: &AllPending,
    ) -> NamespaceState {
        let tenants = self.cache.tenants();
        let mut state = NamespaceState {
            namespace: namespace.to_owned(),
            quotas: self
                .cache
                .quotas(namespace)
                .iter()
                .map(|view| view.quota.clone())
                .collect(),
            ledger_state: self.ledger_state(namespace, tenants.charged(ledger, namespace)),
            in_flight: Vec::new(),
        };

        for member in std::iter::once(namespace).chain(tenants.members(namespace)) {
            state.in_flight.extend(in_flight(ledger, reservations, member));
            if let Some(pending) = snapshots.get(member) {
                state.in_flight.extend(pending.runs.in_flight(ledger, member));
            }

            // The shared usage is unknown if that of any member is.
            if member != namespace {
                let of_member = self.ledger_state(member, Usage::default());
                if !matches!(of_member, LedgerState::Current(_)) {
                    state.ledger_state = of_member;
                }
            }
        }

        state
    }
}

impl QuotaSource for QuotaContext {
    fn namespace_state(&self, namespace: &str, reservations: &Reservations) -> NamespaceState {
        let snapshots = self.snapshots.lock();
        self.ledger
            .read(|ledger| self.shared_state(ledger, namespace, reservations, &snapshots))
    }

    fn tenants(&self) -> Tenants {
        self.cache.tenants()
    }

    fn is_synced(&self) -> bool {
        self.cache.is_synced(&Kind::Quota) && self.cache.is_synced(&Kind::Namespace)
    }

    fn limit_changes(&self) -> tokio::sync::watch::Receiver<u64> {
        self.cache.limit_changes()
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

        if recorded || (seen && !pending) {
            JobSeen::Recorded
        } else if seen {
            JobSeen::Seen
        } else {
            JobSeen::Unseen
        }
    }
}
