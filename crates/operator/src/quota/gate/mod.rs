//! The validating admission webhook that rejects BackupJobs when a namespace's backup quota is exhausted.
//!
//! Only the leader answers. Each request is decided by [`decide`] and its quota reserved under one lock, so
//! concurrent requests cannot exceed a limit. The reservation lasts until the job is recorded as an Artifact.
//! Dry runs reserve nothing. Restores, Backups and deletions are never checked (`docs/design.md` 4.4).
//!
//! The HTTPS server must close its connections when leadership is lost, so that requests reach the new
//! leader.

mod answer;
mod bundle;
mod drain;
mod live;
mod plans;
mod takeover;

pub use answer::PATH;
pub use bundle::publish as publish_bundle;
pub use live::{KubeNames, NameError, Names};
pub use plans::{Plans, Refused, run as tell_plans};
pub use takeover::{Listed, run as take_over};

use super::DIMENSIONS;
use crate::runtime::leader::Leadership;
use crate::runtime::metrics::Metrics;
use holdfast_core::quota::gate::{
    Decision, InFlight, Knowledge, NameExists, Operation, Quota, Request, decide,
};
use holdfast_core::quota::reservations::{Reservation, Reservations};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// A consistent view of a namespace's limits and usage.
#[derive(Debug, Clone)]
pub struct Moment {
    /// The namespace's ResourceQuotas.
    pub quotas: Vec<Quota>,
    /// The usage, if it is current.
    pub knowledge: Knowledge,
    /// Recorded and reserved runs in progress.
    pub in_flight: Vec<InFlight>,
}

/// The webhook's access to the ledger and the cache.
pub trait Books: Send + Sync + 'static {
    /// Reads usage and running backups atomically. With separate reads, a run that finishes in between would
    /// be counted in neither.
    fn moment(&self, namespace: &str, reservations: &Reservations) -> Moment;

    /// Whether a BackupJob with this name is cached. Confirm with an uncached read.
    fn has_job_named(&self, namespace: &str, name: &str) -> bool;

    /// How far a BackupJob has been processed.
    fn job(&self, uid: &str) -> JobSeen;

    /// Time since the BackupJob watch last received data; `None` if it never has.
    fn jobs_silent_for(&self) -> Option<Duration>;
}

/// How far a BackupJob has been processed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobSeen {
    /// The ledger accounts for the job, so its reservation can be dropped.
    Recorded,
    /// The job is cached but not recorded yet.
    Seen,
    /// The job has not been observed.
    Not,
}

/// The webhook's metrics.
pub trait Count: Send + Sync + 'static {
    /// Records a decision's reason and latency.
    fn answered(&self, reason: &'static str, took: Duration);
    /// Sets the current number of reservations.
    fn reserved(&self, reservations: usize);
}

impl Count for Metrics {
    fn answered(&self, reason: &'static str, took: Duration) {
        self.quota.answered(reason, took);
    }

    fn reserved(&self, reservations: usize) {
        self.quota.reserved(reservations);
    }
}

/// The state of the admission webhook.
pub struct Gate {
    books: Arc<dyn Books>,
    names: Arc<dyn Names>,
    leadership: Leadership,
    count: Arc<dyn Count>,
    plans: Plans,
    /// Reservation times are measured from `started`.
    desk: Mutex<Reservations>,
    began: Instant,
    closed: AtomicBool,
    /// The last leadership term in which existing BackupJobs were listed and counted.
    taken_over: AtomicU64,
}

impl Gate {
    /// Creates a webhook with no reservations.
    #[must_use]
    pub fn new(
        books: Arc<dyn Books>,
        names: Arc<dyn Names>,
        leadership: Leadership,
        count: Arc<dyn Count>,
        plans: Plans,
    ) -> Arc<Self> {
        Arc::new(Self {
            books,
            names,
            leadership,
            count,
            plans,
            desk: Mutex::default(),
            began: Instant::now(),
            closed: AtomicBool::new(false),
            taken_over: AtomicU64::new(0),
        })
    }

    /// Whether this replica is the leader and is not shutting down.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !self.closed.load(Ordering::Acquire) && self.leadership.is_leader()
    }

    /// Decides a request and reserves quota if it is admitted. Fails without deciding if a required name
    /// lookup fails.
    pub async fn ask(&self, mut request: Request, name: &str) -> Result<Decision, NameError> {
        if let Some(decision) = self.at_once(&request, name) {
            return Ok(decision);
        }
        if request.operation == Operation::Create && self.names.exists(&request.namespace, name).await? {
            request.name_exists = NameExists::Yes;
        }
        // Decide again, because usage may have changed during the lookup.
        Ok(self.decide_and_reserve(&request))
    }

    /// Admits from the cache alone. Returns `None` if the decision requires a name lookup.
    fn at_once(&self, request: &Request, name: &str) -> Option<Decision> {
        let mut desk = self.desk();
        self.settle_of_namespace(&mut desk, &request.namespace);
        let decision = self.decision(request, &desk);
        match decision {
            Decision::Admit(_) if !self.books.has_job_named(&request.namespace, name) => {
                self.reserve(&mut desk, request, &decision);
                Some(decision)
            }
            Decision::Admit(_) | Decision::Refuse { .. } | Decision::AlreadyExists => None,
        }
    }

    fn decide_and_reserve(&self, request: &Request) -> Decision {
        let mut desk = self.desk();
        self.settle_of_namespace(&mut desk, &request.namespace);
        let decision = self.decision(request, &desk);
        self.reserve(&mut desk, request, &decision);
        decision
    }

    /// Drops the given reservations if the ledger accounts for their jobs, so that no run counts twice.
    fn settle(&self, desk: &mut Reservations, these: Vec<String>) {
        for uid in these {
            if self.books.job(&uid) == JobSeen::Recorded {
                desk.settle(&uid);
            }
        }
    }

    fn settle_of_namespace(&self, desk: &mut Reservations, namespace: &str) {
        let these = desk.of_namespace(namespace).map(|one| one.uid.clone()).collect();
        self.settle(desk, these);
    }

    fn decision(&self, request: &Request, desk: &Reservations) -> Decision {
        let moment = self.books.moment(&request.namespace, desk);
        let knowledge = self.trusted(moment.knowledge);
        decide(DIMENSIONS, request, &moment.quotas, &knowledge, &moment.in_flight)
    }

    fn reserve(&self, desk: &mut Reservations, request: &Request, decision: &Decision) {
        if decision.reserves(request) {
            desk.reserve(Reservation {
                uid: request.uid.clone(),
                namespace: request.namespace.clone(),
                application: request.application.clone(),
                at: self.now(),
            });
            self.count.reserved(desk.len());
        }
    }

    /// Whether the request would be admitted now. Reserves nothing.
    #[must_use]
    pub fn has_room(&self, request: &Request) -> bool {
        let desk = self.desk();
        match self.decision(request, &desk) {
            Decision::Admit(_) | Decision::AlreadyExists => true,
            Decision::Refuse { .. } => false,
        }
    }

    /// Expires the reservations of jobs that were never created. A job that exists but is not recorded yet
    /// keeps its reservation.
    pub fn expire(&self) {
        let now = self.now();
        let silent_for = self.books.jobs_silent_for();
        let told = silent_for.map(|silent_for| now.saturating_sub(silent_for));
        let mut desk = self.desk();
        for old in desk.expire(now, told) {
            match self.books.job(&old.uid) {
                JobSeen::Seen => desk.reserve(Reservation { at: now, ..old }),
                JobSeen::Recorded => {}
                JobSeen::Not => tracing::info!(
                    namespace = old.namespace,
                    job = old.uid,
                    "releasing the quota reserved for a BackupJob that was never created; a later \
                     admission check probably rejected it"
                ),
            }
        }
        self.count.reserved(desk.len());
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn desk(&self) -> MutexGuard<'_, Reservations> {
        self.desk.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
