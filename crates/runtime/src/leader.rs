//! Leader election on a Kubernetes Lease. Only the leader writes; standby replicas keep their caches warm.
//!
//! [`Leadership::is_leader`] compares the monotonic clock with the time the last successful renewal was
//! *sent*, so leadership expires on time even if the election task stalls. A replica that loses the Lease
//! continues as a standby.
//!
//! A write is assumed to arrive within the gap between renew deadline and lease duration (5 s by default). A
//! later write is stopped by its resourceVersion or by [`Leadership::fence`].

use super::lease::{InvalidTimings, LeaseStep, Record, Settings, View, decide, next_record};
use super::lease_store::{LeaseStore, StoreError};
use jiff::Timestamp;
use parking_lot::Mutex;
use std::hash::{BuildHasher, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// A renewal that was cancelled at shutdown may have been applied, so the first release can conflict.
const RELEASE_ATTEMPTS: usize = 2;
/// Shortens the retry period after a conflict, which shows that the API server is reachable.
const CONFLICT_RETRY_DIVISOR: u32 = 4;

/// Reads the clock that tokio's timers use, which tests can pause.
fn monotonic_now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Leader election flags.
#[derive(Debug, Clone, clap::Args)]
pub struct LeaderArgs {
    /// Name of the Lease that all replicas share.
    #[arg(long, env = "KOPIUR_LEASE_NAME", default_value = holdfast_api::names::LEADER_LEASE)]
    pub lease_name: String,
    /// Seconds a standby waits after the last observed renewal before taking over.
    #[arg(long, env = "KOPIUR_LEASE_DURATION_SECONDS", default_value_t = 15)]
    pub lease_duration_seconds: u32,
    /// Seconds the leader keeps leading after its last successful renewal.
    #[arg(long, env = "KOPIUR_RENEW_DEADLINE_SECONDS", default_value_t = 10)]
    pub renew_deadline_seconds: u32,
    /// Seconds between a leader's renewals.
    #[arg(long, env = "KOPIUR_RENEW_PERIOD_SECONDS", default_value_t = 2)]
    pub renew_period_seconds: u32,
    /// Seconds between attempts to acquire the Lease, and before retrying a failed renewal.
    #[arg(long, env = "KOPIUR_RETRY_PERIOD_SECONDS", default_value_t = 2)]
    pub retry_period_seconds: u32,
}

impl LeaderArgs {
    /// Validates the flags.
    ///
    /// # Errors
    /// If the timings could allow two leaders.
    pub fn settings(&self) -> Result<Settings, InvalidTimings> {
        Settings::new(
            Duration::from_secs(self.lease_duration_seconds.into()),
            Duration::from_secs(self.renew_deadline_seconds.into()),
            Duration::from_secs(self.renew_period_seconds.into()),
            Duration::from_secs(self.retry_period_seconds.into()),
        )
    }
}

/// Whether this replica is the leader. State from an earlier term must be re-read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Not the leader.
    Standby,
    /// The leader.
    Leader {
        /// Counts this process's terms, starting at 1.
        term: u64,
    },
}

/// How a term of leadership began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takeover {
    /// The Lease was new or had been released cleanly.
    Quiet,
    /// The Lease expired or was deleted, so the previous leader may have left work unfinished.
    Unannounced,
}

/// A term of leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Term {
    /// Counts this process's terms, starting at 1.
    pub number: u64,
    /// Start of the term.
    pub since: Instant,
    /// How the Lease was acquired.
    pub takeover: Takeover,
}

/// This replica may not write because it is not the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this replica is not the leader")]
pub struct NotLeader;

/// This replica's leadership state. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Leadership(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// The renew deadline, at which leadership ends. `None` on a standby.
    until: Mutex<Option<Instant>>,
    role: watch::Sender<Role>,
    term: Mutex<Option<Term>>,
    /// Let the Lease expire at shutdown instead of releasing it.
    keep_lease: AtomicBool,
}

impl Leadership {
    fn new(until: Option<Instant>, role: Role) -> Self {
        Self(Arc::new(Inner {
            until: Mutex::new(until),
            term: Mutex::new(match role {
                Role::Standby => None,
                Role::Leader { term } => Some(Term {
                    number: term,
                    since: monotonic_now(),
                    takeover: Takeover::Quiet,
                }),
            }),
            role: watch::Sender::new(role),
            keep_lease: AtomicBool::new(false),
        }))
    }

    /// A process that has not led yet.
    #[must_use]
    pub fn standby() -> Self {
        Self::new(None, Role::Standby)
    }

    /// Leadership without a Lease, for tests.
    #[must_use]
    pub fn always() -> Self {
        let until = monotonic_now() + Duration::from_secs(365 * 86_400);
        Self::new(Some(until), Role::Leader { term: 1 })
    }

    /// Whether this replica is the leader right now.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.until().is_some_and(|until| monotonic_now() < until)
    }

    /// The current term, if this replica is the leader.
    #[must_use]
    pub fn term(&self) -> Option<Term> {
        let term = *self.0.term.lock();
        if self.is_leader() { term } else { None }
    }

    /// Lets the Lease expire at shutdown, which signals unfinished work to the next leader.
    pub fn keep_lease(&self) {
        self.0.keep_lease.store(true, Ordering::Release);
    }

    /// Checks that this replica may write.
    ///
    /// # Errors
    /// If this replica is not the leader.
    pub fn guard(&self) -> Result<(), NotLeader> {
        if self.is_leader() { Ok(()) } else { Err(NotLeader) }
    }

    /// Runs a write and cancels it at the current renew deadline, so that a stalled request is not sent under
    /// another leader. After cancellation the write may or may not have been applied.
    ///
    /// # Errors
    /// If this replica is not the leader, or the deadline passes.
    pub async fn fence<T>(&self, write: impl Future<Output = T>) -> Result<T, NotLeader> {
        self.guard()?;
        let until = self.until().ok_or(NotLeader)?;
        tokio::time::timeout_at(until.into(), write)
            .await
            .map_err(|_| NotLeader)
    }

    /// Subscribes to changes. A slow receiver may miss a short loss, but then sees a new term.
    #[must_use]
    pub fn changed(&self) -> watch::Receiver<Role> {
        self.0.role.subscribe()
    }

    /// Steps down immediately. The replica remains a candidate.
    pub fn lapse(&self) {
        *self.0.until.lock() = None;
        self.0.role.send_if_modified(|role| {
            let was_leader = *role != Role::Standby;
            *role = Role::Standby;
            was_leader
        });
    }

    fn until(&self) -> Option<Instant> {
        *self.0.until.lock()
    }

    /// Extends leadership to `until`. A standby starts a new term, and counts it in `terms`.
    fn hold(&self, until: Instant, takeover: Takeover, terms: &mut u64) {
        let is_new_term = *self.0.role.borrow() == Role::Standby;
        if is_new_term {
            // Set the term first, so that it is visible as soon as `is_leader` is true.
            *self.0.term.lock() = Some(Term {
                number: *terms + 1,
                since: monotonic_now(),
                takeover,
            });
        }

        *self.0.until.lock() = Some(until);
        self.0.role.send_if_modified(|role| match role {
            Role::Leader { .. } => false,
            Role::Standby => {
                *terms += 1;
                *role = Role::Leader { term: *terms };
                true
            }
        });
    }

    /// Resolves when the renew deadline passes. Never resolves on a standby.
    async fn expired(&self) {
        loop {
            match self.until() {
                None => std::future::pending::<()>().await,
                Some(until) if monotonic_now() >= until => return,
                Some(until) => tokio::time::sleep_until(until.into()).await,
            }
        }
    }
}

/// Returns a unique holder identity: the pod name and a random suffix.
#[must_use]
pub fn identity(pod: &str) -> String {
    let random = std::collections::hash_map::RandomState::new()
        .build_hasher()
        .finish();
    format!("{pod}_{random:016x}")
}

/// This process's part in the election. [`crate::supervisor::supervise`] runs it.
pub struct Candidate<S> {
    store: S,
    identity: String,
    settings: Settings,
    leadership: Leadership,
    view: View,
    terms: u64,
}

impl<S: LeaseStore> Candidate<S> {
    /// Creates a candidate with this holder `identity`, which reports its role through `leadership`.
    #[must_use]
    pub fn new(store: S, identity: String, settings: Settings, leadership: Leadership) -> Self {
        Self {
            store,
            identity,
            settings,
            leadership,
            view: View::default(),
            terms: 0,
        }
    }

    pub(crate) fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    /// Acquires and renews the Lease until `end`.
    pub async fn campaign(&mut self, end: &CancellationToken) {
        loop {
            let pause = tokio::select! {
                biased;
                () = end.cancelled() => return,
                pause = self.attempt() => pause,
            };

            tokio::select! {
                biased;
                () = end.cancelled() => return,
                () = self.leadership.expired() => self.step_down("the Lease was not renewed within the renew deadline"),
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Tries once to acquire or renew the Lease, and returns the delay before the next attempt.
    async fn attempt(&mut self) -> Duration {
        let limit = self.settings.attempt_timeout();
        let leadership = self.leadership.clone();
        let outcome = {
            let attempt = tokio::time::timeout(limit, self.acquire_or_renew());
            tokio::pin!(attempt);
            let mut has_expired = false;
            loop {
                tokio::select! {
                    biased;
                    outcome = &mut attempt => break outcome,
                    () = leadership.expired(), if !has_expired => {
                        has_expired = true;
                        leadership.lapse();
                        tracing::warn!("lost leadership: the Lease was not renewed within the renew deadline");
                    }
                }
            }
        };

        match outcome {
            Ok(Ok(pause)) => pause,
            Ok(Err(StoreError::Conflict)) => self.settings.retry_period() / CONFLICT_RETRY_DIVISOR,
            Ok(Err(StoreError::Other(error))) => {
                tracing::warn!(error, "cannot read or write the leader Lease; trying again");
                self.settings.retry_period()
            }
            Err(_) => {
                tracing::warn!(
                    seconds = limit.as_secs_f32(),
                    "timed out acquiring or renewing the leader Lease"
                );
                self.settings.retry_period()
            }
        }
    }

    /// The Lease as last seen, if this replica is its holder.
    fn own_record(&self) -> Option<&Record> {
        self.view
            .record()
            .filter(|record| record.holder.as_ref() == Some(&self.identity))
    }

    async fn acquire_or_renew(&mut self) -> Result<Duration, StoreError> {
        // The leader skips the read unless its write conflicts.
        if !self.leadership.is_leader() || self.own_record().is_none() {
            self.read().await?;
        }

        let now = monotonic_now();
        let role = match self.leadership.term() {
            Some(term) => Role::Leader { term: term.number },
            None => Role::Standby,
        };
        let step = decide(&self.identity, &self.view, role, &self.settings, now);
        let Some(record) = next_record(
            &self.identity,
            step,
            self.view.record(),
            &self.settings,
            Timestamp::now(),
        ) else {
            let LeaseStep::Wait(expires_at) = step else {
                return Ok(self.settings.retry_period());
            };
            return Ok(self
                .settings
                .retry_period()
                .min(expires_at.saturating_duration_since(now)));
        };

        let takeover = self.view.takeover(&self.identity, step);
        match self.store.put(&record).await {
            Ok(stored) => {
                self.view.observe(Some(stored), monotonic_now());
                self.record_renewal(now, step, takeover);
                Ok(self.settings.renew_period())
            }
            Err(StoreError::Conflict) => {
                self.read().await?;
                Err(StoreError::Conflict)
            }
            Err(other) => Err(other),
        }
    }

    async fn read(&mut self) -> Result<(), StoreError> {
        let record = self.store.get().await?;
        self.view.observe(record, monotonic_now());

        let other = self
            .view
            .record()
            .and_then(|record| record.holder.clone())
            .filter(|holder| *holder != self.identity);
        if let Some(other) = other
            && self.leadership.until().is_some()
        {
            self.step_down(&format!("{other} holds the Lease"));
        }
        Ok(())
    }

    fn record_renewal(&mut self, sent: Instant, step: LeaseStep, takeover: Takeover) {
        let until = sent + self.settings.renew_deadline();
        if monotonic_now() >= until {
            return; // The renewal has already expired.
        }

        let was_leader = self.leadership.is_leader();
        if !was_leader {
            self.leadership.lapse(); // End an expired term before starting the next.
        }
        self.leadership.hold(until, takeover, &mut self.terms);
        if !was_leader {
            tracing::info!(identity = self.identity, term = self.terms, step = ?step, "leading");
        }
    }

    fn step_down(&self, why: &str) {
        self.leadership.lapse();
        tracing::warn!(why, "lost leadership; continuing as a standby");
    }

    /// Clears the holder so that the next leader need not wait for the Lease to expire. Call this only after all
    /// writers have stopped.
    pub async fn release(&mut self) {
        self.leadership.lapse();
        if self.leadership.0.keep_lease.load(Ordering::Acquire) {
            tracing::warn!(
                "letting the leader Lease expire, so that the next leader knows that work was unfinished"
            );
            return;
        }

        for _ in 0..RELEASE_ATTEMPTS {
            let Some(record) = self.own_record() else {
                return;
            };
            let free = Record {
                holder: None,
                renewed: Some(Timestamp::now()),
                ..record.clone()
            };

            let limit = self.settings.attempt_timeout();
            match tokio::time::timeout(limit, self.store.put(&free)).await {
                Ok(Ok(_)) => {
                    tracing::info!("released the leader Lease");
                    return;
                }
                Ok(Err(StoreError::Conflict)) => {
                    if !matches!(tokio::time::timeout(limit, self.read()).await, Ok(Ok(()))) {
                        break;
                    }
                }
                Ok(Err(StoreError::Other(_))) | Err(_) => break,
            }
        }

        tracing::warn!("could not release the leader Lease; the next leader waits for the lease duration");
    }
}

#[cfg(test)]
#[path = "leader_tests.rs"]
pub(crate) mod tests;
