//! The validating admission webhook that rejects BackupJobs when a namespace's backup quota is exhausted.
//!
//! Only the leader answers. Each request is decided by [`decide_all`] and its quota reserved under one lock, so
//! concurrent requests cannot exceed a limit. The reservation lasts until the job is recorded as an Artifact.
//! Dry runs reserve nothing. Restores, Backups and deletions are never checked
//! (`docs/design/quota.md#admission-webhook`).
//!
//! The HTTPS server must close its connections when leadership is lost, so that requests reach the new
//! leader.

mod configuration;
mod drain;
mod handler;
mod lookup;
mod plans;
mod review;
mod source;
mod takeover;

pub use configuration::{LIMITED_WEBHOOK, publish as configure};
pub use handler::PATH;
pub use lookup::{JobLookup, KubeJobLookup, LookupError};
pub use plans::{PlanNotice, PlanNotifier, PlanRetry, RejectedJob, run as notify_plans};
pub use takeover::{ListedJob, run as take_over};

use super::DIMENSIONS;
use holdfast_quota_core::admission::{
    Decision, LedgerState, NameExists, NamespaceState, Operation, Request, decide_all,
};
use holdfast_quota_core::floor;
use holdfast_quota_core::reservations::{Reservation, Reservations};
use holdfast_quota_core::tenancy::Tenants;
use holdfast_runtime::leader::Leadership;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The webhook's access to the ledger and the cache.
pub trait QuotaSource: Send + Sync + 'static {
    /// Reads usage and running backups atomically. With separate reads, a run that finishes in between would
    /// be counted in neither.
    fn namespace_state(&self, namespace: &str, reservations: &Reservations) -> NamespaceState;

    /// All namespaces, and the dimensions that they limit.
    fn tenants(&self) -> Tenants;

    /// Whether the caches behind [`Self::tenants`] have synced.
    fn is_synced(&self) -> bool;

    /// Notifies when [`Self::tenants`] has synced, and when a namespace gains or loses a limit.
    fn limit_changes(&self) -> watch::Receiver<u64>;

    /// Whether the application may run once above its quota; see [`floor`].
    fn is_floor_due(&self, request: &Request) -> bool;

    /// Whether a BackupJob with this name is cached. Confirm with an uncached read.
    fn has_job_named(&self, namespace: &str, name: &str) -> bool;

    /// How far a BackupJob has been processed.
    fn job(&self, uid: &str) -> JobSeen;

    /// Time since the BackupJob watch last received data; `None` if it never has.
    fn job_watch_idle_for(&self) -> Option<Duration>;
}

/// How far a BackupJob has been processed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobSeen {
    /// The ledger accounts for the job, so its reservation can be dropped.
    Recorded,
    /// The job is cached but not recorded yet.
    Seen,
    /// The job has not been observed.
    Unseen,
}

/// The webhook's metrics.
pub trait AdmissionMetrics: Send + Sync + 'static {
    /// Records a decision's reason and latency.
    fn record_decision(&self, reason: &'static str, took: Duration);
    /// Sets the current number of reservations.
    fn reserved(&self, reservations: usize);
}

impl AdmissionMetrics for super::Exporter {
    fn record_decision(&self, reason: &'static str, took: Duration) {
        self.quota.record_decision(reason, took);
    }

    fn reserved(&self, reservations: usize) {
        self.quota.reserved(reservations);
    }
}

/// The state of the admission webhook.
pub struct AdmissionWebhook {
    source: Arc<dyn QuotaSource>,
    lookup: Arc<dyn JobLookup>,
    leadership: Leadership,
    metrics: Arc<dyn AdmissionMetrics>,
    plans: PlanNotifier,
    /// Reservation times are measured from `started`.
    reservations: Mutex<Reservations>,
    started: Instant,
    closed: AtomicBool,
    /// The last leadership term in which existing BackupJobs were listed and counted.
    taken_over: AtomicU64,
}

impl AdmissionWebhook {
    /// Creates a webhook with no reservations.
    #[must_use]
    pub fn new(
        source: Arc<dyn QuotaSource>,
        lookup: Arc<dyn JobLookup>,
        leadership: Leadership,
        metrics: Arc<dyn AdmissionMetrics>,
        plans: PlanNotifier,
    ) -> Arc<Self> {
        Arc::new(Self {
            source,
            lookup,
            leadership,
            metrics,
            plans,
            reservations: Mutex::default(),
            started: Instant::now(),
            closed: AtomicBool::new(false),
            taken_over: AtomicU64::new(0),
        })
    }

    /// Whether this replica is the leader and is not shutting down.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.closed.load(Ordering::Acquire) && self.leadership.is_leader()
    }

    /// Decides a request and reserves quota if it is admitted.
    ///
    /// # Errors
    ///
    /// [`LookupError`] if the decision depends on whether the name exists, and the lookup fails. Nothing is reserved
    /// then.
    pub async fn admit(&self, mut request: Request, name: &str) -> Result<Decision, LookupError> {
        if let Some(decision) = self.try_admit_cached(&request, name) {
            return Ok(decision);
        }

        if request.operation == Operation::Create && self.lookup.exists(&request.namespace, name).await? {
            request.name_exists = NameExists::Yes;
        }

        // Decide again, because usage may have changed during the lookup.
        Ok(self.decide_and_reserve(&request))
    }

    /// Admits from the cache alone. Returns `None` if the decision requires a name lookup.
    fn try_admit_cached(&self, request: &Request, name: &str) -> Option<Decision> {
        let mut reservations = self.reservations();
        self.release_in_namespace(&mut reservations, &request.namespace);

        let decision = self.decision(request, &reservations);
        match decision {
            Decision::Admit(_) if !self.source.has_job_named(&request.namespace, name) => {
                self.reserve(&mut reservations, request, &decision);
                Some(decision)
            }
            Decision::Admit(_) | Decision::Reject { .. } | Decision::AlreadyExists => None,
        }
    }

    fn decide_and_reserve(&self, request: &Request) -> Decision {
        let mut reservations = self.reservations();
        self.release_in_namespace(&mut reservations, &request.namespace);

        let decision = self.decision(request, &reservations);
        self.reserve(&mut reservations, request, &decision);
        decision
    }

    /// Drops the given reservations if the ledger accounts for their jobs, so that no run counts twice.
    fn release_if_recorded(&self, reservations: &mut Reservations, uids: Vec<String>) {
        for uid in uids {
            if self.source.job(&uid) == JobSeen::Recorded {
                reservations.release(&uid);
            }
        }
    }

    /// Applies [`Self::release_if_recorded`] to every namespace that shares a limit with this one.
    fn release_in_namespace(&self, reservations: &mut Reservations, namespace: &str) {
        let tenants = self.source.tenants();
        let holders = std::iter::once(namespace).chain(tenants.shared_limits(namespace));
        let uids = holders
            .flat_map(|holder| std::iter::once(holder).chain(tenants.members(holder)))
            .flat_map(|member| reservations.of_namespace(member))
            .map(|reservation| reservation.uid.clone())
            .collect();

        self.release_if_recorded(reservations, uids);
    }

    /// Whether the namespace exists and has room for a reservation. Anyone who reaches the webhook can ask for one.
    fn can_reserve(&self, reservations: &Reservations, namespace: &str) -> bool {
        self.source.tenants().live.contains(namespace) && reservations.has_room(namespace)
    }

    fn decision(&self, request: &Request, reservations: &Reservations) -> Decision {
        let state = |namespace| {
            let mut state = self.source.namespace_state(namespace, reservations);
            state.ledger_state = if self.can_reserve(reservations, &request.namespace) {
                self.effective_state(state.ledger_state)
            } else {
                // A job that cannot be counted is admitted only where no limit applies.
                LedgerState::LedgerNotSynced
            };
            state
        };
        let shared = self.source.tenants().shared_limits(&request.namespace);
        let states: Vec<_> = std::iter::once(request.namespace.as_str())
            .chain(shared)
            .map(state)
            .collect();

        let decision = decide_all(DIMENSIONS, request, &states);
        floor::apply(decision, request, &states[0].in_flight, || {
            self.source.is_floor_due(request)
        })
    }

    fn reserve(&self, reservations: &mut Reservations, request: &Request, decision: &Decision) {
        if decision.reserves(request) && self.can_reserve(reservations, &request.namespace) {
            reservations.reserve(Reservation {
                uid: request.uid.clone(),
                namespace: request.namespace.clone(),
                application: request.application.clone(),
                at: self.now(),
            });
            self.metrics.reserved(reservations.len());
        }
    }

    /// Whether the request would be admitted now. Reserves nothing.
    #[must_use]
    pub fn would_admit(&self, request: &Request) -> bool {
        let reservations = self.reservations();
        match self.decision(request, &reservations) {
            Decision::Admit(_) | Decision::AlreadyExists => true,
            Decision::Reject { .. } => false,
        }
    }

    /// Expires the reservations of jobs that were never created. A job that exists but is not recorded yet
    /// keeps its reservation.
    pub fn expire(&self) {
        let now = self.now();
        let idle_for = self.source.job_watch_idle_for();
        let last_activity = idle_for.map(|idle_for| now.saturating_sub(idle_for));

        let mut reservations = self.reservations();
        for old in reservations.expire(now, last_activity) {
            match self.source.job(&old.uid) {
                JobSeen::Seen => reservations.reserve(Reservation { at: now, ..old }),
                JobSeen::Recorded => {}
                JobSeen::Unseen => tracing::info!(
                    namespace = old.namespace,
                    job = old.uid,
                    "releasing the quota reserved for a BackupJob that was never created; a later \
                     admission check probably rejected it"
                ),
            }
        }

        self.metrics.reserved(reservations.len());
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn reservations(&self) -> MutexGuard<'_, Reservations> {
        self.reservations.lock()
    }
}

#[cfg(test)]
mod tests;
