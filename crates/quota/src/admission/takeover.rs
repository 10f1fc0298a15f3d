//! Prevents a new leader from granting quota that the previous leader already gave to other BackupJobs.
//!
//! Namespaces with a backup limit admit nothing until the new leader has listed and counted all BackupJobs.
//! If the previous leader did not shut down cleanly, they also wait one minute, the API server's request
//! timeout.

use super::{AdmissionWebhook, JobSeen};
use holdfast_api::backups::BackupJob;
use holdfast_quota_core::Application;
use holdfast_quota_core::admission::LedgerState;
use holdfast_quota_core::reservations::Reservation;
use holdfast_runtime::leader::{Role, Takeover, Term};
use kube::api::ListParams;
use kube::{Api, Client};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// How long limited namespaces wait after an unclean leader change.
pub const TAKEOVER_DELAY: Duration = Duration::from_secs(60);
const PAGE_SIZE: u32 = 500;
/// Delay after a failed list.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often recorded and expired reservations are dropped.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// A BackupJob from an uncached list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedJob {
    pub uid: String,
    pub namespace: String,
    pub application: Application,
}

impl AdmissionWebhook {
    /// Overrides the ledger state while a leader change is in progress.
    pub(super) fn effective_state(&self, ledger_state: LedgerState) -> LedgerState {
        let listed_in_term = self.taken_over.load(Ordering::Acquire);
        state_in_term(
            self.leadership.term(),
            listed_in_term,
            Instant::now(),
            ledger_state,
        )
    }

    /// Completes the takeover for `term` by reserving quota for every listed job that is not recorded.
    pub fn taken_over(&self, term: u64, listed: impl IntoIterator<Item = ListedJob>) {
        let now = self.now();
        let mut reservations = self.reservations();
        for job in listed {
            // Include finished jobs: their Backup may not be recorded yet.
            if self.source.job(&job.uid) != JobSeen::Recorded {
                reservations.reserve(Reservation {
                    uid: job.uid,
                    namespace: job.namespace,
                    application: job.application,
                    at: now,
                });
            }
        }

        self.metrics.reserved(reservations.len());
        drop(reservations);
        self.taken_over.store(term, Ordering::Release);
    }
}

/// The ledger state to use in `term`, given that jobs were last listed in `listed_in_term`.
fn state_in_term(
    term: Option<Term>,
    listed_in_term: u64,
    now: Instant,
    ledger_state: LedgerState,
) -> LedgerState {
    let taking_over = match term {
        None => true,
        Some(term) if term.number != listed_in_term => true,
        Some(term) => match term.takeover {
            Takeover::Quiet => false,
            Takeover::Unannounced => now.saturating_duration_since(term.since) < TAKEOVER_DELAY,
        },
    };

    match ledger_state {
        LedgerState::Current(_) | LedgerState::Stale if taking_over => LedgerState::LeaderChanged,
        LedgerState::Current(_)
        | LedgerState::Stale
        | LedgerState::LedgerNotSynced
        | LedgerState::LeaderChanged => ledger_state,
    }
}

/// Runs the takeover at the start of each term and expires reservations, until cancelled.
pub async fn run(admission: Arc<AdmissionWebhook>, client: Client, end: CancellationToken) {
    let mut role = admission.leadership.changed();
    let mut cleanup = tokio::time::interval(CLEANUP_INTERVAL);

    loop {
        tokio::select! {
            () = end.cancelled() => return,
            changed = role.changed() => if changed.is_err() { return },
            _ = cleanup.tick() => {
                admission.release_recorded();
                admission.expire();
            }
        }

        let Role::Leader { term } = *role.borrow() else {
            continue;
        };
        if admission.taken_over.load(Ordering::Acquire) == term {
            continue;
        }

        match list(&client).await {
            Ok(listed) => {
                tracing::info!(
                    term,
                    jobs = listed.len(),
                    "quota webhook listed the existing BackupJobs after becoming leader"
                );
                admission.taken_over(term, listed);
            }
            // The BackupJob CRD is not installed.
            Err(kube::Error::Api(status)) if status.code == 404 => admission.taken_over(term, []),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot list BackupJobs; namespaces with a backup limit reject new BackupJobs until a \
                     retry succeeds"
                );
                tokio::select! {
                    () = end.cancelled() => return,
                    () = tokio::time::sleep(RETRY_INTERVAL) => {}
                }
            }
        }
    }
}

/// Lists all BackupJobs, uncached. One that cannot be decoded is skipped, so that it cannot block every admission.
async fn list(client: &Client) -> kube::Result<Vec<ListedJob>> {
    let jobs: Api<holdfast_api::decode::Decoded<BackupJob>> = Api::all(client.clone());
    let mut params = ListParams::default().limit(PAGE_SIZE);
    let mut all = Vec::new();

    loop {
        let page = jobs.list(&params).await?;
        all.extend(page.items.into_iter().filter_map(|job| listed(job.0.ok()?)));
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params.continue_token = Some(token),
            None => return Ok(all),
        }
    }
}

fn listed(job: BackupJob) -> Option<ListedJob> {
    Some(ListedJob {
        uid: job.metadata.uid?,
        namespace: job.metadata.namespace?,
        application: Application::from(&job.spec.application_ref),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_quota_core::Usage;

    #[test]
    fn admission_waits_one_minute_only_after_unclean_takeover() {
        let since = Instant::now();
        let term = |takeover| Term {
            number: 3,
            since,
            takeover,
        };
        let current = LedgerState::Current(Usage::default());
        let at = |takeover, listed, seconds| {
            let now = since + Duration::from_secs(seconds);
            state_in_term(Some(term(takeover)), listed, now, current.clone())
        };
        assert_eq!(at(Takeover::Quiet, 3, 0), current);
        assert_eq!(
            at(Takeover::Quiet, 2, 500),
            LedgerState::LeaderChanged,
            "jobs were not listed in this term"
        );
        assert_eq!(at(Takeover::Unannounced, 3, 59), LedgerState::LeaderChanged);
        assert_eq!(at(Takeover::Unannounced, 3, 60), current);
        assert_eq!(
            state_in_term(None, 3, since, current),
            LedgerState::LeaderChanged,
            "not the leader"
        );
    }
}
