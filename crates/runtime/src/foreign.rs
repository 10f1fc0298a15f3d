//! Detects another operator that manages the same CRDs: Kopiur, or a second Holdfast installation
//! (`docs/design/runtime.md#other-operators`).
//!
//! An active leader Lease in a trusted namespace pauses everything except restores. So does startup, until the Leases
//! have been read. Other namespaces are ignored, because tenants can create Leases there.

use crate::clock::Clock;
use holdfast_api::conditions::Reason;
use holdfast_api::names;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum time for which an unchanged Lease counts as active.
const MIN_LEASE_TIMEOUT: Duration = Duration::from_secs(40);
/// A Lease with an older `renewTime` has expired, even allowing for clock skew.
const MAX_RENEWAL_AGE: SignedDuration = SignedDuration::from_mins(10);

/// Tracks whether another operator is active. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Foreign(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    presence: watch::Sender<Presence>,
    /// By the namespace and name of the Lease.
    versions: Mutex<HashMap<String, SeenVersion>>,
    /// UIDs of the Snapshots whose status already reports the other operator.
    notified: Mutex<HashSet<String>>,
    /// How many times another operator has become active.
    appearances: AtomicU64,
    /// The last check that found no Jobs of another operator.
    without_jobs: Mutex<Option<JobCheck>>,
}

/// The resourceVersion of a Lease, and when it was first seen.
#[derive(Debug)]
struct SeenVersion {
    version: Option<String>,
    since: Instant,
}

/// Identifies the period for which a check for another operator's Jobs is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobCheck {
    term: u64,
    appearances: u64,
}

/// Whether another operator is active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Presence {
    /// The Leases have not been read yet.
    Unknown,
    /// No other operator is active.
    None,
    /// Another operator is active. Contains the evidence.
    Alive(String),
}

impl Presence {
    fn is_alive(&self) -> bool {
        matches!(self, Self::Alive(_))
    }
}

impl Foreign {
    fn new(presence: Presence) -> Self {
        Self(Arc::new(Inner {
            presence: watch::Sender::new(presence),
            versions: Mutex::default(),
            notified: Mutex::default(),
            appearances: AtomicU64::default(),
            without_jobs: Mutex::default(),
        }))
    }

    /// The state at startup.
    #[must_use]
    pub fn unknown() -> Self {
        Self::new(Presence::Unknown)
    }

    /// For tests, and when the backup controllers are disabled.
    #[must_use]
    pub fn none() -> Self {
        Self::new(Presence::None)
    }

    /// Returns an explanation if another operator is active or may be.
    #[must_use]
    pub fn alive(&self) -> Option<String> {
        match &*self.0.presence.borrow() {
            Presence::None => None,
            Presence::Unknown => {
                Some("the check for another backup operator has not completed yet".to_owned())
            }
            Presence::Alive(evidence) => Some(format!(
                "another operator is managing the same backup resources: {evidence}"
            )),
        }
    }

    /// Subscribes to changes.
    #[must_use]
    pub fn changed(&self) -> watch::Receiver<Presence> {
        self.0.presence.subscribe()
    }

    /// Returns `Some` if the caller must check for Jobs left by another operator: once per leadership term,
    /// and again after another operator was active.
    #[must_use]
    pub fn job_check_needed(&self, term: u64) -> Option<JobCheck> {
        let check = JobCheck {
            term,
            appearances: self.0.appearances.load(Ordering::Acquire),
        };
        let seen = *self.0.without_jobs.lock();
        (seen != Some(check)).then_some(check)
    }

    /// Records that the check found no unfinished Jobs.
    pub fn has_no_jobs(&self, check: JobCheck) {
        *self.0.without_jobs.lock() = Some(check);
    }

    /// Returns true once per Snapshot while another operator is active, so that the two do not overwrite its
    /// status forever.
    #[must_use]
    pub fn should_notify(&self, uid: &str) -> bool {
        self.notified().insert(uid.to_owned())
    }

    fn notified(&self) -> MutexGuard<'_, HashSet<String>> {
        self.0.notified.lock()
    }

    /// Updates the state from the other operators' leader Leases.
    pub fn observe_leases(&self, leases: &[Lease], now: Timestamp, monotonic_now: Instant) {
        let mut versions = self.0.versions.lock();
        let mut alive = Vec::new();
        for lease in leases {
            let name = format!("{}/{}", lease.namespace().unwrap_or_default(), lease.name_any());
            let version = lease.resource_version();
            let since = match versions.get(&name) {
                Some(seen) if seen.version == version => seen.since,
                Some(_) | None => monotonic_now,
            };
            versions.insert(name.clone(), SeenVersion { version, since });
            if is_renewed(lease, monotonic_now.duration_since(since), now) {
                alive.push(format!("the Lease {name} is being renewed"));
            }
        }
        drop(versions);

        self.set_presence(match alive.into_iter().next() {
            Some(evidence) => Presence::Alive(evidence),
            None => Presence::None,
        });
    }

    fn set_presence(&self, new: Presence) {
        let before = self.0.presence.borrow().clone();
        if before == new || (before.is_alive() && new.is_alive()) {
            return;
        }

        match &new {
            Presence::Alive(evidence) => tracing::warn!(
                reason = %Reason::ConflictingOperator,
                evidence,
                "another operator is managing the same backup resources; pausing backups and \
                 deletions until it stops"
            ),
            Presence::None if before.is_alive() => {
                tracing::info!(reason = %Reason::ConflictingOperator, "the other backup operator has stopped; resuming");
            }
            Presence::None | Presence::Unknown => {}
        }

        self.notified().clear();
        if new.is_alive() {
            self.0.appearances.fetch_add(1, Ordering::AcqRel);
        }
        self.0.presence.send_replace(new);
    }
}

/// Whether a Lease that has not changed for `unchanged_for` is still held.
fn is_renewed(lease: &Lease, unchanged_for: Duration, now: Timestamp) -> bool {
    let Some(spec) = &lease.spec else {
        return false;
    };

    let held = spec
        .holder_identity
        .as_deref()
        .is_some_and(|holder| !holder.is_empty());
    let seconds = spec.lease_duration_seconds.and_then(|n| u64::try_from(n).ok());
    let timeout = Duration::from_secs(seconds.unwrap_or_default().saturating_mul(2)).max(MIN_LEASE_TIMEOUT);
    let expired = spec
        .renew_time
        .as_ref()
        .is_some_and(|at| now.duration_since(at.0) > MAX_RENEWAL_AGE);

    held && !expired && unchanged_for < timeout
}

/// This operator's leader election Lease.
#[derive(Debug, Clone)]
pub struct OwnLease {
    pub namespace: String,
    pub name: String,
}

/// Polls the Leases until `end`. `trusted` lists the namespaces to consider besides the operator's own.
/// A failed poll keeps the previous state.
pub async fn run(
    client: Client,
    foreign: Foreign,
    own: OwnLease,
    trusted: Vec<String>,
    clock: Clock,
    end: CancellationToken,
) {
    loop {
        match leases(&client, &own, &trusted).await {
            Ok(found) => foreign.observe_leases(&found, clock.now(), Instant::now()),
            Err(error) => tracing::warn!(
                reason = %Reason::ConflictingOperator,
                %error,
                "cannot list Leases to check for another backup operator; check the operator's \
                 ClusterRole"
            ),
        }

        tokio::select! {
            () = end.cancelled() => return,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

async fn leases(client: &Client, own: &OwnLease, trusted: &[String]) -> Result<Vec<Lease>, kube::Error> {
    let api: Api<Lease> = Api::all(client.clone());
    let mut found = Vec::new();
    for known in [names::FOREIGN_LEASE, names::LEADER_LEASE] {
        let by_name = ListParams::default().fields(&format!("metadata.name={known}"));
        for lease in super::read::list_decoded(&api, &by_name).await? {
            let location = lease.namespace().unwrap_or_default();
            let is_of_other_operator = if location == own.namespace {
                lease.name_any() != own.name
            } else {
                trusted.contains(&location)
            };
            if is_of_other_operator {
                found.push(lease.into_object().map_err(kube::Error::SerdeError)?);
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
#[path = "foreign_tests.rs"]
mod tests;
